//! Tests disks that fail under a running server, are rolled back to an older copy, or belong to another node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::harness::clients::keys::hmac;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::{ClientSettings, Connection, Request};
use crate::harness::machine::volume::{UnmountedVolume, copy_directory};
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory, free_port};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace, poll};

async fn create(connection: &mut Connection, name: &str) -> Result<u16, String> {
    let create = Request::new("PUT", &format!("/v1/key/create/{name}"));
    let answer = connection.exchange(&create).await;
    answer
        .map(|answer| answer.status)
        .map_err(|end| end.to_string())
}

/// Starts a server that ignores SIGXFSZ, so that a file size limit causes write errors instead of killing it.
fn start_ignoring_sigxfsz(run: &Arc<TestDirectory>, config: &str) -> Server {
    let port = free_port();
    run.write("server.yml", run.fill_placeholders(config, port));
    let address = format!("127.0.0.1:{port}");
    let args = ["server", "--config", "server.yml", "--addr", &address].map(str::to_owned);
    let command = run.shell_command("trap '' XFSZ", &args);
    Server::try_command(run, port, command).expect("a server")
}

/// The kernel rejects database writes, as if the disk filled up between two space checks. The node exits with the
/// reason, and has all acknowledged keys after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_write_exits_with_code_75_and_loses_no_keys() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    let mut server = start_ignoring_sigxfsz(&run, &config);
    let mut connection = ClientSettings::named(server.port, "admin")
        .connect()
        .await
        .expect("connect");
    let mut acked = Vec::new();
    for number in 0..50 {
        let name = format!("before-{number}");
        assert_eq!(create(&mut connection, &name).await, Ok(200));
        acked.push(name);
    }
    let database = run.path("data/db/db").metadata().expect("a database").len();
    server.limit_file_size(database + 20_000);

    let wait = Wait::up_to(WAIT_TIMEOUT);
    for number in 0.. {
        let name = format!("after-{number}");
        match create(&mut connection, &name).await {
            Ok(200) => acked.push(name),
            Ok(503) | Err(_) => break,
            Ok(status) => panic!("{name}: {status}"),
        }
        wait.assert_time_left("no write failed");
    }
    let status = server.wait_for_exit(WAIT_TIMEOUT);
    assert_eq!(status.code(), Some(75), "{}", server.stderr());
    let stderr = server.stderr();
    assert!(
        stderr.contains("the storage of this node failed"),
        "{stderr}"
    );

    let server = Server::with_config(&run, "server.yml", &config);
    let mut connection = ClientSettings::named(server.port, "admin")
        .connect()
        .await
        .expect("connect");
    for name in &acked {
        let read = Request::new("PUT", &format!("/v1/key/generate/{name}")).body("{}");
        let answer = connection.exchange(&read).await.expect("an answer");
        assert_eq!(answer.status, 200, "{name}: {}", answer.text());
    }
    eprintln!(
        "{} keys were acknowledged before a write failed",
        acked.len()
    );
}

/// Replaces the node's data directory with a copy of `from`.
pub(super) fn replace_data(node: &Node, from: &Path) {
    let data = node.run.path("data");
    std::fs::remove_dir_all(&data).expect("remove");
    copy_directory(from, &data);
}

