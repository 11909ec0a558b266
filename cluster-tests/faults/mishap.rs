//! Mishaps: operational accidents that affect the disks or the membership of a three-node cluster.

use super::test_cluster::NODES;
use crate::harness::random::rng::Rng;

/// An accident that affects disks or membership. Nodes are identified by index.
#[derive(Clone, Debug)]
pub(super) enum DiskOrMembershipFault {
    /// Some nodes restart with earlier copies of their own data directories.
    OldDisks(OldDisks),
    /// All nodes restart with earlier copies of their data directories, taken one after the other while clients changed
    /// keys.
    Backups,
    /// Nodes start without their data volumes, which are mounted again later.
    MissingVolumes {
        nodes: Vec<usize>,
        /// Whether an empty directory replaces the data directory.
        is_empty: bool,
    },
    /// Nodes start without the keystore volume, which is mounted again later.
    MissingKeystore {
        nodes: Vec<usize>,
        /// Whether an empty directory replaces the keystore directory.
        is_empty: bool,
    },
    /// A disk is lost permanently.
    LostDisk(usize),
    /// A fourth node joins, and one of the four leaves the cluster.
    Exchange { goes: usize, how: MemberDeparture },
    /// A member moves to a new address.
    Relocation(usize),
    /// The operator runs membership commands with mismatched names and addresses.
    WrongNames,
    /// One node is down, and the operator removes a different one.
    WrongRemoval { down: usize, removed: usize },
    /// The other nodes lose their disks, and this node is recovered as the only member. The lost disks are found later.
    Recovery(usize),
    /// Some nodes are upgraded to a newer release and then downgraded again.
    Releases,
    /// A key or a version is removed and purged while this node is cut off from the other nodes, but not from clients.
    PurgeDuringPartition(usize),
}

/// How a member leaves the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MemberDeparture {
    Leaves,
    IsRemoved,
    /// The member is killed and then removed.
    Dies,
}

/// Which nodes restart with earlier copies of their data directories, and how.
#[derive(Clone, Debug)]
pub(super) struct OldDisks {
    pub(super) nodes: Vec<usize>,
    /// Whether all nodes are down while the copies are restored.
    pub(super) all_down: bool,
    /// Whether the nodes are shut down gracefully instead of killed.
    pub(super) in_order: bool,
    /// Whether the nodes restart without waiting for the other nodes to make progress.
    pub(super) at_once: bool,
    /// Whether the restored nodes form a majority and serve before the node with the newest disk starts.
    pub(super) newest_is_late: bool,
}

impl DiskOrMembershipFault {
    /// Names of all kinds of mishaps.
    const KINDS: [&'static str; 12] = [
        "old-disks",
        "backups",
        "missing-volumes",
        "lost-disk",
        "exchange",
        "relocation",
        "wrong-names",
        "wrong-removal",
        "recovery",
        "releases",
        // This kind requires an external keystore.
        "missing-keystore",
        // This kind requires that the cluster stores its keys itself.
        "purge-during-partition",
    ];

    /// Picks a random mishap of one of `kinds`. At least half of the time, the victim is the leader.
    pub(super) fn pick_random(rng: &mut Rng, kinds: &[&str], leader: usize) -> Self {
        let victim = if rng.chance(50) {
            leader
        } else {
            rng.below(NODES)
        };
        let other = (victim + 1 + rng.below(NODES - 1)) % NODES;

        match *rng.pick(kinds) {
            "old-disks" => {
                let nodes = if rng.chance(65) {
                    vec![victim]
                } else {
                    vec![victim, other]
                };
                let all_down = rng.chance(50);
                Self::OldDisks(OldDisks {
                    newest_is_late: all_down && nodes.len() == 2 && rng.chance(50),
                    nodes,
                    all_down,
                    in_order: rng.chance(50),
                    at_once: rng.chance(50),
                })
            }
            // The variant of "old-disks" in which the node with the newest disk always starts late.
            "late-newest" => Self::OldDisks(OldDisks {
                nodes: vec![victim, other],
                all_down: true,
                in_order: rng.chance(50),
                at_once: true,
                newest_is_late: true,
            }),
            "backups" => Self::Backups,
            "missing-volumes" => Self::MissingVolumes {
                nodes: match rng.below(4) {
                    0 | 1 => vec![victim],
                    2 => vec![victim, other],
                    _ => (0..NODES).collect(),
                },
                is_empty: rng.chance(50),
            },
            "missing-keystore" => Self::MissingKeystore {
                nodes: match rng.below(4) {
                    0 | 1 => vec![victim],
                    2 => vec![victim, other],
                    _ => (0..NODES).collect(),
                },
                is_empty: rng.chance(50),
            },
            "lost-disk" => Self::LostDisk(victim),
            "exchange" => Self::Exchange {
                goes: if rng.chance(30) { NODES } else { victim },
                how: *rng.pick(&[
                    MemberDeparture::Leaves,
                    MemberDeparture::IsRemoved,
                    MemberDeparture::Dies,
                ]),
            },
            "relocation" => Self::Relocation(victim),
            "wrong-names" => Self::WrongNames,
            "wrong-removal" => Self::WrongRemoval {
                down: victim,
                removed: other,
            },
            "recovery" => Self::Recovery(victim),
            "releases" => Self::Releases,
            "purge-during-partition" => Self::PurgeDuringPartition(victim),
            kind => panic!("no such kind of mishap: {kind}"),
        }
    }

    /// Returns the kinds of mishaps that run unless `KES_MISHAPS` selects others.
    pub(super) fn default_kinds(has_external_keystore: bool) -> Vec<&'static str> {
        let mut kinds = Self::KINDS.to_vec();
        kinds.remove(if has_external_keystore { 11 } else { 10 });
        kinds
    }

    pub(super) fn kind(&self) -> &'static str {
        let index = match self {
            Self::OldDisks(_) => 0,
            Self::Backups => 1,
            Self::MissingVolumes { .. } => 2,
            Self::LostDisk(_) => 3,
            Self::Exchange { .. } => 4,
            Self::Relocation(_) => 5,
            Self::WrongNames => 6,
            Self::WrongRemoval { .. } => 7,
            Self::Recovery(_) => 8,
            Self::Releases => 9,
            Self::MissingKeystore { .. } => 10,
            Self::PurgeDuringPartition(_) => 11,
        };
        Self::KINDS[index]
    }
}
