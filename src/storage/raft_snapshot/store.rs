//! Stores Raft snapshots. A snapshot holds the state as of one log entry, and is sent to members
//! that lack the earlier entries.
//!
//! The files are named `<dir>/snapshots/<index + 1>-<term>-<node>.snap`, so they sort by log index.
//! A file gets its final name once it is complete and synced (`storage::raft_snapshot_file`).
//! Corrupted files are quarantined.
//!
//! To *quarantine* a file is to move it to `<dir>/quarantine/`, where the server never reads it
//! again. `next_index` returns the index after a log ID, or 0 for `None`. Calls of
//! `reached(Step::…)` do nothing in a server. They let tests stop between two steps.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use keswick_state_machine::State;
use parking_lot::Mutex;

use crate::dir::{self, DataDir, DirError};
use crate::error::DbError;
use crate::hooks::{DiskFile, DiskHooks, Step};
use crate::raft_snapshot_file::{RaftSnapshotFile, snapshot_name};
use crate::state::applied::AppliedState;
use crate::type_config::Snapshot;
use crate::types::{LogId, SnapshotMeta, next_index};

const EXTENSION: &str = "snap";
const TEMPORARY_EXTENSION: &str = "tmp";

/// Number of Raft snapshots kept, so that there is a spare if the newest is corrupted.
const SNAPSHOTS_KEPT: usize = 2;

/// The Raft snapshots of a node.
pub(crate) struct RaftSnapshotStore {
    path: PathBuf,
    hooks: Arc<dyn DiskHooks>,
    /// The newest snapshot.
    current: Mutex<Option<StoredSnapshot>>,
    /// Counter for the names of temporary files.
    next_temporary_number: AtomicU64,
}

#[derive(Clone)]
struct StoredSnapshot {
    meta: SnapshotMeta,
    file: RaftSnapshotFile,
}

impl RaftSnapshotStore {
    /// Opens the snapshot directory and selects the newest usable Raft snapshot. It must be intact,
    /// not ahead of the applied state, and not older than the start of the log. Blocks.
    ///
    /// An interrupted installation or a power loss can leave a snapshot that is ahead of the state.
    /// Such a snapshot is removed. The leader sends it again, or this node rebuilds it.
    pub(crate) fn open(
        dir: &DataDir,
        hooks: Arc<dyn DiskHooks>,
        applied: Option<LogId>,
        purged: Option<LogId>,
    ) -> Result<Self, DirError> {
        let path = dir.snapshots();
        dir::create_directory(&path)?;
        remove_temporary(&path)?;

        let current = newest_usable(dir, &path, applied, purged)?;
        Ok(Self {
            path,
            hooks,
            current: Mutex::new(current),
            next_temporary_number: AtomicU64::new(0),
        })
    }

    /// Returns the newest Raft snapshot, if there is one.
    pub(crate) fn current(&self) -> Option<Snapshot> {
        let current = self.current.lock();
        current.as_ref().map(StoredSnapshot::snapshot)
    }

    /// Removes all Raft snapshots older than the current one. Does nothing and returns `false` if
    /// the current snapshot doesn't include the log entry `position`. Blocks.
    pub(crate) fn remove_replaced(&self, position: Option<LogId>) -> Result<bool, DbError> {
        let current = self.current();
        let includes_position =
            |current: &Snapshot| next_index(current.meta.last_log_id) >= next_index(position);
        let Some(current) = current.filter(includes_position) else {
            return Ok(false);
        };

        // File names sort by log index. Keep newer files, because they are being installed.
        let mut files = list_newest_first(&self.path).map_err(removal_failed)?;
        files.retain(|file| file.as_path() < current.snapshot.path());
        files
            .iter()
            .try_for_each(|old| remove(old))
            .and_then(|()| dir::sync_directory(&self.path))
            .map_err(removal_failed)?;
        Ok(true)
    }

    /// Writes the applied state to a new Raft snapshot, makes that the current one, and removes the
    /// snapshots beyond [`SNAPSHOTS_KEPT`]. Blocks.
    pub(crate) fn build(&self, applied: &AppliedState) -> Result<Snapshot, DbError> {
        let meta = SnapshotMeta {
            last_log_id: applied.last_applied,
            last_membership: applied.membership.clone(),
        };

        let temporary = self.create_temporary()?;
        self.before_write()?;
        temporary.write(&meta, &applied.state)?;
        self.hooks.reached(Step::SnapshotWritten);

        let stored = self.sync_and_rename(&temporary, meta)?;
        self.make_current(&stored);
        self.remove_old(SNAPSHOTS_KEPT)?;
        Ok(stored.snapshot())
    }

