//! Tests that no command spreads the state of an outdated copy of `kes-cluster`.

use self::Effect::{Refuses, Works};
use super::hosts::Hosts;
use crate::commands::new_cluster::NewCluster;

/// The commands that are run from the outdated copy, with current credentials.
const COMMANDS: [&str; 4] = [
    "kes cluster add --files-only --host 127.0.0.19 node9",
    "kes cert renew",
    "kes cert renew --new-authority",
    "kes cert renew --drop-old",
];

const RENEW_AUTHORITY: &str = "kes cert renew --new-authority; kes cert renew --switch; put_all";

/// What a command must do.
enum Effect {
    /// It changes no file, and names the difference.
    Refuses,
    /// It succeeds, and so does this check.
    Works(&'static str),
}

/// A change of the cluster, its finding in the outdated copy, and the effects of the [`COMMANDS`].
struct Case(fn(&mut Hosts), &'static str, [Effect; 4]);

const HARMLESS: Effect = Works("true");

const CASES: [Case; 7] = [
    Case(
        |hosts| {
            hosts.succeeds(
                r#"rm kes-cluster/admin.apikey; kes identity new --out kes-cluster/admin.apikey
                sed -i "s/identity: \"[0-9a-f]*/identity: \"$(kes identity of kes-cluster/admin.apikey)/" kes-cluster/*/config.yml
                put_all"#,
            );
            hosts.fails(
                &format!("old; . kes-cluster/admin.env; {}", COMMANDS[0]),
                "that the cluster rejects",
            );
            hosts.fails(
                "old; kes cluster add --host 127.0.0.19 node9",
                "`admin.identity`",
            );
        },
        "`admin.identity`",
        [Refuses, HARMLESS, HARMLESS, HARMLESS],
    ),
    Case(
        |hosts| {
            drop(hosts.succeeds("sed -i 's/^cluster:/transit: {enabled: true}\\n&/' kes-cluster/*/config.yml; put_all"));
        },
        "the Vault API",
        [Refuses, HARMLESS, HARMLESS, HARMLESS],
    ),
    Case(
        |hosts| drop(hosts.succeeds("kes cert renew --add-name kms.test; put_all")),
        "kms.test",
        [Refuses, Refuses, Refuses, Refuses],
    ),
    Case(
        |hosts| {
            hosts.succeeds("kes cluster add --files-only --host 127.0.0.14 node4");
            hosts.start_node(4);
            hosts.succeeds("kes cluster add node4; kes cluster status --wait");
        },
        "lacks the member",
        [
            Works("grep '^ *node4:' kes-cluster/node9/config.yml"),
            Works("grep node4 printed"),
            Works("grep node4 printed"),
            Refuses,
        ],
    ),
    Case(
        |hosts| drop(hosts.succeeds("kes cluster remove node1")),
        "not a member",
        [
            Works("! grep '^ *node1:' kes-cluster/node9/config.yml"),
            Works("cmp {.,../old}/kes-cluster/node1/server.key"),
            HARMLESS,
            HARMLESS,
        ],
    ),
    Case(
        |hosts| {
            hosts.succeeds(
                r#"kes cluster root-key new --out new; cp kes-cluster/node1/root.key first
                keys() { for n in 1 2 3; do cat "$@" >kes-cluster/node$n/root.key; done; put_all; }
                keys first new; keys new first
                kes cluster root-key rotate --directory old/kes-cluster 2>&1 | grep 'lacks root key'"#,
            );
        },
        "lacks root key",
        [Refuses, HARMLESS, HARMLESS, HARMLESS],
    ),
    Case(
        |hosts| drop(hosts.succeeds(&format!("{RENEW_AUTHORITY}; kes cert renew --drop-old"))),
        "presents another certificate",
        [Refuses, Refuses, Refuses, Refuses],
    ),
];

#[test]
#[ignore = "slow: .ci/run runs it"]
fn no_command_spreads_the_state_of_an_outdated_copy() {
    for Case(change, difference, effects) in CASES {
        let mut hosts = Hosts::start();
        change(&mut hosts);
        hosts.until_printed("kes diagnose --directory old/kes-cluster", difference);
        hosts.until_printed(
            "kes diagnose --json | grep -q directory_differs || echo current",
            "current",
        );

        for (command, effect) in COMMANDS.iter().zip(effects) {
            let command = format!("rm -rf copy; cp -a old copy; cd copy; {command}");
            match effect {
                Works(check) => drop(hosts.succeeds(&format!("{command} >printed 2>&1; {check}"))),
                Refuses => {
                    hosts.fails(&command, difference);
                    hosts.succeeds("diff -r old copy");
                }
            }
        }
    }
}

#[test]
fn a_grant_keeps_the_next_authority_and_revives_no_former_one() {
    let hosts = Hosts::start();
    let from = |copy: &str| {
        format!(
            "(. {copy}/admin.env; kes access grant app); cmp {{kes-cluster,app-access}}/servers.crt"
        )
    };
    hosts.succeeds("kes access grant alice --preset admin; kes cert renew --new-authority");
    hosts.succeeds(". alice-access/env; kes access grant app --keys k");
    assert!(
        hosts
            .succeeds(&from("old/kes-cluster"))
            .contains("kept the authority")
    );

    hosts.succeeds(&format!(
        "{RENEW_AUTHORITY}; cp -a kes-cluster kept; kes cert renew --drop-old"
    ));
    hosts.succeeds(&from("kes-cluster"));
    assert!(hosts.succeeds(&from("kept")).contains("left out"));
    hosts.until_printed("kes diagnose --directory kept", "--drop-old");
}

#[test]
fn a_removal_updates_the_lists_and_a_removed_node_does_not_vote() {
    let hosts = Hosts::start();
    hosts.succeeds("echo '      ansible_user: alice' >>kes-cluster/inventory.yml; cp kes-cluster/inventory.yml before");
    hosts.succeeds("kes cluster remove node3");
    hosts.until_printed(". old/kes-cluster/admin.env; kes diagnose", "2 of 2 voters");
    hosts.succeeds(
        "kes reload; kes access grant app --keys k; kes init --from kes-cluster new
        ! grep -r '^[^#]*127.0.0.13' app-access new kes-cluster/{node1,inventory.yml}",
    );

    hosts.succeeds("kes cluster add --files-only node3; cmp before kes-cluster/inventory.yml; cmp {.,old}/kes-cluster/admin.env");
}

#[test]
fn the_authority_of_init_is_dropped_for_the_own_ca() {
    let hosts = Hosts::start();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "company");
    let [ca_key, key] = [(); 2].map(|()| rcgen::KeyPair::generate().expect("a key"));
    let ca = params.self_signed(&ca_key).expect("signed").pem();
    let certificate = rcgen::CertificateParams::new([1, 2, 3].map(|n| format!("127.0.0.1{n}")))
        .expect("names")
        .signed_by(&key, &rcgen::Issuer::new(params, ca_key));

    hosts.succeeds(&format!(
        "printf %s '{ca}' | tee ca.crt >>kes-cluster/servers.crt
        for n in 1 2 3; do echo '{}' >host$n/etc/kes/server.key; echo '{}' >host$n/etc/kes/server.crt; done; kes reload
        kes access grant app --keys k; cmp ca.crt app-access/servers.crt
        kes cert renew --drop-old; cmp ca.crt kes-cluster/servers.crt",
        key.serialize_pem(),
        certificate.expect("signed").pem()
    ));
}

#[test]
fn a_new_node_gets_the_named_files_and_the_shared_names_without_the_variables_of_the_hosts() {
    let hosts = Hosts::start();
    hosts.succeeds(
        r#"for node in kes-cluster/node?; do
            cp kes-cluster/servers.crt $node/bucket.crt; cp $node/root.key $node/root.key~
            sed -i 's|directory: /var/backups/kes|s3: {url: "s3://b/k", ca: /etc/kes/bucket.crt, credentials: {secretkey: "${SECRET}"}}|
                s|identity: .*|identity: ${ADMIN}|' $node/config.yml
        done
        kes cert renew --add-name kms.test; kes cluster add --files-only --host 127.0.0.14 node4
        [ "$(ls kes-cluster/node4 | xargs)" = "bucket.crt config.yml root.key server.crt server.key" ]
        kes cert renew node4 | grep kms.test"#,
    );
}

#[test]
fn a_plain_root_key_is_reported_on_a_host_and_not_spread_from_the_directory() {
    let hosts = Hosts::start();
    hosts.succeeds(
        "cp host1/etc/kes/root.key{,.~1~}
        kes cluster root-key split --key host1/etc/kes/root.key --shares 3 --threshold 2 --out split
        for n in 1 2 3; do cp split kes-cluster/node$n/root.key; done; put_all",
    );
    for command in [
        "kes server --config host1/etc/kes/config.yml --check",
        "kes diagnose",
    ] {
        hosts.until_printed(command, "root.key.~1~' has root key");
    }
    hosts.fails(&format!("old; {}", COMMANDS[0]), "another protection");
}

#[test]
fn a_switch_needs_a_new_authority_which_can_be_cancelled() {
    let cluster = NewCluster::init(1);
    let renew = r#"kes cert renew --directory "$1""#;
    cluster.succeeds(&format!(
        r#"cp -a "$1" before; {renew} --new-authority; {renew} --cancel; diff -r before "$1""#
    ));
    cluster.fails(&format!("{renew} --switch"), "no new authority");
    assert!(
        cluster
            .succeeds(renew)
            .contains("stolen, use '--new-authority'")
    );
}

#[test]
fn a_new_cluster_beside_the_snapshots_of_its_predecessor_is_critical_until_they_are_merged() {
    let cluster = NewCluster::init_with_snapshots(1, &[]);
    cluster.succeeds(r#"sed -i 's/^  snapshots:/&\n    interval: 2s/' "$1/node1/config.yml""#);
    let mut server = cluster.start(1);
    cluster.succeeds("kes cluster status --wait; kes key create k");
    cluster.until_printed(
        r#"cp "$(ls "$1"/node1/snapshots/*.snapshot | head -1)" saved && echo copied"#,
        "copied",
    );
    cluster.until_printed("kes diagnose --json", "cluster_id_missing");

    // Another cluster's directory causes no finding, although it has the same addresses.
    let port = cluster.port_of(1);
    cluster.succeeds(&format!(
        "kes init --port {port}; ! kes diagnose --directory kes-cluster | grep kes-cluster"
    ));
    cluster.fails(
        "kes init --from kes-cluster --snapshot saved new",
        "needs root key",
    );

    server.kill();
    cluster.succeeds(r#"mv "$1/node1/data" unmounted"#);
    let _server = cluster.start(1);
    cluster.succeeds("kes cluster bootstrap; kes key create other");
    cluster.until_printed("kes diagnose --json", "snapshot_of_predecessor");
    cluster.succeeds("kes cluster snapshot merge saved");
    cluster.until_printed(
        "kes diagnose --json | grep -q predecessor || echo merged",
        "merged",
    );
}

#[test]
fn configured_rights_to_keys_need_the_cluster_id() {
    let (cluster, _server) = NewCluster::running();
    let note = "kes diagnose --json | grep config.cluster.id || echo absent";
    cluster.succeeds(r#"echo 'policy: {a: {allow: [/v1/metrics]}}' >>"$1/node1/config.yml""#);

    for (change, expected) in [
        (
            r#"sed -i 's,/v1/metrics],/v1/*],' "$1/node1/config.yml""#,
            "Helm",
        ),
        (
            r#"sed -i 's,/v1/\*],/v1/metrics],' "$1/node1/config.yml""#,
            "absent",
        ),
        (
            r#"sed -i 's,/v1/metrics],/v1/key/decrypt/a],' "$1/node1/config.yml""#,
            "Helm",
        ),
        (r#"kes cluster save-id "$1/node1/config.yml""#, "absent"),
    ] {
        cluster.succeeds(change);
        cluster.until_printed(note, expected);
    }
}
