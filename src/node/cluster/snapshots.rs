//! Runs a node's background work on snapshots in one task: writes the scheduled snapshots, keeps
//! the record of backups, compares [former data](keswick_wire::diagnosis::FormerData) with the
//! cluster, and lists other copies of keys on the disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_cluster::{
    BackupCoverage, RecordSealer, SnapshotDestination, SnapshotSchedule, SnapshotScheduler,
    scheduled_snapshot_time,
};
use keswick_config::cluster::{S3Config, SnapshotPlace, SnapshotsConfig};
use keswick_raft::RaftHandle;
use keswick_wire::diagnosis::{FormerData, ScheduledSnapshots};
use tokio::task::JoinHandle;

use crate::error::NodeError;
use crate::keystore::open;

/// Builds the schedule of `cluster.snapshots`, without a request to the bucket.
pub(super) fn schedule(config: &SnapshotsConfig) -> Result<SnapshotSchedule, NodeError> {
    let destination = match &config.place {
        SnapshotPlace::Directory(path) => SnapshotDestination::Directory(path.clone()),
        SnapshotPlace::Bucket(url, store) => {
            let bucket = open::bucket(url, S3Config::clone(store)).map_err(|error| {
                NodeError::Cluster(error.message_for_section("cluster.snapshots.s3"))
            })?;
            SnapshotDestination::Bucket(bucket)
        }
    };

    Ok(SnapshotSchedule {
        destination,
        interval: config.interval,
        keep: config.keep,
    })
}

/// The running task. Dropping this value ends the task.
pub(super) struct SnapshotTask {
    schedule: Published<Option<SnapshotSchedule>>,
    /// Results of the task, or `None` without a schedule.
    pub(super) overview: Published<Option<ScheduledSnapshots>>,
    /// Which keys this node's latest snapshot files contain.
    pub(super) coverage: BackupCoverage,
    /// Result of comparing the former data with the cluster.
    pub(super) former_data: Published<FormerData>,
    task: JoinHandle<()>,
}

impl SnapshotTask {
    /// Starts the task for the node with the data directory `data`. Without a schedule, the task
    /// waits for one.
    pub(super) fn start(
        raft: RaftHandle,
        seals: Arc<RecordSealer>,
        data: PathBuf,
        schedule: Option<SnapshotSchedule>,
    ) -> Self {
        let schedule = Published::new(schedule);
        let overview = Published::new(None);
        let coverage = BackupCoverage::default();
        let former_data = Published::new(FormerData::default());

        let compare_former_data = super::former_data::watch(
            raft.clone(),
            Arc::clone(&seals),
            data.clone(),
            schedule.clone(),
            overview.clone(),
            former_data.clone(),
        );
        let list_other_copies =
            super::other_copies::watch(raft.clone(), data.clone(), overview.clone());

        let scheduler = SnapshotScheduler::new(
            raft.clone(),
            seals,
            data.clone(),
            overview.clone(),
            coverage.clone(),
        );
        // Let backup jobs fetch this node's snapshot files.
        raft.peers().set_snapshot_files(scheduler.offered());
        let write_snapshots = scheduler.run(schedule.clone());
        let record = coverage.record.clone();
        let task = task::spawn(async move {
            record.load(&data).await;
            tokio::join!(
                write_snapshots,
                record.run(&raft, &data),
                compare_former_data,
                list_other_copies
            );
        });

        Self {
            schedule,
            overview,
            coverage,
            former_data,
            task,
        }
    }

    pub(super) fn set_schedule(&self, schedule: Option<SnapshotSchedule>) {
        self.schedule.publish(schedule);
    }
}

impl Drop for SnapshotTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns the path or URL of `destination` if it has scheduled snapshots, which show that there
/// has been a cluster. Returns `None` if it has none, or can't be listed.
pub(super) async fn with_earlier_files(destination: &SnapshotDestination) -> Option<PathBuf> {
    const LIST_TIMEOUT: Duration = Duration::from_secs(5);

    let is_snapshot = |name: &str| scheduled_snapshot_time(name).is_some();
    match destination {
        SnapshotDestination::Directory(path) => std::fs::read_dir(path)
            .ok()?
            .flatten()
            .any(|entry| is_snapshot(&entry.file_name().to_string_lossy()))
            .then(|| path.clone()),
        SnapshotDestination::Bucket(bucket) => {
            let listing = tokio::time::timeout(LIST_TIMEOUT, bucket.list("kes-")).await;
            let has_files = listing
                .ok()?
                .ok()?
                .iter()
                .any(|object| is_snapshot(&object.name));
            has_files.then(|| bucket.url().into())
        }
    }
}
