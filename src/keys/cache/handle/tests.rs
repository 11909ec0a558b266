//! Tests of the cache: shared loads, races with delete and create, and limits.
//!
//! To keep a load in flight, a test pauses the keystore. `hold` pauses calls before they run.
//! `hold_responses` lets them run and delays their results, which can thus become outdated.

use std::sync::atomic::AtomicBool;

use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::task;
use keswick_crypto::cipher::Cipher;
use keswick_crypto::key_version::KeyVersion;
use keswick_keystore::KeyStore;
use keswick_keystore::command::KeyOrigin;
use keswick_keystore::testing::fault_store::{FaultStore, Operation};
use keswick_keystore::testing::memory::{MemoryStore, Rotate as _};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::*;
use crate::cache::in_flight::LoadResult;
use crate::limits::KEY_LOADS_MAX;

fn cache(store: &Arc<FaultStore>) -> KeyCache {
    KeyCache::new(KeystoreHandle::new(store.clone(), Handle::current()))
}

fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a name")
}

/// Returns an encoded key created by `creator`.
fn encoded_key(creator: &str) -> SecretBytes {
    KeyVersion::generate(Cipher::Aes256, Timestamp::now(), creator)
        .expect("random bytes")
        .encode()
        .expect("a value")
}

async fn with_key() -> (Arc<FaultStore>, KeyCache) {
    let store = FaultStore::new();
    store
        .create(name("key"), encoded_key("me"))
        .await
        .expect("created");
    let cache = cache(&store);
    (store, cache)
}

/// Changes the key "key" in the keystore and notifies the cache.
async fn change(cache: &KeyCache, change: Change) -> Result<ChangeOutcome, StoreError> {
    let command = KeyCommand::new(name("key"), change);
    let result = cache.gateway().change(&command).await;
    cache.invalidate_after(&command, &result);
    result
}

fn is_cached(cache: &KeyCache, key: &str) -> bool {
    cache.with_cached(name(key), |_| ()).is_some()
}

/// Starts loading `key` and waits until the load has called the keystore.
async fn start_load(
    store: &FaultStore,
    cache: &KeyCache,
    key: &'static str,
) -> tokio::task::JoinHandle<LoadResult> {
    let calls_before = store.total();
    let load = task::spawn({
        let cache = cache.clone();
        async move { cache.load(name(key)).await }
    });
    store.until_called(calls_before + 1).await;
    load
}

#[tokio::test]
async fn a_loaded_key_is_a_hit() {
    let (store, cache) = with_key().await;
    assert!(!is_cached(&cache, "key"));
    let key = cache.load(name("key")).await.expect("a key");
    assert_eq!(key.key().first().created_by, "me");
    let creator = cache.with_cached(name("key"), |key| key.key().first().created_by.to_owned());
    assert_eq!(creator.as_deref(), Some("me"));
    cache.load(name("key")).await.expect("a key");
    assert_eq!(store.calls(Operation::Get), 1);
    assert_eq!((cache.hits(), cache.misses(), cache.len()), (1, 1, 1));
    store.set_failing(true);
    assert!(is_cached(&cache, "key"), "a hit needs no keystore");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_requests_for_one_key_share_one_fetch() {
    let (store, cache) = with_key().await;
    store.hold(true);
    let mut loads = vec![start_load(&store, &cache, "key").await];
    for _ in 1..1000 {
        let cache = cache.clone();
        loads.push(task::spawn(async move { cache.load(name("key")).await }));
    }
    store.hold(false);
    for load in loads {
        load.await.expect("no panic").expect("a key");
    }
    assert_eq!(store.calls(Operation::Get), 1);
}

/// Starts 100 requests that join the load of "key" that is in flight.
async fn join_load(cache: &KeyCache) -> Vec<tokio::task::JoinHandle<LoadResult>> {
    let loads = (0..100)
        .map(|_| {
            let cache = cache.clone();
            task::spawn(async move { cache.load(name("key")).await })
        })
        .collect();
    // Yielding is enough, because the tasks don't wait for anything before they join.
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    loads
}

#[tokio::test]
async fn a_key_that_another_server_created_is_found_by_all_later_requests() {
    let store = FaultStore::new();
    let cache = cache(&store);
    store.hold_responses(Some(Operation::Get));
    let early = start_load(&store, &cache, "key").await;
    // Create the key directly in the keystore, bypassing this cache.
    store
        .create(name("key"), encoded_key("me"))
        .await
        .expect("created");
    let late = join_load(&cache).await;
    store.hold_responses(None);
    let early = early.await.expect("no panic");
    assert!(matches!(early, Err(LoadError::NotFound)));
    for load in late {
        load.await.expect("no panic").expect("a key");
    }
    assert_eq!(store.calls(Operation::Get), 2);
}

/// A server that was suspended may have missed deletions.
#[tokio::test]
async fn a_cached_key_is_loaded_again_while_the_cache_is_outdated() {
    let (store, _) = with_key().await;
    let outdated = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&outdated);
    let gateway = KeystoreHandle::new(store.clone(), Handle::current());
    let cache = KeyCache::with_outdated_check(gateway, move || flag.load(Ordering::Relaxed));
    cache.load(name("key")).await.expect("a key");
    assert!(is_cached(&cache, "key"));

    outdated.store(true, Ordering::Relaxed);
    assert!(!is_cached(&cache, "key"));
    cache.load(name("key")).await.expect("a key");
    assert_eq!(store.calls(Operation::Get), 2);
    // Requests that arrive after a load has read the key must not use its result.
    store.hold_responses(Some(Operation::Get));
    let early = start_load(&store, &cache, "key").await;
    store.delete(name("key")).await.expect("deleted");
    let late = join_load(&cache).await;
    store.hold_responses(None);
    early
        .await
        .expect("no panic")
        .expect("the key from before the deletion");
    for load in late {
        let absent = load.await.expect("no panic");
        assert!(matches!(absent, Err(LoadError::NotFound)));
    }
    assert_eq!(store.calls(Operation::Get), 4);
}

