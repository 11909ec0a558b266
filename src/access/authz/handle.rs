//! Checks each request against the policies.
//!
//! Policies come from the configuration file or from the cluster. A node's copy of the cluster's
//! policies may be outdated, so some decisions need a read barrier first: the node waits until it
//! has applied all changes that the leader has committed. A node that has lost the quorum can't do
//! that. It may then enter the phase `decrypt only`, in which it relies on its own copy.
//!
//! Hot path: one load of the published policy set, one or two lookups, and a few prefix
//! comparisons.

use std::sync::{Arc, LazyLock, OnceLock};

use futures_util::future::BoxFuture;
use keswick_base::identity::Identity;
use keswick_base::tasks::published::Published;
use keswick_base::text::redaction::redact_name;
use keswick_wire::audit_search::ADMIN_POLICY;
use keswick_wire::kv::SECRET_RIGHTS_PATH;
use keswick_wire::routes;
use tokio::sync::Semaphore;

use super::pattern::Pattern;
use super::policy_set::PolicySet;

/// Maximum number of requests that wait for a read barrier during authorization. Key loads wait for
/// read barriers too, so this plus their limit (`KEY_LOADS_MAX`) must stay below the limit for all
/// waiters (`ROUND_WAITERS_MAX`).
const POLICY_BARRIERS_MAX: usize = 4096;

/// Proof that a request was authorized. Only [`Authorizer::authorize`] creates one.
#[derive(Clone, Copy, Debug)]
pub struct Permit {
    /// Whether the allowing policy was assigned in the cluster rather than in the configuration
    /// file.
    is_from_cluster: bool,
}

/// Why a request was denied, for the operator. The texts give no advice, because a denial may be
/// intended. The client only learns that it was denied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AccessDenied<'a> {
    /// The identity has no policy and is not the admin.
    #[error(
        "access denied: this identity has no policy, and so no rule for '{}'", redact_name(.path)
    )]
    UnknownIdentity {
        /// The requested path.
        path: &'a str,
    },
    /// The client has logged in with a role, which the configuration maps to a policy. That role or
    /// its policy no longer exists.
    #[error("access denied: the role of this login, or its policy, has been removed")]
    RoleWithoutPolicy,
    /// No rule of the policy allows the path.
    #[error(
        "access denied: policy '{policy}' has no rule for '{}'", redact_name(.path)
    )]
    NoRule {
        /// Name of the policy.
        policy: Arc<str>,
        /// The requested path.
        path: &'a str,
    },
    /// The path is that of a KV (key-value) secret, and the policy's rules for such secrets are
    /// inactive. They only become active when an admin writes the policy again.
    #[error(
        "access denied: the KV rules of policy '{0}' grant nothing until an admin writes the \
         policy again"
    )]
    InactiveSecretRules(Arc<str>),
    /// A rule of the policy denies the path.
    #[error("access denied: forbidden by the rule '{rule}' in 'deny' of policy '{policy}'")]
    Rule {
        /// Name of the policy.
        policy: Arc<str>,
        /// The matching `deny` rule.
        rule: Pattern,
    },
}

/// Gives the authorizer access to the cluster, which stores policies in addition to the configured
/// ones.
pub trait ClusterPolicySource: Send + Sync + 'static {
    /// Returns whether this node's copy of the cluster policies is stale. If so, the node must
    /// catch up with the leader before it allows a request.
    ///
    /// Hot path.
    fn is_outdated(&self) -> bool;

    /// Returns whether this node is in the phase `decrypt only`, in which it serves without a
    /// quorum, and has no reason to doubt the rights that `policy` gives to `identity`.
    fn allows_without_quorum(&self, _identity: &Identity, _policy: &str) -> bool {
        false
    }

    /// Returns whether this node is a member of the cluster, according to its own state.
    fn is_member(&self) -> bool {
        false
    }

    /// Waits until this node has applied all policy changes that the cluster committed before the
    /// call. Returns false if it can't confirm this.
    fn catch_up(&self) -> BoxFuture<'_, bool>;
}

