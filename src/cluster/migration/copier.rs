//! Background task on the leader that copies keys during a
//! [migration](keswick_state_machine::Migration).
//!
//! Keys that were already copied are only compared, so a new leader continues where the previous
//! one stopped.
//!
//! The task also runs on the other nodes, where it only carries out the cut-overs that are
//! requested there.

use std::sync::{Arc, Weak};
use std::time::Duration;

use keswick_base::limits::{CLAIMS_INTERVAL, COPY_PAUSE_MAX};
use keswick_base::name::KeyName;
use keswick_keystore::attempts::RetrySchedule;
use keswick_keystore::migration::conflict::ReconcileOutcome;
use keswick_keystore::migration::progress::CopyProgress;
use keswick_keystore::migration::rounds::{
    Conflicts, KeyCopier, compare_all, log_skipped, report_listing_lag,
};
use keswick_keystore::{KeyStore, StoreError};
use keswick_raft::request_id;
use keswick_state_machine::{KeyLocation, Migration, MigrationStep, Op, RequestId, State};
use tokio::time::Instant;

use super::cut_over::{CONFLICT_ADVICE, cut_over_if_requested};
use super::progress::MigrationProgress;
use crate::error::{cluster_unavailable, propose_error};
use crate::external::coordinated_keystore::CoordinatedKeyStore;
use crate::external::migration_pair::MigrationPair;
use crate::replica::Replica;

/// Copies keys and handles cut-over requests until `store` is closed or dropped.
pub(crate) async fn copy_keys<R: Replica>(
    store: Weak<CoordinatedKeyStore<R>>,
    progress: Arc<MigrationProgress>,
) {
    let mut attempts = RetrySchedule::new(Instant::now(), COPY_PAUSE_MAX);
    // The migration ID, and when this node started copying. Keys created since then are written to
    // both keystores.
    let mut copy_start: Option<(RequestId, Instant)> = None;

    loop {
        tokio::time::sleep(CLAIMS_INTERVAL).await;
        let Some(store) = store.upgrade().filter(|store| !store.is_closed()) else {
            return;
        };

        if Box::pin(cut_over_if_requested(&store, &progress)).await {
            continue;
        }
        // If there is nothing to copy, reset the progress report, the backoff and the start time.
        let Some(migration) = migration_to_copy(&*store) else {
            progress.end_copying(store.claims().replica().with_state(State::key_location));
            attempts.record_success();
            copy_start = None;
            continue;
        };

        let now = Instant::now();
        let began_at = match copy_start {
            Some((id, began_at)) if id == migration.id => began_at,
            _ => now,
        };
        copy_start = Some((migration.id, began_at));

        if !attempts.is_due() {
            continue;
        }
        match copy_all(&store, &progress.copying, migration, began_at).await {
            Ok(pause) => attempts.postpone(pause),
            Err(error) => {
                tracing::warn!(%error, "key migration failed; will retry");
                progress
                    .copying
                    .record_problem(match Conflicts::of(&error) {
                        Some(_) => format!("{error}; {CONFLICT_ADVICE}"),
                        None => error.to_string(),
                    });
                attempts.record_failure();
            }
        }
    }
}

/// Returns the current migration if this node is the leader and should be copying its keys.
fn migration_to_copy<R: Replica>(store: &CoordinatedKeyStore<R>) -> Option<Migration> {
    let replica = store.claims().replica();
    match replica.with_state(State::key_location) {
        KeyLocation::Migrating(migration)
            if migration.step == MigrationStep::Copying && replica.is_leader() =>
        {
            Some(migration)
        }
        _ => None,
    }
}

/// Copies keys between a cluster and its external keystore. Runs on the leader, or on the node that
/// performs the cut-over.
pub(super) struct ClusterKeyCopier<'a, R: Replica> {
    pub(super) store: &'a CoordinatedKeyStore<R>,
    pub(super) pair: MigrationPair<'a, R>,
    pub(super) migration: Migration,
}

impl<R: Replica> KeyCopier for ClusterKeyCopier<'_, R> {
    fn source(&self) -> &dyn KeyStore {
        self.pair.from.store()
    }

    fn target(&self) -> &dyn KeyStore {
        self.pair.to.store()
    }

    async fn copy_one(&self, name: KeyName<'_>) -> Result<ReconcileOutcome, StoreError> {
        // Compare first, so that a key that was already copied needs no lock on its name.
        match self.store.migration_pair()? {
            Some(pair) if pair.has_same_key(name).await? => Ok(ReconcileOutcome::Same),
            _ => self.store.copy(name).await,
        }
    }

    fn ensure_in_progress(&self) -> Result<(), StoreError> {
        let replica = self.store.claims().replica();
        let is_current =
            replica.with_state(State::key_location) == KeyLocation::Migrating(self.migration);
        // Only the leader copies keys. In the step `Complete`, this is the comparison before a
        // cut-over, which any node may run.
        let is_responsible = replica.is_leader() || self.migration.step == MigrationStep::Complete;
        if !is_current || !is_responsible || self.store.is_closed() {
            return Err(cluster_unavailable(
                "migration finished, or this node is no longer the leader",
            ));
        }
        Ok(())
    }
}

/// Runs one copy pass, and marks the migration complete if all keys match. One pass is enough,
/// because all changes since `began_at` go to both keystores.
///
/// Returns the delay before the next pass. Another pass is needed if the source keystore's listing
/// may still omit older keys.
async fn copy_all<R: Replica>(
    store: &CoordinatedKeyStore<R>,
    progress: &CopyProgress,
    migration: Migration,
    began_at: Instant,
) -> Result<Duration, StoreError> {
    let Some(pair) = store.migration_pair()? else {
        return Ok(Duration::ZERO);
    };

    // Some keystores list a new key only after a delay. A pass that begins before `all_listed_at`
    // may therefore miss keys that were created just before the copying began.
    let all_listed_at = began_at + pair.from.store().properties().listing_lag;
    let is_listing_complete = Instant::now() >= all_listed_at;

    tracing::info!(
        into_cluster = migration.into_cluster,
        "copying keys; requests continue to be served"
    );
    progress.begin(migration.id);

    let copier = ClusterKeyCopier {
        store,
        pair,
        migration,
    };
    let totals = compare_all(&copier, progress).await?;

    if !is_listing_complete {
        progress.record_problem(report_listing_lag(copier.source()));
        return Ok(all_listed_at.saturating_duration_since(Instant::now()));
    }

    let op = Op::CompleteMigration { id: migration.id };
    let id = request_id().map_err(propose_error)?;
    let replica = store.claims().replica();
    replica.propose(id, op).await.map_err(propose_error)?;
    log_skipped(&totals.skipped);
    tracing::info!(
        keys = totals.seen,
        copied = totals.copied,
        "all keys copied; run 'kes cluster migrate cut-over' to finish or 'roll-back' to abort"
    );
    Ok(Duration::ZERO)
}
