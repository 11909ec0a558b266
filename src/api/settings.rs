//! Settings of the Vault transit and AWS KMS APIs.

/// Settings of the Vault transit API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransitSettings {
    /// Mount path below `/v1/`, without leading or trailing slashes.
    pub mount: String,
}

/// Settings of the AWS KMS API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AwsSettings {
    /// Whether the AWS KMS API is enabled.
    pub is_enabled: bool,
    /// Name of the key from which the secrets of AWS clients are derived.
    pub clients_key: String,
}

impl Default for AwsSettings {
    fn default() -> Self {
        Self {
            is_enabled: false,
            clients_key: "aws-kms-clients".to_owned(),
        }
    }
}
