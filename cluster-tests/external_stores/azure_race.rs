//! Tests cluster nodes that race to create the same key in a keystore that has no atomic create operation.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use keswick_test_services::{RunningFake, azure};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::clients::requests::request_with_retries;
use crate::harness::cluster::Cluster;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::documented::keystore_block;

/// Number of races that run concurrently, one per key name.
const CONCURRENT_RACES: usize = 25;

/// Returns the number of key names to race for, which `KES_RACE_NAMES` overrides.
fn race_count() -> usize {
    std::env::var("KES_RACE_NAMES")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(60)
}

/// Starts three nodes in front of `vault`.
pub(super) async fn start_cluster(vault: &RunningFake<azure::State>) -> Cluster {
    let mut cluster = Cluster::prepare(3);
    let store = keystore_block("Azure Key Vault", "yaml")
        .replace("https://my-vault.vault.azure.net", &vault.server.url());
    for node in &mut cluster.nodes {
        node.set_keystore(&store, false);
        for (name, value) in [
            ("AZURE_TENANT", "tenant"),
            ("AZURE_CLIENT", "client"),
            ("AZURE_SECRET", azure::CLIENT_SECRET),
            ("AZURE_AUTHORITY_HOST", &vault.server.url()),
        ] {
            node.run.set_variable(name, value);
        }
    }
    cluster.start_all();
    cluster.until_all_ready().await;
    cluster
}

/// A data key: the name of its key, the plaintext, and the ciphertext.
type DataKey = (String, Value, Value);

/// Creates the key `name` on all nodes at once. Each node generates a data key as soon as its create request returns.
async fn race(dials: &[ClientSettings], name: &str) -> Vec<DataKey> {
    let attempts = dials.iter().map(|dial| async move {
        let create = Request::new("PUT", &format!("/v1/key/create/{name}"));
        let (status, answer, was_lost) = request_with_retries(dial, &create).await;
        let exists = status == 400 && answer["message"] == "key already exists";
        assert!(status == 200 || exists, "{name}: {status} {answer}");
        let generate = Request::new("PUT", &format!("/v1/key/generate/{name}")).body("{}");
        let (generated, answer, _) = request_with_retries(dial, &generate).await;
        assert_eq!(generated, 200, "{name}: {answer}");
        let pair = (answer["plaintext"].clone(), answer["ciphertext"].clone());
        let data_key = (name.to_owned(), pair.0, pair.1);
        (status == 200, was_lost, data_key)
    });
    let outcomes = futures_util::future::join_all(attempts).await;
    let won = outcomes.iter().filter(|(won, ..)| *won).count();
    // A request with an unknown outcome may have created the key. That happens if a node's claim (lock) on the name
    // expires.
    let was_lost = outcomes.iter().any(|(_, was_lost, _)| *was_lost);
    assert!(won == 1 || (won == 0 && was_lost), "{name}: {won}");
    outcomes
        .into_iter()
        .map(|(_, _, data_key)| data_key)
        .collect()
}

/// The fake Key Vault adds a version if the secret exists. Exactly one creation must succeed per name, the vault must
/// have only that version, and every node must decrypt what any node has encrypted.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn nodes_that_race_for_a_name_have_one_key() {
    let vault = RunningFake::<azure::State>::start();
    let mut cluster = start_cluster(&vault).await;

    let began = std::time::Instant::now();
    let (dials, next) = (cluster.dials(), Arc::new(AtomicUsize::new(0)));
    let mut clients = JoinSet::new();
    for _ in 0..CONCURRENT_RACES {
        let (dials, next) = (dials.clone(), Arc::clone(&next));
        clients.spawn(async move {
            let mut data_keys = Vec::new();
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= race_count() {
                    return data_keys;
                }
                data_keys.extend(race(&dials, &format!("n{number}")).await);
            }
        });
    }

    let data_keys = clients.join_all().await.concat();
    eprintln!("{} names in {:?}", race_count(), began.elapsed());
    assert_eq!(data_keys.len(), 3 * race_count());

    {
        let state = vault.state();
        assert_eq!(
            state.secrets.len(),
            race_count() + 1,
            "and the predefined key"
        );
        let several: Vec<&String> = state
            .secrets
            .iter()
            .filter(|(_, versions)| versions.len() != 1)
            .map(|(name, _)| name)
            .collect();
        assert!(several.is_empty(), "written more than once: {several:?}");
    }

    for node in &mut cluster.nodes {
        // Restart to clear the cache, so that the keys come from the vault.
        node.kill();
        node.start();
    }
    cluster.until_all_ready().await;

    for node in &cluster.nodes {
        let mut connection = node.dial().connect().await.expect("connect");
        for (name, plaintext, ciphertext) in &data_keys {
            let body = json!({ "ciphertext": ciphertext }).to_string();
            let decrypt = Request::new("PUT", &format!("/v1/key/decrypt/{name}")).body(body);
            let answer = connection.exchange(&decrypt).await.expect("an answer");
            assert_eq!(
                answer.status,
                200,
                "{}: {name}: {}",
                node.name,
                answer.text()
            );
            assert_eq!(answer.json()["plaintext"], *plaintext, "{name}");
        }
    }
}
