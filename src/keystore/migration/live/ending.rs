//! End of a migration: the [cut-over](keswick_state_machine::Migration) to the new keystore, or the
//! shutdown of the process.
//!
//! The cut-over compares all keys while clients keep changing them. Then it blocks key changes,
//! compares only the keys that seemed to differ, and switches.
//!
//! Both endings update the [migration markers](crate::migration::markers). The new keystore loses
//! its "incomplete" marker. The old one is marked as "moved" after a cut-over. After a shutdown,
//! either may be served next, so both are marked as "perhaps moved".

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::TryStreamExt as _;
use keswick_base::limits::LIVE_COPY_TIMEOUT;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_wire::migration::{SkipReason, SkippedEntries};
use tokio::time::timeout;

use super::LiveMigration;
use super::fallback::FallbackKeyStore;
use crate::comparison::{KeyComparison, all_names, compare_keys, find_keys, source_listing};
use crate::limits::LIVE_CUT_OVER_TIMEOUT;
use crate::migration::markers::{self, Certainty};
use crate::quota::QuotaWaiter;
use crate::{KeyStore, StoreError};

/// Reason why a migration can't cut over to the new keystore now.
#[derive(Debug, thiserror::Error)]
pub enum CutOverError {
    /// The new keystore doesn't have all keys yet.
    #[error("migration incomplete: the new keystore does not have all keys yet; see 'kes status'")]
    Incomplete,
    /// The keystores do not have the same keys.
    #[error(
        "the old and the new keystore do not have the same keys: '{0}' is in only one of them, or \
         differs"
    )]
    Differs(String),
    /// The configured keystore is neither the old nor the new one.
    #[error(
        "`keystore` is neither the target keystore of the migration nor the source keystore as \
         configured in 'migrate: from:'; finish the migration first, with one of them unchanged"
    )]
    Another,
    /// The cut-over has already happened.
    #[error(
        "the new keystore is already active and may contain keys that the old one lacks; to go \
         back, migrate in the other direction"
    )]
    Done,
    /// The cut-over timed out, for example while waiting for key changes to finish.
    #[error("timed out waiting for pending key changes")]
    Busy,
    /// A keystore cannot be listed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Maximum number of differing keys that are collected for the second comparison, during which key
/// changes wait. It is safe to leave out further ones: changes in progress explain only a few
/// differences, so this many are expected to include a real one, which fails the cut-over.
const RECHECKED_KEYS_MAX: usize = 1000;

/// Removes the "incomplete" marker from `store`. Returns only transient errors, after which a retry
/// may succeed. A permanent failure is only logged.
async fn remove_incomplete_marker(store: &dyn KeyStore) -> Result<(), StoreError> {
    match markers::delete(store, KeyName::INCOMPLETE).await {
        Err(error) if !error.is_transient() => {
            tracing::error!(
                %error,
                "the new keystore has all keys, but its entry '{}' could not be removed; remove \
                 the entry manually, otherwise no server starts with this keystore",
                KeyName::INCOMPLETE
            );
            Ok(())
        }
        result => result,
    }
}

/// Writes a migration marker to `store` saying that its keys have moved to `other`. `certainty`
/// selects "moved" or "perhaps moved". Returns whether `store` has a marker afterwards. A failure
/// is only logged, because `store` is no longer served.
async fn mark_moved(store: &dyn KeyStore, other: &dyn KeyStore, certainty: Certainty) -> bool {
    enum MarkerWrite {
        Done,
        TimedOut,
    }

    let create = || async move {
        let text = markers::marker_text(other, certainty)?;
        match timeout(LIVE_COPY_TIMEOUT, store.create(KeyName::MOVED, text)).await {
            Ok(Ok(()) | Err(StoreError::Exists)) => Ok(MarkerWrite::Done),
            Ok(Err(error)) => Err(error),
            Err(_elapsed) => Ok(MarkerWrite::TimedOut),
        }
    };

    let problem = match QuotaWaiter::default().run(create).await {
        Ok(MarkerWrite::Done) => return true,
        Ok(MarkerWrite::TimedOut) => "timed out".to_owned(),
        Err(error) => error.to_string(),
    };

    tracing::warn!(
        problem,
        "{}: failed to create the entry '{}' that marks the keys as moved; make sure that only one \
         of the two keystores is in use from now on",
        markers::describe_store(store),
        KeyName::MOVED
    );
    false
}