    /// Creates a temporary file for receiving a Raft snapshot. Blocks.
    pub(crate) fn receive(&self) -> Result<RaftSnapshotFile, DbError> {
        self.before_write()?;
        self.create_temporary()
    }

    /// Stores the verified Raft snapshot `file` under its final name, without making it the current
    /// one. Blocks.
    pub(crate) fn adopt(
        &self,
        file: &RaftSnapshotFile,
        meta: &SnapshotMeta,
    ) -> Result<UninstalledSnapshot, DbError> {
        // A file from `receive` only needs to be renamed. Any other file is copied into the
        // directory first.
        let is_in_directory = file.path().parent() == Some(&self.path);
        let received = if is_in_directory {
            file.clone()
        } else {
            self.copy(file)?
        };
        self.hooks.reached(Step::SnapshotWritten);

        Ok(UninstalledSnapshot(
            self.sync_and_rename(&received, meta.clone())?,
        ))
    }

    /// Makes the stored Raft snapshot `adopted` the current one, and removes all others. Blocks.
    pub(crate) fn replace_all(&self, adopted: &UninstalledSnapshot) -> Result<(), DbError> {
        self.make_current(&adopted.0);
        self.remove_old(1)
    }

    /// Returns the total size of the files in the snapshot directory. What can't be read counts as
    /// empty.
    pub(crate) fn bytes(&self) -> u64 {
        std::fs::read_dir(&self.path)
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| Some(entry.metadata().ok()?.len()))
            .sum()
    }

    /// Returns the Unix time at which the newest Raft snapshot was written, if there is one.
    pub(crate) fn newest_write_time(&self) -> Option<i64> {
        let file = self.current()?.snapshot;
        let written = std::fs::metadata(file.path()).ok()?.modified().ok()?;
        let since_epoch = written.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        i64::try_from(since_epoch.as_secs()).ok()
    }

    /// Lets a test inject a write error. Does nothing in a server.
    fn before_write(&self) -> Result<(), DbError> {
        self.hooks
            .before_write(DiskFile::Snapshot)
            .map_err(DbError::io("write a snapshot"))
    }

    fn create_temporary(&self) -> Result<RaftSnapshotFile, DbError> {
        let number = self.next_temporary_number.fetch_add(1, Ordering::Relaxed);
        let path = self.path.join(format!("{number}.{TEMPORARY_EXTENSION}"));
        RaftSnapshotFile::create(path).map_err(DbError::io("create a snapshot"))
    }

    fn copy(&self, source: &RaftSnapshotFile) -> Result<RaftSnapshotFile, DbError> {
        self.before_write()?;
        let target = self.create_temporary()?;
        target
            .copy_from(source)
            .map_err(DbError::io("copy a snapshot"))?;
        Ok(target)
    }

    /// Syncs a complete file and renames it to its final name.
    fn sync_and_rename(
        &self,
        file: &RaftSnapshotFile,
        meta: SnapshotMeta,
    ) -> Result<StoredSnapshot, DbError> {
        self.hooks
            .before_fsync(DiskFile::Snapshot)
            .and_then(|()| file.sync())
            .map_err(DbError::io("sync a snapshot"))?;
        self.hooks.reached(Step::SnapshotSynced);

        let name = snapshot_name(meta.last_log_id);
        let path = self.path.join(format!("{name}.{EXTENSION}"));
        std::fs::rename(file.path(), &path).map_err(DbError::io("rename a snapshot"))?;
        file.keep();
        self.hooks.reached(Step::SnapshotRenamed);

        File::open(&self.path)
            .and_then(|directory| directory.sync_all())
            .map_err(DbError::io("sync the snapshot directory"))?;
        self.hooks.reached(Step::SnapshotStored);

        // Open the file again, because the old handle still has the temporary path.
        let file = RaftSnapshotFile::open(path).map_err(DbError::io("open a snapshot"))?;
        Ok(StoredSnapshot { meta, file })
    }

    /// Makes `new` the current snapshot, unless a newer one was installed while `new` was being
    /// built.
    fn make_current(&self, new: &StoredSnapshot) {
        let mut current = self.current.lock();
        let newest = current
            .as_ref()
            .and_then(|current| current.meta.last_log_id);
        if current.is_none() || next_index(new.meta.last_log_id) >= next_index(newest) {
            *current = Some(new.clone());
        }
    }

    /// Removes all Raft snapshots except the newest `keep_count`.
    fn remove_old(&self, keep_count: usize) -> Result<(), DbError> {
        let files = list_newest_first(&self.path).map_err(removal_failed)?;
        files
            .iter()
            .skip(keep_count)
            .try_for_each(|old| remove(old).map_err(removal_failed))
    }
}

fn removal_failed(error: DirError) -> DbError {
    DbError::io("remove old snapshots")(io::Error::other(error))
}

