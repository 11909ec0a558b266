//! Encrypts records with a root key.
//!
//! ```text
//! PRK        = HKDF-Extract(salt = cluster id ‖ epoch, root key)
//! record key = HKDF-Expand(PRK, "kes/rec/1" ‖ kind ‖ 0 ‖ salt)
//! sealed     = 1 ‖ epoch (4, big endian) ‖ salt (16) ‖ nonce (12) ‖ AES-256-GCM ciphertext ‖ tag
//! (16) aad        = 1 ‖ epoch ‖ cluster id ‖ length of kind (1) ‖ kind ‖ name
//! ```
//!
//! Each record has its own key, so the limit on random nonces per key (SP 800-38D, 8.3) is never
//! reached. The associated data binds a record to its name, kind and cluster, so it can't be
//! decrypted anywhere else.

use std::sync::Arc;

use aes_gcm::Aes256Gcm;
use aes_gcm::aead::{AeadInOut, KeyInit};
use hkdf::Hkdf;
use keswick_base::secret::{Key256, SecretBytes};
use sha2::Sha256;
use zeroize::Zeroize;

use super::root_key::{RootKey, RootKeyId, expand};
use super::{ClusterId, Epoch, OVERHEAD, epoch_of};

/// Number of random bytes needed to encrypt a record: the salt, followed by the nonce.
pub const SEAL_RANDOM_BYTES: usize = SALT_BYTES + NONCE_BYTES;

const VERSION: u8 = 1;
const SALT_BYTES: usize = 16;
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;
/// Length in bytes of the record header, which holds the format version and the root key epoch.
const HEAD_BYTES: usize = 5;

const _: () = assert!(OVERHEAD == HEAD_BYTES + SEAL_RANDOM_BYTES + TAG_BYTES);

/// Error from decrypting a record.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenError {
    /// The data doesn't have the format of an encrypted record.
    #[error("not an encrypted record")]
    Malformed,
    /// The record was encrypted with the root key of another epoch.
    #[error("encrypted with another root key")]
    WrongEpoch,
    /// The record was modified, or belongs to another name, kind or cluster.
    #[error("not authentic")]
    NotAuthentic,
}

/// The plaintext exceeds the maximum record size of 64 GiB.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error("the record is too large to be encrypted")]
pub struct TooLarge;

/// Encrypts and decrypts the records of one cluster with one of its root keys. Wiped on drop.
pub struct Sealer {
    root_key_id: RootKeyId,
    cluster_id: ClusterId,
    epoch: Epoch,
    prk: Arc<Hkdf<Sha256>>,
}

impl Sealer {
    /// Creates a sealer for the given root key, cluster and root key epoch.
    pub fn new(root: &RootKey, cluster_id: ClusterId, epoch: Epoch) -> Self {
        let salt = [&cluster_id.0[..], &epoch.to_be_bytes()].concat();
        Self {
            root_key_id: root.id(),
            cluster_id,
            epoch,
            prk: root.extract(&salt),
        }
    }

    /// Returns the ID of the root key.
    pub fn root_key_id(&self) -> RootKeyId {
        self.root_key_id
    }

