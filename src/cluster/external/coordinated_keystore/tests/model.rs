//! Models of a cluster and an external keystore that are slow, lose responses and apply calls late.
//!
//! They run in one process in paused time, and are deterministic for a given seed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::task;
use keswick_http_client::CircuitView;
use keswick_keystore::command::{ChangeOutcome, KeyCommand};
use keswick_keystore::fs::AsyncDirectory;
use keswick_keystore::{
    Extension, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError, StoreFuture,
    listing,
};
use keswick_raft::{ClusterError, ProposeError};
use keswick_state_machine::{Command, Op, Outcome, Proposal, RequestId, State};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::replica::Replica;

/// Deterministic random number generator (SplitMix64).
#[derive(Clone)]
pub(super) struct Random(Arc<Mutex<u64>>);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(seed)))
    }

    pub(super) fn below(&self, end: u64) -> u64 {
        let mut state = self.0.lock().expect("a lock");
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = *state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }

    pub(super) fn one_in(&self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// Sleeps for a random time: usually briefly, sometimes up to `longest`.
    pub(super) async fn pause(&self, longest: Duration) {
        let millis = if self.one_in(12) {
            self.below(u64::try_from(longest.as_millis()).expect("short") + 1)
        } else {
            self.below(20)
        };
        tokio::time::sleep(Duration::from_millis(millis)).await;
    }
}

/// Model of the replicated log that all nodes apply.
pub(super) struct Cluster {
    log: Mutex<Vec<Proposal>>,
    committed: watch::Sender<usize>,
    has_quorum: watch::Sender<bool>,
    /// Whether the nodes reject their leader.
    is_refused: AtomicBool,
    random: Random,
    /// Maximum delay of a message between nodes.
    delay: Duration,
}

/// One node's copy of the state.
#[derive(Clone)]
pub(super) struct Node {
    cluster: Arc<Cluster>,
    is_leader: bool,
    applied: Arc<watch::Sender<Applied>>,
    /// Whether the node has stopped applying entries, without being aware of it.
    lags: Arc<AtomicBool>,
}

#[derive(Clone, Default)]
struct Applied {
    state: State,
    /// The outcome of each applied entry. Their number is the applied index.
    outcomes: Vec<Outcome>,
}

impl Cluster {
    /// Creates a cluster whose log starts with `bootstrap_op` and the feature level.
    pub(super) fn new(bootstrap_op: Op, random: Random, delay: Duration) -> Arc<Self> {
        let level = keswick_state_machine::level::supported();
        let log = [(1, bootstrap_op), (2, Op::RaiseLevel { level })]
            .map(|(request_id, op)| Proposal { request_id, op });
        Arc::new(Self {
            committed: watch::Sender::new(log.len()),
            log: Mutex::new(log.into()),
            has_quorum: watch::Sender::new(true),
            is_refused: AtomicBool::new(false),
            random,
            delay,
        })
    }

    /// Sets whether there is a quorum. Without one, proposals wait and are committed once it
    /// returns.
    pub(super) fn set_quorum(&self, has_quorum: bool) {
        self.has_quorum.send_replace(has_quorum);
    }

    pub(super) fn refuse_leader(&self, is_refused: bool) {
        self.is_refused.store(is_refused, Ordering::Release);
    }

    /// Returns the state after all committed entries, even those that no node has applied yet.
    pub(super) fn state(&self) -> State {
        let proposals = self.log.lock().expect("a lock").clone();
        let mut state = State::default();
        state.apply(&Command { proposals });
        state
    }

    /// Appends `proposal` to the log, and returns its index. The first entry has the index 1.
    fn commit(&self, proposal: Proposal) -> usize {
        let mut log = self.log.lock().expect("a lock");
        log.push(proposal);
        self.committed.send_replace(log.len());
        log.len()
    }

    /// Starts a node that follows the log.
    pub(super) fn node(self: &Arc<Self>, is_leader: bool) -> Node {
        let node = Node {
            cluster: Arc::clone(self),
            is_leader,
            applied: Arc::default(),
            lags: Arc::default(),
        };
        node.apply_next();
        drop(task::spawn(node.clone().follow()));
        node
    }
}

