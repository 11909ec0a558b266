//! Cluster status and administrative operations, independent of the API that exposes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use keswick_base::absence::Absence;
use keswick_base::clock::Timestamp;
use keswick_base::effects;
use keswick_base::limits::LAG_ENTRIES_MAX;
use keswick_base::phase::Phase;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_crypto::at_rest::{ClusterId, Epoch, FIRST_EPOCH, RootKey, RootKeyId};
use keswick_keystore::StoreError;
use keswick_keystore::migration::CopyState;
use keswick_raft::{
    ClusterError, ClusterView, FeatureLevelStatus, MembershipError, OtherCopies, RaftHandle,
    ReportedMemberStatus,
};
use keswick_state_machine::level::Level;
use keswick_state_machine::{KeyLocation, RecordCounts, Sites, State};
use keswick_storage::NodeId;
use keswick_telemetry::metrics::{ClusterStats, SnapshotStats};
use keswick_telemetry::request::with_current_request;
use keswick_wire::cluster::SiteLag;
use keswick_wire::diagnosis::{FormerData, ScheduledSnapshots};
use keswick_wire::released_texts::DIRECTORY_LOST;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::external::shared_keystore::SharedKeyStore;
use crate::full_disks::MemberDisks;
use crate::keys::import::check_accepts_keys;
use crate::keys::keystore::{KeyLifecycleSettings, RaftKeyStore};
use crate::keys::limit::key_limit_warning;
use crate::keys::memory::memory_shortage;
use crate::keys::versions::catch_up_to_level;
use crate::migration::MigrationProgress;
use crate::root_key::availability::RootKeyAvailability;
use crate::root_key::rotation::{RootRotationResult, RotationError, rotate};
use crate::root_key::seals::RecordSealer;
use crate::secrets::{SecretStore, secret_limit_warning};
use crate::snapshot::coverage::BackupCoverage;
use crate::snapshot::restore::RestoreCoordinator;
use crate::snapshot::save::SnapshotSaver;

/// Handle for administering the cluster. Clones share their state.
#[derive(Clone)]
pub struct ClusterAdmin {
    raft: RaftHandle,
    seals: Arc<RecordSealer>,
    runtime: Handle,
    /// Allows one root key rotation at a time.
    rotation: Arc<Semaphore>,
    kept: Arc<RootKeyAvailability>,
    backups: SnapshotSaver,
    scheduled: Published<Option<ScheduledSnapshots>>,
    pub(crate) former_data: Published<FormerData>,
    restores: RestoreCoordinator,
    secrets: SecretStore,
    migration: Arc<MigrationProgress>,
    external: Published<Option<Arc<SharedKeyStore>>>,
}

/// Overall health of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    /// A quorum is reachable, and no member lags far behind.
    Healthy,
    /// A quorum is reachable, but some member is unreachable, lags far behind, can't serve keys or
    /// reports an error.
    Degraded,
    /// A member's disk is nearly full. If that member is the leader, the cluster can't accept
    /// writes.
    DiskFull,
    /// Too few members are reachable to form a quorum.
    NoQuorum,
    /// This node belongs to no cluster.
    NotAMember,
    /// A snapshot file is being restored.
    Restoring,
}

