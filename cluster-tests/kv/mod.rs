//! Tests the KV API and `kes kv`. `rigs/clients` tests them with real clients, and `faults` checks linearizability.

mod failures;
mod import;
mod lifecycle;
mod memory;
mod requests;
mod rights;

use crate::harness::cluster::{Cluster, Node};
use crate::harness::server::api_settings::KV_API;

/// One request for each route, for the secret `a`.
const REQUESTS: [&str; 9] = [
    "GET data/a",
    "GET metadata/a",
    "LIST metadata",
    "POST data/a",
    "DELETE data/a",
    "POST delete/a",
    "POST undelete/a",
    "POST destroy/a",
    "DELETE metadata/a",
];

/// Starts a cluster without keys that serves KV. `prepare` can change its settings.
async fn start(nodes: usize, prepare: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::prepare(nodes);
    cluster.remove_predefined_keys();
    prepare(&mut cluster);
    cluster.append_config_section(KV_API);

    cluster.start_all();
    cluster.until_all_ready().await;
    cluster
}

/// Runs `kes`, and asserts its exit code and parts of its output.
#[track_caller]
fn assert_kes(node: &Node, line: &str, code: i32, texts: &[&str]) {
    let output = node.kes(&line.split_whitespace().chain(["-k"]).collect::<Vec<_>>());
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.code() == Some(code) && texts.iter().all(|text| printed.contains(text)),
        "{line}: {}: {printed}",
        output.status
    );
}
