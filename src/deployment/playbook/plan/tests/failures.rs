//! Tests the plans for dead and returning hosts, for a cluster that is down, and for lost files.
//!
//! A plan is described as the hosts in their order, each with its changes in brackets, such as
//! `node2 [write config.yml] node1 []`. A case's `expected` is only a part of that description, or
//! of the refusal. The index of `node1` in `hosts` and `members` is 0.
//!
//! A root key file is written as one letter for each key. The cluster starts with the plain key
//! `a`, and `S` is the key `s` with key shares.

use super::*;
use crate::directory::certificates::{encode_certificates, new_authority};
use crate::playbook::root_keys::unfinished_erasure;

#[test]
fn a_dead_host_is_left_out_unless_all_hosts_are_needed() {
    let with_dead_host = || {
        let mut cluster = Deployment::healthy();
        cluster.dead.push("node3".to_owned());
        cluster
    };

    check_table_from(
        with_dead_host,
        &[
            Case {
                name: "nothing changes",
                change: |_| (),
                expected: "node2 [] node1 [] WARNING: node3 is left out",
            },
            Case {
                name: "a configuration changes",
                change: |cluster| cluster.configure("node1", "# new"),
                expected: "node1 [write config.yml",
            },
            Case {
                name: "an address is named as dead",
                change: |cluster| cluster.dead.push("10.0.0.3".to_owned()),
                expected: "not the name of a host",
            },
            Case {
                name: "an upgrade",
                change: |cluster| cluster.request.job = Job::Upgrade,
                expected: "needs all hosts",
            },
            Case {
                name: "a second root key is added",
                change: |cluster| cluster.write("node1/root.key", &key_file("ab")),
                expected: "needs all hosts",
            },
            Case {
                name: "a join secret is added",
                change: |cluster| {
                    cluster.configure("node1", "  join_secret:\n    file: /run/secret\n");
                },
                expected: "needs all hosts",
            },
            Case {
                name: "the cluster is down, and the other hosts are empty",
                change: |cluster| {
                    cluster.make_unreachable();
                    cluster.hosts = Default::default();
                },
                expected: "node1 gets no secrets",
            },
        ],
    );
}

/// Removes `node3`, and adds it again with a changed configuration.
fn add_third_again(cluster: &mut Deployment) {
    cluster.status.members.pop();
    cluster.configure("node3", "# new");
    let change = |deployed: &mut Deployed| {
        deployed.record_removal("node3");
        deployed.node("node3").is_new = true;
    };
    Deployed::edit(cluster.directory.path(), change).unwrap();
}

/// The directory keeps the digests of the files that it has deployed to a removed member. When the
/// member is added again, a host with other files counts as in use for something else. Even
/// `kes_keep=directory`, which normally overwrites a host's files, doesn't override that.
#[test]
fn the_digests_of_a_removed_host_count_only_if_its_files_match() {
    check_table(&[Case {
        name: "the host is as it was left",
        change: add_third_again,
        expected: "node3 [write config.yml; reload",
    }]);

    for keep in ["", "directory"] {
        let mut cluster = Deployment::healthy();
        add_third_again(&mut cluster);
        cluster.request.keep = keep.to_owned();
        cluster.hosts[2]
            .files
            .insert("root.key".to_owned(), key_file("b"));
        assert!(cluster.describe_plan().contains("node3 is in use"));
    }
}

#[test]
fn a_node_of_unknown_membership_gets_ca_certificates_but_no_private_key() {
    let authority = new_authority().unwrap();
    let certificate = encode_certificates(std::slice::from_ref(authority.certificate()));
    for (content, expected) in [
        (&*certificate, "write ca.crt"),
        (authority.to_pem().expose(), "gets no secrets"),
    ] {
        let mut cluster = Deployment::healthy();
        cluster.make_unreachable();
        cluster.configure("node1", "audit:\n  syslog:\n    ca: /etc/kes/ca.crt\n");
        cluster.write("node1/ca.crt", content);
        assert!(cluster.describe_plan().contains(expected), "{expected}");
    }
}

#[test]
fn lost_and_encrypted_files_reach_no_host() {
    check_table(&[
        Case {
            name: "a file in the directory is encrypted",
            change: |cluster| cluster.write("node2/server.key", "$ANSIBLE_VAULT;1.1;AES256\n00"),
            expected: "ansible-vault decrypt",
        },
        Case {
            name: "the directory has lost a deployed file",
            change: |cluster| {
                cluster.deploy(1, "server.key", "key");
                fs::remove_file(cluster.directory.path().join("node2/server.key")).unwrap();
            },
            expected: "has lost node2/server.key",
        },
    ]);
}

/// A root key rotation is unfinished while a member has records under the former key
/// (`old_records`). Here they are in a copy of the database that a recovery has left on `node1`.
#[test]
fn a_rotation_names_the_copy_that_it_waits_for() {
    let mut status = Deployment::healthy().status;
    status.root_key.old_records = vec!["node1".to_owned()];
    status.members[0].other_copies = vec!["/data/before-recovery".to_owned()];
    assert!(
        unfinished_erasure(&status)
            .unwrap()
            .contains("move /data/before-recovery on node1 off the host")
    );
}

#[test]
fn another_split_of_the_root_key_causes_a_warning() {
    // All three hosts have the active key with key shares.
    let mut cluster = Deployment::new("S S S");
    cluster.activate('s');
    assert!(!cluster.describe_plan().contains("key shares"));

    // Each call of `key_file` splits the key into new shares.
    cluster.write("node1/root.key", &key_file("S"));
    assert!(
        cluster
            .describe_plan()
            .contains("reject the present key shares")
    );
}
