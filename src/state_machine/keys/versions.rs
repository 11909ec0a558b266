//! Key versions after the first. Each version is a separate record, so that a key can have many.
//!
//! ```text
//! id of the record   stem of the key (`super::id_stem`) ‖ "." ‖ number in 8 hex digits
//! ```
//!
//! A version is first added and only later used for encryption, so that all members can receive it
//! in between. Version numbers increase and are never reused for the same key.
//!
//! The first version is stored in the key's record. It has a version record only while it is
//! disabled, removed or erased, and that record holds only its stage.
//!
//! A KV secret is stored like a key, with one version for each of its values.
//!
//! A version that is no longer needed is first *disabled*, and then removed. A removed version can
//! be restored until its retention period ends. Then its key material is *erased*: destroyed for
//! good.

use std::collections::BTreeSet;
use std::ops::Bound;

use keswick_base::clock::Timestamp;
use keswick_base::limits::KEY_VERSIONS_MAX;
use keswick_base::stored_name::StoredName;
use keswick_crypto::version_mark::FIRST_VERSION;
use serde::{Deserialize, Serialize};

use crate::apply::Batch;
use crate::command::RequestId;
use crate::keys::id_stem::{Stem, split_id};
use crate::level::REMOVED_KEY_RULES_LEVEL;
use crate::outcome::{Outcome, Rejection};
use crate::recent_changes::VersionChanges;
use crate::record::{Digest32, KeyRecord, RecordId, Sealed, VersionRecord, VersionStage};
use crate::state::State;

/// Lowest version number whose key material is stored in a separate record.
const SECOND_VERSION: u32 = 2;

/// A lifecycle change to a key version. New variants must be appended, and need a feature level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VersionChange {
    /// Stops the version from decrypting.
    Disable,
    /// Lets a disabled version decrypt again.
    Enable,
    /// Removes a disabled version. It can be erased after this many hours.
    Remove(u32),
    /// Undoes a removal. The version is kept, and stays disabled.
    Restore,
}

/// Number of hex digits of the version number in an ID. The fixed width makes IDs sort by number.
const DIGITS: usize = 8;

/// Returns the ID that is used to store and encrypt a key version.
pub fn version_id(name: &str, number: u32) -> String {
    format!("{}.{number:0DIGITS$x}", Stem(name))
}

/// Splits a [`version_id`] into key name and version number. Returns `None` if `id` is malformed.
pub(crate) fn parse_version_id(id: &str) -> Option<(&str, u32)> {
    let (name, digits) = split_id(id)?;
    Some((name, parse_number(digits)?))
}

/// Parses the version number in a version ID. Returns `None` if the number is invalid or not in
/// canonical form.
pub(crate) fn parse_number(digits: &str) -> Option<u32> {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_canonical = digits.len() == DIGITS && digits.bytes().all(is_digit);
    let number = u32::from_str_radix(digits, 16).ok()?;
    (is_canonical && number >= FIRST_VERSION).then_some(number)
}

impl VersionChanges {
    /// Returns the names of the keys whose versions changed after `revision`, a position in the
    /// Raft log. Returns `None` if the history doesn't cover `revision`, so that any key may have
    /// changed.
    pub fn keys_changed_since(&self, revision: u64) -> Option<BTreeSet<&str>> {
        let changed = self.since(revision)?;
        Some(changed.into_iter().filter_map(RecordId::key_name).collect())
    }
}

