//! Operations on [added keys](crate::RemovedStage::Added), which are also called parts.
//!
//! Parts don't nest. When a key is added to an owner, its own parts become parts of that owner,
//! too.
//!
//! Every key has its own HMAC key, but can use that of one of its parts instead, so that the HMACs
//! of a [removed key](crate::RemovedKeyRecord) stay valid. That part then *provides* the HMAC key.
//!
//! For example, key A is added to key B, which switches to the HMAC key of A. Later, B is removed
//! and added to key C. Both A and B are then parts of C. If C switches to the HMAC key that B used,
//! it gets that of A, the *HMAC source* of B.
//!
//! The [`RemovedStage`] of a removed key is `Kept` until it is added to another key.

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
    /// Looks up the record for a version of the removed key `key_id`, if that key is part of
    /// another key. The first version only has a record if it is disabled, removed or erased.
    pub fn added_version(
        &self,
        name: &str,
        key_id: RequestId,
        number: u32,
    ) -> Option<&VersionRecord> {
        // Return `None` unless the removed key is a part.
        self.removed_record(name, key_id)?.stage.added_to()?;
        let version = self
            .removed_versions
            .get(&removed_version_id(name, key_id, number));
        version.map(|version| &version.0)
    }

    /// Returns the ID of the HMAC source of the removed key `key_id`. That is the part that
    /// provided its HMAC key when it was removed, or else `key_id` itself.
    fn hmac_source(&self, name: &str, key_id: RequestId, stage: RemovedStage) -> RequestId {
        let source = match stage {
            // The removed key still owns its parts, so look for the HMAC source among them.
            RemovedStage::Kept { .. } => self
                .added_keys(name, key_id)
                .find_map(|(id, part)| part.provides_hmac_key().then_some(id)),
            RemovedStage::Added { .. } => None,
            // The stage names the HMAC source. Check that the source is still a part of the same
            // owner, because an import from a snapshot file may have left it out.
            RemovedStage::AddedWithHmacOf { to, hmac_of } => {
                let source = self.removed_record(name, hmac_of);
                source
                    .is_some_and(|source| source.is_added_to(to))
                    .then_some(hmac_of)
            }
        };
        source.unwrap_or(key_id)
    }
}

