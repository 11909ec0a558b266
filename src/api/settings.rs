//! Settings of the Vault transit and AWS KMS APIs.

/// Settings of the Vault transit API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransitSettings {
    /// Mount paths below `/v1/`, without leading or trailing slashes. All have the same keys, and
    /// none is below another.
    pub mounts: Vec<String>,
    /// Mount paths of the KV API, in the same form. Each has its own secrets.
    pub kv_mounts: Vec<String>,
    /// Whether a token counts only on a connection with a client certificate.
    pub requires_certificate: bool,
}

/// Settings of the AWS KMS API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AwsSettings {
    /// Whether the AWS KMS API is enabled.
    pub is_enabled: bool,
    /// Name of the key from which the secrets of AWS clients are derived.
    pub clients_key: String,
    /// Whether a signature counts only on a connection with a client certificate.
    pub requires_certificate: bool,
    /// Hosts for which requests may be signed, each with or without a port. If empty, any host is
    /// accepted.
    pub hosts: Vec<String>,
    /// Region in the ARNs of responses to requests without an ARN, or `None` for the default.
    pub region: Option<String>,
    /// Account in the ARNs of responses to requests without an ARN, or `None` for the default.
    pub account: Option<String>,
}

impl Default for AwsSettings {
    fn default() -> Self {
        Self {
            is_enabled: false,
            clients_key: "aws-kms-clients".to_owned(),
            requires_certificate: false,
            hosts: Vec::new(),
            region: None,
            account: None,
        }
    }
}

impl AwsSettings {
    /// Returns whether requests may be signed for `host`, the value of a `Host` header.
    pub(crate) fn accepts_host(&self, host: &str) -> bool {
        let without_port = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
            _ => host,
        };

        let matches = |allowed: &String| {
            allowed.eq_ignore_ascii_case(host) || allowed.eq_ignore_ascii_case(without_port)
        };
        self.hosts.is_empty() || self.hosts.iter().any(matches)
    }
}

/// The APIs that a port serves, if they are enabled. Every port serves the health checks and
/// metrics of the KES API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortApis {
    /// Whether the port serves the KES API.
    pub kes: bool,
    /// Whether the port serves the Vault transit API.
    pub transit: bool,
    /// Whether the port serves the AWS KMS API.
    pub aws: bool,
}

impl PortApis {
    /// The APIs of the main port.
    pub const ALL: Self = Self {
        kes: true,
        transit: true,
        aws: true,
    };
}
