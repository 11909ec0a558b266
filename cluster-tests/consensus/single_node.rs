//! Tests a single-node cluster: a standalone server that stores its keys durably.

use std::process::Output;
use std::sync::Arc;

use rustix::process::Signal;
use serde_json::json;

use crate::harness::clients::certs::{api_key, decode_base64};
use crate::harness::clients::load::{BLOCKED_THRESHOLD, BackgroundClient};
use crate::harness::command::output::json_of;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::inspection::canary::CANARY;
use crate::harness::inspection::files::{contains_bytes, files_below};
use crate::harness::inspection::stored_secrets::{encrypted_record_samples, files_with};
use crate::harness::server::single_node::{generate_root_key, single_node_config};
use crate::harness::server::{Server, TestDirectory, free_port, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

async fn import_canary(dial: &ClientSettings) {
    let body = json!({"key": CANARY, "cipher": "AES256"}).to_string();
    let request = Request::new("PUT", "/v1/key/import/canary").body(body);
    let answer = dial.request(&request).await.expect("import");
    assert_eq!(answer.status, 200, "{}", answer.text());
}

/// No key material appears in the data directory, the logs or the configuration directory. The root key appears only in
/// its own file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_material_is_never_written_in_plaintext() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    let mut server = Server::with_config(&run, "server.yml", &config);
    let dial = ClientSettings::named(server.port, "admin");

    import_canary(&dial).await;
    let describe = dial.get("/v1/key/describe/canary").await.expect("describe");
    assert_eq!(describe.status, 200);

    server.signal(Signal::TERM);
    assert_eq!(server.wait_for_exit(WAIT_TIMEOUT).code(), Some(0));

    let raw = decode_base64(CANARY);
    let hex: String = raw.iter().map(|byte| format!("{byte:02x}")).collect();
    let root = run.read("root.key");
    let root = root.trim();
    let secret = root.rsplit(':').next().expect("the key");
    let needles: [&[u8]; 5] = [
        &raw[..16],
        &raw[16..],
        &CANARY.as_bytes()[..20],
        hex.as_bytes(),
        secret.as_bytes(),
    ];

    let files = files_below(run.dir());
    assert!(
        files
            .iter()
            .any(|(_, content)| contains_bytes(content, b"canary"))
    );
    for (path, content) in &files {
        for (number, needle) in needles.iter().enumerate() {
            let is_root_file = number == 4 && path.ends_with("root.key");
            assert!(
                is_root_file || !contains_bytes(content, needle),
                "{path}: needle {number}"
            );
        }
    }
}

