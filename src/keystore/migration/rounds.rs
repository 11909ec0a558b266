//! Rounds of a migration. A round copies the keys that the new keystore lacks, and compares all
//! other keys.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use keswick_base::limits::KEY_COPY_CONCURRENCY;
use keswick_base::name::KeyName;
use keswick_wire::migration::{SkipReason, SkippedEntries};
use tokio::time::Instant;

use super::conflict::{Conflict, ReconcileOutcome};
use super::markers::describe_store;
use super::progress::{CopyProgress, CopyState};
use crate::comparison::{all_names, list_all, source_listing};
use crate::unavailable::cluster_unavailable;
use crate::{KeyStore, StoreError};

/// Interval at which a migration logs its progress.
const COPY_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Copies keys from one keystore to another while both are in use.
pub trait KeyCopier: Sync {
    /// Returns the old keystore.
    fn source(&self) -> &dyn KeyStore;

    /// Returns the new keystore.
    fn target(&self) -> &dyn KeyStore;

    /// Makes the new keystore match the old one for the key `name`. Fails with a [`Conflict`] if
    /// the new keystore has a conflicting key.
    fn copy_one(
        &self,
        name: KeyName<'_>,
    ) -> impl Future<Output = Result<ReconcileOutcome, StoreError>> + Send;

    /// Fails if copying should stop because the migration has ended.
    fn ensure_in_progress(&self) -> Result<(), StoreError>;

    /// Returns key names that may exist in the old keystore but are missing from its listing.
    fn unlisted(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Error of a whole round: the names of the keys that cannot be copied, or that conflict with keys
/// in the target keystore. In contrast, a [`Conflict`] is the error for a single key.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{} keys cannot be copied, or conflict with keys in the target keystore: {}",
    .0.len(), .0.join(", ")
)]
pub struct Conflicts(pub Vec<String>);

impl Conflicts {
    /// Returns the conflicts that caused `error`, or `None` if it has another cause.
    pub fn of(error: &StoreError) -> Option<&Self> {
        match error {
            StoreError::Unavailable { source, .. } => source.downcast_ref(),
            _ => None,
        }
    }

    /// Returns the current copy progress, or an error if any key has failed.
    fn check(progress: &CopyProgress) -> Result<CopyState, StoreError> {
        let state = progress.state().clone();
        if state.conflicts.is_empty() {
            Ok(state)
        } else {
            Err(cluster_unavailable(Self(state.conflicts)))
        }
    }
}

/// Compares all keys once, copies the missing ones and returns statistics. On success the keystores
/// match, unless something else modifies them. Keys that can't be copied don't stop the round, but
/// make it end with a [`Conflicts`] error.
pub async fn compare_all(
    copier: &impl KeyCopier,
    progress: &CopyProgress,
) -> Result<CopyState, StoreError> {
    let mut round = Round {
        copier,
        progress,
        logged_at: Instant::now(),
    };

    let listing = source_listing(copier.source()).await?;
    // The keystore lists expired entries separately. They count as deleted keys, and are skipped.
    for name in &listing.expired {
        progress.count(name, ReconcileOutcome::Skipped(SkipReason::Deleted));
    }
    round.copy(listing.names.clone()).await?;

    // Also compare the names that the old keystore has not listed: keys that it has but omits, and
    // keys that only the new keystore has, which clients would see after the switch to it. The
    // listing is sorted, so a binary search finds the names that are already compared.
    let mut extra = copier.unlisted();
    extra.extend(all_names(copier.target()).await?);
    extra.retain(|name| listing.names.binary_search(name).is_err());
    round.copy(extra).await?;

    Conflicts::check(progress)
}

/// Compares the named keys and copies the missing ones.
///
/// # Errors
///
/// [`StoreError`] if a keystore fails, or if the keystores still differ for one of these names.
pub async fn compare_some(
    copier: &impl KeyCopier,
    progress: &CopyProgress,
    names: Vec<String>,
) -> Result<(), StoreError> {
    let mut round = Round {
        copier,
        progress,
        logged_at: Instant::now(),
    };
    round.copy(names).await?;
    Conflicts::check(progress).map(drop)
}

/// Logs the entries that a finished round has left out, if there are any.
pub fn log_skipped(skipped: &SkippedEntries) {
    if !skipped.is_empty() {
        tracing::warn!(entries = %skipped, "the key migration leaves out entries");
    }
}

