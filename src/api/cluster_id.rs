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
    let expected = head
        .headers
        .text(CLUSTER_ID_HEADER)
        .filter(|id| !id.is_empty());
    match expected.and_then(|expected| Some((expected, own_id(api)?))) {
        Some((expected, own))
            if u128::from_str_radix(expected, 16) != Ok(u128::from_be_bytes(own.0)) =>
        {
            Err(ApiError::OtherCluster)
        }
        _ => Ok(()),
    }
}

/// Adds the ID of this cluster to `reply`, if the client has requested it.
pub(crate) fn report(api: &Api, head: &RequestHead<'_>, mut reply: Reply) -> Reply {
    let own = head
        .headers
        .last(CLUSTER_ID_HEADER)
        .and_then(|_| own_id(api));
    reply
        .headers
        .extend(own.map(|id| (CLUSTER_ID_HEADER, id.to_string())));
    reply
}

/// Adds the IDs of the root keys that this cluster needs in order to start to `reply`, if the
/// client has requested them.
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

fn own_id(api: &Api) -> Option<ClusterId> {
    api.cluster.as_ref()?.id_as_key_holder()
}
