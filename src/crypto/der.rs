//! Minimal DER (X.690) parser, used to identify the type and encryption of private keys.
//! Certificates are parsed elsewhere.

pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;

/// Parses the first element of `der` and returns its content and the remaining bytes. Returns
/// `None` if the element is malformed or doesn't have `tag`.
pub(crate) fn take(tag: u8, der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&actual_tag, rest) = der.split_first()?;
    if actual_tag != tag {
        return None;
    }

    let (&length_byte, rest) = rest.split_first()?;
    let (length, rest) = match length_byte {
        0..=0x7f => (usize::from(length_byte), rest),
        // In the long form, the low bits give the number of bytes that hold the length.
        0x81..=0x84 => {
            let (digits, rest) = rest.split_at_checked(usize::from(length_byte & 0x7f))?;
            let length = digits
                .iter()
                .fold(0, |length, digit| length << 8 | usize::from(*digit));
            (length, rest)
        }
        _ => return None,
    };

    rest.split_at_checked(length)
}

/// Returns the content of `der` if it consists of exactly one element with `tag`.
pub(crate) fn take_only_element(tag: u8, der: &[u8]) -> Option<&[u8]> {
    let (content, rest) = take(tag, der)?;
    rest.is_empty().then_some(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_are_split_at_their_length() {
        assert_eq!(take(4, &[4, 1, 7, 8]), Some((&[7][..], &[8][..])));
        assert_eq!(take(4, &[4, 0x81, 1, 7]), Some((&[7][..], &[][..])));
        assert_eq!(take_only_element(4, &[4, 0]), Some(&[][..]));
        for malformed in [
            &[][..],
            &[4],
            &[4, 1],
            &[2, 0],
            &[4, 0x80],
            &[4, 0x81],
            &[4, 0x82, 0],
            &[4, 0x84, 0xff, 0xff, 0xff, 0xff],
            &[4, 0x85, 0, 0, 0, 0, 0],
        ] {
            assert_eq!(take(4, malformed), None, "{malformed:?}");
        }
        assert_eq!(take_only_element(4, &[4, 0, 0]), None);
    }
}
