//! Changes the cluster's replicated policies and assignments, and activates them on this node.
//!
//! Policies from the configuration file are not replicated and cannot be changed here.
//!
//! An *assignment* gives a policy to an identity. A `client` parameter is the identity that
//! requests the change.

mod assignees;
mod enforced_revision;
mod error;
mod updates;

use keswick_access::authz::Authorizer;
use keswick_access::authz::policy_set::{AssignedPolicy, PolicyDefinition};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_raft::{ClusterError, ProposeError, RaftHandle};
use keswick_state_machine::{AdminRecord, AssignmentRecord, Op, PolicyRecord, State};

pub use self::assignees::AssignedIdentities;
pub use self::enforced_revision::EnforcedRevisionTracker;
pub use self::error::PolicyChangeError;
use self::error::replace_not_found;
use self::updates::rules_of;
pub use self::updates::{replicated_policies, replicated_update};
use crate::keys::memory::memory_shortage;

/// Number of identities that a policy can get even in a full cluster. To replace an API key, an
/// operator adds the new identity before removing the old one.
const FEW_IDENTITIES: usize = 16;

/// Changes the policies and assignments of the cluster. Clones share their state.
///
/// A change is in force on this node when the call returns, and on other nodes as soon as they
/// apply it.
#[derive(Clone)]
pub struct PolicyAdmin {
    raft: RaftHandle,
    authorizer: Authorizer,
    enforced_revision: EnforcedRevisionTracker,
}

impl PolicyAdmin {
    /// Creates a policy admin handle. `authorizer` holds the policies that this node currently
    /// enforces. `enforced_revision` tracks which replicated changes have reached `authorizer`.
    pub fn new(authorizer: Authorizer, enforced_revision: EnforcedRevisionTracker) -> Self {
        Self {
            raft: enforced_revision.raft.clone(),
            authorizer,
            enforced_revision,
        }
    }

    /// Creates a policy, or replaces the policy with the same name.
    ///
    /// # Errors
    ///
    /// [`PolicyChangeError`] if the configuration file defines the policy, a limit is exceeded, or
    /// the change is not committed.
    pub async fn write(
        &self,
        name: &str,
        allow: Vec<String>,
        deny: Vec<String>,
        client: &Identity,
    ) -> Result<(), PolicyChangeError> {
        self.check_policy_not_configured(name)?;

        let mut policy = PolicyRecord {
            allow,
            deny,
            created_at: Timestamp::now(),
            created_by: client.to_string(),
        };

        if rules_of(&policy).has_secret_rules() {
            self.catch_up().await?;
            if !self.authorizer.policies().is_any_admin(client) {
                return Err(PolicyChangeError::GrantSecrets);
            }

            // Without this flag, which the policies of old releases lack, the rules grant nothing.
            policy = policy.granting_secrets();
        }

        self.check_memory(|state| state.policy(name).is_none())
            .await?;

        let name = name.to_owned();
        self.change(Op::PutPolicy { name, policy }).await
    }

    /// Deletes a policy and its assignments, and returns the identities that it was assigned to.
    ///
    /// An assignment made concurrently is also deleted, but may be missing from the result.
    ///
    /// # Errors
    ///
    /// [`PolicyChangeError`] if the policy doesn't exist, is defined in the configuration file, or
    /// is still assigned while `only_unused` is set, or if the change is not committed.
    pub async fn delete(
        &self,
        name: &str,
        only_unused: bool,
    ) -> Result<AssignedIdentities, PolicyChangeError> {
        self.check_policy_not_configured(name)?;

        // Catch up first, because another node may just have assigned the policy.
        self.catch_up().await?;
        let mut assignees = self
            .raft
            .local()
            .with_state(|state| AssignedIdentities::of(name, state));

        // Login roles that refer to the policy count as assignees too. Each is listed as
        // `login:MOUNT:ROLE:*`, where `*` stands for all clients that log in with the role.
        let policies = self.authorizer.policies();
        let roles = policies
            .login_roles()
            .filter(|(.., policy)| *policy == name);
        assignees
            .0
            .extend(roles.map(|(mount, role, _)| Identity::of_login(mount, role, "*").to_string()));

        let policy = name.to_owned();
        if only_unused && !assignees.is_empty() {
            return Err(PolicyChangeError::InUse { policy, assignees });
        }

        match self.change(Op::DeletePolicy { name: policy }).await {
            Ok(()) => Ok(assignees),
            Err(error) => Err(replace_not_found(error, PolicyChangeError::PolicyNotFound)),
        }
    }

