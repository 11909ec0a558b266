//! Tests data directories that are replaced by older copies, as with restored volumes or machines that are rolled back.
//! Afterwards either all nodes have the same keys, or a node with different keys serves nothing and reports why.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::durability::disk::{create_on, replace_data};
use crate::harness::clients::keys::hmac;
use crate::harness::cluster::setups::DECRYPT_WITHOUT_QUORUM;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::{ClientSettings, Request};
use crate::harness::machine::proxy::LinkMode;
use crate::harness::machine::volume::copy_directory;
use crate::harness::server::free_port;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

/// Point-in-time copies of the data directories of a cluster.
struct DiskCopies(TempDir);

impl DiskCopies {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("directory"))
    }

    fn path(&self, node: &Node) -> PathBuf {
        self.0.path().join(&node.name)
    }

    /// Copies the data directory of a stopped node.
    fn take(&self, node: &Node) {
        assert!(!node.is_running());
        copy_directory(&node.run.path("data"), &self.path(node));
    }

    /// Replaces the node's data directory with its copy.
    fn restore(&self, node: &Node) {
        replace_data(node, &self.path(node));
    }

    /// Kills all nodes, copies the data directories of the first two, and restarts the cluster.
    async fn copy_first_two(cluster: &mut Cluster) -> Self {
        kill_all(cluster);
        let copies = Self::new();
        for node in &cluster.nodes[..2] {
            copies.take(node);
        }
        cluster.start_all();
        cluster.until_all_ready().await;
        copies
    }

    /// Restores the copies of the first two nodes and starts only those. All nodes must be down.
    async fn restore_and_start_first_two(&self, cluster: &mut Cluster) {
        let two = &mut cluster.nodes[..2];
        for node in two.iter_mut() {
            self.restore(node);
        }
        two.iter_mut().for_each(Node::start);
        for node in two {
            node.until_ready().await;
        }
    }
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!("{prefix}-{number}"))
        .collect()
}

async fn create(node: &Node, names: &[String]) {
    create_on(node, names.iter().cloned()).await;
}

/// Asserts that every name exists and has the same key on all `nodes`. Returns the HMACs.
async fn assert_agreed(nodes: &[&Node], names: &[String]) -> Vec<Value> {
    let mut values = Vec::new();
    for name in names {
        let first = hmac(nodes[0], name).await;
        assert_eq!(first.0, 200, "{name} at {}", nodes[0].name);
        for node in nodes {
            assert_eq!(hmac(node, name).await, first, "{name} at {}", node.name);
        }
        values.push(first.1);
    }
    values
}

fn all_nodes(cluster: &Cluster) -> Vec<&Node> {
    cluster.nodes.iter().collect()
}

fn kill_all(cluster: &mut Cluster) {
    Node::kill_together(&mut cluster.nodes);
}

/// A node restarts from a disk copy that was taken while it was the leader. It must not resume leading, because it
/// would reuse the log indexes of later entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_on_an_old_disk_replaces_no_keys() {
    let mut cluster = Cluster::start(3).await;
    let old = names("old", 5);
    create(&cluster.nodes[0], &old).await;
    let leader = cluster.leader().await;
    kill_all(&mut cluster);
    let copies = DiskCopies::new();
    copies.take(&cluster.nodes[leader]);
    cluster.start_all();
    cluster.until_all_ready().await;
    let new = names("new", 20);
    create(&cluster.nodes[leader], &new).await;
    let before = assert_agreed(&all_nodes(&cluster), &new).await;

    // First restart all nodes together. Further below, restart only the leader while the others keep running.
    kill_all(&mut cluster);
    copies.restore(&cluster.nodes[leader]);
    cluster.start_all();
    cluster.until_all_ready().await;
    let later = names("later", 5);
    create(&cluster.nodes[leader], &later).await;
    assert_eq!(assert_agreed(&all_nodes(&cluster), &new).await, before);
    assert_agreed(&all_nodes(&cluster), &later).await;

    kill_all(&mut cluster);
    let copies = DiskCopies::new();
    for node in &cluster.nodes {
        copies.take(node);
    }
    cluster.start_all();
    cluster.until_all_ready().await;
    // The leader may have changed.
    let leader = cluster.leader().await;
    let last = names("last", 5);
    create(&cluster.nodes[leader], &last).await;
    cluster.nodes[leader].kill();
    copies.restore(&cluster.nodes[leader]);
    cluster.nodes[leader].start();
    cluster.until_all_ready().await;
    let after = names("after", 5);
    create(&cluster.nodes[leader], &after).await;
    for names in [&new, &later, &last, &after] {
        assert_agreed(&all_nodes(&cluster), names).await;
    }
}

