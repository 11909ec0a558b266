//! Tests clusters of real processes: how they start, grow and shrink, and what they guarantee when nodes die.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::clients::keys::hmac;
use crate::harness::cluster::root_keys::load_root_keys;
use crate::harness::cluster::setups::cluster_with_sealed_member;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::Request;
use crate::harness::random::rng::Rng;
use crate::harness::server::free_port;
use crate::harness::server::single_node::generate_root_key;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};
use crate::harness::workload::Load;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_form_one_keystore_in_any_start_order() {
    let mut cluster = Cluster::prepare(3);
    for index in [2, 0] {
        cluster.nodes[index].start();
    }

    // With two of three initial members, the cluster doesn't form and must not report keys as missing.
    for index in [2, 0] {
        let node = &cluster.nodes[index];
        let answer = node.call("PUT", "/v1/key/create/early").await;
        assert_eq!(answer.status, 503, "{}", answer.text());
        let answer = node.call("GET", "/v1/key/describe/absent").await;
        assert_eq!(answer.status, 503, "{}", answer.text());
    }

    cluster.nodes[1].start();
    for node in &cluster.nodes {
        node.until_ready().await;
    }

    for (index, node) in cluster.nodes.iter().enumerate() {
        let create = node
            .call("PUT", &format!("/v1/key/create/from-{index}"))
            .await;
        assert_eq!(create.status, 200, "{}", create.text());

        // Every node has the key immediately, because a node catches up with the leader before it reports a key as
        // missing.
        let mut sums = Vec::new();
        for other in &cluster.nodes {
            sums.push(hmac(other, &format!("from-{index}")).await);
        }
        assert!(
            sums.iter().all(|sum| sum.0 == 200 && *sum == sums[0]),
            "{sums:?}"
        );

        let again = node
            .call("PUT", &format!("/v1/key/create/from-{index}"))
            .await;
        assert_eq!(
            (again.status, again.json()["message"].as_str()),
            (400, Some("key already exists"))
        );
        let absent = node.call("GET", "/v1/key/describe/absent").await;
        assert_eq!(absent.status, 404, "{}", absent.text());
    }

    let ids: Vec<Value> = {
        let mut ids = Vec::new();
        for node in &cluster.nodes {
            let status = node.status().await.expect("a status");
            assert_eq!(status["health"], "healthy", "{status}");
            assert_eq!(
                status["members"].as_array().map(Vec::len),
                Some(3),
                "{status}"
            );
            ids.push(status["cluster_id"].clone());
        }
        ids
    };
    assert!(
        ids.iter().all(|id| *id == ids[0] && *id != json!("")),
        "{ids:?}"
    );
}

/// A deleted key disappears from every node, including those that had cached it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delete_reaches_the_caches_of_all_nodes() {
    let cluster = Cluster::start(3).await;
    let create = cluster.nodes[0].call("PUT", "/v1/key/create/k").await;
    assert_eq!(create.status, 200);
    let mut before = Vec::new();
    for node in &cluster.nodes {
        before.push(hmac(node, "k").await);
    }

    assert_eq!(
        cluster.nodes[1]
            .call("DELETE", "/v1/key/delete/k")
            .await
            .status,
        200
    );
    for node in &cluster.nodes {
        let wait = Wait::up_to(WAIT_TIMEOUT);
        while hmac(node, "k").await.0 != 404 {
            wait.assert_time_left(format!("{} still serves the key", node.name));
        }
    }

    // Creating the name again gives a new key on every node.
    assert_eq!(
        cluster.nodes[2]
            .call("PUT", "/v1/key/create/k")
            .await
            .status,
        200
    );
    let mut after = Vec::new();
    for node in &cluster.nodes {
        after.push(hmac(node, "k").await);
    }
    assert!(
        after.iter().all(|sum| sum.0 == 200 && *sum == after[0]),
        "{after:?}"
    );
    assert_ne!(before[0], after[0]);
}

