//! Converts the policies, assignments and admins of the replicated state into updates for the
//! authorizer.

use std::sync::Arc;

use keswick_access::authz::policy::Policy;
use keswick_access::authz::policy_set::{Origin, PolicyDefinition};
use keswick_access::authz::replicated::{
    Assignment, ReplicatedChange, ReplicatedPolicies, ReplicatedUpdate,
};
use keswick_base::clock::Timestamp;
use keswick_raft::RaftHandle;
use keswick_state_machine::{
    AdminRecord, AssignmentRecord, PolicyChanges, PolicyRecord, RecordId, RecordKind, State,
};
use keswick_wire::audit_search::policy_of_admin;

/// Returns the policy changes applied since revision `known_revision`, along with the new revision.
///
/// Returns the complete set instead if `known_revision` is `None`, if it is older than the recorded
/// changes, or during a restore.
pub fn replicated_update(
    raft: &RaftHandle,
    known_revision: Option<u64>,
) -> (ReplicatedUpdate, u64) {
    let (state, changes) = raft.local().state_of_policies();
    (
        update_since(known_revision, &state, &changes),
        changes.revision(),
    )
}

/// Computes the result of [`replicated_update`] from `state` and the `changes` that led to it.
pub(super) fn update_since(
    known_revision: Option<u64>,
    state: &State,
    changes: &PolicyChanges,
) -> ReplicatedUpdate {
    match known_revision.and_then(|known_revision| changes.since(known_revision)) {
        Some(ids) if state.restore_in_progress().is_none() => {
            // `ids` lists policies before assignments.
            let changes = ids.into_iter().filter_map(|id| change_of(state, id));
            ReplicatedUpdate::Changes(changes.collect())
        }
        _ => ReplicatedUpdate::All(replicated_policies(state)),
    }
}

/// Returns all policies, assignments and named admins in `state`, or none during a restore.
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

/// Converts a stored policy, assignment or named admin into an update for the authorizer. If
/// `state` no longer has the record, the update deletes it. Returns `None` for other record types.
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
    let definition = record.map(|record| PolicyDefinition {
        policy: Arc::new(rules_of(record)),
        origin: origin(record.created_at, record.author()),
    });
    ReplicatedChange::Policy(name.into(), definition)
}

/// Returns the rules of a stored policy. Its allow rules for KV secrets grant nothing unless they
/// were activated when the policy was written.
pub(super) fn rules_of(record: &PolicyRecord) -> Policy {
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
        // A named admin has no policy, so this field carries the admin's name, as `(admin:NAME)`.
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