    /// Assigns `policy` to `identity`, replacing any previous assignment.
    ///
    /// # Errors
    ///
    /// [`PolicyChangeError`] if the policy doesn't exist, the assignment is not allowed, or the
    /// change is not committed.
    pub async fn assign(
        &self,
        policy: &str,
        identity: &Identity,
        client: &Identity,
    ) -> Result<(), PolicyChangeError> {
        if identity.is_unknown() {
            return Err(PolicyChangeError::UnknownIdentity);
        }
        if identity == client {
            return Err(PolicyChangeError::SelfAssignment);
        }
        if self.authorizer.policies().is_any_admin(identity) {
            return Err(PolicyChangeError::AssignAdmin);
        }
        self.check_policy_not_configured(policy)?;
        self.check_identity_not_configured(identity)?;

        if !self.authorizer.policies().is_any_admin(client) {
            self.check_no_secret_rules(policy).await?;
        }

        self.check_memory(|state| {
            let has_few_identities = state.assignees(policy).nth(FEW_IDENTITIES - 1).is_none();
            !has_few_identities && state.identity(identity.as_str()).is_none()
        })
        .await?;

        let assignment = AssignmentRecord {
            policy: policy.to_owned(),
            created_at: Timestamp::now(),
            created_by: client.to_string(),
        };

        let identity = identity.to_string();
        let op = Op::AssignIdentity {
            identity,
            assignment,
        };
        self.change(op).await
    }

    /// Makes `identity` the [named admin](keswick_state_machine::AdminRecord) `name`. The caller
    /// checks that `client` is the
    /// [configured admin](keswick_access::authz::policy_set::PolicySet).
    ///
    /// # Errors
    ///
    /// [`PolicyChangeError`] if the name or the identity is already in use, or the change is not
    /// committed.
    pub async fn add_admin(
        &self,
        name: &str,
        identity: &Identity,
        client: &Identity,
    ) -> Result<(), PolicyChangeError> {
        // `client` is the configured admin, so it can't also become a named admin.
        if identity == client {
            return Err(PolicyChangeError::AdminConflict);
        }
        // Admins and policies share one name space.
        self.check_policy_not_configured(name)?;
        self.check_identity_not_configured(identity)?;

        let admin = AdminRecord {
            name: name.to_owned(),
            created_at: Timestamp::now(),
            created_by: client.to_string(),
        };
        let identity = identity.to_string();
        self.change(Op::AddAdmin { identity, admin }).await
    }

    /// Removes an identity's policy assignment, or revokes a named admin if `client` is an admin.
    /// The identity doesn't need to be normalized.
    ///
    /// # Errors
    ///
    /// [`PolicyChangeError`] if the identity has no assignment, is defined in the configuration
    /// file, or the change is not committed.
    pub async fn delete_identity(
        &self,
        identity: &Identity,
        client: &Identity,
    ) -> Result<(), PolicyChangeError> {
        let normalized = Identity::from_user_input(identity.as_str());
        // Try the exact spelling first, because older releases stored identities as they were
        // typed.
        match self.delete_exactly(identity, client).await {
            Err(PolicyChangeError::IdentityNotFound) if normalized != *identity => {
                self.delete_exactly(&normalized, client).await
            }
            result => result,
        }
    }

