//! Preallocates disk space for audit records. Most responses are sent before their audit record is
//! written, so a full disk would otherwise lose records.
//!
//! Only a log in required mode preallocates. A log in best-effort mode may lose records, and only
//! checks that the space is free.

use std::fs::File;
use std::io;
use std::path::Path;

use keswick_base::disk_budget::{DiskBudget, DiskUse};
use keswick_base::os::system;

use crate::audit::settings::Mode;

/// Minimum preallocated space past the end of the audit log file. It must fit all buffered records
/// whose responses were sent without waiting for the write.
const AUDIT_PREALLOCATED_BYTES_MIN: u64 = 12 << 20;

/// Bytes that are preallocated at a time.
const PREALLOCATION_STEP_BYTES: u64 = 2 * AUDIT_PREALLOCATED_BYTES_MIN;

/// Bytes by which a required audit log extends its preallocated space on a nearly full disk.
const SMALL_STEP_BYTES: u64 = 1 << 20;

/// Tracks the preallocated disk space for one audit log file.
#[derive(Default)]
pub(in crate::audit) struct Preallocation {
    /// File offset up to which space is known to be available. In required mode, that space is
    /// preallocated. In best-effort mode, it was free at the last check.
    end: u64,
}

impl Preallocation {
    /// Ensures that there is disk space for writing `write_bytes` at `offset`, and for further
    /// records after them. `neighbor` is the cluster's data directory if it is on the same disk.
    /// The free space that its [`DiskBudget`] needs is then left untouched.
    ///
    /// Returns whether the space is preallocated, which needs required mode and file system
    /// support. In best-effort mode, this only checks that the space is free.
    pub(in crate::audit) fn ensure(
        &mut self,
        file: &File,
        offset: u64,
        write_bytes: u64,
        mode: Mode,
        neighbor: Option<&Path>,
    ) -> io::Result<bool> {
        let is_required = mode == Mode::Required;
        let end_of_write = offset.saturating_add(write_bytes);
        // Nothing is to be done while the minimum remains available after this write.
        if end_of_write.saturating_add(AUDIT_PREALLOCATED_BYTES_MIN) <= self.end {
            return Ok(is_required);
        }

        // Check the free space first, because a failed `fallocate` can use up what is left.
        let free = system::disk_space_of_file(file)?.free_bytes;
        // The budget says how many bytes a write for each purpose must leave free, so that more
        // important writes can continue on a nearly full disk.
        let budget = neighbor.map(DiskBudget::of);
        let reserve_for = |purpose| budget.map_or(0, |budget| budget.reserve_for(purpose));

        // Normally, take a full step, and leave the space that the cluster needs for changes.
        let mut step_bytes = PREALLOCATION_STEP_BYTES.saturating_add(write_bytes);
        let mut needed = step_bytes.saturating_add(reserve_for(DiskUse::Change));

        // If a required audit log fails, the server rejects even requests that only read. On a
        // nearly full disk, the log therefore takes a small step, and may use the space that is
        // reserved for the cluster's changes. `DiskUse::Reads` is the purpose of such writes, on
        // which reads depend.
        if free < needed && is_required && budget.is_some() {
            step_bytes =
                (AUDIT_PREALLOCATED_BYTES_MIN + SMALL_STEP_BYTES).saturating_add(write_bytes);
            let already_allocated = self.end.saturating_sub(offset);
            let additional_bytes = step_bytes.saturating_sub(already_allocated);
            needed = additional_bytes.saturating_add(reserve_for(DiskUse::Reads));
        }
        if free < needed {
            let message = format!("only {free} bytes free on its disk, {needed} required");
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }

        // Preallocate in required mode. `preallocate` returns false if the file system doesn't
        // support it.
        let is_unsupported = is_required && !system::preallocate(file, offset, step_bytes)?;
        if is_unsupported {
            return Ok(false);
        }

        self.end = offset.saturating_add(step_bytes);
        Ok(is_required)
    }

    /// Checks that the space is free like [`Self::ensure`], but never preallocates it.
    pub(in crate::audit) fn check_free(
        &mut self,
        file: &File,
        offset: u64,
        write_bytes: u64,
        neighbor: Option<&Path>,
    ) -> io::Result<()> {
        self.ensure(file, offset, write_bytes, Mode::BestEffort, neighbor)
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::MetadataExt as _;

    use keswick_base::disk_budget::DATABASE_DIR;

    use super::*;

    #[test]
    fn space_is_preallocated_without_changing_the_file_length() {
        let mut file = tempfile::tempfile().expect("a file");
        let mut preallocation = Preallocation::default();
        let is_preallocated = preallocation
            .ensure(&file, 0, 0, Mode::Required, None)
            .expect("room");
        assert!(
            is_preallocated,
            "the disk of temporary files cannot set room aside"
        );
        let allocated_bytes = || file.metadata().expect("metadata").blocks() * 512;
        assert!(allocated_bytes() >= PREALLOCATION_STEP_BYTES);
        assert_eq!(file.metadata().expect("metadata").len(), 0);

        // Truncating the file to its current length releases the preallocated space.
        let record = b"record\n";
        file.write_all(record).expect("written");
        file.set_len(record.len() as u64).expect("cut");
        assert!(file.metadata().expect("metadata").blocks() * 512 < PREALLOCATION_STEP_BYTES);
    }

    #[test]
    fn only_a_required_log_uses_the_space_that_changes_need() {
        let neighbor = tempfile::tempdir().expect("a directory");
        let database = neighbor.path().join(DATABASE_DIR);
        std::fs::create_dir(&database).expect("created");
        // Changes need free space for a second copy of the database. A sparse file uses no space,
        // but makes the database appear larger than any disk.
        let huge = File::create(database.join("huge")).expect("created");
        huge.set_len(1 << 43).expect("sparse");

        let file = tempfile::tempfile().expect("a file");
        let ensure =
            |mode| Preallocation::default().ensure(&file, 0, 0, mode, Some(neighbor.path()));
        let error = ensure(Mode::BestEffort).expect_err("no space");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);

        ensure(Mode::Required).expect("space");
        let reserved = file.metadata().expect("metadata").blocks() * 512;
        assert!((AUDIT_PREALLOCATED_BYTES_MIN..PREALLOCATION_STEP_BYTES).contains(&reserved));
    }

    #[test]
    fn the_next_write_counts_against_the_free_space() {
        let file = tempfile::tempfile().expect("a file");
        let mut preallocation = Preallocation::default();
        let mut ensure = |bytes| preallocation.ensure(&file, 0, bytes, Mode::BestEffort, None);
        ensure(0).expect("room");
        // Larger than any disk.
        let error = ensure(1 << 43).expect_err("no room");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        ensure(0).expect("room");
    }
}
