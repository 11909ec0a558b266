//! Sends and decodes the request with which a restarted member gets a root key back from another
//! node. The member proves that it has had the key, and receives it encrypted for its own node key.

use std::time::Duration;

use bytes::Bytes;
use keswick_crypto::at_rest::RootKeyId;

use super::dial::Dialer;
use super::dial::link::request_with_timeout;
use super::proto;
use crate::messages::{NodeRef, RootKeyRequest};

impl Dialer {
    /// Requests a root key from `node`, and returns it encrypted. Returns `None` if `node` refuses
    /// or the call fails, because the caller also asks other nodes and retries.
    pub(crate) async fn request_root_key(
        &self,
        node: NodeRef<'_>,
        request: &RootKeyRequest,
        timeout: Duration,
    ) -> Option<Vec<u8>> {
        let request = proto::RequestRootKeyRequest {
            root_key_id: request.root_key.0.to_vec().into(),
            node_key: request.public.clone().into(),
            possession_proof: request.possession_proof.clone().into(),
        };

        let call = self.control(node, timeout, move |mut client| async move {
            client
                .request_root_key(request_with_timeout(request, timeout))
                .await
        });

        // An empty response is a refusal.
        let encrypted = call.await.ok()?.root_key;
        (!encrypted.is_empty()).then(|| encrypted.to_vec())
    }
}

/// Encodes root key IDs for a message.
pub(crate) fn ids_to(ids: &[RootKeyId]) -> Vec<Bytes> {
    ids.iter().map(|id| Bytes::copy_from_slice(&id.0)).collect()
}

/// Decodes root key IDs, skipping malformed ones.
pub(super) fn ids_from(ids: &[Bytes]) -> Vec<RootKeyId> {
    ids.iter()
        .map(|id| <[u8; 8]>::try_from(&id[..]))
        .filter_map(|id| id.ok().map(RootKeyId))
        .collect()
}

/// Decodes a request for a root key. Returns `None` if it is malformed.
pub(crate) fn request_from(request: &proto::RequestRootKeyRequest) -> Option<RootKeyRequest> {
    Some(RootKeyRequest {
        root_key: RootKeyId(request.root_key_id[..].try_into().ok()?),
        public: request.node_key.to_vec(),
        possession_proof: request.possession_proof.to_vec(),
    })
}
