//! Types that gather all parts of a key, which the state stores as several kinds of records.
//!
//! Code that copies or compares keys destructures these types without `..`, so a new field does not
//! compile until all of that code handles it. `scripts/tidy` checks this.
//!
//! A KV secret is stored like a key.
//!
//! To add a state of a key:
//!
//! 1. Add an `Op` to `command.rs`, `op_properties.rs` and `apply.rs`, with a new feature level in
//!    `level.rs`.
//! 2. Add its record to `state.rs` and `state/record_types.rs`.
//! 3. Add a field here. The compiler then lists snapshots, restores, merges, migrations and reads.
//! 4. Show the state to clients in `keystore/versions.rs` and `keys/description.rs`, which are in
//!    the crates of those names.

use std::collections::BTreeSet;

use keswick_base::clock::Timestamp;
use keswick_crypto::version_mark::FIRST_VERSION;

use crate::apply::Batch;
use crate::command::RequestId;
use crate::keys::attributes::KeyAttributes;
use crate::keys::id_stem::split_id;
use crate::keys::removed_keys::{
    RemovedKeyRecord, RemovedStage, RemovedVersion, removed_id, removed_version_id,
};
use crate::keys::settings::KeySettings;
use crate::keys::uses::LastUse;
use crate::keys::versions::version_id;
use crate::outcome::Rejection;
use crate::record::{KeyKind, KeyRecord, Sealed, VersionRecord, VersionStage};
use crate::state::State;

/// The current key and the [removed keys](crate::RemovedKeyRecord) that share a name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamedKeys {
    /// The key that clients use under this name.
    pub current: Option<WholeKey>,
    /// Removed keys, including those that have become part of another key.
    pub removed: Vec<RemovedKey>,
}

/// A key with all its versions and settings. The key material is encrypted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WholeKey {
    /// The first version, which contains the HMAC key.
    pub record: KeyRecord,
    /// Later versions in ascending order. If the first version is disabled, removed or erased, the
    /// list starts with a record that says so.
    pub versions: Vec<(u32, VersionRecord)>,
    /// Whether the key is disabled, and its rotation schedule.
    pub settings: KeySettings,
    /// The last use of each version. Empty for a removed key.
    pub last_uses: Vec<(u32, LastUse)>,
    /// Description, tags, aliases and deletion protection. `None` if the key never had any.
    pub attributes: Option<KeyAttributes>,
}

/// A removed key with all its parts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemovedKey {
    /// The key at the time of its removal.
    pub key: WholeKey,
    /// The time of the removal, by the clock of the node that received the request.
    pub removed_at: Timestamp,
    /// Whether the key is waiting to be purged or has become part of another key.
    pub stage: RemovedStage,
}

impl WholeKey {
    /// Returns the ID of the request that created the key, which identifies the key.
    pub fn id(&self) -> RequestId {
        self.record.request_id
    }

    /// Looks up the record for a version. The first version only has a record if it is disabled,
    /// removed or erased.
    pub fn version(&self, number: u32) -> Option<&VersionRecord> {
        let index = self
            .versions
            .binary_search_by_key(&number, |(own, _)| *own)
            .ok()?;
        Some(&self.versions.get(index)?.1)
    }

    /// Iterates over the version numbers and their encrypted material, in ascending order. Skips
    /// erased versions, except for the first version, whose material still holds the HMAC key.
    pub fn material_mut(&mut self) -> impl Iterator<Item = (u32, &mut Sealed)> {
        let Self {
            record,
            versions,
            settings: _,
            last_uses: _,
            attributes: _,
        } = self;

        let first = record
            .versions
            .iter_mut()
            .map(|first| (first.version, &mut first.sealed));
        let later = versions
            .iter_mut()
            .map(|(number, version)| (*number, &mut version.sealed))
            .filter(|(_, sealed)| !sealed.is_empty());
        first.chain(later)
    }

    /// Returns the version number that is currently used for encryption.
    pub fn encrypting_version(&self) -> u32 {
        self.versions
            .iter()
            .rfind(|(_, version)| version.stage == VersionStage::Used)
            .map_or(FIRST_VERSION, |(number, _)| *number)
    }

    /// Returns the number of the version that encrypts, or of the highest version of a KV secret.
    pub fn active_version(&self) -> u32 {
        match self.versions.last() {
            Some((highest, _)) if self.record.kind == KeyKind::Secret => *highest,
            _ => self.encrypting_version(),
        }
    }

    /// Returns whether the key fits into a keystore that stores only one value per name, which a
    /// migration to an external keystore requires. `removed` are the removed keys with the same
    /// name.
    pub fn fits_one_value(&self, removed: &[RemovedKey]) -> bool {
        // Ignore the rotation schedule, the last uses, the description and the tags, because a
        // migration drops them.
        let Self {
            record,
            versions,
            settings:
                KeySettings {
                    is_disabled,
                    schedule: _,
                },
            last_uses: _,
            attributes,
        } = self;

        // A removed key that was added to this key would need a value of its own.
        let is_added = |key: &RemovedKey| key.stage.added_to() == Some(record.request_id);
        versions.is_empty()
            && !record.needs_cluster()
            && !is_disabled
            && !removed.iter().any(is_added)
            && attributes
                .as_ref()
                .is_none_or(KeyAttributes::are_informational)
    }
}

impl NamedKeys {
    /// Returns whether the current key fits into a keystore that stores only one value per name.
    fn fits_one_value(&self) -> bool {
        let Self { current, removed } = self;
        current
            .as_ref()
            .is_none_or(|key| key.fits_one_value(removed))
    }
}

