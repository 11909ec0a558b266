//! Tests `cluster.without_quorum: decrypt` and essential keys.

use serde_json::{Value, json};

use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::keys::{assert_decrypts, decrypt, encrypt};
use crate::harness::clients::requests::{post, send, send_ok};
use crate::harness::cluster::setups::DECRYPT_WITHOUT_QUORUM;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::command::diagnose::until_finding;
use crate::harness::http::ClientSettings;
use crate::harness::inspection::audit_log::{AUDIT, records_of};
use crate::harness::server::api_settings::OTHER_APIS;
use crate::harness::server::edge::edge_config;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Starts three nodes with the essential key `essential`, and waits until all have it.
async fn start(settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(3);
    for setting in settings {
        cluster.add_cluster_setting(setting);
    }
    cluster.append_config_section(&format!("{AUDIT}{OTHER_APIS}"));
    cluster.start_all();
    cluster.until_all_ready().await;
    for name in ["aws-kms-clients", "predefined-key"] {
        cluster.nodes[0].until_key_exists(name).await;
    }
    for line in [
        "cluster upgrade",
        "key create essential",
        "cluster essential-key add essential",
    ] {
        cluster.nodes[0].kes_ok(line);
    }
    cluster
}

async fn status_of(dial: &ClientSettings, operation: &str, key: &str) -> u16 {
    let body = match operation {
        "create" | "rotate" => Value::Null,
        _ => json!({"plaintext": "aGk=", "message": "aGk="}),
    };
    send(dial, "PUT", &format!("/v1/key/{operation}/{key}"), &body)
        .await
        .status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_returns_alone_decrypts_and_is_sure_of_nothing_else() {
    let mut cluster = start(&[DECRYPT_WITHOUT_QUORUM]).await;
    let node = &cluster.nodes[0];
    let (admin, client) = (node.dial(), ClientSettings::named(node.port, "unknown"));
    let rules = json!({"allow": ["/v1/key/*", "/v1/status"], "deny": ["/v1/key/decrypt/denied"]});
    post(&admin, "/v1/policy/write/app", &rules).await;
    post(
        &admin,
        "/v1/policy/assign/app",
        &json!({"identity": identity("unknown")}),
    )
    .await;

    node.kes_ok("key create ordinary disabled denied");
    let mut ciphertexts = Vec::new();
    for name in ["ordinary", "disabled", "denied"] {
        ciphertexts.push((name, encrypt(&client, name).await));
    }

    let aws = AwsClient::named(node.port, "unknown").await;
    let plain = json!({"KeyId": "alias/ordinary", "Plaintext": "aGk="});
    let blob = aws.send(node.port, "Encrypt", &plain).await.json()["CiphertextBlob"].clone();
    let transit = send_ok(
        &client,
        "POST",
        "/v1/transit/encrypt/ordinary",
        &json!({"plaintext": "aGk="}),
    )
    .await;

    node.kes_ok("key disable disabled");
    Node::kill_together(&mut cluster.nodes);
    let node = &mut cluster.nodes[0];
    node.start();
    node.until_phase("decrypt only");

    for dial in [&client, &admin] {
        assert_decrypts(dial, "ordinary", &ciphertexts[0].1).await;
        send_ok(dial, "GET", "/v1/key/describe/ordinary", &Value::Null).await;
        let disabled = send(dial, "GET", "/v1/key/describe/disabled", &Value::Null).await;
        assert_eq!(disabled.status, 503);

        // A disabled key, a wrong ciphertext and an unknown key may all be outdated knowledge.
        for (name, ciphertext) in [("disabled", 1), ("ordinary", 1), ("unknown", 0)] {
            let response = decrypt(dial, name, &ciphertexts[ciphertext].1).await;
            assert_eq!(response.status, 503, "{name}: {}", response.text());
            assert!(
                response.text().contains("only decrypts"),
                "{}",
                response.text()
            );
        }

        for (operation, ordinary, essential) in [
            ("generate", 503, 200),
            ("hmac", 503, 200),
            ("encrypt", 503, 200),
            ("rotate", 503, 503),
        ] {
            assert_eq!(
                status_of(dial, operation, "ordinary").await,
                ordinary,
                "{operation}"
            );
            assert_eq!(
                status_of(dial, operation, "essential").await,
                essential,
                "{operation}"
            );
        }
    }

    assert_eq!(
        decrypt(&client, "denied", &ciphertexts[2].1).await.status,
        503
    );
    send_ok(&client, "GET", "/v1/status", &Value::Null).await;

    let request = json!({"ciphertext": transit["data"]["ciphertext"]});
    let opened = send_ok(&client, "POST", "/v1/transit/decrypt/ordinary", &request).await;
    assert_eq!(opened["data"]["plaintext"], "aGk=");
    send_ok(
        &client,
        "POST",
        "/v1/transit/datakey/wrapped/essential",
        &json!({"bits": 512}),
    )
    .await;

    let request = json!({"KeyId": "alias/ordinary", "CiphertextBlob": blob});
    let opened = aws.send(node.port, "Decrypt", &request).await;
    assert_eq!(opened.json()["Plaintext"], "aGk=", "{}", opened.text());

    let ca = node.run.path("server.crt");
    let config = edge_config(&[node.port], ca.to_str().expect("text"), &api_key("admin"));
    let edge = Server::with_config(&TestDirectory::new(), "edge.yml", &config);
    assert_decrypts(
        &ClientSettings::named(edge.port, "admin"),
        "ordinary",
        &ciphertexts[0].1,
    )
    .await;

    for (path, status) in [
        ("/v1/ready", 503),
        ("/v1/ready?decrypt", 200),
        ("/v1/sys/health", 503),
        ("/v1/sys/health?standbyok=true", 200),
    ] {
        assert_eq!(
            admin.get(path).await.expect("a response").status,
            status,
            "{path}"
        );
    }

    let records = records_of(&node.run, "/v1/key/hmac/essential", 2);
    assert_eq!(records[0]["without_quorum"], "true");
    until_finding(node.server(), "decrypt_only", "node1");

    cluster.start_all();
    cluster.until_all_ready().await;
    assert_eq!(
        decrypt(&client, "unknown", &ciphertexts[0].1).await.status,
        404
    );
    assert_eq!(status_of(&client, "generate", "ordinary").await, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn an_essential_key_is_kept_until_every_former_member_has_stopped() {
    let mut cluster = start(&[DECRYPT_WITHOUT_QUORUM, "stale_reads: 1s"]).await;
    cluster.nodes[2].kill();
    let node = &cluster.nodes[0];
    node.kes_ok("key create ordinary");
    let refusal = node.kes_error("key rm --force essential");
    assert!(refusal.contains("essential-key rm"), "{refusal}");
    node.kes_ok("cluster remove node3");
    // Other keys can be purged once the former member's `stale_reads` has passed.
    node.kes_ok("key rm --force ordinary");
    wait_for("a purge", WAIT_TIMEOUT, || {
        node.kes(&["key", "purge", "--yes", "-k", "ordinary"])
            .status
            .success()
            .then_some(())
    });
    let refusal = node.kes_error("cluster essential-key rm essential");
    assert!(refusal.contains("node3"), "{refusal}");
    node.until_printed("cluster status", "essential (ending");
    node.kes_error("key rm --force essential");
    node.kes_ok("cluster essential-key rm --skip-member-check essential");
    node.kes_ok("key rm --force essential");
    until_finding(cluster.nodes[0].server(), "no_essential_key", "MinIO");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_only_decrypts_after_stale_reads_if_it_has_the_setting() {
    let mut cluster = start(&["stale_reads: 1s"]).await;
    let dial = cluster.nodes[0].dial();
    let ciphertext = encrypt(&dial, "essential").await;
    for (setting, phase, status) in [
        ("", "stale", 503),
        (DECRYPT_WITHOUT_QUORUM, "decrypt only", 200),
    ] {
        cluster.nodes[0].stop();
        cluster.nodes[0].replace_in_config("\ncluster:\n", &format!("\ncluster:\n  {setting}\n"));
        cluster.start_all();
        cluster.until_all_ready().await;
        Node::kill_together(&mut cluster.nodes[1..]);
        cluster.nodes[0].until_phase(phase);
        assert_eq!(
            decrypt(&dial, "essential", &ciphertext).await.status,
            status
        );
        assert_eq!(status_of(&dial, "generate", "essential").await, status);
    }
}
