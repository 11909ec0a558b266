//! A simulated machine with its configuration, and the program that runs on it: the server's components from the
//! keystore down.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::phase::Phase;
use keswick_base::secret::Key256;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::published::Published;
use keswick_cluster::{ClusterAdmin, KeyLifecycleSettings, RaftKeyStore, RecordSealer};
use keswick_crypto::at_rest::{Keyring, RootKey, RootKeyId};
use keswick_raft::{ClusterNode, NodeEnvironment, RaftHandle, RaftNodeParts, Settings};
use keswick_storage::{NodeId, Storage, StorageHandle};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use crate::plan::Setup;
use crate::world::disk;
use crate::world::grpc::{NetworkInterface, address_of};
use crate::world::process::{MachineClock, Process};
use crate::world::timeline::{self, Millis, ProcessId};

/// Secret from which the nodes derive their certificate authority.
pub(crate) const JOIN_SECRET: [u8; 32] = [0xaa; 32];

/// A machine and the node on it.
pub(crate) struct Node {
    pub(crate) index: usize,
    /// Node ID in the data directory. `None` until the node has started on its current disk.
    pub(crate) id: Option<NodeId>,
    /// Number of times that the disk was emptied or replaced by an older copy.
    pub(crate) disks_replaced: usize,
    pub(crate) clock: MachineClock,
    /// Highest feature level that the installed release supports.
    pub(crate) release: u32,
    /// When the release was installed.
    pub(crate) installed_at: Millis,
    /// Numbers of the configured root keys, the preferred one first.
    pub(crate) root_keys: Vec<u8>,
    /// Value of `cluster.site`.
    pub(crate) site: &'static str,
    /// Whether the node has `cluster.without_quorum: decrypt`.
    pub(crate) decrypts_without_quorum: bool,
    /// Time at which the node is started if it isn't running.
    pub(crate) starts_at: Millis,
    /// Whether the running process has had contact with a quorum.
    pub(crate) has_had_contact: bool,
    generations: u32,
    pub(crate) process: Option<Process>,
    status: Rc<RefCell<Status>>,
    stop: Rc<Notify>,
}

/// What the program of a node is doing.
#[derive(Clone, Default)]
pub(crate) enum Status {
    #[default]
    Starting,
    Serving(Rc<Server>),
    Exited(Exit),
}

/// Reason why the program of a node has exited by itself.
#[derive(Clone, Debug)]
pub(crate) enum Exit {
    Stopped,
    /// The node has stopped because one of its components has failed.
    Failed,
    RefusedToStart(String),
}

/// The components of a running node.
pub(crate) struct Server {
    pub(crate) raft: RaftHandle,
    pub(crate) storage: StorageHandle,
    pub(crate) store: RaftKeyStore,
    pub(crate) admin: Arc<ClusterAdmin>,
    pub(crate) seals: Arc<RecordSealer>,
    root_key_ids: Published<Vec<RootKeyId>>,
}

pub(crate) fn name_of(node: usize) -> String {
    format!("node{node}")
}

pub(crate) fn root_key(number: u8) -> RootKey {
    RootKey::from_bytes(Key256::new([number; 32]))
}

fn sealer(root_keys: &[u8]) -> (RecordSealer, Vec<RootKeyId>) {
    let keys: Vec<RootKey> = root_keys.iter().copied().map(root_key).collect();
    let ids = keys.iter().map(RootKey::id).collect();
    (
        RecordSealer::new(Keyring::new(keys).expect("a keyring")),
        ids,
    )
}

impl Node {
    pub(crate) fn new(index: usize, release: u32) -> Self {
        Self {
            index,
            id: None,
            disks_replaced: 0,
            clock: MachineClock::EXACT,
            release,
            installed_at: 0,
            root_keys: vec![1],
            site: "",
            decrypts_without_quorum: false,
            starts_at: 0,
            has_had_contact: false,
            generations: 0,
            process: None,
            status: Rc::default(),
            stop: Rc::default(),
        }
    }

    /// Starts a process that has no program yet.
    pub(crate) fn start_process(&mut self) -> &Process {
        let id = ProcessId {
            node: self.index,
            generation: self.generations,
        };
        self.generations += 1;
        self.process.insert(Process::start(id, self.release))
    }

    pub(crate) fn start_server(&mut self, setup: &Setup) {
        let process = self.start_process();
        let (id, boot_clock) = (process.id, process.boot_clock());
        let program = Program {
            id,
            settings: self.settings(setup),
            rules: KeyLifecycleSettings {
                deleted_for: setup.keep_deleted_hours,
                rotate_every: 0,
            },
            root_keys: self.root_keys.clone(),
            environment: NodeEnvironment {
                listener: Box::new(NetworkInterface(id)),
                connector: Arc::new(NetworkInterface(id)),
                boot_clock,
            },
        };
        let (status, stop) = (Rc::clone(&self.status), Rc::clone(&self.stop));
        self.spawn(async move {
            let exit = program.run(&status, &stop).await;
            status.replace(Status::Exited(exit.unwrap_or_else(Exit::RefusedToStart)));
        });
    }

