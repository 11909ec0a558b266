//! Tests membership changes that could break a cluster, and members that change their address.

use std::process::Output;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;

use crate::harness::cluster::Cluster;
use crate::harness::http::Request;
use crate::harness::machine::proxy::LinkMode;
use crate::harness::server::free_port;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

fn error_output(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Returns the names of the voters according to the node at `index`.
async fn voters(cluster: &Cluster, index: usize) -> Vec<String> {
    let status = cluster.nodes[index].status().await.expect("a status");
    let members = status["members"].as_array().cloned().unwrap_or_default();
    members
        .iter()
        .filter(|member| member["voter"] == true)
        .filter_map(|member| Some(member["name"].as_str()?.to_owned()))
        .collect()
}

async fn assert_creates(cluster: &Cluster, index: usize, key: &str) {
    let path = format!("/v1/key/create/{key}");
    let created = cluster.nodes[index].call("PUT", &path).await;
    assert_eq!(created.status, 200, "{key}: {}", created.text());
}

/// One of three nodes is down, and the operator tries to remove the wrong one. The two running nodes keep serving.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_removal_that_leaves_no_majority_is_refused() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let (dead, wrong) = ((leader + 1) % 3, (leader + 2) % 3);
    let names: Vec<String> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
    cluster.nodes[dead].kill();
    // Send the removal through a follower, which forwards it to the leader, and without `--force`.
    let refused = cluster.nodes[wrong].kes(&["cluster", "remove", "-k", &names[wrong]]);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    let expected = format!("{} is not responding", names[dead]);
    assert!(error_output(&refused).contains(&expected), "{refused:?}");
    // The leader is not allowed to leave either.
    let leaves = Request::new("POST", "/v1/cluster/leave");
    let refused = cluster.nodes[leader]
        .dial()
        .request(&leaves)
        .await
        .expect("an answer");
    assert_eq!(refused.status, 409, "{}", refused.text());
    assert_eq!(voters(&cluster, leader).await.len(), 3);
    assert_creates(&cluster, leader, "after-refusals").await;

    // After the dead node is removed, a running one can be removed too.
    for name in [&names[dead], &names[wrong]] {
        let removed = cluster.nodes[leader].kes(&["cluster", "remove", "-k", name]);
        assert!(removed.status.success(), "{name}: {removed:?}");
    }
    assert_eq!(voters(&cluster, leader).await, [names[leader].clone()]);
    assert_creates(&cluster, leader, "after-removals").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_serves_nothing_even_if_no_follower_confirms_the_removal() {
    let (cluster, network) = Cluster::start_with_proxies(1).await;
    cluster.nodes[0].kes_ok("cluster upgrade");
    let leader = cluster.leader().await;
    let (removed, follower) = ((leader + 1) % 3, (leader + 2) % 3);
    let (node, path) = (&cluster.nodes[removed], "/v1/key/generate/predefined-key");
    node.until_key_exists("predefined-key").await;
    assert_eq!(node.call("PUT", path).await.status, 200);
    network.set_both(removed, follower, LinkMode::Reset);

    cluster.nodes[leader].kes_ok(&format!("cluster remove {}", node.name));
    let response = node.call("PUT", path).await;
    assert_eq!(response.status, 503, "{}", response.text());
    node.until_phase("removed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_contacted_node_is_removed_last_and_an_unreachable_one_gets_a_warning() {
    let mut cluster = Cluster::start(1).await;
    for _ in 0..2 {
        cluster.add_learner("").await;
    }
    cluster.nodes[1].kill();
    let removed = cluster.nodes[2].kes(&["cluster", "remove", "-k", "node3", "node2"]);
    assert!(removed.status.success(), "{removed:?}");
    let warnings = error_output(&removed);
    assert!(
        warnings.contains("\"node2\" was removed, but it did not respond"),
        "{warnings}"
    );
    assert!(!warnings.contains("node3"), "{warnings}");
    cluster.nodes[2].until_phase("removed");
}

/// A forced removal stays pending until the missing node is back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_removal_ends_when_the_missing_node_is_back() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let (dead, removed) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[dead].kill();
    let path = format!("/v1/cluster/remove/{}", cluster.nodes[removed].name);
    let forced = Request::new("POST", &path).body("{\"force\":true}");
    let dial = cluster.nodes[leader].dial();
    let answered = tokio::spawn(async move { dial.request(&forced).await });

    let wait = Wait::up_to(WAIT_TIMEOUT);
    // Once the change has begun, the quorum needs both remaining nodes, so creates fail.
    while cluster.nodes[leader]
        .call("PUT", "/v1/key/create/meanwhile")
        .await
        .status
        == 200
    {
        wait.assert_time_left("the change has not begun");
        let delete = Request::new("DELETE", "/v1/key/delete/meanwhile");
        cluster.nodes[leader]
            .dial()
            .request(&delete)
            .await
            .expect("an answer");
    }

    cluster.nodes[dead].start();
    cluster.nodes[dead].until_ready().await;
    // The next leader completes the membership change.
    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(100));
    while voters(&cluster, dead).await.len() != 2 {
        wait.retry("the change does not end").await;
    }

    answered.await.expect("a task").expect("an answer");
    assert_creates(&cluster, dead, "afterwards").await;
}

