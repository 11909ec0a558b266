//! Tests of `kes migrate`: name conflicts with each flag.
//!
//! Keystores are written as pairs of a key name and a label, such as `("a", "1")`. The label stands
//! for the key's value. [`migrate`] returns the number of keys that were migrated.

#[cfg(feature = "gcp")]
mod quotas;

use keswick_crypto::key_version::encoded_test_key;
use keswick_http_client::CircuitView;
use keswick_keystore::command::{ChangeOutcome, KeyCommand};
use keswick_keystore::fs::AsyncDirectory;
use keswick_keystore::testing::fault_store::FaultStore;
use keswick_keystore::testing::memory::MemoryStore;
use keswick_keystore::{Extension, KeystoreGuarantees, Page, StoreDescription, StoreFuture};

use super::*;
use crate::terminal::output::ColorSupport;

fn name(text: &str) -> KeyName<'_> {
    KeyName::parse(text).expect(text)
}

async fn store(entries: &[(&str, &str)]) -> MemoryStore {
    let store = MemoryStore::new();
    for (key, value) in entries {
        store
            .create(name(key), encoded_test_key(value))
            .await
            .expect("created");
    }
    store
}

/// Returns the `created_by` field of a key, which these tests use to tell keys apart.
async fn value(store: &dyn KeyStore, key: &str) -> Option<String> {
    let value = store.get(name(key)).await.ok()?;
    Some(KeyVersion::decode(value.expose()).ok()?.created_by)
}

async fn migrate(
    from: &dyn KeyStore,
    to: &dyn KeyStore,
    pattern: &str,
    on_conflict: OnConflict,
) -> Result<u64, String> {
    let migration = migration(from, to, pattern, on_conflict);
    migration
        .run()
        .await
        .map_err(|failure| failure.to_string())?;
    Ok(migration.counts.migrated.get())
}

fn migration<'a>(
    from: &'a dyn KeyStore,
    to: &'a dyn KeyStore,
    pattern: &str,
    on_conflict: OnConflict,
) -> Migration<'a> {
    Migration {
        from,
        to,
        glob: Glob::parse(pattern).expect("a pattern"),
        on_conflict,
        dry_run: false,
        waits: false,
        counts: MigrationCounts::default(),
        colliding_names: RefCell::default(),
        stopping: Cell::new(false),
        waiter: QuotaWaiter::default(),
    }
}

#[tokio::test]
async fn copies_what_the_pattern_selects() {
    let names: Vec<String> = (0..501).map(|n| format!("key-{n:05}")).collect();
    let entries: Vec<(&str, &str)> = names
        .iter()
        .map(|name| (name.as_str(), name.as_str()))
        .collect();
    let from = store(&entries).await;
    from.create(name("other"), encoded_test_key("x"))
        .await
        .expect("created");
    let to = MemoryStore::new();
    let count = u64::try_from(names.len()).expect("a count");
    assert_eq!(
        migrate(&from, &to, "key-*", OnConflict::Fail).await,
        Ok(count)
    );
    let last = names.last().expect("a name");
    assert_eq!(value(&to, last).await.as_ref(), Some(last));
    assert_eq!(value(&to, "other").await, None);
}

#[tokio::test]
async fn a_conflict_stops_skips_or_replaces() {
    let entries = [("a", "1"), ("b", "2"), ("c", "3")];
    let from = store(&entries).await;

    let to = store(&[("b", "old")]).await;
    let result = migrate(&from, &to, "*", OnConflict::Fail).await;
    assert_eq!(result, Err("key already exists".to_owned()));
    assert_eq!(value(&to, "a").await.as_deref(), Some("1"));
    assert_eq!(value(&to, "b").await.as_deref(), Some("old"));

    // The copy that was in flight has completed.
    assert_eq!(value(&to, "c").await.as_deref(), Some("3"));
    assert_eq!(migrate(&from, &to, "*", OnConflict::Skip).await, Ok(0));
    to.delete(name("c")).await.expect("deleted");
    assert_eq!(migrate(&from, &to, "*", OnConflict::Skip).await, Ok(1));
    assert_eq!(value(&to, "b").await.as_deref(), Some("old"));
    assert_eq!(migrate(&from, &to, "*", OnConflict::Skip).await, Ok(0));

    assert_eq!(migrate(&from, &to, "*", OnConflict::Replace).await, Ok(3));
    assert_eq!(value(&to, "b").await.as_deref(), Some("2"));
}

