//! Copies keys in the background, and compares keys again after abandoned calls.
//!
//! The background task runs [copy rounds](crate::migration::live). Between rounds, the task
//! rechecks the [suspects](crate::migration::live::suspects::Suspects).
//!
//! Two flags say whether another round is needed. `last_round_matched` is set by a round that has
//! found the keystores equal. If the keystores may differ again, a call to `mark_incomplete`
//! clears that flag. It also sets `may_have_missed_key`, which invalidates the round in progress.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keswick_base::limits::{CLAIMS_INTERVAL, COPY_PAUSE_MAX, STORE_CALL_TIMEOUT};
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_state_machine::RequestId;
use tokio::time::{Instant, sleep};

use super::LiveMigration;
use super::suspects::Fingerprint;
use crate::attempts::RetrySchedule;
use crate::comparison::{KeyComparison, read_key};
use crate::migration::conflict::{Conflict, ReconcileOutcome, ReconcileStep};
use crate::migration::rounds::{KeyCopier, compare_all, log_skipped, report_listing_lag};
use crate::unavailable::cluster_unavailable;
use crate::{KeyStore, StoreError};

/// ID under which progress is recorded. Its value is arbitrary, because only a cluster has to tell
/// several migrations apart.
const MIGRATION_ID: RequestId = 0;

/// How often the background task looks for work.
const POLL_INTERVAL: Duration = CLAIMS_INTERVAL;

/// Copies keys until the migration is closed, dropped or cut over.
///
/// `lag` is how long the old keystore may take to list a new key.
pub(super) async fn copy_keys(migration: Weak<LiveMigration>, lag: Duration) {
    // By this time, earlier calls to the old keystore have finished, including those of a killed
    // process.
    let settled_at = Instant::now() + STORE_CALL_TIMEOUT;
    // By this time, the old keystore lists all keys created before the migration. Later keys are
    // created in both keystores.
    let listed_at = settled_at + lag;
    // The first round waits until `settled_at`.
    let mut schedule = RetrySchedule::new(settled_at, COPY_PAUSE_MAX);

    loop {
        let Some(migration) = migration.upgrade() else {
            return;
        };
        if migration.ensure_in_progress().is_err() {
            return;
        }

        // Store an entry in the new keystore that keeps servers from using it on its own.
        if let Err(error) = migration.ensure_marked_incomplete().await {
            migration.progress.record_problem(error.to_string());
        }
        migration.recheck_suspects().await;

        // Suspects were rechecked one by one above, so they are no reason for a full round.
        if !migration.last_round_matched.load(Ordering::SeqCst) && schedule.is_due() {
            let is_listing_complete = Instant::now() >= listed_at;
            match migration.copy_all(is_listing_complete).await {
                Ok(()) if is_listing_complete => schedule.record_success(),
                // The listing may have omitted recent keys. Run another round when it has them all.
                Ok(()) => schedule.postpone(listed_at.saturating_duration_since(Instant::now())),
                Err(error) => {
                    tracing::warn!(%error, "key migration failed; will retry");
                    migration.progress.record_problem(error.to_string());
                    schedule.record_failure();
                }
            }
        }

        // Don't keep the migration alive while this task sleeps.
        drop(migration);
        sleep(POLL_INTERVAL).await;
    }
}

impl LiveMigration {
    /// Compares all keys and copies the missing ones. Concurrent changes are made in both
    /// keystores.
    ///
    /// Sets `last_round_matched` if the keystores then match, and the listing is known to include
    /// every key.
    async fn copy_all(&self, is_listing_complete: bool) -> Result<(), StoreError> {
        tracing::info!(
            from = %self.from.describe(),
            to = %self.to.describe(),
            "copying keys; requests continue to be served"
        );

        self.progress.begin(MIGRATION_ID);
        // Reset the flag, because this round finds any key that earlier rounds have missed.
        self.may_have_missed_key.store(false, Ordering::SeqCst);
        let state = compare_all(self, &self.progress).await?;

        if !is_listing_complete {
            self.progress
                .record_problem(report_listing_lag(&*self.from));
            return Ok(());
        }

        // Clear the problem of an earlier round.
        self.progress.record_problem(String::new());

        if self.try_record_matching_round() {
            log_skipped(&state.skipped);
            tracing::info!(
                keys = state.seen,
                copied = state.copied,
                left_out = state.skipped.deleted.count + state.skipped.foreign.count,
                "all keys copied; to cut over, remove `migrate` from the configuration and run \
                 'kes reload'"
            );
        }

        Ok(())
    }

    /// Sets `last_round_matched`, unless `mark_incomplete` was called during the round. Returns
    /// whether the flag was set.
    fn try_record_matching_round(&self) -> bool {
        // Set the flag before the check, and undo that if necessary. If the check came first, a
        // concurrent `mark_incomplete` between the two steps would be lost.
        self.last_round_matched.store(true, Ordering::SeqCst);
        if self.may_have_missed_key.load(Ordering::SeqCst) {
            self.last_round_matched.store(false, Ordering::SeqCst);
            return false;
        }
        true
    }

