//! Tests of merge plans. They apply the plans directly to states, without a running cluster.
//!
//! Both sides of a merge are a [`TestCluster`]. The first argument of `TestCluster::new` selects a
//! sample root key, and the second is the feature level.

mod histories;
mod properties;

use keswick_base::clock::Timestamp;
use keswick_base::limits::KEY_REMOVED_MAX;
use keswick_base::secret::SecretBytes;
use keswick_crypto::aws_secret_record::{Salts, name_of};
use keswick_crypto::key_version::KeyVersion;
use keswick_crypto::secret_value::SecretValue;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::level::supported;
use keswick_state_machine::{
    Command, KeyKind, KeyRecord, MergedRecord, Outcome, Proposal, Rejection, RemovedStage, Sealed,
    SealedVersion, SettingChange, VersionChange, VersionRecord, VersionStage, WholeKey,
};

use super::sides::Entry;
use super::*;
use crate::keys::versions::erased_first_version;
use crate::root_key::records::{open_version, seal_version};
use crate::snapshot::restore::loss::{Loss, loss_since};
use crate::snapshot::restore::merge::{MergeReport, compare};
use crate::test_samples;

/// A cluster state, with helpers that perform client operations on it.
#[derive(Clone)]
struct TestCluster {
    state: State,
    last_request: RequestId,
}

/// How far a version is withdrawn. Each value includes the steps before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Withdrawal {
    Disabled,
    Removed,
    Erased,
}

/// A key in a form that can be compared between clusters.
#[derive(PartialEq, Debug)]
struct DecryptedKey {
    key: WholeKey,
    /// `None` for the current key.
    removal: Option<RemovedStage>,
}

fn seals() -> RecordSealer {
    test_samples::record_sealer(&[2, 1])
}

impl TestCluster {
    /// Returns an empty cluster with the root key `root`, which also makes its request IDs unique.
    fn new(root: u8) -> Self {
        let mut site = Self {
            state: test_samples::bootstrapped(&test_samples::record_sealer(&[root])),
            last_request: RequestId::from(root) << 32,
        };
        site.apply(Op::RaiseLevel { level: supported() });
        site
    }

    /// Returns a copy that diverges from here on, like a node that continues on its own.
    fn fork(&self) -> Self {
        Self {
            state: self.state.clone(),
            last_request: self.last_request + (1 << 16),
        }
    }

    fn propose(&mut self, request_id: Option<RequestId>, op: Op) -> Outcome {
        self.last_request += 1;
        let request_id = request_id.unwrap_or(self.last_request);
        let proposals = vec![Proposal { request_id, op }];
        self.state.apply(&Command { proposals }).0.remove(0)
    }

    /// Applies `op`, which may be rejected.
    fn apply(&mut self, op: Op) {
        self.propose(None, op);
    }

    fn id(&self, name: &str) -> RequestId {
        self.state.key(name).map_or(0, |key| key.request_id)
    }

    fn seal(&self, name: &str, number: u32, value: &SecretBytes) -> Sealed {
        seal_version(&seals(), &self.state, name, number, value).expect("sealed")
    }

    fn create_with(&mut self, name: &str, value: &SecretBytes) {
        self.create_of_kind(name, KeyKind::Encryption, value);
    }

    fn create_of_kind(&mut self, name: &str, kind: KeyKind, value: &SecretBytes) {
        let (version, sealed) = (FIRST_VERSION, self.seal(name, FIRST_VERSION, value));
        let record = KeyRecord {
            request_id: 0,
            versions: vec![SealedVersion { version, sealed }],
            created_at: Timestamp::ZERO,
            kind,
        };
        let name = name.to_owned();
        self.apply(Op::CreateKey { name, record });
    }

    fn create(&mut self, name: &str) {
        self.create_with(name, &KeyVersion::generate_encoded("").expect("a key"));
    }

    fn rotate(&mut self, name: &str) {
        self.add_version(name, &KeyVersion::generate_encoded("").expect("a key"));
    }

    fn add_version(&mut self, name: &str, value: &SecretBytes) {
        let (key, number) = (self.id(name), self.state.next_version(name).unwrap_or(2));
        let record = VersionRecord {
            request_id: 0,
            stage: VersionStage::Added,
            sealed: self.seal(name, number, value),
            created_at: Timestamp::ZERO,
        };
        self.apply(Op::AddVersion {
            name: name.to_owned(),
            key,
            number,
            record,
        });
        let name = name.to_owned();
        self.apply(Op::UseVersion { name, key, number });
    }

