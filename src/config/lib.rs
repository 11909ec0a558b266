//! Parses and validates the configuration file.
//!
//! `node` parses YAML into a tree that keeps line numbers and spelling, and `reader` provides typed
//! access to that tree. `file` holds the settings as written, and `resolve` validates them and
//! builds the `Config`.
//!
//! This crate opens no connections. Parsing opens no other files, except to check that the token
//! file of `keystore.vault.kubernetes` is readable. The root keys of a cluster are read later,
//! through [`KeySource::read`], when the node starts.
//!
//! To add a setting:
//!
//! 1. Read it in the module of its section, or else in `file.rs`. Read the path of a certificate
//!    with `Reader::certificate_file`, so that the server watches its expiry.
//! 2. Validate it in the same module or in `resolve.rs`, and add it to `Config` or to the type of
//!    its section. `cluster/mod.rs` has further steps for the `cluster` section.
//! 3. Load it in `node/startup/prepare.rs`. In `node/run.rs`, apply it at a reload, or report that
//!    it needs a restart. Decide in `node/config_summary.rs` whether members must agree on it.
//! 4. Give it a row in `docs/reference/configuration.md`, which a test asks for. Support bundles
//!    show a text only if `listing.rs` names its setting. If some configurations ignore the
//!    setting, warn in `ineffective.rs`.

pub mod audit;
mod aws_kms;
mod cache;
mod client_certificates;
pub mod cluster;
pub mod edit;
pub mod env;
pub mod error;
mod file;
mod identities;
mod ineffective;
pub mod keystore;
mod lenient_yaml;
pub mod level;
mod listing;
mod login;
mod look_alikes;
mod node;
mod reader;
mod resolve;
mod secret_files;
mod section;
pub mod telemetry;
#[cfg(test)]
mod tests;
mod transit;

use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_base::identity::Identity;
use keswick_base::secret::SecretString;
use keswick_base::text::decoding;
use keswick_telemetry::levels::Module;
use zeroize::Zeroizing;

pub use audit::AuditConfig;
pub use aws_kms::AwsKmsConfig;
pub use cache::CacheConfig;
pub use cluster::{ClusterConfig, KeySource, SharedSecretKind, SharedSecretLocation};
pub use error::ConfigError;
pub use file::{parse_switch, void_restrictions};
pub use keystore::KeystoreConfig;
pub use level::LogLevel;
pub use node::YamlSubtreeFingerprint;
pub use telemetry::{ExportConfig, TelemetryConfig};
pub use transit::TransitConfig;

/// Maximum size of a configuration file. Enough for tens of thousands of policies.
pub const FILE_BYTES_MAX: usize = 16 << 20;

/// The validated configuration. Doesn't implement `Debug` because it contains secrets.
pub struct Config {
    /// Listen address as `IP:PORT`. Validated only at server startup, because the command line can
    /// override it.
    pub address: Option<String>,
    /// Identity of the admin, who is allowed to do everything.
    pub admin: Identity,
    /// Server certificate and client authentication settings.
    pub tls: TlsConfig,
    /// Policies in file order. [`keswick_access::authz::policy_set::PolicySet::new`] validates
    /// their names and identities.
    pub policies: Vec<PolicyConfig>,
    /// Expiry settings of the key cache.
    pub cache: CacheConfig,
    /// Per-route API settings, in file order. Entries with an unknown path are ignored.
    pub api: Vec<RouteConfig>,
    /// Settings of the Vault transit API, or `None` if it is disabled.
    pub transit: Option<TransitConfig>,
    /// Settings of the AWS KMS API.
    pub aws_kms: AwsKmsConfig,
    /// Logging settings.
    pub log: LogConfig,
    /// Keys to create at startup, in this order. The names are valid and unique.
    pub keys: Vec<String>,
    /// Where keys are stored. With a cluster and an external keystore, the cluster decides which
    /// node may create each key.
    pub keystore: KeystoreConfig,
    /// Fingerprint of the `keystore` section, or `None` if the section is missing or too large.
    pub keystore_fingerprint: Option<YamlSubtreeFingerprint>,
    /// Whether to allow switching to a keystore that lacks some of the previous keystore's keys.
    pub allow_missing_keys: bool,
    /// Settings for migrating keys from another keystore, or `None` if no migration is configured.
    pub migrate: Option<MigrateConfig>,
    /// Cluster settings, or `None` for a standalone server.
    pub cluster: Option<ClusterConfig>,
    /// Settings for collecting and exporting traces and metrics.
    pub telemetry: TelemetryConfig,
    /// Settings of the audit log file, or `None` if it is disabled.
    pub audit: Option<AuditConfig>,
    /// One-line warnings about ineffective settings, such as unknown YAML keys or patterns that
    /// look like globs.
    pub warnings: Vec<String>,
    /// The configured settings without secrets, one per line.
    pub listing: String,
    /// The certificate files of all sections, as pairs of the setting and the file.
    pub certificate_files: Vec<(String, PathBuf)>,
}

