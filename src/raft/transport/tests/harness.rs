//! Nodes in one process, with real disks, real sockets and real Raft, and a network that fails as the
//! test wants.

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use openraft::network::{RPCOption, RaftNetworkFactory};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;

use crate::base::secret::Key256;
use crate::crypto::at_rest::RootKeyId;
use crate::machine::{Command, Op, Proposal};
use crate::raft::contradiction::RefusedLeader;
use crate::raft::elections::{Elections, Timing};
use crate::raft::error::{ClusterError, ProposeError};
use crate::raft::handle::Raft;
use crate::raft::keystore_probe::{KeystoreAnswer, KeystoreProbe};
use crate::raft::levels::Support;
use crate::raft::membership::{MembershipError, Removal};
use crate::raft::messages::Committed;
use crate::raft::peers::Description;
use crate::raft::root_key_request::RootKeyRequest;
use crate::raft::transport::dial::{DialMap, Dialer};
use crate::raft::transport::network::{Network, NodeClient};
use crate::raft::transport::serve::{ControlRpc, NodeServer, RpcFuture};
use crate::raft::transport::tls::{Authority, ClusterTls};
use crate::raft::view::Contact;
use crate::storage::{
    DiskHooks, LogId, Member, NodeId, RealDisk, Storage, StorageHandle, TypeConfig,
};

/// Longer than anything here may take.
const PATIENCE: Duration = Duration::from_secs(60);

/// Fails instead of hanging.
pub(in crate::raft) async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future)
        .await
        .expect("in time")
}

pub(super) fn authorities(seeds: &[u8]) -> Vec<Authority> {
    let derive = |seed: &u8| Authority::derive(&Key256::new([*seed; 32])).expect("an authority");
    seeds.iter().map(derive).collect()
}

/// Leads addresses elsewhere, and counts how often anything is dialed.
#[derive(Default)]
pub(super) struct TestMap {
    detours: Mutex<HashMap<String, String>>,
    dialed: AtomicUsize,
}

impl TestMap {
    pub(super) fn lead(&self, address: &str, elsewhere: String) {
        let mut detours = self.detours.lock().expect("a lock");
        detours.insert(address.to_owned(), elsewhere);
    }

    pub(super) fn dialed(&self) -> usize {
        self.dialed.load(Ordering::SeqCst)
    }
}

impl DialMap for TestMap {
    fn route(&self, address: &str) -> String {
        self.dialed.fetch_add(1, Ordering::SeqCst);
        let detours = self.detours.lock().expect("a lock");
        detours
            .get(address)
            .map_or(address, String::as_str)
            .to_owned()
    }
}

/// Describes its node, and never finishes a proposal.
struct Control {
    id: NodeId,
    member: Member,
    proposed: Arc<Notify>,
}

impl ControlRpc for Control {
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

    fn describe(&self) -> RpcFuture<'_, Description> {
        Box::pin(async {
            Description {
                id: self.id,
                member: self.member.clone(),
                is_fresh: true,
                root_keys: Vec::new(),
                used_root_keys: Vec::new(),
                is_disk_full: false,
                can_migrate: false,
                applied: None,
                version: String::new(),
                phase: String::new(),
                support: Support::default(),
                clean_epoch: None,
                renews_database: false,
                duplicates: Vec::new(),
            }
        })
    }

    fn note_duplicate(&self, _: &str) {}

    fn probe_keystore(&self, _: KeystoreProbe) -> RpcFuture<'_, KeystoreAnswer> {
        Box::pin(async { KeystoreAnswer::Unknown })
    }

    fn propose(&self, _: Command, _: Duration) -> RpcFuture<'_, Result<Committed, ProposeError>> {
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

    fn remove(&self, _: Removal) -> RpcFuture<'_, Result<LogId, MembershipError>> {
        Box::pin(async { Err(ClusterError::Overloaded.into()) })
    }

    fn trigger_election(&self) -> RpcFuture<'_, Result<(), ClusterError>> {
        Box::pin(async {
            Err(ClusterError::Stopped(
                "the node is shutting down".to_owned(),
            ))
        })
    }
}

/// Task that runs [`Elections::run`] until it is dropped.
struct ElectionTimer(JoinHandle<()>);

impl Drop for ElectionTimer {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A running node. It neither campaigns nor steps down by itself before [`Self::start_election_timer`], so the leader
/// stays the same however slow the machine is.
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) member: Member,
    pub(super) tls: ClusterTls,
    pub(super) map: Arc<TestMap>,
    pub(super) dialer: Dialer,
    pub(super) raft: Raft,
    pub(super) storage: StorageHandle,
    pub(super) contact: Arc<Contact>,
    pub(super) elections: Elections,
    election_timer: OnceLock<ElectionTimer>,
    /// Told of each proposal that arrives.
    pub(super) proposed: Arc<Notify>,
    pub(super) stop: Option<oneshot::Sender<()>>,
    pub(super) serving: JoinHandle<()>,
    _directory: tempfile::TempDir,
}

