//! Plans the merge of a key, with one action for each of its [`Case`]s.
//!
//! A *source* is a key or secret in the snapshot, and its *counterpart* is the one in the cluster
//! that it is compared with. *Material* is the confidential bytes of a version.
//!
//! A *removed* key is deleted, but can be restored until it is *purged*. If a newer key has taken
//! its name, an operator can *add* the removed key to that key, its *owner*, so that old
//! ciphertexts still decrypt. `VersionStage::Added` is unrelated: it marks a new version that
//! doesn't encrypt yet.
//!
//! A key is *in use* if it is the current key of its name, or added to that key. The merge plans
//! again after it has committed a plan, so the *next plan* can finish what this one leaves out.

use std::collections::BTreeSet;

use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::level::REMOVED_KEY_RULES_LEVEL;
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

impl Planner<'_> {
    /// Adds the steps and conflicts for `source` to the plan, according to its `case`.
    fn merge(&mut self, source: &Entry, case: Case<'_>) -> Result<(), SealError> {
        let usage = self.sides.snapshot.usage(source);
        match case {
            Case::InUse(counterpart) | Case::RemovedOnBothSides(counterpart) => {
                self.merge_into_counterpart(source, counterpart)?;
            }
            Case::RemovedInCluster(counterpart) => {
                self.merge_into_counterpart(source, counterpart)?;
                self.plan.found_deletion_in_cluster = true;
            }
            // The cluster has removed the source, and a newer key has its name. The conflict asks
            // the operator to add the source to that key.
            Case::Replaced(counterpart) => {
                self.merge_into_counterpart(source, counterpart)?;
                self.plan.report(MergeConflict::NotAdded);
            }
            // The cluster's key with this ID or name has other material.
            Case::Conflicting => self.plan.leave_out_material(MergeConflict::OtherKey, usage),
            // A merge never brings a purged key back. That is a conflict only if a newer key has
            // its name.
            Case::PurgedAndReplaced => self.plan.report(MergeConflict::PurgedKey),
            Case::Purged => self.plan.found_deletion_in_cluster |= usage == Usage::InUse,
            Case::Missing => self.create(source, usage)?,
            // The name already has as many removed keys as are allowed.
            Case::NoCapacity => self.plan.leave_out_material(MergeConflict::TooMany, usage),
        }

        Ok(())
    }

    /// Creates `source` together with its added keys.
    fn create(&mut self, source: &Entry, usage: Usage) -> Result<(), SealError> {
        let sides = self.sides;
        self.report_attributes_of_new_key(source, usage);

        let added = sides.snapshot.added_to(source.id()).collect::<Vec<_>>();
        let mut keys = vec![sides.copy(source)?];
        keys.extend(self.merge_added(&added, source.id(), usage)?);

        self.store(keys, usage);
        Ok(())
    }

    /// Gives `counterpart` the attributes, versions and added keys that only `source` has.
    ///
    /// If both have different versions under one number, the counterpart keeps its own. Those of
    /// the source become one more added key, so that they decrypt too.
    fn merge_into_counterpart(
        &mut self,
        source: &Entry,
        counterpart: &Entry,
    ) -> Result<(), SealError> {
        let sides = self.sides;
        let usage = sides.cluster.usage(counterpart);

        let diverged = diverged_versions(sides, source, counterpart)?;
        // Diverged versions have the same number but different material. As an added key, those of
        // a signing key can verify but not sign, which the operator must know.
        let is_signing_key = source.key.record.signing_type().is_some();
        if !diverged.is_empty() && is_signing_key && usage == Usage::InUse {
            self.plan.report(MergeConflict::OtherSigningVersion);
        }

        let mut without_diverged = source.clone();
        without_diverged
            .key
            .versions
            .retain(|(number, _)| !diverged.contains(number));
        self.merge_attributes_and_versions(&without_diverged, counterpart, usage)?;

        let diverged_key = sides.versions_as_added_key(source, &diverged)?;
        let added = sides
            .snapshot
            .added_to(source.id())
            .chain(&diverged_key)
            .collect::<Vec<_>>();
        let missing = self.merge_added(&added, counterpart.owner_or_id(), usage)?;
        self.store(missing, usage);
        Ok(())
    }

    /// Merges the added keys `sources` into the cluster's key `owner`, which has `usage`. Returns
    /// copies of the missing ones, which the caller must store.
    fn merge_added(
        &mut self,
        sources: &[&Entry],
        owner: RequestId,
        usage: Usage,
    ) -> Result<Vec<MergedKey>, SealError> {
        let mut missing = Vec::new();
        for (source, case) in added_cases(self.sides, sources.iter().copied(), owner)? {
            match case {
                AddedCase::Attached(counterpart) => {
                    self.merge_attributes_and_versions(source, counterpart, usage)?;
                }
                // The counterpart is not part of `owner`, so it counts as removed even if `owner`
                // is in use.
                AddedCase::Detached(counterpart) => {
                    self.merge_attributes_and_versions(source, counterpart, Usage::Removed)?;
                    self.report_detached(usage);
                }
                AddedCase::Conflicting { is_attached } => {
                    self.plan.leave_out_material(MergeConflict::OtherKey, usage);
                    if !is_attached {
                        self.report_detached(usage);
                    }
                }
                AddedCase::Purged => self.plan.found_deletion_in_cluster |= usage == Usage::InUse,
                AddedCase::Missing => {
                    self.report_attributes_of_new_key(source, usage);
                    missing.push(self.sides.copy_as_added(source, owner)?);
                }
                AddedCase::NoCapacity => {
                    self.plan.leave_out_material(MergeConflict::TooMany, usage);
                }
            }
        }

        Ok(missing)
    }

    /// Reports that the cluster has a key, but not as part of the owner that it has in the
    /// snapshot. The conflict asks the operator to add it. Does nothing unless the owner is in use.
    fn report_detached(&mut self, owner_usage: Usage) {
        if owner_usage == Usage::InUse {
            // The link between an added key and its owner counts as a setting.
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
                .add_material_with_request_id(Op::CreateKey { name, record }, id, usage);
        } else if !keys.is_empty() {
            self.plan.add_material(Op::MergeKeys { name, keys }, usage);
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
    /// lost a site (data center), while it waits for that site's keys to be merged.
    fn accepts_only_merge_ops(&self) -> bool {
        self.sides.cluster.state.awaits_merge()
    }

    /// Copies the attributes if `counterpart` never had any, and the versions that it lacks. Also
    /// activates a version that only decrypts in the cluster but encrypts in the snapshot, and
    /// notes in the plan if the cluster has removed a version of `source`.
    fn merge_attributes_and_versions(
        &mut self,
        source: &Entry,
        counterpart: &Entry,
        usage: Usage,
    ) -> Result<(), SealError> {
        let name = self.sides.name;
        let key = counterpart.id();
        if counterpart.key.attributes.is_none()
            && let Some(attributes) = self.select_attributes(source, key, usage)
        {
            let name = name.to_owned();
            let op = Op::MergeAttributes {
                name,
                key,
                attributes,
            };
            self.plan.change_settings(op, usage);
        }

        if usage == Usage::InUse && has_removed_version(counterpart, source) {
            self.plan.found_deletion_in_cluster = true;
        }

        for (number, version) in source.later_versions() {
            let Some(cluster_version) = counterpart.key.version(number) else {
                self.add_version(counterpart, number, version, usage)?;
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
    fn add_version(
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
        if self.accepts_add_version(counterpart, number) {
            let op = Op::AddVersion {
                name,
                key,
                number,
                record,
            };
            self.plan
                .add_material_with_request_id(op, version.request_id, usage);
        } else {
            let op = Op::MergeVersion {
                name,
                key,
                number,
                record,
            };
            self.plan.add_material(op, usage);
        }
        Ok(())
    }

    /// Returns whether `AddVersion`, which needs a lower feature level than `MergeVersion`, can add
    /// the version `number`. It can only append a version to the current key.
    fn accepts_add_version(&self, counterpart: &Entry, number: u32) -> bool {
        let cluster = self.sides.cluster.state;
        let is_above_existing_versions = if cluster.level() >= REMOVED_KEY_RULES_LEVEL {
            // From this level on, the versions of the added keys count too.
            cluster
                .next_version(self.sides.name)
                .is_none_or(|next| number >= next)
        } else {
            counterpart
                .key
                .versions
                .last()
                .is_none_or(|(highest, _)| number > *highest)
        };
        counterpart.is_current() && is_above_existing_versions && !self.accepts_only_merge_ops()
    }

    /// Reports the conflicts that the attributes of `source` will have. Only the next plan copies
    /// the attributes, once the key exists.
    fn report_attributes_of_new_key(&mut self, source: &Entry, usage: Usage) {
        self.select_attributes(source, source.id(), usage);
    }

    /// Returns the attributes of `source` that the cluster's `key` can get, which excludes aliases
    /// that are taken. Returns `None` if the source has no attributes, or the cluster has no space
    /// for them.
    ///
    /// Adds a conflict to the plan for what is left out. If the key is in use, also notes in the
    /// plan that the snapshot has settings that the cluster lacks.
    fn select_attributes(
        &mut self,
        source: &Entry,
        key: RequestId,
        usage: Usage,
    ) -> Option<KeyAttributes> {
        let mut attributes = source.key.attributes.clone()?;
        self.plan.cluster_lacks_settings |= usage == Usage::InUse;

        let alias_count = attributes.aliases.len();
        attributes
            .aliases
            .retain(|alias| !self.is_alias_taken(alias));
        if attributes.aliases.len() < alias_count {
            self.plan.report(MergeConflict::AliasTaken);
        }

        let cluster = self.sides.cluster.state;
        if cluster
            .check_attribute_limits(self.sides.name, key, &attributes)
            .is_err()
        {
            self.plan.report(MergeConflict::TooManyAttributes);
            return None;
        }
        Some(attributes)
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
    counterpart.key.versions.iter().any(|(number, version)| {
        // The first version has no record while it is enabled.
        let stage_in_source = match source.key.version(*number) {
            Some(version) => version.stage,
            None if *number == FIRST_VERSION => VersionStage::Used,
            None => return false,
        };

        match stage_in_source {
            VersionStage::Erased => false,
            VersionStage::Removed { .. } => version.stage == VersionStage::Erased,
            VersionStage::Added | VersionStage::Used | VersionStage::Disabled => {
                matches!(
                    version.stage,
                    VersionStage::Removed { .. } | VersionStage::Erased
                )
            }
        }
    })
}
