//! Computes the minimum interval before an early snapshot file.
//!
//! An early file is written between two regular files, to save new keys or changes of access. The
//! interval, called the pause, limits the cost of these files. It grows with the time that the
//! previous file took to write.

#[cfg(debug_assertions)]
use std::sync::OnceLock;
use std::time::Duration;

/// Shortest time between a file and the next early file.
const PAUSE_MIN: Duration = Duration::from_secs(60);

/// Ratio of the pause to the time that the previous file took.
const PAUSE_PER_WORK: u32 = 20;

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

/// Returns the pause after a file that took the time `work` to write and verify.
pub(super) fn after(work: Duration) -> Duration {
    shortest().max(work * PAUSE_PER_WORK)
}

/// Returns how long a change may be missing from the newest file: the pause, and the time to
/// notice the change and to write and read the next file.
pub(super) fn lag_max(work: Duration) -> Duration {
    after(work) + (2 * shortest()).max(4 * work)
}
