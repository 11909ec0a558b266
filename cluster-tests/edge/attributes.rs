//! Tests the aliases and the deletion protection of a central server's keys through its edge servers.

use serde_json::{Value, json};

use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::requests::send;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::ClientSettings;
use crate::harness::server::Server;
use crate::harness::server::api_settings::AWS_KMS_API;
use crate::harness::server::edge::edge_config;

/// Starts a central server with the key `target`. The identity `unknown` may do everything but describe keys.
async fn central_server() -> Cluster {
    let mut cluster = Cluster::prepare(1);
    cluster.append_config_section("aws_kms:\n  enabled: true\n  clients_key: central-clients\n");
    cluster.start_all();
    let node = &cluster.nodes[0];
    node.until_key_exists("central-clients").await;
    let policy = json!({"allow": ["/v1/*"], "deny": ["/v1/key/describe/*"]});
    node.run.write("policy.json", policy.to_string());
    node.kes_ok("policy create --force edge policy.json");
    node.kes_ok(&format!("policy assign edge {}", identity("unknown")));
    node.kes_ok("key create target");
    cluster
}

/// Starts an edge server that has the test identity `name`.
fn edge_server(central: &Node, name: &str) -> Server {
    let ca = central.run.path("server.crt").display().to_string();
    let config = edge_config(&[central.port], &ca, &api_key(name));
    let config = format!("{config}{AWS_KMS_API}transit:\n  enabled: true\n");
    Server::with_config(&central.run, &format!("{name}.yml"), &config)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_alias_refers_to_the_same_key_at_an_edge_server() {
    let cluster = central_server().await;
    let central = &cluster.nodes[0];
    let alias = json!({"AliasName": "alias/prod", "TargetKeyId": "target"});
    let admin = AwsClient::with_clients_key(central.port, "admin", "central-clients").await;
    assert_eq!(
        admin.send(central.port, "CreateAlias", &alias).await.status,
        200
    );
    central.kes_ok("key create prod");

    let [edge, limited] = ["admin", "unknown"].map(|name| edge_server(central, name));
    let client = AwsClient::named(edge.port, "allowall").await;

    for (port, key) in [(edge.port, "key/target"), (limited.port, "key/prod")] {
        let request = json!({"KeyId": "alias/prod", "Plaintext": "aGk="});
        let encrypted = client.send(port, "Encrypt", &request).await.json();
        assert!(
            encrypted["KeyId"]
                .as_str()
                .is_some_and(|arn| arn.ends_with(key)),
            "{encrypted}"
        );

        let request = json!({"KeyId": "alias/prod", "CiphertextBlob": encrypted["CiphertextBlob"]});
        let decrypted = client.send(edge.port, "Decrypt", &request).await.json();
        assert_eq!(decrypted["Plaintext"], "aGk=", "{decrypted}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edge_server_that_may_not_describe_keys_deletes_only_unprotected_keys() {
    let cluster = central_server().await;
    let central = &cluster.nodes[0];
    central.kes_ok("key create protected");
    let protect = json!({"deletion_allowed": false});
    send(&central.dial(), "PUT", "/v1/key/edit/protected", &protect).await;
    let edge = edge_server(central, "unknown");
    let admin = ClientSettings::named(edge.port, "admin");
    for (key, status) in [("target", 200), ("protected", 409)] {
        let path = format!("/v1/transit/keys/{key}/config");
        let allowed = send(&admin, "POST", &path, &json!({"deletion_allowed": true})).await;
        assert!(allowed.status < 300, "{}", allowed.text());
        let deleted = send(
            &admin,
            "DELETE",
            &format!("/v1/key/delete/{key}"),
            &Value::Null,
        )
        .await;
        assert_eq!(deleted.status, status, "{}", deleted.text());
    }
}
