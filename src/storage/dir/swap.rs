//! Swaps the directory of the database with another directory beside it.
//!
//! Most file systems exchange two directories in one step. On the others, such as NFS, the new
//! database first gets the name `db.new`, and two renames follow:
//!
//! 1. [`begin`] moves the old database away.
//! 2. [`complete`] moves `db.new` into its place. After a crash, the next start does that.
//!
//! A release that doesn't know `db.new` refuses to start between the two, because the witness file
//! shows that data is missing. It leaves an empty `db`, which the second rename replaces.

use std::fs;
use std::io;
use std::path::Path;

use keswick_base::os::system;

use super::{DATABASE, DirError, create_directory, remove_directory, sync_directory, to_dir_error};

/// Name of a complete database that is about to replace the current one.
const NEW_DATABASE: &str = "db.new";

/// Begins to swap the database of the data `directory` with the database at `other`. Both must be
/// closed. After a success, `other` is the old database, and the caller must call [`complete`].
///
/// # Errors
///
/// [`DirError::Io`] if the old database is still in its place.
pub(crate) fn begin(directory: &Path, other: &Path) -> Result<(), DirError> {
    let database = directory.join(DATABASE);
    if system::try_exchange(other, &database).map_err(to_dir_error("exchange", other))? {
        return Ok(());
    }
    begin_with_renames(directory, other)
}

fn begin_with_renames(directory: &Path, other: &Path) -> Result<(), DirError> {
    let (database, new) = (directory.join(DATABASE), directory.join(NEW_DATABASE));
    remove_unused(directory)?;
    rename(other, &new)?;

    let result = sync_directory(directory).and_then(|()| rename(&database, other));
    // A network file system can report an error for a rename that has succeeded.
    if result.is_err() && database.exists() {
        // Ignore the error: the next start removes the new database.
        let _ = rename(&new, other);
        return result;
    }
    Ok(())
}

/// Completes a swap in the data `directory`, if one has begun, and makes it durable.
///
/// # Errors
///
/// [`DirError::Io`] if the database may be missing from its place, and so must not be opened.
pub(crate) fn complete(directory: &Path) -> Result<(), DirError> {
    use io::ErrorKind::{AlreadyExists, DirectoryNotEmpty, NotFound};

    sync_directory(directory)?;

    let new = directory.join(NEW_DATABASE);
    match fs::rename(&new, directory.join(DATABASE)) {
        Ok(()) => sync_directory(directory),
        // Either no database waits, or a crash came before the old one was moved away.
        Err(error) if matches!(error.kind(), NotFound | DirectoryNotEmpty | AlreadyExists) => {
            Ok(())
        }
        Err(error) => Err(to_dir_error("move", &new)(error)),
    }
}

/// Calls [`complete`] if a crash has interrupted a swap.
pub(crate) fn complete_interrupted(directory: &Path) -> Result<(), DirError> {
    if directory.join(NEW_DATABASE).exists() {
        complete(directory)?;
    }
    Ok(())
}

/// Removes a new database that has never taken the place of the old one.
pub(crate) fn remove_unused(directory: &Path) -> Result<(), DirError> {
    remove_directory(&directory.join(NEW_DATABASE))
}

/// Checks that the file system of the empty data `directory` can rename directories.
pub(super) fn check_file_system(directory: &Path) -> Result<(), DirError> {
    let [from, to] = ["rename-from.tmp", "rename-to.tmp"].map(|name| directory.join(name));
    create_directory(&from)?;
    let result = fs::rename(&from, &to).map_err(|source| DirError::UnsuitableFileSystem {
        path: directory.to_owned(),
        source,
    });

    remove_directory(&from)?;
    remove_directory(&to)?;
    result
}

fn rename(from: &Path, to: &Path) -> Result<(), DirError> {
    fs::rename(from, to).map_err(to_dir_error("move", from))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::dir::DataDir;
    use crate::repair::working_copy::DataDirCopy;

    /// Returns a data directory with the databases `old` and `new`. The latter is in `other`.
    fn two_databases(other: &str) -> TempDir {
        let folder = tempfile::tempdir().expect("folder");
        drop(DataDir::open(folder.path()).expect("new"));
        for (name, content) in [(DATABASE, "old"), (other, "new")] {
            fs::create_dir(folder.path().join(name)).expect("a directory");
            fs::write(folder.path().join(name).join("file"), content).expect("written");
        }
        folder
    }

    fn content(directory: &Path, name: &str) -> String {
        fs::read_to_string(directory.join(name).join("file")).expect("a database")
    }

    #[test]
    fn a_start_and_a_recovery_complete_an_interrupted_swap() {
        let start: fn(&Path) = |path| drop(DataDir::open(path).expect("a start"));
        let recovery: fn(&Path) = |path| drop(DataDirCopy::create(path).expect("a copy"));
        for (open, has_empty_database) in [(start, false), (start, true), (recovery, false)] {
            let folder = two_databases("other");
            let directory = folder.path();
            begin_with_renames(directory, &directory.join("other")).expect("begun");
            if has_empty_database {
                fs::create_dir(directory.join(DATABASE)).expect("a directory");
            }

            open(directory);
            assert_eq!(content(directory, DATABASE), "new");
            assert_eq!(content(directory, "other"), "old");
        }
    }

    #[test]
    fn a_database_that_is_still_in_its_place_stays() {
        let folder = two_databases(NEW_DATABASE);
        drop(DataDir::open(folder.path()).expect("a start"));
        assert_eq!(content(folder.path(), DATABASE), "old");
        assert_eq!(content(folder.path(), NEW_DATABASE), "new");
    }
}
