//! Writes a file whose path the user has chosen. The file appears only when it is complete, and it
//! replaces nothing but a regular file. All functions block.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write};
use std::path::{Path, PathBuf};

use super::atomic_file::{parent_of, sync_directory};
use super::system;

/// Mode of a file that only its owner can read.
pub const PRIVATE: u32 = 0o600;

/// Mode of a file that all users can read.
pub const PUBLIC: u32 = 0o644;

/// Maximum number of symbolic links that are followed, as in Linux.
const LINKS_MAX: usize = 40;

/// Maximum length of a file name that leaves space for the suffix of a temporary file.
const NAME_BYTES_MAX: usize = 240;

/// What happens if the path of an [`OutputFile`] already exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IfExists {
    /// Fail with [`ErrorKind::AlreadyExists`].
    Fail,
    /// Replace a regular file, or the regular file that a symbolic link leads to. Fail for anything
    /// else.
    Replace,
}

/// A file that is being written under a temporary name. Dropping it before it is published removes
/// the file.
pub struct OutputFile {
    file: File,
    path: PathBuf,
    if_exists: IfExists,
    /// Temporary path of the file, or `None` once it has been renamed.
    temporary: Option<PathBuf>,
}

impl OutputFile {
    /// Starts a file with the permissions `mode`. Nothing changes at `path` yet.
    ///
    /// # Errors
    ///
    /// Fails if `if_exists` doesn't permit writing to `path`, or if no file can be created in its
    /// directory.
    pub fn create(path: &Path, mode: u32, if_exists: IfExists) -> io::Result<Self> {
        let path = match if_exists {
            IfExists::Fail if exists(path)? => return Err(system::already_exists()),
            IfExists::Fail => path.to_owned(),
            IfExists::Replace => replaceable_target(path)?,
        };

        let temporary = temporary_sibling(&path);
        Ok(Self {
            file: system::create_new(&temporary, mode)?,
            path,
            if_exists,
            temporary: Some(temporary),
        })
    }

    /// Like [`Self::create`], but replaces only an empty file, such as one from `mktemp`. Follows
    /// a symbolic link.
    ///
    /// # Errors
    ///
    /// Fails with [`ErrorKind::AlreadyExists`] if the file at `path` has content.
    pub fn create_unless_used(path: &Path, mode: u32) -> io::Result<Self> {
        let target = replaceable_target(path)?;
        let is_empty = fs::metadata(&target).is_ok_and(|file| file.len() == 0);
        let if_exists = if is_empty {
            IfExists::Replace
        } else {
            IfExists::Fail
        };
        Self::create(&target, mode, if_exists)
    }

    /// Returns the final path of the file. If a symbolic link was followed, this is the link's
    /// target.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the open temporary file, for example to change its owner or to write from another
    /// thread.
    pub fn as_file(&self) -> &File {
        &self.file
    }

    /// Chooses another final path in the same directory. The caller must have checked what a file
    /// there contains.
    pub fn set_path(&mut self, path: PathBuf) {
        self.path = path;
    }

    /// Gives the file its final name, and makes that durable.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::publish`] and [`sync_parent`].
    pub fn finish(self) -> io::Result<()> {
        let path = self.path.clone();
        self.publish()?;
        sync_parent(&path)
    }

    /// Syncs the content and gives the file its final name. The name is durable only after
    /// [`sync_parent`].
    ///
    /// # Errors
    ///
    /// Fails if the disk reports a failure, or if a file that must not be replaced has appeared.
    /// The final path is then unchanged.
    pub fn publish(mut self) -> io::Result<()> {
        system::sync_file(&self.file)?;
        if let Some(temporary) = &self.temporary {
            match self.if_exists {
                IfExists::Fail => rename_without_replacing(temporary, &self.path)?,
                IfExists::Replace => fs::rename(temporary, &self.path)?,
            }
        }
        self.temporary = None;
        Ok(())
    }
}

impl Write for OutputFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary {
            // Ignore the error: it can't be reported here, and the `.tmp` suffix identifies a
            // leftover file.
            let _ = fs::remove_file(temporary);
        }
    }
}

/// Returns an unused path for a temporary file next to `path`.
pub fn temporary_sibling(path: &Path) -> PathBuf {
    let mut name = path
        .file_name()
        .filter(|name| name.len() <= NAME_BYTES_MAX)
        .unwrap_or("kes".as_ref())
        .to_owned();
    name.push(format!(".{:08x}.tmp", fastrand::u32(..)));
    path.with_file_name(name)
}

/// Returns up to `bytes` bytes from the start of the regular file at `path`. A missing file counts
/// as empty.
///
/// # Errors
///
/// Fails if `path` can't be read, is a symbolic link or is not a regular file.
pub fn existing_start(path: &Path, bytes: usize) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    if is_regular_file(fs::symlink_metadata(path))? {
        let mut file = File::open(path)?.take(bytes as u64);
        file.read_to_end(&mut start)?;
    }
    Ok(start)
}

