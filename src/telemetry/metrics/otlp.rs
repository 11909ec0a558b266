//! Converts metrics to OTLP messages, with the same names, labels and values as in the Prometheus
//! format.
//!
//! Format: <https://opentelemetry.io/docs/specs/otel/metrics/data-model/>.

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint,
    ResourceMetrics, ScopeMetrics, Sum,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use prometheus::proto::{self, MetricFamily, MetricType};

use super::MetricsSnapshot;

/// Start time and collection time for the counters, in nanoseconds since the Unix epoch.
#[derive(Clone, Copy)]
pub(super) struct TimeRange {
    pub(super) start: u64,
    pub(super) end: u64,
}

/// Builds the export request for `snapshot`. `resource` holds the attributes of this process.
pub(super) fn export_request(
    snapshot: &MetricsSnapshot,
    resource: &[(String, String)],
    time_range: TimeRange,
) -> ExportMetricsServiceRequest {
    let attributes = resource.iter().map(|(key, value)| attribute(key, value));
    let metrics = snapshot.families().iter();

    ExportMetricsServiceRequest {
        resource_metrics: vec![ResourceMetrics {
            resource: Some(Resource {
                attributes: attributes.collect(),
                ..Resource::default()
            }),
            scope_metrics: vec![ScopeMetrics {
                scope: Some(InstrumentationScope {
                    name: "keswick".to_owned(),
                    ..InstrumentationScope::default()
                }),
                metrics: metrics
                    .filter_map(|family| convert_family(family, time_range))
                    .collect(),
                schema_url: String::new(),
            }],
            schema_url: String::new(),
        }],
    }
}

/// Converts a metric family. Returns `None` for summaries and untyped metrics, which this node
/// doesn't have.
fn convert_family(family: &MetricFamily, time_range: TimeRange) -> Option<Metric> {
    let metrics = family.get_metric().iter();
    let temporality = AggregationTemporality::Cumulative.into();
    let data = match family.get_field_type() {
        MetricType::COUNTER => Data::Sum(Sum {
            data_points: metrics
                .map(|metric| number_point(metric, metric.get_counter().get_value(), time_range))
                .collect(),
            aggregation_temporality: temporality,
            is_monotonic: true,
        }),
        MetricType::GAUGE => Data::Gauge(Gauge {
            data_points: metrics
                // A gauge has no start time.
                .map(|metric| {
                    number_point(
                        metric,
                        metric.get_gauge().get_value(),
                        TimeRange {
                            start: 0,
                            ..time_range
                        },
                    )
                })
                .collect(),
        }),
        MetricType::HISTOGRAM => Data::Histogram(Histogram {
            data_points: metrics
                .map(|metric| histogram_point(metric, time_range))
                .collect(),
            aggregation_temporality: temporality,
        }),
        MetricType::SUMMARY | MetricType::UNTYPED => return None,
    };

    Some(Metric {
        name: family.name().to_owned(),
        description: family.help().to_owned(),
        data: Some(data),
        ..Metric::default()
    })
}

fn number_point(metric: &proto::Metric, value: f64, time_range: TimeRange) -> NumberDataPoint {
    NumberDataPoint {
        attributes: labels(metric),
        start_time_unix_nano: time_range.start,
        time_unix_nano: time_range.end,
        value: Some(number_data_point::Value::AsDouble(value)),
        ..NumberDataPoint::default()
    }
}

/// Converts a histogram. OTLP bucket counts are not cumulative, and include one for values above
/// the last bound.
fn histogram_point(metric: &proto::Metric, time_range: TimeRange) -> HistogramDataPoint {
    let histogram = metric.get_histogram();
    let count = histogram.get_sample_count();
    let finite = histogram
        .get_bucket()
        .iter()
        .filter(|bucket| bucket.upper_bound().is_finite());

    let mut bounds = Vec::new();
    let mut counts = Vec::new();
    let mut previous_total = 0;
    for bucket in finite {
        bounds.push(bucket.upper_bound());
        counts.push(bucket.cumulative_count().saturating_sub(previous_total));
        previous_total = bucket.cumulative_count();
    }
    counts.push(count.saturating_sub(previous_total));

    HistogramDataPoint {
        attributes: labels(metric),
        start_time_unix_nano: time_range.start,
        time_unix_nano: time_range.end,
        count,
        sum: Some(histogram.get_sample_sum()),
        bucket_counts: counts,
        explicit_bounds: bounds,
        ..HistogramDataPoint::default()
    }
}

fn labels(metric: &proto::Metric) -> Vec<KeyValue> {
    metric
        .get_label()
        .iter()
        .map(|label| attribute(label.name(), label.value()))
        .collect()
}

fn attribute(key: &str, value: &str) -> KeyValue {
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue {
            value: Some(Value::StringValue(value.to_owned())),
        }),
        ..KeyValue::default()
    }
}
