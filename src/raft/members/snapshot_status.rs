//! Exchanges the facts from which the members decide who writes the next scheduled snapshot file.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use keswick_state_machine::State;
use keswick_storage::NodeId;
use keswick_wire::backup::MemberSnapshots;
use keswick_wire::backup_job::BackupJobTimes;

use crate::error::SnapshotReadError;
use crate::members::Members;

/// One node's part in writing scheduled snapshot files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SnapshotStatus {
    /// Value of `cluster.snapshots.interval`.
    pub interval_seconds: u64,
    /// Unix time of the latest file in the node's directory, if there is one.
    pub latest: Option<i64>,
    /// Unix time on the node's clock at which it has looked at its directory.
    pub checked_at: i64,
    /// Whether the node expects that it can write the next file.
    pub is_candidate: bool,
    /// Whether the node is writing a file, or is about to.
    pub is_writing: bool,
}

impl SnapshotStatus {
    /// Returns the age of the latest file in seconds, or `None` if there is no file.
    pub fn age(&self) -> Option<u64> {
        Some(u64::try_from(self.checked_at.saturating_sub(self.latest?)).unwrap_or(0))
    }
}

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

impl Members {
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