impl Node {
    async fn follow(self) {
        let mut committed = self.cluster.committed.subscribe();
        loop {
            let applied = self.applied.borrow().outcomes.len();
            let more = committed.wait_for(|committed| *committed > applied).await;
            drop(more.expect("a cluster"));
            self.cluster.random.pause(self.cluster.delay).await;
            while self.lags.load(Ordering::Acquire) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            // Apply all entries that are committed by now.
            let committed = *committed.borrow_and_update();
            while self.applied.borrow().outcomes.len() < committed {
                self.apply_next();
            }
        }
    }

    fn apply_next(&self) {
        self.applied.send_modify(|applied| {
            let log = self.cluster.log.lock().expect("a lock");
            let proposals = vec![log[applied.outcomes.len()].clone()];
            let (outcomes, _) = applied.state.apply(&Command { proposals });
            applied.outcomes.extend(outcomes);
        });
    }

    pub(super) fn set_lag(&self, lags: bool) {
        self.lags.store(lags, Ordering::Release);
    }

    async fn until_applied(&self, index: usize) {
        let mut applied = self.applied.subscribe();
        let reached = applied.wait_for(|applied| applied.outcomes.len() >= index);
        drop(reached.await.expect("a node"));
    }

    /// Commits `op` directly, without a quorum, and returns its outcome once this node has applied
    /// it.
    pub(super) async fn change(&self, op: Op) -> Outcome {
        let index = self.cluster.commit(Proposal { request_id: 0, op });
        self.until_applied(index).await;
        self.applied.borrow().outcomes[index - 1].clone()
    }
}

impl Replica for Node {
    async fn propose(&self, request_id: RequestId, op: Op) -> Result<Outcome, ProposeError> {
        let (index_sender, index_receiver) = oneshot::channel();
        let cluster = Arc::clone(&self.cluster);
        task::spawn(async move {
            cluster.random.pause(cluster.delay).await;
            let mut quorum = cluster.has_quorum.subscribe();
            drop(
                quorum
                    .wait_for(|has_quorum| *has_quorum)
                    .await
                    .expect("a cluster"),
            );
            let index = cluster.commit(Proposal { request_id, op });
            let _ = index_sender.send(index);
        });
        let round_trip = async {
            let index = index_receiver.await.expect("a proposal");
            self.until_applied(index).await;
            self.cluster.random.pause(self.cluster.delay).await;
            index
        };
        let index = tokio::time::timeout(Duration::from_secs(10), round_trip)
            .await
            .map_err(|_elapsed| ClusterError::TimedOut)?;
        match self.applied.borrow().outcomes[index - 1].clone() {
            Outcome::Rejected(rejection) => Err(ProposeError::Rejected(rejection)),
            outcome => Ok(outcome),
        }
    }

    fn with_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.applied.borrow().state)
    }

    fn applied_index(&self) -> u64 {
        self.applied.borrow().outcomes.len() as u64
    }

    async fn wait_for_applied(&self, index: u64) -> bool {
        self.until_applied(usize::try_from(index).expect("an index"))
            .await;
        true
    }

    fn is_leader(&self) -> bool {
        self.is_leader
    }

    async fn read_barrier(&self) -> Result<(), ClusterError> {
        let index = *self.cluster.committed.borrow();
        let applied = self.until_applied(index);
        tokio::time::timeout(Duration::from_secs(10), applied)
            .await
            .map_err(|_elapsed| ClusterError::TimedOut)
    }

    fn is_stale(&self) -> bool {
        // A node normally reports itself as stale, so that its reads catch up with the leader, and
        // are as current as reads of the external keystore. A lagging node is unaware of its lag,
        // so it reports the opposite.
        !self.lags.load(Ordering::Acquire)
    }

    fn check_leader(&self) -> Result<(), ClusterError> {
        if self.cluster.is_refused.load(Ordering::Acquire) {
            Err(ClusterError::Contradicted("another log".to_owned()))
        } else {
            Ok(())
        }
    }

    fn node_name(&self) -> String {
        "model".to_owned()
    }
}

/// Behavior of the modelled external keystore.
#[derive(Clone, Copy)]
pub(super) struct StoreBehavior {
    /// Whether `create` is atomic. Otherwise it checks for the name first and writes later.
    pub(super) is_atomic: bool,
    /// Maximum time from a call to its last effect, even if the caller is cancelled.
    pub(super) delay: Duration,
    /// One in this many calls fails before taking effect, and one in this many fails afterwards. 0
    /// disables failures.
    pub(super) fails_one_in: u64,
}

