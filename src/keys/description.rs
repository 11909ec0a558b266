//! Describes a key and its versions without revealing any secret.
//!
//! A description comes from the cache, from the keystore or, on an edge server, from the central
//! server that holds the keys. The cache and a lagging cluster node can be outdated, so callers
//! that must not act on an old state use the *latest* description, for which the node catches up.

use std::cmp::Ordering;

use keswick_base::clock::Timestamp;
use keswick_base::name::{KeyName, OwnedKeyName};
use keswick_crypto::any_key::{AnyKey, AnyVersion, VersionSummary};
use keswick_crypto::key_version::DecodeError;
use keswick_crypto::signing::{SigningKeyType, SigningKeyVersion};
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::kes::KesStore;
use keswick_keystore::versions::{LastUse, StoredKey, StoredVersion, VersionState};
use keswick_keystore::{Extension, Freshness, StoreError};
use keswick_state_machine::KeyAttributes;
use keswick_wire::key::{KeyDescription, KeyLastUse, KeyState, KeyVersionDescription};
use keswick_wire::signing::VersionPublicKey;
use keswick_wire::transit::VaultOrigin;

use crate::cache::CachedKey;
use crate::error::KeyError;
use crate::gateway::StoreCall;
use crate::handle::Keys;
use crate::key_use::{USES, use_bit};
use crate::limits::NO_VERSION;
use crate::listing::last_removed;
use crate::operation::{Configure, Describe, Operation};
use crate::permission::Permission;
use crate::without_quorum::to_retryable_error;

impl Keys {
    /// Returns a key's metadata. If `with_versions` is set, it includes the key's state, rotation
    /// schedule and versions, where the keystore supports them.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the key doesn't exist or can't be read.
    pub async fn describe(
        &self,
        permission: Permission<'_, Describe>,
        with_versions: bool,
    ) -> Result<KeyDescription, KeyError> {
        let name = permission.target;
        let gateway = self.gateway();
        let describe_cached =
            |cached: &CachedKey| describe_first_version(name, cached.key().first());

        // A cluster node that has lost its quorum may describe its own copy of the key. That copy
        // may be outdated, so every failure becomes a retryable error.
        if let Some(copy) = self.key_without_quorum(permission.request, Operation::Describe, name) {
            return copy
                .and_then(|copy| self.describe_own_copy(&permission, &copy, with_versions))
                .map_err(to_retryable_error);
        }

        // The cache holds no attributes or schedules, so a full description must come from the
        // keystore.
        let description = if with_versions && self.is_versioned_cluster() {
            // `get_from` returns all versions. `FIRST_VERSION` is only the one that it must have.
            let stored = gateway
                .get_from(gateway.current(), name, FIRST_VERSION)
                .await
                .map_err(|error| KeyError::store(StoreCall::Get, error))?;
            describe_all_versions(name, &stored).map_err(corrupt_key_error)?
        } else if let Some(description) = self
            .cache
            .with_cached(name, |cached| describe_cached(cached))
        {
            description
        } else if let Some(central) = gateway.central() {
            self.describe_on_central(central, name, with_versions)
                .await?
        } else {
            describe_cached(&*self.cache.load(name).await?)
        };

        // Only the admin may describe the key from which AWS KMS client secrets are derived. That
        // key is recognized by its creator.
        self.check_creator(&description.created_by, permission.identity())?;
        Ok(description)
    }

    /// Describes `copy`, which is the key as a cluster node without a quorum has it.
    fn describe_own_copy(
        &self,
        permission: &Permission<'_, Describe>,
        copy: &StoredKey,
        with_versions: bool,
    ) -> Result<KeyDescription, KeyError> {
        let name = permission.target;
        let description = if with_versions {
            describe_all_versions(name, copy).map_err(corrupt_key_error)?
        } else {
            let decoded = CachedKey::uncached(copy)?;
            describe_first_version(name, decoded.key().first())
        };

        self.check_creator(&description.created_by, permission.identity())?;
        Ok(description)
    }

