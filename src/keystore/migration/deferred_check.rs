//! Postpones the check of the [migration markers](crate::migration::markers) until the first
//! request, for a keystore that has denied access at startup.
//!
//! If reading the markers is denied, the credentials are either not working yet or limited to
//! certain keys. Only a client's request for such a key tells the two cases apart: if that key is
//! readable, the credentials work, and the markers will never be readable. The check then counts as
//! passed, with a warning.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_http_client::CircuitView;
use tokio::sync::OnceCell;

use super::markers::{KeystoreUnusable, prepare_for_serving, prepare_for_serving_with};
use crate::command::{ChangeOutcome, KeyCommand};
use crate::fs::AsyncDirectory;
use crate::{
    Extension, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError, StoreFuture,
};

/// Checks that a migration has not marked `store` as incomplete or moved, and returns the keystore
/// to serve. If `store` denies access, the returned keystore makes the check later.
///
/// `allows_missing_keys` is the operator's override: it accepts a marked keystore, although that
/// may lack keys. An accepted keystore is the one in use from now on, so its migration markers are
/// deleted.
///
/// # Errors
///
/// [`KeystoreUnusable`] if `store` is marked or fails.
pub async fn checked_for_use(
    store: Arc<dyn KeyStore>,
    allows_missing_keys: bool,
) -> Result<Arc<dyn KeyStore>, KeystoreUnusable> {
    match prepare_for_serving(&*store, allows_missing_keys).await {
        Err(error) if error.is_access_denied() => {
            Ok(checked_at_first_use(store, allows_missing_keys))
        }
        result => result.map(|()| store),
    }
}

/// Returns a keystore that reads and changes no key of `store` until the migration markers have
/// been checked.
pub fn checked_at_first_use(
    store: Arc<dyn KeyStore>,
    allows_missing_keys: bool,
) -> Arc<dyn KeyStore> {
    Arc::new(UncheckedKeyStore {
        store,
        allows_missing_keys,
        checked: OnceCell::new(),
    })
}

struct UncheckedKeyStore {
    store: Arc<dyn KeyStore>,
    allows_missing_keys: bool,
    /// Set once a check has passed. After a failed check, the next call checks again.
    checked: OnceCell<()>,
}

impl UncheckedKeyStore {
    /// Checks the migration markers unless a check has passed, and returns the wrapped keystore.
    /// `requested_key` is the key that a client has asked for, if any. If the markers are denied,
    /// reading that key shows whether the credentials work at all.
    async fn check(&self, requested_key: Option<KeyName<'_>>) -> Result<&dyn KeyStore, StoreError> {
        let check =
            || prepare_for_serving_with(&*self.store, self.allows_missing_keys, requested_key);
        match self.checked.get_or_try_init(check).await {
            Ok(()) => Ok(&*self.store),
            Err(KeystoreUnusable::Store(error)) => Err(error),
            Err(unusable) => Err(StoreError::Unavailable {
                store: "keystore",
                source: unusable.into(),
            }),
        }
    }
}

impl KeyStore for UncheckedKeyStore {
    fn describe(&self) -> StoreDescription {
        self.store.describe()
    }

    fn properties(&self) -> KeystoreGuarantees {
        self.store.properties()
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        self.store.files()
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(async {
            match self.check(None).await {
                Err(error) if !error.is_access_denied() => Err(error),
                // Don't report a denial of the migration markers as a failure. Only a client's
                // request for a key can complete the check, so the server must stay ready to
                // receive one.
                _ => self.store.status().await,
            }
        })
    }

    fn circuit(&self) -> Option<CircuitView> {
        self.store.circuit()
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        Box::pin(async move {
            self.check(Some(command.name()))
                .await?
                .change(command)
                .await
        })
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move { self.check(Some(name)).await?.get(name).await })
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move { self.check(Some(name)).await?.get_newest(name).await })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(async move { self.check(None).await?.list(prefix, start, limit).await })
    }

    fn check_listing_is_whole(&self) -> StoreFuture<'_, ()> {
        self.store.check_listing_is_whole()
    }

    fn sample(&self, limit: usize) -> StoreFuture<'_, Vec<String>> {
        Box::pin(async move { self.check(None).await?.sample(limit).await })
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        self.store.close()
    }

    fn extension(&self) -> Extension<'_> {
        Extension::None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migration::mark_incomplete;
    use crate::testing::fault_store::FaultStore;

    fn key() -> (KeyName<'static>, SecretBytes) {
        (
            KeyName::parse("app").expect("a name"),
            SecretBytes::new(b"value".to_vec()),
        )
    }

    #[tokio::test]
    async fn a_marker_that_was_denied_at_the_start_still_takes_effect() {
        let (store, (name, value)) = (FaultStore::new(), key());
        mark_incomplete(&*store, &*store).await.expect("marked");
        // Deny all reads.
        store.reject_reads(Some(("", 403)));
        let checked_store = checked_for_use(store.clone(), /* allows_missing_keys */ false)
            .await
            .expect("started");
        assert!(checked_store.create(name, value.clone()).await.is_err());
        store.reject_reads(None);
        for result in [
            checked_store.get(name).await.map(drop),
            checked_store.create(name, value).await,
            checked_store.status().await.map(drop),
        ] {
            let error = result.expect_err("incomplete");
            assert!(
                error.is_transient() && error.to_string().contains("is incomplete"),
                "{error}"
            );
        }
    }

    #[tokio::test]
    async fn credentials_that_are_limited_to_named_keys_work() {
        let (store, (name, value)) = (FaultStore::new(), key());
        // Deny the names that contain a hyphen, which the migration markers do and the key doesn't.
        store.reject_reads(Some(("-", 403)));
        assert!(
            store
                .get(KeyName::MOVED)
                .await
                .is_err_and(|error| error.is_access_denied())
        );
        let checked_store = checked_for_use(store, /* allows_missing_keys */ false)
            .await
            .expect("started");
        checked_store.status().await.expect("ready");
        assert!(matches!(
            checked_store.get(name).await,
            Err(StoreError::NotFound)
        ));
        checked_store.create(name, value).await.expect("created");
    }
}
