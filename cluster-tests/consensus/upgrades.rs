//! Tests clusters whose nodes run releases with different feature levels. The level [`NEWER_LEVEL`] exists only in tests: it
//! writes log entries and records that no other release can read.

use serde_json::Value;

use crate::harness::cluster::{Cluster, FEATURE_LEVEL as OWN, Node};
use crate::harness::command::diagnose::until_finding;
use crate::harness::http::Response;
use crate::harness::machine::volume::DiskCopy;
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::fault_seed;
use crate::harness::server::free_port;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};
use crate::harness::workload::Load;

/// A feature level that exists only in tests.
const NEWER_LEVEL: u32 = OWN + 1;

const PAUSE: std::time::Duration = std::time::Duration::from_millis(50);

/// Makes the node act as a release with the feature level `level` from its next start.
fn set_level(node: &Node, level: u32) {
    node.run.set_variable("KES_TEST_LEVEL", &level.to_string());
}

/// Waits until the node's cluster status satisfies `is`, and returns the status.
async fn until_status(node: &Node, what: &str, is: impl Fn(&Value) -> bool) -> Value {
    let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
    loop {
        let status = node.status().await.unwrap_or_default();
        if is(&status) {
            return status;
        }

        wait.retry(format!("{}: {what}: {status}", node.name)).await;
    }
}

async fn until_level(cluster: &Cluster, level: u32) {
    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        until_status(node, "the level", |status| status["level"] == level).await;
    }
}

/// Starts a cluster whose nodes support `level`, and which raises its level as soon as all members support it.
async fn start(count: usize, level: u32) -> Cluster {
    let mut cluster = Cluster::prepare(count);
    cluster.add_cluster_setting("raise_level_after: 0s");
    cluster.nodes.iter().for_each(|node| set_level(node, level));
    cluster.start_all();
    cluster.until_all_ready().await;
    cluster
}

