//! File access for commands: reads with a size limit, and writes with restricted permissions.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use crate::os::output_file::{self, IfExists, OutputFile, PRIVATE, PUBLIC};
use crate::os::system;
use crate::secret::{SecretBytes, SecretString};
use crate::text::misplaced_secret::{HIDDEN_PATH, looks_like_secret};

/// Maximum size of an input file, in bytes. The largest ciphertext fits, also in UTF-16.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A file could not be opened, read or written.
#[derive(Debug, thiserror::Error)]
#[error("{operation} {}: {}", path.display(), io_error_text(source))]
pub struct FileError {
    operation: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// Returns a function that adds the operation and the path to an error.
pub fn failed<'a>(operation: &'static str, path: &'a Path) -> impl Fn(io::Error) -> FileError + 'a {
    move |source| FileError {
        operation,
        path: path.to_owned(),
        source,
    }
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
/// [`FileError`] if the file cannot be read or is larger than 4 MiB.
pub fn read(path: &Path) -> Result<SecretBytes, FileError> {
    // A user may have passed the secret itself instead of a path. Keep it out of the error.
    let is_secret = path.to_str().is_some_and(looks_like_secret) && !path.exists();
    let path_in_error = if is_secret {
        Path::new(HIDDEN_PATH)
    } else {
        path
    };

    let file = File::open(path).map_err(failed("open", path_in_error))?;
    read_bounded(file).map_err(failed("read", path))
}

/// Opens the file at `path` if it is a regular one. Use it for a file that was found in a folder,
/// because a named pipe there would block for ever.
///
/// # Errors
///
/// [`io::ErrorKind::InvalidData`] for anything else, or why the file cannot be opened.
pub fn open_regular(path: &Path) -> io::Result<File> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "not a regular file",
        ));
    }
    File::open(path)
}

/// Reads the file at `path` like [`read`]. Returns `None` unless it is a readable regular file.
pub fn read_regular(path: &Path) -> Option<SecretBytes> {
    open_regular(path).and_then(read_bounded).ok()
}

/// Reads the file at `path` like [`read`], or standard input if `path` is `-`.
///
/// # Errors
///
/// [`FileError`] if the input cannot be read or is larger than 4 MiB.
pub fn read_input(path: &Path) -> Result<SecretBytes, FileError> {
    if path == Path::new("-") {
        read_bounded(io::stdin().lock()).map_err(failed("read", Path::new("standard input")))
    } else {
        read(path)
    }
}

/// Reads the text file at `path` like [`read`].
///
/// # Errors
///
/// [`FileError`] as for [`read`], and if the file is not UTF-8.
pub fn read_text(path: &Path) -> Result<SecretString, FileError> {
    match std::str::from_utf8(read(path)?.expose()) {
        Ok(text) => Ok(SecretString::new(text.to_owned())),
        Err(_) => Err(failed("read", path)(io::Error::other(
            "invalid UTF-8; save the file as UTF-8",
        ))),
    }
}

/// Returns whether `path` exists.
///
/// # Errors
///
/// [`FileError`] if that can't be determined.
pub fn exists(path: &Path) -> Result<bool, FileError> {
    output_file::exists(path).map_err(failed("open", path))
}

/// Name of the file that keeps a directory out of Git.
const GIT_IGNORE: &str = ".gitignore";

/// Returns the path and content of the file that keeps everything in `directory` out of Git, or
/// `None` if `directory` has such a file.
pub fn missing_git_ignore(directory: &Path) -> Option<(PathBuf, SecretString)> {
    let path = directory.join(GIT_IGNORE);
    (!path.exists()).then(|| (path, SecretString::new("*\n".to_owned())))
}

/// Returns whether `directory` exists and has any entries other than `.gitignore`, which `rm *`
/// leaves behind.
///
/// # Errors
///
/// [`FileError`] if it can't be listed.
pub fn has_entries(directory: &Path) -> Result<bool, FileError> {
    match fs::read_dir(directory) {
        Ok(mut entries) => {
            Ok(entries.any(|entry| !entry.is_ok_and(|entry| entry.file_name() == GIT_IGNORE)))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(failed("open", directory)(error)),
    }
}

fn read_bounded(source: impl Read) -> io::Result<SecretBytes> {
    let mut content = Vec::new();
    let result = source.take(FILE_BYTES_MAX + 1).read_to_end(&mut content);
    // Wrap the buffer before checking for errors, so that it is zeroized on failure too.
    let content = SecretBytes::new(content);
    if result? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("file is too large"));
    }
    Ok(content)
}

