//! Tests root keys that are split into key shares.

use std::fs::File;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tokio::task::JoinHandle;

use crate::harness::clients::certs::api_key;
use crate::harness::clients::certs::decode_base64;
use crate::harness::clients::keys::{assert_decrypts, decrypt, encrypt, use_key};
use crate::harness::clients::requests::{request_with_retries, send_ok};
use crate::harness::cluster::root_keys::rotate_root_key;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::{ClientSettings, Request, Response};
use crate::harness::inspection::files::{contains_bytes, files_below};
use crate::harness::inspection::memory::count_in_memory;
use crate::harness::inspection::stored_secrets::has_root_key;
use crate::harness::machine::mount::{Mount, rerun_in_namespace};
use crate::harness::server::single_node::generate_root_key;
use crate::harness::server::{Server, TestDirectory, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};
use crate::root_keys::join_secrets::{new_secret, use_join_secret};

/// Runs `kes` with `args` and without an API key, passing `input` on standard input.
pub(super) fn kes(run: &TestDirectory, args: &[&str], input: &str) -> Output {
    run.write("typed", input);
    let mut command = run.command(args);
    command.stdin(File::open(run.path("typed")).expect("a file"));
    output_within(&mut command, WAIT_TIMEOUT)
}

/// Splits a root key into shares: the key that the command-line arguments `key` specify, or a new one. Returns the line
/// for the nodes' key file, and the shares.
pub(super) fn split(run: &TestDirectory, key: &[&str]) -> (String, Vec<String>) {
    let _ = std::fs::remove_file(run.path("split.key"));
    let args = [
        "cluster",
        "root-key",
        "split",
        "--shares",
        "5",
        "--threshold",
        "3",
    ];
    let args = [&args[..], &["--out", "split.key"], key].concat();
    let made = kes(run, &args, "");
    assert!(made.status.success(), "{made:?}");
    let shares = String::from_utf8(made.stdout).expect("text");
    let shares: Vec<_> = shares.lines().map(|share| format!("{share}\n")).collect();
    assert_eq!(shares.len(), 5);
    (run.read("split.key"), shares)
}

/// Splits the root key of `cluster`, after which the nodes hold it only in memory. Returns the share holders' directory
/// and the shares.
fn share_root_key(cluster: &mut Cluster) -> (Arc<TestDirectory>, Vec<String>) {
    let people = TestDirectory::new();
    people.write("root.key", &cluster.root_key);
    let (line, shares) = split(&people, &["--key", "root.key"]);
    for node in &mut cluster.nodes {
        node.run.write("root.key", &line);
        node.reload();
    }
    (people, shares)
}

/// Submits `shares` to `nodes` with `kes cluster unseal`, and returns the command's output.
pub(super) fn unseal(
    run: &TestDirectory,
    nodes: &[ClientSettings],
    shares: &str,
) -> Result<Value, String> {
    let servers = nodes
        .iter()
        .map(|node| format!("127.0.0.1:{}", node.port))
        .collect::<Vec<_>>()
        .join(",");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    // With several servers, `kes` connects for only 2.5 s, and then asks the holder to enter the share again.
    let entered = wait_for("connections in time", WAIT_TIMEOUT, || {
        let args = ["cluster", "unseal", "-k", "--server", &servers];
        Some(kes(run, &args, shares)).filter(|output| !text(&output.stdout).contains("i/o timeout"))
    });
    if entered.status.success() {
        Ok(serde_json::from_slice(&entered.stdout).expect("JSON"))
    } else {
        Err(text(&entered.stdout) + &text(&entered.stderr))
    }
}

/// Waits until a starting node, which is sealed, responds to `/v1/ready`. Returns the response.
async fn until_sealed(dial: &ClientSettings) -> Response {
    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(20));
    loop {
        match dial.get("/v1/ready").await {
            Ok(answer) => return answer,
            Err(error) => wait.retry(format!("{error:?}")).await,
        }
    }
}

