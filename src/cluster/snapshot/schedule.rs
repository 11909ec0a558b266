//! Decides when this node writes a scheduled snapshot file (`cluster.snapshots`).
//!
//! A [regular file](crate::snapshot::schedule::retention::FileKind) is due when no responding
//! member has one that is younger than the interval. Members announce the time of their latest file
//! to each other. The member whose own latest file is the oldest writes the next one, so members
//! with separate directories take turns. A member that fails to write leaves its turn to the others
//! for a while. Nothing is replicated: after a restart, the names of the files are all that a node
//! needs.
//!
//! Between two regular files, the member with the newest one saves each change of what a restore
//! loads in an early file. Early files count neither for the interval nor for `keep`, and members
//! don't announce them.
//!
//! The scheduler reads its newest file to learn which keys have a backup. It also looks for files
//! of a [predecessor cluster](crate::snapshot::schedule::predecessor).

mod bucket;
mod directory;
mod failures;
mod node;
mod offer;
mod operations;
mod pause;
mod predecessor;
mod refresh;
mod retention;
mod shortage;
mod storage;
mod turns;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::clock::{BootClock, Clock as _};
use keswick_base::tasks::published::Published;
use keswick_crypto::at_rest::{ClusterId, RootKeyId};
use keswick_keystore::bucket::Bucket;
use keswick_raft::{RaftHandle, SnapshotStatus};
use keswick_state_machine::{RestoredDigest, State};
use keswick_storage::NodeId;
use keswick_wire::diagnosis::{BucketEncryption, ScheduledSnapshots, SnapshotFile};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use self::bucket::SnapshotBucket;
use self::directory::SnapshotDirectory;
use self::failures::Failure;
use self::node::SnapshotNode;
pub use self::offer::OfferedSnapshots;
use self::operations::FileOperations;
pub(crate) use self::pause::job_silence_max;
#[cfg(debug_assertions)]
pub use self::pause::override_early_pause_for_tests;
use self::predecessor::PredecessorSearch;
pub use self::retention::scheduled_snapshot_time;
use self::retention::{CleanupFailure, ClusterSnapshots, FileKind, SnapshotFileError};
use self::shortage::SpaceFor;
use self::storage::SnapshotStorage;
use crate::root_key::seals::RecordSealer;
use crate::snapshot::coverage::BackupCoverage;

/// Longest time for which a node doesn't try again after a failure.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

/// Time after which a file operation counts as failed, so that another member takes over.
const FILE_OPERATION_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Where scheduled snapshots are written.
#[derive(Clone)]
pub enum SnapshotDestination {
    /// An existing directory.
    Directory(PathBuf),
    /// A folder in an existing bucket.
    Bucket(Arc<dyn Bucket>),
}

/// The settings in `cluster.snapshots`.
#[derive(Clone)]
pub struct SnapshotSchedule {
    /// Directory or bucket for the files.
    pub destination: SnapshotDestination,
    /// Time between two files of the cluster.
    pub interval: Duration,
    /// Number of files to keep in the directory or bucket, at least 1.
    pub keep: usize,
}

/// A file that this node has written.
#[derive(Clone, Copy)]
struct WrittenFile {
    /// Unix time in the name of the file.
    time: i64,
    /// Time on the [`BootClock`] up to which the file has all acknowledged changes.
    as_of: Duration,
}

/// A file that this node has decided to write.
struct PlannedFile {
    kind: FileKind,
    state: State,
    /// Time on the [`BootClock`] up to which `state` has all acknowledged changes.
    as_of: Duration,
}

/// What the scheduler has learned by reading its newest verified file. That file is the *covered
/// file*: the keys in it count as backed up.
#[derive(Default)]
struct CoveredFile {
    /// Path and size of the file, or `None` if no file has been read.
    path_and_size: Option<(String, u64)>,
    /// Digest of the file, or `None` if no file has been read.
    digest: Option<RestoredDigest>,
    /// Whether this node could not restore the file.
    is_unusable: bool,
    /// The cluster's only root key when the file was read, or `None` during a rotation.
    cluster_root_key: Option<RootKeyId>,
    /// Whether the file needs another root key than `cluster_root_key`.
    is_outdated: bool,
    /// Set if the object store may encrypt the file with a key of this very cluster. The file would
    /// then be unreadable once the cluster is lost.
    bucket_encryption: Option<BucketEncryption>,
}

impl CoveredFile {
    /// Returns whether the file can be restored with the cluster's current root key.
    fn is_restorable(&self) -> bool {
        !self.is_outdated && !self.is_unusable
    }
}

