//! Plants known keys in a cluster, then searches for them in everything that the cluster produces: data directories,
//! Raft snapshots, snapshot files, logs, traces, and the traffic between nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::harness::clients::certs::decode_base64;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::Request;
use crate::harness::inspection::canary::{
    CANARY, Secret, base64, import, use_key_and_collect_secrets,
};
use crate::harness::inspection::files::{contains_bytes, files_below};
use crate::harness::machine::tap::RecordingRelay;
use crate::harness::server::free_port;
use crate::harness::services::otlp::Receiver;
use crate::harness::wait::Wait;

/// Audit log settings whose rotated files stay uncompressed, so that they can be searched.
const AUDIT: &str = "audit:\n  mode: required\n  file:\n    path: {RUN}/audit.jsonl\n    \
                     rotate:\n      size: 64KiB\n    compress: none\n";

/// Time allowed for a node to write a Raft snapshot and purge the log before it.
const SNAPSHOT_LIMIT: Duration = Duration::from_secs(400);

/// A file or other output of the cluster.
struct ClusterOutput {
    name: String,
    content: Vec<u8>,
}

/// Returns whether the node has a complete Raft snapshot. Checks only file names, because a file being written may be
/// renamed at any moment.
fn has_snapshot(node: &Node) -> bool {
    std::fs::read_dir(node.run.path("data/snapshots"))
        .expect("directory")
        .map(|entry| entry.expect("entry").path())
        .any(|path| path.extension().is_some_and(|kind| kind == "snap"))
}

/// Adds log entries one at a time until the node has written a Raft snapshot.
async fn until_snapshot(node: &Node) {
    let is_over = Arc::new(AtomicBool::new(false));
    let mut clients = JoinSet::new();
    // With two clients, one request is always waiting, but requests are never batched into one entry.
    for client in 0..2 {
        let (dial, is_over) = (node.dial(), Arc::clone(&is_over));
        clients.spawn(async move {
            let mut connection = dial.connect().await.expect("connect");
            while !is_over.load(Ordering::Relaxed) {
                let path = format!("/v1/key/delete/absent-{client}");
                let answer = connection.exchange(&Request::new("DELETE", &path)).await;
                assert_eq!(answer.expect("an answer").status, 404);
            }
        });
    }

    let wait = Wait::up_to(SNAPSHOT_LIMIT);
    while !has_snapshot(node) {
        wait.retry("no snapshot was written").await;
    }

    is_over.store(true, Ordering::Relaxed);
    clients.join_all().await;
}

/// Starts the other nodes and adds them to the cluster. Each receives a Raft snapshot.
async fn grow(cluster: &mut Cluster, taps: &[RecordingRelay]) {
    for index in [1, 2] {
        cluster.nodes[index].start();
        let address = format!("127.0.0.1:{}", taps[index].port);
        let name = cluster.nodes[index].name.clone();
        let output = cluster.nodes[0].kes(&["cluster", "join", "-k", &name, &address]);
        assert!(output.status.success(), "{output:?}");
        cluster.nodes[index].until_ready().await;
        assert!(
            has_snapshot(&cluster.nodes[index]),
            "it got the log, and no snapshot"
        );
    }
}

/// Returns the metrics of a node in every format.
async fn fetch_metrics(node: &Node) -> Vec<ClusterOutput> {
    let mut told = Vec::new();
    for accept in [
        "*/*",
        "text/plain;version=0.0.4",
        "application/openmetrics-text",
    ] {
        let request = Request::new("GET", "/v1/metrics").header("Accept", accept);
        let answer = node.dial().request(&request).await.expect("metrics");
        assert_eq!(answer.status, 200, "{}", answer.text());
        told.push(ClusterOutput {
            name: format!("metrics of {} as {accept}", node.name),
            content: answer.text().into_bytes(),
        });
    }
    told
}

