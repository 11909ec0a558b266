//! Tests changes of the state that are too large for one batch of the database.
//!
//! The state is stored in a table with a "generation" number, starting at 0. Small changes update
//! that table. For a log entry whose changes exceed one batch, the storage writes the state to a
//! table of the next generation, and drops the former table.

use super::*;

/// Log indexes of the entries that create the large keys. Each key is named after its index.
const LARGE_KEYS: std::ops::Range<u64> = 10..510;

/// Creates keys of 7.5 MB in total.
async fn create_large_keys(storage: &mut Storage) {
    let creation = |index| {
        let op = Op::CreateKey {
            name: format!("large-{index}"),
            record: key(15_000),
        };
        Entry {
            log_id: log_id(1, index),
            payload: command(index, op),
        }
    };

    commit(storage, entries(1, 0..LARGE_KEYS.start)).await;
    commit(storage, LARGE_KEYS.map(creation).collect()).await;
}

/// Returns a small entry that deletes all large keys.
fn deletion() -> Entry {
    let proposals = LARGE_KEYS.map(|index| Proposal {
        request_id: u128::from(1000 + index),
        op: Op::DeleteKey {
            name: format!("large-{index}"),
        },
    });
    let command = Command {
        proposals: proposals.collect(),
    };
    Entry {
        log_id: log_id(1, LARGE_KEYS.end),
        payload: EntryPayload::Normal(command.into()),
    }
}

/// Returns the generation numbers of all state tables in the database.
fn generations(storage: &Storage) -> Vec<u64> {
    let list = |db: &db::DurableDb| Ok(db.tables().state_generations());
    storage.handle.disk.with_db("list", list).expect("tables")
}

/// Checks that the deletion is stored in a new table, which also gets the later changes.
async fn assert_stored_in_new_table(path: &Path, mut storage: Storage) {
    assert_eq!(generations(&storage), [1]);
    assert!(content(&mut storage).await.state.key("large-10").is_none());

    commit(&mut storage, entries(1, LARGE_KEYS.end + 1..530)).await;
    let storage = reopen_and_compare(path, storage).await;
    assert_eq!(generations(&storage), [1]);
}

#[tokio::test]
async fn a_large_change_goes_to_a_new_table() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    create_large_keys(&mut storage).await;
    assert_eq!(generations(&storage), [0]);

    commit(&mut storage, vec![deletion()]).await;
    assert_stored_in_new_table(folder.path(), storage).await;
}

#[tokio::test]
async fn a_start_replays_a_large_change_into_a_new_table() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    create_large_keys(&mut storage).await;

    // Commit the deletion without applying it, so that the next start has to.
    let committed = Some(deletion().log_id);
    let log = &mut storage.log;
    log.blocking_append([deletion()]).await.expect("append");
    log.save_committed(committed).await.expect("committed");
    storage.handle.close().await.expect("close");

    assert_stored_in_new_table(folder.path(), open(folder.path())).await;
}

#[tokio::test]
async fn many_entries_with_smaller_changes_stay_in_the_table() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    create_large_keys(&mut storage).await;

    let deletions = LARGE_KEYS.zip(LARGE_KEYS.end..).map(|(key, index)| {
        let name = format!("large-{key}");
        Entry {
            log_id: log_id(1, index),
            payload: command(index, Op::DeleteKey { name }),
        }
    });
    commit(&mut storage, deletions.collect()).await;

    let storage = reopen_and_compare(folder.path(), storage).await;
    assert_eq!(generations(&storage), [0]);
}

#[tokio::test]
async fn the_stored_size_is_close_to_that_of_the_records() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    create_large_keys(&mut storage).await;

    let state = storage.handle.applied().load().state.clone();
    let actual: usize = state
        .records()
        .map(|(id, value)| id.name.len() + value.len())
        .sum();
    let estimate = usize::try_from(state.stored_size().bytes).expect("a size");
    assert!(
        (actual..actual * 11 / 10).contains(&estimate),
        "{estimate} {actual}"
    );
}