fn version_of(node: &Node) -> String {
    let text = node.run.read("data/VERSION");
    text.lines().next().unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_has_the_highest_level_and_older_programs_cannot_use_its_data() {
    let mut cluster = Cluster::prepare(3);
    cluster.start_all();
    cluster.until_all_ready().await;
    until_level(&cluster, OWN).await;
    let node = &mut cluster.nodes[0];
    assert_eq!(version_of(node), "keswick 0.7.0 or newer");
    node.stop();
    set_level(node, 0);
    let refusal = node.try_start().expect_err("it starts");
    assert!(
        refusal.contains("requires 'keswick 0.7.0 or newer'"),
        "{refusal}"
    );
    assert!(
        !refusal.contains("move the data directory away"),
        "{refusal}"
    );
    set_level(node, OWN);
    node.start();
    node.until_ready().await;
}

/// Nodes are upgraded in random order. Clients are not affected, and the feature level rises only after the last node
/// is upgraded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_upgrade_can_be_reverted_until_the_last_node_is_upgraded() {
    let mut cluster = start(3, OWN).await;
    until_level(&cluster, OWN).await;
    let mut rng = Rng::new(fault_seed());
    let load = Load::start(&cluster.dials(), "k", 4, &mut rng);

    let first = rng.below(3);
    let order = if rng.chance(50) {
        [first, (first + 1) % 3, (first + 2) % 3]
    } else {
        [first, (first + 2) % 3, (first + 1) % 3]
    };
    // The second node is downgraded and then upgraded again.
    let steps = [
        (order[0], NEWER_LEVEL),
        (order[1], NEWER_LEVEL),
        (order[1], OWN),
        (order[1], NEWER_LEVEL),
        (order[2], NEWER_LEVEL),
    ];

    for (number, (index, level)) in steps.into_iter().enumerate() {
        load.until_created(5, WAIT_TIMEOUT).await;
        let node = &mut cluster.nodes[index];
        set_level(node, level);
        node.stop();
        node.start();
        node.until_ready().await;

        if number + 1 < steps.len() {
            let last = cluster.nodes[order[2]].name.as_str();
            let waits = |status: &Value| {
                let members = status["next_level"]["members"].as_array();
                members.is_some_and(|members| members.iter().any(|member| member == last))
            };
            let status = until_status(&cluster.nodes[order[0]], "who is waited for", waits).await;
            assert_eq!(
                (&status["level"], &status["next_level"]["level"]),
                (&OWN.into(), &NEWER_LEVEL.into())
            );
        }
    }

    until_level(&cluster, NEWER_LEVEL).await;
    load.until_created(5, WAIT_TIMEOUT).await;
    let outcome = load.stop().await;
    outcome.check(&cluster.dials(), WAIT_TIMEOUT).await;
    for node in &mut cluster.nodes {
        assert_eq!(version_of(node), "keswick 999.0.0 or newer");
        node.assert_no_panic();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn an_outdated_node_cannot_join_and_a_newer_node_receives_all_data() {
    let mut cluster = start(1, NEWER_LEVEL).await;
    until_level(&cluster, NEWER_LEVEL).await;
    cluster.nodes[0].call("PUT", "/v1/key/create/key").await;

    cluster.add("node2", free_port(), "");
    set_level(&cluster.nodes[1], OWN);
    cluster.nodes[1].start();

    let address = cluster.nodes[1].cluster_address();
    let join = ["cluster", "join", "-k", "node2", &address];
    let refused = cluster.nodes[0].kes(&join);
    let complaint = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success());
    for part in ["feature level 7", "release 999.0.0 or newer"] {
        assert!(complaint.contains(part), "{complaint}");
    }

    let node = &mut cluster.nodes[1];
    node.stop();
    set_level(node, NEWER_LEVEL);
    node.start();
    let joined = cluster.nodes[0].kes(&join);
    assert!(joined.status.success(), "{joined:?}");

    cluster.nodes[1].until_ready().await;
    let key = cluster.nodes[1].call("GET", "/v1/key/describe/key").await;
    assert_eq!(key.status, 200, "{}", key.text());
    assert_eq!(version_of(&cluster.nodes[1]), "keswick 999.0.0 or newer");
}

/// One machine is rolled back to its data and binary from before the upgrade. It still takes part in consensus, so the
/// cluster tolerates losing a node, but it serves nothing that it can't read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outdated_node_serves_nothing_and_reports_the_required_release() {
    let mut cluster = start(3, OWN).await;
    until_level(&cluster, OWN).await;
    upgrade_all_and_roll_back_one(&mut cluster, 2).await;
    let ready = cluster.nodes[2].call("GET", "/v1/ready").await;
    assert!(ready.text().contains("must be updated"), "{}", ready.text());

    let leader = cluster.leader().await;
    assert_ne!(leader, 2);
    cluster.nodes[leader].kill();
    let other = 1 - leader;
    cluster.nodes[other].until_ready().await;
    let created = cluster.nodes[other].call("PUT", "/v1/key/create/later");
    assert_eq!(created.await.status, 200);
    assert!(must_be_updated(&describe(&cluster.nodes[2]).await));
    // The node has stored the feature level that the cluster committed.
    assert_eq!(version_of(&cluster.nodes[2]), "keswick 999.0.0 or newer");

    let node = &mut cluster.nodes[2];
    node.stop();
    set_level(node, NEWER_LEVEL);
    node.start();
    until_response(node, |answer| answer.status == 200).await;
    node.assert_no_panic();
}

/// Upgrades all nodes, and then rolls the data and binary of the node `left` back. Returns once that node reports that
/// it must be updated.
async fn upgrade_all_and_roll_back_one(cluster: &mut Cluster, left: usize) {
    let data = cluster.nodes[left].run.path("data");
    cluster.nodes[left].stop();
    let old = DiskCopy::of(&data);
    for node in &mut cluster.nodes {
        set_level(node, NEWER_LEVEL);
        if node.is_running() {
            node.stop();
        }
        node.start();
        node.until_ready().await;
    }
    until_level(cluster, NEWER_LEVEL).await;
    let other = (left + 1) % 3;
    cluster.nodes[other].call("PUT", "/v1/key/create/key").await;

    cluster.nodes[left].kill();
    old.restore_over(&data);
    // Restart the leader, which remembers what the node had acknowledged. The next leader just sees a lagging node.
    let leader = cluster.leader().await;
    cluster.nodes[leader].stop();
    cluster.nodes[leader].start();
    cluster.nodes[leader].until_ready().await;
    set_level(&cluster.nodes[left], OWN);
    cluster.nodes[left].start();
    until_response(&cluster.nodes[left], must_be_updated).await;
}