/// Restores ordinary volume backups that were taken one node at a time while the cluster served. The node with the
/// newest backup becomes leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn restored_volume_backups_form_one_cluster_again() {
    let mut cluster = Cluster::start(3).await;
    let copies = DiskCopies::new();
    let mut saved = Vec::new();
    for index in 0..3 {
        let batch = names(&format!("before-{index}"), 10);
        create(&cluster.nodes[index], &batch).await;
        saved.extend(batch);
        cluster.nodes[index].stop();
        copies.take(&cluster.nodes[index]);
        cluster.nodes[index].start();
        cluster.until_all_ready().await;
    }
    let before = assert_agreed(&all_nodes(&cluster), &saved).await;

    create(&cluster.nodes[0], &names("lost", 10)).await;
    kill_all(&mut cluster);
    for node in &cluster.nodes {
        copies.restore(node);
    }

    // Start the newest backup first, because the two older ones could form a majority without it.
    for node in cluster.nodes.iter_mut().rev() {
        node.start();
    }
    cluster.until_all_ready().await;
    assert_eq!(assert_agreed(&all_nodes(&cluster), &saved).await, before);

    let new = names("lost", 10);
    create(&cluster.nodes[1], &new).await;
    assert_agreed(&all_nodes(&cluster), &new).await;
}

/// Both followers are rolled back while the leader, which has all the entries that they lost, keeps running.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_brings_a_majority_of_old_disks_up_to_date() {
    let mut cluster = Cluster::start(3).await;
    create(&cluster.nodes[0], &names("old", 5)).await;
    let leader = cluster.leader().await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];

    let copies = DiskCopies::new();
    for index in others {
        cluster.nodes[index].stop();
        copies.take(&cluster.nodes[index]);
        cluster.nodes[index].start();
        cluster.until_all_ready().await;
    }

    let new = names("new", 20);
    create(&cluster.nodes[others[0]], &new).await;
    let before = assert_agreed(&all_nodes(&cluster), &new).await;

    for index in others {
        cluster.nodes[index].kill();
        copies.restore(&cluster.nodes[index]);
    }
    for index in others {
        cluster.nodes[index].start();
    }

    cluster.until_all_ready().await;
    assert_eq!(assert_agreed(&all_nodes(&cluster), &new).await, before);
    create(&cluster.nodes[others[1]], &names("after", 3)).await;
}

/// Waits until the node logs that it rejects its leader, and checks that it serves nothing.
async fn assert_refuses(node: &mut Node, names: &[String]) {
    wait_for("a refusal", WAIT_TIMEOUT, || {
        node.rejects_leader().then_some(())
    });
    for name in names {
        let (status, _) = hmac(node, name).await;
        assert_eq!(status, 503, "{name}");
    }
    let create = node.call("PUT", "/v1/key/create/refused").await;
    assert_eq!(create.status, 503, "{}", create.text());
    node.assert_no_panic();
}

/// Copies the data of the node `newest` to all other nodes, as documented, and starts the cluster.
async fn copy_data_to_all_nodes(cluster: &mut Cluster, newest: usize) {
    let copies = DiskCopies::new();
    for node in &mut cluster.nodes {
        if node.is_running() {
            node.stop();
        }
    }
    copies.take(&cluster.nodes[newest]);
    let source = copies.path(&cluster.nodes[newest]);
    for (_, node) in cluster
        .nodes
        .iter()
        .enumerate()
        .filter(|(index, _)| *index != newest)
    {
        let identity = std::fs::read(node.run.path("data/node.json")).expect("identity");
        replace_data(node, &source);
        std::fs::write(node.run.path("data/node.json"), identity).expect("identity");
    }
    cluster.start_all();
    cluster.until_all_ready().await;
}

/// The only node with a current disk joins two nodes with old disks that already have a leader. It must not discard any
/// data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn the_last_current_disk_survives_two_old_ones() {
    let mut cluster = Cluster::start(3).await;
    // Only a cluster with a raised feature level keeps deleted keys.
    assert_eq!(
        cluster.nodes[0]
            .call("POST", "/v1/cluster/upgrade")
            .await
            .status,
        200
    );

    let old = names("old", 5);
    create(&cluster.nodes[0], &old).await;
    let copies = DiskCopies::copy_first_two(&mut cluster).await;
    let new = names("new", 40);
    create(&cluster.nodes[2], &new).await;
    let before = assert_agreed(&all_nodes(&cluster), &new).await;

    cluster.nodes.iter_mut().for_each(Node::stop);
    copies.restore_and_start_first_two(&mut cluster).await;

    // Create a different key under a name that the third node also has.
    create(&cluster.nodes[0], &new[..1]).await;
    assert_eq!(
        cluster.nodes[0]
            .call("DELETE", "/v1/key/delete/old-4")
            .await
            .status,
        200
    );

    for _ in 0..2 {
        cluster.nodes[2].start();
        assert_refuses(&mut cluster.nodes[2], &[&old[..1], &new[..3]].concat()).await;
        let status = cluster.nodes[0].kes(&["cluster", "status", "-k"]);
        let status = String::from_utf8_lossy(&status.stdout);
        assert!(status.contains("Keep disk  node3 "), "{status}");

        for irreversible in [
            &["cluster", "remove", "-k", "node3"][..],
            &["cluster", "remove", "-k", "node2"],
            &["cluster", "root-key", "rotate", "-k"],
            &["key", "purge", "--yes", "-k", "old-4"],
        ] {
            let refused = cluster.nodes[0].kes(irreversible);
            let message = String::from_utf8_lossy(&refused.stderr);
            assert!(message.contains("keep its disk"), "{refused:?}");
        }
        cluster.nodes[2].stop();
    }

    // The other two nodes keep working.
    create(&cluster.nodes[1], &names("more", 3)).await;

    copy_data_to_all_nodes(&mut cluster, 2).await;
    assert_eq!(assert_agreed(&all_nodes(&cluster), &new).await, before);
    create(&cluster.nodes[0], &names("after", 3)).await;
    assert_agreed(&all_nodes(&cluster), &names("after", 3)).await;
}

