//! Tests the recovery of clusters that have lost a majority of their disks.

use std::process::Output;

use serde_json::{Value, json};

use crate::durability::disk::create_on;
use crate::harness::clients::keys::{assert_decrypts, decrypt, encrypt, hmac, rotate};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::machine::volume::DiskCopy;
use crate::harness::server::free_port;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

const PAUSE: std::time::Duration = std::time::Duration::from_millis(50);

pub(super) fn recover(node: &Node, flags: &[&str]) -> Output {
    let command = ["cluster", "recover", "--config", "server.yml"];
    node.kes(&[&command, flags].concat())
}

pub(super) fn report(output: &Output) -> Value {
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!("{prefix}-{number}"))
        .collect()
}

async fn values(node: &Node, names: &[String]) -> Vec<(u16, Value)> {
    let mut values = Vec::new();
    for name in names {
        values.push(hmac(node, name).await);
    }
    values
}

/// Restarts the node `index` with an empty disk, and joins it through the node `at`.
fn rejoin_with_empty_disk(cluster: &mut Cluster, index: usize, at: usize) {
    let node = &mut cluster.nodes[index];
    std::fs::remove_dir_all(node.run.path("data")).expect("remove");
    node.start();
    let (name, address) = (node.name.clone(), node.cluster_address());
    let joined = cluster.nodes[at].kes(&["cluster", "join", "-k", &name, &address]);
    assert!(joined.status.success(), "{joined:?}");
}

