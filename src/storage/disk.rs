//! The disk thread, which writes in order, syncs, and only then acknowledges.
//!
//! Every change to the log or the vote is a [`Job`] of this thread, and jobs run in the order of
//! their arrival. Jobs that arrive during an fsync are written together and share the next fsync.
//! The applied state may lag behind, so a second thread, the state thread, writes it
//! ([`Disk::write_on_state_thread`]).
//!
//! After the first failed write or fsync the storage is *failed*: it writes and acknowledges
//! nothing more.
//!
//! A parameter `action` describes the operation for error messages, such as "sync the database".

pub(crate) mod change_recorder;
mod pending_writes;
mod space;

use std::io;
use std::sync::Arc;

use keswick_state_machine::MinimumRelease;
use parking_lot::RwLock;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::db::{DurableDb, Tables};
use crate::disk::change_recorder::ChangeRecorder;
use crate::disk::pending_writes::PendingWrites;
use crate::disk::space::DiskSpace;
use crate::error::{DbError, catch_panic};
use crate::executor::{BlockingJobs, DiskOperation};
use crate::hooks::{DiskFile, DiskHooks, Step};
use crate::log::mirror::LogMirror;
use crate::stats::DiskMetrics;

/// Maximum number of jobs queued for the disk thread.
const DISK_QUEUE: usize = 256;

/// Maximum number of jobs that share one fsync.
const DISK_GROUP_MAX: usize = 64;

/// Closure that changes the database.
type DbWriteFn = Box<dyn FnOnce(&Tables) -> Result<(), DbError> + Send>;

/// Callback that runs on the disk thread once a job is durable or has failed.
type DurableCallback = Box<dyn FnOnce(Result<(), DbError>) + Send>;

/// Reason why the storage failed, or `None` while it is healthy.
pub(crate) type FailureReason = Option<Arc<str>>;

/// Closure that runs on the state thread.
type StateThreadJob = Box<dyn FnOnce() + Send>;

/// A write for the disk thread.
struct Job {
    work: DbWriteFn,
    /// Notified when the changes can be read.
    written: oneshot::Sender<Result<(), DbError>>,
    /// Called when the changes are durable. If `None`, the job needs no fsync and becomes durable
    /// with a later job.
    durable: Option<DurableCallback>,
}

/// Handle to the disk thread and the state thread. The threads exit when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Disk {
    shared: Arc<Shared>,
    jobs: mpsc::Sender<Job>,
    state_jobs: mpsc::Sender<StateThreadJob>,
}

struct Shared {
    /// The database, or `None` once it is closed. Closing waits for operations in progress.
    db: RwLock<Option<DurableDb>>,
    /// Second copy of the Raft log and the vote, outside the database.
    mirror: LogMirror,
    failed: watch::Sender<FailureReason>,
    hooks: Arc<dyn DiskHooks>,
    blocking: BlockingJobs,
    metrics: DiskMetrics,
    /// Start times of the writes in progress, which reveal a disk that hangs.
    pending_writes: PendingWrites,
    space: DiskSpace,
    change_recorder: ChangeRecorder,
}

impl Disk {
    /// Starts the disk thread and the state thread.
    pub(crate) fn start(
        db: DurableDb,
        mirror: LogMirror,
        hooks: Arc<dyn DiskHooks>,
        blocking: BlockingJobs,
    ) -> io::Result<Self> {
        let executor = Arc::clone(&blocking.0);
        let shared = Arc::new(Shared {
            db: RwLock::new(Some(db)),
            mirror,
            failed: watch::Sender::new(None),
            hooks,
            blocking,
            metrics: DiskMetrics::new(),
            pending_writes: PendingWrites::default(),
            space: DiskSpace::new(),
            change_recorder: ChangeRecorder::default(),
        });

        let (jobs, queue) = mpsc::channel(DISK_QUEUE);
        executor.start_worker("disk", Box::pin(write_log(Arc::clone(&shared), queue)))?;

        let (state_jobs, queue) = mpsc::channel(DISK_QUEUE);
        executor.start_worker(
            "state",
            Box::pin(write_state(shared.blocking.clone(), queue)),
        )?;

        Ok(Self {
            shared,
            jobs,
            state_jobs,
        })
    }

