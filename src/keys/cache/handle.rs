//! The public interface of the key cache.
//!
//! [`KeyCache`] serves hits from a lock-free map, and loads missing keys through the
//! [gateway](crate::gateway::KeystoreHandle) (see [`loads`]). Each cached key has the
//! [keystore generation](crate::gateway::KeystoreHandle::generation) that it came from, and is no
//! longer served once the gateway starts a new generation, as when the keystore is replaced.

mod failed_deletions;
mod loads;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keswick_base::limits::CACHED_KEYS_MAX;
use keswick_base::name::KeyName;
use keswick_crypto::key_version::DecodeError;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::StoreError;
use keswick_keystore::command::{Change, ChangeOutcome, KeyCommand, RestoreMode};
use keswick_keystore::recent_uses::UnreportedKeyUses;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::counter::Counter;
use super::entry::CachedKey;
use super::in_flight::InFlightLoads;
use super::map::KeyMap;
use crate::gateway::KeystoreHandle;

/// Component name in the cache's error messages. Operators see the cache as part of the server.
const SHORT_NAME: &str = "kes";

/// Why a key can't be loaded.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LoadError {
    /// There is no such key.
    #[error("key does not exist")]
    NotFound,
    /// The keystore failed. Never contains [`StoreError::NotFound`].
    #[error(transparent)]
    Store(Arc<StoreError>),
    /// The stored value is not a valid key.
    #[error(transparent)]
    Corrupt(Arc<DecodeError>),
}

impl From<StoreError> for LoadError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NotFound => Self::NotFound,
            other => Self::Store(Arc::new(other)),
        }
    }
}

/// Cache of decrypted keys that loads missing keys from the keystore. Clones share the cache.
///
/// The cache only reads from the keystore. Call [`Self::invalidate_after`] after each change. The
/// absence of a key is not cached.
#[derive(Clone)]
pub struct KeyCache {
    shared: Arc<CacheState>,
}

struct CacheState {
    gateway: KeystoreHandle,
    map: KeyMap,
    /// Callback that returns whether cached keys must be reloaded because this node may have missed
    /// deletions for too long. If `None`, keys stay valid until they expire.
    is_outdated: Option<IsOutdated>,
    /// In-flight key loads. This lock must also be held when inserting into `map` or removing a
    /// single key from it.
    loads: Mutex<InFlightLoads>,
    hits: Counter,
    misses: Counter,
    created: Instant,
    /// When the first key was inserted after the cache was last cleared, in milliseconds since
    /// `created`, plus one. Zero means that no key has been inserted.
    first_insertion_millis: AtomicU64,
    /// Recent key uses that are not yet reported to the cluster.
    uses: Arc<UnreportedKeyUses>,
    /// When the cached keys expire while the keystore is offline.
    offline_until: Mutex<Option<Instant>>,
    /// Names of the cached keys whose deletion has returned an error, but may have taken effect. A
    /// background check finds out whether the keystore still has them.
    failed_deletions: Mutex<HashSet<String>>,
}

type IsOutdated = Box<dyn Fn() -> bool + Send + Sync>;

impl CacheState {
    /// Calls `f` with the cached key named `name`. Returns `None` if the key has to be loaded
    /// first.
    ///
    /// Hot path.
    fn with_usable<R>(&self, name: &str, f: impl FnOnce(&Arc<CachedKey>) -> R) -> Option<R> {
        let generation = self.gateway.generation();
        let result = self.map.with(name, generation, |entry| {
            (!self.is_outdated()).then(|| f(entry))
        });
        result.flatten()
    }

    fn is_outdated(&self) -> bool {
        self.is_outdated.as_ref().is_some_and(|check| check())
    }

    fn record_first_insertion(&self) {
        // Store the time plus one, because zero means that no key has been inserted.
        let millis = u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX - 1);
        let order = Ordering::Relaxed;
        // Ignore the error: another key was inserted first.
        let _ = self
            .first_insertion_millis
            .compare_exchange(0, millis + 1, order, order);
    }

    /// Marks in-flight loads of the key `name` as outdated, so that their results are not cached.
    /// Ignores case if the keystore is case-insensitive.
    fn detach(&self, loads: &mut InFlightLoads, name: &str) {
        if self.gateway.ignores_case() {
            loads.detach_ignoring_case(name);
        } else {
            loads.detach(name);
        }
    }
}

/// Describes a keystore outage and how long the cache keeps its keys during it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OutageRetention {
    /// When the keystore went offline.
    pub since: Instant,
    /// Deadline until which cached keys are kept regardless of their age. It may be in the past.
    /// `None` if the normal expiry applies.
    pub until: Option<Instant>,
}

