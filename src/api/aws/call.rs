//! AWS KMS operations, and their mapping to operations and paths of the KES API.

use keswick_keys::Operation;
use keswick_wire::aws_kms::AwsRequest;

use super::arn::ALIAS_PREFIX;
use super::blob;
use crate::route_list::RANDOM_PATH;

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
    ListKeyRotations,
    GenerateRandom,
    ListAliases,
    /// `ListAliases` with a `KeyId`, which needs only the right to describe that key.
    ListAliasesOfKey,
    GetKeyPolicy,
    ListKeyPolicies,
    ListGrants,
    ListResourceTags,
    CreateAlias,
    UpdateAlias,
    DeleteAlias,
    TagResource,
    UntagResource,
    UpdateKeyDescription,
    Sign,
    Verify,
    GetPublicKey,
}

/// What the key name in the KES path of a request is taken from.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Target {
    /// The final key name or listing pattern.
    Name(String),
    /// A key ID of AWS KMS, which may be an ARN or an alias.
    KeyId(String),
}

/// Name that makes `CreateKey` fail if no random name can be generated. It is invalid, because a
/// key name must not end with a hyphen.
const INVALID_NAME: &str = "aws-kms-new-";

/// The supported operations, with their names. The most frequent ones come first.
pub(super) const OPERATIONS: [(&str, AwsOperation); 32] = [
    ("Decrypt", AwsOperation::Decrypt),
    ("GenerateDataKey", AwsOperation::GenerateDataKey),
    ("Encrypt", AwsOperation::Encrypt),
    (
        "GenerateDataKeyWithoutPlaintext",
        AwsOperation::GenerateDataKeyWithoutPlaintext,
    ),
    ("ReEncrypt", AwsOperation::ReEncrypt),
    ("Sign", AwsOperation::Sign),
    ("Verify", AwsOperation::Verify),
    ("GetPublicKey", AwsOperation::GetPublicKey),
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
    ("ListKeyRotations", AwsOperation::ListKeyRotations),
    ("GenerateRandom", AwsOperation::GenerateRandom),
    ("ListAliases", AwsOperation::ListAliases),
    ("GetKeyPolicy", AwsOperation::GetKeyPolicy),
    ("ListKeyPolicies", AwsOperation::ListKeyPolicies),
    ("ListGrants", AwsOperation::ListGrants),
    ("ListResourceTags", AwsOperation::ListResourceTags),
    ("CreateAlias", AwsOperation::CreateAlias),
    ("UpdateAlias", AwsOperation::UpdateAlias),
    ("DeleteAlias", AwsOperation::DeleteAlias),
    ("TagResource", AwsOperation::TagResource),
    ("UntagResource", AwsOperation::UntagResource),
    ("UpdateKeyDescription", AwsOperation::UpdateKeyDescription),
];

impl AwsOperation {
    /// Returns the operation that an `X-Amz-Target` header names, or `None` if it is not supported.
    pub(super) fn from_target(target: &str) -> Option<Self> {
        let name = target.strip_prefix("TrentService.")?;
        OPERATIONS
            .iter()
            .find(|(supported, _)| *supported == name)
            .map(|(_, operation)| *operation)
    }

    /// Turns `ListAliases` into `ListAliasesOfKey` if `request` names a key. Returns all other
    /// operations unchanged.
    pub(super) fn for_request(self, request: &AwsRequest) -> Self {
        match self {
            Self::ListAliases if request.key_id.is_some() => Self::ListAliasesOfKey,
            _ => self,
        }
    }

    /// Returns the path that policies see, without the name of the key.
    pub(super) fn policy_path(self) -> &'static str {
        self.key_operation().map_or(RANDOM_PATH, Operation::path)
    }

    /// Returns the equivalent operation of the KES API, or `None` if this operation involves no
    /// key.
    pub(super) fn key_operation(self) -> Option<Operation> {
        Some(match self {
            Self::GenerateRandom => return None,
            Self::Encrypt => Operation::Encrypt,
            Self::Decrypt | Self::ReEncrypt => Operation::Decrypt,
            Self::GenerateDataKey | Self::GenerateDataKeyWithoutPlaintext => Operation::Generate,
            Self::Sign => Operation::Sign,
            Self::Verify => Operation::Verify,
            Self::DescribeKey
            | Self::GetPublicKey
            | Self::GetKeyRotationStatus
            | Self::ListKeyRotations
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
            Self::CreateAlias
            | Self::UpdateAlias
            | Self::DeleteAlias
            | Self::TagResource
            | Self::UntagResource
            | Self::UpdateKeyDescription => Operation::Edit,
        })
    }

    /// Returns the key or the listing that `request` is about. For decryption, the key name in the
    /// ciphertext takes precedence.
    pub(super) fn target(self, request: AwsRequest) -> Target {
        let id = match self {
            Self::ListKeys | Self::ListAliases => {
                // A listing of aliases has the stored aliases first, and then the keys. While the
                // page marker is still a stored alias, the keys are therefore listed from the
                // beginning.
                let first_key = request
                    .marker
                    .filter(|marker| !marker.starts_with(ALIAS_PREFIX));
                return Target::Name(match first_key {
                    // This pattern lists all keys from `key` on.
                    Some(key) => format!("*~{key}"),
                    None => "*".to_owned(),
                });
            }
            // This operation uses no key, so its path ends without a name.
            Self::GenerateRandom => return Target::Name(String::new()),
            Self::CreateKey => return Target::Name(new_name()),
            Self::Decrypt | Self::ReEncrypt => match blob::parse(&request.ciphertext_blob) {
                Some((name, _)) => return Target::Name(name.to_owned()),
                None => request.key_id.or(request.source_key_id),
            },
            Self::CreateAlias | Self::UpdateAlias => request.target_key_id,
            Self::DeleteAlias => request.alias_name,
            _ => request.key_id,
        };
        Target::KeyId(id.unwrap_or_default())
    }
}

/// Generates the name of a new key. It is a version 4 UUID, because clients such as Terraform
/// reject any other key ID.
fn new_name() -> String {
    match keswick_crypto::random::array::<16>() {
        Ok(random) => uuid::Builder::from_random_bytes(random)
            .into_uuid()
            .to_string(),
        Err(_) => INVALID_NAME.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ciphertext_names_its_key() {
        let request = || AwsRequest {
            key_id: Some("other".to_owned()),
            ciphertext_blob: blob::new("k", b"x"),
            ..AwsRequest::default()
        };
        assert_eq!(
            AwsOperation::Decrypt.target(request()),
            Target::Name("k".to_owned())
        );
        assert_eq!(
            AwsOperation::Encrypt.target(request()),
            Target::KeyId("other".to_owned())
        );
    }

    #[test]
    fn new_keys_get_unique_names() {
        let target = || AwsOperation::CreateKey.target(AwsRequest::default());
        assert_ne!(target(), target());
    }
}
