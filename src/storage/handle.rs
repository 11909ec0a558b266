//! Lets the rest of the server read the applied state, and watch the disk.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::disk_budget::{self, DiskBudget, DiskUse};
use keswick_base::os::system;
use keswick_base::tasks::published::Published;
use keswick_state_machine::{MinimumRelease, State};
use keswick_telemetry::metrics::StorageStats;
use tokio::sync::watch;

use crate::clean_mark::{DiskCleanupTracker, OldRecordLocation};
use crate::disk::Disk;
use crate::error::DbError;
use crate::executor::BlockingJobs;
use crate::log::history::LogHistory;
use crate::log::traced::TracedProposals;
use crate::log::write_delay::WriteDelay;
use crate::raft_snapshot::store::RaftSnapshotStore;
use crate::raft_snapshot_file::RaftSnapshotFile;
use crate::state::applied::AppliedState;
use crate::state::table::{may_copy_state, new_database_bytes};
use crate::state::writer::StateWriter;
use crate::stats::DiskStats;
use crate::stores::state::AppliedWatch;
use crate::type_config::Entry;
use crate::types::NodeId;

/// Access to a node's storage from outside Raft. Clones share the storage.
#[derive(Clone)]
pub struct StorageHandle {
    pub(crate) node_id: NodeId,
    /// The state as of the last applied log entry.
    pub(crate) applied: Published<AppliedState>,
    /// Changes whenever an applied entry changes permissions.
    pub(crate) policy_revision: watch::Receiver<u64>,
    /// Lets callers wait until an entry is applied.
    pub(crate) applied_watch: AppliedWatch,
    pub(crate) disk: Disk,
    pub(crate) snapshot_store: Arc<RaftSnapshotStore>,
    pub(crate) traced_proposals: TracedProposals,
    pub(crate) history: LogHistory,
    /// Tracks where the disk may still hold deleted keys.
    pub(crate) cleanup_tracker: DiskCleanupTracker,
    /// Writes the applied state to the database.
    pub(crate) state_writer: StateWriter,
    pub(crate) write_delay: WriteDelay,
}

impl StorageHandle {
    /// Returns the summary of the log, for comparison with the leader's log.
    pub fn history(&self) -> &LogHistory {
        &self.history
    }

    /// Returns the handle for running work that blocks on this node's disk.
    pub fn blocking(&self) -> &BlockingJobs {
        self.disk.blocking()
    }

    /// Returns the measured duration of durable writes.
    pub fn write_delay(&self) -> &WriteDelay {
        &self.write_delay
    }

    /// Returns the trace contexts of the proposals that are being traced.
    pub fn traced_proposals(&self) -> &TracedProposals {
        &self.traced_proposals
    }

    /// Returns whether this node is one of the members with which the cluster was created, and no
    /// log entry that it has applied since has changed the members.
    pub fn is_initial_member(&self) -> bool {
        let applied = self.applied().load();
        let members = &applied.membership;
        members.log_id().is_some_and(|log_id| log_id.index == 0)
            && members.membership().get_node(&self.node_id()).is_some()
    }

    /// Waits until the state that [`Self::applied`] has now would survive a power cut.
    ///
    /// # Errors
    ///
    /// [`DbError`] if the storage has failed or is closed.
    pub async fn make_state_durable(&self) -> Result<(), DbError> {
        self.state_writer.store().await?;
        self.disk.barrier().await
    }

    /// Returns the ID of this node.
    pub fn node_id(&self) -> NodeId {
        self.node_id
    }

    /// Returns the applied state. Updates are visible before Raft responds, but are written to disk
    /// later. Until then, the changes are persisted in the log.
    pub fn applied(&self) -> &Published<AppliedState> {
        &self.applied
    }

    /// Returns a receiver for the revision of [`AppliedState::policies`]. It is notified once the
    /// new state is visible, and is closed when Raft stops.
    pub fn watch_policies(&self) -> watch::Receiver<u64> {
        self.policy_revision.clone()
    }

    /// Waits until [`Self::applied`] includes the entry at `index`. The caller must set a deadline.
    ///
    /// # Errors
    ///
    /// [`DbError::Failed`] if the storage failed, [`DbError::Closed`] if Raft was stopped,
    /// [`DbError::Outdated`] if an entry needs a newer release. No further entry will be applied in
    /// any of these cases.
    pub async fn wait_applied(&self, index: u64) -> Result<(), DbError> {
        self.applied_watch.wait(index).await
    }

    /// Returns the release that this node needs to apply the next committed entry, or `None` if it
    /// needs no update.
    pub fn required_update(&self) -> Option<MinimumRelease> {
        self.applied_watch.required_update()
    }