fn must_be_updated(answer: &Response) -> bool {
    answer.status == 503 && answer.text().contains("999.0.0 or newer")
}

/// Returns the node with the highest ID. A stopping leader prefers this node as its successor if the logs are equal.
async fn last_by_id(cluster: &Cluster) -> usize {
    let status = cluster.nodes[0].status().await.expect("a status");
    let members = status["members"].as_array().expect("members");
    let last = members.iter().max_by_key(|member| member["id"].as_str());
    let name = &last.expect("a member")["name"];
    cluster
        .nodes
        .iter()
        .position(|node| *name == *node.name)
        .expect("a node")
}

/// As leader, the outdated node would accept changes that it can't apply, and respond to each with 503.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_leader_does_not_transfer_leadership_to_an_outdated_node() {
    let mut cluster = start(3, OWN).await;
    until_level(&cluster, OWN).await;
    let left = last_by_id(&cluster).await;
    upgrade_all_and_roll_back_one(&mut cluster, left).await;
    for number in 0..2 {
        let leader = cluster.leader().await;
        assert_ne!(leader, left);
        let other = 3 - left - leader;
        let path = format!("/v1/key/create/before-{number}");
        assert_eq!(cluster.nodes[other].call("PUT", &path).await.status, 200);
        cluster.nodes[leader].stop();
        let path = format!("/v1/key/create/after-{number}");
        let created = cluster.nodes[other].call("PUT", &path).await;
        assert_eq!(created.status, 200, "{}", created.text());
        cluster.nodes[leader].start();
        cluster.nodes[leader].until_ready().await;
    }
    cluster.nodes.iter_mut().for_each(Node::assert_no_panic);
}

async fn describe(node: &Node) -> Response {
    node.call("GET", "/v1/key/describe/key").await
}

