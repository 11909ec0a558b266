//! In-memory keystore for testing the code that uses a keystore.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::limits::KEY_VERSIONS_MAX;
use keswick_base::name::{KeyName, is_metadata_entry};
use keswick_base::secret::SecretBytes;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_http_client::CircuitView;
use keswick_state_machine::AliasTarget;
use parking_lot::Mutex;

use crate::command::{Change, ChangeOutcome, KeyCommand};
use crate::fs::AsyncDirectory;
use crate::versions::{
    DeletedPage, StoredKey, StoredVersion, VersionState, too_many_versions, versions_unsupported,
};
use crate::{
    Extension, Freshness, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError,
    StoreFuture, VersionedStore, listing,
};

const KIND: &str = "In Memory";

/// Fixed latency that `status` reports.
const LATENCY: Duration = Duration::from_millis(1);

/// Keystore that keeps its keys in memory only.
#[derive(Default)]
pub struct MemoryStore {
    entries: Mutex<BTreeMap<String, StoredKey>>,
    ignores_case: bool,
    is_cluster: bool,
}

impl MemoryStore {
    /// Creates an empty keystore.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty keystore with case-insensitive names, like Azure Key Vault. Listings show
    /// the spelling that a key was created with.
    pub fn ignoring_case() -> Self {
        Self {
            ignores_case: true,
            ..Self::default()
        }
    }

    /// Creates an empty keystore that describes itself as a cluster.
    pub fn described_as_cluster() -> Self {
        Self {
            is_cluster: true,
            ..Self::default()
        }
    }

    /// Returns the spelling under which the key `name` is stored, or `name` if there is no such
    /// key.
    fn stored_spelling(&self, name: KeyName<'_>) -> String {
        let name = name.as_str();
        if !self.ignores_case {
            return name.to_owned();
        }
        let entries = self.entries.lock();
        entries
            .keys()
            .find(|stored_name| stored_name.eq_ignore_ascii_case(name))
            .map_or(name, String::as_str)
            .to_owned()
    }

    /// Returns the number of entries, including internal metadata entries.
    pub fn entry_count(&self) -> usize {
        self.entries.lock().len()
    }

    fn insert(&self, name: KeyName<'_>, value: SecretBytes) -> Result<(), StoreError> {
        let name = self.stored_spelling(name);
        let mut entries = self.entries.lock();
        if entries.contains_key(&name) {
            return Err(StoreError::Exists);
        }
        entries.insert(name, value.into());
        Ok(())
    }

    fn add_version(&self, name: KeyName<'_>, value: SecretBytes) -> Result<u32, StoreError> {
        let name = self.stored_spelling(name);
        let mut entries = self.entries.lock();
        let key = entries.get_mut(&name).ok_or(StoreError::NotFound)?;
        let latest = key.later.last().map_or(FIRST_VERSION, |last| last.number);
        let number = latest.saturating_add(1);
        if number > KEY_VERSIONS_MAX {
            return Err(too_many_versions(KEY_VERSIONS_MAX));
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
        let entries = self.entries.lock();
        let names = entries
            .range::<str, _>((Bound::Included(first), Bound::Unbounded))
            .map(|(name, _)| name)
            .take_while(|name| name.starts_with(prefix))
            .filter(|name| !is_metadata_entry(name))
            .take(limit.saturating_add(1))
            .cloned();
        listing::page(names, prefix, start, limit)
    }
}

impl KeyStore for MemoryStore {
    fn describe(&self) -> StoreDescription {
        StoreDescription {
            folder: String::new(),
            kind: if self.is_cluster {
                StoreDescription::CLUSTER
            } else {
                KIND
            },
            location: String::new(),
        }
    }

