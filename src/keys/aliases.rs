//! Resolves aliases to key names. Without a stored alias, the alias `NAME` refers to the key
//! `NAME`.
//!
//! These functions take no permission, so the front end must not reveal their results to an
//! unauthorized client.
//!
//! An [edge server](keswick_keystore::kes::KesStore) lets the central server resolve each alias.

use std::borrow::Cow;

use keswick_base::name::{KeyName, OwnedKeyName};
use keswick_keystore::kes::KesStore;
use keswick_keystore::{Freshness, StoreError};
use keswick_state_machine::AliasTarget;

use crate::error::KeyError;
use crate::gateway::StoreCall;
use crate::handle::Keys;

impl Keys {
    /// Returns the name of the key that `alias` refers to.
    ///
    /// A node may not know yet that an alias has moved. The node's local result is therefore used
    /// only if the key exists and `is_usable` accepts the name. Any other result would fail the
    /// request, so the cluster must confirm it first.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the alias refers to no key, or if the cluster or the central server is
    /// unavailable.
    pub async fn resolve_alias<'a>(
        &self,
        alias: &'a str,
        is_usable: impl Fn(&str) -> bool,
    ) -> Result<Cow<'a, str>, KeyError> {
        if let Some(central) = self.gateway().central() {
            let resolve = |freshness| self.resolve_on_central(central.clone(), alias, freshness);
            return Ok(match resolve(Freshness::Local).await? {
                name if is_usable(&name) => name.into(),
                _ => resolve(Freshness::Confirmed).await?.into(),
            });
        }

        // Try this node's own state first. Skip that for a keystore without key versions, which
        // stores no aliases either.
        if self.gateway().has_versions()
            && let Some(name) = self.local_alias_target(alias, is_usable).await?
        {
            return Ok(name);
        }

        match self.confirmed_alias_target(alias).await? {
            // The key of the alias is removed, and its name now belongs to an unrelated key. The
            // alias must not lead to that other key.
            target if target.is_replaced => Err(not_found()),
            target => Ok(target.name.into()),
        }
    }

    async fn resolve_on_central(
        &self,
        central: KesStore,
        alias: &str,
        freshness: Freshness,
    ) -> Result<String, KeyError> {
        let alias = KeyName::parse(alias).ok_or_else(not_found)?;
        let owned_alias = OwnedKeyName::from(alias);
        let call = async move { central.resolve_alias(owned_alias.as_str(), freshness).await };
        self.gateway()
            .read(StoreCall::Use, "describe", Some(alias), call)
            .await
            .map_err(|error| KeyError::store(StoreCall::Use, error))
    }

    /// Resolves `alias` in this node's state. Returns `None` unless it refers to an existing key
    /// that `is_usable` accepts.
    async fn local_alias_target<'a>(
        &self,
        alias: &'a str,
        is_usable: impl Fn(&str) -> bool,
    ) -> Result<Option<Cow<'a, str>>, KeyError> {
        let stored_target = self.find_alias(alias, Freshness::Local).await?;
        let name = match &stored_target {
            // The key of the alias is removed, and an unrelated key has its name.
            Some(target) if target.is_replaced => return Ok(None),
            Some(target) => &target.name,
            None => alias,
        };
        let Some(name) = KeyName::parse(name).filter(|name| is_usable(name.as_str())) else {
            return Ok(None);
        };

        // If this node doesn't know the key, `exists` makes it catch up with the leader, which may
        // also move the alias. Therefore check afterwards that the alias is unchanged.
        let is_valid = self.exists(name).await?
            && self.find_alias(alias, Freshness::Local).await? == stored_target;
        Ok(is_valid.then(|| stored_target.map_or(alias.into(), |target| target.name.into())))
    }

    /// Resolves `alias` in the latest state of the cluster.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the alias is neither stored nor a valid key name, or if the cluster is
    /// unavailable.
    pub async fn confirmed_alias_target(&self, alias: &str) -> Result<AliasTarget, KeyError> {
        let stored_target = self.find_alias(alias, Freshness::Confirmed).await?;
        let by_name = || {
            KeyName::parse(alias).map(|_| AliasTarget {
                name: alias.to_owned(),
                is_replaced: false,
            })
        };
        stored_target.or_else(by_name).ok_or_else(not_found)
    }

    /// Returns the key that `alias` refers to, or `None` if no such alias is stored.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the cluster has to confirm the result and is unavailable.
    pub async fn find_alias(
        &self,
        alias: &str,
        freshness: Freshness,
    ) -> Result<Option<AliasTarget>, KeyError> {
        self.gateway()
            .find_alias(alias, freshness)
            .await
            .map_err(|error| KeyError::store(StoreCall::Get, error))
    }
}

fn not_found() -> KeyError {
    KeyError::store(StoreCall::Get, StoreError::NotFound)
}
