//! Tests of Raft snapshots: corrupted ones, mismatched ones, and installation concurrent with log
//! operations.
//!
//! `entries(2, 0..100)` are the log entries 0 to 99 in term 2, and `log_id(2, 99)` is the last one.

use std::sync::Mutex;
use std::time::Duration;

use openraft::{OptionalSend, RaftSnapshotBuilder};

use super::*;

/// Returns a leader's storage in `path`, and its Raft snapshot at index 99.
async fn leader(path: &Path) -> (Storage, Snapshot) {
    let mut leader = open(path);
    commit(&mut leader, entries(2, 0..100)).await;
    let snapshot = build_snapshot(&mut leader).await;
    (leader, snapshot)
}

/// Copies a Raft snapshot in chunks, as the transport does.
fn send(snapshot: &Snapshot, to: &StorageHandle) -> RaftSnapshotFile {
    let mut received = to.receive_snapshot().expect("file");
    let mut buffer = [0; 1000];
    let mut offset = 0;
    loop {
        let length = snapshot
            .snapshot
            .read_at(offset, &mut buffer)
            .expect("read");
        if length == 0 {
            break;
        }
        received.append(&buffer[..length]).expect("append");
        offset += length as u64;
    }
    assert_eq!(received.bytes(), snapshot.snapshot.bytes());
    received
}

/// Returns the names of the snapshot files in the data directory `path`, sorted.
fn files(path: &Path) -> Vec<String> {
    let mut names: Vec<String> = std::fs::read_dir(path.join("snapshots"))
        .expect("folder")
        .map(|entry| {
            entry
                .expect("entry")
                .file_name()
                .into_string()
                .expect("name")
        })
        .collect();
    names.sort();
    names
}

#[tokio::test]
async fn an_installed_snapshot_replaces_everything_before_it() {
    let folder = tempfile::tempdir().expect("folder");
    let (leader, snapshot) = leader(&folder.path().join("leader")).await;
    let path = folder.path().join("follower");
    let mut follower = open(&path);
    commit(&mut follower, entries(1, 0..10)).await;
    build_snapshot(&mut follower).await;

    let received = send(&snapshot, &follower.handle);
    received.verify(&snapshot.meta).expect("an intact snapshot");
    let mut policies = follower.handle.watch_policies();
    policies.mark_unchanged();

    follower
        .state
        .install_snapshot(&snapshot.meta, received)
        .await
        .expect("install");
    assert!(
        policies.has_changed().expect("open"),
        "a snapshot may change any policy"
    );
    let changed = follower.handle.applied().load_full();
    // It is unknown which policies have changed since the follower's own 10 entries.
    assert_eq!(changed.policies.since(10), None);

    follower.log.purge(log_id(2, 99)).await.expect("purge");
    let mut follower = reopen_and_compare(&path, follower).await;
    let content = content(&mut follower).await;
    assert_eq!(content.state, leader.handle.applied().load().state);
    assert_eq!(content.applied, Some(log_id(2, 99)));
    assert_eq!(content.last, Some(log_id(2, 99)));
    assert_eq!(content.snapshot, Some(snapshot.meta));
    assert_eq!(files(&path).len(), 1);

    commit(&mut follower, entries(2, 100..110)).await;
    reopen_and_compare(&path, follower).await;
}

#[tokio::test]
async fn equal_states_give_equal_snapshots() {
    let folder = tempfile::tempdir().expect("folder");
    let (_first, one) = leader(&folder.path().join("one")).await;
    let (_second, two) = leader(&folder.path().join("two")).await;
    let read = |snapshot: &Snapshot| std::fs::read(snapshot.snapshot.path()).expect("read");
    assert_eq!(one.meta, two.meta);
    assert_eq!(read(&one), read(&two));
}

