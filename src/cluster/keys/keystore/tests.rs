//! Tests of the cluster's keystore, on a single-node cluster with a real disk.

mod versions;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;

use keswick_base::secret::Key256;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_base::testing::polling;
use keswick_crypto::at_rest::{Keyring, RootKey};
use keswick_http_client::CircuitView;
use keswick_keystore::command::{ChangeOutcome, KeyCommand};
use keswick_keystore::fs::AsyncDirectory;
use keswick_keystore::testing::contract;
use keswick_keystore::{Extension, KeystoreGuarantees};
use keswick_raft::{ClusterNode, NodeEnvironment, RaftNodeParts, Settings};
use keswick_storage::{DiskFile, DiskHooks, NoopDiskHooks, Storage};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::*;

/// A single-node cluster on its own thread. Dropping it stops the node.
struct SingleNodeCluster {
    store: RaftKeyStore,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

fn settings() -> Settings {
    Settings {
        name: "node1".to_owned(),
        cluster_address: "127.0.0.1:7374".to_owned(),
        api_address: String::new(),
        founders: vec![("node1".to_owned(), "127.0.0.1:7374".to_owned())],
        routes: Vec::new(),
        heartbeat: Duration::from_millis(100),
        election_timeout: Duration::from_millis(600),
        former_directory: None,
        stale_reads_max: Duration::from_secs(300),
        decrypts_without_quorum: false,
        enforces_memory_limit: true,
        site: String::new(),
        keep_deleted_hours: 0,
        rotate_every_hours: 0,
        level_age: Duration::ZERO,
        cluster_id: None,
        raise_level_after: Some(Duration::ZERO),
    }
}

/// The byte that the cluster's root key repeats 32 times.
const ROOT_KEY_BYTE: u8 = 1;

fn root_key(byte: u8) -> RootKey {
    RootKey::from_bytes(Key256::new([byte; 32]))
}

impl SingleNodeCluster {
    fn open(path: &Path) -> Self {
        Self::open_on(path, Arc::new(NoopDiskHooks))
    }

    fn open_on(path: &Path, hooks: Arc<dyn DiskHooks>) -> Self {
        let path = path.to_owned();
        let (store_sender, store_receiver) = mpsc::channel();
        let (stop, stop_receiver) = oneshot::channel();
        let thread = std::thread::spawn(move || {
            let runtime = || {
                let mut builder = tokio::runtime::Builder::new_multi_thread();
                builder
                    .worker_threads(2)
                    .enable_all()
                    .build()
                    .expect("a runtime")
            };
            actix::System::with_tokio_rt(runtime).block_on(run(
                path,
                hooks,
                store_sender,
                stop_receiver,
            ));
        });
        let store = store_receiver.recv().expect("a store");
        Self {
            store,
            stop: Some(stop),
            thread: Some(thread),
        }
    }
}

async fn run(
    path: PathBuf,
    hooks: Arc<dyn DiskHooks>,
    store_sender: mpsc::Sender<RaftKeyStore>,
    stop_receiver: oneshot::Receiver<()>,
) {
    let storage = Storage::open(&path, hooks).expect("a data directory");
    let keyring = Keyring::new(vec![root_key(ROOT_KEY_BYTE)]).expect("a keyring");
    let seals = Arc::new(RecordSealer::new(keyring));
    let bootstrap_seals = Arc::clone(&seals);
    let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let parts = RaftNodeParts {
        storage,
        settings: settings(),
        environment: NodeEnvironment::of_server(listener),
        authority_seeds: vec![Key256::new([2; 32])],
        keyring: seals.keyring(),
        root_keys: Published::new(Vec::new()),
        can_migrate: Published::new(false),
        // Builds the operation with which this node founds the cluster.
        found: Arc::new(move || bootstrap_seals.bootstrap_op(/* keys_elsewhere */ false)),
    };
    let exit_guard = |name| ActorExitGuard::new(name, |_| {});
    let node = ClusterNode::start(parts, &Handle::current(), exit_guard)
        .await
        .expect("a node");
    node.until_bootstrapped().await;
    let store = RaftKeyStore::new(node.handle().clone(), seals);
    store_sender.send(store).expect("a test");
    // Ignore the error: dropping the sender, as in a panic, also stops the node.
    let _ = stop_receiver.await;
    node.stop().await;
}

impl Drop for SingleNodeCluster {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            thread.join().expect("a clean stop");
        }
    }
}

