//! Tests an edge server that uses another `kes server` as its keystore, configured as documented.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::load::BackgroundClient;
use crate::harness::cluster::Cluster;
use crate::harness::http::{ClientSettings, Request, Response};
use crate::harness::server::edge::{
    EDGE, central, central_config, edge_config, edge_of, restart_central,
};
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::startup::startup_error;
use crate::harness::server::{Server, TestDirectory, free_port, output_within, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// Time within which requests must be served again after the central server returns.
const RECOVERY: Duration = Duration::from_secs(20);
/// Time within which an edge server must report ready once it serves requests again. It checks its keystore every 10 s.
const READINESS: Duration = Duration::from_secs(15);

async fn send_request_as(
    name: &str,
    server: &Server,
    method: &str,
    path: &str,
    body: &Value,
) -> Response {
    let request = match body {
        Value::Null => Request::new(method, path),
        body => Request::new(method, path).body(body.to_string()),
    };
    ClientSettings::named(server.port, name)
        .request(&request)
        .await
        .expect("an answer")
}

async fn send_request(server: &Server, method: &str, path: &str, body: &Value) -> Response {
    send_request_as("admin", server, method, path, body).await
}

/// Sends a request, asserts that it succeeds, and returns the response body.
async fn send_expecting_success(server: &Server, method: &str, path: &str, body: &Value) -> Value {
    let answer = send_request(server, method, path, body).await;
    assert_eq!(answer.status, 200, "{method} {path}: {}", answer.text());
    answer.json()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_at_the_edge_server_reach_the_central_server() {
    let central = central();
    let edge = edge_of(&central);
    assert!(
        edge.stdout().contains("KES: https://127.0.0.1:"),
        "{}",
        edge.stdout()
    );
    send_expecting_success(&edge, "GET", "/v1/ready", &Value::Null).await;

    send_expecting_success(&edge, "PUT", "/v1/key/create/made", &Value::Null).await;
    let material = "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=";
    let import = json!({ "key": material, "cipher": "ChaCha20" });
    send_expecting_success(&edge, "PUT", "/v1/key/import/taken", &import).await;
    assert!(central.run.path("hkeys/made").exists() && central.run.path("hkeys/taken").exists());
    assert!(!edge.run.path("hkeys").exists(), "an edge keeps no keys");

    let context = "Y29udGV4dA==";
    for (here, there) in [(&edge, &central), (&central, &edge)] {
        for name in ["made", "taken", "predefined-key"] {
            let path = |operation: &str| format!("/v1/key/{operation}/{name}");
            let generate = json!({ "context": context });
            let data_key = send_expecting_success(here, "PUT", &path("generate"), &generate).await;
            let decrypt = json!({ "ciphertext": data_key["ciphertext"], "context": context });
            let decrypted = send_expecting_success(there, "PUT", &path("decrypt"), &decrypt).await;
            assert_eq!(decrypted["plaintext"], data_key["plaintext"], "{name}");

            let encrypt = json!({ "plaintext": "aGVsbG8=" });
            let encrypted = send_expecting_success(here, "PUT", &path("encrypt"), &encrypt).await;
            let decrypted =
                send_expecting_success(there, "PUT", &path("decrypt"), &encrypted).await;
            assert_eq!(decrypted["plaintext"], "aGVsbG8=", "{name}");

            let message = json!({ "message": "bWVzc2FnZQ==" });
            let hmac = send_expecting_success(here, "PUT", &path("hmac"), &message).await;
            assert_eq!(
                hmac,
                send_expecting_success(there, "PUT", &path("hmac"), &message).await
            );
            let described =
                send_expecting_success(here, "GET", &path("describe"), &Value::Null).await;
            let other = send_expecting_success(there, "GET", &path("describe"), &Value::Null).await;
            assert_eq!(described, other);
        }
        let list = send_expecting_success(here, "GET", "/v1/key/list/*", &Value::Null).await;
        assert_eq!(list["names"], json!(["made", "predefined-key", "taken"]));
        let list = send_expecting_success(here, "GET", "/v1/key/list/ma*", &Value::Null).await;
        assert_eq!(list["names"], json!(["made"]));
    }
    let described =
        send_expecting_success(&edge, "GET", "/v1/key/describe/made", &Value::Null).await;
    assert_eq!(described["created_by"], json!(identity(EDGE)));
    assert!(
        edge.stdout().contains("secret key 'made' created"),
        "{}",
        edge.stdout()
    );

    send_expecting_success(&edge, "DELETE", "/v1/key/delete/made", &Value::Null).await;
    for server in [&edge, &central] {
        let answer = send_request(server, "GET", "/v1/key/describe/made", &Value::Null).await;
        assert_eq!(answer.status, 404, "{}", answer.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_edge_server_passes_on_rejections_of_the_central_server() {
    let central = central();
    let edge = edge_of(&central);
    send_expecting_success(&edge, "PUT", "/v1/key/create/key", &Value::Null).await;
    send_expecting_success(&edge, "PUT", "/v1/key/create/other", &Value::Null).await;
    let generated = send_expecting_success(&edge, "PUT", "/v1/key/generate/key", &json!({})).await;
    let ciphertext = &generated["ciphertext"];
    let large = "a".repeat(300_000);

    for (method, path, body) in [
        ("PUT", "/v1/key/create/key", Value::Null),
        ("PUT", "/v1/key/generate/none", json!({})),
        ("PUT", "/v1/key/encrypt/none", json!({ "plaintext": "" })),
        ("PUT", "/v1/key/encrypt/none", json!({ "plaintext": large })),
        ("PUT", "/v1/key/decrypt/none", json!({ "ciphertext": "" })),
        ("PUT", "/v1/key/hmac/none", json!({ "message": "" })),
        ("GET", "/v1/key/describe/none", Value::Null),
        ("DELETE", "/v1/key/delete/none", Value::Null),
        ("PUT", "/v1/key/decrypt/key", json!({ "ciphertext": "" })),
        (
            "PUT",
            "/v1/key/decrypt/key",
            json!({ "ciphertext": "AAAA" }),
        ),
        (
            "PUT",
            "/v1/key/decrypt/other",
            json!({ "ciphertext": ciphertext }),
        ),
        (
            "PUT",
            "/v1/key/decrypt/key",
            json!({ "ciphertext": ciphertext, "context": "AA==" }),
        ),
        ("PUT", "/v1/key/decrypt/key", json!({ "ciphertext": 1 })),
        ("PUT", "/v1/key/create/-", Value::Null),
        (
            "PUT",
            "/v1/key/import/new",
            json!({ "key": "AA==", "cipher": "AES256" }),
        ),
        (
            "PUT",
            "/v1/key/import/new",
            json!({ "key": "AA==", "cipher": "none" }),
        ),
        ("GET", "/v1/key/list/**", Value::Null),
    ] {
        let (here, there) = (
            send_request(&edge, method, path, &body).await,
            send_request(&central, method, path, &body).await,
        );
        assert!((400..500).contains(&here.status), "{path}: {}", here.text());
        assert_eq!(
            (here.status, here.text()),
            (there.status, there.text()),
            "{path}"
        );
    }

    // The edge server's policies decide what a client may do, regardless of the edge server's own permissions.
    for (path, status) in [("my-app-1", 200), ("theirs", 403)] {
        let path = format!("/v1/key/create/{path}");
        let answer = send_request_as("app", &edge, "PUT", &path, &Value::Null).await;
        assert_eq!(answer.status, status, "{}", answer.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_an_unreachable_central_server_does_not_make_keys_appear_missing() {
    let mut central = central();
    let edge = edge_of(&central);
    send_expecting_success(&edge, "PUT", "/v1/key/create/key", &Value::Null).await;

    let (run, port) = (Arc::clone(&central.run), central.port);
    central.kill();

    let mut seen = BTreeMap::<u16, usize>::new();
    for round in 0..20 {
        for (method, path, body) in [
            ("PUT", "/v1/key/generate/key".to_owned(), json!({})),
            ("PUT", format!("/v1/key/create/new-{round}"), Value::Null),
            ("GET", "/v1/key/describe/none".to_owned(), Value::Null),
            ("DELETE", "/v1/key/delete/none".to_owned(), Value::Null),
            ("GET", "/v1/key/list/*".to_owned(), Value::Null),
            ("GET", "/v1/ready".to_owned(), Value::Null),
        ] {
            let began = Instant::now();
            let answer = send_request(&edge, method, &path, &body).await;
            *seen.entry(answer.status).or_default() += 1;
            assert!(
                began.elapsed() < Duration::from_secs(12),
                "{:?}",
                began.elapsed()
            );
        }
    }
    assert!(
        seen.keys().all(|status| [502, 503, 504].contains(status)),
        "{seen:?}"
    );

    let status = send_expecting_success(&edge, "GET", "/v1/status", &Value::Null).await;
    assert_eq!(status["keystore_unreachable"], json!(true), "{status}");
    assert!(edge.stderr().contains("keystore.kes"), "{}", edge.stderr());

    let central = restart_central(&run, port);
    until_served(&edge, "PUT", "/v1/key/generate/key", RECOVERY).await;
    until_served(&edge, "GET", "/v1/ready", READINESS).await;
    send_expecting_success(&edge, "PUT", "/v1/key/create/later", &Value::Null).await;
    drop(central);
}

/// Waits until `edge` responds with 200. It must never respond with 404 in the meantime.
async fn until_served(edge: &Server, method: &str, path: &str, limit: Duration) {
    let began = Instant::now();
    let wait = Wait::up_to(limit).every(Duration::from_millis(20));
    loop {
        let body = if method == "GET" {
            Value::Null
        } else {
            json!({})
        };
        let answer = send_request(edge, method, path, &body).await;
        if answer.status == 200 {
            eprintln!("{path}: served again after {:?}", began.elapsed());
            return;
        }
        assert_ne!(answer.status, 404, "{path}");
        wait.retry(format!("{path}: {}", answer.text())).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edge_server_reports_that_the_central_server_rejects_its_identity() {
    let central = central();
    let ca = central.run.path("server.crt");
    let ca = ca.to_str().expect("text");
    let good = edge_config(&[central.port], ca, &api_key(EDGE));
    let nobody = edge_config(&[central.port], ca, &api_key("empty"));

    let cases = [
        (
            nobody,
            format!(
                "keystore.kes.credentials.key: access denied by the central server for identity {}: HTTP 403",
                identity("empty")
            ),
        ),
        (
            good.replace(ca, "{RUN}/server.crt"),
            "invalid peer certificate".to_owned(),
        ),
        (
            good.replace("https://127", "http://127"),
            "keystore.kes.endpoint: 'http' cannot be used".to_owned(),
        ),
    ];

    for (config, expected) in cases {
        let said = startup_error(&TestDirectory::new(), &config);
        assert!(
            said.contains("keystore.kes.") && said.contains(&expected),
            "{said}"
        );
    }

    // Revoke the edge server's identity after it has started.
    let edge = edge_of(&central);
    let without = central_config()
        .replace(&identity(EDGE), &identity("empty"))
        .replace("  no-rules:\n    identities:\n", "  no-rules:\n    deny:\n");
    central.run.write(
        "central.yml",
        central.run.fill_placeholders(&without, central.port),
    );
    central.reload();

    for (method, path, body) in [
        ("PUT", "/v1/key/generate/predefined-key", json!({})),
        ("PUT", "/v1/key/create/new", Value::Null),
        ("DELETE", "/v1/key/delete/predefined-key", Value::Null),
        ("GET", "/v1/key/list/*", Value::Null),
        ("GET", "/v1/ready", Value::Null),
    ] {
        let answer = send_request(&edge, method, path, &body).await;
        assert_eq!(answer.status, 502, "{path}: {}", answer.text());
    }
    edge.until_logged(&["keystore.kes", &identity(EDGE)]);
}

#[test]
fn settings_that_conflict_with_a_central_server_are_rejected() {
    let run = TestDirectory::new();
    let edge = edge_config(&[free_port()], "{RUN}/server.crt", &api_key(EDGE));
    let (_, cluster) = single_node_config(&run)
        .split_once("cluster:")
        .map(|(a, b)| (a.to_owned(), b.to_owned()))
        .expect("a cluster");
    let said = startup_error(&run, &format!("{edge}\ncluster:{cluster}"));
    assert!(
        said.contains("a cluster cannot use a central KES server as its keystore"),
        "{said}"
    );

    run.write("edge.yml", run.fill_placeholders(&edge, 1));
    run.write(
        "fs.yml",
        run.fill_placeholders(recorded_config("http.yml"), 1),
    );
    std::fs::create_dir_all(run.path("hkeys")).expect("a directory");
    for (from, to) in [("edge.yml", "fs.yml"), ("fs.yml", "edge.yml")] {
        let mut command = run.command(&["migrate", "--from", from, "--to", to]);
        let output = output_within(&mut command, WAIT_TIMEOUT);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{said}");
        assert!(
            said.contains("neither exports keys nor imports them"),
            "{said}"
        );
    }
}

/// The edge server of a cluster keeps serving while each node is killed in turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_an_edge_server_keeps_serving_when_a_central_node_dies() {
    let mut cluster = Cluster::prepare(3);
    cluster.start_all();
    cluster.until_all_ready().await;
    let run = TestDirectory::new();
    for node in &cluster.nodes {
        run.write(
            &format!("ca/{}.crt", node.name),
            node.run.read("server.crt"),
        );
    }
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    // `allowall` is the test identity whose policy allows everything.
    let config = edge_config(&ports, "{RUN}/ca", &api_key("allowall"));
    let edge = Server::with_config(&run, "edge.yml", &config);
    send_expecting_success(&edge, "PUT", "/v1/key/create/key", &Value::Null).await;
    let generate = Request::new("PUT", "/v1/key/generate/key").body("{}");
    for (victim, node) in cluster.nodes.iter_mut().enumerate() {
        let witness =
            BackgroundClient::start(ClientSettings::named(edge.port, "admin"), generate.clone());
        node.kill();
        let began = Instant::now();
        let name = format!("/v1/key/create/without-{victim}");

        let wait = Wait::up_to(Duration::from_secs(20));
        loop {
            let answer = send_request(&edge, "PUT", &name, &Value::Null).await;
            // An earlier attempt that failed may still have created the key.
            if answer.status == 200 || answer.text().contains("key already exists") {
                break;
            }
            assert!(answer.status >= 500, "{}", answer.text());
            wait.retry(answer.text()).await;
        }

        eprintln!("created without node {victim} after {:?}", began.elapsed());
        witness
            .assert_served("generate", Duration::from_secs(6))
            .await;
        node.start();
        node.until_ready().await;
    }
}
