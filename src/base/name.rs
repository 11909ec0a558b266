//! Names of keys, policies and identities, and the patterns of list requests.
//!
//! A name is validated once, when it enters the program. After that, its type guarantees that it is
//! valid.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

/// Maximum length of the name of a key, a policy or an identity.
const NAME_BYTES_MAX: usize = 80;

/// Returns whether `name` is a valid name for a key, a policy or an identity.
///
/// A valid name has 1 to 80 bytes of `0-9 A-Z a-z - _`, doesn't start or end with `-`, and is not
/// just `_`.
pub fn is_valid_name(name: &str) -> bool {
    is_valid_key_name(name) && !has_dots(name)
}

/// Returns whether a key can have this name: a [valid name](is_valid_name) that may also have dots,
/// except at its start and end.
pub fn is_valid_key_name(name: &str) -> bool {
    let bytes = name.as_bytes();
    !bytes.is_empty()
        && bytes.len() <= NAME_BYTES_MAX
        && name != "_"
        && bytes.iter().all(|&byte| is_name_byte(byte))
        && !matches!(bytes.first(), Some(b'-' | b'.'))
        && !matches!(bytes.last(), Some(b'-' | b'.'))
}

/// Returns whether `name` contains a dot. Vault allows such key names, but MinIO KES and most
/// keystores don't.
pub fn has_dots(name: &str) -> bool {
    name.contains('.')
}

/// Returns whether `byte` may occur in a key name.
fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.')
}

/// Returns whether `name` belongs to a metadata entry, which this program stores in a keystore next
/// to the keys. Clients can't access these entries: key names never end in `-`, and listings omit
/// them.
pub fn is_metadata_entry(name: &str) -> bool {
    name.starts_with("kes-") && name.ends_with('-') && dotted_name_of_entry(name).is_none()
}

/// A borrowed, validated key name. It can also name an internal [metadata entry](is_metadata_entry)
/// in the keystore.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct KeyName<'a>(&'a str);

impl<'a> KeyName<'a> {
    /// Parses `name`. Returns `None` if it is empty, too long or has invalid characters.
    pub fn parse(name: &'a str) -> Option<Self> {
        is_valid_key_name(name).then_some(Self(name))
    }

    /// Returns the name as text.
    pub fn as_str(self) -> &'a str {
        self.0
    }

    /// Returns the name under which an external keystore stores this key. See [`entry_name`].
    pub fn to_entry_name(self) -> OwnedKeyName {
        OwnedKeyName(entry_name(self.0).into())
    }
}

impl fmt::Display for KeyName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// A [`KeyName`] that owns its text, so that it can move to another task. Clones share the text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnedKeyName(Arc<str>);

impl OwnedKeyName {
    /// Borrows the name.
    pub fn borrowed(&self) -> KeyName<'_> {
        KeyName(&self.0)
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<KeyName<'_>> for OwnedKeyName {
    fn from(name: KeyName<'_>) -> Self {
        Self(name.0.into())
    }
}

/// Separates the name from the positions of its dots in the name of a keystore entry.
const DOTS_SEPARATOR: &str = "--dots";

/// Returns the name under which an external keystore stores the key `name`.
///
/// Dots become hyphens, and a hexadecimal bit mask of their positions is appended: `orders.eu` is
/// stored as `orders-eu--dots40-`. No key name ends in a hyphen, so two keys never share an entry.
pub fn entry_name(name: &str) -> Cow<'_, str> {
    if !has_dots(name) || !is_valid_key_name(name) {
        return Cow::Borrowed(name);
    }

    let dot_mask = name
        .match_indices('.')
        .fold(0_u128, |dot_mask, (position, _)| dot_mask | 1 << position);
    format!("{}{DOTS_SEPARATOR}{dot_mask:x}-", name.replace('.', "-")).into()
}

/// Reverses [`entry_name`]. Returns `None` unless `entry` stores a key whose name has dots.
pub fn dotted_name_of_entry(entry: &str) -> Option<String> {
    let (hyphenated, dot_mask) = entry.strip_suffix('-')?.rsplit_once(DOTS_SEPARATOR)?;
    let dot_mask = u128::from_str_radix(dot_mask, 16).ok()?;

    let name: String = hyphenated
        .chars()
        .take(NAME_BYTES_MAX)
        .enumerate()
        .map(|(position, character)| {
            if dot_mask >> position & 1 == 1 {
                '.'
            } else {
                character
            }
        })
        .collect();

    // Accept only the one spelling that `entry_name` produces for this name.
    (entry_name(&name) == entry).then_some(name)
}

