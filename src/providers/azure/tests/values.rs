//! Tests of the exact stored format, and of secrets that other programs created.

use keswick_base::clock::Timestamp;
use keswick_keystore::{KeyStore, StoreError};
use serde_json::json;

use super::{create, failure, get, name};
use crate::azure::test_service::FakeVault;
use crate::compatibility_tests;

#[tokio::test]
async fn stored_values_are_compatible_with_minio_kes() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    let put = |key: &str, value: &str| vault.add(key, "1", 1_700_000_000, value);
    let stored = |key: &str| {
        let state = vault.state();
        let versions: Vec<&str> = state.secrets[key]
            .values()
            .map(|version| version.value.as_str())
            .collect();
        versions.concat()
    };
    compatibility_tests::check(&store, put, stored).await;
}

#[tokio::test]
async fn the_oldest_version_is_the_key_however_many_there_are() {
    let vault = FakeVault::start();
    // The IDs descend while the creation times ascend, so the oldest version is listed last.
    for number in 0..60 {
        let value = format!("value-{number}");
        vault.add(
            "key",
            &format!("{:02}", 99 - number),
            1_700_000_000 + number,
            &value,
        );
    }
    let store = vault.open().await;
    assert_eq!(get(&store, "key").await.expect("a value"), "value-0");
    assert!(matches!(
        create(&store, "key", "mine").await,
        Err(StoreError::Exists)
    ));
}

#[tokio::test]
async fn a_disabled_or_expired_secret_is_an_error_instead_of_a_missing_key() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    let now = Timestamp::now().seconds;
    for (attribute, value) in [
        ("enabled", json!(false)),
        ("nbf", json!(now + 1000)),
        ("exp", json!(now - 1000)),
    ] {
        vault.add("key", "1", 1_700_000_000, "value");
        {
            let mut state = vault.state();
            let versions = state.secrets.get_mut("key").expect("a secret");
            versions.get_mut("1").expect("a version").attributes[attribute] = value;
        }
        let text = failure(get(&store, "key").await);
        assert!(text.contains("'key'"), "{text}");
        assert!(matches!(
            create(&store, "key", "mine").await,
            Err(StoreError::Exists)
        ));
    }
}

#[tokio::test]
async fn thousands_of_keys_are_listed_page_by_page() {
    let vault = FakeVault::start();
    for number in 0..5000 {
        vault.add(&format!("key-{number:04}"), "1", 1_700_000_000, "value");
    }
    let store = vault.open().await;
    let before = vault.server.log().len();
    let page = store.list("", None, usize::MAX).await.expect("a listing");
    assert_eq!(page.names.len(), 5000);
    assert_eq!(
        vault.server.log().len() - before,
        1 + 200,
        "one request for each page, of which the first is empty"
    );
}

#[tokio::test]
async fn a_listing_does_not_follow_links_to_another_server() {
    let vault = FakeVault::start();
    for number in 0..30 {
        vault.add(&format!("key-{number}"), "1", 1_700_000_000, "value");
    }
    vault.state().link_host = Some("http://127.0.0.1:1".to_owned());
    let store = vault.open().await;
    let text = failure(store.list("", None, 100).await);
    assert!(text.contains("a different server"), "{text}");
    // The failed listing returned no partial result. With correct links, the listing is complete.
    vault.state().link_host = None;
    assert_eq!(
        store
            .list("", None, 100)
            .await
            .expect("a listing")
            .names
            .len(),
        30
    );
    assert!(store.delete(name("key-1")).await.is_ok());
}
