//! What clients asked and were told, and whether a correct store can have told it.
//!
//! A name is a register: a create or an import sets it if it is not set, a delete clears it, a read
//! shows which key it holds by the HMAC of a fixed message. The history of each name must be
//! linearizable, that is: each operation takes effect at one moment between question and answer. What
//! had no definite answer may have taken effect at any later moment, or never.
//!
//! Two freedoms are the product's own, and written down in `src/docs/architecture.md`. A key that is
//! *there* may be served by a node that has not heard of its deletion yet; but no node goes back to
//! before what it has told already. Absence is never told from memory: it must hold at that moment.
//!
//! A node that is started on another disk, empty or older, has forgotten what it told: it may be late
//! again, as a node that told nothing yet ([`History::forget`]). All else holds as before.
//!
//! So the invariants are: one name, one key, also over time (I1, I10); what was acknowledged stays
//! (I2); no 404 for what is there (I3); one order that explains all answers (I4); a repeated create
//! makes one key (I12).

mod model;
mod search;

use std::collections::BTreeMap;
use std::sync::Mutex;

use search::Failure;
use tokio::time::Instant;

/// What a client asked.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Call {
    Create,
    Import,
    Delete,
    Read,
    /// A read after all faults, on a node that has heard of everything: it shows the present.
    LastRead,
}

/// What it was told.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Answer {
    /// The create, import or delete took effect.
    Done,
    /// The delete took effect, or there was nothing to delete: some stores do not tell.
    Gone,
    /// There is such a key already.
    Exists,
    /// The key exists, or another server deleted it while this server had it in its cache. A server outside of a cluster
    /// rejects a create in both cases, because its cache may hold the last copy of a key that the keystore has lost.
    ExistsOrCached,
    /// There is no such key.
    Absent,
    /// There is a key; it gives this HMAC.
    Sum(String),
    /// Nothing, or nothing definite.
    Unknown,
}

/// Nodes that are asked, at most.
const PLACES: usize = 8;

/// One question and its answer. Times are of one clock, in nanoseconds.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    /// With [`PLACES`] more for each other disk that it was given.
    pub(crate) node: usize,
    pub(crate) call: Call,
    pub(crate) answer: Answer,
    pub(crate) start: u128,
    pub(crate) end: u128,
}

/// Collects events while clients run.
pub(crate) struct History {
    began: Instant,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    by_name: BTreeMap<String, Vec<Event>>,
    /// Answers that no state of a store explains.
    impossible: Vec<String>,
    /// Which node was given another disk, and when.
    disks: Vec<(usize, u128)>,
    figures: Figures,
}

/// How much was done.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Figures {
    pub(crate) names: usize,
    /// Changes that were answered for certain.
    pub(crate) changes: usize,
    /// Reads that were answered.
    pub(crate) reads: usize,
    /// Changes of which nobody knows whether they took effect.
    pub(crate) ambiguous: usize,
    /// Reads without an answer.
    pub(crate) failed_reads: usize,
}

impl Figures {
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

    /// Notes what came of a question that was asked at `asked`.
    pub(crate) fn note(&self, name: &str, node: usize, call: Call, asked: Instant, answer: Answer) {
        let event = Event {
            node,
            call,
            answer,
            start: (asked - self.began).as_nanos(),
            end: self.began.elapsed().as_nanos(),
        };
        let mut seen = self.seen.lock().expect("history");
        // Who was asked before answered from the disk before.
        let is_before = |(other, at): &&(usize, u128)| *other == node && *at <= event.start;
        let disks = seen.disks.iter().filter(is_before).count();
        let event = Event {
            node: node + disks * PLACES,
            ..event
        };
        let is_read = matches!(call, Call::Read | Call::LastRead);
        let figures = &mut seen.figures;
        match (is_read, event.answer == Answer::Unknown) {
            (true, true) => figures.failed_reads += 1,
            (true, false) => figures.reads += 1,
            (false, true) => figures.ambiguous += 1,
            (false, false) => figures.changes += 1,
        }
        if !(is_read && event.answer == Answer::Unknown) {
            seen.by_name.entry(name.to_owned()).or_default().push(event);
        }
    }

