//! Tests with faulty networks and peers.
//!
//! Most tests connect node `one` to node `two` through a proxy, which they control with a number,
//! the *proxy epoch*. In epoch 0, the proxy accepts connections but holds back their data. In a
//! later epoch, it relays data. When that epoch ends, its connections go silent without being
//! closed.
//!
//! `rpc_timeout_ms(millis)` is the timeout of a Raft call.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::SHUTDOWN_GRACE;
use keswick_base::tasks::task;
use keswick_state_machine::Command;
use keswick_storage::{NoopDiskHooks, TypeConfig, Vote};
use openraft::ReadPolicy;
use openraft::errors::RPCError;
use openraft::network::RaftNetworkV2 as _;
use openraft::raft::AppendEntriesRequest;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::duplicates::{CallRecorder, DuplicatingNetwork};
use super::harness::{Node, config, form_cluster, rpc_timeout_ms, within_test_timeout};
use crate::error::{ClusterError, ProposeError};
use crate::limits::CLUSTER_HANDSHAKES_MAX;

const LONG: Duration = Duration::from_secs(30);

/// Starts a proxy to `to` that obeys `epoch`, and returns its address.
async fn proxy(to: String, epoch: watch::Receiver<u32>) -> String {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    task::spawn(async move {
        loop {
            let (near, _) = listener.accept().await.expect("a connection");
            let far = TcpStream::connect(&to).await.expect("the node");
            task::spawn(relay_data(near, far, epoch.clone()));
        }
    });
    address
}

async fn relay_data(mut near: TcpStream, mut far: TcpStream, mut epoch: watch::Receiver<u32>) {
    let open_epoch = epoch.wait_for(|epoch| *epoch > 0).await.map(|epoch| *epoch);
    let Ok(open_epoch) = open_epoch else { return };
    let epoch_changed = async move {
        let _ = epoch.wait_for(|epoch| *epoch != open_epoch).await;
    };
    tokio::select! {
        _ = tokio::io::copy_bidirectional(&mut near, &mut far) => return,
        () = epoch_changed => {}
    }

    // Keep both sockets open, but relay nothing.
    std::future::pending::<()>().await;
}

/// Starts two nodes, and a proxy in `epoch` through which the first dials the second. Also returns
/// the sender that changes the epoch.
async fn nodes_with_a_proxy(epoch: u32) -> (Node, Node, watch::Sender<u32>) {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let (epoch_sender, state) = watch::channel(epoch);
    let address = two.member.cluster_address.clone();
    one.connector
        .redirect(&address, proxy(address.clone(), state).await);
    (one, two, epoch_sender)
}

