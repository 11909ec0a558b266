//! A directory with one file per key, used by both file keystores.
//!
//! Every function blocks. A file only appears under a key's name once it is complete, and it is
//! never modified afterwards. A failed operation only removes files that it created itself.
//!
//! A directory entry becomes visible shortly before it is durable, but every result must survive a
//! power failure, no matter which caller gets it:
//!
//! * A create or delete returns after an fsync of the directory. So do a create that finds the name
//!   taken and a delete that finds nothing, because a concurrent change may not be durable yet.
//! * A new file has a second hard link, its temporary name, until its creator has synced the
//!   directory. A reader that sees two links syncs the directory itself. This covers creators in
//!   any process, including crashed ones. Other reads only pay for checking metadata that they
//!   fetch anyway. (A key with a permanent second link, for example in a backup, costs an fsync per
//!   read.)
//! * A reader that finds nothing while this process is deleting a key also syncs the directory.
//! * The directory is synced when it is opened, to cover changes left by a crashed process or a
//!   copy.
//!
//! These operations share their fsyncs. After a failed fsync, the keystore is unreachable until it
//! is opened again (see [`DirectorySyncer`]). Without hard links, only readers in this process are
//! safe, because a lock keeps them from overlapping with a create.
//!
//! The directory is opened once, and all operations are relative to that descriptor. No file in
//! another directory is ever read, written or removed, even if the path is mounted over, unmounted,
//! renamed or replaced. [`Directory::with_path_check`] verifies before and after each operation
//! that the path still leads to the opened directory.

mod case;
mod error;
mod probe_files;
mod stale;
mod stamps;
mod sync;

use std::borrow::Cow;
use std::fs::{DirBuilder, File, Metadata};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use keswick_base::effects::record_write;
use keswick_base::name::{dotted_name_of_entry, entry_name, is_valid_name};
use keswick_base::secret::SecretBytes;
use keswick_crypto::cipher::OVERHEAD;
use parking_lot::RwLock;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, fstat, linkat, openat, statat, unlinkat};
use rustix::io::Errno;

use crate::limits::STORED_VALUE_BYTES_MAX;

pub(crate) use self::error::FileError;
pub use self::error::OpenError;
use self::stamps::Stamps;
use self::sync::DirectorySyncer;
use crate::{Page, StoreError, listing};

/// Maximum number of files that are sampled when a key directory is opened, for example to check
/// whether any key can be decrypted.
const KEY_FILES_TRIED_MAX: usize = 256;

/// The key directory of a file keystore.
pub(crate) struct Directory {
    path: PathBuf,
    /// Open directory handle. Holding it prevents reuse of the device and inode numbers, and blocks
    /// a normal unmount of the volume.
    opened: File,
    /// Short name of the keystore, for messages.
    store: &'static str,
    /// Whether the file system supports syncing a directory.
    is_syncable: bool,
    /// Whether the file system ignores the case of file names.
    ignores_case: bool,
    syncs: DirectorySyncer,
    /// Number of deletes in progress.
    deletes: AtomicUsize,
    /// Keeps readers from seeing a half-written file on file systems without hard links. Creates
    /// take the write lock, and reads take the read lock.
    in_place: RwLock<()>,
    /// Identity of each key file that was read, to notice when another process removes or replaces
    /// the file.
    stamps: Stamps,
}

