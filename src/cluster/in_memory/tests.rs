//! Tests of the in-memory keystore. They also cover all key operations of a cluster, without
//! network or disk.
//!
//! Many tests run a list of [`Step`]s through [`ModelHarness`], which performs each step on the
//! keystore and on a reference model, and compares the two. Several keys can have had the same
//! name, so the model identifies each key by a unique number, its `uid`.

mod attributes;
mod dotted_names;
mod members;
#[expect(dead_code, reason = "the tests in `cluster-tests` use more of it")]
mod model;
mod model_changes;
mod schedules;

use std::collections::BTreeMap;

use futures_util::FutureExt as _;
use keswick_base::clock::Timestamp;
use keswick_crypto::cipher::Cipher;
use keswick_crypto::key_version::KeyVersion;
use keswick_crypto::random;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_crypto::versioned_key::VersionedKey;
use keswick_keystore::StoreError;
use keswick_keystore::command::{Change, Deleted, KeyOrigin, PurgePrecondition, RestoreMode};
use keswick_keystore::testing::contract;
use keswick_keystore::testing::memory::Rotate as _;
use keswick_keystore::versions::VersionState;
use keswick_state_machine::image;
use proptest::prelude::*;

use self::model::{Model, Origin, Step, StepResult, VersionChange};
use self::model_changes::change_of;
use super::*;
use crate::root_key::rotation;
use crate::snapshot::open::OpenedSnapshot;
use crate::snapshot::restore::merge_plan;
use crate::test_samples::{self, backup};

/// Number of hours for which removed keys are kept.
const RETENTION_HOURS: u32 = 3;

const RULES: KeyLifecycleSettings = KeyLifecycleSettings {
    deleted_for: RETENTION_HOURS,
    rotate_every: 0,
};

fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a name")
}

/// Returns the replica of a new, empty cluster.
fn founded_replica(seals: &RecordSealer) -> SingleReplica {
    let replica = SingleReplica::default();
    let bootstrap_op = seals.bootstrap_op(/* keys_elsewhere */ false);
    let level = supported();
    for (id, op) in [
        (1, bootstrap_op.expect("random bytes")),
        (2, Op::RaiseLevel { level }),
    ] {
        replica.apply(id, op).expect("founded");
    }
    replica
}

fn value() -> SecretBytes {
    KeyVersion::generate(Cipher::Aes256, Timestamp::ZERO, "amy")
        .expect("random bytes")
        .encode()
        .expect("a value")
}

/// Returns the output of a future that must be ready immediately.
fn expect_ready<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("done at once")
}

