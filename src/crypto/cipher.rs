//! Encryption with the secret keys of the keystore. A ciphertext has the format
//! `sealed ‖ tag ‖ iv ‖ nonce`.
//!
//! Every ciphertext uses a one-time key, derived from the secret key and the random `iv`. That key
//! encrypts with AES-256-GCM or ChaCha20-Poly1305 and the random `nonce`. No plaintext is ever
//! returned for a ciphertext that is not authentic.
//!
//! The legacy name of the second cipher, `XCHACHA20-POLY1305`, is misleading. The construction is
//! not XChaCha20-Poly1305, because its inner nonce is twelve random bytes.

use std::array;
use std::fmt;

use aes_gcm::AesGcm;
use aes_gcm::aead::{AeadInOut, KeyInit};
use chacha20::R20;
use chacha20poly1305::ChaCha20Poly1305;
use keswick_base::secret::{Key256, SecretBytes};
use zeroize::{Zeroize, Zeroizing};

use crate::hmac::KeyedState;
use crate::legacy;
use crate::vault::VaultFormat;

/// Size overhead of a ciphertext: tag, IV and nonce.
pub const OVERHEAD: usize = TAG_BYTES + RANDOM_BYTES;

/// Number of random bytes needed for one encryption: the IV, followed by the nonce.
pub const RANDOM_BYTES: usize = IV_BYTES + NONCE_BYTES;

pub(crate) const IV_BYTES: usize = 16;
pub(crate) const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;

/// AES-256-GCM without the round keys for decryption. GCM never uses them, and each ciphertext
/// needs a new key schedule.
type Aes256Gcm = AesGcm<aes::Aes256Enc, aes_gcm::aead::consts::U12>;

/// Encryption algorithm of a secret key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cipher {
    /// AES-256-GCM, with one-time keys derived by HMAC-SHA-256.
    Aes256,
    /// ChaCha20-Poly1305, with one-time keys derived by HChaCha20.
    ChaCha20,
}

impl Cipher {
    /// Parses the current or legacy name of a cipher. Returns `None` for an unknown name.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "AES256" | "AES256-GCM_SHA256" => Some(Self::Aes256),
            "ChaCha20" | "XCHACHA20-POLY1305" => Some(Self::ChaCha20),
            _ => None,
        }
    }

    /// Returns the cipher's canonical name, never a legacy alias.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Aes256 => "AES256",
            Self::ChaCha20 => "ChaCha20",
        }
    }

    /// Returns the cipher for new keys: AES if the processor accelerates AES-GCM, otherwise
    /// ChaCha20.
    pub fn preferred() -> Self {
        if has_aes_gcm_instructions() {
            Self::Aes256
        } else {
            Self::ChaCha20
        }
    }
}

impl fmt::Display for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(any(target_arch = "x86", target_arch = "x86_64"))]
fn has_aes_gcm_instructions() -> bool {
    std::arch::is_x86_feature_detected!("aes") && std::arch::is_x86_feature_detected!("pclmulqdq")
}

#[cfg(target_arch = "aarch64")]
fn has_aes_gcm_instructions() -> bool {
    std::arch::is_aarch64_feature_detected!("aes")
        && std::arch::is_aarch64_feature_detected!("pmull")
}

#[cfg(not(any(target_arch = "x86", target_arch = "x86_64", target_arch = "aarch64")))]
fn has_aes_gcm_instructions() -> bool {
    cfg!(all(target_arch = "powerpc64", target_endian = "little"))
}

/// The ciphertext was modified, or was encrypted with a different key or context.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error("decryption failed: ciphertext is not authentic")]
pub struct NotAuthentic;

/// The plaintext or the context exceeds the cipher's limit of 64 GiB, or the key is from Vault.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error("encryption failed: plaintext is too large")]
pub struct SealError;

/// A secret key from the keystore, ready to encrypt and decrypt. Wiped on drop.
#[derive(Clone)]
pub struct SecretKey {
    cipher: Cipher,
    bytes: Key256,
    /// Precomputed HMAC state that derives the one-time keys. Only set for AES.
    derivation: Option<KeyedState>,
    /// Set for a key from Vault, which neither encrypts nor decrypts in the format of this module.
    vault: Option<VaultFormat>,
}

impl SecretKey {
    /// Creates a secret key for `cipher` from raw key bytes.
    pub fn new(cipher: Cipher, bytes: Key256) -> Self {
        Self {
            cipher,
            derivation: (cipher == Cipher::Aes256).then(|| KeyedState::new(&bytes)),
            bytes,
            vault: None,
        }
    }

    /// Creates a secret key that only decrypts ciphertexts of Vault.
    pub(crate) fn from_vault(format: VaultFormat, bytes: Key256) -> Self {
        Self {
            cipher: format.cipher.closest(),
            bytes,
            derivation: None,
            vault: Some(format),
        }
    }

    /// Returns the format of a key from Vault, or `None` for a key of our own.
    pub fn vault_format(&self) -> Option<VaultFormat> {
        self.vault
    }

    /// Returns the cipher of this key.
    pub fn cipher(&self) -> Cipher {
        self.cipher
    }

    /// Returns the raw key.
    pub fn bytes(&self) -> &Key256 {
        &self.bytes
    }

