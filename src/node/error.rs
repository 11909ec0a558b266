//! Errors that occur when a node starts or reloads its configuration.

use std::path::PathBuf;

use keswick_access::audit::AuditLogError;
use keswick_access::authz::policy_set::PolicySetError;
use keswick_api::ingress::tls::TlsError;
use keswick_base::os::os_error;
use keswick_base::os::support::NeedsUnix;
use keswick_base::tasks::thread_counts::ThreadCountError;
use keswick_base::text::redaction::{redact_keys, redact_urls};
use keswick_config::ConfigError;
use keswick_crypto::api_key::ApiKeyError;
use keswick_crypto::random::RandomError;
use keswick_crypto::tls::certificate::CertificateError;
use keswick_keys::predefined_keys::EnsureKeysError;
use keswick_keystore::StoreError;
use keswick_keystore::migration::{CutOverError, KeystoreUnusable, MigrationStartError};
use keswick_keystore::replacement::KeystoreMismatch;
use keswick_raft::RecoveryError;
use keswick_storage::OpenError;
use keswick_telemetry::otlp::ExportSettingsError;
use keswick_wire::diagnosis::NO_INODES;

/// Reason why a node can't start or can't reload its configuration.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The configuration needs a feature that only Unix systems have.
    #[error(transparent)]
    NeedsUnix(#[from] NeedsUnix),
    /// The threads do not fit the limits of the process.
    #[error(transparent)]
    Threads(#[from] ThreadCountError),
    /// The configuration is not valid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The listen address is not valid.
    #[error("{0}")]
    Address(String),
    /// A file or a policy that `transit.login` or `transit.token_secrets` names is missing or
    /// invalid.
    #[error("{0}")]
    Login(String),
    /// The address cannot be bound.
    #[error("listen tcp {address}: bind: {reason}")]
    Bind {
        /// The listen address.
        address: String,
        /// Error message from the operating system.
        reason: String,
    },
    /// The TLS files are not usable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The policies are not valid.
    #[error(transparent)]
    Policies(#[from] PolicySetError),
    /// A reload has failed to open the unchanged keystore again, and has applied the other
    /// settings.
    #[error(
        "{0}. The keystore, `keys`, `cache`, the root keys, the join secrets and `cluster.migrate` \
         stay as they were; all other settings are applied"
    )]
    KeystoreNotReloaded(Box<Self>),
    /// A start has failed, and this user can't write some of the node's files. The string names
    /// them and the remedy.
    #[error("{0}; {1}")]
    InaccessibleFiles(Box<Self>, String),
    /// The configuration of a [sidecar](keswick_keystore::kes::KesStore) and its client certificate
    /// have different identities.
    #[error(
        "sidecar.yml and client.crt belong to different identities; install all files from one \
         directory of 'kes access grant'"
    )]
    MixedSidecarFiles,
    /// A reload would change the identity of a sidecar, and lock its running application out.
    #[error("the files belong to another identity; restart sidecar and application together")]
    OtherSidecarIdentity,
    /// A reload would turn on `tls.auth`, which rejects the admin that has requested it.
    #[error(
        "'tls.auth: on' would lock out the admin that has sent this request, and every other \
         client with an API key or without a certificate from 'tls.ca'; give the clients such \
         certificates first, and reload with one. SIGHUP or a restart still applies the file"
    )]
    AdminLockedOut,
    /// The keystore cannot be opened.
    #[error("{0}")]
    OpenStore(String),
    /// The keystore doesn't respond, or reports that it is unavailable.
    #[error("{0}")]
    KeystoreUnavailable(String),
    /// The data directory can't be opened, because its disk is full.
    #[error("cluster: {0}")]
    DiskFull(Box<OpenError>),
    /// The data directory can't be opened, because its disk can't take more files.
    #[error("cluster: {0}; the directory {NO_INODES}")]
    NoInodes(Box<OpenError>),
    /// A migration has marked the keystore as unusable: it has not received all keys yet, or its
    /// keys have moved to another keystore.
    #[error("keystore: {0}")]
    OutOfUse(#[from] KeystoreUnusable),
    /// Keys cannot migrate between the configured keystores.
    #[error("migrate: {0}")]
    MigrationNotStarted(#[from] MigrationStartError),
    /// The new keystore is missing keys that the current keystore has.
    #[error("keystore: {0}")]
    LosesKeys(#[from] KeystoreMismatch),
    /// The new configuration would end a running migration before all keys are copied.
    #[error("migrate: {0}")]
    NotCutOver(#[from] CutOverError),
    /// The cluster components of this node can't start or can't reload their configuration.
    #[error("cluster: {0}")]
    Cluster(String),
    /// A cluster component of this node, such as its storage or Raft, has returned this error.
    #[error("cluster: {0}")]
    ClusterComponent(Box<dyn std::error::Error + Send + Sync>),
    /// The data directory belongs to a node that has never been a member of a cluster.
    #[error("cluster: {}", RecoveryError::NotMember)]
    NeverJoined,
    /// A root key can only be unlocked with key shares. The string says which shares are needed.
    #[error("cluster: {0}; 'kes cluster root-key combine' gives the key itself")]
    SharesNeeded(String),
    /// The keystore cannot be reached.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The keystore has lost keys, or a predefined key cannot be created.
    #[error(transparent)]
    PredefinedKey(#[from] EnsureKeysError),
    /// A predefined key has an invalid name.
    #[error(
        "kesconf: invalid key config: key name '{0}' is empty, too long or contains invalid \
         characters"
    )]
    PredefinedKeyName(String),
    /// The settings for exporting traces or metrics are not usable.
    #[error("telemetry: {0}")]
    Export(#[from] ExportSettingsError),
    /// The CA certificates for a trace or metrics collector can't be read.
    #[error("telemetry: open {}: {}", path.display(), os_error::reason(source))]
    ReceiverCa {
        /// Path of the CA file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The audit log can't be opened.
    #[error(transparent)]
    Audit(#[from] AuditLogError),
    /// The random number generator failed.
    #[error(transparent)]
    Random(#[from] RandomError),
    /// The certificate of a development server can't be created.
    #[error("failed to create a development certificate: {0}")]
    Certificate(rcgen::Error),
    /// A certificate can't be created, see [`CertificateError`].
    #[error(transparent)]
    CertificateRequest(#[from] CertificateError),
    /// An API key can't be generated or parsed, see [`ApiKeyError`].
    #[error(transparent)]
    ApiKey(#[from] ApiKeyError),
    /// The operating system failed to create a thread, runtime or socket.
    #[error("failed to initialize {what}: {source}")]
    System {
        /// The resource that couldn't be initialized.
        what: &'static str,
        /// The underlying operating system error.
        source: std::io::Error,
    },
    /// An actor didn't accept or respond to a message.
    #[error("the {0} actor does not respond")]
    ActorUnresponsive(&'static str),
}

impl NodeError {
    /// Returns the message for a client of the API, who may have no right to read the secrets in
    /// the server's files.
    pub fn without_secrets(&self) -> String {
        let text = match self {
            Self::Config(error) => error.without_values(),
            Self::KeystoreNotReloaded(cause) => {
                // `OpenStore` displays its text unchanged, so it can carry the redacted cause.
                let redacted_cause = Self::OpenStore(cause.without_secrets());
                return Self::KeystoreNotReloaded(Box::new(redacted_cause)).to_string();
            }
            error => error.to_string(),
        };
        redact_urls(&redact_keys(&text))
    }

    /// Returns whether the error is transient, so that a retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::KeystoreUnavailable(_) | Self::DiskFull(_) | Self::NoInodes(_) => true,
            Self::PredefinedKey(error) => error.is_transient(),
            Self::Store(error)
            | Self::OutOfUse(KeystoreUnusable::Store(error))
            | Self::MigrationNotStarted(
                MigrationStartError::Store(error)
                | MigrationStartError::OutOfUse(KeystoreUnusable::Store(error)),
            ) => error.is_transient(),
            _ => false,
        }
    }

    /// Adds the name of a configuration `section` to an error from opening a keystore.
    /// `KeystoreUnavailable` keeps its variant, so that it is still retried. Every other error
    /// becomes `OpenStore`.
    pub(crate) fn in_section(self, section: &str) -> Self {
        match self {
            Self::KeystoreUnavailable(text) => {
                Self::KeystoreUnavailable(format!("{section}: {text}"))
            }
            error => Self::OpenStore(format!("{section}: {error}")),
        }
    }
}
