//! The in-memory state that results from applying the Raft log.
//!
//! The state consists of records, each of which is one value in the database. Applying an entry
//! also yields the records that it has changed, which are later written in one atomic *batch*. If
//! they are too large for a batch, the whole state is written to a new table instead.
//!
//! Three size limits apply to a batch:
//!
//! - From `DB_ATOMIC_BATCH_BYTES` on, it is full, and takes no further entries.
//! - The changes of several entries are merged only up to twice that size.
//! - The changes of a single entry can't be split, so they may reach the larger `atomic_bytes_max`.

use std::collections::BTreeMap;

use keswick_state_machine::{
    Change, LoggedCommand, PolicyChanges, RecordId, Reply, State, VersionChanges,
};
use openraft::EntryPayload;

use crate::error::DbError;
use crate::limits::{DB_ATOMIC_BATCH_BYTES, DB_BATCH_RECORDS};
use crate::state::table::{atomic_bytes_max, bytes_moved_by};
use crate::type_config::Entry;
use crate::types::{LogId, StoredMembership, next_index};

/// The replicated state as of the last applied log entry. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct AppliedState {
    /// Replicated state of the cluster.
    pub state: State,
    /// ID of the last applied entry.
    pub last_applied: Option<LogId>,
    /// Raft membership as of the last applied entry.
    pub membership: StoredMembership,
    /// Tracks which log entries changed permissions: policies, their assignments to identities, and
    /// the hiding of both while a backup is being restored.
    ///
    /// Not persisted, so everything counts as changed after a restart or after installing a Raft
    /// snapshot.
    pub policies: PolicyChanges,
    /// Tracks which log entries changed key versions, ignoring each key's first version. Not
    /// persisted.
    pub versions: VersionChanges,
}

/// The key of a record in the database, and its new value or `None` if it was deleted.
pub(crate) type EncodedChange = (Vec<u8>, Option<Vec<u8>>);

/// The database records that applied log entries have changed. Each has its new value, or `None` if
/// it was deleted.
#[derive(Default)]
pub(crate) struct RecordChanges {
    records: BTreeMap<RecordId, Option<Vec<u8>>>,
    /// Approximate size of the new and the deleted records.
    bytes: usize,
    /// Whether the changes are too large for a batch, so that the whole state is written instead.
    /// `records` is empty then.
    is_whole_state: bool,
}

impl AppliedState {
    /// Returns the index of the last applied entry, or 0 if there is none.
    pub fn index(&self) -> u64 {
        self.last_applied.map_or(0, |log_id| log_id.index)
    }

    /// Applies `entry`. Returns the new state, the changed records, and the reply.
    pub(crate) fn apply(mut self, entry: Entry) -> Result<(Self, RecordChanges, Reply), DbError> {
        let bytes_before = self.state.stored_size().bytes;
        let estimated_moved_bytes = bytes_moved_by(&self.state, &entry);
        let mut changes = RecordChanges::default();
        let reply = self.apply_one(entry, &mut changes)?;

        // The limit of a batch covers both the new records and the old ones, which the write reads
        // to update the checksum. This estimate misses records that are overwritten in place, but
        // `store_changes` checks the exact size again.
        let shrunk_by = bytes_before.saturating_sub(self.state.stored_size().bytes);
        changes.add_old_record_bytes(shrunk_by, estimated_moved_bytes);

        if changes.bytes as u64 > atomic_bytes_max(&self.state) {
            changes = RecordChanges::whole_state();
        }
        Ok((self, changes, reply))
    }

