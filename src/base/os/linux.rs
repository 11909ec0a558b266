//! The functions and settings that are specific to Linux.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Advice, FallocateFlags, Stat, fadvise, fallocate, fsync};
use rustix::io::Errno;
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{
    DumpableBehavior, Pid, Resource, Rlimit, getrlimit, getuid, set_dumpable_behavior, setrlimit,
};
use rustix::time::ClockId;
use socket2::Socket;

use super::process_stats::ProcessStats;
pub use super::unix::*;

/// Name of the system, as Go spells it.
pub const NAME: &str = "linux";

/// Error message for cluster nodes, or `None` if they can run on this system.
pub const CLUSTER_REFUSAL: Option<&str> = None;

/// Warning for servers with a configuration file, or `None` if this system has all their
/// protections.
pub const SERVER_WARNING: Option<&str> = None;

/// Advice on how to keep keys out of swap.
pub const SWAP_REMEDY: &str = "allow locking with 'LimitMEMLOCK=infinity' (systemd), '--ulimit \
                               memlock=-1' (Docker) or 'sudo' (commands), or disable swap";

/// Monotonic clock that keeps running while the machine is suspended.
pub(super) const BOOT_CLOCK: ClockId = ClockId::Boottime;

/// The `nice` value of background threads.
const BACKGROUND_NICENESS: i32 = 10;

/// Ticks per second of the CPU times in `/proc` (`USER_HZ`). This is independent of the kernel's
/// internal tick rate.
const TICKS_PER_SECOND: u32 = 100;

/// Prevents other processes of the same user from tracing this process and reading its memory.
pub fn forbid_tracing() {
    // Ignore the error: a sandbox may forbid this call.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
}

/// Opts out of transparent huge pages, with which an idle server needs several times its memory.
pub fn disable_huge_pages() {
    // Ignore the error: a sandbox may forbid this call.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Locks all memory, but only if the memlock limit doesn't apply to this process. Under a limit, a
/// later allocation would fail and abort the process. Returns whether memory is locked.
///
/// Being root or having `CAP_IPC_LOCK` proves nothing, because the limit still applies in a user
/// namespace. A finite limit is therefore briefly set to zero, so that locking succeeds only if the
/// process is exempt.
pub fn lock_memory() -> bool {
    let unlimited = Rlimit {
        current: None,
        maximum: None,
    };
    // Ignore the error: if the limit can't be raised, the old one stays.
    let _ = setrlimit(Resource::Memlock, unlimited);

    let limit = getrlimit(Resource::Memlock);
    let zero_limit = Rlimit {
        current: Some(0),
        ..limit
    };
    if limit.current.is_some() && setrlimit(Resource::Memlock, zero_limit).is_err() {
        return false;
    }

    // ONFAULT locks pages when they are first used, rather than all memory reserved for thread
    // stacks.
    let flags = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    let is_locked = mlockall(flags).is_ok();
    let _ = setrlimit(Resource::Memlock, limit);
    is_locked
}

/// Returns whether the machine is known to have swap that this process may use.
pub fn has_swap() -> bool {
    lists_swap_area(&read_or_empty(Path::new("/proc/swaps"))) && !group_forbids_swap(read_or_empty)
}

fn group_forbids_swap(read: impl Fn(&Path) -> String) -> bool {
    control_groups(&read, "memory").iter().any(|group| {
        let number = |file| read(&group.join(file)).trim().parse::<u64>().ok();

        // Version 2 of control groups has a limit for swap alone. Version 1 limits the sum of
        // memory and swap, which leaves no swap if it equals the limit for memory. It shows "no
        // limit" as a huge number.
        let v1_memory_limit = number("memory.limit_in_bytes").filter(|bytes| *bytes < 1 << 62);
        number("memory.swap.max") == Some(0)
            || v1_memory_limit
                .is_some_and(|limit| number("memory.memsw.limit_in_bytes") == Some(limit))
    })
}

fn lists_swap_area(swaps: &str) -> bool {
    // The first line is a heading.
    swaps.lines().nth(1).is_some()
}

/// Returns the value to which a process may raise its `limit` on open files, or `None` for no
/// limit.
pub(super) fn open_files_max(limit: Rlimit) -> Option<u64> {
    limit.maximum
}

/// Lowers the CPU priority of the calling thread only.
pub fn lower_thread_priority() {
    // Ignore the error: the thread then runs at normal priority.
    let _ = rustix::process::nice(BACKGROUND_NICENESS);
}

/// Returns whether this process ignores SIGHUP, or can't tell.
pub fn may_ignore_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // The lowest bit stands for SIGHUP.
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_none_or(|mask| mask & 1 == 1)
}

/// Kills the processes that the calling thread has started. Returns `false` on a system that has no
/// list of them.
pub fn kill_children_of_thread() -> bool {
    let children = read_or_empty(Path::new("/proc/thread-self/children"));
    let ids = children.split_whitespace();
    for child in ids.filter_map(|id| Pid::from_raw(id.parse().ok()?)) {
        // Ignore the error: the process has just exited.
        let _ = rustix::process::kill_process(child, rustix::process::Signal::KILL);
    }
    true
}

