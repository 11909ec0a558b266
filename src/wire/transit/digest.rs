//! Request and response bodies of `hmac`, `verify` and `hash` in the Vault transit API.
//!
//! These requests reuse [`TransitRequest`], the type for encryption and decryption. As there, an
//! invalid value doesn't stop the parser: its error message is recorded as the request's `fault`.

use std::fmt::{Display, Write as _};

use keswick_base::text::json_object::{self as object, Members, is_field};
use serde::de::MapAccess;

use super::{
    BATCH_LIMIT, BatchItem, TransitRequest, VersionedFaults, encode_envelope, parse_with_batch,
};
use crate::request::InvalidBody;

/// Error messages for a malformed HMAC.
const HMAC_FAULTS: VersionedFaults = VersionedFaults {
    no_prefix: "invalid HMAC to verify: no prefix",
    too_few_fields: "invalid HMAC: wrong number of fields",
    invalid_version: "invalid HMAC: version number could not be decoded",
    invalid_base64: "unable to decode verification HMAC as base64",
};

/// Fields that would change the result, and that this server can't honour, with their error
/// messages.
const UNSUPPORTED_FIELDS: [(&str, &str); 3] = [
    ("signature", "provide one of 'signature' or 'hmac'"),
    (
        "context",
        "context is not supported here; add it to the input",
    ),
    (
        "associated_data",
        "associated_data is not supported here; add it to the input",
    ),
];

/// Request body of `hmac`, `verify` and `hash`.
#[derive(Default)]
pub struct DigestRequest {
    /// The fields that all transit requests share. `data.plaintext` holds the field `input`, and
    /// `data.ciphertext` holds the field `hmac`.
    pub data: TransitRequest,
    /// Name of the hash function, if the client has chosen one.
    pub algorithm: Option<String>,
    /// Encoding of a hash, if the client has chosen one.
    pub format: Option<String>,
}

/// Parses the request body of `hmac`, `verify` or `hash`. An empty body counts as an empty object.
///
/// # Errors
///
/// [`InvalidBody`] if the body is not a JSON object, or has a field of the wrong type.
pub fn parse_digest_request(body: &[u8]) -> Result<DigestRequest, InvalidBody> {
    parse_with_batch(body, |request: &DigestRequest| &request.data)
}

impl DigestRequest {
    /// Sets the hash function, which two fields can name. If they disagree, keeps the first value
    /// and records a fault.
    fn set_algorithm(&mut self, algorithm: String) {
        let Some(first) = &self.algorithm else {
            self.algorithm = Some(algorithm);
            return;
        };
        if *first != algorithm {
            self.data
                .fault
                .get_or_insert("algorithm and hash_algorithm differ");
        }
    }
}

impl<'de> Members<'de> for DigestRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "batch_input") {
            self.data
                .read_batch(map, BATCH_LIMIT, |DigestItem(item)| item)?;
        } else if is_field(name, "algorithm") || is_field(name, "hash_algorithm") {
            if let Some(algorithm) = read_short_text(map)? {
                self.set_algorithm(algorithm);
            }
        } else if is_field(name, "format") {
            self.format = read_short_text(map)?;
        } else {
            return read_item_field(&mut self.data, name, map);
        }
        Ok(true)
    }
}

/// One item of `batch_input`.
#[derive(Default)]
struct DigestItem(BatchItem);

impl<'de> Members<'de> for DigestItem {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "reference") {
            self.0.read(name, map)
        } else {
            read_item_field(&mut self.0.request, name, map)
        }
    }
}

/// Reads a field that both a request and an item of a batch can have. Returns `false` for other
/// fields.
fn read_item_field<'de, A: MapAccess<'de>>(
    item: &mut TransitRequest,
    name: &[u8],
    map: &mut A,
) -> Result<bool, A::Error> {
    if is_field(name, "input") {
        item.set_plaintext(&object::raw_text(map)?, "unable to decode input as base64");
    } else if is_field(name, "hmac") {
        item.set_ciphertext(&object::raw_text(map)?, HMAC_FAULTS);
    } else if is_field(name, "key_version") {
        item.key_version = map.next_value()?;
    } else if let Some((_, fault)) = UNSUPPORTED_FIELDS
        .iter()
        .find(|(field, _)| is_field(name, field))
    {
        if !object::raw_text(map)?.is_empty() {
            item.fault.get_or_insert(fault);
        }
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// Reads the name of an algorithm or format, and shortens it, because an error message repeats it.
/// `None` stands for `null`.
pub(super) fn read_short_text<'de, A: MapAccess<'de>>(
    map: &mut A,
) -> Result<Option<String>, A::Error> {
    const BYTES_MAX: usize = 64;
    let Some(text) = object::nullable_text(map)? else {
        return Ok(None);
    };
    let shortened = text.get(..BYTES_MAX).unwrap_or(&text);
    Ok(Some(String::from_utf8_lossy(shortened).into_owned()))
}

/// Encodes a response with one `field`, whose `value` is secret and needs no escaping. `request` is
/// the request ID.
pub fn secret_text_response(request: &impl Display, field: &str, value: &str) -> Vec<u8> {
    encode_envelope(request, field.len() + value.len() + 16, |text| {
        // Writing to a String cannot fail.
        let _ = write!(text, r#"{{"{field}":"{value}"}}"#);
    })
}