    fn properties(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            ignores_case: self.ignores_case,
            ..KeystoreGuarantees::STRICT
        }
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(async { Ok(LATENCY) })
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        if let Change::Rotate(value) = &command.change {
            return Box::pin(async {
                let version = self.add_version(command.name(), value.clone())?;
                Ok(ChangeOutcome {
                    version,
                    ..ChangeOutcome::default()
                })
            });
        }
        let create = |name, value| async move { self.insert(name, value) };
        let delete = |name| async move {
            let name = self.stored_spelling(name);
            let removed = self.entries.lock().remove(&name);
            removed.map(drop).ok_or(StoreError::NotFound)
        };
        command.create_or_delete(self, create, delete)
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move {
            let name = self.stored_spelling(name);
            let entries = self.entries.lock();
            let key = entries.get(&name);
            key.map(|key| key.value.clone()).ok_or(StoreError::NotFound)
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

    fn extension(&self) -> Extension<'_> {
        Extension::Versioned(self)
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        None
    }

    fn circuit(&self) -> Option<CircuitView> {
        None
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.get(name)
    }
}

impl VersionedStore for MemoryStore {
    fn has_versions(&self) -> bool {
        true
    }

    fn may_have_unseen_deletion<'a>(&'a self, _name: KeyName<'a>) -> StoreFuture<'a, bool> {
        Box::pin(async { Ok(false) })
    }

    fn get_all<'a>(&'a self, name: KeyName<'a>, _wanted: u32) -> StoreFuture<'a, StoredKey> {
        Box::pin(async move {
            let name = self.stored_spelling(name);
            let key = self.entries.lock().get(&name).cloned();
            key.ok_or(StoreError::NotFound)
        })
    }

    fn retention_hours(&self) -> u32 {
        0
    }

    fn list_deleted<'a>(
        &'a self,
        _prefix: &'a str,
        _start: Option<&'a str>,
        _limit: usize,
    ) -> StoreFuture<'a, DeletedPage> {
        Box::pin(async { Err(versions_unsupported(self.describe().kind)) })
    }

    fn find_alias<'a>(
        &'a self,
        _alias: &'a str,
        _freshness: Freshness,
    ) -> StoreFuture<'a, Option<AliasTarget>> {
        Box::pin(async { Ok(None) })
    }

    fn list_aliases<'a>(
        &'a self,
        _start: &'a str,
        _limit: usize,
    ) -> StoreFuture<'a, Vec<(String, AliasTarget)>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

/// Shorthand for tests of keystores with versions.
#[expect(async_fn_in_trait, reason = "tests need no `Send` bound")]
pub trait Rotate: KeyStore {
    /// Adds a version with `value` to the key `name`, and returns the new version number.
    async fn rotate(&self, name: KeyName<'_>, value: SecretBytes) -> Result<u32, StoreError> {
        let command = KeyCommand::new(name, Change::Rotate(value));
        Ok(self.change(&command).await?.version)
    }
}

impl<S: KeyStore> Rotate for S {}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::contract;

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn keeps_the_contract() {
        contract::check(contract::LARGE, || Arc::new(MemoryStore::new())).await;
    }

    #[tokio::test]
    async fn deleting_an_absent_key_fails() {
        let store = MemoryStore::new();
        let name = KeyName::parse("absent").expect("a name");
        assert!(matches!(
            store.delete(name).await,
            Err(StoreError::NotFound)
        ));
    }

    #[tokio::test]
    async fn reports_its_kind_and_latency_but_no_password() {
        let store = MemoryStore::new();
        assert_eq!(store.describe().to_string(), "In Memory");
        let with_password = StoreDescription {
            location: "https://user:se'cret@host".to_owned(),
            ..store.describe()
        };
        assert_eq!(with_password.to_string(), "In Memory: https://host");
        assert_eq!(store.status().await.expect("up"), LATENCY);
    }

    #[tokio::test]
    async fn versions_are_deleted_with_their_key() {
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
        let later = key.later.iter().map(|version| version.number);
        assert!(later.eq([2, 3]) && key.later[1].value == Some(value("3")));

        store.delete(name).await.expect("deleted");
        store.create(name, value("new")).await.expect("created");
        let key = store.get_all(name, 3).await.expect("a key");
        assert!(key.later.is_empty() && !key.has_version(3));
    }
}
