//! Rate-limits audit records for unknown clients. A client is unknown if it is not the admin and
//! has no policy.
//!
//! Hot path: one atomic update.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Maximum burst of audit records for unknown clients. Without a limit, anyone with a self-signed
/// certificate could flood the audit log and push out all other records.
const AUDIT_UNKNOWN_CLIENT_BURST: u64 = 1000;

/// Minimum interval between audit records for unknown clients after the burst is used up.
const AUDIT_UNKNOWN_CLIENT_INTERVAL: Duration = Duration::from_secs(1);

/// Rate limiter that allows a burst and then one record per interval (generic cell rate algorithm).
///
/// It works like a token bucket, but stores only the time at which the bucket will be full again.
/// Each permit postpones that time by one interval. The bucket is empty when that time is a whole
/// burst of intervals away.
pub(super) struct RecordRateLimiter {
    epoch: Instant,
    /// Time at which the burst allowance is fully refilled, in milliseconds since `epoch`.
    refilled_at: AtomicU64,
}

impl RecordRateLimiter {
    pub(super) fn new(epoch: Instant) -> Self {
        Self {
            epoch,
            refilled_at: AtomicU64::new(0),
        }
    }

    /// Tries to acquire a permit for one audit record. Returns `false` if the rate limit is
    /// exceeded.
    pub(super) fn try_acquire(&self, now: Instant) -> bool {
        // Saturate at half of the range, so that the sums below can't overflow.
        let millis = |time: u128| u64::try_from(time).unwrap_or(u64::MAX / 2);
        let now = millis(now.saturating_duration_since(self.epoch).as_millis());
        let interval = millis(AUDIT_UNKNOWN_CLIENT_INTERVAL.as_millis());
        let latest_refill = now + interval * AUDIT_UNKNOWN_CLIENT_BURST;
        let take_permit = |refilled_at: u64| {
            let next = refilled_at.max(now) + interval;
            (next <= latest_refill).then_some(next)
        };

        self.refilled_at
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take_permit)
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_allowed_and_then_one_record_per_interval() {
        let epoch = Instant::now();
        let limiter = RecordRateLimiter::new(epoch);
        let permits_at =
            |now: Instant| (0..3000).filter(|_| limiter.try_acquire(now)).count() as u64;
        assert_eq!(permits_at(epoch), AUDIT_UNKNOWN_CLIENT_BURST);
        assert_eq!(permits_at(epoch), 0);
        assert_eq!(permits_at(epoch + AUDIT_UNKNOWN_CLIENT_INTERVAL), 1);
        assert_eq!(permits_at(epoch + 8 * AUDIT_UNKNOWN_CLIENT_INTERVAL), 7);
        let later = epoch + 5000 * AUDIT_UNKNOWN_CLIENT_INTERVAL;
        assert_eq!(permits_at(later), AUDIT_UNKNOWN_CLIENT_BURST);
    }
}
