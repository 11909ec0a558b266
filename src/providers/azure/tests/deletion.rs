//! Tests of permanent deletion, and of creating a key whose name was deleted.
//!
//! Key Vault keeps a deleted secret recoverable until it is purged. In the state of the fake vault,
//! `deleted` has the names of these secrets, and `failures_while_deleting` is the number of purges
//! or writes that fail after a deletion because the deletion is still in progress.
//!
//! The key `kes.eu` covers the names that are stored under an encoded secret name.

use std::time::Duration;

use keswick_base::testing::polling;
use keswick_keystore::command::{Change, KeyCommand};
use keswick_keystore::{KeyStore, StoreError};

use super::{create, failure, get, name};
use crate::azure::AzureStore;
use crate::azure::test_service::FakeVault;

#[tokio::test]
async fn a_deleted_key_is_purged() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    create(&store, "key", "value").await.expect("created");
    vault.state().failures_while_deleting = 2;
    store.delete(name("key")).await.expect("deleted");
    assert!(vault.state().deleted.is_empty() && vault.state().secrets.is_empty());
    assert!(matches!(
        store.delete(name("key")).await,
        Err(StoreError::NotFound)
    ));
}

#[tokio::test]
async fn a_secret_that_another_program_deleted_is_purged_only_by_a_deletion() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    for key in ["key", "kes.eu"] {
        let secret = name(key).to_entry_name().as_str().to_owned();
        vault.add(&secret, "1", 1_700_000_000, "old");
        vault.state().deleted.insert(secret.clone());
        for result in [
            get(&store, key).await.map(drop),
            create(&store, key, "new").await,
        ] {
            assert!(matches!(result, Err(StoreError::Deleted { .. })));
            assert!(failure(result).contains("az keyvault secret recover"));
        }
        assert!(vault.state().secrets.contains_key(&secret));
        store.delete(name(key)).await.expect("purged");
        create(&store, key, "new").await.expect("created");
    }
}

/// Before a server deletes a secret, it adds a tag with the current time. Here the first server has
/// no permission to purge. A create on a second server purges the secret, but only if the time in
/// the tag matches the time of the deletion.
#[tokio::test]
async fn another_server_completes_a_deletion_unless_the_secret_was_recovered_since() {
    for was_recovered in [false, true] {
        let vault = FakeVault::start();
        vault.add("key", "1", 1_700_000_000, "old");
        vault
            .state()
            .tags
            .insert("key".to_owned(), serde_json::json!({ "team": "a" }));

        vault.state().may_purge = false;
        vault
            .open()
            .await
            .delete(name("key"))
            .await
            .expect("deleted");
        // Adding the tag with the time has preserved the existing tag.
        assert_eq!(vault.state().tags["key"]["team"], "a");

        vault.state().may_purge = true;
        if was_recovered {
            // Another program has deleted the recovered secret a minute later.
            *vault.state().deleted_at.get_mut("key").expect("a time") += 60;
        }

        let created = create(&vault.open().await, "key", "new").await;
        assert_eq!(created.is_err(), was_recovered);
        assert_eq!(vault.state().deleted.contains("key"), was_recovered);
    }
}

#[tokio::test]
async fn a_secret_that_cannot_be_purged_is_deleted_with_a_warning_and_blocks_its_name() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    vault.state().may_purge = false;
    for key in ["key", "kes.eu"] {
        create(&store, key, "value").await.expect("created");
        let deleted = store
            .change(&KeyCommand::new(name(key), Change::Delete))
            .await;
        assert!(deleted.expect("deleted").warning.contains("not purged"));
        for result in [
            get(&store, key).await.map(drop),
            store.delete(name(key)).await,
        ] {
            assert!(matches!(result, Err(StoreError::NotFound)));
        }
        let created = create(&store, key, "again").await;
        assert!(matches!(created, Err(StoreError::Deleted { .. })));
    }
}

/// A deletion in the service may take longer than a request can wait.
#[tokio::test]
async fn a_deletion_that_never_completes_does_not_hang() {
    let vault = FakeVault::start();
    let mut internal_settings = vault.internal_settings();
    internal_settings.deletion_timeout = Duration::from_millis(300);
    let store = AzureStore::open_with_settings(vault.config(), internal_settings)
        .await
        .unwrap_or_else(|error| panic!("{error}"));
    create(&store, "key", "value").await.expect("created");
    // The fake vault never finishes the deletion.
    vault.state().failures_while_deleting = usize::MAX;
    store
        .delete(name("key"))
        .await
        .expect("accepted while Azure is still deleting");
    assert!(matches!(
        get(&store, "key").await,
        Err(StoreError::NotFound)
    ));
    let created = create(&store, "key", "again").await;
    assert!(matches!(created, Err(StoreError::Unavailable { .. })));
}

/// A deleted key stays recoverable until it is purged.
#[tokio::test]
async fn a_slow_deletion_is_purged_in_the_background() {
    let vault = FakeVault::start();
    let mut internal_settings = vault.internal_settings();
    internal_settings.deletion_timeout = Duration::ZERO;
    internal_settings.purge_pause = Duration::from_millis(10);
    let store = AzureStore::open_with_settings(vault.config(), internal_settings)
        .await
        .unwrap_or_else(|error| panic!("{error}"));
    create(&store, "key", "value").await.expect("created");
    vault.state().failures_while_deleting = 5;
    store
        .delete(name("key"))
        .await
        .expect("accepted while Azure is still deleting");
    let began = tokio::time::Instant::now();
    while !vault.state().deleted.is_empty() {
        assert!(began.elapsed() < polling::WAIT_TIMEOUT, "not purged");
        polling::pause().await;
    }
    assert!(vault.state().secrets.is_empty());
}

/// A delete whose response was lost is retried and finds nothing. That counts as success.
#[tokio::test]
async fn a_retried_delete_recognizes_its_own_earlier_success() {
    use keswick_test_services::server::Fault;
    let vault = FakeVault::start();
    let store = vault.open().await;
    create(&store, "key", "value").await.expect("created");
    vault
        .server
        .inject_for(|request| request.method == "DELETE", &Fault::ResetAfter, 2);
    store.delete(name("key")).await.expect("deleted");
}
