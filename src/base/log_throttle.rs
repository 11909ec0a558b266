//! Keeps a repeated message from flooding the error log.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Remembers when a message was last logged.
#[derive(Default)]
pub struct LogThrottle(Mutex<Option<Instant>>);

impl LogThrottle {
    /// Returns whether to log the message now: the first time, and then at most once per
    /// `interval`.
    pub fn allow(&self, interval: Duration) -> bool {
        let mut logged_at = self.0.lock();
        let is_due = logged_at.is_none_or(|time| time.elapsed() >= interval);
        if is_due {
            *logged_at = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn suppressed_messages_do_not_delay_the_next_one() {
        let throttle = LogThrottle::default();
        for expected in [true, false, true, false] {
            assert_eq!(throttle.allow(Duration::from_secs(2)), expected);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
    }
}
