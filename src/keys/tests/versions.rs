//! Tests of keys with several versions.

use std::sync::Arc;

use keswick_base::limits::INLINE_BODY_BYTES_MAX;
use keswick_crypto::version_mark::version_of;
use keswick_keystore::KeyStore as _;
use keswick_keystore::testing::memory::MemoryStore;

use super::{TestFrontEnd, name, refused};

fn bench() -> (Arc<MemoryStore>, TestFrontEnd) {
    let store = Arc::new(MemoryStore::new());
    (Arc::clone(&store), TestFrontEnd::with_store(store, 10))
}

#[tokio::test]
async fn a_rotated_key_decrypts_everything_and_its_hmacs_stay() {
    let (_store, mut bench) = bench();
    bench.create("key").await.expect("created");
    bench.recorder.event().await;
    let sum = bench.hmac("key", b"root").await.expect("a sum");

    let mut ciphertexts = Vec::new();
    for version in 1..4 {
        if version > 1 {
            assert_eq!(bench.rotate("key").await, Ok(version));
            let event = format!("secret key 'key' rotated to version {version}");
            let told = bench.recorder.event().await;
            assert_eq!(told, format!("{event}, /v1/key/rotate/key, root"));
        }

        let sealed = bench.encrypt("key", b"text", b"context").await;
        ciphertexts.push(sealed.expect("encrypted"));
        let (_, sealed) = bench.generate("key", b"context").await.expect("a key");
        assert_eq!(version_of(&sealed), version);
        assert_eq!(bench.hmac("key", b"root").await, Ok(sum));
    }

    for (version, ciphertext) in (1..).zip(&ciphertexts) {
        assert_eq!(version_of(ciphertext), version);
        let opened = bench.decrypt("key", ciphertext, b"context").await;
        assert_eq!(opened.as_deref(), Ok(&b"text"[..]));

        let rewrapped = bench
            .rewrap("key", ciphertext, b"context")
            .await
            .expect("rewrapped");
        assert_eq!(version_of(&rewrapped), 3);
        let opened = bench.decrypt("key", &rewrapped, b"context").await;
        assert_eq!(opened.as_deref(), Ok(&b"text"[..]));

        let other = bench.rewrap("key", ciphertext, b"other").await;
        let text = "decryption failed: ciphertext is not authentic";
        assert_eq!(other, Err(refused(400, text)));
    }

    assert_eq!(
        bench.rotate("none").await,
        Err(refused(404, "key does not exist"))
    );
}

#[tokio::test]
async fn a_description_lists_versions_if_there_are_several() {
    let (_store, bench) = bench();
    bench.create("key").await.expect("created");
    let before = bench.describe("key").await.expect("described");
    assert!(before.versions.is_empty());
    bench.rotate("key").await.expect("rotated");
    let after = bench.describe("key").await.expect("described");
    assert_eq!(after.created_at, before.created_at);
    let numbers: Vec<u32> = after.versions.iter().map(|one| one.version).collect();
    assert_eq!(numbers, [1, 2]);
    assert_eq!(after.versions[0].created_at, before.created_at);
    assert_eq!(after.versions[1].created_by, "root");
}

/// Another process rotates a key that this server has cached.
#[tokio::test]
async fn large_and_small_ciphertexts_of_an_unknown_version_are_decrypted() {
    let (store, bench) = bench();
    bench.create("key").await.expect("created");
    let other = TestFrontEnd::with_store(Arc::clone(&store) as _, 10);
    for length in [10, INLINE_BODY_BYTES_MAX + 1] {
        bench.encrypt("key", b"", b"").await.expect("cached");
        other.rotate("key").await.expect("rotated");
        let text = vec![7; length];
        let sealed = other.encrypt("key", &text, b"").await.expect("encrypted");
        assert_eq!(bench.decrypt("key", &sealed, b"").await, Ok(text));
    }
    store.delete(name("key")).await.expect("deleted");
}

#[tokio::test]
async fn rotation_on_a_keystore_without_versions_suggests_migration() {
    let (_store, bench) = TestFrontEnd::with_key().await;
    let (status, text) = bench.rotate("key").await.expect_err("refused");
    assert_eq!(status, 501);
    assert!(
        text.ends_with("'kes cluster migrate into-cluster'"),
        "{text}"
    );
    let sealed = bench.encrypt("key", b"text", b"").await.expect("encrypted");
    let rewrapped = bench.rewrap("key", &sealed, b"").await.expect("rewrapped");
    let opened = bench.decrypt("key", &rewrapped, b"").await;
    assert_eq!(opened.as_deref(), Ok(&b"text"[..]));
}
