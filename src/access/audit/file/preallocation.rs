//! Preallocates disk space for audit records. Most responses are sent before their audit record is
//! written, so a full disk would otherwise lose records.

use std::fs::File;
use std::io;
use std::path::Path;

use keswick_base::limits::DISK_FREE_BYTES_MIN;
use keswick_base::os::system;

use crate::audit::settings::Mode;

/// Minimum preallocated space past the end of the audit log file. It must fit all buffered records
/// whose responses were sent without waiting for the write.
const AUDIT_PREALLOCATED_BYTES_MIN: u64 = 12 << 20;

/// Bytes that are preallocated at a time.
const PREALLOCATION_STEP_BYTES: u64 = 2 * AUDIT_PREALLOCATED_BYTES_MIN;

/// Tracks the preallocated disk space for one audit log file.
#[derive(Default)]
pub(in crate::audit) struct Preallocation {
    /// File offset up to which space is known to be available.
    end: u64,
}

impl Preallocation {
    /// Ensures that there is disk space for writing `next` bytes at offset `used`, plus a reserve.
    /// Also leaves enough free space for the cluster storage in the `neighbor` directory.
    ///
    /// Returns whether the space was preallocated. Preallocation needs required mode and file
    /// system support.
    pub(in crate::audit) fn ensure(
        &mut self,
        file: &File,
        (used, next): (u64, u64),
        mode: Mode,
        neighbor: Option<&Path>,
    ) -> io::Result<bool> {
        let end = used.saturating_add(next);
        if end.saturating_add(AUDIT_PREALLOCATED_BYTES_MIN) <= self.end {
            return Ok(mode == Mode::Required);
        }

        let free = system::disk_space_of_file(file)?.free_bytes;
        // Check the free space first, because a failed `fallocate` can use up what is left.
        let piece = PREALLOCATION_STEP_BYTES.saturating_add(next);
        let needed = piece.saturating_add(space_needed_by(neighbor));
        if free < needed {
            let message = format!("only {free} bytes free on its disk, {needed} required");
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }

        if mode == Mode::Required && !system::preallocate(file, used, piece)? {
            return Ok(false);
        }

        self.end = used.saturating_add(piece);
        Ok(mode == Mode::Required)
    }
}

/// Returns the free disk space that the cluster storage in `directory` needs to keep running: its
/// current size plus `DISK_FREE_BYTES_MIN`.
fn space_needed_by(directory: Option<&Path>) -> u64 {
    let bytes = |directory: &Path| DISK_FREE_BYTES_MIN.saturating_add(bytes_in(directory, 1));
    directory.map_or(0, bytes)
}

/// Returns the total size of the files in `directory`, descending at most `levels` subdirectories
/// deep. Unreadable entries count as zero.
fn bytes_in(directory: &Path, levels: u32) -> u64 {
    let Ok(entries) = std::fs::read_dir(directory) else {
        return 0;
    };

    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() && levels > 0 => bytes_in(&entry.path(), levels - 1),
        Ok(metadata) if metadata.is_file() => metadata.len(),
        _ => 0,
    });
    sizes.fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn space_is_preallocated_without_changing_the_file_length() {
        let mut file = tempfile::tempfile().expect("a file");
        let mut room = Preallocation::default();
        let has_room = room
            .ensure(&file, (0, 0), Mode::Required, None)
            .expect("room");
        assert!(
            has_room,
            "the disk of temporary files cannot set room aside"
        );
        let blocks = || file.metadata().expect("metadata").blocks() * 512;
        assert!(blocks() >= PREALLOCATION_STEP_BYTES);
        assert_eq!(file.metadata().expect("metadata").len(), 0);
        file.write_all(b"record\n").expect("written");
        file.set_len(7).expect("cut");
        assert!(file.metadata().expect("metadata").blocks() * 512 < PREALLOCATION_STEP_BYTES);
    }

    #[test]
    fn free_space_is_left_for_the_cluster_storage() {
        let neighbor = tempfile::tempdir().expect("a directory");
        let free = DISK_FREE_BYTES_MIN;
        assert_eq!(space_needed_by(None), 0);
        assert_eq!(space_needed_by(Some(neighbor.path())), free);
        std::fs::create_dir(neighbor.path().join("db")).expect("created");
        std::fs::write(neighbor.path().join("db/log"), [0; 1000]).expect("written");
        std::fs::write(neighbor.path().join("node"), [0; 10]).expect("written");
        assert_eq!(space_needed_by(Some(neighbor.path())), free + 1010);
        // A sparse file that is larger than any disk.
        let huge = File::create(neighbor.path().join("huge")).expect("created");
        huge.set_len(1 << 43).expect("sparse");
        let file = tempfile::tempfile().expect("a file");
        for mode in [Mode::Required, Mode::BestEffort] {
            let ensured =
                Preallocation::default().ensure(&file, (0, 0), mode, Some(neighbor.path()));
            let error = ensured.expect_err("no room");
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        }
    }

    #[test]
    fn the_next_write_counts_against_the_free_space() {
        let file = tempfile::tempfile().expect("a file");
        let mut room = Preallocation::default();
        let mut ensure = |next| room.ensure(&file, (0, next), Mode::BestEffort, None);
        ensure(0).expect("room");
        // Larger than any disk.
        let error = ensure(1 << 43).expect_err("no room");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        ensure(0).expect("room");
    }
}
