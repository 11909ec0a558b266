//! A policy defines what its identities may do. Deny rules take precedence over allow rules, and a
//! request that no rule allows is denied.
//!
//! An allow rule with a wildcard, such as `/*`, doesn't grant every path that it matches. The rule
//! may have been written before a route existed, and an upgrade must not give its clients new
//! rights. A deny rule always applies to every path that it matches. The exceptions for allow rules
//! are:
//!
//! - An operation in `EXPLICIT_ONLY_OPERATIONS` needs an allow rule that spells out the operation.
//! - A route in `EXACT_ONLY_ROUTES` needs an allow rule that is exactly its path.
//! - An operation on KV (key-value) secrets needs an allow rule that spells out the operation. Such
//!   rules are inactive until an admin has written the policy on a cluster that supports KV
//!   secrets.

use keswick_wire::kv::{SECRET_RIGHTS_PATH, SecretRight};
use keswick_wire::routes;

use crate::authz::pattern::Pattern;

/// A set of allow rules and a set of deny rules. The empty policy denies everything.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Policy {
    allow: Vec<Pattern>,
    deny: Vec<Pattern>,
    /// Whether there are allow rules for KV secrets that grant nothing.
    has_inactive_secret_rules: bool,
}

impl Policy {
    /// Creates a policy from its rules. Their order is irrelevant, and duplicates are removed.
    pub fn new<P: Into<Pattern>>(
        allow: impl IntoIterator<Item = P>,
        deny: impl IntoIterator<Item = P>,
    ) -> Self {
        Self {
            allow: sorted(allow),
            deny: sorted(deny),
            has_inactive_secret_rules: false,
        }
    }

    /// Returns this policy with its allow rules for KV secrets deactivated: they stay listed, but
    /// grant nothing.
    pub fn with_inactive_secret_rules(self) -> Self {
        Self {
            has_inactive_secret_rules: self.has_secret_rules(),
            ..self
        }
    }

    /// Returns whether an allow rule names an operation on KV secrets.
    pub fn has_secret_rules(&self) -> bool {
        self.allow.iter().any(is_secret_rule)
    }

    /// Returns whether the policy has allow rules for KV secrets that grant nothing.
    pub fn has_inactive_secret_rules(&self) -> bool {
        self.has_inactive_secret_rules
    }

    /// Returns the policy that allows every path.
    pub(super) fn unrestricted() -> Self {
        // `/*` is not enough, so add a rule for everything that a wildcard doesn't grant.
        let text = |path| String::from_utf8_lossy(path).into_owned();
        let mut allow = vec!["/*".to_owned()];
        allow.extend(EXPLICIT_ONLY_OPERATIONS.map(|operation| text(operation) + "*"));
        allow.extend(EXACT_ONLY_ROUTES.map(text));
        allow.extend(SecretRight::ALL.map(|right| format!("{}*", right.path())));
        Self::new(allow, [])
    }

    /// Returns whether `path` is allowed: no deny rule matches it, and an allow rule grants it.
    ///
    /// `path` is the percent-decoded URL path with its leading slash. Hot path: allocates nothing.
    pub fn allows(&self, path: impl AsRef<[u8]>) -> bool {
        let path = path.as_ref();
        let is_granted = if path.starts_with(SECRET_RIGHTS_PATH.as_bytes()) {
            self.grants_secret(path)
        } else {
            any_grants(&self.allow, path)
        };
        is_granted && !any_matches(&self.deny, path)
    }

    /// Returns whether the policy gives access to the key in `path` on a keystore that ignores
    /// case. That is so if at least one spelling of the key name is allowed, and no spelling is
    /// denied.
    pub fn allows_any_spelling(&self, path: &str) -> bool {
        let Some(name_at) = key_name_at(path) else {
            return self.allows(path);
        };

        // Allow rules are case-sensitive, so try the spelling of each rule that matches apart from
        // case. The rule `…/App-*` turns the path `…/app-1` into `…/App-1`.
        let mut spellings = self
            .allow
            .iter()
            .filter(|rule| rule.matches_ignoring_case(path.as_bytes(), name_at))
            .filter_map(|rule| {
                let start = rule.as_str().trim_suffix('*');
                Some([start, path.get(start.len()..)?].concat())
            });
        spellings.any(|spelling| self.allows(spelling))
            && self.matching_deny_rule_ignoring_case(path).is_none()
    }

