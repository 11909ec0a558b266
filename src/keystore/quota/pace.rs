//! Spaces out the calls of a migration after a keystore has responded with status 429, so that a
//! part of the quota is left for clients.

use std::time::Duration;

use tokio::time::Instant;

/// Longest time between two calls after the first 429. Concurrent calls may use up a quota before
/// any of them has succeeded, so the measured rate can be far too low.
const FIRST_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// Longest time between two calls.
const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Shortest and longest time over which the rate of successful calls is measured.
const MEASUREMENT_MIN: Duration = Duration::from_secs(1);
const MEASUREMENT_MAX: Duration = Duration::from_secs(60);

/// Time without a 429 after which calls become a third faster. It is long, because a service may
/// block all requests for a while after each 429.
const RECOVERY_PERIOD: Duration = Duration::from_secs(5 * 60);

/// The rate at which calls may start.
pub(super) struct Pace {
    /// Time between the starts of two calls. Zero until the first 429.
    interval: Duration,
    /// Earliest start of the next call.
    next_at: Instant,
    /// When `interval` was last changed, or the last measurement began.
    since: Instant,
    /// Number of calls that have succeeded since then.
    successes: u32,
}

impl Default for Pace {
    fn default() -> Self {
        let now = Instant::now();
        Self {
            interval: Duration::ZERO,
            next_at: now,
            since: now,
            successes: 0,
        }
    }
}

impl Pace {
    /// Reserves a turn for one call, and returns when that call may start.
    pub(super) fn reserve(&mut self) -> Instant {
        let period = if self.interval.is_zero() {
            MEASUREMENT_MAX
        } else {
            RECOVERY_PERIOD
        };
        // Speed up after a period without a 429. A zero interval only restarts the measurement.
        if self.since.elapsed() >= period {
            self.set_interval(self.interval * 3 / 4);
        }

        let start = self.next_at.max(Instant::now());
        self.next_at = start + self.interval;
        start
    }

    pub(super) fn record_success(&mut self) {
        self.successes = self.successes.saturating_add(1);
    }

    /// Halves the rate, because a call whose turn was reserved at `reserved_at` got a 429.
    pub(super) fn slow_down(&mut self, reserved_at: Instant) {
        if self.interval.is_zero() {
            let measured_interval =
                self.since.elapsed().max(MEASUREMENT_MIN) / self.successes.max(1);
            self.set_interval((2 * measured_interval).min(FIRST_INTERVAL_MAX));
            return;
        }

        // Ignore a call that was made at the former rate, or before the quota was renewed.
        if reserved_at >= self.since && self.successes > 0 {
            self.set_interval((2 * self.interval).min(INTERVAL_MAX));
        }
    }

    fn set_interval(&mut self, interval: Duration) {
        self.interval = interval;
        self.since = Instant::now();
        self.successes = 0;
    }
}
