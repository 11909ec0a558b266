//! Tests which entries a new leader sends before it knows how much of its log a member has.

use keswick_base::limits::APPEND_BYTES_MAX;
use keswick_machine::{Command, Op, Proposal};
use keswick_storage::{LogId, TypeConfig, Vote};
use openraft::network::RaftNetwork as _;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{CommittedLeaderId, Entry, EntryPayload};

use super::harness::{Node, option};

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

/// Gives a member the entries up to `last_stored`. Then a leader of the next term sends it all entries from index 1 on,
/// which are committed. Returns the index of the last entry that the member acknowledges in its response.
async fn acknowledged_after_election(last_stored: u64) -> u64 {
    let (leader, member) = (Node::start("one").await, Node::start("two").await);
    let mut client = leader.client_of(&member).await;
    for index in 0..=last_stored {
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(OLD_TERM, leader.id),
            prev_log_id: index.checked_sub(1).map(|index| log_id(&leader, index)),
            entries: vec![large_entry(&leader, index)],
            leader_commit: None,
        };
        let response = client.append_entries(request, option(30_000)).await;
        assert!(response.expect("a response").is_success());
    }
    let entries = (1..=LAST_INDEX).map(|index| large_entry(&leader, index));
    let request = AppendEntriesRequest {
        vote: Vote::new_committed(OLD_TERM + 1, leader.id),
        prev_log_id: Some(log_id(&leader, 0)),
        entries: entries.collect(),
        leader_commit: Some(log_id(&leader, LAST_INDEX)),
    };
    match client.append_entries(request, option(30_000)).await {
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
    assert_eq!(acknowledged_after_election(0).await, 1);
}