/// Writes a file that only its owner can read.
///
/// With `replace`, an existing regular file is replaced, and its permissions are not kept. A
/// symbolic link is followed.
///
/// # Errors
///
/// [`FileError`] if the file cannot be written durably, or if it exists and `replace` is false.
pub fn write_private(path: &Path, content: &[u8], replace: bool) -> Result<(), FileError> {
    write_all_private(&[(path, content)], replace)
}

/// Writes several files like [`write_private`]: either all of them or none.
///
/// # Errors
///
/// [`FileError`] as for [`write_private`]. Replaced files are put back, if the file system supports
/// hard links.
pub fn write_all_private(files: &[(&Path, &[u8])], replace: bool) -> Result<(), FileError> {
    let if_exists = if replace {
        IfExists::Replace
    } else {
        IfExists::Fail
    };

    let files: Vec<OutputFile> = files
        .iter()
        .map(|(path, content)| prepare(path, content, PRIVATE, if_exists))
        .collect::<Result<_, _>>()?;
    publish_all(files.into_iter())
}

/// Creates directories and files that only their owner can access: either all of them or none.
///
/// # Errors
///
/// [`FileError`] if one of them exists or cannot be written durably.
pub fn create_tree(
    directories: &[PathBuf],
    contents: &[(PathBuf, SecretString)],
) -> Result<(), FileError> {
    let contents = contents
        .iter()
        .map(|(path, text)| (path.as_path(), text.expose().as_bytes()));
    create_tree_of_bytes(directories, &contents.collect::<Vec<_>>())
}

/// Creates directories and files like [`create_tree`]. The files need not be text.
///
/// # Errors
///
/// [`FileError`] as for [`create_tree`].
pub fn create_tree_of_bytes(
    directories: &[PathBuf],
    contents: &[(&Path, &[u8])],
) -> Result<(), FileError> {
    let [directory, rest @ ..] = directories else {
        return write_all_private(contents, false);
    };

    // Each level of the recursion creates one directory, and removes it if a later step fails.
    system::create_private_directory(directory).map_err(failed("mkdir", directory))?;
    sync_parent(directory)
        .and_then(|()| create_tree_of_bytes(rest, contents))
        .inspect_err(|_| {
            // Ignore the error: the caller reports the one that caused the rollback.
            let _ = fs::remove_dir(directory);
        })
}

/// Replaces the content of an existing file in one step, and keeps its owner and permissions.
///
/// # Errors
///
/// [`FileError`] if the file cannot be written durably. It is then unchanged.
pub fn rewrite(path: &Path, content: &str) -> Result<(), FileError> {
    rewrite_all(&[(path, content)])
}

/// Writes a file. An existing one keeps its owner and permissions where possible, so that its
/// readers can still read it.
///
/// # Errors
///
/// [`FileError`] if the file cannot be written durably.
pub fn replace_or_create(path: &Path, text: &str) -> Result<(), FileError> {
    // The rewrite fails if the file is missing, or if its owner and permissions can't be kept.
    rewrite(path, text).or_else(|_| write_private(path, text.as_bytes(), true))
}

/// Removes a file durably. A missing file is no error.
///
/// # Errors
///
/// [`FileError`] if the file cannot be removed.
pub fn remove(path: &Path) -> Result<(), FileError> {
    if exists(path)? {
        fs::remove_file(path).map_err(failed("remove", path))?;
        sync_parent(path)?;
    }
    Ok(())
}

