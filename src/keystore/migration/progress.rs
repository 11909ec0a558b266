//! Progress of copying keys during a migration.
//!
//! The copying task records the counts of its [copy rounds](crate::migration::live) here, and
//! status requests read them.

use keswick_state_machine::RequestId;
use keswick_wire::migration::SkippedEntries;
use parking_lot::{Mutex, MutexGuard};

use super::conflict::ReconcileOutcome;
use crate::quota::QuotaWaiter;

/// Maximum number of conflicting keys that a migration reports by name.
const REPORTED_CONFLICTS_MAX: usize = 100;

/// This node's progress in copying keys, shared between the copying task and status requests.
#[derive(Default)]
pub struct CopyProgress {
    state: Mutex<CopyState>,
    waiter: QuotaWaiter,
}

/// Progress of the current or last round of copying keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CopyState {
    /// ID of the migration that this progress belongs to, or `None` if there is nothing to report.
    /// In a cluster, this is the request ID of the proposal that started the migration.
    id: Option<RequestId>,
    /// Number of key names seen in this round.
    pub seen: u64,
    /// Number of keys that had to be copied in this round.
    pub copied: u64,
    /// Entries that this round has left out.
    pub skipped: SkippedEntries,
    /// Names of keys that can't be copied or didn't come from the old keystore. Truncated if there
    /// are many.
    pub conflicts: Vec<String>,
    /// Reason why the last copying round didn't finish. Empty if it finished.
    pub problem: String,
}

impl CopyProgress {
    /// Returns the current progress, or `None` if there is nothing to report.
    pub fn get(&self) -> Option<CopyState> {
        let state = self.state.lock().clone();
        state.id.is_some().then_some(state)
    }

    /// Resets the progress for a new copying round of the migration `id`. The previous round's
    /// error message is kept if it belongs to the same migration.
    pub fn begin(&self, id: RequestId) {
        let mut state = self.state.lock();
        let problem = if state.id == Some(id) {
            std::mem::take(&mut state.problem)
        } else {
            String::new()
        };
        *state = CopyState {
            id: Some(id),
            problem,
            ..CopyState::default()
        };
    }

    /// Resets the progress when this node stops copying keys. `current` is the ID of the migration
    /// that is still in progress, or `None` if there is no migration.
    ///
    /// If this node has copied for `current`, [`Self::get`] keeps reporting the skipped entries.
    pub fn end(&self, current: Option<RequestId>) {
        let mut state = self.state.lock();
        let previous = std::mem::take(&mut *state);
        if previous.id == current {
            state.id = current;
            state.skipped = previous.skipped;
        }
    }

    /// Returns the waiter for all keystore calls of the migration. It remembers the rate that the
    /// keystore's quota allows.
    pub fn waiter(&self) -> &QuotaWaiter {
        &self.waiter
    }

    /// Records the `outcome` of comparing the key `name`.
    pub(super) fn count(&self, name: &str, outcome: ReconcileOutcome) {
        let mut state = self.state.lock();
        state.seen += 1;
        state.copied += u64::from(outcome == ReconcileOutcome::Copied);
        if let ReconcileOutcome::Skipped(reason) = outcome {
            state.skipped.add(name, reason);
        }
    }

    /// Counts the key `name` as seen, and records that it can't be copied. Returns false if the
    /// name is left out, because the list of reported names is full.
    pub(crate) fn record_failed_key(&self, name: &str) -> bool {
        let mut state = self.state.lock();
        state.seen += 1;

        let has_room = state.conflicts.len() < REPORTED_CONFLICTS_MAX;
        if has_room {
            state.conflicts.push(name.to_owned());
        }
        has_room
    }

    /// Records why a copying round didn't finish. An empty string clears the problem.
    pub fn record_problem(&self, problem: String) {
        self.state.lock().problem = problem;
    }

    pub(super) fn state(&self) -> MutexGuard<'_, CopyState> {
        self.state.lock()
    }
}
