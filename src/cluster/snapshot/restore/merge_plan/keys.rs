//! Plans the merge of a key, with one action for each of its [`Case`]s. The merge plans again after
//! it has committed a plan, so the next plan can finish what this one leaves out. Here, the
//! [added keys](keswick_state_machine::RemovedStage::Added) of a key are called its parts.
//!
//! A plan has steps, and records what the cluster lacks or has deleted. From that, callers decide
//! whether the snapshot is still needed. A loss matters more for a key in use than for a removed
//! one, so each finding comes with a [`Usage`].

use std::collections::BTreeSet;

use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::{
    KeyAttributes, KeyRecord, KeySettings, MergedKey, MergedRecord, Op, RequestId, State,
    VersionRecord, VersionStage,
};

use super::cases::{AddedCase, Case, added_cases, cases, counterpart_of_key};
use super::key_comparison::diverged_versions;
use super::sides::{Entry, Sides, Usage};
use super::{MergeConflict, Plan};
use crate::root_key::seals::SealError;

/// Plans the merge of all keys of one name.
pub(super) fn plan(sides: &Sides<'_>) -> Result<Plan, SealError> {
    let mut planner = Planner {
        sides,
        plan: Plan::default(),
    };
    for (source, case) in cases(sides, counterpart_of_key)? {
        planner.merge(source, case)?;
    }
    Ok(planner.plan)
}

struct Planner<'a> {
    sides: &'a Sides<'a>,
    plan: Plan,
}

/// The attributes of a snapshot entry, checked against the cluster.
struct CheckedAttributes {
    /// The attributes without the aliases that the cluster already uses.
    attributes: KeyAttributes,
    has_taken_alias: bool,
    /// Whether the cluster has space for `attributes`.
    fits: bool,
}

