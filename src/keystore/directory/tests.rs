//! Tests of key directories: leftovers from crashes, unrelated files, permissions.

use std::os::unix::fs::PermissionsExt;
use std::time::SystemTime;

use tempfile::TempDir;

use super::stale::TEMPORARY_AGE_MAX;
use super::*;

fn directory() -> (TempDir, Directory) {
    let root = tempfile::tempdir().expect("a directory");
    let directory = Directory::open(&root.path().join("keys"), "fs").expect("a store");
    (root, directory)
}

fn names(directory: &Directory) -> Vec<String> {
    directory.list("", None, usize::MAX).expect("a page").names
}

fn file_count(directory: &Directory) -> usize {
    std::fs::read_dir(&directory.path).expect("entries").count()
}

fn is_unreachable<T>(result: Result<T, StoreError>) -> bool {
    matches!(result, Err(StoreError::Unreachable { .. }))
}

#[test]
fn a_key_is_a_private_file_with_nothing_but_the_value() {
    let (_root, directory) = directory();
    directory.create("key", b"value").expect("created");
    let path = directory.path.join("key");
    assert_eq!(std::fs::read(&path).expect("a file"), b"value");
    let mode = std::fs::metadata(&path).expect("a file").mode();
    assert_eq!(mode & 0o7777, 0o600);
    assert_eq!(file_count(&directory), 1, "no temporary file is left");
}

#[test]
fn create_does_not_overwrite_an_existing_key() {
    let (_root, directory) = directory();
    directory.create("key", b"first").expect("created");
    for _ in 0..2 {
        let again = directory.create("key", b"second");
        assert!(matches!(again, Err(StoreError::Exists)));
    }
    let in_place = directory.create_in_place("key", b"third");
    assert!(matches!(in_place, Err(StoreError::Exists)));
    assert_eq!(directory.get("key").expect("a key").expose(), b"first");
    assert_eq!(file_count(&directory), 1);
}

#[test]
fn a_key_can_be_created_without_hard_links() {
    let (_root, directory) = directory();
    directory.create_in_place("key", b"value").expect("created");
    assert_eq!(directory.get("key").expect("a key").expose(), b"value");
    for errno in [Errno::PERM, Errno::OPNOTSUPP, Errno::NOSYS] {
        assert!(is_link_unsupported(errno));
    }
    for errno in [Errno::MFILE, Errno::NOSPC, Errno::EXIST, Errno::IO] {
        assert!(!is_link_unsupported(errno));
    }
}

#[test]
fn clean_up_removes_only_the_file_that_was_created() {
    let (_root, directory) = directory();
    let path = directory.path.join("key");
    let ours = File::create(&path).expect("a file");
    std::fs::remove_file(&path).expect("removed");
    let other = directory.path.join("other");
    std::fs::write(&other, b"other").expect("a file");
    std::fs::rename(&other, &path).expect("renamed");
    directory.remove_if_same("key", &ours);
    assert_eq!(std::fs::read(&path).expect("still there"), b"other");
    let theirs = File::open(&path).expect("a file");
    directory.remove_if_same("key", &theirs);
    assert!(!path.exists());
}

#[test]
fn unrelated_files_are_neither_listed_nor_served() {
    let (_root, directory) = directory();
    directory.create("key", b"value").expect("created");
    let temporary = directory.temporary_name().expect("a name");
    for foreign in [temporary.as_str(), ".hidden", "README.md", "-x", "a b"] {
        std::fs::write(directory.path.join(foreign), b"foreign").expect("a file");
    }
    std::fs::create_dir(directory.path.join("folder")).expect("a directory");

    assert_eq!(names(&directory), ["key"]);
    for result in [
        directory.get("README.md").map(drop),
        directory.delete("README.md"),
    ] {
        assert!(matches!(result, Err(StoreError::NotFound)));
    }

    for name in [temporary.as_str(), "", "a/b", "..", "a\\b"] {
        for result in [
            directory.get(name).map(drop),
            directory.create(name, b"x"),
            directory.delete(name),
        ] {
            let error = result.expect_err(name);
            assert_eq!(error.to_string(), "fs: key name contains invalid character");
        }
    }
}

#[test]
fn a_temporary_file_of_a_dead_process_is_removed_at_open() {
    let (_root, directory) = directory();
    let stale = directory
        .path
        .join(directory.temporary_name().expect("a name"));
    let fresh = directory
        .path
        .join(directory.temporary_name().expect("a name"));
    let foreign = directory.path.join(".tmp-backup");
    let old = SystemTime::now() - TEMPORARY_AGE_MAX - Duration::from_secs(1);
    for path in [&stale, &foreign] {
        let file = File::create(path).expect("a file");
        file.set_modified(old).expect("modified");
    }
    File::create(&fresh).expect("a file");
    Directory::open(&directory.path, "fs").expect("a store");
    assert!(!stale.exists());
    assert!(fresh.exists());
    assert!(foreign.exists());
}

