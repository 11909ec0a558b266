//! Outcomes and durations of requests, by route.
//!
//! Hot path: a request is counted by the index of its route, without a lookup by name.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::RESPONSE_TIME_BUCKETS;
use super::histogram::{Histogram, HistogramView, LATENCY};
use super::prometheus_model::MetricFamilyBuilder;

/// A route, as it appears in metrics.
#[derive(Clone, Copy, Debug)]
pub struct MeasuredRoute {
    /// Path of the route, without the resource name that a client appends.
    pub path: &'static str,
    /// Whether this route is included in the MinIO KES request metrics.
    pub counted: bool,
}

/// Labels of the classes of status codes. `2xx` stands for every code below 400.
const CLASSES: [&str; 3] = ["2xx", "4xx", "5xx"];

/// Reason why a request was rejected before its handler completed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejection {
    /// There is no such route, or its path is malformed.
    Route,
    /// The route requires another HTTP method.
    Method,
    /// The client has no identity, or the identity that a proxy forwarded is invalid.
    Identity,
    /// No policy allows the request.
    Policy,
    /// A limit on memory, queue length or concurrent calls was reached.
    Overload,
    /// The body did not arrive in time.
    SlowBody,
    /// The request timed out.
    TimedOut,
    /// The node is shutting down or being restored.
    NotServing,
}

/// Label of each rejection. The order is that of the enum, whose value serves as the index.
const REJECTIONS: [(Rejection, &str); 8] = [
    (Rejection::Route, "route"),
    (Rejection::Method, "method"),
    (Rejection::Identity, "identity"),
    (Rejection::Policy, "policy"),
    (Rejection::Overload, "overload"),
    (Rejection::SlowBody, "slow_body"),
    (Rejection::TimedOut, "timed_out"),
    (Rejection::NotServing, "not_serving"),
];

/// Request metrics of a node.
pub(super) struct RequestMetrics {
    routes: Vec<RouteMetrics>,
    rejections: [AtomicU64; REJECTIONS.len()],
}

struct RouteMetrics {
    route: MeasuredRoute,
    /// Latency histograms, one per status class.
    times: [Histogram; CLASSES.len()],
}

impl RequestMetrics {
    pub(super) fn new(routes: impl Iterator<Item = MeasuredRoute>) -> Self {
        let routes = routes.map(|route| RouteMetrics {
            route,
            times: std::array::from_fn(|_| Histogram::new(&LATENCY)),
        });
        Self {
            routes: routes.collect(),
            rejections: std::array::from_fn(|_| AtomicU64::new(0)),
        }
    }

    /// Records a response's status and latency. `route` is the route index.
    pub(super) fn record_response(&self, route: usize, status: u16, time: Duration) {
        // The class is an index into `CLASSES`.
        let class = match status {
            ..400 => 0,
            400..500 => 1,
            500.. => 2,
        };
        if let Some(route) = self.routes.get(route) {
            route.times[class].observe_time(time);
        }
    }

    pub(super) fn count_rejection(&self, rejection: Rejection) {
        self.rejections[rejection as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn add_to(&self, families: &mut MetricFamilyBuilder) {
        // Sum up the routes that MinIO KES counts: into one histogram, and into a total per class.
        let mut all_times = HistogramView::empty(&LATENCY);
        let mut totals = [0; CLASSES.len()];
        for route in self.routes.iter().filter(|route| route.route.counted) {
            for (time, total) in route.times.iter().zip(&mut totals) {
                let view = time.view();
                *total += view.count();
                all_times.add(&view);
            }
        }

        families.histograms(
            "kes_http_response_time",
            "Histogram of request response times spawning from 10ms to 10s.",
            |family| {
                let is_minio_kes_bucket =
                    |(bound, _): &(f64, u64)| RESPONSE_TIME_BUCKETS.contains(bound);
                family.add_buckets(
                    &[],
                    &all_times,
                    all_times.cumulative().filter(is_minio_kes_bucket),
                );
            },
        );
        families.counters(
            "kes_requests_total",
            "Number of requests that were answered, by the class of their status code.",
            |family| {
                for (class, total) in CLASSES.iter().zip(totals) {
                    family.add(&[("code", class)], total as f64);
                }
            },
        );

        families.histograms(
            "kes_request_seconds",
            "Request processing time, excluding network I/O.",
            |family| self.add_times(family),
        );

        families.counters(
            "kes_request_rejections_total",
            "Number of rejected requests, by cause.",
            |family| {
                for ((_, cause), count) in REJECTIONS.iter().zip(&self.rejections) {
                    let count = count.load(Ordering::Relaxed);
                    family.add(&[("cause", cause)], count as f64);
                }
            },
        );
    }

    fn add_times(&self, family: &mut super::prometheus_model::Family) {
        for route in &self.routes {
            for (class, time) in CLASSES.iter().zip(&route.times) {
                let view = time.view();
                if view.count() > 0 {
                    let labels = [("route", route.route.path), ("code", class)];
                    family.add_histogram(&labels, &view);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rejection_table_is_in_enum_order() {
        for (index, (rejection, _)) in REJECTIONS.iter().enumerate() {
            assert_eq!(*rejection as usize, index);
        }
    }
}
