//! A scenario in which all links or all disks are as slow as the default settings must tolerate.

use crate::cluster::{Cluster, NEVER};
use crate::harness::random::rng::Rng;
use crate::invariants::Invariant;
use crate::operator::expect_service;
use crate::report::fail;
use crate::scenarios::{STEP_LIMIT, create, quiesce};
use crate::trace;
use crate::world::disk;
use crate::world::network::{self, LinkQuality};
use crate::world::timeline::{Millis, SECOND, now};

/// Value of the keys that a member misses. Together they need more than one call.
static LARGE_VALUE: [u8; 16 << 10] = [0; 16 << 10];

#[derive(Clone, Copy, Debug)]
enum SlowComponent {
    /// A round trip takes 300 ms, and each link carries 5 Mbit/s.
    Links,
    /// Each fsync takes one second.
    Disks,
}

impl SlowComponent {
    /// Returns the time within which creates must work again after the leader was killed.
    fn failover_limit(self) -> Millis {
        match self {
            Self::Links => 5 * SECOND,
            Self::Disks => 20 * SECOND,
        }
    }

    fn slow_down(self, cluster: &Cluster) {
        trace::event(format_args!("slow from now on: {self:?}"));
        match self {
            Self::Links => {
                let quality = LinkQuality {
                    bytes_per_milli: 625,
                    ..LinkQuality::reliable(148..151)
                };
                network::set_quality(&quality, |_, _| true);
            }
            Self::Disks => {
                for node in 0..cluster.nodes.len() {
                    disk::with(node, |disk| disk.faults.slow_fsync = Some(950..SECOND + 1));
                }
            }
        }
    }
}

/// Checks that a slow cluster catches up, serves at every node, and replaces its leader.
pub(crate) fn play(cluster: &mut Cluster, rng: &mut Rng) {
    let component = *rng.pick(&[SlowComponent::Links, SlowComponent::Disks]);
    quiesce(cluster);
    if rng.chance(20) {
        leave_member_behind(cluster);
    }
    component.slow_down(cluster);
    // The nodes have yet to measure the delay, so the leader may change.
    expect_service(cluster);
    quiesce(cluster);
    cluster.clients.interval = rng.chance(50).then_some(2 * SECOND);
    for node in 0..cluster.nodes.len() {
        if let Err(problem) = create(cluster, node, &format!("slow-{}", now()), b"value") {
            fail(Invariant::SlowClustersWork, problem);
        }
    }
    replace_leader(cluster, component.failover_limit());
    cluster.end_faults();
}

/// Creates large keys while a follower is down, and lets the follower start again.
fn leave_member_behind(cluster: &mut Cluster) {
    let Some(leader) = cluster.leader() else {
        return;
    };
    let follower = (leader + 1) % cluster.nodes.len();
    cluster.kill(follower, NEVER);
    for number in 0..10 {
        // Ignore the error: the scenario is valid with any number of keys.
        let _ = create(cluster, leader, &format!("large-{number}"), &LARGE_VALUE);
    }
    cluster.nodes[follower].starts_at = now();
}

/// Kills the leader, and checks that another node creates a key within `limit`.
fn replace_leader(cluster: &mut Cluster, limit: Millis) {
    let Some(leader) = cluster.leader() else {
        fail(Invariant::SlowClustersWork, "there is no leader");
    };
    trace::event(format_args!("node{leader} is killed"));
    cluster.kill(leader, NEVER);
    let (killed_at, other) = (now(), (leader + 1) % cluster.nodes.len());
    while create(cluster, other, &format!("slow-{}", now()), b"value").is_err()
        && now() < killed_at + STEP_LIMIT
    {
        cluster.run_for(100);
    }
    let outage = now() - killed_at;
    trace::event(format_args!("failover: {outage} ms"));
    if outage > limit {
        fail(
            Invariant::SlowClustersWork,
            format_args!("no key was created for {outage} ms after the leader was killed"),
        );
    }
}
