//! Base64 as the KES protocol uses it: RFC 4648, standard alphabet, padded.
//!
//! The decoder is as lenient as clients expect: it skips `\r` and `\n`, and allows non-zero
//! trailing bits in the last group. Any other deviation is an error that reports its offset.

use std::fmt;

use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurposeConfig};
use base64::prelude::BASE64_URL_SAFE_NO_PAD as URL_SAFE_NO_PAD;

/// Requires padding, and allows non-zero trailing bits.
const CONFIG: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::RequireCanonical);

/// Uses vector instructions if the processor has them.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
static ENGINE: std::sync::LazyLock<base64::engine::Simd> =
    std::sync::LazyLock::new(|| base64::engine::Simd::standard(CONFIG));

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
static ENGINE: base64::engine::GeneralPurpose =
    base64::engine::GeneralPurpose::new(&base64::alphabet::STANDARD, CONFIG);

/// The text is not base64.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IllegalBase64 {
    /// Offset of the first invalid byte.
    pub offset: usize,
}

impl fmt::Display for IllegalBase64 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "illegal base64 data at input byte {}", self.offset)
    }
}

impl std::error::Error for IllegalBase64 {}

/// Encodes `bytes`.
pub fn encode(bytes: &[u8]) -> String {
    ENGINE.encode(bytes)
}

/// Appends the encoding of `bytes` to `text`.
pub fn encode_into(bytes: &[u8], text: &mut String) {
    ENGINE.encode_string(bytes, text);
}

/// Decodes `text`.
///
/// # Errors
///
/// [`IllegalBase64`] with the offset of the first invalid byte.
pub fn decode(text: &[u8]) -> Result<Vec<u8>, IllegalBase64> {
    if let Ok(bytes) = ENGINE.decode(text) {
        return Ok(bytes);
    }

    // The text is invalid, or has line breaks, which the engine rejects.
    if let Some(offset) = first_illegal_offset(text) {
        return Err(IllegalBase64 { offset });
    }

    let mut stripped: Vec<u8> = text
        .iter()
        .copied()
        .filter(|byte| !is_line_break(*byte))
        .collect();
    let decoded = ENGINE.decode(&stripped);
    // Wipe the copy, because the text may encode a secret.
    zeroize::Zeroize::zeroize(&mut stripped);
    decoded.map_err(|_| IllegalBase64 { offset: text.len() })
}

/// Encodes `bytes` as in a JWT: with the URL alphabet, and without padding.
pub fn encode_url(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Reverses [`encode_url`]. Returns `None` for any other text.
pub fn decode_url(text: &[u8]) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text).ok()
}

fn is_line_break(byte: u8) -> bool {
    byte == b'\r' || byte == b'\n'
}

/// Returns the offset of the first invalid byte, ignoring line breaks. Returns `None` if `text` is
/// valid.
fn first_illegal_offset(text: &[u8]) -> Option<usize> {
    let mut group = 0; // Characters seen in the current group of four.
    let mut offset = 0;
    while let Some(&byte) = text.get(offset) {
        match byte {
            b'\r' | b'\n' => {}
            b'=' => return illegal_padding_offset(text, offset, group),
            _ if byte.is_ascii_alphanumeric() || byte == b'+' || byte == b'/' => {
                group = (group + 1) % 4;
            }
            _ => return Some(offset),
        }
        offset += 1;
    }

    // Without padding, an incomplete last group is invalid. The error is at its start.
    (group != 0).then(|| offset - group)
}

/// Validates the padding at `offset`. `group` is the number of data characters in the last
/// four-character group. Returns the error offset if the padding is invalid.
fn illegal_padding_offset(text: &[u8], offset: usize, group: usize) -> Option<usize> {
    let skip_line_breaks = |from: usize| {
        (from..text.len())
            .find(|&index| !is_line_break(text[index]))
            .unwrap_or(text.len())
    };

    let after_first_sign = skip_line_breaks(offset + 1);
    let after_padding = match group {
        // Three data characters need one `=`.
        3 => after_first_sign,
        // Two data characters need a second `=`.
        2 => match text.get(after_first_sign) {
            Some(b'=') => skip_line_breaks(after_first_sign + 1),
            Some(_) => return Some(after_first_sign - 1),
            None => return Some(text.len()),
        },
        // Fewer characters encode no byte, so no padding may follow them.
        _ => return Some(offset),
    };

    // The padding must end the text.
    (after_padding < text.len()).then_some(after_padding)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_what_the_protocol_allows() {
        assert_eq!(decode(b"aGk="), Ok(b"hi".to_vec()));
        assert_eq!(decode(b"aGl="), Ok(b"hi".to_vec()));
        assert_eq!(decode(b"a\r\nGk\n=\n"), Ok(b"hi".to_vec()));
        assert_eq!(decode(b""), Ok(Vec::new()));
        assert_eq!(decode(b"\n"), Ok(Vec::new()));
    }

    #[test]
    fn errors_report_the_offset_of_the_invalid_byte() {
        for (text, offset) in [
            (&b"zz"[..], 0),
            (b"aGk", 0),
            (b"aGkaG", 4),
            (b"a-k=", 1),
            (b"aGk=a", 4),
            (b"=", 0),
            (b"aG=", 3),
            (b"aG=x", 2),
            (b"aGk= ", 4),
        ] {
            assert_eq!(decode(text), Err(IllegalBase64 { offset }), "{text:?}");
        }
    }
}
