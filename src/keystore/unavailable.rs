//! Errors for a cluster that is temporarily unable to serve a keystore request.

use crate::StoreError;

/// Short name of the cluster in messages.
pub const CLUSTER_STORE: &str = "cluster";

/// The cluster uses a feature that this node's release doesn't support.
#[derive(Clone, Debug, thiserror::Error)]
#[error("this node must be updated to {0}")]
pub struct NodeOutdated(
    /// The release that this node must be updated to.
    pub String,
);

/// Builds a retryable error for a request that the cluster can't currently confirm or reject.
pub fn cluster_unavailable(
    reason: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> StoreError {
    StoreError::Unavailable {
        store: CLUSTER_STORE,
        source: reason.into(),
    }
}

/// The node can't confirm the result. Holds the reason, which is returned to the client.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unconfirmed(pub String);

/// Builds the retryable error of a node in the phase `decrypt only`. `reason` explains why the
/// request is not served.
pub fn no_quorum_for(reason: &str) -> StoreError {
    cluster_unavailable(Unconfirmed(format!(
        "this node has no quorum and only decrypts: {reason}"
    )))
}

/// This node is not a member of its cluster yet. Holds the message for the client.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NodeStarting(pub String);

/// The keystore has not been available since the server started. Holds the last error, which
/// clients don't get.
#[derive(Debug, thiserror::Error)]
#[error("not available since the start: {0}")]
pub struct NotConnected(String);

/// Builds the retryable error of a keystore that has not been available since the server started.
pub fn not_connected(reason: &str) -> StoreError {
    StoreError::Unavailable {
        store: "keystore",
        source: NotConnected(reason.to_owned()).into(),
    }
}

/// Returns whether `error` only means that this node is still waiting for its cluster or its
/// keystore. This doesn't count as a keystore failure.
pub fn is_node_starting(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::Unavailable { source, .. }
            if source.is::<NodeStarting>() || source.is::<NotConnected>()
    )
}

/// Returns whether `error` means that the cluster can't serve this node, as opposed to a failure of
/// an external keystore.
pub fn is_cluster_outage(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::Unavailable { store, .. } | StoreError::Full { store, .. }
            if *store == CLUSTER_STORE
    )
}
