//! Request bodies of the cryptographic routes: parsers for the server and encoders for the client.
//!
//! The parsers must accept exactly what Go's decoder accepts (see `object.rs`). In particular, an
//! empty body is an error, because a known client bug sends one instead of the intended context.

use keswick_base::secret::SecretBytes;
use keswick_base::text::json_object::{self as object, Members, is_field};
use serde::de::MapAccess;

use crate::response;

/// The body is not the JSON that the route expects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid request body")]
pub struct InvalidBody;

/// Request body of `/v1/key/import/`.
#[derive(Default)]
pub struct ImportRequest {
    /// Key material, of any length. The legacy field name `bytes` (used until 2023) is also
    /// accepted.
    pub key: SecretBytes,
    /// Cipher name exactly as the client sent it, or empty if missing. The legacy field name
    /// `algorithm` is also accepted.
    pub cipher: String,
    /// Whether the client used the legacy `bytes` field (2023 and earlier). If so, the cipher
    /// defaults to AES-256.
    pub is_legacy: bool,
    /// Whether the field `key` was read, which overrides `bytes`.
    has_key: bool,
    /// Whether the field `cipher` was read, which overrides `algorithm`.
    has_cipher: bool,
}

/// Request body of `/v1/key/encrypt/`.
#[derive(Default)]
pub struct EncryptRequest {
    /// Data to encrypt; may be empty.
    pub plaintext: SecretBytes,
    /// Associated data, which is bound to the ciphertext but not stored in it.
    pub context: Vec<u8>,
}

/// Request body of `/v1/key/generate/`.
#[derive(Default)]
pub struct GenerateRequest {
    /// Associated data, which is bound to the ciphertext but not stored in it.
    pub context: Vec<u8>,
}

/// Request body of `/v1/key/decrypt/`.
#[derive(Default)]
pub struct DecryptRequest {
    /// Data to decrypt.
    pub ciphertext: Vec<u8>,
    /// Associated data that was used for the encryption.
    pub context: Vec<u8>,
}

/// Request body of `/v1/key/hmac/`.
#[derive(Default)]
pub struct HmacRequest {
    /// Data to authenticate.
    pub message: Vec<u8>,
}

macro_rules! parser {
    ($(#[$doc:meta])* $name:ident -> $request:ty) => {
        $(#[$doc])*
        /// # Errors
        ///
        /// [`InvalidBody`] if the body is empty, is not JSON, or has a field of the wrong type.
        pub fn $name(body: &[u8]) -> Result<$request, InvalidBody> {
            object::parse(body).map_err(|_| InvalidBody)
        }
    };
}

parser!(
    /// Parses the request body of `/v1/key/import/`.
    parse_import -> ImportRequest
);
parser!(
    /// Parses the request body of `/v1/key/encrypt/`. Hot path.
    parse_encrypt -> EncryptRequest
);
parser!(
    /// Parses the request body of `/v1/key/generate/`. The caller must handle a request without a
    /// body. Hot path.
    parse_generate -> GenerateRequest
);
parser!(
    /// Parses the request body of `/v1/key/decrypt/`. Hot path.
    parse_decrypt -> DecryptRequest
);
parser!(
    /// Parses the request body of `/v1/key/hmac/`. Hot path.
    parse_hmac -> HmacRequest
);

/// Encodes the request body of `/v1/key/import/`.
pub fn import(key: &[u8], cipher: &str) -> Vec<u8> {
    // Append the cipher by hand, because a general JSON encoder could leave copies of the key in
    // memory. The buffer gets enough spare capacity, so it is never reallocated.
    let cipher = crate::go_json::string(cipher);
    let cipher_field_start = b",\"cipher\":";
    let spare_bytes = cipher_field_start.len() + cipher.len();
    let mut body = response::encode_base64_fields(&[("key", key)], spare_bytes);

    // Remove the closing brace and the line break, in order to append another field.
    body.truncate(body.len() - 2);
    body.extend_from_slice(cipher_field_start);
    body.extend_from_slice(cipher.as_bytes());
    body.extend_from_slice(b"}\n");
    body
}

/// Encodes the request body of `/v1/key/encrypt/`.
pub fn encrypt(plaintext: &[u8], context: &[u8]) -> Vec<u8> {
    encode_with_context(("plaintext", plaintext), context)
}

/// Encodes the request body of `/v1/key/generate/`.
pub fn generate(context: &[u8]) -> Vec<u8> {
    match context {
        [] => b"{}\n".to_vec(),
        _ => response::encode_base64_fields(&[("context", context)], 0),
    }
}

/// Encodes the request body of `/v1/key/decrypt/`.
pub fn decrypt(ciphertext: &[u8], context: &[u8]) -> Vec<u8> {
    encode_with_context(("ciphertext", ciphertext), context)
}

/// Encodes the request body of `/v1/key/hmac/`.
pub fn hmac(message: &[u8]) -> Vec<u8> {
    response::encode_base64_fields(&[("message", message)], 0)
}

fn encode_with_context(member: (&str, &[u8]), context: &[u8]) -> Vec<u8> {
    match context {
        [] => response::encode_base64_fields(&[member], 0),
        _ => response::encode_base64_fields(&[member, ("context", context)], 0),
    }
}

impl<'de> Members<'de> for ImportRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        // Current field names override legacy ones, whichever comes first.
        if is_field(name, "key") {
            self.key = object::secret(map)?;
            self.has_key = true;
            self.is_legacy = false;
        } else if is_field(name, "cipher") {
            self.cipher = object::text(map)?;
            self.has_cipher = true;
        } else if is_field(name, "bytes") && !self.has_key {
            self.key = object::secret(map)?;
            self.is_legacy = true;
        } else if is_field(name, "algorithm") && !self.has_cipher {
            self.cipher = object::text(map)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

impl<'de> Members<'de> for EncryptRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "plaintext") {
            self.plaintext = object::secret(map)?;
        } else if is_field(name, "context") {
            self.context = object::bytes(map)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

impl<'de> Members<'de> for GenerateRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        let is_known = is_field(name, "context");
        if is_known {
            self.context = object::bytes(map)?;
        }
        Ok(is_known)
    }
}

impl<'de> Members<'de> for DecryptRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "ciphertext") {
            self.ciphertext = object::bytes(map)?;
        } else if is_field(name, "context") {
            self.context = object::bytes(map)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

impl<'de> Members<'de> for HmacRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        let is_known = is_field(name, "message");
        if is_known {
            self.message = object::bytes(map)?;
        }
        Ok(is_known)
    }
}

#[cfg(test)]
mod tests;
