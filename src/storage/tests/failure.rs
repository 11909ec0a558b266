//! Tests with disks that fail, fill up, or lose data.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Mutex;

use keswick_base::limits::ENCODED_BYTES_MAX;
use keswick_base::testing::disk_reads::{folder_on_disk, process_disk_reads};

use super::crash::copy_directory;
use super::*;

/// Hooks that make the configured writes and fsyncs fail.
#[derive(Default)]
struct FailingDisk {
    write: Mutex<Option<(DiskFile, io::ErrorKind)>>,
    fsync: Mutex<Option<(DiskFile, io::ErrorKind)>>,
    has_failed: tokio::sync::Notify,
}

impl FailingDisk {
    fn fail_if_configured(
        &self,
        fault: &Mutex<Option<(DiskFile, io::ErrorKind)>>,
        file: DiskFile,
    ) -> io::Result<()> {
        match *fault.lock().expect("lock") {
            Some((failing_file, kind)) if failing_file == file => {
                self.has_failed.notify_one();
                Err(kind.into())
            }
            _ => Ok(()),
        }
    }
}

impl DiskHooks for FailingDisk {
    fn before_write(&self, file: DiskFile) -> io::Result<()> {
        self.fail_if_configured(&self.write, file)
    }

    fn before_fsync(&self, file: DiskFile) -> io::Result<()> {
        self.fail_if_configured(&self.fsync, file)
    }
}

/// Checks that nothing is acknowledged after a failure, even if the disk recovers, and that a
/// restart finds what was acknowledged before.
async fn assert_nothing_is_acknowledged_after(break_disk: impl FnOnce(&FailingDisk)) {
    let folder = tempfile::tempdir().expect("folder");
    let disk = Arc::new(FailingDisk::default());
    let mut storage = open_with(folder.path(), Arc::<FailingDisk>::clone(&disk));
    storage.log.save_vote(&Vote::new(1, 1)).await.expect("vote");
    commit(&mut storage, entries(1, 0..8)).await;

    break_disk(&disk);
    storage
        .log
        .blocking_append([entry(1, 8)])
        .await
        .expect_err("append acknowledged");
    let reason = storage.handle.wait_for_failure().await;

    // The disk recovers, but every operation still fails with the first error.
    *disk.write.lock().expect("lock") = None;
    *disk.fsync.lock().expect("lock") = None;
    let mut refusals = vec![
        storage
            .log
            .blocking_append([entry(1, 8)])
            .await
            .map_err(io::Error::other),
        storage.log.save_vote(&Vote::new(2, 2)).await,
        storage.log.save_committed(Some(log_id(1, 8))).await,
        storage.log.truncate_after(Some(log_id(1, 4))).await,
        storage.log.purge(log_id(1, 5)).await,
        storage.state.apply_all([entry(1, 8)]).await.map(drop),
    ];
    let mut builder = storage.state.get_snapshot_builder().await;
    refusals.push(
        openraft::RaftSnapshotBuilder::build_snapshot(&mut builder)
            .await
            .map(drop),
    );
    for refusal in refusals {
        let refusal = refusal.expect_err("acknowledged").to_string();
        assert!(refusal.contains(&*reason), "{refusal}");
    }
    assert!(matches!(
        storage.handle.wait_applied(8).await,
        Err(DbError::Failed(_))
    ));
    storage.handle.close().await.expect_err("not durable");

    let mut storage = open(folder.path());
    let content = content(&mut storage).await;
    assert_eq!(content.vote, Some(Vote::new(1, 1)));
    assert_eq!(content.entries[..8], entries(1, 0..8));
    assert_eq!(content.applied, Some(log_id(1, 7)));
}

#[tokio::test]
async fn a_failed_fsync_stops_the_storage() {
    assert_nothing_is_acknowledged_after(|disk| {
        *disk.fsync.lock().expect("lock") = Some((DiskFile::Database, io::ErrorKind::Other));
    })
    .await;
}

#[tokio::test]
async fn a_full_disk_stops_the_storage() {
    assert_nothing_is_acknowledged_after(|disk| {
        let full = io::ErrorKind::StorageFull;
        *disk.write.lock().expect("lock") = Some((DiskFile::Database, full));
    })
    .await;
}

#[tokio::test]
async fn a_subscriber_receives_no_changes_that_failed_to_be_stored() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    commit(&mut storage, entries(1, 0..3)).await;
    let subscription = storage.handle.disk.change_recorder().subscribe();

    // The membership is stored with each write of the state, so an oversized member makes that
    // write fail.
    let member = Member {
        name: "n".repeat(ENCODED_BYTES_MAX),
        ..Member::default()
    };
    let voters = vec![BTreeSet::from([1])];
    let membership = Membership::new(voters, BTreeMap::from([(1, member)])).expect("a membership");
    let too_large = Entry {
        log_id: log_id(1, 4),
        payload: EntryPayload::Membership(membership),
    };
    storage
        .state
        .apply_all([entry(1, 3), too_large])
        .await
        .map(drop)
        .expect("applied");
    storage.state.writer().store().await.expect_err("stored");
    assert!(subscription.take().is_empty());
}

