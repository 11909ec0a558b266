//! Exchanges the facts from which the members decide who writes the next scheduled snapshot file.

use keswick_storage::NodeId;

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

impl Members {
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
