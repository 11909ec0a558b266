//! Kills the server with SIGKILL while it creates keys. Acknowledged keys must survive, and half-written keys must
//! never be served.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use tokio::task::JoinSet;

use crate::harness::http::{ClientSettings, Connection, Request};
use crate::harness::inspection::json::strings;
use crate::harness::random::seed::number_from_env;
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory, recorded_config};
use crate::harness::wait::Wait;

const ROUNDS: u64 = 6;
const CREATES: usize = 1000;
const CLIENTS: usize = 8;
/// Maximum time that a round waits for keys to be created.
const ROUND_LIMIT: Duration = Duration::from_secs(20);

/// Acknowledged keys by name, each with its HMAC of the empty message if that was computed before the crash.
type AcknowledgedKeys = HashMap<String, Option<Value>>;

/// Creates keys over several connections, and kills the server after `kill_at` keys.
async fn create_until_killed(server: &mut Server, round: u64, kill_at: u64) -> AcknowledgedKeys {
    let acked: Arc<Mutex<AcknowledgedKeys>> = Arc::default();
    let count = Arc::new(AtomicU64::new(0));
    let mut clients = JoinSet::new();
    let dial = ClientSettings::named(server.port, "admin");

    for client in 0..CLIENTS {
        let (dial, acked, count) = (dial.clone(), Arc::clone(&acked), Arc::clone(&count));
        clients.spawn(async move {
            let Ok(mut connection) = dial.connect().await else {
                return;
            };

            for number in 0..CREATES / CLIENTS {
                let name = format!("r{round}-{client}-{number}");
                let create = Request::new("PUT", &format!("/v1/key/create/{name}"));
                match connection.exchange(&create).await {
                    Ok(answer) => assert_eq!(answer.status, 200, "{name}: {}", answer.text()),
                    // The server was killed, so this key may or may not exist.
                    Err(_) => return,
                }
                acked.lock().expect("acked").insert(name.clone(), None);
                count.fetch_add(1, Ordering::Relaxed);

                if number % 8 == 0 {
                    let Ok(hmac) = hmac(&mut connection, &name).await else {
                        return;
                    };
                    acked.lock().expect("acked").insert(name, Some(hmac));
                }
            }
        });
    }

    let wait = Wait::up_to(ROUND_LIMIT).every(Duration::from_millis(1));
    while count.load(Ordering::Relaxed) < kill_at && !wait.is_over() {
        wait.pause().await;
        if let Some(ended) = clients.try_join_next() {
            // A client has finished, or has panicked on a rejected request.
            ended.expect("client");
        }
    }

    server.kill();
    while let Some(ended) = clients.join_next().await {
        ended.expect("client");
    }

    let acked = acked.lock().expect("acked").clone();
    assert!(
        !acked.is_empty(),
        "round {round}: nothing was created before the kill"
    );
    acked
}

async fn hmac(connection: &mut Connection, name: &str) -> Result<Value, ()> {
    let request = Request::new("PUT", &format!("/v1/key/hmac/{name}")).body("{}");
    match connection.exchange(&request).await {
        Ok(answer) if answer.status == 200 => Ok(answer.json()["hmac"].clone()),
        Ok(answer) => panic!("hmac of {name}: {} {}", answer.status, answer.text()),
        Err(_) => Err(()),
    }
}

/// Checks that every acknowledged key is listed and unchanged, and that every listed key is usable.
async fn verify(server: &Server, acked: &AcknowledgedKeys, pattern: &str) {
    let dial = ClientSettings::named(server.port, "admin");
    let mut connection = dial.connect().await.expect("connect");
    let list = Request::new("GET", &format!("/v1/key/list/{pattern}"));
    let listing = connection.exchange(&list).await.expect("list");
    assert_eq!(listing.status, 200, "{pattern}: {}", listing.text());
    let listed: HashSet<String> = strings(&listing.json()["names"]).into_iter().collect();

    let mut wrong = Vec::new();
    for name in acked.keys().filter(|name| !listed.contains(*name)) {
        wrong.push(format!("{name}: acknowledged and not listed"));
    }
    for name in &listed {
        let request = Request::new("PUT", &format!("/v1/key/hmac/{name}")).body("{}");
        let answer = connection.exchange(&request).await.expect("hmac");
        let before = acked.get(name).and_then(Option::as_ref);
        if answer.status != 200 {
            wrong.push(format!("{name}: {} {}", answer.status, answer.text()));
        } else if before.is_some_and(|before| *before != answer.json()["hmac"]) {
            wrong.push(format!("{name}: another key than before the crash"));
        }
    }

    assert!(
        wrong.is_empty(),
        "{pattern}: {} wrong:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn acknowledged_keys_survive_kill_9() {
    survive_kill_9(&TestDirectory::new(), recorded_config("http.yml")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn acknowledged_keys_of_a_cluster_of_one_survive_kill_9() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    survive_kill_9(&run, &config).await;
}

/// Repeatedly kills a server with `config`, and checks that the acknowledged keys survive.
async fn survive_kill_9(run: &Arc<TestDirectory>, config: &str) {
    let rounds = number_from_env("KES_CRASH_ROUNDS").unwrap_or(ROUNDS);
    let mut all = AcknowledgedKeys::new();
    let mut server = Server::with_config(run, "server.yml", config);
    for round in 0..rounds {
        // Kill the server at a different point in each round.
        let kill_at = 20 + round * 97 % 240;
        let acked = create_until_killed(&mut server, round, kill_at).await;
        server = Server::with_config(run, "server.yml", config);
        verify(&server, &acked, &format!("r{round}-*")).await;
        all.extend(acked);
    }
    server.kill();
    let server = Server::with_config(run, "server.yml", config);
    verify(&server, &all, "r*").await;
    eprintln!("{} acknowledged keys in {rounds} rounds", all.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_written_keys_are_not_served() {
    let run = TestDirectory::new();
    // A killed writer can leave an empty file or a truncated key.
    run.write("hkeys/empty", "");
    run.write("hkeys/prefix", "CiQKIAABAgMEBQYHCAkKCwwN");
    let server = Server::with_config(&run, "server.yml", recorded_config("http.yml"));
    let dial = ClientSettings::named(server.port, "admin");
    for name in ["empty", "prefix"] {
        for verb in ["generate", "encrypt", "hmac"] {
            let request = Request::new("PUT", &format!("/v1/key/{verb}/{name}")).body("{}");
            let answer = dial.request(&request).await.expect("answer");
            assert_eq!(answer.status, 502, "{verb} {name}: {}", answer.text());
        }
    }
}
