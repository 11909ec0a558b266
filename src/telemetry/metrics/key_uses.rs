//! Counts uses per key name. Disabled by default, because key names may reveal more than readers of
//! metrics should know.
//!
//! Hot path: one comparison if disabled, and a lookup in a lock-free map if enabled.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use papaya::HashMap;

use super::prometheus_model::MetricFamilyBuilder;

/// Label for all keys that don't get their own counter because the limit is reached. It is not a
/// valid key name.
const OTHER_KEYS_LABEL: &str = "<other>";

/// Use counters by key name.
pub(super) struct KeyUseCounters {
    /// Maximum number of names that are counted individually.
    max: AtomicUsize,
    uses: HashMap<Box<str>, AtomicU64>,
    /// Number of slots in `uses` that are occupied or reserved.
    used_slots: AtomicUsize,
    other_uses: AtomicU64,
}

impl KeyUseCounters {
    pub(super) fn new() -> Self {
        Self {
            max: AtomicUsize::new(0),
            uses: HashMap::new(),
            used_slots: AtomicUsize::new(0),
            other_uses: AtomicU64::new(0),
        }
    }

    /// Sets how many keys get their own counter. Existing counters are kept, but 0 disables all
    /// counting.
    pub(super) fn set_max(&self, max: usize) {
        self.max.store(max, Ordering::Relaxed);
    }

    /// Counts a use of the key `name`. The key must exist, so that clients can't fill the slots
    /// with invented names.
    pub(super) fn count_use(&self, name: &str) {
        let max = self.max.load(Ordering::Relaxed);
        if max == 0 {
            return;
        }

        let uses = self.uses.pin();
        if let Some(count) = uses.get(name) {
            count.fetch_add(1, Ordering::Relaxed);
            return;
        }

        let reservation =
            self.used_slots
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |used_slots| {
                    (used_slots < max).then_some(used_slots + 1)
                });
        if reservation.is_err() {
            self.other_uses.fetch_add(1, Ordering::Relaxed);
            return;
        }

        if let Err(occupied) = uses.try_insert(name.into(), AtomicU64::new(1)) {
            // Another thread inserted the name first.
            occupied.current.fetch_add(1, Ordering::Relaxed);
            self.used_slots.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub(super) fn add_to(&self, families: &mut MetricFamilyBuilder) {
        if self.max.load(Ordering::Relaxed) == 0 {
            return;
        }

        let uses = self.uses.pin();
        let mut counts: Vec<(&str, u64)> = uses
            .iter()
            .map(|(name, count)| (&**name, count.load(Ordering::Relaxed)))
            .collect();
        counts.sort_unstable();
        let other_uses = self.other_uses.load(Ordering::Relaxed);

        families.counters(
            "kes_key_uses_total",
            "Number of times a key was used to encrypt, decrypt, generate or compute.",
            |family| {
                for (name, count) in counts {
                    family.add(&[("key", name)], count as f64);
                }
                family.add(&[("key", OTHER_KEYS_LABEL)], other_uses as f64);
            },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_bounded_and_no_use_is_lost() {
        let uses = KeyUseCounters::new();
        uses.count_use("before");
        uses.set_max(10);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                let uses = &uses;
                scope.spawn(move || {
                    (0..1000).for_each(|number| uses.count_use(&format!("key-{}", number % 50)));
                });
            }
        });
        let mut families = MetricFamilyBuilder::default();
        uses.add_to(&mut families);
        let families = families.into_inner();
        let metrics = families[0].get_metric();
        assert_eq!(metrics.len(), 11);
        let total: f64 = metrics
            .iter()
            .map(|metric| metric.get_counter().get_value())
            .sum();
        assert_eq!(total, 4000.0);
        let last = metrics[10].get_label();
        assert_eq!((last[0].name(), last[0].value()), ("key", OTHER_KEYS_LABEL));
    }

    #[test]
    fn key_uses_are_not_exported_by_default() {
        let uses = KeyUseCounters::new();
        uses.count_use("secret-project");
        let mut families = MetricFamilyBuilder::default();
        uses.add_to(&mut families);
        assert!(families.into_inner().is_empty());
    }
}
