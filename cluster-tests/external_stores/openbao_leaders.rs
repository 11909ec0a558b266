//! Tests `kes server` with an OpenBao cluster whose active node is killed repeatedly.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keswick_test_services::bao::Bao;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::openbao::{config, documented_block, documented_store};
use crate::harness::cluster::limit::ClusterPermit;
use crate::harness::http::{ClientSettings, Request, Response};
use crate::harness::models::history::{Call, CallResponse, OperationCounts};
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::{fault_seed, number_from_env};
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace, wait_for};
use crate::harness::workload::Load;
use crate::harness::workload::access::{Access, CallOutcome, Endpoints};
use crate::harness::workload::http_access::{NodeHttpConnections, interpret_response, request};

/// Number of times the active node is killed, unless `KES_MISHAP_ROUNDS` overrides it.
const ROUNDS: u64 = 2;
/// Numbers of clients. The responses to `CLIENTS` are checked for consistency; `USERS` encrypt, decrypt and list keys.
const CLIENTS: usize = 6;
const USERS: usize = 3;
/// Number of keys that must be created before and after each step.
const CREATES: usize = 5;
/// Pause before a client retries while the keystore is unavailable.
const PAUSE: Duration = Duration::from_millis(50);
/// Pause between two keys of a user. Each key makes all later listings and the final check longer.
const USER_PAUSE: Duration = Duration::from_millis(250);

/// Standalone servers. Unlike cluster nodes, they also report an unavailable keystore with 502, and can't write
/// policies.
struct Servers(Vec<ClientSettings>);

struct OpenBaoServersAccess(NodeHttpConnections);

impl Endpoints for Servers {
    type Access = OpenBaoServersAccess;

    fn nodes(&self) -> usize {
        self.0.nodes()
    }

    fn open(&self) -> OpenBaoServersAccess {
        OpenBaoServersAccess(self.0.open())
    }
}

impl Access for OpenBaoServersAccess {
    async fn ensure_connected(&mut self, node: usize, wait_limit: Duration) -> bool {
        self.0.ensure_connected(node, wait_limit).await
    }

    async fn send_call(
        &mut self,
        node: usize,
        call: Call,
        name: &str,
        wait_limit: Duration,
    ) -> CallOutcome<CallResponse> {
        let request = request(call, name);
        let told = match self.0.exchange(node, &request, wait_limit).await {
            None => CallOutcome::Nothing,
            Some(answer) if answer.status == 502 => CallOutcome::Unavailable,
            // OpenBao also reports success for deleting a missing key.
            Some(answer) if call == Call::Delete && answer.status == 200 => {
                CallOutcome::Answer(CallResponse::Gone)
            }
            Some(answer) => match interpret_response(call, &answer) {
                CallOutcome::Answer(CallResponse::Exists) => {
                    CallOutcome::Answer(CallResponse::ExistsOrCached)
                }
                other => other,
            },
        };

        if told == CallOutcome::Unavailable {
            pace(PAUSE).await;
        }
        told
    }

    async fn write_policy(&mut self, _: usize, _: &str, _: &str, _: Duration) -> CallOutcome<()> {
        CallOutcome::Unavailable
    }

    async fn read_policy(&mut self, _: usize, _: &str, _: Duration) -> CallOutcome<Option<String>> {
        CallOutcome::Answer(None)
    }
}

/// A generated data key, with the name of the key that encrypted it.
struct DataKey {
    name: String,
    plaintext: Value,
    ciphertext: Value,
}

/// Client that uses its own keys, and sends each request to the next server.
struct User {
    servers: Vec<ClientSettings>,
    prefix: String,
    next: usize,
    data_keys: Vec<DataKey>,
}

impl User {
    /// Tries the servers in turn until one reaches its keystore. Returns the response, and whether it came from the
    /// first attempt.
    async fn send_with_failover(&mut self, request: &Request) -> (Response, bool) {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
        let mut is_first = true;
        loop {
            self.next = (self.next + 1) % self.servers.len();
            let answer = self.servers[self.next]
                .request(request)
                .await
                .expect("an answer");
            if !matches!(answer.status, 502 | 503) {
                return (answer, is_first);
            }

            let path = &request.path;
            let text = answer.text();
            wait.assert_time_left(format!("{path}: {text}"));
            is_first = false;
            wait.pause().await;
        }
    }

    /// Creates a key and generates a data key with it.
    async fn create(&mut self) {
        let name = format!("{}-{}", self.prefix, self.data_keys.len());
        let create = Request::new("PUT", &format!("/v1/key/create/{name}"));
        match self.send_with_failover(&create).await {
            (answer, _) if answer.status == 200 => {}
            // An earlier attempt that failed may still have created the key.
            (answer, false) if answer.status == 400 => {}
            (answer, _) => panic!("create {name}: {} {}", answer.status, answer.text()),
        }
        let generate = Request::new("PUT", &format!("/v1/key/generate/{name}")).body("{}");
        let (answer, _) = self.send_with_failover(&generate).await;
        assert_eq!(answer.status, 200, "generate {name}: {}", answer.text());
        let answer = answer.json();
        self.data_keys.push(DataKey {
            name,
            plaintext: answer["plaintext"].clone(),
            ciphertext: answer["ciphertext"].clone(),
        });
    }

    async fn decrypt(&mut self, number: usize) {
        let key = &self.data_keys[number];
        let decrypt = Request::new("PUT", &format!("/v1/key/decrypt/{}", key.name))
            .body(json!({ "ciphertext": key.ciphertext }).to_string());
        let (answer, _) = self.send_with_failover(&decrypt).await;
        let DataKey {
            name, plaintext, ..
        } = &self.data_keys[number];
        assert_eq!(answer.status, 200, "decrypt {name}: {}", answer.text());
        assert_eq!(answer.json()["plaintext"], *plaintext, "{name}");
    }

