//! Free disk space.

use rustix::fs::StatVfs;

/// Returns the bytes available to an unprivileged process, according to `statvfs(3)`.
pub fn free_bytes(disk: &StatVfs) -> u64 {
    disk.f_bavail.saturating_mul(disk.f_frsize)
}
