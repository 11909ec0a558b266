//! Outcomes of comparing one key between the old and the new keystore of a migration.

use keswick_base::secret::SecretBytes;
use keswick_crypto::key_version::KeyVersion;
use keswick_wire::migration::SkipReason;

use crate::StoreError;
use crate::comparison::KeyComparison;
use crate::unavailable::CLUSTER_STORE;

/// Result of comparing one key between the old and the new keystore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReconcileOutcome {
    /// Both keystores already had the same key.
    Same,
    /// The new keystore was updated to match the old one.
    Copied,
    /// Neither keystore has a key with the name, although it was listed.
    Skipped(SkipReason),
}

/// The change that makes the new keystore match the old one for one key.
pub enum ReconcileStep {
    /// No change is needed.
    None(ReconcileOutcome),
    /// Copy this value to the new keystore.
    Copy(SecretBytes),
    /// Remove the key from the new keystore, where it has this value.
    Remove(SecretBytes),
}

impl ReconcileStep {
    /// Decides what to do about one key. A key is never overwritten, and is removed only if
    /// `is_own_copy` confirms that this migration has written its value.
    ///
    /// # Errors
    ///
    /// A [`Conflict`] for any other difference, or the error of an old entry that can't be
    /// decrypted.
    pub fn of(
        comparison: KeyComparison,
        is_own_copy: impl FnOnce(&SecretBytes) -> bool,
    ) -> Result<Self, StoreError> {
        match comparison {
            // The name was listed, but neither keystore has it now, so it counts as deleted.
            KeyComparison::Absent => Ok(Self::None(ReconcileOutcome::Skipped(SkipReason::Deleted))),
            KeyComparison::Skipped(reason) => Ok(Self::None(ReconcileOutcome::Skipped(reason))),
            KeyComparison::Same => Ok(Self::None(ReconcileOutcome::Same)),
            KeyComparison::OnlyInOld(value) if KeyVersion::decode(value.expose()).is_err() => {
                Err(Conflict::Damaged.error())
            }
            KeyComparison::OnlyInOld(value) => Ok(Self::Copy(value)),
            // If the migration wrote this value, it is the copy of a key that the old keystore no
            // longer has.
            KeyComparison::OnlyInNew(value) => {
                if is_own_copy(&value) {
                    Ok(Self::Remove(value))
                } else {
                    Err(Conflict::Extra.error())
                }
            }
            KeyComparison::Differs => Err(Conflict::Differs.error()),
            KeyComparison::OldUndecryptable(error) => Err(error),
        }
    }
}

/// Reason why a key can't be migrated: the new keystore has a key that didn't come from the old
/// one, or the old key is damaged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Conflict {
    /// The two keystores have different keys with the name.
    #[error("the target keystore has a different key with this name")]
    Differs,
    /// Only the new keystore has the key.
    #[error("only the target keystore has a key with this name; it may be the last copy")]
    Extra,
    /// The entry of the old keystore is not a valid key.
    #[error(
        "the entry with this name in the source keystore is not a valid key; restore the key from \
         a backup, or move the entry out of the keystore"
    )]
    Damaged,
}

impl Conflict {
    /// Wraps the conflict in a keystore error, from which [`Self::of`] recovers it.
    pub fn error(self) -> StoreError {
        StoreError::Failed {
            store: CLUSTER_STORE,
            source: self.into(),
        }
    }

    /// Returns the conflict that caused `error`, or `None` if it has another cause.
    pub fn of(error: &StoreError) -> Option<Self> {
        match error {
            StoreError::Failed { source, .. } => source.downcast_ref().copied(),
            _ => None,
        }
    }
}

/// Returns whether `error` guarantees that the keystore was left unchanged.
pub fn is_refusal(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::InvalidName { .. } | StoreError::Overloaded { .. } | StoreError::Deleted { .. }
    )
}
