//! A named key with all its versions, ready for use.
//!
//! New data is encrypted with the latest version that is in use, and the ciphertext records that
//! version ([`crate::version_mark`]). HMACs and the key's metadata come from the first version,
//! because object stores derive credentials from such an HMAC. `imported.rs` has the exceptions for
//! keys from Vault.
//!
//! The key also decrypts the ciphertexts of its added keys
//! (`keswick_state_machine::RemovedStage::Added`).

mod imported;

use keswick_base::secret::SecretBytes;

pub use self::imported::{NoHmacKey, TransitContext};
use crate::cipher::{NotAuthentic, RANDOM_BYTES, SealError, SecretKey, is_too_short};
use crate::hmac::HmacKey;
use crate::key_version::KeyVersion;
use crate::signing_secret::CLIENTS_KEY_CREATOR;
use crate::version_mark::{FIRST_VERSION, version_of, with_version_mark};

/// All versions of a key.
#[derive(Clone)]
pub struct VersionedKey {
    first: KeyVersion,
    first_is_disabled: bool,
    /// Whether `first` has a random secret key in place of the erased one.
    first_is_erased: bool,
    /// Versions after the first, sorted by number.
    later: Vec<LaterVersion>,
    /// Index into [`Self::later`] of the version that encrypts, or `None` for the first version.
    active_index: Option<usize>,
    /// Removed keys with the same name that were merged into this key, so that their ciphertexts
    /// can still be decrypted.
    added: Vec<Self>,
    /// Index into [`Self::added`] of the key that computes HMACs, or `None` to use this key's own
    /// HMAC key.
    hmac_source_index: Option<usize>,
    is_disabled: bool,
    /// Whether AWS KMS client secrets are derived from this key, or from a removed key that was
    /// merged into it.
    is_clients_key: bool,
    /// Whether this key, or a removed key that was merged into it, is from Vault.
    has_imported_versions: bool,
}

/// A version after the first.
#[derive(Clone)]
struct LaterVersion {
    number: u32,
    /// The secret key, or `None` if the version is disabled.
    key: Option<SecretKey>,
    /// The HMAC key of a usable version from Vault. Other versions give no HMACs.
    imported_hmac: Option<Box<HmacKey>>,
}

impl From<KeyVersion> for VersionedKey {
    /// Creates a key that has only its first version.
    fn from(first: KeyVersion) -> Self {
        Self {
            is_clients_key: first.created_by == CLIENTS_KEY_CREATOR,
            has_imported_versions: first.key.vault_format().is_some(),
            first,
            first_is_disabled: false,
            first_is_erased: false,
            later: Vec::new(),
            active_index: None,
            added: Vec::new(),
            hmac_source_index: None,
            is_disabled: false,
        }
    }
}

impl VersionedKey {
    /// Adds a key version. `number` must be higher than all existing version numbers. If `is_used`
    /// is set, the new version is used for encryption from now on.
    pub fn add(&mut self, number: u32, version: KeyVersion, is_used: bool) {
        let is_imported = version.key.vault_format().is_some();
        let imported_hmac = if is_imported {
            version.hmac.map(Box::new)
        } else {
            None
        };
        let key = Some(version.key);
        self.later.push(LaterVersion {
            number,
            key,
            imported_hmac,
        });

        if is_used {
            self.active_index = Some(self.later.len() - 1);
        }
    }

    /// Records that version `number` exists but is disabled, so that callers don't treat it as
    /// missing and look it up elsewhere.
    pub fn add_disabled(&mut self, number: u32) {
        self.later.push(LaterVersion {
            number,
            key: None,
            imported_hmac: None,
        });
    }

    /// Disables decryption with the first version. Its HMAC key stays in use for the KES API.
    /// `is_erased` is whether its secret key no longer exists.
    pub fn disable_first(&mut self, is_erased: bool) {
        self.first_is_erased = is_erased;
        self.first_is_disabled = true;
    }

    /// Merges the removed key `other` into this key, so that its ciphertexts can be decrypted. If
    /// `gives_hmac` is set, HMACs are computed with `other` from now on.
    pub fn add_removed(&mut self, other: Self, gives_hmac: bool) {
        if gives_hmac {
            self.hmac_source_index = Some(self.added.len());
        }
        self.is_clients_key |= other.is_clients_key;
        self.has_imported_versions |= other.has_imported_versions;
        self.added.push(other);
    }

    /// Disables the whole key.
    pub fn disable(&mut self) {
        self.is_disabled = true;
    }

    /// Returns whether the whole key is disabled.
    ///
    /// Hot path.
    pub fn is_disabled(&self) -> bool {
        self.is_disabled
    }

    /// Returns whether AWS KMS client secrets are derived from this key. Only the admin may use
    /// such a key.
    ///
    /// Hot path.
    pub fn is_clients_key(&self) -> bool {
        self.is_clients_key
    }