    /// Asserts that the listing has exactly this client's keys.
    async fn list(&mut self) {
        let list = Request::new("GET", &format!("/v1/key/list/{}-*", self.prefix));
        let (answer, _) = self.send_with_failover(&list).await;
        assert_eq!(answer.status, 200, "list: {}", answer.text());
        let answer = answer.json();
        let mut listed: Vec<&str> = answer["names"]
            .as_array()
            .expect("names")
            .iter()
            .filter_map(Value::as_str)
            .collect();
        let mut own: Vec<&str> = self.data_keys.iter().map(|key| key.name.as_str()).collect();
        listed.sort_unstable();
        own.sort_unstable();
        assert_eq!(listed, own);
    }

    async fn work(mut self, stop: Arc<AtomicBool>, mut rng: Rng) -> Self {
        while !stop.load(Ordering::Relaxed) {
            self.create().await;
            for _ in 0..4 {
                self.decrypt(rng.below(self.data_keys.len())).await;
            }
            self.list().await;
            pace(USER_PAUSE).await;
        }
        self
    }

    /// Checks that every server decrypts all data keys. Returns their number.
    async fn check(mut self) -> usize {
        for server in self.servers.clone() {
            self.servers = vec![server];
            for number in 0..self.data_keys.len() {
                self.decrypt(number).await;
            }
            self.list().await;
        }
        self.data_keys.len()
    }
}

/// Starts three servers. One knows all OpenBao endpoints and the others know one each, so that some server is always
/// connected only to a standby node.
fn start_servers(
    run: &Arc<TestDirectory>,
    nodes: &[Bao; 3],
    role: &(String, String),
) -> [Server; 3] {
    let all = nodes.each_ref().map(Bao::url);
    let first = documented_store(&nodes[0], role).replace(&all[0], &format!("{all:?}"));
    let stores = [
        first,
        documented_store(&nodes[1], role),
        documented_store(&nodes[2], role),
    ];
    // Shorten the cache expiry, so that keys are reread from the keystore constantly.
    let configs = stores.map(|store| config(&store).replace("any: 5m0s", "any: 1s"));
    let mut number = 0;
    configs.map(|config| {
        number += 1;
        Server::with_config(run, &format!("server{number}.yml"), &config)
    })
}

/// Tokens are so short-lived that the servers keep logging in, even while there is no active node.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn killing_active_nodes_loses_no_key_and_locks_out_no_role() {
    let run = TestDirectory::new();
    let first = Bao::start(&run);
    let _turn = ClusterPermit::acquire(3);
    let (second, third) = (first.add_standby("second"), first.add_standby("third"));
    first.wait_for_voters(3);

    first.mount("kv", "2");
    let role = json!({ "token_policies": "kes", "token_ttl": "6s", "token_max_ttl": "12s" });
    let role = first.app_role(documented_block("hcl"), &role);
    let mut nodes = [first, second, third];
    for standby in &nodes[1..] {
        standby.wait_for_role(&role);
    }

    let servers = start_servers(&run, &nodes, &role);
    let dials = servers
        .each_ref()
        .map(|server| ClientSettings::named(server.port, "admin"));
    let endpoints = Servers(dials.to_vec());

    let seed = fault_seed();
    eprintln!("KES_FAULT_SEED={seed}");
    let mut rng = Rng::new(seed);
    let stop = Arc::new(AtomicBool::new(false));
    let mut users = JoinSet::new();
    for number in 0..USERS {
        let user = User {
            servers: dials.to_vec(),
            prefix: format!("user{number}"),
            next: number,
            data_keys: Vec::new(),
        };
        users.spawn(user.work(Arc::clone(&stop), rng.fork()));
    }

    let mut total = OperationCounts::default();
    for round in 0..number_from_env("KES_MISHAP_ROUNDS").unwrap_or(ROUNDS) {
        let load = Load::start(&endpoints, &format!("r{round}"), CLIENTS, &mut rng);
        load.until_created(CREATES, WAIT_TIMEOUT).await;

        let active = wait_for("an active node", WAIT_TIMEOUT, || {
            nodes.iter().position(Bao::is_active)
        });
        nodes[active].kill();
        let killed = Instant::now();
        // The other two OpenBao nodes keep serving.
        load.until_created(CREATES, WAIT_TIMEOUT).await;
        let away = killed.elapsed();

        nodes[active].launch();
        nodes[active].unseal_member();
        load.until_created(CREATES, WAIT_TIMEOUT).await;

        let outcome = load.stop().await;
        outcome.check(&endpoints, WAIT_TIMEOUT).await;
        let figures = outcome.history.operation_counts();
        eprintln!("round {round}: node {active} killed, keys created after {away:?}: {figures:?}");
        total.add(figures);
    }

    stop.store(true, Ordering::Relaxed);
    let mut used = 0;
    for user in users.join_all().await {
        used += user.check().await;
    }
    eprintln!("{used} keys used, {total:?}");

    // Query all nodes: only the active one is sure to know about locked-out users.
    for node in &nodes {
        let locked = node.root_request("GET", "sys/locked-users", &Value::Null);
        assert_eq!(locked["data"]["total"], 0, "{locked}");
    }

    let (id, secret) = &role;
    let login = json!({ "role_id": id, "secret_id": secret });
    for node in &nodes {
        node.put("auth/approle/login", &login);
    }
}