impl State {
    /// Iterates over a key's versions in ascending order, skipping the first version.
    pub fn versions_of(
        &self,
        name: &str,
    ) -> impl DoubleEndedIterator<Item = (u32, &VersionRecord)> + use<'_> {
        self.versions_starting_at(name, SECOND_VERSION)
    }

    /// Iterates over all version records of a key. The first version is only included if it is
    /// disabled, removed or erased.
    pub fn version_records_of(
        &self,
        name: &str,
    ) -> impl DoubleEndedIterator<Item = (u32, &VersionRecord)> + use<'_> {
        self.versions_starting_at(name, FIRST_VERSION)
    }

    fn versions_starting_at(
        &self,
        name: &str,
        first: u32,
    ) -> impl DoubleEndedIterator<Item = (u32, &VersionRecord)> + use<'_> {
        let first = Bound::Included(version_id(name, first));
        let last = Bound::Included(version_id(name, u32::MAX));
        self.versions
            .range::<String, _>((first, last))
            .filter_map(|(id, version)| Some((parse_version_id(id)?.1, version)))
    }

    /// Returns the lifecycle stage of a key version, or `None` if the version doesn't exist.
    pub fn stage(&self, name: &str, number: u32) -> Option<VersionStage> {
        match (self.version(name, number), number) {
            (Some(version), _) => Some(version.stage),
            (None, FIRST_VERSION) => self.key(name).map(|_| VersionStage::Used),
            (None, _) => None,
        }
    }

    /// Returns the version number that the key `name` currently uses for encryption.
    pub fn encrypting_version(&self, name: &str) -> u32 {
        self.versions_of(name)
            .rev()
            .find(|(_, version)| version.stage == VersionStage::Used)
            .map_or(FIRST_VERSION, |(number, _)| number)
    }

    /// Looks up the record for a key version. The first version only has a record if it is
    /// disabled, removed or erased.
    pub fn version(&self, name: &str, number: u32) -> Option<&VersionRecord> {
        self.versions.get(&version_id(name, number))
    }

    /// Iterates over all version records in ID order, starting at `start` (inclusive). Yields the
    /// key name, version number and record.
    pub fn versions_from<'a>(
        &'a self,
        start: &'a str,
    ) -> impl Iterator<Item = (&'a str, u32, &'a VersionRecord)> {
        let range = (Bound::Included(start), Bound::Unbounded);
        self.versions
            .range::<str, _>(range)
            .filter_map(|(id, version)| {
                let (name, number) = parse_version_id(id)?;
                Some((name, number, version))
            })
    }

    /// Returns the next version number for the key `name`, or `None` if there is no such key.
    ///
    /// The number also exceeds all version numbers of the attached keys. Otherwise a node that
    /// hasn't received the new version yet would mistake an attached key's version for it.
    pub fn next_version(&self, name: &str) -> Option<u32> {
        let key_id = self.key(name)?.request_id;
        let highest_attached = self
            .added_keys(name, key_id)
            .flat_map(|(id, _)| self.removed_versions_of(name, id))
            .map(|(number, _)| number)
            .max();
        let latest = self
            .latest_version(name)?
            .max(highest_attached.unwrap_or_default());
        Some(latest.saturating_add(1))
    }

    /// Returns the highest version number of the key `name`, or `None` if there is no such key.
    pub fn latest_version(&self, name: &str) -> Option<u32> {
        // The key's own record holds the first version. All later versions have separate records.
        let in_key_record = self.key(name)?.latest().map_or(1, |stored| stored.version);
        let last_separate = self.versions_of(name).next_back();
        Some(last_separate.map_or(in_key_record, |(number, _)| number))
    }
}

