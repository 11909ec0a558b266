//! Lists the snapshot files, reads the newest one, and publishes the results to the other members,
//! to backup jobs, and for metrics and `kes diagnose`.
//!
//! The newest verified file is the *covered file*, whose keys count as backed up. It is *unusable*
//! if this node can't restore it, and *outdated* if it needs a root key that has been replaced.
//!
//! A *regular* file is the one that is due once per interval. A file is *verified* if it was read
//! back after it was written.
//!
//! The times of files follow the clocks of most members. Adding `clock_correction` converts a time
//! on this node's clock into such a time, and subtracting it converts back.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::HUNG_DISK_TIME;
use keswick_crypto::at_rest::ClusterId;
use keswick_raft::SnapshotStatus;
use keswick_storage::NodeId;
use keswick_wire::diagnosis::{ScheduledSnapshots, SnapshotFile, SnapshotState};
use tokio::runtime::Handle;

use super::node::SnapshotNode;
use super::offer::{NewestFile, Offer};
use super::retention::{
    ClusterSnapshots, FileKind, LatestFile, newest_verified, plausible_time, sole_root_key,
};
use super::{
    FILE_OPERATION_TIMEOUT, SnapshotDestination, SnapshotSchedule, SnapshotScheduler, pause,
};

/// Longest time for which the listing of a bucket is reused. Object stores charge for each listing.
const BUCKET_LISTING_AGE_MAX: Duration = Duration::from_secs(60);

/// Maximum number of files in a node's report.
const LISTED_FILES_MAX: usize = 200;

impl<N: SnapshotNode> SnapshotScheduler<N> {
    /// Lists the files, queries the other members, and publishes the results. Returns the members'
    /// announcements.
    pub(super) async fn refresh(
        &mut self,
        schedule: &SnapshotSchedule,
        snapshots: &ClusterSnapshots,
    ) -> Vec<(NodeId, SnapshotStatus)> {
        let files = self.list(schedule, snapshots).await;
        let now = self.node.now();
        let correction = self.clock_correction;
        let members_now = now + correction;
        let is_readable_again = self.is_unreadable && files.is_some();
        self.is_unreadable = files.is_none();
        let mut files = files.unwrap_or_default();

        let newest = newest_verified(&files, members_now).cloned();
        // Remember the root key, because `update_coverage` replaces `self.root_key`.
        let former_root_key = self.root_key;
        self.update_coverage(newest.as_ref().map(|file| (snapshots, file)))
            .await;

        // `latest` decides when the next regular file is due, and `None` makes it due now. An
        // outdated file doesn't count, because the former root key may be lost.
        let mut latest = if self.is_covered_file_outdated {
            None
        } else {
            latest_regular_time(&files, members_now).map(|time| time - correction)
        };

        // A file that can't be restored is no backup, and must not postpone the next one.
        if self.is_covered_file_unusable
            && let Some(file) = files
                .iter_mut()
                .find(|file| Some(&**file) == newest.as_ref())
        {
            file.state = SnapshotState::NotReadBack;
            latest = None;
        }

        let is_backup = !self.is_covered_file_outdated && !self.is_covered_file_unusable;
        let newest_usable =
            newest.filter(|file| is_backup && plausible_time(file, members_now).is_some());
        let usable_since = newest_usable.as_ref().map(|file| file.time - correction);
        self.end_failures(&files, usable_since, is_readable_again);
        self.offer(schedule, snapshots.cluster, &files, newest_usable);

        self.status = SnapshotStatus {
            interval_seconds: schedule.interval.as_secs(),
            latest,
            checked_at: now,
            ..self.status
        };
        // A candidate is a member that expects to be able to write the next file. This node is not
        // a candidate shortly after a failure, or while it can't get the cluster's latest state.
        let is_candidate = !self.is_backing_off(schedule) && !self.is_cut_off;
        self.announce_idle(is_candidate);

        let more_files = files.len().saturating_sub(LISTED_FILES_MAX);
        let with_lost_keys = files
            .iter()
            .filter(|file| file.state == SnapshotState::LostKeys);
        let unverified = files
            .iter()
            .filter(|file| file.state == SnapshotState::Unverified);

        let others = self.node.others().await;

        // `since` is the time from which files are expected. It starts again while the cluster has
        // never stored anything, and when the root key changes.
        let previous_since = (**self.overview.load())
            .as_ref()
            .map(|overview| overview.since);
        let since = match previous_since {
            Some(since) if !self.is_unused && self.root_key == former_root_key => since,
            _ => now,
        };

        self.overview.publish(Some(ScheduledSnapshots {
            interval: self.status.interval_seconds,
            latest: self
                .youngest_age(&others)
                .map(|age| now.saturating_sub_unsigned(age)),
            since,
            directory: match &schedule.destination {
                SnapshotDestination::Directory(path) => path.display().to_string(),
                SnapshotDestination::Bucket(bucket) => bucket.url().to_owned(),
            },
            error: self.failure.as_ref().map(|failure| failure.message.clone()),
            cleanup_error: self
                .cleanup_failure
                .as_ref()
                .map(|failure| failure.message.clone()),
            files_are_unknown: self.is_unreadable || self.unlisted_file.is_some(),
            cluster_id: Some(snapshots.cluster.to_string()),
            files_with_lost_keys: with_lost_keys.count(),
            unverified_files: unverified.clone().count(),
            unverified_bytes: unverified.map(|file| file.bytes).sum(),
            files: files.into_iter().take(LISTED_FILES_MAX).collect(),
            more_files,
            bucket_encryption: self.bucket_encryption.clone(),
            predecessor: self.predecessor.clone().unwrap_or_default().found,
        }));

        others
    }

