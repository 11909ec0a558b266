//! Keeps the error log readable during a keystore outage or an overload. The first failed request
//! is logged, and the rest are only counted.
//!
//! The gateway has two [`FailureLog`]s: `failures` for requests that the keystore has failed, and
//! `refusals` for requests that timed out or hit a load limit. The gateway actor logs a summary of
//! each at every periodic status probe.

use std::sync::atomic::Ordering;

use keswick_keystore::StoreError;
use keswick_keystore::unavailable::is_node_starting;
use parking_lot::Mutex;

use super::handle::{KeystoreHandle, StoreStatus};

/// Counts requests that fail for the same reason, so that they can be logged as a summary.
#[derive(Default)]
pub(super) struct FailureLog {
    series: Mutex<Option<FailureSeries>>,
}

/// Maximum number of error responses of the keystore that are logged in full between two summaries.
/// Unlike the failures of an outage, they can have different causes.
const ERRORS_LOGGED_MAX: u64 = 20;

/// A series of failed requests, which lasts until requests stop failing.
struct FailureSeries {
    /// Number of failed requests in the whole series.
    total: u64,
    /// Number of failed requests that have been neither logged nor included in a summary.
    unlogged: u64,
    last_cause: String,
    /// Whether a request has failed since the last summary.
    has_failed: bool,
}

/// Periodic summary of failed requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Summary {
    /// There is nothing to log.
    Nothing,
    /// Number of unlogged failures since the last summary, and the cause of the latest one.
    More(u64, String),
    /// Requests have stopped failing. Contains the total number of failures.
    Over(u64),
}

impl FailureLog {
    /// Counts a failed request. Returns `true` if it is the first of a series and should be logged.
    pub(super) fn record(&self, cause: &str) -> bool {
        let mut current = self.series.lock();
        match &mut *current {
            None => {
                *current = Some(FailureSeries {
                    total: 1,
                    unlogged: 0,
                    // The caller logs this first failure, so no summary needs its cause.
                    last_cause: String::new(),
                    has_failed: true,
                });
                true
            }
            Some(series) => {
                series.total += 1;
                series.unlogged += 1;
                series.has_failed = true;
                cause.clone_into(&mut series.last_cause);
                false
            }
        }
    }

    /// Summarizes the requests that have failed since the previous summary.
    ///
    /// If none have failed, the failure series ends. It continues while the keystore is offline
    /// (`is_offline`), because there may simply have been no requests.
    pub(super) fn summarize(&self, is_offline: bool) -> Summary {
        let mut current = self.series.lock();
        let Some(series) = &mut *current else {
            return Summary::Nothing;
        };

        let has_failed = std::mem::take(&mut series.has_failed);
        match std::mem::take(&mut series.unlogged) {
            // With no unlogged failures, `has_failed` means that the series has only just begun.
            0 if has_failed || is_offline => Summary::Nothing,
            0 => {
                let total = series.total;
                *current = None;
                Summary::Over(total)
            }
            unlogged => Summary::More(unlogged, std::mem::take(&mut series.last_cause)),
        }
    }

    /// Ends the series of failures because the keystore is online again. Returns the number of
    /// failed requests.
    pub(super) fn end(&self) -> u64 {
        self.series.lock().take().map_or(0, |series| series.total)
    }
}

impl KeystoreHandle {
    /// Records a request that failed with `error`, and returns whether to log it.
    ///
    /// During a keystore outage, only the first failure is logged and the rest are counted. Nothing
    /// is logged while this node is waiting for its cluster.
    pub fn record_failure(&self, error: &StoreError) -> bool {
        match error {
            error if is_node_starting(error) => false,
            StoreError::Unreachable { .. } | StoreError::Unavailable { .. } => {
                self.shared.failures.record(&error.to_string())
            }
            StoreError::Overloaded { .. }
            | StoreError::Full { .. }
            | StoreError::LimitReached(_) => self.record_refusal(&error.to_string()),
            StoreError::Failed { .. } => {
                // Log the first `ERRORS_LOGGED_MAX` error responses since the last summary in full.
                // Count the rest in the series, like the failures of an outage.
                let earlier_errors = self.shared.errors.fetch_add(1, Ordering::Relaxed);
                let is_logged_in_full = earlier_errors < ERRORS_LOGGED_MAX;
                is_logged_in_full || self.shared.failures.record(&error.to_string())
            }
            _ => true,
        }
    }

    /// Counts a request that timed out or hit a load limit. Returns `true` if it is the first in a
    /// series and should be logged.
    pub fn record_refusal(&self, cause: &str) -> bool {
        self.shared.refusals.record(cause)
    }

    /// Logs a summary of the failed requests that weren't logged individually. Only the gateway
    /// actor calls this.
    pub(super) fn log_failures(&self) {
        // Let the next error responses be logged in full again.
        self.shared.errors.store(0, Ordering::Relaxed);
        let is_offline = self.status() == StoreStatus::Offline;
        match self.shared.failures.summarize(is_offline) {
            Summary::Nothing => {}
            Summary::More(requests, last_cause) => {
                // Prefer the keystore's last error, which is more informative than "keystore is
                // offline".
                let failure = self.current().health.view().failure;
                let cause = failure.map_or(last_cause, |failure| failure.text);
                tracing::error!(
                    requests,
                    "further requests failed because of keystore errors (see `requests`); last \
                     error: {cause}"
                );
            }
            Summary::Over(requests) => {
                tracing::info!(requests, "requests no longer fail because of the keystore");
            }
        }

        // Refusals don't depend on the keystore's status, so an outage doesn't prolong their
        // series.
        match self.shared.refusals.summarize(false) {
            Summary::Nothing => {}
            Summary::More(requests, cause) => tracing::error!(
                requests,
                "further requests were rejected or timed out (see `requests`); last error: {cause}"
            ),
            Summary::Over(requests) => {
                tracing::info!(
                    requests,
                    "requests are no longer being rejected or timing out"
                );
            }
        }
    }

    /// Ends the series of keystore failures and returns the number of failed requests. Only the
    /// gateway actor calls this.
    pub(super) fn end_failures(&self) -> u64 {
        self.shared.failures.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_failure_is_logged_and_the_rest_are_counted() {
        let log = FailureLog::default();
        assert_eq!(log.summarize(false), Summary::Nothing);
        assert!(log.record("a"));
        for _ in 0..1000 {
            assert!(!log.record("b"));
        }
        assert_eq!(log.summarize(false), Summary::More(1000, "b".to_owned()));
        assert!(!log.record("c"));
        assert_eq!(log.summarize(true), Summary::More(1, "c".to_owned()));
        assert_eq!(
            log.summarize(true),
            Summary::Nothing,
            "the keystore is still offline"
        );
        assert_eq!(log.summarize(false), Summary::Over(1002));
        assert!(log.record("d"), "a new series is logged again");
        assert_eq!(
            log.summarize(false),
            Summary::Nothing,
            "a request has just failed"
        );
        assert_eq!(log.end(), 1);
        assert_eq!(log.end(), 0);
    }
}
