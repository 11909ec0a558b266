//! Delays an election briefly if a newly started node takes part, so that voters with a more recent
//! log can object.
//!
//! A candidate needs only a majority. If data directories were replaced with older copies, that
//! majority can lack entries that another node has committed. That node then objects and should
//! become leader, so that no entry is lost. A single old disk can cause this: its node has lost the
//! last entry, and so votes for a candidate that lacks it too.
//!
//! Nodes that have been follower or leader since they started don't need to wait.

use std::sync::Arc;

use keswick_storage::Vote;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::view::QuorumContactTracker;

/// Tracks the responses to this node's last request for votes. Clones share their state.
#[derive(Clone)]
pub(super) struct VoteResponseTracker {
    contact: Arc<QuorumContactTracker>,
    responses: Arc<watch::Sender<VoteResponses>>,
}

#[derive(Clone, Copy, Default)]
struct VoteResponses {
    vote: Vote,
    /// Number of nodes that have responded or are unreachable.
    count: usize,
    /// Whether a responding node has committed entries that this node lacks.
    is_overruled: bool,
}

impl VoteResponseTracker {
    /// Creates the tracker. `contact` shows whether this node has been follower or leader since it
    /// started.
    pub(super) fn new(contact: Arc<QuorumContactTracker>) -> Self {
        Self {
            contact,
            responses: Arc::new(watch::Sender::new(VoteResponses::default())),
        }
    }

    /// Records that a node has responded to the vote request, or is unreachable. `overrules` is
    /// true if that node objects to this candidate.
    pub(super) fn record_response(&self, vote: Vote, overrules: bool) {
        self.responses.send_modify(|responses| {
            if responses.vote.leader_id.term > vote.leader_id.term {
                return;
            }

            if responses.vote != vote {
                *responses = VoteResponses {
                    vote,
                    ..VoteResponses::default()
                };
            }
            responses.count += 1;
            responses.is_overruled |= overrules;
        });
    }

    /// Returns whether a granted vote may be counted. It may not if another voter objects to this
    /// candidate.
    ///
    /// First waits until `deadline` for the other voters if this node or the voter (`unconfirmed`)
    /// has not reached a quorum since it started. A vote that arrives after `deadline`, for example
    /// because of a slow disk, is not delayed.
    pub(super) async fn may_count_vote(
        &self,
        vote: Vote,
        other_voters: usize,
        unconfirmed: bool,
        deadline: Instant,
    ) -> bool {
        if !unconfirmed && self.contact.has_matched_leader() {
            let responses = *self.responses.borrow();
            return responses.vote != vote || !responses.is_overruled;
        }

        let mut responses = self.responses.subscribe();
        let is_decided = |responses: &VoteResponses| {
            responses.vote != vote || responses.is_overruled || responses.count >= other_voters
        };
        // Ignore a timeout: voters that haven't responded by then count as unreachable.
        let _ = tokio::time::timeout_at(deadline, responses.wait_for(is_decided)).await;

        let responses = *responses.borrow();
        responses.vote == vote && !responses.is_overruled
    }
}
