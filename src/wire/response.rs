//! Response bodies of the cryptographic routes: encoders for the server and parsers for the client.
//!
//! Hot path: each encoder fills one buffer of exactly the right size, so that no reallocation
//! leaves a copy of a plaintext behind. The caller is responsible for wiping the buffer.

use keswick_base::secret::SecretBytes;
use keswick_base::text::base64;
use keswick_base::text::json_object::{self as object, Members, is_field};
use serde::de::MapAccess;

/// Encodes the response body of `/v1/key/generate/`.
pub fn data_key(plaintext: &[u8], ciphertext: &[u8]) -> Vec<u8> {
    encode_base64_fields(&[("plaintext", plaintext), ("ciphertext", ciphertext)], 0)
}

/// Encodes the response body of `/v1/key/encrypt/`.
pub fn ciphertext(ciphertext: &[u8]) -> Vec<u8> {
    encode_base64_fields(&[("ciphertext", ciphertext)], 0)
}

/// Encodes the response body of `/v1/key/decrypt/`.
pub fn plaintext(plaintext: &[u8]) -> Vec<u8> {
    encode_base64_fields(&[("plaintext", plaintext)], 0)
}

/// Encodes the response body of `/v1/key/hmac/`.
pub fn hmac(hmac: &[u8]) -> Vec<u8> {
    encode_base64_fields(&[("hmac", hmac)], 0)
}

/// Encodes an object of base64 fields, followed by a line break. Reserves `spare` extra bytes of
/// capacity.
pub(crate) fn encode_base64_fields(members: &[(&str, &[u8])], spare: usize) -> Vec<u8> {
    // Each field has 6 bytes of punctuation. The closing brace and the line break add 2.
    let field_bytes: usize = members
        .iter()
        .map(|(name, bytes)| name.len() + bytes.len().div_ceil(3) * 4 + 6)
        .sum();
    let mut text = String::with_capacity(field_bytes + 2 + spare);

    let mut separator = "{\"";
    for (name, bytes) in members {
        text.push_str(separator);
        text.push_str(name);
        text.push_str("\":\"");
        base64::encode_into(bytes, &mut text);
        text.push('"');
        separator = ",\"";
    }

    text.push_str("}\n");
    text.into_bytes()
}

/// A generated data key, in plaintext and encrypted.
#[derive(Default)]
pub struct DataKey {
    /// The plaintext key, which must never be stored.
    pub plaintext: SecretBytes,
    /// The key as encrypted by the server, which the client stores.
    pub ciphertext: Vec<u8>,
}

/// Parses the response body of `/v1/key/generate/`.
///
/// # Errors
///
/// If `body` does not begin with a JSON object, or a field is not base64.
pub fn parse_data_key(body: &[u8]) -> Result<DataKey, serde_json::Error> {
    object::parse(body)
}

/// Parses the response body of `/v1/key/encrypt/`.
///
/// # Errors
///
/// If `body` does not begin with a JSON object, or a field is not base64.
pub fn parse_ciphertext(body: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
    parse_data_key(body).map(|response| response.ciphertext)
}

/// Parses the response body of `/v1/key/decrypt/`.
///
/// # Errors
///
/// If `body` does not begin with a JSON object, or a field is not base64.
pub fn parse_plaintext(body: &[u8]) -> Result<SecretBytes, serde_json::Error> {
    parse_data_key(body).map(|response| response.plaintext)
}

/// Parses the response body of `/v1/key/hmac/`.
///
/// # Errors
///
/// If `body` does not begin with a JSON object, or a field is not base64.
pub fn parse_hmac(body: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
    object::parse::<HmacResponse>(body).map(|response| response.hmac)
}

#[derive(Default)]
struct HmacResponse {
    hmac: Vec<u8>,
}

impl<'de> Members<'de> for DataKey {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "plaintext") {
            self.plaintext = object::secret(map)?;
        } else if is_field(name, "ciphertext") {
            self.ciphertext = object::bytes(map)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

impl<'de> Members<'de> for HmacResponse {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        let is_known = is_field(name, "hmac");
        if is_known {
            self.hmac = object::bytes(map)?;
        }
        Ok(is_known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that `body` was allocated with the exact size, and returns it as text.
    fn assert_exact_capacity(body: Vec<u8>) -> String {
        let spare = body.capacity() - body.len();
        assert!(spare <= 1, "{spare} bytes of room left over");
        String::from_utf8(body).expect("ASCII")
    }

    #[test]
    fn responses_are_compact_and_end_in_a_line_break() {
        assert_eq!(
            assert_exact_capacity(data_key(b"hi", b"\xff\xff\xfe")),
            "{\"plaintext\":\"aGk=\",\"ciphertext\":\"///+\"}\n"
        );
        assert_eq!(
            assert_exact_capacity(ciphertext(b"a")),
            "{\"ciphertext\":\"YQ==\"}\n"
        );
        assert_eq!(
            assert_exact_capacity(plaintext(b"")),
            "{\"plaintext\":\"\"}\n"
        );
        assert_eq!(
            assert_exact_capacity(hmac(&[0; 3])),
            "{\"hmac\":\"AAAA\"}\n"
        );
    }

    #[test]
    fn the_client_reads_what_the_server_writes() {
        let parsed = parse_data_key(&data_key(b"secret", b"sealed")).expect("a response");
        assert_eq!(parsed.plaintext.expose(), b"secret");
        assert_eq!(parsed.ciphertext, b"sealed");
        assert_eq!(
            parse_ciphertext(&ciphertext(b"x")).expect("a response"),
            b"x"
        );
        assert_eq!(
            parse_plaintext(&plaintext(b""))
                .expect("a response")
                .expose(),
            b""
        );
        assert_eq!(parse_hmac(&hmac(&[7; 32])).expect("a response"), [7; 32]);
    }

    #[test]
    fn the_client_ignores_unknown_members() {
        let body = br#"{"version":"v1","Plaintext":"aGk=","ciphertext":null,"x":[{}]}"#;
        let parsed = parse_data_key(body).expect("a response");
        assert_eq!(parsed.plaintext.expose(), b"hi");
        assert_eq!(parsed.ciphertext, b"");
        assert!(parse_data_key(b"").is_err());
        assert!(parse_hmac(br#"{"hmac":"?"}"#).is_err());
    }
}
