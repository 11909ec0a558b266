//! Changes the roles of members, so that the voters can move to another
//! [site](keswick_state_machine::Sites). This covers demotions, transfers of leadership, and the
//! promotions after a takeover.
//!
//! A change of the voters takes two log entries, and the first one is the same for a demotion and
//! for a removal. The leader therefore announces a demotion beforehand, by writing it to the
//! replicated state. If the change is interrupted, the announcement tells the next leader that the
//! former voter stays as a learner.
//!
//! Without an announcement, the former voter is removed. A leader never demotes itself.

use std::collections::BTreeSet;
use std::sync::Arc;

use keswick_base::effects::record_write;
use keswick_base::limits::MEMBERSHIP_TIMEOUT;
use keswick_state_machine::{SiteChange, State};
use keswick_storage::{LogId, NodeId};
use openraft::ChangeMembers;

use crate::election::leadership_transfer::choose_transferee;
use crate::error::{ClusterError, MembershipError, ProposeError};
use crate::membership::Membership;
use crate::membership::changes::FormerVoters;
use crate::membership::majority::VoterChange;
use crate::membership::requests::Leader;
use crate::membership::writes::as_write;
use crate::messages::NodeRef;

impl Membership {
    /// Makes the voter `name` a learner. Does nothing if it is one.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the member is unknown or the leader, too few voters would be
    /// available, or the cluster is unavailable.
    pub async fn demote(&self, name: &str) -> Result<(), MembershipError> {
        let log_id = match self.leader_for_changes().await? {
            Leader::ThisNode => self.demote_as_leader(name).await?,
            Leader::Other(id, member) => {
                // Below this level, the leader may run a release that doesn't know the call.
                let leader = NodeRef::new(id, &member);
                as_write(self.dialer.demote(leader, name, MEMBERSHIP_TIMEOUT)).await?
            }
        };

        self.until_applied_locally(log_id).await;
        Ok(())
    }

    /// Makes the voter `name` the leader. Does nothing if it is the leader.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the member is unknown, can't lead or loses the election, or the
    /// cluster is unavailable.
    pub async fn transfer_leadership(&self, name: &str) -> Result<(), MembershipError> {
        match self.leader_for_changes().await? {
            Leader::ThisNode => self.transfer_as_leader(name).await,
            Leader::Other(id, member) => {
                let leader = NodeRef::new(id, &member);
                as_write(
                    self.dialer
                        .transfer_leadership(leader, name, MEMBERSHIP_TIMEOUT),
                )
                .await
            }
        }
    }

    /// Makes the voter `name` a learner. This node must be the leader.
    pub(crate) async fn demote_as_leader(&self, name: &str) -> Result<LogId, MembershipError> {
        let guard = self.lock_membership().await?;
        let member = self.member(name)?;
        if member.id == self.local.storage.node_id() {
            return Err(MembershipError::Conflict(format!(
                "'{name}' is the leader; first run 'kes cluster transfer-leadership' with another \
                 voter"
            )));
        }

        let mut voters = self.voters();
        let was_voter = voters.remove(&member.id);
        if was_voter {
            self.check_majority(&voters, VoterChange::Learner(name))
                .await?;
        }

        self.announce(SiteChange::AnnounceDemotion(member.id))
            .await?;
        self.change(
            guard,
            ChangeMembers::ReplaceAllVoters(voters),
            FormerVoters::BecomeLearners,
        )
        .await
    }

    /// Makes the voter `name` the leader. This node must be the leader.
    pub(crate) async fn transfer_as_leader(&self, name: &str) -> Result<(), MembershipError> {
        let _guard = self.lock_membership().await?;
        // Confirm with a quorum that this node is still the leader. The index is not needed.
        self.reads.read_index_as_leader().await?;

        let member = self.member(name)?;
        if member.id == self.local.storage.node_id() {
            return Ok(());
        }

        if !self.voters().contains(&member.id) {
            return Err(MembershipError::Conflict(format!(
                "'{name}' is a learner; first run 'kes cluster promote {name}'"
            )));
        }
        // With a single candidate, this checks that the member responds and is able to lead.
        if choose_transferee(&self.elections, [&member].into_iter())
            .await
            .is_none()
        {
            return Err(MembershipError::Unreachable(format!(
                "'{name}' is not responding, or not ready; see 'kes cluster status'"
            )));
        }

        // Even a failed transfer may change the leader, so the request counts as having an effect.
        record_write();
        match self
            .transfer_to_one_of(&BTreeSet::from([member.id]))
            .await?
        {
            Some((leader, _)) if leader == member.id => Ok(()),
            _ => Err(MembershipError::Unreachable(format!(
                "'{name}' has not won the election; try again"
            ))
            .begun()),
        }
    }

