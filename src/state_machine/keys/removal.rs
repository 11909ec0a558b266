//! The operations that remove a key, and that restore or purge a removed key.
//!
//! Five verbs differ here:
//!
//! - Remove turns the current key of a name into a [removed key](crate::RemovedKeyRecord).
//!   `deleted_at` is the time of that removal.
//! - *Delete* discards a current key permanently, without keeping a removed key.
//! - Purge does the same to a removed key.
//! - *Drop* takes one key's records out of the state. It is a step of the three operations above,
//!   and of a restore. `Batch::remove` does that for a single record.
//! - Erase is what an [erasure](crate::erasure) does to dropped records, which remain in the nodes'
//!   files until then.
//!
//! [`super::removed_keys`] defines the records.

use keswick_base::clock::Timestamp;
use keswick_base::limits::KEY_REMOVED_MAX;

use crate::apply::Batch;
use crate::command::RequestId;
use crate::keys::removed_keys::{
    RemovedKeyRecord, RemovedStage, RemovedVersion, removed_id, removed_version_id,
};
use crate::keys::whole_key::{RemovedKey, WholeKey};
use crate::level::REMOVED_KEY_RULES_LEVEL;
use crate::outcome::{Outcome, Rejection};
use crate::record::{Digest32, Sealed, SealedVersion, VersionRecord};
use crate::state::{Record, State};

/// Rank of a removed key when one must be purged to make space. The lowest rank is purged. The
/// fields are compared in their order, so each one only breaks ties of those before it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PurgeRank {
    /// How long the key existed. Below [`REMOVED_KEY_RULES_LEVEL`] it is `None` for all keys, and
    /// so has no effect.
    lifetime_nanos: Option<i128>,
    kept_until: u64,
    deleted_at: Timestamp,
    key_id: RequestId,
}