pub(super) async fn until_excluded(node: &mut Node) {
    let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
    while !node
        .server()
        .stderr()
        .contains("the cluster was recovered without this node")
    {
        wait.retry(node.server().stderr()).await;
    }

    let ready = node.call("GET", "/v1/ready").await;
    assert_eq!(ready.status, 503);
    assert!(
        ready.text().contains("without this node"),
        "{}",
        ready.text()
    );
    let status = node.status().await.expect("a status").to_string();
    assert!(!status.contains("rejects_leader"), "{status}");
    let create = node.call("PUT", "/v1/key/create/foreign").await;
    assert_eq!(create.status, 503, "{}", create.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn the_last_node_is_recovered_and_former_members_are_excluded() {
    let mut cluster = Cluster::prepare(3);
    cluster.remove_predefined_keys();
    cluster.start_all();
    cluster.until_all_ready().await;
    let keys = names("key", 30);
    create_on(&cluster.nodes[0], keys.iter().cloned()).await;
    let before = values(&cluster.nodes[2], &keys).await;

    let running = recover(&cluster.nodes[2], &[]);
    let complaint = String::from_utf8_lossy(&running.stderr);
    assert!(
        complaint.contains("in use by another process"),
        "{complaint}"
    );

    cluster.nodes[2].kill();
    let refused = recover(&cluster.nodes[2], &["--alone"]);
    let complaint = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success());
    assert!(
        complaint.contains("node1, node2 are responding and form a majority"),
        "{complaint}"
    );

    let mut former = Vec::new();
    for node in &mut cluster.nodes[..2] {
        node.kill();
        former.push(DiskCopy::of(&node.run.path("data")));
    }

    // Without flags, the command only inspects the data and can be repeated.
    for _ in 0..2 {
        let found = report(&recover(&cluster.nodes[2], &[]));
        assert_eq!(
            (&found["name"], &found["keys"]),
            (&"node3".into(), &30.into())
        );
        assert_eq!(found["former_database"], Value::Null);
    }

    report(&recover(&cluster.nodes[2], &["--save", "old.kes"]));
    let again = recover(&cluster.nodes[2], &["--save", "old.kes"]);
    assert!(!again.status.success(), "a backup is replaced");

    let found = report(&recover(&cluster.nodes[2], &["--alone"]));
    assert_eq!(found["keys"], 30);
    cluster.nodes[2].start();
    cluster.nodes[2].until_ready().await;
    assert_eq!(values(&cluster.nodes[2], &keys).await, before);

    for index in 0..2 {
        rejoin_with_empty_disk(&mut cluster, index, 2);
    }
    cluster.until_all_ready().await;

    let later = names("later", 10);
    create_on(&cluster.nodes[0], later.iter().cloned()).await;
    for node in &cluster.nodes {
        assert_eq!(values(node, &keys).await, before, "{}", node.name);
    }

    // Both former members return with their old disks, which form a majority of the old cluster.
    let mut new = Vec::new();
    for (index, former) in former.iter().enumerate() {
        let node = &mut cluster.nodes[index];
        node.stop();
        let data = node.run.path("data");
        new.push(DiskCopy::of(&data));
        former.restore_over(&data);
    }

    for node in &mut cluster.nodes[..2] {
        node.start();
    }
    for node in &mut cluster.nodes[..2] {
        until_excluded(node).await;
    }

    for (index, new) in new.iter().enumerate() {
        let node = &mut cluster.nodes[index];
        node.stop();
        new.restore_over(&node.run.path("data"));
        node.start();
    }
    cluster.until_all_ready().await;

    let later_values = values(&cluster.nodes[2], &later).await;
    assert!(later_values.iter().all(|(status, _)| *status == 200));
    for node in &mut cluster.nodes {
        assert_eq!(values(node, &later).await, later_values, "{}", node.name);
        node.assert_no_panic();
    }
}

/// A snapshot file saved from one stopped node can be restored into a different cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_node_can_be_backed_up() {
    let mut cluster = Cluster::start(3).await;
    let keys = names("key", 10);
    create_on(&cluster.nodes[0], keys.iter().cloned()).await;
    let before = values(&cluster.nodes[2], &keys).await;
    cluster.nodes.iter_mut().for_each(Node::stop);
    report(&recover(&cluster.nodes[2], &["--save", "old.kes"]));
    let backup = cluster.nodes[2].run.path("old.kes");
    let backup = backup.to_str().expect("a path").to_owned();

    let mut other = Cluster::prepare(1);
    other.remove_predefined_keys();
    let run = &other.nodes[0].run;
    run.write("root.key", &cluster.root_key);
    other.start_all();
    other.until_all_ready().await;
    let restored = other.nodes[0].kes(&["cluster", "snapshot", "restore", "-k", &backup]);
    assert!(restored.status.success(), "{restored:?}");
    other.until_all_ready().await;
    assert_eq!(values(&other.nodes[0], &keys).await, before);
}

/// A leader applies its own removal, so its last membership doesn't list it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_removed_can_be_backed_up() {
    let mut cluster = Cluster::prepare(3);
    cluster.remove_predefined_keys();
    cluster.start_all();
    cluster.until_all_ready().await;
    create_on(&cluster.nodes[0], names("key", 10).into_iter()).await;
    let leader = cluster.leader().await;
    let name = cluster.nodes[leader].name.clone();
    let removed = cluster.nodes[leader].kes(&["cluster", "remove", "-k", &name]);
    assert!(removed.status.success(), "{removed:?}");
    cluster.nodes[leader].stop();

    let saved = report(&recover(&cluster.nodes[leader], &["--save", "old.kes"]));
    assert_eq!((&saved["name"], &saved["keys"]), (&name.into(), &10.into()));
    let refused = recover(&cluster.nodes[leader], &["--alone"]);
    let complaint = String::from_utf8_lossy(&refused.stderr);
    assert!(
        complaint.contains("are responding and form a majority"),
        "{complaint}"
    );
}

fn snapshot(node: &Node, args: &[&str]) -> Output {
    node.kes(&[&["cluster", "snapshot"], args, &["-k"]].concat())
}

