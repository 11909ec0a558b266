//! Reference model of the key operations of a cluster, written as plainly as possible.
//!
//! A test runs the same [`Step`]s on a real keystore and on the [`Model`], and compares the
//! results. A key with [added keys](keswick_state_machine::RemovedStage::Added) computes HMACs with
//! the HMAC key of exactly one of its parts.
//!
//! The tests with real processes and the simulation include this file too, so it uses no other
//! module of the crate.

use std::collections::BTreeMap;

use proptest::prelude::*;

pub(crate) const NAMES: [&str; 2] = ["a", "b"];

/// Maximum number of removed keys that can be added to another key.
const ADDED_MAX: usize = 4;

/// A change of one key version.
#[derive(Clone, Copy, Debug)]
pub(crate) enum VersionChange {
    Disable,
    Enable,
    Remove,
    Restore,
}

/// A change of the settings of a key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SettingChange {
    Disable,
    Enable,
    /// Hours between rotations. 0 ends the schedule.
    RotateEvery(u32),
}

/// How a removed key is restored.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RestoreMode {
    OriginalName,
    /// The key is restored under its name, and is disabled.
    Disabled,
    As(&'static str),
    /// The removed key becomes part of the current key with its name.
    AddToKey {
        /// Whether the removed key's HMAC key replaces that of the current key.
        gives_hmac: bool,
    },
}

