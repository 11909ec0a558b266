//! Scenarios with learners, with restarts during recoveries and changes of the members, and with a leader behind a firewall.

use std::rc::Rc;

use openraft::async_runtime::WatchReceiver as _;

use super::{
    STEP_LIMIT, copy_disk, leader_and_term, old_disk, quiesce, recover, remove_replaced_database,
};
use crate::cluster::{Cluster, NEVER};
use crate::harness::random::rng::Rng;
use crate::invariants::Invariant;
use crate::node::{Server, name_of};
use crate::operator::{Operator, check_service, expect_service, repeat};
use crate::report::fail;
use crate::trace;
use crate::world::timeline::{SECOND, now};
use crate::world::{grpc, network};

/// Blocks all connections to the leader, whose own connections keep working. The other nodes must accept changes.
pub(super) fn unreachable_leader(cluster: &mut Cluster) {
    let Some(leader) = cluster.leader() else {
        return;
    };
    trace::event(format_args!("node{leader} accepts no connections"));
    grpc::set_firewall(leader, true);
    cluster.run_for(SECOND);
    let others = (0..cluster.nodes.len()).filter(move |node| *node != leader);
    repeat(cluster, STEP_LIMIT, |cluster| {
        others
            .clone()
            .try_for_each(|node| check_service(cluster, node))
    });
    grpc::set_firewall(leader, false);
}

/// Removes the leader until one voter is left, adds a learner, and promotes it. The power fails during each change.
pub(super) fn restarts_during_member_changes(
    cluster: &mut Cluster,
    operator: &Operator,
    rng: &mut Rng,
) {
    for _ in 0..2 * cluster.nodes.len() {
        let Some(leader) = cluster.leader().filter(|_| cluster.members().len() > 1) else {
            break;
        };
        let at = *rng.pick(&cluster.members());
        interrupt(cluster, operator, at, rng, async move |server| {
            drop(server.admin.remove(&name_of(leader), false).await);
        });
    }

    if let [voter] = cluster.members()[..] {
        let learner = (voter + 1) % cluster.nodes.len();
        repeat(cluster, STEP_LIMIT, |cluster| {
            operator.add_member(cluster, learner, false)
        });
        restart_learner(cluster, learner, rng);

        // Add the other nodes too, because the next step waits until all nodes have the same log.
        for node in (0..cluster.nodes.len()).filter(|node| ![voter, learner].contains(node)) {
            repeat(cluster, STEP_LIMIT, |cluster| {
                operator.add_member(cluster, node, false)
            });
        }
        old_disk(cluster, learner, rng);
        interrupt(cluster, operator, voter, rng, async move |server| {
            drop(server.admin.promote(&name_of(learner), false).await);
        });
    }

    operator.restore_health(cluster);
}

/// Sends `command` to the node `at`, and cuts the power soon after a random step of the change. All members must then serve.
pub(super) fn interrupt(
    cluster: &mut Cluster,
    operator: &Operator,
    at: usize,
    rng: &mut Rng,
    command: impl AsyncFnOnce(Rc<Server>) + 'static,
) {
    let newest_membership = |cluster: &Cluster| {
        cluster
            .nodes
            .iter()
            .filter_map(|node| node.server())
            .map(|server| {
                *server
                    .raft
                    .local()
                    .consensus()
                    .metrics()
                    .borrow_watched()
                    .membership_config
                    .log_id()
            })
            .max()
    };

    operator.start_command(cluster, at, command);
    for _ in 0..*rng.pick(&[0, 1, 2, 2, 2]) {
        let before = newest_membership(cluster);
        cluster.run_until(3 * SECOND, |cluster| newest_membership(cluster) != before);
    }

    // Let the disks complete their writes, but lose the messages.
    if rng.chance(70) {
        network::partition(|_, _| true);
    }
    cluster.run_for(rng.within(0..100));
    restart_some(cluster, rng);

    network::partition(|_, _| false);
    operator.wait_for_commands(cluster);
    expect_service(cluster);
}

/// Cuts the power of random running nodes, or of all.
pub(super) fn restart_some(cluster: &mut Cluster, rng: &mut Rng) {
    let percent = *rng.pick(&[40, 100]);
    for node in 0..cluster.nodes.len() {
        if cluster.nodes[node].process.is_some() && rng.chance(percent) {
            trace::event(format_args!("the power of node{node} fails"));
            cluster.cut_power(node, rng.within(10..SECOND));
        }
    }
}

/// Checks that the restart of a learner causes no election.
fn restart_learner(cluster: &mut Cluster, learner: usize, rng: &mut Rng) {
    cluster.run_for(5 * SECOND);
    let before = leader_and_term(cluster);
    cluster.kill(learner, rng.within(SECOND..4 * SECOND));
    if cluster.run_until(8 * SECOND, |cluster| leader_and_term(cluster) != before) {
        fail(
            Invariant::LeaderIsStable,
            format_args!("the restart of the learner node{learner} causes an election"),
        );
    }
}

/// Continues with `survivor` alone, which may be a learner. The other nodes return one by one and are excluded. They must not
/// form a cluster when they restart without contact to `survivor`.
pub(super) fn restarts_during_recovery(
    cluster: &mut Cluster,
    operator: &Operator,
    survivor: usize,
    rng: &mut Rng,
) {
    if rng.chance(50) && operator.remove_member(cluster, survivor).is_ok() {
        repeat(cluster, STEP_LIMIT, |cluster| {
            operator.add_member(cluster, survivor, false)
        });
    }
    quiesce(cluster);

    let others = (0..cluster.nodes.len()).filter(move |node| *node != survivor);
    for node in 0..cluster.nodes.len() {
        cluster.cut_power(node, NEVER);
    }
    recover(cluster, survivor, true);
    remove_replaced_database(survivor, copy_disk(survivor));
    cluster.nodes[survivor].starts_at = now();

    for node in others.clone() {
        cluster.nodes[node].starts_at = now();
        cluster.run_for(rng.within(0..500));
        restart_some(cluster, rng);
        repeat(cluster, STEP_LIMIT, |cluster| {
            cluster.nodes[node]
                .server()
                .filter(|server| server.raft.recovery().is_excluded())
                .map(drop)
                .ok_or(format!("node{node} is not excluded"))
        });
        cluster.run_for(SECOND);
        cluster.cut_power(node, NEVER);
    }

    network::partition(|from, to| from == survivor || to == survivor);
    for node in others.clone() {
        cluster.nodes[node].starts_at = now();
    }
    let serves = |cluster: &Cluster| {
        others
            .clone()
            .filter_map(|node| cluster.nodes[node].server())
            .any(|server| !server.raft.recovery().is_excluded())
    };
    if cluster.run_until(5 * SECOND, serves) {
        fail(
            Invariant::ExclusionsAreKept,
            "a node has forgotten its exclusion",
        );
    }

    network::partition(|_, _| false);
    for node in others {
        repeat(cluster, STEP_LIMIT, |cluster| {
            operator.add_member(cluster, node, true)
        });
        restart_some(cluster, rng);
    }
    operator.restore_health(cluster);
}
