//! Embeds the key version in a ciphertext, as a *version mark*: a fixed prefix and the version
//! number, in place of the nonce.
//!
//! ```text
//! version 1     nonce = 12 random bytes
//! version 2 on  nonce = "kes-vers" ‖ number (4, big endian)
//! ```
//!
//! The nonce is at the end of the ciphertext. It doesn't have to be random, because each ciphertext
//! has its own key, derived from a random IV. A random nonce looks like a version mark with a
//! probability of 2⁻⁶⁴, so the number is only a hint.

use crate::cipher::{IV_BYTES, NONCE_BYTES, RANDOM_BYTES};

/// Version number of a newly created key. Ciphertexts from this version don't embed a version
/// number.
pub const FIRST_VERSION: u32 = 1;

const MARK: [u8; 8] = *b"kes-vers";

const _: () = assert!(MARK.len() + size_of::<u32>() == NONCE_BYTES);

/// Returns the key version embedded in `ciphertext`. Defaults to the first version if none is
/// embedded.
///
/// Hot path.
pub fn version_of(ciphertext: &[u8]) -> u32 {
    let Some((rest, number)) = ciphertext.split_last_chunk() else {
        return FIRST_VERSION;
    };
    if rest.ends_with(&MARK) {
        // Version 0 is never written.
        u32::from_be_bytes(*number).max(FIRST_VERSION)
    } else {
        FIRST_VERSION
    }
}

/// Embeds a key version in `random` by replacing its nonce. `number` must not be the first version.
pub(crate) fn with_version_mark(random: &[u8; RANDOM_BYTES], number: u32) -> [u8; RANDOM_BYTES] {
    let mut marked = *random;
    let (mark, counter) = marked[IV_BYTES..].split_at_mut(MARK.len());
    mark.copy_from_slice(&MARK);
    counter.copy_from_slice(&number.to_be_bytes());
    marked
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_unmarked_ciphertext_belongs_to_the_first_version() {
        for bytes in [
            &b""[..],
            b"abc",
            b"kes-vers",
            b"kes-vers\0\0\x02",
            b"kes-verz\0\0\0\x02",
            b"kes-vers\0\0\0\x02x",
            b"kes-vers\0\0\0\0",
            b"kes-vers\0\0\0\x01",
        ] {
            assert_eq!(version_of(bytes), FIRST_VERSION, "{bytes:?}");
        }
        assert_eq!(version_of(b"kes-vers\0\0\0\x02"), 2);
        assert_eq!(version_of(b"xkes-vers\xff\xff\xff\xff"), u32::MAX);
    }

    proptest! {
        #[test]
        fn a_mark_names_its_number_and_keeps_the_iv(random: [u8; RANDOM_BYTES], number in 2_u32..) {
            let marked = with_version_mark(&random, number);
            prop_assert_eq!(version_of(&marked), number);
            prop_assert_eq!(&marked[..IV_BYTES], &random[..IV_BYTES]);
        }
    }
}
