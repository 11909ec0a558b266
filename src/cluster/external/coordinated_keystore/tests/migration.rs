//! Tests of migrations between a simulated cluster and its simulated external keystore. Some tests
//! add clients, crashes, lost responses and delayed writes.

mod last_copies;

use keswick_base::tasks::task;
use keswick_keystore::command::{Change, Deleted, KeyCommand, PurgePrecondition, RestoreMode};
use keswick_keystore::testing::memory::Rotate as _;
use keswick_raft::request_id;
use keswick_state_machine::{KeyLocation, MigrationStep};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::*;
use crate::migration::{CutOverError, MigratableKeyStore, MigrationProgress};

type Migratable = MigratableKeyStore<Node>;

/// Returns a valid key that is unique to `text`. A migration copies nothing else.
fn value(text: &[u8]) -> SecretBytes {
    encoded_test_key(&String::from_utf8_lossy(text))
}

fn open_migratable(node: &Node, seals: &Arc<RecordSealer>, store: &Store) -> Arc<Migratable> {
    open_with_progress(node, seals, store, &Arc::default())
}

fn open_with_progress(
    node: &Node,
    seals: &Arc<RecordSealer>,
    store: &Store,
    progress: &Arc<MigrationProgress>,
) -> Arc<Migratable> {
    let records = RaftKeyStore::new(node.clone(), Arc::clone(seals));
    let store = Arc::new(store.clone());
    let progress = Arc::clone(progress);
    let coordinated = CoordinatedKeyStore::open_migratable(
        records.clone(),
        store,
        None,
        progress,
        &Handle::current(),
    );
    Arc::new(MigratableKeyStore::new(node.clone(), records, coordinated))
}

async fn propose(node: &Node, op: Op) -> Result<(), ProposeError> {
    let id = request_id().expect("an id");
    node.propose(id, op).await.map(drop)
}

fn key_location(node: &Node) -> KeyLocation {
    node.with_state(State::key_location)
}

fn step(node: &Node) -> Option<MigrationStep> {
    match key_location(node) {
        KeyLocation::Migrating(migration) => Some(migration.step),
        KeyLocation::InCluster | KeyLocation::Elsewhere => None,
    }
}

async fn begin(node: &Node, into_cluster: bool) {
    propose(node, Op::BeginMigration { into_cluster })
        .await
        .expect("begun");
}

async fn begin_into_cluster(node: &Node) {
    begin(node, true).await;
}

async fn begin_out_of_cluster(node: &Node) {
    begin(node, false).await;
}

/// Ends the migration with a direct proposal, without comparing the keys first.
async fn end(node: &Node, cut_over: bool) {
    let KeyLocation::Migrating(migration) = key_location(node) else {
        panic!("no migration");
    };
    let id = migration.id;
    propose(node, Op::EndMigration { id, cut_over })
        .await
        .expect("ended");
}

async fn end_with_cut_over(node: &Node) {
    end(node, /* cut_over */ true).await;
}

async fn end_with_roll_back(node: &Node) {
    end(node, /* cut_over */ false).await;
}

/// A leader and a follower with a shared external keystore.
struct MigrationFixture {
    /// The external keystore itself. Changes to it bypass the cluster.
    external: Store,
    /// The leader and the follower.
    nodes: [Node; 2],
    /// The keystores that the clients of the leader and of the follower use.
    stores: [Arc<Migratable>; 2],
    /// Migration progress of the follower.
    progress: Arc<MigrationProgress>,
}

impl MigrationFixture {
    fn with_external_keys() -> Self {
        Self::new(/* into_cluster */ true)
    }

    fn with_keys_in_cluster() -> Self {
        Self::new(/* into_cluster */ false)
    }

    /// Creates a cluster that is ready for a migration in the given direction.
    fn new(into_cluster: bool) -> Self {
        // A migration into the cluster starts with the keys in the external keystore.
        let keys_elsewhere = into_cluster;
        let random = Random::new(1);
        let seals = Arc::new(test_samples::record_sealer(&[1]));
        let bootstrap_op = seals.bootstrap_op(keys_elsewhere).expect("a proposal");
        let message_delay_max = Duration::ZERO;
        let cluster = Cluster::new(bootstrap_op, random.clone(), message_delay_max);
        let store = Store::new(SLOW_KEYSTORE, random);
        let nodes = [true, false].map(|is_leader| cluster.node(is_leader));
        let progress = Arc::default();
        let stores = [
            open_migratable(&nodes[0], &seals, &store),
            open_with_progress(&nodes[1], &seals, &store, &progress),
        ];
        Self {
            external: store,
            nodes,
            stores,
            progress,
        }
    }

