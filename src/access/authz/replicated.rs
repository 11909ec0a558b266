//! The policies and assignments that are stored in the cluster, and updates to them.
//! [`super::policy_set`] decides which of them are in effect.

use std::sync::Arc;

use keswick_base::identity::Identity;
use rpds::HashTrieMapSync;

use super::policy_set::{Origin, PolicyDefinition};

/// The policies and assignments of a cluster. Clones share their data, and a change copies only the
/// affected parts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplicatedPolicies {
    policies: HashTrieMapSync<Arc<str>, PolicyDefinition>,
    assignments: HashTrieMapSync<Identity, Assignment>,
    /// The named admins (`keswick_state_machine::AdminRecord`), which may do everything. Each is
    /// stored as the assignment of a placeholder policy `(admin:NAME)`, which has no entry in
    /// `policies`.
    pub(super) admins: HashTrieMapSync<Identity, Assignment>,
}

/// The assignment of a policy to an identity.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assignment {
    /// Name of the policy.
    pub policy: Arc<str>,
    /// When and by whom the policy was assigned.
    pub origin: Origin,
}

/// The new value of a policy or an assignment. `None` deletes it.
#[derive(Clone, Debug)]
pub enum ReplicatedChange {
    /// Sets or deletes the policy with this name.
    Policy(Arc<str>, Option<PolicyDefinition>),
    /// Sets or deletes the assignment of this identity.
    Assignment(Identity, Option<Assignment>),
    /// Sets or deletes the named admin with this identity.
    Admin(Identity, Option<Assignment>),
}

/// An update of the cluster's policies.
#[derive(Clone, Debug)]
pub enum ReplicatedUpdate {
    /// Replaces all policies and assignments.
    All(ReplicatedPolicies),
    /// The changes since the previous update.
    Changes(Vec<ReplicatedChange>),
}

impl ReplicatedPolicies {
    /// Applies one change. If possible, apply a policy before its assignments, so that they can
    /// share the policy's strings.
    pub fn apply(&mut self, change: ReplicatedChange) {
        match change {
            ReplicatedChange::Policy(name, Some(definition)) => {
                self.policies.insert_mut(name, definition);
            }
            ReplicatedChange::Policy(name, None) => {
                self.policies.remove_mut(&name);
            }
            ReplicatedChange::Assignment(identity, Some(assignment)) => {
                let assignment = self.share_strings(assignment);
                self.assignments.insert_mut(identity, assignment);
            }
            ReplicatedChange::Assignment(identity, None) => {
                self.assignments.remove_mut(&identity);
            }
            ReplicatedChange::Admin(identity, Some(admin)) => {
                self.admins.insert_mut(identity, admin);
            }
            ReplicatedChange::Admin(identity, None) => {
                self.admins.remove_mut(&identity);
            }
        }
    }

    /// Deduplicates the policy name and creator strings in `assignment` by sharing them with the
    /// policy. This saves memory when a policy has many identities.
    fn share_strings(&self, mut assignment: Assignment) -> Assignment {
        if let Some((name, definition)) = self.policies.get_key_value(&assignment.policy) {
            assignment.policy = Arc::clone(name);
            if assignment.origin.created_by == definition.origin.created_by {
                assignment.origin.created_by = definition.origin.created_by.clone();
            }
        }
        assignment
    }

    /// Returns the policy called `name`.
    pub fn policy(&self, name: &str) -> Option<&PolicyDefinition> {
        self.policies.get(name)
    }

    /// Returns the policy assignment for `identity`. Hot path.
    pub fn assignment(&self, identity: &Identity) -> Option<&Assignment> {
        self.assignments.get(identity)
    }

    /// Iterates over all policies in arbitrary order.
    pub fn policies(&self) -> impl Iterator<Item = (&Arc<str>, &PolicyDefinition)> {
        self.policies.iter()
    }

    /// Iterates over all assignments in arbitrary order.
    pub fn assignments(&self) -> impl Iterator<Item = (&Identity, &Assignment)> {
        self.assignments.iter()
    }
}

impl FromIterator<ReplicatedChange> for ReplicatedPolicies {
    fn from_iter<I: IntoIterator<Item = ReplicatedChange>>(changes: I) -> Self {
        let mut replicated = Self::default();
        for change in changes {
            replicated.apply(change);
        }
        replicated
    }
}

#[cfg(test)]
mod tests {
    use keswick_base::clock::Timestamp;

