//! Starts and stops the cluster components of this node.
//!
//! [`RunningCluster::start`] opens the data directory, unseals the node, and starts Raft. A
//! [sealed node](keswick_base::phase::Phase::Sealed) gets its
//! [root keys](keswick_crypto::at_rest::RootKey) from its configuration, from an unseal service,
//! from other members, or from [key shares](keswick_crypto::at_rest::KeyShare) that operators
//! enter. The submodules add the key cache, the keystore, snapshots and reloads.
//!
//! The founders, which `cluster.members` lists, together *bootstrap* (create) a new cluster.
//!
//! A *former data directory* is one that a repair has moved aside.
//!
//! A [`SlowStepNotice`] logs what the start is waiting for, unless it is dropped within ten
//! seconds.

mod cache;
mod certificate_issuer;
mod former_data;
mod key_shares;
mod keystore;
mod level_age;
mod node_key_file;
mod other_copies;
mod prepared;
mod reload;
mod sealed_node;
mod snapshots;
mod takeover;

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use keswick_access::authz::Authorizer;
use keswick_access::authz::actor::AuthzActor;
use keswick_base::clock::Timestamp;
use keswick_base::os::system;
use keswick_base::secret::Key256;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_cluster::{
    ClusterAdmin, EnforcedRevisionTracker, KeyLifecycleSettings, KeyShareCollector,
    MigrationProgress, PolicyAdmin, RecordSealer, RootKeyAvailability, SealError, SharedKeyStore,
};
use keswick_crypto::at_rest::{Keyring, RootKey, RootKeyId};
use keswick_keystore::KeyStore;
use keswick_raft::{
    ClusterNode, KeystoreProbeResult, NodeEnvironment, RaftHandle, RaftNodeParts, Settings,
};
use keswick_state_machine::State;
use keswick_storage::{NoopDiskHooks, OpenError, Storage};
use tokio::runtime::Handle;

use self::certificate_issuer::CertificateIssuer;
use self::keystore::check_key_location;
pub(crate) use self::prepared::{ClusterStartupSettings, ExternalKeystore, PreparedCluster};
pub(crate) use self::reload::ReloadedClusterSecrets;
use self::sealed_node::fetch_root_keys_from_members;
use self::snapshots::SnapshotTask;
use super::error::NodeError;
use super::former_directory;
use super::listen::{bind, start_listening};
use super::policies;
use super::secrets::join_secrets::{self, JoinSecrets};
use super::secrets::node_key;
use super::secrets::root_key_monitor::{RootKeyMonitor, RootKeySource};
use super::secrets::root_keys::{ConfiguredRootKeys, RequiredKeys};
use super::secrets::unseal::UnwrapRetry;
use super::waiting::{SlowStepNotice, retry_while_unavailable};

fn root_key_ids(keyring: &Keyring) -> Vec<RootKeyId> {
    keyring.keys().iter().map(RootKey::id).collect()
}

/// Converts the error from checking the root keys at startup. The node only knows the state from
/// before it stopped, so it may need a root key that the cluster has since replaced. The message
/// explains what to do in that case.
fn root_key_error(error: SealError) -> NodeError {
    NodeError::Cluster(match error {
        SealError::UnknownRootKey { .. } => format!(
            "{error}. If that key was replaced while this node was stopped, add it below the new \
             key until the node has caught up, or replace this member with an empty node"
        ),
        error => error.to_string(),
    })
}

/// Opens the data directory. Also returns for how long this node has supported its
/// [feature level](keswick_state_machine::Level). The cluster raises its own level only after a
/// minimum time.
async fn open_storage(path: PathBuf) -> Result<(Storage, Duration), NodeError> {
    let _notice = SlowStepNotice::for_data_directory(&path);
    let open_task = task::spawn_blocking(move || {
        crate::allocator::adjust_to_memory_limit();
        let storage = Storage::open(&path, Arc::new(NoopDiskHooks))
            .map_err(|error| to_node_error(error, &path))?;
        former_directory::warn_if_present(&path);
        let level_age = level_age::read(&storage.handle);
        Ok((storage, level_age))
    });

    open_task
        .await
        .map_err(|error| NodeError::ClusterComponent(error.into()))?
}

/// Converts the failure to open the data directory at `path`. Blocks.
fn to_node_error(error: OpenError, path: &Path) -> NodeError {
    if !error.is_disk_full() {
        NodeError::ClusterComponent(error.into())
    } else if system::disk_space(path).is_ok_and(|disk| disk.lacks_inodes) {
        NodeError::NoInodes(Box::new(error))
    } else {
        NodeError::DiskFull(Box::new(error))
    }
}

