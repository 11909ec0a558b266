//! Reports that a cluster is close to its maximum number of keys, or has reached it.

use keswick_base::limits::{CLUSTER_KEYS_MAX, MANY_CLUSTER_KEYS};
use keswick_keystore::StoreError;

/// Returns a warning if a cluster with this number of keys is close to its limit.
pub(crate) fn key_limit_warning(keys: usize) -> Option<String> {
    (keys >= MANY_CLUSTER_KEYS)
        .then(|| format!("the cluster has {keys} keys, and can have at most {CLUSTER_KEYS_MAX}"))
}

/// Returns the error for a key that can't be created because the cluster has the maximum number of
/// keys.
pub(crate) fn key_limit_error() -> StoreError {
    StoreError::LimitReached(format!(
        "the cluster has reached its limit of {CLUSTER_KEYS_MAX} keys; delete keys that are no \
         longer needed"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_and_the_alert_begin_at_80_percent() {
        assert_eq!(key_limit_warning(799_999), None);
        assert!(
            key_limit_warning(800_000).is_some_and(|warning| warning.contains("at most 1000000"))
        );
        let rules = include_str!("../../../scripts/prometheus/alerts.yml");
        assert!(rules.contains(&format!(
            "kes_cluster_keys{{job=\"kes\"}} >= {MANY_CLUSTER_KEYS}\n"
        )));
    }
}
