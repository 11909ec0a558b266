//! Operator commands that start, cut over and roll back a key
//! [migration](keswick_state_machine::Migration).
//!
//! A cut-over or a roll-back takes effect only when all pending key changes have released their
//! [claims](keswick_state_machine::ClaimRecord).
//!
//! After a cut-over to the external keystore, the cluster normally keeps its own copies for 30 days
//! as [removed keys](keswick_state_machine::RemovedKeyRecord), which an operator can restore.

use std::time::Duration;

use keswick_keystore::{KeyStore as _, StoreError};
use keswick_raft::{ClusterError, ProposeError, RaftHandle};
use keswick_state_machine::{
    KeyLocation, Migration, MigrationStep, Op, Rejection, RequestId, State,
};
use keswick_wire::migration::MigrationReport;

use super::ClusterAdmin;
use crate::migration::cut_over::{CutOverError, KEY_NAMES_REPORTED_MAX, join_truncated};
use crate::migration::{RollBackError, RollBackOptions};

/// How long a request waits for a migration to end. A migration can't end until all key name locks
/// are released.
const MIGRATION_STEP_TIMEOUT: Duration = Duration::from_secs(25);

/// A migration could not be started, cut over or rolled back.
#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    /// These nodes are unreachable or not configured for a migration.
    #[error(
        "no response from, or key migration not configured on: {}; add the `keystore` there, set \
         `cluster.migrate: true`, reload them, and try again",
        .0.join(", ")
    )]
    NotEverywhere(Vec<String>),
    /// These nodes may be using different external keystores. Migrating could leave the only copy
    /// of the keys on a single disk.
    #[error(
        "failed to verify that these nodes see the same keystore as the others: {}; mount its \
         volume there, configure the same `keystore`, install the same release of the program, and \
         try again",
        .0.join(", ")
    )]
    NotShared(Vec<String>),
    /// These keys consist of more than a value, but an external keystore stores only one value per
    /// key.
    #[error(
        "{} keys have been rotated or disabled, have aliases, or are signing keys or KV secrets \
         (/MOUNT/PATH), and an external keystore can store no signing keys, no secrets and only \
         one version of each key: {}",
        .0.len(), join_truncated(.0)
    )]
    NotStorableExternally(Vec<String>),
    /// These keys would lose their protection against deletion.
    #[error(
        "an external keystore cannot protect keys against deletion; first lift that protection \
         with: {}",
        unprotect_command(.0)
    )]
    Protected(Vec<String>),
    /// These keys are [essential](keswick_state_machine::EssentialMark). Such a node would keep
    /// using them after the migration.
    #[error(
        "essential keys cannot be migrated; first run 'kes cluster essential-key rm' for {}",
        join_truncated(.0)
    )]
    Essential(Vec<String>),
    /// The cluster would have no restorable copies of the keys after a cut-over to the external
    /// keystore.
    #[error(
        "the cluster cannot keep its keys for 30 days after the cut-over: it lacks the space \
         for as many removed keys. Save a snapshot, and then purge removed keys or use --force"
    )]
    KeysNotKept,
    /// A policy of the external keystore could hide keys from the migration.
    #[error(transparent)]
    ListingLimited(StoreError),
    /// The keys are already in the requested location.
    #[error(
        "keys are already stored there; nothing to migrate. Keys that only the other store has are \
         not copied"
    )]
    AlreadyThere,
    /// A migration is already in progress.
    #[error("a key migration is already in progress; see 'kes cluster status'")]
    InProgress,
    /// No migration is in progress.
    #[error("no migration in progress")]
    NoMigration,
    /// The migration target doesn't have all keys yet.
    #[error(
        "the migration is not complete yet, so a cut-over would leave keys behind, also with \
         --force; see 'kes cluster status' on the leader"
    )]
    Incomplete,
    /// The migration can't end until this many pending key changes have completed.
    #[error(
        "{0} key changes are still pending; the migration finishes once they complete; see the \
         error log, or roll back"
    )]
    Waiting(usize),
    /// The comparison before the cut-over is still running. Holds the number of keys compared so
    /// far.
    #[error(
        "all keys are being compared before the cut-over, {0} so far; the cut-over follows if both \
         locations have the same keys; see 'kes cluster status' on this server, or roll back"
    )]
    Comparing(u64),
    /// The comparison of all keys failed, or found differences.
    #[error(transparent)]
    NotCutOver(CutOverError),
    /// The comparison before the roll-back is still running.
    #[error(
        "all keys are being compared before the roll-back, which follows if no key would be lost; \
         see 'kes cluster status' on this server. Its log names the keys that are written back or \
         removed"
    )]
    ComparingToRollBack,
    /// The roll-back would lose keys, or that could not be ruled out.
    #[error(transparent)]
    NotRolledBack(#[from] RollBackError),
    /// The roll-back is committed, but waits for pending key changes. Holds their number, and the
    /// report of the roll-back. The message shows at most 20 key names of each list in the report.
    #[error(
        "{0} key changes are still pending; the roll-back finishes once the keystore completes \
         them; {1:.20}"
    )]
    WaitingToRollBack(usize, Box<MigrationReport>),
    /// The cluster did not commit the change.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// Returns one command that lifts the protection of all the keys `names`.
