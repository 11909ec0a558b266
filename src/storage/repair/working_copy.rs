//! A working copy of a node's data, which is modified separately and then replaces the original
//! atomically. Even opening a database writes to it, and the node must never start with
//! half-finished changes.
//!
//! ```text
//! <dir>/recovery/           the copy, a data directory of its own
//! <dir>/before-recovery/    the former database, after a recovery or a rebuild has replaced it
//! ```
//!
//! Three operations use `<dir>/recovery/`:
//!
//! - A recovery (`kes cluster recover`) puts its working copy there while the node is stopped.
//! - A [renewal](crate::renewal::Renewal) builds a new database there while the node runs, and then
//!   swaps it with the old one. A crash can leave either database in the directory. A recovery
//!   keeps that database, and puts its working copy into `<dir>/recovery/copy/` instead.
//! - A start of the node makes its temporary copies there.
//!
//! Every release, even an older one, removes `<dir>/recovery/` when the node starts, so a crash
//! leaves no copy behind for good.
//!
//! A node doesn't start with a database that has less than its [witness file](crate::log::witness)
//! records.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use keswick_base::os::system;

use crate::dir::departure::Departure;
use crate::dir::prepared_takeover::{PREPARED_TAKEOVER, PreparedTakeover};
use crate::dir::{
    self, COPY_DIR, DATABASE, DataDir, DirError, DirectoryLock, IDENTITY, SNAPSHOTS, VERSION,
    WITNESS, create_directory, remove_directory, replace_file, swap, sync_directory, to_dir_error,
};

const NESTED_COPY_DIR: &str = "copy";
pub(crate) const REPLACED_DIR: &str = "before-recovery";

/// A copy of a data directory. The original stays locked while the copy exists.
pub struct DataDirCopy {
    original: PathBuf,
    _lock: DirectoryLock,
    path: PathBuf,
    /// Time of the last write to the original database.
    modified_at: Option<SystemTime>,
}

impl DataDirCopy {
    /// Copies the data directory at `path`, whose node must not be running. Blocks.
    ///
    /// # Errors
    ///
    /// [`DirError`] if the directory is in use or can't be copied. If `path` is not a data
    /// directory, nothing is created.
    pub fn create(path: &Path) -> Result<Self, DirError> {
        Self::create_if(path, || DataDir::check(path))
    }

    /// Copies the data directory like [`Self::create`], even if its `VERSION` or `node.json` is
    /// corrupted. The copy then gets new files, and must be discarded after its data was read. Also
    /// returns the error of the corrupted file.
    ///
    /// # Errors
    ///
    /// [`DirError`] if the directory is in use or can't be copied.
    pub fn create_for_reading(path: &Path) -> Result<(Self, Option<DirError>), DirError> {
        let mut damage = None;
        let copy = Self::create_if(path, || match DataDir::check(path) {
            Err(error @ (DirError::UnknownVersion { .. } | DirError::IdentityDamaged { .. })) => {
                damage = Some(error);
                Ok(())
            }
            result => result,
        })?;

        if damage.is_some() {
            dir::replace_unreadable_files(&copy.path)?;
        }
        Ok((copy, damage))
    }

    /// Locks the data directory at `path`, and copies it if `check` succeeds.
    fn create_if(
        path: &Path,
        check: impl FnOnce() -> Result<(), DirError>,
    ) -> Result<Self, DirError> {
        let identity = path.join(IDENTITY);
        // Check for `node.json` first, because locking would create a file in a directory that is
        // not a data directory.
        std::fs::metadata(&identity).map_err(to_dir_error("read", &identity))?;
        let lock = dir::lock(path)?;
        check()?;
        swap::complete_interrupted(path)?;

        let copy = if has_renewal_database(path) {
            path.join(COPY_DIR).join(NESTED_COPY_DIR)
        } else {
            path.join(COPY_DIR)
        };
        remove_directory(&copy)?;

        let modified_at = latest_modified_time(&path.join(DATABASE));
        if let Err(error) = copy_data(path, &copy) {
            // Remove the partial copy: it may have filled the disk, and the node needs space to
            // start.
            let _ = remove_directory(&copy);
            return Err(error);
        }

        Ok(Self {
            original: path.to_owned(),
            _lock: lock,
            path: copy,
            modified_at,
        })
    }

