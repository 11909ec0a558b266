//! *Migration markers*: entries that a migration stores in a keystore next to the keys. A marker
//! says that the keystore is incomplete, or that its keys have moved to another keystore. This
//! protects against a configuration that is outdated or applied too early.
//!
//! There are two marker entries:
//!
//! * *Incomplete* is in the new keystore while keys are copied to it.
//! * *Moved* is in the old keystore after the cut-over to the new one.
//!
//! # Stop before the cut-over
//!
//! A server may stop after all keys are copied, but before the cut-over. Its next configuration may
//! resume the migration, or name only the new keystore. To allow both, the server writes a weaker
//! "moved" entry, called *perhaps moved*, to each keystore:
//!
//! * The new keystore may be served on its own. A server that does so deletes the marker. A later
//!   start sees that the marker is gone, and knows that the keystores may have diverged.
//! * The old keystore may not be served on its own, because the new one may have newer keys by now.
//!   Its marker has the extra line `both`, which says that the new keystore was marked too.
//!
//! If the new keystore can't be marked, its missing marker proves nothing. The old keystore's
//! marker then omits `both`, and either keystore may be served.
//!
//! | [`Certainty`]          | Last lines of the "moved" entry | Serving the keystore on its own |
//! |------------------------|---------------------------------|---------------------------------|
//! | `Certain`              | none                            | refused                         |
//! | `Perhaps`              | `perhaps`                       | allowed                         |
//! | `PerhapsInOldKeystore` | `perhaps`, `both`               | refused                         |
//!
//! Other programs see the markers as entries that are not valid keys.

use keswick_base::limits::STORE_CALL_TIMEOUT;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::text::redaction::redact_urls;
use keswick_crypto::random;
use tokio::time::timeout;

use crate::unavailable::cluster_unavailable;
use crate::{KeyStore, StoreError, StoreFuture};

/// Marker line indicating that the other keystore may or may not be in use.
const PERHAPS: &str = "perhaps";

/// Marker line indicating that both keystores were marked as "perhaps moved". It follows `PERHAPS`.
/// Only the old keystore's migration marker has it.
const BOTH: &str = "both";

/// A keystore must not be served, because its keys may be missing or outdated.
#[derive(Debug, thiserror::Error)]
pub enum KeystoreUnusable {
    /// A migration into the keystore has not finished.
    #[error(
        "{store} does not have all keys yet: the migration from {from} is incomplete. Complete the \
         migration the way it was started: with 'migrate: from:' in the configuration until 'kes \
         status' says 'complete', or with 'kes migrate --merge'. If the other keystore is lost, \
         set `allow_missing_keys: true` in the section `keystore`"
    )]
    Incomplete {
        /// Kind and location of the incomplete keystore.
        store: String,
        /// Kind and location of the keystore that has all keys.
        from: String,
    },
    /// The keys have moved to another keystore.
    #[error(
        "the keys of {store} have moved to {to}, and may have changed there; configure {to} in the \
         section `keystore`, and remove 'migrate'. To use only the old keys, or if another \
         server has moved out of a keystore that both used, set `allow_missing_keys: true` in the \
         section `keystore` for one start"
    )]
    Moved {
        /// Kind and location of the old keystore.
        store: String,
        /// Kind and location of the keystore that now has the keys.
        to: String,
    },
    /// A server was stopped when its migration was complete, and may have used the new keystore
    /// since.
    #[error(
        "all keys of {store} were migrated to {to}, which may have newer keys; configure {to} in \
         the section `keystore`. To roll the migration back, start with both keystores and \
         'migrate' as before, and run 'kes reload' with only the old one. If no server has used \
         {to} alone, you can instead set `allow_missing_keys: true` in the section `keystore`"
    )]
    PerhapsMoved {
        /// Kind and location of the old keystore.
        store: String,
        /// Kind and location of the new keystore.
        to: String,
    },
    /// The keystore's migration markers can't be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl KeystoreUnusable {
    /// Returns whether the migration markers are unknown because the keystore has denied every call
    /// so far.
    pub fn is_access_denied(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_access_denied())
    }
}