fn unprotect_command(names: &[String]) -> String {
    const EDIT: &str = "kes key edit --deletion-allowed true";
    if names.len() > KEY_NAMES_REPORTED_MAX {
        format!("kes key ls -q | xargs {EDIT}")
    } else {
        format!("{EDIT} {}", names.join(" "))
    }
}

/// Returns whether only its protection keeps the key `name` out of an external keystore.
fn is_only_protected(state: &State, name: &str) -> bool {
    let keys = state.named_keys(name);
    keys.current.is_some_and(|mut key| {
        key.attributes
            .iter_mut()
            .for_each(|attributes| attributes.is_protected = false);
        key.fits_one_value(&keys.removed)
    })
}

impl ClusterAdmin {
    /// Starts migrating all keys, either into the cluster or to the external keystore.
    ///
    /// # Errors
    ///
    /// [`MigrationError`] if the migration cannot start. No keys are moved in that case, unless the
    /// outcome of the proposal is unknown.
    pub async fn begin_migration(&self, into_cluster: bool) -> Result<(), MigrationError> {
        let raft = self.raft();
        let counts_unreachable = true;
        let nodes = raft
            .peers()
            .members_that_cannot_migrate(counts_unreachable)
            .await;
        if !nodes.is_empty() {
            return Err(MigrationError::NotEverywhere(nodes));
        }

        raft.reads()
            .read_barrier()
            .await
            .map_err(ProposeError::from)?;
        match raft.local().with_state(State::key_location) {
            KeyLocation::Migrating(_) => return Err(MigrationError::InProgress),
            // The keys are already in the requested location.
            KeyLocation::InCluster if into_cluster => return Err(MigrationError::AlreadyThere),
            KeyLocation::Elsewhere if !into_cluster => return Err(MigrationError::AlreadyThere),
            KeyLocation::InCluster | KeyLocation::Elsewhere => {}
        }

        let (protected, multi_value_keys) = raft.local().with_state(|state| {
            state
                .multi_value_key_names()
                .into_iter()
                .map(str::to_owned)
                .partition::<Vec<_>, _>(|name| is_only_protected(state, name))
        });
        if !into_cluster && !multi_value_keys.is_empty() {
            // An external keystore can't store these keys, for example because they were rotated.
            return Err(MigrationError::NotStorableExternally(multi_value_keys));
        }

        let essential = raft.local().with_state(|state| {
            state
                .essential_keys()
                .map(|(name, _)| name.to_owned())
                .collect::<Vec<_>>()
        });
        if !essential.is_empty() {
            return Err(MigrationError::Essential(essential));
        }
        if !into_cluster && !protected.is_empty() {
            return Err(MigrationError::Protected(protected));
        }

        // All nodes must confirm that they see the same external keystore. If this node can't even
        // ask them, report its own name.
        if !into_cluster && let Some(external) = self.external() {
            let nodes = external
                .unconfirmed_members()
                .await
                .unwrap_or_else(|| vec![raft.local().settings().name.clone()]);
            if !nodes.is_empty() {
                return Err(MigrationError::NotShared(nodes));
            }
        }

        // Other errors don't prevent the start, because each pass over the keys repeats this check.
        if into_cluster
            && let Some(external) = self.external()
            && let Err(error @ StoreError::Refused(_)) = external.check_listing_is_whole().await
        {
            return Err(MigrationError::ListingLimited(error));
        }

        match raft
            .writes()
            .propose(Op::BeginMigration { into_cluster })
            .await
        {
            Ok(_) => Ok(()),
            // The location of the keys has changed since the check above.
            Err(ProposeError::Rejected(Rejection::OtherPlace)) => Err(MigrationError::InProgress),
            Err(error) => Err(error.into()),
        }
    }

