//! Opens a data directory, and connects the parts of the storage.

use std::path::Path;
use std::sync::Arc;

use keswick_base::os::system;

use crate::clean_mark::DiskCleanupTracker;
use crate::db::SledEngine;
use crate::db::engine::Engine;
use crate::dir::DataDir;
use crate::disk::Disk;
use crate::error::OpenError;
use crate::executor::{BlockingJobs, DiskExecutor};
use crate::handle::StorageHandle;
use crate::hooks::{DiskHooks, NoopDiskHooks};
use crate::log::traced::TracedProposals;
use crate::log::write_delay::WriteDelay;
use crate::raft_snapshot::store::RaftSnapshotStore;
use crate::repair;
use crate::repair::startup::{OnDataLoss, OpenedDb};
use crate::stores::log::{LogStore, LogStoreParts};
use crate::stores::state::StateStore;

/// The components through which the storage reaches the disk.
pub struct DiskEnvironment {
    /// Hooks that can inject disk faults.
    pub hooks: Arc<dyn DiskHooks>,
    /// The database engine.
    pub engine: Arc<dyn Engine>,
    /// Runs the work that blocks.
    pub executor: Arc<dyn DiskExecutor>,
}

impl DiskEnvironment {
    /// Returns the environment of a server: sled and threads.
    pub(crate) fn for_server(hooks: Arc<dyn DiskHooks>) -> Self {
        let BlockingJobs(thread_executor) = BlockingJobs::default();
        Self {
            hooks,
            engine: Arc::new(SledEngine),
            executor: thread_executor,
        }
    }
}

/// An open data directory, split into the parts that Raft and the server use.
pub struct Storage {
    /// Log and vote, for Raft.
    pub log: LogStore,
    /// State machine, for Raft.
    pub state: StateStore,
    /// Handle for the rest of the server.
    pub handle: StorageHandle,
}

impl Storage {
    /// Opens or creates the data directory at `path` and verifies its content. Blocks until
    /// everything has been read. Needs no Tokio runtime.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the directory can't be used. The message tells the operator what to do.
    pub fn open(path: &Path, hooks: Arc<dyn DiskHooks>) -> Result<Self, OpenError> {
        Self::open_in(path, DiskEnvironment::for_server(hooks))
    }

    /// Opens the data directory like [`Self::open`], but continues with the readable data of a
    /// corrupted database. Also returns a description of the corruption and of what is missing, or
    /// `None` if the database is intact.
    ///
    /// Only for a recovery: the node may have lost votes and log entries, so it must never rejoin
    /// its former cluster.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the directory can't be used, or nothing in it is readable.
    pub fn open_for_recovery(path: &Path) -> Result<(Self, Option<String>), OpenError> {
        let environment = DiskEnvironment::for_server(Arc::new(NoopDiskHooks));
        Self::open_with(path, environment, OnDataLoss::Continue)
    }

    /// Opens the data directory like [`Self::open`], but with the given engine and executor instead
    /// of sled and threads.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the directory can't be used.
    pub fn open_in(path: &Path, environment: DiskEnvironment) -> Result<Self, OpenError> {
        Ok(Self::open_with(path, environment, OnDataLoss::Refuse)?.0)
    }

    /// Opens the data directory. Also returns a description of the corruption if the database had
    /// to be rebuilt.
    pub(crate) fn open_with(
        path: &Path,
        environment: DiskEnvironment,
        on_loss: OnDataLoss,
    ) -> Result<(Self, Option<String>), OpenError> {
        let DiskEnvironment {
            hooks,
            engine,
            executor,
        } = environment;

        // The constant is `Some` on operating systems that can't run a cluster node. Refuse before
        // anything is written: opening may rebuild the database.
        if let Some(refusal) = system::CLUSTER_REFUSAL {
            return Err(OpenError::UnsupportedSystem(refusal));
        }

        let dir = DataDir::open(path)?;
        let node_id = dir.node_id();
        let OpenedDb {
            db,
            witness,
            mirror,
            positions: log_positions,
            history,
            loaded: loaded_state,
            damage,
        } = repair::startup::open(engine, dir, hooks.boot_id().as_deref(), on_loss)?;

        let last_applied = loaded_state.applied.last_applied;
        let snapshot_store = RaftSnapshotStore::open(
            db.dir(),
            Arc::clone(&hooks),
            last_applied,
            log_positions.purged,
        )?;
        let snapshot_store = Arc::new(snapshot_store);

        let cleanup_tracker = DiskCleanupTracker::read(db.tables(), path)
            .map_err(|error| OpenError::from_read_error(path, &error))?;

        let disk = Disk::start(db, mirror, hooks, BlockingJobs(executor))
            .map_err(|error| OpenError::io(path, &error))?;

        let traced_proposals = TracedProposals::default();
        let state_store = StateStore::new(
            disk.clone(),
            Arc::clone(&snapshot_store),
            loaded_state,
            traced_proposals.clone(),
        );
        let applied_watch = state_store.watch();
        let handle = StorageHandle {
            node_id,
            applied: state_store.published(),
            policy_revision: state_store.watch_policies(),
            applied_watch: applied_watch.clone(),
            disk: disk.clone(),
            snapshot_store,
            traced_proposals: traced_proposals.clone(),
            history: history.clone(),
            cleanup_tracker: cleanup_tracker.clone(),
            state_writer: state_store.writer(),
            write_delay: WriteDelay::default(),
        };

        // Measure the free space before the first write needs the value. Ignore the error: the
        // measurement is repeated later.
        let _ = handle.measure_free_space();

        let log = LogStore::new(LogStoreParts {
            write_delay: handle.write_delay.clone(),
            disk,
            witness,
            positions: log_positions,
            history,
            applied: applied_watch,
            state: state_store.writer(),
            traced: traced_proposals,
            cleanup_tracker,
        });

        let storage = Self {
            log,
            state: state_store,
            handle,
        };
        Ok((storage, damage))
    }
}