/// The keystore has responded, but neither with a migration marker nor with its absence.
#[derive(Debug, thiserror::Error)]
#[error(
    "failed to read the entry '{name}', which shows whether a migration is unfinished: {cause}. If \
     this persists and the keystore has all keys, set `allow_missing_keys: true` in the section \
     `keystore`"
)]
struct UnreadableMarker {
    name: KeyName<'static>,
    cause: StoreError,
}

/// Parsed content of a migration marker.
pub(super) struct MigrationMarker {
    /// Kind and location of the other keystore.
    pub(super) other: String,
    /// Whether the other keystore is certainly or only perhaps in use.
    pub(super) certainty: Certainty,
}

/// How certain it is that the other keystore, which a migration marker names, is the one in use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Certainty {
    /// The other keystore is in use. This holds for a "moved" marker after the cut-over, and for
    /// every "incomplete" marker, which names the old keystore.
    Certain,
    /// The other keystore may be in use. This is the "perhaps moved" marker of the new keystore,
    /// or of the old one if the new one could not be marked.
    Perhaps,
    /// The other keystore may be in use. This is the "perhaps moved" marker of the old keystore if
    /// the new one was marked too.
    PerhapsInOldKeystore,
}

/// Returns the text of a migration marker that refers to `other`. The first line describes `other`,
/// the second is a random ID that makes the text unique, and any further lines express `certainty`.
pub(super) fn marker_text(
    other: &dyn KeyStore,
    certainty: Certainty,
) -> Result<SecretBytes, StoreError> {
    let id = random::array::<16>().map_err(|source| StoreError::Failed {
        // This label stands for the migration marker in the error message.
        store: "note",
        source: source.into(),
    })?;

    let other = describe_store(other);
    let id = u128::from_be_bytes(id);
    let status_lines = match certainty {
        Certainty::Certain => String::new(),
        Certainty::Perhaps => PERHAPS.to_owned(),
        Certainty::PerhapsInOldKeystore => format!("{PERHAPS}\n{BOTH}"),
    };

    let text = format!("{other}\n{id:032x}\n{status_lines}");
    Ok(SecretBytes::new(text.into_bytes()))
}

/// Returns the kind, location and folder of `store`, without passwords.
pub fn describe_store(store: &dyn KeyStore) -> String {
    let description = store.describe();
    match description.folder.as_str() {
        "" => description.to_string(),
        folder => format!("{description} ({folder})"),
    }
}

/// Reads the migration marker `name` once. Returns `None` only if the keystore reports that there
/// is no marker.
async fn read_once(
    store: &dyn KeyStore,
    name: KeyName<'static>,
) -> Result<Option<SecretBytes>, StoreError> {
    // A central server (another KES server that holds the keys) never returns stored values, so no
    // migration marker can be read from it.
    if store.central().is_some() {
        return Ok(None);
    }

    match within_timeout(store.get(name)).await {
        Ok(text) => Ok(Some(text)),
        // A keystore that rejects the migration marker's name can't have the marker.
        Err(StoreError::NotFound | StoreError::Deleted { .. } | StoreError::InvalidName { .. }) => {
            Ok(None)
        }
        Err(error) if error.is_transient() || error.is_access_denied() => Err(error),
        // Report the error as transient, because services respond with status 500 while they start.
        Err(cause) => Err(StoreError::Unavailable {
            store: "keystore",
            source: UnreadableMarker { name, cause }.into(),
        }),
    }
}

async fn within_timeout<T>(call: StoreFuture<'_, T>) -> Result<T, StoreError> {
    timeout(STORE_CALL_TIMEOUT, call)
        .await
        .unwrap_or_else(|_elapsed| Err(cluster_unavailable("keystore timed out")))
}