    /// Describes a key like [`Self::describe`]. If no current key has the name, describes the key
    /// that was removed last, and also returns the hours until it is purged.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if neither key exists, or if the keystore fails.
    pub async fn describe_current_or_removed(
        &self,
        permission: Permission<'_, Describe>,
    ) -> Result<(KeyDescription, Option<u64>), KeyError> {
        let name = permission.target;
        let not_found = match self.describe(permission, /* with_versions */ true).await {
            // Only a cluster is searched for removed keys.
            Err(error) if error.is_not_found() && self.is_versioned_cluster() => error,
            result => return Ok((result?, None)),
        };

        let removed_keys = self.first_page_of_removed_keys(name.as_str()).await?;
        let removed = last_removed(removed_keys, name).ok_or(not_found)?;
        // The summary of a removed key has no algorithm for an encryption key, so it stays empty.
        let key = KeyDescription {
            name: removed.name,
            algorithm: removed
                .signing_type
                .map_or("", SigningKeyType::as_str)
                .to_owned(),
            created_at: removed.created_at.to_rfc3339(),
            ..KeyDescription::default()
        };
        Ok((with_attributes(key, removed.attributes), removed.hours))
    }

    /// Returns `wanted` without the entries that turn off a setting which is already off. Tools
    /// send such entries as defaults, also to keystores that can't store them. Returns `None` if
    /// this server may not describe the key at its central server.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the key doesn't exist or can't be read.
    pub async fn needed_settings(
        &self,
        permission: &Permission<'_, Configure>,
        wanted: Configure,
    ) -> Result<Option<Configure>, KeyError> {
        // An interval of 0 hours turns scheduled rotation off.
        let ends_schedule = wanted.every == Some(0);
        let ends_protection = wanted.is_protected == Some(false);
        if !ends_schedule && !ends_protection {
            return Ok(Some(wanted));
        }

        let Some(key) = self.describe_before_change(permission).await? else {
            return Ok(None);
        };

        let mut needed = wanted;
        if ends_schedule && key.rotate_every_hours.is_none() {
            needed.every = None;
        }
        if ends_protection && !key.deletion_protected {
            needed.is_protected = None;
        }
        Ok(Some(needed))
    }

    /// Describes the latest state of a key whose settings are about to change. Returns `None` if
    /// this is an edge server that may not describe the key at its central server.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the key doesn't exist or can't be read.
    pub async fn describe_before_change(
        &self,
        permission: &Permission<'_, Configure>,
    ) -> Result<Option<KeyDescription>, KeyError> {
        self.describe_latest(permission.target).await
    }

    /// Passes the description of a key to `read`. Clients take a rejection as final, so if `read`
    /// fails, it is called again with the latest state of the key.
    ///
    /// # Errors
    ///
    /// The error of `read`, and [`KeyError`] if the key doesn't exist or can't be read.
    pub async fn read_description<T>(
        &self,
        permission: Permission<'_, Describe>,
        read: impl Fn(KeyDescription) -> Result<T, KeyError>,
    ) -> Result<T, KeyError> {
        let name = permission.target;
        match read(self.describe(permission, /* with_versions */ true).await?) {
            // In a cluster, this node may lag behind.
            Err(error) if self.is_versioned_cluster() => {
                let latest = self.describe_latest(name).await?.ok_or(error)?;
                // After a takeover by a second site, even the latest state may lack changes. The
                // rejection then becomes a retryable error.
                read(latest).map_err(|error| self.retryable_if_store_is_incomplete(error))
            }
            result => result,
        }
    }

    /// Returns whether the current or last removed key `name` is a signing key. Returns `None` if
    /// there is no such key, or if this server may not describe it at its central server. The front
    /// end must have authorized a request for the key.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the keystore fails.
    pub async fn is_signing_key(&self, name: KeyName<'_>) -> Result<Option<bool>, KeyError> {
        let first = self.first_version(name, Freshness::Confirmed).await;
        if let Some(key) = first.map_err(|error| KeyError::store(StoreCall::Get, error))? {
            return Ok(Some(matches!(key, AnyKey::Signing(_))));
        }

        match self.describe_latest(name).await {
            Err(error) if error.is_not_found() && self.is_versioned_cluster() => {
                let removed_keys = self.first_page_of_removed_keys(name.as_str()).await?;
                Ok(last_removed(removed_keys, name).map(|key| key.signing_type.is_some()))
            }
            Err(error) if error.is_not_found() => Ok(None),
            key => Ok(key?.map(|key| SigningKeyType::parse(&key.algorithm).is_some())),
        }
    }

