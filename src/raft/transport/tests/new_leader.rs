//! Tests which entries a new leader sends before it knows how much of its log a member has.
//!
//! The leader's client avoids resending committed entries. If a request needs several calls, the
//! client first leaves out its committed entries, but keeps at least the last entry. If the member
//! accepts that, it has all earlier entries too. Otherwise the client starts at the beginning, and
//! sends as many entries as fit into one call. In these tests, that is one entry.

use keswick_base::limits::APPEND_BYTES_MAX;
use keswick_state_machine::{Command, Op, Proposal};
use keswick_storage::{LogId, TypeConfig, Vote};
use openraft::error::RPCError;
use openraft::network::RaftNetwork as _;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{CommittedLeaderId, Entry, EntryPayload};

use super::harness::{Node, rpc_timeout_ms};
use crate::transport::network::NodeClient;

/// Term in which all entries were written.
const OLD_TERM: u64 = 3;

const LAST_INDEX: u64 = 5;

fn log_id(leader: &Node, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(OLD_TERM, leader.id), index)
}

/// Returns an entry that is too large to share a call with another such entry.
fn large_entry(leader: &Node, index: u64) -> Entry<TypeConfig> {
    let name = "k".repeat(APPEND_BYTES_MAX * 2 / 3);
    let proposals = vec![Proposal {
        request_id: u128::from(index),
        op: Op::DeleteKey { name },
    }];
    Entry {
        log_id: log_id(leader, index),
        payload: EntryPayload::Normal(Command { proposals }.into()),
    }
}

/// Starts a leader, and a member that has the entries up to `last_stored`. Returns them with the
/// leader's client.
async fn start_pair(last_stored: u64) -> (Node, Node, NodeClient) {
    let (leader, member) = (Node::start("one").await, Node::start("two").await);
    let mut client = leader.client_of(&member).await;
    for index in 0..=last_stored {
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(OLD_TERM, leader.id),
            prev_log_id: index.checked_sub(1).map(|index| log_id(&leader, index)),
            entries: vec![large_entry(&leader, index)],
            leader_commit: None,
        };
        let response = client.append_entries(request, rpc_timeout_ms(30_000)).await;
        assert!(response.expect("a response").is_success());
    }
    (leader, member, client)
}

/// Returns a request in which the leader of the next term sends the entries `first..=last`. All
/// entries are committed.
fn request_after_election(
    leader: &Node,
    first: u64,
    last: u64,
) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(OLD_TERM + 1, leader.id),
        prev_log_id: Some(log_id(leader, first - 1)),
        entries: (first..=last)
            .map(|index| large_entry(leader, index))
            .collect(),
        leader_commit: Some(log_id(leader, LAST_INDEX)),
    }
}

/// Sends all entries from index 1 on to a member that has those up to `last_stored`. Returns the
/// index of the last entry that the member acknowledges in its response.
async fn acknowledged_after_election(last_stored: u64) -> u64 {
    let (leader, _member, mut client) = start_pair(last_stored).await;
    let request = request_after_election(&leader, 1, LAST_INDEX);
    match client.append_entries(request, rpc_timeout_ms(30_000)).await {
        Ok(AppendEntriesResponse::Success) => LAST_INDEX,
        Ok(AppendEntriesResponse::PartialSuccess(Some(last))) => last.index,
        other => panic!("the member accepted no entry: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_the_committed_entries_needs_only_one_call() {
    assert_eq!(acknowledged_after_election(LAST_INDEX).await, LAST_INDEX);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lacks_committed_entries_receives_them_in_order() {
    // The member has only entry 0, so it refuses the last entry, and then receives entry 1.
    assert_eq!(acknowledged_after_election(/* last_stored */ 0).await, 1);
}

/// openraft finds the end of a member's log by a binary search. The first call of a search step
/// already gives the answer, so the client fails the second one, and openraft moves on to a later
/// position. The error is `Network`, which causes no backoff, unlike `Unreachable`.
#[tokio::test(flavor = "multi_thread")]
async fn the_second_call_of_a_search_step_fails_once_without_a_backoff() {
    let (leader, _member, mut client) = start_pair(LAST_INDEX).await;
    let mut send = async |first, last| {
        let request = request_after_election(&leader, first, last);
        client.append_entries(request, rpc_timeout_ms(30_000)).await
    };

    // The first call of a step passes.
    assert!(send(1, 2).await.expect("a response").is_success());

    // A call that begins right after the acknowledged entry 2 continues that step, and fails.
    let continued = send(3, 4).await;
    assert!(
        matches!(continued, Err(RPCError::Network(_))),
        "{continued:?}"
    );

    // Near the end of the log, no later position is left to test, so openraft's next step begins at
    // entry 3 again. This time the call must pass, or the search would never end.
    assert!(send(3, 4).await.expect("a response").is_success());
}
