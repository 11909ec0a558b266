//! Keeps the replication to a member with a nearly full disk from being stuck at one entry.
//!
//! openraft repeats the same entries until the member takes them, and doesn't purge them in the
//! meantime. The member would never get a later revocation, for which it uses its reserved disk
//! space, and the leader's log would grow without a limit. After an error, openraft chooses the
//! entries again.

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
    /// the index `log_end`, has entries that were not offered yet.
    pub(super) fn check(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
        response: &AppendEntriesResponse<NodeId>,
        log_end: u64,
    ) -> Result<(), StalledError> {
        let is_stalled = *response == AppendEntriesResponse::PartialSuccess(request.prev_log_id);
        let has_later_entries = request
            .entries
            .last()
            .is_some_and(|last| last.log_id.index + 1 < log_end);

        self.has_just_interrupted = !self.has_just_interrupted
            && is_stalled
            && has_later_entries
            && self.log_end != log_end;
        if self.has_just_interrupted {
            self.log_end = log_end;
            return Err(StalledError);
        }
        Ok(())
    }
}