/// Makes a file or directory durable, which includes flushing the drive's cache.
///
/// # Errors
///
/// The operating system's error if the data can't be written.
pub fn sync_to_disk(file: BorrowedFd<'_>) -> Result<(), Errno> {
    fsync(file)
}

/// Makes a file or directory as durable as its file system allows.
///
/// # Errors
///
/// The operating system's error if the data can't be written.
pub fn sync_file(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// Reserves disk space for `bytes` at `offset` without changing the file's length. Returns `false`
/// if the file system doesn't support preallocation.
///
/// # Errors
///
/// The operating system's error, for example if the disk is full.
pub fn preallocate(file: &File, offset: u64, bytes: u64) -> io::Result<bool> {
    match fallocate(file, FallocateFlags::KEEP_SIZE, offset, bytes) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Evicts a synced range of `file` from the page cache, so that the next read comes from the disk.
/// If `bytes` is `None`, the range extends to the end of the file.
pub fn drop_cached_pages(file: &File, offset: u64, bytes: Option<NonZeroU64>) {
    // Ignore the error: the file remains usable if the file system can't drop cached pages.
    let _ = fadvise(file, offset, bytes, Advice::DontNeed);
}

/// Returns the nanoseconds within the second of a file's modification time.
pub fn modified_nanos(file: &Stat) -> i64 {
    i64::try_from(file.st_mtime_nsec).unwrap_or_default()
}

/// Lets `socket` bind `address` although the host doesn't have that address yet. Returns whether
/// the system supports this.
///
/// # Errors
///
/// The operating system's error if it rejects the socket option.
pub fn allow_missing_address(socket: &Socket, address: SocketAddr) -> io::Result<bool> {
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
    }
    Ok(true)
}

/// Returns the host name that the kernel reports, or `None` if it can't be read.
pub fn kernel_host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_owned())
}

/// Returns an ID that changes whenever the machine is restarted, or `None` if it can't be read.
pub fn boot_id() -> Option<String> {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
}

/// Returns the number of logical CPUs of the machine, or `None` if it is unknown.
pub fn processors() -> Option<usize> {
    std::fs::read_to_string("/proc/cpuinfo")
        .map(|text| {
            text.lines()
                .filter(|line| line.starts_with("processor"))
                .count()
        })
        .ok()
        .filter(|count| *count > 0)
}

/// Returns the resource usage of this process, or `None` on a system where it isn't measured.
/// Unreadable values are zero.
pub fn process_stats() -> Option<ProcessStats> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |name| status_field(&status, name);
    Some(ProcessStats {
        heap_bytes: field("RssAnon") * 1024,
        stack_bytes: field("VmStk") * 1024,
        threads: field("Threads"),
        open_files: std::fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64),
        processor_time: processor_time(
            &std::fs::read_to_string("/proc/self/stat").unwrap_or_default(),
        ),
    })
}

/// Returns the sum of `utime` and `stime` from the content of `/proc/self/stat`, see proc(5).
fn processor_time(stat: &str) -> Duration {
    // The second field is the process name in parentheses, which may contain any character.
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    // `utime` and `stime` are the fields 14 and 15, and `after_name` starts with field 3.
    let ticks = after_name
        .split_whitespace()
        .skip(11)
        .take(2)
        .filter_map(|field| field.parse::<u64>().ok())
        .sum();
    Duration::from_secs(ticks) / TICKS_PER_SECOND
}

/// Returns the lowest memory limit of the machine and of this process's control groups in bytes, or
/// `None` if no limit is known.
pub fn memory_limit() -> Option<u64> {
    lowest_limit(read_or_empty)
}

/// Returns how many threads this process may have, or `None` if no limit is known. If a limit is
/// shared with other processes, their current threads are subtracted.
pub fn thread_limit() -> Option<u64> {
    let left_in_groups = control_groups(&read_or_empty, "pids")
        .into_iter()
        .filter_map(|group| {
            let number = |file| read_or_empty(&group.join(file)).trim().parse::<u64>().ok();
            Some(number("pids.max")?.saturating_sub(number("pids.current")?))
        });

    // `RLIMIT_NPROC` doesn't apply to root.
    let user_limit = if getuid().is_root() {
        None
    } else {
        getrlimit(Resource::Nproc).current
    };
    let left_for_user = user_limit.map(|limit| limit.saturating_sub(threads_of_user()));

    // The threads of this process were subtracted along with all others, so add them back.
    let own_threads = status_field(&read_or_empty(Path::new("/proc/self/status")), "Threads");
    Some(left_in_groups.chain(left_for_user).min()? + own_threads)
}

fn threads_of_user() -> u64 {
    std::fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| {
            entry
                .file_name()
                .as_encoded_bytes()
                .iter()
                .all(u8::is_ascii_digit)
        })
        .map(|process| read_or_empty(&process.path().join("status")))
        .filter(|status| status_field(status, "Uid") == u64::from(getuid().as_raw()))
        .map(|status| status_field(&status, "Threads"))
        .sum()
}

