//! Takes requests to admit, promote and remove members on any node, and passes them to the leader.
//!
//! A change that is passed to the leader runs inside `as_write`. That records whether the change
//! may have taken effect, which the client must learn if its request fails.

use keswick_base::limits::{FORWARD_RETRY_PAUSE, MEMBERSHIP_TIMEOUT};
use keswick_storage::{LogId, Member, NodeId};
use tokio::time::Instant;

use crate::error::{ClusterError, MembershipError};
use crate::limits::{DESCRIBE_TIMEOUT, PROPOSE_TIMEOUT};
use crate::membership::Membership;
use crate::membership::writes::as_write;
use crate::messages::{NodeRef, RemovalRequest};
use crate::requests::barrier::until_applied;
use crate::view::until_view_changes;

/// The node that must make a membership change.
pub(super) enum Leader {
    ThisNode,
    Other(NodeId, Member),
}

impl Membership {
    /// Asks the leader to add the node at `address` to the cluster. Its data directory must be
    /// empty, or have only what an uncommitted attempt to join has left. It joins as a learner. If
    /// `as_voter` is set, it becomes a voter once it has caught up.
    ///
    /// If the node is already a member, updates its address.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the node is unreachable or unsuitable, or the cluster is unavailable.
    pub async fn admit(
        &self,
        name: &str,
        address: &str,
        as_voter: bool,
    ) -> Result<(), MembershipError> {
        let log_id = match self.leader_for_changes().await? {
            Leader::ThisNode => self.admit_as_leader(name, address, as_voter).await?,
            Leader::Other(id, mut member) => {
                if member.name == name {
                    // The leader's own address has changed. It can reach the other nodes, but they
                    // can't reach its old address.
                    address.clone_into(&mut member.cluster_address);
                }

                let dialer = &self.dialer;
                let leader = NodeRef::new(id, &member);
                let limit = MEMBERSHIP_TIMEOUT;
                as_write(dialer.admit(leader, name, address, as_voter, limit)).await?
            }
        };

        self.until_applied_locally(log_id).await;
        Ok(())
    }

    /// Promotes the learner named `name` to a voter. If `force` is set, the learner doesn't have to
    /// be available.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the learner is unknown or unavailable, or the cluster is unavailable.
    pub async fn promote(&self, name: &str, force: bool) -> Result<(), MembershipError> {
        let log_id = match self.leader_for_changes().await? {
            Leader::ThisNode => self.promote_as_leader(name, force).await?,
            Leader::Other(id, member) => {
                let leader = NodeRef::new(id, &member);
                as_write(self.dialer.promote(leader, name, force, MEMBERSHIP_TIMEOUT)).await?
            }
        };

        self.until_applied_locally(log_id).await;
        Ok(())
    }

    /// Removes the member named `name`, whether or not it is running. `force` skips the checks that
    /// a majority of the remaining voters is available, and that no member has a
    /// [`MemberObjection`](crate::peers::survey::MemberObjection).
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the member is unknown, too few voters would remain, or the cluster is
    /// unavailable.
    pub async fn remove(&self, name: &str, force: bool) -> Result<(), MembershipError> {
        self.request_removal(&RemovalRequest {
            name: name.to_owned(),
            id: None,
            force,
        })
        .await
    }

    /// Removes this node from the cluster. Never removes another node that now has the same name.
    /// `force` skips the same checks as in [`Self::remove`].
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if this node is not a member, too few voters would remain, or the
    /// cluster is unavailable.
    pub async fn leave(&self, force: bool) -> Result<(), MembershipError> {
        self.request_removal(&RemovalRequest {
            name: self.local.settings().name.clone(),
            id: Some(self.local.storage.node_id()),
            force,
        })
        .await
    }

    /// Has the leader carry out `removal`. Then waits briefly until this node has applied it,
    /// unless this node is the one that was removed.
    pub(super) async fn request_removal(
        &self,
        removal: &RemovalRequest,
    ) -> Result<(), MembershipError> {
        let log_id = match self.leader_for_changes().await? {
            Leader::ThisNode => self.remove_as_leader(removal).await?,
            Leader::Other(id, member) => {
                let leader = NodeRef::new(id, &member);
                as_write(self.dialer.remove(leader, removal, MEMBERSHIP_TIMEOUT)).await?
            }
        };

        // A removed node receives no more log entries, so it can't wait for its own removal.
        if removal.name != self.local.settings().name {
            self.until_applied_locally(log_id).await;
        }
        Ok(())
    }

    /// Waits briefly until this node has applied the membership change, so that the client sees it
    /// in this node's status.
    pub(super) async fn until_applied_locally(&self, log_id: LogId) {
        let deadline = Instant::now() + DESCRIBE_TIMEOUT;
        // Ignore a timeout: the change is committed even if this node lags.
        let _ = until_applied(&self.local.storage, log_id.index, deadline).await;
    }

    /// Returns the leader. Waits for an election in progress. Fails if this node's disk hangs, if
    /// it is not a member, or if no leader is elected in time.
    pub(super) async fn leader_for_changes(&self) -> Result<Leader, MembershipError> {
        self.local.check_disk()?;

        let began = Instant::now();
        loop {
            let view = self.local.view();
            match &view.leader {
                Some((id, _)) if *id == view.node_id => return Ok(Leader::ThisNode),
                Some((id, member)) => return Ok(Leader::Other(*id, member.clone())),
                None if !view.is_member() => return Err(ClusterError::NotMember.into()),
                None if began.elapsed() > PROPOSE_TIMEOUT || self.has_lost_quorum(began).await => {
                    return Err(self.no_majority_error(ClusterError::NoLeader).await);
                }
                None => until_view_changes(&self.local.view, FORWARD_RETRY_PAUSE).await,
            }
        }
    }
}
