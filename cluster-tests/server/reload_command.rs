//! Tests `kes reload`: it succeeds only if every server and every member has applied all of its files.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rustix::process::Signal;
use serde_json::Value;

use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::requests::status_as;
use crate::harness::cluster::Cluster;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::inspection::audit_log::AUDIT;
use crate::harness::server::{Server, TestDirectory, free_port, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Runs `kes reload --json` with `flags` as `client`, checks the exit code, and returns the output.
#[track_caller]
fn reload_as(server: &Server, client: &str, flags: &[&str]) -> Value {
    let args = [&["reload", "-k", "--json"], flags].concat();
    let output = server.run.kes(server.port, &api_key(client), &args);
    let summary: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let is_applied = results(&summary).iter().all(|result| *result == "applied");
    assert_eq!(summary["ok"], is_applied, "{summary}");
    assert_eq!(output.status.code(), Some(i32::from(!is_applied)));
    summary
}

fn results(summary: &Value) -> Vec<&str> {
    summary["servers"]
        .as_array()
        .expect("servers")
        .iter()
        .map(|server| server["result"].as_str().expect("a result"))
        .collect()
}

/// Asserts that the admin's reload of `server` has `result`, and that the output contains `text`. Returns the output.
#[track_caller]
fn assert_reload(server: &Server, result: &str, text: &str) -> String {
    let summary = reload_as(server, "admin", &[]);
    assert_eq!(results(&summary), [result], "{summary}");
    assert!(summary.to_string().contains(text), "{summary}");
    summary.to_string()
}

fn rewrite(server: &Server, config: &str) {
    let run = &server.run;
    run.write("server.yml", run.fill_placeholders(config, server.port));
}

fn without_app(config: &str) -> String {
    config.replace(&identity("app"), &"a".repeat(64))
}

fn start(config: &str) -> (Arc<TestDirectory>, Server) {
    let run = TestDirectory::new();
    let server = Server::with_config(&run, "server.yml", config);
    (run, server)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_result_tells_whether_a_revocation_is_in_effect() {
    let config = recorded_config("http.yml");
    let ((run, server), revoked) = (start(config), without_app(config));

    rewrite(
        &server,
        &revoked.replace(&identity("ops"), &identity("allowall")),
    );
    assert_reload(&server, "failed", "already has a policy");
    assert_eq!(status_as(&server, "app").await, 200);
    let admin = ClientSettings::named(server.port, "admin");
    let response = admin.request(&Request::new("POST", "/v1/reload")).await;
    assert_eq!(response.expect("a response").status, 409);

    rewrite(&server, &format!("{revoked}unknown_setting: 1\n"));
    assert_reload(&server, "applied", "unknown_setting");
    assert_eq!(status_as(&server, "app").await, 403);

    rewrite(&server, &format!("{config}{AUDIT}"));
    assert_reload(&server, "partial", "'audit' require a restart");
    assert_eq!(status_as(&server, "app").await, 200);

    rewrite(&server, &revoked);
    std::fs::rename(run.path("hkeys"), run.path("moved")).expect("moved");
    run.write("hkeys", "");
    assert_reload(&server, "partial", "all other settings are applied");
    assert_eq!(status_as(&server, "app").await, 403);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_signal_or_a_new_admin_turns_on_a_verification_that_rejects_the_admin() {
    let config = recorded_config("http.yml");
    let verified = config.replace("tls:\n", "tls:\n  auth: on\n");
    let (_run, server) = start(config);
    let app = ClientSettings::named(server.port, "app");
    let is_rejected = async || app.request(&Request::new("GET", "/version")).await.is_err();

    rewrite(&server, &without_app(&verified));
    assert_reload(&server, "failed", "SIGHUP or a restart still applies");
    assert_eq!(status_as(&server, "app").await, 200, "nothing is applied");

    server.reload();
    assert!(is_rejected().await);
    rewrite(&server, config);
    server.reload();

    rewrite(
        &server,
        &verified.replace(&identity("admin"), &identity("unknown")),
    );
    assert_reload(&server, "applied", "the admin identity is now");
    assert!(is_rejected().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_quotes_no_secret_of_the_file() {
    const SECRET: &str = "hunter2";
    let config = recorded_config("http.yml");
    let (_run, server) = start(config);
    for broken in [
        config.replace("tls:\n", &format!("tls:\n  password: *{SECRET}\n")),
        config.replace("version: v1", &format!("version: {SECRET}")),
        config.replace("any: 5m0s", &format!("any: {SECRET}")),
    ] {
        rewrite(&server, &broken);
        let output = assert_reload(&server, "failed", "");
        assert!(!output.contains(SECRET), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_current_admin_may_reload_and_each_request_has_an_audit_record() {
    let config = format!("{}{AUDIT}", recorded_config("http.yml"))
        .replace("    - /*\n", "    - /*\n    - /v1/*\n    - /v1/reload\n");
    let (run, server) = start(&config);
    rewrite(
        &server,
        &config.replace(&identity("admin"), &identity("unknown")),
    );
    for client in ["allowall", "unknown"] {
        let summary = reload_as(&server, client, &[]);
        assert!(summary.to_string().contains("only the admin"), "{summary}");
    }
    assert_eq!(status_as(&server, "unknown").await, 403);
    assert_reload(
        &server,
        "applied",
        &format!("the admin identity is now {}", identity("unknown")),
    );
    assert_reload(&server, "failed", "only the admin");
    assert_eq!(results(&reload_as(&server, "unknown", &[])), ["applied"]);
    wait_for("five audit records", WAIT_TIMEOUT, || {
        (run.read("audit.jsonl").matches("/v1/reload").count() == 5).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_wait_for_a_hanging_reload_up_to_a_limit_and_do_not_delay_the_shutdown() {
    let (run, mut server) = start(recorded_config("http.yml"));
    std::fs::remove_file(run.path("server.yml")).expect("removed");
    let made = run.program("mkfifo", &["server.yml"]).status();
    assert!(made.expect("mkfifo").success());
    server.signal(Signal::HUP);
    server.until_logged(&["Reloading configuration"]);

    let (admin, request) = (
        ClientSettings::named(server.port, "admin"),
        Request::new("POST", "/v1/reload"),
    );
    let mut requests = (0..17)
        .map(|_| admin.request(&request))
        .collect::<FuturesUnordered<_>>();
    let first = requests.next().await.expect("a request");
    assert_eq!(first.expect("a response").status, 503);
    assert_eq!(
        server.stderr().matches("Reloading configuration").count(),
        1
    );

    server.signal(Signal::TERM);
    while let Some(response) = requests.next().await {
        assert_eq!(response.expect("a response").status, 503);
    }
    assert!(server.wait_for_exit(WAIT_TIMEOUT).success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_starting_server_and_a_development_server_apply_nothing() {
    let (run, port) = (TestDirectory::new(), free_port());
    let (before, _) = recorded_config("http.yml")
        .split_once("keystore:")
        .expect("a keystore");
    let vault = format!(
        "vault: {{ endpoint: 'http://127.0.0.1:{}', approle: {{ id: a, secret: b }} }}",
        free_port()
    );
    run.write(
        "server.yml",
        run.fill_placeholders(&format!("{before}keystore:\n  {vault}\n"), port),
    );
    assert_reload(
        &Server::start_blocked(&run, port),
        "failed",
        "still starting",
    );

    let server = Server::dev(&run);
    let banner = server.stdout();
    let key = banner
        .split_whitespace()
        .find(|word| word.starts_with("kes:v1:"));
    let output = run.kes(server.port, key.expect("an API key"), &["reload", "-k"]);
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.contains("not applied: a development server has no configuration file"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_must_respond() {
    let mut cluster = Cluster::start(3).await;
    let list = cluster.server_list();
    let all = ["--server", &list];
    let id = cluster.nodes[0].status().await.expect("a status")["cluster_id"].clone();
    for node in &mut cluster.nodes[..2] {
        // A member needs no restart for `cluster.id`.
        node.replace_in_config("\ncluster:\n", &format!("\ncluster:\n  id: {id}\n"));
        node.replace_in_config(&identity("app"), &"a".repeat(64));
        node.write_current_config();
    }
    let [first, second, third] = &mut cluster.nodes[..] else {
        panic!("three nodes")
    };
    // One address, such as that of a load balancer, reaches one member.
    let summary = reload_as(first.server(), "admin", &[]);
    assert_eq!(results(&summary), ["applied", "not_reached", "not_reached"]);
    assert_eq!(summary["servers"][1]["node"], "node2");
    assert_eq!(status_as(second.server(), "app").await, 200);

    let summary = reload_as(first.server(), "admin", &all);
    assert_eq!(results(&summary), ["applied"; 3]);
    assert_eq!(status_as(second.server(), "app").await, 403);
    // The file of the third node was not edited.
    let warning = summary["warnings"][0].as_str().expect("a warning");
    assert!(
        warning.contains("`policy` differs") && warning.contains("on node1, node2"),
        "{warning}"
    );

    // A reload needs no quorum.
    second.kill();
    third.kill();
    let summary = reload_as(first.server(), "admin", &all);
    assert_eq!(results(&summary)[0], "applied");
    assert_eq!(results(&summary)[1..], ["not_reached"; 4]);
}
