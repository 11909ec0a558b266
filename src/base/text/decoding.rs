//! Decodes text files that start with a byte-order mark: UTF-8, or UTF-16 as Windows writes it.

use std::ops::Deref;

use zeroize::Zeroizing;

/// The content of a file as UTF-8, without a byte-order mark.
pub enum Utf8<'a> {
    /// The file needed no conversion.
    Same(&'a [u8]),
    /// The file was converted from UTF-16. Wiped on drop, because it may contain a secret.
    Decoded(Zeroizing<Vec<u8>>),
}

impl Deref for Utf8<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Same(bytes) => bytes,
            Self::Decoded(bytes) => bytes,
        }
    }
}

/// Decodes a file according to its byte-order mark. Invalid text is returned unchanged, for the
/// caller to reject.
pub fn utf8(file: &[u8]) -> Utf8<'_> {
    // The patterns are the byte-order marks of UTF-8, little-endian UTF-16 and big-endian UTF-16.
    let decoded = match file {
        [0xef, 0xbb, 0xbf, rest @ ..] => return Utf8::Same(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => None,
    };
    decoded.map_or(Utf8::Same(file), Utf8::Decoded)
}

/// Converts UTF-16 to UTF-8, or returns `None` if it is invalid. `unit` applies the byte order.
fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<Zeroizing<Vec<u8>>> {
    let (pairs, []) = bytes.as_chunks::<2>() else {
        return None;
    };

    // Reserve the maximum of three bytes per UTF-16 unit, so that no reallocation leaves an unwiped
    // copy.
    let mut text = Zeroizing::new(Vec::with_capacity(pairs.len() * 3));
    for char in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        text.extend_from_slice(char.ok()?.encode_utf8(&mut [0; 4]).as_bytes());
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_decoded_by_their_byte_order_mark() {
        let table: [(&[u8], &[u8]); 11] = [
            (b"", b""),
            (b"a", b"a"),
            (b"\xef\xbb\xbfa", b"a"),
            (b"\xff\xfe", b""),
            (b"\xff\xfea\0\n\0", b"a\n"),
            (b"\xfe\xff\0a\0\n", b"a\n"),
            (b"\xff\xfe\xac\x20", "€".as_bytes()),
            (b"\xfe\xff\xd8\x3d\xdd\x11", "🔑".as_bytes()),
            // Returned unchanged: an odd length, an unpaired surrogate, and binary data.
            (b"\xff\xfea\0\n", b"\xff\xfea\0\n"),
            (b"\xff\xfe\x3d\xd8a\0", b"\xff\xfe\x3d\xd8a\0"),
            (b"\xff\x00\xfe", b"\xff\x00\xfe"),
        ];
        for (file, expected) in table {
            assert_eq!(&*utf8(file), expected, "{file:x?}");
        }
    }
}
