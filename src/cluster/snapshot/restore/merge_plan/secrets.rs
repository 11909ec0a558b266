//! Plans the merge of a KV secret.
//!
//! A *source* is a secret in the snapshot, and its *counterpart* is the secret in the cluster that
//! it is compared with. *Material* is the values of a secret's versions, and the *usage* says
//! whether the secret is current or removed.
//!
//! A path has at most one *current* secret, and may also have removed ones. Secrets are stored like
//! keys, so the operations and fields here are named after keys.
//!
//! Unlike a key, a secret has no attributes, and can't include another secret. Clients read its
//! versions by their numbers, so two values under one number are a conflict, and nothing of that
//! secret is merged.

use keswick_base::secret::SecretBytes;
use keswick_crypto::secret_value::SecretValue;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::{Op, VersionRecord, VersionStage};

use super::cases::{Case, Counterpart, cases};
use super::sides::{Entry, Sides};
use super::{MergeConflict, Plan};
use crate::root_key::seals::SealError;

/// Plans the merge of the current and the removed secrets of one path.
pub(super) fn plan(sides: &Sides<'_>) -> Result<Plan, SealError> {
    let mut plan = Plan::default();
    for (source, case) in cases(sides, counterpart_of_secret)? {
        let usage = sides.snapshot.usage(source);
        match case {
            Case::InUse(counterpart) | Case::RemovedOnBothSides(counterpart) => {
                merge_into_counterpart(sides, source, counterpart, &mut plan)?;
            }
            Case::RemovedInCluster(counterpart) => {
                merge_into_counterpart(sides, source, counterpart, &mut plan)?;
                plan.found_deletion_in_cluster = true;
            }
            // The cluster has removed the source, and a newer secret has its path.
            Case::Replaced(counterpart) => {
                merge_into_counterpart(sides, source, counterpart, &mut plan)?;
                plan.report(MergeConflict::OtherSecret);
            }
            // Unlike `report`, `leave_out_material` also notes that only the snapshot has the
            // source's values.
            Case::Conflicting => plan.leave_out_material(MergeConflict::OtherSecret, usage),
            Case::PurgedAndReplaced => plan.report(MergeConflict::OtherSecret),
            Case::Purged => plan.found_deletion_in_cluster |= source.is_current(),
            Case::Missing => {
                let name = sides.name.to_owned();
                let keys = vec![sides.copy(source)?];
                plan.add_material(Op::MergeKeys { name, keys }, usage);
            }
            Case::NoCapacity => plan.leave_out_material(MergeConflict::TooMany, usage),
        }
    }

    Ok(plan)
}

/// Gives `counterpart` the versions that only `source` has. Versions that `counterpart` has deleted
/// stay deleted, which is noted in `plan.found_deletion_in_cluster`.
fn merge_into_counterpart(
    sides: &Sides<'_>,
    source: &Entry,
    counterpart: &Entry,
    plan: &mut Plan,
) -> Result<(), SealError> {
    plan.found_deletion_in_cluster |= source.is_current() && hides_version(counterpart, source);

    // Add the highest version first, so that no client takes another one for the latest.
    for (number, version) in source.later_versions().rev() {
        if counterpart.key.version(number).is_none() {
            let op = Op::MergeVersion {
                name: sides.name.to_owned(),
                key: counterpart.id(),
                number,
                record: sides.copy_version(number, version)?,
            };
            plan.add_material(op, sides.cluster.usage(counterpart));
        }
    }
    Ok(())
}

/// Looks for the secret with the ID of `source`, or else for the current secret if the source is
/// current too.
fn counterpart_of_secret<'a>(
    sides: &'a Sides<'a>,
    source: &Entry,
) -> Result<Counterpart<'a>, SealError> {
    let by_path = if source.is_current() {
        sides.cluster.current()
    } else {
        None
    };
    Ok(match sides.cluster.find(source.id()).or(by_path) {
        Some(found) if is_same_secret(sides, source, found)? => Counterpart::Same(found),
        Some(_) => Counterpart::Different,
        None => Counterpart::Absent,
    })
}

/// Returns whether two secrets agree in all versions that both have.
fn is_same_secret(
    sides: &Sides<'_>,
    source: &Entry,
    counterpart: &Entry,
) -> Result<bool, SealError> {
    // Two secrets with different IDs can be separate imports of one secret from Vault. If a version
    // is readable only in the snapshot, the cluster's import may never have had its value. Report
    // that as a conflict, not as a deletion.
    let has_same_id = source.id() == counterpart.id();
    if !has_same_id && hides_version(counterpart, source) {
        return Ok(false);
    }

    // An erased first version has lost its value, but keeps its origin, which identifies the write
    // that created it.
    let [first, other_first] = sides.open_first_versions(source, counterpart)?;
    let has_same_origin =
        decode_both(&first, &other_first).is_some_and(|(left, right)| left.origin == right.origin);
    let is_erased = source.is_first_version_erased() || counterpart.is_first_version_erased();
    let is_first_same = first == other_first || (is_erased && (has_same_id || has_same_origin));
    if !is_first_same {
        return Ok(false);
    }

    for (number, version) in source.later_versions() {
        let is_same = match counterpart.key.version(number) {
            None => true,
            // An erased version has no ciphertext, so compare the requests that created the two.
            Some(other) if other.sealed.is_empty() || version.sealed.is_empty() => {
                other.request_id == version.request_id
            }
            Some(other) => {
                let [value, other_value] =
                    sides.open_both(number, &version.sealed, &other.sealed)?;
                decode_both(&value, &other_value)
                    .is_some_and(|(left, right)| left.json == right.json)
            }
        };
        if !is_same {
            return Ok(false);
        }
    }
    Ok(true)
}

fn decode_both<'a>(
    left: &'a SecretBytes,
    right: &'a SecretBytes,
) -> Option<(SecretValue<'a>, SecretValue<'a>)> {
    SecretValue::decode(left.expose()).zip(SecretValue::decode(right.expose()))
}

/// Returns whether `counterpart` has deleted or destroyed a version that is readable in `source`.
fn hides_version(counterpart: &Entry, source: &Entry) -> bool {
    let is_readable =
        |version: &VersionRecord| matches!(version.stage, VersionStage::Added | VersionStage::Used);

    counterpart.key.versions.iter().any(|(number, version)| {
        let is_readable_in_source = match source.key.version(*number) {
            Some(source_version) => is_readable(source_version),
            // The first version has no record while it is readable.
            None => *number == FIRST_VERSION,
        };
        is_readable_in_source && !is_readable(version)
    })
}