    /// Returns the key `name` with only its first version, so that the time doesn't depend on the
    /// number of versions. Returns `None` if the caller must read the whole key.
    pub(crate) async fn first_version(
        &self,
        name: KeyName<'_>,
        freshness: Freshness,
    ) -> Result<Option<AnyKey>, StoreError> {
        let store = self.gateway().store();
        let Extension::Versioned(store) = store.extension() else {
            return Ok(None);
        };
        let key = store.get_first(name, freshness).await?;
        Ok(key.and_then(|key| key.decode_any().ok()))
    }

    /// Describes a key with all its versions, bypassing the cache. Returns `None` if this is an
    /// edge server that may not describe the key at its central server.
    async fn describe_latest(&self, name: KeyName<'_>) -> Result<Option<KeyDescription>, KeyError> {
        let gateway = self.gateway();
        if let Some(central) = gateway.central() {
            return match self
                .describe_on_central(central, name, /* with_versions */ true)
                .await
            {
                Err(error) if error.is_denied_by_keystore() => Ok(None),
                key => key.map(Some),
            };
        }

        // Request a version that no key has, so that a lagging node catches up first.
        let key = gateway
            .get_from(gateway.current(), name, NO_VERSION)
            .await
            .map_err(|error| KeyError::store(StoreCall::Get, error))?;
        let key = describe_all_versions(name, &key).map_err(corrupt_key_error)?;
        Ok(Some(key))
    }

    /// Fetches a key's metadata from the central KES server that acts as the keystore.
    pub(crate) async fn describe_on_central(
        &self,
        central: KesStore,
        name: KeyName<'_>,
        with_versions: bool,
    ) -> Result<KeyDescription, KeyError> {
        let key = OwnedKeyName::from(name);
        let call = async move { central.describe_key(key.as_str(), with_versions).await };
        self.gateway()
            .read(StoreCall::Use, "describe", Some(name), call)
            .await
            .map_err(|error| KeyError::store(StoreCall::Use, error))
    }
}

fn corrupt_key_error(error: DecodeError) -> KeyError {
    KeyError::Corrupt(error.to_string())
}

fn describe_first_version(name: KeyName<'_>, key: VersionSummary<'_>) -> KeyDescription {
    KeyDescription {
        name: name.as_str().to_owned(),
        algorithm: key.algorithm.to_owned(),
        created_at: key.created_at.to_rfc3339(),
        created_by: key.created_by.to_owned(),
        ..KeyDescription::default()
    }
}

fn with_attributes(key: KeyDescription, attributes: KeyAttributes) -> KeyDescription {
    let KeyAttributes {
        description,
        tags,
        aliases,
        is_protected,
    } = attributes;
    KeyDescription {
        description,
        tags,
        aliases,
        deletion_protected: is_protected,
        ..key
    }
}

