//! Tests with a corrupted database: rebuilds, refusals, and recoveries of what is left.
//!
//! In a data directory, `db/db` is sled's data file, and the mirror is a second copy of the log. A
//! start rebuilds a corrupted database from the mirror and a Raft snapshot if nothing is lost, and
//! keeps the corrupted one in `before-recovery`. A recovery also accepts a loss.
//!
//! The witness file lets a start tell what is lost.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::crash::copy_directory;
use super::*;
use crate::db::Tables;
use crate::dir::mirror_files::is_mirror_file;
use crate::log::table::{encode_entry, put};
use crate::repair::startup::OnDataLoss;

/// Hooks for a machine that was restarted since the storage was written.
struct AfterReboot;

impl DiskHooks for AfterReboot {
    fn boot_id(&self) -> Option<String> {
        Some("another boot".to_owned())
    }
}

/// Opens a storage at `path`, and fills it with votes, replaced entries, a Raft snapshot and a
/// purged log. The snapshot ends at entry 119, the log is purged up to entry 100, and the entries
/// 120 to 199 are of term 2.
async fn filled_storage(path: &Path) -> Storage {
    let mut storage = open(path);
    storage.log.save_vote(&Vote::new(1, 4)).await.expect("vote");
    for start in (0..120).step_by(30) {
        commit(&mut storage, entries(1, start..start + 30)).await;
    }
    build_snapshot(&mut storage).await;
    storage.log.purge(log_id(1, 100)).await.expect("purge");
    storage.log.wait_for_purged_deletion().await;
    storage
        .log
        .blocking_append(entries(1, 120..130))
        .await
        .expect("append");
    storage.log.save_vote(&Vote::new(2, 4)).await.expect("vote");
    storage
        .log
        .truncate_after(Some(log_id(1, 119)))
        .await
        .expect("truncate");
    for start in (120..200).step_by(20) {
        commit(&mut storage, entries(2, start..start + 20)).await;
    }
    storage
}

/// Fills a storage, closes it, and returns its content.
async fn fill_and_close(path: &Path) -> Content {
    let mut storage = filled_storage(path).await;
    let content = content(&mut storage).await;
    storage.handle.close().await.expect("close");
    content
}

/// Returns the content of each file directly in `directory`.
fn files_in(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(directory)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path());
    let read = |path: PathBuf| Some((path.file_name()?.into(), std::fs::read(&path).ok()?));
    paths.filter_map(read).collect()
}

fn mirror_files(path: &Path) -> Vec<PathBuf> {
    files_in(&path.join("db"))
        .into_keys()
        .filter(|name| is_mirror_file(name))
        .map(|name| path.join("db").join(name))
        .collect()
}

/// Removes the log mirror, which older releases don't write.
pub(super) fn remove_mirror(path: &Path) {
    for file in mirror_files(path) {
        std::fs::remove_file(file).expect("removed");
    }
}

/// Inverts one byte of `file`, in the middle of the `number`th of `count` equal parts.
fn invert_byte(file: &Path, number: usize, count: usize) {
    let mut bytes = std::fs::read(file).expect("a file");
    let offset = bytes.len() * (2 * number + 1) / (2 * count);
    bytes[offset] ^= 0xff;
    std::fs::write(file, bytes).expect("written");
}

fn invert_middle_byte(file: &Path) {
    invert_byte(file, 0, 1);
}

fn empty_data_file(path: &Path) {
    std::fs::write(path.join("db/db"), []).expect("written");
}

/// Asserts that `storage` has the vote and all changes of `before`, and closes it.
async fn assert_complete(mut storage: Storage, before: &Content) {
    apply_rest(&mut storage).await;
    let after = content(&mut storage).await;
    assert_eq!((after.vote, after.last), (before.vote, before.last));
    assert_eq!(after.membership, before.membership);
    assert!(after.state == before.state, "the state differs");
    assert!(before.entries.ends_with(&after.entries), "the log differs");
    storage.handle.close().await.expect("close");
}

#[tokio::test]
async fn a_changed_byte_loses_nothing_and_the_corrupted_database_is_kept() {
    let folder = tempfile::tempdir().expect("folder");
    let original = folder.path().join("original");
    let before = fill_and_close(&original).await;
    let mut rebuild_count = 0;
    for number in 0..8 {
        let path = folder.path().join(number.to_string());
        copy_directory(&original, &path);
        invert_byte(&path.join("db/db"), number, 8);
        let corrupted = files_in(&path.join("db"));
        assert_complete(open_with(&path, Arc::new(AfterReboot)), &before).await;
        if path.join("before-recovery").exists() {
            assert!(files_in(&path.join("before-recovery")) == corrupted);
            rebuild_count += 1;
        }
        assert!(!path.join("recovery").exists());
    }
    assert!(rebuild_count > 0);
}