impl Directory {
    /// Opens the directory at `path`, creating it and its parents if necessary. `store` is the
    /// keystore's short name for messages.
    pub(crate) fn open(path: &Path, store: &'static str) -> Result<Self, OpenError> {
        // Use the absolute path in messages, because a relative path depends on the working
        // directory.
        let path = &std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let open_error = |source| OpenError::Directory {
            store,
            path: path.to_owned(),
            source,
        };

        let parents = sync::parents_to_change(path);
        // A failure to create the directory only matters if the path doesn't exist afterwards. It
        // then explains the problem better than the error of `metadata`.
        let created = DirBuilder::new().recursive(true).mode(0o755).create(path);
        match std::fs::metadata(path) {
            Ok(metadata) if metadata.is_dir() => {}
            Ok(_) => {
                let path = path.to_owned();
                return Err(OpenError::NotADirectory { store, path });
            }
            Err(source) => return Err(open_error(created.err().unwrap_or(source))),
        }

        // Sync the parents of new directories, because losing a directory would lose its keys.
        for parent in parents {
            sync::sync_parent(&parent).map_err(open_error)?;
        }

        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = rustix::fs::open(path, flags, Mode::empty())
            .map(File::from)
            .map_err(|source| open_error(source.into()))?;

        let is_syncable = match sync::sync_directory(&opened) {
            Ok(()) => true,
            Err(error) if sync::is_unsupported(error) => false,
            Err(error) => return Err(open_error(error.into())),
        };

        // Remove stale temporary files only after the sync. Until then, such a file may be the
        // second link that tells readers that a key file is not durable yet.
        stale::remove_stale(opened.as_fd(), path).map_err(open_error)?;

        let ignores_case = case::ignores_case(opened.as_fd());
        Ok(Self {
            path: path.to_owned(),
            opened,
            store,
            is_syncable,
            ignores_case: ignores_case.map_err(|source| open_error(source.into()))?,
            syncs: DirectorySyncer::default(),
            deletes: AtomicUsize::new(0),
            in_place: RwLock::new(()),
            stamps: Stamps::default(),
        })
    }

