//! Changes the cluster's replicated policies and assignments, and activates them on this node.
//!
//! Policies from the configuration file are not replicated and cannot be changed here.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use keswick_access::authz::policy::Policy;
use keswick_access::authz::policy_set::{AssignedPolicy, Origin, PolicyDefinition};
use keswick_access::authz::replicated::{
    Assignment, ReplicatedChange, ReplicatedPolicies, ReplicatedUpdate,
};
use keswick_access::authz::{Authorizer, ClusterPolicySource};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_raft::{ClusterError, ProposeError, RaftHandle};
use keswick_state_machine::level::{Level, NAMED_ADMINS_LEVEL, SECRETS_LEVEL};
use keswick_state_machine::{
    AdminRecord, AssignmentRecord, Op, PolicyChanges, PolicyRecord, RecordId, RecordKind,
    Rejection, State,
};
use keswick_wire::audit_search::policy_of_admin;
use keswick_wire::released_texts::POLICY_IN_USE;
use tokio::sync::watch;

/// Timeout for a committed policy change to take effect on this node.
const POLICIES_IN_FORCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of identities listed in a message about a policy's assignees.
const ASSIGNEES_SHOWN: usize = 10;

/// An error while changing a policy or an assignment. Nothing was changed, unless the Raft
/// proposal's outcome is unknown.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PolicyChangeError {
    /// There is no such policy.
    #[error("policy does not exist")]
    PolicyNotFound,
    /// The identity has no policy assigned.
    #[error("identity does not exist")]
    IdentityNotFound,
    /// The identity is empty (unknown), so it can't be assigned a policy.
    #[error("identity is unknown")]
    UnknownIdentity,
    /// A client tried to assign a policy to its own identity.
    #[error("identity cannot assign policy to itself")]
    SelfAssignment,
    /// The admin can't be assigned a policy, because it needs none.
    #[error("cannot assign policy to system admin")]
    AssignAdmin,
    /// The admin can't be deleted, because it is defined in the configuration file.
    #[error("cannot delete system admin")]
    DeleteAdmin,
    /// The policy is defined in the configuration file.
    #[error("policy '{0}' is defined in the configuration file and can be changed only there")]
    ConfiguredPolicy(String),
    /// The assignment is defined in the configuration file.
    #[error("identity '{0}' is assigned in the configuration file and can be changed only there")]
    ConfiguredIdentity(Identity),
    /// The configuration file overrides a policy or an assignment that the cluster stores.
    #[error(
        "{0}. The cluster also stores an entry of this name, which applies once the file has none; \
         repeat this command then"
    )]
    Overridden(Box<Self>),
    /// Only admins may revoke a named admin.
    #[error("only an admin can revoke an admin")]
    RevokeAdmin,
    /// Only admins may give access to KV secrets.
    #[error("only an admin can write or assign a policy that allows KV secrets")]
    GrantSecrets,
    /// The name or the identity of a new admin has other rights.
    #[error(
        "the name or the API key belongs to an application or to an existing admin; choose another \
         name, or run 'kes access revoke' first"
    )]
    AdminConflict,
    /// The feature level of the cluster is too low for named admins.
    #[error(
        "named admins require feature level {NAMED_ADMINS_LEVEL}; update all members, then run \
         'kes cluster upgrade'"
    )]
    LevelTooLow,
    /// The policy is still assigned, and the request was to delete it only if unused.
    #[error("policy '{policy}' {} {assignees}", POLICY_IN_USE)]
    InUse {
        /// Name of the policy.
        policy: String,
        /// Identities that the policy is assigned to.
        assignees: AssignedIdentities,
    },
    /// The rules exceed the size limit of the cluster.
    #[error("policy is too large")]
    TooLarge,
    /// The cluster has reached its limit of policies or identities.
    #[error("limit of policies or identities reached")]
    TooMany,
    /// The cluster rejected the change, or did not commit it in time.
    #[error(transparent)]
    Propose(ProposeError),
}