/// The files in the directory or bucket, newest first.
struct Listing {
    /// Unix time of the listing.
    listed_at: i64,
    files: Vec<SnapshotFile>,
}

/// Writes this node's share of the scheduled snapshot files.
pub struct SnapshotScheduler<N = RaftHandle> {
    node: N,
    seals: Arc<RecordSealer>,
    /// The node's data directory, whose disk the files must not fill.
    data: PathBuf,
    /// Facts for metrics and `kes diagnose`. `None` without a schedule.
    overview: Published<Option<ScheduledSnapshots>>,
    coverage: BackupCoverage,
    /// The files that backup jobs can copy from this node.
    offered: OfferedSnapshots,
    last_written: Option<WrittenFile>,
    covered_file: CoveredFile,
    /// The last listing, or `None` if the files have changed since.
    listing: Option<Listing>,
    /// What this node announces to the other members.
    status: SnapshotStatus,
    /// Whether the node's last attempt to get the latest state from a quorum has failed.
    has_lost_quorum: bool,
    /// Whether the cluster had never stored anything when a file was last due.
    is_cluster_unused: bool,
    /// The last failure to list or write files. It is cleared when a listing shows that it is over.
    failure: Option<Failure>,
    /// Whether the last attempt to list the directory failed.
    has_listing_failed: bool,
    /// Name of a file that this node has written, but that the listing then lacked. It is cleared
    /// together with `failure`.
    unlisted_file: Option<String>,
    /// An older file that the last cleanup failed to check or remove. It is cleared when that file
    /// is gone.
    cleanup_failure: Option<CleanupFailure>,
    /// Seconds to add to this node's clock to get the time of most members. Files are named and
    /// listed with that time, because in a shared directory one wrong clock would otherwise make
    /// old files look new.
    clock_correction: i64,
    /// Result of the last search for a predecessor, or `None` if a search is due.
    predecessor: Option<PredecessorSearch>,
    /// When the removal of older files has last failed to free enough space.
    shortage_seen_at: Option<Instant>,
    /// Runs the blocking file operations on their own threads.
    operations: FileOperations,
}

impl<N: SnapshotNode> SnapshotScheduler<N> {
    /// Creates the scheduler of the node with the data directory `data`. It publishes its results
    /// in `overview`, and the keys of its latest file in `coverage`.
    pub fn new(
        node: N,
        seals: Arc<RecordSealer>,
        data: PathBuf,
        overview: Published<Option<ScheduledSnapshots>>,
        coverage: BackupCoverage,
    ) -> Self {
        Self {
            node,
            seals,
            data,
            overview,
            offered: OfferedSnapshots::new(coverage.clone()),
            coverage,
            last_written: None,
            covered_file: CoveredFile::default(),
            listing: None,
            status: SnapshotStatus::default(),
            has_lost_quorum: false,
            is_cluster_unused: false,
            failure: None,
            has_listing_failed: false,
            unlisted_file: None,
            cleanup_failure: None,
            clock_correction: 0,
            predecessor: None,
            shortage_seen_at: None,
            operations: FileOperations::default(),
        }
    }

    /// Returns the handle with which backup jobs get this node's files.
    pub fn offered(&self) -> OfferedSnapshots {
        self.offered.clone()
    }

    /// Writes files according to `schedule`, which a reload may change. Never returns.
    pub async fn run(mut self, schedule: Published<Option<SnapshotSchedule>>) {
        let mut current = schedule.load_full();
        loop {
            let former = std::mem::replace(&mut current, schedule.load_full());
            // A reload may have changed the destination, so drop what is known about its files.
            if !Arc::ptr_eq(&former, &current) {
                self.listing = None;
                self.predecessor = None;
            }

            let has_schedule = current.is_some();
            let (Some(current), Some(cluster)) = (&*current, self.node.cluster_id()) else {
                // The node has no schedule, or no cluster yet. Report no files until that changes.
                self.node.announce(None);
                self.overview.publish(None);
                if has_schedule {
                    self.offered.report_not_listed_yet();
                } else {
                    self.offered.report_no_schedule();
                }
                self.update_coverage(None).await;
                sleep(Duration::from_secs(1)).await;
                continue;
            };
            self.check(current, cluster).await;
            self.search_predecessor(current).await;

            // Add jitter. If two members begin a file at the same time, each may see the other's
            // announcement and skip its own file. Without jitter they could do so again and again.
            let pause = (current.interval / 10)
                .min(pause::check_interval_max())
                .mul_f64(0.5 + fastrand::f64() / 2.0);
            self.pause_until(Instant::now() + pause, cluster).await;
        }
    }

