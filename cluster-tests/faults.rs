//! Injects network, disk and node faults into a three-node cluster under load, with a proxy for each directed pair of
//! nodes. The clients' history is checked after each round (`harness::history`). The nodes are real processes. Power
//! cuts and larger clusters are left to the simulation.
//!
//! `KES_FAULT_SEED=n KES_FAULT_ROUNDS=k cargo test --test cluster faults:: -- --ignored` replays the rounds of a seed:
//! the same faults at about the same times. The behavior of the processes is not deterministic.

mod fault;
mod key_client;
mod key_mishaps;
mod key_owner;
mod mishap;
mod mishap_rounds;
mod operator;
mod processes;
mod rounds;
mod scenarios;
mod test_cluster;

use processes::ProcessCluster;

/// Number of rounds if `KES_FAULT_ROUNDS` is not set.
const ROUNDS: u64 = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn random_faults_violate_no_invariant() {
    rounds::run_fault_rounds::<ProcessCluster>("faults::random_faults", ROUNDS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn random_mishaps_violate_no_invariant() {
    rounds::run_mishap_rounds::<ProcessCluster>("faults::random_mishaps").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn random_mishaps_with_an_external_keystore_violate_no_invariant() {
    rounds::run_mishap_rounds::<ProcessCluster<true>>("faults::random_mishaps_with_an_external")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_partitioned_leader_does_not_respond_as_leader() {
    scenarios::a_partitioned_leader_does_not_respond_as_leader::<ProcessCluster>().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_cluster_survives_a_partial_partition() {
    scenarios::the_cluster_survives_a_partial_partition::<ProcessCluster>().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_deleted_key_is_not_served_for_longer_than_allowed() {
    scenarios::a_deleted_key_is_not_served_for_longer_than_allowed::<ProcessCluster>().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_cluster_with_slow_disks_replaces_its_leader() {
    scenarios::a_cluster_with_slow_disks_replaces_its_leader::<ProcessCluster>().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_fails_exits_and_catches_up_later() {
    scenarios::a_leader_whose_disk_fails_exits_and_catches_up_later::<ProcessCluster>().await;
}