/// Opens the data directory like [`open_storage`], but waits while its disk is full. Reports the
/// wait to `start_status`: the collector of key shares also tracks why a start is blocked.
async fn wait_for_storage(
    path: &Path,
    start_status: &KeyShareCollector,
) -> Result<(Storage, Duration), NodeError> {
    let on_wait = |error: &NodeError| {
        start_status.record_wait_for(match error {
            NodeError::NoInodes(_) => "free inodes on its disk",
            _ => "disk space",
        });
    };
    retry_while_unavailable(async || open_storage(path.to_owned()).await, on_wait).await
}

/// Waits for the root keys that `state` uses, and checks them. In the meantime,
/// `fetch_from_members` requests them from other members, and passes them to `share_collector`.
async fn unseal(
    configured_keys: &ConfiguredRootKeys,
    state: &State,
    share_collector: &KeyShareCollector,
    fetch_from_members: impl Future<Output = !>,
) -> Result<Arc<RecordSealer>, NodeError> {
    let used_ids: Vec<_> = state
        .roots()
        .iter()
        .map(|root| RootKeyId(root.key_id))
        .collect();
    // A node without state doesn't know yet which keys the cluster uses.
    let required = if used_ids.is_empty() {
        RequiredKeys::All
    } else {
        RequiredKeys::FirstAnd(&used_ids)
    };

    let _notice = SlowStepNotice::new("the root key");
    let keyring = configured_keys.keyring(
        /* in_memory */ None,
        required,
        share_collector,
        UnwrapRetry::UntilSuccess,
    );
    let keyring = tokio::select! {
        // Poll `keyring` first: it registers the root keys that `fetch_root_keys_from_members`
        // requests from other members.
        biased;
        keyring = keyring => keyring?,
        never = fetch_from_members => match never {},
    };

    let sealer = Arc::new(RecordSealer::new(keyring));
    sealer.check(state).map_err(root_key_error)?;
    Ok(sealer)
}

/// Returns whether this node needs no other node to bootstrap the cluster: it is the only founder,
/// and has not lost the data of an existing cluster.
fn can_bootstrap_alone(settings: &Settings, state: &State) -> bool {
    let is_only_founder = settings
        .founders
        .iter()
        .all(|(name, _)| *name == settings.name);
    // A former data directory, or a configured cluster ID, shows that a cluster exists already.
    let lacks_expected_data = settings.expects_cluster() && state.cluster_id().is_none();
    is_only_founder && !lacks_expected_data
}

/// Assembles what the Raft node needs to start.
fn raft_node_parts(
    storage: Storage,
    settings: Settings,
    listener: TcpListener,
    authority_seeds: Vec<Key256>,
    sealer: &Arc<RecordSealer>,
    can_migrate: bool,
    has_external_keystore: bool,
) -> RaftNodeParts {
    let bootstrap_sealer = Arc::clone(sealer);
    let build_bootstrap_op = Arc::new(move || bootstrap_sealer.bootstrap_op(has_external_keystore));
    RaftNodeParts {
        storage,
        settings,
        environment: NodeEnvironment::of_server(listener),
        authority_seeds,
        keyring: sealer.keyring(),
        root_keys: Published::new(root_key_ids(&sealer.keyring())),
        can_migrate: Published::new(can_migrate),
        // As in "to found a cluster".
        found: build_bootstrap_op,
    }
}

/// The running cluster components of this node.
pub(crate) struct RunningCluster {
    /// The data directory.
    path: PathBuf,
    node: ClusterNode,
    /// Replaces this node's certificate for the other nodes after a reload.
    issuer: Arc<CertificateIssuer>,
    /// Encrypts and decrypts the stored records with the root keys.
    sealer: Arc<RecordSealer>,
    /// IDs of the root keys that this node has loaded.
    root_keys: Published<Vec<RootKeyId>>,
    /// Whether this node can take part in a migration.
    can_migrate: Published<bool>,
    /// This node's progress in copying keys during a migration.
    migration_progress: Arc<MigrationProgress>,
    /// Where this node's root keys are configured.
    root_key_source: Published<RootKeySource>,
    /// File with this node's [join secrets](keswick_crypto::at_rest::JoinSecret), if there is one.
    join_secret_file: Published<Option<PathBuf>>,
    /// Whether the root keys would be available at a restart, according to a periodic check.
    root_key_availability: Arc<RootKeyAvailability>,
    /// Collects the key shares that may be needed to unlock the root keys.
    share_collector: KeyShareCollector,
    /// The external keystore, if there is one.
    external: Published<Option<Arc<SharedKeyStore>>>,
    /// How long removed keys are kept, and how often keys are rotated.
    key_lifecycle: KeyLifecycleSettings,
    snapshots: SnapshotTask,
}

