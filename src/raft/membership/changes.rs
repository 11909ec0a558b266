//! Admits, promotes and removes cluster members. The leader makes all of these changes.
//!
//! A change also needs a majority of the new voters. Without one, it can be neither completed nor
//! undone. The leader therefore queries the new voters before it writes anything
//! (`super::majority`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keswick_base::limits::{FORWARD_RETRY_PAUSE, MEMBERSHIP_TIMEOUT};
use keswick_base::tasks::task;
use keswick_crypto::at_rest::RootKeyId;
use keswick_state_machine::{KeyLocation, MinimumRelease};
use keswick_storage::{LogId, Member, NodeId};
use openraft::ChangeMembers;
use openraft::error::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::election::leadership_loss::until_leadership_lost;
use crate::error::ClusterError;
use crate::limits::{DESCRIBE_TIMEOUT, PROPOSE_TIMEOUT};
use crate::members::survey::MemberObjection;
use crate::membership::Membership;
use crate::membership::majority::VoterChange;
use crate::membership::wildcard_addresses::check_address;
use crate::membership::writes::{after_joining, as_write};
use crate::peers::{NodeDescription, NodeRef, PeerClient};
use crate::requests::barrier::until_applied;
use crate::requests::retry;
use crate::view::MemberView;

/// Lock that the leader holds while it changes the membership.
type MembershipGuard = OwnedMutexGuard<()>;

/// Reason why a membership change failed. The messages are written for the operator.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MembershipError {
    /// The cluster is unavailable.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// There is no such member.
    #[error("{0}")]
    NoSuchMember(String),
    /// The current membership, or the state of the affected node, doesn't allow the change.
    #[error("{0}")]
    Conflict(String),
    /// The affected node, or a majority of the voters, doesn't respond.
    #[error("{0}")]
    Unreachable(String),
}

impl From<MemberObjection> for MembershipError {
    fn from(objection: MemberObjection) -> Self {
        Self::Conflict(objection.to_string())
    }
}

/// Request to remove a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RemovalRequest {
    pub(crate) name: String,
    /// If set, the member is removed only if it has this ID. Another node may have taken over the
    /// name.
    pub(crate) id: Option<NodeId>,
    /// Whether to remove the member even if no majority of the remaining voters is available, or if
    /// a member has a [`MemberObjection`].
    pub(crate) force: bool,
}

