//! Tests the rules that a name is not given away by accident, and that the server keeps a key's protection.

use serde_json::{Value, json};

use crate::harness::clients::certs::api_key;
use crate::harness::clients::keys::rotate;
use crate::harness::clients::requests::{send, send_ok, until_status};
use crate::harness::http::ClientSettings;
use crate::harness::server::api_settings::{OTHER_APIS, TRANSIT_API};
use crate::harness::server::edge::{central_config, edge_of};
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory};

/// Test identity whose policy allows `/*`, which includes deletions, but no operation that MinIO KES lacks.
const MAY_DELETE: &str = "allowall";

/// Test identity that gets the right to import too. It may delete no key.
const MAY_NOT_DELETE: &str = "app";

/// Starts a cluster of one node, with `apis` and with a policy for an edge server.
fn start_node(apis: &str) -> Server {
    let run = TestDirectory::new();
    let single_node = single_node_config(&run);
    let cluster = &single_node[single_node.find("cluster:").expect("a section")..];
    let central = central_config();
    let (usual, _) = central.split_once("keystore:").expect("a section");
    Server::with_config(&run, "server.yml", &(with_imports(usual) + cluster + apis))
}

fn with_imports(config: &str) -> String {
    let rule = "    - /v1/key/create/my-app*\n";
    config.replace(rule, &format!("{rule}    - /v1/key/import/my-app*\n"))
}

/// Returns the method, the path before the name, and the body of each request that creates a key under a given name.
fn creations() -> Vec<(&'static str, &'static str, Value)> {
    let backups: Vec<Value> =
        serde_json::from_str(include_str!("../data/transit-backups.json")).expect("JSON");
    let secret = json!({"key": "A".repeat(43) + "=", "cipher": "AES256"});
    vec![
        ("PUT", "/v1/key/create/", Value::Null),
        ("PUT", "/v1/key/import/", secret),
        ("PUT", "/v1/key/create-signing/", json!({"type": "ed25519"})),
        ("POST", "/v1/transit/keys/", json!({})),
        (
            "POST",
            "/v1/transit/keys/",
            json!({"auto_rotate_period": "720h"}),
        ),
        ("POST", "/v1/transit/keys/", json!({"type": "ed25519"})),
        (
            "POST",
            "/v1/transit/restore/",
            json!({"backup": backups[0]["backup"]}),
        ),
    ]
}

async fn describe(admin: &ClientSettings, name: &str) -> Value {
    let path = format!("/v1/key/describe/{name}?versions=true");
    send(admin, "GET", &path, &Value::Null).await.json()
}

