//! Implements openraft's network traits.
//!
//! openraft trusts responses and panics on some impossible ones, so each response is checked
//! against its request. Every failed call except a timeout is reported as `Unreachable`, which
//! makes openraft back off. A node that rejects a request or sends an invalid response would do the
//! same on an immediate retry.
//!
//! [`Network`] creates the [`NodeClient`]s. A leader has separate ones for the entries, the
//! heartbeats and the Raft snapshots of each member, which make their calls concurrently.
//!
//! As in openraft, a [`Vote`] is a term together with the node that leads or campaigns in it, so it
//! identifies one leadership.

mod append;
mod lost_entries;
mod silence;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::RAFT_CALL_TIMEOUT;
use keswick_base::tasks::backoff::next_pause;
use keswick_base::tasks::published::Published;
use keswick_storage::{
    AppliedState, BlockingJobs, LeaderHistory, LogHistory, LogId, Member, NodeId, RaftSnapshotFile,
    Snapshot, StorageHandle, TracedProposals, TypeConfig, Vote, WriteDelay,
};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use super::channel::Channel;
use super::convert::{self, ConvertError};
use super::dial::link::{CallError, request_with_timeout};
use super::dial::{Dialer, NodeLinks};
use super::proto::raft_service_client::RaftServiceClient;
use super::refusal::{divergence_reason, is_refusal};
use super::startup_vote::VoteResponseTracker;
use super::{recovery_header, snapshot};
use crate::limits::{
    CLUSTER_MESSAGE_BYTES_MAX, CLUSTER_NODES_MAX, CLUSTER_REDIAL_PAUSE_MAX,
    CLUSTER_REDIAL_PAUSE_MIN, SNAPSHOT_SEND_TIMEOUT,
};
use crate::view::QuorumContactTracker;
pub(crate) use lost_entries::LogLossTracker;
use silence::SilenceTracker;

/// How long a candidate waits for objections from other voters if it, or the node that voted for
/// it, has just started. A voter *objects to a candidate* if it knows that the candidate has lost
/// data, for example because the candidate's disk is an older copy. A running voter responds within
/// this time.
const OBJECTION_TIMEOUT: Duration = Duration::from_millis(150);

/// Lowest speed at which a Raft snapshot is sent within its timeout, in bytes per second.
const SNAPSHOT_SPEED_MIN: u64 = 256 << 10;

/// Creates openraft's clients for other nodes.
pub(crate) struct Network {
    dialer: Dialer,
    blocking: BlockingJobs,
    /// Trace contexts of proposals, which are sent along with their log entries.
    traced: TracedProposals,
    /// Facts about this node's log, with which a member checks that its own log doesn't diverge.
    history: LogHistory,
    /// Collects the objections to this node's current election. See [`OBJECTION_TIMEOUT`].
    objections: VoteResponseTracker,
    applied: Published<AppliedState>,
    /// State for each other node. It outlives the clients, which openraft creates for each
    /// purpose and each leadership.
    peers: HashMap<NodeId, Arc<Mutex<PeerReplicationStatus>>>,
    contact: Arc<QuorumContactTracker>,
    /// Records the members that have lost log entries after acknowledging them.
    log_loss: Arc<LogLossTracker>,
    /// Duration of recent disk writes, by which timeouts are extended. Also records how long those
    /// calls take in which the peer writes to its disk.
    write_delay: WriteDelay,
}

impl Network {
    /// Creates the network for the node of `storage`. `contact` tracks when that node last had
    /// contact with a quorum.
    pub(crate) fn new(
        dialer: Dialer,
        storage: &StorageHandle,
        contact: Arc<QuorumContactTracker>,
        log_loss: Arc<LogLossTracker>,
    ) -> Self {
        Self {
            log_loss,
            dialer,
            objections: VoteResponseTracker::new(Arc::clone(&contact)),
            contact,
            applied: storage.applied().clone(),
            blocking: storage.blocking().clone(),
            traced: storage.traced_proposals().clone(),
            history: storage.history().clone(),
            write_delay: storage.write_delay().clone(),
            peers: HashMap::new(),
        }
    }
}