    /// Returns whether an active rule for KV secrets grants `path`. Wider wildcards don't count.
    fn grants_secret(&self, path: &[u8]) -> bool {
        let mut rules = self.allow.iter().filter(|rule| is_secret_rule(rule));
        !self.has_inactive_secret_rules && rules.any(|rule| rule.matches(path))
    }

    /// Returns a deny rule that matches `path`, if there is one.
    pub(crate) fn matching_deny_rule(&self, path: impl AsRef<[u8]>) -> Option<&Pattern> {
        let path = path.as_ref();
        self.deny.iter().find(|pattern| pattern.matches(path))
    }

    /// Returns a deny rule that matches `path`, ignoring case in the key name. Used for
    /// case-insensitive keystores. Returns `None` if no rule matches, or if `path` is not a key
    /// route.
    pub(crate) fn matching_deny_rule_ignoring_case(&self, path: &str) -> Option<&Pattern> {
        let name_at = key_name_at(path)?;
        let path = path.as_bytes();
        self.deny
            .iter()
            .find(|rule| rule.matches_ignoring_case(path, name_at))
    }

    /// Returns the allow rules, sorted.
    pub fn allow(&self) -> &[Pattern] {
        &self.allow
    }

    /// Returns the deny rules, sorted.
    pub fn deny(&self) -> &[Pattern] {
        &self.deny
    }
}

/// Returns the byte offset in `path` of the key name or list prefix. Returns `None` if the path is
/// not a key route.
fn key_name_at(path: &str) -> Option<usize> {
    // A key route has the form `/v1/key/OPERATION/NAME`.
    let operation_bytes = path.strip_prefix(routes::KEY_PREFIX)?.find('/')?;
    Some(routes::KEY_PREFIX.len() + operation_bytes + 1)
}

/// Operations that an allow rule must name explicitly. Wildcard rules such as `/v1/key/*` don't
/// grant them, because those rules may predate the operations.
const EXPLICIT_ONLY_OPERATIONS: [&[u8]; 11] = [
    without_final_slash(routes::KEY_ROTATE),
    without_final_slash(routes::KEY_REWRAP),
    without_final_slash(routes::KEY_SCHEDULE),
    without_final_slash(routes::KEY_DISABLE),
    without_final_slash(routes::KEY_ENABLE),
    without_final_slash(routes::KEY_REMOVE),
    without_final_slash(routes::KEY_RESTORE),
    without_final_slash(routes::KEY_PURGE),
    without_final_slash(routes::KEY_DELETED),
    without_final_slash(routes::KEY_EDIT),
    without_final_slash(routes::KEY_SIGN),
];

/// Removes the final slash of `route`, so that a rule such as `/v1/key/rotate*` also counts as
/// naming the operation.
const fn without_final_slash(route: &str) -> &[u8] {
    route.as_bytes().split_at(route.len() - 1).0
}

/// Routes that reveal much about all clients. Only an exact rule grants them, never a wildcard.
const EXACT_ONLY_ROUTES: [&[u8]; 4] = [
    routes::LOG_SEARCH.as_bytes(),
    routes::CLUSTER_STATUS.as_bytes(),
    routes::CLUSTER_BACKUP_LIST.as_bytes(),
    routes::CLUSTER_BACKUP_FETCH.as_bytes(),
];

/// Returns whether any of the given allow rules grants access to `path`.
///
/// Hot path.
fn any_grants(patterns: &[Pattern], path: &[u8]) -> bool {
    if EXACT_ONLY_ROUTES.contains(&path) {
        return patterns
            .iter()
            .any(|pattern| pattern.as_str().as_bytes() == path);
    }

    let Some(operation) = EXPLICIT_ONLY_OPERATIONS
        .iter()
        .find(|operation| path.starts_with(operation))
    else {
        return any_matches(patterns, path);
    };

    let names_operation = |pattern: &&Pattern| pattern.as_str().as_bytes().starts_with(operation);
    patterns
        .iter()
        .filter(names_operation)
        .any(|pattern| pattern.matches(path))
}

/// Returns whether `rule` spells out an operation on KV secrets.
fn is_secret_rule(rule: &Pattern) -> bool {
    let names_right = |right: SecretRight| {
        rule.as_str()
            .starts_with(right.path().trim_end_matches('/'))
    };
    SecretRight::ALL.into_iter().any(names_right)
}

fn any_matches(patterns: &[Pattern], path: &[u8]) -> bool {
    patterns.iter().any(|pattern| pattern.matches(path))
}

