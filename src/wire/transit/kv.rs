//! JSON bodies of the supported part of Vault's KV API, version 2.
//!
//! The value of a secret is a JSON object. It is never parsed, and stays a slice of the request
//! body: a parsed copy would not be wiped from memory, and would have its large numbers rounded.
//! Error messages are fixed texts, because the messages of `serde_json` can quote a secret.
//!
//! `cas` stands for check-and-set: a write succeeds only if the secret's highest version is the one
//! that the client expects. In the encoders, `request` is the request ID.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Display, Write as _};

use keswick_base::clock::Timestamp;
use keswick_base::limits::KEY_VERSIONS_MAX;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::{encode_envelope, weak};

/// Error for a write whose `cas` is not the highest version. Clients compare this text.
pub const CAS_MISMATCH: &str = "check-and-set parameter did not match the current version";

/// Maximum number of versions that one request changes.
const CHANGED_VERSIONS_MAX: usize = 100;

/// Maximum size of the response that lists a folder.
const LISTING_BYTES_MAX: usize = 32 << 20;

/// Buffer space for the metadata of one version.
const METADATA_BYTES: usize = 256;

/// Whether a version of a secret can be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionStatus {
    /// The version can be read.
    Readable,
    /// A client can undelete the version.
    Deleted,
    /// No client can get the version back.
    Destroyed,
}

impl VersionStatus {
    /// Returns the word for listings and messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Readable => "readable",
            Self::Deleted => "deleted",
            Self::Destroyed => "destroyed",
        }
    }
}

/// The facts about a version that are not secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionMetadata {
    /// Version number, starting at 1.
    pub number: u32,
    /// Time at which the version was written.
    pub created_at: Timestamp,
    /// Whether the version can be read.
    pub status: VersionStatus,
}

impl VersionMetadata {
    /// Appends the members that all responses have for a version.
    fn write_members(&self, text: &mut String) {
        let created_time = self.created_at.to_rfc3339();
        // The time of a deletion is not stored, so report the creation time instead.
        let deletion_time = match self.status {
            VersionStatus::Deleted => &created_time,
            _ => "",
        };
        let is_destroyed = self.status == VersionStatus::Destroyed;

        // Writing to a String cannot fail.
        let _ = write!(
            text,
            r#""created_time":"{created_time}","deletion_time":"{deletion_time}","#
        );
        let _ = write!(text, r#""destroyed":{is_destroyed}"#);
    }

    fn write_object(&self, text: &mut String) {
        text.push('{');
        self.write_members(text);
        let number = self.number;
        let _ = write!(text, r#","custom_metadata":null,"version":{number}}}"#);
    }
}

/// The body of a write.
pub struct SecretWrite<'a> {
    /// The value, a JSON object.
    pub json: &'a str,
    /// The highest version that the client expects, or 0 for a new secret. `None` accepts any.
    pub cas: Option<i64>,
}

/// Parses the body of a write.
///
/// # Errors
///
/// The message for the client.
pub fn parse_write(body: &[u8]) -> Result<SecretWrite<'_>, &'static str> {
    #[derive(Default, Deserialize)]
    struct Fields<'a> {
        #[serde(borrow)]
        data: Option<&'a RawValue>,
        options: Option<BTreeMap<String, Value>>,
    }

    let fields: Fields<'_> = parse_object(body)?;
    let json = fields.data.ok_or("no data provided")?.get();
    if !json.starts_with('{') {
        return Err("'data' must be a JSON object");
    }

    let cas = match fields.options.unwrap_or_default().get("cas") {
        Some(value) => Some(parse_cas(value).ok_or("error parsing check-and-set parameter")?),
        None => None,
    };
    Ok(SecretWrite { json, cas })
}

/// Converts the check-and-set option, a number or a decimal text. `null` and the empty text are 0.
/// Returns `None` for other values.
fn parse_cas(value: &Value) -> Option<i64> {
    match value {
        Value::String(text) if !text.is_empty() => text.parse().ok(),
        Value::Null | Value::String(_) => Some(0),
        number => number.as_i64(),
    }
}

/// Parses the body of a request that deletes, undeletes or destroys versions.
///
/// # Errors
///
/// The message for the client.
pub fn parse_versions(body: &[u8]) -> Result<BTreeSet<u32>, &'static str> {
    #[derive(Default, Deserialize)]
    struct Fields {
        #[serde(default)]
        versions: Value,
    }

    let versions = match parse_object::<Fields>(body)?.versions {
        Value::Null => Vec::new(),
        Value::Array(versions) => versions,
        Value::String(list) => list.split_terminator(',').map(Value::from).collect(),
        single => vec![single],
    };

    match versions.len() {
        0 => Err("No version number provided"),
        1..=CHANGED_VERSIONS_MAX => versions.iter().map(parse_version).collect(),
        _ => Err("one request can name at most 100 versions"),
    }
}

/// Converts a version number. `null` is 0.
///
/// # Errors
///
/// The message for the client.
pub fn parse_version(value: &Value) -> Result<u32, &'static str> {
    weak::unsigned(value)
        .and_then(|number| u32::try_from(number).ok())
        .filter(|number| *number <= KEY_VERSIONS_MAX)
        .ok_or("a version must be a number up to 5000")
}

