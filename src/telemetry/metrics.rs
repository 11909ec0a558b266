//! Metrics of a node: those of MinIO KES and additional ones, in the formats that clients
//! understand.
//!
//! This module counts requests and connections. Other parts of the node keep their own counts,
//! which are passed in as [`NodeStats`] at each scrape.
//!
//! Hot path: counting a request is a few atomic operations.

mod cluster;
mod counter;
mod export;
mod exposition;
pub mod histogram;
mod key_uses;
mod logins;
mod openmetrics;
mod otlp;
mod prometheus_model;
mod requests;
mod resources;
mod tls;

use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::os::process_stats::ProcessStats;
use keswick_base::os::system;
use keswick_base::phase::Phase;
use keswick_base::version::VERSION;

use crate::audit::AuditMetrics;
use crate::keystore::KeystoreStats;
use crate::pauses::Pauses;
use crate::process::{Uptime, add_process_metrics, processors, usable_processors};
use crate::traces::SpanCounters;
pub use cluster::{ClusterStats, ROLES, SnapshotStats, StorageStats};
pub(crate) use counter::Counter;
pub use export::{MetricExport, MetricExportSettings};
pub use exposition::{Format, MetricsSnapshot};
use key_uses::KeyUseCounters;
use logins::LoginCounters;
use prometheus_model::Family;
pub(crate) use prometheus_model::MetricFamilyBuilder;
use requests::RequestMetrics;
pub use requests::{MeasuredRoute, Rejection};
pub use resources::ResourceStats;
pub use tls::HandshakeOutcome;
use tls::TlsMetrics;

/// Bucket bounds for the MinIO KES response time histogram, in seconds.
const RESPONSE_TIME_BUCKETS: [f64; 10] = [0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 1.5, 3.0, 5.0, 10.0];

/// Length of the status code table, which covers codes up to 599.
const CODES: usize = 600;

/// The metrics of a node.
pub struct Metrics {
    uptime: Uptime,
    /// Number of requests in progress.
    active: AtomicI64,
    /// Number of responses, indexed by status code.
    responses: Box<[Counter]>,
    audit_events: Counter,
    audit: OnceLock<Arc<AuditMetrics>>,
    spans: Option<SpanCounters>,
    requests: RequestMetrics,
    tls: TlsMetrics,
    key_uses: KeyUseCounters,
    logins: LoginCounters,
    pauses: Pauses,
    accepted_exports: Counter,
    failed_exports: Counter,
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
    /// Name of each login mount, and whether its issuer is available.
    pub login_mounts: Vec<(String, bool)>,
    /// Statistics of the keystore and the cache.
    pub keystore: KeystoreStats,
    /// State of the certificate files, client certificates and folders.
    pub resources: ResourceStats,
    /// Number of audit events waiting to be written.
    pub audit_queue: u64,
    /// Bytes waiting to be written to the audit log, or `None` if there is no audit log.
    pub audit_file_queue: Option<u64>,
    /// Cluster statistics, or `None` if this node is not part of a cluster.
    pub cluster: Option<ClusterStats>,
    /// Number of restarts in the last 15 minutes that followed a crash. Only cluster nodes record
    /// their restarts.
    pub recent_crashes: usize,
    /// Whether the last reload of the configuration has failed.
    pub has_failed_reload: bool,
    /// Whether a missing or invalid file would prevent the next start.
    pub would_not_start: bool,
}

impl Metrics {
    /// Creates the metrics. `routes` are the node's routes, in the order of their indexes.
    pub fn new(uptime: Uptime, routes: impl Iterator<Item = MeasuredRoute>) -> Self {
        Self {
            uptime,
            active: AtomicI64::new(0),
            responses: (0..CODES).map(|_| Counter::default()).collect(),
            audit_events: Counter::default(),
            audit: OnceLock::new(),
            spans: None,
            requests: RequestMetrics::new(routes),
            tls: TlsMetrics::new(),
            key_uses: KeyUseCounters::new(),
            logins: LoginCounters::default(),
            pauses: Pauses::default(),
            accepted_exports: Counter::default(),
            failed_exports: Counter::default(),
        }
    }

