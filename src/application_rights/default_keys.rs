//! Finds the [default keys](DefaultKeys) of object stores.
//!
//! If MinIO can't decrypt its configuration with that key at its start, it ignores
//! `MINIO_KMS_AUTO_ENCRYPTION`, and may store new objects unencrypted. The key servers don't know
//! which keys are default keys. `kes access grant` therefore records the name in a rule of the
//! store's policy. Without such a rule, the name is guessed from the policy's key patterns.
//!
//! In this file, an object store is represented by its policy. A *protected key* is one that the
//! server refuses to remove. A check can be skipped, such as for a missing right or a timeout.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keswick_access::authz::policy::Policy;
use keswick_base::text::quoting::quote;
use keswick_client::{Client, ClientError};
use keswick_wire::error::KEY_NOT_FOUND;
use keswick_wire::key::KeyDescription;
use keswick_wire::policy::PolicyResponse;
use keswick_wire::policy_request::WritePolicyRequest;
use keswick_wire::routes;
use tokio::time::{Instant, timeout_at};

use super::policies::{Policies, SEARCH_TIMEOUT, rules_of};
use super::preset::{Preset, creation_rule, default_key, object_store_keys, recorded_default_key};
use keswick_client::concurrent_reads::keys::{KEYSTORE_RATE, describe_each};
use keswick_client::unchecked::{Notice, Unchecked};

/// Whether a key is protected against removal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Protection {
    Protected,
    Unprotected,
    NoSuchKey,
}

/// How a key relates to an object store.
#[derive(Clone, Copy)]
enum KeyRole {
    /// The key is the store's default key.
    Current,
    /// The key is one of several guesses for the store's default key.
    Possible,
    /// The key may have been the store's default key in the past.
    Former,
}

/// An object store that needs, or may need, a key.
struct DependentStore<'a> {
    name: &'a str,
    role: KeyRole,
}

/// What is known about the default keys of the object stores. The *default key* of an object store
/// such as MinIO is the key with which it encrypts its own users and settings.
pub struct DefaultKeys {
    /// Policies of the object stores.
    stores: Policies,
    /// Protection of each key whose lookup has succeeded.
    protections: BTreeMap<String, Protection>,
    /// Why a key may be missing in `protections`, or `None` if all lookups have succeeded.
    lookup_gap: Option<Unchecked>,
    /// Whether an incomplete check has been reported.
    has_reported_gap: Cell<bool>,
}

impl DefaultKeys {
    /// Reads what [`Self::warn_if_store_may_need`] needs for the keys `names`, as far as the time
    /// and the user's rights allow.
    pub async fn find(client: &Client, names: &[impl AsRef<str>]) -> Self {
        let mut keys = Self::among(Policies::within(client, SEARCH_TIMEOUT).await);

        // A former default key can be recognized only by its protection, which it has received from
        // the grant that replaced it. Look that up for the keys that a store may decrypt with.
        let possibly_former = names
            .iter()
            .map(AsRef::as_ref)
            .filter(|name| {
                keys.store_with_default_key(name).is_none()
                    && keys.store_that_decrypts_with(name).is_some()
            })
            .map(str::to_owned)
            .collect();

        keys.lookup_gap = keys.look_up(client, possibly_former).await.err();
        keys
    }

    /// Keeps those of the policies that belong to object stores.
    fn among(mut stores: Policies) -> Self {
        stores.found.retain(|policy| !candidates(policy).is_empty());
        Self {
            stores,
            protections: BTreeMap::new(),
            lookup_gap: None,
            has_reported_gap: Cell::new(false),
        }
    }

