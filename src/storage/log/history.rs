//! In-memory summary of this node's log, used to detect a leader whose log diverges from it.
//!
//! openraft compares only log IDs. It assumes that a log ID identifies one entry, and that
//! committed entries are the same on all nodes. Neither holds once a data directory is replaced by
//! an older copy of itself. A majority of such nodes can elect a leader that lacks committed
//! entries, or even one that leads a second time in the same term and reuses log IDs.
//!
//! Each entry therefore has an [`EntryFingerprint`], a hash of its random request IDs, which
//! followers compare with the leader's. A Raft snapshot has no entries, so followers compare its
//! [`LeaderHistory`] instead.
//!
//! A log ID consists of an index and a leader ID, which is the term and the node ID of the leader
//! that wrote the entry. Log IDs are compared by position through `next_index`, which returns the
//! index after a log ID, or 0 for `None`.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::{KeyLocation, State};
use openraft::EntryPayload;
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};

use crate::log::leaders::LeaderHistory;
use crate::log::sizes::LogSizes;
use crate::type_config::Entry;
use crate::types::{LogId, Vote, next_index};

/// Maximum number of entry fingerprints that a node keeps in memory to compare its log with the
/// leader's. This is more than the log normally holds between Raft snapshots.
const HISTORY_FINGERPRINTS_MAX: usize = 16_384;

/// Number of fingerprints that the leader sends with each append request. They cover the entries
/// just before the new ones.
const HISTORY_FINGERPRINTS_SENT: usize = 8;

/// Hash that distinguishes two log entries with the same log ID. It is stable across releases,
/// because it depends only on request IDs and node IDs, not on the encoding.
pub type EntryFingerprint = u64;

/// Returns the fingerprint of an entry. All blank entries (the empty entries with which leaders
/// begin their terms) have the same one.
pub(crate) fn fingerprint_of(entry: &Entry) -> EntryFingerprint {
    let mut hash = Sha256::new();
    match &entry.payload {
        EntryPayload::Blank => hash.update([0]),
        EntryPayload::Normal(command) => {
            hash.update([1]);
            for request_id in command.request_ids() {
                hash.update(request_id.to_be_bytes());
            }
        }
        EntryPayload::Membership(membership) => {
            hash.update([2]);
            let voters: BTreeSet<_> = membership.voter_ids().collect();
            for id in voters {
                hash.update(id.to_be_bytes());
            }
        }
    }

    let digest = hash.finalize();
    u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default())
}

/// A conflict between an entry of the leader and an entry of this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Contradiction {
    /// ID of this node's entry.
    pub own: LogId,
    /// ID of the leader's conflicting entry.
    pub theirs: LogId,
}

/// Returns whether `later`, the state in a leader's Raft snapshot, could have evolved from this
/// node's state `own`.
///
/// Each state counts key deletions in its `delete_epoch`. Every key of `own` that is missing in
/// `later` needs a deletion. If more keys are missing than deletions were counted, the histories
/// differ. Returns `true` if this test can't decide.
pub(crate) fn is_possible_successor(own: &State, later: &State) -> bool {
    // Keys in an external keystore are not part of the state, so they can't be compared.
    let stores_keys = |state: &State| state.key_location() == KeyLocation::InCluster;
    if !stores_keys(own) || !stores_keys(later) {
        return true;
    }
    // The counter never decreases within one history.
    let Some(deletions) = later.delete_epoch().checked_sub(own.delete_epoch()) else {
        return false;
    };

    // Keys of an unfinished restore aren't visible yet, and are discarded if the restore is
    // repeated.
    if own.restore_in_progress().is_some() {
        return true;
    }

    let mut remaining = 0_u64;
    let mut missing = 0_u64;
    for (name, record) in own.keys_from("") {
        // The ID of the request that created a key distinguishes it from a later key of the same
        // name.
        let remains = later.key(name).map(|later| later.request_id) == Some(record.request_id);
        if remains {
            remaining += 1;
        } else {
            missing += 1;
        }
    }
    missing += count_keys_with_lost_versions(own, later);

    // A migration to another keystore and back replaces all key records, but adds only a few
    // deletions to the counter. If none of the keys remains, that may be the explanation.
    let may_have_migrated = remaining == 0 && deletions > 0;
    missing <= deletions || may_have_migrated
}

