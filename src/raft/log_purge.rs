//! Purges the log after each Raft snapshot.
//!
//! openraft can do this itself, but then fails an assertion if a longer purge is still pending.
//! That happens when `raft::root_keys::old_records` has requested a purge on a leader, which
//! postpones it while a member is unreachable. Purges that are requested like the one here never
//! shorten a pending one.

use keswick_base::limits::SNAPSHOT_LOG_KEPT;
use keswick_storage::LogId;

use crate::local_node::Raft;

/// Requests one purge for each new Raft snapshot.
#[derive(Default)]
pub(crate) struct LogPurger {
    /// Last entry of the snapshot for which a purge was requested.
    handled: Option<LogId>,
}

impl LogPurger {
    /// Requests a purge if the snapshot that ends at `snapshot` is new. The last
    /// [`SNAPSHOT_LOG_KEPT`] entries before it stay, so that a member that lags a little needs no
    /// snapshot.
    pub(crate) async fn purge_before(&mut self, raft: &Raft, snapshot: Option<LogId>) {
        let is_new = std::mem::replace(&mut self.handled, snapshot) != snapshot;
        let end = snapshot.and_then(|last| last.index.checked_sub(SNAPSHOT_LOG_KEPT));
        if let Some(end) = end.filter(|_| is_new) {
            // Ignore the error: it means that Raft has stopped, which is reported elsewhere.
            let _ = raft.trigger().purge_log(end).await;
        }
    }
}
