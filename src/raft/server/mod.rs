//! The server on the cluster port. Accepts authenticated nodes, and dispatches their calls.
//!
//! [`raft_calls`] and [`control_calls`] implement the gRPC services, and [`service`] passes control
//! calls on to the components. This file has the checks that the services share: which node is
//! calling, what that node may do, and whether the leader's entries match this node's log and fit
//! on its disk.
//!
//! A *revocation* is an operation that takes rights away, such as the deletion of a policy.

mod control_calls;
mod raft_calls;
mod service;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keswick_base::limits::MEMBERSHIP_TIMEOUT;
use keswick_crypto::at_rest::RootKeyId;
use keswick_state_machine::Command;
use keswick_storage::{
    Contradiction, Entry, EntryFingerprint, LogId, Member, NodeId, StorageHandle, TypeConfig, Vote,
    proposals_of,
};
use keswick_wire::backup::MemberSnapshots;
use keswick_wire::backup_job::BackupJobTimes;
use keswick_wire::diagnosis::{NodeReport, ReportScope};
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;
use tonic::{Request, Response, Status};

use self::raft_calls::RaftApi;
use crate::election::campaign::CampaignController;
use crate::error::{ClusterError, MembershipError, ProposeError, SnapshotReadError};
use crate::limits::{CLUSTER_CALL_TIMEOUT_MAX, CLUSTER_MESSAGE_BYTES_MAX};
use crate::local_node::Raft;
use crate::messages::{
    CommittedBatch, KeystoreProbeResult, NodeDescription, RemovalRequest, RootKeyRequest,
    SharedKeystoreChallenge,
};
use crate::recovery::log_divergence::LeaderRejectionTracker;
use crate::transport::caller::caller;
use crate::transport::channel::{Listener, Services};
use crate::transport::key_shares::{SharesRequest, SharesResponse, handle_shares_request};
use crate::transport::proto::control_service_server::ControlServiceServer;
use crate::transport::proto::key_share_service_server::{KeyShareService, KeyShareServiceServer};
use crate::transport::proto::raft_service_server::RaftServiceServer;
use crate::transport::recovery_header;
use crate::transport::refusal::{
    error_status, no_common_root_key, unavailable_status, wrong_sender,
};
use crate::transport::route::ServiceRouter;
use crate::transport::tls::{ClusterTls, Peer};
use crate::view::QuorumContactTracker;

