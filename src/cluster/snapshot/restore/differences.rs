//! Compares a node's data from before a takeover with the cluster. Either side may have the newer
//! change, so only the operator can decide about a difference that is not a missing key.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use keswick_base::stored_name::StoredName;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::{State, VersionStage, WholeKey};
use keswick_wire::diagnosis::FormerSnapshot;

use super::MergeConflict;
use super::merge::compare;
use crate::root_key::seals::RecordSealer;
use crate::secrets::status_of;
use crate::snapshot::open::{OpenSnapshotError, OpenedSnapshot};

/// Maximum number of differences that are described for one file.
const DIFFERENCES_MAX: usize = 200;

/// Maximum number of characters of a value in the description of a difference.
const VALUE_CHARS_MAX: usize = 300;

/// Compares the snapshot `file` with the state of the `cluster`. Blocks.
pub fn compare_former_snapshot(
    file: &Path,
    cluster: &State,
    seals: &RecordSealer,
) -> FormerSnapshot {
    let compared = compare_file(file, cluster, seals).unwrap_or_else(|error| FormerSnapshot {
        error: Some(error.to_string()),
        ..FormerSnapshot::default()
    });
    FormerSnapshot {
        file: file.display().to_string(),
        ..compared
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

    let mut found = FormerSnapshot::default();
    let lines = &mut found.differences;
    describe(&access_rules(old), &access_rules(cluster), lines);

    if !cluster.keys_elsewhere() {
        let report = compare(old, cluster, seals)?;
        // After the takeover, the cluster purges removed keys that the file still has.
        let removed = report
            .removed
            .difference(&report.missing)
            .filter(|_| cluster.awaits_merge());
        found.missing = report.missing.len() + removed.count();

        if report
            .reasons
            .iter()
            .any(|reason| *reason != MergeConflict::OtherAwsSecrets)
        {
            found.conflicts = report.conflicts.len();
            lines.extend(
                report
                    .conflicts
                    .iter()
                    .map(|name| format!("{}: conflicts with the cluster", subject(name))),
            );
        }

        lines.extend(
            report
                .deleted
                .iter()
                // `describe_key` names the deleted versions of a current secret.
                .filter(|name| StoredName::decode(name).is_key() || cluster.key(name).is_none())
                .map(|name| match cluster.key(name) {
                    Some(_) => {
                        subject(name) + ": the old data has versions that the cluster has removed"
                    }
                    None => subject(name) + ": in use in the old data, removed in the cluster",
                }),
        );

        found.differing_secrets = report
            .deleted
            .union(&report.conflicts)
            .filter(|name| StoredName::decode(name).is_secret())
            .count();

        for name in cluster.key_names() {
            describe_key(name, old, cluster, lines);
        }
    }

    if let Some(more @ 1..) = lines.len().checked_sub(DIFFERENCES_MAX) {
        lines.truncate(DIFFERENCES_MAX);
        lines.push(format!("and {more} more"));
    }
    Ok(found)
}

/// Returns the words for the key or the secret with the stored `name`.
fn subject(name: &str) -> String {
    match StoredName::decode(name) {
        StoredName::Key(name) => format!("key {name}"),
        StoredName::Secret(path) => format!("KV secret {path}"),
    }
}

/// Descriptions of values, by their subjects.
type Properties = BTreeMap<String, String>;

/// Adds a line for each subject whose values differ.
fn describe(old: &Properties, cluster: &Properties, lines: &mut Vec<String>) {
    for subject in old.keys().chain(cluster.keys()).collect::<BTreeSet<_>>() {
        let [old, own] =
            [old, cluster].map(|side| side.get(subject).map_or("absent", String::as_str));
        if old != own {
            lines.push(format!(
                "{subject}: {old:.VALUE_CHARS_MAX$} in the old data, {own:.VALUE_CHARS_MAX$} in \
                 the cluster"
            ));
        }
    }
}

fn access_rules(state: &State) -> Properties {
    let policies = state.policies().map(|(name, policy)| {
        let [allow, deny] = [&policy.allow, &policy.deny].map(BTreeSet::from_iter);
        (
            format!("policy {name}"),
            format!("allows {allow:?} and denies {deny:?}"),
        )
    });

    let identities = state.identities().map(|(identity, record)| {
        (
            format!("identity {identity}"),
            format!("has the policy {}", record.policy),
        )
    });

    policies.chain(identities).collect()
}

/// Adds the differences of the key that the cluster uses under `name`, if there is one.
fn describe_key(name: &str, old: &State, cluster: &State, lines: &mut Vec<String>) {
    let Some(own) = cluster.named_keys(name).current else {
        return;
    };

    let former = old.named_keys(name);
    let id = own.record.request_id;
    if let Some(key) = former.current {
        // A version that only one side has is either added by a merge, or is newer than the old
        // data.
        let numbers = key
            .versions
            .iter()
            .map(|(number, _)| *number)
            .filter(|number| own.version(*number).is_some())
            .chain([FIRST_VERSION])
            .collect::<BTreeSet<_>>();
        describe(
            &key_properties(name, &key, &numbers),
            &key_properties(name, &own, &numbers),
            lines,
        );
    } else if old.has_deleted(id)
        || former
            .removed
            .iter()
            .any(|removed| removed.key.record.request_id == id)
    {
        lines.push(subject(name) + ": removed in the old data, in use in the cluster");
    }
}

fn key_properties(name: &str, key: &WholeKey, versions: &BTreeSet<u32>) -> Properties {
    let attributes = key.attributes.clone().unwrap_or_default();
    let state = if key.settings.is_disabled {
        "disabled"
    } else {
        "enabled"
    };
    let protection = if attributes.is_protected { "on" } else { "off" };

    let own = [
        ("", state.to_owned()),
        (
            ", rotation",
            key.settings
                .schedule
                .map_or("manual".to_owned(), |schedule| {
                    format!("every {}h", schedule.every)
                }),
        ),
        (", deletion protection", protection.to_owned()),
        (", aliases", format!("{:?}", attributes.aliases)),
        (", tags", format!("{:?}", attributes.tags)),
        (", description", format!("{:?}", attributes.description)),
    ];

    let versions = versions.iter().map(|number| {
        let stage = match key.version(*number).map(|version| version.stage) {
            stage if StoredName::decode(name).is_secret() => {
                status_of(stage.unwrap_or(VersionStage::Used)).as_str()
            }
            None | Some(VersionStage::Added | VersionStage::Used) => "enabled",
            Some(VersionStage::Disabled) => "disabled",
            Some(VersionStage::Removed { .. }) => "removed",
            Some(VersionStage::Erased) => "erased",
        };
        (
            format!("{}, version {number}", subject(name)),
            stage.to_owned(),
        )
    });

    own.into_iter()
        .map(|(part, value)| (subject(name) + part, value))
        .chain(versions)
        .collect()
}
