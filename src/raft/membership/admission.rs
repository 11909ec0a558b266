//! The leader's part of adding a member: checks the node, adds it as a learner, and makes it a
//! voter.

use std::collections::{BTreeMap, BTreeSet};

use keswick_base::limits::MEMBERSHIP_TIMEOUT;
use keswick_crypto::at_rest::RootKeyId;
use keswick_state_machine::{KeyLocation, MinimumRelease};
use keswick_storage::{LogId, Member, NodeId};
use openraft::ChangeMembers;

use crate::election::leadership_loss::{until_leadership_confirmed, until_leadership_lost};
use crate::error::{ClusterError, MembershipError};
use crate::limits::DESCRIBE_TIMEOUT;
use crate::membership::Membership;
use crate::membership::changes::{FormerVoters, log_if_two_voters, membership_error};
use crate::membership::majority::VoterChange;
use crate::membership::writes::{after_joining, as_write};
use crate::messages::NodeDescription;
use crate::settings::wildcard_addresses::check_address;

impl Membership {
    /// Adds the node at `address` as a learner and, with `as_voter`, makes it a voter once it has
    /// caught up. This node must be the leader.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the node is unreachable or unsuitable, or the change fails.
    pub(crate) async fn admit_as_leader(
        &self,
        name: &str,
        address: &str,
        as_voter: bool,
    ) -> Result<LogId, MembershipError> {
        let description = self.describe_joining_node(name, address).await?;
        // A node can join if its data directory is empty, or has only the remains of an earlier
        // attempt to join this cluster.
        let can_join = description.can_join(self.local.with_state(|state| state.cluster_id()));
        let member = Member {
            cluster_address: address.to_owned(),
            ..description.member
        };
        let id = description.id;
        let view = self.local.view();

        // The node and the current members must be able to dial each other. Skip the current
        // members if the node is already one of them, so that their addresses can be corrected one
        // by one.
        if view.member(name).is_none() {
            for existing in &view.members {
                check_dialable(&existing.member)?;
            }
        }
        check_dialable(&member)?;

        match view.member(name) {
            // The node is already a member, and has moved.
            Some(existing) if existing.id == id && existing.member != member => {
                self.readdress(id, member.clone()).await?;
            }
            Some(existing) if existing.id == id && existing.is_voter && !as_voter => {
                return Err(MembershipError::Conflict(format!(
                    "'{name}' is a voter, and stays one; 'kes cluster demote' makes it a learner"
                )));
            }
            // The node is already a member, and an interrupted admission is being resumed.
            Some(existing) if existing.id == id => {}
            Some(_) => {
                return Err(MembershipError::Conflict(format!(
                    "member '{name}' already exists; remove it first, or, if it has lost its disk, \
                     run 'kes cluster replace {name}'"
                )));
            }
            None if !can_join => {
                return Err(MembershipError::Conflict(format!(
                    "the node at {address} already belongs to a cluster: only nodes with an empty \
                     data directory can join"
                )));
            }
            // Check the root keys now, so that an unsuitable voter isn't left behind as a learner.
            None if as_voter => self.check_root_keys(name, &description.root_keys)?,
            None => {}
        }

        // `as_write` records the step as a write of the current request, so that the request counts
        // as partly done if the promotion is refused.
        let mut log_id = as_write(self.add_learner(id, member.clone())).await?;
        self.records
            .record_new_member(id, &member, description.settings, &description.site)
            .await;
        if as_voter {
            let force = false;
            log_id = self.make_voter(id, force).await.map_err(after_joining)?;
        }

        Ok(log_id)
    }

    /// Queries the node at `address`, and checks its name, its release and its keystore.
    pub(super) async fn describe_joining_node(
        &self,
        name: &str,
        address: &str,
    ) -> Result<NodeDescription, MembershipError> {
        let description = self
            .dialer
            .describe(address, DESCRIBE_TIMEOUT)
            .await
            .map_err(|error| unreachable_at(address, error))?;
        if description.member.name != name {
            let found = description.member.name;
            return Err(MembershipError::Conflict(format!(
                "the node at {address} is named '{found}', expected '{name}'"
            )));
        }

        self.check_level(&description)?;
        let is_migrating = self
            .local
            .with_state(|state| matches!(state.key_location(), KeyLocation::Migrating(_)));
        if is_migrating && !description.can_migrate {
            return Err(MembershipError::Conflict(format!(
                "keys are being migrated, and '{name}' is not configured for that; add the \
                 `keystore` there, set `cluster.migrate: true`, reload it, and try again"
            )));
        }

        Ok(description)
    }

    /// Checks that the learner `id` has all of the cluster's root keys (see
    /// [`Self::check_root_keys`]). Succeeds if the learner doesn't respond, because the majority
    /// check handles that case.
    async fn ensure_root_keys(&self, id: NodeId) -> Result<(), MembershipError> {
        let view = self.local.view();
        let Some(learner) = view.members.iter().find(|member| member.id == id) else {
            return Ok(());
        };

        let Member {
            name,
            cluster_address,
            ..
        } = &learner.member;
        match self
            .dialer
            .describe(cluster_address, DESCRIBE_TIMEOUT)
            .await
        {
            Ok(description) => self.check_root_keys(name, &description.root_keys),
            Err(_) => Ok(()),
        }
    }