    /// Waits until `end`, or until a restore has changed the cluster's ID from `cluster` to another
    /// one. The restored cluster has other files, so the cached listing and search result are then
    /// dropped.
    async fn pause_until(&mut self, end: Instant, cluster: ClusterId) {
        while self.node.cluster_id() == Some(cluster) {
            match end.saturating_duration_since(Instant::now()) {
                Duration::ZERO => return,
                remaining => sleep(remaining.min(Duration::from_millis(500))).await,
            }
        }

        self.listing = None;
        self.predecessor = None;
    }

    /// Looks for a snapshot of an earlier cluster that has keys which this cluster lacks.
    ///
    /// If the search finds nothing, it is not repeated, because an earlier cluster writes no more
    /// files. If it finds a file, it is repeated, so that the warning ends when the keys are back
    /// or the file is gone.
    async fn search_predecessor(&mut self, schedule: &SnapshotSchedule) {
        let last_search = self.predecessor.clone();
        let has_no_predecessor = last_search
            .as_ref()
            .is_some_and(|search| search.found.is_none());
        if self.has_listing_failed || has_no_predecessor {
            return;
        }
        let Some(state) = self.node.confirmed_state().await else {
            return;
        };

        let storage = self.storage(&schedule.destination);
        let seals = Arc::clone(&self.seals);
        let run_search = move || {
            // `repeat` searches again only if something has changed since `previous`.
            let previous = last_search.unwrap_or_default();
            // Hide an error from `run_file_operation`. The files of another cluster may be
            // unreadable, which must not count as a failure of this cluster's snapshots.
            Ok(previous.repeat(&*storage, &state, &seals).ok())
        };
        let result = self
            .run_file_operation(FILE_OPERATION_TIMEOUT, run_search)
            .await;
        // After a timeout or an error, keep the last result.
        let Some(search) = result.flatten() else {
            return;
        };

        let overview = Option::clone(&self.overview.load());
        self.overview
            .publish(overview.map(|overview| ScheduledSnapshots {
                predecessor: search.found.clone(),
                ..overview
            }));
        self.predecessor = Some(search);
    }

    /// Runs one round of the schedule: frees disk space, refreshes what is known about the files
    /// and the other members, and writes a regular or an early file if it is this node's turn.
    async fn check(&mut self, schedule: &SnapshotSchedule, cluster: ClusterId) {
        let snapshots = ClusterSnapshots {
            storage: self.storage(&schedule.destination),
            cluster,
            retain_count: schedule.keep,
            record: self.coverage.record.clone(),
        };
        self.operations
            .set_destination(snapshots.storage.to_string());

        self.free_space(&snapshots).await;
        let others = self.refresh_and_exchange_status(schedule, &snapshots).await;
        // The ages of the files were computed with the former clock correction. If it changes,
        // leave the decision to the next check.
        let has_correction_changed = self.update_clock_correction(&others);
        if has_correction_changed || self.is_backing_off(schedule) {
            return;
        }

        if let Some(file) = self.choose_file(&others, cluster).await {
            self.write_if_still_needed(file, schedule, &snapshots).await;
        }
    }

    /// Decides whether this node writes a regular file or an early one. Returns `None` if no file
    /// is needed, or if it is another member's turn.
    async fn choose_file(
        &mut self,
        others: &[(NodeId, SnapshotStatus)],
        cluster: ClusterId,
    ) -> Option<PlannedFile> {
        let is_due = self.is_due(others);
        let may_write_early = !is_due && self.may_write_early(others);
        // A node that has lost its quorum requests the state in any case, to find out whether the
        // quorum is back.
        let needs_state = is_due || may_write_early || self.has_lost_quorum;
        if !needs_state {
            return None;
        }

        // Read the clock first, so that the state has every change that was acknowledged before
        // `as_of`.
        let as_of = BootClock.elapsed();
        let state = self.fetch_state_and_announce(cluster).await?;

        let kind = if is_due && self.is_own_turn(others) {
            FileKind::Regular
        } else if may_write_early && self.needs_early_file(&state).await {
            FileKind::Early
        } else {
            return None;
        };
        Some(PlannedFile { kind, state, as_of })
    }

    /// Writes `file`, unless it is a regular one and another member has begun one in the meantime.
    async fn write_if_still_needed(
        &mut self,
        file: PlannedFile,
        schedule: &SnapshotSchedule,
        snapshots: &ClusterSnapshots,
    ) {
        let PlannedFile { kind, state, as_of } = file;

        // Announce first and query afterwards, so that of two members that begin a regular file
        // together at least one sees the other.
        self.announce_writing();
        let is_still_needed = kind == FileKind::Early || self.is_due(&self.node.others().await);
        if is_still_needed {
            self.write(kind, snapshots, state, as_of).await;
        }

        // List the files again, and announce that this node has finished writing.
        self.listing = None;
        self.refresh_and_exchange_status(schedule, snapshots).await;
    }

