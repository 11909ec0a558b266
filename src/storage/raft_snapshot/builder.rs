//! Writes Raft snapshots for openraft, and retries until one is written.
//!
//! openraft stops after an error of the builder. All nodes make a snapshot at the same log entry,
//! so a common cause such as wrong permissions would stop the whole cluster. A node doesn't need
//! the snapshot to serve: its log only grows.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::disk_budget::DiskUse;
use keswick_base::tasks::backoff::exponential_backoff;
use keswick_base::tasks::published::Published;
use openraft::RaftSnapshotBuilder;
use tokio::time::Instant;

use crate::disk::Disk;
use crate::error::DbError;
use crate::executor::JobKind;
use crate::raft_snapshot::store::RaftSnapshotStore;
use crate::raft_snapshot_file::RaftSnapshotFile;
use crate::state::applied::AppliedState;
use crate::type_config::{Snapshot, TypeConfig};

const ACTION: &str = "write a snapshot";

const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Writes one Raft snapshot.
pub struct SnapshotBuilder {
    pub(crate) disk: Disk,
    pub(crate) snapshot_store: Arc<RaftSnapshotStore>,
    /// The state to write. The first attempt uses the state from the creation of the builder.
    pub(crate) applied: Arc<AppliedState>,
    /// The current state, which a retry writes instead.
    pub(crate) latest: Published<AppliedState>,
}

impl SnapshotBuilder {
    async fn build_with_retries(&mut self) -> Result<Snapshot, DbError> {
        let mut failures = 0;
        loop {
            self.disk.ensure_healthy()?;
            // Stop retrying once the database is closed.
            self.disk.with_db(ACTION, |_| Ok(()))?;

            match self.build().await {
                // A success is only logged if it ends a series of logged failures.
                Ok(snapshot) if failures == 0 => return Ok(snapshot),
                Ok(snapshot) => {
                    tracing::info!("Raft snapshots can be written again");
                    return Ok(snapshot);
                }
                Err(DbError::Closed) => return Err(DbError::Closed),
                Err(error) => tracing::error!(
                    %error,
                    "failed to write a Raft snapshot; will retry. Until then, the log of this node \
                     keeps growing"
                ),
            }

            // Release the state, which would keep replaced records in memory during the pause.
            self.applied = Arc::default();
            let pause = exponential_backoff(FIRST_RETRY_PAUSE, failures, RETRY_PAUSE_MAX);
            tokio::time::sleep(pause).await;
            failures = failures.saturating_add(1);
            // Retry with the latest state. The older one may have keys that were permanently
            // deleted in the meantime, which must not be written to the disk again.
            self.applied = self.latest.load_full();
        }
    }

    async fn build(&self) -> Result<Snapshot, DbError> {
        // A snapshot that doesn't fit would take the last space, and the next write would stop the
        // node.
        let bytes = self.applied.state.stored_size().bytes;
        let space = self.disk.space();
        if space.is_nearly_full() && !space.allows(DiskUse::Compaction, bytes) {
            return Err(DbError::io(ACTION)(io::ErrorKind::StorageFull.into()));
        }

        let snapshot_store = Arc::clone(&self.snapshot_store);
        let applied = Arc::clone(&self.applied);
        let jobs = self.disk.blocking();
        let started = Instant::now();
        let snapshot = jobs
            .run_as(JobKind::LowPriority, ACTION, move || {
                snapshot_store.build(&applied)
            })
            .await?;

        let times = self.disk.metrics().snapshot_times();
        times.observe_time(started.elapsed());
        Ok(snapshot)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = RaftSnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        self.build_with_retries().await.map_err(io::Error::other)
    }
}
