//! Administrative operations on the cluster, independent of the API that exposes them.
//!
//! The [feature level](keswick_state_machine::Level) is raised only when all members support the
//! new level.

pub(crate) mod backup;
mod facts;
pub(crate) mod migration;
mod phase;
mod sites;
pub(crate) mod status;

use std::sync::Arc;

use keswick_base::clock::Timestamp;
use keswick_base::effects;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_crypto::at_rest::{ClusterId, RootKey, RootKeyId};
use keswick_keystore::StoreError;
use keswick_raft::{ClusterError, ClusterView, MembershipError, RaftHandle};
use keswick_state_machine::level::Level;
use keswick_telemetry::metrics::{ClusterStats, SnapshotStats};
use keswick_telemetry::request::with_current_request;
use keswick_wire::diagnosis::{FormerData, ScheduledSnapshots};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::error::{failed, unavailable};
use crate::external::shared_keystore::SharedKeyStore;
use crate::keys::import::{check_accepts_keys, check_may_import, removed_versions};
use crate::keys::keystore::{KeyLifecycleSettings, RaftKeyStore};
use crate::migration::MigrationProgress;
use crate::root_key::availability::RootKeyAvailability;
use crate::root_key::rotation::{RootRotationResult, RotationError, rotate};
use crate::root_key::seals::RecordSealer;
use crate::secrets::SecretStore;
use crate::snapshot::coverage::BackupCoverage;
use crate::snapshot::restore::RestoreCoordinator;
use crate::snapshot::save::SnapshotSaver;

/// Handle for administering the cluster. Clones share their state.
#[derive(Clone)]
pub struct ClusterAdmin {
    raft: RaftHandle,
    /// Encrypts and decrypts records with the [root keys](keswick_crypto::at_rest::RootKey).
    seals: Arc<RecordSealer>,
    runtime: Handle,
    /// Allows one root key rotation at a time.
    rotation: Arc<Semaphore>,
    availability: Arc<RootKeyAvailability>,
    backups: SnapshotSaver,
    /// State of the scheduled snapshots, or `None` if this node has no schedule.
    scheduled: Published<Option<ScheduledSnapshots>>,
    /// Result of comparing the data that this node had before it rejoined with the cluster's data.
    former_data: Published<FormerData>,
    restores: RestoreCoordinator,
    secrets: SecretStore,
    migration: Arc<MigrationProgress>,
    external: Published<Option<Arc<SharedKeyStore>>>,
}

impl ClusterAdmin {
    /// Checks that the key `name`, which doesn't exist, could be imported. Returns the number and
    /// the value of each version of the removed keys with that name.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the keys are elsewhere, or the cluster creates no keys at the moment.
    pub async fn check_import(&self, name: &str) -> Result<Vec<(u32, SecretBytes)>, StoreError> {
        let reads = self.raft.reads();
        reads.read_barrier().await.map_err(unavailable)?;
        self.raft.local().with_state(|state| {
            check_may_import(state, name)?;
            removed_versions(state, &self.seals, name).map_err(failed)
        })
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
    /// `migration` tracks the key copying task, and `availability` tracks whether the root keys are
    /// still available. `external` is the external keystore, which either holds the keys or is a
    /// possible migration target.
    pub fn new(
        raft: RaftHandle,
        seals: Arc<RecordSealer>,
        availability: Arc<RootKeyAvailability>,
        migration: Arc<MigrationProgress>,
        external: Published<Option<Arc<SharedKeyStore>>>,
        runtime: Handle,
    ) -> Self {
        let backups = SnapshotSaver::new(
            raft.clone(),
            Arc::clone(&seals),
            Arc::clone(&availability),
            runtime.clone(),
        );

        // Key-value (KV) secrets are stored as records of the cluster's keystore. Removed secrets
        // are kept as long as removed keys, but secrets are never rotated automatically (0).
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
            availability,
            restores: RestoreCoordinator::new(raft.clone(), Arc::clone(&seals), runtime.clone()),
            raft,
            seals,
            runtime,
            rotation: Arc::new(Semaphore::new(1)),
            migration,
            external,
        }
    }

