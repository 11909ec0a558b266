//! Tests conflicts between the directory and the hosts, and new certificates and join secrets.
//!
//! `configure` and `write` change only the directory, and `deploy` changes both the directory and a
//! host. If a file was changed on its host, `request.keep` (the Ansible variable `kes_keep`)
//! decides which side wins.
//!
//! A plan is described as the hosts in their order, each with its changes in brackets, such as
//! `node2 [write config.yml] node1 []`. A case's `expected` is only a part of that description, or
//! of the refusal. The index of `node1` in `hosts` and `members` is 0.

use keswick_crypto::at_rest::JoinSecret;
use keswick_node::KeptConfig;

use super::*;
use crate::directory::certificates::{
    CERTIFICATE_FILE, encode_certificates, names_for, new_authority, new_key_pair,
};

fn edit_on_host(cluster: &mut Deployment) {
    let text = config("node2") + "# by hand";
    cluster.hosts[1].files.insert(CONFIG_FILE.to_owned(), text);
}

/// A file is *named* if the node's configuration refers to it. A file on a host is *known* if it is
/// still as the directory has deployed it.
#[test]
fn only_named_files_are_deployed_and_only_known_ones_replaced() {
    check_table(&[
        Case {
            name: "a configuration is edited in the directory",
            change: |cluster| cluster.configure("node2", "# edited"),
            expected: "node2 [write config.yml; reload",
        },
        Case {
            name: "the configuration does not name a new file",
            change: |cluster| cluster.write("node2/root.key.bak", "x"),
            expected: "node2 []",
        },
        Case {
            name: "a deployed file is no longer named",
            change: |cluster| cluster.deploy(1, "unused.key", "x"),
            expected: "node2 [remove unused.key",
        },
        Case {
            name: "a configuration is edited on its host",
            change: edit_on_host,
            expected: "node2: config.yml differs from line 15 on",
        },
        Case {
            name: "a host has lost a file",
            change: |cluster| drop(cluster.hosts[1].files.remove("root.key")),
            expected: "node2: root.key is missing",
        },
        Case {
            name: "kes_keep is invalid",
            change: |cluster| cluster.request.keep = "both".to_owned(),
            expected: "refused: 'kes_keep' must be",
        },
        Case {
            name: "two hosts are swapped in the inventory",
            change: |cluster| {
                cluster.request.keep = "hosts".to_owned();
                cluster.hosts.swap(0, 1);
            },
            expected: "refused: the host of node1 has the files of node2",
        },
    ]);
}

#[test]
fn the_side_that_loses_a_conflict_is_archived() {
    for (keep, winning_suffix, losing_suffix) in
        [("hosts", "# by hand", ""), ("directory", "", "# by hand")]
    {
        let mut cluster = Deployment::healthy();
        edit_on_host(&mut cluster);
        cluster.request.keep = keep.to_owned();

        let plan = cluster.plan().unwrap();
        cluster.hosts[1].apply(&plan.hosts["node2"].write);
        assert_eq!(
            cluster.hosts[1].files[CONFIG_FILE],
            config("node2") + winning_suffix
        );
        assert_eq!(
            cluster.read("node2/config.yml"),
            config("node2") + winning_suffix
        );

        let archived = contents(&cluster.directory.path().join(REPLACED_FOLDER));
        assert!(
            archived
                .into_values()
                .eq([(config("node2") + losing_suffix).into_bytes()])
        );
    }
}

#[test]
fn an_interrupted_run_is_continued_without_a_conflict() {
    let mut cluster = Deployment::healthy();
    cluster.configure("node2", "# edited");
    let plan = cluster.plan().unwrap();
    assert!(cluster.describe_plan().contains("node2 [write config.yml"));

    cluster.hosts[1].apply(&plan.hosts["node2"].write);
    assert!(cluster.describe_plan().contains("node2 [reload"));
}

