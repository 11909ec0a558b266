//! Tests servers that start while OpenBao is sealed, or with credentials that it rejects.

use std::time::Duration;

use serde_json::Value;

use super::openbao::{create, send_request, set_up, usual_role};
use crate::harness::cluster::Cluster;
use crate::harness::server::startup::{assert_serves, assert_waits_for, startup_error};
use crate::harness::server::{Server, TestDirectory, free_port, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// Returns the section `keystore` of a configuration that ends with it.
fn keystore_section(config: &str) -> &str {
    &config[config.find("keystore:").expect("a keystore")..]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_server_and_a_cluster_serve_as_soon_as_openbao_is_unsealed() {
    let (run, bao, config) = set_up(&usual_role());
    bao.seal();
    let port = free_port();
    run.write("server.yml", run.fill_placeholders(&config, port));
    let server = Server::start_blocked(&run, port);
    server.until_logged(&["Vault is sealed"]);
    assert_waits_for(&server, "the keystore").await;
    let mut cluster = Cluster::prepare(1);
    let node = &mut cluster.nodes[0];
    node.set_keystore(keystore_section(&config), false);
    node.start();
    assert_waits_for(node.server(), "the keystore").await;

    bao.unseal();
    assert_serves(&server).await;
    node.until_ready().await;
    node.until_key_exists("predefined-key").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn servers_start_while_only_the_new_keystore_of_a_migration_is_down() {
    let (run, bao, config) = set_up(&usual_role());
    create(
        &Server::with_config(&run, "server.yml", recorded_config("http.yml")),
        "old",
    )
    .await;
    let mut cluster = Cluster::start(1).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    bao.seal();

    let migrating =
        |path: &str| format!("{config}migrate:\n  from:\n    fs:\n      path: {{RUN}}/{path}\n");
    let server = Server::with_config(&run, "server.yml", &migrating("hkeys"));
    assert_eq!(
        send_request(&server, "PUT", "/v1/key/generate/old")
            .await
            .status,
        200
    );

    // The new keystore may have keys that the old one lacks.
    for path in ["/v1/key/generate/new", "/v1/key/create/new"] {
        assert_eq!(
            send_request(&server, "PUT", path).await.status,
            503,
            "{path}"
        );
    }

    node.set_keystore(keystore_section(&config), true);
    node.start();
    node.until_key_exists("predefined-key").await;

    // An empty directory may be a volume that is not mounted. Only the new keystore can show that.
    let (other, port) = (TestDirectory::new(), free_port());
    std::fs::create_dir(other.path("empty")).expect("a directory");
    other.write(
        "server.yml",
        other.fill_placeholders(&migrating("empty"), port),
    );
    assert_waits_for(&Server::start_blocked(&other, port), "the keystore").await;

    bao.unseal();
    server.until_logged(&["the keystore is available now"]);
    create(&server, "new").await;
    bao.root_request("GET", "kv/data/kes/new", &Value::Null);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn an_old_keystore_that_turns_out_to_be_outdated_is_no_longer_served() {
    let (run, bao, config) = set_up(&usual_role());
    create(
        &Server::with_config(&run, "server.yml", recorded_config("http.yml")),
        "old",
    )
    .await;
    create(
        &Server::with_config(&run, "server.yml", &config),
        "only-new",
    )
    .await;
    bao.seal();
    let migrating = format!("{config}migrate:\n  from:\n    fs:\n      path: {{RUN}}/hkeys\n");
    let server = Server::with_config(&run, "server.yml", &migrating);
    bao.unseal();

    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(100));
    while send_request(&server, "GET", "/v1/ready").await.status == 200 {
        wait.retry(server.stderr()).await;
    }

    for path in [
        "/v1/key/generate/old",
        "/v1/key/generate/only-new",
        "/v1/key/create/only-new",
    ] {
        assert_eq!(
            send_request(&server, "PUT", path).await.status,
            503,
            "{path}"
        );
    }
}

/// OpenBao locks a role after five rejected logins.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn restarts_with_a_rejected_secret_do_not_lock_the_role() {
    let (run, _bao, config) = set_up(&usual_role());
    let wrong = config.replace("      secret: ", "      secret: x");
    for start in 0..7 {
        let error = startup_error(&run, &wrong);
        assert!(error.contains("invalid role or secret ID"), "{error}");
        assert_eq!(error.contains("not sent again"), start > 0, "{error}");
    }
    create(&Server::with_config(&run, "server.yml", &config), "key").await;
}
