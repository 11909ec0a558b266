//! Tests of rejecting impossible responses, and of converting valid ones for openraft.
//!
//! Votes are written as `Vote::new(term, node)`. The tested client belongs to node 1, which leads
//! in term 3, and calls node 2.

use keswick_base::secret::Key256;
use keswick_storage::{Entry, new_log_id};
use openraft::EntryPayload;
use openraft::raft::{AppendError, ConflictHint};

use super::*;
use crate::transport::dial::DialAddressOverrides;
use crate::transport::tls::{Authority, ClusterTls};

fn log_id(index: u64) -> LogId {
    new_log_id(3, 1, index)
}

/// Returns an append request with this number of blank `entries`, which follow `prev_index`.
fn request(prev_index: Option<u64>, entries: u64) -> AppendEntriesRequest<TypeConfig> {
    let first = prev_index.map_or(0, |index| index + 1);
    let entries = (first..first + entries).map(|index| Entry {
        log_id: log_id(index),
        payload: EntryPayload::Blank,
    });
    AppendEntriesRequest {
        vote: Vote::new_committed(3, 1),
        prev_log_id: prev_index.map(log_id),
        entries: entries.collect(),
        leader_commit: None,
    }
}

type Response = AppendResult<TypeConfig>;

/// Returns the response that the member has the log up to `index`.
fn success(index: u64) -> Response {
    Ok(Some(log_id(index)))
}

/// Returns the response that the member lacks the entry `index`, and has the entries of `hint`.
fn conflict(index: u64, hint: Option<&[u64]>) -> Response {
    let hint = hint.map(|indexes| ConflictHint::new(indexes.iter().copied().map(log_id).collect()));
    let log_id = log_id(index);
    Err(AppendError::Conflict { log_id, hint })
}

/// Returns what openraft receives if the first `sent` entries of `request` get `response`, or
/// `None` if the response is rejected.
fn converted(
    request: &AppendEntriesRequest<TypeConfig>,
    sent: usize,
    response: &Response,
    is_partial: bool,
) -> Option<Response> {
    let message = convert::append_response_to(response, is_partial);
    convert::append_response_from(request, &request.entries[..sent], message).ok()
}

#[test]
fn a_success_acknowledges_only_the_sent_entries() {
    let request = request(Some(4), 3);
    for (sent, last) in [(3, 7), (2, 6), (0, 4)] {
        let response = success(last);
        assert_eq!(converted(&request, sent, &response, false), Some(response));
    }
}

#[test]
fn a_match_outside_the_sent_entries_is_rejected() {
    // The request has the entries 5 to 7, of which only 5 and 6 are sent.
    let request = request(Some(4), 3);
    for (index, is_possible) in [(3, false), (4, true), (6, true), (7, false)] {
        let response = success(index);
        let received = converted(&request, 2, &response, /* is_partial */ true);
        assert_eq!(received, is_possible.then_some(response), "{index}");
    }
}

#[test]
fn a_partial_success_without_a_log_id_is_rejected() {
    for request in [request(None, 3), request(Some(4), 3)] {
        assert_eq!(
            converted(&request, 3, &Ok(None), /* is_partial */ true),
            None
        );
    }
}

#[test]
fn a_conflict_at_the_start_of_the_log_is_rejected() {
    assert_eq!(
        converted(&request(None, 1), 1, &conflict(0, None), false),
        None
    );
}

#[test]
fn a_conflict_keeps_its_hint_only_if_that_is_possible() {
    let request = request(Some(4), 1);
    // An empty hint stands for an empty log, unlike a missing one.
    for hint in [None, Some(&[][..]), Some(&[1, 3])] {
        let response = conflict(4, hint);
        assert_eq!(converted(&request, 1, &response, false), Some(response));
    }

    for hint in [&[3, 1][..], &[2, 2], &[4], &[u64::MAX]] {
        let received = converted(&request, 1, &conflict(4, Some(hint)), false);
        assert_eq!(received, Some(conflict(4, None)), "{hint:?}");
    }
}

#[test]
fn a_higher_vote_response_must_exceed_the_request_vote() {
    let request = request(None, 0);
    for (vote, is_possible) in [
        // Votes are ordered by term, then by node ID, and then a won (committed) election follows a
        // pending one. The request has the vote `new_committed(3, 1)`.
        (Vote::new(4, 9), true),
        (Vote::new_committed(3, 2), true),
        // The request's own vote, and two earlier ones.
        (Vote::new_committed(3, 1), false),
        (Vote::new(3, 1), false),
        (Vote::new(2, 9), false),
    ] {
        let response = Err(AppendError::HigherVote(vote));
        let received = converted(&request, 0, &response, false);
        assert_eq!(received, is_possible.then_some(response), "{vote}");
    }
}

#[test]
fn the_backoff_starts_small_and_stays_short() {
    let pauses = [20, 40, 80, 160, 320, 500, 500];
    let millis: Vec<u128> = redial_pauses()
        .take(7)
        .map(|pause| pause.as_millis())
        .collect();
    assert_eq!(millis, pauses);
}

fn client(status: &Arc<Mutex<PeerReplicationStatus>>) -> NodeClient {
    let tls = ClusterTls::new(1, vec![authority()]).expect("settings");
    let routes = Arc::new(DialAddressOverrides::new(&[], &[]));
    let dialer = Dialer::new(tls, tokio::runtime::Handle::current(), routes);
    NodeClient {
        write_delay: WriteDelay::default(),
        is_stalled: false,
        traced: TracedProposals::default(),
        own: 1,
        name: "node2".to_owned(),
        links: dialer.links(
            2,
            &Member {
                cluster_address: "127.0.0.1:1".to_owned(),
                ..Member::default()
            },
        ),
        status: Arc::clone(status),
        history: LogHistory::default(),
        blocking: BlockingJobs::default(),
        objections: VoteResponseTracker::new(Arc::new(QuorumContactTracker::new())),
        contact: Arc::new(QuorumContactTracker::new()),
        log_loss: Arc::default(),
        applied: Published::new(AppliedState::default()),
    }
}

