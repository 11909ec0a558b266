//! OpenTelemetry protocol (OTLP) support shared by traces and metrics, over gRPC or HTTP.
//!
//! Format: <https://opentelemetry.io/docs/specs/otlp/>.

mod failures;
mod metrics_client;
mod settings;
mod transport;

pub(crate) use failures::ExportFailureLog;
pub(crate) use metrics_client::MetricsClient;
pub use settings::{ExportSettings, ExportSettingsError, Protocol};
pub(crate) use transport::{grpc_channel, headers, http_client, renewing_client};
