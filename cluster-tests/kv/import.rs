//! Tests `kes kv import-vault` with a real OpenBao.

use keswick_test_services::bao::Bao;
use serde_json::{Value, json};

use super::{assert_kes, start};
use crate::harness::clients::certs::api_key;
use crate::harness::clients::kv::KvClient;
use crate::harness::cluster::setups::found_again;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn an_import_keeps_numbers_and_times_and_overwrites_nothing() {
    let mut cluster = start(1, |_| {}).await;
    let node = &mut cluster.nodes[0];
    let (kv, bao) = (KvClient::admin(node), Bao::start(&node.run));
    node.run.install_bao(&bao, "tmp");
    let import = |rest: &str| format!("kv import-vault --from {} --mount {rest}", bao.url());
    let put = |path: &str, value: &str| {
        bao.put(
            &format!("secret/data/{path}"),
            &json!({"data": {"v": value}}),
        )
    };

    bao.put("sys/mounts/secret", &json!({"type": "kv-v2"}));
    bao.put("sys/mounts/old", &json!({"type": "kv"}));
    assert_kes(node, &import("old"), 1, &["not a KV engine of version 2"]);
    assert_kes(node, &import("secret/folder"), 1, &["not the mount itself"]);
    // The new engine rejects requests for a moment.
    wait_for("the engine", WAIT_TIMEOUT, || {
        node.kes_error(&import("secret"))
            .contains("no secrets")
            .then_some(())
    });

    bao.put(
        "secret/metadata/good/dropped",
        &json!({"max_versions": 3, "delete_version_after": "24h"}),
    );
    bao.put(
        "secret/metadata/good/empty",
        &json!({"custom_metadata": {"a": "b"}}),
    );
    for value in ["1", "2", "3", "4"] {
        put("good/dropped", value);
        put("deleted", value);
    }
    bao.put("secret/destroy/good/dropped", &json!({"versions": [3]}));
    bao.put("secret/delete/deleted", &json!({"versions": [2]}));
    put("large", &"x".repeat(16_000));
    put("with%20space/a", "x");
    put("taken", "source");
    kv.put("taken", &["own"]).await;

    let reasons = [
        "--skip-deleted",
        "15360 bytes",
        "with space/: failed",
        "another value",
        "custom_metadata",
        "4 failed",
    ];
    assert_kes(node, &import("secret --dry-run"), 3, &reasons);
    assert_eq!(kv.get("good/dropped").await, "404");
    assert_kes(node, &import("secret"), 3, &reasons);
    assert_kes(
        node,
        &import("secret go"),
        0,
        &["1 already copied, 1 skipped"],
    );
    assert_kes(
        node,
        &import("secret --skip-deleted deleted"),
        0,
        &["1 copied"],
    );

    assert_eq!(kv.versions("good/dropped").await, ["404", "2", "404", "4"]);
    assert_eq!(kv.versions("deleted").await, ["1", "404", "3", "4"]);
    assert_eq!(kv.get("taken").await, "own");
    let source = bao.root_request("GET", "secret/metadata/deleted", &Value::Null);
    let copy = kv.send("GET metadata/deleted", Value::Null).await.1;
    assert_eq!(copy["versions"]["4"], source["data"]["versions"]["4"]);

    put("deleted", "5");
    assert_kes(
        node,
        &import("secret --skip-deleted deleted"),
        3,
        &["is 4, but 5 at the source"],
    );

    // A removed secret is copied again only on request.
    kv.send("DELETE metadata/deleted", Value::Null).await;
    assert_kes(
        node,
        &import("secret --skip-deleted deleted"),
        0,
        &["it was removed"],
    );
    assert_eq!(kv.get("deleted").await, "404");
    assert_kes(
        node,
        &import("secret --skip-deleted --include-removed deleted"),
        0,
        &["1 copied"],
    );

    // A removed secret that is no copy must not pass for one.
    kv.send("DELETE metadata/taken", Value::Null).await;
    assert_kes(node, &import("secret taken"), 3, &["--include-removed"]);

    // A merge recognizes the copy of another import.
    node.kes_ok("cluster snapshot save backup");
    found_again(node).await;
    node.kes_ok(&import("secret good/"));
    node.kes_ok("cluster snapshot merge backup");

    // A later copy is not the same, because it lacks a version that the source has dropped since.
    put("good/dropped", "5");
    assert_kes(node, &import("secret good/"), 3, &["version 2 is readable"]);
    found_again(node).await;
    node.kes_ok(&import("secret good/"));
    assert_kes(
        node,
        "cluster snapshot merge backup",
        3,
        &["Two secrets with one path"],
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_cluster_can_be_the_source() {
    let (source, target) = (start(1, |_| {}).await, start(1, |_| {}).await);
    let (source, target) = (&source.nodes[0], &target.nodes[0]);
    let kv = KvClient::admin(source);
    for path in ["b", "b-x", "b/c", "b/d/e", "b0"] {
        kv.put(path, &["1", path]).await;
    }
    for (after, rest) in [("b", "b-x b/ b0"), ("b%2F", "b0"), ("b/c", "b0")] {
        let (_, page) = kv
            .send(&format!("LIST metadata?after={after}"), Value::Null)
            .await;
        assert_eq!(page["keys"], json!(rest.split(' ').collect::<Vec<_>>()));
    }

    let authority = source.run.path("server.crt").display().to_string();
    target.run.set_variable("VAULT_CACERT", &authority);
    target.run.set_variable("VAULT_TOKEN", &api_key("admin"));
    let line = format!(
        "kv import-vault --from https://127.0.0.1:{} --mount secret",
        source.port
    );
    assert_kes(target, &line, 0, &["5 copied"]);
    assert_eq!(
        KvClient::admin(target).versions("b/d/e").await,
        ["1", "b/d/e"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_source_is_verified_as_the_variables_of_vault_say() {
    let cluster = start(1, |_| {}).await;
    let node = &cluster.nodes[0];
    KvClient::admin(node).put("a", &["1"]).await;
    let pem = node.run.read("server.crt");
    let folder = node.run.path("authorities");
    std::fs::create_dir(&folder).expect("a folder");
    std::fs::write(folder.join("ca.pem"), &pem).expect("a file");
    node.run.set_variable("VAULT_TOKEN", &api_key("admin"));

    // Each variable stays set for the later runs, until it is emptied.
    let line = format!(
        "kv import-vault --from https://127.0.0.1:{} --mount secret",
        node.port
    );
    for (variable, value, code, text) in [
        ("VAULT_CAPATH", folder.to_str().expect("text"), 0, ""),
        ("VAULT_CAPATH", "", 1, "certificate"),
        ("VAULT_CACERT_BYTES", "x", 1, "no valid certificate"),
        ("BAO_CACERT_BYTES", &pem, 0, ""),
        ("VAULT_TLS_SERVER_NAME", "vault.svc", 1, "vault.svc"),
        ("BAO_TLS_SERVER_NAME", "localhost", 0, ""),
    ] {
        node.run.set_variable(variable, value);
        assert_kes(node, &line, code, &[text]);
    }
}
