//! Tests of changes in Vault while the keystore is open: recreated engines, pruned histories,
//! expiring keys, stale standbys.
//!
//! With `reports_index`, the fake Vault sends the header `X-Vault-Index`, which reports how
//! up to date the responding node is. Older servers don't send it, so both cases are tested.

use keswick_keystore::{KeyStore, StoreError};
use keswick_test_services::server::{FakeResponse, Fault};

use super::{create, failure, get};
use crate::vault::test_service::{FakeVault, History};

/// A value that looks like a stored key.
const KEY_LIKE_VALUE: &str = "CiQKIA==";

/// A value that can't be a stored key, so another program must have written it.
const PASSWORD: &str = "hunter2";

/// History of an entry that was overwritten so often that Vault has pruned version 1.
const PRUNED: History = History {
    latest: 11,
    has_first: false,
};

#[tokio::test]
async fn a_recreated_engine_is_not_treated_as_an_empty_keystore() {
    // The K/V version in the settings, and the K/V version of the recreated engine.
    for (version, new_version) in [("v2", 1), ("v2", 2), ("v1", 1)] {
        let vault = FakeVault::start();
        let store = vault.open(version).await;
        create(&store, "old", "value").await.expect("created");
        let engine = if version == "v1" { "kv" } else { "kv2" };
        vault.state().entries.clear();
        vault.state().engine_generation += 1;
        vault.state().mounts.insert(engine.to_owned(), new_version);
        let errors = [
            failure(get(&store, "old").await),
            failure(create(&store, "old", "another value").await),
            failure(store.delete(super::name("old")).await),
            failure(store.list("", None, 10).await),
        ];
        for text in errors {
            let expected = match (version, new_version) {
                ("v2", 1) => "the engine 'kv2' has version v1, not v2",
                _ => "disabled and enabled again",
            };
            assert!(text.contains(expected), "{text}");
        }
        assert!(vault.state().entries.is_empty(), "{version}");
    }
}

#[tokio::test]
async fn a_create_fails_if_the_response_has_no_version() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    let empty_response = FakeResponse::empty(204);
    let fault = Fault::Answer(empty_response);
    vault
        .server
        .inject_for(|request| request.method == "PUT", &fault, 1);
    let text = failure(create(&store, "key", "value").await);
    // Only version 2 of the K/V engine reports an entry's version, so the error blames the engine.
    assert!(text.contains("not version 2"), "{text}");
}

#[tokio::test]
async fn a_key_with_a_pruned_first_version_is_reported_and_not_deleted() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    create(&store, "key", KEY_LIKE_VALUE)
        .await
        .expect("created");
    vault.state().histories.insert("kv2/key".to_owned(), PRUNED);
    for text in [
        failure(get(&store, "key").await),
        failure(create(&store, "key", "another value").await),
        failure(store.delete(super::name("key")).await),
    ] {
        assert!(
            text.contains("version 1 of the entry of the key 'key'"),
            "{text}"
        );
        assert!(text.contains("if version 11 has the same"), "{text}");
    }
    assert!(vault.state().entries.contains_key("kv2/key"));
    // Later versions are harmless as long as version 1 exists.
    let complete = History {
        latest: 3,
        has_first: true,
    };
    vault
        .state()
        .histories
        .insert("kv2/key".to_owned(), complete);
    assert_eq!(get(&store, "key").await.expect("a value"), KEY_LIKE_VALUE);
    store.delete(super::name("key")).await.expect("deleted");
}

#[tokio::test]
async fn a_password_with_a_pruned_first_version_is_an_entry_of_another_program() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    create(&store, "password", PASSWORD).await.expect("created");
    vault
        .state()
        .histories
        .insert("kv2/password".to_owned(), PRUNED);

    let read = get(&store, "password").await;
    assert!(read.is_err_and(|error| error.is_foreign_entry()));
}

#[tokio::test]
async fn a_key_that_vault_would_delete_is_not_created() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    vault.state().deletion_time = "2027-01-01T00:00:00Z".to_owned();
    let text = failure(create(&store, "key", "value").await);
    assert!(text.contains("delete_version_after"), "{text}");
    assert!(text.contains("2027-01-01T00:00:00Z"), "{text}");
    assert!(vault.state().entries.is_empty());
    vault.state().deletion_time.clear();
    create(&store, "key", "value").await.expect("created");
}

