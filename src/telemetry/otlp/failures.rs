//! Rate-limits the log messages about failed exports, so that an unreachable receiver doesn't flood
//! the error log.

use std::time::Duration;

use keswick_base::log_throttle::LogThrottle;
use tokio::time::Instant;

/// Minimum interval between log messages about failed trace or metric exports.
const EXPORT_FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Rate limiter for log messages about failed exports. Logs the first failure, then at most one per
/// interval.
pub(crate) struct ExportFailureLog {
    data_name: &'static str,
    warnings: LogThrottle,
    last_failure: Option<Instant>,
    /// Number of items that failed to export since the last log message.
    items: usize,
}

impl ExportFailureLog {
    /// Creates the rate limiter. `data_name` names the exported data in log messages, such as
    /// "traces".
    pub(crate) fn new(data_name: &'static str) -> Self {
        Self {
            data_name,
            warnings: LogThrottle::default(),
            last_failure: None,
            items: 0,
        }
    }

    /// Records a failed export of `items` items, and logs it if the rate limit allows.
    pub(crate) fn record_failure(&mut self, items: usize, reason: &str, endpoint: &str) {
        self.items += items;
        self.last_failure = Some(Instant::now());

        if self.warnings.allow(EXPORT_FAILURE_LOG_INTERVAL) {
            let data_name = self.data_name;
            let items = self.items;
            tracing::warn!(endpoint, items, "failed to export {data_name}: {reason}");
            self.items = 0;
        }
    }

    /// Records a successful export. Logs the recovery only after a whole interval without failures,
    /// because the receiver may be flapping.
    pub(crate) fn record_success(&mut self) {
        if self.last_failure.is_some_and(has_log_interval_elapsed) {
            tracing::info!("{} are exported again", self.data_name);
            *self = Self::new(self.data_name);
        }
    }
}

fn has_log_interval_elapsed(time: Instant) -> bool {
    time.elapsed() >= EXPORT_FAILURE_LOG_INTERVAL
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::error_log::testing::capture_log_lines;

    #[test]
    fn a_flapping_receiver_is_logged_once_a_minute() {
        let lines = capture_log_lines(|_| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .start_paused(true)
                .build()
                .expect("a runtime");
            runtime.block_on(async {
                let mut failures = ExportFailureLog::new("traces");
                for _ in 0..90 {
                    failures.record_failure(1, "refused", "http://collector");
                    failures.record_success();
                    tokio::time::advance(Duration::from_secs(1)).await;
                }
                tokio::time::advance(EXPORT_FAILURE_LOG_INTERVAL).await;
                failures.record_success();
                failures.record_success();
            });
        });

        let [first, second, recovery] = lines.as_slice() else {
            panic!("{lines:?}");
        };
        assert!(first.contains("items=1 "), "{first}");
        assert!(second.contains("items=60 "), "{second}");
        assert!(recovery.contains("traces are exported again"), "{recovery}");
    }
}
