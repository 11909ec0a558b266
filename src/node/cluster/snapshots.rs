//! Runs the task that writes scheduled snapshots.

use std::path::PathBuf;
use std::sync::Arc;

use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_cluster::{RecordSealer, SnapshotSchedule, SnapshotScheduler};
use keswick_raft::RaftHandle;
use keswick_wire::scheduled_snapshots::ScheduledSnapshots;
use tokio::task::JoinHandle;

/// The running task. Dropping this value ends the task.
pub(super) struct SnapshotTask {
    schedule: Published<Option<SnapshotSchedule>>,
    /// Results of the task, or `None` without a schedule.
    pub(super) overview: Published<Option<ScheduledSnapshots>>,
    task: JoinHandle<()>,
}

impl SnapshotTask {
    /// Starts the task for the node with the data directory `data`. Without a schedule, the task waits for one.
    pub(super) fn start(
        raft: RaftHandle,
        seals: Arc<RecordSealer>,
        data: PathBuf,
        schedule: Option<SnapshotSchedule>,
    ) -> Self {
        let (schedule, overview) = (Published::new(schedule), Published::new(None));
        let task = task::spawn(
            SnapshotScheduler::new(raft, seals, data, overview.clone()).run(schedule.clone()),
        );
        Self {
            schedule,
            overview,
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