impl KeyCache {
    /// Creates an empty cache in front of `gateway`.
    pub fn new(gateway: KeystoreHandle) -> Self {
        Self::with_capacity(gateway, CACHED_KEYS_MAX, None)
    }

    /// Creates an empty cache in front of `gateway`. While `is_outdated` returns true, keys are
    /// reloaded on every use. Each use of a cached key calls `is_outdated`, so it must be fast.
    pub fn with_outdated_check(
        gateway: KeystoreHandle,
        is_outdated: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self::with_capacity(gateway, CACHED_KEYS_MAX, Some(Box::new(is_outdated)))
    }

    fn with_capacity(
        gateway: KeystoreHandle,
        capacity: usize,
        is_outdated: Option<IsOutdated>,
    ) -> Self {
        let shared = CacheState {
            is_outdated,
            gateway,
            map: KeyMap::new(capacity),
            loads: Mutex::default(),
            hits: Counter::default(),
            misses: Counter::default(),
            created: Instant::now(),
            first_insertion_millis: AtomicU64::new(0),
            uses: Arc::default(),
            offline_until: Mutex::default(),
            failed_deletions: Mutex::default(),
        };

        Self {
            shared: Arc::new(shared),
        }
    }

    /// Sets the memory that the cached keys may take, and evicts unused keys from a full cache.
    /// Call it about once a second, on a thread that may block.
    pub fn limit_memory(&self, bytes: usize) {
        self.shared.map.limit_memory(bytes);
    }

    /// Calls `f` with the key `name`, or returns `None` if it is not cached. Counts a hit or a
    /// miss.
    ///
    /// Hot path: no lock, no allocation, and no copy of the key. `f` must be quick, because evicted
    /// keys can't be freed while it runs.
    pub(crate) fn with_cached<R>(
        &self,
        name: KeyName<'_>,
        f: impl FnOnce(&Arc<CachedKey>) -> R,
    ) -> Option<R> {
        let result = self.shared.with_usable(name.as_str(), f);
        match result {
            Some(_) => self.shared.hits.increment(),
            None => self.shared.misses.increment(),
        }
        result
    }

    /// Returns whether the key `name` is cached, in any spelling that the keystore treats as the
    /// same name.
    pub fn contains(&self, name: KeyName<'_>) -> bool {
        let CacheState { gateway, map, .. } = &*self.shared;
        let generation = gateway.generation();
        map.contains(name.as_str(), generation)
            || (gateway.ignores_case() && map.contains_ignoring_case(name.as_str(), generation))
    }

    /// Returns whether the cache holds the only remaining copy of the key `name`, because the
    /// keystore no longer has it. Creating a key with that name would drop this copy.
    pub(crate) async fn has_last_copy(&self, name: KeyName<'_>) -> bool {
        let gateway = &self.shared.gateway;
        let store = gateway.store();
        // A key directory needs no check: if another process removes a key file, the gateway
        // notices that and invalidates the cached keys.
        let is_key_directory = store.files().is_some();
        if is_key_directory {
            return false;
        }

        let current = gateway.current();
        if !self.contains(name) {
            return false;
        }

        // Read the key from the keystore, bypassing the cache.
        let stored = gateway.get_from(current, name, FIRST_VERSION).await;
        // A soft-deleted key counts as lost if the keystore purges it by itself, because the
        // keystore will then accept a new key with this name.
        let is_lost = matches!(
            stored,
            Err(StoreError::NotFound
                | StoreError::Deleted {
                    frees_itself: true,
                    ..
                })
        );

        if !is_lost {
            return false;
        }

        // A key that was deleted on purpose is not lost. A cluster node may still cache such a key,
        // if it has yet to learn of the deletion.
        let may_be_deleted_on_purpose = store.may_have_unseen_deletion(name).await.unwrap_or(true);
        if may_be_deleted_on_purpose {
            return false;
        }

        // Check the cache again, because the key may have been evicted in the meantime.
        self.contains(name)
    }

    /// Drops any cached keys that `command` may have changed, so that the client sees the change in
    /// its next request.
    pub(crate) fn invalidate_after(
        &self,
        command: &KeyCommand,
        result: &Result<ChangeOutcome, StoreError>,
    ) {
        let name = command.name().as_str();
        let must_drop_key = outdates_cached_key(&command.change, result);

        match &command.change {
            // The deletion has failed, but may have taken effect, so check the key later.
            Change::Delete if !must_drop_key && !self.keystore_reports_deletions() => {
                self.check_after_failed_deletion(command.name());
            }
            // The removed key is restored under the name `other`, so both names are affected.
            Change::Restore(_, RestoreMode::As(other)) => self.invalidate(other),
            _ => {}
        }

        if must_drop_key {
            self.invalidate(name);
        } else {
            // The cached key stays, but a load in flight may have read the state before the change.
            self.shared.detach(&mut self.lock_loads(), name);
        }
    }

