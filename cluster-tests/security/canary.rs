//! Plants known keys in a cluster, then searches for them in everything that the cluster produces: data directories,
//! Raft snapshots, snapshot files, logs, traces, and the traffic between nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::certs::{decode_base64, hex};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::files::{contains_bytes, files_below};
use crate::harness::http::Request;
use crate::harness::machine::tap::RecordingRelay;
use crate::harness::server::free_port;
use crate::harness::services::otlp::Receiver;
use crate::harness::wait::Wait;

/// Key material that is imported.
const CANARY: &str = "Q2FuYXJ5IGtleSBieXRlcywgZWFzeSB0byBmaW5kISE=";

/// Plaintext that is encrypted with the imported key.
const PLAINTEXT: &str = "QSBwbGFpbnRleHQsIGFzIGVhc3kgdG8gZmluZCBhZ2Fpbg==";

/// Header value that makes the server trace every use of the key.
const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// Audit log settings whose rotated files stay uncompressed, so that they can be searched.
const AUDIT: &str = "audit:\n  mode: required\n  file:\n    path: {RUN}/audit.jsonl\n    \
                     rotate:\n      size: 64KiB\n    compress: none\n";

/// Time allowed for a node to write a Raft snapshot and purge the log before it.
const SNAPSHOT_LIMIT: Duration = Duration::from_secs(400);

/// A secret in all the encodings in which it could leak.
pub(crate) struct Secret {
    what: &'static str,
    forms: Vec<(String, Vec<u8>)>,
}

impl Secret {
    fn new(what: &'static str, raw: &[u8]) -> Self {
        let part = &raw[..16];
        let digits = hex(part);
        let decimals: Vec<String> = part.iter().map(u8::to_string).collect();
        let mut forms = vec![
            ("its first half".to_owned(), part.to_owned()),
            (
                "its second half".to_owned(),
                raw[raw.len() - 16..].to_owned(),
            ),
            ("hexadecimal".to_owned(), digits.clone().into_bytes()),
            ("HEXADECIMAL".to_owned(), digits.to_uppercase().into_bytes()),
            ("a list".to_owned(), decimals.join(", ").into_bytes()),
            ("a dense list".to_owned(), decimals.join(",").into_bytes()),
        ];
        // Inside longer data, the base64 encoding of the secret depends on its offset.
        for offset in 0..3 {
            let text = base64(&[&vec![0; offset], raw].concat());
            // Drop the characters that depend on the neighboring bytes.
            let text = &text[4..text.len() - 4];
            forms.push((format!("base64 at {offset}"), text.as_bytes().to_owned()));
            let url = text.replace('+', "-").replace('/', "_");
            forms.push((format!("base64url at {offset}"), url.into_bytes()));
        }
        Self { what, forms }
    }

    /// Returns a description of the encoding in which `content` contains the secret, if any.
    pub(crate) fn found_in(&self, content: &[u8]) -> Option<String> {
        let found = self
            .forms
            .iter()
            .find(|(_, form)| contains_bytes(content, form));
        found.map(|(form, _)| format!("{} as {form}", self.what))
    }
}

fn base64(bytes: &[u8]) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for three in bytes.chunks(3) {
        let mut bits = 0_u32;
        for index in 0..3 {
            bits = bits << 8 | u32::from(three.get(index).copied().unwrap_or(0));
        }
        for index in 0..=three.len() {
            let letter = usize::try_from(bits >> (18 - 6 * index) & 63).expect("six bits");
            text.push(char::from(LETTERS[letter]));
        }
        (three.len()..3).for_each(|_| text.push('='));
    }
    text
}

/// A file or other output of the cluster.
struct ClusterOutput {
    name: String,
    content: Vec<u8>,
}

async fn call(node: &Node, path: &str, body: &Value) -> Value {
    let request = Request::new("PUT", path)
        .header("traceparent", TRACEPARENT)
        .body(body.to_string());
    let answer = node.dial().request(&request).await.expect("an answer");
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    match answer.text().as_str() {
        "" => Value::Null,
        _ => answer.json(),
    }
}

pub(crate) async fn import(node: &Node, name: &str) {
    let import = json!({"key": CANARY, "cipher": "AES256"});
    call(node, &format!("/v1/key/import/{name}"), &import).await;
}

/// Uses the key once through each node. Returns the secrets that must not appear in any output.
pub(crate) async fn use_key_and_collect_secrets(cluster: &Cluster) -> Vec<Secret> {
    let nodes = &cluster.nodes;
    let encrypt = json!({"plaintext": PLAINTEXT});
    let encrypted = call(&nodes[0], "/v1/key/encrypt/canary", &encrypt).await;
    let decrypt = json!({"ciphertext": encrypted["ciphertext"]});
    let decrypted = call(&nodes[1], "/v1/key/decrypt/canary", &decrypt).await;
    assert_eq!(decrypted["plaintext"], PLAINTEXT);
    let data_key = call(&nodes[2], "/v1/key/generate/canary", &json!({})).await;
    let data_key = data_key["plaintext"].as_str().expect("a data key");
    let root_key = cluster.root_key.trim().rsplit(':').next();
    let root_key = root_key.expect("a root key").as_bytes();
    vec![
        Secret::new("the imported key", &decode_base64(CANARY)),
        Secret::new("the plaintext", &decode_base64(PLAINTEXT)),
        Secret::new("the data key", &decode_base64(data_key)),
        Secret {
            what: "the root key",
            forms: vec![("as in its file".to_owned(), root_key.to_owned())],
        },
    ]
}

/// Returns whether the node has a complete Raft snapshot. Checks only file names, because a file being written may be
/// renamed at any moment.
fn has_snapshot(node: &Node) -> bool {
    let entries = std::fs::read_dir(node.run.path("data/snapshots")).expect("directory");
    let mut paths = entries.map(|entry| entry.expect("entry").path());
    paths.any(|path| path.extension().is_some_and(|kind| kind == "snap"))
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
        let named = artefacts
            .iter()
            .filter(|artefact| artefact.name.contains(name));
        named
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