/// Status of the cluster as this node sees it.
#[derive(Clone, Debug)]
pub struct ClusterStatusView {
    /// ID of the cluster, or `None` until the cluster is bootstrapped.
    pub cluster_id: Option<ClusterId>,
    /// Name of this node.
    pub node: String,
    /// Overall health of the cluster.
    pub health: Health,
    /// Cluster members, with their roles and Raft log indices.
    pub view: Arc<ClusterView>,
    /// Number of stored keys, policies and other records.
    pub counts: RecordCounts,
    /// Number of KV secrets among the keys.
    pub secrets: usize,
    /// Where the keys are stored: in the cluster, in an external keystore, or in both during a
    /// migration.
    pub place: KeyLocation,
    /// Key copying progress, if this node is copying keys for a migration.
    pub copying: Option<CopyState>,
    /// Epoch and ID of the current root key, and whether an older root key is still in use.
    pub root: Option<(Epoch, RootKeyId, bool)>,
    /// Error message if a root key has been lost, which would prevent this node from restarting.
    pub root_problem: Option<String>,
    /// Names of the members whose disks may still hold purged keys, or records encrypted with an
    /// older root key.
    pub old_records: Vec<String>,
    /// Hours within which the members begin to erase deleted and expired keys from their disks.
    pub erasure_in_hours: Option<u8>,
    /// A log index that covers all changes acknowledged before the status was requested. `None` if
    /// this node could not catch up with a quorum.
    pub read_index: Option<u64>,
    /// Names of the removed members that may still serve clients.
    pub former_members: Vec<String>,
    /// The other members that responded.
    pub reachable: Vec<ReportedMemberStatus>,
    /// The members that didn't respond, each with the reason.
    pub unreachable: Vec<(NodeId, Absence)>,
    /// Whether the disk of this node is nearly full.
    pub is_disk_full: bool,
    /// Whether this node rejects the leader, because it has committed log entries that the leader
    /// lacks.
    pub rejects_leader: bool,
    /// Paths at which the node has copies of keys that an erasure doesn't delete.
    pub other_copies: OtherCopies,
    /// This node's phase, which indicates whether it can serve keys. `None` if not yet known.
    pub phase: Option<Phase>,
    /// The cluster's feature level, which determines the data formats it may write.
    pub level: FeatureLevelStatus,
    /// Error message if key creation is blocked until an operator intervenes (see
    /// [`ClusterAdmin::problem`]), or if the settings of the members differ.
    pub problem: Option<String>,
    /// Whether this node's data directory was deleted or moved.
    pub is_directory_lost: bool,
    /// Names of the essential keys, each with whether its mark has ended.
    pub essential_keys: Vec<(String, bool)>,
    /// The sites of the members, and the takeover if there is one.
    pub sites: Sites,
    /// How far each other site is behind this node.
    pub site_lags: BTreeMap<String, SiteLag>,
    /// Time up to which this node has all changes, if it has a site and has lost the quorum.
    pub complete_as_of: Option<Timestamp>,
}

impl ClusterAdmin {
    /// Checks that the cluster has at least the feature level `level`.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unsupported`] with advice, if the level is lower. Other errors if this node
    /// can't catch up.
    pub async fn require_level(&self, level: Level) -> Result<(), StoreError> {
        catch_up_to_level(&self.raft, level).await
    }

    /// Checks that the cluster would store a new key now. Changes no key.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the cluster is full, or can't commit changes.
    pub async fn check_accepts_keys(&self) -> Result<(), StoreError> {
        check_accepts_keys(&self.raft).await
    }

    /// Creates an admin handle for the cluster. Long-running operations are spawned on `runtime`.
    ///
    /// `migration` tracks the key copying task, and `kept` tracks whether the root keys are still
    /// available. `external` is the external keystore, which either holds the keys or is a possible
    /// migration target.
    pub fn new(
        raft: RaftHandle,
        seals: Arc<RecordSealer>,
        kept: Arc<RootKeyAvailability>,
        migration: Arc<MigrationProgress>,
        external: Published<Option<Arc<SharedKeyStore>>>,
        runtime: Handle,
    ) -> Self {
        let backups = SnapshotSaver::new(
            raft.clone(),
            Arc::clone(&seals),
            Arc::clone(&kept),
            runtime.clone(),
        );

        let rules = KeyLifecycleSettings {
            deleted_for: raft.local().settings().keep_deleted_hours,
            rotate_every: 0,
        };
        let records = RaftKeyStore::new(raft.clone(), Arc::clone(&seals)).with_rules(rules);

        Self {
            secrets: SecretStore(records),
            backups,
            scheduled: Published::new(None),
            former_data: Published::new(FormerData::default()),
            kept,
            restores: RestoreCoordinator::new(raft.clone(), Arc::clone(&seals), runtime.clone()),
            raft,
            seals,
            runtime,
            rotation: Arc::new(Semaphore::new(1)),
            migration,
            external,
        }
    }

