//! Lists the snapshot files, reads the newest one, and publishes the results to the other members,
//! to backup jobs, and for metrics and `kes diagnose`.
//!
//! A file is *verified* if it was read back after it was written. The newest verified file becomes
//! the [covered file](crate::snapshot::schedule::CoveredFile). It is *unusable* if this node can't
//! open it.
//!
//! The times in file names are in *cluster time*, which is the median of the members' clocks. That
//! is this node's clock plus `clock_correction`.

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
    FILE_OPERATION_TIMEOUT, Listing, SnapshotDestination, SnapshotSchedule, SnapshotScheduler,
    pause,
};

/// Longest time for which the listing of a bucket is reused. Object stores charge for each listing.
const BUCKET_LISTING_AGE_MAX: Duration = Duration::from_secs(60);

/// Maximum number of files in a node's report.
const LISTED_FILES_MAX: usize = 200;

impl<N: SnapshotNode> SnapshotScheduler<N> {
    /// Lists the files, queries the other members, and publishes the results. Returns the status
    /// that each other member has announced, with the time of its latest file.
    pub(super) async fn refresh_and_exchange_status(
        &mut self,
        schedule: &SnapshotSchedule,
        snapshots: &ClusterSnapshots,
    ) -> Vec<(NodeId, SnapshotStatus)> {
        let listing = self.list(schedule, snapshots).await;
        let has_listing_recovered = self.has_listing_failed && listing.is_some();
        self.has_listing_failed = listing.is_none();
        let mut files = listing.unwrap_or_default();
        let now = self.node.now();
        let cluster_now = now + self.clock_correction;

        // Read the newest file. Remember the root key, because `update_coverage` replaces it.
        let newest = newest_verified(&files, cluster_now).cloned();
        let former_root_key = self.covered_file.cluster_root_key;
        self.update_coverage(newest.as_ref().map(|file| (snapshots, file)))
            .await;
        let has_root_key_changed = self.covered_file.cluster_root_key != former_root_key;
        if self.covered_file.is_unusable
            && let Some(newest) = &newest
        {
            mark_as_unreadable(&mut files, newest);
        }

        // Publish the results.
        let last_regular_time = self.last_regular_time(&files, cluster_now);
        let backup = newest.filter(|file| self.counts_as_backup(file, cluster_now));
        let backup_time = backup.as_ref().map(|file| self.local_time(file.time));
        self.clear_resolved_failures(&files, backup_time, has_listing_recovered);
        self.offer(schedule, snapshots.cluster, &files, backup);
        self.announce_status(schedule, last_regular_time, now);

        let others = self.node.others().await;
        let expected_since = self.files_expected_since(now, has_root_key_changed);
        self.publish_overview(
            schedule,
            snapshots.cluster,
            files,
            &others,
            expected_since,
            now,
        );
        others
    }

    /// Converts a cluster time to the time on this node's clock.
    fn local_time(&self, cluster_time: i64) -> i64 {
        cluster_time - self.clock_correction
    }

    /// Returns whether the covered file `newest` is a backup: it can be restored, and its time is
    /// not in the future.
    fn counts_as_backup(&self, newest: &SnapshotFile, cluster_now: i64) -> bool {
        self.covered_file.is_restorable() && plausible_time(newest, cluster_now).is_some()
    }

    /// Returns the local time of the last
    /// [regular file](crate::snapshot::schedule::retention::FileKind). `None` makes the next one
    /// due now.
    fn last_regular_time(&self, files: &[SnapshotFile], cluster_now: i64) -> Option<i64> {
        // A file that can't be restored is no backup, and must not postpone the next one.
        if !self.covered_file.is_restorable() {
            return None;
        }

        let regular = files
            .iter()
            .filter(|file| FileKind::of(file) == FileKind::Regular);
        let time = plausible_time(newest_verified(regular, cluster_now)?, cluster_now)?;
        Some(self.local_time(time))
    }

