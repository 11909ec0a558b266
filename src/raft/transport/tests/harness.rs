//! Test nodes in one process, with real disks, sockets and Raft, and a network that tests can
//! disrupt.

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use keswick_base::secret::Key256;
use keswick_base::tasks::task;
use keswick_crypto::at_rest::{Keyring, RootKey, RootKeyId};
use keswick_state_machine::{Command, Op, Proposal};
use keswick_storage::{
    DiskHooks, LogId, Member, NodeId, NoopDiskHooks, RaftSnapshotFile, Storage, StorageHandle,
    TypeConfig,
};
use keswick_wire::backup::MemberSnapshots;
use keswick_wire::backup_job::BackupJobTimes;
use keswick_wire::diagnosis::{NodeReport, ReportScope};
use openraft::network::{NetSnapshot, RPCOption, RaftNetworkFactory};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;

use crate::election::campaign::CampaignController;
use crate::election::leadership_loss::until_leadership_confirmed;
use crate::error::{ClusterError, MembershipError, ProposeError};
use crate::local_node::Raft;
use crate::messages::{
    CommittedBatch, KeystoreProbeResult, LevelSupport, NodeDescription, RemovalRequest,
    RootKeyRequest, SharedKeystoreChallenge,
};
use crate::recovery::log_divergence::LeaderRejectionTracker;
use crate::server::{ControlRpc, NodeServer, RpcFuture};
use crate::settings::Timing;
use crate::transport::channel::{Connection, Connector, DialError};
use crate::transport::dial::{DialAddressMapper, Dialer, TcpConnector};
use crate::transport::network::{Network, NodeClient};
use crate::transport::tls::{Authority, ClusterTls};
use crate::view::{OtherCopies, QuorumContactTracker};

/// Timeout that is longer than any step of a test may take.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Awaits `future`, and panics instead of hanging.
pub(crate) async fn within_test_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, future)
        .await
        .expect("the step ends within the test timeout")
}

pub(super) fn authorities(seeds: &[u8]) -> Vec<Authority> {
    let derive = |seed: &u8| Authority::derive(&Key256::new([*seed; 32])).expect("an authority");
    seeds.iter().map(derive).collect()
}

/// Redirects addresses, and counts connection attempts.
#[derive(Default)]
pub(super) struct TestAddressMapper {
    redirects: Mutex<HashMap<String, String>>,
    dialed: AtomicUsize,
}

impl TestAddressMapper {
    pub(super) fn redirect(&self, address: &str, target: String) {
        let mut redirects = self.redirects.lock().expect("a lock");
        redirects.insert(address.to_owned(), target);
    }

    pub(super) fn remove_redirect(&self, address: &str) {
        self.redirects.lock().expect("a lock").remove(address);
    }

    pub(super) fn dial_count(&self) -> usize {
        self.dialed.load(Ordering::SeqCst)
    }
}

impl DialAddressMapper for TestAddressMapper {
    fn dial_address(&self, address: &str) -> String {
        let redirects = self.redirects.lock().expect("a lock");
        redirects
            .get(address)
            .map_or(address, String::as_str)
            .to_owned()
    }
}

impl Connector for TestAddressMapper {
    fn connect<'a>(
        &'a self,
        address: &'a str,
        tls: &'a ClusterTls,
        expected: Option<NodeId>,
    ) -> RpcFuture<'a, Result<Connection, DialError>> {
        self.dialed.fetch_add(1, Ordering::SeqCst);
        TcpConnector.connect(address, tls, expected)
    }
}

/// Stub of the control service, which describes its node and never finishes a proposal.
struct StubControlService {
    id: NodeId,
    member: Member,
    proposed: Arc<Notify>,
}

