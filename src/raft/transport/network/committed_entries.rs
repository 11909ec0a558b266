//! Leaves out the entries that a member probably has when a new leader first contacts it.
//!
//! A new leader doesn't know how much of its log a member has. openraft finds out with a binary
//! search, in which it sends the second half of the log again. Nothing is committed during the
//! search, so on a slow link each failover would take longer.
//!
//! Each *search step* tests one position, by sending the hundreds of entries that follow it. For
//! example, a step may send the entries 501 to 800 to learn whether the member has entry 500. An
//! RPC has a size limit, so that may take several calls, although the first call already answers
//! the question.
//!
//! Two measures shorten the search:
//!
//! - [`without_committed_entries`] sends only the end of a large request. If the member accepts
//!   that end, Raft guarantees that it also has all earlier entries.
//! - [`SearchInterrupter`] fails the second call of a step. openraft then skips the rest of the
//!   step, and tests a later position.

use keswick_base::limits::APPEND_BYTES_MAX;
use keswick_storage::{LogId, TypeConfig};
use openraft::raft::AppendEntriesRequest;

use crate::transport::convert;

/// Error returned instead of sending entries that the member probably has.
#[derive(Debug, thiserror::Error)]
#[error("the member probably has these entries")]
pub(super) struct SearchInterruptedError;

/// Ends each step of openraft's search for the end of a member's log after one call.
#[derive(Default)]
pub(super) struct SearchInterrupter {
    /// The member's last acknowledged entry at the last interruption, or `None` before the first
    /// one.
    interrupted_at: Option<LogId>,
}

impl SearchInterrupter {
    /// Fails if `request` continues a step of the search: it directly follows the member's last
    /// `acknowledged` entry, and begins with a committed entry of an earlier leader.
    pub(super) fn check(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
        acknowledged: Option<LogId>,
    ) -> Result<(), SearchInterruptedError> {
        let continues_step =
            begins_with_old_committed_entry(request) && request.prev_log_id == acknowledged;
        // Interrupt only once at each position. openraft's next step may begin at the same entry,
        // and would otherwise be interrupted forever.
        let was_interrupted_here = self.interrupted_at == acknowledged;
        if !continues_step || was_interrupted_here {
            return Ok(());
        }

        self.interrupted_at = acknowledged;
        Err(SearchInterruptedError)
    }
}

/// Returns whether the first entry of `request` is a committed entry of an earlier leader.
fn begins_with_old_committed_entry(request: &AppendEntriesRequest<TypeConfig>) -> bool {
    request.entries.first().is_some_and(|first| {
        first.log_id.leader_id != request.vote.leader_id && is_committed(first.log_id, request)
    })
}

/// Returns whether the leader that sends `request` has committed the entry `log_id`.
fn is_committed(log_id: LogId, request: &AppendEntriesRequest<TypeConfig>) -> bool {
    request.leader_commit.is_some_and(|commit| log_id <= commit)
}

/// Returns `request` without the committed entries at its beginning, but with at least one entry.
///
/// Returns `None` if the request should be sent whole:
///
/// - It doesn't begin with a committed entry of an earlier leader.
/// - It fits into one call. Shortening would then save no call, but would cost an extra one if the
///   member lacks the omitted entries.
pub(super) fn without_committed_entries(
    request: &AppendEntriesRequest<TypeConfig>,
) -> Option<AppendEntriesRequest<TypeConfig>> {
    // The last entry is never omitted.
    let (_, all_but_last) = request.entries.split_last()?;
    if !begins_with_old_committed_entry(request) {
        return None;
    }

    let omitted_count = all_but_last.partition_point(|entry| is_committed(entry.log_id, request));
    let last_omitted = all_but_last[..omitted_count].last()?;

    // Encode the request to find out how many of its entries fit into one call.
    let one_call = convert::append_request_to(request, Vec::new(), APPEND_BYTES_MAX).ok()?;
    let needs_several_calls = one_call.entries.len() < request.entries.len();
    needs_several_calls.then(|| AppendEntriesRequest {
        vote: request.vote,
        prev_log_id: Some(last_omitted.log_id),
        entries: request.entries[omitted_count..].to_vec(),
        leader_commit: request.leader_commit,
    })
}

#[cfg(test)]
mod tests {
    use keswick_state_machine::{Command, Op, Proposal};
    use keswick_storage::Vote;
    use openraft::{CommittedLeaderId, Entry, EntryPayload};

    use super::*;

    fn log_id(index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(3, 1), index)
    }

    /// Returns a request of the leader of `term` with the entries 11 to 20 of term 3, each with
    /// `bytes` bytes. The leader has committed the entries up to the index `committed`.
    fn request(term: u64, bytes: usize, committed: u64) -> AppendEntriesRequest<TypeConfig> {
        let entries = (11..=20).map(|index| {
            let name = "k".repeat(bytes);
            let proposals = vec![Proposal {
                request_id: u128::from(index),
                op: Op::DeleteKey { name },
            }];
            Entry {
                log_id: log_id(index),
                payload: EntryPayload::Normal(Command { proposals }.into()),
            }
        });
        AppendEntriesRequest {
            vote: Vote::new_committed(term, 1),
            prev_log_id: Some(log_id(10)),
            entries: entries.collect(),
            leader_commit: Some(log_id(committed)),
        }
    }

    #[test]
    fn a_new_leader_leaves_out_committed_entries_that_need_several_calls() {
        // `previous` is the last omitted entry. Entry 20 is sent even if it is committed.
        for (committed, previous) in [(11, 11), (17, 17), (20, 19), (30, 19)] {
            let request = request(4, APPEND_BYTES_MAX / 4, committed);
            let shorter = without_committed_entries(&request).expect("a shorter request");
            assert_eq!(shorter.prev_log_id, Some(log_id(previous)));
            let indexes = shorter.entries.iter().map(|entry| entry.log_id.index);
            assert!(indexes.eq(previous + 1..=20), "{committed}");
        }
    }

    #[test]
    fn small_requests_own_entries_and_uncommitted_entries_are_sent_whole() {
        let large = APPEND_BYTES_MAX / 4;
        let fits_into_one_call = request(4, 100, 17);
        let from_author_of_entries = request(3, large, 17);
        let nothing_committed = request(4, large, 10);
        for request in [
            fits_into_one_call,
            from_author_of_entries,
            nothing_committed,
        ] {
            assert!(without_committed_entries(&request).is_none());
        }
    }
}
