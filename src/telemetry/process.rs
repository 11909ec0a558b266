//! Resource usage of this process, read from the operating system on demand.

use std::time::{Duration, Instant};

use crate::metrics::MetricFamilyBuilder;

/// Ticks per second of the CPU times in `/proc` (`USER_HZ`). This is independent of the kernel's internal tick rate.
const TICKS_PER_SECOND: u32 = 100;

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

impl ProcessStats {
    /// Reads the current values. Unavailable values are zero.
    pub fn read() -> Self {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let field = |name: &str| {
            status
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
                .and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok())
                .unwrap_or(0)
        };
        Self {
            heap_bytes: field("RssAnon") * 1024,
            stack_bytes: field("VmStk") * 1024,
            threads: field("Threads"),
            open_files: std::fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64),
            processor_time: processor_time(
                &std::fs::read_to_string("/proc/self/stat").unwrap_or_default(),
            ),
        }
    }

    /// Adds the process metrics that MinIO KES doesn't have.
    pub(crate) fn add_to(&self, families: &mut MetricFamilyBuilder) {
        families.gauge(
            "kes_process_open_files",
            "Number of files and sockets that the process has open.",
            self.open_files as f64,
        );
        families.counters(
            "kes_process_cpu_seconds_total",
            "CPU time used by the process.",
            |family| family.add(&[], self.processor_time.as_secs_f64()),
        );
    }
}

/// Returns the sum of `utime` and `stime` from the content of `/proc/self/stat`, see proc(5).
fn processor_time(stat: &str) -> Duration {
    // The second field is the process name in parentheses, which may contain any character.
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let ticks = after_name.split_whitespace().skip(11).take(2);
    let ticks = ticks.filter_map(|field| field.parse::<u64>().ok()).sum();
    Duration::from_secs(ticks) / TICKS_PER_SECOND
}

/// Returns the number of logical CPUs of the machine.
pub fn processors() -> usize {
    std::fs::read_to_string("/proc/cpuinfo")
        .map(|text| {
            text.lines()
                .filter(|line| line.starts_with("processor"))
                .count()
        })
        .ok()
        .filter(|count| *count > 0)
        .unwrap_or_else(usable_processors)
}

/// Returns the number of CPUs that this process may use.
pub fn usable_processors() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// Start time of the process, for measuring its uptime.
#[derive(Clone, Copy, Debug)]
pub struct Uptime(Instant);

impl Uptime {
    /// Starts counting now.
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the uptime in seconds.
    pub fn seconds(&self) -> f64 {
        self.0.elapsed().as_secs_f64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_does_not_overflow_after_497_days() {
        let stat = "7 (a) b) S 1 7 7 0 -1 0 0 0 0 0 5000000000 100 0 0";
        assert_eq!(processor_time(stat), Duration::from_secs(50_000_001));
    }

    #[test]
    fn process_stats_are_plausible() {
        let figures = ProcessStats::read();
        assert!(figures.threads >= 1);
        assert!(figures.heap_bytes > 0);
        assert!(figures.open_files >= 3);
        while ProcessStats::read().processor_time == figures.processor_time {}
        assert!(processors() >= usable_processors().min(1));
    }
}