#[tokio::test]
async fn many_requests_for_an_absent_key_share_two_loads() {
    let store = FaultStore::new();
    let cache = cache(&store);
    store.hold_responses(Some(Operation::Get));
    let early = start_load(&store, &cache, "key").await;
    let late = join_load(&cache).await;
    store.hold_responses(None);
    for load in late.into_iter().chain([early]) {
        let absent = load.await.expect("no panic");
        assert!(matches!(absent, Err(LoadError::NotFound)));
    }
    assert_eq!(store.calls(Operation::Get), 2);
}

#[tokio::test]
async fn an_error_is_shared_and_not_cached() {
    let (store, cache) = with_key().await;
    store.set_failing(true);
    store.hold(true);
    let first = start_load(&store, &cache, "key").await;
    let mut loads = join_load(&cache).await;
    loads.push(first);
    store.hold(false);
    for load in loads {
        let error = load.await.expect("no panic").err().expect("an error");
        let LoadError::Store(error) = error else {
            panic!("{error}");
        };
        assert!(matches!(*error, StoreError::Unreachable { .. }));
    }
    assert_eq!(store.calls(Operation::Get), 1);
    store.set_failing(false);
    cache.load(name("key")).await.expect("a key");
}

#[tokio::test]
async fn missing_and_corrupt_keys_are_distinguished_and_not_cached() {
    let (store, cache) = with_key().await;
    let absent = cache.load(name("absent")).await;
    assert!(matches!(absent, Err(LoadError::NotFound)));
    let garbage = SecretBytes::new(b"garbage".to_vec());
    store.create(name("bad"), garbage).await.expect("created");
    let bad = cache.load(name("bad")).await;
    assert!(matches!(bad, Err(LoadError::Corrupt(_))));
    assert!(cache.is_empty());
    store
        .create(name("absent"), encoded_key("me"))
        .await
        .expect("created");
    cache.load(name("absent")).await.expect("a key");
}

#[tokio::test]
async fn loads_of_other_keys_do_not_wait() {
    let (store, cache) = with_key().await;
    store.hold(true);
    let first = start_load(&store, &cache, "key").await;
    let second = start_load(&store, &cache, "other").await;
    store.hold(false);
    first.await.expect("no panic").expect("a key");
    let absent = second.await.expect("no panic");
    assert!(matches!(absent, Err(LoadError::NotFound)));
}

#[tokio::test]
async fn a_cancelled_caller_does_not_stop_the_load() {
    let (store, cache) = with_key().await;
    store.hold(true);
    let cancelled_load = start_load(&store, &cache, "key").await;
    cancelled_load.abort();
    assert!(cancelled_load.await.err().expect("aborted").is_cancelled());
    store.hold(false);
    cache.load(name("key")).await.expect("a key");
    assert_eq!(store.calls(Operation::Get), 1);
}

