//! Injects network, disk and node faults into a three-node cluster under load, with a proxy for each directed pair of
//! nodes. The clients' history is checked after each round (`harness::models::history`). The nodes are real processes. Power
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
mod rounds;
mod scenarios;
mod secret_load;
mod test_cluster;

use test_cluster::Keystore;

/// Number of rounds if `KES_FAULT_ROUNDS` is not set.
const ROUNDS: u64 = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn random_faults_violate_no_invariant() {
    rounds::run_fault_rounds("faults::random_faults", ROUNDS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn random_mishaps_violate_no_invariant() {
    rounds::run_mishap_rounds(Keystore::Cluster, "faults::random_mishaps").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn random_mishaps_with_an_external_keystore_violate_no_invariant() {
    rounds::run_mishap_rounds(
        Keystore::External,
        "faults::random_mishaps_with_an_external",
    )
    .await;
}
