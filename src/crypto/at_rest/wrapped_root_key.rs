//! Wrapped root keys. At startup, a node recovers the root key through an external service or from
//! key shares.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keswick_base::name::is_valid_name;
use keswick_base::secret::Key256;

use super::key_share::ShareSetMetadata;
use super::root_key::{RootKey, RootKeyId};

/// Prefix of a wrapped root key's text form. That text doesn't reveal the key and needs no
/// protection.
pub const WRAPPED_KEY_PREFIX: &str = "kes:wrapped:v1:";

/// Error from parsing a wrapped root key.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error(
    "invalid wrapped root key: copy the whole line that 'kes cluster root-key wrap' or 'split' has \
     printed"
)]
pub struct InvalidWrappedKey;

/// A *wrapped* root key, which can be recovered by any one of several unseal services, from enough
/// key shares, or both ways. An *unseal service* is an external service, such as a cloud KMS, that
/// has encrypted the key, so that the node's disk needn't hold the plain key.
///
/// The text form is `kes:wrapped:v1:`, the root key ID as 16 hexadecimal digits, and
/// `:NAME=WRAPPED` for each service. `NAME` is the service's name in the configuration, and
/// `WRAPPED` is its ciphertext in unpadded base64url (RFC 4648, 5). If the key was split, a suffix
/// like `:3/5=TAGS` gives the threshold, the number of shares and the tags that identify them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WrappedRootKey {
    id: RootKeyId,
    copies: Vec<(String, Vec<u8>)>,
    shares: Option<ShareSetMetadata>,
}

impl WrappedRootKey {
    /// Creates a wrapped root key with the given ID. `copies` pairs each wrapping service's name
    /// with its ciphertext.
    pub fn new(id: RootKeyId, copies: Vec<(String, Vec<u8>)>) -> Self {
        Self {
            id,
            copies,
            shares: None,
        }
    }

    /// Records that the root key can also be recovered from the given set of key shares.
    pub fn with_shares(self, shares: ShareSetMetadata) -> Self {
        Self {
            shares: Some(shares),
            ..self
        }
    }

    /// Parses the text form, ignoring surrounding whitespace.
    ///
    /// # Errors
    ///
    /// [`InvalidWrappedKey`] if `text` is not a valid wrapped root key.
    pub fn parse(text: &str) -> Result<Self, InvalidWrappedKey> {
        let mut parts = text
            .trim()
            .strip_prefix(WRAPPED_KEY_PREFIX)
            .ok_or(InvalidWrappedKey)?
            .split(':');

        let id = parts
            .next()
            .filter(|id| id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .and_then(|id| u64::from_str_radix(id, 16).ok())
            .ok_or(InvalidWrappedKey)?;
        let id = RootKeyId(id.to_be_bytes());

        let mut copies = Vec::new();
        let mut shares = None;
        for part in parts {
            if shares.is_some() {
                return Err(InvalidWrappedKey);
            }

            // A share set can't be confused with a service, because service names have no slash.
            shares = ShareSetMetadata::parse(part);
            if shares.is_none() {
                copies.push(parse_service_ciphertext(part).ok_or(InvalidWrappedKey)?);
            }
        }

        if copies.is_empty() && shares.is_none() {
            Err(InvalidWrappedKey)
        } else {
            Ok(Self { id, copies, shares })
        }
    }

    /// Returns the text form, which [`Self::parse`] accepts.
    pub fn to_text(&self) -> String {
        let mut text = format!("{WRAPPED_KEY_PREFIX}{}", self.id);
        for (name, wrapped) in &self.copies {
            text.push_str(&format!(":{name}={}", URL_SAFE_NO_PAD.encode(wrapped)));
        }
        if let Some(shares) = &self.shares {
            text.push_str(&format!(":{}", shares.to_text()));
        }
        text
    }

    /// Returns the ID of the root key.
    pub fn id(&self) -> RootKeyId {
        self.id
    }

    /// Returns the ciphertext from the wrapping service named `name`, or `None` if that service has
    /// not wrapped the key.
    pub fn ciphertext_for(&self, name: &str) -> Option<&[u8]> {
        self.copies
            .iter()
            .find(|(service, _)| service == name)
            .map(|(_, wrapped)| wrapped.as_slice())
    }

    /// Returns the names of the services that can unwrap the root key.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        self.copies.iter().map(|(name, _)| name.as_str())
    }

