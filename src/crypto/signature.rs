//! Ed25519 signatures (RFC 8032) that a server makes for itself. The keys of clients are in
//! [`crate::signing`].

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use keswick_base::secret::SecretString;

use crate::api_key::ApiKey;
use crate::random::RandomError;
use crate::tls::pem::{self, PemError};

/// Length of a signature.
pub const SIGNATURE_BYTES: usize = 64;

/// Error from reading a signing key.
#[derive(thiserror::Error, Debug)]
pub enum SigningKeyError {
    /// The file has no PEM private key, or the key needs a password.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// The private key is not an Ed25519 key.
    #[error("the private key is not an Ed25519 key")]
    Kind,
}

/// An Ed25519 key pair for signing. Doesn't implement `Debug` because it is secret.
pub struct SigningKey(Ed25519KeyPair);

impl SigningKey {
    /// Generates a random key. Also returns it as PKCS#8 PEM, which [`Self::from_pem`] accepts.
    ///
    /// # Errors
    ///
    /// [`RandomError`] if the system's random number generator fails.
    pub fn generate() -> Result<(Self, SecretString), RandomError> {
        let key = ApiKey::generate()?;
        let pem = pem::encode_private_key(key.to_pkcs8_der().expose());
        Ok((Self(key.key_pair()), pem))
    }

    /// Parses an Ed25519 key in PKCS#8 PEM, as written by `openssl genpkey -algorithm ed25519`.
    ///
    /// # Errors
    ///
    /// [`SigningKeyError`] if `text` has no unencrypted Ed25519 key.
    pub fn from_pem(text: &[u8]) -> Result<Self, SigningKeyError> {
        let der = pem::private_key(text, None)?;
        let key = pem::api_key_from_pkcs8(der.secret_der()).ok_or(SigningKeyError::Kind)?;
        Ok(Self(key.key_pair()))
    }

    /// Returns the public key.
    pub fn public_key(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        bytes.copy_from_slice(self.0.public_key().as_ref());
        bytes
    }

    /// Signs `message`.
    pub fn sign(&self, message: &[u8]) -> [u8; SIGNATURE_BYTES] {
        let mut bytes = [0; SIGNATURE_BYTES];
        bytes.copy_from_slice(self.0.sign(message).as_ref());
        bytes
    }
}

/// Returns whether `signature` is a valid signature of `message` for `public_key`.
pub fn is_signed_by(public_key: &[u8; 32], message: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ED25519, public_key)
        .verify(message, signature)
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_only_verifies_for_its_message_and_key() {
        let (key, pem) = SigningKey::generate().unwrap();
        let parsed = SigningKey::from_pem(pem.expose().as_bytes()).unwrap();
        assert_eq!(parsed.public_key(), key.public_key());
        let signature = parsed.sign(b"message");
        assert!(is_signed_by(&key.public_key(), b"message", &signature));
        assert!(!is_signed_by(&key.public_key(), b"massage", &signature));
        let (other, _) = SigningKey::generate().unwrap();
        assert!(!is_signed_by(&other.public_key(), b"message", &signature));
        for index in 0..SIGNATURE_BYTES {
            let mut changed = signature;
            changed[index] ^= 1;
            assert!(!is_signed_by(&key.public_key(), b"message", &changed));
        }
    }
}
