//! Metrics of the keystore and its cache. MinIO KES has none of them.
//!
//! Most metrics have no labels, because the MinIO KES client rejects a family with more than one
//! metric.

use std::time::Duration;

use crate::metrics::MetricFamilyBuilder;
use crate::metrics::histogram::HistogramView;

/// Statistics of the keystore and the cache at one point in time.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct KeystoreStats {
    /// Address of each central server of an edge server, and whether it has passed its last check.
    pub endpoints: Vec<(String, bool)>,
    /// Whether the last probe reached the keystore.
    pub is_up: bool,
    /// Whether the circuit breaker is open, which pauses calls after repeated failures.
    pub is_circuit_open: bool,
    /// Response time of the last probe.
    pub latency: Duration,
    /// Time since the last successful call, or `None` if there was none.
    pub last_success: Option<Duration>,
    /// Keystore calls since the start, by operation and outcome.
    pub calls: Vec<KeystoreCallStats>,
    /// Number of keys in the cache.
    pub cached_keys: u64,
    /// Number of requests that found their key in the cache.
    pub cache_hits: u64,
    /// Number of requests that didn't find their key in the cache.
    pub cache_misses: u64,
    /// Upper bound on the age of the cached keys.
    pub cache_age: Duration,
    /// Retry and circuit breaker statistics, or `None` if the keystore is local.
    pub remote: Option<RemoteKeystoreStats>,
    /// Time until the cache drops its keys because the keystore is offline. `None` while the
    /// keystore is online.
    pub offline_left: Option<Duration>,
}

/// Statistics that only remote keystores have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RemoteKeystoreStats {
    /// Number of retried requests.
    pub retries: u64,
    /// Number of times that a slow read was also sent to another endpoint.
    pub hedges: u64,
    /// Number of times the circuit breaker has opened.
    pub circuit_opened: u64,
}

/// Keystore calls with the same operation and outcome.
#[derive(Clone, PartialEq, Debug)]
pub struct KeystoreCallStats {
    /// Name of the operation, from a small fixed set.
    pub operation: &'static str,
    /// Name of the outcome, from a small fixed set.
    pub outcome: &'static str,
    /// Durations of the calls.
    pub times: HistogramView,
}

impl KeystoreStats {
    fn count_calls(&self, is_counted: fn(&KeystoreCallStats) -> bool) -> u64 {
        self.calls
            .iter()
            .filter(|call| is_counted(call))
            .map(|call| call.times.count())
            .sum()
    }