/// A deletion of a missing key first goes to a dead leader and is then retried. The node must return the result of the
/// retry, and not report success just because the first attempt might have taken effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_delete_of_a_missing_key_reports_not_found() {
    let mut cluster = Cluster::start(3).await;
    let create = cluster.nodes[0].call("PUT", "/v1/key/create/k").await;
    assert_eq!(create.status, 200);
    let leader = cluster.leader().await;
    let node = (leader + 1) % 3;
    cluster.nodes[leader].kill();
    let delete = cluster.nodes[node]
        .call("DELETE", "/v1/key/delete/absent")
        .await;
    assert_eq!(delete.status, 404, "{}", delete.text());
    let delete = cluster.nodes[node].call("DELETE", "/v1/key/delete/k").await;
    assert_eq!(delete.status, 200, "{}", delete.text());
}

/// Fault that is injected in one round.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Stop,
    Pause,
    KillAll,
}

/// Kills, stops and pauses nodes under load, both leaders and followers. The remaining nodes must keep serving, and the
/// responses must be consistent.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn nothing_acknowledged_is_lost_whichever_node_dies() {
    let mut cluster = Cluster::start(3).await;
    let dials = cluster.dials();
    let load = Load::start(&dials, "c", 6, &mut Rng::new(1));

    let faults = [
        Fault::Kill,
        Fault::Pause,
        Fault::Stop,
        Fault::KillAll,
        Fault::Kill,
        Fault::Pause,
        Fault::KillAll,
        Fault::Kill,
    ];

    for (round, fault) in faults.into_iter().enumerate() {
        load.until_created(20, WAIT_TIMEOUT).await;
        let leader = cluster.leader().await;
        let victim = if round % 3 == 2 {
            (leader + 1) % 3
        } else {
            leader
        };

        match fault {
            Fault::Kill => cluster.nodes[victim].kill(),
            Fault::Stop => cluster.nodes[victim].stop(),
            Fault::Pause => cluster.nodes[victim].server().signal(Signal::STOP),
            Fault::KillAll => Node::kill_together(&mut cluster.nodes),
        }
        if !matches!(fault, Fault::KillAll) {
            // The other two nodes keep serving.
            load.until_created(20, WAIT_TIMEOUT).await;
        }

        cluster.resume_all();
        cluster.start_all();
        cluster.until_all_ready().await;
    }

    let outcome = load.stop().await;
    outcome.check(&dials, WAIT_TIMEOUT).await;
    let figures = outcome.history.operation_counts();
    eprintln!("{figures:?} in {} rounds", faults.len());
}

/// Without a quorum, a node serves the keys that it knows. Other requests get 503, never a false 404.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_minority_serves_known_keys_and_never_reports_a_key_as_missing() {
    let mut cluster = Cluster::start(3).await;
    for name in ["used", "unused", "doomed"] {
        let create = cluster.nodes[0]
            .call("PUT", &format!("/v1/key/create/{name}"))
            .await;
        assert_eq!(create.status, 200);
    }
    let before = hmac(&cluster.nodes[0], "used").await;

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let node = &cluster.nodes[0];

    assert_eq!(hmac(node, "used").await, before);
    assert_eq!(
        hmac(node, "unused").await.0,
        200,
        "it is here, and write-once"
    );

    for (method, path) in [
        ("PUT", "/v1/key/create/new"),
        // This deletion may take effect later, so the test doesn't use the key again.
        ("DELETE", "/v1/key/delete/doomed"),
        ("GET", "/v1/key/describe/absent"),
        ("GET", "/v1/key/list/*"),
    ] {
        let answer = node.call(method, path).await;
        assert_eq!(answer.status, 503, "{method} {path}: {}", answer.text());
    }

    // Requests first wait for an election. Once the node knows that there is no majority, they fail immediately.
    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        let answer = node.call("PUT", "/v1/key/create/new").await;
        assert_eq!(answer.status, 503, "{}", answer.text());
        if answer.text().contains("no quorum: 1 of 3 members answers") {
            break;
        }

        wait.assert_time_left(answer.text());
    }

    for (method, path, status) in [
        ("PUT", "/v1/key/create/new", 503),
        ("GET", "/v1/key/describe/absent", 503),
        ("GET", "/v1/ready", 503),
        ("GET", "/v1/status", 200),
    ] {
        let asked = Instant::now();
        let answer = node.call(method, path).await;
        assert_eq!(answer.status, status, "{method} {path}: {}", answer.text());
        let took = asked.elapsed();
        assert!(took < Duration::from_secs(3), "{method} {path}: {took:?}");
    }

    cluster.nodes[1].start();
    for index in [0, 1] {
        cluster.nodes[index].until_ready().await;
    }
    let absent = cluster.nodes[0]
        .call("GET", "/v1/key/describe/absent")
        .await;
    assert_eq!(absent.status, 404);
    assert_eq!(hmac(&cluster.nodes[1], "used").await, before);
}