    /// Runs `work` on the disk thread, and returns as soon as its changes can be read. They become
    /// durable with the next fsync.
    pub(crate) async fn write(
        &self,
        work: impl FnOnce(&Tables) -> Result<(), DbError> + Send + 'static,
    ) -> Result<(), DbError> {
        self.submit(Box::new(work), None).await
    }

    /// Runs `work` on the disk thread, and returns as soon as its changes can be read. Calls
    /// `durable` once they are durable or have failed, possibly before returning.
    pub(crate) async fn write_then(
        &self,
        work: impl FnOnce(&Tables) -> Result<(), DbError> + Send + 'static,
        durable: impl FnOnce(Result<(), DbError>) + Send + 'static,
    ) -> Result<(), DbError> {
        self.submit(Box::new(work), Some(Box::new(durable))).await
    }

    /// Runs `work` on the disk thread, and returns when its changes are durable.
    pub(crate) async fn write_durably(
        &self,
        work: impl FnOnce(&Tables) -> Result<(), DbError> + Send + 'static,
    ) -> Result<(), DbError> {
        self.write_durably_then(work, |outcome| outcome).await
    }

    /// Runs `work` on the disk thread. Once the changes are durable or have failed, calls `then` on
    /// the same thread and returns its result.
    pub(crate) async fn write_durably_then(
        &self,
        work: impl FnOnce(&Tables) -> Result<(), DbError> + Send + 'static,
        then: impl FnOnce(Result<(), DbError>) -> Result<(), DbError> + Send + 'static,
    ) -> Result<(), DbError> {
        let (sender, receiver) = oneshot::channel();
        self.write_then(work, move |outcome| {
            // Ignore the error: the caller was cancelled.
            let _ = sender.send(then(outcome));
        })
        .await?;
        receiver.await.unwrap_or(Err(DbError::Closed))
    }

    /// Waits until all previous writes are durable.
    pub(crate) async fn barrier(&self) -> Result<(), DbError> {
        self.write_durably(|_| Ok(())).await
    }

