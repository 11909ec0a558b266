//! Parses the fields that all audit log lines share: position in the hash chain, type, and optional
//! signature. Accepts only the exact format that [`super::line`] writes.
//!
//! Each line is a JSON object that begins like `{"seq":7,"prev":"HASH","type":"seal",`. A signed
//! line ends with `,"sig":"SIGNATURE"}`. The hash and the signature are in hexadecimal.

use keswick_crypto::signature::{SIGNATURE_BYTES, is_signed_by};
use sha2::{Digest, Sha256};

use super::line::{Hash, LineType, SIGNATURE_FIELD, from_hex};

/// Domain separation prefix for signatures. The signed message is this prefix followed by the line
/// up to its signature field.
pub(in crate::audit) const SIGNED_CONTEXT: &[u8] = b"keswick audit log v1\n";

/// An audit log line with a well-formed prefix: sequence number, previous hash and line type.
#[derive(Clone, Copy)]
pub(in crate::audit) struct ChainedLine<'a> {
    pub(in crate::audit) seq: u64,
    /// Hash of the previous line.
    pub(in crate::audit) previous: Hash,
    pub(in crate::audit) kind: LineType,
    /// The whole line, without the newline.
    pub(in crate::audit) line: &'a [u8],
}

impl<'a> ChainedLine<'a> {
    /// Parses a line without its newline. Returns `None` if the line is malformed.
    pub(in crate::audit) fn parse(line: &'a [u8]) -> Option<Self> {
        let rest = line.strip_prefix(b"{\"seq\":")?;
        let (seq, rest) = parse_number(rest)?;

        let rest = rest.strip_prefix(b",\"prev\":\"")?;
        let (digits, rest) = rest.split_at_checked(64)?;
        let mut previous = [0; 32];
        from_hex(digits, &mut previous)?;

        let rest = rest.strip_prefix(b"\",\"type\":\"")?;
        let length = rest.iter().position(|byte| *byte == b'"')?;
        let (word, rest) = rest.split_at(length);
        let kind = LineType::ALL
            .into_iter()
            .find(|kind| kind.as_str().as_bytes() == word)?;

        // `rest` begins with the closing quote of the type. Further fields must follow it.
        let is_well_formed =
            rest.starts_with(b"\",") && rest.ends_with(b"}") && !contains_another_line(rest);
        is_well_formed.then_some(Self {
            seq,
            previous,
            kind,
            line,
        })
    }

    /// Returns the hash of this line, which the next line must contain.
    pub(in crate::audit) fn hash(&self) -> Hash {
        hash(self.line)
    }

    /// Returns whether the line has a valid signature. Request lines are never signed.
    pub(in crate::audit) fn is_signed_by(&self, public_key: &[u8; 32]) -> bool {
        is_line_signed_by(self.line, public_key)
    }

    /// Parses all fields of a signed line. Returns `None` if the line is not a JSON object.
    pub(in crate::audit) fn fields(&self) -> Option<serde_json::Map<String, serde_json::Value>> {
        serde_json::from_slice(self.line).ok()
    }
}

pub(in crate::audit) fn hash(line: &[u8]) -> Hash {
    Sha256::digest(line).into()
}

/// Returns whether `line` ends with a valid signature over the rest of the line.
pub(in crate::audit) fn is_line_signed_by(line: &[u8], public_key: &[u8; 32]) -> bool {
    let Some(rest) = line.strip_suffix(b"\"}") else {
        return false;
    };
    let Some(digits_at) = rest.len().checked_sub(2 * SIGNATURE_BYTES) else {
        return false;
    };

    let (rest, digits) = rest.split_at(digits_at);
    let Some(signed) = rest.strip_suffix(SIGNATURE_FIELD.as_bytes()) else {
        return false;
    };

    let mut signature = [0; SIGNATURE_BYTES];
    from_hex(digits, &mut signature).is_some()
        && is_signed_by(public_key, &[SIGNED_CONTEXT, signed].concat(), &signature)
}

/// Returns whether `text` contains the start of another audit log line, which means that a newline
/// was overwritten. JSON strings can't cause a false match, because their quotes are escaped.
fn contains_another_line(text: &[u8]) -> bool {
    text.iter()
        .enumerate()
        .filter(|(_, byte)| **byte == b'{')
        .filter_map(|(at, _)| text.get(at..))
        .any(|rest| rest.starts_with(b"{\"seq\":"))
}

/// Parses a decimal number without leading zeros, and returns it with the remaining text. Returns
/// `None` if there is no such number, if it overflows, or if nothing follows it.
fn parse_number(text: &[u8]) -> Option<(u64, &[u8])> {
    let length = text.iter().position(|byte| !byte.is_ascii_digit())?;
    let (digits, rest) = text.split_at(length);
    if digits.is_empty() || (digits.len() > 1 && digits[0] == b'0') {
        return None;
    }

    let value = digits.iter().try_fold(0_u64, |value, digit| {
        value.checked_mul(10)?.checked_add(u64::from(digit - b'0'))
    })?;
    Some((value, rest))
}
