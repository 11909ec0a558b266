//! Creates a key in the external keystore, while this node holds the
//! [claim](keswick_state_machine::ClaimRecord) on its name.

use std::time::Duration;

use keswick_base::limits::DELETION_POLL_INTERVAL;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_keystore::StoreError;
use keswick_keystore::migration::conflict::is_refusal;
use keswick_keystore::remote::WasDeleted;
use keswick_raft::{ClusterError, ProposeError};
use keswick_state_machine::{PendingKeyChange, Rejection, Sealed, State};
use tokio::time::Instant;

use super::{CLAIM_WAIT_MAX, CoordinatedKeyStore, claim_error, claim_record, with_deadline};
use crate::error::{failed, timeout_error, unavailable};
use crate::external::claims::HeldClaim;
use crate::external::keystore_selector::ActiveKeyStores;
use crate::external::migration_pair::KeyCreationOutcome;
use crate::replica::Replica;
use crate::root_key::records::CLAIM_KIND;

/// How long a creation waits for the keystore to finish deleting an earlier key of the same name,
/// if this node has not seen the cluster request that deletion. The wait is short, because such a
/// deletion may take weeks, and an [edge server](keswick_keystore::kes::KesStore) waits only 5 s
/// for the response.
const FOREIGN_DELETION_WAIT_MAX: Duration = Duration::from_secs(3);

/// Maximum number of attempts to lock a name for a new key. An attempt fails if the root key is
/// rotated after the key value was encrypted.
const SEAL_ATTEMPTS_MAX: usize = 3;

impl<R: Replica> CoordinatedKeyStore<R> {
    /// Locks `name`, writes the key to the keystore, and releases the lock. Starts again if another
    /// request holds the lock.
    pub(super) async fn create_claimed(
        &self,
        name: KeyName<'_>,
        value: SecretBytes,
    ) -> Result<(), StoreError> {
        self.check_key_location()?;

        let deadline = Instant::now() + CLAIM_WAIT_MAX;
        // Some keystores delete in the background, and keep the name taken until they are done.
        // Wait longer for that if the cluster itself has just deleted the key.
        let was_deleted = |state: &State| self.deletions.was_deleted(state, name.as_str());
        let deletion_deadline = match self.claims.replica().with_state(was_deleted) {
            WasDeleted::Yes => deadline,
            _ => Instant::now() + FOREIGN_DELETION_WAIT_MAX,
        };

        loop {
            // Read first, to avoid locking the name if the key exists or the keystore is
            // unreachable.
            let must_be_definitive = true;
            match self.read(name, must_be_definitive).await {
                Err(StoreError::NotFound) => {}
                Ok(_) => return Err(StoreError::Exists),
                // The keystore is still deleting an earlier key with this name. Wait before locking
                // the name, or the lock would expire too soon.
                Err(StoreError::Deleted {
                    frees_itself: true, ..
                }) if Instant::now() < deletion_deadline => {
                    tokio::time::sleep(DELETION_POLL_INTERVAL).await;
                    continue;
                }
                Err(error) => return Err(error),
            }

            // In a case-insensitive keystore, `Key` and `key` are the same key, but have separate
            // locks. So check for locks on other spellings before and after locking this one.
            self.wait_until_other_spellings_unclaimed(name, deadline)
                .await?;
            let claim_if_free = with_deadline(deadline, self.claim_creation(name, &value)).await?;
            if let Some(claim) = claim_if_free
                && let Some(claim) = self.resolve_spelling_race(name, claim, deadline).await?
            {
                return self.create_as_holder(&claim, name, &value).await;
            }

            // Another request is creating or deleting the key. Wait for it and try again.
            self.wait_until_unclaimed(name, deadline).await?;
            if Instant::now() >= deadline {
                return Err(timeout_error());
            }
        }
    }

    /// Writes the key, and releases the lock. If the outcome of the write is unknown, the lock
    /// stays, so that a node takes it over later and finishes the creation.
    async fn create_as_holder(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<(), StoreError> {
        let outcome = match self.write(claim, name, value).await {
            Ok(outcome) => outcome,
            Err(error) => {
                // Release the lock only if the keystore definitely rejected the write. After any
                // other error, the write may still succeed.
                if is_refusal(&error) {
                    self.release_best_effort(claim).await;
                }
                return Err(error);
            }
        };

        self.release_best_effort(claim).await;
        match outcome {
            KeyCreationOutcome::Stored => Ok(()),
            KeyCreationOutcome::NameTaken => Err(StoreError::Exists),
        }
    }

    /// Tries to lock `name`. The lock holds the encrypted `value`, so that another node can finish
    /// the creation. Returns `None` if another request holds the lock.
    async fn claim_creation(
        &self,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<Option<HeldClaim>, StoreError> {
        for _ in 0..SEAL_ATTEMPTS_MAX {
            let sealed = self.claims.replica().with_state(|state| {
                self.seals
                    .seal(state, CLAIM_KIND, name.as_str(), value.expose())
            });
            let change = PendingKeyChange::Create(Sealed::from(sealed.map_err(failed)?));

            match self
                .claims
                .try_claim(name.as_str(), claim_record(change))
                .await
            {
                // Retry, because the root key was rotated before the proposal was applied.
                Err(ProposeError::Rejected(Rejection::WrongEpoch)) => {}
                result => return result.map_err(claim_error),
            }
        }

        Err(unavailable(ClusterError::TimedOut))
    }

    /// Stores the key, unless one with this name already exists.
    pub(super) async fn write(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<KeyCreationOutcome, StoreError> {
        match self.active_keystores_for_holder(claim)? {
            ActiveKeyStores::One(side) => side.write(claim, name, value).await,
            ActiveKeyStores::Both { pair, .. } => pair.create(claim, name, value).await,
        }
    }
}