    /// Compares all keys, then switches to the new keystore. Waits until the switch is complete,
    /// and reports the entries that were left out.
    ///
    /// In a migration into the cluster, `force` skips the comparison if the old keystore is
    /// unreachable. In the other direction, it allows the cut-over even if the cluster can't keep
    /// restorable copies of the keys.
    ///
    /// # Errors
    ///
    /// [`MigrationError`] if the cut-over is rejected or doesn't finish in time. After
    /// [`MigrationError::Comparing`] or [`MigrationError::Waiting`], the cut-over may still
    /// complete in the background.
    pub async fn cut_over(&self, force: bool) -> Result<MigrationReport, MigrationError> {
        let raft = self.raft();
        raft.reads()
            .read_barrier()
            .await
            .map_err(ProposeError::from)?;

        let migration = migration_in_progress(raft).ok_or(MigrationError::NoMigration)?;
        match migration.step {
            MigrationStep::Complete => {}
            // An earlier request has already committed the cut-over, so only wait for it.
            MigrationStep::CuttingOver => {
                until_ended_or_timeout(raft, migration).await?;
                return Ok(MigrationReport::default());
            }
            _ => return Err(MigrationError::Incomplete),
        }

        // Unlike the start of a migration, the cut-over doesn't need a response from every member.
        let counts_unreachable = false;
        let nodes = raft
            .peers()
            .members_that_cannot_migrate(counts_unreachable)
            .await;
        if !nodes.is_empty() {
            return Err(MigrationError::NotEverywhere(nodes));
        }

        if !migration.into_cluster
            && !force
            && !raft
                .local()
                .with_state(State::can_keep_keys_after_migration)
        {
            return Err(MigrationError::KeysNotKept);
        }

        // A background task compares the keys, and then either rejects or proposes the cut-over.
        let progress = self.migration_progress();
        progress.request_cut_over(migration.id, force);
        tokio::select! {
            reason = progress.cut_over.wait_for_rejection(migration.id) => Err(reason.into()),
            result = until_ended_or_timeout(raft, migration) => match result {
                Ok(()) if raft.local().with_state(State::key_location) == target_of(migration) => {
                    let skipped = progress.cut_over.skipped();
                    Ok(MigrationReport { skipped, ..MigrationReport::default() })
                }
                // The migration was rolled back in the meantime, so none is in progress.
                Ok(()) => Err(MigrationError::NoMigration),
                // The wait has timed out, and the migration is still in the same step, so the
                // comparison has not finished.
                Err(MigrationError::Waiting(_))
                    if migration_in_progress(raft) == Some(migration) =>
                {
                    let copying = progress.copying.get().unwrap_or_default();
                    Err(MigrationError::Comparing(copying.seen))
                }
                Err(error) => Err(error),
            },
        }
    }

