//! Request and response bodies of `sign` and of `verify` with a signature in the Vault transit API.
//!
//! These requests reuse [`TransitRequest`], the type for encryption and decryption. As there, an
//! invalid value doesn't stop the parser: its error message is recorded as the request's `fault`.
//!
//! The route `verify` checks either a signature or an HMAC. [`parse_verified_fields`] takes a first
//! look at the body, so that the server can choose between this parser and the one for HMACs.

use std::fmt::{Display, Write as _};

use keswick_base::limits::TRANSIT_BATCH_ITEMS_MAX;
use keswick_base::text::base64;
use keswick_base::text::json_object::{self as object, Members, is_field};
use serde::de::MapAccess;
use serde_json::Value;
use serde_json::value::RawValue;

use super::digest::read_short_text;
use super::{
    BatchItem, BatchLimit, PREFIX, TransitRequest, VersionedFaults, encode_envelope,
    parse_versioned, parse_with_batch, weak,
};
use crate::request::InvalidBody;
use crate::signing::SignatureRequest;

/// With RSA-4096, the items of the largest batch take several seconds.
const BATCH_LIMIT: BatchLimit = BatchLimit {
    items: 1000,
    fault: "batch_input has more than 1000 items",
};

/// Error messages for a malformed signature.
const SIGNATURE_FAULTS: VersionedFaults = VersionedFaults {
    no_prefix: "invalid signature: no prefix",
    too_few_fields: "invalid signature: wrong number of fields",
    invalid_version: "invalid signature: version number could not be decoded",
    invalid_base64: "invalid base64 signature value",
};

/// Request body of `sign` and `verify`.
#[derive(Default)]
pub struct SigningRequest {
    /// The fields that all transit requests share. `data.plaintext` holds the field `input`, and
    /// `data.ciphertext` holds the field `signature`.
    pub data: TransitRequest,
    /// The options that the client has chosen, in the form of the KES API.
    pub options: SignatureRequest,
    /// The field `algorithm`, which is the former name of `hash_algorithm`.
    pub algorithm: Option<String>,
    /// Whether the request or one of its items also has an `hmac`.
    pub has_hmac: bool,
}

/// Parses the request body of `sign` or `verify`. An empty body counts as an empty object.
///
/// # Errors
///
/// [`InvalidBody`] if the body is not a JSON object, or has a field of the wrong type.
pub fn parse_signing_request(body: &[u8]) -> Result<SigningRequest, InvalidBody> {
    parse_with_batch(body, |request: &SigningRequest| &request.data)
}

impl<'de> Members<'de> for SigningRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "batch_input") {
            self.data
                .read_batch(map, BATCH_LIMIT, |item: SigningItem| {
                    self.has_hmac |= item.has_hmac;
                    item.item
                })?;
        } else if is_field(name, "hash_algorithm") {
            self.options.hash_algorithm = read_option(map)?;
        } else if is_field(name, "algorithm") {
            self.algorithm = read_option(map)?;
        } else if is_field(name, "signature_algorithm") {
            self.options.signature_algorithm = read_option(map)?;
        } else if is_field(name, "marshaling_algorithm") {
            self.options.marshaling_algorithm = read_option(map)?;
        } else if is_field(name, "salt_length") {
            self.options.salt_length = read_scalar_text(map)?;
        } else if is_field(name, "prehashed") {
            let text = read_scalar_text(map)?.unwrap_or_default();
            match weak::boolean(&Value::String(text)) {
                Some(is_prehashed) => self.options.prehashed = is_prehashed,
                None => self.data.fault = Some("prehashed must be true or false"),
            }
        } else if is_field(name, "signature_context") {
            if read_option(map)?.is_some() {
                self.data.fault = Some("signature_context is not supported");
            }
        } else {
            return read_item_field(&mut self.data, &mut self.has_hmac, name, map);
        }

        Ok(true)
    }
}

/// Reads the value of an option, such as the name of an algorithm. `None` stands for `null` and the
/// empty string.
fn read_option<'de, A: MapAccess<'de>>(map: &mut A) -> Result<Option<String>, A::Error> {
    Ok(read_short_text(map)?.filter(|text| !text.is_empty()))
}

