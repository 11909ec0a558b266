//! Metrics of a node: those of MinIO KES and additional ones, in the formats that clients understand.
//!
//! This module counts requests and connections. Other parts of the node keep their own counts, which are passed in as
//! [`NodeStats`] at each scrape.
//!
//! Hot path: counting a request is a few atomic operations.

mod cluster;
mod export;
mod exposition;
pub mod histogram;
mod key_uses;
mod openmetrics;
mod otlp;
mod prometheus_model;
mod requests;
mod tls;

use std::sync::OnceLock;
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::phase::Phase;
use keswick_base::version::VERSION;
use prometheus::{Gauge, IntCounter, IntCounterVec, IntGauge, Opts, Registry};

use crate::audit::AuditMetrics;
use crate::keystore::{KeystoreMetrics, KeystoreStats};
use crate::pauses::Pauses;
use crate::process::{ProcessStats, Uptime, processors, usable_processors};
use crate::traces::SpanCounters;
#[cfg(any(test, feature = "test-util"))]
pub use cluster::ROLES;
pub use cluster::{BackupStats, ClusterStats, StorageStats};
pub use export::{MetricExport, MetricExportSettings};
pub use exposition::{Format, MetricsSnapshot};
use key_uses::KeyUseCounters;
pub(crate) use prometheus_model::MetricFamilyBuilder;
use requests::RequestMetrics;
pub use requests::{MeasuredRoute, Rejection};
pub use tls::HandshakeOutcome;
use tls::TlsMetrics;

/// Bucket bounds for the MinIO KES response time histogram, in seconds.
const RESPONSE_TIME_BUCKETS: [f64; 10] = [0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 1.5, 3.0, 5.0, 10.0];

/// Length of the status code table, which covers codes up to 599.
const CODES: usize = 600;

/// The metrics of a node.
pub struct Metrics {
    registry: Registry,
    uptime: Uptime,
    active: IntGauge,
    success: CodeCounter,
    error: CodeCounter,
    failure: CodeCounter,
    audit_events: IntCounter,
    error_events: IntCounter,
    system: SystemGauges,
    keystore: KeystoreMetrics,
    requests: RequestMetrics,
    tls: TlsMetrics,
    key_uses: KeyUseCounters,
    pauses: Pauses,
    /// Counters of successful and of failed metric exports.
    exports: [IntCounter; 2],
}

/// A snapshot of statistics collected by other components.
#[derive(Clone, Default, Debug)]
pub struct NodeStats {
    /// Whether the node can serve requests, and if not, why.
    pub phase: Phase,
    /// Number of records written to the error log.
    pub error_events: u64,
    /// Number of problems that clients had, by cause.
    pub client_problems: Vec<(&'static str, u64)>,
    /// Statistics of the keystore and the cache.
    pub keystore: KeystoreStats,
    /// Number of audit events waiting to be written.
    pub audit_queue: u64,
    /// Bytes waiting to be written to the audit log, or `None` if there is no audit log.
    pub audit_file_queue: Option<u64>,
    /// Cluster statistics, or `None` if this node is not part of a cluster.
    pub cluster: Option<ClusterStats>,
    /// Number of restarts in the last 15 minutes that followed a crash. Only cluster nodes record their restarts.
    pub recent_crashes: usize,
    /// Whether the last reload of the configuration has failed.
    pub has_failed_reload: bool,
    /// Whether a missing or invalid file would prevent the next start.
    pub would_not_start: bool,
}

/// Gauges that are read from the system at every scrape.
struct SystemGauges {
    heap_objects: IntGauge,
    heap_used: IntGauge,
    stack_used: IntGauge,
    processors: IntGauge,
    processors_used: IntGauge,
    threads: IntGauge,
    uptime: Gauge,
}

impl Metrics {
    /// Registers all metrics. `routes` are the node's routes, in the order of their indexes.
    ///
    /// # Errors
    ///
    /// If a metric name is invalid or registered twice, which is a bug that would fail every start.
    pub fn new(
        uptime: Uptime,
        routes: impl Iterator<Item = MeasuredRoute>,
    ) -> Result<Self, prometheus::Error> {
        let registry = Registry::new();
        let metrics = Self {
            active: gauge(
                &registry,
                "kes_http_request_active",
                "Number of active requests that are not finished, yet.",
            )?,
            success: CodeCounter::register(
                &registry,
                "kes_http_request_success",
                "Number of requests that have been served successfully.",
            )?,
            error: CodeCounter::register(
                &registry,
                "kes_http_request_error",
                "Number of request that failed due to some error. (HTTP 4xx status code)",
            )?,
            failure: CodeCounter::register(
                &registry,
                "kes_http_request_failure",
                "Number of request that failed due to some internal failure. (HTTP 5xx status code)",
            )?,
            audit_events: counter(
                &registry,
                "kes_log_audit_events",
                "Number of audit log events written to the audit log targets.",
            )?,
            error_events: counter(
                &registry,
                "kes_log_error_events",
                "Number of error log events written to the error log targets.",
            )?,
            system: SystemGauges::register(&registry)?,
            keystore: KeystoreMetrics::register(&registry)?,
            requests: RequestMetrics::new(routes),
            tls: TlsMetrics::new(),
            key_uses: KeyUseCounters::new(),
            pauses: Pauses::default(),
            exports: export::counters(&registry)?,
            registry,
            uptime,
        };
        Ok(metrics)
    }

