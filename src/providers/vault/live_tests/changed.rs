//! Tests of changes that operators make to a real Vault while the keystore is open.

use keswick_keystore::{KeyStore, StoreError};
use serde_json::json;

use super::bao::Bao;
use super::{get, name, value};

fn failure<T>(result: Result<T, StoreError>) -> String {
    match result.err().expect("an error") {
        error @ StoreError::Failed { .. } => error.to_string(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_recreated_engine_is_not_treated_as_an_empty_keystore() {
    let bao = Bao::start();
    let store = bao.open("v2").await;
    store
        .create(name("key"), value("value"))
        .await
        .expect("created");

    for version in ["1", "2"] {
        bao.root_request("DELETE", "sys/mounts/kv2", &json!(null));
        let mount = json!({ "type": "kv", "options": { "version": version } });
        bao.put("sys/mounts/kv2", &mount);

        for text in [
            failure(get(&store, "key").await),
            failure(store.create(name("key"), value("another value")).await),
            failure(store.delete(name("key")).await),
            failure(store.list("", None, 10).await),
        ] {
            let expected = match version {
                "1" => "the engine 'kv2' has version v1, not v2",
                // A new engine responds with 400 while it initializes.
                _ if text.contains("HTTP 400") => continue,
                _ => "disabled and enabled again",
            };
            assert!(text.contains(expected), "{text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_key_whose_first_version_was_pruned_can_be_repaired() {
    let bao = Bao::start();
    let store = bao.open("v2").await;
    store
        .create(name("key"), value("CiQKIA=="))
        .await
        .expect("created");
    // Vault keeps ten versions by default, so ten more push version 1 out of the history.
    for _ in 0..10 {
        bao.put("kv2/data/key", &json!({ "data": { "key": "CiQKIA==" } }));
    }
    for text in [
        failure(get(&store, "key").await),
        failure(store.create(name("key"), value("another value")).await),
        failure(store.delete(name("key")).await),
    ] {
        assert!(text.contains("if version 11 has the same"), "{text}");
    }
    // Follow the repair steps in the error message.
    let latest = bao.root_request("GET", "kv2/data/key", &json!(null));
    bao.root_request("DELETE", "kv2/metadata/key", &json!(null));
    bao.put("kv2/data/key", &json!({ "data": latest["data"]["data"] }));
    assert_eq!(get(&store, "key").await.expect("a value"), "CiQKIA==");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_key_that_vault_would_delete_is_not_created() {
    let bao = Bao::start();
    let store = bao.open("v2").await;
    let after = |time: &str| json!({ "delete_version_after": time });
    bao.put("kv2/config", &after("1h"));
    let text = failure(store.create(name("key"), value("value")).await);
    assert!(text.contains("delete_version_after"), "{text}");
    // A key that already has a deletion time can be kept by undeleting it.
    bao.put("kv2/data/old", &json!({ "data": { "old": "value" } }));
    bao.put("kv2/config", &after("0s"));
    bao.put("kv2/undelete/old", &json!({ "versions": [1] }));
    let old = bao.root_request("GET", "kv2/data/old", &json!(null));
    assert_eq!(old["data"]["metadata"]["deletion_time"], "");
    store
        .create(name("key"), value("value"))
        .await
        .expect("created");
    assert_eq!(get(&store, "key").await.expect("a value"), "value");
}