/// The cluster is recovered from a node that lagged behind another node, whose data directory is found later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_that_only_a_former_member_has_are_merged() {
    let mut cluster = Cluster::prepare(3);
    cluster.remove_predefined_keys();
    cluster.start_all();
    cluster.until_all_ready().await;
    let (early, late) = (names("early", 5), names("late", 5));
    create_on(&cluster.nodes[0], early.iter().cloned()).await;
    cluster.nodes[2].until_ready().await;
    cluster.nodes[2].kill();
    create_on(&cluster.nodes[0], late.iter().cloned()).await;
    let before = values(&cluster.nodes[1], &late).await;

    Node::kill_together(&mut cluster.nodes[..2]);
    report(&recover(&cluster.nodes[2], &["--alone"]));
    cluster.nodes[2].start();
    cluster.nodes[2].until_ready().await;
    let run = std::sync::Arc::clone(&cluster.nodes[1].run);
    std::fs::rename(run.path("data"), run.path("former")).expect("renamed");
    std::fs::create_dir(run.path("data")).expect("a directory");
    rejoin_with_empty_disk(&mut cluster, 1, 2);
    cluster.nodes[1].until_ready().await;
    create_on(&cluster.nodes[1], late.iter().take(1).cloned()).await;
    let again = values(&cluster.nodes[1], &late[..1]).await;
    let deleted = cluster.nodes[1]
        .call("DELETE", "/v1/key/delete/early-0")
        .await;
    assert_eq!(deleted.status, 200);

    let node = &cluster.nodes[1];
    report(&recover(
        node,
        &["--data", "former", "--save", "former.kes"],
    ));
    for (args, missing) in [
        (&["merge", "--dry-run", "former.kes"][..], 4),
        (&["merge", "former.kes"], 4),
        (&["merge", "former.kes"], 0),
    ] {
        let merged = snapshot(node, args);
        assert_eq!(merged.status.code(), Some(3), "{merged:?}");
        let merged: Value = serde_json::from_slice(&merged.stdout).expect("JSON");
        assert_eq!(merged["missing"]["count"], missing, "{merged}");
        assert_eq!(merged["deleted"]["names"], json!(["early-0"]));
        assert_eq!(merged["conflicts"]["names"], json!(["late-0"]));
        assert_eq!(merged["same"], 8 - missing);
    }
    for node in &cluster.nodes[1..] {
        assert_eq!(values(node, &late[1..]).await, before[1..], "{}", node.name);
        assert_eq!(values(node, &late[..1]).await, again, "{}", node.name);
        assert_eq!(hmac(node, "early-0").await.0, 404, "{}", node.name);
    }
}

