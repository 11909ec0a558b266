//! The *stem* of a record ID: its first part, which names the key. A dot and a version number or
//! key ID follow it.
//!
//! The records of one key must form one range of IDs. If the stem were always the name, the records
//! of `a.1` would sort between those of `a`. A name with dots is therefore enclosed in tildes,
//! which sort after all characters of names. So is the name of every KV secret.

use std::fmt;

use keswick_base::name::{has_dots, is_valid_key_name, is_valid_name};
use keswick_base::secret_path::is_valid_secret_name;
use keswick_base::stored_name::StoredName;

const TILDE: char = '~';

/// Formats a key name as the first part of a record ID.
pub(crate) struct Stem<'a>(pub(crate) &'a str);

impl fmt::Display for Stem<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match StoredName::decode(self.0) {
            StoredName::Key(name) if !has_dots(name) => f.write_str(name),
            StoredName::Key(_) | StoredName::Secret(_) => write!(f, "{TILDE}{}{TILDE}", self.0),
        }
    }
}

/// Splits a record ID into the key name and the text after the separating dot. Returns `None` if
/// `id` is malformed.
pub(crate) fn split_id(id: &str) -> Option<(&str, &str)> {
    let Some(enclosed) = id.strip_prefix(TILDE) else {
        // The ID has the form `NAME.REST`.
        return id.split_once('.').filter(|(name, _)| is_valid_name(name));
    };

    // The ID has the form `~NAME~.REST`, which is only valid for names that need the tildes.
    let (name, rest) = enclosed.split_once(TILDE)?;
    let rest = rest.strip_prefix('.')?;
    let is_dotted_key = has_dots(name) && is_valid_key_name(name);
    (is_dotted_key || is_valid_secret_name(name)).then_some((name, rest))
}

/// Returns whether a record ID, or a name without a suffix, belongs to a KV secret.
pub(crate) fn is_id_of_secret(id: &str) -> bool {
    StoredName::decode(id.trim_prefix(TILDE)).is_secret()
}

/// Returns the `MOUNT/PATH` in a record ID, or `None` if the record belongs to no KV secret.
pub(crate) fn secret_path_of_id(id: &str) -> Option<&str> {
    let name = id.trim_start_matches(TILDE).split(TILDE).next()?;
    StoredName::decode(name).secret_path()
}

/// Returns the start of the record IDs of all KV secrets whose stored names start with `prefix`.
pub fn first_secret_id(prefix: &str) -> String {
    format!("{TILDE}{prefix}")
}

/// Returns the prefixes of the record IDs of all keys whose names start with `prefix`, in ascending
/// order.
pub(crate) fn id_prefixes(prefix: &str) -> Vec<String> {
    let enclosed = format!("{TILDE}{prefix}");
    match prefix {
        // The empty prefix covers the IDs with tildes too.
        "" => vec![String::new()],
        // All matching names have a dot, and so are enclosed in tildes.
        _ if has_dots(prefix) => vec![enclosed],
        // A matching name may or may not have a dot after the prefix.
        _ => vec![prefix.to_owned(), enclosed],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_exactly_one_stem() {
        for (name, id) in [("a", "a.1.2"), ("a.1", "~a.1~.1.2")] {
            assert_eq!(format!("{}.1.2", Stem(name)), id);
            assert_eq!(split_id(id), Some((name, "1.2")));
        }
        for id in ["a", "~a~.1", "~a.1~1", "~a.1.2", "~a.~.1"] {
            assert_eq!(split_id(id), None, "{id}");
        }
    }
}
