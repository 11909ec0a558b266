//! Tests that the join secret alone doesn't allow changing policies.
//!
//! All test nodes can connect to each other, as if they shared a join secret. `prove_root_keys`
//! replaces the proofs of root keys in a node's certificate.

use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_crypto::at_rest::{ClusterId, FIRST_EPOCH};
use keswick_state_machine::level::NAMED_ADMINS_LEVEL;
use keswick_state_machine::{AdminRecord, Command, Op, Proposal, RootKeyInfo};
use keswick_storage::new_log_id;
use keswick_storage::{Entry, LogId, Vote};
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver as _;
use openraft::network::RaftNetworkV2 as _;
use openraft::raft::AppendEntriesRequest;

use super::harness::{Node, form_cluster, keyring, rpc_timeout_ms, within_test_timeout};

fn command(ops: impl IntoIterator<Item = Op>) -> Command {
    let proposals = (1..)
        .zip(ops)
        .map(|(request_id, op)| Proposal { request_id, op });
    Command {
        proposals: proposals.collect(),
    }
}

fn bootstrap() -> Op {
    Op::Bootstrap {
        cluster_id: ClusterId([1; 16]),
        root: RootKeyInfo {
            epoch: FIRST_EPOCH,
            key_id: [0; 8],
            check: [0; 32],
        },
        keys_elsewhere: false,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_node_with_the_root_key_can_propose_or_replicate_a_policy() {
    let nodes = [Node::start("a").await, Node::start("b").await];
    let [leader, peer] = &nodes;
    leader.tls.prove_root_keys(&keyring(1)).expect("proven");
    form_cluster(&nodes).await;

    let change = command([Op::DeletePolicy {
        name: "app".to_owned(),
    }]);
    // The entry doesn't follow the leader's log, so Raft responds to it without storing it.
    let log_id = |index| new_log_id(99, peer.id, index);
    let append = AppendEntriesRequest {
        vote: Vote::new_committed(99, peer.id),
        prev_log_id: Some(log_id(100)),
        entries: vec![Entry {
            log_id: log_id(101),
            payload: EntryPayload::Normal(change.clone().into()),
        }],
        leader_commit: None,
    };

    // The peer proves a wrong root key, then the leader's.
    for (root_key, is_accepted) in [(2, false), (1, true)] {
        peer.tls
            .prove_root_keys(&keyring(root_key))
            .expect("proven");

        let timeout = Duration::from_secs(10);
        let proposed = peer
            .dialer
            .propose(leader.id, &leader.member, &change, timeout);
        // The leader's stub never responds to an accepted proposal, but reports its arrival.
        tokio::select! {
            () = leader.proposed.notified() => assert!(is_accepted, "{root_key:?}"),
            refused = proposed => {
                let text = refused.map(drop).expect_err("refused").to_string();
                assert!(!is_accepted && text.contains("no root key in common"), "{text}");
            }
        }

        let mut client = peer.client_of(leader).await;
        let appended = client
            .append_entries(append.clone(), rpc_timeout_ms(10_000))
            .await;
        let is_refused = format!("{appended:?}").contains("no root key in common");
        assert_eq!(is_refused, !is_accepted, "{root_key:?}: {appended:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_node_takes_no_admin_from_a_node_without_the_root_key() {
    let nodes = [Node::start("a").await];
    let [sender] = &nodes;
    let empty = Node::start("b").await;
    empty.tls.prove_root_keys(&keyring(1)).expect("proven");
    form_cluster(&nodes).await;

    let admin = AdminRecord {
        name: "eve".to_owned(),
        created_at: Timestamp::ZERO,
        created_by: String::new(),
    };
    let identity = "e".repeat(64);
    let level = NAMED_ADMINS_LEVEL;
    let change = command([
        bootstrap(),
        Op::RaiseLevel { level },
        Op::AddAdmin { identity, admin },
    ]);
    let log_id = sender
        .raft
        .client_write(change.clone().into())
        .await
        .expect("written")
        .log_id;
    sender.raft.trigger().snapshot().await.expect("requested");
    within_test_timeout(sender.raft.wait(None).snapshot(log_id, "built"))
        .await
        .expect("built");

    let vote = sender.raft.metrics().borrow_watched().vote;
    let append = AppendEntriesRequest {
        vote,
        prev_log_id: Some(LogId::new(log_id.leader_id, log_id.index - 1)),
        entries: vec![Entry {
            log_id,
            payload: EntryPayload::Normal(change.into()),
        }],
        leader_commit: None,
    };
    for has_root_key in [false, true] {
        if has_root_key {
            sender.tls.prove_root_keys(&keyring(1)).expect("proven");
        }

        let mut client = sender.client_of(&empty).await;
        let appended = client
            .append_entries(append.clone(), rpc_timeout_ms(10_000))
            .await;
        let snapshot = sender
            .raft
            .get_snapshot()
            .await
            .expect("read")
            .expect("a snapshot");
        let installed = client
            .full_snapshot(
                vote,
                snapshot,
                std::future::pending(),
                rpc_timeout_ms(10_000),
            )
            .await;

        for result in [format!("{appended:?}"), format!("{installed:?}")] {
            assert_eq!(
                result.contains("no root key in common"),
                !has_root_key,
                "{result}"
            );
        }
    }
}
