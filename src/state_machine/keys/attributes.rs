//! Attributes of a key: description, tags, aliases and protection against deletion. They require
//! feature level 3.
//!
//! A parameter `key: RequestId` is the [key ID](crate::RequestId).
//!
//! The record is stored under the name and the ID of its key ([`removed_id`]), even while the key
//! is current. It thus stays with the key when the key is removed and restored. Attributes are not
//! secret, and are stored unencrypted like key names.
//!
//! To add an attribute, extend `KeyAttributes` and `KeyEdit`, with a new feature level in
//! `level.rs`. The crate `keswick_keys` changes it in `attributes.rs` and shows it in
//! `description.rs`. Its flags are handled in `cli/key/attributes.rs`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::apply::Batch;
use crate::command::RequestId;
use crate::keys::removed_keys::{parse_removed_id, removed_id};
use crate::keys::settings::SettingChange;
use crate::outcome::{Outcome, Rejection};
use crate::record::RecordKind;
use crate::record_map::Map;
use crate::state::{Record, State};

/// Maximum number of tags of one key, and of its aliases. AWS KMS has the same limits.
const ENTRIES_MAX: usize = 50;

/// Maximum size of the attributes of one key. It leaves space for the length fields of the record.
const KEY_BYTES_MAX: usize = 15 << 10;

/// Maximum size of the attributes of all keys, which every node keeps in memory.
const CLUSTER_BYTES_MAX: usize = 64 << 20;

/// Bytes that count towards the limits for each record, tag and alias, in addition to its text.
const OVERHEAD_BYTES: usize = 32;

/// Attributes of a current or [removed key](crate::RemovedKeyRecord).
///
/// A key that never had attributes has no record, whereas a key whose attributes were all deleted
/// keeps an empty one. When a snapshot file is merged into the cluster, only keys without a record
/// get their attributes from the file, so deleted attributes don't come back.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyAttributes {
    /// Free text that describes the key.
    pub description: String,
    /// Tag values by tag name.
    pub tags: BTreeMap<String, String>,
    /// Aliases in the AWS KMS API, without the prefix `alias/`. No two keys have the same alias.
    pub aliases: BTreeSet<String>,
    /// Whether requests to delete the key are rejected.
    pub is_protected: bool,
}

/// Changes to the attributes and the rotation schedule of a key. A field that is `None` or empty
/// changes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyEdit {
    /// New description.
    pub description: Option<String>,
    /// Names of the tags to remove.
    pub removed_tags: Vec<String>,
    /// Tags to add or replace.
    pub tags: BTreeMap<String, String>,
    /// Whether requests to delete the key are rejected from now on.
    pub is_protected: Option<bool>,
    /// Hours between automatic rotations. 0 turns automatic rotation off.
    pub rotate_every: Option<u32>,
}

impl KeyEdit {
    /// Returns the edit that only sets or lifts the protection against deletion.
    pub fn protection(is_protected: bool) -> Self {
        Self {
            is_protected: Some(is_protected),
            ..Self::default()
        }
    }
}

impl KeyAttributes {
    /// Returns the size in bytes that counts toward the limits.
    pub(crate) fn bytes(&self) -> usize {
        self.tags
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .chain(self.aliases.iter().map(String::len))
            .chain([self.description.len()])
            .map(|bytes| bytes + OVERHEAD_BYTES)
            .sum()
    }

    /// Returns whether the attributes only describe the key, so that no request behaves differently
    /// without them.
    pub(crate) fn are_informational(&self) -> bool {
        let Self {
            description: _,
            tags: _,
            aliases,
            is_protected,
        } = self;
        aliases.is_empty() && !is_protected
    }

    /// Returns these attributes with the changes of `edit`. Ignores the rotation schedule in
    /// `edit`, which is stored in the key's settings.
    pub fn edited(mut self, edit: &KeyEdit) -> Self {
        let KeyEdit {
            description,
            removed_tags,
            tags,
            is_protected,
            rotate_every: _,
        } = edit.clone();

        self.description = description.unwrap_or(self.description);
        self.tags.retain(|name, _| !removed_tags.contains(name));
        self.tags.extend(tags);
        self.is_protected = is_protected.unwrap_or(self.is_protected);
        self
    }
}

impl KeyEdit {
    /// Estimates the encoded size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        // The 4 bytes allow for the length prefix of each name.
        let removed = self.removed_tags.iter().map(|name| name.len() + 4);
        KeyAttributes::default().edited(self).bytes() + removed.sum::<usize>()
    }
}

impl Record for KeyAttributes {
    const KIND: RecordKind = RecordKind::Attributes;
    // One more than the size limit allows, because a key that is restored under another name
    // briefly has two records.
    const COUNT_MAX: usize = CLUSTER_BYTES_MAX / OVERHEAD_BYTES + 1;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.attributes
    }

    /// Updates the total size and the alias index before the record `id` is set to `new`, or is
    /// removed if that is `None`.
    fn index(state: &mut State, id: &str, new: Option<&Self>) {
        if let Some(old) = state.attributes.get(id) {
            state.attribute_bytes -= old.bytes();
            for alias in &old.aliases {
                // When a key is restored under another name, its new record is stored before the
                // old one is removed. The alias then already points to the new record, and must
                // stay.
                if state.aliases.get(alias).is_some_and(|owner| owner == id) {
                    state.aliases.remove_mut(alias);
                }
            }
        }

        if let Some(new) = new {
            state.attribute_bytes += new.bytes();
            for alias in &new.aliases {
                state.aliases.insert_mut(alias.clone(), id.to_owned());
            }
        }
    }
}

