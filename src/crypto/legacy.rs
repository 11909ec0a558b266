//! Parses the legacy ciphertext formats: MessagePack (2022 to 2024) and JSON (2020 to 2022). They
//! are never written.
//!
//! The first byte identifies the format, but a current ciphertext may start with the same byte.
//! Input that fails to parse is therefore not an error. It is treated as a current ciphertext.

use std::borrow::Cow;

use keswick_base::text::base64;

use crate::cipher::{Cipher, IV_BYTES, NONCE_BYTES, RANDOM_BYTES};
use crate::json;

/// First byte of a MessagePack array with five elements.
const ARRAY_OF_FIVE: u8 = 0x95;

/// The parts of a legacy ciphertext.
pub(crate) struct LegacyCiphertext<'a> {
    /// The algorithm that the ciphertext names.
    pub(crate) cipher: Cipher,
    /// The IV, followed by the nonce.
    pub(crate) random: [u8; RANDOM_BYTES],
    /// The encrypted plaintext, followed by the tag.
    pub(crate) sealed: Cow<'a, [u8]>,
}

impl<'a> LegacyCiphertext<'a> {
    fn new(cipher: Cipher, iv: &[u8], nonce: &[u8], sealed: Cow<'a, [u8]>) -> Option<Self> {
        let iv: &[u8; IV_BYTES] = iv.try_into().ok()?;
        let nonce: &[u8; NONCE_BYTES] = nonce.try_into().ok()?;
        let mut random = [0; RANDOM_BYTES];
        random[..IV_BYTES].copy_from_slice(iv);
        random[IV_BYTES..].copy_from_slice(nonce);

        Some(Self {
            cipher,
            random,
            sealed,
        })
    }
}

/// Parses a legacy ciphertext. Returns `None` if the input has no legacy format.
pub(crate) fn parse(ciphertext: &[u8]) -> Option<LegacyCiphertext<'_>> {
    match ciphertext.split_first()? {
        (&ARRAY_OF_FIVE, elements) => parse_message_pack(elements),
        (b'{', _) => parse_json(ciphertext),
        _ => None,
    }
}

/// Parses the algorithm, key ID, IV, nonce and encrypted bytes. The key ID is not checked.
fn parse_message_pack(elements: &[u8]) -> Option<LegacyCiphertext<'_>> {
    let mut elements = MessagePackReader(elements);
    let cipher = Cipher::parse(std::str::from_utf8(elements.read_text()?).ok()?)?;
    let _key_id = elements.read_text()?;
    let iv = elements.read_binary()?;
    let nonce = elements.read_binary()?;
    let sealed = elements.read_binary()?;
    if !elements.0.is_empty() {
        return None;
    }

    LegacyCiphertext::new(cipher, iv, nonce, sealed.into())
}

fn parse_json(ciphertext: &[u8]) -> Option<LegacyCiphertext<'_>> {
    let [aead, iv, nonce, sealed] =
        json::string_members(ciphertext, ["aead", "iv", "nonce", "bytes"]).ok()?;
    let cipher = match aead?.as_str() {
        "AES-256-GCM-HMAC-SHA-256" => Cipher::Aes256,
        "ChaCha20Poly1305" => Cipher::ChaCha20,
        _ => return None,
    };

    let iv = base64::decode(iv?.as_bytes()).ok()?;
    let nonce = base64::decode(nonce?.as_bytes()).ok()?;
    let sealed = base64::decode(sealed?.as_bytes()).ok()?;
    LegacyCiphertext::new(cipher, &iv, &nonce, sealed.into())
}

/// The unread part of a MessagePack document.
struct MessagePackReader<'a>(&'a [u8]);

impl<'a> MessagePackReader<'a> {
    /// Reads a string: fixstr, str 8, str 16 or str 32.
    fn read_text(&mut self) -> Option<&'a [u8]> {
        let length = match self.read_byte()? {
            marker @ 0xa0..=0xbf => u32::from(marker & 0x1f),
            0xd9 => self.read_integer::<1>()?,
            0xda => self.read_integer::<2>()?,
            0xdb => self.read_integer::<4>()?,
            _ => return None,
        };
        self.take(length)
    }

    /// Reads a byte array: bin 8, bin 16 or bin 32.
    fn read_binary(&mut self) -> Option<&'a [u8]> {
        let length = match self.read_byte()? {
            0xc4 => self.read_integer::<1>()?,
            0xc5 => self.read_integer::<2>()?,
            0xc6 => self.read_integer::<4>()?,
            _ => return None,
        };
        self.take(length)
    }

    fn read_byte(&mut self) -> Option<u8> {
        self.read_integer::<1>()
            .and_then(|byte| byte.try_into().ok())
    }

    /// Reads a big-endian integer of `N` bytes. `N` is at most four.
    fn read_integer<const N: usize>(&mut self) -> Option<u32> {
        let (digits, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(
            digits
                .iter()
                .fold(0, |number, digit| number << 8 | u32::from(*digit)),
        )
    }

    fn take(&mut self, length: u32) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length.try_into().ok()?)?;
        self.0 = rest;
        Some(taken)
    }
}
