//! Reads the `telemetry` section as written in the file, and reports invalid values with their line
//! numbers. Checks that involve several settings happen later.

use std::rc::Rc;
use std::time::Duration;

use keswick_base::limits::METRIC_EXPORT_INTERVAL_MIN;
use keswick_base::secret::SecretString;
use keswick_telemetry::otlp::Protocol;

use super::environment::Environment;
use super::resolve::{parse_endpoint, parse_protocol, parse_ratio};
use crate::env::Lookup;
use crate::node::Node;
use crate::reader::Reader;
use crate::section::Section;

/// Maximum number of keys that get per-key usage metrics. Each key adds a time series.
const METRIC_KEYS_MAX: usize = 1000;

/// Shortest export timeout. Any duration above zero is allowed.
const TIMEOUT_MIN: Duration = Duration::from_nanos(1);

#[derive(Default)]
pub(crate) struct RawTelemetryConfig {
    pub(super) service: String,
    pub(super) attributes: Vec<(String, String)>,
    pub(super) traces: RawTracesConfig,
    pub(super) metrics: RawMetricsConfig,
    /// Value of `telemetry.metrics.keys`.
    pub(crate) metric_keys: usize,
    pub(super) environment: Environment,
}

/// Settings of `telemetry.traces`.
#[derive(Default)]
pub(super) struct RawTracesConfig {
    pub(super) export: RawExportConfig,
    pub(super) sampling: Option<f64>,
}

/// Settings of `telemetry.metrics`, except `keys`.
#[derive(Default)]
pub(super) struct RawMetricsConfig {
    pub(super) export: RawExportConfig,
    pub(super) interval: Option<Duration>,
}

/// Export settings that traces and metrics have in common. Missing strings are empty.
#[derive(Default)]
pub(super) struct RawExportConfig {
    pub(super) endpoint: String,
    pub(super) protocol: Option<Protocol>,
    pub(super) headers: Vec<(String, SecretString)>,
    pub(super) ca: String,
    pub(super) timeout: Option<Duration>,
}

pub(super) const TRACES: &str = "telemetry.traces";
pub(super) const METRICS: &str = "telemetry.metrics";

impl RawTelemetryConfig {
    pub(crate) fn without_section(env: Lookup<'_>) -> Self {
        Self {
            environment: Environment::read(env),
            ..Self::default()
        }
    }

    /// Reads the optional `telemetry` section of `root`.
    pub(crate) fn read(reader: &mut Reader<'_>, root: &mut Section) -> Self {
        let mut raw = Self::without_section(reader.environment());
        let Some(mut section) = reader.subsection(root, "telemetry") else {
            return raw;
        };

        raw.service = reader.string(&mut section, "service");
        raw.attributes = read_string_map(reader, &mut section, "attributes");

        if let Some(mut traces) = reader.subsection(&mut section, "traces") {
            raw.traces = RawTracesConfig::read(reader, &mut traces);
            reader.close(&traces);
        }

        if let Some(mut metrics) = reader.subsection(&mut section, "metrics") {
            let keys = read_with(reader, &mut metrics, METRICS, "keys", |text| {
                text.parse()
                    .ok()
                    .filter(|keys| *keys <= METRIC_KEYS_MAX)
                    .ok_or_else(|| format!("must be a number between 0 and {METRIC_KEYS_MAX}"))
            });
            raw.metric_keys = keys.unwrap_or_default();
            raw.metrics = RawMetricsConfig::read(reader, &mut metrics);
            reader.close(&metrics);
        }

        reader.close(&section);
        raw
    }
}

impl RawTracesConfig {
    fn read(reader: &mut Reader<'_>, section: &mut Section) -> Self {
        let sampling = read_with(reader, section, TRACES, "sampling", parse_ratio);
        Self {
            export: RawExportConfig::read(reader, section, TRACES),
            sampling,
        }
    }
}

impl RawMetricsConfig {
    fn read(reader: &mut Reader<'_>, section: &mut Section) -> Self {
        let interval = read_duration(
            reader,
            section,
            METRICS,
            "interval",
            METRIC_EXPORT_INTERVAL_MIN,
        );
        Self {
            export: RawExportConfig::read(reader, section, METRICS),
            interval,
        }
    }
}

impl RawExportConfig {
    fn read(reader: &mut Reader<'_>, section: &mut Section, path: &str) -> Self {
        let protocol = read_with(reader, section, path, "protocol", |text| {
            parse_protocol(text).ok_or_else(|| "is neither 'grpc' nor 'http'".to_owned())
        });
        let endpoint = read_with(reader, section, path, "endpoint", |text| {
            parse_endpoint(text, protocol).map(|_| text.to_owned())
        });

        let headers = read_string_map(reader, section, "headers")
            .into_iter()
            .map(|(name, mut value)| {
                // Strip a trailing line break, as for other secrets.
                value.truncate(value.trim_end().len());
                (name, SecretString::new(value))
            })
            .collect();

        let timeout = read_duration(reader, section, path, "timeout", TIMEOUT_MIN);
        let mut raw = Self {
            endpoint: endpoint.unwrap_or_default(),
            protocol,
            headers,
            timeout,
            ..Self::default()
        };

        if let Some(mut tls) = reader.subsection(section, "tls") {
            raw.ca = reader.certificate_file(&mut tls, "ca");
            reader.close(&tls);
        }

        raw
    }
}

/// Reads a duration, and records an error if it is less than `min`.
fn read_duration(
    reader: &mut Reader<'_>,
    section: &mut Section,
    path: &str,
    key: &'static str,
    min: Duration,
) -> Option<Duration> {
    let at = section.peek(key).map(|node| node.at);
    let configured = reader.optional_duration(section, key)?;
    if let Some(duration) = configured.to_std()
        && duration >= min
    {
        return Some(duration);
    }

    let problem = match min.as_secs() {
        // The only minimum below one second is `TIMEOUT_MIN`.
        0 => "must be greater than 0".to_owned(),
        seconds => format!("must be at least {seconds}s"),
    };
    reader.record_error(at?, format!("'{path}.{key}' {problem}"));
    None
}

/// Reads a string and parses it with `parse`. Returns `None` if the value is missing or invalid,
/// and records an error if it is invalid.
fn read_with<T>(
    reader: &mut Reader<'_>,
    section: &mut Section,
    path: &str,
    key: &'static str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Option<T> {
    let node: Rc<Node> = section.take(key)?;
    let text = reader.text(&node);
    if text.is_empty() {
        return None;
    }

    reader.given.add(&format!("{path}.{key}"), node.at, &text);
    parse(&text)
        .inspect_err(|problem| reader.record_error(node.at, format!("'{path}.{key}' {problem}")))
        .ok()
}

/// Reads a mapping from names to strings.
fn read_string_map(
    reader: &mut Reader<'_>,
    section: &mut Section,
    key: &'static str,
) -> Vec<(String, String)> {
    let Some(section) = reader.subsection(section, key) else {
        return Vec::new();
    };

    section
        .into_entries()
        .map(|(name, node)| (name, reader.text(&node)))
        .collect()
}
