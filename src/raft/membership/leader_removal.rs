//! Lets another voter remove the leader.
//!
//! A leader that has written its own removal can't campaign. If the power fails before that entry
//! is replicated, the other voters may need the former leader's vote, and never get it because
//! their logs are shorter.

use std::collections::BTreeSet;
use std::sync::Arc;

use keswick_base::tasks::task;
use keswick_storage::{Member, NodeId};
use tokio::time::Instant;

use super::Membership;
use crate::election::leadership_transfer::give_up_leadership;
use crate::error::ClusterError;
use crate::limits::{PROPOSE_TIMEOUT, VIEW_INTERVAL};

impl Membership {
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