impl Planner<'_> {
    /// Adds the steps and conflicts for `source` to the plan, according to its `case`.
    fn merge(&mut self, source: &Entry, case: Case<'_>) -> Result<(), SealError> {
        let source_usage = self.sides.snapshot.usage(source);
        match case {
            Case::InUse(counterpart) | Case::RemovedOnBothSides(counterpart) => {
                self.merge_into_counterpart(source, counterpart)?;
            }
            Case::RemovedInCluster(counterpart) => {
                self.merge_into_counterpart(source, counterpart)?;
                self.plan.found_deletion_in_cluster = true;
            }
            // The cluster has removed the snapshot entry, and a newer key has its name. The
            // conflict asks the operator to add the snapshot entry to that key.
            Case::Replaced(counterpart) => {
                self.merge_into_counterpart(source, counterpart)?;
                self.plan.report(MergeConflict::NotAdded);
            }
            // The cluster's key with this ID or name has other material.
            Case::Conflicting => self
                .plan
                .leave_out_material(MergeConflict::OtherKey, source_usage),
            // A merge doesn't bring back a key whose purge the cluster still remembers. That is a
            // conflict only if a newer key has its name.
            Case::PurgedAndReplaced => self.plan.report(MergeConflict::PurgedKey),
            Case::Purged => self.plan.found_deletion_in_cluster |= source_usage == Usage::InUse,
            Case::Missing => self.create(source, source_usage)?,
            // The name already has as many removed keys as are allowed.
            Case::NoCapacity => self
                .plan
                .leave_out_material(MergeConflict::TooMany, source_usage),
        }

        Ok(())
    }

    /// Creates `source` together with its parts.
    fn create(&mut self, source: &Entry, source_usage: Usage) -> Result<(), SealError> {
        let sides = self.sides;
        self.report_attributes_of_new_key(source, source_usage);

        let parts = sides.snapshot.added_to(source.id()).collect::<Vec<_>>();
        let mut keys = vec![sides.copy(source)?];
        keys.extend(self.merge_parts(&parts, source.id(), source_usage)?);

        self.store(keys, source_usage);
        Ok(())
    }

    /// Gives `counterpart` the attributes, versions and parts that only `source` has.
    ///
    /// Versions have *diverged* if the two keys have different material under one number. The
    /// counterpart keeps its own. The snapshot entry's diverged versions become one more part, so
    /// that they decrypt too.
    fn merge_into_counterpart(
        &mut self,
        source: &Entry,
        counterpart: &Entry,
    ) -> Result<(), SealError> {
        let sides = self.sides;
        let counterpart_usage = sides.cluster.usage(counterpart);

        let diverged = diverged_versions(sides, source, counterpart)?;
        // A part never signs, so the snapshot entry's diverged versions will only verify
        // signatures. The operator must know that.
        let is_signing_key = source.key.record.signing_type().is_some();
        if !diverged.is_empty() && is_signing_key && counterpart_usage == Usage::InUse {
            self.plan.report(MergeConflict::OtherSigningVersion);
        }

        let mut without_diverged = source.clone();
        without_diverged
            .key
            .versions
            .retain(|(number, _)| !diverged.contains(number));
        self.merge_attributes_and_versions(&without_diverged, counterpart, counterpart_usage)?;

        let diverged_part = sides.versions_as_added_key(source, &diverged)?;
        let mut parts = sides.snapshot.added_to(source.id()).collect::<Vec<_>>();
        if let Some(part) = &diverged_part {
            parts.push(part);
        }

        // Parts can't be nested. If the counterpart is itself a part, they go to its owner.
        let owner = counterpart.owner_or_id();
        let missing = self.merge_parts(&parts, owner, counterpart_usage)?;
        self.store(missing, counterpart_usage);
        Ok(())
    }

    /// Merges the parts `sources` into the cluster's key `owner`, which has `owner_usage`. Returns
    /// copies of the missing ones, which the caller must store.
    fn merge_parts(
        &mut self,
        sources: &[&Entry],
        owner: RequestId,
        owner_usage: Usage,
    ) -> Result<Vec<MergedKey>, SealError> {
        let mut missing = Vec::new();
        for (source, case) in added_cases(self.sides, sources.iter().copied(), owner)? {
            match case {
                AddedCase::Attached(counterpart) => {
                    self.merge_attributes_and_versions(source, counterpart, owner_usage)?;
                }
                // The counterpart is not part of `owner`, so it counts as removed even if `owner`
                // is in use.
                AddedCase::Detached(counterpart) => {
                    self.merge_attributes_and_versions(source, counterpart, Usage::Removed)?;
                    self.report_detached(owner_usage);
                }
                AddedCase::Conflicting { is_attached } => {
                    self.plan
                        .leave_out_material(MergeConflict::OtherKey, owner_usage);
                    if !is_attached {
                        self.report_detached(owner_usage);
                    }
                }
                AddedCase::Purged => {
                    self.plan.found_deletion_in_cluster |= owner_usage == Usage::InUse;
                }
                AddedCase::Missing => {
                    self.report_attributes_of_new_key(source, owner_usage);
                    missing.push(self.sides.copy_as_added(source, owner)?);
                }
                AddedCase::NoCapacity => {
                    self.plan
                        .leave_out_material(MergeConflict::TooMany, owner_usage);
                }
            }
        }

        Ok(missing)
    }

    /// Reports that the cluster has a key, but not as part of the owner that it has in the
    /// snapshot. The conflict asks the operator to add it. Does nothing unless the owner is in use.
    fn report_detached(&mut self, owner_usage: Usage) {
        if owner_usage == Usage::InUse {
            // The link between a part and its owner counts as a setting.
            self.plan.cluster_lacks_settings = true;
            self.plan.report(MergeConflict::NotAdded);
        }
    }

    /// Stores the new `keys` in one step. Prefers `CreateKey` for a single key, because `MergeKeys`
    /// needs a higher feature level.
    fn store(&mut self, keys: Vec<MergedKey>, usage: Usage) {
        let name = self.sides.name.to_owned();
        if let [key] = &keys[..]
            && let Some(record) = self.record_for_create_key(key)
        {
            let id = record.request_id;
            self.plan
                .store_material_with_request_id(Op::CreateKey { name, record }, id, usage);
        } else if !keys.is_empty() {
            self.plan
                .store_material(Op::MergeKeys { name, keys }, usage);
        }
    }

    /// Returns the record of `key` if `CreateKey`, which every feature level supports, can store
    /// it. The next plan then adds all later versions.
    fn record_for_create_key(&self, key: &MergedKey) -> Option<KeyRecord> {
        let MergedRecord::Current(record, settings) = &key.record else {
            return None;
        };

        // `CreateKey` stores a key with default settings, whose first version encrypts. A version
        // that was imported from Vault can't encrypt.
        let is_plain = *settings == KeySettings::default()
            && is_first_version_enabled(key)
            && !record.is_imported();

        // `CreateKey` is proposed with the key's ID as its request ID. The cluster rejects a
        // request ID again if it has rejected it before.
        let was_rejected = self.sides.cluster.state.has_rejected(record.request_id);

        (is_plain && !was_rejected && !self.accepts_only_merge_ops()).then(|| record.clone())
    }

    /// Returns whether the cluster rejects `CreateKey` and `AddVersion`. It does so after it has
    /// lost a [site](keswick_state_machine::Sites), while it waits for that site's keys to be
    /// merged.
    fn accepts_only_merge_ops(&self) -> bool {
        self.sides.cluster.state.awaits_merge()
    }

    /// Gives `counterpart` the attributes and versions that it lacks, and notes in the plan if it
    /// has removed a version that `source` still has.
    fn merge_attributes_and_versions(
        &mut self,
        source: &Entry,
        counterpart: &Entry,
        usage: Usage,
    ) -> Result<(), SealError> {
        self.merge_attributes(source, counterpart, usage);
        if usage == Usage::InUse && has_removed_version(counterpart, source) {
            self.plan.found_deletion_in_cluster = true;
        }
        self.merge_versions(source, counterpart, usage)
    }

    /// Copies the attributes of `source` if `counterpart` never had any.
    fn merge_attributes(&mut self, source: &Entry, counterpart: &Entry, usage: Usage) {
        if counterpart.key.attributes.is_some() {
            return;
        }
        let key = counterpart.id();
        let Some(checked) = self.check_attributes(source, key) else {
            return;
        };

        self.report_attributes(&checked, usage);
        if checked.fits {
            let op = Op::MergeAttributes {
                name: self.sides.name.to_owned(),
                key,
                attributes: checked.attributes,
            };
            self.plan.change_settings(op, usage);
        }
    }

    /// Copies the versions that `counterpart` lacks, and activates those that an earlier plan has
    /// copied.
    ///
    /// A new version first has the stage `Added`, in which it only decrypts. Its activation changes
    /// the stage to `Used`, in which it can encrypt too.
    fn merge_versions(
        &mut self,
        source: &Entry,
        counterpart: &Entry,
        usage: Usage,
    ) -> Result<(), SealError> {
        let name = self.sides.name;
        let key = counterpart.id();
        for (number, version) in source.later_versions() {
            let Some(cluster_version) = counterpart.key.version(number) else {
                self.copy_missing_version(counterpart, number, version, usage)?;
                continue;
            };

            let awaits_activation =
                version.stage == VersionStage::Used && cluster_version.stage == VersionStage::Added;
            if awaits_activation && counterpart.is_current() {
                let name = name.to_owned();
                self.plan
                    .change_settings(Op::UseVersion { name, key, number }, Usage::InUse);
            }
        }
        Ok(())
    }

    /// Adds the step that gives `counterpart` the snapshot's version `number`.
    fn copy_missing_version(
        &mut self,
        counterpart: &Entry,
        number: u32,
        version: &VersionRecord,
        usage: Usage,
    ) -> Result<(), SealError> {
        // All members must have a version before it encrypts, so a later plan activates it.
        let mut record = self.sides.copy_version(number, version)?;
        let would_encrypt = counterpart.is_current()
            && record.stage == VersionStage::Used
            && number > counterpart.key.encrypting_version();
        if would_encrypt {
            record.stage = VersionStage::Added;
        }

        let name = self.sides.name.to_owned();
        let key = counterpart.id();
        if self.can_append_version(counterpart, number) {
            let op = Op::AddVersion {
                name,
                key,
                number,
                record,
            };
            self.plan
                .store_material_with_request_id(op, version.request_id, usage);
        } else {
            let op = Op::MergeVersion {
                name,
                key,
                number,
                record,
            };
            self.plan.store_material(op, usage);
        }
        Ok(())
    }

    /// Returns whether `AddVersion` can store the version `number`: `counterpart` is the current
    /// key, `number` comes after all its versions, and the cluster awaits no merge.
    fn can_append_version(&self, counterpart: &Entry, number: u32) -> bool {
        let cluster = self.sides.cluster.state;
        // The versions of the key's parts count too. `None` means that the name has no current key.
        let is_above_existing_versions = cluster
            .next_version(self.sides.name)
            .is_none_or(|next| number >= next);
        counterpart.is_current() && is_above_existing_versions && !self.accepts_only_merge_ops()
    }

    /// Reports the conflicts that the attributes of `source` will have. Only the next plan copies
    /// the attributes, once the key exists.
    fn report_attributes_of_new_key(&mut self, source: &Entry, usage: Usage) {
        if let Some(checked) = self.check_attributes(source, source.id()) {
            self.report_attributes(&checked, usage);
        }
    }

    /// Checks which attributes of `source` the cluster's `key` can get. Returns `None` if the
    /// snapshot entry has no attributes.
    fn check_attributes(&self, source: &Entry, key: RequestId) -> Option<CheckedAttributes> {
        let mut attributes = source.key.attributes.clone()?;

        let alias_count = attributes.aliases.len();
        attributes
            .aliases
            .retain(|alias| !self.is_alias_taken(alias));
        let has_taken_alias = attributes.aliases.len() < alias_count;

        let cluster = self.sides.cluster.state;
        let fits = cluster
            .check_attribute_limits(self.sides.name, key, &attributes)
            .is_ok();
        Some(CheckedAttributes {
            attributes,
            has_taken_alias,
            fits,
        })
    }

    /// Notes in the plan that the cluster lacks the `checked` attributes, and reports a conflict
    /// for those that it can't get.
    fn report_attributes(&mut self, checked: &CheckedAttributes, usage: Usage) {
        self.plan.cluster_lacks_settings |= usage == Usage::InUse;
        if checked.has_taken_alias {
            self.plan.report(MergeConflict::AliasTaken);
        }
        if !checked.fits {
            self.plan.report(MergeConflict::TooManyAttributes);
        }
    }

    /// Returns whether the cluster already uses `alias`, as an alias or as the name of a key.
    ///
    /// A key named like the alias is no obstacle if the snapshot has that key too. The alias and
    /// the key already exist side by side in the snapshot, so the merge changes the meaning of
    /// neither.
    fn is_alias_taken(&self, alias: &str) -> bool {
        let key_ids = |state: &State| {
            Entry::all(state.named_keys(alias))
                .iter()
                .map(Entry::id)
                .collect::<BTreeSet<_>>()
        };

        let cluster = self.sides.cluster.state;
        if cluster.alias_target(alias).is_some() {
            return true;
        }
        let has_only_keys_of_snapshot =
            key_ids(cluster).is_subset(&key_ids(self.sides.snapshot.state));
        !has_only_keys_of_snapshot
    }
}

