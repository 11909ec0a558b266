//! Checks the responses to calls with log entries, before openraft sees them.

use keswick_storage::{NodeId, TypeConfig};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};

use crate::transport::convert::{self, ConvertError};
use crate::transport::proto;

/// Returns whether `response` is a higher vote that the caller must hide from openraft.
///
/// A higher vote ends openraft's replication task for the member, and openraft fails fatally if it
/// then hands a Raft snapshot to that task. A lagging member normally gets entries. If it gets only
/// a heartbeat, its entries may have been purged, so that a snapshot is about to follow.
///
/// Hiding the vote loses nothing: the member reports it again in response to the snapshot or to the
/// next entries.
pub(super) fn is_higher_vote_too_early(
    request: &AppendEntriesRequest<TypeConfig>,
    response: &AppendEntriesResponse<NodeId>,
) -> bool {
    // `None` orders before every log ID, so a member without a matching entry lags behind too.
    matches!(response, AppendEntriesResponse::HigherVote(_))
        && request.entries.is_empty()
        && request.prev_log_id < request.leader_commit
}

/// Validates an append response, given that only the first `sent` entries were sent. Converts it
/// into a response to the whole `request`.
pub(super) fn validate_append_response(
    request: &AppendEntriesRequest<TypeConfig>,
    sent: usize,
    response: proto::AppendEntriesResponse,
) -> Result<AppendEntriesResponse<NodeId>, ConvertError> {
    let prev_log_id = request.prev_log_id;
    let last_sent = request
        .entries
        .iter()
        .take(sent)
        .next_back()
        .map(|entry| entry.log_id)
        .or(prev_log_id);

    match convert::append_response_from(response)? {
        AppendEntriesResponse::Success if sent < request.entries.len() => {
            Ok(AppendEntriesResponse::PartialSuccess(last_sent))
        }
        AppendEntriesResponse::PartialSuccess(None) => Err(ConvertError::Invalid(
            "a partial success without a log position",
        )),
        AppendEntriesResponse::PartialSuccess(matching)
            if matching < prev_log_id || matching > last_sent =>
        {
            Err(ConvertError::Invalid(
                "a partial success for entries that were not sent",
            ))
        }
        AppendEntriesResponse::Conflict if prev_log_id.is_none() => {
            Err(ConvertError::Invalid("a conflict at the start of the log"))
        }
        AppendEntriesResponse::HigherVote(vote) if vote <= request.vote => {
            Err(ConvertError::Invalid("a higher vote that is not higher"))
        }
        response => Ok(response),
    }
}
