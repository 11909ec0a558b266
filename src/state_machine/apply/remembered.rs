//! Remembers the outcomes of recent requests, so that a repeated proposal has no second effect.
//!
//! A node that loses contact with the leader resends its proposal, so a proposal may be applied
//! again much later. Most operations are safe to repeat because they name the state that they
//! expect. For the others, the outcomes of the last few thousand requests are remembered. Otherwise
//! a late deletion could delete a newer key with the same name, and a late creation could bring
//! back a deleted key.
//!
//! From the feature level [`FINAL_REJECTIONS_LEVEL`] on, the state also remembers the rejections
//! that are reported to clients. Otherwise a delayed attempt could succeed after the client has
//! learned that its request failed.
//!
//! The remembered outcomes are called *answers* in the stored records.

use keswick_base::limits::CLUSTER_RESPONSES_MAX;
use keswick_base::stored_name::StoredName;

use super::Batch;
use crate::command::{Op, Proposal, RequestId};
use crate::level::FINAL_REJECTIONS_LEVEL;
use crate::outcome::{Outcome, Rejection};
use crate::record::{Header, RecordId, RecordKind, StoredRequestOutcome};
use crate::{RecordCounts, State, codec, state};

/// Number of successful outcomes that are kept when the number of all outcomes reaches
/// [`CLUSTER_RESPONSES_MAX`], and the older ones are dropped.
const SUCCESSES_KEPT: usize = CLUSTER_RESPONSES_MAX / 2;

/// Number of rejections that are kept when the limit is reached. They are counted separately, so
/// that many rejected requests don't make the cluster forget which keys were deleted.
const REJECTIONS_KEPT: usize = CLUSTER_RESPONSES_MAX / 8;

impl State {
    /// Returns whether the cluster has never stored a key, a policy or an identity.
    pub fn is_unused(&self) -> bool {
        // Nothing is stored now, and nothing was deleted: every deletion leaves a successful
        // outcome, and the latest of those are always kept.
        self.counts() == RecordCounts::default()
            && self.answers.values().all(|stored| stored.is_rejection())
    }

    /// Returns whether this state remembers every key that was deleted since the state `earlier`.
    pub fn remembers_deletions_since(&self, earlier: &Self) -> bool {
        // `header.answers` is the sequence number of the latest outcome. The last `SUCCESSES_KEPT`
        // successes are always kept, so none is missing if fewer than that are newer.
        let newer_successes = self
            .answers
            .values()
            .filter(|stored| stored.sequence > earlier.header.answers && !stored.is_rejection());
        newer_successes.count() < SUCCESSES_KEPT
    }
}

impl Batch<'_> {
    /// Remembers the result of `proposal` if a repetition of it could have a different result.
    pub(super) fn remember_if_needed(
        &mut self,
        proposal: &Proposal,
        result: &Result<Outcome, Rejection>,
    ) {
        let remembers_rejections = self.state.level() >= FINAL_REJECTIONS_LEVEL;
        let outcome = match result {
            Ok(outcome) if must_remember_outcome(&proposal.op) => outcome.clone(),
            Err(rejection)
                if remembers_rejections && must_remember_rejection(proposal, *rejection) =>
            {
                Outcome::Rejected(*rejection)
            }
            _ => return,
        };

        self.remember_outcome(proposal.request_id, outcome);
    }

    /// Remembers the outcome of a request. A repeated proposal with the same request ID gets this
    /// outcome instead of being applied again.
    pub(crate) fn remember_outcome(&mut self, request_id: RequestId, outcome: Outcome) {
        let mut header = Header::clone(&self.state.header);
        header.answers = header.answers.saturating_add(1);
        let sequence = header.answers;
        self.set_header(header);

        let name = StoredRequestOutcome::name(request_id);
        let stored = StoredRequestOutcome { sequence, outcome };
        let id = RecordId::new(RecordKind::Answer, &name);
        let value = state::expect_encoded(codec::encode(&stored));
        self.changes.insert(id, Some(value));
        self.state.answers.insert_mut(name, stored);

        if self.state.answers.size() >= CLUSTER_RESPONSES_MAX {
            self.drop_old_outcomes(sequence);
        }
    }

    /// Drops the older outcomes. `newest` is the sequence number of the newest one.
    fn drop_old_outcomes(&mut self, newest: u64) {
        let (rejections, successes): (Vec<_>, Vec<_>) = self
            .state
            .answers
            .iter()
            .partition(|(_, stored)| stored.is_rejection());

        let (old_successes, old_rejections) = if self.state.level() >= FINAL_REJECTIONS_LEVEL {
            (
                all_but_newest(successes, SUCCESSES_KEPT),
                all_but_newest(rejections, REJECTIONS_KEPT),
            )
        } else {
            // Do what older releases do, because all members must drop the same outcomes: keep the
            // successes among the last `SUCCESSES_KEPT` sequence numbers, and no rejections.
            let last_dropped = newest.saturating_sub(SUCCESSES_KEPT as u64);
            let mut old_successes = successes;
            old_successes.retain(|(_, stored)| stored.sequence <= last_dropped);
            (old_successes, rejections)
        };

        let dropped_names: Vec<String> = old_successes
            .iter()
            .chain(&old_rejections)
            .map(|(name, _)| String::clone(name))
            .collect();
        for name in dropped_names {
            self.state.answers.remove_mut(&name);
            self.changes
                .insert(RecordId::new(RecordKind::Answer, &name), None);
        }
    }
}

