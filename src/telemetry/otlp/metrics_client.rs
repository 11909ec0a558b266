//! OTLP client for metrics. The exporter of `opentelemetry-otlp` can't be used, because it only
//! accepts metrics that the OpenTelemetry SDK has measured.

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};
use keswick_base::os::os_error;
use keswick_base::os::watched_files::Reloaded;
use keswick_crypto::tls::error_text::cause_text;
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsServiceRequest, ExportMetricsServiceResponse,
    metrics_service_client::MetricsServiceClient,
};
use prost::Message as _;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;

use super::{
    ExportSettings, ExportSettingsError, Protocol, grpc_channel, headers, http_client,
    renewing_client,
};

/// Maximum size of a receiver's response.
const EXPORT_RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Client for an OTLP metrics receiver. The caller must apply a timeout.
pub(crate) struct MetricsClient {
    endpoint: String,
    headers: HeaderMap,
    transport: Reloaded<Transport>,
}

#[derive(Clone)]
enum Transport {
    Grpc(MetricsServiceClient<Channel>),
    Http(reqwest::Client),
}

impl MetricsClient {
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
    pub(crate) async fn send(&self, message: ExportMetricsServiceRequest) -> Result<(), String> {
        let response = match self.transport.current() {
            Transport::Grpc(client) => self.send_grpc(client, message).await?,
            Transport::Http(client) => self.send_http(&client, &message).await?,
        };

        match response.partial_success {
            Some(partial) if partial.rejected_data_points > 0 => Err(format!(
                "{} values were rejected: {}",
                partial.rejected_data_points, partial.error_message
            )),
            _ => Ok(()),
        }
    }

    async fn send_grpc(
        &self,
        mut client: MetricsServiceClient<Channel>,
        message: ExportMetricsServiceRequest,
    ) -> Result<ExportMetricsServiceResponse, String> {
        let metadata = MetadataMap::from_headers(self.headers.clone());
        let request = tonic::Request::from_parts(metadata, tonic::Extensions::new(), message);
        client
            .export(request)
            .await
            .map(tonic::Response::into_inner)
            .map_err(|status| format!("{}: {}", status.code(), status.message()))
    }

    async fn send_http(
        &self,
        client: &reqwest::Client,
        message: &ExportMetricsServiceRequest,
    ) -> Result<ExportMetricsServiceResponse, String> {
        let request = client
            .post(&self.endpoint)
            .headers(self.headers.clone())
            .header(
                CONTENT_TYPE,
                HeaderValue::from_static("application/x-protobuf"),
            )
            .body(message.encode_to_vec())
            .send();
        let mut response = request.await.map_err(|error| reason_of(&error))?;
        if !response.status().is_success() {
            return Err(format!("HTTP status {}", response.status()));
        }

        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| reason_of(&error))? {
            if body.len() + chunk.len() > EXPORT_RESPONSE_BYTES_MAX {
                return Err("the answer is too long".to_owned());
            }
            body.extend_from_slice(&chunk);
        }

        // Tolerate a body that can't be decoded: some receivers accept the metrics but don't
        // respond with protobuf.
        Ok(ExportMetricsServiceResponse::decode(&*body).unwrap_or_default())
    }
}

fn build_transport(settings: &ExportSettings) -> Result<Transport, String> {
    match settings.protocol {
        Protocol::Grpc => grpc_channel(settings).map(|channel| {
            let client = MetricsServiceClient::new(channel);
            Transport::Grpc(client.max_decoding_message_size(EXPORT_RESPONSE_BYTES_MAX))
        }),
        Protocol::Http => http_client(settings).map(Transport::Http),
    }
}

fn reason_of(error: &reqwest::Error) -> String {
    os_error::root_cause(error).map_or_else(|| error.to_string(), cause_text)
}