/// Two voters are less available than one. The operator gets a warning and can undo the change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn adding_a_second_voter_warns_and_can_be_undone() {
    let mut cluster = Cluster::start(1).await;
    let port = free_port();
    cluster.add("node2", port, "");
    cluster.nodes[1].start();
    let address = format!("127.0.0.1:{port}");
    let joined = cluster.nodes[0].kes(&["cluster", "join", "-k", "node2", &address]);
    assert!(joined.status.success(), "{joined:?}");
    assert!(joined.stdout.is_empty(), "{joined:?}");
    assert!(error_output(&joined).contains("two voters"), "{joined:?}");
    wait_for("the log", WAIT_TIMEOUT, || {
        let log = cluster.nodes[0].server().stderr();
        log.contains("the cluster has two voters now").then_some(())
    });
    let removed = cluster.nodes[0].kes(&["cluster", "remove", "-k", "node2"]);
    assert!(removed.status.success(), "{removed:?}");
    assert_eq!(error_output(&removed), "");
    cluster.nodes[1].kill();
    assert_creates(&cluster, 0, "alone").await;
}

/// The leader also changes the members by itself, when it promotes learners after a takeover.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_join_waits_for_another_change_of_the_members() {
    let mut cluster = Cluster::start(1).await;
    for index in 1..4 {
        cluster.add(&format!("node{}", index + 1), free_port(), "");
        cluster.nodes[index].start();
    }

    let joins = cluster.nodes[1..].iter().map(async |node| {
        let body = json!({ "name": node.name, "address": node.cluster_address(), "learner": true });
        let request = Request::new("POST", "/v1/cluster/join").body(body.to_string());
        let response = cluster.nodes[0].dial().request(&request).await;
        let response = response.expect("a response");
        assert_eq!(response.status, 200, "{}", response.text());
    });
    join_all(joins).await;

    let status = cluster.nodes[0].status().await.expect("a status");
    assert_eq!(status["members"].as_array().map(Vec::len), Some(4));
}

/// A dead learner must not be promoted: it would raise the quorum without contributing to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn an_unreachable_learner_is_not_promoted() {
    let mut cluster = Cluster::start(1).await;
    let port = free_port();
    cluster.add("node2", port, "");
    cluster.nodes[1].start();

    let address = format!("127.0.0.1:{port}");
    let join = ["cluster", "join", "-k", "--learner", "node2", &address];
    let joined = cluster.nodes[0].kes(&join);
    assert!(joined.status.success(), "{joined:?}");

    cluster.nodes[1].kill();
    let refused = cluster.nodes[0].kes(&["cluster", "promote", "-k", "node2"]);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(
        error_output(&refused).contains("node2 is not responding"),
        "{refused:?}"
    );
    assert_eq!(voters(&cluster, 0).await, ["node1"]);

    let status = cluster.nodes[0].kes(&["cluster", "status", "-k"]);
    let status = String::from_utf8_lossy(&status.stdout);
    assert!(status.contains("No contact node2: "), "{status}");
    assert_creates(&cluster, 0, "one-voter").await;

    cluster.nodes[1].start();
    let promoted = cluster.nodes[0].kes(&["cluster", "promote", "-k", "node2"]);
    assert!(promoted.status.success(), "{promoted:?}");
    assert_eq!(voters(&cluster, 0).await.len(), 2);

    // If no node listens at the address, the error names that address.
    let nowhere = format!("127.0.0.1:{}", free_port());
    let refused = cluster.nodes[0].kes(&["cluster", "join", "-k", "node3", &nowhere]);
    let expected = format!("the node at {nowhere} cannot be reached");
    assert!(error_output(&refused).contains(&expected), "{refused:?}");
}

