//! Repeatedly kills all nodes of a cluster with SIGKILL at random moments under load. To set the number of rounds:
//! `KES_CRASH_ROUNDS=300 cargo test --test cluster crash_loop`.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::task::JoinSet;

use crate::harness::cluster::{Cluster, Node};
use crate::harness::models::history::{Call, CallResponse, History, OperationCounts};
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::{fault_seed, number_from_env};
use crate::harness::wait::{WAIT_TIMEOUT, pace};
use crate::harness::workload::{Client, Load};

const ROUNDS: u64 = 4;
const CLIENTS: usize = 6;

/// Acknowledged keys by name, each with its HMAC.
type AcknowledgedKeys = HashMap<String, CallResponse>;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_acknowledged_key_is_lost_when_all_nodes_are_killed() {
    let seed = fault_seed();
    let rounds = number_from_env("KES_CRASH_ROUNDS").unwrap_or(ROUNDS);
    eprintln!("KES_FAULT_SEED={seed}");
    let mut rng = Rng::new(seed);

    let mut cluster = Cluster::start(3).await;
    let dials = cluster.dials();
    let mut acked = AcknowledgedKeys::new();
    let mut total = OperationCounts::default();

    for round in 0..rounds {
        let load = Load::start(&dials, &format!("r{round}"), CLIENTS, &mut rng);
        load.until_created(1, WAIT_TIMEOUT).await;
        pace(rng.millis(0..1500)).await;

        Node::kill_together(&mut cluster.nodes);
        let outcome = load.stop().await;

        cluster.start_all();
        cluster.until_all_ready().await;
        outcome.check(&dials, WAIT_TIMEOUT).await;
        total.add(outcome.history.operation_counts());

        let mut client = Client::new(&dials, &outcome.history);
        for name in outcome.kept {
            let sum = client
                .retry_until_definite(rng.below(dials.len()), Call::Read, &name, WAIT_TIMEOUT)
                .await;
            acked.insert(name, sum);
        }
    }

    let lost = find_lost_keys(&cluster, &acked).await;
    assert!(
        lost.is_empty(),
        "{} lost: {:?}",
        lost.len(),
        lost.iter().take(10)
    );
    eprintln!(
        "seed {seed}: {rounds} rounds, {} acknowledged keys that nobody deleted, 0 lost: {total:?}",
        acked.len()
    );
}

/// Returns a description of each acknowledged key that is missing or different on any node.
async fn find_lost_keys(cluster: &Cluster, acked: &AcknowledgedKeys) -> Vec<String> {
    let mut readers = JoinSet::new();
    for (node, dial) in cluster.dials().into_iter().enumerate() {
        let acked = acked.clone();
        readers.spawn(async move {
            let mut client = Client::new(&vec![dial], &Arc::new(History::new()));
            let mut lost = Vec::new();
            for (name, sum) in acked {
                let answer = client
                    .retry_until_definite(0, Call::Read, &name, WAIT_TIMEOUT)
                    .await;
                if answer != sum || !matches!(sum, CallResponse::Sum(_)) {
                    lost.push(format!("{name} at node {node}: {sum:?}, now {answer:?}"));
                }
            }
            lost
        });
    }
    readers.join_all().await.concat()
}