/// openraft's client for one other node. All clients for the same node share its connections.
pub(crate) struct NodeClient {
    /// ID of this node.
    own: NodeId,
    /// Name of the other node.
    name: String,
    /// Connections to the other node, whose ID is `links.node`.
    links: Arc<NodeLinks>,
    status: Arc<Mutex<PeerReplicationStatus>>,
    blocking: BlockingJobs,
    traced: TracedProposals,
    history: LogHistory,
    objections: VoteResponseTracker,
    contact: Arc<QuorumContactTracker>,
    log_loss: Arc<LogLossTracker>,
    applied: Published<AppliedState>,
    write_delay: WriteDelay,
    /// Whether the member has taken no entry of the last request, and openraft has seen that.
    is_stalled: bool,
}

/// In-memory replication status of another node, kept until the process exits.
#[derive(Default)]
struct PeerReplicationStatus {
    /// This leader's vote, and the last log entry that the peer acknowledged under that vote.
    acknowledged: Option<(Vote, LogId)>,
    /// How long the node has not responded to this leader.
    silence: SilenceTracker,
    /// The last logged reason why the node rejects this node as leader.
    refusal: Option<String>,
    /// This leader's vote, and the time of its first call to the peer.
    first_call: Option<(Vote, Instant)>,
}

impl PeerReplicationStatus {
    /// Returns the last log entry that the peer acknowledged during the leadership identified by
    /// `vote`.
    fn last_acknowledged(&self, vote: &Vote) -> Option<LogId> {
        self.acknowledged
            .filter(|(known, _)| known == vote)
            .map(|(_, log_id)| log_id)
    }

    /// Records that the peer has acknowledged the log up to `matching` to the leader of `vote`.
    /// Ignores a late response to an earlier leadership.
    fn record_acknowledged(&mut self, vote: Vote, matching: Option<LogId>) {
        // `None` orders first, and the pairs order by their votes first.
        let acknowledged = matching.map(|log_id| (vote, log_id));
        if acknowledged > self.acknowledged {
            self.acknowledged = acknowledged;
        }
    }

    /// Returns the time of the first call to the peer during the leadership identified by `vote`.
    /// If there was none yet, records the current time.
    fn first_call_at(&mut self, vote: Vote) -> Instant {
        match self.first_call {
            Some((call_vote, time)) if call_vote == vote => time,
            _ => {
                let now = Instant::now();
                self.first_call = Some((vote, now));
                now
            }
        }
    }
}

/// Error returned when a granted vote is ignored, because another node has committed entries that
/// the candidate lacks.
#[derive(Debug, thiserror::Error)]
#[error(
    "another node has committed entries that are missing on this node, and should become leader"
)]
struct VoteOverruledError;

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = NodeClient;

    async fn new_client(&mut self, target: NodeId, node: &Member) -> NodeClient {
        // Bound the map, which would otherwise keep former members forever. Existing clients keep
        // their status, because they hold their own reference to it.
        if self.peers.len() > 2 * CLUSTER_NODES_MAX {
            self.peers.clear();
        }

        NodeClient {
            objections: self.objections.clone(),
            contact: Arc::clone(&self.contact),
            log_loss: Arc::clone(&self.log_loss),
            applied: self.applied.clone(),
            write_delay: self.write_delay.clone(),
            is_stalled: false,
            own: self.dialer.own_id(),
            name: node.name.clone(),
            status: Arc::clone(self.peers.entry(target).or_default()),
            blocking: self.blocking.clone(),
            traced: self.traced.clone(),
            history: self.history.clone(),
            links: self.dialer.links(target, node),
        }
    }
}

type Failure = RPCError<TypeConfig>;