    fn leader_node(&self) -> &Node {
        &self.nodes[0]
    }

    fn follower_node(&self) -> &Node {
        &self.nodes[1]
    }

    fn leader_store(&self) -> &Arc<Migratable> {
        &self.stores[0]
    }

    /// Cuts over after a comparison of all keys. Uses `force` only if keys leave a cluster that
    /// can't keep them. In that direction, `force` skips no comparison.
    async fn cut_over(&self) -> Result<(), CutOverError> {
        let do_keys_leave = matches!(
            key_location(self.follower_node()),
            KeyLocation::Migrating(migration) if !migration.into_cluster
        );
        let can_keep_keys = self
            .follower_node()
            .with_state(|state| state.can_keep_keys_after_migration());
        self.request_cut_over(do_keys_leave && !can_keep_keys).await
    }

    async fn force_cut_over(&self) -> Result<(), CutOverError> {
        self.request_cut_over(/* force */ true).await
    }

    /// Requests a cut-over on the follower, and waits until it completes or is rejected.
    async fn request_cut_over(&self, force: bool) -> Result<(), CutOverError> {
        let KeyLocation::Migrating(migration) = key_location(self.follower_node()) else {
            panic!("no migration");
        };
        self.progress.request_cut_over(migration.id, force);
        tokio::select! {
            reason = self.progress.cut_over.wait_for_rejection(migration.id) => Err(reason),
            () = until(|| step(self.follower_node()).is_none()) => Ok(()),
        }
    }

    async fn until_complete(&self) {
        until(|| step(self.leader_node()) == Some(MigrationStep::Complete)).await;
    }
}

/// An external keystore whose calls take a while, and whose `create` is not atomic.
const SLOW_KEYSTORE: StoreBehavior = StoreBehavior {
    is_atomic: false,
    delay: Duration::from_millis(300),
    fails_one_in: NEVER,
};

#[tokio::test(start_paused = true)]
async fn keeps_the_contract_in_every_key_location() {
    let values = contract::AcceptedValues {
        large: 4096,
        text_only: false,
    };
    for (into_cluster, is_complete) in [(true, false), (true, true), (false, false), (false, true)]
    {
        for migrates in [false, true] {
            let make = async || {
                let fixture = MigrationFixture::new(into_cluster);
                if migrates {
                    begin(fixture.leader_node(), into_cluster).await;
                }
                if migrates && is_complete {
                    fixture.until_complete().await;
                }
                let [_, follower] = fixture.stores;
                follower
            };
            contract::check_with(values, make).await;
        }
    }
}

/// During and after a migration out of the cluster, a deleted key can't be restored.
#[tokio::test(start_paused = true)]
async fn restorable_deletion_is_rejected_once_keys_migrate_out_of_the_cluster() {
    let fixture = MigrationFixture::with_keys_in_cluster();
    let (store, name) = (fixture.leader_store(), KeyName::parse("k").expect("a name"));
    store.create(name, value(b"value")).await.expect("created");

    begin_out_of_cluster(fixture.leader_node()).await;
    let refused = store
        .change(&KeyCommand::new(name, Change::DeleteRestorably))
        .await;
    assert!(
        matches!(&refused, Err(StoreError::Refused(reason)) if reason.contains("migrated")),
        "{refused:?}"
    );

    fixture.until_complete().await;
    end_with_cut_over(fixture.leader_node()).await;
    let refused = store
        .change(&KeyCommand::new(name, Change::DeleteRestorably))
        .await;
    assert!(
        matches!(refused, Err(StoreError::Unsupported { .. })),
        "{refused:?}"
    );
    store.get(name).await.expect("the key");
}

