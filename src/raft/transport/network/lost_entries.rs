//! Detects a member that has lost log entries that it had acknowledged.

use std::collections::BTreeMap;
use std::time::Duration;

use keswick_storage::{NodeId, Vote};
use openraft::errors::{RPCError, Unreachable};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Failure, NodeClient};

/// How long a leader waits without a majority before it forces a new election. The new term lets
/// members that lost log entries catch up.
const LOG_LOSS_ELECTION_DELAY: Duration = Duration::from_secs(2);

/// Error returned when a member has lost log entries that it had acknowledged.
#[derive(Debug, thiserror::Error)]
#[error("member {0} is missing log entries that it had acknowledged")]
struct LostEntriesError(String);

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
    /// Handles a member that has lost entries that it had acknowledged to this leader, whose vote
    /// is `own_vote`. Its disk was replaced, which may have broken Raft's guarantees. openraft
    /// considers this impossible and must not see the response.
    ///
    /// Fails, unless this leader has been without a majority for too long. It then needs the
    /// member, but openraft never sends acknowledged entries again. The result is a fake higher
    /// vote, which forces a new term, whose leader brings the member up to date.
    pub(super) fn handle_lost_entries(&self, own_vote: Vote) -> Result<Vote, Failure> {
        let term = own_vote.leader_id.term;
        self.report_log_loss(term);

        let contact_age = self.contact.age();
        if contact_age.is_some_and(|age| age <= LOG_LOSS_ELECTION_DELAY) {
            let error = LostEntriesError(self.name.clone());
            return Err(RPCError::Unreachable(Unreachable::new(&error)));
        }

        tracing::warn!(
            "no majority without member {}, which is missing log entries that it had \
             acknowledged: starting another election, so that a leader with all entries can \
             replicate them",
            self.name
        );
        Ok(Vote::new(term + 1, self.links.node))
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