/// Stores `content` in `folder`, under a name that consists of `stem` and a digest. Creates the
/// folder if needed, and never replaces a file.
///
/// # Errors
///
/// [`FileError`] if the file cannot be written durably.
pub fn archive(folder: &Path, stem: &str, content: &[u8]) -> Result<(), FileError> {
    let path = folder.join(format!("{stem}.{:.12}", digest(content)));
    let missing_folder = (!folder.is_dir()).then(|| folder.to_owned());
    if exists(&path)? {
        return Ok(());
    }
    create_tree_of_bytes(missing_folder.as_slice(), &[(&path, content)])
}

/// Returns the SHA-256 digest of `content` in hex.
pub fn digest(content: &[u8]) -> String {
    Sha256::digest(content)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Replaces several files like [`rewrite`]: either all of them or none.
///
/// # Errors
///
/// [`FileError`] if a file cannot be written durably.
pub fn rewrite_all(contents: &[(&Path, &str)]) -> Result<(), FileError> {
    let mut files = Vec::new();
    for (path, content) in contents {
        // Fail if the file doesn't exist.
        fs::metadata(path).map_err(failed("open", path))?;
        let file = prepare(path, content.as_bytes(), PRIVATE, IfExists::Replace)?;
        system::copy_access(path, file.as_file())
            .map_err(failed("keep the owner and permissions of", path))?;
        files.push(file);
    }

    publish_all(files.into_iter())
}

/// Writes a world-readable file.
///
/// # Errors
///
/// [`FileError`] if the file cannot be written, or exists and `replace` is not set.
/// No partial file is left behind.
pub fn write_public(path: &Path, content: &[u8], replace: bool) -> Result<(), FileError> {
    let if_exists = if replace {
        IfExists::Replace
    } else {
        IfExists::Fail
    };
    publish_all(std::iter::once(prepare(path, content, PUBLIC, if_exists)?))
}

/// Writes `content` under a temporary name.
fn prepare(
    path: &Path,
    content: &[u8],
    mode: u32,
    if_exists: IfExists,
) -> Result<OutputFile, FileError> {
    let mut file = OutputFile::create(path, mode, if_exists).map_err(failed("open", path))?;
    file.write_all(content).map_err(failed("write", path))?;
    Ok(file)
}

/// Gives all files their final names, or restores the former state. Each level of the recursion
/// publishes one file, and rolls it back if a later file fails.
fn publish_all(mut files: impl Iterator<Item = OutputFile>) -> Result<(), FileError> {
    let Some(file) = files.next() else {
        return Ok(());
    };

    let path = file.path().to_owned();
    let backup = output_file::temporary_sibling(&path);
    let existed = output_file::exists(&path).map_err(failed("open", &path))?;
    let has_backup = existed && fs::hard_link(&path, &backup).is_ok();

    let roll_back = || {
        // Ignore the errors: the caller reports the one that caused the rollback.
        if has_backup {
            let _ = fs::rename(&backup, &path);
        } else if !existed {
            let _ = fs::remove_file(&path);
        }
    };

    let publish_result = file.publish().map_err(failed("open", &path));
    let result = publish_result.and_then(|()| {
        sync_parent(&path)
            .and_then(|()| publish_all(files))
            .inspect_err(|_| roll_back())
    });

    if has_backup {
        // Ignore the error: after a rollback, the backup no longer exists.
        let _ = fs::remove_file(&backup);
    }
    result
}

/// Syncs the directory that contains `path`. Until then, a power failure can remove a new file or
/// directory.
///
/// # Errors
///
/// [`FileError`] if the disk reports a failure.
pub fn sync_parent(path: &Path) -> Result<(), FileError> {
    output_file::sync_parent(path).map_err(failed("sync", path))
}

/// Returns whether two paths lead to the same directory entry, which need not exist yet.
pub fn is_same_file(first: &Path, second: &Path) -> bool {
    let entry = |path: &Path| {
        let path = std::path::absolute(output_file::replaceable_target(path).ok()?).ok()?;
        let name = system::comparable_name(path.file_name()?);
        Some(path.parent()?.canonicalize().ok()?.join(name))
    };
    match (entry(first), entry(second)) {
        (Some(first), Some(second)) => first == second,
        _ => false,
    }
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
        let mode = fs::metadata(&path).expect("metadata").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fs::read_dir(directory.path()).expect("listed").count(), 1);
    }
}
