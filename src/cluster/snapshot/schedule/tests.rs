//! Runs the schedulers of three nodes with a simulated clock, on real files.
//!
//! A test changes the state of a [`Site`], lets time pass with [`Site::advance`], and then checks
//! the files. The extension of a file shows what the cleanup has decided:
//!
//! * `snapshot`: an ordinary file, which is removed when it expires;
//! * `lost-keys`: kept, because the file has something that the cluster has lost;
//! * `unverified`: kept, because the cleanup can't tell whether the file is still needed.
//!
//! A node reads each new file back, and only then lists it as `Verified`. In a bucket, `failing`
//! names the requests that fail: an operation such as `"get"`, optionally followed by an object
//! name.

use std::cell::RefCell;
use std::fs::{self, File};
use std::path::Path;
use std::rc::Rc;

use futures_util::future::join_all;
use keswick_base::clock::Timestamp;
use keswick_base::limits::CLUSTER_RESPONSES_MAX;
use keswick_crypto::key_version::KeyVersion;
use keswick_keystore::bucket::ObjectEncryption;
use keswick_keystore::testing::memory_bucket::MemoryBucket;
use keswick_state_machine::level::supported;
use keswick_state_machine::{KeyEdit, KeyKind, KeyRecord, Op, SealedVersion};
use keswick_storage::NodeId;
use keswick_wire::diagnosis::SnapshotState;
use tempfile::TempDir;

use super::turns::EARLY_FILES_MAX_WITHOUT_KEYS;
use super::*;
use crate::root_key::records::seal_version;
use crate::snapshot::open::read_snapshot;
use crate::test_samples;

mod access;
mod offer;

const INTERVAL: i64 = 6 * 3600;
const KEEP: usize = 2;

/// Number of directories if all nodes write to the same one.
const SHARED_DIRECTORY: usize = 1;
/// Number of directories if each node has its own.
const SEPARATE_DIRECTORIES: usize = 3;

/// What the nodes share.
#[derive(Default)]
struct World {
    now: i64,
    /// Seconds by which the clock of each node is ahead.
    clock_errors: [i64; 3],
    state: State,
    announced: [Option<SnapshotStatus>; 3],
    /// Node that responds to the members, but can't get the latest state.
    cut_off: Option<usize>,
}

struct TestNode {
    index: usize,
    world: Rc<RefCell<World>>,
}

impl SnapshotNode for TestNode {
    fn id(&self) -> NodeId {
        self.index as u64
    }

    fn now(&self) -> i64 {
        let world = self.world.borrow();
        world.now + world.clock_errors[self.index]
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.world.borrow().state.cluster_id()
    }

    fn local_state(&self) -> State {
        self.world.borrow().state.clone()
    }

    async fn confirmed_state(&self) -> Option<State> {
        let world = self.world.borrow();
        (world.cut_off != Some(self.index)).then(|| world.state.clone())
    }

    fn announce(&self, status: Option<SnapshotStatus>) {
        self.world.borrow_mut().announced[self.index] = status;
    }

    async fn others(&self) -> Vec<(NodeId, SnapshotStatus)> {
        let others = (0..)
            .zip(self.world.borrow().announced)
            .filter(|(id, _)| *id != self.id());
        let others = others
            .filter_map(|(id, status)| Some((id, status?)))
            .collect();
        // Let the other nodes run while the responses are on their way.
        tokio::task::yield_now().await;
        others
    }
}

/// Three nodes with their schedulers, and the directories or the bucket that they write to.
struct Site {
    world: Rc<RefCell<World>>,
    seals: Arc<RecordSealer>,
    /// The scheduler of each running node.
    nodes: [Option<SnapshotScheduler<TestNode>>; 3],
    /// One directory for each node, or one for all.
    directories: Vec<TempDir>,
    /// The bucket that all nodes use instead of the directories.
    bucket: Option<Arc<MemoryBucket>>,
    /// ID of the last request. After `create_key`, this is also the ID of the new key.
    requests: u128,
}