    /// Removes the assignment or the named admin that is stored with exactly this spelling of
    /// `identity`.
    async fn delete_exactly(
        &self,
        identity: &Identity,
        client: &Identity,
    ) -> Result<(), PolicyChangeError> {
        if self.authorizer.policies().is_admin(identity) {
            return Err(PolicyChangeError::DeleteAdmin);
        }
        self.check_identity_not_configured(identity)?;

        // Catch up first, because another node may just have added the admin.
        self.catch_up().await?;
        let identity = identity.to_string();
        let op = match self.raft.local().state().admin(&identity) {
            None => Op::DeleteIdentity { identity },
            Some(_) if self.authorizer.policies().is_any_admin(client) => {
                Op::RemoveAdmin { identity }
            }
            Some(_) => return Err(PolicyChangeError::RevokeAdmin),
        };

        self.change(op)
            .await
            .map_err(|error| replace_not_found(error, PolicyChangeError::IdentityNotFound))
    }

    /// Waits until all committed policy changes have taken effect on this node. Afterwards, a "not
    /// found" result can be trusted.
    ///
    /// # Errors
    ///
    /// [`PolicyChangeError::Propose`] if this node cannot catch up.
    pub async fn catch_up(&self) -> Result<(), PolicyChangeError> {
        self.enforced_revision
            .until_committed()
            .await
            .map_err(ProposeError::from)?;
        Ok(())
    }

    /// Returns whether this node has been out of contact with a quorum for too long. See
    /// [`keswick_raft::Reads::is_stale`].
    pub fn is_stale(&self) -> bool {
        self.raft.reads().is_stale()
    }

    /// Checks that the state may grow, if `is_growth` says that the change counts as growth.
    async fn check_memory(
        &self,
        is_growth: impl FnOnce(&State) -> bool,
    ) -> Result<(), PolicyChangeError> {
        if memory_shortage(&self.raft).is_none() {
            return Ok(());
        }

        // Catch up first, because another node may just have added the entry, or freed memory.
        self.catch_up().await?;
        match memory_shortage(&self.raft) {
            Some(reason) if self.raft.local().with_state(is_growth) => {
                Err(PolicyChangeError::ClusterFull(reason))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the stored policy `name` exists, and has no rules for KV secrets.
    async fn check_no_secret_rules(&self, name: &str) -> Result<(), PolicyChangeError> {
        // Catch up first, because an admin may just have written the policy at another node.
        self.catch_up().await?;
        let state = self.raft.local().state();
        // During a restore, the policy may only be missing because it has not been loaded yet.
        if state.restore_in_progress().is_some() {
            return Err(PolicyChangeError::Propose(ClusterError::Restoring.into()));
        }

        match state.policy(name).map(rules_of) {
            None => Err(PolicyChangeError::PolicyNotFound),
            Some(rules) if rules.has_secret_rules() => Err(PolicyChangeError::GrantSecrets),
            Some(_) => Ok(()),
        }
    }

    /// Rejects a policy that is defined in the configuration file. The error also says whether the
    /// cluster stores a policy of the same name, which the file overrides.
    fn check_policy_not_configured(&self, name: &str) -> Result<(), PolicyChangeError> {
        match self.authorizer.policies().policy(name) {
            Some(PolicyDefinition { origin, .. }) if !origin.is_replicated => {
                let is_stored = self.raft.local().state().policy(name).is_some();
                Err(PolicyChangeError::ConfiguredPolicy(name.to_owned()).overriding(is_stored))
            }
            _ => Ok(()),
        }
    }

    /// Rejects an identity that is assigned in the configuration file.
    fn check_identity_not_configured(&self, identity: &Identity) -> Result<(), PolicyChangeError> {
        match self.authorizer.policies().assigned_policy(identity) {
            Some(AssignedPolicy { origin, .. }) if !origin.is_replicated => {
                let state = self.raft.local().state();
                let name = identity.as_str();
                let is_stored = state.identity(name).is_some() || state.admin(name).is_some();
                Err(PolicyChangeError::ConfiguredIdentity(identity.clone()).overriding(is_stored))
            }
            _ => Ok(()),
        }
    }

    /// Commits a change and waits until it is in force on this node, so that the client's next
    /// request sees it.
    async fn change(&self, op: Op) -> Result<(), PolicyChangeError> {
        self.raft.writes().propose(op).await?;
        self.enforced_revision
            .until_applied()
            .await
            .map_err(ProposeError::from)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
