//! Computes the minimum interval before an early snapshot file.
//!
//! An early file is written between two regular files, to save a change. The interval, called the
//! pause, limits the cost of these files. It grows with the size of the state.

#[cfg(debug_assertions)]
use std::sync::OnceLock;
use std::time::Duration;

use keswick_state_machine::State;

/// Shortest time between a file and the next early file.
const PAUSE_MIN: Duration = Duration::from_secs(60);

/// Size of the state that causes one second of pause.
const BYTES_PER_SECOND: u64 = 1 << 20;

/// Replaces [`PAUSE_MIN`] in tests.
#[cfg(debug_assertions)]
static PAUSE_OVERRIDE: OnceLock<Duration> = OnceLock::new();

/// Overrides the shortest pause before an early file in this process, for tests. Only the first
/// call has an effect.
#[cfg(debug_assertions)]
pub fn override_early_pause_for_tests(pause: Duration) {
    let _ = PAUSE_OVERRIDE.set(pause);
}

fn shortest() -> Duration {
    #[cfg(debug_assertions)]
    if let Some(pause) = PAUSE_OVERRIDE.get() {
        return *pause;
    }
    PAUSE_MIN
}

/// Returns the longest time between two checks whether a file is due.
pub(super) fn check_interval_max() -> Duration {
    shortest() / 6
}

/// Returns the pause after a file of `state`.
pub(super) fn after(state: &State) -> Duration {
    shortest().max(for_size(state))
}

/// Returns how long a change may be missing from the newest file: the pause, and the time to
/// notice the change and to write and read the next file.
pub(super) fn lag_max(state: &State) -> Duration {
    3 * shortest() + for_size(state)
}

/// Returns the time without a confirmed copy after which a backup job is overdue.
pub(crate) fn job_silence_max() -> Duration {
    10 * shortest()
}

fn for_size(state: &State) -> Duration {
    Duration::from_secs(state.stored_size().bytes / BYTES_PER_SECOND)
}
