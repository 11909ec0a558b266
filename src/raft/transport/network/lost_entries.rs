//! Detects a member that has lost log entries that it had acknowledged.

use std::time::Duration;

use keswick_storage::{LogId, NodeId, TypeConfig};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};

use super::NodeClient;

/// How long a leader waits without a majority before it forces a new election. The new term lets
/// members that lost log entries catch up.
const LOG_LOSS_ELECTION_DELAY: Duration = Duration::from_secs(2);

/// Error returned when a member has lost log entries that it had acknowledged.
#[derive(Debug, thiserror::Error)]
#[error("member {0} is missing log entries that it had acknowledged")]
pub(super) struct LostEntriesError(String);

impl NodeClient {
    /// Records the last log entry that the member has acknowledged. `known` is the value from
    /// before this request.
    ///
    /// Fails if the member has lost acknowledged entries. This means that its disk was replaced,
    /// which may have broken Raft's guarantees. openraft considers this impossible and must not see
    /// the response.
    pub(super) fn record_acknowledgement(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        answer: &AppendEntriesResponse<NodeId>,
        known: Option<LogId>,
    ) -> Result<(), LostEntriesError> {
        let before = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id);
        let matching = match answer {
            AppendEntriesResponse::Success => last.or(before),
            AppendEntriesResponse::PartialSuccess(matching) => *matching,
            AppendEntriesResponse::Conflict if before.is_some() && before <= known => {
                self.report_log_loss(request.vote.leader_id.term);
                return Err(LostEntriesError(self.name.clone()));
            }
            AppendEntriesResponse::Conflict | AppendEntriesResponse::HigherVote(_) => None,
        };

        let mut memory = self.peer_state();
        if let Some(known) = matching.max(memory.last_acknowledged(&request.vote)) {
            memory.acknowledged = Some((request.vote, known));
        }
        Ok(())
    }

    /// Returns whether this leader has been without a majority for too long, and must bring back
    /// the members that lost log entries. Without a majority, it can't even remove them.
    pub(super) fn needs_members_with_log_loss(&self) -> bool {
        let is_alone = self
            .contact
            .age()
            .is_none_or(|age| age > LOG_LOSS_ELECTION_DELAY);
        if is_alone {
            tracing::warn!(
                "no majority without member {}, which is missing log entries that it had \
                 acknowledged: starting another election, so that a leader with all entries can \
                 replicate them",
                self.name
            );
        }
        is_alone
    }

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
