//! Tests clusters with an external keystore: real processes that share a directory of keys.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::clients::keys::hmac;
use crate::harness::clients::requests::{request_with_retries, until_status};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::command::output::succeeded;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

const NAMES: usize = 60;

async fn start() -> (Cluster, std::path::PathBuf) {
    let mut cluster = Cluster::prepare(3);
    let directory = cluster.share_directory();
    cluster.start_all();
    cluster.until_all_ready().await;
    (cluster, directory)
}

/// Returns the names of the keys in the directory, ignoring temporary files that killed nodes left behind.
fn stored_key_names(directory: &Path) -> HashSet<String> {
    std::fs::read_dir(directory)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").file_name())
        .map(|name| name.into_string().expect("text"))
        .filter(|name| !name.starts_with(".tmp-"))
        .collect()
}

/// Responses that the clients received.
#[derive(Default)]
struct History {
    /// For each name: the number of successful creates, and whether a response to a create was lost.
    created: Mutex<HashMap<String, (usize, bool)>>,
    /// Key name, plaintext data key and encrypted data key.
    data_keys: Mutex<Vec<(String, Value, Value)>>,
    answered: AtomicUsize,
}

/// Tries to create every name through one node, and then uses the key, regardless of which client created it.
async fn client(number: usize, dial: ClientSettings, history: Arc<History>) {
    for round in 0..NAMES {
        // All clients use the same names. Each pair of clients starts at a different offset.
        let name = format!("n{}", (round + number / 2 * 3) % NAMES);
        let create = Request::new("PUT", &format!("/v1/key/create/{name}"));
        let (status, answer, was_lost) = request_with_retries(&dial, &create).await;
        match status {
            200 => {}
            400 if answer["message"] == "key already exists" => {}
            _ => panic!("create {name}: {status} {answer}"),
        }

        {
            let mut created = history.created.lock().expect("created");
            let entry = created.entry(name.clone()).or_default();
            entry.0 += usize::from(status == 200);
            entry.1 |= was_lost;
        }

        let generate = Request::new("PUT", &format!("/v1/key/generate/{name}")).body("{}");
        let (status, answer, _) = request_with_retries(&dial, &generate).await;
        assert_eq!(status, 200, "generate {name}: {answer}");
        let pair = (
            name,
            answer["plaintext"].clone(),
            answer["ciphertext"].clone(),
        );
        history.data_keys.lock().expect("data keys").push(pair);
        history.answered.fetch_add(1, Ordering::Relaxed);
    }
}

async fn until_response_count(history: &History, count: usize) {
    let wait = Wait::up_to(2 * WAIT_TIMEOUT).every(Duration::from_millis(10));
    while history.answered.load(Ordering::Relaxed) < count {
        wait.retry("nothing is created any more").await;
    }
}

/// Nodes race to create the same names while nodes are killed and paused. Each name gets exactly one key, and every
/// node decrypts what any node encrypted with it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn concurrent_creates_of_a_name_produce_one_key() {
    let (mut cluster, directory) = start().await;
    let history = Arc::new(History::default());
    let mut clients = JoinSet::new();
    for number in 0..6 {
        let dial = cluster.nodes[number % 3].dial();
        clients.spawn(client(number, dial, Arc::clone(&history)));
    }

    for round in 1..=4 {
        until_response_count(&history, round * NAMES).await;
        let leader = cluster.leader().await;
        let victim = (leader + round / 2) % 3;
        if round < 4 {
            cluster.nodes[victim].kill();
            cluster.nodes[victim].start();
            cluster.nodes[victim].until_ready().await;
        } else {
            // The node resumes only after the other nodes have completed its pending operations.
            cluster.nodes[victim].server().signal(Signal::STOP);
            until_nothing_is_pending(&cluster.nodes[(victim + 1) % 3]).await;
            cluster.nodes[victim].server().signal(Signal::CONT);
        }
    }

    clients.join_all().await;
    for (name, (times, was_lost)) in &*history.created.lock().expect("created") {
        assert!(*times == 1 || (*times == 0 && *was_lost), "{name}: {times}");
    }
    until_nothing_is_pending(&cluster.nodes[0]).await;
    let mut expected: HashSet<String> = (0..NAMES).map(|at| format!("n{at}")).collect();
    expected.insert("predefined-key".to_owned());
    assert_eq!(stored_key_names(&directory), expected);

    let data_keys = history.data_keys.lock().expect("data keys").clone();
    assert_eq!(data_keys.len(), 6 * NAMES);
    for node in &cluster.nodes {
        let mut connection = node.dial().connect().await.expect("connect");
        for (name, data_key, encrypted) in &data_keys {
            let decrypt = Request::new("PUT", &format!("/v1/key/decrypt/{name}"))
                .body(json!({ "ciphertext": encrypted }).to_string());
            let answer = connection.exchange(&decrypt).await.expect("an answer");
            assert_eq!(answer.status, 200, "{}: {name}", node.name);
            assert_eq!(answer.json()["plaintext"], *data_key, "{name}");
        }
    }
}

