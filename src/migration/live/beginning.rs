//! Start of a migration: checks that the two keystores are a valid pair, and marks the new one as incomplete.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use futures_util::{StreamExt as _, stream};

use super::LiveMigration;
use crate::base::limits::KEY_COPY_CONCURRENCY;
use crate::base::name::KeyName;
use crate::keystore::unavailable::cluster_unavailable;
use crate::keystore::{KeyStore, StoreError};
use crate::migration::markers::{
    self, KeystoreUnusable, MigrationMarker, SuccessorStatus, describe_store,
};
use crate::migration::rounds::list_all;

/// Maximum number of key names in an error message.
const REPORTED_NAMES_MAX: usize = 10;

/// A migration can't start, for example because the keystore that would be served doesn't have all keys.
#[derive(Debug, thiserror::Error)]
pub enum MigrationStartError {
    /// The old keystore has already been replaced, or was never complete.
    #[error(transparent)]
    OutOfUse(#[from] KeystoreUnusable),
    /// The new keystore has keys that the old one lacks.
    #[error(
        "{to} has keys that {from} does not have, which would be served: {names}. If {to} was in \
         use, its keys are the correct ones; remove 'migrate' from the configuration. If these \
         keys should be in {from}, check that its volume is mounted and its settings are correct. \
         If they are left over from an earlier attempt, remove them from {to}, or set \
         `allow_missing_keys: true` in the section `keystore`"
    )]
    OnlyInNew {
        /// Kind and location of the old keystore.
        from: String,
        /// Kind and location of the new keystore.
        to: String,
        /// Names of some of the affected keys.
        names: String,
    },
    /// The new keystore may have been in use, and lacks keys that the old one has.
    #[error(
        "{to} had all keys of {from}, but no longer has these: {names}. If {to} was in use, these \
         keys were deleted; remove 'migrate' from the configuration. If {to} was not in use, set \
         `allow_missing_keys: true` in the section `keystore` to copy these keys again"
    )]
    OnlyInOld {
        /// Kind and location of the old keystore.
        from: String,
        /// Kind and location of the new keystore.
        to: String,
        /// Names of some of the affected keys.
        names: String,
    },
    /// A keystore can't be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Checks that the old keystore (`from`) is safe to serve during a migration. It must contain every key in the new
/// keystore (`to`).
///
/// This holds when a migration starts or resumes, but not after the cut-over, with a wrong path, or with the keystores
/// swapped. `allows_missing_keys` skips the check.
///
/// # Errors
///
/// [`MigrationStartError`] if the check fails or a keystore can't be read. The message says what to do.
pub async fn ensure_pair(
    from: &dyn KeyStore,
    to: &dyn KeyStore,
    allows_missing_keys: bool,
) -> Result<(), MigrationStartError> {
    // If both keystores were equal at the last shutdown, they are marked as "perhaps moved", because either could be
    // served next.
    let moved = markers::read(from, KeyName::MOVED).await?;
    let moved = moved.as_ref().map(MigrationMarker::parse);
    let is_perhaps = moved.as_ref().is_some_and(|note| note.is_perhaps);
    if !is_perhaps {
        markers::ensure_in_use(from, allows_missing_keys).await?;
    } else if moved.is_some_and(|note| note.is_in_both)
        && markers::read(to, KeyName::MOVED).await?.is_none()
        && !allows_missing_keys
    {
        // The new keystore's marker is gone, so a server has used that keystore on its own. A key may have been deleted
        // and recreated in it.
        let (store, to) = (describe_store(from), describe_store(to));
        return Err(KeystoreUnusable::Moved { store, to }.into());
    }
    if !allows_missing_keys {
        let (old, new) = tokio::try_join!(names(from), names(to))?;
        let told =
            |names: Vec<String>| (describe_store(from), describe_store(to), names.join(", "));
        let extra = only_in(to, from, new.difference(&old).cloned()).await?;
        if !extra.is_empty() {
            let (from, to, names) = told(extra);
            return Err(MigrationStartError::OnlyInNew { from, to, names });
        }
        if is_perhaps {
            let gone = only_in(from, to, old.difference(&new).cloned()).await?;
            if !gone.is_empty() {
                let (from, to, names) = told(gone);
                return Err(MigrationStartError::OnlyInOld { from, to, names });
            }
        }
    }
    if is_perhaps {
        // Remove the old keystore's marker first. If it were the only marker left, it would indicate that the keys have
        // moved.
        markers::remove(from, KeyName::MOVED).await?;
        markers::remove(to, KeyName::MOVED).await?;
        markers::ensure_in_use(from, allows_missing_keys).await?;
    }
    Ok(())
}

