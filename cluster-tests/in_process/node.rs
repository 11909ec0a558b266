//! A node on its own thread in the test process: the server's components from the keystore down, with a real data
//! directory and real TLS sockets.
//!
//! The node's runtime is single-threaded, so one blocking task pauses the whole node, except for disk operations in
//! progress.

use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use keswick::internals::{
    ActorExitGuard, ClusterNode, Key256, Keyring, Published, RaftKeyStore, RaftNodeParts,
    RecordSealer, RootKey, Settings, Storage, StorageHandle,
};
use tempfile::TempDir;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{oneshot, watch};

use super::access::{NodeHandles, NodeSlot};
use super::disk::Disk;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Name of the threads that run nodes.
pub(super) const THREAD_NAME: &str = "in-process-node";

/// A node's settings and data directory, and its thread while it runs.
pub(super) struct Node {
    settings: Settings,
    port: u16,
    directory: TempDir,
    pub(super) door: NodeSlot,
    running: Option<RunningNode>,
}

struct RunningNode {
    thread: JoinHandle<()>,
    end: oneshot::Sender<StopMode>,
    disk: Arc<Disk>,
    runtime: Handle,
    /// Dropping this sender resumes a paused node.
    pause: Option<mpsc::Sender<()>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StopMode {
    /// Graceful shutdown, as after SIGTERM.
    Orderly,
    /// All tasks are dropped at their next await point.
    Abrupt,
}

impl Node {
    pub(super) fn new(settings: Settings, port: u16) -> Self {
        Self {
            settings,
            port,
            directory: tempfile::tempdir().expect("a directory"),
            door: NodeSlot::default(),
            running: None,
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.settings.name
    }

    /// Returns the address at which the other nodes reach this node.
    pub(super) fn address(&self) -> &str {
        &self.settings.cluster_address
    }

    pub(super) fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Changes the node's cluster port, effective from the next start.
    pub(super) fn relocate(&mut self, port: u16) {
        let address = format!("127.0.0.1:{port}");
        self.port = port;
        self.settings.cluster_address = address;
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Starts the node without waiting until it is ready. Returns the reason if it refuses to start.
    pub(super) fn start(&mut self) -> Result<(), String> {
        let disk = Arc::new(Disk::default());
        let (tell, started) = mpsc::channel();
        let (end, ended) = oneshot::channel();
        let life = NodeThreadContext {
            settings: self.settings.clone(),
            port: self.port,
            path: self.data(),
            disk: Arc::clone(&disk),
            door: self.door.clone(),
        };
        let thread = std::thread::Builder::new()
            .name(THREAD_NAME.to_owned())
            .spawn(move || life.run(&tell, ended))
            .expect("a thread");
        let runtime = started.recv_timeout(WAIT_TIMEOUT).expect("a node")?;
        self.running = Some(RunningNode {
            thread,
            end,
            disk,
            runtime,
            pause: None,
        });
        Ok(())
    }

    /// Kills the node: it writes nothing more and stops responding.
    pub(super) fn kill(&mut self) {
        if let Some(running) = self.running.take() {
            running.disk.fail_permanently();
            self.door.set(None);
            running.until_exited(Some(StopMode::Abrupt));
        }
    }

    pub(super) fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            running.until_exited(Some(StopMode::Orderly));
        }
    }

    /// Blocks the node's runtime until [`Self::resume`] is called.
    pub(super) fn pause(&mut self) {
        if let Some(running) = &mut self.running
            && running.pause.is_none()
        {
            let (pause, paused) = mpsc::channel::<()>();
            running.runtime.spawn(async move {
                // Blocks until the sender is dropped.
                let _ = paused.recv();
            });
            running.pause = Some(pause);
        }
    }

    pub(super) fn resume(&mut self) {
        if let Some(running) = &mut self.running {
            running.pause = None;
        }
    }

    pub(super) fn disk(&self) -> Option<&Disk> {
        self.running.as_ref().map(|running| &*running.disk)
    }

