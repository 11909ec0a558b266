//! Helpers shared by the storage tests, and tests of what survives a restart.

mod corruption;
mod crash;
mod early_replication;
mod failure;
mod golden;
mod large_changes;
mod policies;
mod raft;
mod renewal;
mod snapshots;
#[cfg(test)]
pub(crate) mod suite;
mod versions;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use keswick_base::clock::Timestamp;
use keswick_base::limits::APPEND_BYTES_MAX;
use keswick_base::tasks::task;
use keswick_crypto::at_rest::ClusterId;
use keswick_state_machine::{
    Command, KeyKind, KeyRecord, Op, Proposal, RootKeyInfo, SealedVersion, State,
};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::type_config::alias::EntryPayloadOf;
use openraft::{EntryPayload, Membership, RaftLogReader};

use super::*;

fn open(path: &Path) -> Storage {
    open_with(path, Arc::new(NoopDiskHooks))
}

fn open_with(path: &Path, hooks: Arc<dyn DiskHooks>) -> Storage {
    Storage::open(path, hooks).expect("storage")
}

fn open_error_message(path: &Path) -> String {
    match Storage::open(path, Arc::new(NoopDiskHooks)) {
        Ok(_) => panic!("opened"),
        Err(error) => error.to_string(),
    }
}

fn log_id(term: u64, index: u64) -> LogId {
    new_log_id(term, 1, index)
}

fn command(index: u64, op: Op) -> EntryPayloadOf<TypeConfig> {
    let command = Command {
        proposals: vec![Proposal {
            request_id: u128::from(index),
            op,
        }],
    };
    EntryPayload::Normal(command.into())
}

/// Returns a key record with `sealed_bytes` of fake ciphertext under the first root key.
fn key(sealed_bytes: usize) -> KeyRecord {
    let mut sealed = vec![7; sealed_bytes.max(100)];
    // Format version 1, and root key epoch 1 in four bytes.
    sealed[..5].copy_from_slice(&[1, 0, 0, 0, 1]);
    KeyRecord {
        request_id: 0,
        versions: vec![SealedVersion {
            version: 1,
            sealed: sealed.into(),
        }],
        created_at: Timestamp::ZERO,
        kind: KeyKind::Other("admin".to_owned()),
    }
}

/// Returns the entry at `index` of a log that initializes a cluster, then creates keys and deletes
/// some. The arithmetic only serves to mix blank entries, deletions and keys of many sizes in a
/// repeatable way.
fn entry(term: u64, index: u64) -> Entry {
    let payload = match index {
        0 => EntryPayload::Membership(Membership::new_with_defaults(
            vec![BTreeSet::from([1, 2, 3])],
            [],
        )),
        1 => command(
            index,
            Op::Bootstrap {
                cluster_id: ClusterId([1; 16]),
                root: RootKeyInfo {
                    epoch: 1,
                    key_id: [2; 8],
                    check: [3; 32],
                },
                keys_elsewhere: false,
            },
        ),
        _ if index % 5 == 4 => EntryPayload::Blank,
        _ if index % 7 == 6 => command(
            index,
            Op::DeleteKey {
                name: format!("key-{}", index - 3),
            },
        ),
        _ => command(
            index,
            Op::CreateKey {
                name: format!("key-{index}"),
                record: key(usize::try_from(index * 37 % 9000).expect("small")),
            },
        ),
    };
    Entry {
        log_id: log_id(term, index),
        payload,
    }
}

fn entries(term: u64, indexes: std::ops::Range<u64>) -> Vec<Entry> {
    indexes.map(|index| entry(term, index)).collect()
}

/// Applies all log entries that are not applied yet.
async fn apply_rest(storage: &mut Storage) {
    let last = storage.handle.applied().load().last_applied;
    let start = last.map_or(0, |last| last.index + 1);
    let rest = storage
        .log
        .reader()
        .try_get_log_entries(start..)
        .await
        .expect("entries");
    storage.state.apply_all(rest).await.expect("apply");
    // Store the state now, so that no background write interferes with the next step.
    storage.state.writer().store().await.expect("store");
}

/// Appends, commits and applies `entries`.
async fn commit(storage: &mut Storage, entries: Vec<Entry>) {
    let last = entries.last().expect("entries").log_id;
    storage.log.blocking_append(entries).await.expect("append");
    storage
        .log
        .save_committed(Some(last))
        .await
        .expect("committed");
    apply_rest(storage).await;
}

/// The complete content of a storage, for comparisons.
#[derive(PartialEq, Debug)]
struct Content {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    last: Option<LogId>,
    entries: Vec<Entry>,
    state: State,
    applied: Option<LogId>,
    membership: StoredMembership,
    snapshot: Option<SnapshotMeta>,
}