#[test]
fn an_oversized_file_is_an_error_and_not_truncated() {
    let (_root, directory) = directory();
    let at_limit = vec![1; STORED_VALUE_BYTES_MAX];
    directory.create("at-limit", &at_limit).expect("created");
    assert!(directory.get("at-limit").expect("a key").expose() == at_limit);
    let above = vec![1; STORED_VALUE_BYTES_MAX + 1];
    let refused = directory.create("above", &above);
    assert!(matches!(refused, Err(StoreError::Failed { .. })));
    std::fs::write(directory.path.join("above"), &above).expect("a file");
    let read = directory.get("above");
    assert!(matches!(read, Err(StoreError::Failed { .. })));
}

#[test]
fn a_non_regular_file_is_an_error_and_not_a_missing_key() {
    let (_root, directory) = directory();
    std::fs::create_dir(directory.path.join("folder")).expect("a directory");
    let pipe = directory.path.join("pipe");
    rustix::fs::mknodat(
        rustix::fs::CWD,
        &pipe,
        FileType::Fifo,
        Mode::from_raw_mode(0o600),
        0,
    )
    .expect("a pipe");
    for name in ["folder", "pipe"] {
        let read = directory.get(name);
        assert!(matches!(read, Err(StoreError::Failed { .. })), "{name}");
        let created = directory.create(name, b"x");
        assert!(matches!(created, Err(StoreError::Exists)), "{name}");
    }
    let deleted = directory.delete("folder");
    assert!(matches!(deleted, Err(StoreError::Failed { .. })));
}

#[test]
fn a_linked_file_is_a_key() {
    let (root, directory) = directory();
    let target = root.path().join("mounted");
    std::fs::write(&target, b"value").expect("a file");
    std::os::unix::fs::symlink(&target, directory.path.join("key")).expect("a link");
    assert_eq!(names(&directory), ["key"]);
    assert_eq!(directory.get("key").expect("a key").expose(), b"value");
}

#[test]
fn a_missing_directory_is_an_error_and_not_a_missing_key() {
    let (root, directory) = directory();
    directory.create("key", b"value").expect("created");
    assert!(matches!(directory.get("none"), Err(StoreError::NotFound)));
    assert!(matches!(
        directory.delete("none"),
        Err(StoreError::NotFound)
    ));
    let moved_path = root.path().join("aside");
    std::fs::rename(&directory.path, &moved_path).expect("renamed");
    assert!(is_unreachable(directory.get("none")));
    assert!(is_unreachable(directory.get("key")));
    assert!(is_unreachable(directory.delete("key")));
    assert!(is_unreachable(directory.create("new", b"x")));
    assert!(is_unreachable(directory.list("", None, 1)));
    assert!(is_unreachable(directory.status()));
    std::fs::write(&directory.path, b"a file in its place").expect("a file");
    assert!(is_unreachable(directory.status()));
    std::fs::remove_file(&directory.path).expect("removed");
    std::fs::rename(&moved_path, &directory.path).expect("renamed");
    assert_eq!(directory.get("key").expect("a key").expose(), b"value");
    directory.status().expect("up");
}

/// Replaces the directory with an empty one, as unmounting a volume does. Returns the new path of
/// the old directory.
fn replace(root: &TempDir, directory: &Directory) -> PathBuf {
    let moved_path = root.path().join("aside");
    std::fs::rename(&directory.path, &moved_path).expect("renamed");
    std::fs::create_dir(&directory.path).expect("a directory");
    moved_path
}

#[test]
fn a_replaced_directory_is_not_treated_as_an_empty_keystore() {
    let (root, directory) = directory();
    directory.create("key", b"value").expect("created");
    let moved_path = replace(&root, &directory);

    for _ in 0..2 {
        assert!(is_unreachable(directory.get("none")));
        assert!(is_unreachable(directory.get("key")));
        assert!(is_unreachable(directory.delete("none")));
        assert!(is_unreachable(directory.delete("key")));
        assert!(is_unreachable(directory.create("new", b"x")));
        assert!(is_unreachable(directory.create("key", b"x")));
        assert!(is_unreachable(directory.list("", None, 1)));
        let error = directory.status().expect_err("unreachable").to_string();
        assert!(
            error.ends_with("check that its volume is mounted"),
            "{error}"
        );
        assert_eq!(
            std::fs::read(moved_path.join("key")).expect("kept"),
            b"value"
        );
        assert!(!moved_path.join("new").exists());

        // For the second iteration, put a key with the same name into the new directory.
        if !directory.path.join("key").exists() {
            assert_eq!(file_count(&directory), 0);
            std::fs::write(directory.path.join("key"), b"other").expect("a file");
        }
    }
    assert_eq!(file_count(&directory), 1);

    let reopened = Directory::open(&directory.path, "fs").expect("a store");
    assert_eq!(reopened.get("key").expect("a key").expose(), b"other");

    std::fs::remove_dir_all(&directory.path).expect("removed");
    std::fs::rename(&moved_path, &directory.path).expect("renamed");
    assert_eq!(directory.get("key").expect("a key").expose(), b"value");
    assert!(is_unreachable(reopened.status()));
}

