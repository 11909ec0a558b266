//! Tests the rule that a keystore that has had keys, and is empty, is unavailable.

use std::sync::Arc;

use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::openbao::{config, create, send_request, set_up, usual_role};
use super::{fake_services, moto};
use crate::harness::clients::certs::hex;
use crate::harness::clients::requests::until_status;
use crate::harness::cluster::Cluster;
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::startup::check_config;
use crate::harness::server::{Server, TestDirectory, free_port};
use crate::harness::services::moto::Moto;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

const KEYS_MISSING: &str = "has had keys, and has none now";
const PREDEFINED_KEY: &str = "keys:\n  - name: predefined-key\n";
const DIRECTORY: &str = "keystore:\n  fs:\n    path: {RUN}/keys\n";

async fn assert_unavailable(server: &Server) {
    for (method, path) in [
        ("PUT", "generate/predefined-key"),
        ("PUT", "create/predefined-key"),
        ("DELETE", "delete/predefined-key"),
        ("GET", "list/*"),
    ] {
        let response = send_request(server, method, &format!("/v1/key/{path}")).await;
        assert_eq!(response.status, 503, "{path}: {}", response.text());
    }
}

async fn delete(server: &Server, name: &str) {
    let response = send_request(server, "DELETE", &format!("/v1/key/delete/{name}")).await;
    assert_eq!(response.status, 200, "{}", response.text());
}

async fn until_absent_key_gets(server: &Server, status: u16) {
    until_status(status, async || {
        send_request(server, "GET", "/v1/key/describe/absent").await
    })
    .await;
}

