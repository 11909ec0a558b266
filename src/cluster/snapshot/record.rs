//! Keeps what a node knows about backups in a file of its data directory: the contents of its
//! recent snapshot files, and the times of backup jobs.
//!
//! Nothing is replicated. Members exchange the times of the jobs, so that a new member learns them.
//! A lost file costs no data: a backup job then keeps its copies of the affected snapshots.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::disk_budget::DiskBudget;
use keswick_base::limits::CLOCK_DIFFERENCE_MAX;
use keswick_base::os::system;
use keswick_base::tasks::task;
use keswick_raft::RaftHandle;
use keswick_state_machine::RestoredDigest;
use keswick_storage::replace_file;
use keswick_wire::backup::SnapshotContent;
use keswick_wire::backup_job::{BackupJobStatus, BackupJobTimes};
use keswick_wire::diagnosis::SnapshotFile;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::timeout;

/// Name of the file in the data directory.
const FILE: &str = "backup-record";

/// Number of contents that outlast their files. A busy cluster writes that many in eight hours.
const RECENT_CONTENTS: usize = 500;

/// Longest time between two exchanges with the other members.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(20);

#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    jobs: BackupJobTimes,
    /// Oldest finding first.
    contents: Vec<SnapshotContent>,
}

#[derive(Default)]
struct Shared {
    stored: Mutex<Stored>,
    /// The last result for [`BackupRecord::disk`].
    disk: Mutex<(u64, u64)>,
    /// Wakes the task that writes the file.
    changed: Notify,
    /// Wakes the task that informs the other members.
    job_reported: Notify,
}

/// A node's knowledge about backups. Clones share their state.
#[derive(Clone, Default)]
pub struct BackupRecord(Arc<Shared>);

impl BackupRecord {
    /// Reads the file in the data directory `data`. A missing or damaged file counts as empty.
    pub async fn load(&self, data: &Path) {
        let content = tokio::fs::read(data.join(FILE)).await.unwrap_or_default();
        let stored: Stored = serde_json::from_slice(&content).unwrap_or_default();
        self.0.stored.lock().contents = stored.contents;
        self.merge_job_times(stored.jobs);
    }

    /// Writes each change to the file, measures the disk, and exchanges the times of the jobs.
    /// Never returns.
    pub async fn run(&self, raft: &RaftHandle, data: &Path) {
        let store = async {
            let mut written = self.0.stored.lock().clone();
            loop {
                self.0.changed.notified().await;
                let current = self.0.stored.lock().clone();
                // Don't log a failure: the storage reports a failing disk, and the next exchange
                // causes another attempt.
                if current != written && write(data, &current).await {
                    written = current;
                }
            }
        };
        let exchange = async {
            loop {
                self.measure_disk(data).await;
                let own = self.0.stored.lock().jobs;
                for times in raft.exchange_job_times(own).await {
                    self.merge_job_times(times);
                }
                self.0.changed.notify_one();
                let _ = timeout(EXCHANGE_INTERVAL, self.0.job_reported.notified()).await;
            }
        };
        tokio::join!(store, exchange);
    }

    /// Returns the size of the disk of the data directory, and the space that a job must leave free
    /// on it. Both are 0 if they are unknown.
    pub(crate) fn disk(&self) -> (u64, u64) {
        *self.0.disk.lock()
    }

    async fn measure_disk(&self, data: &Path) {
        let data = data.to_owned();
        let measure = move || {
            let bytes = system::disk_space(&data).map_or(0, |disk| disk.total_bytes);
            (bytes, DiskBudget::of(&data).snapshot_warning_bytes())
        };
        let disk = task::spawn_blocking(measure).await.unwrap_or_default();
        *self.0.disk.lock() = disk;
    }

    /// Records the `times` of a job that has called this node.
    pub(crate) fn add_job(&self, times: BackupJobTimes) {
        let before = self.0.stored.lock().jobs;
        if is_urgent(before, self.merge_job_times(times)) {
            self.0.job_reported.notify_one();
        }
    }

    /// Combines `other` with this node's times, and returns the result.
    pub(crate) fn merge_job_times(&self, other: BackupJobTimes) -> BackupJobTimes {
        let jobs = &mut self.0.stored.lock().jobs;
        let before = std::mem::replace(jobs, merged(*jobs, other, Timestamp::now().seconds));
        if is_urgent(before, *jobs) {
            self.0.changed.notify_one();
        }
        *jobs
    }

    /// Returns the state of the jobs. A job is overdue after `silence_max`, but only if
    /// `is_job_allowed` confirms that one could still run.
    pub(crate) fn job_status(
        &self,
        silence_max: Duration,
        is_job_allowed: impl FnOnce() -> bool,
    ) -> BackupJobStatus {
        let times = self.0.stored.lock().jobs;
        let mut status = status_at(times, Timestamp::now().seconds, silence_max.as_secs());
        status.is_overdue = status.is_overdue && is_job_allowed();
        status
    }

