//! Tests of keystore probes between nodes that have the same or different keystores.
//!
//! A node verifies its keystore with two [shared-keystore probes](crate::external::shared_keystore)
//! of the other nodes. The first compares some existing keys. A copy of the keystore would have
//! those too, so the second probe creates a temporary entry, which the other nodes must find. A
//! majority must confirm the keystore.
//!
//! [`FakePeers::add`] names the nodes `node1`, `node2` and so on. Nodes use the same keystore only
//! if they share one instance or one directory.

use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use keswick_keystore::StoreError;
use keswick_keystore::fs::FsStore;
use keswick_keystore::testing::fault_store::{FaultStore, Operation};
use keswick_keystore::testing::memory::MemoryStore;

use super::send_probe::SharedKeystoreEvidence;
use super::verification::{
    KEYSTORE_REVERIFY_INTERVAL, KEYSTORE_VERIFY_ATTEMPTS, KEYSTORE_VERIFY_INTERVAL, majority,
};
use super::*;
use futures_util::future::join_all;

/// Behavior of another node.
#[derive(Clone)]
enum FakePeer {
    Node(Arc<SharedKeyStore<FakePeers>>),
    /// Runs a release that doesn't support probes.
    Unknown,
    Away,
    /// Never responds, so that the probe times out after this time. Only for tests in paused time.
    Hanging(Duration),
    /// Times out for this many probes, and then responds.
    Busy(Arc<AtomicU32>, Arc<SharedKeyStore<FakePeers>>),
}

/// The nodes of a cluster by name.
#[derive(Clone, Default)]
struct FakePeers {
    nodes: Arc<Mutex<Vec<(String, FakePeer)>>>,
    /// Name of the node that sends its probes through this instance.
    own: String,
    /// Whether the cluster has a quorum.
    has_quorum: Arc<AtomicBool>,
}

impl FakePeers {
    fn nodes(&self) -> MutexGuard<'_, Vec<(String, FakePeer)>> {
        self.nodes.lock()
    }

    /// Adds a node that uses `store`, and returns it.
    fn add(&self, store: Arc<dyn KeyStore>) -> Arc<SharedKeyStore<Self>> {
        let own = format!("node{}", self.nodes().len() + 1);
        let members = Self {
            nodes: Arc::clone(&self.nodes),
            own: own.clone(),
            has_quorum: Arc::clone(&self.has_quorum),
        };
        let node = SharedKeyStore::new(store, members, Vec::new());
        self.nodes().push((own, FakePeer::Node(Arc::clone(&node))));
        node
    }

    /// Changes how the node `node_name` responds to probes.
    fn set(&self, node_name: &str, peer: FakePeer) {
        let mut nodes = self.nodes();
        let index = nodes
            .iter()
            .position(|(known, _)| known == node_name)
            .expect("a node");
        nodes[index].1 = peer;
    }
}

impl MemberProber for FakePeers {
    async fn probe(
        &self,
        probe: &SharedKeystoreChallenge,
    ) -> Option<Vec<(String, KeystoreProbeResult)>> {
        let others = self.nodes().clone().into_iter();
        // Reverse the order, because real responses aren't sorted by name either.
        let others = others.rev().filter(|(name, _)| *name != self.own);
        let responses = others.map(async |(name, peer)| {
            let response = match peer {
                FakePeer::Node(node) => node.respond_to_probe(probe.clone()).await,
                FakePeer::Unknown => KeystoreProbeResult::Unknown,
                FakePeer::Away => KeystoreProbeResult::Away,
                FakePeer::Hanging(time) => {
                    let response = tokio::time::timeout(time, std::future::pending()).await;
                    response.unwrap_or(KeystoreProbeResult::Away)
                }
                FakePeer::Busy(times, _) if take_one(&times) => KeystoreProbeResult::Away,
                FakePeer::Busy(_, node) => node.respond_to_probe(probe.clone()).await,
            };
            (name, response)
        });
        Some(join_all(responses).await)
    }

    fn has_ever_deleted_key(&self) -> bool {
        true
    }

    fn has_quorum(&self) -> bool {
        self.has_quorum.load(Ordering::Relaxed)
    }
}