#[tokio::test(start_paused = true)]
async fn keys_that_the_cluster_had_can_be_restored_into_the_external_keystore() {
    let fixture = MigrationFixture::with_keys_in_cluster();
    let store = fixture.leader_store();
    let keys = ["before", "during", "lost", "rotated"];
    for key in keys {
        store
            .create(name(key), value(key.as_bytes()))
            .await
            .expect("created");
    }
    let rotate = KeyCommand::new(name("rotated"), Change::Rotate(value(b"2")));
    store.change(&rotate).await.expect("rotated");
    for key in ["before", "rotated"] {
        store.delete(name(key)).await.expect("removed");
    }
    begin_out_of_cluster(fixture.leader_node()).await;
    store.delete(name("during")).await.expect("removed");
    fixture.until_complete().await;
    fixture.cut_over().await.expect("cut over");
    fixture.external.delete(name("lost")).await.expect("lost");

    let (removed, _) = store
        .list_deleted("", None, 10)
        .await
        .expect("removed keys");
    let names: Vec<_> = removed.iter().map(|key| &*key.name).collect();
    assert_eq!(names, keys);

    let apply_to_removed = async |key: &str, make_change: fn(Deleted) -> Change| {
        let index = keys.iter().position(|known| *known == key).expect("a key");
        let change = make_change(Deleted::Key(removed[index].id));
        let command = KeyCommand::new(name(keys[index]), change);
        store.change(&command).await
    };
    let restore = |target| Change::Restore(target, RestoreMode::OriginalName);
    let purge = |target| Change::Purge(target, PurgePrecondition::Required);

    // Restoring a key again has no effect.
    for key in ["before", "during", "lost", "lost"] {
        apply_to_removed(key, restore).await.expect("restored");
        let stored = fixture.external.get(name(key)).await.expect("a key");
        assert!(stored == value(key.as_bytes()), "{key}");
    }
    // An external keystore can't hold a key with several versions.
    assert!(matches!(
        apply_to_removed("rotated", restore).await,
        Err(StoreError::Refused(_))
    ));

    store.delete(name("before")).await.expect("deleted");
    store
        .create(name("before"), value(b"other"))
        .await
        .expect("created");
    assert!(matches!(
        apply_to_removed("before", restore).await,
        Err(StoreError::Exists)
    ));
    apply_to_removed("before", purge).await.expect("purged");
    assert!(matches!(
        apply_to_removed("before", restore).await,
        Err(StoreError::NotFound)
    ));
}

#[tokio::test(start_paused = true)]
async fn keys_migrate_into_the_cluster_and_back() {
    let fixture = MigrationFixture::with_external_keys();
    let [leader, follower] = &fixture.stores;
    let names: Vec<String> = (0..600).map(|index| format!("k{index:03}")).collect();
    let mut creations = JoinSet::new();
    for key in names.clone() {
        let store = Arc::clone(follower);
        creations.spawn(async move { store.create(name(&key), value(key.as_bytes())).await });
    }
    creations.join_all().await;

    begin_into_cluster(fixture.follower_node()).await;
    fixture.until_complete().await;
    end_with_cut_over(fixture.follower_node()).await;
    until(|| key_location(fixture.leader_node()) == KeyLocation::InCluster).await;

    // The external keystore is no longer used.
    fixture.external.set_down(true);
    for store in [leader, follower] {
        let listed = store.list("", None, 1000).await.expect("names").names;
        assert_eq!(listed, names);
    }

    leader.delete(name("k000")).await.expect("deleted");
    follower
        .create(name("new"), value(b"new"))
        .await
        .expect("created");

    fixture.external.set_down(false);
    fixture.external.clear();
    begin_out_of_cluster(fixture.leader_node()).await;
    fixture.until_complete().await;
    end_with_cut_over(fixture.leader_node()).await;
    until(|| key_location(fixture.follower_node()) == KeyLocation::Elsewhere).await;

    assert_eq!(
        fixture
            .follower_node()
            .with_state(|state| state.counts().keys),
        0
    );
    let gone = follower.get(name("k000")).await;
    assert!(matches!(gone, Err(StoreError::NotFound)));
    for key in names.iter().skip(1).map(String::as_str).chain(["new"]) {
        let found = leader.get(name(key)).await.expect("a key");
        assert!(found == value(key.as_bytes()));
        let stored = fixture.external.get(name(key)).await.expect("a key");
        assert!(stored == value(key.as_bytes()));
    }
}

