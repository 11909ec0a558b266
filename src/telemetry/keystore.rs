//! Metrics of the keystore and its cache. MinIO KES has none of them.
//!
//! The registered metrics have no labels, because the MinIO KES client rejects a family with more than one metric.

use std::time::Duration;

use prometheus::core::Collector;
use prometheus::{Counter, Gauge, IntCounter, IntGauge, Registry};

use crate::metrics::histogram::HistogramView;
use crate::metrics::{MetricFamilyBuilder, counter, gauge};

/// Statistics of the keystore and the cache at one point in time.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct KeystoreStats {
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
    /// Time until the cache drops its keys because the keystore is offline. `None` while the keystore is online.
    pub offline_left: Option<Duration>,
}

/// Statistics that only remote keystores have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RemoteKeystoreStats {
    /// Number of retried requests.
    pub retries: u64,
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

/// The registered keystore and cache metrics.
pub(crate) struct KeystoreMetrics {
    up: IntGauge,
    circuit_open: IntGauge,
    latency: Gauge,
    last_success: Gauge,
    requests: IntCounter,
    failed_requests: IntCounter,
    fetches: IntCounter,
    request_seconds: Counter,
    cache_keys: IntGauge,
    cache_hits: IntCounter,
    cache_misses: IntCounter,
    cache_offline: IntGauge,
    cache_offline_left: Gauge,
}

impl KeystoreMetrics {
    pub(crate) fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        Ok(Self {
            up: gauge(
                registry,
                "kes_keystore_up",
                "1 if the keystore answered the last status check, otherwise 0.",
            )?,
            circuit_open: gauge(
                registry,
                "kes_keystore_circuit_open",
                "1 if the keystore circuit breaker is open, otherwise 0.",
            )?,
            latency: register_collector(
                registry,
                Gauge::new(
                    "kes_keystore_latency_seconds",
                    "Response time of the keystore at the last status check.",
                ),
            )?,
            last_success: register_collector(
                registry,
                Gauge::new(
                    "kes_keystore_last_success_seconds",
                    "Seconds since the last successful keystore call, -1 if there was none.",
                ),
            )?,
            requests: counter(
                registry,
                "kes_keystore_requests",
                "Number of keystore calls.",
            )?,
            failed_requests: counter(
                registry,
                "kes_keystore_failed_requests",
                "Number of failed keystore calls.",
            )?,
            fetches: counter(
                registry,
                "kes_keystore_fetches",
                "Number of keys that were fetched from the keystore.",
            )?,
            request_seconds: register_collector(
                registry,
                Counter::new(
                    "kes_keystore_request_seconds",
                    "Total duration of all keystore calls.",
                ),
            )?,
            cache_keys: gauge(registry, "kes_cache_keys", "Number of keys in the cache.")?,
            cache_hits: counter(
                registry,
                "kes_cache_hits",
                "Number of requests that found their key in the cache.",
            )?,
            cache_misses: counter(
                registry,
                "kes_cache_misses",
                "Number of requests that did not find their key in the cache.",
            )?,
            cache_offline: gauge(
                registry,
                "kes_cache_offline",
                "1 if the keystore is offline and only cached keys are served, otherwise 0.",
            )?,
            cache_offline_left: register_collector(
                registry,
                Gauge::new(
                    "kes_cache_offline_left_seconds",
                    "Seconds until the cache drops its keys while the keystore is offline, \
                     otherwise 0.",
                ),
            )?,
        })
    }

    pub(crate) fn refresh(&self, figures: &KeystoreStats) {
        self.up.set(figures.is_up.into());
        self.circuit_open.set(figures.is_circuit_open.into());
        self.latency.set(figures.latency.as_secs_f64());
        let last_success = figures.last_success.map(|time| time.as_secs_f64());
        self.last_success.set(last_success.unwrap_or(-1.0));
        let count = |is_counted: &dyn Fn(&KeystoreCallStats) -> bool| {
            let counted = figures.calls.iter().filter(|call| is_counted(call));
            counted.map(|call| call.times.count()).sum()
        };
        raise(&self.requests, count(&|_| true));
        raise(&self.failed_requests, count(&|call| call.outcome != "ok"));
        raise(
            &self.fetches,
            count(&|call| call.operation == "get" && call.outcome == "ok"),
        );
        let seconds: f64 = figures.calls.iter().map(|call| call.times.sum()).sum();
        let more = seconds - self.request_seconds.get();
        self.request_seconds.inc_by(more.max(0.0));
        let keys = i64::try_from(figures.cached_keys).unwrap_or(i64::MAX);
        self.cache_keys.set(keys);
        raise(&self.cache_hits, figures.cache_hits);
        raise(&self.cache_misses, figures.cache_misses);
        self.cache_offline
            .set(figures.offline_left.is_some().into());
        let left = figures.offline_left.unwrap_or_default();
        self.cache_offline_left.set(left.as_secs_f64());
    }
}

impl KeystoreStats {
    /// Adds the keystore metrics that are built at scrape time instead of being registered.
    pub(crate) fn add_to(&self, families: &mut MetricFamilyBuilder) {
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
        families.counter(
            "kes_keystore_retries_total",
            "Number of retried keystore requests.",
            remote.retries,
        );
        families.counter(
            "kes_keystore_circuit_opened_total",
            "Number of times the keystore circuit breaker opened.",
            remote.circuit_opened,
        );
    }
}

/// Increments `counter` until it matches `to`, a running total kept elsewhere.
fn raise(counter: &IntCounter, to: u64) {
    counter.inc_by(to.saturating_sub(counter.get()));
}

fn register_collector<C: Collector + Clone + 'static>(
    registry: &Registry,
    collector: Result<C, prometheus::Error>,
) -> Result<C, prometheus::Error> {
    let collector = collector?;
    registry.register(Box::new(collector.clone()))?;
    Ok(collector)
}

#[cfg(test)]
mod tests {
    use prometheus::TextEncoder;

    use super::*;
    use crate::metrics::histogram::{Histogram, LATENCY};

    #[test]
    fn keystore_stats_are_exported_unchanged() {
        let registry = Registry::new();
        let metrics = KeystoreMetrics::register(&registry).expect("metrics");
        let times = Histogram::new(&LATENCY);
        (0..5).for_each(|_| times.observe_time(Duration::from_millis(300)));
        let mut figures = KeystoreStats {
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
        let text = || {
            let encoded = TextEncoder::new().encode_to_string(&registry.gather());
            encoded.expect("text")
        };
        for _ in 0..2 {
            metrics.refresh(&figures);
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
                    text().lines().any(|have| have == line),
                    "{line}: {}",
                    text()
                );
            }
        }
        figures.is_up = false;
        figures.offline_left = Some(Duration::from_secs(20));
        metrics.refresh(&figures);
        for line in [
            "kes_keystore_up 0",
            "kes_cache_offline 1",
            "kes_cache_offline_left_seconds 20",
        ] {
            assert!(
                text().lines().any(|have| have == line),
                "{line}: {}",
                text()
            );
        }
    }
}
