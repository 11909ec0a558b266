//! Detects when another process removes or replaces a key file that this server has read, and may
//! still have cached.
//!
//! Key files are never modified, so the inode and modification time distinguish a file from a later
//! one with the same name.

use std::collections::HashMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;

use keswick_base::limits::CACHED_KEYS_MAX;
use keswick_base::os::system;
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{AtFlags, Stat, fstat, statat};
use rustix::io::Errno;

use super::Directory;

/// Inode and modification time, which together identify a file.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileIdentity {
    inode: u64,
    /// Modification time in seconds and nanoseconds.
    mtime: (i64, i64),
}

/// The *stamp* that each key file had when this server first read it: its inode and modification
/// time.
#[derive(Default)]
pub(super) struct Stamps(Mutex<State>);

#[derive(Default)]
struct State {
    files: HashMap<String, FileIdentity>,
    /// Whether a file was read but not tracked, because the `files` map was full.
    has_untracked_reads: bool,
    /// The directory's modification time at the last check and at the one before, or `None` if
    /// there was no such check. Timestamps are coarse, so a change right after a check may leave
    /// the time unchanged. The files are therefore checked once more before the directory counts as
    /// unchanged.
    directory_mtimes: [Option<(i64, i64)>; 2],
}

impl Stamps {
    /// Records that the file `name` was read. A tracked file keeps its stamp: the cache may still
    /// have the earlier file's key, so a replacement must remain visible to the next check.
    pub(super) fn record_read(&self, name: &str, metadata: &Metadata) {
        let stamp = FileIdentity {
            inode: metadata.ino(),
            mtime: (metadata.mtime(), metadata.mtime_nsec()),
        };

        let mut state = self.state();
        if state.files.contains_key(name) {
            return;
        }

        if state.files.len() >= CACHED_KEYS_MAX {
            state.has_untracked_reads = true;
        } else {
            state.files.insert(name.to_owned(), stamp);
        }
    }

    /// Stops tracking the file `name`. Called when this server removes the file itself.
    pub(super) fn untrack(&self, name: &str) {
        self.state().files.remove(name);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Directory {
    /// Returns whether another process has removed or replaced a tracked key file since the last
    /// call. Costs only one `fstat` if the directory is unchanged.
    ///
    /// Files that are reported are no longer tracked, so each removal is reported once.
    pub(crate) fn has_external_removals(&self) -> bool {
        // An error is no proof that a file was removed.
        let Ok(stat) = fstat(&self.opened) else {
            return false;
        };

        let current_mtime = Some(stamp_of(&stat).mtime);
        let files: Vec<(String, FileIdentity)> = {
            let mut state = self.stamps.state();
            let [last_mtime, earlier_mtime] = state.directory_mtimes;
            state.directory_mtimes = [current_mtime, last_mtime];
            if current_mtime == last_mtime && current_mtime == earlier_mtime {
                return false;
            }

            state
                .files
                .iter()
                .map(|(name, stamp)| (name.clone(), *stamp))
                .collect()
        };

        // Check the files without holding the lock. Only `NOENT` proves that a file is gone.
        let is_unchanged =
            |name: &str, stamp: FileIdentity| match statat(&self.opened, name, AtFlags::empty()) {
                Ok(stat) => stamp_of(&stat) == stamp,
                Err(error) => error != Errno::NOENT,
            };
        let mut has_removals = false;
        for (name, stamp) in files {
            if !is_unchanged(&name, stamp) {
                let mut state = self.stamps.state();
                // This server may have removed the file itself in the meantime.
                if state.files.get(&name) == Some(&stamp) {
                    state.files.remove(&name);
                    has_removals = true;
                }
            }
        }

        // The directory may have changed, and an untracked file can't be checked, so assume that it
        // was removed. Also empty the full map, so that later reads can be tracked again.
        let mut state = self.stamps.state();
        if std::mem::take(&mut state.has_untracked_reads) {
            state.files.clear();
            has_removals = true;
        }

        has_removals
    }
}

fn stamp_of(stat: &Stat) -> FileIdentity {
    FileIdentity {
        inode: stat.st_ino,
        mtime: (stat.st_mtime, system::modified_nanos(stat)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_removed_or_replaced_by_another_process_are_detected() {
        let root = tempfile::tempdir().expect("a directory");
        let open = || Directory::open(root.path(), "fs").expect("opened");
        let (ours, theirs) = (open(), open());
        ours.create("a", b"1").expect("created");
        ours.create("b", b"1").expect("created");
        ours.get("a").expect("read");
        assert!(!ours.has_external_removals() && !ours.has_external_removals());

        // Changes to new keys, and to keys that this server never read, are not reported.
        theirs.create("c", b"1").expect("created");
        theirs.delete("b").expect("deleted");
        assert!(!ours.has_external_removals());

        theirs.delete("a").expect("deleted");
        assert!(ours.has_external_removals() && !ours.has_external_removals());

        // The file is replaced between two checks.
        theirs.create("a", b"2").expect("created");
        ours.get("a").expect("read");
        assert!(!ours.has_external_removals());
        theirs.delete("a").expect("deleted");
        theirs.create("a", b"3").expect("created");
        assert!(ours.has_external_removals());

        // A read after the replacement doesn't hide it.
        ours.get("a").expect("read");
        theirs.delete("a").expect("deleted");
        theirs.create("a", b"4").expect("created");
        ours.get("a").expect("read");
        assert!(ours.has_external_removals());

        // This server's own deletions are not reported.
        ours.get("a").expect("read");
        ours.delete("a").expect("deleted");
        assert!(!ours.has_external_removals());
    }
}
