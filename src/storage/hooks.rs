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
#[allow(missing_docs, reason = "each name is the step that has just been done")]
pub enum Step {
    EntriesWritten,
    EntriesSynced,
    VoteWritten,
    VoteSynced,
    Truncated,
    PurgeSynced,
    PurgeMarked,
    PurgeHalfRemoved,
    PurgeRemoved,
    Applied,
    SnapshotWritten,
    SnapshotSynced,
    SnapshotRenamed,
    SnapshotStored,
    InstallTreeWritten,
    InstallTreeSynced,
    InstallFlipped,
    InstallFlipSynced,
    InstallOldDropped,
    RenewalStateCopied,
    RenewalCopyClosed,
    RenewalExchanged,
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