/// Future returned by an RPC handler.
pub(crate) type RpcFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Handlers for the calls between nodes that are not part of openraft.
pub(crate) trait ControlRpc: Send + Sync + 'static {
    /// Returns this node's ID, addresses and status.
    fn describe(&self) -> RpcFuture<'_, NodeDescription>;

    /// Fails if this node's disk hangs, in which case [`Self::describe`] would wait for it.
    fn check_disk(&self) -> Result<(), ClusterError>;
    /// Returns the facts about this node for a diagnosis, or `None` while it is starting or
    /// stopping.
    fn report(&self, scope: ReportScope) -> Option<NodeReport>;

    /// Lists the snapshot files (backups) that this node writes on a schedule. `newer_than` is a
    /// Unix time, and requests a file whose name has a later time.
    fn list_snapshot_files(&self, newer_than: Option<i64>) -> RpcFuture<'_, MemberSnapshots>;

    /// Adds what another member knows about backup jobs, and returns what this node then knows.
    fn merge_job_times(&self, times: BackupJobTimes) -> BackupJobTimes;
    /// Reads the chunk at `offset` of the listed file `name`.
    fn read_snapshot_file(
        &self,
        name: String,
        offset: u64,
    ) -> RpcFuture<'_, Result<Bytes, SnapshotReadError>>;

    /// Records that the node `name` belongs to a second cluster with the same ID.
    fn record_duplicate(&self, name: &str);
    /// Checks whether this node uses the same external keystore as the caller.
    fn probe_keystore(&self, probe: SharedKeystoreChallenge) -> RpcFuture<'_, KeystoreProbeResult>;
    /// Returns a root key, encrypted for the member `node`, which must have held it before. Returns
    /// `None` if the request is refused.
    fn root_key_for(
        &self,
        node: NodeId,
        request: RootKeyRequest,
    ) -> RpcFuture<'_, Result<Option<Vec<u8>>, ClusterError>>;
    /// Returns the root key shares entered on this node, encrypted for `member`. Only nodes that
    /// previously held the root key can decrypt them. Returns `None` if there are no shares.
    fn key_shares(&self, member: &Member, root_key: RootKeyId) -> Option<Vec<u8>>;
    /// Writes `command` to the log. Fails unless this node is the leader.
    fn propose(
        &self,
        command: Command,
        timeout: Duration,
    ) -> RpcFuture<'_, Result<CommittedBatch, ProposeError>>;
    /// Returns the log ID that a node must have applied for a linearizable read. Fails unless this
    /// node is the leader.
    fn read_index(&self) -> RpcFuture<'_, Result<Option<LogId>, ClusterError>>;
    /// Adds a node to the cluster. Fails unless this node is the leader.
    fn admit(
        &self,
        name: String,
        address: String,
        as_voter: bool,
    ) -> RpcFuture<'_, Result<LogId, MembershipError>>;
    /// Promotes a learner to a voter. If `force` is set, the learner doesn't have to be available.
    /// Fails if this node is not the leader.
    fn promote(&self, name: String, force: bool) -> RpcFuture<'_, Result<LogId, MembershipError>>;
    /// Makes a voter a learner. Fails unless this node is the leader.
    fn demote(&self, name: String) -> RpcFuture<'_, Result<LogId, MembershipError>>;
    /// Makes a voter the leader. Fails unless this node is the leader.
    fn transfer_leadership(&self, name: String) -> RpcFuture<'_, Result<(), MembershipError>>;
    /// Removes a member. Fails unless this node is the leader.
    fn remove(&self, removal: RemovalRequest) -> RpcFuture<'_, Result<LogId, MembershipError>>;
    /// Handles the notification of `sender` that this node was removed, and stops serving if it
    /// was.
    fn handle_removal_notification(&self, sender: NodeId) -> RpcFuture<'_, ()>;
    /// Makes this node campaign immediately.
    fn trigger_election(&self) -> RpcFuture<'_, Result<(), ClusterError>>;
}

/// The server on the cluster port.
#[derive(Clone)]
pub(crate) struct NodeServer {
    pub(crate) raft: Raft,
    pub(crate) storage: StorageHandle,
    pub(crate) contact: Arc<QuorumContactTracker>,
    pub(crate) leader_rejection: Arc<LeaderRejectionTracker>,
    pub(crate) elections: CampaignController,
    pub(crate) control: Arc<dyn ControlRpc>,
    pub(crate) tls: ClusterTls,
}

impl NodeServer {
    /// Serves the calls that arrive at `listener` until `stop` completes.
    pub(crate) async fn serve(
        self,
        listener: Box<dyn Listener>,
        stop: impl Future<Output = ()> + Send + 'static,
    ) {
        let tls = self.tls.clone();
        let raft = RaftServiceServer::new(RaftApi::new(self.clone()))
            .max_decoding_message_size(CLUSTER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(CLUSTER_MESSAGE_BYTES_MAX);
        let key_shares = KeyShareServiceServer::new(self.clone());
        let control = ControlServiceServer::new(self)
            .max_decoding_message_size(CLUSTER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(CLUSTER_MESSAGE_BYTES_MAX);

        // The last service also responds to unknown calls, with the status "unimplemented".
        let services = ServiceRouter {
            service: raft,
            others: ServiceRouter {
                service: key_shares,
                others: control,
            },
        };

        listener
            .serve(Services::new(services), tls, Box::pin(stop))
            .await;
    }

    fn caller<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        caller(&self.tls, &self.storage, request)
    }

    /// Returns the ID of the calling node, or an error if it is not a member. Required for calls
    /// that make or reveal changes.
    fn calling_member<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let caller = self.caller(request)?;
        self.ensure_member(caller)?;
        Ok(caller)
    }

    /// Returns the calling node after the checks of [`caller`]. The result includes the proofs in
    /// its certificate that it has a root key.
    fn peer<T>(&self, request: &Request<T>) -> Result<Peer, Status> {
        self.caller(request)?;
        request
            .extensions()
            .get::<Peer>()
            .copied()
            .ok_or_else(wrong_sender)
    }

