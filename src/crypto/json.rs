//! Reads the string members of a JSON object as leniently as MinIO KES does.
//!
//! Names are case-insensitive, unknown members are skipped, and the last duplicate wins. A `null`
//! member counts as absent, and a `null` document as an empty object. Parser errors must not leave
//! this module, because they may quote the document, which may contain a key.

use std::borrow::Cow;
use std::fmt;

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, Visitor,
};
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
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let members = Members(names)
        .deserialize(&mut deserializer)
        .map_err(|_| NotStringMembers)?;
    deserializer.end().map_err(|_| NotStringMembers)?;
    Ok(members)
}

/// Returns whether `text` is exactly one JSON value.
pub(crate) fn is_json(text: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(text).is_ok()
}

/// A string from the JSON document. Wiped on drop if it had to be copied.
pub(crate) struct Text<'de>(Cow<'de, str>);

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

impl<'de> Deserialize<'de> for Text<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(TextVisitor)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = Text<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(Text(Cow::Borrowed(text)))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Text(Cow::Owned(text.to_owned())))
    }
}

/// Deserializer seed that extracts the members with the given names.
struct Members<'n, const N: usize>([&'n str; N]);

impl<'de, const N: usize> DeserializeSeed<'de> for Members<'_, N> {
    type Value = [Option<Text<'de>>; N];

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, const N: usize> Visitor<'de> for Members<'_, N> {
    type Value = [Option<Text<'de>>; N];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok([const { None }; N])
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut members = [const { None }; N];
        while let Some(name) = object.next_key::<Text<'de>>()? {
            let position = self
                .0
                .iter()
                .position(|expected| expected.eq_ignore_ascii_case(name.as_str()));
            match position {
                Some(index) => members[index] = object.next_value()?,
                None => drop(object.next_value::<IgnoredAny>()?),
            }
        }
        Ok(members)
    }
}
