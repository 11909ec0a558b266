//! Derives from a seed what happens in a run: the cluster's setup, and a list of steps.

use std::ops::Range;

use keswick_state_machine::level::TEST_ONLY_LEVEL;

use crate::harness::random::rng::Rng;
use crate::world::timeline::{Millis, SECOND};

/// Feature level of the release with which each run begins.
pub(crate) const OLD_RELEASE: u32 = TEST_ONLY_LEVEL - 1;

/// Feature level of the release to which nodes are upgraded.
pub(crate) const NEW_RELEASE: u32 = TEST_ONLY_LEVEL;

/// The properties of a cluster that don't change during a run.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    /// Usual time that a message takes.
    pub(crate) latency: Range<Millis>,
    /// Usual time that an fsync takes.
    pub(crate) fsync: Range<Millis>,
    /// Average time between two requests of clients.
    pub(crate) request_interval: Millis,
    pub(crate) stale_reads: Millis,
    pub(crate) keep_deleted_hours: u32,
    pub(crate) raise_level_after: Millis,
}

/// A fault or an action of the operator, which begins while earlier ones may still be in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    Kill,
    Stop,
    PowerCut,
    PowerCutDuringWrite,
    PowerCutDuringMaintenance,
    PowerCutOfAll,
    Pause,
    Suspend,
    Partition,
    BadLinks,
    SlowDisk,
    StalledDisk,
    FullDisk,
    FailingDisk,
    ClockJump,
    ClockDrift,
    Snapshot,
    BurstOfRequests,
    NoRequests,
    RemoveMember,
    AddMember,
    RotateRootKey,
    PurgeKey,
    Upgrade,
    Downgrade,
}

/// A situation that begins with a healthy cluster. Together with random faults, most of them could lose keys or the
/// quorum even if the product is correct.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scenario {
    Idle,
    ConnectedMajority,
    LostDisk,
    OldDisk,
    CorruptedDatabase,
    OutdatedMember,
    RivalLeaders,
    Recovery,
    InterruptedJoin,
    InterruptedRemoval,
    SlowCluster,
    PowerCutAfterDeletion,
    PauseBeforeFirstMessage,
    LateCopiesOfRejectedRequests,
    SnapshotsDuringPendingPurge,
    LaggingMemberWithHigherVote,
    UnreachableLeader,
    RestartsDuringMemberChanges,
    RestartsDuringRecovery,
    ReadsWithoutQuorum,
    TwoSites,
    FullDisks,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StepKind {
    Fault(Fault),
    Scenario(Scenario),
}

/// One step of a run. It has its own random numbers, so that it does the same if other steps are left out.
#[derive(Clone)]
pub(crate) struct Step {
    pub(crate) kind: StepKind,
    pub(crate) rng: Rng,
}

pub(crate) struct Plan {
    pub(crate) setup: Setup,
    pub(crate) steps: Vec<Step>,
}

/// Each kind of fault with its weight.
const FAULTS: &[(Fault, usize)] = &[
    (Fault::Kill, 4),
    (Fault::Stop, 2),
    (Fault::PowerCut, 3),
    (Fault::PowerCutDuringWrite, 3),
    (Fault::PowerCutDuringMaintenance, 3),
    (Fault::PowerCutOfAll, 2),
    (Fault::Pause, 2),
    (Fault::Suspend, 2),
    (Fault::Partition, 8),
    (Fault::BadLinks, 4),
    (Fault::SlowDisk, 2),
    (Fault::StalledDisk, 2),
    (Fault::FullDisk, 2),
    (Fault::FailingDisk, 2),
    (Fault::ClockJump, 1),
    (Fault::ClockDrift, 1),
    (Fault::Snapshot, 6),
    (Fault::BurstOfRequests, 1),
    (Fault::NoRequests, 1),
    (Fault::RemoveMember, 2),
    (Fault::AddMember, 3),
    (Fault::RotateRootKey, 1),
    (Fault::PurgeKey, 1),
    (Fault::Upgrade, 1),
    (Fault::Downgrade, 1),
];

const SCENARIOS: &[Scenario] = &[
    Scenario::Idle,
    Scenario::Idle,
    Scenario::ConnectedMajority,
    Scenario::LostDisk,
    Scenario::OldDisk,
    Scenario::OldDisk,
    Scenario::CorruptedDatabase,
    Scenario::OutdatedMember,
    Scenario::RivalLeaders,
    Scenario::Recovery,
    Scenario::InterruptedJoin,
    Scenario::InterruptedRemoval,
    Scenario::SlowCluster,
    Scenario::SlowCluster,
    Scenario::PowerCutAfterDeletion,
    Scenario::PauseBeforeFirstMessage,
    Scenario::LateCopiesOfRejectedRequests,
    Scenario::SnapshotsDuringPendingPurge,
    Scenario::LaggingMemberWithHigherVote,
];

/// Scenarios that occur only at the end of a run. Most of them replace or restart many members, which takes too long to repeat it.
/// Each run has one of the first five, and some then have the last one.
pub(crate) const FINAL_SCENARIOS: &[Scenario] = &[
    Scenario::UnreachableLeader,
    Scenario::RestartsDuringMemberChanges,
    Scenario::RestartsDuringRecovery,
    Scenario::ReadsWithoutQuorum,
    Scenario::TwoSites,
    Scenario::FullDisks,
];

impl Plan {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        let setup = Setup {
            nodes: *rng.pick(&[3, 3, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7]),
            latency: rng.pick(&[1..2, 1..4, 2..10, 10..20]).clone(),
            fsync: rng.pick(&[0..2, 1..5, 2..15]).clone(),
            request_interval: *rng.pick(&[150, 300, 600]),
            stale_reads: *rng.pick(&[0, 2, 2, 2, 300]) * SECOND,
            keep_deleted_hours: *rng.pick(&[0, 24]),
            raise_level_after: *rng.pick(&[0, 10, 3600]) * SECOND,
        };

        // Each run has only some kinds of faults. With all of them, the cluster would rarely get far.
        let share = *rng.pick(&[25, 50, 80]);
        let mut faults = vec![Fault::Partition];
        for (fault, weight) in FAULTS {
            if rng.chance(share) {
                faults.extend(std::iter::repeat_n(*fault, *weight));
            }
        }

        let mut steps: Vec<_> = (0..rng.within(30..70))
            .map(|_| {
                let kind = if rng.chance(10) {
                    StepKind::Scenario(*rng.pick(SCENARIOS))
                } else {
                    StepKind::Fault(*rng.pick(&faults))
                };
                Step {
                    kind,
                    rng: rng.fork(),
                }
            })
            .collect();
        steps.push(Step {
            kind: StepKind::Scenario(*rng.pick(&FINAL_SCENARIOS[..5])),
            rng: rng.fork(),
        });
        if faults.contains(&Fault::FullDisk) && rng.chance(30) {
            steps.push(Step {
                kind: StepKind::Scenario(Scenario::FullDisks),
                rng: rng.fork(),
            });
        }

        Self { steps, setup }
    }

    /// Returns the number of the first step that plays `scenario`, if there is one.
    pub(crate) fn step_of(&self, scenario: Scenario) -> Option<usize> {
        self.steps
            .iter()
            .map(|step| step.kind)
            .position(|kind| kind == StepKind::Scenario(scenario))
    }
}