impl State {
    /// Returns the attributes of a current or removed key, or `None` if it never had any.
    pub fn attributes(&self, name: &str, key: RequestId) -> Option<&KeyAttributes> {
        self.attributes.get(&removed_id(name, key))
    }

    /// Returns whether `edit` would make the attributes of the current key `name` larger.
    pub fn is_enlarged_by(&self, name: &str, edit: &KeyEdit) -> bool {
        self.key(name).is_some_and(|key| {
            let old = self
                .attributes(name, key.request_id)
                .cloned()
                .unwrap_or_default();
            old.bytes() < old.edited(edit).bytes()
        })
    }

    /// Checks that the limits allow a key to have the attributes `new`.
    ///
    /// # Errors
    ///
    /// [`Rejection::TooManyAttributes`] if a limit of the key or of the cluster would be exceeded.
    pub fn check_attribute_limits(
        &self,
        name: &str,
        key: RequestId,
        new: &KeyAttributes,
    ) -> Result<(), Rejection> {
        let other_keys_bytes =
            self.attribute_bytes - self.attributes(name, key).map_or(0, KeyAttributes::bytes);
        let fits = new.tags.len().max(new.aliases.len()) <= ENTRIES_MAX
            && new.bytes() <= KEY_BYTES_MAX
            && other_keys_bytes + new.bytes() <= CLUSTER_BYTES_MAX;
        if fits {
            Ok(())
        } else {
            Err(Rejection::TooManyAttributes)
        }
    }
}

impl Batch<'_> {
    /// Applies `edit` to the attributes and the rotation schedule of the current key `name`.
    pub(crate) fn edit_key(
        &mut self,
        name: &str,
        key: RequestId,
        edit: &KeyEdit,
    ) -> Result<Outcome, Rejection> {
        self.check_key(name, key)?;
        self.update_attributes(name, key, |attributes| attributes.edited(edit))?;
        match edit.rotate_every {
            Some(hours) => self.change_setting(name, key, SettingChange::RotateEvery(hours)),
            None => Ok(Outcome::Done),
        }
    }

    /// Replaces the attributes of a key with the result of `update`, if that differs.
    pub(crate) fn update_attributes(
        &mut self,
        name: &str,
        key: RequestId,
        update: impl FnOnce(KeyAttributes) -> KeyAttributes,
    ) -> Result<(), Rejection> {
        let old = self
            .state
            .attributes(name, key)
            .cloned()
            .unwrap_or_default();
        let new = update(old.clone());
        if new == old {
            return Ok(());
        }

        self.state.check_attribute_limits(name, key, &new)?;
        self.put(&removed_id(name, key), new)
    }

    /// Stores attributes from a snapshot file, unless the key has had attributes in this cluster.
    pub(crate) fn import_attributes(
        &mut self,
        name: &str,
        key: RequestId,
        attributes: &KeyAttributes,
    ) -> Result<Outcome, Rejection> {
        if !self.state.has_key(name, key) {
            return Err(Rejection::NotFound);
        }
        if self.state.attributes(name, key).is_some() {
            return Ok(Outcome::Done);
        }

        // Don't reject an alias that equals the name of a key: in the snapshot, that key may have
        // been created after the alias.
        let is_taken = |alias: &String| self.state.aliases.contains_key(alias);
        if attributes.aliases.iter().any(is_taken) {
            return Err(Rejection::Exists);
        }

        self.state.check_attribute_limits(name, key, attributes)?;
        self.put(&removed_id(name, key), attributes.clone())?;
        Ok(Outcome::Done)
    }

    /// Checks that the current key `name` exists, and is neither protected against deletion nor
    /// [essential](crate::EssentialMark).
    pub(crate) fn check_deletion_allowed(&self, name: &str) -> Result<(), Rejection> {
        let key = self.state.key(name).ok_or(Rejection::NotFound)?.request_id;
        self.check_not_essential(name)?;
        match self.state.attributes(name, key) {
            Some(attributes) if attributes.is_protected => Err(Rejection::Protected),
            _ => Ok(()),
        }
    }

    /// Deletes the attributes of a key that is no longer stored, neither as a current nor as a
    /// removed key.
    pub(crate) fn drop_orphaned_attributes(&mut self, name: &str, key: RequestId) {
        if !self.state.has_key(name, key) {
            // Ignore the error: most keys have no attributes.
            let _ = self.remove::<KeyAttributes>(&removed_id(name, key));
        }
    }

    /// Deletes the attributes of all keys that are no longer stored.
    pub(crate) fn drop_all_orphaned_attributes(&mut self) {
        for (name, key) in self
            .state
            .attributes
            .clone()
            .keys()
            .filter_map(|id| parse_removed_id(id))
        {
            self.drop_orphaned_attributes(name, key);
        }
    }
}
