//! Decides what may use the disk of a node's data directory. Each use must leave some free space,
//! so that the uses stop in a fixed order while the disk fills up.
//!
//! The free space that a use must leave is its *reserve*. A rewrite copies the current state into a
//! new database, to free space or to erase deleted data.
//!
//! A new use needs a variant of `DiskUse`, and its figure in `docs/reference/limits.md`.

use std::path::Path;

const MIB: u64 = 1 << 20;

/// Name of the database's directory in the data directory.
pub const DATABASE_DIR: &str = "db";

/// Name of the directory for a new copy of the database.
pub const COPY_DIR: &str = "recovery";

/// Name of the directory of the Raft snapshots.
pub const RAFT_SNAPSHOTS_DIR: &str = "snapshots";

/// Free space that is kept for votes and for the next start.
const VOTES_BYTES: u64 = 8 * MIB;

/// Free space below which only the uses that reads depend on continue.
const FLOOR_BYTES: u64 = 16 * MIB;

/// Free space that changes must leave, in addition to the space for a second copy of the database.
const CHANGES_BYTES: u64 = 64 * MIB;

/// Space by which the database and the audit log can grow after a scheduled snapshot has been
/// refused, before changes are refused too.
const SNAPSHOT_MARGIN_BYTES: u64 = 32 * MIB;

/// Upper limit of the free space that an uploaded snapshot file must leave.
const UPLOAD_BYTES_MAX: u64 = 256 * MIB;

/// A reason to write to the disk. The uses are listed in the order in which they stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskUse {
    /// A scheduled snapshot file.
    ScheduledSnapshot,
    /// A change of the cluster, or a record of a best-effort audit log.
    Change,
    /// A snapshot file that a client uploads for a restore or merge.
    Upload,
    /// A change that only takes access away.
    Revocation,
    /// A Raft snapshot or a new copy of the database, which replaces older data.
    Compaction,
    /// A write that reads depend on: a record of a required audit log, or a log entry of a former
    /// leader. A new leader serves no read until it has committed those entries.
    Reads,
}

/// The sizes in a data directory on which the free space for each [`DiskUse`] depends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskBudget {
    /// Size of the database's files.
    pub database_bytes: u64,
    /// Size of further copies of the state: the one that a rewrite of the database is writing, and
    /// those that large changes have left in the database.
    pub copy_bytes: u64,
    /// Size of the largest Raft snapshot.
    pub raft_snapshot_bytes: u64,
}

impl DiskBudget {
    /// Reads the sizes in `data_directory`. Files that can't be read count as empty. Blocks.
    pub fn of(data_directory: &Path) -> Self {
        let sizes = |name| file_sizes(&data_directory.join(name));
        Self {
            database_bytes: sizes(DATABASE_DIR).fold(0, u64::saturating_add),
            copy_bytes: sizes(COPY_DIR).fold(0, u64::saturating_add),
            raft_snapshot_bytes: sizes(RAFT_SNAPSHOTS_DIR).max().unwrap_or(0),
        }
    }

    /// Returns this budget, given that a rewritten database would have about `new_bytes`.
    ///
    /// If the database is more than a third larger than that, the excess is taken to be former
    /// copies of the state. They already occupy the space that is reserved for a second copy. The
    /// excess is therefore added to `copy_bytes`, which [`Self::reserve_for`] subtracts from the
    /// reserve for changes.
    #[must_use]
    pub fn with_new_database(self, new_bytes: u64) -> Self {
        let excess = self
            .database_bytes
            .saturating_sub(new_bytes + new_bytes / 3);
        Self {
            copy_bytes: self.copy_bytes.saturating_add(excess),
            ..self
        }
    }

    /// Returns the free space that `purpose` must leave.
    pub fn reserve_for(&self, purpose: DiskUse) -> u64 {
        // Changes must leave space for a second copy of the database, which a large change, a
        // received Raft snapshot and a rewrite each need. Subtract what is already copied, or a
        // rewrite would stop changes by using the very space that was kept for it.
        let remaining_copy_bytes = self.database_bytes.saturating_sub(self.copy_bytes);
        let change_reserve = CHANGES_BYTES.saturating_add(remaining_copy_bytes);

        match purpose {
            // Scheduled snapshots must leave space for a rewrite and for its new Raft snapshot.
            DiskUse::ScheduledSnapshot => change_reserve
                .saturating_add(self.raft_snapshot_bytes)
                .saturating_add(SNAPSHOT_MARGIN_BYTES),
            DiskUse::Change => change_reserve,
            DiskUse::Upload => change_reserve.min(UPLOAD_BYTES_MAX),
            DiskUse::Revocation | DiskUse::Compaction => FLOOR_BYTES,
            DiskUse::Reads => VOTES_BYTES,
        }
    }

    /// Returns whether `purpose` may write `bytes` to a disk that has `free_bytes`.
    pub fn allows(&self, purpose: DiskUse, bytes: u64, free_bytes: u64) -> bool {
        free_bytes >= self.reserve_for(purpose).saturating_add(bytes)
    }

