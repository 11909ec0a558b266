//! Metrics of this process: its resource usage, CPUs and uptime.

use std::time::Instant;

use keswick_base::os::process_stats::ProcessStats;
use keswick_base::os::system;

use crate::metrics::MetricFamilyBuilder;

/// Adds the process metrics that MinIO KES doesn't have.
pub(crate) fn add_process_metrics(process: &ProcessStats, families: &mut MetricFamilyBuilder) {
    families.gauge(
        "kes_process_open_files",
        "Number of files and sockets that the process has open.",
        process.open_files as f64,
    );
    families.counters(
        "kes_process_cpu_seconds_total",
        "CPU time used by the process.",
        |family| family.add(&[], process.processor_time.as_secs_f64()),
    );
}

/// Returns the number of logical CPUs of the machine.
pub fn processors() -> usize {
    system::processors().unwrap_or_else(usable_processors)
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