/// Starts `kes server` with `config`, asserts that it refuses to start, and returns its error output.
fn assert_startup_refused(run: &Arc<TestDirectory>, config: &str) -> String {
    let port = free_port();
    run.write("refused.yml", run.fill_placeholders(config, port));
    let address = format!("127.0.0.1:{port}");
    let args = ["server", "--config", "refused.yml", "--addr", &address];
    let output = output_within(&mut run.command(&args), WAIT_TIMEOUT);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(output.stdout.is_empty(), "a banner: {output:?}");
    String::from_utf8(output.stderr).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_root_key_is_refused_and_changes_nothing() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    let mut server = Server::with_config(&run, "server.yml", &config);
    import_canary(&ClientSettings::named(server.port, "admin")).await;

    // A reload with a different root key fails, and the old key stays in use.
    generate_root_key(&run, "other.key");
    let other = config.replace("root.key", "other.key");
    run.write("server.yml", run.fill_placeholders(&other, server.port));
    server.signal(Signal::HUP);
    wait_for("the refusal", WAIT_TIMEOUT, || {
        server
            .stderr()
            .contains("Failed to update server configuration")
            .then_some(())
    });
    assert!(
        server
            .stderr()
            .contains("which is not configured on this node"),
        "{}",
        server.stderr()
    );
    let dial = ClientSettings::named(server.port, "admin");
    let request = Request::new("PUT", "/v1/key/generate/canary").body("{}");
    assert_eq!(dial.request(&request).await.expect("generate").status, 200);
    server.signal(Signal::TERM);
    assert_eq!(server.wait_for_exit(WAIT_TIMEOUT).code(), Some(0));

    // Startup with a different root key fails too.
    let output = assert_startup_refused(&run, &other);
    assert!(
        output.contains("which is not configured on this node"),
        "{output}"
    );
    let server = Server::with_config(&run, "server.yml", &config);
    let dial = ClientSettings::named(server.port, "admin");
    assert_eq!(dial.request(&request).await.expect("generate").status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_servers_cannot_share_a_data_directory() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    let _server = Server::with_config(&run, "server.yml", &config);
    // Use a different cluster port, so that only the data directory conflicts.
    let (_, address) = config
        .split_once("address: 127.0.0.1:")
        .expect("an address");
    let (_, address) = address
        .split_once("address: 127.0.0.1:")
        .expect("the cluster's");
    let port: String = address.chars().take_while(char::is_ascii_digit).collect();
    let elsewhere = config.replace(&port, &free_port().to_string());
    let output = assert_startup_refused(&run, &elsewhere);
    assert!(output.contains("Error: cluster: "), "{output}");
}

/// The data directory contains no plaintext keys of an external keystore, although every create goes through the
/// cluster. A restart can't switch between the cluster and an external keystore.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_in_the_cluster_or_an_external_keystore_but_not_both() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    let fronted = format!("{config}keystore:\n  fs:\n    path: {{RUN}}/keys\n");
    let mut server = Server::with_config(&run, "server.yml", &fronted);
    import_canary(&ClientSettings::named(server.port, "admin")).await;
    server.signal(Signal::TERM);
    assert_eq!(server.wait_for_exit(WAIT_TIMEOUT).code(), Some(0));
    assert!(run.path("keys/canary").is_file() && run.path("keys/predefined-key").is_file());
    let stored = run.read("keys/canary");
    let raw = decode_base64(CANARY);
    for (path, content) in files_below(&run.path("data")) {
        for needle in [&raw[..16], &raw[16..], &stored.as_bytes()[..40]] {
            assert!(!contains_bytes(&content, needle), "{path}");
        }
    }
    let output = assert_startup_refused(&run, &config);
    assert!(
        output.contains("add the `keystore` of the other"),
        "{output}"
    );

    let other = config.replace("{RUN}/data", "{RUN}/other");
    let mut server = Server::with_config(&run, "server.yml", &other);
    server.signal(Signal::TERM);
    assert_eq!(server.wait_for_exit(WAIT_TIMEOUT).code(), Some(0));
    let output = assert_startup_refused(&run, &fronted.replace("{RUN}/data", "{RUN}/other"));
    assert!(output.contains("remove `keystore`"), "{output}");
}

/// A reload can switch to an external keystore with different keys, but only if that is explicitly allowed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_can_switch_to_another_external_keystore() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    let fronted = format!("{config}keystore:\n  fs:\n    path: {{RUN}}/keys\n");
    let server = Server::with_config(&run, "server.yml", &fronted);
    let dial = ClientSettings::named(server.port, "admin");
    import_canary(&dial).await;

    let next = fronted.replace("{RUN}/keys", "{RUN}/next");
    run.write("server.yml", run.fill_placeholders(&next, server.port));
    server.signal(Signal::HUP);
    wait_for("the refusal", WAIT_TIMEOUT, || {
        let stderr = server.stderr();
        stderr.contains("`allow_missing_keys: true`").then_some(())
    });
    assert!(!run.path("next/predefined-key").exists());

    let next = next.replace("keystore:\n", "keystore:\n  allow_missing_keys: true\n");
    run.write("server.yml", run.fill_placeholders(&next, server.port));
    server.signal(Signal::HUP);
    wait_for("the reload", WAIT_TIMEOUT, || {
        server
            .stdout()
            .contains("SIGHUP signal completed")
            .then_some(())
    });

    let describe = dial.get("/v1/key/describe/canary").await.expect("describe");
    assert_eq!(describe.status, 404, "{}", describe.text());

    import_canary(&dial).await;
    assert!(run.path("next/canary").is_file());
    wait_for("the predefined key", WAIT_TIMEOUT, || {
        run.path("next/predefined-key").is_file().then_some(())
    });
}