impl Site {
    /// Creates a cluster with one key.
    fn new(directories: usize) -> Self {
        let mut site = Self::unused(directories);
        site.create_key("first");
        site
    }

    /// Creates a cluster with one key, whose nodes write to the returned bucket.
    fn with_bucket() -> (Self, Arc<MemoryBucket>) {
        let (mut site, bucket) = (
            Self::new(SHARED_DIRECTORY),
            Arc::new(MemoryBucket::default()),
        );
        site.bucket = Some(Arc::clone(&bucket));
        (site, bucket)
    }

    /// Lets all nodes renew their listings, and returns the report of the first one.
    async fn overview(&mut self) -> ScheduledSnapshots {
        // A node reuses the listing of a bucket for 60 seconds.
        self.advance(61).await;
        let scheduler = self.nodes[0].as_ref().expect("a node");
        Option::clone(&scheduler.overview.load()).expect("an overview")
    }

    /// Returns the states of the listed files, newest first.
    async fn states(&mut self) -> Vec<SnapshotState> {
        let files = self.overview().await.files;
        files.iter().map(|file| file.state).collect()
    }

    /// Creates a cluster that has never stored anything.
    fn unused(directories: usize) -> Self {
        let seals = Arc::new(test_samples::record_sealer(&[1]));
        let world = World {
            now: 1_800_000_000,
            state: test_samples::bootstrapped(&seals),
            ..World::default()
        };
        let mut site = Self {
            world: Rc::new(RefCell::new(world)),
            seals,
            nodes: [None, None, None],
            directories: (0..directories)
                .map(|_| tempfile::tempdir().expect("a directory"))
                .collect(),
            bucket: None,
            requests: 100,
        };
        site.apply(Op::RaiseLevel { level: supported() });
        site.run_all_except(None);
        site
    }

    fn state(&self) -> State {
        self.world.borrow().state.clone()
    }

    /// Makes the cluster lose all changes since `old_state`, as after a start from old disks.
    fn revert_to(&self, old_state: State) {
        self.world.borrow_mut().state = old_state;
    }

    fn apply(&mut self, op: Op) {
        self.requests += 1;
        test_samples::apply(&mut self.world.borrow_mut().state, self.requests, op);
    }

    fn create_key(&mut self, name: &str) {
        let value = KeyVersion::generate_encoded("").expect("a key");
        let sealed =
            seal_version(&self.seals, &self.world.borrow().state, name, 1, &value).expect("sealed");
        let versions = vec![SealedVersion { version: 1, sealed }];
        let record = KeyRecord {
            request_id: 0,
            versions,
            created_at: Timestamp::ZERO,
            kind: KeyKind::Encryption,
        };
        self.apply(Op::CreateKey {
            name: name.to_owned(),
            record,
        });
    }

    fn directory(&self, node: usize) -> &Path {
        self.directories[node % self.directories.len()].path()
    }

    /// Stops the node `stopped`, if there is one, and starts the other nodes unless they run.
    fn run_all_except(&mut self, stopped: Option<usize>) {
        for (index, scheduler) in self.nodes.iter_mut().enumerate() {
            let node = TestNode {
                index,
                world: Rc::clone(&self.world),
            };
            if stopped == Some(index) {
                node.announce(None);
                *scheduler = None;
            } else if scheduler.is_none() {
                // The data directory is on another file system, so that the free space of this host
                // doesn't matter.
                *scheduler = Some(SnapshotScheduler::new(
                    node,
                    Arc::clone(&self.seals),
                    "/dev".into(),
                    Published::new(None),
                    BackupCoverage::default(),
                ));
            }
        }
    }

    /// Makes the writes of the nodes in `failing` fail, by putting directories in place of their
    /// temporary files.
    fn fail_writes_of(&self, failing: &[usize]) {
        for node in 0..3 {
            let path = self.directory(node).join(format!(".kes-{node:016x}.tmp"));
            match (failing.contains(&node), path.exists()) {
                (true, false) => fs::create_dir(path).expect("created"),
                (false, true) => fs::remove_dir(path).expect("removed"),
                _ => {}
            }
        }
    }

