//! Tests the first and the last steps of a leadership.

use std::collections::BTreeSet;
use std::sync::Arc;

use keswick_storage::{NoopDiskHooks, new_log_id};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver as _;
use openraft::network::RaftNetworkV2 as _;
use openraft::raft::{AppendEntriesRequest, AppendError};

use super::duplicates::{CallRecorder, DuplicatingNetwork};
use super::harness::{Node, config, form_cluster, rpc_timeout_ms, within_test_timeout};

/// Nothing is committed until a majority has the new leader's blank entry, so resending old entries
/// would lengthen each failover on a slow link.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_resends_no_entries_that_a_member_has() {
    let recorder = CallRecorder::default();
    let recorded = |network| DuplicatingNetwork {
        network,
        recorder: recorder.clone(),
    };
    let successor = Node::start_with("two", Arc::new(NoopDiskHooks), config(), recorded).await;
    let nodes = [Node::start("one").await, successor];
    form_cluster(&nodes).await;
    let mut last_index = 0;
    for number in 0..40 {
        last_index = nodes[0].write(number).await;
    }

    nodes[0]
        .elections
        .forget_leader()
        .await
        .expect("Raft is running");
    nodes[1]
        .elections
        .forget_leader()
        .await
        .expect("Raft is running");
    nodes[1].elections.campaign().await;
    let blank_entry = last_index + 1;
    within_test_timeout(nodes[0].storage.wait_applied(blank_entry))
        .await
        .expect("applied");

    assert_eq!(recorder.sent_indexes(), BTreeSet::from([blank_entry]));
}

/// A leader that has removed itself leads for a moment longer, and may be asked for another change.
#[tokio::test(flavor = "multi_thread")]
async fn a_removed_leader_steps_down_and_survives_another_change() {
    let nodes = [Node::start("one").await, Node::start("two").await];
    let [leader, other] = &nodes;
    form_cluster(&nodes).await;

    let removal = ChangeMembers::RemoveVoters(BTreeSet::from([leader.id]));
    let removed = leader.raft.change_membership(removal, /* retain */ false);
    within_test_timeout(removed).await.expect("removed");
    // Ignore the result, which depends on whether the node still leads.
    let _ = leader
        .raft
        .add_learner(other.id, other.member.clone(), false)
        .await;

    let wait = leader.raft.wait(None);
    let stepped_down = wait.metrics(|metrics| !metrics.state.is_leader(), "the node steps down");
    let metrics = within_test_timeout(stepped_down)
        .await
        .expect("Raft is running");
    assert_eq!(metrics.running_state, Ok(()));
}

/// The hint lets a leader continue at the end of a member's log, instead of searching for it.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lacks_entries_names_the_end_of_its_log() {
    let nodes = [Node::start("one").await, Node::start("two").await];
    let [leader, member] = &nodes;
    form_cluster(&nodes).await;
    let last_index = leader.write(0).await;

    let vote = leader.raft.metrics().borrow_watched().vote;
    let log_id = |index| new_log_id(vote.leader_id.term, leader.id, index);
    let request = AppendEntriesRequest {
        vote,
        prev_log_id: Some(log_id(last_index + 1000)),
        entries: Vec::new(),
        leader_commit: None,
    };
    let mut client = leader.client_of(member).await;
    let response = client.append_entries(request, rpc_timeout_ms(30_000)).await;

    let Ok(Err(AppendError::Conflict {
        hint: Some(hint), ..
    })) = response
    else {
        panic!("no conflict with a hint: {response:?}");
    };
    assert_eq!(hint.log_ids.last(), Some(&log_id(last_index)));
}
