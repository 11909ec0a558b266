//! Tests removed, restored and disabled keys: all nodes agree on their state, and purged keys disappear from disk.

use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::clients::certs::api_key;
use crate::harness::clients::keys::{assert_decrypts, decrypt, encrypt, rotate};
use crate::harness::clients::requests::{send, send_ok, until_status};
use crate::harness::cluster::Cluster;
use crate::harness::command::output::succeeded;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::inspection::stored_secrets::{encrypted_record_samples, files_with};
use crate::harness::machine::proxy::LinkMode;
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, until};
use crate::keys::rotation::hmac;

const PAUSE: Duration = Duration::from_millis(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_key_can_be_restored_on_any_node_even_if_its_name_was_reused() {
    let mut cluster = Cluster::start(3).await;
    let dials = cluster.dials();
    send_ok(&dials[0], "PUT", "/v1/key/create/k", &Value::Null).await;
    // Rotate the key to wait for the feature level at which removed keys can be restored.
    rotate(&dials[0], "k").await;
    let sum = hmac(&dials[0], "k").await;
    let old = encrypt(&dials[1], "k").await;

    succeeded(&cluster.nodes[0].kes(&["key", "rm", "-k", "k"]));
    for dial in &dials {
        until_status(404, async || decrypt(dial, "k", &old).await).await;
    }
    let listed = cluster.nodes[1].kes(&["key", "ls", "-k", "--deleted", "--json"]);
    let listed: Value = serde_json::from_str(&succeeded(&listed)).expect("JSON");
    assert_eq!(listed[0]["name"], "k", "{listed}");
    assert_eq!(listed[0]["purge_in_hours"], 721, "{listed}");

    succeeded(&cluster.nodes[2].kes(&["key", "restore", "-k", "k"]));
    for dial in &dials {
        assert_decrypts(dial, "k", &old).await;
        assert_eq!(hmac(dial, "k").await, sum);
    }

    // Remove the key and create a new one with the same name.
    succeeded(&cluster.nodes[1].kes(&["key", "rm", "-k", "k"]));
    send_ok(&dials[2], "PUT", "/v1/key/create/k", &Value::Null).await;
    // Nodes that used the removed key learn of the new key a moment later.
    for dial in &dials {
        until_status(400, async || decrypt(dial, "k", &old).await).await;
    }
    let new = encrypt(&dials[0], "k").await;

    let refused = cluster.nodes[0].kes(&["key", "restore", "-k", "k"]);
    let complaint = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        !refused.status.success() && complaint.contains("--add"),
        "{complaint}"
    );

    succeeded(&cluster.nodes[0].kes(&["key", "restore", "-k", "--add", "--hmac", "k"]));
    for restarted in [false, true] {
        if restarted {
            crate::harness::cluster::Node::kill_together(&mut cluster.nodes);
            cluster.start_all();
            cluster.until_all_ready().await;
        }
        for dial in &dials {
            until_status(200, async || decrypt(dial, "k", &old).await).await;
            assert_decrypts(dial, "k", &new).await;
            assert_eq!(hmac(dial, "k").await, sum);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disabled_key_or_version_is_unusable_until_it_is_enabled() {
    let cluster = Cluster::start(3).await;
    let dials = cluster.dials();
    send_ok(&dials[0], "PUT", "/v1/key/create/k", &Value::Null).await;
    let first = encrypt(&dials[0], "k").await;
    rotate(&dials[0], "k").await;
    let second = encrypt(&dials[0], "k").await;
    let kes =
        |node: usize, args: &[&str]| cluster.nodes[node].kes(&[&["key"], args, &["-k"]].concat());

    succeeded(&kes(1, &["version", "disable", "k", "1"]));
    for dial in &dials {
        until_status(400, async || decrypt(dial, "k", &first).await).await;
        assert_decrypts(dial, "k", &second).await;
    }
    let encrypting = kes(1, &["version", "disable", "k", "2"]);
    let complaint = String::from_utf8_lossy(&encrypting.stderr).into_owned();
    assert!(complaint.contains("rotate the key first"), "{complaint}");
    succeeded(&kes(2, &["version", "rm", "k", "1"]));
    succeeded(&kes(0, &["version", "restore", "k", "1"]));
    succeeded(&kes(0, &["version", "enable", "k", "1"]));
    for dial in &dials {
        until_status(200, async || decrypt(dial, "k", &first).await).await;
    }

    succeeded(&kes(0, &["disable", "k"]));
    for dial in &dials {
        until_status(403, async || decrypt(dial, "k", &first).await).await;
        let body = json!({"plaintext": ""});
        let refused = send(dial, "PUT", "/v1/key/encrypt/k", &body).await;
        assert_eq!(
            (refused.status, refused.text().contains("key is disabled")),
            (403, true)
        );
    }
    succeeded(&kes(1, &["enable", "k"]));
    for dial in &dials {
        until_status(200, async || decrypt(dial, "k", &first).await).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purged_key_is_gone_from_the_disk() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    let mut server = Server::with_config(&run, "server.yml", &config);
    let dial = ClientSettings::named(server.port, "admin");
    for key in ["secret", "kept"] {
        send_ok(&dial, "PUT", &format!("/v1/key/create/{key}"), &Value::Null).await;
    }
    rotate(&dial, "kept").await;
    let kept = encrypt(&dial, "kept").await;
    let parts = || {
        encrypted_record_samples(
            &std::fs::read(run.path("data/db/db")).expect("the database"),
            "secret",
        )
    };

    let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
    while parts().is_empty() {
        wait.retry("nothing sealed was found").await;
    }

    let parts = parts();
    let kes = |server: &Server, args: &[&str]| run.kes(server.port, &api_key("admin"), args);
    succeeded(&kes(&server, &["key", "rm", "-k", "secret"]));
    assert!(
        !files_with(&run, &parts).is_empty(),
        "it could not be restored"
    );
    succeeded(&kes(&server, &["key", "purge", "--yes", "-k", "secret"]));

    let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
    loop {
        let files = files_with(&run, &parts);
        if files.is_empty() {
            break;
        }

        wait.retry(format!("{files:?}")).await;
    }

    let refused = kes(&server, &["key", "restore", "-k", "secret"]);
    assert!(!refused.status.success(), "{refused:?}");

    server.signal(Signal::TERM);
    assert_eq!(server.wait_for_exit(WAIT_TIMEOUT).code(), Some(0));
    let server = Server::with_config(&run, "server.yml", &config);
    let dial = ClientSettings::named(server.port, "admin");
    until_status(200, async || decrypt(&dial, "kept", &kept).await).await;
}

/// A partitioned node doesn't know that a key or version was removed. Its clients still encrypt with that key, so a
/// purge would lose their data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn nothing_is_purged_while_a_member_may_encrypt_with_it() {
    let (mut cluster, network) = Cluster::start_with_proxies(3).await;
    let dials = cluster.dials();
    for key in ["other", "rotated", "removed"] {
        let path = format!("/v1/key/create/{key}");
        send_ok(&dials[0], "PUT", &path, &Value::Null).await;
    }
    // Rotate a key to wait for the feature level at which removed keys can be restored.
    rotate(&dials[0], "other").await;
    let leader = cluster.leader().await;
    let isolated = (leader + 1) % 3;
    let (admin, client) = (&dials[leader], &dials[isolated]);
    for key in ["rotated", "removed"] {
        encrypt(client, key).await;
    }

    for other in (0..3).filter(|other| *other != isolated) {
        network.set_both(isolated, other, LinkMode::Reset);
    }
    let first = json!({"version": 1});
    rotate(admin, "rotated").await;
    send_ok(admin, "PUT", "/v1/key/disable/rotated", &first).await;
    send_ok(admin, "PUT", "/v1/key/remove/rotated", &first).await;
    send_ok(admin, "DELETE", "/v1/key/delete/removed", &Value::Null).await;
    let with_version = encrypt(client, "rotated").await;
    let with_key = encrypt(client, "removed").await;

    let refused = send(admin, "PUT", "/v1/key/purge/rotated", &first).await;
    let name = &cluster.nodes[isolated].name;
    assert_eq!(refused.status, 409, "{}", refused.text());
    assert!(refused.text().contains(name), "{}", refused.text());
    let kes = |args: &[&str]| cluster.nodes[leader].kes(&[&["key"], args, &["-k"]].concat());
    let refused = kes(&["purge", "--yes", "removed"]);
    let complaint = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        !refused.status.success()
            && complaint.contains(name)
            && complaint.contains("--skip-member-check"),
        "{complaint}"
    );

    network.set_all(LinkMode::Pass);
    until_status(404, async || decrypt(client, "removed", &with_key).await).await;
    succeeded(&kes(&["restore", "removed"]));
    assert_decrypts(admin, "removed", &with_key).await;
    succeeded(&kes(&["version", "restore", "rotated", "1"]));
    succeeded(&kes(&["version", "enable", "rotated", "1"]));
    assert_decrypts(admin, "rotated", &with_version).await;

    // The purge succeeds once all members know of the removal.
    succeeded(&kes(&["version", "disable", "rotated", "1"]));
    succeeded(&kes(&["version", "rm", "rotated", "1"]));
    succeeded(&kes(&["version", "purge", "--yes", "rotated", "1"]));
    cluster.nodes[isolated].kill();
    let kes = |args: &[&str]| cluster.nodes[leader].kes(&[&["key"], args, &["-k"]].concat());
    succeeded(&kes(&["rm", "removed"]));
    succeeded(&kes(&["purge", "--yes", "--skip-member-check", "removed"]));
    let left = send_ok(admin, "GET", "/v1/key/deleted/*", &Value::Null).await;
    assert_eq!(left["keys"], json!([]), "{left}");
}

/// `KES_TEST_HOUR_MS` shortens an hour to 300 ms.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_rotated_and_purged_on_schedule() {
    let run = TestDirectory::new();
    run.set_variable("KES_TEST_HOUR_MS", "300");
    let config = single_node_config(&run) + "  keep_deleted: 1h\n  rotate_keys: 2h\n";
    let server = Server::with_config(&run, "server.yml", &config);
    let dial = ClientSettings::named(server.port, "admin");
    send_ok(&dial, "PUT", "/v1/key/create/old", &Value::Null).await;
    rotate(&dial, "old").await;
    // The rotation above waited for the feature level at which new keys get a rotation schedule.
    send_ok(&dial, "PUT", "/v1/key/create/k", &Value::Null).await;
    let first = encrypt(&dial, "k").await;
    send_ok(&dial, "DELETE", "/v1/key/delete/old", &Value::Null).await;

    let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
    loop {
        let key = send_ok(&dial, "GET", "/v1/key/describe/k?versions", &Value::Null).await;
        let deleted = send_ok(&dial, "GET", "/v1/key/deleted/*", &Value::Null).await;
        let is_rotated = key["versions"]
            .as_array()
            .is_some_and(|versions| versions.len() > 1);
        let is_used = key["last_use"]["operations"] == json!(["encrypt"]);
        if is_rotated && is_used && deleted["keys"] == json!([]) {
            assert_eq!(key["rotate_every_hours"], 2, "{key}");
            break;
        }

        wait.retry(format!("{key} {deleted}")).await;
    }

    assert_decrypts(&dial, "k", &first).await;
}

/// A node's state is only as fresh as its last contact with the cluster, so it must check the clock before each use of
/// a key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_suspended_does_not_use_a_key_that_was_removed() {
    const STALE_READS: Duration = Duration::from_secs(1);
    let mut cluster = Cluster::prepare(3);
    cluster.add_cluster_setting("stale_reads: 1s");
    cluster.start_all();
    cluster.until_all_ready().await;

    let (leader, generate) = (
        cluster.leader().await,
        Request::new("PUT", "/v1/key/generate/k"),
    );
    let generate = generate.body("{}");

    for suspended in [(leader + 1) % 3, leader] {
        let other = cluster.nodes[(suspended + 1) % 3].dial();
        send_ok(&other, "PUT", "/v1/key/create/k", &Value::Null).await;
        let mut clients = Vec::new();
        for _ in 0..8 {
            let mut client = cluster.nodes[suspended]
                .dial()
                .connect()
                .await
                .expect("connect");
            let used = client.exchange(&generate).await.expect("an answer");
            assert_eq!(used.status, 200, "{}", used.text());
            clients.push(client);
        }

        cluster.nodes[suspended].server().signal(Signal::STOP);
        let suspended_at = Instant::now();
        // Retry, because another node may have to become leader first.
        until_status(404, async || {
            send(&other, "DELETE", "/v1/key/delete/k", &Value::Null).await;
            other.request(&generate).await.expect("an answer")
        })
        .await;
        until(suspended_at + 2 * STALE_READS).await;

        let answers = clients.iter_mut().map(|client| client.exchange(&generate));
        let (answers, ()) = tokio::join!(join_all(answers), async {
            cluster.nodes[suspended].server().signal(Signal::CONT);
        });
        for answer in answers {
            let answer = answer.expect("an answer");
            assert!([404, 503].contains(&answer.status), "{}", answer.text());
        }
        cluster.nodes[suspended].until_ready().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_stale_reads_each_use_of_a_key_needs_a_quorum() {
    let mut cluster = Cluster::prepare(3);
    cluster.add_cluster_setting("stale_reads: 0s");
    cluster.start_all();
    cluster.until_all_ready().await;
    let dials = cluster.dials();
    send_ok(&dials[0], "PUT", "/v1/key/create/k", &Value::Null).await;
    for dial in dials.iter().chain(&dials) {
        encrypt(dial, "k").await;
    }
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let generate = Request::new("PUT", "/v1/key/generate/k").body("{}");
    let refused = dials[0].request(&generate).await.expect("an answer");
    assert_eq!(refused.status, 503, "{}", refused.text());
}
