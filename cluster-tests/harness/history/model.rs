//! One name of a correct store, and what each node has told of it.

use super::{Answer, Call};

/// Keys that may lie behind one another under a name.
type Version = u16;

/// The history of a name so far, as one possible order of operations has it. Versions count its
/// changes: the name is set in odd versions.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct State {
    version: Version,
    /// The key of each odd version: its sum as a number, once somebody has read it.
    sums: Vec<Option<u32>>,
    /// By node.
    told: Vec<Told>,
}

/// What a node has told. From the end of an answer on it must not show anything older; before that it
/// may, for what it is about to tell may have happened elsewhere already.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct Told {
    /// Whatever is asked now, it shows this version or a later one.
    floor: Version,
    /// The same for what is asked after this time, by time. Both rise.
    later: Vec<(u128, Version)>,
}

/// An operation with what it was told, sums as numbers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Step {
    pub(super) node: usize,
    pub(super) call: Call,
    pub(super) answer: StepAnswer,
    pub(super) start: u128,
    pub(super) end: u128,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum StepAnswer {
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
            told: vec![Told::default(); nodes],
            ..Self::default()
        }
    }

    pub(super) fn is_set(&self) -> bool {
        self.version % 2 == 1
    }

    /// The states in which the name can be after a step with this answer; none if it cannot be given.
    pub(super) fn after(&self, step: Step) -> Vec<Self> {
        match (step.call, step.answer) {
            (Call::Create | Call::Import, StepAnswer::Done) if !self.is_set() => {
                vec![self.changed().told_by(step)]
            }
            (Call::Create | Call::Import, StepAnswer::Exists | StepAnswer::ExistsOrCached)
                if self.is_set() =>
            {
                vec![self.clone().told_by(step)]
            }
            // The node can have the deleted key in its cache only until it has reported the deletion.
            (Call::Create | Call::Import, StepAnswer::ExistsOrCached)
                if self.told[step.node].at(step.start) < self.version =>
            {
                vec![self.clone()]
            }
            (Call::Delete, StepAnswer::Done | StepAnswer::Gone) if self.is_set() => {
                vec![self.changed().told_by(step)]
            }
            (Call::Delete, StepAnswer::Gone) => vec![self.clone().told_by(step)],
            (Call::Delete | Call::Read | Call::LastRead, StepAnswer::Absent) if !self.is_set() => {
                vec![self.clone().told_by(step)]
            }
            (Call::Read, StepAnswer::Sum(sum)) => {
                self.showing(step, sum, self.told[step.node].at(step.start))
            }
            (Call::LastRead, StepAnswer::Sum(sum)) => self.showing(step, sum, self.version),
            _ => Vec::new(),
        }
    }

    /// The next version, as after a create or a delete that takes effect.
    pub(super) fn changed(&self) -> Self {
        let mut next = self.clone();
        next.version += 1;
        if next.is_set() {
            next.sums.push(None);
        }
        next
    }

    /// Nothing that is still to come was asked before `time`.
    pub(super) fn forget_before(&mut self, time: u128) {
        for told in &mut self.told {
            told.forget_before(time);
        }
    }

    fn told_by(mut self, step: Step) -> Self {
        self.told[step.node].add(step.end, self.version);
        self
    }

    /// The key with this sum is shown, of the version `oldest` or a later one. A key that nobody has
    /// read yet may be any that no other version has.
    fn showing(&self, step: Step, sum: u32, oldest: Version) -> Vec<Self> {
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

impl Told {
    /// The oldest version that may be shown when it is asked for at `time`.
    fn at(&self, time: u128) -> Version {
        let before = self.later.iter().take_while(|(end, _)| *end < time);
        before.last().map_or(self.floor, |(_, version)| *version)
    }

    fn add(&mut self, end: u128, version: Version) {
        // What was told before, and of something newer, says more.
        if self.at(end + 1) >= version {
            return;
        }
        self.later
            .retain(|(other, old)| *other < end || *old > version);
        let at = self.later.partition_point(|(other, _)| *other < end);
        self.later.insert(at, (end, version));
    }

    fn forget_before(&mut self, time: u128) {
        self.floor = self.at(time);
        self.later.retain(|(end, _)| *end >= time);
    }
}

impl StepAnswer {
    /// `None`: nobody knows.
    pub(super) fn of(answer: &Answer, number: impl FnOnce(&str) -> u32) -> Option<Self> {
        match answer {
            Answer::Done => Some(Self::Done),
            Answer::Gone => Some(Self::Gone),
            Answer::Exists => Some(Self::Exists),
            Answer::ExistsOrCached => Some(Self::ExistsOrCached),
            Answer::Absent => Some(Self::Absent),
            Answer::Sum(sum) => Some(Self::Sum(number(sum))),
            Answer::Unknown => None,
        }
    }
}
