//! A scenario in which the disks fill up one after another, and the cluster must keep serving reads.

use keswick_base::disk_budget::{DiskBudget, DiskUse};
use keswick_keystore::KeyStore as _;

use super::STEP_LIMIT;
use crate::cluster::Cluster;
use crate::harness::random::rng::Rng;
use crate::invariants::{Invariant, next_index};
use crate::operator::Operator;
use crate::report::{count, fail};
use crate::trace;
use crate::world::timeline::{Millis, SECOND, now};
use crate::world::{disk, network};

/// Time in which a leader sends an entry that a majority can't store.
const SETTLING_TIME: Millis = 3 * SECOND;

pub(super) fn play(cluster: &mut Cluster, operator: &Operator, rng: &mut Rng) {
    cluster.clients.interval = Some(100);
    let Some(leader) = cluster.leader() else {
        return;
    };

    // The leader's disk is usually the last one, so that its log ends with an entry that no other node has stored.
    let mut order = cluster.members();
    let last = if rng.chance(70) {
        leader
    } else {
        *rng.pick(&order)
    };
    order.retain(|node| *node != last);
    for node in order {
        fill(cluster, node, rng);
    }
    cluster.run_for(SETTLING_TIME);
    if rng.chance(70) {
        fill(cluster, last, rng);
    }

    for _ in 0..2 {
        cluster.run_for(SETTLING_TIME);
        let complete = members_with_committed_entries(cluster);
        force_election(cluster, last, rng);
        for node in complete {
            expect_reads(cluster, node);
        }
        count("elections with full disks");
    }
    operator.restore_health(cluster);
}

/// Lets the writes of `node` use up its space for changes. Another program then takes a part of the reserve.
fn fill(cluster: &mut Cluster, node: usize, rng: &mut Rng) {
    trace::event(format_args!("the disk of node{node} fills up"));
    let server = cluster.nodes[node].server();
    let budget = server
        .map(|server| server.storage.disk_budget())
        .unwrap_or_default();
    let free = budget.reserve_for(DiskUse::Change) + rng.within(0..200_000);
    disk::with(node, |disk| disk.faults.free_bytes = Some(free));

    // Without a majority that has space, nothing is written any more.
    cluster.run_until(SETTLING_TIME, |cluster| {
        let server = cluster.nodes[node].server();
        server.is_some_and(|server| server.storage.is_nearly_full())
    });
    let reserve = |purpose| DiskBudget::default().reserve_for(purpose);
    let free = rng.within(reserve(DiskUse::Reads) + (8 << 20)..reserve(DiskUse::Change));
    disk::with(node, |disk| disk.faults.free_bytes = Some(free));
    cluster.run_for(SECOND);
}

/// Returns the members whose log has every entry that any node knows to be committed.
fn members_with_committed_entries(cluster: &Cluster) -> Vec<usize> {
    let last_committed = cluster
        .nodes
        .iter()
        .filter_map(|node| node.server())
        .filter_map(|server| server.storage.history().last_committed())
        .max();
    let committed = next_index(last_committed);

    let mut members = cluster.members();
    members.retain(|node| {
        let server = cluster.nodes[*node].server();
        server.is_some_and(|server| server.raft.local().view().last_log_index + 1 >= committed)
    });
    members
}

/// Interrupts the network, the processes or the power of all nodes. The node `favorite` often returns first.
fn force_election(cluster: &mut Cluster, favorite: usize, rng: &mut Rng) {
    let kind = rng.below(3);
    trace::event(format_args!("interruption {kind} of all nodes"));
    if kind == 0 {
        network::partition(|_, _| true);
        cluster.run_for(4 * SECOND);
        let late = rng.below(cluster.nodes.len());
        network::partition(|from, to| late != favorite && (from == late || to == late));
        cluster.run_for(4 * SECOND);
        return network::partition(|_, _| false);
    }

    for node in 0..cluster.nodes.len() {
        let downtime = rng.within(0..if node == favorite { 100 } else { 4 * SECOND });
        match kind {
            1 => cluster.kill(node, downtime),
            _ => cluster.cut_power(node, downtime),
        }
    }
    cluster.run_for(4 * SECOND);
}

/// Checks that `node` soon confirms its state with the leader, which it needs to serve keys beyond `cluster.stale_reads`.
fn expect_reads(cluster: &mut Cluster, node: usize) {
    let deadline = now() + STEP_LIMIT;
    loop {
        let listed = cluster.call(node, STEP_LIMIT, async |server| {
            server
                .store
                .list("", None, 1)
                .await
                .map(drop)
                .map_err(|error| error.to_string())
        });
        if listed == Some(Ok(())) {
            return;
        }
        if now() > deadline {
            let details =
                format_args!("node{node} has all committed entries, but a read gives {listed:?}");
            fail(Invariant::FullDisksServeReads, details);
        }
        cluster.run_for(200);
    }
}
