//! Tests clusters with members that are cut off, have moved, or have been cloned.

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::cluster::{Cluster, Node};
use crate::harness::machine::volume::DiskCopy;
use crate::harness::server::free_port;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Starts a voter and a learner with the given settings and the key `k`. Then pauses the learner, and restarts the voter.
async fn with_paused_learner(keep_deleted: &str, stale_reads: &str) -> Cluster {
    let (mut cluster, keep) = (Cluster::prepare(1), format!("keep_deleted: {keep_deleted}"));
    cluster.add_cluster_setting(&keep);
    cluster.nodes[0].run.set_variable("KES_TEST_HOUR_MS", "200");
    cluster.start_all();
    cluster
        .add_learner(&format!("{keep}\n  stale_reads: {stale_reads}"))
        .await;
    cluster.nodes[0].kes_ok("key create k");
    cluster.nodes[1].server().signal(Signal::STOP);
    cluster.nodes[0].stop();
    cluster.start_all();
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_key_is_kept_while_a_current_or_former_member_may_use_it() {
    for keep_deleted in ["0s", "1h"] {
        let mut cluster = with_paused_learner(keep_deleted, "7200h").await;
        let voter = &cluster.nodes[0];
        voter.kes_ok("key rm --force k");
        // The key is overdue at the next rotation, and purges come first.
        voter.kes_ok("key create clock");
        voter.kes_ok("key rotate clock --every 3h");
        voter.until_printed("key info --json clock", "\"version\":2");
        voter.kes_ok("cluster remove node2");
        let refusal = voter.kes_error("key purge --yes k");
        assert!(refusal.contains("node2 (a former member)"), "{refusal}");
        voter.kes_ok("key restore k");

        // The former member confirms that it has stopped.
        voter.kes_ok("key rm --force k");
        cluster.resume_all();
        wait_for("the expiry", WAIT_TIMEOUT, || {
            (!cluster.nodes[0]
                .kes_ok("key ls --deleted --json")
                .contains("\"k\""))
            .then_some(())
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_restarted_node_knows_when_an_absent_member_has_stopped_serving() {
    let voter = &with_paused_learner("7200h", "1s").await.nodes[0];
    voter.kes_ok("key rm --force k");
    wait_for("a purge", WAIT_TIMEOUT, || {
        voter
            .kes(&["key", "purge", "--yes", "-k", "k"])
            .status
            .success()
            .then_some(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn the_copy_of_a_member_is_reported_and_not_elected() {
    let mut cluster = Cluster::start(3).await;
    cluster.nodes[0].until_key_exists("predefined-key").await;
    cluster.nodes[2].stop();
    cluster.add("node3", free_port(), "");
    let data = cluster.nodes[3].run.path("data");
    std::fs::create_dir(&data).expect("a directory");
    DiskCopy::of(&cluster.nodes[2].run.path("data")).restore_over(&data);
    cluster.nodes[2].start();
    cluster.nodes[3].start();
    cluster.nodes[0].until_printed("cluster diagnose", "a copy of this member runs");
    let leader = cluster.leader().await;
    cluster.nodes[leader].kill();
    cluster.nodes[(leader + 1) % 3].kes_ok("key create k");
    assert_eq!(cluster.nodes[3].call("GET", "/v1/ready").await.status, 503);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_that_works_in_one_direction_is_diagnosed() {
    let mut cluster = Cluster::start(3).await;
    let route = format!(
        "  routes:\n    {}: 127.0.0.1:{}\n  members:",
        cluster.nodes[0].cluster_address(),
        free_port()
    );
    cluster.nodes[1].stop();
    cluster.nodes[1].replace_in_config("  members:", &route);
    cluster.start_all();
    cluster.nodes[0].until_printed(
        "cluster diagnose",
        "connects to node2, but accepts no connection",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_have_exchanged_their_addresses_are_healthy() {
    let mut cluster = Cluster::start(2).await;
    let [one, other] = [0, 1].map(|index| cluster.nodes[index].cluster_address() + "\n");
    for node in &mut cluster.nodes {
        node.stop();
        for (from, to) in [(&*one, "OTHER"), (&other, &one), ("OTHER", &other)] {
            node.replace_in_config(from, to);
        }
    }
    cluster.start_all();
    cluster.nodes[0].until_printed("cluster status", "healthy");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn joins_that_cannot_work_fail_and_the_lag_needs_a_quorum() {
    let mut cluster = Cluster::start(2).await;
    cluster.add_learner("").await;
    let join = |node: &Node| {
        format!(
            "cluster join --learner {} {}",
            node.name,
            node.cluster_address()
        )
    };
    let refusal = cluster.nodes[0].kes_error(&join(&cluster.nodes[1]));
    assert!(refusal.contains("is a voter"), "{refusal}");

    // The command must fail within the time limit of `Node::kes`.
    let leader = cluster.leader().await;
    cluster.nodes[1 - leader].kill();
    let refusal = cluster.nodes[leader].kes_error(&join(&cluster.nodes[2]));
    assert!(
        refusal.contains(&format!("start {}", cluster.nodes[1 - leader].name)),
        "{refusal}"
    );
    let status = cluster.nodes[2].status().await.expect("a status");
    for member in status["members"].as_array().expect("members") {
        assert_eq!(member["lag"], Value::Null, "{status}");
    }
}