async fn content(storage: &mut Storage) -> Content {
    let log = storage.log.get_log_state().await.expect("log state");
    let applied = storage.handle.applied().load_full();
    let snapshot = storage
        .state
        .get_current_snapshot()
        .await
        .expect("snapshot");
    Content {
        vote: storage.log.reader().read_vote().await.expect("vote"),
        committed: storage.log.read_committed().await.expect("committed"),
        purged: log.last_purged_log_id,
        last: log.last_log_id,
        entries: storage
            .log
            .reader()
            .try_get_log_entries(..)
            .await
            .expect("entries"),
        state: applied.state.clone(),
        applied: applied.last_applied,
        membership: applied.membership.clone(),
        snapshot: snapshot.map(|snapshot| snapshot.meta),
    }
}

/// Reopens the storage and asserts that its content is unchanged.
async fn reopen_and_compare(path: &Path, mut storage: Storage) -> Storage {
    let before = content(&mut storage).await;
    storage.handle.close().await.expect("close");
    let mut storage = open(path);
    assert_eq!(content(&mut storage).await, before);
    storage
}

async fn build_snapshot(storage: &mut Storage) -> Snapshot {
    use openraft::RaftSnapshotBuilder;
    let mut builder = storage.state.get_snapshot_builder().await;
    builder.build_snapshot().await.expect("snapshot")
}

#[tokio::test]
async fn stored_data_survives_each_restart() {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path();
    let mut storage = reopen_and_compare(path, open(path)).await;
    let node_id = storage.handle.node_id();

    storage.log.save_vote(&Vote::new(3, 9)).await.expect("vote");
    storage = reopen_and_compare(path, storage).await;

    commit(&mut storage, entries(1, 0..60)).await;
    storage = reopen_and_compare(path, storage).await;

    storage
        .log
        .blocking_append(entries(1, 60..70))
        .await
        .expect("append");
    storage = reopen_and_compare(path, storage).await;

    storage
        .log
        .truncate_after(Some(log_id(1, 62)))
        .await
        .expect("truncate");
    storage = reopen_and_compare(path, storage).await;

    commit(&mut storage, entries(2, 63..80)).await;
    build_snapshot(&mut storage).await;
    storage = reopen_and_compare(path, storage).await;

    storage.log.purge(log_id(1, 50)).await.expect("purge");
    storage = reopen_and_compare(path, storage).await;

    commit(&mut storage, entries(2, 80..90)).await;
    storage = reopen_and_compare(path, storage).await;

    assert_eq!(storage.handle.node_id(), node_id);
    let content = content(&mut storage).await;
    assert_eq!(
        content.entries,
        [entries(1, 51..63), entries(2, 63..90)].concat()
    );
    assert_eq!(content.last, Some(log_id(2, 89)));
    assert_eq!(content.applied, Some(log_id(2, 89)));
    assert!(content.state.key("key-85").is_some());
}

#[tokio::test]
async fn recovery_leftovers_do_not_prevent_a_start() {
    let folder = tempfile::tempdir().expect("folder");
    let storage = open(folder.path());
    storage.handle.close().await.expect("close");

    // A start tries to delete the leftover directory `recovery`, which may fail if it belongs to
    // root. A plain file of that name makes the deletion fail too.
    std::fs::write(folder.path().join("recovery"), "").expect("written");
    drop(open(folder.path()));
}

#[tokio::test]
async fn reads_for_replication_are_bounded_and_never_empty() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    let large = |index| Entry {
        log_id: log_id(1, index),
        payload: command(
            index,
            Op::CreateKey {
                name: "key".to_owned(),
                record: key(APPEND_BYTES_MAX * 2 / 5),
            },
        ),
    };
    let all: Vec<Entry> = (0..6).map(large).collect();
    storage
        .log
        .blocking_append(all.clone())
        .await
        .expect("append");
    assert_reads_are_bounded(&mut storage, &all).await;
    // Repeat after a restart, so that the entries come from the database instead of the cache.
    storage.handle.close().await.expect("close");
    assert_reads_are_bounded(&mut open(folder.path()), &all).await;
}

async fn assert_reads_are_bounded(storage: &mut Storage, all: &[Entry]) {
    // Each entry has two fifths of the limit. The third exceeds it, and is the last one returned.
    let limited = storage.log.reader().limited_get_log_entries(1, 6).await;
    assert_eq!(limited.expect("read"), all[1..4]);
    let last = storage.log.reader().limited_get_log_entries(5, 6).await;
    assert_eq!(last.expect("read"), all[5..]);
    let mut reader = storage.log.get_log_reader().await;
    let middle = reader.try_get_log_entries(2..=3).await;
    assert_eq!(middle.expect("read"), all[2..=3]);
}

#[tokio::test]
async fn a_log_with_a_gap_is_rejected() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    storage
        .log
        .blocking_append(entries(2, 0..3))
        .await
        .expect("append");

    for wrong in [entry(2, 4), entry(2, 2), entry(1, 3)] {
        let error = storage
            .log
            .blocking_append([wrong])
            .await
            .expect_err("a gap")
            .to_string();
        assert!(error.contains("does not follow"), "{error}");
    }
    storage
        .log
        .blocking_append([entry(2, 3)])
        .await
        .expect("append");

    storage
        .state
        .apply_all(entries(2, 0..2))
        .await
        .expect("apply");
    for wrong in [entry(2, 1), entry(2, 3)] {
        let error = storage
            .state
            .apply_all([wrong])
            .await
            .expect_err("a gap")
            .to_string();
        assert!(error.contains("the next index is 2"), "{error}");
    }
    storage.state.apply_all([entry(2, 2)]).await.expect("apply");
}

