//! Makes directory entries durable. Concurrent callers share one fsync, and a failed fsync is never
//! retried.

use std::io;
use std::path::{Path, PathBuf};

use keswick_base::os::system;
use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::fd::AsFd;
use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};

/// Coordinates the fsync calls on one directory.
///
/// A failed fsync is not retried. The kernel reports the error only once and may discard the data
/// that it couldn't write, so the next fsync would succeed without writing that data. It is then
/// unknown which entries would survive a power failure, so all later calls fail too.
#[derive(Default)]
pub(super) struct DirectorySyncer {
    state: Mutex<State>,
    /// Notified when an fsync ends.
    ended: Condvar,
}

#[derive(Default)]
struct State {
    /// Sequence number of the last fsync that has started.
    started: u64,
    /// Sequence number of the last successful fsync.
    completed: u64,
    is_running: bool,
    /// Error of the fsync that has failed, if one has. It is never cleared.
    failure: Option<Errno>,
}

impl DirectorySyncer {
    /// Makes all earlier changes to the directory durable.
    ///
    /// Callers that arrive during an fsync wait and share the next one, because the running fsync
    /// may have started before their change.
    pub(super) fn sync(&self, fsync: impl FnOnce() -> Result<(), Errno>) -> Result<(), Errno> {
        let mut state = self.state.lock();
        // Only an fsync that starts after this point is certain to cover the caller's changes.
        let next_number = state.started + 1;

        loop {
            if let Some(failure) = state.failure {
                return Err(failure);
            }
            if state.completed >= next_number {
                return Ok(());
            }
            if !state.is_running {
                return self.run(state, fsync);
            }

            self.ended.wait(&mut state);
        }
    }

    /// Returns the error of the failed fsync, or `None` if none has failed.
    pub(super) fn failure(&self) -> Option<Errno> {
        self.state.lock().failure
    }

    /// Runs the next fsync without holding the lock, records its result, and wakes the waiting
    /// callers.
    fn run(
        &self,
        mut state: MutexGuard<'_, State>,
        fsync: impl FnOnce() -> Result<(), Errno>,
    ) -> Result<(), Errno> {
        state.started += 1;
        state.is_running = true;
        let number = state.started;
        drop(state);

        let result = fsync();

        let mut state = self.state.lock();
        state.is_running = false;
        match result {
            Ok(()) => state.completed = number,
            Err(failure) => state.failure = Some(failure),
        }
        self.ended.notify_all();
        result
    }

    /// Returns the number of successful fsync calls.
    #[cfg(test)]
    pub(super) fn completed(&self) -> u64 {
        self.state.lock().completed
    }
}

/// Fsyncs a directory.
pub(super) fn sync_directory(directory: impl AsFd) -> Result<(), Errno> {
    retry_on_intr(|| system::sync_to_disk(directory.as_fd()))
}

/// Returns whether `error` means that the file system doesn't support fsync on directories, as with
/// some read-only file systems.
pub(super) fn is_unsupported(error: Errno) -> bool {
    matches!(
        error,
        Errno::INVAL | Errno::ROFS | Errno::NOSYS | Errno::OPNOTSUPP
    )
}

/// Returns the directories that gain an entry when `path` and its missing parents are created.
pub(super) fn parents_to_change(path: &Path) -> Vec<PathBuf> {
    path.ancestors()
        .take_while(|path| !path.as_os_str().is_empty() && !path.exists())
        .filter_map(|path| match path.parent()? {
            // The parent of a relative path with one component is the working directory.
            parent if parent.as_os_str().is_empty() => Some(PathBuf::from(".")),
            parent => Some(parent.to_owned()),
        })
        .collect()
}

/// Fsyncs the directory at `path`, unless permissions or the file system don't allow it.
pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let synced = rustix::fs::open(path, flags, Mode::empty()).and_then(sync_directory);
    match synced {
        Ok(()) => Ok(()),
        // A process may be allowed to create a subdirectory without being allowed to read the
        // parent.
        Err(error) if error == Errno::ACCESS || is_unsupported(error) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn each_caller_waits_for_an_fsync_that_started_after_its_call() {
        let syncs = DirectorySyncer::default();
        let (started, ended) = (AtomicU64::new(0), AtomicU64::new(0));
        let overlaps = AtomicU64::new(0);
        let fsync = || {
            let number = started.fetch_add(1, Ordering::SeqCst) + 1;
            if overlaps.fetch_add(1, Ordering::SeqCst) != 0 {
                return Err(Errno::BUSY);
            }
            std::thread::yield_now();
            overlaps.fetch_sub(1, Ordering::SeqCst);
            ended.store(number, Ordering::SeqCst);
            Ok(())
        };

        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    for _ in 0..500 {
                        let before = started.load(Ordering::SeqCst);
                        syncs.sync(fsync).expect("one at a time");
                        assert!(ended.load(Ordering::SeqCst) > before);
                    }
                });
            }
        });

        assert_eq!(syncs.completed(), started.load(Ordering::SeqCst));
        assert!(syncs.failure().is_none());
    }

    #[test]
    fn an_fsync_failure_is_permanent() {
        let syncs = DirectorySyncer::default();
        syncs.sync(|| Ok(())).expect("synced");
        assert_eq!(syncs.sync(|| Err(Errno::IO)), Err(Errno::IO));
        let again = syncs.sync(|| panic!("tried again"));
        assert_eq!(again, Err(Errno::IO));
        assert_eq!(syncs.failure(), Some(Errno::IO));
    }

    #[test]
    fn creating_a_directory_changes_its_parents() {
        let root = tempfile::tempdir().expect("a directory");
        let root = root.path();
        let parents = parents_to_change(&root.join("a/b/c"));
        assert_eq!(parents, [root.join("a/b"), root.join("a"), root.to_owned()]);
        assert!(parents_to_change(root).is_empty());
        let here = parents_to_change(Path::new("no-such-directory"));
        assert_eq!(here, [Path::new(".")]);
        sync_parent(root).expect("synced");
        sync_parent(&root.join("none")).expect_err("not there");
    }
}