/// Logs that another round of copying is needed because `store` lists new keys with a delay.
/// Returns the message.
pub fn report_listing_lag(store: &dyn KeyStore) -> String {
    let minutes = store.properties().listing_lag.as_secs().div_ceil(60);
    let text = format!(
        "all keys listed by {} are copied; new keys may be listed late, typically by {minutes} \
         minutes, so all keys will be compared again then",
        describe_store(store)
    );
    tracing::info!("{text}");
    text
}

/// Returns the names in the new keystore that differ from `name` only in case. They are copies made
/// for the spellings that clients use, and only exist if the old keystore is case-insensitive and
/// the new one is case-sensitive.
pub async fn other_spellings(
    from: &dyn KeyStore,
    to: &dyn KeyStore,
    name: KeyName<'_>,
) -> Result<Vec<String>, StoreError> {
    let mut others = Vec::new();
    if from.properties().ignores_case && !to.properties().ignores_case {
        let is_other =
            |other: &String| other != name.as_str() && other.eq_ignore_ascii_case(name.as_str());
        others.extend(list_all(to, "").await?.into_iter().filter(is_other));
    }
    Ok(others)
}

/// A round of copying in progress.
struct Round<'a, C: KeyCopier> {
    copier: &'a C,
    progress: &'a CopyProgress,
    logged_at: Instant,
}

impl<C: KeyCopier> Round<'_, C> {
    /// Copies the named keys, several at a time. Waits if a quota is used up. Stops when a keystore
    /// fails, because the remaining keys would fail too.
    async fn copy(&mut self, names: Vec<String>) -> Result<(), StoreError> {
        let copier = self.copier;
        let progress = self.progress;
        let waiter = progress.waiter();

        // The first 429 of such a keystore would block the requests of clients too.
        let may_block = |store: &dyn KeyStore| store.properties().may_block_after_quota;
        if may_block(copier.source()) || may_block(copier.target()) {
            waiter.start_slowly();
        }

        let copies = stream::iter(names).map(|name| async move {
            let Some(parsed) = KeyName::parse(&name) else {
                // Skip an invalid name, which no request can refer to.
                progress.count(&name, ReconcileOutcome::Skipped(SkipReason::Foreign));
                return Ok(());
            };

            let is_in_progress = || copier.ensure_in_progress().is_ok();
            let copy = waiter.run_while(is_in_progress, || copier.copy_one(parsed));
            match copy.await {
                Ok(outcome) => {
                    progress.count(&name, outcome);
                    Ok(())
                }
                Err(error) => tolerate_key_error(progress, &name, error),
            }
        });

        let mut results = copies.buffer_unordered(KEY_COPY_CONCURRENCY);
        while let Some(result) = results.next().await {
            result?;
            self.log_progress();
            copier.ensure_in_progress()?;
        }

        Ok(())
    }

    fn log_progress(&mut self) {
        if self.logged_at.elapsed() >= COPY_LOG_INTERVAL {
            self.logged_at = Instant::now();
            let state = self.progress.state().clone();
            tracing::info!(
                seen = state.seen,
                copied = state.copied,
                "keys are being copied"
            );
        }
    }
}

/// Handles the `error` of copying the key `name`. Returns `Ok` if the round can continue with the
/// other keys, and the error if the whole keystore seems to have failed.
fn tolerate_key_error(
    progress: &CopyProgress,
    name: &str,
    error: StoreError,
) -> Result<(), StoreError> {
    if may_be_key_specific(&error) {
        let is_list_full = !progress.record_failed_key(name);
        if !is_list_full {
            tracing::warn!(key = %name, %error, "failed to copy a key");
            return Ok(());
        }
    }

    // Either the error concerns the whole keystore, or so many keys have failed that a common cause
    // is likely. Continue only after a `Conflict`, which certainly concerns a single key.
    let is_conflict = Conflict::of(&error).is_some();
    if is_conflict { Ok(()) } else { Err(error) }
}

/// Returns whether `error` may concern a single key rather than the whole keystore. One unreadable
/// entry must not keep the other keys from being copied.
pub fn may_be_key_specific(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::Failed { .. }
            | StoreError::Deleted { .. }
            | StoreError::InvalidName { .. }
            | StoreError::NotAuthentic { .. }
    )
}
