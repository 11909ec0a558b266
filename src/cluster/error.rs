//! Converts cluster errors to keystore errors, for the keystores that depend on the cluster.

use std::error::Error;

use keswick_keystore::StoreError;
pub(crate) use keswick_keystore::unavailable::{CLUSTER_STORE, cluster_unavailable};
use keswick_keystore::unavailable::{NodeOutdated, NodeStarting, Unconfirmed};
use keswick_raft::{ClusterError, ProposeError};
use keswick_state_machine::Rejection;

/// Converts an error of the cluster itself, such as a lost quorum or a full disk.
pub(crate) fn unavailable(error: ClusterError) -> StoreError {
    match error {
        ClusterError::Overloaded => StoreError::Overloaded {
            store: CLUSTER_STORE,
        },
        error @ (ClusterError::DiskFull(_)
        | ClusterError::DiskFullForRevocation(_)
        | ClusterError::DirectoryLost(_)) => StoreError::Full {
            store: CLUSTER_STORE,
            source: error.into(),
        },
        ClusterError::Outdated(release) => cluster_unavailable(NodeOutdated(release)),
        ClusterError::NotMember => cluster_unavailable(NodeStarting(error.to_string())),
        error => cluster_unavailable(error),
    }
}

/// Message for a key change whose outcome is unknown.
pub(crate) const TIMED_OUT: &str = "key change timed out; another node may have completed it";

/// Returns the error for a key change that ran out of time, and whose outcome is unknown.
pub(crate) fn timeout_error() -> StoreError {
    cluster_unavailable(TIMED_OUT)
}

/// Converts the error of a proposed change: either the cluster has failed, or the state machine has
/// rejected the change.
pub(crate) fn propose_error(error: ProposeError) -> StoreError {
    match error {
        ProposeError::Cluster(error) => unavailable(error),
        ProposeError::Rejected(Rejection::Exists) => StoreError::Exists,
        ProposeError::Rejected(Rejection::NotFound) => StoreError::NotFound,
        ProposeError::Rejected(Rejection::RestoreInProgress) => {
            unavailable(ClusterError::Restoring)
        }
        ProposeError::Rejected(Rejection::AwaitsMerge) => awaits_merge(),
        // A cluster that is not initialized yet has no members, so this node is still starting.
        ProposeError::Rejected(Rejection::NotBootstrapped) => unavailable(ClusterError::NotMember),
        // The keys are no longer where they were when this node built the proposal.
        ProposeError::Rejected(Rejection::OtherPlace) => {
            cluster_unavailable(KeyLocationMismatch::Moved)
        }
        ProposeError::Rejected(error @ Rejection::Paused) => cluster_unavailable(error),
        ProposeError::Rejected(Rejection::TooMany) => StoreError::Overloaded {
            store: CLUSTER_STORE,
        },
        ProposeError::Rejected(error @ (Rejection::Protected | Rejection::Essential)) => {
            StoreError::Refused(error.to_string())
        }
        ProposeError::Rejected(error @ Rejection::TooManyAttributes) => {
            StoreError::LimitReached(error.to_string())
        }
        error => failed(error),
    }
}

/// Returns the retryable error for a key that is missing after a second site has taken over the
/// cluster. The former site may have the key, until an operator merges its keys into this cluster.
pub(crate) fn awaits_merge() -> StoreError {
    cluster_unavailable(Unconfirmed(Rejection::AwaitsMerge.to_string()))
}

/// Wraps an error that has no `StoreError` variant of its own.
pub(crate) fn failed(error: impl Into<Box<dyn Error + Send + Sync>>) -> StoreError {
    StoreError::Failed {
        store: CLUSTER_STORE,
        source: error.into(),
    }
}

/// The keystore configuration of this node doesn't match where the cluster keeps its keys.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum KeyLocationMismatch {
    /// The cluster stores the keys itself, but this node is configured with an external keystore.
    #[error(
        "the cluster stores its keys itself, but this node is configured with an external \
         keystore; remove `keystore` from its configuration. If a new cluster without keys was \
         meant to use that keystore, see guide/from-minio-kes.md"
    )]
    InCluster,
    /// The keys are in an external keystore, but this node has none configured.
    #[error(
        "the cluster uses an external keystore, but none is configured on this node; add the \
         `keystore` of the other nodes to its configuration"
    )]
    Elsewhere,
    /// The keys are being migrated, but this node is not configured for a migration.
    #[error(
        "a key migration is in progress, but this node is not configured for it; add the \
         `keystore` of the other nodes to its configuration, and set `cluster.migrate: true`"
    )]
    Migrating,
    /// A migration started or ended while the request was in progress.
    #[error("the cluster's keys have been migrated; retry")]
    Moved,
}

/// Returns whether `error` means that an operation had no effect because the keys are in another
/// keystore or are being migrated.
pub(crate) fn is_wrong_key_location(error: &StoreError) -> bool {
    match error {
        StoreError::Unavailable { source, .. } => source.is::<KeyLocationMismatch>(),
        _ => false,
    }
}
