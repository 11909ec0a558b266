//! Models one key name in a correct keystore, and what each node has reported about it.

use super::{Call, CallResponse};

/// Number of times a name has been set or cleared.
type Version = u16;

/// State of a key name after one possible order of operations. The version counts creates and deletes, so the key
/// exists in odd versions.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct State {
    version: Version,
    /// For each odd version, the number that stands for its key's HMAC, once a client has read it.
    sums: Vec<Option<u32>>,
    /// What each node has reported, by node index.
    told: Vec<ReportedVersions>,
}

/// The versions that a node has reported.
///
/// After a response has ended, the node must not show an older version. Until then it may, because the change that it
/// is about to report may already have taken effect on other nodes.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct ReportedVersions {
    /// Oldest version that the node may show in response to any remaining request.
    floor: Version,
    /// Pairs of a time and the oldest version allowed for requests after that time. Both values increase.
    later: Vec<(u128, Version)>,
}

/// An operation and its response, with HMACs replaced by numbers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Step {
    pub(super) node: usize,
    pub(super) call: Call,
    pub(super) answer: StepResponse,
    pub(super) start: u128,
    pub(super) end: u128,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum StepResponse {
    Done,
    Gone,
    Exists,
    ExistsOrCached,
    Absent,
    Sum(u32),
}

impl State {
    pub(super) fn new(nodes: usize) -> Self {
        Self {
            told: vec![ReportedVersions::default(); nodes],
            ..Self::default()
        }
    }

    pub(super) fn is_set(&self) -> bool {
        self.version % 2 == 1
    }

    /// Returns the possible states after `step`. The result is empty if the step's response is impossible.
    pub(super) fn after(&self, step: Step) -> Vec<Self> {
        match (step.call, step.answer) {
            (Call::Create | Call::Import, StepResponse::Done) if !self.is_set() => {
                vec![self.after_change().with_reported_version(step)]
            }
            (Call::Create | Call::Import, StepResponse::Exists | StepResponse::ExistsOrCached)
                if self.is_set() =>
            {
                vec![self.clone().with_reported_version(step)]
            }
            // The node can have the deleted key in its cache only until it has reported the deletion.
            (Call::Create | Call::Import, StepResponse::ExistsOrCached)
                if self.told[step.node].oldest_allowed_at(step.start) < self.version =>
            {
                vec![self.clone()]
            }
            (Call::Delete, StepResponse::Done | StepResponse::Gone) if self.is_set() => {
                vec![self.after_change().with_reported_version(step)]
            }
            (Call::Delete, StepResponse::Gone) => vec![self.clone().with_reported_version(step)],
            (Call::Delete | Call::Read | Call::LastRead, StepResponse::Absent)
                if !self.is_set() =>
            {
                vec![self.clone().with_reported_version(step)]
            }
            (Call::Read, StepResponse::Sum(sum)) => self.states_after_read(
                step,
                sum,
                self.told[step.node].oldest_allowed_at(step.start),
            ),
            (Call::LastRead, StepResponse::Sum(sum)) => {
                self.states_after_read(step, sum, self.version)
            }
            _ => Vec::new(),
        }
    }

    /// Returns the state after a successful create or delete.
    pub(super) fn after_change(&self) -> Self {
        let mut next = self.clone();
        next.version += 1;
        if next.is_set() {
            next.sums.push(None);
        }
        next
    }

    /// Drops constraints that only matter for requests before `time`. No remaining operation may start earlier.
    pub(super) fn prune_before(&mut self, time: u128) {
        for told in &mut self.told {
            told.prune_before(time);
        }
    }

    fn with_reported_version(mut self, step: Step) -> Self {
        self.told[step.node].add(step.end, self.version);
        self
    }

    /// Returns the possible states after a read returned the key with HMAC `sum`, in version `oldest` or later. An HMAC
    /// that no client has seen yet may belong to any unread version.
    fn states_after_read(&self, step: Step, sum: u32, oldest: Version) -> Vec<Self> {
        let known = self.sums.iter().position(|known| *known == Some(sum));
        let mut states = Vec::new();
        for (index, present) in self.sums.iter().enumerate() {
            let version = Version::try_from(2 * index + 1).expect("a version");
            let may_be = match known {
                Some(known) => known == index,
                None => present.is_none(),
            };
            if may_be && version >= oldest {
                let mut next = self.clone();
                next.sums[index] = Some(sum);
                next.told[step.node].add(step.end, version);
                states.push(next);
            }
        }
        states
    }
}

impl ReportedVersions {
    /// Returns the oldest version that the node may show for a request sent at `time`.
    fn oldest_allowed_at(&self, time: u128) -> Version {
        let before = self.later.iter().take_while(|(end, _)| *end < time);
        before.last().map_or(self.floor, |(_, version)| *version)
    }

    fn add(&mut self, end: u128, version: Version) {
        // Nothing to add if the node has already reported this or a newer version.
        if self.oldest_allowed_at(end + 1) >= version {
            return;
        }
        self.later
            .retain(|(other, old)| *other < end || *old > version);
        let at = self.later.partition_point(|(other, _)| *other < end);
        self.later.insert(at, (end, version));
    }

    fn prune_before(&mut self, time: u128) {
        self.floor = self.oldest_allowed_at(time);
        self.later.retain(|(end, _)| *end >= time);
    }
}

impl StepResponse {
    /// Converts `answer`. Returns `None` if the outcome is unknown.
    pub(super) fn of(answer: &CallResponse, number: impl FnOnce(&str) -> u32) -> Option<Self> {
        match answer {
            CallResponse::Done => Some(Self::Done),
            CallResponse::Gone => Some(Self::Gone),
            CallResponse::Exists => Some(Self::Exists),
            CallResponse::ExistsOrCached => Some(Self::ExistsOrCached),
            CallResponse::Absent => Some(Self::Absent),
            CallResponse::Sum(sum) => Some(Self::Sum(number(sum))),
            CallResponse::Unknown => None,
        }
    }
}
