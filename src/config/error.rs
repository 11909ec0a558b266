//! Configuration errors. Messages that exist in MinIO KES keep its wording, because users and
//! scripts know them.

use std::path::PathBuf;

use keswick_base::identity::Identity;
use keswick_base::text::duration::GoDuration;
use keswick_telemetry::levels::Module;

use crate::level::LevelError;

/// Reason why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("{verb} {}: {}", path.display(), io_text(source))]
    Read {
        /// Failed operation: `open` or `read`.
        verb: &'static str,
        /// Path of the configuration file.
        path: PathBuf,
        /// Underlying I/O error.
        source: std::io::Error,
    },
    /// The file exceeds the size limit.
    #[error("yaml: the configuration is larger than {limit} bytes")]
    TooLarge {
        /// Size limit in bytes.
        limit: usize,
    },
    /// A setting in the `audit` section is invalid.
    #[error("kesconf: invalid audit config: {key}: {problem}")]
    Audit {
        /// Full path of the setting.
        key: String,
        /// Description of the problem.
        problem: String,
    },
    /// The file contains no YAML document.
    #[error("EOF: the configuration file is empty, or has only comments")]
    Empty,
    /// The file is not valid YAML.
    #[error("yaml: line {line}: {problem}")]
    Syntax {
        /// Line number, starting at 1.
        line: usize,
        /// Description of the syntax error.
        problem: String,
    },
    /// Expanding the YAML aliases would make the document too large.
    #[error("yaml: document contains excessive aliasing")]
    ExcessiveAliasing,
    /// All type errors and duplicate keys in the file, shown one per line.
    #[error("yaml: unmarshal errors:\n  {}", .0.join("\n  "))]
    Types(Vec<String>),
    /// An error with hints about obsolete or misspelled settings that may have caused it.
    #[error("{error}\n  {}", hints.join("\n  "))]
    Explained {
        /// The underlying error.
        error: Box<Self>,
        /// One hint per obsolete or misspelled setting.
        hints: Vec<String>,
    },
    /// `version` is a list or a mapping.
    #[error("kesconf: invalid config version at line '{line}'")]
    VersionType {
        /// Line number, starting at 1.
        line: usize,
    },
    /// The configuration format version is unknown.
    #[error("edge: invalid server config version '{0}'")]
    Version(String),
    /// A `${NAME}` reference names an environment variable that is not set.
    #[error("kesconf: referenced env. variable '{name}' in line '{line}' not found")]
    MissingVariable {
        /// Name of the variable.
        name: String,
        /// Line number, starting at 1.
        line: usize,
    },
    /// `admin.identity` is missing.
    #[error("kesconf: invalid admin identity: no admin identity")]
    NoAdmin,
    /// `tls.key` is missing.
    #[error("kesconf: invalid tls config: no private key")]
    NoPrivateKey,
    /// `tls.cert` is missing.
    #[error("kesconf: invalid tls config: no certificate")]
    NoCertificate,
    /// `tls.auth` is neither `on` nor `off`.
    #[error("kesconf: invalid tls config: invalid auth '{0}'")]
    TlsAuth(String),
    /// The admin identity is also listed as a TLS proxy.
    #[error("kesconf: invalid tls proxy: identity '{0}' is already admin")]
    ProxyIsAdmin(Identity),
    /// A policy is assigned to the admin identity.
    #[error("kesconf: invalid policy '{policy}': identity '{identity}' is already admin")]
    AssignedIsAdmin {
        /// Name of the policy.
        policy: String,
        /// The admin identity.
        identity: Identity,
    },
    /// A policy is assigned to the identity of a TLS proxy.
    #[error("kesconf: invalid policy '{policy}': identity '{identity}' is already a TLS proxy")]
    AssignedIsProxy {
        /// Name of the policy.
        policy: String,
        /// Identity of the proxy.
        identity: Identity,
    },
    /// `transit.mount` is not a valid path for the Vault transit API.
    #[error(
        "kesconf: invalid 'transit.mount' '{0}': must be a path such as 'transit' that no other \
         API uses"
    )]
    TransitMount(String),
    /// A mount of the transit API is below another one, so requests would be ambiguous.
    #[error("invalid transit.mount: '{0}' is below another mount")]
    NestedTransitMount(String),
    /// `transit.kv_mount` is not a valid path, or overlaps with another mount.
    #[error(
        "kesconf: invalid 'transit.kv_mount' '{0}': must be a path such as 'secret' that no other \
         API uses, and must not be above or below another mount"
    )]
    KvMount(String),
    /// `aws_kms.clients_key` is not a valid key name.
    #[error("kesconf: invalid 'aws_kms.clients_key' '{0}': not a valid name for a key")]
    AwsClientsKey(String),
    /// An entry of `aws_kms.hosts` is not a host.
    #[error(
        "kesconf: invalid 'aws_kms.hosts' '{0}': must be a host name or address, with or without a \
         port"
    )]
    AwsHost(String),
    /// `aws_kms.region` or `aws_kms.account` can't be part of an ARN.
    #[error("kesconf: invalid 'aws_kms.{0}' '{1}': only letters, digits and '-' are allowed")]
    AwsArnPart(&'static str, String),
    /// A cache expiry is negative.
    #[error("kesconf: invalid {what} '{value}'")]
    NegativeExpiry {
        /// Name of the expiry setting, as shown in the error message.
        what: &'static str,
        /// The negative duration.
        value: GoDuration,
    },
    /// A log level is invalid.
    #[error("kesconf: invalid '{key}': {source}")]
    LogLevel {
        /// Full path of the setting.
        key: String,
        /// Error from parsing the level.
        source: LevelError,
    },
    /// `log.format` is neither `text` nor `json`.
    #[error("kesconf: invalid log format '{0}'")]
    LogFormat(String),
    /// A key in `log.levels` names an unknown module.
    #[error(
        "kesconf: invalid log levels: unknown module '{0}'; available modules: {known}",
        known = Module::names()
    )]
    LogModule(String),
    /// An API route has a negative timeout.
    #[error("kesconf: invalid timeout '{nanos}' for API '{path}'")]
    NegativeTimeout {
        /// The timeout in nanoseconds.
        nanos: i64,
        /// Path of the API route.
        path: String,
    },
    /// A key name is listed twice in `keys`.
    #[error("kesconf: invalid key config: key '{0}' is defined multiple times")]
    DuplicateKey(String),
    /// An entry in `keys` is not a valid key name.
    #[error(
        "kesconf: invalid key config: key '{0}' is empty, too long or contains invalid characters"
    )]
    KeyName(String),
    /// A keystore setting is missing or conflicts with another.
    #[error("kesconf: invalid {store} keystore: {problem}")]
    Keystore {
        /// Keystore type, as shown in the error message.
        store: &'static str,
        /// Description of the problem.
        problem: String,
    },
    /// The token file for Vault's Kubernetes login cannot be read.
    #[error(
        "kesconf: failed to read vault kubernetes JWT from '{}': open {}: {}",
        path.display(),
        path.display(),
        io_text(source)
    )]
    KubernetesToken {
        /// Path of the token file.
        path: PathBuf,
        /// Underlying I/O error.
        source: std::io::Error,
    },
    /// `keystore` configures more than one keystore.
    #[error("kesconf: invalid keystore config: more than once keystore specified")]
    SeveralKeystores,
    /// The `migrate` section describes a migration that is not possible.
    #[error("kesconf: invalid migrate config: {0}")]
    Migrate(String),
    /// Neither a keystore nor a cluster is configured.
    #[error("kesconf: no keystore specified")]
    NoKeystore,
    /// A setting in the `cluster` section is missing or invalid.
    #[error("kesconf: invalid cluster config: {key}: {problem}")]
    Cluster {
        /// Full path of the setting.
        key: String,
        /// Description of the problem.
        problem: String,
    },
    /// A tracing setting is invalid.
    #[error("kesconf: invalid telemetry config: {key}: {problem}")]
    Telemetry {
        /// Full path of the setting, or the name of the environment variable.
        key: String,
        /// Description of the problem.
        problem: String,
    },
    /// The configured keystore is not included in this build.
    #[error("{section}: not supported by this build (cargo feature '{feature}' is disabled)")]
    KeystoreNotCompiledIn {
        /// Section of the keystore in the configuration.
        section: &'static str,
        /// Cargo feature that enables the keystore.
        feature: &'static str,
    },
}