#[tokio::test]
async fn a_load_that_began_before_a_delete_does_not_bring_the_key_back() {
    let (store, cache) = with_key().await;
    store.hold_responses(Some(Operation::Get));
    let load = start_load(&store, &cache, "key").await;
    change(&cache, Change::Delete).await.expect("deleted");
    store.hold_responses(None);
    load.await
        .expect("no panic")
        .expect("the key from before the deletion");
    assert!(!is_cached(&cache, "key"));
    let absent = cache.load(name("key")).await;
    assert!(matches!(absent, Err(LoadError::NotFound)));
}

#[tokio::test]
async fn no_request_joins_a_load_that_began_before_a_change() {
    let store = FaultStore::new();
    let cache = cache(&store);
    store.hold_responses(Some(Operation::Get));
    let absent = start_load(&store, &cache, "key").await;
    change(
        &cache,
        Change::Create(encoded_key("me"), KeyOrigin::Generated),
    )
    .await
    .expect("created");
    let present = start_load(&store, &cache, "key").await;
    change(&cache, Change::Delete).await.expect("deleted");
    let after_delete = start_load(&store, &cache, "key").await;
    change(
        &cache,
        Change::Create(encoded_key("you"), KeyOrigin::Generated),
    )
    .await
    .expect("created");
    let after_recreate = start_load(&store, &cache, "key").await;
    assert_eq!(cache.lock_loads().in_progress(), 4);
    store.hold_responses(None);

    let absent = absent.await.expect("no panic");
    assert!(matches!(absent, Err(LoadError::NotFound)));
    let present = present.await.expect("no panic").expect("a key");
    assert_eq!(present.key().first().created_by, "me");
    let after_delete = after_delete.await.expect("no panic");
    assert!(matches!(after_delete, Err(LoadError::NotFound)));
    let after_recreate = after_recreate.await.expect("no panic").expect("a key");
    assert_eq!(after_recreate.key().first().created_by, "you");
    let cached = cache.with_cached(name("key"), |key| key.key().first().created_by.to_owned());
    assert_eq!(cached.as_deref(), Some("you"), "only the last one is kept");
    assert_eq!(cache.lock_loads().in_progress(), 0);
}

#[tokio::test]
async fn a_load_that_began_before_a_clear_is_not_kept() {
    let (store, cache) = with_key().await;
    store.hold_responses(Some(Operation::Get));
    let load = start_load(&store, &cache, "key").await;
    cache.clear();
    store.hold_responses(None);
    load.await.expect("no panic").expect("a key");
    assert!(cache.is_empty());
}

#[tokio::test]
async fn a_delete_evicts_the_key_only_if_it_no_longer_exists() {
    let (store, cache) = with_key().await;
    cache.load(name("key")).await.expect("a key");
    store.set_failing(true);
    let failed = change(&cache, Change::Delete).await;
    assert!(matches!(failed, Err(StoreError::Unreachable { .. })));
    assert!(is_cached(&cache, "key"));
    store.set_failing(false);
    // Another server deletes the key.
    store.delete(name("key")).await.expect("deleted");
    let absent = change(&cache, Change::Delete).await;
    assert!(matches!(absent, Err(StoreError::NotFound)));
    assert!(!is_cached(&cache, "key"));
}

/// Other nodes can delete and recreate a key, too.
#[tokio::test]
async fn a_create_evicts_an_older_key_of_that_name() {
    let (store, cache) = with_key().await;
    cache.load(name("key")).await.expect("a key");
    store.delete(name("key")).await.expect("deleted");
    store
        .create(name("key"), encoded_key("him"))
        .await
        .expect("created");
    let exists = change(
        &cache,
        Change::Create(encoded_key("you"), KeyOrigin::Generated),
    )
    .await;
    assert!(matches!(exists, Err(StoreError::Exists)));
    let key = cache.load(name("key")).await.expect("a key");
    assert_eq!(key.key().first().created_by, "him");
}

#[tokio::test]
async fn loads_are_bounded() {
    let (store, cache) = with_key().await;
    store.hold(true);

    // Fill all slots with loads that never end.
    {
        let mut in_flight = cache.lock_loads();
        let (_outcome, pending) = watch::channel(None);
        for _ in 0..KEY_LOADS_MAX {
            in_flight.start(
                "other",
                /* generation */ 0,
                FIRST_VERSION,
                pending.clone(),
            );
        }
    }
    let refused = cache.load(name("key")).await.err().expect("refused");
    assert_eq!(refused.to_string(), "kes: too many concurrent operations");
    let LoadError::Store(error) = refused else {
        panic!("{refused}");
    };
    assert!(matches!(*error, StoreError::Overloaded { .. }));
    assert_eq!(store.calls(Operation::Get), 0);

    // Free the slot of the first load.
    cache.lock_loads().end("other", /* id */ 0);
    let load = start_load(&store, &cache, "key").await;
    store.hold(false);
    load.await.expect("no panic").expect("a key");
}

