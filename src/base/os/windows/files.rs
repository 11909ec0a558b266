//! Files and directories on Windows. The functions of the same names in `unix/files.rs` describe
//! the purpose of each. The functions that only cluster nodes and audit logs need always fail.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::num::NonZeroU64;
use std::os::windows::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use windows_sys::Win32::Foundation::{ERROR_INVALID_FUNCTION, ERROR_NOT_SUPPORTED};
use windows_sys::Win32::Storage::FileSystem::FILE_FLAG_BACKUP_SEMANTICS;

use super::calls;
pub use super::calls::{copy_access, create_private_directory};
use crate::os::device::{DiskSpace, Inode};

/// Fails for the names of devices and of alternate data streams, and for names that Windows would
/// change. A secret that is written there would be lost, or get the access rules of another file.
pub fn check_file_name(path: &Path) -> io::Result<()> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let stem = name.split('.').next().unwrap_or_default();
    let stem = stem.trim_end().to_ascii_uppercase();

    // `COM` or `LPT` and one digit name a serial or parallel port, whatever extension follows.
    let port = stem.strip_prefix("COM").or(stem.strip_prefix("LPT"));
    let is_port =
        port.is_some_and(|port| port.chars().count() == 1 && port.contains(char::is_numeric));
    let is_device = is_port || ["CON", "PRN", "AUX", "NUL", "CONIN$", "CONOUT$"].contains(&&*stem);

    if is_device {
        return Err(io::Error::other("on Windows, this is the name of a device"));
    }
    if name.contains(':') || name.ends_with(['.', ' ']) {
        let problem = "on Windows, a name can't have ':', or end with a dot or a space";
        return Err(io::Error::other(problem));
    }
    Ok(())
}

pub fn comparable_name(name: &OsStr) -> OsString {
    name.to_string_lossy().to_uppercase().into()
}

/// Creates a file for writing. If `mode` gives other users any right, the file inherits the access
/// rules of its directory. Otherwise only this user can open it.
pub fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    match mode & 0o077 {
        0 => calls::create_private_file(path),
        _ => File::create_new(path),
    }
}

pub fn create_private_directories(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    match create_private_directory(path) {
        Err(_) if path.is_dir() => Ok(()),
        created => created,
    }
}

pub fn user_directory() -> PathBuf {
    let home = std::env::home_dir().unwrap_or_default();
    home.join(r"AppData\Local\kes")
}

/// Returns whether `path` is a directory in the user's profile. Windows protects the profile,
/// whereas `TEMP` may name a shared directory.
pub fn is_private_directory(path: &Path) -> io::Result<bool> {
    let is_in_profile = std::env::home_dir().is_some_and(|home| path.starts_with(home));
    Ok(is_in_profile && fs::symlink_metadata(path)?.is_dir())
}

pub fn sync_directory(path: &Path) -> io::Result<()> {
    // Windows syncs only what is open for writing.
    let directory = OpenOptions::new()
        .write(true)
        .custom_flags(FILE_FLAG_BACKUP_SEMANTICS)
        .open(path)?;

    let Err(error) = directory.sync_all() else {
        return Ok(());
    };
    match error.raw_os_error().map(i32::cast_unsigned) {
        // Ignore these errors: an SMB share can sync files, but no directories.
        Some(ERROR_INVALID_FUNCTION | ERROR_NOT_SUPPORTED) => Ok(()),
        _ => Err(error),
    }
}

pub fn sync_file(file: &File) -> io::Result<()> {
    file.sync_all()
}

pub fn try_rename_without_replacing(from: &Path, to: &Path) -> io::Result<bool> {
    calls::rename_without_replacing(from, to).map(|()| true)
}

pub fn already_exists() -> io::Error {
    io::Error::new(ErrorKind::AlreadyExists, "file exists")
}

pub fn is_same_regular_file(one: &File, other: &File) -> io::Result<bool> {
    use winapi_util::file::{information, typ};

    if !typ(one)?.is_disk() || !typ(other)?.is_disk() {
        return Ok(false);
    }
    let id = |file| information(file).map(|file| (file.volume_serial_number(), file.file_index()));
    Ok(id(one)? == id(other)?)
}

#[derive(Clone, PartialEq, Eq)]
pub struct FileVersion([u64; 3]);

impl FileVersion {
    pub fn of(file: &Metadata) -> Self {
        Self([file.len(), file.creation_time(), file.last_write_time()])
    }
}

pub fn mode(_file: &Metadata) -> Option<u32> {
    None
}

pub fn inode(_file: &Metadata) -> Option<Inode> {
    None
}

pub fn device(_file: &Metadata) -> Option<u64> {
    None
}

pub fn is_deleted(_file: &Metadata) -> bool {
    false
}

pub fn is_named_pipe(_file: &Metadata) -> bool {
    false
}

pub fn drop_cached_pages(_file: &File, _offset: u64, _bytes: Option<NonZeroU64>) {}

fn unsupported<T>() -> io::Result<T> {
    Err(ErrorKind::Unsupported.into())
}

pub fn open_with_mode(_options: &mut OpenOptions, _path: &Path, _mode: u32) -> io::Result<File> {
    unsupported()
}

pub fn try_exchange(_one: &Path, _other: &Path) -> io::Result<bool> {
    unsupported()
}

pub fn set_mode(_path: &Path, _mode: u32) -> io::Result<()> {
    unsupported()
}

pub fn copy_owner_as_root(_model: &Metadata, _file: &Metadata, _path: &Path) -> io::Result<()> {
    unsupported()
}

pub fn check_readable(_path: &Path) -> io::Result<()> {
    unsupported()
}

pub fn check_writable(_path: &Path) -> io::Result<()> {
    unsupported()
}

pub fn check_creatable(_directory: &Path) -> io::Result<()> {
    unsupported()
}

pub fn disk_space(_path: &Path) -> io::Result<DiskSpace> {
    unsupported()
}

pub fn disk_space_of_file(_file: &File) -> io::Result<DiskSpace> {
    unsupported()
}

pub fn preallocate(_file: &File, _offset: u64, _bytes: u64) -> io::Result<bool> {
    unsupported()
}

/// Stand-in for the Unix trait that reads and writes at an offset. Its methods always fail, because
/// the equivalent calls of Windows would also move the file's position.
pub trait FileExt {
    fn read_at(&self, _buffer: &mut [u8], _offset: u64) -> io::Result<usize> {
        unsupported()
    }

    fn read_exact_at(&self, _buffer: &mut [u8], _offset: u64) -> io::Result<()> {
        unsupported()
    }

    fn write_all_at(&self, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        unsupported()
    }
}

impl FileExt for File {}
