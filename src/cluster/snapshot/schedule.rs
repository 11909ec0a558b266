//! Decides when this node writes a scheduled snapshot file (`cluster.snapshots`).
//!
//! A file is due when no responding member has one that is younger than the interval. It is written
//! by the member whose own latest file is the oldest, so members with separate directories take
//! turns. A member that fails steps back for a while. Nothing is replicated: after a restart, the
//! names of the files are all that a node needs.
//!
//! Between two regular files, the member with the newest one saves new keys and changes of access
//! in an *early* file. Early files count neither for the interval nor for `keep`, and members don't
//! announce them.

mod bucket;
mod directory;
mod offer;
mod operations;
mod pause;
mod predecessor;
mod retention;
mod shortage;
mod storage;

use std::cmp::Reverse;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::clock::{BootClock, Clock as _, Timestamp};
use keswick_base::disk_budget::DiskUse;
use keswick_base::limits::HUNG_DISK_TIME;
use keswick_base::tasks::published::Published;
use keswick_crypto::at_rest::{ClusterId, RootKeyId};
use keswick_keystore::bucket::Bucket;
use keswick_raft::{RaftHandle, SnapshotStatus};
use keswick_state_machine::State;
use keswick_storage::NodeId;
use keswick_wire::diagnosis::{BucketEncryption, ScheduledSnapshots, SnapshotFile, SnapshotState};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use self::bucket::SnapshotBucket;
use self::directory::SnapshotDirectory;
pub use self::offer::OfferedSnapshots;
use self::offer::{NewestFile, Offer};
use self::operations::FileOperations;
#[cfg(debug_assertions)]
pub use self::pause::override_early_pause_for_tests;
use self::predecessor::PredecessorSearch;
pub use self::retention::scheduled_snapshot_time;
use self::retention::{
    CLOCK_TOLERANCE_SECONDS, CleanupFailure, ClusterSnapshots, FileKind, LatestFile,
    SnapshotFileError, newest_verified, plausible_time, sole_root_key,
};
use self::storage::SnapshotStorage;
use crate::root_key::seals::RecordSealer;
use crate::snapshot::coverage::BackupCoverage;

/// Longest time for which the listing of a bucket is reused. Object stores charge for each listing.
const BUCKET_LISTING_AGE_MAX: Duration = Duration::from_secs(60);

/// Longest time for which a node doesn't try again after a failure.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

/// Time after which a file operation counts as failed, so that another member takes over.
const FILE_OPERATION_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Maximum number of early files in one place. They accumulate only if they can't be removed.
const EARLY_FILES_MAX: usize = 100;

/// Number of early files in one place from which only new keys cause another one.
const EARLY_FILES_MAX_WITHOUT_KEYS: usize = EARLY_FILES_MAX / 2;

/// Maximum number of files in a node's report.
const LISTED_FILES_MAX: usize = 200;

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

/// What the scheduler needs from its node.
pub trait SnapshotNode {
    /// Returns the ID of the node.
    fn id(&self) -> NodeId;

    /// Returns the Unix time on the node's clock.
    fn now(&self) -> i64;

    /// Returns the ID of the cluster, or `None` if the node is not part of one.
    fn cluster_id(&self) -> Option<ClusterId>;

    /// Returns the state that the node has applied, which may be outdated.
    fn local_state(&self) -> State;

    /// Returns a state with every acknowledged change, or `None` if the node can't get one now.
    fn confirmed_state(&self) -> impl Future<Output = Option<State>>;

    /// Returns whether the disk of the data directory lacks the space that snapshots must leave.
    fn is_short_of_space(&self) -> bool {
        false
    }

    /// Sets what the node reports to the other members.
    fn announce(&self, status: Option<SnapshotStatus>);

    /// Returns the announcements of the other members that respond.
    fn others(&self) -> impl Future<Output = Vec<(NodeId, SnapshotStatus)>>;
}

impl SnapshotNode for RaftHandle {
    fn id(&self) -> NodeId {
        self.local().view().node_id
    }

    fn now(&self) -> i64 {
        Timestamp::now().seconds
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.local()
            .with_state(State::cluster_id)
            .filter(|_| !self.recovery().is_removed())
    }

    fn local_state(&self) -> State {
        self.local().state()
    }

