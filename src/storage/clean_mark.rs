//! Tracks when this node's disk was last cleaned.
//!
//! The database keeps deleted and overwritten bytes in its file. *Cleaning* erases the
//! [old records](OldRecordLocation) among them by rewriting the database, and stores a cleanup mark
//! that says which root key and how many purges the cleanup has covered.
//!
//! Table `meta`: `clean` → [`LastCleanupRecord`], missing until the disk is first cleaned.
//! `storage::renewal` writes the mark into the new database, so that both take effect
//! together.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use keswick_crypto::at_rest::{Epoch, FIRST_EPOCH};
use keswick_state_machine::RootKeyInfo;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::db::Tables;
use crate::error::DbError;
use crate::log::table::{encode, get, put};

const CLEAN_MARK_KEY: &[u8] = b"clean";

/// The *cleanup mark*, which identifies the root key that was current at the last disk cleanup. The
/// default value matches no root key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LastCleanupRecord {
    /// Sequence number of the root key, starting at 1.
    pub(crate) epoch: Epoch,
    /// ID of the root key. Distinguishes a restored cluster from the previous one, which used the
    /// same epochs.
    pub(crate) key_id: [u8; 8],
    /// Number of key purges (permanent deletions) that had happened when the disk was cleaned.
    pub(crate) purges: u64,
    /// Other files and directories that may still contain older records, relative to the data
    /// directory.
    pub(crate) left: Vec<String>,
}

/// Where a node's disk may still have *old records*: purged keys, or records that are encrypted
/// with an older root key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OldRecordLocation {
    /// The disk has no such records.
    Nowhere,
    /// Old records may remain in these files and directories, which are kept because the operator
    /// may need them.
    InOtherFiles(Vec<PathBuf>),
    /// Old records may remain in the database, the Raft log or Raft snapshots.
    InDatabase,
}

/// Tracks the last disk cleanup. Clones share the same `LastCleanupRecord`.
#[derive(Clone)]
pub(crate) struct DiskCleanupTracker {
    directory: PathBuf,
    mark: Arc<Mutex<Option<LastCleanupRecord>>>,
}

impl DiskCleanupTracker {
    /// Loads the last disk cleanup from the database. `directory` is the data directory.
    pub(crate) fn read(tables: &Tables, directory: &Path) -> Result<Self, DbError> {
        let stored = get(
            &tables.meta,
            CLEAN_MARK_KEY,
            "for which root key the disk was cleaned",
        )?;

        let tracker = Self {
            directory: directory.to_owned(),
            mark: Arc::new(Mutex::new(stored)),
        };
        tracker.prune_leftover_paths();
        Ok(tracker)
    }

    /// Returns the path of the data directory.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns where the disk may still hold purged keys, or records encrypted with a root key
    /// older than `root`. `purges` is the number of key purges so far.
    pub(crate) fn old_records(&self, root: &RootKeyInfo, purges: u64) -> OldRecordLocation {
        let mark = self.mark();
        let Some(mark) = &*mark else {
            // The disk was never cleaned. That is only needed after a rotation or a purge.
            return if root.epoch == FIRST_EPOCH && purges == 0 {
                OldRecordLocation::Nowhere
            } else {
                OldRecordLocation::InDatabase
            };
        };

        let is_same_root = mark.epoch == root.epoch && mark.key_id == root.key_id;
        let is_up_to_date = is_same_root && mark.purges >= purges;
        if !is_up_to_date {
            OldRecordLocation::InDatabase
        } else if mark.left.is_empty() {
            OldRecordLocation::Nowhere
        } else {
            let paths = mark.left.iter().map(|name| self.directory.join(name));
            OldRecordLocation::InOtherFiles(paths.collect())
        }
    }

    /// Drops the paths that no longer exist from the list of leftover files. Changes only the mark
    /// in memory, so [`Self::read`] repeats this at each start. Blocks.
    pub(crate) fn prune_leftover_paths(&self) {
        if let Some(mark) = &mut *self.mark() {
            // Keep a path whose existence can't be checked.
            let exists = |name: &String| self.directory.join(name).try_exists().unwrap_or(true);
            mark.left.retain(exists);
        }
    }

    /// Marks the disk as needing another cleanup if new log entries use an older root key than the
    /// last cleanup. `oldest` is the oldest root key epoch in those entries, or `None` if they have
    /// no encrypted records. A node that was unreachable during a rotation can receive such
    /// entries.
    pub(crate) fn reset_if_older_epoch(
        &self,
        tables: &Tables,
        oldest: Option<Epoch>,
    ) -> Result<(), DbError> {
        let mut mark = self.mark();
        let is_older = match (&*mark, oldest) {
            (Some(mark), Some(oldest)) => oldest < mark.epoch,
            _ => false,
        };

        if is_older {
            // This mark matches no root key, so `old_records` reports `InDatabase` again.
            let empty_mark = LastCleanupRecord::default();
            write(tables, &empty_mark)?;
            *mark = Some(empty_mark);
        }
        Ok(())
    }

    /// Updates the in-memory cleanup mark. The caller must already have written it to the database.
    pub(crate) fn set(&self, mark: LastCleanupRecord) {
        *self.mark() = Some(mark);
    }

    fn mark(&self) -> MutexGuard<'_, Option<LastCleanupRecord>> {
        self.mark.lock()
    }
}

/// Writes the cleanup mark to the database.
pub(crate) fn write(tables: &Tables, mark: &LastCleanupRecord) -> Result<(), DbError> {
    let encoded = encode("for which root key the disk was cleaned", mark)?;
    put(&tables.meta, CLEAN_MARK_KEY, &encoded)
}
