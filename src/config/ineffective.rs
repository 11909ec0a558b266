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
        // The warnings about `enabled` apply only if it is missing. An explicit `false` is
        // deliberate.
        let is_missing = |setting| !self.0.contains_key(setting);

        match path.split('.').collect::<Vec<_>>()[..] {
            ["tls", "ca"] if !config.tls.verify_clients => Some(
                "has no effect without 'tls.auth: on': the certificates of clients are not \
                 verified",
            ),
            ["tls", "proxy", ..] if config.tls.proxy_identities.is_empty() => {
                Some("has no effect without 'tls.proxy.identities'")
            }

            ["transit", _] if is_missing("transit.enabled") => {
                Some("has no effect without 'transit.enabled'")
            }
            ["transit", key] => transit_problem(key, config),
            ["transit", "login", mount, "method"] if mount.starts_with("auth/") => {
                Some("belongs to a mount that begins with 'auth/', which clients add themselves")
            }
            ["aws_kms", key] if key != "clients_key" && is_missing("aws_kms.enabled") => {
                Some("has no effect without 'aws_kms.enabled'")
            }

            ["cache", "expiry", "unused"] if config.cache.unused > config.cache.any => {
                Some("has no effect, because 'cache.expiry.any' empties the cache earlier")
            }
            ["cluster", "keep_deleted"] if !cluster_stores_keys(config) => {
                Some("has no effect on the keys of an external keystore")
            }
            ["cluster", "keep_deleted" | "rotate_keys"] if has_partial_hour(value) => {
                Some("is rounded up to whole hours")
            }

            ["telemetry", "traces", ..] if config.telemetry.traces.is_none() => {
                Some("has no effect, because no traces are exported")
            }
            ["telemetry", "metrics", key, ..]
                if key != "keys" && config.telemetry.metrics.is_none() =>
            {
                Some("has no effect, because no metrics are exported")
            }

            ["keystore" | "migrate", .., "vault", "status", "ping"] => {
                Some("has no effect: the keystore is checked every 10 s")
            }
            [.., "ca" | "cert"] if self.is_without_tls(path) => {
                Some("has no effect, because the address beside it does not use TLS")
            }
            _ => None,
        }
    }

    /// Returns whether the certificate setting `path` belongs to a service whose URL doesn't use
    /// TLS. For example, `keystore.vault.tls.ca` belongs to `keystore.vault.endpoint`.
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

/// Returns why the setting `key` of the section `transit` doesn't have the expected effect. Returns
/// `None` if it does, or if the transit API is disabled.
fn transit_problem(key: &str, config: &Config) -> Option<&'static str> {
    const VERSION_PREFIX: &str = "begins with 'v1/', which clients add themselves";
    let transit = config.transit.as_ref()?;
    let has_version_prefix =
        |mounts: &[String]| mounts.iter().any(|mount| mount.starts_with("v1/"));

    match key {
        "mount" if has_version_prefix(&transit.mounts) => Some(VERSION_PREFIX),
        "kv_mount" if !transit.kv_mounts.is_empty() && !cluster_stores_keys(config) => {
            Some("needs a cluster that stores its own keys; this server responds with 501")
        }
        "kv_mount" if has_version_prefix(&transit.kv_mounts) => Some(VERSION_PREFIX),
        "token_secrets" if transit.login.values().all(|mount| mount.roles.is_empty()) => {
            Some("has no effect without a role in 'transit.login'")
        }
        _ => None,
    }
}

/// Returns whether the keys are in the cluster itself, or may be there after a migration.
fn cluster_stores_keys(config: &Config) -> bool {
    let may_migrate = config
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.migrate);
    matches!(config.keystore, KeystoreConfig::Cluster) || may_migrate
}

/// Returns whether `text` is a duration that is not a whole number of hours.
fn has_partial_hour(text: &str) -> bool {
    GoDuration::parse(text)
        .and_then(GoDuration::to_std)
        .is_some_and(|duration| duration.as_secs() % 3600 != 0)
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
