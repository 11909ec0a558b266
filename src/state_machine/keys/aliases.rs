//! Aliases of keys in the AWS KMS API. They are stored in the attributes of their keys, and require
//! feature level 3.
//!
//! Without a stored alias, `alias/NAME` refers to the key `NAME`. An alias therefore can't take the
//! name of a key. A key can take the name of an alias, and the alias then still refers to its own
//! key.
//!
//! A [removed key](crate::RemovedKeyRecord) keeps its aliases. A new key can take its name in the
//! meantime.

use std::cmp::Reverse;
use std::ops::Bound;

use crate::apply::Batch;
use crate::command::RequestId;
use crate::keys::removed_keys::parse_removed_id;
use crate::outcome::{Outcome, Rejection};
use crate::state::State;

/// The key that an alias refers to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AliasTarget {
    /// Name of the key, which may be removed.
    pub name: String,
    /// Whether the alias belongs to a removed key, and `name` now leads to an unrelated key: a
    /// current one, or one that was removed later. The alias must not be used for that other key.
    pub is_replaced: bool,
}

impl State {
    /// Returns the key that `alias` refers to, or `None` if no such alias is stored.
    pub fn alias_target(&self, alias: &str) -> Option<AliasTarget> {
        let (name, owner_id) = self.alias_owner(alias)?;

        // Find the key that a request for `name` would get: the current key, or else the key that
        // was removed last.
        let id_for_name = self
            .key(name)
            .map(|current| current.request_id)
            .or_else(|| self.last_removed_key(name));

        // The alias stays valid if its owner is that key, or has become a part of it.
        let is_replaced =
            id_for_name.is_some_and(|id| id != owner_id && !self.is_part_of(name, owner_id, id));
        Some(AliasTarget {
            name: name.to_owned(),
            is_replaced,
        })
    }

    /// Returns whether `part_id` is a removed key that was added to the key `whole_id`.
    fn is_part_of(&self, name: &str, part_id: RequestId, whole_id: RequestId) -> bool {
        self.removed_record(name, part_id)
            .is_some_and(|removed| removed.is_added_to(whole_id))
    }

    /// Iterates over the stored aliases in bytewise order, from `start` (inclusive).
    pub fn aliases_from<'a>(
        &'a self,
        start: &'a str,
    ) -> impl Iterator<Item = (&'a str, AliasTarget)> {
        self.aliases
            .range::<str, _>((Bound::Included(start), Bound::Unbounded))
            .filter_map(|(alias, _)| Some((alias.as_str(), self.alias_target(alias)?)))
    }

    /// Returns whether `alias` is stored, or is the name of a current or removed key.
    pub fn is_alias_taken(&self, alias: &str) -> bool {
        self.aliases.contains_key(alias)
            || self.key(alias).is_some()
            || self.removed_keys_of(alias).next().is_some()
    }

    /// Returns the ID of the restorable key `name` that was removed last, if there is one.
    fn last_removed_key(&self, name: &str) -> Option<RequestId> {
        let restorable = self
            .removed_keys_of(name)
            .filter(|(_, key)| key.stage.added_to().is_none());
        // Of keys with the same time, choose the first. `max_by_key` would choose the last.
        restorable
            .min_by_key(|(_, key)| Reverse(key.deleted_at))
            .map(|(id, _)| id)
    }

    /// Returns the name and the ID of the key that has `alias`, or `None` if no key has it.
    fn alias_owner(&self, alias: &str) -> Option<(&str, RequestId)> {
        // `aliases` maps each alias to the `removed_id` of its key, which holds the key's name and
        // ID. That form is used whether the key is removed or current.
        parse_removed_id(self.aliases.get(alias)?)
    }
}

impl Batch<'_> {
    /// Takes `alias` from the key named `from`, and gives it to the key with the name and ID `to`.
    /// Without `from` this creates the alias, and without `to` it deletes the alias.
    pub(crate) fn change_alias(
        &mut self,
        alias: &str,
        from: Option<&str>,
        to: Option<&(String, RequestId)>,
    ) -> Result<Outcome, Rejection> {
        let former_owner = match from {
            None if self.state.is_alias_taken(alias) => return Err(Rejection::Exists),
            None => None,
            Some(expected_name) => {
                let (name, key_id) = self.state.alias_owner(alias).ok_or(Rejection::NotFound)?;
                // The alias has moved to another key since this change was proposed.
                if name != expected_name {
                    return Err(Rejection::Changed);
                }
                Some((expected_name, key_id))
            }
        };

        self.atomically(|batch| {
            if let Some((name, key_id)) = former_owner {
                batch.update_attributes(name, key_id, |mut attributes| {
                    attributes.aliases.remove(alias);
                    attributes
                })?;
            }

            let Some((name, key_id)) = to else {
                return Ok(());
            };
            batch.check_key(name, *key_id)?;
            batch.update_attributes(name, *key_id, |mut attributes| {
                attributes.aliases.insert(alias.to_owned());
                attributes
            })
        })?;
        Ok(Outcome::Done)
    }
}
