//! Uses a key that has versions from Vault, by the rules of the transit API.
//!
//! Such a key begins with its *imported* versions, which have Vault's ciphertext format. Later
//! rotations append versions in our own format. A merge can make an added key
//! (`keswick_state_machine::RemovedStage::Added`) the HMAC source, which computes all HMACs instead
//! of this key.
//!
//! An imported version never encrypts.

use keswick_base::secret::SecretBytes;

use super::VersionedKey;
use crate::cipher::SecretKey;
use crate::hmac::HmacKey;
use crate::vault::VaultFormat;
use crate::version_mark::{FIRST_VERSION, version_of};

/// The two fields of a transit request that can be bound to a ciphertext.
#[derive(Clone, Copy)]
pub struct TransitContext<'a> {
    /// The field `context`.
    pub context: &'a [u8],
    /// The field `associated_data`.
    pub associated_data: &'a [u8],
    /// Both fields as one context of the KES API.
    pub combined: &'a [u8],
}

/// Why a key has no HMAC key for a version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoHmacKey {
    /// The version doesn't exist, or is neither imported nor the first.
    OtherVersion,
    /// The imported version is disabled, removed or erased.
    Disabled,
    /// The version was created without an HMAC key.
    Missing,
}

impl VersionedKey {
    /// Returns whether this key, or a removed key that was added to it, was imported from Vault.
    ///
    /// Hot path.
    pub fn has_imported_versions(&self) -> bool {
        self.has_imported_versions
    }

    /// Returns the format of the imported versions, or `None` if this key itself was not imported
    /// from Vault.
    pub fn vault_format(&self) -> Option<VaultFormat> {
        self.first.key.vault_format()
    }

    /// Returns the bytes that the transit API binds to a new ciphertext. As in Vault, an imported
    /// key without key derivation ignores the field `context`.
    pub fn bound_context<'a>(&self, fields: TransitContext<'a>) -> &'a [u8] {
        match self.vault_format() {
            Some(format) if !format.is_derived() => fields.associated_data,
            _ => fields.combined,
        }
    }

    /// Decrypts a ciphertext whose prefix names the version `number`. Returns `None` if no usable
    /// version has encrypted it.
    pub fn open_for_transit(
        &self,
        number: u32,
        ciphertext: &[u8],
        fields: TransitContext<'_>,
    ) -> Option<SecretBytes> {
        if let Some(plaintext) = self.open_with_own_version(number, ciphertext, fields) {
            return Some(plaintext);
        }

        // Try the added keys, even an earlier import of the same Vault key. Its version `number`
        // can have another secret, if it came from a copy of the Vault server that was rotated
        // separately.
        let is_unusable_here = self.usable_key(number).is_none();
        for added in &self.added {
            // An earlier import must not bring back a version that this key has disabled or lacks.
            if is_unusable_here && self.shares_imported_version(added, number) {
                continue;
            }
            if let Some(plaintext) = added.open_for_transit(number, ciphertext, fields) {
                return Some(plaintext);
            }
        }
        None
    }

    /// Decrypts a ciphertext with version `number` of this key itself, ignoring added keys.
    fn open_with_own_version(
        &self,
        number: u32,
        ciphertext: &[u8],
        fields: TransitContext<'_>,
    ) -> Option<SecretBytes> {
        let key = self.usable_key(number)?;
        if let Some(format) = key.vault_format() {
            return format.open(
                key.bytes(),
                ciphertext,
                fields.context,
                fields.associated_data,
            );
        }

        // A ciphertext in our own format also names its version, which must match the prefix.
        if version_of(ciphertext) != number {
            return None;
        }

        // Also try the combined fields, which include `context` even if this key ignores that
        // field. The other APIs encrypt that way. So do older releases that run as an edge server
        // in front of the cluster.
        [self.bound_context(fields), fields.combined]
            .iter()
            .find_map(|context| key.open(ciphertext, context).ok())
    }

    /// Returns whether both keys have imported version `number` from the same key of Vault. The
    /// HMAC key of the first version identifies that key, even if the version is erased.
    fn shares_imported_version(&self, other: &Self, number: u32) -> bool {
        let is_imported = |key: &Self| {
            key.vault_format()
                .is_some_and(|format| number <= format.last_version)
        };
        is_imported(self) && is_imported(other) && self.first.has_same_hmac_key(&other.first)
    }

    /// Returns whether version `number` of this key, or of an added key, is disabled, removed or
    /// erased.
    pub fn has_disabled_version(&self, number: u32) -> bool {
        (self.has_own_version(number) && self.usable_key(number).is_none())
            || self
                .added
                .iter()
                .any(|added| added.has_disabled_version(number))
    }

    /// Returns the version for new HMACs in the transit API: the newest imported version, or else
    /// the first.
    pub fn transit_hmac_version(&self) -> u32 {
        self.hmac_source()
            .vault_format()
            .map_or(FIRST_VERSION, |format| format.last_version)
    }

    /// Returns the HMAC key of version `number` in the transit API.
    ///
    /// # Errors
    ///
    /// [`NoHmacKey`] if that version gives no HMACs.
    pub fn transit_hmac(&self, number: u32) -> Result<&HmacKey, NoHmacKey> {
        let source = self.hmac_source();
        if number > self.transit_hmac_version() {
            return Err(NoHmacKey::OtherVersion);
        }
        let is_imported = source.vault_format().is_some();
        if is_imported && source.usable_key(number).is_none() {
            return Err(NoHmacKey::Disabled);
        }

        let key = if number == FIRST_VERSION {
            source.first.hmac.as_ref()
        } else {
            source
                .version(number)
                .and_then(|version| version.imported_hmac.as_deref())
        };
        key.ok_or(NoHmacKey::Missing)
    }

    /// Returns the secret key of version `number`, or `None` if it is missing or disabled.
    fn usable_key(&self, number: u32) -> Option<&SecretKey> {
        match number {
            FIRST_VERSION if self.first_is_disabled => None,
            FIRST_VERSION => Some(&self.first.key),
            _ => self.version(number)?.key.as_ref(),
        }
    }
}