/// A node that lost its disk has a new ID. It doesn't form a new cluster, and can only join as a new member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_is_replaced() {
    let mut cluster = Cluster::start(3).await;
    assert_eq!(
        cluster.nodes[0]
            .call("PUT", "/v1/key/create/k")
            .await
            .status,
        200
    );
    let before = hmac(&cluster.nodes[0], "k").await;

    let lost = (cluster.leader().await + 1) % 3;
    let asked = (lost + 1) % 3;
    cluster.nodes[lost].kill();
    std::fs::remove_dir_all(cluster.nodes[lost].run.path("data")).expect("remove");
    cluster.nodes[lost].start();

    let name = cluster.nodes[lost].name.clone();
    let join = format!(
        "kes cluster join {name} 127.0.0.1:{}",
        cluster.nodes[lost].cluster_port
    );
    wait_for("advice", WAIT_TIMEOUT, || {
        cluster.nodes[lost]
            .server()
            .stderr()
            .contains(&join)
            .then_some(())
    });
    let refused = cluster.nodes[lost].call("GET", "/v1/key/describe/k").await;
    assert_eq!(refused.status, 503, "{}", refused.text());

    let address = format!("127.0.0.1:{}", cluster.nodes[lost].cluster_port);
    let admin = &cluster.nodes[asked];
    let taken = admin.kes(&["cluster", "join", "-k", &name, &address]);
    assert!(
        !taken.status.success(),
        "the name is taken by the dead member: {taken:?}"
    );

    for args in [
        vec!["cluster", "remove", "-k", &name],
        vec!["cluster", "join", "-k", &name, &address],
    ] {
        let output = admin.kes(&args);
        assert!(output.status.success(), "{args:?}: {output:?}");
    }

    cluster.nodes[lost].until_ready().await;
    assert_eq!(hmac(&cluster.nodes[lost], "k").await, before);
    let status = cluster.nodes[asked].status().await.expect("a status");
    assert_eq!(status["health"], "healthy", "{status}");
    let voters = status["members"].as_array().map(|members| {
        members
            .iter()
            .filter(|member| member["voter"] == true)
            .count()
    });
    assert_eq!(voters, Some(3), "{status}");

    // The new member is a voter, so the cluster survives the loss of another node.
    cluster.nodes[asked].kill();

    let wait = Wait::up_to(WAIT_TIMEOUT);
    while cluster.nodes[lost]
        .call("PUT", "/v1/key/create/after")
        .await
        .status
        != 200
    {
        wait.assert_time_left("the new member is no voter");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_cluster_grows_to_five_and_shrinks_again() {
    let mut cluster = Cluster::start(3).await;
    for number in 0..50 {
        let create = cluster.nodes[0]
            .call("PUT", &format!("/v1/key/create/k{number}"))
            .await;
        assert_eq!(create.status, 200);
    }

    for name in ["node4", "node5"] {
        let port = free_port();
        cluster.add(name, port, "");
        let new = cluster.nodes.last_mut().expect("a node");
        new.start();
        let address = format!("127.0.0.1:{port}");
        let output = cluster.nodes[1].kes(&["cluster", "join", "-k", name, &address]);
        assert!(output.status.success(), "{output:?}");

        let new = cluster.nodes.last().expect("a node");
        new.until_ready().await;
        assert_eq!(hmac(new, "k7").await, hmac(&cluster.nodes[0], "k7").await);
    }

    let status = cluster.nodes[4].status().await.expect("a status");
    assert_eq!(
        status["members"].as_array().map(Vec::len),
        Some(5),
        "{status}"
    );

    // Remove two nodes, including the leader.
    let leader = cluster.leader().await;
    for index in [leader, (leader + 1) % 5] {
        let name = cluster.nodes[index].name.clone();
        let asked = (leader + 2) % 5;
        let output = cluster.nodes[asked].kes(&["cluster", "remove", "-k", &name]);
        assert!(output.status.success(), "{output:?}");
        cluster.nodes[index].kill();
    }
    let asked = (leader + 2) % 5;

    let wait = Wait::up_to(WAIT_TIMEOUT);
    while cluster.nodes[asked]
        .call("PUT", "/v1/key/create/after")
        .await
        .status
        != 200
    {
        wait.assert_time_left("the three that stay do not go on");
    }

    let status = cluster.nodes[asked].status().await.expect("a status");
    assert_eq!(
        status["members"].as_array().map(Vec::len),
        Some(3),
        "{status}"
    );
}

/// A host without the root key can't join.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_node_with_another_root_key_cannot_join() {
    let mut cluster = Cluster::start(3).await;
    let port = free_port();
    cluster.add("intruder", port, "");
    let intruder = cluster.nodes.last_mut().expect("a node");
    std::fs::remove_file(intruder.run.path("root.key")).expect("remove");
    generate_root_key(&intruder.run, "root.key");
    intruder.start();

    let address = format!("127.0.0.1:{port}");
    let output = cluster.nodes[0].kes(&["cluster", "join", "-k", "intruder", &address]);
    assert!(!output.status.success(), "{output:?}");

    let status = cluster.nodes[0].status().await.expect("a status");
    assert_eq!(
        status["members"].as_array().map(Vec::len),
        Some(3),
        "{status}"
    );
    assert_eq!(
        cluster.nodes[0]
            .call("PUT", "/v1/key/create/k")
            .await
            .status,
        200
    );
}