    fn set(&mut self, name: &str, change: SettingChange) {
        let (key, name) = (self.id(name), name.to_owned());
        self.apply(Op::ChangeSetting { name, key, change });
    }

    /// Takes version `number` through the stages disabled, removed and erased, and stops at
    /// `last_stage`. A removed version can be restored for 10 hours.
    fn withdraw_version(&mut self, name: &str, number: u32, last_stage: Withdrawal) {
        let key = self.id(name);
        // Erasing version 1 replaces it with this placeholder. Other versions need none.
        let placeholder = self.state.key(name).map(|record| {
            erased_first_version(&seals(), &self.state, name, record).expect("a value")
        });
        let change = |change| Op::ChangeVersion {
            name: name.to_owned(),
            key,
            number,
            change,
        };
        let erase = Op::PurgeVersion {
            name: name.to_owned(),
            key,
            number,
            first: placeholder,
            wipes: true,
        };

        self.apply(change(VersionChange::Disable));
        if last_stage >= Withdrawal::Removed {
            self.apply(change(VersionChange::Remove(10)));
        }
        if last_stage == Withdrawal::Erased {
            self.apply(erase);
        }
    }

    /// Removes the current key for 10 hours, and returns its ID.
    fn remove(&mut self, name: &str) -> RequestId {
        let id = self.id(name);
        self.apply(Op::RemoveKey {
            name: name.to_owned(),
            deleted_at: Timestamp::ZERO,
            hours: 10,
        });
        id
    }

    /// Adds the removed key with the ID `key` to the current key.
    fn add(&mut self, name: &str, key: RequestId) {
        let (to, name) = (self.id(name), name.to_owned());
        self.apply(Op::AddRemovedKey {
            name,
            key,
            to,
            gives_hmac: true,
        });
    }

    fn purge(&mut self, name: &str, key: RequestId) {
        let (name, wipes) = (name.to_owned(), true);
        self.apply(Op::PurgeKey { name, key, wipes });
    }

    /// Returns the number and the decrypted value of each version of the current key, in ascending
    /// order. An erased version 1 is included, with its placeholder as the value.
    fn material(&self, name: &str) -> Vec<(u32, Vec<u8>)> {
        let mut key = self.state.whole_key(name);
        key.iter_mut()
            .flat_map(WholeKey::material_mut)
            .map(|(number, sealed)| {
                let value = open_version(&seals(), &self.state, name, number, sealed);
                (number, value.expect("a value").expose().to_vec())
            })
            .collect()
    }

    fn first_version_value(&self, name: &str) -> SecretBytes {
        let (_, value) = self.material(name).into_iter().next().expect("a version");
        SecretBytes::new(value)
    }

    /// Returns all keys of `name`, decrypted and with their deadlines zeroed, because cluster
    /// clocks differ. The current key comes first.
    fn decrypted_keys(&self, name: &str) -> Vec<DecryptedKey> {
        Entry::all(self.state.named_keys(name))
            .into_iter()
            .map(|Entry { mut key, removal }| {
                for (number, sealed) in key.material_mut() {
                    let value = open_version(&seals(), &self.state, name, number, sealed);
                    *sealed = Sealed::from(value.expect("a value").expose().to_vec());
                }
                for (_, version) in &mut key.versions {
                    if let VersionStage::Removed { until } = &mut version.stage {
                        *until = 0;
                    }
                }
                key.settings
                    .schedule
                    .iter_mut()
                    .for_each(|schedule| schedule.next = 0);
                let removal = removal.map(|(_, stage)| match stage {
                    RemovedStage::Kept { .. } => RemovedStage::Kept { until: 0 },
                    added @ (RemovedStage::Added { .. } | RemovedStage::AddedWithHmacOf { .. }) => {
                        added
                    }
                });
                DecryptedKey { key, removal }
            })
            .collect()
    }

    fn plan(&self, snapshot: &Self, name: &str) -> Plan {
        plan(&snapshot.state.for_snapshot(), &self.state, &seals(), name).expect("a plan")
    }

    fn compare(&self, snapshot: &Self) -> MergeReport {
        compare(&snapshot.state.for_snapshot(), &self.state, &seals()).expect("a comparison")
    }