#[tokio::test]
async fn a_key_is_not_replaced_by_one_whose_name_differs_in_case() {
    let from = store(&[("KEY", "1"), ("key", "2"), ("other", "3")]).await;
    let to = MemoryStore::ignoring_case();
    let text = migrate(&from, &to, "*", OnConflict::Replace)
        .await
        .expect_err("refused");
    assert!(text.contains("differs only in case"), "{text}");
    assert_eq!(value(&to, "key").await.as_deref(), Some("1"));
    assert_eq!(migrate(&from, &to, "key", OnConflict::Replace).await, Ok(1));
    assert_eq!(value(&to, "KEY").await.as_deref(), Some("2"));
}

#[tokio::test]
async fn a_store_migrated_onto_itself_stays_as_it_is() {
    let keystore = store(&[("a", "1"), ("b", "2")]).await;
    assert_eq!(
        migrate(&keystore, &keystore, "*", OnConflict::Replace).await,
        Ok(2)
    );
    assert_eq!(value(&keystore, "a").await.as_deref(), Some("1"));
}

/// A keystore that rejects or corrupts the values written to it. Reading the key with the name
/// `unreadable` always fails.
struct FaultyKeyStore {
    inner: MemoryStore,
    rejected_value: Option<&'static str>,
    corrupts_values: bool,
}

impl KeyStore for FaultyKeyStore {
    fn describe(&self) -> StoreDescription {
        self.inner.describe()
    }
    fn properties(&self) -> KeystoreGuarantees {
        self.inner.properties()
    }
    fn status(&self) -> StoreFuture<'_, Duration> {
        self.inner.status()
    }
    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        let create = |name, value: SecretBytes| async move {
            let exists = self.inner.get(name).await.is_ok();
            if !exists
                && self
                    .rejected_value
                    .is_some_and(|rejected| value == encoded_test_key(rejected))
            {
                return Err(StoreError::Failed {
                    store: "faulty",
                    source: "disk full".into(),
                });
            }
            let value = if self.corrupts_values {
                SecretBytes::new(b"garbled".to_vec())
            } else {
                value
            };
            self.inner.create(name, value).await
        };
        command.create_or_delete(self, create, |name| self.inner.delete(name))
    }
    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        match name.as_str() {
            "unreadable" => Box::pin(async {
                let (store, source) = ("faulty", "permission denied".into());
                Err(StoreError::Failed { store, source })
            }),
            _ => self.inner.get(name),
        }
    }
    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        self.inner.list(prefix, start, limit)
    }
    fn close(&self) -> StoreFuture<'_, ()> {
        self.inner.close()
    }

    fn extension(&self) -> Extension<'_> {
        Extension::None
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        None
    }

    fn circuit(&self) -> Option<CircuitView> {
        None
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.get(name)
    }
}

#[tokio::test]
async fn the_old_value_is_restored_if_the_new_one_cannot_be_written() {
    let from = store(&[("a", "new")]).await;
    let to = FaultyKeyStore {
        inner: store(&[("a", "old")]).await,
        rejected_value: Some("new"),
        corrupts_values: false,
    };
    let failure = migrate(&from, &to, "*", OnConflict::Replace).await;
    assert_eq!(failure, Err("key 'a': faulty: disk full".to_owned()));
    assert_eq!(value(&to, "a").await.as_deref(), Some("old"));
}