#[tokio::test]
async fn corrupted_and_mismatched_snapshots_are_rejected_and_change_nothing() {
    let folder = tempfile::tempdir().expect("folder");
    let (_leader, snapshot) = leader(&folder.path().join("leader")).await;
    let path = folder.path().join("follower");
    let mut follower = open(&path);
    commit(&mut follower, entries(1, 0..10)).await;
    let before = content(&mut follower).await;

    // Make an empty file, two truncated ones, an extended one, and about 40 with a flipped bit.
    let intact = std::fs::read(snapshot.snapshot.path()).expect("read");
    let mut damaged = vec![
        Vec::new(),
        intact[..intact.len() - 1].to_vec(),
        intact[..20].to_vec(),
    ];
    damaged.push([&intact[..], b"x"].concat());
    for offset in (0..intact.len()).step_by(intact.len() / 40) {
        let mut flipped = intact.clone();
        flipped[offset] ^= 0x10;
        damaged.push(flipped);
    }

    for bytes in damaged {
        let mut received = follower.handle.receive_snapshot().expect("file");
        received.append(&bytes).expect("append");
        received.verify(&snapshot.meta).expect_err("damaged");
        follower
            .state
            .install_snapshot(&snapshot.meta, received)
            .await
            .expect_err("damaged");
    }

    // An intact file is rejected if it is not the snapshot that the leader has announced.
    let mut other = snapshot.meta.clone();
    other.last_log_id = Some(log_id(2, 98));
    let received = send(&snapshot, &follower.handle);
    let error = received
        .verify(&other)
        .expect_err("another snapshot")
        .to_string();
    assert!(error.contains("announced"), "{error}");
    drop(received);

    assert_eq!(content(&mut follower).await, before);
    assert!(files(&path).is_empty());
    commit(&mut follower, entries(1, 10..12)).await;
    reopen_and_compare(&path, follower).await;
}

/// A process that is killed while receiving a Raft snapshot leaves a partial file.
#[tokio::test]
async fn a_restart_discards_a_partial_snapshot_and_accepts_the_next() {
    let folder = tempfile::tempdir().expect("folder");
    let (_leader, snapshot) = leader(&folder.path().join("leader")).await;
    let path = folder.path().join("follower");
    let mut follower = open(&path);
    commit(&mut follower, entries(1, 0..10)).await;
    // The committed position becomes durable with the next durable write.
    follower
        .log
        .save_vote(&Vote::new(1, 1))
        .await
        .expect("vote");

    let mut part = follower.handle.receive_snapshot().expect("file");
    let mut buffer = [0; 1000];
    snapshot.snapshot.read_at(0, &mut buffer).expect("read");
    part.append(&buffer).expect("append");

    let killed = folder.path().join("killed");
    crash::copy_directory(&path, &killed);
    assert_eq!(files(&killed).len(), 1);
    let before = content(&mut follower).await;

    let mut restarted = open(&killed);
    // The copy may have an older state, so replay the log.
    apply_rest(&mut restarted).await;
    assert_eq!(content(&mut restarted).await, before);
    assert!(files(&killed).is_empty());

    let received = send(&snapshot, &restarted.handle);
    restarted
        .state
        .install_snapshot(&snapshot.meta, received)
        .await
        .expect("install");
    restarted.log.purge(log_id(2, 99)).await.expect("purge");
    let mut restarted = reopen_and_compare(&killed, restarted).await;
    assert_eq!(content(&mut restarted).await.applied, Some(log_id(2, 99)));
}

#[tokio::test]
async fn an_older_snapshot_is_refused() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    commit(&mut storage, entries(1, 0..10)).await;
    let old = build_snapshot(&mut storage).await;
    commit(&mut storage, entries(1, 10..20)).await;
    let error = storage
        .state
        .install_snapshot(&old.meta, old.snapshot)
        .await;
    assert!(
        error
            .expect_err("older")
            .to_string()
            .contains("older than the applied state")
    );
}

#[tokio::test]
async fn a_damaged_snapshot_goes_to_the_quarantine_and_the_older_one_is_used() {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path();
    for damage in ["flip", "cut", "empty"] {
        let path = path.join(damage);
        let mut storage = open(&path);
        commit(&mut storage, entries(1, 0..10)).await;
        let older = build_snapshot(&mut storage).await.meta;
        commit(&mut storage, entries(1, 10..20)).await;
        let newer = build_snapshot(&mut storage).await;
        storage.handle.close().await.expect("close");

        let file = newer.snapshot.path();
        let mut bytes = std::fs::read(file).expect("read");
        match damage {
            "flip" => bytes[300] ^= 1,
            "cut" => bytes.truncate(400),
            _ => bytes.clear(),
        }
        std::fs::write(file, bytes).expect("write");

        let mut storage = open(&path);
        let found = content(&mut storage).await;
        assert_eq!(found.snapshot, Some(older));
        assert_eq!(found.applied, Some(log_id(1, 19)));
        assert!(
            path.join("quarantine")
                .join(file.file_name().expect("name"))
                .exists()
        );
        assert_eq!(build_snapshot(&mut storage).await.meta, newer.meta);
    }
}