impl RunningCluster {
    /// Opens the data directory, waits for the root keys, and starts the Raft node. Returns the
    /// running cluster and its keystore.
    ///
    /// `share_collector` receives key shares, if the root keys need them. `new_exit_guard` creates
    /// the guards that stop the node if a component dies.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the node can't start, for example because it lacks a root key of the
    /// cluster.
    pub(crate) async fn start(
        prepared: PreparedCluster,
        share_collector: KeyShareCollector,
        new_exit_guard: impl Fn(&'static str) -> ActorExitGuard + Clone + Send + 'static,
    ) -> Result<(Self, Arc<dyn KeyStore>), NodeError> {
        let PreparedCluster {
            mut settings,
            listen: listen_address,
            path,
            root_keys: configured_keys,
            join_secrets,
            external,
            can_migrate,
            snapshots,
            key_lifecycle,
        } = prepared;

        // Bind only. Connections are refused until the socket starts listening.
        let listener = bind(listen_address)?;

        let (storage, level_age) = wait_for_storage(&path, &share_collector).await?;
        settings.level_age = level_age;

        // Unseal the node.
        let state = storage.handle.applied().load().state.clone();
        let fetch_from_members = fetch_root_keys_from_members(
            &path,
            &storage.handle,
            &settings,
            &join_secrets,
            &share_collector,
            &listener,
            listen_address,
        );
        let sealer = unseal(
            &configured_keys,
            &state,
            &share_collector,
            Box::pin(fetch_from_members),
        )
        .await?;

        settings.former_directory = former_directory::find_any(&path);
        if let Some(schedule) = &snapshots
            && state.cluster_id().is_none()
            && !settings.expects_cluster()
        {
            settings.former_directory = snapshots::with_earlier_files(&schedule.destination).await;
        }
        let bootstraps_alone = can_bootstrap_alone(&settings, &state);
        let has_external_keystore = external.is_some();
        check_key_location(&state, has_external_keystore, can_migrate)?;

        // Each seed yields a certificate authority for the connections between nodes. The first one
        // issues this node's certificate.
        let authority_seeds = join_secrets.authority_seeds(&sealer.keyring());
        let storage = Box::pin(takeover::take_over_if_prepared(
            storage,
            &settings,
            &authority_seeds,
        ))
        .await?;

        // Start Raft.
        let notice = SlowStepNotice::for_data_directory(&path);
        start_listening(&listener, listen_address)?;
        let issuer_seed = authority_seeds.first().cloned();
        let parts = raft_node_parts(
            storage,
            settings,
            listener,
            authority_seeds,
            &sealer,
            can_migrate,
            has_external_keystore,
        );
        // Keep handles to the two values that a reload publishes to the Raft node.
        let published_root_keys = parts.root_keys.clone();
        let published_can_migrate = parts.can_migrate.clone();
        let node = ClusterNode::start(parts, &Handle::current(), new_exit_guard)
            .await
            .map_err(|error| NodeError::ClusterComponent(error.into()))?;
        drop(notice);

        if bootstraps_alone {
            let _notice = SlowStepNotice::new("a leader");
            node.until_bootstrapped().await;
        }

        // Start the background tasks, and respond to the other members.
        let _notice = SlowStepNotice::for_data_directory(&path);
        let running = Self {
            snapshots: SnapshotTask::start(
                node.handle().clone(),
                Arc::clone(&sealer),
                path.clone(),
                snapshots,
            ),
            path,
            issuer: CertificateIssuer::new(
                node.handle().clone(),
                node.tls_authorities(),
                issuer_seed,
            ),
            node,
            sealer,
            root_keys: published_root_keys,
            can_migrate: published_can_migrate,
            migration_progress: Arc::default(),
            root_key_source: Published::new(configured_keys.restart_source()),
            join_secret_file: Published::new(join_secrets.file.clone()),
            root_key_availability: Arc::default(),
            share_collector,
            external: Published::new(None),
            key_lifecycle,
        };

        let external = running.start_services(&join_secrets, external);

        // The file `node.key` lets this node fetch its root keys from other members after a
        // restart. Writing it can block on a slow disk, so do that only now that the other members
        // get their responses.
        running
            .update_node_key_file(&configured_keys, &join_secrets, running.sealer.keyring())
            .await;

        let store = running.build_keystore(external, can_migrate);
        Ok((running, store))
    }

    /// Installs the handlers for the other members' requests, and spawns the periodic checks.
    /// Returns the external keystore, or `None` if the cluster stores the keys itself.
    fn start_services(
        &self,
        join_secrets: &JoinSecrets,
        external: Option<ExternalKeystore>,
    ) -> Option<Arc<SharedKeyStore>> {
        self.serve_root_keys();
        self.monitor_members();
        self.monitor_secrets(join_secrets);
        self.serve_keystore_probes(external)
    }

    /// Responds from now on to sealed members that request root keys or key shares.
    fn serve_root_keys(&self) {
        let sealer = Arc::clone(&self.sealer);
        self.node
            .handle()
            .root_keys()
            .set_root_key_request_handler(move |node, request| {
                node_key::handle_root_key_request(&sealer.keyring(), node, request)
            });
        self.offer_key_shares();
    }

    /// Spawns two tasks. One corrects the recorded addresses of members that stand for all
    /// interfaces, such as `0.0.0.0`. The other compares the members' clocks.
    fn monitor_members(&self) {
        let membership = self.node.handle().membership().clone();
        drop(task::spawn(membership.correct_wildcard_addresses()));

        let peers = self.node.handle().peers().clone();
        drop(task::spawn(
            peers.watch_clocks_and_round_trips(Timestamp::now),
        ));
    }

    /// Responds from now on to members that check whether this node uses the same external
    /// keystore. Returns that keystore, or `None` if the cluster stores the keys itself.
    fn serve_keystore_probes(
        &self,
        external: Option<ExternalKeystore>,
    ) -> Option<Arc<SharedKeyStore>> {
        let external = external.map(|external| self.shared_keystore(external));
        self.external.publish(external.clone());

        let current_keystore = self.external.clone();
        self.node.handle().peers().set_probe_handler(move |probe| {
            let external = current_keystore.load_full();
            async move {
                match &*external {
                    Some(external) => Arc::clone(external).respond_to_probe(probe).await,
                    None => KeystoreProbeResult::Away,
                }
            }
        });

        external
    }

    /// Spawns the tasks that periodically check whether a restart would find the root keys and the
    /// `join_secrets`.
    fn monitor_secrets(&self, join_secrets: &JoinSecrets) {
        self.root_key_availability
            .record_join_secrets(join_secrets.ids());

        let monitor = RootKeyMonitor {
            raft: self.raft(),
            source: self.root_key_source.clone(),
            sealer: Arc::clone(&self.sealer),
            share_collector: self.share_collector.clone(),
            results: Arc::clone(&self.root_key_availability),
        };
        drop(task::spawn(monitor.run()));

        drop(task::spawn(join_secrets::monitor(
            self.join_secret_file.clone(),
            Arc::clone(&self.root_key_availability),
        )));
    }

    /// Returns whether this node is the only member and is ready to create keys. If not, startup
    /// must not wait for the cluster, because other nodes or a restore may be waiting for this
    /// node.
    pub(crate) fn is_ready_single_node(&self) -> bool {
        let raft = self.node.handle();
        let view = raft.local().view();
        let can_change =
            |state: &State| state.cluster_id().is_some() && state.restore_in_progress().is_none();
        view.is_leader() && view.members.len() == 1 && raft.local().with_state(can_change)
    }

    pub(crate) fn raft(&self) -> RaftHandle {
        self.node.handle().clone()
    }

    pub(crate) fn data_directory(&self) -> &Path {
        &self.path
    }

    /// Returns the interface for administering the cluster.
    pub(crate) fn admin(&self) -> ClusterAdmin {
        let raft = self.node.handle().clone();
        ClusterAdmin::new(
            raft,
            Arc::clone(&self.sealer),
            Arc::clone(&self.root_key_availability),
            Arc::clone(&self.migration_progress),
            self.external.clone(),
            Handle::current(),
        )
        .with_scheduled_snapshots(
            self.snapshots.overview.clone(),
            self.snapshots.coverage.clone(),
        )
        .with_former_data(self.snapshots.former_data.clone())
    }

    /// Applies the cluster's policies, now and whenever they change. Returns the interface for
    /// changing policies.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the policies can't be applied.
    pub(crate) async fn follow_policies(
        &self,
        authz: &Addr<AuthzActor>,
        authorizer: &Authorizer,
        exit_guard: ActorExitGuard,
    ) -> Result<PolicyAdmin, NodeError> {
        let raft = self.node.handle().clone();
        let revision = policies::follow(raft.clone(), authz.clone(), exit_guard).await?;
        raft.reads().register_policy_progress(revision.clone());

        let revision_tracker = EnforcedRevisionTracker::new(raft, revision);
        authorizer.set_policy_source(revision_tracker.clone());
        Ok(PolicyAdmin::new(authorizer.clone(), revision_tracker))
    }

    /// Returns the error message if the storage has failed.
    pub(crate) fn storage_failure(&self) -> Option<String> {
        self.node.handle().local().storage_failure()
    }

    /// Stops the Raft node.
    pub(crate) async fn stop(self) {
        // Break the reference cycle: the external keystore holds the Raft node, whose probe handler
        // holds the keystore.
        self.external.publish(None);
        drop(self.snapshots);
        self.node.stop().await;
    }
}