/// Starts three nodes, creates the key `k` and encrypts a value with it.
async fn cluster_with_key() -> (Cluster, Vec<ClientSettings>, Value) {
    let cluster = Cluster::start(3).await;
    let dials = cluster.dials();
    send_ok(&dials[0], "PUT", "/v1/key/create/k", &Value::Null).await;
    let ciphertext = encrypt(&dials[0], "k").await;
    (cluster, dials, ciphertext)
}

/// Starts the stopped nodes in the background. The task finishes once they are unsealed.
fn start_in_background(mut cluster: Cluster) -> JoinHandle<Cluster> {
    tokio::task::spawn_blocking(move || {
        cluster.start_all();
        cluster
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_sealed_until_enough_shares_are_submitted() {
    let (mut cluster, dials, ciphertext) = cluster_with_key().await;
    let (people, shares) = share_root_key(&mut cluster);
    let (_, others) = split(&people, &[]);
    Node::kill_together(&mut cluster.nodes);

    let start = start_in_background(cluster);
    for dial in &dials {
        let answer = until_sealed(dial).await;
        let text = answer.text();
        assert_eq!(answer.status, 503, "{text}");
        assert!(text.contains("has 0 of 3 key shares"), "{text}");

        let diagnosis = people.kes(dial.port, &api_key("admin"), &["diagnose", "-k"]);
        let findings = String::from_utf8_lossy(&diagnosis.stdout);
        assert!(
            findings.starts_with("critical  node") && findings.contains("has 0 of 3 key shares"),
            "{diagnosis:?}"
        );
        assert_eq!(dial.get("/v1/live").await.expect("alive").status, 200);

        // A sealed node responds with 503, never 403 or 404: the cluster may have the key or allow the request.
        let stranger = ClientSettings::named(dial.port, "unknown");
        for (method, path) in [
            ("GET", "/v1/key/describe/k"),
            ("PUT", "/v1/key/create/l"),
            ("DELETE", "/v1/key/delete/k"),
            ("GET", "/v1/policy/read/p"),
            ("GET", "/v1/cluster/status"),
        ] {
            for dial in [dial, &stranger] {
                let answer = dial
                    .request(&Request::new(method, path))
                    .await
                    .expect("an answer");
                assert_eq!(answer.status, 503, "{path}: {}", answer.text());
            }
        }
    }

    let refused = unseal(&people, &dials, &others[0]).expect_err("another key");
    assert!(refused.contains("belongs to root key"), "{refused}");
    let mistyped = shares[0].replace("kes:share:v1:", "kes:share:v1:A");
    let refused = unseal(&people, &dials, &mistyped).expect_err("no share");
    assert!(refused.contains("line 1: invalid key share"), "{refused}");

    for (share, count) in [(&shares[4], 1), (&shares[4], 1), (&shares[1], 2)] {
        let entered = unseal(&people, &dials, share).expect("a share");
        for server in entered.as_array().expect("three servers") {
            assert_eq!(
                (&server["shares"], &server["required"]),
                (&count.into(), &3.into())
            );
        }
    }
    assert_eq!(decrypt(&dials[0], "k", &ciphertext).await.status, 503);

    unseal(&people, &dials, &shares[2]).expect("a share");
    let mut cluster = start.await.expect("a cluster");
    cluster.until_all_ready().await;
    for (node, dial) in cluster.nodes.iter().zip(&dials) {
        assert_decrypts(dial, "k", &ciphertext).await;
        assert!(!has_root_key(node, &cluster.root_key), "{}", node.name);
    }

    // A restarted, sealed node doesn't affect the other nodes.
    cluster.nodes[2].kill();
    let start = start_in_background(cluster);
    until_sealed(&dials[2]).await;
    assert_decrypts(&dials[0], "k", &ciphertext).await;

    for share in &shares[..3] {
        unseal(&people, &dials[2..], share).expect("a share");
    }
    let cluster = start.await.expect("a cluster");
    cluster.until_all_ready().await;
    assert_decrypts(&dials[2], "k", &ciphertext).await;
}

/// Restarting one node needs no key shares, as long as the node is still a member and has the same disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_member_gets_the_root_key_back_from_the_others() {
    let (mut cluster, dials, ciphertext) = cluster_with_key().await;
    use_join_secret(&mut cluster, &new_secret(&TestDirectory::new())).await;
    let (people, shares) = share_root_key(&mut cluster);

    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    cluster.until_all_ready().await;
    assert_decrypts(&dials[1], "k", &ciphertext).await;
    for node in &cluster.nodes {
        assert!(!has_root_key(node, &cluster.root_key), "{}", node.name);
    }

    // If all nodes restart, none has the root key. Once some are unsealed, they pass it to the rest.
    Node::kill_together(&mut cluster.nodes);
    let start = start_in_background(cluster);
    for dial in &dials {
        assert_eq!(until_sealed(dial).await.status, 503);
    }
    for share in &shares[..3] {
        unseal(&people, &dials[..2], share).expect("a share");
    }
    let mut cluster = start.await.expect("a cluster");
    cluster.until_all_ready().await;
    assert_decrypts(&dials[2], "k", &ciphertext).await;

    // A removed member doesn't get the root key, regardless of what is on its disk.
    let mut removed = cluster.nodes.pop().expect("a node");
    removed.kill();
    let done = cluster.nodes[0].kes(&["cluster", "remove", "-k", &removed.name]);
    assert!(done.status.success(), "{done:?}");
    let config = removed.run.path("server.yml");
    let log = File::create(removed.run.path("removed.err")).expect("a file");
    let address = format!("127.0.0.1:{}", removed.port);
    let config = config.to_str().expect("a path");
    let args = ["server", "--config", config, "--addr", &address];
    let mut command = removed.run.command(&args);
    let mut process = command.stderr(log).spawn().expect("a process");
    wait_for("a refusal", WAIT_TIMEOUT, || {
        let mut logs = cluster.nodes.iter_mut().map(|node| node.server().stderr());
        let refused = "which is not a member of the cluster";
        logs.any(|log| log.contains(refused)).then_some(())
    });
    process.kill().expect("killed");
    process.wait().expect("ended");
    let log = removed.run.read("removed.err");
    assert!(!log.contains("received root key"), "{log}");
}

/// Share holders don't need to reach every node: nodes that have had the root key forward submitted shares to each
/// other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shares_can_be_submitted_to_different_nodes() {
    let (mut cluster, dials, ciphertext) = cluster_with_key().await;
    use_join_secret(&mut cluster, &new_secret(&TestDirectory::new())).await;
    let (people, shares) = share_root_key(&mut cluster);
    let (_, others) = split(&people, &[]);

    Node::kill_together(&mut cluster.nodes);
    let start = start_in_background(cluster);
    for dial in &dials {
        assert_eq!(until_sealed(dial).await.status, 503);
    }

    let refused = unseal(&people, &dials[1..2], &others[0]).expect_err("another key");
    assert!(refused.contains("belongs to root key"), "{refused}");

    for (dial, share) in dials.chunks(1).zip(&shares) {
        unseal(&people, dial, share).expect("a share");
    }
    let mut cluster = start.await.expect("a cluster");
    cluster.until_all_ready().await;

    // Submit all shares to a single node: first to a running node without a quorum, then after all nodes have
    // restarted.
    for others in [vec![1, 2], vec![0, 1, 2]] {
        others.iter().for_each(|node| cluster.nodes[*node].kill());
        let start = start_in_background(cluster);
        for node in others {
            until_sealed(&dials[node]).await;
        }
        for share in &shares[2..] {
            unseal(&people, &dials[..1], share).expect("a share");
        }
        cluster = start.await.expect("a cluster");
        cluster.until_all_ready().await;
    }

    for (node, dial) in cluster.nodes.iter().zip(&dials) {
        assert_decrypts(dial, "k", &ciphertext).await;
        assert!(!has_root_key(node, &cluster.root_key), "{}", node.name);
        let raw = shares[0].trim().trim_start_matches("kes:share:v1:");
        let files = files_below(node.run.dir());
        let told = files
            .iter()
            .find(|(_, content)| contains_bytes(content, raw.as_bytes()));
        assert!(told.is_none(), "{told:?} has a share");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, to read the memory of a server"]
async fn no_copy_of_a_spent_share_stays_in_memory() {
    let mut cluster = Cluster::start(1).await;
    let dials = cluster.dials();
    let (people, shares) = share_root_key(&mut cluster);
    // The value of a share follows the ID of the root key and the share's number.
    let value = |share: &String| {
        let text = share.trim().trim_start_matches("kes:share:v1:");
        decode_base64(&text.replace('-', "+").replace('_', "/"))[9..41].to_vec()
    };
    let values = shares[..3].iter().map(value).collect::<Vec<_>>();

    cluster.nodes[0].kill();
    let start = start_in_background(cluster);
    until_sealed(&dials[0]).await;
    for share in &shares[..3] {
        unseal(&people, &dials, share).expect("a share");
    }
    let mut cluster = start.await.expect("a cluster");
    let pid = cluster.nodes[0].server().pid();
    assert_ne!(
        count_in_memory(pid, &values),
        0,
        "the search finds no share in use"
    );

    let wait = Wait::up_to(3 * WAIT_TIMEOUT).every(Duration::from_secs(2));
    while let left @ 1.. = count_in_memory(pid, &values) {
        wait.retry(format!("{left} shares are in memory")).await;
    }
}

/// Rotates to a root key with new share holders while the cluster serves, following the manual.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_nodes_accept_shares_of_the_next_root_key() {
    let (mut cluster, dials, ciphertext) = cluster_with_key().await;
    let people = TestDirectory::new();
    let (line, shares) = split(&people, &[]);
    let refused = unseal(&people, &dials, &shares[0]).expect_err("not configured");
    assert!(
        refused.contains("no shares of that key configured"),
        "{refused}"
    );

    let is_over = Arc::new(AtomicBool::new(false));
    let users: Vec<_> = dials
        .iter()
        .map(|dial| tokio::spawn(use_key(dial.clone(), Arc::clone(&is_over))))
        .collect();

    let both = format!("{}{line}", cluster.root_key);
    for node in &mut cluster.nodes {
        node.run.write("root.key", &both);
        node.server().signal(Signal::HUP);
        node.server().until_logged(&["needs 3 of its 5 key shares"]);
    }
    for share in &shares[..3] {
        unseal(&people, &dials, share).expect("a share");
    }

    let current = cluster.root_key.clone();
    rotate_root_key(&mut cluster, &current, &line);
    for node in &mut cluster.nodes {
        node.run.write("root.key", &line);
        node.reload();
    }

    is_over.store(true, Ordering::Relaxed);
    for user in users {
        assert!(user.await.expect("no failed request") > 0);
    }
    for dial in &dials {
        assert_decrypts(dial, "k", &ciphertext).await;
    }
}

/// One node is reloaded with the new root key first, while two nodes lack its shares, as they do after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_lack_the_new_shares_are_named_and_not_cut_off() {
    let (mut cluster, dials, ciphertext) = cluster_with_key().await;
    let people = TestDirectory::new();
    let (new, shares) = split(&people, &[]);
    let old = cluster.root_key.clone();
    for node in &mut cluster.nodes {
        node.run.write("root.key", format!("{old}{new}"));
        node.server().signal(Signal::HUP);
        node.server().until_logged(&["needs 3 of its 5 key shares"]);
    }

    for share in &shares[..3] {
        unseal(&people, &dials[..1], share).expect("a share");
    }
    for node in &mut cluster.nodes {
        node.run.write("root.key", format!("{new}{old}"));
    }
    let first = &mut cluster.nodes[0];
    first.reload();
    first
        .server()
        .until_logged(&["is not loaded on: node", "keeps authenticating"]);

    send_ok(&dials[0], "PUT", "/v1/key/create/l", &Value::Null).await;
    let rotate = ["cluster", "root-key", "rotate", "-k"];
    let refused = String::from_utf8(first.kes(&rotate).stderr).expect("text");
    for text in [
        "not configured on: ",
        "node2",
        "node3",
        "enter its key shares",
    ] {
        assert!(refused.contains(text), "{refused}");
    }

    // The first node switches to the new key without another reload, so the others can drop the old one.
    for share in &shares[..3] {
        unseal(&people, &dials[1..], share).expect("a share");
    }
    cluster.nodes[1..].iter_mut().for_each(Node::reload);
    let rotated = cluster.nodes[0].kes(&rotate);
    assert!(rotated.status.success(), "{rotated:?}");

    for node in &mut cluster.nodes[1..] {
        node.run.write("root.key", &new);
        node.reload();
    }

    let create = Request::new("PUT", "/v1/key/create/m");
    let (status, answer, was_retried) = request_with_retries(&dials[0], &create).await;
    assert!(status == 200 || status == 400 && was_retried, "{answer}");
    for dial in &dials {
        assert_decrypts(dial, "k", &ciphertext).await;
    }
}

#[test]
fn shares_reconstruct_the_root_key() {
    let people = TestDirectory::new();
    generate_root_key(&people, "root.key");
    let (_, shares) = split(&people, &["--key", "root.key"]);
    let combine = |shares: &[String]| {
        let args = ["cluster", "root-key", "combine"];
        kes(&people, &args, &shares.concat())
    };
    let root_key = combine(&shares[1..]);
    assert!(root_key.status.success(), "{root_key:?}");
    assert_eq!(root_key.stdout, people.read("root.key").as_bytes());
    let too_few = combine(&shares[3..]);
    assert!(
        !too_few.status.success() && too_few.stdout.is_empty(),
        "{too_few:?}"
    );
}

#[test]
fn a_share_of_an_earlier_split_is_named_and_left_out() {
    let run = TestDirectory::new();
    let shell = |script: &str| {
        let script = format!(
            "kes() {{ '{}' cluster root-key \"$@\"; }}; {script}",
            env!("CARGO_BIN_EXE_kes")
        );
        output_within(&mut run.program("sh", &["-ec", &script]), WAIT_TIMEOUT)
    };
    let combined = shell(
        "kes new --out plain.key
        for set in old new; do kes split --key plain.key --shares 4 --threshold 3 --out $set.key >$set; done
        { tail -n 1 old; head -n 3 new; } | kes combine --out combined.key",
    );
    assert!(
        String::from_utf8_lossy(&combined.stderr).contains("share 4 does not belong"),
        "{combined:?}"
    );
    assert_eq!(run.read("combined.key"), run.read("plain.key"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a mount namespace"]
async fn a_share_that_a_full_audit_disk_blocks_is_reported_with_that_cause() {
    if rerun_in_namespace() {
        return;
    }
    let mut cluster = Cluster::prepare(1);
    let disk = cluster.nodes[0].run.path("audit");
    std::fs::create_dir(&disk).expect("a directory");
    // The disk is smaller than the space that the audit log reserves.
    let _mount = Mount::tmpfs(&disk, "size=256k");
    cluster.append_config_section(&format!(
        "audit: {{ file: {{ path: '{}/log.jsonl' }} }}\n",
        disk.display()
    ));

    let node = &cluster.nodes[0];
    let (line, shares) = split(&node.run, &[]);
    node.run.write("root.key", line);
    node.write_current_config();
    let server = Server::start_listening(&node.run, node.port);
    until_sealed(&node.dial()).await;

    // Ignore the result: the server may notice the lack of space only when it writes the first record.
    let _ = unseal(&node.run, &[node.dial()], &shares[0]);
    server.until_logged(&["failed to write the audit log"]);

    let output = unseal(&node.run, &[node.dial()], &shares[1]).expect_err("no audit record");
    assert!(
        output
            .lines()
            .last()
            .is_some_and(|line| line.contains("audit log not writable")),
        "{output}"
    );
}
