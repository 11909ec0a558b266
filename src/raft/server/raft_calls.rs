//! Serves openraft's own calls, and validates them before passing them on.
//!
//! From a certain [feature level](keswick_state_machine::Level) on, a node that sends policy
//! changes must prove with its certificate that it has a root key.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::disk_budget::DiskUse;
use keswick_base::log_throttle::LogThrottle;
use keswick_base::version::VERSION;
use keswick_state_machine::LoggedCommand;
use keswick_state_machine::codec::CodecError;
use keswick_storage::growth::installation_bytes;
use keswick_storage::{Entry, LogId, TypeConfig, Vote};
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};

use super::{NodeServer, with_time_limit};
use crate::error::ClusterError;
use crate::limits::{CLUSTER_CALL_TIMEOUT_MAX, RESEND_PAUSE, SNAPSHOTS_RECEIVED_MAX};
use crate::transport::proto::raft_service_server::RaftService;
use crate::transport::refusal::{error_status, unavailable_status};
use crate::transport::tls::Peer;
use crate::transport::traced::received_proposal_spans;
use crate::transport::{convert, proto, snapshot};

/// gRPC service for votes, log entries and Raft snapshots.
pub(super) struct RaftApi {
    node: NodeServer,
    /// Limits the number of Raft snapshots received concurrently.
    snapshot_slots: Arc<Semaphore>,
    /// Throttles the log message saying that this node's release is too old for the cluster.
    outdated_log_throttle: LogThrottle,
}

/// How often a node logs that its release is too old for the cluster.
const OUTDATED_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What an append request shows about the leader's log.
#[derive(Clone, Copy)]
struct LeaderLog {
    /// The term and the node ID of the leader.
    vote: Vote,
    /// The last entry that the leader has committed.
    last_committed: Option<LogId>,
    /// Whether the leader is known to have all entries that this node has committed.
    includes_our_commits: bool,
}

impl RaftApi {
    pub(super) fn new(node: NodeServer) -> Self {
        let snapshot_slots = Arc::new(Semaphore::new(SNAPSHOTS_RECEIVED_MAX));
        Self {
            node,
            snapshot_slots,
            outdated_log_throttle: LogThrottle::default(),
        }
    }

    /// Checks that `peer` is the leader that `request` names, and may make the policy changes in
    /// its entries.
    fn ensure_may_append(
        &self,
        peer: &Peer,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), Status> {
        NodeServer::ensure_sender(&request.vote, peer.node)?;
        if request.entries.iter().any(changes_policies) {
            self.node.ensure_may_change_policies(peer)?;
        }
        Ok(())
    }

    /// Passes log entries to Raft. Returns its response, and whether entries were left out, which
    /// the leader then resends.
    ///
    /// A nearly full disk drops the first entry that it has no space for, and all later entries.
    /// With a `decode_error`, `request` was cut off before the first entry that this release can't
    /// decode. Both still count as a heartbeat, so that they don't force the leader to step down.
    async fn append(
        &self,
        mut request: AppendEntriesRequest<TypeConfig>,
        decode_error: Option<CodecError>,
    ) -> Result<(AppendResult<TypeConfig>, bool), Status> {
        if let Some(error) = &decode_error {
            self.log_outdated_release(error);
        }
        let first_dropped = self.node.first_entry_without_space(&request).await;
        if let Some(position) = first_dropped {
            request.entries.truncate(position);
        }
        let is_partial = first_dropped.is_some() || decode_error.is_some();

        let response = self.node.raft.append_entries(request).await;
        let response = response.map_err(unavailable_status)?;
        match (&response, decode_error) {
            // A partial success needs a log ID, and there is none at the start of the log.
            (Ok(None), Some(error)) => return Err(unavailable_status(error)),
            (Ok(None), None) if is_partial => return Err(self.disk_full_status().await),
            (Ok(_), _) if is_partial => tokio::time::sleep(RESEND_PAUSE).await,
            _ => {}
        }
        Ok((response, is_partial))
    }

    async fn disk_full_status(&self) -> Status {
        let name = self.node.control.describe().await.member.name;
        error_status(ClusterError::DiskFull(name))
    }

