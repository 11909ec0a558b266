//! Ciphertext blobs that contain the name of their key, because AWS clients may decrypt without
//! naming the key.
//!
//! ```text
//! "kes:aws:" ‖ length of the name (1) ‖ name ‖ ciphertext of the KES API
//! ```
//!
//! A tampered name selects a different key, which can't decrypt the ciphertext.

const BLOB_PREFIX: &[u8] = b"kes:aws:";

/// Builds a blob from the key name and a ciphertext of that key.
pub(super) fn new(name: &str, ciphertext: &[u8]) -> Vec<u8> {
    // Names have at most 80 bytes.
    let length = u8::try_from(name.len()).unwrap_or(u8::MAX);
    [BLOB_PREFIX, &[length], name.as_bytes(), ciphertext].concat()
}

/// Splits a blob into key name and ciphertext. Returns `None` if the blob doesn't have this format.
pub(super) fn parse(blob: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = blob.strip_prefix(BLOB_PREFIX)?.split_first()?;
    let (name, ciphertext) = rest.split_at_checked(usize::from(*length))?;
    Some((std::str::from_utf8(name).ok()?, ciphertext))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blobs_have_a_name_and_a_ciphertext() {
        let blob = new("my-key", b"ciphertext");
        assert_eq!(parse(&blob), Some(("my-key", &b"ciphertext"[..])));
        assert_eq!(parse(&new("k", b"")), Some(("k", &b""[..])));

        // `blob[..8]` ends before the length, `blob[..12]` within the name.
        // The last name is not UTF-8.
        for bad in [
            &b""[..],
            b"x",
            &blob[..8],
            &blob[..12],
            b"kes:aws:\x02\xff\xff",
        ] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }
}