#[tokio::test]
async fn wait_applied_returns_once_the_entry_is_applied() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    let handle = storage.handle.clone();
    let waiter = task::spawn(async move {
        handle.wait_applied(7).await.expect("applied");
        handle.applied().load().last_applied
    });
    commit(&mut storage, entries(1, 0..5)).await;
    storage.handle.wait_applied(4).await.expect("applied");
    assert!(!waiter.is_finished());
    commit(&mut storage, entries(1, 5..9)).await;
    assert_eq!(waiter.await.expect("task"), Some(log_id(1, 8)));
    let handle = storage.handle.clone();
    drop(storage);
    assert!(matches!(handle.wait_applied(9).await, Err(DbError::Closed)));
    handle.wait_applied(8).await.expect("applied before");
}

#[tokio::test]
async fn disk_stats_report_sizes_and_fsyncs() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    commit(&mut storage, entries(1, 0..5)).await;
    build_snapshot(&mut storage).await;
    let stats = storage.handle.read_disk_stats().expect("statistics");
    assert_eq!(stats.syncs, 1);
    assert!(stats.sync_time_max >= stats.sync_time_last);
    assert!(stats.budget.database_bytes > 0 && stats.snapshot_bytes > 0 && stats.free_bytes > 0);
    storage.handle.close().await.expect("close");
    assert!(matches!(
        storage.handle.read_disk_stats(),
        Err(DbError::Closed)
    ));
}

/// Counts the completed deletions of purged entries.
#[derive(Default)]
struct DeletionCounter(AtomicUsize);

impl DiskHooks for DeletionCounter {
    fn reached(&self, step: Step) {
        if step == Step::PurgeRemoved {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }
}

/// A purge of the log blocks Raft, so the purged entries are deleted in the background. Two purges
/// can follow each other directly, for example while the database is being rewritten.
#[tokio::test]
async fn a_purge_does_not_wait_for_the_deletions_of_the_previous_purge() {
    let folder = tempfile::tempdir().expect("folder");
    let deletions = Arc::new(DeletionCounter::default());
    let mut storage = open_with(folder.path(), Arc::<DeletionCounter>::clone(&deletions));
    let blank = |index| Entry {
        log_id: log_id(1, index),
        payload: EntryPayload::Blank,
    };

    // Use so many entries that their deletion is still running when the second purge returns.
    commit(&mut storage, (0..3000).map(blank).collect()).await;
    storage.log.purge(log_id(1, 2900)).await.expect("purge");
    storage.log.purge(log_id(1, 2950)).await.expect("purge");
    assert_eq!(
        deletions.0.load(Ordering::SeqCst),
        0,
        "the second purge waited for the deletions"
    );
    storage.log.wait_for_purged_deletion().await;
    assert_eq!(deletions.0.load(Ordering::SeqCst), 2);
    let remaining = storage
        .log
        .reader()
        .try_get_log_entries(..)
        .await
        .expect("entries");
    assert_eq!(remaining.len(), 49);
}

/// sled stores a page above 128 KiB in a separate blob file, which is never synced. A page holds up
/// to 17 adjacent values, so the storage must split large values into parts.
#[tokio::test]
async fn sled_creates_no_blob_files() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());

    // Without splitting, 17 values of this size would exceed the limit of a page.
    const KEY_BYTES: usize = 15 << 10;
    // Both the log and the state get enough values to fill several pages.
    const ENTRY_COUNT: u64 = 120;
    const KEY_COUNT: u64 = 40;

    for index in 0..ENTRY_COUNT {
        let name = format!("key-{}", index % KEY_COUNT);
        let payload = command(
            index,
            Op::CreateKey {
                name,
                record: key(KEY_BYTES),
            },
        );
        let log_id = log_id(1, index);
        let entry = Entry { log_id, payload };
        storage
            .log
            .blocking_append([entry.clone()])
            .await
            .expect("append");
        // The state accepts keys only after a bootstrap, so apply one instead of the first entry.
        let applied = match index {
            0 => vec![Entry {
                log_id,
                ..self::entry(1, 1)
            }],
            _ => vec![entry],
        };
        storage.state.apply_all(applied).await.expect("apply");
    }
    let key_count = storage.handle.applied().load().state.counts().keys;
    assert_eq!(key_count as u64, KEY_COUNT);

    storage.log.purge(log_id(1, 100)).await.expect("purge");
    storage.handle.close().await.expect("close");
    let blobs = std::fs::read_dir(folder.path().join("db/blobs")).expect("folder");
    assert_eq!(blobs.count(), 0);
}