    /// Checks that a node has all of the cluster's root keys. A voter that lacks one would count
    /// towards the majority, but couldn't decrypt records. The error names the newest missing key.
    pub(super) fn check_root_keys(
        &self,
        name: &str,
        node_keys: &[RootKeyId],
    ) -> Result<(), MembershipError> {
        let is_missing = |id: &RootKeyId| !node_keys.contains(id);
        let missing = self.local.with_state(|state| {
            state
                .roots()
                .iter()
                .map(|root| RootKeyId(root.key_id))
                .rfind(is_missing)
        });

        match missing {
            None => Ok(()),
            Some(id) => Err(MembershipError::Conflict(format!(
                "'{name}' lacks root key {id} of the cluster; add the key to `cluster.root_key` of \
                 that node"
            ))),
        }
    }

    /// Checks that a node supports the cluster's feature level. Otherwise it could neither serve
    /// keys nor contribute to a majority.
    fn check_level(&self, description: &NodeDescription) -> Result<(), MembershipError> {
        let level = self.local.with_state(|state| state.level());
        if description.support.level >= level {
            return Ok(());
        }

        let required =
            MinimumRelease::of(level).map_or_else(String::new, |needed| needed.to_string());
        let version = &description.version;
        Err(MembershipError::Conflict(format!(
            "'{}' runs {version}, but the cluster has feature level {level}; update the node to \
             {required} first",
            description.member.name
        )))
    }

    /// Changes a member's address. Another node at that address can't impersonate the member,
    /// because nodes prove their ID on every connection.
    async fn readdress(&self, id: NodeId, member: Member) -> Result<LogId, MembershipError> {
        tracing::info!(
            "changing the address of member '{}' to {}",
            member.name,
            member.cluster_address
        );

        let guard = self.lock_membership().await?;
        let change = ChangeMembers::SetNodes(BTreeMap::from([(id, member)]));
        self.change(guard, change, FormerVoters::BecomeLearners)
            .await
    }

    /// Adds the node `id` as a learner, and waits until it has caught up. Returns the ID of the log
    /// entry that has added it.
    async fn add_learner(&self, id: NodeId, member: Member) -> Result<LogId, MembershipError> {
        let raft = &self.local.raft;
        let guard = self.lock_membership().await?;
        let addition = async {
            until_leadership_confirmed(raft.metrics()).await;
            let added = raft.add_learner(id, member, /* blocking */ false).await;
            // Other changes need not wait for a slow learner.
            drop(guard);

            let log_id = added.map_err(membership_error)?.log_id;
            let (wait, lag_max) = (raft.wait(None), raft.config().replication_lag_threshold);
            // Ignore the error: the node was added, although it was removed again or Raft stops.
            let _ = wait.replication(id, Some(log_id.index), lag_max).await;
            Ok(log_id)
        };

        tokio::select! {
            biased;
            result = tokio::time::timeout(MEMBERSHIP_TIMEOUT, addition) => {
                result.unwrap_or(Err(ClusterError::TimedOut.into()))
            }
            () = until_leadership_lost(raft.metrics()) => {
                Err(self.no_majority_error(ClusterError::NotLeader).await)
            }
        }
    }

    /// Makes the member `id` a voter. `force` skips the checks of its root keys and of the
    /// majority.
    async fn make_voter(&self, id: NodeId, force: bool) -> Result<LogId, MembershipError> {
        let guard = self.lock_membership().await?;
        let mut voters = self.voters();
        let is_new_voter = voters.insert(id);
        if is_new_voter && !force {
            self.ensure_root_keys(id).await?;
            let voter_change = VoterChange::Voter(id);
            self.check_majority(&voters, voter_change).await?;
        }

        let change = ChangeMembers::AddVoterIds(BTreeSet::from([id]));
        let log_id = self
            .change(guard, change, FormerVoters::BecomeLearners)
            .await?;
        if is_new_voter {
            log_if_two_voters(&voters);
        }
        Ok(log_id)
    }

    /// Promotes the learner named `name` to a voter. This node must be the leader.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the learner is unknown or unavailable, or the change fails.
    pub(crate) async fn promote_as_leader(
        &self,
        name: &str,
        force: bool,
    ) -> Result<LogId, MembershipError> {
        let id = self.member(name)?.id;
        self.make_voter(id, force).await
    }
}

/// Checks that the address of `member` is not a wildcard such as `0.0.0.0`.
fn check_dialable(member: &Member) -> Result<(), MembershipError> {
    check_address(&member.name, &member.cluster_address)
        .map_err(|error| MembershipError::Conflict(error.to_string()))
}

/// Converts an error from calling the joining node, so that the message blames that node instead of
/// the leader.
fn unreachable_at(address: &str, error: ClusterError) -> MembershipError {
    match error {
        ClusterError::LeaderUnreachable(reason) => MembershipError::Unreachable(format!(
            "the node at {address} cannot be reached from the leader of the cluster: {reason}"
        )),
        ClusterError::TimedOut => MembershipError::Unreachable(format!(
            "the node at {address} is not responding to the leader of the cluster"
        )),
        other => other.into(),
    }
}
