//! OpenTelemetry protocol (OTLP) support shared by traces and metrics, over gRPC or HTTP.
//!
//! Format: <https://opentelemetry.io/docs/specs/otlp/>.

mod failures;
mod metrics_client;
mod settings;
mod transport;

pub(super) use failures::ExportFailureLog;
pub(super) use metrics_client::MetricsClient;
pub use settings::{ExportSettings, ExportSettingsError, Protocol};
pub(super) use transport::{headers, http_client, renewing_client, tls};