/// A Raft snapshot that is stored under its final name, but whose state is not installed yet.
pub(crate) struct UninstalledSnapshot(StoredSnapshot);

impl StoredSnapshot {
    fn snapshot(&self) -> Snapshot {
        Snapshot {
            meta: self.meta.clone(),
            snapshot: self.file.clone(),
        }
    }
}

/// Removes the temporary files that a crash has left.
fn remove_temporary(path: &Path) -> Result<(), DirError> {
    let mut files = all_files(path)?;
    files.retain(|file| !is_complete(file));
    files.iter().try_for_each(|file| remove(file))
}

/// Returns the newest intact Raft snapshot that is not ahead of `applied`, or `None` if there is
/// none that reaches `purged`, the last entry before the log. On the way, removes the snapshots
/// that are ahead, and quarantines those that can't be read.
fn newest_usable(
    dir: &DataDir,
    path: &Path,
    applied: Option<LogId>,
    purged: Option<LogId>,
) -> Result<Option<StoredSnapshot>, DirError> {
    for file in list_newest_first(path)? {
        match check_file(&file) {
            Ok(snapshot) if next_index(snapshot.meta.last_log_id) > next_index(applied) => {
                tracing::warn!(
                    file = %file.display(),
                    "removed a snapshot newer than the applied state"
                );
                remove(&file)?;
            }
            Ok(snapshot) => {
                // A snapshot that ends before the log begins would leave a hole. Older snapshots
                // end even earlier, so the search stops in either case.
                let is_usable = next_index(snapshot.meta.last_log_id) >= next_index(purged);
                return Ok(is_usable.then_some(snapshot));
            }
            Err(error) if error.is_from_newer_version() => {
                tracing::warn!(
                    file = %file.display(),
                    "moved a snapshot of a newer version of this program to the quarantine: {error}"
                );
                dir.move_to_quarantine(&[file])?;
            }
            Err(error) => {
                let file_name = file.display();
                tracing::error!(
                    file = %file_name,
                    %error,
                    "moved a corrupted snapshot to the quarantine"
                );
                dir.move_to_quarantine(&[file])?;
            }
        }
    }

    Ok(None)
}

/// Returns the state in the newest intact Raft snapshot of `dir`, or `None` if there is no such
/// snapshot. Changes nothing. Blocks.
pub(crate) fn newest_intact_state(dir: &DataDir) -> Option<AppliedState> {
    let files = list_newest_first(&dir.snapshots()).ok()?;
    files.iter().find_map(|file| {
        let StoredSnapshot { meta, file } = check_file(file).ok()?;
        Some(AppliedState {
            state: file.load(&meta, &State::default()).ok()?,
            last_applied: meta.last_log_id,
            membership: meta.last_membership,
            ..AppliedState::default()
        })
    })
}

/// Lists the complete Raft snapshots, newest first.
fn list_newest_first(path: &Path) -> Result<Vec<PathBuf>, DirError> {
    let mut files = all_files(path)?;
    files.retain(|file| is_complete(file));
    files.sort_by(|first, second| second.cmp(first));
    Ok(files)
}

fn is_complete(file: &Path) -> bool {
    file.extension()
        .is_some_and(|extension| extension == EXTENSION)
}

fn all_files(path: &Path) -> Result<Vec<PathBuf>, DirError> {
    let list_error = |source| DirError::Io {
        action: "list",
        path: path.to_owned(),
        source,
    };

    let mut files = Vec::new();
    for entry in std::fs::read_dir(path).map_err(list_error)? {
        files.push(entry.map_err(list_error)?.path());
    }
    Ok(files)
}

fn remove(file: &Path) -> Result<(), DirError> {
    match std::fs::remove_file(file) {
        // Ignore a missing file, because an error would stop the node. A database rewrite and a new
        // snapshot may both try to remove it.
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(DirError::Io {
            action: "remove",
            path: file.to_owned(),
            source,
        }),
        _ => Ok(()),
    }
}

/// Opens the Raft snapshot at `path` and checks its digests, without decoding its state.
fn check_file(path: &Path) -> Result<StoredSnapshot, DbError> {
    let file = RaftSnapshotFile::open(path.to_owned()).map_err(DbError::io("open a snapshot"))?;
    let meta = file.check_digests()?;
    Ok(StoredSnapshot { meta, file })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_a_missing_snapshot_succeeds() {
        let folder = tempfile::tempdir().expect("folder");
        let file = folder.path().join("1-1-1.snap");
        std::fs::write(&file, "old").expect("written");
        remove(&file).expect("removed");
        remove(&file).expect("no error for a missing file");
        remove(folder.path()).expect_err("a directory");
    }
}