/// Reads a number, a boolean or a string as text, so that `32` and `"32"` are the same. Keeps at
/// most 64 characters. `None` stands for `null` and the empty string.
fn read_scalar_text<'de, A: MapAccess<'de>>(map: &mut A) -> Result<Option<String>, A::Error> {
    Ok(match map.next_value::<&RawValue>()?.get() {
        "null" | "\"\"" => None,
        json => Some(json.trim_matches('"').chars().take(64).collect()),
    })
}

/// One item of `batch_input`.
#[derive(Default)]
struct SigningItem {
    item: BatchItem,
    has_hmac: bool,
}

impl<'de> Members<'de> for SigningItem {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "reference") {
            self.item.read(name, map)
        } else {
            read_item_field(&mut self.item.request, &mut self.has_hmac, name, map)
        }
    }
}

/// Reads a field that both a request and an item of a batch can have. Returns `false` for other
/// fields.
fn read_item_field<'de, A: MapAccess<'de>>(
    item: &mut TransitRequest,
    has_hmac: &mut bool,
    name: &[u8],
    map: &mut A,
) -> Result<bool, A::Error> {
    if is_field(name, "input") {
        item.set_plaintext(&object::raw_text(map)?, "unable to decode input as base64");
    } else if is_field(name, "signature") {
        match parse_signature(&object::raw_text(map)?) {
            Ok(signature) => item.ciphertext = signature,
            Err(fault) => {
                item.fault.get_or_insert(fault);
            }
        }
    } else if is_field(name, "hmac") {
        *has_hmac |= !object::raw_text(map)?.is_empty();
    } else if is_field(name, "key_version") {
        item.key_version = map.next_value()?;
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// Reverses [`signature_text`], in either of its encodings. Returns `None` if `text` is empty.
///
/// # Errors
///
/// Vault's message for a malformed signature.
pub fn parse_signature(text: &[u8]) -> Result<Option<(u32, Vec<u8>)>, &'static str> {
    parse_versioned(text, SIGNATURE_FAULTS, |text| {
        base64::decode(text)
            .ok()
            .or_else(|| base64::decode_url(text))
    })
}

/// Formats a signature as `vault:v<version>:<base64>`. `is_jws` selects the base64 variant of a
/// JWT, with the URL alphabet and without padding.
pub fn signature_text(version: u32, signature: &[u8], is_jws: bool) -> String {
    let encode = if is_jws {
        base64::encode_url
    } else {
        base64::encode
    };
    format!("{PREFIX}{version}:{}", encode(signature))
}

/// Encodes a response with the result of [`signature_text`]. `request` is the request ID.
pub fn signature_response(request: &impl Display, version: u32, signature: &str) -> Vec<u8> {
    encode_envelope(request, signature.len() + 48, |text| {
        // Writing to a String cannot fail.
        let _ = write!(
            text,
            r#"{{"key_version":{version},"signature":"{signature}"}}"#
        );
    })
}

/// What a request to `verify`, or any of its items, asks to verify.
#[derive(Clone, Copy, Default)]
pub struct VerifiedFields {
    /// Whether there is a `signature`.
    pub has_signature: bool,
    /// Whether there is an `hmac`.
    pub has_hmac: bool,
}

/// Finds out what `body` asks to verify, without decoding it. Of an invalid body, only the part
/// before the error counts.
pub fn parse_verified_fields(body: &[u8]) -> VerifiedFields {
    let mut fields = VerifiedFields::default();
    // Ignore the error: the route that these fields select reports it.
    let _ = object::parse_into(body, &mut fields);
    fields
}

impl<'de> Members<'de> for VerifiedFields {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "batch_input") {
            let mut count = 0;
            object::each_object(map, |item: Self| {
                self.has_signature |= item.has_signature;
                self.has_hmac |= item.has_hmac;
                count += 1;
                count <= TRANSIT_BATCH_ITEMS_MAX
            })?;
        } else if is_field(name, "signature") {
            self.has_signature |= !object::raw_text(map)?.is_empty();
        } else if is_field(name, "hmac") {
            self.has_hmac |= !object::raw_text(map)?.is_empty();
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}
