//! Runs the operations that use a key: finds the key, and records each use.
//!
//! Hot path: with a cached key, these operations involve no actor and never wait. They run as soon
//! as they are called, so the returned future only needs space for the result.
//!
//! Each operation implements [`UseRequest`], and [`Keys::use_key`] finds the key for it:
//!
//! * A small request runs directly on the cached key.
//! * Otherwise the key is loaded. If the request then fails because the key may be outdated, it is
//!   repeated once with a fresh copy.
//! * An [edge server](keswick_keystore::kes::KesStore) has no keys, and forwards the request to its
//!   central server.
//! * A cluster node without a quorum may use its own copy (see [`crate::without_quorum`]).

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use futures_util::TryFutureExt as _;
use futures_util::future::{Either, Ready, ready};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::name::KeyName;
use keswick_crypto::any_key::AnyKey;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_crypto::versioned_key::VersionedKey;
use keswick_keystore::StoreError;
use keswick_keystore::kes::KesStore;
use keswick_keystore::versions::StoredKey;

use crate::by_size::{is_small, on_blocking_pool};
use crate::cache::{CachedKey, LoadError};
use crate::error::KeyError;
use crate::gateway::StoreCall;
use crate::handle::Keys;
use crate::limits::NO_VERSION;
use crate::operation::{Generate, KeyRequest, Operation};
use crate::permission::Permission;
use crate::without_quorum::to_retryable_error;

/// Operations that count as using a key. Each operation's index is its bit position in the key's
/// last-use record.
pub const USES: [Operation; 7] = [
    Operation::Encrypt,
    Operation::Decrypt,
    Operation::Generate,
    Operation::Hmac,
    Operation::Rewrap,
    Operation::Sign,
    Operation::Verify,
];

/// Future of an operation that uses a key. It is immediately ready if the key was cached, and boxed
/// otherwise.
pub(crate) type KeyUseFuture<'a, T> = Either<
    Ready<Result<T, KeyError>>,
    Pin<Box<dyn Future<Output = Result<T, KeyError>> + Send + 'a>>,
>;

/// A request that uses a key without changing it.
pub trait UseRequest: Send + Sync + 'static {
    /// Result of the request.
    type Output: Send + 'static;

    /// Returns the size of the request's data. Large requests run on the blocking pool.
    fn bytes(&self) -> usize;

    /// Returns the version that a copy of the key must have to serve the request. Unless
    /// overridden, this is the first version, which every copy has.
    fn version(&self) -> u32 {
        FIRST_VERSION
    }

    /// Returns the default version of `key` that this request uses because it names no version.
    /// Only an HMAC request of the transit API does that. All other requests return `None`.
    fn default_version(&self, _key: &VersionedKey) -> Option<u32> {
        None
    }

    /// Returns whether the request has a ciphertext that no key can decrypt.
    fn is_malformed(&self) -> bool {
        false
    }

    /// Runs the request with `key`.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if `key` can't handle the request or the random number generator fails.
    fn run(&self, key: &VersionedKey) -> Result<Self::Output, KeyError>;

    /// Forwards the request to the central KES server that holds the key.
    fn run_on_central(
        &self,
        central: &KesStore,
        name: &str,
    ) -> impl Future<Output = Result<Self::Output, StoreError>> + Send;
}

/// Describes one use of a key, without the request's data.
#[derive(Clone, Copy)]
struct KeyUse<'a> {
    operation: Operation,
    name: KeyName<'a>,
    /// Result of [`UseRequest::version`].
    version: u32,
    /// Identity of the client, or `None` if this server uses the key for itself.
    client: Option<&'a Identity>,
    /// When the client's request arrived, or `None` if there is no client.
    received: Option<Instant>,
}