    /// Returns the ID of the cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster_id
    }

    /// Returns the epoch of the root key.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns a key check value, which can only be computed with the root key but doesn't reveal
    /// it.
    pub fn check_value(&self) -> [u8; 32] {
        *self.derive(&[b"kes/chk/1"])
    }

    /// Encrypts `plaintext` as the record with the given `kind` and `name`. `random` must never be
    /// reused.
    ///
    /// # Errors
    ///
    /// [`TooLarge`] if `plaintext` exceeds the limit of the cipher.
    pub fn seal(
        &self,
        kind: &str,
        name: &str,
        plaintext: &[u8],
        random: &[u8; SEAL_RANDOM_BYTES],
    ) -> Result<Vec<u8>, TooLarge> {
        let (salt, nonce) = random.split_at(SALT_BYTES);
        let mut sealed = Vec::with_capacity(OVERHEAD + plaintext.len());
        sealed.push(VERSION);
        sealed.extend_from_slice(&self.epoch.to_be_bytes());
        sealed.extend_from_slice(random);
        let start = sealed.len();
        sealed.extend_from_slice(plaintext);

        let aad = self.associated_data(kind, name);
        let buffer = &mut sealed[start..];
        match seal_in_place(&self.record_key(kind, salt), nonce, &aad, buffer) {
            Some(tag) => {
                sealed.extend_from_slice(&tag);
                Ok(sealed)
            }
            None => {
                buffer.zeroize();
                Err(TooLarge)
            }
        }
    }

    /// Decrypts a record that [`Self::seal`] encrypted with the same `kind` and `name`.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the record is malformed, from another epoch or not authentic. No plaintext
    /// is returned in that case.
    pub fn open(&self, kind: &str, name: &str, sealed: &[u8]) -> Result<SecretBytes, OpenError> {
        match epoch_of(sealed) {
            None => return Err(OpenError::Malformed),
            Some(epoch) if epoch != self.epoch => return Err(OpenError::WrongEpoch),
            Some(_) => {}
        }

        let (salt, rest) = sealed[HEAD_BYTES..].split_at(SALT_BYTES);
        let (nonce, rest) = rest.split_at(NONCE_BYTES);
        let (ciphertext, tag) = rest.split_at(rest.len() - TAG_BYTES);

        let aad = self.associated_data(kind, name);
        let mut buffer = ciphertext.to_vec();
        if open_in_place(&self.record_key(kind, salt), nonce, &aad, &mut buffer, tag) {
            Ok(SecretBytes::new(buffer))
        } else {
            Err(OpenError::NotAuthentic)
        }
    }

    /// Derives a key for the purpose named by `info`.
    pub(super) fn derive(&self, info: &[&[u8]]) -> Key256 {
        expand(&self.prk, info)
    }

    fn record_key(&self, kind: &str, salt: &[u8]) -> Key256 {
        self.derive(&[b"kes/rec/1", kind.as_bytes(), &[0], salt])
    }

    fn associated_data(&self, kind: &str, name: &str) -> Vec<u8> {
        let mut aad = vec![VERSION];
        aad.extend_from_slice(&self.epoch.to_be_bytes());
        aad.extend_from_slice(&self.cluster_id.0);
        aad.push(u8::try_from(kind.len()).unwrap_or(u8::MAX));
        aad.extend_from_slice(kind.as_bytes());
        aad.extend_from_slice(name.as_bytes());
        aad
    }
}

/// Encrypts `buffer` in place with a single-use key. Returns the tag, or `None` if `buffer` is too
/// large.
pub(super) fn seal_in_place(
    key: &Key256,
    nonce: &[u8],
    aad: &[u8],
    buffer: &mut [u8],
) -> Option<[u8; TAG_BYTES]> {
    let cipher = Aes256Gcm::new_from_slice(key.as_slice()).ok()?;
    let nonce = nonce.try_into().ok()?;
    let tag = cipher
        .encrypt_inout_detached(nonce, aad, buffer.into())
        .ok()?;
    Some(tag.into())
}

/// Decrypts `buffer` in place and returns whether it is authentic. Wipes `buffer` if it is not.
pub(super) fn open_in_place(
    key: &Key256,
    nonce: &[u8],
    aad: &[u8],
    buffer: &mut [u8],
    tag: &[u8],
) -> bool {
    let is_authentic = try_decrypt(key, nonce, aad, buffer, tag).is_some();
    if !is_authentic {
        buffer.zeroize();
    }
    is_authentic
}

/// Decrypts `buffer` in place. Returns `None` if it is not authentic, or if `nonce` or `tag` has
/// the wrong length.
fn try_decrypt(
    key: &Key256,
    nonce: &[u8],
    aad: &[u8],
    buffer: &mut [u8],
    tag: &[u8],
) -> Option<()> {
    let cipher = Aes256Gcm::new_from_slice(key.as_slice()).ok()?;
    let nonce = nonce.try_into().ok()?;
    let tag = tag.try_into().ok()?;
    cipher
        .decrypt_inout_detached(nonce, aad, buffer.into(), tag)
        .ok()
}
