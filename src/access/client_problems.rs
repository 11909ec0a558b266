//! Tracks the problems of clients, such as denied requests, for the error log, the metrics and a
//! diagnosis.
//!
//! A client has rights if it is an admin or has a policy. Any other client can use a new identity
//! for each request, and so fill a table of limited size. The two groups therefore have separate
//! tables, so that such a flood can't displace the entries of the clients that have rights.
//! Successful requests never get here.

mod log_limit;
mod recent;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use keswick_base::identity::Identity;
use keswick_wire::diagnosis::{ClientProblemKind, ClientProblemSummary};
use parking_lot::{Mutex, MutexGuard};

use self::log_limit::{LogDecision, LogLimiter};
use self::recent::RecentProblems;

/// Maximum number of entries in each table. A new entry replaces the least recently used one.
const ENTRIES_MAX: usize = 1000;

/// One request or connection with a problem.
#[derive(Clone, Copy)]
pub struct ClientProblem<'a> {
    /// Kind of the problem.
    pub kind: ClientProblemKind,
    /// Identity of the client. It is the unknown identity if the client has presented none, and may
    /// be one that the client has only claimed, without proof.
    pub identity: &'a Identity,
    /// Whether the client has proven an identity that is the admin or has a policy.
    pub has_rights: bool,
    /// IP address of the client, if known.
    pub ip: Option<IpAddr>,
    /// Text that is the same for repetitions of the problem, such as the path. Each topic is logged
    /// once an hour.
    pub topic: &'a str,
    /// Name of the affected key, if any.
    pub key: Option<&'a str>,
    /// The part of the affected key that is unusable.
    pub part: KeyPart,
    /// Description of the problem.
    pub message: &'a str,
}

/// The part of a key that has caused a client's problem.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyPart {
    /// The key as a whole.
    Whole,
    /// This version is missing or disabled.
    Version(u32),
    /// The problem concerns no key, or the key or version is not known.
    Unknown,
}

impl KeyPart {
    fn version(self) -> Option<u32> {
        match self {
            Self::Version(number) => Some(number),
            Self::Whole | Self::Unknown => None,
        }
    }
}

/// The problems of all clients of this server.
#[derive(Default)]
pub struct ClientProblems {
    with_rights: Mutex<Tables>,
    without_rights: Mutex<Tables>,
    /// Number of problems since the start, indexed by kind. `ClientProblemKind::Other` has no
    /// entry.
    totals: [AtomicU64; ClientProblemKind::ALL.len()],
}

#[derive(Default)]
struct Tables {
    /// Decides which problems get a line in the error log.
    log: LogLimiter,
    /// Counts the problems of the last hour, for a diagnosis.
    recent: RecentProblems,
}

impl ClientProblems {
    /// Records a problem, and returns whether the caller should log it. Each client may only cause
    /// a limited number of log lines an hour. When it reaches that limit, this function itself logs
    /// a warning.
    pub fn record(&self, problem: &ClientProblem<'_>, now: Instant) -> bool {
        let mut tables = self.tables(problem.has_rights);
        let recent_count = match self.totals.get(problem.kind as usize) {
            Some(total) => {
                total.fetch_add(1, Ordering::Relaxed);
                tables.recent.record(problem, now)
            }
            // Only the kind `Other` has no counter. It is not the client's fault, so it is not
            // counted, and the log limiter treats it as a first occurrence.
            None => 1,
        };
        let decision = tables.log.decide(problem, recent_count, now);
        drop(tables);

        if let LogDecision::FirstOverBudget { client, lines } = &decision {
            tracing::warn!(
                cause = problem.kind.as_str(),
                "{client} has reached its limit of {lines} log lines an hour for this cause; \
                 further ones are left out, and 'kes diagnose' counts them"
            );
        }

        decision == LogDecision::Log
    }

    /// Returns the most frequent problems of the last hour, and the number of entries that are left
    /// out.
    pub fn summaries(&self, now: Instant) -> (Vec<ClientProblemSummary>, usize) {
        let summarize = |has_rights| self.tables(has_rights).recent.summaries(now);
        let (known, known_left_out) = summarize(true);
        let (unknown, unknown_left_out) = summarize(false);
        ([known, unknown].concat(), known_left_out + unknown_left_out)
    }

    /// Returns the name of each kind of problem, and how often it has occurred since the start.
    pub fn totals(&self) -> Vec<(&'static str, u64)> {
        ClientProblemKind::ALL
            .iter()
            .zip(&self.totals)
            .map(|(kind, total)| (kind.as_str(), total.load(Ordering::Relaxed)))
            .collect()
    }

    fn tables(&self, has_rights: bool) -> MutexGuard<'_, Tables> {
        let tables = if has_rights {
            &self.with_rights
        } else {
            &self.without_rights
        };
        tables.lock()
    }
}

/// Returns the entry of `table` for `key`: the time of its last use, which the caller must update,
/// and its value. A missing entry is created, and replaces the least recently used one if the table
/// is full.
fn entry_of<K: Clone + Eq + Hash, V: Default>(
    table: &mut HashMap<K, (Instant, V)>,
    key: K,
    now: Instant,
) -> &mut (Instant, V) {
    if table.len() >= ENTRIES_MAX && !table.contains_key(&key) {
        let oldest = table.iter().min_by_key(|(_, (used_at, _))| *used_at);
        if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
            table.remove(&oldest);
        }
    }

    table.entry(key).or_insert_with(|| (now, V::default()))
}
