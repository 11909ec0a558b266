//! Tests of rejecting impossible responses, and of converting valid ones for openraft.
//!
//! Votes are written as `Vote::new(term, node)`. The tested client belongs to node 1, which leads
//! in term 3, and calls node 2.

use keswick_base::secret::Key256;
use openraft::{CommittedLeaderId, Entry, EntryPayload};

use super::responses::{is_higher_vote_too_early, validate_append_response};
use super::*;
use crate::transport::dial::DialAddressOverrides;
use crate::transport::tls::{Authority, ClusterTls};

fn log_id(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(3, 1), index)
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

/// Returns what openraft receives if the first `sent` entries of `request` get `response`, or
/// `None` if the response is rejected.
fn converted_response(
    request: &AppendEntriesRequest<TypeConfig>,
    sent: usize,
    response: &AppendEntriesResponse<NodeId>,
) -> Option<AppendEntriesResponse<NodeId>> {
    validate_append_response(request, sent, convert::append_response_to(response)).ok()
}

#[test]
fn accepting_some_entries_is_only_a_partial_success() {
    let request = request(Some(4), 3);
    let success = AppendEntriesResponse::Success;
    assert_eq!(converted_response(&request, 3, &success), Some(success));
    let success = AppendEntriesResponse::Success;
    let part = AppendEntriesResponse::PartialSuccess(Some(log_id(6)));
    assert_eq!(converted_response(&request, 2, &success), Some(part));
}

#[test]
fn a_match_outside_the_sent_entries_is_rejected() {
    // The request has the entries 5 to 7, of which only 5 and 6 are sent.
    let request = request(Some(4), 3);
    for (index, is_possible) in [(3, false), (4, true), (6, true), (7, false)] {
        let response = AppendEntriesResponse::PartialSuccess(Some(log_id(index)));
        assert_eq!(
            converted_response(&request, 2, &response).is_some(),
            is_possible,
            "{index}"
        );
    }
    let without_log_id = AppendEntriesResponse::PartialSuccess(None);
    assert_eq!(converted_response(&request, 2, &without_log_id), None);
}

/// If a member lacks committed entries but only gets a heartbeat, openraft may be about to send it
/// a snapshot. A higher vote in the response would then cause a fatal error in openraft, so the
/// client withholds it.
#[test]
fn a_higher_vote_is_withheld_only_while_a_snapshot_may_be_due() {
    let higher = AppendEntriesResponse::HigherVote(Vote::new(4, 2));
    for (matched, entries, is_withheld) in [
        // Heartbeats for a member that lacks the committed entry 5.
        (None, 0, true),
        (Some(4), 0, true),
        // A request with an entry.
        (Some(4), 1, false),
        // A heartbeat for a member that is up to date.
        (Some(5), 0, false),
    ] {
        let mut request = request(matched, entries);
        request.leader_commit = Some(log_id(5));
        assert_eq!(is_higher_vote_too_early(&request, &higher), is_withheld);
        assert!(!is_higher_vote_too_early(
            &request,
            &AppendEntriesResponse::Success
        ));
    }
}

#[test]
fn a_conflict_at_the_start_of_the_log_is_rejected() {
    let conflict = AppendEntriesResponse::Conflict;
    assert!(converted_response(&request(Some(4), 1), 1, &conflict).is_some());
    assert!(converted_response(&request(None, 1), 1, &conflict).is_none());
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
        let response = AppendEntriesResponse::HigherVote(vote);
        assert_eq!(
            converted_response(&request, 0, &response).is_some(),
            is_possible,
            "{vote}"
        );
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
        has_called: false,
        search_interrupter: SearchInterrupter::default(),
        stall_interrupter: StallInterrupter::default(),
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

/// Returns whether each of `responses` is consistent with the earlier ones. Each goes through a new
/// client, as after a membership change.
fn check_consistency(
    responses: &[(
        &AppendEntriesRequest<TypeConfig>,
        AppendEntriesResponse<NodeId>,
    )],
) -> Vec<bool> {
    let status = Arc::default();
    responses
        .iter()
        .map(|(request, response)| {
            let client = client(&status);
            let last_acknowledged = client.peer_state().last_acknowledged(&request.vote);
            client
                .record_acknowledgement(request, response, last_acknowledged)
                .is_ok()
        })
        .collect()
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
    use AppendEntriesResponse::{Conflict, PartialSuccess, Success};
    // `first` has the entries 5 to 7. `second` follows it, so a conflict in response to `second`
    // means that the member lacks entry 7.
    let (first, second) = (request(Some(4), 3), request(Some(7), 2));

    // A new leader searches for the point where the logs diverge.
    let searching = [(&second, Conflict), (&first, Success), (&second, Success)];
    assert_eq!(check_consistency(&searching), [true; 3]);

    // The member acknowledges entry 7, and then lacks it.
    for acknowledged in [Success, PartialSuccess(Some(log_id(7)))] {
        let lost = [(&first, acknowledged), (&second, Conflict)];
        assert_eq!(check_consistency(&lost), [true, false]);
    }

    // The member has never acknowledged entry 7.
    let less = [
        (&first, PartialSuccess(Some(log_id(6)))),
        (&second, Conflict),
    ];
    assert_eq!(check_consistency(&less), [true; 2]);

    // An acknowledgement to another leader, or in another term, doesn't count.
    let later = AppendEntriesRequest {
        vote: Vote::new_committed(4, 1),
        ..request(Some(7), 2)
    };
    assert_eq!(
        check_consistency(&[(&first, Success), (&later, Conflict)]),
        [true; 2]
    );
}

/// openraft would panic on a partial success without a log ID.
#[test]
fn a_partial_success_without_a_log_id_is_rejected() {
    let without_log_id = AppendEntriesResponse::PartialSuccess(None);
    assert_eq!(
        converted_response(&request(None, 3), 3, &without_log_id),
        None
    );
}