    /// Registers the counters of exported and dropped trace spans.
    ///
    /// # Errors
    ///
    /// If they are already registered.
    pub fn register_span_counters(&self, spans: &SpanCounters) -> Result<(), prometheus::Error> {
        spans.register(&self.registry)
    }

    /// Counts a request as active until [`Self::request_ended`]. Only call this for routes covered by the MinIO KES
    /// metrics.
    pub fn request_started(&self) {
        self.active.inc();
    }

    /// Counts the end of an active request. `status` is `None` if it ended without a response.
    pub fn request_ended(&self, status: Option<u16>) {
        self.active.dec();
        let Some(status) = status else { return };
        match status {
            ..400 => self.success.inc(status),
            400..500 => self.error.inc(status),
            500.. => self.failure.inc(status),
        }
    }

    /// Records a response's status and latency. `route` is the route index, and may refer to a route that the MinIO KES
    /// metrics exclude.
    pub fn record_response(&self, route: usize, status: u16, time: Duration) {
        self.requests.record_response(route, status, time);
    }

    /// Counts a rejected request.
    pub fn count_rejection(&self, rejection: Rejection) {
        self.requests.count_rejection(rejection);
    }

    /// Counts a use of the key `name`, which must exist.
    pub fn key_used(&self, name: &str) {
        self.key_uses.count_use(name);
    }

    /// Sets how many keys get their own usage counter. 0 disables usage counting.
    pub fn set_max_counted_keys(&self, max: usize) {
        self.key_uses.set_max(max);
    }

    /// Counts a connection as open until [`Self::connection_closed`].
    pub fn connection_opened(&self) {
        self.tls.connection_opened();
    }

    /// Counts a connection as closed.
    pub fn connection_closed(&self) {
        self.tls.connection_closed();
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> i64 {
        self.tls.connections()
    }

    /// Records the outcome and the duration of a TLS handshake.
    pub fn record_handshake(&self, how: HandshakeOutcome, time: Duration) {
        self.tls.record_handshake(how, time);
    }

    /// Sets the Unix time at which the server certificate expires, or `None` if it is unknown.
    pub fn set_certificate_expiry(&self, seconds: Option<i64>) {
        self.tls.set_expiry(seconds);
    }

    /// Returns the Unix time at which the server certificate expires, or `None` if it is unknown.
    pub fn certificate_expiry(&self) -> Option<i64> {
        self.tls.expiry()
    }

    /// Returns the times for which this process didn't run.
    pub fn pauses(&self) -> &Pauses {
        &self.pauses
    }

    /// Counts an audit event.
    pub fn count_audit_event(&self) {
        self.audit_events.inc();
    }

    /// Registers the metrics of the audit log, on nodes that have one.
    ///
    /// # Errors
    ///
    /// If they are already registered.
    pub fn register_audit_metrics(&self) -> Result<AuditMetrics, prometheus::Error> {
        AuditMetrics::register(&self.registry)
    }

    /// Counts a metrics export. `is_taken` is true if the receiver accepted it.
    fn count_export(&self, is_taken: bool) {
        let index = usize::from(!is_taken);
        self.exports[index].inc();
    }

    /// Returns the current values of all metrics.
    pub fn snapshot(&self, figures: &NodeStats) -> MetricsSnapshot {
        self.keystore.refresh(&figures.keystore);
        let error_events = figures.error_events;
        self.error_events
            .inc_by(error_events.saturating_sub(self.error_events.get()));
        let process = ProcessStats::read();
        self.system.refresh(self.uptime, &process);
        let mut families = MetricFamilyBuilder::default();
        self.requests.add_to(&mut families);
        self.key_uses.add_to(&mut families);
        let cluster = figures.cluster.as_ref();
        let certificates = cluster.map_or(&[][..], |cluster| &cluster.certificates);
        self.tls.add_to(&mut families, certificates);
        figures.keystore.add_to(&mut families);
        if let Some(cluster) = cluster {
            cluster.add_to(&mut families);
            families.gauge(
                "kes_cluster_recent_crashes",
                "Number of restarts of this node in the last 15 minutes that followed a run without a shutdown.",
                figures.recent_crashes as f64,
            );
        }
        families.gauge(
            "kes_config_reload_failed",
            "1 if the last reload of the configuration failed.",
            f64::from(u8::from(figures.has_failed_reload)),
        );
        families.gauge(
            "kes_config_files_invalid",
            "1 if the server would not start again, because a file of its configuration is missing or invalid.",
            f64::from(u8::from(figures.would_not_start)),
        );
        families.gauge(
            "kes_audit_queue_records",
            "Number of audit records that wait to be written.",
            figures.audit_queue as f64,
        );
        if let Some(bytes) = figures.audit_file_queue {
            families.gauge(
                "kes_audit_file_queue_bytes",
                "Size of the records that wait to be written to the audit file.",
                bytes as f64,
            );
        }
        families.gauges(
            "kes_phase",
            "Phase of this node: 1 for the current phase, 0 for the others.",
            |family| {
                for phase in Phase::ALL {
                    let is_in = phase == figures.phase;
                    family.add(&[("phase", phase.as_str())], f64::from(u8::from(is_in)));
                }
            },
        );
        process.add_to(&mut families);
        self.pauses.add_to(&mut families);
        families.gauge(
            "kes_clock_seconds",
            "Time on the clock of the server, in seconds since 1970.",
            Timestamp::now().seconds as f64,
        );
        families.counters(
            "kes_client_problems_total",
            "Number of requests and connections with a problem of the client, by cause.",
            |family| {
                for (cause, count) in &figures.client_problems {
                    family.add(&[("cause", cause)], *count as f64);
                }
            },
        );
        families.gauges(
            "kes_build_info",
            "The version of the server, as a label.",
            |family| family.add(&[("version", VERSION)], 1.0),
        );
        let mut all = self.registry.gather();
        all.extend(families.into_inner());
        MetricsSnapshot::new(all)
    }
}

/// A counter labeled by HTTP status code. Per-code counters are looked up by index, without locking.
struct CodeCounter {
    family: IntCounterVec,
    children: Vec<OnceLock<IntCounter>>,
}

impl CodeCounter {
    fn register(registry: &Registry, name: &str, help: &str) -> Result<Self, prometheus::Error> {
        let family = IntCounterVec::new(Opts::new(name, help), &["code"])?;
        registry.register(Box::new(family.clone()))?;
        Ok(Self {
            family,
            children: (0..CODES).map(|_| OnceLock::new()).collect(),
        })
    }

