//! Polling with timeouts. This is the only test module that may sleep, which `scripts/tidy`
//! enforces.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// Timeout for events that must eventually happen.
///
/// It is generous because machines can be busy, and a passing test never waits that long. Use a
/// shorter timeout only where the duration distinguishes two outcomes.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Polls `probe` until it returns a value. Panics with `what` after `limit`.
#[track_caller]
pub fn wait_for<T>(what: &str, limit: Duration, probe: impl FnMut() -> Option<T>) -> T {
    match poll(limit, probe) {
        Some(value) => value,
        None => panic!("waited {limit:?} in vain for: {what}"),
    }
}

/// Polls `probe` until it returns a value. Returns `None` after `limit`.
pub fn poll<T>(limit: Duration, mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + limit;
    loop {
        let probe_start = Instant::now();
        if let Some(value) = probe() {
            return Some(value);
        }
        if Instant::now() >= deadline {
            return None;
        }

        // Sleep for as long as the probe took. An expensive probe, such as one that starts a
        // process, would otherwise take the processor away from the server that it waits for.
        std::thread::sleep(probe_start.elapsed().clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Time limit and pause of a polling loop in async code, where [`wait_for`] would block the
/// runtime.
///
/// The loop calls [`Wait::retry`] after each failed attempt. Loops that use the same `Wait` share
/// its time limit.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Wait {
    start: Instant,
    limit: Duration,
    pause: Duration,
}

impl Wait {
    /// Starts a wait that times out after `limit`, with 50 ms between attempts.
    pub fn up_to(limit: Duration) -> Self {
        Self {
            start: Instant::now(),
            limit,
            pause: Duration::from_millis(50),
        }
    }

    /// Sets the pause between attempts.
    pub fn every(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    /// Pauses before the next attempt. Panics with `problem`, the result of the last attempt, after
    /// the time limit.
    #[track_caller]
    pub fn retry(&self, problem: impl Display) -> tokio::time::Sleep {
        self.assert_time_left(problem);
        self.pause()
    }

    /// Panics with `problem` after the time limit. Doesn't pause, so a loop that generates load
    /// keeps its speed.
    #[track_caller]
    pub fn assert_time_left(&self, problem: impl Display) {
        let limit = self.limit;
        assert!(!self.is_over(), "timed out after {limit:?}: {problem}");
    }

    /// Returns whether the time limit has passed, for loops that handle a timeout without a panic.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.start.elapsed() >= self.limit
    }

    /// Pauses before the next attempt, without checking the time limit.
    pub fn pause(&self) -> tokio::time::Sleep {
        tokio::time::sleep(self.pause)
    }
}

/// Sleeps for `pause` between two steps of a deliberately paced load.
pub async fn pace(pause: Duration) {
    tokio::time::sleep(pause).await;
}

/// Sleeps until `moment`, for example to simulate network delay.
pub async fn until(moment: tokio::time::Instant) {
    tokio::time::sleep_until(moment).await;
}
