//! `kes server` in front of a cluster of OpenBao, whose active node is killed again and again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::openbao::{config, documented, documented_store};
use crate::faults::setting;
use crate::harness::access::{Access, Endpoints, Told};
use crate::harness::bao::Bao;
use crate::harness::history::{Answer, Call, Figures};
use crate::harness::http::{Dial, Request, Response};
use crate::harness::http_access::{HttpAccess, request, understand};
use crate::harness::rng::Rng;
use crate::harness::server::{Run, Server};
use crate::harness::turns::Turn;
use crate::harness::wait::{LIMIT, pace, wait_for};
use crate::harness::workload::Load;

/// How often the active node is killed, unless the environment says more.
const ROUNDS: u64 = 3;
/// Clients whose history is checked, and clients that encrypt, decrypt and list.
const CLIENTS: usize = 6;
const USERS: usize = 3;
/// Keys that have to be created before and after each step.
const CREATES: usize = 5;
/// Before somebody asks again who was told that the store is away.
const PAUSE: Duration = Duration::from_millis(50);

/// Servers that are no cluster: they say with 502, too, that their store is away, and have no policies to write.
struct Servers(Vec<Dial>);

struct ServersAccess(HttpAccess);

impl Endpoints for Servers {
    type Access = ServersAccess;

    fn nodes(&self) -> usize {
        self.0.nodes()
    }

    fn open(&self) -> ServersAccess {
        ServersAccess(self.0.open())
    }
}

impl Access for ServersAccess {
    async fn reach(&mut self, node: usize, patience: Duration) -> bool {
        self.0.reach(node, patience).await
    }

    async fn ask(
        &mut self,
        node: usize,
        call: Call,
        name: &str,
        patience: Duration,
    ) -> Told<Answer> {
        let request = request(call, name);
        let told = match self.0.exchange(node, &request, patience).await {
            None => Told::Nothing,
            Some(answer) if answer.status == 502 => Told::Unavailable,
            // OpenBao deletes what is not there, too.
            Some(answer) if call == Call::Delete && answer.status == 200 => {
                Told::Answer(Answer::Gone)
            }
            Some(answer) => match understand(call, &answer) {
                Told::Answer(Answer::Exists) => Told::Answer(Answer::ExistsOrCached),
                other => other,
            },
        };
        if told == Told::Unavailable {
            pace(PAUSE).await;
        }
        told
    }

    async fn write_policy(&mut self, _: usize, _: &str, _: &str, _: Duration) -> Told<()> {
        Told::Unavailable
    }

    async fn read_policy(&mut self, _: usize, _: &str, _: Duration) -> Told<Option<String>> {
        Told::Answer(None)
    }
}

/// What was encrypted with a key.
struct DataKey {
    name: String,
    plaintext: Value,
    ciphertext: Value,
}

/// Uses keys of its own, each time at another server.
struct User {
    servers: Vec<Dial>,
    prefix: String,
    next: usize,
    data_keys: Vec<DataKey>,
}

impl User {
    /// Asks one server after the other until one can reach its store; whether that was the first.
    async fn ask(&mut self, request: &Request) -> (Response, bool) {
        let deadline = Instant::now() + LIMIT;
        let mut is_first = true;
        loop {
            self.next = (self.next + 1) % self.servers.len();
            let answer = self.servers[self.next].request(request).await;
            let answer = answer.expect("an answer");
            if !matches!(answer.status, 502 | 503) {
                return (answer, is_first);
            }
            let (path, text) = (&request.path, answer.text());
            assert!(Instant::now() < deadline, "{path}: {text}");
            is_first = false;
            pace(PAUSE).await;
        }
    }

