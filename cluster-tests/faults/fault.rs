//! Faults of nodes, of their disks, and of the network between them.

use std::time::Duration;

use super::test_cluster::TestCluster;
use crate::harness::machine::faulty_disk::DiskFault;
use crate::harness::machine::proxy::LinkMode;
use crate::harness::random::rng::Rng;

const MEAN: Duration = Duration::from_millis(75);
const JITTER: Duration = Duration::from_millis(50);

/// A fault to inject. Nodes are identified by index.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    /// Kills the nodes with SIGKILL.
    Kill(Vec<usize>),
    /// Kills the nodes with SIGKILL and restarts them immediately.
    Crash(Vec<usize>),
    /// Sends SIGTERM and waits for the node to exit.
    Stop(usize),
    /// Pauses the nodes with SIGSTOP.
    Pause(Vec<usize>),
    /// Cuts the node off from all other nodes, in both directions.
    Isolate(usize, LinkMode),
    /// Cuts the links from the node to all other nodes.
    Mute(usize, LinkMode),
    /// Cuts the links from all other nodes to the node.
    CutIncoming(usize, LinkMode),
    /// Splits the other nodes into two partitions, both of which can still reach this node.
    Bridge(usize, LinkMode),
    /// Cuts the link from the first node to the second. The first node still executes the second node's requests, but
    /// the responses don't arrive, so the requests are retried.
    OneWay(usize, usize, LinkMode),
    /// Cuts all links.
    CutAllLinks(LinkMode),
    /// Makes all links slow or lossy.
    Everywhere(LinkMode),
    /// Makes the disks of the nodes slow or failing.
    Disks(Vec<usize>, DiskFault),
}

impl Fault {
    /// Picks a random fault of nodes or of the network.
    pub(super) fn pick_random(rng: &mut Rng, leader: usize, size: usize) -> Self {
        let victim = pick_victim(rng, leader, size);
        let other = (victim + 1 + rng.below(size - 1)) % size;
        let way = *rng.pick(&[
            LinkMode::Drop,
            LinkMode::Drop,
            LinkMode::Hold,
            LinkMode::Reset,
        ]);

        match rng.below(21) {
            0 | 1 => Self::Kill(vec![victim]),
            2 => Self::Kill(vec![victim, other]),
            3 => Self::Kill((0..size).collect()),
            4 => Self::Crash(vec![victim]),
            5 => Self::Crash((0..size).collect()),
            6 => Self::Stop(victim),
            7 | 8 => Self::Pause(vec![victim]),
            9 => Self::Pause((0..size).collect()),
            10..13 => Self::Isolate(victim, way),
            13 => Self::Mute(victim, way),
            14 => Self::CutIncoming(victim, way),
            15 => Self::Bridge(victim, way),
            16 => Self::OneWay(victim, other, way),
            17 if rng.chance(30) => Self::CutAllLinks(way),
            17 | 18 => Self::Everywhere(LinkMode::Lossy(10)),
            19 => Self::Everywhere(LinkMode::Slowest),
            _ => Self::Everywhere(LinkMode::Delay {
                mean: MEAN,
                jitter: JITTER,
            }),
        }
    }

    /// Picks a random fault of one disk or of all disks.
    pub(super) fn pick_disk_fault(rng: &mut Rng, leader: usize, size: usize) -> Self {
        let nodes = if rng.chance(40) {
            (0..size).collect()
        } else {
            vec![pick_victim(rng, leader, size)]
        };
        Self::Disks(nodes, *rng.pick(&DiskFault::RANDOM))
    }

    /// Injects the fault. Nodes that are down stay down, unless the fault is `Crash`.
    pub(super) fn inject(&self, stage: &mut TestCluster, rng: &mut Rng) {
        let size = stage.size();
        let others = |node: usize| (0..size).filter(move |other| *other != node);
        let network = stage.network();

        match self {
            Self::Kill(nodes) | Self::Crash(nodes) => {
                let first = rng.below(nodes.len());
                for index in 0..nodes.len() {
                    stage.kill(nodes[(first + index) % nodes.len()]);
                }
                if matches!(self, Self::Crash(_)) {
                    stage.start_all();
                }
            }
            Self::Stop(node) => stage.stop(*node),
            Self::Pause(nodes) => nodes.iter().for_each(|node| stage.pause(*node)),
            Self::Isolate(node, way) => {
                others(*node).for_each(|other| network.set_both(*node, other, *way));
            }
            Self::Mute(node, way) => {
                others(*node).for_each(|other| network.set(*node, other, *way));
            }
            Self::CutIncoming(node, way) => {
                others(*node).for_each(|other| network.set(other, *node, *way));
            }
            Self::Bridge(node, way) => {
                let apart: Vec<usize> = others(*node).collect();
                let (one, other) = apart.split_at(apart.len() / 2);
                for from in one {
                    other
                        .iter()
                        .for_each(|to| network.set_both(*from, *to, *way));
                }
            }
            Self::OneWay(from, to, way) => network.set(*from, *to, *way),
            Self::CutAllLinks(way) | Self::Everywhere(way) => network.set_all(*way),
            Self::Disks(nodes, fault) => {
                for node in nodes {
                    stage.begin_disk_fault(*node, *fault);
                }
            }
        }
    }
}

/// Picks a random node. At least half of the time, it is the leader.
pub(super) fn pick_victim(rng: &mut Rng, leader: usize, size: usize) -> usize {
    if rng.chance(50) {
        leader
    } else {
        rng.below(size)
    }
}