/// Name prefix for the temporary keystore entries that nodes create to verify that they share a
/// keystore.
const PROOF_PREFIX: &str = "kes-proof-";

impl<'a> KeyName<'a> {
    /// Parses the name of a temporary entry that nodes use to verify that they share a keystore.
    /// Returns `None` for any other name.
    pub fn parse_proof(name: &'a str) -> Option<Self> {
        let id = name.strip_prefix(PROOF_PREFIX)?.strip_suffix('-')?;
        is_valid_name(id).then_some(Self(name))
    }

    /// Builds the name of a temporary entry that nodes use to verify that they share a keystore.
    /// `parse_proof` accepts this name.
    pub fn proof_text(id: u128) -> String {
        format!("{PROOF_PREFIX}{id:032x}-")
    }
}

impl KeyName<'static> {
    /// Name of the entry that marks a keystore as incomplete, because its keys are still being
    /// migrated from another keystore.
    pub const INCOMPLETE: Self = Self("kes-keys-are-incomplete-");

    /// Name of the entry that marks a keystore whose keys were migrated to another keystore.
    pub const MOVED: Self = Self("kes-keys-have-moved-");
}

/// Separates the prefix from the rest of a continuation token.
const TOKEN_SEPARATOR: &str = "*~";

/// The argument of a list request: a prefix, and optionally the name at which to continue.
///
/// The API encodes both in one string. `my*` and `my` mean the prefix `my`. `my*~-key-7` is a
/// continuation token for all names with the prefix `my` that sort at or after `my-key-7`. A prefix
/// can't contain `*~`. The token starts with the original prefix, so that a policy rule for
/// `/v1/key/list/my*` also covers the follow-up request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListPattern<'a> {
    /// Prefix of all listed names.
    pub prefix: &'a str,
    /// First name to list, with the prefix removed. Only set for a continuation token.
    rest: Option<&'a str>,
}

impl<'a> ListPattern<'a> {
    /// Parses a pattern or a continuation token. Returns `None` if `pattern` is neither.
    pub fn parse(pattern: &'a str) -> Option<Self> {
        if let Some(prefix) = pattern.strip_suffix('*') {
            return is_valid_prefix(prefix, true).then_some(Self { prefix, rest: None });
        }

        match pattern.split_once(TOKEN_SEPARATOR) {
            None => is_valid_prefix(pattern, false).then_some(Self {
                prefix: pattern,
                rest: None,
            }),
            Some((prefix, rest)) => {
                let is_valid = !rest.is_empty()
                    && rest.bytes().all(is_name_byte)
                    && is_valid_prefix(prefix, true)
                    && prefix.len() + rest.len() <= NAME_BYTES_MAX;
                is_valid.then_some(Self {
                    prefix,
                    rest: Some(rest),
                })
            }
        }
    }

    /// Returns the name at which the listing continues, or `None` if this is not a continuation
    /// token.
    pub fn start(&self) -> Option<String> {
        self.rest.map(|rest| format!("{}{rest}", self.prefix))
    }

    /// Builds a continuation token that resumes this listing at the name `next`, which must start
    /// with the prefix.
    pub fn token(&self, next: &str) -> String {
        let rest = next.trim_prefix(self.prefix);
        format!("{}{TOKEN_SEPARATOR}{rest}", self.prefix)
    }

    /// Returns whether this is a continuation token.
    pub fn is_token(&self) -> bool {
        self.rest.is_some()
    }
}

