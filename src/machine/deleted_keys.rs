//! Removed keys: deleted keys that can still be restored.
//!
//! A removed key is kept with all its versions until its retention period ends. It can also be added to the current key
//! of the same name, which can then decrypt the removed key's ciphertexts.
//!
//! ```text
//! id of the key       its name ‖ "." ‖ id of the request that created it, in 32 hex digits
//! id of its version   id of the key ‖ "." ‖ number in 8 hex digits
//! ```

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::apply::Batch;
use super::command::RequestId;
use super::key_settings::KeySettings;
use super::outcome::{Outcome, Rejection};
use super::record::{
    Digest32, KeyRecord, Sealed, SealedVersion, StoredTimestamp, VersionRecord, VersionStage,
};
use super::state::{Record, State};
use super::versions::parse_number;
use super::whole_key::RemovedKey;
use crate::base::clock::Timestamp;
use crate::base::limits::{CLUSTER_DELETED_RESERVE, KEY_DELETED_MAX};
use crate::base::name::is_valid_name;
use crate::crypto::version_mark::FIRST_VERSION;

/// Maximum number of removed keys that can become part of one key. Each one slows down failed decryptions.
pub const KEY_PREDECESSORS_MAX: usize = 4;

/// Number of hex digits of a request ID in a record name. The fixed width makes the names sort by ID.
const KEY_DIGITS: usize = 32;

/// A removed key, which can still be restored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeletedKey {
    /// The key's record at the time of its removal.
    pub key: KeyRecord,
    /// The key's settings at the time of its removal.
    pub settings: KeySettings,
    /// When the removal was requested, by the clock of the node that received the request.
    #[serde(with = "StoredTimestamp")]
    pub deleted_at: Timestamp,
    /// Whether the key is waiting to be purged or has become part of another key.
    pub stage: DeletedStage,
}

/// Lifecycle stage of a removed key. New variants go at the end and need a new feature level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DeletedStage {
    /// The key is kept until the cluster clock ([`State::hours`]) reaches `until`.
    Kept {
        /// Earliest time at which the key may be purged, in hours on the cluster clock.
        until: u64,
    },
    /// The key has become part of another key with the same name, which can now decrypt its ciphertexts.
    Added {
        /// Request ID that created the key to which this removed key now belongs.
        to: RequestId,
        /// Whether the key to which this removed key now belongs uses its HMAC key.
        gives_hmac: bool,
    },
}

impl DeletedStage {
    /// Returns the ID of the key that this removed key has become part of, if any.
    pub fn added_to(self) -> Option<RequestId> {
        match self {
            Self::Kept { .. } => None,
            Self::Added { to, .. } => Some(to),
        }
    }
}

/// A [`VersionRecord`] that belongs to a removed key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct DeletedVersion(pub(super) VersionRecord);

/// Returns the record name for a removed key, built from its name and the request ID that created it.
pub fn deleted_id(name: &str, key: RequestId) -> String {
    format!("{name}.{key:0KEY_DIGITS$x}")
}

/// Returns the record name for one version of a removed key.
pub fn deleted_version_id(name: &str, key: RequestId, number: u32) -> String {
    format!("{name}.{key:0KEY_DIGITS$x}.{number:08x}")
}

/// Splits a [`deleted_id`] into key name and request ID. Returns `None` if it is malformed.
pub(super) fn parse_deleted_id(id: &str) -> Option<(&str, RequestId)> {
    let (name, digits) = id.split_once('.')?;
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_canonical = digits.len() == KEY_DIGITS && digits.bytes().all(is_digit);
    let key = RequestId::from_str_radix(digits, 16).ok()?;
    (is_canonical && is_valid_name(name)).then_some((name, key))
}

/// Splits a [`deleted_version_id`] into key name, request ID and version number. Returns `None` if it is malformed.
pub(super) fn parse_deleted_version_id(id: &str) -> Option<(&str, RequestId, u32)> {
    let (key, digits) = id.rsplit_once('.')?;
    let (name, key) = parse_deleted_id(key)?;
    Some((name, key, parse_number(digits)?))
}

impl State {
    /// Looks up a removed key by its name and the request ID that created it.
    pub fn deleted_key(&self, name: &str, key: RequestId) -> Option<&DeletedKey> {
        self.deleted.get(&deleted_id(name, key))
    }