#[tokio::test(start_paused = true)]
async fn keys_created_during_a_migration_survive_a_rollback() {
    for into_cluster in [true, false] {
        let fixture = MigrationFixture::new(into_cluster);
        let [leader, follower] = &fixture.stores;
        leader
            .create(name("old"), value(b"old"))
            .await
            .expect("created");

        begin(fixture.leader_node(), into_cluster).await;
        fixture.until_complete().await;
        follower
            .create(name("new"), value(b"new"))
            .await
            .expect("created");
        leader.delete(name("old")).await.expect("deleted");

        end_with_roll_back(fixture.leader_node()).await;
        until(|| fixture.nodes.iter().all(|node| step(node).is_none())).await;
        for store in &fixture.stores {
            let found = store.get(name("new")).await.expect("a key");
            assert!(found == value(b"new"));
            let gone = store.get(name("old")).await;
            assert!(matches!(gone, Err(StoreError::NotFound)));
        }
        if into_cluster {
            assert_eq!(
                fixture
                    .leader_node()
                    .with_state(|state| state.counts().keys),
                0
            );
        }
    }
}

/// The external keystore may list a new key minutes late, and is no longer queried after the
/// cut-over.
#[tokio::test(start_paused = true)]
async fn a_key_that_is_listed_late_is_migrated() {
    let fixture = MigrationFixture::with_external_keys();
    let [leader, follower] = &fixture.stores;
    leader
        .create(name("fresh"), value(b"fresh"))
        .await
        .expect("created");
    fixture.external.list_late("fresh", Duration::from_secs(60));
    begin_into_cluster(fixture.leader_node()).await;
    fixture.until_complete().await;
    end_with_cut_over(fixture.leader_node()).await;
    until(|| key_location(fixture.follower_node()) == KeyLocation::InCluster).await;
    let found = follower.get(name("fresh")).await.expect("a key");
    assert!(found == value(b"fresh"));
}

/// GCP may list a key only hours after it was created.
#[tokio::test(start_paused = true)]
async fn an_unlisted_key_is_migrated_when_it_is_read() {
    let fixture = MigrationFixture::with_external_keys();
    let [leader, follower] = &fixture.stores;
    leader
        .create(name("hidden"), value(b"hidden"))
        .await
        .expect("created");
    // The keystore omits the key for 12 hours, but declares a listing lag of only one minute. The
    // migration waits only for the declared lag, so it never sees the key in a listing.
    fixture
        .external
        .list_late("hidden", Duration::from_secs(12 * 3600));
    fixture.external.set_lag(Duration::from_secs(60));
    begin_into_cluster(fixture.leader_node()).await;
    until(|| step(fixture.follower_node()) == Some(MigrationStep::Copying)).await;
    follower.get(name("hidden")).await.expect("a key");
    fixture.until_complete().await;
    end_with_cut_over(fixture.leader_node()).await;
    until(|| key_location(fixture.leader_node()) == KeyLocation::InCluster).await;
    let found = leader.get(name("hidden")).await.expect("a key");
    assert!(found == value(b"hidden"));
}

/// The cluster is case-sensitive, and clients keep using their own spelling of a name.
#[tokio::test(start_paused = true)]
async fn every_used_spelling_is_migrated_and_a_deletion_removes_all_spellings() {
    let fixture = MigrationFixture::with_external_keys();
    fixture.external.ignore_case();
    let [leader, follower] = &fixture.stores;
    for key in ["kept", "gone"] {
        leader
            .create(name(key), value(key.as_bytes()))
            .await
            .expect("created");
    }

    begin_into_cluster(fixture.leader_node()).await;
    until(|| step(fixture.follower_node()) == Some(MigrationStep::Copying)).await;
    for key in ["KEPT", "GONE"] {
        follower.get(name(key)).await.expect("a key");
    }
    leader.delete(name("Gone")).await.expect("deleted");

    fixture.until_complete().await;
    end_with_cut_over(fixture.leader_node()).await;
    until(|| key_location(fixture.leader_node()) == KeyLocation::InCluster).await;

    for key in ["kept", "KEPT"] {
        let found = leader.get(name(key)).await.expect("a key");
        assert!(found == value(b"kept"));
    }
    for key in ["gone", "GONE", "Gone"] {
        let found = leader.get(name(key)).await;
        assert!(matches!(found, Err(StoreError::NotFound)), "{key}");
    }
}

