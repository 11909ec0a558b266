//! The `telemetry` section and the equivalent OpenTelemetry environment variables:
//! <https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/>.
//!
//! The file takes precedence, and variables supply the settings that it omits. Only variables that
//! disable the export, such as `OTEL_SDK_DISABLED`, override the file.

mod environment;
mod file;
mod resolve;

use std::path::PathBuf;
use std::time::Duration;

use keswick_base::secret::SecretString;
use keswick_telemetry::otlp::Protocol;
use keswick_telemetry::traces::Sampling;

pub(crate) use file::RawTelemetryConfig;

/// Settings of the `telemetry` section. Environment variables supply missing values.
#[derive(Default)]
pub struct TelemetryConfig {
    /// Trace export settings, or `None` if tracing is disabled.
    pub traces: Option<TracesConfig>,
    /// Metric export settings, or `None` if metrics are not exported.
    pub metrics: Option<MetricsConfig>,
    /// Number of keys that get per-key usage metrics, labelled with the key name. 0 disables these
    /// metrics.
    pub metric_keys: usize,
    /// Warnings about variables that were ignored because their values are invalid.
    pub warnings: Vec<String>,
}

/// Settings of `telemetry.traces`.
pub struct TracesConfig {
    /// Where and how traces are exported.
    pub export: ExportConfig,
    /// Selects the requests that are traced.
    pub sampling: Sampling,
}

/// Settings of `telemetry.metrics`.
pub struct MetricsConfig {
    /// Where and how metrics are exported.
    pub export: ExportConfig,
    /// Time between two exports.
    pub interval: Duration,
}

/// Settings of an OTLP exporter. Doesn't implement `Debug` because headers may contain a password.
pub struct ExportConfig {
    /// URL of the receiver. For HTTP, it includes the path.
    pub endpoint: String,
    /// Protocol of the receiver.
    pub protocol: Protocol,
    /// Headers that are sent with each export request.
    pub headers: Vec<(String, SecretString)>,
    /// File with CA certificates for verifying the receiver, or `None` to use the system roots.
    pub ca: Option<PathBuf>,
    /// Timeout of one export.
    pub timeout: Duration,
    /// Resource attributes that describe this process, such as `service.name`.
    pub resource: Vec<(String, String)>,
}

/// Builds the telemetry settings from environment variables alone, for a server without a
/// configuration file.
///
/// # Errors
///
/// Doesn't fail in practice, because only settings from a file can cause
/// [`ConfigError::Telemetry`].
///
/// [`ConfigError::Telemetry`]: super::ConfigError::Telemetry
pub fn telemetry_from_environment(
    env: super::env::Lookup<'_>,
) -> Result<TelemetryConfig, super::ConfigError> {
    RawTelemetryConfig::without_section(env).resolve()
}
