//! Encrypts records with the cluster's current root key, and decrypts them with any root key that
//! this node has.
//!
//! To seal a record is to encrypt it, and to *open a record* is to decrypt it. Each ciphertext
//! names the [epoch](keswick_crypto::at_rest::Epoch) of its root key.

use std::sync::Arc;

use keswick_base::secret::SecretBytes;
use keswick_base::tasks::published::Published;
use keswick_crypto::at_rest::{
    ClusterId, Epoch, FIRST_EPOCH, Keyring, OpenError, RootKey, RootKeyId, SEAL_RANDOM_BYTES,
    Sealer, TooLarge, epoch_of,
};
use keswick_crypto::random::{self, RandomError};
use keswick_state_machine::{Op, RootKeyInfo, State};
use subtle::ConstantTimeEq as _;

/// An error while encrypting or decrypting a record.
#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// The cluster has not been initialized yet, so it lacks the ID needed for encryption.
    #[error("cluster is not bootstrapped yet")]
    NotBootstrapped,
    /// The root key is not configured on this node.
    #[error(
        "the cluster uses root key {key_id} (epoch {epoch}), which is not configured on this node; \
         add the key to `cluster.root_key`"
    )]
    UnknownRootKey {
        /// ID of the missing root key.
        key_id: String,
        /// Epoch of the root key.
        epoch: Epoch,
    },
    /// The configured root key has the right ID, but doesn't match the key check value stored in
    /// the cluster.
    #[error(
        "root key {key_id} (epoch {epoch}) is not the one that the cluster's data is encrypted with"
    )]
    WrongRootKey {
        /// ID of the root key.
        key_id: String,
        /// Epoch of the root key.
        epoch: Epoch,
    },
    /// The record refers to a root key epoch that the cluster doesn't know. `None` means that no
    /// epoch could be read from the record.
    #[error(
        "a record is encrypted with epoch {0:?} of the root key, which is unknown to the cluster"
    )]
    UnknownEpoch(Option<Epoch>),
    /// The ciphertext is corrupted, or belongs to a different record.
    #[error("failed to decrypt a record: {0}")]
    Open(#[from] OpenError),
    /// The decrypted record is not a key, or a changed key can't be encoded.
    #[error("failed to change a key: {0}")]
    InvalidKey(String),
    /// The record is too large.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// The random number generator of the operating system failed.
    #[error(transparent)]
    Random(#[from] RandomError),
}

/// Encrypts and decrypts records with the root keys of this node.
pub struct RecordSealer {
    keyring: Published<Keyring>,
    /// Cache of one `Sealer` per root key epoch, because deriving one takes longer than encrypting
    /// a record.
    sealers: Published<Vec<CachedSealer>>,
}

#[derive(Clone)]
struct CachedSealer {
    cluster_id: ClusterId,
    epoch: Epoch,
    key_id: RootKeyId,
    sealer: Arc<Sealer>,
}

impl RecordSealer {
    /// Creates an instance that uses the root keys of `keyring`.
    pub fn new(keyring: Keyring) -> Self {
        Self {
            keyring: Published::new(keyring),
            sealers: Published::new(Vec::new()),
        }
    }

    /// Builds the operation that initializes a new cluster with the first configured root key. Set
    /// `keys_elsewhere` if an external keystore holds the keys.
    ///
    /// # Errors
    ///
    /// [`RandomError`] if the cluster ID cannot be generated.
    pub fn bootstrap_op(&self, keys_elsewhere: bool) -> Result<Op, RandomError> {
        let cluster_id = ClusterId(random::array()?);
        let keyring = self.keyring.load();
        Ok(Op::Bootstrap {
            cluster_id,
            root: root_key_info(keyring.preferred(), cluster_id, FIRST_EPOCH),
            keys_elsewhere,
        })
    }

    /// Returns the operation that makes `key_id` the current root key.
    ///
    /// # Errors
    ///
    /// [`SealError::NotBootstrapped`] if the cluster is not bootstrapped, or
    /// [`SealError::UnknownRootKey`] if this node no longer has the key.
    pub(crate) fn next_root_key_op(
        &self,
        state: &State,
        key_id: RootKeyId,
    ) -> Result<Op, SealError> {
        let cluster_id = state.cluster_id().ok_or(SealError::NotBootstrapped)?;
        let current = state.current_root().ok_or(SealError::NotBootstrapped)?;
        let epoch = current.epoch.saturating_add(1);

        let keyring = self.keyring.load();
        let key = keyring.get(key_id).ok_or(SealError::UnknownRootKey {
            key_id: key_id.to_string(),
            epoch,
        })?;

        Ok(Op::BeginRootRotation {
            root: root_key_info(key, cluster_id, epoch),
        })
    }

    /// Replaces this sealer's root keys with the ones from `next`. A reload of the configuration
    /// calls this.
    pub fn replace(&self, next: &Self) {
        self.keyring.publish(Keyring::clone(&next.keyring.load()));
        self.sealers.publish(Vec::clone(&next.sealers.load()));
    }

    /// Returns the root keys of this node.
    pub fn keyring(&self) -> Arc<Keyring> {
        self.keyring.load_full()
    }

    /// Encrypts `plaintext` with the cluster's current root key, bound to the record's `kind` and
    /// `name`.
    ///
    /// # Errors
    ///
    /// [`SealError`] if the root key is unavailable, `plaintext` is too large, or the random number
    /// generator fails.
    pub fn seal(
        &self,
        state: &State,
        kind: &str,
        name: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, SealError> {
        let sealer = self.current_sealer(state)?;
        let random = random::array::<SEAL_RANDOM_BYTES>()?;
        Ok(sealer.seal(kind, name, plaintext, &random)?)
    }

    /// Decrypts a value that was encrypted for the record with this `kind` and `name`.
    ///
    /// # Errors
    ///
    /// [`SealError`] if the root key is unavailable or the ciphertext is not authentic.
    pub fn open(
        &self,
        state: &State,
        kind: &str,
        name: &str,
        sealed: &[u8],
    ) -> Result<SecretBytes, SealError> {
        let epoch = epoch_of(sealed);
        let root = state
            .roots()
            .iter()
            .find(|root| Some(root.epoch) == epoch)
            .ok_or(SealError::UnknownEpoch(epoch))?;
        Ok(self.sealer(state, root)?.open(kind, name, sealed)?)
    }

    /// Checks that this node has every root key that the cluster uses. A cluster that is not
    /// bootstrapped yet uses none.
    ///
    /// # Errors
    ///
    /// [`SealError`] for the first root key that is missing or wrong.
    pub fn check(&self, state: &State) -> Result<(), SealError> {
        state
            .roots()
            .iter()
            .try_for_each(|root| self.sealer(state, root).map(|_| ()))
    }

    /// Returns the `Sealer` for the cluster's current root key.
    ///
    /// # Errors
    ///
    /// [`SealError`] if the cluster is not bootstrapped, or the root key is missing or wrong.
    pub(crate) fn current_sealer(&self, state: &State) -> Result<Arc<Sealer>, SealError> {
        let root = state.current_root().ok_or(SealError::NotBootstrapped)?;
        self.sealer(state, root)
    }

    /// Returns the `Sealer` for `root` from the cache, or derives it.
    fn sealer(&self, state: &State, root: &RootKeyInfo) -> Result<Arc<Sealer>, SealError> {
        let cluster_id = state.cluster_id().ok_or(SealError::NotBootstrapped)?;
        let cache = self.sealers.load();
        let cached = cache.iter().find(|cached| {
            cached.cluster_id == cluster_id
                && cached.epoch == root.epoch
                && cached.key_id == RootKeyId(root.key_id)
        });
        if let Some(cached) = cached {
            return Ok(Arc::clone(&cached.sealer));
        }

        self.derive(cluster_id, root)
    }

    /// Derives the `Sealer` for `root` from this node's copy of the key, and adds it to the cache.
    /// Fails if the key is missing, or doesn't match the check value that the cluster stores.
    fn derive(&self, cluster_id: ClusterId, root: &RootKeyInfo) -> Result<Arc<Sealer>, SealError> {
        let key_id = RootKeyId(root.key_id);
        let name = key_id.to_string();
        let epoch = root.epoch;

        let keyring = self.keyring.load();
        let Some(key) = keyring.get(key_id) else {
            return Err(SealError::UnknownRootKey {
                key_id: name,
                epoch,
            });
        };

        let sealer = Sealer::new(key, cluster_id, epoch);
        if !bool::from(sealer.check_value().ct_eq(&root.check)) {
            return Err(SealError::WrongRootKey {
                key_id: name,
                epoch,
            });
        }

        let sealer = Arc::new(sealer);
        let mut cache = Vec::clone(&self.sealers.load());
        cache.push(CachedSealer {
            cluster_id,
            epoch,
            key_id,
            sealer: Arc::clone(&sealer),
        });
        // Concurrent calls may overwrite each other's entry. That is harmless, because this is only
        // a cache.
        self.sealers.publish(cache);
        Ok(sealer)
    }
}

/// Builds the non-secret metadata that the cluster stores for a root key, including its ID and key
/// check value.
fn root_key_info(key: &RootKey, cluster_id: ClusterId, epoch: Epoch) -> RootKeyInfo {
    RootKeyInfo {
        epoch,
        key_id: key.id().0,
        check: Sealer::new(key, cluster_id, epoch).check_value(),
    }
}
