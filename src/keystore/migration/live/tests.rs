//! Tests of migrations during which the new keystore fails or the old one changes. The clock is
//! paused, and advances when all tasks are idle.
//!
//! A keystore is *served alone* if a server is configured with only that keystore.
//!
//! `check_usable` only checks the [migration markers](crate::migration::markers) of a keystore.
//! `prepare_for_serving` also removes them, as a server does that starts to serve the keystore
//! alone. `ensure_pair` is what a server runs when it starts with a migration.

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
use crate::migration::markers::{KeystoreUnusable, check_usable, prepare_for_serving};
use crate::testing::fault_store::{FaultStore, Operation};
use crate::{KeyStore, StoreError};

// The values of the setting `allow_missing_keys`, which skips the checks at startup.
const ALLOW_MISSING_KEYS: bool = true;
const REFUSE_MISSING_KEYS: bool = false;

struct LiveMigrationFixture {
    old: Arc<FaultStore>,
    new: Arc<FaultStore>,
    migration: Arc<LiveMigration>,
}

fn start_migration() -> LiveMigrationFixture {
    start_migration_between(FaultStore::new(), FaultStore::new())
}

fn start_migration_between(old: Arc<FaultStore>, new: Arc<FaultStore>) -> LiveMigrationFixture {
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
    async fn wait_until_complete(&self) {
        self.wait_until(|view| view.is_complete).await;
    }

    /// Waits until the migration reports a problem that contains `text`.
    async fn wait_for_problem(&self, text: &str) {
        self.wait_until(|view| view.problem.contains(text)).await;
    }

    async fn wait_until(&self, condition: impl Fn(&super::MigrationView) -> bool) {
        let polling = async {
            while !condition(&self.migration.view().expect("a migration")) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let limit = Duration::from_secs(600);
        tokio::time::timeout(limit, polling).await.expect("in time");
    }
}

#[tokio::test(start_paused = true)]
async fn existing_keys_are_copied_and_changes_reach_both_keystores() {
    let fixture = start_migration();
    let LiveMigrationFixture {
        old,
        new,
        migration,
    } = &fixture;

    put(&**old, "before", "1").await;
    let early_cut_over = migration.cut_over(&**new).await;
    assert!(
        matches!(early_cut_over, Err(CutOverError::Incomplete)),
        "{early_cut_over:?}"
    );

    put(&**migration, "during", "2").await;
    let again = migration.create(name("during"), value("3")).await;
    assert!(matches!(again, Err(StoreError::Exists)));
    assert!(has(&**old, "during", "2").await && has(&**new, "during", "2").await);

    fixture.wait_until_complete().await;
    assert!(has(&**new, "before", "1").await);

    migration.delete(name("during")).await.expect("deleted");
    for store in [old, new] {
        let read = store.get(name("during")).await;
        assert!(matches!(read, Err(StoreError::NotFound)));
    }

    migration.cut_over(&**new).await.expect("cut over");
    put(&**migration, "after", "4").await;
    assert!(has(&**new, "after", "4").await && has(&**migration, "after", "4").await);
    assert!(
        !has(&**old, "after", "4").await,
        "only the new keystore changes"
    );
}

#[tokio::test(start_paused = true)]
async fn a_cut_over_compares_the_values_again() {
    let fixture = start_migration();
    put(&*fixture.old, "key", "1").await;
    fixture.wait_until_complete().await;
    fixture.new.delete(name("key")).await.expect("deleted");
    put(&*fixture.new, "key", "restored from a backup").await;
    let refused = fixture.migration.cut_over(&*fixture.new).await;
    assert!(
        matches!(&refused, Err(CutOverError::Differs(name)) if name == "key"),
        "{refused:?}"
    );
    assert!(has(&*fixture.migration, "key", "1").await);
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
    for [store, same, other] in stores {
        ensure_distinct(&*store, &other)
            .await
            .expect("two keystores");
        let refused = ensure_distinct(&*store, &same).await;
        assert!(
            matches!(refused, Err(MigrationStartError::SameKeystore(_))),
            "{refused:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_new_keystore_fails_no_creation_and_catches_up() {
    let fixture = start_migration();
    fixture.new.set_failing(true);
    put(&*fixture.migration, "key", "1").await;
    // The deletion fails, because the unreachable new keystore may have the key.
    let refused = fixture.migration.delete(name("key")).await;
    assert!(matches!(refused, Err(StoreError::Unreachable { .. })));
    assert!(has(&*fixture.migration, "key", "1").await);
    fixture.wait_for_problem("injected").await;
    fixture.new.set_failing(false);
    fixture.wait_until_complete().await;
    assert!(has(&*fixture.new, "key", "1").await);
}

/// An abandoned creation may have taken effect in either keystore. The key is compared again before
/// the migration is complete.
#[tokio::test(start_paused = true)]
async fn a_key_is_compared_again_after_an_abandoned_call() {
    let fixture = start_migration();
    fixture.wait_until_complete().await;
    fixture.old.hold_responses(Some(Operation::Create));
    let create = fixture.migration.create(name("lost"), value("1"));
    let result = tokio::time::timeout(STORE_CALL_TIMEOUT, create).await;
    assert!(result.is_err(), "no answer");
    fixture.old.hold_responses(None);
    let view = fixture.migration.view().expect("a migration");
    assert!(
        !view.is_complete && view.problem.contains("unknown outcome"),
        "{view:?}"
    );
    let early_cut_over = fixture.migration.cut_over(&*fixture.new).await;
    assert!(
        matches!(early_cut_over, Err(CutOverError::Incomplete)),
        "{early_cut_over:?}"
    );
    assert!(!has(&*fixture.new, "lost", "1").await);
    fixture.wait_until_complete().await;
    assert!(has(&*fixture.new, "lost", "1").await);

    // The key is deleted from the new keystore, and the call is abandoned before it reaches the old
    // one.
    fixture.new.hold_responses(Some(Operation::Delete));
    let delete = fixture.migration.delete(name("lost"));
    assert!(
        tokio::time::timeout(STORE_CALL_TIMEOUT, delete)
            .await
            .is_err()
    );
    fixture.new.hold_responses(None);
    fixture.wait_until_complete().await;
    assert!(has(&*fixture.old, "lost", "1").await && has(&*fixture.new, "lost", "1").await);
}

/// The migration removes its own copy if the copy arrives after the key was deleted.
#[tokio::test(start_paused = true)]
async fn a_late_copy_does_not_restore_a_deleted_key() {
    let fixture = start_migration();
    fixture.wait_until_complete().await;
    fixture.new.set_failing(true);
    put(&*fixture.migration, "late", "1").await;
    fixture.new.set_failing(false);
    fixture
        .migration
        .delete(name("late"))
        .await
        .expect("deleted");

    // Simulate that the copy, which seemed to have failed, arrives only now.
    put(&*fixture.new, "late", "1").await;
    fixture.wait_until_complete().await;
    let read = fixture.new.get(name("late")).await;
    assert!(matches!(read, Err(StoreError::NotFound)));
}

/// No other program may change the keystores, and the migration detects it if one does.
#[tokio::test(start_paused = true)]
async fn external_changes_are_kept_and_block_the_cut_over() {
    let fixture = start_migration();
    fixture.wait_until_complete().await;
    put(&*fixture.new, "foreign", "1").await;
    let differs = fixture.migration.cut_over(&*fixture.new).await;
    assert!(matches!(differs, Err(CutOverError::Differs(name)) if name == "foreign"));
    fixture.wait_for_problem("foreign").await;
    assert!(has(&*fixture.new, "foreign", "1").await);
    fixture.new.delete(name("foreign")).await.expect("deleted");

    // An extra key in the old keystore blocks nothing, because the migration can copy it.
    put(&*fixture.old, "foreign-too", "1").await;
    fixture.wait_until_complete().await;
    fixture
        .migration
        .cut_over(&*fixture.new)
        .await
        .expect("cut over");
}

#[tokio::test(start_paused = true)]
async fn a_cut_over_waits_for_a_change_in_progress() {
    let fixture = start_migration();
    fixture.wait_until_complete().await;
    fixture.old.hold_responses(Some(Operation::Create));
    let release = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(fixture.migration.view().expect("a migration").is_complete);
        fixture.old.hold_responses(None);
    };
    let ((), cut_over, ()) = tokio::join!(
        biased;
        put(&*fixture.migration, "key", "1"),
        fixture.migration.cut_over(&*fixture.new),
        release
    );
    cut_over.expect("cut over");
    assert!(has(&*fixture.new, "key", "1").await);
}

#[tokio::test(start_paused = true)]
async fn a_cut_over_ends_in_time_and_changes_nothing_if_it_fails() {
    let fixture = start_migration();
    fixture.wait_until_complete().await;
    // Make the cut-over hang when it deletes the "incomplete" marker.
    fixture.new.hold_responses(Some(Operation::Delete));
    let cut_over = fixture.migration.cut_over(&*fixture.new);
    let limit = LIVE_CUT_OVER_TIMEOUT + Duration::from_secs(1);
    let busy = tokio::time::timeout(limit, cut_over)
        .await
        .expect("in time");
    assert!(matches!(busy, Err(CutOverError::Busy)));
    fixture.new.hold_responses(None);
    assert!(!fixture.migration.is_cut_over());
    put(&*fixture.migration, "key", "1").await;
    assert!(has(&*fixture.old, "key", "1").await);
}

/// A listing of a large keystore takes longer than key changes may wait.
#[tokio::test(start_paused = true)]
async fn a_slow_listing_delays_the_cut_over_but_no_change() {
    let fixture = start_migration();
    fixture.wait_until_complete().await;
    fixture.new.hold_responses(Some(Operation::List));
    let change = async {
        tokio::time::sleep(LIVE_CUT_OVER_TIMEOUT / 2).await;
        put(&*fixture.migration, "key", "1").await;
        tokio::time::sleep(2 * LIVE_CUT_OVER_TIMEOUT).await;
        fixture.new.hold_responses(None);
    };
    let (cut_over, ()) = tokio::join!(fixture.migration.cut_over(&*fixture.new), change);
    cut_over.expect("cut over");
    assert!(has(&*fixture.new, "key", "1").await);
}

/// The migration markers keep any later configuration from serving the wrong keystore.
#[tokio::test(start_paused = true)]
async fn an_incomplete_keystore_and_one_whose_keys_moved_are_not_served() {
    let fixture = start_migration();
    let LiveMigrationFixture {
        old,
        new,
        migration,
    } = &fixture;
    put(&**old, "before", "1").await;
    put(&**migration, "during", "2").await;
    let check = check_usable(&**new).await;
    assert!(
        matches!(check, Err(KeystoreUnusable::Incomplete { .. })),
        "{check:?}"
    );
    // An interrupted migration can resume, or the old keystore can be served alone again.
    ensure_pair(&**old, &**new, REFUSE_MISSING_KEYS)
        .await
        .expect("can resume");
    check_usable(&**old)
        .await
        .expect("the old keystore is usable");
    fixture.wait_until_complete().await;
    let check = check_usable(&**new).await;
    assert!(
        matches!(check, Err(KeystoreUnusable::Incomplete { .. })),
        "{check:?}"
    );

    migration.cut_over(&**new).await.expect("cut over");
    check_usable(&**new)
        .await
        .expect("the new keystore is usable");
    let check = check_usable(&**old).await;
    assert!(
        matches!(check, Err(KeystoreUnusable::Moved { .. })),
        "{check:?}"
    );
    // The migration can't start again even if the names still match: a key may have been deleted
    // and created again.
    let again = ensure_pair(&**old, &**new, REFUSE_MISSING_KEYS).await;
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
    ensure_pair(&*old, &*new, REFUSE_MISSING_KEYS)
        .await
        .expect("the same");
    put(&*new, "newer", "2").await;
    let refused = ensure_pair(&*old, &*new, REFUSE_MISSING_KEYS)
        .await
        .expect_err("refused")
        .to_string();
    assert!(
        refused.contains("newer") && !refused.contains("both"),
        "{refused}"
    );
    ensure_pair(&*old, &*new, ALLOW_MISSING_KEYS)
        .await
        .expect("allowed");
    // A name that is listed but has no value doesn't count as a key.
    new.delete(name("newer")).await.expect("deleted");
    new.add_to_listings("newer");
    ensure_pair(&*old, &*new, REFUSE_MISSING_KEYS)
        .await
        .expect("the same");
}

/// A process that stops can't know which keystore will be configured next.
#[tokio::test(start_paused = true)]
async fn after_an_orderly_stop_the_migration_resumes_or_the_new_keystore_is_served() {
    // After a stop before the migration is complete, the new keystore can't be served alone.
    let unfinished = start_migration();
    put(&*unfinished.migration, "key", "1").await;
    unfinished.migration.stop().await;
    let check = check_usable(&*unfinished.new).await;
    assert!(matches!(check, Err(KeystoreUnusable::Incomplete { .. })));

    // After a stop of a complete migration, the new keystore can be served alone, or the migration
    // can resume.
    let LiveMigrationFixture { old, new, .. } = &unfinished;
    let fixture = start_migration_between(Arc::clone(old), Arc::clone(new));
    fixture.wait_until_complete().await;
    fixture.migration.stop().await;
    let late = fixture.migration.create(name("late"), value("1")).await;
    assert!(matches!(late, Err(StoreError::Unavailable { .. })));
    check_usable(&**new).await.expect("complete");
    let check = check_usable(&**old).await;
    assert!(matches!(check, Err(KeystoreUnusable::PerhapsMoved { .. })));
    ensure_pair(&**old, &**new, REFUSE_MISSING_KEYS)
        .await
        .expect("nothing has changed");

    // The migration can't resume if a key was deleted from the new keystore after the stop.
    let fixture = start_migration_between(Arc::clone(old), Arc::clone(new));
    fixture.wait_until_complete().await;
    fixture.migration.stop().await;
    new.delete(name("key")).await.expect("deleted");
    let refused = ensure_pair(&**old, &**new, REFUSE_MISSING_KEYS).await;
    assert!(
        matches!(refused, Err(MigrationStartError::OnlyInOld { .. })),
        "{refused:?}"
    );
}

/// After the new keystore was served alone, a key may differ between the keystores even though all
/// names match.
#[tokio::test(start_paused = true)]
async fn a_keystore_that_was_served_alone_after_a_stop_is_not_replaced_by_the_old_one() {
    let fixture = start_migration();
    put(&*fixture.migration, "key", "1").await;
    fixture.wait_until_complete().await;
    fixture.migration.stop().await;
    let LiveMigrationFixture { old, new, .. } = &fixture;
    prepare_for_serving(&**new, REFUSE_MISSING_KEYS)
        .await
        .expect("served alone");
    new.delete(name("key")).await.expect("deleted");
    put(&**new, "key", "2").await;
    let refused = ensure_pair(&**old, &**new, REFUSE_MISSING_KEYS).await;
    let is_moved = matches!(
        refused,
        Err(MigrationStartError::OutOfUse(
            KeystoreUnusable::Moved { .. }
        ))
    );
    assert!(is_moved, "{refused:?}");
    // The rejected migration has left the new keystore's key unchanged.
    prepare_for_serving(&**new, REFUSE_MISSING_KEYS)
        .await
        .expect("served again");
    assert!(has(&**new, "key", "2").await);
}

/// A restart with only the old keystore and `allow_missing_keys` aborts the migration. A second
/// migration then succeeds.
#[tokio::test(start_paused = true)]
async fn keys_migrate_again_after_the_old_keystore_was_served_alone() {
    let fixture = start_migration();
    put(&*fixture.migration, "key", "1").await;
    fixture.wait_until_complete().await;
    fixture.migration.stop().await;
    let LiveMigrationFixture { old, new, .. } = &fixture;
    prepare_for_serving(&**old, ALLOW_MISSING_KEYS)
        .await
        .expect("served alone");
    put(&**old, "later", "2").await;
    ensure_pair(&**old, &**new, REFUSE_MISSING_KEYS)
        .await
        .expect("again");
    let again = start_migration_between(Arc::clone(old), Arc::clone(new));
    again.wait_until_complete().await;
    assert!(has(&**new, "later", "2").await);
    again.migration.cut_over(&**new).await.expect("cut over");
    check_usable(&**new)
        .await
        .expect("the new keystore is usable");
}

/// A secret that was deleted manually is still listed, but has no key to copy.
#[tokio::test(start_paused = true)]
async fn a_name_without_a_key_does_not_stop_the_cut_over() {
    let fixture = start_migration();
    put(&*fixture.old, "key", "1").await;
    fixture.old.add_to_listings("deleted");
    fixture.wait_until_complete().await;
    fixture
        .migration
        .cut_over(&*fixture.new)
        .await
        .expect("cut over");
    assert!(has(&*fixture.new, "key", "1").await);
}

#[tokio::test(start_paused = true)]
async fn only_the_stores_of_a_migration_can_end_it() {
    let fixture = start_migration();
    put(&*fixture.old, "key", "1").await;
    fixture.wait_until_complete().await;
    let third = FaultStore::new();
    put(&*third, "key", "another").await;
    let refused = fixture.migration.cut_over(&*third).await;
    assert!(matches!(refused, Err(CutOverError::Another)), "{refused:?}");
    assert!(has(&*fixture.migration, "key", "1").await);
}

/// A damaged key is reported by name. It is not copied, and must not displace a key in the new
/// keystore.
#[tokio::test(start_paused = true)]
async fn a_damaged_key_is_reported_and_not_copied() {
    let fixture = start_migration();
    let truncated = SecretBytes::new(value("1").expose()[..30].to_vec());
    fixture
        .old
        .create(name("damaged"), truncated)
        .await
        .expect("created");
    put(&*fixture.old, "good", "1").await;
    fixture.wait_for_problem("damaged").await;
    assert!(has(&*fixture.new, "good", "1").await);
    let absent = fixture.new.get(name("damaged")).await;
    assert!(matches!(absent, Err(StoreError::NotFound)));
}

/// Time that the old keystore takes to list a new key.
const LAG: Duration = Duration::from_secs(300);

/// The migration is not complete until the listing lag has passed, so a key that is listed late is
/// copied too.
#[tokio::test(start_paused = true)]
async fn a_key_that_is_listed_late_is_copied() {
    let old = FaultStore::new();
    put(&*old, "old", "1").await;
    put(&*old, "fresh", "2").await;
    old.hide_from_listings("fresh", LAG);
    let fixture = start_migration_between(old, FaultStore::new());
    fixture.wait_for_problem("may be listed late").await;
    assert!(has(&*fixture.new, "old", "1").await);
    let early_cut_over = fixture.migration.cut_over(&*fixture.new).await;
    assert!(
        matches!(early_cut_over, Err(CutOverError::Incomplete)),
        "{early_cut_over:?}"
    );
    fixture.wait_until_complete().await;
    assert!(has(&*fixture.new, "fresh", "2").await);
}

/// A key that the old keystore never lists is copied when a client uses it, during or after the
/// migration.
#[tokio::test(start_paused = true)]
async fn a_key_that_is_never_listed_is_copied_when_it_is_used() {
    let old = FaultStore::new();
    put(&*old, "hidden", "1").await;
    old.hide_from_listings("hidden", 1000 * LAG);
    // The keystore declares a much shorter lag, so the migration completes without the key.
    old.set_lag(LAG);
    let fixture = start_migration_between(Arc::clone(&old), FaultStore::new());
    fixture.wait_until_complete().await;
    assert!(!has(&*fixture.new, "hidden", "1").await);
    assert!(has(&*fixture.migration, "hidden", "1").await);
    fixture.wait_until_complete().await;
    assert!(has(&*fixture.new, "hidden", "1").await);

    // This key is first used after the cut-over. For a key that the new keystore lacks, the
    // keystore from `store_after_cut_over` still consults the old one.
    put(&*old, "later", "2").await;
    old.hide_from_listings("later", 1000 * LAG);
    let new = Arc::clone(&fixture.new) as Arc<dyn KeyStore>;
    fixture.migration.cut_over(&*new).await.expect("cut over");
    let new = fixture.migration.store_after_cut_over(new);

    // While the old keystore fails, the key is neither reported as missing nor created again.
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
    let fixture = start_migration_between(Arc::clone(&old), FaultStore::new());
    fixture.wait_until_complete().await;
    assert!(
        has(&*fixture.migration, "KEPT", "1").await && has(&*fixture.migration, "GONE", "2").await
    );
    fixture.wait_until_complete().await;
    assert!(has(&*fixture.new, "kept", "1").await && has(&*fixture.new, "KEPT", "1").await);
    assert!(has(&*fixture.new, "GONE", "2").await);
    fixture
        .migration
        .delete(name("Gone"))
        .await
        .expect("deleted");
    assert!(!has(&*fixture.new, "gone", "2").await && !has(&*fixture.new, "GONE", "2").await);
    fixture.wait_until_complete().await;

    let new = Arc::clone(&fixture.new) as Arc<dyn KeyStore>;
    fixture.migration.cut_over(&*new).await.expect("cut over");
    let new = fixture.migration.store_after_cut_over(new);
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
