//! Compares a node's [former data](keswick_wire::diagnosis::FormerData), from before a
//! [takeover](keswick_state_machine::Sites), with the cluster.
//!
//! The former data of a node of the lost site is a snapshot file, the *former snapshot*. Merging
//! that file can add the keys that the cluster lacks. For all other differences, either side may
//! have the newer change, so they are only reported, and the operator decides.

mod wording;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use keswick_base::stored_name::StoredName;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::{State, VersionStage, WholeKey};
use keswick_wire::diagnosis::FormerSnapshot;
use keswick_wire::transit::kv::VersionStatus;

use super::merge::compare;
use super::{MergeConflict, MergeReport};
use crate::root_key::seals::RecordSealer;
use crate::secrets::status_of;
use crate::snapshot::open::{OpenSnapshotError, OpenedSnapshot};

/// A difference between the former data and the cluster that a merge leaves as it is.
enum Difference<'a> {
    /// An identity has different policies, or a policy on one side only.
    Identity(&'a str, Sides<Option<&'a str>>),
    /// A policy has different rules, or exists on one side only.
    Policy(&'a str, Sides<Option<Rules<'a>>>),
    /// The key or the secret with this stored name differs.
    Key(String, KeyDifference),
}

enum KeyDifference {
    /// A merge could not add the key, because it conflicts with the cluster's key.
    Conflict,
    RemovedInCluster,
    VersionsRemovedInCluster,
    RemovedInOldData,
    /// Both sides use the key, with different values of the same property.
    Property(Sides<KeyProperty>),
}

/// A value in the former data, and its counterpart in the cluster.
struct Sides<T> {
    old: T,
    cluster: T,
}

/// The rules of a policy, regardless of their order.
#[derive(PartialEq)]
struct Rules<'a> {
    allow: BTreeSet<&'a str>,
    deny: BTreeSet<&'a str>,
}

/// A property of a key or a secret, with its value.
#[derive(PartialEq)]
enum KeyProperty {
    IsDisabled(bool),
    Aliases(BTreeSet<String>),
    IsProtected(bool),
    Description(String),
    /// Hours between automatic rotations, or `None` without a schedule.
    Rotation(Option<u32>),
    Tags(BTreeMap<String, String>),
    KeyVersion(u32, KeyVersionStatus),
    SecretVersion(u32, VersionStatus),
}

/// The stage of a key's version, without the details that may differ between equal copies.
#[derive(PartialEq)]
enum KeyVersionStatus {
    Enabled,
    Disabled,
    Removed,
    Erased,
}

/// Compares the snapshot `file` with the state of the `cluster`. Blocks. If the file can't be read
/// or compared, the result has only its path and the error.
pub fn compare_former_snapshot(
    file: &Path,
    cluster: &State,
    seals: &RecordSealer,
) -> FormerSnapshot {
    let summary = compare_file(file, cluster, seals).unwrap_or_else(|error| FormerSnapshot {
        error: Some(error.to_string()),
        ..FormerSnapshot::default()
    });
    FormerSnapshot {
        file: file.display().to_string(),
        ..summary
    }
}

fn compare_file(
    file: &Path,
    cluster: &State,
    seals: &RecordSealer,
) -> Result<FormerSnapshot, OpenSnapshotError> {
    let old = OpenedSnapshot::open(
        BufReader::new(File::open(file).map_err(OpenSnapshotError::Io)?),
        cluster,
        seals,
    )?;
    let old = old.state();

    let mut summary = FormerSnapshot::default();
    let mut differences = access_differences(old, cluster);

    if !cluster.keys_elsewhere() {
        let report = compare(old, cluster, seals)?;
        // A merge would add these keys to the cluster. They are in use in the former data, or are
        // removed there but still restorable.
        let missing_keys_in_use = &report.missing;
        let missing_removed_keys = &report.removed;
        summary.missing = missing_keys_in_use.len();
        // Count the removed keys only until the takeover has ended. Later, the cluster purges
        // removed keys that the file still has, and those are not lost.
        if cluster.awaits_merge() {
            // A name can be in both sets, and counts only once.
            summary.missing += missing_removed_keys.difference(missing_keys_in_use).count();
        }

        let deleted_in_cluster = &report.deleted;
        summary.differing_secrets = deleted_in_cluster
            .union(&report.conflicts)
            .filter(|name| StoredName::decode(name).is_secret())
            .count();

        // `OtherAwsSecrets` only means that the cluster keeps its own credentials for AWS KMS
        // clients. That needs no action, so conflicts are reported only if there is another reason
        // too.
        let has_key_conflicts = report
            .reasons
            .iter()
            .any(|reason| *reason != MergeConflict::OtherAwsSecrets);
        if has_key_conflicts {
            summary.conflicts = report.conflicts.len();
            for name in &report.conflicts {
                differences.push(Difference::Key(name.clone(), KeyDifference::Conflict));
            }
        }

        differences.extend(removals_in_cluster(&report, cluster));
        for name in cluster.key_names() {
            for difference in current_key_differences(name, old, cluster) {
                differences.push(Difference::Key(name.to_owned(), difference));
            }
        }
    }

    summary.differences = wording::describe_all(&differences);
    Ok(summary)
}