#[test]
fn an_operation_fails_if_the_directory_is_replaced_during_it() {
    let (root, directory) = directory();
    let mut moved_path = PathBuf::new();
    let absent = directory.with_path_check(|| {
        moved_path = replace(&root, &directory);
        directory.read("none")
    });
    assert!(is_unreachable(absent));
    std::fs::remove_dir(&directory.path).expect("still empty");
    std::fs::rename(&moved_path, &directory.path).expect("renamed");
    let created = directory.with_path_check(|| {
        replace(&root, &directory);
        directory.link_new("key", b"value")
    });
    assert!(is_unreachable(created));
    assert_eq!(file_count(&directory), 0, "nothing is written elsewhere");
    assert_eq!(
        std::fs::read(moved_path.join("key")).expect("a key"),
        b"value"
    );
}

/// Makes all later syncs of the directory fail, by replacing its descriptor with an `O_PATH` one.
fn break_syncs(directory: &mut Directory) {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    directory.opened =
        File::from(rustix::fs::open(&directory.path, flags, Mode::empty()).expect("a directory"));
}

/// Adds a second hard link to the file `key`, which marks the file as not yet durable.
fn mark_not_durable(directory: &Directory) -> PathBuf {
    let temporary = directory.temporary_name().expect("a name");
    let temporary = directory.path.join(temporary);
    std::fs::hard_link(directory.path.join("key"), &temporary).expect("linked");
    temporary
}

#[test]
fn a_read_syncs_only_if_a_change_may_not_be_durable() {
    let (_root, directory) = directory();
    directory.create("key", b"value").expect("created");
    assert_eq!(directory.syncs.completed(), 1);
    let get = || directory.get("key").expect("a key").expose().to_vec();
    assert_eq!(get(), b"value");
    assert!(matches!(directory.get("none"), Err(StoreError::NotFound)));
    assert_eq!(directory.syncs.completed(), 1, "reads are not synced");
    // Simulate a create that has linked the file but has not synced the directory yet.
    let temporary = mark_not_durable(&directory);
    assert_eq!(get(), b"value");
    assert_eq!(directory.syncs.completed(), 2);
    std::fs::remove_file(temporary).expect("removed");
    assert_eq!(get(), b"value");
    assert_eq!(directory.syncs.completed(), 2);
    // Simulate a delete in progress.
    directory.deletes.fetch_add(1, Ordering::SeqCst);
    assert!(matches!(directory.get("none"), Err(StoreError::NotFound)));
    assert_eq!(directory.syncs.completed(), 3);
    assert_eq!(get(), b"value");
    assert_eq!(
        directory.syncs.completed(),
        3,
        "a read of another key does not sync"
    );
}

#[test]
fn a_repeated_create_or_delete_reports_only_durable_state() {
    let (_root, directory) = directory();
    std::fs::write(directory.path.join("key"), b"value").expect("a file");
    let created = directory.create("key", b"other");
    assert!(matches!(created, Err(StoreError::Exists)));
    assert_eq!(directory.syncs.completed(), 1);
    let created = directory.create_in_place("key", b"other");
    assert!(matches!(created, Err(StoreError::Exists)));
    assert_eq!(directory.syncs.completed(), 2);
    let deleted = directory.delete("none");
    assert!(matches!(deleted, Err(StoreError::NotFound)));
    assert_eq!(directory.syncs.completed(), 3);
}

#[test]
fn operations_fail_if_their_result_cannot_be_made_durable() {
    type Operation = fn(&Directory) -> Result<(), StoreError>;
    let operations: [(&str, Operation); 5] = [
        ("a reader of a new key", |directory| {
            mark_not_durable(directory);
            directory.get("key").map(drop)
        }),
        ("a second creator", |directory| {
            directory.create("key", b"x")
        }),
        ("a second deleter", |directory| directory.delete("none")),
        ("a creator without hard links", |directory| {
            directory.create_in_place("new", b"x")
        }),
        ("a reader of a deleted key", |directory| {
            directory.deletes.fetch_add(1, Ordering::SeqCst);
            directory.get("none").map(drop)
        }),
    ];

    for (case, operation) in operations {
        let (_root, mut directory) = directory();
        directory.create("key", b"value").expect("created");
        break_syncs(&mut directory);

        assert_eq!(
            directory.get("key").expect("a key").expose(),
            b"value",
            "{case}"
        );
        assert!(is_unreachable(operation(&directory)), "{case}");
        assert!(is_unreachable(directory.get("key")), "{case}");
    }
}