    /// Returns the default settings of a server, except for those that `setup` varies.
    pub(crate) fn settings(&self, setup: &Setup) -> Settings {
        Settings {
            name: name_of(self.index),
            cluster_address: address_of(self.index),
            api_address: String::new(),
            founders: (0..setup.nodes)
                .map(|node| (name_of(node), address_of(node)))
                .collect(),
            routes: Vec::new(),
            heartbeat: Duration::from_millis(100),
            election_timeout: Duration::from_millis(600),
            former_directory: None,
            stale_reads_max: Duration::from_millis(setup.stale_reads),
            decrypts_without_quorum: self.decrypts_without_quorum,
            enforces_memory_limit: true,
            site: self.site.to_owned(),
            keep_deleted_hours: 0,
            rotate_every_hours: 0,
            level_age: Duration::from_millis(timeline::now() - self.installed_at),
            cluster_id: None,
            raise_level_after: Some(Duration::from_millis(setup.raise_level_after)),
        }
    }

    /// Runs `task` inside the node's process. Does nothing if the node is not running.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        if let Some(process) = &self.process {
            timeline::deliver(process.id, move || drop(tokio::task::spawn_local(task)));
        }
    }

    /// Asks the node to shut down, as SIGTERM does.
    pub(crate) fn request_stop(&self) {
        let stop = Rc::clone(&self.stop);
        self.spawn(async move { stop.notify_one() });
    }

    /// Drops the process with all of its tasks.
    pub(crate) fn end_process(&mut self) {
        (self.process, self.has_had_contact) = (None, false);
        (self.status, self.stop) = (Rc::default(), Rc::default());
    }

    /// Changes the configured root keys, and reloads the node if it is running.
    pub(crate) fn configure_root_keys(&mut self, root_keys: Vec<u8>) {
        let (next, ids) = sealer(&root_keys);
        self.root_keys = root_keys;
        let status = Rc::clone(&self.status);
        self.spawn(async move {
            // A node that is starting has already read its configuration.
            while matches!(*status.borrow(), Status::Starting) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            if let Status::Serving(server) = &*status.borrow() {
                server
                    .raft
                    .root_keys()
                    .prove_root_keys(&next.keyring())
                    .expect("a certificate");
                server.seals.replace(&next);
                server.root_key_ids.publish(ids);
            }
        });
    }

    pub(crate) fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Returns the components of the node, or `None` if it is not serving.
    pub(crate) fn server(&self) -> Option<Rc<Server>> {
        match self.status() {
            Status::Serving(server) => Some(server),
            Status::Starting | Status::Exited(_) => None,
        }
    }
}

/// What a node's program needs to start.
struct Program {
    id: ProcessId,
    settings: Settings,
    rules: KeyLifecycleSettings,
    root_keys: Vec<u8>,
    environment: NodeEnvironment,
}

impl Program {
    /// Starts the node in the same order as `node::cluster`, and serves until `stop` is notified or a component fails.
    async fn run(self, status: &RefCell<Status>, stop: &Notify) -> Result<Exit, String> {
        let storage = Storage::open_in(
            &disk::data_directory(self.id.node),
            disk::environment(self.id),
        )
        .map_err(|error| error.to_string())?;
        let (seals, ids) = sealer(&self.root_keys);
        let (seals, root_key_ids) = (Arc::new(seals), Published::new(ids));
        let handle = storage.handle.clone();
        seals
            .check(&handle.applied().load().state)
            .map_err(|error| error.to_string())?;

        let founder = Arc::clone(&seals);
        let parts = RaftNodeParts {
            storage,
            settings: self.settings,
            environment: self.environment,
            authority_seeds: vec![Key256::new(JOIN_SECRET)],
            keyring: seals.keyring(),
            root_keys: root_key_ids.clone(),
            can_migrate: Published::new(false),
            found: Arc::new(move || founder.bootstrap_op(false)),
        };

        let (failure, mut has_failed) = watch::channel(false);
        let guard = move |component| {
            let failure = failure.clone();
            ActorExitGuard::new(component, move |_| {
                failure.send_modify(|has_failed| *has_failed = true);
            })
        };
        let node = ClusterNode::start(parts, &Handle::current(), guard)
            .await
            .map_err(|error| error.to_string())?;

        let raft = node.handle().clone();
        status.replace(Status::Serving(Rc::new(Server {
            store: RaftKeyStore::new(raft.clone(), Arc::clone(&seals)).with_rules(self.rules),
            admin: administer(&raft, &seals),
            raft,
            storage: handle,
            seals,
            root_key_ids,
        })));

        let exit = tokio::select! {
            () = stop.notified() => Exit::Stopped,
            _ = has_failed.wait_for(|has_failed| *has_failed) => Exit::Failed,
        };
        node.stop().await;
        Ok(exit)
    }
}

/// Creates the administration interface, and lets the node report its readiness to the other nodes.
fn administer(raft: &RaftHandle, seals: &Arc<RecordSealer>) -> Arc<ClusterAdmin> {
    let (raft, seals, external) = (raft.clone(), Arc::clone(seals), Published::new(None));
    let admin = ClusterAdmin::new(
        raft,
        seals,
        Arc::default(),
        Arc::default(),
        external,
        Handle::current(),
    );
    let admin = Arc::new(admin);
    let weak = Arc::downgrade(&admin);
    admin.set_phase_provider(move || {
        weak.upgrade()
            .and_then(|admin| admin.local_phase())
            .unwrap_or(Phase::Draining)
    });
    admin
}
