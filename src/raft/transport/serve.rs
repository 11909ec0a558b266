//! The cluster port: accepts nodes that hold a root key, and hands their calls on.

mod control_calls;
mod raft_calls;

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use self::raft_calls::RaftApi;
use super::accept::Acceptor;
use super::proto::control_service_server::ControlServiceServer;
use super::proto::key_share_service_server::KeyShareServiceServer;
use super::proto::raft_service_server::RaftServiceServer;
use super::refusal::wrong_sender;
use super::route::Route;
use super::tls::{ClusterTls, Peer};
use crate::base::limits::{
    CLUSTER_CALL_TIMEOUT_MAX, CLUSTER_CONNECTION_AGE_MAX, CLUSTER_CONNECTION_WINDOW_BYTES,
    CLUSTER_HEADER_LIST_BYTES_MAX, CLUSTER_MESSAGE_BYTES_MAX, CLUSTER_PING_INTERVAL,
    CLUSTER_PING_TIMEOUT, CLUSTER_STREAM_WINDOW_BYTES, CLUSTER_STREAMS_MAX, DISK_FULL_PAUSE,
    MEMBERSHIP_TIMEOUT, SHUTDOWN_GRACE,
};
use crate::crypto::at_rest::RootKeyId;
use crate::machine::Command;
use crate::raft::contradiction::RefusedLeader;
use crate::raft::elections::Elections;
use crate::raft::error::{ClusterError, ProposeError};
use crate::raft::handle::Raft;
use crate::raft::keystore_probe::{KeystoreAnswer, KeystoreProbe};
use crate::raft::membership::{MembershipError, Removal};
use crate::raft::messages::Committed;
use crate::raft::peers::Description;
use crate::raft::root_key_request::RootKeyRequest;
use crate::raft::view::Contact;
use crate::storage::{Contradiction, LogId, Mark, Member, NodeId, StorageHandle, TypeConfig, Vote};

/// What a node does when another asks.
pub(in crate::raft) type RpcFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// What other nodes may ask of this one, beside Raft itself.
pub(in crate::raft) trait ControlRpc: Send + Sync + 'static {
    /// Who this node is.
    fn describe(&self) -> RpcFuture<'_, Description>;
    /// Notes that the node `name` belongs to a second cluster with the same id.
    fn note_duplicate(&self, name: &str);
    /// Whether this node sees the same external keystore as the one that asks.
    fn probe_keystore(&self, probe: KeystoreProbe) -> RpcFuture<'_, KeystoreAnswer>;
    /// A root key that the member `node` has had, encrypted for it.
    fn root_key_for(
        &self,
        node: NodeId,
        request: RootKeyRequest,
    ) -> RpcFuture<'_, Result<Option<Vec<u8>>, ClusterError>>;
    /// The shares of a root key that were entered here, encrypted for `member` and all others that have had it.
    fn key_shares(&self, member: &Member, root_key: RootKeyId) -> Option<Vec<u8>>;
    /// Writes `command`, if this node leads.
    fn propose(
        &self,
        command: Command,
        timeout: Duration,
    ) -> RpcFuture<'_, Result<Committed, ProposeError>>;
    /// Up to where one must have applied, if this node leads.
    fn read_index(&self) -> RpcFuture<'_, Result<Option<LogId>, ClusterError>>;
    /// Admits a node, if this one leads.
    fn admit(
        &self,
        name: String,
        address: String,
        as_voter: bool,
    ) -> RpcFuture<'_, Result<LogId, MembershipError>>;
    /// Lets a learner vote, if this node leads; with `force` also if it does not answer.
    fn promote(&self, name: String, force: bool) -> RpcFuture<'_, Result<LogId, MembershipError>>;
    /// Takes a member out, if this node leads.
    fn remove(&self, removal: Removal) -> RpcFuture<'_, Result<LogId, MembershipError>>;
    /// Stands for election.
    fn trigger_election(&self) -> RpcFuture<'_, Result<(), ClusterError>>;
}

/// What serves the cluster port.
#[derive(Clone)]
pub(in crate::raft) struct NodeServer {
    pub(in crate::raft) raft: Raft,
    pub(in crate::raft) storage: StorageHandle,
    pub(in crate::raft) contact: Arc<Contact>,
    pub(in crate::raft) refused: Arc<RefusedLeader>,
    pub(in crate::raft) elections: Elections,
    pub(in crate::raft) control: Arc<dyn ControlRpc>,
    pub(in crate::raft) tls: ClusterTls,
}

impl NodeServer {
    /// Serves `listener` until `stop` is done; then calls under way have [`SHUTDOWN_GRACE`]. Dropping
    /// the future cuts all connections at once.
    pub(in crate::raft) async fn serve(
        self,
        listener: TcpListener,
        stop: impl Future<Output = ()> + Send,
    ) {
        let (cut, is_cut) = watch::channel(false);
        let incoming = Acceptor::new(listener, self.tls.clone(), is_cut).into_stream();
        let raft = RaftServiceServer::new(RaftApi::new(self.clone()))
            .max_decoding_message_size(CLUSTER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(CLUSTER_MESSAGE_BYTES_MAX);
        let key_shares = KeyShareServiceServer::new(self.clone());
        let control = ControlServiceServer::new(self)
            .max_decoding_message_size(CLUSTER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(CLUSTER_MESSAGE_BYTES_MAX);
        let (stopping, stopped) = oneshot::channel();
        let stop = async move {
            stop.await;
            let _ = stopping.send(());
        };
        // The last one also responds to unknown calls, with the status "unimplemented".
        let services = Route {
            service: raft,
            others: Route {
                service: key_shares,
                others: control,
            },
        };
        let serving = builder().serve_with_incoming_shutdown(services, incoming, stop);
        tokio::select! {
            served = serving => {
                if let Err(error) = served {
                    tracing::error!("cluster listener failed: {error}");
                }
            }
            never = cut_late(stopped, cut) => match never {},
        }
    }

    fn caller<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        caller(&self.tls, &self.storage, request)
    }

    /// The node that calls, if it is a member: for whatever changes something, or tells what was changed.
    fn member<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let caller = self.caller(request)?;
        self.ensure_member(caller)?;
        Ok(caller)
    }

