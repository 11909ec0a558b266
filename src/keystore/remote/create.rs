//! Helpers for creating keys on remote services. They resolve creates with an unknown outcome, and
//! serialize creates within this process if the service has no atomic create.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use tokio::sync::{Mutex, MutexGuard};

use crate::StoreError;

/// Reads a key back to determine whether an uncertain `create` succeeded.
///
/// A create is uncertain if it got "already exists" or no response, but one of its attempts may
/// have taken effect. `written` is the value that was sent, `error` is the error of the create,
/// and `read_back` reads the current value.
///
/// If the stored value equals `written`, the create succeeded: values contain random keys, so no
/// other client can have written the same one. If no value can be read, the outcome remains
/// unknown, because the request may still be in flight.
///
/// # Errors
///
/// [`StoreError::Exists`] if a different value is stored. The original `error` if no value
/// can be read.
pub async fn resolve_uncertain_create(
    written: &[u8],
    error: StoreError,
    read_back: impl Future<Output = Result<SecretBytes, StoreError>>,
) -> Result<(), StoreError> {
    match read_back.await {
        // A constant-time comparison is unnecessary, because both values were sent to the keystore
        // anyway.
        Ok(stored) if stored.expose() == written => Ok(()),
        Ok(_) => Err(StoreError::Exists),
        Err(_) => Err(error),
    }
}

/// Serializes creates of the same name within this process.
pub struct NameLocks {
    stripes: Vec<Mutex<()>>,
    /// Has no random keys, so that a simulation is repeatable.
    hasher: BuildHasherDefault<DefaultHasher>,
}

/// Number of lock stripes. More stripes mean less contention between unrelated names.
const STRIPES: usize = 64;

impl NameLocks {
    /// Creates the locks, all unlocked.
    pub fn new() -> Self {
        Self {
            stripes: (0..STRIPES).map(|_| Mutex::new(())).collect(),
            hasher: BuildHasherDefault::new(),
        }
    }

    /// Locks the key name `name` within this process. The lock is case-insensitive, because some
    /// keystores are. Unrelated names may share a lock.
    pub async fn lock(&self, name: KeyName<'_>) -> MutexGuard<'_, ()> {
        self.lock_text(name.as_str()).await
    }

    /// Locks any stored name, like [`Self::lock`].
    pub async fn lock_text(&self, name: &str) -> MutexGuard<'_, ()> {
        let hash = self.hasher.hash_one(name.to_ascii_lowercase());
        let stripe = usize::try_from(hash % STRIPES as u64).unwrap_or(0);
        self.stripes[stripe].lock().await
    }
}

impl Default for NameLocks {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn resolve_with_stored(stored: Result<&[u8], StoreError>) -> Result<(), StoreError> {
        let error = StoreError::Unreachable {
            store: "test",
            source: "reset".into(),
        };
        let stored = stored.map(|value| SecretBytes::new(value.to_vec()));
        resolve_uncertain_create(b"mine", error, async { stored }).await
    }

    #[tokio::test]
    async fn the_stored_value_decides_whether_the_create_succeeded() {
        assert!(resolve_with_stored(Ok(b"mine")).await.is_ok());
        let other = resolve_with_stored(Ok(b"other")).await;
        assert!(matches!(other, Err(StoreError::Exists)));
    }

    #[tokio::test]
    async fn without_a_stored_value_the_outcome_stays_unknown() {
        let absent = resolve_with_stored(Err(StoreError::NotFound)).await;
        assert!(matches!(absent, Err(StoreError::Unreachable { .. })));
        let failed = resolve_with_stored(Err(StoreError::Overloaded { store: "test" })).await;
        assert!(matches!(failed, Err(StoreError::Unreachable { .. })));
    }

    #[tokio::test]
    async fn the_lock_on_a_name_is_exclusive() {
        let locks = NameLocks::new();
        let name = KeyName::parse("key").expect("a name");
        let held = locks.lock(name).await;
        let mut waiting = Box::pin(locks.lock(name));
        assert!(futures_util::poll!(&mut waiting).is_pending());
        drop(held);
        drop(waiting.await);
    }
}