/// Counts the keys that exist in both states, but have a version in `own` that `later` lacks.
/// Within one history, that is only possible if the key was deleted, and then came back with its
/// original request ID from an older backup. Each such key therefore needs a deletion too.
fn count_keys_with_lost_versions(own: &State, later: &State) -> u64 {
    let id_of = |state: &State, name: &str| state.key(name).map(|key| key.request_id);
    let is_same_key = |name: &str| id_of(own, name) == id_of(later, name);
    let lost_versions = own.versions_from("").filter(|&(name, number, version)| {
        // The record of a key's first version can disappear without a deletion: it only marks that
        // version as unusable, and is removed when the version is enabled again.
        if number <= FIRST_VERSION {
            return false;
        }
        let later_id = later.version(name, number).map(|record| record.request_id);
        let is_lost = later_id != Some(version.request_id);
        is_lost && is_same_key(name)
    });

    // The versions of a key are adjacent, so `dedup` leaves each name once.
    let mut names: Vec<&str> = lost_versions.map(|(name, _, _)| name).collect();
    names.dedup();
    names.len() as u64
}

/// In-memory summary of this node's log, shared by all clones.
#[derive(Clone, Default)]
pub struct LogHistory {
    state: Arc<Mutex<HistoryState>>,
    sizes: LogSizes,
}

#[derive(Default)]
struct HistoryState {
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// Fingerprints of consecutive entries up to the last one, including some that were purged from
    /// the log.
    fingerprints: VecDeque<(LogId, EntryFingerprint)>,
    /// History of the leaders that wrote the log, including the part that was compacted into Raft
    /// snapshots.
    leaders: LeaderHistory,
    /// Last log ID and leader history of the latest Raft snapshot that has passed
    /// `compare_snapshot`. They are kept until `reset_to_snapshot` replaces the log with that
    /// snapshot.
    accepted: Option<(LogId, LeaderHistory)>,
}

impl LogHistory {
    /// Returns the sizes of the entries.
    pub fn sizes(&self) -> &LogSizes {
        &self.sizes
    }

    /// Records appended entries, which replace any recorded entries from their index on. If an
    /// entry doesn't directly follow the last recorded one, the earlier fingerprints are dropped,
    /// because the list must be consecutive.
    pub(crate) fn record_appended(
        &self,
        entries: impl IntoIterator<Item = (LogId, EntryFingerprint)>,
    ) {
        let mut state = self.lock_state();
        for (log_id, fingerprint) in entries {
            state.remove_from(log_id.index);
            if next_index(state.last()) != log_id.index {
                state.fingerprints.clear();
            }
            if state.fingerprints.len() >= HISTORY_FINGERPRINTS_MAX {
                state.fingerprints.pop_front();
            }

            state.fingerprints.push_back((log_id, fingerprint));
            state.leaders.record_appended(log_id);
        }
    }

    /// Drops the entry at `index` and all later entries.
    pub(crate) fn truncate_from(&self, index: u64) {
        self.lock_state().remove_from(index);
    }

    /// Sets the leader history for the purged part of the log. Call this before recording the
    /// remaining entries.
    pub(crate) fn set_purged_leaders(&self, leaders: LeaderHistory) {
        self.lock_state().leaders = leaders;
    }

    /// Drops all entries, because a Raft snapshot up to `last` has replaced them.
    pub(crate) fn reset_to_snapshot(&self, last: LogId) {
        let mut state = self.lock_state();
        let accepted = state.accepted.take();
        // If the log ends with the snapshot's last entry, this node's own leader history also
        // describes the snapshot.
        let is_own_snapshot = state.last() == Some(last);

        state.leaders = if is_own_snapshot {
            state.leaders.up_to(last)
        } else if let Some((accepted_last, accepted_leaders)) = accepted
            && accepted_last == last
        {
            // The leader has sent its history with the snapshot, see `compare_snapshot`.
            accepted_leaders.up_to(last)
        } else {
            // Nothing is known about the leaders before the snapshot's last entry.
            LeaderHistory::starting_at(last)
        };
        state.fingerprints.clear();
    }

    /// Returns the leader history up to the log entry `last`.
    pub fn leaders_up_to(&self, last: LogId) -> LeaderHistory {
        self.lock_state().leaders.up_to(last)
    }

    /// Records that the entries up to `log_id` are committed. Does nothing if a later entry is
    /// already known to be committed.
    pub(crate) fn record_committed(&self, log_id: Option<LogId>) {
        let mut state = self.lock_state();
        if next_index(log_id) > next_index(state.committed) {
            state.committed = log_id;
        }
    }

    /// Records the vote of this node.
    pub(crate) fn record_vote(&self, vote: Vote) {
        self.lock_state().vote = Some(vote);
    }

