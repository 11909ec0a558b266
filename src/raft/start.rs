//! Starts and stops a node's Raft instance and its background tasks.

mod phases;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::clock::{BootClock, Clock};
use keswick_base::secret::Key256;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_crypto::at_rest::{Keyring, RootKeyId};
use keswick_storage::{OpenError, Storage, StorageHandle};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use self::phases::{Core, Transport, create_dialer, spawn_maintenance};
use crate::election::leadership_transfer::transfer_leadership;
use crate::handle::RaftHandle;
use crate::limits::{PROPOSE_TIMEOUT, VIEW_INTERVAL};
use crate::local_node::LocalNode;
use crate::membership::bootstrapper::{BootstrapOpFn, join_or_bootstrap_cluster};
use crate::settings::{Settings, TimingError};
use crate::transport::channel::{Connector, Listener};
use crate::transport::dial::TcpConnector;
use crate::transport::tls::{ClusterTls, TlsError, authorities};
use crate::view::{ClusterView, QuorumContactTracker, until_view_changes};

/// Timeout for each step of shutting down a node's Raft instance.
const RAFT_STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Reason why a node's Raft instance can't start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// The timing settings are invalid.
    #[error(transparent)]
    Timing(#[from] TimingError),
    /// openraft failed to start.
    #[error("failed to start Raft: {0}")]
    Raft(Box<dyn std::error::Error + Send + Sync>),
    /// The data directory belongs to another member.
    #[error(
        "the data directory belongs to member '{member}', but `cluster.name` is '{name}'; give \
         each node its own data directory, and never a copy of another node's"
    )]
    OtherMember {
        /// Name of the member that the directory belongs to.
        member: String,
        /// The configured name.
        name: String,
    },
    /// TLS between nodes can't be set up.
    #[error("failed to set up TLS between nodes: {0}")]
    Tls(#[from] TlsError),
}

/// A running Raft node with its background tasks.
pub struct ClusterNode {
    handle: RaftHandle,
    tls: ClusterTls,
    /// Dropping this sender stops the server on the cluster port.
    stop_serving: Option<oneshot::Sender<()>>,
    tasks: Vec<JoinHandle<()>>,
    /// Task that reports if Raft or the storage stops unexpectedly.
    failure: JoinHandle<()>,
}

/// The certificate authorities (CAs) that a running node uses for TLS between nodes.
pub struct NodeAuthorities(ClusterTls);

impl NodeAuthorities {
    /// Replaces the CAs. The CA derived from the first seed issues this node's certificate.
    ///
    /// # Errors
    ///
    /// [`StartError::Tls`] if a certificate can't be created. Nothing is changed in that case.
    pub fn replace(&self, seeds: &[Key256]) -> Result<(), StartError> {
        Ok(self.0.replace_authorities(authorities(seeds)?)?)
    }
}

/// The components through which a node reaches the network and reads the time since boot.
pub struct NodeEnvironment {
    /// Accepts the calls of other nodes.
    pub listener: Box<dyn Listener>,
    /// Opens connections to other nodes.
    pub connector: Arc<dyn Connector>,
    /// Clock that keeps running while the machine is suspended.
    pub boot_clock: Arc<dyn Clock>,
}

impl NodeEnvironment {
    /// Returns the environment of a server. `listener` is the non-blocking socket of the cluster
    /// port.
    pub fn of_server(listener: std::net::TcpListener) -> Self {
        Self {
            listener: Box::new(listener),
            connector: Arc::new(TcpConnector),
            boot_clock: Arc::new(BootClock),
        }
    }
}

/// Everything needed to start a Raft node.
pub struct RaftNodeParts {
    /// The open data directory.
    pub storage: Storage,
    /// Settings of the node and its cluster.
    pub settings: Settings,
    /// The node's network and clock.
    pub environment: NodeEnvironment,
    /// Seeds from which the certificate authorities (CAs) for TLS between nodes are derived. The
    /// first CA issues this node's certificate, and all of them are trusted. Each seed comes from a
    /// join secret or root key.
    pub authority_seeds: Vec<Key256>,
    /// Root keys that the node has loaded at the start.
    pub keyring: Arc<Keyring>,
    /// IDs of the root keys that the node has loaded.
    pub root_keys: Published<Vec<RootKeyId>>,
    /// Whether the node can take part in a key migration.
    pub can_migrate: Published<bool>,
    /// Function that builds the operation with which this node founds (bootstraps) a new cluster.
    pub found: BootstrapOpFn,
}

