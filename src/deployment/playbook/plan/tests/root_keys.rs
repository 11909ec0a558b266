//! Tests changes of root key files, and the stages of a rotation.
//!
//! A root key file is written as a word with one letter for each line. `a` is a plain key, `A` is
//! the same key wrapped by an unseal service, and `S` is a key with key shares. Three words are the
//! files of the three hosts: in `"ab a a"`, only the first host has `b` as its second key. The
//! cluster's active key is `a`, unless a test activates another one.
//!
//! A plan is described as the hosts, each with its changes in brackets, such as
//! `node2 [write root.key] node1 []`.

use RotationStage::{AddKey, DropFormer, PreferKey};

use super::*;
use crate::directory::root_key_archive;

/// Returns a cluster with the root key `files`, and a request for `stage` of the rotation to `new`.
fn rotation(files: &str, stage: RotationStage, new: &str) -> Deployment {
    let mut deployment = Deployment::new(files);
    deployment.request.job = Job::Rotation(stage);
    deployment.write("new.key", &key_file(new));
    deployment
}

#[test]
fn each_stage_advances_only_the_hosts_that_are_behind() {
    for (before, active, stage, new, after) in [
        // The first stage: from the start, and after an interruption.
        ("a a a", 'a', AddKey, "b", "ab ab ab"),
        ("ab a a", 'a', AddKey, "b", "ab ab ab"),
        // The key `c` of an earlier attempt is dropped.
        ("ac ac a", 'a', AddKey, "b", "ab ab ab"),
        // A host that is further than the stage keeps its file.
        ("ba ab ab", 'a', AddKey, "b", "ba ab ab"),
        ("b ba ba", 'b', AddKey, "b", "b ba ba"),
        // The new key is wrapped.
        ("a a a", 'a', AddKey, "B", "aB aB aB"),
        ("A A A", 'a', AddKey, "B", "AB AB AB"),
        // The second stage.
        ("ab ab ab", 'a', PreferKey, "b", "ba ba ba"),
        ("ba ab ab", 'a', PreferKey, "b", "ba ba ba"),
        ("b ba ba", 'b', PreferKey, "b", "b ba ba"),
        // The third stage.
        ("ba ba ba", 'b', DropFormer, "b", "b b b"),
        ("b ba ba", 'b', DropFormer, "b", "b b b"),
        ("b b b", 'b', DropFormer, "b", "b b b"),
    ] {
        let row = format!("from {before} to {after}");
        let mut deployment = rotation(before, stage, new);
        deployment.activate(active);
        let plan = deployment.plan().expect(&row);

        for (index, (old, new)) in before.split(' ').zip(after.split(' ')).enumerate() {
            let name = NAMES[index];
            assert_eq!(
                deployment.read(&format!("{name}/root.key")),
                key_file(new),
                "{row}"
            );

            let host = &mut deployment.hosts[index];
            host.apply(&plan.hosts[name].write);
            assert_eq!(host.files["root.key"], key_file(new), "{row}");
            host.apply(&plan.hosts[name].undo);
            assert_eq!(host.files["root.key"], key_file(old), "{row}");
        }

        // Every key that a host had before or has now is archived.
        let archive = root_key_archive::read(deployment.directory.path());
        for letter in [before, after].concat().matches(char::is_alphabetic) {
            let is_archived = archive
                .iter()
                .any(|(_, file)| file.text.expose() == key_file(letter));
            assert!(is_archived, "{row}: {letter}");
        }
    }
}

