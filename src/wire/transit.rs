//! JSON bodies of the supported part of the Vault transit API.
//!
//! A field with an invalid value, such as bad base64, doesn't stop the parser. Its error message,
//! called a "fault", is recorded in the request instead. In a batch, each item has its own fault,
//! so that the other items can still succeed.
//!
//! Hot path: requests are decoded straight from the body, and each response is written into one
//! preallocated buffer, so that no reallocation leaves a copy of a plaintext behind.

mod batch;
mod digest;
mod import;
pub mod kv;
mod settings;
mod signing;
pub mod weak;

use std::fmt::{Display, Write as _};

use keswick_base::limits::TRANSIT_BATCH_ITEMS_MAX;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::text::base64;
use keswick_base::text::json_object::{self as object, Members, is_field};
use keswick_base::text::redaction::LOGIN_TOKEN_PREFIX;
use serde::Deserialize;
use serde::de::MapAccess;
use serde_json::Value;

pub use self::batch::{BatchItem, BatchResult, batch_response};
pub use self::digest::{DigestRequest, parse_digest_request, secret_text_response};
pub use self::import::{
    BackupRequest, COMPARE_BACKUP_QUERY, COMPARE_SIGNING_BACKUP_QUERY, HMAC_HASH_HEADER,
    HMAC_VERSION_HEADER, IMPORT_BACKUP_QUERY, TransitQuery, VaultOrigin, parse_mounts,
};
pub use self::settings::{RandomSettings, TokenSettings, TransitKeySettings, parse_settings};
pub use self::signing::{
    SigningRequest, VerifiedFields, parse_signature, parse_signing_request, parse_verified_fields,
    signature_response, signature_text,
};
use crate::request::InvalidBody;

/// Prefix of a Vault ciphertext. The key version follows.
const PREFIX: &str = "vault:v";

/// Buffer space for the envelope of a response, excluding the data and the request ID.
const ENVELOPE_BYTES: usize = 192;

/// Buffer space for the field names, the prefix and the version in a response with a ciphertext.
const CIPHERTEXT_FIELDS_BYTES: usize = 80;

/// Buffer space for the field name and the punctuation in a response with a plaintext.
const PLAINTEXT_FIELD_BYTES: usize = 16;

/// Buffer space for a login response, excluding the token and the metadata.
const LOGIN_RESPONSE_BYTES: usize = 640;

const PLAINTEXT_FAULT: &str = "failed to base64-decode plaintext";

/// Error messages for each way in which a text of the form `vault:v<version>:<base64>` can be
/// malformed. Ciphertexts, HMACs and signatures have this form, each with its own messages.
#[derive(Clone, Copy)]
struct VersionedFaults {
    no_prefix: &'static str,
    too_few_fields: &'static str,
    invalid_version: &'static str,
    invalid_base64: &'static str,
}

/// Error messages for a malformed ciphertext.
const CIPHERTEXT_FAULTS: VersionedFaults = VersionedFaults {
    no_prefix: "invalid ciphertext: no prefix",
    too_few_fields: "invalid ciphertext: wrong number of fields",
    invalid_version: "invalid ciphertext: version number could not be decoded",
    invalid_base64: "invalid ciphertext: could not decode base64",
};

/// Maximum number of items in a batch, and the error message for more.
#[derive(Clone, Copy)]
struct BatchLimit {
    items: usize,
    fault: &'static str,
}

const BATCH_LIMIT: BatchLimit = BatchLimit {
    items: TRANSIT_BATCH_ITEMS_MAX,
    fault: "batch_input has more than 10000 items",
};

/// Request body of a cryptographic operation. As in Vault, fields that a route doesn't know are
/// ignored.
#[derive(Default)]
pub struct TransitRequest {
    /// Data to encrypt, to hash or to sign; may be empty.
    pub plaintext: Option<SecretBytes>,
    /// Key version, and the ciphertext to decrypt or the HMAC or signature to verify.
    pub ciphertext: Option<(u32, Vec<u8>)>,
    /// Associated data, which is bound to the ciphertext.
    pub context: Vec<u8>,
    /// Alternative field for the associated data.
    pub associated_data: Vec<u8>,
    /// Length of a data key in bits, not yet validated.
    pub bits: Option<weak::Unsigned>,
    /// Key version to encrypt with, not yet validated.
    pub key_version: Option<weak::Unsigned>,
    /// Items of `batch_input`.
    pub batch: Option<Vec<BatchItem>>,
    /// HTTP status for a batch in which only some items fail, not yet validated.
    pub partial_failure_status: Option<weak::Unsigned>,
    /// Error message for the first invalid field, if any.
    pub fault: Option<&'static str>,
    has_too_many_items: bool,
}