impl PolicyChangeError {
    /// Extends an error about a configured entry, if an entry of the same name `is_stored`.
    fn overriding(self, is_stored: bool) -> Self {
        if is_stored {
            Self::Overridden(Box::new(self))
        } else {
            self
        }
    }
}

impl From<ProposeError> for PolicyChangeError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Rejected(Rejection::PolicyNotFound) => Self::PolicyNotFound,
            ProposeError::Rejected(Rejection::TooLarge) => Self::TooLarge,
            ProposeError::Rejected(Rejection::Exists) => Self::AdminConflict,
            ProposeError::Rejected(Rejection::TooMany) => Self::TooMany,
            ProposeError::Rejected(Rejection::RestoreInProgress) => {
                Self::Propose(ClusterError::Restoring.into())
            }
            ProposeError::Rejected(Rejection::NotBootstrapped) => {
                Self::Propose(ClusterError::NotMember.into())
            }
            error => Self::Propose(error),
        }
    }
}

/// The identities that a policy is assigned to. Displayed as a count, followed by the first few
/// identities.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AssignedIdentities(Vec<String>);

impl AssignedIdentities {
    fn of(policy: &str, state: &State) -> Self {
        Self(state.assignees(policy).map(str::to_owned).collect())
    }

    /// Describes what the deletion of the policy means for these identities, as the end of a
    /// sentence.
    pub fn effect_of_deletion(&self) -> String {
        let is_role =
            |identity: &String| Identity::from_user_input(identity).login_role().is_some();
        let (roles, identities): (Vec<_>, Vec<_>) = self.0.iter().cloned().partition(is_role);

        let unassigned =
            (!identities.is_empty()).then(|| format!(", and unassigned from {}", Self(identities)));
        let named = (!roles.is_empty())
            .then(|| format!("; these login roles still name it: {}", roles.join(", ")));
        unassigned.into_iter().chain(named).collect()
    }

    /// Returns whether the policy is unassigned.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for AssignedIdentities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.0.get(..ASSIGNEES_SHOWN).unwrap_or(&self.0);
        let noun = match self.0.len() {
            1 => "identity",
            _ => "identities",
        };
        write!(f, "{} {noun}: {}", self.0.len(), shown.join(", "))?;

        match self.0.len() - shown.len() {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// Tracks which policy revision this node currently enforces. Clones share their state.
#[derive(Clone)]
pub struct EnforcedRevisionTracker {
    raft: RaftHandle,
    revision: watch::Receiver<u64>,
}

impl EnforcedRevisionTracker {
    /// Creates the tracker. The `revision` channel must report each [`replicated_update`] once it
    /// has taken effect.
    pub fn new(raft: RaftHandle, revision: watch::Receiver<u64>) -> Self {
        Self { raft, revision }
    }

    /// Waits until every policy change that was committed before this call is in force.
    async fn catch_up(&self) -> Result<(), ClusterError> {
        self.raft.reads().read_barrier().await?;
        self.until_applied().await
    }

    /// Waits until every policy change that this node has applied is in force.
    async fn until_applied(&self) -> Result<(), ClusterError> {
        let (_, changes) = self.raft.local().state_of_policies();
        let applied = changes.revision();

        let mut revision = self.revision.clone();
        let reached = revision.wait_for(|in_force| *in_force >= applied);
        match tokio::time::timeout(POLICIES_IN_FORCE_TIMEOUT, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ClusterError::SHUTTING_DOWN),
            Err(_elapsed) => Err(ClusterError::TimedOut),
        }
    }
}

impl ClusterPolicySource for EnforcedRevisionTracker {
    fn is_outdated(&self) -> bool {
        self.raft.reads().is_stale()
    }

    fn allows_without_quorum(&self, identity: &Identity, policy: &str) -> bool {
        self.raft.without_quorum().state().is_some_and(|state| {
            let (_, applied) = self.raft.local().state_of_policies();
            *self.revision.borrow() >= applied.revision()
                && state.keeps_rights(identity.as_str(), policy)
        })
    }

