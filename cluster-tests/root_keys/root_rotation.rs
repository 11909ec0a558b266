//! Hazards of a root key rotation: a node without the new key, a late follower, and an unintended return to the former key.

use std::process::Output;
use std::time::Duration;

use rustix::process::Signal;

use crate::harness::cluster::Cluster;
use crate::harness::cluster::root_keys::install_root_keys;
use crate::harness::machine::proxy::LinkMode;
use crate::harness::server::free_port;
use crate::harness::server::single_node::generate_root_key;

const ROTATE: [&str; 4] = ["cluster", "root-key", "rotate", "-k"];

/// Returns the root key of `cluster` and a new one, as lines of a root key file.
fn old_and_new_root_key(cluster: &Cluster) -> (String, String) {
    let run = &cluster.nodes[0].run;
    generate_root_key(run, "new.key");
    (cluster.root_key.clone(), run.read("new.key"))
}

/// Makes a new root key the first one on all nodes, as the manual describes, and returns it.
fn prepare_rotation(cluster: &mut Cluster) -> String {
    let (old, new) = old_and_new_root_key(cluster);
    install_root_keys(&mut cluster.nodes, &format!("{old}{new}"));
    install_root_keys(&mut cluster.nodes, &format!("{new}{old}"));
    new
}

/// Asserts that a command failed and returns its error output.
#[track_caller]
fn assert_command_failed(output: &Output) -> String {
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Asserts that a rotation succeeded and returns the new root key epoch.
#[track_caller]
fn epoch(output: &Output) -> u64 {
    assert!(output.status.success(), "{output:?}");
    let summary: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    summary["epoch"].as_u64().expect("an epoch")
}

/// One node doesn't list the new root key first (step 3 of the manual). Without a check, the command would rotate to
/// the new or the old key, depending on which node gets the request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_root_key_is_rotated_only_if_it_is_first_on_all_nodes() {
    let mut cluster = Cluster::start(3).await;
    let (old, new) = old_and_new_root_key(&cluster);
    install_root_keys(&mut cluster.nodes, &format!("{old}{new}"));
    install_root_keys(&mut cluster.nodes[..2], &format!("{new}{old}"));
    for node in &cluster.nodes {
        let message = assert_command_failed(&node.kes(&ROTATE));
        assert!(
            message.contains("on node3") && message.contains("step 3"),
            "{message}"
        );
    }
    install_root_keys(&mut cluster.nodes[2..], &format!("{new}{old}"));
    assert_eq!(epoch(&cluster.nodes[2].kes(&ROTATE)), 2);
    for node in &cluster.nodes {
        let message = assert_command_failed(&node.kes(&ROTATE));
        assert!(message.contains("already the active one"), "{message}");
    }
}

/// A script removes the old root key immediately after the rotation (without step 5 of the manual), while log entries
/// reach one follower late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_follower_accepts_the_removal_of_the_old_root_key() {
    let (mut cluster, network) = Cluster::start_with_proxies(1).await;
    let new = prepare_rotation(&mut cluster);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let (mean, jitter) = (Duration::from_millis(150), Duration::ZERO);
    network.set(leader, follower, LinkMode::Delay { mean, jitter });
    assert_eq!(epoch(&cluster.nodes[leader].kes(&ROTATE)), 2);
    install_root_keys([&mut cluster.nodes[follower]], &new);
}

/// All nodes get outdated root key files again (step 2 of the manual). A node that joined later, and never used the old
/// key, learns from the other nodes that the key was replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_replaced_root_key_is_used_again_only_on_request() {
    let mut cluster = Cluster::start(1).await;
    let (old, new) = old_and_new_root_key(&cluster);
    install_root_keys(&mut cluster.nodes, &format!("{new}{old}"));
    assert_eq!(epoch(&cluster.nodes[0].kes(&ROTATE)), 2);
    let cluster_port = free_port();
    cluster.root_key.clone_from(&new);
    cluster.add("node2", cluster_port, "");
    cluster.nodes[1].start();
    let address = format!("127.0.0.1:{cluster_port}");
    let joined = cluster.nodes[0].kes(&["cluster", "join", "-k", "node2", &address]);
    assert!(joined.status.success(), "{joined:?}");

    install_root_keys(&mut cluster.nodes, &format!("{old}{new}"));
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    cluster.until_all_ready().await;
    for node in &cluster.nodes {
        let message = assert_command_failed(&node.kes(&ROTATE));
        assert!(message.contains("--allow-former-key"), "{message}");
    }
    let allowed = [&ROTATE[..], &["--allow-former-key"]].concat();
    assert_eq!(epoch(&cluster.nodes[1].kes(&allowed)), 3);
    let message = assert_command_failed(&cluster.nodes[0].kes(&allowed));
    assert!(message.contains("already the active one"), "{message}");
}

/// One member responds to the checks before the rotation, but receives no log entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_root_key_is_kept_while_a_member_may_use_it() {
    let (mut cluster, network) = Cluster::start_with_proxies(2).await;
    let new = prepare_rotation(&mut cluster);
    let leader = cluster.leader().await;
    let (behind, other) = ((leader + 1) % 3, (leader + 2) % 3);
    network.set(leader, behind, LinkMode::Reset);
    assert_eq!(epoch(&cluster.nodes[other].kes(&ROTATE)), 2);
    let name = cluster.nodes[behind].name.clone();
    cluster.nodes[other].run.write("root.key", &new);
    let server = cluster.nodes[other].server();
    server.signal(Signal::HUP);
    server.until_logged(&["may still be in use on", &name]);
}