impl State {
    /// Returns the current key and all removed keys named `name`.
    pub fn named_keys(&self, name: &str) -> NamedKeys {
        let removed = self
            .removed_keys_of(name)
            .filter_map(|(id, _)| self.removed_key(name, id));
        NamedKeys {
            current: self.whole_key(name),
            removed: removed.collect(),
        }
    }

    /// Returns the current key named `name`, with all its versions and settings.
    pub fn whole_key(&self, name: &str) -> Option<WholeKey> {
        let record = self.key(name)?.clone();
        Some(WholeKey {
            attributes: self.attributes(name, record.request_id).cloned(),
            record,
            versions: clone_versions(self.version_records_of(name)),
            settings: self.settings(name),
            last_uses: self.uses_of(name).collect(),
        })
    }

    /// Looks up a removed key by name and ID.
    pub fn removed_key(&self, name: &str, id: RequestId) -> Option<RemovedKey> {
        let RemovedKeyRecord {
            key,
            settings,
            deleted_at,
            stage,
        } = self.removed_record(name, id)?.clone();

        Some(RemovedKey {
            key: WholeKey {
                record: key,
                versions: clone_versions(self.removed_versions_of(name, id)),
                settings,
                last_uses: Vec::new(),
                attributes: self.attributes(name, id).cloned(),
            },
            removed_at: deleted_at,
            stage,
        })
    }

    /// Returns the names of all current and removed keys.
    pub fn key_names(&self) -> BTreeSet<&str> {
        let mut names = self.names_with_several_records();
        names.extend(self.keys.keys().map(String::as_str));
        names
    }

    /// Returns the names of keys that don't fit into a keystore that stores only one value per
    /// name.
    pub fn multi_value_key_names(&self) -> BTreeSet<&str> {
        let mut names = self.names_with_several_records();
        names.retain(|name| !self.named_keys(name).fits_one_value());

        // Signing keys and KV secrets never fit, even if they have only one record.
        let by_kind = self.keys.iter().filter(|(_, key)| key.needs_cluster());
        names.extend(by_kind.map(|(name, _)| name.as_str()));
        names
    }

    /// Returns the names of keys that have extra records, not counting the [`KeyRecord`] and
    /// last-use records.
    fn names_with_several_records(&self) -> BTreeSet<&str> {
        // A new kind of record must be listed here. If it belongs to a key, it also needs a field
        // in `WholeKey`.
        let Self {
            header: _,
            policies: _,
            identities: _,
            assignees: _,
            claims: _,
            answers: _,
            members: _,
            keys: _,
            uses: _,
            versions,
            settings,
            deleted,
            removed_versions,
            attributes,
            aliases: _,
            attribute_bytes: _,
            secret_usage: _,
            essential: _,
            sites: _,
            admins: _,
        } = self;

        versions
            .keys()
            .chain(deleted.keys())
            .chain(removed_versions.keys())
            .chain(attributes.keys())
            .filter_map(|id| Some(split_id(id)?.0))
            .chain(settings.keys().map(String::as_str))
            .collect()
    }
}

impl Batch<'_> {
    /// Stores `key` as the current key named `name`.
    pub(crate) fn put_key(&mut self, name: &str, key: WholeKey) -> Result<(), Rejection> {
        let WholeKey {
            record,
            versions,
            settings,
            last_uses,
            attributes,
        } = key;

        let id = record.request_id;
        self.put(name, record)?;
        self.put_attributes(name, id, attributes)?;

        for (number, version) in versions {
            self.put(&version_id(name, number), version)?;
        }
        for (number, last_use) in last_uses {
            self.put(&version_id(name, number), last_use)?;
        }

        self.put_settings(name, settings)
    }

    /// Stores a removed key under `name`.
    pub(crate) fn put_removed(&mut self, name: &str, removed: RemovedKey) -> Result<(), Rejection> {
        let id = removed.key.id();
        let (deleted, versions, attributes) = removed.into_records();
        self.put(&removed_id(name, id), deleted)?;
        self.put_attributes(name, id, attributes)?;

        for (number, version) in versions {
            let record_name = removed_version_id(name, id, number);
            self.put(&record_name, RemovedVersion(version))?;
        }
        Ok(())
    }

    /// Stores the `attributes` of the key `id`, unless it has them already. A removal or a restore
    /// thus leaves their record in place, and still shares it with a snapshot in progress.
    fn put_attributes(
        &mut self,
        name: &str,
        id: RequestId,
        attributes: Option<KeyAttributes>,
    ) -> Result<(), Rejection> {
        match attributes {
            Some(new) if self.state.attributes(name, id) != Some(&new) => {
                self.put(&removed_id(name, id), new)
            }
            _ => Ok(()),
        }
    }
}

impl RemovedKey {
    /// Converts the removed key into the records that store it. The last uses are dropped.
    pub fn into_records(
        self,
    ) -> (
        RemovedKeyRecord,
        Vec<(u32, VersionRecord)>,
        Option<KeyAttributes>,
    ) {
        let Self {
            key:
                WholeKey {
                    record,
                    versions,
                    settings,
                    last_uses: _,
                    attributes,
                },
            removed_at,
            stage,
        } = self;

        let deleted = RemovedKeyRecord {
            key: record,
            settings,
            deleted_at: removed_at,
            stage,
        };
        (deleted, versions, attributes)
    }
}

fn clone_versions<'a>(
    versions: impl Iterator<Item = (u32, &'a VersionRecord)>,
) -> Vec<(u32, VersionRecord)> {
    versions
        .map(|(number, version)| (number, version.clone()))
        .collect()
}
