//! Lets another voter remove the leader.
//!
//! A leader that has written its own removal can't campaign. If the power fails before that entry
//! is replicated, the other voters may need the former leader's vote, and never get it because
//! their logs are shorter.

use std::collections::BTreeSet;
use std::sync::Arc;

use keswick_base::limits::MEMBERSHIP_TIMEOUT;
use keswick_base::tasks::task;
use keswick_storage::{LogId, Member, NodeId};
use tokio::time::Instant;

use super::Membership;
use crate::election::leadership_transfer::give_up_leadership;
use crate::error::{ClusterError, MembershipError};
use crate::limits::{PROPOSE_TIMEOUT, VIEW_INTERVAL};
use crate::membership::writes::as_write;
use crate::messages::{NodeRef, RemovalRequest};

/// Number of successors that a leader asks to remove it.
const SUCCESSORS_MAX: usize = 3;

impl Membership {
    /// Transfers leadership to one of `voters`, and asks it for the `removal` of this node. Returns
    /// `None` if none of them responds.
    ///
    /// A successor may give up leadership at once, because it is about to replace its database.
    /// This node then asks the next one.
    pub(super) async fn remove_through_successor(
        &self,
        voters: &BTreeSet<NodeId>,
        removal: &RemovalRequest,
    ) -> Result<Option<LogId>, MembershipError> {
        for attempt in 0..SUCCESSORS_MAX {
            let Some((id, leader)) = self.transfer_to_one_of(voters).await? else {
                return Ok(None);
            };

            // `as_write` records the call, so that the error response of a failed call reports that
            // the removal may still have happened.
            let leader = NodeRef::new(id, &leader);
            match as_write(self.dialer.remove(leader, removal, MEMBERSHIP_TIMEOUT)).await {
                Err(MembershipError::Cluster(ClusterError::NotLeader)) => {}
                // The earlier attempt has removed this node, and its result is lost.
                Err(MembershipError::NoSuchMember(_)) if attempt > 0 => break,
                result => return result.map(Some),
            }
            tokio::time::sleep(VIEW_INTERVAL).await;
        }
        Err(ClusterError::NotLeader.into())
    }

    /// Transfers leadership to one of `voters`, and returns the new leader. Returns `None` if none
    /// of them responds.
    ///
    /// # Errors
    ///
    /// [`ClusterError::NoLeader`] if no other node is elected in time.
    pub(super) async fn transfer_to_one_of(
        &self,
        voters: &BTreeSet<NodeId>,
    ) -> Result<Option<(NodeId, Member)>, ClusterError> {
        let deadline =
            Instant::now() + PROPOSE_TIMEOUT + 2 * self.local.storage.write_delay().extra_timeout();
        while Instant::now() < deadline {
            let view = self.local.view();
            if view.is_leader() {
                let remaining = view
                    .voters()
                    .filter(|voter| voters.contains(&voter.id))
                    .cloned()
                    .collect::<Vec<_>>();
                let elections = Arc::clone(&self.elections);
                // Use a task, because a cancelled transfer would leave the heartbeats disabled.
                let transfer =
                    task::spawn(async move { give_up_leadership(&elections, &remaining).await });
                if !transfer.await.unwrap_or(false) {
                    return Ok(None);
                }
            } else if let Some(leader) = view.leader.clone().filter(|(id, _)| *id != view.node_id) {
                return Ok(Some(leader));
            }

            tokio::time::sleep(VIEW_INTERVAL).await;
        }

        Err(ClusterError::NoLeader)
    }
}
