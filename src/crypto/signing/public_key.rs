//! Verifies signatures, and encodes public keys for clients.

use aws_lc_rs::signature::{ED25519, ParsedPublicKey, VerificationAlgorithm};
use keswick_base::text::base64;

use super::algorithms::{Algorithm, encoding_index, rsa_parameters};
use super::key_type::SigningKeyType;
use super::options::{SignatureError, SignatureOptions};
use crate::der;
use crate::tls::pem;

/// The public key of one version of a signing key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PublicKey {
    /// Type of the key.
    pub key_type: SigningKeyType,
    /// The SubjectPublicKeyInfo in DER.
    pub der: Vec<u8>,
}

impl PublicKey {
    /// Returns the key as PEM.
    pub fn to_pem(&self) -> String {
        pem::encode_public_key(&self.der)
    }

    /// Returns the key as Vault shows it: the raw bytes in base64 for Ed25519 and ML-DSA, and
    /// otherwise PEM.
    pub fn to_vault_text(&self) -> String {
        // Only these two kinds of key sign without a separate hash function.
        let is_ed25519_or_ml_dsa = self.key_type.default_hash().is_none();
        match self.raw_bytes() {
            Some(raw) if is_ed25519_or_ml_dsa => base64::encode(raw),
            _ => self.to_pem(),
        }
    }

    /// Returns the key without its SubjectPublicKeyInfo envelope, or `None` if that is malformed.
    fn raw_bytes(&self) -> Option<&[u8]> {
        let info = der::take_only_element(der::SEQUENCE, &self.der)?;
        let (_algorithm, key) = der::take(der::SEQUENCE, info)?;
        // A bit string starts with the number of unused bits, which is 0 for a key.
        der::take_only_element(der::BIT_STRING, key)?.strip_prefix(&[0])
    }

    /// Returns whether `signature` is that of `input`. The `options` must come from
    /// [`SignatureOptions::resolve`].
    pub(super) fn verifies(
        &self,
        input: &[u8],
        signature: &[u8],
        options: SignatureOptions,
    ) -> Result<bool, SignatureError> {
        let parse = |algorithm: &'static dyn VerificationAlgorithm| {
            ParsedPublicKey::new(algorithm, &self.der).map_err(|_| SignatureError::Failed)
        };

        let result = match Algorithm::of(self.key_type) {
            Algorithm::Ecdsa(curve) => {
                let key = parse(curve.verifying[encoding_index(options)])?;
                key.verify_digest_sig(&curve.digest(input, options)?, signature)
            }
            Algorithm::Ed25519 => parse(&ED25519)?.verify_sig(input, signature),
            Algorithm::MlDsa(_, algorithm) => parse(algorithm)?.verify_sig(input, signature),
            Algorithm::Rsa(size) => {
                // The library can't detect the length of a salt, so try each allowed one.
                let (digest, schemes) = rsa_parameters(size.len(), input, options)?;
                for scheme in schemes {
                    let key = parse(&scheme.verifying)?;
                    if key.verify_digest_sig(&digest, signature).is_ok() {
                        return Ok(true);
                    }
                }
                return Ok(false);
            }
        };
        Ok(result.is_ok())
    }
}