    /// Merges `snapshot`, and calls `check` after each step. Applies each step twice, as after a
    /// lost response.
    fn merge_with(&mut self, snapshot: &Self, check: impl Fn(&Self, &str)) -> MergeReport {
        let report = self.compare(snapshot);
        for name in snapshot.state.key_names() {
            // Three plans create the key, add its versions, and activate them.
            for _ in 0..3 {
                for step in self.plan(snapshot, name).steps {
                    for _ in 0..2 {
                        let outcome = self.propose(step.request_id, step.op.clone());
                        assert!(
                            !matches!(outcome, Outcome::Rejected(_)),
                            "{outcome:?}: {step:?}"
                        );
                        check(self, name);
                    }
                }
            }
            assert!(self.plan(snapshot, name).steps.is_empty(), "{name}");
        }
        report
    }

    fn merge(&mut self, snapshot: &Self) -> MergeReport {
        self.merge_with(snapshot, |_, _| {})
    }
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[test]
fn only_missing_keys_are_created() {
    let mut snapshot = TestCluster::new(1);
    for name in ["same", "other", "deleted"] {
        snapshot.create(name);
    }

    let mut cluster = snapshot.fork();
    snapshot.create("missing");
    for name in ["other", "deleted"].map(str::to_owned) {
        cluster.apply(Op::DeleteKey { name });
    }
    cluster.create("other");
    let other = cluster.material("other");

    let expected = MergeReport {
        missing: names(&["missing"]),
        deleted: names(&["deleted"]),
        conflicts: names(&["other"]),
        reasons: [MergeConflict::PurgedKey].into(),
        same: 1,
        ..MergeReport::default()
    };
    assert_eq!(cluster.merge(&snapshot), expected);
    assert_eq!(cluster.material("missing"), snapshot.material("missing"));
    assert_eq!(cluster.material("other"), other);
    assert_eq!(cluster.compare(&snapshot).same, 2);
}

/// A migration out of the cluster keeps the key as a removed key, and the migration back gives it a
/// new ID.
#[test]
fn a_key_that_was_migrated_out_and_back_is_no_conflict() {
    let mut cluster = TestCluster::new(1);
    let value = KeyVersion::generate_encoded("").expect("a key");
    cluster.create_with("k", &value);
    let snapshot = cluster.fork();
    cluster.remove("k");
    cluster.create_with("k", &value);
    let plan = cluster.plan(&snapshot, "k");
    assert!(
        plan.conflicts.is_empty() && plan.steps.is_empty(),
        "{plan:?}"
    );
}

#[test]
fn a_merged_version_is_activated_only_by_a_later_plan() {
    let mut snapshot = TestCluster::new(1);
    snapshot.create("behind");
    let mut cluster = snapshot.fork();
    snapshot.rotate("behind");
    snapshot.rotate("behind");
    for step in cluster.plan(&snapshot, "behind").steps {
        cluster.propose(step.request_id, step.op);
    }
    assert_eq!(cluster.state.encrypting_version("behind"), 1);
    let report = cluster.merge(&snapshot);
    assert_eq!(report.missing, names(&["behind"]));
    assert_eq!(
        cluster.decrypted_keys("behind"),
        snapshot.decrypted_keys("behind")
    );
}

#[test]
fn the_cluster_keeps_its_own_state_for_keys_that_both_have() {
    let mut snapshot = TestCluster::new(1);
    // Each key is named after the state that it will have in the cluster.
    for name in ["enabled", "disabled", "removed"] {
        snapshot.create(name);
        snapshot.rotate(name);
    }
    let mut cluster = snapshot.fork();

    // Disable one key only in the snapshot, and another only in the cluster.
    for (site, name) in [(&mut snapshot, "enabled"), (&mut cluster, "disabled")] {
        site.set(name, SettingChange::Disable);
        site.withdraw_version(name, 1, Withdrawal::Disabled);
    }
    let removed = cluster.remove("removed");
    snapshot.rotate("removed");

    let before = ["enabled", "disabled"].map(|name| cluster.decrypted_keys(name));
    let report = cluster.merge(&snapshot);
    assert_eq!((report.same, report.deleted), (2, names(&["removed"])));
    assert_eq!(
        ["enabled", "disabled"].map(|name| cluster.decrypted_keys(name)),
        before
    );

    // The removed key has stayed removed, but has received the snapshot's new version.
    let (name, key) = ("removed".to_owned(), removed);
    cluster.apply(Op::RestoreKey { name, key });
    assert_eq!(cluster.material("removed"), snapshot.material("removed"));
}

#[test]
fn a_key_is_recognized_after_its_first_version_was_erased() {
    let mut snapshot = TestCluster::new(1);
    snapshot.create("key");

    // A migration gives the key another ID.
    let mut migrated = TestCluster::new(2);
    migrated.create_with("key", &snapshot.first_version_value("key"));
    let mut other = TestCluster::new(2);
    other.create("key");

    let behind = snapshot.fork();
    snapshot.rotate("key");
    snapshot.withdraw_version("key", 1, Withdrawal::Erased);

    for mut cluster in [behind, migrated] {
        let own_version_1 = cluster.material("key")[0].clone();
        let snapshot_version_2 = snapshot.material("key")[1].clone();
        assert_eq!(cluster.merge(&snapshot).missing, names(&["key"]));
        assert_eq!(cluster.material("key"), [own_version_1, snapshot_version_2]);

        // Swap the roles. The other side still has version 1, so its erasure counts as a deletion.
        let reverse = snapshot.compare(&cluster);
        assert_eq!(
            (reverse.deleted, reverse.conflicts),
            (names(&["key"]), names(&[]))
        );
    }

    assert_eq!(other.compare(&snapshot).conflicts, names(&["key"]));
}

#[test]
fn a_version_that_the_cluster_has_removed_or_erased_counts_as_deleted() {
    let mut snapshot = TestCluster::new(1);
    snapshot.create("key");
    snapshot.rotate("key");
    snapshot.rotate("key");

    for number in [1, 2] {
        for (last_stage, deleted) in [
            (Withdrawal::Disabled, names(&[])),
            (Withdrawal::Removed, names(&["key"])),
            (Withdrawal::Erased, names(&["key"])),
        ] {
            let mut cluster = snapshot.fork();
            cluster.withdraw_version("key", number, last_stage);

            let report = cluster.compare(&snapshot);
            assert_eq!(report.deleted, deleted, "{number}, {last_stage:?}");
            assert!(cluster.compare(&cluster).deleted.is_empty());
        }
    }
}

#[test]
fn an_added_key_is_merged_or_reported() {
    let mut snapshot = TestCluster::new(1);
    snapshot.create("key");
    let first = snapshot.remove("key");
    snapshot.create("key");
    let mut before_add = snapshot.fork();
    let mut without_first = TestCluster::new(2);
    without_first.create_with("key", &snapshot.first_version_value("key"));
    snapshot.add("key", first);

    // This cluster has the first key, but only as a removed key. The merge reports that, and leaves
    // it to the operator to add the key.
    let report = before_add.merge(&snapshot);
    assert_eq!(
        (report.same, report.reasons),
        (0, [MergeConflict::NotAdded].into())
    );
    before_add.add("key", first);
    assert_eq!(before_add.compare(&snapshot).same, 1);

    // This cluster lacks the first key, so the merge stores it as an added key.
    assert_eq!(without_first.merge(&snapshot).missing, names(&["key"]));
    let added = without_first
        .state
        .removed_record("key", first)
        .expect("a key");
    assert!(added.is_added_to(without_first.id("key")));
    assert!(
        !added.provides_hmac_key(),
        "the HMAC key of an existing key changed"
    );
}

#[test]
fn a_key_that_was_replaced_in_the_cluster_is_reported_until_all_its_versions_decrypt() {
    let mut snapshot = TestCluster::new(1);
    snapshot.create("key");
    let mut cluster = snapshot.fork();
    let first = cluster.remove("key");
    cluster.create("key");
    let reasons = cluster.compare(&snapshot).reasons;
    assert_eq!(reasons, [MergeConflict::NotAdded].into());
    cluster.add("key", first);
    assert_eq!(cluster.compare(&snapshot).same, 1);
    snapshot.rotate("key");
    snapshot.rotate("key");
    snapshot.withdraw_version("key", 2, Withdrawal::Disabled);
    cluster.merge(&snapshot);
    assert_eq!(cluster.compare(&snapshot).same, 1);
    let stages = cluster
        .state
        .removed_versions_of("key", first)
        .map(|(number, version)| (number, version.stage))
        .collect::<Vec<_>>();
    assert_eq!(
        stages,
        [(2, VersionStage::Disabled), (3, VersionStage::Used)]
    );
}

/// A schedule rotates the key between a recovery and the merge, so both sides have another
/// version 2.
#[test]
fn a_version_that_both_sides_created_is_merged_as_an_added_key() {
    let mut snapshot = TestCluster::new(1);
    snapshot.create("key");
    let mut cluster = snapshot.fork();
    snapshot.rotate("key");
    cluster.rotate("key");
    let cluster_material = cluster.material("key");
    let report = cluster.merge(&snapshot);
    assert_eq!(
        (report.missing, report.conflicts),
        (names(&["key"]), names(&[]))
    );
    assert_eq!(cluster.material("key"), cluster_material);

    // The snapshot's version 2 is now in an added key, which is listed after the current key.
    let cluster_keys = cluster.decrypted_keys("key");
    let snapshot_keys = snapshot.decrypted_keys("key");
    let (added, original) = (&cluster_keys[1], &snapshot_keys[0]);
    assert_eq!(added.key.version(2), original.key.version(2));
    assert_eq!(
        added.removal.and_then(RemovedStage::added_to),
        Some(cluster.id("key"))
    );
    assert_eq!(cluster.compare(&snapshot).same, 1);
}

#[test]
fn a_merged_key_that_was_purged_does_not_return() {
    let mut snapshot = TestCluster::new(1);
    snapshot.create("key");
    let in_use = snapshot.fork();
    let id = snapshot.remove("key");
    let mut cluster = TestCluster::new(2);
    let late_op = cluster.plan(&snapshot, "key").steps.remove(0).op;
    cluster.merge(&snapshot);
    cluster.purge("key", id);
    assert_eq!(
        cluster.propose(None, late_op),
        Outcome::Rejected(Rejection::Changed)
    );
    assert_eq!(cluster.merge(&snapshot), MergeReport::default());
    assert_eq!(cluster.merge(&in_use).deleted, names(&["key"]));
    assert!(cluster.state.key_names().is_empty());
}

#[test]
fn a_key_whose_merge_lost_a_race_for_its_name_can_be_merged_later() {
    let mut snapshot = TestCluster::new(1);
    snapshot.create("key");
    let mut cluster = TestCluster::new(2);
    let step = cluster.plan(&snapshot, "key").steps.remove(0);
    cluster.create("key");
    let outcome = cluster.propose(step.request_id, step.op);
    assert_eq!(outcome, Outcome::Rejected(Rejection::Exists));
    let name = "key".to_owned();
    cluster.apply(Op::DeleteKey { name });
    let step = cluster.plan(&snapshot, "key").steps.remove(0);
    cluster.propose(step.request_id, step.op);
    assert_eq!(cluster.material("key"), snapshot.material("key"));
}

#[test]
fn a_rejected_step_changes_nothing() {
    let mut snapshot = TestCluster::new(1);
    snapshot.create("key");
    let first = snapshot.remove("key");
    snapshot.create("key");
    snapshot.add("key", first);
    let mut cluster = TestCluster::new(2);
    let mut op = cluster.plan(&snapshot, "key").steps.remove(0).op;
    let Op::MergeKeys { keys, .. } = &mut op else {
        panic!("{op:?}");
    };
    let MergedRecord::Removed(added) = &mut keys[1].record else {
        panic!("{keys:?}");
    };
    // Make the second key of the step invalid. The valid first key must not be stored either.
    added.key.versions.clear();
    let (before, request_id) = (cluster.state.clone(), 7);
    let proposals = vec![Proposal { request_id, op }];
    let (outcomes, changes) = cluster.state.apply(&Command { proposals });
    assert_eq!(outcomes, [Outcome::Rejected(Rejection::InvalidRecord)]);
    assert!(changes.is_empty() && cluster.state == before);
}

#[test]
fn removed_keys_beyond_the_limit_are_reported_and_displace_none() {
    let (mut snapshot, mut cluster) = (TestCluster::new(1), TestCluster::new(2));
    for (site, count) in [(&mut snapshot, 2), (&mut cluster, KEY_REMOVED_MAX - 1)] {
        for _ in 0..count {
            site.create("key");
            site.remove("key");
        }
    }
    let before = cluster.decrypted_keys("key");
    assert_eq!(
        cluster.merge(&snapshot).reasons,
        [MergeConflict::TooMany].into()
    );
    let after = cluster.decrypted_keys("key");
    assert!(after.len() == KEY_REMOVED_MAX && before.iter().all(|key| after.contains(key)));
}

#[test]
fn deadlines_keep_their_remaining_time_on_another_cluster_clock() {
    let (mut snapshot, mut cluster) = (TestCluster::new(1), TestCluster::new(2));
    (0..100).for_each(|hour| cluster.apply(Op::PassHour { hour }));
    snapshot.create("key");
    snapshot.set("key", SettingChange::RotateEvery(20));
    snapshot.rotate("key");
    snapshot.withdraw_version("key", 1, Withdrawal::Removed);
    let id = snapshot.remove("key");
    cluster.merge(&snapshot);

    // The snapshot's deadlines are at the hours 11 and 21, because the hour of a change doesn't
    // count. The cluster's clock is 100 hours ahead, and the merge rounds up by another hour.
    let removed = cluster.state.removed_key("key", id).expect("a key");
    assert_eq!(removed.stage, RemovedStage::Kept { until: 112 });
    assert_eq!(
        removed.key.versions[0].1.stage,
        VersionStage::Removed { until: 112 }
    );
    assert_eq!(
        removed.key.settings.schedule.map(|schedule| schedule.next),
        Some(122)
    );
}

/// The clients key is called "clients" here. Each AWS secret record is stored like a key, with
/// salts in its creator field.
#[test]
fn records_of_aws_secrets_are_merged_only_if_they_continue_those_of_the_cluster() {
    let add_record = |cluster: &mut TestCluster, number| {
        let value = KeyVersion::generate_encoded(&Salts::INITIAL.to_creator());
        cluster.create_with(&name_of("clients", number), &value.expect("a key"));
    };
    let [mut cluster, mut unrelated] = [1, 2].map(TestCluster::new);
    cluster.create("clients");
    unrelated.create("clients");
    let mut snapshot = cluster.fork();
    add_record(&mut snapshot, 1);
    add_record(&mut snapshot, 2);
    let report = |cluster: &TestCluster| {
        compare(&snapshot.state, &cluster.state, &seals()).expect("a report")
    };
    // The cluster has no records yet, so those of the snapshot continue its history.
    assert_eq!(report(&cluster).missing.len(), 2);

    // Now the cluster has a different record 1, and `unrelated` has a different key "clients".
    add_record(&mut cluster, 1);
    for report in [report(&cluster), report(&unrelated)] {
        assert_eq!(report.missing, [].into());
        assert!(report.reasons.contains(&MergeConflict::OtherAwsSecrets));
    }
}

#[test]
fn a_snapshot_stays_needed_for_a_conflicting_version_of_an_added_key() {
    let mut snapshot = TestCluster::new(1);
    snapshot.create("key");
    let mut cluster = snapshot.fork();
    let first = cluster.id("key");

    // Each side gives the first key a different version 2, and removes the key. Only the snapshot
    // adds it to a new key.
    for site in [&mut snapshot, &mut cluster] {
        site.rotate("key");
        site.remove("key");
    }
    snapshot.create("key");
    snapshot.add("key", first);

    // The merge brings the new key, but leaves out the snapshot's version 2 of the first key.
    cluster.merge(&snapshot);
    cluster.add("key", first);

    // That version is in use in the snapshot and exists nowhere else, so it counts as lost.
    let loss = loss_since(&snapshot.state, &cluster.state, &seals());
    assert_eq!(loss.expect("a comparison"), Some(Loss::Keys));
}

#[test]
fn a_snapshot_stays_needed_for_a_conflicting_version_of_a_restorable_secret() {
    let (name, origin) = ("/mount/secret", [0; 16]);
    let value = |json| SecretValue { origin, json }.encode();
    let mut snapshot = TestCluster::new(1);
    snapshot.create_of_kind(name, KeyKind::Secret, &value("1"));
    let mut cluster = snapshot.fork();
    snapshot.add_version(name, &value("2"));
    cluster.add_version(name, &value("3"));
    let loss = |cluster: &TestCluster| {
        loss_since(&snapshot.state, &cluster.state, &seals()).expect("a comparison")
    };

    let id = cluster.remove(name);
    assert_eq!(loss(&cluster), Some(Loss::Keys));

    cluster.purge(name, id);
    assert_eq!(loss(&cluster), None);
}
