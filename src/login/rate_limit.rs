//! Limits the requests to an issuer that unauthenticated clients can cause.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A token bucket that allows `burst` requests at once, and then one request per `interval`.
///
/// Instead of counting tokens, it stores when the bucket will be full again. Each request moves
/// that time one `interval` further, but never more than `burst` intervals into the future.
pub(crate) struct RateLimit {
    burst: u32,
    interval: Duration,
    /// Time from which a whole burst is allowed again.
    full_at: Mutex<Instant>,
}

impl RateLimit {
    pub(crate) fn new(burst: u32, interval: Duration) -> Self {
        Self {
            burst,
            interval,
            full_at: Mutex::new(Instant::now()),
        }
    }

    /// Returns whether a request is allowed now, and counts it if so.
    pub(crate) fn try_acquire(&self) -> bool {
        let mut full_at = self.full_at.lock();
        let now = Instant::now();
        let next = now.max(*full_at) + self.interval;

        let is_allowed = next <= now + self.interval * self.burst;
        if is_allowed {
            *full_at = next;
        }
        is_allowed
    }

    /// Stops counting a request that [`Self::try_acquire`] has allowed.
    pub(crate) fn refund(&self) {
        *self.full_at.lock() -= self.interval;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_is_followed_by_the_steady_rate() {
        let limit = RateLimit::new(3, Duration::from_secs(1));
        let allowed = || (0..10).filter(|_| limit.try_acquire()).count();
        for (seconds, expected) in [(0, 3), (0, 0), (2, 2), (100, 3)] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert_eq!(allowed(), expected);
        }
        limit.refund();
        assert_eq!(allowed(), 1);
    }
}