/// Reads the migration marker `name`. Returns `None` if there is no marker, or if the credentials
/// lack the permission to read the marker.
///
/// A keystore can also deny all calls for a moment. A denial therefore counts as absence only if it
/// is repeated after another call has succeeded: a read of `probe_key`, or else a listing.
async fn read_with(
    store: &dyn KeyStore,
    name: KeyName<'static>,
    probe_key: Option<KeyName<'_>>,
) -> Result<Option<SecretBytes>, StoreError> {
    match read_once(store, name).await {
        Err(error) if error.is_access_denied() => {}
        result => return result,
    }

    let other_call = match probe_key {
        Some(key) => within_timeout(store.get(key)).await.map(drop),
        None => within_timeout(store.sample(1)).await.map(drop),
    };
    match other_call {
        // A report that the key is missing also shows that the credentials work.
        Ok(()) | Err(StoreError::NotFound | StoreError::Deleted { .. }) => {}
        Err(error) => return Err(error),
    }

    // The keystore has accepted the other call, so a second denial concerns only the migration
    // marker.
    match read_once(store, name).await {
        Err(error) if error.is_access_denied() => {
            tracing::warn!(
                %error,
                "the credentials may not read the entry '{name}', so an unfinished migration of \
                 this keystore would not be noticed"
            );
            Ok(None)
        }
        result => result,
    }
}

/// Reads the migration marker `name`. Returns `None` if there is no marker, or if the credentials
/// may list keys but may not read the marker.
pub(super) async fn read(
    store: &dyn KeyStore,
    name: KeyName<'static>,
) -> Result<Option<SecretBytes>, StoreError> {
    read_with(store, name, /* probe_key */ None).await
}

/// Deletes the migration marker `name`. Succeeds if it is already gone.
pub(super) async fn delete(store: &dyn KeyStore, name: KeyName<'static>) -> Result<(), StoreError> {
    match store.delete(name).await {
        Err(StoreError::NotFound) => Ok(()),
        result => result,
    }
}

/// Reads the migration marker `name`, and deletes it only if it is found. Use this if there may be
/// no marker, because not every keystore allows deleting a missing entry.
pub(super) async fn delete_if_found(
    store: &dyn KeyStore,
    name: KeyName<'static>,
) -> Result<(), StoreError> {
    match read(store, name).await? {
        None => Ok(()),
        Some(_) => delete(store, name).await,
    }
}

impl MigrationMarker {
    /// Parses the output of [`marker_text`]. Skips the second line, which is the random ID.
    pub(super) fn parse(text: &SecretBytes) -> Self {
        let text = String::from_utf8_lossy(text.expose());
        let mut lines = text.lines();
        let other = redact_urls(lines.next().unwrap_or_default());
        let certainty = match (lines.nth(1), lines.next()) {
            (Some(PERHAPS), Some(BOTH)) => Certainty::PerhapsInOldKeystore,
            (Some(PERHAPS), _) => Certainty::Perhaps,
            _ => Certainty::Certain,
        };
        Self { other, certainty }
    }
}

/// The contents of a keystore's two marker entries. `None` stands for a missing entry.
pub(super) struct MarkerTexts {
    pub(super) incomplete: Option<SecretBytes>,
    pub(super) moved: Option<SecretBytes>,
}

/// Reads the "incomplete" and the "moved" marker of `store`.
pub(super) async fn read_both(store: &dyn KeyStore) -> Result<MarkerTexts, StoreError> {
    Ok(MarkerTexts {
        incomplete: read(store, KeyName::INCOMPLETE).await?,
        moved: read(store, KeyName::MOVED).await?,
    })
}