pub(super) async fn create_on(node: &Node, names: impl Iterator<Item = String>) {
    let mut connection = node.dial().connect().await.expect("connect");
    for name in names {
        assert_eq!(create(&mut connection, &name).await, Ok(200), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_cluster_id_waits_for_its_volume_or_the_bootstrap_command() {
    let mut cluster = Cluster::start(1).await;
    let status = cluster.nodes[0].status().await.expect("a status");
    let id = status["cluster_id"].as_str().expect("an id");
    cluster.add_cluster_setting(&format!("id: {id}"));
    let node = &mut cluster.nodes[0];
    node.server()
        .until_logged(&[&format!("the id of the new cluster is {id}")]);

    create_on(node, ["app".to_owned()].into_iter()).await;
    let before = hmac(node, "app").await;

    node.stop();
    let volume = UnmountedVolume::unmount(node.run.path("data"), true);
    node.start();
    node.server().until_logged(&["mount the volumes"]);
    assert_eq!(node.call("PUT", "/v1/key/create/app").await.status, 503);

    let bootstrapped = node.kes(&["cluster", "bootstrap", "-k"]);
    assert!(bootstrapped.status.success(), "{bootstrapped:?}");
    assert_eq!(hmac(node, "app").await.0, 404);
    let repeated = node.call("POST", "/v1/cluster/bootstrap").await;
    assert_eq!(repeated.status, 409, "{}", repeated.text());

    node.stop();
    volume.remount();
    node.start();
    node.until_ready().await;
    assert_eq!(hmac(node, "app").await, before);
}

/// A node whose disk is rolled back can't know that it lost acknowledged entries. The leader detects and logs the loss,
/// then transfers leadership. The new leader brings the node up to date.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn an_old_disk_is_noticed_and_brought_up_to_date() {
    let mut cluster = Cluster::prepare(3);
    // Use a long election timeout, so that a brief stall doesn't change the leader.
    cluster.add_cluster_setting("timing: { election: 5s }");
    cluster.start_all();
    cluster.until_all_ready().await;

    create_on(
        &cluster.nodes[0],
        (0..10).map(|number| format!("old-{number}")),
    )
    .await;
    let leader = cluster.leader().await;
    let old = (leader + 1) % 3;

    cluster.nodes[old].stop();
    let kept = tempfile::tempdir().expect("directory");
    let kept = kept.path().join("data");
    copy_directory(&cluster.nodes[old].run.path("data"), &kept);
    cluster.nodes[old].start();
    cluster.nodes[old].until_ready().await;

    create_on(
        &cluster.nodes[old],
        (0..10).map(|number| format!("new-{number}")),
    )
    .await;
    let before = hmac(&cluster.nodes[leader], "new-3").await;
    assert_eq!(cluster.leader().await, leader);

    cluster.nodes[old].stop();
    // Change the membership, which reconnects the leader to all members.
    let port = free_port();
    cluster.add("node4", port, "");
    cluster.nodes[3].start();
    let address = format!("127.0.0.1:{port}");
    let join = ["cluster", "join", "-k", "--learner", "node4", &address];
    let joined = cluster.nodes[leader].kes(&join);
    assert!(joined.status.success(), "{joined:?}");

    replace_data(&cluster.nodes[old], &kept);
    cluster.nodes[old].start();

    let told = poll(WAIT_TIMEOUT, || {
        let stderr = cluster.nodes[leader].server().stderr();
        stderr
            .contains("is missing log entries that it had acknowledged")
            .then_some(())
    });
    assert!(
        told.is_some(),
        "{}",
        cluster.nodes[leader].server().stderr()
    );

    // The rolled-back node doesn't report the key as missing, and doesn't block writes.
    let answer = cluster.nodes[old]
        .call("GET", "/v1/key/describe/new-3")
        .await;
    assert_ne!(answer.status, 404, "{}", answer.text());
    create_on(
        &cluster.nodes[leader],
        (0..5).map(|number| format!("later-{number}")),
    )
    .await;

    cluster.nodes[old].until_ready().await;
    assert_eq!(hmac(&cluster.nodes[old], "new-3").await, before);
}

/// Gives a node the disk of another cluster with the same root key, and then the disk of another member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_foreign_disk_neither_joins_nor_reports_keys_as_missing() {
    let mut cluster = Cluster::start(3).await;
    create_on(&cluster.nodes[0], ["ours".to_owned()].into_iter()).await;
    let before = hmac(&cluster.nodes[0], "ours").await;
    let mut other = Cluster::prepare(3);
    for node in &mut other.nodes {
        node.run.write("root.key", &cluster.root_key);
        node.start();
    }
    for node in &other.nodes {
        node.until_ready().await;
    }
    create_on(&other.nodes[0], ["theirs".to_owned()].into_iter()).await;
    other.nodes.iter_mut().for_each(Node::stop);

    // With the disk of the other cluster's node of the same name, the node stays isolated.
    cluster.nodes[2].stop();
    let own = tempfile::tempdir().expect("directory");
    let own = own.path().join("data");
    copy_directory(&cluster.nodes[2].run.path("data"), &own);
    replace_data(&cluster.nodes[2], &other.nodes[2].run.path("data"));
    cluster.nodes[2].start();
    let until = Instant::now() + Duration::from_secs(3);
    while Instant::now() < until {
        let answer = cluster.nodes[2].call("GET", "/v1/key/describe/ours").await;
        assert_eq!(answer.status, 503, "{}", answer.text());
        pace(Duration::from_millis(100)).await;
    }
    let status = cluster.nodes[0].status().await.expect("a status");
    assert_eq!(
        status["members"].as_array().map(Vec::len),
        Some(3),
        "{status}"
    );
    assert_eq!(status["health"], "degraded", "{status}");
    create_on(&cluster.nodes[0], ["more".to_owned()].into_iter()).await;

    // The node rejects another member's disk, and resumes with its own.
    cluster.nodes[2].kill();
    cluster.nodes[1].stop();
    replace_data(&cluster.nodes[2], &cluster.nodes[1].run.path("data"));
    let refused = cluster.nodes[2].try_start().expect_err("started");
    assert!(refused.contains("belongs to member 'node2'"), "{refused}");
    replace_data(&cluster.nodes[2], &own);
    for index in [1, 2] {
        cluster.nodes[index].start();
    }
    for node in &cluster.nodes {
        node.until_ready().await;
        assert_eq!(hmac(node, "ours").await, before);
    }
}