    /// Looks up the protection of the keys `names`. Each result is stored in `protections` at once,
    /// so earlier results are kept even if this call fails or is cancelled.
    ///
    /// Skips a key that the user may not describe, or whose request is refused, and returns the
    /// reason at the end. Any other error ends the lookup at once.
    async fn look_up(&mut self, client: &Client, names: BTreeSet<String>) -> Result<(), Unchecked> {
        let check_right = |name: &String| self.stores.rights.require(routes::KEY_DESCRIBE, name);
        let mut gap = names.iter().find_map(|name| check_right(name).err());
        let names: Vec<_> = names
            .into_iter()
            .filter(|name| check_right(name).is_ok())
            .collect();

        let receive = async |name: &str, key: Result<KeyDescription, ClientError>| {
            let protection = match key {
                Ok(key) if key.deletion_protected => Protection::Protected,
                Ok(_) => Protection::Unprotected,
                Err(error) if error.is_api(404, KEY_NOT_FOUND) => Protection::NoSuchKey,
                Err(error) if error.is_refusal() => {
                    gap = Some(error.into());
                    return Ok(());
                }
                Err(error) => return Err(error),
            };
            self.protections.insert(name.to_owned(), protection);
            Ok(())
        };
        describe_each(client, &names, KEYSTORE_RATE, receive).await?;
        match gap {
            Some(gap) => Err(gap),
            None => Ok(()),
        }
    }

    /// Calls `notify` if an object store may need the key `name`, or if that could not be checked.
    ///
    /// Returns whether the user should confirm before the key is made unusable:
    ///
    /// * `true` if a store may need the key, or if the check has failed or timed out.
    /// * `false` if no store needs the key, or if this user or server can never run the check.
    pub fn warn_if_store_may_need(&self, name: &str, notify: impl Fn(Notice)) -> bool {
        if let Some(store) = self
            .store_with_default_key(name)
            .or_else(|| self.store_with_former_key(name))
        {
            let role = match store.role {
                KeyRole::Current => "is the default key",
                KeyRole::Possible => "may be the default key",
                KeyRole::Former => "is protected, and may have been the default key",
            };
            let warning = format!(
                "{} {role} of the object store {}, which needs all versions of that key. Without \
                 them, the store loses its users and settings at its next start, and may store new \
                 objects unencrypted; see deploy/minio.md",
                quote(name),
                quote(store.name)
            );
            notify(Notice::Warning(warning));
            return true;
        }

        let Some(gap) = self.gap_for(name) else {
            return false;
        };
        // A command may check many keys, but reports an incomplete check only once.
        let was_reported = self.has_reported_gap.replace(true);
        if !was_reported {
            notify(gap.notice("whether this affects the default key of an object store"));
        }
        // A check is "unfinished" if it has failed or timed out.
        gap.is_unfinished()
    }

    /// Returns why it is unknown whether a store needs the key `name`, or `None` if that is known.
    fn gap_for(&self, name: &str) -> Option<&Unchecked> {
        if let Some(gap) = &self.stores.gap {
            return Some(gap);
        }

        // A failed lookup matters only if it has missed a key that could be a former default key.
        let is_looked_up = self.protections.contains_key(name);
        if is_looked_up || self.store_that_decrypts_with(name).is_none() {
            return None;
        }
        self.lookup_gap.as_ref()
    }