    /// Makes the results of the [`SnapshotScheduler`](crate::SnapshotScheduler) and of `coverage`
    /// part of the metrics and reports.
    pub fn with_scheduled_snapshots(
        mut self,
        scheduled: Published<Option<ScheduledSnapshots>>,
        coverage: BackupCoverage,
    ) -> Self {
        self.backups.coverage = coverage;
        Self { scheduled, ..self }
    }

    /// Makes the comparisons of this node's former data part of its reports.
    #[must_use]
    pub fn with_former_data(self, former_data: Published<FormerData>) -> Self {
        Self {
            former_data,
            ..self
        }
    }

    /// Returns the state of the scheduled snapshots, or `None` if this node has no schedule.
    pub(crate) fn scheduled_snapshots(&self) -> Option<ScheduledSnapshots> {
        Option::clone(&self.scheduled.load())
    }

    /// Returns the cluster metrics of this node. Never blocks.
    pub fn metrics(&self) -> ClusterStats {
        ClusterStats {
            has_root_keys: self.kept.problem().is_none()
                && self.kept.join_secret_problem().is_none(),
            backups: self.scheduled_snapshots().map(|known| SnapshotStats {
                age: known.age(Timestamp::now().seconds),
                interval: known.interval,
                is_failing: known.error.is_some(),
            }),
            ..self.raft.metrics()
        }
    }

    pub(crate) fn raft(&self) -> &RaftHandle {
        &self.raft
    }

    /// Returns the external keystore of this node, if one is configured.
    pub(crate) fn external(&self) -> Option<Arc<SharedKeyStore>> {
        (*self.external.load_full()).clone()
    }

    /// Returns this node's key migration progress.
    pub(crate) fn migration_progress(&self) -> &MigrationProgress {
        &self.migration
    }

    pub(crate) fn root_key_availability(&self) -> &RootKeyAvailability {
        &self.kept
    }

    pub(crate) fn seals(&self) -> &RecordSealer {
        &self.seals
    }

    /// Returns the name of this node and its view of the cluster, without contacting other nodes.
    pub fn own_view(&self) -> (&str, Arc<ClusterView>) {
        (&self.raft.local().settings().name, self.raft.local().view())
    }

    /// Returns the ID of the cluster, or `None` if the cluster is not bootstrapped or its keys are
    /// in an external keystore, which other clusters may use too.
    ///
    /// Hot path.
    pub fn id_as_key_holder(&self) -> Option<ClusterId> {
        self.raft
            .local()
            .with_state(|state| state.cluster_id().filter(|_| !state.keys_elsewhere()))
    }

    /// Returns the IDs of the root keys that this node needs in order to start: its own, and those
    /// that its unseal services need.
    pub fn required_root_keys(&self) -> Vec<RootKeyId> {
        let keyring = self.seals.keyring();
        let own = keyring.keys().iter().map(RootKey::id);
        own.chain(self.kept.required_by_services()).collect()
    }

    /// Returns what to do about a lost data directory, or `None` if this node has its directory.
    pub fn directory_problem(&self) -> Option<String> {
        self.raft
            .local()
            .is_directory_lost()
            .then(|| DIRECTORY_LOST.to_owned())
    }

    /// Returns an error message if key creation is blocked until an operator intervenes. This
    /// happens when a second cluster with the same ID is detected, and after a takeover.
    pub fn problem(&self) -> Option<String> {
        self.raft
            .recovery()
            .duplicate_cluster_error()
            .map(|duplicate| duplicate.to_string())
            .or_else(|| self.takeover_problem())
    }

