//! Bounds the bytes of the log: requests a Raft snapshot when the log is large, and purges the log
//! after each snapshot. openraft does the same for the number of entries.

use keswick_storage::{LogId, StorageHandle, next_index};

use crate::local_node::Raft;

/// A Raft snapshot is requested when the entries since the last one exceed both this size and half
/// the size of the state.
const SNAPSHOT_LOG_BYTES: u64 = 16 << 20;

/// Size of the entries that are kept after a Raft snapshot, unless an eighth of the state is
/// larger.
const KEPT_LOG_BYTES: u64 = 8 << 20;

/// Requests Raft snapshots, and one purge for each of them.
pub(crate) struct LogCompactor {
    storage: StorageHandle,
    /// Last entry of the newest snapshot.
    snapshot: Option<LogId>,
    /// Whether the successor of `snapshot` has been requested.
    has_requested_next: bool,
}

impl LogCompactor {
    pub(crate) fn new(storage: StorageHandle) -> Self {
        Self {
            storage,
            snapshot: None,
            has_requested_next: false,
        }
    }

    /// Purges the log if `snapshot` is new, and requests the next snapshot if it is due. `snapshot`
    /// is the last entry of openraft's newest snapshot.
    pub(crate) async fn update(&mut self, raft: &Raft, snapshot: Option<LogId>) {
        let (state_bytes, applied) = {
            let applied = self.storage.applied().load();
            (applied.state.stored_size().bytes, applied.last_applied)
        };
        let sizes = self.storage.history().sizes();
        let snapshot_end = next_index(snapshot);

        if self.snapshot != snapshot {
            self.snapshot = snapshot;
            self.has_requested_next = false;

            // Keep the last entries, so that a member that lags a little needs no snapshot.
            let first_kept = sizes.start_of_last(KEPT_LOG_BYTES.max(state_bytes / 8), snapshot_end);
            if let Some(last) = first_kept.checked_sub(1) {
                // Ignore the error: it means that Raft has stopped, which is reported elsewhere.
                let _ = raft.trigger().purge_log(last).await;
            }
        }

        let bytes_since_snapshot = sizes
            .bytes_in(snapshot_end, next_index(applied))
            .unwrap_or(0);
        if !self.has_requested_next
            && bytes_since_snapshot > SNAPSHOT_LOG_BYTES.max(state_bytes / 2)
        {
            self.has_requested_next = raft.trigger().snapshot().await.is_ok();
        }
    }
}
