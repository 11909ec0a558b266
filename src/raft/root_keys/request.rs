//! Lets a restarted member fetch root keys and [key shares](keswick_crypto::at_rest::KeyShare) from
//! other members.
//!
//! This module only sends and receives the messages. Their content is handled by the code that
//! manages the root keys.
//!
//! A [sealed node](keswick_base::phase::Phase::Sealed) runs no Raft.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::ready;
use futures_util::stream::{FuturesUnordered, Stream, StreamExt as _};
use keswick_base::secret::Key256;
use keswick_crypto::at_rest::RootKeyId;
use keswick_storage::{Member, NodeId, StorageHandle};
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use crate::error::ClusterError;
use crate::limits::DESCRIBE_TIMEOUT;
use crate::messages::{NodeRef, RootKeyRequest};
use crate::root_keys::RootKeys;
use crate::settings::Settings;
use crate::transport::dial::{DialAddressOverrides, Dialer, moved_members};
use crate::transport::key_shares::{KeyShareRequestHandler, SealedServer};
use crate::transport::tls::{ClusterTls, TlsError, authorities};

/// Handler for root key requests. Returns `None` if this node lacks the key, or the member's proof
/// is invalid.
pub(crate) type RootKeyRequestHandler =
    Box<dyn Fn(NodeId, &RootKeyRequest) -> Option<Vec<u8>> + Send + Sync>;

impl RootKeys {
    /// Sets the handler for key share requests from sealed members. Only the first call has an
    /// effect.
    pub fn set_key_share_source(&self, source: KeyShareRequestHandler) {
        let _ = self.key_shares.set(source);
    }

    /// Sets the handler for root key requests from other members. Only the first call has an
    /// effect.
    pub fn set_root_key_request_handler(
        &self,
        handler: impl Fn(NodeId, &RootKeyRequest) -> Option<Vec<u8>> + Send + Sync + 'static,
    ) {
        let _ = self.root_key.set(Box::new(handler));
    }

    /// Handles a root key request from `node`. Refuses former members, because they may be
    /// compromised.
    pub(crate) async fn handle_root_key_request(
        &self,
        node: NodeId,
        request: &RootKeyRequest,
    ) -> Result<Option<Vec<u8>>, ClusterError> {
        // Catch up with the leader first, so that a member that was just removed is refused.
        self.reads.read_barrier().await?;
        let applied = self.local.storage.applied().load();
        let id = request.root_key;
        let log_refusal = |requester: &str| {
            // Log only the first refusal, because the node keeps retrying.
            let last_refused_node = self.refused_root_key.swap(node, Ordering::Relaxed);
            if last_refused_node != node {
                tracing::warn!("refused root key {id} to {requester}");
            }
        };

        let Some(member) = applied.membership.membership().get_node(&node) else {
            log_refusal(&format!(
                "node {node:016x}, which is not a member of the cluster"
            ));
            return Ok(None);
        };

        let name = &member.name;
        let address = &member.cluster_address;
        let response = self
            .root_key
            .get()
            .and_then(|handler| handler(node, request));
        match response {
            Some(_) => {
                // No node has the ID 0, so the next refusal is logged again.
                self.refused_root_key.store(0, Ordering::Relaxed);
                tracing::info!(
                    "gave root key {id} back to member '{name}' ({address}), which was restarted"
                );
            }
            None => log_refusal(&format!(
                "member '{name}' ({address}): this node does not have the key, or the member did \
                 not prove that it has had it"
            )),
        }

        Ok(response)
    }

    /// Returns the key shares of `root_key` that were entered on this node, for the sealed
    /// `member`.
    pub(crate) fn key_shares_for(&self, member: &Member, root_key: RootKeyId) -> Option<Vec<u8>> {
        let handler = self.key_shares.get()?;
        handler(member, root_key)
    }
}

/// Connections to the other members, for a sealed node that has not started Raft yet.
pub struct SealedNodePeerClient {
    tls: ClusterTls,
    storage: StorageHandle,
    dialer: Dialer,
    members: Vec<(NodeId, Member)>,
}

impl SealedNodePeerClient {
    /// Creates a client for the members listed in `storage`. Nodes authenticate with certificates
    /// derived from `authority_seeds`.
    ///
    /// # Errors
    ///
    /// [`TlsError`] if the certificates can't be created.
    pub fn from_storage(
        storage: &StorageHandle,
        settings: &Settings,
        authority_seeds: &[Key256],
    ) -> Result<Self, TlsError> {
        let own = storage.node_id();
        let applied = storage.applied().load();
        let members = applied
            .membership
            .membership()
            .nodes()
            .filter(|(id, _)| **id != own);

        let tls = ClusterTls::new(own, authorities(authority_seeds)?)?;
        let moved = moved_members(storage, settings);
        let routes = Arc::new(DialAddressOverrides::new(&settings.routes, &moved));

        Ok(Self {
            dialer: Dialer::new(tls.clone(), Handle::current(), routes),
            tls,
            storage: storage.clone(),
            members: members.map(|(id, member)| (*id, member.clone())).collect(),
        })
    }

    /// Requests a root key from all members concurrently. Yields the name and response of each
    /// member that provides it, in order of arrival.
    pub fn fetch_root_key<'a>(
        &'a self,
        request: &'a RootKeyRequest,
    ) -> impl Stream<Item = (&'a str, Vec<u8>)> {
        self.members
            .iter()
            .map(|(id, member)| async move {
                let node = NodeRef::new(*id, member);
                let response = self.dialer.request_root_key(node, request, TIMEOUT).await;
                Some((member.name.as_str(), response?))
            })
            .collect::<FuturesUnordered<_>>()
            .filter_map(ready)
    }

    /// Asks all members concurrently for their shares of `root_key`. Yields the name and response
    /// of each member that has shares, in order of arrival.
    pub fn fetch_key_shares(&self, root_key: RootKeyId) -> impl Stream<Item = (&str, Vec<u8>)> {
        self.members
            .iter()
            .map(move |(id, member)| async move {
                let node = NodeRef::new(*id, member);
                let response = self
                    .dialer
                    .request_key_shares(node, root_key, TIMEOUT)
                    .await;
                Some((member.name.as_str(), response?))
            })
            .collect::<FuturesUnordered<_>>()
            .filter_map(ready)
    }

    /// Serves key share requests on `listener` until the future is dropped. All other calls are
    /// rejected.
    pub async fn serve_key_shares(
        &self,
        listener: TcpListener,
        shares: KeyShareRequestHandler,
    ) -> ! {
        let server = SealedServer {
            tls: self.tls.clone(),
            storage: self.storage.clone(),
            shares,
        };
        server.serve(listener).await
    }
}

/// Timeout for a request. It includes the time that the other node needs to contact a quorum.
const TIMEOUT: Duration = DESCRIBE_TIMEOUT;