    /// Notes that `node`, which is down, is given a disk on which it did not tell what it told.
    pub(crate) fn forget(&self, node: usize) {
        let now = self.began.elapsed().as_nanos();
        let mut seen = self.seen.lock().expect("history");
        seen.disks.push((node, now));
    }

    /// Notes that there may be a key `name`, or not: from a time of which this history does not tell.
    pub(crate) fn may_have(&self, name: &str) {
        let event = Event {
            node: 0,
            call: Call::Create,
            answer: Answer::Unknown,
            start: 0,
            end: 0,
        };
        let mut seen = self.seen.lock().expect("history");
        seen.by_name.entry(name.to_owned()).or_default().push(event);
    }

    /// The HMAC of the first key that was read under a name.
    pub(crate) fn first_sum(&self, name: &str) -> Option<Answer> {
        let seen = self.seen.lock().expect("history");
        let mut answers = seen.by_name.get(name)?.iter().map(|event| &event.answer);
        answers
            .find(|answer| matches!(answer, Answer::Sum(_)))
            .cloned()
    }

    /// Notes an answer that must never be given.
    pub(crate) fn impossible(&self, text: String) {
        self.seen.lock().expect("history").impossible.push(text);
    }

    /// Names that somebody asked for.
    pub(crate) fn names(&self) -> Vec<String> {
        let seen = self.seen.lock().expect("history");
        seen.by_name.keys().cloned().collect()
    }

    pub(crate) fn figures(&self) -> Figures {
        let seen = self.seen.lock().expect("history");
        Figures {
            names: seen.by_name.len(),
            ..seen.figures
        }
    }

    /// Panics if there is a violation, and shows some.
    #[track_caller]
    pub(crate) fn assert_sound(&self) {
        let violations = self.violations();
        let shown = violations[..violations.len().min(5)].join("\n");
        assert!(
            shown.is_empty(),
            "{} violations:\n{shown}",
            violations.len()
        );
    }

    /// All violations, for people.
    fn violations(&self) -> Vec<String> {
        let seen = self.seen.lock().expect("history");
        let mut violations = seen.impossible.clone();
        for (name, events) in &seen.by_name {
            if let Err(problem) = check(events) {
                violations.push(format!("{name}: {problem}\n{}", table(events)));
            }
        }
        violations
    }
}

/// Checks the events of one name.
pub(crate) fn check(events: &[Event]) -> Result<(), String> {
    obvious(events)?;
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

/// What needs no search, for a clear word about it: names that nobody tried to delete.
fn obvious(events: &[Event]) -> Result<(), String> {
    if events.iter().any(|event| event.call == Call::Delete) {
        return Ok(());
    }
    let mut sums = events.iter().filter_map(|event| match &event.answer {
        Answer::Sum(sum) => Some(sum),
        _ => None,
    });
    if let Some(first) = sums.next()
        && let Some(other) = sums.find(|sum| *sum != first)
    {
        return Err(format!("I1: two keys, {first} and {other}"));
    }
    let there_since = |event: &&Event| match event.answer {
        Answer::Done | Answer::Exists | Answer::ExistsOrCached | Answer::Sum(_) => Some(event.end),
        Answer::Gone | Answer::Absent | Answer::Unknown => None,
    };
    let known = events.iter().filter_map(|event| there_since(&event)).min();
    let is_lost = |event: &&Event| {
        event.answer == Answer::Absent && known.is_some_and(|known| known < event.start)
    };
    match events.iter().find(is_lost) {
        Some(event) if event.call == Call::LastRead => {
            Err(format!("I2: lost, says node {}", event.node))
        }
        Some(event) => Err(format!("I3: node {} says that it is not there", event.node)),
        None => Ok(()),
    }
}

fn table(events: &[Event]) -> String {
    let mut sorted: Vec<&Event> = events.iter().collect();
    sorted.sort_by_key(|event| event.start);
    let line = |event: &&Event| {
        let Event {
            node, call, answer, ..
        } = event;
        let millis = |nanos: u128| nanos / 1_000_000;
        let (start, end) = (millis(event.start), millis(event.end));
        let (node, disk) = (node % PLACES, node / PLACES);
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
