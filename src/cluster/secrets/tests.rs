//! Tests of secrets on a replica without Raft, for states and races that real nodes reach rarely.
//!
//! Most tests use the secret `a` in the mount `m`, whose path is `m/a`.

use std::sync::{Arc, Mutex};

use keswick_base::clock::Timestamp;
use keswick_base::secret_path::SecretPath;
use keswick_keystore::command::Deleted;
use keswick_state_machine::{Command, KeyKind, Op, Outcome, Proposal, RequestId, image};
use keswick_wire::kv::ListingKind;
use keswick_wire::transit::kv::SecretWrite;

use super::*;
use crate::root_key::seals::RecordSealer;
use crate::snapshot::coverage::{BackupCoverage, SavedKeys};
use crate::snapshot::restore::merge_plan::plan;
use crate::test_samples;

#[derive(Default)]
struct TestReplica {
    state: Mutex<State>,
    /// If not empty, the next proposal is applied before and after these operations, as if its
    /// first response were lost.
    between_attempts: Mutex<Vec<Op>>,
    has_duplicate: bool,
}

impl TestReplica {
    fn apply(&self, request_id: RequestId, op: Op) -> Outcome {
        let proposals = vec![Proposal { request_id, op }];
        let mut state = self.state.lock().unwrap();
        state.apply(&Command { proposals }).0.remove(0)
    }
}

impl Replica for TestReplica {
    async fn propose(&self, id: RequestId, op: Op) -> Result<Outcome, ProposeError> {
        for other in self.between_attempts.lock().unwrap().drain(..) {
            self.apply(id, op.clone());
            self.apply(keswick_raft::request_id()?, other);
        }

        match self.apply(id, op) {
            Outcome::Rejected(rejection) => Err(ProposeError::Rejected(rejection)),
            outcome => Ok(outcome),
        }
    }

    fn with_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state.lock().unwrap())
    }

    fn duplicate_cluster_error(&self) -> Option<ClusterError> {
        self.has_duplicate
            .then(|| ClusterError::Duplicated("node9".into()))
    }

    fn applied_index(&self) -> u64 {
        0
    }

    async fn wait_for_applied(&self, _index: u64) -> bool {
        false
    }

    fn is_leader(&self) -> bool {
        true
    }

    async fn read_barrier(&self) -> Result<(), ClusterError> {
        Ok(())
    }

    fn is_stale(&self) -> bool {
        false
    }

    fn check_leader(&self) -> Result<(), ClusterError> {
        Ok(())
    }

    fn node_name(&self) -> String {
        String::new()
    }
}

type Store = SecretStore<TestReplica>;

/// Name under which the state stores the secret `m/a`.
const NAME: &str = "/m/a";

/// Version number with which a read gets the highest version.
const HIGHEST: u32 = 0;

fn path(text: &str) -> SecretPath {
    SecretPath::parse(text).unwrap()
}

/// Returns a sealer with the sample root key 1.
fn seals() -> RecordSealer {
    test_samples::record_sealer(&[1])
}

impl Store {
    /// Returns a store with the key `key-0`.
    fn new() -> Self {
        let (key_count, key_bytes) = (1, 8);
        let mut state = test_samples::cluster(&seals(), key_count, key_bytes);
        let level = keswick_state_machine::level::supported();
        test_samples::apply(&mut state, RequestId::MAX, Op::RaiseLevel { level });
        Self::with(state)
    }

    fn with(state: State) -> Self {
        let replica = TestReplica {
            state: state.into(),
            ..TestReplica::default()
        };
        Self(RaftKeyStore::new(replica, Arc::new(seals())))
    }

    fn state(&self) -> State {
        self.0.raft.with_state(State::clone)
    }

    fn apply(&self, op: Op) -> Outcome {
        self.0.raft.apply(keswick_raft::request_id().unwrap(), op)
    }

    async fn put(&self, secret_path: &str, json: &str) -> Result<u32, SecretError> {
        let write = SecretWrite { json, cas: None };
        Ok(self.write(&path(secret_path), &write).await?.number)
    }

    /// Reads a version of `m/a`. Returns its number, or `None` if the version is deleted or
    /// destroyed.
    async fn get(&self, number: u32) -> Result<Option<u32>, SecretError> {
        let (version, value) = self.read(&path("m/a"), number).await?;
        Ok(value.map(|_| version.number))
    }

    async fn delete_highest(&self) -> Result<Vec<u32>, SecretError> {
        self.change_versions(&path("m/a"), None, SecretVersionChange::Delete)
            .await
    }
}

fn is_unavailable<T>(result: &Result<T, SecretError>) -> bool {
    matches!(
        result,
        Err(SecretError::Store(StoreError::Unavailable { .. }))
    )
}

fn removal(name: &str) -> Op {
    Op::RemoveKey {
        name: name.to_owned(),
        deleted_at: Timestamp::ZERO,
        hours: 1,
    }
}

