//! Observability: error log, console, metrics and traces.

pub mod audit;
pub mod console;
pub mod error_log;
pub mod keystore;
pub mod levels;
pub mod memory_limit;
pub mod metrics;
pub mod otlp;
pub mod pauses;
pub mod process;
pub mod request;
pub mod slog;
pub mod traces;