impl KeyUse<'_> {
    /// Returns the version of `key` whose last use `request` updates.
    fn used_version(self, request: &impl UseRequest, key: &VersionedKey) -> u32 {
        let version = request.default_version(key).unwrap_or(self.version);
        match self.operation {
            Operation::Encrypt | Operation::Generate => key.active_version(),
            // The version belongs to a removed key that was merged into this key. Uses are only
            // recorded for the key's own versions, so count it as a use of the first version.
            _ if !key.has_own_version(version) => FIRST_VERSION,
            _ => version,
        }
    }
}

/// Returns `key` if it is an encryption key.
pub(crate) fn encryption_key(key: &AnyKey) -> Result<&VersionedKey, KeyError> {
    match key {
        AnyKey::Encryption(key) => Ok(key),
        AnyKey::Signing(_) => Err(KeyError::WrongPurpose(key.first().algorithm.to_owned())),
    }
}

impl Keys {
    /// Runs `request` with the key named in `permission`.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the key doesn't exist, can't be read or is disabled, or if
    /// [`UseRequest::run`] fails.
    pub fn use_key<'a, 'p: 'a, R>(
        &'a self,
        permission: Permission<'p, R>,
        request: R,
    ) -> KeyUseFuture<'a, R::Output>
    where
        R: UseRequest + KeyRequest<Target<'p> = KeyName<'p>>,
    {
        let key_use = KeyUse {
            operation: R::OPERATION,
            name: permission.target,
            version: request.version(),
            client: Some(permission.identity()),
            received: Some(permission.request.info.received),
        };

        let client_request = permission.request;
        let name = permission.target;
        self.use_cached_or_load(key_use, request, move || {
            self.key_without_quorum(client_request, R::OPERATION, name)
        })
    }

    /// Computes an HMAC for the server's own use, without a permission check.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the key doesn't exist, can't be read or can't be used, as for
    /// [`Self::use_key`].
    pub async fn hmac_for_server<R: UseRequest>(
        &self,
        name: KeyName<'_>,
        request: R,
    ) -> Result<R::Output, KeyError> {
        let key_use = KeyUse {
            operation: Operation::Hmac,
            name,
            version: FIRST_VERSION,
            client: None,
            received: None,
        };
        self.use_cached_or_load(key_use, request, || self.own_key_without_quorum(name))
            .await
    }

    /// Returns whether the key `name` exists and can generate data keys, by generating one and
    /// discarding it. There is no permission check, so the front end must not reveal the result to
    /// a client that may not use the key.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the state of the key is unknown, because the keystore fails.
    pub async fn gives_data_keys(&self, name: KeyName<'_>) -> Result<bool, KeyError> {
        let key_use = KeyUse {
            operation: Operation::Generate,
            name,
            version: FIRST_VERSION,
            client: None,
            received: None,
        };
        let request = Generate {
            context: Vec::new(),
        };

        // Without a quorum, don't rely on this node's own copy of the key, which may be outdated.
        let no_own_copy = || None;
        match self.use_cached_or_load(key_use, request, no_own_copy).await {
            Ok(_) => Ok(true),
            // A client error means that the key is missing, disabled or of another type.
            Err(error) if error.status_and_message().0 < 500 => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Runs `request` at once if it is small and its key is cached, and otherwise returns a future
    /// that loads the key.
    ///
    /// `without_quorum` returns this node's own copy of the key if the node has lost its quorum and
    /// is in the phase `decrypt only`. It returns `None` on any other node.
    fn use_cached_or_load<'a, R: UseRequest>(
        &'a self,
        key_use: KeyUse<'a>,
        request: R,
        without_quorum: impl FnOnce() -> Option<Result<StoredKey, KeyError>>,
    ) -> KeyUseFuture<'a, R::Output> {
        let run_cached = |cached: &Arc<CachedKey>| self.try_with_cached(cached, key_use, &request);
        // `with_cached` returns `None` if the key is not cached, and `run_cached` if the cached key
        // may be outdated. In both cases, the key must be loaded.
        if is_small(request.bytes())
            && let Some(result) = self.cache.with_cached(key_use.name, run_cached).flatten()
        {
            return Either::Left(ready(result));
        }

        Either::Right(match without_quorum() {
            None => Box::pin(self.load_and_use(key_use, request)),
            Some(stored) => Box::pin(
                self.use_without_quorum(key_use, request, stored)
                    .map_err(to_retryable_error),
            ),
        })
    }

    /// Runs `request` with the key in the cache. Returns `None` if that key may be outdated, so
    /// that the caller must load it again.
    fn try_with_cached<R: UseRequest>(
        &self,
        cached: &CachedKey,
        key_use: KeyUse<'_>,
        request: &R,
    ) -> Option<Result<R::Output, KeyError>> {
        let key = match self.check_use(cached.key(), key_use.client) {
            Ok(key) => key,
            Err(error) if self.is_definitive(request, &error) => return Some(Err(error)),
            Err(_) => return None,
        };
        if !key.has_version(key_use.version) {
            return None;
        }

        match request.run(key) {
            Ok(output) => {
                let version = key_use.used_version(request, key);
                self.record_use(key_use.operation, key_use.name, cached, version);
                Some(Ok(output))
            }
            Err(error) if self.is_definitive(request, &error) => Some(Err(error)),
            Err(_) => None,
        }
    }

    /// Runs `request` with `stored`, the copy of the key on a node without a quorum. The copy may
    /// be outdated, so it is not cached.
    async fn use_without_quorum<R: UseRequest>(
        &self,
        key_use: KeyUse<'_>,
        request: R,
        stored: Result<StoredKey, KeyError>,
    ) -> Result<R::Output, KeyError> {
        let key = CachedKey::uncached(&stored?)?;
        let request = Arc::new(request);
        self.run_with(&key, key_use, &request).await
    }

    /// Checks that the client may use `cached`, runs `request` and records the use. A large request
    /// runs on the blocking pool.
    async fn run_with<R: UseRequest>(
        &self,
        cached: &Arc<CachedKey>,
        key_use: KeyUse<'_>,
        request: &Arc<R>,
    ) -> Result<R::Output, KeyError> {
        let key = self.check_use(cached.key(), key_use.client)?;
        let output = if is_small(request.bytes()) {
            request.run(key)?
        } else {
            let cached = Arc::clone(cached);
            let request = Arc::clone(request);
            on_blocking_pool(move || request.run(encryption_key(cached.key())?)).await??
        };

        self.record_use(
            key_use.operation,
            key_use.name,
            cached,
            key_use.used_version(&**request, key),
        );
        Ok(output)
    }

    /// Loads the key if necessary and runs `request`. If the keystore is a central KES server, the
    /// request is forwarded instead, because its keys are never cached.
    async fn load_and_use<R: UseRequest>(
        &self,
        key_use: KeyUse<'_>,
        request: R,
    ) -> Result<R::Output, KeyError> {
        if let Some(central) = self.gateway().central() {
            // The secrets of AWS KMS clients are HMACs of the clients key, so only the admin may
            // request its HMACs. The central server can't check that, because it sees this server's
            // identity and not the client's.
            if let (Some(client), Operation::Hmac) = (key_use.client, key_use.operation) {
                self.check_admin_if_clients_key(client, key_use.name, StoreCall::Use)
                    .await?;
            }
            let call = Box::pin(request.run_on_central(&central, key_use.name.as_str()));
            return self
                .use_on_central(key_use.operation, key_use.name, call)
                .await;
        }

        let request = Arc::new(request);
        let cached = self
            .cache
            .load_version(key_use.name, key_use.version, key_use.received)
            .await?;
        match self.run_with(&cached, key_use, &request).await {
            Ok(output) => return Ok(output),
            Err(error) if self.is_definitive(&*request, &error) => return Err(error),
            // The cached key may be outdated, so try once more below.
            Err(_) => {}
        }

        let latest = self.reload_key(key_use.name, key_use.received).await?;
        match self.run_with(&latest, key_use, &request).await {
            Err(error) if !self.is_definitive(&*request, &error) => {
                Err(self.retryable_if_store_is_incomplete(error))
            }
            result => result,
        }
    }

    /// Returns the key `name` with all changes that a cluster has acknowledged before a request was
    /// `received`, or else before now. For any other keystore, returns the cached key.
    pub(crate) async fn reload_key(
        &self,
        name: KeyName<'_>,
        received: Option<Instant>,
    ) -> Result<Arc<CachedKey>, LoadError> {
        self.cache.load_version(name, NO_VERSION, received).await
    }

    /// Runs `call`, which forwards `operation` to the central server, and counts the use.
    pub(crate) async fn use_on_central<T>(
        &self,
        operation: Operation,
        name: KeyName<'_>,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, KeyError> {
        let result = self
            .gateway()
            .forward(operation.name(), name, call)
            .await
            .map_err(KeyError::from_central_use)?;
        self.metrics.key_used(name.as_str());
        Ok(result)
    }

    /// Returns `error`, or a retryable error if the keystore may lack acknowledged changes, as
    /// after a second site has taken over from the cluster.
    pub(crate) fn retryable_if_store_is_incomplete(&self, error: KeyError) -> KeyError {
        match self.gateway().store().check_complete() {
            Ok(()) => error,
            Err(incomplete) => KeyError::store(StoreCall::Use, incomplete),
        }
    }

    /// Returns whether the keystore is a cluster that supports key versions, so that other nodes
    /// can change a key while this node has it cached. That includes a cluster that may migrate its
    /// keys, even while they are in the external keystore.
    pub(crate) fn is_versioned_cluster(&self) -> bool {
        self.gateway().has_versions()
    }

    /// Returns whether `error` would also occur with a fresh copy of the cached key. Clients don't
    /// retry, so they must not get errors caused by a stale cache.
    ///
    /// In a cluster, another node may have enabled the key or a version, replaced the key, or
    /// merged a removed key into it. For other keystores, `cache.expiry` limits the age of a key.
    fn is_definitive(&self, request: &impl UseRequest, error: &KeyError) -> bool {
        match error {
            // These errors depend on the state of the key: whether it is enabled, and whether it
            // has versions from Vault that need a context. They always lead to `reload_key`.
            KeyError::Disabled | KeyError::VersionDisabled(_) | KeyError::MissingContext => false,
            KeyError::NoHmacVersion | KeyError::WrongPurpose(_) => !self.is_versioned_cluster(),
            // No other copy of the key could decrypt a malformed ciphertext.
            KeyError::NotAuthentic | KeyError::VersionMissing(_) => {
                request.is_malformed() || !self.is_versioned_cluster()
            }
            _ => true,
        }
    }

    /// Counts a successful key operation in the metrics. Also updates the last-use record of the
    /// key version `number`, at most once per hour for each operation.
    pub(crate) fn record_use(
        &self,
        operation: Operation,
        name: KeyName<'_>,
        cached: &CachedKey,
        number: u32,
    ) {
        let name = name.as_str();
        self.metrics.key_used(name);

        let hour = u32::try_from(Timestamp::now().seconds / 3600).unwrap_or_default();
        let operations = use_bit(operation);
        let record = |number| {
            let is_first_in_hour = cached.record_use(number, hour, operations);
            // Only a cluster stores the last uses.
            if is_first_in_hour && self.is_versioned_cluster() {
                self.cache.uses().record_use(name, number, hour, operations);
            }
        };
        record(number);

        // A rewrap decrypts with one version, and encrypts with another.
        if let (Operation::Rewrap, AnyKey::Encryption(key)) = (operation, cached.key()) {
            record(key.active_version());
        }
    }
}

/// Returns the bit that represents `operation` in a key's last-use record, or 0 if the operation is
/// not in [`USES`].
pub(crate) fn use_bit(operation: Operation) -> u8 {
    USES.iter()
        .position(|candidate| *candidate == operation)
        .map_or(0, |index| 1 << index)
}
