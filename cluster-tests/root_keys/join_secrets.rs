//! Tests nodes that authenticate each other with a join secret instead of the root key.

use serde_json::Value;

use crate::harness::clients::keys::{assert_decrypts, encrypt};
use crate::harness::clients::requests::send_ok;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::server::{TestDirectory, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

const ROOT_KEY: &str = "  root_key:\n";

pub(super) fn new_secret(run: &TestDirectory) -> String {
    let made = output_within(
        &mut run.command(&["cluster", "join-secret", "new"]),
        WAIT_TIMEOUT,
    );
    assert!(made.status.success(), "{made:?}");
    String::from_utf8(made.stdout).expect("text")
}

/// Switches a running cluster to the join secret `secret`.
pub(super) async fn use_join_secret(cluster: &mut Cluster, secret: &str) {
    let with_secret = format!("  join_secret: {{ file: '{{RUN}}/join.secret' }}\n{ROOT_KEY}");
    for node in &mut cluster.nodes {
        node.replace_in_config(ROOT_KEY, &with_secret);
    }
    let steps = [
        format!("root-key\n{secret}"),
        format!("{secret}root-key\n"),
        secret.to_owned(),
    ];
    for (step, secrets) in steps.iter().enumerate() {
        reload_with(cluster, secrets, step).await;
    }
}

/// Reloads the nodes one by one with the join secrets `secrets`, while the cluster serves.
async fn reload_with(cluster: &mut Cluster, secrets: &str, step: usize) {
    let dials = cluster.dials();
    for (at, node) in cluster.nodes.iter_mut().enumerate() {
        node.run.write("join.secret", secrets);
        node.reload();
        // A create succeeds only if the node can still reach the other nodes.
        let path = format!("/v1/key/create/k{step}-{at}");
        send_ok(&dials[at], "PUT", &path, &Value::Null).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn nodes_change_from_the_root_key_to_a_join_secret_and_to_another_one() {
    let mut cluster = Cluster::start(3).await;
    let dials = cluster.dials();
    send_ok(&dials[0], "PUT", "/v1/key/create/k", &Value::Null).await;
    let ciphertext = encrypt(&dials[0], "k").await;
    let (first, second) = (
        new_secret(&cluster.nodes[0].run),
        new_secret(&cluster.nodes[0].run),
    );
    use_join_secret(&mut cluster, &first).await;
    let steps = [
        format!("{first}{second}"),
        format!("{second}{first}"),
        second.clone(),
    ];
    for (step, secrets) in (3..).zip(&steps) {
        reload_with(&mut cluster, secrets, step).await;
    }
    Node::kill_together(&mut cluster.nodes);
    cluster.start_all();
    cluster.until_all_ready().await;
    for dial in &dials {
        assert_decrypts(dial, "k", &ciphertext).await;
    }

    // Neither the root key nor the former secret authenticates a node any more.
    for former in ["root-key\n", &first] {
        let mut outsider = cluster.nodes.pop().expect("a node");
        outsider.kill();
        outsider.run.write("join.secret", former);
        outsider.start();
        let reason = "a different root key or join secret";
        outsider.server().until_logged(&[reason]);
        let answer = outsider.dial().get("/v1/ready").await.expect("an answer");
        assert_eq!(answer.status, 503, "{}", answer.text());
        cluster.nodes.push(outsider);
    }
    let node = &mut cluster.nodes[2];
    node.run.write("join.secret", &second);
    node.reload();
    cluster.until_all_ready().await;
    assert_decrypts(&dials[2], "k", &ciphertext).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_lost_join_secret_is_reported_before_the_next_restart() {
    let mut cluster = Cluster::start(1).await;
    let secret = new_secret(&cluster.nodes[0].run);
    use_join_secret(&mut cluster, &secret).await;
    let node = &mut cluster.nodes[0];
    std::fs::remove_file(node.run.path("join.secret")).expect("removed");
    node.server()
        .until_logged(&["still has the join secret in memory"]);
    let shows_problem = |node: &Node| {
        String::from_utf8_lossy(&node.kes(&["cluster", "status", "-k"]).stdout)
            .contains("join.secret")
    };
    wait_for("the status", WAIT_TIMEOUT, || {
        shows_problem(node).then_some(())
    });
    node.run.write("join.secret", secret);
    wait_for("the status", WAIT_TIMEOUT, || {
        (!shows_problem(node)).then_some(())
    });
}
