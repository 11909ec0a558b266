//! Clients that create, import, delete and read keys on all nodes during faults, and record the responses.

pub(crate) mod access;
pub(crate) mod http_access;
pub(crate) mod policy_register;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::harness::models::history::{Call, CallResponse, History};
use crate::harness::random::rng::Rng;
use crate::harness::wait::{Wait, pace};
use crate::harness::workload::access::{Access, CallOutcome, Endpoints};
use crate::harness::workload::policy_register::PolicyUnderTest;

/// Request timeout, after which a client moves on to another node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between two operations of a client: `KES_CLIENT_PAUSE_MS`, or 40 ms. With shorter delays, the clients use all
/// processor time of a small machine.
static PAUSE: LazyLock<Duration> = LazyLock::new(|| {
    let asked = std::env::var("KES_CLIENT_PAUSE_MS").ok();
    Duration::from_millis(asked.map_or(40, |text| text.parse().expect("KES_CLIENT_PAUSE_MS")))
});
/// Number of key names that all clients change.
const SHARED_NAMES: usize = 8;

/// Sends requests to nodes and records the responses in a `History`.
pub(crate) struct Client<A> {
    access: A,
    nodes: usize,
    history: Arc<History>,
}

impl<A: Access> Client<A> {
    pub(crate) fn new<E: Endpoints<Access = A>>(endpoints: &E, history: &Arc<History>) -> Self {
        Self {
            access: endpoints.open(),
            nodes: endpoints.nodes(),
            history: Arc::clone(history),
        }
    }

    pub(crate) fn nodes(&self) -> usize {
        self.nodes
    }

    /// Records a violation.
    pub(crate) fn record_violation(&self, text: String) {
        self.history.record_violation(text);
    }

    /// Sends `call` to `node` and records the response.
    pub(crate) async fn send_call(&mut self, node: usize, call: Call, name: &str) -> CallResponse {
        // Without a connection no request was sent, so there is nothing to record.
        if !self.access.ensure_connected(node, REQUEST_TIMEOUT).await {
            return CallResponse::Unknown;
        }
        let asked = Instant::now();
        let answer = match self
            .access
            .send_call(node, call, name, REQUEST_TIMEOUT)
            .await
        {
            CallOutcome::Answer(answer) => answer,
            CallOutcome::Unavailable | CallOutcome::Nothing => CallResponse::Unknown,
            CallOutcome::Impossible(text) => {
                self.record_violation(format!("{call:?} {name} at node {node}: {text}"));
                CallResponse::Unknown
            }
        };
        self.history
            .record_response(name, node, call, asked, answer.clone());
        answer
    }

    /// Writes a policy through `node` and returns whether the write was acknowledged.
    pub(crate) async fn write_policy(&mut self, node: usize, name: &str, rule: &str) -> bool {
        match self
            .access
            .write_policy(node, name, rule, REQUEST_TIMEOUT)
            .await
        {
            CallOutcome::Answer(()) => true,
            CallOutcome::Unavailable | CallOutcome::Nothing => false,
            CallOutcome::Impossible(text) => {
                self.record_violation(format!("write {name} at node {node}: {text}"));
                false
            }
        }
    }

    /// Reads the rules of a policy from `node`. Returns `None` if there is no definite response, and `Some(None)` if
    /// the policy doesn't exist.
    pub(crate) async fn read_policy(&mut self, node: usize, name: &str) -> Option<Option<String>> {
        match self.access.read_policy(node, name, REQUEST_TIMEOUT).await {
            CallOutcome::Answer(rules) => Some(rules),
            CallOutcome::Unavailable | CallOutcome::Nothing => None,
            CallOutcome::Impossible(text) => {
                self.record_violation(format!("read {name} at node {node}: {text}"));
                None
            }
        }
    }

    /// Retries `call` on `node` until it gets a definite response or `limit` has passed.
    pub(crate) async fn retry_until_definite(
        &mut self,
        node: usize,
        call: Call,
        name: &str,
        limit: Duration,
    ) -> CallResponse {
        let wait = Wait::up_to(limit).every(*PAUSE);
        loop {
            let answer = self.send_call(node, call, name).await;
            if answer != CallResponse::Unknown || wait.is_over() {
                return answer;
            }
            wait.pause().await;
        }
    }

