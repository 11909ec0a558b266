//! Tests `kes diagnose`, and the log lines and status that must agree with it. `cluster-tests/rigs/incidents/run.sh` has more incidents.

use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::clients::certs::{api_key, identity, server_pem_with_lifetime};
use crate::harness::clients::keys::rotate;
use crate::harness::clients::requests::send_ok;
use crate::harness::cluster::Cluster;
use crate::harness::command::diagnose::{findings, kes, printed, until_finding};
use crate::harness::http::{ClientSettings, Request};
use crate::harness::inspection::audit_log::config_with_audit_log;
use crate::harness::inspection::canary::{import, use_key_and_collect_secrets};
use crate::harness::server::single_node::generate_root_key;
use crate::harness::server::{Server, TestDirectory, free_port, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Findings that a busy test machine can cause.
const CAUSED_BY_LOAD: [&str; 4] = [
    "process_paused",
    "slow_disk",
    "slow_network",
    "leader_changes",
];

/// Sends a request for `/v1/key/PATH` as `client`, and returns the status of the response.
async fn put(server: &Server, client: &str, path: &str, body: &Value) -> u16 {
    let request = Request::new("PUT", &format!("/v1/key/{path}")).body(body.to_string());
    ClientSettings::named(server.port, client)
        .request(&request)
        .await
        .expect("a response")
        .status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn failing_members_are_named_until_the_quorum_is_lost() {
    let mut cluster = Cluster::prepare(3);
    for node in &mut cluster.nodes {
        node.replace_in_config("- /v1/metrics", "- /v1/diagnose");
    }
    cluster.start_all();
    cluster.until_all_ready().await;

    let [first, second, third] = &mut cluster.nodes[..] else {
        panic!("three nodes")
    };
    let server = &*first.server();
    let is_harmless = |finding: &Value| {
        finding["severity"] == "note" || CAUSED_BY_LOAD.iter().any(|code| finding["code"] == *code)
    };
    wait_for("a healthy cluster", WAIT_TIMEOUT, || {
        findings(server, "ops")
            .iter()
            .all(is_harmless)
            .then_some(())
    });
    until_finding(server, "failure_tolerance", "survives the failure of 1");
    assert_eq!(
        findings(server, "app")[0]["code"],
        "server_rejects_diagnosis"
    );

    second.replace_in_config("/v1/key/describe/x", "/v1/key/describe/y");
    second.reload();
    until_finding(server, "settings_differ", "on node1, node3");

    // A rotation of the root key takes three restarts.
    for _ in 0..3 {
        third.stop();
        third.start();
    }
    assert!(
        !until_finding(server, "restarted", "node3")
            .to_string()
            .contains("without a shutdown")
    );

    for _ in 0..3 {
        third.kill();
        third.start();
    }
    third.server().until_logged(&["ended without a shutdown"]);
    until_finding(server, "crash_loop", "without a shutdown");

    third.server().pause();
    until_finding(server, "member_unreachable", "node3");
    until_finding(server, "failure_tolerance", "no further failure");

    third.kill();
    second.kill();
    until_finding(server, "member_stopped", "is not running");
    assert_eq!(
        until_finding(server, "no_quorum", "1 of 3")["nodes"],
        json!(["node2", "node3"])
    );

    let deadline = "stops serving keys in";
    until_finding(server, "node_without_quorum", deadline);
    server.until_logged(&[deadline, "not in sync with the cluster"]);
    assert!(!server.stderr().contains("keystore is offline"));
    for command in ["status", "cluster status", "cluster diagnose"] {
        assert!(printed(server, command).contains(deadline), "{command}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_node_is_one_finding() {
    let mut cluster = Cluster::start(3).await;
    let command = format!("diagnose --json --server {}", cluster.server_list());
    cluster.nodes[2].stop();
    let server = &*cluster.nodes[0].server();
    let is_problem = |finding: &Value| {
        finding["severity"] != "note" && CAUSED_BY_LOAD.iter().all(|code| finding["code"] != *code)
    };
    let problem = wait_for("a single problem", WAIT_TIMEOUT, || {
        let diagnosis: Value = serde_json::from_str(&printed(server, &command)).expect("JSON");
        let mut findings = diagnosis["findings"].as_array().expect("findings").clone();
        findings.retain(is_problem);
        findings.pop().filter(|_| findings.is_empty())
    });
    assert_eq!(problem["code"], "member_stopped");
    assert_eq!(problem["nodes"], json!(["node3"]));
    assert!(!problem.to_string().contains("release"), "{problem}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_waits_to_be_added_logs_the_command() {
    let mut cluster = Cluster::start(1).await;
    let founder = format!("    node1: {}\n", cluster.nodes[0].cluster_address());
    let (second, third) = (free_port(), free_port());
    cluster.add("node2", second, &founder);
    cluster.add(
        "node3",
        third,
        &format!("{founder}    node3: 127.0.0.1:{third}\n"),
    );
    for node in &mut cluster.nodes[1..] {
        node.start();
        let command = format!(
            "`kes cluster join {} {}`",
            node.name,
            node.cluster_address()
        );
        node.server()
            .until_logged(&["this node waits to be added", &command]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_purge_of_a_version_warns_of_recent_requests_for_it() {
    let mut cluster = Cluster::start(1).await;
    let admin = cluster.nodes[0].dial();
    let server = &*cluster.nodes[0].server();
    let plaintext = json!({"plaintext": "aGk="});
    for key in ["my-app", "other"] {
        assert_eq!(printed(server, &format!("key create {key}")), "");
    }
    let old = send_ok(&admin, "PUT", "/v1/key/encrypt/my-app", &plaintext).await;
    for key in ["my-app", "my-app", "other"] {
        rotate(&admin, key).await;
    }

    let versions = ["my-app 2", "other 1", "my-app 1"];
    for version in versions {
        for verb in ["disable", "rm"] {
            assert_eq!(
                printed(server, &format!("key version {verb} {version}")),
                ""
            );
        }
    }
    assert_eq!(put(server, "app", "decrypt/my-app", &old).await, 400);
    until_finding(server, "disabled_key", "kes key version restore my-app 1");

    // With `--yes`, the command only warns, and still purges.
    for version in versions {
        let output = kes(
            server,
            "admin",
            &format!("key version purge --yes {version}"),
        );
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{errors}");
        assert!(output.stdout.is_empty());
        let warns = errors.contains("in the last hour") && errors.contains(&identity("app"));
        assert_eq!(warns, version == "my-app 1", "{version}: {errors}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unusable_key_is_named_with_its_client_and_the_command_that_helps() {
    let mut cluster = Cluster::start(1).await;
    let admin = cluster.nodes[0].dial();
    let server = &*cluster.nodes[0].server();
    assert_eq!(printed(server, "key create my-app"), "");
    let body = send_ok(
        &admin,
        "PUT",
        "/v1/key/encrypt/my-app",
        &json!({"plaintext": "aGk="}),
    )
    .await;
    rotate(&admin, "my-app").await;

    for (change, status, code, advice) in [
        (
            "key version disable my-app 1",
            400,
            "disabled_key",
            "kes key version enable my-app 1",
        ),
        (
            "key version rm my-app 1",
            400,
            "disabled_key",
            "kes key version restore my-app 1",
        ),
        (
            "key disable my-app",
            403,
            "disabled_key",
            "kes key enable my-app",
        ),
        (
            "key rm --yes my-app",
            404,
            "removed_key",
            "kes key restore my-app",
        ),
        (
            "key create --yes my-app",
            400,
            "bad_ciphertext",
            "kes key restore --add my-app",
        ),
    ] {
        assert_eq!(printed(server, change), "");
        assert_eq!(put(server, "app", "decrypt/my-app", &body).await, status);
        let finding = until_finding(server, code, advice);
        assert_eq!(finding["client"], identity("app"));
        assert_eq!(finding["keys"], json!(["my-app"]));
        server.until_logged(&[advice]);
        assert_eq!(
            printed(server, "key info my-app").contains(advice),
            status == 404
        );
    }

    until_finding(server, "removed_key", "restore --add my-app");
    assert_eq!(printed(server, "key restore --add my-app"), "");
    assert_eq!(
        until_finding(server, "removed_key", "works again")["severity"],
        "note"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_bodies_are_logged_up_to_a_limit_for_each_client() {
    let server = Server::with_recorded_config("http.yml");
    let body = json!({"plaintext": 1});
    for _ in 0..110 {
        assert_eq!(put(&server, "allowall", "encrypt/my-app", &body).await, 400);
    }
    assert_eq!(put(&server, "admin", "encrypt/other", &body).await, 400);
    server.until_logged(&["/v1/key/encrypt/other"]);
    let log = server.stderr();
    assert_eq!(log.matches("/v1/key/encrypt/my-app").count(), 100);
    assert_eq!(log.matches("has reached its limit").count(), 1);
    let finding = until_finding(&server, "invalid_body", "110 times");
    assert_eq!(finding["client"], identity("allowall"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn floods_of_rejected_requests_hide_no_other_client() {
    let (server, body) = (Server::with_recorded_config("http.yml"), json!({}));
    for number in 0..30 {
        let path = format!("generate/my-app-{number}");
        assert_eq!(put(&server, "unknown", &path, &body).await, 403);
        assert_eq!(put(&server, "app", &path, &body).await, 404);
    }
    assert_eq!(
        put(&server, "ed25519", "generate/%1B[31m", &body).await,
        403
    );
    assert_eq!(put(&server, "allowall", "generate/last", &body).await, 404);
    server.until_logged(&["reached its limit of 20", "key 'last' does not exist"]);
    assert_eq!(server.stderr().matches("access denied").count(), 2);
    assert_eq!(server.stderr().matches("does not exist").count(), 21);
    until_finding(&server, "missing_key", "30 times");
    until_finding(&server, "denied", "30 times");
    let text = printed(&server, "diagnose");
    assert!(text.contains("[31m") && !text.contains('\x1b'), "{text:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_that_end_are_named() {
    let run = TestDirectory::new();
    let (certificate, key) = server_pem_with_lifetime(Duration::from_secs(3600));
    run.write("server.crt", certificate);
    run.write("server.key", key);
    let server = Server::with_config(&run, "server.yml", recorded_config("http.yml"));
    until_finding(&server, "server_certificate", "critical");
    assert!(printed(&server, "status").contains("certificate valid until"));

    let owner = format!("identity {0}, subject 'CN={0}'", identity("admin"));
    assert_eq!(put(&server, "old", "create/key", &Value::Null).await, 200);
    until_finding(&server, "expired_certificate", &owner);
    server.until_logged(&[&owner]);

    let strict = Server::with_recorded_config("http-auth.yml");
    assert!(
        ClientSettings::named(strict.port, "old")
            .get("/version")
            .await
            .is_err()
    );
    strict.until_logged(&["TLS handshake error", &owner]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edited_audit_log_causes_no_outage_and_a_broken_one_hides_no_other_failure() {
    let run = TestDirectory::new();
    std::fs::create_dir(run.path("log")).expect("a directory");
    let server = Server::with_config(
        &run,
        "server.yml",
        &config_with_audit_log("required", "{RUN}/log/audit"),
    );
    assert_eq!(
        put(&server, "admin", "create/first", &Value::Null).await,
        200
    );
    run.write("copy", run.read("log/audit").replace("first", "edited"));
    std::fs::rename(run.path("copy"), run.path("log/audit")).expect("replaced");
    assert_eq!(
        put(&server, "admin", "create/second", &Value::Null).await,
        200
    );
    until_finding(&server, "audit_changed", "kes audit verify");
    let mut older = std::fs::read_dir(run.path("log"))
        .expect("a directory")
        .filter_map(|entry| std::fs::read_to_string(entry.ok()?.path()).ok());
    assert!(older.any(|content| content.contains("edited")));

    for directory in ["log", "hkeys"] {
        std::fs::rename(run.path(directory), run.path(&format!("{directory}.moved")))
            .expect("moved");
    }
    until_finding(&server, "audit_not_writable", "No such file");
    until_finding(&server, "keystore", "hkeys");
    wait_for("both phases", WAIT_TIMEOUT, || {
        printed(&server, "status")
            .contains("audit log not writable, keystore")
            .then_some(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bundle_has_the_files_of_all_nodes_and_no_secret() {
    const PLANTED: &str = "planted-secret";
    let mut cluster = Cluster::prepare(3);
    cluster.enable_debug_logs();
    cluster.append_config_section(&format!("# {PLANTED}\nx-unused: {PLANTED}\n"));
    let root_key = format!("value: {}", cluster.root_key.trim());
    cluster.nodes[1].replace_in_config("file: {RUN}/root.key", &root_key);
    cluster.nodes[1].replace_in_config("tls:\n", &format!("tls:\n  password: {PLANTED}\n"));
    cluster.nodes[2].replace_in_config("tls:\n", "tls:\n  password: ${PASSWORD}\n");
    cluster.nodes[2].run.set_variable("PASSWORD", PLANTED);
    cluster.start_all();
    cluster.until_all_ready().await;

    import(&cluster.nodes[0], "canary").await;
    let secrets = use_key_and_collect_secrets(&cluster).await;

    let reloading = cluster.nodes[1].server();
    reloading
        .run
        .write("server.yml", format!("version: {PLANTED}"));
    reloading.signal(Signal::HUP);
    reloading.until_logged(&["Failed to reload"]);

    let server = &*cluster.nodes[0].server();
    // An API key that is sent as a name gets into the reason of a denial.
    let mistake = format!("generate/{}", api_key("app"));
    assert_eq!(put(server, "app", &mistake, &json!({})).await, 403);

    let (command, path) = (
        "cluster diagnose --bundle support.tar",
        server.run.path("support.tar"),
    );
    assert!(!kes(server, "allowall", command).status.success() && !path.exists());
    let archive = wait_for("the files of all nodes", WAIT_TIMEOUT, || {
        std::fs::write(&path, "").expect("emptied");
        kes(server, "admin", command);
        Some(server.run.read("support.tar")).filter(|text| text.matches("/error.log").count() == 3)
    });

    let root_key = server.run.read("root.key");
    let refused = kes(server, "admin", "cluster diagnose --bundle root.key");
    let complaint = String::from_utf8_lossy(&refused.stderr);
    assert!(complaint.contains("file exists"), "{complaint}");
    assert!(server.run.read("root.key") == root_key);

    assert_eq!(
        path.metadata().expect("a file").permissions().mode() & 0o777,
        0o600
    );
    for (name, text) in [
        ("findings.txt", "generate/kes:v1:…"),
        ("node1/error.log", "generate/kes:v1:…"),
        ("node2/error.log", "the reload has failed"),
        ("node2/settings.txt", "cluster.root_key.value: (hidden)"),
        ("node3/settings.txt", "tls.password: (hidden)"),
        ("node3/metrics.txt", "kes_raft_term"),
        ("node3/status.json", "free_bytes"),
    ] {
        assert!(file_in(&archive, name).contains(text), "{name}");
    }

    let response = ClientSettings::named(server.port, "admin")
        .get("/v1/diagnose/bundle")
        .await;
    let tls_key = server.run.read("server.key");
    let texts = [
        PLANTED,
        &api_key("app")[7..],
        &api_key("admin")[7..],
        tls_key.lines().nth(1).expect("PEM"),
    ];
    for output in [archive, response.expect("a response").text()] {
        assert_eq!(
            secrets
                .iter()
                .find_map(|secret| secret.found_in(output.as_bytes())),
            None
        );
        assert_eq!(texts.iter().find(|text| output.contains(**text)), None);
    }
}

/// Returns the content of the file `name` in a bundle.
fn file_in(archive: &str, name: &str) -> String {
    let mut archive = tar::Archive::new(archive.as_bytes());
    let mut entry = archive
        .entries()
        .expect("an archive")
        .map(|entry| entry.expect("an entry"))
        .find(|entry| entry.path().expect("a path").ends_with(name))
        .expect(name);
    let mut content = String::new();
    entry.read_to_string(&mut content).expect("text");
    content
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_that_would_prevent_a_start_and_a_failed_reload_are_reported() {
    let mut cluster = Cluster::start(1).await;
    let server = &*cluster.nodes[0].server();
    let (run, config) = (&server.run, server.run.read("server.yml"));
    generate_root_key(run, "other.key");
    let other_id = format!("{config}  id: {}\n", "ab".repeat(16));

    for (file, content, code, text) in [
        ("server.key", "", "cannot_restart", "tls.key"),
        (
            "root.key",
            &run.read("other.key"),
            "cannot_restart",
            "is missing from",
        ),
        ("server.yml", "{", "cannot_restart", "configuration file"),
        ("server.yml", &other_id, "cluster_id_differs", "abab"),
    ] {
        let original = run.read(file);
        run.write(file, content);
        until_finding(server, code, text);
        run.write(file, original);
    }

    run.write("server.yml", "{");
    server.signal(Signal::HUP);
    server.until_logged(&["level=ERROR", "the reload has failed"]);
    run.write("server.yml", config);
    until_finding(server, "reload_failed", "kes server --check");
    let metrics = ClientSettings::named(server.port, "admin")
        .get("/v1/metrics")
        .await;
    assert!(
        metrics
            .expect("metrics")
            .text()
            .contains("kes_config_reload_failed 1")
    );

    server.reload();
    wait_for("the end of the findings", WAIT_TIMEOUT, || {
        let text = printed(server, "diagnose --json");
        let codes = ["cannot_restart", "cluster_id_differs", "reload_failed"];
        codes.iter().all(|code| !text.contains(code)).then_some(())
    });
}