    /// Makes the results of the [`SnapshotScheduler`](crate::SnapshotScheduler) part of the metrics
    /// and reports. `coverage` tracks which keys the latest snapshot files contain.
    pub fn with_scheduled_snapshots(
        mut self,
        scheduled: Published<Option<ScheduledSnapshots>>,
        coverage: BackupCoverage,
    ) -> Self {
        self.backups.coverage = coverage;
        Self { scheduled, ..self }
    }

    /// Makes this node report how the data that it had before it rejoined compares with the
    /// cluster's data.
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
            // The metric also covers the join secret, by which the nodes authenticate each other.
            has_root_keys: self.availability.problem().is_none()
                && self.availability.join_secret_problem().is_none(),
            backups: self.scheduled_snapshots().map(|snapshots| SnapshotStats {
                age: snapshots.age(Timestamp::now().seconds),
                interval: snapshots.interval,
                is_failing: snapshots.error.is_some(),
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
        &self.availability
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
    /// This is on the hot path of requests, so it must stay cheap.
    pub fn id_as_key_holder(&self) -> Option<ClusterId> {
        self.raft
            .local()
            .with_state(|state| state.cluster_id().filter(|_| !state.keys_elsewhere()))
    }

    /// Returns the IDs of the root keys that this node needs in order to start: its own, and those
    /// that its unseal services need. An unseal service decrypts the node's root key at each start.
    pub fn required_root_keys(&self) -> Vec<RootKeyId> {
        let keyring = self.seals.keyring();
        let own_ids = keyring.keys().iter().map(RootKey::id);
        own_ids
            .chain(self.availability.required_by_services())
            .collect()
    }

    /// Returns what to do about a lost data directory, or `None` if this node has its directory.
    pub fn directory_problem(&self) -> Option<String> {
        let problem = "the data directory was deleted or moved; do not restart this node, and see \
                       'A deleted data directory' in repair/recovery.md";
        self.is_directory_lost().then(|| problem.to_owned())
    }

    /// Returns whether this node's data directory was deleted or moved.
    pub fn is_directory_lost(&self) -> bool {
        self.raft.local().is_directory_lost()
    }

    /// Returns what this node waits for, if the cluster's feature level is too low to serve
    /// clients.
    ///
    /// This is on the hot path of requests, so it must stay cheap.
    pub fn upgrade_wait_reason(&self) -> Option<String> {
        self.raft.levels().upgrade_wait_reason()
    }

    /// Returns an error message if key creation is blocked until an operator intervenes. This
    /// happens when a second cluster with the same ID is detected. It also happens after a
    /// takeover, because the new voters may lack the last changes.
    pub fn problem(&self) -> Option<String> {
        self.raft
            .recovery()
            .duplicate_cluster_error()
            .map(|duplicate| duplicate.to_string())
            .or_else(|| self.takeover_problem())
    }

    /// Returns the cluster's own keystore, through which the API marks keys as essential. Nodes may
    /// use such keys without a quorum.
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
        // Rotate in a separate task, which outlives a cancelled caller, and holds the permit until
        // it ends. The two wrappers attribute the task's log lines and writes to the current
        // request. The task is unsupervised: its panic becomes an error below, and doesn't stop the
        // server.
        let rotation = task::spawn_unsupervised_on(
            &self.runtime,
            with_current_request(effects::inherited(async move {
                let _permit = permit;
                rotate(&raft, &seals, allow_former).await
            })),
        );

        match rotation.await {
            Ok(result) => result,
            Err(join_error) => {
                let error = ClusterError::task_failed(join_error);
                Err(RotationError::Propose(error.into()))
            }
        }
    }

    /// Returns whether this node is running a rotation of the root key.
    pub(crate) fn runs_rotation(&self) -> bool {
        self.rotation.available_permits() == 0
    }
}
