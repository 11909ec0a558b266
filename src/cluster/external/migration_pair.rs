//! The source and target keystores of a migration. While both are in use, every change goes to
//! both.
//!
//! The source has all keys, and is authoritative for every name that isn't locked. A node locks a
//! key name with a [claim](keswick_state_machine::ClaimRecord) before changing the key. Both
//! keystores agree when the lock is released:
//!
//! * A creation writes to the target first. Reads use the source, so no client sees a key that the
//!   target rejects.
//! * A deletion removes the target's key only if it equals the source's key. That comparison needs
//!   the source's key, so the source is changed last. If the deletion stops in between, no client
//!   has seen the key disappear.
//! * A node that takes over an abandoned deletion or copy makes the target match the source.
//!
//! A *keystore refusal* is an error after which the keystore is certainly unchanged. After any
//! other error, the change may still take effect.

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_keystore::command::{Change, ChangeOutcome, KeyCommand};
use keswick_keystore::comparison::{KeyComparison, is_written_value, read_key};
use keswick_keystore::migration::conflict::{
    Conflict, ReconcileOutcome, ReconcileStep, is_refusal,
};
use keswick_keystore::{KeyStore, StoreError};

use crate::error::cluster_unavailable;
use crate::external::claims::HeldClaim;
use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;

/// The source or target keystore of a migration. Changing a key requires a lock on its name.
pub(crate) enum MigrationSide<'a, R: Replica> {
    /// The external keystore.
    External(&'a dyn KeyStore),
    /// The cluster's own keystore. The state machine rejects changes from a node that has lost its
    /// lock.
    Cluster(&'a RaftKeyStore<R>),
}

/// Source and target of a migration.
pub(crate) struct MigrationPair<'a, R: Replica> {
    pub(crate) from: MigrationSide<'a, R>,
    pub(crate) to: MigrationSide<'a, R>,
    /// Whether every key in the target is known to be a copy from the source keystore.
    pub(crate) target_has_only_copies: bool,
}

impl<'a, R: Replica> MigrationSide<'a, R> {
    /// Returns the keystore, for reading.
    pub(crate) fn store(&self) -> &'a dyn KeyStore {
        match self {
            Self::External(store) => *store,
            Self::Cluster(records) => *records,
        }
    }

    async fn get(&self, claim: &HeldClaim, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        claim.run_within_lease(self.store().get_newest(name)).await
    }

    /// Like [`Self::get`], but fails if the value doesn't resemble a key, because another program
    /// that shares the keystore has written it.
    async fn get_key(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
    ) -> Result<SecretBytes, StoreError> {
        claim.run_within_lease(read_key(self.store(), name)).await
    }

    async fn create(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<(), StoreError> {
        match self {
            Self::External(store) => {
                claim
                    .run_within_lease(store.create(name, value.clone()))
                    .await
            }
            Self::Cluster(records) => {
                let creation = records.create_as_holder(claim.holder(), name, value);
                claim.run_within_lease(creation).await
            }
        }
    }

    /// Deletes a key, and fails if the lock's lease expires first.
    pub(crate) async fn delete(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
    ) -> Result<ChangeOutcome, StoreError> {
        match self {
            Self::External(store) => {
                let command = KeyCommand::new(name, Change::Delete);
                claim.run_within_lease(store.change(&command)).await
            }
            Self::Cluster(records) => claim
                .run_within_lease(records.delete_as_holder(claim.holder(), name))
                .await
                .map(Into::into),
        }
    }

    /// Stores a key unless the name is taken. Returns whether the name now holds `value` or a
    /// different key.
    ///
    /// Reads the key back if necessary, so that the result is correct even if `create` is not
    /// atomic or an earlier attempt succeeded.
    pub(crate) async fn write(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<KeyCreationOutcome, StoreError> {
        match self.create(claim, name, value).await {
            Ok(()) if self.store().properties().has_atomic_create => {
                return Ok(KeyCreationOutcome::Stored);
            }
            Ok(()) | Err(StoreError::Exists) => {}
            Err(error) => return Err(error),
        }

        match is_written_value(self.get(claim, name).await, value) {
            Ok(true) => Ok(KeyCreationOutcome::Stored),
            Ok(false) => Ok(KeyCreationOutcome::NameTaken),
            // The key was deleted again, or the read returned stale data.
            Err(StoreError::NotFound | StoreError::Deleted { .. }) => Err(cluster_unavailable(
                "the key disappeared while it was being created",
            )),
            Err(error) => Err(error),
        }
    }

    /// Stores a copy of a key. Reads it back even after an atomic create, because it will soon be
    /// the only copy. Fails with a [`Conflict`] if the name has another value.
    async fn write_copy(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<(), StoreError> {
        // The outcome of the write is not needed, because the read below checks the value again.
        self.write(claim, name, value).await?;
        if is_written_value(self.get(claim, name).await, value)? {
            Ok(())
        } else {
            Err(Conflict::Differs.error())
        }
    }
}

/// What to do with a key that only the target of a migration has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteBack {
    /// Only report the key.
    DryRun,
    /// Write the key to the source keystore.
    Write,
}

/// What [`MigrationPair::write_back`] has found under a key name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteBackFinding {
    /// Only the target had the key.
    OnlyInTarget,
    /// The source keystore has the same key, or the target has no key.
    NothingToWrite,
}