/// What happens to the members that lose their vote in a membership change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FormerVoters {
    BecomeLearners,
    Leave,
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
            None => self.admit_as_leader(name, address, as_voter).await?,
            Some((id, mut member)) => {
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
            None => self.promote_as_leader(name, force).await?,
            Some((id, member)) => {
                let leader = NodeRef::new(id, &member);
                as_write(self.dialer.promote(leader, name, force, MEMBERSHIP_TIMEOUT)).await?
            }
        };

        self.until_applied_locally(log_id).await;
        Ok(())
    }

    /// Removes the member named `name`, whether or not it is running. `force` skips the checks that
    /// a majority of the remaining voters is available, and that no member has a
    /// [`MemberObjection`].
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

    pub(super) async fn request_removal(
        &self,
        removal: &RemovalRequest,
    ) -> Result<(), MembershipError> {
        let log_id = match self.leader_for_changes().await? {
            None => self.remove_as_leader(removal).await?,
            Some((id, member)) => {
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

    /// Returns the leader, or `None` if this node is the leader. Waits for an election in progress.
    pub(super) async fn leader_for_changes(
        &self,
    ) -> Result<Option<(NodeId, Member)>, MembershipError> {
        self.local.check_disk()?;

        let began = Instant::now();
        loop {
            let view = self.local.view();
            match &view.leader {
                Some((id, _)) if *id == view.node_id => return Ok(None),
                Some(leader) => return Ok(Some(leader.clone())),
                None if !view.is_member() => return Err(ClusterError::NotMember.into()),
                None if began.elapsed() > PROPOSE_TIMEOUT || self.has_lost_quorum(began).await => {
                    return Err(self.no_majority_error(ClusterError::NoLeader).await);
                }
                None => retry::until_view_changes(&self.local.view, FORWARD_RETRY_PAUSE).await,
            }
        }
    }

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
        let described = self.describe_joining_node(name, address).await?;
        let can_join = described.can_join(self.local.with_state(|state| state.cluster_id()));
        let member = Member {
            cluster_address: address.to_owned(),
            ..described.member
        };
        let id = described.id;
        let view = self.local.view();

        // A new member must also be able to dial the current members.
        let others = view.members.iter().filter(|_| view.member(name).is_none());
        for member in others.map(|known| &known.member).chain([&member]) {
            check_address(&member.name, &member.cluster_address)
                .map_err(|error| MembershipError::Conflict(error.to_string()))?;
        }

        match view.member(name) {
            // The node is already a member: it has moved, or an interrupted admission is being
            // resumed.
            Some(known) if known.id == id && known.member != member => {
                self.readdress(id, member.clone()).await?;
            }
            Some(known) if known.id == id && known.is_voter && !as_voter => {
                return Err(MembershipError::Conflict(format!(
                    "'{name}' is a voter, and stays one; 'kes cluster demote' makes it a learner"
                )));
            }
            Some(known) if known.id == id => {}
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
            None if as_voter => self.check_root_keys(name, &described.root_keys)?,
            None => {}
        }

        let mut log_id = as_write(self.add_learner(id, member.clone())).await?;
        self.records
            .record_new_member(id, &member, described.settings, &described.site)
            .await;
        if as_voter {
            log_id = self.make_voter(id, false).await.map_err(after_joining)?;
        }

        Ok(log_id)
    }

    /// Queries the node at `address`, and checks its name, its release and its keystore.
    pub(super) async fn describe_joining_node(
        &self,
        name: &str,
        address: &str,
    ) -> Result<NodeDescription, MembershipError> {
        let described = self
            .dialer
            .describe(address, DESCRIBE_TIMEOUT)
            .await
            .map_err(|error| unreachable_at(address, error))?;
        if described.member.name != name {
            let found = described.member.name;
            return Err(MembershipError::Conflict(format!(
                "the node at {address} is named '{found}', expected '{name}'"
            )));
        }

        self.check_level(&described)?;
        let is_migrating = self
            .local
            .with_state(|state| matches!(state.key_location(), KeyLocation::Migrating(_)));
        if is_migrating && !described.can_migrate {
            return Err(MembershipError::Conflict(format!(
                "keys are being migrated, and '{name}' is not configured for that; add the \
                 `keystore` there, set `cluster.migrate: true`, reload it, and try again"
            )));
        }

        Ok(described)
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
        let described = self.dialer.describe(cluster_address, DESCRIBE_TIMEOUT);
        match described.await {
            Ok(described) => self.check_root_keys(name, &described.root_keys),
            Err(_) => Ok(()),
        }
    }

    /// Checks that a node has all of the cluster's root keys. A voter that lacks one would count
    /// towards the majority, but couldn't decrypt records. An empty `known` list is accepted,
    /// because older releases don't report their keys.
    pub(super) fn check_root_keys(
        &self,
        name: &str,
        known: &[RootKeyId],
    ) -> Result<(), MembershipError> {
        let is_missing = |id: &RootKeyId| !known.is_empty() && !known.contains(id);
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
    fn check_level(&self, described: &NodeDescription) -> Result<(), MembershipError> {
        let level = self.local.with_state(|state| state.level());
        if described.support.level >= level {
            return Ok(());
        }

        let required =
            MinimumRelease::of(level).map_or_else(String::new, |needed| needed.to_string());
        let version = match described.version.as_str() {
            "" => "an older release",
            version => version,
        };
        Err(MembershipError::Conflict(format!(
            "'{}' runs {version}, but the cluster has feature level {level}; update the node to \
             {required} first",
            described.member.name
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

        let turn = self.lock_membership().await?;
        let moved = ChangeMembers::SetNodes(BTreeMap::from([(id, member)]));
        self.change(turn, moved, FormerVoters::BecomeLearners).await
    }

    async fn add_learner(&self, id: NodeId, member: Member) -> Result<LogId, MembershipError> {
        self.check_own_membership()?;

        // The last argument makes openraft wait until the learner has caught up.
        let added = self.local.raft.add_learner(id, member, true);
        let added = tokio::select! {
            biased;
            added = tokio::time::timeout(MEMBERSHIP_TIMEOUT, added) => added,
            () = until_leadership_lost(self.local.raft.metrics()) => {
                return Err(self.no_majority_error(ClusterError::NotLeader).await);
            }
        };

        match added {
            Ok(Ok(response)) => Ok(response.log_id),
            Ok(Err(error)) => Err(membership_error(error)),
            Err(_elapsed) => Err(ClusterError::TimedOut.into()),
        }
    }

    async fn make_voter(&self, id: NodeId, force: bool) -> Result<LogId, MembershipError> {
        let turn = self.lock_membership().await?;
        let mut voters = self.voters();
        let is_news = voters.insert(id);
        if is_news && !force {
            self.ensure_root_keys(id).await?;
            let wanted = VoterChange::Voter(id);
            self.check_majority(&voters, wanted).await?;
        }

        let added = ChangeMembers::AddVoterIds(BTreeSet::from([id]));
        let log_id = self
            .change(turn, added, FormerVoters::BecomeLearners)
            .await?;
        if is_news {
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
        let turn = self.lock_membership().await?;
        let name = &removal.name;
        let member = self.member(name)?;
        if removal.id.is_some_and(|id| id != member.id) {
            return Err(MembershipError::NoSuchMember(format!(
                "this node is no longer a member: member '{name}' is another node"
            )));
        }

        if !removal.force {
            self.recovery.check_objections().await?;
        }

        self.announce_removal(member.id).await?;
        let ids = BTreeSet::from([member.id]);
        let mut voters = self.voters();
        if !voters.remove(&member.id) {
            let removed = ChangeMembers::RemoveNodes(ids);
            let log_id = self.change(turn, removed, FormerVoters::Leave).await?;
            self.dismiss(&member).await;
            return Ok(log_id);
        }

        if voters.is_empty() {
            return Err(last_voter_error());
        }
        if !removal.force {
            self.check_majority(&voters, VoterChange::Without(name))
                .await?;
        }

        if member.id == self.local.storage.node_id() {
            match self.transfer_to_one_of(&voters).await? {
                Some((id, leader)) => {
                    let removal = RemovalRequest {
                        id: Some(member.id),
                        ..removal.clone()
                    };
                    let leader = NodeRef::new(id, &leader);
                    return as_write(self.dialer.remove(leader, &removal, MEMBERSHIP_TIMEOUT))
                        .await;
                }
                None if removal.force => {}
                None => return Err(self.no_majority_error(ClusterError::NoQuorum).await),
            }
        }

        let removed = ChangeMembers::RemoveVoters(ids);
        let log_id = self.change(turn, removed, FormerVoters::Leave).await?;
        self.dismiss(&member).await;
        log_if_two_voters(&voters);
        Ok(log_id)
    }

    /// Makes a member that was just removed stop serving, and records it if the member confirms
    /// that.
    async fn dismiss(&self, member: &MemberView) {
        if self.recovery.notify_of_removal(member).await {
            self.records.confirm_if_stopped(member.id).await;
        }
    }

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
        let turn = Arc::clone(&self.change_lock).lock_owned();
        match tokio::time::timeout(PROPOSE_TIMEOUT, turn).await {
            Ok(turn) if self.voters().contains(&self.local.storage.node_id()) => Ok(turn),
            Ok(_) => Err(ClusterError::NotLeader.into()),
            Err(_elapsed) => Err(self
                .change_timeout_error("an earlier membership change")
                .await),
        }
    }

    /// Returns `NotLeader` if this node has removed itself. It leads until openraft's next tick,
    /// and a membership change before that tick fails an assertion in openraft.
    fn check_own_membership(&self) -> Result<(), ClusterError> {
        let metrics = self.local.raft.metrics();
        let metrics = metrics.borrow();
        metrics
            .membership_config
            .membership()
            .get_node(&metrics.id)
            .map(drop)
            .ok_or(ClusterError::NotLeader)
    }

    pub(crate) async fn change(
        &self,
        turn: MembershipGuard,
        change: ChangeMembers<NodeId, Member>,
        former_voters: FormerVoters,
    ) -> Result<LogId, MembershipError> {
        self.check_own_membership()?;

        let keeps_removed = former_voters == FormerVoters::BecomeLearners;
        let raft = self.local.raft.clone();
        // Spawn a task, so that the change completes even if the caller is cancelled. A
        // half-finished change would leave the cluster needing majorities of both the old and the
        // new voters.
        let changed = task::spawn(async move {
            let _turn = turn;
            let deposed = async {
                until_leadership_lost(raft.metrics()).await;
                // A leader that removes itself also loses leadership, so give the change time to
                // return.
                tokio::time::sleep(PROPOSE_TIMEOUT).await;
            };
            tokio::select! {
                biased;
                changed = raft.change_membership(change, keeps_removed) => {
                    changed.map_err(membership_error)
                }
                () = deposed => Err(ClusterError::TimedOut.into()),
            }
        });

        as_write(async {
            match tokio::time::timeout(MEMBERSHIP_TIMEOUT, changed).await {
                Ok(Ok(answer)) => answer.map(|response| response.log_id),
                Ok(Err(aborted)) => Err(ClusterError::task_failed(aborted).into()),
                Err(_elapsed) => Err(self.change_timeout_error("this membership change").await),
            }
        })
        .await
    }

    /// Builds the error for a membership change that timed out, naming the voters that don't
    /// respond.
    async fn change_timeout_error(&self, what: &str) -> MembershipError {
        let silent = self.unresponsive_voters().await;
        if silent.is_empty() {
            return ClusterError::TimedOut.into();
        }

        MembershipError::Conflict(format!(
            "{what} is still in progress, and completes once enough voters are available; start \
             {silent}"
        ))
    }
}

fn membership_error(error: RaftError<NodeId, ClientWriteError<NodeId, Member>>) -> MembershipError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => ClusterError::NotLeader.into(),
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => match error {
            ChangeMembershipError::EmptyMembership(_) => last_voter_error(),
            other => MembershipError::Conflict(other.to_string()),
        },
        RaftError::Fatal(error) => ClusterError::raft_stopped(error).into(),
    }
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

/// Logs if there are exactly two voters. Such a cluster is less available than a single node,
/// because both voters must be running. This is no warning, because every cluster that grows from
/// one node passes this state.
fn log_if_two_voters(voters: &BTreeSet<NodeId>) {
    if voters.len() == 2 {
        tracing::info!(
            "the cluster has two voters now: while one of them is unreachable, nothing can be \
             changed, and one that is lost cannot be removed; add a third with `kes cluster add` \
             or `join`, or remove one with `kes cluster remove` while both are running"
        );
    }
}

fn last_voter_error() -> MembershipError {
    MembershipError::Conflict("cannot remove the last voting member".to_owned())
}