/// Keys in every state exist only on the disk of a former member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn merged_keys_keep_their_states_and_their_added_keys() {
    let mut cluster = Cluster::prepare(3);
    cluster.remove_predefined_keys();
    cluster.start_all();
    cluster.until_all_ready().await;
    let dials = cluster.dials();

    let key = |node: &Node, line: &str| node.kes_committed(&format!("key {line}"));

    key(&cluster.nodes[0], "create purged");
    rotate(&dials[0], "purged").await;
    cluster.nodes[2].until_ready().await;
    cluster.nodes[2].stop();

    let node = &cluster.nodes[0];
    key(node, "create added disabled first-disabled removed");
    let mut data = Vec::new();
    for name in ["added", "disabled", "first-disabled", "removed"] {
        data.push((name, encrypt(&dials[0], name).await));
    }

    for line in [
        "rm --force added removed",
        "create added",
        "restore --add --hmac added",
        "disable disabled",
        "rotate first-disabled purged",
        "version disable first-disabled 1",
        "version disable purged 1",
        "version rm purged 1",
        "version purge --yes purged 1 --skip-member-check",
    ] {
        key(node, line);
    }
    data.push(("purged", encrypt(&dials[0], "purged").await));
    let sum = hmac(node, "added").await;

    Node::kill_together(&mut cluster.nodes[..2]);
    report(&recover(&cluster.nodes[2], &["--alone"]));
    cluster.nodes[2].start();
    cluster.nodes[2].until_ready().await;

    report(&recover(&cluster.nodes[0], &["--save", "former.kes"]));
    let former = cluster.nodes[0].run.path("former.kes");
    let node = &cluster.nodes[2];
    let merge = || {
        report(&snapshot(
            node,
            &["merge", former.to_str().expect("a path")],
        ))
    };

    let merged = merge();
    let missing = json!(["added", "disabled", "first-disabled", "purged"]);
    assert_eq!(merged["missing"]["names"], missing, "{merged}");
    assert_eq!(merged["removed"]["names"], json!(["removed"]), "{merged}");
    assert_eq!(hmac(node, "added").await, sum);
    for (name, ciphertext) in &data {
        let is_usable = decrypt(&dials[2], name, ciphertext).await.status == 200;
        assert_eq!(is_usable, ["added", "purged"].contains(name), "{name}");
    }

    key(node, "enable disabled");
    key(node, "version enable first-disabled 1");
    key(node, "restore removed");
    let merged = merge();
    assert_eq!(merged["missing"]["count"], 0, "{merged}");
    for (name, ciphertext) in &data {
        assert_decrypts(&dials[2], name, ciphertext).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_quorum_saves_its_local_state() {
    let mut cluster = Cluster::start(3).await;
    create_on(&cluster.nodes[0], names("key", 3).into_iter()).await;
    cluster.nodes[2].until_key_exists("key-2").await;
    Node::kill_together(&mut cluster.nodes[..2]);
    let node = &cluster.nodes[2];
    let saved = snapshot(node, &["save", "backup.kes"]);
    let complaint = String::from_utf8_lossy(&saved.stderr);
    assert!(saved.status.success(), "{complaint}");
    assert!(complaint.contains("may be missing"), "{complaint}");

    cluster.nodes.iter_mut().take(2).for_each(Node::start);
    cluster.until_all_ready().await;
    let merged = report(&snapshot(&cluster.nodes[2], &["merge", "backup.kes"]));
    assert_eq!(merged["missing"]["count"], 0, "{merged}");
    assert!(merged["same"].as_u64() >= Some(3), "{merged}");
}

/// Two of three voters are a majority, regardless of the number of learners.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_not_recovered_while_a_majority_of_voters_responds() {
    let mut cluster = Cluster::start(3).await;
    cluster.add("node4", free_port(), "");
    cluster.nodes[3].start();
    let address = cluster.nodes[3].cluster_address();
    let join = ["cluster", "join", "-k", "--learner", "node4", &address];
    let joined = cluster.nodes[0].kes(&join);
    assert!(joined.status.success(), "{joined:?}");
    cluster.nodes[3].until_ready().await;
    cluster.nodes[3].kill();
    cluster.nodes[0].kill();
    let refused = recover(&cluster.nodes[3], &["--alone"]);
    let complaint = String::from_utf8_lossy(&refused.stderr);
    assert!(
        complaint.contains("node2, node3 are responding and form a majority"),
        "{complaint}"
    );
}

/// Only one node may be recovered as a single-node cluster: a second one would lack the keys that the first has created
/// since. It must be the node with the newest data, and repeating its recovery changes nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_node_of_a_cluster_can_be_recovered() {
    let mut cluster = Cluster::start(3).await;
    cluster.nodes[1].kill();
    create_on(&cluster.nodes[0], names("key", 3).into_iter()).await;
    cluster.nodes[2].kill();
    // The second node lacks the keys, and the first one is still running.
    let refused = recover(&cluster.nodes[1], &["--alone"]);
    let complaint = String::from_utf8_lossy(&refused.stderr);
    assert!(
        complaint.contains("node1 is responding and has newer data"),
        "{refused:?}"
    );

    cluster.nodes[0].kill();
    report(&recover(&cluster.nodes[0], &["--alone"]));
    let repeated = recover(&cluster.nodes[0], &["--alone"]);
    assert_eq!(report(&repeated)["former_database"], Value::Null);
    let warning = String::from_utf8_lossy(&repeated.stderr);
    assert!(warning.contains("nothing was changed"), "{repeated:?}");
    cluster.nodes[0].start();
    cluster.nodes[0].until_ready().await;
    let refused = recover(&cluster.nodes[1], &["--alone"]);
    let complaint = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success(), "{refused:?}");
    for part in ["node1", "was recovered without node2", "snapshot merge"] {
        assert!(complaint.contains(part), "{complaint}");
    }
}

