//! Tests of the exact stored format, and of secrets that other programs wrote.

use keswick_base::text::base64;
use keswick_crypto::key_version::KeyVersion;
use keswick_keystore::{KeyStore, StoreError};
use serde_json::json;

use super::{create, failure, get, name};
use crate::gcp::test_service::{FakeGcp, LONG_AGO, Secret};

#[tokio::test]
async fn version_1_of_a_secret_holds_the_value() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    create(&store, "my-key", "CiQKIA==").await.expect("created");
    assert_eq!(
        gcp.state().first_payload("my-key").as_deref(),
        Some("CiQKIA==")
    );
    let expected = [
        json!({ "replication": { "automatic": {} } }),
        json!({ "payload": { "data": base64::encode(b"CiQKIA==") } }),
    ];
    assert_eq!(gcp.state().writes, expected);
    // Only the first version is read.
    gcp.state().put("my-key", &["first", "second"]);
    assert_eq!(get(&store, "my-key").await.expect("a value"), "first");
}

#[tokio::test]
async fn reads_values_written_by_minio_kes() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    let vectors = include_str!("../../../crypto/testdata/stored_keys.json");
    let vectors: serde_json::Value = serde_json::from_str(vectors).expect("vectors");
    let mut valid_count = 0;
    for vector in vectors.as_array().expect("a list") {
        let encoded = vector["file_base64"].as_str().expect("base64").to_owned();
        let bytes = base64::decode(encoded.as_bytes()).expect("base64");
        let secret = Secret {
            versions: vec![Some(encoded)],
            made_at: "",
        };
        gcp.state().secrets.insert("key".to_owned(), secret);
        let value = store.get(name("key")).await.expect("a value");
        assert_eq!(value.expose(), bytes);
        let is_valid = vector["ok"] == true;
        assert_eq!(KeyVersion::decode(value.expose()).is_ok(), is_valid);
        valid_count += usize::from(is_valid);
    }
    assert!(valid_count > 5, "{valid_count}");
}

#[tokio::test]
async fn an_invalid_secret_is_an_error_and_not_a_missing_key() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    for data in [None, Some("not base64!".to_owned())] {
        let secret = Secret {
            versions: vec![data],
            made_at: LONG_AGO,
        };
        gcp.state().secrets.insert("key".to_owned(), secret);
        failure(get(&store, "key").await);
        let created = create(&store, "key", "mine").await;
        assert!(matches!(created, Err(StoreError::Exists)));
        assert_eq!(gcp.state().secrets["key"].versions.len(), 1);
    }
}

/// A create that failed between its two steps blocks the name only briefly.
#[tokio::test]
async fn an_abandoned_secret_is_absent_and_completed_by_the_next_create() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    gcp.state()
        .secrets
        .insert("key".to_owned(), Secret::default());
    assert!(matches!(
        get(&store, "key").await,
        Err(StoreError::NotFound)
    ));
    // The secret is recent, so its create may still add the version.
    let early = create(&store, "key", "mine").await;
    assert!(matches!(early, Err(StoreError::Unavailable { .. })));
    assert_eq!(gcp.state().first_payload("key"), None);
    let abandoned = Secret {
        versions: Vec::new(),
        made_at: LONG_AGO,
    };
    gcp.state().secrets.insert("key".to_owned(), abandoned);
    create(&store, "key", "mine").await.expect("completed");
    assert_eq!(get(&store, "key").await.expect("a value"), "mine");
}

/// If two clients complete the same abandoned secret, only the one that adds version 1 succeeds.
#[tokio::test]
async fn only_the_create_that_adds_version_1_succeeds() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    let abandoned = Secret {
        versions: Vec::new(),
        made_at: LONG_AGO,
    };
    gcp.state().secrets.insert("key".to_owned(), abandoned);
    // Another client adds this value as version 1 just before this create adds its own.
    gcp.state().races = Some("another's");
    let second = create(&store, "key", "mine").await;
    assert!(matches!(second, Err(StoreError::Exists)));
    assert_eq!(get(&store, "key").await.expect("a value"), "another's");
}

/// The keystore must report its listing lag, so that a migration knows that a listing may be
/// incomplete.
#[tokio::test]
async fn a_new_key_is_readable_before_it_is_listed() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    for key in ["old", "new"] {
        create(&store, key, "value").await.expect("created");
    }
    gcp.state().unlisted.push("new");
    let page = store.list("", None, 10).await.expect("a listing");
    assert_eq!(page.names, ["old"]);
    assert_eq!(get(&store, "new").await.expect("a value"), "value");
    assert!(!store.properties().listing_lag.is_zero());
}

/// The name of a deleted key stays taken until GCP has applied the deletion. Until then a create
/// must fail, or its key would be lost.
#[tokio::test]
async fn a_delayed_deletion_keeps_the_name_taken() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    create(&store, "key", "first").await.expect("created");
    gcp.state().deletes_late = true;
    store.delete(name("key")).await.expect("deleted");
    let taken = create(&store, "key", "second").await;
    assert!(matches!(taken, Err(StoreError::Exists)));
    gcp.state().finish_deletions();
    create(&store, "key", "second").await.expect("created");
    assert_eq!(get(&store, "key").await.expect("a value"), "second");
}

#[tokio::test]
async fn a_secret_is_created_in_the_configured_locations() {
    let gcp = FakeGcp::start();
    let mut store = gcp.open().await;
    store.locations = vec!["europe-west3".to_owned(), "europe-west4".to_owned()];
    create(&store, "key", "value").await.expect("created");
    let replicas = json!([{ "location": "europe-west3" }, { "location": "europe-west4" }]);
    let expected = json!({ "replication": { "userManaged": { "replicas": replicas } } });
    assert_eq!(gcp.state().writes[0], expected);
}