    /// Returns the path of the copy.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of a second database that an interrupted renewal has left, or `None` if
    /// there is none. The second database may be intact if the current one is corrupted.
    pub fn renewal_database(&self) -> Option<PathBuf> {
        has_renewal_database(&self.original).then(|| self.original.join(COPY_DIR))
    }

    /// Returns whether the original records that the node has left its cluster.
    pub fn has_left_cluster(&self) -> bool {
        Departure::ALL
            .iter()
            .any(|departure| departure.is_stored_in(&self.original))
    }

    /// Returns the modification time of the original database, if the file system reports one.
    pub fn original_modified_time(&self) -> Option<SystemTime> {
        self.modified_at
    }

    /// Removes the copy and leaves the original unchanged.
    ///
    /// # Errors
    ///
    /// [`DirError::Io`] if the copy can't be removed.
    pub fn discard(self) -> Result<(), DirError> {
        remove_directory(&self.path)
    }

    /// Removes the copy, and durably stores `takeover` in the original directory, whose database
    /// stays unchanged. At its next start, the node then takes over the cluster from a lost site.
    ///
    /// # Errors
    ///
    /// [`DirError::Io`] if a file operation fails.
    pub fn prepare(self, takeover: &PreparedTakeover) -> Result<(), DirError> {
        remove_directory(&self.path)?;
        let file = self.original.join(PREPARED_TAKEOVER);
        takeover.write(&file)?;
        chown_like(&self.original.join(IDENTITY), &file)
    }

    /// Durably replaces the original with the copy, which must be closed. Returns the new path of
    /// the replaced database. A crash at any point leaves one of the two databases for the next
    /// start.
    ///
    /// # Errors
    ///
    /// [`DirError::Io`] if a file operation fails.
    pub fn replace_original(self) -> Result<PathBuf, DirError> {
        let directory = &self.original;
        // Use the owner of `node.json`, because the directory itself may be a mount point owned by
        // root.
        chown_like(&directory.join(IDENTITY), &self.path)?;

        // Replace `VERSION` first, because the new database may be too new for older programs.
        move_small_file(&self.path.join(VERSION), &directory.join(VERSION))?;
        let backup_path = replace_database(directory, &self.path.join(DATABASE))?;
        // Replace the witness file last. A crash before this is safe, because the new database has
        // at least the vote and the last log ID that the old witness file demands.
        move_small_file(&self.path.join(WITNESS), &directory.join(WITNESS))?;

        // Remove the files that say that the node has left its cluster, because it is a member of
        // the cluster in the new database. After a crash at this point, the recovery must be
        // repeated.
        for departure in Departure::ALL {
            departure.store_in(directory, false)?;
        }
        PreparedTakeover::remove(directory)?;

        remove_directory(&self.path)?;
        sync_directory(directory)?;
        Ok(backup_path)
    }
}

/// Durably replaces the database of the data `directory` with the closed database in the directory
/// `new`. Returns the new path of the replaced database. A crash at any point leaves one of the two
/// for the next start.
pub(crate) fn replace_database(directory: &Path, new: &Path) -> Result<PathBuf, DirError> {
    let mut backup_path = directory.join(REPLACED_DIR);
    let mut number = 1;
    while backup_path.exists() {
        number += 1;
        backup_path = directory.join(format!("{REPLACED_DIR}-{number}"));
    }

    // Move the new database to the backup path first. The swap then leaves the old one there.
    std::fs::rename(new, &backup_path).map_err(to_dir_error("move", new))?;
    // Neither database is below `recovery/` now, so a retry can't delete them.
    if let Err(error) = swap::begin(directory, &backup_path) {
        // Ignore the error: `backup_path` is still the new database, and only takes up space.
        let _ = remove_directory(&backup_path);
        return Err(error);
    }

    swap::complete(directory)?;
    Ok(backup_path)
}

/// Removes the leftovers of an interrupted recovery or renewal, which are as large as the database.
pub(crate) fn remove_leftover(dir: &DataDir) -> Result<(), DirError> {
    remove_directory(&dir.path().join(COPY_DIR))
}

/// Returns whether `recovery/` contains a database left by an interrupted renewal, as opposed to a
/// recovery. That database may be the only intact copy.
pub(crate) fn has_renewal_database(directory: &Path) -> bool {
    // A renewal puts a bare sled database there, whose data file is named `db`. A recovery puts a
    // whole data directory there, in which `db` is a directory.
    directory.join(COPY_DIR).join(DATABASE).is_file()
}

