//! JSON bodies for the supported AWS KMS operations. Blobs are base64, and times are in seconds.

use std::collections::BTreeMap;

use keswick_base::secret::SecretBytes;
use keswick_base::text::base64;
use keswick_base::text::json_object as object;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

/// Default of the setting `aws_kms.clients_key`.
pub const DEFAULT_CLIENTS_KEY: &str = "aws-kms-clients";

/// Request body of any AWS KMS operation. Each operation uses only some of the fields.
#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
pub struct AwsRequest {
    /// ID, ARN or alias of the key.
    pub key_id: Option<String>,
    /// Data to encrypt.
    #[serde(deserialize_with = "deserialize_secret")]
    pub plaintext: SecretBytes,
    /// Data to decrypt.
    #[serde(deserialize_with = "object::base64")]
    pub ciphertext_blob: Vec<u8>,
    /// Associated data that is bound to the ciphertext.
    pub encryption_context: Option<BTreeMap<String, String>>,
    /// Type of the data key, or of the key to create.
    pub key_spec: Option<String>,
    /// Intended use of the key to create.
    pub key_usage: Option<String>,
    /// Deprecated name of `key_spec`.
    pub customer_master_key_spec: Option<String>,
    /// Source of the key material.
    pub origin: Option<String>,
    /// Length of the data key, or number of random bytes.
    pub number_of_bytes: Option<u64>,
    /// Whether to only check that the request would succeed.
    pub dry_run: Option<bool>,
    /// For `ReEncrypt`: key that encrypted the ciphertext.
    pub source_key_id: Option<String>,
    /// For `ReEncrypt`: encryption context of the old ciphertext.
    pub source_encryption_context: Option<BTreeMap<String, String>>,
    /// For `ReEncrypt`: key for the new ciphertext.
    pub destination_key_id: Option<String>,
    /// For `ReEncrypt`: encryption context of the new ciphertext.
    pub destination_encryption_context: Option<BTreeMap<String, String>>,
    /// Maximum number of keys per page.
    pub limit: Option<usize>,
    /// Pagination marker from the previous page.
    pub marker: Option<String>,
    /// Days between rotations.
    pub rotation_period_in_days: Option<u32>,
    /// For `ListKeyRotations`: whether to list only rotations, or all key material.
    pub include_key_material: Option<String>,
    /// Name of the key policy to read.
    pub policy_name: Option<String>,
    /// New description of the key.
    pub description: Option<String>,
    /// Tags to add to the key.
    pub tags: Option<Vec<AwsTag>>,
    /// Names of the tags to remove.
    pub tag_keys: Option<Vec<String>>,
    /// Alias to create, move or delete, with the prefix `alias/`.
    pub alias_name: Option<String>,
    /// ID or ARN of the key that gets the alias.
    pub target_key_id: Option<String>,
    /// Key policy for the key to create.
    pub policy: Option<String>,
    /// Whether the key to create should be replicable to other regions.
    pub multi_region: Option<bool>,
    /// HSM or external key manager that should hold the key to create.
    pub custom_key_store_id: Option<String>,
    /// Key in an external key manager that the key to create should refer to.
    pub xks_key_id: Option<String>,
    /// Enclave for which the plaintext in the response should be encrypted.
    pub recipient: Option<IgnoredAny>,
    /// Algorithm to encrypt or decrypt with.
    pub encryption_algorithm: Option<String>,
    /// For `ReEncrypt`: algorithm of the old ciphertext.
    pub source_encryption_algorithm: Option<String>,
    /// For `ReEncrypt`: algorithm of the new ciphertext.
    pub destination_encryption_algorithm: Option<String>,
    /// Message or digest to sign or verify.
    #[serde(deserialize_with = "object::base64")]
    pub message: Vec<u8>,
    /// `RAW`, or `DIGEST` if `message` is a digest.
    pub message_type: Option<String>,
    /// Signature to verify.
    #[serde(deserialize_with = "object::base64")]
    pub signature: Vec<u8>,
    /// Algorithm to sign or verify with.
    pub signing_algorithm: Option<String>,
}

/// A tag of a key.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AwsTag {
    /// Name of the tag.
    pub tag_key: String,
    /// Value of the tag, which may be empty.
    pub tag_value: String,
}

impl AwsRequest {
    /// Returns an error message if the request needs a feature that this server lacks, and `None`
    /// otherwise.
    pub fn unsupported_feature(&self) -> Option<&'static str> {
        let is_set = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
        let algorithms = [
            &self.encryption_algorithm,
            &self.source_encryption_algorithm,
            &self.destination_encryption_algorithm,
        ];

        let has_other_algorithm = algorithms
            .into_iter()
            .flatten()
            .any(|name| name != "SYMMETRIC_DEFAULT");

        if self.dry_run == Some(true) {
            Some("DryRun is not supported")
        } else if is_set(&self.policy) {
            Some("Policy is not supported; the policies of the server decide who may use a key")
        } else if self.multi_region == Some(true) {
            Some("MultiRegion is not supported")
        } else if is_set(&self.custom_key_store_id) || is_set(&self.xks_key_id) {
            Some("CustomKeyStoreId and XksKeyId are not supported")
        } else if self.recipient.is_some() {
            Some("Recipient is not supported; responses cannot be encrypted for an enclave")
        } else if has_other_algorithm {
            Some("only the encryption algorithm SYMMETRIC_DEFAULT is supported")
        } else {
            None
        }
    }
}

