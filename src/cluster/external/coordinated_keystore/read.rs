//! Reads a key from the external keystore, taking into account that another node may be creating
//! the key or may just have deleted it.

use keswick_base::limits::LIVE_COPY_TIMEOUT;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_keystore::StoreError;
use keswick_keystore::remote::WasDeleted;
use tokio::time::Instant;

use super::{CLAIM_WAIT_MAX, CoordinatedKeyStore};
use crate::replica::Replica;

impl<R: Replica> CoordinatedKeyStore<R> {
    /// Reads a key for a request. If the key is being created, waits for that creation.
    pub(super) async fn load(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        self.check_key_location()?;

        let must_be_definitive = false;
        let result = match self.read(name, must_be_definitive).await {
            // `NotFound` would be correct, because the creation is not acknowledged yet. But the
            // key is about to exist, so wait for it. The same holds if the keystore is still
            // deleting an earlier key, and frees the name by itself.
            Err(
                StoreError::NotFound
                | StoreError::Deleted {
                    frees_itself: true, ..
                },
            ) if self.is_being_created(name) => {
                self.wait_until_unclaimed(name, Instant::now() + CLAIM_WAIT_MAX)
                    .await?;
                self.read(name, must_be_definitive).await
            }
            result => result,
        };

        if result.is_ok() {
            self.copy_unlisted(name).await;
        }

        // Check again: a migration may have switched to another keystore during the read. The
        // result from the former keystore would then stay cached for a long time.
        self.check_key_location()?;
        result
    }

    /// Reads a key from the keystore.
    ///
    /// `get` may be served by a keystore replica that still has a deleted key, whereas `get_newest`
    /// queries the primary. So:
    ///
    /// * If this key was deleted recently, only the primary is queried.
    /// * If it may have been deleted, or with `must_be_definitive`, the primary must confirm a key
    ///   that `get` has found, unless the primary is down.
    /// * Otherwise the result of `get` is returned.
    pub(super) async fn read(
        &self,
        name: KeyName<'_>,
        must_be_definitive: bool,
    ) -> Result<SecretBytes, StoreError> {
        let was_deleted = self
            .claims
            .replica()
            .with_state(|state| self.deletions.was_deleted(state, name.as_str()));
        if was_deleted == WasDeleted::Yes {
            return self.store.get_newest(name).await;
        }

        let value = self.store.get(name).await?;
        if was_deleted == WasDeleted::No && !must_be_definitive {
            return Ok(value);
        }

        match self.store.get_newest(name).await {
            // Use the replica's result, so that keys that were not deleted stay usable while the
            // primary is down.
            Err(StoreError::Unavailable { .. } | StoreError::Unreachable { .. }) => Ok(value),
            result => result,
        }
    }

    /// Returns whether `name` is claimed for a creation. Only such a
    /// [claim](keswick_state_machine::ClaimRecord) stores an encrypted (sealed) key.
    fn is_being_created(&self, name: KeyName<'_>) -> bool {
        self.claims
            .find(name.as_str())
            .is_some_and(|claim| claim.sealed().is_some())
    }

    /// During a [migration](keswick_state_machine::Migration), copies a key that was just read to
    /// the target. The background copy finds only the keys that the source keystore lists, and some
    /// sources omit a key for hours.
    ///
    /// If the copy fails, the next read tries again. If it leaves its claim behind, another node
    /// releases that.
    async fn copy_unlisted(&self, name: KeyName<'_>) {
        let Ok(Some(pair)) = self.migration_pair() else {
            return;
        };

        // A case-insensitive source keystore lists only one spelling of each name, but clients may
        // use others. A case-sensitive target needs a copy under each spelling that is in use.
        let has_spellings = pair.from.store().properties().ignores_case
            && !pair.to.store().properties().ignores_case;
        let lists_late = !pair.from.store().properties().listing_lag.is_zero();
        if !lists_late && !has_spellings {
            return;
        }

        // Skip the copy if too many are in flight. The leader copies the key once it is listed, or
        // the next read does.
        let Ok(_permit) = self.copies.try_acquire() else {
            return;
        };

        let copy_if_missing = async {
            let target_value = pair.to.store().get(name).await;
            if let Err(StoreError::NotFound | StoreError::Deleted { .. }) = target_value {
                drop(self.copy(name).await);
            }
        };
        drop(tokio::time::timeout(LIVE_COPY_TIMEOUT, copy_if_missing).await);
    }
}
