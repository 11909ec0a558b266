//! Tests the schema and levels of error log records, and that nothing is logged without a reason.

use std::time::Duration;

use serde_json::Value;

use crate::harness::cluster::{Cluster, FEATURE_LEVEL};
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::{Server, TestDirectory, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace, wait_for};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// Parses a log line and checks it against the schema in `reference/logs-and-spans.md`.
fn check_schema(line: &str) -> Value {
    let record: Value = serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
    for name in ["time", "level", "msg", "module"] {
        assert!(
            record[name].as_str().is_some_and(|text| !text.is_empty()),
            "{line}"
        );
    }
    let levels = ["DEBUG", "INFO", "WARN", "ERROR"];
    assert!(
        levels.contains(&record["level"].as_str().unwrap_or("")),
        "{line}"
    );

    for (name, value) in record.as_object().expect("an object") {
        match value {
            Value::String(_) => {}
            Value::Object(inner) => {
                assert!(["req", "trace"].contains(&name.as_str()), "{line}");
                assert!(inner.values().all(Value::is_string), "{line}");
            }
            _ => panic!("{name} is neither text nor a group: {line}"),
        }
    }
    record
}

/// A plain line that the command prints to stderr, as MinIO KES does.
const RELOAD_NOTICE: &str = "SIGHUP signal received. Reloading configuration...";

/// Parses the records in `stderr`, asserting that it contains nothing else except `RELOAD_NOTICE`.
fn records(stderr: &str) -> Vec<Value> {
    stderr
        .lines()
        .filter(|line| *line != RELOAD_NOTICE)
        .map(check_schema)
        .collect()
}

/// Returns whether `record` can result from starting on a busy machine: the first connections between nodes time out,
/// the first leader loses leadership, or a lagging node campaigns and is rejected.
fn is_slow_start(record: &Value) -> bool {
    let text = record["msg"].as_str().unwrap_or_default();
    text.starts_with("starting an election: ")
        || text.contains("leader changed from ")
        || text.ends_with("has committed entries that are missing on this node")
}

/// Returns whether `text` is the warning that the test configuration's allow-all policy also grants access to cluster
/// routes.
fn is_policy_warning(text: &str) -> bool {
    text.starts_with("policy 'all': the rule '/*' also allows ")
}

