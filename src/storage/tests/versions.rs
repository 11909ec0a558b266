//! Checks that data from a newer version of this program is rejected by its version number, and
//! left unchanged.
//!
//! Stored values and snapshot files each have a format version. In addition, a cluster has a
//! feature level. The file `VERSION` in the data directory names the oldest release that supports
//! that level.

use keswick_state_machine::MinimumRelease;
use keswick_state_machine::codec::VERSION;
use keswick_state_machine::level::supported;

use super::*;
use crate::db::table::{Batch, Table};
use crate::db::{DurableDb, SledEngine, Tables};
use crate::error::DbError;
use crate::log::table::{PURGED, VOTE};

/// A format version that this program doesn't know.
const NEWER: u8 = 99;

/// Offset of the format version in a snapshot file. It follows the magic bytes `kes-snap`.
const SNAPSHOT_VERSION_OFFSET: usize = 8;

/// Key under which a state table stores its position in the log.
const STATE_POSITION_KEY: &[u8] = &[0];

/// Modifies the database directly, bypassing the storage. Removes the log mirror, because a start
/// would use it to undo the change.
fn edit(path: &Path, change: impl FnOnce(&Tables) -> Result<(), DbError>) {
    corruption::remove_mirror(path);
    let dir = DataDir::open(path).expect("directory");
    let db = DurableDb::open(Arc::new(SledEngine), dir).expect("database");
    change(db.tables()).expect("change");
    db.barrier().expect("barrier");
    db.close().expect("close");
}

/// Overwrites the encoding version of a stored value, which is its first byte.
fn set_version(table: &Table, key: &[u8], version: u8) -> Result<(), DbError> {
    let mut value = table.get(key)?.expect("a value");
    value[0] = version;
    let mut batch = Batch::default();
    batch.put(table, key, &value)?;
    table.apply(batch)
}

/// Function that returns the table and key of a stored value.
type ValueLocator = fn(&Tables) -> (Table, Vec<u8>);

/// One stored value of each kind, with its name in error messages.
const VALUE_LOCATORS: [(&str, ValueLocator); 5] = [
    ("a log entry", |tables| {
        (tables.log.clone(), 15_u64.to_be_bytes().to_vec())
    }),
    ("the vote", |tables| (tables.meta.clone(), VOTE.to_vec())),
    ("the purged position", |tables| {
        (tables.meta.clone(), PURGED.to_vec())
    }),
    ("the position of the state", |tables| {
        (tables.state(0).expect("state"), STATE_POSITION_KEY.to_vec())
    }),
    ("a record of the state", |tables| {
        let table = tables.state(0).expect("state");
        let key = table.last_key().expect("key").expect("a record");
        (table, key)
    }),
];

#[tokio::test]
async fn data_with_a_newer_encoding_version_is_rejected_and_left_unchanged() {
    let folder = tempfile::tempdir().expect("folder");
    for (number, (what, locate)) in VALUE_LOCATORS.into_iter().enumerate() {
        let path = folder.path().join(number.to_string());
        let mut storage = open(&path);
        storage.log.save_vote(&Vote::new(1, 1)).await.expect("vote");
        commit(&mut storage, entries(1, 0..20)).await;
        build_snapshot(&mut storage).await;
        storage.log.purge(log_id(1, 10)).await.expect("purge");
        storage.log.wait_for_purged_deletion().await;
        let before = content(&mut storage).await;
        storage.handle.close().await.expect("close");

        edit(&path, |tables| {
            let (table, key) = locate(tables);
            set_version(&table, &key, NEWER)
        });
        // Open twice, to show that the first attempt has not changed the data.
        for _ in 0..2 {
            let error = open_error_message(&path);
            let expected = format!("{what}: unsupported encoding version {NEWER}");
            assert!(error.contains(&expected), "{error}");
            assert!(error.contains("start that version again"), "{error}");
            assert!(!error.contains("move the data directory away"), "{error}");
        }

        // With the version restored, all data is still there.
        edit(&path, |tables| {
            let (table, key) = locate(tables);
            set_version(&table, &key, VERSION)
        });
        let mut storage = open(&path);
        assert_eq!(content(&mut storage).await, before, "{what}");
    }
}