#[test]
fn after_a_failed_sync_operations_fail_until_the_keystore_is_reopened() {
    let (_root, mut directory) = directory();
    directory.create("old", b"value").expect("created");
    break_syncs(&mut directory);

    let error = directory.create("key", b"value").expect_err("not durable");
    assert!(matches!(error, StoreError::Unreachable { .. }));
    assert!(error.to_string().contains("failed to sync directory"));

    // The file is complete, and its second link marks it as not durable.
    let path = directory.path.join("key");
    assert_eq!(std::fs::read(&path).expect("a file"), b"value");
    assert_eq!(std::fs::metadata(&path).expect("a file").nlink(), 2);

    // Make fsync work again. A successful fsync doesn't prove that the changes before the failed
    // one are durable.
    directory.opened = File::open(&directory.path).expect("a directory");
    for name in ["key", "old", "none"] {
        assert!(is_unreachable(directory.get(name)), "{name}");
        assert!(is_unreachable(directory.create(name, b"x")), "{name}");
        assert!(is_unreachable(directory.delete(name)), "{name}");
    }
    assert!(is_unreachable(directory.list("", None, 1)));
    assert!(is_unreachable(directory.status()));
    assert_eq!(file_count(&directory), 3, "nothing was changed meanwhile");

    let reopened = Directory::open(&directory.path, "fs").expect("a store");
    assert_eq!(names(&reopened), ["key", "old"]);
    assert_eq!(reopened.get("key").expect("a key").expose(), b"value");
    assert_eq!(
        reopened.syncs.completed(),
        1,
        "the second link forces a sync"
    );
}

#[test]
fn a_failed_delete_is_not_reported_as_successful() {
    let (_root, mut directory) = directory();
    directory.create("key", b"value").expect("created");
    break_syncs(&mut directory);
    assert!(is_unreachable(directory.delete("key")));
    assert!(is_unreachable(directory.get("key")), "not certainly absent");
    assert_eq!(directory.deletes.load(Ordering::SeqCst), 0);
}

#[test]
fn without_fsync_support_the_directory_is_read_only() {
    let (_root, mut directory) = directory();
    directory.create("key", b"value").expect("created");
    mark_not_durable(&directory);
    break_syncs(&mut directory);
    directory.is_syncable = false;
    for refused in [directory.create("new", b"x"), directory.delete("key")] {
        let error = refused.expect_err("refused").to_string();
        assert!(error.ends_with("changes would not be durable"), "{error}");
    }
    assert_eq!(directory.get("key").expect("a key").expose(), b"value");
    assert_eq!(file_count(&directory), 2, "nothing was written");
}

#[test]
fn a_key_that_is_created_without_hard_links_is_not_read_half_written() {
    let (_root, directory) = directory();
    let write_lock = directory.in_place.write();
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| directory.get("key"));
        let path = directory.path.join("key");
        std::fs::write(&path, b"val").expect("a file");
        for _ in 0..1000 {
            std::thread::yield_now();
        }
        assert!(!reader.is_finished());
        std::fs::write(&path, b"value").expect("a file");
        drop(write_lock);
        let read = reader.join().expect("no panic");
        assert_eq!(read.expect("a key").expose(), b"value");
    });
}

#[test]
fn opening_creates_the_directory_and_refuses_a_file() {
    let root = tempfile::tempdir().expect("a directory");
    let path = root.path().join("a/b/c");
    Directory::open(&path, "fs").expect("a store");
    let mode = std::fs::metadata(&path)
        .expect("metadata")
        .permissions()
        .mode();
    assert_eq!(mode & 0o700, 0o700);
    assert_eq!(mode & 0o022, 0, "only the owner writes");
    let junk = root.path().join("junk");
    std::fs::write(&junk, b"").expect("a file");
    let refused = Directory::open(&junk, "fs").err().expect("refused");
    let text = format!("fs: '{}' is not a directory", junk.display());
    assert_eq!(refused.to_string(), text);
    let below = Directory::open(&junk.join("x"), "fs")
        .err()
        .expect("refused");
    assert!(matches!(below, OpenError::Directory { .. }));
}

#[test]
fn a_link_that_cannot_be_followed_is_not_a_missing_key() {
    let (_root, directory) = directory();
    for target in ["../unmounted/key", "key"] {
        std::os::unix::fs::symlink(target, directory.path.join("key")).expect("a link");
        assert_eq!(names(&directory), ["key"], "{target}");
        let read = directory.get("key");
        assert!(matches!(read, Err(StoreError::Failed { .. })), "{target}");
        directory.delete("key").expect("deleted");
        assert!(matches!(directory.get("key"), Err(StoreError::NotFound)));
    }
}