/// Returns whether `text` is the warning about unlocked memory, which depends on the machine.
fn is_swap_warning(text: &str) -> bool {
    text.starts_with("memory is not locked")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn an_idle_cluster_logs_nothing_beyond_its_start() {
    let mut cluster = Cluster::prepare(3);
    cluster.enable_json_logs();
    // Predefined keys would be created, and logged, at an unpredictable time after the start.
    cluster.remove_predefined_keys();
    cluster.start_all();
    cluster.until_all_ready().await;

    for index in 0..30 {
        let node = &cluster.nodes[index % 3];
        let created = node.call("PUT", &format!("/v1/key/create/k{index}")).await;
        assert_eq!(created.status, 200);
    }

    // Wait for the feature level to be raised, because the leader logs that too.
    let wait = Wait::up_to(WAIT_TIMEOUT);
    while cluster.nodes[0].status().await.expect("a status")["level"] != FEATURE_LEVEL {
        wait.assert_time_left("the final feature level");
        pace(Duration::from_millis(50)).await;
    }

    let mut before = Vec::new();
    for node in &mut cluster.nodes {
        before.push(records(&node.server().stderr()).len());
    }
    // Stay idle long enough for probes, heartbeats and watchers to run.
    pace(Duration::from_secs(12)).await;

    for (node, before) in cluster.nodes.iter_mut().zip(before) {
        let stderr = node.server().stderr();
        let records = records(&stderr);
        assert_eq!(records.len(), before, "{stderr}");
        for record in &records {
            let text = record["msg"].as_str().unwrap_or_default();
            let is_start = text == "cluster bootstrapped"
                || text.starts_with("the id of the new cluster is ")
                || text == "feature level of the cluster raised"
                || text.contains("will retry")
                || text.contains("waiting for")
                || is_policy_warning(text)
                || is_swap_warning(text)
                || text.starts_with("the keystore is new")
                // Caused by port checks, such as the one that the harness does at startup.
                || text.starts_with("http: TLS handshake error from ") && text.ends_with(": EOF");
            assert!(is_start || is_slow_start(record), "{record}");
        }
    }
}

/// Requests to a node that is still waiting for its cluster are not logged as failures of the node or its keystore.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_node_that_waits_for_its_cluster_logs_no_failure() {
    let mut cluster = Cluster::prepare(3);
    cluster.enable_json_logs();
    cluster.remove_predefined_keys();
    cluster.nodes[0].start();

    // The keystore is probed every 10 s, and failures since the last probe are logged then.
    let end = tokio::time::Instant::now() + Duration::from_secs(12);
    while tokio::time::Instant::now() < end {
        let ready = cluster.nodes[0].dial().get("/v1/ready").await;
        assert_eq!(ready.expect("an answer").status, 503);
        let created = cluster.nodes[0].call("PUT", "/v1/key/create/my-key").await;
        assert_eq!(created.status, 503);
        pace(Duration::from_millis(500)).await;
    }

    cluster.start_all();
    cluster.until_all_ready().await;

    for node in &mut cluster.nodes {
        let stderr = node.server().stderr();
        for record in records(&stderr) {
            let text = record["msg"].as_str().unwrap_or_default();
            let waits = text.starts_with("waiting for");
            let waits = waits || is_policy_warning(text) || is_swap_warning(text);
            let waits = waits || is_slow_start(&record);
            assert!(waits || record["level"] == "INFO", "{record}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_levels_change_per_module_by_reload_and_temporarily_by_command() {
    let run = TestDirectory::new();
    let config = recorded_config("http.yml").replace("error: on", "error: on\n  format: json");
    let server = Server::with_config(&run, "server.yml", &config);
    let stranger = ClientSettings::named(server.port, "unknown");
    let denied = Request::new("GET", "/v1/status")
        .header("traceparent", &format!("00-{TRACE}-00f067aa0ba902b7-01"));

    let told = || {
        records(&server.stderr())
            .into_iter()
            .filter(|record| record["level"] == "DEBUG")
            .collect::<Vec<_>>()
    };
    let deny = || async {
        let answer = stranger.request(&denied).await.expect("an answer");
        assert_eq!(answer.status, 403);
    };
    let kes = |args: &[&str]| {
        let admin = crate::harness::clients::certs::api_key("admin");
        let done = run.kes(server.port, &admin, args);
        assert!(done.status.success(), "{done:?}");
        String::from_utf8_lossy(&done.stdout).into_owned()
    };

    deny().await;
    let changed = kes(&["log", "level", "-k", "api=debug", "--for", "1h"]);
    assert!(changed.contains("DEBUG for "), "{changed}");
    assert_eq!(told(), Vec::<Value>::new());

    deny().await;
    let seen = wait_for("a record", WAIT_TIMEOUT, || told().pop());
    assert_eq!(seen["trace"]["id"], TRACE, "{seen}");
    assert_eq!(seen["req"]["id"].as_str().map(str::len), Some(16), "{seen}");
    assert_eq!(seen["module"], "api", "{seen}");

    // A reload resets the temporary log level and applies the configured levels.
    run.write("server.yml", run.fill_placeholders(&config, server.port));
    server.reload();
    let shown = kes(&["log", "level", "-k"]);
    assert_eq!(shown, "*          INFO\n");
    deny().await;

    let levels = config.replace("format: json", "format: json\n  levels: {api: debug}");
    run.write("server.yml", run.fill_placeholders(&levels, server.port));
    server.reload();
    assert_eq!(told().len(), 1);
    deny().await;
    wait_for("a second record", WAIT_TIMEOUT, || {
        (told().len() == 2).then_some(())
    });

    let stranger_sets = Request::new("PUT", "/v1/log/level").body("{}");
    let refused = stranger.request(&stranger_sets).await.expect("an answer");
    assert_eq!(refused.status, 403);
}

/// The request's identifiers also appear in records that another task writes far below the API layer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_request_is_one_record_with_its_identifiers() {
    let run = TestDirectory::new();
    let config = recorded_config("http.yml").replace("error: on", "error: on\n  format: json");
    let server = Server::with_config(&run, "server.yml", &config);
    let admin = ClientSettings::named(server.port, "admin");

    let broken = Request::new("PUT", "/v1/key/encrypt/predefined-key")
        .body("{bad")
        .header("traceparent", &format!("00-{TRACE}-00f067aa0ba902b7-01"));
    assert_eq!(admin.request(&broken).await.expect("an answer").status, 400);

    let of_request = || {
        records(&server.stderr())
            .into_iter()
            .filter(|record| record["trace"]["id"] == TRACE)
            .collect::<Vec<_>>()
    };
    wait_for("a record", WAIT_TIMEOUT, || {
        (!of_request().is_empty()).then_some(())
    });

    // Any further records of the first request are written before the response to the next one.
    assert_eq!(
        admin.get("/v1/status").await.expect("an answer").status,
        200
    );
    assert_eq!(of_request().len(), 1, "{:?}", of_request());
}
