//! Splits a root key into shares for several holders. A threshold number of shares reconstructs the
//! key.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keswick_base::secret::{Key256, SecretString, with_wiped_stack};
use keswick_base::text::redaction::KEY_SHARE_PREFIX;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use super::key_text::{KeyTextError, KeyTextFormat};
use super::root_key::{RootKey, RootKeyId};
use crate::random::RandomError;
use crate::secret_sharing::{self, Point};

/// Length in bytes of the root key ID at the start of an encoded share.
const ID_BYTES: usize = 8;
/// Length of an encoded share: the root key ID, the share number and the share value.
const SHARE_BYTES: usize = ID_BYTES + 1 + 32;

/// Length of the tag that identifies a share.
const TAG_BYTES: usize = 8;

const TEXT: KeyTextFormat = KeyTextFormat {
    prefix: KEY_SHARE_PREFIX,
    label: b"kes key share",
};

/// Error from parsing a key share.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error("invalid key share: {0}")]
pub struct KeyShareError(#[from] KeyTextError);

/// A *key share*: one part of a split root key, which its holder enters on a node. Wiped on drop.
///
/// The text form is `kes:share:v1:` followed by unpadded base64url (RFC 4648, 5) of the root key
/// ID, the share number, the share value (draft-mcgrew-tss-03) and a checksum. The checksum is the
/// first four bytes of SHA-256("kes key share" ‖ the preceding fields).
#[derive(Clone)]
pub struct KeyShare {
    root_key: RootKeyId,
    point: Point,
}

impl KeyShare {
    /// Parses the text form, ignoring surrounding whitespace.
    ///
    /// # Errors
    ///
    /// [`KeyShareError`] if `text` is not a valid key share.
    pub fn parse(text: &str) -> Result<Self, KeyShareError> {
        let bytes = TEXT.read::<SHARE_BYTES>(text)?;
        let mut id = [0; ID_BYTES];
        id.copy_from_slice(&bytes[..ID_BYTES]);

        let values = Key256::from_slice(&bytes[ID_BYTES + 1..]);
        match (bytes[ID_BYTES], values) {
            // Reject share number 0, because evaluating the polynomial at 0 yields the root key
            // itself.
            (0, _) | (_, None) => Err(KeyTextError::Length.into()),
            (x, Some(values)) => Ok(Self {
                root_key: RootKeyId(id),
                point: Point { x, values },
            }),
        }
    }

    /// Returns the text form, which [`Self::parse`] accepts.
    pub fn to_text(&self) -> SecretString {
        with_wiped_stack(|| TEXT.write(&self.to_bytes()))
    }

    /// Returns the ID of the root key that this share belongs to.
    pub fn root_key(&self) -> RootKeyId {
        self.root_key
    }

    /// Returns the share number, starting at 1.
    pub fn number(&self) -> u8 {
        self.point.x
    }

    fn to_bytes(&self) -> Zeroizing<[u8; SHARE_BYTES]> {
        let mut bytes = Zeroizing::new([0; SHARE_BYTES]);
        bytes[..ID_BYTES].copy_from_slice(&self.root_key.0);
        bytes[ID_BYTES] = self.point.x;
        bytes[ID_BYTES + 1..].copy_from_slice(self.point.values.as_slice());
        bytes
    }

    /// Returns a hash that identifies the share. The hash doesn't reveal the share, which contains
    /// 256 random bits.
    fn tag(&self) -> [u8; TAG_BYTES] {
        let digest = with_wiped_stack(|| {
            Sha256::new_with_prefix(b"kes key share tag")
                .chain_update(self.to_bytes().as_slice())
                .finalize()
        });

        let mut tag = [0; TAG_BYTES];
        tag.copy_from_slice(&digest[..TAG_BYTES]);
        tag
    }
}

/// Public metadata for a *share set*, the shares from one split of a root key. It has the
/// *threshold*, which is the number of shares that reconstruct the key, and an identifying tag for
/// each share.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShareSetMetadata {
    threshold: u8,
    /// One tag per share, ordered by share number. There are at least `threshold` tags.
    tags: Vec<[u8; TAG_BYTES]>,
}

impl ShareSetMetadata {
    /// Returns the number of shares needed to reconstruct the root key.
    pub fn threshold(&self) -> usize {
        self.threshold.into()
    }

    /// Returns the total number of shares.
    pub fn count(&self) -> usize {
        self.tags.len()
    }

    /// Returns whether `share` belongs to this set. This detects a wrong share before it is
    /// combined, when it can still be singled out.
    pub fn has(&self, share: &KeyShare) -> bool {
        let tag = usize::from(share.number())
            .checked_sub(1)
            .and_then(|index| self.tags.get(index));
        tag.is_some_and(|tag| bool::from(tag.ct_eq(&share.tag())))
    }

    /// Formats the set as `3/5=…` for the text form of a wrapped root key.
    pub(super) fn to_text(&self) -> String {
        let tags = URL_SAFE_NO_PAD.encode(self.tags.as_flattened());
        format!("{}/{}={tags}", self.threshold, self.tags.len())
    }

