//! Plans how to merge a snapshot file into a cluster, one name at a time.
//!
//! What exists only in the snapshot keeps its settings. If both sides have a key or version, the
//! cluster's settings win. A plan contains only the changes that are possible now, so the caller
//! plans again until none are left.
//!
//! Start with [`cases`], which names the situation of each key. [`keys`] and [`secrets`] have the
//! action for each case. They work on an [`Entry`](sides::Entry) of each of the two [`Sides`].

mod cases;
mod conflict;
mod copies;
mod key_comparison;
mod keys;
mod secrets;
mod sides;

use std::collections::BTreeSet;

use keswick_base::stored_name::StoredName;
use keswick_state_machine::{Op, RequestId, State};

pub use self::conflict::MergeConflict;
use self::sides::Sides;
pub(super) use self::sides::Usage;
use super::aws_secret_records::is_record_of_other_history;
use crate::root_key::seals::{RecordSealer, SealError};

/// The next changes to apply for one name, and what the comparison has found.
#[derive(Default, Debug)]
pub(crate) struct Plan {
    pub(crate) steps: Vec<Step>,
    /// Whether the cluster has deleted a key, secret or version that is still in use in the
    /// snapshot. The merge doesn't undo that. If the cluster has used the name again, that is a
    /// conflict instead.
    pub(super) found_deletion_in_cluster: bool,
    pub(crate) conflicts: BTreeSet<MergeConflict>,
    /// Whether the snapshot has material of a key in use that the cluster neither has nor remembers
    /// having deleted. The snapshot may then hold its only copy, and must be kept.
    ///
    /// A key that both sides have counts as in use if the cluster uses it.
    pub(crate) has_unknown_material: bool,
    /// Whether a key that is removed, in the snapshot or in the cluster, has material that only the
    /// snapshot knows.
    pub(crate) has_unknown_removed_material: bool,
    /// Whether the cluster lacks settings that the snapshot has for a key in use. There are three
    /// cases:
    ///
    /// * The key has attributes only in the snapshot.
    /// * The key has an added key in the snapshot. The cluster has both keys, but not their link.
    /// * The key records a change to the credentials of AWS KMS clients, and is left out.
    pub(crate) cluster_lacks_settings: bool,
}

/// One planned change.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) op: Op,
    /// The original request ID from the snapshot. Set for operations that store their request ID in
    /// the record they create.
    pub(crate) request_id: Option<RequestId>,
    /// Whether the changed key is in use in the cluster.
    pub(super) usage: Usage,
}

impl Plan {
    /// Adds a step that changes only settings.
    fn change_settings(&mut self, op: Op, usage: Usage) {
        self.steps.push(Step {
            op,
            request_id: None,
            usage,
        });
    }

    /// Adds a step that gives the cluster a key or a version.
    fn store_material(&mut self, op: Op, usage: Usage) {
        self.note_unknown_material(usage);
        self.steps.push(Step {
            op,
            request_id: None,
            usage,
        });
    }

    /// Like [`Self::store_material`], for an `op` that must be proposed under its original request
    /// ID.
    fn store_material_with_request_id(&mut self, op: Op, request_id: RequestId, usage: Usage) {
        self.note_unknown_material(usage);
        self.steps.push(Step {
            op,
            request_id: Some(request_id),
            usage,
        });
    }

    /// Reports that `conflict` prevents a key or a version from being merged.
    fn leave_out_material(&mut self, conflict: MergeConflict, usage: Usage) {
        self.note_unknown_material(usage);
        self.report(conflict);
    }

    fn report(&mut self, conflict: MergeConflict) {
        self.conflicts.insert(conflict);
    }

    fn note_unknown_material(&mut self, usage: Usage) {
        match usage {
            Usage::InUse => self.has_unknown_material = true,
            Usage::Removed => self.has_unknown_removed_material = true,
        }
    }
}

/// Plans the next changes needed to merge the stored `name` from `snapshot` into `cluster`.
pub(crate) fn plan(
    snapshot: &State,
    cluster: &State,
    seals: &RecordSealer,
    name: &str,
) -> Result<Plan, SealError> {
    // Each change to the credentials of AWS KMS clients is stored as a key. Skip such a key if it
    // doesn't continue the cluster's own changes, because it would invalidate the credentials that
    // the clients have.
    if is_record_of_other_history(snapshot, cluster, seals, name)? {
        return Ok(Plan {
            conflicts: [MergeConflict::OtherAwsSecrets].into(),
            cluster_lacks_settings: true,
            ..Plan::default()
        });
    }

    let sides = Sides::new(snapshot, cluster, seals, name);
    match StoredName::decode(name) {
        StoredName::Key(_) => keys::plan(&sides),
        StoredName::Secret(_) => secrets::plan(&sides),
    }
}

#[cfg(test)]
mod tests;