impl Batch<'_> {
    /// Makes the removed key `key_id` and its parts into parts of the current key `owner_id`. With
    /// `switches_hmac_key`, `owner_id` switches to the HMAC key that `key_id` used. Otherwise it
    /// keeps its HMAC key.
    pub(crate) fn add_removed_key(
        &mut self,
        name: &str,
        key_id: RequestId,
        owner_id: RequestId,
        switches_hmac_key: bool,
    ) -> Result<Outcome, Rejection> {
        self.check_key(name, owner_id)?;
        if switches_hmac_key {
            // A node without a quorum may go on creating HMACs with an essential key, and would not
            // learn of the switch.
            self.check_not_essential(name)?;
        }

        let stage = self
            .state
            .removed_record(name, key_id)
            .ok_or(Rejection::NotFound)?
            .stage;
        if let Some(existing_owner) = stage.added_to() {
            if existing_owner != owner_id {
                return Err(Rejection::Changed);
            }
            // The key is already a part of this owner. Continue only to switch the HMAC key.
            if !switches_hmac_key {
                return Ok(Outcome::Done);
            }
        }

        self.attach_parts(name, key_id, stage, owner_id, switches_hmac_key)?;
        // The key is added in order to decrypt its ciphertexts, which needs all of its versions.
        self.enable_disabled_versions(name, key_id)?;
        Ok(Outcome::Done)
    }

    /// Marks the removed key `key_id`, which is in `stage`, and its parts as parts of `owner_id`.
    /// Also marks the part that provides the HMAC key of `owner_id` from now on.
    fn attach_parts(
        &mut self,
        name: &str,
        key_id: RequestId,
        stage: RemovedStage,
        owner_id: RequestId,
        switches_hmac_key: bool,
    ) -> Result<(), Rejection> {
        // Collect all future parts of `owner_id`: the removed key, its parts, and the owner's
        // existing parts.
        let parts: Vec<_> = self
            .state
            .removed_keys_of(name)
            .filter(|(id, removed)| {
                *id == key_id || removed.is_added_to(key_id) || removed.is_added_to(owner_id)
            })
            .map(|(id, removed)| (id, removed.clone()))
            .collect();
        if parts.len() > ADDED_KEYS_MAX {
            return Err(Rejection::TooMany);
        }

        let hmac_source = self.state.hmac_source(name, key_id, stage);
        // Once the removed key and its HMAC source have the same owner, nothing shows that one used
        // the other's HMAC key. Store that link, so that a repeated request selects the same
        // source. Members below `REMOVED_KEY_RULES_LEVEL` couldn't read the link.
        let must_store_link =
            hmac_source != key_id && self.state.level() >= REMOVED_KEY_RULES_LEVEL;

        for (id, part) in parts {
            let stage = if id == key_id && must_store_link {
                RemovedStage::AddedWithHmacOf {
                    to: owner_id,
                    hmac_of: hmac_source,
                }
            } else {
                let provides_hmac_key = if switches_hmac_key {
                    id == hmac_source
                } else {
                    // The owner keeps its HMAC key, and so the part that provides it.
                    part.is_added_to(owner_id) && part.provides_hmac_key()
                };
                part.stage.as_part_of(owner_id, provides_hmac_key)
            };
            self.put(&removed_id(name, id), RemovedKeyRecord { stage, ..part })?;
        }
        Ok(())
    }

    /// Enables all disabled versions of the added key `key_id`.
    fn enable_disabled_versions(&mut self, name: &str, key_id: RequestId) -> Result<(), Rejection> {
        let disabled = self
            .state
            .removed_versions_of(name, key_id)
            .filter(|(_, version)| version.stage == VersionStage::Disabled)
            .map(|(number, _)| number)
            .collect::<Vec<_>>();
        for number in disabled {
            self.restore_added_version(name, key_id, number)?;
        }
        Ok(())
    }

    /// Restores the removed key `key_id` under `new_name`, and moves its parts along. The restored
    /// key gets the ID `request_id`. `sealed` has the material of each key, encrypted for the new
    /// name.
    pub(crate) fn restore_key_group_as(
        &mut self,
        request_id: RequestId,
        name: &str,
        key_id: RequestId,
        new_name: &str,
        sealed: &[(RequestId, Vec<SealedVersion>)],
    ) -> Result<Outcome, Rejection> {
        self.restorable_key(name, key_id)?;

        let material_of = |id: RequestId| {
            sealed
                .iter()
                .find(|(other_id, _)| *other_id == id)
                .map(|(_, material)| material)
                .ok_or(Rejection::InvalidRecord)
        };

        let parts: Vec<_> = self
            .state
            .added_keys(name, key_id)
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
                // The owner gets a new ID, and keeps using the same HMAC key.
                part.stage = part.stage.as_part_of(request_id, part.stage.gives_hmac());
                batch.drop_removed_key(name, id)?;
                batch.put_removed(new_name, part)?;
            }

            batch
                .restore_key_as(request_id, name, key_id, new_name, material_of(key_id)?)
                .map(drop)
        })?;
        Ok(Outcome::Done)
    }

    /// Lets a disabled or removed version of the added key `key_id` decrypt again.
    pub(crate) fn restore_added_version(
        &mut self,
        name: &str,
        key_id: RequestId,
        number: u32,
    ) -> Result<Outcome, Rejection> {
        self.state
            .removed_record(name, key_id)
            .and_then(|removed| removed.stage.added_to())
            .ok_or(Rejection::NotFound)?;

        let id = removed_version_id(name, key_id, number);
        match self.state.added_version(name, key_id, number).cloned() {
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

    /// Erases the key material of a removed version of the added key `key_id`. The material of the
    /// first version also holds the HMAC key, which must survive, so `placeholder` replaces that
    /// material. An explicit purge doesn't wait for the retention period, and makes the nodes clean
    /// their disks immediately.
    pub(crate) fn purge_added_version(
        &mut self,
        name: &str,
        key_id: RequestId,
        number: u32,
        placeholder: Option<&Sealed>,
        is_explicit: bool,
    ) -> Result<Outcome, Rejection> {
        let mut removed = self
            .state
            .removed_record(name, key_id)
            .ok_or(Rejection::NotFound)?
            .clone();
        let version = match self.state.added_version(name, key_id, number) {
            Some(version) => version.clone(),
            // Without a record, the first version is enabled.
            None if number == FIRST_VERSION => return Err(Rejection::NotRemoved),
            None => return Err(Rejection::NotFound),
        };
        // This fails unless the version may be erased, and returns false if it already is.
        if !self.needs_erasing(version.stage, is_explicit)? {
            return Ok(Outcome::Done);
        }

        if number == FIRST_VERSION {
            self.replace_first_material(&mut removed.key, placeholder)?;
            self.put(&removed_id(name, key_id), removed)?;
        }

        let id = removed_version_id(name, key_id, number);
        self.put(&id, RemovedVersion(version.erased()))?;

        // Old copies of the material remain on the nodes' disks. Erase those too.
        if is_explicit {
            self.erase_now();
        } else {
            self.schedule_erasure();
        }
        Ok(Outcome::Done)
    }
}
