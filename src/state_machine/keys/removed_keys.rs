//! Removed keys: deleted keys that can still be restored.
//!
//! A removed key is kept with all its versions until its retention period ends. Then it is
//! *purged*, which deletes it permanently.
//!
//! In the meantime, a client may create a new key with the same name, the *current* key. The
//! removed key then can't be restored under that name, but it can be *added* to the current key: it
//! becomes a *part* of that key, its *owner*, which decrypts its ciphertexts from then on. An owner
//! can also use the HMAC key of one of its parts instead of its own, so that the HMACs of the
//! removed key stay valid.
//!
//! Several removed keys can have the same name. A key's ID (`key_id`) tells them apart: it is the
//! ID of the request that created the key.
//!
//! Each record is stored under a *record name*, which starts with the key's name as [`Stem`]
//! formats it:
//!
//! ```text
//! removed key    STEM.KEY_ID           (the ID in 32 hex digits)
//! its version    STEM.KEY_ID.NUMBER    (the number in 8 hex digits)
//! ```

use std::ops::Bound;

use keswick_base::clock::Timestamp;
use keswick_base::limits::KEY_REMOVED_MAX;
use keswick_crypto::version_mark::FIRST_VERSION;
use serde::{Deserialize, Serialize};

use crate::apply::Batch;
use crate::command::RequestId;
use crate::keys::id_stem::{Stem, id_prefixes, is_id_of_secret, split_id};
use crate::keys::settings::KeySettings;
use crate::keys::versions::parse_number;
use crate::keys::whole_key::{RemovedKey, WholeKey};
use crate::level::{KEY_VERSIONS_LEVEL, Level, REMOVED_KEY_RULES_LEVEL};
use crate::outcome::{Outcome, Rejection};
use crate::record::{Digest32, KeyRecord, Sealed, SealedVersion, StoredTimestamp, VersionRecord};
use crate::state::{Record, State};

/// Number of records that must remain free below the cluster's limits for
/// [`State::can_keep_removed`] to succeed. It leaves space for concurrent deletions that commit
/// between that check and the deletion.
const CLUSTER_REMOVED_RESERVE: usize = 1000;

/// Number of hex digits of a request ID in a record name. The fixed width makes the names sort by
/// ID.
const KEY_DIGITS: usize = 32;

/// The stored record of a removed key, which can still be restored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemovedKeyRecord {
    /// The key's record at the time of its removal.
    pub key: KeyRecord,
    /// The key's settings at the time of its removal.
    pub settings: KeySettings,
    /// When the removal was requested, by the clock of the node that received the request. From
    /// [`REMOVED_KEY_RULES_LEVEL`] on, it is later than that of all other removed keys of the name.
    #[serde(with = "StoredTimestamp")]
    pub deleted_at: Timestamp,
    /// Whether the key is waiting to be purged or has become part of another key.
    pub stage: RemovedStage,
}

/// Lifecycle stage of a removed key. New variants go at the end and need a new feature level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RemovedStage {
    /// The key is kept until the cluster clock ([`State::hours`]) reaches `until`.
    Kept {
        /// Earliest time at which the key may be purged, in hours on the cluster clock.
        until: u64,
    },
    /// The key has become part of another key with the same name, which can now decrypt its
    /// ciphertexts.
    Added {
        /// ID of the owner.
        to: RequestId,
        /// Whether the owner uses this removed key's HMAC key.
        gives_hmac: bool,
    },
    /// Like [`Self::Added`], but also remembers which other key's HMAC key this key used. Requires
    /// [`REMOVED_KEY_RULES_LEVEL`].
    ///
    /// For example, key B uses the HMAC key of its part A. B is then removed and added to key C, so
    /// its stage has `to: C` and `hmac_of: A`. If C is later told to use the HMAC key of B, it gets
    /// that of A.
    AddedWithHmacOf {
        /// ID of the owner.
        to: RequestId,
        /// ID of the key whose HMAC key this key used until its removal.
        hmac_of: RequestId,
    },
}

impl RemovedStage {
    /// Returns the ID of the owner, or `None` if this removed key is not a part of another key.
    pub fn added_to(self) -> Option<RequestId> {
        match self {
            Self::Kept { .. } => None,
            Self::Added { to, .. } | Self::AddedWithHmacOf { to, .. } => Some(to),
        }
    }

    /// Returns the stage that this removed key has once `to` is its owner. `gives_hmac` is whether
    /// the owner uses this removed key's HMAC key.
    ///
    /// [`Self::AddedWithHmacOf`] ignores `gives_hmac`. If the owner takes over the HMACs of such a
    /// key, the flag is set on the key `hmac_of` instead.
    pub fn as_part_of(self, to: RequestId, gives_hmac: bool) -> Self {
        match self {
            Self::Kept { .. } | Self::Added { .. } => Self::Added { to, gives_hmac },
            Self::AddedWithHmacOf { hmac_of, .. } => Self::AddedWithHmacOf { to, hmac_of },
        }
    }

