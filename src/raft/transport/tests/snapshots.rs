//! Tests of sending Raft snapshots. Only complete, valid ones are accepted, and a stalled one
//! doesn't block other calls.

use bytes::Bytes;
use keswick_storage::new_log_id;
use keswick_storage::{LeaderHistory, SnapshotMeta, StoredMembership, Vote};
use openraft::Membership;
use openraft::async_runtime::WatchReceiver as _;
use openraft::network::RaftNetworkV2 as _;
use openraft::raft::AppendEntriesRequest;
use sha2::{Digest, Sha256};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use super::elections::{start_three_voters, would_vote};
use super::harness::{Node, rpc_timeout_ms, within_test_timeout};
use crate::limits::{SNAPSHOT_CHUNK_BYTES, SNAPSHOTS_RECEIVED_MAX};
use crate::transport::dial::link::CallError;
use crate::transport::proto::install_snapshot_request::Part;
use crate::transport::proto::raft_service_client::RaftServiceClient;
use crate::transport::{convert, proto};

const LONG_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// Returns the header of a snapshot that `from` sends as leader, and that announces `bytes` bytes.
fn header(from: &Node, bytes: u64) -> Part {
    header_of(from, &Vote::new_committed(1, from.id), bytes)
}

fn header_of(from: &Node, vote: &Vote, bytes: u64) -> Part {
    let position = new_log_id(1, from.id, 9);
    let voters = [[from.id].into()];
    let nodes = std::collections::BTreeMap::from([(from.id, from.member.clone())]);
    let meta = SnapshotMeta {
        last_log_id: Some(position),
        last_membership: StoredMembership::new(
            Some(position),
            Membership::new(voters.to_vec(), nodes).expect("a membership"),
        ),
    };
    Part::Header(convert::snapshot_header_to(
        vote,
        &meta,
        bytes,
        &LeaderHistory::default(),
    ))
}

/// Returns the last part of a snapshot, with the digest of `image`.
fn trailer(image: &[u8]) -> Part {
    let digest = Bytes::copy_from_slice(&Sha256::digest(image));
    Part::Trailer(proto::SnapshotTrailer { digest })
}

/// Sends `parts` as a snapshot. The stream stays open as long as `parts` has a sender.
async fn send(
    from: &Node,
    to: &Node,
    parts: mpsc::Receiver<proto::InstallSnapshotRequest>,
) -> Result<proto::InstallSnapshotResponse, CallError> {
    let links = from.dialer.links(to.id, &to.member);
    let connect_timeout = LONG_TIMEOUT;
    let call = links
        .snapshots
        .call(connect_timeout, LONG_TIMEOUT, |channel| async {
            let parts = ReceiverStream::new(parts);
            RaftServiceClient::new(channel)
                .install_snapshot(parts)
                .await
        });
    within_test_timeout(call).await
}

