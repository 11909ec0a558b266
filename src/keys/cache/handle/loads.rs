//! Loads keys from the keystore into the cache.
//!
//! A load reads all versions of a key that this node has. Its `wanted` version is the one that the
//! request needs: a cluster node that lacks it catches up with the leader first. Every key has
//! `FIRST_VERSION`, so that value accepts any copy of the key.

use std::sync::Arc;
use std::time::Instant;

use keswick_base::name::{KeyName, OwnedKeyName};
use keswick_base::tasks::task;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::StoreError;
use keswick_telemetry::request::with_current_request;
use keswick_telemetry::traces::child_span;
use tokio::sync::watch;
use tracing::Instrument;

use super::{KeyCache, LoadError, SHORT_NAME};
use crate::cache::entry::{CachedKey, Confirmation};
use crate::cache::in_flight::{LoadResult, LoadResultReceiver};
use crate::gateway::CurrentStore;
use crate::limits::{KEY_LOADS_MAX, NO_VERSION};

/// A key load ended without a result.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("loading the key was aborted")]
struct LoadAborted;

impl From<LoadAborted> for LoadError {
    fn from(error: LoadAborted) -> Self {
        Self::from(StoreError::Failed {
            store: SHORT_NAME,
            source: error.into(),
        })
    }
}

impl KeyCache {
    /// Returns the key named `name`, loading it from the keystore if it is not cached.
    ///
    /// Concurrent requests for the same key share one load. If it finds no key, requests that
    /// joined after it began retry once, because the key may have just been created. The load
    /// continues if the caller is cancelled.
    ///
    /// # Errors
    ///
    /// [`LoadError`] if the key is missing or corrupt, or the keystore fails. Errors are not
    /// cached. [`StoreError::Overloaded`] if too many keys are being loaded.
    pub async fn load(&self, name: KeyName<'_>) -> Result<Arc<CachedKey>, LoadError> {
        self.load_with(name, FIRST_VERSION).await
    }

    /// Returns the key `name` like [`Self::load`], but reloads it if it lacks version `wanted`. If
    /// the result still lacks that version, the version doesn't exist.
    ///
    /// `received` is when the client's request arrived. A copy that has been confirmed since then
    /// is not reloaded, so the items of a batch share one reload.
    ///
    /// # Errors
    ///
    /// The same errors as [`Self::load`].
    pub(crate) async fn load_version(
        &self,
        name: KeyName<'_>,
        wanted: u32,
        received: Option<Instant>,
    ) -> Result<Arc<CachedKey>, LoadError> {
        // Do a normal load first, so that the key is cached for other requests even if loading the
        // wanted version fails.
        let key = self.load_with(name, FIRST_VERSION).await?;
        let is_confirmed = |received| key.confirmation().is_some_and(|last| last.began > received);
        if key.key().has_version(wanted) || received.is_some_and(is_confirmed) {
            Ok(key)
        } else {
            self.load_with(name, wanted).await
        }
    }

    /// Returns the key from the cache or from a shared load. Repeats the load once if its result
    /// may be older than this request.
    async fn load_with(&self, name: KeyName<'_>, wanted: u32) -> LoadResult {
        let source = self.join(name, wanted)?;
        let began_earlier = matches!(source, KeySource::Older(_));
        let result = source.outcome().await;

        // A load that began before this request may have missed a creation or rotation on another
        // server. If this node has been out of contact with its cluster for too long
        // (`is_outdated`), the load may also have missed a deletion. One retry is enough, because
        // any load that is in flight now began after this request.
        if began_earlier && (is_not_found(&result, wanted) || self.shared.is_outdated()) {
            self.join(name, wanted)?.outcome().await
        } else {
            result
        }
    }

    /// Returns the cached key, joins a load in flight, or starts a new load.
    fn join(&self, name: KeyName<'_>, wanted: u32) -> Result<KeySource, LoadError> {
        let mut loads = self.lock_loads();
        let current = self.shared.gateway.current();
        let generation = current.generation();
        // If the keystore doesn't support versions, load the first version regardless of the
        // version in the ciphertext.
        let wanted = if current.has_versions() {
            wanted
        } else {
            FIRST_VERSION
        };

        // Check the cache again, because a load may have completed since the caller's miss.
        if let Some(key) = self.shared.with_usable(name.as_str(), Arc::clone)
            && key.generation() == generation
            && key.key().has_version(wanted)
        {
            return Ok(KeySource::Cached(key));
        }

        if let Some(receiver) = loads.join(name.as_str(), generation, wanted) {
            return Ok(KeySource::Older(receiver));
        }
        if loads.in_progress() >= KEY_LOADS_MAX {
            return Err(StoreError::Overloaded { store: SHORT_NAME }.into());
        }

        let (sender, receiver) = watch::channel(None);
        let guard = LoadGuard {
            cache: self.clone(),
            name: name.into(),
            id: loads.start(name.as_str(), generation, wanted, receiver.clone()),
            is_completed: false,
        };
        drop(loads);

        let span = child_span!("cache load", kes.key.name = name.as_str());
        let load = async move {
            let result = guard
                .cache
                .fetch(current, guard.name.borrowed(), wanted)
                .await;
            guard.complete(&result);
            sender.send_replace(Some(result));
        };
        // Run the load in its own task, so that it continues for the other requests if this one is
        // cancelled.
        drop(task::spawn_unsupervised_on(
            self.shared.gateway.runtime(),
            with_current_request(load.instrument(span)),
        ));

        Ok(KeySource::New(receiver))
    }

