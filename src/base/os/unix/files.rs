//! Files and directories on Linux and macOS. All functions block, and return the system's errors.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io;
pub use std::os::unix::fs::FileExt;
use std::os::unix::fs::{
    DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _,
    PermissionsExt as _, fchown, lchown,
};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, CWD, RenameFlags, StatVfs, renameat_with};
use rustix::io::Errno;
use rustix::process::geteuid;

use crate::os::device::{DiskSpace, Inode};

/// Does nothing, because a file can have any name.
pub fn check_file_name(_path: &Path) -> io::Result<()> {
    Ok(())
}

/// Returns the same value for all spellings of a file's name that the system treats as equal.
pub fn comparable_name(name: &OsStr) -> OsString {
    name.to_owned()
}

/// Creates a file for writing, which has the permissions `mode` from its creation on. Fails if
/// `path` exists.
pub fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    open_with_mode(OpenOptions::new().write(true).create_new(true), path, mode)
}

/// Opens a file with `options`. If that creates the file, it gets the permissions `mode`. Windows
/// supports only [`create_new`].
pub fn open_with_mode(options: &mut OpenOptions, path: &Path, mode: u32) -> io::Result<File> {
    options.mode(mode).open(path)
}

/// Creates a directory that only its owner can use.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// Creates a private directory and its parents, unless they exist.
pub fn create_private_directories(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Returns a path for this user's short-lived files. Check it with [`is_private_directory`].
pub fn user_directory() -> PathBuf {
    std::env::temp_dir().join(format!("kes-{}", geteuid().as_raw()))
}

/// Returns whether `path` is a directory of this user that other users can't access.
pub fn is_private_directory(path: &Path) -> io::Result<bool> {
    let metadata = fs::symlink_metadata(path)?;
    Ok(metadata.is_dir() && metadata.uid() == geteuid().as_raw() && metadata.mode() & 0o077 == 0)
}

/// Makes the entries of a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    crate::os::system::sync_file(&File::open(path)?)
}

/// Renames a file in one step, and fails if `to` exists. Returns `false` and changes nothing if the
/// file system can't do that.
pub fn try_rename_without_replacing(from: &Path, to: &Path) -> io::Result<bool> {
    try_rename_with(from, to, RenameFlags::NOREPLACE)
}

/// Swaps two files or directories in one step. Returns `false` and changes nothing if the file
/// system can't do that.
pub fn try_exchange(first: &Path, second: &Path) -> io::Result<bool> {
    try_rename_with(first, second, RenameFlags::EXCHANGE)
}

fn try_rename_with(from: &Path, to: &Path, flags: RenameFlags) -> io::Result<bool> {
    match renameat_with(CWD, from, CWD, to, flags) {
        Ok(()) => Ok(true),
        // Old kernels, network file systems and some containers reject the flags.
        Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP | Errno::PERM) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns the error for a file that exists already.
pub fn already_exists() -> io::Error {
    Errno::EXIST.into()
}

/// Returns the permissions of a file, or `None` on a system without them.
pub fn mode(file: &Metadata) -> Option<u32> {
    Some(file.mode() & 0o777)
}

/// Changes the permissions of a file.
pub fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Gives `file` the owner and the permissions of the file at `model`.
pub fn copy_access(model: &Path, file: &File) -> io::Result<()> {
    let model = fs::metadata(model)?;
    fchown(file, Some(model.uid()), Some(model.gid()))?;
    file.set_permissions(model.permissions())
}

/// Gives the `file` at `path` the owner of `model`, if this process runs as root.
pub fn copy_owner_as_root(model: &Metadata, file: &Metadata, path: &Path) -> io::Result<()> {
    let is_same = (model.uid(), model.gid()) == (file.uid(), file.gid());
    if is_same || !geteuid().is_root() {
        Ok(())
    } else {
        lchown(path, Some(model.uid()), Some(model.gid()))
    }
}

/// Checks that this process may read the file at `path`, without opening it.
pub fn check_readable(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::access(path, Access::READ_OK)?)
}

/// Checks that this process may read and write the file at `path`, without opening it.
pub fn check_writable(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::access(
        path,
        Access::READ_OK | Access::WRITE_OK,
    )?)
}

/// Checks that this process may create files in `directory`, without creating one.
pub fn check_creatable(directory: &Path) -> io::Result<()> {
    let needed = Access::WRITE_OK | Access::EXEC_OK;
    Ok(rustix::fs::access(directory, needed)?)
}

/// Returns the inode of a file, or `None` on a system without inodes.
pub fn inode(file: &Metadata) -> Option<Inode> {
    Some(Inode {
        device: file.dev(),
        number: file.ino(),
    })
}

/// Returns the ID of the device with a file, or `None` on a system without such IDs.
pub fn device(file: &Metadata) -> Option<u64> {
    Some(file.dev())
}

/// Returns whether an open file has been deleted.
pub fn is_deleted(file: &Metadata) -> bool {
    file.nlink() == 0
}

/// Returns whether a file is a named pipe.
pub fn is_named_pipe(file: &Metadata) -> bool {
    file.file_type().is_fifo()
}

/// Returns whether both handles refer to one regular file.
pub fn is_same_regular_file(first: &File, second: &File) -> io::Result<bool> {
    let first = first.metadata()?;
    Ok(first.is_file() && inode(&first) == inode(&second.metadata()?))
}

/// Values of which at least one changes when a file is written or replaced.
#[derive(Clone, PartialEq, Eq)]
pub struct FileVersion {
    inode: Option<Inode>,
    bytes: u64,
    change_seconds: i64,
    change_nanoseconds: i64,
}

impl FileVersion {
    /// Returns the current version of a file.
    pub fn of(file: &Metadata) -> Self {
        Self {
            inode: inode(file),
            bytes: file.len(),
            change_seconds: file.ctime(),
            change_nanoseconds: file.ctime_nsec(),
        }
    }
}

/// Measures the file system with `path`.
pub fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    Ok(space_of(&rustix::fs::statvfs(path)?))
}

/// Measures the file system with `file`.
pub fn disk_space_of_file(file: &File) -> io::Result<DiskSpace> {
    Ok(space_of(&rustix::fs::fstatvfs(file)?))
}

fn space_of(disk: &StatVfs) -> DiskSpace {
    /// Stands for an unknown amount of free space, and leaves room for sums.
    const UNLIMITED_BYTES: u64 = 1 << 60;
    /// Number of files that a start of a node and a few snapshots need.
    const INODES_MIN: u64 = 50;

    DiskSpace {
        free_bytes: match disk.f_blocks {
            0 => UNLIMITED_BYTES,
            _ => disk.f_bavail.saturating_mul(disk.f_frsize),
        },
        // A file system without a fixed number of inodes reports 0 in all.
        lacks_inodes: disk.f_files > 0 && disk.f_favail < INODES_MIN,
        total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
    }
}