    /// Returns whether this node, having handled an append request with `response`, has everything
    /// that the leader has committed. Otherwise it might serve deleted keys. May wait shortly after
    /// the start, see [`Self::catch_up_after_start`].
    async fn confirm_up_to_date(
        &self,
        leader: LeaderLog,
        response: &AppendResult<TypeConfig>,
    ) -> bool {
        // A part of the request is enough if the remaining entries are not committed yet.
        let has_committed_entries = matches!(response, Ok(last) if leader.last_committed <= *last);
        // The storage stops applying entries once one of them needs a newer release.
        let can_apply = !self.node.storage.is_outdated();
        // A new leader doesn't know which entries are committed until it has committed one of its
        // own.
        let vote = leader.vote;
        let reliable_commit = leader
            .last_committed
            .filter(|committed| committed.leader_id == vote.leader_id);
        let Some(committed) = reliable_commit else {
            return false;
        };

        if has_committed_entries && leader.includes_our_commits && can_apply {
            self.catch_up_after_start(committed).await
        } else {
            false
        }
    }

    /// Waits until a node that has just started has applied the entry `committed`. Returns false if
    /// it never will.
    ///
    /// A power cut can undo changes to the stored state that clients have already seen. The node
    /// must apply them again before it serves clients.
    async fn catch_up_after_start(&self, committed: LogId) -> bool {
        // Once this node has been found up to date since its start, there is nothing to wait for.
        if self.node.contact.has_matched_leader() {
            return true;
        }
        self.node
            .storage
            .wait_applied(committed.index)
            .await
            .is_ok()
    }

    /// Returns whether the disk has space for a Raft snapshot of `bytes`, and for the new database
    /// table into which its state is written.
    async fn has_space_for_snapshot(&self, bytes: u64) -> bool {
        let storage = &self.node.storage;
        let needed_bytes = installation_bytes(bytes, storage.is_nearly_full());
        storage
            .measure_space_for(DiskUse::Compaction, needed_bytes)
            .await
    }

    fn log_outdated_release(&self, decode_error: &CodecError) {
        if self.outdated_log_throttle.allow(OUTDATED_LOG_INTERVAL) {
            tracing::error!(
                "the cluster has changes that version {VERSION} of this program cannot read \
                 ({decode_error}); update this node. Until then this node accepts no changes. Its \
                 data is not corrupted"
            );
        }
    }
}

/// Returns whether `entry` changes policies. A command that only a newer release can read may.
fn changes_policies(entry: &Entry) -> bool {
    match &entry.payload {
        EntryPayload::Normal(LoggedCommand::Known(command)) => command.changes_policies(),
        EntryPayload::Normal(LoggedCommand::Newer(_)) => true,
        EntryPayload::Blank | EntryPayload::Membership(_) => false,
    }
}

#[tonic::async_trait]
impl RaftService for RaftApi {
    async fn request_vote(
        &self,
        request: Request<proto::RequestVoteRequest>,
    ) -> Result<Response<proto::RequestVoteResponse>, Status> {
        let caller = self.node.raft_peer(&request)?.node;
        let request = convert::vote_request_from(request.into_inner())?;
        NodeServer::ensure_sender(&request.vote, caller)?;

        // If a disaster recovery has excluded this node, the candidate belongs to the same
        // abandoned cluster. It learns of its own exclusion from this error.
        if self.node.leader_rejection.is_excluded() {
            return Err(error_status(ClusterError::Excluded));
        }

        let handler = async {
            let response = self
                .node
                .elections
                .vote(request)
                .await
                .map_err(error_status)?;

            // A candidate gives up its election if a voter reports later committed entries, so that
            // the voter can become leader. Report none if this node rejects its leader because
            // their logs diverge. Such a node doesn't campaign, so if the candidate gave up too, no
            // node would be elected.
            let committed = if self.node.leader_rejection.rejects_leader() {
                None
            } else {
                self.node.storage.history().last_committed()
            };
            let is_newly_started = !self.node.contact.has_matched_leader();
            Ok(convert::vote_response_to(
                &response,
                committed,
                is_newly_started,
            ))
        };
        with_time_limit(CLUSTER_CALL_TIMEOUT_MAX, handler).await
    }

