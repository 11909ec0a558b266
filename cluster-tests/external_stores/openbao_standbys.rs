//! Tests `kes server` against OpenBao standbys, which can serve stale reads.

use std::time::Duration;

use keswick_test_services::bao::Bao;
use serde_json::json;

use super::openbao::{config, documented_block, documented_store, send_request};
use crate::harness::clients::requests::request_with_retries;
use crate::harness::cluster::Cluster;
use crate::harness::http::Request;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

/// Number of keys to test per version of the KV engine. It is enough to detect a server that trusts stale reads, which
/// would lose a few keys in a hundred.
const KEYS: usize = 100;

/// Creates a key, retrying on 502 and 503 because standbys are slow on a busy machine.
///
/// A failed attempt may have taken effect, so status 400 (key exists) counts as success after a retry.
async fn create(server: &Server, path: &str) {
    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(100));
    let mut may_exist = false;
    loop {
        let created = send_request(server, "PUT", path).await;
        match created.status {
            200 => return,
            400 if may_exist => return,
            502 | 503 if !wait.is_over() => may_exist = true,
            status => panic!("{path}: {status} {}", created.text()),
        }
        wait.pause().await;
    }
}

/// A key created through one server is immediately visible through another server that uses a different standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_lagging_standby_never_hides_or_overwrites_a_key() {
    let run = TestDirectory::new();
    let bao = Bao::start(&run);
    let standbys = [bao.add_standby("second"), bao.add_standby("third")];
    let policy = r#"path "+/kes/*" { capabilities = ["create", "update", "read", "list", "delete"] }
        path "+/kes" { capabilities = ["list"] }"#;
    let policy = format!("{policy}\n{}", documented_block("hcl"));
    let engines = [("old", "1"), ("kv", "2")];
    for (engine, version) in engines {
        bao.mount(engine, version);
    }
    let role = json!({ "token_policies": "kes", "token_ttl": "20m" });
    let role = bao.app_role(&policy, &role);
    for standby in &standbys {
        standby.wait_for_role(&role);
    }
    for (engine, version) in engines {
        let servers = standbys.each_ref().map(|standby| {
            let store = documented_store(standby, &role)
                .replace("engine: kv", &format!("engine: {engine}"))
                .replace("version: v2", &format!("version: v{version}"));
            Server::with_config(&run, &format!("{engine}.yml"), &config(&store))
        });
        for number in 0..KEYS {
            let (first, second) = (&servers[number % 2], &servers[(number + 1) % 2]);
            let path = |verb: &str| format!("/v1/key/{verb}/key-{number}");
            create(first, &path("create")).await;
            // While the standby may still lag, create half of the keys again before using them. Use the others
            // directly.
            if number % 4 < 2 {
                let again = send_request(second, "PUT", &path("create")).await;
                assert_eq!(again.status, 400, "v{version}: {}", again.text());
            }
            let data_key = send_request(second, "PUT", &path("generate")).await;
            assert_eq!(data_key.status, 200, "v{version}: {}", data_key.text());
            let body = json!({ "ciphertext": data_key.json()["ciphertext"] }).to_string();
            let decrypt = Request::new("PUT", &path("decrypt")).body(body);
            let decrypted = crate::harness::http::ClientSettings::named(first.port, "admin")
                .request(&decrypt)
                .await
                .expect("an answer");
            assert_eq!(decrypted.status, 200, "v{version}: {}", decrypted.text());
            // The name of a deleted key can be reused immediately.
            let other = format!("/v1/key/create/again-{number}");
            for _ in 0..2 {
                create(first, &other).await;
                let deleted = other.replace("create", "delete");
                assert_eq!(send_request(first, "DELETE", &deleted).await.status, 200);
                let used = send_request(first, "PUT", &other.replace("create", "generate")).await;
                assert_eq!(used.status, 404, "v{version}: {}", used.text());
            }
        }
    }
}

/// Three nodes each use a different server of one OpenBao cluster. No node uses a deleted key, and its name can be
/// reused.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_deleted_key_does_not_come_back_from_a_standby() {
    let run = TestDirectory::new();
    let bao = Bao::start(&run);
    let standbys = [bao.add_standby("second"), bao.add_standby("third")];
    bao.mount("kv", "2");
    let role = json!({ "token_policies": "kes", "token_ttl": "20m" });
    let role = bao.app_role(documented_block("hcl"), &role);
    for standby in &standbys {
        standby.wait_for_role(&role);
        wait_for("the engine at the standby", WAIT_TIMEOUT, || {
            let (status, _) =
                standby.try_root_request("GET", "kv/metadata?list=true", &json!(null))?;
            (status == 404).then_some(())
        });
    }
    let mut cluster = Cluster::prepare(3);
    cluster.remove_predefined_keys();
    for (node, server) in cluster
        .nodes
        .iter_mut()
        .zip([&bao, &standbys[0], &standbys[1]])
    {
        node.set_keystore(&documented_store(server, &role), false);
    }
    cluster.start_all();
    cluster.until_all_ready().await;
    let [first, second, third] = &cluster.nodes[..] else {
        panic!("three nodes");
    };
    for number in 0..20 {
        let path = |verb: &str| format!("/v1/key/{verb}/key-{number}");
        let create = Request::new("PUT", &path("create"));
        assert_eq!(request_with_retries(&first.dial(), &create).await.0, 200);
        for node in [second, third] {
            assert_eq!(node.call("PUT", &path("generate")).await.status, 200);
        }
        let deleted = first.call("DELETE", &path("delete")).await;
        assert_eq!(deleted.status, 200, "{}", deleted.text());
        let created = second.call("PUT", &path("create")).await;
        assert_eq!(created.status, 200, "{number}: {}", created.text());
        let generate = Request::new("PUT", &path("generate")).body("{}");
        for node in [second, third] {
            let (status, made, _) = request_with_retries(&node.dial(), &generate).await;
            assert_eq!(status, 200, "{number}: {made}");
            let body = json!({ "ciphertext": made["ciphertext"] }).to_string();
            let decrypt = Request::new("PUT", &path("decrypt")).body(body);
            let (status, answer, _) = request_with_retries(&first.dial(), &decrypt).await;
            assert_eq!(status, 200, "{number}, {}: {answer}", node.name);
        }
    }
}