impl ClusterNode {
    /// Starts Raft on an open data directory, and serves the cluster port. Must run on an actix
    /// system whose background runtime is `runtime`.
    ///
    /// `exit_guard` creates the guards that stop the node if a component dies.
    ///
    /// # Errors
    ///
    /// [`StartError`] if the settings are invalid, the data directory belongs to another member, or
    /// Raft or TLS can't start.
    pub async fn start(
        parts: RaftNodeParts,
        runtime: &Handle,
        exit_guard: impl Fn(&'static str) -> ActorExitGuard + Send + 'static,
    ) -> Result<Self, StartError> {
        let RaftNodeParts {
            storage,
            settings,
            environment,
            authority_seeds,
            keyring,
            root_keys,
            can_migrate,
            found: build_bootstrap_op,
        } = parts;
        let config = settings.openraft_config()?;
        let Storage {
            log,
            state,
            handle: storage_handle,
        } = storage;
        let log_reader = log.reader();

        check_member(&storage_handle, &settings)?;

        let tls = ClusterTls::new(storage_handle.node_id(), authorities(&authority_seeds)?)?;
        // Make this node's certificate prove to other nodes that it has these root keys.
        tls.prove_root_keys(&keyring)?;

        let dialer = create_dialer(&tls, &storage_handle, &settings, runtime);
        let transport = Transport {
            tls: tls.clone(),
            dialer: dialer.with_connector(environment.connector),
            contact: Arc::new(QuorumContactTracker::with_clock(environment.boot_clock)),
            // Will record the members that lose log entries after acknowledging them.
            log_loss: Arc::default(),
        };

        // Check this before Raft starts to apply entries. It tells later whether the cluster was
        // bootstrapped during this run of the node.
        let was_empty = storage_handle.applied().load().last_applied.is_none();
        let raft = transport
            .start_raft(&storage_handle, config, log, state, runtime)
            .await?;
        let core = Core::start(raft, storage_handle, transport, settings).await;
        let queues = core.start_request_queues(runtime, &exit_guard);
        let (raft_handle, member_recorder) =
            core.create_components(&queues, root_keys, can_migrate);

        let (stop_serving, stop_signal) = oneshot::channel::<()>();
        let serving = core
            .server(&raft_handle)
            .serve(environment.listener, async {
                // Stop both on a signal and when the sender is dropped.
                let _ = stop_signal.await;
            });

        let mut tasks = core.spawn_tasks(queues, serving, runtime);
        let bootstrapper = raft_handle.bootstrapper().clone();
        let joining = join_or_bootstrap_cluster(bootstrapper, build_bootstrap_op, was_empty);
        tasks.push(task::spawn_on(runtime, joining));
        tasks.extend(spawn_maintenance(
            &raft_handle,
            member_recorder,
            log_reader,
            runtime,
        ));
        let failure = spawn_failure_monitor(raft_handle.local(), runtime, exit_guard);

        Ok(Self {
            handle: raft_handle,
            tls,
            stop_serving: Some(stop_serving),
            tasks,
            failure,
        })
    }

    /// Returns the handle that replaces the certificate authorities for TLS between nodes.
    pub fn tls_authorities(&self) -> NodeAuthorities {
        NodeAuthorities(self.tls.clone())
    }

    /// Waits until the cluster has an ID and a leader, and this node has had contact with a quorum.
    /// Gives up after [`PROPOSE_TIMEOUT`]. A single-node cluster gets there immediately, and is
    /// thus ready when it starts serving.
    pub async fn until_bootstrapped(&self) {
        let bootstrapped = async {
            while self.handle.local().view().leader.is_none()
                || self.handle.local().contact_age().is_none()
                || self
                    .handle
                    .local()
                    .with_state(|state| state.cluster_id().is_none())
            {
                until_view_changes(&self.handle.local().view, VIEW_INTERVAL).await;
            }
        };

        // Ignore a timeout: the node starts anyway, and responds with 503.
        let _ = tokio::time::timeout(PROPOSE_TIMEOUT, bootstrapped).await;
    }

    /// Returns the handle through which other modules use Raft.
    pub fn handle(&self) -> &RaftHandle {
        &self.handle
    }

    /// Stops the node: finishes the proposals in flight, transfers leadership if it is the leader,
    /// stops Raft and closes the database. The transfer has its own timeouts, and each other step
    /// is limited to [`RAFT_STOP_TIMEOUT`].
    pub async fn stop(mut self) {
        let handle = &self.handle;
        if within_stop_timeout(handle.writes().proposer.stop())
            .await
            .is_none()
        {
            tracing::warn!("shutting down with proposals still in flight");
        }

        transfer_leadership(self.handle.elections()).await;
        drop(self.stop_serving.take());

        // Stop the failure monitor first, because Raft is about to stop on purpose.
        self.failure.abort();
        match within_stop_timeout(handle.local().raft.shutdown()).await {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::warn!(%error, "failed to shut down Raft"),
            None => tracing::warn!("timed out shutting down Raft; exiting anyway"),
        }

        for task in &self.tasks {
            task.abort();
        }

        match within_stop_timeout(handle.local().storage.close()).await {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::error!("failed to close the Raft storage: {error}"),
            None => {
                tracing::error!("timed out closing the Raft storage: the disk is not responding");
            }
        }
    }
}

/// Spawns the task that stops the node if Raft or the storage fails.
fn spawn_failure_monitor(
    local: &LocalNode,
    runtime: &Handle,
    exit_guard: impl Fn(&'static str) -> ActorExitGuard + Send + 'static,
) -> JoinHandle<()> {
    let handle = local.storage.clone();
    let view = local.view.clone();

    task::spawn_on(runtime, async move {
        let reason = until_failed(&handle, view).await;
        tracing::error!("Raft stopped unexpectedly, shutting down this node: {reason}");
        // Dropping the guard stops the node.
        drop(exit_guard("cluster"));
    })
}

/// Checks that the data directory doesn't belong to a member with another name. A copy of another
/// member's directory would duplicate that member.
fn check_member(storage: &StorageHandle, settings: &Settings) -> Result<(), StartError> {
    let applied = storage.applied().load();
    match applied.membership.membership().get_node(&storage.node_id()) {
        Some(member) if member.name != settings.name => Err(StartError::OtherMember {
            member: member.name.clone(),
            name: settings.name.clone(),
        }),
        _ => Ok(()),
    }
}

async fn within_stop_timeout<T>(step: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(RAFT_STOP_TIMEOUT, step).await.ok()
}

/// Waits until Raft or the storage fails, and returns the reason.
async fn until_failed(
    storage: &StorageHandle,
    mut view: watch::Receiver<Arc<ClusterView>>,
) -> String {
    let failed = async {
        let failure = view
            .wait_for(|view| view.failure.is_some())
            .await
            .ok()
            .and_then(|view| view.failure.clone());
        match failure {
            Some(failure) => failure,
            // The task panicked without reporting a failure.
            None => "the Raft task has ended".to_owned(),
        }
    };

    tokio::select! {
        reason = storage.wait_for_failure() => reason.to_string(),
        reason = failed => reason,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use keswick_storage::NoopDiskHooks;

    use super::*;
    use crate::view::Role;

    /// A Raft task that panics only closes its channel, which must count as a failure.
    #[tokio::test]
    async fn a_raft_task_that_ends_counts_as_a_failure() {
        let folder = tempfile::tempdir().expect("a directory");
        let storage = Storage::open(folder.path(), Arc::new(NoopDiskHooks)).expect("a storage");
        let view = ClusterView {
            node_id: 1,
            role: Role::Leader,
            leader: None,
            term: 1,
            last_log_index: 0,
            applied_index: 0,
            members: Vec::new(),
            failure: None,
        };
        let (views, view) = watch::channel(Arc::new(view));
        let failed = until_failed(&storage.handle, view);
        tokio::pin!(failed);
        let early = tokio::time::timeout(Duration::from_millis(50), &mut failed).await;
        assert!(early.is_err(), "{early:?}");
        drop(views);
        let reason = tokio::time::timeout(PROPOSE_TIMEOUT, failed).await;
        assert_eq!(reason.as_deref(), Ok("the Raft task has ended"));
    }
}
