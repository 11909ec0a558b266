//! Runs the storage's blocking work: on threads in a server, and as tasks of a single thread in the
//! simulation.
//!
//! The simulation is a test that runs a whole cluster in one thread. The storage has two long-lived
//! *workers*: the disk thread writes the log and the vote, and the state thread writes the applied
//! state. All other blocking work consists of *jobs*, which run once.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use keswick_base::tasks::supervision::supervise;
use keswick_base::tasks::{background, task};
use tokio::sync::oneshot;

use crate::error::{DbError, catch_panic};

/// Kind of blocking job, which selects the thread that runs it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JobKind {
    /// Work for tokio's blocking thread pool.
    Pooled,
    /// Work that no request waits for. It gets a thread with low priority.
    LowPriority,
    /// A long sled operation. It gets a thread with normal priority: all sled instances in a
    /// process share a lock, so a low-priority thread that holds it could stall them.
    LongDatabaseAccess,
}

/// Operation that the disk thread or the state thread is about to perform.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskOperation {
    /// One or more writes to the database.
    Write,
    /// An fsync of the database.
    Fsync,
}

/// Decides where and when blocking work runs.
pub trait DiskExecutor: Send + Sync + 'static {
    /// Starts a long-lived worker, which may block whenever it is polled.
    ///
    /// # Errors
    ///
    /// The operating system's error if it can't create a thread.
    fn start_worker(&self, name: &'static str, worker: BoxFuture<'static, ()>) -> io::Result<()>;

    /// Starts a job that may block.
    ///
    /// # Errors
    ///
    /// The operating system's error if it can't create a thread.
    fn start_job(&self, kind: JobKind, job: Box<dyn FnOnce() + Send>) -> io::Result<()>;

    /// Returns a future that a worker awaits before `operation`. A simulated disk spends its
    /// latency here, because it must not block its thread.
    fn before(&self, operation: DiskOperation) -> BoxFuture<'static, ()>;
}

/// Runs blocking work on threads of the operating system.
struct ThreadExecutor;

impl DiskExecutor for ThreadExecutor {
    fn start_worker(&self, name: &'static str, worker: BoxFuture<'static, ()>) -> io::Result<()> {
        start_thread(name, move || futures_executor::block_on(worker))
    }

    fn start_job(&self, kind: JobKind, job: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        match kind {
            JobKind::Pooled => {
                // Dropping the handle doesn't cancel the job.
                drop(task::spawn_blocking(job));
                Ok(())
            }
            JobKind::LowPriority => background::spawn("background", job),
            // The thread is named after the job of this kind: a renewal rewrites the database.
            JobKind::LongDatabaseAccess => start_thread("renewal", job),
        }
    }

    fn before(&self, _operation: DiskOperation) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// Starts a detached thread. `supervise` reports a panic of `work` to the rest of the server.
fn start_thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let builder = std::thread::Builder::new().name(name.to_owned());
    builder.spawn(|| supervise(work)).map(drop)
}

/// Handle for running blocking jobs and waiting for their results. The default runs them on
/// threads.
#[derive(Clone)]
pub struct BlockingJobs(pub(crate) Arc<dyn DiskExecutor>);

impl Default for BlockingJobs {
    fn default() -> Self {
        Self(Arc::new(ThreadExecutor))
    }
}

impl BlockingJobs {
    /// Runs `work` on the blocking thread pool. `action` describes the work in error messages.
    ///
    /// # Errors
    ///
    /// The error of `work`, [`DbError::Panicked`] if it panics, or [`DbError::Closed`] if the
    /// runtime is shutting down.
    pub async fn run<T: Send + 'static>(
        &self,
        action: &'static str,
        work: impl FnOnce() -> Result<T, DbError> + Send + 'static,
    ) -> Result<T, DbError> {
        self.run_as(JobKind::Pooled, action, work).await
    }

    /// Runs `work` like [`Self::run`], but on the thread that `kind` selects.
    pub(crate) async fn run_as<T: Send + 'static>(
        &self,
        kind: JobKind,
        action: &'static str,
        work: impl FnOnce() -> Result<T, DbError> + Send + 'static,
    ) -> Result<T, DbError> {
        let (sender, receiver) = oneshot::channel();
        let job = Box::new(move || {
            // Ignore the error: the caller was cancelled.
            let _ = sender.send(catch_panic(action, work));
        });

        self.0
            .start_job(kind, job)
            .map_err(DbError::io("start a thread"))?;
        // The sender is only dropped unused if the job never ran, as during a runtime shutdown.
        receiver.await.unwrap_or(Err(DbError::Closed))
    }
}

/// Runs `work` on this thread and `other` on a new one, and returns both results. Only for the
/// start of a node. A panic in either continues in this thread.
///
/// # Errors
///
/// Fails if no thread can be started.
pub(crate) fn beside<T, U: Send>(
    work: impl FnOnce() -> T,
    other: impl FnOnce() -> U + Send,
) -> io::Result<(T, U)> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, other)?;
        let result = work();
        let other_result = thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        Ok((result, other_result))
    })
}