#[tokio::test]
async fn a_database_that_cannot_be_rebuilt_is_left_unchanged() {
    let folder = tempfile::tempdir().expect("folder");
    let original = folder.path().join("original");
    let before = fill_and_close(&original).await;
    remove_mirror(&original);

    let mut refusal_count = 0;
    for number in 0..8 {
        let path = folder.path().join(number.to_string());
        copy_directory(&original, &path);
        invert_byte(&path.join("db/db"), number, 8);
        let files = || ["", "db", "snapshots"].map(|name| files_in(&path.join(name)));
        let corrupted = files();

        let storage = match Storage::open(&path, Arc::new(NoopDiskHooks)) {
            // The inverted byte was unused.
            Ok(storage) => storage,
            Err(error) => {
                refusal_count += 1;
                let text = error.to_string();
                // Wrong bytes from sled can look like the data of a newer release.
                if !matches!(error, OpenError::Newer { .. }) {
                    assert!(
                        text.contains("log entries 120 to 199 are missing"),
                        "{text}"
                    );
                    assert!(text.contains("--save FILE"), "{text}");
                }
                assert!(files() == corrupted, "{number}: the files have changed");

                // Undo the corruption. The database must then be complete again.
                invert_byte(&path.join("db/db"), number, 8);
                open(&path)
            }
        };
        assert_complete(storage, &before).await;
    }

    assert!(refusal_count > 0);
}

#[tokio::test]
async fn corruption_in_the_purged_part_of_the_log_leads_to_a_rebuild() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = filled_storage(folder.path()).await;
    let before = content(&mut storage).await;
    // A key that is too short for an index sorts before all entries.
    let write = |tables: &Tables| put(&tables.log, b"x", b"");
    storage
        .handle
        .disk
        .write_durably(write)
        .await
        .expect("written");
    storage.handle.close().await.expect("close");
    assert_complete(open(folder.path()), &before).await;
    assert!(folder.path().join("before-recovery").exists());
}

#[tokio::test]
async fn a_missing_database_is_rejected() {
    let folder = tempfile::tempdir().expect("folder");
    fill_and_close(folder.path()).await;
    std::fs::remove_dir_all(folder.path().join("db")).expect("remove");
    let message = open_error_message(folder.path());
    assert!(
        message.contains("a vote cast by this node is missing"),
        "{message}"
    );
    assert_eq!(open_error_message(folder.path()), message);
}

/// A power cut can remove the latest vote from both the log mirror and the witness file.
#[tokio::test]
async fn after_a_power_cut_only_a_recovery_rebuilds_the_database() {
    let folder = tempfile::tempdir().expect("folder");
    let [original, killed, cut] =
        ["original", "killed", "cut"].map(|name| folder.path().join(name));
    let mut storage = filled_storage(&original).await;
    let before = content(&mut storage).await;
    for path in [&killed, &cut] {
        copy_directory(&original, path);
        empty_data_file(path);
    }

    // The process was killed, but the machine kept running, so the mirror has all writes.
    assert_complete(open(&killed), &before).await;

    // After a reboot, the mirror may lack its end.
    let message = Storage::open(&cut, Arc::new(AfterReboot))
        .err()
        .expect("a refusal")
        .to_string();
    assert!(message.contains("the latest vote"), "{message}");

    let environment = DiskEnvironment::for_server(Arc::new(AfterReboot));
    let (storage, damage) =
        Storage::open_with(&cut, environment, OnDataLoss::Continue).expect("a storage");
    assert!(damage.expect("damage").contains("may be missing"));
    assert_complete(storage, &before).await;
}

#[tokio::test]
async fn a_recovery_continues_with_the_entries_before_the_first_missing_one() {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path();
    let before = fill_and_close(path).await;
    empty_data_file(path);
    invert_middle_byte(mirror_files(path).last().expect("a file"));
    let message = open_error_message(path);
    let (mut storage, damage) = Storage::open_for_recovery(path).expect("a storage");
    let after = content(&mut storage).await;
    let first_missing = after.last.expect("entries").index + 1;
    assert!((121..199).contains(&first_missing), "{first_missing}");
    assert_eq!(after.entries, entries(2, 120..first_missing));
    assert_eq!(after.vote, before.vote);
    for text in [message, damage.expect("damage")] {
        let missing = format!("log entries {first_missing} to 199 are missing");
        assert!(text.contains(&missing), "{text}");
    }
}

#[tokio::test]
async fn a_recovery_uses_the_readable_part_of_a_database_without_a_mirror() {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path();
    let mut storage = filled_storage(path).await;
    let before = content(&mut storage).await;
    storage
        .handle
        .disk
        .write_durably(|tables| {
            // Corrupt the log by storing entry 151 under index 150.
            let key = 150_u64.to_be_bytes();
            put(&tables.log, &key, &encode_entry(&entry(2, 151))?)
        })
        .await
        .expect("written");
    storage.handle.close().await.expect("close");
    remove_mirror(path);
    assert!(open_error_message(path).contains("no second copy"));
    let (storage, _) = Storage::open_for_recovery(path).expect("a storage");
    assert_complete(storage, &before).await;
}

