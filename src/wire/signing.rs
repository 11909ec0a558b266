//! Request and response bodies of the KES routes for signing keys.

use keswick_base::text::base64;
use keswick_base::text::json_object as object;
use serde::{Deserialize, Serialize, Serializer};

use crate::status::reader;

/// Request body of `/v1/key/create-signing/`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateSigningKeyRequest {
    /// Type of the key, such as `ecdsa-p256`, `ed25519`, `rsa-3072` or `mldsa-65`.
    #[serde(rename = "type")]
    pub key_type: String,
}

/// Request body of `/v1/key/sign/` and `/v1/key/verify/`. A key ignores the options that don't
/// apply to its type.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SignatureRequest {
    /// The message or its digest, in base64.
    #[serde(serialize_with = "to_base64", deserialize_with = "object::base64")]
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub message: Vec<u8>,
    /// The signature to verify, in base64.
    #[serde(
        serialize_with = "to_base64",
        deserialize_with = "object::base64",
        default,
        skip_serializing_if = "Vec::is_empty"
    )]
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub signature: Vec<u8>,
    /// Key version. Required to verify. The default for signing is the latest version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// ECDSA and RSA: whether `message` is a digest.
    #[serde(default)]
    pub prehashed: bool,
    /// ECDSA and RSA: the hash function. The default is `sha2-384` for P-384, `sha2-512` for P-521,
    /// and otherwise `sha2-256`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash_algorithm: Option<String>,
    /// RSA: `pss` (the default) or `pkcs1v15`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature_algorithm: Option<String>,
    /// RSA with PSS: `hash` (the default), or `auto`, which signs with the longest salt and
    /// verifies both lengths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salt_length: Option<String>,
    /// ECDSA: `asn1` (the default) for DER, or `jws` for r and s in a fixed length.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub marshaling_algorithm: Option<String>,
    /// A `SigningAlgorithm` of AWS KMS that the key must support. It replaces the hash function,
    /// the padding and the salt length.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aws_algorithm: Option<String>,
}

/// Response body of `/v1/key/sign/`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SignResponse {
    /// The signature, in base64.
    #[serde(serialize_with = "to_base64", deserialize_with = "object::base64")]
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub signature: Vec<u8>,
    /// The key version that has made the signature.
    pub version: u32,
}

/// Response body of `/v1/key/verify/`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VerifyResponse {
    /// Whether the signature is that of the message.
    pub valid: bool,
}

/// The public key of one version of a signing key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VersionPublicKey {
    /// Version number.
    pub version: u32,
    /// The SubjectPublicKeyInfo: DER in base64.
    #[serde(serialize_with = "to_base64", deserialize_with = "object::base64")]
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub der: Vec<u8>,
}

reader!(parse_sign_response -> SignResponse, "/v1/key/sign/");
reader!(parse_verify_response -> VerifyResponse, "/v1/key/verify/");

fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&base64::encode(bytes))
}