impl ControlRpc for StubControlService {
    fn root_key_for(
        &self,
        _: NodeId,
        _: RootKeyRequest,
    ) -> RpcFuture<'_, Result<Option<Vec<u8>>, ClusterError>> {
        Box::pin(async { Ok(None) })
    }

    fn key_shares(&self, _: &Member, _: RootKeyId) -> Option<Vec<u8>> {
        None
    }

    fn check_disk(&self) -> Result<(), ClusterError> {
        Ok(())
    }

    fn describe(&self) -> RpcFuture<'_, NodeDescription> {
        Box::pin(async {
            NodeDescription {
                id: self.id,
                member: self.member.clone(),
                is_fresh: true,
                has_empty_log: true,
                unlisted_cluster_id: None,
                root_keys: Vec::new(),
                used_root_keys: Vec::new(),
                is_disk_full: false,
                takes_revocations: false,
                can_migrate: false,
                applied: None,
                version: String::new(),
                phase: String::new(),
                support: LevelSupport::default(),
                clean_epoch: None,
                renews_database: false,
                duplicates: Vec::new(),
                expects_cluster: false,
                rejects_leader: false,
                other_copies: OtherCopies::default(),
                memory_limit: None,
                has_left: false,
                has_quorum: false,
                process_id: None,
                settings: None,
                backups: None,
                site: String::new(),
                last_log_id: None,
            }
        })
    }

    fn report(&self, _: ReportScope) -> Option<NodeReport> {
        None
    }

    fn merge_job_times(&self, times: BackupJobTimes) -> BackupJobTimes {
        times
    }

    fn list_snapshot_files(&self, _: Option<i64>) -> RpcFuture<'_, MemberSnapshots> {
        Box::pin(async { MemberSnapshots::default() })
    }

    fn read_snapshot_file(
        &self,
        _: String,
        _: u64,
    ) -> RpcFuture<'_, Result<bytes::Bytes, crate::SnapshotReadError>> {
        Box::pin(async { Err(crate::SnapshotReadError::NotListed) })
    }

    fn record_duplicate(&self, _: &str) {}

    fn probe_keystore(&self, _: SharedKeystoreChallenge) -> RpcFuture<'_, KeystoreProbeResult> {
        Box::pin(async { KeystoreProbeResult::Unknown })
    }

    fn propose(
        &self,
        _: Command,
        _: Duration,
    ) -> RpcFuture<'_, Result<CommittedBatch, ProposeError>> {
        self.proposed.notify_one();
        Box::pin(std::future::pending())
    }

    fn read_index(&self) -> RpcFuture<'_, Result<Option<LogId>, ClusterError>> {
        Box::pin(async { Err(ClusterError::NotLeader) })
    }

    fn admit(
        &self,
        _: String,
        _: String,
        _: bool,
    ) -> RpcFuture<'_, Result<LogId, MembershipError>> {
        Box::pin(async { Err(MembershipError::Conflict("not now".to_owned())) })
    }

    fn promote(&self, name: String, _: bool) -> RpcFuture<'_, Result<LogId, MembershipError>> {
        Box::pin(async { Err(MembershipError::NoSuchMember(name)) })
    }

    fn demote(&self, name: String) -> RpcFuture<'_, Result<LogId, MembershipError>> {
        Box::pin(async { Err(MembershipError::NoSuchMember(name)) })
    }

    fn transfer_leadership(&self, name: String) -> RpcFuture<'_, Result<(), MembershipError>> {
        Box::pin(async { Err(MembershipError::NoSuchMember(name)) })
    }

    fn remove(&self, _: RemovalRequest) -> RpcFuture<'_, Result<LogId, MembershipError>> {
        Box::pin(async { Err(ClusterError::Overloaded.into()) })
    }

    fn handle_removal_notification(&self, _sender: NodeId) -> RpcFuture<'_, ()> {
        Box::pin(async {})
    }

    fn trigger_election(&self) -> RpcFuture<'_, Result<(), ClusterError>> {
        Box::pin(async { Err(ClusterError::SHUTTING_DOWN) })
    }
}

/// Task that runs [`CampaignController::run`] until it is dropped.
struct ElectionTimer(JoinHandle<()>);