/// Model of an external keystore. Records a violation if a key is overwritten or a deleted key
/// reappears.
#[derive(Clone)]
pub(super) struct Store {
    behavior: StoreBehavior,
    random: Random,
    values: Arc<Mutex<ModelStoreState>>,
    /// Values that a lagging replica still has. The replica serves reads of these names instead of
    /// the primary.
    replica: Arc<BTreeMap<String, Vec<u8>>>,
}

#[derive(Default)]
struct ModelStoreState {
    current: BTreeMap<String, Vec<u8>>,
    /// The values of all deleted keys, in order to notice one that reappears.
    removed: BTreeSet<Vec<u8>>,
    allows_recreated_values: bool,
    is_down: bool,
    /// A name that listings omit, and the time at which it appears.
    late: Option<(String, Instant)>,
    /// The listing lag that the keystore reports.
    lag: Duration,
    /// How long a name stays taken after its deletion.
    deletion_timeout: Duration,
    /// When each deleted name becomes free.
    taken: BTreeMap<String, Instant>,
    violations: Vec<String>,
    /// Whether names are stored in lower case, however clients spell them.
    ignores_case: bool,
}

impl ModelStoreState {
    fn spelling(&self, name: &str) -> String {
        if self.ignores_case {
            name.to_ascii_lowercase()
        } else {
            name.to_owned()
        }
    }

    fn check_free(&self, name: &str) -> Result<(), StoreError> {
        match self.taken.get(name) {
            Some(until) if Instant::now() < *until => Err(StoreError::Deleted {
                store: "model",
                source: "being deleted".into(),
                frees_itself: true,
            }),
            _ => Ok(()),
        }
    }
}

impl Store {
    pub(super) fn new(behavior: StoreBehavior, random: Random) -> Self {
        Self {
            behavior,
            random,
            values: Arc::default(),
            replica: Arc::default(),
        }
    }

    /// Returns a view of this keystore through a replica that receives no further changes. Names
    /// that the replica lacks are read from the primary.
    pub(super) fn through_lagging_replica(&self) -> Self {
        let values = self.values.lock().expect("a lock").current.clone();
        Self {
            replica: Arc::new(values),
            ..self.clone()
        }
    }

    /// Omits `name` from listings for the duration `lag`.
    pub(super) fn list_late(&self, name: &str, lag: Duration) {
        let mut values = self.values.lock().expect("a lock");
        values.late = Some((name.to_owned(), Instant::now() + lag));
        values.lag = lag;
    }

    /// Makes the keystore case-insensitive.
    pub(super) fn ignore_case(&self) {
        self.values.lock().expect("a lock").ignores_case = true;
    }

    /// Sets the listing lag that the keystore reports.
    pub(super) fn set_lag(&self, lag: Duration) {
        self.values.lock().expect("a lock").lag = lag;
    }

    /// Makes a deleted name stay taken for `time`.
    pub(super) fn delete_late(&self, time: Duration) {
        self.values.lock().expect("a lock").deletion_timeout = time;
    }

    /// Removes all values, like an operator who cleans up.
    pub(super) fn clear(&self) {
        self.values.lock().expect("a lock").current.clear();
    }

    /// Stops treating a deleted value that reappears as a violation, because a migration may copy
    /// it again.
    pub(super) fn allow_recreated_values(&self) {
        self.values.lock().expect("a lock").allows_recreated_values = true;
    }

    /// Sets whether all calls fail without any effect.
    pub(super) fn set_down(&self, is_down: bool) {
        self.values.lock().expect("a lock").is_down = is_down;
    }

    pub(super) fn violations(&self) -> Vec<String> {
        self.values.lock().expect("a lock").violations.clone()
    }