/// A conflicting key in the target is neither served nor replaced, and keeps the migration from
/// completing.
#[tokio::test(start_paused = true)]
async fn a_conflicting_key_in_the_target_is_not_replaced() {
    let fixture = MigrationFixture::with_keys_in_cluster();
    let [leader, follower] = &fixture.stores;
    leader
        .create(name("k"), value(b"right"))
        .await
        .expect("created");
    fixture
        .external
        .create(name("k"), value(b"wrong"))
        .await
        .expect("created");
    fixture
        .external
        .create(name("only"), value(b"wrong"))
        .await
        .expect("created");

    begin_out_of_cluster(fixture.leader_node()).await;
    let deadline = Instant::now() + Duration::from_secs(300);
    while Instant::now() < deadline {
        let found = follower.get(name("k")).await.expect("a key");
        assert!(found == value(b"right"));
        let only = follower.get(name("only")).await;
        assert!(matches!(only, Err(StoreError::NotFound)));
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(step(fixture.leader_node()), Some(MigrationStep::Copying));

    let refused = follower.create(name("only"), value(b"other")).await;
    assert!(refused.is_err());
    assert!(follower.get(name("only")).await.is_err(), "nothing is left");

    for key in ["k", "only"] {
        let stored = fixture.external.get(name(key)).await.expect("a key");
        assert!(stored == value(b"wrong"));
        // An operator removes the conflicting key from the external keystore.
        fixture.external.delete(name(key)).await.expect("deleted");
    }

    fixture.until_complete().await;
    let stored = fixture.external.get(name("k")).await.expect("a key");
    assert!(stored == value(b"right"));
}

/// After the last key was copied, the keystore is restored from an older backup or changed by an
/// operator.
#[tokio::test(start_paused = true)]
async fn all_keys_are_compared_before_a_cut_over() {
    for into_cluster in [true, false] {
        let fixture = MigrationFixture::new(into_cluster);
        let [leader, follower] = &fixture.stores;
        for key in ["kept", "lost", "replaced"] {
            leader
                .create(name(key), value(key.as_bytes()))
                .await
                .expect("created");
        }

        begin(fixture.leader_node(), into_cluster).await;
        fixture.until_complete().await;
        until(|| step(fixture.follower_node()) == Some(MigrationStep::Complete)).await;

        fixture.external.allow_recreated_values();
        let replaced = name("replaced");
        fixture.external.delete(replaced).await.expect("deleted");
        fixture
            .external
            .create(replaced, value(b"other"))
            .await
            .expect("created");

        let refused = fixture.cut_over().await.expect_err("refused");
        assert!(
            matches!(&refused, CutOverError::Differs(names) if *names == ["replaced"]),
            "{refused}"
        );
        assert_eq!(step(fixture.leader_node()), Some(MigrationStep::Complete));
        let status = fixture.progress.copying.get().expect("a report");
        assert!(status.problem.contains("replaced"), "{status:?}");

        fixture.external.delete(replaced).await.expect("deleted");
        fixture
            .external
            .create(replaced, value(b"replaced"))
            .await
            .expect("created");
        // A key that only the source keystore has is copied to the target before the cut-over.
        if into_cluster {
            fixture
                .external
                .create(name("added"), value(b"added"))
                .await
                .expect("created");
        } else {
            fixture
                .external
                .delete(name("lost"))
                .await
                .expect("deleted");
        }

        fixture.cut_over().await.expect("cut over");
        let added = into_cluster.then_some("added");
        for key in ["kept", "lost", "replaced"].into_iter().chain(added) {
            for store in [leader, follower] {
                let found = store.get(name(key)).await.expect("a key");
                assert!(found == value(key.as_bytes()));
            }
        }
    }
}

/// The keys of an unreachable keystore are safe in the cluster, but can't be compared with their
/// source keystore.
#[tokio::test(start_paused = true)]
async fn a_cut_over_from_an_unreachable_keystore_requires_force() {
    let fixture = MigrationFixture::with_external_keys();
    let [leader, follower] = &fixture.stores;
    let k = name("k");
    leader.create(k, value(b"v")).await.expect("created");
    begin_into_cluster(fixture.leader_node()).await;
    fixture.until_complete().await;
    until(|| step(fixture.follower_node()) == Some(MigrationStep::Complete)).await;
    fixture.external.set_down(true);
    let refused = fixture.cut_over().await.expect_err("refused");
    assert!(refused.to_string().contains("--force"), "{refused}");
    fixture.force_cut_over().await.expect("cut over");
    assert!(follower.get(k).await.expect("a key") == value(b"v"));
}

/// A node may be killed between the deletions from the two keystores. That must not leave a
/// conflicting key behind.
#[tokio::test(start_paused = true)]
async fn an_interrupted_deletion_leaves_both_keystores_consistent() {
    for into_cluster in [true, false] {
        let fixture = MigrationFixture::new(into_cluster);
        let [leader, follower] = &fixture.stores;
        let names: Vec<String> = (0..60).map(|index| format!("k{index:02}")).collect();
        for key in &names {
            leader
                .create(name(key), value(b"v"))
                .await
                .expect("created");
        }

        // Keep a migration out of the cluster in the step `Copying` with a conflicting key. In that
        // step, a key that only the external target has is not known to be a copy, and can't be
        // cleaned up. The cluster as a target holds only copies in every step.
        let obstacle = name("z");
        if !into_cluster {
            fixture
                .external
                .create(obstacle, value(b"wrong"))
                .await
                .expect("created");
        }

        begin(fixture.leader_node(), into_cluster).await;
        until(|| step(fixture.leader_node()) == Some(MigrationStep::Copying)).await;
        // Cancel each deletion 4 ms later than the one before, to interrupt them at every step.
        for (index, key) in (1..).zip(&names) {
            let deleted = follower.delete(name(key));
            let _ = timeout(index * Duration::from_millis(4), deleted).await;
        }
        until(|| {
            fixture
                .leader_node()
                .with_state(|state| state.counts().claims == 0)
        })
        .await;

        if !into_cluster {
            fixture.external.delete(obstacle).await.expect("deleted");
        }
        // This is the check for consistency: a migration completes only if both keystores agree.
        fixture.until_complete().await;

        // Check that some deletions were cancelled before they took effect, and some after.
        let [mut kept, mut gone] = [0, 0];
        for key in &names {
            match leader.get(name(key)).await {
                Ok(_) => kept += 1,
                Err(StoreError::NotFound) => gone += 1,
                Err(error) => panic!("{key}: {error}"),
            }
        }
        assert!(kept > 0 && gone > 0, "{kept} kept, {gone} gone");
    }
}

/// While the source keystore is down, keys that were copied are served from the target.
#[tokio::test(start_paused = true)]
async fn copied_keys_are_served_while_the_source_keystore_is_down() {
    let fixture = MigrationFixture::with_external_keys();
    let [leader, follower] = &fixture.stores;
    leader
        .create(name("k"), value(b"v"))
        .await
        .expect("created");
    begin_into_cluster(fixture.leader_node()).await;
    fixture.until_complete().await;
    fixture.external.set_down(true);
    let found = follower.get(name("k")).await.expect("a key");
    assert!(found == value(b"v"));
    // Without the source keystore, the node can't be sure that a key doesn't exist.
    let absent = follower.get(name("absent")).await;
    assert!(matches!(absent, Err(StoreError::Unreachable { .. })));
}

/// The former keystore still has version 1 of the key, and a lagging node finds that version first.
#[tokio::test(start_paused = true)]
async fn a_missing_version_is_read_from_the_current_key_location() {
    let fixture = MigrationFixture::with_external_keys();
    let [leader, follower] = &fixture.stores;
    leader
        .create(name("k"), value(b"1"))
        .await
        .expect("created");

    begin_into_cluster(fixture.leader_node()).await;
    fixture.until_complete().await;
    until(|| step(fixture.follower_node()) == Some(MigrationStep::Complete)).await;

    // The follower stops applying the log, and so misses the cut-over and the rotation.
    fixture.follower_node().set_lag(true);
    end_with_cut_over(fixture.leader_node()).await;
    until(|| key_location(fixture.leader_node()) == KeyLocation::InCluster).await;
    let rotated = leader.rotate(name("k"), value(b"2")).await;
    assert_eq!(rotated.expect("rotated"), 2);

    let lagging = fixture.follower_node().clone();
    let catch_up = task::spawn(async move {
        tokio::time::sleep(Duration::from_secs(1)).await;
        lagging.set_lag(false);
    });
    let found = follower.get_all(name("k"), 2).await.expect("a key");
    assert!(found.has_version(2));
    catch_up.await.expect("no panic");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases()))]

    /// The responses to clients stay linearizable while migrations in both directions start,
    /// complete or are rolled back.
    #[test]
    fn every_order_of_calls_crashes_and_migrations_is_consistent(
        seed: u64,
        is_atomic: bool,
        keys_elsewhere: bool,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime");
        let scenario = Scenario::with_key_location(seed, is_atomic, keys_elsewhere);
        let history = runtime.block_on(run_migrating(scenario));
        if let Err(problem) = history {
            return Err(TestCaseError::fail(problem));
        }
    }
}

