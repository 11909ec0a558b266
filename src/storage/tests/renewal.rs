//! Tests of database renewal, which replaces the database with a fresh copy of its content.
//!
//! The old database file still has the bytes of "old records": keys that were encrypted with a
//! former root key. The tests fill their ciphertexts with [`OLD_FILL_BYTE`], and search the disk
//! for that byte before and after a renewal.
//!
//! A renewal has two steps. `begin_renewal` makes the copy, and `finish` swaps it in and returns
//! `None`. While the Raft log or snapshot still has old records, `finish` returns the unfinished
//! renewal instead.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::crash::copy_directory;
use super::*;
use crate::dir::COPY_DIR;
use crate::repair::working_copy::REPLACED_DIR;

/// Fill byte of the ciphertexts that must disappear from the disk.
const OLD_FILL_BYTE: u8 = 0xa7;

/// Returns a key under the root key `epoch` whose ciphertext repeats `fill_byte`, so that it can be
/// found on disk.
fn marked_key(epoch: u8, fill_byte: u8) -> KeyRecord {
    let mut sealed = vec![fill_byte; 100];
    // A ciphertext starts with the format version 1, and the epoch as four big-endian bytes.
    sealed[..5].copy_from_slice(&[1, 0, 0, 0, epoch]);
    KeyRecord {
        versions: vec![SealedVersion {
            version: 1,
            sealed: sealed.into(),
        }],
        ..key(0)
    }
}

/// Returns the log entry at `index` that creates the key `name`.
fn create(index: u64, name: &str, record: KeyRecord) -> Entry {
    let name = name.to_owned();
    operation(index, Op::CreateKey { name, record })
}

/// Returns the log entry at `index` that deletes the key `name`.
fn delete(index: u64, name: &str) -> Entry {
    let name = name.to_owned();
    operation(index, Op::DeleteKey { name })
}

fn operation(index: u64, op: Op) -> Entry {
    Entry {
        log_id: log_id(1, index),
        payload: command(index, op),
    }
}

/// Returns the files below `path` that contain a run of [`OLD_FILL_BYTE`] bytes.
fn files_with_old_records(path: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(path).expect("folder") {
        let path = entry.expect("entry").path();
        if path.is_dir() {
            found.extend(files_with_old_records(&path));
        } else if std::fs::read(&path)
            .expect("file")
            .windows(32)
            .any(|part| part == [OLD_FILL_BYTE; 32])
        {
            found.push(path);
        }
    }
    found
}

/// Initializes a cluster, creates and deletes keys, and rotates the root key. The last entry has
/// index 8.
async fn rotate(storage: &mut Storage) {
    let root = RootKeyInfo {
        epoch: 2,
        key_id: [4; 8],
        check: [5; 32],
    };
    let log = vec![
        entry(1, 0),
        entry(1, 1),
        create(2, "old", marked_key(1, OLD_FILL_BYTE)),
        create(3, "deleted", marked_key(1, OLD_FILL_BYTE)),
        operation(4, Op::BeginRootRotation { root }),
        delete(5, "deleted"),
        delete(6, "old"),
    ];
    commit(storage, log).await;
    commit(
        storage,
        vec![
            operation(7, Op::EndRootRotation { epoch: 2 }),
            create(8, "new", marked_key(2, 1)),
        ],
    )
    .await;
}

fn old_records(storage: &Storage) -> OldRecordLocation {
    let applied = storage.handle.applied().load_full();
    storage.handle.old_records(&applied.state)
}

/// Builds a Raft snapshot and purges the log up to the last applied entry, as Raft does.
async fn remove_log(storage: &mut Storage) {
    build_snapshot(storage).await;
    let last = storage.handle.applied().load().last_applied;
    storage
        .log
        .purge(last.expect("entries"))
        .await
        .expect("purge");
}

async fn renew(storage: &mut Storage) {
    let renewal = storage.handle.begin_renewal().await.expect("a copy");
    remove_log(storage).await;
    let unfinished = renewal.finish().await.expect("renewed");
    assert!(unfinished.is_none(), "the renewal did not finish");
}

