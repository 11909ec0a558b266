//! Tracks whether the disk is nearly full, and whether the data directory still exists.
//!
//! A write that runs out of space stops the node, so writes are rejected early.
//! `keswick_base::disk_budget` decides when.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use keswick_base::disk_budget::DiskUse;
use keswick_base::tasks::published::Published;

use crate::db::DurableDb;
use crate::error::DbError;
use crate::stats::DiskStats;

/// Result of the last measurement of disk space.
pub(crate) struct DiskSpace {
    is_nearly_full: AtomicBool,
    is_directory_lost: AtomicBool,
    last_measurement: Published<DiskStats>,
}

impl DiskSpace {
    pub(crate) fn new() -> Self {
        Self {
            is_nearly_full: AtomicBool::new(false),
            is_directory_lost: AtomicBool::new(false),
            last_measurement: Published::new(DiskStats::default()),
        }
    }

    /// Returns the last measurement, without accessing the disk.
    pub(crate) fn last_measurement(&self) -> DiskStats {
        **self.last_measurement.load()
    }

    /// Returns whether changes must be rejected. A lost data directory counts as a full disk,
    /// because a restart wouldn't find what is written to it.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.is_nearly_full.load(Ordering::Relaxed) || self.is_directory_lost()
    }

    /// Returns whether `purpose` may write `bytes`, by the last measurement.
    pub(crate) fn allows(&self, purpose: DiskUse, bytes: u64) -> bool {
        !self.is_directory_lost() && self.last_measurement().allows(purpose, bytes)
    }

    pub(crate) fn is_directory_lost(&self) -> bool {
        self.is_directory_lost.load(Ordering::Relaxed)
    }

    /// Checks whether a restart would find the database, and stores the result for
    /// [`Self::is_directory_lost`]. Logs when the result changes. A lost directory is not an error.
    /// Blocks.
    pub(crate) fn check_directory(&self, db: &DurableDb) -> Result<(), DbError> {
        let is_lost = db
            .is_data_file_lost()
            .map_err(DbError::io("look up the database"))?;

        let path = db.dir().path().display();
        let was_lost = self.is_directory_lost.swap(is_lost, Ordering::Relaxed);
        match (was_lost, is_lost) {
            (false, true) => tracing::error!(
                %path,
                "the data directory was deleted or moved; this node rejects changes, and has its \
                 keys only in memory. Do not restart it: run 'kes cluster snapshot save FILE' now, \
                 and see 'A deleted data directory' in repair/recovery.md"
            ),
            (true, false) => {
                tracing::warn!(%path, "the data directory is back; accepting writes again");
            }
            _ => {}
        }
        Ok(())
    }

    /// Stores a measurement of the disk with `directory`, and logs when the disk becomes nearly
    /// full or recovers.
    pub(crate) fn record_measurement(&self, directory: &Path, stats: DiskStats) {
        if stats.lacks_inodes && !self.last_measurement().lacks_inodes {
            tracing::error!(
                path = %directory.display(),
                "the disk has almost no free inodes ('df -i'), without which this node can't start"
            );
        }
        self.last_measurement.publish(stats);

        let free_bytes = stats.free_bytes;
        let needed = stats.budget.reserve_for(DiskUse::Change);
        let is_nearly_full = free_bytes < needed;

        let was_nearly_full = self.is_nearly_full.swap(is_nearly_full, Ordering::Relaxed);
        match (was_nearly_full, is_nearly_full) {
            (false, true) => tracing::error!(
                free_bytes,
                needed_bytes = needed,
                path = %directory.display(),
                "disk space low; rejecting writes until space is freed"
            ),
            (true, false) => {
                tracing::warn!(free_bytes, "disk space recovered; accepting writes again");
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use keswick_base::disk_budget::DiskBudget;

    use super::*;

    #[test]
    fn a_disk_is_nearly_full_until_a_second_copy_of_the_database_fits() {
        let space = DiskSpace::new();
        assert!(!space.is_nearly_full());

        let reserve = DiskBudget::default().reserve_for(DiskUse::Change);
        for (free, database, is_nearly_full) in [
            (reserve, 0, false),
            (reserve - 1, 0, true),
            (reserve, 1, true),
            (reserve + 1, 1, false),
            (u64::MAX - 1, u64::MAX, true),
        ] {
            space.record_measurement(
                Path::new("data"),
                DiskStats {
                    free_bytes: free,
                    budget: DiskBudget {
                        database_bytes: database,
                        ..DiskBudget::default()
                    },
                    ..DiskStats::default()
                },
            );
            assert_eq!(space.is_nearly_full(), is_nearly_full, "{free} {database}");
        }
    }
}
