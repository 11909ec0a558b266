//! Starts faults of machines, links and disks, and plans their end.

use keswick_storage::DiskOperation;
use openraft::async_runtime::WatchReceiver as _;

use crate::cluster::Cluster;
use crate::harness::random::rng::Rng;
use crate::operator::Operator;
use crate::plan::Fault;
use crate::trace;
use crate::world::disk::{self, DiskFaults, FULL_DISK_BYTES, PowerCutMoment};
use crate::world::network::{self, LinkQuality};
use crate::world::process::Pause;
use crate::world::timeline::{Millis, SECOND};

/// Starts `fault`. It hits the leader in half of the cases.
pub(crate) fn inject(cluster: &mut Cluster, operator: &mut Operator, fault: Fault, rng: &mut Rng) {
    let any = rng.below(cluster.nodes.len());
    let node = cluster.leader().filter(|_| rng.chance(50)).unwrap_or(any);
    let duration = rng
        .pick(&[
            10..300,
            300..3 * SECOND,
            300..3 * SECOND,
            8 * SECOND..15 * SECOND,
        ])
        .clone();
    let duration = rng.within(duration);
    trace::event(format_args!("{fault:?}: node{node}, {duration} ms"));

    match fault {
        Fault::Kill => cluster.kill(node, duration),
        Fault::Stop => cluster.stop(node, duration),
        Fault::PowerCut => cluster.cut_power(node, duration),
        Fault::PowerCutDuringWrite => {
            let moment = PowerCutMoment::AfterOperations(rng.below(40));
            disk::with(node, |disk| disk.faults.power_cut = Some(moment));
        }
        Fault::PowerCutDuringMaintenance => {
            let moment = PowerCutMoment::AfterRareSteps(rng.below(14));
            disk::with(node, |disk| disk.faults.power_cut = Some(moment));
        }
        Fault::PowerCutOfAll => {
            if rng.chance(50) {
                // The disks then have the deletion, but no record that it is committed.
                cluster.clients.delete_old_key(&cluster.nodes[node]);
                cluster.run_for(rng.within(0..120));
            }
            for node in 0..cluster.nodes.len() {
                cluster.cut_power(node, rng.within(10..SECOND));
            }
        }
        Fault::Pause | Fault::Suspend => {
            cluster.pause(
                node,
                if fault == Fault::Pause {
                    Pause::Stopped
                } else {
                    Pause::Suspended
                },
            );
            cluster.later(duration, move |cluster| cluster.resume(node));
        }
        Fault::Partition => partition(cluster, node, duration, rng),
        Fault::BadLinks => degrade_links(cluster, node, duration, rng),
        Fault::SlowDisk => {
            let latency = rng.pick(&[20..80, 50..500, 500..SECOND]).clone();
            break_disk(cluster, node, duration, |faults| {
                faults.slow_fsync = Some(latency);
            });
        }
        Fault::StalledDisk => break_disk(cluster, node, SECOND, |faults| {
            faults.slow_fsync = Some(duration..duration + 1);
        }),
        Fault::FullDisk => break_disk(cluster, node, duration, |faults| {
            faults.free_bytes = Some(FULL_DISK_BYTES);
        }),
        Fault::FailingDisk => {
            let operation = *rng.pick(&[DiskOperation::Write, DiskOperation::Fsync]);
            break_disk(cluster, node, duration, |faults| {
                faults.failing = Some(operation);
            });
        }
        Fault::ClockJump => {
            cluster.nodes[node].clock.offset =
                *rng.pick(&[-86_400, -3600, -5, 0, 5, 3600, 86_400]) * 1000;
        }
        Fault::ClockDrift => cluster.nodes[node].clock.rate = rng.within(950..1051),
        Fault::Snapshot => {
            let is_everywhere = rng.chance(50);
            for other in (0..cluster.nodes.len()).filter(|other| is_everywhere || *other == node) {
                compact_log(cluster, other, rng.within(0..3) * rng.within(0..10));
            }
            if rng.chance(50) {
                // The first purge may still be waiting for a member that lags.
                cluster.later(rng.within(200..1500), move |cluster| {
                    compact_log(cluster, node, 0);
                });
            }
        }
        Fault::BurstOfRequests => change_request_interval(cluster, Some(5), duration.min(300)),
        Fault::NoRequests => change_request_interval(cluster, None, duration),
        Fault::RemoveMember => {
            operator.start_removal(cluster, node, any);
            if rng.chance(30) {
                // The second command reaches the leader while it is busy with the first one.
                cluster.run_for(rng.within(0..30));
                operator.start_removal(cluster, any, node);
            }
        }
        Fault::AddMember => operator.start_admission(cluster, node, rng),
        Fault::RotateRootKey => operator.start_root_key_rotation(cluster, node, rng),
        Fault::PurgeKey => operator.start_purge(cluster, node),
        Fault::Upgrade => operator.start_upgrade(cluster, rng),
        Fault::Downgrade => operator.downgrade(cluster, node),
    }

    if duration > 3 * SECOND {
        look_for_stale_reads(cluster, duration, rng);
    }
    if duration > 1500 && rng.chance(30) {
        // Make the node that the fault has left behind need a Raft snapshot.
        cluster.later(duration - 300, move |cluster| {
            for other in (0..cluster.nodes.len()).filter(|other| *other != node) {
                compact_log(cluster, other, 0);
            }
        });
    }
}

