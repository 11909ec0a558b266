//! Metrics of the audit log. Registered only if an audit log is configured.
//!
//! Hot path: the metrics are only updated by the writer thread, or when something is lost.

use std::time::Duration;

use prometheus::{Histogram, HistogramOpts, IntCounter, IntGauge, Registry};

use crate::metrics::{counter, gauge};

/// Metrics of the audit log.
pub struct AuditMetrics {
    written: IntCounter,
    lost: IntCounter,
    refused: IntCounter,
    syslog_lost: IntCounter,
    foreign_changes: IntCounter,
    writable: IntGauge,
    write_time: Histogram,
}

impl AuditMetrics {
    /// Registers the metrics with `registry`.
    pub(crate) fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let figures = Self {
            written: counter(
                registry,
                "kes_audit_records_written",
                "Number of records written to the audit file.",
            )?,
            lost: counter(
                registry,
                "kes_audit_records_lost",
                "Number of requests without a record in the audit file because the buffer was \
                 full.",
            )?,
            refused: counter(
                registry,
                "kes_audit_requests_refused",
                "Number of requests rejected because the audit file was not writable.",
            )?,
            syslog_lost: counter(
                registry,
                "kes_audit_syslog_lost",
                "Number of lines of the audit file that were not sent to the syslog server.",
            )?,
            foreign_changes: counter(
                registry,
                "kes_audit_foreign_changes",
                "Number of times another process changed, replaced or deleted the audit file.",
            )?,
            writable: gauge(
                registry,
                "kes_audit_writable",
                "1 if the audit file is writable, otherwise 0.",
            )?,
            write_time: register_write_time(registry)?,
        };
        // Assume that the audit log is writable until a failure is reported.
        figures.set_writable(true);
        Ok(figures)
    }

    /// Counts records that were written to the audit log, and the time that the write took.
    pub fn count_written(&self, records: usize, time: Duration) {
        self.written
            .inc_by(u64::try_from(records).unwrap_or(u64::MAX));
        self.write_time.observe(time.as_secs_f64());
    }

    /// Counts records that could not be written to the audit log.
    pub fn count_lost(&self, records: u64) {
        self.lost.inc_by(records);
    }

    /// Counts a request that was rejected because the audit log was not writable.
    pub fn count_rejected(&self) {
        self.refused.inc();
    }

    /// Counts lines that were not sent to the syslog server.
    pub fn count_syslog_lost(&self, lines: u64) {
        self.syslog_lost.inc_by(lines);
    }

    /// Counts that another process has changed, replaced or deleted the audit log.
    pub fn count_foreign_change(&self) {
        self.foreign_changes.inc();
    }

    /// Sets whether the audit log is writable.
    pub fn set_writable(&self, is_writable: bool) {
        self.writable.set(i64::from(is_writable));
    }
}

/// Registers the write latency histogram. Buckets range from 0.1 ms (a page cache write) to 5 s.
fn register_write_time(registry: &Registry) -> Result<Histogram, prometheus::Error> {
    let buckets = vec![0.0001, 0.001, 0.01, 0.1, 1.0, 5.0];
    let options = HistogramOpts::new(
        "kes_audit_write_seconds",
        "Time taken to write groups of records to the audit file.",
    );
    let histogram = Histogram::with_opts(options.buckets(buckets))?;
    registry.register(Box::new(histogram.clone()))?;
    Ok(histogram)
}
