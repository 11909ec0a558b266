//! OTLP client for metrics and traces. The exporters of `opentelemetry-otlp` can't be used: they
//! accept only metrics that the OpenTelemetry SDK has measured, and they add the headers of the
//! environment even if the configuration names another receiver.

use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};
use keswick_base::os::os_error;
use keswick_base::os::watched_files::Reloaded;
use keswick_crypto::tls::error_text::cause_text;
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsServiceRequest, ExportMetricsServiceResponse,
    metrics_service_client::MetricsServiceClient,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse, trace_service_client::TraceServiceClient,
};
use prost::Message;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;

use super::transport::{grpc_channel, headers, http_client, renewing_client};
use super::{ExportSettings, ExportSettingsError, Protocol};

/// Maximum size of a receiver's response.
const EXPORT_RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Milliseconds before each further attempt to send spans. Metrics need none, because their next
/// export has all values.
const SPAN_RETRY_PAUSES_MS: [u64; 3] = [100, 200, 400];

/// Client for an OTLP receiver. The caller must apply a timeout.
pub(crate) struct OtlpClient {
    endpoint: String,
    headers: HeaderMap,
    transport: Reloaded<Transport>,
}

#[derive(Clone)]
enum Transport {
    Grpc(Channel),
    Http(reqwest::Client),
}

impl OtlpClient {
    /// Creates a client without connecting. Must be called within a Tokio runtime.
    pub(crate) fn new(settings: &ExportSettings) -> Result<Self, ExportSettingsError> {
        Ok(Self {
            endpoint: settings.endpoint.clone(),
            headers: headers(settings)
                .map_err(|reason| ExportSettingsError::new(settings, reason))?,
            transport: renewing_client(settings, build_transport)?,
        })
    }

    pub(crate) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Sends metrics to the receiver. Fails with a reason if any of them are not accepted.
    pub(crate) async fn send_metrics(
        &self,
        message: ExportMetricsServiceRequest,
    ) -> Result<(), String> {
        let response: ExportMetricsServiceResponse = match self.transport.current() {
            Transport::Grpc(channel) => MetricsServiceClient::new(channel)
                .max_decoding_message_size(EXPORT_RESPONSE_BYTES_MAX)
                .export(self.grpc_request(message))
                .await
                .map_err(|status| grpc_reason(&status))?
                .into_inner(),
            Transport::Http(client) => self
                .send_http(&client, &message)
                .await
                .map_err(|failure| failure.reason)?,
        };

        match response.partial_success {
            Some(partial) if partial.rejected_data_points > 0 => Err(format!(
                "{} values were rejected: {}",
                partial.rejected_data_points, partial.error_message
            )),
            _ => Ok(()),
        }
    }

    /// Sends spans to the receiver, and again while that is busy or unreachable. Fails with a
    /// reason if any of them are not accepted.
    pub(crate) async fn send_spans(
        &self,
        message: ExportTraceServiceRequest,
    ) -> Result<(), String> {
        let mut pauses = SPAN_RETRY_PAUSES_MS.into_iter().map(Duration::from_millis);
        let response = loop {
            let failure = match self.try_send_spans(&message).await {
                Ok(response) => break response,
                Err(failure) => failure,
            };
            match pauses.next().filter(|_| failure.is_transient) {
                Some(pause) => tokio::time::sleep(pause).await,
                None => return Err(failure.reason),
            }
        };

        match response.partial_success {
            Some(partial) if partial.rejected_spans > 0 => Err(format!(
                "{} spans were rejected: {}",
                partial.rejected_spans, partial.error_message
            )),
            _ => Ok(()),
        }
    }

    async fn try_send_spans(
        &self,
        message: &ExportTraceServiceRequest,
    ) -> Result<ExportTraceServiceResponse, SendFailure> {
        match self.transport.current() {
            Transport::Grpc(channel) => TraceServiceClient::new(channel)
                .max_decoding_message_size(EXPORT_RESPONSE_BYTES_MAX)
                .export(self.grpc_request(message.clone()))
                .await
                .map(tonic::Response::into_inner)
                .map_err(|status| SendFailure {
                    reason: grpc_reason(&status),
                    is_transient: status.code() == tonic::Code::Unavailable,
                }),
            Transport::Http(client) => self.send_http(&client, message).await,
        }
    }

    fn grpc_request<T>(&self, message: T) -> tonic::Request<T> {
        let metadata = MetadataMap::from_headers(self.headers.clone());
        tonic::Request::from_parts(metadata, tonic::Extensions::new(), message)
    }

    async fn send_http<R: Message + Default>(
        &self,
        client: &reqwest::Client,
        message: &impl Message,
    ) -> Result<R, SendFailure> {
        let request = client
            .post(&self.endpoint)
            .headers(self.headers.clone())
            .header(
                CONTENT_TYPE,
                HeaderValue::from_static("application/x-protobuf"),
            )
            .body(message.encode_to_vec())
            .send();
        let mut response = request.await?;
        if !response.status().is_success() {
            return Err(SendFailure {
                reason: format!("HTTP status {}", response.status()),
                is_transient: matches!(response.status().as_u16(), 429 | 502..=504),
            });
        }

        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            if body.len() + chunk.len() > EXPORT_RESPONSE_BYTES_MAX {
                return Err(SendFailure {
                    reason: "the answer is too long".to_owned(),
                    is_transient: false,
                });
            }
            body.extend_from_slice(&chunk);
        }

        // Tolerate a body that can't be decoded: some receivers accept the data but don't
        // respond with protobuf.
        Ok(R::decode(&*body).unwrap_or_default())
    }
}

fn build_transport(settings: &ExportSettings) -> Result<Transport, String> {
    match settings.protocol {
        Protocol::Grpc => grpc_channel(settings).map(Transport::Grpc),
        Protocol::Http => http_client(settings).map(Transport::Http),
    }
}

fn grpc_reason(status: &tonic::Status) -> String {
    format!("{}: {}", status.code(), status.message())
}

/// Why a receiver has not accepted a request.
struct SendFailure {
    reason: String,
    /// Whether the same request may succeed soon.
    is_transient: bool,
}

impl From<reqwest::Error> for SendFailure {
    fn from(error: reqwest::Error) -> Self {
        Self {
            reason: os_error::root_cause(&error).map_or_else(|| error.to_string(), cause_text),
            is_transient: error.is_connect(),
        }
    }
}
