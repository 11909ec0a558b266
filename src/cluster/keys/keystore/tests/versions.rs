//! Tests of keys with several versions.

use keswick_base::tasks::task;
use keswick_keystore::testing::memory::Rotate as _;
use keswick_keystore::versions::{StoredKey, VersionState};

use super::*;

fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a name")
}

fn value(text: &str) -> SecretBytes {
    SecretBytes::new(text.into())
}

async fn rotate(store: &SingleNodeCluster, key: &str, text: &str) -> u32 {
    let rotated = store.store.rotate(name(key), value(text)).await;
    rotated.expect("rotated")
}

async fn get_all_versions(store: &SingleNodeCluster, key: &str) -> StoredKey {
    store.store.get_all(name(key), 1).await.expect("a key")
}

/// Returns the number and the value of each version after the first, and whether it is enabled.
fn later_versions(key: &StoredKey) -> Vec<(u32, Vec<u8>, bool)> {
    key.later
        .iter()
        .map(|version| {
            let value = version.value.as_ref().expect("a value").expose().to_vec();
            (
                version.number,
                value,
                version.state == VersionState::Enabled,
            )
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn versions_are_durable_and_are_deleted_with_their_key() {
    let root = tempfile::tempdir().expect("a directory");
    {
        let store = SingleNodeCluster::open(root.path());
        store
            .create(name("key"), value("one"))
            .await
            .expect("created");

        assert_eq!(rotate(&store, "key", "two").await, 2);
        assert_eq!(rotate(&store, "key", "three").await, 3);
        let absent = store.store.rotate(name("none"), value("x")).await;
        assert!(matches!(absent, Err(StoreError::NotFound)));
    }

    let store = SingleNodeCluster::open(root.path());
    let expected = [(2, b"two".to_vec(), true), (3, b"three".to_vec(), true)];
    let key = get_all_versions(&store, "key").await;
    assert!(key.value == value("one"));
    assert_eq!(later_versions(&key), expected);
    let first = store.get(name("key")).await.expect("a key");
    assert!(first == value("one"), "`get` returns the first version");

    // Requesting the unknown version 4 makes the node catch up with the leader, but the version
    // still doesn't exist.
    let key = store.store.get_all(name("key"), 4).await.expect("a key");
    assert!(!key.has_version(4) && key.has_version(3));

    store.delete(name("key")).await.expect("deleted");
    store
        .create(name("key"), value("new"))
        .await
        .expect("created");
    assert!(get_all_versions(&store, "key").await.later.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_rotations_create_distinct_versions() {
    let root = tempfile::tempdir().expect("a directory");
    let store = Arc::new(SingleNodeCluster::open(root.path()));
    store
        .create(name("key"), value("one"))
        .await
        .expect("created");
    rotate(&store, "key", "two").await;

    let rotations = (0..8_u8).map(|number| {
        let store = Arc::clone(&store);
        task::spawn(async move {
            let text = format!("by {number}");
            match store.store.rotate(name("key"), value(&text)).await {
                Ok(version) => Some((version, text.into_bytes(), true)),
                // Every attempt lost the race against a concurrent rotation.
                Err(StoreError::Unavailable { .. }) => None,
                Err(error) => panic!("{error}"),
            }
        })
    });
    let mut rotated: Vec<_> = futures_util::future::join_all(rotations)
        .await
        .into_iter()
        .filter_map(|rotated| rotated.expect("a task"))
        .collect();
    rotated.sort();

    assert!(!rotated.is_empty());
    let versions = later_versions(&get_all_versions(&store, "key").await);
    assert_eq!(versions[1..], rotated);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_version_can_be_read_without_the_later_ones() {
    let root = tempfile::tempdir().expect("a directory");
    let store = SingleNodeCluster::open(root.path());
    store
        .create(name("a"), value("one"))
        .await
        .expect("created");
    rotate(&store, "a", "two").await;

    let first = |key| store.store.get_first(name(key), Freshness::Local);
    let key = first("a").await.expect("read").expect("a key");
    assert_eq!((key.value.expose(), key.later.len()), (&b"one"[..], 0));
    assert!(first("b").await.expect("read").is_none());
}