    /// Returns the cluster's own keystore, in order to mark essential keys.
    pub fn keystore(&self) -> RaftKeyStore {
        RaftKeyStore::new(self.raft.clone(), Arc::clone(&self.seals))
    }

    /// Returns the handle that reads and changes KV secrets.
    pub fn secrets(&self) -> &SecretStore {
        &self.secrets
    }

    /// Returns the handle that creates snapshot files.
    pub fn backups(&self) -> &SnapshotSaver {
        &self.backups
    }

    /// Returns the handle that restores snapshot files.
    pub fn restores(&self) -> &RestoreCoordinator {
        &self.restores
    }

    /// Returns the status of the cluster as this node sees it. Contacts the other members to check
    /// for a quorum.
    pub async fn overview(&self) -> ClusterStatusView {
        // Read the index at once, because a silent member delays the other results.
        let read_index = async {
            self.raft
                .reads()
                .read_barrier()
                .await
                .map(|()| self.raft.local().applied_index())
        };
        let (quorum, (reachable, unreachable), level) = futures_util::future::join3(
            read_index,
            self.raft.members().member_reports(),
            self.raft.levels().level_view(),
        )
        .await;

        let view = self.raft.local().view();
        let is_disk_full = self.raft.local().is_disk_full();
        let is_anybody_gone = reachable.len() + 1 < view.members.len();

        let phase = self.raft.phase();
        let own_phase = phase.map_or("", Phase::as_str);
        let mut phases = reachable.iter().map(|member| member.phase.as_str());
        let can_anybody_not = !can_serve(own_phase) || !phases.all(can_serve);

        let disks = MemberDisks::new(&view, &reachable, own_phase, is_disk_full);
        let stopped_reads = disks.stopped_reads();

        let state = self.raft.local().state();
        let root = state.current_root().map(|root| {
            let is_rotating = state.roots().len() > 1;
            (root.epoch, RootKeyId(root.key_id), is_rotating)
        });
        let is_restoring = state.restore_in_progress().is_some();

        let root_problem = self.kept.problem();
        let problem = self
            .directory_problem()
            .or_else(|| self.problem())
            .or_else(|| self.kept.join_secret_problem());

        let old_records = match state.current_root() {
            Some(root) => {
                let own = self.raft.old_records().clean_epoch();
                members_with_old_records(&view, &reachable, own, root.epoch, state.purge_count())
            }
            None => Vec::new(),
        };

        let health = match quorum {
            Err(ClusterError::NotMember) => Health::NotAMember,
            _ if !view.is_member() => Health::NotAMember,
            // A node with a full disk accepts no entries, so it can't catch up with the leader even
            // though there is a quorum.
            Err(_) if is_disk_full && view.leader.is_some() => Health::DiskFull,
            Err(_) if disks.block_commits() => Health::DiskFull,
            Err(_) => Health::NoQuorum,
            Ok(_) if disks.is_any_full() => Health::DiskFull,
            Ok(_) if is_restoring => Health::Restoring,
            Ok(_) if is_anybody_gone || can_anybody_not => Health::Degraded,
            Ok(_) if root_problem.is_some() || problem.is_some() => Health::Degraded,
            Ok(_) if is_any_member_lagging(&view) => Health::Degraded,
            Ok(_) => Health::Healthy,
        };

        let former = self.raft.local().serving_former_members();
        ClusterStatusView {
            cluster_id: state.cluster_id(),
            node: self.raft.local().settings().name.clone(),
            health,
            view,
            counts: state.counts(),
            secrets: state.secret_usage().count,
            place: state.key_location(),
            copying: self.migration.status(state.key_location()),
            root,
            root_problem,
            old_records,
            erasure_in_hours: state.hours_until_erasure(),
            read_index: quorum.ok(),
            former_members: former.into_iter().map(|record| record.name).collect(),
            reachable,
            unreachable,
            is_disk_full,
            rejects_leader: self.raft.recovery().conflicts_with_leader(),
            other_copies: self.raft.old_records().other_copies(),
            phase,
            level,
            essential_keys: state
                .essential_keys()
                .map(|(name, mark)| (name.to_owned(), mark.ended_by.is_some()))
                .collect(),
            is_directory_lost: self.raft.local().is_directory_lost(),
            sites: state.sites().clone(),
            site_lags: self.raft.members().site_lags(),
            complete_as_of: self.complete_as_of(),
            // Different settings don't make the cluster degraded, because they also occur during a
            // rolling restart.
            problem: problem
                .or(stopped_reads)
                .or_else(|| self.raft.bootstrapper().bootstrap_wait_reason())
                .or_else(|| self.raft.reads().read_deadline_warning())
                .or_else(|| self.raft.members().settings_difference())
                .or_else(|| memory_shortage(&self.raft))
                .or_else(|| key_limit_warning(state.counts().keys))
                .or_else(|| secret_limit_warning(&state)),
        }
    }