    /// Waits for the node to shut itself down, as it does after a disk failure.
    pub(super) fn until_exited(&mut self) {
        if let Some(running) = self.running.take() {
            running.until_exited(None);
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Skip the cleanup during a panic: the test has already reported its failure.
        if !std::thread::panicking() {
            self.kill();
        }
    }
}

impl RunningNode {
    /// Sends `end`, if any, and waits for the node's thread to exit. Panics if that times out or the thread panicked.
    fn until_exited(self, end: Option<StopMode>) {
        let Self {
            thread,
            end: tell,
            pause,
            ..
        } = self;
        drop(pause);
        let untold = match end {
            Some(end) => {
                // Ignore the error: the node may already have exited after a disk failure.
                let _ = tell.send(end);
                None
            }
            // Keep the sender alive, because dropping it would also end the node.
            None => Some(tell),
        };
        wait_for("the end of a node", WAIT_TIMEOUT, || {
            thread.is_finished().then_some(())
        });
        thread.join().expect("a node that ends without a panic");
        drop(untold);
    }
}

/// Reports the runtime of a started node, or the reason why it refuses to start.
type StartupSender = mpsc::Sender<Result<Handle, String>>;

/// Everything that a node's thread needs.
struct NodeThreadContext {
    settings: Settings,
    port: u16,
    path: PathBuf,
    disk: Arc<Disk>,
    door: NodeSlot,
}

impl NodeThreadContext {
    fn run(self, started: &StartupSender, ended: oneshot::Receiver<StopMode>) {
        let door = self.door.clone();
        let storage = match Storage::open(&self.path, Arc::<Disk>::clone(&self.disk)) {
            Ok(storage) => storage,
            Err(refusal) => return report_startup_failure(started, &refusal),
        };
        let handle = storage.handle.clone();
        let system = actix::System::with_tokio_rt(|| {
            let mut runtime = Builder::new_current_thread();
            runtime.thread_name(THREAD_NAME).enable_all();
            runtime.build().expect("a runtime")
        });
        system.block_on(self.serve_until_stopped(storage, started, ended));
        door.set(None);
        // Dropping the actix system cancels all remaining tasks.
        drop(system);
        close_storage(&handle);
    }

    async fn serve_until_stopped(
        self,
        storage: Storage,
        started: &StartupSender,
        ended: oneshot::Receiver<StopMode>,
    ) {
        let (dies, mut death) = watch::channel(false);
        let watch = move |part| {
            let dies = dies.clone();
            ActorExitGuard::new(part, move |_| {
                dies.send_replace(true);
            })
        };
        let root_key = RootKey::from_bytes(Key256::new([1; 32]));
        let seals = Arc::new(RecordSealer::new(
            Keyring::new(vec![root_key]).expect("a keyring"),
        ));
        let founder = Arc::clone(&seals);
        let parts = RaftNodeParts {
            storage,
            settings: self.settings,
            listener: listen(self.port),
            authority_seeds: vec![Key256::new([2; 32])],
            root_keys: Published::new(Vec::new()),
            can_migrate: Published::new(false),
            found: Arc::new(move || founder.founding_op(false)),
        };
        let node = ClusterNode::start(parts, &Handle::current(), watch).await;
        let node = match node {
            Ok(node) => node,
            Err(refusal) => return report_startup_failure(started, &refusal),
        };
        let raft = node.handle().clone();
        self.door.set(Some(NodeHandles {
            store: Arc::new(RaftKeyStore::new(raft.clone(), seals)),
            raft,
            runtime: Handle::current(),
        }));
        // Ignore the error: the test may have ended.
        let _ = started.send(Ok(Handle::current()));
        let end = tokio::select! {
            end = ended => end.unwrap_or(StopMode::Abrupt),
            _ = death.wait_for(|is_dead| *is_dead) => StopMode::Orderly,
        };
        if end == StopMode::Orderly {
            node.stop().await;
            self.door.set(None);
        }
    }
}

fn report_startup_failure(started: &StartupSender, refusal: &dyn std::error::Error) {
    // Ignore the error: the test may have ended.
    let _ = started.send(Err(refusal.to_string()));
}

/// Closes the database, as process exit would. The engine still flushes its buffers, but data that the node buffered is
/// lost.
fn close_storage(storage: &StorageHandle) {
    let runtime = Builder::new_current_thread().enable_all().build();
    let closed = runtime
        .expect("a runtime")
        .block_on(async { tokio::time::timeout(WAIT_TIMEOUT, storage.close()).await });
    // Ignore the error: on a failed or dead disk, it is enough that the database is released.
    let _ = closed.expect("a database that can be closed");
}

/// Binds the cluster port, retrying because a killed node may hold it for a moment.
fn listen(port: u16) -> TcpListener {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
    let listener = wait_for("the cluster port", Duration::from_secs(10), bind);
    listener.set_nonblocking(true).expect("a socket");
    listener
}