    /// Returns the latest state of `cluster`, or `None` if no file may be written now. Also reports
    /// to the other members whether this node could get that state, and so is able to write.
    async fn fetch_state_and_announce(&mut self, cluster: ClusterId) -> Option<State> {
        let state = self.node.confirmed_state().await;
        self.has_lost_quorum = state.is_none();
        let is_candidate = !self.has_lost_quorum;
        self.announce_not_writing(is_candidate);

        // Write no file for a cluster that has never stored anything. It may be waiting for a
        // restore, and its empty file would look like the latest snapshot of the old cluster.
        self.is_cluster_unused = state.as_ref().is_some_and(State::is_unused);
        if self.is_cluster_unused {
            return None;
        }

        // A restore may have replaced the cluster in the meantime.
        state.filter(|state| state.cluster_id() == Some(cluster))
    }

    /// Removes older files if they take the space that the node needs. Pauses after an attempt that
    /// was not enough, because each one reads the remaining files.
    async fn free_space(&mut self, snapshots: &ClusterSnapshots) {
        if !self.node.is_short_of_space() {
            self.shortage_seen_at = None;
            return;
        }
        let is_backing_off = self
            .shortage_seen_at
            .is_some_and(|at| at.elapsed() < RETRY_PAUSE_MAX);
        if is_backing_off || self.has_listing_failed {
            return;
        }

        let snapshots = snapshots.clone();
        let seals = Arc::clone(&self.seals);
        let state = self.node.local_state();
        let now = self.node.now() + self.clock_correction;
        let has_space = self
            .run_file_operation(FILE_OPERATION_TIMEOUT, move || {
                let mut files = snapshots.list()?;
                Ok(snapshots.make_space(SpaceFor::Database, &mut files, &state, &seals, now))
            })
            .await;
        self.shortage_seen_at = (has_space != Some(true)).then(Instant::now);
    }

    /// Adds a file with `state` to the `snapshots`, or records the failure. `as_of` is the time of
    /// the state on the [`BootClock`].
    async fn write(
        &mut self,
        kind: FileKind,
        snapshots: &ClusterSnapshots,
        state: State,
        as_of: Duration,
    ) {
        let snapshots = snapshots.clone();
        let seals = Arc::clone(&self.seals);
        let now = self.node.now() + self.clock_correction;

        let result = self
            .run_file_operation(FILE_OPERATION_TIMEOUT, move || {
                snapshots.add(kind, &state, &seals, now)
            })
            .await;
        // `Some` means that the file was written. It holds the error, if any, from removing the
        // oldest files afterwards.
        if let Some(cleanup_failure) = result {
            self.cleanup_failure = cleanup_failure;
            self.last_written = Some(WrittenFile { time: now, as_of });
        }
    }

    fn storage(&self, destination: &SnapshotDestination) -> Arc<dyn SnapshotStorage> {
        match destination {
            SnapshotDestination::Directory(path) => Arc::new(SnapshotDirectory {
                path: path.clone(),
                data: self.data.clone(),
                node: self.node.id(),
                watch: self.node.watch_memory(),
            }),
            SnapshotDestination::Bucket(bucket) => Arc::new(SnapshotBucket {
                bucket: Arc::clone(bucket),
                runtime: Handle::current(),
                watch: self.node.watch_memory(),
            }),
        }
    }

    /// Tells the other members that this node is not writing, and whether it expects that it can
    /// write the next file.
    fn announce_not_writing(&mut self, is_candidate: bool) {
        self.status.is_candidate = is_candidate;
        self.status.is_writing = false;
        self.node.announce(Some(self.status));
    }

    /// Tells the other members that this node is about to write a file.
    fn announce_writing(&mut self) {
        self.status.is_candidate = true;
        self.status.is_writing = true;
        self.node.announce(Some(self.status));
    }

    /// Runs `work`, which uses the directory or bucket, on its own thread. If `work` fails or takes
    /// longer than `limit`, records the failure and returns `None`.
    async fn run_file_operation<T: Send + 'static>(
        &mut self,
        limit: Duration,
        work: impl FnOnce() -> Result<T, SnapshotFileError> + Send + 'static,
    ) -> Option<T> {
        self.operations
            .run(limit, work)
            .await
            .inspect_err(|error| self.record_failure(error))
            .ok()
    }
}

#[cfg(test)]
mod tests;
