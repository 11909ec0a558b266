//! The device that stores a file, and its free space.

use std::path::Path;

use super::system;

/// Identifies a file on this machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Inode {
    /// ID of the device with the file.
    pub device: u64,
    /// Number of the file on that device.
    pub number: u64,
}

/// The size of a file system.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    /// Bytes that an unprivileged process may still use.
    pub free_bytes: u64,
    /// Capacity in bytes, or 0 if the file system reports none.
    pub total_bytes: u64,
}

/// Returns the ID of the device with `path`, or `None` if it is unknown. For a path that doesn't
/// exist yet, its nearest existing ancestor is used. Blocks while that device hangs.
pub fn device_of(path: &Path) -> Option<u64> {
    // The ancestors of a relative path don't include the working directory.
    let path = std::path::absolute(path).ok()?;
    let metadata = path.ancestors().find_map(|path| path.metadata().ok())?;
    system::device(&metadata)
}
