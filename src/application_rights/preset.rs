//! The least-privilege policies of `kes access grant`.
//!
//! The server stores only the resulting rules, so this module also derives the [`Preset`] and the
//! patterns from a policy.
//!
//! "Secrets" are always KV secrets here.

use std::str::FromStr;

use keswick_access::authz::policy::Policy;
use keswick_base::name::is_valid_key_name;
use keswick_base::text::quoting::quote;
use keswick_base::text::user_input;
use keswick_wire::policy::{Patterns, PolicyResponse};
use keswick_wire::routes;

use super::secrets;

/// The route with which a sidecar checks the nodes. The preset
/// `encrypt` may include it.
pub const SIDECAR_RULE: &str = routes::STATUS;

/// The rules of [`Preset::Monitor`].
const MONITOR_ROUTES: [&str; 6] = [
    routes::STATUS,
    routes::READY,
    routes::METRICS,
    routes::API,
    routes::DIAGNOSE,
    routes::CLUSTER_STATUS,
];

/// The routes that [`Preset::Auditor`] allows for every name.
const AUDITOR_ROUTES: [&str; 8] = [
    routes::KEY_LIST,
    routes::KEY_DELETED,
    routes::KEY_DESCRIBE,
    routes::POLICY_LIST,
    routes::POLICY_DESCRIBE,
    routes::POLICY_READ,
    routes::IDENTITY_LIST,
    routes::IDENTITY_DESCRIBE,
];

/// The routes that [`Preset::Encrypt`] lacked until release 0.10.0.
const NEWER_ENCRYPT_ROUTES: [&str; 2] = [routes::KEY_REWRAP, routes::KEY_DESCRIBE];

/// The key with which RustFS checks the health of its key server.
pub const RUSTFS_PROBE_KEY: &str = "rustfs-internal-kms-probe";

/// A *preset*: the kind of application, which decides what it may do. Each preset is a template of
/// rules, which is filled in with patterns of key names (`--keys`) and of KV secrets (`--kv`). A
/// policy whose rules equal those of no preset is *custom*.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Preset {
    /// Encrypts, decrypts and rewraps with existing keys, and describes them.
    Encrypt,
    /// MinIO or one of its forks, which also creates its keys.
    ObjectStore,
    /// RustFS, an object store that uses the Vault transit API. It reads every key that it can
    /// list, so it may list only its own keys.
    RustFs,
    /// Signs and verifies with existing keys, and reads their public keys.
    Sign,
    /// A person on call, who sees the state of the cluster, and can neither use keys nor change
    /// anything.
    Monitor,
    /// A person who sees what [`Self::Monitor`] sees, and also which keys, policies and identities
    /// exist, and the audit log.
    Auditor,
    /// The job `kes backup`, which lists and fetches the encrypted snapshots.
    Backup,
    /// A named admin, who has no policy.
    Admin,
}

impl FromStr for Preset {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let preset = Self::ALL.into_iter().find(|preset| preset.name() == text);
        preset.ok_or(
            "must be 'encrypt', 'sign', 'object-store', 'rustfs', 'monitor', 'auditor', \
             'backup' or 'admin'",
        )
    }
}

impl Preset {
    const ALL: [Self; 8] = [
        Self::Encrypt,
        Self::Sign,
        Self::ObjectStore,
        Self::RustFs,
        Self::Monitor,
        Self::Auditor,
        Self::Backup,
        Self::Admin,
    ];