    /// Runs a write on the thread that persists the applied state. It is not ordered with respect
    /// to log or vote writes.
    pub(crate) async fn write_on_state_thread<T: Send + 'static>(
        &self,
        action: &'static str,
        work: impl FnOnce(&Tables) -> Result<T, DbError> + Send + 'static,
    ) -> Result<T, DbError> {
        let shared = Arc::clone(&self.shared);
        self.run_on_state_thread(move || shared.write(action, work))
            .await
    }

    /// Runs a read on the thread that writes the applied state, so that it never overlaps such a
    /// write.
    pub(crate) async fn read_on_state_thread<T: Send + 'static>(
        &self,
        action: &'static str,
        work: impl FnOnce(&Tables) -> Result<T, DbError> + Send + 'static,
    ) -> Result<T, DbError> {
        let shared = Arc::clone(&self.shared);
        self.run_on_state_thread(move || shared.with_db(action, |db| work(db.tables())))
            .await
    }

    /// Runs `work` on the thread that writes the applied state, so that it never overlaps such a
    /// write.
    pub(crate) async fn run_on_state_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, DbError> + Send + 'static,
    ) -> Result<T, DbError> {
        let (sender, receiver) = oneshot::channel();
        let work: StateThreadJob = Box::new(move || {
            // Ignore the error: the caller was cancelled.
            let _ = sender.send(work());
        });

        self.state_jobs
            .send(work)
            .await
            .map_err(|_| DbError::Closed)?;
        receiver.await.unwrap_or(Err(DbError::Closed))
    }

    /// Reads from the database on a blocking thread.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        action: &'static str,
        work: impl FnOnce(&Tables) -> Result<T, DbError> + Send + 'static,
    ) -> Result<T, DbError> {
        let shared = Arc::clone(&self.shared);
        self.blocking()
            .run(action, move || {
                shared.with_db(action, |db| work(db.tables()))
            })
            .await
    }

    /// Durably marks the data directory so that older programs reject it. Call this before writing
    /// data that they can't read.
    pub(crate) async fn raise_level(&self, required: MinimumRelease) -> Result<(), DbError> {
        let disk = self.clone();
        let action = "record which release the data directory requires";
        self.blocking()
            .run(action, move || disk.raise_level_blocking(&required))
            .await
    }

    /// Marks the data directory so that older programs reject it. Blocking version of
    /// [`Self::raise_level`].
    pub(crate) fn raise_level_blocking(&self, required: &MinimumRelease) -> Result<(), DbError> {
        let action = "record which release the data directory requires";
        let result = self.with_db(action, |db| {
            db.dir()
                .raise_level(required)
                .map_err(|error| DbError::io(action)(io::Error::other(error)))
        });
        result.inspect_err(|error| self.fail(error))
    }

    /// Runs a short operation on the calling thread. If it returns an error, the storage is marked
    /// as failed.
    pub(crate) fn run_or_fail_storage<T>(
        &self,
        action: &'static str,
        work: impl FnOnce() -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        self.ensure_healthy()?;
        catch_panic(action, work).inspect_err(|error| self.fail(error))
    }

    /// Runs `work` with the open database on the calling thread.
    pub(crate) fn with_db<T>(
        &self,
        action: &'static str,
        work: impl FnOnce(&DurableDb) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        self.shared.with_db(action, work)
    }

    /// Replaces the database. `work` runs on the calling thread, takes ownership of the current
    /// database, and returns the new one. An error marks the storage as failed.
    pub(crate) fn replace_db<T>(
        &self,
        action: &'static str,
        work: impl FnOnce(DurableDb) -> Result<(DurableDb, T), DbError>,
    ) -> Result<T, DbError> {
        self.ensure_healthy()?;

        let mut db_slot = self.shared.db.write();
        let db = db_slot.take().ok_or(DbError::Closed)?;

        let (db, outcome) =
            catch_panic(action, || work(db)).inspect_err(|error| self.fail(error))?;
        *db_slot = Some(db);
        Ok(outcome)
    }

    /// Returns an error if the storage is closed or has failed. Called before writing to a
    /// replacement database.
    pub(crate) fn ensure_writable(&self) -> Result<(), DbError> {
        self.ensure_healthy()?;
        let action = "write to a new database";
        self.with_db(action, |_| {
            self.shared
                .hooks
                .before_write(DiskFile::Database)
                .map_err(DbError::io(action))
        })
    }

    /// Returns the recorder that tracks state changes while the database is being copied.
    pub(crate) fn change_recorder(&self) -> &ChangeRecorder {
        &self.shared.change_recorder
    }

    /// Marks the storage as failed.
    pub(crate) fn fail(&self, error: &DbError) {
        self.shared.fail(error);
    }

    /// Returns a receiver that gets the reason when the storage fails.
    pub(crate) fn watch_failure(&self) -> watch::Receiver<FailureReason> {
        self.shared.failed.subscribe()
    }

    /// Returns an error if the storage has failed.
    pub(crate) fn ensure_healthy(&self) -> Result<(), DbError> {
        self.shared.ensure_healthy()
    }

    pub(crate) fn mirror(&self) -> &LogMirror {
        &self.shared.mirror
    }

    pub(crate) fn blocking(&self) -> &BlockingJobs {
        &self.shared.blocking
    }

    pub(crate) fn metrics(&self) -> &DiskMetrics {
        &self.shared.metrics
    }

    /// Returns why the storage failed, or `None` if it is healthy.
    pub(crate) fn failure(&self) -> FailureReason {
        self.shared.failed.borrow().clone()
    }

    pub(crate) fn pending_writes(&self) -> &PendingWrites {
        &self.shared.pending_writes
    }

    pub(crate) fn space(&self) -> &DiskSpace {
        &self.shared.space
    }

    /// Returns the free space to assume when the file system reports `actual`. Only test hooks
    /// change the value.
    pub(crate) fn free_bytes(&self, actual: u64) -> u64 {
        self.shared.hooks.free_bytes(actual)
    }

    /// Notifies the test hooks that `step` is complete.
    pub(crate) fn reached(&self, step: Step) {
        self.shared.hooks.reached(step);
    }

    /// Makes all writes durable, then closes the database and unlocks the directory. Later
    /// operations fail with [`DbError::Closed`]. Closing twice is harmless.
    pub(crate) async fn close(&self) -> Result<(), DbError> {
        let sync_result = match self.barrier().await {
            // An earlier call has closed the database.
            Err(DbError::Closed) => return Ok(()),
            sync_result => sync_result,
        };

        let shared = Arc::clone(&self.shared);
        let close_result = self
            .blocking()
            .run("close the database", move || shared.close())
            .await;
        sync_result.and(close_result)
    }

    async fn submit(
        &self,
        work: DbWriteFn,
        durable: Option<DurableCallback>,
    ) -> Result<(), DbError> {
        let (written, receiver) = oneshot::channel();
        let job = Job {
            work,
            written,
            durable,
        };

        self.jobs.send(job).await.map_err(|_| DbError::Closed)?;
        receiver.await.unwrap_or(Err(DbError::Closed))
    }
}

