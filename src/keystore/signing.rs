//! Decodes stored signing keys, and runs their slow operations on threads of low priority.

use std::sync::LazyLock;
use std::time::Duration;

use keswick_base::secret::SecretBytes;
use keswick_base::tasks::pool::Pool;
use keswick_base::tasks::thread_counts::ThreadCounts;
use keswick_crypto::any_key::AnyKey;
use keswick_crypto::key_version::{DecodeError, KeyGenerationError};
use keswick_crypto::signing::{SigningKeyType, SigningKeyVersion, VersionUse, VersionedSigningKey};

use crate::StoreError;
use crate::versions::{StoredKey, VersionState, unsupported};

/// Maximum number of signatures that wait for a thread.
const SIGNATURES_WAITING_MAX: usize = 256;

/// Maximum number of RSA keys that wait to be generated.
const GENERATIONS_WAITING_MAX: usize = 16;

/// Time limit for generating a key, including the wait. The rest of `STORE_CALL_TIMEOUT` is for
/// storing the key.
const GENERATION_TIMEOUT: Duration = Duration::from_secs(12);

/// The threads that sign and verify. There are half as many as HTTP workers.
pub static SIGNING_THREADS: LazyLock<Pool> = LazyLock::new(|| {
    let threads = ThreadCounts::detect(ThreadCounts::WORKERS_MAX).unwrap_or(ThreadCounts::SMALLEST);
    Pool::start(
        "signing",
        (threads.workers / 2).max(1),
        SIGNATURES_WAITING_MAX,
    )
});

/// The thread that generates RSA keys. That takes so long that signatures must not wait behind it.
static RSA_GENERATION_THREAD: LazyLock<Pool> =
    LazyLock::new(|| Pool::start("rsa-generation", 1, GENERATIONS_WAITING_MAX));

/// Generates a version of a signing key, and returns its stored form.
///
/// # Errors
///
/// [`StoreError::Overloaded`] if the queue is full, or the key is not ready in time.
pub async fn generate(
    key_type: SigningKeyType,
    creator: String,
) -> Result<SecretBytes, StoreError> {
    // No keystore is involved yet, so errors name this step instead of a keystore.
    let store = "key generation";
    let pool = if key_type.is_rsa() {
        &RSA_GENERATION_THREAD
    } else {
        &SIGNING_THREADS
    };

    let work = pool.run(move || {
        Ok::<_, KeyGenerationError>(SigningKeyVersion::generate(key_type, creator)?.encode()?)
    });
    match tokio::time::timeout(GENERATION_TIMEOUT, work).await {
        Ok(Some(value)) => value.map_err(|error| StoreError::Failed {
            store,
            source: error.into(),
        }),
        // `None` means that the queue is full, and `Err` that the time limit has passed.
        Ok(None) | Err(_) => Err(StoreError::Overloaded { store }),
    }
}

/// Builds the error for the creation of a signing key, which the keystore doesn't support.
pub(crate) fn creation_unsupported(store: &'static str) -> StoreError {
    unsupported(
        store,
        "signing keys can be created only at a node of a cluster that stores its keys itself, and \
         not during a migration",
    )
}

impl StoredKey {
    /// Decodes all versions of an encryption key or a signing key.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if a stored value is not a valid key, or has another purpose than the first
    /// version.
    pub fn decode_any(&self) -> Result<AnyKey, DecodeError> {
        // Try an encryption key first. That decoder reports a signing key with a specific error.
        match self.decode() {
            Err(DecodeError::SigningKey) => decode(self).map(AnyKey::Signing),
            decoded => decoded.map(AnyKey::Encryption),
        }
    }
}

/// Decodes all versions of a signing key.
fn decode(stored: &StoredKey) -> Result<VersionedSigningKey, DecodeError> {
    let decode_version = |value: &SecretBytes| SigningKeyVersion::decode(value.expose());
    let allowed_use = |state| match state {
        VersionState::Enabled => VersionUse::SignAndVerify,
        // Other nodes may not have this version yet, and couldn't verify its signatures.
        VersionState::Added => VersionUse::Verify,
        VersionState::Disabled | VersionState::Removed { .. } | VersionState::Erased => {
            VersionUse::Nothing
        }
    };

    let mut key =
        VersionedSigningKey::new(decode_version(&stored.value)?, allowed_use(stored.first));
    for version in &stored.later {
        key.add(
            version.number,
            version.value.as_ref().map(decode_version).transpose()?,
            allowed_use(version.state),
        );
    }

    // `added` holds the removed keys that were merged into this key. The ignored flag selects an
    // HMAC key, which only matters for encryption keys.
    for (added, _) in &stored.added {
        key.added.push(decode(added)?);
    }

    key.is_disabled = stored.is_disabled;
    Ok(key)
}
