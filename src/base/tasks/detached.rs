//! Runs file operations that may hang, as on a network mount whose server is down.

use std::io;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// Work on its own thread. If it hangs, it occupies no thread of the runtime's blocking pool, and
/// doesn't delay the exit. To bound the threads, keep this value until the work has ended.
pub struct DetachedWork<T> {
    started_at: Instant,
    result: oneshot::Receiver<T>,
}

impl<T: Send + 'static> DetachedWork<T> {
    /// Starts `work` on a new thread called `name`.
    pub fn start(name: &str, work: impl FnOnce() -> T + Send + 'static) -> Self {
        let (sender, result) = oneshot::channel();
        let thread = std::thread::Builder::new().name(name.to_owned());
        // Ignore both errors. If the thread can't be started, `result_by` reports that. If the
        // result can't be sent, the caller has stopped waiting.
        let _ = thread.spawn(move || drop(sender.send(work())));

        Self {
            started_at: Instant::now(),
            result,
        }
    }

    /// Returns the time since the work was started.
    pub fn age(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Waits until the work has the age `limit`. Returns `None` if it is still running then, and an
    /// error if its thread has failed. Must not be called again after it has returned a result.
    pub async fn result_by(&mut self, limit: Duration) -> Option<io::Result<T>> {
        timeout_at(self.started_at + limit, self.result())
            .await
            .ok()
    }

    /// Waits for the result like [`Self::result_by`], but without a time limit.
    ///
    /// # Errors
    ///
    /// Fails if the thread has failed.
    pub async fn result(&mut self) -> io::Result<T> {
        (&mut self.result)
            .await
            .map_err(|_| io::Error::other("failed to run a thread"))
    }
}
