//! Runs the file operations of scheduled snapshots one at a time, with a time limit.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::detached::DetachedWork;

use super::retention::SnapshotFileError;

/// Runs operations in one directory or bucket.
#[derive(Default)]
pub(super) struct FileOperations {
    /// Description of the directory or bucket. A running operation holds a second reference.
    place: Arc<String>,
}

impl FileOperations {
    /// Sets the directory or bucket. An operation that hangs elsewhere doesn't block it.
    pub(super) fn set_place(&mut self, place: String) {
        if *self.place != place {
            self.place = Arc::new(place);
        }
    }

    /// Runs `work` on its own thread, and waits for at most `limit`. Fails at once while an earlier
    /// operation hangs, so that threads don't pile up.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        limit: Duration,
        work: impl FnOnce() -> Result<T, SnapshotFileError> + Send + 'static,
    ) -> Result<T, SnapshotFileError> {
        let timed_out = || SnapshotFileError::TimedOut(self.place.to_string());
        if Arc::strong_count(&self.place) > 1 {
            return Err(timed_out());
        }

        let place = Arc::clone(&self.place);
        let mut running = DetachedWork::start("snapshots", move || {
            let _in_use = place;
            work()
        });
        let result = running.result_by(limit).await.ok_or_else(timed_out)?;
        result.unwrap_or(Err(SnapshotFileError::NoThread))
    }
}

#[cfg(test)]
mod tests {
    use keswick_base::testing::polling::WAIT_TIMEOUT;

    use super::*;

    #[tokio::test]
    async fn a_hung_operation_blocks_only_its_own_place() {
        let (_release, released) = std::sync::mpsc::channel::<()>();
        let mut operations = FileOperations::default();
        operations.set_place("a".to_owned());
        let hung = operations.run(Duration::ZERO, move || Ok(released.recv()));
        assert_eq!(
            hung.await.expect_err("late").to_string(),
            "a does not respond"
        );

        for (place, works) in [("a", false), ("b", true), ("b", true)] {
            operations.set_place(place.to_owned());
            assert_eq!(operations.run(WAIT_TIMEOUT, || Ok(())).await.is_ok(), works);
        }
    }
}
