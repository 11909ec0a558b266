//! Writes membership changes to the log, one at a time. The leader makes all of these changes:
//! `super::admission`, `super::removal` and `super::roles` decide on them.
//!
//! Raft changes the voters in two steps: first to a joint configuration, which needs majorities of
//! both the old and the new voters, and then to the new voters alone. Without a majority of the new
//! voters, a change can be neither completed nor undone. The leader therefore queries the new
//! voters before it writes anything (`super::majority`).

use std::collections::BTreeSet;
use std::sync::Arc;

use keswick_base::limits::MEMBERSHIP_TIMEOUT;
use keswick_base::tasks::task;
use keswick_storage::{LogId, Member, NodeId};
use openraft::ChangeMembers;
use openraft::error::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::sync::OwnedMutexGuard;

use crate::election::leadership_loss::until_leadership_lost;
use crate::error::{ClusterError, MembershipError};
use crate::limits::PROPOSE_TIMEOUT;
use crate::membership::Membership;
use crate::membership::writes::as_write;
use crate::view::MemberView;

/// Lock that the leader holds while it changes the membership.
type MembershipGuard = OwnedMutexGuard<()>;

/// What happens to the members that lose their vote in a membership change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FormerVoters {
    BecomeLearners,
    Leave,
}

impl Membership {
    /// Returns the IDs of the voters. During a membership change, returns the new voters.
    pub(super) fn voters(&self) -> BTreeSet<NodeId> {
        let metrics = self.local.raft.metrics();
        let metrics = metrics.borrow();
        metrics
            .membership_config
            .membership()
            .get_joint_config()
            .last()
            .cloned()
            .unwrap_or_default()
    }

    pub(super) fn member(&self, name: &str) -> Result<MemberView, MembershipError> {
        let view = self.local.view();
        view.member(name)
            .cloned()
            .ok_or_else(|| MembershipError::NoSuchMember(format!("member '{name}' not found")))
    }

    /// Takes the lock for membership changes, waiting for this node's previous change to finish.
    ///
    /// Returns `NotLeader` if an unfinished change removes this node. The first step of another
    /// change would complete that removal, and its second step would then fail an assertion in
    /// openraft.
    pub(super) async fn lock_membership(&self) -> Result<MembershipGuard, MembershipError> {
        let guard = Arc::clone(&self.change_lock).lock_owned();
        match tokio::time::timeout(PROPOSE_TIMEOUT, guard).await {
            Ok(guard) if self.voters().contains(&self.local.storage.node_id()) => Ok(guard),
            Ok(_) => Err(ClusterError::NotLeader.into()),
            Err(_elapsed) => Err(self
                .change_timeout_error("an earlier membership change")
                .await),
        }
    }

    /// Returns `NotLeader` if this node has removed itself. It leads until openraft's next tick,
    /// and a membership change before that tick fails an assertion in openraft.
    pub(super) fn check_own_membership(&self) -> Result<(), ClusterError> {
        let metrics = self.local.raft.metrics();
        let metrics = metrics.borrow();
        metrics
            .membership_config
            .membership()
            .get_node(&metrics.id)
            .map(drop)
            .ok_or(ClusterError::NotLeader)
    }

    /// Writes `change` to the log, and waits until it is committed. Holds `guard` until then.
    pub(crate) async fn change(
        &self,
        guard: MembershipGuard,
        change: ChangeMembers<NodeId, Member>,
        former_voters: FormerVoters,
    ) -> Result<LogId, MembershipError> {
        self.check_own_membership()?;

        let keeps_removed = former_voters == FormerVoters::BecomeLearners;
        let raft = self.local.raft.clone();
        // Spawn a task, so that the change completes even if the caller is cancelled. A
        // half-finished change would leave the cluster needing majorities of both the old and the
        // new voters.
        let change_task = task::spawn(async move {
            let _guard = guard;
            let leadership_lost = async {
                until_leadership_lost(raft.metrics()).await;
                // A leader that removes itself also loses leadership, so give the change time to
                // return.
                tokio::time::sleep(PROPOSE_TIMEOUT).await;
            };
            tokio::select! {
                biased;
                result = raft.change_membership(change, keeps_removed) => {
                    result.map_err(membership_error)
                }
                () = leadership_lost => Err(ClusterError::TimedOut.into()),
            }
        });

        // `as_write` records the change as a write of the current request, unless it is refused.
        as_write(async {
            match tokio::time::timeout(MEMBERSHIP_TIMEOUT, change_task).await {
                Ok(Ok(result)) => result.map(|response| response.log_id),
                Ok(Err(aborted)) => Err(ClusterError::task_failed(aborted).into()),
                Err(_elapsed) => Err(self.change_timeout_error("this membership change").await),
            }
        })
        .await
    }

    /// Builds the error for a membership change that timed out, naming the voters that don't
    /// respond.
    async fn change_timeout_error(&self, subject: &str) -> MembershipError {
        let silent_voters = self.unresponsive_voters().await;
        if silent_voters.is_empty() {
            return ClusterError::TimedOut.into();
        }

        MembershipError::Conflict(format!(
            "{subject} is still in progress, and completes once enough voters are available; start \
             {silent_voters}"
        ))
    }
}

pub(super) fn membership_error(
    error: RaftError<NodeId, ClientWriteError<NodeId, Member>>,
) -> MembershipError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => ClusterError::NotLeader.into(),
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => match error {
            ChangeMembershipError::EmptyMembership(_) => last_voter_error(),
            other => MembershipError::Conflict(other.to_string()),
        },
        RaftError::Fatal(error) => ClusterError::raft_stopped(error).into(),
    }
}

/// Logs if there are exactly two voters. Such a cluster is less available than a single node,
/// because both voters must be running. This is no warning, because every cluster that grows from
/// one node passes this state.
pub(super) fn log_if_two_voters(voters: &BTreeSet<NodeId>) {
    if voters.len() == 2 {
        tracing::info!(
            "the cluster has two voters now: while one of them is unreachable, nothing can be \
             changed, and one that is lost cannot be removed; add a third with `kes cluster add` \
             or `join`, or remove one with `kes cluster remove` while both are running"
        );
    }
}

pub(super) fn last_voter_error() -> MembershipError {
    MembershipError::Conflict("cannot remove the last voting member".to_owned())
}
