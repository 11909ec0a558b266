//! Identifies this cluster to other servers: to an edge server with [`CLUSTER_ID_HEADER`], and to a
//! node that uses the cluster as its unseal service with [`REQUIRED_ROOT_KEYS_HEADER`].

use keswick_crypto::at_rest::ClusterId;
use keswick_wire::cluster::{CLUSTER_ID_HEADER, REQUIRED_ROOT_KEYS_HEADER};

use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::incoming::RequestHead;
use crate::message::reply::Reply;

/// Checks that a request is not meant for another cluster.
///
/// Hot path: one header lookup, and no allocation.
pub(crate) fn check(api: &Api, head: &RequestHead<'_>) -> Result<(), ApiError> {
    let Some(expected) = head.headers.text(CLUSTER_ID_HEADER) else {
        return Ok(());
    };
    // An empty header only requests the ID.
    if expected.is_empty() {
        return Ok(());
    }

    let Some(own) = own_id(api) else {
        return Ok(());
    };

    // The header has the ID in hexadecimal. A malformed one counts as another cluster.
    if u128::from_str_radix(expected, 16) == Ok(u128::from_be_bytes(own.0)) {
        Ok(())
    } else {
        Err(ApiError::OtherCluster)
    }
}

/// Adds the ID of this cluster to `reply`, if the client has requested it.
pub(crate) fn report(api: &Api, head: &RequestHead<'_>, mut reply: Reply) -> Reply {
    if head.headers.last(CLUSTER_ID_HEADER).is_some()
        && let Some(id) = own_id(api)
    {
        reply.headers.push((CLUSTER_ID_HEADER, id.to_string()));
    }
    reply
}

/// If the client has requested them, adds to `reply` the IDs of the root keys that this cluster
/// needs in order to start.
///
/// Hot path: one header lookup, and no allocation.
pub(crate) fn report_required_root_keys(api: &Api, head: &RequestHead<'_>, reply: &mut Reply) {
    if let Some(cluster) = &api.cluster
        && head.headers.last(REQUIRED_ROOT_KEYS_HEADER).is_some()
    {
        let ids: Vec<_> = cluster
            .required_root_keys()
            .iter()
            .map(ToString::to_string)
            .collect();
        reply
            .headers
            .push((REQUIRED_ROOT_KEYS_HEADER, ids.join(",")));
    }
}

/// Returns the ID of this cluster, or `None` unless the cluster itself stores the keys.
fn own_id(api: &Api) -> Option<ClusterId> {
    api.cluster.as_ref()?.id_as_key_holder()
}
