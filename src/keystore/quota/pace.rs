//! Spaces out the calls of a migration after a keystore has responded with status 429, so that a
//! part of the quota is left for clients.
//!
//! Until the first 429, calls are not delayed, and only their rate is measured. The first 429 sets
//! the pace to half of that rate. Each later 429 halves the pace again, and a long time without one
//! raises it.
//!
//! After a *slow start*, calls are spaced out from the beginning, and the pace rises until the
//! first 429. A small migration then ends before it reaches the quota.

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

/// Time between two calls at the beginning of a slow start.
const SLOW_START_INTERVAL: Duration = Duration::from_millis(40);

/// Duration of the calls after which a slow start becomes a tenth faster.
const SLOW_START_STEP: Duration = Duration::from_secs(10);

/// The rate at which calls may start.
pub(super) struct Pace {
    /// Time between two requests. Zero until the first 429 or a slow start.
    interval: Duration,
    /// Earliest start of the next call.
    next_at: Instant,
    /// When `interval` was last changed, or the last measurement began.
    since: Instant,
    /// Number of requests in the calls that have succeeded since then.
    successes: u32,
    /// Whether a slow start has begun, and no 429 has ended it.
    is_rising: bool,
}

impl Default for Pace {
    fn default() -> Self {
        let now = Instant::now();
        Self {
            interval: Duration::ZERO,
            next_at: now,
            since: now,
            successes: 0,
            is_rising: false,
        }
    }
}

impl Pace {
    /// Begins a slow start, unless calls are spaced out already.
    pub(super) fn start_slowly(&mut self) {
        if self.interval.is_zero() {
            self.set_interval(SLOW_START_INTERVAL);
            self.is_rising = true;
        }
    }

    /// Reserves a turn for one call, and returns when that call may start.
    pub(super) fn reserve(&mut self) -> Instant {
        let elapsed = self.since.elapsed();
        if self.interval.is_zero() {
            // Measure again, so that the first 429 finds a recent rate.
            if elapsed >= MEASUREMENT_MAX {
                self.restart_measurement();
            }
        } else if elapsed >= RECOVERY_PERIOD {
            // The pace has not been lowered for a long time, so try a faster one.
            self.set_interval(self.interval * 3 / 4);
        }

        let start = self.next_at.max(Instant::now());
        self.next_at = start + self.interval;
        start
    }

    /// Records a successful call. A quota counts each of its `requests`, so each takes a turn.
    pub(super) fn record_success(&mut self, requests: u32) {
        self.successes = self.successes.saturating_add(requests);
        self.next_at += self.interval * (requests - 1);

        // Count calls instead of time, so that a pause doesn't raise the pace.
        if self.is_rising && self.interval * self.successes >= SLOW_START_STEP {
            self.set_interval(self.interval * 10 / 11);
        }
    }

    /// Halves the rate, because a call whose turn was reserved at `reserved_at` got a 429.
    pub(super) fn slow_down(&mut self, reserved_at: Instant) {
        if self.interval.is_zero() {
            // This is the first 429. Compute the average time between the successful calls so far,
            // and double it.
            let measured_interval =
                self.since.elapsed().max(MEASUREMENT_MIN) / self.successes.max(1);
            self.set_interval((2 * measured_interval).min(FIRST_INTERVAL_MAX));
            return;
        }

        // A 429 shows that the current rate is too high only if the call was made at that rate, and
        // the quota has been renewed since the last slowdown, which a successful call proves.
        let was_made_at_current_rate = reserved_at >= self.since;
        let was_quota_renewed = self.successes > 0;
        let ends_slow_start = std::mem::take(&mut self.is_rising);
        if ends_slow_start || (was_made_at_current_rate && was_quota_renewed) {
            self.set_interval((2 * self.interval).min(INTERVAL_MAX));
        }
    }

    /// Sets the time between two calls, and resets `since` and `successes`.
    fn set_interval(&mut self, interval: Duration) {
        self.interval = interval;
        self.restart_measurement();
    }

    fn restart_measurement(&mut self) {
        self.since = Instant::now();
        self.successes = 0;
    }
}
