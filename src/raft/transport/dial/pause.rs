//! Backoff for dialing a node. The first attempt is immediate, and then the delay doubles until a
//! connection has lasted for a while. This avoids a busy loop if a node accepts connections and
//! closes them immediately.

use keswick_base::tasks::backoff::exponential_backoff;
use tokio::time::Instant;

use crate::limits::{CLUSTER_REDIAL_PAUSE_MAX, CLUSTER_REDIAL_PAUSE_MIN};

/// Backoff state for dialing one node.
#[derive(Default)]
pub(super) struct DialBackoff {
    /// Number of consecutive attempts that failed or whose connection closed quickly.
    attempts: u32,
    /// When the last attempt succeeded, if it did.
    opened_at: Option<Instant>,
}

impl DialBackoff {
    /// Counts a new attempt, and returns when it may start.
    pub(super) fn next(&mut self, now: Instant) -> Instant {
        let opened_at = self.opened_at.take();
        let has_connection_lasted =
            opened_at.is_some_and(|opened_at| now - opened_at > CLUSTER_REDIAL_PAUSE_MAX);
        if has_connection_lasted {
            self.attempts = 0;
        }

        let earlier_attempts = self.attempts;
        self.attempts = self.attempts.saturating_add(1);
        if earlier_attempts == 0 {
            return now;
        }

        let doublings = earlier_attempts - 1;
        now + exponential_backoff(
            CLUSTER_REDIAL_PAUSE_MIN,
            doublings,
            CLUSTER_REDIAL_PAUSE_MAX,
        )
    }

    /// Records that the current attempt succeeded.
    pub(super) fn record_success(&mut self, now: Instant) {
        self.opened_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_backoff_doubles_up_to_the_maximum() {
        let mut backoff = DialBackoff::default();
        let now = Instant::now();
        let waits: Vec<Duration> = (0..8).map(|_| backoff.next(now) - now).collect();
        let millis = [0, 20, 40, 80, 160, 320, 500, 500];
        assert_eq!(waits, millis.map(Duration::from_millis));
    }

    #[test]
    fn only_a_lasting_connection_resets_the_backoff() {
        let mut backoff = DialBackoff::default();
        let now = Instant::now();
        for _ in 0..3 {
            backoff.next(now);
        }
        backoff.record_success(now);
        assert_eq!(backoff.next(now), now + Duration::from_millis(80));
        backoff.record_success(now);
        let later = now + Duration::from_secs(1);
        assert_eq!(backoff.next(later), later);
    }
}