/// The other nodes may have different keys under the same names.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_node_that_has_rejected_its_leader_does_not_decrypt_without_a_quorum_after_a_restart() {
    let mut cluster = Cluster::prepare(3);
    cluster.add_cluster_setting(DECRYPT_WITHOUT_QUORUM);
    cluster.start_all();
    cluster.until_all_ready().await;
    let copies = DiskCopies::copy_first_two(&mut cluster).await;
    let new = names("new", 20);
    create(&cluster.nodes[2], &new).await;
    cluster.nodes.iter_mut().for_each(Node::stop);
    copies.restore_and_start_first_two(&mut cluster).await;
    create(&cluster.nodes[0], &names("other", 1)).await;
    cluster.nodes[2].start();
    assert_refuses(&mut cluster.nodes[2], &new[..1]).await;
    let marker = cluster.nodes[2].run.path("data/rejected-leader");
    wait_for("the marker", WAIT_TIMEOUT, || marker.exists().then_some(()));
    Node::kill_together(&mut cluster.nodes);

    let node = &mut cluster.nodes[2];
    node.start();
    // The node reports this only after the time after which it would begin to decrypt.
    node.until_printed("cluster status --json", "\"health\":\"no quorum\"");
    let path = format!("/v1/key/describe/{}", new[0]);
    assert_eq!(node.call("GET", &path).await.status, 503);
    node.kill();
    std::fs::remove_file(marker).expect("removed");
    node.start();
    node.until_key_exists(&new[0]).await;
}

/// A node that rejects its leader could still read keys from the external keystore, but it would miss deletions and
/// policy changes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_node_that_refuses_its_leader_serves_nothing_of_a_shared_keystore_either() {
    let mut cluster = Cluster::prepare(3);
    cluster.share_directory();
    cluster.start_all();
    cluster.until_all_ready().await;
    let keys = names("key", 3);
    create(&cluster.nodes[0], &keys).await;
    let copies = DiskCopies::copy_first_two(&mut cluster).await;
    create(&cluster.nodes[2], &names("new", 20)).await;
    cluster.nodes.iter_mut().for_each(Node::stop);
    copies.restore_and_start_first_two(&mut cluster).await;
    let allow = Request::new("POST", "/v1/policy/write/late").body(r#"{"allow":["/v1/key/*"]}"#);
    let written = cluster.nodes[0].dial().request(&allow).await;
    assert_eq!(written.expect("an answer").status, 200);

    let node = &mut cluster.nodes[2];
    node.start();
    // Until the node hears from the leader, it may read and cache keys from the keystore.
    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(20));
    while !node.rejects_leader() {
        wait.assert_time_left("no refusal");
        hmac(node, &keys[0]).await;
    }

    while hmac(node, &keys[0]).await.0 == 200 {
        wait.retry("a cached key is still served").await;
    }

    assert_refuses(node, &keys).await;
    let of_policies = [
        "/v1/policy/read/late",
        "/v1/policy/describe/late",
        "/v1/policy/list/",
        "/v1/identity/describe/somebody",
        "/v1/identity/list/",
        "/v1/key/list/",
    ];
    for path in of_policies {
        let answer = node.call("GET", path).await;
        assert_eq!(answer.status, 503, "{path}: {}", answer.text());
    }
    // Expect 503, not 403: the other nodes may have granted this client access.
    let stranger = ClientSettings::named(node.server().port, "unknown");
    let answer = stranger.get("/v1/key/describe/key-0").await;
    assert_eq!(answer.expect("an answer").status, 503);
    let ready = node.call("GET", "/v1/ready").await;
    assert_eq!(ready.status, 503, "{}", ready.text());
}

