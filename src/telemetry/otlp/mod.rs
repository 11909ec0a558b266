//! OpenTelemetry protocol (OTLP) support shared by traces and metrics, over gRPC or HTTP.
//!
//! Format: <https://opentelemetry.io/docs/specs/otlp/>.

mod client;
mod failures;
mod settings;
mod transport;

pub(crate) use client::OtlpClient;
pub(crate) use failures::ExportFailureLog;
pub use settings::{ExportSettings, ExportSettingsError, Protocol};