/// Returns whether the first version of `key` is enabled. `versions` lists the first version only
/// if it is disabled, removed or erased.
fn is_first_version_enabled(key: &MergedKey) -> bool {
    key.versions
        .iter()
        .all(|(number, _)| *number > FIRST_VERSION)
}

/// Returns whether `counterpart` has removed or erased a version whose material `source` has. The
/// snapshot may then have the last copy of that version.
fn has_removed_version(counterpart: &Entry, source: &Entry) -> bool {
    counterpart.key.versions.iter().any(|(number, in_cluster)| {
        let cluster_stage = in_cluster.stage;
        let snapshot_stage = match source.key.version(*number) {
            Some(in_snapshot) => in_snapshot.stage,
            // The first version has no record while it is enabled.
            None if *number == FIRST_VERSION => VersionStage::Used,
            None => return false,
        };

        // A version is first removed and then erased. Check whether the cluster has gone further
        // than the snapshot.
        match snapshot_stage {
            VersionStage::Erased => false,
            VersionStage::Removed { .. } => cluster_stage == VersionStage::Erased,
            VersionStage::Added | VersionStage::Used | VersionStage::Disabled => {
                matches!(
                    cluster_stage,
                    VersionStage::Removed { .. } | VersionStage::Erased
                )
            }
        }
    })
}
