//! Lists keys, and removed keys that can still be restored.
//!
//! A listing pattern is a name prefix, optionally followed by `*`. If the names don't fit into one
//! response, `continue_at` holds a *continuation token*: a pattern that also names the key at which
//! to continue. On the last page, `continue_at` is empty.

use std::borrow::Cow;

use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::name::{KeyName, ListPattern};
use keswick_keystore::StoreError;
use keswick_keystore::versions::RemovedKeySummary;
use keswick_state_machine::{AliasTarget, KeyAttributes};

use crate::error::KeyError;
use crate::gateway::StoreCall;
use crate::handle::Keys;
use crate::limits::LIST_RESPONSE_BYTES_MAX;
use crate::operation::{
    Deleted, KeyRequest as _, List, ListDeleted, Listing, Operation, RemovedKeyPage, Restore,
    RestoreHow,
};
use crate::permission::Permission;

/// Number of key names to request per keystore call. It is large enough that most listings need one
/// call, because some keystores scan all their names for every page.
const LIST_PAGE: usize = LIST_RESPONSE_BYTES_MAX / 16;

/// Number of names after which a listing lets the other requests of its thread run.
const NAMES_PER_TURN: usize = 2048;

/// Maximum number of removed keys in one response.
const DELETED_PAGE: usize = 2000;

impl Keys {
    /// Lists the key names that match the pattern, up to the response size that clients accept.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the keystore fails to list the keys.
    pub async fn list(&self, permission: Permission<'_, List>) -> Result<Listing, KeyError> {
        self.list_at_most(permission.target, usize::MAX, |_| true)
            .await
    }

