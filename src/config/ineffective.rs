//! Warns of settings that are valid, but have no effect or not the one that they suggest. No
//! warning quotes a value.

use std::collections::BTreeMap;

use keswick_base::text::duration::GoDuration;
use keswick_base::text::printable::is_deceptive;
use keswick_base::text::user_input::is_quote;
use zeroize::Zeroizing;

use crate::node::Position;
use crate::{Config, KeystoreConfig};

/// The line and the value of each setting that is not empty, by its path. For a list, only the last
/// item is kept.
#[derive(Default)]
pub(crate) struct GivenSettings(BTreeMap<String, (usize, Zeroizing<String>)>);

impl GivenSettings {
    pub(crate) fn add(&mut self, path: &str, at: Position, value: &str) {
        if !value.is_empty() {
            self.0
                .insert(path.to_owned(), (at.line, Zeroizing::new(value.to_owned())));
        }
    }

    /// Returns the warnings, given the `config` that has resulted from these settings.
    pub(crate) fn warnings(&self, config: &Config) -> Vec<String> {
        let mut problems = self
            .0
            .iter()
            .filter_map(|(path, (line, value))| {
                Some((line, path, self.problem(path, value, config)?))
            })
            .collect::<Vec<_>>();
        problems.sort();

        problems
            .iter()
            .map(|(line, path, problem)| format!("line {line}: '{path}' {problem}"))
            .collect()
    }

    /// Returns why the setting `path` doesn't have the expected effect, or `None` if it does.
    fn problem(&self, path: &str, value: &str, config: &Config) -> Option<&'static str> {
        let is_missing = |setting| !self.0.contains_key(setting);
        let cluster = config.cluster.as_ref();
        let stores_keys = matches!(config.keystore, KeystoreConfig::Cluster)
            || cluster.is_some_and(|cluster| cluster.migrate);
        let login_mounts = config.transit.as_ref().map(|transit| &transit.login);
        let has_version_prefix =
            |mounts: &[String]| mounts.iter().any(|mount| mount.starts_with("v1/"));

        Some(match path.split('.').collect::<Vec<_>>()[..] {
            ["tls", "ca"] if !config.tls.verify_clients => {
                "has no effect without 'tls.auth: on': the certificates of clients are not verified"
            }
            ["tls", "proxy", ..] if config.tls.proxy_identities.is_empty() => {
                "has no effect without 'tls.proxy.identities'"
            }
            // Don't warn if `enabled` is explicitly false, because that is deliberate.
            ["transit", _] if is_missing("transit.enabled") => {
                "has no effect without 'transit.enabled'"
            }
            ["transit", "mount"] if has_version_prefix(&config.transit.as_ref()?.mounts) => {
                "begins with 'v1/', which clients add themselves"
            }
            ["transit", "kv_mount"] => match &config.transit.as_ref()?.kv_mounts[..] {
                [_, ..] if !stores_keys => {
                    "needs a cluster that stores its own keys; this server responds with 501"
                }
                mounts if has_version_prefix(mounts) => {
                    "begins with 'v1/', which clients add themselves"
                }
                _ => return None,
            },
            ["transit", "login", mount, "method"] if mount.starts_with("auth/") => {
                "belongs to a mount that begins with 'auth/', which clients add themselves"
            }
            ["aws_kms", key] if key != "clients_key" && is_missing("aws_kms.enabled") => {
                "has no effect without 'aws_kms.enabled'"
            }
            ["transit", "token_secrets"]
                if login_mounts?.values().all(|mount| mount.roles.is_empty()) =>
            {
                "has no effect without a role in 'transit.login'"
            }
            ["cache", "expiry", "unused"] if config.cache.unused > config.cache.any => {
                "has no effect, because 'cache.expiry.any' empties the cache earlier"
            }
            ["cluster", "keep_deleted"] if !stores_keys => {
                "has no effect on the keys of an external keystore"
            }
            ["cluster", "keep_deleted" | "rotate_keys"]
                if GoDuration::parse(value)?.to_std()?.as_secs() % 3600 != 0 =>
            {
                "is rounded up to whole hours"
            }
            ["telemetry", "traces", ..] if config.telemetry.traces.is_none() => {
                "has no effect, because no traces are exported"
            }
            ["telemetry", "metrics", key, ..]
                if key != "keys" && config.telemetry.metrics.is_none() =>
            {
                "has no effect, because no metrics are exported"
            }
            ["keystore" | "migrate", .., "vault", "status", "ping"] => {
                "has no effect: the keystore is checked every 10 s"
            }
            [.., "ca" | "cert"] if self.is_without_tls(path) => {
                "has no effect, because the address beside it does not use TLS"
            }
            _ => return None,
        })
    }

    /// Returns whether the section of the certificate setting `path` has only addresses without
    /// TLS.
    fn is_without_tls(&self, path: &str) -> bool {
        let section = path
            .rsplit_once('.')
            .map_or("", |(section, _)| section)
            .trim_end_matches(".tls");
        let address = ["endpoint", "address", "jwks_url"]
            .iter()
            .find_map(|key| self.0.get(&format!("{section}.{key}")));

        address.is_some_and(|(_, address)| {
            address.contains("://") && !address.contains("https://") && !address.contains("tls://")
        })
    }
}

/// Returns a warning if `text` is taken literally although its author probably expects otherwise,
/// as with `$NAME` or `~/`.
pub(crate) fn misread_text(text: &str) -> Option<&'static str> {
    let is_name = |name: &str| {
        name.starts_with(|char: char| char.is_ascii_uppercase())
            && name
                .chars()
                .all(|char| matches!(char, 'A'..='Z' | '0'..='9' | '_'))
    };
    let has_inner_reference = text
        .split_once("${")
        .is_some_and(|(_, rest)| rest.contains('}'));
    let starts_with_variable = text
        .strip_prefix('$')
        .and_then(|rest| rest.split('/').next())
        .is_some_and(is_name);

    if has_inner_reference || starts_with_variable {
        Some("is used as it is written: a variable is replaced only if ${NAME} is the whole value")
    } else if text.starts_with(|char: char| !char.is_ascii() && is_quote(char)) {
        Some("has typographic quotes, which YAML does not remove; replace them with '\"'")
    } else if text
        .contains(|char: char| !char.is_ascii() && (is_deceptive(char) || char.is_whitespace()))
    {
        Some("has an invisible character or an unusual space")
    } else {
        text.starts_with("~/")
            .then_some("begins with '~', which does not stand for a home directory here")
    }
}
