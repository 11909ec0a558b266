//! Tests of migrations during which the new keystore fails or the old one changes. The clock is
//! paused, and advances when all tasks are idle.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::STORE_CALL_TIMEOUT;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_crypto::key_version::encoded_test_key;
use tokio::runtime::Handle;

use super::{CutOverError, LiveMigration, MigrationStartError, ensure_distinct, ensure_pair};
use crate::fs::FsStore;
use crate::limits::LIVE_CUT_OVER_TIMEOUT;
use crate::migration::markers::{KeystoreUnusable, check_in_use, ensure_in_use};
use crate::testing::fault_store::{FaultStore, Operation};
use crate::{KeyStore, StoreError};

struct LiveMigrationFixture {
    old: Arc<FaultStore>,
    new: Arc<FaultStore>,
    migration: Arc<LiveMigration>,
}

fn bench() -> LiveMigrationFixture {
    bench_with_stores(FaultStore::new(), FaultStore::new())
}

fn bench_with_stores(old: Arc<FaultStore>, new: Arc<FaultStore>) -> LiveMigrationFixture {
    let migration = LiveMigration::open(
        Arc::clone(&old) as Arc<dyn KeyStore>,
        Arc::clone(&new) as Arc<dyn KeyStore>,
        &Handle::current(),
    );
    LiveMigrationFixture {
        old,
        new,
        migration,
    }
}

fn name(text: &str) -> KeyName<'_> {
    KeyName::parse(text).expect("a name")
}

fn value(text: &str) -> SecretBytes {
    encoded_test_key(text)
}

async fn put(store: &dyn KeyStore, key: &str, text: &str) {
    store.create(name(key), value(text)).await.expect("created");
}

async fn has(store: &dyn KeyStore, key: &str, text: &str) -> bool {
    store
        .get(name(key))
        .await
        .is_ok_and(|found| found == value(text))
}