/// Runs a `step` of the cut-over with a timeout, because a step may block key changes. If a
/// keystore's request quota is used up, the step is repeated later.
async fn run_step<F>(step: impl Fn() -> F) -> Result<(), CutOverError>
where
    F: Future<Output = Result<(), CutOverError>>,
{
    // The waiter retries only on a `StoreError`. An attempt therefore returns keystore errors in
    // its outer `Result`, and every other outcome of the step in the inner one.
    let attempt = || {
        let step = step();
        async move {
            match timeout(LIVE_CUT_OVER_TIMEOUT, step).await {
                Ok(Err(CutOverError::Store(error))) => Err(error),
                Ok(result) => Ok(result),
                Err(_elapsed) => Ok(Err(CutOverError::Busy)),
            }
        }
    };
    QuotaWaiter::default().run(attempt).await?
}

impl LiveMigration {
    /// Makes the new keystore authoritative. `next` is a newly opened handle to that keystore. All
    /// keys are compared first. Key changes wait only while the keys that seemed to differ are
    /// compared again.
    ///
    /// # Errors
    ///
    /// [`CutOverError`] if the cut-over is not possible now. The old keystore then stays
    /// authoritative.
    pub async fn cut_over(&self, next: &dyn KeyStore) -> Result<(), CutOverError> {
        // Fail early, before the slow comparison of all keys. `switch_to` repeats this check.
        run_step(|| async move {
            self.check_cut_over(next, self.incomplete_marker.lock().await.as_ref())
                .await
        })
        .await?;

        let doubtful = self.find_doubtful_keys(next).await?;
        run_step(|| self.switch_to(next, doubtful.clone())).await?;
        mark_moved(&*self.from, &*self.to, Certainty::Certain).await;
        Ok(())
    }

    /// Returns the names of keys that seem to differ between the old keystore and `next`. Changes
    /// in progress can cause that. Also records the entries that the migration leaves out.
    async fn find_doubtful_keys(&self, next: &dyn KeyStore) -> Result<Vec<String>, StoreError> {
        let listing = source_listing(&*self.from).await?;
        let mut skipped = SkippedEntries::default();
        // The keystore lists expired entries separately. They count as deleted keys.
        for name in &listing.expired {
            skipped.add(name, SkipReason::Deleted);
        }
        let mut doubtful = self
            .find_differing(next, listing.names, &mut skipped)
            .await?;

        // List again, to notice keys that another program has created or deleted during the
        // comparison.
        let (old, new) = tokio::try_join!(all_names(&*self.from), all_names(next))?;
        let in_only_one = old.symmetric_difference(&new).cloned().collect();
        doubtful.extend(self.find_differing(next, in_only_one, &mut skipped).await?);

        self.progress.state().skipped = skipped;
        Ok(doubtful)
    }

    /// Returns the first `RECHECKED_KEYS_MAX` of `names` whose keys differ between the old keystore
    /// and `next`. Adds the entries without a key to `skipped`.
    async fn find_differing(
        &self,
        next: &dyn KeyStore,
        names: Vec<String>,
        skipped: &mut SkippedEntries,
    ) -> Result<Vec<String>, StoreError> {
        let mut comparisons = compare_keys(&*self.from, next, names, self.progress.waiter());
        let mut differing = Vec::new();
        while differing.len() < RECHECKED_KEYS_MAX
            && let Some((name, comparison)) = comparisons.try_next().await?
        {
            match comparison {
                KeyComparison::Same => {}
                KeyComparison::Absent => skipped.add(&name, SkipReason::Deleted),
                KeyComparison::Skipped(reason) => skipped.add(&name, reason),
                _ => differing.push(name),
            }
        }
        Ok(differing)
    }