impl Drop for ElectionTimer {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A running test node. It neither campaigns nor steps down by itself until
/// [`Self::start_election_timer`] is called, so the leader stays the same however slow the machine
/// is.
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) member: Member,
    pub(super) tls: ClusterTls,
    pub(super) connector: Arc<TestAddressMapper>,
    pub(super) dialer: Dialer,
    pub(super) raft: Raft,
    pub(super) storage: StorageHandle,
    pub(super) contact: Arc<QuorumContactTracker>,
    pub(super) elections: CampaignController,
    election_timer: OnceLock<ElectionTimer>,
    /// Notified for each proposal that arrives.
    pub(super) proposed: Arc<Notify>,
    pub(super) stop: Option<oneshot::Sender<()>>,
    pub(super) serving: JoinHandle<()>,
    _directory: tempfile::TempDir,
}

impl Node {
    pub(super) async fn start(name: &str) -> Self {
        Self::start_with(name, Arc::new(NoopDiskHooks), config(), |network| network).await
    }

    /// Starts a node with the disk `hooks` and the timing `config`. `wrap` can wrap the node's real
    /// network.
    pub(super) async fn start_with<N>(
        name: &str,
        hooks: Arc<dyn DiskHooks>,
        config: Arc<openraft::Config>,
        wrap: impl FnOnce(Network) -> N,
    ) -> Self
    where
        N: RaftNetworkFactory<TypeConfig>,
        N::Network: NetSnapshot<TypeConfig, SnapshotData = RaftSnapshotFile>,
    {
        let directory = tempfile::tempdir().expect("a directory");
        let storage = open(directory.path(), hooks).await;
        let Storage { log, state, handle } = storage;
        let id = handle.node_id();
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        let member = Member {
            name: name.to_owned(),
            cluster_address: listener.local_addr().expect("an address").to_string(),
            api_address: String::new(),
        };
        let tls = ClusterTls::new(id, authorities(&[7])).expect("settings");
        tls.prove_root_keys(&keyring(0)).expect("proven");
        let connector = Arc::new(TestAddressMapper::default());
        let dialer = Dialer::new(
            tls.clone(),
            Handle::current(),
            Arc::clone(&connector) as Arc<_>,
        )
        .with_connector(Arc::clone(&connector) as Arc<_>);
        let contact = Arc::new(QuorumContactTracker::new());
        let network = wrap(Network::new(
            dialer.clone(),
            &handle,
            Arc::clone(&contact),
            Arc::default(),
        ));
        let raft = Raft::new(id, Arc::clone(&config), network, log, state)
            .await
            .expect("consensus");
        let timing = Timing {
            lease: Duration::from_millis(config.election_timeout_min),
            election_timeout: Duration::from_millis(config.election_timeout_min) * 3,
        };
        let elections = CampaignController::new(
            raft.clone(),
            dialer.clone(),
            timing,
            handle.write_delay().clone(),
        );
        let proposed = Arc::new(Notify::new());
        let server = NodeServer {
            raft: raft.clone(),
            storage: handle.clone(),
            contact: Arc::clone(&contact),
            leader_rejection: Arc::new(LeaderRejectionTracker::new(elections.clone())),
            elections: elections.clone(),
            control: Arc::new(StubControlService {
                id,
                member: member.clone(),
                proposed: Arc::clone(&proposed),
            }),
            tls: tls.clone(),
        };
        let (stop, stopped) = oneshot::channel();
        let listener = Box::new(listener.into_std().expect("a socket"));
        let serving = task::spawn(server.serve(listener, async {
            let _ = stopped.await;
        }));
        Self {
            id,
            member,
            tls,
            connector,
            dialer,
            raft,
            storage: handle,
            contact,
            elections,
            election_timer: OnceLock::new(),
            proposed,
            stop: Some(stop),
            serving,
            _directory: directory,
        }
    }

    /// Returns a factory for openraft's clients.
    pub(super) fn network(&self) -> Network {
        let contact = Arc::clone(&self.contact);
        Network::new(self.dialer.clone(), &self.storage, contact, Arc::default())
    }

