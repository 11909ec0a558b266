//! Encodes metrics as OpenMetrics 1.0.0
//! (<https://github.com/prometheus/OpenMetrics/blob/v1.0.0/specification/OpenMetrics.md>).
//!
//! The name of an OpenMetrics counter must end in `_total`. The counters of MinIO KES lack that
//! suffix, and dashboards query them by name, so they keep their names and get the type `unknown`.

use std::fmt::Write;

use prometheus::proto::{LabelPair, Metric, MetricFamily, MetricType};

/// Units that metric names may end in.
const UNITS: [&str; 2] = ["seconds", "bytes"];

/// Encodes `families`, which must be sorted.
pub(super) fn encode(families: &[MetricFamily]) -> String {
    let mut text = String::new();
    for family in families {
        // Writing to a `String` cannot fail.
        let _ = write_family(&mut text, family);
    }
    text.push_str("# EOF\n");
    text
}

fn write_family(text: &mut String, family: &MetricFamily) -> std::fmt::Result {
    let name = family.name();
    let (family_name, kind) = match family.get_field_type() {
        MetricType::COUNTER => match name.strip_suffix("_total") {
            Some(family_name) => (family_name, "counter"),
            None => (name, "unknown"),
        },
        MetricType::GAUGE => (name, "gauge"),
        MetricType::HISTOGRAM => (name, "histogram"),
        MetricType::SUMMARY | MetricType::UNTYPED => return Ok(()),
    };

    writeln!(text, "# TYPE {family_name} {kind}")?;
    let unit = family_name.rsplit('_').next().unwrap_or_default();
    if UNITS.contains(&unit) {
        writeln!(text, "# UNIT {family_name} {unit}")?;
    }
    write!(text, "# HELP {family_name} ")?;
    write_escaped(text, family.help());
    text.push('\n');

    for metric in family.get_metric() {
        match family.get_field_type() {
            MetricType::COUNTER => {
                write_sample(text, name, metric, None, metric.get_counter().get_value())?;
            }
            MetricType::HISTOGRAM => write_histogram(text, name, metric)?,
            _ => write_sample(text, name, metric, None, metric.get_gauge().get_value())?,
        }
    }

    Ok(())
}

fn write_histogram(text: &mut String, name: &str, metric: &Metric) -> std::fmt::Result {
    let histogram = metric.get_histogram();
    let bucket_name = format!("{name}_bucket");
    for bucket in histogram.get_bucket() {
        let bound = format_bound(bucket.upper_bound());
        let count = bucket.cumulative_count() as f64;
        write_sample(text, &bucket_name, metric, Some(&bound), count)?;
    }

    let count = histogram.get_sample_count() as f64;
    write_sample(text, &bucket_name, metric, Some("+Inf"), count)?;
    write_sample(text, &format!("{name}_count"), metric, None, count)?;
    let sum = histogram.get_sample_sum();
    write_sample(text, &format!("{name}_sum"), metric, None, sum)
}

/// Writes the line `name{label="value",…} value`. The `bound` of a histogram bucket becomes the
/// label `le`.
fn write_sample(
    text: &mut String,
    name: &str,
    metric: &Metric,
    bound: Option<&str>,
    value: f64,
) -> std::fmt::Result {
    text.push_str(name);

    let labels = metric
        .get_label()
        .iter()
        .map(|label: &LabelPair| (label.name(), label.value()));
    let mut separator = '{';
    for (label, value) in labels.chain(bound.map(|bound| ("le", bound))) {
        text.push(separator);
        write!(text, "{label}=\"")?;
        write_escaped(text, value);
        text.push('"');
        separator = ',';
    }
    let has_labels = !metric.get_label().is_empty() || bound.is_some();
    if has_labels {
        text.push('}');
    }

    writeln!(text, " {value}")
}

fn write_escaped(text: &mut String, value: &str) {
    for character in value.chars() {
        match character {
            '\\' => text.push_str("\\\\"),
            '"' => text.push_str("\\\""),
            '\n' => text.push_str("\\n"),
            other => text.push(other),
        }
    }
}

/// Formats a bucket bound in canonical OpenMetrics form. Values below 1e-4 use an exponent with at
/// least two digits, and all others use a decimal point.
fn format_bound(bound: f64) -> String {
    if bound > 0.0 && bound < 1e-4 {
        let text = format!("{bound:e}");
        return match text.split_once("e-") {
            Some((mantissa, exponent)) => format!("{mantissa}e-{exponent:0>2}"),
            None => text,
        };
    }
    format!("{bound:?}")
}

#[cfg(test)]
mod tests;
