//! Tests that commands and health checks don't wait for a frozen node.

use std::process::Stdio;
use std::time::{Duration, Instant};

use crate::commands::new_cluster::NewCluster;
use crate::harness::cluster::Cluster;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

#[test]
#[ignore = "needs an idle machine, because it bounds real time"]
fn timed_a_running_command_leaves_a_frozen_node() {
    let cluster = NewCluster::init(3);
    let nodes = [1, 2, 3].map(|node| cluster.start(node));
    cluster.succeeds("kes cluster status --wait");
    let mut creates = cluster.shell("exec kes key create key-{1..400}");
    let mut creates = creates.stderr(Stdio::piped()).spawn().expect("a command");
    cluster.until_printed("kes key ls", "key-1");

    nodes[0].pause();
    assert_eq!(creates.try_wait().expect("a process"), None);
    let began = Instant::now();
    wait_for("the end of the command", WAIT_TIMEOUT, || {
        creates.try_wait().expect("a process")
    });
    cluster.fails("kes reload >&2", "stopped responding");

    assert!(
        began.elapsed() < Duration::from_secs(28),
        "{:?}",
        began.elapsed()
    );
    let output = creates.wait_with_output().expect("a process");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() || error.contains("result is unknown"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_follower_waits_for_a_frozen_leader_only_until_the_election() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    cluster.nodes[leader].server().pause();

    let follower = &cluster.nodes[(leader + 1) % 3];
    let timed = async |method, path, status| {
        let began = Instant::now();
        assert_eq!(follower.call(method, path).await.status, status);
        began.elapsed()
    };
    let (check, lookup, create) = tokio::join!(
        timed("GET", "/v1/ready?decrypt", 200),
        timed("GET", "/v1/key/describe/unknown", 404),
        timed("PUT", "/v1/key/create/new", 200),
    );

    let margin = Duration::from_millis(400);
    assert!(
        check < margin && lookup < create + margin,
        "{check:?} {lookup:?} {create:?}"
    );
}
