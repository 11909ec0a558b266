//! Keys in memory, for tests of what is in front of a keystore.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::versions::{
    DeletedKey, KeyChange, KeyVersions, MemberCheck, NotRotatable, Restore, StoredKey,
    StoredVersion, VersionState, too_many,
};
use super::{KeyStore, Page, StoreDescription, StoreError, StoreFuture, listing};
use crate::base::clock::Timestamp;
use crate::base::limits::KEY_VERSIONS_MAX;
use crate::base::name::{KeyName, is_note};
use crate::base::secret::SecretBytes;
use crate::crypto::version_mark::FIRST_VERSION;

const KIND: &str = "In Memory";

/// The latency that the status of this store names.
const LATENCY: Duration = Duration::from_millis(1);

/// A volatile store.
#[derive(Default)]
pub(crate) struct MemoryStore {
    entries: Mutex<BTreeMap<String, StoredKey>>,
    ignores_case: bool,
}

impl MemoryStore {
    /// An empty store.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// An empty store that ignores the case of names, as Azure Key Vault does. Listings show the first spelling.
    pub(crate) fn ignoring_case() -> Self {
        Self {
            ignores_case: true,
            ..Self::default()
        }
    }

    /// Returns the spelling under which the key `name` is stored, or `name` if there is no such key.
    fn spelling(&self, name: KeyName<'_>) -> String {
        let name = name.as_str();
        if !self.ignores_case {
            return name.to_owned();
        }
        let entries = self.entries();
        let is_it = |known: &&String| known.eq_ignore_ascii_case(name);
        entries
            .keys()
            .find(is_it)
            .map_or(name, String::as_str)
            .to_owned()
    }

    /// Number of entries, including the keystore's notes on itself.
    pub(crate) fn entry_count(&self) -> usize {
        self.entries().len()
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<String, StoredKey>> {
        // No operation leaves the map half-changed, so that a poisoned lock does no harm.
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn insert(&self, name: KeyName<'_>, value: SecretBytes) -> Result<(), StoreError> {
        let name = self.spelling(name);
        let mut entries = self.entries();
        if entries.contains_key(&name) {
            return Err(StoreError::Exists);
        }
        entries.insert(name, value.into());
        Ok(())
    }

    fn add_version(&self, name: KeyName<'_>, value: SecretBytes) -> Result<u32, StoreError> {
        let name = self.spelling(name);
        let mut entries = self.entries();
        let key = entries.get_mut(&name);
        let key = key.ok_or(StoreError::NotFound)?;
        let latest = key.later.last().map_or(FIRST_VERSION, |last| last.number);
        let number = latest.saturating_add(1);
        if number > KEY_VERSIONS_MAX {
            return Err(too_many(KIND));
        }
        key.later.push(StoredVersion {
            number,
            value: Some(value),
            state: VersionState::Enabled,
            created_at: Timestamp::ZERO,
            last_use: None,
        });
        Ok(number)
    }

    fn page(&self, prefix: &str, start: Option<&str>, limit: usize) -> Page {
        let first = start.map_or(prefix, |start| start.max(prefix));
        let entries = self.entries();
        let names = entries
            .range::<str, _>((Bound::Included(first), Bound::Unbounded))
            .map(|(name, _)| name)
            .take_while(|name| name.starts_with(prefix))
            .filter(|name| !is_note(name))
            .take(limit.saturating_add(1))
            .cloned();
        listing::page(names, prefix, start, limit)
    }
}

impl KeyStore for MemoryStore {
    fn describe(&self) -> StoreDescription {
        StoreDescription {
            kind: KIND,
            location: String::new(),
        }
    }

    fn has_atomic_create(&self) -> bool {
        true
    }

    fn ignores_case(&self) -> bool {
        self.ignores_case
    }

    fn versions(&self) -> Option<&dyn KeyVersions> {
        Some(self)
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(async { Ok(LATENCY) })
    }

    fn create<'a>(&'a self, name: KeyName<'a>, value: SecretBytes) -> StoreFuture<'a, ()> {
        Box::pin(async move { self.insert(name, value) })
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move {
            let name = self.spelling(name);
            let entries = self.entries();
            let key = entries.get(&name);
            key.map(|key| key.value.clone()).ok_or(StoreError::NotFound)
        })
    }

    fn delete<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            let name = self.spelling(name);
            let removed = self.entries().remove(&name);
            removed.map(drop).ok_or(StoreError::NotFound)
        })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(async move { Ok(self.page(prefix, start, limit)) })
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

