//! Clients that use, create and delete keys during a live migration, and check that no request fails.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::http::{ClientSettings, Request};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace};
use crate::harness::workload::access::Endpoints as _;
use crate::harness::workload::http_access::NodeHttpConnections;

/// Returns the number of keys to create before the migration: `KES_MIGRATION_KEYS`, or 100.
fn initial_key_count() -> usize {
    std::env::var("KES_MIGRATION_KEYS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(100)
}

/// Delay between two rounds of a client. It keeps the load continuous but leaves processor time for the nodes.
const PAUSE: Duration = Duration::from_millis(200);

const CLIENTS: usize = 6;

/// A data key: name of the key that generated it, plaintext and ciphertext.
type DataKey = (String, Value, Value);

/// What the clients did, and the problems that they saw.
#[derive(Default)]
pub(crate) struct MigrationLoad {
    stop: AtomicBool,
    served: AtomicUsize,
    retried: AtomicUsize,
    last_failure: Mutex<String>,
    /// Number of completed rounds per client.
    rounds: [AtomicUsize; CLIENTS],
    problems: Mutex<Vec<String>>,
    data_keys: Mutex<Vec<DataKey>>,
    /// Names of the keys that must exist at the end.
    names: Mutex<BTreeSet<String>>,
}

impl MigrationLoad {
    fn record_problem(&self, text: String) {
        self.problems.lock().expect("problems").push(text);
    }

    /// Tries the nodes in turn, like the SDK, until one responds with a status below 500.
    async fn request_with_failover(
        &self,
        nodes: &mut NodeHttpConnections,
        first: usize,
        request: &Request,
    ) -> Option<(u16, Value)> {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(20));
        let mut last = String::new();
        for node in (0..nodes.nodes()).cycle().skip(first % nodes.nodes()) {
            match nodes.exchange(node, request, WAIT_TIMEOUT).await {
                Some(answer) if answer.status < 500 => {
                    self.served.fetch_add(1, Ordering::Relaxed);
                    return Some((answer.status, answer.json()));
                }
                Some(answer) => last = format!("{} {}", answer.status, answer.text()),
                None => last = format!("node {node} gave no answer"),
            }

            if wait.is_over() {
                break;
            }
            self.retried.fetch_add(1, Ordering::Relaxed);
            *self.last_failure.lock().expect("a text") = format!("{}: {last}", request.path);
            wait.pause().await;
        }

        self.record_problem(format!("{} {}: {last}", request.method, request.path));
        None
    }

    /// Creates the keys that exist before the migration.
    pub(crate) async fn prepare(self: &Arc<Self>, dials: &[ClientSettings]) {
        let mut creators = JoinSet::new();
        for number in 0..16 {
            let (load, mut nodes) = (Arc::clone(self), dials.to_vec().open());
            creators.spawn(async move {
                for at in (number..initial_key_count()).step_by(16) {
                    load.create(&mut nodes, number, &format!("k{at}")).await;
                }
                let name = format!("k{number}");
                load.generate(&mut nodes, number, &name).await;
            });
        }
        creators.join_all().await;
    }

    /// Starts the clients that use the keys.
    pub(crate) fn start(self: &Arc<Self>, dials: &[ClientSettings]) -> JoinSet<()> {
        let mut clients = JoinSet::new();
        for number in 0..CLIENTS {
            clients.spawn(Arc::clone(self).client(number, dials.to_vec().open()));
        }
        clients
    }

    /// Waits until each client has run seven more rounds. That is about a hundred requests in total, enough for every
    /// node to see the latest change.
    pub(crate) async fn until_more_client_rounds(&self) {
        let wait = Wait::up_to(2 * WAIT_TIMEOUT).every(Duration::from_millis(20));
        let target = |rounds: &AtomicUsize| rounds.load(Ordering::Relaxed) + 7;
        for (rounds, until) in self.rounds.iter().zip(self.rounds.each_ref().map(target)) {
            while rounds.load(Ordering::Relaxed) < until {
                wait.retry("a client is not served").await;
            }
        }
    }

    /// Returns the number of retries so far.
    pub(crate) fn retry_count(&self) -> usize {
        self.retried.load(Ordering::Relaxed)
    }

    /// Returns the path and the outcome of the last request that a client had to repeat.
    pub(crate) fn last_failure(&self) -> String {
        self.last_failure.lock().expect("a text").clone()
    }

    /// Stops the clients, and asserts that no request failed and that every server decrypts every data key. Returns the
    /// names of all keys.
    pub(crate) async fn finish(
        &self,
        clients: JoinSet<()>,
        dials: &[ClientSettings],
    ) -> BTreeSet<String> {
        self.stop.store(true, Ordering::Relaxed);
        clients.join_all().await;

        let data_keys = self.data_keys.lock().expect("data keys").clone();
        for (number, dial) in dials.iter().enumerate() {
            let mut connection = dial.connect().await.expect("a connection");
            for (name, plaintext, ciphertext) in &data_keys {
                let decrypt = Request::new("PUT", &format!("/v1/key/decrypt/{name}"))
                    .body(json!({ "ciphertext": ciphertext }).to_string());
                let answer = connection.exchange(&decrypt).await.expect("an answer");
                assert_eq!(answer.status, 200, "server {number}: {name}");
                assert_eq!(answer.json()["plaintext"], *plaintext, "{name}");
            }
        }

        let problems = self.problems.lock().expect("problems").clone();
        let served = self.served.load(Ordering::Relaxed);
        eprintln!(
            "{served} answered, {} asked again, {} data keys",
            self.retry_count(),
            data_keys.len()
        );
        assert!(problems.is_empty(), "{}: {problems:#?}", problems.len());
        self.names.lock().expect("names").clone()
    }

    async fn generate(&self, nodes: &mut NodeHttpConnections, first: usize, name: &str) {
        let request = Request::new("PUT", &format!("/v1/key/generate/{name}")).body("{}");
        match self.request_with_failover(nodes, first, &request).await {
            Some((200, answer)) => {
                let pair = (
                    name.to_owned(),
                    answer["plaintext"].clone(),
                    answer["ciphertext"].clone(),
                );
                self.data_keys.lock().expect("data keys").push(pair);
            }
            Some((status, answer)) => {
                self.record_problem(format!("generate {name}: {status} {answer}"));
            }
            None => {}
        }
    }

    async fn decrypt(&self, nodes: &mut NodeHttpConnections, first: usize, data_key: &DataKey) {
        let (name, plaintext, ciphertext) = data_key;
        let request = Request::new("PUT", &format!("/v1/key/decrypt/{name}"))
            .body(json!({ "ciphertext": ciphertext }).to_string());
        match self.request_with_failover(nodes, first, &request).await {
            Some((200, answer)) if answer["plaintext"] == *plaintext => {}
            Some((status, answer)) => {
                self.record_problem(format!("decrypt {name}: {status} {answer}"));
            }
            None => {}
        }
    }

    /// Creates a key that no other client creates. It may already exist if an earlier response was lost.
    async fn create(&self, nodes: &mut NodeHttpConnections, first: usize, name: &str) {
        let request = Request::new("PUT", &format!("/v1/key/create/{name}"));
        match self.request_with_failover(nodes, first, &request).await {
            Some((200, _)) => {}
            Some((400, answer)) if answer["message"] == "key already exists" => {}
            Some((status, answer)) => {
                self.record_problem(format!("create {name}: {status} {answer}"));
            }
            None => {}
        }
        self.names.lock().expect("names").insert(name.to_owned());
    }

    async fn delete(&self, nodes: &mut NodeHttpConnections, first: usize, name: &str) {
        let request = Request::new("DELETE", &format!("/v1/key/delete/{name}"));
        match self.request_with_failover(nodes, first, &request).await {
            Some((200 | 404, _)) => {}
            Some((status, answer)) => {
                self.record_problem(format!("delete {name}: {status} {answer}"));
            }
            None => {}
        }
        self.names.lock().expect("names").remove(name);
    }

    /// Runs one client until it is stopped: uses old and new keys, creates keys, and deletes some of its own.
    async fn client(self: Arc<Self>, number: usize, mut nodes: NodeHttpConnections) {
        let mut round = 0;
        while !self.stop.load(Ordering::Relaxed) {
            let first = (number + round) % nodes.nodes();
            let own = format!("c{number}-{round}");
            self.generate(
                &mut nodes,
                first,
                &format!("k{}", (number * 131 + round * 7) % initial_key_count()),
            )
            .await;

            // The clients take turns, so that keys are created at all times. Each new key makes the migration longer.
            let turn = round + number;
            if turn.is_multiple_of(12) {
                self.create(&mut nodes, first, &own).await;
                self.generate(&mut nodes, first + 1, &own).await;
            }
            if turn % 24 == 4 {
                let doomed = format!("c{number}-{round}-doomed");
                self.create(&mut nodes, first, &doomed).await;
                self.delete(&mut nodes, first + 1, &doomed).await;
            }

            let earlier = {
                let data_keys = self.data_keys.lock().expect("data keys");
                data_keys[(number * 31 + round * 17) % data_keys.len()].clone()
            };
            self.decrypt(&mut nodes, first + 2, &earlier).await;

            round += 1;
            self.rounds[number].fetch_add(1, Ordering::Relaxed);
            pace(PAUSE).await;
        }
    }
}
