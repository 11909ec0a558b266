//! Sends log entries, heartbeats and the calls of [read barriers](crate::Reads::read_barrier) to
//! one member.
//!
//! A *higher vote* is a member's response that it knows a later election.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::APPEND_BYTES_MAX;
use keswick_storage::{LogId, NodeId, TypeConfig, Vote};
use openraft::error::{RPCError, Unreachable};
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::time::Instant;

use super::responses::{is_higher_vote_too_early, validate_append_response};
use super::silence::SilenceEvent;
use super::{Failure, NodeClient, call_timeout, invalid_response_error};
use crate::limits::LEADER_QUORUM_TIMEOUT;
use crate::transport::convert;
use crate::transport::traced::ReplicationSpans;

/// Maximum number of read barriers that wait for one member. A barrier ends when a majority has
/// responded, so the calls to a slower member would pile up.
const BARRIER_CALLS_MAX: usize = 32;

/// Error returned instead of a higher vote that openraft must not see yet.
#[derive(Debug, thiserror::Error)]
#[error("the member has a higher vote")]
struct HigherVoteError;

/// Error returned when too many read barriers wait for a member.
#[derive(Debug, thiserror::Error)]
#[error("the member has not responded to the last {BARRIER_CALLS_MAX} read barriers")]
struct TooManyBarriersError;

