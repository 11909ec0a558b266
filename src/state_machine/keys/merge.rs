//! Applies the operations that add keys and versions from a snapshot file to a running cluster.
//! They require feature level 3. The import of a key from Vault is such an operation too.
//!
//! A merged key keeps the ID that it has in the snapshot file.

use keswick_base::limits::{KEY_REMOVED_MAX, KEY_VERSIONS_MAX};
use keswick_crypto::version_mark::FIRST_VERSION;
use serde::{Deserialize, Serialize};

use crate::apply::Batch;
use crate::command::RequestId;
use crate::keys::added_keys::ADDED_KEYS_MAX;
use crate::keys::removed_keys::{
    RemovedKeyRecord, RemovedStage, RemovedVersion, removed_version_id,
};
use crate::keys::settings::KeySettings;
use crate::keys::versions::version_id;
use crate::keys::whole_key::{RemovedKey, WholeKey};
use crate::outcome::{Outcome, Rejection};
use crate::record::{KeyRecord, Sealed, VersionRecord};

/// A key in [`Op::MergeKeys`](crate::Op::MergeKeys). A *merge* adds the keys and versions of a
/// snapshot file to a running cluster, which keeps the keys that it already has.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MergedKey {
    /// The key, with the ID that it has in the snapshot file.
    pub record: MergedRecord,
    /// Some or all of the key's versions. A key can have more versions than fit into one log entry.
    pub versions: Vec<(u32, VersionRecord)>,
}

/// A [`MergedKey`] without its versions: either a current key or a
/// [removed key](crate::RemovedKeyRecord).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MergedRecord {
    /// The key is imported as a current key.
    Current(KeyRecord, KeySettings),
    /// The key is imported as a removed key.
    Removed(RemovedKeyRecord),
}

impl MergedKey {
    pub(crate) fn key(&self) -> &KeyRecord {
        match &self.record {
            MergedRecord::Current(record, _) => record,
            MergedRecord::Removed(deleted) => &deleted.key,
        }
    }

    /// Returns the encrypted key material of each version. It is empty for an erased version.
    pub(crate) fn sealed(&self) -> impl Iterator<Item = &Sealed> {
        let first = self.key().versions.iter().map(|version| &version.sealed);
        let later = self.versions.iter().map(|(_, version)| &version.sealed);
        first.chain(later)
    }
}

impl Batch<'_> {
    /// Adds `keys`, which all have the name `name`. If one of them is rejected, none is added.
    pub(crate) fn merge_keys(
        &mut self,
        name: &str,
        keys: &[MergedKey],
    ) -> Result<Outcome, Rejection> {
        self.atomically(|batch| keys.iter().try_for_each(|key| batch.merge_key(name, key)))?;
        Ok(Outcome::Done)
    }

    fn merge_key(&mut self, name: &str, merged: &MergedKey) -> Result<(), Rejection> {
        let id = merged.key().request_id;
        // The cluster already has the key, for example because the proposal was repeated after its
        // response was lost.
        if self.state.has_key(name, id) {
            return Ok(());
        }
        // The key has been deleted permanently in this cluster, and a merge must not bring it back.
        if self.state.has_deleted(id) {
            return Err(Rejection::Changed);
        }

        self.check_versions(&merged.key().versions)?;
        for (number, version) in &merged.versions {
            self.check_version(*number, version)?;
        }

        // KV secrets are stored like keys, and have a limit on their total size.
        let bytes = merged.sealed().map(|sealed| sealed.len()).sum();
        self.check_secret_capacity(name, bytes)?;

        // Attributes are merged by a separate operation.
        let whole_key = |settings| WholeKey {
            record: merged.key().clone(),
            versions: merged.versions.clone(),
            settings,
            last_uses: Vec::new(),
            attributes: None,
        };
        match &merged.record {
            MergedRecord::Current(..) if self.state.key(name).is_some() => Err(Rejection::Exists),
            MergedRecord::Current(_, settings) => self.put_key(name, whole_key(*settings)),
            MergedRecord::Removed(deleted) => {
                self.check_stage(name, deleted.stage)?;
                let removed = RemovedKey {
                    key: whole_key(deleted.settings),
                    removed_at: deleted.deleted_at,
                    stage: deleted.stage,
                };

                // Remember the key's creation, as every removal does. `has_deleted` finds this
                // record, which stops a later merge or a delayed request from recreating the key
                // after it is purged.
                self.remember_outcome(id, Outcome::Created);
                self.put_removed(name, removed)
            }
        }
    }

    /// Checks that another removed key named `name` can be stored in the given lifecycle stage.
    ///
    /// A removed key either stands alone, or was added to an owner. The owner must exist, and must
    /// not itself be added to a key.
    fn check_stage(&self, name: &str, stage: RemovedStage) -> Result<(), Rejection> {
        let limit = match stage.added_to() {
            None => KEY_REMOVED_MAX,
            Some(owner) => {
                let is_current = self.check_key(name, owner).is_ok();
                let is_restorable = || {
                    let removed = self.state.removed_record(name, owner);
                    removed.is_some_and(|removed| removed.stage.added_to().is_none())
                };
                if !is_current && !is_restorable() {
                    return Err(Rejection::Changed);
                }
                ADDED_KEYS_MAX
            }
        };

        // The limit applies to the removed keys with the same owner, or to those without one.
        let siblings = self
            .state
            .removed_keys_of(name)
            .filter(|(_, deleted)| deleted.stage.added_to() == stage.added_to());
        if siblings.count() < limit && self.state.can_keep_removed(name) {
            Ok(())
        } else {
            Err(Rejection::TooMany)
        }
    }

    /// Adds the version `number` to the current or removed key with the ID `key`. Succeeds without
    /// a change if the key already has this very version.
    pub(crate) fn merge_version(
        &mut self,
        name: &str,
        key: RequestId,
        number: u32,
        record: &VersionRecord,
    ) -> Result<Outcome, Rejection> {
        // The first version is part of the key's own record, so it can't be merged separately.
        if number <= FIRST_VERSION || number > KEY_VERSIONS_MAX {
            return Err(Rejection::InvalidRecord);
        }
        self.check_version(number, record)?;
        if !self.state.has_key(name, key) {
            return Err(Rejection::NotFound);
        }

        let is_current = self.check_key(name, key).is_ok();
        let removed_id = removed_version_id(name, key, number);
        let existing = if is_current {
            self.state.version(name, number)
        } else {
            let removed = self.state.removed_versions.get(&removed_id);
            removed.map(|version| &version.0)
        };
        if let Some(existing) = existing {
            let is_same_version = existing.request_id == record.request_id;
            return if is_same_version {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::Changed)
            };
        }

        self.check_secret_capacity(name, record.sealed.len())?;
        if is_current {
            self.put(&version_id(name, number), record.clone())?;
        } else {
            self.put(&removed_id, RemovedVersion(record.clone()))?;
        }
        Ok(Outcome::Done)
    }
}
