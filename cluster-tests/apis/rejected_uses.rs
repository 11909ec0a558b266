//! Tests that each rejected use of a key leaves a trace in the log and in `kes diagnose`.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::certs::{api_key, encode_base64};
use crate::harness::clients::transit::Client;
use crate::harness::cluster::Cluster;
use crate::harness::command::diagnose::{printed, until_finding};
use crate::harness::http::ClientSettings;
use crate::harness::server::Server;
use crate::harness::server::api_settings::KV_API;

/// Starts a node with all APIs, the encryption key `k` and the signing key `signer`. Also returns a client for the KES
/// and Vault APIs.
async fn start() -> (Cluster, Client) {
    let mut cluster = Cluster::prepare(1);
    cluster.append_config_section(&format!("aws_kms:\n  enabled: true\n{KV_API}"));
    cluster.start_all();
    cluster.until_all_ready().await;

    let node = &cluster.nodes[0];
    node.until_key_exists("aws-kms-clients").await;
    node.kes_ok("key create k");
    node.kes_ok("key create --type ed25519 signer");
    let client = Client {
        dial: ClientSettings::named(node.port, "admin"),
        token: api_key("admin"),
    };
    (cluster, client)
}

#[track_caller]
fn assert_reported(server: &Server, text: &str) {
    server.until_logged(&[text]);
    until_finding(server, "invalid_request", text);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_api_reports_why_it_has_rejected_a_use() {
    let (mut cluster, client) = start().await;
    let server = cluster.nodes[0].server();
    let body = json!({"plaintext": "aGk=", "input": "aGk=", "key_version": 7, "data": {}});
    for (path, text) in [
        ("key/generate/alias/shop", "'alias/shop'"),
        ("key/generate/minio.prod", "'minio.prod'"),
        ("key/encrypt/signer", "key 'signer' has the type"),
        ("transit/hmac/k/md5", "unsupported algorithm md5"),
        ("transit/encrypt/k", "key_version must be the latest"),
        ("secret/data/a~b", "'secret/a~b' is rejected: invalid path"),
    ] {
        assert_eq!(client.send("PUT", path, &body).await.status, 400, "{path}");
        assert_reported(server, text);
    }

    let aws = AwsClient::named(server.port, "admin").await;
    for (operation, body, text) in [
        ("GenerateMac", json!({}), "GenerateMac' is not supported"),
        (
            "Encrypt",
            json!({"KeyId": 1}),
            "Encrypt' has an invalid body",
        ),
        ("Encrypt", json!({"KeyId": "k"}), "Plaintext must have"),
        (
            "Decrypt",
            json!({"CiphertextBlob": "aGk="}),
            "key '' is rejected",
        ),
    ] {
        assert_eq!(aws.send(server.port, operation, &body).await.status, 400);
        assert_reported(server, text);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_trace_is_bounded_and_has_no_secret_or_control_character() {
    let (mut cluster, client) = start().await;
    let server = cluster.nodes[0].server();
    let reject = async |name: &str| {
        let path = format!("key/generate/{name}");
        assert_eq!(client.send("PUT", &path, &json!({})).await.status, 400);
    };

    let secret = encode_base64(&[0x41; 32]);
    for name in [&format!("static:{secret}"), &api_key("unknown"), "a%1B%0Ab"] {
        reject(name).await;
    }
    for number in 0..100 {
        reject(&format!("{number}-{}", "x".repeat(20_000))).await;
    }
    // A client finds out with this request whether a key exists, so its failure doesn't count.
    client.send("GET", "key/describe/a~b", &Value::Null).await;

    let finding = until_finding(server, "invalid_request", "103 times");
    assert_eq!(finding["severity"], "warning");
    assert!(finding.to_string().len() < 3000, "{finding}");
    server.until_logged(&["has reached its limit of 20 log lines"]);
    assert_eq!(server.stderr().matches("a request for the key").count(), 20);

    let output = [
        server.stderr(),
        printed(server, "diagnose"),
        finding.to_string(),
    ]
    .concat();
    for text in [&secret, &api_key("unknown"), "a\x1b"] {
        assert!(!output.contains(text), "{text:?}: {output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_a_wrong_clock_is_not_said_to_lack_a_right() {
    let (mut cluster, client) = start().await;
    let server = cluster.nodes[0].server();
    let aws = AwsClient::named(server.port, "admin").await;
    let time = SystemTime::now() - Duration::from_secs(20 * 60);
    let request = aws.request_at(time, "ListKeys", &json!({}));
    let response = client.dial.request(&request).await.expect("a response");
    assert_eq!(response.json()["__type"], "InvalidSignatureException");

    let finding = until_finding(server, "denied", "set the clock");
    assert!(!finding.to_string().contains("grant"), "{finding}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_re_encryption_names_its_failed_destinations_until_they_are_back() {
    let (mut cluster, _) = start().await;
    let server = cluster.nodes[0].server();
    let aws = AwsClient::named(server.port, "admin").await;
    let encrypt = json!({"KeyId": "k", "Plaintext": "aGk="});
    let encrypted = aws.send(server.port, "Encrypt", &encrypt).await.json();

    for name in ["one", "two"] {
        printed(server, &format!("key create {name}"));
        printed(server, &format!("key rm --yes {name}"));
        let body = json!({"CiphertextBlob": encrypted["CiphertextBlob"], "DestinationKeyId": name});
        assert_eq!(aws.send(server.port, "ReEncrypt", &body).await.status, 400);
        until_finding(server, "removed_key", &format!("kes key restore {name}"));
    }

    printed(server, "key restore two");
    until_finding(server, "removed_key", "kes key restore one");
    printed(server, "key restore one");
    let finding = until_finding(server, "removed_key", "exists again");
    assert_eq!(finding["severity"], "note");
}