    /// Returns whether the owner uses this removed key's HMAC key.
    pub fn gives_hmac(self) -> bool {
        matches!(self, Self::Added { gives_hmac, .. } if gives_hmac)
    }

    /// Returns the feature level that a node must support to read this stage.
    pub fn level(self) -> Level {
        match self {
            Self::Kept { .. } | Self::Added { .. } => KEY_VERSIONS_LEVEL,
            Self::AddedWithHmacOf { .. } => REMOVED_KEY_RULES_LEVEL,
        }
    }
}

/// A [`VersionRecord`] that belongs to a removed key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct RemovedVersion(pub(crate) VersionRecord);

/// Returns the record name for a removed key, built from its name and the request ID that created
/// it.
pub fn removed_id(name: &str, key_id: RequestId) -> String {
    format!("{}.{key_id:0KEY_DIGITS$x}", Stem(name))
}

/// Returns the record name for one version of a removed key.
pub fn removed_version_id(name: &str, key_id: RequestId, number: u32) -> String {
    format!("{}.{key_id:0KEY_DIGITS$x}.{number:08x}", Stem(name))
}

/// Splits a [`removed_id`] into key name and request ID. Returns `None` if it is malformed.
pub(crate) fn parse_removed_id(record_name: &str) -> Option<(&str, RequestId)> {
    let (name, digits) = split_id(record_name)?;
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_canonical = digits.len() == KEY_DIGITS && digits.bytes().all(is_digit);
    let key_id = RequestId::from_str_radix(digits, 16).ok()?;
    is_canonical.then_some((name, key_id))
}

/// Splits a [`removed_version_id`] into key name, request ID and version number. Returns `None` if
/// it is malformed.
pub(crate) fn parse_removed_version_id(record_name: &str) -> Option<(&str, RequestId, u32)> {
    let (key_record_name, digits) = record_name.rsplit_once('.')?;
    let (name, key_id) = parse_removed_id(key_record_name)?;
    Some((name, key_id, parse_number(digits)?))
}

impl State {
    /// Looks up a removed key by its name and the request ID that created it.
    pub fn removed_record(&self, name: &str, key_id: RequestId) -> Option<&RemovedKeyRecord> {
        self.deleted.get(&removed_id(name, key_id))
    }

