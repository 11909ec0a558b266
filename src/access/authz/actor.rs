//! The authorization actor. It owns the policies from the configuration and from the cluster, and
//! publishes them as one set.
//!
//! If both sources have an entry for the same policy name or identity, the configuration takes
//! precedence. The actor then logs a warning about the cluster's
//! [shadowed](crate::authz::shadowed::ShadowedEntries) entry.

use actix::{Actor, Addr, Context, Handler};
use keswick_base::identity::Identity;
use keswick_base::limits::MAILBOX_CAPACITY;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::published::Published;

use super::handle::Authorizer;
use super::messages::{ReplaceConfiguredPolicies, UpdateReplicatedPolicies};
use super::policy_set::PolicySet;
use super::replicated::{ReplicatedChange, ReplicatedUpdate};
use super::shadowed::ShadowedEntries;

/// The only writer of the policy set.
pub struct AuthzActor {
    /// The currently published set.
    set: PolicySet,
    /// Cluster policies and assignments that the configuration overrides, as of the last warning.
    shadowed: ShadowedEntries,
    /// The cell from which each `Authorizer` reads the current set.
    policies: Published<PolicySet>,
    _exit_guard: ActorExitGuard,
}

impl AuthzActor {
    /// Starts the actor with the policies from the configuration file.
    pub fn start_with(
        configured: PolicySet,
        exit_guard: ActorExitGuard,
    ) -> (Addr<Self>, Authorizer) {
        let policies = Published::new(configured.clone());
        let authorizer = Authorizer::new(policies.clone());

        let actor = Self {
            set: configured,
            shadowed: ShadowedEntries::default(),
            policies,
            _exit_guard: exit_guard,
        };
        (actor.start(), authorizer)
    }

    /// Replaces the whole policy set and publishes it. Logs a warning if the shadowed entries have
    /// changed.
    fn replace(&mut self, mut set: PolicySet) {
        set.revoked = self.set.revoked.clone();
        self.record_revoked(self.set.identities(""), &mut set);

        let shadowed = ShadowedEntries::of(&set);
        self.publish(set);

        if self.shadowed != shadowed {
            self.shadowed = shadowed;
            self.shadowed.log_warning();
        }
    }

    /// Applies `changes` from the cluster and publishes the result. The cost depends on the number
    /// of changes, not on the number of policies.
    fn change(&mut self, changes: Vec<ReplicatedChange>) {
        let mut replicated = self.set.replicated().clone();
        let mut has_shadowing_changed = false;
        let mut removed = Vec::new();
        for change in changes {
            if let ReplicatedChange::Assignment(identity, None)
            | ReplicatedChange::Admin(identity, None) = &change
            {
                removed.push(identity.clone());
            }
            // Shadowing depends only on the configured part of the set, which these changes don't
            // affect, so the old set can be used.
            has_shadowing_changed |= self.shadowed.record_change(&self.set, &change);
            replicated.apply(change);
        }

        let mut set = self.set.with_replicated(replicated);
        self.record_revoked(removed.iter(), &mut set);
        self.publish(set);
        if has_shadowing_changed {
            self.shadowed.log_warning();
        }
    }

    /// Records in the `next` set which of the `candidates` lose their policy with it.
    fn record_revoked<'a>(
        &self,
        candidates: impl Iterator<Item = &'a Identity>,
        next: &mut PolicySet,
    ) {
        for identity in candidates {
            if next.assigned_policy(identity).is_none()
                && let Some(former) = self.set.assigned_policy(identity)
            {
                next.revoked.insert(identity, former.name);
            }
        }
    }

    fn publish(&mut self, set: PolicySet) {
        self.policies.publish(set.clone());
        self.set = set;
    }
}

impl Actor for AuthzActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        context.set_mailbox_capacity(MAILBOX_CAPACITY);
    }
}

impl Handler<ReplaceConfiguredPolicies> for AuthzActor {
    type Result = ();

    fn handle(&mut self, message: ReplaceConfiguredPolicies, _: &mut Self::Context) {
        let replicated = self.set.replicated().clone();
        self.replace(message.policies.with_replicated(replicated));
        // Ignore the error: the policies are in effect even if the sender has stopped waiting.
        let _ = message.reply.send(());
    }
}

impl Handler<UpdateReplicatedPolicies> for AuthzActor {
    type Result = ();

    fn handle(&mut self, message: UpdateReplicatedPolicies, _: &mut Self::Context) {
        match message.update {
            ReplicatedUpdate::All(replicated) => self.replace(self.set.with_replicated(replicated)),
            ReplicatedUpdate::Changes(changes) => self.change(changes),
        }
        // Ignore the error: the policies are in effect even if the sender has stopped waiting.
        let _ = message.reply.send(());
    }
}

#[cfg(test)]
mod tests;