    /// Returns the entries that the last comparison of all keys has left out.
    pub fn skipped(&self) -> SkippedEntries {
        self.progress.state().skipped.clone()
    }

    /// Blocks key changes, compares the `doubtful` keys again, and makes `next` authoritative if
    /// none of them differs.
    async fn switch_to(
        &self,
        next: &dyn KeyStore,
        doubtful: Vec<String>,
    ) -> Result<(), CutOverError> {
        let _gate = self.change_gate.write().await;
        // Hold the lock, so that the "incomplete" marker can't be written again during the
        // cut-over.
        let incomplete_marker = self.incomplete_marker.lock().await;
        self.check_cut_over(next, incomplete_marker.as_ref())
            .await?;

        let results_max = 1;
        let mut differences = find_keys(
            &*self.from,
            next,
            doubtful,
            KeyComparison::is_difference,
            results_max,
        )
        .await?;
        if let Some((name, _)) = differences.pop() {
            // Another program has changed one of the keystores.
            self.mark_incomplete();
            return Err(CutOverError::Differs(name));
        }

        // The "incomplete" marker is about to be removed. If the cut-over is interrupted from here
        // on, clearing this flag makes the background task write the marker again.
        self.is_marker_written.store(false, Ordering::Release);
        if incomplete_marker.is_some() {
            remove_incomplete_marker(next).await?;
        }
        self.is_cut_over.store(true, Ordering::Release);
        Ok(())
    }

    /// Returns the keystore to serve after the cut-over. This is `next`, with the old keystore as a
    /// fallback for missing keys if its listings may be incomplete.
    pub fn store_after_cut_over(&self, next: Arc<dyn KeyStore>) -> Arc<dyn KeyStore> {
        // Key uses are tracked only if the old keystore's listings may omit keys.
        if !self.uses.is_enabled() {
            return next;
        }

        self.is_source_in_fallback.store(true, Ordering::Release);
        let old = Arc::clone(&self.from);
        let uses = Arc::clone(&self.uses);
        Arc::new(FallbackKeyStore::new(next, old, uses))
    }

    /// Stops all key changes at shutdown. If the keystores match, writes migration markers that
    /// allow the next start to use the new one, or to resume the migration.
    pub async fn stop(&self) {
        let _gate = self.change_gate.write().await;
        if self.is_cut_over() {
            return;
        }

        self.is_shutting_down.store(true, Ordering::Release);
        self.stop_copying();

        // If the migration is not complete, the new keystore keeps its "incomplete" marker.
        let incomplete_marker = self.incomplete_marker.lock().await;
        if !self.is_complete() {
            return;
        }

        if incomplete_marker.is_some()
            && let Err(error) = remove_incomplete_marker(&*self.to).await
        {
            tracing::warn!(
                %error,
                "the new keystore is still marked as incomplete; start again with `migrate` in the \
                 configuration"
            );
            return;
        }

        // The old keystore's migration marker records whether the new one was marked too. If so,
        // and the new one's marker is gone at a later start, a server has used the new keystore on
        // its own.
        let is_new_marked = mark_moved(&*self.to, &*self.from, Certainty::Perhaps).await;
        let certainty = if is_new_marked {
            Certainty::PerhapsInOldKeystore
        } else {
            Certainty::Perhaps
        };
        mark_moved(&*self.from, &*self.to, certainty).await;
    }

    /// Checks that the migration is complete, and that `next` is its new keystore.
    ///
    /// `marker` is the text of the "incomplete" marker in the new keystore. The text contains a
    /// random ID, so it identifies that keystore. Without a marker, `next` is not checked.
    async fn check_cut_over(
        &self,
        next: &dyn KeyStore,
        marker: Option<&SecretBytes>,
    ) -> Result<(), CutOverError> {
        if marker.is_some() && markers::read(next, KeyName::INCOMPLETE).await?.as_ref() != marker {
            return Err(CutOverError::Another);
        }

        if self.is_complete() {
            Ok(())
        } else {
            Err(CutOverError::Incomplete)
        }
    }
}
