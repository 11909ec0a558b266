//! The records of a key and of its versions.
//!
//! These types are persisted: never move, remove or retype a field or a variant.
//!
//! The first version of a key is stored in its [`KeyRecord`], and each later version in a
//! [`VersionRecord`]. A KV secret uses the same records. The *proposer* is the node that proposed
//! the change to the Raft log.

use keswick_base::clock::Timestamp;
use keswick_base::limits::{KEY_VERSIONS_MAX, SIGNING_KEY_VERSIONS_MAX};
use keswick_crypto::signing::SigningKeyType;
use serde::{Deserialize, Serialize};

use super::{KeyKind, Sealed, StoredTimestamp};
use crate::command::RequestId;
use crate::level::{IMPORTED_KEYS_LEVEL, Level, SECRETS_LEVEL, SIGNING_KEYS_LEVEL};

/// Record of a key. Only the fields needed to find, list and re-encrypt the key are unencrypted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyRecord {
    /// ID of the request that created the key. It distinguishes a retry from a new request, and
    /// this key from later keys with the same name. The state machine sets it, ignoring the
    /// proposer's value.
    pub request_id: RequestId,
    /// Encrypted versions in ascending order, at least one.
    pub versions: Vec<SealedVersion>,
    /// Creation time, by the proposer's clock.
    #[serde(with = "StoredTimestamp")]
    pub created_at: Timestamp,
    /// Kind of the key.
    pub kind: KeyKind,
}

impl KeyRecord {
    /// Returns this record as that of a signing key.
    pub fn marked_as_signing(self, key_type: SigningKeyType) -> Self {
        Self {
            kind: KeyKind::Signing(key_type),
            ..self
        }
    }

    /// Returns the type of a signing key, or `None` for any other key.
    ///
    /// The result comes from [`Self::kind`], which is not encrypted. The code that signs or
    /// encrypts doesn't rely on it, but on the type inside the encrypted versions.
    pub fn signing_type(&self) -> Option<SigningKeyType> {
        match self.kind {
            KeyKind::Signing(key_type) => Some(key_type),
            _ => None,
        }
    }

    /// Returns the highest version number that a rotation may give the key.
    pub fn versions_max(&self) -> u32 {
        self.signing_type()
            .map_or(KEY_VERSIONS_MAX, |_| SIGNING_KEY_VERSIONS_MAX)
    }

    /// Returns this record as that of a key from Vault.
    pub fn marked_as_imported(self) -> Self {
        Self {
            kind: KeyKind::ImportedFromVault,
            ..self
        }
    }

    /// Returns whether this is an encryption key from Vault. Its first version then can't encrypt.
    pub fn is_imported(&self) -> bool {
        self.kind == KeyKind::ImportedFromVault
    }

    /// Returns the feature level that a node needs to use the first version.
    pub(crate) fn level(&self) -> Level {
        match self.kind {
            KeyKind::Encryption | KeyKind::Other(_) => 0,
            KeyKind::ImportedFromVault => IMPORTED_KEYS_LEVEL,
            KeyKind::Signing(_) => SIGNING_KEYS_LEVEL,
            KeyKind::Secret => SECRETS_LEVEL,
        }
    }

    /// Returns whether no external keystore can store a key of this kind.
    pub(crate) fn needs_cluster(&self) -> bool {
        matches!(self.kind, KeyKind::Signing(_) | KeyKind::Secret)
    }

    /// Returns the encrypted size of the versions in this record.
    pub(crate) fn sealed_bytes(&self) -> usize {
        self.versions
            .iter()
            .map(|version| version.sealed.len())
            .sum()
    }

    /// Returns the version with this number, if this record contains it.
    pub fn version(&self, version: u32) -> Option<&SealedVersion> {
        self.versions
            .iter()
            .find(|stored| stored.version == version)
    }

    /// Returns the last version stored in this record. In practice this is the key's first version,
    /// because later versions are stored as separate [`VersionRecord`]s.
    pub fn latest(&self) -> Option<&SealedVersion> {
        self.versions.last()
    }
}

/// One encrypted version of a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SealedVersion {
    /// Version number, starting at 1.
    pub version: u32,
    /// The key as encoded by [`keswick_crypto::key_version`], encrypted with a root key.
    pub sealed: Sealed,
}

/// A key version after the first. The first version is stored in the key record itself. Requires
/// feature level 2.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VersionRecord {
    /// Request ID of the proposal that added this version. Used like [`KeyRecord::request_id`].
    pub request_id: RequestId,
    /// Lifecycle stage of this version.
    pub stage: VersionStage,
    /// The key as encoded by [`keswick_crypto::key_version`], encrypted with a root key and bound
    /// to this record's name.
    pub sealed: Sealed,
    /// Creation time, by the proposer's clock.
    #[serde(with = "StoredTimestamp")]
    pub created_at: Timestamp,
}

impl VersionRecord {
    /// Returns this record in the stage `Erased`, without its key material.
    pub fn erased(&self) -> Self {
        Self {
            stage: VersionStage::Erased,
            sealed: Sealed::default(),
            ..*self
        }
    }
}

/// Lifecycle stage of a key version. New variants go at the end and need a new feature level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VersionStage {
    /// The version can decrypt but not yet encrypt, because some members may not have received it.
    Added,
    /// The version can decrypt. It also encrypts new data until a later version is activated.
    Used,
    /// Unusable until it is enabled again.
    Disabled,
    /// Unusable, and may be erased when the cluster clock reaches `until`.
    Removed {
        /// Earliest time at which the version may be erased, in hours on the cluster clock.
        until: u64,
    },
    /// The key material has been permanently erased.
    Erased,
}