#[tokio::test]
async fn a_repeated_write_does_not_bring_back_a_removed_or_purged_secret() {
    for is_purged in [false, true] {
        let store = Store::new();
        store.put("m/a", "{}").await.unwrap();

        let key = store.state().key(NAME).unwrap().request_id;
        let purge = is_purged.then(|| Op::PurgeKey {
            name: NAME.to_owned(),
            key,
            wipes: true,
        });
        let others = [removal(NAME)].into_iter().chain(purge);
        store.0.raft.between_attempts.lock().unwrap().extend(others);

        // The write succeeds as version 2, and is repeated after the removal. After a purge, the
        // store can no longer tell that it has succeeded.
        let result = store.put("m/a", "{}").await;
        assert_eq!(is_unavailable(&result), is_purged);
        assert_eq!(result.ok(), (!is_purged).then_some(2));
        assert!(matches!(store.get(HIGHEST).await, Err(SecretError::Absent)));
    }
}

/// A second cluster with the same ID may have other changes. While it exists, nothing is reported
/// as absent or deleted, and all changes fail.
#[tokio::test]
async fn nothing_is_absent_or_changes_beside_a_duplicate_cluster() {
    let mut store = Store::new();
    for _ in 0..2 {
        store.put("m/a", "{}").await.unwrap();
    }
    store.delete_highest().await.unwrap();
    store.0.raft.has_duplicate = true;

    // Version 1 is readable, version 2 is deleted, and version 3 doesn't exist.
    assert_eq!(store.get(1).await.unwrap(), Some(1));
    assert!(is_unavailable(&store.get(2).await) && is_unavailable(&store.get(3).await));
    assert!(is_unavailable(&store.versions(&path("m/b")).await));
    assert!(is_unavailable(&store.folder("other").await));
    assert!(is_unavailable(&store.put("m/a", "{}").await));
    assert!(is_unavailable(&store.delete_highest().await));
    assert!(is_unavailable(&store.remove(&path("m/b")).await));
}

/// A merge copies the versions that the cluster lacks from a snapshot, one step at a time.
#[tokio::test]
async fn an_interrupted_merge_shows_neither_an_older_version_nor_absence() {
    let source = Store::new();
    let empty = source.state();
    source.put("m/a", "{}").await.unwrap();
    let outdated = source.state();
    for _ in 2..=4 {
        source.put("m/a", "{}").await.unwrap();
    }
    source.delete_highest().await.unwrap();

    for store in [empty, outdated].map(Store::with) {
        // Apply only the first step. It brings the deleted version 4, but not versions 2 and 3.
        let mut merge_plan = plan(&source.state(), &store.state(), &store.0.seals, NAME).unwrap();
        assert_eq!(store.apply(merge_plan.steps.remove(0).op), Outcome::Done);

        // The highest version is reported as deleted, and the missing version 2 as unavailable.
        assert_eq!(store.get(HIGHEST).await.unwrap(), None);
        assert!(is_unavailable(&store.get(2).await));
        assert_eq!(store.put("m/a", "{}").await.unwrap(), 5);
    }
}

#[tokio::test]
async fn uses_are_recorded_for_keys_but_not_for_secrets() {
    let store = Store::new();
    store.put("m/a", "{}").await.unwrap();
    let state = store.state();
    assert!(!state.needs_recording_start(NAME) && state.needs_recording_start("key-0"));
}

#[tokio::test]
async fn the_state_machine_keeps_keys_and_secrets_apart() {
    let store = Store::new();
    store.put("m/a", "{}").await.unwrap();
    let state = store.state();
    assert!(state.key(NAME).unwrap().kind == KeyKind::Secret);
    assert!(state.key("key-0").unwrap().kind != KeyKind::Secret);
    let invalid_name = Outcome::Rejected(Rejection::InvalidName);

    // Try to give a key the name of a secret, and a secret the name of a key.
    for (old_name, new_name) in [("key-0", "/m/b"), (NAME, "other")] {
        let record = state.key(old_name).unwrap().clone();
        assert_eq!(store.apply(removal(old_name)), Outcome::Deleted);

        let key_id = record.request_id;
        let sealed = record.versions.clone();
        for op in [
            Op::RestoreKeyGroupAs {
                name: old_name.into(),
                key: key_id,
                to: new_name.into(),
                sealed: vec![(key_id, sealed.clone())],
            },
            Op::RestoreKeyAs {
                name: old_name.into(),
                key: key_id,
                to: new_name.into(),
                sealed,
            },
            Op::CreateKey {
                name: new_name.into(),
                record,
            },
        ] {
            assert_eq!(store.apply(op), invalid_name);
        }

        // Only keys can be combined, so the name of a secret is rejected whatever the IDs are.
        let combine = Op::AddRemovedKey {
            name: NAME.into(),
            key: key_id,
            to: key_id,
            gives_hmac: false,
        };
        assert_eq!(store.apply(combine), invalid_name);
    }
}

