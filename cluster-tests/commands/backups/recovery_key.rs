//! Tests the recovery key with a real node on one machine. `rigs/ansible` tests it with the playbooks.

use super::backup::{single_node, until_complete};
use crate::commands::new_cluster::NewCluster;
use crate::harness::server::Server;

/// Runs the job where it finds `kes-cluster`, as on one machine.
const LOCAL_JOB: &str = "kes backup copies";

/// Runs the job with the credentials of its preset, and without `kes-cluster`, as on a backup machine.
const REMOTE_JOB: &str = "cd backup-access; . ./env; kes backup ../copies";

const CHECK: &str = "kes backup --check copies --recovery-key stored";

/// Starts a node with the key `first`, and writes a recovery key, of which `stored` is a copy.
fn with_unconfirmed_key() -> (NewCluster, Server) {
    let (cluster, server) = single_node();
    cluster.succeeds(
        r#"ln -s "$1" kes-cluster; kes access grant backup --preset backup; kes key dek first >dek
        kes recovery-key new; cp kes-cluster/recovery.key stored"#,
    );
    cluster.fails(LOCAL_JOB, "kes cluster save-id");
    cluster.succeeds("kes cluster save-id");
    (cluster, server)
}

fn with_key() -> (NewCluster, Server) {
    let (cluster, server) = with_unconfirmed_key();
    cluster.succeeds("kes recovery-key confirm <stored");
    until_complete(&cluster);
    (cluster, server)
}

/// Restores `folder` into the new directory `name`, with nothing but the recovery key, and decrypts the data key.
fn restore(cluster: &NewCluster, folder: &str, name: &str) {
    let port = cluster.port_of(2);
    let printed = cluster.succeeds(&format!(
        r#"mkdir {name}; cp -a {folder} {name}/folder; cd {name}
        kes init --from folder --recovery-key - --port {port} <../stored; [ ! -e kes-cluster/.unpacked ]
        kes server --config kes-cluster/node1/config.yml >log 2>&1 & trap 'kill $!; wait' EXIT
        . kes-cluster/admin.env; kes cluster status --wait; kes cluster snapshot restore folder
        kes key decrypt --in ../dek first"#
    ));
    let saved =
        serde_json::from_str::<serde_json::Value>(&cluster.succeeds("cat dek")).expect("JSON");
    assert!(
        printed.contains(saved["plaintext"].as_str().expect("a key")),
        "{printed}"
    );
}

#[test]
fn an_unconfirmed_key_fails_the_job_and_the_overview_but_stops_no_copy() {
    let (cluster, _server) = with_unconfirmed_key();
    cluster.succeeds("kes key create second");
    cluster.until_printed(
        &format!(r#"{LOCAL_JOB} || kes cluster snapshot show --key "$1/node1/root.key" $(ls copies/*.snapshot | tail -n 1)"#),
        "second",
    );
    cluster.fails(LOCAL_JOB, "not confirmed");
    cluster.fails("kes overview >&2", "not confirmed");

    cluster.fails(
        "kes recovery-key confirm <kes-cluster/recovery.key",
        "itself",
    );
    cluster.fails("echo wrong | kes recovery-key confirm", "no recovery key");
    cluster.fails(
        "kes backup --check copies --recovery-key $(cat stored)",
        "looks like a secret",
    );
    assert!(
        !cluster
            .output("kes init --from copies --recovery-key $(cat stored) new")
            .contains("KEY-1")
    );
    cluster.succeeds("kes recovery-key confirm <stored; [ ! -e kes-cluster/recovery.key ]");
    cluster.fails("kes overview >&2", "lacks the latest changes");
    cluster.succeeds(&format!("{LOCAL_JOB}; {CHECK}; kes overview"));
}

#[test]
fn the_job_and_the_check_fail_for_each_reason_that_prevents_a_restore() {
    let (cluster, _server) = with_key();
    let newest = "$(ls copies/*.directory.age | tail -n 1)";
    let setting = r#"echo 'transit: {enabled: true}' >>"$1/node1/config.yml"; kes reload"#;
    for (damage, message) in [
        (format!("echo >>{newest}"), "missing or damaged"),
        (format!("rm {newest}"), "missing or damaged"),
        (
            format!("file={newest}; rm $file ${{file%age}}json"),
            "missing or damaged",
        ),
        ("rm copies/*".to_owned(), "has no copy of kes-cluster"),
        (setting.to_owned(), "has another `transit"),
    ] {
        cluster.succeeds(&format!("({REMOTE_JOB}); {CHECK}; {damage}"));
        cluster.fails(REMOTE_JOB, message);
        cluster.fails(CHECK, "");
        cluster.succeeds(LOCAL_JOB);
    }

    // The cluster counts no failing job as a backup.
    cluster.succeeds(&format!("echo >>{newest}"));
    cluster.until_printed(
        &format!("({REMOTE_JOB}) || kes overview --json | grep -Eq '\"confirmed_age[a-z_]*\":([5-9]|[0-9]{{2,}})' && echo older"),
        "older",
    );
}

#[test]
fn a_rotation_by_hand_waits_for_the_backup_and_each_of_its_steps_can_be_restored() {
    let (cluster, _server) = with_key();
    cluster.succeeds(
        "kes cluster root-key new --out new.key; cp kes-cluster/node1/root.key old.key
        cat old.key new.key >kes-cluster/node1/root.key; kes reload
        cat new.key old.key >kes-cluster/node1/root.key; kes reload",
    );
    cluster.fails(
        "kes cluster root-key rotate",
        "the backup folder lacks root key",
    );
    restore(&cluster, "copies", "before");

    cluster.succeeds(
        "cp -a copies stale; kes backup --only-directory copies; kes cluster root-key rotate",
    );
    restore(&cluster, "copies", "rotated");

    // A second folder gets the new snapshots, but not the new root key.
    cluster.succeeds("kes key create second");
    cluster.until_printed(
        "cd backup-access; . ./env; kes backup ../stale",
        "lacks the root key",
    );
    cluster.until_printed(
        "cp new.key kes-cluster/node1/root.key; kes reload && echo reloaded",
        "reloaded",
    );
    until_complete(&cluster);
    restore(&cluster, "copies", "finished");

    // An older file has a root key that the newest one lacks.
    cluster.succeeds(
        "rm -r kes-cluster/root-keys; kes backup --only-directory copies; mkdir old
        kes init --from copies --recovery-key stored --snapshot before/folder old/kes-cluster
        grep -qFf old.key old/kes-cluster/node1/root.key",
    );
}
