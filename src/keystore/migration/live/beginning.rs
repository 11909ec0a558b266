//! Start of a migration: checks that the two keystores are a valid pair, and marks the new one as
//! incomplete.
//!
//! Keys are copied from the old keystore (`from`) to the new one (`to`), and clients are served
//! from the old one until the [cut-over](keswick_state_machine::Migration). The checks rely on
//! [migration markers](crate::migration::markers). A server that stops after all keys are copied,
//! but before the cut-over, marks both keystores as "perhaps moved". If a server then uses one of
//! them on its own, it removes the marker of that keystore.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use keswick_base::name::KeyName;

use super::LiveMigration;
use crate::comparison::{KeyComparison, all_names, find_keys};
use crate::migration::markers::{
    self, Certainty, KeystoreUnusable, MigrationMarker, describe_store,
};
use crate::proof_entry::is_same_keystore;
use crate::replacement::{LookupResult, sample_names};
use crate::unavailable::cluster_unavailable;
use crate::{KeyStore, StoreError};

/// Maximum number of key names in an error message.
const REPORTED_NAMES_MAX: usize = 10;

/// A migration can't start, for example because the keystore that would be served doesn't have all
/// keys.
#[derive(Debug, thiserror::Error)]
pub enum MigrationStartError {
    /// The old keystore has already been replaced, or was never complete.
    #[error(transparent)]
    OutOfUse(#[from] KeystoreUnusable),
    /// The new keystore has keys that the old one lacks.
    #[error(
        "the target {to} has keys that {from} does not have, which would be served: {names}. If \
         clients last used the target, remove 'migrate' from the configuration. If the source \
         should have these keys, check its volume and settings. If they are left from an earlier \
         migration, or belong to another server, migrate into an empty directory or prefix \
         instead. To start anyway, set `allow_missing_keys: true` in the section `keystore`"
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
    /// Both configuration sections refer to this keystore.
    #[error(
        "`keystore` and 'migrate: from:' are the same keystore ({0}); remove 'migrate' from the \
         configuration"
    )]
    SameKeystore(String),
    /// A keystore can't be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Checks that the two keystores of a migration are not the same. The cut-over would mark that
/// keystore as moved. The check writes a temporary entry to `to`, and looks for it in `from`.
///
/// # Errors
///
/// [`MigrationStartError`] if they are the same, or a keystore is unavailable.
pub async fn ensure_distinct(
    from: &dyn KeyStore,
    to: &Arc<dyn KeyStore>,
) -> Result<(), MigrationStartError> {
    match is_same_keystore(to, from).await {
        Ok(false) => Ok(()),
        Ok(true) => Err(MigrationStartError::SameKeystore(describe_store(from))),
        Err(error) if error.is_transient() => Err(error.into()),
        // A retry would not help, and a test that can't run doesn't show that the keystores are the
        // same. Start the migration anyway.
        Err(problem) => {
            tracing::warn!(%problem, "failed to verify that `keystore` and 'migrate: from:' are \
                                      different keystores");
            Ok(())
        }
    }
}

/// Returns whether the old keystore of a migration can be served before the new one responds. That
/// is the case if it has keys, and no migration marker says that the new one may have been in use.
///
/// # Errors
///
/// [`StoreError`] if the old keystore is unavailable.
pub async fn can_serve_alone(from: &dyn KeyStore) -> Result<bool, StoreError> {
    let texts = markers::read_both(from).await?;
    let has_marker = texts.incomplete.is_some() || texts.moved.is_some();
    Ok(!has_marker && matches!(sample_names(from).await, LookupResult::There(_)))
}

/// Runs [`check_pair`] unless `allows_missing_keys` is set. Then removes the migration markers of
/// an earlier shutdown, because the old keystore is about to be served.
///
/// # Errors
///
/// [`MigrationStartError`] if the check fails or a keystore can't be read. The message says what to
/// do.
pub async fn ensure_pair(
    from: &dyn KeyStore,
    to: &dyn KeyStore,
    allows_missing_keys: bool,
) -> Result<(), MigrationStartError> {
    if !allows_missing_keys {
        check_pair(from, to).await?;
    }

    if perhaps_moved_marker(from).await?.is_some() {
        // Remove the old keystore's migration marker first. In the other order, a crash in between
        // would leave only that marker, which looks as if a server had used the new keystore on its
        // own.
        markers::delete_if_found(from, KeyName::MOVED).await?;
        markers::delete_if_found(to, KeyName::MOVED).await?;
    }

    Ok(markers::prepare_for_serving(from, allows_missing_keys).await?)
}

