//! Summarizes the recent problems of each client, whether or not they were logged.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use keswick_base::clock::Timestamp;
use keswick_base::text::printable::truncate;
use keswick_base::text::redaction::{redact_keys, redact_name};
use keswick_wire::diagnosis::{ClientProblemKind, ClientProblemSummary};

use super::{ClientProblem, KeyPart, entry_of};

/// Time without a repetition after which a problem is dropped.
const RETENTION: Duration = Duration::from_secs(60 * 60);

/// Maximum number of clients that are reported for each kind of problem.
pub(super) const CLIENTS_PER_KIND_MAX: usize = 10;

/// Maximum number of key names in a summary.
const KEYS_MAX: usize = 5;

/// Maximum length of a key name in a summary. Only an invalid name is longer.
const KEY_BYTES_MAX: usize = 256;

/// Maximum length of the message in a summary.
const MESSAGE_BYTES_MAX: usize = 512;

/// A summary for each client and kind of problem, with the time of the latest problem.
#[derive(Default)]
pub(super) struct RecentProblems(HashMap<Group, (Instant, ClientProblemSummary)>);

/// What the problems in one summary have in common.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Group {
    /// Identity of the client, or else its IP address. Empty if both are unknown.
    client: String,
    kind: ClientProblemKind,
    /// Whether the problems are about a missing or disabled version of a key. They get their own
    /// summary, because a summary describes only its latest problem, so other problems would hide
    /// them.
    is_about_version: bool,
}

impl RecentProblems {
    /// Counts `problem`, and returns how often its client has recently had a problem of this kind.
    pub(super) fn record(&mut self, problem: &ClientProblem<'_>, now: Instant) -> u64 {
        let ip = problem.ip.map(|ip| ip.to_string()).unwrap_or_default();
        let client = if problem.identity.is_unknown() {
            ip.clone()
        } else {
            problem.identity.to_string()
        };
        let group = Group {
            client,
            kind: problem.kind,
            is_about_version: problem.part.version().is_some(),
        };

        let (latest, summary) = entry_of(&mut self.0, group, now);
        if now.duration_since(*latest) >= RETENTION {
            *summary = ClientProblemSummary::default();
        }
        *latest = now;

        // An invalid name can be any text, even a key that the client has put in the wrong place.
        let key = problem
            .key
            .map(|name| truncate(&redact_name(name), KEY_BYTES_MAX).to_owned());

        // Only the count and the key names accumulate. The other fields describe the latest
        // problem.
        summary.count += 1;
        summary.ip = ip;
        summary.occurred_at = Some(Timestamp::now());
        summary.version = problem.part.version();
        summary.whole_key = match problem.part {
            KeyPart::Whole => key.clone(),
            KeyPart::Version(_) | KeyPart::Unknown => None,
        };
        truncate(problem.message, MESSAGE_BYTES_MAX).clone_into(&mut summary.message);
        if summary.keys.len() < KEYS_MAX {
            summary.keys.extend(key);
        }

        summary.count
    }

    /// Returns the summaries of the most active clients, and the number of summaries that are left
    /// out.
    pub(super) fn summaries(&self, now: Instant) -> (Vec<ClientProblemSummary>, usize) {
        let age = |latest: &Instant| now.duration_since(*latest).as_secs();
        let mut recent = self
            .0
            .iter()
            .filter(|(_, (latest, _))| age(latest) < RETENTION.as_secs())
            .collect::<Vec<_>>();

        // Within each kind, put the latest problems first, so that a flood that has ended doesn't
        // hide a current problem. Among those of the same age in minutes, the most frequent one
        // comes first.
        recent.sort_by_key(|(group, (latest, summary))| {
            (group.kind, age(latest) / 60, Reverse(summary.count))
        });

        let reported = recent
            .chunk_by(|(previous, _), (next, _)| previous.kind == next.kind)
            .flat_map(|entries| entries.iter().take(CLIENTS_PER_KIND_MAX))
            // `redact_keys` hides API keys and similar credentials in the message.
            .map(|(group, (latest, summary))| ClientProblemSummary {
                kind: group.kind,
                client: group.client.clone(),
                age: age(latest),
                message: redact_keys(&summary.message).into_owned(),
                ..summary.clone()
            })
            .collect::<Vec<_>>();

        let left_out = recent.len() - reported.len();
        (reported, left_out)
    }
}
