//! Tests of permanent deletion, and of creating a key whose name was deleted.

use std::time::Duration;

use keswick_base::testing::polling;
use keswick_keystore::{KeyStore, StoreError};

use super::{create, failure, get, name};
use crate::azure::AzureStore;
use crate::azure::test_service::FakeVault;

#[tokio::test]
async fn a_deleted_key_is_purged() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    create(&store, "key", "value").await.expect("created");
    vault.state().deletion_timeout = 2;
    store.delete(name("key")).await.expect("deleted");
    assert!(vault.state().deleted.is_empty() && vault.state().secrets.is_empty());
    assert!(matches!(
        store.delete(name("key")).await,
        Err(StoreError::NotFound)
    ));
}

#[tokio::test]
async fn create_purges_a_secret_that_another_client_deleted() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    vault.add("key", "1", 1_700_000_000, "old");
    vault.state().deleted.insert("key".to_owned());
    vault.state().deletion_timeout = 1;
    assert!(matches!(
        get(&store, "key").await,
        Err(StoreError::NotFound)
    ));
    create(&store, "key", "new").await.expect("created");
    assert_eq!(get(&store, "key").await.expect("a value"), "new");
}

#[tokio::test]
async fn a_secret_that_cannot_be_purged_is_deleted_and_blocks_its_name() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    create(&store, "key", "value").await.expect("created");
    vault.state().may_purge = false;
    let text = failure(store.delete(name("key")).await);
    assert!(
        text.contains("ForbiddenByPolicy") && text.contains("recovered"),
        "{text}"
    );
    assert!(matches!(
        get(&store, "key").await,
        Err(StoreError::NotFound)
    ));
    let text = failure(create(&store, "key", "again").await);
    assert!(text.contains("ForbiddenByPolicy"), "{text}");
}

/// A deletion in the service may take longer than a request can wait.
#[tokio::test]
async fn a_deletion_that_never_completes_does_not_hang() {
    let vault = FakeVault::start();
    let mut circumstances = vault.internal_settings();
    circumstances.deletion_timeout = Duration::from_millis(300);
    let opened = AzureStore::open_with_settings(vault.config(), circumstances).await;
    let store = opened.unwrap_or_else(|error| panic!("{error}"));
    create(&store, "key", "value").await.expect("created");
    vault.state().deletion_timeout = usize::MAX;
    store.delete(name("key")).await.expect("under way");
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
    let mut circumstances = vault.internal_settings();
    circumstances.deletion_timeout = Duration::ZERO;
    circumstances.purge_pause = Duration::from_millis(10);
    let opened = AzureStore::open_with_settings(vault.config(), circumstances).await;
    let store = opened.unwrap_or_else(|error| panic!("{error}"));
    create(&store, "key", "value").await.expect("created");
    vault.state().deletion_timeout = 5;
    store.delete(name("key")).await.expect("under way");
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
