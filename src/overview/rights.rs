//! Translates the rules of a policy into operations on patterns of names.

use std::collections::{BTreeMap, BTreeSet};

use keswick_access::authz::pattern::Pattern;
use keswick_access::authz::policy::Policy;
use serde::Serialize;

/// Operations that read only metadata, or check a signature.
pub(crate) const INSPECTIONS: &[&str] = &["list", "deleted", "describe", "verify"];

/// What a policy allows for the keys or KV secrets that match one pattern.
#[derive(Serialize)]
pub(crate) struct Right {
    /// A name, or a prefix followed by `*`.
    pub(crate) pattern: String,
    /// Names of the operations, such as `decrypt`.
    pub(crate) operations: BTreeSet<&'static str>,
    /// The operations that are denied for a part of `pattern`, by the pattern of that part.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) except: BTreeMap<String, BTreeSet<&'static str>>,
}

impl Right {
    /// Returns what `rules` allow on the `routes`, each of which is followed by a name. Omits a
    /// pattern that adds nothing to a wider one.
    pub(crate) fn all_of(rules: &Policy, routes: &[&'static str]) -> Vec<Self> {
        // A rule such as `/v1/key/*` names no route, and so applies to the pattern `*`.
        let patterns = routes
            .iter()
            .flat_map(|route| patterns_after(route, rules.allow()))
            .chain(["*"])
            .collect::<BTreeSet<_>>();

        // A wider pattern has a shorter prefix, so it is examined before those that it covers.
        let mut patterns = patterns.into_iter().collect::<Vec<_>>();
        patterns.sort_by_key(|pattern| (pattern.trim_end_matches('*'), !pattern.ends_with('*')));

        let mut rights = Vec::<Self>::new();
        for pattern in patterns {
            let right = Self::of_pattern(rules, routes, pattern);
            let is_implied = rights.iter().any(|wider| {
                wider.covers(pattern) && wider.operations.is_superset(&right.operations)
            });
            if !right.operations.is_empty() && !is_implied {
                rights.push(right);
            }
        }
        rights
    }

    fn of_pattern(rules: &Policy, routes: &[&'static str], pattern: &str) -> Self {
        // Test a prefix with a name that only the rules for all of its keys match.
        let name = match pattern.strip_suffix('*') {
            Some(prefix) => format!("{prefix}\0"),
            None => pattern.to_owned(),
        };

        let mut right = Self {
            pattern: pattern.to_owned(),
            operations: BTreeSet::new(),
            except: BTreeMap::new(),
        };
        for &route in routes {
            if !rules.allows([route, &name].concat()) {
                continue;
            }

            // The route `/v1/key/decrypt/` has the operation `decrypt`.
            let operation = route.rsplit('/').nth(1).unwrap_or(route);
            right.operations.insert(operation);
            for denied in patterns_after(route, rules.deny()) {
                if right.covers(denied) {
                    let operations = right.except.entry(denied.to_owned()).or_default();
                    operations.insert(operation);
                }
            }
        }
        right
    }

    fn covers(&self, pattern: &str) -> bool {
        Pattern::from(&*self.pattern).matches(pattern)
    }

    /// Returns whether the right allows more than the [`INSPECTIONS`].
    pub(crate) fn uses_or_changes(&self) -> bool {
        self.operations
            .iter()
            .any(|operation| !INSPECTIONS.contains(operation))
    }
}

/// Iterates over the patterns of names in those `rules` that spell out `route`.
fn patterns_after<'a>(route: &str, rules: &'a [Pattern]) -> impl Iterator<Item = &'a str> {
    rules
        .iter()
        .filter_map(move |rule| rule.as_str().strip_prefix(route))
        .filter(|pattern| !pattern.is_empty())
}

#[cfg(test)]
mod tests {
    use keswick_wire::routes::{KEY_CREATE, KEY_DECRYPT, KEY_ROTATE};

    use super::*;

    fn rights(allow: &[&str], deny: &[&str]) -> Vec<String> {
        let paths = |rules: &[&str]| {
            let paths = rules.iter().map(|rule| format!("/v1/key/{rule}"));
            paths.collect::<Vec<_>>()
        };
        let rules = Policy::new(paths(allow), paths(deny));
        Right::all_of(&rules, &[KEY_CREATE, KEY_DECRYPT, KEY_ROTATE])
            .iter()
            .map(|right| {
                format!(
                    "{} {:?} {:?}",
                    right.pattern, right.operations, right.except
                )
            })
            .collect()
    }

    #[test]
    fn a_wide_rule_gives_what_the_server_allows() {
        assert_eq!(
            rights(&["*", "rotate/a", "decrypt/b"], &["create*"]),
            [r#"* {"decrypt"} {}"#, r#"a {"decrypt", "rotate"} {}"#]
        );
    }

    #[test]
    fn a_narrower_denial_is_an_exception_and_a_wider_one_removes_the_right() {
        assert_eq!(
            rights(
                &["create/a-*", "decrypt/a-*", "decrypt/b-1"],
                &["create/a-1", "decrypt/b*"]
            ),
            [r#"a-* {"create", "decrypt"} {"a-1": {"create"}}"#]
        );
    }

    #[test]
    fn a_denial_that_matches_no_key_hides_no_right() {
        assert!(rights(&["decrypt/*"], &["decrypt/**"])[0].starts_with(r#"* {"decrypt"}"#));
    }
}
