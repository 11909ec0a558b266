//! The functions and settings that are specific to macOS. `linux.rs` describes the purpose of each.
//!
//! Every protection that a server lacks here must be named in a warning, and in
//! `docs/start/installation.md`.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::os::fd::BorrowedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

use rustix::fs::{Stat, fcntl_fullfsync};
use rustix::io::Errno;
use rustix::process::Rlimit;
use rustix::time::ClockId;
use socket2::Socket;

use super::process_stats::ProcessStats;
pub use super::unix::*;

/// Name of the system, as Go spells it.
pub const NAME: &str = "darwin";

/// Error message for cluster nodes. sled ignores the errors of its background syncs, and only on
/// Linux does it call the function with which the storage records them.
pub const CLUSTER_REFUSAL: Option<&str> = Some(
    "the database of a cluster node needs Linux, because a failed write could go unnoticed on \
     macOS; use Docker (see deploy/containers.md)",
);

/// Warning for servers with a configuration file.
pub const SERVER_WARNING: Option<&str> = Some(
    "servers are untested on macOS; use Linux in production. This server does not block debuggers, \
     repair its audit log after a failed write, notice changes to the keychain, or monitor its \
     memory, CPU time and open files",
);

/// Advice on how to keep keys out of swap.
pub const SWAP_REMEDY: &str = "only a server on Linux can lock its memory";

/// Monotonic clock that keeps running during sleep, unlike the clock of `Instant`.
pub(super) const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// Highest limit on open files that every version of macOS accepts (`OPEN_MAX`).
const OPEN_FILES_MAX: u64 = 10_240;

/// Does nothing, because blocking debuggers would need `unsafe` code.
pub fn forbid_tracing() {}

/// Does nothing, because macOS has no transparent huge pages.
pub fn disable_huge_pages() {}

/// Returns `false`, because macOS doesn't implement `mlockall`.
pub fn lock_memory() -> bool {
    false
}

/// Returns `true`, because macOS creates swap files on demand.
pub fn has_swap() -> bool {
    true
}

/// Returns the value to which a process may raise its `limit` on open files, or `None` if it
/// already has no limit. macOS may reject a higher value even if the hard limit allows it.
pub(super) fn open_files_max(limit: Rlimit) -> Option<u64> {
    let accepted = limit.maximum.unwrap_or(u64::MAX).min(OPEN_FILES_MAX);
    limit.current.map(|current| current.max(accepted))
}

/// Does nothing, because `nice` would slow down the whole process.
pub fn lower_thread_priority() {}

/// Returns whether this process ignores SIGHUP, or can't tell.
///
/// Calling `sigaction` would need `unsafe` code. A child process inherits ignored signals, so this
/// function starts a shell that sends SIGHUP to itself.
pub fn may_ignore_hangup() -> bool {
    let shell = Command::new("/bin/sh")
        .args(["-c", "kill -s HUP $$"])
        .env_clear()
        .output();
    let hangup = rustix::process::Signal::HUP.as_raw();
    !shell.is_ok_and(|shell| shell.status.signal() == Some(hangup))
}

/// Returns `false`, because macOS doesn't list child processes by thread.
pub fn kill_children_of_thread() -> bool {
    false
}

/// Makes a file or directory durable. A plain `fsync` would leave the data in the drive's cache.
///
/// # Errors
///
/// The operating system's error if the data can't be written, or if the file system can't flush the
/// drive's cache.
pub fn sync_to_disk(file: BorrowedFd<'_>) -> Result<(), Errno> {
    fcntl_fullfsync(file)
}

/// Makes a file or directory as durable as its file system allows. An SMB share can't flush the
/// drive's cache.
///
/// # Errors
///
/// The operating system's error if the data can't be written.
pub fn sync_file(file: &File) -> io::Result<()> {
    match fcntl_fullfsync(file) {
        Err(Errno::NOTSUP | Errno::OPNOTSUPP | Errno::NOTTY | Errno::INVAL) => {
            Ok(rustix::fs::fsync(file)?)
        }
        synced => Ok(synced?),
    }
}

/// Reserves no space and returns `false`, because the `fallocate` of rustix would append zeros to
/// the file.
///
/// # Errors
///
/// Never fails.
pub fn preallocate(_file: &File, _offset: u64, _bytes: u64) -> io::Result<bool> {
    Ok(false)
}

/// Does nothing, because macOS has no `posix_fadvise`. The next read may come from the page cache.
pub fn drop_cached_pages(_file: &File, _offset: u64, _bytes: Option<NonZeroU64>) {}

/// Returns the nanoseconds within the second of a file's modification time.
pub fn modified_nanos(file: &Stat) -> i64 {
    file.st_mtime_nsec
}

/// Returns `false`, because macOS binds only addresses that the host has.
///
/// # Errors
///
/// Never fails.
pub fn allow_missing_address(_socket: &Socket, _address: SocketAddr) -> io::Result<bool> {
    Ok(false)
}

/// Returns the host name that the kernel reports, or `None` if it is not UTF-8.
pub fn kernel_host_name() -> Option<String> {
    let names = rustix::system::uname();
    names.nodename().to_str().ok().map(str::to_owned)
}

/// Returns `None`, which means that the ID of the current boot is unknown. Only cluster nodes use
/// it.
pub fn boot_id() -> Option<String> {
    None
}

/// Returns the number of logical CPUs of the machine, or `None` if it is unknown. Every process may
/// use all of them.
pub fn processors() -> Option<usize> {
    std::thread::available_parallelism().ok().map(usize::from)
}

/// Returns `None`, because reading the resource usage would need `unsafe` code.
pub fn process_stats() -> Option<ProcessStats> {
    None
}

/// Returns `None`, which means that the memory limit is unknown.
pub fn memory_limit() -> Option<u64> {
    None
}

/// Returns `None`, because the limit on processes does not count threads.
pub fn thread_limit() -> Option<u64> {
    None
}