    /// Lists the files, newest first, or reuses a recent listing of a bucket. Returns `None` after
    /// a recorded failure.
    async fn list(
        &mut self,
        schedule: &SnapshotSchedule,
        snapshots: &ClusterSnapshots,
    ) -> Option<Vec<SnapshotFile>> {
        // The maximum age of zero means that the listing of a directory is never reused.
        let (age_max, limit) = match schedule.destination {
            SnapshotDestination::Directory(_) => (Duration::ZERO, HUNG_DISK_TIME),
            SnapshotDestination::Bucket(_) => (
                (schedule.interval / 10).min(BUCKET_LISTING_AGE_MAX),
                FILE_OPERATION_TIMEOUT,
            ),
        };

        let snapshots = snapshots.clone();
        let now = self.node.now();
        let is_recent = |(listed_at, _): &(i64, _)| now.abs_diff(*listed_at) < age_max.as_secs();
        if !self.listing.as_ref().is_some_and(is_recent) {
            let cluster = snapshots.cluster;
            let files = self
                .operations
                .list(cluster, limit, move || snapshots.list())
                .await
                .inspect_err(|error| self.record_failure(error))
                .ok();
            self.listing = files.map(|files| (now, files));
        }

        self.listing.as_ref().map(|(_, files)| files.clone())
    }

    /// Offers the listed `files` to backup jobs, which copy them from the members. `newest` is the
    /// covered file, or `None` if there is none that counts as a backup.
    fn offer(
        &self,
        schedule: &SnapshotSchedule,
        cluster: ClusterId,
        files: &[SnapshotFile],
        newest: Option<SnapshotFile>,
    ) {
        let newest = newest.map(|file| {
            let as_of = self
                .last_written
                .filter(|(time, _)| *time == file.time)
                .map(|(_, as_of)| as_of);
            Arc::new(NewestFile::new(file, self.coverage.scheduled(), as_of))
        });

        self.offered.publish(Offer {
            destination: schedule.destination.clone(),
            runtime: Handle::current(),
            cluster,
            files: files.to_vec(),
            newest,
            error: self.failure.as_ref().map(|failure| failure.message.clone()),
            lag_max: pause::lag_max(self.write_duration),
        });
    }

    /// Makes `newest` the covered file, and reads its keys into `coverage`. An unusable or outdated
    /// file counts as empty. Also updates `root_key`, `bucket_encryption` and the flags of the
    /// covered file.
    ///
    /// Does nothing if neither the file nor the root key has changed since the last call.
    pub(super) async fn update_coverage(
        &mut self,
        newest: Option<(&ClusterSnapshots, &SnapshotFile)>,
    ) {
        let path_and_size =
            newest.map(|(snapshots, file)| (snapshots.storage.path_of(&file.name), file.bytes));
        let root_key = sole_root_key(&self.node.local_state());
        let former_root_key = std::mem::replace(&mut self.root_key, root_key);
        if former_root_key == root_key && self.covered_file == path_and_size {
            return;
        }

        let latest = match newest {
            Some((snapshots, file)) => {
                let snapshots = snapshots.clone();
                let name = file.name.clone();
                let seals = Arc::clone(&self.seals);
                let state = self.node.local_state();
                self.run_file_operation(FILE_OPERATION_TIMEOUT, move || {
                    Ok(snapshots.inspect_latest(&name, &state, &seals))
                })
                .await
            }
            None => Some(LatestFile::default()),
        };

        // If the operation has failed or timed out, remember no file, so that the next call tries
        // again.
        self.covered_file = if latest.is_some() {
            path_and_size
        } else {
            None
        };
        let LatestFile {
            keys,
            encryption,
            root_key: file_root_key,
        } = latest.unwrap_or_default();

        // `root_key` is `None` during a rotation, in which no file counts as outdated.
        self.is_covered_file_outdated = root_key.is_some() && file_root_key != root_key;
        self.is_covered_file_unusable = newest.is_some() && keys.is_none();
        let saved_keys = if self.is_covered_file_outdated {
            None
        } else {
            keys
        };
        self.coverage.set_scheduled(saved_keys.unwrap_or_default());

        if let Some(encryption) = &encryption
            && self.bucket_encryption.as_ref() != Some(encryption)
        {
            tracing::warn!("{encryption}");
        }
        self.bucket_encryption = encryption;
    }
}

/// Returns the Unix time of the newest verified regular file. Returns `None` if there is no such
/// file, or if its time is in the future.
fn latest_regular_time(files: &[SnapshotFile], now: i64) -> Option<i64> {
    let regular = files
        .iter()
        .filter(|file| FileKind::of(file) == FileKind::Regular);
    plausible_time(newest_verified(regular, now)?, now)
}
