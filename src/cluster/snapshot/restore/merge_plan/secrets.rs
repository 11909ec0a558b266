//! Plans the merge of a KV secret.
//!
//! Each secret of a path is an [`Entry`]. A version of a secret is *readable* until a client
//! deletes it. It is erased once its value is gone for good.
//!
//! Secrets are stored like keys, so the operations and fields here are named after keys.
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
        // The plan records material that only the snapshot has, so that callers know whether the
        // snapshot is still needed. `usage` says whether that concerns a current or a removed
        // secret.
        let usage = sides.snapshot.usage(source);
        match case {
            // The cluster has the snapshot entry as its current secret, or both sides have removed
            // it.
            Case::InUse(counterpart) | Case::RemovedOnBothSides(counterpart) => {
                merge_into_counterpart(sides, source, counterpart, &mut plan)?;
            }
            // Only the cluster has removed the snapshot entry. It stays removed.
            Case::RemovedInCluster(counterpart) => {
                merge_into_counterpart(sides, source, counterpart, &mut plan)?;
                plan.found_deletion_in_cluster = true;
            }
            // The cluster has removed the snapshot entry, and a newer secret has its path.
            Case::Replaced(counterpart) => {
                merge_into_counterpart(sides, source, counterpart, &mut plan)?;
                plan.report(MergeConflict::OtherSecret);
            }
            // The cluster's secret with this ID or path has other values.
            Case::Conflicting => plan.leave_out_material(MergeConflict::OtherSecret, usage),
            // The cluster has purged the snapshot entry, and a newer secret has its path.
            Case::PurgedAndReplaced => plan.report(MergeConflict::OtherSecret),
            // The cluster remembers having purged the snapshot entry, so the merge doesn't bring it
            // back.
            Case::Purged => plan.found_deletion_in_cluster |= source.is_current(),
            // The cluster neither has the snapshot entry nor remembers having deleted it.
            Case::Missing => {
                let name = sides.name.to_owned();
                let keys = vec![sides.copy(source)?];
                plan.store_material(Op::MergeKeys { name, keys }, usage);
            }
            // The path already has as many removed secrets as are allowed.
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
    plan.found_deletion_in_cluster |=
        source.is_current() && has_deleted_version(counterpart, source);

    // Add the highest version first, so that no client takes another one for the latest.
    for (number, version) in source.later_versions().rev() {
        if counterpart.key.version(number).is_none() {
            let op = Op::MergeVersion {
                name: sides.name.to_owned(),
                key: counterpart.id(),
                number,
                record: sides.copy_version(number, version)?,
            };
            plan.store_material(op, sides.cluster.usage(counterpart));
        }
    }
    Ok(())
}

/// Looks for the secret with the ID of `source`, or else for the current secret if the snapshot
/// entry is current too.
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
    // Two secrets with different IDs can be separate imports of one secret from Vault. A version
    // that Vault had already deleted is imported without its value. So if only the snapshot can
    // read a version, the cluster may never have had that value. Treat the secrets as different, so
    // that the operator gets a conflict.
    let has_same_id = source.id() == counterpart.id();
    if !has_same_id && has_deleted_version(counterpart, source) {
        return Ok(false);
    }

    if !is_first_version_same(sides, source, counterpart)? {
        return Ok(false);
    }
    for (number, version) in source.later_versions() {
        if let Some(other) = counterpart.key.version(number)
            && !is_later_version_same(sides, number, version, other)?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether two secrets have the same first version.
fn is_first_version_same(
    sides: &Sides<'_>,
    source: &Entry,
    counterpart: &Entry,
) -> Result<bool, SealError> {
    let [first, other_first] = sides.open_first_versions(source, counterpart)?;
    if first == other_first {
        return Ok(true);
    }

    // Erasing a first version leaves a placeholder without the value. The placeholder keeps the
    // origin of the secret.
    let is_erased = source.is_first_version_erased() || counterpart.is_first_version_erased();
    let has_same_origin =
        decode_both(&first, &other_first).is_some_and(|(left, right)| left.origin == right.origin);
    Ok(is_erased && (source.id() == counterpart.id() || has_same_origin))
}

/// Returns whether both sides have the same version `number`, which is not the first one.
fn is_later_version_same(
    sides: &Sides<'_>,
    number: u32,
    in_snapshot: &VersionRecord,
    in_cluster: &VersionRecord,
) -> Result<bool, SealError> {
    // Erasing a later version leaves no placeholder, so compare the requests that created the two.
    if in_snapshot.sealed.is_empty() || in_cluster.sealed.is_empty() {
        return Ok(in_snapshot.request_id == in_cluster.request_id);
    }

    let [value, other_value] = sides.open_both(number, &in_snapshot.sealed, &in_cluster.sealed)?;
    let has_same_json =
        decode_both(&value, &other_value).is_some_and(|(left, right)| left.json == right.json);
    Ok(has_same_json)
}

fn decode_both<'a>(
    left: &'a SecretBytes,
    right: &'a SecretBytes,
) -> Option<(SecretValue<'a>, SecretValue<'a>)> {
    SecretValue::decode(left.expose()).zip(SecretValue::decode(right.expose()))
}

/// Returns whether `counterpart` has deleted a version that is readable in `source`. The version
/// may or may not be erased.
fn has_deleted_version(counterpart: &Entry, source: &Entry) -> bool {
    // All other stages are steps of a deletion.
    let is_readable =
        |version: &VersionRecord| matches!(version.stage, VersionStage::Added | VersionStage::Used);

    counterpart.key.versions.iter().any(|(number, version)| {
        let is_readable_in_source = match source.key.version(*number) {
            Some(source_version) => is_readable(source_version),
            // The list of versions includes the first one only after it was deleted.
            None => *number == FIRST_VERSION,
        };
        is_readable_in_source && !is_readable(version)
    })
}
