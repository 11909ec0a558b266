//! The admin's commands for [sites](keswick_state_machine::Sites), and the facts about sites that
//! the status and a diagnosis show.
//!
//! After a takeover, the cluster may lack the latest keys of the lost site. Until the admin ends
//! the takeover, the cluster therefore neither creates keys nor reports unknown keys as absent.

use keswick_base::clock::Timestamp;
use keswick_raft::{ClusterError, MembershipError, ProposeError};
use keswick_state_machine::{Op, Rejection, SiteChange, State};

use crate::admin::ClusterAdmin;

impl ClusterAdmin {
    /// Makes the voter `name` a learner.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the change is rejected or cannot be committed.
    pub async fn demote(&self, name: &str) -> Result<(), MembershipError> {
        self.raft().membership().demote(name).await
    }

    /// Makes the voter `name` the leader.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the member can't lead, or is not elected.
    pub async fn transfer_leadership(&self, name: &str) -> Result<(), MembershipError> {
        self.raft().membership().transfer_leadership(name).await
    }

    /// Ends a takeover, so that unknown keys count as absent and keys can be created again. Does
    /// nothing if there is no takeover.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if a member objects, or the change cannot be committed.
    pub async fn end_takeover(&self) -> Result<(), MembershipError> {
        let raft = self.raft();
        raft.reads().read_barrier().await?;
        if !raft.local().with_state(State::awaits_merge) {
            return Ok(());
        }

        raft.recovery().check_objections().await?;
        let change = SiteChange::EndTakeover;
        match raft.writes().propose(Op::ChangeSites { change }).await {
            Ok(_) => Ok(()),
            Err(ProposeError::Cluster(error)) => Err(error.into()),
            Err(error) => Err(ClusterError::proposal_failed(error).into()),
        }
    }

    /// Describes a takeover that has yet to be ended. Returns `None` if there is none.
    pub(crate) fn takeover_problem(&self) -> Option<String> {
        let awaits_merge = self.raft().local().with_state(State::awaits_merge);
        awaits_merge.then(|| Rejection::AwaitsMerge.to_string())
    }

    /// Returns the time up to which this node has all changes. This is the time of its last contact
    /// with a quorum.
    ///
    /// Returns `None` if the node has no site, still has a quorum, or never had one since its
    /// start.
    pub(crate) fn complete_as_of(&self) -> Option<Timestamp> {
        let local = self.raft().local();
        let age = local.contact_age()?;
        let settings = local.settings();

        // Round the age up, so that the time is never too late.
        let seconds = i64::try_from(age.as_secs()).ok()? + 1;
        let has_lost_quorum = age > settings.election_timeout_max();
        (!settings.site.is_empty() && has_lost_quorum)
            .then(|| Timestamp::from_seconds(Timestamp::now().seconds - seconds))
    }
}
