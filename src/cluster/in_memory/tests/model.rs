//! Reference model of the key operations of a cluster, written as plainly as possible.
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
        gives_hmac: bool,
    },
}

/// One operation in a test run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Create(&'static str),
    Delete(&'static str),
    Rotate(&'static str),
    Encrypt(&'static str),
    Version(&'static str, u32, VersionChange),
    Setting(&'static str, SettingChange),
    PurgeVersion(&'static str, u32),
    /// Restore the removed key at this index among the keys of the name.
    Restore(&'static str, usize, RestoreMode),
    Purge(&'static str, usize),
    /// Add the added key at this index once more, with its HMAC key.
    AddAgain(&'static str, usize),
    /// Advance the cluster clock by an hour.
    Hour,
    /// Raise the feature level.
    Raise,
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
            | Self::Raise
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
        6 => Just(Step::Raise),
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
    Unsupported,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum KeyVersionStage {
    Enabled,
    Disabled,
    /// Removed, and restorable until this hour.
    Removed(u64),
    Erased,
    /// The version number was skipped, because an added key (a removed key that is now part of this
    /// key) uses it.
    LeftOut,
}

#[derive(Clone, Debug)]
struct Key {
    /// Unique ID among all keys ever created.
    uid: usize,
    versions: Vec<KeyVersionStage>,
    is_disabled: bool,
    /// Hours between rotations, and the hour of the next rotation.
    schedule: Option<(u32, u64)>,
    added: Vec<Self>,
    /// `uid` of the key that computes HMACs.
    hmac_of: usize,
}

/// The key version that has encrypted a ciphertext.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Origin {
    uid: usize,
    pub(crate) version: usize,
}

#[derive(Clone, Default)]
pub(crate) struct Model {
    /// Whether the feature level has been raised.
    is_raised: bool,
    hours: u64,
    keys: BTreeMap<&'static str, Key>,
    /// Removed keys in order of deletion: the name, the hour of the purge, and the key.
    deleted: Vec<(&'static str, u64, Key)>,
    /// Number of keys ever created, which is the `uid` of the next key.
    count: usize,
}

impl Key {
    fn active_number(&self) -> usize {
        let used = self
            .versions
            .iter()
            .rposition(|stage| *stage == KeyVersionStage::Enabled);
        used.expect("a version that encrypts") + 1
    }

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
            *next = hours + u64::from(*every) + 1;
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

    /// Restores or erases a version of an added key. Returns `None` if the request refers to this
    /// key itself.
    fn change_added_version(&mut self, number: usize, erases: bool) -> Option<StepResult> {
        let own = self.versions.get(number - 1);
        if !matches!(
            own,
            None | Some(KeyVersionStage::Enabled | KeyVersionStage::LeftOut)
        ) {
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
        *stage = if erases {
            KeyVersionStage::Erased
        } else {
            KeyVersionStage::Enabled
        };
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
        let removed = self.deleted.iter().map(|(_, _, key)| key);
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

    fn deleted_index(&self, name: &str, index: usize) -> Option<usize> {
        self.deleted
            .iter()
            .enumerate()
            .filter(|(_, (removed_name, _, _))| *removed_name == name)
            .nth(index)
            .map(|(position, _)| position)
    }

    pub(crate) fn deleted_uid(&self, name: &str, index: usize) -> Option<usize> {
        Some(self.deleted[self.deleted_index(name, index)?].2.uid)
    }

    pub(crate) fn added_uid(&self, name: &str, index: usize) -> Option<usize> {
        Some(self.keys.get(name)?.added.get(index)?.uid)
    }

    /// Applies `step` to the model and returns the expected result.
    pub(super) fn expect(&mut self, step: &Step, retention_hours: u32) -> StepResult {
        let until = self.hours + u64::from(retention_hours) + 1;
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
                    if self.is_raised {
                        self.deleted.push((name, until, key));
                    }
                    StepResult::Done
                }
                None => StepResult::NotFound,
            },
            Step::Raise => {
                self.is_raised = true;
                StepResult::Done
            }
            Step::Hour => {
                self.pass_hour();
                StepResult::Done
            }
            Step::MergeIntoEmpty => {
                // The hours of two clusters don't begin at the same time, so a merge rounds each
                // deadline up.
                self.keys.values_mut().for_each(Key::postpone);
                for (_, until, key) in &mut self.deleted {
                    *until += 1;
                    key.postpone();
                }
                StepResult::Done
            }
            Step::Encrypt(_)
            | Step::Snapshot
            | Step::Backup
            | Step::Save
            | Step::MergeSaved
            | Step::RotateRoot => StepResult::Done,
            _ if !self.is_raised => match step {
                // A rotation reports a missing key before it checks the feature level.
                Step::Rotate(name) if !self.has(name) => StepResult::NotFound,
                _ => StepResult::Unsupported,
            },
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
        if !self.is_raised {
            return;
        }
        self.hours += 1;
        let hours = self.hours;
        for key in self.keys.values_mut() {
            if key.schedule.is_some_and(|(_, next)| next <= hours) {
                key.rotate(hours);
            }
            key.purge_expired_versions(hours);
        }
        let removed = self.deleted.iter_mut().map(|(_, _, key)| key);
        for key in self.keys.values_mut().chain(removed) {
            key.added
                .iter_mut()
                .for_each(|added| added.purge_expired_versions(hours));
        }
        self.deleted.retain(|(_, until, _)| *until > hours);
    }

    fn restore(&mut self, name: &'static str, index: usize, mode: RestoreMode) -> StepResult {
        let Some(position) = self.deleted_index(name, index) else {
            return StepResult::NotFound;
        };
        let to = match mode {
            RestoreMode::OriginalName | RestoreMode::Disabled => name,
            RestoreMode::As(to) => to,
            RestoreMode::AddToKey { gives_hmac } => {
                let Some(key) = self.keys.get_mut(name) else {
                    return StepResult::NotFound;
                };
                let deleted = &self.deleted[position].2;
                if key.added.len() + deleted.added.len() + 1 > ADDED_MAX {
                    return StepResult::Refused;
                }
                let mut deleted = self.deleted.remove(position).2;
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
                return StepResult::Done;
            }
        };
        if self.has(to) {
            return StepResult::Exists;
        }
        let mut key = self.deleted.remove(position).2;
        key.is_disabled |= matches!(mode, RestoreMode::Disabled);
        self.keys.insert(to, key);
        StepResult::Done
    }
}

/// Applies `step` to an existing key.
fn change(key: &mut Key, step: &Step, hours: u64, until: u64) -> StepResult {
    // A purge has no `VersionChange`, so `None` stands for it.
    let (number, change) = match step {
        Step::Rotate(_) => {
            key.rotate(hours);
            return StepResult::Done;
        }
        Step::Setting(_, change) => {
            match change {
                SettingChange::Disable => key.is_disabled = true,
                SettingChange::Enable => key.is_disabled = false,
                SettingChange::RotateEvery(0) => key.schedule = None,
                SettingChange::RotateEvery(every) => {
                    key.schedule = Some((*every, hours + u64::from(*every) + 1));
                }
            }
            return StepResult::Done;
        }
        Step::Version(_, number, change) => (*number as usize, Some(change)),
        Step::PurgeVersion(_, number) => (*number as usize, None),
        _ => panic!("{step:?}"),
    };
    if matches!(change, None | Some(VersionChange::Restore))
        && let Some(result) = key.change_added_version(number, change.is_none())
    {
        return result;
    }
    let active_number = key.active_number();
    let known = key.versions.get_mut(number - 1);
    let Some(stage) = known.filter(|stage| **stage != KeyVersionStage::LeftOut) else {
        return StepResult::NotFound;
    };
    *stage = match (change, *stage) {
        (None, KeyVersionStage::Removed(_)) => KeyVersionStage::Erased,
        (None, KeyVersionStage::Erased) => KeyVersionStage::Erased,
        (None, _) => return StepResult::Refused,
        (_, KeyVersionStage::Erased) => return StepResult::NotFound,
        (Some(VersionChange::Disable), KeyVersionStage::Enabled) if number == active_number => {
            return StepResult::Refused;
        }
        (Some(VersionChange::Restore), KeyVersionStage::Disabled | KeyVersionStage::Removed(_))
        | (Some(VersionChange::Disable), KeyVersionStage::Enabled | KeyVersionStage::Disabled) => {
            KeyVersionStage::Disabled
        }
        (Some(VersionChange::Enable), KeyVersionStage::Enabled | KeyVersionStage::Disabled) => {
            KeyVersionStage::Enabled
        }
        (Some(VersionChange::Remove), KeyVersionStage::Disabled) => KeyVersionStage::Removed(until),
        (Some(VersionChange::Remove), removed @ KeyVersionStage::Removed(_)) => removed,
        _ => return StepResult::Refused,
    };
    StepResult::Done
}
