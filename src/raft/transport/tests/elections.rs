//! Who leads, who stands for it, and who does not.

use super::harness::{Node, soon, unite};
use crate::base::polling;
use crate::storage::NodeId;

pub(super) async fn three() -> Vec<Node> {
    let mut nodes = Vec::new();
    for name in ["one", "two", "three"] {
        nodes.push(Node::start(name).await);
    }
    unite(&nodes).await;
    nodes
}

async fn until(what: impl Fn() -> bool) {
    let holds = async {
        while !what() {
            polling::pause().await;
        }
    };
    soon(holds).await;
}

fn leader(node: &Node) -> Option<NodeId> {
    node.raft.metrics().borrow().current_leader
}

fn term(node: &Node) -> u64 {
    node.raft.metrics().borrow().current_term
}

pub(super) async fn would_vote(voter: &Node, candidate: &Node) -> bool {
    let last_log_id = candidate.raft.data_metrics().borrow().last_log;
    let answer = voter.elections.pre_vote(candidate.id, last_log_id).await;
    assert!(answer.can_reach || !answer.is_granted, "{answer:?}");
    answer.is_granted
}

/// A node that was cut off comes back, and would depose the leader by its later term.
#[tokio::test(flavor = "multi_thread")]
async fn nobody_votes_against_a_leader_that_it_hears() {
    let nodes = three().await;
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    let last = one.write(1).await;
    for node in [two, three] {
        soon(node.storage.wait_applied(last))
            .await
            .expect("applied");
    }
    // Whoever is busy hears it late.
    let refused = async { while would_vote(two, three).await {} };
    soon(refused).await;
    assert!(!would_vote(one, three).await, "it leads itself");

    // Without heartbeats another one leads soon.
    let before = term(one);
    nodes.iter().for_each(Node::start_election_timer);
    one.raft.runtime_config().heartbeat(false);
    until(|| leader(two).is_some_and(|id| id != one.id)).await;
    assert!(term(two) > before);
}

/// Others still hear it, and would keep a majority from an election.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_majority_stops_leading_and_begins_no_terms() {
    let nodes = three().await;
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    for node in [two, three] {
        node.serving.abort();
    }
    one.start_election_timer();
    until(|| leader(one) != Some(one.id)).await;
    let (before, dialed) = (term(one), one.map.dialed());
    // It asks the others again and again.
    until(|| one.map.dialed() >= dialed + 6).await;
    assert_eq!(term(one), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_forgets_its_leader_votes_at_once_and_loses_nothing() {
    let nodes = three().await;
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    let last = one.write(1).await;
    for node in [two, three] {
        soon(node.storage.wait_applied(last))
            .await
            .expect("applied");
    }
    assert!(
        two.elections.forget(three.id).await.is_err(),
        "not its leader"
    );
    one.raft.runtime_config().heartbeat(false);
    for node in &nodes {
        node.elections.forget(one.id).await.expect("forgotten");
        until(|| leader(node).is_none()).await;
        assert!(node.raft.metrics().borrow().last_log_index >= Some(last));
    }
    two.raft.trigger().elect().await.expect("asked");
    until(|| leader(two) == Some(two.id)).await;
    let next = two.write(2).await;
    assert!(next > last);
    soon(one.storage.wait_applied(next)).await.expect("applied");
}

/// What it lacks may have been acknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn nobody_votes_for_a_shorter_log() {
    let nodes = three().await;
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    one.raft.runtime_config().heartbeat(false);
    let is_free = async {
        while !would_vote(two, three).await {
            polling::pause().await;
        }
    };
    soon(is_free).await;
    let answer = two.elections.pre_vote(three.id, None).await;
    assert!(!answer.is_granted, "{answer:?}");
}

/// A leader of an earlier release does not know that the node it chooses cannot lead.
#[tokio::test(flavor = "multi_thread")]
async fn a_retired_node_that_is_elected_steps_down() {
    let nodes = three().await;
    let [one, two, _] = &nodes[..] else {
        panic!("three nodes")
    };
    two.elections.retire().await;
    nodes.iter().for_each(Node::start_election_timer);
    let before = term(one);
    one.raft.runtime_config().heartbeat(false);
    for node in &nodes {
        node.elections.forget(one.id).await.expect("forgotten");
    }
    one.raft.runtime_config().heartbeat(true);
    two.raft.trigger().elect().await.expect("asked");
    until(|| term(one) > before + 1).await;
    until(|| leader(one).is_some_and(|id| id != two.id)).await;
}
