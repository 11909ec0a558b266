//! Finds policy rules that match no API path and are therefore probably mistakes.

use std::fmt;

use keswick_access::authz::pattern::Pattern;
use keswick_access::authz::policy::Policy;
use keswick_wire::routes;

use crate::route::{ROUTES, Route};
use crate::route_list::{HASH_PATH, RANDOM_PATH};

/// A policy rule that has no effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IneffectiveRule {
    /// Pattern of the rule.
    pub pattern: Pattern,
    /// Suggested correction, if there is one.
    pub meant: Option<String>,
}

/// Returns the policy rules that match no API path. Cluster-only paths count as API paths.
pub fn ineffective_rules(policy: &Policy) -> Vec<IneffectiveRule> {
    let allow = policy.allow().iter().filter(|rule| !grants_any(rule));
    let deny = policy
        .deny()
        .iter()
        .filter(|rule| !matches_any(rule.as_str()));

    allow
        .chain(deny)
        .map(|pattern| IneffectiveRule {
            pattern: pattern.clone(),
            meant: suggest_correction(pattern.as_str()),
        })
        .collect()
}

/// Returns whether an allow rule grants access to any route. A wildcard match may not be enough,
/// because some routes must be named explicitly.
fn grants_any(rule: &Pattern) -> bool {
    let policy = Policy::new([rule.as_str()], []);
    let wildcard_prefix = rule.as_str().strip_suffix('*');
    let is_covered = |path: &str| wildcard_prefix.is_some_and(|prefix| path.starts_with(prefix));
    let covered: Vec<&Route> = ROUTES
        .iter()
        .filter(|route| is_covered(route.policy_path))
        .collect();

    if covered.is_empty() {
        // The rule has no wildcard, or the wildcard doesn't cover a whole route, as in
        // `/v1/key/create/my-*`. Such a rule grants whatever it matches.
        matches_any(rule.as_str())
    } else {
        covered.iter().any(|route| policy.allows(route.policy_path))
    }
}

/// Returns whether the rule can match any request path.
fn matches_any(rule: &str) -> bool {
    ROUTES
        .iter()
        .map(|route| route.policy_path)
        .chain([RANDOM_PATH, HASH_PATH])
        .any(|route| match rule.strip_suffix('*') {
            Some(prefix) => route.starts_with(prefix) || is_route_with_name(prefix, route),
            None => rule == route || is_route_with_name(rule, route),
        })
}

/// Returns whether `path` is `route` followed by a name that a request could contain.
fn is_route_with_name(path: &str, route: &str) -> bool {
    // Only a route that ends in a slash takes a name.
    if !route.ends_with('/') {
        return false;
    }
    let Some(name) = path.strip_prefix(route) else {
        return false;
    };

    // A `$` suggests a variable that was not expanded, as in `${KEY}`. A slash in a key name
    // suggests a Vault mount, as in `transit/my-key`.
    let is_key_with_slash = route.starts_with(routes::KEY_PREFIX) && name.contains('/');
    !name.contains(char::is_whitespace) && !name.contains('$') && !is_key_with_slash
}

/// Suggests a correction for an ineffective rule. The suggestion never extends the rule to more
/// routes.
fn suggest_correction(rule: &str) -> Option<String> {
    let trimmed = rule.trim();
    if trimmed != rule && matches_any(trimmed) {
        return Some(trimmed.to_owned());
    }

    let subtree = format!("{rule}/");
    if ROUTES.iter().any(|route| route.policy_path == subtree) {
        return Some(format!("{subtree}*"));
    }

    let absolute = format!("/{rule}");
    (!rule.is_empty() && matches_any(&absolute)).then_some(absolute)
}

impl fmt::Display for IneffectiveRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pattern = &self.pattern;
        write!(
            f,
            "the rule '{pattern}' matches no path of the API and has no effect"
        )?;
        match &self.meant {
            Some(meant) => write!(f, "; did you mean '{meant}'?"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_that_match_no_path_are_found() {
        // Each case is an ineffective rule and the suggested correction.
        for (rule, meant) in [
            ("/v1/key/list", Some("/v1/key/list/*")),
            ("v1/status", Some("/v1/status")),
            ("v1/key/create/my-*", Some("/v1/key/create/my-*")),
            ("/v1/key", None),
            ("/v1/key/bulk/decrypt/*", None),
            ("/v1/keys/*", None),
            ("/v1/Key/list/*", None),
            ("/v1/status/", None),
            ("/v1/key/create/ab* ", Some("/v1/key/create/ab*")),
            (" /v1/status", Some("/v1/status")),
            ("/v1/key/create/a b", None),
            ("/v1/key/rot*", None),
            ("", None),
        ] {
            let found = ineffective_rules(&Policy::new([rule], []));
            let found: Vec<_> = found.iter().map(|rule| rule.meant.as_deref()).collect();
            assert_eq!(found, [meant], "{rule}");
        }

        // These rules have an effect, both as allow rules and as deny rules.
        let rules = [
            "*",
            "/*",
            "/v1/ke*",
            "/v1/key/list/",
            "/v1/key/list/*",
            "/v1/key/create/my-key",
            "/v1/key/create/my-*",
            "/v1/status",
            "/v1/status*",
            "/v1/policy/write/*",
        ];
        let found = ineffective_rules(&Policy::new(rules, rules));
        assert!(found.is_empty(), "{found:?}");
    }

    #[test]
    fn a_key_name_has_no_mount_and_no_variable() {
        let policy = Policy::new([], ["/v1/key/encrypt/transit/k", "/v1/key/encrypt/${KEY}"]);
        assert_eq!(ineffective_rules(&policy).len(), 2);
    }

    #[test]
    fn ineffective_rules_get_a_suggested_correction() {
        let found = ineffective_rules(&Policy::new(["/v1/key/list"], ["/v1/x"]));
        let messages: Vec<String> = found.iter().map(ToString::to_string).collect();
        let expected = [
            "the rule '/v1/key/list' matches no path of the API and has no effect; did you mean \
             '/v1/key/list/*'?",
            "the rule '/v1/x' matches no path of the API and has no effect",
        ];
        assert_eq!(messages, expected);
    }
}