/// Waits until the node reports that `member` was also recovered as a separate cluster. With `None`, waits until the
/// cluster is healthy.
async fn until_duplicate(node: &Node, member: Option<&str>) {
    let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
    loop {
        let status = node.status().await.unwrap_or_default();
        let problem = status["problem"].as_str().unwrap_or_default();
        let is_as_wanted = match member {
            Some(member) => problem.contains(&format!("{member} also continued alone")),
            None => problem.is_empty() && status["health"] == "healthy",
        };
        if is_as_wanted {
            return;
        }

        wait.retry(format!("{}: {status}", node.name)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn two_recovered_nodes_create_no_keys_until_one_is_stopped() {
    let mut cluster = Cluster::prepare(3);
    cluster.remove_predefined_keys();
    cluster.start_all();
    cluster.until_all_ready().await;
    let keys = names("key", 3);
    create_on(&cluster.nodes[0], keys.iter().cloned()).await;
    // Read at the second node, so that it has the keys too.
    let before = values(&cluster.nodes[1], &keys).await;
    assert_eq!(values(&cluster.nodes[0], &keys).await, before);
    Node::kill_together(&mut cluster.nodes);
    for node in &cluster.nodes[..2] {
        report(&recover(node, &["--alone"]));
    }
    let later = names("later", 2);
    cluster.nodes[1].start();
    cluster.nodes[1].until_ready().await;
    create_on(&cluster.nodes[1], later.iter().cloned()).await;
    let later_values = values(&cluster.nodes[1], &later).await;

    // One of the two clusters gains a member that the other cluster doesn't know.
    cluster.nodes[0].start();
    cluster.nodes[0].until_ready().await;
    rejoin_with_empty_disk(&mut cluster, 2, 0);
    cluster.nodes[2].until_ready().await;
    for (index, other) in [(0, "node2"), (1, "node1"), (2, "node2")] {
        let node = &mut cluster.nodes[index];
        until_duplicate(node, Some(other)).await;
        let expected = format!("{other} also continued alone");
        node.server().until_logged(&[&expected]);
        let created = node.call("PUT", "/v1/key/create/late").await;
        assert_eq!(created.status, 503, "{}", created.text());
        assert!(created.text().contains(&expected), "{}", created.text());
        assert_eq!(node.call("GET", "/v1/ready").await.status, 200);
        assert_eq!(values(node, &keys).await, before, "{}", node.name);
    }
    let (status, absent) = hmac(&cluster.nodes[0], &later[0]).await;
    assert_eq!(status, 503, "the other cluster has the key: {absent}");

    // Resolve the split as the manual describes.
    let saved = snapshot(&cluster.nodes[1], &["save", "other.snapshot"]);
    assert!(saved.status.success(), "{saved:?}");
    cluster.nodes[1].stop();
    rejoin_with_empty_disk(&mut cluster, 1, 0);
    cluster.nodes[1].until_ready().await;
    for node in &cluster.nodes {
        until_duplicate(node, None).await;
    }
    let merged = report(&snapshot(&cluster.nodes[1], &["merge", "other.snapshot"]));
    assert_eq!(merged["missing"]["count"], 2, "{merged}");
    create_on(&cluster.nodes[1], ["late".to_owned()].into_iter()).await;
    for node in &mut cluster.nodes {
        assert_eq!(values(node, &keys).await, before, "{}", node.name);
        assert_eq!(values(node, &later).await, later_values, "{}", node.name);
        node.assert_no_panic();
    }
}
