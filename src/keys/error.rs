//! Errors of key operations, and how they appear in responses, the error log and audit records.

use std::borrow::Cow;
use std::sync::Arc;

use keswick_access::audit::{AuditLogUnwritable, Overloaded};
use keswick_access::{Failure, Refusal};
use keswick_base::cluster_error::ClusterError;
use keswick_crypto::signing::SignatureError;
use keswick_keystore::StoreError;
use keswick_keystore::unavailable::{CLUSTER_STORE, NodeOutdated, NotConnected, Unconfirmed};
use keswick_telemetry::metrics::Rejection;
use keswick_wire::error::{
    DECRYPT_FAILED, DELETED_KEY_HAS_NAME, KEY_DISABLED, KEY_EXISTS, KEY_NOT_FOUND, UNFIT_ALGORITHM,
    VERSION_DISABLED, VERSION_NOT_FOUND, WRONG_PURPOSE, invalid_name, invalid_pattern,
};

use crate::cache::LoadError;
use crate::gateway::{KeyIsPending, StoreCall};

/// HTTP status and error message for a KES API response. Audit records show the status, and clients
/// match on the message.
pub type StatusAndMessage = (u16, Cow<'static, str>);

/// Response when a load limit is reached.
pub const OVERLOADED: StatusAndMessage = (503, Cow::Borrowed("server is overloaded"));

/// Response when there is no disk space for changes.
pub const DISK_FULL: StatusAndMessage = (
    503,
    Cow::Borrowed("the disk of this node or of the cluster's leader is nearly full"),
);

/// Response when the cluster has no quorum or leader, or times out.
const CLUSTER_UNAVAILABLE: StatusAndMessage =
    (503, Cow::Borrowed("cluster is temporarily unavailable"));

/// Returns the status and message for a request that the cluster couldn't process.
pub fn cluster_error_response(error: &ClusterError) -> StatusAndMessage {
    match error {
        ClusterError::LostQuorum(_) | ClusterError::Duplicated(_) => (
            503,
            format!("cluster is temporarily unavailable: {error}").into(),
        ),
        ClusterError::DiskFull(node) => (
            DISK_FULL.0,
            format!("{} (node '{node}')", DISK_FULL.1).into(),
        ),
        ClusterError::DiskFullForRevocation(_)
        | ClusterError::DirectoryLost(_)
        | ClusterError::DiskHung(_) => (503, error.to_string().into()),
        _ => CLUSTER_UNAVAILABLE,
    }
}

/// Response when an external keystore reports that it is unavailable, for example sealed or
/// overloaded.
const KEYSTORE_UNAVAILABLE: StatusAndMessage =
    (503, Cow::Borrowed("key store is temporarily unavailable"));

/// Error from a key operation.
#[derive(Clone, Debug)]
pub enum KeyError {
    /// The request is not authorized, or its audit record can't be written.
    Refused(Refusal),
    /// The key name is invalid.
    InvalidName(String),
    /// The pattern of a listing is invalid.
    InvalidPattern(String),
    /// A description, tag or alias is invalid. The text says why.
    InvalidAttribute(&'static str),
    /// The algorithm of an imported key is unknown.
    UnsupportedAlgorithm(String),
    /// The imported key has the wrong length for this algorithm.
    InvalidKeySize(String),
    /// The key has no HMAC key.
    NoHmacKey,
    /// The requested version of the key can't compute HMACs, although another version may.
    NoHmacVersion,
    /// The ciphertext can't be decrypted.
    NotAuthentic,
    /// The key was imported from Vault and derives the actual key from the request's context, but
    /// the request has none.
    MissingContext,
    /// The operation needs an encryption key and the key is a signing key, or the reverse. Contains
    /// the key's algorithm.
    WrongPurpose(String),
    /// A signing key has rejected the request.
    Signature(SignatureError),
    /// The key is disabled.
    Disabled,
    /// The ciphertext needs a version that is disabled, removed or erased. The client only learns
    /// that decryption failed.
    VersionDisabled(u32),
    /// The ciphertext names a version that the key doesn't have. The client gets the same response
    /// as for [`Self::NotAuthentic`].
    VersionMissing(u32),
    /// Only the admin may use the key, because AWS KMS client secrets are derived from it.
    ClientsKey,
    /// The named record, which decides which secrets of AWS KMS clients are valid, is damaged or
    /// lost.
    AwsSecretsUnknown(String),
    /// Encrypting the plaintext failed.
    EncryptFailed,
    /// Generating a data key failed.
    GenerateFailed,
    /// Generating a new key failed.
    CreateFailed,
    /// Generating a new key version failed.
    RotateFailed,
    /// The keystore failed.
    Store(StoreCall, Arc<StoreError>),
    /// The stored key can't be decoded.
    Corrupt(String),
    /// A load limit is reached. The client may retry.
    Overloaded,
}

impl KeyError {
    /// Creates the error for a failed keystore call.
    pub fn store(call: StoreCall, error: StoreError) -> Self {
        Self::Store(call, Arc::new(error))
    }

    /// Creates the error for a key operation that failed at the central KES server. Converts known
    /// messages back into their variants, because the Vault and AWS front ends have their own
    /// responses for those errors.
    pub(crate) fn from_central_use(error: StoreError) -> Self {
        let StoreError::RejectedByCentral { message, .. } = &error else {
            return Self::store(StoreCall::Use, error);
        };

        match (message.as_str(), message.strip_prefix(WRONG_PURPOSE)) {
            (DECRYPT_FAILED, _) => Self::NotAuthentic,
            (KEY_DISABLED, _) => Self::Disabled,
            (VERSION_NOT_FOUND, _) => Self::Signature(SignatureError::UnknownVersion),
            (VERSION_DISABLED, _) => Self::Signature(SignatureError::DisabledVersion),
            (UNFIT_ALGORITHM, _) => Self::Signature(SignatureError::UnfitAlgorithm),
            (_, Some(algorithm)) => Self::WrongPurpose(algorithm.to_owned()),
            _ => Self::store(StoreCall::Use, error),
        }
    }

    /// Creates the error for a change that the current state doesn't allow. The client sees
    /// `reason`.
    pub fn refused(reason: impl Into<String>) -> Self {
        Self::store(StoreCall::Change, StoreError::Refused(reason.into()))
    }

    /// Returns whether the keystore has confirmed that the key doesn't exist.
    pub fn is_not_found(&self) -> bool {
        matches!(
            self,
            Self::Store(_, error)
                if matches!(**error, StoreError::NotFound | StoreError::Deleted { .. })
        )
    }

    /// Returns the version that is missing or disabled, or `None` for any other error.
    pub fn unusable_version(&self) -> Option<u32> {
        match self {
            Self::VersionDisabled(number) | Self::VersionMissing(number) => Some(*number),
            _ => None,
        }
    }

    /// Returns whether the keystore or the [central server](keswick_keystore::kes::KesStore) has
    /// denied this server access.
    pub(crate) fn is_denied_by_keystore(&self) -> bool {
        matches!(self, Self::Store(_, error) if error.is_access_denied())
    }

    /// Returns whether this server is a sidecar, and its cluster has denied the client's request.
    pub fn is_forwarded_denial(&self) -> bool {
        matches!(self, Self::Store(_, error) if error.is_denial_of_client())
    }

    /// Returns the status and message for the client.
    pub fn status_and_message(&self) -> StatusAndMessage {
        let fixed = |status: u16, message: &'static str| (status, Cow::Borrowed(message));

        match self {
            Self::Refused(refusal) => (refusal.status(), refusal.to_string().into()),
            Self::InvalidName(name) => (400, invalid_name("key name", name).into()),
            Self::InvalidPattern(pattern) => (400, invalid_pattern(pattern).into()),
            Self::UnsupportedAlgorithm(name) => {
                (406, format!("algorithm '{name}' is not supported").into())
            }
            Self::InvalidKeySize(name) => (406, format!("invalid key size for '{name}'").into()),
            Self::InvalidAttribute(reason) => fixed(400, reason),
            Self::NoHmacKey | Self::NoHmacVersion => fixed(409, "key does not support HMAC"),
            Self::NotAuthentic | Self::VersionDisabled(_) | Self::VersionMissing(_) => {
                fixed(400, DECRYPT_FAILED)
            }
            Self::MissingContext => fixed(
                400,
                "missing 'context' for key derivation; the key was created as a derived key",
            ),
            Self::WrongPurpose(algorithm) => (400, [WRONG_PURPOSE, algorithm].concat().into()),
            Self::Signature(error) => match error {
                SignatureError::Mismatch => fixed(400, "the signature is not valid"),
                SignatureError::UnknownVersion => fixed(400, VERSION_NOT_FOUND),
                SignatureError::DisabledVersion => fixed(400, VERSION_DISABLED),
                SignatureError::UnfitAlgorithm => fixed(400, UNFIT_ALGORITHM),
                SignatureError::InvalidInput(reason) => fixed(400, reason),
                SignatureError::Failed => fixed(500, "failed to use the signing key"),
            },
            Self::Disabled => fixed(403, KEY_DISABLED),
            // The client gets the same response as for a request that its policy denies.
            Self::ClientsKey => Self::from(Refusal::NotAllowed).status_and_message(),
            Self::AwsSecretsUnknown(record) => {
                let message = format!(
                    "the valid AWS secrets are unknown, because the key '{record}' is damaged or \
                     lost; restore the key, or run 'kes identity aws --replace'"
                );
                (503, message.into())
            }
            Self::EncryptFailed => fixed(500, "failed to encrypt plaintext"),
            Self::GenerateFailed => fixed(500, "failed to generate encryption key"),
            Self::CreateFailed => fixed(500, "failed to create key"),
            Self::RotateFailed => fixed(500, "failed to rotate key"),
            Self::Store(call, error) => store_error_response(*call, error),
            Self::Corrupt(_) => fixed(502, "failed to read key"),
            Self::Overloaded => OVERLOADED,
        }
    }

    /// Returns error details for the server log, or `None` if there is nothing to log. The client
    /// never sees them.
    pub fn cause(&self) -> Option<String> {
        match self {
            Self::Store(_, error) => match &**error {
                // These are ordinary results, and the response already explains them.
                StoreError::NotFound
                | StoreError::Exists
                | StoreError::InvalidName { .. }
                | StoreError::Refused(_)
                | StoreError::RejectedByCentral { .. }
                | StoreError::Unsupported { .. } => None,
                error => Some(error.to_string()),
            },
            Self::Corrupt(reason) => Some(reason.clone()),
            Self::EncryptFailed
            | Self::GenerateFailed
            | Self::Signature(SignatureError::Failed)
            | Self::CreateFailed
            | Self::RotateFailed => Some("random number generator or cipher failed".to_owned()),
            Self::Overloaded => Some("overloaded: a queue is full".to_owned()),
            Self::ClientsKey => Some(
                "only the admin may use this key: it gives the secrets of AWS KMS clients"
                    .to_owned(),
            ),
            _ => None,
        }
    }

    /// Returns the rejection reason for metrics, or `None` if the error is not a rejection.
    pub fn rejection(&self) -> Option<Rejection> {
        match self {
            Self::Refused(refusal) => Some(refusal.rejection()),
            Self::ClientsKey => Some(Refusal::NotAllowed.rejection()),
            Self::Overloaded => Some(Rejection::Overload),
            Self::Store(_, error) if matches!(**error, StoreError::Overloaded { .. }) => {
                Some(Rejection::Overload)
            }
            _ => None,
        }
    }
}

/// Returns the status and message for a keystore `call` that has failed with `error`.
fn store_error_response(call: StoreCall, error: &StoreError) -> StatusAndMessage {
    match error {
        StoreError::Exists => (400, Cow::Borrowed(KEY_EXISTS)),
        StoreError::NotFound => (404, Cow::Borrowed(KEY_NOT_FOUND)),
        // The keystore has soft-deleted the key: it can't be used, but still occupies its name.
        StoreError::Deleted { .. } => match call {
            StoreCall::Get
            | StoreCall::Use
            | StoreCall::Delete
            | StoreCall::Rotate
            | StoreCall::Change => (404, Cow::Borrowed(KEY_NOT_FOUND)),
            StoreCall::Create => (502, Cow::Borrowed(DELETED_KEY_HAS_NAME)),
            StoreCall::List | StoreCall::Status => failed_call_response(call),
        },
        StoreError::Unavailable { store, source } => unavailable_response(store, &**source),
        // The keystore hasn't failed, so the client may retry on this or another node.
        StoreError::Overloaded { .. } => OVERLOADED,
        // If the source is a `ClusterError`, its response names the node whose disk is full.
        StoreError::Full { source, .. } => source
            .downcast_ref()
            .map_or(DISK_FULL, cluster_error_response),
        StoreError::Unsupported { source, .. } => (501, source.to_string().into()),
        StoreError::Refused(reason) => (409, reason.clone().into()),
        StoreError::LimitReached(reason) => (507, reason.clone().into()),
        StoreError::RejectedByCentral { status, message } => (*status, message.clone().into()),
        StoreError::InvalidName { .. } => (400, error.to_string().into()),
        StoreError::Unreachable { .. }
        | StoreError::NotAuthentic { .. }
        | StoreError::Failed { .. } => failed_call_response(call),
    }
}

/// Returns the status and message for the keystore `store`, which is unavailable because of
/// `source`.
fn unavailable_response(
    store: &str,
    source: &(dyn std::error::Error + Send + Sync + 'static),
) -> StatusAndMessage {
    if source.is::<NotConnected>() {
        let message = "server is starting: waiting for the keystore";
        return (503, Cow::Borrowed(message));
    }
    // The messages of these errors are written for clients. The cause of an external keystore's
    // failure appears only in the log.
    if source.is::<KeyIsPending>() || source.is::<Unconfirmed>() {
        return (503, source.to_string().into());
    }
    if store != CLUSTER_STORE {
        return KEYSTORE_UNAVAILABLE;
    }

    if let Some(outdated) = source.downcast_ref::<NodeOutdated>() {
        return (503, outdated.to_string().into());
    }
    source
        .downcast_ref()
        .map_or(CLUSTER_UNAVAILABLE, cluster_error_response)
}

/// Returns a response that names the failed `call`, but not the cause.
fn failed_call_response(call: StoreCall) -> StatusAndMessage {
    let message = match call {
        StoreCall::Create => "failed to create key",
        StoreCall::Get | StoreCall::Use | StoreCall::Status => "failed to read key",
        StoreCall::Delete => "failed to delete key",
        StoreCall::List => "failed to list keys",
        StoreCall::Rotate => "failed to rotate key",
        StoreCall::Change => "failed to change key",
    };
    (502, Cow::Borrowed(message))
}

impl Failure for KeyError {
    fn status(&self) -> u16 {
        self.status_and_message().0
    }

    fn is_denied(&self) -> bool {
        match self {
            Self::Refused(refusal) => refusal.is_denied(),
            Self::ClientsKey => true,
            // Only a sidecar forwards a denial. Other edge servers report a keystore failure.
            _ => self.is_forwarded_denial(),
        }
    }
}

impl From<Refusal> for KeyError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<LoadError> for KeyError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::NotFound => Self::store(StoreCall::Get, StoreError::NotFound),
            LoadError::Store(error) => Self::Store(StoreCall::Get, error),
            LoadError::Corrupt(reason) => Self::Corrupt(reason.to_string()),
        }
    }
}

impl From<Overloaded> for KeyError {
    fn from(_: Overloaded) -> Self {
        Self::Overloaded
    }
}

impl From<AuditLogUnwritable> for KeyError {
    fn from(error: AuditLogUnwritable) -> Self {
        Self::Refused(error.into())
    }
}
