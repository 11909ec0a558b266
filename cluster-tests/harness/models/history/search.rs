//! Searches for an order of operations that explains all responses, using the algorithm of Wing and Gong (1993) with
//! the memoization of Lowe (2017).

use std::collections::{HashMap, HashSet};

use super::model::{State, Step, StepResponse};
use super::{Call, Event};

/// Maximum number of search states (`SearchState`) to try before giving up.
const SEARCH_STATES_MAX: usize = 3_000_000;

/// Why no order was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Failure {
    /// No order exists: every attempt gets stuck at or before the operation that started at this time.
    Contradiction(u128),
    /// The search gave up.
    Undecided,
}

/// The operations on one key name. Each list is sorted by start time.
struct Operations {
    definite: Vec<Step>,
    /// Start times of creates and imports with unknown outcome. They may take effect at any later time, or never.
    creates: Vec<u128>,
    /// Start times of deletes with unknown outcome.
    deletes: Vec<u128>,
}

/// A search state: the operations that have been ordered so far, and the resulting state of the key name.
#[derive(Clone, PartialEq, Eq, Hash)]
struct SearchState {
    /// Index before which all operations with a definite response have been ordered.
    first: usize,
    /// Bit mask of the operations from index `first` on that have also been ordered.
    window: u128,
    /// Number of creates (and, below, deletes) with unknown outcome that took effect. They differ only in their start
    /// time, so the search always uses the earliest.
    creates: usize,
    deletes: usize,
    state: State,
}

/// Checks that some order of `events` explains all responses.
pub(super) fn linearize(events: &[Event]) -> Result<(), Failure> {
    let operations = Operations::new(events);
    let nodes = events.iter().map(|event| event.node + 1).max();
    let mut open = vec![SearchState {
        first: 0,
        window: 0,
        creates: 0,
        deletes: 0,
        state: State::new(nodes.unwrap_or(0)),
    }];

    let mut seen = HashSet::new();
    let mut furthest = 0;
    while let Some(mut configuration) = open.pop() {
        furthest = furthest.max(configuration.first);
        let Some(next) = operations.definite.get(configuration.first) else {
            return Ok(());
        };

        configuration.state.prune_before(next.start);
        if !seen.insert(configuration.clone()) {
            continue;
        }
        if seen.len() > SEARCH_STATES_MAX {
            return Err(Failure::Undecided);
        }
        operations.extend(&configuration, &mut open)?;
    }

    Err(Failure::Contradiction(operations.definite[furthest].start))
}

impl Operations {
    fn new(events: &[Event]) -> Self {
        let mut numbers: HashMap<String, u32> = HashMap::new();
        let mut operations = Self {
            definite: Vec::new(),
            creates: Vec::new(),
            deletes: Vec::new(),
        };

        for event in events {
            let answer = StepResponse::of(&event.answer, |sum| {
                let next = u32::try_from(numbers.len()).expect("a number");
                *numbers.entry(sum.to_owned()).or_insert(next)
            });
            match (answer, event.call) {
                (Some(answer), call) => operations.definite.push(Step {
                    node: event.node,
                    call,
                    answer,
                    start: event.start,
                    end: event.end,
                }),
                (None, Call::Create | Call::Import) => operations.creates.push(event.start),
                (None, Call::Delete) => operations.deletes.push(event.start),
                (None, Call::Read | Call::LastRead) => {}
            }
        }

        operations.definite.sort_by_key(|step| step.start);
        operations.creates.sort_unstable();
        operations.deletes.sort_unstable();
        operations
    }

    /// Adds to `open` every search state that extends `from` by one operation.
    fn extend(&self, from: &SearchState, open: &mut Vec<SearchState>) -> Result<(), Failure> {
        let waiting = self
            .definite
            .iter()
            .enumerate()
            .skip(from.first)
            .filter(|(index, _)| !from.has(*index));
        // An operation can't be ordered before one that ended before it started.
        let limit = waiting
            .clone()
            .map(|(_, step)| step.end)
            .min()
            .unwrap_or(u128::MAX);
        open.extend(self.apply_next_ambiguous(from, limit));
        // Push the earliest operation last, so that it is tried first.
        let mut next = Vec::new();
        for (index, step) in waiting.take_while(|(_, step)| step.start <= limit) {
            for state in from.state.after(*step) {
                next.push(from.with(index, state)?);
            }
        }
        open.extend(next.into_iter().rev());
        Ok(())
    }

    /// Applies the next operation with unknown outcome, if one started by `limit`. Only operations that change the
    /// state need to be considered.
    fn apply_next_ambiguous(&self, from: &SearchState, limit: u128) -> Option<SearchState> {
        let (starts, used) = if from.state.is_set() {
            (&self.deletes, from.deletes)
        } else {
            (&self.creates, from.creates)
        };
        if starts.get(used).is_none_or(|start| *start > limit) {
            return None;
        }
        let mut next = from.clone();
        if from.state.is_set() {
            next.deletes += 1;
        } else {
            next.creates += 1;
        }
        next.state = from.state.after_change();
        Some(next)
    }
}

impl SearchState {
    fn has(&self, index: usize) -> bool {
        let bit = index - self.first;
        bit < 128 && self.window >> bit & 1 == 1
    }

    /// Returns this configuration extended by the operation `index`, which leads to `state`.
    fn with(&self, index: usize, state: State) -> Result<Self, Failure> {
        let bit = index - self.first;
        if bit >= 128 {
            return Err(Failure::Undecided);
        }
        let mut next = self.clone();
        next.window |= 1 << bit;
        next.state = state;
        while next.window & 1 == 1 {
            next.window >>= 1;
            next.first += 1;
        }
        Ok(next)
    }
}
