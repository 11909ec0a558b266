//! Runs the file operations of scheduled snapshots one at a time, with a time limit.
//!
//! A file operation blocks, and can't be cancelled if its disk or mount hangs. So each one runs on
//! its own thread, which continues after the caller has stopped waiting.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::detached::DetachedWork;
use keswick_crypto::at_rest::ClusterId;
use keswick_wire::diagnosis::SnapshotFile;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::retention::SnapshotFileError;

/// Longest time that a slow directory gets for a listing before it counts as not responding.
const SLOW_LISTING_WAIT_MAX: Duration = Duration::from_secs(5 * 60);

/// The result of a listing, and the time that it has taken.
type TimedListing = (Result<Vec<SnapshotFile>, SnapshotFileError>, Duration);

/// Runs operations in one directory or bucket.
#[derive(Default)]
pub(super) struct FileOperations {
    /// Description of the directory or bucket.
    destination: String,
    /// Lock that the thread of an operation holds until it ends, even after its time limit.
    running: Arc<Mutex<()>>,
    /// A listing that has exceeded its time limit and may still be running, with the cluster whose
    /// files it lists.
    late_listing: Option<(ClusterId, DetachedWork<TimedListing>)>,
    /// Time that the last finished listing has taken.
    listing_time: Duration,
}

impl FileOperations {
    /// Sets the directory or bucket. If it has changed, an operation that still hangs in the former
    /// one no longer blocks new operations.
    pub(super) fn set_destination(&mut self, destination: String) {
        if self.destination != destination {
            *self = Self {
                destination,
                ..Self::default()
            };
        }
    }

    /// Runs `work` on its own thread, and waits for at most `limit`. Fails at once while an earlier
    /// operation hangs, so that threads don't pile up.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        limit: Duration,
        work: impl FnOnce() -> Result<T, SnapshotFileError> + Send + 'static,
    ) -> Result<T, SnapshotFileError> {
        match self.start(work)?.result_by(limit).await {
            Some(Ok(result)) => result,
            Some(Err(_thread_error)) => Err(SnapshotFileError::NoThread),
            None => Err(self.timed_out()),
        }
    }

    /// Runs `list`, which lists the files of `cluster`, like [`Self::run`]. The result of a listing
    /// that exceeds `limit` serves the next call, and later listings get more time.
    pub(super) async fn list(
        &mut self,
        cluster: ClusterId,
        limit: Duration,
        list: impl FnOnce() -> Result<Vec<SnapshotFile>, SnapshotFileError> + Send + 'static,
    ) -> Result<Vec<SnapshotFile>, SnapshotFileError> {
        let mut listing = match self.late_listing.take() {
            Some((listed_cluster, listing)) if listed_cluster == cluster => listing,
            _ => self.start(|| {
                let started_at = Instant::now();
                (list(), started_at.elapsed())
            })?,
        };

        // Give a slow directory twice the time of its last listing. `result_by` counts from the
        // start of the work, so add the time that a late listing has already been running.
        let slow_limit = (2 * self.listing_time).min(SLOW_LISTING_WAIT_MAX);
        let wait = limit.max(slow_limit);
        let Some(result) = listing.result_by(listing.age() + wait).await else {
            self.late_listing = Some((cluster, listing));
            return Err(self.timed_out());
        };

        let (files, time) = result.map_err(|_| SnapshotFileError::NoThread)?;
        let has_become_slow = time > limit && self.listing_time <= limit;
        if has_become_slow {
            tracing::warn!(
                "{} has taken {} s for a listing",
                self.destination,
                time.as_secs()
            );
        }
        self.listing_time = time;
        files
    }

    /// Starts `work` on its own thread. Fails with `TimedOut` if an earlier operation is still
    /// running, because that operation has then exceeded its time limit.
    fn start<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<DetachedWork<T>, SnapshotFileError> {
        let Ok(guard) = Arc::clone(&self.running).try_lock_owned() else {
            return Err(self.timed_out());
        };

        Ok(DetachedWork::start("snapshots", move || {
            let _guard = guard;
            work()
        }))
    }

    fn timed_out(&self) -> SnapshotFileError {
        SnapshotFileError::TimedOut(self.destination.clone())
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
        operations.set_destination("a".to_owned());
        let hung = operations.run(Duration::ZERO, move || Ok(released.recv()));
        assert_eq!(
            hung.await.expect_err("a timeout").to_string(),
            "a does not respond"
        );

        for (destination, works) in [("a", false), ("b", true), ("b", true)] {
            operations.set_destination(destination.to_owned());
            assert_eq!(operations.run(WAIT_TIMEOUT, || Ok(())).await.is_ok(), works);
        }
    }

    #[tokio::test]
    async fn the_result_of_a_late_listing_is_used() {
        let (release, released) = std::sync::mpsc::channel::<()>();
        let mut operations = FileOperations::default();
        let cluster = ClusterId([1; 16]);

        let slow = move || {
            released
                .recv()
                .map(|()| Vec::new())
                .map_err(|_| SnapshotFileError::NoThread)
        };
        assert!(
            operations
                .list(cluster, Duration::ZERO, slow)
                .await
                .is_err()
        );

        release.send(()).expect("sent");
        let failing = || Err(SnapshotFileError::NoThread);
        // This call returns the result of the late listing, and doesn't run `failing`.
        assert!(
            operations
                .list(cluster, WAIT_TIMEOUT, failing)
                .await
                .is_ok()
        );
        // Only the next call runs it.
        assert!(
            operations
                .list(cluster, WAIT_TIMEOUT, failing)
                .await
                .is_err()
        );
    }
}
