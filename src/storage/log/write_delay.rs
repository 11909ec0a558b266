//! Measures how long it takes to store votes and log entries.
//!
//! openraft handles no message while it waits for a vote or a committed entry to become durable. A
//! node with a slow disk therefore seems to be down, unless the timeouts allow for the delay.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Longest delay that is counted. A disk that takes longer is faulty, and its node should be
/// replaced as leader.
const DELAY_MAX: Duration = Duration::from_millis(1500);

/// Number of consecutive writes that a response may have to wait for. A new leader stores its vote
/// and its first entry, and then each follower stores both.
const WRITES_PER_RESPONSE: u32 = 4;

/// The longest recent duration of a durable write, on this node or on the nodes that it calls.
/// Clones share the value.
#[derive(Clone, Default)]
pub struct WriteDelay {
    micros: Arc<AtomicU64>,
}

impl WriteDelay {
    /// Records the duration of one write. A slow write counts at once, and each faster one lowers
    /// the value by an eighth. The value doesn't expire, because the disks of an idle cluster are
    /// still slow.
    pub fn record(&self, duration: Duration) {
        let sample = u64::try_from(duration.min(DELAY_MAX).as_micros()).unwrap_or(u64::MAX);
        let update = |micros: u64| Some(sample.max(micros - micros / 8));
        // This can't fail, because `update` always returns a value.
        let _ = self
            .micros
            .try_update(Ordering::Relaxed, Ordering::Relaxed, update);
    }

    /// Returns the time to add to a timeout that waits for another node. It is a few milliseconds
    /// with fast disks.
    pub fn extra_timeout(&self) -> Duration {
        Duration::from_micros(self.micros.load(Ordering::Relaxed)) * WRITES_PER_RESPONSE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_write_extends_timeouts_by_a_limited_time_until_writes_are_fast_again() {
        let delay = WriteDelay::default();
        assert_eq!(delay.extra_timeout(), Duration::ZERO);
        delay.record(Duration::from_secs(3600));
        assert_eq!(delay.extra_timeout(), Duration::from_secs(6));
        delay.record(Duration::from_millis(1));
        assert_eq!(delay.extra_timeout(), Duration::from_millis(5250));
        for _ in 0..60 {
            delay.record(Duration::from_millis(1));
        }
        assert_eq!(delay.extra_timeout(), Duration::from_millis(4));
    }
}
