//! The `aws_kms` section, which enables the AWS KMS API in addition to the KES API.

use crate::base::name::is_valid_name;
use crate::config::error::ConfigError;
use crate::config::reader::Reader;
use crate::config::section::Section;

const CLIENTS_KEY_DEFAULT: &str = "aws-kms-clients";

/// Settings of the `aws_kms` section.
pub struct AwsKmsConfig {
    /// Whether the AWS KMS API is served.
    pub is_enabled: bool,
    /// Name of the key used to derive clients' secret access keys. All servers that share the keystore derive the same
    /// ones.
    pub clients_key: String,
    /// Separate listen address, or `None` to use the address of the KES API.
    pub address: Option<String>,
}

/// Unvalidated values of the `aws_kms` section.
#[derive(Default)]
pub(super) struct RawAwsKmsConfig {
    enabled: bool,
    address: String,
    clients_key: String,
}

impl RawAwsKmsConfig {
    /// Reads the `aws_kms` section of `root`.
    pub(super) fn read(reader: &mut Reader<'_>, root: &mut Section) -> Self {
        let mut file = Self::default();
        if let Some(mut aws_kms) = reader.subsection(root, "aws_kms") {
            file.enabled = reader.boolean(&mut aws_kms, "enabled");
            file.address = reader.string(&mut aws_kms, "address");
            file.clients_key = reader.string(&mut aws_kms, "clients_key");
            reader.close(&aws_kms);
        }
        file
    }

    /// Validates the section and applies the defaults.
    pub(super) fn resolve(self) -> Result<AwsKmsConfig, ConfigError> {
        let clients_key = match self.clients_key.is_empty() {
            true => CLIENTS_KEY_DEFAULT.to_owned(),
            false => self.clients_key,
        };
        match is_valid_name(&clients_key) {
            true => Ok(AwsKmsConfig {
                is_enabled: self.enabled,
                clients_key,
                address: (!self.address.is_empty()).then_some(self.address),
            }),
            false => Err(ConfigError::AwsClientsKey(clients_key)),
        }
    }
}