    /// Returns the vote of this node, or `None` if it has never had one.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.lock_state().vote
    }

    /// Returns the last entry that this node knows to be committed.
    pub fn last_committed(&self) -> Option<LogId> {
        self.lock_state().committed
    }

    /// Returns the log ID and fingerprint of the entry at `index`, or `None` if this node doesn't
    /// remember the entry.
    pub fn entry_at(&self, index: u64) -> Option<(LogId, EntryFingerprint)> {
        self.lock_state().entry_at(index).copied()
    }

    /// Returns whether this node remembers an entry with the ID `log_id`.
    pub(crate) fn contains(&self, log_id: LogId) -> bool {
        self.entry_at(log_id.index)
            .is_some_and(|(own, _)| own == log_id)
    }

    /// Returns the fingerprints of the last few entries up to and including `last`. Empty if `last`
    /// is unknown.
    pub fn fingerprints_up_to(&self, last: LogId) -> Vec<EntryFingerprint> {
        let state = self.lock_state();
        let Some(position) = state.position_of(last.index) else {
            return Vec::new();
        };
        if state.fingerprints.get(position).map(|(log_id, _)| *log_id) != Some(last) {
            return Vec::new();
        }

        let start = (position + 1).saturating_sub(HISTORY_FINGERPRINTS_SENT);
        state
            .fingerprints
            .range(start..=position)
            .map(|(_, fingerprint)| *fingerprint)
            .collect()
    }

    /// Checks an append request from the leader for conflicts with this node's log. `before` is the
    /// entry that precedes `entries`. `fingerprints` are the leader's fingerprints up to `before`,
    /// if it has them.
    ///
    /// Returns whether the comparison reached this node's last committed entry. Only then is the
    /// leader known to have all committed entries.
    ///
    /// # Errors
    ///
    /// [`Contradiction`] if this node would have to discard a committed entry, or if two different
    /// entries have the same log ID.
    pub fn compare(
        &self,
        vote: &Vote,
        before: Option<LogId>,
        fingerprints: &[EntryFingerprint],
        entries: &[Entry],
    ) -> Result<bool, Contradiction> {
        let state = self.lock_state();
        // The sender is a former leader, so Raft rejects the message anyway.
        if state.vote.is_some_and(|own| *vote < own) {
            return Ok(false);
        }

        if let Some(before) = before {
            // The last fingerprint belongs to `before`, and the others to the entries that precede
            // it.
            state.compare(before, fingerprints.last().copied())?;
            let earlier_indexes = (0..before.index).rev();
            let earlier_fingerprints = fingerprints.iter().rev().skip(1);
            for (index, fingerprint) in earlier_indexes.zip(earlier_fingerprints) {
                state.compare_fingerprint(index, *fingerprint, before)?;
            }
        }

        // Only entries at indexes that this node already has can conflict. The committed index
        // counts too, because there are no fingerprints directly after a Raft snapshot.
        let own_end = next_index(state.last()).max(next_index(state.committed));
        let overlapping_entries = entries
            .iter()
            .take_while(|entry| entry.log_id.index < own_end);
        for entry in overlapping_entries {
            state.compare(entry.log_id, Some(fingerprint_of(entry)))?;
        }

        let last_compared = entries.last().map(|entry| entry.log_id).or(before);
        let reaches_committed = next_index(last_compared) >= next_index(state.committed);
        Ok(state.can_append_after(before) && reaches_committed)
    }

    /// Checks a Raft snapshot from the leader for conflicts with this node's log. `last` is the
    /// snapshot's last entry, and `snapshot_leaders` is its leader history. `is_successor` is true
    /// if the snapshot could be a later version of this node's state.
    ///
    /// If there is no conflict, remembers `snapshot_leaders`, which becomes this node's leader
    /// history once the snapshot has replaced the log.
    ///
    /// # Errors
    ///
    /// [`Contradiction`] if the snapshot conflicts with a committed entry, as in [`Self::compare`].
    pub fn compare_snapshot(
        &self,
        vote: &Vote,
        last: LogId,
        is_successor: bool,
        snapshot_leaders: LeaderHistory,
    ) -> Result<(), Contradiction> {
        let mut state = self.lock_state();
        // The sender is a former leader, so Raft rejects the snapshot anyway.
        if state.vote.is_some_and(|own| *vote < own) {
            return Ok(());
        }

        if let Some(committed) = state.committed
            && (!is_successor || state.snapshot_lacks_entry(committed, last, &snapshot_leaders))
        {
            return Err(Contradiction {
                own: committed,
                theirs: last,
            });
        }

        state.compare(last, /* fingerprint */ None)?;
        state.accepted = Some((last, snapshot_leaders));
        Ok(())
    }

    fn lock_state(&self) -> MutexGuard<'_, HistoryState> {
        self.state.lock()
    }
}