    /// Returns the object store whose default key may be `name`, or `None` if there is none.
    fn store_with_default_key(&self, name: &str) -> Option<DependentStore<'_>> {
        self.stores.found.iter().find_map(|store| {
            let keys = candidates(store);
            let role = if keys.len() == 1 {
                KeyRole::Current
            } else {
                KeyRole::Possible
            };
            keys.iter()
                .any(|key| key == name)
                .then_some(DependentStore {
                    name: &store.name,
                    role,
                })
        })
    }

    /// Returns an object store whose former default key may be `name`, because the key is protected
    /// and the store may decrypt with it.
    fn store_with_former_key(&self, name: &str) -> Option<DependentStore<'_>> {
        if self.protections.get(name) != Some(&Protection::Protected) {
            return None;
        }
        Some(DependentStore {
            name: self.store_that_decrypts_with(name)?,
            role: KeyRole::Former,
        })
    }

    /// Returns the first object store that may decrypt with the key `name`, if there is one.
    pub fn store_that_decrypts_with(&self, name: &str) -> Option<&str> {
        let decrypt = [routes::KEY_DECRYPT, name].concat();
        self.stores
            .found
            .iter()
            .find(|store| rules_of(store).allows(&decrypt))
            .map(|store| &*store.name)
    }

    /// Returns the object stores that may create their default key again, or whose default key
    /// lacks a protection although the keystore `can_protect` it. Searches for at most `limit`, and
    /// also returns why other stores may be missing. Reads the `policies` unless they are given.
    pub async fn unprotected_stores(
        client: &Client,
        policies: Option<Policies>,
        can_protect: bool,
        limit: Duration,
    ) -> (Vec<String>, Option<Unchecked>) {
        let deadline = Instant::now() + limit;
        let mut keys = Self::among(match policies {
            Some(policies) => policies,
            None => Policies::within(client, limit).await,
        });

        let stores = keys.stores.found.iter().filter(|_| can_protect);
        let names = stores.flat_map(candidates).collect();
        let lookup_gap = timeout_at(deadline, keys.look_up(client, names))
            .await
            .unwrap_or_else(|_elapsed| Err(Unchecked::timed_out(limit)))
            .err();

        let unprotected = keys
            .stores
            .found
            .iter()
            .filter(|store| may_create_default_key(store) || keys.is_known_unprotected(store))
            .map(|store| store.name.clone())
            .collect();
        (unprotected, lookup_gap.or(keys.stores.gap))
    }

    /// Returns whether all possible default keys of `store` were looked up, one of them exists, and
    /// none is protected.
    fn is_known_unprotected(&self, store: &PolicyResponse) -> bool {
        candidates(store)
            .iter()
            .map(|name| self.protections.get(name).copied())
            .collect::<Option<Vec<_>>>()
            .is_some_and(|protections| {
                protections.contains(&Protection::Unprotected)
                    && !protections.contains(&Protection::Protected)
            })
    }
}

/// Describes the key `name`. Returns `None` if it doesn't exist.
pub async fn existing_key(
    client: &Client,
    name: &str,
) -> Result<Option<KeyDescription>, ClientError> {
    match client.describe_key_with_versions(name).await {
        Err(error) if error.is_api(404, KEY_NOT_FOUND) => Ok(None),
        key => key.map(Some),
    }
}

/// Returns the keys that may be the default key of the client with this `policy`. The list is empty
/// unless the client is known to be an object store.
fn candidates(policy: &PolicyResponse) -> Vec<String> {
    match recorded_default_key(policy) {
        Some(key) => vec![key.to_owned()],
        // A grant derives the default key from the first pattern of '--keys'. The rules are sorted,
        // so any of their patterns may have been the first.
        None => object_store_keys(policy)
            .into_iter()
            .map(default_key)
            .collect(),
    }
}

/// Returns the default key that the `old` policy denies creating, if the `new` rules don't.
pub fn unguarded_by<'a>(old: &'a PolicyResponse, new: &WritePolicyRequest) -> Option<&'a str> {
    let new = Policy::new(new.allow.0.clone(), new.deny.0.clone());
    recorded_default_key(old)
        .filter(|key| !may_create_default_key(old) && new.allows(creation_rule(key)))
}

fn may_create_default_key(store: &PolicyResponse) -> bool {
    let rules = rules_of(store);
    candidates(store)
        .iter()
        .any(|key| rules.allows(creation_rule(key)))
}

/// Returns the default key that `policy` records, or else the one that follows from its only key
/// pattern. Returns `None` if it could be several keys, or if the policy is not known to be that of
/// an object store.
pub fn of_policy(policy: &PolicyResponse) -> Option<String> {
    let is_object_store =
        recorded_default_key(policy).is_some() || Preset::of(policy) == Some(Preset::ObjectStore);
    match &candidates(policy)[..] {
        [only_key] if is_object_store => Some(only_key.clone()),
        _ => None,
    }
}
