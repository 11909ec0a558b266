//! Compares the keys of two keystores by their values. Reloads and all kinds of migrations use this
//! module.
//!
//! Keys are always read from the primary server, because a replica may still have a key that was
//! deleted.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use keswick_base::limits::{KEY_COPY_CONCURRENCY, STORE_CALL_TIMEOUT};
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use tokio::time::timeout;

use crate::quota::QuotaWaiter;
use crate::{KeyStore, StoreError};

/// How the entries with one name compare in an old and a new keystore.
pub enum KeyComparison {
    /// Neither keystore has the key.
    Absent,
    /// Both keystores have the same value.
    Same,
    /// The new keystore has another value than the old one, or a value that can't be decrypted.
    Differs,
    /// Only the old keystore has the key, with this value.
    OnlyInOld(SecretBytes),
    /// Only the new keystore has the key, with this value.
    OnlyInNew(SecretBytes),
    /// The entry in the old keystore can't be decrypted, for this reason.
    OldUndecryptable(StoreError),
}

impl KeyComparison {
    /// Compares the results of reading one name from both keystores.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if a keystore has failed.
    pub fn of(
        old: Result<SecretBytes, StoreError>,
        new: Result<SecretBytes, StoreError>,
    ) -> Result<Self, StoreError> {
        Ok(match (value_if_present(old), value_if_present(new)) {
            (Err(error @ StoreError::NotAuthentic { .. }), _) => Self::OldUndecryptable(error),
            (Ok(_), Err(StoreError::NotAuthentic { .. })) => Self::Differs,
            (Err(error), _) | (_, Err(error)) => return Err(error),
            (Ok(None), Ok(None)) => Self::Absent,
            (Ok(Some(old)), Ok(Some(new))) if old == new => Self::Same,
            (Ok(Some(_)), Ok(Some(_))) => Self::Differs,
            (Ok(Some(old)), Ok(None)) => Self::OnlyInOld(old),
            (Ok(None), Ok(Some(new))) => Self::OnlyInNew(new),
        })
    }

    /// Reads the key `name` from both keystores, and compares the values.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if a keystore fails.
    pub async fn read(
        old: &dyn KeyStore,
        new: &dyn KeyStore,
        name: KeyName<'_>,
    ) -> Result<Self, StoreError> {
        let (old, new) = tokio::join!(old.get_newest(name), new.get_newest(name));
        Self::of(old, new)
    }

    /// Returns whether clients would notice a switch from one keystore to the other.
    pub fn is_difference(&self) -> bool {
        !matches!(self, Self::Absent | Self::Same)
    }
}

fn value_if_present(
    read: Result<SecretBytes, StoreError>,
) -> Result<Option<SecretBytes>, StoreError> {
    match read {
        Err(StoreError::NotFound | StoreError::Deleted { .. }) => Ok(None),
        read => read.map(Some),
    }
}

/// Returns whether the result of reading a key back from a keystore is the `value` that was
/// written.
///
/// # Errors
///
/// [`StoreError`] if the keystore has failed, or doesn't have the key.
pub fn is_written_value(
    read: Result<SecretBytes, StoreError>,
    value: &SecretBytes,
) -> Result<bool, StoreError> {
    match read {
        Err(StoreError::NotAuthentic { .. }) => Ok(false),
        read => Ok(read? == *value),
    }
}

/// Compares the keys `names` in both keystores, several at a time. Returns the first `limit` keys
/// that `is_wanted` accepts.
///
/// Listings can lag and can contain names without a value, so only reading a key shows that it is
/// missing. Waits if a quota is used up.
///
/// # Errors
///
/// [`StoreError`] if a keystore fails or times out.
pub async fn find_keys(
    old: &dyn KeyStore,
    new: &dyn KeyStore,
    names: Vec<String>,
    is_wanted: fn(&KeyComparison) -> bool,
    limit: usize,
) -> Result<Vec<(String, KeyComparison)>, StoreError> {
    let waiter = &QuotaWaiter::default();
    let compared = stream::iter(names).map(|name| async move {
        // Skip an invalid name, which no request can refer to.
        let Some(key) = KeyName::parse(&name) else {
            return Ok(None);
        };
        let compared = waiter.run(|| compare_in_time(old, new, key)).await?;
        Ok(is_wanted(&compared).then_some((name, compared)))
    });
    let mut compared = compared.buffered(KEY_COPY_CONCURRENCY);

    let mut found = Vec::new();
    while found.len() < limit
        && let Some(key) = compared.next().await
    {
        let key: Result<_, StoreError> = key;
        found.extend(key?);
    }

    Ok(found)
}

async fn compare_in_time(
    old: &dyn KeyStore,
    new: &dyn KeyStore,
    name: KeyName<'_>,
) -> Result<KeyComparison, StoreError> {
    let compared = timeout(STORE_CALL_TIMEOUT, KeyComparison::read(old, new, name)).await;
    compared.map_err(|elapsed| StoreError::Unreachable {
        store: "keystore",
        source: elapsed.into(),
    })?
}

/// Lists all names that start with `prefix`, in bytewise order. Makes one call, because most
/// keystores fetch all their names for each call.
///
/// # Errors
///
/// [`StoreError`] if the keystore fails.
pub async fn list_all(store: &dyn KeyStore, prefix: &str) -> Result<Vec<String>, StoreError> {
    Ok(store.list(prefix, None, usize::MAX).await?.names)
}

/// Returns all key names that `store` lists. Waits if its quota is used up.
pub(crate) async fn all_names(store: &dyn KeyStore) -> Result<BTreeSet<String>, StoreError> {
    let names = QuotaWaiter::default().run(|| list_all(store, "")).await?;
    Ok(BTreeSet::from_iter(names))
}
