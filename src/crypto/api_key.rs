//! API keys, which encode an Ed25519 key pair. The text form is `kes:v1:` followed by a type byte
//! and the seed in base64.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use keswick_base::identity::Identity;
use keswick_base::secret::{Key256, SecretBytes, SecretString};
use keswick_base::text::base64::{self, IllegalBase64};
use keswick_base::text::redaction::API_KEY_PREFIX;
use zeroize::Zeroizing;

use crate::der;
use crate::random::{self, RandomError};

/// Type byte for Ed25519, the only supported API key type.
const TYPE_ED25519: u8 = 0;

/// The bytes that precede the public key in an Ed25519 SubjectPublicKeyInfo (RFC 8410).
const SPKI_HEAD: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];

/// DER prefix that precedes the seed in a PKCS#8 v1 Ed25519 key (RFC 8410).
const PKCS8_HEAD: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// DER content of the Ed25519 AlgorithmIdentifier.
const ED25519_ALGORITHM: [u8; 5] = [0x06, 0x03, 0x2b, 0x65, 0x70];

/// Error from parsing an API key.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
pub enum ApiKeyError {
    /// The text after the prefix is not base64.
    #[error(transparent)]
    NotBase64(#[from] IllegalBase64),
    /// The decoded type and seed are not 33 bytes long.
    #[error("kes: invalid API key: invalid length")]
    InvalidLength,
    /// The key type is unknown.
    #[error("kes: invalid API key: unsupported type")]
    UnsupportedType,
}

/// An *API key*: the Ed25519 key pair of a client. Wiped on drop.
#[derive(Clone)]
pub struct ApiKey {
    seed: Key256,
    public_key: [u8; 32],
}

impl ApiKey {
    /// Parses an API key, with or without its prefix.
    ///
    /// # Errors
    ///
    /// [`ApiKeyError`] if `text` is not a valid API key.
    pub fn parse(text: &str) -> Result<Self, ApiKeyError> {
        let encoded = text.trim_prefix(API_KEY_PREFIX);
        let decoded = Zeroizing::new(base64::decode(encoded.as_bytes())?);
        let (kind, seed) = decoded.split_first().ok_or(ApiKeyError::InvalidLength)?;
        let seed = Key256::from_slice(seed).ok_or(ApiKeyError::InvalidLength)?;
        if *kind != TYPE_ED25519 {
            return Err(ApiKeyError::UnsupportedType);
        }

        Ok(Self::from_seed(seed))
    }

    /// Generates a random API key.
    ///
    /// # Errors
    ///
    /// [`RandomError`] if the system's random number generator fails.
    pub fn generate() -> Result<Self, RandomError> {
        Ok(Self::from_seed(random::key()?))
    }

    /// Creates an API key from an Ed25519 seed (RFC 8032).
    pub fn from_seed(seed: Key256) -> Self {
        let mut public_key = [0; 32];
        public_key.copy_from_slice(key_pair(&seed).public_key().as_ref());
        Self { seed, public_key }
    }

    /// Returns the secret Ed25519 seed.
    pub fn seed(&self) -> &Key256 {
        &self.seed
    }

    /// Returns the canonical text form, which [`Self::parse`] accepts.
    pub fn to_text(&self) -> SecretString {
        let mut bytes = Zeroizing::new([TYPE_ED25519; 33]);
        bytes[1..].copy_from_slice(self.seed.as_slice());

        let mut text = String::with_capacity(API_KEY_PREFIX.len() + 44);
        text.push_str(API_KEY_PREFIX);
        base64::encode_into(bytes.as_slice(), &mut text);
        SecretString::new(text)
    }

    /// Returns the Ed25519 public key.
    pub fn public_key(&self) -> [u8; 32] {
        self.public_key
    }

    /// Returns the public key as a DER-encoded SubjectPublicKeyInfo.
    pub fn spki_der(&self) -> [u8; 44] {
        spki_of(&self.public_key)
    }

    /// Returns the identity of a client that authenticates with this key.
    pub fn identity(&self) -> Identity {
        Identity::from_spki(&self.spki_der())
    }

    /// Encodes the key as PKCS#8 version 1.
    pub fn to_pkcs8_der(&self) -> SecretBytes {
        let mut der = Vec::with_capacity(PKCS8_HEAD.len() + self.seed.len());
        der.extend_from_slice(&PKCS8_HEAD);
        der.extend_from_slice(self.seed.as_slice());
        SecretBytes::new(der)
    }

    /// Parses an Ed25519 key in PKCS#8 version 1 or 2. Returns `None` if `der` is anything else.
    ///
    /// The optional public key of version 2 is not verified.
    pub(crate) fn from_pkcs8_der(der: &[u8]) -> Option<Self> {
        let content = der::take_only_element(der::SEQUENCE, der)?;
        let (version, rest) = der::take(der::INTEGER, content)?;
        let (algorithm, rest) = der::take(der::SEQUENCE, rest)?;
        let (key, _attributes_and_public_key) = der::take(der::OCTET_STRING, rest)?;
        if !matches!(version, [0 | 1]) || algorithm != ED25519_ALGORITHM {
            return None;
        }

        Key256::from_slice(der::take_only_element(der::OCTET_STRING, key)?).map(Self::from_seed)
    }

