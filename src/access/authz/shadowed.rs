//! Tracks the cluster's policies and assignments that the configuration overrides, and warns about
//! them.

use std::collections::BTreeSet;
use std::sync::Arc;

use keswick_base::identity::Identity;

use super::policy_set::PolicySet;
use super::replicated::ReplicatedChange;

/// Cluster policies and identity assignments that the configuration file overrides.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct ShadowedEntries {
    policies: BTreeSet<Arc<str>>,
    identities: BTreeSet<Identity>,
}

impl ShadowedEntries {
    /// Finds all cluster policies and assignments in `set` that the configuration overrides.
    pub(super) fn of(set: &PolicySet) -> Self {
        let policies = set.replicated().policies().map(|(name, _)| name);
        let assignments = set.replicated().assignments();
        let identities = assignments
            .filter(|(identity, assigned)| set.overrides_assignment(identity, assigned))
            .map(|(identity, _)| identity.clone());

        Self {
            policies: policies
                .filter(|name| set.overrides_policy(name))
                .cloned()
                .collect(),
            identities: identities.collect(),
        }
    }

    /// Updates the overridden entries after a cluster policy or assignment has changed. Returns
    /// whether an entry was added or removed.
    pub(super) fn record_change(&mut self, set: &PolicySet, change: &ReplicatedChange) -> bool {
        match change {
            ReplicatedChange::Policy(name, policy) => {
                let is_shadowed = policy.is_some() && set.overrides_policy(name);
                set_membership(&mut self.policies, name, is_shadowed)
            }
            ReplicatedChange::Admin(..) => false,
            ReplicatedChange::Assignment(identity, assigned) => {
                let overrules = |assigned| set.overrides_assignment(identity, assigned);
                let is_shadowed = assigned.as_ref().is_some_and(overrules);
                set_membership(&mut self.identities, identity, is_shadowed)
            }
        }
    }

    /// Logs a warning if any entries are overridden.
    pub(super) fn log_warning(&self) {
        if self.policies.is_empty() && self.identities.is_empty() {
            return;
        }

        let policies: Vec<&str> = self.policies.iter().map(|name| &**name).collect();
        let identities: Vec<&str> = self.identities.iter().map(Identity::as_str).collect();
        tracing::warn!(
            policies = policies.join(", "),
            identities = identities.join(", "),
            "ignored cluster policies or identities: the configuration file defines the same \
             names"
        );
    }
}

/// Inserts the value into the set if `is_in` is true, and removes it otherwise. Returns whether the
/// set changed.
fn set_membership<T: Ord + Clone>(all: &mut BTreeSet<T>, one: &T, is_in: bool) -> bool {
    match is_in {
        true => all.insert(one.clone()),
        false => all.remove(one),
    }
}