#[test]
fn clients_must_trust_a_new_certificate() {
    let [current, next, foreign] = [(); 3].map(|()| new_authority().unwrap());
    let trusted = [&current, &next].map(|authority| authority.certificate().clone());
    let issue = |authority| {
        let (_, chain) =
            new_key_pair(Some(authority), &names_for("node1"), &mut Vec::new()).unwrap();
        encode_certificates(&chain)
    };

    for (issuer, expected_end) in [
        // The same issuer: the plan ends with the changes, and has no note.
        (&current, "if a setting needs that]"),
        // Another trusted issuer: a note warns that clients may have an older `servers.crt`.
        (&next, "will be locked out"),
        // An issuer that `servers.crt` lacks: the plan is refused.
        (&foreign, "to all clients first. Nothing was changed"),
    ] {
        let mut cluster = Deployment::healthy();
        cluster.write("servers.crt", &encode_certificates(&trusted));
        cluster.deploy(0, CERTIFICATE_FILE, &issue(&current));
        cluster.write("node1/server.crt", &issue(issuer));

        let description = cluster.describe_plan();
        assert!(description.ends_with(expected_end), "{description}");
    }
}

#[test]
fn a_join_secret_is_used_only_after_all_nodes_accept_it() {
    let secrets = [(); 2].map(|()| JoinSecret::generate().unwrap().to_text());
    let [old, new] = secrets.each_ref().map(SecretString::expose);

    // Each row has the loaded secrets, the new secrets, and whether that change is safe.
    let rows: [(&[&str], &[&str], bool); 6] = [
        (&[old], &[old, new], true),
        (&[old, new], &[new, old], true),
        (&[new, old], &[new], true),
        (&[old], &[new], false),
        (&[old], &[new, old], false),
        (&[old, new], &[new], false),
    ];
    for (row, (loaded, wanted, is_safe)) in rows.into_iter().enumerate() {
        let mut cluster = Deployment::healthy();
        for (index, name) in NAMES.into_iter().enumerate() {
            let text = config(name) + "  join_secret:\n    file: /etc/kes/join.secret\n";
            cluster.deploy(index, CONFIG_FILE, &text);
            cluster.deploy(index, "join.secret", &loaded.join("\n"));

            let evaluated =
                KeptConfig::evaluate(&text, &cluster.directory.path().join(name)).unwrap();
            cluster.secrets.join_secrets.loaded = evaluated.join_secrets.unwrap();
            cluster.write(&format!("{name}/join.secret"), &wanted.join("\n"));
        }

        let expected = if is_safe {
            "write join.secret"
        } else {
            "would cut node1 off"
        };
        let description = cluster.describe_plan();
        assert!(description.contains(expected), "row {row}: {description}");
    }
}

#[test]
fn an_upgrade_stops_for_a_configuration_that_the_new_release_refuses() {
    check_table(&[Case {
        name: "a host has a misspelled 'deny'",
        change: |cluster| {
            cluster.request.job = Job::Upgrade;
            cluster.deploy(
                1,
                CONFIG_FILE,
                &(config("node2") + "policy: {a: {denied: []}}"),
            );
        },
        expected: "node2 would not start again",
    }]);
}

#[test]
fn a_directory_for_a_restore_never_overwrites_a_node_that_has_data() {
    let for_restore = || {
        let mut deployment = Deployment::healthy();
        deployment.request.keep = "directory".to_owned();
        Deployed::edit(deployment.directory.path(), |deployed| {
            deployed.awaits_restore = true;
        })
        .unwrap();
        deployment
    };
    fn change_host(deployment: &mut Deployment) {
        let config = config("node2") + "  id: '01'\n";
        deployment.hosts[1]
            .files
            .insert(CONFIG_FILE.to_owned(), config);
    }

    check_table_from(
        for_restore,
        &[
            Case {
                name: "a node of the former cluster",
                change: change_host,
                expected: "refused: node2 has the data of a former node",
            },
            Case {
                name: "its data was moved away",
                change: |deployment| {
                    change_host(deployment);
                    deployment.hosts[1].state = "package";
                },
                expected: "node2 [write config.yml; start]",
            },
            Case {
                name: "the nodes of an interrupted restore",
                change: |_| {},
                expected: "node2 []",
            },
        ],
    );
}
