//! Plans how to merge a snapshot file's keys into a cluster, one key name at a time.
//!
//! Keys and versions that exist only in the snapshot keep their settings. If both sides have a key
//! or version, the cluster's settings win. A plan contains only the changes that are possible now,
//! so the caller plans again until none are left.

use std::collections::BTreeSet;

use keswick_base::clock::Timestamp;
use keswick_base::limits::KEY_REMOVED_MAX;
use keswick_base::secret::SecretBytes;
use keswick_base::stored_name::StoredName;
use keswick_crypto::any_key::AnyVersion;
use keswick_crypto::secret_value::SecretValue;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::level::REMOVED_KEY_RULES_LEVEL;
use keswick_state_machine::{
    ADDED_KEYS_MAX, KeyRecord, KeySettings, MergedKey, MergedRecord, NamedKeys, Op, RemovedKey,
    RemovedKeyRecord, RemovedStage, RequestId, Schedule, Sealed, SealedVersion, State,
    VersionRecord, VersionStage, WholeKey,
};

use super::MergeConflict;
use crate::keys::versions::{erased_first_version, open_version, seal_version};
use crate::root_key::seals::{RecordSealer, SealError};
use crate::snapshot::restore::aws_secret_records::is_record_of_other_history;

/// The next changes to apply for one key name.
#[derive(Default, Debug)]
pub(crate) struct Plan {
    pub(crate) steps: Vec<Step>,
    /// Whether the snapshot's current key, or a readable version of its secret, has been deleted in
    /// the cluster.
    pub(super) is_deleted: bool,
    pub(crate) conflicts: BTreeSet<MergeConflict>,
    /// Whether the snapshot's current key has a secret that the cluster neither has nor remembers
    /// to have deleted.
    pub(crate) has_unknown_secret: bool,
    /// Whether a key that is removed, in the snapshot or in the cluster, has a secret that only the
    /// snapshot knows.
    pub(crate) has_unknown_removed_secret: bool,
    /// Whether a key that both sides use has attributes or added keys in the snapshot that it never
    /// had in the cluster.
    pub(crate) has_unknown_settings: bool,
}

impl Plan {
    fn note_unknown_secret(&mut self, is_current: bool) {
        self.has_unknown_secret |= is_current;
        self.has_unknown_removed_secret |= !is_current;
    }
}

/// One planned change.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) op: Op,
    /// The original request ID from the snapshot. Set for operations that store their request ID in
    /// the record they create.
    pub(crate) request_id: Option<RequestId>,
    /// Whether the change applies to the current key rather than a removed key.
    pub(super) is_current: bool,
}

/// A current or removed key.
struct Entry {
    key: WholeKey,
    removal: Option<(Timestamp, RemovedStage)>,
}

impl Entry {
    fn all(keys: NamedKeys) -> Vec<Self> {
        let NamedKeys { current, removed } = keys;
        let current = current.map(|key| Self { key, removal: None });
        let removed = removed.into_iter().map(|removed| {
            let RemovedKey {
                key,
                removed_at,
                stage,
            } = removed;
            let removal = Some((removed_at, stage));
            Self { key, removal }
        });
        current.into_iter().chain(removed).collect()
    }

    fn is_current(&self) -> bool {
        self.removal.is_none()
    }

    /// Returns the ID of the newer key that now includes this removed key, if any.
    fn owner(&self) -> Option<RequestId> {
        self.removal?.1.added_to()
    }
}

