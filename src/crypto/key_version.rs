//! The value that a keystore stores for a key: a secret key, an HMAC key, the creator and the
//! creation time.
//!
//! The stored form is a base64-encoded protobuf message, as in MinIO KES. Keys from before 2024 are
//! JSON and have no HMAC key. That legacy form is read but never written.

use keswick_base::clock::Timestamp;
use keswick_base::secret::{Key256, SecretBytes};
use keswick_base::text::base64::{self, IllegalBase64};
use prost::Message;
use prost::bytes::Bytes;
use zeroize::{Zeroize, Zeroizing};

use crate::cipher::{Cipher, SecretKey};
use crate::hmac::HmacKey;
use crate::json;
use crate::random::{self, RandomError};
use crate::vault::{Derivation, VaultCipher, VaultFormat};

/// The messages of `proto/kes/stored/v1/key.proto`.
#[expect(unreachable_pub, reason = "generated code")]
pub(crate) mod stored {
    include!("../../proto/generated/kes.stored.v1.rs");
}

impl Drop for stored::SecretKey {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

impl Drop for stored::HmacKey {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

/// Identifier of HMAC-SHA-256 in the stored form.
const HASH_SHA256: u32 = 1;

/// Identifier of [`Cipher::Aes256`] in the stored form.
const AES256_CIPHER: u32 = 1;

/// Identifier of [`Cipher::ChaCha20`] in the stored form.
const CHACHA20_CIPHER: u32 = 2;

/// Identifier of the cipher of a key from Vault. Older releases reject it, instead of using the key
/// with another cipher.
const VAULT_CIPHER: u32 = 3;

/// Type identifier of a signing key. Older releases reject it.
pub(crate) const SIGNING_KEY: u32 = 4;

impl stored::KeyVersion {
    pub(crate) fn from_base64(text: &[u8]) -> Result<Self, DecodeError> {
        let decoded = Zeroizing::new(base64::decode(text)?);
        // From a slice, prost would copy each field into a temporary buffer that is never wiped.
        Self::decode(Bytes::from_owner(decoded)).map_err(DecodeError::Protobuf)
    }