    /// Returns openraft's client for calling `other`.
    pub(super) async fn client_of(&self, other: &Self) -> NodeClient {
        self.network().new_client(other.id, &other.member).await
    }

    /// Lets this node campaign when it hears no leader, and step down when no majority responds.
    pub(super) fn start_election_timer(&self) {
        let start = || ElectionTimer(task::spawn(self.elections.clone().run()));
        self.election_timer.get_or_init(start);
    }

    /// Starts the election timer like [`Self::start_election_timer`]. On return, it already watches
    /// the leader.
    pub(super) fn watch_leader(&self) {
        let mut timer = Box::pin(self.elections.clone().run());
        assert!(futures_util::FutureExt::now_or_never(&mut timer).is_none());
        self.election_timer
            .get_or_init(|| ElectionTimer(task::spawn(timer)));
    }

    /// Founds a cluster with this node as the only member, and waits until it is the leader.
    pub(super) async fn bootstrap_cluster(&self) {
        let members = [(self.id, self.member.clone())];
        self.raft
            .initialize(std::collections::BTreeMap::from(members))
            .await
            .expect("founded");
        self.raft
            .wait(Some(TEST_TIMEOUT))
            .current_leader(self.id, "the node becomes the leader")
            .await
            .expect("a leader");
        within_test_timeout(until_leadership_confirmed(self.raft.metrics())).await;
    }

    /// Writes an arbitrary entry, and returns its index.
    pub(super) async fn write(&self, number: u32) -> u64 {
        self.try_write(number).await.expect("written")
    }

    /// Writes an arbitrary entry, and returns its index, or `None` if this node is not the leader.
    pub(super) async fn try_write(&self, number: u32) -> Option<u64> {
        let op = Op::DeleteKey {
            name: format!("key-{number}"),
        };
        let proposal = Proposal {
            request_id: u128::from(number),
            op,
        };
        let command = Command {
            proposals: vec![proposal],
        };
        until_leadership_confirmed(self.raft.metrics()).await;
        let written = self.raft.client_write(command.into()).await.ok()?;
        Some(written.log_id.index)
    }
}

/// Makes all `nodes` voters of one cluster, with the first as the leader.
pub(super) async fn form_cluster(nodes: &[Node]) {
    let leader = &nodes[0];
    leader.bootstrap_cluster().await;
    for node in &nodes[1..] {
        let learner = leader.raft.add_learner(node.id, node.member.clone(), true);
        within_test_timeout(learner).await.expect("a learner");
    }
    let voters: BTreeSet<_> = nodes.iter().map(|node| node.id).collect();
    let change = leader.raft.change_membership(voters, false);
    within_test_timeout(change).await.expect("voters");
}

pub(crate) async fn open(path: &Path, hooks: Arc<dyn DiskHooks>) -> Storage {
    let path = path.to_owned();
    let opened = task::spawn_blocking(move || Storage::open(&path, hooks));
    opened.await.expect("a task").expect("a storage")
}

/// Returns a Raft configuration with generous timeouts, because the machine may be busy with other
/// tests.
pub(crate) fn config() -> Arc<openraft::Config> {
    let config = openraft::Config {
        heartbeat_interval: 100,
        election_timeout_min: 1000,
        election_timeout_max: 61_000,
        enable_leader_restore: Some(false),
        enable_elect: false,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        snapshot_policy: openraft::SnapshotPolicy::Never,
        ..openraft::Config::default()
    };
    Arc::new(config.validate().expect("a configuration"))
}

pub(super) fn rpc_timeout_ms(millis: u64) -> RPCOption {
    RPCOption::new(Duration::from_millis(millis))
}

/// Returns a keyring with one root key. Each node starts with `keyring(0)`.
pub(super) fn keyring(seed: u8) -> Keyring {
    Keyring::new(vec![RootKey::from_bytes(Key256::new([seed; 32]))]).expect("a keyring")
}
