//! Tests of keys with several versions.
//!
//! An expected audit event reads `<message>, <path>, <identity>`.

use std::sync::Arc;

use keswick_base::limits::INLINE_BODY_BYTES_MAX;
use keswick_crypto::version_mark::version_of;
use keswick_keystore::KeyStore as _;
use keswick_keystore::testing::memory::MemoryStore;

use super::{TestFrontEnd, name, refused};

fn start_front_end() -> (Arc<MemoryStore>, TestFrontEnd) {
    let store = Arc::new(MemoryStore::new());
    (Arc::clone(&store), TestFrontEnd::with_store(store, 10))
}

#[tokio::test]
async fn a_rotated_key_decrypts_everything_and_its_hmacs_stay() {
    let (_store, mut front_end) = start_front_end();
    front_end.create("key").await.expect("created");
    front_end.recorder.event().await;
    let sum = front_end.hmac("key", b"root").await.expect("a sum");

    let mut ciphertexts = Vec::new();
    for version in 1..4 {
        if version > 1 {
            assert_eq!(front_end.rotate("key").await, Ok(version));
            let event = format!("secret key 'key' rotated to version {version}");
            let recorded_event = front_end.recorder.event().await;
            assert_eq!(recorded_event, format!("{event}, /v1/key/rotate/key, root"));
        }

        let sealed = front_end.encrypt("key", b"text", b"context").await;
        ciphertexts.push(sealed.expect("encrypted"));
        let (_, sealed) = front_end.generate("key", b"context").await.expect("a key");
        assert_eq!(version_of(&sealed), version);
        assert_eq!(front_end.hmac("key", b"root").await, Ok(sum));
    }

    for (version, ciphertext) in (1..).zip(&ciphertexts) {
        assert_eq!(version_of(ciphertext), version);
        let opened = front_end.decrypt("key", ciphertext, b"context").await;
        assert_eq!(opened.as_deref(), Ok(&b"text"[..]));

        let rewrapped = front_end
            .rewrap("key", ciphertext, b"context")
            .await
            .expect("rewrapped");
        assert_eq!(version_of(&rewrapped), 3);
        let opened = front_end.decrypt("key", &rewrapped, b"context").await;
        assert_eq!(opened.as_deref(), Ok(&b"text"[..]));

        let other = front_end.rewrap("key", ciphertext, b"other").await;
        let text = "decryption failed: ciphertext is not authentic";
        assert_eq!(other, Err(refused(400, text)));
    }

    assert_eq!(
        front_end.rotate("none").await,
        Err(refused(404, "key does not exist"))
    );
}

#[tokio::test]
async fn a_description_lists_versions_if_there_are_several() {
    let (_store, front_end) = start_front_end();
    front_end.create("key").await.expect("created");
    let before = front_end.describe("key").await.expect("described");
    assert!(before.versions.is_empty());
    front_end.rotate("key").await.expect("rotated");
    let after = front_end.describe("key").await.expect("described");
    assert_eq!(after.created_at, before.created_at);
    let numbers: Vec<u32> = after
        .versions
        .iter()
        .map(|version| version.version)
        .collect();
    assert_eq!(numbers, [1, 2]);
    assert_eq!(after.versions[0].created_at, before.created_at);
    assert_eq!(after.versions[1].created_by, "root");
}

/// Another process rotates a key that this server has cached.
#[tokio::test]
async fn large_and_small_ciphertexts_of_an_unknown_version_are_decrypted() {
    let (store, front_end) = start_front_end();
    front_end.create("key").await.expect("created");
    let other = TestFrontEnd::with_store(Arc::clone(&store) as _, 10);
    for length in [10, INLINE_BODY_BYTES_MAX + 1] {
        front_end.encrypt("key", b"", b"").await.expect("cached");
        other.rotate("key").await.expect("rotated");
        let text = vec![7; length];
        let sealed = other.encrypt("key", &text, b"").await.expect("encrypted");
        assert_eq!(front_end.decrypt("key", &sealed, b"").await, Ok(text));
    }
    store.delete(name("key")).await.expect("deleted");
}

#[tokio::test]
async fn rotation_on_a_keystore_without_versions_suggests_migration() {
    let (_store, front_end) = TestFrontEnd::with_key().await;
    let (status, text) = front_end.rotate("key").await.expect_err("refused");
    assert_eq!(status, 501);
    assert!(
        text.ends_with("'kes cluster migrate into-cluster'"),
        "{text}"
    );
    let sealed = front_end
        .encrypt("key", b"text", b"")
        .await
        .expect("encrypted");
    let rewrapped = front_end
        .rewrap("key", &sealed, b"")
        .await
        .expect("rewrapped");
    let opened = front_end.decrypt("key", &rewrapped, b"").await;
    assert_eq!(opened.as_deref(), Ok(&b"text"[..]));
}