/// Which value is stored under a key name after an attempt to create the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyCreationOutcome {
    /// The requested value is stored.
    Stored,
    /// A different value was already stored.
    NameTaken,
}

/// Treats `NotFound` as a successful deletion.
fn ignore_not_found(result: Result<ChangeOutcome, StoreError>) -> Result<(), StoreError> {
    match result {
        Err(StoreError::NotFound) => Ok(()),
        result => result.map(drop),
    }
}

impl<R: Replica> MigrationPair<'_, R> {
    /// Stores `value` in both keystores, unless the source keystore has a different value.
    ///
    /// The target is written first. If the source then rejects the key, the copy in the target is
    /// removed. If that removal fails, the error is a temporary one. The caller then keeps the
    /// lock, and the node that takes it over cleans up.
    pub(crate) async fn create(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<KeyCreationOutcome, StoreError> {
        match self.from.get(claim, name).await {
            // An earlier attempt of this creation has written the source keystore. Continue, to
            // finish it.
            Ok(stored) if stored == *value => {}
            Err(StoreError::NotFound | StoreError::Deleted { .. }) => {}
            // The source keystore has another value under this name, or one that fails its
            // integrity check.
            Ok(_) | Err(StoreError::NotAuthentic { .. }) => {
                // An earlier attempt may have left the value in the target.
                self.remove_copy(claim, name, Some(value))
                    .await
                    .map_err(cluster_unavailable)?;
                return Ok(KeyCreationOutcome::NameTaken);
            }
            Err(error) => return Err(error),
        }

        if self.to.write(claim, name, value).await? == KeyCreationOutcome::NameTaken {
            return Err(Conflict::Differs.error());
        }

        match self.from.write(claim, name, value).await {
            Ok(KeyCreationOutcome::Stored) => Ok(KeyCreationOutcome::Stored),
            // This only happens if a writer outside this cluster changes the source keystore.
            Ok(KeyCreationOutcome::NameTaken) => {
                self.remove_copy(claim, name, Some(value))
                    .await
                    .map_err(cluster_unavailable)?;
                Ok(KeyCreationOutcome::NameTaken)
            }
            // The source keystore certainly lacks the key, so undo the write to the target.
            Err(error) if is_refusal(&error) => {
                self.remove_copy(claim, name, Some(value))
                    .await
                    .map_err(cluster_unavailable)?;
                Err(error)
            }
            // The source keystore may still store the key, so the copy stays until the lock is
            // taken over.
            Err(error) => Err(error),
        }
    }

    /// Abandons a creation by removing `value` from the target. Returns `false` and does nothing if
    /// the source keystore has the key, because a client may have seen it.
    pub(crate) async fn abandon_creation(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<bool, StoreError> {
        match self.from.get(claim, name).await {
            Ok(_) => Ok(false),
            Err(StoreError::NotFound | StoreError::Deleted { .. }) => {
                self.remove_copy(claim, name, Some(value)).await?;
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }

    /// Deletes the key from both keystores. A key in the target that is not a copy of the source
    /// keystore's key is left alone.
    pub(crate) async fn delete(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
    ) -> Result<ChangeOutcome, StoreError> {
        let value = match self.from.get(claim, name).await {
            Ok(value) => Some(value),
            // A key that fails its integrity check can be deleted, but has no value to compare.
            Err(StoreError::NotAuthentic { .. }) => None,
            Err(error) => return Err(error),
        };

        self.remove_copy(claim, name, value.as_ref())
            .await
            .map_err(cluster_unavailable)?;

        match self.from.delete(claim, name).await {
            // The source keystore keeps the key, but the target's copy is already gone. Report a
            // temporary error so that the lock stays held. The node that takes over the lock then
            // copies the key again.
            Err(error) if is_refusal(&error) => Err(cluster_unavailable(error)),
            result => result,
        }
    }

    /// Removes the target's key if it equals `value`. Without a `value`, removes it only if
    /// `target_has_only_copies` is set.
    async fn remove_copy(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        value: Option<&SecretBytes>,
    ) -> Result<(), StoreError> {
        let is_copy = match self.to.get(claim, name).await {
            Ok(found) => match value {
                Some(value) => found == *value,
                None => self.target_has_only_copies,
            },
            // The target's key is unreadable, so it can't be shown to equal a `value`.
            Err(StoreError::NotAuthentic { .. }) => value.is_none() && self.target_has_only_copies,
            Err(StoreError::NotFound | StoreError::Deleted { .. }) => false,
            Err(error) if error.is_foreign_entry() => false,
            Err(error) => return Err(error),
        };

        if is_copy {
            ignore_not_found(self.to.delete(claim, name).await)
        } else {
            Ok(())
        }
    }

    /// Brings the target in line with the source keystore for one key, and verifies any write by
    /// reading it back.
    ///
    /// Never overwrites a key. Removes a key only if it is a known copy and `may_remove` is set,
    /// which means that a deletion was started. Any other difference fails with a [`Conflict`].
    pub(crate) async fn reconcile(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        may_remove: bool,
    ) -> Result<ReconcileOutcome, StoreError> {
        let source_key = self.from.get_key(claim, name).await;
        let target_key = self.to.get_key(claim, name).await;

        let comparison = KeyComparison::of(source_key, target_key)?;
        // Decides whether a key that only the target has is removed. Its value doesn't matter.
        let is_removable = |_value: &SecretBytes| may_remove && self.target_has_only_copies;

        match ReconcileStep::of(comparison, is_removable)? {
            ReconcileStep::None(outcome) => return Ok(outcome),
            ReconcileStep::Remove(_) => ignore_not_found(self.to.delete(claim, name).await)?,
            ReconcileStep::Copy(value) => self.to.write_copy(claim, name, &value).await?,
        }

        // Callers only need to know that the target has changed, so a removal counts as `Copied`
        // too.
        Ok(ReconcileOutcome::Copied)
    }

    /// Finds out whether only the target has the key `name`, and writes it back to the source
    /// keystore if `mode` says so. A roll-back needs this, because the source may have lost a key
    /// since it was copied, for example in a restore from a backup.
    ///
    /// Never overwrites an entry. Fails with a [`Conflict`] if the source has another value, and
    /// with [`StoreError::Deleted`] if a deleted entry occupies the name.
    pub(crate) async fn write_back(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        mode: WriteBack,
    ) -> Result<WriteBackFinding, StoreError> {
        let value = match self.to.get_key(claim, name).await {
            Err(StoreError::NotFound) => return Ok(WriteBackFinding::NothingToWrite),
            // The entry is no key, so it needs no rescue. An earlier release has copied it from
            // another program that shares the source keystore.
            Err(error) if error.is_foreign_entry() => return Ok(WriteBackFinding::NothingToWrite),
            result => result?,
        };

        match is_written_value(self.from.get(claim, name).await, &value) {
            Ok(true) => return Ok(WriteBackFinding::NothingToWrite),
            Ok(false) => return Err(Conflict::Differs.error()),
            Err(StoreError::NotFound) => {}
            Err(error) => return Err(error),
        }

        if mode == WriteBack::Write {
            self.from.write_copy(claim, name, &value).await?;
        }
        Ok(WriteBackFinding::OnlyInTarget)
    }

    /// Returns whether both keystores have the same key under `name`. Doesn't lock the name, so it
    /// may observe a partial change.
    pub(crate) async fn has_same_key(&self, name: KeyName<'_>) -> Result<bool, StoreError> {
        let comparison = KeyComparison::read(self.from.store(), self.to.store(), name).await?;
        Ok(matches!(comparison, KeyComparison::Same))
    }
}