impl KeyVersions for MemoryStore {
    fn get_all<'a>(&'a self, name: KeyName<'a>, _wanted: u32) -> StoreFuture<'a, StoredKey> {
        Box::pin(async move {
            let name = self.spelling(name);
            let key = self.entries().get(&name).cloned();
            key.ok_or(StoreError::NotFound)
        })
    }

    fn rotate<'a>(&'a self, name: KeyName<'a>, value: SecretBytes) -> StoreFuture<'a, u32> {
        Box::pin(async move { self.add_version(name, value) })
    }

    fn change<'a>(&'a self, _name: KeyName<'a>, _change: KeyChange) -> StoreFuture<'a, ()> {
        Box::pin(async { Err(NotRotatable::one_version(KIND)) })
    }

    fn delete_restorable<'a>(&'a self, _name: KeyName<'a>) -> StoreFuture<'a, u32> {
        Box::pin(async { Err(NotRotatable::one_version(KIND)) })
    }

    fn deleted<'a>(
        &'a self,
        _prefix: &'a str,
        _start: Option<&'a str>,
        _limit: usize,
    ) -> StoreFuture<'a, (Vec<DeletedKey>, Option<String>)> {
        Box::pin(async { Err(NotRotatable::one_version(KIND)) })
    }

    fn restore<'a>(&'a self, _name: KeyName<'a>, _id: u128, _how: Restore) -> StoreFuture<'a, ()> {
        Box::pin(async { Err(NotRotatable::one_version(KIND)) })
    }

    fn purge<'a>(
        &'a self,
        _name: KeyName<'a>,
        _id: u128,
        _check: MemberCheck,
    ) -> StoreFuture<'a, Vec<String>> {
        Box::pin(async { Err(NotRotatable::one_version(KIND)) })
    }

    fn erase<'a>(
        &'a self,
        _name: KeyName<'a>,
        _number: u32,
        _check: MemberCheck,
    ) -> StoreFuture<'a, Vec<String>> {
        Box::pin(async { Err(NotRotatable::one_version(KIND)) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::keystore::contract;

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn keeps_the_contract() {
        contract::check(contract::LARGE, || Arc::new(MemoryStore::new())).await;
    }

    #[tokio::test]
    async fn tells_an_absent_key_from_a_deleted_one_by_neither() {
        let store = MemoryStore::new();
        let name = KeyName::parse("absent").expect("a name");
        assert!(matches!(
            store.delete(name).await,
            Err(StoreError::NotFound)
        ));
        assert_eq!(store.describe().to_string(), "In Memory");
        assert_eq!(store.status().await.expect("up"), LATENCY);
    }

    #[tokio::test]
    async fn versions_go_with_their_key() {
        let store = MemoryStore::new();
        let name = KeyName::parse("key").expect("a name");
        let value = |text: &str| SecretBytes::new(text.into());
        let absent = store.rotate(name, value("2")).await;
        assert!(matches!(absent, Err(StoreError::NotFound)));
        store.create(name, value("1")).await.expect("created");
        assert_eq!(store.rotate(name, value("2")).await.expect("rotated"), 2);
        assert_eq!(store.rotate(name, value("3")).await.expect("rotated"), 3);
        let key = store.get_all(name, 1).await.expect("a key");
        assert!(key.value == value("1") && store.get(name).await.expect("a key") == key.value);
        let later = key.later.iter().map(|one| one.number);
        assert!(later.eq([2, 3]) && key.later[1].value == Some(value("3")));
        store.delete(name).await.expect("deleted");
        store.create(name, value("new")).await.expect("created");
        let key = store.get_all(name, 3).await.expect("a key");
        assert!(key.later.is_empty() && !key.has(3));
    }
}
