//! Reads the public keys of an issuer from PEM files and from JSON Web Keys.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{AlgorithmParameters, Jwk};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header};
use keswick_base::os::os_error;
use keswick_crypto::tls::pem::{self, PemBlock};
use serde::Deserialize as _;
use serde_json::Value;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519,
};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::RSAPublicKey;

/// A key that verifies JWTs.
pub(crate) struct PublicKey {
    /// Key ID (`kid`), or `None` for a key that is tried for every ID.
    pub(crate) id: Option<String>,
    pub(crate) key: DecodingKey,
    /// The algorithms that the key is meant for. A JWT can't select any other.
    algorithms: Vec<Algorithm>,
}

impl PublicKey {
    /// Returns whether the ID and the algorithm in the `header` of a JWT fit this key.
    pub(crate) fn fits(&self, header: &Header) -> bool {
        let fits_id = self.id.is_none() || header.kid.is_none() || self.id == header.kid;
        fits_id && self.algorithms.contains(&header.alg)
    }

    /// Converts a JSON Web Key. Returns `None` if it is malformed, symmetric, unsupported or not
    /// for signatures.
    pub(crate) fn from_jwk(jwk: &Value) -> Option<Self> {
        let mut algorithms = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
            ("RSA", _) => AlgorithmFamily::Rsa.algorithms().to_vec(),
            ("EC", Some("P-256")) => vec![Algorithm::ES256],
            ("EC", Some("P-384")) => vec![Algorithm::ES384],
            ("OKP", Some("Ed25519")) => vec![Algorithm::EdDSA],
            _ => return None,
        };
        if let Some(declared_algorithm) = jwk["alg"].as_str() {
            algorithms.retain(|algorithm| declared_algorithm.parse().ok() == Some(*algorithm));
        }

        // SPIFFE marks the keys that sign its JWTs with "jwt-svid" instead of "sig".
        let is_for_signatures = jwk
            .get("use")
            .is_none_or(|purpose| purpose == "sig" || purpose == "jwt-svid");
        if !is_for_signatures || algorithms.is_empty() {
            return None;
        }

        let jwk = Jwk::deserialize(jwk).ok()?;
        Some(Self {
            key: match &jwk.algorithm {
                AlgorithmParameters::RSA(rsa) => {
                    DecodingKey::from_rsa_raw_components(&rsa_number(&rsa.n)?, &rsa_number(&rsa.e)?)
                }
                _ => DecodingKey::from_jwk(&jwk).ok()?,
            },
            id: jwk.common.key_id,
            algorithms,
        })
    }

    /// Converts a public key or a certificate. Returns `None` for other blocks and for unsupported
    /// keys.
    fn from_pem(block: &PemBlock) -> Option<Self> {
        let info = match block.label.as_str() {
            "RSA PUBLIC KEY" => return Self::from_rsa(&block.der),
            "PUBLIC KEY" => SubjectPublicKeyInfo::from_der(&block.der).ok()?.1,
            "CERTIFICATE" => {
                X509Certificate::from_der(&block.der)
                    .ok()?
                    .1
                    .tbs_certificate
                    .subject_pki
            }
            _ => return None,
        };

        let kind = &info.algorithm.algorithm;
        let bytes = &*info.subject_public_key.data;
        let curve = info
            .algorithm
            .parameters
            .as_ref()
            .and_then(|curve| curve.as_oid().ok());

        let (key, algorithm) = match curve {
            _ if *kind == OID_PKCS1_RSAENCRYPTION => return Self::from_rsa(bytes),
            _ if *kind == OID_SIG_ED25519 => (DecodingKey::from_ed_der(bytes), Algorithm::EdDSA),
            Some(curve) if curve == OID_EC_P256 => {
                (DecodingKey::from_ec_der(bytes), Algorithm::ES256)
            }
            Some(curve) if curve == OID_NIST_EC_P384 => {
                (DecodingKey::from_ec_der(bytes), Algorithm::ES384)
            }
            _ => return None,
        };

        Some(Self {
            id: None,
            key,
            algorithms: vec![algorithm],
        })
    }

    fn from_rsa(pkcs1: &[u8]) -> Option<Self> {
        let bits = RSAPublicKey::from_der(pkcs1).ok()?.1.key_size();
        (2048..=8192).contains(&bits).then(|| Self {
            id: None,
            key: DecodingKey::from_rsa_der(pkcs1),
            algorithms: AlgorithmFamily::Rsa.algorithms().to_vec(),
        })
    }
}

/// Decodes a number of an RSA key. Some issuers add padding, or a zero byte for the sign.
fn rsa_number(text: &str) -> Option<Vec<u8>> {
    let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()?;
    Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Reads all keys of the PEM files at `paths`. Fails if a file has no key, or anything but
/// supported keys.
pub(crate) fn read_files(paths: &[PathBuf]) -> Result<Vec<PublicKey>, String> {
    let mut keys = Vec::new();
    for path in paths {
        let file = std::fs::read(path).map_err(|error| os_error::describe("open", path, &error))?;
        let file_keys: Option<Vec<_>> =
            pem::blocks(&file).iter().map(PublicKey::from_pem).collect();
        keys.extend(file_keys.filter(|keys| !keys.is_empty()).ok_or_else(|| {
            format!(
                "{}: expected public keys or certificates in PEM format: RSA with 2048 to 8192 \
                 bits, P-256, P-384 or Ed25519",
                path.display()
            )
        })?);
    }

    Ok(keys)
}
