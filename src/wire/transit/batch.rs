//! Items and results of Vault transit requests with `batch_input`.

use std::borrow::Cow;
use std::fmt::{Display, Write as _};

use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::text::base64;
use keswick_base::text::json_object::{self as object, Members, is_field};
use serde::de::MapAccess;
use serde_json::Value;

use super::{PLAINTEXT_FAULT, PREFIX, TransitRequest, encode_envelope, encoded_length};

/// Buffer space for the field names and the key version of one result.
const RESULT_BYTES: usize = 96;

/// One item of `batch_input`.
#[derive(Default)]
pub struct BatchItem {
    /// The fields that a request for a single item has too.
    pub request: TransitRequest,
    /// Text that the result repeats, so that the client can match the result with the item.
    pub reference: String,
}

impl BatchItem {
    /// Returns the length of the reference after JSON escaping, as it appears in a response.
    ///
    /// The parser uses it to reject references that would be much longer in the response than in
    /// the request. Only raw control characters and invalid UTF-8 grow in that way, and neither is
    /// valid JSON.
    pub(super) fn escaped_reference_bytes(&self) -> usize {
        self.reference
            .bytes()
            .map(|byte| match byte {
                // A short escape, such as `\n`.
                b'"' | b'\\' | b'\x08' | b'\x0c' | b'\n' | b'\r' | b'\t' => 2,
                // Any other control character becomes `\u00XX`.
                ..b' ' => 6,
                _ => 1,
            })
            .sum()
    }
}

impl<'de> Members<'de> for BatchItem {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "reference") {
            self.reference = object::text(map)?;
            return Ok(true);
        }

        if is_field(name, "plaintext") {
            // As in Vault, `null` is an empty plaintext in a request for a single item, but not in
            // a batch.
            self.request.plaintext = None;
            if let Some(text) = object::nullable_text(map)? {
                self.request.set_plaintext(&text, PLAINTEXT_FAULT);
            }
            return Ok(true);
        }

        self.request.read_item_field(name, map)
    }
}

/// The result of one item of a batch.
pub enum BatchResult {
    /// A key version and a ciphertext of that version.
    Ciphertext(u32, Vec<u8>),
    /// A decrypted plaintext.
    Plaintext(SecretBytes),
    /// An HMAC with its prefix.
    Hmac(SecretString),
    /// A key version, and a signature of that version with its prefix.
    Signature(u32, String),
    /// Whether an HMAC or a signature is correct.
    Valid(bool),
    /// The error message for an invalid item.
    Error(String),
    /// The error message for an item that can't be decrypted. As in Vault, the result also has an
    /// empty plaintext.
    DecryptionError(String),
    /// The error message for an item that can't be verified. The result is also marked as invalid.
    VerificationError(String),
}

