//! Finds permissions that a policy grants through a wildcard without naming them. MinIO KES has no
//! routes that change policies, so its users write `/v1/policy/*` to grant read access. In a
//! cluster, that rule also grants write access.

use keswick_access::Access;
use keswick_access::authz::policy::Policy;

use crate::route::{ROUTES, Route};

/// A wildcard rule that grants extra permissions when the server runs as a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImplicitClusterGrant {
    /// Pattern of the `allow` rule.
    pub pattern: String,
    /// Cluster-only routes that the wildcard matches, and that no rule explicitly allows or denies.
    pub routes: Vec<&'static str>,
}

/// Returns the wildcard rules of `policy` that implicitly allow cluster-only routes.
pub fn implied_permissions(policy: &Policy) -> Vec<ImplicitClusterGrant> {
    let unmentioned_routes = ROUTES
        .iter()
        .filter(|route| {
            route.clustered && route.access == Access::Authorized && route.method != "GET"
        })
        .filter(|route| !has_explicit_rule(policy, route))
        .collect::<Vec<_>>();

    policy
        .allow()
        .iter()
        .map(|pattern| ImplicitClusterGrant {
            pattern: pattern.as_str().to_owned(),
            routes: unmentioned_routes
                .iter()
                .map(|route| route.path)
                .filter(|path| covers(pattern.as_str(), path))
                .collect(),
        })
        .filter(|grant| !grant.routes.is_empty())
        .collect()
}

/// Returns whether `policy` explicitly allows `route` or denies it entirely.
fn has_explicit_rule(policy: &Policy, route: &Route) -> bool {
    let mut denied = policy.deny().iter().map(|pattern| pattern.as_str());
    let mut allowed = policy.allow().iter().map(|pattern| pattern.as_str());
    denied.any(|pattern| covers(pattern, route.path))
        || allowed.any(|pattern| names_route(pattern, route.path))
}

/// Returns whether `pattern` matches every path that starts with `path`.
fn covers(pattern: &str, path: &str) -> bool {
    pattern
        .strip_suffix('*')
        .is_some_and(|prefix| path.starts_with(prefix))
}

/// Returns whether `pattern` names the route explicitly, which shows that the policy's author knew
/// about it.
fn names_route(pattern: &str, path: &str) -> bool {
    pattern.starts_with(path.trim_end_matches('/'))
}

impl std::fmt::Display for ImplicitClusterGrant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let routes: Vec<String> = self
            .routes
            .iter()
            .map(|route| format!("'{route}*'"))
            .collect();

        write!(
            f,
            "the rule '{}' also allows {}: these routes change policies and identities, and exist \
             only in a cluster. Anyone who can use them can gain full access. To forbid this, add \
             them to `deny`; to confirm it, add them to `allow`",
            self.pattern,
            routes.join(", ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: &str = "/v1/policy/write/";
    const ASSIGN: &str = "/v1/policy/assign/";
    const DELETE: &str = "/v1/policy/delete/";
    const DELETE_IDENTITY: &str = "/v1/identity/delete/";

    #[test]
    fn only_permissions_without_an_explicit_rule_are_implied() {
        struct Case {
            allow: &'static [&'static str],
            deny: &'static [&'static str],
            /// Each wildcard rule that is reported, with the routes that it implies.
            implied: &'static [(&'static str, &'static [&'static str])],
        }

        let cases = [
            // A wildcard implies the cluster-only routes that it matches.
            Case {
                allow: &["/v1/policy/*"],
                deny: &[],
                implied: &[("/v1/policy/*", &[WRITE, ASSIGN, DELETE])],
            },
            Case {
                allow: &["/v1/identity/*"],
                deny: &[],
                implied: &[("/v1/identity/*", &[DELETE_IDENTITY])],
            },
            Case {
                allow: &["*"],
                deny: &[],
                implied: &[("*", &[WRITE, ASSIGN, DELETE, DELETE_IDENTITY])],
            },
            Case {
                allow: &["/v1/policy/w*"],
                deny: &[],
                implied: &[("/v1/policy/w*", &[WRITE])],
            },
            // These rules name their routes.
            Case {
                allow: &["/v1/policy/write/*", "/v1/policy/assign/a"],
                deny: &[],
                implied: &[],
            },
            Case {
                allow: &["/v1/policy/write*"],
                deny: &[],
                implied: &[],
            },
            // These wildcards match no cluster-only route.
            Case {
                allow: &["/v1/policy/read/*", "/v1/policy/list/*", "/v1/key/*"],
                deny: &[],
                implied: &[],
            },
            // A deny rule counts only if it covers the whole route.
            Case {
                allow: &["/v1/policy/*"],
                deny: &["/v1/policy/*"],
                implied: &[],
            },
            Case {
                allow: &["/v1/policy/*"],
                deny: &["/v1/policy/write/*", "/v1/policy/assign/x"],
                implied: &[("/v1/policy/*", &[ASSIGN, DELETE])],
            },
            // Every route that the wildcard matches has its own rule.
            Case {
                allow: &["/v1/policy/*", "/v1/policy/write/*", "/v1/policy/assign/*"],
                deny: &["/v1/policy/delete/*"],
                implied: &[],
            },
        ];

        for Case {
            allow,
            deny,
            implied,
        } in cases
        {
            let policy = Policy::new(allow.iter().copied(), deny.iter().copied());
            let found = implied_permissions(&policy);
            let found: Vec<_> = found
                .iter()
                .map(|grant| (grant.pattern.as_str(), grant.routes.as_slice()))
                .collect();
            assert_eq!(found, implied, "{allow:?} {deny:?}");
        }
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn timed_a_large_policy_takes_linear_time() {
        let rules = (0..20_000).map(|number| format!("/v1/key/decrypt/{number}"));
        let policy = Policy::new(rules, []);

        let started = std::time::Instant::now();
        assert_eq!(implied_permissions(&policy), []);
        assert!(started.elapsed().as_secs() < 2);
    }
}
