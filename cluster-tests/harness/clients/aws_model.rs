//! Validates responses of the AWS KMS API against botocore's model, which `KES_TEST_KMS_MODEL` names.

use std::sync::LazyLock;

use regex_lite::Regex;
use serde_json::Value;

use crate::harness::clients::certs::decode_base64;
use crate::harness::http::Response;

/// Errors that every operation can have, and that the model therefore doesn't list. Unlike in AWS, an operation
/// can also be unsupported because of the keystore.
const COMMON_ERRORS: [&str; 6] = [
    "AccessDeniedException",
    "InvalidSignatureException",
    "SerializationException",
    "UnknownOperationException",
    "UnsupportedOperationException",
    "ValidationException",
];

/// The model, or `None` if botocore is not installed.
pub(crate) static MODEL: LazyLock<Option<Value>> = LazyLock::new(|| {
    let bytes = std::fs::read(std::env::var_os("KES_TEST_KMS_MODEL")?).expect("the model");
    Some(serde_json::from_slice(&bytes).expect("JSON"))
});

/// Asserts that the model allows `response` for `operation`. Does nothing without the model.
pub(crate) fn assert_follows_model(operation: &str, response: &Response) {
    let Some(model) = &*MODEL else { return };
    let (definition, mut body) = (&model["operations"][operation], response.json());

    // These responses have one field more than the model. SDKs ignore it, and no release may drop a field.
    if operation == "ReEncrypt" || operation.starts_with("GenerateDataKey") {
        body.as_object_mut()
            .expect("an object")
            .remove("EncryptionAlgorithm");
    }

    if response.status != 200 {
        let kind = &body["__type"];
        let mut errors = definition["errors"].as_array().into_iter().flatten();
        let is_listed = errors.any(|error| error["shape"] == *kind);
        let is_common = COMMON_ERRORS.iter().any(|common| kind == common);
        assert!(
            is_listed || is_common,
            "{operation} cannot fail with {body}"
        );
    } else if definition["output"].is_null() {
        assert_eq!(response.text(), "{}", "{operation}");
    } else {
        assert_shape(model, &definition["output"], &body, operation);
    }
}

/// Asserts that `value` has the shape that `reference` names. `place` names the value in messages.
fn assert_shape(model: &Value, reference: &Value, value: &Value, place: &str) {
    let name = reference["shape"]
        .as_str()
        .unwrap_or_else(|| panic!("{place} is not in the model"));
    let shape = &model["shapes"][name];

    // Determine the number that `min` and `max` limit.
    let size = match (shape["type"].as_str().expect("a type"), value) {
        ("structure", Value::Object(members)) => {
            for required in shape["required"].as_array().into_iter().flatten() {
                let required = required.as_str().expect("a name");
                assert!(members.contains_key(required), "{place} lacks {required}");
            }
            for (name, member) in members {
                assert_shape(
                    model,
                    &shape["members"][name],
                    member,
                    &format!("{place}.{name}"),
                );
            }
            return;
        }
        ("list", Value::Array(items)) => {
            for item in items {
                assert_shape(model, &shape["member"], item, place);
            }
            items.len() as u64
        }
        ("string", Value::String(text)) => {
            let values = shape["enum"].as_array();
            assert!(
                values.is_none_or(|values| values.contains(value)),
                "{place} is {value}"
            );
            let pattern = shape["pattern"].as_str().unwrap_or_default();
            assert!(
                Regex::new(pattern).expect("a pattern").is_match(text),
                "{place} is {value}"
            );
            text.chars().count() as u64
        }
        ("blob", Value::String(text)) => decode_base64(text).len() as u64,
        ("integer", Value::Number(number)) => number.as_u64().expect("a natural number"),
        ("timestamp", Value::Number(_)) | ("boolean", Value::Bool(_)) => return,
        (kind, _) => panic!("{place} is no {kind}: {value}"),
    };

    let limits = shape["min"].as_u64().unwrap_or(0)..=shape["max"].as_u64().unwrap_or(u64::MAX);
    assert!(
        limits.contains(&size),
        "{place}: {size} is not in {limits:?}"
    );
}