    /// Aborts a migration, and waits until only the old keystore is in use.
    ///
    /// In a migration into the cluster, `options` say what happens to keys that only the cluster
    /// has.
    ///
    /// # Errors
    ///
    /// [`MigrationError`] if there is no migration, keys could be lost, or the migration doesn't
    /// end in time. In the last case, the rollback continues in the background.
    pub async fn roll_back(
        &self,
        options: RollBackOptions,
    ) -> Result<MigrationReport, MigrationError> {
        let raft = self.raft();
        raft.reads()
            .read_barrier()
            .await
            .map_err(ProposeError::from)?;
        let migration = migration_in_progress(raft).ok_or(MigrationError::NoMigration)?;

        // The roll-back of a migration into the cluster deletes the cluster's copies, so it must
        // compare the keys first, unless an earlier request has already committed it. A roll-back
        // in the other direction deletes nothing.
        let needs_comparison =
            migration.into_cluster && migration.step != MigrationStep::RollingBack;
        let report = if needs_comparison {
            let roll_back = self.migration_progress().roll_back(migration.id, options);
            match tokio::time::timeout(MIGRATION_STEP_TIMEOUT, roll_back).await {
                Ok(Ok(report)) => report,
                // Another request has ended the migration in the meantime.
                _ if migration_in_progress(raft).is_none() => {
                    return Err(MigrationError::NoMigration);
                }
                Ok(Err(reason)) => return Err(reason.into()),
                Err(_elapsed) => return Err(MigrationError::ComparingToRollBack),
            }
        } else {
            propose_roll_back(raft, migration.id).await?;
            MigrationReport::default()
        };

        match until_ended_or_timeout(raft, migration).await {
            // Pass the report on with the error, so that the operator still learns which keys were
            // written back, removed or lost.
            Err(MigrationError::Waiting(claims)) if !report.is_empty() => {
                Err(MigrationError::WaitingToRollBack(claims, Box::new(report)))
            }
            result => result.map(|()| report),
        }
    }
}

/// Proposes to roll back the migration `id`, without comparing any keys.
async fn propose_roll_back(raft: &RaftHandle, id: RequestId) -> Result<(), MigrationError> {
    let cut_over = false;
    match raft
        .writes()
        .propose(Op::EndMigration { id, cut_over })
        .await
    {
        Ok(_) => Ok(()),
        // The migration is no longer in progress.
        Err(ProposeError::Rejected(Rejection::Changed)) => Err(MigrationError::NoMigration),
        Err(error) => Err(error.into()),
    }
}

impl From<CutOverError> for MigrationError {
    fn from(reason: CutOverError) -> Self {
        match reason {
            CutOverError::NotShared(nodes) => Self::NotShared(nodes),
            reason => Self::NotCutOver(reason),
        }
    }
}

/// Returns where the keys will be stored once the migration has finished.
fn target_of(migration: Migration) -> KeyLocation {
    if migration.into_cluster {
        KeyLocation::InCluster
    } else {
        KeyLocation::Elsewhere
    }
}

/// Waits at most `MIGRATION_STEP_TIMEOUT` for `migration` to end.
async fn until_ended_or_timeout(
    raft: &RaftHandle,
    migration: Migration,
) -> Result<(), MigrationError> {
    tokio::time::timeout(MIGRATION_STEP_TIMEOUT, until_ended(raft, migration))
        .await
        .unwrap_or_else(|_elapsed| {
            let claims = raft.local().with_state(|state| state.counts().claims);
            Err(MigrationError::Waiting(claims))
        })
}

fn migration_in_progress(raft: &RaftHandle) -> Option<Migration> {
    match raft.local().with_state(State::key_location) {
        KeyLocation::Migrating(migration) => Some(migration),
        KeyLocation::InCluster | KeyLocation::Elsewhere => None,
    }
}

async fn until_ended(raft: &RaftHandle, migration: Migration) -> Result<(), MigrationError> {
    loop {
        // Read the applied index before the state, so that no wakeup is missed.
        let index = raft.local().applied_index();
        if migration_in_progress(raft).is_none_or(|current| current.id != migration.id) {
            return Ok(());
        }

        // The wait fails only if this node will never apply another entry.
        if !raft.local().wait_for_applied(index.saturating_add(1)).await {
            return Err(ProposeError::from(ClusterError::NotMember).into());
        }
    }
}
