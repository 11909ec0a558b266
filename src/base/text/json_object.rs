//! Parses a JSON object as leniently as Go's decoder, which clients of the API rely on.
//!
//! Only the first value in the text is read, and the rest is ignored. Field names match regardless
//! of ASCII case, unknown fields are skipped, and the last duplicate wins. `null` stands for the
//! zero value of a field or of the whole object.
//!
//! Hot path: strings are borrowed from the text, and only decoded bytes are allocated. Secrets must
//! not pass through buffers that are not wiped. The one exception is a string with escapes, which
//! `serde_json` unescapes in its own buffer; no known client sends one.

use std::borrow::Cow;
use std::fmt;

use crate::secret::SecretBytes;
use crate::text::base64;
use serde::Deserializer as _;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use zeroize::{Zeroize, Zeroizing};

/// A type that [`parse`] can read from the members (fields) of a JSON object.
pub trait Members<'de> {
    /// Reads the value of the field `name` from `map`. Returns `false` without reading if the field
    /// is unknown.
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error>;
}

/// Parses the object at the start of `text`.
pub fn parse<'de, T: Members<'de> + Default>(text: &'de [u8]) -> Result<T, serde_json::Error> {
    parse_into(text, T::default())
}

/// Parses the object at the start of `text`, and passes its fields to `object`.
pub fn parse_into<'de, T: Members<'de>>(
    text: &'de [u8],
    object: T,
) -> Result<T, serde_json::Error> {
    serde_json::Deserializer::from_slice(text).deserialize_any(ObjectVisitor(object))
}

/// Returns whether the field `name` matches `expected`, ignoring ASCII case.
pub fn is_field(name: &[u8], expected: &str) -> bool {
    name.eq_ignore_ascii_case(expected.as_bytes())
}

/// Reads the next value of `map` as bytes.
pub fn bytes<'de, A: MapAccess<'de>>(map: &mut A) -> Result<Vec<u8>, A::Error> {
    map.next_value_seed(Bytes)
}

/// Reads the next value of `map` as secret bytes.
pub fn secret<'de, A: MapAccess<'de>>(map: &mut A) -> Result<SecretBytes, A::Error> {
    map.next_value_seed(Bytes).map(SecretBytes::new)
}

/// Reads the next value of `map` as a string. Replaces invalid UTF-8, as Go does.
pub fn text<'de, A: MapAccess<'de>>(map: &mut A) -> Result<String, A::Error> {
    Ok(String::from_utf8_lossy(&raw_text(map)?).into_owned())
}

/// Reads the next value of `map` as a string, without validating UTF-8.
pub fn raw_text<'de, A: MapAccess<'de>>(map: &mut A) -> Result<Cow<'de, [u8]>, A::Error> {
    nullable_text(map).map(Option::unwrap_or_default)
}

/// Reads a string like [`raw_text`], but returns `None` for `null`.
pub fn nullable_text<'de, A: MapAccess<'de>>(
    map: &mut A,
) -> Result<Option<Cow<'de, [u8]>>, A::Error> {
    map.next_value_seed(NullableText)
}

/// Reads the next value of `map` as an array of objects, and passes each to `accept`. Returns
/// `false` for `null`. Fails without reading further as soon as `accept` returns `false`.
pub fn each_object<'de, T: Members<'de> + Default, A: MapAccess<'de>>(
    map: &mut A,
    mut accept: impl FnMut(T) -> bool,
) -> Result<bool, A::Error> {
    map.next_value_seed(Objects(&mut accept))
}

impl<'de, T: Members<'de>> Members<'de> for &mut T {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        T::read(self, name, map)
    }
}

/// Deserializes bytes, for use with `deserialize_with`.
pub fn base64<'de, D: serde::Deserializer<'de>>(value: D) -> Result<Vec<u8>, D::Error> {
    Bytes.deserialize(value)
}

/// Deserializes an object by passing each field to [`Members::read`], which `null` leaves
/// unchanged.
struct ObjectVisitor<T>(T);