    fn is_member(&self) -> bool {
        let recovery = self.raft.recovery();
        !recovery.is_removed() && !recovery.is_excluded()
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            // Replicated policies are not enforced while a snapshot is being restored.
            let is_restoring = |state: &State| state.restore_in_progress().is_some();
            Self::catch_up(self).await.is_ok() && !self.raft.local().with_state(is_restoring)
        })
    }
}

/// Changes the policies and assignments of the cluster. Clones share their state.
///
/// A change is in force on this node when the call returns, and on other nodes as soon as they
/// apply it.
#[derive(Clone)]
pub struct PolicyAdmin {
    raft: RaftHandle,
    authorizer: Authorizer,
    in_force: EnforcedRevisionTracker,
}

impl PolicyAdmin {
    /// Creates a policy admin handle. `authorizer` holds the policies that this node currently
    /// enforces.
    pub fn new(authorizer: Authorizer, in_force: EnforcedRevisionTracker) -> Self {
        Self {
            raft: in_force.raft.clone(),
            authorizer,
            in_force,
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
        by: &Identity,
    ) -> Result<(), PolicyChangeError> {
        self.check_policy(name)?;

        let mut policy = PolicyRecord {
            allow,
            deny,
            created_at: Timestamp::now(),
            created_by: by.to_string(),
        };

        if rules_of(&policy).has_secret_rules() {
            let level = self.current_level().await?;
            if !self.authorizer.policies().is_any_admin(by) {
                return Err(PolicyChangeError::GrantSecrets);
            }

            // Below this level, an older member would let other clients assign the policy.
            if level >= SECRETS_LEVEL {
                policy = policy.granting_secrets();
            } else {
                tracing::warn!(
                    "policy '{name}': its KV rules grant nothing; write it again after 'kes \
                     cluster upgrade'"
                );
            }
        }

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
        self.check_policy(name)?;

        // Catch up first, because another node may just have assigned the policy.
        self.catch_up().await?;
        let mut assignees = self
            .raft
            .local()
            .with_state(|state| AssignedIdentities::of(name, state));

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
        by: &Identity,
    ) -> Result<(), PolicyChangeError> {
        if identity.is_unknown() {
            return Err(PolicyChangeError::UnknownIdentity);
        }
        if identity == by {
            return Err(PolicyChangeError::SelfAssignment);
        }
        if self.authorizer.policies().is_any_admin(identity) {
            return Err(PolicyChangeError::AssignAdmin);
        }
        self.check_policy(policy)?;
        self.check_identity(identity)?;

        if !self.authorizer.policies().is_any_admin(by) {
            self.check_no_secret_rules(policy).await?;
        }

        let assignment = AssignmentRecord {
            policy: policy.to_owned(),
            created_at: Timestamp::now(),
            created_by: by.to_string(),
        };

        let identity = identity.to_string();
        let op = Op::AssignIdentity {
            identity,
            assignment,
        };
        self.change(op).await
    }

    /// Makes `identity` the named admin `name`. The caller checks that `by` is the configured
    /// admin.
    ///
    /// # Errors
    ///
    /// [`PolicyChangeError`] if the name or the identity has other rights, the feature level is too
    /// low, or the change is not committed.
    pub async fn add_admin(
        &self,
        name: &str,
        identity: &Identity,
        by: &Identity,
    ) -> Result<(), PolicyChangeError> {
        if identity == by {
            return Err(PolicyChangeError::AdminConflict);
        }
        self.check_policy(name)?;
        self.check_identity(identity)?;

        if self.current_level().await? < NAMED_ADMINS_LEVEL {
            return Err(PolicyChangeError::LevelTooLow);
        }

        let admin = AdminRecord {
            name: name.to_owned(),
            created_at: Timestamp::now(),
            created_by: by.to_string(),
        };
        let identity = identity.to_string();
        self.change(Op::AddAdmin { identity, admin }).await
    }

    /// Removes an identity's policy assignment, or revokes a named admin if `by` is an admin. The
    /// identity doesn't need to be normalized.
    ///
    /// # Errors
    ///
    /// [`PolicyChangeError`] if the identity has no assignment, is defined in the configuration
    /// file, or the change is not committed.
    pub async fn delete_identity(
        &self,
        identity: &Identity,
        by: &Identity,
    ) -> Result<(), PolicyChangeError> {
        let meant = Identity::from_user_input(identity.as_str());
        // Try the exact spelling first, because older releases stored identities as they were
        // typed.
        match self.delete_exactly(identity, by).await {
            Err(PolicyChangeError::IdentityNotFound) if meant != *identity => {
                self.delete_exactly(&meant, by).await
            }
            deleted => deleted,
        }
    }

    async fn delete_exactly(
        &self,
        identity: &Identity,
        by: &Identity,
    ) -> Result<(), PolicyChangeError> {
        if self.authorizer.policies().is_admin(identity) {
            return Err(PolicyChangeError::DeleteAdmin);
        }
        self.check_identity(identity)?;

        // Catch up first, because another node may just have added the admin.
        self.catch_up().await?;
        let identity = identity.to_string();
        let op = match self.raft.local().state().admin(&identity) {
            None => Op::DeleteIdentity { identity },
            Some(_) if self.authorizer.policies().is_any_admin(by) => Op::RemoveAdmin { identity },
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
        self.in_force.catch_up().await.map_err(ProposeError::from)?;
        Ok(())
    }

    /// Returns whether this node has been out of contact with a quorum for too long. See
    /// [`keswick_raft::Reads::is_stale`].
    pub fn is_stale(&self) -> bool {
        self.raft.reads().is_stale()
    }

    /// Catches up with the leader, and returns the cluster's feature level.
    async fn current_level(&self) -> Result<Level, PolicyChangeError> {
        self.raft
            .levels()
            .until_first_level()
            .await
            .map_err(ProposeError::from)?;
        self.catch_up().await?;
        Ok(self.raft.local().with_state(State::level))
    }

    /// Checks that the stored policy `name` exists, and has no rules for KV secrets.
    async fn check_no_secret_rules(&self, name: &str) -> Result<(), PolicyChangeError> {
        // Catch up first, because an admin may just have written the policy at another node.
        self.catch_up().await?;
        let state = self.raft.local().state();
        if state.restore_in_progress().is_some() {
            return Err(PolicyChangeError::Propose(ClusterError::Restoring.into()));
        }

        match state.policy(name).map(rules_of) {
            None => Err(PolicyChangeError::PolicyNotFound),
            Some(rules) if rules.has_secret_rules() => Err(PolicyChangeError::GrantSecrets),
            Some(_) => Ok(()),
        }
    }

    /// Rejects a policy that is defined in the configuration file.
    fn check_policy(&self, name: &str) -> Result<(), PolicyChangeError> {
        match self.authorizer.policies().policy(name) {
            Some(PolicyDefinition { origin, .. }) if !origin.is_replicated => {
                let is_stored = self.raft.local().state().policy(name).is_some();
                Err(PolicyChangeError::ConfiguredPolicy(name.to_owned()).overriding(is_stored))
            }
            _ => Ok(()),
        }
    }

    /// Rejects an identity that is assigned in the configuration file.
    fn check_identity(&self, identity: &Identity) -> Result<(), PolicyChangeError> {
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
        self.in_force
            .until_applied()
            .await
            .map_err(ProposeError::from)?;
        Ok(())
    }
}

/// Replaces a generic `NotFound` rejection with the more specific error `not_found`.
fn replace_not_found(error: PolicyChangeError, not_found: PolicyChangeError) -> PolicyChangeError {
    match error {
        PolicyChangeError::Propose(ProposeError::Rejected(Rejection::NotFound)) => not_found,
        error => error,
    }
}

/// Returns the policy changes applied since revision `known`, along with the new revision. Returns
/// all policies if `known` is `None`.
pub fn replicated_update(raft: &RaftHandle, known: Option<u64>) -> (ReplicatedUpdate, u64) {
    let (state, changes) = raft.local().state_of_policies();
    (update_since(known, &state, &changes), changes.revision())
}

/// Computes the result of [`replicated_update`] from `state` and the `changes` that led to it.
fn update_since(known: Option<u64>, state: &State, changes: &PolicyChanges) -> ReplicatedUpdate {
    match known.and_then(|known| changes.since(known)) {
        Some(ids) if state.restore_in_progress().is_none() => {
            // `ids` lists policies before assignments.
            let changes = ids.into_iter().filter_map(|id| change_of(state, id));
            ReplicatedUpdate::Changes(changes.collect())
        }
        _ => ReplicatedUpdate::All(replicated_policies(state)),
    }
}

/// Returns all policies and assignments in `state`.
pub fn replicated_policies(state: &State) -> ReplicatedPolicies {
    // Return no policies during a restore, because a partial set may grant access that the full set
    // denies.
    if state.restore_in_progress().is_some() {
        return ReplicatedPolicies::default();
    }

    let policies = state
        .policies()
        .map(|(name, record)| policy_change(name, Some(record)));
    let identities = state
        .identities()
        .map(|(identity, record)| identity_change(identity, Some(record)));
    let admins = state
        .admins()
        .map(|(identity, record)| admin_change(identity, Some(record)));
    policies.chain(identities).chain(admins).collect()
}

/// Converts a stored policy or assignment into an update for the authorizer. Returns `None` for
/// other record types.
fn change_of(state: &State, id: &RecordId) -> Option<ReplicatedChange> {
    let name = id.name.as_str();
    match id.kind {
        RecordKind::Policy => Some(policy_change(name, state.policy(name))),
        RecordKind::Identity => Some(identity_change(name, state.identity(name))),
        RecordKind::Admin => Some(admin_change(name, state.admin(name))),
        RecordKind::Header
        | RecordKind::Key
        | RecordKind::ClaimRecord
        | RecordKind::Answer
        | RecordKind::Member
        | RecordKind::Essential
        | RecordKind::Sites
        | RecordKind::Version
        | RecordKind::Settings
        | RecordKind::Use
        | RecordKind::Deleted
        | RecordKind::RemovedVersion
        | RecordKind::Attributes => None,
    }
}

fn policy_change(name: &str, record: Option<&PolicyRecord>) -> ReplicatedChange {
    let defined = record.map(|record| PolicyDefinition {
        policy: Arc::new(rules_of(record)),
        origin: origin(record.created_at, record.author()),
    });
    ReplicatedChange::Policy(name.into(), defined)
}

fn rules_of(record: &PolicyRecord) -> Policy {
    let rules = Policy::new(
        record.allow.iter().map(String::as_str),
        record.deny.iter().map(String::as_str),
    );

    if record.grants_secrets() {
        rules
    } else {
        rules.with_inactive_secret_rules()
    }
}

fn identity_change(identity: &str, record: Option<&AssignmentRecord>) -> ReplicatedChange {
    let assignment = record.map(|record| Assignment {
        policy: record.policy.as_str().into(),
        origin: origin(record.created_at, &record.created_by),
    });
    ReplicatedChange::Assignment(identity.into(), assignment)
}

fn admin_change(identity: &str, record: Option<&AdminRecord>) -> ReplicatedChange {
    let admin = record.map(|record| Assignment {
        policy: policy_of_admin(&record.name).into(),
        origin: origin(record.created_at, &record.created_by),
    });
    ReplicatedChange::Admin(identity.into(), admin)
}

fn origin(created_at: Timestamp, created_by: &str) -> Origin {
    Origin {
        is_replicated: true,
        created_at,
        created_by: created_by.into(),
    }
}

#[cfg(test)]
mod tests;
