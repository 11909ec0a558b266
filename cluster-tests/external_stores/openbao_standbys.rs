//! Tests `kes server` against OpenBao standbys, which can serve stale reads.

use std::time::Duration;

use keswick_test_services::bao::Bao;
use serde_json::json;

use super::openbao::{config, documented_block, documented_store};
use crate::harness::cluster::Cluster;
use crate::harness::http::{ClientSettings, Request, Response};
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

/// Number of keys to test per version of the KV engine. It is enough to detect a server that trusts stale reads, which
/// would lose a few keys in a hundred.
const KEYS: usize = 100;

/// Sends the operation `verb` for `key`, which must end with the status `expected`. Retries on 502 and 503, because on a
/// busy machine standbys are slow, and OpenBao can lose its active node.
async fn call(dial: &ClientSettings, verb: &str, key: &str, body: &str, expected: u16) -> Response {
    let path = format!("/v1/key/{verb}/{key}");
    let request = match verb {
        "delete" => Request::new("DELETE", &path),
        _ => Request::new("PUT", &path).body(body),
    };

    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(100));
    let mut may_have_effect = false;
    loop {
        let response = dial.request(&request).await.expect("a response");
        match (verb, response.status) {
            (_, status) if status == expected => return response,
            ("create", 400) | ("delete", 404) if may_have_effect => return response,
            (_, 502 | 503) if !wait.is_over() => may_have_effect = true,
            (_, status) => panic!("{path}: {status} {}", response.text()),
        }
        wait.pause().await;
    }
}

/// Checks that `reader` decrypts a data key from `writer`.
async fn assert_same_key(writer: &ClientSettings, reader: &ClientSettings, key: &str) {
    let data_key = call(writer, "generate", key, "{}", 200).await.json();
    let body = json!({ "ciphertext": data_key["ciphertext"] }).to_string();
    call(reader, "decrypt", key, &body, 200).await;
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
        let dials = servers
            .each_ref()
            .map(|server| ClientSettings::named(server.port, "admin"));

        for number in 0..KEYS {
            let (first, second) = (&dials[number % 2], &dials[(number + 1) % 2]);
            let key = &format!("key-v{version}-{number}");
            call(first, "create", key, "{}", 200).await;
            // While the standby may still lag, create half of the keys again before using them. Use the others
            // directly.
            if number % 4 < 2 {
                call(second, "create", key, "{}", 400).await;
            }
            assert_same_key(second, first, key).await;

            // The name of a deleted key can be reused immediately.
            let other = &format!("again-{key}");
            for _ in 0..2 {
                call(first, "create", other, "{}", 200).await;
                call(first, "delete", other, "", 200).await;
                call(first, "generate", other, "{}", 404).await;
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
    let [first, second, third] = &[0, 1, 2].map(|node| cluster.nodes[node].dial());

    for number in 0..20 {
        let key = &format!("key-{number}");
        call(first, "create", key, "{}", 200).await;
        for node in [second, third] {
            call(node, "generate", key, "{}", 200).await;
        }

        call(first, "delete", key, "", 200).await;
        call(second, "create", key, "{}", 200).await;
        for node in [second, third] {
            assert_same_key(node, first, key).await;
        }
    }
}