    /// Returns the value of `--preset` that selects this preset.
    pub fn name(self) -> &'static str {
        match self {
            Self::Encrypt => "encrypt",
            Self::Sign => "sign",
            Self::ObjectStore => "object-store",
            Self::RustFs => "rustfs",
            Self::Monitor => "monitor",
            Self::Auditor => "auditor",
            Self::Backup => "backup",
            Self::Admin => "admin",
        }
    }

    /// Returns the preset that gives exactly the rules of `policy`, or `None` for a custom policy.
    /// A policy of `encrypt` may lack its [`newer_rules`].
    pub fn of(policy: &PolicyResponse) -> Option<Self> {
        // An object store may not create its current or its former default keys.
        let has_denials = !policy.deny.is_empty();
        if policy.allow.is_empty() || policy.deny.0.len() != uncreatable_keys(&policy.deny).count()
        {
            return None;
        }

        let keys = keys_of(policy);
        let secrets = secrets::patterns_of(policy);
        Self::ALL.into_iter().find(|preset| {
            let mut expected = preset.allowed_paths(&keys, &secrets);
            if let Some(rule) = preset.optional_rule_in(policy) {
                expected.0.insert(rule);
            }
            if *preset == Self::Encrypt && expected != policy.allow {
                expected.0.retain(|rule| !is_newer_encrypt_rule(rule));
            }
            expected == policy.allow && (!has_denials || *preset == Self::ObjectStore)
        })
    }

    /// Returns the rule that a grant may add to this preset, if `policy` has that rule.
    fn optional_rule_in(self, policy: &PolicyResponse) -> Option<String> {
        // A sidecar serves keys, but no secrets.
        let may_have_sidecar =
            || !keys_of(policy).is_empty() && secrets::patterns_of(policy).is_empty();
        match self {
            Self::Encrypt if may_have_sidecar() => policy.allow.0.get(SIDECAR_RULE).cloned(),
            Self::ObjectStore => recorded_default_key(policy).map(default_key_rule),
            _ => None,
        }
    }

    /// Returns the preset from which the custom `policy` was probably derived: the one that differs
    /// from it in the fewest rules.
    ///
    /// `encrypt` is always accepted, because it is the default. Another preset is accepted only if
    /// the policy has all its rules. Otherwise, this returns a usage error.
    pub fn underlying(policy: &PolicyResponse) -> Result<Self, &'static str> {
        let keys = keys_of(policy);
        if keys.is_empty() {
            return Ok(Self::Encrypt);
        }

        let secrets = secrets::patterns_of(policy);
        let presets = [Self::Encrypt, Self::Sign, Self::ObjectStore, Self::RustFs];
        let candidates = presets.map(|preset| (preset, preset.allowed_paths(&keys, &secrets).0));

        let closest = candidates
            .into_iter()
            .min_by_key(|(_, rules)| rules.symmetric_difference(&policy.allow.0).count());
        match closest {
            // `None` can't occur, because there are always candidates.
            None | Some((Self::Encrypt, _)) => Ok(Self::Encrypt),
            Some((preset, rules)) if rules.is_subset(&policy.allow.0) => Ok(preset),
            Some(_) => Err("the policy has the rules of no preset; choose one with '--preset'"),
        }
    }

    /// Returns the paths that the application may request for the `keys` and the KV `secrets`.
    pub fn allowed_paths(self, keys: &[&str], secrets: &[&str]) -> Patterns {
        let list_all = format!("{}*", routes::KEY_LIST);
        let (key_routes, fixed_paths): (&[&str], &[&str]) = match self {
            Self::Encrypt => (
                &[
                    routes::KEY_GENERATE,
                    routes::KEY_ENCRYPT,
                    routes::KEY_DECRYPT,
                    routes::KEY_REWRAP,
                    routes::KEY_DESCRIBE,
                ],
                &[],
            ),
            Self::Sign => (
                &[routes::KEY_SIGN, routes::KEY_VERIFY, routes::KEY_DESCRIBE],
                &[],
            ),
            Self::RustFs => (
                &[
                    routes::KEY_CREATE,
                    routes::KEY_DESCRIBE,
                    routes::KEY_LIST,
                    routes::KEY_ENCRYPT,
                    routes::KEY_DECRYPT,
                    routes::KEY_ROTATE,
                ],
                &[],
            ),
            Self::Admin => (&[], &[]),
            Self::Backup => (
                &[],
                &[routes::CLUSTER_BACKUP_LIST, routes::CLUSTER_BACKUP_FETCH],
            ),
            Self::Monitor => (&[], &MONITOR_ROUTES),
            Self::Auditor => (
                &AUDITOR_ROUTES,
                &[&MONITOR_ROUTES[..], &[routes::LOG_SEARCH]].concat(),
            ),
            Self::ObjectStore => (
                &[
                    routes::KEY_CREATE,
                    routes::KEY_GENERATE,
                    routes::KEY_DECRYPT,
                    routes::KEY_DESCRIBE,
                    routes::KEY_HMAC,
                ],
                &[&list_all, routes::STATUS, routes::METRICS, routes::API],
            ),
        };

        let keys = if self == Self::Auditor { &["*"] } else { keys };
        let key_paths = key_routes
            .iter()
            .flat_map(|route| keys.iter().map(move |key| format!("{route}{key}")));
        Patterns(
            key_paths
                .chain(secrets::rules(secrets))
                .chain(fixed_paths.iter().map(|path| (*path).to_owned()))
                .collect(),
        )
    }
}

fn is_newer_encrypt_rule(rule: &str) -> bool {
    NEWER_ENCRYPT_ROUTES
        .iter()
        .any(|route| rule.starts_with(route))
}

/// Returns the rules that the preset of `policy` has gained since the policy was written.
pub fn newer_rules(policy: &PolicyResponse) -> Vec<String> {
    if Preset::of(policy) != Some(Preset::Encrypt) {
        return Vec::new();
    }
    let current = Preset::Encrypt.allowed_paths(&keys_of(policy), &[]);
    current.0.difference(&policy.allow.0).cloned().collect()
}

/// Returns whether the custom `policy` may be that of a MinIO: it allows data keys, and a route
/// that MinIO requests but that other applications don't need.
pub fn may_be_of_minio(policy: &PolicyResponse) -> bool {
    let rules = Policy::new(policy.allow.0.clone(), policy.deny.0.clone());
    let key = default_key(keys_of(policy).first().unwrap_or(&"*"));

    let has_data_keys = rules.allows([routes::KEY_GENERATE, &key].concat());
    let has_route_of_minio = rules.allows(routes::METRICS) || rules.allows(routes::API);
    has_data_keys && has_route_of_minio && !rules.has_secret_rules()
}

