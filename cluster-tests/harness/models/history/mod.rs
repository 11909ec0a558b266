//! Records the requests and responses of clients, and checks whether a correct keystore could have produced them.
//!
//! Each key name is a register: a create or import sets it if it is unset, a delete clears it, and a read identifies
//! the key by the HMAC of a fixed message. The history of each name must be linearizable: each operation takes effect
//! at one instant between its request and its response. An operation without a definite response may take effect at any
//! later time, or never.
//!
//! The product relaxes this in two ways, documented in `src/docs/architecture.md`. A node that has not yet learned of a
//! deletion may still serve the key, but no node goes back to a state older than one it has reported. Absence is never
//! reported from memory: it must be true at that instant.
//!
//! A node that restarts on an empty or older disk has lost what it reported, so it may serve stale reads again like a
//! node that has reported nothing ([`History::record_disk_replacement`]). All other rules still apply.
//!
//! The invariants are: a name has one key, also over time (I1, I10); acknowledged changes persist (I2); no 404 for an
//! existing key (I3); one order explains all responses (I4); a retried create makes one key (I12).

mod model;
mod search;

use std::collections::BTreeMap;
use std::sync::Mutex;

use search::Failure;
use tokio::time::Instant;

/// An operation that a client requested.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Call {
    Create,
    Import,
    Delete,
    Read,
    /// A read after all faults have ended, on a node that has caught up. It must not be stale.
    LastRead,
}

/// The response that a client received.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum CallResponse {
    /// The create, import or delete took effect.
    Done,
    /// The key was deleted or didn't exist. Some keystores don't distinguish the two.
    Gone,
    /// The key already exists.
    Exists,
    /// The key exists, or another server deleted it while this server had it cached. A server without a cluster rejects
    /// a create in both cases, because its cache may hold the last copy of a key that the keystore has lost.
    ExistsOrCached,
    /// The key doesn't exist.
    Absent,
    /// The key exists and produces this HMAC.
    Sum(String),
    /// No response, or no definite one.
    Unknown,
}

/// Maximum number of nodes in a history.
pub(crate) const NODES_MAX: usize = 8;

/// A request and its response. Times are nanoseconds on a single clock.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    /// Node index, plus [`NODES_MAX`] for each time the node's disk was replaced.
    pub(crate) node: usize,
    pub(crate) call: Call,
    pub(crate) answer: CallResponse,
    pub(crate) start: u128,
    pub(crate) end: u128,
}

/// Collects events while clients run.
pub(crate) struct History {
    began: Instant,
    seen: Mutex<Observations>,
}

#[derive(Default)]
struct Observations {
    by_name: BTreeMap<String, Vec<Event>>,
    /// Responses that no keystore state can explain.
    impossible: Vec<String>,
    /// Node and time of each disk replacement.
    disks: Vec<(usize, u128)>,
    figures: OperationCounts,
}

/// Operation counts of a history.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct OperationCounts {
    pub(crate) names: usize,
    /// Number of changes with a definite response.
    pub(crate) changes: usize,
    /// Number of reads with a response.
    pub(crate) reads: usize,
    /// Number of changes with an unknown outcome.
    pub(crate) ambiguous: usize,
    /// Number of reads without a response.
    pub(crate) failed_reads: usize,
}

impl OperationCounts {
    pub(crate) fn add(&mut self, other: Self) {
        self.names += other.names;
        self.changes += other.changes;
        self.reads += other.reads;
        self.ambiguous += other.ambiguous;
        self.failed_reads += other.failed_reads;
    }
}

impl History {
    pub(crate) fn new() -> Self {
        Self {
            began: Instant::now(),
            seen: Mutex::default(),
        }
    }

    /// Records the outcome of a request that was sent at `asked`.
    pub(crate) fn record_response(
        &self,
        name: &str,
        node: usize,
        call: Call,
        asked: Instant,
        answer: CallResponse,
    ) {
        let event = Event {
            node,
            call,
            answer,
            start: (asked - self.began).as_nanos(),
            end: self.began.elapsed().as_nanos(),
        };

        let mut seen = self.seen.lock().expect("history");
        // A request that was sent before a disk replacement was served from the previous disk.
        let is_before = |(other, at): &&(usize, u128)| *other == node && *at <= event.start;
        let disks = seen.disks.iter().filter(is_before).count();
        let event = Event {
            node: node + disks * NODES_MAX,
            ..event
        };

        let is_read = matches!(call, Call::Read | Call::LastRead);
        let figures = &mut seen.figures;
        match (is_read, event.answer == CallResponse::Unknown) {
            (true, true) => figures.failed_reads += 1,
            (true, false) => figures.reads += 1,
            (false, true) => figures.ambiguous += 1,
            (false, false) => figures.changes += 1,
        }

        if !(is_read && event.answer == CallResponse::Unknown) {
            seen.by_name.entry(name.to_owned()).or_default().push(event);
        }
    }