/// One operation in a test run. A string is a key name, and a `u32` is a version number.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Create(&'static str),
    Delete(&'static str),
    Rotate(&'static str),
    Encrypt(&'static str),
    Version(&'static str, u32, VersionChange),
    Setting(&'static str, SettingChange),
    PurgeVersion(&'static str, u32),
    /// Restore the removed key at this index among the removed keys of the name, oldest first.
    Restore(&'static str, usize, RestoreMode),
    /// Delete the removed key at this index for good.
    Purge(&'static str, usize),
    /// Repeat the addition of the added key at this index, so that its HMAC key replaces that of
    /// the current key.
    AddAgain(&'static str, usize),
    /// Advance the cluster clock by an hour.
    Hour,
    /// Replace the state with its own Raft snapshot.
    Snapshot,
    /// Restore a snapshot file into an empty cluster, and continue with that cluster.
    Backup,
    /// Merge a snapshot file into an empty cluster, and continue with that cluster.
    MergeIntoEmpty,
    /// Save a snapshot file for [`Self::MergeSaved`].
    Save,
    /// Merge the snapshot file that was saved last. The cluster has lost nothing since, so nothing
    /// may change.
    MergeSaved,
    RotateRoot,
}

impl Step {
    /// Returns the name of the key that the step changes, or `None` if it is not a client's change
    /// of a key.
    pub(crate) fn changed_name(self) -> Option<&'static str> {
        match self {
            Self::Create(name)
            | Self::Delete(name)
            | Self::Rotate(name)
            | Self::Version(name, ..)
            | Self::Setting(name, _)
            | Self::PurgeVersion(name, _)
            | Self::Restore(name, ..)
            | Self::Purge(name, _)
            | Self::AddAgain(name, _) => Some(name),
            Self::Encrypt(_)
            | Self::Hour
            | Self::Snapshot
            | Self::Backup
            | Self::MergeIntoEmpty
            | Self::Save
            | Self::MergeSaved
            | Self::RotateRoot => None,
        }
    }
}

pub(crate) fn step() -> impl Strategy<Value = Step> {
    step_with(&NAMES)
}

/// Generates a step for keys with the given names.
pub(crate) fn step_with(names: &'static [&'static str]) -> impl Strategy<Value = Step> {
    let any_name = || prop::sample::select(names);
    let number = || 1..4_u32;
    let change = prop_oneof![
        3 => Just(VersionChange::Disable),
        1 => Just(VersionChange::Enable),
        2 => Just(VersionChange::Remove),
        1 => Just(VersionChange::Restore),
    ];
    let setting = prop_oneof![
        1 => Just(SettingChange::Disable),
        2 => Just(SettingChange::Enable),
        1 => (0..4_u32).prop_map(SettingChange::RotateEvery),
    ];
    let mode = prop_oneof![
        3 => Just(RestoreMode::OriginalName),
        1 => any_name().prop_map(RestoreMode::As),
        4 => any::<bool>().prop_map(|gives_hmac| RestoreMode::AddToKey { gives_hmac }),
    ];
    prop_oneof![
        8 => any_name().prop_map(Step::Create),
        5 => any_name().prop_map(Step::Delete),
        6 => any_name().prop_map(Step::Rotate),
        8 => any_name().prop_map(Step::Encrypt),
        8 => (any_name(), number(), change)
            .prop_map(|(name, number, change)| Step::Version(name, number, change)),
        3 => (any_name(), setting).prop_map(|(name, change)| Step::Setting(name, change)),
        2 => (any_name(), number()).prop_map(|(name, number)| Step::PurgeVersion(name, number)),
        6 => (any_name(), 0..3_usize, mode)
            .prop_map(|(name, index, mode)| Step::Restore(name, index, mode)),
        1 => (any_name(), 0..3_usize).prop_map(|(name, index)| Step::Purge(name, index)),
        2 => (any_name(), 0..3_usize).prop_map(|(name, index)| Step::AddAgain(name, index)),
        4 => Just(Step::Hour),
        2 => Just(Step::Snapshot),
        2 => Just(Step::Backup),
        3 => Just(Step::MergeIntoEmpty),
        2 => Just(Step::Save),
        3 => Just(Step::MergeSaved),
        1 => Just(Step::RotateRoot),
    ]
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StepResult {
    Done,
    NotFound,
    Exists,
    Refused,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum KeyVersionStage {
    Enabled,
    Disabled,
    /// Removed, and restorable until this hour.
    Removed(u64),
    Erased,
    /// The version number was skipped, because an added key uses it.
    LeftOut,
}

#[derive(Clone, Debug)]
struct Key {
    /// Unique ID among all keys ever created.
    uid: usize,
    /// Stage of each version. Version 1 has the index 0.
    versions: Vec<KeyVersionStage>,
    is_disabled: bool,
    /// Hours between rotations, and the hour of the next rotation.
    schedule: Option<(u32, u64)>,
    /// Removed keys that have become part of this key.
    added: Vec<Self>,
    /// `uid` of the key that computes HMACs.
    hmac_of: usize,
}

#[derive(Clone)]
struct RemovedKey {
    name: &'static str,
    /// Hour at which the key is purged.
    until: u64,
    key: Key,
}

/// The key version that has encrypted a ciphertext.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Origin {
    uid: usize,
    pub(crate) version: usize,
}

#[derive(Clone, Default)]
pub(crate) struct Model {
    hours: u64,
    keys: BTreeMap<&'static str, Key>,
    /// Removed keys in order of deletion.
    deleted: Vec<RemovedKey>,
    /// Number of keys ever created, which is the `uid` of the next key.
    count: usize,
}

/// Returns the hour at which a period of `length` hours ends, if it begins during the hour `now`.
/// The rest of that hour doesn't count.
fn deadline(now: u64, length: u32) -> u64 {
    now + u64::from(length) + 1
}

impl Key {
    /// Returns the number of the version that encrypts, which is the highest enabled one.
    fn active_number(&self) -> usize {
        let used = self
            .versions
            .iter()
            .rposition(|stage| *stage == KeyVersionStage::Enabled);
        used.expect("a version that encrypts") + 1
    }

    /// Adds a version whose number is above all numbers of this key and of its added keys.
    fn rotate(&mut self, hours: u64) {
        let highest_number = self
            .added
            .iter()
            .map(|added| added.versions.len())
            .max()
            .unwrap_or_default()
            .max(self.versions.len());
        self.versions
            .resize(highest_number, KeyVersionStage::LeftOut);
        self.versions.push(KeyVersionStage::Enabled);
        if let Some((every, next)) = &mut self.schedule {
            *next = deadline(hours, *every);
        }
    }

    /// Erases the removed versions whose time is over.
    fn purge_expired_versions(&mut self, hours: u64) {
        for stage in &mut self.versions {
            if matches!(stage, KeyVersionStage::Removed(until) if *until <= hours) {
                *stage = KeyVersionStage::Erased;
            }
        }
    }

    fn change_setting(&mut self, change: SettingChange, hours: u64) {
        match change {
            SettingChange::Disable => self.is_disabled = true,
            SettingChange::Enable => self.is_disabled = false,
            SettingChange::RotateEvery(0) => self.schedule = None,
            SettingChange::RotateEvery(every) => {
                self.schedule = Some((every, deadline(hours, every)));
            }
        }
    }

    /// Returns the stage of this key's own version `number`, or `None` if it has no such version.
    fn own_version(&mut self, number: usize) -> Option<&mut KeyVersionStage> {
        let stage = self.versions.get_mut(number - 1)?;
        (*stage != KeyVersionStage::LeftOut).then_some(stage)
    }

    /// Applies `change` to version `number`. A removal can be undone until the hour `until`.
    fn change_version(&mut self, number: usize, change: VersionChange, until: u64) -> StepResult {
        use KeyVersionStage::{Disabled, Enabled, Erased, Removed};

        // Only `Restore` can also reach the version of an added key. It enables that version at
        // once, because no later `Enable` could.
        if matches!(change, VersionChange::Restore)
            && let Some(result) = self.change_added_version(number, Enabled)
        {
            return result;
        }

        let is_active = number == self.active_number();
        let Some(stage) = self.own_version(number) else {
            return StepResult::NotFound;
        };
        *stage = match (change, *stage) {
            (_, Erased) => return StepResult::NotFound,
            (VersionChange::Disable, Enabled) if is_active => return StepResult::Refused,
            (VersionChange::Disable, Enabled | Disabled) => Disabled,
            (VersionChange::Enable, Enabled | Disabled) => Enabled,
            (VersionChange::Remove, Disabled) => Removed(until),
            (VersionChange::Remove, Removed(earlier_deadline)) => Removed(earlier_deadline),
            (VersionChange::Restore, Disabled | Removed(_)) => Disabled,
            _ => return StepResult::Refused,
        };
        StepResult::Done
    }

    fn purge_version(&mut self, number: usize) -> StepResult {
        if let Some(result) = self.change_added_version(number, KeyVersionStage::Erased) {
            return result;
        }

        let Some(stage) = self.own_version(number) else {
            return StepResult::NotFound;
        };
        if !matches!(stage, KeyVersionStage::Removed(_) | KeyVersionStage::Erased) {
            return StepResult::Refused;
        }
        *stage = KeyVersionStage::Erased;
        StepResult::Done
    }

    /// Moves the removed version `number` of an added key to `new_stage`. Refuses if several added
    /// keys have such a version.
    ///
    /// Returns `None` and changes nothing if `number` refers to this key's own version instead.
    fn change_added_version(
        &mut self,
        number: usize,
        new_stage: KeyVersionStage,
    ) -> Option<StepResult> {
        // If both keys have this number, it refers to the own version, unless that is enabled. An
        // enabled version can be neither restored nor purged, so it can't be meant.
        let own_version_takes_precedence = matches!(
            self.versions.get(number - 1),
            Some(KeyVersionStage::Disabled | KeyVersionStage::Removed(_) | KeyVersionStage::Erased)
        );
        if own_version_takes_precedence {
            return None;
        }

        let mut removed = self
            .added
            .iter_mut()
            .filter_map(|added| added.versions.get_mut(number - 1))
            .filter(|stage| matches!(stage, KeyVersionStage::Removed(_)));
        let stage = removed.next()?;
        if removed.next().is_some() {
            return Some(StepResult::Refused);
        }
        *stage = new_stage;
        Some(StepResult::Done)
    }

    /// Adds an hour to each deadline.
    fn postpone(&mut self) {
        for stage in &mut self.versions {
            if let KeyVersionStage::Removed(until) = stage {
                *until += 1;
            }
        }
        if let Some((_, next)) = &mut self.schedule {
            *next += 1;
        }
        self.added.iter_mut().for_each(Self::postpone);
    }

    /// Returns the stage of the version `origin`, or `None` if it is neither in this key nor in an
    /// added one.
    fn stage_of(&self, origin: Origin) -> Option<KeyVersionStage> {
        let key = self
            .added
            .iter()
            .chain([self])
            .find(|key| key.uid == origin.uid)?;
        key.versions.get(origin.version - 1).copied()
    }
}

impl Model {
    pub(super) fn has(&self, name: &str) -> bool {
        self.keys.contains_key(name)
    }

    pub(super) fn is_disabled(&self, name: &str) -> bool {
        self.keys[name].is_disabled
    }

    pub(crate) fn hmac_of(&self, name: &str) -> usize {
        self.keys[name].hmac_of
    }

    /// Returns whether the key `name` has the version `origin` enabled. The key itself may be
    /// disabled.
    pub(crate) fn can_decrypt(&self, name: &str, origin: Origin) -> bool {
        self.keys[name].stage_of(origin) == Some(KeyVersionStage::Enabled)
    }

    /// Returns whether the version `origin` has been deleted for good.
    pub(crate) fn is_purged(&self, origin: Origin) -> bool {
        let removed = self.deleted.iter().map(|removed| &removed.key);
        let stage = self
            .keys
            .values()
            .chain(removed)
            .find_map(|key| key.stage_of(origin));
        matches!(stage, None | Some(KeyVersionStage::Erased))
    }

    /// Returns the version with which the key `name` encrypts.
    pub(crate) fn active_version(&self, name: &str) -> Origin {
        let key = &self.keys[name];
        Origin {
            uid: key.uid,
            version: key.active_number(),
        }
    }

    /// Converts an `index` among the removed keys of `name` to a position in `self.deleted`.
    fn deleted_index(&self, name: &str, index: usize) -> Option<usize> {
        self.deleted
            .iter()
            .enumerate()
            .filter(|(_, removed)| removed.name == name)
            .nth(index)
            .map(|(position, _)| position)
    }

    pub(crate) fn deleted_uid(&self, name: &str, index: usize) -> Option<usize> {
        Some(self.deleted[self.deleted_index(name, index)?].key.uid)
    }

    pub(crate) fn added_uid(&self, name: &str, index: usize) -> Option<usize> {
        Some(self.keys.get(name)?.added.get(index)?.uid)
    }

    /// Applies `step` to the model and returns the expected result.
    pub(super) fn expect(&mut self, step: &Step, retention_hours: u32) -> StepResult {
        let until = deadline(self.hours, retention_hours);
        match step {
            Step::Create(name) if self.has(name) => StepResult::Exists,
            Step::Create(name) => {
                let uid = self.count;
                self.count += 1;
                let key = Key {
                    uid,
                    versions: vec![KeyVersionStage::Enabled],
                    is_disabled: false,
                    schedule: None,
                    added: Vec::new(),
                    hmac_of: uid,
                };
                self.keys.insert(name, key);
                StepResult::Done
            }
            Step::Delete(name) => match self.keys.remove(name) {
                Some(key) => {
                    self.deleted.push(RemovedKey { name, until, key });
                    StepResult::Done
                }
                None => StepResult::NotFound,
            },
            Step::Hour => {
                self.pass_hour();
                StepResult::Done
            }
            Step::MergeIntoEmpty => {
                // The hours of two clusters don't begin at the same time, so a merge rounds each
                // deadline up.
                self.keys.values_mut().for_each(Key::postpone);
                for removed in &mut self.deleted {
                    removed.until += 1;
                    removed.key.postpone();
                }
                StepResult::Done
            }
            Step::Encrypt(_)
            | Step::Snapshot
            | Step::Backup
            | Step::Save
            | Step::MergeSaved
            | Step::RotateRoot => StepResult::Done,
            Step::Restore(name, index, mode) => self.restore(name, *index, *mode),
            Step::AddAgain(name, index) => match self.keys.get_mut(name) {
                Some(key) if *index < key.added.len() => {
                    key.hmac_of = key.added[*index].hmac_of;
                    StepResult::Done
                }
                _ => StepResult::NotFound,
            },
            Step::Purge(name, index) => match self.deleted_index(name, *index) {
                Some(position) => {
                    self.deleted.remove(position);
                    StepResult::Done
                }
                None => StepResult::NotFound,
            },
            Step::Rotate(name)
            | Step::Version(name, _, _)
            | Step::Setting(name, _)
            | Step::PurgeVersion(name, _) => {
                let hours = self.hours;
                match self.keys.get_mut(name) {
                    Some(key) => change(key, step, hours, until),
                    None => StepResult::NotFound,
                }
            }
        }
    }

    fn pass_hour(&mut self) {
        self.hours += 1;
        let hours = self.hours;
        for key in self.keys.values_mut() {
            if key.schedule.is_some_and(|(_, next)| next <= hours) {
                key.rotate(hours);
            }
            key.purge_expired_versions(hours);
        }

        // The versions of added keys expire too, whether their owner is current or removed. The own
        // versions of a removed key don't expire until that key is restored.
        let removed = self.deleted.iter_mut().map(|removed| &mut removed.key);
        for key in self.keys.values_mut().chain(removed) {
            key.added
                .iter_mut()
                .for_each(|added| added.purge_expired_versions(hours));
        }

        self.deleted.retain(|removed| removed.until > hours);
    }

    fn restore(&mut self, name: &'static str, index: usize, mode: RestoreMode) -> StepResult {
        let Some(position) = self.deleted_index(name, index) else {
            return StepResult::NotFound;
        };
        let to = match mode {
            RestoreMode::OriginalName | RestoreMode::Disabled => name,
            RestoreMode::As(to) => to,
            RestoreMode::AddToKey { gives_hmac } => {
                return self.add_to_key(name, position, gives_hmac);
            }
        };
        if self.has(to) {
            return StepResult::Exists;
        }
        let mut key = self.deleted.remove(position).key;
        key.is_disabled |= matches!(mode, RestoreMode::Disabled);
        self.keys.insert(to, key);
        StepResult::Done
    }

    /// Makes the removed key at `position` in `self.deleted` a part of the current key `name`.
    fn add_to_key(&mut self, name: &str, position: usize, gives_hmac: bool) -> StepResult {
        let Some(key) = self.keys.get_mut(name) else {
            return StepResult::NotFound;
        };
        let deleted = &self.deleted[position].key;
        if key.added.len() + deleted.added.len() + 1 > ADDED_MAX {
            return StepResult::Refused;
        }

        // Enable the disabled versions now, because `Enable` can't reach those of an added key.
        let mut deleted = self.deleted.remove(position).key;
        for stage in &mut deleted.versions {
            if *stage == KeyVersionStage::Disabled {
                *stage = KeyVersionStage::Enabled;
            }
        }

        if gives_hmac {
            key.hmac_of = deleted.hmac_of;
        }
        key.added.append(&mut deleted.added);
        key.added.push(deleted);
        StepResult::Done
    }
}

/// Applies `step` to an existing key during the hour `hours`. A version that the step removes can
/// be restored until the hour `until`.
fn change(key: &mut Key, step: &Step, hours: u64, until: u64) -> StepResult {
    match *step {
        Step::Rotate(_) => {
            key.rotate(hours);
            StepResult::Done
        }
        Step::Setting(_, change) => {
            key.change_setting(change, hours);
            StepResult::Done
        }
        Step::Version(_, number, change) => key.change_version(number as usize, change, until),
        Step::PurgeVersion(_, number) => key.purge_version(number as usize),
        _ => panic!("{step:?}"),
    }
}
