//! Writes membership changes to the log, one at a time. The leader makes all of these changes:
//! `super::admission`, `super::removal` and `super::roles` decide on them.
//!
//! The voters change in two steps: first to a joint configuration, which needs majorities of both
//! the old and the new voters, and then to the new voters alone. Without a majority of the new
//! voters, a change can be neither completed nor undone. The leader therefore queries the new
//! voters before it writes anything (`super::majority`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keswick_base::limits::MEMBERSHIP_TIMEOUT;
use keswick_base::tasks::task;
use keswick_storage::{LogId, Member, NodeId, TypeConfig};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::membership::{RaftMembership as _, RaftMembershipEdit as _};
use openraft::{ChangeMembers, EntryPayload, Precondition};
use tokio::sync::OwnedMutexGuard;

use crate::election::leadership_loss::{until_leadership_confirmed, until_leadership_lost};
use crate::error::{ClusterError, MembershipError};
use crate::limits::PROPOSE_TIMEOUT;
use crate::local_node::Raft;
use crate::membership::Membership;
use crate::membership::writes::as_write;
use crate::view::MemberView;

/// Lock that the leader holds while it changes the membership.
type MembershipGuard = OwnedMutexGuard<()>;

/// The voters and the addresses of all members, as the log stores them.
type RaftMembers = openraft::Membership<NodeId, Member>;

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
        let metrics = metrics.borrow_watched();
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
    /// Returns `NotLeader` if an unfinished change removes this node. Another change would
    /// complete that removal without a transfer of leadership (see `super::leader_removal`).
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

    /// Writes `change` to the log, and waits until it is committed. Holds `guard` until then.
    pub(crate) async fn change(
        &self,
        guard: MembershipGuard,
        change: ChangeMembers<NodeId, Member>,
        former_voters: FormerVoters,
    ) -> Result<LogId, MembershipError> {
        let keeps_removed = former_voters == FormerVoters::BecomeLearners;
        let raft = self.local.raft.clone();
        // Spawn a task, so that the change completes even if the caller is cancelled. A
        // half-finished change would leave the cluster needing majorities of both the old and the
        // new voters.
        let change_task = task::spawn(async move {
            let _guard = guard;
            until_leadership_confirmed(raft.metrics()).await;
            let leadership_lost = async {
                until_leadership_lost(raft.metrics()).await;
                // A leader that removes itself also loses leadership, so give the change time to
                // return.
                tokio::time::sleep(PROPOSE_TIMEOUT).await;
            };
            tokio::select! {
                biased;
                result = write_change(&raft, change, keeps_removed) => result,
                () = leadership_lost => Err(ClusterError::TimedOut.into()),
            }
        });

        // `as_write` records the change as a write of the current request, unless it is refused.
        as_write(async {
            match tokio::time::timeout(MEMBERSHIP_TIMEOUT, change_task).await {
                Ok(Ok(result)) => result,
                Ok(Err(aborted)) => Err(ClusterError::task_failed(aborted).into()),
                Err(_elapsed) => Err(self
                    .change_timeout_error("this membership change")
                    .await
                    .begun()),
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

/// Writes `change`, after a joint configuration if it changes the voters.
///
/// openraft would remove one voter in one step. That voter would then vanish from this node's
/// status before the change is committed, although it could still form a majority of the old
/// voters.
async fn write_change(
    raft: &Raft,
    change: ChangeMembers<NodeId, Member>,
    keeps_removed: bool,
) -> Result<LogId, MembershipError> {
    let current = raft
        .with_raft_state(|state| Arc::clone(state.membership_state.effective()))
        .await
        .map_err(ClusterError::raft_stopped)?;
    let members = current.membership();

    // Ignore the error of an invalid change, because `change_membership` reports it.
    let goal = change.clone().apply(members, keeps_removed).ok();
    let joint = goal.and_then(|goal| joint_configuration(members, &goal));
    let has_two_steps = joint.is_some();
    if let Some(joint) = joint {
        let is_unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: *current.log_id(),
        };
        raft.append_membership(joint, EntryPayload::Blank, [is_unchanged])
            .await
            .map_err(membership_error)?;
    }

    match raft.change_membership(change, keeps_removed).await {
        Ok(response) => Ok(response.log_id),
        Err(error) if has_two_steps => Err(membership_error(error).begun()),
        Err(error) => Err(membership_error(error)),
    }
}

/// Returns the step from `current` to `goal`, or `None` if they have the same newest voters.
///
/// If `current` is an unfinished change, its old voters are left out: followers reject a membership
/// with three sets of voters, and thus all later entries. This is safe, because openraft accepts
/// the step only once `current` is committed.
fn joint_configuration(current: &RaftMembers, goal: &RaftMembers) -> Option<RaftMembers> {
    let voters = current.get_joint_config().last()?;
    if goal.get_joint_config().last() == Some(voters) {
        return None;
    }

    let nodes = current.nodes().map(|(id, member)| (*id, member.clone()));
    let finished =
        RaftMembers::new(vec![voters.clone()], nodes.collect::<BTreeMap<_, _>>()).ok()?;
    Some(finished.joint_with(goal))
}

pub(super) fn membership_error(
    error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
) -> MembershipError {
    match error {
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => match error {
            ChangeMembershipError::EmptyMembership(_) => last_voter_error(),
            ChangeMembershipError::UncommittedLeaderLog(_) => ClusterError::NotLeader.into(),
            other => MembershipError::Conflict(other.to_string()),
        },
        // Each of these means that the leader has changed, and leaves the result unknown.
        RaftError::APIError(
            ClientWriteError::ForwardToLeader(_)
            | ClientWriteError::LogEntryDiscarded(_)
            | ClientWriteError::PreconditionFailed(_),
        ) => ClusterError::NotLeader.into(),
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

#[cfg(test)]
mod tests {
    use super::*;

    fn members(sets: &[&[NodeId]]) -> RaftMembers {
        let nodes = sets.concat().into_iter().map(|id| (id, Member::default()));
        let sets = sets.iter().map(|set| set.iter().copied().collect());
        RaftMembers::new(sets.collect(), nodes.collect::<BTreeMap<_, _>>()).expect("a membership")
    }

    #[test]
    fn a_change_during_an_unfinished_one_has_two_sets_of_voters() {
        let unfinished = members(&[&[1, 2, 3, 4, 5], &[1, 2, 3, 4]]);

        let joint = joint_configuration(&unfinished, &members(&[&[1, 2, 3]]));
        assert_eq!(joint, Some(members(&[&[1, 2, 3, 4], &[1, 2, 3]])));

        let completion = members(&[&[1, 2, 3, 4]]);
        assert_eq!(joint_configuration(&unfinished, &completion), None);
    }
}