    /// Returns the short name of the keystore.
    pub(crate) fn store(&self) -> &'static str {
        self.store
    }

    /// Returns whether the file system ignores the case of file names.
    pub(crate) fn ignores_case(&self) -> bool {
        self.ignores_case
    }

    /// Returns the absolute path of the directory.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the directory contains key files, but `is_recognized` rejects all of them.
    /// Tries at most [`KEY_FILES_TRIED_MAX`] files and ignores unreadable ones. Returns false if
    /// the directory can't be listed. `is_recognized` gets the key name and the content of each
    /// file.
    pub(crate) fn has_only_unrecognized_keys(
        &self,
        is_recognized: impl Fn(&str, &[u8]) -> bool,
    ) -> bool {
        let Ok(page) = self.list("", None, KEY_FILES_TRIED_MAX) else {
            return false;
        };

        let mut has_unrecognized_key = false;
        for name in &page.names {
            match self.get(name) {
                Ok(value) if is_recognized(name, value.expose()) => return false,
                // Ignore files that are too short to hold a key.
                Ok(value) if value.expose().len() > OVERHEAD => has_unrecognized_key = true,
                Ok(_) | Err(_) => {}
            }
        }

        has_unrecognized_key
    }

    /// Checks that the directory is usable and returns how long the check took.
    pub(crate) fn status(&self) -> Result<Duration, StoreError> {
        let started_at = Instant::now();
        self.ensure_usable()?;
        Ok(started_at.elapsed())
    }

    /// Writes a new file durably.
    pub(crate) fn create(&self, name: &str, content: &[u8]) -> Result<(), StoreError> {
        let name = &*self.file_name(name)?;
        if content.len() > STORED_VALUE_BYTES_MAX {
            let path = self.path.join(name);
            return Err(self.failed(FileError::TooLarge { path }));
        }

        self.ensure_syncable()?;
        self.with_path_check(|| self.link_new(name, content))
    }

    /// Reads a file.
    pub(crate) fn get(&self, name: &str) -> Result<SecretBytes, StoreError> {
        let name = &*self.file_name(name)?;
        self.with_path_check(|| self.read(name))
    }

    /// Removes a file durably.
    pub(crate) fn delete(&self, name: &str) -> Result<(), StoreError> {
        let name = &*self.file_name(name)?;
        self.ensure_syncable()?;

        self.with_path_check(|| {
            // Track the delete as in progress until it is durable. A reader that misses the file
            // then syncs the directory before it returns.
            self.deletes.fetch_add(1, Ordering::SeqCst);
            // This removal must not be reported as the work of another process.
            self.stamps.untrack(name);
            let result = self.remove(name);
            self.deletes.fetch_sub(1, Ordering::SeqCst);
            result
        })
    }

    /// Lists the keys, which are the regular files with a valid key name.
    pub(crate) fn list(
        &self,
        prefix: &str,
        start: Option<&str>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        let names = self.with_path_check(|| {
            self.names(prefix, start)
                .map_err(|source| self.io_failed("list", self.path.clone(), source.into()))
        })?;
        Ok(listing::page(names, prefix, start, limit))
    }

    /// Runs `operation`, checking before and afterwards that the path still leads to the opened
    /// directory.
    ///
    /// The first check prevents changes to a directory that has been replaced. The second detects a
    /// replacement just after the first check, so results never come from an outdated directory. If
    /// the second check fails, the caller gets an error even though the change may have been made.
    fn with_path_check<T>(
        &self,
        operation: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.ensure_usable()?;
        let result = operation();
        self.ensure_usable()?;
        result
    }

    /// Writes `content` to a temporary file, and links that file as `name` unless `name` exists.
    fn link_new(&self, name: &str, content: &[u8]) -> Result<(), StoreError> {
        // This check only avoids a needless write. If the name is taken after it, `linkat` fails.
        if statat(&self.opened, name, AtFlags::SYMLINK_NOFOLLOW).is_ok() {
            return Err(self.sync_then_return(StoreError::Exists));
        }

        let temporary = self.temporary_name()?;
        self.write_exclusive(&temporary, content)?;

        let linked = linkat(
            &self.opened,
            &temporary,
            &self.opened,
            name,
            AtFlags::empty(),
        );
        record_if_written(linked);
        if linked.is_ok() {
            // If the sync fails, keep the temporary link, because it marks the key file as not
            // durable.
            self.sync()?;
        }

        // Ignore the error: a leftover temporary file is harmless, and is removed once it is stale.
        let _ = unlinkat(&self.opened, &temporary, AtFlags::empty());

        match linked {
            Ok(()) => Ok(()),
            Err(Errno::EXIST) => Err(self.sync_then_return(StoreError::Exists)),
            Err(source) if is_link_unsupported(source) => self.create_in_place(name, content),
            Err(source) => Err(self.io_failed("create", self.path.join(name), source.into())),
        }
    }

    /// Reads the file `name`, and records its identity in `stamps`. Syncs the directory first if
    /// the result might not survive a power failure.
    fn read(&self, name: &str) -> Result<SecretBytes, StoreError> {
        let path = || self.path.join(name);
        let _read_lock = self.in_place.read();

        // Without NONBLOCK, a named pipe with this name would block the thread forever.
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let file = match openat(&self.opened, name, flags, Mode::empty()) {
            Ok(descriptor) => File::from(descriptor),
            // A dangling link is no proof of absence: its target may be on a volume that is not
            // mounted.
            Err(Errno::NOENT) if self.is_link(name) == Ok(false) => {
                return Err(self.not_found_after_sync());
            }
            Err(source) => return Err(self.io_failed("open", path(), source.into())),
        };

        let metadata = match file.metadata() {
            Ok(metadata) => metadata,
            Err(source) => return Err(self.io_failed("read", path(), source)),
        };
        if !metadata.is_file() {
            return Err(self.failed(FileError::NotAFile { path: path() }));
        }

        // The second link may be the temporary name of a file whose creator has not synced the
        // directory yet.
        if metadata.nlink() > 1 {
            self.sync()?;
        }

        match read_bounded(file, &metadata) {
            Ok(Some(content)) => {
                self.stamps.record_read(name, &metadata);
                Ok(content)
            }
            Ok(None) => Err(self.failed(FileError::TooLarge { path: path() })),
            Err(source) => Err(self.io_failed("read", path(), source)),
        }
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        let unlinked = unlinkat(&self.opened, name, AtFlags::empty());
        record_if_written(unlinked);

        match unlinked {
            Ok(()) => self.sync(),
            Err(Errno::NOENT) => Err(self.sync_then_return(StoreError::NotFound)),
            Err(source) => Err(self.io_failed("delete", self.path.join(name), source.into())),
        }
    }

    /// Returns the key names that match `prefix` and `start`, unsorted.
    fn names(&self, prefix: &str, start: Option<&str>) -> Result<Vec<String>, Errno> {
        let mut names = Vec::new();
        for entry in Dir::read_from(&self.opened)? {
            let entry = entry?;
            let Ok(file) = entry.file_name().to_str() else {
                continue;
            };

            // A key name with dots is stored under an encoded file name without dots.
            let dotted = dotted_name_of_entry(file);
            let name = dotted.as_deref().unwrap_or(file);
            if (dotted.is_some() || is_valid_name(file))
                && listing::belongs_to_listing(name, prefix, start)
                && self.is_key_file(file, entry.file_type())?
            {
                names.push(name.to_owned());
            }
        }

        Ok(names)
    }

    /// Returns whether a directory entry is a regular file or a symbolic link to one. Mounted
    /// secrets are such links.
    fn is_key_file(&self, name: &str, kind: FileType) -> Result<bool, Errno> {
        // Some file systems don't report the file type in directory entries.
        if !matches!(kind, FileType::Symlink | FileType::Unknown) {
            return Ok(kind.is_file());
        }

        match statat(&self.opened, name, AtFlags::empty()) {
            Ok(stat) => Ok(FileType::from_raw_mode(stat.st_mode).is_file()),
            // List a link that can't be followed, or a migration would complete without that key.
            Err(_) if self.is_link(name)? => Ok(true),
            // The file was deleted after the directory was read.
            Err(Errno::NOENT) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the directory entry `name` exists and is a symbolic link.
    fn is_link(&self, name: &str) -> Result<bool, Errno> {
        match statat(&self.opened, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Ok(FileType::from_raw_mode(stat.st_mode).is_symlink()),
            Err(Errno::NOENT) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the name of the file that stores the key `name`. Rejects names that are unsafe in a
    /// path. Valid key names always pass; this is a last defense against untrusted input.
    fn file_name<'a>(&self, name: &'a str) -> Result<Cow<'a, str>, StoreError> {
        let file = entry_name(name);
        if file.is_empty() || file.contains(['/', '\\', '.']) {
            Err(StoreError::InvalidName { store: self.store })
        } else {
            Ok(file)
        }
    }

    /// Returns the error for a read that found no file. Syncs first if a delete is in progress,
    /// because the read may have seen a deletion that is not durable yet.
    fn not_found_after_sync(&self) -> StoreError {
        match self.deletes.load(Ordering::SeqCst) {
            0 => StoreError::NotFound,
            _ => self.sync_then_return(StoreError::NotFound),
        }
    }

    /// Writes a new file directly under its final name, for file systems without hard links. A
    /// crash can leave a partial file behind.
    fn create_in_place(&self, name: &str, content: &[u8]) -> Result<(), StoreError> {
        let _write_lock = self.in_place.write();

        match self.write_exclusive(name, content) {
            Ok(()) => {
                record_write();
                self.sync()
            }
            Err(StoreError::Exists) => Err(self.sync_then_return(StoreError::Exists)),
            Err(error) => Err(error),
        }
    }

    /// Creates, writes and syncs the file `name`. On failure, removes the new file but leaves an
    /// existing one untouched.
    fn write_exclusive(&self, name: &str, content: &[u8]) -> Result<(), StoreError> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = match openat(&self.opened, name, flags, Mode::RUSR | Mode::WUSR) {
            Ok(descriptor) => File::from(descriptor),
            Err(Errno::EXIST) => return Err(StoreError::Exists),
            Err(source) => {
                return Err(self.io_failed("create", self.path.join(name), source.into()));
            }
        };

        file.write_all(content)
            .and_then(|()| file.sync_all())
            .map_err(|source| {
                self.remove_if_same(name, &file);
                self.io_failed("write", self.path.join(name), source)
            })
    }

    /// Removes `name` if it still refers to `file`.
    fn remove_if_same(&self, name: &str, file: &File) {
        let found = statat(&self.opened, name, AtFlags::SYMLINK_NOFOLLOW);
        let is_same = match (fstat(file), found) {
            (Ok(ours), Ok(found)) => (ours.st_dev, ours.st_ino) == (found.st_dev, found.st_ino),
            _ => false,
        };

        if is_same {
            // Ignore the error: the caller reports the write failure that led here.
            let _ = unlinkat(&self.opened, name, AtFlags::empty());
        }
    }

    /// Makes changes to the directory's entries durable.
    fn sync(&self) -> Result<(), StoreError> {
        // If the file system can't sync directories, all changes are rejected, so there is nothing
        // to sync.
        if !self.is_syncable {
            return Ok(());
        }

        self.syncs
            .sync(|| sync::sync_directory(&self.opened))
            .map_err(|source| self.sync_error(source))
    }

    /// Syncs the directory before returning `error`, so that the reported condition
    /// survives a power failure. If the sync fails, returns the sync error instead.
    fn sync_then_return(&self, error: StoreError) -> StoreError {
        self.sync().err().unwrap_or(error)
    }

    /// Fails if the file system can't make changes durable. Called before anything is written.
    fn ensure_syncable(&self) -> Result<(), StoreError> {
        if self.is_syncable {
            return Ok(());
        }
        let path = self.path.clone();
        Err(self.failed(FileError::CannotSync { path }))
    }

    /// Fails if an fsync has failed since the directory was opened, or if the path no longer leads
    /// to the directory.
    fn ensure_usable(&self) -> Result<(), StoreError> {
        match self.syncs.failure() {
            Some(failure) => Err(self.sync_error(failure)),
            None => self.ensure_path_unchanged(),
        }
    }

    /// Checks that the path still leads to the opened directory. An unmounted volume leaves an
    /// empty mount point, which must not be mistaken for an empty keystore.
    fn ensure_path_unchanged(&self) -> Result<(), StoreError> {
        let path = || self.path.clone();
        let found = std::fs::metadata(&self.path);
        // Query the descriptor each time instead of caching its inode number, because some file
        // systems renumber directories.
        let problem = match (found, self.opened.metadata()) {
            (Ok(found), Ok(opened)) if is_same_file(&found, &opened) => return Ok(()),
            (Ok(_), Ok(_)) => FileError::Replaced { path: path() },
            (Err(source), _) | (_, Err(source)) => FileError::Io {
                action: "find directory",
                path: path(),
                source,
            },
        };
        Err(self.unreachable(problem))
    }

    fn temporary_name(&self) -> Result<String, StoreError> {
        stale::temporary_name().map_err(|source| {
            let path = self.path.clone();
            self.failed(FileError::Random { path, source })
        })
    }

    fn io_failed(&self, action: &'static str, path: PathBuf, source: io::Error) -> StoreError {
        self.failed(FileError::Io {
            action,
            path,
            source,
        })
    }

    fn sync_error(&self, source: Errno) -> StoreError {
        let path = self.path.clone();
        self.unreachable(FileError::NotSynced {
            path,
            source: source.into(),
        })
    }

    fn unreachable(&self, error: FileError) -> StoreError {
        StoreError::Unreachable {
            store: self.store,
            source: error.into(),
        }
    }

    fn failed(&self, error: FileError) -> StoreError {
        StoreError::Failed {
            store: self.store,
            source: error.into(),
        }
    }
}