/// Settings of the `migrate` section.
pub struct MigrateConfig {
    /// The keystore that keys are migrated from.
    pub from: KeystoreConfig,
    /// Fingerprint of the `migrate.from` section.
    pub from_fingerprint: Option<YamlSubtreeFingerprint>,
}

/// Settings of the `tls` section.
pub struct TlsConfig {
    /// File with the private key.
    pub key: PathBuf,
    /// File with the certificate and its chain.
    pub cert: PathBuf,
    /// Password of the private key.
    pub password: Option<SecretString>,
    /// Whether client certificates must be signed by a trusted CA. If not, any certificate is
    /// accepted.
    pub verify_clients: bool,
    /// File or directory with CA certificates to trust in addition to the system roots.
    pub ca: Option<PathBuf>,
    /// Identities of proxies that may forward requests on behalf of clients. A proxy is never the
    /// admin and has no policy.
    pub proxy_identities: Vec<Identity>,
    /// Header in which a proxy forwards its client's certificate.
    pub proxy_cert_header: Option<String>,
    /// Whether a proxy's own address is recorded instead of the one in `X-Forwarded-For`.
    pub ignores_forwarded_for: bool,
}

/// A policy from the `policy` section.
pub struct PolicyConfig {
    /// Name of the policy.
    pub name: String,
    /// Allow rules.
    pub allow: Vec<String>,
    /// Deny rules.
    pub deny: Vec<String>,
    /// Identities assigned to the policy. Never includes the admin or a proxy.
    pub identities: Vec<Identity>,
}

/// Settings for one route, from the `api` section.
pub struct RouteConfig {
    /// Path of the route. Ends with a slash if the route takes an argument.
    pub path: String,
    /// Whether the route is accessible without authentication. Ignored for routes that could reveal
    /// a key.
    pub skip_auth: bool,
    /// Request timeout, or `None` for the route's default.
    pub timeout: Option<Duration>,
}

/// Settings of the `log` section.
pub struct LogConfig {
    /// Minimum level for the error log.
    pub error: LogLevel,
    /// Per-module overrides of the error log level.
    pub modules: Vec<(Module, LogLevel)>,
    /// Minimum log level for audit events. All audit events are logged at INFO.
    pub audit: LogLevel,
    /// Console format of the error log and of audit events.
    pub format: LogFormat,
}

/// Console format of log records. MinIO KES only supports text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogFormat {
    /// `time=... level=INFO msg="..."`.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Reads a configuration file and resolves its references to environment variables.
///
/// # Errors
///
/// Fails if the file can't be read or [`parse`] rejects it.
pub fn load(path: &Path) -> Result<Config, ConfigError> {
    let read_error = |verb| {
        move |source| ConfigError::Read {
            verb,
            path: path.to_owned(),
            source,
        }
    };

    let file = std::fs::File::open(path).map_err(read_error("open"))?;
    let mut yaml = Zeroizing::new(Vec::new());
    let limit = u64::try_from(FILE_BYTES_MAX).unwrap_or(u64::MAX);
    file.take(limit.saturating_add(1))
        .read_to_end(&mut yaml)
        .map_err(read_error("read"))?;

    parse(&yaml, &env::process_variable)
}

/// Parses a configuration. `env` looks up environment variables.
///
/// # Errors
///
/// Returns the first error in this order: YAML syntax, `version`, a missing variable, type errors
/// (reported together), and invalid sections. Sections are checked in the same order as in MinIO
/// KES.
pub fn parse(yaml: &[u8], env: env::Lookup<'_>) -> Result<Config, ConfigError> {
    if yaml.len() > FILE_BYTES_MAX {
        return Err(ConfigError::TooLarge {
            limit: FILE_BYTES_MAX,
        });
    }

    let yaml = decoding::utf8(yaml);
    let text = std::str::from_utf8(&yaml).map_err(|error| {
        let valid = yaml.get(..error.valid_up_to()).unwrap_or_default();
        ConfigError::Syntax {
            line: 1 + valid.iter().filter(|&&byte| byte == b'\n').count(),
            problem: "invalid UTF-8; save the file as UTF-8".to_owned(),
        }
    })?;

    let mut file = file::File::parse(text, env)
        .map_err(|error| error.with_hints(look_alikes::look_alike_hints(text)))?;

    let mut hints = std::mem::take(&mut file.hints);
    let given = std::mem::take(&mut file.given);
    let mut config = resolve::resolve(file).map_err(|error| {
        hints.extend(look_alikes::look_alike_hints(text));
        error.with_hints(hints)
    })?;

    config.warnings.extend(given.warnings(&config));
    Ok(config)
}
