//! Compares a received Raft snapshot with this node's state.

use crate::error::DbError;
use crate::log::history::is_possible_successor;
use crate::raft_snapshot_file::RaftSnapshotFile;
use crate::state::applied::AppliedState;
use crate::types::{SnapshotMeta, next_index};

impl RaftSnapshotFile {
    /// Verifies the snapshot, and returns whether its state could be a later version of this node's
    /// state `own`. If not, the sender's history has diverged from this node's.
    ///
    /// # Errors
    ///
    /// [`DbError`] if the file is corrupted or doesn't match `meta`.
    pub fn verify_as_successor(
        &self,
        meta: &SnapshotMeta,
        own: &AppliedState,
    ) -> Result<bool, DbError> {
        let state = self.load(meta, &own.state)?;

        let is_older = next_index(meta.last_log_id) <= next_index(own.last_applied);
        // An older snapshot is harmless, because Raft never installs it.
        Ok(is_older || is_possible_successor(&own.state, &state))
    }
}
