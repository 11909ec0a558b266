//! Tests of logs, metrics, traces and diagnoses.

pub(crate) mod diagnose;
pub(crate) mod expiry;
pub(crate) mod health;
pub(crate) mod log_records;
pub(crate) mod logs;
pub(crate) mod metrics_export;
pub(crate) mod prometheus;
pub(crate) mod traces;
