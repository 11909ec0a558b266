//! Child tokens of the Vault transit API, which stand for an API key until they expire.
//!
//! ```text
//! "kes:token:v1:" ‖ base64(public key (32) ‖ expiry in Unix seconds (8, big-endian) ‖ Ed25519 signature (64))
//! ```
//!
//! The API key signs the token, so every server can verify it without stored state, and the token
//! doesn't reveal the API key.

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use keswick_base::identity::Identity;
use keswick_base::secret::SecretString;
use keswick_base::text::base64;
use keswick_base::text::redaction::CHILD_TOKEN_PREFIX;
use zeroize::Zeroizing;

use crate::api_key::{ApiKey, identity_of_public_key};

/// Prefix of the signed message. It separates tokens from the TLS handshakes and certificates that
/// an API key signs.
const SIGNATURE_CONTEXT: &[u8] = b"keswick child token v1\0";

/// Length of the base64 part of a token.
const ENCODED_BYTES: usize = 140;

/// The verified content of a child token.
pub struct ChildToken {
    /// Identity of the API key that has signed the token.
    pub identity: Identity,
    /// Unix time at which the token expires.
    pub expires_at: i64,
}

impl ChildToken {
    /// Returns a token that stands for `key` until the Unix time `expires_at`.
    pub fn issue(key: &ApiKey, expires_at: i64) -> SecretString {
        let claims = [&key.public_key()[..], &expires_at.to_be_bytes()].concat();
        let signature = key.key_pair().sign(&[SIGNATURE_CONTEXT, &claims].concat());
        let bytes = Zeroizing::new([&claims, signature.as_ref()].concat());

        let mut text = String::with_capacity(CHILD_TOKEN_PREFIX.len() + ENCODED_BYTES);
        text.push_str(CHILD_TOKEN_PREFIX);
        base64::encode_into(&bytes, &mut text);
        SecretString::new(text)
    }

    /// Verifies the signature of the token `text`, but not its expiry. Returns `None` if `text` is
    /// not an authentic child token.
    pub fn verify(text: &str) -> Option<Self> {
        let encoded = text.strip_prefix(CHILD_TOKEN_PREFIX)?;
        let bytes = Zeroizing::new(base64::decode(encoded.as_bytes()).ok()?);
        let (public_key, rest) = bytes.split_first_chunk::<32>()?;
        let (expiry, signature) = rest.split_first_chunk::<8>()?;

        let message = [SIGNATURE_CONTEXT, public_key, expiry].concat();
        let verifier = UnparsedPublicKey::new(&ED25519, public_key);
        verifier.verify(&message, signature).ok()?;

        Some(Self {
            identity: identity_of_public_key(public_key),
            expires_at: i64::from_be_bytes(*expiry),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_has_the_identity_of_its_key_and_cannot_be_changed() {
        let key = ApiKey::generate().expect("a key");
        let text = ChildToken::issue(&key, 1234);
        let token = ChildToken::verify(text.expose()).expect("a token");
        assert_eq!((token.identity, token.expires_at), (key.identity(), 1234));
        assert!(ApiKey::parse(text.expose()).is_err());

        let encoded = &text.expose()[CHILD_TOKEN_PREFIX.len()..];
        assert_eq!(encoded.len(), ENCODED_BYTES);
        let bytes = base64::decode(encoded.as_bytes()).expect("base64");
        let verify = |bytes: &[u8]| {
            ChildToken::verify(&format!("{CHILD_TOKEN_PREFIX}{}", base64::encode(bytes)))
        };
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 1;
            assert!(verify(&changed).is_none(), "byte {index}");
            assert!(verify(&bytes[..index]).is_none(), "{index} bytes");
        }
    }
}
