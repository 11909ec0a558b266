//! Request errors, independent of how an API reports them to the client.

use std::borrow::Cow;
use std::sync::Arc;

use keswick_access::Refusal;
use keswick_access::audit::{AuditLogUnwritable, Overloaded};
use keswick_base::phase::Phase;
use keswick_base::secret_path::InvalidSecretPath;
use keswick_cluster::{
    MigrationError, NodeSealed, PolicyChangeError, RestoreError, RotationError, SaveSnapshotError,
    SecretError, UnusableShare,
};
use keswick_crypto::at_rest::KeyShareError;
use keswick_keys::KeyError;
use keswick_keys::gateway::StoreCall;
use keswick_raft::{MembershipError, SnapshotReadError};
use keswick_telemetry::metrics::Rejection;
use keswick_wire::reload::ReloadReport;

/// Why a request failed. `error_reply.rs` maps each variant to a response.
#[derive(Debug)]
pub enum ApiError {
    /// The request was rejected before its handler ran.
    Refused(Refusal),
    /// A starting MinIO may not use its default key.
    ObjectStoreDenied,
    /// The client may not create a key, and can't use an existing key of that name either.
    CreateDenied,
    /// The client may not create a key, and it is unknown whether a usable key has that name.
    KeyStateUnknown,
    /// A key operation failed.
    Key(KeyError),
    /// An operation on a KV secret was rejected. A failure of the cluster is a [`Self::Key`].
    Secret(SecretError),
    /// A TLS proxy forwarded no client certificate.
    NoForwardedCertificate,
    /// A TLS proxy forwarded more than one client certificate.
    SeveralForwardedCertificates,
    /// A TLS proxy forwarded a value that is not a certificate.
    InvalidForwardedCertificate,
    /// A forwarded certificate is not trusted.
    UntrustedForwardedCertificate,
    /// The certificate of an open connection has expired, or is no longer trusted after a reload.
    /// The client may have a newer one.
    OutdatedConnection,
    /// A request has arrived at the port of another API.
    WrongPort,
    /// The request of an edge server names another cluster.
    OtherCluster,
    /// The route doesn't accept this HTTP method.
    MethodNotAllowed {
        /// Method of the request.
        received: String,
        /// Method that the route accepts.
        expected: &'static str,
    },
    /// The policy name is invalid.
    InvalidPolicyName(String),
    /// The identity is invalid.
    InvalidIdentity(String),
    /// The pattern of a list request is invalid.
    InvalidPattern(String),
    /// A policy pattern contains control characters or invisible characters.
    DeceptivePattern(String),
    /// The request body is invalid.
    InvalidBody,
    /// The request needs a body, but has an empty one of undeclared length. The client may retry.
    LostBody,
    /// The request body exceeds this number of bytes.
    BodyTooLarge(usize),
    /// The body of a key import request is invalid.
    InvalidImportBody,
    /// The request is invalid. Contains the message for the client.
    Unusable(Cow<'static, str>),
    /// The key that a client wants to import was removed, and can still be restored.
    KeyRemoved,
    /// The ciphertext was not encrypted with the requested key.
    WrongKey,
    /// A signing key or its first version is disabled. Contains the message, in which AWS KMS
    /// clients expect the ARN.
    DisabledForAws(String),
    /// An alias with this name exists already.
    AliasExists(String),
    /// No alias has this name.
    AliasNotFound(String),
    /// The key used to derive AWS client secrets is unavailable. This is separate from `Key`, so
    /// that clients don't blame the key they requested.
    NoClientsKey(KeyError),
    /// The JWT of a login has failed a check. Contains the HTTP status.
    LoginRejected(u16),
    /// The JWT of a login could not be checked. The client may retry.
    LoginUnavailable,
    /// There is no such policy.
    PolicyNotFound,
    /// There is no such identity.
    IdentityNotFound,
    /// The readiness check could not reach the keystore.
    NotReachable,
    /// The readiness check got an error from the keystore, or the request needs a cluster and the
    /// node has none.
    NotAvailable,
    /// A capacity limit is reached. The client may retry.
    Overloaded,
    /// The memory for requests in flight is used up. The client may retry.
    MemoryLimit,
    /// The request timed out.
    TimedOut,
    /// A change has failed with this status and message, but may have been made.
    ResultUnknown(u16, Cow<'static, str>),
    /// The body did not arrive in time.
    BodyTimedOut,
    /// A change of the cluster membership failed.
    Membership(MembershipError),
    /// Creating a snapshot file failed.
    NoSnapshot(Arc<SaveSnapshotError>),
    /// A member has not delivered a scheduled snapshot file.
    SnapshotNotRead(SnapshotReadError),
    /// Restoring a snapshot file failed.
    NotRestored(Arc<RestoreError>),
    /// The log module is unknown.
    UnknownLogModule(String),
    /// The log level is invalid.
    InvalidLogLevel(String),
    /// A reload has not applied all settings.
    NotReloaded(Box<ReloadReport>),
    /// The node is not ready, for a reason other than the keystore.
    NotReady(Phase),
    /// The node is sealed and waiting for key shares.
    Sealed(NodeSealed),
    /// The cluster's feature level is too low to serve clients, for this reason.
    Upgrading(String),
    /// This node can't use the submitted key share.
    UselessShare(UnusableShare),
    /// The submitted value is not a key share.
    InvalidShare(KeyShareError),
    /// There is no restore with this ID.
    UnknownRestore,
    /// The chunk offset in a snapshot file upload is not a number.
    InvalidOffset,
    /// Rotating the root key failed.
    RootKeyNotRotated(Arc<RotationError>),
    /// Starting or finishing a key migration failed.
    NotMigrated(Arc<MigrationError>),
    /// Changing a policy or a policy assignment failed.
    PolicyNotChanged(Arc<PolicyChangeError>),
    /// Encoding the metrics failed.
    MetricsFailed,
}

impl ApiError {
    /// Returns the rejection reason to report in metrics, or `None` if this error is not a
    /// rejection.
    pub fn rejection(&self) -> Option<Rejection> {
        Some(match self {
            Self::Refused(refusal) => refusal.rejection(),
            Self::ObjectStoreDenied | Self::CreateDenied => Rejection::Policy,
            Self::Key(error) => return error.rejection(),
            Self::NoForwardedCertificate
            | Self::SeveralForwardedCertificates
            | Self::InvalidForwardedCertificate
            | Self::UntrustedForwardedCertificate
            | Self::LoginRejected(_)
            | Self::OutdatedConnection => Rejection::Identity,
            Self::WrongPort | Self::OtherCluster => Rejection::Route,
            Self::MethodNotAllowed { .. } => Rejection::Method,
            Self::Overloaded | Self::MemoryLimit => Rejection::Overload,
            Self::BodyTimedOut => Rejection::SlowBody,
            Self::TimedOut => Rejection::TimedOut,
            Self::NotReady(_) | Self::Sealed(_) | Self::Upgrading(_) | Self::KeyStateUnknown => {
                Rejection::NotServing
            }
            _ => return None,
        })
    }

    /// Returns whether the error is about the content of the request body.
    pub(crate) fn is_about_body(&self) -> bool {
        matches!(
            self,
            Self::InvalidBody
                | Self::InvalidImportBody
                | Self::InvalidShare(_)
                | Self::Unusable(_)
                | Self::Key(KeyError::MissingContext)
        )
    }

    /// Returns the cause for the error log, or `None` if there is nothing to log.
    pub(crate) fn cause(&self) -> Option<String> {
        match self {
            Self::Key(error) => error.cause(),
            Self::NoClientsKey(error) => {
                let cause = error
                    .cause()
                    .unwrap_or_else(|| error.status_and_message().1.into_owned());
                Some(format!(
                    "failed to use the key 'aws_kms.clients_key': {cause}"
                ))
            }
            Self::InvalidBody | Self::InvalidImportBody => Some("invalid request body".to_owned()),
            Self::NoSnapshot(error) => Some(error.to_string()),
            // The task that runs the restore logs the outcome, even if the client has disconnected.
            Self::NotRestored(_) => None,
            Self::RootKeyNotRotated(error) => Some(error.to_string()),
            Self::NotMigrated(error) => Some(error.to_string()),
            Self::PolicyNotChanged(error) => match &**error {
                PolicyChangeError::Propose(error) => Some(error.to_string()),
                _ => None,
            },
            Self::MetricsFailed => Some("failed to encode metrics".to_owned()),
            Self::Overloaded => KeyError::Overloaded.cause(),
            Self::MemoryLimit => Some(
                "overloaded: the memory for requests in flight is used up; see reference/limits.md"
                    .to_owned(),
            ),
            Self::TimedOut => Some("request timed out".to_owned()),
            _ => None,
        }
    }
}

impl From<MembershipError> for ApiError {
    fn from(error: MembershipError) -> Self {
        Self::Membership(error)
    }
}

impl From<SaveSnapshotError> for ApiError {
    fn from(error: SaveSnapshotError) -> Self {
        Self::NoSnapshot(Arc::new(error))
    }
}

impl From<RestoreError> for ApiError {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Unknown => Self::UnknownRestore,
            error => Self::NotRestored(Arc::new(error)),
        }
    }
}