    /// Returns the description of the key shares, or `None` if the key was not split.
    pub fn shares(&self) -> Option<&ShareSetMetadata> {
        self.shares.as_ref()
    }

    /// Checks that the bytes returned by a wrapping service are the expected root key. Returns the
    /// key, or `None` on a mismatch.
    pub fn verify_unwrapped(&self, unwrapped: &[u8]) -> Option<RootKey> {
        let key = RootKey::from_bytes(Key256::from_slice(unwrapped)?);
        (key.id() == self.id).then_some(key)
    }
}

/// Parses `NAME=WRAPPED` into a service name and its ciphertext.
fn parse_service_ciphertext(part: &str) -> Option<(String, Vec<u8>)> {
    let (name, wrapped) = part.split_once('=')?;
    let wrapped = URL_SAFE_NO_PAD.decode(wrapped).ok()?;
    (is_valid_name(name) && !wrapped.is_empty()).then(|| (name.to_owned(), wrapped))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::at_rest::key_share::split;

    #[test]
    fn a_wrapped_key_round_trips_through_text() {
        let key = RootKey::from_bytes(Key256::new([7; 32]));
        let copies = vec![
            ("frankfurt".to_owned(), vec![0, 1, 255]),
            ("the-vault".to_owned(), b"vault:v1:abc=".to_vec()),
        ];
        let wrapped = WrappedRootKey::new(key.id(), copies);

        let text = wrapped.to_text();
        assert_eq!(
            text,
            format!(
                "kes:wrapped:v1:{}:frankfurt=AAH_:the-vault=dmF1bHQ6djE6YWJjPQ",
                key.id()
            )
        );
        assert_eq!(
            WrappedRootKey::parse(&format!(" {text}\r\n")),
            Ok(wrapped.clone())
        );

        assert_eq!(
            wrapped.ciphertext_for("frankfurt"),
            Some([0, 1, 255].as_slice())
        );
        assert_eq!(wrapped.ciphertext_for("ireland"), None);

        assert!(wrapped.verify_unwrapped(&[7; 32]).is_some());
        assert!(
            wrapped.verify_unwrapped(&[8; 32]).is_none()
                && wrapped.verify_unwrapped(&[7; 31]).is_none()
        );
    }

    #[test]
    fn the_share_set_follows_the_services_in_the_text() {
        let key = RootKey::from_bytes(Key256::new([7; 32]));
        let (shares, _) = split(&key, 2, 3).expect("shares");
        for copies in [vec![], vec![("frankfurt".to_owned(), vec![1])]] {
            let wrapped = WrappedRootKey::new(key.id(), copies).with_shares(shares.clone());
            let text = wrapped.to_text();
            assert!(text.contains(":2/3="), "{text}");
            assert_eq!(WrappedRootKey::parse(&text), Ok(wrapped), "{text}");
            let more = format!("{text}:ireland=AAH_");
            assert_eq!(WrappedRootKey::parse(&more), Err(InvalidWrappedKey));
        }
    }

    #[test]
    fn damaged_texts_are_refused() {
        for text in [
            "",
            "kes:root:v1:0123456789abcdef:a=AAH_",
            "kes:wrapped:v1:",
            "kes:wrapped:v1:0123456789abcdef",
            "kes:wrapped:v1:0123456789abcde:a=AAH_",
            "kes:wrapped:v1:+123456789abcdef:a=AAH_",
            "kes:wrapped:v1:0123456789abcdef:a",
            "kes:wrapped:v1:0123456789abcdef:a=",
            "kes:wrapped:v1:0123456789abcdef:a=AAH_:b=!",
            "kes:wrapped:v1:0123456789abcdef:a b=AAH_",
            "kes:wrapped:v1:0123456789abcdef:2/3=AAH_",
        ] {
            assert_eq!(
                WrappedRootKey::parse(text),
                Err(InvalidWrappedKey),
                "{text}"
            );
        }
    }
}