impl KeyStore for SingleNodeCluster {
    fn describe(&self) -> StoreDescription {
        self.store.describe()
    }

    fn properties(&self) -> KeystoreGuarantees {
        self.store.properties()
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        self.store.status()
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        self.store.change(command)
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.store.get(name)
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        self.store.list(prefix, start, limit)
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        self.store.close()
    }

    fn extension(&self) -> Extension<'_> {
        Extension::None
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        None
    }

    fn circuit(&self) -> Option<CircuitView> {
        None
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.get(name)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn keeps_the_contract() {
    let root = tempfile::tempdir().expect("a directory");
    let count = AtomicUsize::new(0);
    let values = contract::AcceptedValues {
        large: 8 << 10,
        text_only: false,
    };
    let make = async || {
        let number = count.fetch_add(1, Ordering::Relaxed);
        let cluster = SingleNodeCluster::open(&root.path().join(number.to_string()));
        Arc::new(cluster)
    };
    contract::check_with(values, make).await;
    let path = root.path().join("durable");
    contract::check_durable(|| Arc::new(SingleNodeCluster::open(&path))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_create_at_the_limit_of_keys_is_not_retried() {
    let root = tempfile::tempdir().expect("a directory");
    let cluster = SingleNodeCluster::open(root.path());
    let error = cluster
        .store
        .change_error(ProposeError::Rejected(Rejection::TooMany));
    assert!(
        !error.is_transient() && error.to_string().contains("limit of 1000000 keys"),
        "{error}"
    );
}

/// Neither a key nor the root key appears in any file on disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_plaintext_key_is_on_the_disk() {
    let root = tempfile::tempdir().expect("a directory");
    let secret = b"a secret that is easy to find again";
    {
        let store = SingleNodeCluster::open(root.path());
        let name = KeyName::parse("my-key").expect("a name");
        store
            .create(name, SecretBytes::new(secret.to_vec()))
            .await
            .expect("created");
        assert_eq!(store.get(name).await.expect("a value").expose(), secret);
    }

    // Search for both ends of the secret, so that a partial copy is found too.
    let (secret_start, secret_end) = (&secret[..12], &secret[20..]);
    let root_key_bytes = [ROOT_KEY_BYTE; 32];

    let mut files = vec![root.path().to_owned()];
    let mut bytes = 0;
    let mut has_name = false;
    while let Some(path) = files.pop() {
        if path.is_dir() {
            let entries = std::fs::read_dir(&path).expect("a directory");
            files.extend(entries.map(|entry| entry.expect("an entry").path()));
            continue;
        }

        let content = std::fs::read(&path).expect("a file");
        bytes += content.len();
        has_name |= content.windows(6).any(|window| window == b"my-key");
        for part in [secret_start, secret_end, &root_key_bytes[..]] {
            let contains_part = content.windows(part.len()).any(|window| window == part);
            assert!(!contains_part, "{} holds a part of the key", path.display());
        }
    }

    assert!(bytes > 0 && has_name, "the search found nothing at all");
}

/// Of many concurrent creations of one name exactly one succeeds, and reads return its key.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn exactly_one_concurrent_creation_of_a_name_succeeds() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Arc::new(SingleNodeCluster::open(root.path()));

    let creates = (0..200_u8).map(|number| {
        let store = Arc::clone(&store);
        task::spawn(async move {
            let name = KeyName::parse("contended").expect("a name");
            match store.create(name, SecretBytes::new(vec![number; 8])).await {
                Ok(()) => Some(number),
                Err(StoreError::Exists) => None,
                Err(error) => panic!("{error}"),
            }
        })
    });
    let outcomes = futures_util::future::join_all(creates).await;
    let created: Vec<u8> = outcomes
        .into_iter()
        .filter_map(|outcome| outcome.expect("a task"))
        .collect();

    assert_eq!(created.len(), 1);
    let name = KeyName::parse("contended").expect("a name");
    assert_eq!(
        store.get(name).await.expect("a key").expose(),
        [created[0]; 8]
    );
}

/// A disk that can be made full, or so slow that an fsync takes a second.
#[derive(Default)]
struct BadDisk {
    is_full: AtomicBool,
    is_slow: AtomicBool,
}

impl DiskHooks for BadDisk {
    fn before_fsync(&self, _file: DiskFile) -> std::io::Result<()> {
        if self.is_slow.load(Ordering::SeqCst) {
            std::thread::park_timeout(Duration::from_secs(1));
        }
        Ok(())
    }

    fn free_bytes(&self, actual: u64) -> u64 {
        if self.is_full.load(Ordering::SeqCst) {
            0
        } else {
            actual
        }
    }
}

/// Creates keys with new names until the result satisfies `is_expected`.
async fn create_until(
    store: &SingleNodeCluster,
    prefix: &str,
    is_expected: impl Fn(&Result<(), StoreError>) -> bool,
) {
    let deadline = Instant::now() + polling::WAIT_TIMEOUT;
    for number in 0.. {
        let name = format!("{prefix}-{number}");
        let name = KeyName::parse(&name).expect("a name");
        let result = store.create(name, SecretBytes::new(vec![1; 8])).await;
        if is_expected(&result) {
            return;
        }
        assert!(Instant::now() < deadline, "{prefix}: {result:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_rejects_changes_and_serves_reads_until_space_is_freed() {
    let root = tempfile::tempdir().expect("a directory");
    let disk = Arc::new(BadDisk::default());
    let store = SingleNodeCluster::open_on(root.path(), Arc::<BadDisk>::clone(&disk));
    let name = KeyName::parse("before").expect("a name");
    let value = || SecretBytes::new(vec![7; 8]);
    store.create(name, value()).await.expect("created");

    disk.is_full.store(true, Ordering::SeqCst);
    create_until(&store, "full", |result| {
        matches!(result, Err(StoreError::Full { .. }))
    })
    .await;
    let refused = store
        .delete(name)
        .await
        .expect_err("a deletion needs space in the log");
    let text = refused.to_string();
    assert!(
        text.contains("disk of node 'node1' is nearly full"),
        "{text}"
    );

    assert_eq!(store.get(name).await.expect("a key").expose(), [7; 8]);
    let absent = KeyName::parse("absent").expect("a name");
    assert!(matches!(store.get(absent).await, Err(StoreError::NotFound)));
    store
        .status()
        .await
        .expect("the status needs no disk space");

    disk.is_full.store(false, Ordering::SeqCst);
    create_until(&store, "room", Result::is_ok).await;
    store.delete(name).await.expect("deleted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_slow_disk_causes_no_timeouts_and_does_not_delay_reads() {
    let root = tempfile::tempdir().expect("a directory");
    let disk = Arc::new(BadDisk::default());
    let store = Arc::new(SingleNodeCluster::open_on(
        root.path(),
        Arc::<BadDisk>::clone(&disk),
    ));
    let name = KeyName::parse("before").expect("a name");
    let value = || SecretBytes::new(vec![7; 8]);
    store.create(name, value()).await.expect("created");

    disk.is_slow.store(true, Ordering::SeqCst);
    let creates: Vec<_> = (0..100)
        .map(|number| {
            let store = Arc::clone(&store);
            task::spawn(async move {
                let name = format!("slow-{number}");
                let name = KeyName::parse(&name).expect("a name");
                store.create(name, SecretBytes::new(vec![1; 8])).await
            })
        })
        .collect();

    let (mut reads, mut slow_reads) = (0, 0);
    while !creates.iter().all(tokio::task::JoinHandle::is_finished) {
        let started_at = Instant::now();
        assert_eq!(store.get(name).await.expect("a key").expose(), [7; 8]);
        reads += 1;
        slow_reads += usize::from(started_at.elapsed() > Duration::from_millis(900));
        tokio::task::yield_now().await;
    }

    // The creations share fsyncs. With one fsync each, they would take 100 seconds and time out.
    for created in creates {
        created.await.expect("a task").expect("created in time");
    }
    assert!(reads > 0);
    // Allow one slow read, because the machine may stall. If reads waited for the disk, each fsync
    // would delay one.
    assert!(slow_reads < 2, "{slow_reads} of {reads} reads waited");
}