/// Plans the next changes needed to merge one key name from `snapshot` into `cluster`.
pub(crate) fn plan(
    snapshot: &State,
    cluster: &State,
    seals: &RecordSealer,
    name: &str,
) -> Result<Plan, SealError> {
    if is_record_of_other_history(snapshot, cluster, seals, name)? {
        return Ok(Plan {
            conflicts: [MergeConflict::OtherAwsSecrets].into(),
            has_unknown_settings: true,
            ..Plan::default()
        });
    }

    let own = Entry::all(cluster.named_keys(name));
    let is_kept = |entry: &&Entry| !entry.is_current() && entry.owner().is_none();
    let mut kept = own.iter().filter(is_kept).count();
    let planner = Planner {
        snapshot,
        cluster,
        seals,
        name,
        own: &own,
    };

    let mut plan = Plan::default();
    let entries = Entry::all(snapshot.named_keys(name));
    for entry in entries.iter().filter(|entry| entry.owner().is_none()) {
        let is_part = |other: &&Entry| other.owner() == Some(entry.key.id());
        let parts = Vec::from_iter(entries.iter().filter(is_part));
        planner.merge_key(entry, &parts, &mut kept, &mut plan)?;
    }

    // The remedies for two keys with one name don't work for secrets.
    for conflict in [MergeConflict::OtherKey, MergeConflict::NotAdded] {
        if StoredName::decode(name).is_secret() && plan.conflicts.remove(&conflict) {
            plan.conflicts.insert(MergeConflict::OtherSecret);
        }
    }
    Ok(plan)
}

struct Planner<'a> {
    snapshot: &'a State,
    cluster: &'a State,
    seals: &'a RecordSealer,
    name: &'a str,
    /// The cluster's current and removed keys with this name.
    own: &'a [Entry],
}

