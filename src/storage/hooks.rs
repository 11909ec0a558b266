//! Hooks that let tests simulate a slow, full or broken disk or a reboot, or stop between two
//! steps.
//!
//! The server uses [`NoopDiskHooks`], whose hooks do nothing.

use std::io;

/// File that is about to be written or synced.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum DiskFile {
    /// The database: log, vote, applied state.
    Database,
    /// A Raft snapshot.
    Snapshot,
}

/// A point between two writes at which a crash must be harmless.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// New log entries are written, but not synced.
    EntriesWritten,
    /// The new log entries are durable.
    EntriesSynced,
    /// A vote is written, but not synced.
    VoteWritten,
    /// The vote is durable.
    VoteSynced,
    /// The end of the log is removed.
    Truncated,
    /// The applied state is durable, so the start of the log can be purged.
    PurgeSynced,
    /// The position up to which the log is purged is recorded.
    PurgeMarked,
    /// Some of the purged entries are deleted.
    PurgeHalfRemoved,
    /// All purged entries are deleted.
    PurgeRemoved,
    /// Changes of the applied state are written.
    Applied,
    /// A Raft snapshot is written to a temporary file.
    SnapshotWritten,
    /// The snapshot's file is synced.
    SnapshotSynced,
    /// The snapshot's file has its final name.
    SnapshotRenamed,
    /// The snapshot's final name is durable.
    SnapshotStored,
    /// The state of a received snapshot is written to a new table (a sled tree).
    InstallTreeWritten,
    /// The new state table is durable.
    InstallTreeSynced,
    /// The switch (flip) to the new state table is written.
    InstallFlipped,
    /// The switch to the new state table is durable.
    InstallFlipSynced,
    /// The old state table is removed.
    InstallOldDropped,
    /// A [renewal](crate::renewal::Renewal) has copied the state into a new database.
    RenewalStateCopied,
    /// The new database is complete and closed.
    RenewalCopyClosed,
    /// The directories of the old and the new database are swapped.
    RenewalExchanged,
    /// The old database is removed.
    RenewalOldRemoved,
}

/// Hooks for injecting disk faults. Every method runs on a thread that may block.
pub trait DiskHooks: Send + Sync + 'static {
    /// Called before a write.
    ///
    /// # Errors
    ///
    /// A returned error is treated as a disk error, and nothing is written.
    fn before_write(&self, _file: DiskFile) -> io::Result<()> {
        Ok(())
    }

    /// Called before an fsync.
    ///
    /// # Errors
    ///
    /// An error is treated as a failure of the fsync.
    fn before_fsync(&self, _file: DiskFile) -> io::Result<()> {
        Ok(())
    }

    /// Returns the free space to assume when the file system reports `actual`.
    fn free_bytes(&self, actual: u64) -> u64 {
        actual
    }

    /// Returns an ID that changes whenever the machine is restarted, or `None` if the system
    /// provides none. As long as the ID is the same, the files have all writes, even those that
    /// were not synced.
    fn boot_id(&self) -> Option<String> {
        keswick_base::os::system::boot_id()
    }

    /// Called when `step` is done and the next one has not begun.
    fn reached(&self, _step: Step) {}
}

/// Hooks that do nothing, for production.
#[derive(Clone, Copy, Default, Debug)]
pub struct NoopDiskHooks;

impl DiskHooks for NoopDiskHooks {}