#[tokio::test]
async fn a_snapshot_with_a_newer_format_version_is_rejected_and_kept() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    commit(&mut storage, entries(1, 0..20)).await;
    let snapshot = build_snapshot(&mut storage).await;
    storage.handle.close().await.expect("close");

    let path = snapshot.snapshot.path();
    let mut bytes = std::fs::read(path).expect("read");
    bytes[SNAPSHOT_VERSION_OFFSET] = NEWER;
    std::fs::write(path, &bytes).expect("write");

    let error = snapshot
        .snapshot
        .verify(&snapshot.meta)
        .expect_err("newer")
        .to_string();
    assert!(
        error.contains("unsupported snapshot version 99: this program supports only version 1"),
        "{error}"
    );

    let mut storage = open(folder.path());
    assert_eq!(content(&mut storage).await.applied, Some(log_id(1, 19)));
    let kept = folder
        .path()
        .join("quarantine")
        .join(path.file_name().expect("name"));
    assert_eq!(std::fs::read(kept).expect("read"), bytes);
}

/// Returns the first line of `VERSION`.
fn version_first_line(path: &Path) -> String {
    let text = std::fs::read_to_string(path.join("VERSION")).expect("a version");
    text.lines().next().expect("a line").to_owned()
}

#[tokio::test]
async fn the_version_file_is_updated_before_newer_data_is_written() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    commit(&mut storage, entries(1, 0..20)).await;
    assert_eq!(version_first_line(folder.path()), "keswick data 1");

    // Appending an entry that raises the feature level updates the file, before it is applied.
    let level = supported();
    let raised = Entry {
        log_id: log_id(1, 20),
        payload: command(20, Op::RaiseLevel { level }),
    };
    storage.log.blocking_append([raised]).await.expect("append");
    let own = MinimumRelease::of(level).expect("a requirement");
    assert_eq!(
        version_first_line(folder.path()),
        format!("keswick {} or newer", own.release)
    );

    // This release can still open the directory.
    apply_rest(&mut storage).await;
    assert_eq!(storage.handle.applied().load().state.level(), level);
    let before = content(&mut storage).await;
    let snapshot = build_snapshot(&mut storage).await;
    storage.handle.close().await.expect("close");
    let mut storage = open(folder.path());
    assert_eq!(content(&mut storage).await.state, before.state);

    // A node that receives the new level in a Raft snapshot also updates its `VERSION`.
    let other = tempfile::tempdir().expect("folder");
    let mut receiver = open(other.path());
    receiver
        .state
        .install_snapshot(&snapshot.meta, snapshot.snapshot)
        .await
        .expect("installed");
    assert_eq!(
        version_first_line(other.path()),
        version_first_line(folder.path())
    );
}

/// The node keeps the entry in its log, and applies neither it nor any later entry.
#[tokio::test]
#[cfg(debug_assertions)]
async fn an_entry_from_a_newer_release_is_kept_and_halts_applying() {
    use keswick_base::tasks::task;
    use keswick_state_machine::LoggedCommand;
    use keswick_state_machine::level::TEST_ONLY_LEVEL;

    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());

    // `Op::Note` stands in for an operation of a newer release: it needs `TEST_ONLY_LEVEL`.
    // Encode and decode the command, as if the leader had sent it.
    let text = "new".to_owned();
    let note = command(20, Op::Note { text });
    let EntryPayload::Normal(note) = note else {
        panic!("no command");
    };
    let newer = LoggedCommand::decode(&note.encode().expect("bytes")).expect("a command");
    let newer = Entry {
        log_id: log_id(1, 20),
        payload: EntryPayload::Normal(newer),
    };
    let rest = entries(1, 21..25);
    let all = [entries(1, 0..20), vec![newer], rest].concat();

    storage
        .log
        .blocking_append(all.clone())
        .await
        .expect("append");
    let mut log = storage.log.get_log_reader().await;
    assert_eq!(log.try_get_log_entries(0..).await.expect("entries"), all);

    // Applying stops before the newer entry at index 20, and never returns.
    let Storage {
        mut state, handle, ..
    } = storage;
    let apply_task = task::spawn(async move { state.apply_all(all).await });
    handle.until_outdated().await;
    let required = MinimumRelease::of(TEST_ONLY_LEVEL);
    assert_eq!(handle.required_update(), required);
    assert_eq!(handle.applied().load().last_applied, Some(log_id(1, 19)));
    let wait_error = handle
        .wait_applied(20)
        .await
        .expect_err("applied")
        .to_string();
    let release = required.expect("a requirement").release;
    assert!(
        wait_error.contains(&format!("release {release} or newer")),
        "{wait_error}"
    );

    assert!(!apply_task.is_finished());
    apply_task.abort();
    let join_error = apply_task.await.expect_err("an aborted task");
    assert!(join_error.is_cancelled(), "{join_error}");

    // This release can no longer open the directory.
    handle.close().await.expect("close");
    let error = open_error_message(folder.path());
    assert!(
        error.contains(&format!("requires 'keswick {release} or newer'")),
        "{error}"
    );
    assert!(!error.contains("move the data directory away"), "{error}");
}