/// Both wrong entries decode, and both fit between their neighbors.
#[tokio::test]
async fn a_log_entry_with_wrong_content_is_detected_and_replaced() {
    let other_content = Entry {
        log_id: log_id(2, 150),
        ..entry(2, 151)
    };
    for wrong in [other_content, entry(1, 120)] {
        let folder = tempfile::tempdir().expect("folder");
        let mut storage = filled_storage(folder.path()).await;
        let before = content(&mut storage).await;
        storage
            .handle
            .disk
            .write_durably(move |tables| {
                let key = wrong.log_id.index.to_be_bytes();
                put(&tables.log, &key, &encode_entry(&wrong)?)
            })
            .await
            .expect("written");
        storage.handle.close().await.expect("close");
        assert_complete(open(folder.path()), &before).await;
    }
}

#[tokio::test]
async fn an_undecodable_log_entry_is_replaced_whatever_release_it_seems_to_be_from() {
    // Codec version 1, the log ID (term 2, node 1, index 150), and the unknown payload variant 200.
    let unknown_payload = [1, 2, 1, 150, 200];
    // Codec version 99.
    let newer_encoding = [99; 5];
    for wrong in [unknown_payload, newer_encoding] {
        let folder = tempfile::tempdir().expect("folder");
        let mut storage = filled_storage(folder.path()).await;
        let before = content(&mut storage).await;
        let write = move |tables: &Tables| put(&tables.log, &150_u64.to_be_bytes(), &wrong);
        storage
            .handle
            .disk
            .write_durably(write)
            .await
            .expect("written");
        storage.handle.close().await.expect("close");
        assert_complete(open(folder.path()), &before).await;
    }
}

/// After a power cut or a downgrade, the mirror has entries that the database has replaced since.
#[tokio::test]
async fn an_outdated_or_corrupted_mirror_is_replaced() {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path();
    let mut storage = filled_storage(path).await;
    storage
        .log
        .blocking_append(entries(2, 200..205))
        .await
        .expect("append");
    let read = |file: PathBuf| (std::fs::read(&file).expect("a file"), file);
    let outdated: Vec<_> = mirror_files(path).into_iter().map(read).collect();

    storage
        .log
        .truncate_after(Some(log_id(2, 201)))
        .await
        .expect("truncate");
    commit(&mut storage, entries(3, 202..210)).await;
    let before = content(&mut storage).await;
    storage.handle.close().await.expect("close");

    for (bytes, file) in outdated {
        std::fs::write(file, bytes).expect("written");
    }
    // The first start finds the outdated mirror and replaces it, so the second finds a current one.
    for _ in 0..2 {
        assert_complete(open(path), &before).await;
    }

    // A corrupted mirror causes no rebuild of the intact database.
    invert_middle_byte(&mirror_files(path)[0]);
    assert_complete(open(path), &before).await;
    assert!(!path.join("before-recovery").exists());

    // That start has rewritten the mirror: it is now good enough to rebuild a lost database.
    empty_data_file(path);
    assert_complete(open(path), &before).await;
}

/// A renewal replaces the database of a running node with a rewritten one. The mirror is in the
/// database's directory, so it must be written again.
#[tokio::test]
async fn the_mirror_shrinks_with_the_log_and_survives_a_renewal() {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path();
    let mut storage = filled_storage(path).await;
    let renewal = storage.handle.begin_renewal().await.expect("a copy");
    for start in (200..250).step_by(10) {
        commit(&mut storage, entries(2, start..start + 10)).await;
        build_snapshot(&mut storage).await;
        storage
            .log
            .purge(log_id(2, start + 5))
            .await
            .expect("purge");
        // The mirror keeps its newest purged file, the file with the remaining entries, and the new
        // file that each purge begins.
        assert_eq!(mirror_files(path).len(), 3);
    }

    let unfinished = renewal.finish().await.expect("renewed");
    assert!(unfinished.is_none(), "the renewal did not finish");

    // The new mirror must be complete enough for a rebuild.
    commit(&mut storage, entries(2, 250..260)).await;
    let before = content(&mut storage).await;
    storage.handle.close().await.expect("close");
    empty_data_file(path);
    assert_complete(open(path), &before).await;
}

#[tokio::test]
async fn a_copy_for_reading_opens_despite_a_corrupted_version_or_node_id() {
    let folder = tempfile::tempdir().expect("folder");
    let before = fill_and_close(folder.path()).await;
    for name in ["VERSION", "node.json"] {
        invert_middle_byte(&folder.path().join(name));
        assert!(open_error_message(folder.path()).contains("--save FILE"));
        assert!(DataDirCopy::create(folder.path()).is_err());
        let (copy, damage) = DataDirCopy::create_for_reading(folder.path()).expect("a copy");
        assert!(damage.is_some());
        assert_complete(open(copy.path()), &before).await;
        copy.discard().expect("removed");
        invert_middle_byte(&folder.path().join(name));
    }
}
