//! Schedules retries for background work after a keystore or cluster failure.

use std::time::Duration;

use keswick_base::limits::CLAIMS_INTERVAL;
use keswick_base::tasks::backoff::next_pause;
use tokio::time::Instant;

/// Pause after the first failure, and the shortest one after any failure. It equals the interval at
/// which background tasks look for work.
const PAUSE_MIN: Duration = CLAIMS_INTERVAL;

/// Retry schedule with exponential backoff for one piece of work.
pub struct RetrySchedule {
    pause: Duration,
    pause_max: Duration,
    next_at: Instant,
}

impl RetrySchedule {
    /// Creates a schedule whose first attempt is due at `first_at`. The pause after a failure
    /// grows from [`PAUSE_MIN`] up to `pause_max`.
    pub fn new(first_at: Instant, pause_max: Duration) -> Self {
        Self {
            pause: Duration::ZERO,
            pause_max,
            next_at: first_at,
        }
    }

    /// Returns whether the next attempt may start.
    pub fn is_due(&self) -> bool {
        Instant::now() >= self.next_at
    }

    /// Records a failed attempt and doubles the backoff.
    pub fn record_failure(&mut self) {
        self.postpone(next_pause(self.pause, self.pause_max).max(PAUSE_MIN));
    }

    /// Delays the next attempt by `pause`. Used when there is no work to do yet.
    pub fn postpone(&mut self, pause: Duration) {
        self.pause = pause;
        self.next_at = Instant::now() + pause;
    }

    /// Records that the work is complete and resets the backoff.
    pub fn record_success(&mut self) {
        self.postpone(Duration::ZERO);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_backoff_doubles_up_to_its_maximum_and_resets_on_success() {
        let pause_max = PAUSE_MIN * 5;
        let mut schedule = RetrySchedule::new(Instant::now(), pause_max);
        for factor in [1, 2, 4, 5, 5] {
            assert!(schedule.is_due());
            schedule.record_failure();
            let pause = PAUSE_MIN * factor;
            tokio::time::advance(pause - Duration::from_millis(1)).await;
            assert!(!schedule.is_due(), "{pause:?}");
            tokio::time::advance(Duration::from_millis(1)).await;
        }

        // A success ends the pause, and the next failure starts with the shortest one again.
        schedule.record_failure();
        schedule.record_success();
        assert!(schedule.is_due());
        schedule.record_failure();
        tokio::time::advance(PAUSE_MIN).await;
        assert!(schedule.is_due());
    }
}