    /// Returns whether this node must be updated before it can apply further entries. Takes one
    /// briefly held lock.
    pub fn is_outdated(&self) -> bool {
        self.applied_watch.is_halted()
    }

    /// Waits until [`Self::required_update`] reports that this node must be updated.
    pub async fn until_outdated(&self) {
        self.applied_watch.until_halted().await;
    }

    /// Waits until the storage fails, and returns the reason. The node must then stop.
    pub async fn wait_for_failure(&self) -> Arc<str> {
        let mut failure = self.disk.watch_failure();
        let reason = failure.wait_for(Option::is_some).await;
        let reason = reason.ok().and_then(|reason| reason.clone());
        match reason {
            Some(reason) => reason,
            // Unreachable: the sender lives as long as this handle.
            None => std::future::pending().await,
        }
    }

    /// Returns why the storage failed, or `None` if it is healthy.
    pub fn failure(&self) -> Option<Arc<str>> {
        self.disk.failure()
    }

    /// Returns whether the disk is so full that changes must be rejected, except for those that
    /// only revoke access. Uses the last result of [`Self::measure_free_space`]. A [lost data
    /// directory](Self::is_directory_lost) counts as a full disk.
    pub fn is_nearly_full(&self) -> bool {
        self.disk.space().is_nearly_full()
    }

    /// Returns whether `purpose` may write to the disk, by the last result of
    /// [`Self::measure_free_space`].
    pub fn has_space_for(&self, purpose: DiskUse) -> bool {
        self.disk.space().allows(purpose, 0)
    }

    /// Measures the free space, and returns whether `purpose` may write `bytes`. Returns `false` if
    /// the measurement fails. The last periodic measurement is not used, because many log entries
    /// can have been written since.
    pub async fn measure_space_for(&self, purpose: DiskUse, bytes: u64) -> bool {
        let storage = self.clone();
        let measure = move || storage.measure_free_space();
        let result = self.blocking().run("check free disk space", measure).await;
        result.is_ok() && self.disk.space().allows(purpose, bytes)
    }

    /// Returns whether a nearly full disk still has the space to store and apply `entries`.
    ///
    /// Such a disk rejects ordinary changes, to keep a reserve of free space. The caller must check
    /// that the entries may use the reserve. That holds for:
    ///
    /// - entries that must be stored before reads can be served
    /// - an entry that revokes access, and all entries before it
    pub async fn has_reserve_for(&self, entries: &[Entry]) -> bool {
        let state = self.applied.load().state.clone();
        // An entry that changes too much for one atomic write is stored by writing a second copy of
        // the whole state. The space for any other entry is not counted.
        let needs_copy = entries.iter().any(|entry| may_copy_state(&state, entry));
        let bytes = if needs_copy {
            new_database_bytes(&state)
        } else {
            0
        };

        // `Reads` stands for the writes that reads depend on. Of all uses, it may take the most
        // from the reserve.
        self.measure_space_for(DiskUse::Reads, bytes).await
    }

    /// Returns the file sizes that determine how much free space each kind of write must leave, by
    /// the last result of [`Self::measure_free_space`].
    pub fn disk_budget(&self) -> DiskBudget {
        self.disk.space().last_measurement().budget
    }

    /// Returns the size of the database by the last measurement, and the estimated size of a new
    /// one with the same state.
    pub fn database_sizes(&self) -> (u64, u64) {
        let current = self.disk_budget().database_bytes;
        (current, new_database_bytes(&self.applied.load().state))
    }

    /// Returns whether the data directory was missing at the last fsync or the last
    /// [`Self::measure_free_space`].
    pub fn is_directory_lost(&self) -> bool {
        self.disk.space().is_directory_lost()
    }

    /// Returns how long the oldest unfinished write of the log has taken so far, or zero if no
    /// write is in progress.
    pub fn pending_write_age(&self) -> Duration {
        self.disk.pending_writes().age()
    }

    /// Returns the disk's current latency: the age of the oldest unfinished write, or the duration
    /// of a recent fsync if that is longer.
    pub fn current_write_time(&self) -> Duration {
        self.pending_write_age()
            .max(self.disk.metrics().recent_sync_time())
    }

    /// Checks that the data directory still exists, measures the free disk space, and stores both
    /// results for [`Self::is_nearly_full`] and similar methods. Queries the file system, so it may
    /// block briefly.
    ///
    /// # Errors
    ///
    /// [`DbError`] if [`Self::read_disk_stats`] fails.
    pub fn measure_free_space(&self) -> Result<(), DbError> {
        self.disk.with_db("look up the database", |db| {
            self.disk.space().check_directory(db)
        })?;
        // `check_directory` has just updated this flag. A lost directory can't be measured, and
        // counts as a full disk anyway.
        if self.is_directory_lost() {
            return Ok(());
        }

        let stats = self.read_disk_stats()?;
        self.disk
            .space()
            .record_measurement(self.directory(), stats);
        Ok(())
    }