#[test]
fn a_stage_is_refused_if_it_could_lock_a_node_out_or_expose_a_key() {
    let unchanged: Change = |_| ();
    let rotating: Change = |cluster| {
        cluster.activate('b');
        cluster.status.root_key.rotating = true;
    };
    let old_records: Change = |cluster| {
        cluster.activate('b');
        cluster.status.root_key.old_records = vec!["node2".to_owned()];
    };
    let replaced: Change =
        |cluster| cluster.secrets.root_keys.former = vec![key('b').id().to_string()];
    let member_down: Change = |cluster| cluster.status.members[1].reachable = false;
    let disk_full: Change = |cluster| cluster.status.members[1].disk_full = true;
    let edited: Change = |cluster| cluster.configure("node3", "# edited");
    let unreachable: Change = Deployment::make_unreachable;

    for (files, change, stage, new, expected) in [
        // The stage comes too early.
        ("ab ab a", unchanged, PreferKey, "b", "before all hosts"),
        ("ba ba ba", unchanged, DropFormer, "b", "without the active"),
        ("ba ba ba", rotating, DropFormer, "b", "needs the former"),
        ("ba ba ba", old_records, DropFormer, "b", "needs the former"),
        // A rotation to `c` begins before the one to `b` is finished.
        ("ba ab ab", unchanged, AddKey, "c", "is unfinished"),
        ("ba ba ba", rotating, AddKey, "c", "is unfinished"),
        ("ba ba ba", old_records, AddKey, "c", "is unfinished"),
        // The new key is unsuitable.
        ("a a a", replaced, AddKey, "b", "has replaced root key"),
        ("a a a", unchanged, AddKey, "bc", "exactly one key"),
        ("A A A", unchanged, AddKey, "b", "a plain root key"),
        // The playbook can't rotate keys with key shares.
        ("a a a", unchanged, AddKey, "S", "has key shares"),
        ("S S S", unchanged, AddKey, "B", "has key shares"),
        // The cluster is not ready for a rotation.
        ("a a a", member_down, AddKey, "b", "node2 is not healthy"),
        ("a a a", disk_full, AddKey, "b", "its disk is full"),
        ("a a a", edited, AddKey, "b", "run deploy.yml first"),
        ("a a a", unreachable, AddKey, "b", "no member responds"),
    ] {
        let mut deployment = rotation(files, stage, new);
        change(&mut deployment);
        let refusal = deployment.plan().err().expect(expected);
        assert!(refusal.contains(expected), "{files}: {refusal}");
    }
}

#[test]
fn an_edited_root_key_file_is_deployed_only_if_that_is_safe() {
    // `edited` is the new file of `node1`. `expected` is a part of the plan or of the refusal.
    for (installed, edited, expected) in [
        // Safe: wrap the key, drop an unused key, or prefer a key that all hosts have.
        ("a a a", "A", "node1 [write root.key"),
        ("ab ab ab", "a", "node1 [write root.key"),
        ("ab ab ab", "ba", "node1 [write root.key"),
        // Deployed with a note.
        ("a a a", "ab", "the nodes have several root keys"),
        ("A a a", "A", "has the root key in plain text"),
        // Refused.
        ("a a a", "b", "without the active root key"),
        ("ab ab a", "ba", "before all hosts have that key"),
        ("A A A", "a", "would get a plain root key"),
        ("a A A", "ab", "would get a plain root key"),
        ("a a a", "", "refused: "),
    ] {
        let mut deployment = Deployment::new(installed);
        // The first run archives the installed keys.
        deployment.plan().unwrap();

        deployment.write("node1/root.key", &key_file(edited));
        let description = deployment.describe_plan();
        assert!(
            description.contains(expected),
            "{installed}, {edited}: {description}"
        );
    }
}

#[test]
fn a_root_key_file_that_the_directory_has_lost_stays_on_its_host() {
    let mut deployment = Deployment::new("a a a");
    fs::remove_file(deployment.directory.path().join("node2/root.key")).unwrap();
    let refusal = deployment.plan().err().unwrap();
    assert!(refusal.contains("kes_keep=hosts"), "{refusal}");

    // The directory takes the file from the host, so no host changes. The leader is listed last.
    deployment.request.keep = "hosts".to_owned();
    assert_eq!(deployment.describe_plan(), "node2 [] node3 [] node1 []");
    assert_eq!(deployment.read("node2/root.key"), key_file("a"));
}

#[test]
fn a_check_of_a_rotation_writes_nothing() {
    let mut deployment = rotation("a a a", AddKey, "b");
    deployment.request.is_check = true;

    // The plan lists the write. For a check, `describe_plan` also asserts that no file in the
    // directory has changed.
    assert!(deployment.describe_plan().contains("write root.key"));
}