#[tokio::test]
async fn a_snapshot_older_than_the_log_is_built_again() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    commit(&mut storage, entries(1, 0..10)).await;
    build_snapshot(&mut storage).await;
    commit(&mut storage, entries(1, 10..20)).await;
    let newer = build_snapshot(&mut storage).await;
    storage.log.purge(log_id(1, 15)).await.expect("purge");
    storage.handle.close().await.expect("close");

    // Damage the newer snapshot. The older one ends at index 9, so the purged log can't continue
    // it, and the storage reports no snapshot.
    std::fs::write(newer.snapshot.path(), b"").expect("write");
    let mut storage = open(folder.path());
    assert_eq!(content(&mut storage).await.snapshot, None);

    openraft::StorageHelper::new(&mut storage.log, &mut storage.state)
        .with_id(1)
        .get_initial_state()
        .await
        .map(drop)
        .expect("openraft starts");
    assert_eq!(content(&mut storage).await.snapshot, Some(newer.meta));
}

#[tokio::test]
async fn leftover_files_are_removed_and_open_snapshots_stay_readable() {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path();
    let mut storage = open(path);

    // An abandoned transfer leaves no file.
    drop(storage.handle.receive_snapshot().expect("file"));
    assert!(files(path).is_empty());

    // Only two of five snapshots are kept. The first stays readable, because it is still open.
    commit(&mut storage, entries(1, 0..3)).await;
    let first = build_snapshot(&mut storage).await;
    for end in 4..8 {
        commit(&mut storage, entries(1, end - 1..end)).await;
        build_snapshot(&mut storage).await;
    }
    assert_eq!(files(path).len(), 2);
    first.snapshot.verify(&first.meta).expect("still readable");
    storage.handle.close().await.expect("close");

    // A start removes a half-written file, and tolerates a snapshot whose name claims a later
    // position in the log than its content has.
    std::fs::write(path.join("snapshots/9.tmp"), b"half").expect("write");
    let misnamed = path.join(format!("snapshots/{:020}-9-1.snap", 99));
    let existing = path.join("snapshots").join(&files(path)[0]);
    std::fs::copy(existing, &misnamed).expect("copy");
    open(path);
    assert!(!path.join("snapshots/9.tmp").exists());
}

/// Hooks that record the order of steps.
#[derive(Default)]
struct StepRecorder(Mutex<Vec<Step>>);

impl DiskHooks for StepRecorder {
    fn reached(&self, step: Step) {
        self.0.lock().expect("lock").push(step);
    }
}

/// openraft 0.9 requests the purge as soon as it has passed the snapshot to the state machine.
#[tokio::test]
async fn the_log_is_not_removed_before_the_snapshot_is_installed() {
    let folder = tempfile::tempdir().expect("folder");
    let (_leader, snapshot) = leader(&folder.path().join("leader")).await;
    let recorder = Arc::new(StepRecorder::default());
    let path = folder.path().join("follower");
    let Storage {
        mut log,
        mut state,
        handle,
    } = open_with(&path, Arc::<StepRecorder>::clone(&recorder));
    log.blocking_append(entries(1, 0..10))
        .await
        .expect("append");
    let received = send(&snapshot, &handle);

    // Start the purge first. It must wait for the installation.
    {
        let purge = log.purge(log_id(2, 99));
        tokio::pin!(purge);
        assert!(poll_once(&mut purge).await.is_none());
        let install = state.install_snapshot(&snapshot.meta, received);
        let (purged, installed) = tokio::join!(purge, install);
        purged.expect("purge");
        installed.expect("install");
    }

    // `InstallFlipSynced` means that the switch to the snapshot's state is durable.
    let steps = recorder.0.lock().expect("lock").clone();
    let position_of = |wanted| steps.iter().position(|step| *step == wanted).expect("step");
    assert!(position_of(Step::InstallFlipSynced) < position_of(Step::PurgeSynced));
    assert!(position_of(Step::PurgeSynced) < position_of(Step::PurgeMarked));

    // A failed installation drops the state machine. The purge must not wait for it forever.
    let purge = log.purge(log_id(2, 200));
    drop(state);
    tokio::time::timeout(Duration::from_secs(60), purge)
        .await
        .expect("in time")
        .expect_err("never applied");
}

/// Polls `future` once. Returns `None` if it is still pending.
async fn poll_once<F: Future + OptionalSend + Unpin>(future: &mut F) -> Option<F::Output> {
    tokio::select! {
        biased;
        output = future => Some(output),
        () = std::future::ready(()) => None,
    }
}

#[tokio::test]
async fn a_snapshot_shows_the_state_when_its_builder_was_made() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    commit(&mut storage, entries(1, 0..5)).await;
    let mut builder = storage.state.get_snapshot_builder().await;
    commit(&mut storage, entries(1, 5..9)).await;
    let snapshot = builder.build_snapshot().await.expect("snapshot");
    assert_eq!(snapshot.meta.last_log_id, Some(log_id(1, 4)));
    snapshot
        .snapshot
        .verify(&snapshot.meta)
        .expect("an intact snapshot");
}