    /// Applies `entry` to `self`, and adds the changed records to `changes`. Fails only if the
    /// entry needs a newer release.
    fn apply_one(&mut self, entry: Entry, changes: &mut RecordChanges) -> Result<Reply, DbError> {
        self.last_applied = Some(entry.log_id);
        Ok(match entry.payload {
            EntryPayload::Blank => Reply::default(),
            EntryPayload::Normal(LoggedCommand::Newer(newer)) => {
                return Err(DbError::Outdated(newer.requirement().clone()));
            }
            EntryPayload::Normal(LoggedCommand::Known(command)) => {
                let was_restoring = self.state.restore_in_progress().is_some();
                let (outcomes, changed) = self.state.apply(&command);
                let is_restoring = self.state.restore_in_progress().is_some();

                // A revision identifies the state after an entry. It is the entry's index plus one.
                let revision = next_index(self.last_applied);
                // The start or end of a restore hides or reveals all records, so everything counts
                // as changed.
                if was_restoring == is_restoring {
                    self.policies.record_changes(revision, &changed);
                    self.versions.record_changes(revision, &changed);
                } else {
                    self.policies = PolicyChanges::unknown_until(revision);
                    self.versions = VersionChanges::unknown_until(revision);
                }

                for Change { id, value } in changed {
                    changes.put(id, value);
                }
                Reply(outcomes)
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                Reply::default()
            }
        })
    }
}

impl RecordChanges {
    fn whole_state() -> Self {
        Self {
            is_whole_state: true,
            ..Self::default()
        }
    }

    fn put(&mut self, id: RecordId, value: Option<Vec<u8>>) {
        self.bytes += id.name.len() + value.as_ref().map_or(0, Vec::len);
        self.records.insert(id, value);
    }

    /// Adds the size of the records that one entry has deleted or moved. The state has shrunk by
    /// `shrunk_by` bytes, which is the size of the deleted records.
    fn add_old_record_bytes(&mut self, shrunk_by: u64, estimated_moved_bytes: usize) {
        // A size that overflows `usize` counts as a full batch.
        let deleted_bytes = usize::try_from(shrunk_by).unwrap_or(DB_ATOMIC_BATCH_BYTES);
        // A move deletes a record and writes it under a new ID, as the removal of a key does with
        // its versions. That doesn't shrink the state, so the caller estimates the size beforehand.
        // The estimate is too high if the change was rejected: no more can have moved than was
        // written.
        let moved_bytes = estimated_moved_bytes.min(self.bytes);
        self.bytes += deleted_bytes + moved_bytes;
    }

    /// Merges in the changes of later entries.
    pub(crate) fn extend(&mut self, later: Self) {
        if self.is_whole_state || later.is_whole_state {
            *self = Self::whole_state();
        } else {
            self.bytes += later.bytes;
            self.records.extend(later.records);
        }
    }

    /// Returns whether these changes must be written before the `later` ones are added, because
    /// together they could exceed an atomic batch. That never applies if the whole state is
    /// written, which has no size limit.
    pub(crate) fn is_too_large_with(&self, later: &Self) -> bool {
        if self.is_whole_state || later.is_whole_state {
            return false;
        }
        self.is_full_batch() || self.bytes + later.bytes > 2 * DB_ATOMIC_BATCH_BYTES
    }

    /// Returns the records as keys and values for the database, or `None` if the whole state must
    /// be written.
    pub(crate) fn into_records(self) -> Option<Vec<EncodedChange>> {
        let records = self.records.into_iter();
        (!self.is_whole_state).then(|| records.map(|(id, value)| (id.to_bytes(), value)).collect())
    }

    /// Returns whether the changes fill a database batch and should be written before more are
    /// added.
    pub(crate) fn is_full_batch(&self) -> bool {
        self.bytes >= DB_ATOMIC_BATCH_BYTES || self.records.len() >= DB_BATCH_RECORDS
    }
}

#[cfg(test)]
mod tests {
    use keswick_state_machine::RecordKind;

    use super::*;

    #[test]
    fn many_small_records_fill_a_batch() {
        let mut changes = RecordChanges::default();
        for number in 0..DB_BATCH_RECORDS {
            assert!(!changes.is_full_batch());
            changes.put(RecordId::new(RecordKind::Key, &number.to_string()), None);
        }

        assert!(changes.bytes < DB_ATOMIC_BATCH_BYTES);
        assert!(changes.is_full_batch());
    }
}
