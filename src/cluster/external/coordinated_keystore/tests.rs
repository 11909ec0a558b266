//! Tests of an external keystore behind a cluster. They run the real protocol against models of
//! both, in paused time.
//!
//! If the holder of a [claim](keswick_state_machine::ClaimRecord) has crashed, another node
//! finishes the abandoned claim: that node completes a creation, but only releases the claim of a
//! deletion. The release of a deletion's claim increments the
//! [delete epoch](keswick_state_machine::State::delete_epoch), which makes the nodes drop keys from
//! their caches.
//!
//! The holder of a claim may call the keystore only during the claim lease, `CLAIM_LEASE`. Another
//! node may take the claim over after the longer `CLAIM_TAKEOVER_AFTER`. The modelled keystore
//! records a *violation* if a key is overwritten, or if a deleted key comes back.

mod migration;
mod model;
mod register;
mod spellings;

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

use keswick_base::tasks::task;
use keswick_crypto::key_version::{KeyVersion, encoded_test_key};
use keswick_keystore::migration::conflict::Conflict;
use keswick_keystore::testing::contract;
use keswick_state_machine::{Op, Outcome, Sealed};
use proptest::prelude::*;
use tokio::task::JoinHandle;

use self::model::{Cluster, Node, Random, Store, StoreBehavior};
use self::register::{Action, Call, ClientResponse, is_linearizable};
use super::*;
use crate::limits::{CLAIM_LEASE, CLAIM_TAKEOVER_AFTER};
use crate::root_key::records::CLAIM_KIND;
use crate::root_key::rotation::claims_batch;
use crate::test_samples;

/// Value of `fails_one_in` for a keystore without random failures.
const NEVER: u64 = 0;

/// A keystore with an atomic `create`, and without long delays or failures.
const QUICK: StoreBehavior = StoreBehavior {
    is_atomic: true,
    delay: Duration::ZERO,
    fails_one_in: NEVER,
};

/// A two-node cluster with one external keystore. The first node is the leader.
struct TwoNodeCluster {
    cluster: Arc<Cluster>,
    store: Store,
    seals: Arc<RecordSealer>,
    nodes: [Node; 2],
    coordinated: [Arc<CoordinatedKeyStore<Node>>; 2],
}

impl TwoNodeCluster {
    fn new(behavior: StoreBehavior) -> Self {
        let random = Random::new(1);
        let seals = Arc::new(test_samples::record_sealer(&[1]));
        let bootstrap_op = seals
            .bootstrap_op(/* keys_elsewhere */ true)
            .expect("a proposal");
        let message_delay_max = Duration::ZERO;
        let cluster = Cluster::new(bootstrap_op, random.clone(), message_delay_max);
        let store = Store::new(behavior, random);
        let nodes = [true, false].map(|is_leader| cluster.node(is_leader));
        let coordinated = nodes.clone().map(|node| open(node, &seals, &store));
        Self {
            cluster,
            store,
            seals,
            nodes,
            coordinated,
        }
    }

    async fn abandon_creation(&self, name: &str, value: &[u8]) {
        let sealed =
            self.nodes[0].with_state(|state| self.seals.seal(state, CLAIM_KIND, name, value));
        let change = PendingKeyChange::Create(Sealed::from(sealed.expect("sealed")));
        self.abandon(name, change).await;
    }

    async fn abandon_deletion(&self, name: &str) {
        self.abandon(name, PendingKeyChange::Delete).await;
    }

    /// Takes a claim for `change`, and never finishes it.
    async fn abandon(&self, name: &str, change: PendingKeyChange) {
        let claims = Claims::new(self.nodes[1].clone());
        let claim = claims.try_claim(name, claim_record(change)).await;
        assert!(claim.expect("a claim").is_some());
    }

    fn claims(&self) -> usize {
        self.nodes[0].with_state(|state| state.counts().claims)
    }

    fn delete_epoch(&self) -> u64 {
        self.nodes[0].with_state(State::delete_epoch)
    }
}

fn open(node: Node, seals: &Arc<RecordSealer>, store: &Store) -> Arc<CoordinatedKeyStore<Node>> {
    let store = Arc::new(store.clone());
    CoordinatedKeyStore::open(
        RaftKeyStore::new(node, Arc::clone(seals)),
        store,
        &Handle::current(),
    )
}

fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a valid name")
}

fn value(bytes: &[u8]) -> SecretBytes {
    SecretBytes::new(bytes.to_vec())
}

