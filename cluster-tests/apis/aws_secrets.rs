//! Tests the replacement of all AWS secrets, and the settings that restrict where a signature counts.

use serde_json::{Value, json};

use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::certs::api_key;
use crate::harness::clients::requests::send;
use crate::harness::cluster::Cluster;
use crate::harness::http::ClientSettings;
use crate::harness::inspection::audit_log::{AUDIT, records_of};
use crate::harness::server::api_settings::AWS_KMS_API;
use crate::harness::server::edge::edge_config;
use crate::harness::server::{Server, TestDirectory, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Returns for each of `ports` whether it accepts the secret of `client`.
async fn accepted(client: &AwsClient, ports: &[u16]) -> Vec<bool> {
    let mut accepted = Vec::new();
    for port in ports {
        let body = json!({"KeyId": "predefined-key"});
        let response = client.send(*port, "DescribeKey", &body).await;
        let is_rejected = response.json()["__type"] == "InvalidSignatureException";
        assert!(response.status == 200 || is_rejected, "{}", response.text());
        accepted.push(!is_rejected);
    }
    accepted
}

/// Runs `kes identity aws` with `flags` as the admin. Returns its output, or its error message.
fn change(run: &TestDirectory, port: u16, flags: &[&str]) -> Result<String, String> {
    let args = [&["identity", "aws", "-k"], flags].concat();
    let done = tokio::task::block_in_place(|| run.kes(port, &api_key("admin"), &args));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if done.status.success() {
        Ok(text(&done.stdout))
    } else {
        Err(text(&done.stderr))
    }
}

/// Replaces the secrets through the first of `ports`, and checks that all of them follow each step.
async fn replace_secrets(run: &TestDirectory, ports: &[u16]) -> (AwsClient, AwsClient) {
    let (all, none) = (vec![true; ports.len()], vec![false; ports.len()]);
    let old = AwsClient::named(ports[0], "allowall").await;
    assert_eq!(accepted(&old, ports).await, all);
    let refused =
        change(run, ports[0], &["--replace", "--clients-key=other"]).expect_err("refused");
    assert!(
        refused.contains("its own 'aws_kms.clients_key'"),
        "{refused}"
    );
    let printed = change(
        run,
        ports[0],
        &["--replace", "--clients-key=aws-kms-clients"],
    )
    .expect("replaced");
    assert!(printed.contains("The old secrets work until"), "{printed}");
    let new = AwsClient::named(ports[ports.len() - 1], "allowall").await;
    assert_ne!(new, old);
    let repeated = change(run, ports[0], &["--replace"]).expect_err("refused");
    assert!(repeated.contains("replaced already"), "{repeated}");
    assert_eq!(accepted(&new, ports).await, all);
    assert_eq!(accepted(&old, ports).await, all);

    change(run, ports[0], &["--keep-old", "0s"]).expect("ended");
    let restored = change(run, ports[0], &["--keep-old", "1h"]).expect_err("refused");
    assert!(restored.contains("stay invalid"), "{restored}");
    let admin = ClientSettings::named(ports[0], "admin");
    let path = "/v1/key/delete/aws-kms-clients--aws-secrets-1";
    assert_eq!(send(&admin, "DELETE", path, &Value::Null).await.status, 409);
    assert_eq!(accepted(&new, ports).await, all);
    assert_eq!(accepted(&old, ports).await, none);
    (old, new)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn all_nodes_of_a_cluster_follow_a_replacement() {
    let mut cluster = Cluster::prepare(3);
    cluster.add_cluster_setting("rotate_keys: 24h");
    cluster.append_config_section(AWS_KMS_API);
    cluster.start_all();
    cluster.until_all_ready().await;
    cluster.nodes[0].until_key_exists("aws-kms-clients").await;

    let ports = cluster
        .nodes
        .iter()
        .map(|node| node.port)
        .collect::<Vec<_>>();
    let (old, new) = replace_secrets(&cluster.nodes[0].run, &ports).await;

    for (name, hours) in [
        ("aws-kms-clients", json!(24)),
        ("aws-kms-clients--aws-secrets-1", Value::Null),
    ] {
        let key = cluster.nodes[0]
            .call("GET", &format!("/v1/key/describe/{name}?versions"))
            .await
            .json();
        assert_eq!(
            (&key["name"], &key["rotate_every_hours"]),
            (&json!(name), &hours)
        );
    }

    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    cluster.until_all_ready().await;
    assert_eq!(accepted(&old, &ports[1..2]).await, [false]);
    assert_eq!(accepted(&new, &ports[1..2]).await, [true]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn servers_on_one_directory_and_an_edge_server_follow_a_replacement() {
    let run = TestDirectory::new();
    let config = format!("{}\n{AWS_KMS_API}", recorded_config("http.yml"));
    let first = Server::with_config(&run, "first.yml", &format!("{config}{AUDIT}"));
    let second = Server::with_config(&run, "second.yml", &config);
    let ca = run.path("server.crt").display().to_string();
    let config = edge_config(&[first.port], &ca, &api_key("admin"));
    let edge = Server::with_config(&run, "edge.yml", &format!("{config}{AWS_KMS_API}"));
    let refused = change(&run, edge.port, &["--replace"]).expect_err("refused");
    assert!(refused.contains("central server"), "{refused}");
    replace_secrets(&run, &[first.port, second.port, edge.port]).await;
    let changes = records_of(&run, "/v1/identity/aws-secrets", 5);
    assert_eq!(
        changes[1]["change"],
        "AWS secrets replaced; the old ones work for 86400 s"
    );
    assert_eq!(
        run.read("audit.jsonl")
            .matches(r#""aws_secret":"old""#)
            .count(),
        1
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signature_counts_only_for_listed_hosts_and_with_a_required_certificate() {
    for (setting, without_certificate, with_certificate) in [
        ("hosts: [kes.example.org, 127.0.0.1]", 200, 200),
        ("hosts: kes.example.org", 400, 400),
        ("require_certificate: true", 400, 200),
    ] {
        let config = format!(
            "{}\n{AWS_KMS_API}  {setting}\n",
            recorded_config("http.yml")
        );
        let server = Server::with_config(&TestDirectory::new(), "server.yml", &config);
        let client = AwsClient::named(server.port, "allowall").await;
        let request = client.request("ListKeys", &json!({}));

        for (dial, status) in [
            (ClientSettings::anonymous(server.port), without_certificate),
            (
                ClientSettings::named(server.port, "unknown"),
                with_certificate,
            ),
        ] {
            let response = dial.request(&request).await.expect("a response");
            assert_eq!(response.status, status, "{setting}: {}", response.text());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_admin_restores_a_record_that_is_lost_after_a_migration() {
    const RECORD: &str = "aws-kms-clients--aws-secrets-1";
    let mut cluster = Cluster::prepare(1);
    let node = &mut cluster.nodes[0];
    node.replace_in_config("cluster:\n", &format!("{AWS_KMS_API}cluster:\n"));
    node.start();
    node.until_key_exists("aws-kms-clients").await;

    node.kes_ok("identity aws --replace --keep-old 0s");
    let current = AwsClient::named(node.port, "allowall").await;

    node.set_keystore("keystore:\n  fs:\n    path: {RUN}/keys\n", true);
    node.reload();
    let refusal = node.kes_error("cluster migrate to-keystore");
    let (_, command) = refusal.split_once("with: kes ").expect("a command");
    node.kes_ok(command.trim());
    for step in ["to-keystore", "cut-over"] {
        let is_done = || {
            node.kes(&["cluster", "migrate", step, "-k"])
                .status
                .success()
        };
        wait_for(step, WAIT_TIMEOUT, || is_done().then_some(()));
    }

    node.stop();
    std::fs::remove_file(node.run.path("keys").join(RECORD)).expect("removed");
    node.start();
    node.until_ready().await;

    node.kes_ok(&format!("key restore {RECORD}"));
    assert_eq!(accepted(&current, &[node.port]).await, [true]);
}