    /// Encrypts `plaintext` and appends the ciphertext to `out`. Decryption requires the same
    /// `context`.
    ///
    /// `random` must be fresh from [`crate::random`]. Hot path: doesn't allocate if `out` has
    /// capacity for the plaintext plus [`OVERHEAD`].
    ///
    /// # Errors
    ///
    /// [`SealError`] if the plaintext is too large. `out` is unchanged in that case.
    pub(crate) fn seal_into(
        &self,
        random: &[u8; RANDOM_BYTES],
        plaintext: &[u8],
        context: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), SealError> {
        if self.vault.is_some() {
            return Err(SealError);
        }

        let (iv, nonce) = iv_and_nonce(random);
        let key = self.derive(self.cipher, &iv);

        let start = out.len();
        out.reserve(plaintext.len() + OVERHEAD);
        out.extend_from_slice(plaintext);

        let buffer = &mut out[start..];
        match seal_in_place(self.cipher, &key, &nonce, context, buffer) {
            Ok(tag) => {
                out.extend_from_slice(&tag);
                out.extend_from_slice(random);
                Ok(())
            }
            Err(error) => {
                buffer.zeroize();
                out.truncate(start);
                Err(error)
            }
        }
    }

    /// Encrypts `plaintext` into a new vector, using [`Self::seal_into`].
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
        let mut out = Vec::new();
        self.seal_into(random, plaintext, context, &mut out)?;
        Ok(out)
    }

    /// Decrypts `ciphertext`, which may be in the current or a legacy format.
    ///
    /// A legacy ciphertext has a label that names its cipher, and that cipher is tried first. It
    /// can differ from this key's cipher: old stored keys named no cipher, and were used with both.
    ///
    /// This key's cipher is tried second, because MinIO KES accepts a ciphertext whose label is
    /// wrong.
    ///
    /// # Errors
    ///
    /// [`NotAuthentic`] for any kind of failure.
    pub fn open(&self, ciphertext: &[u8], context: &[u8]) -> Result<SecretBytes, NotAuthentic> {
        if self.vault.is_some() {
            return Err(NotAuthentic);
        }

        let Some(legacy) = legacy::parse(ciphertext) else {
            let (sealed, random) = ciphertext.split_last_chunk().ok_or(NotAuthentic)?;
            return self.open_sealed(self.cipher, random, sealed, context);
        };

        self.open_sealed(legacy.cipher, &legacy.random, &legacy.sealed, context)
            .or_else(|error| {
                if legacy.cipher == self.cipher {
                    return Err(error);
                }
                self.open_sealed(self.cipher, &legacy.random, &legacy.sealed, context)
            })
    }

    fn open_sealed(
        &self,
        cipher: Cipher,
        random: &[u8; RANDOM_BYTES],
        sealed: &[u8],
        context: &[u8],
    ) -> Result<SecretBytes, NotAuthentic> {
        let (sealed, tag) = sealed.split_last_chunk::<TAG_BYTES>().ok_or(NotAuthentic)?;
        let (iv, nonce) = iv_and_nonce(random);
        let key = self.derive(cipher, &iv);

        let mut buffer = Zeroizing::new(sealed.to_vec());
        open_in_place(cipher, &key, &nonce, context, &mut buffer, tag)?;
        Ok(SecretBytes::new(std::mem::take(&mut *buffer)))
    }

    /// Derives the one-time key for the ciphertext with this `iv`.
    fn derive(&self, cipher: Cipher, iv: &[u8; IV_BYTES]) -> Zeroizing<[u8; 32]> {
        match cipher {
            Cipher::Aes256 => match &self.derivation {
                Some(derivation) => derivation.sum(iv),
                None => KeyedState::new(&self.bytes).sum(iv),
            },
            Cipher::ChaCha20 => {
                let mut output = chacha20::hchacha::<R20>((&*self.bytes).into(), iv.into());
                let key = Zeroizing::new(output.0);
                output.as_mut_slice().zeroize();
                key
            }
        }
    }
}

/// Returns whether `ciphertext` is shorter than any that a key produces.
pub fn is_too_short(ciphertext: &[u8]) -> bool {
    ciphertext.len() < TAG_BYTES + RANDOM_BYTES
}

fn iv_and_nonce(random: &[u8; RANDOM_BYTES]) -> ([u8; IV_BYTES], [u8; NONCE_BYTES]) {
    (
        array::from_fn(|index| random[index]),
        array::from_fn(|index| random[IV_BYTES + index]),
    )
}

fn seal_in_place(
    cipher: Cipher,
    key: &[u8; 32],
    nonce: &[u8; NONCE_BYTES],
    context: &[u8],
    buffer: &mut [u8],
) -> Result<[u8; TAG_BYTES], SealError> {
    let tag = match cipher {
        Cipher::Aes256 => {
            Aes256Gcm::new(key.into()).encrypt_inout_detached(nonce.into(), context, buffer.into())
        }
        Cipher::ChaCha20 => ChaCha20Poly1305::new(key.into()).encrypt_inout_detached(
            nonce.into(),
            context,
            buffer.into(),
        ),
    };
    tag.map(|tag| tag.0).map_err(|_| SealError)
}

fn open_in_place(
    cipher: Cipher,
    key: &[u8; 32],
    nonce: &[u8; NONCE_BYTES],
    context: &[u8],
    buffer: &mut [u8],
    tag: &[u8; TAG_BYTES],
) -> Result<(), NotAuthentic> {
    let opened = match cipher {
        Cipher::Aes256 => Aes256Gcm::new(key.into()).decrypt_inout_detached(
            nonce.into(),
            context,
            buffer.into(),
            tag.into(),
        ),
        Cipher::ChaCha20 => ChaCha20Poly1305::new(key.into()).decrypt_inout_detached(
            nonce.into(),
            context,
            buffer.into(),
            tag.into(),
        ),
    };
    opened.map_err(|_| NotAuthentic)
}

#[cfg(test)]
mod tests;
