//! Tests of when nodes campaign, vote and step down.

use std::sync::Arc;

use keswick_base::testing::polling;
use keswick_storage::{NodeId, NoopDiskHooks};
use openraft::async_runtime::WatchReceiver as _;

use super::harness::{Node, TEST_TIMEOUT, config, form_cluster, within_test_timeout};
use crate::messages::ProcessId;

/// Number of failed rounds of pre-votes that a test waits for, to see that no election follows.
const PRE_VOTE_ROUNDS: usize = 3;

/// A candidate may send the ID of its process, with which voters detect cloned machines. These
/// tests don't need it.
const NO_PROCESS_ID: Option<ProcessId> = None;

pub(super) async fn start_three_voters() -> Vec<Node> {
    let mut nodes = Vec::new();
    for name in ["one", "two", "three"] {
        nodes.push(Node::start(name).await);
    }
    form_cluster(&nodes).await;
    nodes
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            polling::pause().await;
        }
    };
    within_test_timeout(wait).await;
}

fn leader(node: &Node) -> Option<NodeId> {
    node.raft.metrics().borrow_watched().current_leader
}

fn term(node: &Node) -> u64 {
    node.raft.metrics().borrow_watched().current_term
}

/// Returns whether `voter` grants `candidate` a pre-vote: the trial vote that a node must win
/// before it starts an election.
pub(super) async fn would_vote(voter: &Node, candidate: &Node) -> bool {
    let last_log_id = candidate.raft.data_metrics().borrow_watched().last_log;
    // Before granting, the voter calls the candidate back. Retry if that call times out, as it can
    // on a busy machine.
    within_test_timeout(async {
        loop {
            let reply = voter
                .elections
                .pre_vote(candidate.id, NO_PROCESS_ID, last_log_id)
                .await;
            let has_callback_failed = reply.is_granted && !reply.can_reach;
            if !has_callback_failed {
                return reply.is_granted;
            }
            polling::pause().await;
        }
    })
    .await
}

/// A node that returns from a partition must not force the leader to step down with its later term.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_in_contact_with_its_leader_grants_no_vote() {
    let nodes = start_three_voters().await;
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    let last = one.write(1).await;
    for node in [two, three] {
        within_test_timeout(node.storage.wait_applied(last))
            .await
            .expect("applied");
    }
    // Retry, because a busy node may receive a heartbeat late.
    let wait_for_refusal = async { while would_vote(two, three).await {} };
    within_test_timeout(wait_for_refusal).await;
    assert!(!would_vote(one, three).await, "the leader grants no vote");

    // Without heartbeats, another node soon becomes the leader.
    let before = term(one);
    nodes.iter().for_each(Node::start_election_timer);
    one.raft.runtime_config().heartbeat(false);
    until(|| leader(two).is_some_and(|id| id != one.id)).await;
    assert!(term(two) > before);
}