impl HistoryState {
    fn last(&self) -> Option<LogId> {
        self.fingerprints.back().map(|(log_id, _)| *log_id)
    }

    /// Returns the offset of a log index in the fingerprint list, or `None` if it is out of range.
    fn position_of(&self, index: u64) -> Option<usize> {
        let first = self.fingerprints.front()?.0.index;
        let position = usize::try_from(index.checked_sub(first)?).ok()?;
        (position < self.fingerprints.len()).then_some(position)
    }

    fn entry_at(&self, index: u64) -> Option<&(LogId, EntryFingerprint)> {
        self.fingerprints.get(self.position_of(index)?)
    }

    fn remove_from(&mut self, index: u64) {
        while self.last().is_some_and(|last| last.index >= index) {
            self.fingerprints.pop_back();
        }
        self.leaders.truncate_from(index);
    }

    /// Returns whether this log contains the entry `before`, so that Raft would append new entries
    /// after it.
    fn can_append_after(&self, before: Option<LogId>) -> bool {
        let Some(before) = before else {
            return true;
        };

        match self.entry_at(before.index) {
            Some((own, _)) => *own == before,
            // There is no fingerprint if the entry is too old, or is the last one of a Raft
            // snapshot. Raft treats such an entry as present if its index is committed.
            None => next_index(Some(before)) <= next_index(self.committed),
        }
    }

    /// Returns whether a Raft snapshot certainly has another entry in place of this node's entry
    /// `committed`. The snapshot ends with the entry `snapshot_last`.
    fn snapshot_lacks_entry(
        &self,
        committed: LogId,
        snapshot_last: LogId,
        snapshot_leaders: &LeaderHistory,
    ) -> bool {
        // A snapshot that ends before the entry says nothing about it.
        if snapshot_last.index < committed.index {
            return false;
        }
        // Leader IDs ascend along a log, so no entry of an earlier leader can follow `committed`.
        if snapshot_last.leader_id < committed.leader_id {
            return true;
        }

        // The result is `None` if the snapshot's history doesn't reach back far enough to tell.
        snapshot_leaders.contains_entry(committed, &self.leaders, snapshot_last) == Some(false)
    }

    /// Checks that the leader's entry `theirs` doesn't conflict with this node's log. `fingerprint`
    /// is that of the entry, or `None` if the leader hasn't sent it.
    fn compare(
        &self,
        theirs: LogId,
        fingerprint: Option<EntryFingerprint>,
    ) -> Result<(), Contradiction> {
        // An entry at or before the committed index can't be from a later leader than the committed
        // entry.
        if let Some(own) = self.committed
            && theirs.index <= own.index
            && theirs.leader_id > own.leader_id
        {
            return Err(Contradiction { own, theirs });
        }

        let Some((own, own_fingerprint)) = self.entry_at(theirs.index) else {
            return Ok(());
        };

        let is_same =
            *own == theirs && fingerprint.is_none_or(|fingerprint| fingerprint == *own_fingerprint);
        // An uncommitted entry may be replaced, but only by an entry with another log ID.
        let is_uncommitted = own.index >= next_index(self.committed);
        let may_be_replaced = is_uncommitted && *own != theirs;
        if is_same || may_be_replaced {
            Ok(())
        } else {
            Err(Contradiction { own: *own, theirs })
        }
    }

    /// Checks that the leader and this node have the same fingerprint at `index`. `theirs` is a
    /// later entry of the leader. If this node has that entry too, all earlier entries must be
    /// equal. Otherwise the check is skipped, because the logs may differ in uncommitted entries,
    /// which Raft will replace.
    fn compare_fingerprint(
        &self,
        index: u64,
        fingerprint: EntryFingerprint,
        theirs: LogId,
    ) -> Result<(), Contradiction> {
        let has_their_entry = self
            .entry_at(theirs.index)
            .is_some_and(|(own, _)| *own == theirs);
        if has_their_entry
            && let Some((own, own_fingerprint)) = self.entry_at(index)
            && *own_fingerprint != fingerprint
        {
            return Err(Contradiction { own: *own, theirs });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