    /// Returns the storage metrics. File sizes are from the last [`Self::measure_free_space`], so
    /// this never waits for the disk.
    pub fn metrics(&self) -> StorageStats {
        let disk_stats = self.disk.space().last_measurement();
        let disk_metrics = self.disk.metrics();
        let needed_bytes = disk_stats.budget.reserve_for(DiskUse::Change);
        StorageStats {
            fsyncs: disk_metrics.sync_times().view(),
            snapshots: disk_metrics.snapshot_times().view(),
            snapshot_written: disk_stats.snapshot_written,
            snapshot_bytes: disk_stats.snapshot_bytes,
            database_bytes: disk_stats.budget.database_bytes,
            free_bytes: disk_stats.free_bytes,
            lacks_inodes: disk_stats.lacks_inodes,
            needed_bytes,
            low_bytes: disk_budget::warning_bytes(needed_bytes),
            slow_fsyncs: disk_metrics.slow_syncs(),
            pending_write_age: self.pending_write_age(),
            is_nearly_full: self.is_nearly_full(),
        }
    }

    /// Returns the path of the data directory.
    pub fn directory(&self) -> &Path {
        self.cleanup_tracker.directory()
    }

    /// Returns where the disk may still hold purged (permanently deleted) keys, or records
    /// encrypted with a root key that a rotation has replaced.
    pub fn old_records(&self, state: &State) -> OldRecordLocation {
        match state.roots() {
            [root] => self.cleanup_tracker.old_records(root, state.purge_count()),
            // There is no root key yet, or a rotation is in progress.
            _ => OldRecordLocation::InDatabase,
        }
    }

    /// Updates the list of files with old records that [`Self::old_records`] reports: drops the
    /// files that no longer exist. Blocks.
    pub fn prune_leftover_paths(&self) {
        self.cleanup_tracker.prune_leftover_paths();
    }

    /// Creates a file for receiving a Raft snapshot with [`RaftSnapshotFile::append`] and
    /// [`RaftSnapshotFile::verify`]. The file is removed on drop, unless Raft has installed it.
    /// Blocks.
    ///
    /// # Errors
    ///
    /// [`DbError::Io`] if the file cannot be created.
    pub fn receive_snapshot(&self) -> Result<RaftSnapshotFile, DbError> {
        self.snapshot_store.receive()
    }

    /// Creates a temporary file in the data directory that only its owner can read. The file
    /// disappears when its last handle is closed, even after a crash. Blocks.
    ///
    /// # Errors
    ///
    /// [`DbError::Closed`] after [`Self::close`], [`DbError::Io`] if the file cannot be created.
    pub fn scratch_file(&self) -> Result<File, DbError> {
        let action = "create a temporary file";
        self.disk.with_db(action, |db| {
            db.dir().scratch_file().map_err(DbError::io(action))
        })
    }

    /// Returns the current storage statistics. Queries the file system, so it may block briefly.
    ///
    /// # Errors
    ///
    /// [`DbError::Closed`] after [`Self::close`], [`DbError::Io`] if a file system query fails.
    pub(crate) fn read_disk_stats(&self) -> Result<DiskStats, DbError> {
        self.disk.with_db("read the size of the database", |db| {
            let action = "read the size of the database";
            let space = system::disk_space(db.dir().path()).map_err(DbError::io(action))?;

            Ok(DiskStats {
                budget: DiskBudget::of(db.dir().path())
                    .with_new_database(new_database_bytes(&self.applied.load().state)),
                snapshot_bytes: self.snapshot_store.bytes(),
                snapshot_written: self.snapshot_store.newest_write_time(),
                free_bytes: self.disk.free_bytes(space.free_bytes),
                lacks_inodes: space.lacks_inodes,
                // The remaining fields are the fsync statistics.
                ..self.disk.metrics().load()
            })
        })
    }

    /// Makes all writes durable, closes the database and unlocks the directory, even if the log
    /// store and the state store still exist. Raft should be stopped first.
    ///
    /// # Errors
    ///
    /// [`DbError`] if some writes could not be made durable. None of those were acknowledged.
    pub async fn close(&self) -> Result<(), DbError> {
        // Ignore the error: a failed write also makes `close` fail.
        let _ = self.state_writer.store().await;
        self.disk.close().await
    }
}