/// Checks that the old keystore (`from`) is safe to serve during a migration. It must contain every
/// key in the new keystore (`to`). Changes nothing.
///
/// This holds when a migration starts or resumes, but not after the cut-over, with a wrong path, or
/// with the keystores swapped.
///
/// # Errors
///
/// [`MigrationStartError`] if the check fails or a keystore can't be read. The message says what to
/// do.
pub async fn check_pair(from: &dyn KeyStore, to: &dyn KeyStore) -> Result<(), MigrationStartError> {
    let from_text = describe_store(from);
    let to_text = describe_store(to);

    let perhaps_moved = perhaps_moved_marker(from).await?;
    if let Some(marker) = &perhaps_moved {
        // If both keystores were marked and the new one's migration marker is gone, a server has
        // used the new keystore on its own. A key may have been deleted and recreated there.
        let was_new_used_alone = marker.certainty == Certainty::PerhapsInOldKeystore
            && markers::read(to, KeyName::MOVED).await?.is_none();
        if was_new_used_alone {
            return Err(KeystoreUnusable::Moved {
                store: from_text,
                to: to_text,
            }
            .into());
        }
    } else {
        // Any other migration marker means that the old keystore is incomplete or has been
        // replaced.
        markers::check_usable(from).await?;
    }

    // Listings can be outdated, so `find_names` reads each key that only one listing has.
    let (old_names, new_names) = tokio::try_join!(all_names(from), all_names(to))?;
    let is_extra =
        |key: &KeyComparison| matches!(key, KeyComparison::OnlyInNew(_) | KeyComparison::Differs);
    let only_in_new = new_names.difference(&old_names).cloned().collect();
    if let Some(names) = find_names(from, to, only_in_new, is_extra).await? {
        return Err(MigrationStartError::OnlyInNew {
            from: from_text,
            to: to_text,
            names,
        });
    }

    // Without a "perhaps moved" marker, keys that only the old keystore has have just not been
    // copied yet.
    if perhaps_moved.is_none() {
        return Ok(());
    }

    // The migration marker shows that the new keystore once had all keys, so a key that it lacks
    // now may have been deleted there.
    let only_in_old = old_names.difference(&new_names).cloned().collect();
    if let Some(names) = find_names(from, to, only_in_old, KeyComparison::is_difference).await? {
        return Err(MigrationStartError::OnlyInOld {
            from: from_text,
            to: to_text,
            names,
        });
    }

    Ok(())
}

/// Returns the "perhaps moved" marker of `from`, or `None` if it has no such marker. A server
/// leaves it if it stops while both keystores are equal, so that either can be served next.
async fn perhaps_moved_marker(from: &dyn KeyStore) -> Result<Option<MigrationMarker>, StoreError> {
    let text = markers::read(from, KeyName::MOVED).await?;
    Ok(text
        .as_ref()
        .map(MigrationMarker::parse)
        .filter(|marker| marker.certainty != Certainty::Certain))
}

/// Compares the keys `names` in both keystores. Returns the first names whose comparison
/// `is_wanted` accepts, joined for an error message, or `None` if there are none.
async fn find_names(
    from: &dyn KeyStore,
    to: &dyn KeyStore,
    names: Vec<String>,
    is_wanted: fn(&KeyComparison) -> bool,
) -> Result<Option<String>, StoreError> {
    let found = find_keys(from, to, names, is_wanted, REPORTED_NAMES_MAX).await?;
    let mut names = found
        .iter()
        .map(|(name, _)| name.as_str())
        .collect::<Vec<_>>();
    if names.len() == REPORTED_NAMES_MAX {
        names.push("...");
    }
    Ok((!names.is_empty()).then(|| names.join(", ")))
}

impl LiveMigration {
    /// Marks the new keystore as incomplete. Must be called before a key is copied to it. Also
    /// removes a "moved" marker from that keystore. Does nothing once it has succeeded, or the
    /// migration has ended.
    pub(super) async fn ensure_marked_incomplete(&self) -> Result<(), StoreError> {
        if self.is_marker_written.load(Ordering::Acquire) {
            return Ok(());
        }

        // Check again under the lock: another task may have written the migration marker, or ended
        // the migration, in the meantime.
        let mut incomplete_marker = self.incomplete_marker.lock().await;
        let has_ended = self.is_cut_over() || self.is_shutting_down.load(Ordering::Acquire);
        if has_ended || self.is_marker_written.load(Ordering::Acquire) {
            return Ok(());
        }

        // The migration marker names the old keystore, which is certainly the one in use.
        let text = markers::marker_text(&*self.from, Certainty::Certain)?;
        match self.to.create(KeyName::INCOMPLETE, text.clone()).await {
            Ok(()) => *incomplete_marker = Some(text),
            // The migration marker already exists. An earlier process or an abandoned call wrote
            // it.
            Err(StoreError::Exists) => {
                *incomplete_marker = markers::read(&*self.to, KeyName::INCOMPLETE).await?;
            }
            // The previous migration marker is still being deleted. Copy nothing until a new one
            // can be written.
            Err(
                error @ StoreError::Deleted {
                    frees_itself: true, ..
                },
            ) => return Err(cluster_unavailable(error)),
            Err(error) if error.is_transient() => return Err(error),
            // The keystore rejects the migration marker for good, so migrate without it.
            // `is_marker_written` is set all the same, to prevent further attempts.
            Err(problem) => tracing::warn!(
                %problem,
                "failed to create the entry '{}' that marks the new keystore as incomplete; do not \
                 remove `migrate` from the configuration before the migration is complete",
                KeyName::INCOMPLETE
            ),
        }

        // If the keys are migrating back to a keystore that they once left, it still has the
        // "moved" marker of that earlier migration.
        markers::delete_if_found(&*self.to, KeyName::MOVED).await?;
        self.is_marker_written.store(true, Ordering::Release);
        Ok(())
    }
}
