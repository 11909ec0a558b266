//! The records of removed keys, and their lookups. [`super::removal`] has the operations on them.
//!
//! The fields `State::deleted` and `deleted_at` refer to removed keys, not to purged ones.
//!
//! A removed key can't be restored under its name while a current key has that name, but it can be
//! [added](RemovedStage::Added) to that key. An owner can also use the HMAC key of one of its parts
//! instead of its own, so that the HMACs of the removed key stay valid.
//!
//! Each record is stored under a *record name*, which starts with the key's name as [`Stem`]
//! formats it:
//!
//! ```text
//! removed key    STEM.KEY_ID           (the ID in 32 hex digits)
//! its version    STEM.KEY_ID.NUMBER    (the number in 8 hex digits)
//! ```
//!
//! The key material of version 1 is in the key's record, and that of each later version is in a
//! version record. Version 1 has a version record only if it is disabled, removed or erased, and
//! that record holds only this stage.

use std::ops::Bound;

use keswick_base::clock::Timestamp;
use keswick_crypto::version_mark::FIRST_VERSION;
use serde::{Deserialize, Serialize};

use crate::command::RequestId;
use crate::keys::id_stem::{Stem, id_prefixes, is_id_of_secret, split_id};
use crate::keys::settings::KeySettings;
use crate::keys::versions::parse_number;
use crate::level::{KEY_VERSIONS_LEVEL, Level, REMOVED_KEY_RULES_LEVEL};
use crate::record::{KeyRecord, StoredTimestamp, VersionRecord};
use crate::state::{Record, State};

/// Number of records that must remain free below the cluster's limits for
/// [`State::can_keep_removed`] to succeed. It leaves space for concurrent removals that commit
/// between that check and the removal.
const CLUSTER_REMOVED_RESERVE: usize = 1000;

/// Number of hex digits of a request ID in a record name. The fixed width makes the names sort by
/// ID.
const KEY_DIGITS: usize = 32;

/// The stored record of a removed key. When a client deletes a key, the key is *removed*: it is
/// kept with all its versions, and can be restored until its retention period ends. Then it is
/// *purged*, which deletes it permanently. The API and the settings call a removed key "deleted".
///
/// In the meantime, a client may create a new key with the same name. A name thus has at most one
/// *current key*, which clients get under that name, and any number of removed keys.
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
    /// The key is an *added key*: it has become a *part* of another key with the same name, its
    /// *owner*, which can now decrypt its ciphertexts.
    Added {
        /// ID of the owner.
        to: RequestId,
        /// Whether the owner uses this removed key's HMAC key.
        gives_hmac: bool,
    },
    /// The key has become part of another key, and used the HMAC key of `hmac_of` before that. The
    /// owner never uses this key's own HMAC key, so there is no `gives_hmac`. Requires
    /// [`REMOVED_KEY_RULES_LEVEL`].
    ///
    /// For example, key B uses the HMAC key of its part A. B is then removed and added to key C, so
    /// its stage has `to: C` and `hmac_of: A`. If C later switches to the HMAC key of B, it gets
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
    /// [`Self::AddedWithHmacOf`] ignores `gives_hmac`. To make the owner take over the HMACs of
    /// such a key, the caller must set `gives_hmac` in the stage of the key `hmac_of`.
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
    pub fn removed_names(&self, prefix: &str, start: Option<&str>) -> impl Iterator<Item = &str> {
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

    /// Returns the version records of a removed key in ascending order. Version 1 usually has none.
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

    /// Returns whether there is space to keep the key `name` and all its versions as a removed
    /// key. If not, removing the key may delete it permanently.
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
    pub(super) fn lifetime_nanos(&self) -> i128 {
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