/// A leader without a majority must step down, because nodes that still hear from it would block a
/// new election.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_majority_steps_down_and_starts_no_new_terms() {
    let nodes = start_three_voters().await;
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    for node in [two, three] {
        node.serving.abort();
    }
    one.start_election_timer();
    until(|| leader(one) != Some(one.id)).await;
    let (before, dial_count) = (term(one), one.connector.dial_count());
    // In each round of pre-votes, the node dials the two other voters.
    until(|| one.connector.dial_count() >= dial_count + 2 * PRE_VOTE_ROUNDS).await;
    assert_eq!(term(one), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_leader_votes_immediately() {
    let nodes = start_three_voters().await;
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    let last = one.write(1).await;
    for node in [two, three] {
        within_test_timeout(node.storage.wait_applied(last))
            .await
            .expect("applied");
    }

    assert!(
        two.elections
            .forget_leader_if_current(three.id)
            .await
            .is_err(),
        "node three is not the leader"
    );

    one.raft.runtime_config().heartbeat(false);
    for node in &nodes {
        node.elections
            .forget_leader_if_current(one.id)
            .await
            .expect("the node forgets its leader");
        until(|| leader(node).is_none()).await;
        assert!(node.raft.metrics().borrow_watched().last_log_index >= Some(last));
    }

    two.raft
        .trigger()
        .elect(/* pre_vote */ false)
        .await
        .expect("Raft is running");
    until(|| leader(two) == Some(two.id)).await;
    let next = two.write(2).await;
    assert!(next > last);
    within_test_timeout(one.storage.wait_applied(next))
        .await
        .expect("applied");
}

/// A shorter log may lack acknowledged entries.
#[tokio::test(flavor = "multi_thread")]
async fn a_candidate_with_a_shorter_log_gets_no_vote() {
    let nodes = start_three_voters().await;
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    one.raft.runtime_config().heartbeat(false);
    let wait_for_grant = async {
        while !would_vote(two, three).await {
            polling::pause().await;
        }
    };
    within_test_timeout(wait_for_grant).await;

    let empty_log = None;
    let reply = two
        .elections
        .pre_vote(three.id, NO_PROCESS_ID, empty_log)
        .await;
    assert!(!reply.is_granted, "{reply:?}");
}

/// A retired node must not lead, but a leader of an older release may transfer leadership to it.
#[tokio::test(flavor = "multi_thread")]
async fn a_retired_node_that_is_elected_steps_down() {
    let nodes = start_three_voters().await;
    let [one, two, _] = &nodes[..] else {
        panic!("three nodes")
    };
    two.elections.retire().await;
    nodes.iter().for_each(Node::start_election_timer);
    let before = term(one);

    // Make all nodes forget the leader, so that they vote at once. A heartbeat would undo that.
    one.raft.runtime_config().heartbeat(false);
    for node in &nodes {
        node.elections
            .forget_leader_if_current(one.id)
            .await
            .expect("the node forgets its leader");
    }
    one.raft.runtime_config().heartbeat(true);

    // The next term elects `two`. It steps down, and a later term elects another node.
    two.raft
        .trigger()
        .elect(/* pre_vote */ false)
        .await
        .expect("Raft is running");
    until(|| term(one) > before + 1).await;
    until(|| leader(one).is_some_and(|id| id != two.id)).await;
}

/// Starts three voters whose lease outlasts the test, and waits until both followers are connected
/// to the leader.
async fn start_voters_with_endless_lease() -> Vec<Node> {
    let config = Arc::new(openraft::Config {
        election_timeout_min: 3_600_000,
        election_timeout_max: 3_600_001,
        ..(*config()).clone()
    });
    let mut nodes = Vec::new();
    for name in ["one", "two", "three"] {
        let hooks = Arc::new(NoopDiskHooks);
        nodes.push(Node::start_with(name, hooks, Arc::clone(&config), |network| network).await);
    }
    form_cluster(&nodes).await;
    // A heartbeat that arrives after the exit would show a living leader, for the whole lease.
    nodes[0].raft.runtime_config().heartbeat(false);
    let (first, last) = (&nodes[0], nodes[0].write(1).await);
    for node in &nodes[1..] {
        until(|| {
            node.raft
                .metrics()
                .borrow_watched()
                .last_applied
                .is_some_and(|id| id.index >= last)
        })
        .await;
        node.dialer
            .describe_member(first.id, &first.member, TEST_TIMEOUT)
            .await
            .expect("a response");
    }
    nodes
}

/// Makes the leader stop sending, and closes its port and its connections, as the end of its
/// process does.
async fn exit(leader: &Node) {
    leader.raft.shutdown().await.expect("stopped");
    leader.serving.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_has_exited_is_replaced_within_its_lease() {
    let nodes = start_voters_with_endless_lease().await;
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    for node in [two, three] {
        node.watch_leader();
    }
    exit(one).await;
    until(|| leader(two) == leader(three) && leader(two).is_some_and(|id| id != one.id)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_voter_that_finds_the_leader_exited_starts_no_election() {
    let nodes = start_voters_with_endless_lease().await;
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    let before = term(two);

    // Only `two` watches the leader and notices its exit. `three` keeps waiting for the lease to
    // end, and so refuses to vote.
    two.watch_leader();
    exit(one).await;
    let wait_for_grant = async {
        while !would_vote(two, three).await {
            polling::pause().await;
        }
    };
    within_test_timeout(wait_for_grant).await;

    // In each round of pre-votes, `two` dials the leader again.
    let dial_count = two.connector.dial_count();
    until(|| two.connector.dial_count() >= dial_count + PRE_VOTE_ROUNDS).await;
    assert!(!would_vote(three, two).await);
    assert_eq!((term(two), term(three)), (before, before));

    two.elections.restart_election_timeout();
    assert!(would_vote(two, three).await, "an earlier call has ended");
    two.elections.record_leader_contact();
    assert!(!would_vote(two, three).await, "the leader was heard again");
}