/// Checks that the database directory can be swapped, before time is spent writing a new database.
/// Rejects symlinks, because the link target would stay on disk.
pub(crate) fn check_exchange(dir: &DataDir) -> Result<(), DirError> {
    let database = dir.database();
    let database_metadata =
        std::fs::symlink_metadata(&database).map_err(to_dir_error("read", &database))?;
    let directory_metadata =
        std::fs::metadata(dir.path()).map_err(to_dir_error("read", dir.path()))?;
    if !database_metadata.is_dir()
        || system::device(&database_metadata) != system::device(&directory_metadata)
    {
        let reason = io::Error::other("it is a link, or on a file system of its own");
        return Err(to_dir_error("exchange", &database)(reason));
    }
    Ok(())
}

/// Atomically and durably replaces `to` with the content and the owner of `from`. Leaves `from` in
/// place: the caller removes its whole directory.
fn move_small_file(from: &Path, to: &Path) -> Result<(), DirError> {
    let content = std::fs::read(from).map_err(to_dir_error("read", from))?;
    replace_file(to, &content)?;
    chown_like(from, to)
}

/// Recursively gives `path` the same owner as `model`. This lets the node's user read files created
/// by root.
fn chown_like(model: &Path, path: &Path) -> Result<(), DirError> {
    let read_metadata =
        |path: &Path| std::fs::symlink_metadata(path).map_err(to_dir_error("read", path));
    let owner = read_metadata(model)?;
    let metadata = read_metadata(path)?;

    system::copy_owner_as_root(&owner, &metadata, path)
        .map_err(to_dir_error("change the owner of", path))?;

    if metadata.is_dir() {
        for entry in std::fs::read_dir(path).map_err(to_dir_error("list", path))? {
            chown_like(model, &entry.map_err(to_dir_error("list", path))?.path())?;
        }
    }
    Ok(())
}

/// Copies a data directory's database, Raft snapshots and metadata files to a new directory.
fn copy_data(from: &Path, to: &Path) -> Result<(), DirError> {
    create_directory(to)?;

    for name in [DATABASE, SNAPSHOTS] {
        if from.join(name).exists() {
            copy_directory(&from.join(name), &to.join(name))?;
        }
    }

    for name in [VERSION, IDENTITY, WITNESS] {
        if from.join(name).exists() {
            copy_file(&from.join(name), &to.join(name))?;
        }
    }

    sync_directory(to)
}

/// Copies a directory recursively and durably.
fn copy_directory(from: &Path, to: &Path) -> Result<(), DirError> {
    create_directory(to)?;

    for entry in std::fs::read_dir(from).map_err(to_dir_error("list", from))? {
        let entry = entry.map_err(to_dir_error("list", from))?;
        let source = entry.path();
        let target = to.join(entry.file_name());
        let file_type = entry.file_type().map_err(to_dir_error("read", &source))?;
        if file_type.is_dir() {
            copy_directory(&source, &target)?;
        } else {
            copy_file(&source, &target)?;
        }
    }

    sync_directory(to)
}

fn copy_file(from: &Path, to: &Path) -> Result<(), DirError> {
    std::fs::copy(from, to).map_err(to_dir_error("copy", from))?;
    File::open(to)
        .and_then(|file| file.sync_all())
        .map_err(to_dir_error("write", to))
}

