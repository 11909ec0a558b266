//! Compares the keys of two keystores by their values. Reloads and all kinds of migrations use this
//! module.
//!
//! A keystore service may consist of a primary server and replicas. Keys are always read from the
//! primary server, because a replica may still have a key that was deleted.
//!
//! A *keystore entry* is whatever a keystore has under a name. Besides a key, it can be a deleted
//! key that the keystore retains, or a *foreign* entry, which another program has written.

use std::collections::BTreeSet;
use std::future::ready;

use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use keswick_base::limits::{KEY_COPY_CONCURRENCY, STORE_CALL_TIMEOUT};
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_crypto::key_version::{KeyVersion, resembles_stored_key};
use keswick_wire::migration::SkipReason;
use tokio::time::timeout;

use crate::quota::QuotaWaiter;
use crate::{ForeignEntry, KeyStore, Page, StoreError};

/// How the entries with one name compare in an old and a new keystore.
pub enum KeyComparison {
    /// Neither keystore has the key.
    Absent,
    /// Neither keystore has a key, but one has an entry with the name.
    Skipped(SkipReason),
    /// Both keystores have the same value.
    Same,
    /// The new keystore has another value than the old one, a value that can't be decrypted, or an
    /// entry of another program.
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
        let old = match Entry::of(old) {
            Ok(entry) => entry,
            Err(error @ StoreError::NotAuthentic { .. }) => {
                return Ok(Self::OldUndecryptable(error));
            }
            Err(error) => return Err(error),
        };
        let new = match Entry::of(new) {
            Ok(entry) => entry,
            // The new keystore has an entry that can't be decrypted. Clients would get an error
            // from it, whatever the old keystore has.
            Err(StoreError::NotAuthentic { .. }) => return Ok(Self::Differs),
            Err(error) => return Err(error),
        };

        Ok(match (old, new) {
            (Entry::Value(old), Entry::Value(new)) if old == new => Self::Same,
            (Entry::Value(_), Entry::Value(_) | Entry::Foreign) => Self::Differs,
            (Entry::Value(old), Entry::Absent | Entry::Deleted) => Self::OnlyInOld(old),
            (_, Entry::Value(new)) => Self::OnlyInNew(new),
            // In the remaining cases, neither keystore has a key.
            (Entry::Deleted, _) => Self::Skipped(SkipReason::Deleted),
            (Entry::Foreign, _) | (_, Entry::Foreign) => Self::Skipped(SkipReason::Foreign),
            (Entry::Absent, Entry::Absent | Entry::Deleted) => Self::Absent,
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
        let (old, new) = tokio::join!(read_key(old, name), read_key(new, name));
        Self::of(old, new)
    }

    /// Returns whether clients would notice a switch from one keystore to the other.
    pub fn is_difference(&self) -> bool {
        !matches!(self, Self::Absent | Self::Skipped(_) | Self::Same)
    }
}

/// What one keystore has under a name.
enum Entry {
    Value(SecretBytes),
    Absent,
    Deleted,
    /// An entry that KES did not write.
    Foreign,
}

impl Entry {
    /// Classifies the result of a read. Keeps only errors that don't stand for a kind of entry.
    fn of(read: Result<SecretBytes, StoreError>) -> Result<Self, StoreError> {
        match read {
            Ok(value) => Ok(Self::Value(value)),
            Err(StoreError::NotFound) => Ok(Self::Absent),
            Err(StoreError::Deleted { .. }) => Ok(Self::Deleted),
            Err(error) if error.is_foreign_entry() => Ok(Self::Foreign),
            Err(error) => Err(error),
        }
    }
}

/// Reads the value of a key, which may be damaged, from the primary server of `store`.
///
/// # Errors
///
/// A [`ForeignEntry`] if the value doesn't resemble a key, and any error of
/// [`KeyStore::get_newest`].
pub async fn read_key(store: &dyn KeyStore, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
    let value = store.get_newest(name).await?;
    // A key directory is not shared with other programs, so each of its files counts as a key. In
    // other keystores, a damaged key is recognized by its resemblance to a valid one.
    let is_key = store.files().is_some()
        || resembles_stored_key(value.expose())
        || KeyVersion::decode(value.expose()).is_ok();
    if is_key {
        return Ok(value);
    }

    Err(StoreError::Failed {
        store: "keystore",
        source: ForeignEntry(format!("the entry '{name}' is no key: not written by KES")).into(),
    })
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
        // In these two cases the keystore works, but has something else under the name.
        Err(StoreError::NotAuthentic { .. }) => Ok(false),
        Err(error) if error.is_foreign_entry() => Ok(false),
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
    let waiter = QuotaWaiter::default();
    compare_keys(old, new, names, &waiter)
        .try_filter(|(_, comparison)| ready(is_wanted(comparison)))
        .take(limit)
        .try_collect()
        .await
}

/// Compares the keys `names` in both keystores, several at a time, and yields the results in order.
pub(crate) fn compare_keys<'a>(
    old: &'a dyn KeyStore,
    new: &'a dyn KeyStore,
    names: Vec<String>,
    waiter: &'a QuotaWaiter,
) -> BoxStream<'a, Result<(String, KeyComparison), StoreError>> {
    let compare = move |name: String| async move {
        let comparison = match KeyName::parse(&name) {
            Some(key) => waiter.run(|| compare_with_timeout(old, new, key)).await?,
            // KES writes no key with an invalid name, so the entry counts as foreign.
            None => KeyComparison::Skipped(SkipReason::Foreign),
        };
        Ok((name, comparison))
    };
    Box::pin(
        stream::iter(names)
            .map(compare)
            .buffered(KEY_COPY_CONCURRENCY),
    )
}

async fn compare_with_timeout(
    old: &dyn KeyStore,
    new: &dyn KeyStore,
    name: KeyName<'_>,
) -> Result<KeyComparison, StoreError> {
    timeout(STORE_CALL_TIMEOUT, KeyComparison::read(old, new, name))
        .await
        .map_err(|elapsed| StoreError::Unreachable {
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

/// Returns the whole listing of `store`. Waits if its quota is used up.
///
/// # Errors
///
/// [`StoreError`] if the keystore fails.
pub async fn whole_listing(store: &dyn KeyStore) -> Result<Page, StoreError> {
    let list = || store.list("", None, usize::MAX);
    QuotaWaiter::default().run(list).await
}

/// Like [`whole_listing`], for the source of a move. Fails if the listing could lack keys.
pub(crate) async fn source_listing(source: &dyn KeyStore) -> Result<Page, StoreError> {
    let check = || source.check_listing_is_whole();
    QuotaWaiter::default().run(check).await?;
    whole_listing(source).await
}

/// Returns all key names that `store` lists. Waits if its quota is used up.
pub(crate) async fn all_names(store: &dyn KeyStore) -> Result<BTreeSet<String>, StoreError> {
    Ok(whole_listing(store).await?.names.into_iter().collect())
}