impl NodeClient {
    /// Sends as many entries as fit into one message. If the follower accepts them and more remain,
    /// reports a partial success, so that openraft sends the rest next.
    pub(super) async fn send_entries(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, Failure> {
        // Count the member as silent from now until it responds. Waiting for an error would not
        // work, because openraft may cancel this future before the call fails.
        self.record_call(request.vote);
        let acknowledged = self.peer_state().last_acknowledged(&request.vote);

        let response = self.send_one_message(request, option).await?;
        let response = self.replace_own_vote_in_response(response);
        let response = self
            .handle_lost_entries(request, response, acknowledged)
            .map_err(RPCError::Unreachable)?;

        // If a member that lacks committed entries gets only a heartbeat, openraft may be about to
        // send it a Raft snapshot. A higher vote at that moment would cause a fatal error in
        // openraft, so hide it. The member reports the vote again in response to the snapshot or to
        // the next entries.
        if is_higher_vote_too_early(request, &response) {
            return Err(RPCError::Unreachable(Unreachable::new(&HigherVoteError)));
        }
        Ok(response)
    }

    /// Encodes and sends the entries that fit into one message, and validates the response.
    async fn send_one_message(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, Failure> {
        let prev_log_id = request.prev_log_id;
        // The fingerprints let the member detect different entries at the same log position.
        let fingerprints = prev_log_id.map_or_else(Vec::new, |prev_log_id| {
            self.history.fingerprints_up_to(prev_log_id)
        });
        // A request that can't be encoded fails like an invalid response, so that openraft backs
        // off.
        let mut message = convert::append_request_to(request, fingerprints, APPEND_BYTES_MAX)
            .map_err(invalid_response_error)?;
        message.quorum_age_ms = self.overdue_quorum_age_ms(request.vote);
        let sent_count = message.entries.len();
        let mut message = self.request(message, call_timeout(option));

        let entries = request.entries.get(..sent_count).unwrap_or_default();
        let traced = self.traced.contexts_of(entries);
        let spans = ReplicationSpans::begin(traced, &self.name, self.links.address());
        spans.inject_trace_contexts(message.metadata_mut());

        let call = self.call(RPCTypes::AppendEntries, option, |mut client| async move {
            client.append_entries(message).await
        });
        let started = Instant::now();
        let result = call.await;
        drop(spans);

        if result.is_ok() {
            self.record_response(request.vote);
            if sent_count > 0 {
                // The member has written entries, so the duration of the call includes a disk
                // write.
                self.write_delay.record(started.elapsed());
            }
        }

        validate_append_response(request, sent_count, result?).map_err(invalid_response_error)
    }

    /// Records what `response` acknowledges, and normally returns it unchanged. If the member has
    /// lost entries that it had `acknowledged` before, returns an error or a fake response instead.
    fn handle_lost_entries(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        response: AppendEntriesResponse<NodeId>,
        acknowledged: Option<LogId>,
    ) -> Result<AppendEntriesResponse<NodeId>, Unreachable> {
        let Err(lost_entries) = self.record_acknowledgement(request, &response, acknowledged)
        else {
            return Ok(response);
        };
        if !self.needs_members_with_log_loss() {
            // The other members form a majority.
            return Err(Unreachable::new(&lost_entries));
        }

        // This leader has no majority without the member, but openraft never sends acknowledged
        // entries again. Fake a higher vote to force a new term, whose leader has no record of the
        // member's log and brings it up to date.
        let next_term = request.vote.leader_id.term + 1;
        let fake_vote = Vote::new(next_term, self.links.node);
        Ok(AppendEntriesResponse::HigherVote(fake_vote))
    }

    /// Returns a token that counts `request` as the call of a read barrier, or `None` if it is
    /// another call. Fails if too many read barriers wait for this member.
    pub(super) fn count_barrier_call(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<Option<Arc<()>>, Unreachable> {
        // openraft creates a new client for each read barrier, and sends one heartbeat with it.
        let is_barrier_call = !self.has_called && request.entries.is_empty();
        self.has_called = true;
        if !is_barrier_call {
            return Ok(None);
        }

        let token = &self.peer_state().barrier_token;
        // Each call in flight holds a clone of the token, and the peer's status holds the original.
        let calls_in_flight = Arc::strong_count(token) - 1;
        if calls_in_flight >= BARRIER_CALLS_MAX {
            Err(Unreachable::new(&TooManyBarriersError))
        } else {
            Ok(Some(Arc::clone(token)))
        }
    }

    /// Returns how long this leader has had no response from a majority, or 0 if that time is
    /// within [`LEADER_QUORUM_TIMEOUT`]. Each append message carries this value.
    ///
    /// With slow disks, a leader keeps its role beyond that timeout, although another leader may
    /// have been elected. The member adds the value to the age of the message, so that a replaced
    /// leader can't make the member believe that its state is up to date.
    fn overdue_quorum_age_ms(&self, vote: Vote) -> u32 {
        let mut status = self.peer_state();
        let first_call_at = status.first_call_at(vote);

        // A new leader has had no time to get responses, so count from its first call to the member
        // at the earliest. This also limits the age if no majority has ever responded.
        let since_quorum = self.contact.age().unwrap_or(Duration::MAX);
        let age = since_quorum.min(first_call_at.elapsed());
        if age > LEADER_QUORUM_TIMEOUT {
            u32::try_from(age.as_millis()).unwrap_or(u32::MAX)
        } else {
            0
        }
    }

    /// If `response` is a higher vote for this node itself, replaces it with a vote for the member.
    /// Such a vote occurs only if this node has lost the record of an election, and this node must
    /// not resume leading in that term.
    fn replace_own_vote_in_response(
        &self,
        response: AppendEntriesResponse<NodeId>,
    ) -> AppendEntriesResponse<NodeId> {
        match response {
            AppendEntriesResponse::HigherVote(vote) => {
                AppendEntriesResponse::HigherVote(self.replace_own_vote(vote))
            }
            response => response,
        }
    }

    /// Records that this leader is waiting for a response of the member.
    fn record_call(&self, vote: Vote) {
        self.record_silence(vote, true);
    }

    /// Records that the member has responded to this leader.
    fn record_response(&self, vote: Vote) {
        self.record_silence(vote, false);
    }

    /// Records whether the member has responded to this leader. Logs when the member has been
    /// unresponsive for a long time, and when it is back.
    fn record_silence(&self, vote: Vote, is_silent: bool) {
        let event = self
            .peer_state()
            .silence
            .record(vote, is_silent, Instant::now());

        let name = &self.name;
        match event {
            Some(SilenceEvent::Silent(time)) => {
                tracing::warn!(
                    "member {name} has not responded to this leader for {} s",
                    time.as_secs()
                );
            }
            Some(SilenceEvent::Back(time)) => {
                tracing::info!(
                    "member {name} is responding again after {} s",
                    time.as_secs()
                );
            }
            None => {}
        }
    }
}