/// Decrements `times`. Returns `false` if it is already 0.
fn take_one(times: &AtomicU32) -> bool {
    let less = |times: u32| times.checked_sub(1);
    times
        .try_update(Ordering::SeqCst, Ordering::SeqCst, less)
        .is_ok()
}

fn directory(path: &Path) -> Arc<dyn KeyStore> {
    Arc::new(FsStore::open(path).expect("a store"))
}

fn empty_store() -> Arc<dyn KeyStore> {
    Arc::new(MemoryStore::new())
}

/// Returns a new keystore whose only key is called "key" and has this value.
async fn store_with_key(value: &str) -> Arc<dyn KeyStore> {
    let store = MemoryStore::new();
    let value = SecretBytes::new(value.as_bytes().to_vec());
    store.create(name("key"), value).await.expect("created");
    Arc::new(store)
}

fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a name")
}

fn value() -> SecretBytes {
    SecretBytes::new(b"value".to_vec())
}

/// Verifies the keystore of `node`. Returns the nodes that see a different one.
async fn mismatching_nodes(node: &SharedKeyStore<FakePeers>) -> Vec<String> {
    match node.verify_shared().await {
        Ok(()) => panic!("verified"),
        Err(NotShared::Apart { others, .. }) => others,
        Err(NotShared::Unproven) => panic!("unproven"),
    }
}

#[tokio::test]
async fn different_directories_with_the_same_keys_are_distinguished() {
    let root = tempfile::tempdir().expect("a directory");
    let peers = FakePeers::default();
    let nodes = ["a", "a", "b"].map(|path| {
        let path = root.path().join(path);
        let store = directory(&path);
        std::fs::write(path.join("key"), "the same").expect("a key");
        peers.add(store)
    });
    nodes[0].verify_shared().await.expect("verified");
    nodes[1].verify_shared().await.expect("verified");
    assert_eq!(mismatching_nodes(&nodes[2]).await, ["node1", "node2"]);
    assert_eq!(
        nodes[0]
            .members_with_different_keystore()
            .await
            .expect("responses"),
        ["node3"]
    );
    let unconfirmed = nodes[0].unconfirmed_members().await;
    assert_eq!(unconfirmed.expect("responses"), ["node3"]);
    // No probe file is left behind.
    let files = std::fs::read_dir(root.path().join("a")).expect("a directory");
    assert_eq!(files.count(), 1);

    let wrong = &nodes[2];
    let text = wrong
        .get(name("key"))
        .await
        .err()
        .expect("refused")
        .to_string();
    assert!(
        text.contains("same keystore as node1, node2: Filesystem: "),
        "{text}"
    );
    for refused in [
        wrong.create(name("new"), value()).await.is_err(),
        wrong.delete(name("key")).await.is_err(),
        wrong.list("", None, 9).await.is_err(),
        wrong.status().await.is_err(),
    ] {
        assert!(refused);
    }
    nodes[1]
        .create(name("new"), value())
        .await
        .expect("created");
    nodes[0].get(name("new")).await.expect("seen");
}

#[tokio::test]
async fn nodes_with_separate_directories_serve_no_keys() {
    let root = tempfile::tempdir().expect("a directory");
    let peers = FakePeers::default();
    let nodes = ["a", "b", "c"].map(|path| peers.add(directory(&root.path().join(path))));
    for node in &nodes {
        assert_eq!(mismatching_nodes(node).await.len(), 2);
        let created = node.create(name("key"), value()).await;
        assert!(matches!(created, Err(StoreError::Unavailable { .. })));
    }
}

#[tokio::test]
async fn keystore_services_are_distinguished_by_a_temporary_entry() {
    // Returns the first of three nodes that use these keystores.
    let first_node = |stores: [&Arc<dyn KeyStore>; 3]| {
        let peers = FakePeers::default();
        let [first, ..] = stores.map(|store| peers.add(Arc::clone(store)));
        first
    };

    // All nodes share one keystore.
    for shared in [store_with_key("1").await, empty_store()] {
        let first = first_node([&shared, &shared, &shared]);
        first.verify_shared().await.expect("verified");
    }

    // The first node has a keystore of its own.
    for (case, own, shared) in [
        (
            "different keys",
            store_with_key("2").await,
            store_with_key("1").await,
        ),
        ("own is empty", empty_store(), store_with_key("1").await),
        ("shared is empty", store_with_key("1").await, empty_store()),
        (
            "equal keys",
            store_with_key("1").await,
            store_with_key("1").await,
        ),
        ("both are empty", empty_store(), empty_store()),
    ] {
        let first = first_node([&own, &shared, &shared]);
        assert_eq!(
            mismatching_nodes(&first).await,
            ["node2", "node3"],
            "{case}"
        );
    }

    // The third node has a keystore of its own, but the first two are a majority.
    let (shared, other) = (store_with_key("1").await, store_with_key("2").await);
    let first = first_node([&shared, &shared, &other]);
    first.verify_shared().await.expect("verified");
}