    /// Reports to the other members when the last regular file was written, and whether this node
    /// expects to be able to write the next one.
    fn announce_status(
        &mut self,
        schedule: &SnapshotSchedule,
        last_regular_time: Option<i64>,
        now: i64,
    ) {
        self.status = SnapshotStatus {
            interval_seconds: schedule.interval.as_secs(),
            latest: last_regular_time,
            checked_at: now,
            ..self.status
        };

        let can_write_next_file = !self.is_backing_off(schedule) && !self.has_lost_quorum;
        self.announce_not_writing(can_write_next_file);
    }

    /// Returns the Unix time since which the cluster should have had a file. As long as it has
    /// none, metrics and `kes diagnose` measure the age of the backup from this time.
    ///
    /// The time starts again while the cluster is empty and needs no file, and when a new root key
    /// invalidates the existing files.
    fn files_expected_since(&self, now: i64, has_root_key_changed: bool) -> i64 {
        let previous = (**self.overview.load())
            .as_ref()
            .map(|overview| overview.since);
        match previous {
            Some(since) if !self.is_cluster_unused && !has_root_key_changed => since,
            _ => now,
        }
    }

    /// Publishes the facts for metrics and `kes diagnose`.
    fn publish_overview(
        &self,
        schedule: &SnapshotSchedule,
        cluster: ClusterId,
        files: Vec<SnapshotFile>,
        others: &[(NodeId, SnapshotStatus)],
        expected_since: i64,
        now: i64,
    ) {
        let more_files = files.len().saturating_sub(LISTED_FILES_MAX);
        let with_lost_keys = files
            .iter()
            .filter(|file| file.state == SnapshotState::LostKeys);
        let unverified = files
            .iter()
            .filter(|file| file.state == SnapshotState::Unverified);
        // The listing has omitted a file that this node wrote, so it may omit others too.
        let is_listing_incomplete = self.unlisted_file.is_some();

        // This includes the files of the other members.
        let newest_file_age = self.youngest_age(others);

        self.overview.publish(Some(ScheduledSnapshots {
            interval: self.status.interval_seconds,
            latest: newest_file_age.map(|age| now.saturating_sub_unsigned(age)),
            since: expected_since,
            directory: match &schedule.destination {
                SnapshotDestination::Directory(path) => path.display().to_string(),
                SnapshotDestination::Bucket(bucket) => bucket.url().to_owned(),
            },
            error: self.failure.as_ref().map(|failure| failure.message.clone()),
            cleanup_error: self
                .cleanup_failure
                .as_ref()
                .map(|failure| failure.message.clone()),
            files_are_unknown: self.has_listing_failed || is_listing_incomplete,
            cluster_id: Some(cluster.to_string()),
            files_with_lost_keys: with_lost_keys.count(),
            unverified_files: unverified.clone().count(),
            unverified_bytes: unverified.map(|file| file.bytes).sum(),
            files: files.into_iter().take(LISTED_FILES_MAX).collect(),
            more_files,
            bucket_encryption: self.covered_file.bucket_encryption.clone(),
            // Path of a file of an earlier cluster, with keys that this cluster lacks.
            predecessor: self
                .predecessor
                .as_ref()
                .and_then(|search| search.found.clone()),
        }));
    }

