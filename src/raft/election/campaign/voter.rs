//! Responds to the pre-votes (trial elections) and vote requests of other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::PoisonError;
use std::time::Duration;

use keswick_base::tasks::task;
use keswick_storage::{LogId, NodeId};
use openraft::ServerState;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::sync::RwLockReadGuard;

use super::CampaignController;
use crate::election::pre_vote::{PreVoteReply, REACH_CANDIDATE_TIMEOUT};
use crate::error::ClusterError;
use crate::peers::ProcessId;

impl CampaignController {
    /// Marks a call of a leader or a candidate as in progress until the guard is dropped. The
    /// caller sends nothing while it waits for this node's disk, so its silence is no reason for an
    /// election.
    pub(crate) async fn begin_call(&self) -> RwLockReadGuard<'_, ()> {
        self.0.calls.read().await
    }

    /// Passes a request for a vote to Raft. If the vote is granted, this node delays its own
    /// campaign, but can still vote for a later candidate.
    ///
    /// # Errors
    ///
    /// [`ClusterError::Local`] if Raft has ended.
    pub(crate) async fn vote(
        &self,
        request: VoteRequest<NodeId>,
    ) -> Result<VoteResponse<NodeId>, ClusterError> {
        let _in_progress = self.begin_call().await;
        self.forget_exited_leader().await?;

        let response = self
            .0
            .raft
            .vote(request)
            .await
            .map_err(ClusterError::raft_stopped)?;
        if response.vote_granted {
            // A node only campaigns after it has reached a majority, so a quorum is available.
            self.record_quorum();
            self.pause_for_election();
        }

        Ok(response)
    }

    /// Returns whether this node may vote. It may if it is not the leader, no leader or candidate
    /// waits for its response, and the last leader's lease is over.
    fn may_vote(&self) -> bool {
        let is_leader = self.0.raft.metrics().borrow().state == ServerState::Leader;
        let has_call_in_progress = self.0.calls.try_write().is_err();
        !is_leader && !has_call_in_progress && self.is_lease_over()
    }

    /// Answers a pre-vote (trial election). Reports whether this node can reach the candidate and
    /// would vote for it, given the candidate's last log ID.
    pub(crate) async fn pre_vote(
        &self,
        candidate: NodeId,
        process: Option<ProcessId>,
        last_log_id: Option<LogId>,
    ) -> PreVoteReply {
        let own_last_log_id = self.0.raft.data_metrics().borrow().last_log;

        if !self.may_vote() || last_log_id < own_last_log_id {
            // Look for a copy now, because the original may not respond when the next election is
            // due.
            self.look_for_copy(candidate, process);
            return PreVoteReply {
                is_granted: false,
                can_reach: false,
            };
        }

        self.give_way_to_candidate();
        let can_reach = self
            .call_back(candidate, process, REACH_CANDIDATE_TIMEOUT)
            .await
            .is_ok();
        PreVoteReply {
            is_granted: !self.0.copies.contains(candidate, process),
            can_reach,
        }
    }

    /// Checks in the background whether `candidate` is a copy of a member. Only one check runs at a
    /// time; candidates retry.
    fn look_for_copy(&self, candidate: NodeId, process: Option<ProcessId>) {
        if process.is_some()
            && let Ok(check_guard) = Arc::clone(&self.0.copy_check).try_lock_owned()
        {
            let this = self.clone();
            drop(task::spawn(async move {
                let _check_guard = check_guard;
                this.call_back(candidate, process, REACH_CANDIDATE_TIMEOUT)
                    .await
            }));
        }
    }

    /// Delays this node's own campaign until a candidate can have stored its vote and requested
    /// this node's. With slow disks, all nodes would otherwise campaign in that time, and each
    /// would have to store a vote for every candidate.
    ///
    /// Delays only once for each vote of this node, so that a candidate that can't win doesn't
    /// prevent an election.
    fn give_way_to_candidate(&self) {
        let vote = self.0.raft.metrics().borrow().vote;
        // Ignore poisoning: the value is always replaced as a whole.
        let previous_vote = self
            .0
            .gave_way_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .replace(vote);

        if previous_vote != Some(vote) {
            self.pause(self.0.write_delay.extra_timeout() / 2);
        }
    }

    /// Calls the member `node` at its address, and checks that the process `caller` responds there.
    ///
    /// # Errors
    ///
    /// [`ClusterError::LeaderUnreachable`] if no connection can be opened, or another process
    /// responds.
    pub(crate) async fn call_back(
        &self,
        node: NodeId,
        caller: Option<ProcessId>,
        timeout: Duration,
    ) -> Result<(), ClusterError> {
        let members = Arc::clone(&self.0.raft.metrics().borrow().membership_config);
        let member = members
            .membership()
            .get_node(&node)
            .ok_or(ClusterError::NotMember)?;

        let status = self.0.peers.describe_member(node, member, timeout).await?;
        match caller.zip(status.process_id) {
            Some((caller, original)) if caller != original => {
                self.0.copies.record(node, caller, member);
                Err(ClusterError::LeaderUnreachable(
                    "another process of the member responds at its address"
                        .to_owned()
                        .into(),
                ))
            }
            _ => {
                self.0.copies.remove(node, caller);
                Ok(())
            }
        }
    }

    /// Returns the names of the members of which a copy runs at another address.
    pub(crate) fn copied_members(&self) -> BTreeSet<String> {
        self.0.copies.names()
    }
}
