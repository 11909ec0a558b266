//! Lenient response parsing for the client. `null` is read as the default value, and integers may
//! have a fractional part.

use keswick_base::clock::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// Deserializes a value, treating `null` as the default.
pub(crate) fn or_default<'de, T, D>(value: D) -> Result<T, D::Error>
where
    T: Default + Deserialize<'de>,
    D: Deserializer<'de>,
{
    Option::deserialize(value).map(Option::unwrap_or_default)
}

/// Deserializes an integer. Some servers send a fraction, which is truncated.
pub(crate) fn truncated_integer<'de, D: Deserializer<'de>>(value: D) -> Result<u64, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Number {
        Whole(u64),
        Other(f64),
    }

    match Option::deserialize(value)? {
        None => Ok(0),
        Some(Number::Whole(number)) => Ok(number),
        // `Duration` serves as a checked conversion: it rejects negative and oversized numbers.
        Some(Number::Other(number)) => std::time::Duration::try_from_secs_f64(number)
            .map(|seconds| seconds.as_secs())
            .map_err(serde::de::Error::custom),
    }
}

/// Returns Go's zero time, which stands for an unknown time.
pub(crate) fn zero_time() -> String {
    Timestamp::ZERO.to_rfc3339()
}

/// Predicate for `skip_serializing_if` that omits a zero.
pub(crate) fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Predicate for `skip_serializing_if` that omits `false`.
pub(crate) fn is_false(flag: &bool) -> bool {
    !*flag
}

/// Parses the JSON value at the start of `body` and ignores the rest.
///
/// # Errors
///
/// If `body` does not begin with JSON of the expected shape.
pub(crate) fn read<'de, T: Deserialize<'de>>(body: &'de [u8]) -> Result<T, serde_json::Error> {
    T::deserialize(&mut serde_json::Deserializer::from_slice(body))
}

/// Parses a response like [`read`], but treats `null` fields as absent. Go servers write `null` for
/// empty lists and maps. Don't use this for responses with secrets: the intermediate copy is not
/// wiped.
///
/// # Errors
///
/// If `body` does not begin with JSON of the expected shape.
pub(crate) fn read_without_nulls<T: DeserializeOwned>(body: &[u8]) -> Result<T, serde_json::Error> {
    let mut value = read(body)?;
    remove_nulls(&mut value);
    T::deserialize(value)
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        Value::Object(members) => members.retain(|name, member| {
            // Keep nulls inside `allow` and `deny`: each field there is a policy rule, regardless
            // of its value.
            if name != "allow" && name != "deny" {
                remove_nulls(member);
            }
            !member.is_null()
        }),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_members_are_absent_but_no_rule_is_lost() {
        let body =
            br#"{"a":null,"list":[{"b":null}],"policy":{"allow":null,"deny":{"/v1/key/*":null}}}"#;
        let expected = serde_json::json!({"list": [{}], "policy": {"deny": {"/v1/key/*": null}}});
        assert_eq!(read_without_nulls::<Value>(body).expect("JSON"), expected);
    }
}