    /// Rechecks keys for which a keystore call was abandoned, once the call can no longer be in
    /// flight.
    async fn recheck_suspects(&self) {
        for name in self.suspects.due_for_recheck() {
            // Suspects are recorded from valid key names, so parsing is not expected to fail.
            let Some(parsed) = KeyName::parse(&name) else {
                self.suspects.clear(&name);
                continue;
            };

            match self.copy_one(parsed).await {
                Ok(_) => self.suspects.clear(&name),
                Err(problem) => {
                    tracing::warn!(
                        key = %name,
                        %problem,
                        "failed to copy a key to the target keystore; will retry"
                    );
                    if Conflict::of(&problem).is_some() {
                        // A retry can't resolve a conflict, which is a difference that the
                        // migration must not overwrite. Request a full round instead, which reports
                        // it. After other errors, the name stays a suspect.
                        self.suspects.clear(&name);
                        self.mark_incomplete();
                    }
                }
            }
        }
    }

    /// Copies `value` to the new keystore, and verifies it by reading it back.
    async fn copy(
        &self,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<ReconcileOutcome, StoreError> {
        let guard = self.suspects.begin_change(name, Fingerprint::of(value));
        // There are too many suspects to remember another name. Don't start a write that could not
        // be rechecked if it were abandoned.
        if !guard.is_tracked() {
            return Err(StoreError::Overloaded { store: "migration" });
        }

        match self.write_copy(name, value).await {
            Ok(()) => {
                guard.end();
                Ok(ReconcileOutcome::Copied)
            }
            Err(error) => {
                // A refusal, such as for an invalid name, proves that nothing was written. A
                // conflict is a known outcome too. After any other error, the write may still take
                // effect, so drop the guard without `end`, which keeps the name as a suspect.
                let is_outcome_known = super::is_refusal(&error) || Conflict::of(&error).is_some();
                if is_outcome_known {
                    guard.end();
                }
                Err(error)
            }
        }
    }

    /// Makes the new keystore match the old one for the key `name`. The caller must hold the lock
    /// on `name`.
    async fn reconcile(&self, name: KeyName<'_>) -> Result<ReconcileOutcome, StoreError> {
        let (old, new) = tokio::join!(read_key(&*self.from, name), read_key(&*self.to, name));
        let is_own_copy = |value: &SecretBytes| self.suspects.may_have_written(name, value);

        // If a key is deleted and soon created again, the old keystore may still report it as being
        // deleted. The comparison would then remove this process's copy of the new key. Fail
        // instead, so that the name is compared again later.
        let must_keep_copy =
            old.as_ref().is_err_and(is_being_deleted) && new.as_ref().is_ok_and(is_own_copy);
        if must_keep_copy && let Err(error) = old {
            return Err(error);
        }

        let comparison = KeyComparison::of(old, new)?;
        match ReconcileStep::of(comparison, is_own_copy)? {
            ReconcileStep::None(outcome) => Ok(outcome),
            ReconcileStep::Copy(value) => self.copy(name, &value).await,
            ReconcileStep::Remove(value) => {
                self.remove_copy(name, |current| *current == value).await?;
                // `Copied` stands for any update of the new keystore, including a removal.
                Ok(ReconcileOutcome::Copied)
            }
        }
    }
}

/// Returns whether `error` reports a deleted key that the keystore will purge in the background.
fn is_being_deleted(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::Deleted {
            frees_itself: true,
            ..
        }
    )
}

impl KeyCopier for LiveMigration {
    fn source(&self) -> &dyn KeyStore {
        &*self.from
    }

    fn target(&self) -> &dyn KeyStore {
        &*self.to
    }

    async fn copy_one(&self, name: KeyName<'_>) -> Result<ReconcileOutcome, StoreError> {
        // The cut-over takes this lock for writing, and so waits until the copy has finished.
        let _gate = self.change_gate.read().await;
        self.ensure_in_progress()?;

        let _name_lock = self.locks.lock(name).await;
        let outcome = self.reconcile(name).await?;
        // If a client has used this key, `unlisted` no longer needs to return it.
        self.uses.record_compared(name);
        Ok(outcome)
    }

    /// Returns the keys that clients have used, and that were not compared yet. The old keystore's
    /// listing may omit them.
    fn unlisted(&self) -> Vec<String> {
        self.uses.pending_names()
    }

    fn ensure_in_progress(&self) -> Result<(), StoreError> {
        if self.is_copying_stopped.load(Ordering::Acquire) || self.is_cut_over() {
            Err(cluster_unavailable("the migration ended"))
        } else {
            Ok(())
        }
    }
}