async fn allow_deletion(admin: &ClientSettings, name: &str, is_allowed: bool) {
    let edit = json!({"deletion_allowed": is_allowed});
    send_ok(admin, "PUT", &format!("/v1/key/edit/{name}"), &edit).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_client_that_may_delete_a_key_gives_its_name_to_another() {
    let node = start_node(TRANSIT_API);
    let edge = edge_of(&node);
    edge.run.write(
        "edge.yml",
        with_imports(&edge.run.read("edge.yml")) + TRANSIT_API,
    );
    edge.reload();
    let admin = ClientSettings::named(node.port, "admin");

    // An edge server creates only plain keys.
    let at_edge = [0, 1, 3].map(|row| (edge.port, creations().swap_remove(row)));
    let at_node = creations()
        .into_iter()
        .map(|creation| (node.port, creation));
    for (row, (port, (method, path, body))) in at_node.chain(at_edge).enumerate() {
        let name = format!("my-app-{row}");
        let path = format!("{path}{name}");
        let create =
            async |client| send(&ClientSettings::named(port, client), method, &path, &body).await;
        let first = create(MAY_NOT_DELETE).await;
        assert!(first.status < 300, "{path}: {}", first.text());
        allow_deletion(&admin, &name, true).await;
        send_ok(
            &admin,
            "DELETE",
            &format!("/v1/key/delete/{name}"),
            &Value::Null,
        )
        .await;

        let refusal = create(MAY_NOT_DELETE).await;
        let text = refusal.text();
        assert!(
            refusal.status == 409 || path.contains("transit"),
            "{path}: {text}"
        );
        assert!(
            text.contains(&format!("kes key restore {name}")),
            "{path}: {text}"
        );
        assert!(!text.contains("purge"), "{path}: {text}");
        assert!(describe(&admin, &name).await["name"].is_null(), "{path}");

        let second = create(MAY_DELETE).await;
        assert!(second.status < 300, "{path}: {}", second.text());

        // A current key comes first, because an older MinIO creates its key at each start.
        let repeated = create(MAY_NOT_DELETE).await.text();
        assert!(repeated.contains("exist"), "{path}: {repeated}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_configuration_replaces_no_removed_key() {
    let node = start_node(OTHER_APIS);
    let edge = edge_of(&node);
    let admin = ClientSettings::named(node.port, "admin");
    let kes = |server: &Server, line: &str| {
        let args = line.split(' ').chain(["-k"]).collect::<Vec<_>>();
        let output = server.run.kes(server.port, &api_key("admin"), &args);
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };

    assert!(kes(&node, "key rm aws-kms-clients").contains("deletion is not allowed"));
    allow_deletion(&admin, "aws-kms-clients", true).await;
    kes(&node, "key rm aws-kms-clients predefined-key");
    for server in [&node, &edge] {
        server.reload();
        server.until_logged(&["'predefined-key' is not created"]);
    }

    until_status(404, async || {
        send(
            &admin,
            "GET",
            "/v1/key/describe/aws-kms-clients",
            &Value::Null,
        )
        .await
    })
    .await;
    assert!(kes(&node, "diagnose --json").contains("clients_key_unusable"));
    for server in [&node, &edge] {
        assert!(kes(server, "diagnose --json").contains("predefined_key_removed"));
    }

    for name in ["aws-kms-clients", "predefined-key"] {
        assert!(kes(&node, &format!("key restore --json {name}")).contains(r#""added":false"#));
    }
    for server in [&node, &edge] {
        assert!(!kes(server, "diagnose --json").contains("_key_"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_protected_key_loses_no_version() {
    let node = start_node("");
    let edge = edge_of(&node);
    let admin = ClientSettings::named(node.port, "admin");
    let first = json!({"version": 1});

    for (name, port) in [("direct", node.port), ("forwarded", edge.port)] {
        let client = ClientSettings::named(port, "admin");
        let change =
            async |verb| send(&client, "PUT", &format!("/v1/key/{verb}/{name}"), &first).await;
        send_ok(
            &admin,
            "PUT",
            &format!("/v1/key/create/{name}"),
            &Value::Null,
        )
        .await;
        rotate(&admin, name).await;

        allow_deletion(&admin, name, false).await;
        assert_eq!(change("disable").await.status, 200);
        for verb in ["remove", "purge"] {
            allow_deletion(&admin, name, false).await;
            let refusal = change(verb).await;
            assert_eq!(refusal.status, 409, "{verb}");
            assert!(refusal.text().contains("--deletion-allowed true"), "{verb}");

            allow_deletion(&admin, name, true).await;
            assert_eq!(change(verb).await.status, 200, "{verb}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transit_protects_a_new_key_if_its_creator_can_lift_that() {
    let node = start_node(TRANSIT_API);
    let admin = ClientSettings::named(node.port, "admin");

    for (name, creator, body, is_protected) in [
        ("my-app-1", "admin", json!({}), true),
        ("my-app-2", "admin", json!({"type": "ed25519"}), true),
        (
            "my-app-3",
            "admin",
            json!({"deletion_allowed": true}),
            false,
        ),
        ("my-app-4", MAY_DELETE, json!({}), false),
    ] {
        let path = format!("/v1/transit/keys/{name}");
        send_ok(
            &ClientSettings::named(node.port, creator),
            "POST",
            &path,
            &body,
        )
        .await;

        let deletion = send(&admin, "DELETE", &path, &Value::Null).await;
        assert_eq!(deletion.status != 204, is_protected, "{name}");
        if is_protected {
            let allow = json!({"deletion_allowed": true});
            send(&admin, "POST", &format!("{path}/config"), &allow).await;
            assert_eq!(
                send(&admin, "DELETE", &path, &Value::Null).await.status,
                204
            );
        }
    }
}