/// Returns whether the last of `responses` shows a loss of entries. Each has the term of its
/// request, and goes through a new client.
fn shows_loss(responses: &[(u64, Response)]) -> bool {
    let status = Arc::default();
    let mut is_replaced = false;
    for (term, response) in responses {
        let (client, vote) = (client(&status), Vote::new_committed(*term, 1));
        let acknowledged = client.peer_state().last_acknowledged(&vote);
        let checked = client.check_for_old_disks(vote, response.clone(), acknowledged);
        is_replaced = checked.as_ref() != Ok(response);
        assert_eq!(client.log_loss.members_in(*term) == [2], is_replaced);
    }
    is_replaced
}

/// A node whose disk has lost the record of its election must not become leader again in that term,
/// because it would reuse log IDs.
#[tokio::test]
async fn a_response_never_returns_a_vote_for_this_node() {
    let client = client(&Arc::default());

    // A vote for this node is replaced: the called node 2 seems to campaign in that term.
    let own = Vote::new_committed(7, 1);
    assert_eq!(client.replace_own_vote(own), Vote::new(7, 2));

    // A vote for a third node is unchanged.
    let other = Vote::new_committed(7, 3);
    assert_eq!(client.replace_own_vote(other), other);
}

/// Returns the tracker of objections for a candidate that has just started.
fn new_candidate() -> VoteResponseTracker {
    VoteResponseTracker::new(Arc::new(QuorumContactTracker::new()))
}

/// Returns whether a granted vote counts in a cluster with two other voters. The granting voter has
/// been running for a while.
async fn may_count(tracker: &VoteResponseTracker, vote: Vote) -> bool {
    let deadline = Instant::now() + Duration::from_secs(1);
    let (other_voters, is_voter_newly_started) = (2, false);
    tracker
        .may_count_vote(vote, other_voters, is_voter_newly_started, deadline)
        .await
}

/// Records an objection after the caller has begun to wait. Uses a clone, as another client does.
async fn object_later(tracker: &VoteResponseTracker, vote: Vote) {
    let shared_tracker = tracker.clone();
    tokio::task::yield_now().await;
    shared_tracker.record_objection(vote);
}

/// A candidate that has just started waits for objections.
#[tokio::test(start_paused = true)]
async fn the_first_election_can_be_overruled() {
    let tracker = new_candidate();

    // One voter grants its vote, and the other never responds.
    let vote = Vote::new(3, 1);
    tracker.record_no_objection(vote);
    assert!(may_count(&tracker, vote).await);

    // In the next election, one voter grants its vote, and the other objects a little later.
    let vote = Vote::new(4, 1);
    tracker.record_no_objection(vote);
    let (counts, ()) = tokio::join!(may_count(&tracker, vote), object_later(&tracker, vote));
    assert!(!counts);
}

#[tokio::test(start_paused = true)]
async fn an_objection_to_an_earlier_election_is_ignored() {
    let tracker = new_candidate();
    let (earlier, vote) = (Vote::new(4, 1), Vote::new(5, 1));
    tracker.record_objection(earlier);

    // Both voters grant their votes. A late objection arrives between their responses.
    tracker.record_no_objection(vote);
    tracker.record_objection(earlier);
    tracker.record_no_objection(vote);
    assert!(may_count(&tracker, vote).await);
}

/// A voter that has just started may have lost entries that a third node has.
#[tokio::test(start_paused = true)]
async fn the_vote_of_a_newly_started_voter_can_be_overruled() {
    // The candidate has been a follower, so it has no reason of its own to wait.
    let contact = Arc::new(QuorumContactTracker::new());
    contact.record_confirmed(Duration::ZERO);
    let tracker = VoteResponseTracker::new(contact);
    let vote = Vote::new(6, 1);
    tracker.record_no_objection(vote);
    assert!(may_count(&tracker, vote).await);

    let deadline = Instant::now() + Duration::from_secs(1);
    let (other_voters, is_voter_newly_started) = (2, true);
    let check = tracker.may_count_vote(vote, other_voters, is_voter_newly_started, deadline);
    let (counts, ()) = tokio::join!(check, object_later(&tracker, vote));
    assert!(!counts);

    // Now that the objection is known, no vote of this election counts.
    assert!(!may_count(&tracker, vote).await);
}

fn authority() -> Authority {
    Authority::derive(&Key256::new([7; 32])).expect("an authority")
}

#[tokio::test]
async fn losing_acknowledged_entries_is_detected() {
    // A new leader searches for the point where the logs diverge.
    assert!(!shows_loss(&[(3, conflict(7, None))]));

    // The member acknowledges entry 7, and then lacks it. A heartbeat's response may come between.
    assert!(shows_loss(&[(3, success(7)), (3, conflict(7, None))]));
    assert!(shows_loss(&[
        (3, success(7)),
        (3, success(4)),
        (3, conflict(7, None))
    ]));

    // The member has never acknowledged entry 7.
    assert!(!shows_loss(&[(3, success(6)), (3, conflict(7, None))]));

    // An acknowledgement in another term doesn't count, and a late one replaces nothing.
    assert!(!shows_loss(&[(3, success(7)), (4, conflict(7, None))]));
    assert!(shows_loss(&[
        (4, success(7)),
        (3, success(9)),
        (4, conflict(7, None))
    ]));
}
