//! Histograms whose buckets are atomic counters.
//!
//! Hot path: an observation is a search through a few bounds and two atomic additions.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Ascending upper bounds of the buckets, and the divisor that converts them to the exported unit.
#[derive(Debug)]
pub struct Bounds {
    values: &'static [u64],
    divisor: f64,
}

const MICROSECOND: u64 = 1000;
const MILLISECOND: u64 = 1000 * MICROSECOND;
const SECOND: u64 = 1000 * MILLISECOND;

/// Latency buckets from 10 µs to 10 s, exported in seconds. They are a superset of the MinIO KES
/// `kes_http_response_time` buckets, so one observation feeds both histograms.
pub static LATENCY: Bounds = Bounds {
    values: &[
        10 * MICROSECOND,
        25 * MICROSECOND,
        50 * MICROSECOND,
        100 * MICROSECOND,
        250 * MICROSECOND,
        500 * MICROSECOND,
        MILLISECOND,
        2_500 * MICROSECOND,
        5 * MILLISECOND,
        10 * MILLISECOND,
        25 * MILLISECOND,
        50 * MILLISECOND,
        100 * MILLISECOND,
        250 * MILLISECOND,
        500 * MILLISECOND,
        SECOND,
        1_500 * MILLISECOND,
        2_500 * MILLISECOND,
        3 * SECOND,
        5 * SECOND,
        10 * SECOND,
    ],
    divisor: 1e9,
};

/// Bounds for writes to the audit log, from 0.1 ms (a write to the page cache) to 5 s.
pub(crate) static AUDIT_WRITE_TIME: Bounds = Bounds {
    values: &[
        100 * MICROSECOND,
        MILLISECOND,
        10 * MILLISECOND,
        100 * MILLISECOND,
        SECOND,
        5 * SECOND,
    ],
    divisor: 1e9,
};

/// Bounds for batch sizes.
pub static COUNT: Bounds = Bounds {
    values: &[1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024],
    divisor: 1.0,
};

/// A histogram that many threads can update concurrently.
#[derive(Debug)]
pub struct Histogram {
    bounds: &'static Bounds,
    /// One bucket per bound, plus one for larger values.
    buckets: Box<[AtomicU64]>,
    sum: AtomicU64,
}

impl Histogram {
    /// Creates an empty histogram.
    pub fn new(bounds: &'static Bounds) -> Self {
        let buckets = 0..=bounds.values.len();
        Self {
            bounds,
            buckets: buckets.map(|_| AtomicU64::new(0)).collect(),
            sum: AtomicU64::new(0),
        }
    }

    /// Records a value, in the unit of the bounds.
    pub fn observe(&self, value: u64) {
        let index = self
            .bounds
            .values
            .iter()
            .take_while(|bound| value > **bound)
            .count();
        // There is one more bucket than there are bounds.
        if let Some(bucket) = self.buckets.get(index) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    /// Records a duration. Only for histograms whose bounds are times.
    pub fn observe_time(&self, time: Duration) {
        self.observe(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Returns a copy of the histogram. A concurrent observation may be missing from the buckets or
    /// from the sum.
    pub fn view(&self) -> HistogramView {
        let count = |bucket: &AtomicU64| bucket.load(Ordering::Relaxed);
        HistogramView {
            bounds: self.bounds,
            counts: self.buckets.iter().map(count).collect(),
            sum: self.sum.load(Ordering::Relaxed),
        }
    }
}

/// A copy of a histogram at one point in time.
#[derive(Clone, Debug)]
pub struct HistogramView {
    bounds: &'static Bounds,
    counts: Vec<u64>,
    sum: u64,
}

impl PartialEq for HistogramView {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.bounds, other.bounds)
            && self.counts == other.counts
            && self.sum == other.sum
    }
}

impl HistogramView {
    /// Returns an empty histogram.
    pub fn empty(bounds: &'static Bounds) -> Self {
        Histogram::new(bounds).view()
    }

    /// Returns the number of observations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the sum of the observations, in the exported unit.
    pub fn sum(&self) -> f64 {
        self.sum as f64 / self.bounds.divisor
    }

    /// Returns the upper bound of each bucket, in the exported unit, with its cumulative count.
    pub(crate) fn cumulative(&self) -> impl Iterator<Item = (f64, u64)> {
        let mut total = 0;
        self.bounds
            .values
            .iter()
            .zip(&self.counts)
            .map(move |(bound, count)| {
                total += count;
                (*bound as f64 / self.bounds.divisor, total)
            })
    }

    /// Adds the observations of `other`, which must have the same bounds.
    pub fn add(&mut self, other: &Self) {
        for (own, other) in self.counts.iter_mut().zip(&other.counts) {
            *own += other;
        }
        self.sum = self.sum.wrapping_add(other.sum);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_fall_into_the_first_bucket_that_holds_them() {
        let histogram = Histogram::new(&LATENCY);
        for time in [
            Duration::ZERO,
            Duration::from_micros(10),
            Duration::from_nanos(10_001),
            Duration::from_secs(10),
            Duration::from_secs(11),
        ] {
            histogram.observe_time(time);
        }
        let view = histogram.view();
        let cumulative: Vec<_> = view.cumulative().collect();
        assert_eq!(cumulative[..2], [(1e-5, 2), (2.5e-5, 3)]);
        assert_eq!(cumulative[cumulative.len() - 2..], [(5.0, 3), (10.0, 4)]);
        assert_eq!(view.count(), 5);
        assert!((view.sum() - 21.000_020_001).abs() < 1e-9, "{}", view.sum());
    }

    #[test]
    fn latency_bounds_are_dense_and_include_those_of_minio_kes() {
        let exported_bounds: Vec<f64> = HistogramView::empty(&LATENCY)
            .cumulative()
            .map(|(bound, _)| bound)
            .collect();
        assert!(
            exported_bounds.windows(2).all(|pair| pair[0] < pair[1]),
            "{exported_bounds:?}"
        );
        assert!(
            exported_bounds
                .windows(2)
                .all(|pair| pair[1] / pair[0] < 2.6),
            "{exported_bounds:?}"
        );
        assert_eq!(
            (
                exported_bounds[0],
                exported_bounds[exported_bounds.len() - 1]
            ),
            (1e-5, 10.0)
        );
        for bound in super::super::RESPONSE_TIME_BUCKETS {
            assert!(exported_bounds.contains(&bound), "{bound}");
        }
    }

    #[test]
    fn no_value_is_lost() {
        let histogram = Histogram::new(&COUNT);
        std::thread::scope(|scope| {
            for value in 0..8 {
                let histogram = &histogram;
                scope.spawn(move || (0..1000).for_each(|_| histogram.observe(value)));
            }
        });
        let mut view = histogram.view();
        assert_eq!((view.count(), view.sum()), (8000, 28_000.0));
        view.add(&histogram.view());
        assert_eq!((view.count(), view.sum()), (16_000, 56_000.0));
        assert_eq!(view.cumulative().nth(1), Some((2.0, 6000)));
    }
}
