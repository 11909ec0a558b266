//! Tests which data directories are accepted and which are rejected.

use std::os::unix::fs::PermissionsExt;

use keswick_state_machine::level::supported;

use super::*;

fn folder() -> tempfile::TempDir {
    tempfile::tempdir().expect("folder")
}

fn write(folder: &tempfile::TempDir, name: &str, content: &str) {
    std::fs::write(folder.path().join(name), content).expect("write");
}

#[test]
fn a_new_directory_is_private_and_keeps_its_identity() {
    let folder = folder();
    let path = folder.path().join("a/b");
    let first = DataDir::open(&path).expect("new");
    assert_ne!(first.node_id(), 0);
    let mode = path.metadata().expect("metadata").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    let node_id = first.node_id();
    drop(first);
    assert_eq!(DataDir::open(&path).expect("again").node_id(), node_id);
    let other = DataDir::open(&folder.path().join("c")).expect("other");
    assert_ne!(other.node_id(), node_id);
}

#[test]
fn a_locked_directory_cannot_be_opened_again() {
    let folder = folder();
    let held = DataDir::open(folder.path()).expect("first");
    let second = DataDir::open(folder.path()).expect_err("second");
    assert!(matches!(second, DirError::InUse { .. }), "{second}");
    drop(held);
    DataDir::open(folder.path()).expect("an unlocked directory");
}

#[test]
fn a_foreign_directory_is_rejected_and_left_unchanged() {
    let folder = folder();
    write(&folder, "letter.txt", "");
    let error = DataDir::open(folder.path()).expect_err("foreign");
    assert!(
        matches!(error, DirError::NotADataDirectory { .. }),
        "{error}"
    );
    let file = folder.path().join("letter.txt");
    assert!(matches!(DataDir::open(&file), Err(DirError::Io { .. })));
}

#[test]
fn check_reports_the_same_errors_as_open_and_changes_nothing() {
    let folder = folder();
    let path = folder.path().join("data");
    DataDir::check(&path).expect("a missing directory passes");
    assert!(!path.exists());
    std::fs::create_dir(&path).expect("folder");
    DataDir::check(&path).expect("empty");
    assert!(entries(&path).expect("names").is_empty());
    let _in_use = DataDir::open(&path).expect("new");
    DataDir::check(&path).expect("in use");

    std::fs::write(path.join(IDENTITY), "x").expect("write");
    let error = DataDir::check(&path).expect_err("damaged");
    assert!(matches!(error, DirError::IdentityDamaged { .. }));
    std::fs::remove_file(path.join(VERSION)).expect("remove");
    let error = DataDir::check(&path).expect_err("foreign");
    assert!(matches!(error, DirError::NotADataDirectory { .. }));
}

#[test]
fn an_interrupted_initialization_is_repeated() {
    let folder = folder();
    std::fs::create_dir(folder.path().join("lost+found")).expect("folder");
    write(&folder, "VERSION.tmp", "kes");
    write(&folder, "LOCK", "");
    drop(DataDir::open(folder.path()).expect("a new initialization"));
    std::fs::remove_file(folder.path().join(IDENTITY)).expect("remove");
    DataDir::open(folder.path()).expect("a new node ID for a directory without data");
}

#[test]
fn data_without_identity_are_refused() {
    for data in [DATABASE, SNAPSHOTS, WITNESS] {
        let folder = folder();
        drop(DataDir::open(folder.path()).expect("new"));
        std::fs::create_dir(folder.path().join(data)).expect("data");
        std::fs::remove_file(folder.path().join(IDENTITY)).expect("remove");
        let error = DataDir::open(folder.path()).expect_err("no identity");
        assert!(matches!(error, DirError::IdentityMissing { .. }));
        let text = error.to_string();
        assert!(text.contains("node.json") && text.contains("move the data directory away"));
    }
}

#[test]
fn damaged_identities_and_other_versions_are_refused() {
    let folder = folder();
    drop(DataDir::open(folder.path()).expect("new"));
    let good = std::fs::read_to_string(folder.path().join(IDENTITY)).expect("read");

    for damaged in [
        "",
        "{",
        "{\"format\":1}",
        "{\"format\":0,\"node_id\":\"0000000000000001\"}",
        "{\"format\":1,\"node_id\":\"0000000000000000\"}",
        "{\"format\":1,\"node_id\":\"+000000000000001\"}",
        "{\"format\":1,\"node_id\":\"1\"}",
    ] {
        write(&folder, IDENTITY, damaged);
        let error = DataDir::open(folder.path()).expect_err(damaged);
        assert!(matches!(error, DirError::IdentityDamaged { .. }), "{error}");
    }

    for newer in [
        "{\"format\":2,\"node_id\":\"0000000000000001\"}",
        "{\"format\":3,\"node\":{}}",
    ] {
        write(&folder, IDENTITY, newer);
        let error = DataDir::open(folder.path()).expect_err(newer).to_string();
        assert!(
            error.contains("use the version of this program that wrote it"),
            "{error}"
        );
        assert!(!error.contains("move the data directory away"), "{error}");
    }

    write(&folder, IDENTITY, &good);
    write(&folder, VERSION, "keswick data 2\n");
    let error = DataDir::open(folder.path()).expect_err("newer");
    assert!(matches!(error, DirError::UnknownVersion { .. }), "{error}");

    write(&folder, VERSION, version::LEVEL_0_CONTENT);
    DataDir::open(folder.path()).expect("good again");
}

#[test]
fn the_feature_level_is_recorded_although_no_file_can_be_created() {
    let folder = folder();
    let (path, moved) = (folder.path().join("data"), folder.path().join("moved"));
    let dir = DataDir::open(&path).expect("new");
    let [lower, higher] =
        [1, supported()].map(|level| MinimumRelease::of(level).expect("a release"));
    dir.raise_level(&lower).expect("written");

    // Move the directory, so that no file can be created under its old path. Permissions would not
    // stop a test that runs as root. `raise_level` must now write through the file that it has
    // open.
    std::fs::rename(&path, &moved).expect("moved");
    dir.raise_level(&higher).expect("written");
    drop(dir);

    let dir = DataDir::open(&moved).expect("a valid directory");
    assert!(!dir.is_below_level(&higher));
}

#[test]
fn older_programs_reject_a_directory_with_a_higher_feature_level() {
    let folder = folder();
    let dir = DataDir::open(folder.path()).expect("new");
    let required = MinimumRelease::of(supported()).expect("a level above 0");
    assert!(dir.is_below_level(&required));
    dir.raise_level(&required).expect("written");
    assert!(!dir.is_below_level(&required));
    drop(dir);
    let dir = DataDir::open(folder.path()).expect("its own level");
    assert!(!dir.is_below_level(&required));
    let later = MinimumRelease {
        level: required.level + 1,
        release: "7.8.9".to_owned(),
    };
    dir.raise_level(&later).expect("written");
    drop(dir);
    let error = DataDir::open(folder.path()).expect_err("newer").to_string();
    assert!(
        error.contains("requires 'keswick 7.8.9 or newer'"),
        "{error}"
    );
}

#[test]
fn a_copy_of_the_descriptor_does_not_keep_the_directory_locked() {
    let folder = tempfile::tempdir().expect("folder");
    let held = lock(folder.path()).expect("a lock");
    // Duplicate the descriptor, as happens to a child process between fork and exec.
    let _copy = held.0.try_clone().expect("a copy");
    assert!(matches!(lock(folder.path()), Err(DirError::InUse { .. })));
    drop(held);
    lock(folder.path()).expect("the directory is unlocked");
}