#[tokio::test]
async fn the_target_stays_incomplete_until_every_key_was_read() {
    let from = FaultyKeyStore {
        inner: store(&[("a", "1"), ("unreadable", "2")]).await,
        rejected_value: None,
        corrupts_values: false,
    };
    let to = MemoryStore::new();
    assert_eq!(migrate(&from, &to, "*", OnConflict::Fail).await, Ok(1));
    assert!(check_usable(&to).await.is_err());
    assert_eq!(
        migrate(&from.inner, &to, "*", OnConflict::Skip).await,
        Ok(1)
    );
    check_usable(&to).await.expect("complete");
}

#[tokio::test]
async fn a_copy_that_differs_is_reported() {
    let from = store(&[("a", "new")]).await;
    let to = FaultyKeyStore {
        inner: MemoryStore::new(),
        rejected_value: None,
        corrupts_values: true,
    };
    let failure = migrate(&from, &to, "*", OnConflict::Fail).await;
    assert_eq!(
        failure,
        Err("key 'a': the target returns a different value than was written".to_owned())
    );
}

/// After the first error, no further copies are started.
#[tokio::test]
async fn no_copy_starts_after_an_error() {
    let names: Vec<String> = (0..100).map(|n| format!("key-{n:05}")).collect();
    let entries: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "v")).collect();
    let from = store(&entries).await;
    let to = store(&[("key-00000", "other")]).await;
    let result = migrate(&from, &to, "*", OnConflict::Fail).await;
    assert_eq!(result, Err("key already exists".to_owned()));
    let copied = to.list("", None, 100).await.expect("names").names.len();
    assert!(copied <= CONCURRENT_COPIES, "{copied}");
}

#[tokio::test]
async fn a_dry_run_reports_the_changes_without_writing() {
    let from = store(&[("a", "1"), ("b", "2"), ("c", "3")]).await;
    let to = store(&[("b", "2"), ("c", "other")]).await;

    for (on_conflict, expected) in [
        (
            OnConflict::Fail,
            "Would migrate      1 keys. Nothing was changed.\n              \
             1 keys already exist in the target, and are the same.\n              \
             1 keys are different in the target, and were not replaced:\n         c\n",
        ),
        (
            OnConflict::Replace,
            "Would migrate      3 keys. Nothing was changed.\n              \
             1 keys in the target would be replaced by different ones:\n         c\n",
        ),
    ] {
        let migration = Migration {
            dry_run: true,
            ..migration(&from, &to, "*", on_conflict)
        };
        migration.run().await.expect("a dry run");
        assert_eq!(summary(&migration), expected);
        assert_eq!(value(&to, "a").await, None);
        assert_eq!(value(&to, "c").await.as_deref(), Some("other"));
    }
}

/// `--merge` keeps target keys that differ from the source keystore, and lists them in the summary.
#[tokio::test]
async fn merge_keeps_and_reports_differing_keys() {
    let from = store(&[("a", "1"), ("b", "2"), ("c", "3")]).await;
    let to = store(&[("b", "2"), ("c", "other")]).await;
    let migration = migration(&from, &to, "*", OnConflict::Skip);
    migration.run().await.expect("migrated");
    assert_eq!(
        summary(&migration),
        "Migrated      1 keys, but not all:\n              \
         1 keys already exist in the target, and are the same.\n              \
         1 keys are different in the target, and were not replaced:\n         c\n"
    );
    assert!(migration.counts.has_unmigrated_keys(OnConflict::Skip));
}