async fn until_response(node: &Node, is: impl Fn(&Response) -> bool) {
    let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
    loop {
        let answer = describe(node).await;
        if is(&answer) {
            return;
        }
        let text = answer.text();
        wait.retry(format!("{}: {text}", node.name)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgraded_cluster_raises_its_level_only_after_the_delay_or_by_the_command() {
    let mut cluster = Cluster::prepare(2);
    cluster.add_cluster_setting("raise_level_after: 24h");
    cluster.start_all();
    cluster.until_all_ready().await;

    for node in &mut cluster.nodes {
        set_level(node, NEWER_LEVEL);
        node.stop();
    }
    cluster.start_all();
    let waits = |status: &Value| status["next_level"]["seconds"].as_u64() > Some(23 * 3600);
    let status = until_status(&cluster.nodes[0], "waits for a day", waits).await;
    assert_eq!(status["level"], OWN);

    // One node can hold the level, and a stopped one blocks even the command.
    cluster.nodes[1].stop();
    let refused = cluster.nodes[0].kes(&["cluster", "upgrade", "-k"]);
    assert!(!refused.status.success(), "{refused:?}");
    cluster.nodes[1].replace_in_config("raise_level_after: 24h", "raise_level_after: never");
    cluster.nodes[1].start();
    cluster.until_all_ready().await;
    let is_held = |status: &Value| status["next_level"]["held"] == true;
    until_status(&cluster.nodes[0], "held back", is_held).await;

    cluster.nodes[1].kes_ok("cluster upgrade");
    until_level(&cluster, NEWER_LEVEL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_can_be_reverted_after_a_recovery() {
    let mut cluster = start(2, OWN).await;
    Node::kill_together(&mut cluster.nodes);
    let node = &mut cluster.nodes[0];
    set_level(node, NEWER_LEVEL);
    let recovered = node.kes(&["cluster", "recover", "--config", "server.yml", "--alone"]);
    assert!(recovered.status.success(), "{recovered:?}");
    set_level(node, OWN);
    node.start();
    node.until_ready().await;
}

/// Starts three nodes with the data of an old release, and upgrades the first two. The level is held, which must not
/// matter below the lowest level that is served.
async fn start_half_upgraded() -> Cluster {
    let mut cluster = Cluster::prepare(3);
    cluster.add_cluster_setting("raise_level_after: never");
    cluster.nodes.iter().for_each(|node| set_level(node, 2));
    cluster.start_all();
    until_level(&cluster, 2).await;

    for node in &mut cluster.nodes[..2] {
        set_level(node, OWN);
        node.stop();
        node.start();
    }
    let names_only_the_third =
        |answer: &Response| answer.status == 503 && answer.text().contains("responding: node3.");
    for node in &cluster.nodes[..2] {
        until_response(node, names_only_the_third).await;
        until_status(node, "a quorum", |status| status["health"] == "degraded").await;
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_data_is_served_as_soon_as_the_last_member_is_upgraded() {
    let mut cluster = start_half_upgraded().await;
    let node = &mut cluster.nodes[0];
    for (method, path) in [("GET", "/v1/ready"), ("PUT", "/v1/key/create/key")] {
        let refused = node.call(method, path).await;
        assert_eq!(refused.status, 503, "{path}");
        assert!(refused.text().contains("node3"), "{}", refused.text());
    }
    assert_eq!(
        node.call("GET", "/v1/status").await.json()["phase"],
        "upgrading"
    );
    assert_eq!(node.call("GET", "/v1/metrics").await.status, 200);
    node.kes_ok("cluster snapshot save file");
    until_finding(node.server(), "upgrading", "operate/upgrades.md");
    assert_eq!(version_of(node), "keswick 0.3.0 or newer");

    let last = &mut cluster.nodes[2];
    set_level(last, OWN);
    last.stop();
    last.start();
    cluster.until_all_ready().await;
    until_level(&cluster, OWN).await;
    cluster.nodes[0].kes_ok("key create key");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_data_is_served_once_a_lost_member_is_removed() {
    let mut cluster = start_half_upgraded().await;
    cluster.nodes[2].kill();
    cluster.leader().await;
    cluster.nodes[0].kes_ok("cluster remove node3");
    for node in &cluster.nodes[..2] {
        node.until_ready().await;
    }
    until_level(&cluster, OWN).await;
}

/// The raise would rule out the way back, and clients would get 404 for the newest keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_data_is_not_served_while_a_member_has_entries_that_the_others_have_lost() {
    let mut cluster = Cluster::prepare(3);
    cluster.add_cluster_setting("raise_level_after: never");
    cluster.nodes.iter().for_each(|node| set_level(node, 2));
    cluster.start_all();
    until_level(&cluster, 2).await;
    cluster.nodes.iter_mut().for_each(Node::stop);
    let old_disks = [0, 1].map(|index| DiskCopy::of(&cluster.nodes[index].run.path("data")));

    // Each election commits an entry.
    for _ in 0..2 {
        cluster.start_all();
        for node in &cluster.nodes {
            until_status(node, "a quorum", |status| status["read_index"].is_u64()).await;
        }
        cluster.nodes.iter_mut().for_each(Node::stop);
    }

    cluster.nodes.iter().for_each(|node| set_level(node, OWN));
    for (node, disk) in cluster.nodes.iter_mut().zip(old_disks) {
        disk.restore_over(&node.run.path("data"));
        node.start();
    }
    until_status(&cluster.nodes[0], "a quorum", |status| {
        status["read_index"].is_u64()
    })
    .await;
    cluster.nodes[2].start();

    until_finding(cluster.nodes[2].server(), "rejects_leader", "keep its disk");
    until_response(&cluster.nodes[0], |answer| {
        answer.text().contains("failed to raise")
    })
    .await;
    assert_eq!(version_of(&cluster.nodes[0]), "keswick 0.3.0 or newer");
}