/// Performs an operator's next step: starts, completes or rolls back a migration.
async fn operate(scenario: &Scenario, node: &Node) {
    let random = &scenario.random;
    // Clear the keys that an earlier migration left behind.
    if scenario.cluster.state().key_location() == KeyLocation::InCluster {
        scenario.store.clear();
    }
    let op = match key_location(node) {
        KeyLocation::InCluster => Op::BeginMigration {
            into_cluster: false,
        },
        KeyLocation::Elsewhere => Op::BeginMigration { into_cluster: true },
        KeyLocation::Migrating(migration) => Op::EndMigration {
            id: migration.id,
            cut_over: migration.step == MigrationStep::Complete && !random.one_in(3),
        },
    };
    // Skip most roll-backs, so that migrations have time to complete.
    let skips_roll_back = matches!(
        op,
        Op::EndMigration {
            cut_over: false,
            ..
        }
    ) && !random.one_in(4);
    if !skips_roll_back {
        // Ignore the error: the proposal may be outdated, or its response may be lost.
        let _ = propose(node, op).await;
    }
}

/// Runs random client calls, crashes and steps of an operator, and then checks the history of the
/// calls.
async fn run_migrating(scenario: Scenario) -> Result<(), String> {
    // Disable the keystore's check for resurrected keys. The responses to clients reveal those.
    scenario.store.allow_recreated_values();
    let nodes = [true, false, false].map(|is_leader| scenario.cluster.node(is_leader));
    let open = |node: &Node| -> Arc<dyn KeyStore> {
        open_migratable(node, &scenario.seals, &scenario.store)
    };
    let mut stores = nodes.each_ref().map(open);
    let mut clients: Vec<Vec<JoinHandle<()>>> = vec![Vec::new(), Vec::new(), Vec::new()];
    for number in 0..40 {
        scenario.random.pause(EVENT_PAUSE_MAX).await;
        let index = usize::try_from(scenario.random.below(3)).expect("small");
        match scenario.random.below(10) {
            // Crash and restart the node.
            0 => {
                clients[index].drain(..).for_each(|client| client.abort());
                stores[index] = open(&nodes[index]);
            }
            1 | 2 => operate(&scenario, &nodes[index]).await,
            _ => clients[index].push(scenario.client(&stores[index], number)),
        }
    }
    for client in clients.into_iter().flatten() {
        let _ = client.await;
    }
    // Wait for a quiet period, because earlier proposals may still be committed.
    let (mut quiet_rounds, deadline) = (0, Instant::now() + Duration::from_secs(3600));
    while quiet_rounds < 6 {
        let is_settled = |node: &Node| {
            step(node).is_none() && node.with_state(|state| state.counts().claims == 0)
        };
        quiet_rounds = if nodes.iter().all(is_settled) {
            quiet_rounds + 1
        } else {
            0
        };
        if step(&nodes[0]).is_some() {
            operate(&scenario, &nodes[0]).await;
        }
        if Instant::now() > deadline {
            let claims = nodes[0].with_state(|state| state.counts().claims);
            return Err(format!(
                "no end: {:?}, {claims} claims",
                key_location(&nodes[0])
            ));
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    for store in &stores {
        // Read each key several times, because some reads fail at random.
        for name in NAMES.repeat(3) {
            scenario.call(store, name, Action::Get).await;
        }
    }
    scenario.check_history()
}
