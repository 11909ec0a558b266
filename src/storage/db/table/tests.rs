//! Tests of values that are split into parts.

use std::time::{Duration, Instant};

use super::*;
use crate::db::sled_engine::{BYTES_PER_ACCESS, SledTree};

fn table() -> (tempfile::TempDir, sled::Db, Table) {
    let folder = tempfile::tempdir().expect("folder");
    let db = sled::Config::new().path(folder.path()).open().expect("db");
    let tree = SledTree {
        tree: db.open_tree("t").expect("tree"),
        bytes_per_access: BYTES_PER_ACCESS,
    };
    (folder, db, Table::new("t", Arc::new(tree)))
}

fn value(bytes: usize) -> Vec<u8> {
    (0..=250).cycle().take(bytes).collect()
}

fn put(table: &Table, key: &[u8], value: &[u8]) {
    let mut batch = Batch::default();
    batch.put(table, key, value).expect("put");
    table.apply(batch).expect("apply");
}

#[test]
fn values_of_any_length_round_trip_in_small_parts() {
    let (_folder, _db, table) = table();
    // A part has up to 4094 bytes of content.
    let lengths = [0, 1, 4093, 4094, 4095, 8188, 8189, 48 << 10, 1 << 20];
    for (key, length) in (0..).zip(&lengths) {
        put(&table, &[key], &value(*length));
    }
    for (key, length) in (0..).zip(&lengths) {
        let found = table.get(&[key]).expect("get");
        assert_eq!(found, Some(value(*length)));
    }
    let scanned: Vec<usize> = table
        .scan(&[3])
        .expect("scan")
        .map(|stored| stored.expect("value").1.len())
        .collect();
    assert_eq!(scanned, lengths[3..]);
    assert_eq!(table.last_key().expect("key"), Some(vec![8]));
    for part in table.tree.range(&[]) {
        assert!(part.expect("part").1.len() <= DB_VALUE_BYTES_MAX);
    }
    let too_long = Batch::default().put(&table, b"x", &value((1 << 20) + 1));
    assert!(matches!(too_long, Err(DbError::TooLarge { .. })));
}

#[test]
fn overwriting_with_a_shorter_value_removes_the_extra_parts() {
    let (_folder, _db, table) = table();
    put(&table, b"key", &value(20_000));
    put(&table, b"key", b"short");
    assert_eq!(table.tree.range(&[]).count(), 1);
    assert_eq!(table.get(b"key").expect("get"), Some(b"short".to_vec()));
    let mut batch = Batch::default();
    batch.remove(&table, b"key").expect("remove");
    batch.remove(&table, b"other").expect("remove");
    table.apply(batch).expect("apply");
    assert!(table.tree.range(&[]).next().is_none());
}

#[test]
fn a_key_does_not_collide_with_its_prefix() {
    let (_folder, _db, table) = table();
    // A part is stored under the key's length, the key and a two-byte part number. Without the
    // length, the parts of `a\0\0` and `a\0\x01` would sort between those of the key `a`.
    let keys: [&[u8]; 5] = [b"", b"a", b"a\0\0", b"a\0\x01", b"ab"];
    for key in keys {
        put(&table, key, &[value(9000), key.to_vec()].concat());
    }
    for key in keys {
        let found = table.get(key).expect("get");
        assert_eq!(found, Some([value(9000), key.to_vec()].concat()));
    }
    assert_eq!(table.get(b"a\0").expect("get"), None);
    assert_eq!(table.scan_all().count(), keys.len());
}

#[test]
fn a_missing_part_is_reported_as_corruption() {
    let (_folder, db, table) = table();
    let tree = db.open_tree("t").expect("tree");
    // A value of 10,000 bytes has three parts. Remove each of them in turn.
    for missing in 0..3 {
        put(&table, b"key", &value(10_000));
        // This key sorts directly after `key`. The scan must not take its parts for the missing
        // one.
        put(&table, b"kez", &value(10_000));
        let removed = stored_key(b"key", missing).expect("key");
        tree.remove(removed).expect("remove");
        let error = table.scan_all().find_map(Result::err);
        assert!(matches!(error, Some(DbError::Damaged(_))), "{missing}");
        tree.clear().expect("clear");
    }
}

/// An atomic batch takes a lock that all sled databases of the process share. A large non-atomic
/// write must not hold that lock, or small writes to another database would wait for it.
#[test]
#[ignore = "needs an idle machine, because it bounds real time"]
fn timed_non_atomic_changes_do_not_block_other_databases() {
    let (_folder, _db, large) = table();
    let (_other_folder, _other_db, small) = table();
    let mut batch = Batch::default();
    for number in 0..4000_u32 {
        let key = number.to_be_bytes();
        batch.put(&large, &key, &value(4000)).expect("put");
    }
    let started = Instant::now();
    let mut longest = Duration::ZERO;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| large.apply_non_atomically(batch));
        while !writer.is_finished() {
            let put_started = Instant::now();
            // This value has two parts, so sled writes it as an atomic batch.
            put(&small, b"key", &value(5000));
            longest = longest.max(put_started.elapsed());
        }
        writer.join().expect("thread").expect("applied");
    });

    // A blocked small write would have waited for nearly the whole large write.
    assert!(longest < started.elapsed() / 2, "{longest:?}");
    assert_eq!(large.scan_all().count(), 4000);
}