#[test]
fn a_load_without_a_runtime_is_an_error_and_leaves_nothing_behind() {
    let stopped_runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let gateway = KeystoreHandle::new(FaultStore::new(), stopped_runtime.handle().clone());
    stopped_runtime.shutdown_background();
    let cache = KeyCache::new(gateway);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for _ in 0..2 {
        let failed = runtime.block_on(cache.load(name("key")));
        let text = failed.err().expect("an error").to_string();
        assert_eq!(text, "kes: loading the key was aborted");
    }
    assert_eq!(cache.lock_loads().in_progress(), 0);
}

#[tokio::test]
async fn a_full_cache_serves_keys_without_caching_them() {
    let (store, _) = with_key().await;
    store
        .create(name("more"), encoded_key("you"))
        .await
        .expect("created");
    let gateway = KeystoreHandle::new(store.clone(), Handle::current());
    let cache = KeyCache::with_capacity(gateway, 1, None);
    cache.load(name("key")).await.expect("a key");
    let more = cache.load(name("more")).await.expect("a key");
    assert_eq!(more.key().first().created_by, "you");
    assert_eq!(cache.len(), 1);
}

/// Another node has rotated the key.
#[tokio::test]
async fn a_key_is_reloaded_if_it_lacks_the_requested_version() {
    let store = Arc::new(MemoryStore::new());
    store
        .create(name("key"), encoded_key("me"))
        .await
        .expect("created");
    let cache = KeyCache::new(KeystoreHandle::new(
        Arc::clone(&store) as _,
        Handle::current(),
    ));
    cache.load(name("key")).await.expect("a key");
    let added = store.rotate(name("key"), encoded_key("you")).await;
    assert_eq!(added.expect("rotated"), 2);
    let key = cache.load(name("key")).await.expect("a key");
    assert!(!key.key().has_version(2), "the cached key has no version 2");
    let key = cache
        .load_version(name("key"), 2, None)
        .await
        .expect("a key");
    assert!(key.key().has_version(2));
    assert_eq!(
        cache.with_cached(name("key"), |key| key.key().has_version(2)),
        Some(true)
    );
    let key = cache
        .load_version(name("key"), 3, None)
        .await
        .expect("a key");
    assert!(!key.key().has_version(3), "version 3 does not exist");
}

#[tokio::test]
async fn the_new_version_is_used_immediately_after_a_rotation() {
    let store = Arc::new(MemoryStore::new());
    let cache = KeyCache::new(KeystoreHandle::new(store, Handle::current()));
    let absent = change(&cache, Change::Rotate(encoded_key("me"))).await;
    assert!(matches!(absent, Err(StoreError::NotFound)));
    change(
        &cache,
        Change::Create(encoded_key("me"), KeyOrigin::Generated),
    )
    .await
    .expect("created");
    cache.load(name("key")).await.expect("a key");
    assert_eq!(
        change(&cache, Change::Rotate(encoded_key("me")))
            .await
            .expect("rotated")
            .version,
        2
    );
    assert!(!is_cached(&cache, "key"));
    let key = cache.load(name("key")).await.expect("a key");
    assert_eq!(key.key().highest_version(), 2);
}

/// A ciphertext that names a later version must not cause repeated keystore calls.
#[tokio::test]
async fn a_keystore_without_versions_is_queried_once() {
    let (store, cache) = with_key().await;
    for wanted in [2, 3, u32::MAX] {
        let key = cache.load_version(name("key"), wanted, None).await;
        assert!(!key.expect("a key").key().has_version(wanted));
    }
    assert_eq!(store.calls(Operation::Get), 1);
}

/// After a failed deletion, the cache reads the key in the background every two seconds, until the
/// keystore shows whether it still exists.
#[tokio::test(start_paused = true)]
async fn a_key_is_dropped_once_its_failed_deletion_is_known_to_have_taken_effect() {
    for is_deleted in [true, false] {
        let (store, cache) = with_key().await;
        cache.load(name("key")).await.expect("a key");
        if is_deleted {
            store.delete(name("key")).await.expect("deleted");
        }
        store.set_failing(true);
        change(&cache, Change::Delete).await.expect_err("an outage");

        // The key stays however long the reads fail.
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(is_cached(&cache, "key"));

        // Leave time for several successful reads.
        store.set_failing(false);
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(is_cached(&cache, "key"), !is_deleted);
    }
}
