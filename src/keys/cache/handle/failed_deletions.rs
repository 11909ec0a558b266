//! Checks a cached key after its deletion has failed, because the keystore may have deleted it
//! anyway. The key is not dropped at once, because the cache has the only usable copy during an
//! outage.

use std::collections::HashSet;
use std::time::Duration;

use keswick_base::name::{KeyName, OwnedKeyName};
use keswick_base::tasks::task;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::StoreError;
use parking_lot::MutexGuard;

use super::KeyCache;

/// Interval between two reads of the key.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Number of reads that must find the key. A deletion that has timed out may take effect after the
/// first one.
const CONFIRMATIONS: usize = 3;

impl KeyCache {
    /// Reads the cached key `name` in the background until the keystore has shown whether it
    /// exists, and drops it if not.
    pub(super) fn check_after_failed_deletion(&self, name: KeyName<'_>) {
        if !self.contains(name) {
            return;
        }
        let is_already_checked = !self.checked_names().insert(name.as_str().to_owned());
        if is_already_checked {
            return;
        }

        let cache = self.clone();
        let name = OwnedKeyName::from(name);
        drop(task::spawn_unsupervised_on(
            self.shared.gateway.runtime(),
            async move {
                cache.drop_if_deleted(name.borrowed()).await;
                cache.checked_names().remove(name.as_str());
            },
        ));
    }

    async fn drop_if_deleted(&self, name: KeyName<'_>) {
        let gateway = &self.shared.gateway;
        let mut confirmations = 0;
        while confirmations < CONFIRMATIONS && self.contains(name) {
            match gateway
                .get_from(gateway.current(), name, FIRST_VERSION)
                .await
            {
                Err(StoreError::NotFound | StoreError::Deleted { .. }) => {
                    return self.invalidate(name.as_str());
                }
                Ok(_) => confirmations += 1,
                // A failed read shows nothing about the key.
                Err(_) => {}
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    fn checked_names(&self) -> MutexGuard<'_, HashSet<String>> {
        self.shared.failed_deletions.lock()
    }
}
