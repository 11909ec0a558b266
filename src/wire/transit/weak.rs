//! Decodes values as leniently as Vault, whose command line sends every value as text.

use std::fmt;

use keswick_base::text::duration::GoDuration;
use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

const SECONDS_PER_DAY: u64 = 24 * 3600;

/// Converts a number or a decimal text. Returns `None` for other values. `null` and the empty text
/// are 0.
pub fn unsigned(value: &Value) -> Option<u64> {
    match value {
        Value::Null => Some(0),
        Value::String(text) => parse_unsigned(text),
        value => value.as_u64(),
    }
}

/// A number as [`unsigned`] converts it, or `None` for any other value. Arrays and objects are
/// skipped without being stored, so a field of this type takes no memory in a large request.
///
/// Unlike [`unsigned`], this type rejects `null`. Use `Option<Unsigned>` for a field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unsigned(pub Option<u64>);

impl<'de> Deserialize<'de> for Unsigned {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        value.deserialize_any(UnsignedVisitor).map(Self)
    }
}

struct UnsignedVisitor;

impl<'de> Visitor<'de> for UnsignedVisitor {
    type Value = Option<u64>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Self::Value, E> {
        Ok(Some(number))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(parse_unsigned(text))
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, array: A) -> Result<Self::Value, A::Error> {
        IgnoredAny.visit_seq(array).map(|_| None)
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<Self::Value, A::Error> {
        IgnoredAny.visit_map(object).map(|_| None)
    }
}

fn parse_unsigned(text: &str) -> Option<u64> {
    match text {
        "" => Some(0),
        text => text.parse().ok(),
    }
}

/// Converts a duration to seconds: a number of seconds, a number of days such as `90d`, or a Go
/// duration such as `1h30m`. Returns `None` for other values, and for a fraction of a second,
/// because the result 0 would mean "no limit".
pub fn seconds(value: &Value) -> Option<u64> {
    if let Some(seconds) = unsigned(value) {
        return Some(seconds);
    }

    let text = value.as_str()?;
    if let Some(days) = text.strip_suffix('d') {
        return days.parse::<u64>().ok()?.checked_mul(SECONDS_PER_DAY);
    }

    let duration = GoDuration::parse(text)?.to_std()?;
    let rounds_down_to_zero = duration.as_secs() == 0 && !duration.is_zero();
    if rounds_down_to_zero {
        return None;
    }
    Some(duration.as_secs())
}

/// Converts a boolean, a number, or a text that Go's `strconv.ParseBool` accepts. Returns `None`
/// for other values.
pub fn boolean(value: &Value) -> Option<bool> {
    match value {
        Value::Bool(value) => Some(*value),
        Value::Number(number) => number.as_i64().map(|number| number != 0),
        Value::String(text) => match text.as_str() {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
            "" | "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
            _ => None,
        },
        _ => None,
    }
}

/// Deserializes a field with `convert`, and `null` as `None`. `expected` describes valid values.
fn deserialize_field<'de, D: Deserializer<'de>, T>(
    value: D,
    convert: fn(&Value) -> Option<T>,
    expected: &str,
) -> Result<Option<T>, D::Error> {
    let Some(value) = Option::<Value>::deserialize(value)? else {
        return Ok(None);
    };
    convert(&value)
        .map(Some)
        .ok_or_else(|| D::Error::custom(format!("expected {expected}")))
}

/// Deserializes a boolean field, for use with `deserialize_with`.
pub(super) fn boolean_field<'de, D: Deserializer<'de>>(value: D) -> Result<Option<bool>, D::Error> {
    deserialize_field(value, boolean, "true or false")
}

/// Deserializes a field with a number that is not negative, for use with `deserialize_with`.
pub(super) fn unsigned_field<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    deserialize_field(value, unsigned, "a number that is not negative")
}

/// Deserializes a duration field as seconds, for use with `deserialize_with`.
pub(super) fn seconds_field<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    deserialize_field(
        value,
        seconds,
        "a duration of at least a second, such as 3600, 90m or 30d",
    )
}

/// Deserializes a field with a list of texts or one comma-separated text, for use with
/// `deserialize_with`.
pub(super) fn list_field<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<String>, D::Error> {
    let list = |value: &Value| match value {
        Value::String(text) => Some(text.split_terminator(',').map(str::to_owned).collect()),
        value => Vec::deserialize(value).ok(),
    };
    deserialize_field(value, list, "a list of names").map(Option::unwrap_or_default)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn durations_are_seconds_days_or_go_durations() {
        for (value, expected) in [
            (json!(7300), Some(7300)),
            (json!("3600"), Some(3600)),
            (json!("90d"), Some(90 * SECONDS_PER_DAY)),
            (json!("24h0m0s"), Some(SECONDS_PER_DAY)),
            (json!("1.5h"), Some(5400)),
            (json!(""), Some(0)),
            (json!("4294967296h"), None),
            (json!("-1h"), None),
            (json!("500ms"), None),
            (json!("0s"), Some(0)),
            (json!("h"), None),
            (json!("d"), None),
            (json!(true), None),
        ] {
            assert_eq!(seconds(&value), expected, "{value}");
        }
    }

    #[test]
    fn the_type_unsigned_and_the_function_unsigned_agree() {
        for text in [
            "7",
            "\"7\"",
            "\"\"",
            "\"x\"",
            "-1",
            "1.5",
            "true",
            "[1,[]]",
            "{\"a\":1}",
        ] {
            let value: Value = serde_json::from_str(text).expect(text);
            let number: Unsigned = serde_json::from_str(text).expect(text);
            assert_eq!(number.0, unsigned(&value), "{text}");
        }
    }

    #[test]
    fn booleans_can_be_text_or_numbers() {
        for value in [json!(true), json!("true"), json!("T"), json!("1"), json!(1)] {
            assert_eq!(boolean(&value), Some(true), "{value}");
        }
        for value in [json!(false), json!("False"), json!(""), json!(0)] {
            assert_eq!(boolean(&value), Some(false), "{value}");
        }
        assert_eq!(boolean(&json!("yes")), None);
    }
}