    pub(crate) fn to_base64(&self) -> SecretBytes {
        let encoded = Zeroizing::new(self.encode_to_vec());
        SecretBytes::new(base64::encode(&encoded).into_bytes())
    }
}

/// One version of a named key.
#[derive(Clone)]
pub struct KeyVersion {
    /// Key for encryption and decryption.
    pub key: SecretKey,
    /// Key for HMACs. `None` for keys from before 2024.
    pub hmac: Option<HmacKey>,
    /// Creation time, or [`Timestamp::ZERO`] if it was not recorded.
    pub created_at: Timestamp,
    /// Identity of the creator. Empty if it was not recorded.
    pub created_by: String,
}

/// Error from encoding a key in the current stored form.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
pub enum EncodeError {
    /// The key has no HMAC key. Legacy keys are not converted, because that would silently add an
    /// HMAC key.
    #[error("crypto: key without HMAC key cannot be stored")]
    NoHmacKey,
    /// The creation time's nanosecond field is out of range.
    #[error("crypto: invalid creation time")]
    InvalidTime,
}

/// Error from generating and encoding a new key.
#[derive(thiserror::Error, Clone, Copy, Debug)]
pub enum KeyGenerationError {
    /// The random number generator failed.
    #[error(transparent)]
    Random(#[from] RandomError),
    /// The cryptographic library failed to generate a key pair.
    #[error("crypto: failed to generate a key pair")]
    KeyPair,
    /// The key can't be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeError),
}

/// Error from decoding a stored key. The messages never quote the stored value, except for an
/// algorithm name.
#[derive(thiserror::Error, Clone, PartialEq, Eq, Debug)]
pub enum DecodeError {
    /// The value is neither JSON nor base64.
    #[error(transparent)]
    NotBase64(#[from] IllegalBase64),
    /// The value is base64, but not a valid protobuf message.
    #[error("crypto: stored key is not a valid protobuf message")]
    Protobuf(#[source] prost::DecodeError),
    /// The value is JSON, but not a valid key object.
    #[error("crypto: stored key is not a JSON object of strings")]
    Json,
    /// The message lacks the secret key.
    #[error("crypto: stored key has no secret key")]
    NoSecretKey,
    /// The secret key is not 32 bytes long.
    #[error("crypto: invalid secret key length '{0}'")]
    SecretKeyLength(usize),
    /// The cipher identifier of the secret key is unknown.
    #[error("crypto: invalid secret key type '{0}'")]
    SecretKeyType(u32),
    /// The value is a version of a signing key, but an encryption key is needed.
    #[error("crypto: stored key is a signing key, which only a cluster can store")]
    SigningKey,
    /// The HMAC key is not 32 bytes long.
    #[error("crypto: invalid HMAC key length '{0}'")]
    HmacKeyLength(usize),
    /// The hash identifier of the HMAC key is unknown.
    #[error("crypto: invalid HMAC key hash '{0}'")]
    HmacKeyHash(u32),
    /// The legacy JSON key is not 32 bytes long.
    #[error("crypto: invalid key length '{length}' for '{cipher}'")]
    LegacyKeyLength {
        /// Length of the key in bytes.
        length: usize,
        /// Cipher that the stored key specifies.
        cipher: Cipher,
    },
    /// The legacy JSON key has an unknown algorithm.
    #[error("crypto: secret key type '{0}' is not supported")]
    LegacyAlgorithm(String),
    /// The legacy JSON key has an invalid creation time.
    #[error("crypto: creation time of stored key is not RFC 3339")]
    LegacyTime,
}

impl KeyVersion {
    /// Generates a random secret key for `cipher` and a random HMAC key.
    ///
    /// # Errors
    ///
    /// [`RandomError`] if the system's random number generator fails.
    pub fn generate(
        cipher: Cipher,
        created_at: Timestamp,
        created_by: &str,
    ) -> Result<Self, RandomError> {
        let key = random::key()?;
        Self::import(cipher, key, created_at, created_by)
    }

    /// Generates a key and encodes it for storage. `created_by` is recorded as its creator.
    ///
    /// # Errors
    ///
    /// [`KeyGenerationError`] if the key can't be generated or encoded.
    pub fn generate_encoded(created_by: &str) -> Result<SecretBytes, KeyGenerationError> {
        Self::generate_encoded_for(Cipher::preferred(), created_by)
    }

    /// Generates a key for `cipher` like [`Self::generate_encoded`].
    ///
    /// # Errors
    ///
    /// [`KeyGenerationError`] if the key can't be generated or encoded.
    pub fn generate_encoded_for(
        cipher: Cipher,
        created_by: &str,
    ) -> Result<SecretBytes, KeyGenerationError> {
        let key = Self::generate(cipher, Timestamp::now(), created_by)?;
        Ok(key.encode()?)
    }

    /// Creates a version from the imported secret key `key` and a random HMAC key.
    ///
    /// # Errors
    ///
    /// [`RandomError`] if the system's random number generator fails.
    pub fn import(
        cipher: Cipher,
        key: Key256,
        created_at: Timestamp,
        created_by: &str,
    ) -> Result<Self, RandomError> {
        Ok(Self {
            key: SecretKey::new(cipher, key),
            hmac: Some(HmacKey::new(random::key()?)),
            created_at,
            created_by: created_by.to_owned(),
        })
    }

    /// Returns whether both versions have the same HMAC key.
    ///
    /// This recognizes a first version even after it was erased. Erasing
    /// ([`Self::encode_without_key`]) replaces the secret key, but keeps the HMAC key.
    pub fn has_same_hmac_key(&self, other: &Self) -> bool {
        self.hmac
            .as_ref()
            .zip(other.hmac.as_ref())
            .is_some_and(|(key, other)| key.bytes() == other.bytes())
    }

    /// Returns the stored form, which is base64 text.
    ///
    /// # Errors
    ///
    /// [`EncodeError`] if the creation time is invalid, or if the HMAC key is missing. Only a key
    /// that was imported from Vault may lack it.
    pub fn encode(&self) -> Result<SecretBytes, EncodeError> {
        let is_from_vault = self.key.vault_format().is_some();
        if self.hmac.is_none() && !is_from_vault {
            return Err(EncodeError::NoHmacKey);
        }
        self.encode_as_is()
    }

    /// Encodes this version with a random key in place of its secret key, keeping all other fields.
    /// Storing the result destroys the original secret key.
    ///
    /// # Errors
    ///
    /// [`KeyGenerationError`] if the replacement can't be generated or encoded.
    pub fn encode_without_key(&self) -> Result<SecretBytes, KeyGenerationError> {
        let random = random::key()?;
        let erased = Self {
            key: match self.key.vault_format() {
                Some(format) => SecretKey::from_vault(format, random),
                None => SecretKey::new(self.key.cipher(), random),
            },
            ..self.clone()
        };
        Ok(erased.encode_as_is()?)
    }

    fn encode_as_is(&self) -> Result<SecretBytes, EncodeError> {
        let message = stored::KeyVersion {
            key: Some(stored::SecretKey {
                key: self.key.bytes().to_vec(),
                r#type: cipher_number(&self.key),
                signing: None,
                vault: self.key.vault_format().map(|format| stored::VaultFormat {
                    cipher: format.cipher as u32,
                    derivation: format.derivation as u32,
                    last_version: format.last_version,
                }),
            }),
            hmac_key: self.hmac.as_ref().map(|hmac| stored::HmacKey {
                key: hmac.bytes().to_vec(),
                hash: HASH_SHA256,
            }),
            created_at: Some(encode_timestamp(self.created_at)?),
            created_by: self.created_by.clone(),
        };
        Ok(message.to_base64())
    }

    /// Decodes a stored value in the current or the legacy form.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if `stored` is not a valid key.
    pub fn decode(stored: &[u8]) -> Result<Self, DecodeError> {
        if json::is_json(stored) {
            return Self::decode_legacy(stored);
        }

        let message = stored::KeyVersion::from_base64(stored)?;
        let key = message.key.as_ref().ok_or(DecodeError::NoSecretKey)?;
        Ok(Self {
            key: decode_secret_key(key)?,
            hmac: message.hmac_key.as_ref().map(decode_hmac_key).transpose()?,
            created_at: decode_timestamp(message.created_at.unwrap_or_default()),
            created_by: message.created_by,
        })
    }

    fn decode_legacy(stored: &[u8]) -> Result<Self, DecodeError> {
        let [bytes, algorithm, created_at, created_by] =
            json::string_members(stored, ["bytes", "algorithm", "created_at", "created_by"])
                .map_err(|_| DecodeError::Json)?;

        let algorithm = algorithm
            .as_ref()
            .map_or("", |algorithm| algorithm.as_str());
        let cipher = match algorithm {
            "" => Cipher::Aes256,
            name => {
                Cipher::parse(name).ok_or_else(|| DecodeError::LegacyAlgorithm(name.to_owned()))?
            }
        };

        let bytes = match bytes {
            Some(text) => Zeroizing::new(base64::decode(text.as_bytes())?),
            None => Zeroizing::default(),
        };
        let key = Key256::from_slice(&bytes).ok_or(DecodeError::LegacyKeyLength {
            length: bytes.len(),
            cipher,
        })?;

        let created_at = match created_at {
            Some(text) => Timestamp::parse_rfc3339(text.as_str()).ok_or(DecodeError::LegacyTime)?,
            None => Timestamp::ZERO,
        };

        Ok(Self {
            key: SecretKey::new(cipher, key),
            hmac: None,
            created_at,
            created_by: created_by.map_or_else(String::new, |text| text.as_str().to_owned()),
        })
    }
}

fn cipher_number(key: &SecretKey) -> u32 {
    if key.vault_format().is_some() {
        return VAULT_CIPHER;
    }
    match key.cipher() {
        Cipher::Aes256 => AES256_CIPHER,
        Cipher::ChaCha20 => CHACHA20_CIPHER,
    }
}

fn decode_secret_key(message: &stored::SecretKey) -> Result<SecretKey, DecodeError> {
    // Report a wrong length only after the type is checked, because signing keys have other
    // lengths.
    let key =
        Key256::from_slice(&message.key).ok_or(DecodeError::SecretKeyLength(message.key.len()));
    let vault_format = message.vault.as_ref().and_then(decode_vault_format);
    match (message.r#type, vault_format) {
        (AES256_CIPHER, _) => Ok(SecretKey::new(Cipher::Aes256, key?)),
        (CHACHA20_CIPHER, _) => Ok(SecretKey::new(Cipher::ChaCha20, key?)),
        (VAULT_CIPHER, Some(format)) => Ok(SecretKey::from_vault(format, key?)),
        (SIGNING_KEY, _) if message.signing.is_some() => Err(DecodeError::SigningKey),
        (other, _) => Err(DecodeError::SecretKeyType(other)),
    }
}

fn decode_vault_format(message: &stored::VaultFormat) -> Option<VaultFormat> {
    Some(VaultFormat {
        cipher: VaultCipher::ALL
            .into_iter()
            .find(|variant| *variant as u32 == message.cipher)?,
        derivation: Derivation::ALL
            .into_iter()
            .find(|variant| *variant as u32 == message.derivation)?,
        last_version: message.last_version,
    })
}

fn decode_hmac_key(message: &stored::HmacKey) -> Result<HmacKey, DecodeError> {
    let key =
        Key256::from_slice(&message.key).ok_or(DecodeError::HmacKeyLength(message.key.len()))?;
    if message.hash != HASH_SHA256 {
        return Err(DecodeError::HmacKeyHash(message.hash));
    }
    Ok(HmacKey::new(key))
}

pub(crate) fn encode_timestamp(time: Timestamp) -> Result<prost_types::Timestamp, EncodeError> {
    let nanos = i32::try_from(time.nanos)
        .ok()
        .filter(|nanos| *nanos < 1_000_000_000);
    Ok(prost_types::Timestamp {
        seconds: time.seconds,
        nanos: nanos.ok_or(EncodeError::InvalidTime)?,
    })
}

/// Converts a protobuf timestamp and carries out-of-range nanoseconds into the seconds. A missing
/// timestamp means 1970.
pub(crate) fn decode_timestamp(message: prost_types::Timestamp) -> Timestamp {
    let carried = i64::from(message.nanos.div_euclid(1_000_000_000));
    Timestamp {
        seconds: message.seconds.saturating_add(carried),
        nanos: message.nanos.rem_euclid(1_000_000_000).unsigned_abs(),
    }
}

/// Returns whether `stored`, which may not decode, has a part of the stored form of a key. Such a
/// value is a damaged key, and not the secret of another program.
pub fn resembles_stored_key(stored: &[u8]) -> bool {
    // The protobuf message starts with the secret key: `0a 24 0a 20` is field 1 with 36 bytes, in
    // which field 1 has 32 bytes. Without a cipher, it is `0a 22 0a 20`. These are the two in
    // base64.
    const STARTS: [&[u8]; 2] = [b"CiQKI", b"CiIKI"];
    // The same protobuf bytes in front of the HMAC key, which is field 2.
    const HMAC_HEADER: &[u8] = &[0x12, 0x24, 0x0a, 0x20];
    // The JSON member that holds the secret key in the legacy form.
    const LEGACY_MEMBER: &[u8] = b"\"bytes\"";

    let contains =
        |bytes: &[u8], part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
    let text = stored.trim_ascii();
    let starts_like_key = STARTS.iter().any(|start| text.starts_with(start));
    let is_truncated_start = STARTS.iter().any(|start| start.starts_with(text));

    starts_like_key
        || is_truncated_start
        || contains(text, LEGACY_MEMBER)
        || base64::decode(text).is_ok_and(|bytes| contains(&Zeroizing::new(bytes), HMAC_HEADER))
}

/// Returns the stored form of a fixed test key with the creator `created_by`.
#[cfg(any(test, feature = "test-util"))]
pub fn encoded_test_key(created_by: &str) -> SecretBytes {
    let bytes = base64::encode(&[7; 32]);
    let text = format!(r#"{{"bytes":"{bytes}","created_by":"{created_by}"}}"#);
    SecretBytes::new(text.into_bytes())
}

#[cfg(test)]
mod tests;
