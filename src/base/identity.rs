//! Client identities.

use std::borrow::Borrow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use sha2::{Digest, Sha256};

use crate::text::user_input;

/// Number of hexadecimal digits in an identity that is derived from a public key.
const DIGITS: usize = 64;

/// Start of the identity of a client that has logged in with a JWT. No identity in a policy has a
/// colon.
const LOGIN_PREFIX: &str = "login:";

/// The identity of a client.
///
/// For a certificate, it is the lowercase hex SHA-256 of the DER-encoded SubjectPublicKeyInfo (RFC
/// 5280, 4.1), exactly as it appears in the certificate. Elsewhere it is an opaque string: a
/// configuration may contain identities that no key can have, such as `disabled`. The empty string
/// is the unknown identity, which needs no allocation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Identity(Option<Arc<str>>);

impl Identity {
    /// Returns the unknown identity, which stands for an unidentified client.
    pub fn unknown() -> Self {
        Self(None)
    }

    /// Returns the identity of the public key whose SubjectPublicKeyInfo is `spki_der`.
    pub fn from_spki(spki_der: &[u8]) -> Self {
        Self(Some(hex::encode(Sha256::digest(spki_der)).into()))
    }

    /// Returns the identity `login:MOUNT:ROLE:SUBJECT` of a client that has logged in. Only
    /// `subject` may have colons.
    pub fn of_login(mount: &str, role: &str, subject: &str) -> Self {
        Self::from(format!("{LOGIN_PREFIX}{mount}:{role}:{subject}"))
    }

    /// Returns the mount and the role with which the client has logged in, or `None` for other
    /// kinds of identities.
    pub fn login_role(&self) -> Option<(&str, &str)> {
        let (mount, rest) = self.as_str().strip_prefix(LOGIN_PREFIX)?.split_once(':')?;
        Some((mount, rest.split_once(':')?.0))
    }

    /// Parses an identity that a user typed. A key hash may be in uppercase or in quotes, and is
    /// normalized. Any other text is used unchanged.
    pub fn from_user_input(text: &str) -> Self {
        let trimmed = user_input::trim_input(text);
        if trimmed.len() == DIGITS && trimmed.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            Self::from(trimmed.to_ascii_lowercase())
        } else {
            Self::from(text)
        }
    }

    /// Returns whether the identity has the form of a key hash: 64 lowercase hexadecimal digits.
    pub fn is_key_hash(&self) -> bool {
        let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        self.as_str().len() == DIGITS && self.as_str().bytes().all(is_digit)
    }

    /// Returns whether this is the unknown identity.
    pub fn is_unknown(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the identity as text, which is empty for the unknown identity.
    pub fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or_default()
    }
}

impl From<&str> for Identity {
    fn from(identity: &str) -> Self {
        Self((!identity.is_empty()).then(|| Arc::from(identity)))
    }
}

impl From<String> for Identity {
    fn from(identity: String) -> Self {
        Self::from(identity.as_str())
    }
}

/// Hashes like the identity's text, so that maps can be queried with a `&str`.
impl Hash for Identity {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl Borrow<str> for Identity {
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_identity_is_the_hash_of_the_public_key_info() {
        let spki: Vec<u8> = [
            &[
                0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
            ][..],
            &[
                0xbc, 0xe7, 0xef, 0x7e, 0x56, 0x7e, 0x64, 0x87, 0xfe, 0x08, 0x4a, 0xb3, 0xee, 0x22,
                0x3d, 0x6c, 0xe2, 0x64, 0xc9, 0x96, 0x76, 0x25, 0xab, 0xfe, 0xca, 0xaf, 0xa9, 0xe5,
                0xbe, 0x5b, 0x04, 0xb1,
            ],
        ]
        .concat();
        assert_eq!(
            Identity::from_spki(&spki).as_str(),
            "3ecfcdf38fcbe141ae26a1030f81e96b753365a46760ae6b578698a97c59fd22"
        );
    }

    #[test]
    fn a_typed_key_hash_is_normalized() {
        let digits = "3ecfcdf38fcbe141ae26a1030f81e96b753365a46760ae6b578698a97c59fd22";
        let upper = digits.to_uppercase();
        for text in [digits, &upper, &format!(" \"{upper}\"\n")] {
            let identity = Identity::from_user_input(text);
            assert_eq!(identity.as_str(), digits, "{text}");
            assert!(identity.is_key_hash());
        }
        for text in ["", "_", "disabled", "My-App", " a ", &upper[2..]] {
            let identity = Identity::from_user_input(text);
            assert_eq!(identity.as_str(), text);
            assert!(!identity.is_key_hash(), "{text}");
        }
        assert!(!Identity::from(upper).is_key_hash());
    }

    #[test]
    fn the_empty_string_is_the_unknown_identity() {
        assert!(Identity::from("").is_unknown() && Identity::from(String::new()).is_unknown());
        assert_eq!(Identity::from(""), Identity::unknown());
        assert_eq!(Identity::unknown().as_str(), "");
        let identities =
            std::collections::HashSet::from([Identity::from("ab"), Identity::unknown()]);
        assert!(identities.contains("ab") && identities.contains("") && !identities.contains("b"));
    }
}