impl Batch<'_> {
    /// Removes the current key `name`, and keeps it restorable for `hours` if there is space.
    pub(crate) fn remove_key(
        &mut self,
        name: &str,
        deleted_at: Timestamp,
        hours: u32,
    ) -> Result<Outcome, Rejection> {
        self.check_deletion_allowed(name)?;
        match self.keep_as_removed(name, deleted_at, hours) {
            // Delete the key permanently, because a removal must not fail for lack of space.
            Err(Rejection::TooMany) => self.delete_key(name),
            Err(rejection) => Err(rejection),
            // The key is now stored as a removed key. Drop only its current records: unlike
            // `delete_key`, `drop_key` keeps the key's parts.
            Ok(()) => self.drop_key(name),
        }
    }

    /// Stores every current key as a removed key. Called when a migration has moved the keys to an
    /// external keystore. The caller must drop the current keys.
    pub(crate) fn keep_all_keys_as_removed(&mut self, now: Timestamp, hours: u32) {
        for (name, record) in self.state.keys.clone().iter() {
            // An operation without a timestamp passes `Timestamp::ZERO` as `now`. The key's
            // creation time is recorded instead.
            let deleted_at = now.max(record.created_at);
            // Ignore the error, a lack of space. A cut-over checks the space beforehand with
            // `State::can_keep_keys_after_migration`, unless the operator overrides that with
            // `--force`.
            let _ = self.keep_as_removed(name, deleted_at, hours);
        }
    }

    /// Stores the current key `name` as a removed key, for `hours`. If the name has reached its
    /// limit of removed keys, first purges one of them. The caller must drop the current key.
    fn keep_as_removed(
        &mut self,
        name: &str,
        deleted_at: Timestamp,
        hours: u32,
    ) -> Result<(), Rejection> {
        let whole_key = self.state.whole_key(name).ok_or(Rejection::NotFound)?;
        let deleted_at = self.time_of_removal(name, deleted_at);

        self.purge_one_if_full(name)?;
        check_capacity::<RemovedKeyRecord>(self.state, 1)?;
        check_capacity::<RemovedVersion>(self.state, whole_key.versions.len())?;

        let until = self.state.hour_after(hours);
        let removed = RemovedKey {
            key: whole_key,
            removed_at: deleted_at,
            stage: RemovedStage::Kept { until },
        };
        self.put_removed(name, removed)
    }

    /// Removes the current key `name` like [`Self::remove_key`], but fails with `TooMany` where
    /// that function would delete the key permanently or purge another removed key.
    pub(crate) fn remove_key_restorably(
        &mut self,
        name: &str,
        deleted_at: Timestamp,
        hours: u32,
    ) -> Result<Outcome, Rejection> {
        self.state.key(name).ok_or(Rejection::NotFound)?;
        if hours == 0 {
            return Err(Rejection::InvalidRecord);
        }

        let versions = self.state.version_records_of(name).count();
        check_capacity::<RemovedKeyRecord>(self.state, 1)?;
        check_capacity::<RemovedVersion>(self.state, versions)?;

        let restorable = self
            .state
            .removed_keys_of(name)
            .filter(|(_, removed)| removed.stage.added_to().is_none());
        if restorable.count() < KEY_REMOVED_MAX {
            self.remove_key(name, deleted_at, hours)
        } else {
            Err(Rejection::TooMany)
        }
    }

    /// Returns the time to record for a removal that was `requested` at that time by the proposer's
    /// clock. The times of one name increase, so that they show the order of the removals even if a
    /// clock was wrong.
    fn time_of_removal(&self, name: &str, requested: Timestamp) -> Timestamp {
        let earlier = self.state.removed_keys_of(name);
        match earlier.map(|(_, removed)| removed.deleted_at).max() {
            Some(last) if last >= requested && self.state.level() >= REMOVED_KEY_RULES_LEVEL => {
                Timestamp {
                    seconds: last.seconds.saturating_add(1),
                    nanos: 0,
                }
            }
            _ => requested,
        }
    }

    /// Purges one removed key named `name` if their limit is reached: the one that existed for the
    /// shortest time. A client that creates and deletes the name again and again then displaces
    /// only its own keys.
    ///
    /// Below [`REMOVED_KEY_RULES_LEVEL`], the key that expires first is purged. That is the rule of
    /// older releases, which may still run on some members. All members must choose the same key.
    fn purge_one_if_full(&mut self, name: &str) -> Result<(), Rejection> {
        let counts_lifetime = self.state.level() >= REMOVED_KEY_RULES_LEVEL;
        let restorable: Vec<_> = self
            .state
            .removed_keys_of(name)
            .filter_map(|(key_id, removed)| {
                let RemovedStage::Kept { until } = removed.stage else {
                    return None;
                };
                Some(PurgeRank {
                    lifetime_nanos: counts_lifetime.then(|| removed.lifetime_nanos()),
                    kept_until: until,
                    deleted_at: removed.deleted_at,
                    key_id,
                })
            })
            .collect();

        if restorable.len() < KEY_REMOVED_MAX {
            return Ok(());
        }

        if let Some(lowest) = restorable.iter().min() {
            self.drop_removed_key(name, lowest.key_id)?;
            self.drop_added_keys(name, lowest.key_id)?;
        }
        Ok(())
    }

    /// Makes the removed key `key_id` the current key `name` again. It keeps its ID, so the keys
    /// that were added to it remain its parts.
    pub(crate) fn restore_key(
        &mut self,
        name: &str,
        key_id: RequestId,
    ) -> Result<Outcome, Rejection> {
        let whole_key = self.restorable_key(name, key_id)?.key;
        if self.state.key(name).is_some() {
            return Err(Rejection::Exists);
        }
        check_capacity::<VersionRecord>(self.state, whole_key.versions.len())?;

        self.put_key(name, whole_key)?;
        self.drop_removed_key(name, key_id)?;
        Ok(Outcome::Done)
    }

    /// Restores the removed key `key_id` under `new_name`, with the new ID `request_id`. Encrypted
    /// key material is bound to the key's name, so `sealed` has the material of all versions,
    /// encrypted for the new name.
    pub(crate) fn restore_key_as(
        &mut self,
        request_id: RequestId,
        name: &str,
        key_id: RequestId,
        new_name: &str,
        sealed: &[SealedVersion],
    ) -> Result<Outcome, Rejection> {
        let whole_key = self.restorable_key(name, key_id)?.key;
        if self.state.key(new_name).is_some() {
            return Err(Rejection::Exists);
        }
        if self.state.added_keys(name, key_id).next().is_some() {
            return Err(Rejection::HasAddedKeys);
        }
        check_capacity::<VersionRecord>(self.state, whole_key.versions.len())?;

        let mut whole_key = self.with_material(whole_key, sealed)?;
        whole_key.record.request_id = request_id;
        self.put_key(new_name, whole_key)?;
        self.drop_removed_key(name, key_id)?;
        Ok(Outcome::Done)
    }

    /// Returns `whole_key` with its encrypted key material replaced by `sealed`, which must have
    /// the material of all versions in ascending order.
    pub(crate) fn with_material(
        &self,
        mut whole_key: WholeKey,
        sealed: &[SealedVersion],
    ) -> Result<WholeKey, Rejection> {
        let mut sealed = sealed.iter();
        for (number, material) in whole_key.material_mut() {
            *material = sealed
                .next()
                .filter(|new| new.version == number)
                .ok_or(Rejection::InvalidRecord)?
                .sealed
                .clone();
            self.check_sealed(material)?;
        }
        Ok(whole_key)
    }

    /// Purges a removed key and the keys added to it. An explicit purge, which an operator
    /// requests, ignores the retention period and makes the nodes erase the key now.
    pub(crate) fn purge_key(
        &mut self,
        name: &str,
        key_id: RequestId,
        is_explicit: bool,
    ) -> Result<Outcome, Rejection> {
        let removed = self.restorable_key(name, key_id)?;
        let now = self.state.hours();
        let is_retained = matches!(removed.stage, RemovedStage::Kept { until } if until > now);
        // A scheduled purge is proposed only for an expired key. But the key may have been restored
        // and removed again since then, which restarts its retention period.
        if is_retained && !is_explicit {
            return Err(Rejection::Changed);
        }

        self.drop_removed_key(name, key_id)?;
        self.drop_added_keys(name, key_id)?;
        if is_explicit {
            self.erase_now();
        }
        Ok(Outcome::Deleted)
    }

    /// Purges a key that was removed with a retention period of 0 hours. Such a key would otherwise
    /// be kept until the current hour ends. Fails with `Changed` if the key must be kept for
    /// longer.
    pub(crate) fn complete_deletion(
        &mut self,
        name: &str,
        key_id: RequestId,
    ) -> Result<Outcome, Rejection> {
        self.state
            .removed_record(name, key_id)
            .ok_or(Rejection::NotFound)?;
        if !self.state.expiring_keys_of(name).contains(&key_id) {
            return Err(Rejection::Changed);
        }

        self.drop_removed_key(name, key_id)?;
        self.drop_added_keys(name, key_id)?;
        Ok(Outcome::Deleted)
    }

    /// Replaces the ciphertext of a removed key's version, whose digest must be `expected`, with
    /// `sealed`: the same material encrypted with the current root key. A retry finds `sealed`
    /// already stored, and changes nothing.
    pub(crate) fn reseal_removed(
        &mut self,
        name: &str,
        key_id: RequestId,
        number: u32,
        expected: &Digest32,
        sealed: &Sealed,
    ) -> Result<Outcome, Rejection> {
        let mut removed = self
            .state
            .removed_record(name, key_id)
            .ok_or(Rejection::NotFound)?
            .clone();

        // The key's record holds the material of version 1, and of no other version.
        let mut in_key_record = removed.key.versions.iter_mut();
        if let Some(version) = in_key_record.find(|version| version.version == number) {
            let needs_update = self.check_resealed(&version.sealed, expected, sealed)?;
            if needs_update {
                version.sealed = sealed.clone();
                self.put(&removed_id(name, key_id), removed)?;
            }
            return Ok(Outcome::Done);
        }

        // Each later version has a record of its own.
        let record_name = removed_version_id(name, key_id, number);
        let stored = self
            .state
            .removed_versions
            .get(&record_name)
            .ok_or(Rejection::NotFound)?
            .0
            .clone();
        let needs_update = self.check_resealed(&stored.sealed, expected, sealed)?;
        if needs_update {
            let sealed = sealed.clone();
            self.put(
                &record_name,
                RemovedVersion(VersionRecord { sealed, ..stored }),
            )?;
        }
        Ok(Outcome::Done)
    }

    /// Stores a removed key during the restore of a snapshot file.
    pub(crate) fn load_removed_key(
        &mut self,
        name: &str,
        removed: &RemovedKeyRecord,
    ) -> Result<Outcome, Rejection> {
        self.check_versions(&removed.key.versions)?;
        let record_name = removed_id(name, removed.key.request_id);
        self.put(&record_name, removed.clone())?;
        Ok(Outcome::Done)
    }

    /// Stores a version of a removed key during the restore of a snapshot file.
    pub(crate) fn load_removed_version(
        &mut self,
        name: &str,
        key_id: RequestId,
        number: u32,
        version: &VersionRecord,
    ) -> Result<Outcome, Rejection> {
        self.state
            .removed_record(name, key_id)
            .ok_or(Rejection::NotFound)?;
        self.check_version(number, version)?;

        let record_name = removed_version_id(name, key_id, number);
        self.put(&record_name, RemovedVersion(version.clone()))?;
        Ok(Outcome::Done)
    }

    /// Purges the removed keys that are part of the key created by the request `key_id`.
    pub(crate) fn drop_added_keys(
        &mut self,
        name: &str,
        key_id: RequestId,
    ) -> Result<(), Rejection> {
        let added = self.state.added_keys(name, key_id).map(|(part, _)| part);
        for part in added.collect::<Vec<_>>() {
            self.drop_removed_key(name, part)?;
        }
        Ok(())
    }

    /// Looks up a removed key in order to restore it. Fails with `Changed` if it has become part of
    /// another key.
    pub(crate) fn restorable_key(
        &self,
        name: &str,
        key_id: RequestId,
    ) -> Result<RemovedKey, Rejection> {
        let removed = self
            .state
            .removed_key(name, key_id)
            .ok_or(Rejection::NotFound)?;
        match removed.stage {
            RemovedStage::Kept { .. } => Ok(removed),
            RemovedStage::Added { .. } | RemovedStage::AddedWithHmacOf { .. } => {
                Err(Rejection::Changed)
            }
        }
    }

    /// Drops the records of a removed key and of its versions, but not the keys that were added
    /// to it. Its attributes stay if the key has just been restored under the same name.
    pub(crate) fn drop_removed_key(
        &mut self,
        name: &str,
        key_id: RequestId,
    ) -> Result<(), Rejection> {
        self.remove::<RemovedKeyRecord>(&removed_id(name, key_id))?;
        self.drop_orphaned_attributes(name, key_id);

        let numbers = self.state.removed_versions_of(name, key_id);
        for number in numbers.map(|(number, _)| number).collect::<Vec<_>>() {
            self.remove::<RemovedVersion>(&removed_version_id(name, key_id, number))?;
        }
        Ok(())
    }
}

/// Checks that there is space for `count` more records of type `T`. Changes nothing: `state` is
/// only mutable because [`Record::map`] requires it.
fn check_capacity<T: Record>(state: &mut State, count: usize) -> Result<(), Rejection> {
    if T::map(state).size() + count > T::COUNT_MAX {
        Err(Rejection::TooMany)
    } else {
        Ok(())
    }
}
