//! One version of a signing key, and its stored form.

use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretBytes;

use super::key_type::SigningKeyType;
use super::private_key::PrivateKey;
use super::public_key::PublicKey;
use crate::key_version::{
    DecodeError, EncodeError, KeyGenerationError, SIGNING_KEY, decode_timestamp, encode_timestamp,
    stored,
};

/// One version of a signing key.
#[derive(Clone)]
pub struct SigningKeyVersion {
    /// The private key in PKCS #8. Empty if the version is erased.
    pub(super) private_key: SecretBytes,
    /// The public key. An erased first version keeps it, so that a merge of snapshots recognizes
    /// the key.
    pub public_key: PublicKey,
    /// Creation time.
    pub created_at: Timestamp,
    /// Identity of the creator. Empty if it was not recorded.
    pub created_by: String,
}

impl SigningKeyVersion {
    /// Generates a key pair. For RSA, this can take seconds.
    ///
    /// # Errors
    ///
    /// [`KeyGenerationError`] if the cryptographic library fails.
    pub fn generate(
        key_type: SigningKeyType,
        created_by: String,
    ) -> Result<Self, KeyGenerationError> {
        let key = PrivateKey::generate(key_type).ok_or(KeyGenerationError::KeyPair)?;
        let version =
            Self::new(key_type, &key, Timestamp::now()).ok_or(KeyGenerationError::KeyPair)?;
        Ok(Self {
            created_by,
            ..version
        })
    }

    /// Creates a version without a creator. Returns `None` if the library can't encode `key`.
    pub(crate) fn new(
        key_type: SigningKeyType,
        key: &PrivateKey,
        created_at: Timestamp,
    ) -> Option<Self> {
        Some(Self {
            private_key: key.to_pkcs8().ok()?,
            public_key: PublicKey {
                key_type,
                der: key.public_key().ok()?,
            },
            created_at,
            created_by: String::new(),
        })
    }

    /// Returns the erased form of this version.
    pub fn without_private_key(&self) -> Self {
        Self {
            private_key: SecretBytes::default(),
            ..self.clone()
        }
    }

    /// Returns the stored form, which is base64 text.
    ///
    /// # Errors
    ///
    /// [`EncodeError`] if the creation time is invalid.
    pub fn encode(&self) -> Result<SecretBytes, EncodeError> {
        let message = stored::KeyVersion {
            key: Some(stored::SecretKey {
                key: self.private_key.expose().to_vec(),
                r#type: SIGNING_KEY,
                vault: None,
                signing: Some(stored::PublicKey {
                    key_type: self.public_key.key_type.as_str().to_owned(),
                    der: self.public_key.der.clone(),
                }),
            }),
            hmac_key: None,
            created_at: Some(encode_timestamp(self.created_at)?),
            created_by: self.created_by.clone(),
        };
        Ok(message.to_base64())
    }

    /// Decodes a stored value, without parsing its private key.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if `stored` is not a version of a signing key.
    pub fn decode(stored: &[u8]) -> Result<Self, DecodeError> {
        let message = stored::KeyVersion::from_base64(stored)?;
        let mut key = message.key.ok_or(DecodeError::NoSecretKey)?;

        let wrong_type = DecodeError::SecretKeyType(key.r#type);
        let public_key = match key.signing.take() {
            Some(public) if key.r#type == SIGNING_KEY => PublicKey {
                key_type: SigningKeyType::parse(&public.key_type).ok_or(wrong_type)?,
                der: public.der,
            },
            _ => return Err(wrong_type),
        };

        Ok(Self {
            public_key,
            private_key: SecretBytes::new(std::mem::take(&mut key.key)),
            created_at: decode_timestamp(message.created_at.unwrap_or_default()),
            created_by: message.created_by,
        })
    }
}