    /// Returns the caller of a Raft call like [`Self::peer`]. Also rejects a non-member that has
    /// seen fewer exclusions than this node.
    ///
    /// The members that a disaster recovery has [excluded](keswick_storage::Departure::Excluded)
    /// may live on as a cluster, and add new nodes, whose IDs are not excluded. Such a node is
    /// recognized by its lower count of exclusions, which each Raft call states in a header.
    fn raft_peer<T>(&self, request: &Request<T>) -> Result<Peer, Status> {
        let peer = self.peer(request)?;
        let own_exclusions = self.storage.applied().load().state.excluded_count();
        // Without a disaster recovery, there is no second cluster to keep out.
        if own_exclusions == 0 {
            return Ok(peer);
        }
        let Err(not_member) = self.ensure_member(peer.node) else {
            return Ok(peer);
        };

        let has_recent_quorum = || self.contact.is_continuous();
        match recovery_header::read(request) {
            Some(exclusions) if exclusions < own_exclusions => {
                Err(error_status(ClusterError::Excluded))
            }
            // The caller has joined this cluster while this node was unreachable.
            Some(_) => Ok(peer),
            // A node omits the header until it has applied its admission, so the caller may belong
            // to either cluster.
            // Accept it only if this node has no quorum, and may therefore need a new leader.
            None if has_recent_quorum() => Err(not_member),
            None => Ok(peer),
        }
    }

    /// Checks that `peer` may change policies, as a leader or with a proposal. Its certificate must
    /// prove that it has a root key: the [join secret](keswick_crypto::at_rest::JoinSecret), which
    /// admits a node to the cluster, is not enough.
    fn ensure_may_change_policies(&self, peer: &Peer) -> Result<(), Status> {
        if !self.tls.has_root_key(peer) {
            return Err(no_common_root_key());
        }
        Ok(())
    }

    /// Checks that `caller` is a member. Passes if there is no membership yet, since there is
    /// nothing to protect.
    fn ensure_member(&self, caller: NodeId) -> Result<(), Status> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        if members.nodes().next().is_none() || members.get_node(&caller).is_some() {
            Ok(())
        } else {
            Err(error_status(ClusterError::NotMember))
        }
    }

    /// Returns the position of the first entry that a nearly full disk has no space for, or `None`
    /// if all can be written.
    ///
    /// A nearly full disk still has reserved space, which is only for urgent entries:
    ///
    /// - Blank entries and memberships are always written. A new leader serves nothing until its
    ///   blank entry is committed.
    /// - Revocations, and commands that former leaders wrote, are written if they fit into the
    ///   reserve. So are all commands in front of them, because the log can't have holes.
    async fn first_entry_without_space(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<usize> {
        if !self.storage.is_nearly_full() {
            return None;
        }

        // A new leader also sends entries that this node already has.
        let last_index = self.raft.metrics().borrow_watched().last_log_index;
        let is_new_command = |entry: &Entry| {
            let is_new = last_index.is_none_or(|last_index| entry.log_id.index > last_index);
            is_new && matches!(entry.payload, EntryPayload::Normal(_))
        };
        let entries = &request.entries;
        let first_new_command = entries.iter().position(is_new_command)?;

        // Find the position after the last urgent command. All entries before it may use the
        // reserve.
        let urgent_end =
            count_former_leader_entries(request).max(count_through_last_revocation(request));
        if urgent_end <= first_new_command {
            return Some(first_new_command);
        }
        let urgent = &entries[first_new_command..urgent_end];
        if !self.storage.has_reserve_for(urgent).await {
            return Some(first_new_command);
        }

        // The urgent entries fit, so only a command after them is dropped.
        (urgent_end..entries.len()).find(|position| is_new_command(&entries[*position]))
    }

    /// Checks that the leader's log doesn't conflict with this node's committed entries, which Raft
    /// would otherwise overwrite. Returns whether the leader is known to have all of them.
    ///
    /// After a conflict, this node rejects all calls of that leader. The rejection ends when
    /// another leader is found to have all committed entries.
    fn check_log_divergence(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        fingerprints: &[EntryFingerprint],
    ) -> Result<bool, Status> {
        let vote = &request.vote;
        let entries = &request.entries;
        self.leader_rejection
            .check_leader(vote)
            .map_err(error_status)?;

        let history = self.storage.history();
        match history.compare(vote, request.prev_log_id, fingerprints, entries) {
            Ok(has_committed_entries) => {
                if has_committed_entries {
                    self.leader_rejection.accept(vote);
                }
                Ok(has_committed_entries)
            }
            Err(contradiction) => Err(self.reject_leader(vote, contradiction)),
        }
    }

    /// Starts rejecting the leader of `vote` because of `contradiction`, and returns the status to
    /// respond with.
    fn reject_leader(&self, vote: &Vote, contradiction: Contradiction) -> Status {
        let leader = vote.leader_id.node_id;
        let name = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let member = metrics.membership_config.membership().get_node(&leader);
            member.map_or_else(|| format!("{leader:016x}"), |member| member.name.clone())
        };

        self.leader_rejection.reject(*vote, name, contradiction);
        // The check returns the error for the rejection that was just recorded. It passes only if a
        // concurrent call has ended or replaced that rejection.
        match self.leader_rejection.check_leader(vote) {
            Err(error) => error_status(error),
            Ok(()) => unavailable_status("the leader has changed"),
        }
    }

    /// Records that the leader was heard from. Does nothing if its `vote` is older than this
    /// node's.
    fn record_leader_contact(&self, vote: &Vote) {
        if self.is_current(vote) {
            self.elections.record_leader_contact();
        }
    }

    fn is_current(&self, vote: &Vote) -> bool {
        *vote >= self.raft.metrics().borrow_watched().vote
    }

    /// Checks that `vote` belongs to the calling node.
    fn ensure_sender(vote: &Vote, caller: NodeId) -> Result<(), Status> {
        if vote.leader_id.node_id == caller {
            Ok(())
        } else {
            Err(wrong_sender())
        }
    }
}