/// Parses a body that must be a JSON object. An empty body gives the default.
fn parse_object<'a, T: Deserialize<'a> + Default>(body: &'a [u8]) -> Result<T, &'static str> {
    let parsed = match body.trim_ascii_start() {
        [] => Some(T::default()),
        // Check for the brace, because serde would also read a struct from an array.
        [b'{', ..] => serde_json::from_slice(body).ok(),
        _ => None,
    };
    parsed.ok_or("failed to parse JSON input")
}

/// Encodes the response to a read. `json` is `None` unless the version is readable.
pub fn read_response(
    request: &impl Display,
    version: &VersionMetadata,
    json: Option<&str>,
) -> Vec<u8> {
    let json = json.unwrap_or("null");
    encode_envelope(request, json.len() + METADATA_BYTES, |text| {
        text.push_str(r#"{"data":"#);
        text.push_str(json);
        text.push_str(r#","metadata":"#);
        version.write_object(text);
        text.push('}');
    })
}

/// Encodes the response to a write.
pub fn write_response(request: &impl Display, version: &VersionMetadata) -> Vec<u8> {
    encode_envelope(request, METADATA_BYTES, |text| version.write_object(text))
}

/// Encodes the metadata of a secret with these `versions`, which are in ascending order.
pub fn metadata_response(request: &impl Display, versions: &[VersionMetadata]) -> Vec<u8> {
    let time_of = |version: Option<&VersionMetadata>| {
        let time = version.map_or(Timestamp::ZERO, |version| version.created_at);
        time.to_rfc3339()
    };
    let created_time = time_of(versions.first());
    let updated_time = time_of(versions.last());
    let highest = versions.last().map_or(0, |version| version.number);

    encode_envelope(request, METADATA_BYTES, |text| {
        let _ = write!(text, r#"{{"current_version":{highest},"oldest_version":0,"#);
        let _ = write!(text, r#""created_time":"{created_time}","#);
        let _ = write!(text, r#""updated_time":"{updated_time}","#);
        let _ = write!(text, r#""max_versions":{KEY_VERSIONS_MAX},"#);
        text.push_str(r#""cas_required":false,"delete_version_after":"0s","#);
        text.push_str(r#""custom_metadata":null,"versions":{"#);

        for (index, version) in versions.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            let _ = write!(text, r#"{comma}"{}":{{"#, version.number);
            version.write_members(text);
            text.push('}');
        }
        text.push_str("}}");
    })
}

/// Encodes the `entries` of a folder. They need no escaping, because paths are validated.
///
/// # Errors
///
/// The message for the client, if the entries are too many for one response.
pub fn list_response<'a>(
    request: &impl Display,
    entries: impl Iterator<Item = &'a str>,
) -> Result<Vec<u8>, &'static str> {
    let body = encode_envelope(request, 0, |text| {
        text.push_str(r#"{"keys":["#);
        for (index, entry) in entries.enumerate() {
            text.push_str(if index == 0 { "\"" } else { ",\"" });
            text.push_str(entry);
            text.push('"');
            // Stop early: the check below rejects the response anyway.
            if text.len() > LISTING_BYTES_MAX {
                break;
            }
        }
        text.push_str("]}");
    });

    if body.len() > LISTING_BYTES_MAX {
        return Err("the names in this folder exceed 32 MiB; use 'kes kv ls'");
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_kept_as_received() {
        let value = r#"{"n": 123456789012345678901234567890, "s":"\u003c"}"#;
        let body = format!(r#" {{"data": {value}, "options": null}}"#);
        let write = parse_write(body.as_bytes()).unwrap();
        assert_eq!((write.json, write.cas), (value, None));
    }

    #[test]
    fn cas_is_a_number_a_text_or_null() {
        let cas = |options: &str| {
            let body = format!(r#"{{"data":{{}},"options":{{{options}}}}}"#);
            parse_write(body.as_bytes()).map(|write| write.cas)
        };

        assert_eq!(cas(""), Ok(None));
        assert_eq!(cas(r#""cas":null"#), Ok(Some(0)));
        assert_eq!(cas(r#""cas":"7""#), Ok(Some(7)));
        assert_eq!(cas(r#""cas":-1"#), Ok(Some(-1)));
        assert!(cas(r#""cas":"x""#).is_err());
        assert!(cas(r#""cas":1.5"#).is_err());
    }

    #[test]
    fn a_listing_is_complete_or_refused() {
        let name = "x".repeat(200);
        assert!(list_response(&"id", std::iter::repeat(&*name)).is_err());
    }

    #[test]
    fn a_write_needs_one_object() {
        for body in [
            "",
            "{}",
            "[{}]",
            r#"{"data":null}"#,
            r#"{"data":"x"}"#,
            r#"{"data":{},"data":{}}"#,
            r#"{"data":{}}x"#,
        ] {
            assert!(parse_write(body.as_bytes()).is_err(), "{body}");
        }
    }

    #[test]
    fn versions_are_numbers_or_texts() {
        let versions = |list: &str| parse_versions(format!(r#"{{"versions":{list}}}"#).as_bytes());
        for list in ["[2,1,2]", r#"["1","2"]"#, r#""1,2""#] {
            assert_eq!(versions(list), Ok([1, 2].into()));
        }

        for list in ["[]", "null", "[-1]", "[5001]", &format!("{:?}", [1; 101])] {
            assert!(versions(list).is_err(), "{list}");
        }
    }
}
