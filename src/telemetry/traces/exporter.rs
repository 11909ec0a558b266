//! Builds the OTLP exporter for spans.

use std::collections::HashMap;
use std::sync::Arc;

use keswick_base::os::watched_files::Reloaded;
use opentelemetry::KeyValue;
use opentelemetry_otlp::tonic_types::metadata::MetadataMap;
use opentelemetry_otlp::{
    SpanExporter, WithExportConfig as _, WithHttpConfig as _, WithTonicConfig as _,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SpanExporter as _;

use crate::otlp::{
    ExportSettings, ExportSettingsError, Protocol, grpc_channel, headers, http_client,
    renewing_client,
};

/// A span exporter, and its endpoint for log messages.
pub(super) struct Exporter {
    pub(super) client: Reloaded<Arc<SpanExporter>>,
    pub(super) endpoint: String,
}

/// Builds an exporter without connecting. Must be called within a Tokio runtime.
pub(super) fn build(settings: &ExportSettings) -> Result<Exporter, ExportSettingsError> {
    Ok(Exporter {
        client: renewing_client(settings, span_exporter)?,
        endpoint: settings.endpoint.clone(),
    })
}

fn span_exporter(settings: &ExportSettings) -> Result<Arc<SpanExporter>, String> {
    let mut exporter = match settings.protocol {
        Protocol::Grpc => grpc_exporter(settings),
        Protocol::Http => http_exporter(settings),
    }?;

    let attributes = settings
        .resource
        .iter()
        .map(|(key, value)| KeyValue::new(key.clone(), value.clone()));
    exporter.set_resource(
        &Resource::builder_empty()
            .with_attributes(attributes)
            .build(),
    );

    Ok(Arc::new(exporter))
}

fn grpc_exporter(settings: &ExportSettings) -> Result<SpanExporter, String> {
    SpanExporter::builder()
        .with_tonic()
        .with_channel(grpc_channel(settings)?)
        .with_endpoint(&settings.endpoint)
        .with_timeout(settings.timeout)
        .with_metadata(MetadataMap::from_headers(headers(settings)?))
        .build()
        .map_err(|error| error.to_string())
}

fn http_exporter(settings: &ExportSettings) -> Result<SpanExporter, String> {
    let headers = settings
        .headers
        .iter()
        .map(|(name, value)| (name.clone(), value.expose().to_owned()));
    SpanExporter::builder()
        .with_http()
        .with_http_client(http_client(settings)?)
        .with_protocol(opentelemetry_otlp::Protocol::HttpBinary)
        .with_endpoint(&settings.endpoint)
        .with_timeout(settings.timeout)
        .with_headers(headers.collect::<HashMap<_, _>>())
        .build()
        .map_err(|error| error.to_string())
}