    /// Founds an empty cluster, even if `cluster.id` shows that there was a cluster before.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] unless all initial members respond and have no data.
    pub async fn bootstrap(&self) -> Result<(), MembershipError> {
        self.raft.bootstrapper().bootstrap().await
    }

    /// Adds the new node at `address` to the cluster, under the given `name`.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the change is rejected or cannot be committed.
    pub async fn join(
        &self,
        name: &str,
        address: &str,
        as_voter: bool,
    ) -> Result<(), MembershipError> {
        self.raft.membership().admit(name, address, as_voter).await
    }

    /// Replaces the member `name`, which has lost its disk, with the empty node at its address.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the change is rejected or cannot be committed.
    pub async fn replace(&self, name: &str) -> Result<(), MembershipError> {
        self.raft.membership().replace(name).await
    }

    /// Promotes the learner `name` to voter. With `force`, the learner may be unreachable.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the change is rejected or cannot be committed.
    pub async fn promote(&self, name: &str, force: bool) -> Result<(), MembershipError> {
        self.raft.membership().promote(name, force).await
    }

    /// Removes a member from the cluster. `force` allows the removal even if it leaves the cluster
    /// unable to commit changes.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the change is rejected or cannot be committed.
    pub async fn remove(&self, name: &str, force: bool) -> Result<(), MembershipError> {
        self.raft.membership().remove(name, force).await
    }

    /// Removes this node from its cluster. `force` allows this even if it leaves the cluster unable
    /// to commit changes.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] if the change is rejected or cannot be committed.
    pub async fn leave(&self, force: bool) -> Result<(), MembershipError> {
        self.raft.membership().leave(force).await
    }

    /// Returns the cluster's current feature level.
    ///
    /// # Errors
    ///
    /// [`MembershipError::Cluster`] if this node can't catch up with the leader.
    pub async fn feature_level(&self) -> Result<Level, MembershipError> {
        self.raft.levels().until_first_level().await?;
        self.raft.reads().read_barrier().await?;
        Ok(self.raft.local().with_state(State::level))
    }

    /// Raises the feature level to the highest one that all members support, and returns that
    /// level.
    ///
    /// # Errors
    ///
    /// [`MembershipError::Conflict`] if a member is unreachable, is outdated or objects.
    pub async fn raise_level(&self) -> Result<Level, MembershipError> {
        self.raft.levels().raise_level().await
    }