    /// Runs `call` with random delays and failures. The call continues if the caller is cancelled.
    ///
    /// A call pauses up to three times: before it, after it, and within a non-atomic creation. Each
    /// pause therefore takes at most a third of the total delay.
    fn run<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> StoreFuture<'_, T> {
        Box::pin(async move {
            let (store, fails_one_in) = (self.clone(), self.behavior.fails_one_in);
            let (fails_before, fails_after) = match fails_one_in {
                0 => (false, false),
                one_in => (self.random.one_in(one_in), self.random.one_in(one_in)),
            };
            let task = task::spawn(async move {
                store.random.pause(store.behavior.delay / 3).await;
                if fails_before || store.values.lock().expect("a lock").is_down {
                    return Err(unreachable());
                }
                let response = call.await;
                store.random.pause(store.behavior.delay / 3).await;
                response
            });
            let response = task.await.expect("no panic");
            if fails_after {
                Err(unreachable())
            } else {
                response
            }
        })
    }

    fn put(&self, name: &str, value: &SecretBytes) -> Result<(), StoreError> {
        let mut values = self.values.lock().expect("a lock");
        let name = &values.spelling(name);
        values.check_free(name)?;
        let bytes = value.expose().to_vec();
        let old_bytes = values.current.get(name).cloned();
        match old_bytes {
            Some(_) if self.behavior.is_atomic => return Err(StoreError::Exists),
            Some(old_bytes) if old_bytes != bytes => {
                let text = format!("{name}: {old_bytes:?} was overwritten by {bytes:?}");
                values.violations.push(text);
            }
            _ => {}
        }
        if !values.allows_recreated_values && values.removed.contains(&bytes) {
            let text = format!("{name}: {bytes:?} came back");
            values.violations.push(text);
        }
        values.current.insert(name.clone(), bytes);
        Ok(())
    }

    fn find(&self, name: &str) -> Result<SecretBytes, StoreError> {
        let values = self.values.lock().expect("a lock");
        let name = &values.spelling(name);
        values.check_free(name)?;
        values
            .current
            .get(name)
            .cloned()
            .map(SecretBytes::new)
            .ok_or(StoreError::NotFound)
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        let mut values = self.values.lock().expect("a lock");
        let name = &values.spelling(name);
        let removed = values.current.remove(name).ok_or(StoreError::NotFound)?;
        let until = Instant::now() + values.deletion_timeout;
        values.taken.insert(name.clone(), until);
        values.removed.insert(removed);
        Ok(())
    }

    async fn create_in_two_steps(self, name: String, value: SecretBytes) -> Result<(), StoreError> {
        if self.find(&name).is_ok() {
            return Err(StoreError::Exists);
        }
        if !self.behavior.is_atomic {
            self.random.pause(self.behavior.delay / 3).await;
        }
        self.put(&name, &value)
    }
}

fn unreachable() -> StoreError {
    StoreError::Unreachable {
        store: "model",
        source: "injected".into(),
    }
}

impl KeyStore for Store {
    fn describe(&self) -> StoreDescription {
        StoreDescription::new("Model", String::new())
    }

    fn properties(&self) -> KeystoreGuarantees {
        let values = self.values.lock().expect("a lock");
        KeystoreGuarantees {
            may_block_after_quota: false,
            has_atomic_create: self.behavior.is_atomic,
            ignores_case: values.ignores_case,
            listing_lag: values.lag,
        }
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(async {
            if self.values.lock().expect("a lock").is_down {
                Err(unreachable())
            } else {
                Ok(Duration::ZERO)
            }
        })
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        let create = |name: KeyName<'_>, value| {
            let name = name.as_str().to_owned();
            self.run(self.clone().create_in_two_steps(name, value))
        };
        let delete = |name: KeyName<'_>| {
            let (store, name) = (self.clone(), name.as_str().to_owned());
            self.run(async move { store.remove(&name) })
        };
        command.create_or_delete(self, create, delete)
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        match self.replica.get(name.as_str()).cloned() {
            Some(value) => Box::pin(async { Ok(SecretBytes::new(value)) }),
            None => self.get_newest(name),
        }
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        let (store, name) = (self.clone(), name.as_str().to_owned());
        self.run(async move { store.find(&name) })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(async move {
            let names: Vec<String> = {
                let values = self.values.lock().expect("a lock");
                let late = values
                    .late
                    .as_ref()
                    .filter(|(_, until)| Instant::now() < *until);
                let is_listed = |name: &&String| late.is_none_or(|(late, _)| late != *name);
                values.current.keys().filter(is_listed).cloned().collect()
            };
            Ok(listing::page(names, prefix, start, limit))
        })
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { Ok(()) })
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
}
