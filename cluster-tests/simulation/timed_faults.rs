//! Scenarios in which a fault must hit within a few milliseconds, or several faults must coincide. Random faults reach
//! these situations only once in hundreds or thousands of seeds.

use keswick_base::limits::SNAPSHOT_LOG_KEPT;

use crate::clients::STALE_READS_MARGIN;
use crate::cluster::Cluster;
use crate::faults::{break_disk, compact_log};
use crate::harness::models::history::Call;
use crate::harness::random::rng::Rng;
use crate::operator::{check_service, expect_service};
use crate::scenarios::{STEP_LIMIT, quiesce};
use crate::trace;
use crate::world::disk::FULL_DISK_BYTES;
use crate::world::grpc;
use crate::world::network::{self, LATE_MESSAGE_DELAY_MAX, LinkQuality};
use crate::world::process::Pause;
use crate::world::timeline::{Millis, SECOND};

/// Outage after which no node may serve a deleted key, in the runs with a `cluster.stale_reads` of up to two seconds.
const LONG_OUTAGE: Millis = 3 * SECOND + STALE_READS_MARGIN;

/// Cuts the power of all nodes right after a deletion is acknowledged. The disks then have the deletion, but no record
/// that it is committed. No node may serve the key while slow or full disks delay the next leader's first commit.
pub(crate) fn power_cut_after_deletion(cluster: &mut Cluster, rng: &mut Rng) {
    let Some((leader, _)) = idle_leader_and_follower(cluster, rng) else {
        return;
    };
    delete_old_key(cluster, leader);
    trace::event(format_args!("the power of all nodes fails"));
    for node in 0..cluster.nodes.len() {
        cluster.cut_power(node, LONG_OUTAGE + rng.within(0..SECOND));
    }
    cluster.run_for(LONG_OUTAGE);
    cluster.run_until(STEP_LIMIT, |cluster| cluster.leader().is_some());
    let are_disks_full = rng.chance(50);
    for node in 0..cluster.nodes.len() {
        break_disk(cluster, node, 2 * SECOND, |faults| {
            if are_disks_full {
                faults.free_bytes = Some(FULL_DISK_BYTES);
            } else {
                faults.slow_fsync = Some(1..400);
            }
        });
    }
    cluster.run_for(2 * SECOND);
    expect_service(cluster);
}

/// Pauses a restarted follower just as the leader connects to it, and deletes a key. The leader's first message waits
/// during the pause, so it doesn't prove that the follower is up to date.
pub(crate) fn pause_before_first_message(cluster: &mut Cluster, rng: &mut Rng) {
    let Some((leader, follower)) = idle_leader_and_follower(cluster, rng) else {
        return;
    };
    cluster.kill(follower, rng.within(0..SECOND));
    cluster.run_until(STEP_LIMIT, |_| grpc::is_connected(leader, follower));
    trace::event(format_args!("node{follower} is paused"));
    cluster.pause(follower, *rng.pick(&[Pause::Stopped, Pause::Suspended]));
    cluster.run_for(rng.within(0..500));
    delete_old_key(cluster, leader);
    cluster.run_for(LONG_OUTAGE);
    cluster.resume(follower);
    expect_service(cluster);
}

/// Lets a follower forward creates of existing keys, and deletes each key after the rejection. The link repeats the
/// creates, and a copy that arrives after the deletion must have no effect.
pub(crate) fn late_copies_of_rejected_requests(cluster: &mut Cluster, rng: &mut Rng) {
    let Some((leader, follower)) = idle_leader_and_follower(cluster, rng) else {
        return;
    };

    let quality = LinkQuality {
        repeated_percent: 100,
        late_percent: 50,
        ..LinkQuality::reliable(cluster.setup.latency.clone())
    };
    trace::event(format_args!("link {follower}>{leader}: {quality:?}"));
    network::set_quality(&quality, |from, to| (from, to) == (follower, leader));

    for _ in 0..3 {
        if let Some(name) = cluster.clients.old_key(&cluster.nodes[leader]) {
            let node = &cluster.nodes[follower];
            cluster.clients.send(node, Call::Create, name);
            wait_for_responses(cluster);
            delete_old_key(cluster, leader);
        }
    }

    cluster.end_faults();
    cluster.run_for(LATE_MESSAGE_DELAY_MAX);
}

/// Lets the leader write Raft snapshots while a call to an unreachable follower delays the purge of the log.
pub(crate) fn snapshots_during_pending_purge(cluster: &mut Cluster, rng: &mut Rng) {
    let Some((leader, follower)) = idle_leader_and_follower(cluster, rng) else {
        return;
    };
    // A snapshot only causes a purge if the log is longer than the part that is kept.
    append_entries(cluster, leader, SNAPSHOT_LOG_KEPT);
    cut_off(follower);
    for _ in 0..3 {
        append_entries(cluster, leader, rng.within(1..4));
        compact_log(cluster, leader, 0);
        cluster.run_for(rng.within(100..500));
    }
    cluster.end_faults();
    expect_service(cluster);
}

/// Reconnects a follower that needs a Raft snapshot and has a higher vote than the leader. The leader is waiting for
/// its disk, so it learns of that vote only after its replication task has seen it.
pub(crate) fn lagging_member_with_higher_vote(cluster: &mut Cluster, rng: &mut Rng) {
    let Some((leader, follower)) = idle_leader_and_follower(cluster, rng) else {
        return;
    };
    cut_off(follower);
    // Skip the pre-vote, as if the follower had won it just before it was cut off.
    cluster.request(follower, async |server| {
        drop(
            server
                .raft
                .local()
                .consensus()
                .trigger()
                .elect(/* pre_vote */ false)
                .await,
        );
    });
    append_entries(cluster, leader, 3);
    compact_log(cluster, leader, 0);
    cluster.run_for(rng.within(2 * SECOND..8 * SECOND));
    break_disk(cluster, leader, 4 * SECOND, |faults| {
        faults.slow_fsync = Some(SECOND..3 * SECOND);
    });
    cluster.clients.interval = Some(100);
    cluster.run_for(rng.within(0..SECOND));
    trace::event(format_args!("the partition ends"));
    network::partition(|_, _| false);
    cluster.run_for(4 * SECOND);
    expect_service(cluster);
}

/// Stops the clients, and returns the leader and a random follower. Returns `None` during an election.
fn idle_leader_and_follower(cluster: &mut Cluster, rng: &mut Rng) -> Option<(usize, usize)> {
    quiesce(cluster);
    let (leader, nodes) = (cluster.leader()?, cluster.nodes.len());
    Some((leader, (leader + 1 + rng.below(nodes - 1)) % nodes))
}

fn delete_old_key(cluster: &mut Cluster, node: usize) {
    cluster.clients.delete_old_key(&cluster.nodes[node]);
    wait_for_responses(cluster);
}

fn wait_for_responses(cluster: &mut Cluster) {
    cluster.run_until(STEP_LIMIT, |cluster| cluster.clients.are_done());
}

fn append_entries(cluster: &mut Cluster, leader: usize, entries: u64) {
    for _ in 0..entries {
        // Ignore the error: the scenarios are valid with any number of entries.
        let _ = check_service(cluster, leader);
    }
}

fn cut_off(node: usize) {
    trace::event(format_args!("node{node} is cut off"));
    network::partition(|from, to| from == node || to == node);
}