    fn inc(&self, status: u16) {
        if let Some(child) = self.children.get(usize::from(status)) {
            child
                .get_or_init(|| {
                    self.family
                        .with_label_values(&[status.to_string().as_str()])
                })
                .inc();
        }
    }
}

impl SystemGauges {
    fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let uptime = Gauge::new(
            "kes_system_up_time",
            "The time the server has been up and running in seconds.",
        )?;
        registry.register(Box::new(uptime.clone()))?;
        Ok(Self {
            heap_objects: gauge(
                registry,
                "kes_system_mem_heap_objects",
                "The number of objects that are currently allocated on the heap memory.",
            )?,
            heap_used: gauge(
                registry,
                "kes_system_mem_heap_used",
                "The number of bytes that are currently allocated on the heap memory.",
            )?,
            stack_used: gauge(
                registry,
                "kes_system_mem_stack_used",
                "The bytes of stack memory obtained from the OS.",
            )?,
            processors: gauge(
                registry,
                "kes_system_num_cpu",
                "The number of logical CPUs available on the system. It may be larger than the number of usable CPUs.",
            )?,
            processors_used: gauge(
                registry,
                "kes_system_num_cpu_used",
                "The number of logical CPUs usable by the server. It may be smaller than the number of available CPUs.",
            )?,
            threads: gauge(
                registry,
                "kes_system_num_threads",
                "The number of concurrent co-routines/threads that currently exists.",
            )?,
            uptime,
        })
    }

    fn refresh(&self, uptime: Uptime, figures: &ProcessStats) {
        let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        // The allocator doesn't count objects, but the metric must exist for compatibility with MinIO KES.
        self.heap_objects.set(0);
        self.heap_used.set(signed(figures.heap_bytes));
        self.stack_used.set(signed(figures.stack_bytes));
        self.processors
            .set(i64::try_from(processors()).unwrap_or(1));
        self.processors_used
            .set(i64::try_from(usable_processors()).unwrap_or(1));
        self.threads.set(signed(figures.threads));
        self.uptime.set((uptime.seconds() * 100.0).round() / 100.0);
    }
}

pub(crate) fn gauge(
    registry: &Registry,
    name: &str,
    help: &str,
) -> Result<IntGauge, prometheus::Error> {
    let gauge = IntGauge::new(name, help)?;
    registry.register(Box::new(gauge.clone()))?;
    Ok(gauge)
}

pub(crate) fn counter(
    registry: &Registry,
    name: &str,
    help: &str,
) -> Result<IntCounter, prometheus::Error> {
    let counter = IntCounter::new(name, help)?;
    registry.register(Box::new(counter.clone()))?;
    Ok(counter)
}

#[cfg(test)]
mod tests;