/// Fails if `marker_texts` say that `store` is incomplete, or is the old keystore of a
/// complete migration.
fn check_markers(store: &dyn KeyStore, marker_texts: &MarkerTexts) -> Result<(), KeystoreUnusable> {
    let incomplete = marker_texts.incomplete.as_ref().map(MigrationMarker::parse);
    let moved = marker_texts.moved.as_ref().map(MigrationMarker::parse);

    if let Some(marker) = incomplete {
        return Err(KeystoreUnusable::Incomplete {
            store: describe_store(store),
            from: marker.other,
        });
    }

    let Some(marker) = moved else {
        return Ok(());
    };
    match marker.certainty {
        Certainty::Certain => Err(KeystoreUnusable::Moved {
            store: describe_store(store),
            to: marker.other,
        }),
        Certainty::PerhapsInOldKeystore => Err(KeystoreUnusable::PerhapsMoved {
            store: describe_store(store),
            to: marker.other,
        }),
        Certainty::Perhaps => Ok(()),
    }
}

/// Checks that `store` may be used: no migration has marked it as incomplete or moved. Changes
/// nothing.
///
/// # Errors
///
/// [`KeystoreUnusable`] if `store` is marked or can't be read. The message says what to do.
pub async fn check_usable(store: &dyn KeyStore) -> Result<(), KeystoreUnusable> {
    check_markers(store, &read_both(store).await?)
}

/// Checks that a migration has not marked `store` as incomplete or moved. Then removes any leftover
/// migration markers, because the keystore is about to be served. `allows_missing_keys` skips the
/// check, but not the removal.
///
/// # Errors
///
/// [`KeystoreUnusable`] if `store` is marked or can't be read. The message says what to do.
pub(crate) async fn prepare_for_serving(
    store: &dyn KeyStore,
    allows_missing_keys: bool,
) -> Result<(), KeystoreUnusable> {
    prepare_for_serving_with(store, allows_missing_keys, /* probe_key */ None).await
}

/// Like [`prepare_for_serving`], for credentials that may be limited to certain keys. If a
/// migration marker is denied, a read of `probe_key` tests whether the credentials work at all.
pub(super) async fn prepare_for_serving_with(
    store: &dyn KeyStore,
    allows_missing_keys: bool,
    probe_key: Option<KeyName<'_>>,
) -> Result<(), KeystoreUnusable> {
    // With `allows_missing_keys`, a migration marker that can't be read counts as absent. An outage
    // or a denial is still an error.
    let read_marker = async |name| match read_with(store, name, probe_key).await {
        Err(StoreError::Unavailable { source, .. })
            if allows_missing_keys && source.is::<UnreadableMarker>() =>
        {
            Ok(None)
        }
        result => result,
    };
    let marker_texts = MarkerTexts {
        incomplete: read_marker(KeyName::INCOMPLETE).await?,
        moved: read_marker(KeyName::MOVED).await?,
    };

    if !allows_missing_keys {
        check_markers(store, &marker_texts)?;
    }

    if let Some(text) = &marker_texts.incomplete {
        discard_marker(store, KeyName::INCOMPLETE, MigrationMarker::parse(text)).await;
    }
    if let Some(text) = &marker_texts.moved {
        discard_marker(store, KeyName::MOVED, MigrationMarker::parse(text)).await;
    }
    Ok(())
}

/// Warns that `store` is served in spite of `marker`, and deletes the migration marker's entry
/// `name`. A failure to delete it is only logged.
async fn discard_marker(store: &dyn KeyStore, name: KeyName<'static>, marker: MigrationMarker) {
    let current = describe_store(store);
    let other = marker.other;
    if marker.certainty == Certainty::Certain {
        tracing::warn!("{current} is used from now on; keys that only {other} has are missing");
    } else {
        tracing::warn!(
            "{current} is used from now on instead of {other}. Both had the same keys when the \
             migration ended; keys created, deleted or restored in {other} since then are not \
             known here"
        );
    }

    if let Err(problem) = delete(store, name).await {
        tracing::warn!(
            %problem,
            "failed to remove the outdated entry '{name}' from the keystore"
        );
    }
}

