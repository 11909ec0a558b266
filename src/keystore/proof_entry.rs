//! Finds out whether two configurations refer to the same keystore. Equal keys don't prove that,
//! because a copy has them too.
//!
//! The proof is a temporary entry with a random name and value, which is written to one keystore
//! and looked up in the other. Keystores in a directory use a temporary file instead.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::task;
use keswick_crypto::random;
use tokio::runtime::Handle;

use crate::fs::AsyncDirectory;
use crate::{KeyStore, StoreError};

/// Time after which a temporary entry is looked up again, in a keystore whose writes can take a
/// moment to show.
const ENTRY_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Returns whether what is written to `first` can be read from `second`. Leaves nothing behind in
/// either keystore.
///
/// # Errors
///
/// [`StoreError`] if a keystore fails, or `first` rejects the temporary entry.
pub(crate) async fn is_same_keystore(
    first: &Arc<dyn KeyStore>,
    second: &dyn KeyStore,
) -> Result<bool, StoreError> {
    match (first.files(), second.files()) {
        (Some(first_files), Some(second_files)) => {
            is_same_directory(first_files, second_files).await
        }
        (None, None) => is_same_service(first, second).await,
        // Only one of the keystores is a directory.
        _ => Ok(false),
    }
}

/// Returns whether a temporary file that is created in `first` appears in `second`.
async fn is_same_directory(
    first: &AsyncDirectory,
    second: &AsyncDirectory,
) -> Result<bool, StoreError> {
    let marker = first
        .create_probe_file()
        .await
        .ok_or_else(|| StoreError::Failed {
            store: "keystore",
            source: "failed to create a file in the directory".into(),
        })?;

    let is_seen = second.has_probe_file(&marker).await;
    first.remove_probe_file(marker).await;
    is_seen
}

/// Returns whether a temporary entry that is created in `first` appears in `second`.
async fn is_same_service(
    first: &Arc<dyn KeyStore>,
    second: &dyn KeyStore,
) -> Result<bool, StoreError> {
    let entry = ProofEntry::create(first).await?;
    // The name comes from `proof_text`, so parsing can't fail and the error is never returned.
    let name = KeyName::parse_proof(&entry.name).ok_or(StoreError::NotFound)?;
    let is_seen = match read_entry(second, name).await {
        // An entry that `second` can't decrypt is not readable from it, so the keystores differ.
        Err(StoreError::NotFound | StoreError::NotAuthentic { .. }) => Ok(false),
        result => result.map(|value| value == entry.value),
    };

    entry.remove().await;
    is_seen
}

/// Reads a temporary entry that has just been created. If the entry is missing from a keystore that
/// lists new entries late, the write may not be visible yet, so the read is repeated once.
pub async fn read_entry(
    store: &dyn KeyStore,
    name: KeyName<'_>,
) -> Result<SecretBytes, StoreError> {
    match store.get(name).await {
        Err(StoreError::NotFound) if !store.properties().listing_lag.is_zero() => {
            tokio::time::sleep(ENTRY_RETRY_DELAY).await;
            store.get(name).await
        }
        result => result,
    }
}

/// A temporary keystore entry with a random name and value. It is removed when it is dropped.
pub struct ProofEntry {
    /// Random name of the entry.
    pub name: String,
    /// Value of the entry.
    pub value: SecretBytes,
    /// The keystore that may have the entry. `None` if the entry is known not to exist.
    store: Option<Arc<dyn KeyStore>>,
}

impl ProofEntry {
    /// Creates an entry in `store`.
    pub async fn create(store: &Arc<dyn KeyStore>) -> Result<Self, StoreError> {
        let random = || {
            random::array::<16>()
                .map(u128::from_be_bytes)
                .map_err(|error| StoreError::Failed {
                    store: "keystore",
                    source: error.into(),
                })
        };
        let mut entry = Self {
            name: KeyName::proof_text(random()?),
            value: SecretBytes::new(format!("{:032x}", random()?).into_bytes()),
            store: Some(Arc::clone(store)),
        };

        // `parse_proof` accepts every result of `proof_text`, so the error is never returned.
        let name = KeyName::parse_proof(&entry.name).ok_or(StoreError::NotFound)?;
        let result = store.create(name, entry.value.clone()).await;
        // After a transient error the entry may exist anyway, so dropping `entry` must remove it.
        if result.as_ref().is_err_and(|error| !error.is_transient()) {
            entry.store = None;
        }
        result.map(|()| entry)
    }

    /// Removes the entry. A failure is only logged.
    pub async fn remove(mut self) {
        if let Some(store) = &self.store {
            remove_entry(&**store, &self.name).await;
        }
        // Clear the field only now, so that `drop` removes the entry if this call is cancelled.
        self.store = None;
    }
}

impl Drop for ProofEntry {
    /// Removes the entry in the background, unless [`ProofEntry::remove`] has finished or the entry
    /// was never created.
    fn drop(&mut self) {
        if let (Some(store), Ok(runtime)) = (self.store.take(), Handle::try_current()) {
            let name = std::mem::take(&mut self.name);
            drop(task::spawn_unsupervised_on(&runtime, async move {
                remove_entry(&*store, &name).await;
            }));
        }
    }
}

async fn remove_entry(store: &dyn KeyStore, name: &str) {
    let Some(name) = KeyName::parse_proof(name) else {
        return;
    };

    match store.delete(name).await {
        Ok(()) | Err(StoreError::NotFound) => {}
        Err(problem) => tracing::warn!(
            %problem,
            "failed to remove the temporary entry '{name}' from the keystore; it can be deleted"
        ),
    }
}
