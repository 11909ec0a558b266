//! Reads and changes JSON values.

use serde_json::{Value, json};

/// Returns the strings in a JSON array.
pub(crate) fn strings(value: &Value) -> Vec<String> {
    let list = value.as_array().map(Vec::as_slice).unwrap_or_default();
    list.iter()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}

/// Returns a copy of `object` with another value of `field`.
pub(crate) fn with(object: &Value, field: &str, value: impl serde::Serialize) -> Value {
    let mut changed = object.clone();
    changed[field] = json!(value);
    changed
}
