//! Copies keys in the background, and compares keys again after abandoned calls.
//!
//! The background task runs *rounds*. Each round compares all keys of the old and the new keystore,
//! and copies the missing ones. Between rounds, the task rechecks the *suspects*. These are the
//! names for which a keystore call was abandoned, such as after a timeout, and may still have taken
//! effect.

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

        if let Err(error) = migration.ensure_incomplete_marker().await {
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
    /// If the keystores then match and the listing is known to include every key, the migration is
    /// marked as complete.
    async fn copy_all(&self, is_listing_complete: bool) -> Result<(), StoreError> {
        tracing::info!(
            from = %self.from.describe(),
            to = %self.to.describe(),
            "copying keys; requests continue to be served"
        );

        self.progress.begin(MIGRATION_ID);
        // This round finds any key that earlier rounds have missed. If it may miss one itself,
        // `mark_incomplete` sets `may_have_missed_key` again.
        self.may_have_missed_key.store(false, Ordering::SeqCst);
        let state = compare_all(self, &self.progress).await?;

        if !is_listing_complete {
            self.progress
                .record_problem(report_listing_lag(&*self.from));
            return Ok(());
        }

        // Clear the problem of an earlier round.
        self.progress.record_problem(String::new());

        // `mark_incomplete` may run concurrently. It sets `may_have_missed_key`, and then clears
        // `last_round_matched`. Use the opposite order here, so that such a call is either seen by
        // the check, or clears `last_round_matched` afterwards.
        self.last_round_matched.store(true, Ordering::SeqCst);
        if self.may_have_missed_key.load(Ordering::SeqCst) {
            self.last_round_matched.store(false, Ordering::SeqCst);
        } else {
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
        let (guard, is_tracked) = self.suspects.begin_change(name, Fingerprint::of(value));
        // There are too many suspects to remember another name. Don't start a write that could not
        // be rechecked if it were abandoned.
        if !is_tracked {
            return Err(StoreError::Overloaded { store: "migration" });
        }

        match self.write_copy(name, value).await {
            Ok(()) => {
                guard.end();
                Ok(ReconcileOutcome::Copied)
            }
            Err(error) => {
                // After any other error, the write may still take effect. Dropping the guard
                // without `end` then makes the name a suspect.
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

        // A keystore that deletes in the background may report a recreated key as deleted. The
        // comparison below would then remove the copy that this process has written. Return the old
        // keystore's error instead, so that the name is compared again later.
        let is_being_deleted = matches!(
            old,
            Err(StoreError::Deleted {
                frees_itself: true,
                ..
            })
        );
        let must_keep_copy = is_being_deleted && new.as_ref().is_ok_and(is_own_copy);
        let old = match old {
            Err(error) if must_keep_copy => return Err(error),
            old => old,
        };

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

impl KeyCopier for LiveMigration {
    fn source(&self) -> &dyn KeyStore {
        &*self.from
    }

    fn target(&self) -> &dyn KeyStore {
        &*self.to
    }

    async fn copy_one(&self, name: KeyName<'_>) -> Result<ReconcileOutcome, StoreError> {
        let _gate = self.change_gate.read().await;
        self.ensure_in_progress()?;

        let _name_lock = self.locks.lock(name).await;
        let outcome = self.reconcile(name).await?;
        self.uses.record_compared(name);
        Ok(outcome)
    }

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