/// A member that restarts on a new address can be joined again at that address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_moved_is_joined_at_its_new_address() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let (moved, asked) = ((leader + 1) % 3, (leader + 2) % 3);

    cluster.nodes[moved].stop();
    let (old, new) = (cluster.nodes[moved].cluster_port, free_port());
    for key in ["address", "advertise"] {
        let (from, to) = (
            format!("{key}: 127.0.0.1:{old}\n"),
            format!("{key}: 127.0.0.1:{new}\n"),
        );
        cluster.nodes[moved].replace_in_config(&from, &to);
    }
    cluster.nodes[moved].start();

    let (name, address) = (
        cluster.nodes[moved].name.clone(),
        format!("127.0.0.1:{new}"),
    );
    let joined = cluster.nodes[asked].kes(&["cluster", "join", "-k", &name, &address]);
    assert!(joined.status.success(), "{joined:?}");

    let status = cluster.nodes[asked].status().await.expect("a status");
    let members = status["members"].as_array().cloned().unwrap_or_default();
    let member = members
        .iter()
        .find(|member| member["name"] == *name)
        .expect("the member");
    assert_eq!(member["address"], *address, "{status}");
    assert_eq!(member["voter"], true, "{status}");

    // Kill another node, so that the quorum depends on the moved node.
    cluster.nodes[moved].until_ready().await;
    cluster.nodes[asked].kill();

    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(100));
    while cluster.nodes[moved]
        .call("PUT", "/v1/key/create/with-the-moved-one")
        .await
        .status
        != 200
    {
        wait.retry("the node is not reached").await;
    }
}

/// A node listens on a different address than the other nodes expect, so it gets no heartbeats. It must neither force
/// the leader to step down nor become leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_the_others_cannot_reach_does_not_lead() {
    let mut cluster = Cluster::prepare(3);
    cluster.enable_debug_logs();
    cluster.start_all();
    cluster.until_all_ready().await;
    cluster.nodes[2].stop();
    let port = free_port();
    cluster.nodes[2].relocate(port);
    let leader = cluster.leader().await;
    cluster.nodes[2].start();
    let refused = "no majority would vote for this node";
    wait_for("ten attempts", WAIT_TIMEOUT, || {
        let told = cluster.nodes[2].server().stderr();
        (told.matches(refused).count() >= 10).then_some(())
    });
    for index in 0..2 {
        assert_creates(&cluster, index, &format!("meanwhile-{index}")).await;
    }
    assert_eq!(cluster.leader().await, leader);
    let address = format!("127.0.0.1:{port}");
    let joined = cluster.nodes[0].kes(&["cluster", "join", "-k", "node3", &address]);
    assert!(joined.status.success(), "{joined:?}");
    cluster.until_all_ready().await;
}

/// All nodes change their addresses at once, so none can report its new address to the cluster. They find each other
/// through their configuration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_recovers_after_all_addresses_change() {
    let mut cluster = Cluster::start(3).await;
    assert_creates(&cluster, 0, "before").await;

    for node in &mut cluster.nodes {
        node.stop();
    }
    cluster.relocate_all();
    cluster.start_all();
    cluster.until_all_ready().await;

    for index in 0..3 {
        assert_creates(&cluster, index, &format!("after-{index}")).await;
    }

    let told = cluster.nodes[0].server().stderr();
    let command = format!(
        "`kes cluster join node2 {}`",
        cluster.nodes[1].cluster_address()
    );
    assert!(told.contains(&command), "{told}");

    let words = command
        .trim_matches('`')
        .split(' ')
        .skip(1)
        .collect::<Vec<_>>();
    let joined = cluster.nodes[0].kes(&[&words[..], &["-k"]].concat());
    assert!(joined.status.success(), "{joined:?}");
}

