//! Properties of every merge: for encryption keys, signing keys and secrets, also after a takeover.

use proptest::prelude::*;

use super::histories::histories;
use super::*;

/// Returns the numbers of the versions that clients can use.
fn usable_versions(site: &TestCluster, name: &str) -> BTreeSet<u32> {
    let is_used = |number: &u32| {
        let stage = site.state.stage(name, *number);
        matches!(stage, Some(VersionStage::Added | VersionStage::Used))
    };
    let is_enabled = !site.state.settings(name).is_disabled;
    // No history is long enough to reach version 40.
    (1..40)
        .filter(|number| is_enabled && is_used(number))
        .collect()
}

/// Returns what a client gets from the decrypted version `value`.
fn content(value: &[u8]) -> Vec<u8> {
    SecretValue::decode(value)
        .map_or(value, |secret| secret.json.as_bytes())
        .to_vec()
}

fn is_erased(key: &WholeKey, number: u32) -> bool {
    key.version(number)
        .is_some_and(|version| version.stage == VersionStage::Erased)
}

/// Returns the number and the content of each version of the decrypted `key` that is not erased.
fn contents(key: &WholeKey) -> Vec<(u32, Vec<u8>)> {
    let mut copy = key.clone();
    copy.material_mut()
        .filter(|(number, _)| !is_erased(key, *number))
        .map(|(number, value)| (number, content(value)))
        .collect()
}

/// Returns whether `snapshot` has a version that `cluster` lacks, and has not deleted itself.
fn lacks_material(cluster: &TestCluster, snapshot: &TestCluster, name: &str) -> bool {
    let cluster_keys = cluster.comparable(name);
    let is_kept_or_erased = |version: &(u32, Vec<u8>)| {
        let (number, _) = version;
        cluster_keys
            .iter()
            .any(|(key, _)| is_erased(key, *number) || contents(key).contains(version))
    };
    let is_purged =
        |id| cluster.state.has_deleted(id) && cluster_keys.iter().all(|(key, _)| key.id() != id);

    snapshot.comparable(name).iter().any(|(key, stage)| {
        // A key that was added to another key is purged together with that owner.
        let owner = stage.and_then(RemovedStage::added_to);
        if is_purged(key.id()) || owner.is_some_and(is_purged) {
            return false;
        }
        !contents(key).iter().all(is_kept_or_erased)
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn a_merge_into_an_empty_cluster_copies_every_key_and_never_enables_anything(
        histories in histories(),
    ) {
        let (snapshot, _) = histories.states();
        let mut cluster = histories.empty_cluster();

        let report = cluster.merge_with(&snapshot, |cluster, name| {
            assert!(usable_versions(cluster, name).is_subset(&usable_versions(&snapshot, name)));

            let state = &cluster.state;
            if histories.kind == KeyKind::Secret {
                assert_eq!(state.latest_version(name), snapshot.state.latest_version(name));
            } else {
                let encrypting = state.stage(name, state.encrypting_version(name));
                assert!(encrypting.is_none_or(|stage| stage == VersionStage::Used));
            }
        });

        let name = histories.name();
        prop_assert!(report.conflicts.is_empty() && report.deleted.is_empty(), "{report:?}");
        prop_assert_eq!(cluster.comparable(name), snapshot.comparable(name));
    }

    #[test]
    fn a_merge_of_diverged_histories_loses_no_material_without_a_report(histories in histories()) {
        let name = histories.name();
        let (snapshot, mut cluster) = histories.states();
        let before = cluster.comparable(name);

        let report = cluster.merge(&snapshot);

        let after = cluster.comparable(name);
        for (key, stage) in &before {
            let (kept, kept_stage) = after
                .iter()
                .find(|(kept, _)| kept.id() == key.id())
                .expect("a key of the cluster");
            prop_assert_eq!((&kept.record, kept_stage), (&key.record, stage));
            prop_assert_eq!(kept.settings, key.settings);
            prop_assert!(key.versions.iter().all(|version| kept.versions.contains(version)));
        }

        if lacks_material(&cluster, &snapshot, name) {
            prop_assert!(report.conflicts.contains(name), "{report:?}");
        }
    }
}
