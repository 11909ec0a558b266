//! Checks the responses to calls with log entries, before openraft sees them.

use keswick_storage::{NodeId, TypeConfig};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};

use crate::transport::convert::{self, ConvertError};
use crate::transport::proto;

/// Returns whether `answer` is a higher vote in response to a heartbeat for a member that lacks
/// committed entries.
///
/// A higher vote ends openraft's replication task for that member. openraft may be about to give
/// the task a Raft snapshot, and stops the node if the task has ended. The member repeats its vote
/// when it gets the snapshot or entries.
pub(super) fn is_higher_vote_too_early(
    request: &AppendEntriesRequest<TypeConfig>,
    answer: &AppendEntriesResponse<NodeId>,
) -> bool {
    matches!(answer, AppendEntriesResponse::HigherVote(_))
        && request.entries.is_empty()
        && request.prev_log_id < request.leader_commit
}

/// Validates an append response, given that only the first `sent` entries were sent. Converts it
/// into a response to the whole `request`.
pub(super) fn validate_append_response(
    request: &AppendEntriesRequest<TypeConfig>,
    sent: usize,
    answer: proto::AppendEntriesResponse,
) -> Result<AppendEntriesResponse<NodeId>, ConvertError> {
    let before = request.prev_log_id;
    let last = request
        .entries
        .iter()
        .take(sent)
        .next_back()
        .map(|entry| entry.log_id)
        .or(before);

    match convert::append_response_from(answer)? {
        AppendEntriesResponse::Success if sent < request.entries.len() => {
            Ok(AppendEntriesResponse::PartialSuccess(last))
        }
        AppendEntriesResponse::PartialSuccess(None) => Err(ConvertError::Invalid(
            "a partial success without a log position",
        )),
        AppendEntriesResponse::PartialSuccess(matching) if matching < before || matching > last => {
            Err(ConvertError::Invalid(
                "a partial success for entries that were not sent",
            ))
        }
        AppendEntriesResponse::Conflict if before.is_none() => {
            Err(ConvertError::Invalid("a conflict at the start of the log"))
        }
        AppendEntriesResponse::HigherVote(vote) if vote <= request.vote => {
            Err(ConvertError::Invalid("a higher vote that is not higher"))
        }
        answer => Ok(answer),
    }
}