    /// Returns whether the keystore notifies the cache of each deletion. A keystore with key
    /// versions does: it is a cluster that stores the keys itself, or that may migrate them.
    fn keystore_reports_deletions(&self) -> bool {
        self.shared.gateway.current().has_versions()
    }

    /// Drops the key `name` from the cache, because it has changed in the keystore.
    pub fn invalidate(&self, name: &str) {
        let mut loads = self.lock_loads();
        self.shared.detach(&mut loads, name);
        self.shared.map.remove(name);
        drop(loads);

        // Remove names that differ only in case. This scans all keys, so do it without holding the
        // lock.
        if self.shared.gateway.ignores_case() {
            self.shared.map.remove_ignoring_case(name);
        }
    }

    /// Returns the recent key uses that are not yet reported to the cluster.
    pub fn uses(&self) -> &Arc<UnreportedKeyUses> {
        &self.shared.uses
    }

    /// Drops all keys. Blocks until they are wiped.
    pub fn clear(&self) {
        self.lock_loads().detach_all();
        // Reset the time of the first insertion before clearing, so that a concurrent insertion can
        // set it again.
        self.shared
            .first_insertion_millis
            .store(0, Ordering::Relaxed);
        self.shared.map.clear();
    }

    /// Returns the number of cached keys.
    pub fn len(&self) -> usize {
        self.shared.map.len()
    }

    /// Returns whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns an upper bound on the age of any cached key. It is measured from the first insertion
    /// after the cache was last cleared.
    pub fn age(&self) -> Duration {
        match self.shared.first_insertion_millis.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            millis => {
                let inserted_after = Duration::from_millis(millis - 1);
                self.shared.created.elapsed().saturating_sub(inserted_after)
            }
        }
    }

    /// Returns the number of cache hits in [`Self::with_cached`].
    pub fn hits(&self) -> u64 {
        self.shared.hits.total()
    }

    /// Returns the number of cache misses in [`Self::with_cached`].
    pub fn misses(&self) -> u64 {
        self.shared.misses.total()
    }

    /// Returns when the keystore went offline and how long keys are kept, or `None` if it is
    /// online.
    pub fn offline(&self) -> Option<OutageRetention> {
        let since = self.shared.gateway.offline_since()?;
        let until = *self.offline_until();
        Some(OutageRetention { since, until })
    }

    /// Sets when the cached keys expire while the keystore is offline. Only the cache actor calls
    /// this.
    pub(super) fn set_offline_until(&self, until: Option<Instant>) {
        *self.offline_until() = until;
    }

    fn offline_until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.shared.offline_until.lock()
    }

    /// Returns the gateway from which keys are loaded.
    pub fn gateway(&self) -> &KeystoreHandle {
        &self.shared.gateway
    }

    /// Drops the keys that were not used since the previous call. Blocks.
    pub(super) fn drop_unused(&self) {
        self.shared.map.drop_unused();
    }

    /// Wipes cached keys that came from a replaced keystore. Blocks.
    pub(super) fn drop_stale(&self) {
        self.shared.map.drop_stale(self.shared.gateway.generation());
    }

    /// Runs `f` while holding the lock that guards changes to the cache.
    #[cfg(test)]
    pub(super) fn with_loads_locked<R>(&self, f: impl FnOnce() -> R) -> R {
        let _guard = self.lock_loads();
        f()
    }

    fn lock_loads(&self) -> MutexGuard<'_, InFlightLoads> {
        self.shared.loads.lock()
    }
}

/// Returns whether the cached key must be dropped after `change` has ended with `result`.
fn outdates_cached_key(change: &Change, result: &Result<ChangeOutcome, StoreError>) -> bool {
    match (change, result) {
        // Even if the key already exists, the cache may hold an older key with the same name that
        // another server has deleted.
        (Change::Create(..), Ok(_) | Err(StoreError::Exists)) => true,
        (Change::Delete, Ok(_) | Err(StoreError::NotFound | StoreError::Deleted { .. })) => true,
        // Keep the cached key. Clients retry creations and deletions during a keystore outage, when
        // the cache has the only usable copy.
        (_, Err(_)) if change.creates_key() => false,
        (Change::Delete, Err(_)) => false,
        // The cache holds no attributes.
        (Change::Edit(_) | Change::Alias(..), _) => false,
        // Even a failed change may have taken effect.
        _ => true,
    }
}

#[cfg(test)]
mod tests;