/// A reload keeps the cluster and its data. Keys can still be deleted and recreated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_keeps_the_cluster() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    let server = Server::with_config(&run, "server.yml", &config);
    let dial = ClientSettings::named(server.port, "admin");
    import_canary(&dial).await;
    let more = config.replace(
        "- name: predefined-key",
        "- name: predefined-key\n  - name: late",
    );
    run.write("server.yml", run.fill_placeholders(&more, server.port));
    server.reload();
    for name in ["canary", "late"] {
        // Predefined keys are created asynchronously after the reload.
        let path = format!("/v1/key/describe/{name}");

        let wait = Wait::up_to(WAIT_TIMEOUT);
        while dial.get(&path).await.expect("describe").status != 200 {
            wait.assert_time_left(format!("no key {name}"));
        }
    }
    let delete = Request::new("DELETE", "/v1/key/delete/canary");
    assert_eq!(dial.request(&delete).await.expect("delete").status, 200);
    assert_eq!(dial.request(&delete).await.expect("again").status, 404);
    let generate = Request::new("PUT", "/v1/key/generate/canary").body("{}");
    assert_eq!(dial.request(&generate).await.expect("generate").status, 404);
    import_canary(&dial).await;
    assert_eq!(dial.request(&generate).await.expect("generate").status, 200);
}

/// Runs a `kes` client command as the admin against `server`.
fn kes(server: &Server, args: &[&str]) -> Output {
    server.run.kes(server.port, &api_key("admin"), args)
}

/// Rotates the root key while the server serves. Afterwards the old key is not needed, and decrypts nothing that
/// remains on disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_root_key_can_be_rotated_and_then_deleted() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    let mut server = Server::with_config(&run, "server.yml", &config);
    let dial = ClientSettings::named(server.port, "admin");
    import_canary(&dial).await;
    let mut connection = dial.connect().await.expect("connect");
    for number in 0..200 {
        let create = Request::new("PUT", &format!("/v1/key/create/many-{number}"));
        assert_eq!(
            connection.exchange(&create).await.expect("create").status,
            200
        );
    }
    let hmac = Request::new("PUT", "/v1/key/hmac/many-7").body("{}");
    let before = dial.request(&hmac).await.expect("hmac").json()["hmac"].clone();

    // There is no new root key to rotate to yet.
    let nothing = kes(&server, &["cluster", "root-key", "rotate", "-k"]);
    assert!(!nothing.status.success());
    let complaint = String::from_utf8_lossy(&nothing.stderr).into_owned();
    assert!(
        complaint.contains("is already the active one"),
        "{complaint}"
    );

    // Configure the new root key first, followed by the old one.
    generate_root_key(&run, "new.key");
    let both = format!("{}{}", run.read("new.key"), run.read("root.key"));
    run.write("root.key", &both);
    server.reload();
    let database = std::fs::read(run.path("data/db/db")).expect("the database");
    let old = encrypted_record_samples(&database, "canary");
    assert!(!old.is_empty(), "nothing sealed was found");
    assert!(!files_with(&run, &old).is_empty(), "the search fails");
    let load = BackgroundClient::start(dial.clone(), hmac.clone());
    let rotated = json_of(&kes(&server, &["cluster", "root-key", "rotate", "-k"]));
    assert_eq!(rotated["epoch"], 2, "{rotated}");
    // 200 keys, the canary and the predefined key.
    assert_eq!(rotated["resealed"], 202, "{rotated}");
    wait_for("a disk without older records", WAIT_TIMEOUT, || {
        let status = json_of(&kes(&server, &["cluster", "status", "--json", "-k"]));
        status["root_key"]["old_records"].is_null().then_some(())
    });
    load.assert_served("during the rotation and after it", BLOCKED_THRESHOLD)
        .await;
    assert_eq!(files_with(&run, &old), Vec::<String>::new());

    // Restart from disk without the old root key.
    server.signal(Signal::TERM);
    assert_eq!(server.wait_for_exit(WAIT_TIMEOUT).code(), Some(0));
    run.write("root.key", run.read("new.key"));
    let server = Server::with_config(&run, "server.yml", &config);
    let dial = ClientSettings::named(server.port, "admin");
    let mut connection = dial.connect().await.expect("connect");
    for number in 0..200 {
        let request = Request::new("PUT", &format!("/v1/key/generate/many-{number}")).body("{}");
        let answer = connection.exchange(&request).await.expect("generate");
        assert_eq!(answer.status, 200, "{number}: {}", answer.text());
    }
    let after = dial.request(&hmac).await.expect("hmac").json()["hmac"].clone();
    assert_eq!(before, after, "another key than before the rotation");
    let status = json_of(&kes(&server, &["cluster", "status", "--json", "-k"]));
    assert_eq!(status["root_key"]["epoch"], 2, "{status}");
    assert_eq!(status["root_key"]["rotating"], false, "{status}");
}

