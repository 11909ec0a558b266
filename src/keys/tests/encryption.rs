//! Tests of operations that use a key.
//!
//! An expected audit record reads `<path> <key> <identity> <outcome> <status> <delivery>`, with `-`
//! for an empty field. The delivery is `sent`, or `lost` if the client got no response.

use keswick_base::limits::INLINE_BODY_BYTES_MAX;
use keswick_crypto::key_version::encoded_test_key;
use keswick_keystore::KeyStore as _;

use super::{TestFrontEnd, name, refused, stored_key};

const NOT_AUTHENTIC: &str = "decryption failed: ciphertext is not authentic";

#[tokio::test]
async fn decryption_requires_the_same_context() {
    let (_store, front_end) = TestFrontEnd::with_key().await;
    let sealed = front_end
        .encrypt("key", b"text", b"context")
        .await
        .expect("encrypted");
    let opened = front_end.decrypt("key", &sealed, b"context").await;
    assert_eq!(opened.as_deref(), Ok(&b"text"[..]));
    let other = front_end.decrypt("key", &sealed, b"other").await;
    assert_eq!(other, Err(refused(400, NOT_AUTHENTIC)));
    let absent = front_end.encrypt("none", b"text", b"").await;
    assert_eq!(absent, Err(refused(404, "key does not exist")));
    assert_eq!((front_end.cache.hits(), front_end.cache.misses()), (2, 2));
    assert_eq!(
        front_end.uses("key").as_deref(),
        Some("2"),
        "only successes count"
    );
    assert_eq!(front_end.uses("none"), None);
    let requests = [
        "/v1/key/create/key key root allowed 200 sent",
        "/v1/key/encrypt/key key root allowed 200 sent",
        "/v1/key/decrypt/key key root allowed 200 sent",
        "/v1/key/decrypt/key key root failed 400 sent",
        "/v1/key/encrypt/none none root failed 404 sent",
    ];
    assert_eq!(front_end.recorder.requests().await, requests);
}

#[tokio::test]
async fn data_keys_are_unique_and_bound_to_their_context() {
    let (_store, front_end) = TestFrontEnd::with_key().await;
    let (first, sealed) = front_end.generate("key", b"context").await.expect("a key");
    let (second, _) = front_end.generate("key", b"context").await.expect("a key");
    assert_eq!(first.len(), 32);
    assert_ne!(first, second);
    let opened = front_end.decrypt("key", &sealed, b"context").await;
    assert_eq!(opened, Ok(first));
    let other = front_end.decrypt("key", &sealed, b"").await;
    assert_eq!(other, Err(refused(400, NOT_AUTHENTIC)));
    assert_eq!(front_end.uses("key").as_deref(), Some("3"));
    let requests = [
        "/v1/key/create/key key root allowed 200 sent",
        "/v1/key/generate/key key root allowed 200 sent",
        "/v1/key/generate/key key root allowed 200 sent",
        "/v1/key/decrypt/key key root allowed 200 sent",
        "/v1/key/decrypt/key key root failed 400 sent",
    ];
    assert_eq!(front_end.recorder.requests().await, requests);
}

#[tokio::test]
async fn hmacs_use_the_stored_hmac_key_and_fail_for_legacy_keys() {
    let (store, front_end) = TestFrontEnd::with_key().await;
    let key = stored_key(&store, "key").await.hmac.expect("an HMAC key");
    assert_eq!(
        front_end.hmac("key", b"message").await,
        Ok(key.sum(b"message"))
    );
    store
        .create(name("old"), encoded_test_key("me"))
        .await
        .expect("created");
    let refusal = refused(409, "key does not support HMAC");
    assert_eq!(front_end.hmac("old", b"message").await, Err(refusal));
    let requests = [
        "/v1/key/create/key key root allowed 200 sent",
        "/v1/key/hmac/key key root allowed 200 sent",
        "/v1/key/hmac/old old root failed 409 sent",
    ];
    assert_eq!(front_end.recorder.requests().await, requests);
}

/// Large data skips the inline cache lookup, so it counts as neither a hit nor a miss.
#[tokio::test]
async fn data_is_large_if_text_and_context_are_large_together() {
    let (_store, front_end) = TestFrontEnd::with_key().await;
    let half = vec![7; INLINE_BODY_BYTES_MAX / 2 + 1];
    let sealed = front_end
        .encrypt("key", &half, &half)
        .await
        .expect("encrypted");
    let opened = front_end.decrypt("key", &sealed, &half).await;
    assert_eq!(opened.as_ref(), Ok(&half));
    assert_eq!((front_end.cache.hits(), front_end.cache.misses()), (0, 0));
    let small = &half[..1000];
    let sealed = front_end
        .encrypt("key", small, small)
        .await
        .expect("encrypted");
    let opened = front_end.decrypt("key", &sealed, small).await;
    assert_eq!(opened.as_deref(), Ok(small));
    assert_eq!((front_end.cache.hits(), front_end.cache.misses()), (2, 0));
    assert_eq!(front_end.uses("key").as_deref(), Some("4"));
}

#[tokio::test]
async fn a_cached_key_works_while_the_keystore_fails() {
    let (store, front_end) = TestFrontEnd::with_key().await;
    front_end.encrypt("key", b"", b"").await.expect("encrypted");
    store.set_failing(true);
    front_end.encrypt("key", b"", b"").await.expect("encrypted");
    let failed = front_end.encrypt("other", b"", b"").await;
    assert_eq!(failed, Err(refused(502, "failed to read key")));
}
