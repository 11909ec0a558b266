//! Tests the safeguards against losing a key: retention, confirmations, and the wait for members that may still use it.

use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::clients::certs::api_key;
use crate::harness::clients::keys::{assert_decrypts, decrypt, encrypt, rotate};
use crate::harness::clients::requests::{send, send_ok, until_status};
use crate::harness::cluster::Cluster;
use crate::harness::command::output::succeeded;
use crate::harness::command::pty::Terminal;
use crate::harness::http::ClientSettings;
use crate::harness::inspection::audit_log::{AUDIT, records_of};
use crate::harness::machine::proxy::LinkMode;
use crate::harness::machine::volume::DiskCopy;
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Creates the key `k`. Rotates it to wait for the feature level at which removed keys are kept.
async fn create_key(dial: &ClientSettings) {
    send_ok(dial, "PUT", "/v1/key/create/k", &Value::Null).await;
    rotate(dial, "k").await;
}

/// Starts a cluster of one node that has the key `k`. `more` is appended to its section `cluster`.
async fn start_with_key(run: &Arc<TestDirectory>, more: &str) -> (Server, ClientSettings) {
    let server = Server::with_config(run, "server.yml", &(single_node_config(run) + more));
    let dial = ClientSettings::named(server.port, "admin");
    create_key(&dial).await;
    (server, dial)
}

/// Removes the key `k`, and returns its description in the list of removed keys.
async fn remove_key(dial: &ClientSettings) -> Value {
    send_ok(dial, "DELETE", "/v1/key/delete/k", &Value::Null).await;
    send_ok(dial, "GET", "/v1/key/deleted/k", &Value::Null).await["keys"][0].clone()
}