#[tokio::test]
async fn a_vote_is_not_given_if_it_is_not_durable() {
    let folder = tempfile::tempdir().expect("folder");
    let disk = Arc::new(FailingDisk::default());
    let mut storage = open_with(folder.path(), Arc::<FailingDisk>::clone(&disk));
    *disk.fsync.lock().expect("lock") = Some((DiskFile::Database, io::ErrorKind::Other));
    storage
        .log
        .save_vote(&Vote::new(1, 1))
        .await
        .expect_err("vote given");

    // A later fsync could report success for data that the failed one has lost.
    *disk.fsync.lock().expect("lock") = None;
    let repeated = storage.log.save_vote(&Vote::new(1, 1)).await;
    repeated.expect_err("vote given");
}

#[tokio::test]
async fn a_snapshot_that_cannot_be_written_is_retried_while_the_storage_keeps_working() {
    for fsync in [false, true] {
        let folder = tempfile::tempdir().expect("folder");
        let disk = Arc::new(FailingDisk::default());
        let mut storage = open_with(folder.path(), Arc::<FailingDisk>::clone(&disk));
        commit(&mut storage, entries(1, 0..8)).await;
        let old = build_snapshot(&mut storage).await.meta;
        commit(&mut storage, entries(1, 8..9)).await;
        let failing = if fsync { &disk.fsync } else { &disk.write };
        *failing.lock().expect("lock") = Some((DiskFile::Snapshot, io::ErrorKind::StorageFull));
        let mut builder = storage.state.get_snapshot_builder().await;
        let build_task = task::spawn(async move {
            openraft::RaftSnapshotBuilder::build_snapshot(&mut builder).await
        });
        disk.has_failed.notified().await;
        commit(&mut storage, entries(1, 9..10)).await;
        assert_eq!(content(&mut storage).await.snapshot, Some(old));
        *failing.lock().expect("lock") = None;
        let built = build_task.await.expect("a task").expect("a snapshot");
        assert_eq!(built.meta.last_log_id, Some(log_id(1, 9)));
        reopen_and_compare(folder.path(), storage).await;
    }
}

/// Fills a storage, closes it, and returns its content.
async fn fill_storage(path: &Path) -> Content {
    let mut storage = open(path);
    storage.log.save_vote(&Vote::new(4, 4)).await.expect("vote");
    for start in (0..300).step_by(30) {
        commit(&mut storage, entries(1, start..start + 30)).await;
    }
    let content = content(&mut storage).await;
    storage.handle.close().await.expect("close");
    content
}

/// Function that corrupts the content of a file.
type Damage = fn(&[u8]) -> Vec<u8>;

#[tokio::test]
async fn corrupted_auxiliary_files_are_quarantined() {
    let folder = tempfile::tempdir().expect("folder");
    let original = folder.path().join("original");
    let before = fill_storage(&original).await;
    // sled writes its summary file when it opens.
    open(&original).handle.close().await.expect("close");

    let summary = std::fs::read_dir(original.join("db"))
        .expect("folder")
        .map(|entry| {
            entry
                .expect("entry")
                .file_name()
                .into_string()
                .expect("name")
        })
        .find(|name| name.starts_with("snap."))
        .expect("summary");

    let cut = |content: &[u8]| content[..content.len() / 2].to_vec();
    let garbled = |content: &[u8]| content.iter().map(|byte| byte ^ 0x5a).collect();
    let empty = |_: &[u8]| Vec::new();
    let damages: [Damage; 3] = [cut, garbled, empty];
    let file_sets: [&[&str]; 3] = [&[summary.as_str()], &["conf"], &[summary.as_str(), "conf"]];

    for (number, damage) in damages.into_iter().enumerate() {
        for files in file_sets {
            let path = folder.path().join(format!("{number}-{}", files.concat()));
            copy_directory(&original, &path);
            for file in files {
                let file = path.join("db").join(file);
                let content = std::fs::read(&file).expect("read");
                std::fs::write(&file, damage(&content)).expect("write");
            }

            let mut storage = open(&path);
            assert_eq!(content(&mut storage).await, before, "{}", path.display());
            storage.handle.close().await.expect("close");
            open(&path).handle.close().await.expect("opens again");
        }
    }
}

#[tokio::test]
async fn the_same_directory_is_not_opened_twice() {
    let folder = tempfile::tempdir().expect("folder");
    let storage = open(folder.path());
    let refusal = open_error_message(folder.path());
    assert!(refusal.contains("in use by another process"), "{refusal}");
    storage.handle.close().await.expect("close");
    open(folder.path());
}

/// After a failed write, the page cache may have data that the disk lacks, so a start must read
/// from the disk itself.
#[tokio::test]
#[ignore = "needs an idle machine, and a target directory on a disk whose reads the kernel counts"]
async fn timed_a_start_compares_the_database_with_the_disk() {
    let folder = folder_on_disk();
    fill_storage(folder.path()).await;
    let file = std::fs::metadata(folder.path().join("db/db")).expect("a database");
    let before = process_disk_reads();
    open(folder.path());
    let (read, stored) = (process_disk_reads() - before, file.blocks() * 512);
    assert!(read >= stored / 2, "read {read} bytes of {stored}");
}