    /// Iterates over the removed keys in name order, starting at the record name `start`. Yields each key with its name
    /// and request ID.
    pub fn deleted_keys_from<'a>(
        &'a self,
        start: &'a str,
    ) -> impl Iterator<Item = (&'a str, RequestId, &'a DeletedKey)> {
        let range = (Bound::Included(start), Bound::Unbounded);
        let found = self.deleted.range::<str, _>(range);
        found.filter_map(|(id, deleted)| {
            let (name, key) = parse_deleted_id(id)?;
            Some((name, key, deleted))
        })
    }

    /// Returns all removed keys named `name`, each with its request ID.
    pub fn deleted_keys_of<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = (RequestId, &'a DeletedKey)> + use<'a> {
        let (first, last) = (deleted_id(name, 0), deleted_id(name, RequestId::MAX));
        let range = (Bound::Included(first), Bound::Included(last));
        let found = self.deleted.range::<String, _>(range);
        found.filter_map(|(id, deleted)| Some((parse_deleted_id(id)?.1, deleted)))
    }

    /// Returns the removed keys that have become part of the given key, which is identified by name and request ID.
    pub fn predecessors<'a>(
        &'a self,
        name: &str,
        key: RequestId,
    ) -> impl Iterator<Item = (RequestId, &'a DeletedKey)> + use<'a> {
        let of_name = self.deleted_keys_of(name);
        of_name.filter(move |(_, deleted)| deleted.is_added_to(key))
    }

    /// Returns the version records of a removed key in ascending order. The first version only has a record if it is
    /// disabled, removed or erased.
    pub fn deleted_versions_of<'a>(
        &'a self,
        name: &str,
        key: RequestId,
    ) -> impl Iterator<Item = (u32, &'a VersionRecord)> + use<'a> {
        let first = Bound::Included(deleted_version_id(name, key, FIRST_VERSION));
        let last = Bound::Included(deleted_version_id(name, key, u32::MAX));
        let found = self.deleted_versions.range::<String, _>((first, last));
        found.filter_map(|(id, version)| Some((parse_deleted_version_id(id)?.2, &version.0)))
    }

    /// Returns whether there is space to keep the key `name` and all its versions after deletion. If not, deleting the
    /// key is permanent.
    pub fn can_keep_deleted(&self, name: &str) -> bool {
        let keys = self.deleted.size() + CLUSTER_DELETED_RESERVE;
        let versions = self.deleted_versions.size() + CLUSTER_DELETED_RESERVE;
        keys < DeletedKey::COUNT_MAX
            && versions + self.version_records_of(name).count() <= DeletedVersion::COUNT_MAX
    }

    /// Iterates over the versions of all removed keys, starting at the record name `start`.
    pub fn deleted_versions_from<'a>(
        &'a self,
        start: &'a str,
    ) -> impl Iterator<Item = (&'a str, RequestId, u32, &'a VersionRecord)> {
        let range = (Bound::Included(start), Bound::Unbounded);
        let found = self.deleted_versions.range::<str, _>(range);
        found.filter_map(|(id, version)| {
            let (name, key, number) = parse_deleted_version_id(id)?;
            Some((name, key, number, &version.0))
        })
    }
}

impl DeletedKey {
    /// Returns whether this removed key supplies the HMAC key for the key that it has become part of.
    pub fn provides_hmac_key(&self) -> bool {
        matches!(self.stage, DeletedStage::Added { gives_hmac, .. } if gives_hmac)
    }

    /// Returns whether this removed key has become part of the key created by the request `key`.
    pub fn is_added_to(&self, key: RequestId) -> bool {
        self.stage.added_to() == Some(key)
    }
}

