//! Makes the writes of sled durable.
//!
//! sled calls `sync_file_range` after each write, and then overwrites older copies of the data. On
//! Linux, that function syncs neither the disk's cache nor the length of the file, so a power cut
//! could destroy both copies. This module defines a function of the same name, which the linker
//! uses instead of the one in the C library.
//!
//! The kernel reports a failed write only once for each descriptor, and sled's background thread
//! ignores the errors of its own fsyncs. The function therefore syncs through a separate
//! descriptor, and remembers its first error ([`DataFile`]).

#![expect(
    unsafe_code,
    reason = "only a function with the unmangled name can replace that of the C library"
)]

use std::ffi::{c_int, c_uint};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, MutexGuard, RwLock};
use rustix::fs::{Stat, fstat};

/// Whether sled has called [`sync_file_range`] in this process.
static IS_CALLED: AtomicBool = AtomicBool::new(false);

/// The data files of the open databases. The list is global, because sled passes nothing but its
/// own descriptor.
static DATA_FILES: Mutex<Vec<Weak<DataFile>>> = Mutex::new(Vec::new());

unsafe extern "C" {
    safe fn fdatasync(file: c_int) -> c_int;
    #[cfg_attr(target_os = "macos", link_name = "__error")]
    safe fn __errno_location() -> *mut c_int;
}

/// A separate descriptor of sled's data file. While it exists, all writes of sled are synced
/// through it.
pub(super) struct DataFile {
    file: File,
    /// Identifies the file by its device and inode.
    stat: Stat,
    /// Lets [`Self::check`] wait for the syncs in progress. Each sync holds a read lock until it
    /// has stored its error.
    syncs: RwLock<()>,
    /// Error number of the first sync that failed.
    failure: OnceLock<c_int>,
}

impl DataFile {
    /// Makes [`sync_file_range`] sync the data file through the descriptor `file` instead of sled's
    /// own, until the returned value is dropped.
    pub(super) fn register(file: File) -> io::Result<Arc<Self>> {
        let registered = Arc::new(Self {
            stat: fstat(&file)?,
            file,
            syncs: RwLock::default(),
            failure: OnceLock::new(),
        });

        let mut files = data_files();
        files.retain(|file| file.strong_count() > 0);
        files.push(Arc::downgrade(&registered));
        Ok(registered)
    }

    /// Returns an error if any sync has failed. Waits for the syncs in progress, because one of
    /// them may have received the error of a write whose own sync succeeded.
    pub(super) fn check(&self) -> io::Result<()> {
        // The write lock is only granted once every sync in progress has released its read lock.
        drop(self.syncs.write());
        match self.failure.get() {
            Some(errno) => Err(io::Error::from_raw_os_error(*errno)),
            None => Ok(()),
        }
    }

    /// Syncs the file. After one failure, every call fails: the kernel may have dropped the pages
    /// that it couldn't write.
    fn sync(&self) -> Result<(), c_int> {
        let _in_progress = self.syncs.read();
        if let Err(errno) = sync_descriptor(self.file.as_fd()) {
            self.failure.get_or_init(|| errno);
        }
        match self.failure.get() {
            Some(errno) => Err(*errno),
            None => Ok(()),
        }
    }
}

fn data_files() -> MutexGuard<'static, Vec<Weak<DataFile>>> {
    DATA_FILES.lock()
}

/// Syncs the whole file. On failure, returns -1 and sets `errno` like the C library's function;
/// sled then rejects all further writes.
///
/// # Safety
///
/// `file` must be an open descriptor.
#[unsafe(no_mangle)]
unsafe extern "C" fn sync_file_range(
    file: c_int,
    _offset: i64,
    _bytes: i64,
    _flags: c_uint,
) -> c_int {
    IS_CALLED.store(true, Ordering::Relaxed);
    // SAFETY: The caller keeps the descriptor open during the call.
    let Err(errno) = sync_engine_file(unsafe { BorrowedFd::borrow_raw(file) }) else {
        return 0;
    };
    // SAFETY: The C library returns the valid address of this thread's `errno`.
    unsafe { *__errno_location() = errno };
    -1
}

