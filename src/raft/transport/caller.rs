//! Identifies the node that has made a call.

use keswick_storage::{NodeId, StorageHandle};
use tonic::{Request, Status};

use super::refusal::{error_status, wrong_sender};
use super::tls::{ClusterTls, Peer};
use crate::error::ClusterError;

/// Returns the ID of the calling node. Fails if its certificate issuer is no longer trusted, or if
/// a disaster recovery has excluded it.
pub(crate) fn caller<T>(
    tls: &ClusterTls,
    storage: &StorageHandle,
    request: &Request<T>,
) -> Result<NodeId, Status> {
    // The listener attaches the `Peer` from the TLS handshake to each request of the connection.
    let peer = request
        .extensions()
        .get::<Peer>()
        .ok_or_else(wrong_sender)?;
    if !tls.trusts(peer.authority) {
        return Err(wrong_sender());
    }

    if storage.applied().load().state.excludes(peer.node) {
        Err(error_status(ClusterError::Excluded))
    } else {
        Ok(peer.node)
    }
}