/// Returns the first number of the field `name` in a `status` file of `/proc`, or 0 if it has none.
fn status_field(status: &str, name: &str) -> u64 {
    status
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
        .and_then(|rest| rest.split_whitespace().next()?.parse().ok())
        .unwrap_or(0)
}

fn read_or_empty(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Returns the directories of this process's control groups and of their ancestors: those of
/// version 2, and those of version 1 for `controller`. They need not exist.
fn control_groups(read: &impl Fn(&Path) -> String, controller: &str) -> Vec<PathBuf> {
    let memberships = read(Path::new("/proc/self/cgroup"));
    let mut directories = Vec::new();
    // Each line has the form `ID:CONTROLLER:/GROUP`. In version 2, the controller is empty.
    for hierarchy in ["", controller] {
        let separator = format!(":{hierarchy}:/");
        let own_group = memberships
            .lines()
            .find_map(|line| Some(line.split_once(&separator)?.1));

        let root = Path::new("/sys/fs/cgroup").join(hierarchy);
        directories.extend(
            Path::new(own_group.unwrap_or_default())
                .ancestors()
                .map(|group| root.join(group)),
        );
    }
    directories
}

/// Finds the lowest limit. `read` returns the content of a file, which is empty if the file can't
/// be read.
fn lowest_limit(read: impl Fn(&Path) -> String) -> Option<u64> {
    let group_limits = control_groups(&read, "memory")
        .into_iter()
        .flat_map(|group| ["memory.max", "memory.limit_in_bytes"].map(|file| group.join(file)))
        .filter_map(|file| read(&file).trim().parse().ok());

    let machine_limit = read(Path::new("/proc/meminfo")).lines().find_map(|line| {
        let kib = line.strip_prefix("MemTotal:")?.split_whitespace().next()?;
        kib.parse::<u64>().ok()?.checked_mul(1024)
    });

    group_limits.chain(machine_limit).min()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::tasks::background;

    #[test]
    fn a_container_without_swap_is_recognized() {
        let unlimited = "9223372036854771712";

        // Every file whose name ends in `file` has `content`, and all others are missing. The
        // ending `limit_in_bytes` sets both limits of version 1.
        for (file, content, is_forbidden) in [
            ("memory.swap.max", "0", true),
            ("memory.swap.max", "max", false),
            ("limit_in_bytes", "1073741824", true),
            ("limit_in_bytes", unlimited, false),
            ("memory.limit_in_bytes", "1073741824", false),
        ] {
            let read = |path: &Path| {
                if path.to_string_lossy().ends_with(file) {
                    content.to_owned()
                } else {
                    String::new()
                }
            };
            assert_eq!(group_forbids_swap(read), is_forbidden, "{file} {content}");
        }
    }

    #[test]
    fn the_heading_is_not_a_swap_area() {
        const HEADING: &str = "Filename\tType\tSize\tUsed\tPriority\n";
        assert!(lists_swap_area(&format!(
            "{HEADING}/dev/vda2\tpartition\t1048572\t0\t-2\n"
        )));
        assert!(!lists_swap_area(HEADING));
        assert!(!lists_swap_area(""));
    }

    #[test]
    fn only_the_background_thread_has_low_priority() {
        const NICEST: i32 = 19;
        let niceness = || rustix::process::getpriority_process(None).expect("a priority");
        let before = niceness();
        let (sender, receiver) = mpsc::channel();
        background::spawn("test", move || sender.send(niceness()).expect("a receiver"))
            .expect("a thread");
        assert_eq!(
            receiver.recv(),
            Ok((before + BACKGROUND_NICENESS).min(NICEST))
        );
        assert_eq!(niceness(), before);
    }

    #[test]
    fn cpu_time_does_not_overflow_after_497_days() {
        let stat = "7 (a) b) S 1 7 7 0 -1 0 0 0 0 0 5000000000 100 0 0";
        assert_eq!(processor_time(stat), Duration::from_secs(50_000_001));
    }

    #[test]
    fn process_stats_are_plausible() {
        let stats = process_stats().expect("statistics");
        assert!(stats.threads >= 1);
        assert!(stats.heap_bytes > 0);
        assert!(stats.open_files >= 3);
        // Spin until the CPU time has advanced.
        while process_stats().expect("statistics").processor_time == stats.processor_time {}
        assert!(processors() >= Some(1));
    }

    #[test]
    fn the_limit_of_a_parent_group_applies() {
        for (parent_limit, expected) in [("1000\n", 1000), ("max\n", 4096)] {
            let read = |path: &Path| match path.to_str().expect("text") {
                "/proc/self/cgroup" => "0::/pods/kes\n",
                "/proc/meminfo" => "MemTotal:       4 kB\n",
                "/sys/fs/cgroup/pods/kes/memory.max" => "max\n",
                "/sys/fs/cgroup/pods/memory.max" => parent_limit,
                _ => "",
            };
            assert_eq!(lowest_limit(|path| read(path).to_owned()), Some(expected));
        }
    }
}
