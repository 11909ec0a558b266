//! Chooses the exposition format of the metrics from the `Accept` header.
//!
//! The MinIO KES client sends no `Accept` header, and rejects an unknown family with several
//! metrics. Clients without that header therefore get only the families without labels, plus those
//! of MinIO KES. All other clients get all families.

use prometheus::TextEncoder;
use prometheus::proto::MetricFamily;

use super::openmetrics;

/// Exposition format of the metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// Prometheus text format, limited to the families that the MinIO KES client accepts.
    Basic,
    /// Prometheus text format, version 0.0.4.
    Text,
    /// OpenMetrics 1.0.0.
    OpenMetrics,
}

/// The only metric families with labels that the MinIO KES client accepts.
const KNOWN_WITH_LABELS: [&str; 3] = [
    "kes_http_request_error",
    "kes_http_request_failure",
    "kes_http_request_success",
];

impl Format {
    /// Returns the supported format with the highest `q` value in the `Accept` header. On a tie,
    /// the first wins.
    pub fn negotiate(accept: Option<&str>) -> Self {
        let Some(accept) = accept.filter(|accept| !accept.is_empty()) else {
            return Self::Basic;
        };

        let mut best_format = Self::Text;
        let mut best_quality = 0.0;
        for range in accept.split(',') {
            if let Some((format, quality)) = parse_range(range)
                && quality > best_quality
            {
                best_format = format;
                best_quality = quality;
            }
        }
        best_format
    }

    /// Returns the `Content-Type` of the format.
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Basic | Self::Text => {
                "text/plain; version=0.0.4; charset=utf-8; escaping=underscores"
            }
            Self::OpenMetrics => {
                "application/openmetrics-text; version=1.0.0; charset=utf-8; escaping=underscores"
            }
        }
    }
}

/// All metrics of a node at one point in time, sorted by name.
pub struct MetricsSnapshot(Vec<MetricFamily>);

impl MetricsSnapshot {
    pub(super) fn new(mut families: Vec<MetricFamily>) -> Self {
        families.sort_by(|first, second| first.name().cmp(second.name()));
        Self(families)
    }

    pub(super) fn families(&self) -> &[MetricFamily] {
        &self.0
    }

    /// Encodes the metrics in `format`.
    ///
    /// # Errors
    ///
    /// If a metric cannot be encoded.
    pub fn render(mut self, format: Format) -> Result<String, prometheus::Error> {
        match format {
            Format::Basic => {
                self.0.retain(is_basic);
                TextEncoder::new().encode_to_string(&self.0)
            }
            Format::Text => TextEncoder::new().encode_to_string(&self.0),
            Format::OpenMetrics => Ok(openmetrics::encode(&self.0)),
        }
    }
}

/// Parses a media range into a format and its `q` value. Returns `None` unless the range names a
/// format exactly.
fn parse_range(range: &str) -> Option<(Format, f64)> {
    let mut parts = range.split(';').map(str::trim);
    let media = parts.next()?;

    let mut version = None;
    let mut quality = 1.0;
    for part in parts {
        let Some((name, value)) = part.split_once('=') else {
            continue;
        };
        let value = value.trim().trim_matches('"');
        match name.trim() {
            name if name.eq_ignore_ascii_case("version") => version = Some(value),
            name if name.eq_ignore_ascii_case("q") => quality = value.parse().ok()?,
            _ => {}
        }
    }

    let format = match version {
        None | Some("1.0.0") if media.eq_ignore_ascii_case("application/openmetrics-text") => {
            Format::OpenMetrics
        }
        Some("0.0.4") if media.eq_ignore_ascii_case("text/plain") => Format::Text,
        _ => return None,
    };
    Some((format, quality))
}

fn is_basic(family: &MetricFamily) -> bool {
    let has_labels = |metric: &prometheus::proto::Metric| !metric.get_label().is_empty();
    KNOWN_WITH_LABELS.contains(&family.name()) || !family.get_metric().iter().any(has_labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_accept_header_selects_the_format() {
        for (accept, format) in [
            // The MinIO KES client.
            (None, Format::Basic),
            (Some("*/*"), Format::Text),
            (Some(""), Format::Basic),
            (Some("text/plain"), Format::Text),
            (Some("application/json, text/html"), Format::Text),
            // Prometheus 2.42.
            (
                Some(
                    "application/openmetrics-text;version=1.0.0,\
                     application/openmetrics-text;version=0.0.1;q=0.75,\
                     text/plain;version=0.0.4;q=0.5,*/*;q=0.1",
                ),
                Format::OpenMetrics,
            ),
            // Prometheus 3, which prefers protobuf if native histograms are enabled.
            (
                Some(
                    "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;\
                     encoding=delimited;q=0.7,application/openmetrics-text;version=1.0.0;\
                     escaping=allow-utf-8;q=0.6,text/plain;version=0.0.4;q=0.3,*/*;q=0.2",
                ),
                Format::OpenMetrics,
            ),
            (Some("text/plain; version=0.0.4"), Format::Text),
            (Some("text/plain;version=1.0.0"), Format::Text),
            (Some("Application/OpenMetrics-Text"), Format::OpenMetrics),
            (
                Some("application/openmetrics-text; version=\"1.0.0\""),
                Format::OpenMetrics,
            ),
            (
                Some("application/openmetrics-text;version=0.0.1"),
                Format::Text,
            ),
            (
                Some("application/openmetrics-text;q=0.2,text/plain;version=0.0.4;q=0.3"),
                Format::Text,
            ),
            (
                Some("text/plain;version=0.0.4,application/openmetrics-text"),
                Format::Text,
            ),
            (Some("application/openmetrics-text;q=0"), Format::Text),
            (Some("application/openmetrics-text;q=x"), Format::Text),
            (Some("application/openmetrics-text;q=NaN"), Format::Text),
            (Some(";;,=;q=,,;"), Format::Text),
        ] {
            assert_eq!(Format::negotiate(accept), format, "{accept:?}");
        }
    }
}
