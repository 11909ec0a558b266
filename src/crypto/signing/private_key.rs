//! Generates private keys, and signs with them. The library wipes a key when it is dropped.

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::signature::{EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, PqdsaKeyPair, RsaKeyPair};
use keswick_base::secret::SecretBytes;

use super::algorithms::{Algorithm, Curve, DER, encoding_index, rsa_parameters};
use super::key_type::SigningKeyType;
use super::options::{SignatureError, SignatureOptions};
use crate::random::with_fresh_seed;

/// A parsed private key.
pub(crate) enum PrivateKey {
    /// The library ties a key pair to one encoding of signatures, so this has the same key twice:
    /// first for DER, and then for the fixed-length encoding of JWS.
    Ecdsa(Curve, [EcdsaKeyPair; 2]),
    Ed25519(Ed25519KeyPair),
    Rsa(RsaKeyPair),
    MlDsa(PqdsaKeyPair),
}

impl From<Unspecified> for SignatureError {
    fn from(_: Unspecified) -> Self {
        Self::Failed
    }
}

impl PrivateKey {
    /// Generates a key. Returns `None` if the library fails, or no thread can be started.
    pub(super) fn generate(key_type: SigningKeyType) -> Option<Self> {
        with_fresh_seed(|| match Algorithm::of(key_type) {
            Algorithm::Ecdsa(curve) => {
                // Go through PKCS #8 to get the same key for both encodings of signatures.
                let pkcs8 = EcdsaKeyPair::generate(curve.signing[DER])?.to_pkcs8v1()?;
                Self::parse(key_type, pkcs8.as_ref())
            }
            Algorithm::Ed25519 => Ed25519KeyPair::generate().map(Self::Ed25519),
            Algorithm::Rsa(size) => RsaKeyPair::generate(size).map(Self::Rsa),
            Algorithm::MlDsa(algorithm, _) => PqdsaKeyPair::generate(algorithm).map(Self::MlDsa),
        })
    }

    pub(crate) fn parse(key_type: SigningKeyType, pkcs8: &[u8]) -> Result<Self, Unspecified> {
        Ok(match Algorithm::of(key_type) {
            Algorithm::Ecdsa(curve) => {
                let [der, jws] = curve
                    .signing
                    .map(|algorithm| EcdsaKeyPair::from_pkcs8(algorithm, pkcs8));
                Self::Ecdsa(curve, [der?, jws?])
            }
            Algorithm::Ed25519 => Self::Ed25519(Ed25519KeyPair::from_pkcs8(pkcs8)?),
            Algorithm::Rsa(_) => Self::Rsa(RsaKeyPair::from_pkcs8(pkcs8)?),
            Algorithm::MlDsa(algorithm, _) => {
                Self::MlDsa(PqdsaKeyPair::from_pkcs8(algorithm, pkcs8)?)
            }
        })
    }

    pub(super) fn to_pkcs8(&self) -> Result<SecretBytes, Unspecified> {
        Ok(SecretBytes::new(match self {
            Self::Ecdsa(_, [key, _]) => key.to_pkcs8v1()?.as_ref().to_vec(),
            Self::Ed25519(key) => key.to_pkcs8v1()?.as_ref().to_vec(),
            Self::Rsa(key) => AsDer::<Pkcs8V1Der<'_>>::as_der(key)?.as_ref().to_vec(),
            Self::MlDsa(key) => key.to_pkcs8v1()?.as_ref().to_vec(),
        }))
    }

    /// Returns the SubjectPublicKeyInfo in DER.
    pub(super) fn public_key(&self) -> Result<Vec<u8>, Unspecified> {
        let der = match self {
            Self::Ecdsa(_, [key, _]) => key.public_key().as_der(),
            Self::Ed25519(key) => key.public_key().as_der(),
            Self::Rsa(key) => key.public_key().as_der(),
            Self::MlDsa(key) => key.public_key().as_der(),
        };
        Ok(der?.as_ref().to_vec())
    }

    /// Signs `input`. The `options` must come from [`SignatureOptions::resolve`].
    pub(super) fn sign(
        &self,
        input: &[u8],
        options: SignatureOptions,
    ) -> Result<Vec<u8>, SignatureError> {
        Ok(match self {
            Self::Ecdsa(curve, keys) => {
                let key = &keys[encoding_index(options)];
                key.sign_digest(&curve.digest(input, options)?)?
                    .as_ref()
                    .to_vec()
            }
            Self::Ed25519(key) => key.try_sign(input)?.as_ref().to_vec(),
            Self::Rsa(key) => {
                let modulus_bytes = key.public_modulus_len();
                let (digest, allowed_schemes) = rsa_parameters(modulus_bytes, input, options)?;
                let preferred_scheme = &allowed_schemes[0];

                let mut signature = vec![0; modulus_bytes];
                key.sign_digest(&preferred_scheme.signing, &digest, &mut signature)?;
                signature
            }
            Self::MlDsa(key) => {
                let mut signature = vec![0; key.algorithm().signature_len()];
                key.sign(input, &mut signature)?;
                signature
            }
        })
    }
}