    /// Adds the counters of exported and dropped trace spans.
    #[must_use]
    pub fn with_span_counters(self, spans: SpanCounters) -> Self {
        Self {
            spans: Some(spans),
            ..self
        }
    }

    /// Counts a request as active until [`Self::request_ended`]. Only call this for routes covered
    /// by the MinIO KES metrics.
    pub fn request_started(&self) {
        self.active.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts the end of an active request. `status` is `None` if it ended without a response.
    pub fn request_ended(&self, status: Option<u16>) {
        self.active.fetch_sub(1, Ordering::Relaxed);
        if let Some(counter) = status.and_then(|status| self.responses.get(usize::from(status))) {
            counter.inc();
        }
    }

    /// Records a response's status and latency. `route` is the route index, and may refer to a
    /// route that the MinIO KES metrics exclude.
    pub fn record_response(&self, route: usize, status: u16, time: Duration) {
        self.requests.record_response(route, status, time);
    }

    /// Counts a rejected request.
    pub fn count_rejection(&self, rejection: Rejection) {
        self.requests.count_rejection(rejection);
    }

    /// Counts a login at a configured mount. `result` is `ok`, `rejected` or `unavailable`.
    pub fn count_login(&self, mount: &str, result: &'static str) {
        self.logins.count(mount, result);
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
    pub fn record_handshake(&self, outcome: HandshakeOutcome, time: Duration) {
        self.tls.record_handshake(outcome, time);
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

    /// Returns the metrics of the audit log, which are exported from the first call on.
    pub fn enable_audit_metrics(&self) -> Arc<AuditMetrics> {
        Arc::clone(self.audit.get_or_init(|| Arc::new(AuditMetrics::new())))
    }

    /// Counts a metrics export. `is_accepted` is whether the receiver has accepted it.
    fn count_export(&self, is_accepted: bool) {
        if is_accepted {
            self.accepted_exports.inc();
        } else {
            self.failed_exports.inc();
        }
    }

    /// Returns the current values of all metrics.
    pub fn snapshot(&self, stats: &NodeStats) -> MetricsSnapshot {
        let process = system::process_stats();
        let mut families = MetricFamilyBuilder::default();
        self.add_minio_kes_metrics(&mut families, stats, process.as_ref());

        if let Some(audit) = self.audit.get() {
            audit.add_to(&mut families);
        }
        if let Some(spans) = &self.spans {
            spans.add_to(&mut families);
        }
        families.counters(
            "kes_metric_exports_total",
            "Number of metric exports over OTLP, by outcome.",
            |family| {
                family.add(&[("outcome", "failed")], self.failed_exports.get() as f64);
                family.add(&[("outcome", "ok")], self.accepted_exports.get() as f64);
            },
        );

        self.requests.add_to(&mut families);
        self.key_uses.add_to(&mut families);
        self.logins.add_to(&mut families, &stats.login_mounts);

        let mut certificates: Vec<(&str, i64)> = Vec::new();
        if let Some(cluster) = &stats.cluster {
            certificates.extend_from_slice(&cluster.certificates);
        }
        certificates.extend(stats.resources.expiries());
        self.tls.add_to(&mut families, &certificates);

        stats.resources.add_to(&mut families);
        stats.keystore.add_to(&mut families);
        if let Some(cluster) = &stats.cluster {
            cluster.add_to(&mut families);
            families.gauge(
                "kes_cluster_recent_crashes",
                "Number of restarts of this node in the last 15 minutes that followed a run \
                 without a shutdown.",
                stats.recent_crashes as f64,
            );
        }

        families.gauge(
            "kes_config_reload_failed",
            "1 if the last reload of the configuration failed.",
            f64::from(u8::from(stats.has_failed_reload)),
        );
        families.gauge(
            "kes_config_files_invalid",
            "1 if the server would not start again, because a file of its configuration is missing \
             or invalid.",
            f64::from(u8::from(stats.would_not_start)),
        );

        families.gauge(
            "kes_audit_queue_records",
            "Number of audit records that wait to be written.",
            stats.audit_queue as f64,
        );
        if let Some(bytes) = stats.audit_file_queue {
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
                    let is_current = phase == stats.phase;
                    family.add(
                        &[("phase", phase.as_str())],
                        f64::from(u8::from(is_current)),
                    );
                }
            },
        );

        if let Some(process) = &process {
            add_process_metrics(process, &mut families);
        }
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
                for (cause, count) in &stats.client_problems {
                    family.add(&[("cause", cause)], *count as f64);
                }
            },
        );

