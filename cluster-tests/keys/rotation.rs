//! Tests key rotation: every node decrypts every ciphertext, even if it was unreachable during a rotation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::clients::certs::{api_key, decode_base64, identity};
use crate::harness::clients::keys::{assert_decrypts, decrypt, encrypt, rotate, version_of};
use crate::harness::clients::requests::{send, send_ok};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::edge::{EDGE, central_config, edge_config};
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace};

const PAUSE: Duration = Duration::from_millis(20);

pub(super) async fn hmac(dial: &ClientSettings, key: &str) -> Value {
    let path = format!("/v1/key/hmac/{key}");
    let body = json!({"message": "cm9vdA=="});
    send_ok(dial, "PUT", &path, &body).await["hmac"].clone()
}

/// Returns the key version of a ciphertext in a JSON response.
fn version_in(ciphertext: &Value) -> u32 {
    version_of(&decode_base64(ciphertext.as_str().expect("base64")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotated_key_is_the_same_on_all_nodes_and_after_a_restart() {
    let mut cluster = Cluster::start(3).await;
    let dials = cluster.dials();
    send_ok(&dials[0], "PUT", "/v1/key/create/k", &Value::Null).await;

    let sum = hmac(&dials[0], "k").await;
    let before = send_ok(&dials[0], "GET", "/v1/key/describe/k", &Value::Null).await;
    let mut ciphertexts = Vec::new();
    for dial in &dials {
        ciphertexts.push(encrypt(dial, "k").await);
    }
    let length = ciphertexts[0].as_str().map(str::len);

    for version in 2..5 {
        let rotating = &dials[version % 3];
        assert_eq!(rotate(rotating, "k").await, version as u64);
        // The rotating node encrypts with the new version immediately, and every node can decrypt.
        let ciphertext = encrypt(rotating, "k").await;
        assert_eq!(version_in(&ciphertext) as usize, version);
        assert_eq!(ciphertext.as_str().map(str::len), length);
        for dial in &dials {
            assert_decrypts(dial, "k", &ciphertext).await;
        }
        ciphertexts.push(ciphertext);

        for dial in &dials {
            let wait = Wait::up_to(WAIT_TIMEOUT);
            while version_in(&encrypt(dial, "k").await) as usize != version {
                wait.assert_time_left("it encrypts with an old version");
            }
        }
    }

    let garbage = json!("a2VzLXZlcnMAAABj".repeat(5));
    assert_eq!(version_in(&garbage), 99);
    for restarted in [false, true] {
        if restarted {
            Node::kill_together(&mut cluster.nodes);
            cluster.start_all();
            cluster.until_all_ready().await;
        }

        for dial in &dials {
            assert_eq!(hmac(dial, "k").await, sum);
            for ciphertext in &ciphertexts {
                assert_decrypts(dial, "k", ciphertext).await;
                let body = json!({"ciphertext": ciphertext, "context": "Y29udGV4dA=="});
                let rewrapped = send_ok(dial, "POST", "/v1/key/rewrap/k", &body).await;
                assert_eq!(version_in(&rewrapped["ciphertext"]), 4);
                assert_decrypts(dial, "k", &rewrapped["ciphertext"]).await;
            }

            let wrong = decrypt(dial, "k", &garbage).await;
            assert_eq!(wrong.status, 400, "{}", wrong.text());
            let known = send_ok(dial, "GET", "/v1/key/describe/k", &Value::Null).await;
            assert_eq!(known, before);
            let known = send_ok(dial, "GET", "/v1/key/describe/k?versions", &Value::Null).await;
            let versions = known["versions"].as_array().expect("versions");
            assert_eq!(versions.len(), 4, "{known}");
            assert_eq!(versions[0]["created_at"], before["created_at"]);
        }
    }

    let info = cluster.nodes[1].kes(&["key", "info", "-k", "--json", "k"]);
    let info: Value = serde_json::from_slice(&info.stdout).expect("JSON");
    assert_eq!(info["versions"][3]["version"], 4);
}

/// Encrypts on one node and decrypts on another until `ends` is set. Skips the last node, which may be paused, unless
/// `all` is set. Returns the number of rounds.
async fn use_key(dials: Vec<ClientSettings>, all: Arc<AtomicBool>, ends: Arc<AtomicBool>) -> usize {
    let mut rounds = 0;
    while !ends.load(Ordering::Relaxed) {
        let count = if all.load(Ordering::Relaxed) {
            dials.len()
        } else {
            dials.len() - 1
        };

        let (from, to) = (rounds % count, (rounds / count) % count);
        let path = "/v1/key/encrypt/k";
        let body = json!({"plaintext": "aGVsbG8=", "context": "Y29udGV4dA=="});
        let encrypted = send(&dials[from], "PUT", path, &body).await;
        rounds += 1;

        // Only the node that was paused may respond with 503 while it catches up. Real clients then try another node.
        let was_away = dials.len() - 1;
        if from == was_away && encrypted.status == 503 {
            continue;
        }
        assert_eq!(encrypted.status, 200, "{}", encrypted.text());

        let decrypted = decrypt(&dials[to], "k", &encrypted.json()["ciphertext"]).await;
        assert!(
            decrypted.status == 200 || to == was_away && decrypted.status == 503,
            "{}",
            decrypted.text()
        );
    }
    rounds
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_node_that_missed_a_rotation_never_decrypts_incorrectly() {
    let mut cluster = Cluster::start(3).await;
    // The last node will be paused, so it must not be the leader.
    let leader = cluster.leader().await;
    cluster.nodes.swap(leader, 0);

    let dials = cluster.dials();
    send_ok(&dials[0], "PUT", "/v1/key/create/k", &Value::Null).await;
    assert_eq!(rotate(&dials[0], "k").await, 2);
    for dial in &dials {
        encrypt(dial, "k").await;
    }

    let (all, ends) = (Arc::new(AtomicBool::new(false)), Arc::default());
    let clients: Vec<_> = (0..4)
        .map(|_| tokio::spawn(use_key(dials.clone(), Arc::clone(&all), Arc::clone(&ends))))
        .collect();

    for version in 3..6 {
        cluster.nodes[2].server().pause();
        let started = Instant::now();
        assert_eq!(rotate(&dials[version % 2], "k").await, version as u64);
        assert!(
            started.elapsed() < Duration::from_secs(10),
            "it waits for the paused node"
        );
        let ciphertext = encrypt(&dials[version % 2], "k").await;
        assert_eq!(version_in(&ciphertext) as usize, version);
        cluster.nodes[2].server().signal(Signal::CONT);

        let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
        loop {
            let answer = decrypt(&dials[2], "k", &ciphertext).await;
            match answer.status {
                200 => break,
                503 if !wait.is_over() => wait.pause().await,
                _ => panic!("{}", answer.text()),
            }
        }

        all.store(true, Ordering::Relaxed);
        pace(Duration::from_millis(300)).await;
        all.store(false, Ordering::Relaxed);
        // Let requests to the last node finish before it is paused again.
        pace(Duration::from_millis(300)).await;
    }

    ends.store(true, Ordering::Relaxed);
    for client in clients {
        assert!(client.await.expect("no wrong answer") > 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_have_all_versions_and_old_keystores_reject_rotation() {
    let run = TestDirectory::new();
    let config = single_node_config(&run).replace("keys:\n  - name: predefined-key\n", "");
    let server = Server::with_config(&run, "server.yml", &config);
    let dial = ClientSettings::named(server.port, "admin");
    send_ok(&dial, "PUT", "/v1/key/create/k", &Value::Null).await;
    let old = encrypt(&dial, "k").await;
    assert_eq!(rotate(&dial, "k").await, 2);
    let new = encrypt(&dial, "k").await;
    let sum = hmac(&dial, "k").await;
    let kes = |server: &Server, args: &[&str]| run.kes(server.port, &api_key("admin"), args);
    let saved = kes(&server, &["cluster", "snapshot", "save", "k.backup", "-k"]);
    assert!(saved.status.success(), "{saved:?}");
    drop(server);

    let other = TestDirectory::new();
    let config = single_node_config(&other).replace("keys:\n  - name: predefined-key\n", "");
    other.write("root.key", run.read("root.key"));
    let server = Server::with_config(&other, "server.yml", &config);
    let dial = ClientSettings::named(server.port, "admin");

    let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
    loop {
        let restored = kes(
            &server,
            &["cluster", "snapshot", "restore", "k.backup", "-k"],
        );
        if restored.status.success() {
            break;
        }
        let complaint = String::from_utf8_lossy(&restored.stderr).into_owned();
        assert!(complaint.contains("feature level"), "{complaint}");
        wait.retry(complaint).await;
    }

    for ciphertext in [&old, &new] {
        assert_decrypts(&dial, "k", ciphertext).await;
    }
    assert_eq!(hmac(&dial, "k").await, sum);
    assert_eq!(version_in(&encrypt(&dial, "k").await), 2);
    assert_eq!(rotate(&dial, "k").await, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotation_in_an_unversioned_keystore_fails_and_suggests_a_migration() {
    let server = Server::with_recorded_config("http.yml");
    let dial = ClientSettings::named(server.port, "admin");
    let path = "/v1/key/rotate/predefined-key";
    let refused = send(&dial, "PUT", path, &Value::Null).await;
    assert_eq!(refused.status, 501, "{}", refused.text());
    let alternative = "kes cluster migrate into-cluster";
    assert!(refused.text().contains(alternative), "{}", refused.text());
    let args = ["key", "rotate", "-k", "predefined-key"];
    let refused = server.run.kes(server.port, &api_key("admin"), &args);
    let complaint = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && complaint.contains(alternative));
    // The route list stays identical to that of MinIO KES.
    let routes = dial.get("/v1/api").await.expect("routes").text();
    assert!(!routes.contains("rotate"), "{routes}");
    let ciphertext = encrypt(&dial, "predefined-key").await;
    let body = json!({"ciphertext": ciphertext, "context": "Y29udGV4dA=="});
    let rewrapped = send_ok(&dial, "POST", "/v1/key/rewrap/predefined-key", &body).await;
    assert_decrypts(&dial, "predefined-key", &rewrapped["ciphertext"]).await;
}

/// Existing policies were written before key rotation existed, so their wildcards must not allow it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotation_requires_an_explicit_policy_rule() {
    let run = TestDirectory::new();
    let server = Server::with_config(&run, "server.yml", &single_node_config(&run));
    let (admin, app) = (
        ClientSettings::named(server.port, "admin"),
        ClientSettings::named(server.port, "unknown"),
    );

    send_ok(&admin, "PUT", "/v1/key/create/k", &Value::Null).await;
    rotate(&admin, "k").await;
    let ciphertext = encrypt(&admin, "k").await;
    let rewrap = json!({"ciphertext": ciphertext, "context": "Y29udGV4dA=="});

    for (allow, deny, expected) in [
        (json!(["/v1/key/*"]), json!([]), 403),
        (
            json!(["/v1/key/rotate/*", "/v1/key/rewrap/k"]),
            json!([]),
            200,
        ),
        (
            json!(["/v1/key/rotate/*", "/v1/key/rewrap/k"]),
            json!(["/v1/key/*"]),
            403,
        ),
    ] {
        let policy = json!({"allow": allow, "deny": deny});
        send_ok(&admin, "POST", "/v1/policy/write/p", &policy).await;
        let assign = json!({"identity": identity("unknown")});
        send_ok(&admin, "POST", "/v1/policy/assign/p", &assign).await;

        for (method, path, body) in [
            ("PUT", "/v1/key/rotate/k", &Value::Null),
            ("POST", "/v1/key/rewrap/k", &rewrap),
        ] {
            let answer = send(&app, method, path, body).await;
            assert_eq!(
                answer.status,
                expected,
                "{policy} {path}: {}",
                answer.text()
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edge_server_forwards_rotation_to_the_central_server() {
    let run = TestDirectory::new();
    let (own, with_policy) = (single_node_config(&run), central_config());
    let (policies, _) = with_policy.split_once("keystore:").expect("a keystore");
    let (_, cluster) = own.split_once("cluster:").expect("a cluster");
    let config = format!("{policies}cluster:{cluster}");
    let central = Server::with_config(&run, "central.yml", &config);

    let ca = run.path("server.crt");
    let config = edge_config(&[central.port], ca.to_str().expect("text"), &api_key(EDGE));
    let edge = Server::with_config(&TestDirectory::new(), "edge.yml", &config);
    let (dial, central_dial) = (
        &ClientSettings::named(edge.port, "admin"),
        ClientSettings::named(central.port, "admin"),
    );

    send_ok(dial, "PUT", "/v1/key/create/k", &Value::Null).await;
    let old = encrypt(dial, "k").await;

    assert_eq!(rotate(dial, "k").await, 2);
    let new = encrypt(dial, "k").await;
    assert_eq!((version_in(&old), version_in(&new)), (1, 2));

    let body = json!({"ciphertext": old, "context": "Y29udGV4dA=="});
    let rewrapped = send_ok(dial, "POST", "/v1/key/rewrap/k", &body).await["ciphertext"].clone();
    for ciphertext in [&old, &new, &rewrapped] {
        assert_decrypts(dial, "k", ciphertext).await;
        assert_decrypts(&central_dial, "k", ciphertext).await;
    }

    let path = "/v1/key/describe/k?versions";
    let known = send_ok(dial, "GET", path, &Value::Null).await;
    assert_eq!(
        known["versions"].as_array().map(Vec::len),
        Some(2),
        "{known}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_rotations_on_all_nodes_succeed_with_different_versions() {
    let cluster = Cluster::start(3).await;
    cluster.nodes[0].kes_ok("cluster upgrade");
    cluster.nodes[0].kes_ok("key create app");
    let (dials, request) = (cluster.dials(), Request::new("PUT", "/v1/key/rotate/app"));
    let rotations = dials.iter().cycle().take(18).map(async |dial| {
        let wait = Wait::up_to(WAIT_TIMEOUT);
        let response = loop {
            // A rotation that has waited this long for its turn is rejected, and has no effect.
            let turn = Wait::up_to(Duration::from_secs(5));
            let response = dial.request(&request).await.expect("a response");
            if turn.is_over() && response.text().contains("overloaded") {
                wait.retry(response.text()).await;
            } else {
                break response;
            }
        };
        assert_eq!(response.status, 200, "{}", response.text());
        response.json()["version"].as_u64().expect("a version")
    });
    let mut versions = futures_util::future::join_all(rotations).await;
    versions.sort_unstable();
    assert_eq!(versions, (2..20).collect::<Vec<_>>());
}
