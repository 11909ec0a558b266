//! Tests of calls between nodes, and of the callers that a node rejects.
//!
//! The test nodes have a stub for the calls outside of Raft, which returns a fixed error for most
//! of them. For `read_index` that error is `NotLeader`, so `NotLeader` shows that a call got
//! through.
//!
//! `authorities(&[8, 7])` are the certificate authorities of the root keys 8 and 7. A node trusts
//! all of them, and gets its own certificate from the first. Every node starts with root key 7.
//! `id ^ 1` is the ID of a node that doesn't exist.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::task;
use keswick_state_machine::Command;
use keswick_storage::{TypeConfig, Vote};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{RPCError, Unreachable};
use openraft::network::RaftNetworkV2 as _;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use tokio::runtime::{Builder, Handle};

use super::harness::{Node, authorities, rpc_timeout_ms, within_test_timeout};
use crate::error::{ClusterError, MembershipError, ProposeError};
use crate::messages::{NodeRef, RemovalRequest};
use crate::transport::dial::{DialAddressOverrides, Dialer};
use crate::transport::tls::{ClusterTls, placeholder_server_name};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

fn heartbeat(vote: Vote) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote,
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn raft_runs_over_the_transport() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    one.bootstrap_cluster().await;
    for number in 0..5 {
        one.write(number).await;
    }

    // Purge the log, so that the second node needs a Raft snapshot.
    one.raft
        .trigger()
        .snapshot()
        .await
        .expect("Raft is running");
    let snapshot = one.raft.wait(None);
    let snapshot = snapshot.metrics(|metrics| metrics.snapshot.is_some(), "a snapshot");
    within_test_timeout(snapshot).await.expect("a snapshot");
    let last = one
        .raft
        .metrics()
        .borrow_watched()
        .last_log_index
        .expect("a log");
    one.raft
        .trigger()
        .purge_log(last)
        .await
        .expect("Raft is running");
    let purged = one.raft.wait(None);
    let purged = purged.metrics(|metrics| metrics.purged.is_some(), "purged");
    within_test_timeout(purged).await.expect("purged");

    let learner = one
        .raft
        .add_learner(two.id, two.member.clone(), /* blocking */ true);
    within_test_timeout(learner).await.expect("a learner");
    let voters = BTreeSet::from([one.id, two.id]);
    within_test_timeout(one.raft.change_membership(voters, /* retain */ false))
        .await
        .expect("voters");

    let written = one.write(99).await;
    within_test_timeout(two.storage.wait_applied(written))
        .await
        .expect("applied");
    let digest = |node: &Node| node.storage.applied().load().state.digest();
    assert_eq!(digest(&one), digest(&two));

    // Check that elections work too.
    one.raft.runtime_config().heartbeat(false);
    let elected = async {
        // Retry: a vote is rejected while the leader's lease lasts, and is lost if its response is
        // late.
        while two.try_write(100).await.is_none() {
            two.raft
                .trigger()
                .elect(/* pre_vote */ false)
                .await
                .expect("Raft is running");
            let wait = two.raft.wait(Some(Duration::from_secs(2)));
            let _ = wait
                .current_leader(two.id, "the node becomes the leader")
                .await;
        }
    };
    within_test_timeout(elected).await;
}