    /// Returns the free space below which a folder of scheduled snapshots on this disk is reported.
    pub fn snapshot_warning_bytes(&self) -> u64 {
        self.reserve_for(DiskUse::ScheduledSnapshot)
            .saturating_add(CHANGES_BYTES)
    }
}

/// Returns the free space below which the disk is reported as filling up, if changes must leave
/// `reserve_for_changes`.
pub fn warning_bytes(reserve_for_changes: u64) -> u64 {
    reserve_for_changes.saturating_mul(3)
}

/// Returns the size of each file in `directory`.
fn file_sizes(directory: &Path) -> impl Iterator<Item = u64> + use<> {
    std::fs::read_dir(directory)
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.ok()?.metadata().ok())
        .filter(std::fs::Metadata::is_file)
        .map(|metadata| metadata.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_uses_stop_in_the_order_of_their_declaration() {
        use DiskUse::{Change, Compaction, Reads, Revocation, ScheduledSnapshot, Upload};

        for database_bytes in [0, MIB, 368 * MIB, u64::MAX / 2] {
            for copy_bytes in [0, database_bytes / 2, 2 * database_bytes] {
                let budget = DiskBudget {
                    database_bytes,
                    copy_bytes,
                    raft_snapshot_bytes: 0,
                };
                let reserve = |purpose| budget.reserve_for(purpose);

                assert!(reserve(ScheduledSnapshot) > reserve(Change));
                assert!(reserve(Change) >= reserve(Upload));
                assert!(reserve(Upload) > reserve(Revocation).max(reserve(Compaction)));
                assert!(reserve(Revocation).min(reserve(Compaction)) > reserve(Reads));
            }
        }
    }

    #[test]
    fn a_rewrite_fits_into_what_scheduled_snapshots_leave_and_stops_no_change() {
        let mut budget = DiskBudget {
            database_bytes: 600 * MIB,
            copy_bytes: 0,
            raft_snapshot_bytes: 200 * MIB,
        };
        let free = budget.reserve_for(DiskUse::ScheduledSnapshot);
        let output = budget.database_bytes + budget.raft_snapshot_bytes;
        assert!(budget.allows(DiskUse::Compaction, output, free));

        budget.copy_bytes = budget.database_bytes;
        assert!(budget.allows(DiskUse::Change, 0, free - output));
    }

    #[test]
    fn the_copies_of_large_changes_stop_no_change_with_the_planned_space() {
        let state = 150 * MIB;
        let budget = DiskBudget {
            database_bytes: 3 * state,
            ..DiskBudget::default()
        };

        // The manual plans this much free space for a database that has only the state. Large
        // changes have since added two copies of the state to the database.
        let planned_free = 320 * MIB + 3 * state;
        let free = planned_free - 2 * state;
        assert!(!budget.allows(DiskUse::Change, 0, free));
        assert!(
            budget
                .with_new_database(state)
                .allows(DiskUse::Change, 0, free)
        );
    }

    #[test]
    fn the_sizes_are_read_from_the_data_directory() {
        let data = tempfile::tempdir().expect("a directory");
        assert_eq!(DiskBudget::of(data.path()), DiskBudget::default());

        for (directory, bytes) in [(DATABASE_DIR, 100), (COPY_DIR, 10), (RAFT_SNAPSHOTS_DIR, 1)] {
            let directory = data.path().join(directory);
            std::fs::create_dir(&directory).expect("created");
            std::fs::write(directory.join("one"), vec![0; bytes]).expect("written");
            std::fs::write(directory.join("two"), vec![0; 2 * bytes]).expect("written");
        }

        let expected = DiskBudget {
            database_bytes: 300,
            copy_bytes: 30,
            raft_snapshot_bytes: 2,
        };
        assert_eq!(DiskBudget::of(data.path()), expected);
    }

    #[test]
    fn the_manual_has_these_figures() {
        let manual = include_str!("../docs/reference/limits.md");
        let budget = DiskBudget::default();
        let row = |bytes: u64, rest: &str| format!("| {} MiB{rest}", bytes / MIB);
        let reserve = |purpose| budget.reserve_for(purpose);

        for row in [
            row(
                warning_bytes(CHANGES_BYTES),
                " plus three times the database |",
            ),
            row(
                reserve(DiskUse::ScheduledSnapshot),
                " plus the database and a Raft snapshot |",
            ),
            row(reserve(DiskUse::Change), " plus the database |"),
            row(reserve(DiskUse::Revocation), " | revocations"),
            row(reserve(DiskUse::Compaction), " plus their size |"),
            row(reserve(DiskUse::Reads), " | a required audit log"),
            row(
                budget.snapshot_warning_bytes(),
                " plus the database and a Raft snapshot, ",
            ),
            format!("at most {} MiB", UPLOAD_BYTES_MAX / MIB),
        ] {
            assert!(manual.contains(&row), "the manual lacks '{row}'");
        }
    }
}
