//! Encodes spans, and sends them to an OTLP receiver.

use opentelemetry::KeyValue;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_proto::transform::trace::tonic::group_spans_by_resource_and_scope;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SpanData;

use crate::otlp::{ExportSettings, ExportSettingsError, OtlpClient};

/// Sends the spans of this process to one receiver.
pub(super) struct Exporter {
    pub(super) client: OtlpClient,
    /// Attributes that describe this process.
    resource: ResourceAttributesWithSchema,
}

impl Exporter {
    /// Creates an exporter without connecting. Must be called within a Tokio runtime.
    pub(super) fn new(settings: &ExportSettings) -> Result<Self, ExportSettingsError> {
        let attributes = settings
            .resource
            .iter()
            .map(|(key, value)| KeyValue::new(key.clone(), value.clone()));
        let resource = Resource::builder_empty()
            .with_attributes(attributes)
            .build();

        Ok(Self {
            client: OtlpClient::new(settings)?,
            resource: (&resource).into(),
        })
    }

    /// Sends `spans`. The caller must apply a timeout.
    pub(super) async fn export(&self, spans: Vec<SpanData>) -> Result<(), String> {
        let resource_spans = group_spans_by_resource_and_scope(spans, &self.resource);
        let message = ExportTraceServiceRequest { resource_spans };
        self.client.send_spans(message).await
    }
}
