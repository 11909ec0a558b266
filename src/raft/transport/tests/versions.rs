//! Tests a leader that runs a newer release. Followers recognize it, and accept the entries that
//! they can decode.

use std::time::Duration;

use super::harness::{Node, within_test_timeout};
use crate::transport::proto;
use crate::transport::proto::append_entries_response::Outcome;
use crate::transport::proto::entry::Payload;
use crate::transport::proto::raft_service_client::RaftServiceClient;

const LONG: Duration = Duration::from_secs(30);

fn entry(from: &Node, index: u64, payload: Payload) -> proto::Entry {
    let log_id = proto::LogId {
        term: 3,
        node_id: from.id,
        index,
    };
    proto::Entry {
        log_id: Some(log_id),
        payload: Some(payload),
    }
}

/// Sends `entries` from the leader `from` to `to`, and returns the response.
async fn append(from: &Node, to: &Node, entries: Vec<proto::Entry>) -> Result<Outcome, String> {
    let vote = proto::Vote {
        term: 3,
        node_id: from.id,
        committed: true,
    };
    let request = proto::AppendEntriesRequest {
        vote: Some(vote),
        entries,
        ..proto::AppendEntriesRequest::default()
    };
    let links = from.dialer.links(to.id, &to.member);
    let call = links.calls.call(LONG, LONG, |channel| async {
        RaftServiceClient::new(channel)
            .append_entries(request)
            .await
    });
    let response = within_test_timeout(call)
        .await
        .map_err(|error| error.to_string())?;
    Ok(response.outcome.expect("an outcome"))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_of_a_newer_release_causes_no_leader_change() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let blank = |index| entry(&one, index, Payload::Blank(proto::Blank {}));
    let newer = |index| {
        // The first byte is the encoding version, which this release doesn't know.
        let command = vec![99, 1, 2, 3];
        entry(&one, index, Payload::Command(command.into()))
    };
    let response = append(&one, &two, vec![blank(0), blank(1), newer(2), blank(3)]).await;
    let Ok(Outcome::PartialSuccess(part)) = response else {
        panic!("the entries before the newer one were not accepted");
    };
    assert_eq!(part.matching.map(|log_id| log_id.index), Some(1));
    let wait = two.raft.wait(None);
    let wait = wait.metrics(
        |metrics| metrics.vote.leader_id.node_id == one.id,
        "a vote for the sender",
    );
    within_test_timeout(wait)
        .await
        .expect("the follower accepts the sender as its leader");
    // If the first entry is unknown, the call fails, because openraft doesn't accept a partial
    // success without a log ID.
    let refused = append(&one, &two, vec![newer(0)]).await;
    assert!(refused.is_err_and(|error| error.contains("unsupported encoding version")));
}