/// Returns all key names that `store` lists.
pub(super) async fn names(store: &dyn KeyStore) -> Result<BTreeSet<String>, StoreError> {
    let mut names = BTreeSet::new();
    list_all(store, |page| names.extend(page)).await?;
    Ok(names)
}

/// Filters `names` down to the keys that exist in `store` but not in `other`. A long result is truncated. Each key is
/// read, because listings can lag and can contain names without a value.
async fn only_in(
    store: &dyn KeyStore,
    other: &dyn KeyStore,
    names: impl Iterator<Item = String>,
) -> Result<Vec<String>, StoreError> {
    let looked_up = stream::iter(names).map(|name| async move {
        let Some(key) = KeyName::parse(&name) else {
            // Skip an invalid name, which no request can refer to.
            return Ok(None);
        };
        match store.get_newest(key).await {
            Err(error) if is_key_missing(&error) => return Ok(None),
            Ok(_) | Err(StoreError::NotAuthentic { .. }) => {}
            Err(error) => return Err(error),
        }
        match other.get_newest(key).await {
            Err(error) if is_key_missing(&error) => Ok(Some(name)),
            Ok(_) | Err(StoreError::NotAuthentic { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    });
    let mut looked_up = looked_up.buffered(KEY_COPY_CONCURRENCY);
    let mut found = Vec::new();
    while let Some(name) = looked_up.next().await {
        found.extend(name?);
        if found.len() == REPORTED_NAMES_MAX {
            found.push("...".to_owned());
            break;
        }
    }
    Ok(found)
}

/// Returns whether `error` means that the key doesn't exist.
pub(super) fn is_key_missing(error: &StoreError) -> bool {
    matches!(error, StoreError::NotFound | StoreError::Deleted { .. })
}

impl LiveMigration {
    /// Marks the new keystore as incomplete. Must be called before a key is copied to it.
    pub(super) async fn ensure_incomplete_marker(&self) -> Result<(), StoreError> {
        if self.is_noted.load(Ordering::Acquire) {
            return Ok(());
        }
        let mut note = self.note.lock().await;
        let has_ended = self.is_cut_over() || self.is_stopped.load(Ordering::Acquire);
        if has_ended || self.is_noted.load(Ordering::Acquire) {
            return Ok(());
        }
        let text = markers::marker_text(&*self.from, SuccessorStatus::Certain)?;
        match self.to.create(KeyName::INCOMPLETE, text.clone()).await {
            Ok(()) => *note = Some(text),
            // The marker already exists. An earlier process or an abandoned call wrote it.
            Err(StoreError::Exists) => {
                *note = markers::read(&*self.to, KeyName::INCOMPLETE).await?;
            }
            // The previous marker is still being deleted. Copy nothing until a new one can be written.
            Err(
                error @ StoreError::Deleted {
                    frees_itself: true, ..
                },
            ) => return Err(cluster_unavailable(error)),
            Err(error) if error.is_transient() => return Err(error),
            Err(problem) => tracing::warn!(
                %problem,
                "failed to create the entry '{}' that marks the new keystore as incomplete; do not \
                 remove `migrate` from the configuration before the migration is complete",
                KeyName::INCOMPLETE
            ),
        }
        // The new keystore is marked as moved if the keys are migrating back to it.
        markers::remove(&*self.to, KeyName::MOVED).await?;
        self.is_noted.store(true, Ordering::Release);
        Ok(())
    }
}