    /// Creates a key, and encrypts with it.
    async fn create(&mut self) {
        let name = format!("{}-{}", self.prefix, self.data_keys.len());
        let create = Request::new("PUT", &format!("/v1/key/create/{name}"));
        match self.ask(&create).await {
            (answer, _) if answer.status == 200 => {}
            // What failed may have been done.
            (answer, false) if answer.status == 400 => {}
            (answer, _) => panic!("create {name}: {} {}", answer.status, answer.text()),
        }
        let generate = Request::new("PUT", &format!("/v1/key/generate/{name}")).body("{}");
        let (answer, _) = self.ask(&generate).await;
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
        let (answer, _) = self.ask(&decrypt).await;
        let DataKey {
            name, plaintext, ..
        } = &self.data_keys[number];
        assert_eq!(answer.status, 200, "decrypt {name}: {}", answer.text());
        assert_eq!(answer.json()["plaintext"], *plaintext, "{name}");
    }

    /// All of its keys are listed, and no others.
    async fn list(&mut self) {
        let list = Request::new("GET", &format!("/v1/key/list/{}-*", self.prefix));
        let (answer, _) = self.ask(&list).await;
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
            pace(PAUSE).await;
        }
        self
    }

    /// Every server decrypts everything.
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

/// One server has all endpoints. The others have one each, so that at any time at least one of them has only a standby.
fn start_servers(run: &Arc<Run>, nodes: &[Bao; 3], role: &(String, String)) -> [Server; 3] {
    let all = nodes.each_ref().map(Bao::url);
    let first = documented_store(&nodes[0], role).replace(&all[0], &format!("{all:?}"));
    let stores = [
        first,
        documented_store(&nodes[1], role),
        documented_store(&nodes[2], role),
    ];
    // Keys are read from the store again and again.
    let configs = stores.map(|store| config(&store).replace("any: 5m0s", "any: 1s"));
    let mut number = 0;
    configs.map(|config| {
        number += 1;
        Server::with_config(run, &format!("server{number}.yml"), &config)
    })
}

/// Tokens live so short that the servers log in all the time, also while there is no active node.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn active_nodes_that_are_killed_cost_no_key_and_lock_no_role() {
    let run = Run::new();
    let Some(first) = Bao::start(&run) else {
        return;
    };
    let _turn = Turn::wait();
    let (second, third) = (first.standby("second"), first.standby("third"));
    first.wait_for_voters(3);
    first.mount("kv", "2");
    let role = json!({ "token_policies": "kes", "token_ttl": "6s", "token_max_ttl": "12s" });
    let role = first.app_role(documented("hcl"), &role);
    let mut nodes = [first, second, third];
    for standby in &nodes[1..] {
        standby.wait_for_role(&role);
    }
    let servers = start_servers(&run, &nodes, &role);
    let dials = servers
        .each_ref()
        .map(|server| Dial::named(server.port, "admin"));
    let endpoints = Servers(dials.to_vec());

    let seed = setting("KES_FAULT_SEED").unwrap_or_else(Rng::any_seed);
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
    let mut total = Figures::default();
    for round in 0..setting("KES_MISHAP_ROUNDS").unwrap_or(ROUNDS) {
        let load = Load::start(&endpoints, &format!("r{round}"), CLIENTS, &mut rng);
        load.until_created(CREATES, LIMIT).await;
        let active = wait_for("an active node", LIMIT, || {
            nodes.iter().position(Bao::is_active)
        });
        nodes[active].kill();
        let killed = Instant::now();
        // The other two go on.
        load.until_created(CREATES, LIMIT).await;
        let away = killed.elapsed();
        nodes[active].launch();
        nodes[active].unseal_member();
        load.until_created(CREATES, LIMIT).await;
        let outcome = load.stop().await;
        outcome.check(&endpoints, LIMIT).await;
        let figures = outcome.history.figures();
        eprintln!("round {round}: node {active} killed, keys created after {away:?}: {figures:?}");
        total.add(figures);
    }
    stop.store(true, Ordering::Relaxed);
    let mut used = 0;
    for user in users.join_all().await {
        used += user.check().await;
    }
    eprintln!("{used} keys used, {total:?}");

    // The active one knows who is locked out; any other may not yet.
    for node in &nodes {
        let locked = node.ask("GET", "sys/locked-users", &Value::Null);
        assert_eq!(locked["data"]["total"], 0, "{locked}");
    }
    let (id, secret) = &role;
    let login = json!({ "role_id": id, "secret_id": secret });
    for node in &nodes {
        node.put("auth/approle/login", &login);
    }
}
