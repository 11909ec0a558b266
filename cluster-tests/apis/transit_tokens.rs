//! Tests the child tokens of the Vault transit API.

use std::time::Duration;

use serde_json::{Value, json};

use crate::apis::transit::single_node_server;
use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::requests::send_ok;
use crate::harness::clients::transit::Client;
use crate::harness::cluster::Cluster;
use crate::harness::http::Request;
use crate::harness::server::TestDirectory;
use crate::harness::server::api_settings::TRANSIT_API;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

const LOOKUP: &str = "auth/token/lookup-self";

/// Returns a client with a new token that `parent` has created with `settings`.
async fn child_of(parent: &Client, settings: &Value) -> Client {
    let created = parent.send("POST", "auth/token/create", settings).await;
    assert_eq!(created.status, 200, "{}", created.text());
    Client {
        dial: parent.dial.clone(),
        token: created.json()["auth"]["client_token"]
            .as_str()
            .expect("a token")
            .to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_child_token_has_the_rights_of_its_parent_at_every_node_until_they_are_revoked() {
    let mut cluster = Cluster::prepare(3);
    cluster.append_config_section(TRANSIT_API);
    cluster.start_all();
    cluster.until_all_ready().await;
    cluster.nodes[0].until_key_exists("predefined-key").await;
    let admin = cluster.nodes[0].dial();
    let policy = json!({ "allow": ["/v1/key/describe/*"] });
    send_ok(&admin, "POST", "/v1/policy/write/app", &policy).await;
    send_ok(
        &admin,
        "POST",
        "/v1/policy/assign/app",
        &json!({ "identity": identity("unknown") }),
    )
    .await;
    let mut parent = Client::admin(cluster.nodes[1].port);
    parent.token = api_key("unknown");
    assert_eq!(
        parent.send_ok("GET", LOOKUP, &Value::Null).await["id"],
        parent.token
    );

    let mut child = child_of(
        &parent,
        &json!({ "ttl": "1h", "explicit_max_ttl": "1200s" }),
    )
    .await;
    child.dial.port = cluster.nodes[0].port;
    assert_ne!(child.token, parent.token);
    let own = child.send_ok("GET", LOOKUP, &Value::Null).await;
    assert_eq!(
        (&own["id"], &own["display_name"]),
        (&json!(child.token), &json!(identity("unknown")))
    );
    assert!(
        (1000..=1200).contains(&own["ttl"].as_u64().expect("seconds")),
        "{own}"
    );
    let key = "transit/keys/predefined-key";
    child.send_ok("GET", key, &Value::Null).await;
    assert_eq!(child.send("DELETE", key, &Value::Null).await.status, 403);

    // A child token can't get a longer life.
    assert_eq!(
        child_of(&child, &json!({ "ttl": "24h" })).await.token,
        child.token
    );
    let renewed = child
        .send("POST", "auth/token/renew-self", &json!({}))
        .await
        .json();
    assert_eq!(renewed["auth"]["client_token"], child.token);
    assert_eq!(
        child
            .send("POST", "auth/token/create", &json!({ "ttl": 5 }))
            .await
            .status,
        400
    );

    send_ok(
        &admin,
        "DELETE",
        &format!("/v1/identity/delete/{}", identity("unknown")),
        &Value::Null,
    )
    .await;
    assert_eq!(child.send("GET", key, &Value::Null).await.status, 403);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_child_token_expires_on_an_open_connection() {
    let server = single_node_server(&TestDirectory::new());
    let mut connection = Client::admin(server.port)
        .dial
        .connect()
        .await
        .expect("a connection");
    // The server closes a connection whose first request is late.
    let first = connection.exchange(&Request::new("GET", "/version")).await;
    assert_eq!(first.expect("a response").status, 200);
    let child = child_of(&Client::admin(server.port), &json!({ "ttl": "5s" })).await;
    let request =
        Request::new("GET", "/v1/transit/keys/none").header("X-Vault-Token", &child.token);
    let mut statuses = Vec::new();

    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(100));
    while statuses.last() != Some(&403) {
        wait.assert_time_left(format!("{statuses:?}"));
        statuses.push(
            connection
                .exchange(&request)
                .await
                .expect("a response")
                .status,
        );
        wait.pause().await;
    }

    statuses.dedup();
    assert_eq!(statuses, [404, 403]);
    server.until_logged(&["the token of the client has expired"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restrictions_that_a_token_cannot_have_are_rejected() {
    let server = single_node_server(&TestDirectory::new());
    for (name, value) in [
        ("policies", json!(["read-only"])),
        ("policies", json!("read-only")),
        ("policies", json!(["default"])),
        ("num_uses", json!("1")),
        ("period", json!("1h")),
        ("id", json!("chosen")),
        ("ttl", json!("soon")),
    ] {
        let settings = json!({ name: value });
        let response = Client::admin(server.port)
            .send("POST", "auth/token/create", &settings)
            .await;
        assert_eq!(response.status, 400, "{settings}");
        assert!(
            response.text().contains(&format!("'{name}'")),
            "{}",
            response.text()
        );
    }
}