/// Standbys may serve reads from stale data.
#[tokio::test]
async fn a_stale_standby_does_not_make_a_key_appear_missing() {
    for (version, engine) in [("v1", "kv"), ("v2", "kv2")] {
        for reports_index in [true, false] {
            let vault = FakeVault::start();
            let standby = vault.standby(reports_index);
            let mut config = vault.config(version);
            config.endpoints = vec![standby.url()];
            let store = crate::vault::VaultStore::open(config).await.expect("open");
            let other_store = vault.open(version).await;

            // The standby lacks a key that another server has created on the active node.
            create(&other_store, "key", "others")
                .await
                .expect("created");
            assert_eq!(get(&store, "key").await.expect("a value"), "others");
            let again = create(&store, "key", "mine").await;
            assert!(matches!(again, Err(StoreError::Exists)), "{version}");
            assert_eq!(get(&other_store, "key").await.expect("a value"), "others");
            let listed = store.list("", None, 10).await.expect("a listing");
            assert_eq!(listed.names, ["key"]);

            // The standby catches up, and then misses the deletion of the key.
            let stale_entries = vault.state().entries.clone();
            vault.state().stale_entries = stale_entries;
            other_store
                .delete(super::name("key"))
                .await
                .expect("deleted");
            create(&store, "key", "again").await.expect("created");
            let stored = vault.state().entries[&format!("{engine}/key")].clone();
            assert_eq!(stored, Some(serde_json::json!({ "key": "again" })));
        }
    }
}

/// A standby may briefly still have a deleted key.
#[tokio::test]
async fn a_stale_standby_does_not_bring_back_a_deleted_key() {
    for version in ["v1", "v2"] {
        for reports_index in [true, false] {
            let vault = FakeVault::start();
            let standby = vault.standby(reports_index);
            let mut config = vault.config(version);
            config.endpoints = vec![standby.url()];
            let store = crate::vault::VaultStore::open(config).await.expect("open");
            let other_store = vault.open(version).await;
            for key in ["own", "others"] {
                create(&other_store, key, "value").await.expect("created");
            }
            let stale_entries = vault.state().entries.clone();
            vault.state().stale_entries = stale_entries;
            let (own, other) = (super::name("own"), super::name("others"));
            store.delete(own).await.expect("deleted");
            other_store.delete(other).await.expect("deleted");

            // The keystore remembers its own deletions, so a plain read bypasses the stale data.
            let absent = store.get(own).await;
            assert!(matches!(absent, Err(StoreError::NotFound)), "{version}");

            // Only `get_newest` is sure to notice another server's deletion.
            let absent = store.get_newest(other).await;
            assert!(matches!(absent, Err(StoreError::NotFound)), "{version}");
        }
    }
}

/// The active node is unreachable at its advertised address, and the standby that responds may be
/// stale.
#[tokio::test]
async fn without_the_active_node_no_key_is_reported_as_missing() {
    let vault = FakeVault::start();
    let standby = vault.standby(/* reports_index */ false);
    let mut config = vault.config("v2");
    config.endpoints = vec![standby.url()];
    let store = crate::vault::VaultStore::open(config).await.expect("open");
    vault.state().leader = Some("http://127.0.0.1:1".to_owned());
    let unknown = get(&store, "key").await;
    assert!(matches!(unknown, Err(StoreError::Unavailable { .. })));
    let text = failure(create(&store, "key", "value").await);
    assert!(
        text.contains("http://127.0.0.1:1: failed to connect"),
        "{text}"
    );
    assert!(
        text.contains("reach the active node at its api_addr"),
        "{text}"
    );
    // The keystore also works if the configured address always leads to the active node.
    let mut config = vault.config("v2");
    config.endpoints = vec![vault.server.url()];
    let store = crate::vault::VaultStore::open(config).await.expect("open");
    create(&store, "key", "value").await.expect("created");
}

#[tokio::test]
async fn a_failed_engine_lookup_does_not_hide_a_recreated_engine() {
    let vault = FakeVault::start();
    let fail_lookups = |status, times| {
        let fault = Fault::Answer(FakeResponse::empty(status));
        vault
            .server
            .inject_for(|request| request.path.contains("/mounts/"), &fault, times);
    };

    // The lookup at startup fails, so the keystore learns the engine's ID only during the create.
    fail_lookups(404, 1);
    let store = vault.open("v2").await;
    create(&store, "old", "value").await.expect("created");
    vault.state().entries.clear();
    vault.state().engine_generation += 1;
    let text = failure(get(&store, "old").await);
    assert!(text.contains("disabled and enabled again"), "{text}");

    // While all lookups and their retries fail, nothing is written to the recreated engine.
    fail_lookups(429, 100);
    assert!(create(&store, "old", "another value").await.is_err());
    assert!(vault.state().entries.is_empty());
}
