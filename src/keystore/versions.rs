//! Types for keys with several versions.
//!
//! Most keystores hold one value per key, as MinIO KES does. Those that support versions report
//! this through [`VersionedStore::has_versions`](crate::VersionedStore::has_versions).
//! `keswick_state_machine::RemovedKeyRecord` explains removed keys, and `RemovedStage` there
//! explains how one is added to a newer key.

use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretBytes;
use keswick_crypto::key_version::{DecodeError, KeyVersion};
use keswick_crypto::signing::SigningKeyType;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_crypto::versioned_key::VersionedKey;
use keswick_state_machine::KeyAttributes;

use crate::StoreError;

/// Message for a client whose request needs key versions, which this keystore doesn't support.
const VERSIONS_UNSUPPORTED_MESSAGE: &str = "this keystore has one version of each key, and deletes \
                                            keys for good; to rotate, disable or restore keys, \
                                            move them into a cluster with 'kes cluster migrate \
                                            into-cluster'";

/// Builds the error for a change that the keystore doesn't support. `reason` is sent to the client.
pub fn unsupported(store: &'static str, reason: impl Into<String>) -> StoreError {
    let source = reason.into().into();
    StoreError::Unsupported { store, source }
}

/// Builds the error for a change that needs key versions, which the keystore doesn't support.
pub fn versions_unsupported(store: &'static str) -> StoreError {
    unsupported(store, VERSIONS_UNSUPPORTED_MESSAGE)
}

/// Builds the error for the import of a key from Vault, which the keystore doesn't support.
pub fn import_unsupported(store: &'static str) -> StoreError {
    unsupported(
        store,
        "keys from Vault can be imported only at a node of a cluster that stores its keys itself",
    )
}

/// Builds the error for a change of attributes that the keystore can't store.
pub(crate) fn attributes_unsupported(store: &'static str) -> StoreError {
    let reason = "this keystore stores no aliases, tags, descriptions, rotation periods or \
                  'deletion_allowed: false'; leave them out, or move the keys into a cluster with \
                  'kes cluster migrate into-cluster'";
    unsupported(store, reason)
}

/// Builds the error for refusing to remove a key that couldn't be restored afterwards. `reason`
/// explains why it couldn't.
pub fn not_restorable(reason: &str) -> StoreError {
    StoreError::Refused(format!(
        "the key was not deleted, because it could not be restored afterwards: {reason}. 'kes key \
         rm' deletes it for good"
    ))
}

/// Returns the error for rotating a key that already has the maximum number of versions.
pub fn too_many_versions(limit: u32) -> StoreError {
    StoreError::LimitReached(format!(
        "the key has {limit} versions, which is the limit; create a new key"
    ))
}

/// State of a key version, which determines the operations it may be used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionState {
    /// Usable for decryption only, because other nodes may not have this version yet.
    Added,
    /// Usable for decryption. The latest enabled version is also used for encryption.
    Enabled,
    /// Unusable until it is enabled again.
    Disabled,
    /// Unusable, and scheduled to be erased.
    Removed {
        /// Hours until the version is erased.
        hours: u64,
    },
    /// The key material has been permanently erased.
    Erased,
}

/// Last recorded use of a key version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LastUse {
    /// Time of the last use, rounded down to the hour.
    pub at: Timestamp,
    /// Bit mask of the operations performed in that hour, as in
    /// [`KeyUse`](keswick_state_machine::KeyUse).
    pub operations: u8,
}

/// A stored version of a key.
#[derive(Clone)]
pub struct StoredVersion {
    /// Version number.
    pub number: u32,
    /// Output of [`KeyVersion::encode`]. `None` if the key material is no longer available.
    pub value: Option<SecretBytes>,
    /// State of this version.
    pub state: VersionState,
    /// When the version was added, by the clock of the node that added it.
    pub created_at: Timestamp,
    /// Last recorded use, if any.
    pub last_use: Option<LastUse>,
}