impl From<RotationError> for ApiError {
    fn from(error: RotationError) -> Self {
        Self::RootKeyNotRotated(Arc::new(error))
    }
}

impl From<MigrationError> for ApiError {
    fn from(error: MigrationError) -> Self {
        Self::NotMigrated(Arc::new(error))
    }
}

impl From<PolicyChangeError> for ApiError {
    fn from(error: PolicyChangeError) -> Self {
        Self::PolicyNotChanged(Arc::new(error))
    }
}

impl From<KeyError> for ApiError {
    fn from(error: KeyError) -> Self {
        Self::Key(error)
    }
}

impl From<SecretError> for ApiError {
    fn from(error: SecretError) -> Self {
        match error {
            SecretError::Store(error) => Self::Key(KeyError::store(StoreCall::Get, error)),
            error => Self::Secret(error),
        }
    }
}

impl From<InvalidSecretPath> for ApiError {
    fn from(error: InvalidSecretPath) -> Self {
        Self::Unusable(error.to_string().into())
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Overloaded> for ApiError {
    fn from(_: Overloaded) -> Self {
        Self::Overloaded
    }
}

impl From<AuditLogUnwritable> for ApiError {
    fn from(error: AuditLogUnwritable) -> Self {
        Self::Refused(error.into())
    }
}
