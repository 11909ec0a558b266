//! Tests of the exact stored format, and of secrets that other programs created.

use std::time::Duration;

use keswick_base::text::base64;
use keswick_crypto::key_version::KeyVersion;
use keswick_keystore::{KeyStore, StoreError};
use serde_json::json;

use super::{create, failure, get, name};
use crate::aws::AwsStore;
use crate::aws::test_service::FakeAws;

#[tokio::test]
async fn a_secret_is_named_like_the_key_and_has_the_value_as_its_text() {
    let aws = FakeAws::start();
    create(&aws.open().await, "my-key", "CiQKIA==")
        .await
        .expect("created");

    let mut settings = aws.settings();
    settings.kms_key = "alias/kes".to_owned();
    let store = AwsStore::open(settings).await.expect("open");
    create(&store, "other", "CiQKIA==").await.expect("created");

    let creates = aws.state().creates.clone();
    for (create, name, kms_key) in [
        (&creates[0], "my-key", None),
        (&creates[1], "other", Some("alias/kes")),
    ] {
        let mut expected = json!({ "Name": name, "SecretString": "CiQKIA==" });
        expected["ClientRequestToken"] = create["ClientRequestToken"].clone();
        if let Some(key) = kms_key {
            expected["KmsKeyId"] = json!(key);
        }
        assert_eq!(*create, expected);
    }
    assert_ne!(
        creates[0]["ClientRequestToken"],
        creates[1]["ClientRequestToken"]
    );
}

/// Every value that MinIO KES can read is returned unchanged, whether it is stored as a string or
/// as binary.
#[tokio::test]
async fn values_written_by_minio_kes_are_read() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    let vectors = include_str!("../../../crypto/testdata/stored_keys.json");
    let vectors: serde_json::Value = serde_json::from_str(vectors).expect("vectors");
    let values = vectors.as_array().expect("a list");
    let mut read_count = 0;
    for vector in values.iter().filter(|vector| vector["ok"] == true) {
        let bytes = vector["file_base64"].as_str().expect("a file");
        let bytes = base64::decode(bytes.as_bytes()).expect("base64");
        let text = std::str::from_utf8(&bytes).expect("a text");
        let secrets = [
            json!({ "Name": "key", "SecretString": text }),
            json!({ "Name": "key", "SecretBinary": base64::encode(&bytes) }),
        ];
        for secret in secrets {
            aws.state().secrets.insert("key".to_owned(), secret);
            let value = store.get(name("key")).await.expect("a value");
            assert_eq!(value.expose(), bytes);
            KeyVersion::decode(value.expose()).expect("a key");
            read_count += 1;
        }
    }
    assert!(read_count > 10, "{read_count}");
}

#[tokio::test]
async fn an_invalid_secret_is_an_error_instead_of_a_missing_key() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    let invalid_entries = [
        json!({}),
        json!({ "Name": "key" }),
        json!({ "Name": "key", "SecretString": null }),
        json!({ "Name": "key", "SecretString": 1 }),
        json!({ "Name": "key", "SecretBinary": "not base64!" }),
        json!({ "Name": "another", "SecretString": "geheim" }),
        json!([]),
    ];
    for secret in invalid_entries {
        aws.state().secrets.insert("key".to_owned(), secret.clone());
        let text = failure(get(&store, "key").await);
        assert!(
            text.starts_with("aws: ") && !text.contains("geheim"),
            "{text}"
        );
        assert!(matches!(
            create(&store, "key", "mine").await,
            Err(StoreError::Exists)
        ));
    }
}

#[tokio::test]
async fn a_secret_scheduled_for_deletion_is_neither_missing_nor_replaced() {
    let aws = FakeAws::start();
    let mut store = aws.open().await;
    store.deletion_timeout = Duration::ZERO;
    create(&store, "key", "value").await.expect("created");
    aws.state().scheduled.push("key".to_owned());
    for refused in [
        get(&store, "key").await.map(drop),
        create(&store, "key", "again").await,
    ] {
        assert!(matches!(refused, Err(StoreError::Deleted { .. })));
        let text = failure(refused);
        assert!(text.contains("'key' is being deleted"), "{text}");
        assert!(text.contains("restore it"), "{text}");
    }
    aws.state().scheduled.clear();
    assert_eq!(get(&store, "key").await.expect("restored"), "value");
}

/// AWS deletes secrets in the background, even without a recovery window.
#[tokio::test]
async fn a_name_can_be_used_again_although_its_secret_is_still_being_deleted() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    create(&store, "key", "first").await.expect("created");
    store.delete(name("key")).await.expect("deleted");
    aws.state().slow_deletions = 6;
    let page = store.list("", None, 10).await.expect("a listing");
    assert_eq!(page.names, ["key"], "still listed during its deletion");
    let deleted = get(&store, "key").await;
    assert!(matches!(deleted, Err(StoreError::Deleted { .. })));
    create(&store, "key", "second").await.expect("created");
    assert_eq!(get(&store, "key").await.expect("a value"), "second");
}

/// Reads are only eventually consistent.
#[tokio::test]
async fn a_key_that_is_not_visible_yet_is_read_again() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    create(&store, "key", "value").await.expect("created");
    aws.state().missed_reads = 1;
    assert_eq!(get(&store, "key").await.expect("a value"), "value");
    assert!(matches!(
        get(&store, "absent").await,
        Err(StoreError::NotFound)
    ));
}

/// A migration needs to know that a listing may lack recently created keys.
#[tokio::test]
async fn a_new_key_is_readable_before_it_appears_in_listings() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    for key in ["old", "new"] {
        create(&store, key, "value").await.expect("created");
    }
    aws.state().unlisted.push("new");
    let page = store.list("", None, 10).await.expect("a listing");
    assert_eq!(page.names, ["old"]);
    assert_eq!(get(&store, "new").await.expect("a value"), "value");
    assert!(!store.properties().listing_lag.is_zero());
}

#[tokio::test]
async fn a_deletion_reports_a_missing_key_and_works_without_the_right_to_read() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    create(&store, "key", "value").await.expect("created");
    assert!(matches!(
        store.delete(name("kye")).await,
        Err(StoreError::NotFound)
    ));
    aws.state().forbidden.push("GetSecretValue");
    store.delete(name("key")).await.expect("deleted");
    assert!(aws.state().secrets.is_empty());
}