        families.gauges(
            "kes_build_info",
            "The version of the server, as a label.",
            |family| family.add(&[("version", VERSION)], 1.0),
        );

        MetricsSnapshot::new(families.into_inner())
    }

    /// Adds the metrics that have the names and help texts of MinIO KES.
    fn add_minio_kes_metrics(
        &self,
        families: &mut MetricFamilyBuilder,
        stats: &NodeStats,
        process: Option<&ProcessStats>,
    ) {
        families.gauge(
            "kes_http_request_active",
            "Number of active requests that are not finished, yet.",
            self.active.load(Ordering::Relaxed) as f64,
        );
        families.counters(
            "kes_http_request_success",
            "Number of requests that have been served successfully.",
            |family| self.add_responses(family, 0..400),
        );
        families.counters(
            "kes_http_request_error",
            "Number of request that failed due to some error. (HTTP 4xx status code)",
            |family| self.add_responses(family, 400..500),
        );
        families.counters(
            "kes_http_request_failure",
            "Number of request that failed due to some internal failure. (HTTP 5xx status code)",
            |family| self.add_responses(family, 500..CODES),
        );

        families.counter(
            "kes_log_audit_events",
            "Number of audit log events written to the audit log targets.",
            self.audit_events.get(),
        );
        families.counter(
            "kes_log_error_events",
            "Number of error log events written to the error log targets.",
            stats.error_events,
        );

        families.gauge(
            "kes_system_up_time",
            "The time the server has been up and running in seconds.",
            (self.uptime.seconds() * 100.0).round() / 100.0,
        );

        if let Some(process) = process {
            // The allocator doesn't count objects.
            families.gauge(
                "kes_system_mem_heap_objects",
                "The number of objects that are currently allocated on the heap memory.",
                0.0,
            );
            families.gauge(
                "kes_system_mem_heap_used",
                "The number of bytes that are currently allocated on the heap memory.",
                process.heap_bytes as f64,
            );
            families.gauge(
                "kes_system_mem_stack_used",
                "The bytes of stack memory obtained from the OS.",
                process.stack_bytes as f64,
            );
        }

        families.gauge(
            "kes_system_num_cpu",
            "The number of logical CPUs available on the system. It may be larger than the number \
             of usable CPUs.",
            processors() as f64,
        );
        families.gauge(
            "kes_system_num_cpu_used",
            "The number of logical CPUs usable by the server. It may be smaller than the number of \
             available CPUs.",
            usable_processors() as f64,
        );
        if let Some(process) = process {
            families.gauge(
                "kes_system_num_threads",
                "The number of concurrent co-routines/threads that currently exists.",
                process.threads as f64,
            );
        }
    }

    /// Adds a sample for each of the status `codes` that has occurred.
    fn add_responses(&self, family: &mut Family, codes: Range<usize>) {
        for code in codes {
            let count = self.responses[code].get();
            if count > 0 {
                family.add(&[("code", &code.to_string())], count as f64);
            }
        }
    }
}

#[cfg(test)]
mod tests;
