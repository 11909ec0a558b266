//! Connection settings for an OTLP receiver.

use std::path::PathBuf;
use std::time::Duration;

use keswick_base::secret::SecretString;

/// Transport protocol of the OTLP receiver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    /// OTLP over gRPC.
    Grpc,
    /// Protobuf over HTTP/1.1 or HTTP/2.
    Http,
}

/// Connection settings of an OTLP receiver, and the attributes that identify this process. Doesn't
/// implement `Debug`, because the headers may contain a password.
#[derive(Clone)]
pub struct ExportSettings {
    /// URL of the receiver: without a path for gRPC, with the full path for HTTP. The caller must
    /// have validated it.
    pub endpoint: String,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Headers sent with each request.
    pub headers: Vec<(String, SecretString)>,
    /// PEM file with the trusted CA certificates, or `None` for the system's.
    pub ca: Option<PathBuf>,
    /// Timeout of one export.
    pub timeout: Duration,
    /// Resource attributes of this process, including `service.name`.
    pub resource: Vec<(String, String)>,
}

impl PartialEq for ExportSettings {
    fn eq(&self, other: &Self) -> bool {
        let mut pairs = self.headers.iter().zip(&other.headers);
        let has_same_headers = self.headers.len() == other.headers.len()
            && pairs.all(|((name, value), (other_name, other_value))| {
                name == other_name && value.expose() == other_value.expose()
            });

        has_same_headers
            && self.endpoint == other.endpoint
            && self.protocol == other.protocol
            && self.ca == other.ca
            && self.timeout == other.timeout
            && self.resource == other.resource
    }
}

/// The settings of an exporter are invalid.
#[derive(Debug, thiserror::Error)]
#[error("failed to set up the export to {endpoint}: {reason}")]
pub struct ExportSettingsError {
    endpoint: String,
    reason: String,
}

impl ExportSettingsError {
    pub(crate) fn new(settings: &ExportSettings, reason: String) -> Self {
        Self {
            endpoint: settings.endpoint.clone(),
            reason,
        }
    }
}