#[tokio::test]
async fn version_5001_is_refused_after_a_warning() {
    let store = Store::new();
    for number in 1..=5000 {
        assert_eq!(store.put("m/a", "{}").await.unwrap(), number);
        assert_eq!(
            secret_limit_warning(&store.state()).is_some(),
            number >= 4000
        );
    }

    assert!(matches!(
        store.put("m/a", "{}").await,
        Err(SecretError::Limit(_))
    ));
    assert_eq!(store.get(1).await.unwrap(), Some(1));

    assert!(
        secret_limit_warning(&store.state())
            .unwrap()
            .contains("'m/a' has 5000 of")
    );

    assert_survives_image(&store.state());

    // Removing the secret ends the warning.
    store.remove(&path("m/a")).await.unwrap();
    assert!(secret_limit_warning(&store.state()).is_none());
    assert_survives_image(&store.state());

    // Removing it again is no error.
    store.remove(&path("m/a")).await.unwrap();
}

/// Checks that `state` is unchanged after it was serialized to an image and read back.
fn assert_survives_image(state: &State) {
    let mut bytes = Vec::new();
    image::write(state, &mut bytes).unwrap();
    // The format version follows the 8 magic bytes.
    let format_version = bytes[8];
    assert_eq!(format_version, 7, "older releases must reject the image");
    assert_eq!(image::read(&mut &bytes[..]).unwrap(), *state);
}

#[tokio::test]
async fn removed_secrets_take_space_until_they_are_purged() {
    let store = Store::new();
    let value = "x".repeat(SECRET_VALUE_BYTES_MAX);
    store.put("m/a", &value).await.unwrap();

    // Fill the limit of 256 MiB with secrets of about 15 KiB each. The messages round the usage
    // down to 255 MiB. Copy the record, which is faster than encrypting as much.
    let record = store.state().key(NAME).unwrap().clone();
    let count = CLUSTER_SECRET_BYTES_MAX / store.state().secret_usage().bytes;
    for number in 1..count {
        let create = Op::CreateKey {
            name: format!("/m/{number}"),
            record: record.clone(),
        };
        assert_eq!(store.apply(create), Outcome::Created);
    }
    assert!(
        secret_limit_warning(&store.state())
            .unwrap()
            .contains("255 of at most 256")
    );

    // The diagnosis names the mount `m` even if it is not among the configured ones.
    let configured_mounts = ["other".to_owned()];
    let diagnosis = secret_limit_diagnosis(&store.state(), &configured_mounts).unwrap();
    assert!(
        diagnosis.ends_with("the largest mount, 'm', has 255 MiB"),
        "{diagnosis}"
    );

    store.remove(&path("m/a")).await.unwrap();
    for to in ["m/a", "m/1"] {
        assert!(matches!(
            store.put(to, &value).await,
            Err(SecretError::Limit(_))
        ));
    }
    let is_dry_run = false;
    let imported = store
        .import(&path("m/a"), &[(Timestamp::ZERO, Some(&value))], is_dry_run)
        .await;
    assert!(matches!(imported, Err(SecretError::Limit(_))));

    store
        .purge(&path("m/a"), Deleted::Key(record.request_id))
        .await
        .unwrap();
    assert_eq!(store.put("m/1", &value).await.unwrap(), 2);
}

#[tokio::test]
async fn the_pages_of_a_listing_have_each_secret_once() {
    let store = Store::new();
    for number in 0..1001 {
        let text = format!("m/{number}");
        store.put(&text, "{}").await.unwrap();
        store.remove(&path(&text)).await.unwrap();
        store.put(&text, "{}").await.unwrap();
        store
            .change_versions(&path(&text), None, SecretVersionChange::Destroy)
            .await
            .unwrap();
    }

    for kind in [
        ListingKind::Current,
        ListingKind::Removed,
        ListingKind::Destroyed,
    ] {
        let first = store.list(kind, "", "").await.unwrap();
        let last = store.list(kind, "", &first.continue_at).await.unwrap();
        assert_eq!((first.secrets.len(), last.secrets.len()), (1000, 1));
        assert!(last.continue_at.is_empty() && !first.secrets.contains(&last.secrets[0]));

        // The prefix matches `m/99`, and `m/990` to `m/999`.
        assert_eq!(
            store.list(kind, "m/99", "").await.unwrap().secrets.len(),
            11
        );
    }
}

#[tokio::test]
async fn each_write_calls_for_an_early_snapshot() {
    let store = Store::new();
    let coverage = BackupCoverage::default();
    for _ in 0..2 {
        coverage.set_scheduled(SavedKeys::of(&store.state()));
        assert!(!coverage.has_unsaved_keys(&store.state()).await);

        store.put("m/a", "{}").await.unwrap();
        assert!(coverage.has_unsaved_keys(&store.state()).await);
    }
}
