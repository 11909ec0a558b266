//! Builds the settings for exporting traces and metrics from the `telemetry` section, adding the
//! node's name and version.

use keswick_config::{ExportConfig, TelemetryConfig};
use keswick_telemetry::metrics::{MetricExport, MetricExportSettings};
use keswick_telemetry::otlp::ExportSettings;
use keswick_telemetry::traces::{TraceSettings, TracingState};

use super::error::NodeError;

/// Settings for exporting a node's traces and metrics.
#[derive(Default)]
pub(crate) struct TelemetryExportSettings {
    /// `None` if tracing is disabled.
    pub(crate) traces: Option<TraceSettings>,
    /// `None` if metrics are only scraped, not pushed.
    pub(crate) metrics: Option<MetricExportSettings>,
}

impl TelemetryExportSettings {
    /// Returns a message for each setting that differs from the one in use, because changing it
    /// requires a restart.
    pub(crate) fn changes_needing_restart(
        &self,
        traces: &TracingState,
        metrics: Option<&MetricExport>,
    ) -> Vec<&'static str> {
        let mut changes = Vec::new();
        if !traces.runs_with(self.traces.as_ref()) {
            changes.push("changes to 'telemetry.traces' take effect after a restart");
        }
        if metrics.map(MetricExport::settings) != self.metrics.as_ref() {
            changes
                .push("changes to the export of 'telemetry.metrics' take effect after a restart");
        }
        changes
    }
}

/// Builds the export settings for the node named `node`. Checks that the files with CA certificates
/// are readable.
///
/// # Errors
///
/// [`NodeError::ReceiverCa`] if a CA file can't be read.
pub(crate) fn settings(
    config: TelemetryConfig,
    node: Option<&str>,
) -> Result<TelemetryExportSettings, NodeError> {
    let mut exports = TelemetryExportSettings::default();
    if let Some(traces) = config.traces {
        exports.traces = Some(TraceSettings {
            sampling: traces.sampling,
            export: receiver_settings(traces.export, node)?,
        });
    }

    if let Some(metrics) = config.metrics {
        exports.metrics = Some(MetricExportSettings {
            interval: metrics.interval,
            export: receiver_settings(metrics.export, node)?,
        });
    }

    Ok(exports)
}

fn receiver_settings(
    config: ExportConfig,
    node: Option<&str>,
) -> Result<ExportSettings, NodeError> {
    if let Some(path) = &config.ca {
        std::fs::read(path).map_err(|source| NodeError::ReceiverCa {
            path: path.clone(),
            source,
        })?;
    }

    let mut resource = config.resource;
    let mut add_if_absent = |key: &str, value: &str| {
        if !resource.iter().any(|(existing, _)| existing == key) {
            resource.push((key.to_owned(), value.to_owned()));
        }
    };
    add_if_absent("service.version", env!("CARGO_PKG_VERSION"));
    if let Some(node) = node {
        add_if_absent("service.instance.id", node);
    }

    Ok(ExportSettings {
        endpoint: config.endpoint,
        protocol: config.protocol,
        headers: config.headers,
        ca: config.ca,
        timeout: config.timeout,
        resource,
    })
}
