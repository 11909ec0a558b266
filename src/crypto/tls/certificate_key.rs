//! The private key of a certificate that this program creates.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use keswick_base::identity::Identity;
use keswick_base::secret::SecretBytes;
use rcgen::{PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PublicKeyData, SignatureAlgorithm, SigningKey};

use super::certificate::CertificateError;
use crate::api_key::ApiKey;
use crate::random::with_fresh_seed;

/// A key that signs certificates, or that a certificate names. Unlike rcgen's own key pair type, it
/// is wiped on drop.
pub struct CertificateKey {
    pair: Pair,
    public_key: Vec<u8>,
    pkcs8: SecretBytes,
}

enum Pair {
    /// Not all TLS clients accept this type from a server.
    Ed25519(ApiKey),
    P256(EcdsaKeyPair),
}

impl CertificateKey {
    /// Generates a P-256 key, which every TLS client accepts from a server.
    ///
    /// # Errors
    ///
    /// [`CertificateError::KeyGeneration`] if the random number generator fails.
    pub fn generate() -> Result<Self, CertificateError> {
        with_fresh_seed(|| EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING)?.to_pkcs8v1())
            .and_then(|der| Self::from_pkcs8(der.as_ref()))
            .ok_or(CertificateError::KeyGeneration)
    }

    /// Generates another key of the same type.
    pub(super) fn generate_alike(&self) -> Result<Self, CertificateError> {
        match self.pair {
            Pair::Ed25519(_) => Ok(Self::from(&ApiKey::generate()?)),
            Pair::P256(_) => Self::generate(),
        }
    }

    /// Parses a P-256 or Ed25519 key. Returns `None` if `der` is anything else.
    pub(super) fn from_pkcs8(der: &[u8]) -> Option<Self> {
        if let Some(key) = ApiKey::from_pkcs8_der(der) {
            return Some(Self::from(&key));
        }

        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, der).ok()?;
        Some(Self {
            public_key: pair.public_key().as_ref().to_vec(),
            pair: Pair::P256(pair),
            pkcs8: SecretBytes::new(der.to_vec()),
        })
    }

    /// Returns the private key in PKCS#8.
    pub fn pkcs8(&self) -> &SecretBytes {
        &self.pkcs8
    }

    /// Returns the identity of a client that authenticates with this key.
    pub fn identity(&self) -> Identity {
        Identity::from_spki(&self.subject_public_key_info())
    }
}

impl From<&ApiKey> for CertificateKey {
    fn from(key: &ApiKey) -> Self {
        Self {
            pair: Pair::Ed25519(key.clone()),
            public_key: key.public_key().to_vec(),
            pkcs8: key.to_pkcs8_der(),
        }
    }
}

impl PublicKeyData for CertificateKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match self.pair {
            Pair::Ed25519(_) => &PKCS_ED25519,
            Pair::P256(_) => &PKCS_ECDSA_P256_SHA256,
        }
    }
}

impl SigningKey for CertificateKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature = match &self.pair {
            Pair::Ed25519(key) => key.key_pair().sign(message),
            Pair::P256(pair) => pair
                .sign(&SystemRandom::new(), message)
                .map_err(|_| rcgen::Error::RingUnspecified)?,
        };
        Ok(signature.as_ref().to_vec())
    }
}