fn describe_all_versions(
    name: KeyName<'_>,
    stored: &StoredKey,
) -> Result<KeyDescription, DecodeError> {
    let first_version = AnyVersion::decode(stored.value.expose())?;

    // `stored` has separate fields for its first version: `value`, the state in `first`, and the
    // last use in `first_use`. Give that version the form of the later ones, so that all can be
    // handled alike.
    let stored_first = StoredVersion {
        number: FIRST_VERSION,
        value: Some(stored.value.clone()),
        state: stored.first,
        created_at: first_version.summary().created_at,
        last_use: stored.first_use,
    };
    let versions = std::iter::once(&stored_first).chain(&stored.later);

    let (vault_format, public_keys) = match &first_version {
        AnyVersion::Encryption(first) => (first.key.vault_format(), Vec::new()),
        AnyVersion::Signing(_) => (None, public_keys(versions.clone())?),
    };

    // A key that has only its enabled first version is described without a list of versions.
    let is_simple = stored.later.is_empty() && stored.first == VersionState::Enabled;
    let versions = if is_simple {
        Vec::new()
    } else {
        versions
            .map(describe_version)
            .collect::<Result<Vec<_>, _>>()?
    };

    // Also show the aliases of the removed keys that were merged into this key.
    let mut attributes = stored.attributes.clone();
    for (added, _) in &stored.added {
        attributes
            .aliases
            .extend(added.attributes.aliases.iter().cloned());
    }

    Ok(KeyDescription {
        state: if stored.is_disabled {
            KeyState::Disabled
        } else {
            KeyState::Enabled
        },
        rotate_every_hours: stored.schedule.map(|schedule| schedule.every),
        rotate_in_hours: stored.schedule.map(|schedule| schedule.next),
        last_use: latest_use(stored).map(describe_last_use),
        uses_recorded_hours: stored.uses_recorded_since.and_then(hours_since),
        uses_recorded_since: stored.uses_recorded_since.map(|time| time.to_rfc3339()),
        public_keys,
        imported: vault_format.map(|format| VaultOrigin {
            kind: format.cipher.as_str().to_owned(),
            derived: format.is_derived(),
            last_version: format.last_version,
        }),
        versions,
        ..with_attributes(
            describe_first_version(name, first_version.summary()),
            attributes,
        )
    })
}

/// Returns the latest use of any version of `stored`. Uses are recorded by the hour, so the result
/// has the operations of all versions that were used in that hour.
fn latest_use(stored: &StoredKey) -> Option<LastUse> {
    let later_uses = stored.later.iter().filter_map(|version| version.last_use);
    let uses = stored.first_use.into_iter().chain(later_uses);

    uses.reduce(|left, right| match left.at.cmp(&right.at) {
        Ordering::Less => right,
        Ordering::Greater => left,
        Ordering::Equal => LastUse {
            operations: left.operations | right.operations,
            ..left
        },
    })
}

/// Returns the number of full hours since `time`, or `None` if `time` is in the future.
fn hours_since(time: Timestamp) -> Option<u32> {
    let seconds = Timestamp::now().seconds - time.seconds;
    seconds.div_euclid(3600).try_into().ok()
}

/// Returns the public keys of the enabled `versions` of a signing key.
fn public_keys<'a>(
    versions: impl Iterator<Item = &'a StoredVersion>,
) -> Result<Vec<VersionPublicKey>, DecodeError> {
    let mut keys = Vec::new();
    for version in versions {
        if let (Some(value), VersionState::Enabled) = (&version.value, version.state) {
            let der = SigningKeyVersion::decode(value.expose())?.public_key.der;
            keys.push(VersionPublicKey {
                version: version.number,
                der,
            });
        }
    }
    Ok(keys)
}

/// Describes one version. Its algorithm and creator are empty if the keystore has returned no key
/// material for it.
fn describe_version(version: &StoredVersion) -> Result<KeyVersionDescription, DecodeError> {
    let value = version.value.as_ref();
    let decoded = value
        .map(|value| AnyVersion::decode(value.expose()))
        .transpose()?;
    let algorithm = decoded
        .as_ref()
        .map_or("", |decoded| decoded.summary().algorithm);

    let (state, purge_in_hours) = match version.state {
        VersionState::Added => (KeyState::Added, None),
        VersionState::Enabled => (KeyState::Enabled, None),
        VersionState::Disabled => (KeyState::Disabled, None),
        VersionState::Removed { hours } => (KeyState::Removed, Some(hours)),
        VersionState::Erased => (KeyState::Erased, None),
    };

    Ok(KeyVersionDescription {
        version: version.number,
        algorithm: algorithm.to_owned(),
        created_at: version.created_at.to_rfc3339(),
        created_by: decoded.map_or_else(String::new, |decoded| {
            decoded.summary().created_by.to_owned()
        }),
        state,
        purge_in_hours,
        last_use: version.last_use.map(describe_last_use),
    })
}

fn describe_last_use(last: LastUse) -> KeyLastUse {
    let operations = USES
        .into_iter()
        .filter(|operation| last.operations & use_bit(*operation) != 0);
    KeyLastUse {
        at: last.at.to_rfc3339(),
        operations: operations
            .map(|operation| operation.name().to_owned())
            .collect(),
    }
}
