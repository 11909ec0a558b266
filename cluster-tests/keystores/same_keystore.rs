//! Tests servers that find a different keystore than before: an empty directory instead of a volume, another master
//! key, or a directory that only one node sees.

use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::{Server, TestDirectory, free_port, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

/// Returns the standard configuration with `section` as the body of `keystore`.
fn with_keystore(section: &str) -> String {
    let (before, _) = recorded_config("http.yml")
        .split_once("keystore:")
        .expect("a keystore");
    format!("{before}keystore:\n{section}")
}

fn fs(path: &str) -> String {
    with_keystore(&format!("  fs:\n    path: {path}\n"))
}

fn encrypted_fs(master_key: &str, cipher: &str) -> String {
    with_keystore(&format!(
        "  encryptedfs:\n    path: {{RUN}}/sealed\n    masterKeyPath: {{RUN}}/{master_key}\n    \
         masterKeyCipher: {cipher}\n"
    ))
}

fn start(run: &std::sync::Arc<TestDirectory>, config: &str) -> Result<Server, String> {
    let port = free_port();
    run.write("server.yml", run.fill_placeholders(config, port));
    let args = ["server", "--config", "server.yml", "--addr"].map(str::to_owned);
    let address = format!("127.0.0.1:{port}");
    let args: Vec<String> = args.into_iter().chain([address]).collect();
    Server::try_start(run, port, &args)
}

/// Reloads the server with `config`, waits until it reports that the reload failed, and returns its error output.
#[track_caller]
fn reload_refused(server: &Server, config: &str) -> String {
    let refusals = |stderr: &str| stderr.matches("Failed to ").count();
    let before = refusals(&server.stderr());
    let run = &server.run;
    run.write("server.yml", run.fill_placeholders(config, server.port));
    server.signal(Signal::HUP);
    wait_for("the refusal", WAIT_TIMEOUT, || {
        let text = server.stderr();
        assert!(
            !server.stdout().contains("SIGHUP signal completed"),
            "{text}"
        );
        (refusals(&text) > before).then_some(text)
    })
}

async fn hmac(dial: &ClientSettings, name: &str) -> (u16, Value) {
    let request = Request::new("PUT", &format!("/v1/key/hmac/{name}")).body("{}");
    let answer = dial.request(&request).await.expect("an answer");
    (answer.status, answer.json()["hmac"].clone())
}

fn names(directory: &Path) -> Vec<String> {
    std::fs::read_dir(directory)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").file_name())
        .map(|name| name.into_string().expect("text"))
        .filter(|name| !name.starts_with('.'))
        .collect()
}

#[test]
fn a_new_empty_keystore_is_logged_with_its_absolute_path() {
    let run = TestDirectory::new();
    let server = start(&run, &fs("./keys")).expect("a server");
    let path = run.path("keys").display().to_string();
    let stdout = server.stdout();
    assert!(
        stdout.contains(&format!("Filesystem: {path}\n")),
        "{stdout}"
    );
    let empty = format!("the keystore is new: there were no keys in Filesystem: {path}.");
    let created = "the predefined key 'predefined-key' did not exist and was created";
    server.until_logged(&[&empty, created]);
    drop(server);
    // A second start reports neither a new keystore nor the creation of the predefined key.
    let server = start(&run, &fs("./keys")).expect("a server");
    let stderr = server.stderr();
    assert!(
        !stderr.contains("keystore is new") && !stderr.contains("was created"),
        "{stderr}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_does_not_switch_to_an_empty_keystore() {
    let run = TestDirectory::new();
    let config = fs("{RUN}/keys");
    let server = start(&run, &config).expect("a server");
    let dial = ClientSettings::named(server.port, "admin");
    let before = hmac(&dial, "predefined-key").await;
    assert_eq!(before.0, 200);

    // Simulate a typo in the path, or a different working directory.
    let elsewhere = fs("{RUN}/kyes");
    let refusal = reload_refused(&server, &elsewhere);
    let path = run.path("kyes").display().to_string();
    assert!(
        refusal.contains(&path) && refusal.contains("allow_missing_keys: true"),
        "{refusal}"
    );
    assert_eq!(names(Path::new(&path)), [""; 0], "nothing was created");
    assert_eq!(hmac(&dial, "predefined-key").await, before);

    // The volume is unmounted, and its mount point is empty.
    std::fs::rename(run.path("keys"), run.path("volume")).expect("renamed");
    std::fs::create_dir(run.path("keys")).expect("a directory");
    reload_refused(&server, &config);
    assert_eq!(names(&run.path("keys")), [""; 0], "nothing was created");
    std::fs::remove_dir(run.path("keys")).expect("empty");
    std::fs::rename(run.path("volume"), run.path("keys")).expect("renamed");
    run.write("server.yml", run.fill_placeholders(&config, server.port));
    server.reload();
    assert_eq!(hmac(&dial, "predefined-key").await, before);

    // The switch succeeds if it is explicitly allowed.
    let permitted = with_keystore("  allow_missing_keys: true\n  fs:\n    path: {RUN}/kyes\n");
    run.write("server.yml", run.fill_placeholders(&permitted, server.port));
    server.reload();
    let after = hmac(&dial, "predefined-key").await;
    assert!(after.0 == 200 && after != before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undecryptable_stored_keys_are_not_client_errors() {
    let run = TestDirectory::new();
    run.write("master", [7; 32]);
    run.write("other", [8; 32]);
    let config = encrypted_fs("master", "AES256");
    let server = start(&run, &config).expect("a server");
    let dial = ClientSettings::named(server.port, "admin");

    let generate = Request::new("PUT", "/v1/key/generate/predefined-key").body("{}");
    let data_key = dial.request(&generate).await.expect("an answer").json();
    let create = Request::new("PUT", "/v1/key/create/spoiled");
    assert_eq!(dial.request(&create).await.expect("an answer").status, 200);

    // A reload with another master key, another cipher, or `fs` on the same directory is refused.
    let wrong = [
        (
            encrypted_fs("other", "AES256"),
            format!("masterKeyPath '{}'", run.path("other").display()),
        ),
        (
            encrypted_fs("master", "ChaCha20"),
            "masterKeyCipher".to_owned(),
        ),
        (fs("{RUN}/sealed"), "encryptedfs".to_owned()),
    ];
    for (config, text) in &wrong {
        let refusal = reload_refused(&server, config);
        assert!(refusal.contains(text), "{text}: {refusal}");
    }

    // A damaged file is a keystore error (502), and doesn't affect other keys.
    let file = run.path("sealed").join("spoiled");
    let mut content = std::fs::read(&file).expect("a file");
    content[0] ^= 1;
    std::fs::write(&file, content).expect("a file");
    let decrypt = Request::new("PUT", "/v1/key/decrypt/spoiled")
        .body(json!({ "ciphertext": data_key["ciphertext"] }).to_string());
    let answer = dial.request(&decrypt).await.expect("an answer");
    assert_eq!(answer.status, 502, "{}", answer.text());
    let named = format!("masterKeyPath '{}'", run.path("master").display());
    server.until_logged(&["'spoiled'", &named]);

    // A valid ciphertext with the wrong context is still a client error (400).
    let decrypt = Request::new("PUT", "/v1/key/decrypt/predefined-key")
        .body(json!({ "ciphertext": data_key["ciphertext"], "context": "eA==" }).to_string());
    let answer = dial.request(&decrypt).await.expect("an answer");
    assert_eq!(answer.status, 400, "{}", answer.text());
    drop(server);

    // The server doesn't start with the wrong configurations either.
    for (config, text) in &wrong {
        let output = start(&run, config).err().expect("it does not start");
        assert!(output.contains(text), "{text}: {output}");
    }

    let server = start(&run, &config).expect("a server");
    let dial = ClientSettings::named(server.port, "admin");
    let decrypt = Request::new("PUT", "/v1/key/decrypt/predefined-key")
        .body(json!({ "ciphertext": data_key["ciphertext"] }).to_string());
    let answer = dial.request(&decrypt).await.expect("an answer");
    assert_eq!(answer.json()["plaintext"], data_key["plaintext"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_key_that_another_server_replaced_is_not_used_any_more() {
    let run = TestDirectory::new();
    let servers = [(); 2].map(|()| start(&run, &fs("{RUN}/keys")).expect("a server"));
    let [first, second] = servers
        .each_ref()
        .map(|server| ClientSettings::named(server.port, "admin"));
    let create = Request::new("PUT", "/v1/key/create/k");
    assert_eq!(first.request(&create).await.expect("created").status, 200);
    let before = hmac(&first, "k").await;
    assert_eq!(hmac(&second, "k").await, before);
    let delete = Request::new("DELETE", "/v1/key/delete/k");
    assert_eq!(first.request(&delete).await.expect("deleted").status, 200);
    assert_eq!(first.request(&create).await.expect("created").status, 200);
    let after = hmac(&first, "k").await;
    assert_ne!(before, after);
    // The deadline is much shorter than the cache lifetime of a key.
    let wait = Wait::up_to(Duration::from_secs(15)).every(Duration::from_millis(100));
    loop {
        // Keep using the key, because an unused key would expire from the cache anyway.
        let seen = hmac(&second, "k").await;
        if seen == after {
            return;
        }

        wait.retry("the deleted key is still used").await;
    }
}

/// Configures each node's own `mnt` directory as its keystore, to simulate a mounted volume.
fn use_mounts_as_keystore(cluster: &mut Cluster, migrate: bool) {
    for node in &mut cluster.nodes {
        node.set_keystore("keystore:\n  fs:\n    path: {RUN}/mnt\n", migrate);
    }
}

fn mount(node: &Node, volume: &Path) {
    std::os::unix::fs::symlink(volume, node.run.path("mnt")).expect("a link");
}

/// Tries to create a key, retrying on 503 for up to `limit`. Returns the status and body of the last response.
async fn create(node: &Node, name: &str, limit: Duration) -> (u16, String) {
    let wait = Wait::up_to(limit).every(Duration::from_millis(100));
    loop {
        let answer = node.call("PUT", &format!("/v1/key/create/{name}")).await;
        if answer.status != 503 || wait.is_over() {
            return (answer.status, answer.text());
        }
        wait.pause().await;
    }
}

/// All nodes use the same path, but on each node it is a local directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_a_directory_of_their_own_create_no_keys() {
    let mut cluster = Cluster::prepare(3);
    use_mounts_as_keystore(&mut cluster, false);
    cluster.start_all();
    for node in &mut cluster.nodes {
        let told = "this node does not see the same keystore as";
        wait_for("the warning", WAIT_TIMEOUT, || {
            node.server().stderr().contains(told).then_some(())
        });
    }
    for node in &cluster.nodes {
        let answer = create(node, "k", Duration::from_secs(1)).await;
        assert_eq!(answer.0, 503, "{answer:?}");
        assert_eq!(names(&node.run.path("mnt")), [""; 0], "{}", node.name);
    }
}

/// One node starts without its keystore volume.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_its_volume_serves_nothing() {
    let mut cluster = Cluster::prepare(3);
    use_mounts_as_keystore(&mut cluster, false);
    let volume = cluster.nodes[0].run.path("volume");
    std::fs::create_dir(&volume).expect("a directory");
    cluster.nodes.iter().for_each(|node| mount(node, &volume));
    cluster.start_all();
    cluster.until_all_ready().await;
    assert_eq!(create(&cluster.nodes[2], "k", WAIT_TIMEOUT).await.0, 200);
    let before = hmac(&cluster.nodes[0].dial(), "k").await;

    let last = &mut cluster.nodes[2];
    last.stop();
    std::fs::remove_file(last.run.path("mnt")).expect("a link");
    last.start();
    wait_for("the warning", WAIT_TIMEOUT, || {
        let stderr = last.server().stderr();
        let told = "this node does not see the same keystore as node1, node2";
        stderr.contains(told).then_some(())
    });
    // The node neither reports the key as missing nor creates it again.
    assert_eq!(hmac(&last.dial(), "k").await.0, 503);
    assert_eq!(create(last, "k", Duration::from_secs(1)).await.0, 503);
    assert_eq!(names(&last.run.path("mnt")), [""; 0]);
    // The other nodes keep working.
    assert_eq!(
        create(&cluster.nodes[0], "other", WAIT_TIMEOUT).await.0,
        200
    );
    assert_eq!(hmac(&cluster.nodes[1].dial(), "k").await, before);

    // Mount the volume again.
    let last = &mut cluster.nodes[2];
    std::fs::remove_dir_all(last.run.path("mnt")).expect("removed");
    mount(last, &volume);
    last.reload();
    last.until_ready().await;
    assert_eq!(hmac(&last.dial(), "k").await, before);

    // A reload that would switch to a different directory is refused.
    std::fs::remove_file(last.run.path("mnt")).expect("a link");
    std::fs::create_dir(last.run.path("mnt")).expect("a directory");
    std::fs::copy(volume.join("k"), last.run.path("mnt").join("k")).expect("a copy");
    last.server().signal(Signal::HUP);
    wait_for("the refusal", WAIT_TIMEOUT, || {
        let stderr = last.server().stderr();
        let told = "server configuration: cluster: this node does not see the same keystore as";
        stderr.contains(told).then_some(())
    });
}

/// Migrating to a directory that only one node sees would delete the replicated copies and leave all keys on one disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_do_not_migrate_to_a_directory_that_one_node_sees() {
    let mut cluster = Cluster::start(3).await;
    assert_eq!(create(&cluster.nodes[0], "k", WAIT_TIMEOUT).await.0, 200);
    let before = hmac(&cluster.nodes[0].dial(), "k").await;
    use_mounts_as_keystore(&mut cluster, true);
    cluster.nodes.iter_mut().for_each(Node::reload);
    let output = cluster.nodes[1].kes(&["cluster", "migrate", "to-keystore", "-k"]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "it began: {stderr}");
    assert!(
        stderr.contains("node1") && stderr.contains("node3") && stderr.contains("same keystore"),
        "{stderr}"
    );
    for node in &cluster.nodes {
        assert_eq!(hmac(&node.dial(), "k").await, before);
    }

    // With a shared volume, the migration works. If a node loses the volume, the cut-over is refused.
    let volume = cluster.nodes[0].run.path("volume");
    std::fs::create_dir(&volume).expect("a directory");
    for node in &mut cluster.nodes {
        // The directory may not be empty: a node briefly puts a file there to check that the other nodes see it.
        std::fs::remove_dir_all(node.run.path("mnt")).expect("removed");
        mount(node, &volume);
        node.reload();
    }
    let output = cluster.nodes[1].kes(&["cluster", "migrate", "to-keystore", "-k"]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");

    let wait = Wait::up_to(WAIT_TIMEOUT);
    while cluster.nodes[0].status().await.expect("a status")["migration"]["step"] != "complete" {
        wait.retry("the migration does not complete").await;
    }

    let last = &mut cluster.nodes[2];
    last.stop();
    std::fs::remove_file(last.run.path("mnt")).expect("a link");
    last.start();
    let output = cluster.nodes[1].kes(&["cluster", "migrate", "cut-over", "-k"]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && stderr.contains("node3"),
        "{stderr}"
    );
    for node in &cluster.nodes[..2] {
        assert_eq!(hmac(&node.dial(), "k").await, before);
    }
}
