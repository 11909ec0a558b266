//! Tests of how a sealed node, which waits for key shares, appears to other nodes.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::task;
use keswick_storage::{Member, NoopDiskHooks};
use tokio::net::TcpListener;

use super::harness::{Node, authorities, open};
use crate::transport::key_shares::SealedServer;
use crate::transport::tls::ClusterTls;

/// A sealed node can't compare logs. It must not be mistaken for an older release, whose pre-vote
/// counts as granted.
#[tokio::test]
async fn a_sealed_node_grants_no_pre_vote() {
    let candidate = Node::start("one").await;
    let directory = tempfile::tempdir().expect("a directory");
    let storage = open(directory.path(), Arc::new(NoopDiskHooks)).await.handle;
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
    let sealed = Member {
        name: "two".to_owned(),
        cluster_address: listener.local_addr().expect("an address").to_string(),
        api_address: String::new(),
    };
    let id = storage.node_id();
    let server = SealedServer {
        tls: ClusterTls::new(id, authorities(&[7])).expect("settings"),
        storage,
        shares: Arc::new(|_, _| None),
    };
    let serving = task::spawn(server.serve(listener));
    let limit = Duration::from_secs(60);
    let result = candidate.dialer.pre_vote(id, &sealed, None, limit).await;
    assert!(result.is_err(), "{result:?}");
    serving.abort();
}