impl RaftNetworkV2<TypeConfig> for NodeClient {
    type SnapshotData = RaftSnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Failure> {
        let response = self.send_entries(&request, &option).await?;

        // A member with a nearly full disk takes no ordinary entries. openraft doesn't purge the
        // entries that it keeps offering, so the log would grow without a limit. An error lets it
        // purge them. Every other response gets through, so that openraft doesn't back off further.
        let takes_nothing = !request.entries.is_empty() && response == Ok(request.prev_log_id);
        let was_stalled = std::mem::take(&mut self.is_stalled);
        if takes_nothing && was_stalled {
            let error = NetworkError::from_string("the member takes no entries");
            return Err(RPCError::Network(error));
        }
        self.is_stalled = takes_nothing;
        Ok(response)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        let started = Instant::now();
        // Stop waiting for objections before the candidate starts its next election.
        let deadline = started + OBJECTION_TIMEOUT.min(option.hard_ttl() / 2);

        let message = self.request(convert::vote_request_to(&request), call_timeout(&option));
        let call = self.call(RPCTypes::Vote, &option, |mut client| async move {
            client.request_vote(message).await
        });
        let own_vote = request.vote;
        let response = match call.await {
            Ok(response) => response,
            Err(error) => {
                self.objections.record_no_objection(own_vote);
                return Err(error);
            }
        };

        // `unconfirmed` means that the voter has been neither follower nor leader since it started.
        let is_voter_newly_started = response.unconfirmed;
        let voter_committed = response.committed.map(convert::log_id_from);
        let mut response = convert::vote_response_from(response).map_err(invalid_response_error)?;

        if response.vote_granted {
            // The voter has written its vote to disk, so the duration of the call includes one
            // write.
            self.write_delay.record(started.elapsed());
            self.on_vote_granted(own_vote, is_voter_newly_started, deadline)
                .await?;
        } else {
            self.on_vote_refused(&request, &mut response, voter_committed);
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let timeout = SNAPSHOT_SEND_TIMEOUT
            + Duration::from_secs(snapshot.snapshot.bytes() / SNAPSHOT_SPEED_MIN);
        let last_log_id = snapshot.meta.last_log_id;
        // Send the list of the leaders that wrote the snapshot's entries. The member uses it to
        // check that the snapshot includes the entries that it has committed.
        let leaders = last_log_id.map_or_else(LeaderHistory::default, |last_log_id| {
            self.history.leaders_up_to(last_log_id)
        });

        // Add no limit for opening the connection: `CLUSTER_CONNECT_TIMEOUT` bounds each attempt.
        let connect_timeout = timeout;
        let call = self
            .links
            .snapshots
            .call(connect_timeout, timeout, |channel| async {
                let parts = snapshot::parts(self.blocking.clone(), &vote, &snapshot, &leaders);
                let parts = ReceiverStream::new(parts);
                client(channel)
                    .install_snapshot(self.request(parts, timeout))
                    .await
            });
        let response = tokio::select! {
            response = call => response,
            closed = cancel => return Err(closed.into()),
        };

        let response = response.map_err(|error| Unreachable::new(&error))?;
        let peer_vote =
            convert::vote_from(response.vote).map_err(|error| Unreachable::new(&error))?;
        if peer_vote > vote {
            return Ok(SnapshotResponse::new(self.replace_own_vote(peer_vote)));
        }

        self.peer_state().record_acknowledged(vote, last_log_id);
        Ok(SnapshotResponse::new(peer_vote))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(redial_pauses()))
    }
}