#[tokio::test]
async fn a_renewed_database_has_the_same_content_and_no_older_records() {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path();
    let mut storage = open(path);
    storage.log.save_vote(&Vote::new(1, 1)).await.expect("vote");
    rotate(&mut storage).await;
    build_snapshot(&mut storage).await;
    assert!(
        !files_with_old_records(path).is_empty(),
        "the search finds nothing"
    );
    assert_eq!(old_records(&storage), OldRecordLocation::InDatabase);

    let renewal = storage.handle.begin_renewal().await.expect("a copy");
    // The log still has old records, so the renewal can't finish yet.
    let renewal = renewal
        .finish()
        .await
        .expect("no error")
        .expect("too early");

    // Writes continue during the renewal.
    let created = create(9, "meanwhile", marked_key(2, 2));
    let deleted = delete(10, "new");
    commit(&mut storage, vec![created, deleted]).await;
    remove_log(&mut storage).await;
    let later = vec![create(11, "later", marked_key(2, 3))];
    commit(&mut storage, later).await;
    let uncommitted = create(12, "uncommitted", marked_key(2, 4));
    storage
        .log
        .blocking_append([uncommitted])
        .await
        .expect("append");
    let before = content(&mut storage).await;
    assert!(renewal.finish().await.expect("renewed").is_none());

    assert_eq!(content(&mut storage).await, before);
    assert_eq!(files_with_old_records(path), Vec::<PathBuf>::new());
    assert_eq!(old_records(&storage), OldRecordLocation::Nowhere);
    assert!(!path.join(COPY_DIR).exists());
    storage = reopen_and_compare(path, storage).await;
    assert_eq!(old_records(&storage), OldRecordLocation::Nowhere);
    let names = ["later", "meanwhile"];
    let applied = storage.handle.applied().load_full();
    assert!(applied.state.keys_from("").map(|(name, _)| name).eq(names));

    // The new database accepts further writes.
    apply_rest(&mut storage).await;
    commit(&mut storage, vec![create(13, "last", marked_key(2, 5))]).await;
    reopen_and_compare(path, storage).await;
}

#[tokio::test]
async fn a_late_record_under_the_old_root_key_is_noticed_and_removed() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    rotate(&mut storage).await;
    renew(&mut storage).await;
    assert_eq!(old_records(&storage), OldRecordLocation::Nowhere);

    // This entry comes from a node that doesn't know of the rotation yet. The state rejects it, but
    // its old record is now in the log.
    commit(
        &mut storage,
        vec![create(9, "late", marked_key(1, OLD_FILL_BYTE))],
    )
    .await;
    assert_eq!(old_records(&storage), OldRecordLocation::InDatabase);
    storage = reopen_and_compare(folder.path(), storage).await;
    assert_eq!(old_records(&storage), OldRecordLocation::InDatabase);
    renew(&mut storage).await;
    assert_eq!(old_records(&storage), OldRecordLocation::Nowhere);
    assert_eq!(files_with_old_records(folder.path()), Vec::<PathBuf>::new());
}

#[tokio::test]
async fn replaced_and_quarantined_files_are_kept_and_reported() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    rotate(&mut storage).await;

    // A recovery leaves the replaced database behind, and a damaged snapshot is quarantined. Both
    // may have old records, but the operator may need them.
    let replaced = folder.path().join(REPLACED_DIR);
    let damaged = folder.path().join("quarantine/1-1-1.snap");
    std::fs::create_dir(&replaced).expect("a directory");
    std::fs::create_dir(folder.path().join("quarantine")).expect("a directory");
    std::fs::write(&damaged, "damaged").expect("written");
    renew(&mut storage).await;
    let left = vec![replaced.clone(), damaged.clone()];
    assert_eq!(old_records(&storage), OldRecordLocation::InOtherFiles(left));

    // A restart notices that the operator has deleted a path.
    std::fs::remove_dir(&replaced).expect("removed");
    storage = reopen_and_compare(folder.path(), storage).await;
    let left = vec![damaged.clone()];
    assert_eq!(old_records(&storage), OldRecordLocation::InOtherFiles(left));

    // So does a running storage.
    std::fs::remove_file(&damaged).expect("removed");
    storage.handle.prune_leftover_paths();
    assert_eq!(old_records(&storage), OldRecordLocation::Nowhere);
}

/// Until the new database has been read, the old one may be the only intact one.
#[tokio::test]
async fn the_replaced_database_is_kept_until_the_new_one_is_read() {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path();
    let database = path.join("db");
    // The swap moves the replaced database to the directory in which the copy was built.
    let replaced = path.join(COPY_DIR);
    let mut storage = open(path);
    rotate(&mut storage).await;
    let before = content(&mut storage).await;
    storage.handle.close().await.expect("close");

    // Simulate a crash right after the swap, with the new database lost.
    std::fs::rename(&database, &replaced).expect("renamed");
    let error = open_error_message(path);
    assert!(error.contains("are missing"), "{error}");

    // The failed start has kept the replaced database, so move it back.
    std::fs::remove_dir_all(&database).expect("removed");
    std::fs::rename(&replaced, &database).expect("the replaced database");

    // Simulate the same crash with the new database intact. The start removes the replaced one.
    copy_directory(&database, &replaced);
    assert_eq!(content(&mut open(path)).await, before);
    assert!(!replaced.exists());
}

