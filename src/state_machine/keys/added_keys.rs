//! Added keys: removed keys that have become part of another key with the same name, which then
//! decrypts their ciphertexts.
//!
//! An added key is also called a *part* of the other key. Parts don't nest. When a key is added to
//! another one, its own parts become parts of that key, too.
//!
//! Every key has its own HMAC key, but can use that of one of its parts instead, so that the HMACs
//! of a removed key stay valid. That part then *provides* (or *gives*) the HMAC key. Keys of the
//! same name are told apart by their IDs: the ID of the request that created each of them.
//!
//! A *removed* key is deleted, but still stored so that it can be restored. Its [`RemovedStage`] is
//! `Kept` until it is added to another key.

use keswick_crypto::version_mark::FIRST_VERSION;

use crate::apply::Batch;
use crate::command::RequestId;
use crate::keys::removed_keys::{
    RemovedKeyRecord, RemovedStage, RemovedVersion, removed_id, removed_version_id,
};
use crate::level::REMOVED_KEY_RULES_LEVEL;
use crate::outcome::{Outcome, Rejection};
use crate::record::{Sealed, SealedVersion, VersionRecord, VersionStage};
use crate::state::State;

/// Maximum number of removed keys that can become part of one key. Each one slows down failed
/// decryptions.
pub const ADDED_KEYS_MAX: usize = 4;

impl State {
    /// Looks up the record for a version of the removed key `key`, if that key is part of another
    /// key. The first version only has a record if it is disabled, removed or erased.
    pub fn added_version(&self, name: &str, key: RequestId, number: u32) -> Option<&VersionRecord> {
        // Return `None` unless the removed key is a part.
        self.removed_record(name, key)?.stage.added_to()?;
        let version = self
            .removed_versions
            .get(&removed_version_id(name, key, number));
        version.map(|version| &version.0)
    }

    /// Returns the ID of the key whose HMAC key the removed key `key` used at the time of its
    /// removal. That is `key` itself, unless one of its parts provided the HMAC key.
    fn hmac_source(&self, name: &str, key: RequestId, stage: RemovedStage) -> RequestId {
        let source = match stage {
            // The key still has its own parts, of which one may provide the HMAC key.
            RemovedStage::Kept { .. } => self
                .added_keys(name, key)
                .find_map(|(id, part)| part.provides_hmac_key().then_some(id)),
            // The key is a part, and used its own HMAC key.
            RemovedStage::Added { .. } => None,
            // The key is a part, and used the HMAC key of `hmac_of`. That key may be missing: an
            // import of keys from a snapshot file may have left it out.
            RemovedStage::AddedWithHmacOf { to, hmac_of } => {
                let source = self.removed_record(name, hmac_of);
                source
                    .is_some_and(|source| source.is_added_to(to))
                    .then_some(hmac_of)
            }
        };
        source.unwrap_or(key)
    }
}

