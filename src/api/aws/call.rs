//! AWS KMS operations, and their mapping to operations and paths of the KES API.

use crate::keys::Operation;
use crate::wire::aws_kms::AwsRequest;

use super::arn::key_name;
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
    ListAliases,
    /// `ListAliases` with a `KeyId`, which needs only the right to describe that key.
    ListAliasesOfKey,
    GetKeyPolicy,
    ListKeyPolicies,
    ListGrants,
    ListResourceTags,
}

/// Prefix for the placeholder that `new_name` returns if the random number generator fails. The placeholder is
/// deliberately not a valid key name.
pub(super) const NEW_KEY: &str = "aws-kms-new";

/// The supported operations, with their names. The most frequent ones come first.
pub(super) const OPERATIONS: [(&str, AwsOperation); 21] = [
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
    ("ListAliases", AwsOperation::ListAliases),
    ("GetKeyPolicy", AwsOperation::GetKeyPolicy),
    ("ListKeyPolicies", AwsOperation::ListKeyPolicies),
    ("ListGrants", AwsOperation::ListGrants),
    ("ListResourceTags", AwsOperation::ListResourceTags),
];

impl AwsOperation {
    /// Returns the operation that an `X-Amz-Target` header names, or `None` if it is not supported.
    pub(super) fn from_target(target: &str) -> Option<Self> {
        let name = target.strip_prefix("TrentService.")?;
        let found = OPERATIONS.iter().find(|(known, _)| *known == name);
        found.map(|(_, operation)| *operation)
    }

    /// Returns the variant of this operation that the fields of `request` select.
    pub(super) fn for_request(self, request: &AwsRequest) -> Self {
        match self {
            Self::ListAliases if request.key_id.is_some() => Self::ListAliasesOfKey,
            _ => self,
        }
    }

    /// Returns the equivalent operation of the KES API.
    pub(super) fn operation(self) -> Operation {
        match self {
            Self::Encrypt => Operation::Encrypt,
            Self::Decrypt | Self::ReEncrypt => Operation::Decrypt,
            Self::GenerateDataKey | Self::GenerateDataKeyWithoutPlaintext => Operation::Generate,
            Self::DescribeKey
            | Self::GetKeyRotationStatus
            | Self::ListAliasesOfKey
            | Self::GetKeyPolicy
            | Self::ListKeyPolicies
            | Self::ListGrants
            | Self::ListResourceTags => Operation::Describe,
            Self::CreateKey => Operation::Create,
            Self::ListKeys | Self::ListAliases => Operation::List,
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
            Self::ListKeys | Self::ListAliases => match &request.marker {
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

#[cfg(test)]
mod tests {
    use super::*;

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