fn deserialize_secret<'de, D: Deserializer<'de>>(value: D) -> Result<SecretBytes, D::Error> {
    object::base64(value).map(SecretBytes::new)
}

/// Response body of an operation that encrypts, decrypts or generates a data key.
#[derive(Default)]
pub struct AwsCryptoResponse<'a> {
    /// The plaintext, if the operation returns it.
    pub plaintext: Option<&'a [u8]>,
    /// The ciphertext, if the operation returns it.
    pub ciphertext: Option<&'a [u8]>,
    /// ARN of the key that was used. Like `source_key`, it must need no escaping in JSON.
    pub key: &'a str,
    /// For `ReEncrypt`: ARN of the key that encrypted the original ciphertext.
    pub source_key: Option<&'a str>,
}

impl AwsCryptoResponse<'_> {
    /// Encodes the response into a preallocated buffer, so that no reallocation leaves a copy of
    /// the plaintext behind.
    pub fn to_json(&self) -> Vec<u8> {
        let base64_length =
            |bytes: Option<&[u8]>| bytes.map_or(0, |bytes| bytes.len().div_ceil(3) * 4);
        let arn_bytes = self.key.len() + self.source_key.map_or(0, str::len);
        // 320 bytes suffice for the field names and the fixed values.
        let capacity =
            320 + arn_bytes + base64_length(self.plaintext) + base64_length(self.ciphertext);
        let mut text = String::with_capacity(capacity);

        text.push_str(r#"{"EncryptionAlgorithm":"SYMMETRIC_DEFAULT","KeyId":""#);
        text.push_str(self.key);
        text.push('"');

        if let Some(key) = self.source_key {
            text.push_str(r#","SourceEncryptionAlgorithm":"SYMMETRIC_DEFAULT""#);
            text.push_str(r#","DestinationEncryptionAlgorithm":"SYMMETRIC_DEFAULT""#);
            text.push_str(r#","SourceKeyId":""#);
            text.push_str(key);
            text.push('"');
        }

        for (name, bytes) in [
            ("CiphertextBlob", self.ciphertext),
            ("Plaintext", self.plaintext),
        ] {
            let Some(bytes) = bytes else { continue };
            text.push_str(",\"");
            text.push_str(name);
            text.push_str("\":\"");
            base64::encode_into(bytes, &mut text);
            text.push('"');
        }

        text.push('}');
        text.into_bytes()
    }
}

/// Encodes the response of `GenerateRandom` into a preallocated buffer, so that no reallocation
/// leaves a copy behind.
pub fn random_response(bytes: &[u8]) -> Vec<u8> {
    let mut text = String::with_capacity(32 + bytes.len().div_ceil(3) * 4);
    text.push_str(r#"{"Plaintext":""#);
    base64::encode_into(bytes, &mut text);
    text.push_str(r#""}"#);
    text.into_bytes()
}

/// Error response of the AWS KMS API.
#[derive(Serialize)]
pub struct AwsError<'a> {
    /// Name of the AWS exception.
    #[serde(rename = "__type")]
    pub kind: &'a str,
    /// Error message. AWS SDKs disagree on this field's name.
    pub message: &'a str,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_fields_are_optional() {
        let body =
            br#"{"KeyId":"alias/k","Plaintext":"aGk=","EncryptionContext":{"b":"2","a":"1"}}"#;
        let request: AwsRequest = serde_json::from_slice(body).expect("a request");
        assert_eq!(request.key_id.as_deref(), Some("alias/k"));
        assert_eq!(request.plaintext.expose(), b"hi");
        assert!(request.ciphertext_blob.is_empty());
        let context = request.encryption_context.expect("a context");
        assert_eq!(
            serde_json::json!(context).to_string(),
            r#"{"a":"1","b":"2"}"#
        );
        assert!(serde_json::from_slice::<AwsRequest>(br#"{"Plaintext":"%"}"#).is_err());
    }

    #[test]
    fn only_requested_features_are_unsupported() {
        let feature = |body: &str| {
            let request: AwsRequest = serde_json::from_str(body).expect("a request");
            request.unsupported_feature()
        };
        let defaults = r#"{"Policy":"","MultiRegion":false,"Recipient":null,"EncryptionAlgorithm":"SYMMETRIC_DEFAULT"}"#;
        assert_eq!(feature(defaults), None);
        for (body, name) in [
            (r#"{"DryRun":true}"#, "DryRun"),
            (r#"{"Policy":"{}"}"#, "Policy"),
            (r#"{"MultiRegion":true}"#, "MultiRegion"),
            (r#"{"CustomKeyStoreId":"cks-1"}"#, "CustomKeyStoreId"),
            (r#"{"XksKeyId":"k"}"#, "XksKeyId"),
            (r#"{"Recipient":{}}"#, "Recipient"),
            (
                r#"{"DestinationEncryptionAlgorithm":"SM2PKE"}"#,
                "algorithm",
            ),
        ] {
            assert!(
                feature(body).is_some_and(|message| message.contains(name)),
                "{body}"
            );
        }
    }

    #[test]
    fn responses_are_json_and_fit_into_their_buffer() {
        let response = AwsCryptoResponse {
            plaintext: Some(b"hi"),
            ciphertext: Some(&[0; 1000]),
            key: "arn:x",
            source_key: Some("arn:y"),
        };
        let body = response.to_json();
        assert!(
            body.capacity() - body.len() < 320,
            "the buffer was reallocated"
        );
        let response: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        assert_eq!(response["Plaintext"], "aGk=");
        assert_eq!(response["SourceKeyId"], "arn:y");
    }
}