    async fn append_entries(
        &self,
        request: Request<proto::AppendEntriesRequest>,
    ) -> Result<Response<proto::AppendEntriesResponse>, Status> {
        let peer = self.node.raft_peer(&request)?;
        let traced = received_proposal_spans(&request);
        let mut request = request.into_inner();
        // `marks` holds fingerprints of the leader's entries up to `prev_log_id`. They reveal
        // different entries at the same log position.
        let fingerprints = std::mem::take(&mut request.marks);
        let received_at = self.node.contact.now();
        // Time since the leader last heard from a quorum, or zero if that was recently.
        let quorum_age = Duration::from_millis(request.quorum_age_ms.into());

        let (request, decode_error) = convert::decodable_append_request_from(request)?;
        self.ensure_may_append(&peer, &request)?;

        // Record that the leader is alive before appending, because the disk may be slow.
        self.node.record_leader_contact(&request.vote);
        let leader_log = LeaderLog {
            vote: request.vote,
            last_committed: request.leader_commit,
            includes_our_commits: self.node.check_log_divergence(&request, &fingerprints)?,
        };

        // Register the trace contexts, so that the storage can continue the traces of the
        // proposals.
        for (request_id, trace_context, _span) in &traced {
            self.node
                .storage
                .traced_proposals()
                .register(*request_id, *trace_context);
        }

        let handler = async {
            // The leader may send nothing while it waits for this call. The guard keeps this node
            // from taking that silence as a reason for an election.
            let _in_progress = self.node.elections.begin_call().await;
            let (response, is_partial) = self.append(request, decode_error).await?;
            // Restart the election timeout, because the leader was waiting for this response. It
            // may have exited since it sent the request.
            if self.node.is_current(&leader_log.vote) {
                self.node.elections.restart_election_timeout();
            }

            if self.confirm_up_to_date(leader_log, &response).await {
                // Record how old this proof of being up to date is: the leader's own time without a
                // quorum, plus the duration of this call.
                let waited = self.node.contact.now().saturating_sub(received_at);
                let age = quorum_age + waited;
                self.node.contact.record_up_to_date(age);
            }

            Ok(convert::append_response_to(&response, is_partial))
        };

        let result = with_time_limit(CLUSTER_CALL_TIMEOUT_MAX, handler).await;
        // End the tracing spans, which cover the whole call.
        drop(traced);
        result
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<proto::InstallSnapshotRequest>>,
    ) -> Result<Response<proto::InstallSnapshotResponse>, Status> {
        let peer = self.node.raft_peer(&request)?;
        // A snapshot replaces the whole state, including the policies.
        self.node.ensure_may_change_policies(&peer)?;

        let _slot = self
            .snapshot_slots
            .try_acquire()
            .map_err(|_| error_status(ClusterError::Overloaded))?;

        let mut parts = request.into_inner();
        let header = snapshot::receive_header(&mut parts).await?;
        if !self.has_space_for_snapshot(header.image_bytes).await {
            // The snapshot is refused, but the call still shows that the leader is alive.
            NodeServer::ensure_sender(&header.vote, peer.node)?;
            self.node.record_leader_contact(&header.vote);
            return Err(self.disk_full_status().await);
        }

        let transfer = snapshot::receive(header, &mut parts, &self.node.storage, |vote| {
            // Treat each chunk as a heartbeat, because heartbeats may wait behind the chunks on a
            // slow link.
            self.node.record_leader_contact(vote);
            NodeServer::ensure_sender(vote, peer.node)
        });
        let snapshot::ReceivedSnapshot {
            vote,
            snapshot,
            is_possible_successor,
            leaders,
        } = transfer.await?;

        // Refuse the snapshot if this node already rejects its sender as leader.
        self.node
            .leader_rejection
            .check_leader(&vote)
            .map_err(error_status)?;

        // Refuse the snapshot if installing it would discard entries that this node has committed.
        // There are two clues: whether the snapshot's state can have evolved from this node's
        // (`is_possible_successor`), and which `leaders` wrote its entries.
        if let Some(last) = snapshot.meta.last_log_id {
            let history = self.node.storage.history();
            history
                .compare_snapshot(&vote, last, is_possible_successor, leaders)
                .map_err(|contradiction| self.node.reject_leader(&vote, contradiction))?;
        }

        let response = self
            .node
            .raft
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(unavailable_status)?;
        Ok(Response::new(proto::InstallSnapshotResponse {
            vote: Some(convert::vote_to(&response.vote)),
        }))
    }
}