    use super::*;
    use crate::authz::policy::Policy;
    use crate::authz::policy_set::PolicySet;

    fn origin() -> Origin {
        Origin {
            is_replicated: true,
            created_at: Timestamp::ZERO,
            created_by: "carol".into(),
        }
    }

    fn configured() -> PolicySet {
        let policies = [(
            "ops".to_owned(),
            vec!["/v1/metrics".to_owned()],
            Vec::new(),
            vec![Identity::from("bob")],
        )];
        PolicySet::new("root".into(), Timestamp::ZERO, policies.into_iter()).expect("policies")
    }

    fn put(name: &str, allowed: &str) -> ReplicatedChange {
        let definition = PolicyDefinition {
            policy: Arc::new(Policy::new([allowed], [])),
            origin: origin(),
        };
        ReplicatedChange::Policy(name.into(), Some(definition))
    }

    fn assign(identity: &str, policy: &str) -> ReplicatedChange {
        let assignment = Assignment {
            policy: policy.into(),
            origin: origin(),
        };
        ReplicatedChange::Assignment(identity.into(), Some(assignment))
    }

    fn merged_set(changes: impl IntoIterator<Item = ReplicatedChange>) -> PolicySet {
        configured().with_replicated(changes.into_iter().collect())
    }

    #[test]
    fn configured_and_cluster_policies_both_apply_and_are_listed() {
        let set = merged_set([put("app", "/v1/key/*"), assign("amy", "app")]);
        let amy = set
            .assigned_policy(&"amy".into())
            .expect("amy has a policy");
        assert!(amy.origin.is_replicated && amy.policy.allows("/v1/key/create/x"));
        let bob = set
            .assigned_policy(&"bob".into())
            .expect("bob has a policy");
        assert!(!bob.origin.is_replicated && bob.policy.allows("/v1/metrics"));
        assert_eq!(set.policy_names("").collect::<Vec<_>>(), ["app", "ops"]);
        let identities: Vec<_> = set.identities("").map(Identity::as_str).collect();
        assert_eq!(identities, ["amy", "bob", "root"]);
    }

    #[test]
    fn the_configuration_overrides_the_cluster() {
        let set = merged_set([
            put("app", "/v1/key/*"),
            put("ops", "/v1/key/*"),
            assign("amy", "ops"),
            assign("bob", "app"),
            assign("root", "app"),
        ]);
        let ops = set.policy("ops").expect("a policy");
        assert!(!ops.origin.is_replicated && !ops.policy.allows("/v1/key/create/x"));
        assert_eq!(set.assigned_policy(&"amy".into()), None);
        let bob = set
            .assigned_policy(&"bob".into())
            .expect("bob has a policy");
        assert_eq!(bob.name.as_ref(), "ops");
        assert_eq!(set.assigned_policy(&"root".into()), None);
        let identities: Vec<_> = set.identities("").map(Identity::as_str).collect();
        assert_eq!(identities, ["bob", "root"]);
        assert_eq!(set.policy_names("").collect::<Vec<_>>(), ["app", "ops"]);
    }

    #[test]
    fn policy_changes_apply_to_assigned_identities() {
        let before = merged_set([put("app", "/v1/key/*"), assign("amy", "app")]);
        let mut replicated = before.replicated().clone();
        replicated.apply(put("app", "/v1/status"));
        let after = before.with_replicated(replicated.clone());
        let allows = |set: &PolicySet, path: &str| {
            let assigned = set.assigned_policy(&"amy".into());
            assigned.is_some_and(|assigned| assigned.policy.allows(path))
        };
        assert!(allows(&after, "/v1/status") && !allows(&after, "/v1/key/create/x"));
        assert!(allows(&before, "/v1/key/create/x") && !allows(&before, "/v1/status"));

        replicated.apply(ReplicatedChange::Policy("app".into(), None));
        let deleted = before.with_replicated(replicated);
        assert_eq!(deleted.assigned_policy(&"amy".into()), None);
        assert_eq!(deleted.identities("").count(), 2);
    }

    #[test]
    fn an_assignment_shares_the_name_of_its_policy() {
        let set = merged_set([put("app", "/v1/key/*"), assign("amy", "app")]);
        let (name, _) = set.replicated().policies().next().expect("a policy");
        let amy = set
            .assigned_policy(&"amy".into())
            .expect("amy has a policy");
        assert!(Arc::ptr_eq(amy.name, name));
    }
}