    /// Returns the key pair for signing.
    pub(crate) fn key_pair(&self) -> Ed25519KeyPair {
        key_pair(&self.seed)
    }
}

/// Returns the identity of the API key that has the Ed25519 `public_key`.
pub(crate) fn identity_of_public_key(public_key: &[u8; 32]) -> Identity {
    Identity::from_spki(&spki_of(public_key))
}

fn spki_of(public_key: &[u8; 32]) -> [u8; 44] {
    let mut spki = [0; 44];
    spki[..12].copy_from_slice(&SPKI_HEAD);
    spki[12..].copy_from_slice(public_key);
    spki
}

#[expect(
    clippy::expect_used,
    reason = "every 32 bytes are an Ed25519 seed; only their number is checked"
)]
fn key_pair(seed: &Key256) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(seed.as_slice()).expect("a seed of 32 bytes")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::test_vectors::{self, Vector};

    #[test]
    fn keys_match_the_vectors() {
        let vectors = test_vectors::load(include_str!("testdata/api_keys.json"));
        assert!(!vectors.is_empty());
        for vector in vectors {
            let note = vector.text("note");
            match ApiKey::parse(vector.text("api_key")) {
                Ok(key) => {
                    assert!(vector.is("ok"), "{note}");
                    assert_eq!(key.seed().as_slice(), vector.hex("seed_hex"), "{note}");
                    assert_eq!(key.public_key().as_slice(), vector.hex("public_key_hex"));
                    assert_eq!(key.spki_der().as_slice(), vector.hex("spki_der_hex"));
                    assert_eq!(key.identity().as_str(), vector.text("identity"));
                    assert_eq!(key.to_text().expose(), vector.text("text_form"));
                }
                Err(error) => {
                    assert!(!vector.is("ok"), "{note}");
                    assert_eq!(error.to_string(), vector.text("error"), "{note}");
                }
            }
        }
    }

    #[test]
    fn the_prefix_is_optional_and_the_type_must_be_known() {
        let text = "AD9E7FSYWrMD+VjhI6q545cYT9YOyFxZb7UnjEepYDRc";
        let key = ApiKey::parse(text).ok().unwrap();
        assert_eq!(key.to_text().expose(), format!("kes:v1:{text}"));
        for (text, error) in [
            (
                "kes:v1:sbDvZFqUPFFwxRS4EkuoEb2nyyInkdKSUEYHXFHeTouW",
                ApiKeyError::UnsupportedType,
            ),
            (
                "v1:AD9E7FSYWrMD+VjhI6q545cYT9YOyFxZb7UnjEepYDRc",
                ApiKeyError::NotBase64(IllegalBase64 { offset: 2 }),
            ),
            ("sQ==", ApiKeyError::InvalidLength),
        ] {
            assert_eq!(ApiKey::parse(text).err(), Some(error), "{text}");
        }
    }

    #[test]
    fn generated_keys_are_unique_and_round_trip() {
        let key = ApiKey::generate().unwrap();
        assert!(*key.seed() != *ApiKey::generate().unwrap().seed());
        let parsed = ApiKey::parse(key.to_text().expose()).ok().unwrap();
        assert!(parsed.seed() == key.seed());
        let parsed = ApiKey::from_pkcs8_der(key.to_pkcs8_der().expose()).unwrap();
        assert!(parsed.seed() == key.seed());
    }

    #[test]
    fn pkcs8_of_version_2_is_read() {
        let key = ApiKey::from_seed(Key256::new([7; 32]));
        let version_2 = key.key_pair().to_pkcs8().unwrap();
        assert_eq!(version_2.as_ref()[4], 1);
        let parsed = ApiKey::from_pkcs8_der(version_2.as_ref()).unwrap();
        assert!(parsed.seed() == key.seed());
    }

    #[test]
    fn pkcs8_of_other_keys_is_refused() {
        let der = ApiKey::from_seed(Key256::new([7; 32])).to_pkcs8_der();
        for index in 0..PKCS8_HEAD.len() {
            let mut changed = der.expose().to_vec();
            changed[index] ^= 0x40;
            assert!(ApiKey::from_pkcs8_der(&changed).is_none(), "{index}");
        }
        assert!(ApiKey::from_pkcs8_der(&der.expose()[..47]).is_none());
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_text_never_panics(text in "(kes:v1:)?[A-Za-z0-9+/=\r\n\
                                                        ]{0,60}|.{0,60}") {
            if let Ok(key) = ApiKey::parse(&text) {
                let parsed = ApiKey::parse(key.to_text().expose()).ok().unwrap();
                prop_assert!(parsed.seed() == key.seed());
            }
        }

        #[test]
        fn parsing_arbitrary_bytes_as_pkcs8_never_panics(
            bytes in proptest::collection::vec(any::<u8>(), 0..80),
        ) {
            let mut wrapped = PKCS8_HEAD.to_vec();
            wrapped.extend_from_slice(&bytes);
            ApiKey::from_pkcs8_der(&bytes);
            let parsed = ApiKey::from_pkcs8_der(&wrapped);
            prop_assert_eq!(parsed.is_some(), bytes.len() == 32);
        }
    }
}
