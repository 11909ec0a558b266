//! The test suite that every keystore must pass.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::task;
use keswick_base::testing::polling;
use tokio::time::sleep;

use crate::{KeyStore, StoreError, StoreFuture};

/// Maximum value size that most keystores must accept. A real key takes about 500 bytes.
pub const LARGE: usize = 64 << 10;

/// The values that a keystore must accept.
#[derive(Clone, Copy)]
pub struct AcceptedValues {
    /// Size of the largest value in bytes.
    pub large: usize,
    /// Whether the keystore only accepts text. Real keys are stored as text.
    pub text_only: bool,
}

/// Runs all contract tests with values of up to `large` bytes. `make` must return an empty keystore
/// on each call.
pub async fn check<S: KeyStore>(large: usize, make: impl Fn() -> Arc<S>) {
    let values = AcceptedValues {
        large,
        text_only: false,
    };
    check_with(values, async || make()).await;
}

/// The key names that a keystore must accept.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AcceptedNames {
    All,
    /// The keystore rejects names that contain `_`.
    WithoutUnderscore,
}

impl AcceptedNames {
    fn allow(self, name: &str) -> bool {
        self == Self::All || !name.contains('_')
    }
}

/// Runs all contract tests on a keystore that is opened asynchronously.
pub async fn check_with<S: KeyStore>(values: AcceptedValues, make: impl AsyncFn() -> Arc<S>) {
    check_names(values, AcceptedNames::All, Duration::ZERO, make).await;
}

/// Runs all contract tests on a remote keystore. `start` starts a server, and `open` connects to
/// it.
pub async fn check_remote<F: 'static, S: KeyStore>(
    values: AcceptedValues,
    names: AcceptedNames,
    start: impl Fn() -> F,
    open: impl AsyncFn(&'static F) -> S,
) {
    check_remote_with_lag(values, names, Duration::ZERO, start, open).await;
}

/// Like [`check_remote`], for a server whose listings show a change only after `lag`.
pub async fn check_remote_with_lag<F: 'static, S: KeyStore>(
    values: AcceptedValues,
    names: AcceptedNames,
    lag: Duration,
    start: impl Fn() -> F,
    open: impl AsyncFn(&'static F) -> S,
) {
    check_names(values, names, lag, async || {
        // Leak the server, because it must outlive the keystore.
        Arc::new(open(Box::leak(Box::new(start()))).await)
    })
    .await;
}

/// Runs all contract tests, using only key names that the keystore accepts. Waits `lag` between a
/// change and a listing.
pub(crate) async fn check_names<S: KeyStore>(
    values: AcceptedValues,
    names: AcceptedNames,
    lag: Duration,
    make: impl AsyncFn() -> Arc<S>,
) {
    get_returns_the_stored_value(&*make().await, values).await;
    an_entry_is_never_replaced(&*make().await).await;
    absent_entries_are_not_found(&*make().await).await;
    a_deleted_name_can_be_used_again(&*make().await, lag).await;
    listings_are_sorted_and_complete(&*make().await, names, lag).await;
    pages_continue_where_they_ended(&*make().await, lag).await;
    names_with_dots_are_separate_keys(&*make().await, lag).await;
    exactly_one_concurrent_create_succeeds(make().await, lag).await;
    a_cancelled_create_is_atomic(&*make().await).await;
    let store = make().await;
    store.status().await.expect("the store is up");
    store.close().await.expect("closed");
}

/// Checks that keys survive reopening the keystore. Each call of `open` must open the same
/// keystore, which is initially empty.
pub async fn check_durable<S: KeyStore>(open: impl Fn() -> Arc<S>) {
    let store = open();
    store
        .create(name("kept"), value(b"v"))
        .await
        .expect("created");
    store
        .create(name("gone"), value(b"v"))
        .await
        .expect("created");
    store.delete(name("gone")).await.expect("deleted");
    store.close().await.expect("closed");
    drop(store);
    let store = open();
    assert_eq!(get(&*store, "kept").await, b"v");
    assert_absent(&*store, "gone").await;
    let created = store.create(name("kept"), value(b"w")).await;
    assert!(matches!(created, Err(StoreError::Exists)));
}

async fn get_returns_the_stored_value(store: &impl KeyStore, values: AcceptedValues) {
    let every_byte: Vec<u8> = if values.text_only {
        (0..=127).collect()
    } else {
        (0..=255).collect()
    };
    let large: Vec<u8> = every_byte
        .iter()
        .copied()
        .cycle()
        .take(values.large)
        .collect();
    let longest = "k".repeat(80);
    let cases: [(&str, &[u8]); 6] = [
        ("text", b"CiQKIAABAgMEBQY="),
        ("binary", &every_byte),
        ("large", &large),
        ("A", b"upper"),
        ("a", b"lower"),
        (&longest, b"long"),
    ];
    for (key, stored) in cases {
        store.create(name(key), value(stored)).await.expect(key);
    }
    for (key, stored) in cases {
        assert!(get(store, key).await == stored, "{key}");
    }
}