fn heartbeat(from: &Node) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(1, from.id),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_attempt_outlives_calls_that_time_out() {
    let (one, two, epoch_sender) = nodes_with_a_proxy(0).await;
    let mut client = one.client_of(&two).await;
    for _ in 0..3 {
        let early = client
            .append_entries(heartbeat(&one), rpc_timeout_ms(20))
            .await;
        assert!(matches!(early, Err(RPCError::Unreachable(_))), "{early:?}");
    }
    epoch_sender.send_replace(1);
    let response = client
        .append_entries(heartbeat(&one), rpc_timeout_ms(10_000))
        .await;
    assert_eq!(response.expect("a response"), Ok(None));
    // The single connection attempt outlived the calls that timed out.
    assert_eq!(one.connector.dial_count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_connection_is_replaced() {
    let (one, two, epoch_sender) = nodes_with_a_proxy(1).await;
    let mut client = one.client_of(&two).await;
    let response = client
        .append_entries(heartbeat(&one), rpc_timeout_ms(10_000))
        .await;
    assert_eq!(response.expect("a response"), Ok(None));
    // From now on, the connection drops all data, as if a cable were pulled. New connections work.
    epoch_sender.send_replace(2);
    let silence = client
        .append_entries(heartbeat(&one), rpc_timeout_ms(100))
        .await;
    assert!(silence.is_err(), "{silence:?}");
    let retries = async {
        while client
            .append_entries(heartbeat(&one), rpc_timeout_ms(200))
            .await
            .is_err()
        {}
    };
    within_test_timeout(retries).await;
    assert_eq!(one.connector.dial_count(), 2);
}

/// A read barrier ends when a majority has responded, without waiting for the other members.
#[tokio::test(flavor = "multi_thread")]
async fn read_barriers_do_not_pile_up_at_a_slow_member() {
    let recorder = CallRecorder::default();
    let recorded = |network| DuplicatingNetwork {
        network,
        recorder: recorder.clone(),
    };
    let leader = Node::start_with("one", Arc::new(NoopDiskHooks), config(), recorded).await;
    let nodes = [leader, Node::start("two").await, Node::start("slow").await];
    let (epoch_sender, epoch) = watch::channel(1);
    let address = &nodes[2].member.cluster_address;
    let proxy_address = proxy(address.clone(), epoch).await;
    nodes[0].connector.redirect(address, proxy_address);
    form_cluster(&nodes).await;

    epoch_sender.send_replace(0);
    for _ in 0..100 {
        let read = || nodes[0].raft.get_read_log_id(ReadPolicy::ReadIndex);
        within_test_timeout(async { while read().await.is_err() {} }).await;
        // Each of the two members can have one heartbeat and one call with entries.
        assert!(recorder.pending_appends() <= 4);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_clients_do_not_block_nodes() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let mut unknown_clients = Vec::new();
    for _ in 0..CLUSTER_HANDSHAKES_MAX + 8 {
        let stream = TcpStream::connect(&two.member.cluster_address)
            .await
            .expect("a connection");
        unknown_clients.push(stream);
    }
    let result = one.dialer.describe(&two.member.cluster_address, LONG).await;
    assert_eq!(result.expect("a description").id, two.id);
    // The oldest connection was closed long before its handshake timeout.
    let outcome = within_test_timeout(unknown_clients[0].read(&mut [0; 1])).await;
    assert!(matches!(outcome, Ok(0) | Err(_)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_hanging_calls_end_when_the_server_stops() {
    for kill in [false, true] {
        let (one, mut two) = (Node::start("one").await, Node::start("two").await);
        let (dialer, id, member) = (one.dialer.clone(), two.id, two.member.clone());
        let call = task::spawn(async move {
            let command = Command::default();
            dialer.propose(id, &member, &command, LONG).await
        });
        within_test_timeout(two.proposed.notified()).await;

        let started = tokio::time::Instant::now();
        if kill {
            two.serving.abort();
        } else {
            drop(two.stop.take());
        }

        let outcome = within_test_timeout(call).await.expect("a task");
        assert!(
            matches!(
                outcome,
                Err(ProposeError::Cluster(
                    ClusterError::LeaderUnreachable(_) | ClusterError::TimedOut
                ))
            ),
            "{outcome:?}"
        );
        assert!(started.elapsed() < SHUTDOWN_GRACE + LONG / 2);
        let _ = within_test_timeout(two.serving).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_waiting_calls_fail_if_the_node_is_unreachable() {
    let (one, two, epoch_sender) = nodes_with_a_proxy(0).await;
    let one = Arc::new(one);
    let calls: Vec<_> = (0..20)
        .map(|_| {
            let (one, id, member) = (Arc::clone(&one), two.id, two.member.clone());
            task::spawn(async move { one.dialer.read_index(id, &member, LONG).await })
        })
        .collect();
    for call in calls {
        let failed = within_test_timeout(call).await.expect("a task");
        assert!(matches!(failed, Err(ClusterError::LeaderUnreachable(_))));
    }
    // The calls shared their connection attempts.
    assert!(one.connector.dial_count() <= 2);
    drop(epoch_sender);
}
