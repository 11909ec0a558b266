//! The client side of the transport. Keeps connections to the other nodes, for openraft
//! (`super::network`) and for the rest of `raft`.
//!
//! There are two connections per node: one for calls, and one for Raft snapshots, whose size must
//! not delay heartbeats. A connection is opened on first use, only to the intended node, and is
//! reopened when it breaks or the certificates change.
//!
//! After a change of the certificates, calls use the old connection until the new one is open,
//! because the node's name may not resolve at that moment. This requires that the authority of the
//! old certificate is still trusted.
//!
//! All callers share the connections to a node. openraft requests a new client for each vote and
//! each Raft snapshot, which must not cost a handshake.

mod destination;
mod failures;
pub(super) mod link;
mod pause;
mod peers;
mod routes;
mod snapshot_files;
mod tcp;

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use keswick_crypto::random;
use keswick_storage::{LogId, Member, NodeId};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::{Response, Status};

use super::channel::{Channel, Connector};
use super::proto::control_service_client::ControlServiceClient;
use super::refusal::{cluster_error, membership_error};
use super::tls::ClusterTls;
use super::{convert, proto};
use crate::error::{ClusterError, MembershipError};
use crate::limits::{CLUSTER_MESSAGE_BYTES_MAX, CLUSTER_NODES_MAX};
use crate::messages::{NodeRef, ProcessId, RemovalRequest};
use destination::Route;
use link::{CallError, Link, request_with_timeout};
pub(crate) use routes::{DialAddressOverrides, moved_members};
pub(crate) use tcp::TcpConnector;

/// Maps a node's address to the address to dial. Implemented by [`DialAddressOverrides`] and by
/// tests.
pub(crate) trait DialAddressMapper: Send + Sync + 'static {
    /// Returns the `host:port` to dial for the node at `address`.
    fn dial_address(&self, address: &str) -> String;

    /// Returns the address of `member`. This is its stored address, unless that is a wildcard such
    /// as `0.0.0.0` and the configuration has one that can be dialed.
    fn address_of<'a>(&'a self, member: &'a Member) -> &'a str {
        &member.cluster_address
    }

    /// Returns a fallback `host:port` to dial if the node is unreachable at `address`.
    fn moved_to(&self, _address: &str) -> Option<String> {
        None
    }
}

/// Calls other nodes. Clones share the connections.
///
/// Each call ends within its `timeout`. If the called node can't be reached, the error is
/// [`ClusterError::LeaderUnreachable`], even if that node is not the leader.
#[derive(Clone)]
pub(crate) struct Dialer {
    /// ID with which this process identifies itself to other nodes.
    pub(crate) process_id: ProcessId,
    tls: ClusterTls,
    connector: Arc<dyn Connector>,
    map: Arc<dyn DialAddressMapper>,
    runtime: Handle,
    nodes: Arc<Mutex<HashMap<NodeId, Arc<NodeLinks>>>>,
    /// Whether a member has reported that a disaster recovery excluded this node.
    is_excluded: Arc<watch::Sender<bool>>,
}

/// The connections to one node.
pub(super) struct NodeLinks {
    pub(super) node: NodeId,
    address: String,
    pub(super) calls: Link,
    pub(super) snapshots: Link,
}

impl NodeLinks {
    /// Returns the node's address from the Raft membership.
    pub(super) fn address(&self) -> &str {
        &self.address
    }
}

impl Dialer {
    /// Creates a dialer that resolves addresses with `map`. Connections run on `runtime`, so they
    /// are independent of the request handler that opened them.
    pub(crate) fn new(tls: ClusterTls, runtime: Handle, map: Arc<dyn DialAddressMapper>) -> Self {
        Self {
            tls,
            connector: Arc::new(TcpConnector),
            map,
            runtime,
            nodes: Arc::default(),
            // The ID only serves to detect a second process on a copy of the data directory, so a
            // failure of the random number generator need not stop the node.
            process_id: random::array().map_or(0, ProcessId::from_be_bytes),
            is_excluded: Arc::default(),
        }
    }

    /// Makes the dialer open its connections with `connector` instead of TCP.
    pub(crate) fn with_connector(self, connector: Arc<dyn Connector>) -> Self {
        Self { connector, ..self }
    }

    /// Waits until a member reports that a disaster recovery excluded this node.
    pub(crate) async fn until_excluded(&self) {
        // This can't fail, because `self` holds the sender.
        let _ = self
            .is_excluded
            .subscribe()
            .wait_for(|excluded| *excluded)
            .await;
    }

    /// Returns the ID of this node.
    pub(super) fn own_id(&self) -> NodeId {
        self.tls.node()
    }

    /// Returns the shared connections to `node`. They are opened on first use, and replaced if the
    /// address of `member` has changed.
    pub(super) fn links(&self, node: NodeId, member: &Member) -> Arc<NodeLinks> {
        let address = self.map.address_of(member);
        let mut nodes = self.nodes.lock();
        if let Some(links) = nodes.get(&node).filter(|links| links.address == address) {
            return Arc::clone(links);
        }

        // Bound the map, which would otherwise keep former members forever. The connections to
        // current members are reopened on their next use.
        if nodes.len() > 2 * CLUSTER_NODES_MAX {
            nodes.clear();
        }

        let route = self.route(Some(node), address);
        let links = Arc::new(NodeLinks {
            node,
            address: address.to_owned(),
            calls: self.link(route.clone()),
            snapshots: self.link(route),
        });
        nodes.insert(node, Arc::clone(&links));
        links
    }

