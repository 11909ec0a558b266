//! Tracks the cluster's policies and assignments that the configuration overrides, and warns about
//! them.
//!
//! The configuration file overrides a cluster policy if it defines a policy with the same name. It
//! overrides an assignment if it lists the identity itself, or overrides the assigned policy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keswick_base::identity::Identity;
use keswick_base::text::lists::first_names;

use super::policy_set::PolicySet;
use super::replicated::ReplicatedChange;

/// Maximum number of clients that one warning names.
const NAMED_CLIENTS_MAX: usize = 3;

/// The *shadowed* entries: cluster policies and identity assignments that the configuration file
/// overrides.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct ShadowedEntries {
    policies: BTreeSet<Arc<str>>,
    identities: BTreeSet<Identity>,
}

impl ShadowedEntries {
    /// Finds all cluster policies and assignments in `set` that the configuration overrides.
    pub(super) fn of(set: &PolicySet) -> Self {
        let policies = set.replicated().policies().map(|(name, _)| name);
        let identities = set
            .replicated()
            .assignments()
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
            // This type tracks only policies and assignments. `replaced_rights` reports the admins
            // that the configuration overrides.
            ReplicatedChange::Admin(..) => false,
            ReplicatedChange::Assignment(identity, assigned) => {
                let is_overridden = |assigned| set.overrides_assignment(identity, assigned);
                let is_shadowed = assigned.as_ref().is_some_and(is_overridden);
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

/// Describes each cluster policy whose clients have other rights, or none, because the
/// configuration overrides the policy or their assignment. Reads all assignments.
pub fn replaced_rights(set: &PolicySet) -> Vec<String> {
    clients_with_replaced_rights(set)
        .into_iter()
        .map(|(policy, clients)| describe_replacement(policy, clients))
        .collect()
}

/// Returns the clients whose rights in effect differ from those that the cluster stores, by the
/// name of the cluster's policy.
fn clients_with_replaced_rights(set: &PolicySet) -> BTreeMap<&str, Vec<String>> {
    let stored_rules = |name: &str| Some(&*set.replicated().policy(name)?.policy);
    let mut affected = BTreeMap::<&str, Vec<String>>::new();

    // Identities to which the configuration gives other rules. The admin in the configuration file
    // (`is_admin`) loses nothing.
    for (identity, assigned) in set.replicated().assignments() {
        let rules_in_effect = set.assigned_policy(identity).map(|current| current.policy);
        let is_overridden = set.overrides_assignment(identity, assigned) && !set.is_admin(identity);
        if is_overridden && rules_in_effect != stored_rules(&assigned.policy) {
            let clients = affected.entry(&assigned.policy).or_default();
            clients.push(identity.to_string());
        }
    }

    // Identities that the cluster stores as admins. A policy in the configuration takes precedence,
    // so an identity that has one is no longer an admin.
    for (identity, stored_admin) in &set.replicated().admins {
        let has_lost_admin_rights = !set.is_any_admin(identity);
        if has_lost_admin_rights {
            // The cluster stores an admin as an assignment of the pseudo-policy `(admin:NAME)`.
            let clients = affected.entry(&stored_admin.policy).or_default();
            clients.push(identity.to_string());
        }
    }

    // A login role gives a policy to all clients that log in with it. Those clients are affected if
    // the configuration and the cluster both define that policy, with different rules. The subject
    // `*` stands for all of them.
    for (mount, role, policy) in set.login_roles() {
        let rules_in_effect = set.policy(policy).map(|current| &*current.policy);
        let stored = stored_rules(policy);
        if stored.is_some() && stored != rules_in_effect {
            let clients = affected.entry(policy).or_default();
            clients.push(Identity::of_login(mount, role, "*").to_string());
        }
    }

    affected
}

/// Returns the warning that `clients` don't have the rights of the cluster's `policy`.
fn describe_replacement(policy: &str, mut clients: Vec<String>) -> String {
    clients.sort_unstable();

    format!(
        "the section 'policy' of the configuration takes the rights of the cluster's policy \
         '{policy}' from {}; if that is not intended, remove that policy name and these \
         identities from the file, and reload",
        first_names(&clients, NAMED_CLIENTS_MAX)
    )
}

/// Inserts the value into the set if `is_member` is true, and removes it otherwise. Returns whether
/// the set changed.
fn set_membership<T: Ord + Clone>(set: &mut BTreeSet<T>, value: &T, is_member: bool) -> bool {
    if is_member {
        set.insert(value.clone())
    } else {
        set.remove(value)
    }
}