    /// Records that the stopped `node` gets a different disk, which may lack what the node has reported so far.
    pub(crate) fn record_disk_replacement(&self, node: usize) {
        let now = self.began.elapsed().as_nanos();
        let mut seen = self.seen.lock().expect("history");
        seen.disks.push((node, now));
    }

    /// Records that the key `name` may have existed before this history began.
    pub(crate) fn record_possible_key(&self, name: &str) {
        let event = Event {
            node: 0,
            call: Call::Create,
            answer: CallResponse::Unknown,
            start: 0,
            end: 0,
        };
        let mut seen = self.seen.lock().expect("history");
        seen.by_name.entry(name.to_owned()).or_default().push(event);
    }

    /// Returns the HMAC of the first key that was read under `name`, if any.
    pub(crate) fn first_hmac(&self, name: &str) -> Option<CallResponse> {
        let seen = self.seen.lock().expect("history");
        let mut answers = seen.by_name.get(name)?.iter().map(|event| &event.answer);
        answers
            .find(|answer| matches!(answer, CallResponse::Sum(_)))
            .cloned()
    }

    /// Records a response that a correct node never gives.
    pub(crate) fn record_violation(&self, text: String) {
        self.seen.lock().expect("history").impossible.push(text);
    }

    /// Returns all key names that appear in the history.
    pub(crate) fn names(&self) -> Vec<String> {
        let seen = self.seen.lock().expect("history");
        seen.by_name.keys().cloned().collect()
    }

    pub(crate) fn operation_counts(&self) -> OperationCounts {
        let seen = self.seen.lock().expect("history");
        OperationCounts {
            names: seen.by_name.len(),
            ..seen.figures
        }
    }

    /// Panics if the history has violations, and prints the first five.
    #[track_caller]
    pub(crate) fn assert_no_violations(&self) {
        let violations = self.violations();
        let shown = violations[..violations.len().min(5)].join("\n");
        assert!(
            shown.is_empty(),
            "{} violations:\n{shown}",
            violations.len()
        );
    }

    /// Returns a description of each violation.
    fn violations(&self) -> Vec<String> {
        let seen = self.seen.lock().expect("history");
        let mut violations = seen.impossible.clone();
        for (name, events) in &seen.by_name {
            if let Err(problem) = check(events) {
                violations.push(format!("{name}: {problem}\n{}", format_events(events)));
            }
        }
        violations
    }
}

/// Checks the events of one key name.
pub(crate) fn check(events: &[Event]) -> Result<(), String> {
    check_undeleted_name(events)?;
    match search::linearize(events) {
        Ok(()) => Ok(()),
        Err(Failure::Contradiction(start)) => Err(format!(
            "I4: no order of the operations explains all answers; what was asked at {} ms, or \
             something at the same time, fits in none",
            start / 1_000_000
        )),
        Err(Failure::Undecided) => Err("too many orders to try: shorten the round".to_owned()),
    }
}

/// Checks the events of a key name that no client tried to delete. This is simpler than the full search and gives
/// clearer messages.
fn check_undeleted_name(events: &[Event]) -> Result<(), String> {
    if events.iter().any(|event| event.call == Call::Delete) {
        return Ok(());
    }

    let mut sums = events.iter().filter_map(|event| match &event.answer {
        CallResponse::Sum(sum) => Some(sum),
        _ => None,
    });
    if let Some(first) = sums.next()
        && let Some(other) = sums.find(|sum| *sum != first)
    {
        return Err(format!("I1: two keys, {first} and {other}"));
    }

    let there_since = |event: &&Event| match event.answer {
        CallResponse::Done
        | CallResponse::Exists
        | CallResponse::ExistsOrCached
        | CallResponse::Sum(_) => Some(event.end),
        CallResponse::Gone | CallResponse::Absent | CallResponse::Unknown => None,
    };
    let known = events.iter().filter_map(|event| there_since(&event)).min();
    let is_lost = |event: &&Event| {
        event.answer == CallResponse::Absent && known.is_some_and(|known| known < event.start)
    };
    match events.iter().find(is_lost) {
        Some(event) if event.call == Call::LastRead => {
            Err(format!("I2: lost, says node {}", event.node))
        }
        Some(event) => Err(format!("I3: node {} says that it is not there", event.node)),
        None => Ok(()),
    }
}

/// Formats `events` as one line each, in the order of their requests.
pub(crate) fn format_events(events: &[Event]) -> String {
    let mut sorted: Vec<&Event> = events.iter().collect();
    sorted.sort_by_key(|event| event.start);
    let line = |event: &&Event| {
        let Event {
            node, call, answer, ..
        } = event;
        let millis = |nanos: u128| nanos / 1_000_000;
        let (start, end) = (millis(event.start), millis(event.end));
        let (node, disk) = (node % NODES_MAX, node / NODES_MAX);
        let disk = match disk {
            0 => String::new(),
            number => format!(" (disk {})", number + 1),
        };
        format!("    {start:>7} to {end:>7} ms  node {node}{disk}  {call:?}: {answer:?}\n")
    };
    sorted.iter().map(line).collect()
}

#[cfg(test)]
mod tests;
