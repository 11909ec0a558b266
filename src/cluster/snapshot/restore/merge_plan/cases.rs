//! Names the situation of each [`Entry`] of the snapshot. Nothing here changes a plan.
//!
//! To add a rule of the merge, add a case here. The compiler then lists its actions in `keys.rs`
//! and `secrets.rs`.

use keswick_base::limits::KEY_REMOVED_MAX;
use keswick_state_machine::{ADDED_KEYS_MAX, RequestId};

use super::key_comparison::{diverged_versions, is_same_key};
use super::sides::{Entry, Sides, Usage};
use crate::root_key::seals::SealError;

/// The *counterpart*: the cluster's entry that a [snapshot entry](Sides::snapshot) is compared
/// with.
pub(super) enum Counterpart<'a> {
    /// The cluster has the same key or secret. Either side may have further versions.
    Same(&'a Entry),
    /// The counterpart has other material.
    Different,
    Absent,
}

/// The situation of a snapshot entry that is not an added key. An [`Entry`] is its counterpart.
#[derive(Clone, Copy)]
pub(super) enum Case<'a> {
    /// The cluster uses the snapshot entry, whether or not the snapshot does.
    InUse(&'a Entry),
    /// Both sides have removed the snapshot entry.
    RemovedOnBothSides(&'a Entry),
    /// The snapshot entry is current, but the cluster has removed it. Its name is free.
    RemovedInCluster(&'a Entry),
    /// The snapshot entry is current, but the cluster has removed it, and has used its name again.
    Replaced(&'a Entry),
    /// The cluster's key with the snapshot entry's ID or name has other material.
    Conflicting,
    /// The cluster has deleted the snapshot entry for good, and has used its name again.
    PurgedAndReplaced,
    /// The cluster has deleted the snapshot entry for good.
    Purged,
    /// The cluster knows nothing of the snapshot entry.
    Missing,
    /// The snapshot entry is removed and missing, but its name has as many removed keys as are
    /// allowed.
    NoCapacity,
}

/// The situation of a snapshot entry that is an added key. An [`Entry`] is its counterpart.
#[derive(Clone, Copy)]
pub(super) enum AddedCase<'a> {
    /// The cluster has the snapshot entry as part of the same owner.
    Attached(&'a Entry),
    /// The cluster has the snapshot entry, but not as part of that owner.
    Detached(&'a Entry),
    /// The cluster has a key with the snapshot entry's ID, but with other material in a version.
    Conflicting { is_attached: bool },
    /// The cluster has deleted the snapshot entry for good.
    Purged,
    /// The cluster knows nothing of the snapshot entry.
    Missing,
    /// The snapshot entry is missing, but its owner has as many added keys as are allowed.
    NoCapacity,
}

/// Returns each snapshot entry that is not an added key with its case. `find` looks for a
/// counterpart.
pub(super) fn cases<'a>(
    sides: &'a Sides<'a>,
    find: fn(&'a Sides<'a>, &Entry) -> Result<Counterpart<'a>, SealError>,
) -> Result<Vec<(&'a Entry, Case<'a>)>, SealError> {
    let cluster = &sides.cluster;
    let mut removed_count = cluster
        .without_owner()
        .filter(|entry| !entry.is_current())
        .count();

    let mut cases = Vec::new();
    for source in sides.snapshot.without_owner() {
        // A key that the cluster remembers as deleted, and doesn't keep as a removed key, is
        // purged.
        let is_purged =
            cluster.state.has_deleted(source.id()) && cluster.find(source.id()).is_none();
        let case = match find(sides, source)? {
            Counterpart::Same(entry) if cluster.usage(entry) == Usage::InUse => Case::InUse(entry),
            Counterpart::Same(entry) if !source.is_current() => Case::RemovedOnBothSides(entry),
            Counterpart::Same(entry) if cluster.current().is_some() => Case::Replaced(entry),
            Counterpart::Same(entry) => Case::RemovedInCluster(entry),
            Counterpart::Different if is_purged => Case::PurgedAndReplaced,
            Counterpart::Different => Case::Conflicting,
            Counterpart::Absent if is_purged => Case::Purged,
            Counterpart::Absent if source.is_current() => Case::Missing,
            Counterpart::Absent if removed_count >= KEY_REMOVED_MAX => Case::NoCapacity,
            Counterpart::Absent => {
                // The merge will store one more removed key under this name.
                removed_count += 1;
                Case::Missing
            }
        };
        cases.push((source, case));
    }
    Ok(cases)
}

/// Looks for the counterpart of a key: the key with its ID, or the current key if the snapshot
/// entry is current too.
pub(super) fn counterpart_of_key<'a>(
    sides: &'a Sides<'a>,
    source: &Entry,
) -> Result<Counterpart<'a>, SealError> {
    let by_id = sides.cluster.find(source.id());
    let by_name = if source.is_current() {
        sides.cluster.current()
    } else {
        None
    };

    let is_added_key = by_id.is_some_and(|entry| entry.owner().is_some());
    let candidates = if is_added_key {
        // The cluster has attached the snapshot entry to another key, so only the ID identifies it.
        [by_id, None]
    } else {
        // Try the name first. A key that was migrated out of the cluster and back is current under
        // a new ID, while its former ID may belong to a removed copy.
        [by_name, by_id]
    };
    for candidate in candidates.into_iter().flatten() {
        if is_same_key(sides, source, candidate)? {
            return Ok(Counterpart::Same(candidate));
        }
    }

    Ok(match by_id.or(by_name) {
        Some(_) => Counterpart::Different,
        None => Counterpart::Absent,
    })
}

/// Returns each of the added keys `sources` with its case. They belong to the cluster's key
/// `owner`.
pub(super) fn added_cases<'a>(
    sides: &'a Sides<'a>,
    sources: impl Iterator<Item = &'a Entry>,
    owner: RequestId,
) -> Result<Vec<(&'a Entry, AddedCase<'a>)>, SealError> {
    let cluster = &sides.cluster;
    let mut added_count = cluster.added_to(owner).count();

    let mut cases = Vec::new();
    for source in sources {
        let case = match cluster.find(source.id()) {
            Some(counterpart) => {
                let is_attached = counterpart.owner_or_id() == owner;
                let is_same = is_same_key(sides, source, counterpart)?
                    && diverged_versions(sides, source, counterpart)?.is_empty();
                match (is_same, is_attached) {
                    (true, true) => AddedCase::Attached(counterpart),
                    (true, false) => AddedCase::Detached(counterpart),
                    (false, _) => AddedCase::Conflicting { is_attached },
                }
            }
            None if cluster.state.has_deleted(source.id()) => AddedCase::Purged,
            None if added_count >= ADDED_KEYS_MAX => AddedCase::NoCapacity,
            None => {
                // The merge will add one more key to this owner.
                added_count += 1;
                AddedCase::Missing
            }
        };
        cases.push((source, case));
    }
    Ok(cases)
}
