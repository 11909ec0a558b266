//! Scripted fault scenarios.

use std::time::Duration;

use tokio::time::Instant;

use super::test_cluster::{Keystore, NODES, TestCluster};
use crate::harness::machine::faulty_disk::DiskFault;
use crate::harness::machine::proxy::LinkMode;
use crate::harness::models::history::{Call, CallResponse};
use crate::harness::random::rng::Rng;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace};
use crate::harness::workload::access::{Access, CallOutcome, Endpoints};

const DONE: CallOutcome<CallResponse> = CallOutcome::Answer(CallResponse::Done);

/// Sends one call to `node` and returns the response. Panics if there is none.
async fn send_call(
    stage: &TestCluster,
    node: usize,
    call: Call,
    name: &str,
) -> CallOutcome<CallResponse> {
    let mut access = stage.endpoints().open();
    assert!(
        access.ensure_connected(node, WAIT_TIMEOUT).await,
        "node {node} is there"
    );
    let told = access.send_call(node, call, name, WAIT_TIMEOUT).await;
    assert_ne!(told, CallOutcome::Nothing, "{call:?} at {node}");
    told
}

/// Retries a call until the node no longer responds with `Unavailable`.
async fn retry_until_available(
    stage: &TestCluster,
    node: usize,
    call: Call,
    name: &str,
) -> CallOutcome<CallResponse> {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        match send_call(stage, node, call, name).await {
            CallOutcome::Unavailable => wait.assert_time_left("nobody leads"),
            told => return told,
        }
    }
}

/// Creates the key `name` at `node`, and retries while the node responds with `Unavailable`.
async fn create_with_retries(stage: &TestCluster, node: usize, name: &str) {
    let created = retry_until_available(stage, node, Call::Create, name).await;
    // An attempt that timed out may have created the key.
    assert!(
        matches!(
            created,
            CallOutcome::Answer(CallResponse::Done | CallResponse::Exists)
        ),
        "{created:?}"
    );
}

fn others(node: usize) -> [usize; 2] {
    [(node + 1) % 3, (node + 2) % 3]
}

/// A partitioned leader doesn't know that it has been replaced, and must not respond as the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_partitioned_leader_does_not_respond_as_leader() {
    let stage = TestCluster::build(Keystore::Cluster, &mut Rng::new(1), NODES, None).await;
    let old = stage.likely_leader().await;
    let [one, other] = others(old);
    stage.network().set_both(old, one, LinkMode::Drop);
    stage.network().set_both(old, other, LinkMode::Drop);
    // The other nodes wait for the old leader to time out, and then continue.
    create_with_retries(&stage, one, "k").await;
    let (absent, create) = tokio::join!(
        send_call(&stage, old, Call::Read, "k"),
        send_call(&stage, old, Call::Create, "x")
    );
    assert_eq!(
        (absent, create),
        (CallOutcome::Unavailable, CallOutcome::Unavailable)
    );
    stage.network().set_all(LinkMode::Pass);
    stage.until_all_ready().await;
    let there = send_call(&stage, old, Call::Read, "k").await;
    assert!(
        matches!(there, CallOutcome::Answer(CallResponse::Sum(_))),
        "{there:?}"
    );
}

/// The cluster keeps working if two nodes can't reach each other but both reach the third.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_cluster_survives_a_partial_partition() {
    let stage = TestCluster::build(Keystore::Cluster, &mut Rng::new(1), NODES, None).await;
    let leader = stage.likely_leader().await;
    for bridge in [leader, (leader + 1) % 3] {
        let [one, other] = others(bridge);
        stage.network().set_both(one, other, LinkMode::Drop);
        let name = format!("over-{bridge}");
        let created = retry_until_available(&stage, bridge, Call::Create, &name).await;
        assert!(
            matches!(
                created,
                CallOutcome::Answer(CallResponse::Done | CallResponse::Exists)
            ),
            "{created:?}"
        );
        stage.network().set_all(LinkMode::Pass);
        stage.until_all_ready().await;
    }
}

/// After the other nodes delete a key, a partitioned node serves it for at most `cluster.stale_reads` and then reports
/// that it is unavailable. This also holds if the node believes that it is the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_deleted_key_is_not_served_for_longer_than_allowed() {
    let stage = TestCluster::build(
        Keystore::Cluster,
        &mut Rng::new(1),
        NODES,
        Some(Duration::from_secs(2)),
    )
    .await;
    let network = stage.network();

    for who in 0..2 {
        let victim = (stage.likely_leader().await + who) % 3;
        let [one, other] = others(victim);
        let name = format!("k{who}");
        assert_eq!(send_call(&stage, victim, Call::Create, &name).await, DONE);
        let there = send_call(&stage, victim, Call::Read, &name).await;
        assert!(
            matches!(there, CallOutcome::Answer(CallResponse::Sum(_))),
            "{there:?}"
        );

        network.set_both(victim, one, LinkMode::Drop);
        network.set_both(victim, other, LinkMode::Drop);
        let cut_at = Instant::now();
        // Ignore the result: an attempt with unknown outcome may already have deleted the key.
        retry_until_available(&stage, one, Call::Delete, &name).await;

        loop {
            let asked = cut_at.elapsed();
            match send_call(&stage, victim, Call::Read, &name).await {
                CallOutcome::Unavailable => break,
                told => {
                    assert_eq!(told, there);
                    // The configured bound plus a margin for busy machines.
                    assert!(asked < Duration::from_secs(8), "served after {asked:?}");
                }
            }
            pace(Duration::from_millis(20)).await;
        }
        let told = send_call(&stage, victim, Call::Read, &name).await;
        assert_eq!(told, CallOutcome::Unavailable);

        network.set_all(LinkMode::Pass);
        stage.until_all_ready().await;
        let told = send_call(&stage, victim, Call::Read, &name).await;
        assert_eq!(told, CallOutcome::Answer(CallResponse::Absent));
    }
}

/// With the default settings and fsyncs of one second on all disks, the cluster creates keys and elects a new leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_cluster_with_slow_disks_replaces_its_leader() {
    let mut stage = TestCluster::build(Keystore::Cluster, &mut Rng::new(1), NODES, None).await;
    for node in 0..NODES {
        stage.begin_disk_fault(node, DiskFault::SlowFsyncs);
    }
    let began = Instant::now();
    create_with_retries(&stage, 0, "before").await;
    let first_create = began.elapsed();
    assert!(first_create >= Duration::from_secs(1), "{first_create:?}");
    let leader = stage.likely_leader().await;
    stage.kill(leader);
    let killed = Instant::now();
    create_with_retries(&stage, others(leader)[0], "after").await;
    eprintln!(
        "the first create took {first_create:?}, and the first one after the kill {:?}",
        killed.elapsed()
    );
}

/// A leader whose disk fails exits with code 75. The other nodes continue, and the former leader receives their
/// new keys after its restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_fails_exits_and_catches_up_later() {
    let mut stage = TestCluster::build(Keystore::Cluster, &mut Rng::new(1), NODES, None).await;
    for fault in [DiskFault::FailingFsyncs, DiskFault::FailingWrites] {
        let (leader, name) = (stage.likely_leader().await, format!("{fault:?}"));
        let other = others(leader)[0];
        stage.begin_disk_fault(leader, fault);
        create_with_retries(&stage, other, &name).await;
        assert_eq!(stage.wait_for_exit(leader), Some(75), "{fault:?}");
        stage.heal();
        stage.until_all_ready().await;
        assert_eq!(
            retry_until_available(&stage, leader, Call::Read, &name).await,
            retry_until_available(&stage, other, Call::Read, &name).await
        );
    }
}