/// Parses the request body of a cryptographic operation. An empty body counts as an empty object.
///
/// # Errors
///
/// [`InvalidBody`] if the body is not a JSON object, or has a field of the wrong type.
pub fn parse_crypto_request(body: &[u8]) -> Result<TransitRequest, InvalidBody> {
    parse_with_batch(body, |request| request)
}

/// Parses a request whose batch is in its `data`. Too many items end the parsing, and become the
/// fault of the request. An empty body counts as an empty object.
fn parse_with_batch<'de, T: Members<'de> + Default>(
    body: &'de [u8],
    data: fn(&T) -> &TransitRequest,
) -> Result<T, InvalidBody> {
    let mut request = T::default();
    let is_valid = body.is_empty() || object::parse_into(body, &mut request).is_ok();
    if !is_valid && !data(&request).has_too_many_items {
        return Err(InvalidBody);
    }

    data(&request).check_references(body)?;
    Ok(request)
}

impl TransitRequest {
    /// Reads the value of `batch_input`, whose objects `to_item` converts. Fails at the first
    /// object that exceeds `limit`.
    fn read_batch<'de, T: Members<'de> + Default, A: MapAccess<'de>>(
        &mut self,
        map: &mut A,
        limit: BatchLimit,
        mut to_item: impl FnMut(T) -> BatchItem,
    ) -> Result<(), A::Error> {
        let mut items = Vec::new();
        let result = object::each_object(map, |object| {
            items.push(to_item(object));
            items.len() <= limit.items
        });

        if items.len() > limit.items {
            self.has_too_many_items = true;
            self.fault = Some(limit.fault);
        }
        self.batch = result?.then_some(items);
        Ok(())
    }

    /// Rejects a batch whose response would be much larger than the request `body`.
    ///
    /// Each item of a batch can have a `reference`, a free text that the response repeats. The
    /// parser accepts raw control characters and invalid UTF-8 there, which need up to six times
    /// as many bytes in the response.
    fn check_references(&self, body: &[u8]) -> Result<(), InvalidBody> {
        let reference_bytes: usize = self
            .batch
            .iter()
            .flatten()
            .map(BatchItem::escaped_reference_bytes)
            .sum();
        if reference_bytes <= body.len() + ENVELOPE_BYTES {
            Ok(())
        } else {
            Err(InvalidBody)
        }
    }

    fn set_plaintext(&mut self, text: &[u8], fault: &'static str) {
        self.plaintext = Some(SecretBytes::new(self.decode_base64_field(text, fault)));
    }

    /// Parses and stores a ciphertext or an HMAC. If it is malformed, records one of `faults`.
    fn set_ciphertext(&mut self, text: &[u8], faults: VersionedFaults) {
        match parse_versioned(text, faults, |text| base64::decode(text).ok()) {
            Ok(ciphertext) => self.ciphertext = ciphertext,
            Err(fault) => {
                self.fault.get_or_insert(fault);
            }
        }
    }

    /// Decodes `text`. If it is not base64, records `fault` and returns no bytes.
    fn decode_base64_field(&mut self, text: &[u8], fault: &'static str) -> Vec<u8> {
        base64::decode(text).unwrap_or_else(|_| {
            self.fault.get_or_insert(fault);
            Vec::new()
        })
    }

    /// Reads a field that both a request and an item of a batch can have. Returns `false` for other
    /// fields.
    fn read_item_field<'de, A: MapAccess<'de>>(
        &mut self,
        name: &[u8],
        map: &mut A,
    ) -> Result<bool, A::Error> {
        if is_field(name, "ciphertext") {
            self.set_ciphertext(&object::raw_text(map)?, CIPHERTEXT_FAULTS);
        } else if is_field(name, "plaintext") {
            self.set_plaintext(&object::raw_text(map)?, PLAINTEXT_FAULT);
        } else if is_field(name, "context") {
            let text = object::raw_text(map)?;
            self.context = self.decode_base64_field(&text, "failed to base64-decode context");
        } else if is_field(name, "associated_data") {
            let text = object::raw_text(map)?;
            self.associated_data =
                self.decode_base64_field(&text, "failed to base64-decode associated_data");
        } else if is_field(name, "bits") {
            self.bits = map.next_value()?;
        } else if is_field(name, "key_version") {
            self.key_version = map.next_value()?;
        } else {
            return Ok(false);
        }

        Ok(true)
    }
}