/// Renames a file.
///
/// # Errors
///
/// Fails with [`ErrorKind::AlreadyExists`] if `to` exists.
pub fn rename_without_replacing(from: &Path, to: &Path) -> io::Result<()> {
    if system::try_rename_without_replacing(from, to)? {
        return Ok(());
    }

    match fs::hard_link(from, to) {
        Ok(()) => fs::remove_file(from),
        // This file system has no hard links either, so the check can't be atomic.
        Err(_) if !exists(to)? => fs::rename(from, to),
        Err(_) => Err(system::already_exists()),
    }
}

/// Syncs the directory that contains `path`. Until then, a power failure can remove a new file or
/// directory.
///
/// # Errors
///
/// Fails if the disk reports a failure.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};

    match sync_directory(parent_of(path)) {
        // Ignore these errors: a writable directory may be unreadable, and some file systems can't
        // sync a directory.
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => {
            Ok(())
        }
        result => result,
    }
}

/// Returns whether `path` exists. A symbolic link exists even if its target doesn't.
///
/// # Errors
///
/// Fails if that can't be determined.
pub fn exists(path: &Path) -> io::Result<bool> {
    system::check_file_name(path)?;
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns `false` if the file is missing, and an error if it is not a regular file.
fn is_regular_file(metadata: io::Result<fs::Metadata>) -> io::Result<bool> {
    match metadata {
        Ok(metadata) if metadata.is_file() => Ok(true),
        Ok(_) => Err(io::Error::other("not a regular file")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Follows the symbolic links at `path`, and returns the path at which they end.
///
/// # Errors
///
/// Fails unless that path is a regular file or an unused name.
pub fn replaceable_target(path: &Path) -> io::Result<PathBuf> {
    system::check_file_name(path)?;
    // Let the kernel follow the links first, because it refuses links that other users have placed
    // in shared directories.
    is_regular_file(fs::metadata(path))?;

    let mut target = path.to_owned();
    for _ in 0..LINKS_MAX {
        if !target.is_symlink() {
            return Ok(target);
        }
        target = target.with_file_name(fs::read_link(&target)?);
    }

    Err(io::Error::other("too many levels of symbolic links"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _, symlink};

    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::*;

    fn write(path: &Path, if_exists: IfExists) -> io::Result<()> {
        let mut file = OutputFile::create(path, PRIVATE, if_exists)?;
        file.write_all(b"new")?;
        file.finish()
    }

    #[test]
    fn a_file_appears_only_when_it_is_complete() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("x".repeat(255));
        let mut file = OutputFile::create(&path, PRIVATE, IfExists::Fail).expect("created");
        file.write_all(b"half").expect("written");
        assert!(!path.exists());
        drop(file);
        assert_eq!(fs::read_dir(directory.path()).expect("listed").count(), 0);
        write(&path, IfExists::Fail).expect("written");
        let mode = path.metadata().expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, PRIVATE);
    }

    #[test]
    fn a_file_that_appears_during_the_write_is_not_replaced() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("key");
        let file = OutputFile::create(&path, PRIVATE, IfExists::Fail).expect("created");
        fs::write(&path, "old").expect("written");
        let error = file.finish().expect_err("exists");
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).expect("read"), b"old");
        assert_eq!(fs::read_dir(directory.path()).expect("listed").count(), 1);
    }

    #[test]
    fn only_regular_files_are_replaced() {
        let directory = tempfile::tempdir().expect("a directory");
        let [pipe, link] = ["pipe", "link"].map(|name| directory.path().join(name));
        mkfifoat(CWD, &pipe, Mode::RUSR).expect("a pipe");
        symlink("pipe", &link).expect("a link");
        for path in [&pipe, &link, directory.path()] {
            let error = write(path, IfExists::Replace).expect_err("no regular file");
            assert_eq!(error.to_string(), "not a regular file");
        }
        assert!(link.metadata().expect("a pipe").file_type().is_fifo());
    }

    #[test]
    fn a_symbolic_link_stays_and_its_target_is_written() {
        let directory = tempfile::tempdir().expect("a directory");
        let [target, link] = ["below/target", "link"].map(|name| directory.path().join(name));
        fs::create_dir(directory.path().join("below")).expect("a directory");
        symlink("below/target", &link).expect("a link");
        write(&link, IfExists::Fail).expect_err("the link exists");
        for _ in ["missing", "present"] {
            write(&link, IfExists::Replace).expect("written");
            assert!(link.is_symlink());
            assert_eq!(fs::read(&target).expect("read"), b"new");
            fs::write(&target, "old").expect("written");
        }
    }
}
