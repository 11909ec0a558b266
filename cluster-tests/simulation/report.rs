//! The result of a run, which the run's process prints as JSON before it exits.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::io::Write as _;

use serde::{Deserialize, Serialize};

use crate::invariants::Invariant;
use crate::trace;
use crate::world::c_library;
use crate::world::timeline::{self, Millis};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) simulated: Millis,
    /// Digest of the whole trace.
    pub(crate) digest: String,
    /// How often each kind of fault and response has occurred.
    pub(crate) counts: BTreeMap<String, u64>,
    pub(crate) violation: Option<Violation>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Violation {
    pub(crate) invariant: Invariant,
    pub(crate) details: String,
    pub(crate) last_events: Vec<String>,
}

thread_local! {
    static COUNTS: RefCell<BTreeMap<String, u64>> = RefCell::default();
}

/// Counts one occurrence of `what`, so that a reader can see what the runs have covered.
pub(crate) fn count(what: &str) {
    COUNTS.with_borrow_mut(|counts| *counts.entry(what.to_owned()).or_default() += 1);
}

/// Ends the run because `invariant` is violated.
pub(crate) fn fail(invariant: Invariant, details: impl fmt::Display) -> ! {
    finish(Some((invariant, details.to_string())))
}

/// Prints the report and exits the process.
pub(crate) fn finish(violation: Option<(Invariant, String)>) -> ! {
    let (digest, last_events) = trace::finish();
    let report = Report {
        simulated: timeline::now(),
        digest,
        counts: COUNTS.take(),
        violation: violation.map(|(invariant, details)| Violation {
            invariant,
            details,
            last_events,
        }),
    };
    let report = serde_json::to_string(&report).expect("JSON");
    // Ignore the error: the search that started this run was interrupted.
    let _ = writeln!(std::io::stdout(), "{report}");
    // Skip the destructors, because the run may end in the middle of a step.
    c_library::exit_at_once()
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "last events, with their time in seconds:\n{}",
            self.last_events.join("\n")
        )?;
        write!(f, "violated: {:?}: {}", self.invariant, self.details)
    }
}