/// Authorizes requests with the currently published policies. Clones share the policies.
#[derive(Clone)]
pub struct Authorizer {
    policies: Published<PolicySet>,
    cluster: Arc<Cluster>,
}

/// An authorizer's link to the cluster.
struct Cluster {
    /// The cluster's policy source. Never set on a standalone server.
    source: OnceLock<Box<dyn ClusterPolicySource>>,
    /// Limits how many requests can wait for this node to catch up with the leader, because
    /// unauthorized clients can trigger that wait.
    barriers: Semaphore,
}

impl Authorizer {
    /// Creates an authorizer that enforces `policies`.
    pub fn new(policies: Published<PolicySet>) -> Self {
        let cluster = Cluster {
            source: OnceLock::new(),
            barriers: Semaphore::new(POLICY_BARRIERS_MAX),
        };
        Self {
            policies,
            cluster: Arc::new(cluster),
        }
    }

    /// Sets the cluster as a source of policies. Only the first call has an effect.
    pub fn set_policy_source(&self, source: impl ClusterPolicySource) {
        let _ = self.cluster.source.set(Box::new(source));
    }

    /// Returns whether this node must catch up with the leader before it relies on an authorization
    /// decision.
    ///
    /// A permission from a cluster policy is trusted until the node's copy of the policies counts
    /// as outdated. A denial is always rechecked. The exception is an identity whose policy comes
    /// from the configuration file: the cluster can't change its rights, so it never waits.
    ///
    /// Hot path.
    pub(crate) fn needs_read_barrier<E>(
        &self,
        identity: &Identity,
        decision: &Result<Permit, E>,
    ) -> bool {
        if matches!(decision, Ok(permit) if !permit.is_from_cluster) {
            return false;
        }
        let Some(source) = self.cluster.source.get() else {
            return false;
        };

        if decision.is_ok() {
            return source.is_outdated();
        }

        // The request is denied, but the cluster may have granted the right in the meantime.
        let policies = self.policies.load();
        let has_configured_policy = policies
            .assigned_policy(identity)
            .is_some_and(|assigned| !assigned.origin.is_replicated);
        !has_configured_policy
    }

    /// Waits until this node has applied all policy changes that the cluster committed before the
    /// call. Returns false if it can't confirm this, or if too many requests are already waiting.
    pub async fn catch_up(&self) -> bool {
        // A standalone server has no leader, so its policies are always current.
        let Some(source) = self.cluster.source.get() else {
            return true;
        };

        match self.cluster.barriers.try_acquire() {
            Ok(_waiter_slot) => source.catch_up().await,
            Err(_) => false,
        }
    }

    /// Returns whether this node is in the phase `decrypt only`, and may rely on its copy of the
    /// rights of `identity`.
    pub(crate) fn allows_without_quorum(&self, identity: &Identity) -> bool {
        let policies = self.policies.load();
        match (
            self.cluster.source.get(),
            policies.assigned_policy(identity),
        ) {
            (Some(source), Some(assigned)) => source.allows_without_quorum(identity, assigned.name),
            _ => false,
        }
    }

    /// Returns whether `identity` is a monitoring client: this node is a cluster member, and its
    /// last known policies allow `identity` to call `/v1/diagnose`. Such a client must be able to
    /// read the status even while the cluster has no quorum.
    pub(crate) fn is_monitor(&self, identity: &Identity) -> bool {
        let source = self.cluster.source.get();
        source.is_some_and(|source| source.is_member())
            && self.authorize(identity, routes::DIAGNOSE).is_ok()
    }

    /// Returns whether `path` is a backup route and this node is a cluster member. Such a request
    /// is authorized with the node's last known policies, even if they may be outdated, because a
    /// backup job must be able to fetch a snapshot while the cluster has no quorum.
    pub(crate) fn serves_backup(&self, path: &str) -> bool {
        let source = self.cluster.source.get();
        [routes::CLUSTER_BACKUP_LIST, routes::CLUSTER_BACKUP_FETCH].contains(&path)
            && source.is_some_and(|source| source.is_member())
    }

    /// Returns whether `identity` is the admin or has a policy.
    pub fn is_known_identity(&self, identity: &Identity) -> bool {
        let policies = self.policies.load();
        policies.is_admin(identity) || policies.assigned_policy(identity).is_some()
    }