    /// Records the `digest` of `file`, and the time of a later file that supersedes it, if any.
    pub(crate) fn add_content(
        &self,
        file: &str,
        digest: RestoredDigest,
        superseded_at: Option<i64>,
    ) {
        let contents = &mut self.0.stored.lock().contents;
        let position = contents.iter().position(|content| content.file == file);
        let former = position.map(|position| contents.remove(position));

        contents.push(SnapshotContent {
            file: file.to_owned(),
            digest: digest.to_string(),
            superseded_at: former
                .and_then(|former| former.superseded_at)
                .or(superseded_at),
        });
        self.0.changed.notify_one();
    }

    /// Returns the contents of the `listed` files and of recent ones, and forgets the others.
    pub(crate) fn contents(&self, listed: &[SnapshotFile]) -> Vec<SnapshotContent> {
        let contents = &mut self.0.stored.lock().contents;
        let recent = contents.split_off(contents.len().saturating_sub(RECENT_CONTENTS));
        contents.retain(|content| listed.iter().any(|file| file.name == content.file));
        contents.extend(recent);
        contents.clone()
    }
}

/// Writes the file in `data`. Returns whether that has succeeded.
async fn write(data: &Path, stored: &Stored) -> bool {
    let path = data.join(FILE);
    let Ok(content) = serde_json::to_vec(stored) else {
        return false;
    };
    let write = move || replace_file(&path, &content).is_ok();
    task::spawn_blocking(write).await.unwrap_or(false)
}

/// Combines the times of two members. Drops a time in the future, which would hide a silent job.
fn merged(one: BackupJobTimes, other: BackupJobTimes, now: i64) -> BackupJobTimes {
    let latest = now.saturating_add_unsigned(CLOCK_DIFFERENCE_MAX.as_secs());
    let plausible = |times: [Option<i64>; 2]| {
        times
            .into_iter()
            .flatten()
            .filter(move |time| *time <= latest)
    };
    BackupJobTimes {
        confirmed: plausible([one.confirmed, other.confirmed]).max(),
        expected_since: plausible([one.expected_since, other.expected_since]).min(),
        unreported: plausible([one.unreported, other.unreported]).max(),
    }
}

/// Returns whether a change of the times must be stored and sent at once. The report of a job that
/// runs every minute waits for the next exchange.
fn is_urgent(before: BackupJobTimes, after: BackupJobTimes) -> bool {
    const USUAL_SECONDS_MAX: i64 = 120;

    let is_unusual =
        |old: Option<i64>, new| old.map(|time| time.saturating_add(USUAL_SECONDS_MAX)) < new;
    before.expected_since != after.expected_since
        || is_unusual(before.confirmed, after.confirmed)
        || is_unusual(before.unreported, after.unreported)
}

fn status_at(times: BackupJobTimes, now: i64, silence_max: u64) -> BackupJobStatus {
    let age = |time: i64| u64::try_from(now.saturating_sub(time)).unwrap_or(0);
    let last_sign = times
        .confirmed
        .max(times.unreported)
        .max(times.expected_since);
    let unconfirmed = times
        .unreported
        .filter(|time| Some(*time) > times.confirmed);

    BackupJobStatus {
        confirmed_age: times.confirmed.map(age),
        unconfirmed_age: unconfirmed.map(age),
        is_overdue: times.expected_since.is_some() && last_sign.map(age) > Some(silence_max),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times([confirmed, expected_since, unreported]: [Option<i64>; 3]) -> BackupJobTimes {
        BackupJobTimes {
            confirmed,
            expected_since,
            unreported,
        }
    }

    #[test]
    fn only_a_job_that_reports_its_copy_becomes_overdue() {
        for (known, is_overdue) in [
            ([Some(0), None, None], false),
            ([None, None, Some(0)], false),
            ([None, Some(0), None], true),
            ([Some(399), Some(0), None], true),
            ([Some(400), Some(0), None], false),
            ([Some(0), Some(0), Some(900)], false),
        ] {
            assert_eq!(
                status_at(times(known), 1000, 600).is_overdue,
                is_overdue,
                "{known:?}"
            );
        }
    }

    #[test]
    fn a_wrong_clock_does_not_hide_a_silent_job() {
        let (own, ahead) = (times([Some(5), Some(1), None]), times([Some(1 << 40); 3]));
        assert_eq!(merged(own, ahead, 1000), own);
        assert_eq!(merged(ahead, own, 1000), own);
    }
}