impl Planner<'_> {
    /// Plans the changes for one key and the older keys that have become part of it (`parts`).
    /// `kept` counts the restorable keys with this name.
    fn merge_key(
        &self,
        entry: &Entry,
        parts: &[&Entry],
        kept: &mut usize,
        plan: &mut Plan,
    ) -> Result<(), SealError> {
        let id = entry.key.id();
        let current = self.own.iter().find(|own| own.is_current());
        // A key's ID changes when it is migrated out of the cluster and back. The former ID is then
        // unknown, or belongs to the copy that the cluster has kept as a removed key.
        let own = match (self.find(id), current.filter(|_| entry.is_current())) {
            (Some(copy), Some(current))
                if copy.owner().is_none()
                    && StoredName::decode(self.name).is_key()
                    && self.has_same_first_version(&entry.key, &current.key)? =>
            {
                Some(current)
            }
            (own, current) => own.or(current),
        };

        let target = own.map_or(id, |own| own.owner().unwrap_or(own.key.id()));
        let is_current = match own {
            Some(_) => current.is_some_and(|current| current.key.id() == target),
            None => entry.is_current(),
        };

        let diverged = own.map(|own| self.split_off_diverged(entry, own));
        let diverged = diverged.transpose()?.flatten();
        if diverged.is_some() && is_current && entry.key.record.signing_type().is_some() {
            plan.conflicts.insert(MergeConflict::OtherSigningVersion);
        }

        let (entry, diverged) = match &diverged {
            Some((rest, diverged)) => (rest, Some(diverged)),
            None => (entry, None),
        };

        let mut new = Vec::new();
        match own {
            Some(own) if !self.merge_versions(entry, own, is_current, plan)? => {
                if !self.cluster.has_deleted(id) {
                    plan.note_unknown_secret(entry.is_current());
                }
                return Ok(());
            }
            Some(_) if is_current || !entry.is_current() => {}
            Some(_) if current.is_some() => plan.conflicts.extend([MergeConflict::NotAdded]),
            Some(_) => plan.is_deleted = true,
            None if self.cluster.has_deleted(id) => {
                plan.is_deleted |= is_current;
                return Ok(());
            }
            None if !is_current && *kept >= KEY_REMOVED_MAX => {
                plan.conflicts.insert(MergeConflict::TooMany);
                plan.note_unknown_secret(is_current);
                return Ok(());
            }
            None => {
                *kept += usize::from(!is_current);
                new.push(self.copy(entry, target, true)?);
                self.merge_attributes(entry, None, is_current, plan);
            }
        }

        let is_added = |own: &&Entry| own.owner() == Some(target);
        let mut added = self.own.iter().filter(is_added).count();
        for part in parts.iter().copied().chain(diverged) {
            match self.find(part.key.id()) {
                Some(known) => {
                    let is_used = is_added(&known) || known.key.id() == target;
                    self.merge_versions(part, known, is_current && is_used, plan)?;
                    if is_current && !is_used {
                        plan.has_unknown_settings = true;
                        plan.conflicts.insert(MergeConflict::NotAdded);
                    }
                }
                None if self.cluster.has_deleted(part.key.id()) => plan.is_deleted |= is_current,
                None if added >= ADDED_KEYS_MAX => {
                    plan.conflicts.insert(MergeConflict::TooMany);
                    plan.note_unknown_secret(is_current);
                }
                None => {
                    added += 1;
                    // Keep the HMAC key of an existing key, because object stores derive
                    // credentials from it.
                    new.push(self.copy(part, target, own.is_none())?);
                    self.merge_attributes(part, None, is_current, plan);
                }
            }
        }

        self.add_keys(new, is_current, plan);
        Ok(())
    }

    /// Moves the versions of `entry` to a key of their own if the cluster's key (`own`) has other
    /// secrets under their numbers. That happens if both sides were rotated independently. The new
    /// key becomes part of the cluster's key.
    ///
    /// Returns the rest of `entry` and the new key, or `None` if no version differs or the keys are
    /// unrelated.
    fn split_off_diverged(
        &self,
        entry: &Entry,
        own: &Entry,
    ) -> Result<Option<(Entry, Entry)>, SealError> {
        // Clients read the versions of a secret by number, and could not reach those of another
        // key.
        if StoredName::decode(self.name).is_secret()
            || entry.key.versions.is_empty()
            || !self.has_same_first_version(&entry.key, &own.key)?
        {
            return Ok(None);
        }

        let mut versions = self.diverged_versions(&entry.key, &own.key)?;
        let Some((_, lowest)) = versions.first().cloned() else {
            return Ok(None);
        };

        let mut rest = entry.key.clone();
        rest.versions.retain(|(number, _)| {
            versions
                .binary_search_by_key(number, |(own, _)| *own)
                .is_err()
        });

        // Erase the first version in the copy, so that it stops decrypting when it is disabled in
        // the key itself.
        let sealed = erased_first_version(self.seals, self.snapshot, self.name, &entry.key.record)?;
        versions.insert(0, (FIRST_VERSION, lowest.erased()));
        let key = WholeKey {
            record: KeyRecord {
                // The ID is the same in every merge, so that a repeated merge recognizes the key.
                request_id: lowest.request_id,
                versions: vec![SealedVersion {
                    version: FIRST_VERSION,
                    sealed,
                }],
                created_at: lowest.created_at,
                kind: entry.key.record.kind.clone(),
            },
            versions,
            settings: KeySettings::default(),
            last_uses: Vec::new(),
            attributes: None,
        };

        let stage = RemovedStage::Added {
            to: entry.key.id(),
            gives_hmac: false,
        };
        let rest = Entry {
            key: rest,
            removal: entry.removal,
        };
        let removal = Some((lowest.created_at, stage));
        Ok(Some((rest, Entry { key, removal })))
    }

    fn find(&self, id: RequestId) -> Option<&Entry> {
        self.own.iter().find(|own| own.key.id() == id)
    }

    /// Plans the creation of `keys` in one step.
    fn add_keys(&self, keys: Vec<MergedKey>, is_current: bool, plan: &mut Plan) {
        let name = self.name.to_owned();
        let (op, request_id) = match &keys[..] {
            [] => return,
            // Prefer `CreateKey`, which every feature level supports. The next plan adds the
            // versions. `CreateKey` has the key's ID as its request ID. If the cluster remembers a
            // rejection of that ID, use `MergeKeys` instead. A key from Vault needs `MergeKeys`
            // too, because its first version can't encrypt, and so does a merge after a takeover,
            // which blocks `CreateKey` and `AddVersion`. A secret must have its highest version
            // from the start.
            [
                MergedKey {
                    record: MergedRecord::Current(record, settings),
                    versions,
                },
            ] if *settings == KeySettings::default()
                && !record.is_imported()
                && StoredName::decode(self.name).is_key()
                && !self.cluster.awaits_merge()
                && !self.cluster.has_rejected(record.request_id)
                && versions.iter().all(|(number, _)| *number > FIRST_VERSION) =>
            {
                let id = record.request_id;
                let record = record.clone();
                (Op::CreateKey { name, record }, Some(id))
            }
            _ => (Op::MergeKeys { name, keys }, None),
        };

        self.push(op, request_id, is_current, plan);
    }

    fn push(&self, op: Op, request_id: Option<RequestId>, is_current: bool, plan: &mut Plan) {
        if !matches!(op, Op::UseVersion { .. } | Op::MergeAttributes { .. }) {
            plan.note_unknown_secret(is_current);
        }

        if op.level() > self.cluster.level() {
            plan.conflicts.insert(MergeConflict::LevelTooLow);
            return;
        }

        plan.steps.push(Step {
            op,
            request_id,
            is_current,
        });
    }

    /// Re-encrypts a snapshot key for the cluster. Includes only the first version and the version
    /// used for encryption, or the highest version of a secret.
    ///
    /// If the key was part of a newer key in the snapshot, the copy becomes part of the key
    /// `target`.
    fn copy(
        &self,
        entry: &Entry,
        target: RequestId,
        may_give_hmac: bool,
    ) -> Result<MergedKey, SealError> {
        let mut key = entry.key.clone();
        let active = entry.key.active_version();
        let is_needed = |number: u32| number == FIRST_VERSION || number == active;
        key.versions.retain(|(number, _)| is_needed(*number));
        for (number, secret) in key.material_mut() {
            *secret = self.reseal(number, secret)?;
        }

        // Snapshot files don't record when a key was last used. The next plan adds the attributes.
        let WholeKey {
            record,
            mut versions,
            settings:
                KeySettings {
                    is_disabled,
                    schedule,
                },
            last_uses: _,
            attributes: _,
        } = key;

        for (_, version) in &mut versions {
            version.stage = self.to_cluster_stage(version.stage);
        }

        let schedule = schedule.map(|Schedule { every, next }| Schedule {
            every,
            next: self.to_cluster_hour(next),
        });
        let settings = KeySettings {
            is_disabled,
            schedule,
        };

        let record = match entry.removal {
            None => MergedRecord::Current(record, settings),
            Some((deleted_at, stage)) => MergedRecord::Removed(RemovedKeyRecord {
                key: record,
                settings,
                deleted_at,
                stage: match stage {
                    RemovedStage::Kept { until } => RemovedStage::Kept {
                        until: self.to_cluster_hour(until),
                    },
                    RemovedStage::Added { .. } | RemovedStage::AddedWithHmacOf { .. } => {
                        stage.as_part_of(target, stage.gives_hmac() && may_give_hmac)
                    }
                },
            }),
        };

        Ok(MergedKey { record, versions })
    }

    /// Plans to add the versions and attributes that the cluster's key (`own`) is missing. Returns
    /// `false` if the snapshot's key turns out to be a different key.
    fn merge_versions(
        &self,
        entry: &Entry,
        own: &Entry,
        is_current: bool,
        plan: &mut Plan,
    ) -> Result<bool, SealError> {
        if !self.is_same_key(&entry.key, &own.key)? {
            plan.conflicts.insert(MergeConflict::OtherKey);
            return Ok(false);
        }

        let is_secret = StoredName::decode(self.name).is_secret();
        plan.is_deleted |= is_secret && entry.is_current() && hides_version(&own.key, &entry.key);

        self.merge_attributes(entry, Some(own), is_current, plan);
        let key = own.key.id();
        let encrypting = own.key.encrypting_version();
        // `AddVersion` accepts only numbers from `next` on.
        let next = match self.cluster.level() >= REMOVED_KEY_RULES_LEVEL {
            true => self.cluster.next_version(self.name).unwrap_or_default(),
            false => own.key.versions.last().map_or(0, |(number, _)| *number + 1),
        };

        // Add the highest version of a secret first, so that no client takes another one for it.
        let mut versions = Vec::from_iter(later_versions(&entry.key));
        if is_secret {
            versions.reverse();
        }

        let is_key_in_use = own.is_current() && !is_secret;
        for (number, version) in versions {
            let name = self.name.to_owned();
            let Some(known) = own.key.version(number) else {
                let mut record = version.clone();
                record.stage = match self.to_cluster_stage(version.stage) {
                    // All members must have a version before it is used for encryption, so activate
                    // it in a later round.
                    VersionStage::Used if is_key_in_use && number > encrypting => {
                        VersionStage::Added
                    }
                    stage => stage,
                };
                if !version.sealed.is_empty() {
                    record.sealed = self.reseal(number, &version.sealed)?;
                }

                let is_appended = is_key_in_use && number >= next && !self.cluster.awaits_merge();
                let op = match is_appended {
                    true => Op::AddVersion {
                        name,
                        key,
                        number,
                        record,
                    },
                    false => Op::MergeVersion {
                        name,
                        key,
                        number,
                        record,
                    },
                };
                self.push(
                    op,
                    is_appended.then_some(version.request_id),
                    is_current,
                    plan,
                );
                continue;
            };

            let stages = (version.stage, known.stage);
            if own.is_current() && stages == (VersionStage::Used, VersionStage::Added) {
                self.push(Op::UseVersion { name, key, number }, None, true, plan);
            }
        }

        Ok(true)
    }

    /// Plans to copy the attributes of `entry`, if the cluster's key (`own`) never had any. For a
    /// key that the cluster doesn't have yet, only reports the conflicts.
    fn merge_attributes(
        &self,
        entry: &Entry,
        own: Option<&Entry>,
        is_current: bool,
        plan: &mut Plan,
    ) {
        let is_missing = own.is_none_or(|own| own.key.attributes.is_none());
        let Some(mut attributes) = entry.key.attributes.clone().filter(|_| is_missing) else {
            return;
        };
        plan.has_unknown_settings |= is_current;

        let wanted = attributes.aliases.len();
        attributes
            .aliases
            .retain(|alias| !self.is_alias_taken(alias));
        if attributes.aliases.len() < wanted {
            plan.conflicts.insert(MergeConflict::AliasTaken);
        }

        let name = self.name.to_owned();
        let key = own.unwrap_or(entry).key.id();
        if self
            .cluster
            .check_attribute_limits(&name, key, &attributes)
            .is_err()
        {
            plan.conflicts.insert(MergeConflict::TooManyAttributes);
        } else if own.is_some() {
            self.push(
                Op::MergeAttributes {
                    name,
                    key,
                    attributes,
                },
                None,
                is_current,
                plan,
            );
        }
    }

    /// Returns whether `alias` has another meaning in the cluster. A key of that name doesn't count
    /// if it is in the snapshot too: it was then created after the alias, which keeps its meaning.
    fn is_alias_taken(&self, alias: &str) -> bool {
        let ids = |state: &State| {
            BTreeSet::from_iter(
                Entry::all(state.named_keys(alias))
                    .iter()
                    .map(|entry| entry.key.id()),
            )
        };
        self.cluster.alias_target(alias).is_some()
            || !ids(self.cluster).is_subset(&ids(self.snapshot))
    }

    /// Returns whether the snapshot's key and the cluster's key (`own`) match in all the versions
    /// they share.
    fn is_same_key(&self, key: &WholeKey, own: &WholeKey) -> Result<bool, SealError> {
        // Another import of a secret may never have had a version that the snapshot's import has.
        if StoredName::decode(self.name).is_secret()
            && key.id() != own.id()
            && hides_version(own, key)
        {
            return Ok(false);
        }

        Ok(self.has_same_first_version(key, own)? && self.diverged_versions(key, own)?.is_empty())
    }

    fn has_same_first_version(&self, key: &WholeKey, own: &WholeKey) -> Result<bool, SealError> {
        let first = self.first_value(self.snapshot, key)?;
        let own_first = self.first_value(self.cluster, own)?;

        // Erasing the first version replaces its secret but keeps its HMAC key or public key. Two
        // imports of one key from Vault can differ in their creator.
        Ok(first == own_first
            || ((is_first_erased(key)
                || is_first_erased(own)
                || key.record.is_imported()
                || key.record.signing_type().is_some())
                && (key.id() == own.id() || has_same_origin(&first, &own_first))))
    }

    /// Returns the versions of the snapshot's key under whose numbers the cluster's key (`own`) has
    /// other secrets.
    fn diverged_versions(
        &self,
        key: &WholeKey,
        own: &WholeKey,
    ) -> Result<Vec<(u32, VersionRecord)>, SealError> {
        let mut diverged = Vec::new();
        for (number, version) in later_versions(key) {
            let is_same = match own.version(number) {
                None => true,
                Some(_) if version.sealed.is_empty() && StoredName::decode(self.name).is_key() => {
                    true
                }
                Some(known) if known.sealed.is_empty() || version.sealed.is_empty() => {
                    known.request_id == version.request_id
                }
                Some(known) => {
                    let value = self.open(self.snapshot, number, &version.sealed)?;
                    let own_value = self.open(self.cluster, number, &known.sealed)?;
                    value == own_value || have_same_json(&value, &own_value)
                }
            };
            if !is_same {
                diverged.push((number, version.clone()));
            }
        }

        Ok(diverged)
    }

    fn first_value(&self, state: &State, key: &WholeKey) -> Result<SecretBytes, SealError> {
        let first = key.record.latest().ok_or(SealError::UnknownEpoch(None))?;
        self.open(state, FIRST_VERSION, &first.sealed)
    }

    fn open(&self, state: &State, number: u32, sealed: &Sealed) -> Result<SecretBytes, SealError> {
        open_version(self.seals, state, self.name, number, sealed)
    }

    /// Re-encrypts a key version from the snapshot with the cluster's root key.
    fn reseal(&self, number: u32, sealed: &Sealed) -> Result<Sealed, SealError> {
        let value = self.open(self.snapshot, number, sealed)?;
        seal_version(self.seals, self.cluster, self.name, number, &value)
    }

    /// Converts an hour from the snapshot's cluster clock to this cluster's clock. The conversion
    /// never makes anything expire sooner.
    fn to_cluster_hour(&self, hour: u64) -> u64 {
        let left = hour.saturating_sub(self.snapshot.hours());
        self.cluster.hours().saturating_add(left).saturating_add(1)
    }

    fn to_cluster_stage(&self, stage: VersionStage) -> VersionStage {
        match stage {
            VersionStage::Removed { until } => VersionStage::Removed {
                until: self.to_cluster_hour(until),
            },
            VersionStage::Added
            | VersionStage::Used
            | VersionStage::Disabled
            | VersionStage::Erased => stage,
        }
    }
}

