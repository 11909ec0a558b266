//! AWS KMS operations, and their mapping to operations and paths of the KES API.

use crate::keys::Operation;
use crate::wire::aws_kms::AwsRequest;

use super::blob;

/// An operation of AWS KMS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AwsOperation {
    Encrypt,
    Decrypt,
    GenerateDataKey,
    GenerateDataKeyWithoutPlaintext,
    ReEncrypt,
    DescribeKey,
    CreateKey,
    ListKeys,
    ScheduleKeyDeletion,
    CancelKeyDeletion,
    EnableKey,
    DisableKey,
    RotateKeyOnDemand,
    EnableKeyRotation,
    DisableKeyRotation,
    GetKeyRotationStatus,
}

/// Prefix for the placeholder that `new_name` returns if the random number generator fails. The placeholder is
/// deliberately not a valid key name.
pub(super) const NEW_KEY: &str = "aws-kms-new";

/// The supported operations, with their names. The most frequent ones come first.
pub(super) const OPERATIONS: [(&str, AwsOperation); 16] = [
    ("Decrypt", AwsOperation::Decrypt),
    ("GenerateDataKey", AwsOperation::GenerateDataKey),
    ("Encrypt", AwsOperation::Encrypt),
    (
        "GenerateDataKeyWithoutPlaintext",
        AwsOperation::GenerateDataKeyWithoutPlaintext,
    ),
    ("ReEncrypt", AwsOperation::ReEncrypt),
    ("DescribeKey", AwsOperation::DescribeKey),
    ("CreateKey", AwsOperation::CreateKey),
    ("ListKeys", AwsOperation::ListKeys),
    ("ScheduleKeyDeletion", AwsOperation::ScheduleKeyDeletion),
    ("CancelKeyDeletion", AwsOperation::CancelKeyDeletion),
    ("EnableKey", AwsOperation::EnableKey),
    ("DisableKey", AwsOperation::DisableKey),
    ("RotateKeyOnDemand", AwsOperation::RotateKeyOnDemand),
    ("EnableKeyRotation", AwsOperation::EnableKeyRotation),
    ("DisableKeyRotation", AwsOperation::DisableKeyRotation),
    ("GetKeyRotationStatus", AwsOperation::GetKeyRotationStatus),
];

impl AwsOperation {
    /// Returns the operation that an `X-Amz-Target` header names, or `None` if it is not supported.
    pub(super) fn from_target(target: &str) -> Option<Self> {
        let name = target.strip_prefix("TrentService.")?;
        let found = OPERATIONS.iter().find(|(known, _)| *known == name);
        found.map(|(_, operation)| *operation)
    }

    /// Returns the equivalent operation of the KES API.
    pub(super) fn operation(self) -> Operation {
        match self {
            Self::Encrypt => Operation::Encrypt,
            Self::Decrypt | Self::ReEncrypt => Operation::Decrypt,
            Self::GenerateDataKey | Self::GenerateDataKeyWithoutPlaintext => Operation::Generate,
            Self::DescribeKey | Self::GetKeyRotationStatus => Operation::Describe,
            Self::CreateKey => Operation::Create,
            Self::ListKeys => Operation::List,
            Self::ScheduleKeyDeletion => Operation::Delete,
            Self::CancelKeyDeletion => Operation::Restore,
            Self::EnableKey => Operation::Enable,
            Self::DisableKey => Operation::Disable,
            Self::RotateKeyOnDemand => Operation::Rotate,
            Self::EnableKeyRotation | Self::DisableKeyRotation => Operation::Schedule,
        }
    }

    /// Returns the equivalent path in the KES API. For decryption, the key name in the ciphertext takes precedence.
    pub(super) fn path(self, request: &AwsRequest) -> String {
        let name = match self {
            Self::ListKeys => match &request.marker {
                Some(marker) => return self.operation().path_of(&format!("*~{marker}")),
                None => "*",
            },
            Self::CreateKey => return self.operation().path_of(&new_name()),
            Self::Decrypt | Self::ReEncrypt => match blob::parse(&request.ciphertext_blob) {
                Some((name, _)) => name,
                None => {
                    let id = request.key_id.as_deref();
                    id.or(request.source_key_id.as_deref()).map_or("", key_name)
                }
            },
            _ => request.key_id.as_deref().map_or("", key_name),
        };
        self.operation().path_of(name)
    }
}

/// Generates a random key name. In AWS KMS, the server chooses the name of a new key.
fn new_name() -> String {
    match crate::crypto::random::array::<16>() {
        Ok(random) => format!("{:032x}", u128::from_be_bytes(random)),
        // This name is invalid, so the request fails.
        Err(_) => format!("{NEW_KEY}-"),
    }
}

/// Extracts the key name from an AWS key ID, which is the name itself, an alias, or the ARN of either.
pub(super) fn key_name(id: &str) -> &str {
    let resource = match id.starts_with("arn:") {
        true => id.splitn(6, ':').last().unwrap_or_default(),
        false => id,
    };
    let alias = resource.strip_prefix("alias/");
    alias.or(resource.strip_prefix("key/")).unwrap_or(resource)
}

/// Returns the ARN of a key. Region and account are fixed, because clients compare the ARN with one that they have
/// stored.
pub(super) fn arn(name: &str) -> String {
    format!("arn:aws:kms:us-east-1:000000000000:key/{name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_names_are_extracted_from_aliases_and_arns() {
        for id in [
            "k",
            "alias/k",
            "key/k",
            &arn("k"),
            "arn:aws:kms:eu-west-1:1:alias/k",
        ] {
            assert_eq!(key_name(id), "k", "{id}");
        }
    }

    #[test]
    fn a_ciphertext_names_its_key() {
        let request = AwsRequest {
            key_id: Some("other".to_owned()),
            ciphertext_blob: blob::new("k", b"x"),
            ..AwsRequest::default()
        };
        assert_eq!(AwsOperation::Decrypt.path(&request), "/v1/key/decrypt/k");
        assert_eq!(
            AwsOperation::Encrypt.path(&request),
            "/v1/key/encrypt/other"
        );
    }

    #[test]
    fn new_keys_get_unique_names() {
        let path = || AwsOperation::CreateKey.path(&AwsRequest::default());
        assert_ne!(path(), path());
    }
}
