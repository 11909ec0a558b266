//! The leader's part of removing a member.

use std::collections::BTreeSet;

use keswick_storage::LogId;
use openraft::ChangeMembers;

use crate::error::{ClusterError, MembershipError};
use crate::membership::Membership;
use crate::membership::changes::{FormerVoters, last_voter_error, log_if_two_voters};
use crate::membership::majority::VoterChange;
use crate::messages::RemovalRequest;
use crate::view::MemberView;

impl Membership {
    /// Removes a member, whether or not it is running. This node must be the leader.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the member is unknown, too few voters would remain, or the change
    /// fails.
    pub(crate) async fn remove_as_leader(
        &self,
        removal: &RemovalRequest,
    ) -> Result<LogId, MembershipError> {
        let guard = self.lock_membership().await?;
        let name = &removal.name;
        let member = self.member(name)?;
        if removal.id.is_some_and(|id| id != member.id) {
            return Err(MembershipError::NoSuchMember(format!(
                "this node is no longer a member: member '{name}' is another node"
            )));
        }

        if !removal.force {
            // A removal can't be undone. Stop if a member rejects this leader, or knows of a second
            // cluster with the same ID.
            self.recovery.check_objections().await?;
        }

        // If the replicated state lists the member for a promotion or demotion, take it off that
        // list. If this removal is interrupted, the next leader completes the membership change,
        // and would keep a listed member as a learner.
        self.announce_removal(member.id).await?;

        let ids = BTreeSet::from([member.id]);
        let mut voters = self.voters();
        let is_learner = !voters.contains(&member.id);
        if is_learner {
            // Removing a learner doesn't affect the majority.
            let change = ChangeMembers::RemoveNodes(ids);
            let log_id = self.change(guard, change, FormerVoters::Leave).await?;
            self.dismiss(&member).await;
            return Ok(log_id);
        }

        voters.remove(&member.id);
        if voters.is_empty() {
            return Err(last_voter_error());
        }
        if !removal.force {
            self.check_majority(&voters, VoterChange::Without(name))
                .await?;
        }

        // To remove itself, the leader transfers leadership and asks its successor.
        if member.id == self.local.storage.node_id() {
            let removal = RemovalRequest {
                id: Some(member.id),
                ..removal.clone()
            };
            match self.remove_through_successor(&voters, &removal).await? {
                Some(log_id) => return Ok(log_id),
                // No other voter responds. With `force`, the leader removes itself below.
                None if removal.force => {}
                None => return Err(self.no_majority_error(ClusterError::NoQuorum).await),
            }
        }

        let change = ChangeMembers::RemoveVoters(ids);
        let log_id = self.change(guard, change, FormerVoters::Leave).await?;
        self.dismiss(&member).await;
        log_if_two_voters(&voters);
        Ok(log_id)
    }

    /// Requests that a removed member stop serving. If the member confirms, records that it has
    /// stopped.
    async fn dismiss(&self, member: &MemberView) {
        if self.recovery.notify_of_removal(member).await {
            self.records.confirm_if_stopped(member.id).await;
        }
    }
}