impl Node {
    pub(super) async fn start(name: &str) -> Self {
        Self::start_with(name, Arc::new(RealDisk), config(), |network| network).await
    }

    /// A node on a disk that `hooks` disturbs, with a timing, and with the network that `wrap` makes of
    /// the real one.
    pub(super) async fn start_with<N>(
        name: &str,
        hooks: Arc<dyn DiskHooks>,
        config: Arc<openraft::Config>,
        wrap: impl FnOnce(Network) -> N,
    ) -> Self
    where
        N: RaftNetworkFactory<TypeConfig>,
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
        let map = Arc::new(TestMap::default());
        let dialer = Dialer::new(tls.clone(), Handle::current(), Arc::clone(&map) as Arc<_>);
        let contact = Arc::new(Contact::new());
        let network = wrap(Network::new(
            dialer.clone(),
            &handle,
            Arc::clone(&contact),
            Arc::default(),
        ));
        let after_vote = log.after_vote();
        let raft = Raft::new(id, Arc::clone(&config), network, log, state).await;
        let raft = raft.expect("consensus");
        let peers = Arc::new(dialer.clone());
        let timing = Timing {
            lease: Duration::from_millis(config.election_timeout_min),
            patience: Duration::from_millis(config.election_timeout_min) * 3,
        };
        let elections = Elections::new(raft.clone(), peers, timing);
        elections.pause_after_slow_votes(&after_vote);
        let proposed = Arc::new(Notify::new());
        let server = NodeServer {
            raft: raft.clone(),
            storage: handle.clone(),
            contact: Arc::clone(&contact),
            refused: Arc::new(RefusedLeader::new(elections.clone())),
            elections: elections.clone(),
            control: Arc::new(Control {
                id,
                member: member.clone(),
                proposed: Arc::clone(&proposed),
            }),
            tls: tls.clone(),
        };
        let (stop, stopped) = oneshot::channel();
        let serving = tokio::spawn(server.serve(listener, async {
            let _ = stopped.await;
        }));
        Self {
            id,
            member,
            tls,
            map,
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

    /// openraft's client of `other`.
    pub(super) async fn client_of(&self, other: &Self) -> NodeClient {
        let contact = Arc::clone(&self.contact);
        let mut network = Network::new(self.dialer.clone(), &self.storage, contact, Arc::default());
        network.new_client(other.id, &other.member).await
    }

    /// Lets this node campaign when it hears no leader, and step down when no majority responds.
    pub(super) fn start_election_timer(&self) {
        let start = || ElectionTimer(tokio::spawn(self.elections.clone().run()));
        self.election_timer.get_or_init(start);
    }

    /// Begins a cluster of this node alone.
    pub(super) async fn found(&self) {
        let members = [(self.id, self.member.clone())];
        let founded = self
            .raft
            .initialize(std::collections::BTreeMap::from(members));
        founded.await.expect("founded");
        let leads = self.raft.wait(Some(PATIENCE));
        let leads = leads.current_leader(self.id, "it leads");
        leads.await.expect("a leader");
    }

    /// Writes some entry, and gives its index.
    pub(super) async fn write(&self, number: u32) -> u64 {
        self.try_write(number).await.expect("written")
    }

    /// As [`Self::write`]; nothing if this node does not lead.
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
        let written = self.raft.client_write(command.into()).await;
        Some(written.ok()?.log_id.index)
    }
}

/// Makes all of them voters of one cluster, which the first leads.
pub(super) async fn unite(nodes: &[Node]) {
    let leader = &nodes[0];
    leader.found().await;
    for node in &nodes[1..] {
        let learner = leader.raft.add_learner(node.id, node.member.clone(), true);
        soon(learner).await.expect("a learner");
    }
    let voters: BTreeSet<_> = nodes.iter().map(|node| node.id).collect();
    let voting = leader.raft.change_membership(voters, false);
    soon(voting).await.expect("voters");
}

pub(in crate::raft) async fn open(path: &Path, hooks: Arc<dyn DiskHooks>) -> Storage {
    let path = path.to_owned();
    let opened = tokio::task::spawn_blocking(move || Storage::open(&path, hooks));
    opened.await.expect("a task").expect("a storage")
}

/// Slack, for the machine may be busy with other tests.
pub(in crate::raft) fn config() -> Arc<openraft::Config> {
    let config = openraft::Config {
        heartbeat_interval: 100,
        election_timeout_min: 1000,
        election_timeout_max: 1001,
        enable_elect: false,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        snapshot_policy: openraft::SnapshotPolicy::Never,
        ..openraft::Config::default()
    };
    Arc::new(config.validate().expect("a configuration"))
}

pub(super) fn option(millis: u64) -> RPCOption {
    RPCOption::new(Duration::from_millis(millis))
}