/// If the root key file is lost without a copy, the server can still rotate to a new root key, using the old one in its
/// memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_lost_root_key_file_is_reported_and_can_be_replaced() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    let mut server = Server::with_config(&run, "server.yml", &config);
    import_canary(&ClientSettings::named(server.port, "admin")).await;
    let hmac = Request::new("PUT", "/v1/key/hmac/canary").body("{}");
    let before = ClientSettings::named(server.port, "admin")
        .request(&hmac)
        .await;
    let before = before.expect("hmac").json()["hmac"].clone();

    std::fs::remove_file(run.path("root.key")).expect("remove");
    wait_for("the alarm", WAIT_TIMEOUT, || {
        server.stderr().contains("is missing from").then_some(())
    });
    let status = || json_of(&kes(&server, &["cluster", "status", "--json", "-k"]));
    assert_eq!(status()["health"], "degraded");
    let problem = status()["root_key"]["problem"].clone();
    assert!(
        problem
            .as_str()
            .is_some_and(|text| text.contains("no such file")),
        "{problem}"
    );
    let saved = kes(&server, &["cluster", "snapshot", "save", "-k", "backup"]);
    assert!(saved.status.success(), "{saved:?}");
    let note = String::from_utf8_lossy(&saved.stderr).into_owned();
    assert!(
        note.contains("only with its root key, which may be lost"),
        "{note}"
    );

    // A new root key alone is refused. Together with the `in-memory` keyword, it becomes the rotation target.
    generate_root_key(&run, "new.key");
    run.write("root.key", run.read("new.key"));
    server.signal(Signal::HUP);
    wait_for("the refusal", WAIT_TIMEOUT, || {
        server
            .stderr()
            .contains("which is not configured on this node")
            .then_some(())
    });
    run.write("root.key", format!("{}in-memory\n", run.read("new.key")));
    server.reload();
    let rotated = json_of(&kes(&server, &["cluster", "root-key", "rotate", "-k"]));
    assert_eq!(rotated["epoch"], 2, "{rotated}");
    run.write("root.key", run.read("new.key"));
    server.reload();

    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        let current = status();
        if current["health"] == "healthy" {
            break;
        }

        wait.assert_time_left(current);
    }

    server.signal(Signal::TERM);
    assert_eq!(server.wait_for_exit(WAIT_TIMEOUT).code(), Some(0));
    let server = Server::with_config(&run, "server.yml", &config);
    let after = ClientSettings::named(server.port, "admin")
        .request(&hmac)
        .await;
    assert_eq!(after.expect("hmac").json()["hmac"], before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_shows_the_one_member() {
    let run = TestDirectory::new();
    let server = Server::with_config(&run, "server.yml", &single_node_config(&run));

    let status = json_of(&kes(&server, &["cluster", "status", "--json", "-k"]));
    assert_eq!(status["health"], "healthy", "{status}");
    assert_eq!(status["leader"], "node1", "{status}");
    assert_eq!(status["keys"], 1, "{status}");
    assert_eq!(status["members"][0]["role"], "leader", "{status}");
    assert_eq!(status["members"][0]["voter"], true, "{status}");

    // Only the admin may use the route, regardless of policies. A server without a cluster doesn't have the route.
    let allowed_all = ClientSettings::named(server.port, "allowall");
    let denied = allowed_all
        .get("/v1/cluster/status")
        .await
        .expect("an answer");
    assert_eq!(denied.status, 403, "{}", denied.text());

    let plain = Server::with_recorded_config("http.yml");
    let admin = ClientSettings::named(plain.port, "admin");
    let none = admin.get("/v1/cluster/status").await.expect("an answer");
    assert_eq!(
        (none.status, none.text().as_str()),
        (404, "404 page not found\n")
    );
    let routes = admin.get("/v1/api").await.expect("routes");
    assert!(!routes.text().contains("/v1/cluster"), "{}", routes.text());
}