/// Returns the key patterns of `policy`, as `--keys` would give them.
///
/// Each preset with keys allows one of three routes for exactly these patterns: `generate`
/// (`encrypt` and `object-store`), `sign` (`sign`) or `rotate` (`rustfs`). The patterns come from
/// the first of these routes that has rules.
pub fn keys_of(policy: &PolicyResponse) -> Vec<&str> {
    let keys_for = |operation| {
        policy
            .allow
            .0
            .iter()
            .filter_map(|rule| rule.strip_prefix(operation))
            .filter(|pattern| secrets::first_invalid(&[pattern], is_valid_key_name).is_none())
            .collect::<Vec<_>>()
    };

    [routes::KEY_GENERATE, routes::KEY_SIGN, routes::KEY_ROTATE]
        .map(keys_for)
        .into_iter()
        .find(|keys| !keys.is_empty())
        .unwrap_or_default()
}

/// Splits the values of `--keys` into patterns, or returns the message of a usage error.
pub fn key_patterns(lists: &[String]) -> Result<Vec<&str>, String> {
    let patterns = lists
        .iter()
        .flat_map(|list| user_input::split_list(list))
        .collect::<Vec<_>>();
    match secrets::first_invalid(&patterns, is_valid_key_name) {
        Some(pattern) => Err(format!(
            "{} is neither a key name nor the start of one followed by '*'",
            quote(pattern)
        )),
        None if patterns.is_empty() && !lists.is_empty() => Err("no keys specified".to_owned()),
        None => Ok(patterns),
    }
}

/// Derives the name of an object store's [default key](crate::default_keys::DefaultKeys)
/// from a key `pattern`, so that the name matches the pattern: `minio*` and `minio-*` both yield
/// `minio-default`.
pub fn default_key(pattern: &str) -> String {
    match pattern.strip_suffix('*') {
        None => pattern.to_owned(),
        Some(start) if start.ends_with(char::is_alphanumeric) => format!("{start}-default"),
        Some(start) => format!("{start}default"),
    }
}

/// Returns the key patterns for which `policy` has all rules of the preset `object-store`, whatever
/// other rules it has.
pub fn object_store_keys(policy: &PolicyResponse) -> Vec<&str> {
    let mut keys = keys_of(policy);
    keys.retain(|key| {
        let rules = Preset::ObjectStore.allowed_paths(&[key], &[]);
        rules.0.is_subset(&policy.allow.0)
    });
    keys
}

/// Returns the rule that records `key` as an object store's default key. A policy has no field for
/// that, so the name is stored in a rule that allows listing this key.
pub fn default_key_rule(key: &str) -> String {
    format!("{}{key}", routes::KEY_LIST)
}

/// Returns the `deny` rule that makes MinIO exit if its default `key` is missing. MinIO would
/// otherwise create another key, and store plain text.
pub fn creation_rule(key: &str) -> String {
    format!("{}{key}", routes::KEY_CREATE)
}

/// Iterates over the keys that have a [`creation_rule`] in `deny`.
pub fn uncreatable_keys(deny: &Patterns) -> impl Iterator<Item = &str> {
    deny.0
        .iter()
        .filter_map(|rule| rule.strip_prefix(routes::KEY_CREATE))
        .filter(|name| is_valid_key_name(name))
}

/// Returns the key of the [`default_key_rule`] in `policy`, or `None` if it records no key.
///
/// A hand-written rule may look the same. So the rule counts only beside the key's
/// [`creation_rule`], or beside a rule for listing all keys, which makes it useless otherwise.
pub fn recorded_default_key(policy: &PolicyResponse) -> Option<&str> {
    let listed = policy
        .allow
        .0
        .iter()
        .filter_map(|rule| rule.strip_prefix(routes::KEY_LIST))
        .collect::<Vec<_>>();
    // The rules are sorted, so the rule for listing all keys comes first.
    match listed[..] {
        ["*", key] if is_valid_key_name(key) => Some(key),
        _ => uncreatable_keys(&policy.deny).find(|key| listed.contains(key)),
    }
}

/// Parses the value of `--default-key`.
pub fn parse_key_name(text: &str) -> Result<String, &'static str> {
    is_valid_key_name(text)
        .then(|| text.to_owned())
        .ok_or("must be the name of one key")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_a_name_or_a_prefix() {
        let lists = ["a, my-*".to_owned(), "*".to_owned()];
        assert_eq!(key_patterns(&lists), Ok(vec!["a", "my-*", "*"]));
        for invalid in ["", "a*b", "*a", "a/*", "a?", "a**", "$(a)*"] {
            assert!(key_patterns(&[invalid.to_owned()]).is_err(), "{invalid}");
        }
    }

    #[test]
    fn the_default_key_matches_the_pattern() {
        let keys = ["minio*", "minio-*", "*", "my-key"].map(default_key);
        assert_eq!(
            keys,
            ["minio-default", "minio-default", "default", "my-key"]
        );
    }
}