/// Returns the differences of the identities and of the policies.
fn access_differences<'a>(old: &'a State, cluster: &'a State) -> Vec<Difference<'a>> {
    let identities = differing_values(policies_by_identity(old), policies_by_identity(cluster))
        .map(|(identity, policies)| Difference::Identity(identity, policies));
    let policies = differing_values(rules_by_policy(old), rules_by_policy(cluster))
        .map(|(name, rules)| Difference::Policy(name, rules));
    identities.chain(policies).collect()
}

fn policies_by_identity(state: &State) -> BTreeMap<&str, &str> {
    state
        .identities()
        .map(|(identity, record)| (identity, record.policy.as_str()))
        .collect()
}

fn rules_by_policy(state: &State) -> BTreeMap<&str, Rules<'_>> {
    state
        .policies()
        .map(|(name, policy)| {
            let allow = policy.allow.iter().map(String::as_str).collect();
            let deny = policy.deny.iter().map(String::as_str).collect();
            (name, Rules { allow, deny })
        })
        .collect()
}

/// Returns the names whose values differ, in ascending order. `None` means that a side lacks the
/// name.
fn differing_values<'a, T: PartialEq>(
    mut old: BTreeMap<&'a str, T>,
    mut cluster: BTreeMap<&'a str, T>,
) -> impl Iterator<Item = (&'a str, Sides<Option<T>>)> {
    let names: BTreeSet<&str> = old.keys().chain(cluster.keys()).copied().collect();
    names.into_iter().filter_map(move |name| {
        let (old, cluster) = (old.remove(name), cluster.remove(name));
        (old != cluster).then_some((name, Sides { old, cluster }))
    })
}

/// Returns the keys, secrets and versions of keys that the former data uses and the cluster has
/// removed.
fn removals_in_cluster(report: &MergeReport, cluster: &State) -> Vec<Difference<'static>> {
    report
        .deleted
        .iter()
        .filter_map(|name| {
            let difference = match cluster.key(name) {
                None => KeyDifference::RemovedInCluster,
                Some(_) if StoredName::decode(name).is_key() => {
                    KeyDifference::VersionsRemovedInCluster
                }
                // `current_key_differences` lists each deleted version of a current secret.
                Some(_) => return None,
            };
            Some(Difference::Key(name.clone(), difference))
        })
        .collect()
}

/// Returns the differences of the key that the cluster uses under `name`, if there is one.
fn current_key_differences(name: &str, old: &State, cluster: &State) -> Vec<KeyDifference> {
    let Some(cluster_key) = cluster.named_keys(name).current else {
        return Vec::new();
    };

    let old_keys = old.named_keys(name);
    if let Some(old_key) = &old_keys.current {
        let versions = common_versions(old_key, &cluster_key);
        return key_properties(name, old_key, &versions)
            .into_iter()
            .zip(key_properties(name, &cluster_key, &versions))
            .filter(|(old, cluster)| old != cluster)
            .map(|(old, cluster)| KeyDifference::Property(Sides { old, cluster }))
            .collect();
    }

    // The former data has no current key of this name. That is a difference only if it had removed
    // or purged this very key. Otherwise the key is simply newer than the former data.
    let id = cluster_key.record.request_id;
    let was_removed = old.has_deleted(id)
        || old_keys
            .removed
            .iter()
            .any(|removed| removed.key.record.request_id == id);
    if was_removed {
        vec![KeyDifference::RemovedInOldData]
    } else {
        Vec::new()
    }
}

/// Returns the numbers of the versions that both keys have. A version that only one side has is
/// either added by a merge, or is newer than the former data.
fn common_versions(old: &WholeKey, cluster: &WholeKey) -> Vec<u32> {
    let mut numbers: Vec<u32> = old
        .versions
        .iter()
        .map(|(number, _)| *number)
        .filter(|number| cluster.version(*number).is_some())
        .chain([FIRST_VERSION])
        .collect();
    // Sort the numbers as text (10 before 2), because the report lists all properties of a key in
    // alphabetical order.
    numbers.sort_by_cached_key(u32::to_string);
    numbers.dedup();
    numbers
}

/// Returns the properties of `key` and of its `versions`, in the same order for every key.
fn key_properties(name: &str, key: &WholeKey, versions: &[u32]) -> Vec<KeyProperty> {
    let attributes = key.attributes.clone().unwrap_or_default();
    let mut properties = vec![
        KeyProperty::IsDisabled(key.settings.is_disabled),
        KeyProperty::Aliases(attributes.aliases),
        KeyProperty::IsProtected(attributes.is_protected),
        KeyProperty::Description(attributes.description),
        KeyProperty::Rotation(key.settings.schedule.map(|schedule| schedule.every)),
        KeyProperty::Tags(attributes.tags),
    ];

    let is_secret = StoredName::decode(name).is_secret();
    properties.extend(versions.iter().map(|&number| {
        // The first version has no record while it is enabled.
        let stage = key
            .version(number)
            .map_or(VersionStage::Used, |version| version.stage);
        if is_secret {
            KeyProperty::SecretVersion(number, status_of(stage))
        } else {
            KeyProperty::KeyVersion(number, key_version_status(stage))
        }
    }));
    properties
}

fn key_version_status(stage: VersionStage) -> KeyVersionStatus {
    match stage {
        VersionStage::Added | VersionStage::Used => KeyVersionStatus::Enabled,
        VersionStage::Disabled => KeyVersionStatus::Disabled,
        VersionStage::Removed { .. } => KeyVersionStatus::Removed,
        VersionStage::Erased => KeyVersionStatus::Erased,
    }
}