    async fn confirmed_state(&self) -> Option<State> {
        Some(self.state_with_quorum().await.ok()?.state)
    }

    fn is_short_of_space(&self) -> bool {
        !self.local().has_space_for(DiskUse::ScheduledSnapshot)
    }

    fn announce(&self, status: Option<SnapshotStatus>) {
        self.members().set_snapshot_status(status);
    }

    async fn others(&self) -> Vec<(NodeId, SnapshotStatus)> {
        self.members().snapshot_status_of_members().await
    }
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
    offered: OfferedSnapshots,
    /// Unix time in the name of this node's last file, and the time of its state on the
    /// [`BootClock`].
    last_written: Option<(i64, Duration)>,
    /// Path and size of the file whose keys `coverage` has, or `None` if it has none.
    covered_file: Option<(String, u64)>,
    /// Whether this node has read `covered_file`, and could not restore it.
    is_covered_file_unusable: bool,
    /// The cluster's only root key when `covered_file` was read, or `None` during a rotation.
    root_key: Option<RootKeyId>,
    /// Whether `covered_file` needs another root key than `root_key`.
    is_covered_file_outdated: bool,
    /// Set if the object store may need this cluster to deliver `covered_file`.
    bucket_encryption: Option<BucketEncryption>,
    /// Unix time and result of the last listing, or `None` if the files have changed since.
    listing: Option<(i64, Vec<SnapshotFile>)>,
    status: SnapshotStatus,
    /// Whether the node could not get the latest state at its last attempt.
    is_cut_off: bool,
    /// Whether the cluster had never stored anything when a file was last due.
    is_unused: bool,
    /// Unix time and message of the last failure, if the directory has no newer file.
    failure: Option<(i64, String)>,
    /// Whether the last attempt to list the directory failed.
    is_unreadable: bool,
    /// Name of the new file that the listing lacks, if that is the cause of `failure`.
    unlisted_file: Option<String>,
    /// Failure of the last cleanup, while its file still exists.
    cleanup_failure: Option<CleanupFailure>,
    /// Seconds to add to this node's clock to get the time of most members. Files are named and
    /// listed with that time, because in a shared directory one wrong clock would otherwise make
    /// old files look new.
    clock_correction: i64,
    /// Time that this node took to write and verify its last file.
    write_duration: Duration,
    /// Result of the last search for a predecessor, or `None` if a search is due.
    predecessor: Option<PredecessorSearch>,
    /// When the removal of older files has last failed to free enough space.
    shortage_seen_at: Option<Instant>,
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
            coverage,
            offered: OfferedSnapshots::default(),
            last_written: None,
            covered_file: None,
            root_key: None,
            is_covered_file_outdated: false,
            bucket_encryption: None,
            listing: None,
            status: SnapshotStatus::default(),
            is_cut_off: false,
            is_unused: false,
            failure: None,
            is_unreadable: false,
            unlisted_file: None,
            cleanup_failure: None,
            is_covered_file_unusable: false,
            clock_correction: 0,
            write_duration: Duration::ZERO,
            predecessor: None,
            shortage_seen_at: None,
            operations: FileOperations::default(),
        }
    }

    /// Returns the handle with which backup jobs get this node's files.
    pub fn offered(&self) -> OfferedSnapshots {
        self.offered.clone()
    }

    /// Follows `schedule`, which a reload may change. Never returns.
    pub async fn run(mut self, schedule: Published<Option<SnapshotSchedule>>) {
        let mut current = schedule.load_full();
        loop {
            let former = std::mem::replace(&mut current, schedule.load_full());
            if !Arc::ptr_eq(&former, &current) {
                self.listing = None;
                self.predecessor = None;
            }

            let (Some(current), Some(cluster)) = (&*current, self.node.cluster_id()) else {
                self.node.announce(None);
                self.overview.publish(None);
                self.offered.withdraw(current.is_some());
                self.update_coverage(None).await;
                sleep(Duration::from_secs(1)).await;
                continue;
            };
            self.check(current, cluster).await;
            self.search_predecessor(current).await;

            // The jitter keeps two members from withdrawing at the same time again and again.
            let pause = (current.interval / 10)
                .min(pause::check_interval_max())
                .mul_f64(0.5 + fastrand::f64() / 2.0);
            self.pause_until(Instant::now() + pause, cluster).await;
        }
    }

    /// Waits until `end`, or until a restore has replaced `cluster`. The restored cluster has other
    /// files.
    async fn pause_until(&mut self, end: Instant, cluster: ClusterId) {
        while self.node.cluster_id() == Some(cluster) {
            match end.saturating_duration_since(Instant::now()) {
                Duration::ZERO => return,
                rest => sleep(rest.min(Duration::from_millis(500))).await,
            }
        }

        self.listing = None;
        self.predecessor = None;
    }

    /// Looks for snapshots of an earlier cluster, until a search finds none that is still needed.
    async fn search_predecessor(&mut self, schedule: &SnapshotSchedule) {
        let last = self.predecessor.clone();
        if self.is_unreadable || last.as_ref().is_some_and(|last| last.found.is_none()) {
            return;
        }
        let Some(state) = self.node.confirmed_state().await else {
            return;
        };

        let storage = self.storage(&schedule.destination);
        let seals = Arc::clone(&self.seals);
        let search = move || Ok(last.unwrap_or_default().repeat(&*storage, &state, &seals));
        // After an error, keep the last result. The files of another cluster may be unreadable,
        // which must not count as a failure of this cluster's snapshots.
        let Some(Ok(search)) = self
            .run_file_operation(FILE_OPERATION_TIMEOUT, search)
            .await
        else {
            return;
        };

        let known = Option::clone(&self.overview.load());
        self.overview.publish(known.map(|known| ScheduledSnapshots {
            predecessor: search.found.clone(),
            ..known
        }));
        self.predecessor = Some(search);
    }

    /// Writes a file if one is due and it is this node's turn.
    async fn check(&mut self, schedule: &SnapshotSchedule, cluster: ClusterId) {
        let snapshots = ClusterSnapshots {
            storage: self.storage(&schedule.destination),
            cluster,
            keep: schedule.keep,
        };
        self.operations.set_place(snapshots.storage.to_string());

        self.free_space(&snapshots).await;
        let others = self.refresh(schedule, &snapshots).await;
        if self.update_clock_correction(&others) || self.is_pausing(schedule) {
            return;
        }

        let is_due = self.is_due(&others);
        let may_write_early = !is_due && self.may_write_early(&others);
        if !is_due && !may_write_early && !self.is_cut_off {
            return;
        }

        let as_of = BootClock.elapsed();
        let state = self.node.confirmed_state().await;
        self.is_cut_off = state.is_none();
        self.announce(state.is_some(), false);
        // During a restore, a file of the new, empty cluster would look like the latest snapshot of
        // the old one.
        self.is_unused = state.as_ref().is_some_and(State::is_unused);
        if self.is_unused {
            return;
        }
        let Some(state) = state.filter(|state| state.cluster_id() == Some(cluster)) else {
            return;
        };

        if is_due && self.is_first(&others) {
            // Announce first and query afterwards, so that of two members that begin together at
            // least one sees the other.
            self.announce(true, true);
            if self.is_due(&self.node.others().await) {
                self.write(FileKind::Regular, &snapshots, state, as_of)
                    .await;
            }
        } else if may_write_early && self.needs_early_file(&state).await {
            self.announce(true, true);
            self.write(FileKind::Early, &snapshots, state, as_of).await;
        } else {
            return;
        }

        self.listing = None;
        self.refresh(schedule, &snapshots).await;
    }

    /// Removes older files if they take the space that the node needs. Pauses after an attempt that
    /// was not enough, because each one reads the remaining files.
    async fn free_space(&mut self, snapshots: &ClusterSnapshots) {
        if !self.node.is_short_of_space() {
            self.shortage_seen_at = None;
            return;
        }
        let is_pausing = self
            .shortage_seen_at
            .is_some_and(|at| at.elapsed() < RETRY_PAUSE_MAX);
        if is_pausing || self.is_unreadable {
            return;
        }

        let snapshots = snapshots.clone();
        let seals = Arc::clone(&self.seals);
        let state = self.node.local_state();
        let now = self.node.now() + self.clock_correction;
        let has_space = self.run_file_operation(FILE_OPERATION_TIMEOUT, move || {
            Ok(snapshots.make_space(0, &mut snapshots.list()?, &state, &seals, now))
        });
        self.shortage_seen_at = (has_space.await != Some(true)).then(Instant::now);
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
        let began = Instant::now();

        let added = self.run_file_operation(FILE_OPERATION_TIMEOUT, move || {
            snapshots.add(kind, &state, &seals, now)
        });
        if let Some(cleanup_failure) = added.await {
            self.cleanup_failure = cleanup_failure;
            self.write_duration = began.elapsed();
            self.last_written = Some((now, as_of));
        }
    }

    fn storage(&self, destination: &SnapshotDestination) -> Arc<dyn SnapshotStorage> {
        match destination {
            SnapshotDestination::Directory(path) => Arc::new(SnapshotDirectory {
                path: path.clone(),
                data: self.data.clone(),
                node: self.node.id(),
            }),
            SnapshotDestination::Bucket(bucket) => Arc::new(SnapshotBucket {
                bucket: Arc::clone(bucket),
                runtime: Handle::current(),
            }),
        }
    }

    /// Lists the files, newest first, or reuses a recent listing of a bucket. Returns `None` after
    /// a recorded failure.
    async fn list(
        &mut self,
        schedule: &SnapshotSchedule,
        snapshots: &ClusterSnapshots,
    ) -> Option<Vec<SnapshotFile>> {
        let (age_max, limit) = match schedule.destination {
            SnapshotDestination::Directory(_) => (Duration::ZERO, HUNG_DISK_TIME),
            SnapshotDestination::Bucket(_) => (
                (schedule.interval / 10).min(BUCKET_LISTING_AGE_MAX),
                FILE_OPERATION_TIMEOUT,
            ),
        };

        let snapshots = snapshots.clone();
        let now = self.node.now();
        let is_recent = |(at, _): &(i64, _)| now.abs_diff(*at) < age_max.as_secs();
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

    /// Lists the files, queries the other members, and publishes the results. Returns the members'
    /// announcements.
    async fn refresh(
        &mut self,
        schedule: &SnapshotSchedule,
        snapshots: &ClusterSnapshots,
    ) -> Vec<(NodeId, SnapshotStatus)> {
        let files = self.list(schedule, snapshots).await;
        let now = self.node.now();
        let correction = self.clock_correction;
        let is_readable_again =
            std::mem::replace(&mut self.is_unreadable, files.is_none()) && files.is_some();
        let mut files = files.unwrap_or_default();

        let newest = newest_verified(&files, now + correction).cloned();
        let former_root_key = self.root_key;
        self.update_coverage(newest.as_ref().map(|file| (snapshots, file)))
            .await;

        // The former root key may be lost, so a rotation makes a file due.
        let regular = files
            .iter()
            .filter(|file| FileKind::of(file) == FileKind::Regular);
        let mut latest = newest_verified(regular, now + correction)
            .filter(|_| !self.is_covered_file_outdated)
            .and_then(|file| Some(plausible_time(file, now + correction)? - correction));

        // A file that can't be restored is no backup, and must not postpone the next one.
        if self.is_covered_file_unusable
            && let Some(file) = files
                .iter_mut()
                .find(|file| Some(&**file) == newest.as_ref())
        {
            file.state = SnapshotState::NotReadBack;
            latest = None;
        }

        let newest_usable = newest
            .filter(|_| !self.is_covered_file_outdated && !self.is_covered_file_unusable)
            .filter(|file| plausible_time(file, now + correction).is_some());
        let usable_since = newest_usable.as_ref().map(|file| file.time - correction);
        self.end_failures(&files, usable_since, is_readable_again);
        self.offer(schedule, snapshots.cluster, &files, newest_usable);

        self.status = SnapshotStatus {
            interval_seconds: schedule.interval.as_secs(),
            latest,
            checked_at: now,
            ..self.status
        };
        self.announce(!self.is_pausing(schedule) && !self.is_cut_off, false);

        let more_files = files.len().saturating_sub(LISTED_FILES_MAX);
        let with_lost_keys = files
            .iter()
            .filter(|file| file.state == SnapshotState::LostKeys);
        let unverified = files
            .iter()
            .filter(|file| file.state == SnapshotState::Unverified);

        let others = self.node.others().await;
        self.overview.publish(Some(ScheduledSnapshots {
            interval: self.status.interval_seconds,
            latest: self
                .youngest_age(&others)
                .map(|age| now.saturating_sub_unsigned(age)),
            since: (**self.overview.load())
                .as_ref()
                .filter(|_| !self.is_unused && self.root_key == former_root_key)
                .map_or(now, |known| known.since),
            directory: match &schedule.destination {
                SnapshotDestination::Directory(path) => path.display().to_string(),
                SnapshotDestination::Bucket(bucket) => bucket.url().to_owned(),
            },
            error: self.failure.as_ref().map(|(_, message)| message.clone()),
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

    /// Offers the listed `files` to backup jobs. `newest` is the one whose keys `coverage` has.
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
            error: self.failure.as_ref().map(|(_, message)| message.clone()),
            lag_max: pause::lag_max(self.write_duration),
        });
    }

    /// Ends the failures that the listed `files` show to be over. `latest` is the time of the
    /// newest usable file.
    fn end_failures(
        &mut self,
        files: &[SnapshotFile],
        latest: Option<i64>,
        is_readable_again: bool,
    ) {
        let state_of = |name: &str| {
            files
                .iter()
                .find(|file| file.name == name)
                .map(|file| file.state)
        };

        let is_listed_now =
            self.unlisted_file.as_deref().and_then(state_of) == Some(SnapshotState::Verified);
        // Any newer file ends a failure, because this node may never get another turn in a shared
        // directory.
        let has_ended =
            |(at, _): &mut (i64, String)| is_readable_again || is_listed_now || latest > Some(*at);
        if self.failure.take_if(has_ended).is_some() {
            self.unlisted_file = None;
            tracing::info!("scheduled snapshots are written again");
        }

        if !self.is_unreadable {
            self.cleanup_failure
                .take_if(|failure| state_of(&failure.name).is_none_or(SnapshotState::is_kept));
        }
    }

    /// Reads the keys of the `newest` file, unless they are known. A file that can't be restored
    /// counts as empty.
    async fn update_coverage(&mut self, newest: Option<(&ClusterSnapshots, &SnapshotFile)>) {
        let path_and_size =
            newest.map(|(snapshots, file)| (snapshots.storage.path_of(&file.name), file.bytes));
        let root_key = sole_root_key(&self.node.local_state());
        if std::mem::replace(&mut self.root_key, root_key) == root_key
            && self.covered_file == path_and_size
        {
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

        self.covered_file = path_and_size.filter(|_| latest.is_some());
        let LatestFile {
            keys,
            encryption,
            root_key: needed,
        } = latest.unwrap_or_default();

        self.is_covered_file_outdated = root_key.is_some() && needed != root_key;
        self.is_covered_file_unusable = newest.is_some() && keys.is_none();
        self.coverage.set_scheduled(
            keys.filter(|_| !self.is_covered_file_outdated)
                .unwrap_or_default(),
        );

        if let Some(encryption) = &encryption
            && self.bucket_encryption.as_ref() != Some(encryption)
        {
            tracing::warn!("{encryption}");
        }
        self.bucket_encryption = encryption;
    }

    /// Sets the clock correction from the median of the members' clocks. Returns whether the
    /// correction has changed.
    fn update_clock_correction(&mut self, others: &[(NodeId, SnapshotStatus)]) -> bool {
        let now = self.node.now();
        // A member that is writing may have announced its time minutes ago.
        let idle = others.iter().filter(|(_, status)| !status.is_writing);
        let mut offsets = idle
            .map(|(_, status)| status.checked_at.saturating_sub(now))
            .chain([0])
            .collect::<Vec<_>>();
        if offsets.len().is_multiple_of(2) {
            // The current correction breaks a tie.
            offsets.push(self.clock_correction);
        }
        offsets.sort_unstable();

        let is_small = |seconds: i64| seconds.abs() <= CLOCK_TOLERANCE_SECONDS / 2;
        let median = offsets[offsets.len() / 2];
        let has_changed = !is_small(median - self.clock_correction);
        if has_changed {
            self.clock_correction = if is_small(median) { 0 } else { median };
        }
        has_changed
    }

    fn announce(&mut self, is_candidate: bool, is_writing: bool) {
        self.status.is_candidate = is_candidate;
        self.status.is_writing = is_writing;
        self.node.announce(Some(self.status));
    }

    /// Returns the age of the cluster's latest file in seconds, or `None` if no responding member
    /// has a file.
    fn youngest_age(&self, others: &[(NodeId, SnapshotStatus)]) -> Option<u64> {
        others
            .iter()
            .filter_map(|(_, status)| status.age())
            .chain(self.status.age())
            .min()
    }

    /// Returns whether the cluster needs a file that no other member is writing. The shortest
    /// interval of all members applies.
    fn is_due(&self, others: &[(NodeId, SnapshotStatus)]) -> bool {
        let interval = others
            .iter()
            .map(|(_, status)| status.interval_seconds)
            .fold(self.status.interval_seconds, u64::min);
        self.youngest_age(others).is_none_or(|age| age >= interval)
            && !others.iter().any(|(_, status)| status.is_writing)
    }

    /// Returns whether no other candidate has waited longer for its turn.
    fn is_first(&self, others: &[(NodeId, SnapshotStatus)]) -> bool {
        others
            .iter()
            .filter(|(_, status)| status.is_candidate)
            .all(|(id, status)| (self.status.latest, self.node.id()) < (status.latest, *id))
    }

    /// Returns whether this node is the candidate with the newest regular file, and the limits
    /// allow another early file.
    fn may_write_early(&self, others: &[(NodeId, SnapshotStatus)]) -> bool {
        let Some((_, files)) = &self.listing else {
            return false;
        };

        let own_rank = (self.status.latest, Reverse(self.node.id()));
        let is_responsible = others.iter().all(|(id, status)| {
            !status.is_writing && (!status.is_candidate || (status.latest, Reverse(*id)) < own_rank)
        });

        let now = self.node.now() + self.clock_correction;
        let pause = pause::after(self.write_duration);
        // The listing may lack a file that another member has just written.
        let has_paused = files
            .iter()
            .map(|file| now.abs_diff(file.time))
            .chain(self.youngest_age(others))
            .all(|age| age >= pause.as_secs());

        is_responsible && has_paused && self.early_files() < EARLY_FILES_MAX
    }

    /// Returns whether `state` has changes that must not wait for the next regular file.
    async fn needs_early_file(&self, state: &State) -> bool {
        let has_spare_files = self.early_files() < EARLY_FILES_MAX_WITHOUT_KEYS;
        let coverage = &self.coverage;
        coverage.has_unsaved_keys(state).await
            || (has_spare_files
                && (self.is_file_requested() || coverage.has_unsaved_access(state).await))
    }

    /// Returns whether a backup job waits for a newer file than this node has. The job's newest
    /// file may come from a member that has died, and no other member can confirm that file.
    fn is_file_requested(&self) -> bool {
        let now = self.node.now() + self.clock_correction;
        let files = self.listing.iter().flat_map(|(_, files)| files);
        let newest = newest_verified(files, now).map(|file| file.time);
        self.offered
            .requested_after()
            .is_some_and(|time| time < now && newest <= Some(time))
    }

    /// Returns the number of early files in the last listing.
    fn early_files(&self) -> usize {
        self.listing
            .iter()
            .flat_map(|(_, files)| files)
            .filter(|file| FileKind::of(file) == FileKind::Early)
            .count()
    }

    fn is_pausing(&self, schedule: &SnapshotSchedule) -> bool {
        let pause = schedule.interval.min(RETRY_PAUSE_MAX).as_secs();
        self.failure
            .as_ref()
            .is_some_and(|(at, _)| self.node.now().abs_diff(*at) < pause)
    }

    /// Runs `work`, which uses the directory or bucket, on its own thread. Returns `None` after a
    /// recorded failure, which includes that the work takes longer than `limit`.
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

    fn record_failure(&mut self, error: &SnapshotFileError) {
        let message = error.to_string();
        if let SnapshotFileError::NotListed(_, name) = error {
            self.unlisted_file = Some(name.clone());
        }

        if self
            .failure
            .as_ref()
            .is_none_or(|(_, logged)| *logged != message)
        {
            tracing::warn!("this node cannot write scheduled snapshots, and will retry: {message}");
        }

        let known = Option::clone(&self.overview.load());
        self.overview.publish(known.map(|known| ScheduledSnapshots {
            error: Some(message.clone()),
            ..known
        }));

        self.failure = Some((self.node.now(), message));
        self.announce(false, false);
    }
}

#[cfg(test)]
mod tests;