/// Syncs the file that sled has open as `file`. Returns the error number on failure.
fn sync_engine_file(file: BorrowedFd<'_>) -> Result<(), c_int> {
    let stat = fstat(file).map_err(rustix::io::Errno::raw_os_error)?;
    let is_same = |data_file: &Arc<DataFile>| {
        (data_file.stat.st_dev, data_file.stat.st_ino) == (stat.st_dev, stat.st_ino)
    };
    let registered = data_files()
        .iter()
        .rev()
        .filter_map(Weak::upgrade)
        .find(is_same);

    match registered {
        Some(registered) => registered.sync(),
        // The database is being opened or closed, so it has no `DataFile`. Use sled's descriptor.
        None => sync_descriptor(file),
    }
}

/// Calls `fdatasync`, again if a signal interrupts it. Returns the error number on failure.
fn sync_descriptor(file: BorrowedFd<'_>) -> Result<(), c_int> {
    while fdatasync(file.as_raw_fd()) != 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error.raw_os_error().unwrap_or_default());
        }
    }
    Ok(())
}

/// Returns whether sled has called this module's `sync_file_range`. If this is still `false` after
/// a write, the linker didn't use the override, or the system is not Linux.
pub(super) fn is_called() -> bool {
    IS_CALLED.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::OpenOptionsExt as _;
    use std::path::Path;

    use rustix::fs::OFlags;

    use super::*;

    /// Registers a descriptor of the file at `path` on which every sync fails.
    fn register_failing(path: &Path) -> Arc<DataFile> {
        let flags = OFlags::PATH.bits().cast_signed();
        let file = File::options()
            .read(true)
            .custom_flags(flags)
            .open(path)
            .expect("a descriptor");
        DataFile::register(file).expect("registered")
    }

    #[test]
    fn sled_calls_the_sync_override_and_gets_its_errors() {
        let folder = tempfile::tempdir().expect("folder");
        let config = sled::Config::new().path(folder.path()).flush_every_ms(None);
        let engine = config.open().expect("an engine");
        engine.insert("key", "value").expect("written");
        engine.flush().expect("flushed");
        assert!(is_called());

        let file = register_failing(&folder.path().join("db"));
        file.check().expect("no sync has failed yet");
        engine.insert("key", "other value").expect("written");
        let expected = rustix::io::Errno::BADF.raw_os_error();
        match engine.flush() {
            Err(sled::Error::Io(error)) => assert!(
                error.to_string().contains(&format!("{expected}")),
                "{error}"
            ),
            other => panic!("the flush returned {other:?}"),
        }
        assert_eq!(
            file.check().expect_err("an error").raw_os_error(),
            Some(expected)
        );
    }

    #[test]
    fn a_failure_outlasts_a_later_successful_sync_and_concerns_only_its_file() {
        let [failing_file, healthy_file] =
            [(); 2].map(|()| tempfile::NamedTempFile::new().expect("a file"));
        let failing = register_failing(failing_file.path());
        let healthy =
            DataFile::register(healthy_file.reopen().expect("a descriptor")).expect("registered");
        let errno = sync_engine_file(failing_file.as_fd()).expect_err("an error");
        assert_eq!(sync_engine_file(healthy_file.as_fd()), Ok(()));
        healthy.check().expect("another file");

        // Continue with a descriptor that works, as the kernel reports an error only once.
        let repaired = DataFile {
            file: failing_file.reopen().expect("a descriptor"),
            stat: failing.stat,
            syncs: RwLock::default(),
            failure: failing.failure.clone(),
        };
        assert_eq!(repaired.sync(), Err(errno));
        assert_eq!(
            repaired.check().expect_err("an error").raw_os_error(),
            Some(errno)
        );
    }
}