/// Deletes a key soon after a long fault has begun, and reads at all nodes just before the fault ends.
fn look_for_stale_reads(cluster: &mut Cluster, duration: Millis, rng: &mut Rng) {
    let delay = rng.within(1500..2500);
    cluster.later(delay, |cluster| {
        if let Some(leader) = cluster.leader() {
            cluster.clients.delete_old_key(&cluster.nodes[leader]);
        }
    });
    cluster.later(duration - 100, |cluster| {
        for node in &cluster.nodes {
            cluster.clients.probe(node);
        }
    });
}

/// Cuts links in one of several shapes around `node`. Replaces an earlier partition.
fn partition(cluster: &mut Cluster, node: usize, duration: Millis, rng: &mut Rng) {
    let nodes = cluster.nodes.len();
    let side: Vec<bool> = (0..nodes)
        .map(|other| other == node || rng.chance(35))
        .collect();
    let shape = rng.below(7);

    let mut cut = Vec::new();
    network::partition(|from, to| {
        let is_cut = match shape {
            0 => from == node || to == node,
            1 => from == node,
            2 => to == node,
            3 | 4 => side[from] != side[to],
            // Only `node` reaches all other nodes.
            5 => from != node && to != node,
            _ => rng.chance(30),
        };
        cut.extend(is_cut.then(|| format!("{from}>{to}")));
        is_cut
    });
    trace::event(format_args!("cut links: {}", cut.join(" ")));

    cluster.later(duration, |_| {
        trace::event(format_args!("the partition ends"));
        network::partition(|_, _| false);
    });
}

/// Makes the links of `node`, or all links, slow or unreliable.
fn degrade_links(cluster: &mut Cluster, node: usize, duration: Millis, rng: &mut Rng) {
    let usual = LinkQuality::reliable(cluster.setup.latency.clone());
    let quality = LinkQuality {
        latency: rng
            .pick(&[usual.latency.clone(), 1..50, 25..125, 140..160])
            .clone(),
        bytes_per_milli: *rng.pick(&[usual.bytes_per_milli, 625]),
        lost_percent: *rng.pick(&[0, 2, 20]),
        repeated_percent: *rng.pick(&[0, 10, 50]),
        late_percent: *rng.pick(&[0, 5, 25]),
    };
    let is_everywhere = rng.chance(50);
    let is_affected = move |from, to| is_everywhere || from == node || to == node;
    trace::event(format_args!(
        "{} links: {quality:?}",
        if is_everywhere { "all" } else { "its" }
    ));
    network::set_quality(&quality, is_affected);
    cluster.later(duration, move |_| network::set_quality(&usual, is_affected));
}

/// Applies `change` to the faults of the disk of `node`, and repairs the disk after `duration`.
pub(crate) fn break_disk(
    cluster: &mut Cluster,
    node: usize,
    duration: Millis,
    change: impl FnOnce(&mut DiskFaults),
) {
    disk::with(node, |disk| change(&mut disk.faults));
    cluster.later(duration, move |_| {
        disk::with(node, |disk| {
            disk.faults = DiskFaults {
                power_cut: disk.faults.power_cut,
                ..DiskFaults::default()
            }
        });
    });
}

fn change_request_interval(cluster: &mut Cluster, interval: Option<Millis>, duration: Millis) {
    cluster.clients.interval = interval;
    cluster.later(duration, |cluster| {
        cluster.clients.interval = Some(cluster.setup.request_interval);
    });
}

/// Makes `node` write a Raft snapshot and purge its log, except for the last `kept` entries.
pub(crate) fn compact_log(cluster: &Cluster, node: usize, kept: u64) {
    cluster.request(node, async move |server| {
        let (raft, applied) = (
            server.raft.local().consensus(),
            server.raft.local().applied_index(),
        );
        let mut metrics = raft.metrics();
        // Ignore the errors: Raft has stopped.
        let _ = raft.trigger().snapshot().await;
        let _ = metrics
            .wait_until(|metrics| metrics.snapshot.is_some_and(|last| last.index >= applied))
            .await;
        let _ = raft.trigger().purge_log(applied.saturating_sub(kept)).await;
    });
}
