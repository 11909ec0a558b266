//! Tests that rights end when they should, and that the audit log shows who has granted them.

use std::sync::Arc;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::clients::certs::{api_key, client_pem, encode_base64, identity};
use crate::harness::clients::keys::rotate;
use crate::harness::clients::requests::{post, send_ok, status_of};
use crate::harness::cluster::Cluster;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::inspection::audit_log::{AUDIT, records_of};
use crate::harness::server::api_settings::OTHER_APIS;
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory, free_port, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, pace, wait_for};

/// Starts a cluster of one node with all APIs and an audit log. Returns it with the settings of its admin.
fn start(run: &Arc<TestDirectory>) -> (Server, ClientSettings) {
    let config = format!("{}{AUDIT}{OTHER_APIS}", single_node_config(run));
    let server = Server::with_config(run, "server.yml", &config);
    let admin = ClientSettings::named(server.port, "admin");
    (server, admin)
}

/// Gives the client `unknown` the right to call `path`.
async fn grant(admin: &ClientSettings, path: &str) {
    post(admin, "/v1/policy/write/app", &json!({ "allow": [path] })).await;
    let assignee = json!({ "identity": identity("unknown") });
    post(admin, "/v1/policy/assign/app", &assignee).await;
}

async fn revoke(admin: &ClientSettings) {
    let request = Request::new("DELETE", "/v1/policy/delete/app");
    assert_eq!(status_of(admin, &request).await, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_right_that_is_revoked_during_a_slow_body_is_not_used() {
    let (server, admin) = start(&TestDirectory::new());
    let client = ClientSettings::named(server.port, "unknown");
    grant(&admin, "/v1/key/generate/*").await;
    let request = Request::new("PUT", "/v1/key/generate/predefined-key")
        .body("{}")
        .encode();
    let (beginning, end) = request.split_at(request.len() - 1);
    for (is_revoked, status) in [(false, 200), (true, 403)] {
        let mut connection = client.connect().await.expect("a connection");
        connection.send(beginning).await;
        // A slow client is the subject of this test.
        pace(Duration::from_millis(300)).await;
        if is_revoked {
            revoke(&admin).await;
        }
        connection.send(end).await;
        let response = connection.read_head(Instant::now() + WAIT_TIMEOUT).await;
        assert_eq!(response.expect("a response").status, status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_stream_ends_with_its_right() {
    let (server, admin) = start(&TestDirectory::new());
    grant(&admin, "/v1/log/audit").await;
    let client = ClientSettings::named(server.port, "unknown");
    let mut connection = client.connect().await.expect("a connection");
    let request = Request::new("GET", "/v1/log/audit");
    connection.send(&request.encode()).await;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let response = connection.read_head(deadline).await.expect("a response");
    assert_eq!(response.status, 200);
    revoke(&admin).await;
    post(&admin, "/v1/key/create/hidden", &json!({})).await;
    let response = connection
        .read_body(response, false, deadline)
        .await
        .expect("the end of the stream");
    assert!(!response.text().contains("hidden"), "{}", response.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_stops_serving_before_its_removal_is_acknowledged() {
    let mut cluster = Cluster::prepare(3);
    cluster.add_cluster_setting("stale_reads: 1h");
    cluster.start_all();
    cluster.until_all_ready().await;
    let admin = cluster.nodes[2].dial();
    post(&admin, "/v1/key/create/data", &json!({})).await;
    let generate = Request::new("PUT", "/v1/key/generate/data").body("{}");
    assert_eq!(status_of(&admin, &generate).await, 200);
    let removed = cluster.nodes[0].kes(&["cluster", "remove", "-k", "node3"]);
    assert!(removed.status.success(), "{removed:?}");
    assert_eq!(status_of(&admin, &generate).await, 503);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_ends_connections_whose_certificate_is_no_longer_trusted() {
    let run = TestDirectory::new();
    let config = recorded_config("http.yml");
    let server = Server::with_config(&run, "server.yml", config);
    let admin = ClientSettings::named(server.port, "admin");
    let mut connection = admin.connect().await.expect("a connection");
    let request = Request::new("GET", "/v1/key/list/*");
    let verified = config.replace("tls:\n", "tls:\n  auth: on\n");
    for (config, status) in [(config, 200), (&verified, 503)] {
        run.write("server.yml", run.fill_placeholders(config, server.port));
        server.reload();
        let response = connection.exchange(&request).await.expect("a response");
        assert_eq!(response.status, status, "{}", response.text());
    }
    assert!(connection.exchange(&request).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_port_of_another_api_serves_only_that_api_and_the_health_checks() {
    let (run, port) = (TestDirectory::new(), free_port());
    let config = recorded_config("http.yml");
    let config = format!("{config}\n{OTHER_APIS}  address: 127.0.0.1:{port}\n");
    let _server = Server::with_config(&run, "server.yml", &config);
    let admin = ClientSettings::named(port, "admin");
    for (path, status) in [
        ("/v1/live", 200),
        ("/v1/transit/keys/predefined-key", 200),
        ("/v1/metrics", 200),
        ("/v1/key/list/*", 421),
    ] {
        assert_eq!(status_of(&admin, &Request::new("GET", path)).await, status);
    }
    let aws = Request::new("POST", "/").header("X-Amz-Target", "TrentService.ListKeys");
    let response = admin.request(&aws.body("{}")).await.expect("a response");
    assert!(
        response.text().contains("does not serve this API"),
        "{}",
        response.text()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_counts_only_with_a_certificate_if_one_is_required() {
    let config = recorded_config("http.yml");
    let config = format!("{config}\n{OTHER_APIS}  require_certificate: true\n");
    let server = Server::with_config(&TestDirectory::new(), "server.yml", &config);
    let token = api_key("admin");
    let read =
        Request::new("GET", "/v1/transit/keys/predefined-key").header("X-Vault-Token", &token);
    let login = json!({"role_id": identity("admin"), "secret_id": token});
    let login = Request::new("PUT", "/v1/auth/approle/login").body(login.to_string());
    let health = Request::new("GET", "/v1/sys/seal-status");
    let (anonymous, known) = (
        ClientSettings::anonymous(server.port),
        ClientSettings::named(server.port, "unknown"),
    );
    for (request, status) in [(read, 403), (login, 403), (health, 200)] {
        assert_eq!(
            status_of(&anonymous, &request).await,
            status,
            "{}",
            request.path
        );
        assert_eq!(status_of(&known, &request).await, 200, "{}", request.path);
    }
}

/// `KES_TEST_HOUR_MS` shortens an hour to 200 ms.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_shows_what_the_server_does_by_itself() {
    let run = TestDirectory::new();
    run.set_variable("KES_TEST_HOUR_MS", "200");
    let config = format!("{}  keep_deleted: 1h{AUDIT}", single_node_config(&run));
    let server = Server::with_config(&run, "server.yml", &config);
    let admin = ClientSettings::named(server.port, "admin");

    for name in ["rotated", "removed"] {
        post(&admin, &format!("/v1/key/create/{name}"), &json!({})).await;
    }
    rotate(&admin, "rotated").await;
    for (operation, body) in [
        ("disable", json!({"version": 1})),
        ("remove", json!({"version": 1})),
        ("schedule", json!({"every_hours": 1})),
    ] {
        post(&admin, &format!("/v1/key/{operation}/rotated"), &body).await;
    }
    send_ok(&admin, "DELETE", "/v1/key/delete/removed", &Value::Null).await;

    for (path, cause, version) in [
        ("/v1/key/create/predefined-key", "configuration", None),
        ("/v1/key/rotate/rotated", "schedule", Some("3")),
        ("/v1/key/purge/rotated", "expiry", Some("1")),
        ("/v1/key/purge/removed", "expiry", None),
    ] {
        let record = wait_for(path, WAIT_TIMEOUT, || {
            let log = run.read("audit.jsonl");
            log.lines()
                .flat_map(serde_json::from_str::<Value>)
                .find(|record| record["path"] == path && record["method"] == "SERVER")
        });
        let found = (record["cause"].as_str(), record["version"].as_str());
        assert_eq!(found, (Some(cause), version), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blank_token_is_rejected_and_a_revocation_reports_no_success() {
    let (_server, admin) = start(&TestDirectory::new());
    let lookup = || Request::new("GET", "/v1/auth/token/lookup-self");
    let login = Request::new("PUT", "/v1/auth/cert/login");
    let token = api_key("admin");
    for (request, status) in [
        (lookup(), 200),
        (lookup().header("X-Vault-Token", " "), 403),
        (lookup().header("Authorization", "Bearer "), 403),
        (
            lookup()
                .header("X-Vault-Token", "")
                .header("X-Vault-Token", &token),
            200,
        ),
        (login.header("X-Vault-Token", ""), 200),
    ] {
        assert_eq!(status_of(&admin, &request).await, status);
    }
    let request = Request::new("PUT", "/v1/auth/token/revoke-self").header("X-Vault-Token", &token);
    let response = admin.request(&request).await.expect("a response");
    assert_eq!(response.status, 400);
    assert!(response.text().contains("kes identity rm"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_path_is_truncated_in_the_error_log() {
    let (server, admin) = start(&TestDirectory::new());
    grant(&admin, "/v1/status").await;
    let name = "k".repeat(20_000);
    let unsigned = Request::new("POST", "/")
        .header("X-Amz-Target", "TrentService.DescribeKey")
        .body(json!({ "KeyId": name }).to_string());
    let denied = Request::new("GET", &format!("/v1/key/describe/{name}"));
    let client = ClientSettings::named(server.port, "unknown");
    for request in [unsigned, denied] {
        assert_ne!(status_of(&client, &request).await, 200);
    }
    let longest = wait_for("two log messages", WAIT_TIMEOUT, || {
        let log = server.stderr();
        let lengths: Vec<_> = log
            .lines()
            .filter(|line| line.contains("kkkk"))
            .map(str::len)
            .collect();
        lengths.get(..2)?.iter().copied().max()
    });
    assert!(longest < 2000, "{longest}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_shows_what_was_granted_to_whom() {
    let run = TestDirectory::new();
    let (_server, admin) = start(&run);

    grant(&admin, "/v1/key/*").await;
    let client = identity("unknown");
    let message = encode_base64(format!("aws-kms:{client}").as_bytes());
    let hmac = "/v1/key/hmac/aws-kms-clients";
    send_ok(&admin, "PUT", hmac, &json!({ "message": message })).await;
    for _ in 0..2 {
        post(&admin, "/v1/transit/keys/data", &json!({})).await;
    }

    let written = &records_of(&run, "/v1/policy/write/app", 1)[0];
    assert_eq!(written["allow"], json!(["/v1/key/*"]));
    assert_eq!(
        records_of(&run, "/v1/policy/assign/app", 1)[0]["assignee"],
        json!(client)
    );
    assert_eq!(records_of(&run, hmac, 1)[0]["aws_client"], json!(client));
    let created = records_of(&run, "/v1/key/create/data", 2);
    let unchanged: Vec<_> = created
        .iter()
        .map(|record| record["unchanged"].as_str())
        .collect();
    assert_eq!(unchanged, [None, Some("the key exists")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_behind_a_proxy_chooses_its_address_unless_the_header_is_ignored() {
    let header = utf8_percent_encode(&client_pem("admin").0, NON_ALPHANUMERIC).to_string();
    let request = Request::new("GET", "/v1/metrics")
        .header("X-Tls-Client-Cert", &header)
        .header("X-Forwarded-For", "192.0.2.99");
    for (is_ignored, address) in [(false, "192.0.2.99"), (true, "127.0.0.1")] {
        let run = TestDirectory::new();
        let setting = format!("  proxy:\n    ignore_forwarded_for: {is_ignored}\n");
        let config = recorded_config("extra-proxy.yml").replace("  proxy:\n", &setting);
        let server = Server::with_config(&run, "server.yml", &format!("{config}{AUDIT}"));
        let proxy = ClientSettings::named(server.port, "unknown");
        assert_eq!(status_of(&proxy, &request).await, 200);
        assert_eq!(records_of(&run, "/v1/metrics", 1)[0]["remote"], address);
    }
}