impl LiveMigrationFixture {
    /// Waits until the migration reports a problem that contains `problem`, or until it is complete
    /// if `problem` is empty.
    async fn until(&self, problem: &str) {
        let seen = async {
            loop {
                let view = self.migration.view().expect("a migration");
                let is_seen = match problem {
                    "" => view.is_complete,
                    problem => view.problem.contains(problem),
                };
                if is_seen {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let limit = Duration::from_secs(600);
        tokio::time::timeout(limit, seen).await.expect("in time");
    }
}

#[tokio::test(start_paused = true)]
async fn existing_keys_are_copied_and_changes_reach_both_keystores() {
    let bench = bench();
    let LiveMigrationFixture {
        old,
        new,
        migration,
    } = &bench;

    put(&**old, "before", "1").await;
    let early = migration.cut_over(&**new).await;
    assert!(matches!(early, Err(CutOverError::Incomplete)), "{early:?}");

    put(&**migration, "during", "2").await;
    let again = migration.create(name("during"), value("3")).await;
    assert!(matches!(again, Err(StoreError::Exists)));
    assert!(has(&**old, "during", "2").await && has(&**new, "during", "2").await);

    bench.until("").await;
    assert!(has(&**new, "before", "1").await);

    migration.delete(name("during")).await.expect("deleted");
    for store in [old, new] {
        let gone = store.get(name("during")).await;
        assert!(matches!(gone, Err(StoreError::NotFound)));
    }

    migration.cut_over(&**new).await.expect("cut over");
    put(&**migration, "after", "4").await;
    assert!(has(&**new, "after", "4").await && has(&**migration, "after", "4").await);
    assert!(!has(&**old, "after", "4").await, "the new one counts alone");
}

#[tokio::test(start_paused = true)]
async fn a_cut_over_compares_the_values_again() {
    let bench = bench();
    put(&*bench.old, "key", "1").await;
    bench.until("").await;
    bench.new.delete(name("key")).await.expect("deleted");
    put(&*bench.new, "key", "restored from a backup").await;
    let refused = bench.migration.cut_over(&*bench.new).await;
    assert!(
        matches!(&refused, Err(CutOverError::Differs(name)) if name == "key"),
        "{refused:?}"
    );
    assert!(has(&*bench.migration, "key", "1").await);
}

#[tokio::test]
async fn keys_do_not_migrate_to_the_keystore_that_they_are_in() {
    let folder = tempfile::tempdir().expect("a folder");
    let directory =
        |name: &str| Arc::new(FsStore::open(&folder.path().join(name)).expect("a keystore"));
    let service = FaultStore::new();
    let stores: [[Arc<dyn KeyStore>; 3]; 2] = [
        [directory("one"), directory("one"), directory("other")],
        [Arc::clone(&service) as _, service, FaultStore::new()],
    ];
    for [one, same, other] in stores {
        ensure_distinct(&*one, &other).await.expect("two keystores");
        let refused = ensure_distinct(&*one, &same).await;
        assert!(
            matches!(refused, Err(MigrationStartError::SameKeystore(_))),
            "{refused:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_new_keystore_fails_no_creation_and_catches_up() {
    let bench = bench();
    bench.new.set_failing(true);
    put(&*bench.migration, "key", "1").await;
    // The deletion fails, because the unreachable new keystore may have the key.
    let refused = bench.migration.delete(name("key")).await;
    assert!(matches!(refused, Err(StoreError::Unreachable { .. })));
    assert!(has(&*bench.migration, "key", "1").await);
    bench.until("injected").await;
    bench.new.set_failing(false);
    bench.until("").await;
    assert!(has(&*bench.new, "key", "1").await);
}

/// An abandoned creation may have taken effect in either keystore. The key is compared again before
/// the migration is complete.
#[tokio::test(start_paused = true)]
async fn a_key_is_compared_again_after_an_abandoned_call() {
    let bench = bench();
    bench.until("").await;
    bench.old.hold_responses(Some(Operation::Create));
    let create = bench.migration.create(name("lost"), value("1"));
    let answer = tokio::time::timeout(STORE_CALL_TIMEOUT, create).await;
    assert!(answer.is_err(), "no answer");
    bench.old.hold_responses(None);
    let view = bench.migration.view().expect("one");
    assert!(
        !view.is_complete && view.problem.contains("unknown outcome"),
        "{view:?}"
    );
    let early = bench.migration.cut_over(&*bench.new).await;
    assert!(matches!(early, Err(CutOverError::Incomplete)), "{early:?}");
    assert!(!has(&*bench.new, "lost", "1").await);
    bench.until("").await;
    assert!(has(&*bench.new, "lost", "1").await);

    // The key is deleted from the new keystore, and the call is abandoned before it reaches the old
    // one.
    bench.new.hold_responses(Some(Operation::Delete));
    let delete = bench.migration.delete(name("lost"));
    assert!(
        tokio::time::timeout(STORE_CALL_TIMEOUT, delete)
            .await
            .is_err()
    );
    bench.new.hold_responses(None);
    bench.until("").await;
    assert!(has(&*bench.old, "lost", "1").await && has(&*bench.new, "lost", "1").await);
}

/// The migration removes its own copy if the copy arrives after the key was deleted.
#[tokio::test(start_paused = true)]
async fn a_late_copy_does_not_restore_a_deleted_key() {
    let bench = bench();
    bench.until("").await;
    bench.new.set_failing(true);
    put(&*bench.migration, "late", "1").await;
    bench.new.set_failing(false);
    bench.migration.delete(name("late")).await.expect("deleted");
    put(&*bench.new, "late", "1").await;
    bench.until("").await;
    let gone = bench.new.get(name("late")).await;
    assert!(matches!(gone, Err(StoreError::NotFound)));
}

/// No other program may change the keystores, and the migration detects it if one does.
#[tokio::test(start_paused = true)]
async fn external_changes_are_kept_and_block_the_cut_over() {
    let bench = bench();
    bench.until("").await;
    put(&*bench.new, "foreign", "1").await;
    let differs = bench.migration.cut_over(&*bench.new).await;
    assert!(matches!(differs, Err(CutOverError::Differs(name)) if name == "foreign"));
    bench.until("foreign").await;
    assert!(has(&*bench.new, "foreign", "1").await);
    bench.new.delete(name("foreign")).await.expect("deleted");
    put(&*bench.old, "foreign-too", "1").await;
    bench.until("").await;
    bench
        .migration
        .cut_over(&*bench.new)
        .await
        .expect("cut over");
}

#[tokio::test(start_paused = true)]
async fn a_cut_over_waits_for_a_change_in_progress() {
    let bench = bench();
    bench.until("").await;
    bench.old.hold_responses(Some(Operation::Create));
    let release = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(bench.migration.view().expect("a migration").is_complete);
        bench.old.hold_responses(None);
    };
    let ((), cut_over, ()) = tokio::join!(
        biased;
        put(&*bench.migration, "key", "1"),
        bench.migration.cut_over(&*bench.new),
        release
    );
    cut_over.expect("cut over");
    assert!(has(&*bench.new, "key", "1").await);
}

#[tokio::test(start_paused = true)]
async fn a_cut_over_ends_in_time_and_changes_nothing_if_it_fails() {
    let bench = bench();
    bench.until("").await;
    bench.new.hold_responses(Some(Operation::Delete));
    let cut_over = bench.migration.cut_over(&*bench.new);
    let limit = LIVE_CUT_OVER_TIMEOUT + Duration::from_secs(1);
    let busy = tokio::time::timeout(limit, cut_over)
        .await
        .expect("in time");
    assert!(matches!(busy, Err(CutOverError::Busy)));
    bench.new.hold_responses(None);
    assert!(!bench.migration.is_cut_over());
    put(&*bench.migration, "key", "1").await;
    assert!(has(&*bench.old, "key", "1").await);
}

/// A listing of a large keystore takes longer than key changes may wait.
#[tokio::test(start_paused = true)]
async fn a_slow_listing_delays_the_cut_over_but_no_change() {
    let bench = bench();
    bench.until("").await;
    bench.new.hold_responses(Some(Operation::List));
    let change = async {
        tokio::time::sleep(LIVE_CUT_OVER_TIMEOUT / 2).await;
        put(&*bench.migration, "key", "1").await;
        tokio::time::sleep(2 * LIVE_CUT_OVER_TIMEOUT).await;
        bench.new.hold_responses(None);
    };
    let (cut_over, ()) = tokio::join!(bench.migration.cut_over(&*bench.new), change);
    cut_over.expect("cut over");
    assert!(has(&*bench.new, "key", "1").await);
}

/// The markers keep any later configuration from serving the wrong keystore.
#[tokio::test(start_paused = true)]
async fn an_incomplete_keystore_and_one_whose_keys_moved_are_not_served() {
    let bench = bench();
    let LiveMigrationFixture {
        old,
        new,
        migration,
    } = &bench;
    put(&**old, "before", "1").await;
    put(&**migration, "during", "2").await;
    let alone = check_in_use(&**new).await;
    assert!(
        matches!(alone, Err(KeystoreUnusable::Incomplete { .. })),
        "{alone:?}"
    );
    // An interrupted migration can resume, or the old keystore can be served alone again.
    ensure_pair(&**old, &**new, false).await.expect("goes on");
    check_in_use(&**old).await.expect("the old one counts");
    bench.until("").await;
    let alone = check_in_use(&**new).await;
    assert!(
        matches!(alone, Err(KeystoreUnusable::Incomplete { .. })),
        "{alone:?}"
    );

    migration.cut_over(&**new).await.expect("cut over");
    check_in_use(&**new).await.expect("the new one counts");
    let alone = check_in_use(&**old).await;
    assert!(
        matches!(alone, Err(KeystoreUnusable::Moved { .. })),
        "{alone:?}"
    );
    // The migration can't start again even if the names still match: a key may have been deleted
    // and created again.
    let again = ensure_pair(&**old, &**new, false).await;
    let is_moved = matches!(
        again,
        Err(MigrationStartError::OutOfUse(
            KeystoreUnusable::Moved { .. }
        ))
    );
    assert!(is_moved, "{again:?}");
}

/// With a wrong path, swapped keystores or an outdated configuration, the keystore that would be
/// served lacks keys.
#[tokio::test(start_paused = true)]
async fn keys_that_only_the_new_keystore_has_are_refused() {
    let (old, new) = (FaultStore::new(), FaultStore::new());
    put(&*old, "both", "1").await;
    put(&*new, "both", "1").await;
    ensure_pair(&*old, &*new, false).await.expect("the same");
    put(&*new, "newer", "2").await;
    let refused = ensure_pair(&*old, &*new, false)
        .await
        .expect_err("refused")
        .to_string();
    assert!(
        refused.contains("newer") && !refused.contains("both"),
        "{refused}"
    );
    ensure_pair(&*old, &*new, true).await.expect("allowed");
    // A name that is listed but has no value doesn't count as a key.
    new.delete(name("newer")).await.expect("deleted");
    new.add_to_listings("newer");
    ensure_pair(&*old, &*new, false).await.expect("the same");
}

/// A process that stops can't know which keystore will be configured next.
#[tokio::test(start_paused = true)]
async fn after_an_orderly_stop_the_migration_resumes_or_the_new_keystore_is_served() {
    let unfinished = bench();
    put(&*unfinished.migration, "key", "1").await;
    unfinished.migration.stop().await;
    let alone = check_in_use(&*unfinished.new).await;
    assert!(matches!(alone, Err(KeystoreUnusable::Incomplete { .. })));

    let LiveMigrationFixture { old, new, .. } = &unfinished;
    let bench = bench_with_stores(Arc::clone(old), Arc::clone(new));
    bench.until("").await;
    bench.migration.stop().await;
    let late = bench.migration.create(name("late"), value("1")).await;
    assert!(matches!(late, Err(StoreError::Unavailable { .. })));
    check_in_use(&**new).await.expect("complete");
    let alone = check_in_use(&**old).await;
    assert!(matches!(alone, Err(KeystoreUnusable::PerhapsMoved { .. })));
    ensure_pair(&**old, &**new, false)
        .await
        .expect("nothing has changed");

    // The new keystore is served alone, and then the configuration with the migration is used
    // again.
    let bench = bench_with_stores(Arc::clone(old), Arc::clone(new));
    bench.until("").await;
    bench.migration.stop().await;
    new.delete(name("key")).await.expect("deleted");
    let refused = ensure_pair(&**old, &**new, false).await;
    assert!(
        matches!(refused, Err(MigrationStartError::OnlyInOld { .. })),
        "{refused:?}"
    );
}

/// After the new keystore was served alone, a key may differ between the keystores even though all
/// names match.
#[tokio::test(start_paused = true)]
async fn a_keystore_that_was_served_alone_after_a_stop_is_not_replaced_by_the_old_one() {
    let bench = bench();
    put(&*bench.migration, "key", "1").await;
    bench.until("").await;
    bench.migration.stop().await;
    let LiveMigrationFixture { old, new, .. } = &bench;
    ensure_in_use(&**new, false).await.expect("served alone");
    new.delete(name("key")).await.expect("deleted");
    put(&**new, "key", "2").await;
    let refused = ensure_pair(&**old, &**new, false).await;
    let is_moved = matches!(
        refused,
        Err(MigrationStartError::OutOfUse(
            KeystoreUnusable::Moved { .. }
        ))
    );
    assert!(is_moved, "{refused:?}");
    // The rejected migration has left the new keystore's key unchanged.
    ensure_in_use(&**new, false).await.expect("served again");
    assert!(has(&**new, "key", "2").await);
}

/// A restart with only the old keystore and `allow_missing_keys` aborts the migration. A second
/// migration then succeeds.
#[tokio::test(start_paused = true)]
async fn keys_migrate_again_after_the_old_keystore_was_served_alone() {
    let bench = bench();
    put(&*bench.migration, "key", "1").await;
    bench.until("").await;
    bench.migration.stop().await;
    let LiveMigrationFixture { old, new, .. } = &bench;
    ensure_in_use(&**old, true).await.expect("served alone");
    put(&**old, "later", "2").await;
    ensure_pair(&**old, &**new, false).await.expect("again");
    let again = bench_with_stores(Arc::clone(old), Arc::clone(new));
    again.until("").await;
    assert!(has(&**new, "later", "2").await);
    again.migration.cut_over(&**new).await.expect("cut over");
    check_in_use(&**new).await.expect("the new one counts");
}

/// A secret that was deleted manually is still listed, but has no key to copy.
#[tokio::test(start_paused = true)]
async fn a_name_without_a_key_does_not_stop_the_cut_over() {
    let bench = bench();
    put(&*bench.old, "key", "1").await;
    bench.old.add_to_listings("deleted");
    bench.until("").await;
    bench
        .migration
        .cut_over(&*bench.new)
        .await
        .expect("cut over");
    assert!(has(&*bench.new, "key", "1").await);
}

#[tokio::test(start_paused = true)]
async fn only_the_stores_of_a_migration_can_end_it() {
    let bench = bench();
    put(&*bench.old, "key", "1").await;
    bench.until("").await;
    let third = FaultStore::new();
    put(&*third, "key", "another").await;
    let refused = bench.migration.cut_over(&*third).await;
    assert!(matches!(refused, Err(CutOverError::Another)), "{refused:?}");
    assert!(has(&*bench.migration, "key", "1").await);
}

/// A damaged key is reported by name. It is not copied, and must not displace a key in the new
/// keystore.
#[tokio::test(start_paused = true)]
async fn a_damaged_key_is_reported_and_not_copied() {
    let bench = bench();
    let truncated = SecretBytes::new(value("1").expose()[..30].to_vec());
    bench
        .old
        .create(name("damaged"), truncated)
        .await
        .expect("created");
    put(&*bench.old, "good", "1").await;
    bench.until("damaged").await;
    assert!(has(&*bench.new, "good", "1").await);
    let absent = bench.new.get(name("damaged")).await;
    assert!(matches!(absent, Err(StoreError::NotFound)));
}

const LAG: Duration = Duration::from_secs(300);

/// The migration is not complete until the listing lag has passed, so a key that is listed late is
/// copied too.
#[tokio::test(start_paused = true)]
async fn a_key_that_is_listed_late_is_copied() {
    let old = FaultStore::new();
    put(&*old, "old", "1").await;
    put(&*old, "fresh", "2").await;
    old.hide_from_listings("fresh", LAG);
    let bench = bench_with_stores(old, FaultStore::new());
    bench.until("late").await;
    assert!(has(&*bench.new, "old", "1").await);
    let early = bench.migration.cut_over(&*bench.new).await;
    assert!(matches!(early, Err(CutOverError::Incomplete)), "{early:?}");
    bench.until("").await;
    assert!(has(&*bench.new, "fresh", "2").await);
}

/// A key that the old keystore never lists is copied when a client uses it, during or after the
/// migration.
#[tokio::test(start_paused = true)]
async fn a_key_that_is_never_listed_is_copied_when_it_is_used() {
    let old = FaultStore::new();
    put(&*old, "hidden", "1").await;
    old.hide_from_listings("hidden", 1000 * LAG);
    old.set_lag(LAG);
    let bench = bench_with_stores(Arc::clone(&old), FaultStore::new());
    bench.until("").await;
    assert!(!has(&*bench.new, "hidden", "1").await);
    assert!(has(&*bench.migration, "hidden", "1").await);
    bench.until("").await;
    assert!(has(&*bench.new, "hidden", "1").await);

    put(&*old, "later", "2").await;
    old.hide_from_listings("later", 1000 * LAG);
    let new = Arc::clone(&bench.new) as Arc<dyn KeyStore>;
    bench.migration.cut_over(&*new).await.expect("cut over");
    let new = bench.migration.store_after_cut_over(new);
    old.set_failing(true);
    assert!(
        new.get(name("later"))
            .await
            .is_err_and(|error| error.is_transient())
    );
    assert!(new.create(name("later"), value("other")).await.is_err());
    old.set_failing(false);
    let exists = new.create(name("later"), value("other")).await;
    assert!(matches!(exists, Err(StoreError::Exists)), "{exists:?}");
    assert!(has(&*new, "later", "2").await);
    new.delete(name("later")).await.expect("deleted");
    let deleted = new.get(name("later")).await;
    assert!(
        matches!(deleted, Err(StoreError::NotFound)),
        "it stays deleted"
    );
}

/// Only the new keystore is case-sensitive, and clients keep using their own spelling of a name.
#[tokio::test(start_paused = true)]
async fn every_used_spelling_is_copied_and_a_deletion_removes_all() {
    let old = FaultStore::ignoring_case();
    for (key, text) in [("kept", "1"), ("gone", "2"), ("late", "3"), ("end", "4")] {
        put(&*old, key, text).await;
    }
    let bench = bench_with_stores(Arc::clone(&old), FaultStore::new());
    bench.until("").await;
    assert!(has(&*bench.migration, "KEPT", "1").await && has(&*bench.migration, "GONE", "2").await);
    bench.until("").await;
    assert!(has(&*bench.new, "kept", "1").await && has(&*bench.new, "KEPT", "1").await);
    assert!(has(&*bench.new, "GONE", "2").await);
    bench.migration.delete(name("Gone")).await.expect("deleted");
    assert!(!has(&*bench.new, "gone", "2").await && !has(&*bench.new, "GONE", "2").await);
    bench.until("").await;

    let new = Arc::clone(&bench.new) as Arc<dyn KeyStore>;
    bench.migration.cut_over(&*new).await.expect("cut over");
    let new = bench.migration.store_after_cut_over(new);
    assert!(has(&*new, "LATE", "3").await, "used for the first time");
    new.delete(name("end")).await.expect("deleted");
    let deleted = new.get(name("END")).await;
    assert!(matches!(deleted, Err(StoreError::NotFound)));
}

/// Several servers may share a key directory. If another server deletes a key during the migration,
/// this server must stop using it.
#[tokio::test]
async fn files_that_another_server_removes_are_noticed_during_a_migration() {
    let root = tempfile::tempdir().expect("a directory");
    let open = |path: &str| Arc::new(FsStore::open(&root.path().join(path)).expect("a store"));
    let migration = LiveMigration::open(open("old"), open("new"), &Handle::current());
    put(&*migration, "key", "1").await;
    assert!(has(&*migration, "key", "1").await);
    let files = migration.files().expect("the files of the old store");
    assert!(!files.has_external_removals().await);
    open("old").delete(name("key")).await.expect("deleted");
    assert!(files.has_external_removals().await);
}
