//! Tests of creating, deleting and describing keys.
//!
//! An expected audit record reads `<path> <key> <identity> <outcome> <status> <delivery>`, with `-`
//! for an empty field. The delivery is `sent`, or `lost` if the client got no response.
//! An expected audit event reads `<message>, <path>, <identity>`.

use std::sync::Arc;

use keswick_access::Access;
use keswick_crypto::cipher::Cipher;
use keswick_crypto::key_version::encoded_test_key;
use keswick_keystore::testing::fault_store::{FaultStore, Operation};
use keswick_keystore::{KeyStore as _, StoreError};
use keswick_wire::key::KeyDescription;

use super::{TestFrontEnd, name, peer, refused, stored_key};
use crate::{Create, Permission};

#[tokio::test]
async fn a_key_is_created_once_and_described_as_it_is_stored() {
    let (store, front_end) = TestFrontEnd::with_key().await;
    let key = stored_key(&store, "key").await;
    let expected = KeyDescription {
        name: "key".to_owned(),
        algorithm: Cipher::preferred().as_str().to_owned(),
        created_at: key.created_at.to_rfc3339(),
        created_by: "root".to_owned(),
        ..KeyDescription::default()
    };

    // The first description comes from the keystore, the second from the cache, so there is only
    // one miss.
    for _ in 0..2 {
        assert_eq!(front_end.describe("key").await.as_ref(), Ok(&expected));
        assert_eq!(front_end.cache.misses(), 1);
    }

    let again = front_end.create("key").await;
    assert_eq!(again, Err(refused(400, "key already exists")));
    assert!(stored_key(&store, "key").await.key.bytes() == key.key.bytes());

    let absent = front_end.describe("none").await;
    assert_eq!(absent, Err(refused(404, "key does not exist")));

    assert!(!front_end.recorder.has_event(), "only changes cause events");
    assert_eq!(
        front_end.uses("key"),
        None,
        "a description does not count as a use"
    );
    let requests = [
        "/v1/key/create/key key root allowed 200 sent",
        "/v1/key/describe/key key root allowed 200 sent",
        "/v1/key/describe/key key root allowed 200 sent",
        "/v1/key/create/key key root failed 400 sent",
        "/v1/key/describe/none none root failed 404 sent",
    ];
    assert_eq!(front_end.recorder.requests().await, requests);
}

#[tokio::test]
async fn an_imported_key_is_the_one_that_was_sent() {
    let (store, mut front_end) = TestFrontEnd::new();
    let material = [7; 32];
    let imported = front_end
        .import("key", "XCHACHA20-POLY1305", &material)
        .await;
    assert_eq!(imported, Ok(()));
    let key = stored_key(&store, "key").await;
    assert_eq!(**key.key.bytes(), material);
    assert_eq!(key.key.cipher(), Cipher::ChaCha20);
    assert_eq!(key.created_by, "root");
    let event = "secret key 'key' created, /v1/key/import/key, root";
    assert_eq!(front_end.recorder.event().await, event);
    let unknown = front_end.import("other", "DES", &material).await;
    let text = "algorithm 'DES' is not supported";
    assert_eq!(unknown, Err(refused(406, text)));
    let short = front_end.import("other", "AES256", &material[1..]).await;
    let text = "invalid key size for 'AES256'";
    assert_eq!(short, Err(refused(406, text)));
    assert_eq!(store.calls(Operation::Create), 1);
    let requests = [
        "/v1/key/import/key key root allowed 200 sent",
        "/v1/key/import/other other root failed 406 sent",
        "/v1/key/import/other other root failed 406 sent",
    ];
    assert_eq!(front_end.recorder.requests().await, requests);
}

#[tokio::test]
async fn a_deleted_key_is_unusable_immediately() {
    let (store, mut front_end) = TestFrontEnd::with_key().await;
    front_end.encrypt("key", b"", b"").await.expect("cached");
    assert_eq!(front_end.delete("key").await, Ok(()));
    let event = "secret key 'key' deleted, /v1/key/delete/key, root";
    assert_eq!(front_end.recorder.event().await, event);
    let absent = refused(404, "key does not exist");
    assert_eq!(
        front_end.encrypt("key", b"", b"").await,
        Err(absent.clone())
    );
    assert_eq!(front_end.delete("key").await, Err(absent));
    store.set_failing(true);
    let failed = refused(502, "failed to delete key");
    assert_eq!(front_end.delete("key").await, Err(failed));
    let failed = refused(502, "failed to create key");
    assert_eq!(front_end.create("key").await, Err(failed));
    let requests = [
        "/v1/key/create/key key root allowed 200 sent",
        "/v1/key/encrypt/key key root allowed 200 sent",
        "/v1/key/delete/key key root allowed 200 sent",
        "/v1/key/encrypt/key key root failed 404 sent",
        "/v1/key/delete/key key root failed 404 sent",
        "/v1/key/delete/key key root failed 502 sent",
        "/v1/key/create/key key root failed 502 sent",
    ];
    assert_eq!(front_end.recorder.requests().await, requests);
}