    /// Iterates over the removed keys in record order, starting at the record name `start`. Yields
    /// each key with its name and request ID.
    pub fn removed_keys_from<'a>(
        &'a self,
        start: &'a str,
    ) -> impl Iterator<Item = (&'a str, RequestId, &'a RemovedKeyRecord)> {
        let range = (Bound::Included(start), Bound::Unbounded);
        self.deleted
            .range::<str, _>(range)
            .filter_map(|(record_name, removed)| {
                let (name, key_id) = parse_removed_id(record_name)?;
                Some((name, key_id, removed))
            })
    }

    /// Iterates over the names of the removed keys that start with `prefix`, in record order and
    /// from the name `start` on. A name is repeated for each of its removed keys. Skips KV secrets,
    /// which are stored like keys.
    pub fn deleted_names(&self, prefix: &str, start: Option<&str>) -> impl Iterator<Item = &str> {
        let start = start.map_or_else(String::new, |name| removed_id(name, 0));
        // The record name of a key with dots in its name begins with a tilde. There can therefore
        // be two prefixes to look for: `prefix` and `~prefix`.
        id_prefixes(prefix)
            .into_iter()
            .flat_map(move |record_prefix| self.removed_record_names(record_prefix, &start))
            .filter(|record_name| !is_id_of_secret(record_name))
            .filter_map(|record_name| Some(split_id(record_name)?.0))
    }

    /// Iterates over those record names of removed keys that begin with `prefix`, from the record
    /// name `start` on.
    fn removed_record_names(
        &self,
        prefix: String,
        start: &str,
    ) -> impl Iterator<Item = &str> + use<'_> {
        let first = Ord::max(prefix.as_str(), start).to_owned();
        self.deleted
            .range::<String, _>(first..)
            .map(|(record_name, _)| record_name.as_str())
            .take_while(move |record_name| record_name.starts_with(prefix.as_str()))
    }

    /// Returns all removed keys named `name`, each with its request ID.
    pub fn removed_keys_of<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = (RequestId, &'a RemovedKeyRecord)> + use<'a> {
        let first = removed_id(name, 0);
        let last = removed_id(name, RequestId::MAX);
        let range = (Bound::Included(first), Bound::Included(last));
        self.deleted
            .range::<String, _>(range)
            .filter_map(|(record_name, removed)| Some((parse_removed_id(record_name)?.1, removed)))
    }

    /// Returns the IDs of the removed keys named `name` whose retention period ends with the
    /// current hour, or has ended.
    pub fn expiring_keys_of(&self, name: &str) -> Vec<RequestId> {
        // `hour_after` rounds up, so 0 hours from now is the start of the next hour.
        let next_hour = self.hour_after(0);
        let expires = |stage| matches!(stage, RemovedStage::Kept { until } if until <= next_hour);
        self.removed_keys_of(name)
            .filter(|(_, removed)| expires(removed.stage))
            .map(|(key_id, _)| key_id)
            .collect()
    }

    /// Returns the removed keys that have become part of the given key, which is identified by name
    /// and request ID.
    pub fn added_keys<'a>(
        &'a self,
        name: &str,
        key_id: RequestId,
    ) -> impl Iterator<Item = (RequestId, &'a RemovedKeyRecord)> + use<'a> {
        self.removed_keys_of(name)
            .filter(move |(_, removed)| removed.is_added_to(key_id))
    }

    /// Returns the version records of a removed key in ascending order. The first version only has
    /// a record if it is disabled, removed or erased.
    pub fn removed_versions_of<'a>(
        &'a self,
        name: &str,
        key_id: RequestId,
    ) -> impl DoubleEndedIterator<Item = (u32, &'a VersionRecord)> + use<'a> {
        let first = Bound::Included(removed_version_id(name, key_id, FIRST_VERSION));
        let last = Bound::Included(removed_version_id(name, key_id, u32::MAX));
        self.removed_versions
            .range::<String, _>((first, last))
            .filter_map(|(record_name, version)| {
                Some((parse_removed_version_id(record_name)?.2, &version.0))
            })
    }

    /// Returns whether there is space to keep the key `name` and all its versions after deletion.
    /// If not, deleting the key is permanent.
    pub fn can_keep_removed(&self, name: &str) -> bool {
        let keys = self.deleted.size() + CLUSTER_REMOVED_RESERVE;
        let versions = self.removed_versions.size() + CLUSTER_REMOVED_RESERVE;
        keys < RemovedKeyRecord::COUNT_MAX
            && versions + self.version_records_of(name).count() <= RemovedVersion::COUNT_MAX
    }

    /// Iterates over the versions of all removed keys, starting at the record name `start`.
    pub fn removed_versions_from<'a>(
        &'a self,
        start: &'a str,
    ) -> impl Iterator<Item = (&'a str, RequestId, u32, &'a VersionRecord)> {
        let range = (Bound::Included(start), Bound::Unbounded);
        self.removed_versions
            .range::<str, _>(range)
            .filter_map(|(record_name, version)| {
                let (name, key_id, number) = parse_removed_version_id(record_name)?;
                Some((name, key_id, number, &version.0))
            })
    }
}

impl RemovedKeyRecord {
    /// Returns for how long the key existed. The two times may come from different clocks.
    fn lifetime_nanos(&self) -> i128 {
        let nanos =
            |time: Timestamp| i128::from(time.seconds) * 1_000_000_000 + i128::from(time.nanos);
        nanos(self.deleted_at) - nanos(self.key.created_at)
    }

    /// Returns whether this removed key provides the HMAC key of its owner.
    pub fn provides_hmac_key(&self) -> bool {
        self.stage.gives_hmac()
    }

    /// Returns whether this removed key has become part of the key created by the request `key_id`.
    pub fn is_added_to(&self, key_id: RequestId) -> bool {
        self.stage.added_to() == Some(key_id)
    }
}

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
            // Delete the key permanently, because a deletion must not fail for lack of space.
            Err(Rejection::TooMany) => self.delete_key(name),
            Err(rejection) => Err(rejection),
            // The key is now stored as a removed key. Drop only its current records: unlike
            // `delete_key`, `drop_key` keeps the key's parts.
            Ok(()) => self.drop_key(name),
        }
    }

    /// Stores every current key as a removed key. Called when a migration has moved the keys to an
    /// external keystore. The caller must remove the current keys.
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
    /// limit of removed keys, first purges one of them. The caller must remove the current key.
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

    /// Permanently deletes a removed key and the keys added to it. An explicit purge, which an
    /// operator requests, ignores the retention period and makes the nodes erase the key from their
    /// disks now.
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

        // The list in the key's record holds only the first version.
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

    /// Deletes the records of a removed key and of its versions, but not the keys that were added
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
