//! Heartbeats for detecting hung threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The heartbeat of one thread or thread pool. Clones share it.
#[derive(Clone)]
pub struct ThreadHeartbeat(Arc<HeartbeatState>);

struct HeartbeatState {
    epoch: Instant,
    /// Time of the last beat, in milliseconds since `epoch`.
    last: AtomicU64,
}

impl ThreadHeartbeat {
    /// Creates a heartbeat whose last beat is now.
    pub fn start() -> Self {
        Self(Arc::new(HeartbeatState {
            epoch: Instant::now(),
            last: AtomicU64::new(0),
        }))
    }

    /// Records that the thread is alive.
    pub fn beat(&self) {
        let millis = u64::try_from(self.0.epoch.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.0.last.store(millis, Ordering::Release);
    }

    /// Returns the time since the last beat.
    pub fn age(&self) -> Duration {
        let last = Duration::from_millis(self.0.last.load(Ordering::Acquire));
        self.0.epoch.elapsed().saturating_sub(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_beat_resets_the_age() {
        let epoch = Instant::now().checked_sub(Duration::from_secs(9));
        let heartbeat = ThreadHeartbeat(Arc::new(HeartbeatState {
            epoch: epoch.expect("an uptime of 9 s"),
            last: AtomicU64::new(0),
        }));
        assert!(heartbeat.age() >= Duration::from_secs(9));
        heartbeat.beat();
        assert!(heartbeat.age() < Duration::from_secs(5));
    }
}