/// A remembered outcome with the name of its record.
type NamedOutcome<'a> = (&'a String, &'a StoredRequestOutcome);

/// Returns `outcomes` without the `count` newest ones.
fn all_but_newest(mut outcomes: Vec<NamedOutcome<'_>>, count: usize) -> Vec<NamedOutcome<'_>> {
    outcomes.sort_by_key(|(_, stored)| stored.sequence);
    outcomes.truncate(outcomes.len().saturating_sub(count));
    outcomes
}

/// Returns whether `op` is unsafe to repeat after other operations, so that its outcome must be
/// remembered.
fn must_remember_outcome(op: &Op) -> bool {
    match op {
        Op::DeleteKey { .. }
        | Op::DeleteCopy { .. }
        | Op::BeginMigration { .. }
        | Op::EndMigration { .. }
        | Op::CutOver { .. }
        | Op::RemoveCopy { .. }
        | Op::PutPolicy { .. }
        | Op::DeletePolicy { .. }
        | Op::AssignIdentity { .. }
        | Op::DeleteIdentity { .. }
        | Op::AddAdmin { .. }
        | Op::RemoveAdmin { .. }
        | Op::EraseDeletedKeys
        | Op::ReleaseClaim { .. }
        | Op::BeginRestore { .. }
        | Op::RemoveKey { .. }
        | Op::RestoreKey { .. }
        | Op::RestoreKeyDisabled { .. }
        | Op::EditKey { .. }
        | Op::ChangeAlias { .. }
        | Op::RestoreKeyAs { .. }
        | Op::AddRemovedKey { .. }
        | Op::PurgeKey { .. }
        | Op::ChangeSetting { .. }
        | Op::ChangeVersion { .. }
        | Op::RemoveKeyRestorably { .. }
        | Op::RestoreKeyGroupAs { .. }
        | Op::CompleteDeletion { .. }
        | Op::ChangeEssentialKey { .. }
        | Op::ChangeSites { .. }
        | Op::EndRestore { .. } => true,
        // These operations are safe to repeat. A key or a claim stores the request ID that created
        // it, so a repeated creation is recognized. When the key or claim is removed, an outcome is
        // remembered for that ID. The other operations name their exact target: an epoch,
        // ciphertext, restore, migration, lock holder or key. If a repetition changes a member
        // record, the leader corrects the record.
        Op::Bootstrap { .. }
        | Op::CreateKey { .. }
        | Op::CreateCopy { .. }
        | Op::CompleteMigration { .. }
        | Op::BeginRootRotation { .. }
        | Op::Reseal { .. }
        | Op::EndRootRotation { .. }
        | Op::AcquireClaim { .. }
        | Op::TakeOverClaim { .. }
        | Op::ResealClaim { .. }
        | Op::LoadKey { .. }
        | Op::LoadPolicy { .. }
        | Op::LoadIdentity { .. }
        | Op::LoadVersion { .. }
        | Op::RaiseLevel { .. }
        | Op::Exclude { .. }
        | Op::AddVersion { .. }
        | Op::UseVersion { .. }
        | Op::LoadSettings { .. }
        | Op::LoadRemovedKey { .. }
        | Op::LoadRemovedVersion { .. }
        | Op::LoadHours { .. }
        | Op::ResealRemoved { .. }
        | Op::PurgeVersion { .. }
        | Op::RestoreAddedVersion { .. }
        | Op::PurgeAddedVersion { .. }
        | Op::NoteUses { .. }
        | Op::MergeKeys { .. }
        | Op::MergeAttributes { .. }
        | Op::LoadAttributes { .. }
        | Op::MergeVersion { .. }
        | Op::PutMember { .. }
        | Op::ConfirmMemberStopped { .. }
        | Op::ExpireMember { .. }
        | Op::PassHour { .. } => false,
        #[cfg(debug_assertions)]
        Op::Note { .. } => false,
    }
}

/// Returns whether a client takes this rejection of `proposal` as final. An earlier attempt of the
/// same request may still be on its way to the leader, and must be rejected too, even if the state
/// would allow it by then.
fn must_remember_rejection(proposal: &Proposal, rejection: Rejection) -> bool {
    let is_final = match &proposal.op {
        // `MergeKeys` counts only if a client uses it to create a key, as in an import.
        Op::CreateKey { .. } | Op::MergeKeys { .. } => {
            proposal.op.key_created_by(proposal.request_id).is_some()
        }
        // For a KV secret, adding a version is the client's write of a new value.
        Op::AddVersion { name, .. } => StoredName::decode(name).is_secret(),
        Op::DeleteKey { .. }
        | Op::RemoveKey { .. }
        | Op::RestoreKey { .. }
        | Op::RestoreKeyDisabled { .. }
        | Op::EditKey { .. }
        | Op::ChangeAlias { .. }
        | Op::RestoreKeyAs { .. }
        | Op::AddRemovedKey { .. }
        | Op::PurgeKey { .. }
        | Op::PurgeVersion { .. }
        | Op::ChangeSetting { .. }
        | Op::ChangeVersion { .. }
        | Op::RemoveKeyRestorably { .. }
        | Op::RestoreKeyGroupAs { .. }
        | Op::RestoreAddedVersion { .. }
        | Op::PurgeAddedVersion { .. }
        | Op::PutPolicy { .. }
        | Op::DeletePolicy { .. }
        | Op::AssignIdentity { .. }
        | Op::DeleteIdentity { .. }
        | Op::AddAdmin { .. }
        | Op::RemoveAdmin { .. } => true,
        Op::Bootstrap { .. }
        | Op::BeginRootRotation { .. }
        | Op::Reseal { .. }
        | Op::EndRootRotation { .. }
        | Op::AcquireClaim { .. }
        | Op::ReleaseClaim { .. }
        | Op::BeginRestore { .. }
        | Op::LoadKey { .. }
        | Op::LoadPolicy { .. }
        | Op::LoadIdentity { .. }
        | Op::EndRestore { .. }
        | Op::TakeOverClaim { .. }
        | Op::ResealClaim { .. }
        | Op::BeginMigration { .. }
        | Op::CompleteMigration { .. }
        | Op::EndMigration { .. }
        | Op::CreateCopy { .. }
        | Op::DeleteCopy { .. }
        | Op::RaiseLevel { .. }
        | Op::Exclude { .. }
        | Op::UseVersion { .. }
        | Op::LoadVersion { .. }
        | Op::LoadSettings { .. }
        | Op::LoadRemovedKey { .. }
        | Op::LoadRemovedVersion { .. }
        | Op::LoadHours { .. }
        | Op::ResealRemoved { .. }
        | Op::NoteUses { .. }
        | Op::PassHour { .. }
        | Op::MergeVersion { .. }
        | Op::CutOver { .. }
        | Op::RemoveCopy { .. }
        | Op::LoadAttributes { .. }
        | Op::MergeAttributes { .. }
        | Op::PutMember { .. }
        | Op::ConfirmMemberStopped { .. }
        | Op::CompleteDeletion { .. }
        | Op::ExpireMember { .. }
        | Op::ChangeEssentialKey { .. }
        | Op::ChangeSites { .. }
        | Op::EraseDeletedKeys => false,
        #[cfg(debug_assertions)]
        Op::Note { .. } => false,
    };

    // `WrongEpoch` means that the root key has changed. The node then encrypts the key again and
    // proposes it under the same request ID, which must be able to succeed.
    is_final && rejection != Rejection::WrongEpoch
}