    /// Reads `name` from all nodes until they agree. Records a violation if `wait` times out first.
    pub(crate) async fn until_agreed(&mut self, name: &str, wait: Wait) {
        let wait = wait.every(*PAUSE);
        loop {
            let mut answers = Vec::new();
            for node in 0..self.nodes() {
                answers.push(self.send_call(node, Call::Read, name).await);
            }
            let same = answers.iter().all(|answer| *answer == answers[0]);
            if same && answers[0] != CallResponse::Unknown {
                return;
            }
            if wait.is_over() {
                let text = format!("{name}: the nodes do not agree: {answers:?}");
                return self.record_violation(text);
            }
            wait.pause().await;
        }
    }
}

/// A set of running clients.
pub(crate) struct Load {
    pub(crate) history: Arc<History>,
    job: SharedLoadState,
    clients: JoinSet<PolicyUnderTest>,
}

/// What the clients of a stopped load did and observed.
pub(crate) struct Outcome {
    pub(crate) history: Arc<History>,
    /// Names of the keys that are known to exist.
    pub(crate) kept: Vec<String>,
    policies: Vec<PolicyUnderTest>,
}

/// State shared by the clients of a load.
#[derive(Clone)]
struct SharedLoadState {
    /// Prefix of the key names that only one client creates.
    prefix: String,
    /// Prefix of the key names that all clients change.
    shared_prefix: String,
    /// Names that were created and are never deleted.
    kept: Arc<Mutex<Vec<String>>>,
    /// Whether the clients are paused.
    rest: Arc<AtomicBool>,
    /// Number of clients that may have an operation in flight.
    busy_clients: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
}

impl Load {
    /// Starts `clients` clients whose key names begin with `prefix`.
    pub(crate) fn start<E: Endpoints>(
        endpoints: &E,
        prefix: &str,
        clients: usize,
        rng: &mut Rng,
    ) -> Self {
        Self::begin(endpoints, prefix, prefix, clients, rng)
    }

    /// Starts clients that take over the shared key names of an earlier load with the prefix `before`.
    ///
    /// The keystore may have lost data since, so each shared name may or may not exist.
    pub(crate) fn start_after<E: Endpoints>(
        before: &str,
        endpoints: &E,
        prefix: &str,
        clients: usize,
        rng: &mut Rng,
    ) -> Self {
        let load = Self::begin(endpoints, prefix, before, clients, rng);
        load.record_possible_former_keys();
        load
    }

    /// Records that each shared key name may have a value from a disk that was used earlier. Call this once per disk,
    /// because the values can differ.
    pub(crate) fn record_possible_former_keys(&self) {
        (0..SHARED_NAMES).for_each(|name| {
            self.history
                .record_possible_key(&self.job.shared_key_name(name));
        });
    }

    fn begin<E: Endpoints>(
        endpoints: &E,
        prefix: &str,
        shared_prefix: &str,
        clients: usize,
        rng: &mut Rng,
    ) -> Self {
        let history = Arc::new(History::new());
        let job = SharedLoadState {
            prefix: prefix.to_owned(),
            shared_prefix: shared_prefix.to_owned(),
            kept: Arc::default(),
            rest: Arc::default(),
            busy_clients: Arc::default(),
            stop: Arc::default(),
        };

        let mut set = JoinSet::new();
        for number in 0..clients {
            let client = Client::new(endpoints, &history);
            set.spawn(run_client(client, number, job.clone(), rng.fork()));
        }
        Self {
            history,
            job,
            clients: set,
        }
    }

    /// Returns the number of keys that are known to exist.
    pub(crate) fn created_count(&self) -> usize {
        self.job.existing_keys().len()
    }

    /// Returns the names of the keys that are known to exist, in the order of acknowledgement.
    pub(crate) fn existing_keys(&self) -> Vec<String> {
        self.job.existing_keys().clone()
    }

    /// Waits until `more` additional keys have been created.
    pub(crate) async fn until_created(&self, more: usize, limit: Duration) {
        let wanted = self.created_count() + more;

        let wait = Wait::up_to(limit).every(*PAUSE);
        while self.created_count() < wanted {
            wait.retry("no more keys are created").await;
        }
    }

