//! Delays an election briefly if a newly started node takes part, so that voters with a more recent
//! log can object.
//!
//! A candidate needs only a majority. If data directories were replaced with older copies, that
//! majority can lack entries that another node has committed. That node then objects and should
//! become leader, so that no entry is lost. A single old disk can cause this: its node has lost the
//! last entry, and so votes for a candidate that lacks it too.
//!
//! There is no delay if both the candidate and the node that votes for it have been follower or
//! leader since they started. Their logs have then been compared with the cluster's.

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
    /// This node's vote for itself, which identifies the election.
    vote: Option<Vote>,
    /// Number of nodes that have responded or are unreachable.
    count: usize,
    /// Whether a voter has objected, because this node has lost data.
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

    /// Records that a voter objects to the election `vote`, because this node has lost data.
    pub(super) fn record_objection(&self, vote: Vote) {
        self.record_response(vote, true);
    }

    /// Records that a voter has responded to the election `vote` without an objection, or is
    /// unreachable.
    pub(super) fn record_no_objection(&self, vote: Vote) {
        self.record_response(vote, false);
    }

    fn record_response(&self, vote: Vote, is_objection: bool) {
        self.responses.send_modify(|responses| {
            // Ignore a late response to an earlier election.
            if responses.vote > Some(vote) {
                return;
            }

            // The first response to a new election resets the count.
            if responses.vote != Some(vote) {
                *responses = VoteResponses {
                    vote: Some(vote),
                    ..VoteResponses::default()
                };
            }
            responses.count += 1;
            responses.is_overruled |= is_objection;
        });
    }

    /// Returns whether a granted vote may be counted. It may not if another voter objects to this
    /// candidate.
    ///
    /// If this node or the granting voter has been neither follower nor leader since it started,
    /// first waits until all `other_voters` have responded, but at most until `deadline`. A vote
    /// that arrives after `deadline`, for example because of a slow disk, is not delayed.
    pub(super) async fn may_count_vote(
        &self,
        vote: Vote,
        other_voters: usize,
        is_voter_newly_started: bool,
        deadline: Instant,
    ) -> bool {
        let must_wait = is_voter_newly_started || !self.contact.has_matched_leader();
        if !must_wait {
            let responses = *self.responses.borrow();
            let has_objection = responses.vote == Some(vote) && responses.is_overruled;
            return !has_objection;
        }

        let mut responses = self.responses.subscribe();
        let is_decided = |responses: &VoteResponses| {
            let is_superseded = responses.vote != Some(vote);
            is_superseded || responses.is_overruled || responses.count >= other_voters
        };
        // Ignore a timeout: voters that haven't responded by then count as unreachable.
        let _ = tokio::time::timeout_at(deadline, responses.wait_for(is_decided)).await;

        let responses = *responses.borrow();
        let is_latest_election = responses.vote == Some(vote);
        is_latest_election && !responses.is_overruled
    }
}