    /// Rotates to the root key that all members list first in their configuration. The rotation
    /// continues even if the caller is cancelled.
    ///
    /// Rotating back to a previously used root key requires `allow_former`.
    ///
    /// # Errors
    ///
    /// [`RotationError`] if the rotation cannot start or finish. An unfinished rotation can be
    /// retried.
    pub async fn rotate_root_key(
        &self,
        allow_former: bool,
    ) -> Result<RootRotationResult, RotationError> {
        let Ok(permit) = Arc::clone(&self.rotation).try_acquire_owned() else {
            return Err(RotationError::Busy);
        };

        let raft = self.raft.clone();
        let seals = Arc::clone(&self.seals);
        let rotation = task::spawn_unsupervised_on(
            &self.runtime,
            with_current_request(effects::inherited(async move {
                let _permit = permit;
                rotate(&raft, &seals, allow_former).await
            })),
        );

        match rotation.await {
            Ok(rotated) => rotated,
            Err(aborted) => {
                let failed = ClusterError::task_failed(aborted);
                Err(RotationError::Propose(failed.into()))
            }
        }
    }

    /// Returns whether this node is running a rotation of the root key.
    pub(crate) fn runs_rotation(&self) -> bool {
        self.rotation.available_permits() == 0
    }
}

/// Returns the names of members whose disks may still hold purged keys, or data encrypted with a
/// root key older than `epoch`.
///
/// Each member reports the root key epoch up to which it has wiped its disk. `own` is this node's
/// value. Members that are unreachable or report no epoch are included in the result.
pub(crate) fn members_with_old_records(
    view: &ClusterView,
    reachable: &[ReportedMemberStatus],
    own: Epoch,
    epoch: Epoch,
    purges: u64,
) -> Vec<String> {
    if epoch == FIRST_EPOCH && purges == 0 {
        return Vec::new();
    }

    let is_clean = |id: NodeId| {
        let others = reachable.iter().find(|member| member.id == id);
        if id == view.node_id {
            own == epoch
        } else {
            others.and_then(|member| member.clean_epoch) == Some(epoch)
        }
    };
    view.members
        .iter()
        .filter(|member| !is_clean(member.id))
        .map(|member| member.member.name.clone())
        .collect()
}

/// Returns whether a member can serve keys, judging by the phase (readiness state) it reports. An
/// empty phase counts as ready.
fn can_serve(phase: &str) -> bool {
    phase.is_empty() || phase == Phase::Ready.as_str()
}

/// Returns whether this node is the leader and a member is far behind. Followers don't know the
/// progress of other members.
fn is_any_member_lagging(view: &ClusterView) -> bool {
    let is_behind = |matched: Option<u64>| {
        matched.is_some_and(|matched| matched.saturating_add(LAG_ENTRIES_MAX) < view.last_log_index)
    };
    view.is_leader()
        && view
            .members
            .iter()
            .any(|member| member.id != view.node_id && is_behind(member.matched))
}

#[cfg(test)]
mod tests {
    use keswick_raft::{MemberView, Role};
    use keswick_storage::Member;

    use super::*;

    #[test]
    fn members_that_do_not_confirm_the_epoch_may_have_old_records() {
        let member = |id: NodeId| MemberView {
            id,
            member: Member {
                name: format!("node{id}"),
                ..Member::default()
            },
            is_voter: true,
            matched: None,
        };
        let view = ClusterView {
            node_id: 1,
            role: Role::Follower,
            leader: None,
            term: 1,
            last_log_index: 9,
            applied_index: 9,
            members: (1..=5).map(member).collect(),
            failure: None,
        };
        let answer = |id, clean_epoch| ReportedMemberStatus {
            id,
            is_disk_full: false,
            applied: None,
            version: String::new(),
            phase: String::new(),
            level: 0,
            clean_epoch,
            rejects_leader: false,
            other_copies: OtherCopies::default(),
        };
        // Node 5 doesn't respond, and node 4 runs an older release.
        let reachable = [answer(2, Some(3)), answer(3, Some(2)), answer(4, None)];
        let named = |own, epoch| members_with_old_records(&view, &reachable, own, epoch, 0);
        assert_eq!(named(3, 3), ["node3", "node4", "node5"]);
        assert_eq!(named(0, 3), ["node1", "node3", "node4", "node5"]);
        assert_eq!(named(0, FIRST_EPOCH), Vec::<String>::new());
    }
}