    /// Lists at most `limit` names that match `pattern` and that `is_wanted` accepts.
    async fn list_at_most(
        &self,
        pattern: ListPattern<'_>,
        limit: usize,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Listing, KeyError> {
        let mut names: Vec<String> = Vec::new();
        let mut bytes = 0;
        // Request a few more names than needed, because some may be unwanted.
        let page_size = LIST_PAGE.min(limit.saturating_add(16));
        let mut start = pattern.start();

        loop {
            let page = self
                .gateway()
                .list(pattern.prefix, start, page_size)
                .await
                .map_err(|error| KeyError::store(StoreCall::List, error))?;

            for (position, name) in page.names.into_iter().enumerate() {
                if position % NAMES_PER_TURN == NAMES_PER_TURN - 1 {
                    tokio::task::yield_now().await;
                }
                if !is_wanted(&name) {
                    continue;
                }

                bytes += name.len() + 3; // quotes and comma
                if bytes > LIST_RESPONSE_BYTES_MAX || names.len() == limit {
                    let continue_at = pattern.token(&name);
                    return Ok(Listing { names, continue_at });
                }
                names.push(name);
            }

            match page.next {
                Some(next) => start = Some(next),
                None => {
                    let continue_at = String::new();
                    return Ok(Listing { names, continue_at });
                }
            }
        }
    }

    /// Lists at most `limit` keys like [`Self::list`], without the keys that only the admin may
    /// use. Clients of the Vault and AWS APIs describe each listed key, and give up if that is
    /// denied.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::list`].
    pub async fn list_usable(
        &self,
        permission: Permission<'_, List>,
        limit: usize,
    ) -> Result<Listing, KeyError> {
        let is_admin = self.guard.is_admin(permission.identity());
        let is_usable = |name: &str| is_admin || !self.guard.is_reserved(name);
        self.list_at_most(permission.target, limit, is_usable).await
    }

    /// Returns the names, and the prefixes with `*`, that `identity` may list. They are sorted, and
    /// don't overlap.
    pub fn allowed_list_patterns(&self, identity: &Identity) -> Vec<String> {
        // The candidates are the ends of the `allow` rules for the list route. For example, the
        // rule `/v1/key/list/app*` gives `app*`.
        let mut patterns = self.guard.rules_below(identity, Operation::List.path());
        // Also try the pattern for all keys, which is allowed for the admin, or by a rule that
        // covers more than this route. Then keep only the patterns that the policy allows.
        patterns.push("*".to_owned());
        patterns.retain(|pattern| {
            let is_valid = ListPattern::parse(pattern).is_some_and(|parsed| !parsed.is_token());
            is_valid && !pattern.is_empty() && self.may_list(identity, pattern)
        });

        // Sort by name, with `a*` before `a`, so that each prefix directly precedes the patterns
        // that it covers. Then drop the covered patterns.
        patterns.sort_by_cached_key(|pattern| {
            let is_exact_name = !pattern.ends_with('*');
            (pattern.replace('*', ""), is_exact_name)
        });
        patterns.dedup_by(|later, earlier| {
            later == earlier
                || earlier
                    .strip_suffix('*')
                    .is_some_and(|prefix| later.starts_with(prefix))
        });
        patterns
    }

    fn may_list(&self, identity: &Identity, pattern: &str) -> bool {
        self.guard
            .policy_allows(identity, &Operation::List.path_of(pattern))
    }

    /// Lists the keys that sort after the name `after`, like [`Self::list_usable`]. A listing of
    /// the Vault API has no pattern, so this lists each of [`Self::allowed_list_patterns`] in turn.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::list`] if the listing for any pattern fails.
    pub async fn list_allowed(
        &self,
        permission: Permission<'_, List>,
        after: &str,
    ) -> Result<Listing, KeyError> {
        let identity = permission.identity();
        let is_admin = self.guard.is_admin(identity);
        // Each name needs its own check, because a `deny` rule may cover a part of an allowed
        // prefix.
        let is_allowed = |name: &str| {
            is_admin || (!self.guard.is_reserved(name) && self.may_list(identity, name))
        };

        let mut names = Vec::new();
        let mut bytes = 0;
        for allowed in self.allowed_list_patterns(identity) {
            // The response is full. A `continue_at` that is not empty shows that more names may
            // follow.
            if bytes > LIST_RESPONSE_BYTES_MAX {
                return Ok(Listing {
                    names,
                    continue_at: allowed,
                });
            }

            let resumed = resume_at(&allowed, after)?;
            let pattern = parse_pattern(&resumed)?;
            let is_wanted = |name: &str| {
                // A listing treats every pattern as a prefix, but without `*`, the policy allows
                // only that one name.
                let is_covered = allowed.ends_with('*') || name == allowed;
                name > after && is_covered && is_allowed(name)
            };

            let part = self.list_at_most(pattern, usize::MAX, is_wanted).await?;
            bytes += part.names.iter().map(String::len).sum::<usize>();
            names.extend(part.names);
            if !part.continue_at.is_empty() {
                return Ok(Listing { names, ..part });
            }
        }

        let continue_at = String::new();
        Ok(Listing { names, continue_at })
    }

    /// Lists at most `limit` stored aliases with their keys, from `start` (inclusive).
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the cluster is unavailable.
    pub async fn list_aliases(
        &self,
        _permission: &Permission<'_, List>,
        start: &str,
        limit: usize,
    ) -> Result<Vec<(String, AliasTarget)>, KeyError> {
        self.gateway()
            .list_aliases(start, limit)
            .await
            .map_err(|error| KeyError::store(StoreCall::List, error))
    }

    /// Lists the removed keys that can still be restored.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the keystore doesn't keep removed keys or doesn't respond.
    pub async fn list_deleted(
        &self,
        permission: Permission<'_, ListDeleted>,
    ) -> Result<RemovedKeyPage, KeyError> {
        let path = &permission.request.info.path;
        self.list_deleted_matching(path, permission.target, DELETED_PAGE)
            .await
    }

    /// Restores the most recently removed key that has the name given in `permission`, as a
    /// disabled key.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if there is no such key, or if listing or [`Self::change`] fails.
    pub async fn restore_last(&self, permission: Permission<'_, Restore>) -> Result<(), KeyError> {
        let name = permission.target;
        let last = last_removed(self.list_deleted_with_prefix(name.as_str()).await?, name)
            .ok_or_else(|| KeyError::store(StoreCall::Change, StoreError::NotFound))?;

        let restore = Restore {
            deleted: Deleted::Key(last.id),
            how: RestoreHow::Disabled,
        };
        self.change(permission, restore).await.map(drop)
    }

    /// Returns the first page of the removed keys whose names start with `prefix`.
    ///
    /// The page has all removed keys named exactly `prefix`, because that name is listed first, and
    /// the keys of one name are never split across pages. It may have other names too.
    pub(crate) async fn list_deleted_with_prefix(
        &self,
        prefix: &str,
    ) -> Result<Vec<RemovedKeySummary>, KeyError> {
        // A pattern may end in a hyphen only before a `*`.
        let pattern = if prefix.ends_with('-') {
            &format!("{prefix}*")
        } else {
            prefix
        };

        let path = Operation::ListDeleted.path_of(pattern);
        Ok(self
            .list_deleted_matching(&path, ListDeleted::target(pattern)?, /* limit */ 1)
            .await?
            .keys)
    }

    /// Lists about `limit` removed keys that match `pattern`. If the keystore is a central KES
    /// server, it is queried with the request path `path`, which already includes the pattern.
    async fn list_deleted_matching(
        &self,
        path: &str,
        pattern: ListPattern<'_>,
        limit: usize,
    ) -> Result<RemovedKeyPage, KeyError> {
        let gateway = self.gateway();
        let to_key_error = |error| KeyError::store(StoreCall::List, error);

        let Some(central) = gateway.central() else {
            let (keys, next) = gateway
                .list_deleted(pattern.prefix, pattern.start(), limit)
                .await
                .map_err(to_key_error)?;
            let continue_at = next.map_or_else(String::new, |next| pattern.token(&next));
            let retention_hours = Some(gateway.store().retention_hours());
            return Ok(RemovedKeyPage {
                keys,
                retention_hours,
                continue_at,
            });
        };

        let path = path.to_owned();
        let call = async move { central.deleted_keys(&path).await };
        let page = gateway
            .read(StoreCall::List, "list", /* name */ None, call)
            .await
            .map_err(to_key_error)?;

        // The central server's listing has no key type, creation time or attributes, so those
        // fields get empty values. So do an ID and a time that can't be parsed.
        let keys = page.keys.into_iter().map(|deleted| RemovedKeySummary {
            name: deleted.name,
            signing_type: None,
            created_at: Timestamp::ZERO,
            attributes: KeyAttributes::default(),
            id: u128::from_str_radix(&deleted.id, 16).unwrap_or_default(),
            deleted_at: Timestamp::parse_rfc3339(&deleted.deleted_at).unwrap_or(Timestamp::ZERO),
            hours: deleted.purge_in_hours,
            restorable_versions: deleted
                .restorable_versions
                .iter()
                .map(|version| (version.version, version.purge_in_hours))
                .collect(),
        });

        Ok(RemovedKeyPage {
            keys: keys.collect(),
            retention_hours: page.keep_hours,
            continue_at: page.continue_at,
        })
    }
}

/// Parses a listing pattern or a token.
fn parse_pattern(text: &str) -> Result<ListPattern<'_>, KeyError> {
    List::target(text)
}

/// Returns the token that continues the listing of `pattern` at `name`. Returns `pattern` itself if
/// `name` doesn't extend its prefix.
fn resume_at<'a>(pattern: &'a str, name: &str) -> Result<Cow<'a, str>, KeyError> {
    let parsed = parse_pattern(pattern)?;
    if name > parsed.prefix && name.starts_with(parsed.prefix) {
        Ok(Cow::Owned(parsed.token(name)))
    } else {
        Ok(Cow::Borrowed(pattern))
    }
}

/// Returns the most recently removed key called `name`, or `None` if there is none to restore.
/// Skips the removed keys that were merged into the current key so that it can decrypt their data.
/// They are recognized by `hours`, the time left until the purge, which is `None` for them.
pub(crate) fn last_removed(
    keys: Vec<RemovedKeySummary>,
    name: KeyName<'_>,
) -> Option<RemovedKeySummary> {
    let restorable = keys
        .into_iter()
        .filter(|key| key.name == name.as_str() && key.hours.is_some());
    restorable.max_by_key(|key| key.deleted_at)
}