    /// Lists the files, newest first, or reuses a recent listing of a bucket. If the listing fails,
    /// records the failure and returns `None`.
    async fn list(
        &mut self,
        schedule: &SnapshotSchedule,
        snapshots: &ClusterSnapshots,
    ) -> Option<Vec<SnapshotFile>> {
        // The maximum age of zero means that the listing of a directory is never reused.
        let (age_max, timeout) = match schedule.destination {
            SnapshotDestination::Directory(_) => (Duration::ZERO, HUNG_DISK_TIME),
            SnapshotDestination::Bucket(_) => (
                (schedule.interval / 10).min(BUCKET_LISTING_AGE_MAX),
                FILE_OPERATION_TIMEOUT,
            ),
        };

        let snapshots = snapshots.clone();
        let now = self.node.now();
        let is_recent = |listing: &Listing| now.abs_diff(listing.listed_at) < age_max.as_secs();
        if !self.listing.as_ref().is_some_and(is_recent) {
            let cluster = snapshots.cluster;
            let files = self
                .operations
                .list(cluster, timeout, move || snapshots.list())
                .await
                .inspect_err(|error| self.record_failure(error))
                .ok();
            self.listing = files.map(|files| Listing {
                listed_at: now,
                files,
            });
        }

        self.listing.as_ref().map(|listing| listing.files.clone())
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
        let newest = newest.zip(self.covered_file.digest).map(|(file, digest)| {
            // Only the node that has written the file knows up to which time it has all changes.
            let complete_as_of = self
                .last_written
                .filter(|written| written.time == file.time)
                .map(|written| written.as_of);
            Arc::new(NewestFile::new(file, digest, complete_as_of))
        });

        self.offered.publish(Offer {
            destination: schedule.destination.clone(),
            runtime: Handle::current(),
            cluster,
            files: files.to_vec(),
            newest,
            error: self.failure.as_ref().map(|failure| failure.message.clone()),
            lag_max: pause::lag_max(&self.node.local_state()),
            // A failed listing has no files, but their contents must not be forgotten.
            contents: if self.has_listing_failed {
                Vec::new()
            } else {
                self.coverage.record.contents(files)
            },
        });
    }

    /// Reads the file `newest` from its storage, and makes it the covered file. `self.coverage`
    /// gets the keys that now count as backed up, and `self.covered_file` gets the other findings.
    ///
    /// Does nothing if neither the file nor the root key has changed since the last call.
    pub(super) async fn update_coverage(
        &mut self,
        newest: Option<(&ClusterSnapshots, &SnapshotFile)>,
    ) {
        let path_and_size =
            newest.map(|(snapshots, file)| (snapshots.storage.path_of(&file.name), file.bytes));
        // This is `None` during a rotation, in which the cluster has several root keys.
        let cluster_root_key = sole_root_key(&self.node.local_state());
        let former_root_key =
            std::mem::replace(&mut self.covered_file.cluster_root_key, cluster_root_key);
        if former_root_key == cluster_root_key && self.covered_file.path_and_size == path_and_size {
            return;
        }

        let inspection = match newest {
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
        self.covered_file.path_and_size = if inspection.is_some() {
            path_and_size
        } else {
            None
        };
        let LatestFile {
            keys,
            digest,
            encryption: encryption_warning,
            root_key: file_root_key,
        } = inspection.unwrap_or_default();

        self.covered_file.digest = digest;
        if let (Some((_, file)), Some(digest)) = (newest, digest) {
            self.coverage
                .record
                .add_content(&file.name, digest, /* superseded_at */ None);
        }

        // A file is outdated if it needs a root key that has been replaced, and may be lost. No
        // file is outdated during a rotation.
        self.covered_file.is_outdated =
            cluster_root_key.is_some() && file_root_key != cluster_root_key;
        self.covered_file.is_unusable = newest.is_some() && keys.is_none();
        let saved_keys = if self.covered_file.is_outdated {
            None
        } else {
            keys
        };
        self.coverage.set_scheduled(saved_keys.unwrap_or_default());

        // Warn once if the bucket may encrypt the file with a key of this very cluster.
        if let Some(warning) = &encryption_warning
            && self.covered_file.bucket_encryption.as_ref() != Some(warning)
        {
            tracing::warn!("{warning}");
        }
        self.covered_file.bucket_encryption = encryption_warning;
    }
}

/// Shows `unreadable` among the `files` as not verified, because this node has failed to read it.
fn mark_as_unreadable(files: &mut [SnapshotFile], unreadable: &SnapshotFile) {
    if let Some(file) = files.iter_mut().find(|file| **file == *unreadable) {
        file.state = SnapshotState::NotReadBack;
    }
}