/// Sends `parts` as a snapshot, and returns the error message, or "taken" if there is none.
async fn send_all(from: &Node, to: &Node, parts: Vec<Part>) -> String {
    let (sender, receiver) = mpsc::channel(parts.len().max(1));
    for part in parts {
        let part = proto::InstallSnapshotRequest { part: Some(part) };
        sender.try_send(part).expect("room");
    }
    drop(sender);
    match send(from, to, receiver).await {
        Ok(_) => "taken".to_owned(),
        Err(error) => error.to_string(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_or_invalid_snapshots_are_rejected() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let chunk = || Part::Chunk(Bytes::from_static(b"image"));
    let big = Bytes::from(vec![0; SNAPSHOT_CHUNK_BYTES + 1]);
    let send_parts = |parts| send_all(&one, &two, parts);

    for parts in [
        // No header.
        vec![],
        vec![chunk()],
        vec![trailer(b"")],
        // No trailer.
        vec![header(&one, 5)],
        vec![header(&one, 5), chunk()],
        // A second header.
        vec![header(&one, 5), header(&one, 5)],
        // More bytes than announced, and fewer. Each chunk has 5 bytes.
        vec![header(&one, 5), chunk(), chunk(), trailer(b"imageimage")],
        vec![header(&one, 6), chunk(), trailer(b"image")],
        // A wrong digest.
        vec![header(&one, 5), chunk(), trailer(b"other")],
        // A snapshot that is too large, and a chunk that is too large.
        vec![header(&one, u64::MAX), chunk(), trailer(b"image")],
        vec![header(&one, 1 << 30), Part::Chunk(big)],
    ] {
        let refused = send_parts(parts).await;
        assert!(
            refused.contains("missing") || refused.contains("not valid"),
            "{refused}"
        );
    }

    // The snapshot is complete but not a valid state image, which would make Raft stop.
    let refused = send_parts(vec![header(&one, 5), chunk(), trailer(b"image")]).await;
    assert!(refused.contains("the snapshot was rejected"), "{refused}");
    assert!(!refused.contains("has stopped"), "{refused}");
    let metrics = two.raft.metrics().borrow_watched().clone();
    assert!(metrics.running_state.is_ok() && metrics.snapshot.is_none());

    // The header names another node as the sender.
    let refused = send_all(
        &one,
        &two,
        vec![header(&two, 5), chunk(), trailer(b"image")],
    )
    .await;
    assert!(refused.contains("named in its certificate"), "{refused}");
}

/// Sends the header of a snapshot, and then stalls until the sender of `release` is dropped.
/// Retries if the receiver has no free slot.
async fn stall(
    from: &Node,
    to: &Node,
    mut release: watch::Receiver<()>,
) -> Result<proto::InstallSnapshotResponse, CallError> {
    loop {
        let (sender, receiver) = mpsc::channel(1);
        let part = Some(header(from, 5));
        let part = proto::InstallSnapshotRequest { part };
        sender.send(part).await.expect("room");
        let call = send(from, to, receiver);
        tokio::pin!(call);
        let result = tokio::select! {
            result = &mut call => result,
            _ended = release.changed() => {
                drop(sender);
                return call.await;
            }
        };
        match result {
            Err(error) if error.to_string().contains("overloaded") => {}
            result => return result,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_snapshots_do_not_block_other_calls() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let (release_sender, release) = watch::channel(());
    let calls = (0..SNAPSHOTS_RECEIVED_MAX).map(|_| stall(&one, &two, release.clone()));
    let stalled = futures_util::future::join_all(calls);
    let other_calls = async {
        // Wait until the stalled snapshots occupy all slots. Each of these attempts briefly takes a
        // slot too.
        while !send_all(&one, &two, vec![]).await.contains("overloaded") {}
        let mut client = one.client_of(&two).await;
        for _ in 0..10 {
            let heartbeat = AppendEntriesRequest {
                vote: Vote::new_committed(1, one.id),
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            };
            let result = client
                .append_entries(heartbeat, rpc_timeout_ms(10_000))
                .await;
            assert_eq!(result.expect("a response"), Ok(None));
        }
        drop(release_sender);
    };
    let (stalled, ()) = tokio::join!(stalled, within_test_timeout(other_calls));
    assert!(stalled.iter().all(Result::is_err));
}

/// openraft sends no heartbeats during a snapshot, and a follower that considers its leader lost
/// would replace it.
#[tokio::test(flavor = "multi_thread")]
async fn receiving_a_snapshot_counts_as_leader_contact() {
    let nodes = start_three_voters().await;
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    // `two` would vote for another node only while it has no contact with its leader `one`. Stop
    // the heartbeats, and wait until the contact is lost.
    let vote = one.raft.metrics().borrow_watched().vote;
    one.raft.runtime_config().heartbeat(false);
    within_test_timeout(async { while !would_vote(two, three).await {} }).await;

    // Send parts of a snapshot until they have restored the contact.
    let (parts, receiver) = mpsc::channel(1);
    let transfer = send(one, two, receiver);
    let send_chunks = async {
        let mut part = header_of(one, &vote, 1 << 20);
        while would_vote(two, three).await {
            let next = proto::InstallSnapshotRequest { part: Some(part) };
            parts.send(next).await.expect("the stream is open");
            part = Part::Chunk(Bytes::from_static(b"x"));
        }
        drop(parts);
    };
    let (refused, ()) = tokio::join!(transfer, within_test_timeout(send_chunks));
    assert!(refused.is_err(), "the snapshot is incomplete");

    // After the transfer, the contact is lost again.
    within_test_timeout(async { while !would_vote(two, three).await {} }).await;
}

/// The state in a snapshot may look as if it had evolved from the receiver's state. Only the list
/// of the leaders that wrote its entries reveals that it has another history.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_lacks_committed_entries_is_rejected() {
    let mut nodes = [Node::start("one").await, Node::start("two").await];
    // The sender needs the later vote, or the receiver would simply ignore it. Of two votes in the
    // same term, the one for the higher node ID counts as later.
    nodes.sort_by_key(|node| node.id);
    let [receiver, sender] = &nodes;

    // Each node founds its own cluster. `sender` writes the longer log, but lacks the entry that
    // `receiver` has committed.
    receiver.bootstrap_cluster().await;
    let committed = receiver.write(1).await;

    sender.bootstrap_cluster().await;
    let mut last = 0;
    while last <= committed {
        last = sender.write(2).await;
    }

    sender
        .raft
        .trigger()
        .snapshot()
        .await
        .expect("Raft is running");
    let vote = sender
        .raft
        .wait(Some(LONG_TIMEOUT))
        .metrics(|metrics| metrics.snapshot.is_some(), "a snapshot")
        .await
        .expect("a snapshot")
        .vote;
    let snapshot = sender
        .raft
        .get_snapshot()
        .await
        .expect("Raft is running")
        .expect("a snapshot");

    let mut client = sender.client_of(receiver).await;
    let transfer = client.full_snapshot(
        vote,
        snapshot,
        std::future::pending(),
        rpc_timeout_ms(10_000),
    );
    let refused = within_test_timeout(transfer)
        .await
        .expect_err("the snapshot is rejected")
        .to_string();
    assert!(
        refused.contains("diverges from the log of this node"),
        "{refused}"
    );
    let applied = receiver.storage.applied().load().last_applied;
    assert_eq!(applied.map(|last| last.index), Some(committed));
}
