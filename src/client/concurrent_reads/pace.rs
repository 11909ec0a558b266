//! Decides when the next of many read requests may start.

use std::time::Duration;

use tokio::time::Instant;

/// Shortest time between two requests directly after an overload.
const SLOWED_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// Longest time between two requests.
const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Time in which further overload responses count as the same overload.
const OVERLOAD_PERIOD: Duration = Duration::from_secs(1);

/// Factor by which each success shortens the interval. 23 successes double the rate.
const QUICK_RECOVERY: f64 = 0.97;

/// Factor that applies instead after a keystore's quota was used up. 700 successes double the rate,
/// so that the quota is rarely used up again.
const SLOW_RECOVERY: f64 = 0.999;

/// The rate at which requests start. An overload halves it, and successes raise it again.
pub(super) struct Pace {
    /// Time between the starts of two requests.
    interval: Duration,
    /// Lower bound of `interval`. It is zero unless the requests reach an external keystore.
    interval_min: Duration,
    /// When the last request started, or `None` before the first one.
    started_at: Option<Instant>,
    /// When the rate was last halved, or `None` if there was no overload.
    slowed_at: Option<Instant>,
}

impl Pace {
    /// Returns a pace that delays no request until there is an overload.
    pub(super) fn unlimited() -> Self {
        Self {
            interval: Duration::ZERO,
            interval_min: Duration::ZERO,
            started_at: None,
            slowed_at: None,
        }
    }

    /// Returns a pace that rises to `rate` requests a second. It starts at a third of that, so that
    /// it exceeds a lower quota only by a little.
    pub(super) fn limited_to(rate: u32) -> Self {
        let interval_min = Duration::from_secs(1) / rate.max(1);
        Self {
            interval: (interval_min * 3).min(INTERVAL_MAX),
            interval_min,
            ..Self::unlimited()
        }
    }

    pub(super) fn is_limited(&self) -> bool {
        !self.interval_min.is_zero()
    }

    /// Records the start of a request.
    ///
    /// # Errors
    ///
    /// The time to try again, if it is too early.
    pub(super) fn try_start(&mut self) -> Result<(), Instant> {
        let now = Instant::now();
        match self.started_at.map(|last| last + self.interval) {
            Some(due) if due > now => Err(due),
            _ => {
                self.started_at = Some(now);
                Ok(())
            }
        }
    }

    pub(super) fn record_success(&mut self) {
        let factor = if self.is_limited() && self.slowed_at.is_some() {
            SLOW_RECOVERY
        } else {
            QUICK_RECOVERY
        };
        self.interval = self.interval.mul_f64(factor).max(self.interval_min);
    }

    /// Halves the rate, unless it was just halved.
    pub(super) fn record_overload(&mut self) {
        if self
            .slowed_at
            .is_none_or(|at| at.elapsed() >= OVERLOAD_PERIOD)
        {
            self.interval = (self.interval * 2).clamp(SLOWED_INTERVAL_MIN, INTERVAL_MAX);
            self.slowed_at = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many successful requests start within `seconds`.
    async fn requests_within(pace: &mut Pace, seconds: u64) -> u32 {
        let end = Instant::now() + Duration::from_secs(seconds);
        let mut count = 0;
        while Instant::now() < end {
            match pace.try_start() {
                Ok(()) => {
                    pace.record_success();
                    count += 1;
                }
                Err(due) => tokio::time::sleep_until(due).await,
            }
        }
        count
    }

    #[tokio::test(start_paused = true)]
    async fn a_limited_pace_rises_to_its_rate_and_stays_low_after_an_overload() {
        let mut pace = Pace::limited_to(25);
        assert!(requests_within(&mut pace, 1).await <= 11);
        requests_within(&mut pace, 3).await;
        assert!((240..=251).contains(&requests_within(&mut pace, 10).await));

        // Concurrent requests report the same overload.
        pace.record_overload();
        pace.record_overload();
        assert!((120..=140).contains(&requests_within(&mut pace, 10).await));
    }

    #[tokio::test(start_paused = true)]
    async fn an_unlimited_pace_waits_only_for_a_while_after_an_overload() {
        let mut pace = Pace::unlimited();
        assert!((0..1000).all(|_| pace.try_start().is_ok()));

        pace.record_overload();
        assert_eq!(pace.try_start(), Err(Instant::now() + SLOWED_INTERVAL_MIN));

        (0..500).for_each(|_| pace.record_success());
        assert!(pace.interval < Duration::from_micros(1));
    }
}
