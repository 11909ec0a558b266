//! Tests signing keys in rotations, removals, snapshots and migrations, and without a quorum.

use serde_json::json;

use super::{is_valid, sign};
use crate::harness::clients::transit::{assert_fails, post};
use crate::harness::cluster::root_keys::rotate_root_key;
use crate::harness::cluster::setups::{cluster_with_transit, found_again};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::server::api_settings::TRANSIT_API;
use crate::harness::server::single_node::generate_root_key;

fn run_key_commands(node: &Node, lines: &[&str]) {
    for line in lines {
        node.kes_ok(&format!("key {line}"));
    }
}

#[track_caller]
fn assert_refused(node: &Node, line: &str, text: &str) {
    let error = node.kes_error(line);
    assert!(error.contains(text), "{line}: {error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn versions_and_removed_keys_keep_their_type() {
    let cluster = cluster_with_transit().await;
    let (node, port) = (&cluster.nodes[0], cluster.nodes[0].port);
    node.kes_ok("key create --type ecdsa-p384 k");
    let first = sign(port, "k").await;
    node.kes_ok("key rotate k");
    let second = sign(port, "k").await;
    assert!(is_valid(port, "k", &first).await);
    node.until_printed("key info --json k", r#""sign""#);

    run_key_commands(
        node,
        &[
            "version disable k 1",
            "version rm k 1",
            "version purge --force k 1",
            "disable k",
        ],
    );
    assert_fails(post(port, "sign/k", &second).await, "key is disabled");
    run_key_commands(node, &["enable k", "rm --force k", "create k"]);
    assert_refused(node, "key restore --add k", "cannot be combined");
    assert_refused(
        node,
        "key create --if-missing --type ed25519 k",
        "exists with the type",
    );
    node.kes_ok("key restore --as moved k");
    assert_fails(post(port, "verify/moved", &first).await, "too old");
    assert_refused(node, "key public --key-version 1 moved", "not enabled");
    assert_refused(node, "key dek moved", "ecdsa-p384");

    run_key_commands(
        node,
        &[
            "rm --force moved",
            "create --type ecdsa-p384 moved",
            "rotate moved",
        ],
    );
    assert!(!is_valid(port, "moved", &second).await);
    assert_refused(node, "key restore moved", "Remove that one");
    assert_refused(node, "key restore --add moved", "cannot be combined");
    node.kes_ok("key restore --as trusted moved");
    assert!(is_valid(port, "trusted", &second).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_warn_if_clients_cannot_use_a_key() {
    let cluster = cluster_with_transit().await;
    let node = &cluster.nodes[0];
    run_key_commands(node, &["create plain", "create --type ed25519 k"]);
    for (line, warning) in [
        ("access grant a --keys k --force", "needs '--preset sign'"),
        (
            "access grant b --keys plain --preset sign --force",
            "cannot sign",
        ),
        ("key rotate k", "keep using version 1"),
        ("key public k", "signs with version 1"),
        ("key version disable k 1", "need version 1"),
    ] {
        let output = node.kes(&line.split(' ').chain(["-k"]).collect::<Vec<_>>());
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && text.contains(warning),
            "{line}: {text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merge_keeps_the_versions_of_both_sides() {
    let mut cluster = cluster_with_transit().await;
    let node = &mut cluster.nodes[0];
    node.kes_ok("key create --type mldsa-87 k");
    let first = sign(node.port, "k").await;
    node.kes_ok("cluster snapshot save early");

    run_key_commands(node, &["rotate k", "create --type ed25519 late"]);
    let (lost, late) = (sign(node.port, "k").await, sign(node.port, "late").await);
    node.kes_ok("cluster snapshot save late");

    found_again(node).await;
    node.kes_ok("cluster snapshot restore early");
    node.kes_ok("key rotate k");
    let (own, public_key) = (sign(node.port, "k").await, node.kes_ok("key public k"));

    for _ in 0..2 {
        let merged = node.kes(&["cluster", "snapshot", "merge", "-k", "late"]);
        assert_eq!(merged.status.code(), Some(3), "{merged:?}");
        assert!(
            String::from_utf8_lossy(&merged.stderr).contains("neither sign"),
            "{merged:?}"
        );
    }

    for (key, signed) in [("k", &first), ("k", &lost), ("k", &own), ("late", &late)] {
        assert!(is_valid(node.port, key, signed).await, "{signed}");
    }
    assert_eq!(node.kes_ok("key public k"), public_key);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signing_key_never_reaches_an_external_keystore() {
    let mut cluster = cluster_with_transit().await;
    let node = &mut cluster.nodes[0];
    node.kes_ok("key create --type ed25519 signer");
    node.replace_in_config(TRANSIT_API, "");
    node.set_keystore(
        &format!("keystore:\n  fs:\n    path: keys\n{TRANSIT_API}"),
        true,
    );
    node.reload();
    assert_refused(node, "cluster migrate to-keystore", ": signer");
    node.kes_ok("key rm --force signer");
    node.kes_ok("cluster migrate to-keystore");
    assert_refused(
        node,
        "key create --type ed25519 other",
        "not during a migration",
    );
    node.kes_error("key restore signer");
    assert!(!node.run.path("keys/signer").exists() && !node.run.path("keys/other").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_schedule_of_its_own_rotates_a_signing_key() {
    let mut cluster = Cluster::prepare(1);
    cluster.remove_predefined_keys();
    cluster.add_cluster_setting("rotate_keys: 24h");
    cluster.append_config_section(TRANSIT_API);
    cluster.nodes[0].run.set_variable("KES_TEST_HOUR_MS", "300");
    cluster.start_all();
    cluster.until_all_ready().await;
    let node = &cluster.nodes[0];
    node.kes_ok("key create --type ecdsa-p521 k");
    assert!(!node.kes_ok("key info --json k").contains("rotate_every"));
    node.kes_ok("key rotate --every 1h k");
    node.until_printed("key public --key-version 2 k", "BEGIN PUBLIC KEY");
    assert!(is_valid(node.port, "k", &sign(node.port, "k").await).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signatures_survive_a_root_key_rotation_and_need_a_quorum() {
    let mut cluster = Cluster::prepare(3);
    cluster.add_cluster_setting("without_quorum: decrypt");
    cluster.append_config_section(TRANSIT_API);
    cluster.start_all();
    cluster.until_all_ready().await;
    let node = &cluster.nodes[0];
    run_key_commands(node, &["create --type ecdsa-p256 k", "rotate k"]);
    assert_refused(node, "cluster essential-key add k", "needs a quorum");
    let signed = sign(node.port, "k").await;
    generate_root_key(&node.run, "new.key");
    let (current, new) = (node.run.read("root.key"), node.run.read("new.key"));
    rotate_root_key(&mut cluster, &current, &new);
    assert!(is_valid(cluster.nodes[2].port, "k", &signed).await);

    Node::kill_together(&mut cluster.nodes);
    let node = &mut cluster.nodes[2];
    node.start();
    node.until_phase("decrypt only");
    assert_fails(
        post(node.port, "sign/k", &json!({"input": ""})).await,
        "503",
    );
    assert_fails(post(node.port, "verify/k", &signed).await, "503");
}
