//! Creates the predefined keys of a cluster in the background, and reports those keys as pending
//! until they exist.
//!
//! A node can't wait for its predefined keys at startup, because the other nodes may be waiting for
//! this node.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::tasks::task;
use keswick_keystore::{KeyStore, StoreError};

use super::handle::{KeystoreHandle, SHORT_NAME};
use super::predefined_keys::{KeyCreationSettings, ensure_keys, parse_key_names};

/// Interval between attempts to create the predefined keys.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The requested key is listed in the configuration, but this node has not been able to create it
/// yet.
#[derive(Debug, thiserror::Error)]
#[error("this predefined key is not created yet; try again")]
pub struct KeyIsPending;

impl From<KeyIsPending> for StoreError {
    fn from(pending: KeyIsPending) -> Self {
        Self::Unavailable {
            store: SHORT_NAME,
            source: pending.into(),
        }
    }
}

impl KeystoreHandle {
    /// Spawns a task that creates any of the named keys that don't exist in `store` yet. The task
    /// retries until it succeeds or `store` is dropped.
    ///
    /// In the meantime, reading one of the missing keys fails with [`KeyIsPending`], because
    /// clients treat "not found" as final.
    pub fn create_keys_when_possible(
        &self,
        store: &Arc<dyn KeyStore>,
        names: Vec<String>,
        settings: KeyCreationSettings,
    ) {
        let store = Arc::downgrade(store);
        // The task owns the names, so they stop being pending as soon as it ends.
        let names = Arc::new(names);
        self.shared.pending_keys.publish(Arc::downgrade(&names));

        drop(task::spawn(async move {
            let mut last_message = String::new();
            while let Some(store) = store.upgrade()
                && let Err(error) = ensure_keys(&*store, &parse_key_names(&names), &settings).await
            {
                // Don't keep the keystore alive while waiting.
                drop(store);

                let text = error.to_string();
                if text != last_message {
                    tracing::warn!("{text}; will retry");
                    last_message = text;
                }

                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }));
    }

    /// Returns whether `name` is a predefined key whose creation has not finished.
    pub(super) fn is_pending(&self, name: KeyName<'_>) -> bool {
        let names = self.shared.pending_keys.load().upgrade();
        names.is_some_and(|names| names.iter().any(|pending| pending == name.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use keswick_keystore::testing::fault_store::FaultStore;
    use tokio::runtime::Handle;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_predefined_key_is_not_reported_as_absent_before_it_is_created() {
        let faults = FaultStore::new();
        let store = Arc::clone(&faults) as Arc<dyn KeyStore>;
        let gateway = KeystoreHandle::new(Arc::clone(&store), Handle::current());
        let name = |name| KeyName::parse(name).expect("a name");
        let read = async |key| gateway.get_from(gateway.current(), name(key), 1).await;
        faults.set_failing(true);
        let (names, settings) = (vec!["listed".to_owned()], KeyCreationSettings::default());
        gateway.create_keys_when_possible(&store, names, settings);
        tokio::time::sleep(RETRY_INTERVAL / 2).await;
        faults.set_failing(false);
        assert!(matches!(
            read("listed").await,
            Err(StoreError::Unavailable { source, .. }) if source.is::<KeyIsPending>()
        ));
        assert!(matches!(read("other").await, Err(StoreError::NotFound)));

        tokio::time::sleep(RETRY_INTERVAL).await;
        assert!(read("listed").await.is_ok());
        faults.delete(name("listed")).await.expect("deleted");
        assert!(matches!(read("listed").await, Err(StoreError::NotFound)));
    }
}
