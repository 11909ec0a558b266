//! Responds to the [pre-votes](crate::election::pre_vote) and vote requests of other nodes.
//!
//! A node votes only after the [leader lease](crate::settings::Timing::lease). A *member copy* is a
//! process that runs on a copy of a member's data directory, such as a cloned virtual machine. It
//! has the member's node ID, but the other nodes can't reach it, so it must not be elected. Each
//! process has a random [process ID](crate::messages::ProcessId). A voter detects a copy by calling
//! the member's address: the original member responds there, with another process ID than the
//! candidate's.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::task;
use keswick_storage::{LogId, NodeId, TypeConfig};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::sync::RwLockReadGuard;

use super::CampaignController;
use crate::election::pre_vote::REACH_CANDIDATE_TIMEOUT;
use crate::error::ClusterError;
use crate::messages::{PreVoteReply, ProcessId};

impl CampaignController {
    /// Marks a call from a leader or a candidate as in progress until the guard is dropped. That
    /// node sends nothing else while it waits for this node's disk, so its silence is no reason for
    /// an election.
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
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, ClusterError> {
        let _in_progress = self.begin_call().await;
        let _voting = self.0.voting.lock().await;
        let response = if self.is_lease_over() {
            self.vote_without_lease(request).await?
        } else {
            let response = self.0.raft.vote(request).await;
            response.map_err(ClusterError::raft_stopped)?
        };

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
        let is_leader = self.0.raft.metrics().borrow_watched().state == ServerState::Leader;
        let has_call_in_progress = self.0.calls.try_write().is_err();
        !is_leader && !has_call_in_progress && self.is_lease_over()
    }

    /// Responds to a pre-vote. Reports whether this node can reach the candidate and would vote for
    /// it, given the candidate's last log ID. `process` is the ID of the candidate's process, if
    /// its release reports one.
    ///
    /// May delay this node's own campaign, and records whether the candidate is a copy.
    pub(crate) async fn pre_vote(
        &self,
        candidate: NodeId,
        process: Option<ProcessId>,
        last_log_id: Option<LogId>,
    ) -> PreVoteReply {
        let own_last_log_id = self.0.raft.data_metrics().borrow_watched().last_log;

        if !self.may_vote() || last_log_id < own_last_log_id {
            // Refuse without waiting for a call to the candidate, so `can_reach` is false. Check
            // for a copy anyway, in the background. The check needs a response from the original
            // member, which may be down by the next election.
            self.look_for_copy(candidate, process);
            return PreVoteReply {
                is_granted: false,
                can_reach: false,
            };
        }

        self.give_way_to_candidate();
        // This call also updates `copies`. A copy that was recorded recently stays refused even if
        // the original member doesn't respond now.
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

    /// Delays this node's own campaign long enough for the candidate to persist its new term and
    /// send its vote request. With slow disks, all nodes would otherwise campaign in that time, and
    /// each would need a disk write for every candidate.
    ///
    /// Delays again only after this node's term or chosen leader (openraft's `Vote`) has changed,
    /// so that a candidate that can't win doesn't prevent an election.
    fn give_way_to_candidate(&self) {
        let vote = self.0.raft.metrics().borrow_watched().vote;
        let previous_vote = self.0.vote_at_last_delay.lock().replace(vote);

        if previous_vote != Some(vote) {
            // The extra timeout is the duration of four disk writes, which a whole election needs.
            // Half of it covers the candidate's write of its new term, with a margin.
            self.pause(self.0.write_delay.extra_timeout() / 2);
        }
    }

    /// Calls the member `node` at its address, and checks that the process `caller`, which has
    /// called this node under that member's ID, responds there. Records `caller` as a copy if
    /// another process responds, and drops that record if `caller` itself does. The check passes if
    /// either process ID is unknown.
    ///
    /// # Errors
    ///
    /// [`ClusterError::NotMember`] if `node` is unknown. [`ClusterError::LeaderUnreachable`] if no
    /// connection can be opened, or another process responds. Despite its name, calls between nodes
    /// use that error for any unreachable node.
    pub(crate) async fn call_back(
        &self,
        node: NodeId,
        caller: Option<ProcessId>,
        timeout: Duration,
    ) -> Result<(), ClusterError> {
        let members = Arc::clone(&self.0.raft.metrics().borrow_watched().membership_config);
        let member = members
            .membership()
            .get_node(&node)
            .ok_or(ClusterError::NotMember)?;

        let status = self.0.dialer.describe_member(node, member, timeout).await?;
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