/// Leadership checks use the connection that is already open for all Raft calls, and dial no new
/// one.
#[tokio::test(flavor = "multi_thread")]
async fn leadership_checks_and_votes_share_a_connection() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    one.bootstrap_cluster().await;
    let learner = one
        .raft
        .add_learner(two.id, two.member.clone(), /* blocking */ true);
    within_test_timeout(learner).await.expect("a learner");
    let voters = BTreeSet::from([one.id, two.id]);
    within_test_timeout(one.raft.change_membership(voters, /* retain */ false))
        .await
        .expect("voters");
    let dial_count = one.connector.dial_count();
    for _ in 0..20 {
        // `get_read_log_id` checks the leadership with a round of heartbeats. Retry, because on a
        // busy machine a response may arrive too late.
        within_test_timeout(async {
            while one
                .raft
                .get_read_log_id(openraft::ReadPolicy::ReadIndex)
                .await
                .is_err()
            {}
        })
        .await;
    }
    assert_eq!(one.connector.dial_count(), dial_count);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_in_the_name_of_another_node_is_refused() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let mut client = one.client_of(&two).await;
    for forged_id in [two.id, one.id ^ 1] {
        let request = VoteRequest::new(Vote::new(5, forged_id), None);
        let refused = client
            .vote(request, rpc_timeout_ms(10_000))
            .await
            .expect_err("refused")
            .to_string();
        assert!(refused.contains("named in its certificate"), "{refused}");
        let request = heartbeat(Vote::new_committed(5, forged_id));
        let refused = client.append_entries(request, rpc_timeout_ms(10_000)).await;
        assert!(matches!(refused, Err(RPCError::Unreachable(_))));
    }
    let metrics = two.raft.metrics().borrow_watched().clone();
    assert_eq!(metrics.current_term, 0);
    let own = heartbeat(Vote::new_committed(5, one.id));
    let response = client.append_entries(own, rpc_timeout_ms(10_000)).await;
    assert_eq!(response.expect("a response"), Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_can_be_described_but_only_the_intended_one_is_called() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let description = one
        .dialer
        .describe(&two.member.cluster_address, CALL_TIMEOUT)
        .await
        .expect("a description");
    assert_eq!(
        (description.id, description.member.clone()),
        (two.id, two.member.clone())
    );
    assert!(description.is_fresh);
    let wrong = one
        .dialer
        .read_index(two.id ^ 1, &two.member, CALL_TIMEOUT)
        .await;
    let Err(ClusterError::LeaderUnreachable(reason)) = wrong else {
        panic!("{wrong:?}");
    };
    assert!(reason.text.contains("expected node"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_different_root_key_is_rejected() {
    let one = Node::start("one").await;
    let outsider = ClusterTls::new(1, authorities(&[8])).expect("settings");
    let outsider = Dialer::new(
        outsider,
        Handle::current(),
        Arc::new(DialAddressOverrides::new(&[], &[])),
    );
    let result = outsider
        .describe(&one.member.cluster_address, CALL_TIMEOUT)
        .await;
    assert!(matches!(result, Err(ClusterError::LeaderUnreachable(_))));
}

/// The stub fails each kind of call with a different error, which must reach the caller.
#[tokio::test(flavor = "multi_thread")]
async fn refusals_keep_their_error_kind() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let leader = NodeRef::new(two.id, &two.member);

    let result = one
        .dialer
        .read_index(two.id, &two.member, CALL_TIMEOUT)
        .await;
    assert!(matches!(result, Err(ClusterError::NotLeader)));

    // The stub claims to be shutting down, which the caller sees as an unreachable node.
    let result = one
        .dialer
        .trigger_election(two.id, &two.member, CALL_TIMEOUT)
        .await;
    let Err(ClusterError::LeaderUnreachable(reason)) = result else {
        panic!("{result:?}");
    };
    assert!(reason.text.contains("shutting down"), "{reason}");

    let result = one
        .dialer
        .admit(
            leader,
            "three",
            "three:1",
            /* as_voter */ true,
            CALL_TIMEOUT,
        )
        .await;
    assert!(matches!(result, Err(MembershipError::Conflict(text)) if text == "not now"));

    let result = one
        .dialer
        .promote(leader, "three", /* force */ false, CALL_TIMEOUT)
        .await;
    assert!(matches!(result, Err(MembershipError::NoSuchMember(text)) if text == "three"));

    let removal = RemovalRequest {
        name: "three".to_owned(),
        id: None,
        force: false,
    };
    let result = one.dialer.remove(leader, &removal, CALL_TIMEOUT).await;
    assert!(matches!(
        result,
        Err(MembershipError::Cluster(ClusterError::Overloaded))
    ));

    // The stub never responds to a proposal.
    let command = Command::default();
    let short_timeout = Duration::from_millis(50);
    let result = one
        .dialer
        .propose(two.id, &two.member, &command, short_timeout)
        .await;
    assert!(matches!(
        result,
        Err(ProposeError::Cluster(ClusterError::TimedOut))
    ));

    assert_eq!(one.connector.dial_count(), 1);
}

/// A removed node still has the root key, and so can still connect.
#[tokio::test(flavor = "multi_thread")]
async fn a_non_member_cannot_make_changes() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    two.bootstrap_cluster().await;

    let address = &two.member.cluster_address;
    let description = one.dialer.describe(address, CALL_TIMEOUT).await;
    assert_eq!(description.expect("a description").id, two.id);

    let result = one
        .dialer
        .read_index(two.id, &two.member, CALL_TIMEOUT)
        .await;
    assert!(matches!(result, Err(ClusterError::NotMember)), "{result:?}");

    let command = Command::default();
    let result = one
        .dialer
        .propose(two.id, &two.member, &command, CALL_TIMEOUT)
        .await;
    assert!(
        matches!(result, Err(ProposeError::Cluster(ClusterError::NotMember))),
        "{result:?}"
    );

    let leader = NodeRef::new(two.id, &two.member);
    let result = one
        .dialer
        .admit(
            leader,
            "one",
            "one:1",
            /* as_voter */ true,
            CALL_TIMEOUT,
        )
        .await;
    assert!(
        matches!(
            result,
            Err(MembershipError::Cluster(ClusterError::NotMember))
        ),
        "{result:?}"
    );

    // A non-member may only request its own removal, because it may not know yet that it was
    // removed.
    for (id, is_allowed) in [(None, false), (Some(two.id), false), (Some(one.id), true)] {
        let removal = RemovalRequest {
            name: "one".to_owned(),
            id,
            force: false,
        };
        let result = one.dialer.remove(leader, &removal, CALL_TIMEOUT).await;
        // The stub responds with `Overloaded` to every removal that reaches it.
        let is_handled = matches!(
            result,
            Err(MembershipError::Cluster(ClusterError::Overloaded))
        );
        assert_eq!(is_handled, is_allowed, "{result:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_connection_is_rejected_once_its_root_key_is_untrusted() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let read_index = || one.dialer.read_index(two.id, &two.member, CALL_TIMEOUT);
    assert!(matches!(read_index().await, Err(ClusterError::NotLeader)));
    // Only the second node switches to a new root key.
    two.tls
        .replace_authorities(authorities(&[8]))
        .expect("replaced");
    let Err(ClusterError::LeaderUnreachable(reason)) = read_index().await else {
        panic!("the old root key is still accepted");
    };
    assert!(reason.text.contains("certificate"), "{reason}");
    // The first node switches too, and must replace its open connection, which uses the old key.
    one.tls
        .replace_authorities(authorities(&[8, 7]))
        .expect("replaced");
    assert!(matches!(read_index().await, Err(ClusterError::NotLeader)));
    assert_eq!(one.connector.dial_count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_connection_is_closed_once_its_root_key_is_untrusted() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let (config, _) = one.tls.client_config(Some(two.id)).expect("settings");
    let tcp = tokio::net::TcpStream::connect(&two.member.cluster_address).await;
    let name = placeholder_server_name();
    let stream = tokio_rustls::TlsConnector::from(config).connect(name, tcp.expect("a connection"));
    let (mut client, connection) = h2::client::handshake(stream.await.expect("a handshake"))
        .await
        .expect("HTTP/2");
    // The connection responds to the server's pings, so only the loss of trust can end it.
    let connection = task::spawn(connection);
    let request = http::Request::get("https://node/")
        .body(())
        .expect("a request");
    let (response, _) = client.send_request(request, true).expect("sent");
    response.await.expect("a response");
    two.tls
        .replace_authorities(authorities(&[8]))
        .expect("replaced");
    drop(within_test_timeout(connection).await);
}

/// The host names of nodes may not resolve at the moment when the certificates are renewed.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_is_used_until_its_successor_is_open() {
    /// Address on which no node can listen.
    const NOWHERE: &str = "127.0.0.1:0";
    /// The root key with which both nodes start.
    const OLD_KEY: u8 = 7;
    const NEW_KEY: u8 = 8;
    const UNRELATED_KEY: u8 = 9;

    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let address = &two.member.cluster_address;
    let read_index = || one.dialer.read_index(two.id, &two.member, CALL_TIMEOUT);
    let renew = |root_keys| {
        one.tls
            .replace_authorities(authorities(root_keys))
            .expect("replaced");
    };
    assert!(matches!(read_index().await, Err(ClusterError::NotLeader)));

    // No new connection can be opened, so the old one stays in use while `OLD_KEY` is trusted. Each
    // round issues a new certificate: twice for the same root key, then for changed ones.
    one.connector.redirect(address, NOWHERE.to_owned());
    for root_keys in [
        &[OLD_KEY][..],
        &[OLD_KEY],
        &[NEW_KEY, OLD_KEY],
        &[OLD_KEY, NEW_KEY],
    ] {
        renew(root_keys);
        let result = read_index().await;
        assert!(matches!(result, Err(ClusterError::NotLeader)), "{result:?}");
    }

    // Connections can be opened again. The called node stops trusting `OLD_KEY`, which the open
    // connection uses. Calls may fail until a connection with `NEW_KEY` has replaced it.
    one.connector.remove_redirect(address);
    renew(&[NEW_KEY, OLD_KEY]);
    two.tls
        .replace_authorities(authorities(&[NEW_KEY]))
        .expect("replaced");
    let until_call_gets_through =
        async { while !matches!(read_index().await, Err(ClusterError::NotLeader)) {} };
    within_test_timeout(until_call_gets_through).await;

    // The caller stops trusting `NEW_KEY`, which the open connection now uses. It must not fall
    // back to that connection, although it can't open a new one.
    one.connector.redirect(address, NOWHERE.to_owned());
    renew(&[UNRELATED_KEY]);
    let result = read_index().await;
    assert!(
        matches!(result, Err(ClusterError::LeaderUnreachable(_))),
        "the old root key is still accepted: {result:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_node_is_unreachable() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let mut client = one.client_of(&two).await;
    two.serving.abort();
    // Once the task has ended, all connections are closed and the port no longer listens.
    assert!(two.serving.await.is_err());
    for _ in 0..3 {
        let request = heartbeat(Vote::new_committed(1, one.id));
        let error = client.append_entries(request, rpc_timeout_ms(10_000)).await;
        let unreachable = |error: &Unreachable<TypeConfig>| error.to_string().contains("refused");
        assert!(
            matches!(&error, Err(RPCError::Unreachable(error)) if unreachable(error)),
            "{error:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_outlives_the_thread_that_needed_it_first() {
    let (one, two) = (Node::start("one").await, Node::start("two").await);
    let (dialer, id, member) = (one.dialer.clone(), two.id, two.member.clone());
    let thread = std::thread::spawn(move || {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        runtime.block_on(async move { dialer.read_index(id, &member, CALL_TIMEOUT).await })
    });
    let result = task::spawn_blocking(|| thread.join()).await;
    let result = result.expect("a task").expect("a thread");
    assert!(matches!(result, Err(ClusterError::NotLeader)));
    let result = one
        .dialer
        .read_index(two.id, &two.member, CALL_TIMEOUT)
        .await;
    assert!(matches!(result, Err(ClusterError::NotLeader)));
    assert_eq!(one.connector.dial_count(), 1);
}