/// Both keystores are empty, so only a temporary entry can tell them apart. The first keystore then
/// refuses all operations, so that the next probe can't create an entry.
#[tokio::test(start_paused = true)]
async fn a_copy_stays_rejected_if_no_further_entry_can_be_created() {
    let (copy, peers) = (FaultStore::new(), FakePeers::default());
    let first = peers.add(Arc::clone(&copy) as Arc<dyn KeyStore>);
    peers.add(empty_store());
    assert_eq!(mismatching_nodes(&first).await, ["node2"]);
    copy.set_refusing(true);
    tokio::time::advance(KEYSTORE_REVERIFY_INTERVAL).await;
    assert_eq!(mismatching_nodes(&first).await, ["node2"]);
}

#[tokio::test(start_paused = true)]
async fn a_member_with_a_hanging_keystore_does_not_prevent_the_verification() {
    let (store, peers) = (Arc::new(MemoryStore::new()), FakePeers::default());
    let [first, ..] = [(); 3].map(|()| peers.add(Arc::clone(&store) as Arc<dyn KeyStore>));
    peers.set("node3", FakePeer::Hanging(Duration::from_secs(7)));
    let verify = || tokio::time::timeout(Duration::from_secs(10), first.verify_shared());
    // Two probes of 7 s each take longer than the 10 s that the first caller waits. They continue
    // in the background, and the second caller gets their result.
    assert!(verify().await.is_err());
    verify().await.expect("in time").expect("verified");
    assert_eq!(store.entry_count(), 0, "nothing is left behind");
}

#[tokio::test(start_paused = true)]
async fn slow_listings_and_deletions_do_not_prevent_the_verification() {
    let (store, peers) = (FaultStore::new(), FakePeers::default());
    store.create(name("key"), value()).await.expect("created");
    let [first, ..] = [(); 3].map(|()| peers.add(Arc::clone(&store) as Arc<dyn KeyStore>));
    let status = || tokio::time::timeout(Duration::from_secs(3), first.status());

    // `status` verifies the keystore. The first probe lists the keys to compare, and is stuck
    // there.
    store.hold_responses(Some(Operation::List));
    assert!(status().await.is_err());

    // Release the listing, and hold back the deletion of the temporary entry instead. The
    // verification waits only briefly for that deletion.
    store.hold_responses(Some(Operation::Delete));
    status().await.expect("in time").expect("ready");
    first.verification_result().expect("verified");
    // The second probe has reused the names that the first one listed.
    assert_eq!(store.calls(Operation::List), 1);
}

/// Two prefixes of one service can both be empty, or have copies of the same keys.
#[tokio::test(start_paused = true)]
async fn a_migration_distinguishes_keystore_services_with_the_same_keys() {
    for count in [0, 1] {
        let stores = [MemoryStore::new(), MemoryStore::new()].map(Arc::new);
        for store in &stores {
            if count > 0 {
                store.create(name("key"), value()).await.expect("created");
            }
        }
        let [shared, other] = stores;
        let peers = FakePeers::default();
        let first = peers.add(Arc::clone(&shared) as Arc<dyn KeyStore>);
        peers.add(Arc::clone(&shared) as Arc<dyn KeyStore>);
        peers.add(other);
        let unconfirmed = first.unconfirmed_members().await;
        assert_eq!(unconfirmed.expect("responses"), ["node3"], "{count}");
        assert_eq!(
            first
                .members_with_different_keystore()
                .await
                .expect("responses"),
            ["node3"]
        );
        assert_eq!(shared.entry_count(), count, "nothing is left behind");
    }
}

