//! Properties that every merge of a snapshot into a cluster must have.
//!
//! A generated case consists of two *operation histories*: random operations on one encryption key,
//! signing key or secret. The snapshot and the cluster share the first operations, and then
//! diverge. In some cases the cluster has also lost a site, and accepts new keys only from a merge.

use proptest::prelude::*;

use super::histories::histories;
use super::*;

/// Returns the numbers of the versions that clients can use.
fn usable_versions(cluster: &TestCluster, name: &str) -> BTreeSet<u32> {
    // Both stages are enabled. `Added` is a new version that doesn't encrypt yet, and is unrelated
    // to an added key.
    let is_usable = |number: &u32| {
        let stage = cluster.state.stage(name, *number);
        matches!(stage, Some(VersionStage::Added | VersionStage::Used))
    };
    let is_enabled = !cluster.state.settings(name).is_disabled;
    // No history is long enough to reach version 40.
    (1..40)
        .filter(|number| is_enabled && is_usable(number))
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
    // `WholeKey` has only a mutable iterator over its material, so iterate over a copy.
    let mut copy = key.clone();
    copy.material_mut()
        .filter(|(number, _)| !is_erased(key, *number))
        .map(|(number, value)| (number, content(value)))
        .collect()
}

/// Returns whether one of `keys` has this `version`, or has erased the version with its number.
fn has_or_has_erased(keys: &[DecryptedKey], version: &(u32, Vec<u8>)) -> bool {
    let (number, _) = version;
    keys.iter()
        .any(|DecryptedKey { key, .. }| is_erased(key, *number) || contents(key).contains(version))
}

/// Returns whether `snapshot` has a version that `cluster` neither has nor has deleted.
fn lacks_material(cluster: &TestCluster, snapshot: &TestCluster, name: &str) -> bool {
    let cluster_keys = cluster.decrypted_keys(name);
    // A key is purged if the cluster remembers its deletion, and doesn't keep it as a removed key.
    let is_purged =
        |id| cluster.state.has_deleted(id) && cluster_keys.iter().all(|kept| kept.key.id() != id);

    for source in snapshot.decrypted_keys(name) {
        // An added key is purged together with its owner.
        let owner = source.removal.and_then(RemovedStage::added_to);
        if is_purged(source.key.id()) || owner.is_some_and(is_purged) {
            continue;
        }

        for version in contents(&source.key) {
            if !has_or_has_erased(&cluster_keys, &version) {
                return true;
            }
        }
    }
    false
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn a_merge_into_an_empty_cluster_copies_every_key_and_never_enables_anything(
        histories in histories(),
    ) {
        let (snapshot, _) = histories.states();
        let mut cluster = histories.empty_cluster();

        // The closure checks the cluster after each step of the merge.
        let report = cluster.merge_with(&snapshot, |cluster, name| {
            assert!(usable_versions(cluster, name).is_subset(&usable_versions(&snapshot, name)));

            let state = &cluster.state;
            if histories.kind == KeyKind::Secret {
                // No client may take an older version for the latest one.
                assert_eq!(state.latest_version(name), snapshot.state.latest_version(name));
            } else {
                // The key must never encrypt with a version that is not enabled for that.
                let encrypting = state.stage(name, state.encrypting_version(name));
                assert!(encrypting.is_none_or(|stage| stage == VersionStage::Used));
            }
        });

        let name = histories.name();
        prop_assert!(report.conflicts.is_empty() && report.deleted.is_empty(), "{report:?}");
        prop_assert_eq!(cluster.decrypted_keys(name), snapshot.decrypted_keys(name));
    }

    #[test]
    fn a_merge_of_diverged_histories_loses_no_material_without_a_report(histories in histories()) {
        let name = histories.name();
        let (snapshot, mut cluster) = histories.states();
        let before = cluster.decrypted_keys(name);

        let report = cluster.merge(&snapshot);

        let after = cluster.decrypted_keys(name);
        for DecryptedKey { key, removal } in &before {
            let DecryptedKey { key: kept, removal: kept_removal } = after
                .iter()
                .find(|found| found.key.id() == key.id())
                .expect("a key of the cluster");
            prop_assert_eq!((&kept.record, kept_removal), (&key.record, removal));
            prop_assert_eq!(kept.settings, key.settings);
            prop_assert!(key.versions.iter().all(|version| kept.versions.contains(version)));
        }

        if lacks_material(&cluster, &snapshot, name) {
            prop_assert!(report.conflicts.contains(name), "{report:?}");
        }
    }
}
