//! Storage statistics for metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keswick_base::disk_budget::{DiskBudget, DiskUse};
use keswick_base::limits::{RECENT_PERIOD, SLOW_FSYNC};
use keswick_base::tasks::published::Published;
use keswick_telemetry::metrics::histogram::{Histogram, LATENCY};
use tokio::time::Instant;

/// How long after a slow fsync the last fsync's duration is still reported as the disk's latency.
const SLOW_SYNC_LIFETIME: Duration = Duration::from_secs(30);

/// Metrics for fsyncs and for writing Raft snapshots.
pub(crate) struct DiskMetrics {
    sync_times: Histogram,
    snapshot_times: Histogram,
    syncs: AtomicU64,
    sync_us_total: AtomicU64,
    sync_us_last: AtomicU64,
    sync_us_max: AtomicU64,
    /// One bit for each of the last 64 fsyncs, which is set if the fsync took longer than
    /// [`SLOW_FSYNC`]. The lowest bit is for the newest fsync.
    slow_syncs: AtomicU64,
    /// When the last slow fsync ended.
    last_slow_sync: Published<Option<Instant>>,
}

/// Storage statistics at one point in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskStats {
    /// Number of fsyncs of the database since the node started.
    pub syncs: u64,
    /// Total duration of all fsyncs.
    pub sync_time_total: Duration,
    /// Duration of the last fsync.
    pub sync_time_last: Duration,
    /// Duration of the slowest fsync.
    pub sync_time_max: Duration,
    /// Sizes of the files on which the required free space depends.
    pub budget: DiskBudget,
    /// Total size of the Raft snapshots.
    pub snapshot_bytes: u64,
    /// Unix time at which the newest Raft snapshot was written, or `None` if there is none.
    pub snapshot_written: Option<i64>,
    /// Space available to this user on the file system of the data directory.
    pub free_bytes: u64,
    /// Whether that file system can take only a few more files.
    pub lacks_inodes: bool,
}

impl DiskStats {
    /// Returns whether `purpose` may write `bytes`.
    pub(crate) fn allows(&self, purpose: DiskUse, bytes: u64) -> bool {
        self.budget.allows(purpose, bytes, self.free_bytes)
    }
}

impl DiskMetrics {
    pub(crate) fn new() -> Self {
        Self {
            sync_times: Histogram::new(&LATENCY),
            snapshot_times: Histogram::new(&LATENCY),
            syncs: AtomicU64::new(0),
            sync_us_total: AtomicU64::new(0),
            sync_us_last: AtomicU64::new(0),
            sync_us_max: AtomicU64::new(0),
            slow_syncs: AtomicU64::new(0),
            last_slow_sync: Published::new(None),
        }
    }

    /// Returns the histogram of fsync durations.
    pub(crate) fn sync_times(&self) -> &Histogram {
        &self.sync_times
    }

    /// Returns the histogram of the time taken to write a Raft snapshot.
    pub(crate) fn snapshot_times(&self) -> &Histogram {
        &self.snapshot_times
    }

    /// Returns the number of slow fsyncs among the last 64, or 0 if none was slow within
    /// [`RECENT_PERIOD`]. A node that only serves reads makes few fsyncs, so slow ones would
    /// otherwise count for days.
    pub(crate) fn slow_syncs(&self) -> u32 {
        self.recent_slow_syncs().count_ones()
    }

    /// Returns the duration of the last fsync, whether or not that one was slow. Returns zero if no
    /// slow fsync has ended within [`SLOW_SYNC_LIFETIME`], so that an idle node doesn't keep
    /// reporting an old delay.
    pub(crate) fn recent_sync_time(&self) -> Duration {
        match **self.last_slow_sync.load() {
            Some(at) if at.elapsed() < SLOW_SYNC_LIFETIME => self.load().sync_time_last,
            _ => Duration::ZERO,
        }
    }

    /// Returns the bits of the field `slow_syncs`, or 0 if no fsync was slow within
    /// [`RECENT_PERIOD`].
    fn recent_slow_syncs(&self) -> u64 {
        match **self.last_slow_sync.load() {
            Some(at) if at.elapsed() < RECENT_PERIOD => self.slow_syncs.load(Ordering::Relaxed),
            _ => 0,
        }
    }

    /// Counts an fsync. Called by one thread only.
    pub(crate) fn record_sync(&self, duration: Duration) {
        self.sync_times.observe_time(duration);

        // Shift this fsync into the bits. If the earlier slow fsyncs have expired, this also clears
        // their bits.
        let earlier = self.recent_slow_syncs() << 1;
        let is_slow = duration > SLOW_FSYNC;
        self.slow_syncs
            .store(earlier | u64::from(is_slow), Ordering::Relaxed);
        if is_slow {
            self.last_slow_sync.publish(Some(Instant::now()));
        }

        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.sync_us_total.fetch_add(micros, Ordering::Relaxed);
        self.sync_us_last.store(micros, Ordering::Relaxed);
        self.sync_us_max.fetch_max(micros, Ordering::Relaxed);
    }

    /// Returns the fsync statistics. All other fields have their default values.
    pub(crate) fn load(&self) -> DiskStats {
        let duration = |us: &AtomicU64| Duration::from_micros(us.load(Ordering::Relaxed));
        DiskStats {
            syncs: self.syncs.load(Ordering::Relaxed),
            sync_time_total: duration(&self.sync_us_total),
            sync_time_last: duration(&self.sync_us_last),
            sync_time_max: duration(&self.sync_us_max),
            ..DiskStats::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_fsyncs_count_until_64_later_ones_have_followed() {
        let metrics = DiskMetrics::new();
        (0..3).for_each(|_| metrics.record_sync(2 * SLOW_FSYNC));
        (0..62).for_each(|_| metrics.record_sync(SLOW_FSYNC));
        assert_eq!(metrics.slow_syncs(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_fsyncs_stop_counting_on_an_idle_node() {
        let metrics = DiskMetrics::new();
        (0..8).for_each(|_| metrics.record_sync(2 * SLOW_FSYNC));
        tokio::time::advance(RECENT_PERIOD).await;
        assert_eq!(metrics.slow_syncs(), 0);
        metrics.record_sync(2 * SLOW_FSYNC);
        assert_eq!(metrics.slow_syncs(), 1);
    }
}
