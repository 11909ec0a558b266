//! Request bodies of the Vault API that configure a key, create a token or request random bytes.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::weak::{boolean_field, list_field, seconds_field, unsigned_field};

/// Parses a request body. An empty body and `null` count as an empty object.
///
/// # Errors
///
/// A message for the client if the body is not a JSON object. If a field is invalid, the message
/// names it.
pub fn parse_settings<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T, String> {
    if body.trim_ascii().is_empty() {
        return Ok(T::default());
    }

    let fields = serde_json::from_slice::<Option<Map<String, Value>>>(body)
        .map_err(|_| "failed to decode JSON input")?
        .unwrap_or_default();

    // Check each field on its own, because the errors of serde don't name the field.
    for (name, value) in &fields {
        let single_field = Map::from_iter([(name.clone(), value.clone())]);
        T::deserialize(single_field)
            .map_err(|error| format!("invalid value of '{name}': {error}"))?;
    }

    T::deserialize(fields).map_err(|error| error.to_string())
}

/// Request body for creating or configuring a key.
#[derive(Deserialize, Default)]
#[serde(default)]
pub struct TransitKeySettings {
    /// Type of the key.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    /// Whether the key may be exported.
    #[serde(deserialize_with = "boolean_field")]
    pub exportable: Option<bool>,
    /// Whether the key may be backed up in plaintext.
    #[serde(deserialize_with = "boolean_field")]
    pub allow_plaintext_backup: Option<bool>,
    /// Whether each use of the key needs a context.
    #[serde(deserialize_with = "boolean_field")]
    pub derived: Option<bool>,
    /// Whether equal plaintexts have equal ciphertexts.
    #[serde(deserialize_with = "boolean_field")]
    pub convergent_encryption: Option<bool>,
    /// Whether the key may be deleted.
    #[serde(deserialize_with = "boolean_field")]
    pub deletion_allowed: Option<bool>,
    /// Oldest version that may decrypt.
    #[serde(deserialize_with = "unsigned_field")]
    pub min_decryption_version: Option<u64>,
    /// Oldest version that may encrypt.
    #[serde(deserialize_with = "unsigned_field")]
    pub min_encryption_version: Option<u64>,
    /// Seconds between rotations.
    #[serde(deserialize_with = "seconds_field")]
    pub auto_rotate_period: Option<u64>,
}

/// Request body of `random`.
#[derive(Deserialize, Default)]
#[serde(default)]
pub struct RandomSettings {
    /// Number of bytes.
    #[serde(deserialize_with = "unsigned_field")]
    pub bytes: Option<u64>,
    /// Encoding of the result: `base64` or `hex`.
    pub format: Option<String>,
    /// Generator of the bytes: `platform`, `seal` or `all`.
    pub source: Option<String>,
}

/// Request body of `auth/token/create`.
#[derive(Deserialize, Default)]
#[serde(default)]
pub struct TokenSettings {
    /// Lifetime in seconds. 0 means the default.
    #[serde(deserialize_with = "seconds_field")]
    pub ttl: Option<u64>,
    /// Deprecated name of `ttl`.
    #[serde(deserialize_with = "seconds_field")]
    pub lease: Option<u64>,
    /// Upper limit of the lifetime in seconds. 0 means no limit.
    #[serde(deserialize_with = "seconds_field")]
    pub explicit_max_ttl: Option<u64>,
    /// Seconds within which a periodic token must be renewed. 0 for other tokens.
    #[serde(deserialize_with = "seconds_field")]
    pub period: Option<u64>,
    /// Number of requests for which the token is valid. 0 means no limit.
    #[serde(deserialize_with = "unsigned_field")]
    pub num_uses: Option<u64>,
    /// Policies to which the token is restricted. Empty for all rights of the parent token.
    #[serde(deserialize_with = "list_field")]
    pub policies: Vec<String>,
    /// Text that the token should have.
    pub id: Option<String>,
    /// Entity that the token should belong to.
    pub entity_alias: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_can_be_text_and_an_invalid_one_is_named() {
        let parse = |body: &str| parse_settings::<TransitKeySettings>(body.as_bytes());
        for body in ["", "null\n", "{}", r#"{"exportable":null,"other":[]}"#] {
            assert_eq!(parse(body).expect(body).exportable, None);
        }
        let text =
            r#"{"exportable":"true","min_decryption_version":"2","auto_rotate_period":"1h"}"#;
        let settings = parse(text).expect("settings");
        assert_eq!(settings.exportable, Some(true));
        assert_eq!(settings.min_decryption_version, Some(2));
        assert_eq!(settings.auto_rotate_period, Some(3600));
        assert_eq!(
            parse(r#"{"exportable":"yes"}"#).err().as_deref(),
            Some("invalid value of 'exportable': expected true or false")
        );
        assert_eq!(
            parse("[]").err().as_deref(),
            Some("failed to decode JSON input")
        );
    }
}
