//! Reads the string members of a JSON object [as leniently](json_object) as MinIO KES does.
//!
//! Parser errors must not leave this module, because they may quote the document, which may contain
//! a key.

use std::borrow::Cow;

use keswick_base::text::json_object::{self, Members, is_field};
use serde::Deserialize;
use serde::de::{IgnoredAny, MapAccess};
use zeroize::Zeroize;

/// The document is not a JSON object, or a requested member is not a string.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct NotStringMembers;

/// Extracts the string members listed in `names` from a JSON object, and returns them in the same
/// order.
pub(crate) fn string_members<'de, const N: usize>(
    json: &'de [u8],
    names: [&str; N],
) -> Result<[Option<Text<'de>>; N], NotStringMembers> {
    let values = [const { None }; N];
    match json_object::parse_into(json, Strings { names, values }) {
        // The parser ignores what follows the object.
        Ok(strings) if is_json(json) => Ok(strings.values),
        _ => Err(NotStringMembers),
    }
}

/// Returns whether `text` is exactly one JSON value.
pub(crate) fn is_json(text: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(text).is_ok()
}

/// A string from the JSON document. Wiped on drop if it had to be copied.
#[derive(Deserialize)]
pub(crate) struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl Text<'_> {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl Drop for Text<'_> {
    fn drop(&mut self) {
        if let Cow::Owned(text) = &mut self.0 {
            text.zeroize();
        }
    }
}

/// The members with the given names, and their values.
struct Strings<'de, 'n, const N: usize> {
    names: [&'n str; N],
    values: [Option<Text<'de>>; N],
}

impl<'de, const N: usize> Members<'de> for Strings<'de, '_, N> {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        let position = self
            .names
            .iter()
            .position(|expected| is_field(name, expected));
        if let Some(index) = position {
            self.values[index] = map.next_value()?;
        }
        Ok(position.is_some())
    }
}