/// Runs `kes key rm k` at a terminal, declines, and returns the output.
fn decline_removal(run: &TestDirectory, server: &Server) -> String {
    let mut command = run.command(&["key", "rm", "-k", "k"]);
    command.env("MINIO_KES_SERVER", server.address().to_string());
    let mut terminal = Terminal::spawn(command.env("MINIO_KES_API_KEY", api_key("admin")));
    terminal.type_in("n\n");
    wait_for("the command", WAIT_TIMEOUT, || {
        terminal.child.try_wait().expect("a status")
    });
    terminal.finish()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_final_removal_needs_a_confirmation() {
    let run = TestDirectory::new();
    let (server, dial) = start_with_key(&run, "  keep_deleted: 0s\n").await;
    let output = decline_removal(&run, &server);
    assert!(output.contains("cannot be restored afterwards"), "{output}");
    encrypt(&dial, "k").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_the_first_use_of_a_key_is_known_within_seconds() {
    let run = TestDirectory::new();
    let (server, dial) = start_with_key(&run, "").await;
    encrypt(&dial, "k").await;
    // Later uses are reported once a minute.
    wait_for("the last use", Duration::from_secs(30), || {
        let info = run.kes(
            server.port,
            &api_key("admin"),
            &["key", "info", "-k", "--json", "k"],
        );
        succeeded(&info).contains("last_use").then_some(())
    });
    let output = decline_removal(&run, &server);
    assert!(output.contains("was last used"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_names_both_keys_of_a_restore_under_another_name() {
    let run = TestDirectory::new();
    let (_server, dial) = start_with_key(&run, AUDIT).await;
    let body = json!({"id": remove_key(&dial).await["id"], "as": "other"});
    send_ok(&dial, "PUT", "/v1/key/restore/k", &body).await;
    let record = records_of(&run, "/v1/key/restore/k", 1).remove(0);
    assert_eq!(record["other_key"], "other", "{record}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_with_lost_keys_is_not_replaced() {
    let run = TestDirectory::new();
    let (mut server, dial) = start_with_key(&run, "").await;
    let snapshot = |server: &Server, verb| {
        run.kes(
            server.port,
            &api_key("admin"),
            &["cluster", "snapshot", verb, "-k", "daily"],
        )
    };
    server.pause();
    let old_disk = DiskCopy::of(&run.path("data"));
    server.signal(Signal::CONT);
    send_ok(&dial, "PUT", "/v1/key/create/newest", &Value::Null).await;
    succeeded(&snapshot(&server, "save"));

    server.kill();
    old_disk.restore_over(&run.path("data"));
    let server = Server::with_config(&run, "again.yml", &run.read("server.yml"));
    let dial = ClientSettings::named(server.port, "admin");
    until_status(404, async || {
        send(&dial, "GET", "/v1/key/describe/newest", &Value::Null).await
    })
    .await;
    let refused = snapshot(&server, "save");
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && message.contains("was not replaced"),
        "{message}"
    );
    succeeded(&snapshot(&server, "merge"));
    send_ok(&dial, "GET", "/v1/key/describe/newest", &Value::Null).await;
}

/// The section `keys` creates a lost key again, with another value. The test follows the manual from there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_predefined_key_that_was_lost_and_created_again_decrypts_all_data_after_a_merge() {
    let run = TestDirectory::new();
    let (mut server, _) = start_with_key(&run, "").await;
    server.kill();
    let old_disk = DiskCopy::of(&run.path("data"));

    let config = run.read("server.yml").replace("predefined-key", "later");
    let start_and_encrypt = async |file| {
        let server = Server::with_config(&run, file, &config);
        let dial = ClientSettings::named(server.port, "admin");
        until_status(200, async || {
            send(&dial, "GET", "/v1/key/describe/later", &Value::Null).await
        })
        .await;
        let ciphertext = encrypt(&dial, "later").await;
        (server, dial, ciphertext)
    };

    let kes = |server: &Server, command: &str| {
        run.kes(
            server.port,
            &api_key("admin"),
            &command.split(' ').collect::<Vec<_>>(),
        )
    };

    let (mut server, _, lost) = start_and_encrypt("first.yml").await;
    succeeded(&kes(&server, "cluster snapshot save -k daily"));

    server.kill();
    old_disk.restore_over(&run.path("data"));
    let (server, dial, newer) = start_and_encrypt("second.yml").await;

    let conflict = kes(&server, "cluster snapshot merge -k daily");
    let message = String::from_utf8_lossy(&conflict.stderr);
    assert!(
        conflict.status.code() == Some(3)
            && message.contains("'Two keys with one name' in operate/merge.md"),
        "{conflict:?}"
    );

    for command in [
        "key rm -k later",
        "cluster snapshot merge -k daily",
        "key restore -k --add later",
    ] {
        succeeded(&kes(&server, command));
    }
    assert_decrypts(&dial, "later", &lost).await;
    assert_decrypts(&dial, "later", &newer).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_longest_retention_of_all_members_applies() {
    let mut cluster = Cluster::prepare(3);
    cluster.nodes[2].replace_in_config("cluster:\n", "cluster:\n  keep_deleted: 0s\n");
    cluster.start_all();
    cluster.until_all_ready().await;
    let node = &mut cluster.nodes[2];
    create_key(&node.dial()).await;
    node.server()
        .until_logged(&["different settings", "keep_deleted"]);
    assert_eq!(remove_key(&node.dial()).await["purge_in_hours"], 721);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_node_does_not_reject_the_data_of_a_newer_key() {
    let (cluster, network) = Cluster::start_with_proxies(19).await;
    let (leader, dials) = (cluster.leader().await, cluster.dials());
    let isolated = (leader + 1) % 3;
    send_ok(&dials[leader], "PUT", "/v1/key/create/k", &Value::Null).await;
    encrypt(&dials[isolated], "k").await;
    for other in (0..3).filter(|other| *other != isolated) {
        network.set_both(isolated, other, LinkMode::Reset);
    }
    remove_key(&dials[leader]).await;
    send_ok(&dials[leader], "PUT", "/v1/key/create/k", &Value::Null).await;
    let ciphertext = encrypt(&dials[leader], "k").await;
    let response = decrypt(&dials[isolated], "k", &ciphertext).await;
    assert_eq!(response.status, 503, "{}", response.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_purge_waits_for_the_stale_reads_of_a_missing_member() {
    let mut cluster = Cluster::prepare(3);
    cluster.add_cluster_setting("stale_reads: 5s");
    cluster.start_all();
    cluster.until_all_ready().await;
    let leader = cluster.leader().await;
    let (dial, missing) = (cluster.nodes[leader].dial(), (leader + 1) % 3);
    create_key(&dial).await;
    cluster.nodes[missing].kill();
    let body = json!({"id": remove_key(&dial).await["id"]});
    let purge = async || send(&dial, "PUT", "/v1/key/purge/k", &body).await;
    let refused = purge().await;
    assert_eq!(refused.status, 409, "{}", refused.text());
    assert!(
        refused.text().contains(&cluster.nodes[missing].name),
        "{}",
        refused.text()
    );
    until_status(200, purge).await;
}