    /// Returns whether the unfinished membership change takes the vote only from members whose
    /// demotion was announced.
    pub(super) fn is_demoting(&self) -> bool {
        // During a change, `self.voters()` has only the new voters. The view also has the old ones.
        let new_voters = self.voters();
        let view = self.local.view();
        let leaving_voters = view
            .voters()
            .map(|voter| voter.id)
            .filter(|id| !new_voters.contains(id))
            .collect::<BTreeSet<_>>();
        let is_announced = |state: &State| leaving_voters.is_subset(&state.sites().demoted);
        !leaving_voters.is_empty() && self.local.with_state(is_announced)
    }

    /// Prepares the removal of `node` by cancelling its announced demotion or promotion, if it has
    /// one. Otherwise the next leader would keep `node` as a learner after an interrupted removal.
    ///
    /// # Errors
    ///
    /// [`MembershipError::Conflict`] during an unfinished demotion, because the removal would also
    /// remove the demoted member.
    pub(super) async fn announce_removal(&self, node: NodeId) -> Result<(), MembershipError> {
        if self.is_demoting() {
            let reason =
                "the demotion of a member is still in progress; try again in a few seconds";
            return Err(MembershipError::Conflict(reason.to_owned()));
        }

        let is_listed = |state: &State| {
            state.sites().demoted.contains(&node) || state.sites().future_voters.contains(&node)
        };
        if self.local.with_state(is_listed) {
            self.announce(SiteChange::AnnounceRemoval(node)).await
        } else {
            Ok(())
        }
    }

    /// Promotes the ready learners that a takeover or a replacement has chosen as voters, if this
    /// node is the leader.
    pub(super) async fn promote_future_voters(&self) {
        if self.learners_to_promote().is_empty() {
            return;
        }

        let level = self.local.with_state(State::level);
        let applied = self.local.applied_index();
        let ready_members = self
            .peers
            .query_members()
            .await
            .into_iter()
            .filter_map(|(_, status)| status)
            .filter(|status| status.can_lead(level))
            .filter(|status| status.applied.is_some_and(|index| index >= applied))
            .map(|status| status.id)
            .collect::<BTreeSet<_>>();

        // Don't wait for another membership change. A background task calls this function again.
        let Ok(guard) = Arc::clone(&self.change_lock).try_lock_owned() else {
            return;
        };
        // Look again under the lock, because the members may have changed during the query.
        let new_voters = self
            .learners_to_promote()
            .intersection(&ready_members)
            .copied()
            .collect::<BTreeSet<_>>();
        // A leader that is about to lose its vote must not start another membership change.
        if new_voters.is_empty() || !self.voters().contains(&self.local.storage.node_id()) {
            return;
        }

        tracing::info!("promoting learners after a takeover or a replacement");
        if let Err(error) = self
            .change(
                guard,
                ChangeMembers::AddVoterIds(new_voters),
                FormerVoters::BecomeLearners,
            )
            .await
        {
            tracing::warn!(%error, "failed to promote the learners of this site; will retry");
        }
    }

    /// Returns the learners at this node's site that were chosen as voters. Empty unless this node
    /// is the leader.
    fn learners_to_promote(&self) -> BTreeSet<NodeId> {
        let view = self.local.view();
        if !view.is_leader() {
            return BTreeSet::new();
        }

        // Leave out other sites: the voters may have moved away from a learner's site while that
        // learner was down.
        let future_voters = self
            .local
            .with_state(|state| state.sites().future_voters_beside(view.node_id));
        view.members
            .iter()
            .filter(|member| !member.is_voter && future_voters.contains(&member.id))
            .map(|member| member.id)
            .collect()
    }

    /// Writes `change` to the replicated state, and waits until this node has applied it.
    async fn announce(&self, change: SiteChange) -> Result<(), MembershipError> {
        match self.records.change_sites(change).await {
            Ok(()) => Ok(()),
            Err(ProposeError::Cluster(error)) => Err(error.into()),
            Err(error) => Err(ClusterError::proposal_failed(error).into()),
        }
    }
}
