//! Tests of logs, metrics, traces and diagnoses.

mod diagnose;
mod expiry;
mod health;
mod log_records;
mod logs;
mod metrics_export;
mod prometheus;
mod traces;
