//! A fixed number of low-priority threads with a bounded queue, for computations that must not
//! delay other requests.

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::background;

type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs on its own threads, which end when the pool is dropped.
pub struct Pool {
    queue: SyncSender<Job>,
}

impl Pool {
    /// Starts `threads` threads called `name`. At most `queue_length` jobs wait for them.
    pub fn start(name: &str, threads: usize, queue_length: usize) -> Self {
        let (queue, jobs) = sync_channel::<Job>(queue_length);
        let jobs = Arc::new(Mutex::new(jobs));

        for _ in 0..threads {
            let jobs = Arc::clone(&jobs);
            // The lock is released before the job runs.
            let next_job = move || jobs.lock().recv().ok();
            let work = move || {
                while let Some(job) = next_job() {
                    job();
                }
            };
            if let Err(error) = background::spawn(name, work) {
                tracing::error!(%error, "failed to start the thread '{name}'");
            }
        }

        Self { queue }
    }

    /// Runs `work` on one of the threads. Returns `None` if the queue is full. If the caller is
    /// cancelled while the job waits in the queue, the job is skipped.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        let job = move || {
            if !sender.is_closed() {
                // Ignore the error: the caller was cancelled during the work.
                let _ = sender.send(work());
            }
        };

        self.queue.try_send(Box::new(job)).ok()?;
        result.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn a_full_queue_rejects_jobs_and_a_cancelled_job_is_skipped() {
        static STEP: Barrier = Barrier::new(2);
        static HAS_RUN: AtomicBool = AtomicBool::new(false);
        let pool = Pool::start("test", 1, 2);
        let mut context = Context::from_waker(Waker::noop());

        // Occupy the only thread with a job that waits twice at the barrier.
        let mut running = pin!(pool.run(|| [STEP.wait(), STEP.wait()]));
        assert!(running.as_mut().poll(&mut context).is_pending());
        STEP.wait();

        // Fill the queue with a job whose caller is cancelled, and with a regular one.
        assert!(
            pin!(pool.run(|| HAS_RUN.store(true, Ordering::SeqCst)))
                .poll(&mut context)
                .is_pending()
        );
        let mut waiting = pin!(pool.run(|| 7));
        assert!(waiting.as_mut().poll(&mut context).is_pending());

        assert_eq!(pool.run(|| 8).await, None);
        STEP.wait();
        assert_eq!(waiting.await, Some(7));
        assert!(!HAS_RUN.load(Ordering::SeqCst));
    }
}
