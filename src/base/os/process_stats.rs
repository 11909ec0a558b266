//! Resource usage of this process.

use std::time::Duration;

/// Resource usage of the process at one point in time.
#[derive(Clone, Copy, Default, Debug)]
pub struct ProcessStats {
    /// Resident anonymous memory in bytes, which approximates the allocator's heap.
    pub heap_bytes: u64,
    /// Size of the main thread's stack.
    pub stack_bytes: u64,
    /// Number of threads.
    pub threads: u64,
    /// Number of open files, including sockets.
    pub open_files: u64,
    /// CPU time used so far.
    pub processor_time: Duration,
}