/// The cluster starts with a single node, so that it writes its first Raft snapshot sooner.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn planted_keys_are_found_nowhere() {
    let mut cluster = Cluster::prepare(1);
    for name in ["node2", "node3"] {
        cluster.add(name, free_port(), "");
    }
    let taps = cluster.record_traffic();
    cluster.enable_debug_logs();
    let traces = Receiver::grpc().await;
    cluster.append_config_section(&format!(
        "telemetry:\n  traces:\n    endpoint: http://127.0.0.1:{}\n    protocol: grpc\n    sampling: 0.01\n",
        traces.port
    ));
    cluster.append_config_section(AUDIT);

    cluster.nodes[0].start();
    cluster.nodes[0].until_ready().await;

    import(&cluster.nodes[0], "canary").await;
    until_snapshot(&cluster.nodes[0]).await;
    grow(&mut cluster, &taps).await;
    import(&cluster.nodes[1], "canary-of-a-follower").await;
    let secrets = use_key_and_collect_secrets(&cluster).await;

    let saved = cluster.nodes[1].kes(&["cluster", "snapshot", "save", "cluster.backup", "-k"]);
    assert!(saved.status.success(), "{saved:?}");
    let mut metrics = Vec::new();
    for node in &cluster.nodes {
        metrics.extend(fetch_metrics(node).await);
    }

    cluster.nodes[0].kill();
    for node in &mut cluster.nodes[1..] {
        node.stop();
    }

    let mut artefacts: Vec<ClusterOutput> = cluster
        .nodes
        .iter()
        .flat_map(|node| files_below(node.run.dir()))
        .map(|(name, content)| ClusterOutput { name, content })
        .chain(metrics)
        .collect();
    for (index, tap) in taps.iter().enumerate() {
        artefacts.extend(tap.recorded().into_iter().map(|content| {
            let name = format!("traffic with node{}", index + 1);
            ClusterOutput { name, content }
        }));
    }
    artefacts.push(ClusterOutput {
        name: "traces".to_owned(),
        content: traces.raw_trace_bytes(),
    });

    assert_search_works(&artefacts, &secrets);
    for ClusterOutput { name, content } in &artefacts {
        for secret in &secrets {
            let is_own_place = secret.what == "the root key" && name.ends_with("root.key");
            if !is_own_place && let Some(found) = secret.found_in(content) {
                panic!("{found} is in {name}");
            }
        }
    }

    let bytes: usize = artefacts
        .iter()
        .map(|artefact| artefact.content.len())
        .sum();
    eprintln!(
        "{} artefacts of {bytes} bytes hold none of the secrets",
        artefacts.len()
    );
}

/// Checks that the search works: it finds known markers in each kind of artefact, and each encoding of each secret.
fn assert_search_works(artefacts: &[ClusterOutput], secrets: &[Secret]) {
    let marked = |name: &str, marker: &[u8]| {
        artefacts
            .iter()
            .filter(|artefact| artefact.name.contains(name))
            .filter(|artefact| contains_bytes(&artefact.content, marker))
            .count()
    };

    // The name of the key is not secret, so it serves as a marker.
    assert!(marked("/data/db/db", b"canary") >= 3, "databases");
    assert!(marked(".snap", b"canary") >= 3, "snapshots");
    assert!(marked(".out", b"canary") >= 1, "audit records");
    assert!(
        marked("audit.jsonl", b"\"key\":\"canary\"") >= 3,
        "durable audit logs"
    );
    assert!(
        marked("audit.jsonl.0", b"\"type\":\"close\"") >= 1,
        "older files"
    );
    assert!(
        marked("audit.jsonl.head", b"\"type\":\"head\"") >= 3,
        "heads"
    );
    assert!(marked(".err", b"member") >= 2, "error logs");
    assert!(marked("cluster.backup", b"kes") >= 1, "backup");
    assert!(marked("metrics of", b"kes_raft_term") >= 9, "metrics");
    for trace in [
        &b"canary-of-a-follower"[..],
        b"/v1/key/generate/{name}",
        b"raft.apply",
    ] {
        assert_eq!(marked("traces", trace), 1, "traces");
    }
    // The ALPN extension for HTTP/2, which a TLS client sends unencrypted.
    assert!(
        marked("traffic", b"\x00\x10\x00\x05\x00\x03\x02h2") >= 4,
        "traffic"
    );
    assert!(
        marked("root.key", secrets[3].forms[0].1.as_slice()) >= 3,
        "root key"
    );

    for secret in secrets {
        for (form, bytes) in &secret.forms {
            let planted = [&b"before"[..], bytes, b"after"].concat();
            assert!(secret.found_in(&planted).is_some(), "{form}");
        }
    }

    let raw = decode_base64(CANARY);
    for offset in 0..3 {
        let text = base64(&[&vec![9; offset], &raw[..], b"tail"].concat());
        assert!(
            secrets[0].found_in(text.as_bytes()).is_some(),
            "base64 at {offset}"
        );
    }
}