impl<'de> Members<'de> for TransitRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "batch_input") {
            self.read_batch(map, BATCH_LIMIT, |item| item)?;
        } else if is_field(name, "partial_failure_response_code") {
            self.partial_failure_status = map.next_value()?;
        } else {
            return self.read_item_field(name, map);
        }
        Ok(true)
    }
}

/// Parses `vault:v<version>:<base64>` into the key version and the bytes. Returns `None` if `text`
/// is empty, and one of `faults` if it is malformed. `decode` decodes the base64.
fn parse_versioned(
    text: &[u8],
    faults: VersionedFaults,
    decode: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
) -> Result<Option<(u32, Vec<u8>)>, &'static str> {
    if text.is_empty() {
        return Ok(None);
    }

    let rest = text
        .strip_prefix(PREFIX.as_bytes())
        .ok_or(faults.no_prefix)?;
    let colon = rest
        .iter()
        .position(|byte| *byte == b':')
        .ok_or(faults.too_few_fields)?;
    let (number, colon_and_encoded) = rest.split_at(colon);
    let encoded = colon_and_encoded.get(1..).unwrap_or_default();

    let number = std::str::from_utf8(number)
        .ok()
        .and_then(|number| number.parse().ok())
        .ok_or(faults.invalid_version)?;

    let ciphertext = decode(encoded).ok_or(faults.invalid_base64)?;
    Ok(Some((number, ciphertext)))
}

/// Request body of an AppRole login.
#[derive(Deserialize)]
pub struct AppRoleLogin {
    /// Role ID of the client.
    #[serde(default)]
    pub role_id: String,
    #[serde(default)]
    secret_id: String,
}

impl AppRoleLogin {
    /// Moves the secret ID out of the request.
    pub fn take_secret(&mut self) -> SecretString {
        SecretString::new(std::mem::take(&mut self.secret_id))
    }
}

/// Request body of a login with a JWT. Missing fields are empty.
pub struct JwtLogin {
    /// Name of the role.
    pub role: String,
    /// The client's JWT.
    pub jwt: SecretString,
}

impl JwtLogin {
    /// Parses a request body.
    ///
    /// # Errors
    ///
    /// [`InvalidBody`] if the body is not a JSON object, or a field is not a string.
    pub fn parse(body: &[u8]) -> Result<Self, InvalidBody> {
        #[derive(Deserialize)]
        struct Fields {
            role: Option<String>,
            jwt: Option<String>,
        }

        let Fields { role, jwt } = serde_json::from_slice(body).map_err(|_| InvalidBody)?;
        Ok(Self {
            role: role.unwrap_or_default(),
            jwt: SecretString::new(jwt.unwrap_or_default()),
        })
    }
}

/// Encodes the envelope that Vault puts around every response. `request` is the request ID.
/// `write_data` writes the value of the field `data`, in at most `data_bytes` bytes.
fn encode_envelope(
    request: &impl Display,
    data_bytes: usize,
    write_data: impl FnOnce(&mut String),
) -> Vec<u8> {
    encode_envelope_with_warnings(request, data_bytes, write_data, "null")
}