impl ConfigError {
    /// Returns the message up to the first quoted text that may be a secret, such as a password in
    /// the wrong place.
    pub fn without_values(&self) -> String {
        let text = self
            .to_string()
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        let quotes_only_names = matches!(
            self,
            Self::Read { .. }
                | Self::VersionType { .. }
                | Self::MissingVariable { .. }
                | Self::ProxyIsAdmin(_)
                | Self::AssignedIsAdmin { .. }
                | Self::AssignedIsProxy { .. }
                | Self::TransitMount(_)
                | Self::AwsClientsKey(_)
                | Self::AwsHost(_)
                | Self::AwsArnPart(..)
                | Self::NegativeExpiry { .. }
                | Self::NegativeTimeout { .. }
                | Self::LogLevel { .. }
                | Self::LogModule(_)
                | Self::DuplicateKey(_)
                | Self::KubernetesToken { .. }
                | Self::KeystoreNotCompiledIn { .. }
        );

        match text.split_once(['\'', '"', '`']) {
            Some((start, _)) if !quotes_only_names => {
                format!("{start}… (the server's standard error has the rest)")
            }
            _ => text,
        }
    }

    /// Attaches `hints` to the error, if there are any.
    pub(crate) fn with_hints(self, hints: Vec<String>) -> Self {
        if hints.is_empty() {
            self
        } else {
            Self::Explained {
                error: Box::new(self),
                hints,
            }
        }
    }
}

/// Formats an I/O error as Go does: without the error number and starting in lower case.
fn io_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut chars = text.chars();
    match chars.next() {
        Some(first) => first.to_lowercase().chain(chars).collect(),
        None => String::new(),
    }
}
