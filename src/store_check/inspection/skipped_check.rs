//! Describes a [`SkippedCheck`] in a diagnosis.

use keswick_http_client::RemoteError;
use keswick_providers::aws::s3::malformed;
use serde::{Deserialize, Serialize};

/// A *skipped check*: the reason why something about the object store could not be checked.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct SkippedCheck {
    /// Class of the cause, which determines the advice and whether to retry.
    pub(crate) obstacle: Obstacle,
    /// Description of the cause. It may contain text from the store.
    pub(crate) cause: String,
}

/// A class of causes that have the same remedy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Obstacle {
    /// The store has not responded.
    Unreachable,
    /// The request was not sent, because the store has not responded to the previous ones.
    NotSent,
    /// The TLS handshake has failed, usually because of the store's certificate.
    Tls,
    /// The store asks for fewer requests.
    Overload,
    /// The store or a proxy has responded with a 5xx status.
    ServerError,
    /// The store can't use its key server.
    KeyServer,
    /// The store can't decrypt an object that the request needs. If a listing fails for this
    /// reason, the error doesn't say which object it is.
    UnreadableObject,
    /// The user lacks a right.
    Denied,
    /// The access key or the session token is unknown or has expired.
    Credentials,
    /// The secret key is wrong, or a proxy has changed the request.
    Signature,
    /// The clocks of this machine and of the store differ.
    Clock,
    /// The request has not reached MinIO's API, but its console or another path.
    Console,
    /// The bucket doesn't exist, or has no object with the prefix.
    NotFound,
    /// The object is in a remote tier, and the user has not allowed the diagnosis to read remote
    /// tiers.
    Tier,
    /// The store can't read the object from its remote tier.
    TierFailure,
    /// The bucket's first entries are empty objects or delete markers, so none suits a test read.
    NoSample,
    /// The name of the object can't be requested.
    Name,
    /// The response is not that of an object store, or is incomplete.
    Unexpected,
}

impl SkippedCheck {
    /// Creates a `SkippedCheck` with the description `cause`.
    pub(crate) fn new(obstacle: Obstacle, cause: impl Into<String>) -> Self {
        Self {
            obstacle,
            cause: cause.into(),
        }
    }

    /// Describes a response of the store that has this `problem`.
    pub(super) fn malformed(problem: &str) -> Self {
        malformed(problem).into()
    }

    /// Returns whether the cause is transient, so that a later attempt may succeed.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(
            self.obstacle,
            Obstacle::Unreachable
                | Obstacle::NotSent
                | Obstacle::Overload
                | Obstacle::ServerError
                | Obstacle::KeyServer
        )
    }
}

impl From<RemoteError> for SkippedCheck {
    fn from(error: RemoteError) -> Self {
        let obstacle = match &error {
            RemoteError::CircuitOpen { cause, .. } => {
                return Self::new(Obstacle::NotSent, &cause.text);
            }
            RemoteError::Overloaded => Obstacle::NotSent,
            error if error.is_tls_mismatch() => Obstacle::Tls,
            error if error.is_transport_error() => Obstacle::Unreachable,
            _ => Obstacle::Unexpected,
        };
        Self::new(obstacle, error.to_string())
    }
}