    pub(crate) fn add_to(&self, families: &mut MetricFamilyBuilder) {
        // `sum` would give -0 if there are no calls.
        let seconds = self
            .calls
            .iter()
            .fold(0.0, |sum, call| sum + call.times.sum());

        families.gauge(
            "kes_keystore_up",
            "1 if the keystore answered the last status check, otherwise 0.",
            f64::from(self.is_up),
        );
        families.gauge(
            "kes_keystore_circuit_open",
            "1 if the keystore circuit breaker is open, otherwise 0.",
            f64::from(self.is_circuit_open),
        );
        families.gauge(
            "kes_keystore_latency_seconds",
            "Response time of the keystore at the last status check.",
            self.latency.as_secs_f64(),
        );
        families.gauge(
            "kes_keystore_last_success_seconds",
            "Seconds since the last successful keystore call, -1 if there was none.",
            self.last_success.map_or(-1.0, |time| time.as_secs_f64()),
        );

        families.counter(
            "kes_keystore_requests",
            "Number of keystore calls.",
            self.count_calls(|_| true),
        );
        families.counter(
            "kes_keystore_failed_requests",
            "Number of failed keystore calls.",
            self.count_calls(|call| call.outcome != "ok"),
        );
        families.counter(
            "kes_keystore_fetches",
            "Number of keys that were fetched from the keystore.",
            self.count_calls(|call| call.operation == "get" && call.outcome == "ok"),
        );
        families.counters(
            "kes_keystore_request_seconds",
            "Total duration of all keystore calls.",
            |family| family.add(&[], seconds),
        );

        families.gauge(
            "kes_cache_keys",
            "Number of keys in the cache.",
            self.cached_keys as f64,
        );
        families.counter(
            "kes_cache_hits",
            "Number of requests that found their key in the cache.",
            self.cache_hits,
        );
        families.counter(
            "kes_cache_misses",
            "Number of requests that did not find their key in the cache.",
            self.cache_misses,
        );
        families.gauge(
            "kes_cache_offline",
            "1 if the keystore is offline and only cached keys are served, otherwise 0.",
            f64::from(self.offline_left.is_some()),
        );
        families.gauge(
            "kes_cache_offline_left_seconds",
            "Seconds until the cache drops its keys while the keystore is offline, otherwise 0.",
            self.offline_left.unwrap_or_default().as_secs_f64(),
        );

        families.histograms(
            "kes_keystore_call_seconds",
            "Duration of keystore calls, by operation and outcome.",
            |family| {
                for call in &self.calls {
                    let labels = [("operation", call.operation), ("outcome", call.outcome)];
                    family.add_histogram(&labels, &call.times);
                }
            },
        );

        families.gauge(
            "kes_cache_age_seconds",
            "Seconds since the first key was cached after the cache was last emptied; no cached \
             key is older.",
            self.cache_age.as_secs_f64(),
        );

        let Some(remote) = self.remote else { return };
        families.gauges(
            "kes_keystore_endpoint_up",
            "1 if a central server of this edge server has passed its last check.",
            |family| {
                for (endpoint, is_up) in &self.endpoints {
                    family.add(&[("endpoint", endpoint)], f64::from(u8::from(*is_up)));
                }
            },
        );
        families.counter(
            "kes_keystore_retries_total",
            "Number of retried keystore requests.",
            remote.retries,
        );
        families.counter(
            "kes_keystore_hedges_total",
            "Number of times a slow keystore read was also sent to another endpoint.",
            remote.hedges,
        );
        families.counter(
            "kes_keystore_circuit_opened_total",
            "Number of times the keystore circuit breaker opened.",
            remote.circuit_opened,
        );
    }
}

#[cfg(test)]
mod tests {
    use prometheus::TextEncoder;

    use super::*;
    use crate::metrics::histogram::{Histogram, LATENCY};

    #[test]
    fn keystore_stats_are_exported_unchanged() {
        let times = Histogram::new(&LATENCY);
        (0..5).for_each(|_| times.observe_time(Duration::from_millis(300)));
        let mut stats = KeystoreStats {
            is_up: true,
            latency: Duration::from_millis(3),
            calls: vec![KeystoreCallStats {
                operation: "get",
                outcome: "ok",
                times: times.view(),
            }],
            cached_keys: 7,
            ..KeystoreStats::default()
        };
        let text = |stats: &KeystoreStats| {
            let mut families = MetricFamilyBuilder::default();
            stats.add_to(&mut families);
            TextEncoder::new()
                .encode_to_string(&families.into_inner())
                .expect("text")
        };

        for line in [
            "kes_keystore_up 1",
            "kes_keystore_latency_seconds 0.003",
            "kes_keystore_last_success_seconds -1",
            "kes_keystore_requests 5",
            "kes_keystore_failed_requests 0",
            "kes_keystore_fetches 5",
            "kes_keystore_request_seconds 1.5",
            "kes_cache_keys 7",
            "kes_cache_offline 0",
        ] {
            assert!(
                text(&stats).lines().any(|actual| actual == line),
                "{line}: {}",
                text(&stats)
            );
        }

        stats.is_up = false;
        stats.offline_left = Some(Duration::from_secs(20));
        for line in [
            "kes_keystore_up 0",
            "kes_cache_offline 1",
            "kes_cache_offline_left_seconds 20",
        ] {
            assert!(
                text(&stats).lines().any(|actual| actual == line),
                "{line}: {}",
                text(&stats)
            );
        }
    }
}