impl BatchResult {
    /// Returns the length of the result's data or message in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Ciphertext(_, ciphertext) => ciphertext.len(),
            Self::Plaintext(plaintext) => plaintext.expose().len(),
            Self::Hmac(text) => text.expose().len(),
            Self::Valid(_) => 0,
            Self::Signature(_, text)
            | Self::Error(text)
            | Self::DecryptionError(text)
            | Self::VerificationError(text) => text.len(),
        }
    }

    /// Returns the length of the result's data or message after its encoding for a response.
    fn encoded_bytes(&self) -> usize {
        match self {
            Self::Ciphertext(_, ciphertext) => encoded_length(ciphertext),
            Self::Plaintext(plaintext) => encoded_length(plaintext.expose()),
            Self::Hmac(_) | Self::Signature(..) | Self::Valid(_) => self.bytes(),
            Self::Error(error) | Self::DecryptionError(error) | Self::VerificationError(error) => {
                quote(error).len()
            }
        }
    }

    /// Appends the JSON fields of the result to `text`, without braces.
    fn write_fields(&self, text: &mut String) {
        // Writing to a String cannot fail.
        match self {
            Self::Ciphertext(version, ciphertext) => {
                let _ = write!(
                    text,
                    r#""key_version":{version},"ciphertext":"{PREFIX}{version}:"#
                );
                base64::encode_into(ciphertext, text);
                text.push('"');
            }
            Self::Plaintext(plaintext) => {
                text.push_str(r#""plaintext":""#);
                base64::encode_into(plaintext.expose(), text);
                text.push('"');
            }
            Self::Hmac(hmac) => {
                let _ = write!(text, r#""hmac":"{}""#, hmac.expose());
            }
            Self::Signature(version, signature) => {
                let _ = write!(text, r#""key_version":{version},"signature":"{signature}""#);
            }
            Self::Valid(is_valid) => {
                let _ = write!(text, r#""valid":{is_valid}"#);
            }
            Self::Error(error) => {
                let _ = write!(text, r#""error":{}"#, quote(error));
            }
            Self::VerificationError(error) => {
                let _ = write!(text, r#""valid":false,"error":{}"#, quote(error));
            }
            Self::DecryptionError(error) => {
                let _ = write!(text, r#""plaintext":"","error":{}"#, quote(error));
            }
        }
    }
}

/// Encodes `text` as a JSON string. An empty text, which most references are, needs no allocation.
fn quote(text: &str) -> Cow<'static, str> {
    match text {
        "" => Cow::Borrowed(r#""""#),
        text => Cow::Owned(Value::from(text).to_string()),
    }
}

/// Encodes a response with one result and its reference for each item. `request` is the request ID.
pub fn batch_response(request: &impl Display, results: &[(BatchResult, String)]) -> Vec<u8> {
    let result_sizes = results
        .iter()
        .map(|(result, reference)| RESULT_BYTES + result.encoded_bytes() + quote(reference).len());
    let data_bytes = RESULT_BYTES + result_sizes.sum::<usize>();

    encode_envelope(request, data_bytes, |text| {
        text.push_str(r#"{"batch_results":["#);
        for (index, (result, reference)) in results.iter().enumerate() {
            text.push_str(if index == 0 { "{" } else { ",{" });
            result.write_fields(text);
            text.extend([r#","reference":"#, &quote(reference), "}"]);
        }
        text.push_str("]}");
    })
}

#[cfg(test)]
mod tests {
    use keswick_base::limits::TRANSIT_BATCH_ITEMS_MAX;
    use serde_json::json;

    use super::*;
    use crate::transit::{parse_crypto_request, parse_digest_request, parse_signing_request};

    #[test]
    fn parsing_stops_at_the_first_item_above_the_limit() {
        let message = |limit| format!("batch_input has more than {limit} items");
        // The text ends in the middle of the array, which a parser must not get to see.
        let body = |items| format!(r#"{{"batch_input":[{}"#, "{},".repeat(items));
        let too_long = body(TRANSIT_BATCH_ITEMS_MAX + 1);

        let request = parse_crypto_request(too_long.as_bytes()).expect("a request");
        assert_eq!(request.fault, Some(&*message(TRANSIT_BATCH_ITEMS_MAX)));
        let request = parse_digest_request(too_long.as_bytes()).expect("a request");
        assert_eq!(request.data.fault, Some(&*message(TRANSIT_BATCH_ITEMS_MAX)));
        let request = parse_signing_request(body(1001).as_bytes()).expect("a request");
        assert_eq!(request.data.fault, Some(&*message(1000)));

        assert!(parse_crypto_request(body(TRANSIT_BATCH_ITEMS_MAX).as_bytes()).is_err());
    }

    #[test]
    fn the_largest_batch_is_accepted_and_batches_do_not_nest() {
        let item = json!({ "batch_input": [{}], "reference": "r" });
        let body = json!({ "batch_input": vec![item; TRANSIT_BATCH_ITEMS_MAX] }).to_string();
        let items = parse_crypto_request(body.as_bytes())
            .expect("a request")
            .batch
            .expect("a batch");
        assert_eq!(items.len(), TRANSIT_BATCH_ITEMS_MAX);
        assert!(items[0].request.batch.is_none());
        assert_eq!(items[0].reference, "r");
    }

    #[test]
    fn references_and_errors_stay_text() {
        let results = [
            (
                BatchResult::Ciphertext(u32::MAX, b"hi".to_vec()),
                "\"\n".repeat(500),
            ),
            (
                BatchResult::Plaintext(SecretBytes::new(b"ab".to_vec())),
                String::new(),
            ),
            (BatchResult::Error("a\"b".to_owned()), "c".to_owned()),
        ];
        let response: Value = serde_json::from_slice(&batch_response(&7, &results)).expect("JSON");
        let expected = json!([
            {
                "key_version": u32::MAX,
                "ciphertext": "vault:v4294967295:aGk=",
                "reference": results[0].1,
            },
            { "plaintext": "YWI=", "reference": "" },
            { "error": "a\"b", "reference": "c" },
        ]);
        assert_eq!(response["data"]["batch_results"], expected);
    }

    #[test]
    fn references_cannot_make_a_response_much_larger_than_its_request() {
        // Escaped control characters keep their length. Raw ones grow, which is only accepted for
        // a few of them.
        for (text, count, is_accepted) in [
            ("\\u0001\\n", 1000, true),
            ("\x01", 10, true),
            ("\x01", 1000, false),
        ] {
            let body = format!(
                r#"{{"batch_input":[{{"reference":"{}"}}]}}"#,
                text.repeat(count)
            );
            assert_eq!(
                parse_crypto_request(body.as_bytes()).is_ok(),
                is_accepted,
                "{text:?} {count}"
            );
        }
    }
}
