//! Cleans up after a node that has begun to change a key, and has abandoned the change.
//!
//! A node holds a [claim](keswick_state_machine::ClaimRecord) on a key name while it changes the
//! key. If the claim stays for too long, another node takes it over, cleans up, and releases it.
//! The cleanup depends on the change:
//!
//! * A creation is finished: the node writes the key, which is stored in the claim.
//! * A deletion is not carried out. During a [migration](keswick_state_machine::Migration), the
//!   node only makes the target match the source keystore.
//! * A copy is repeated, unless the target already has the key.

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_keystore::StoreError;
use keswick_keystore::migration::conflict::{Conflict, is_refusal};
use keswick_state_machine::{
    KeyLocation, MigrationStep, PendingKeyChange, RequestId, Sealed, State,
};
use tokio::time::Instant;

use super::{CoordinatedKeyStore, with_deadline};
use crate::error::{failed, timeout_error};
use crate::external::claims::HeldClaim;
use crate::external::migration_pair::MigrationSide;
use crate::replica::Replica;
use crate::root_key::records::CLAIM_KIND;

/// The keystores in which an abandoned change is cleaned up.
enum UsableKeyStores<'a, R: Replica> {
    /// The external keystore and, during a migration, the cluster's own.
    All,
    /// Only the cluster's own keystore, because the external one is down while a migration into the
    /// cluster is ending.
    ClusterOnly(MigrationSide<'a, R>),
}

impl<R: Replica> CoordinatedKeyStore<R> {
    /// Waits until a key name is no longer claimed. If the claim holder takes too long, takes over
    /// the claim and finishes the pending change.
    pub(super) async fn wait_until_unclaimed(
        &self,
        name: KeyName<'_>,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        loop {
            // Read the applied index before checking the claim, so that no wakeup is missed.
            let index = self.claims.replica().applied_index();
            let Some(record) = self.claims.find(name.as_str()) else {
                return Ok(());
            };

            let overdue_at = self.claims.overdue_at(name.as_str(), record.holder);
            let now = Instant::now();
            if now >= overdue_at {
                with_deadline(deadline, self.take_over_and_finish(name, record.holder)).await?;
            } else if now >= deadline {
                return Err(timeout_error());
            } else {
                let until = overdue_at.min(deadline);
                self.claims.wait_for_change(index, until).await?;
            }
        }
    }

    /// Takes over an abandoned claim, finishes any pending key creation, and releases the claim.
    /// Does nothing if `holder` no longer holds the claim.
    pub(crate) async fn take_over_and_finish(
        &self,
        name: KeyName<'_>,
        holder: RequestId,
    ) -> Result<(), StoreError> {
        // A node that can't take part in a migration would write to only one of the two keystores.
        self.check_key_location()?;

        let keystores = self.usable_keystores().await;
        let uses_external_keystore = matches!(keystores, UsableKeyStores::All);

        // Releasing the claim of a deletion drops the key from all caches. So keep the claim during
        // an outage of the keystore, when the caches have the only usable copies.
        let is_deletion = self
            .claims
            .find(name.as_str())
            .is_some_and(|record| record.change == PendingKeyChange::Delete);
        if is_deletion && uses_external_keystore {
            self.check_reachable(name).await?;
        }

        let Some(claim) = self.claims.take_over(name.as_str(), holder).await? else {
            return Ok(());
        };

        // Re-read the claim, because a rotation of the root key may have re-encrypted the key value
        // in it. If the claim is gone, yet another node has taken it over, and finishes the change.
        let Some(record) = self.claims.held_record(&claim) else {
            return Ok(());
        };

        // Only the claim of a creation holds an encrypted key.
        if let Some(sealed) = record.sealed() {
            let value = self.decrypt_claimed_key(name, sealed)?;
            match keystores {
                UsableKeyStores::ClusterOnly(cluster) => {
                    cluster.write(&claim, name, &value).await?;
                }
                UsableKeyStores::All => self.write_or_abandon(&claim, name, &value).await?,
            }
        } else if uses_external_keystore {
            let may_remove = record.change == PendingKeyChange::Delete;
            self.reconcile_if_migrating(&claim, name, may_remove)
                .await?;
        }

        self.claims.release(&claim).await.map(drop)
    }

    /// Decrypts the key that is stored in the claim of a creation.
    fn decrypt_claimed_key(
        &self,
        name: KeyName<'_>,
        sealed: &Sealed,
    ) -> Result<SecretBytes, StoreError> {
        self.claims.replica().with_state(|state| {
            self.seals
                .open(state, CLAIM_KIND, name.as_str(), sealed)
                .map_err(failed)
        })
    }

    /// Brings the target of a migration in line with the source keystore, because an abandoned
    /// deletion or copy may have changed only one of them. `may_remove` allows removing the
    /// target's key.
    async fn reconcile_if_migrating(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        may_remove: bool,
    ) -> Result<(), StoreError> {
        let Some(pair) = self.active_keystores_for_holder(claim)?.pair() else {
            // No migration is in progress.
            return Ok(());
        };

        pair.reconcile(claim, name, may_remove)
            .await
            .map(drop)
            .or_else(ignore_conflict)
    }

    /// Returns `ClusterOnly` if a migration into the cluster is in its last step, the cut-over, and
    /// the external keystore doesn't respond.
    ///
    /// The cut-over waits for all pending changes, so a lost keystore would block it forever. The
    /// changes are therefore settled in the cluster alone. No client has learned their outcome, so
    /// a deletion may or may not take effect.
    async fn usable_keystores(&self) -> UsableKeyStores<'_, R> {
        let location = self.claims.replica().with_state(State::key_location);
        let KeyLocation::Migrating(migration) = location else {
            return UsableKeyStores::All;
        };
        if !migration.into_cluster || migration.step != MigrationStep::CuttingOver {
            return UsableKeyStores::All;
        }

        let Ok(Some(pair)) = self.migration_pair() else {
            return UsableKeyStores::All;
        };
        let is_source_down = pair.from.store().status().await.is_err();
        if is_source_down {
            UsableKeyStores::ClusterOnly(pair.to)
        } else {
            UsableKeyStores::All
        }
    }

    /// Finishes an abandoned key creation by writing the value stored with its claim.
    ///
    /// Gives up if the keystore rejects the value and doesn't have the key. This is safe because no
    /// client has learned that the key exists.
    async fn write_or_abandon(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<(), StoreError> {
        let Err(error) = self.write(claim, name, value).await else {
            return Ok(());
        };

        // After a timeout or an outage, the write may still take effect, so the claim must stay.
        let has_responded = is_refusal(&error) || matches!(error, StoreError::Failed { .. });
        if has_responded && self.try_abandon_creation(claim, name, value).await? {
            tracing::warn!(key = %name, %error, "key creation abandoned: rejected by the keystore");
            return Ok(());
        }

        Err(error)
    }

    /// Tries to abandon a failed key creation. Returns `true` if no key is left behind.
    async fn try_abandon_creation(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<bool, StoreError> {
        if let Some(pair) = self.active_keystores_for_holder(claim)?.pair() {
            return pair.abandon_creation(claim, name, value).await;
        }

        match claim.run_within_lease(self.store.get_newest(name)).await {
            Err(StoreError::NotFound | StoreError::Deleted { .. }) => Ok(true),
            _ => Ok(false),
        }
    }
}

/// Ignores the error if the migration target has a different key with the same name. The background
/// copy task reports such conflicts.
fn ignore_conflict(error: StoreError) -> Result<(), StoreError> {
    match Conflict::of(&error) {
        Some(_) => Ok(()),
        None => Err(error),
    }
}