fn change(
    store: &dyn KeyStore,
    key_name: &str,
    change: Change,
) -> Result<ChangeOutcome, StoreError> {
    expect_ready(store.change(&KeyCommand::new(name(key_name), change)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn keeps_the_contract() {
    let store = || InMemoryKeyStore::new(KeyLifecycleSettings::default()).expect("random bytes");
    let value_bytes_max = 8 << 10;
    contract::check(value_bytes_max, || Arc::new(store())).await;
}

#[test]
fn each_deleted_key_is_listed_once() {
    let store = InMemoryKeyStore::new(RULES).expect("random bytes");
    for key_name in ["a", "a-1", "a-2"] {
        expect_ready(store.create(name(key_name), value())).expect("created");
        expect_ready(store.delete(name(key_name))).expect("deleted");
    }
    let (mut found, mut start) = (Vec::new(), None::<String>);
    for _ in 0..3 {
        let (page, next) =
            expect_ready(store.list_deleted("a", start.as_deref(), 1)).expect("listed");
        found.extend(page.into_iter().map(|deleted| deleted.name));
        start = next;
    }
    assert_eq!(found, ["a", "a-1", "a-2"]);
    assert_eq!(start, None);
}

#[test]
fn an_absent_key_is_not_found() {
    let store = InMemoryKeyStore::new(RULES).expect("random bytes");
    let deleted = expect_ready(store.delete(name("absent")));
    assert!(matches!(deleted, Err(StoreError::NotFound)));
    assert_eq!(store.describe().to_string(), "In Memory");
}

#[test]
fn a_key_that_could_not_be_restored_is_not_deleted() {
    // `expected` has the hours for which the deleted key is kept, or a part of the refusal.
    for (deleted_for, expected) in [
        (0, Err("cluster.keep_deleted")),
        (RETENTION_HOURS, Ok(RETENTION_HOURS)),
    ] {
        let seals = test_samples::record_sealer(&[1]);
        let replica = founded_replica(&seals);
        let rules = KeyLifecycleSettings {
            deleted_for,
            ..RULES
        };
        let store = RaftKeyStore::new(replica, Arc::new(seals)).with_rules(rules);

        let absent = change(&store, "a", Change::DeleteRestorably);
        assert!(matches!(absent, Err(StoreError::NotFound)), "{absent:?}");

        expect_ready(store.create(name("a"), value())).expect("created");
        let deleted = change(&store, "a", Change::DeleteRestorably);
        let still_exists = expect_ready(store.get(name("a"))).is_ok();

        match (deleted, expected) {
            (Ok(changed), Ok(expected)) => {
                assert_eq!((changed.kept_hours, still_exists), (expected, false));
            }
            (Err(StoreError::Refused(reason)), Err(expected)) => {
                assert!(still_exists && reason.contains(expected), "{reason}");
            }
            (deleted, expected) => panic!("{deleted:?}, expected {expected:?}"),
        }
    }
}

/// A new version must not reuse a version number of a removed key that was added to this key. A
/// node that lacks the new version would use the added one, and reject the ciphertext as not
/// authentic.
#[test]
fn a_new_version_does_not_reuse_a_version_number_of_an_added_key() {
    let store = InMemoryKeyStore::new(RULES).expect("random bytes");
    expect_ready(store.create(name("a"), value())).expect("created");
    expect_ready(store.rotate(name("a"), value())).expect("rotated");
    expect_ready(store.delete(name("a"))).expect("deleted");
    expect_ready(store.create(name("a"), value())).expect("created");
    let (deleted, _) = expect_ready(store.list_deleted("", None, /* limit */ 9)).expect("listed");
    let add = RestoreMode::AddToKey { gives_hmac: false };
    change(
        &store,
        "a",
        Change::Restore(Deleted::Key(deleted[0].id), add),
    )
    .expect("added");
    let number = expect_ready(store.rotate(name("a"), value()));
    assert_eq!(number.expect("rotated"), 3);
}

/// A keystore under test, and the model that predicts its behavior.
struct ModelHarness {
    store: RaftKeyStore<SingleReplica>,
    model: Model,
    /// Names of the keys that are compared with the model.
    names: &'static [&'static str],
    /// Seed of the latest root key.
    root: u8,
    /// HMAC of a fixed text, by the `uid` of the key that computed it.
    hmacs: BTreeMap<usize, [u8; 32]>,
    /// The result of each `Step::Encrypt`, with the key version that has encrypted it.
    ciphertexts: Vec<(Origin, Vec<u8>)>,
    /// Content of the snapshot file that `Step::Save` has saved.
    saved: Option<State>,
}

impl ModelHarness {
    fn new() -> Self {
        let seals = test_samples::record_sealer(&[1]);
        let replica = founded_replica(&seals);
        Self {
            store: RaftKeyStore::new(replica, Arc::new(seals)).with_rules(RULES),
            model: Model::default(),
            names: &model::NAMES,
            root: 1,
            hmacs: BTreeMap::new(),
            ciphertexts: Vec::new(),
            saved: None,
        }
    }

    fn propose(&self, op: Op) -> Result<Outcome, ProposeError> {
        self.store.raft.apply(request_id()?, op)
    }

    fn key(&self, key_name: &str) -> Option<VersionedKey> {
        match expect_ready(self.store.get_all(name(key_name), FIRST_VERSION)) {
            Ok(stored) => Some(stored.decode().expect("a key")),
            Err(StoreError::NotFound) => None,
            Err(error) => panic!("{error}"),
        }
    }

    /// Performs `step` on the model and on the keystore, and checks that they agree.
    fn run(&mut self, step: &Step) {
        // Look up the ID before the model drops the removed key.
        let id = match step {
            Step::Restore(key_name, index, _) | Step::Purge(key_name, index) => {
                self.id_of(key_name, self.model.deleted_uid(key_name, *index))
            }
            Step::AddAgain(key_name, index) => {
                self.id_of(key_name, self.model.added_uid(key_name, *index))
            }
            _ => None,
        };
        let expected = self.model.expect(step, RETENTION_HOURS);
        let actual = self.perform(step, id);
        assert_eq!(actual, expected, "{step:?}");
        self.check();
    }

    /// Performs `step` on the keystore. `id` identifies the removed key that the step refers to, if
    /// there is one.
    fn perform(&mut self, step: &Step, id: Option<u128>) -> StepResult {
        let store = &self.store;
        match step {
            Step::Encrypt(key_name) => {
                if let Some(key) = self.key(key_name) {
                    let random = random::array().expect("random bytes");
                    let ciphertext = key.seal(&random, b"text", b"").expect("sealed");
                    let origin = self.model.active_version(key_name);
                    assert_eq!(key.active_version() as usize, origin.version, "{key_name}");
                    self.ciphertexts.push((origin, ciphertext));
                }
            }
            Step::Hour => {
                let hour = store.raft.with_state(State::hours);
                self.propose(Op::PassHour { hour }).expect("an hour");
                expect_ready(store.run_due_tasks(&OwnChangeRecorder::default(), &|_: &str| {}))
                    .expect("the due tasks ran");
            }
            Step::Snapshot => {
                let mut bytes = Vec::new();
                store
                    .raft
                    .with_state(|state| image::write(state, &mut bytes).expect("written"));
                let restored = image::read(&mut bytes.as_slice()).expect("a state");
                assert!(store.raft.with_state(|state| *state == restored));
                *store.raft.state() = restored;
            }
            Step::Backup => {
                let opened = self.replace_with_empty_cluster();
                let any_restore_id = 7;
                for op in opened.batches(any_restore_id).flatten() {
                    self.propose(op).expect("restored");
                }
            }
            Step::MergeIntoEmpty => {
                let opened = self.replace_with_empty_cluster();
                self.merge(opened.state());
            }
            Step::Save => self.saved = Some(store.raft.with_state(State::for_snapshot)),
            Step::MergeSaved => self.saved.iter().for_each(|saved| self.merge(saved)),
            Step::RotateRoot => self.rotate_root(),
            _ => {
                let key_name = step.changed_name().expect("a change of a key");
                return match change(store, key_name, change_of(*step, id)) {
                    Ok(_) => StepResult::Done,
                    Err(StoreError::NotFound) => StepResult::NotFound,
                    Err(StoreError::Exists) => StepResult::Exists,
                    Err(StoreError::Refused(_)) => StepResult::Refused,
                    Err(error) => panic!("{error}"),
                };
            }
        }
        StepResult::Done
    }

    /// Returns the ID of the removed key named `key_name` that has this `uid` in the model.
    fn id_of(&self, key_name: &str, uid: Option<usize>) -> Option<u128> {
        let uid = uid?;
        let ids = self.store.raft.with_state(|state| {
            state
                .removed_keys_of(key_name)
                .map(|(id, _)| id)
                .collect::<Vec<_>>()
        });
        // IDs are random, so identify the key by its HMAC.
        ids.into_iter().find(|id| {
            self.store.raft.with_state(|state| {
                let deleted = state.removed_record(key_name, *id).expect("a deleted key");
                let sealed = &deleted.key.versions[0].sealed;
                let value = self
                    .store
                    .seals
                    .open(state, "key", key_name, sealed)
                    .expect("opened");
                let version = KeyVersion::decode(value.expose()).expect("a key");
                let sum = version.hmac.expect("an HMAC key").sum(b"text");
                self.hmacs.get(&uid) == Some(&sum)
            })
        })
    }

    /// Continues with an empty cluster, and returns a snapshot file of
    /// the former cluster.
    fn replace_with_empty_cluster(&mut self) -> OpenedSnapshot {
        let seals = Arc::clone(&self.store.seals);
        let state = self.store.raft.with_state(State::for_snapshot);
        let content = backup(&seals, &state);
        let opened =
            OpenedSnapshot::open(content.as_slice(), &State::default(), &seals).expect("a backup");
        let replica = founded_replica(&seals);
        self.store = RaftKeyStore::new(replica, seals).with_rules(RULES);
        // Drop the saved file. The new cluster doesn't know which keys the former one has deleted,
        // so `MergeSaved` would bring them back.
        self.saved = None;
        opened
    }

    /// Merges all keys of `snapshot` into the cluster.
    fn merge(&self, snapshot: &State) {
        let (seals, raft) = (&self.store.seals, &self.store.raft);
        for name in snapshot.key_names() {
            let plan = || {
                raft.with_state(|state| merge_plan::plan(snapshot, state, seals, name))
                    .expect("a plan")
                    .steps
            };
            // Up to three plans are needed: to create the key, to add its versions, and to activate
            // them. Each plan builds on the steps of the one before.
            for _ in 0..3 {
                for step in plan() {
                    let id = step.request_id.map_or_else(request_id, Ok);
                    raft.apply(id.expect("an ID"), step.op).expect("merged");
                }
            }
            assert!(plan().is_empty(), "{name}");
        }
    }

    /// Rotates to a new root key, encrypts all records with it, and drops the former root key.
    fn rotate_root(&mut self) {
        let (seals, raft) = (&self.store.seals, &self.store.raft);
        self.root += 1;
        // The former root key is given up, so nothing can open the saved snapshot file.
        self.saved = None;
        seals.replace(&test_samples::record_sealer(&[self.root, self.root - 1]));
        let new = test_samples::root_key(self.root).id();
        let begin = raft.with_state(|state| seals.next_root_key_op(state, new));
        self.propose(begin.expect("a root key")).expect("begun");
        for batch in rotation::RESEAL_BATCH_FNS {
            let mut start = String::new();
            loop {
                let (ops, next) = raft
                    .with_state(|state| batch(state, seals, &start))
                    .expect("ops");
                for op in ops {
                    self.propose(op).expect("sealed again");
                }
                match next {
                    Some(next) => start = next,
                    None => break,
                }
            }
        }
        let epoch = raft.with_state(|state| state.current_root().expect("a root key").epoch);
        self.propose(Op::EndRootRotation { epoch })
            .expect("all records are re-encrypted");
        seals.replace(&test_samples::record_sealer(&[self.root]));
    }

    /// Checks that exactly the expected ciphertexts can be decrypted, and that HMACs don't change.
    fn check(&mut self) {
        for &key_name in self.names {
            let key = self.key(key_name);
            assert_eq!(key.is_some(), self.model.has(key_name), "{key_name}");
            let Some(key) = key else { continue };
            assert_eq!(
                key.is_disabled(),
                self.model.is_disabled(key_name),
                "{key_name}"
            );
            let sum = key.hmac().expect("an HMAC key").sum(b"text");
            let first_sum = self
                .hmacs
                .entry(self.model.hmac_of(key_name))
                .or_insert(sum);
            assert_eq!(*first_sum, sum, "{key_name}");
            for (origin, ciphertext) in &self.ciphertexts {
                let is_opened = key.open(ciphertext, b"").is_ok();
                let expected = self.model.can_decrypt(key_name, *origin);
                assert_eq!(is_opened, expected, "{key_name} {origin:?}");
            }
        }
    }

    /// Returns whether the key `key_name` decrypts the ciphertext at index `number`.
    fn decrypts(&self, key_name: &str, number: usize) -> bool {
        let key = self.key(key_name).expect("a key");
        key.open(&self.ciphertexts[number].1, b"").is_ok()
    }
}

/// Runs `steps`, and checks the keystore against the model after each.
fn run_steps(steps: &[&[Step]]) -> ModelHarness {
    let mut harness = ModelHarness::new();
    steps.concat().iter().for_each(|step| harness.run(step));
    harness
}

/// Removes the key "a", creates another one, encrypts with it, and adds the removed key to it. The
/// 0 is the index among the removed keys named "a".
const REPLACE_AND_ADD: [Step; 4] = [
    Step::Delete("a"),
    Step::Create("a"),
    Step::Encrypt("a"),
    Step::Restore("a", 0, model::RestoreMode::AddToKey { gives_hmac: true }),
];

#[test]
fn a_removed_version_of_an_added_key_can_be_restored_until_it_is_erased() {
    let remove_first_version = [
        Step::Create("a"),
        Step::Encrypt("a"),
        Step::Rotate("a"),
        Step::Version("a", 1, VersionChange::Disable),
        Step::Version("a", 1, VersionChange::Remove),
    ];
    let restore = [Step::Version("a", 1, VersionChange::Restore)];
    let expire = vec![Step::Hour; RETENTION_HOURS as usize + 1];
    for (before, is_restored) in [
        (&[][..], true),
        (&expire, false),
        (&[Step::PurgeVersion("a", 1)], false),
    ] {
        let harness = run_steps(&[&remove_first_version, &REPLACE_AND_ADD, before, &restore]);
        // The first ciphertext is the one of the removed version.
        assert_eq!(harness.decrypts("a", 0), is_restored, "{before:?}");
    }
}

#[test]
fn a_key_that_has_too_many_parts_to_be_added_can_be_restored_under_another_name() {
    // Each round adds the former key to a new one, together with its parts from earlier rounds. A
    // key can have at most four parts, so the fifth addition is refused. The key that stays removed
    // has four parts, and thus decrypts five ciphertexts.
    let mut steps: Vec<&[Step]> = vec![&[Step::Create("a"), Step::Encrypt("a")]];
    steps.extend([&REPLACE_AND_ADD[..]; 5]);
    let restore = [Step::Restore("a", 0, model::RestoreMode::As("b"))];
    steps.push(&restore);
    let harness = run_steps(&steps);
    assert!((0..5).all(|number| harness.decrypts("b", number)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 2))]

    /// Runs random key operations, interleaved with Raft snapshots, restores, merges, root key
    /// rotations and raising the feature level.
    #[test]
    fn random_key_operations_match_the_model(steps in prop::collection::vec(model::step(), 1..60)) {
        let mut harness = ModelHarness::new();
        for step in &steps {
            harness.run(step);
        }
    }
}
