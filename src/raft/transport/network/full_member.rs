//! Keeps the replication to a member with a nearly full disk from being stuck at one entry.
//!
//! A member with a nearly full disk refuses ordinary entries. It uses its reserved disk space only
//! for a request that contains an urgent entry, such as the revocation of an access right.
//!
//! openraft repeats the same request until the member takes its entries, and doesn't purge them in
//! the meantime. The member would never be offered a later revocation, and the leader's log would
//! grow without a limit. After an error, openraft builds a new request from the current log, so
//! [`StallInterrupter`] replaces some responses with an error.

use keswick_storage::{NodeId, TypeConfig};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};

/// Error that makes openraft choose the next entries again.
#[derive(Debug, thiserror::Error)]
#[error("the member takes no entries, and the log has grown")]
pub(super) struct StalledError;

/// Interrupts the replication to one member if it makes no progress.
#[derive(Default)]
pub(super) struct StallInterrupter {
    /// End of this node's log at the last interruption.
    log_end: u64,
    /// Whether the last response was replaced by an error. The next one must reach openraft, which
    /// counts it as contact with the member.
    has_just_interrupted: bool,
}

impl StallInterrupter {
    /// Fails if the member has taken no entry of `request`, and this node's log, which ends before
    /// the index `log_end`, has entries that were not offered yet. Fails only once for each
    /// `log_end`, and never twice in a row.
    pub(super) fn check(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
        response: &AppendEntriesResponse<NodeId>,
        log_end: u64,
    ) -> Result<(), StalledError> {
        // A partial success that ends at the previous entry means that no entry was stored.
        let is_stalled = *response == AppendEntriesResponse::PartialSuccess(request.prev_log_id);
        let has_later_entries = request
            .entries
            .last()
            .is_some_and(|last| last.log_id.index + 1 < log_end);
        let has_log_changed = self.log_end != log_end;

        if self.has_just_interrupted {
            self.has_just_interrupted = false;
            return Ok(());
        }
        if is_stalled && has_later_entries && has_log_changed {
            self.has_just_interrupted = true;
            self.log_end = log_end;
            return Err(StalledError);
        }
        Ok(())
    }
}