impl NodeClient {
    fn peer_state(&self) -> MutexGuard<'_, PeerReplicationStatus> {
        self.status.lock()
    }

    /// Records a granted vote, and fails if another voter objects to this node's election. If this
    /// node or the voter has just started, waits for objections until `deadline`.
    async fn on_vote_granted(
        &self,
        own_vote: Vote,
        is_voter_newly_started: bool,
        deadline: Instant,
    ) -> Result<(), Failure> {
        self.objections.record_no_objection(own_vote);

        let applied = self.applied.load_full();
        let voters = applied.membership.membership().voter_ids().count();
        let other_voters = voters.saturating_sub(1);
        let may_count = self
            .objections
            .may_count_vote(own_vote, other_voters, is_voter_newly_started, deadline)
            .await;
        if may_count {
            Ok(())
        } else {
            Err(RPCError::Unreachable(Unreachable::new(&VoteOverruledError)))
        }
    }

    /// Records a refused vote, and makes `response` safe for openraft. `voter_committed` is the
    /// last entry that the voter has committed.
    ///
    /// The refusal is an objection to the whole election if it shows that this node has lost data:
    /// an earlier leadership in this term, or committed entries.
    fn on_vote_refused(
        &self,
        request: &VoteRequest<TypeConfig>,
        response: &mut VoteResponse<TypeConfig>,
        voter_committed: Option<LogId>,
    ) {
        let own_vote = request.vote;
        // openraft marks a vote as `committed` once its candidate has won the election.
        let was_leader_in_term =
            response.vote.committed && response.vote.leader_id == own_vote.leader_id;
        let has_newer_commits = voter_committed > request.last_log_id;
        if was_leader_in_term || has_newer_commits {
            self.objections.record_objection(own_vote);
        } else {
            self.objections.record_no_objection(own_vote);
        }
        if has_newer_commits {
            tracing::info!(
                "member {} has committed entries that are missing on this node",
                self.name
            );
        }

        if was_leader_in_term {
            // This node was already leader in this term, but its disk has lost the record of that.
            // Leading again in the same term would reuse log IDs. Pretend that the voter campaigns
            // in the next term, so that openraft gives up this one.
            response.vote = Vote::new(own_vote.leader_id.term + 1, self.links.node);
        } else if response.vote > own_vote {
            response.vote = self.replace_own_vote(response.vote);
        }
    }

    /// Wraps `message` in a request, with a header that counts the nodes that this cluster has
    /// [excluded](keswick_storage::Departure::Excluded).
    ///
    /// If those nodes live on as a cluster, their count is lower, so a receiver can reject their
    /// calls.
    fn request<T>(&self, message: T, timeout: Duration) -> tonic::Request<T> {
        let mut request = request_with_timeout(message, timeout);
        recovery_header::insert(&mut request, self.own, &self.applied.load());
        request
    }

    /// If `vote` is for this node, returns a vote for the peer in the same term. Returns other
    /// votes unchanged.
    ///
    /// If the peer reports a higher vote for this node, this node's disk has lost the record of an
    /// election. Given that vote, openraft would consider itself leader without a new election, and
    /// would reuse log IDs.
    fn replace_own_vote(&self, vote: Vote) -> Vote {
        if vote.leader_id.node_id == self.own {
            Vote::new(vote.leader_id.term, self.links.node)
        } else {
            vote
        }
    }

    /// Makes a call within [`call_timeout`]. Waits for a connection only until openraft's shorter
    /// soft time limit. A connection that takes longer keeps opening in the background, for later
    /// calls.
    async fn call<T, F>(
        &self,
        action: RPCTypes,
        option: &RPCOption,
        rpc: impl FnOnce(RaftServiceClient<Channel>) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let connect_timeout = option.soft_ttl();
        let rpc = |channel| rpc(client(channel));
        let call = self
            .links
            .calls
            .call(connect_timeout, call_timeout(option), rpc);

        call.await.map_err(|error| match error {
            CallError::TimedOut(timeout) => RPCError::Timeout(Timeout {
                action,
                id: self.own,
                target: self.links.node,
                timeout,
            }),
            error => {
                // A member that responds with an error is not silent.
                if is_refusal(&error) {
                    self.peer_state().silence = SilenceTracker::default();
                }
                if let Some(reason) = divergence_reason(&error) {
                    self.log_refusal(reason);
                }
                RPCError::Unreachable(Unreachable::new(&error))
            }
        })
    }

    /// Logs why the member rejects this node as leader, unless the same reason was logged last.
    fn log_refusal(&self, reason: String) {
        let mut status = self.peer_state();
        if status.refusal.as_ref() != Some(&reason) {
            tracing::error!(
                "member {0} rejects this node as leader: {reason}. Keep the data directory of {0}: \
                 it may be the only one with the newest keys. For the next steps see 'An old disk' \
                 in repair/recovery.md",
                self.name
            );
            status.refusal = Some(reason);
        }
    }
}

/// Returns the timeout for a call with a vote, a heartbeat or log entries. It is at least
/// [`RAFT_CALL_TIMEOUT`], which allows for slow disks, even if openraft requests less.
fn call_timeout(option: &RPCOption) -> Duration {
    option.hard_ttl().max(RAFT_CALL_TIMEOUT)
}

/// Returns the backoff delays for an unreachable node. The iterator is endless, as openraft
/// requires.
fn redial_pauses() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(CLUSTER_REDIAL_PAUSE_MIN), |pause| {
        Some(next_pause(*pause, CLUSTER_REDIAL_PAUSE_MAX))
    })
}

fn invalid_response_error(error: ConvertError) -> Failure {
    RPCError::Unreachable(Unreachable::new(&error))
}

fn client(channel: Channel) -> RaftServiceClient<Channel> {
    RaftServiceClient::new(channel)
        .max_decoding_message_size(CLUSTER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(CLUSTER_MESSAGE_BYTES_MAX)
}

#[cfg(test)]
mod tests;
