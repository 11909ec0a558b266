//! The device that stores a file, and its free space.

use std::path::{Path, PathBuf};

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
    /// Bytes that an unprivileged process may still use. Very large if the file system reports no
    /// size.
    pub free_bytes: u64,
    /// Capacity in bytes, or 0 if the file system reports none.
    pub total_bytes: u64,
    /// Whether only a few more files can be created, however many bytes are free.
    pub lacks_inodes: bool,
}

/// Returns whether files at the two paths take from the same free space. For a path that doesn't
/// exist yet, its nearest existing ancestor is used. Blocks while either disk hangs.
///
/// Subvolumes of btrfs, datasets of ZFS and exports of one NFS server have different devices, so
/// the free space is compared too. Separate disks that happen to have the same count as one.
pub fn share_space(one: &Path, other: &Path) -> bool {
    /// File systems round the free space to their block size, which is 128 KiB in ZFS.
    const ROUNDING_BYTES: u64 = 128 << 10;

    let (Some((one, one_device)), Some((other, other_device))) = (locate(one), locate(other))
    else {
        return false;
    };

    // The free space changes while other programs write, so measure `one` before and after `other`,
    // and make several attempts.
    let free = |path: &Path| system::disk_space(path).ok().map(|disk| disk.free_bytes);
    let has_same_space = || match [&one, &other, &one].map(|path| free(path)) {
        [Some(before), Some(bytes), Some(after)] => {
            bytes.abs_diff(bytes.clamp(before.min(after), before.max(after))) < ROUNDING_BYTES
        }
        _ => false,
    };
    one_device == other_device || (0..3).any(|_| has_same_space())
}

/// Returns the nearest existing ancestor of `path`, and its device.
fn locate(path: &Path) -> Option<(PathBuf, Option<u64>)> {
    // The ancestors of a relative path don't include the working directory.
    let path = std::path::absolute(path).ok()?;
    path.ancestors()
        .find_map(|path| Some((path.to_owned(), system::device(&path.metadata().ok()?))))
}
