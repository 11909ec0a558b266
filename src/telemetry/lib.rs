//! Observability: error log, console, metrics and traces.
//!
//! The main types are [`error_log::ErrorLog`], [`metrics::Metrics`] and [`traces::TracingState`].
//! Start with [`error_log`].

pub mod audit;
pub mod console;
pub mod error_log;
pub mod keystore;
pub mod levels;
mod limits;
pub mod metrics;
pub mod otlp;
mod pauses;
pub mod process;
pub mod request;
pub mod slog;
pub mod traces;
