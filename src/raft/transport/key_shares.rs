//! gRPC service through which nodes exchange [key shares](keswick_crypto::at_rest::KeyShare) while
//! the cluster is being unsealed.
//!
//! A running node serves the shares through its `NodeServer`, and a
//! [sealed node](keswick_base::phase::Phase::Sealed) through [`SealedServer`].

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use keswick_crypto::at_rest::RootKeyId;
use keswick_storage::{Member, StorageHandle};
use keswick_wire::message_texts::NODE_IS_SEALED;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::{Request, Response, Status};

use super::accept::Acceptor;
use super::caller::caller;
use super::dial::Dialer;
use super::dial::link::request_with_timeout;
use super::listen::builder;
use super::proto;
use super::proto::key_share_service_client::KeyShareServiceClient;
use super::proto::key_share_service_server::{KeyShareService, KeyShareServiceServer};
use super::route::ServiceRouter;
use super::tls::ClusterTls;
use crate::error::ClusterError;
use crate::messages::NodeRef;
use crate::transport::refusal::error_status;

/// Handler that returns the root key shares entered on this node, encrypted for the requesting
/// member. Returns `None` if there are none.
pub type KeyShareRequestHandler = Arc<dyn Fn(&Member, RootKeyId) -> Option<Vec<u8>> + Send + Sync>;

impl Dialer {
    /// Requests the shares of `root_key` that were entered on `node`. Returns `None` if it has none
    /// or the call fails.
    pub(crate) async fn request_key_shares(
        &self,
        node: NodeRef<'_>,
        root_key: RootKeyId,
        timeout: Duration,
    ) -> Option<Vec<u8>> {
        let request = proto::RequestKeySharesRequest {
            root_key_id: root_key.0.to_vec().into(),
        };

        let links = self.links(node.id, node.member);
        // Opening the connection may take the whole timeout of the call.
        let call = links.calls.call(timeout, timeout, |channel| async move {
            let mut client = KeyShareServiceClient::new(channel);
            client
                .request_key_shares(request_with_timeout(request, timeout))
                .await
        });

        // A node without shares responds with empty bytes.
        let shares = call.await.ok()?.shares;
        (!shares.is_empty()).then(|| shares.to_vec())
    }
}

pub(crate) type SharesRequest = Request<proto::RequestKeySharesRequest>;
pub(crate) type SharesResponse = Result<Response<proto::RequestKeySharesResponse>, Status>;

/// Server on the cluster port while the node is sealed. It only handles key share requests.
pub(crate) struct SealedServer {
    pub(crate) tls: ClusterTls,
    pub(crate) storage: StorageHandle,
    pub(crate) shares: KeyShareRequestHandler,
}

#[tonic::async_trait]
impl KeyShareService for SealedServer {
    async fn request_key_shares(&self, request: SharesRequest) -> SharesResponse {
        let shares = |member: &Member, id| (self.shares)(member, id);
        handle_shares_request(&self.tls, &self.storage, &request, shares)
    }
}

impl SealedServer {
    /// Serves `listener`. Dropping the future closes all connections.
    pub(crate) async fn serve(self, listener: TcpListener) -> ! {
        // The close signal is never sent. Its sender is only kept, and dropped with this future.
        let (_close_sender, close_signal) = watch::channel(false);
        let incoming = Acceptor::new(listener, self.tls.clone(), close_signal).into_stream();
        let services = ServiceRouter {
            service: KeyShareServiceServer::new(self),
            others: SealedFallback,
        };

        let server = builder().serve_with_incoming(services, incoming);
        if let Err(error) = server.await {
            tracing::error!("cluster listener failed: {error}");
        }
        // Never return, not even after the listener has failed.
        std::future::pending().await
    }
}

/// Service that rejects every call because the node is sealed.
///
/// It must not return "unimplemented". If a node of the previous release requests a
/// [pre-vote](crate::election::pre_vote), it would count that response as a granted pre-vote.
#[derive(Clone)]
struct SealedFallback;

impl Service<http::Request<Body>> for SealedFallback {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<Self::Response, !>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _request: http::Request<Body>) -> Self::Future {
        let sealed = Status::unavailable(NODE_IS_SEALED).into_http();
        Box::pin(std::future::ready(Ok(sealed)))
    }
}

/// Checks that the calling node is a member, and responds with the result of `shares` for that
/// member. The response is empty if there are no shares, or if the requested root key ID is
/// malformed.
pub(crate) fn handle_shares_request(
    tls: &ClusterTls,
    storage: &StorageHandle,
    request: &SharesRequest,
    shares: impl FnOnce(&Member, RootKeyId) -> Option<Vec<u8>>,
) -> SharesResponse {
    let caller = caller(tls, storage, request)?;
    let applied = storage.applied().load();
    let member = applied
        .membership
        .membership()
        .get_node(&caller)
        .ok_or(ClusterError::NotMember)
        .map_err(error_status)?;

    let id = request.get_ref().root_key_id[..].try_into().ok();
    let shares = id.and_then(|id| shares(member, RootKeyId(id)));
    Ok(Response::new(proto::RequestKeySharesResponse {
        shares: shares.unwrap_or_default().into(),
    }))
}