impl<'de, T: Members<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_unit<E: Error>(self) -> Result<T, E> {
        Ok(self.0)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<T, A::Error> {
        let mut object = self.0;
        while let Some(name) = map.next_key_seed(RawText)? {
            if !object.read(&name, &mut map)? {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(object)
    }
}

impl<'de, T: Members<'de>> DeserializeSeed<'de> for ObjectVisitor<T> {
    type Value = T;

    fn deserialize<D: serde::Deserializer<'de>>(self, object: D) -> Result<T, D::Error> {
        object.deserialize_any(self)
    }
}

/// Deserializes an array of objects or `null`, see [`each_object`].
struct Objects<'a, T>(&'a mut dyn FnMut(T) -> bool);

impl<'de, T: Members<'de> + Default> DeserializeSeed<'de> for Objects<'_, T> {
    type Value = bool;

    fn deserialize<D: serde::Deserializer<'de>>(self, array: D) -> Result<bool, D::Error> {
        array.deserialize_any(self)
    }
}

impl<'de, T: Members<'de> + Default> Visitor<'de> for Objects<'_, T> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of objects, or null")
    }

    fn visit_unit<E: Error>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<bool, A::Error> {
        while let Some(object) = array.next_element_seed(ObjectVisitor(T::default()))? {
            if !(self.0)(object) {
                return Err(Error::custom("too many objects"));
            }
        }
        Ok(true)
    }
}

/// Deserializes a string without validating UTF-8.
struct RawText;

impl<'de> DeserializeSeed<'de> for RawText {
    type Value = Cow<'de, [u8]>;

    fn deserialize<D: serde::Deserializer<'de>>(self, text: D) -> Result<Self::Value, D::Error> {
        text.deserialize_bytes(self)
    }
}

impl<'de> Visitor<'de> for RawText {
    type Value = Cow<'de, [u8]>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_borrowed_bytes<E: Error>(self, text: &'de [u8]) -> Result<Self::Value, E> {
        Ok(Cow::Borrowed(text))
    }

    fn visit_bytes<E: Error>(self, text: &[u8]) -> Result<Self::Value, E> {
        Ok(Cow::Owned(text.to_vec()))
    }
}

/// Deserializes a string like [`RawText`], and `null` as `None`.
struct NullableText;

impl<'de> DeserializeSeed<'de> for NullableText {
    type Value = Option<Cow<'de, [u8]>>;

    fn deserialize<D: serde::Deserializer<'de>>(self, text: D) -> Result<Self::Value, D::Error> {
        text.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for NullableText {
    type Value = Option<Cow<'de, [u8]>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or null")
    }

    fn visit_none<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_some<D: serde::Deserializer<'de>>(self, text: D) -> Result<Self::Value, D::Error> {
        RawText.deserialize(text).map(Some)
    }
}

/// Deserializes bytes from a base64 string, an array of integers from 0 to 255, or `null` (no
/// bytes).
struct Bytes;

impl<'de> DeserializeSeed<'de> for Bytes {
    type Value = Vec<u8>;

    fn deserialize<D: serde::Deserializer<'de>>(self, value: D) -> Result<Vec<u8>, D::Error> {
        value.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Bytes {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("base64, an array of bytes, or null")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Vec<u8>, E> {
        base64::decode(text.as_bytes()).map_err(E::custom)
    }

    fn visit_unit<E: Error>(self) -> Result<Vec<u8>, E> {
        Ok(Vec::new())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Vec<u8>, A::Error> {
        let mut bytes = Zeroizing::new(Vec::new());
        while let Some(byte) = array.next_element::<Option<u8>>()? {
            push_wiping(&mut bytes, byte.unwrap_or_default());
        }
        Ok(std::mem::take(&mut *bytes))
    }
}

/// Appends `byte`. If the buffer has to grow, wipes the old allocation before freeing it.
fn push_wiping(bytes: &mut Vec<u8>, byte: u8) {
    if bytes.len() == bytes.capacity() {
        let mut larger = Vec::with_capacity((bytes.capacity() * 2).max(64));
        larger.extend_from_slice(bytes);
        bytes.zeroize();
        *bytes = larger;
    }

    bytes.push(byte);
}