/// A member that lacks the root key has all entries, but can't decrypt them. The cluster status and the member's
/// metrics show it as sealed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_member_without_the_root_key_is_shown_as_sealed() {
    let cluster = cluster_with_sealed_member(|_| {}).await;

    let wait = Wait::up_to(WAIT_TIMEOUT);
    let status = loop {
        let status = cluster.nodes[0].status().await.expect("a status");
        let members = status["members"].as_array().expect("members");
        if members.iter().any(|member| member["phase"] == "sealed") {
            break status;
        }

        wait.retry(status).await;
    };

    assert_eq!(status["health"], "degraded", "{status}");
    let shown = cluster.nodes[0].kes(&["cluster", "status", "-k"]);
    let shown = String::from_utf8_lossy(&shown.stdout).into_owned();
    let health = |name: &str| {
        shown
            .lines()
            .map(str::trim_start)
            .find(|line| line.starts_with(name))
            .and_then(|line| line.split_whitespace().last().map(str::to_owned))
    };
    assert_eq!(health("late ").as_deref(), Some("sealed"), "{shown}");
    assert_eq!(health("node1 ").as_deref(), Some("ok"), "{shown}");
    let request = Request::new("GET", "/v1/metrics").header("accept", "text/plain;version=0.0.4");
    let metrics = cluster.nodes[1]
        .dial()
        .request(&request)
        .await
        .expect("metrics")
        .text();
    assert!(
        metrics.contains("\nkes_phase{phase=\"sealed\"} 1\n"),
        "{metrics}"
    );
}