/// Waits until the cluster has completed all pending operations, including those that killed nodes began.
async fn until_nothing_is_pending(node: &Node) {
    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(100));
    loop {
        let status = node.status().await.expect("a status");
        assert_eq!(status["keys_elsewhere"], true, "{status}");
        if status["pending"] == 0 && status["health"] != "no quorum" {
            return;
        }

        wait.retry(status).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delete_reaches_the_caches_of_all_nodes() {
    let (cluster, directory) = start().await;
    let [first, second, third] = &cluster.nodes[..] else {
        panic!("three nodes");
    };

    assert_eq!(first.call("PUT", "/v1/key/create/k").await.status, 200);
    let before = hmac(third, "k").await;
    for node in &cluster.nodes {
        assert_eq!(hmac(node, "k").await, before);
    }

    assert_eq!(second.call("DELETE", "/v1/key/delete/k").await.status, 200);
    assert!(!stored_key_names(&directory).contains("k"));
    for node in &cluster.nodes {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(10));
        while hmac(node, "k").await.0 != 404 {
            wait.retry(format!("{} still has it", node.name)).await;
        }
    }

    assert_eq!(third.call("PUT", "/v1/key/create/k").await.status, 200);
    let after = hmac(first, "k").await;
    assert_ne!(after, before);
    for node in &cluster.nodes {
        assert_eq!(hmac(node, "k").await, after);
    }
}

/// The keystore is restored from a backup that lacks two keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_the_keystore_has_lost_never_has_two_values() {
    let (cluster, directory) = start().await;
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    for name in ["in-use", "elsewhere"] {
        assert_eq!(
            first
                .call("PUT", &format!("/v1/key/create/{name}"))
                .await
                .status,
            200
        );
    }
    // A node drops a key from its cache when it learns of the creation, so wait for that.
    let deleted = second.call("DELETE", "/v1/key/delete/absent").await;
    assert_eq!(deleted.status, 404);
    let (in_use, elsewhere) = (hmac(first, "in-use").await, hmac(second, "elsewhere").await);
    for name in ["in-use", "elsewhere"] {
        std::fs::remove_file(directory.join(name)).expect("removed");
    }
    assert_eq!(first.call("PUT", "/v1/key/create/in-use").await.status, 400);
    assert_eq!(hmac(first, "in-use").await, in_use);

    assert_eq!(
        first.call("PUT", "/v1/key/create/elsewhere").await.status,
        200
    );
    // The limit tells an invalidation from the expiry of the cache.
    let wait = Wait::up_to(Duration::from_secs(60)).every(Duration::from_millis(10));
    while hmac(second, "elsewhere").await == elsewhere {
        wait.retry("the former key is still in use").await;
    }

    assert_eq!(
        hmac(second, "elsewhere").await,
        hmac(first, "elsewhere").await
    );

    // Deleting another key leaves the last copy in the cache, and deleting the key itself frees its name.
    assert_eq!(
        first
            .call("DELETE", "/v1/key/delete/elsewhere")
            .await
            .status,
        200
    );
    assert_eq!(first.call("PUT", "/v1/key/create/in-use").await.status, 400);
    assert_eq!(
        second.call("DELETE", "/v1/key/delete/in-use").await.status,
        404
    );
    assert_eq!(first.call("PUT", "/v1/key/create/in-use").await.status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_serves_no_keys_of_the_keystore() {
    let (cluster, _) = start().await;
    let (first, removed) = (&cluster.nodes[0], &cluster.nodes[2]);
    assert_eq!(first.call("PUT", "/v1/key/create/k").await.status, 200);
    assert_eq!(hmac(removed, "k").await.0, 200);
    succeeded(&first.kes(&["cluster", "remove", "-k", &removed.name]));
    until_status(503, async || removed.call("PUT", "/v1/key/hmac/k").await).await;
    assert_eq!(
        removed.call("GET", "/v1/key/describe/absent").await.status,
        503
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_keys_are_read_and_nothing_is_changed() {
    let (mut cluster, directory) = start().await;
    let create = cluster.nodes[0].call("PUT", "/v1/key/create/k").await;
    assert_eq!(create.status, 200);
    let known = hmac(&cluster.nodes[0], "k").await;

    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    let last = &cluster.nodes[2];

    // Even if the node never heard of the key, it finds the key in the directory.
    assert_eq!(hmac(last, "k").await, known);
    let absent = last.call("GET", "/v1/key/describe/absent").await;
    assert_eq!(absent.status, 404, "{}", absent.text());

    let create = last.call("PUT", "/v1/key/create/new").await;
    assert_eq!(create.status, 503, "{}", create.text());
    assert_eq!(create.header("retry-after"), Some("1"));
    let delete = last.call("DELETE", "/v1/key/delete/k").await;
    assert_eq!(delete.status, 503, "{}", delete.text());
    assert!(
        stored_key_names(&directory).contains("k") && !stored_key_names(&directory).contains("new")
    );

    // Retry the failed create. It takes effect exactly once.
    cluster.nodes[0].start();
    cluster.nodes[0].until_ready().await;
    let dial = cluster.nodes[2].dial();
    let create = Request::new("PUT", "/v1/key/create/new");
    let (status, answer, _) = request_with_retries(&dial, &create).await;
    assert!(matches!(status, 200 | 400), "{status} {answer}");
    assert!(stored_key_names(&directory).contains("new"));
}

/// If two nodes of a cluster used different keystores, they could create two keys with the same name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_different_keystore_does_not_start() {
    let (mut cluster, _) = start().await;
    cluster.nodes[2].stop();
    let refused = cluster.nodes[2].start_without_keystore();
    let output = refused.err().expect("it does not start");
    assert!(
        output.contains("add the `keystore` of the other nodes to its configuration"),
        "{output}"
    );
}
