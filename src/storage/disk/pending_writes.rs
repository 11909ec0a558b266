//! Measures the age of the writes in progress. A disk that hangs returns no error, so only time
//! reveals it.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// Start times of the writes and fsyncs that Raft is waiting for.
#[derive(Default)]
pub(crate) struct PendingWrites(Mutex<Vec<Instant>>);

/// Counts a write as pending until this value is dropped.
pub(crate) struct PendingWrite<'a> {
    writes: &'a PendingWrites,
    started_at: Instant,
}

impl PendingWrites {
    pub(crate) fn begin(&self) -> PendingWrite<'_> {
        let started_at = Instant::now();
        self.start_times().push(started_at);
        PendingWrite {
            writes: self,
            started_at,
        }
    }

    /// Returns the age of the oldest pending write, or zero if no write is pending.
    pub(crate) fn age(&self) -> Duration {
        let oldest = self.start_times().iter().min().copied();
        oldest.map_or(Duration::ZERO, |started_at| started_at.elapsed())
    }

    fn start_times(&self) -> MutexGuard<'_, Vec<Instant>> {
        self.0.lock()
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        let mut times = self.writes.start_times();
        if let Some(index) = times
            .iter()
            .position(|started_at| *started_at == self.started_at)
        {
            times.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_times_of_slow_writes_do_not_add_up() {
        let writes = PendingWrites::default();
        let step = Duration::from_secs(4);

        let first = writes.begin();
        tokio::time::advance(step).await;
        let second = writes.begin();
        tokio::time::advance(step).await;
        assert_eq!(writes.age(), 2 * step);

        drop(first);
        assert_eq!(writes.age(), step);
        drop(second);
        assert_eq!(writes.age(), Duration::ZERO);
    }
}
