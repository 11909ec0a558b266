//! Text encoding for secret keys.
//!
//! A prefix names the kind of key. It is followed by the key and a checksum in unpadded base64url
//! (RFC 4648, 5). The checksum detects typos.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keswick_base::secret::{Key256, SecretString, with_wiped_stack};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

/// Length of the checksum.
const CHECKSUM_BYTES: usize = 4;

/// Error from parsing the text form of a key. No variant reveals any part of the input.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyTextError {
    /// The text doesn't start with the expected prefix.
    #[error("must begin with '{0}'")]
    Prefix(&'static str),
    /// The text after the prefix is not base64.
    #[error("illegal characters or length")]
    NotBase64,
    /// The decoded key has the wrong length.
    #[error("invalid length")]
    Length,
    /// The checksum doesn't match.
    #[error("checksum mismatch, the key was mistyped or truncated")]
    Checksum,
}

/// Text format of one kind of key.
pub(super) struct KeyTextFormat {
    /// Prefix of the text form.
    pub(super) prefix: &'static str,
    /// Domain separation label for the checksum. The checksum is the first four bytes of
    /// SHA-256(label ‖ key).
    pub(super) label: &'static [u8],
}

impl KeyTextFormat {
    /// Parses the text form of a 256-bit key, ignoring surrounding whitespace.
    pub(super) fn read_key(&self, text: &str) -> Result<Key256, KeyTextError> {
        Key256::from_slice(&self.read::<32>(text)?).ok_or(KeyTextError::Length)
    }

    /// Parses the text form of an `N`-byte key, ignoring surrounding whitespace. The result has
    /// exactly `N` bytes.
    pub(super) fn read<const N: usize>(
        &self,
        text: &str,
    ) -> Result<Zeroizing<Vec<u8>>, KeyTextError> {
        let encoded = text
            .trim()
            .strip_prefix(self.prefix)
            .ok_or(KeyTextError::Prefix(self.prefix))?;
        let decoded = URL_SAFE_NO_PAD
            .decode(encoded)
            .map(Zeroizing::new)
            .map_err(|_| KeyTextError::NotBase64)?;

        let (key, sum) = decoded.split_last_chunk().ok_or(KeyTextError::Length)?;
        let sum: &[u8; CHECKSUM_BYTES] = sum;
        let key: &[u8; N] = key.try_into().map_err(|_| KeyTextError::Length)?;
        if bool::from(self.checksum(key).ct_eq(sum)) {
            Ok(Zeroizing::new(key.to_vec()))
        } else {
            Err(KeyTextError::Checksum)
        }
    }

    /// Returns the text form of `key`, which [`Self::read`] accepts.
    pub(super) fn write<const N: usize>(&self, key: &[u8; N]) -> SecretString {
        let mut bytes = Zeroizing::new(Vec::with_capacity(N + CHECKSUM_BYTES));
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(&self.checksum(key));

        // Allocate only once, because a growing string would leave unwiped copies in memory.
        let mut text = String::with_capacity(self.prefix.len() + bytes.len() * 4 / 3 + 4);
        text.push_str(self.prefix);
        URL_SAFE_NO_PAD.encode_string(bytes.as_slice(), &mut text);
        SecretString::new(text)
    }

    fn checksum(&self, key: &[u8]) -> [u8; CHECKSUM_BYTES] {
        with_wiped_stack(|| {
            let digest = Sha256::new_with_prefix(self.label)
                .chain_update(key)
                .finalize();
            [digest[0], digest[1], digest[2], digest[3]]
        })
    }
}
