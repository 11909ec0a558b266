//! Tests nodes that return after a recovery or a removal, with their old data, with empty disks, or at other addresses.

use super::recovery::{recover, report, until_excluded};
use crate::harness::clients::keys::hmac;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

fn kill_when_stored(node: &mut Node, file: &str) {
    wait_for(file, WAIT_TIMEOUT, || {
        node.run.path(file).exists().then_some(())
    });
    node.kill();
}

/// Returns a stopped cluster with the key `k`. Its third node was recovered alone, and the other two know that.
async fn excluded_majority() -> Cluster {
    let mut cluster = Cluster::start(3).await;
    cluster.nodes[0].kes_ok("key create k");
    cluster.until_all_ready().await;
    Node::kill_together(&mut cluster.nodes);
    report(&recover(&cluster.nodes[2], &["--alone"]));
    cluster.start_all();
    for node in &mut cluster.nodes[..2] {
        kill_when_stored(node, "data/excluded");
    }
    cluster.nodes[2].kill();
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn excluded_nodes_stay_excluded_until_the_operator_undoes_it() {
    let mut cluster = excluded_majority().await;
    let old = &mut cluster.nodes[..2];
    old.iter_mut().for_each(Node::start);
    for node in &mut *old {
        until_excluded(node).await;
        assert_eq!(hmac(node, "k").await.0, 503);
        node.until_printed("diagnose", "An excluded node");
    }
    for node in &mut *old {
        node.stop();
        std::fs::remove_file(node.run.path("data/excluded")).expect("a file");
    }
    old.iter_mut().for_each(Node::start);
    old[0].until_key_exists("k").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_excluded_node_can_be_recovered() {
    let node = &mut excluded_majority().await.nodes[0];
    report(&recover(node, &["--alone"]));
    // A recovery that is interrupted in its last step leaves the file.
    node.run.write("data/excluded", "");
    report(&recover(node, &["--alone"]));
    node.start();
    node.until_key_exists("k").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_serves_no_external_keys_after_a_restart() {
    let mut cluster = Cluster::prepare(3);
    cluster.share_directory();
    cluster.start_all();
    cluster.until_all_ready().await;
    cluster.nodes[0].kes_ok("key create k");
    cluster.nodes[0].kes_ok("cluster remove node3");
    kill_when_stored(&mut cluster.nodes[2], "data/removed");
    Node::kill_together(&mut cluster.nodes[..2]);
    cluster.nodes[2].start();
    assert_eq!(hmac(&cluster.nodes[2], "k").await.0, 503);
    cluster.nodes[2].until_printed("diagnose", "it was removed from the cluster");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_uses_the_configured_addresses() {
    let mut cluster = Cluster::start(3).await;
    cluster.nodes.iter_mut().for_each(Node::stop);
    cluster.relocate_all();
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    cluster.nodes[2].write_current_config();
    let refused = recover(&cluster.nodes[2], &["--alone"]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("node1, node2 are responding"),
        "{refused:?}"
    );

    Node::kill_together(&mut cluster.nodes[..2]);
    let node = &mut cluster.nodes[2];
    report(&recover(node, &["--alone"]));
    node.start();
    node.until_ready().await;
    assert_eq!(
        node.status().await.expect("a status")["members"][0]["address"],
        node.cluster_address()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn two_recovered_learners_notice_each_other() {
    let mut cluster = Cluster::start(1).await;
    cluster.add_learner("").await;
    cluster.add_learner("").await;
    cluster.until_all_ready().await;
    Node::kill_together(&mut cluster.nodes);
    for node in &cluster.nodes[1..] {
        report(&recover(node, &["--alone"]));
    }
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    for node in &cluster.nodes[1..] {
        node.until_printed("cluster status", "also continued alone");
        assert_eq!(node.call("PUT", "/v1/key/create/k").await.status, 503);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_cluster_is_founded_beside_a_former_data_directory() {
    for former in ["data.old", "data.removed-2"] {
        let mut cluster = Cluster::prepare(2);
        std::fs::create_dir(cluster.nodes[1].run.path(former)).expect("a directory");
        cluster.start_all();
        cluster.nodes[0].until_printed("diagnose", "former data directory");
        cluster.nodes[1].until_printed("diagnose", former);
        assert_eq!(hmac(&cluster.nodes[0], "k").await.0, 503);
        cluster.nodes[0].kes_ok("cluster bootstrap");
        cluster.until_all_ready().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_leader_that_joined_the_old_cluster_later_is_excluded_too() {
    let mut cluster = Cluster::start(1).await;
    cluster.add_learner("").await;
    cluster.nodes[1].kill();
    cluster.add_learner("").await;
    let [first, recovered, unknown] = &mut cluster.nodes[..] else {
        panic!("three nodes")
    };
    first.kes_ok("cluster promote node3");
    first.kes_ok("cluster remove node1");
    first.kill();
    report(&recover(recovered, &["--alone"]));
    recovered.start();
    until_excluded(unknown).await;
    recovered.kes_ok("key create k");
    assert!(!recovered.rejects_leader());
}
