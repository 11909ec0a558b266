//! Exchanges the facts from which the members decide who writes the next scheduled snapshot file.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use keswick_state_machine::State;
use keswick_storage::NodeId;
use keswick_wire::backup::MemberSnapshots;
use keswick_wire::backup_job::BackupJobTimes;

use crate::error::SnapshotReadError;
use crate::messages::SnapshotStatus;
use crate::peers::Peers;

/// A state with every change that the cluster had acknowledged at a known time.
pub struct ConfirmedState {
    /// The state after a read barrier.
    pub state: State,
    /// Time on the `BootClock` before the read barrier.
    pub as_of: Duration,
}

/// Provides this node's scheduled snapshot files to a backup job.
pub trait SnapshotFileSource: Send + Sync {
    /// Lists the files, and compares the newest one with the `confirmed` state, if there is one.
    /// `newer_than` requests a file whose name has a later Unix time.
    fn list(
        &self,
        confirmed: Option<ConfirmedState>,
        newer_than: Option<i64>,
    ) -> BoxFuture<'_, MemberSnapshots>;

    /// Adds what another member knows about backup jobs, and returns what this node then knows.
    fn merge_job_times(&self, times: BackupJobTimes) -> BackupJobTimes;

    /// Reads the chunk at `offset` of the listed file `name`. It is empty at the end of the file.
    fn read(&self, name: String, offset: u64) -> BoxFuture<'_, Result<Bytes, SnapshotReadError>>;
}

impl Peers {
    /// Sets the source of this node's files. Only the first call has an effect.
    pub fn set_snapshot_files(&self, source: impl SnapshotFileSource + 'static) {
        let _ = self.snapshot_files.set(Box::new(source));
    }

    /// Sets what this node reports to the other members. `None` means that it writes no scheduled
    /// snapshots.
    pub fn set_snapshot_status(&self, status: Option<SnapshotStatus>) {
        self.snapshot_status.publish(status);
    }

    /// Queries the other members. Omits those that don't respond or write no scheduled snapshots.
    pub async fn snapshot_status_of_members(&self) -> Vec<(NodeId, SnapshotStatus)> {
        let survey = self.survey_members().await;
        survey
            .present()
            .filter_map(|(member, status)| Some((member.id, status.backups?)))
            .collect()
    }
}