impl Batch<'_> {
    pub(super) fn retire_key(
        &mut self,
        name: &str,
        deleted_at: Timestamp,
        hours: u32,
    ) -> Result<Outcome, Rejection> {
        let key = self.state.whole_key(name).ok_or(Rejection::NotFound)?;
        self.purge_oldest_if_full(name)?;
        let has_room = check_capacity::<DeletedKey>(self.state, 1)
            .and_then(|()| check_capacity::<DeletedVersion>(self.state, key.versions.len()));
        if has_room.is_err() {
            // Delete the key permanently, because a deletion must not fail for lack of space.
            return self.delete_key(name);
        }
        let until = self.state.hour_after(hours);
        let removed = RemovedKey {
            key,
            removed_at: deleted_at,
            stage: DeletedStage::Kept { until },
        };
        self.put_removed(name, removed)?;
        self.remove_key(name)
    }

    /// Purges the removed key that expires first, if the limit on removed keys named `name` is reached.
    fn purge_oldest_if_full(&mut self, name: &str) -> Result<(), Rejection> {
        let kept = self.state.deleted_keys_of(name);
        let kept = kept.filter_map(|(id, deleted)| match deleted.stage {
            DeletedStage::Kept { until } => Some((until, deleted.deleted_at, id)),
            DeletedStage::Added { .. } => None,
        });
        let kept: Vec<_> = kept.collect();
        let oldest = kept.iter().min().filter(|_| kept.len() >= KEY_DELETED_MAX);
        match oldest {
            Some((_, _, id)) => {
                self.remove_deleted(name, *id)?;
                self.remove_predecessors(name, *id)
            }
            None => Ok(()),
        }
    }

    pub(super) fn revive_key(&mut self, name: &str, key: RequestId) -> Result<Outcome, Rejection> {
        let deleted = self.restorable_key(name, key)?;
        if self.state.key(name).is_some() {
            return Err(Rejection::Exists);
        }
        check_capacity::<VersionRecord>(self.state, deleted.key.versions.len())?;
        self.put_key(name, deleted.key)?;
        self.remove_deleted(name, key)?;
        Ok(Outcome::Done)
    }

    pub(super) fn move_deleted_key(
        &mut self,
        request_id: RequestId,
        name: &str,
        key: RequestId,
        to: &str,
        sealed: &[SealedVersion],
    ) -> Result<Outcome, Rejection> {
        let mut moved = self.restorable_key(name, key)?.key;
        if self.state.key(to).is_some() {
            return Err(Rejection::Exists);
        }
        if self.state.predecessors(name, key).next().is_some() {
            return Err(Rejection::HasPredecessors);
        }
        check_capacity::<VersionRecord>(self.state, moved.versions.len())?;
        let mut sealed = sealed.iter();
        for (number, secret) in moved.secrets_mut() {
            let new = sealed.next().filter(|new| new.version == number);
            *secret = new.ok_or(Rejection::InvalidRecord)?.sealed.clone();
            self.check_sealed(secret)?;
        }
        moved.record.request_id = request_id;
        self.put_key(to, moved)?;
        self.remove_deleted(name, key)?;
        Ok(Outcome::Done)
    }

    pub(super) fn add_deleted_key(
        &mut self,
        name: &str,
        key: RequestId,
        to: RequestId,
        gives_hmac: bool,
    ) -> Result<Outcome, Rejection> {
        self.check_key(name, to)?;
        let deleted = self.state.deleted_key(name, key);
        let deleted = deleted.ok_or(Rejection::NotFound)?.clone();
        match deleted.stage {
            DeletedStage::Kept { .. } => {}
            // The removed key is already part of the current key. A repeated request without `gives_hmac` must not
            // revert the HMAC key.
            DeletedStage::Added { to: known, .. } if known == to && !gives_hmac => {
                return Ok(Outcome::Done);
            }
            DeletedStage::Added { to: known, .. } if known == to => {}
            DeletedStage::Added { .. } => return Err(Rejection::Changed),
        }
        // The removed key may contain other removed keys. They become part of the current key too.
        let mut changed = vec![(key, deleted)];
        let inherited = self.state.predecessors(name, key);
        changed.extend(inherited.map(|(id, deleted)| (id, deleted.clone())));
        let known = self.state.predecessors(name, to);
        let known = known.filter(|(id, _)| *id != key);
        let known: Vec<_> = known.map(|(id, one)| (id, one.clone())).collect();
        if changed.len() + known.len() > KEY_PREDECESSORS_MAX {
            return Err(Rejection::TooMany);
        }
        // The removed key may itself use the HMAC key of another removed key that it contains.
        let inherits_hmac = changed
            .iter()
            .skip(1)
            .any(|(_, one)| one.provides_hmac_key());
        for (id, deleted) in changed {
            let is_first = id == key;
            let gives_hmac = gives_hmac
                && match is_first {
                    true => !inherits_hmac,
                    false => deleted.provides_hmac_key(),
                };
            let stage = DeletedStage::Added { to, gives_hmac };
            self.put(&deleted_id(name, id), DeletedKey { stage, ..deleted })?;
        }
        // Enable disabled versions now. They are needed for decryption, and can't be enabled once the removed key is
        // part of another key.
        for (number, version) in self.deleted_versions(name, key) {
            let id = deleted_version_id(name, key, number);
            match (version.stage, number) {
                (VersionStage::Disabled, FIRST_VERSION) => self.remove::<DeletedVersion>(&id)?,
                (VersionStage::Disabled, _) => {
                    let stage = VersionStage::Used;
                    self.put(&id, DeletedVersion(VersionRecord { stage, ..version }))?;
                }
                _ => {}
            }
        }
        for (id, deleted) in known {
            if gives_hmac && deleted.provides_hmac_key() {
                let stage = DeletedStage::Added {
                    to,
                    gives_hmac: false,
                };
                self.put(&deleted_id(name, id), DeletedKey { stage, ..deleted })?;
            }
        }
        Ok(Outcome::Done)
    }

    pub(super) fn purge_key(
        &mut self,
        name: &str,
        key: RequestId,
        wipes: bool,
    ) -> Result<Outcome, Rejection> {
        let deleted = self.restorable_key(name, key)?;
        let now = self.state.hours();
        // The retention period has restarted: the key was restored and removed again after this purge was proposed.
        if !wipes && matches!(deleted.stage, DeletedStage::Kept { until } if until > now) {
            return Err(Rejection::Changed);
        }
        self.remove_deleted(name, key)?;
        self.remove_predecessors(name, key)?;
        if wipes {
            self.count_purge();
        }
        Ok(Outcome::Deleted)
    }

    pub(super) fn reseal_deleted(
        &mut self,
        name: &str,
        key: RequestId,
        number: u32,
        expected: &Digest32,
        sealed: &Sealed,
    ) -> Result<Outcome, Rejection> {
        let deleted = self.state.deleted_key(name, key);
        let mut deleted = deleted.ok_or(Rejection::NotFound)?.clone();
        let mut versions = deleted.key.versions.iter_mut();
        if let Some(version) = versions.find(|version| version.version == number) {
            if self.check_resealed(&version.sealed, expected, sealed)? {
                version.sealed = sealed.clone();
                self.put(&deleted_id(name, key), deleted)?;
            }
            return Ok(Outcome::Done);
        }
        let id = deleted_version_id(name, key, number);
        let known = self.state.deleted_versions.get(&id);
        let known = known.ok_or(Rejection::NotFound)?.0.clone();
        if self.check_resealed(&known.sealed, expected, sealed)? {
            let sealed = sealed.clone();
            self.put(&id, DeletedVersion(VersionRecord { sealed, ..known }))?;
        }
        Ok(Outcome::Done)
    }

    pub(super) fn restore_deleted(
        &mut self,
        name: &str,
        deleted: &DeletedKey,
    ) -> Result<Outcome, Rejection> {
        self.check_versions(&deleted.key.versions)?;
        let id = deleted_id(name, deleted.key.request_id);
        self.put(&id, deleted.clone())?;
        Ok(Outcome::Done)
    }

    pub(super) fn restore_deleted_version(
        &mut self,
        name: &str,
        key: RequestId,
        number: u32,
        version: &VersionRecord,
    ) -> Result<Outcome, Rejection> {
        let deleted = self.state.deleted_key(name, key);
        deleted.ok_or(Rejection::NotFound)?;
        self.check_version(number, version)?;
        let id = deleted_version_id(name, key, number);
        self.put(&id, DeletedVersion(version.clone()))?;
        Ok(Outcome::Done)
    }

    /// Purges the removed keys that are part of the key created by the request `key`.
    pub(super) fn remove_predecessors(
        &mut self,
        name: &str,
        key: RequestId,
    ) -> Result<(), Rejection> {
        let added = self.state.predecessors(name, key).map(|(id, _)| id);
        for id in added.collect::<Vec<_>>() {
            self.remove_deleted(name, id)?;
        }
        Ok(())
    }

    /// Looks up a removed key in order to restore it. Fails with `Changed` if it has become part of another key.
    fn restorable_key(&self, name: &str, key: RequestId) -> Result<RemovedKey, Rejection> {
        let deleted = self.state.removed_key(name, key);
        let deleted = deleted.ok_or(Rejection::NotFound)?;
        match deleted.stage {
            DeletedStage::Kept { .. } => Ok(deleted),
            DeletedStage::Added { .. } => Err(Rejection::Changed),
        }
    }

    fn deleted_versions(&self, name: &str, key: RequestId) -> Vec<(u32, VersionRecord)> {
        let versions = self.state.deleted_versions_of(name, key);
        let versions = versions.map(|(number, version)| (number, version.clone()));
        versions.collect()
    }

    fn remove_deleted(&mut self, name: &str, key: RequestId) -> Result<(), Rejection> {
        self.remove::<DeletedKey>(&deleted_id(name, key))?;
        let numbers = self.state.deleted_versions_of(name, key);
        for number in numbers.map(|(number, _)| number).collect::<Vec<_>>() {
            self.remove::<DeletedVersion>(&deleted_version_id(name, key, number))?;
        }
        Ok(())
    }
}

/// Checks that there is space for `count` more records of type `T`.
fn check_capacity<T: Record>(state: &mut State, count: usize) -> Result<(), Rejection> {
    match T::map(state).size() + count > T::COUNT_MAX {
        true => Err(Rejection::TooMany),
        false => Ok(()),
    }
}