/// Encodes a response envelope like [`encode_envelope`]. `warnings` is the JSON text of the field
/// of that name.
fn encode_envelope_with_warnings(
    request: &impl Display,
    data_bytes: usize,
    write_data: impl FnOnce(&mut String),
    warnings: &str,
) -> Vec<u8> {
    let mut text = String::with_capacity(ENVELOPE_BYTES + data_bytes);

    // Writing to a String cannot fail.
    let _ = write!(text, r#"{{"request_id":"{request}","lease_id":"","#);
    text.push_str(r#""renewable":false,"lease_duration":0,"data":"#);
    write_data(&mut text);
    text.push_str(r#","wrap_info":null,"warnings":"#);
    text.push_str(warnings);
    text.push_str(r#","auth":null}"#);

    text.push('\n');
    text.into_bytes()
}

/// Returns the length of `bytes` in base64.
fn encoded_length(bytes: &[u8]) -> usize {
    bytes.len().div_ceil(3) * 4
}

/// Encodes a response with a ciphertext and its key version. Data key responses can also include
/// the plaintext. `request` is the request ID.
pub fn ciphertext_response(
    request: &impl Display,
    version: u32,
    ciphertext: &[u8],
    plaintext: Option<&[u8]>,
) -> Vec<u8> {
    let data_bytes = encoded_length(ciphertext)
        + encoded_length(plaintext.unwrap_or_default())
        + CIPHERTEXT_FIELDS_BYTES;
    encode_envelope(request, data_bytes, |text| {
        let _ = write!(text, r#"{{"ciphertext":"{PREFIX}{version}:"#);
        base64::encode_into(ciphertext, text);
        let _ = write!(text, r#"","key_version":{version}"#);
        if let Some(plaintext) = plaintext {
            text.push_str(r#","plaintext":""#);
            base64::encode_into(plaintext, text);
            text.push('"');
        }
        text.push('}');
    })
}

/// Encodes a response with a plaintext. `request` is the request ID.
pub fn plaintext_response(request: &impl Display, plaintext: &[u8]) -> Vec<u8> {
    let data_bytes = encoded_length(plaintext) + PLAINTEXT_FIELD_BYTES;
    encode_envelope(request, data_bytes, |text| {
        text.push_str(r#"{"plaintext":""#);
        base64::encode_into(plaintext, text);
        text.push_str(r#""}"#);
    })
}

/// Encodes a response with arbitrary `data` and `warnings`. `request` is the request ID.
pub fn data_response(request: &impl Display, data: &Value, warnings: &[String]) -> Vec<u8> {
    let data = data.to_string();
    let warnings = match warnings {
        [] => "null".to_owned(),
        warnings => Value::from(warnings).to_string(),
    };
    encode_envelope_with_warnings(request, data.len(), |text| text.push_str(&data), &warnings)
}

/// Encodes a response whose `data` has the secret `token` as its `id`, followed by the fields of
/// the non-empty object `others`. `request` is the request ID.
pub fn token_lookup_response(request: &impl Display, token: &str, others: &Value) -> Vec<u8> {
    let others = others.to_string();
    let fields_and_closing_brace = others.trim_start_matches('{');
    encode_envelope(request, token.len() + others.len() + 16, |text| {
        // The token needs no escaping: a token with special characters would have been rejected.
        let _ = write!(text, r#"{{"id":"{token}",{fields_and_closing_brace}"#);
    })
}

/// Returns whether `token` is reported as renewable, which is the case for tokens from a login.
///
/// This server never extends a token. But the client library Spring Vault replaces an expiring
/// token only if it is reported as renewable. It does so by logging in again, which is of no use to
/// a client whose token did not come from a login.
pub fn is_renewable(token: &str) -> bool {
    token.starts_with(LOGIN_TOKEN_PREFIX)
}

/// Encodes a login response. `metadata` is an object of strings that describe the client, and
/// `seconds` is the token's lifetime.
pub fn login_response(
    request: &impl Display,
    token: &str,
    metadata: &Value,
    seconds: u64,
) -> Vec<u8> {
    let metadata = metadata.to_string();
    let mut text = String::with_capacity(LOGIN_RESPONSE_BYTES + token.len() + metadata.len());

    let _ = write!(text, r#"{{"request_id":"{request}","lease_id":"","#);
    text.push_str(r#""renewable":false,"lease_duration":0,"data":null,"wrap_info":null,"#);
    text.push_str(r#""warnings":null,"auth":{"client_token":"#);

    // The token needs no escaping: a token with special characters would have been rejected.
    let _ = write!(text, r#""{token}","accessor":"","policies":["default"],"#);
    text.push_str(r#""token_policies":["default"],"#);
    let _ = write!(text, r#""metadata":{metadata},"#);

    let renewable = is_renewable(token);
    let _ = write!(
        text,
        r#""lease_duration":{seconds},"renewable":{renewable},"#
    );
    text.push_str(r#""entity_id":"","token_type":"batch","orphan":true,"#);
    text.push_str(r#""mfa_requirement":null,"num_uses":0}}"#);

    text.push('\n');
    text.into_bytes()
}

/// Encodes an error response. An empty `text` gives an empty list of errors.
pub fn error_response(text: &str) -> Vec<u8> {
    let errors: &[&str] = match text {
        "" => &[],
        text => &[text],
    };

    let mut body = serde_json::json!({ "errors": errors }).to_string();
    body.push('\n');
    body.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ciphertexts_have_three_parts() {
        let parse_ciphertext = |text: &[u8]| {
            parse_versioned(text, CIPHERTEXT_FAULTS, |text| base64::decode(text).ok())
        };
        assert_eq!(parse_ciphertext(b""), Ok(None));
        assert_eq!(
            parse_ciphertext(b"vault:v12:aGk="),
            Ok(Some((12, b"hi".to_vec())))
        );
        for (text, error) in [
            ("abc", "no prefix"),
            ("vault:v1", "wrong number of fields"),
            ("vault:vx:aGk=", "version number could not be decoded"),
            ("vault:v1:%%%", "could not decode base64"),
            ("vault:v1:aGk=:x", "could not decode base64"),
        ] {
            let result = parse_ciphertext(text.as_bytes());
            assert_eq!(
                result.map_err(str::to_owned),
                Err(format!("invalid ciphertext: {error}"))
            );
        }
    }

    #[test]
    fn the_first_invalid_field_is_reported() {
        let fault = |body: &str| {
            parse_crypto_request(body.as_bytes())
                .expect("an object")
                .fault
        };
        assert_eq!(fault(""), None);
        assert_eq!(fault(r#"{"plaintext":null,"type":"x"}"#), None);
        assert_eq!(
            fault(r#"{"context":"%","plaintext":"%"}"#),
            Some("failed to base64-decode context")
        );
        assert!(parse_crypto_request(b"[]").is_err());
        assert!(parse_crypto_request(br#"{"plaintext":5}"#).is_err());
    }

    #[test]
    fn responses_are_json_and_fit_into_their_buffer() {
        let id = "0123456789abcdef";
        let plaintext = [0xa5; 64];
        let ciphertext = [7; 300];
        let token = "kes:v1:x";
        let metadata = serde_json::json!({"identity": "f".repeat(64)});

        // Each row has a response, and the size with which its buffer was allocated.
        for (body, allocated_bytes) in [
            (
                ciphertext_response(&id, u32::MAX, &ciphertext, Some(&plaintext[..])),
                ENVELOPE_BYTES
                    + CIPHERTEXT_FIELDS_BYTES
                    + encoded_length(&ciphertext)
                    + encoded_length(&plaintext),
            ),
            (
                ciphertext_response(&id, 1, b"", None),
                ENVELOPE_BYTES + CIPHERTEXT_FIELDS_BYTES,
            ),
            (
                plaintext_response(&id, &plaintext),
                ENVELOPE_BYTES + PLAINTEXT_FIELD_BYTES + encoded_length(&plaintext),
            ),
            (
                login_response(&id, token, &metadata, u64::MAX),
                LOGIN_RESPONSE_BYTES + token.len() + metadata.to_string().len(),
            ),
        ] {
            // A reallocation would have left a copy of the plaintext behind.
            assert_eq!(
                body.capacity(),
                allocated_bytes,
                "the buffer was reallocated"
            );
            let response: Value = serde_json::from_slice(&body).expect("JSON");
            assert_eq!(response["request_id"], id);
        }

        let body = ciphertext_response(&7, 3, b"hi", Some(&b"ab"[..]));
        let response: Value = serde_json::from_slice(&body).expect("JSON");
        let data = serde_json::json!({
            "ciphertext": "vault:v3:aGk=",
            "key_version": 3,
            "plaintext": "YWI=",
        });
        assert_eq!(response["data"], data);

        assert_eq!(error_response(""), b"{\"errors\":[]}\n");
        assert_eq!(error_response("a\"b"), b"{\"errors\":[\"a\\\"b\"]}\n");
    }
}
