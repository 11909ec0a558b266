//! The in-memory state that results from applying the Raft log.

use std::collections::BTreeMap;

use keswick_state_machine::{
    Change, LoggedCommand, PolicyChanges, RecordId, Reply, State, VersionChanges,
};
use openraft::EntryPayload;

use crate::error::DbError;
use crate::limits::{DB_BATCH_BYTES, DB_BATCH_RECORDS};
use crate::log::table::next_index;
use crate::types::{Entry, LogId, StoredMembership};

/// The replicated state as of the last applied log entry. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct AppliedState {
    /// Replicated state of the cluster.
    pub state: State,
    /// ID of the last applied entry.
    pub last_applied: Option<LogId>,
    /// Raft membership as of the last applied entry.
    pub membership: StoredMembership,
    /// Tracks which log entries changed permissions. This covers policies, assignments, and their
    /// visibility during a restore.
    ///
    /// Not persisted, so everything counts as changed after a restart or after installing a Raft
    /// snapshot.
    pub policies: PolicyChanges,
    /// Tracks which log entries changed key versions, ignoring each key's first version. Not
    /// persisted.
    pub versions: VersionChanges,
}

/// The database records that applied log entries have changed. Each has its new value, or `None` if
/// it was deleted.
#[derive(Default)]
pub(crate) struct RecordChanges {
    records: BTreeMap<RecordId, Option<Vec<u8>>>,
    /// Approximate size of the records.
    bytes: usize,
}

impl AppliedState {
    /// Returns the index of the last applied entry, or 0 if there is none.
    pub fn index(&self) -> u64 {
        self.last_applied.map_or(0, |log_id| log_id.index)
    }

    /// Applies `entries`. Returns the new state, the changed records, and one reply for each entry.
    pub(crate) fn apply(
        mut self,
        entries: Vec<Entry>,
    ) -> Result<(Self, RecordChanges, Vec<Reply>), DbError> {
        let mut changes = RecordChanges::default();
        let replies = entries
            .into_iter()
            .map(|entry| self.apply_one(entry, &mut changes));
        let replies = replies.collect::<Result<_, _>>()?;
        Ok((self, changes, replies))
    }

    fn apply_one(&mut self, entry: Entry, changes: &mut RecordChanges) -> Result<Reply, DbError> {
        self.last_applied = Some(entry.log_id);
        Ok(match entry.payload {
            EntryPayload::Blank => Reply::default(),
            EntryPayload::Normal(LoggedCommand::Newer(newer)) => {
                return Err(DbError::Outdated(newer.requirement().clone()));
            }
            EntryPayload::Normal(LoggedCommand::Known(command)) => {
                let was_hidden = self.state.restore_in_progress().is_some();
                let (outcomes, changed) = self.state.apply(&command);
                let is_hidden = self.state.restore_in_progress().is_some();

                let revision = next_index(self.last_applied);
                match was_hidden == is_hidden {
                    true => {
                        self.policies.record_changes(revision, &changed);
                        self.versions.record_changes(revision, &changed);
                    }
                    false => {
                        self.policies = PolicyChanges::unknown_until(revision);
                        self.versions = VersionChanges::unknown_until(revision);
                    }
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
    fn put(&mut self, id: RecordId, value: Option<Vec<u8>>) {
        self.bytes += id.name.len() + value.as_ref().map_or(0, Vec::len);
        self.records.insert(id, value);
    }

    /// Merges in the changes of later entries.
    pub(crate) fn extend(&mut self, later: Self) {
        self.bytes += later.bytes;
        self.records.extend(later.records);
    }

    /// Returns the records as keys and values for the database.
    pub(crate) fn into_records(self) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let records = self.records.into_iter();
        records.map(|(id, value)| (id.to_bytes(), value)).collect()
    }

    /// Returns whether the changes fill a database batch and should be written before more are
    /// added.
    pub(crate) fn is_full_batch(&self) -> bool {
        self.bytes >= DB_BATCH_BYTES || self.records.len() >= DB_BATCH_RECORDS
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

        assert!(changes.bytes < DB_BATCH_BYTES);
        assert!(changes.is_full_batch());
    }
}
