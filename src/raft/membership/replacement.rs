//! Replaces a member that has lost its disk with the empty node at its address.
//!
//! The node ID is stored on the disk, so the new node has the member's name, but another ID. The
//! former member is removed, and the new node is admitted with the same role: voter or learner.
//!
//! The removal also erases the former member's role. The role is therefore first written to the
//! replicated state under the ID of the new node. If the replacement is interrupted, a repeated
//! command finds the role there.

use keswick_state_machine::{SiteChange, State};

use crate::error::MembershipError;
use crate::membership::Membership;
use crate::messages::{NodeDescription, RemovalRequest};
use crate::view::MemberView;

impl Membership {
    /// Replaces the member `name`, or finishes its replacement. Changes nothing if the member has
    /// its data.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if no suitable empty node runs at the member's address, or if the
    /// removal or the admission fails.
    pub async fn replace(&self, name: &str) -> Result<(), MembershipError> {
        // Wait for a leader and catch up with it, so that the steps below see the current members.
        self.leader_for_changes().await?;
        self.reads.read_barrier().await?;

        // The member is missing if an interrupted replacement has already removed it.
        let member = self.member(name);
        let address = match &member {
            Ok(existing) => existing.member.cluster_address.clone(),
            Err(_) => self.former_address(name)?,
        };
        let node = self.describe_joining_node(name, &address).await?;

        let state = self.local.state();
        let is_announced_voter = |id| state.sites().future_voters.contains(&id);
        // Take the role of the member, which may itself be a learner that awaits its promotion. If
        // the member is already removed, take the role that was announced for the new node.
        let as_voter = match &member {
            Ok(existing) => existing.is_voter || is_announced_voter(existing.id),
            Err(_) => is_announced_voter(node.id) || self.votes_by_default(&node, &state),
        };

        // A member with the ID of the running node has its data, and must not be removed.
        if let Some(predecessor) = member.ok().filter(|existing| existing.id != node.id) {
            self.check_successor(&predecessor, &node, &state)?;

            let role = if as_voter {
                SiteChange::AnnouncePromotion(node.id)
            } else {
                SiteChange::AnnounceDemotion(node.id)
            };
            self.records.request_site_change(role).await?;

            let removal = RemovalRequest {
                name: name.to_owned(),
                id: Some(predecessor.id),
                force: false,
            };
            self.request_removal(&removal).await?;
        }

        self.admit(name, &address, as_voter).await
    }

    /// Returns the last known address of `name`, which is not a member anymore. The replicated
    /// record of a member outlasts its removal for a while. Without a record, the address comes
    /// from the initial members in the configuration.
    fn former_address(&self, name: &str) -> Result<String, MembershipError> {
        let state = self.local.state();
        let recorded = state
            .member_records()
            .map(|record| (&record.name, &record.address));
        let founders = self
            .local
            .settings()
            .founders
            .iter()
            .map(|(name, address)| (name, address));
        let mut addresses = recorded.chain(founders);

        match addresses.find(|(other, _)| *other == name) {
            Some((_, address)) => Ok(address.clone()),
            None => Err(MembershipError::NoSuchMember(format!(
                "member '{name}' not found; add a new node with 'kes cluster add' or 'join'"
            ))),
        }
    }

    /// Returns whether `node` becomes a voter although no promotion was announced for it. It does
    /// unless it was announced as a learner, or all voters are at other sites. A voter without a
    /// site matches every site.
    fn votes_by_default(&self, node: &NodeDescription, state: &State) -> bool {
        let sites = state.sites();
        let is_at_same_site = |voter| {
            sites
                .labels
                .get(voter)
                .is_none_or(|site| *site == node.site)
        };
        !sites.demoted.contains(&node.id) && self.voters().iter().any(is_at_same_site)
    }

    /// Checks that `node` can take the place of `predecessor`.
    fn check_successor(
        &self,
        predecessor: &MemberView,
        node: &NodeDescription,
        state: &State,
    ) -> Result<(), MembershipError> {
        let name = &predecessor.member.name;
        if !node.can_join(state.cluster_id()) {
            return Err(MembershipError::Conflict(format!(
                "the data directory of '{name}' is not empty, and belongs to another node; check \
                 that the right volume is mounted"
            )));
        }

        let site = state.sites().labels.get(&predecessor.id);
        if let Some(site) = site.filter(|site| **site != node.site) {
            return Err(MembershipError::Conflict(format!(
                "'{name}' belongs to site '{site}'; set `cluster.site` on the new node, and \
                 restart it"
            )));
        }

        self.check_root_keys(name, &node.root_keys)
    }
}