fn later_versions(key: &WholeKey) -> impl Iterator<Item = (u32, &VersionRecord)> {
    let later = key.versions.iter();
    let later = later.filter(|(number, _)| *number > FIRST_VERSION);
    later.map(|(number, version)| (*number, version))
}

/// Returns whether the secret `own` has deleted or destroyed a version that is readable in `other`.
fn hides_version(own: &WholeKey, other: &WholeKey) -> bool {
    let is_readable =
        |version: &VersionRecord| matches!(version.stage, VersionStage::Added | VersionStage::Used);

    own.versions.iter().any(|(number, version)| {
        let theirs = other.version(*number);
        !is_readable(version) && theirs.map_or(*number == FIRST_VERSION, is_readable)
    })
}

/// Returns whether two versions belong to secrets, and give their clients the same value.
fn have_same_json(value: &SecretBytes, other: &SecretBytes) -> bool {
    let values = SecretValue::decode(value.expose()).zip(SecretValue::decode(other.expose()));
    values.is_some_and(|(one, other)| one.json == other.json)
}

fn is_first_erased(key: &WholeKey) -> bool {
    let first = key.version(FIRST_VERSION);
    first.is_some_and(|first| first.stage == VersionStage::Erased)
}

/// Returns whether two first versions are valid, and belong to the same key.
fn has_same_origin(value: &SecretBytes, other: &SecretBytes) -> bool {
    if let [Some(one), Some(other)] = [value, other].map(|one| SecretValue::decode(one.expose())) {
        return one.origin == other.origin;
    }

    let decode = |value: &SecretBytes| AnyVersion::decode(value.expose()).ok();
    let versions = decode(value).zip(decode(other));
    versions.is_some_and(|(one, other)| one.has_same_origin(&other))
}
