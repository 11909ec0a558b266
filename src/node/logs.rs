//! Log outputs of a node and their format (configuration section `log`).

use keswick_base::clock::Timestamp;
use keswick_config::{self as config, Config};
use keswick_telemetry::console::Console;
use keswick_telemetry::error_log::ErrorLog;
use keswick_telemetry::levels::Levels;
use keswick_telemetry::process::Uptime;
use keswick_telemetry::slog::{Format, Severity};
use keswick_telemetry::traces::TracingState;

/// A node's log and trace outputs, along with the process start time.
#[derive(Clone)]
pub struct Telemetry {
    /// The error log, already installed.
    pub error_log: ErrorLog,
    /// Trace export. It stays disabled until a node starts with tracing configured.
    pub traces: TracingState,
    /// Console output for audit events.
    pub audit_console: Console,
    /// When the process started.
    pub started_at: Timestamp,
    /// Measures how long the process has been running.
    pub uptime: Uptime,
}

impl Telemetry {
    /// Applies the configured log levels and format.
    pub(crate) fn configure(&self, levels: Levels, format: Format) {
        self.error_log.configure(levels, format);
        self.audit_console.set_format(format);
    }
}

/// Returns the minimum severities for the error log: the default, and overrides per module.
pub(crate) fn error_levels(config: &Config) -> Levels {
    let modules = config.log.modules.iter();
    Levels {
        default: Severity(config.log.error.0),
        modules: modules
            .map(|(module, level)| (*module, Severity(level.0)))
            .collect(),
    }
}

/// Returns the configured format of console output.
pub(crate) fn format(config: &Config) -> Format {
    match config.log.format {
        config::LogFormat::Text => Format::Text,
        config::LogFormat::Json => Format::Json,
    }
}