    /// Checks that `caller` is a member. Where there are none yet there is nothing to protect.
    fn ensure_member(&self, caller: NodeId) -> Result<(), Status> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let members = metrics.membership_config.membership();
        match members.nodes().next().is_none() || members.get_node(&caller).is_some() {
            true => Ok(()),
            false => Err(ClusterError::NotMember.into()),
        }
    }

    /// Hands entries to Raft. Without room for them they are not taken: the leader is heard, and
    /// will offer them again.
    async fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<NodeId>, Status> {
        if request.entries.is_empty() || !self.storage.is_nearly_full() {
            return self.raft.append_entries(request).await.map_err(stopped);
        }
        let before = request.prev_log_id;
        let entries = Vec::new();
        let heartbeat = AppendEntriesRequest { entries, ..request };
        let response = self.raft.append_entries(heartbeat).await;
        match response.map_err(stopped)? {
            // A new leader looks for where the logs part, and openraft knows no match with nothing.
            AppendEntriesResponse::Success if before.is_none() => {
                let name = self.control.describe().await.member.name;
                Err(ClusterError::DiskFull(name).into())
            }
            AppendEntriesResponse::Success => {
                // The leader offers them again at once.
                tokio::time::sleep(DISK_FULL_PAUSE).await;
                Ok(AppendEntriesResponse::PartialSuccess(before))
            }
            other => Ok(other),
        }
    }

    /// Checks that what a leader sends fits what this node has, before Raft hears of it: Raft would replace
    /// committed entries. Gives whether the leader is known to have all of them.
    fn compare(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        marks: &[Mark],
    ) -> Result<bool, Status> {
        let (vote, entries) = (&request.vote, &request.entries);
        self.refused.check_leader(vote)?;
        let history = self.storage.history();
        match history.compare(vote, request.prev_log_id, marks, entries) {
            Ok(has_all) => {
                if has_all {
                    self.refused.accept(vote);
                }
                Ok(has_all)
            }
            Err(found) => Err(self.refuse(vote, found)),
        }
    }

    fn refuse(&self, vote: &Vote, found: Contradiction) -> Status {
        let leader = vote.leader_id.node_id;
        let name = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow();
            let member = metrics.membership_config.membership().get_node(&leader);
            member.map_or_else(|| format!("{leader:016x}"), |member| member.name.clone())
        };
        self.refused.refuse(*vote, name, found);
        match self.refused.check_leader(vote) {
            Err(error) => error.into(),
            Ok(()) => stopped("the leader has changed"),
        }
    }

    /// Notes that whoever leads by `vote` is there, unless there is a later leader.
    fn hear(&self, vote: &Vote) {
        if *vote >= self.raft.metrics().borrow().vote {
            self.elections.heard_leader();
        }
    }

    /// Checks that the node of `vote` is the one that calls.
    fn ensure_sender(vote: &Vote, caller: NodeId) -> Result<(), Status> {
        match vote.leader_id.node_id == caller {
            true => Ok(()),
            false => Err(wrong_sender()),
        }
    }
}

/// The node that calls, if its certificate still counts.
pub(super) fn caller<T>(
    tls: &ClusterTls,
    storage: &StorageHandle,
    request: &Request<T>,
) -> Result<NodeId, Status> {
    let peer = request.extensions().get::<Peer>();
    let peer = peer.ok_or_else(wrong_sender)?;
    if !tls.trusts(peer.authority) {
        return Err(wrong_sender());
    }
    match storage.applied().load().state.excludes(peer.node) {
        true => Err(ClusterError::Excluded.into()),
        false => Ok(peer.node),
    }
}

/// Cuts the connections that outlive the grace period.
async fn cut_late(stopped: oneshot::Receiver<()>, cut: watch::Sender<bool>) -> Infallible {
    if stopped.await.is_ok() {
        tokio::time::sleep(SHUTDOWN_GRACE).await;
        // Nobody listens if all are closed.
        let _ = cut.send(true);
    }
    std::future::pending().await
}

pub(super) fn builder() -> Server {
    Server::builder()
        .max_concurrent_streams(CLUSTER_STREAMS_MAX)
        .http2_max_header_list_size(CLUSTER_HEADER_LIST_BYTES_MAX)
        .initial_stream_window_size(CLUSTER_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CLUSTER_CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(CLUSTER_PING_INTERVAL))
        .http2_keepalive_timeout(Some(CLUSTER_PING_TIMEOUT))
        .max_connection_age(CLUSTER_CONNECTION_AGE_MAX)
}

/// Ends a call in time, whatever the caller asks for.
async fn bounded<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<Response<T>, Status> {
    let limit = limit.min(CLUSTER_CALL_TIMEOUT_MAX.max(MEMBERSHIP_TIMEOUT));
    match tokio::time::timeout(limit, call).await {
        Ok(answer) => answer.map(Response::new),
        Err(_elapsed) => Err(ClusterError::TimedOut.into()),
    }
}

fn stopped(error: impl std::fmt::Display) -> Status {
    ClusterError::Stopped(error.to_string()).into()
}