async fn until(condition: impl Fn() -> bool) {
    // Allow a long time: attempts fail at random, and the backoff between them grows to a minute.
    let deadline = Instant::now() + Duration::from_secs(3600);
    while !condition() {
        assert!(
            Instant::now() < deadline,
            "the condition was not met within an hour"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn keeps_the_contract_whether_or_not_the_store_creates_atomically() {
    for is_atomic in [true, false] {
        let behavior = StoreBehavior {
            is_atomic,
            delay: Duration::from_millis(300),
            ..QUICK
        };
        let values = contract::AcceptedValues {
            large: 4096,
            text_only: false,
        };
        let make = async || {
            let fixture = TwoNodeCluster::new(behavior);
            // The contract includes key names with dots, which need a higher feature level.
            Arc::clone(&fixture.coordinated[1])
        };
        contract::check_with(values, make).await;
    }
}

/// When a deletion ends, all nodes drop the key from their caches. During an outage, the caches
/// have the only copies.
#[tokio::test(start_paused = true)]
async fn no_deletion_ends_while_the_keystore_is_down() {
    let fixture = TwoNodeCluster::new(QUICK);
    fixture.store.set_down(true);
    assert!(fixture.coordinated[1].delete(name("absent")).await.is_err());
    assert_eq!(fixture.claims(), 0);
    fixture.abandon_deletion("k").await;
    tokio::time::sleep(10 * CLAIM_TAKEOVER_AFTER).await;
    assert_eq!((fixture.claims(), fixture.delete_epoch()), (1, 0));
    fixture.store.set_down(false);
    until(|| fixture.delete_epoch() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_ends_a_deletion_if_the_leader_does_not() {
    let fixture = TwoNodeCluster::new(QUICK);
    fixture.coordinated[0].close().await.expect("closed");
    fixture.abandon_deletion("k").await;
    until(|| fixture.delete_epoch() == 1).await;
}

/// The nodes of the fixture are opened without support for migrations.
#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_take_part_in_a_migration_finishes_no_creation() {
    let fixture = TwoNodeCluster::new(QUICK);
    fixture.nodes[0]
        .change(Op::BeginMigration { into_cluster: true })
        .await;
    fixture.abandon_creation("k", b"value").await;
    tokio::time::sleep(10 * CLAIM_TAKEOVER_AFTER).await;
    assert_eq!(fixture.claims(), 1);
    assert!(matches!(
        fixture.store.get(name("k")).await,
        Err(StoreError::NotFound)
    ));
}

#[tokio::test(start_paused = true)]
async fn two_nodes_that_race_for_500_names_create_each_once() {
    let fixture = TwoNodeCluster::new(StoreBehavior {
        is_atomic: false,
        delay: Duration::from_secs(1),
        fails_one_in: NEVER,
    });

    let mut races = tokio::task::JoinSet::new();
    for number in 0..500_u64 {
        let stores = fixture.coordinated.clone();
        races.spawn(async move {
            let key = format!("key-{number}");
            // Give each creation a unique value, which shows later who has won.
            let [first, second] = [0, 1].map(|index| value(&(2 * number + index).to_be_bytes()));
            let first = stores[0].create(name(&key), first);
            let second = stores[1].create(name(&key), second);
            let (first, second) = futures_util::future::join(first, second).await;

            let (winner, loser, winning_value) = if first.is_ok() {
                (first, second, 2 * number)
            } else {
                (second, first, 2 * number + 1)
            };
            winner.expect("created");
            assert!(matches!(loser, Err(StoreError::Exists)), "{key}");

            for store in stores {
                let found = store.get(name(&key)).await.expect("a key");
                assert_eq!(found.expose(), winning_value.to_be_bytes());
            }
        });
    }
    races.join_all().await;

    assert_eq!(fixture.store.violations(), [""; 0]);
    assert_eq!(fixture.claims(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_creation_is_finished_by_the_next_request_for_the_key() {
    let fixture = TwoNodeCluster::new(QUICK);
    let [leader, follower] = &fixture.coordinated;
    let k = name("k");
    fixture.abandon_creation("k", b"first").await;
    let began = Instant::now();
    let created = follower.create(k, value(b"second")).await;
    assert!(matches!(created, Err(StoreError::Exists)));
    // The request has waited for the takeover. Allow some slack, because the node's timer starts
    // when it first sees the claim, which may be before `began`.
    let slack = Duration::from_secs(2);
    assert!(began.elapsed() >= CLAIM_TAKEOVER_AFTER - slack);
    for store in [leader, follower] {
        assert_eq!(store.get(k).await.expect("a key").expose(), b"first");
    }
    assert_eq!(fixture.claims(), 0);

    // A read also finishes an abandoned creation before it returns.
    fixture.abandon_creation("r", b"read").await;
    let found = follower.get(name("r")).await.expect("a key");
    assert_eq!(found.expose(), b"read");

    // A deletion first finishes the abandoned creation, and then deletes the key.
    fixture.abandon_creation("d", b"gone").await;
    follower.delete(name("d")).await.expect("deleted");
    let found = leader.get(name("d")).await;
    assert!(matches!(found, Err(StoreError::NotFound)));
}

#[tokio::test(start_paused = true)]
async fn the_leader_finishes_abandoned_claims_in_the_background() {
    let fixture = TwoNodeCluster::new(QUICK);
    fixture.abandon_creation("k", b"value").await;
    fixture.abandon_deletion("d").await;
    let d = name("d");
    fixture
        .store
        .create(d, value(b"kept"))
        .await
        .expect("created");
    fixture.store.set_down(true);
    // While the keystore is down, the outcome of the creation is unknown, so the claim stays.
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(fixture.claims() > 0);
    fixture.store.set_down(false);
    until(|| fixture.claims() == 0).await;
    let found = fixture.store.get(name("k")).await.expect("a key");
    assert_eq!(found.expose(), b"value");
    // The leader releases the claim of the deletion without deleting the key. The release still
    // invalidates the caches.
    assert_eq!(fixture.store.get(d).await.expect("a key").expose(), b"kept");
    assert_eq!(fixture.delete_epoch(), 1);
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_keys_are_read_and_nothing_is_changed() {
    let fixture = TwoNodeCluster::new(QUICK);
    let [leader, follower] = &fixture.coordinated;
    let k = name("k");
    leader.create(k, value(b"value")).await.expect("created");
    fixture.cluster.set_quorum(false);
    for store in [leader, follower] {
        assert_eq!(store.get(k).await.expect("a key").expose(), b"value");
        let again = store.create(k, value(b"other")).await;
        assert!(matches!(again, Err(StoreError::Exists)));
        let absent = store.get(name("absent")).await;
        assert!(matches!(absent, Err(StoreError::NotFound)));
        for refused in [
            store.create(name("new"), value(b"v")).await,
            store.delete(k).await,
        ] {
            assert!(matches!(refused, Err(StoreError::Unavailable { .. })));
        }
    }
    assert_eq!(follower.get(k).await.expect("a key").expose(), b"value");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_claimed_while_the_store_is_down() {
    let fixture = TwoNodeCluster::new(QUICK);
    fixture.store.set_down(true);
    let created = fixture.coordinated[0].create(name("k"), value(b"v")).await;
    assert!(matches!(created, Err(StoreError::Unreachable { .. })));
    assert_eq!(fixture.claims(), 0);
}

#[tokio::test(start_paused = true)]
async fn deletions_are_counted_when_they_are_done() {
    let fixture = TwoNodeCluster::new(QUICK);
    let k = name("k");
    let [leader, follower] = &fixture.coordinated;
    leader.create(k, value(b"v")).await.expect("created");
    assert_eq!(fixture.delete_epoch(), 0);
    leader.delete(k).await.expect("deleted");
    assert_eq!(fixture.delete_epoch(), 1);
    // Deleting a missing key also counts: the keystore may have lost a key that is still cached.
    let absent = leader.delete(k).await;
    assert!(matches!(absent, Err(StoreError::NotFound)));
    assert_eq!(fixture.delete_epoch(), 2);
    let absent = follower.get(k).await;
    assert!(matches!(absent, Err(StoreError::NotFound)));
}

/// An OpenBao standby serves reads itself, from data that may be stale.
#[tokio::test(start_paused = true)]
async fn a_lagging_replica_does_not_resurrect_deleted_keys() {
    let fixture = TwoNodeCluster::new(QUICK);
    let [leader, _] = &fixture.coordinated;
    let (k, other) = (name("k"), name("other"));
    for key in [k, other] {
        leader.create(key, value(b"first")).await.expect("created");
    }
    let replica = fixture.store.through_lagging_replica();
    let follower = open(fixture.nodes[1].clone(), &fixture.seals, &replica);
    assert_eq!(follower.get(k).await.expect("a key").expose(), b"first");
    leader.delete(k).await.expect("deleted");
    fixture.nodes[1].read_barrier().await.expect("a quorum");
    let gone = follower.get(k).await;
    assert!(matches!(gone, Err(StoreError::NotFound)));
    follower.create(k, value(b"second")).await.expect("created");
    for store in [leader, &follower] {
        assert_eq!(store.get(k).await.expect("a key").expose(), b"second");
    }
    // With the primary down, the replica still serves every key except the one that was deleted.
    fixture.store.set_down(true);
    assert_eq!(follower.get(other).await.expect("a key").expose(), b"first");
    assert!(follower.get(k).await.is_err());
}

/// AWS deletes in the background, which takes longer than the lease of a claim.
#[tokio::test(start_paused = true)]
async fn a_creation_waits_for_a_background_deletion_of_the_name() {
    let fixture = TwoNodeCluster::new(QUICK);
    let [leader, follower] = &fixture.coordinated;
    let k = name("k");
    leader.create(k, value(b"first")).await.expect("created");
    fixture.store.delete_late(Duration::from_secs(5));
    leader.delete(k).await.expect("deleted");
    follower.create(k, value(b"second")).await.expect("created");
    let found = leader.get(k).await.expect("a key");
    assert_eq!(found.expose(), b"second");
}

/// After its lease has expired, the holder of a claim makes no more keystore calls.
#[tokio::test(start_paused = true)]
async fn no_keystore_call_is_made_after_the_lease_has_expired() {
    let fixture = TwoNodeCluster::new(QUICK);
    let claims = Claims::new(fixture.nodes[0].clone());
    let claim = claims
        .try_claim("k", claim_record(PendingKeyChange::Delete))
        .await
        .expect("a cluster")
        .expect("a claim");
    claim
        .run_within_lease(async { Ok(()) })
        .await
        .expect("in time");
    let hanging_result = claim
        .run_within_lease(std::future::pending::<Result<(), _>>())
        .await;
    assert!(matches!(
        hanging_result,
        Err(StoreError::Unavailable { .. })
    ));
    let late = claim
        .run_within_lease(async { panic!("begun after the lease") as Result<(), _> })
        .await;
    assert!(matches!(late, Err(StoreError::Unavailable { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_stores_its_own_keys_rejects_an_external_keystore() {
    let seals = Arc::new(test_samples::record_sealer(&[1]));
    let bootstrap_op = seals
        .bootstrap_op(/* keys_elsewhere */ false)
        .expect("a proposal");
    let random = Random::new(1);
    let message_delay_max = Duration::ZERO;
    let cluster = Cluster::new(bootstrap_op, random.clone(), message_delay_max);
    let store = Store::new(QUICK, random);
    let k = name("k");
    store.create(k, value(b"v")).await.expect("created");
    let coordinated = open(cluster.node(/* is_leader */ true), &seals, &store);
    for refused in [
        coordinated.get(k).await.map(drop),
        coordinated.create(name("n"), value(b"v")).await,
        coordinated.delete(k).await,
        coordinated.list("", None, 1).await.map(drop),
    ] {
        let error = refused.expect_err("refused");
        assert!(matches!(error, StoreError::Unavailable { .. }));
        assert!(error.to_string().contains("remove `keystore`"), "{error}");
    }
}

/// A node that rejects its leader no longer receives changes.
#[tokio::test(start_paused = true)]
async fn a_node_that_refuses_its_leader_reads_and_changes_nothing() {
    let fixture = TwoNodeCluster::new(QUICK);
    let k = name("k");
    let coordinated = &fixture.coordinated[1];
    coordinated.create(k, value(b"v")).await.expect("created");

    fixture.cluster.refuse_leader(true);
    for refused in [
        coordinated.get(k).await.map(drop),
        coordinated.get(name("absent")).await.map(drop),
        coordinated.create(name("n"), value(b"v")).await,
        coordinated.create(k, value(b"v")).await,
        coordinated.delete(k).await,
        coordinated.list("", None, 1).await.map(drop),
        coordinated.status().await.map(drop),
    ] {
        let error = refused.expect_err("refused");
        assert!(matches!(error, StoreError::Unavailable { .. }), "{error}");
    }

    fixture.cluster.refuse_leader(false);
    assert!(coordinated.get(k).await.is_ok());

    // The node starts to reject its leader while a keystore read is in flight.
    let slow = TwoNodeCluster::new(StoreBehavior {
        delay: Duration::from_secs(1),
        ..QUICK
    });

    let loaded = {
        let coordinated = Arc::clone(&slow.coordinated[0]);
        task::spawn(async move { coordinated.get(name("absent")).await })
    };
    tokio::task::yield_now().await;
    slow.cluster.refuse_leader(true);

    let loaded = loaded.await.expect("no panic");
    assert!(matches!(loaded, Err(StoreError::Unavailable { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_claim_survives_a_rotation_of_the_root_key() {
    let fixture = TwoNodeCluster::new(QUICK);
    fixture.abandon_creation("k", b"value").await;

    // Begin a rotation from root key 1 to root key 2.
    let node = &fixture.nodes[0];
    let next_seals = test_samples::record_sealer(&[2, 1]);
    let new_root_id = test_samples::root_key(2).id();
    let begin_rotation = node.with_state(|state| next_seals.next_root_key_op(state, new_root_id));
    let end_rotation = Op::EndRootRotation { epoch: 2 };
    assert_eq!(
        node.change(begin_rotation.expect("a root")).await,
        Outcome::Done
    );

    // The rotation can't end until the value in the claim is encrypted with the new root key.
    let older_records_remain = Outcome::Rejected(Rejection::RecordsOfOlderEpoch);
    assert_eq!(
        node.change(end_rotation.clone()).await,
        older_records_remain
    );
    let (ops, next_start) = node
        .with_state(|state| claims_batch(state, &next_seals, ""))
        .expect("proposals");
    assert_eq!((ops.len(), next_start), (1, None));
    for op in ops {
        assert_eq!(node.change(op).await, Outcome::Done);
    }
    assert_eq!(node.change(end_rotation).await, Outcome::Done);

    // A read finishes the creation with the re-encrypted value.
    fixture.seals.replace(&next_seals);
    let found = fixture.coordinated[1].get(name("k")).await.expect("a key");
    assert_eq!(found.expose(), b"value");
}

/// Number of random schedules to run, fewer than for cheap property tests. `.ci/search` runs
/// more.
fn cases() -> u32 {
    ProptestConfig::default().cases / 3
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases()))]

    /// Nodes crash at any moment or stall for longer than a claim's lease, and the keystore applies
    /// calls late. Still, no key is ever replaced or resurrected, and the responses to clients are
    /// linearizable.
    #[test]
    fn every_order_of_calls_crashes_and_delays_is_consistent(seed: u64, is_atomic: bool) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime");
        let history = runtime.block_on(Scenario::new(seed, is_atomic).run());
        if let Err(problem) = history {
            return Err(TestCaseError::fail(problem));
        }
    }
}

/// Performs `action` on `key`. The number of a creation is stored as the creator of the key, so
/// that a read can report which creation it has found.
async fn perform(store: &dyn KeyStore, key: &str, action: Action) -> ClientResponse {
    let done = |()| ClientResponse::Done;
    let response = match action {
        Action::Create(number) => {
            let value = encoded_test_key(&number.to_string());
            store.create(name(key), value).await.map(done)
        }
        Action::Delete => store.delete(name(key)).await.map(done),
        Action::Get => store.get(name(key)).await.map(|found| {
            let key = KeyVersion::decode(found.expose()).expect("a key");
            ClientResponse::Found(key.created_by.parse().expect("a number"))
        }),
    };
    match response {
        Ok(response) => response,
        Err(StoreError::Exists) => ClientResponse::Exists,
        Err(StoreError::NotFound) => ClientResponse::NotFound,
        Err(StoreError::Unavailable { .. } | StoreError::Unreachable { .. }) => {
            ClientResponse::Unknown
        }
        // A key that a rolled-back migration left in the keystore conflicts with the new one.
        Err(error) if Conflict::of(&error) == Some(Conflict::Differs) => ClientResponse::Unknown,
        Err(error) => panic!("{key}: {error}"),
    }
}

/// Three nodes whose clients operate on two keys.
struct Scenario {
    random: Random,
    seals: Arc<RecordSealer>,
    store: Store,
    cluster: Arc<Cluster>,
    /// Logical clock, which advances at the start and at the end of each call.
    clock: Arc<AtomicU64>,
    /// History of all client calls, each with its key name.
    calls: Arc<Mutex<Vec<(&'static str, Call)>>>,
}

const NAMES: [&str; 2] = ["a", "b"];

/// Number of client calls and crashes in [`Scenario::run`].
const EVENT_COUNT: u64 = 24;

/// Longest pause between two events of a scenario. It exceeds `CLAIM_LEASE`, so that a lease can
/// expire in between.
const EVENT_PAUSE_MAX: Duration = Duration::from_secs(6);

impl Scenario {
    fn new(seed: u64, is_atomic: bool) -> Self {
        Self::with_key_location(seed, is_atomic, /* keys_elsewhere */ true)
    }

    fn with_key_location(seed: u64, is_atomic: bool, keys_elsewhere: bool) -> Self {
        let random = Random::new(seed);
        let seals = Arc::new(test_samples::record_sealer(&[1]));
        let bootstrap_op = seals.bootstrap_op(keys_elsewhere).expect("a proposal");
        let behavior = StoreBehavior {
            is_atomic,
            // A call that starts within the lease takes effect before another node can take the
            // claim over.
            delay: CLAIM_TAKEOVER_AFTER - CLAIM_LEASE - Duration::from_millis(100),
            fails_one_in: 10,
        };
        // Some messages take longer than `CLAIM_TAKEOVER_AFTER`, so a node can lose its claim while
        // it waits for a response.
        let message_delay_max = Duration::from_secs(12);
        Self {
            cluster: Cluster::new(bootstrap_op, random.clone(), message_delay_max),
            store: Store::new(behavior, random.clone()),
            random,
            seals,
            clock: Arc::default(),
            calls: Arc::default(),
        }
    }

    /// Runs random client calls and crashes, and then checks the history of the calls.
    async fn run(self) -> Result<(), String> {
        let nodes = [true, false, false].map(|is_leader| self.cluster.node(is_leader));
        let open =
            |node: &Node| -> Arc<dyn KeyStore> { open(node.clone(), &self.seals, &self.store) };
        let mut coordinated = nodes.each_ref().map(open);
        let mut clients: Vec<Vec<JoinHandle<()>>> = vec![Vec::new(), Vec::new(), Vec::new()];
        for number in 0..EVENT_COUNT {
            self.random.pause(EVENT_PAUSE_MAX).await;
            let index = usize::try_from(self.random.below(3)).expect("small");
            match self.random.below(8) {
                // One event in eight crashes and restarts the node.
                0 => {
                    clients[index].drain(..).for_each(|client| client.abort());
                    coordinated[index] = open(&nodes[index]);
                }
                _ => clients[index].push(self.client(&coordinated[index], number)),
            }
        }
        for client in clients.into_iter().flatten() {
            let _ = client.await;
        }
        // Eventually no claims remain, and all nodes have the same keys.
        until(|| nodes[0].with_state(|state| state.counts().claims == 0)).await;
        for store in &coordinated {
            // Read several times, because some reads fail at random.
            for name in NAMES.repeat(3) {
                self.call(store, name, Action::Get).await;
            }
        }
        self.check_history()
    }

    /// Spawns a client that performs a random action on one of the keys.
    fn client(&self, store: &Arc<dyn KeyStore>, number: u64) -> JoinHandle<()> {
        let name = NAMES[usize::try_from(self.random.below(2)).expect("small")];
        let action = match self.random.below(5) {
            0 | 1 => Action::Create(number),
            2 | 3 => Action::Get,
            _ => Action::Delete,
        };
        task::spawn(self.call(store, name, action))
    }

    /// Performs a client call and records it in the history, even if it is cancelled.
    fn call(
        &self,
        store: &Arc<dyn KeyStore>,
        name: &'static str,
        action: Action,
    ) -> impl Future<Output = ()> + Send + use<> {
        let (store, clock) = (Arc::clone(store), Arc::clone(&self.clock));
        let calls = Arc::clone(&self.calls);
        let tick = move || clock.fetch_add(1, Ordering::SeqCst);
        async move {
            let index = {
                let mut calls = calls.lock().expect("a lock");
                let call = Call {
                    action,
                    response: ClientResponse::Unknown,
                    began: tick(),
                    ended: u64::MAX,
                };
                calls.push((name, call));
                calls.len() - 1
            };
            let response = perform(&*store, name, action).await;
            let call = &mut calls.lock().expect("a lock")[index].1;
            (call.response, call.ended) = (response, tick());
        }
    }

    fn check_history(&self) -> Result<(), String> {
        let violations = self.store.violations();
        if !violations.is_empty() {
            return Err(violations.join("; "));
        }
        let calls = self.calls.lock().expect("a lock");
        for name in NAMES {
            let calls: Vec<Call> = calls
                .iter()
                .filter(|(key_name, _)| *key_name == name)
                .map(|(_, call)| *call)
                .collect();
            if !is_linearizable(&calls) {
                return Err(format!("{name}: {calls:#?}"));
            }
        }
        Ok(())
    }
}
