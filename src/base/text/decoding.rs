//! Decodes text files that start with a byte-order mark: UTF-8, or UTF-16 as Windows writes it.

use std::ops::Deref;

use encoding_rs::{DecoderResult, Encoding, UTF_8};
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
    match Encoding::for_bom(file) {
        None => Utf8::Same(file),
        Some((encoding, mark_bytes)) if encoding == UTF_8 => Utf8::Same(&file[mark_bytes..]),
        Some((encoding, _)) => decode(encoding, file).map_or(Utf8::Same(file), Utf8::Decoded),
    }
}

/// Converts `file` to UTF-8, or returns `None` if it is not valid in `encoding`.
fn decode(encoding: &'static Encoding, file: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    // Allocate the maximum size, so that no reallocation leaves an unwiped copy.
    let mut decoder = encoding.new_decoder_with_bom_removal();
    let bytes_max = decoder.max_utf8_buffer_length_without_replacement(file.len())?;
    let mut text = Zeroizing::new(vec![0; bytes_max]);

    let (result, _, written) = decoder.decode_to_utf8_without_replacement(file, &mut text, true);
    text.truncate(written);
    (result == DecoderResult::InputEmpty).then_some(text)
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