    /// Returns the identity that created the HMAC key in use.
    pub fn hmac_created_by(&self) -> &str {
        &self.hmac_source().first.created_by
    }

    /// Returns the key that gives HMACs: this key, or a removed key that was added to it.
    fn hmac_source(&self) -> &Self {
        self.hmac_source_index
            .and_then(|index| self.added.get(index))
            .map_or(self, Self::hmac_source)
    }

    /// Returns the first version. Its cipher, creation time and creator describe the key as a
    /// whole.
    pub fn first(&self) -> &KeyVersion {
        &self.first
    }

    /// Returns the HMAC key, or `None` for a key from before 2024.
    pub fn hmac(&self) -> Option<&HmacKey> {
        self.hmac_source().first.hmac.as_ref()
    }

    /// Returns the version number that is used for encryption.
    pub fn active_version(&self) -> u32 {
        self.active_later_version()
            .map_or(FIRST_VERSION, |version| version.number)
    }

    /// Returns the highest version number of this key.
    pub fn highest_version(&self) -> u32 {
        self.later
            .last()
            .map_or(FIRST_VERSION, |version| version.number)
    }

    /// Returns whether version `number` exists in this key, or in a removed key that was merged
    /// into it.
    ///
    /// Hot path.
    pub fn has_version(&self, number: u32) -> bool {
        self.has_own_version(number) || self.added.iter().any(|added| added.has_version(number))
    }

    /// Returns whether version `number` exists in this key itself, ignoring removed keys that were
    /// merged into it.
    pub fn has_own_version(&self, number: u32) -> bool {
        number == FIRST_VERSION || self.version(number).is_some()
    }

    /// Returns the key version that `ciphertext` needs, if that version is disabled, removed or
    /// erased. Returns `None` otherwise.
    pub fn disabled_version_of(&self, ciphertext: &[u8], context: &[u8]) -> Option<u32> {
        if self.is_for_own_disabled_version(ciphertext, context) {
            return Some(version_of(ciphertext));
        }
        self.added
            .iter()
            .find_map(|added| added.disabled_version_of(ciphertext, context))
    }

    /// Returns whether `ciphertext` needs a disabled version of this key itself, ignoring added
    /// keys.
    fn is_for_own_disabled_version(&self, ciphertext: &[u8], context: &[u8]) -> bool {
        if is_too_short(ciphertext) {
            return false;
        }

        let number = version_of(ciphertext);
        if let Some(version) = self.version(number) {
            return version.key.is_none();
        }
        if number != FIRST_VERSION || !self.first_is_disabled {
            return false;
        }

        // Any bytes without a version mark look like a ciphertext of the first version, so decrypt
        // them to make sure. That is impossible if the secret key was erased.
        self.first_is_erased || self.first.key.open(ciphertext, context).is_ok()
    }

    /// Encrypts `plaintext` with the version in use. See [`SecretKey::seal_into`] for the
    /// arguments.
    ///
    /// Hot path.
    ///
    /// # Errors
    ///
    /// [`SealError`] if the plaintext is too large.
    pub fn seal(
        &self,
        random: &[u8; RANDOM_BYTES],
        plaintext: &[u8],
        context: &[u8],
    ) -> Result<Vec<u8>, SealError> {
        match self.active_later_version() {
            Some(LaterVersion {
                number,
                key: Some(key),
                ..
            }) => key.seal(&with_version_mark(random, *number), plaintext, context),
            _ => self.first.key.seal(random, plaintext, context),
        }
    }

    /// Decrypts `ciphertext` with [`SecretKey::open`]. The caller must [check](Self::has_version)
    /// that the key has the ciphertext's version.
    ///
    /// Hot path: an authentic ciphertext takes one attempt, unless a removed key encrypted it.
    ///
    /// # Errors
    ///
    /// [`NotAuthentic`] for any kind of failure.
    pub fn open(&self, ciphertext: &[u8], context: &[u8]) -> Result<SecretBytes, NotAuthentic> {
        if let Some(version) = self.version(version_of(ciphertext))
            && let Some(key) = &version.key
            && let Ok(plaintext) = key.open(ciphertext, context)
        {
            return Ok(plaintext);
        }

        // Try the first version, whose random nonce may look like a version mark.
        if !self.first_is_disabled
            && let Ok(plaintext) = self.first.key.open(ciphertext, context)
        {
            return Ok(plaintext);
        }

        self.added
            .iter()
            .find_map(|added| added.open(ciphertext, context).ok())
            .ok_or(NotAuthentic)
    }

    fn active_later_version(&self) -> Option<&LaterVersion> {
        self.later.get(self.active_index?)
    }

    /// Returns version `number`, or `None` if it is the first version or doesn't exist.
    fn version(&self, number: u32) -> Option<&LaterVersion> {
        let index = self
            .later
            .binary_search_by_key(&number, |version| version.number)
            .ok()?;
        self.later.get(index)
    }
}

#[cfg(test)]
mod tests;