/// Returns whether `prefix` is a valid list prefix. It may end in `-` only if a `*` followed it
/// (`has_star`).
fn is_valid_prefix(prefix: &str, has_star: bool) -> bool {
    if !prefix.bytes().all(is_name_byte) || prefix.starts_with(['-', '.']) {
        return false;
    }

    if has_star {
        // The `*` counts toward the maximum length.
        prefix.len() < NAME_BYTES_MAX
    } else {
        prefix.len() <= NAME_BYTES_MAX && prefix != "_" && !prefix.ends_with('-')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_entry_names_are_not_key_names() {
        let name = KeyName::proof_text(7);
        assert!(is_metadata_entry(&name) && KeyName::parse(&name).is_none());
        assert!(KeyName::parse_proof(&name).is_some());
        for other in ["key", "kes-keys-have-moved-", "kes-proof-", "kes-proof-/-"] {
            assert!(KeyName::parse_proof(other).is_none(), "{other}");
        }
    }

    #[test]
    fn names_follow_the_rule() {
        for name in [
            "my-key",
            "0",
            "_0",
            "_-___---_",
            "0-Z",
            "__",
            &"a".repeat(80),
        ] {
            assert!(is_valid_name(name), "{name}");
        }

        for name in [
            "",
            "_",
            "-",
            "-a",
            "a-",
            "my.key",
            "key/",
            "hel<lo",
            "é",
            &"a".repeat(81),
        ] {
            assert!(!is_valid_name(name), "{name}");
        }
    }

    /// Metadata entry names must work in every keystore. Azure allows only letters, digits and `-`,
    /// and most commands would parse a leading `-` as an option.
    #[test]
    fn metadata_entry_names_are_not_key_names_and_suit_every_keystore() {
        for marker in [KeyName::INCOMPLETE, KeyName::MOVED] {
            let text = marker.as_str();
            assert!(is_metadata_entry(text) && !is_valid_name(text), "{text}");
            assert!(
                text.bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            );
            assert!(text.len() <= NAME_BYTES_MAX && !text.starts_with('-'));
        }
        assert!(!is_metadata_entry(&entry_name("kes.eu")));
        assert!(!is_metadata_entry("kes-key") && !is_metadata_entry("my-key-"));
    }

    #[test]
    fn only_key_names_have_dots_and_only_inside() {
        assert!(is_valid_key_name("orders.eu") && !is_valid_name("orders.eu"));
        for name in [".", "..", ".a", "a.", "a./b"] {
            assert!(!is_valid_key_name(name), "{name}");
        }
    }

    #[test]
    fn each_name_with_dots_has_exactly_one_entry_name() {
        assert_eq!(entry_name("orders.eu"), "orders-eu--dots40-");
        assert_eq!(entry_name("orders-eu"), "orders-eu");

        for name in [
            "a.b-c",
            "a-b.c",
            "a..dots2",
            "kes.proof-1",
            &format!("a{}a", ".".repeat(78)),
        ] {
            let entry = entry_name(name);
            assert!(!is_valid_key_name(&entry) && !has_dots(&entry), "{entry}");
            assert_eq!(dotted_name_of_entry(&entry).as_deref(), Some(name));
        }

        for entry in [
            "a-b",
            "a.b",
            "a-b--dots0-",
            "a-b--dots02-",
            "a_b--dots2-",
            "a-b--dots12-",
            "-b--dots1-",
        ] {
            assert_eq!(dotted_name_of_entry(entry), None, "{entry}");
        }
    }

    #[test]
    fn patterns_follow_the_rule() {
        for pattern in ["", "*", "my*", "_-*", "a-*", "my", "_*"] {
            let parsed = ListPattern::parse(pattern).expect(pattern);
            assert_eq!(parsed.prefix, pattern.trim_end_matches('*'));
            assert_eq!(parsed.start(), None);
        }
        for pattern in [
            ".key",
            "a-",
            "-a",
            "_",
            "**",
            "a**",
            "a*b*",
            "a*.",
            &"a".repeat(81),
        ] {
            assert_eq!(ListPattern::parse(pattern), None, "{pattern}");
        }
    }

    #[test]
    fn a_token_keeps_the_prefix_and_names_the_start() {
        let pattern = ListPattern::parse("my-*").expect("a pattern");
        let token = pattern.token("my-key-7");
        assert_eq!(token, "my-*~key-7");
        let parsed = ListPattern::parse(&token).expect("a token");
        assert_eq!(parsed.prefix, "my-");
        assert_eq!(parsed.start().as_deref(), Some("my-key-7"));
    }

    #[derive(serde::Deserialize)]
    struct Vector {
        s: String,
        valid_name: bool,
        valid_list_pattern: bool,
    }

    #[test]
    fn name_validation_matches_minio_kes() {
        let vectors: Vec<Vector> =
            serde_json::from_str(include_str!("testdata/names.json")).expect("vectors");
        assert!(vectors.len() > 100);
        for Vector {
            s,
            valid_name,
            valid_list_pattern,
        } in vectors
        {
            assert_eq!(is_valid_name(&s), valid_name, "{s:?}");
            assert_eq!(
                ListPattern::parse(&s).is_some() && !has_dots(&s),
                valid_list_pattern,
                "{s:?}"
            );
        }
    }
}