/// AWS and GCP may list a new key to one node but not yet to another. Here a node whose keystore is
/// empty probes a node that has a key. If listings lag, the response must be `Unknown`. Otherwise
/// it is `Other`, which means a different keystore.
#[tokio::test]
async fn a_lagging_listing_is_not_mistaken_for_a_different_keystore() {
    for (lag, expected) in [
        (300, KeystoreProbeResult::Unknown),
        (0, KeystoreProbeResult::Other),
    ] {
        let [without_key, with_key] = [FaultStore::new(), FaultStore::new()];
        with_key
            .create(name("key"), value())
            .await
            .expect("created");
        with_key.set_lag(Duration::from_secs(lag));
        let peers = FakePeers::default();
        let first = peers.add(without_key);
        peers.add(with_key);
        let responses = first.send_probe(SharedKeystoreEvidence::Keys).await;
        assert_eq!(
            responses.expect("responses"),
            [("node2".to_owned(), expected)],
            "{lag}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn no_key_is_created_or_reported_missing_until_a_majority_confirms() {
    let peers = FakePeers::default();
    let store = store_with_key("1").await;
    let first = peers.add(Arc::clone(&store));
    let second = peers.add(store);
    peers.add(empty_store());
    peers.set("node2", FakePeer::Away);
    peers.set("node3", FakePeer::Away);
    first
        .get(name("key"))
        .await
        .expect("an existing key is served");
    first.status().await.expect("the keystore is readable");
    let absent = first.get(name("none")).await;
    assert!(matches!(absent, Err(StoreError::Unavailable { .. })));
    assert!(first.create(name("new"), value()).await.is_err());

    // With node2 back, a majority can confirm the keystore. Advance the clock, so that the failed
    // probe counts as older than the next request. `create` then waits for a new probe, and
    // succeeds.
    tokio::time::advance(Duration::from_millis(1)).await;
    peers.set("node2", FakePeer::Node(second));
    first.create(name("new"), value()).await.expect("created");
    let absent = first.get(name("none")).await;
    assert!(matches!(absent, Err(StoreError::NotFound)));
    // The verification stays valid when the other nodes become unreachable.
    peers.set("node2", FakePeer::Away);
    tokio::time::advance(KEYSTORE_REVERIFY_INTERVAL).await;
    first.verify_shared().await.expect("still verified");
}

#[tokio::test(start_paused = true)]
async fn one_misconfigured_node_does_not_stop_the_others() {
    let peers = FakePeers::default();
    let first = peers.add(store_with_key("1").await);
    let wrong = peers.add(store_with_key("2").await);
    // Neither node is verified yet, so neither can be considered right.
    assert_eq!(mismatching_nodes(&first).await, ["node2"]);
    assert_eq!(mismatching_nodes(&wrong).await, ["node1"]);
    peers.set("node2", FakePeer::Unknown);
    tokio::time::advance(KEYSTORE_VERIFY_INTERVAL).await;
    first
        .verify_shared()
        .await
        .expect("a node with nothing to compare is believed");
    // The first node is verified now, and stays so.
    peers.set("node2", FakePeer::Node(Arc::clone(&wrong)));
    tokio::time::advance(KEYSTORE_REVERIFY_INTERVAL).await;
    first.verify_shared().await.expect("verified");
    assert_eq!(mismatching_nodes(&wrong).await, ["node1"]);
    let unconfirmed = first.unconfirmed_members().await;
    assert_eq!(unconfirmed.expect("responses"), ["node2"]);
}

/// A busy node may respond late. Reporting that as a different keystore would be a false alarm.
#[tokio::test(start_paused = true)]
async fn a_busy_node_is_probed_again() {
    let peers = FakePeers::default();
    let shared = store_with_key("1").await;
    let first = peers.add(Arc::clone(&shared));
    let second = peers.add(shared);
    for (timeouts, unconfirmed) in [
        (KEYSTORE_VERIFY_ATTEMPTS - 1, &[][..]),
        (KEYSTORE_VERIFY_ATTEMPTS, &["node2"]),
    ] {
        let times = Arc::new(AtomicU32::new(timeouts));
        peers.set("node2", FakePeer::Busy(times, Arc::clone(&second)));
        let names = first.unconfirmed_members().await;
        assert_eq!(names.expect("responses"), unconfirmed, "{timeouts}");
    }
}

/// Two of three nodes switch to another keystore. The remaining node finds out only when one of
/// them probes it.
#[tokio::test(start_paused = true)]
async fn a_verification_is_revoked_when_a_majority_sees_another_keystore() {
    let peers = FakePeers::default();
    let (old, new) = (store_with_key("1").await, store_with_key("2").await);
    let [remaining, second, third] = [(); 3].map(|()| peers.add(Arc::clone(&old)));
    remaining.verify_shared().await.expect("verified");

    let [moved, _] = [("node2", &second), ("node3", &third)].map(|(node_name, node)| {
        let moved = SharedKeyStore::new(Arc::clone(&new), node.members.clone(), Vec::new());
        peers.set(node_name, FakePeer::Node(Arc::clone(&moved)));
        moved
    });
    remaining
        .get(name("key"))
        .await
        .expect("served until the next verification");

    moved.verify_shared().await.expect("verified");
    // Advance the paused clock, so that the remaining node probes again.
    tokio::time::advance(2 * KEYSTORE_REVERIFY_INTERVAL).await;
    // Wait for that verification, which runs in a background task.
    for _ in 0..100_000 {
        if remaining.verification_result().is_err() {
            break;
        }
        tokio::task::yield_now().await;
    }
    assert!(remaining.get(name("key")).await.is_err());
}

/// The keystore of the other nodes stalls while a restarted node verifies its own, which is an
/// outdated copy.
#[tokio::test(start_paused = true)]
async fn an_unverified_copy_serves_no_key_that_the_cluster_has_deleted() {
    let (copy, original, peers) = (
        store_with_key("1").await,
        store_with_key("1").await,
        FakePeers::default(),
    );
    for store in [&copy, &original] {
        store.create(name("kept"), value()).await.expect("created");
    }
    original.delete(name("key")).await.expect("deleted");
    let restarted = peers.add(copy);
    let [second, third] = [(); 2].map(|()| peers.add(Arc::clone(&original)));
    peers.has_quorum.store(true, Ordering::Relaxed);
    let stall = Duration::from_secs(7);
    peers.set("node2", FakePeer::Hanging(stall));
    peers.set("node3", FakePeer::Hanging(stall));
    // Read twice, because only the very first `get` waits for a verification.
    for _ in 0..2 {
        assert!(restarted.get(name("key")).await.is_err());
        assert!(restarted.get_newest(name("key")).await.is_err());
    }

    // Without a quorum, the node serves what it has, and doesn't wait for the silent nodes.
    peers.has_quorum.store(false, Ordering::Relaxed);
    tokio::time::timeout(stall / 2, restarted.get(name("kept")))
        .await
        .expect("in time")
        .expect("served");

    // The stall has ended, and the verification has not been repeated yet.
    peers.has_quorum.store(true, Ordering::Relaxed);
    peers.set("node2", FakePeer::Node(second));
    peers.set("node3", FakePeer::Node(third));
    assert!(restarted.get(name("key")).await.is_err());
    // The other nodes confirm this single key, while the keystore as a whole stays unverified.
    restarted.get(name("kept")).await.expect("confirmed");
    assert!(matches!(
        restarted.verification_result(),
        Err(NotShared::Unproven)
    ));
}

#[tokio::test(start_paused = true)]
async fn a_reload_does_not_stop_the_only_node_that_reaches_the_keystore() {
    let (store, peers) = (store_with_key("1").await, FakePeers::default());
    let [mut node, ..] = [(); 3].map(|()| peers.add(Arc::clone(&store)));
    peers.has_quorum.store(true, Ordering::Relaxed);
    node.verify_shared().await.expect("verified");
    peers.set("node2", FakePeer::Away);
    peers.set("node3", FakePeer::Away);

    // `inherit_proof_from` carries over that the keystore was verified. Reload twice, because the
    // second reload follows a keystore that has only inherited its verification.
    for _ in 0..2 {
        let reloaded = SharedKeyStore::new(Arc::clone(&store), node.members.clone(), Vec::new());
        reloaded.inherit_proof_from(&node);
        reloaded.get(name("key")).await.expect("served");
        node = reloaded;
    }
}

#[test]
fn a_majority_counts_this_node() {
    let majorities = [0, 1, 2, 3, 4].map(majority);
    assert_eq!(majorities, [1, 2, 2, 3, 3]);
}
