//! Types that hold either an encryption key or a signing key, for code that stores or describes
//! both kinds. To encrypt or sign, code has to match on the variant.
//!
//! A key thus has one purpose. No API returns the private key of a signing key.

use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretBytes;

use crate::key_version::{DecodeError, EncodeError, KeyGenerationError, KeyVersion};
use crate::signing::{SigningKeyVersion, VersionedSigningKey};
use crate::versioned_key::VersionedKey;

/// A key with all its versions.
pub enum AnyKey {
    /// A symmetric key, which encrypts and computes HMACs.
    Encryption(VersionedKey),
    /// A key pair, which signs and verifies.
    Signing(VersionedSigningKey),
}

/// One version of a key.
pub enum AnyVersion {
    /// A version of an encryption key.
    Encryption(KeyVersion),
    /// A version of a signing key.
    Signing(SigningKeyVersion),
}

/// The facts about a version that are not secret.
#[derive(Clone, Copy)]
pub struct VersionSummary<'a> {
    /// Name of the cipher, or of the type of a signing key.
    pub algorithm: &'static str,
    /// Creation time.
    pub created_at: Timestamp,
    /// Identity of the creator. Empty if it was not recorded.
    pub created_by: &'a str,
}

impl AnyKey {
    /// Returns the summary of the first version, which describes the key as a whole.
    pub fn first(&self) -> VersionSummary<'_> {
        match self {
            Self::Encryption(key) => key.first().into(),
            Self::Signing(key) => key.first().into(),
        }
    }

    /// Returns whether version `number` exists in this key, or in an earlier, deleted key of the
    /// same name that was merged into this one.
    pub fn has_version(&self, number: u32) -> bool {
        match self {
            Self::Encryption(key) => key.has_version(number),
            Self::Signing(key) => key.has_version(number),
        }
    }

    /// Returns the highest version number of this key.
    pub fn highest_version(&self) -> u32 {
        match self {
            Self::Encryption(key) => key.highest_version(),
            Self::Signing(key) => key.highest_version(),
        }
    }
}

impl AnyVersion {
    /// Decodes a stored value.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if `stored` is not a valid key.
    pub fn decode(stored: &[u8]) -> Result<Self, DecodeError> {
        match KeyVersion::decode(stored) {
            Err(DecodeError::SigningKey) => SigningKeyVersion::decode(stored).map(Self::Signing),
            decoded => decoded.map(Self::Encryption),
        }
    }

    /// Returns the stored form.
    ///
    /// # Errors
    ///
    /// [`EncodeError`] if the version has no stored form.
    pub fn encode(&self) -> Result<SecretBytes, EncodeError> {
        match self {
            Self::Encryption(version) => version.encode(),
            Self::Signing(version) => version.encode(),
        }
    }

    /// Returns the facts that are not secret.
    pub fn summary(&self) -> VersionSummary<'_> {
        match self {
            Self::Encryption(version) => version.into(),
            Self::Signing(version) => version.into(),
        }
    }

    /// Encodes this version without its secret key or private key. Storing the result erases the
    /// version.
    ///
    /// # Errors
    ///
    /// [`KeyGenerationError`] if the replacement can't be generated or encoded.
    pub fn encode_without_key(&self) -> Result<SecretBytes, KeyGenerationError> {
        match self {
            Self::Encryption(version) => version.encode_without_key(),
            Self::Signing(version) => Ok(version.without_private_key().encode()?),
        }
    }

    /// Returns whether `self` and `other`, each the first version of a key, belong to the same key.
    /// This also works if one is erased, or if they were imported separately.
    ///
    /// Compares only what erasing keeps. Encryption keys must have the same HMAC key and, if they
    /// come from Vault, the same Vault format. Signing keys must have the same public key.
    pub fn has_same_origin(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Encryption(version), Self::Encryption(other)) => {
                version.has_same_hmac_key(other)
                    && version.key.vault_format() == other.key.vault_format()
            }
            (Self::Signing(version), Self::Signing(other)) => {
                version.public_key == other.public_key
            }
            _ => false,
        }
    }
}

impl<'a> From<&'a KeyVersion> for VersionSummary<'a> {
    fn from(version: &'a KeyVersion) -> Self {
        Self {
            algorithm: version.key.cipher().as_str(),
            created_at: version.created_at,
            created_by: &version.created_by,
        }
    }
}

impl<'a> From<&'a SigningKeyVersion> for VersionSummary<'a> {
    fn from(version: &'a SigningKeyVersion) -> Self {
        Self {
            algorithm: version.public_key.key_type.as_str(),
            created_at: version.created_at,
            created_by: &version.created_by,
        }
    }
}
