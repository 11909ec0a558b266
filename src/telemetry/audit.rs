//! Metrics of the audit log. Exported only if an audit log is configured.
//!
//! Hot path: the metrics are only updated by the writer thread, or when something is lost.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::metrics::histogram::{AUDIT_WRITE_TIME, Histogram};
use crate::metrics::{Counter, MetricFamilyBuilder};

/// Metrics of the audit log.
pub struct AuditMetrics {
    written: Counter,
    lost: Counter,
    refused: Counter,
    syslog_lost: Counter,
    foreign_changes: Counter,
    writable: AtomicBool,
    write_time: Histogram,
}

impl AuditMetrics {
    pub(crate) fn new() -> Self {
        Self {
            written: Counter::default(),
            lost: Counter::default(),
            refused: Counter::default(),
            syslog_lost: Counter::default(),
            foreign_changes: Counter::default(),
            // Assume that the audit log is writable until a failure is reported.
            writable: AtomicBool::new(true),
            write_time: Histogram::new(&AUDIT_WRITE_TIME),
        }
    }

    pub(crate) fn add_to(&self, families: &mut MetricFamilyBuilder) {
        families.counter(
            "kes_audit_records_written",
            "Number of records written to the audit file.",
            self.written.get(),
        );
        families.counter(
            "kes_audit_records_lost",
            "Number of requests without a record in the audit file because the buffer was full.",
            self.lost.get(),
        );
        families.counter(
            "kes_audit_requests_refused",
            "Number of requests rejected because the audit file was not writable.",
            self.refused.get(),
        );
        families.counter(
            "kes_audit_syslog_lost",
            "Number of lines of the audit file that were not sent to the syslog server.",
            self.syslog_lost.get(),
        );
        families.counter(
            "kes_audit_foreign_changes",
            "Number of times another process changed, replaced or deleted the audit file.",
            self.foreign_changes.get(),
        );

        families.gauge(
            "kes_audit_writable",
            "1 if the audit file is writable, otherwise 0.",
            f64::from(self.writable.load(Ordering::Relaxed)),
        );
        families.histogram(
            "kes_audit_write_seconds",
            "Time taken to write groups of records to the audit file.",
            &self.write_time.view(),
        );
    }

    /// Counts records that were written to the audit log, and the time that the write took.
    pub fn count_written(&self, records: usize, time: Duration) {
        self.written
            .inc_by(u64::try_from(records).unwrap_or(u64::MAX));
        self.write_time.observe_time(time);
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

    /// Counts a change, replacement or deletion of the audit log by another process.
    pub fn count_foreign_change(&self) {
        self.foreign_changes.inc();
    }

    /// Sets whether the audit log is writable.
    pub fn set_writable(&self, is_writable: bool) {
        self.writable.store(is_writable, Ordering::Relaxed);
    }
}
