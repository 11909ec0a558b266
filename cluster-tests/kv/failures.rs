//! Tests that no failure on the way to a secret reads as its absence.

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{REQUESTS, start};
use crate::harness::clients::certs::api_key;
use crate::harness::clients::kv::KvClient;
use crate::harness::clients::transit::Client;
use crate::harness::cluster::Node;
use crate::harness::cluster::setups::{DECRYPT_WITHOUT_QUORUM, cluster_with_sealed_member};
use crate::harness::server::api_settings::KV_API;

const OTHER_REQUESTS: [&str; 13] = [
    "POST auth/kubernetes/login",
    "POST auth/not%20found/login",
    "POST auth/approle/login",
    "POST auth/cert/login",
    "POST auth/token/create",
    "POST auth/token/renew-self",
    "POST auth/token/revoke-self",
    "GET auth/token/lookup-self",
    "GET sys/health",
    "GET sys/mounts",
    "GET sys/mounts/other",
    "GET sys/internal/ui/mounts/secret",
    "GET secret/config",
];

/// Sends all requests with a valid and an invalid token, and checks the words of the responses.
async fn assert_nothing_reads_as_absent(node: &Node) {
    let words = "not found, does not exist";
    let body = json!({"ttl": words, "role": words, "policies": {words: 1}, "data": words, "versions": words});
    let lines = [
        &REQUESTS.map(|line| line.replace(' ', " secret/"))[..],
        &OTHER_REQUESTS.map(str::to_owned),
    ]
    .concat();

    for token in [api_key("admin"), words.to_owned()] {
        let client = Client {
            token,
            ..Client::admin(node.port)
        };
        let check = async |line: &String| {
            let (method, path) = line.split_once(' ').expect("a request");
            let text = client.send(method, path, &body).await.text();
            assert!(
                !words.split(", ").any(|word| text.contains(word)),
                "{line}: {text}"
            );
        };
        join_all(lines.iter().map(check)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn no_response_of_a_failing_node_reads_as_absence() {
    let mut cluster = start(3, |_| {}).await;
    let [first, second, third] = &mut cluster.nodes[..] else {
        panic!("three nodes")
    };
    assert_nothing_reads_as_absent(first).await;

    second.replace_in_config(KV_API, "aws_kms:\n  enabled: true\n");
    second.reload();
    assert_nothing_reads_as_absent(second).await;

    first.kes_ok("cluster remove node3");
    third.until_phase("removed");
    assert_nothing_reads_as_absent(third).await;

    second.kill();
    first.until_phase("no quorum");
    assert_nothing_reads_as_absent(first).await;

    for phase in ["starting", "decrypt only"] {
        first.kill();
        if phase == "decrypt only" {
            first.replace_in_config(
                "\ncluster:\n",
                &format!("\ncluster:\n  {DECRYPT_WITHOUT_QUORUM}\n"),
            );
        }
        first.start();
        first.until_phase(phase);
        assert_nothing_reads_as_absent(first).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn no_response_of_a_sealed_node_reads_as_absence() {
    let cluster = cluster_with_sealed_member(|node| {
        node.replace_in_config("\ncluster:\n", &format!("\n{KV_API}cluster:\n"));
    })
    .await;
    assert_nothing_reads_as_absent(cluster.nodes.last().expect("a node")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mount_with_a_slash_is_redirected_without_a_change_of_the_method() {
    let cluster = start(1, |_| {}).await;
    let client = Client::admin(cluster.nodes[0].port);
    for (path, status, location) in [
        ("/secret/data/a", 307, "/v1/secret/data/a"),
        (
            "secret//metadata/?list=true",
            307,
            "/v1/secret/metadata/?list=true",
        ),
        ("/transit/encrypt/k", 307, "/v1/transit/encrypt/k"),
        ("secret/data/b/..//a%2Db", 307, "/v1/secret/data/a%2Db"),
        ("./transit/encrypt/k", 307, "/v1/transit/encrypt/k"),
        ("/key/create/k", 301, "/v1/key/create/k"),
    ] {
        let response = client.send("POST", path, &Value::Null).await;
        assert_eq!(
            (response.status, response.header("location")),
            (status, Some(location))
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_only_secrets_is_not_reported_as_new() {
    let mut cluster = start(1, |_| {}).await;
    let node = &mut cluster.nodes[0];
    node.server().until_logged(&["the keystore is new"]);
    KvClient::admin(node).put("a", &["x"]).await;

    node.reload();
    assert_eq!(
        node.server()
            .stderr()
            .matches("the keystore is new")
            .count(),
        1
    );
}