    /// Parses the output of [`Self::to_text`]. Returns `None` if `text` is invalid.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (numbers, tags) = text.split_once('=')?;
        let (threshold, count) = numbers.split_once('/')?;
        let threshold: u8 = threshold.parse().ok()?;
        let count: u8 = count.parse().ok()?;

        let tags = URL_SAFE_NO_PAD.decode(tags).ok()?;
        let (tags, rest) = tags.as_chunks();
        let has_all_tags = rest.is_empty() && tags.len() == usize::from(count);
        (has_all_tags && is_valid_split(threshold, count)).then(|| Self {
            threshold,
            tags: tags.to_vec(),
        })
    }
}

/// Returns whether a key can be split into `count` shares with this `threshold`. A threshold of 1
/// requires a single share, because each share would equal the key.
pub fn is_valid_split(threshold: u8, count: u8) -> bool {
    match threshold {
        0 => false,
        1 => count == 1,
        _ => threshold <= count,
    }
}

/// Splits `key` into `count` shares, any `threshold` of which reconstruct it. Also returns the
/// public description of the shares.
///
/// # Errors
///
/// [`RandomError`] if the system's random number generator fails.
pub fn split(
    key: &RootKey,
    threshold: u8,
    count: u8,
) -> Result<(ShareSetMetadata, Vec<KeyShare>), RandomError> {
    let root_key = key.id();
    let points = secret_sharing::split(key.bytes(), threshold, count)?;
    let shares: Vec<_> = points
        .into_iter()
        .map(|point| KeyShare { root_key, point })
        .collect();

    let tags = shares.iter().map(KeyShare::tag).collect();
    Ok((ShareSetMetadata { threshold, tags }, shares))
}

/// Reconstructs the root key from distinct `shares`. Returns `None` if there are too few shares or
/// a share is wrong.
pub fn combine(shares: &[KeyShare]) -> Option<RootKey> {
    let id = shares.first()?.root_key;
    let points: Vec<_> = shares.iter().map(|share| share.point.clone()).collect();
    let key = RootKey::from_bytes(secret_sharing::combine(&points));
    (key.id() == id).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> RootKey {
        RootKey::from_bytes(Key256::new([7; 32]))
    }

    #[test]
    fn any_three_of_five_shares_reconstruct_the_key() {
        let (set, shares) = split(&key(), 3, 5).expect("shares");
        assert_eq!((set.threshold(), set.count()), (3, 5));
        for [a, b, c] in [[0, 1, 2], [4, 0, 2], [3, 2, 4]] {
            let three = [a, b, c].map(|index: usize| {
                let text = shares[index].to_text();
                KeyShare::parse(&format!(" {}\r\n", text.expose())).expect("a share")
            });
            assert!(three.iter().all(|share| set.has(share)));
            let combined_key = combine(&three).expect("the root key");
            assert_eq!(combined_key.expose(), key().expose());
            assert!(combine(&three[1..]).is_none(), "two are too few");
        }
    }

    #[test]
    fn shares_of_another_split_are_recognised() {
        let (set, _) = split(&key(), 2, 3).expect("shares");
        let (_, others) = split(&key(), 2, 4).expect("shares");
        assert!(others.iter().all(|other| !set.has(other)));
    }

    #[test]
    fn the_checksum_of_a_share_detects_typos() {
        let share = KeyShare {
            root_key: RootKeyId([1; 8]),
            point: Point {
                x: 3,
                values: Key256::new([9; 32]),
            },
        };

        let text = share.to_text();
        let text = text.expose();
        assert_eq!(
            text,
            "kes:share:v1:AQEBAQEBAQEDCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQn4Dyrn"
        );

        let parse_number = |text: &str| KeyShare::parse(text).map(|share| share.number());
        assert_eq!(parse_number(text), Ok(3));

        let prefix = KeyTextError::Prefix("kes:share:v1:");
        assert_eq!(parse_number("kes:root:v1:AQEB"), Err(prefix.into()));
        assert_eq!(
            parse_number(&format!("{text}AAAA")),
            Err(KeyTextError::Length.into())
        );
        assert_eq!(
            parse_number(&text.replace("AQEDC", "AQEEC")),
            Err(KeyTextError::Checksum.into())
        );
    }

    #[test]
    fn a_share_set_round_trips_through_text() {
        let (set, _) = split(&key(), 3, 5).expect("shares");
        let text = set.to_text();
        assert!(text.starts_with("3/5="), "{text}");
        assert_eq!(ShareSetMetadata::parse(&text), Some(set));

        // In base64, one tag has 11 characters, and two tags have 22.
        let tags = |characters| "A".repeat(characters);
        assert!(ShareSetMetadata::parse(&format!("1/1={}", tags(11))).is_some());
        for text in [
            "3/5".to_owned(),
            "3/5=".to_owned(),
            format!("2/1={}", tags(11)),
            format!("0/1={}", tags(11)),
            format!("1/2={}", tags(22)),
            format!("2/2={}", tags(11)),
        ] {
            assert_eq!(ShareSetMetadata::parse(&text), None, "{text}");
        }
    }
}
