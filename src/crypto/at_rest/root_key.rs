//! Root keys, from which a cluster derives the keys that encrypt its records.

use std::fmt;
use std::sync::Arc;

use hkdf::Hkdf;
use keswick_base::secret::{Key256, SecretString, with_wiped_stack};
use keswick_base::text::redaction::ROOT_KEY_PREFIX;
use sha2::Sha256;

use super::key_text::{KeyTextError, KeyTextFormat};
use crate::random::{self, RandomError};

const TEXT: KeyTextFormat = KeyTextFormat {
    prefix: ROOT_KEY_PREFIX,
    label: b"kes root key",
};

/// A root key is invalid or missing.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
pub enum RootKeyError {
    /// The text is not a root key.
    #[error("invalid root key: {0}")]
    Text(#[from] KeyTextError),
    /// No root key was given.
    #[error("no root key specified")]
    Missing,
}

/// Identifies a root key without revealing it. The ID is derived from the key with a one-way
/// function.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RootKeyId(pub [u8; 8]);

impl fmt::Display for RootKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

/// A *root key*: a random 256-bit key that encrypts all records of a cluster. Wiped on drop.
///
/// The text form is `kes:root:v1:` followed by unpadded base64url (RFC 4648, 5) of the key and the
/// first four bytes of SHA-256("kes root key" ‖ key).
#[derive(Clone)]
pub struct RootKey(Key256);

impl RootKey {
    /// Generates a random root key.
    ///
    /// # Errors
    ///
    /// [`RandomError`] if the system's random number generator fails.
    pub fn generate() -> Result<Self, RandomError> {
        Ok(Self(random::key()?))
    }

    /// Creates a root key from `bytes`, which must be random.
    pub fn from_bytes(bytes: Key256) -> Self {
        Self(bytes)
    }

    /// Returns the raw key, so that an external service can wrap it.
    pub fn expose(&self) -> &[u8] {
        self.0.as_slice()
    }

    pub(super) fn bytes(&self) -> &Key256 {
        &self.0
    }

    /// Parses the text form, ignoring surrounding whitespace.
    ///
    /// # Errors
    ///
    /// [`RootKeyError`] if `text` is not a valid root key.
    pub fn parse(text: &str) -> Result<Self, RootKeyError> {
        Ok(Self(TEXT.read_key(text)?))
    }

    /// Returns the text form, which [`Self::parse`] accepts.
    pub fn to_text(&self) -> SecretString {
        TEXT.write(&self.0)
    }

    /// Returns the ID of this root key.
    pub fn id(&self) -> RootKeyId {
        let derived = self.derive(b"kes root key", b"kes/id/1");
        let mut id = [0; 8];
        id.copy_from_slice(&derived[..8]);
        RootKeyId(id)
    }

    /// Derives a key for `purpose` from the root key and `salt` with HKDF-SHA-256 (RFC 5869).
    pub fn derive(&self, salt: &[u8], purpose: &[u8]) -> Key256 {
        with_wiped_stack(|| expand(&self.extract(salt), &[purpose]))
    }

    pub(super) fn extract(&self, salt: &[u8]) -> Arc<Hkdf<Sha256>> {
        with_wiped_stack(|| Arc::new(Hkdf::new(Some(salt), self.0.as_slice())))
    }
}

/// Expands the HKDF pseudorandom key `prk` into a 256-bit key. `info` names the key's purpose.
pub(super) fn expand(prk: &Hkdf<Sha256>, info: &[&[u8]]) -> Key256 {
    let mut okm = Key256::zeroed();
    // Expansion only fails for more than 255 blocks of output, and this is one block.
    let expanded = prk.expand_multi_info(info, okm.expose_mut());
    debug_assert!(expanded.is_ok());
    okm
}

/// The root keys that a node was given.
#[derive(Clone)]
pub struct Keyring {
    /// Never empty. The first key is the preferred one.
    keys: Vec<RootKey>,
}

impl Keyring {
    /// Creates a keyring. The first of `keys` is the preferred key, which is used to create a
    /// cluster and to authenticate the node.
    ///
    /// # Errors
    ///
    /// [`RootKeyError::Missing`] if `keys` is empty.
    pub fn new(keys: Vec<RootKey>) -> Result<Self, RootKeyError> {
        if keys.is_empty() {
            Err(RootKeyError::Missing)
        } else {
            Ok(Self { keys })
        }
    }

    /// Returns the preferred (first) key.
    pub fn preferred(&self) -> &RootKey {
        // `new` rejects an empty keyring.
        &self.keys[0]
    }

    /// Returns the key with the given ID, or `None` if it is not in the keyring.
    pub fn get(&self, id: RootKeyId) -> Option<&RootKey> {
        self.keys.iter().find(|key| key.id() == id)
    }

    /// Returns all keys, starting with the preferred one.
    pub fn keys(&self) -> &[RootKey] {
        &self.keys
    }
}
