//! Tests key names with dots and key settings of the Vault transit API, and how the KES API treats such keys.

use serde_json::{Value, json};

use crate::apis::transit::single_node_server;
use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::keys::{assert_decrypts, decrypt, encrypt, rotate};
use crate::harness::clients::requests::{send, send_ok};
use crate::harness::clients::transit::Client;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::api_settings::TRANSIT_API;
use crate::harness::server::edge::{EDGE, central, edge_config};
use crate::harness::server::{Server, TestDirectory, recorded_config};

/// Starts a cluster of one node, and waits for its final feature level.
async fn cluster() -> Server {
    let server = single_node_server(&TestDirectory::new());
    let dial = ClientSettings::named(server.port, "admin");
    send_ok(&dial, "PUT", "/v1/key/create/first", &Value::Null).await;
    rotate(&dial, "first").await;
    server
}

fn server_with(config: &str) -> Server {
    Server::with_config(
        &TestDirectory::new(),
        "server.yml",
        &format!("{config}{TRANSIT_API}"),
    )
}

/// Starts an edge server in front of `central`.
pub(super) fn edge_with_transit(central: &Server) -> Server {
    let ca = central.run.path("server.crt");
    let ca = ca.to_str().expect("text");
    server_with(&edge_config(&[central.port], ca, &api_key(EDGE)))
}

/// Starts a cluster like [`cluster`], and an edge server in front of it that has all rights there.
pub(super) async fn cluster_and_edge() -> (Server, Server) {
    let central = cluster().await;
    let ca = central.run.path("server.crt").display().to_string();
    let edge = server_with(&edge_config(&[central.port], &ca, &api_key("admin")));
    (central, edge)
}

fn kes(server: &Server, args: &[&str]) {
    let output = server
        .run
        .kes(server.port, &api_key("admin"), &[args, &["-k"]].concat());
    assert!(output.status.success(), "{args:?}: {output:?}");
}