#[tonic::async_trait]
impl KeyShareService for NodeServer {
    async fn request_key_shares(&self, request: SharesRequest) -> SharesResponse {
        let shares = |member: &Member, id| self.control.key_shares(member, id);
        handle_shares_request(&self.tls, &self.storage, &request, shares)
    }
}

/// Returns the number of entries at the start of `request` that are urgent because former leaders
/// wrote them. Reads on a new leader wait until those entries are committed.
fn count_former_leader_entries(request: &AppendEntriesRequest<TypeConfig>) -> usize {
    let is_of_leader = |log_id: LogId| log_id.leader_id == request.vote.leader_id;
    let entries = &request.entries;
    match entries.iter().position(|entry| is_of_leader(entry.log_id)) {
        Some(first) => first,
        // The leader has committed an entry of its own, so no read waits for the older entries.
        None if request.leader_commit.is_some_and(is_of_leader) => 0,
        None => entries.len(),
    }
}

/// Returns the number of entries of `request` up to and including its last revocation.
///
/// Returns 0 if the request ends before the leader's last committed entry. This node is then still
/// catching up, and must not spend its reserved disk space on old entries.
fn count_through_last_revocation(request: &AppendEntriesRequest<TypeConfig>) -> usize {
    let entries = &request.entries;
    let reaches_commit = request
        .leader_commit
        .is_none_or(|commit| entries.last().is_some_and(|last| last.log_id >= commit));
    if !reaches_commit {
        return 0;
    }

    let revokes = |entry| {
        proposals_of(entry)
            .iter()
            .any(|proposal| proposal.op.is_revocation())
    };
    entries.iter().rposition(revokes).map_or(0, |last| last + 1)
}

/// Limits a call to `limit`, regardless of the timeout that the calling node requested. `limit`
/// itself is capped at the longest time that any call may take.
async fn with_time_limit<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<Response<T>, Status> {
    let limit = limit.min(CLUSTER_CALL_TIMEOUT_MAX.max(MEMBERSHIP_TIMEOUT));
    match tokio::time::timeout(limit, call).await {
        Ok(result) => result.map(Response::new),
        Err(_elapsed) => Err(error_status(ClusterError::TimedOut)),
    }
}