async fn names_with_dots_are_separate_keys(store: &impl KeyStore, lag: Duration) {
    let keys = ["a-b-c", "a-b.c", "a.b-c"];
    for key in keys {
        store
            .create(name(key), value(key.as_bytes()))
            .await
            .expect(key);
    }
    sleep(lag).await;
    assert_eq!(list(store, "a", None, 10).await.0, keys);
    store.delete(name("a-b.c")).await.expect("deleted");
    assert_absent(store, "a-b.c").await;
    for key in ["a-b-c", "a.b-c"] {
        assert_eq!(get(store, key).await, key.as_bytes());
    }
}

async fn an_entry_is_never_replaced(store: &impl KeyStore) {
    store
        .create(name("key"), value(b"first"))
        .await
        .expect("created");
    for other in [&b"second"[..], b"first"] {
        let created = store.create(name("key"), value(other)).await;
        assert!(matches!(created, Err(StoreError::Exists)));
        assert_eq!(get(store, "key").await, b"first");
    }
}

async fn absent_entries_are_not_found(store: &impl KeyStore) {
    store
        .create(name("key"), value(b"v"))
        .await
        .expect("created");
    for key in ["ke", "key-", "KEY", "other"] {
        let Some(key) = KeyName::parse(key) else {
            continue;
        };
        assert_absent(store, key.as_str()).await;
        // A keystore that can't detect a missing key may report a successful delete.
        let deleted = store.delete(key).await;
        assert!(matches!(deleted, Ok(()) | Err(StoreError::NotFound)));
    }
    assert_eq!(get(store, "key").await, b"v");
}

async fn a_deleted_name_can_be_used_again(store: &impl KeyStore, lag: Duration) {
    store
        .create(name("key"), value(b"first"))
        .await
        .expect("created");
    store
        .create(name("key2"), value(b"other"))
        .await
        .expect("created");
    store.delete(name("key")).await.expect("deleted");
    assert_absent(store, "key").await;
    sleep(lag).await;
    assert_eq!(list(store, "", None, 10).await.0, ["key2"]);
    store
        .create(name("key"), value(b"second"))
        .await
        .expect("created");
    assert_eq!(get(store, "key").await, b"second");
    assert_eq!(get(store, "key2").await, b"other");
}

async fn listings_are_sorted_and_complete(
    store: &impl KeyStore,
    names: AcceptedNames,
    lag: Duration,
) {
    assert_eq!(list(store, "", None, 10).await, (vec![], None));
    for key in [
        "my-key", "b", "_a", "my", "B", "my_key", "a", "zz", "my-key2",
    ] {
        let created = store.create(name(key), value(b"v")).await;
        if names.allow(key) {
            created.expect(key);
        } else {
            assert!(matches!(created, Err(StoreError::InvalidName { .. })));
        }
    }
    sleep(lag).await;
    let all = [
        "B", "_a", "a", "b", "my", "my-key", "my-key2", "my_key", "zz",
    ];
    let allowed = |part: &[&str]| -> Vec<String> {
        part.iter()
            .filter(|name| names.allow(name))
            .map(|name| (*name).to_owned())
            .collect()
    };
    let everything = allowed(&all);
    let count = everything.len();
    assert_eq!(list(store, "", None, usize::MAX).await.0, everything);
    assert_eq!(list(store, "", None, count).await, (everything, None));

    // A prefix is literal text, not a pattern.
    let with_prefix = allowed(&["my", "my-key", "my-key2", "my_key"]);
    assert_eq!(list(store, "my", None, 100).await.0, with_prefix);
    assert_eq!(list(store, "my-", None, 100).await.0, ["my-key", "my-key2"]);
    assert_eq!(list(store, "my*", None, 100).await.0, [""; 0]);
    assert_eq!(list(store, "zzz", None, 100).await, (vec![], None));

    // A listing begins at the start name.
    let names_from_start = list(store, "", Some("my-key"), 100).await.0;
    assert_eq!(
        names_from_start,
        allowed(&["my-key", "my-key2", "my_key", "zz"])
    );
    let names_from_start = list(store, "my", Some("my-key1"), 100).await.0;
    assert_eq!(names_from_start, allowed(&["my-key2", "my_key"]));

    // The start name doesn't have to exist, and may sort after all existing names.
    let names_from_start = list(store, "my", Some("a"), 100).await.0;
    assert_eq!(names_from_start, with_prefix);
    assert_eq!(list(store, "my", Some("x"), 100).await, (vec![], None));
}