/// Returns the latest modification time of the files below `path`.
fn latest_modified_time(path: &Path) -> Option<SystemTime> {
    std::fs::read_dir(path)
        .ok()?
        .filter_map(|entry| {
            let entry = entry.ok()?;
            if entry.file_type().ok()?.is_dir() {
                latest_modified_time(&entry.path())
            } else {
                entry.metadata().ok()?.modified().ok()
            }
        })
        .max()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, lchown};

    use super::*;

    fn read(path: &Path) -> String {
        std::fs::read_to_string(path).expect("a file")
    }

    #[test]
    fn a_working_copy_replaces_the_original_or_is_discarded_completely() {
        let folder = tempfile::tempdir().expect("folder");
        let directory = folder.path().join("data");
        let error = DataDirCopy::create(&directory)
            .err()
            .expect("nothing to copy");
        assert!(matches!(error, DirError::Io { .. }), "{error}");
        assert!(!directory.exists());

        drop(DataDir::open(&directory).expect("new"));
        let database = directory.join(DATABASE);
        std::fs::create_dir(&database).expect("a directory");
        std::fs::write(database.join("log"), "old").expect("written");
        std::fs::write(directory.join(WITNESS), "1").expect("written");

        let copy = DataDirCopy::create(&directory).expect("a copy");
        let error = DataDir::open(&directory).expect_err("a locked directory");
        assert!(matches!(error, DirError::InUse { .. }), "{error}");
        assert!(copy.original_modified_time().is_some());
        std::fs::write(copy.path().join(DATABASE).join("log"), "new").expect("written");
        copy.discard().expect("removed");
        assert_eq!(read(&database.join("log")), "old");
        assert!(!directory.join(COPY_DIR).exists());

        let link = database.join("link");
        std::os::unix::fs::symlink("missing", &link).expect("a link");
        assert!(
            DataDirCopy::create(&directory).is_err(),
            "a broken link was copied"
        );
        assert!(!directory.join(COPY_DIR).exists());
        std::fs::remove_file(&link).expect("removed");

        for backup_path in ["before-recovery", "before-recovery-2"] {
            let copy = DataDirCopy::create(&directory).expect("a copy");
            let old = read(&database.join("log"));
            std::fs::write(copy.path().join(DATABASE).join("log"), "new").expect("written");
            std::fs::write(copy.path().join(WITNESS), "2").expect("written");
            assert_eq!(
                copy.replace_original().expect("replaced"),
                directory.join(backup_path)
            );
            assert_eq!(read(&database.join("log")), "new");
            assert_eq!(read(&directory.join(WITNESS)), "2");
            assert_eq!(read(&directory.join(backup_path).join("log")), old);
            assert!(!directory.join(COPY_DIR).exists());
        }

        // Root may run a recovery for the node's user, on a volume that belongs to root.
        let identity = directory.join(IDENTITY);
        if rustix::process::geteuid().is_root() {
            lchown(&identity, Some(65534), Some(65534)).expect("another owner");
        }
        let copy = DataDirCopy::create(&directory).expect("a copy");
        std::fs::write(copy.path().join(WITNESS), "3").expect("written");
        copy.replace_original().expect("replaced");
        let owner = |path: &Path| std::fs::metadata(path).expect("a file").uid();
        for path in [VERSION, WITNESS, DATABASE].map(|name| directory.join(name)) {
            assert_eq!(owner(&path), owner(&identity), "{}", path.display());
        }
        assert_eq!(owner(&database.join("log")), owner(&identity));

        // Simulate an interrupted recovery.
        std::fs::create_dir(directory.join(COPY_DIR)).expect("a directory");
        remove_leftover(&DataDir::open(&directory).expect("a valid directory")).expect("removed");
        assert!(!directory.join(COPY_DIR).exists());
    }

    #[test]
    fn a_working_copy_keeps_the_database_of_an_interrupted_renewal() {
        let folder = tempfile::tempdir().expect("folder");
        let directory = folder.path();
        drop(DataDir::open(directory).expect("new"));
        std::fs::write(directory.join(WITNESS), "1").expect("written");
        // sled's data file has the same name as the database directory.
        let data_file = DATABASE;
        for (name, content) in [(DATABASE, "current"), (COPY_DIR, "renewal")] {
            std::fs::create_dir(directory.join(name)).expect("a directory");
            std::fs::write(directory.join(name).join(data_file), content).expect("written");
        }

        let copy = DataDirCopy::create(directory).expect("a copy");
        assert_eq!(copy.renewal_database(), Some(directory.join(COPY_DIR)));
        assert_eq!(read(&copy.path().join(DATABASE).join(data_file)), "current");
        copy.discard().expect("removed");

        DataDirCopy::create(directory)
            .expect("a copy")
            .replace_original()
            .expect("replaced");
        assert_eq!(read(&directory.join(COPY_DIR).join(data_file)), "renewal");
        assert_eq!(
            std::fs::read_dir(directory.join(COPY_DIR))
                .expect("a list")
                .count(),
            1
        );
    }

    #[test]
    fn a_database_behind_a_link_is_not_exchanged() {
        let folder = tempfile::tempdir().expect("folder");
        let dir = DataDir::open(folder.path()).expect("new");
        std::fs::create_dir(dir.database()).expect("a directory");
        check_exchange(&dir).expect("a real directory");
        let elsewhere = folder.path().join("elsewhere");
        std::fs::rename(dir.database(), &elsewhere).expect("moved");
        std::os::unix::fs::symlink(&elsewhere, dir.database()).expect("a link");
        let error = check_exchange(&dir).expect_err("a link").to_string();
        assert!(error.contains("it is a link"), "{error}");
    }
}
