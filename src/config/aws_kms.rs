//! The `aws_kms` section, which enables the AWS KMS API in addition to the KES API.

use keswick_base::name::is_valid_name;

use keswick_wire::aws_kms::DEFAULT_CLIENTS_KEY;

use crate::client_certificates::read_requirement;
use crate::error::ConfigError;
use crate::reader::Reader;
use crate::section::Section;

/// Settings of the `aws_kms` section.
pub struct AwsKmsConfig {
    /// Whether the AWS KMS API is served.
    pub is_enabled: bool,
    /// Name of the key used to derive clients' secret access keys. All servers that share the
    /// keystore derive the same ones.
    pub clients_key: String,
    /// Separate listen address, or `None` to use the address of the KES API.
    pub address: Option<String>,
    /// Whether clients need a certificate in addition to their signature.
    pub requires_certificate: bool,
    /// Hosts for which requests may be signed. If empty, any host is accepted.
    pub hosts: Vec<String>,
    /// Region in the ARNs of responses to requests without an ARN, or `None` for the default.
    pub region: Option<String>,
    /// Account in the ARNs of responses to requests without an ARN, or `None` for the default.
    pub account: Option<String>,
}

/// Unvalidated values of the `aws_kms` section.
#[derive(Default)]
pub(crate) struct RawAwsKmsConfig {
    enabled: bool,
    address: String,
    clients_key: String,
    require_certificate: bool,
    hosts: Vec<String>,
    region: String,
    account: String,
}

impl RawAwsKmsConfig {
    /// Reads the `aws_kms` section of `root`. `verifies_clients` is whether `tls.auth` is on.
    pub(crate) fn read(
        reader: &mut Reader<'_>,
        root: &mut Section,
        verifies_clients: bool,
    ) -> Self {
        let mut raw = Self::default();
        if let Some(mut aws_kms) = reader.subsection(root, "aws_kms") {
            raw.enabled = reader.boolean(&mut aws_kms, "enabled");
            raw.address = reader.string(&mut aws_kms, "address");
            raw.clients_key = reader.string(&mut aws_kms, "clients_key");
            raw.require_certificate =
                read_requirement(reader, &mut aws_kms, raw.enabled && verifies_clients);
            raw.hosts = reader.comma_separated(&mut aws_kms, "hosts");
            raw.region = reader.string(&mut aws_kms, "region");
            raw.account = reader.string(&mut aws_kms, "account");
            reader.close(&aws_kms);
        }
        raw
    }

    /// Validates the section and applies the defaults.
    pub(crate) fn resolve(self) -> Result<AwsKmsConfig, ConfigError> {
        let clients_key = if self.clients_key.is_empty() {
            DEFAULT_CLIENTS_KEY.to_owned()
        } else {
            self.clients_key
        };

        let is_invalid = |host: &&String| host.is_empty() || host.contains(['/', ' ', '*']);
        if let Some(host) = self.hosts.iter().find(is_invalid) {
            return Err(ConfigError::AwsHost(host.clone()));
        }

        if !is_valid_name(&clients_key) {
            return Err(ConfigError::AwsClientsKey(clients_key));
        }

        Ok(AwsKmsConfig {
            is_enabled: self.enabled,
            clients_key,
            address: (!self.address.is_empty()).then_some(self.address),
            requires_certificate: self.require_certificate,
            hosts: self.hosts,
            region: resolve_arn_part("region", self.region)?,
            account: resolve_arn_part("account", self.account)?,
        })
    }
}

/// Validates the setting `name`, whose value becomes part of ARNs. Returns `None` if it is not set.
fn resolve_arn_part(name: &'static str, value: String) -> Result<Option<String>, ConfigError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    if !value.bytes().all(is_allowed) {
        return Err(ConfigError::AwsArnPart(name, value));
    }
    Ok((!value.is_empty()).then_some(value))
}
