//! The stored form of one version of a KV secret, which the root key then encrypts.
//!
//! ```text
//! tag 0x01 ‖ origin (16) ‖ the JSON object as received
//! ```

use keswick_base::secret::SecretBytes;

/// First byte of a stored value. A stored key is base64 or JSON, so it never starts with this byte.
const TAG: u8 = 1;

/// One version of a secret.
#[derive(Clone, Copy)]
pub struct SecretValue<'a> {
    /// Bytes by which a merge recognizes the version, even after its JSON was erased.
    pub origin: [u8; 16],
    /// The client's JSON object. Empty if it was erased.
    pub json: &'a str,
}

impl<'a> SecretValue<'a> {
    /// Decodes a stored value. Returns `None` for anything else, such as a key.
    pub fn decode(stored: &'a [u8]) -> Option<Self> {
        let (origin, json) = stored.strip_prefix(&[TAG])?.split_first_chunk()?;
        Some(Self {
            origin: *origin,
            json: str::from_utf8(json).ok()?,
        })
    }

    /// Returns the stored form.
    pub fn encode(self) -> SecretBytes {
        SecretBytes::new([&[TAG], &self.origin[..], self.json.as_bytes()].concat())
    }

    /// Returns this version without its JSON.
    pub fn erased(self) -> Self {
        Self { json: "", ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::any_key::AnyVersion;
    use crate::key_version::KeyVersion;

    #[test]
    fn stored_keys_and_stored_secrets_are_never_confused() {
        let key = KeyVersion::generate_encoded("").unwrap();
        assert!(SecretValue::decode(key.expose()).is_none());

        let json = str::from_utf8(key.expose()).unwrap();
        let origin = [b' '; 16];
        let stored = SecretValue { origin, json }.encode();
        assert_eq!(SecretValue::decode(stored.expose()).unwrap().json, json);
        assert!(AnyVersion::decode(stored.expose()).is_err());
    }
}