/// Rotates the root key as documented. No request fails, and no node needs the old key afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn the_root_key_of_three_nodes_is_rotated() {
    let mut cluster = Cluster::start(3).await;
    for number in 0..100 {
        let create = cluster.nodes[0]
            .call("PUT", &format!("/v1/key/create/k{number}"))
            .await;
        assert_eq!(create.status, 200);
    }
    let before = hmac(&cluster.nodes[0], "k42").await;

    let old = cluster.nodes[0].run.read("root.key");
    generate_root_key(&cluster.nodes[0].run, "new.key");
    let new = cluster.nodes[0].run.read("new.key");
    let rotate = ["cluster", "root-key", "rotate", "-k"];

    // The rotation is rejected while a node lacks the new root key, because that node could not decrypt the records.
    for index in [0, 1] {
        load_root_keys(&mut cluster.nodes[index], &format!("{old}{new}"));
    }
    load_root_keys(&mut cluster.nodes[0], &format!("{new}{old}"));
    let refused = cluster.nodes[0].kes(&rotate);
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        !refused.status.success() && text.contains("node3"),
        "{text}"
    );

    load_root_keys(&mut cluster.nodes[2], &format!("{old}{new}"));
    for index in [1, 2] {
        load_root_keys(&mut cluster.nodes[index], &format!("{new}{old}"));
    }
    for node in &cluster.nodes {
        node.until_ready().await;
    }

    let rotated = cluster.nodes[0].kes(&rotate);
    assert!(rotated.status.success(), "{rotated:?}");

    for node in &mut cluster.nodes {
        load_root_keys(node, &new);
    }
    for node in &mut cluster.nodes {
        node.kill();
        node.start();
        node.until_ready().await;
    }

    // The nodes take turns removing records that are encrypted with the old root key from their disks.
    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        let status = cluster.nodes[0].status().await;
        let is_clean = |status: &Value| status["root_key"]["old_records"].is_null();
        if status.as_ref().is_some_and(is_clean) {
            break;
        }

        wait.retry(format!("{status:?}")).await;
    }

    for node in &cluster.nodes {
        assert_eq!(hmac(node, "k42").await, before);
        assert_eq!(node.call("PUT", "/v1/key/generate/k7").await.status, 200);
    }
}

/// Nodes log a change of leader, and members that stop responding.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_changes_and_unresponsive_members_are_logged() {
    let mut cluster = Cluster::start(3).await;
    let former = cluster.leader().await;
    let name = cluster.nodes[former].name.clone();
    let others: Vec<usize> = (0..3).filter(|index| *index != former).collect();

    // A forwarded change proves that the follower has a connection to the leader, whose end it will notice.
    for index in &others {
        let path = format!("/v1/key/create/from-{index}");
        let created = cluster.nodes[*index].call("PUT", &path).await;
        assert_eq!(created.status, 200, "{}", created.text());
    }

    cluster.nodes[former].kill();
    let election = "starting an election: the leader refuses connections";
    until_any_node_logs(&mut cluster, &others, election).await;
    until_any_node_logs(
        &mut cluster,
        &others,
        &format!("leader changed from {name} to "),
    )
    .await;

    let silent = format!("member {name} has not responded to this leader for ");
    until_any_node_logs(&mut cluster, &others, &silent).await;
    let address = cluster.nodes[former].cluster_address();
    let reason = format!("can be opened: failed to connect to {address}: Connection refused");
    until_any_node_logs(&mut cluster, &others, &reason).await;

    cluster.nodes[former].start();
    let back = format!("member {name} is responding again after ");
    until_any_node_logs(&mut cluster, &others, &back).await;
}

/// Waits until any of `nodes` has logged `text`. On a busy machine, the leader may change again.
async fn until_any_node_logs(cluster: &mut Cluster, nodes: &[usize], text: &str) {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        let mut logs = nodes
            .iter()
            .map(|index| cluster.nodes[*index].server().stderr());
        if logs.any(|log| log.contains(text)) {
            return;
        }

        wait.retry(format!("nobody has logged: {text}")).await;
    }
}

/// If an initial member has a different root key, the error log names that cause instead of only reporting a missing
/// node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_initial_member_with_another_root_key_is_logged() {
    let mut cluster = Cluster::prepare(2);
    std::fs::remove_file(cluster.nodes[1].run.path("root.key")).expect("remove");
    generate_root_key(&cluster.nodes[1].run, "root.key");
    cluster.start_all();
    let reason = "the other node has a different root key or join secret; `cluster.root_key` and";
    for node in &mut cluster.nodes {
        node.server().until_logged(&["waiting for node", reason]);
    }
}