    /// Decides whether `identity` may call `path`, which is percent-decoded and has a leading
    /// slash.
    ///
    /// # Errors
    ///
    /// [`AccessDenied`] if the request is not allowed. It contains the reason for the log.
    pub fn authorize<'a>(
        &self,
        identity: &Identity,
        path: &'a str,
    ) -> Result<Permit, AccessDenied<'a>> {
        let policies = self.policies.load();
        if policies.is_admin(identity) {
            return Ok(Permit {
                is_from_cluster: false,
            });
        }

        let Some(assigned) = policies.assigned_policy(identity) else {
            return Err(match identity.login_role() {
                Some(_) => AccessDenied::RoleWithoutPolicy,
                None => AccessDenied::UnknownIdentity { path },
            });
        };

        if assigned.policy.allows(path) {
            return Ok(Permit {
                is_from_cluster: assigned.origin.is_replicated,
            });
        }

        // The request is denied. Find the reason, for the log.
        let policy = Arc::clone(assigned.name);
        Err(match assigned.policy.matching_deny_rule(path) {
            Some(rule) => AccessDenied::Rule {
                policy,
                rule: rule.clone(),
            },
            None if path.starts_with(SECRET_RIGHTS_PATH)
                && assigned.policy.has_inactive_secret_rules() =>
            {
                AccessDenied::InactiveSecretRules(policy)
            }
            None => AccessDenied::NoRule { policy, path },
        })
    }

    /// Returns the name of the policy of `identity` for an audit record, or `None` if it has none.
    /// Hot path.
    ///
    /// The admin has no policy, and is recorded with the placeholder `ADMIN_POLICY`. A revoked
    /// identity is recorded with a placeholder that names its former policy.
    pub(crate) fn policy_name(&self, identity: &Identity) -> Option<Arc<str>> {
        static ADMIN: LazyLock<Arc<str>> = LazyLock::new(|| ADMIN_POLICY.into());

        let policies = self.policies.load();
        if policies.is_admin(identity) {
            return Some(Arc::clone(&ADMIN));
        }
        match policies.assigned_policy(identity) {
            Some(assigned) => Some(Arc::clone(assigned.name)),
            None => policies.revoked.policy_in_records(identity).cloned(),
        }
    }

    /// Returns the current policies.
    pub fn policies(&self) -> Arc<PolicySet> {
        self.policies.load_full()
    }
}

#[cfg(test)]
mod tests {
    use keswick_base::clock::Timestamp;

    use super::*;

    #[test]
    fn a_denial_message_suggests_a_fix() {
        let rules = |patterns: &[&str]| patterns.iter().map(|&rule| rule.to_owned()).collect();
        let app = (
            "my-app".to_owned(),
            rules(&["/v1/key/create/*", "/v1/key/delete/*"]),
            rules(&["/v1/key/delete/my-*"]),
            vec!["app".into()],
        );
        let policies = PolicySet::new("root".into(), Timestamp::ZERO, [app].into_iter());
        let authorizer = Authorizer::new(Published::new(policies.expect("policies")));
        let decide = |identity: &str, path: &str| {
            authorizer
                .authorize(&identity.into(), path)
                .map(drop)
                .map_err(|denied| denied.to_string())
        };

        assert_eq!(decide("app", "/v1/key/create/my-key"), Ok(()));
        assert_eq!(decide("root", "/v1/status"), Ok(()));

        for (identity, path, expected) in [
            (
                "app",
                "/v1/key/generate/other",
                "access denied: policy 'my-app' has no rule for '/v1/key/generate/other'",
            ),
            (
                "app",
                "/v1/key/delete/my-key",
                "access denied: forbidden by the rule '/v1/key/delete/my-*' in 'deny' of policy \
                 'my-app'",
            ),
            (
                "other",
                "/v1/status",
                "access denied: this identity has no policy, and so no rule for '/v1/status'",
            ),
        ] {
            assert_eq!(
                decide(identity, path),
                Err(expected.to_owned()),
                "{identity} {path}"
            );
        }
    }
}
