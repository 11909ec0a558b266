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
/// [`FileError`] if the file cannot be written, or if it exists and `replace` is false.
pub(super) fn write_private(path: &Path, content: &[u8], replace: bool) -> Result<(), FileError> {
    write_all_private(&[(path, content)], replace)
}

/// Writes several files like [`write_private`]. Replaces no file until all are written, and then replaces them in order.
///
/// # Errors
///
/// [`FileError`] as for [`write_private`]. No new file is left behind.
pub(super) fn write_all_private(files: &[(&Path, &[u8])], replace: bool) -> Result<(), FileError> {
    let failed = |path: &Path, source| FileError {
        operation: "open",
        path: path.to_owned(),
        source,
    };
    let mut created = Vec::new();
    let mut written = files.iter().try_for_each(|&(path, content)| {
        let mut new = path.as_os_str().to_owned();
        if replace {
            new.push(format!(".{}.tmp", std::process::id()));
        }
        create(new.as_ref(), content, 0o600).map_err(|error| failed(path, error))?;
        created.push(new);
        Ok(())
    });
    if replace && written.is_ok() {
        written = files
            .iter()
            .zip(&created)
            .try_for_each(|(&(path, _), new)| {
                fs::rename(new, path).map_err(|error| failed(path, error))
            });
    }
    if written.is_err() {
        for new in created {
            // Ignore the error: the file may have been renamed already.
            let _ = fs::remove_file(new);
        }
    }
    written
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
