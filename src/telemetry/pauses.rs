//! Detects that the process didn't run for a while, for example because of a CPU limit or swapping.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keswick_base::limits::{PAUSE_MIN, PAUSES_REPORTED_FROM, RECENT_PERIOD};
use keswick_base::log_throttle::LogThrottle;
use keswick_base::recent_events::RecentEvents;
use tokio::time::{Instant, sleep};

use crate::metrics::MetricFamilyBuilder;

/// Interval of the timer whose delay is measured.
const TICK: Duration = Duration::from_millis(250);

/// Minimum interval between two warnings about pauses.
const LOG_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The pauses of this process.
#[derive(Default)]
pub struct Pauses {
    recent: RecentEvents<Duration>,
    total_ms: AtomicU64,
}

impl Pauses {
    /// Measures pauses, and logs when they add up. Never returns.
    pub async fn watch(&self) {
        let mut ticked_at = Instant::now();
        let warnings = LogThrottle::default();
        loop {
            sleep(TICK).await;
            let now = Instant::now();
            let delay = now.duration_since(ticked_at).saturating_sub(TICK);
            ticked_at = now;
            if delay < PAUSE_MIN {
                continue;
            }

            self.recent.record(delay);
            self.total_ms.fetch_add(
                u64::try_from(delay.as_millis()).unwrap_or(0),
                Ordering::Relaxed,
            );

            let total = self.recent_total();
            if total >= PAUSES_REPORTED_FROM && warnings.allow(LOG_INTERVAL) {
                tracing::warn!(
                    "this process did not run for {} s of the last 15 minutes; check CPU limits, \
                     swapping and the load of the machine",
                    total.as_secs()
                );
            }
        }
    }

    /// Returns the total duration of the pauses within [`RECENT_PERIOD`].
    pub fn recent_total(&self) -> Duration {
        self.recent.within(RECENT_PERIOD).iter().sum()
    }

    pub(crate) fn add_to(&self, families: &mut MetricFamilyBuilder) {
        let total = Duration::from_millis(self.total_ms.load(Ordering::Relaxed));
        families.counters(
            "kes_process_paused_seconds_total",
            "Time for which the process did not run, counting pauses of at least a second.",
            |family| family.add(&[], total.as_secs_f64()),
        );
    }
}