    /// Advances the clock, and lets the nodes check often enough for each of them to get its turn.
    async fn advance(&mut self, seconds: i64) {
        self.world.borrow_mut().now += seconds;
        let cluster = self.world.borrow().state.cluster_id().expect("an ID");
        let interval = Duration::from_secs(INTERVAL.unsigned_abs());
        let schedules = [0, 1, 2].map(|node| SnapshotSchedule {
            destination: match self.bucket.clone() {
                Some(bucket) => SnapshotDestination::Bucket(bucket),
                None => SnapshotDestination::Directory(self.directory(node).to_owned()),
            },
            interval,
            keep: KEEP,
        });
        for _ in 0..6 {
            let nodes = self.nodes.iter_mut().zip(&schedules);
            join_all(
                nodes.filter_map(|(node, schedule)| Some(node.as_mut()?.check(schedule, cluster))),
            )
            .await;
        }
    }

    /// Returns the files with this extension in all directories, oldest first.
    fn files(&self, extension: &str) -> Vec<PathBuf> {
        let mut files = self
            .directories
            .iter()
            .flat_map(|directory| fs::read_dir(directory).expect("a directory"))
            .map(|entry| entry.expect("an entry").path())
            .collect::<Vec<_>>();
        files.retain(|file| file.extension().is_some_and(|found| found == extension));
        files.sort_by(|left, right| left.file_name().cmp(&right.file_name()));
        files
    }