fn sorted<P: Into<Pattern>>(patterns: impl IntoIterator<Item = P>) -> Vec<Pattern> {
    let mut patterns: Vec<Pattern> = patterns.into_iter().map(Into::into).collect();
    patterns.sort_unstable();
    patterns.dedup();
    patterns
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Deserialize)]
    struct Decision {
        #[serde(default)]
        allow: Vec<String>,
        #[serde(default)]
        deny: Vec<String>,
        path: String,
        allowed: bool,
    }

    #[test]
    fn decisions_match_minio_kes() {
        let vectors: Vec<Decision> =
            serde_json::from_str(include_str!("testdata/policy.json")).expect("vectors");
        assert!(vectors.len() > 300);
        for vector in vectors {
            let policy = Policy::new(vector.allow, vector.deny);
            assert_eq!(
                policy.allows(&vector.path),
                vector.allowed,
                "{policy:?} {}",
                vector.path
            );
        }
    }

    #[test]
    fn no_allow_rule_overrides_a_deny_rule() {
        let policy = Policy::new(
            ["/v1/key/create/my-key1", "/v1/key/create/my*"],
            ["/v1/key/create/my-key*"],
        );
        assert!(!policy.allows("/v1/key/create/my-key1"));
        assert!(policy.allows("/v1/key/create/my-minio-key"));
        assert!(!Policy::default().allows("/version"));
    }

    #[test]
    fn deny_rules_can_ignore_the_case_of_key_names() {
        let rules = ["/v1/key/*/x", "/v1/key/delete/prod*", "/v1/policy/read/ops"];
        let policy = Policy::new(["/*"], rules);
        let deny_rule_for = |path| {
            policy
                .matching_deny_rule_ignoring_case(path)
                .map(Pattern::as_str)
        };
        assert_eq!(
            deny_rule_for("/v1/key/delete/PROD-1"),
            Some("/v1/key/delete/prod*")
        );
        assert_eq!(
            deny_rule_for("/v1/key/delete/prod-1"),
            Some("/v1/key/delete/prod*")
        );
        assert_eq!(deny_rule_for("/v1/key/decrypt/PROD-1"), None);
        assert_eq!(deny_rule_for("/v1/policy/read/OPS"), None);
        assert!(policy.allows("/v1/key/delete/PROD-1"));
    }

    #[test]
    fn one_spelling_gives_a_key_unless_any_spelling_is_denied() {
        let policy = Policy::new(["/v1/key/decrypt/App-*"], ["/v1/key/decrypt/APP-x*"]);

        assert!(policy.allows_any_spelling("/v1/key/decrypt/app-1"));
        assert!(!policy.allows_any_spelling("/v1/key/decrypt/App-X1"));
        assert!(!policy.allows_any_spelling("/v1/key/encrypt/App-1"));
    }

    #[test]
    fn newer_operations_need_an_explicit_allow_rule() {
        for operation in [
            "sign", "rotate", "rewrap", "schedule", "disable", "enable", "remove", "restore",
            "purge", "deleted",
        ] {
            let path = format!("/v1/key/{operation}/my-key");
            let allows = |allow: &str, deny: &str| Policy::new([allow], [deny]).allows(&path);

            for rule in [
                "*",
                "/*",
                "/v1/*",
                "/v1/key/*",
                "/v1/key/r*",
                "/v1/key/rot*",
                "/v1/key/delete*",
            ] {
                assert!(!allows(rule, ""), "{rule} {path}");
            }

            let named = format!("/v1/key/{operation}/*");
            let short = format!("/v1/key/{operation}*");
            for rule in [&named, &short, &path, &format!("/v1/key/{operation}/my*")] {
                assert!(allows(rule, ""), "{rule} {path}");
                for denial in ["*", "/v1/key/*", &named, &path] {
                    assert!(!allows(rule, denial), "{rule} {denial} {path}");
                }
            }
            assert!(!allows(&format!("/v1/key/{operation}/other"), ""));
        }

        assert!(Policy::new(["/v1/key/*"], []).allows("/v1/key/decrypt/rotate"));
    }

    #[test]
    fn rules_are_sorted_and_unique() {
        let policy = Policy::new(["b", "a", "b"], []);
        let rules: Vec<_> = policy.allow().iter().map(Pattern::as_str).collect();
        assert_eq!(rules, ["a", "b"]);
        assert!(policy.deny().is_empty());
    }
}
