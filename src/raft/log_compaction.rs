//! Bounds the log: requests a Raft snapshot when the log has many bytes, and purges the log after
//! each snapshot. openraft also takes a snapshot when the log has many entries.
//!
//! openraft can purge the log itself, but then fails an assertion if a longer purge is still
//! pending. That happens when `raft::root_keys::old_records` has requested a purge on a leader,
//! which postpones it while a member is unreachable. Purges that are requested like the one here
//! never shorten a pending one.

use keswick_base::limits::SNAPSHOT_LOG_KEPT;
use keswick_storage::{LogId, StorageHandle, next_index};

use crate::local_node::Raft;

/// Size of the entries since the last Raft snapshot up to which no snapshot is requested, unless
/// half of the state is larger.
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

    /// Requests what is due, given that openraft's newest snapshot ends at `snapshot`.
    pub(crate) async fn update(&mut self, raft: &Raft, snapshot: Option<LogId>) {
        let (state_bytes, applied) = {
            let applied = self.storage.applied().load();
            (applied.state.stored_size().bytes, applied.last_applied)
        };
        let sizes = self.storage.history().sizes();
        let end = next_index(snapshot);

        if std::mem::replace(&mut self.snapshot, snapshot) != snapshot {
            self.has_requested_next = false;

            // Keep the last entries, so that a member that lags a little needs no snapshot.
            let first_kept = sizes
                .start_of_last(KEPT_LOG_BYTES.max(state_bytes / 8), end)
                .max(end.saturating_sub(SNAPSHOT_LOG_KEPT));
            if let Some(last) = first_kept.checked_sub(1) {
                // Ignore the error: it means that Raft has stopped, which is reported elsewhere.
                let _ = raft.trigger().purge_log(last).await;
            }
        }

        let logged = sizes.bytes_in(end, next_index(applied)).unwrap_or(0);
        if !self.has_requested_next && logged > SNAPSHOT_LOG_BYTES.max(state_bytes / 2) {
            self.has_requested_next = raft.trigger().snapshot().await.is_ok();
        }
    }
}