impl Batch<'_> {
    /// Stores `record` as the version `number`, which must exceed the key's other version numbers.
    /// `request_id` identifies this request, so that a retry succeeds without a second change.
    pub(crate) fn add_version(
        &mut self,
        request_id: RequestId,
        name: &str,
        key_id: RequestId,
        number: u32,
        record: &VersionRecord,
    ) -> Result<Outcome, Rejection> {
        // A write to a KV secret was repeated after its response was lost, and the secret has been
        // removed since. Report success: after a rejection, the proposer would write the value a
        // second time.
        if self
            .state
            .has_removed_secret_version(request_id, name, key_id, number)
        {
            return Ok(Outcome::Done);
        }

        self.check_key(name, key_id)?;
        if let Some(stored) = self.state.version(name, number) {
            return if stored.request_id == request_id {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::Changed)
            };
        }

        let latest = self.state.latest_version(name);
        // Accept any higher number, not only `latest + 1`, because `State::next_version` skips the
        // numbers that attached keys use.
        if latest.is_none_or(|latest| number <= latest) {
            return Err(Rejection::Changed);
        }

        // A deleted key that was attached to this one since the proposal was made may already use
        // the number. Older releases don't check this, and all members must reach the same outcome,
        // so the check starts with `REMOVED_KEY_RULES_LEVEL`.
        let next = self.state.next_version(name);
        if self.state.level() >= REMOVED_KEY_RULES_LEVEL && next.is_some_and(|next| number < next) {
            return Err(Rejection::Changed);
        }

        if number > KEY_VERSIONS_MAX {
            return Err(Rejection::TooMany);
        }
        self.check_version(number, record)?;
        self.check_secret_capacity(name, record.sealed.len())?;

        let record = VersionRecord {
            request_id,
            ..record.clone()
        };
        self.put(&version_id(name, number), record)?;
        Ok(Outcome::Done)
    }

    /// Lets a newly added version encrypt, and restarts the key's rotation schedule.
    pub(crate) fn use_version(
        &mut self,
        name: &str,
        key_id: RequestId,
        number: u32,
    ) -> Result<Outcome, Rejection> {
        self.check_key(name, key_id)?;
        let stored = self
            .state
            .version(name, number)
            .ok_or(Rejection::NotFound)?
            .clone();

        // This operation may arrive late. Don't reactivate a version that was disabled or removed
        // in the meantime.
        if stored.stage == VersionStage::Added {
            let stage = VersionStage::Used;
            self.put(&version_id(name, number), VersionRecord { stage, ..stored })?;
            // Postpone the next rotation only now, so that an interrupted rotation remains due.
            self.postpone_rotation(name)?;
        }

        Ok(Outcome::Done)
    }

    /// Stores a version during the restore of a snapshot file.
    pub(crate) fn load_version(
        &mut self,
        name: &str,
        number: u32,
        record: &VersionRecord,
    ) -> Result<Outcome, Rejection> {
        if self.state.key(name).is_none() {
            return Err(Rejection::NotFound);
        }

        self.check_version(number, record)?;
        self.put(&version_id(name, number), record.clone())?;
        Ok(Outcome::Done)
    }

    pub(crate) fn change_version(
        &mut self,
        name: &str,
        key_id: RequestId,
        number: u32,
        change: VersionChange,
    ) -> Result<Outcome, Rejection> {
        self.check_key(name, key_id)?;

        let stage = self.state.stage(name, number).ok_or(Rejection::NotFound)?;
        // An erased version can't be restored. Check that here for both keys and KV secrets,
        // because `stage_of_secret` can't fail.
        if change == VersionChange::Restore && stage == VersionStage::Erased {
            return Err(Rejection::NotFound);
        }

        let new_stage = if StoredName::decode(name).is_secret() {
            change.stage_of_secret(self.state, stage)
        } else {
            self.stage_of_key_version(name, number, change, stage)?
        };
        if let Some(new_stage) = new_stage {
            self.put_stage(name, number, new_stage)?;
        }
        Ok(Outcome::Done)
    }

    /// Returns the stage of a key's version after `change`, or `None` if it keeps its `stage`.
    fn stage_of_key_version(
        &self,
        name: &str,
        number: u32,
        change: VersionChange,
        stage: VersionStage,
    ) -> Result<Option<VersionStage>, Rejection> {
        use VersionChange::{Disable, Enable, Remove, Restore};
        use VersionStage::{Added, Disabled, Erased, Removed, Used};

        match (change, stage) {
            (Disable, Added | Used) if number == self.state.encrypting_version(name) => {
                Err(Rejection::Encrypts)
            }
            (Disable, Added | Used) | (Restore, Removed { .. }) => Ok(Some(Disabled)),
            // A version above the encrypting one goes back to `Added`. As `Used` it would encrypt
            // at once, and members that still see it as disabled would reject its ciphertexts.
            (Enable, Disabled) if number > self.state.encrypting_version(name) => Ok(Some(Added)),
            (Enable, Disabled) => Ok(Some(Used)),
            (Remove(hours), Disabled) => {
                // A node without a quorum may still encrypt with any version of an essential key.
                self.check_not_essential(name)?;
                let until = self.state.hour_after(hours);
                Ok(Some(Removed { until }))
            }

            // The change is already in effect.
            (Disable | Restore, Disabled)
            | (Enable, Added | Used)
            | (Remove(_), Removed { .. }) => Ok(None),

            (_, Erased) => Err(Rejection::NotFound),
            (Restore, Added | Used) => Err(Rejection::NotRemoved),
            (Remove(_), Added | Used) | (Disable | Enable, Removed { .. }) => {
                Err(Rejection::NotDisabled)
            }
        }
    }

    /// Erases the key material of a removed version.
    ///
    /// The material of the first version also holds data that the whole key needs, such as the HMAC
    /// key. It is therefore replaced with `placeholder`, which has only that data.
    ///
    /// An explicit purge, which an operator requests, doesn't wait for the retention period and
    /// makes all nodes clean their disks immediately.
    pub(crate) fn purge_version(
        &mut self,
        name: &str,
        key_id: RequestId,
        number: u32,
        placeholder: Option<&Sealed>,
        is_explicit_purge: bool,
    ) -> Result<Outcome, Rejection> {
        self.check_key(name, key_id)?;
        let stage = self.state.stage(name, number);
        if !self.needs_erasing(stage.ok_or(Rejection::NotFound)?, is_explicit_purge)? {
            return Ok(Outcome::Done);
        }

        if number == FIRST_VERSION {
            let mut record = self.state.key(name).ok_or(Rejection::NotFound)?.clone();
            self.replace_first_material(&mut record, placeholder)?;
            self.put(name, record)?;
        }

        // The version record stays, without its material. A first version has such a record too at
        // this point, because it is removed.
        let erased = self
            .state
            .version(name, number)
            .ok_or(Rejection::NotFound)?
            .erased();
        self.put(&version_id(name, number), erased)?;

        // Old copies of the material remain on the nodes' disks. Erase those too.
        if is_explicit_purge {
            self.erase_now();
        } else {
            self.schedule_erasure();
        }
        Ok(Outcome::Done)
    }

    /// Checks that a version in `stage` may be erased, and returns `false` if it has been erased
    /// already. Only an explicit purge may erase a version before its retention period ends.
    pub(crate) fn needs_erasing(
        &self,
        stage: VersionStage,
        is_explicit_purge: bool,
    ) -> Result<bool, Rejection> {
        match stage {
            // The version was restored and removed again after its erasure was proposed, so it
            // hasn't expired yet.
            VersionStage::Removed { until } if !is_explicit_purge && until > self.state.hours() => {
                Err(Rejection::Changed)
            }
            VersionStage::Removed { .. } => Ok(true),
            VersionStage::Erased => Ok(false),
            VersionStage::Added | VersionStage::Used | VersionStage::Disabled => {
                Err(Rejection::NotRemoved)
            }
        }
    }

    /// Erases the first version in `record` by replacing its material with `placeholder`, which
    /// holds only the key's HMAC key, creation time and owner. Fails if `placeholder` is `None`.
    pub(crate) fn replace_first_material(
        &self,
        record: &mut KeyRecord,
        placeholder: Option<&Sealed>,
    ) -> Result<(), Rejection> {
        let sealed = placeholder.ok_or(Rejection::InvalidRecord)?;
        self.check_sealed(sealed)?;
        let version = record.versions.first_mut();
        version.ok_or(Rejection::InvalidRecord)?.sealed = sealed.clone();
        Ok(())
    }

    /// Sets the lifecycle stage of a key version. For the first version, `Used` is represented by
    /// having no record.
    fn put_stage(&mut self, name: &str, number: u32, stage: VersionStage) -> Result<(), Rejection> {
        let id = version_id(name, number);
        if (number, stage) == (FIRST_VERSION, VersionStage::Used) {
            return self.remove::<VersionRecord>(&id);
        }

        // Only the first version can lack a record. Its new record holds nothing but the stage. The
        // other fields stay zero or empty, because the key's own record has their values.
        let stored = self
            .state
            .version(name, number)
            .cloned()
            .unwrap_or(VersionRecord {
                request_id: 0,
                stage,
                sealed: Sealed::default(),
                created_at: Timestamp::ZERO,
            });
        self.put(&id, VersionRecord { stage, ..stored })
    }

    /// Checks that a version record has valid encrypted material. Records for a first version or an
    /// erased version must have none.
    pub(crate) fn check_version(
        &self,
        number: u32,
        version: &VersionRecord,
    ) -> Result<(), Rejection> {
        let needs_material = number != FIRST_VERSION && version.stage != VersionStage::Erased;
        if needs_material {
            return self.check_sealed(&version.sealed);
        }

        if version.sealed.is_empty() {
            Ok(())
        } else {
            Err(Rejection::InvalidRecord)
        }
    }

    /// Replaces the ciphertext of a version, whose digest must be `expected`, with `sealed`: the
    /// same material encrypted with the current root key.
    pub(crate) fn reseal_version(
        &mut self,
        name: &str,
        number: u32,
        expected: &Digest32,
        sealed: &Sealed,
    ) -> Result<Outcome, Rejection> {
        let stored = self
            .state
            .version(name, number)
            .ok_or(Rejection::NotFound)?
            .clone();

        let needs_update = self.check_resealed(&stored.sealed, expected, sealed)?;
        if needs_update {
            let sealed = sealed.clone();
            self.put(
                &version_id(name, number),
                VersionRecord { sealed, ..stored },
            )?;
        }
        Ok(Outcome::Done)
    }

    /// Removes all version records of the key `name`, so that none outlives the key.
    pub(crate) fn remove_versions(&mut self, name: &str) -> Result<(), Rejection> {
        let numbers = self
            .state
            .version_records_of(name)
            .map(|(number, _)| number);
        for number in numbers.collect::<Vec<_>>() {
            self.remove::<VersionRecord>(&version_id(name, number))?;
        }
        Ok(())
    }

    /// Checks that the key `name` exists and was created by the request `key_id`.
    pub(crate) fn check_key(&self, name: &str, key_id: RequestId) -> Result<(), Rejection> {
        let stored = self.state.key(name).ok_or(Rejection::NotFound)?;
        if stored.request_id == key_id {
            Ok(())
        } else {
            Err(Rejection::Changed)
        }
    }
}