    async fn fetch(
        &self,
        current: Arc<CurrentStore>,
        name: KeyName<'_>,
        wanted: u32,
    ) -> LoadResult {
        let gateway = &self.shared.gateway;
        let generation = current.generation();
        let began = Instant::now();
        let log_index = match wanted {
            NO_VERSION => gateway.catch_up(Arc::clone(&current)).await?,
            _ => None,
        };

        // Keep the cached key if the cluster hasn't changed, because decrypting many versions is
        // slow.
        let is_unchanged = |key: &Arc<CachedKey>| {
            let confirmed_index = key.confirmation().and_then(|last| last.log_index);
            key.generation() == generation && confirmed_index == log_index
        };
        let cached = log_index.and_then(|_| self.shared.with_usable(name.as_str(), Arc::clone));
        let key = if let Some(key) = cached.filter(is_unchanged) {
            key
        } else {
            // A node that has caught up has the latest state in its own copy.
            let version = log_index.map_or(wanted, |_| FIRST_VERSION);
            let stored = gateway.get_from(current, name, version).await?;
            let key = stored
                .decode_any()
                .map_err(|error| LoadError::Corrupt(Arc::new(error)))?;
            Arc::new(CachedKey::new(key, generation))
        };

        // The result lacks the wanted version only if it is the latest state.
        if !key.key().has_version(wanted) {
            *key.confirmation() = Some(Confirmation { began, log_index });
        }
        Ok(key)
    }
}

/// Returns whether the load result shows that the key or the wanted version doesn't exist.
fn is_not_found(result: &LoadResult, wanted: u32) -> bool {
    match result {
        Ok(key) => !key.key().has_version(wanted),
        Err(LoadError::NotFound) => true,
        Err(LoadError::Store(error)) => matches!(**error, StoreError::Deleted { .. }),
        Err(LoadError::Corrupt(_)) => false,
    }
}

/// Where a request gets its key from.
enum KeySource {
    /// The key was already cached.
    Cached(Arc<CachedKey>),
    /// A key load that was already in flight when the request arrived.
    Older(LoadResultReceiver),
    /// A key load that this request started.
    New(LoadResultReceiver),
}

impl KeySource {
    async fn outcome(self) -> LoadResult {
        let mut receiver = match self {
            Self::Cached(key) => return Ok(key),
            Self::Older(receiver) | Self::New(receiver) => receiver,
        };

        let aborted = || Err(LoadAborted.into());
        match receiver.wait_for(Option::is_some).await {
            // `wait_for` has checked that the outcome is `Some`.
            Ok(outcome) => outcome.clone().unwrap_or_else(aborted),
            Err(_closed) => aborted(),
        }
    }
}

/// Guard that unregisters a load, even if its task panics or its runtime shuts down.
struct LoadGuard {
    cache: KeyCache,
    name: OwnedKeyName,
    id: u64,
    is_completed: bool,
}

impl LoadGuard {
    /// Unregisters the load and caches the key if it is still current. Both steps run under one
    /// lock, so that they can't race with a deletion.
    fn complete(mut self, result: &LoadResult) {
        let mut loads = self.cache.lock_loads();
        // A load is no longer attached if the key has changed or a newer load has started since it
        // began.
        let is_attached = loads.end(self.name.as_str(), self.id);
        if let Ok(key) = result
            && is_attached
            && key.generation() == self.cache.shared.gateway.generation()
        {
            self.cache.shared.record_first_insertion();
            self.cache
                .shared
                .map
                .insert(self.name.as_str(), Arc::clone(key));
        }

        drop(loads);
        self.is_completed = true;
    }
}

impl Drop for LoadGuard {
    fn drop(&mut self) {
        if !self.is_completed {
            self.cache.lock_loads().end(self.name.as_str(), self.id);
        }
    }
}