#[tokio::test]
async fn a_renewal_with_nothing_to_erase_reports_no_old_records_in_other_copies() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    commit(&mut storage, entries(1, 0..5)).await;
    std::fs::create_dir(folder.path().join(REPLACED_DIR)).expect("created");

    renew(&mut storage).await;
    assert_eq!(old_records(&storage), OldRecordLocation::Nowhere);

    let storage = reopen_and_compare(folder.path(), storage).await;
    assert_eq!(old_records(&storage), OldRecordLocation::Nowhere);
}

/// Hooks that make the disk full or broken on demand.
#[derive(Default)]
struct FaultyDisk {
    is_full: AtomicBool,
    is_broken: AtomicBool,
}

impl DiskHooks for FaultyDisk {
    fn before_write(&self, _file: DiskFile) -> io::Result<()> {
        if self.is_broken.load(Ordering::Relaxed) {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            Ok(())
        }
    }

    fn free_bytes(&self, actual: u64) -> u64 {
        if self.is_full.load(Ordering::Relaxed) {
            0
        } else {
            actual
        }
    }
}

#[tokio::test]
async fn a_renewal_on_a_full_or_failing_disk_leaves_the_database_unchanged() {
    let folder = tempfile::tempdir().expect("folder");
    let disk = Arc::new(FaultyDisk::default());
    let mut storage = open_with(folder.path(), Arc::<FaultyDisk>::clone(&disk));
    rotate(&mut storage).await;
    let before = content(&mut storage).await;

    disk.is_full.store(true, Ordering::Relaxed);
    let error = storage.handle.begin_renewal().await.err();
    assert!(
        matches!(error, Some(RenewalError::InsufficientSpace { free: 0, .. })),
        "{error:?}"
    );

    disk.is_full.store(false, Ordering::Relaxed);
    disk.is_broken.store(true, Ordering::Relaxed);
    let error = storage.handle.begin_renewal().await.err();
    assert!(matches!(error, Some(RenewalError::Db(_))), "{error:?}");

    disk.is_broken.store(false, Ordering::Relaxed);
    assert!(storage.handle.failure().is_none());
    assert_eq!(content(&mut storage).await, before);
    renew(&mut storage).await;
    assert_eq!(old_records(&storage), OldRecordLocation::Nowhere);
}

/// Hooks that block the thread which writes the state. Once the test has set a receiver, the next
/// write waits for a message on it.
#[derive(Default)]
struct StateThreadBlocker(std::sync::Mutex<Option<std::sync::mpsc::Receiver<()>>>);

impl DiskHooks for StateThreadBlocker {
    fn reached(&self, step: Step) {
        if step == Step::Applied {
            let gate = self.0.lock().expect("lock").take();
            if let Some(gate) = gate {
                gate.recv().expect("a release");
            }
        }
    }
}

#[tokio::test]
async fn votes_are_written_while_a_renewal_waits_for_the_state() {
    let folder = tempfile::tempdir().expect("folder");
    let blocker = Arc::new(StateThreadBlocker::default());
    let mut storage = open_with(folder.path(), Arc::<StateThreadBlocker>::clone(&blocker));
    rotate(&mut storage).await;
    let renewal = storage.handle.begin_renewal().await.expect("a copy");
    remove_log(&mut storage).await;
    let late = create(9, "late", marked_key(2, 2));
    storage
        .log
        .blocking_append([late.clone()])
        .await
        .expect("append");

    // Applying `late` blocks the state thread, and the renewal needs that thread for its swap. Only
    // the last vote releases the thread, so the test times out if votes wait for the renewal.
    let (release, gate) = std::sync::mpsc::channel();
    *blocker.0.lock().expect("lock") = Some(gate);
    let Storage { log, state, .. } = &mut storage;
    let store_votes = async {
        // Store many votes, so that the renewal has reached the blocked state thread before the
        // last one.
        for term in 1..=500 {
            log.save_vote(&Vote::new(term, 1)).await.expect("vote");
        }
        release.send(()).expect("test");
    };

    let all = async { tokio::join!(state.apply_all([late]), renewal.finish(), store_votes) };
    let (applied, renewed, ()) = tokio::time::timeout(Duration::from_secs(60), all)
        .await
        .expect("votes wait for the state");

    applied.expect("applied");
    assert!(renewed.expect("renewed").is_none());
    reopen_and_compare(folder.path(), storage).await;
}
