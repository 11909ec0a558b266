//! Test helpers that detect whether data was read from the disk or from the page cache.

use tempfile::TempDir;

/// Returns the number of bytes that this thread has read from disks.
pub fn disk_reads() -> u64 {
    read_counter("/proc/thread-self/io")
}

/// Returns the number of bytes that all threads, including those of other tests, have read from
/// disks.
pub fn process_disk_reads() -> u64 {
    read_counter("/proc/self/io")
}

fn read_counter(path: &str) -> u64 {
    let counters = std::fs::read_to_string(path).expect("Linux");
    counters
        .lines()
        .find_map(|line| line.strip_prefix("read_bytes: "))
        .expect("a counter")
        .parse()
        .expect("a number")
}

/// Creates a temporary folder next to the test executable, which is on a real disk. `/tmp` may be
/// in memory.
pub fn folder_on_disk() -> TempDir {
    let program = std::env::current_exe().expect("this program");
    tempfile::tempdir_in(program.parent().expect("its folder")).expect("folder")
}