async fn pages_continue_where_they_ended(store: &impl KeyStore, lag: Duration) {
    let names: Vec<String> = (0..25).map(|n| format!("key-{n:02}")).collect();
    for key in &names {
        store.create(name(key), value(b"v")).await.expect(key);
    }
    store
        .create(name("zz"), value(b"v"))
        .await
        .expect("created");
    sleep(lag).await;
    for limit in [1, 7, 24, 25, 26] {
        let sample = store.sample(limit).await.expect("a sample");
        assert_eq!(sample.len(), limit);
        let mut listed_names = Vec::new();
        let mut start = None;
        loop {
            let (page, next) = list(store, "key-", start.as_deref(), limit).await;
            assert!(page.len() <= limit);
            assert!(next.is_none() || page.len() == limit, "a full page");
            listed_names.extend(page);
            match next {
                Some(next) => start = Some(next),
                None => break,
            }
        }
        assert_eq!(listed_names, names, "pages of {limit}");
    }
}

/// Within one process, exactly one create succeeds, even without
/// [`crate::KeystoreGuarantees::has_atomic_create`].
async fn exactly_one_concurrent_create_succeeds<S: KeyStore>(store: Arc<S>, lag: Duration) {
    let mut tasks = Vec::new();
    for writer in 0..64_u8 {
        let store = Arc::clone(&store);
        let race = task::spawn(async move { race_to_create(&*store, writer).await });
        tasks.push((writer, race));
    }

    let (mut winners, mut possible_winners) = (Vec::new(), Vec::new());
    for (writer, race) in tasks {
        match race.await.expect("no panic") {
            RaceOutcome::Won => winners.push(writer),
            RaceOutcome::PerhapsWon => possible_winners.push(writer),
            RaceOutcome::Lost => {}
        }
    }

    // If no writer saw its own success, the stored value shows which one has won.
    let stored = get(&*store, "key").await;
    if winners.is_empty() {
        possible_winners.retain(|writer| stored.first() == Some(writer));
        winners = possible_winners;
    }
    assert_eq!(winners.len(), 1);
    assert_eq!(stored, [winners[0]; 1000]);
    sleep(lag).await;
    assert_eq!(list(&*store, "", None, 10).await.0, ["key"]);
}

/// What one of several concurrent writers has learned about its create.
enum RaceOutcome {
    Won,
    /// The key existed at a retry. An earlier attempt without a response may have created it.
    PerhapsWon,
    Lost,
}

/// Tries to create the key `key`, with a value that repeats the number of the `writer`.
async fn race_to_create(store: &impl KeyStore, writer: u8) -> RaceOutcome {
    let deadline = Instant::now() + Duration::from_secs(120);
    let mut is_retry = false;
    loop {
        let error = match store.create(name("key"), value(&[writer; 1000])).await {
            Ok(()) => return RaceOutcome::Won,
            Err(StoreError::Exists) if is_retry => return RaceOutcome::PerhapsWon,
            Err(StoreError::Exists) => return RaceOutcome::Lost,
            Err(error) => error,
        };

        // A real server on a busy machine can time out. The circuit breaker then rejects calls for
        // a while, so wait before the retry.
        let is_busy = matches!(error, StoreError::Unreachable { .. }) || error.is_throttled();
        assert!(
            is_busy && Instant::now() < deadline,
            "writer {writer}: {error}"
        );
        for _ in 0..50 {
            polling::pause().await;
        }
        is_retry = true;
    }
}

async fn a_cancelled_create_is_atomic(store: &impl KeyStore) {
    let content = vec![9; 32 << 10];
    for polls in 0..4 {
        let key = format!("key-{polls}");
        let mut create = store.create(name(&key), value(&content));
        for _ in 0..polls {
            if is_ready(&mut create).await {
                break;
            }
            tokio::task::yield_now().await;
        }
        drop(create);
        match store.get(name(&key)).await {
            Ok(stored) => assert!(stored.expose() == content),
            Err(StoreError::NotFound) => {}
            Err(error) => panic!("after {polls} polls: {error}"),
        }
    }
}

/// Polls `future` once and returns whether it is ready.
pub async fn is_ready<T>(future: &mut StoreFuture<'_, T>) -> bool {
    poll_fn(|context| Poll::Ready(future.as_mut().poll(context).is_ready())).await
}

fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a valid name")
}

fn value(bytes: &[u8]) -> SecretBytes {
    SecretBytes::new(bytes.to_vec())
}

async fn get(store: &impl KeyStore, key: &str) -> Vec<u8> {
    match store.get(name(key)).await {
        Ok(stored) => stored.expose().to_vec(),
        Err(error) => panic!("{key}: {error}"),
    }
}

async fn assert_absent(store: &impl KeyStore, key: &str) {
    let found = store.get(name(key)).await;
    assert!(matches!(found, Err(StoreError::NotFound)), "{key}");
}

/// Returns the names on one page, and the first name of the next page if there is one.
async fn list(
    store: &impl KeyStore,
    prefix: &str,
    start: Option<&str>,
    limit: usize,
) -> (Vec<String>, Option<String>) {
    let page = store.list(prefix, start, limit).await.expect("a page");
    (page.names, page.next)
}