impl Shared {
    fn ensure_healthy(&self) -> Result<(), DbError> {
        match &*self.failed.borrow() {
            Some(reason) => Err(DbError::Failed(Arc::clone(reason))),
            None => Ok(()),
        }
    }

    fn fail(&self, error: &DbError) {
        // Neither is a new failure: the storage was closed on purpose, or has already failed.
        if matches!(error, DbError::Closed | DbError::Failed(_)) {
            return;
        }

        let is_first = self.failed.send_if_modified(|failed| {
            let is_first = failed.is_none();
            if is_first {
                *failed = Some(error.to_string().into());
            }
            is_first
        });

        if is_first {
            tracing::error!(%error, "storage failure; shutting down this node");
        }
    }

    fn with_db<T>(
        &self,
        action: &'static str,
        work: impl FnOnce(&DurableDb) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        let db = self.db.read();
        let db = db.as_ref().ok_or(DbError::Closed)?;
        catch_panic(action, || work(db))
    }

    /// Runs `work` on the calling thread, unless the storage has failed. An error marks the storage
    /// as failed.
    fn write<T>(
        &self,
        action: &'static str,
        work: impl FnOnce(&Tables) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        self.ensure_healthy()?;
        let outcome = self.with_db(action, |db| {
            self.hooks
                .before_write(DiskFile::Database)
                .map_err(DbError::io(action))?;
            work(db.tables())
        });
        outcome.inspect_err(|error| self.fail(error))
    }

    fn barrier(&self) -> Result<(), DbError> {
        self.ensure_healthy()?;

        let started = Instant::now();
        let outcome = self.with_db("sync the database", |db| {
            self.hooks
                .before_fsync(DiskFile::Database)
                .map_err(DbError::io("sync the database"))?;
            db.barrier()?;
            // An fsync also succeeds for a deleted file, so check that the data file is still in
            // its place. If it isn't, the node rejects further changes, but this sync succeeds.
            self.space.check_directory(db)
        });

        self.metrics.record_sync(started.elapsed());
        outcome.inspect_err(|error| self.fail(error))
    }

    fn close(&self) -> Result<(), DbError> {
        let db = self.db.write().take();

        // Close the mirror first, while the directory is still locked.
        self.mirror.close();
        match db {
            Some(db) => db.close(),
            None => Ok(()),
        }
    }
}

/// Main loop of the state thread.
async fn write_state(blocking: BlockingJobs, mut queue: mpsc::Receiver<StateThreadJob>) {
    while let Some(work) = queue.recv().await {
        // `before` only lets a simulated disk spend its latency.
        blocking.0.before(DiskOperation::Write).await;
        work();
    }
}

/// Main loop of the disk thread. It has a thread to itself, so it may block although it is `async`.
async fn write_log(shared: Arc<Shared>, mut queue: mpsc::Receiver<Job>) {
    let executor = &shared.blocking.0;
    let mut group = Vec::new();
    while queue.recv_many(&mut group, DISK_GROUP_MAX).await > 0 {
        executor.before(DiskOperation::Write).await;
        // Callbacks of the jobs that wait for the fsync.
        let mut waiting = Vec::new();
        for job in group.drain(..) {
            let _pending = shared.pending_writes.begin();
            let outcome = shared.write("write to the database", job.work);
            // Ignore the error: the caller was cancelled.
            let _ = job.written.send(outcome.clone());
            match (job.durable, outcome) {
                (Some(durable), Ok(())) => waiting.push(durable),
                (Some(durable), failed) => durable(failed),
                (None, _) => {}
            }
        }

        if waiting.is_empty() {
            continue;
        }

        let _pending = shared.pending_writes.begin();
        executor.before(DiskOperation::Fsync).await;
        // One fsync makes all jobs of the group durable.
        let outcome = shared.barrier();
        for durable in waiting {
            durable(outcome.clone());
        }
    }
}

#[cfg(test)]
mod tests;