    /// Pauses (`true`) or resumes (`false`) the clients.
    pub(crate) fn set_paused(&self, rests: bool) {
        self.job.rest.store(rests, Ordering::SeqCst);
    }

    /// Pauses the clients, and waits until none has an operation in flight.
    pub(crate) async fn pause_and_drain(&self, limit: Duration) {
        self.set_paused(true);

        let wait = Wait::up_to(limit).every(*PAUSE);
        while self.job.busy_clients.load(Ordering::SeqCst) > 0 {
            wait.retry("a client does not finish its operation").await;
        }
    }

    /// Lets the clients finish their current operations and returns the outcome.
    pub(crate) async fn stop(self) -> Outcome {
        self.job.stop.store(true, Ordering::Relaxed);
        let policies = self.clients.join_all().await;
        Outcome {
            kept: self.job.existing_keys().clone(),
            history: self.history,
            policies,
        }
    }
}

async fn run_client<A: Access>(
    mut client: Client<A>,
    number: usize,
    job: SharedLoadState,
    mut rng: Rng,
) -> PolicyUnderTest {
    let nodes = client.nodes();
    let mut own = 0;
    let mut policy = PolicyUnderTest::new(format!("{}-{number}", job.prefix));

    while !job.stop.load(Ordering::Relaxed) {
        // Count this client before the check, so that `pause_and_drain` can't miss its operation.
        job.busy_clients.fetch_add(1, Ordering::SeqCst);
        if job.rest.load(Ordering::SeqCst) {
            job.busy_clients.fetch_sub(1, Ordering::SeqCst);
            pace(*PAUSE).await;
            continue;
        }

        let node = rng.below(nodes);
        match rng.below(20) {
            0 => policy.write(&mut client, node).await,
            1..6 => {
                own += 1;
                let name = format!("{}-{number}-{own}", job.prefix);
                job.create(&mut client, &name, &mut rng).await;
            }
            6..12 => {
                let name = job.random_existing_key(&mut rng);
                if let Some(name) = name {
                    client.send_call(node, Call::Read, &name).await;
                }
            }
            _ => {
                let name = job.shared_key_name(rng.below(SHARED_NAMES));
                let calls = [
                    Call::Create,
                    Call::Create,
                    Call::Import,
                    Call::Delete,
                    Call::Read,
                    Call::Read,
                    Call::Read,
                ];
                client.send_call(node, *rng.pick(&calls), &name).await;
            }
        }
        job.busy_clients.fetch_sub(1, Ordering::SeqCst);
        pace(*PAUSE).await;
    }
    policy
}

impl SharedLoadState {
    /// Creates a key, retrying on random nodes until there is a definite response.
    async fn create<A: Access>(&self, client: &mut Client<A>, name: &str, rng: &mut Rng) {
        let nodes = client.nodes();
        while client.send_call(rng.below(nodes), Call::Create, name).await == CallResponse::Unknown
        {
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            pace(*PAUSE).await;
        }
        self.existing_keys().push(name.to_owned());
    }

    fn shared_key_name(&self, number: usize) -> String {
        format!("{}-shared-{number}", self.shared_prefix)
    }

    fn existing_keys(&self) -> MutexGuard<'_, Vec<String>> {
        self.kept.lock().expect("kept")
    }

    fn random_existing_key(&self, rng: &mut Rng) -> Option<String> {
        let kept = self.existing_keys();
        (!kept.is_empty()).then(|| rng.pick(&kept).clone())
    }
}

impl Outcome {
    /// Reads every name from every node until they agree or `limit` has passed, and then checks the whole history.
    ///
    /// The first reads may differ, because a deletion takes a moment to reach all nodes.
    pub(crate) async fn check<E: Endpoints>(&self, endpoints: &E, limit: Duration) {
        let wait = Wait::up_to(limit);
        let mut client = Client::new(endpoints, &self.history);
        for name in self.history.names() {
            client.until_agreed(&name, wait).await;
            for node in 0..endpoints.nodes() {
                client.send_call(node, Call::LastRead, &name).await;
            }
        }
        for policy in &self.policies {
            policy.check_everywhere(&mut client, limit).await;
        }
        self.history.assert_no_violations();
    }
}
