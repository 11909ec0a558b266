//! Responds to the pre-votes (trial elections) and vote requests of other nodes.

use std::sync::PoisonError;

use keswick_storage::{LogId, NodeId};
use openraft::ServerState;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::sync::RwLockReadGuard;

use super::CampaignController;
use crate::election::pre_vote::{PreVoteReply, REACH_CANDIDATE_TIMEOUT};
use crate::error::ClusterError;

impl CampaignController {
    /// Marks a call of a leader or a candidate as in progress until the guard is dropped. The caller sends nothing
    /// while it waits for this node's disk, so its silence is no reason for an election.
    pub(crate) async fn begin_call(&self) -> RwLockReadGuard<'_, ()> {
        self.0.calls.read().await
    }

    /// Passes a request for a vote to Raft. If the vote is granted, this node delays its own campaign, but can still
    /// vote for a later candidate.
    ///
    /// # Errors
    ///
    /// [`ClusterError::Stopped`] if Raft has ended.
    pub(crate) async fn vote(
        &self,
        request: VoteRequest<NodeId>,
    ) -> Result<VoteResponse<NodeId>, ClusterError> {
        let _in_progress = self.begin_call().await;
        let response = self.0.raft.vote(request).await;
        let response = response.map_err(|error| ClusterError::Stopped(error.to_string()))?;
        if response.vote_granted {
            // A node only campaigns after it has reached a majority, so a quorum is available.
            self.record_quorum();
            self.pause_for_election();
        }
        Ok(response)
    }

    /// Returns whether this node may vote. It may if it is not the leader, no leader or candidate waits for its
    /// response, and the last leader's lease has expired.
    fn may_vote(&self) -> bool {
        let is_leader = self.0.raft.metrics().borrow().state == ServerState::Leader;
        let is_called = self.0.calls.try_write().is_err();
        !is_leader && !is_called && self.time_since_leader_contact() >= self.0.timing.lease
    }

    /// Answers a pre-vote (trial election). Reports whether this node can reach the candidate and would vote for it,
    /// given the candidate's last log ID.
    pub(crate) async fn pre_vote(
        &self,
        candidate: NodeId,
        last_log_id: Option<LogId>,
    ) -> PreVoteReply {
        let own = self.0.raft.data_metrics().borrow().last_log;
        let is_granted = self.may_vote() && last_log_id >= own;
        if is_granted {
            self.give_way_to_candidate();
        }
        PreVoteReply {
            is_granted,
            can_reach: is_granted && self.can_reach(candidate).await,
        }
    }

    /// Delays this node's own campaign until a candidate can have stored its vote and requested this node's. With slow
    /// disks, all nodes would otherwise campaign in that time, and each would have to store a vote for every candidate.
    ///
    /// Delays only once for each vote of this node, so that a candidate that can't win doesn't prevent an election.
    fn give_way_to_candidate(&self) {
        let vote = self.0.raft.metrics().borrow().vote;
        // Ignore poisoning: the value is always replaced as a whole.
        let gave_way_at = self.0.gave_way_at.lock();
        let former = gave_way_at
            .unwrap_or_else(PoisonError::into_inner)
            .replace(vote);
        if former != Some(vote) {
            self.pause(self.0.write_delay.extra_timeout() / 2);
        }
    }

    async fn can_reach(&self, node: NodeId) -> bool {
        let member = {
            let metrics = self.0.raft.metrics();
            let metrics = metrics.borrow();
            metrics
                .membership_config
                .membership()
                .get_node(&node)
                .cloned()
        };
        let Some(member) = member else { return false };
        let answer = self
            .0
            .peers
            .describe_member(node, &member, REACH_CANDIDATE_TIMEOUT);
        answer.await.is_ok()
    }
}