    /// Restores a file into an empty state machine, and returns its content.
    fn open(&self, file: &Path) -> State {
        read_snapshot(
            File::open(file).expect("a file"),
            (*self.seals.keyring()).clone(),
        )
        .expect("a snapshot")
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn each_interval_of_a_month_with_faults_has_one_file_with_every_key() {
    for (seed, directories) in [(1, SEPARATE_DIRECTORIES), (2, SHARED_DIRECTORY)] {
        let mut site = Site::new(directories);
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut names = Vec::new();

        for step in 0..31 * 24 * 3600 / INTERVAL {
            names.push(format!("key-{step}"));
            site.create_key(&names[names.len() - 1]);
            if rng.bool() {
                let name = names.swap_remove(rng.usize(..names.len()));
                let deletion = if rng.bool() {
                    Op::DeleteKey { name }
                } else {
                    Op::RemoveKey {
                        name,
                        deleted_at: Timestamp::ZERO,
                        hours: 720,
                    }
                };
                site.apply(deletion);
            }

            // One node may be cut off, and may also be stopped. The writes of one node may fail.
            let faulty_node = rng.bool().then(|| rng.usize(..3));
            let stopped_node = if rng.bool() { faulty_node } else { None };
            let failing_writer = rng.bool().then(|| rng.usize(..3));
            site.run_all_except(stopped_node);
            site.world.borrow_mut().cut_off = faulty_node;
            site.fail_writes_of(failing_writer.as_slice());

            let before = site.files("snapshot");
            site.advance(INTERVAL).await;
            let files = site.files("snapshot");
            let new = files
                .iter()
                .filter(|file| !before.contains(file))
                .collect::<Vec<_>>();
            assert_eq!(new.len(), 1, "seed {seed}, step {step}");
            assert!(
                (before.len()..=KEEP * directories).contains(&files.len()),
                "seed {seed}, step {step}"
            );
            assert_eq!(
                site.open(new[0]).content_digest(),
                site.world.borrow().state.content_digest()
            );
        }

        assert_eq!(site.files("snapshot").len(), KEEP * directories);
        assert_eq!(site.files("lost-keys"), Vec::<PathBuf>::new());
    }
}

#[tokio::test]
async fn a_file_with_a_lost_key_or_version_is_never_removed() {
    for loses_key in [true, false] {
        let mut site = Site::new(SHARED_DIRECTORY);
        site.create_key("old");
        let old_state = site.state();

        if loses_key {
            site.create_key("new");
        } else {
            test_samples::rotate(
                &site.seals,
                &mut site.world.borrow_mut().state,
                "old",
                b"version 2",
            );
        }
        site.advance(INTERVAL).await;

        let complete = std::mem::replace(&mut site.world.borrow_mut().state, old_state);
        for _ in 0..=KEEP {
            site.advance(INTERVAL).await;
        }

        assert_eq!(
            site.open(&site.files("lost-keys")[0]).content_digest(),
            complete.content_digest()
        );
    }
}

#[tokio::test]
async fn a_file_with_a_restorable_key_is_removed_only_if_the_key_was_purged() {
    for is_purged in [true, false] {
        let mut site = Site::new(SHARED_DIRECTORY);
        let old_state = site.state();
        site.create_key("removed");
        let (name, key) = ("removed".to_owned(), site.requests);
        site.apply(Op::RemoveKey {
            name: name.clone(),
            deleted_at: Timestamp::ZERO,
            hours: 720,
        });
        site.advance(INTERVAL).await;
        if is_purged {
            site.apply(Op::PurgeKey {
                name,
                key,
                wipes: true,
            });
        } else {
            site.revert_to(old_state);
        }
        site.advance(INTERVAL).await;
        // A file that must not be removed gets the extension `unverified`. All others expire as
        // usual.
        assert_eq!(site.files("unverified").is_empty(), is_purged);
    }
}

/// The cleanup distinguishes a deleted key from a lost one by the results of recent requests.
/// Once the cluster has dropped those, it must not assume that a missing key was deleted.
#[tokio::test]
async fn deletions_that_the_cluster_has_forgotten_do_not_excuse_a_lost_key() {
    let mut site = Site::new(SHARED_DIRECTORY);
    let old_state = site.state();
    site.create_key("lost");
    site.advance(INTERVAL).await;
    site.revert_to(old_state);

    // Make so many requests that the cluster drops its older results, which record deletions.
    for _ in 0..CLUSTER_RESPONSES_MAX / 2 {
        site.create_key("other");
        site.apply(Op::DeleteKey {
            name: "other".to_owned(),
        });
    }
    site.advance(INTERVAL).await;
    assert!(
        site.open(&site.files("unverified")[0])
            .key("lost")
            .is_some()
    );
}

#[tokio::test]
async fn corrupted_and_foreign_files_are_not_removed() {
    let mut site = Site::new(SHARED_DIRECTORY);
    site.advance(INTERVAL).await;
    fs::write(&site.files("snapshot")[0], "corrupted").expect("written");
    let foreign = site
        .directory(0)
        .join(format!("kes-{:032x}-20200101T000000Z.snapshot", 7));
    fs::write(&foreign, "of another cluster").expect("written");
    for _ in 0..=KEEP {
        site.advance(INTERVAL).await;
    }
    assert!(foreign.exists());
    assert_eq!(site.files("unverified").len(), 1);
}

#[tokio::test]
async fn a_file_from_the_future_does_not_postpone_the_next_one() {
    let mut site = Site::new(SHARED_DIRECTORY);
    for (seconds, files) in [
        // The clock is far ahead when the first file is written.
        (1000 * INTERVAL, 1),
        (INTERVAL - 1, 1),
        // The clock is corrected, so the first file is now from the future.
        (-1000 * INTERVAL, 2),
    ] {
        site.advance(seconds).await;
        assert_eq!(site.files("snapshot").len(), files);
    }
}

#[tokio::test]
async fn all_nodes_stop_reporting_an_error_when_their_shared_directory_works_again() {
    let mut site = Site::new(SHARED_DIRECTORY);
    for failing in [&[0, 1, 2][..], &[]] {
        site.fail_writes_of(failing);
        site.advance(INTERVAL).await;
        let overviews = site
            .nodes
            .iter()
            .flatten()
            .map(|node| Option::clone(&node.overview.load()));
        assert_eq!(
            overviews.filter_map(|overview| overview?.error).count(),
            failing.len()
        );
    }
}

#[tokio::test]
async fn one_wrong_clock_neither_delays_nor_misnames_the_files() {
    for (directories, error) in [
        (SHARED_DIRECTORY, -3 * INTERVAL),
        (SHARED_DIRECTORY, 3 * INTERVAL),
        (SEPARATE_DIRECTORIES, -3 * INTERVAL),
    ] {
        let mut site = Site::new(directories);
        site.advance(INTERVAL).await;
        site.world.borrow_mut().clock_errors[1] = error;
        for step in 0..8 {
            site.create_key(&format!("key-{step}"));
            site.advance(INTERVAL).await;
            let last = site.files("snapshot").pop().expect("a file");
            assert_eq!(
                site.open(&last).content_digest(),
                site.world.borrow().state.content_digest(),
                "{directories} directories, error {error}, step {step}"
            );
        }
    }
}

#[tokio::test]
async fn a_key_that_was_deleted_before_a_restored_snapshot_is_not_reported_as_lost() {
    let mut site = Site::new(SHARED_DIRECTORY);
    // Like a restored state, this one has neither the key nor a record of its deletion.
    let restored = site.state();
    site.create_key("deleted");
    site.advance(INTERVAL).await;
    site.apply(Op::DeleteKey {
        name: "deleted".to_owned(),
    });
    site.advance(INTERVAL).await;
    site.revert_to(restored);
    site.advance(INTERVAL).await;
    assert_eq!(site.files("lost-keys"), Vec::<PathBuf>::new());
    assert_eq!(site.files("unverified").len(), 1);
}

#[tokio::test]
async fn the_error_about_a_missing_directory_ends_when_the_directory_is_created() {
    let mut site = Site::new(SEPARATE_DIRECTORIES);
    let error = |site: &Site| Option::clone(&site.nodes[2].as_ref()?.overview.load())?.error;
    fs::remove_dir(site.directory(2)).expect("removed");
    site.advance(INTERVAL).await;
    assert!(error(&site).is_some());
    fs::create_dir(site.directory(2)).expect("created");
    site.advance(1).await;
    assert_eq!(error(&site), None);
}

#[tokio::test]
async fn a_cluster_gets_its_first_file_when_it_has_stored_something() {
    let mut site = Site::unused(SHARED_DIRECTORY);
    // The nodes start their schedule during the first call. The second one lets it run for several
    // intervals.
    site.advance(3 * INTERVAL).await;
    site.advance(3 * INTERVAL).await;
    assert_eq!(site.files("snapshot").len(), 0);

    // An empty cluster needs no file, so the reported age of its backup stays 0 and raises no
    // alert.
    let scheduler = site.nodes[0].as_ref().expect("a node");
    let overview = Option::clone(&scheduler.overview.load()).expect("an overview");
    assert_eq!(overview.age(site.world.borrow().now), 0);

    // Even a key that is deleted again shows that the cluster is in use.
    site.create_key("deleted");
    let name = "deleted".to_owned();
    site.apply(Op::DeleteKey { name });
    site.advance(1).await;
    assert_eq!(site.files("snapshot").len(), 1);
}

/// The protection is the flag that keeps a key from being deleted.
#[tokio::test]
async fn a_file_with_a_protection_is_kept_only_if_the_cluster_has_lost_it() {
    for is_lost in [true, false] {
        let mut site = Site::new(SHARED_DIRECTORY);
        let (key, old_state) = (site.requests, site.state());
        let protect = |is_protected| Op::EditKey {
            name: "first".to_owned(),
            key,
            edit: KeyEdit {
                is_protected: Some(is_protected),
                ..KeyEdit::default()
            },
        };
        site.apply(protect(true));
        site.advance(INTERVAL).await;
        if is_lost {
            site.revert_to(old_state);
        } else {
            site.apply(protect(false));
        }
        site.advance(INTERVAL).await;
        assert_eq!(site.files("lost-keys").len(), usize::from(is_lost));
    }
}

#[tokio::test]
async fn a_file_that_cannot_be_opened_does_not_stop_the_cleanup() {
    let mut site = Site::new(SHARED_DIRECTORY);
    site.advance(INTERVAL).await;
    site.advance(INTERVAL).await;
    // No user can open a link to itself, not even root.
    let [older, newer] = <[PathBuf; 2]>::try_from(site.files("snapshot")).expect("two files");
    fs::remove_file(&newer).expect("removed");
    std::os::unix::fs::symlink(&newer, &newer).expect("a link");
    site.advance(INTERVAL).await;
    assert!(!older.exists() && newer.is_symlink());
    for node in site.nodes.iter().flatten() {
        assert!(node.failure.is_none());
    }
}

#[tokio::test]
async fn a_bucket_keeps_the_newest_snapshots_those_with_lost_keys_and_foreign_objects() {
    use SnapshotState::{LostKeys, Verified};
    let (mut site, bucket) = Site::with_bucket();
    let foreign = format!("kes-{:032x}-20200101T000000Z.snapshot", 7);
    bucket.content().objects.insert(foreign.clone(), vec![1]);
    site.advance(INTERVAL).await;
    let old_state = site.state();
    site.create_key("lost");
    site.advance(INTERVAL).await;
    site.revert_to(old_state);
    for _ in 0..=KEEP {
        site.advance(INTERVAL).await;
    }
    assert_eq!(site.states().await, [Verified, Verified, LostKeys]);
    let overview = site.overview().await;
    assert_eq!(overview.files_with_lost_keys, 1);
    let objects = bucket.content().objects.clone();
    let kept = objects[&overview.files[2].name].as_slice();
    let kept = read_snapshot(kept, (*site.seals.keyring()).clone()).expect("a snapshot");
    assert!(kept.key("lost").is_some() && objects.contains_key(&foreign));
    // The foreign object, three snapshots with a `.verified` state object each, and a `.lost-keys`
    // state object.
    assert_eq!(objects.len(), 1 + 3 * 2 + 1);
}

#[tokio::test]
async fn an_object_that_was_not_read_back_neither_counts_nor_displaces_another() {
    use SnapshotState::Verified;
    for failing in [&[][..], &["get"], &["get", "delete"], &["put"]] {
        let (mut site, bucket) = Site::with_bucket();
        for _ in 0..KEEP {
            site.advance(INTERVAL).await;
        }
        let before = site.overview().await;
        bucket.content().corrupts_reads = true;
        bucket.content().failing = failing.iter().map(|text| (*text).to_owned()).collect();
        site.advance(INTERVAL).await;
        let mut after = site.overview().await;
        after.files.retain(|file| file.state == Verified);
        assert_eq!((after.latest, after.files), (before.latest, before.files));
        assert!(after.error.is_some(), "{failing:?}");

        bucket.content().corrupts_reads = false;
        bucket.content().failing.clear();
        for _ in 0..=KEEP {
            site.advance(INTERVAL).await;
        }
        assert_eq!(site.states().await, [Verified; KEEP], "{failing:?}");
        assert_eq!(site.overview().await.error, None);
    }
}

#[tokio::test]
async fn an_object_whose_download_fails_is_checked_again_later() {
    use SnapshotState::Verified;
    let (mut site, bucket) = Site::with_bucket();
    site.advance(INTERVAL).await;
    let oldest = site.overview().await.files.remove(0).name;
    bucket.content().failing = vec![format!("get {oldest}")];
    for _ in 0..KEEP {
        site.advance(INTERVAL).await;
    }
    assert_eq!(site.states().await, [Verified; KEEP + 1]);
    bucket.content().failing.clear();
    site.advance(INTERVAL).await;
    assert_eq!(site.states().await, [Verified; KEEP]);
}

#[tokio::test]
async fn a_bucket_that_may_depend_on_the_cluster_is_reported() {
    let key = |name: &str| ObjectEncryption::Key(name.to_owned());
    // `None` means no report, and `Some(None)` a report that doesn't name a key.
    for (encryption, expected) in [
        (ObjectEncryption::Independent, None),
        (key("of-another-kms"), None),
        (key("first"), Some(Some("first".to_owned()))),
        (ObjectEncryption::UnknownKey, Some(None)),
    ] {
        let (mut site, bucket) = Site::with_bucket();
        bucket.content().encryption = encryption;
        site.advance(INTERVAL).await;
        let reported = site.overview().await.bucket_encryption;
        assert_eq!(reported.map(|encryption| encryption.key), expected);
    }
}

#[tokio::test]
async fn a_listing_that_lacks_the_new_snapshot_is_a_failure() {
    let (mut site, bucket) = Site::with_bucket();
    bucket.content().lists_nothing = true;
    // Run many checks within the pause after a failure. None of them may write another file.
    for _ in 0..20 {
        site.advance(5).await;
    }
    let overview = site.overview().await;
    assert!(
        overview.files_are_unknown
            && overview
                .error
                .is_some_and(|error| error.contains("the listing lacks"))
    );
    // Each node has written at most one snapshot with its state object.
    assert!(bucket.content().objects.len() <= 3 * 2);
    bucket.content().lists_nothing = false;
    let overview = site.overview().await;
    assert_eq!((overview.files_are_unknown, overview.error), (false, None));
}

#[tokio::test]
async fn refused_removals_are_reported_and_cause_no_growing_downloads() {
    let (mut site, bucket) = Site::with_bucket();
    bucket.content().failing = vec!["delete".to_owned()];
    let mut reads = Vec::new();
    for _ in 0..10 {
        site.advance(INTERVAL).await;
        reads.push(std::mem::take(&mut bucket.content().reads));
    }
    // The tenth interval downloads no more than the fifth, although more files have expired.
    assert_eq!(reads[4], reads[9]);
    let overview = site.overview().await;
    assert!(overview.cleanup_error.is_some() && overview.error.is_none());
    bucket.content().failing.clear();
    site.advance(INTERVAL).await;
    let overview = site.overview().await;
    assert_eq!((overview.files.len(), overview.cleanup_error), (KEEP, None));
}

#[tokio::test]
async fn a_damaged_latest_file_does_not_count_and_is_followed_by_a_new_one() {
    let (mut site, bucket) = Site::with_bucket();
    site.advance(INTERVAL).await;
    let name = site.overview().await.files.remove(0).name;

    // Damage the file by cutting off its last byte.
    bucket
        .content()
        .objects
        .get_mut(&name)
        .expect("an object")
        .pop();
    // Hold back its replacement, to see how the damaged file is reported.
    bucket.content().failing = vec!["put".to_owned()];
    assert_eq!(site.states().await, [SnapshotState::NotReadBack]);
    assert_eq!(site.overview().await.latest, None);

    // The nodes write a new file once the pause after their failed writes is over.
    bucket.content().failing.clear();
    let retry_pause = i64::try_from(RETRY_PAUSE_MAX.as_secs()).expect("a short pause");
    site.advance(2 * retry_pause).await;
    assert_ne!(site.overview().await.files[0].name, name);
}

/// Returns the early files and the regular files in all directories.
fn early_and_regular(site: &Site) -> (Vec<PathBuf>, Vec<PathBuf>) {
    site.files("snapshot")
        .into_iter()
        .partition(|file| file.to_string_lossy().ends_with(".early.snapshot"))
}

/// Advances the clock by the shortest interval before an early file.
async fn advance_to_early_file(site: &mut Site) {
    site.advance(60).await;
}

#[tokio::test]
async fn new_keys_and_versions_are_saved_early_without_displacing_regular_files() {
    for directories in [SHARED_DIRECTORY, SEPARATE_DIRECTORIES] {
        let mut site = Site::new(directories);
        for _ in 0..KEEP * directories {
            site.advance(INTERVAL).await;
        }
        let history = site.files("snapshot");
        advance_to_early_file(&mut site).await;
        assert_eq!(site.files("snapshot"), history, "nothing has changed");

        // Find the node with the newest regular file, which depends on the timing of threads. That
        // node must keep running, or another regular file would be due.
        let announced = site.world.borrow().announced;
        let newest = (0..3)
            .max_by_key(|node| announced[*node].map(|status| status.latest))
            .expect("a node");

        // Each step creates a key, except that one step rotates a key. Two steps also have a fault.
        let (rotation_step, failed_write_step, stopped_node_step) = (1, 2, 4);
        for step in 0..6 {
            let failing_writer = (step == failed_write_step).then_some(newest);
            let stopped_node = (step == stopped_node_step).then_some((newest + 1) % 3);
            site.fail_writes_of(failing_writer.as_slice());
            site.run_all_except(stopped_node);
            if step == rotation_step {
                test_samples::rotate(
                    &site.seals,
                    &mut site.world.borrow_mut().state,
                    "first",
                    b"version 2",
                );
            } else {
                site.create_key(&format!("key-{step}"));
            }
            advance_to_early_file(&mut site).await;

            let (early, regular) = early_and_regular(&site);
            let saved = site.open(early.last().expect("an early file"));
            assert_eq!(
                saved.content_digest(),
                site.world.borrow().state.content_digest()
            );
            // Each early file replaces the one before it, so a directory has at most one.
            assert!(early.len() <= directories, "{early:?}");
            assert_eq!(regular, history);
        }

        // Seven minutes of the interval have already passed.
        site.advance(INTERVAL - 7 * 60).await;
        let (early, regular) = early_and_regular(&site);
        assert_ne!(regular, history, "early files don't postpone a regular one");
        // The new regular file has replaced the early file in its directory.
        assert!(early.len() < directories, "{early:?}");
    }
}

#[test]
fn the_pause_before_an_early_file_follows_from_the_size_of_the_state() {
    let seals = test_samples::record_sealer(&[1]);
    for (keys, lag_max) in [(2, 180), (200, 182)] {
        let state = test_samples::cluster(&seals, keys, 14_000);
        assert_eq!(pause::after(&state).as_secs(), 60);
        assert_eq!(pause::lag_max(&state).as_secs(), lag_max);
    }
}

#[tokio::test]
async fn an_early_file_with_a_lost_key_is_kept() {
    let mut site = Site::new(SHARED_DIRECTORY);
    site.advance(INTERVAL).await;
    let old_state = site.state();
    site.create_key("lost");
    advance_to_early_file(&mut site).await;

    site.revert_to(old_state);
    site.create_key("later");
    advance_to_early_file(&mut site).await;

    assert!(site.open(&site.files("lost-keys")[0]).key("lost").is_some());
    assert_eq!(site.overview().await.files_with_lost_keys, 1);
}

/// A bucket may protect recent objects by refusing to delete them. The cleanup must still remove
/// the older files.
#[tokio::test]
async fn a_protected_early_file_does_not_protect_older_files() {
    let (mut site, bucket) = Site::with_bucket();
    site.advance(INTERVAL).await;

    for step in 0..2 * KEEP {
        site.create_key(&format!("key-{step}"));
        advance_to_early_file(&mut site).await;
        let early = site.overview().await.files.remove(0).name;
        bucket.content().failing = vec![format!("delete {early}")];
        site.advance(INTERVAL - 60).await;
    }

    // The bucket may protect an early file without that counting as an error. Only the last early
    // file remains in addition to the regular ones.
    let overview = site.overview().await;
    assert_eq!(overview.cleanup_error, None);
    assert_eq!(overview.files.len(), KEEP + 1);
}
