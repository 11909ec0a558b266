//! Deletes a key from the external keystore, while this node holds the
//! [claim](keswick_state_machine::ClaimRecord) on its name.

use keswick_base::effects::untracked;
use keswick_base::name::KeyName;
use keswick_keystore::StoreError;
use keswick_keystore::command::ChangeOutcome;
use keswick_keystore::migration::conflict::is_refusal;
use keswick_state_machine::PendingKeyChange;
use tokio::time::Instant;

use super::{CLAIM_RELEASE_TIMEOUT, CLAIM_WAIT_MAX, CoordinatedKeyStore, with_deadline};
use crate::error::timeout_error;
use crate::external::claims::HeldClaim;
use crate::external::keystore_selector::ActiveKeyStores;
use crate::replica::Replica;

impl<R: Replica> CoordinatedKeyStore<R> {
    /// Locks `name`, deletes the key, and releases the lock. Starts again if another request holds
    /// the lock.
    pub(super) async fn delete_claimed(
        &self,
        name: KeyName<'_>,
    ) -> Result<ChangeOutcome, StoreError> {
        self.check_key_location()?;
        let deadline = Instant::now() + CLAIM_WAIT_MAX;
        self.check_reachable(name).await?;

        loop {
            // In a case-insensitive keystore, `Key` and `key` are the same key, but have separate
            // locks. So check for locks on other spellings before and after locking this one.
            self.wait_until_other_spellings_unclaimed(name, deadline)
                .await?;
            // `untracked` keeps the write of the lock from marking the request as possibly applied.
            // A lock alone never deletes a key.
            let try_claim = untracked(self.claim(name, PendingKeyChange::Delete));
            let claim_if_free = with_deadline(deadline, try_claim).await?;
            if let Some(claim) = claim_if_free
                && let Some(claim) = self.resolve_spelling_race(name, claim, deadline).await?
            {
                let result = self.delete_as_holder(&claim, name, deadline).await;
                if result.is_ok() {
                    // A migration may have copied the key under several spellings.
                    self.delete_other_copies(name).await;
                }
                return result;
            }

            // Another request has locked this name or another spelling of it. Wait, and try again.
            self.wait_until_unclaimed(name, deadline).await?;
            if Instant::now() >= deadline {
                return Err(timeout_error());
            }
        }
    }

    /// Deletes the key, from both keystores during a migration, and releases the lock unless the
    /// outcome is unknown.
    async fn delete_as_holder(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        deadline: Instant,
    ) -> Result<ChangeOutcome, StoreError> {
        let result = match self.active_keystores_for_holder(claim)? {
            ActiveKeyStores::One(side) => side.delete(claim, name).await,
            ActiveKeyStores::Both { pair, .. } => pair.delete(claim, name).await,
        };

        match result {
            Ok(_) | Err(StoreError::NotFound) => {
                // Wait until the lock is released, because only then do other nodes drop the key
                // from their caches.
                let deadline = deadline.max(Instant::now() + CLAIM_RELEASE_TIMEOUT);
                let is_released = with_deadline(deadline, self.claims.release(claim)).await?;
                if !is_released {
                    // Another node has taken the lock over, and will release it.
                    self.wait_until_unclaimed(name, deadline).await?;
                }
            }
            // The keystore has certainly not deleted the key.
            Err(ref error) if is_refusal(error) => self.release_best_effort(claim).await,
            // Keep the lock, because the keystore may still carry out the deletion.
            Err(_) => {}
        }

        result
    }

    /// Checks that the keystore responds. Call this before deleting `name`, and before releasing
    /// the lock of a deletion that another node has left unfinished.
    ///
    /// When the lock of a deletion is released, all nodes drop the key from their caches. That must
    /// not happen during an outage, when the caches have the only usable copies.
    pub(super) async fn check_reachable(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        // Read the source of a migration directly, because other reads fall back to the target.
        let pair = self.migration_pair()?;
        let store = pair.map_or(&*self.store, |pair| pair.from.store());

        match store.get(name).await {
            Err(error @ (StoreError::Unreachable { .. } | StoreError::Unavailable { .. })) => {
                Err(error)
            }
            // Any other result, including `NotFound`, doesn't indicate an outage.
            _ => Ok(()),
        }
    }
}