/// A stored key with all its versions and settings.
#[derive(Clone)]
pub struct StoredKey {
    /// Encoded first version. Always present, even if that version is unusable, because parts of
    /// it, such as the HMAC key, apply to the whole key.
    pub value: SecretBytes,
    /// State of the first version.
    pub first: VersionState,
    /// Last recorded use of the first version, if any.
    pub first_use: Option<LastUse>,
    /// Time from which all uses are recorded, or `None` if that is unknown.
    pub uses_recorded_since: Option<Timestamp>,
    /// Versions after the first, in ascending order.
    pub later: Vec<StoredVersion>,
    /// Whether the whole key is disabled.
    pub is_disabled: bool,
    /// Schedule for automatic rotation, if any.
    pub schedule: Option<ScheduledRotation>,
    /// Removed keys that were merged into this key, so that their ciphertexts can still be
    /// decrypted. The flag marks the one that provides the HMAC key.
    pub added: Vec<(Self, bool)>,
    /// Description, tags, aliases and deletion protection.
    pub attributes: KeyAttributes,
}

/// A key that a node has read from its local state while it had no quorum. The cluster may have
/// changed the key since.
pub struct UnconfirmedKey {
    /// The key with all its versions.
    pub key: StoredKey,
    /// Whether an operator has marked the key as [essential](keswick_state_machine::EssentialMark).
    pub is_essential: bool,
}

/// Schedule for the automatic rotation of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScheduledRotation {
    /// Hours between two rotations.
    pub every: u32,
    /// Hours until the next rotation.
    pub next: u64,
}

impl From<SecretBytes> for StoredKey {
    fn from(value: SecretBytes) -> Self {
        Self {
            value,
            first: VersionState::Enabled,
            first_use: None,
            uses_recorded_since: None,
            later: Vec::new(),
            is_disabled: false,
            schedule: None,
            added: Vec::new(),
            attributes: KeyAttributes::default(),
        }
    }
}

impl StoredKey {
    /// Returns whether the given version exists in this key, or in a removed key that was merged
    /// into it.
    pub fn has_version(&self, number: u32) -> bool {
        number == FIRST_VERSION
            || self.later.iter().any(|version| version.number == number)
            || self
                .added
                .iter()
                .any(|(added, _)| added.has_version(number))
    }

    /// Decodes all versions of an encryption key.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if a stored value is not a valid key.
    pub fn decode(&self) -> Result<VersionedKey, DecodeError> {
        let mut key = VersionedKey::from(KeyVersion::decode(self.value.expose())?);
        if self.first != VersionState::Enabled {
            key.disable_first(self.first == VersionState::Erased);
        }

        for version in &self.later {
            let may_encrypt = version.state == VersionState::Enabled;
            match (&version.value, version.state) {
                (Some(value), VersionState::Added | VersionState::Enabled) => {
                    key.add(
                        version.number,
                        KeyVersion::decode(value.expose())?,
                        may_encrypt,
                    );
                }
                // The version is disabled, removed or erased. Record only its number.
                _ => key.add_disabled(version.number),
            }
        }

        for (added, gives_hmac) in &self.added {
            key.add_removed(added.decode()?, *gives_hmac);
        }

        if self.is_disabled {
            key.disable();
        }
        Ok(key)
    }
}

/// What a listing shows of a [removed key](keswick_state_machine::RemovedKeyRecord).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemovedKeySummary {
    /// Name of the key.
    pub name: String,
    /// ID that distinguishes this key from other removed keys with the same name.
    pub id: u128,
    /// When the key was created. A [central server](crate::kes::KesStore) doesn't report this.
    pub created_at: Timestamp,
    /// Description, tags and aliases. A central server doesn't report them.
    pub attributes: KeyAttributes,
    /// The type of a signing key. `None` for an encryption key, and for every key of a central
    /// server.
    pub signing_type: Option<SigningKeyType>,
    /// When the key was removed.
    pub deleted_at: Timestamp,
    /// Hours until the key is purged. `None` if the key was merged into the current key with the
    /// same name.
    pub hours: Option<u64>,
    /// For a key that was merged into the current key: the numbers of its disabled and removed
    /// versions, each with the hours until it is erased, or `None` if it is only disabled.
    pub restorable_versions: Vec<(u32, Option<u64>)>,
}

/// One page of removed keys, and the name at which the next page starts.
pub type DeletedPage = (Vec<RemovedKeySummary>, Option<String>);
