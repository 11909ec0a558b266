//! Signs JWTs as an issuer does, without the library that the server uses.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair,
};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{KeyPair, SigningKey as _};
use serde_json::{Value, json};

/// A private key of an issuer.
pub(crate) struct IssuerKey {
    id: String,
    algorithm: &'static str,
    key: KeyPair,
}

impl IssuerKey {
    /// Generates a key for the algorithm `RS256`, `ES256`, `ES384` or `EdDSA`.
    pub(crate) fn new(id: &str, algorithm: &'static str) -> Self {
        let kind = match algorithm {
            "RS256" => &rcgen::PKCS_RSA_SHA256,
            "ES256" => &rcgen::PKCS_ECDSA_P256_SHA256,
            "ES384" => &rcgen::PKCS_ECDSA_P384_SHA384,
            _ => &rcgen::PKCS_ED25519,
        };
        Self {
            id: id.to_owned(),
            algorithm,
            key: KeyPair::generate_for(kind).expect("a key"),
        }
    }

    pub(crate) fn public_pem(&self) -> String {
        self.key.public_key_pem()
    }

    /// Returns the public part of an `ES256` key as a JSON Web Key.
    pub(crate) fn jwk(&self) -> Value {
        let (x, y) = self.key.public_key_raw()[1..].split_at(32);
        json!({"kty": "EC", "crv": "P-256", "kid": self.id, "x": base64url(x), "y": base64url(y)})
    }

    /// Returns the public part of an `RS256` key as a JSON Web Key, with the zero byte that DER has before the modulus.
    pub(crate) fn rsa_jwk_with_sign_byte(&self) -> Value {
        json!({"kty": "RSA", "kid": self.id, "n": base64url(&self.key.public_key_raw()[8..8 + 257]), "e": "AQAB"})
    }

    pub(crate) fn sign(&self, claims: &Value) -> String {
        self.sign_with_header(&json!({"alg": self.algorithm, "kid": self.id}), claims)
    }

    pub(crate) fn sign_with_header(&self, header: &Value, claims: &Value) -> String {
        let ecdsa = |kind, message: &[u8]| {
            let key = EcdsaKeyPair::from_pkcs8(kind, self.key.serialized_der()).expect("a key");
            key.sign(&SystemRandom::new(), message)
                .expect("a signature")
                .as_ref()
                .to_vec()
        };
        jwt(header, claims, |message| match self.algorithm {
            "ES256" => ecdsa(&ECDSA_P256_SHA256_FIXED_SIGNING, message),
            "ES384" => ecdsa(&ECDSA_P384_SHA384_FIXED_SIGNING, message),
            _ => self.key.sign(message).expect("a signature"),
        })
    }
}

/// Encodes a JWT with the signature that `sign` returns.
pub(crate) fn jwt(header: &Value, claims: &Value, sign: impl FnOnce(&[u8]) -> Vec<u8>) -> String {
    let message = [header, claims]
        .map(|part| base64url(part.to_string()))
        .join(".");
    format!("{message}.{}", base64url(sign(message.as_bytes())))
}

fn base64url(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}
