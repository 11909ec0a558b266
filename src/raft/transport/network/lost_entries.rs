//! Detects a member that has lost log entries that it had acknowledged.

use std::collections::BTreeMap;
use std::time::Duration;

use keswick_storage::{LogId, NodeId, TypeConfig};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::NodeClient;

/// How long a leader waits without a majority before it forces a new election. The new term lets
/// members that lost log entries catch up.
const LOG_LOSS_ELECTION_DELAY: Duration = Duration::from_secs(2);

/// Error returned when a member has lost log entries that it had acknowledged.
#[derive(Debug, thiserror::Error)]
#[error("member {0} is missing log entries that it had acknowledged")]
pub(super) struct LostEntriesError(String);

/// Tracks which members have lost acknowledged log entries while this node was the leader.
#[derive(Default)]
pub(crate) struct LogLossTracker {
    /// Maps each affected member to the last term in which it lost log entries.
    terms: Mutex<BTreeMap<NodeId, u64>>,
    /// Notified when a loss is recorded.
    pub(crate) loss_detected: Notify,
}

impl LogLossTracker {
    /// Records that `node` has lost entries in `term`. Returns whether this is the first report in
    /// that term.
    pub(crate) fn record(&self, node: NodeId, term: u64) -> bool {
        let is_new = self.terms.lock().insert(node, term) != Some(term);
        if is_new {
            self.loss_detected.notify_one();
        }
        is_new
    }

    /// Returns the members that have last lost entries in `term`.
    pub(crate) fn members_in(&self, term: u64) -> Vec<NodeId> {
        let terms = self.terms.lock();
        terms
            .iter()
            .filter(|(_, lost_in)| **lost_in == term)
            .map(|(node, _)| *node)
            .collect()
    }
}

impl NodeClient {
    /// Records the last log entry that the member has acknowledged. `last_acknowledged` is the
    /// value from before this request.
    ///
    /// Fails if the member has lost acknowledged entries. This means that its disk was replaced,
    /// which may have broken Raft's guarantees. openraft considers this impossible and must not see
    /// the response.
    pub(super) fn record_acknowledgement(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        response: &AppendEntriesResponse<NodeId>,
        last_acknowledged: Option<LogId>,
    ) -> Result<(), LostEntriesError> {
        let prev_log_id = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id);
        // Find the last entry that the response shows to be in the member's log, if there is one.
        let matching = match response {
            AppendEntriesResponse::Success => last.or(prev_log_id),
            AppendEntriesResponse::PartialSuccess(matching) => *matching,
            // A conflict means that the member lacks the entry `prev_log_id`. If it has
            // acknowledged that entry or a later one, it has lost entries.
            AppendEntriesResponse::Conflict
                if prev_log_id.is_some() && prev_log_id <= last_acknowledged =>
            {
                self.report_log_loss(request.vote.leader_id.term);
                return Err(LostEntriesError(self.name.clone()));
            }
            AppendEntriesResponse::Conflict | AppendEntriesResponse::HigherVote(_) => None,
        };

        let mut status = self.peer_state();
        // Keep the later of the two log IDs. `None` orders before every log ID.
        if let Some(newest) = matching.max(status.last_acknowledged(&request.vote)) {
            status.acknowledged = Some((request.vote, newest));
        }
        Ok(())
    }

    /// Returns whether this leader has been without a majority for too long, and so needs the
    /// members that lost log entries. Without a majority, it can't even remove them.
    ///
    /// Logs a warning if it returns true, because the caller then forces a new election.
    pub(super) fn needs_members_with_log_loss(&self) -> bool {
        let lacks_majority = self
            .contact
            .age()
            .is_none_or(|age| age > LOG_LOSS_ELECTION_DELAY);
        if lacks_majority {
            tracing::warn!(
                "no majority without member {}, which is missing log entries that it had \
                 acknowledged: starting another election, so that a leader with all entries can \
                 replicate them",
                self.name
            );
        }
        lacks_majority
    }

    /// Records that the member has lost entries in `term`, and logs an error unless that was known.
    fn report_log_loss(&self, term: u64) {
        if self.log_loss.record(self.links.node, term) {
            tracing::error!(
                "member {0} is missing log entries that it had acknowledged (data directory rolled \
                 back?). The next leader replicates them again. If this happens repeatedly, \
                 replace the disk of {0}",
                self.name
            );
        }
    }
}