/// A node is elected twice in the same term, because it and its voters have lost the record of the first election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_election_in_the_same_term_replaces_no_keys() {
    let mut cluster = Cluster::prepare(3);
    // Give the first node a shorter election timeout, so that it leads whenever it can.
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        let election = if index == 0 { "600ms" } else { "3s" };
        let name = format!("  name: {}\n", node.name);
        let timing = format!("{name}  timing: {{ election: {election} }}\n");
        node.replace_in_config(&name, &timing);
    }
    cluster.start_all();
    cluster.until_all_ready().await;
    create(&cluster.nodes[0], &names("old", 5)).await;
    let copies = DiskCopies::copy_first_two(&mut cluster).await;
    let new = names("new", 30);
    create(&cluster.nodes[0], &new).await;
    assert_agreed(&all_nodes(&cluster), &new).await;
    kill_all(&mut cluster);
    copies.restore_and_start_first_two(&mut cluster).await;
    // Create the same number of keys again, so that they get the same log indexes.
    create(&cluster.nodes[0], &new).await;
    cluster.nodes[2].start();
    assert_refuses(&mut cluster.nodes[2], &new[..3]).await;
    assert_agreed(&[&cluster.nodes[0], &cluster.nodes[1]], &new).await;
}

/// The leader runs on an old disk and reuses log indexes that the node with the current disk has already applied. That
/// node can send requests to the leader, but receives no heartbeats, so it doesn't reject the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_node_trusts_no_result_from_a_leader_on_an_old_disk() {
    let mut cluster = Cluster::prepare(3);
    // The third node must not campaign when its leader is silent.
    let name = "  name: node3\n";
    cluster.nodes[2].replace_in_config(name, &format!("{name}  timing: {{ election: 10m }}\n"));
    cluster.start_all();
    cluster.until_all_ready().await;
    let copies = DiskCopies::copy_first_two(&mut cluster).await;
    create(&cluster.nodes[2], &names("new", 40)).await;
    let leader = transfer_leadership(&mut cluster, &[0, 1]).await;
    create(&cluster.nodes[2], &names("last", 1)).await;
    let third = cluster.nodes[2].cluster_address();
    Node::kill_together(&mut cluster.nodes[..2]);
    for node in &mut cluster.nodes[..2] {
        let name = format!("  name: {}\n", node.name);
        let route = format!("  routes: {{ '{third}': '127.0.0.1:{}' }}\n", free_port());
        node.replace_in_config(&name, &format!("{name}{route}"));
    }
    copies.restore_and_start_first_two(&mut cluster).await;
    transfer_leadership(&mut cluster, &[leader]).await;
    create(&cluster.nodes[0], &names("other", 1)).await;

    let node = &mut cluster.nodes[2];
    let write = Request::new("POST", "/v1/policy/write/late").body(r#"{"allow":["/v1/key/*"]}"#);
    for request in [write, Request::new("GET", "/v1/key/describe/other-0")] {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(100));
        let log_start = node.server().stderr().len();
        // The first requests may fail because the connection to the leader is not restored yet.
        while !node.server().stderr()[log_start..].contains("is an older copy") {
            let response = node.dial().request(&request).await.expect("a response");
            assert_eq!(response.status, 503, "{}", response.text());
            wait.retry(response.text()).await;
        }
    }
}

/// Restarts leaders until one of the `wanted` nodes leads. Returns that node.
async fn transfer_leadership(cluster: &mut Cluster, wanted: &[usize]) -> usize {
    loop {
        let leader = cluster.leader().await;
        if wanted.contains(&leader) {
            return leader;
        }
        cluster.nodes[leader].stop();
        cluster.nodes[leader].start();
        cluster.nodes[leader].until_ready().await;
    }
}

/// The followers respond slowly, so the restarted leader needs time to learn their progress. Until then, it must not
/// treat the log position that it remembers as the latest one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_immediately_restarted_leader_misses_no_acknowledged_change() {
    let (mut cluster, network) = Cluster::start_with_proxies(5).await;
    for round in 0..3 {
        let leader = cluster.leader().await;
        let batch = names(&format!("round-{round}"), 3);
        create(&cluster.nodes[leader], &batch).await;
        cluster.nodes[leader].kill();
        network.set_all(LinkMode::Delay {
            mean: Duration::from_millis(40),
            jitter: Duration::ZERO,
        });
        cluster.nodes[leader].start();

        let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(2));
        for name in batch.iter().rev() {
            loop {
                let path = format!("/v1/key/describe/{name}");
                let answer = cluster.nodes[leader].call("GET", &path).await;
                match answer.status {
                    200 => break,
                    503 => wait.retry(name).await,
                    other => panic!("{name}: {other}"),
                }
            }
        }
        network.set_all(LinkMode::Pass);
        cluster.until_all_ready().await;
    }
}
