//! This node's progress in a [migration](keswick_state_machine::Migration), which the operator's
//! requests share with the background tasks.

use keswick_keystore::migration::{CopyProgress, CopyState};
use keswick_state_machine::{KeyLocation, RequestId};
use keswick_wire::migration::MigrationReport;

use super::cut_over::CutOverRequests;
use super::roll_back::{RollBackError, RollBackOptions, RollBackRequests};

/// This node's progress in copying keys for a migration, and in ending it.
#[derive(Default)]
pub struct MigrationProgress {
    /// Progress of copying or comparing keys.
    pub copying: CopyProgress,
    pub(crate) cut_over: CutOverRequests,
    pub(super) roll_back: RollBackRequests,
}

impl MigrationProgress {
    /// Asks this node to compare all keys and then switch to the new keystore. Replaces a request
    /// to roll back.
    pub(crate) fn request_cut_over(&self, migration: RequestId, force: bool) {
        self.roll_back.cancel();
        self.cut_over.request(migration, force);
    }

    /// Asks this node to roll back a migration whose target is the cluster. Waits until the node
    /// has proposed the roll-back to Raft, or has refused it. Replaces a request to cut over. The
    /// roll-back continues if the future is dropped.
    pub(crate) async fn roll_back(
        &self,
        migration: RequestId,
        options: RollBackOptions,
    ) -> Result<MigrationReport, RollBackError> {
        self.cut_over.cancel();
        self.roll_back.request(migration, options);
        self.roll_back.wait_for_result(migration).await
    }

    /// Returns the progress for the cluster's status, or `None` if this node has nothing to report.
    pub(crate) fn status(&self, location: KeyLocation) -> Option<CopyState> {
        let copying = self.copying.get();
        let KeyLocation::Migrating(migration) = location else {
            return copying;
        };

        // Report a roll-back that was refused or is still running as the problem of the migration.
        let problem = match self.roll_back.result(migration.id) {
            Some(Err(reason)) => reason.to_string(),
            None if self.roll_back.is_requested(migration.id) => {
                "all keys are being compared before the roll-back".to_owned()
            }
            Some(Ok(_)) | None => return copying,
        };
        let mut state = copying.unwrap_or_default();
        state.problem = problem;
        Some(state)
    }

    /// Resets the progress report, because this node is not copying keys.
    pub(super) fn end_copying(&self, location: KeyLocation) {
        match location {
            // Keep the whole report, because it shows why the cut-over was rejected.
            KeyLocation::Migrating(migration) if self.cut_over.is_rejected(migration.id) => {}
            // `end` keeps the list of skipped entries for the migration that is still in progress.
            KeyLocation::Migrating(migration) => {
                self.copying.end(/* current */ Some(migration.id));
            }
            // No migration is in progress, so nothing is kept.
            KeyLocation::InCluster | KeyLocation::Elsewhere => {
                self.copying.end(/* current */ None);
            }
        }
    }
}