impl Batch<'_> {
    /// Makes the removed key `key` and its parts into parts of the current key `to`. With
    /// `switches_hmac_key`, `to` switches to the HMAC key that `key` used. Otherwise it keeps its
    /// HMAC key.
    pub(crate) fn add_removed_key(
        &mut self,
        name: &str,
        key: RequestId,
        to: RequestId,
        switches_hmac_key: bool,
    ) -> Result<Outcome, Rejection> {
        self.check_key(name, to)?;
        if switches_hmac_key {
            // A node without a quorum may go on creating HMACs with an essential key, and would not
            // learn of the switch.
            self.check_not_essential(name)?;
        }

        let stage = self
            .state
            .removed_record(name, key)
            .ok_or(Rejection::NotFound)?
            .stage;
        match stage.added_to() {
            None => {}
            // The key is already a part of `to`, so only a switch of the HMAC key is left to do.
            Some(owner) if owner == to && !switches_hmac_key => return Ok(Outcome::Done),
            Some(owner) if owner == to => {}
            Some(_) => return Err(Rejection::Changed),
        }

        self.attach_parts(name, key, stage, to, switches_hmac_key)?;
        // The key is added in order to decrypt its ciphertexts, which needs all of its versions.
        self.enable_disabled_versions(name, key)?;
        Ok(Outcome::Done)
    }

    /// Marks the removed key `key`, which is in `stage`, and its parts as parts of `to`. Also marks
    /// the part that provides the HMAC key of `to` from now on.
    fn attach_parts(
        &mut self,
        name: &str,
        key: RequestId,
        stage: RemovedStage,
        to: RequestId,
        switches_hmac_key: bool,
    ) -> Result<(), Rejection> {
        // Collect all future parts of `to`: the key itself, its parts, and the existing parts.
        let parts: Vec<_> = self
            .state
            .removed_keys_of(name)
            .filter(|(id, removed)| {
                *id == key || removed.is_added_to(key) || removed.is_added_to(to)
            })
            .map(|(id, removed)| (id, removed.clone()))
            .collect();
        if parts.len() > ADDED_KEYS_MAX {
            return Err(Rejection::TooMany);
        }

        let hmac_source = self.state.hmac_source(name, key, stage);
        // If `key` used the HMAC key of one of its parts, store which one. That link would be lost
        // when both become parts of `to`, and a repeated request must select the same HMAC key.
        let must_store_link = hmac_source != key && self.state.level() >= REMOVED_KEY_RULES_LEVEL;

        for (id, part) in parts {
            let provides_hmac_key = if switches_hmac_key {
                id == hmac_source
            } else {
                // Only a part that has provided the HMAC key of `to` so far continues to do so.
                part.is_added_to(to) && part.provides_hmac_key()
            };
            let stage = if id == key && must_store_link {
                RemovedStage::AddedWithHmacOf {
                    to,
                    hmac_of: hmac_source,
                }
            } else {
                part.stage.as_part_of(to, provides_hmac_key)
            };
            self.put(&removed_id(name, id), RemovedKeyRecord { stage, ..part })?;
        }
        Ok(())
    }

    /// Enables all disabled versions of the added key `key`.
    fn enable_disabled_versions(&mut self, name: &str, key: RequestId) -> Result<(), Rejection> {
        let disabled = self
            .state
            .removed_versions_of(name, key)
            .filter(|(_, version)| version.stage == VersionStage::Disabled)
            .map(|(number, _)| number)
            .collect::<Vec<_>>();
        for number in disabled {
            self.restore_added_version(name, key, number)?;
        }
        Ok(())
    }

    /// Restores the removed key `key` under `new_name`, and moves its parts along. The restored key
    /// gets the ID `request_id`. `sealed` has the material of each key, encrypted for the new name.
    pub(crate) fn restore_key_group_as(
        &mut self,
        request_id: RequestId,
        name: &str,
        key: RequestId,
        new_name: &str,
        sealed: &[(RequestId, Vec<SealedVersion>)],
    ) -> Result<Outcome, Rejection> {
        self.restorable_key(name, key)?;

        let material_of = |id: RequestId| {
            sealed
                .iter()
                .find(|(key_id, _)| *key_id == id)
                .map(|(_, material)| material)
                .ok_or(Rejection::InvalidRecord)
        };

        let parts: Vec<_> = self
            .state
            .added_keys(name, key)
            .filter_map(|(id, _)| self.state.removed_key(name, id))
            .collect();

        // Move the parts first, because `restore_key_as` rejects a key that still has parts.
        self.atomically(|batch| {
            for mut part in parts {
                let id = part.key.id();
                // If the name stays the same, the record that is found is this part itself.
                if batch.state.removed_record(new_name, id).is_some() && new_name != name {
                    return Err(Rejection::Exists);
                }

                part.key = batch.with_material(part.key, material_of(id)?)?;
                let provides_hmac_key = part.stage.gives_hmac();
                part.stage = part.stage.as_part_of(request_id, provides_hmac_key);
                batch.drop_removed_key(name, id)?;
                batch.put_removed(new_name, part)?;
            }

            batch
                .restore_key_as(request_id, name, key, new_name, material_of(key)?)
                .map(drop)
        })?;
        Ok(Outcome::Done)
    }

    /// Lets a disabled or removed version of the added key `key` decrypt again.
    pub(crate) fn restore_added_version(
        &mut self,
        name: &str,
        key: RequestId,
        number: u32,
    ) -> Result<Outcome, Rejection> {
        self.state
            .removed_record(name, key)
            .and_then(|removed| removed.stage.added_to())
            .ok_or(Rejection::NotFound)?;

        let id = removed_version_id(name, key, number);
        match self.state.added_version(name, key, number).cloned() {
            // The first version is enabled exactly if it has no record.
            None if number == FIRST_VERSION => {}
            None => return Err(Rejection::NotFound),
            Some(version) if version.stage == VersionStage::Erased => {
                return Err(Rejection::NotFound);
            }
            // For the same reason, removing its record enables the first version.
            Some(_) if number == FIRST_VERSION => self.remove::<RemovedVersion>(&id)?,
            Some(version) => {
                let stage = VersionStage::Used;
                self.put(&id, RemovedVersion(VersionRecord { stage, ..version }))?;
            }
        }

        Ok(Outcome::Done)
    }

    /// Erases the key material of a removed version of the added key `key`. The material of the
    /// first version also holds the HMAC key, which must survive, so `placeholder` replaces that
    /// material. With `wipes`, the nodes erase the remains from their disks immediately.
    pub(crate) fn purge_added_version(
        &mut self,
        name: &str,
        key: RequestId,
        number: u32,
        placeholder: Option<&Sealed>,
        wipes: bool,
    ) -> Result<Outcome, Rejection> {
        let mut removed = self
            .state
            .removed_record(name, key)
            .ok_or(Rejection::NotFound)?
            .clone();
        let version = match self.state.added_version(name, key, number) {
            Some(version) => version.clone(),
            // Without a record, the first version is enabled.
            None if number == FIRST_VERSION => return Err(Rejection::NotRemoved),
            None => return Err(Rejection::NotFound),
        };
        // This fails unless the version may be erased, and returns false if it already is.
        if !self.needs_erasing(version.stage, wipes)? {
            return Ok(Outcome::Done);
        }

        if number == FIRST_VERSION {
            self.replace_first_material(&mut removed.key, placeholder)?;
            self.put(&removed_id(name, key), removed)?;
        }

        let id = removed_version_id(name, key, number);
        self.put(&id, RemovedVersion(version.erased()))?;
        if wipes {
            self.erase_now();
        } else {
            self.schedule_erasure();
        }
        Ok(Outcome::Done)
    }
}
