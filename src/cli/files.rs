//! File access for commands: reads with a size limit, and writes with restricted permissions.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::base::secret::SecretBytes;

/// Maximum size of a key or certificate file, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A file could not be opened, read or written.
#[derive(Debug, thiserror::Error)]
#[error("{operation} {}: {}", path.display(), io_error_text(source))]
pub(super) struct FileError {
    operation: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// Returns the error text in the wording of MinIO KES, without Rust's `(os error 2)` suffix.
fn io_error_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        io::ErrorKind::IsADirectory => "is a directory".to_owned(),
        io::ErrorKind::AlreadyExists => "file exists".to_owned(),
        _ => error.to_string(),
    }
}

/// Reads the file at `path`, which may contain secrets.
///
/// # Errors
///
/// [`FileError`] if the file cannot be read or is larger than 1 MiB.
pub(super) fn read(path: &Path) -> Result<SecretBytes, FileError> {
    let failed = |operation: &'static str| {
        move |source| FileError {
            operation,
            path: path.to_owned(),
            source,
        }
    };
    let file = File::open(path).map_err(failed("open"))?;
    read_bounded(file).map_err(failed("read"))
}

/// Reads all of standard input, which may contain secrets.
///
/// # Errors
///
/// [`FileError`] if the input cannot be read or is larger than 1 MiB.
pub(super) fn read_stdin() -> Result<SecretBytes, FileError> {
    read_bounded(io::stdin().lock()).map_err(|source| FileError {
        operation: "read",
        path: PathBuf::from("standard input"),
        source,
    })
}

fn read_bounded(source: impl Read) -> io::Result<SecretBytes> {
    let mut content = Vec::new();
    let read = source.take(FILE_BYTES_MAX + 1).read_to_end(&mut content);
    // Wrap the buffer before checking for errors, so that it is zeroized on failure too.
    let content = SecretBytes::new(content);
    if read? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("file is too large"));
    }
    Ok(content)
}

/// Writes a file that only its owner can read.
///
/// With `replace`, an existing file is replaced atomically and its permissions are not kept.
///
/// # Errors
///
/// [`FileError`] if the file cannot be written durably, or if it exists and `replace` is false.
pub(super) fn write_private(path: &Path, content: &[u8], replace: bool) -> Result<(), FileError> {
    write_all_private(&[(path, content)], replace)
}

/// Writes a file like [`write_private`], but doesn't sync its directory.
fn create_or_replace(path: &Path, content: &[u8], replace: bool) -> Result<(), FileError> {
    let failed = |source| FileError {
        operation: "open",
        path: path.to_owned(),
        source,
    };
    if !replace {
        return create(path, content, 0o600).map_err(failed);
    }
    let temporary = sibling(path, "tmp");
    let written = create(&temporary, content, 0o600).and_then(|()| fs::rename(&temporary, path));
    if written.is_err() {
        // Ignore the error: the temporary file doesn't exist if creating it failed.
        let _ = fs::remove_file(&temporary);
    }
    written.map_err(failed)
}

/// Writes several files like [`write_private`]: either all of them or none.
///
/// # Errors
///
/// [`FileError`] as for [`write_private`]. Replaced files are put back, if the file system supports hard links.
pub(super) fn write_all_private(files: &[(&Path, &[u8])], replace: bool) -> Result<(), FileError> {
    let [(path, content), rest @ ..] = files else {
        return Ok(());
    };
    let backup = sibling(path, "old");
    let existed = path.symlink_metadata().is_ok();
    let has_backup = replace && fs::hard_link(path, &backup).is_ok();
    let written = create_or_replace(path, content, replace).and_then(|()| {
        let completed = sync_parent(path).and_then(|()| write_all_private(rest, replace));
        completed.inspect_err(|_| {
            // Ignore the errors: the caller reports the one that caused the rollback.
            if has_backup {
                let _ = fs::rename(&backup, path);
            } else if !existed {
                let _ = fs::remove_file(path);
            }
        })
    });
    if has_backup {
        // Ignore the error: the rollback has renamed the backup.
        let _ = fs::remove_file(&backup);
    }
    written
}

/// Syncs the directory that contains `path`. Until then, a power failure can remove a new file or directory.
///
/// # Errors
///
/// [`FileError`] if the disk reports a failure.
pub(super) fn sync_parent(path: &Path) -> Result<(), FileError> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};

    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    let parent = parent.unwrap_or(Path::new("."));
    match File::open(parent).and_then(|directory| directory.sync_all()) {
        // Ignore these errors: a writable directory may be unreadable, and some file systems can't sync a directory.
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => {
            Ok(())
        }
        synced => synced.map_err(|source| FileError {
            operation: "sync",
            path: parent.to_owned(),
            source,
        }),
    }
}

/// Returns the path of a temporary file next to `path`.
fn sibling(path: &Path, extension: &str) -> PathBuf {
    let mut sibling = path.as_os_str().to_owned();
    sibling.push(format!(".{}.{extension}", std::process::id()));
    sibling.into()
}

/// Creates a new world-readable file.
///
/// # Errors
///
/// [`FileError`] if the file exists or cannot be written. No partial file is left behind.
pub(super) fn write_public(path: &Path, content: &[u8]) -> Result<(), FileError> {
    let written = create(path, content, 0o644);
    written.map_err(|source| FileError {
        operation: "open",
        path: path.to_owned(),
        source,
    })
}

fn create(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    file.write_all(content)
        .and_then(|()| file.sync_all())
        .inspect_err(|_| {
            let _ = fs::remove_file(path);
        })
}

/// Returns whether two paths name the same directory entry, which need not exist yet.
pub(super) fn is_same_file(one: &Path, other: &Path) -> bool {
    let directory = |path: &Path| {
        std::path::absolute(path)
            .ok()?
            .parent()?
            .canonicalize()
            .ok()
    };
    one.file_name() == other.file_name() && directory(one) == directory(other)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_error_for_a_missing_file_includes_its_path() {
        let error = read(Path::new("nofile"))
            .err()
            .map(|error| error.to_string());
        assert_eq!(
            error.as_deref(),
            Some("open nofile: no such file or directory")
        );
    }

    #[test]
    fn a_key_stays_if_its_certificate_cannot_be_written() {
        let directory = tempfile::tempdir().expect("a directory");
        let [key, missing] = ["key", "missing/cert"].map(|name| directory.path().join(name));
        let files = [(&*key, &b"new"[..]), (&*missing, &b"new"[..])];
        assert!(write_all_private(&files, false).is_err());
        assert!(!key.exists());
        fs::write(&key, "old").expect("written");
        assert!(write_all_private(&files, true).is_err());
        assert_eq!(fs::read(&key).expect("read"), b"old");
        assert_eq!(fs::read_dir(directory.path()).expect("listed").count(), 1);

        let occupied = directory.path().join("directory");
        fs::create_dir(&occupied).expect("created");
        assert!(write_all_private(&[files[0], (&occupied, b"new")], true).is_err());
        assert_eq!(fs::read(&key).expect("read"), b"old");
        assert_eq!(fs::read_dir(directory.path()).expect("listed").count(), 2);
    }

    #[test]
    fn existing_files_stay_unless_replaced() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("key");
        fs::write(&path, "old").expect("written");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("changed");
        assert!(write_private(&path, b"new", false).is_err());
        assert_eq!(fs::read(&path).expect("read"), b"old");
        write_private(&path, b"new", true).expect("replaced");
        assert_eq!(fs::read(&path).expect("read"), b"new");
        let mode = fs::metadata(&path).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fs::read_dir(directory.path()).expect("listed").count(), 1);
    }
}