/// Checks the keystore of the configuration `single`, at a single server and in a cluster.
async fn check_keystore(run: &Arc<TestDirectory>, single: &str) {
    let section = &single[single.find("keystore:").expect("a keystore")..];
    let in_cluster = single_node_config(run) + section;
    // This server stands for anything else that can empty the keystore.
    let other_config = single
        .replace(PREDEFINED_KEY, "")
        .replace("keystore:\n", "keystore:\n  allow_missing_keys: true\n");
    let other = Server::with_config(run, "other.yml", &other_config);

    for (config, is_node) in [(single, false), (&in_cluster, true)] {
        // A new installation starts, and notices a loss while it runs.
        let server = Server::with_config(run, "server.yml", config);
        until_absent_key_gets(&server, 404).await;
        delete(&other, "predefined-key").await;
        until_absent_key_gets(&server, 503).await;
        assert_unavailable(&server).await;
        drop(server);

        // The next start serves nothing either, from its first request on.
        let waits_for_volume = section.contains("fs:");
        let (code, _, error) = check_config(run, "server.yml");
        assert_eq!(code == Some(0), is_node && !waits_for_volume, "{error}");
        assert!(error.contains(KEYS_MISSING), "{error}");
        // Without other members, a server opens no port while it waits for a volume.
        let server = if waits_for_volume {
            Server::start_without_waiting(run, free_port())
        } else {
            let server = Server::start_listening(run, free_port());
            assert_unavailable(&server).await;
            server
        };
        server.until_logged(&[KEYS_MISSING]);

        // The return of any key ends the outage.
        create(&other, "restored").await;
        server.until_up();
        until_status(200, async || {
            send_request(&server, "PUT", "/v1/key/generate/predefined-key").await
        })
        .await;

        // The server's own deletions explain an empty keystore, also after a restart.
        delete(&server, "restored").await;
        delete(&server, "predefined-key").await;
        drop(server);
        let without_keys = config.replace(PREDEFINED_KEY, "");
        let server = Server::with_config(run, "server.yml", &without_keys);
        create(&server, "lost").await;
        drop(server);

        // One start with the setting accepts a loss.
        delete(&other, "lost").await;
        let accepting =
            without_keys.replace("keystore:\n", "keystore:\n  allow_missing_keys: true\n");
        for config in [&accepting, &without_keys] {
            let server = Server::with_config(run, "server.yml", config);
            until_absent_key_gets(&server, 404).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_directory_is_unavailable() {
    let encrypted = "keystore:\n  encryptedfs:\n    masterKeyPath: {RUN}/master\n    masterKeyCipher: AES256\n    path: {RUN}/keys\n";
    for section in [DIRECTORY, encrypted] {
        let run = TestDirectory::new();
        run.write("master", [7; 32]);
        check_keystore(&run, &config(section)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_emptied_service_is_unavailable() {
    let check = async |case: fake_services::Case| {
        let run = TestDirectory::new();
        let service = (case.play)(&run);
        fake_services::set_environment(&run, &case, service.server());
        check_keystore(
            &run,
            &fake_services::documented_config(&case, service.server()),
        )
        .await;
    };

    // Give each case a thread, because the start of a server blocks, and would stall the handshakes
    // of the other cases.
    let runtime = tokio::runtime::Handle::current();
    std::thread::scope(|scope| {
        for case in fake_services::cases() {
            scope.spawn(|| runtime.block_on(check(case)));
        }
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn an_emptied_vault_is_unavailable() {
    let (run, _bao, config) = set_up(&usual_role());
    check_keystore(&run, &config).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn an_emptied_secrets_manager_is_unavailable() {
    let service = Moto::start();
    check_keystore(&TestDirectory::new(), &moto::documented_config(&service)).await;
}

/// Vault has lost one key, of which the cache has the last copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_reload_keeps_the_last_copy_of_a_predefined_key() {
    let (run, bao, config) = set_up(&usual_role());
    let server = Server::with_config(&run, "server.yml", &config.replace("20s", "5m"));
    create(&server, "other").await;
    let generate = async || send_request(&server, "PUT", "/v1/key/generate/predefined-key").await;
    assert_eq!(generate().await.status, 200);

    let entry = "kv/metadata/kes/predefined-key";
    bao.root_request("DELETE", entry, &json!({}));
    server.signal(rustix::process::Signal::HUP);
    server.until_logged(&["only this server's cache still has it"]);

    assert_eq!(generate().await.status, 200);
    let listing = send_request(&server, "GET", "/v1/key/list/*").await;
    assert_eq!(listing.json()["names"], json!(["other"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_node_follows_the_creations_and_deletions_of_the_others() {
    let mut cluster = Cluster::prepare(3);
    cluster.remove_predefined_keys();
    let directory = cluster.share_directory();
    cluster.start_all();
    cluster.until_all_ready().await;

    // The third node misses the deletion that empties the keystore.
    cluster.nodes[0].kes_committed("key create a");
    cluster.nodes[2].until_key_exists("a").await;
    cluster.nodes[2].kill();
    cluster.nodes[0].kes_committed("key rm --yes a");
    cluster.nodes[2].start();
    for node in &mut cluster.nodes {
        until_absent_key_gets(node.server(), 404).await;
    }

    // No client asks the other nodes for this key.
    cluster.nodes[0].kes_committed("key create b");
    for node in &cluster.nodes {
        wait_for("a note that names the new key", WAIT_TIMEOUT, || {
            let entries = std::fs::read_dir(node.run.path("data")).expect("a directory");
            let names_key = |entry: std::fs::DirEntry| {
                let (name, path) = (entry.file_name(), entry.path());
                // A note has a temporary name until it is synced.
                name.to_string_lossy().starts_with("used-keystore-")
                    && path.extension().is_none()
                    && std::fs::read_to_string(path).is_ok_and(|text| text.ends_with(" b"))
            };
            entries.flatten().any(names_key).then_some(())
        });
    }
    std::fs::remove_file(directory.join("b")).expect("removed");
    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    assert_unavailable(cluster.nodes[1].server()).await;
    for node in &mut cluster.nodes {
        until_absent_key_gets(node.server(), 503).await;
    }
    cluster.leader().await;
}

#[test]
fn a_note_of_the_previous_release_counts() {
    let run = TestDirectory::new();
    let directory = run.path("keys").display().to_string();
    let name = &hex(&Sha256::digest(&directory))[..32];
    std::fs::create_dir_all(run.path(".cache/kes/used-keystores")).expect("created");
    run.write(&format!(".cache/kes/used-keystores/{name}"), &directory);
    run.write(
        "server.yml",
        run.fill_placeholders(&config(DIRECTORY), free_port()),
    );

    let (code, _, error) = check_config(&run, "server.yml");
    assert!(code == Some(1) && error.contains(KEYS_MISSING), "{error}");
}

#[test]
fn a_server_without_a_cache_directory_warns() {
    let run = TestDirectory::new();
    run.write("file", "");
    run.set_variable("HOME", "file");
    run.write(
        "server.yml",
        run.fill_placeholders(&config(DIRECTORY), free_port()),
    );

    let (code, _, error) = check_config(&run, "server.yml");
    assert!(
        code == Some(0) && error.contains("CacheDirectory="),
        "{error}"
    );
}