/// An invalid source entry neither replaces a target key nor blocks the other keys.
#[tokio::test]
async fn a_corrupted_key_is_skipped_and_reported() {
    for on_conflict in [OnConflict::Fail, OnConflict::Skip, OnConflict::Replace] {
        let from = store(&[("a", "1"), ("c", "3")]).await;
        let whole = encoded_test_key("2");
        let truncated = SecretBytes::new(whole.expose()[..30].to_vec());
        from.create(name("b"), truncated).await.expect("created");
        let to = store(&[("b", "good")]).await;
        let migration = migration(&from, &to, "*", on_conflict);
        migration.run().await.expect("migrated");
        assert_eq!(value(&to, "b").await.as_deref(), Some("good"));
        assert_eq!(value(&to, "c").await.as_deref(), Some("3"));
        let text = summary(&migration);
        assert!(
            text.contains("but not all") && text.contains("\n         b: "),
            "{text}"
        );
        assert!(migration.counts.has_unmigrated_keys(on_conflict));
    }
}

/// A manually deleted secret can stay in the listing. It is skipped, and the other keys are still
/// copied.
#[tokio::test]
async fn a_listed_name_without_a_value_is_skipped_and_reported() {
    let from = FaultStore::new();
    for key in ["a", "c"] {
        from.create(name(key), encoded_test_key(key))
            .await
            .expect("created");
    }
    from.add_to_listings("b");
    let to = MemoryStore::new();
    let migration = migration(&*from, &to, "*", OnConflict::Fail);
    migration.run().await.expect("migrated");
    assert_eq!(value(&to, "a").await.as_deref(), Some("a"));
    assert_eq!(value(&to, "c").await.as_deref(), Some("c"));
    let text = summary(&migration);
    assert!(text.contains("were deleted there:\n         b\n"), "{text}");
    assert!(!migration.counts.has_unmigrated_keys(OnConflict::Fail));
}

/// With `--wait`, keys that appear late in the source keystore's listing are copied too.
#[tokio::test(start_paused = true)]
async fn wait_copies_keys_that_are_listed_late() {
    for waits in [false, true] {
        let from = FaultStore::new();
        for key in ["old", "fresh"] {
            from.create(name(key), encoded_test_key(key))
                .await
                .expect("created");
        }
        from.hide_from_listings("fresh", Duration::from_secs(300));
        let to = MemoryStore::new();
        let migration = Migration {
            waits,
            ..migration(&*from, &to, "*", OnConflict::Fail)
        };
        migration.run().await.expect("migrated");
        assert_eq!(value(&to, "old").await.as_deref(), Some("old"));
        assert_eq!(value(&to, "fresh").await.is_some(), waits);
        assert_eq!(summary(&migration).contains("usually 5 minutes"), !waits);
    }
}

/// A server rejects the target of an interrupted migration until all keys are copied.
#[tokio::test]
async fn a_new_target_is_marked_incomplete_until_all_keys_are_copied() {
    let from = store(&[("a", "1"), ("b", "2")]).await;
    let to = FaultyKeyStore {
        inner: MemoryStore::new(),
        rejected_value: Some("2"),
        corrupts_values: false,
    };
    let result = migrate(&from, &to, "*", OnConflict::Fail).await;
    assert!(result.is_err());
    check_usable(&to).await.expect_err("incomplete");
    let to = to.inner;
    migrate(&from, &to, "*", OnConflict::Skip)
        .await
        .expect("migrated");
    check_usable(&to).await.expect("complete");
}

#[test]
fn progress_is_a_line_or_a_bar() {
    let plain = Output {
        terminal: false,
        palette: ColorSupport::None,
        width: None,
    };
    let counts = MigrationCounts::default();
    counts.migrated.set(1);
    assert_eq!(progress(&plain, &counts), "Migrated      1 key  ...\n");
    counts.migrated.set(12);
    assert_eq!(progress(&plain, &counts), "Migrated     12 keys ...\n");
    let terminal = Output {
        terminal: true,
        ..plain
    };
    assert_eq!(progress(&terminal, &counts), "\r\x1b[2KListing keys ...");
    counts.total.set(Some(40));
    counts.done.set(20);
    let bar = format!("{}{}", "█".repeat(15), "░".repeat(15));
    assert_eq!(
        progress(&terminal, &counts),
        format!("\r\x1b[2K{bar}  50% 20/40, migrated 12 keys")
    );
}