/// The second of two voters was destroyed without being removed. A node with the same ID and an empty disk can take its
/// place, so that it can be removed. This is safe because the first voter has every acknowledged entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_lost_second_voter_can_be_replaced_by_an_empty_node() {
    let mut cluster = Cluster::start(1).await;
    let port = free_port();
    cluster.add("node2", port, "");
    cluster.nodes[1].start();
    let address = format!("127.0.0.1:{port}");
    let joined = cluster.nodes[0].kes(&["cluster", "join", "-k", "node2", &address]);
    assert!(joined.status.success(), "{joined:?}");
    assert_creates(&cluster, 0, "before").await;
    let status = cluster.nodes[0].status().await.expect("a status");
    let members = status["members"].as_array().cloned().unwrap_or_default();
    let id = members
        .iter()
        .find(|member| member["name"] == "node2")
        .and_then(|member| member["id"].as_str())
        .expect("an id");
    cluster.nodes[1].kill();
    let directory = cluster.nodes[1].run.path("data");
    std::fs::remove_dir_all(&directory).expect("remove");
    let stuck = cluster.nodes[0]
        .call("POST", "/v1/cluster/remove/node2")
        .await;
    assert_eq!(stuck.status, 503, "{}", stuck.text());
    assert!(stuck.text().contains("start node2"), "{}", stuck.text());

    std::fs::create_dir(&directory).expect("a directory");
    let run = &cluster.nodes[1].run;
    run.write("data/VERSION", "keswick data 1\n");
    let identity = format!("{{\"format\":1,\"node_id\":\"{id}\"}}\n");
    run.write("data/node.json", identity);
    // Restart the leader: until it is elected again, it remembers what the lost disk had acknowledged.
    cluster.nodes[0].stop();
    cluster.nodes[1].start();
    cluster.nodes[0].start();
    cluster.nodes[0].until_ready().await;
    let removed = cluster.nodes[0].kes(&["cluster", "remove", "-k", "node2"]);
    assert!(removed.status.success(), "{removed:?}");
    cluster.nodes[1].kill();
    assert_creates(&cluster, 0, "after").await;
    let known = cluster.nodes[0]
        .call("GET", "/v1/key/describe/before")
        .await;
    assert_eq!(known.status, 200, "{}", known.text());
}

/// After a node with a new disk has taken over a name, the node on the old disk can't remove it with
/// `kes cluster leave`. The test uses learners, because a learner remembers its last leader and can still send the
/// request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_node_that_was_replaced_does_not_remove_its_successor() {
    let mut cluster = Cluster::start(1).await;
    for index in [1, 2] {
        let port = free_port();
        cluster.add("node2", port, "");
        cluster.nodes[index].start();
        let address = format!("127.0.0.1:{port}");
        let join = ["cluster", "join", "-k", "--learner", "node2", &address];
        let joined = cluster.nodes[0].kes(&join);
        assert!(joined.status.success(), "{joined:?}");
        if index == 1 {
            cluster.nodes[1].kill();
            let removed = cluster.nodes[0].kes(&["cluster", "remove", "-k", "node2"]);
            assert!(removed.status.success(), "{removed:?}");
        }
    }
    cluster.nodes[1].start();
    let left = cluster.nodes[1].kes(&["cluster", "leave", "-k"]);
    assert!(!left.status.success(), "{left:?}");
    let status = cluster.nodes[0].status().await.expect("a status");
    let members = status["members"].as_array().map(Vec::len);
    assert_eq!(members, Some(2), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_cluster_cannot_confirm_that_a_member_was_removed() {
    let mut own = Cluster::start(1).await;
    own.nodes[0].stop();
    let data = own.nodes[0].run.path("data");
    own.add("other", free_port(), "");
    let other = &mut own.nodes[1];
    let members = format!(
        "  members:\n    other: {}\n  root_key:",
        other.cluster_address()
    );
    other.replace_in_config("  root_key:", &members);
    other.start();
    other.until_ready().await;
    let reset = other.kes(&["cluster", "reset", "-k", data.to_str().expect("text")]);
    let error = String::from_utf8_lossy(&reset.stderr);
    assert!(
        error.contains("the data belongs to cluster") && data.exists(),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_fails_if_the_data_directory_is_inaccessible() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let data = node.run.path("loop");
    std::os::unix::fs::symlink(&data, &data).expect("a link");
    let reset = node.kes(&["cluster", "reset", "-k", data.to_str().expect("text")]);
    assert!(!reset.status.success(), "{reset:?}");
}
