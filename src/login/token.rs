//! The token that a login returns.
//!
//! ```text
//! "kes:login:v1:" ‖ base64(expiry in Unix seconds (8, big-endian) ‖ role digest (16) ‖ identity ‖ HMAC-SHA-256 (32))
//! ```

use keswick_base::identity::Identity;
use keswick_base::secret::SecretString;
use keswick_base::text::base64;
use keswick_base::text::redaction::LOGIN_TOKEN_PREFIX;
use keswick_crypto::at_rest::RootKey;
use keswick_crypto::hmac::HmacKey;
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use crate::role::RoleDigest;

/// Maximum length of a token. A longer text is rejected before it is decoded.
const TOKEN_BYTES_MAX: usize = 2048;

/// The content of a login token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoginToken {
    /// Identity of the client, which consists of the mount, the role and the subject.
    pub identity: Identity,
    /// Unix time at which the token expires.
    pub expires_at: i64,
    pub(crate) role: RoleDigest,
}

/// Derives the key that signs tokens from a token secret, which has the format of a root key.
pub(crate) fn signing_key(secret: &RootKey) -> HmacKey {
    HmacKey::new(secret.derive(b"kes login", b"kes/token/1"))
}

impl LoginToken {
    pub(crate) fn sign(&self, key: &HmacKey) -> SecretString {
        let identity = self.identity.as_str().as_bytes();
        let content = [&self.expires_at.to_be_bytes()[..], &self.role, identity].concat();
        let bytes = Zeroizing::new([&content[..], &key.sum(&content)].concat());

        // Allocate only once, because a growing string would leave copies of the token in memory.
        let mut text =
            String::with_capacity(LOGIN_TOKEN_PREFIX.len() + bytes.len().div_ceil(3) * 4);
        text.push_str(LOGIN_TOKEN_PREFIX);
        base64::encode_into(&bytes, &mut text);
        SecretString::new(text)
    }

    /// Returns the content of the token `text`, or `None` if none of `keys` has signed it.
    pub(crate) fn verify(text: &str, keys: &[HmacKey]) -> Option<Self> {
        if text.len() > TOKEN_BYTES_MAX {
            return None;
        }
        let encoded = text.strip_prefix(LOGIN_TOKEN_PREFIX)?;
        let bytes = Zeroizing::new(base64::decode(encoded.as_bytes()).ok()?);

        let (content, hmac) = bytes.split_last_chunk::<32>()?;
        let is_authentic = keys.iter().any(|key| key.sum(content).ct_eq(hmac).into());
        if !is_authentic {
            return None;
        }

        let (expiry, rest) = content.split_first_chunk()?;
        let (role, identity) = rest.split_first_chunk()?;
        Some(Self {
            identity: std::str::from_utf8(identity).ok()?.into(),
            expires_at: i64::from_be_bytes(*expiry),
            role: *role,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_needs_its_secret_and_cannot_be_changed() {
        let keys = [(); 2].map(|()| signing_key(&RootKey::generate().expect("a secret")));
        let token = LoginToken {
            identity: Identity::of_login("jwt", "ci", "repo:a/b"),
            expires_at: 1234,
            role: [7; 16],
        };
        let text = token.sign(&keys[1]);
        assert_eq!(LoginToken::verify(text.expose(), &keys), Some(token));
        assert_eq!(LoginToken::verify(text.expose(), &keys[..1]), None);

        let bytes =
            base64::decode(&text.expose().as_bytes()[LOGIN_TOKEN_PREFIX.len()..]).expect("base64");
        let verify = |bytes: &[u8]| {
            LoginToken::verify(
                &format!("{LOGIN_TOKEN_PREFIX}{}", base64::encode(bytes)),
                &keys,
            )
        };
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 1;
            assert_eq!(
                (verify(&changed), verify(&bytes[..index])),
                (None, None),
                "byte {index}"
            );
        }
    }
}
