//! Replaces the files that a server maintains itself. `output_file` writes those that a user names.
//! All functions block.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::system;

/// Calls `write` with a new file at `temporary`, and renames that file to `path`. A fixed
/// `temporary` ensures that crashes leave at most one file behind.
///
/// To survive a power failure, `write` must sync the file, and the caller must then call
/// [`sync_directory`].
///
/// # Errors
///
/// Fails if any step fails. `path` is then unchanged, and `temporary` may exist.
pub fn replace(
    path: &Path,
    temporary: &Path,
    mode: u32,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = match system::create_new(temporary, mode) {
        // Don't reuse a leftover, because it may be a symbolic link or readable by other users.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            fs::remove_file(temporary)?;
            system::create_new(temporary, mode)?
        }
        result => result?,
    };

    write(&mut file)?;
    fs::rename(temporary, path)
}

/// Returns `path` with `suffix` appended to its file name.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Returns the directory that contains `path`.
pub fn parent_of(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| *parent != Path::new(""))
        .unwrap_or(Path::new("."))
}

/// Makes the entries of `directory` durable.
///
/// # Errors
///
/// Fails if the directory can't be opened or synced.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    system::sync_directory(directory)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_failed_write_changes_nothing_and_can_be_repeated() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        let temporary = with_suffix(&path, ".new");
        fs::write(&path, "old").expect("written");
        let result = replace(&path, &temporary, 0o600, |file| {
            file.write_all(b"partial")?;
            Err(ErrorKind::StorageFull.into())
        });
        assert!(result.is_err());
        assert_eq!(fs::read(&path).expect("read"), b"old");
        replace(&path, &temporary, 0o600, |file| file.write_all(b"new")).expect("replaced");
        assert_eq!(fs::read(&path).expect("read"), b"new");
        assert!(!temporary.exists());
    }
}
