//! The ciphertext format of Vault: `nonce ‖ encrypted data ‖ tag (16)`. The key version is not in
//! these bytes, but in the prefix of their text form, such as `vault:v2:`.

use aes_gcm::aead::{Aead, KeyInit, Nonce, Payload};
use aes_gcm::{Aes128Gcm, Aes256Gcm};
use chacha20poly1305::{ChaCha20Poly1305, XChaCha20Poly1305};
use hkdf::Hkdf;
use keswick_base::secret::{Key256, SecretBytes};
use sha2::Sha256;
use zeroize::Zeroizing;

use crate::cipher::Cipher;
use crate::{hmac, random};

/// Length of the shortest ciphertext of Vault: a nonce of 12 bytes, and a tag of 16.
pub const VAULT_OVERHEAD_MIN: usize = 28;

/// A key type of Vault that can be imported. The numbers are part of stored keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VaultCipher {
    /// AES-256-GCM.
    Aes256 = 1,
    /// AES-128-GCM. Its key is stored with 16 zero bytes appended.
    Aes128 = 2,
    /// ChaCha20-Poly1305.
    ChaCha20 = 3,
    /// XChaCha20-Poly1305, which only OpenBao has.
    XChaCha20 = 4,
}

impl VaultCipher {
    /// All ciphers.
    pub const ALL: [Self; 4] = [Self::Aes256, Self::Aes128, Self::ChaCha20, Self::XChaCha20];

    /// Returns the name of the key type in Vault's API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Aes256 => "aes256-gcm96",
            Self::Aes128 => "aes128-gcm96",
            Self::ChaCha20 => "chacha20-poly1305",
            Self::XChaCha20 => "xchacha20-poly1305",
        }
    }

    /// Returns the most similar cipher of our own. Clients of the KES API know no other names.
    pub fn closest(self) -> Cipher {
        match self {
            Self::Aes256 | Self::Aes128 => Cipher::Aes256,
            Self::ChaCha20 | Self::XChaCha20 => Cipher::ChaCha20,
        }
    }

    pub(super) fn key_bytes(self) -> usize {
        if self == Self::Aes128 { 16 } else { 32 }
    }
}

/// How Vault derives the key of a ciphertext from the request's `context`. The numbers are part of
/// stored keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Derivation {
    /// The key is used as it is, and the context is ignored.
    None = 1,
    /// HKDF-SHA-256.
    Hkdf = 2,
    /// HMAC-SHA-256 in counter mode, for keys from early releases of Vault.
    Counter = 3,
}

impl Derivation {
    pub(crate) const ALL: [Self; 3] = [Self::None, Self::Hkdf, Self::Counter];
}

/// The properties that all imported versions of a key share.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VaultFormat {
    /// The key type.
    pub cipher: VaultCipher,
    /// How the context changes the key.
    pub derivation: Derivation,
    /// Number of the newest imported version.
    pub last_version: u32,
}

impl VaultFormat {
    /// Returns whether the key needs a context.
    pub fn is_derived(self) -> bool {
        self.derivation != Derivation::None
    }

    /// Decrypts `ciphertext` with the version `key`. Returns `None` if it is not authentic.
    pub(crate) fn open(
        self,
        key: &Key256,
        ciphertext: &[u8],
        context: &[u8],
        associated_data: &[u8],
    ) -> Option<SecretBytes> {
        let open = match self.cipher {
            VaultCipher::Aes256 => open::<Aes256Gcm>,
            VaultCipher::Aes128 => open::<Aes128Gcm>,
            VaultCipher::ChaCha20 => open::<ChaCha20Poly1305>,
            VaultCipher::XChaCha20 => open::<XChaCha20Poly1305>,
        };
        open(&self.derive(key, context)?, ciphertext, associated_data).map(SecretBytes::new)
    }

    /// Encrypts a test message with the version `key`, to check an import. Returns `None` if the
    /// random number generator fails.
    pub fn seal_test_message(
        self,
        key: &Key256,
        message: &[u8],
        context: &[u8],
    ) -> Option<Vec<u8>> {
        let seal = match self.cipher {
            VaultCipher::Aes256 => seal::<Aes256Gcm>,
            VaultCipher::Aes128 => seal::<Aes128Gcm>,
            VaultCipher::ChaCha20 => seal::<ChaCha20Poly1305>,
            VaultCipher::XChaCha20 => seal::<XChaCha20Poly1305>,
        };
        seal(&self.derive(key, context)?, message)
    }

    /// Returns the key that encrypts the data for `context`.
    fn derive(self, key: &Key256, context: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let key = &key[..self.cipher.key_bytes()];
        let mut derived = Zeroizing::new(key.to_vec());
        match self.derivation {
            Derivation::None => {}
            Derivation::Hkdf => Hkdf::<Sha256>::new(None, key)
                .expand(context, &mut derived)
                .ok()?,
            Derivation::Counter => {
                // One block of HMAC output is enough for any key, so the counter stays at 0.
                let counter = 0_u32.to_be_bytes();
                let output_bits = 256_u32.to_be_bytes();
                let input = [&counter[..], context, &output_bits[..]].concat();
                derived.copy_from_slice(&hmac::sum_with(key, &input)[..key.len()]);
            }
        }
        Some(derived)
    }
}

fn open<A: Aead + KeyInit>(key: &[u8], ciphertext: &[u8], aad: &[u8]) -> Option<Vec<u8>> {
    let mut nonce = Nonce::<A>::default();
    let (start, msg) = ciphertext.split_at_checked(nonce.len())?;
    nonce.copy_from_slice(start);
    A::new_from_slice(key)
        .ok()?
        .decrypt(&nonce, Payload { msg, aad })
        .ok()
}

fn seal<A: Aead + KeyInit>(key: &[u8], message: &[u8]) -> Option<Vec<u8>> {
    let mut nonce = Nonce::<A>::default();
    random::fill(&mut nonce).ok()?;
    let sealed = A::new_from_slice(key).ok()?.encrypt(&nonce, message).ok()?;
    Some([nonce.as_slice(), &sealed].concat())
}
