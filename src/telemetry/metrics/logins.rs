//! Metrics of logins with a JWT.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::prometheus_model::MetricFamilyBuilder;

/// Number of logins, by configured mount and result.
#[derive(Default)]
pub(super) struct LoginCounters(Mutex<BTreeMap<(String, &'static str), u64>>);

impl LoginCounters {
    pub(super) fn count(&self, mount: &str, result: &'static str) {
        let mut counts = self.0.lock();
        *counts.entry((mount.to_owned(), result)).or_default() += 1;
    }

    /// Adds the metrics of `mounts`, which are given by their name and whether their issuer is
    /// available.
    pub(super) fn add_to(&self, families: &mut MetricFamilyBuilder, mounts: &[(String, bool)]) {
        let counts = self.0.lock();
        families.counters(
            "kes_logins_total",
            "Number of logins with a JWT, by mount and result.",
            |family| {
                for (mount, _) in mounts {
                    for result in ["ok", "rejected", "unavailable"] {
                        let count = counts.get(&(mount.clone(), result)).copied().unwrap_or(0);
                        family.add(&[("mount", mount), ("result", result)], count as f64);
                    }
                }
            },
        );

        families.gauges(
            "kes_login_issuer_up",
            "0 if the last request to the issuer of a login mount failed.",
            |family| {
                for (mount, is_up) in mounts {
                    family.add(&[("mount", mount)], f64::from(u8::from(*is_up)));
                }
            },
        );
    }
}