fn is_same_file(first: &Metadata, second: &Metadata) -> bool {
    (first.dev(), first.ino()) == (second.dev(), second.ino())
}

/// Returns whether `error` means that the file system doesn't support hard links, as opposed to a
/// single link failing.
fn is_link_unsupported(error: Errno) -> bool {
    // `NOTSUP` and `OPNOTSUPP` are different errors on macOS.
    [
        Errno::PERM,
        Errno::NOTSUP,
        Errno::OPNOTSUPP,
        Errno::NOSYS,
        Errno::MLINK,
    ]
    .contains(&error)
}

/// Reads all of `file`. Returns `None` if it exceeds the maximum size of a stored value.
fn read_bounded(file: File, metadata: &Metadata) -> io::Result<Option<SecretBytes>> {
    let expected = usize::try_from(metadata.len()).unwrap_or(usize::MAX);
    if expected > STORED_VALUE_BYTES_MAX {
        return Ok(None);
    }

    // Allocate only once, because a growing buffer would leave copies of the secret in memory. The
    // extra byte detects a file that grows during the read.
    let mut content = Vec::with_capacity(expected + 1);
    let limit = u64::try_from(expected)
        .unwrap_or(u64::MAX)
        .saturating_add(1);
    let read = file.take(limit).read_to_end(&mut content);
    // Wrap the buffer before checking for an error, so that a partly read secret is wiped too.
    let content = SecretBytes::new(content);
    read?;

    if content.expose().len() > expected {
        return Err(io::Error::other("the file grew while it was read"));
    }
    Ok(Some(content))
}

/// Records that a call with this `result` has changed the directory, or may have, so that a failed
/// request can report that its change may have been made. After an I/O error or a timeout, a
/// network file server may have made the change without responding.
fn record_if_written(result: Result<(), Errno>) {
    if matches!(result, Ok(()) | Err(Errno::IO | Errno::TIMEDOUT)) {
        record_write();
    }
}

#[cfg(test)]
mod tests;
