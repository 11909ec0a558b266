//! Builds metric families at scrape time, in the data model of the `prometheus` crate.

use prometheus::proto::{
    Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType,
};

use super::histogram::HistogramView;

/// Label names and values of a sample.
pub(crate) type Labels<'a> = &'a [(&'static str, &'a str)];

/// Builder of metric families. A family without samples is omitted, because clients may reject it.
#[derive(Default)]
pub(crate) struct MetricFamilyBuilder(Vec<MetricFamily>);

impl MetricFamilyBuilder {
    /// Adds a gauge without labels.
    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.gauges(name, help, |family| family.add(&[], value));
    }

    /// Adds a counter without labels.
    pub(crate) fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.counters(name, help, |family| family.add(&[], value as f64));
    }

    /// Adds a histogram without labels.
    pub(crate) fn histogram(&mut self, name: &str, help: &str, value: &HistogramView) {
        self.histograms(name, help, |family| family.add_histogram(&[], value));
    }

    /// Adds a family of gauges.
    pub(crate) fn gauges(&mut self, name: &str, help: &str, fill: impl FnOnce(&mut Family)) {
        self.family(MetricType::GAUGE, name, help, fill);
    }

    /// Adds a family of counters. The name of a new one should end in `_total`.
    pub(crate) fn counters(&mut self, name: &str, help: &str, fill: impl FnOnce(&mut Family)) {
        self.family(MetricType::COUNTER, name, help, fill);
    }

    /// Adds a family of histograms.
    pub(crate) fn histograms(&mut self, name: &str, help: &str, fill: impl FnOnce(&mut Family)) {
        self.family(MetricType::HISTOGRAM, name, help, fill);
    }

    /// Returns the families.
    pub(crate) fn into_inner(self) -> Vec<MetricFamily> {
        self.0
    }

    fn family(&mut self, kind: MetricType, name: &str, help: &str, fill: impl FnOnce(&mut Family)) {
        let mut family = Family {
            kind,
            metrics: Vec::new(),
        };
        fill(&mut family);
        if family.metrics.is_empty() {
            return;
        }

        let mut metric_family = MetricFamily::default();
        metric_family.set_name(name.to_owned());
        metric_family.set_help(help.to_owned());
        metric_family.set_field_type(kind);
        metric_family.set_metric(family.metrics);
        self.0.push(metric_family);
    }
}

/// Builder of one metric family.
pub(crate) struct Family {
    kind: MetricType,
    metrics: Vec<Metric>,
}

impl Family {
    /// Adds a counter or gauge sample.
    pub(crate) fn add(&mut self, labels: Labels<'_>, value: f64) {
        let mut metric = metric_with_labels(labels);
        if self.kind == MetricType::COUNTER {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
        }
        self.metrics.push(metric);
    }

    /// Adds a histogram.
    pub(crate) fn add_histogram(&mut self, labels: Labels<'_>, view: &HistogramView) {
        self.add_buckets(labels, view, view.cumulative());
    }

    /// Adds a histogram with only the given `buckets`.
    pub(super) fn add_buckets(
        &mut self,
        labels: Labels<'_>,
        view: &HistogramView,
        buckets: impl Iterator<Item = (f64, u64)>,
    ) {
        let buckets = buckets.map(|(bound, count)| {
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(bound);
            bucket.set_cumulative_count(count);
            bucket
        });

        let mut histogram = Histogram::default();
        histogram.set_bucket(buckets.collect());
        histogram.set_sample_sum(view.sum());
        histogram.set_sample_count(view.count());

        let mut metric = metric_with_labels(labels);
        metric.set_histogram(histogram);
        self.metrics.push(metric);
    }
}

fn metric_with_labels(labels: Labels<'_>) -> Metric {
    let pairs = labels.iter().map(|(name, value)| {
        let mut pair = LabelPair::default();
        pair.set_name((*name).to_owned());
        pair.set_value((*value).to_owned());
        pair
    });
    Metric::from_label(pairs.collect())
}
