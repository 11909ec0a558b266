//! Measures CPU time in tests, independent of other load on the machine.

use std::time::Duration;

/// Returns the CPU time that this thread has used since it started.
pub fn thread_cpu_time() -> Duration {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux");
    let nanoseconds = statistics.split(' ').next().expect("a number");
    Duration::from_nanos(nanoseconds.parse().expect("a number"))
}