#[tokio::test]
async fn a_legacy_key_is_described_with_its_available_metadata() {
    let (store, front_end) = TestFrontEnd::new();
    store
        .create(name("old"), encoded_test_key("me"))
        .await
        .expect("created");
    let description = front_end.describe("old").await.expect("described");
    assert_eq!(description.algorithm, "AES256");
    assert_eq!(description.created_at, "0001-01-01T00:00:00Z");
    assert_eq!(description.created_by, "me");
}

/// If the client disconnects during the keystore call, the key is still created, and both the audit
/// event and the audit log show that.
#[tokio::test]
async fn a_change_completes_after_the_client_disconnects() {
    let (store, mut front_end) = TestFrontEnd::new();
    store.hold(true);
    {
        let peer = peer("root");
        let mut request = front_end.receive::<Create>(&peer, "key");
        front_end
            .guard
            .check(&mut request, Access::Authorized)
            .expect("allowed");
        let permission = Permission::of(&request).expect("permitted");
        tokio::select! {
            created = front_end.keys.change(permission, Create) => panic!("{created:?}"),
            () = store.until_called(1) => {}
        }
    }
    store.hold(false);
    let event = "secret key 'key' created, /v1/key/create/key, root";
    assert_eq!(front_end.recorder.event().await, event);
    assert_eq!(stored_key(&store, "key").await.created_by, "root");
    let requests = ["/v1/key/create/key key root allowed 200 lost"];
    assert_eq!(front_end.recorder.requests().await, requests);
}

#[tokio::test]
async fn a_change_is_rejected_without_capacity_for_its_audit_event() {
    let store = FaultStore::new();
    let front_end = TestFrontEnd::with_store(Arc::clone(&store) as _, 1);
    front_end.create("first").await.expect("created");
    let full = refused(503, "server is overloaded");
    assert_eq!(front_end.create("second").await, Err(full.clone()));
    assert_eq!(front_end.delete("first").await, Err(full));
    stored_key(&store, "first").await;
    let second = store.get(name("second")).await;
    assert!(matches!(second, Err(StoreError::NotFound)));
    let requests = [
        "/v1/key/create/first first root allowed 200 sent",
        "/v1/key/create/second second root failed 503 sent",
        "/v1/key/delete/first first root failed 503 sent",
    ];
    assert_eq!(front_end.recorder.requests().await, requests);
}

/// The key is cached but missing from the keystore, as after a rollback of the keystore or a
/// deletion by another server.
#[tokio::test]
async fn a_key_that_only_the_cache_has_is_not_replaced() {
    let (store, front_end) = TestFrontEnd::with_key().await;
    let ciphertext = front_end
        .encrypt("key", b"text", b"")
        .await
        .expect("encrypted");
    store.delete(name("key")).await.expect("deleted");
    assert_eq!(
        front_end.create("key").await,
        Err(refused(400, "key already exists"))
    );
    front_end
        .decrypt("key", &ciphertext, b"")
        .await
        .expect("the cached key");
    assert!(store.get(name("key")).await.is_err());
    // An explicit delete on this server drops the cached copy, although the keystore no longer has
    // the key.
    assert!(front_end.delete("key").await.is_err());
    front_end.create("key").await.expect("created");
}

#[tokio::test]
async fn a_key_leaves_the_cache_although_the_client_of_its_deletion_disconnects() {
    let (store, mut front_end) = TestFrontEnd::with_key().await;
    front_end
        .encrypt("key", b"text", b"")
        .await
        .expect("encrypted");
    store.hold(true);
    let calls = store.total();
    tokio::select! {
        deleted = front_end.delete("key") => panic!("{deleted:?}"),
        () = store.until_called(calls + 1) => {}
    }
    store.hold(false);
    let event = "secret key 'key' deleted, /v1/key/delete/key, root";
    assert_eq!(front_end.recorder.event().await, event);
    assert!(front_end.cache.is_empty());
}