/// Creates, uses and removes the key `orders.eu`, and returns one of its ciphertexts.
async fn use_name_with_dots(server: &Server) -> Value {
    let (vault, dial) = (
        Client::admin(server.port),
        ClientSettings::named(server.port, "admin"),
    );

    for (method, operation) in [
        ("PUT", "create"),
        ("PUT", "generate"),
        ("DELETE", "delete"),
        ("GET", "list"),
    ] {
        let response = send(
            &dial,
            method,
            &format!("/v1/key/{operation}/orders.eu"),
            &Value::Null,
        )
        .await;
        assert!(
            response.status == 400 && response.text().contains("invalid"),
            "{operation}: {}",
            response.text()
        );
    }

    assert_eq!(
        vault
            .send("GET", "transit/keys/orders.eu", &Value::Null)
            .await
            .status,
        404
    );

    for name in ["orders.eu", "orders-eu"] {
        vault
            .send_ok("POST", &format!("transit/keys/{name}"), &json!({}))
            .await;
    }

    let ciphertext = encrypt(&dial, "orders.eu").await;
    let body = json!({ "ciphertext": format!("vault:v1:{}", ciphertext.as_str().expect("text")), "context": "Y29udGV4dA==" });
    vault
        .send_ok("POST", "transit/decrypt/orders.eu", &body)
        .await;
    assert_eq!(decrypt(&dial, "orders-eu", &ciphertext).await.status, 400);

    for (pattern, names) in [
        ("orders*", json!(["orders-eu", "orders.eu"])),
        ("orders.*", json!(["orders.eu"])),
    ] {
        assert_eq!(
            send_ok(
                &dial,
                "GET",
                &format!("/v1/key/list/{pattern}"),
                &Value::Null
            )
            .await["names"],
            names
        );
    }

    // Ceph sends this request, without a user agent, before it deletes a key.
    let allowed = vault
        .send(
            "POST",
            "transit/keys/orders.eu/config",
            &json!({ "deletion_allowed": true }),
        )
        .await;
    assert_eq!(allowed.status, 204, "{}", allowed.text());

    kes(server, &["key", "rm", "orders.eu"]);
    assert_eq!(
        vault
            .send("GET", "transit/keys/orders.eu", &Value::Null)
            .await
            .status,
        404
    );
    ciphertext
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_with_dots_work_in_a_cluster_in_a_directory_and_through_an_edge_server() {
    let server = cluster().await;
    let ciphertext = use_name_with_dots(&server).await;
    let dial = ClientSettings::named(server.port, "admin");
    assert_eq!(decrypt(&dial, "orders.eu", &ciphertext).await.status, 400);
    server.until_logged(&["key 'orders.eu' was removed"]);
    kes(&server, &["key", "restore", "orders.eu"]);
    assert_decrypts(&dial, "orders.eu", &ciphertext).await;

    use_name_with_dots(&server_with(recorded_config("http.yml"))).await;

    let central = central();
    use_name_with_dots(&edge_with_transit(&central)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_stores_the_settings_that_terraform_sends() {
    let server = cluster().await;
    let vault = Client::admin(server.port);

    let created = vault
        .send_ok(
            "POST",
            "transit/keys/k",
            &json!({ "auto_rotate_period": "2h" }),
        )
        .await;
    assert_eq!(created["auto_rotate_period"], 7200);

    let protect = json!({ "deletion_allowed": false, "auto_rotate_period": 0 });
    let key = vault
        .send_ok("POST", "transit/keys/k/config", &protect)
        .await;
    assert!(
        key["deletion_allowed"] == false && key["auto_rotate_period"] == 0,
        "{key}"
    );

    let dial = ClientSettings::named(server.port, "admin");
    for (path, status) in [("/v1/transit/keys/k", 400), ("/v1/key/delete/k", 409)] {
        let response = send(&dial, "DELETE", path, &Value::Null).await;
        assert!(
            response.status == status && response.text().contains("kes key edit"),
            "{}",
            response.text()
        );
    }

    let allow = Request::new("POST", "/v1/transit/keys/k/config").header("User-Agent", "curl");
    let response = dial
        .request(&allow.body(r#"{"deletion_allowed":true}"#))
        .await
        .expect("a response");
    assert_eq!(response.json()["data"]["deletion_allowed"], true);

    for (is_allowed, status) in [("false", 400), ("true", 204)] {
        kes(
            &server,
            &["key", "edit", "--deletion-allowed", is_allowed, "k"],
        );
        assert_eq!(
            vault
                .send("DELETE", "transit/keys/k", &Value::Null)
                .await
                .status,
            status
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_external_keystore_accepts_only_settings_that_are_turned_off() {
    let server = server_with(recorded_config("http.yml"));
    let vault = Client::admin(server.port);

    for (method, path, body, status) in [
        ("POST", "k", json!({ "auto_rotate_period": "2h" }), 501),
        ("GET", "k", Value::Null, 404),
        ("POST", "k", json!({ "auto_rotate_period": 0 }), 200),
        (
            "POST",
            "k/config",
            json!({ "deletion_allowed": true, "auto_rotate_period": 0 }),
            200,
        ),
        (
            "POST",
            "k/config",
            json!({ "deletion_allowed": false }),
            501,
        ),
    ] {
        let response = vault
            .send(method, &format!("transit/keys/{path}"), &body)
            .await;
        assert_eq!(
            response.status,
            status,
            "{path} {body}: {}",
            response.text()
        );
    }
}

/// Terraform replaces a key whose type differs from the requested one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_key_has_the_requested_type_and_other_differences_get_a_warning() {
    let server = cluster().await;
    let vault = Client::admin(server.port);
    let create = async |name: &str, settings: Value| {
        let path = format!("transit/keys/{name}");
        vault.send("POST", &path, &settings).await.json()
    };

    for kind in ["aes256-gcm96", "chacha20-poly1305"] {
        let created = create(kind, json!({ "type": kind })).await;
        assert_eq!(created["data"]["type"], kind);
        assert_eq!(created["warnings"], Value::Null);
        let rotate = format!("transit/keys/{kind}/rotate");
        let rotated = vault.send_ok("POST", &rotate, &Value::Null).await;
        assert_eq!(rotated["type"], kind);
    }

    for (name, settings, warning) in [
        (
            "first",
            json!({ "deletion_allowed": false }),
            "already existed",
        ),
        ("derived", json!({ "derived": true }), "context"),
        ("extended", json!({ "type": "xchacha20-poly1305" }), "type"),
    ] {
        let warnings = create(name, settings).await["warnings"].to_string();
        assert!(warnings.contains(warning), "{name}: {warnings}");
    }

    let list = async |limit: &str| {
        let path = format!("transit/keys?list=true{limit}");
        vault.send_ok("GET", &path, &Value::Null).await
    };
    assert_eq!(list("&limit=0").await, list("").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deny_rule_also_applies_to_the_settings_of_another_operation() {
    let server = cluster().await;
    let dial = ClientSettings::named(server.port, "admin");
    let policy = json!({
        "allow": ["/v1/key/create/*", "/v1/key/schedule/*"],
        "deny": ["/v1/key/schedule/fixed*", "/v1/key/edit/locked*"],
    });
    send_ok(&dial, "POST", "/v1/policy/write/own", &policy).await;
    let assignment = json!({ "identity": identity("unknown") });
    send_ok(&dial, "POST", "/v1/policy/assign/own", &assignment).await;

    let admin = Client::admin(server.port);
    let client = Client {
        token: api_key("unknown"),
        ..Client::admin(server.port)
    };
    let schedule = json!({ "auto_rotate_period": "1h" });
    let [protect, unprotect] = [false, true].map(|allowed| json!({ "deletion_allowed": allowed }));

    admin
        .send_ok("POST", "transit/keys/locked-by-admin", &protect)
        .await;

    for (path, body, status) in [
        ("fixed", &schedule, 403),
        ("fixed", &protect, 200),
        ("locked", &protect, 403),
        ("locked", &schedule, 200),
        ("locked/config", &protect, 403),
        // Ceph sends this before it deletes a key. It changes nothing here.
        ("locked/config", &unprotect, 204),
        ("locked-by-admin/config", &unprotect, 403),
        ("fixed/config", &schedule, 403),
    ] {
        let response = client
            .send("POST", &format!("transit/keys/{path}"), body)
            .await;
        assert_eq!(
            response.status,
            status,
            "{path} {body}: {}",
            response.text()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minimum_version_is_accepted_only_if_the_key_has_it() {
    let (server, edge) = cluster_and_edge().await;
    kes(&server, &["key", "version", "disable", "first", "1"]);

    let version = |number: u32| json!({ "min_decryption_version": number });
    for (name, body, status, text) in [
        ("first", version(2), 200, "\"min_decryption_version\":2"),
        ("first", version(1), 400, "kes key version enable"),
        ("first", version(0), 400, "kes key version enable"),
        (
            "first",
            json!({ "min_decryption_version": 3, "auto_rotate_period": "1h" }),
            400,
            "kes key version disable",
        ),
        ("first", json!({}), 200, "\"auto_rotate_period\":0"),
        ("none", version(1), 400, "key not found"),
        ("none", json!({}), 400, "key not found"),
    ] {
        for port in [server.port, edge.port] {
            let response = Client::admin(port)
                .send("POST", &format!("transit/keys/{name}/config"), &body)
                .await;
            assert!(
                response.status == status && response.text().contains(text),
                "{body}: {}",
                response.text()
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_null_plaintext_in_a_batch_is_not_encrypted() {
    let server = cluster().await;
    let batch = json!({ "batch_input": [{ "plaintext": null }, { "plaintext": "" }] });
    let response = Client::admin(server.port)
        .send("POST", "transit/encrypt/first", &batch)
        .await;
    let results = &response.json()["data"]["batch_results"];
    assert_eq!(
        (response.status, &results[0]["error"]),
        (400, &json!("missing plaintext to encrypt"))
    );
    assert!(results[1]["ciphertext"].is_string(), "{results}");
}