    /// Returns whether the latest attempts to connect to `node` have failed. Makes no attempt.
    pub(crate) fn is_unreachable(&self, node: NodeId) -> bool {
        let links = self.nodes.lock().get(&node).cloned();
        links.is_some_and(|links| links.calls.is_down())
    }

    fn link(&self, route: Route) -> Link {
        Link::new(route, self.runtime.clone(), Arc::clone(&self.is_excluded))
    }

    /// Returns what is needed to dial `address`. The peer must be the node `expected`, or any node
    /// of the cluster if that is `None`.
    fn route(&self, expected: Option<NodeId>, address: &str) -> Route {
        Route {
            tls: self.tls.clone(),
            connector: Arc::clone(&self.connector),
            map: Arc::clone(&self.map),
            expected,
            address: address.to_owned(),
        }
    }

    /// Calls the control service of `node`.
    pub(super) async fn control<T, F>(
        &self,
        node: NodeRef<'_>,
        timeout: Duration,
        rpc: impl FnOnce(ControlServiceClient<Channel>) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let links = self.links(node.id, node.member);
        let rpc = |channel| rpc(client(channel));
        // Opening the connection may take up the whole timeout. The box keeps the futures of all
        // callers small.
        Box::pin(links.calls.call(timeout, timeout, rpc)).await
    }

    /// Asks `node` to connect to this process. Returns why it can't, or `None` if it can or runs an
    /// older release.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if `node` doesn't respond within `timeout`.
    pub(crate) async fn request_call_back(
        &self,
        node: NodeRef<'_>,
        timeout: Duration,
    ) -> Result<Option<String>, ClusterError> {
        let request = proto::CallBackRequest {
            process_id: self.process_id,
            // Leave time for the response.
            timeout_ms: u32::try_from((timeout * 2 / 3).as_millis()).unwrap_or(u32::MAX),
        };

        let call = self.control(node, timeout, |mut client| async move {
            client
                .call_back(request_with_timeout(request, timeout))
                .await
        });

        match call.await {
            // An empty error means that the node has connected.
            Ok(response) => Ok(Some(response.error).filter(|error| !error.is_empty())),
            Err(error) => Err(cluster_error(&error)),
        }
    }

    /// Asks the leader to add a node to the cluster.
    pub(crate) async fn admit(
        &self,
        leader: NodeRef<'_>,
        name: &str,
        address: &str,
        as_voter: bool,
        timeout: Duration,
    ) -> Result<LogId, MembershipError> {
        let request = proto::AdmitRequest {
            name: name.to_owned(),
            address: address.to_owned(),
            as_voter,
        };

        let call = self.control(leader, timeout, |mut client| async move {
            client.admit(request_with_timeout(request, timeout)).await
        });
        membership_result(call.await.map(|response| response.log_id))
    }

    /// Asks the leader to make a learner a voter.
    pub(crate) async fn promote(
        &self,
        leader: NodeRef<'_>,
        name: &str,
        force: bool,
        timeout: Duration,
    ) -> Result<LogId, MembershipError> {
        let name = name.to_owned();
        let call = self.control(leader, timeout, |mut client| async move {
            let request = proto::PromoteRequest { name, force };
            client.promote(request_with_timeout(request, timeout)).await
        });
        membership_result(call.await.map(|response| response.log_id))
    }

    /// Asks the leader to make a voter a learner.
    pub(crate) async fn demote(
        &self,
        leader: NodeRef<'_>,
        name: &str,
        timeout: Duration,
    ) -> Result<LogId, MembershipError> {
        let name = name.to_owned();
        let call = self.control(leader, timeout, |mut client| async move {
            let request = proto::DemoteRequest { name };
            client.demote(request_with_timeout(request, timeout)).await
        });
        membership_result(call.await.map(|response| response.log_id))
    }

    /// Asks the leader to make the voter `name` the leader.
    pub(crate) async fn transfer_leadership(
        &self,
        leader: NodeRef<'_>,
        name: &str,
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        let name = name.to_owned();
        let call = self.control(leader, timeout, |mut client| async move {
            let request = request_with_timeout(proto::TransferLeadershipRequest { name }, timeout);
            client.transfer_leadership(request).await
        });
        call.await
            .map(drop)
            .map_err(|error| membership_error(&error))
    }

    /// Asks the leader to remove a member.
    pub(crate) async fn remove(
        &self,
        leader: NodeRef<'_>,
        removal: &RemovalRequest,
        timeout: Duration,
    ) -> Result<LogId, MembershipError> {
        let request = proto::RemoveRequest {
            name: removal.name.clone(),
            force: removal.force,
            node_id: removal.id,
        };

        let call = self.control(leader, timeout, |mut client| async move {
            client.remove(request_with_timeout(request, timeout)).await
        });
        membership_result(call.await.map(|response| response.log_id))
    }
}

/// Returns the ID of the log entry that has changed the membership. A response without the ID is
/// malformed, and is reported like a broken connection, as `LeaderUnreachable`.
fn membership_result(
    response: Result<Option<proto::LogId>, CallError>,
) -> Result<LogId, MembershipError> {
    let log_id = response.map_err(|error| membership_error(&error))?;
    log_id
        .map(convert::log_id_from)
        .ok_or_else(|| ClusterError::LeaderUnreachable("empty response".to_owned().into()).into())
}

fn client(channel: Channel) -> ControlServiceClient<Channel> {
    ControlServiceClient::new(channel)
        .max_decoding_message_size(CLUSTER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(CLUSTER_MESSAGE_BYTES_MAX)
}
