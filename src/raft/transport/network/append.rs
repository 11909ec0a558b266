//! Sends log entries and heartbeats to one member.
//!
//! A *higher vote* is a member's response that it knows a later election.

use std::time::Duration;

use keswick_base::limits::APPEND_BYTES_MAX;
use keswick_storage::{LogId, TypeConfig, Vote};
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::time::Instant;

use super::silence::SilenceEvent;
use super::{Failure, NodeClient, call_timeout, invalid_response_error};
use crate::limits::LEADER_QUORUM_TIMEOUT;
use crate::transport::convert;
use crate::transport::traced::ReplicationSpans;

impl NodeClient {
    /// Sends as many entries as fit into one message. A success names the last entry that the
    /// member has accepted, and openraft sends the rest next.
    pub(super) async fn send_entries(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Failure> {
        // Count the member as silent from now until it responds.
        self.record_call(request.vote);
        let acknowledged = self.peer_state().last_acknowledged(&request.vote);

        let response = self.send_one_message(request, option).await?;
        self.check_for_old_disks(request.vote, response, acknowledged)
    }

    /// Records what `response` acknowledges to the leader of `own_vote`, and normally returns it
    /// unchanged. Replaces a response which shows that the member or this node has lost data.
    /// `acknowledged` is the member's last acknowledged entry before the request.
    pub(super) fn check_for_old_disks(
        &self,
        own_vote: Vote,
        response: AppendResult<TypeConfig>,
        acknowledged: Option<LogId>,
    ) -> Result<AppendResult<TypeConfig>, Failure> {
        match response {
            Ok(matching) => {
                self.peer_state().record_acknowledged(own_vote, matching);
                Ok(Ok(matching))
            }
            // The member lacks an entry that it had acknowledged.
            Err(AppendError::Conflict { log_id, .. }) if Some(log_id) <= acknowledged => {
                let vote = self.handle_lost_entries(own_vote)?;
                Ok(Err(AppendError::HigherVote(vote)))
            }
            Err(AppendError::HigherVote(vote)) => {
                Ok(Err(AppendError::HigherVote(self.replace_own_vote(vote))))
            }
            conflict => Ok(conflict),
        }
    }

    /// Encodes and sends the entries that fit into one message, and validates the response.
    async fn send_one_message(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Failure> {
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

        convert::append_response_from(request, entries, result?).map_err(invalid_response_error)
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