/// Marks `store` as an incomplete copy of the keystore `from`. Does nothing if `store` already has
/// keys or doesn't accept migration markers.
///
/// # Errors
///
/// [`StoreError`] if `store` fails, unless it denies access.
pub async fn mark_incomplete(store: &dyn KeyStore, from: &dyn KeyStore) -> Result<(), StoreError> {
    let result = match store.sample(1).await {
        Ok(names) if !names.is_empty() => return Ok(()),
        Ok(_) => {
            store
                .create(KeyName::INCOMPLETE, marker_text(from, Certainty::Certain)?)
                .await
        }
        Err(error) => Err(error),
    };

    match result {
        // The migration marker exists already, or the keystore doesn't accept its name.
        Err(StoreError::Exists | StoreError::Deleted { .. } | StoreError::InvalidName { .. }) => {
            Ok(())
        }
        Err(error) if error.is_access_denied() => Ok(()),
        result => result,
    }
}

/// Removes the migration markers from `store`, which now has all keys.
///
/// # Errors
///
/// [`StoreError`] if a marker can't be removed.
pub async fn mark_complete(store: &dyn KeyStore) -> Result<(), StoreError> {
    delete_if_found(store, KeyName::INCOMPLETE).await?;
    delete_if_found(store, KeyName::MOVED).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fault_store::FaultStore;
    use crate::testing::memory::MemoryStore;

    const ALLOW_MISSING_KEYS: bool = true;
    const REFUSE_MISSING_KEYS: bool = false;

    #[tokio::test]
    async fn a_marked_keystore_is_served_only_if_missing_keys_are_allowed() {
        for name in [KeyName::INCOMPLETE, KeyName::MOVED] {
            let store = MemoryStore::new();
            prepare_for_serving(&store, REFUSE_MISSING_KEYS)
                .await
                .expect("no marker");
            let marker = marker_text(&store, Certainty::Certain).expect("a marker");
            store.create(name, marker).await.expect("marked");
            let refused = prepare_for_serving(&store, REFUSE_MISSING_KEYS)
                .await
                .expect_err("refused");
            assert!(refused.to_string().contains("In Memory"), "{refused}");
            assert!(refused.to_string().contains("allow_missing_keys: true"));
            prepare_for_serving(&store, ALLOW_MISSING_KEYS)
                .await
                .expect("allowed");
            prepare_for_serving(&store, REFUSE_MISSING_KEYS)
                .await
                .expect("the marker was removed");
        }
    }

    /// If the server stopped while both keystores were equal, the new one may be served.
    #[tokio::test]
    async fn a_keystore_that_was_perhaps_replaced_is_served() {
        let store = MemoryStore::new();
        let marker = marker_text(&store, Certainty::Perhaps).expect("a marker");
        store.create(KeyName::MOVED, marker).await.expect("marked");
        prepare_for_serving(&store, REFUSE_MISSING_KEYS)
            .await
            .expect("served");
        assert!(read(&store, KeyName::MOVED).await.expect("known").is_none());
    }

    #[tokio::test]
    async fn an_unreachable_keystore_is_not_treated_as_unmarked() {
        let store = FaultStore::new();
        store.set_failing(true);
        let refused = prepare_for_serving(&*store, REFUSE_MISSING_KEYS).await;
        assert!(matches!(refused, Err(KeystoreUnusable::Store(_))));
    }

    #[tokio::test]
    async fn a_server_error_is_not_treated_as_a_missing_marker() {
        let store = FaultStore::new();
        // The fault affects the names that contain this text, and so all of them.
        let (name_part, status) = ("", 500);
        store.reject_reads(Some((name_part, status)));
        let refused = prepare_for_serving(&*store, REFUSE_MISSING_KEYS).await;
        assert!(matches!(refused, Err(KeystoreUnusable::Store(error)) if error.is_transient()));
        assert!(mark_incomplete(&*store, &MemoryStore::new()).await.is_err());
        prepare_for_serving(&*store, ALLOW_MISSING_KEYS)
            .await
            .expect("allowed");
    }
}
