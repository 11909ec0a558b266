//! Tests restores from the folder of `kes backup`, by hand and with the steps of the playbook.

use super::backup::{JOB, single_node, until_complete};
use crate::commands::new_cluster::NewCluster;
use crate::harness::server::Server;

/// Destroys the only node with its snapshots, runs `prepare`, and starts an empty cluster.
fn lose(cluster: &NewCluster, mut server: Server, prepare: &str) -> Server {
    server.kill();
    cluster.succeeds(&format!(
        r#"rm -rf "$1"/node1/{{data,snapshots/*}}; {prepare}"#
    ));
    let server = cluster.start(1);
    cluster.until_printed("kes cluster status", "Level      6");
    server
}

#[test]
fn a_restore_keeps_a_revoked_client_out_and_names_the_admins_from_before_it() {
    let (cluster, mut server) = single_node();
    cluster.succeeds(
        "kes access grant leaky --keys first
        kes access grant alice --preset admin; kes access grant bob --preset admin",
    );
    until_complete(&cluster);
    cluster.succeeds("kes access revoke leaky; kes access revoke bob");
    until_complete(&cluster);

    // Between the two restores, the job records that the cluster has no admins.
    for _ in 0..2 {
        server = lose(&cluster, server, "");
        let printed = cluster.succeeds("kes cluster snapshot restore copies 2>&1");
        assert!(
            printed.contains("kes access grant alice --preset admin"),
            "{printed}"
        );
        assert!(!printed.contains("bob"), "{printed}");
        for client in ["leaky", "alice"] {
            cluster.fails(
                &format!(". {client}-access/env; kes key dek first"),
                "not authorized",
            );
        }
        cluster.succeeds(JOB);
    }

    cluster.succeeds(&format!(
        "kes access grant alice --preset admin --reuse; ({JOB}); kes access revoke alice; {JOB}"
    ));
    cluster.succeeds(
        r#"last=$(ls copies/*.names.json | tail -n 1)
        echo '{"admins": ["a; touch b"]}' >"${last%-*}-29990101T000000Z.names.json""#,
    );
    let _server = lose(&cluster, server, "");
    let printed = cluster.succeeds("kes cluster snapshot restore copies 2>&1");
    assert!(
        printed.contains("is damaged") && !printed.contains("grant"),
        "{printed}"
    );
}

#[test]
fn the_playbook_restores_only_the_file_that_init_has_checked() {
    let (cluster, server) = single_node();
    let newest = until_complete(&cluster);
    let step = r#"kes cluster deploy-step --directory "$1""#;
    cluster.fails(&format!("{step} describe-restore"), "names no snapshot");

    // Only the kept ID decides between two clusters.
    let other = format!("copies/kes-{}-20270101T000000Z.snapshot", "f".repeat(32));
    let init = r#"kes init --from "$1" --snapshot copies new"#;
    cluster.fails(&format!("echo other >{other}; {init}"), &other);
    cluster.succeeds(&format!("kes cluster save-id; cp {newest} good"));
    cluster.fails(
        &format!("truncate -s -1 {newest}; {init}"),
        "failed to open snapshot",
    );

    let prepare =
        format!(r#"cp good {newest}; mv "$1" kept; kes init --from kept --snapshot copies "$1""#);
    let _server = lose(&cluster, server, &prepare);
    cluster.succeeds(&format!("echo >>{newest}"));
    for name in ["describe-restore", "restore"] {
        cluster.fails(&format!("{step} {name}"), "has changed since");
    }

    let printed = cluster.succeeds(&format!("cp good {newest}; {step} restore"));
    assert!(
        printed.contains("restored 1 keys") && printed.contains("saved the cluster ID"),
        "{printed}"
    );
    cluster.succeeds("kes key create later");
    assert_eq!(cluster.succeeds(&format!("{step} restore")), "");
    cluster.succeeds("kes key dek first; kes key dek later");

    // The playbook doesn't take a cluster that has survived for the restored one.
    cluster.succeeds(r#"kes init --from "$1" --snapshot copies again"#);
    cluster.fails(
        "kes cluster deploy-step --directory again restore",
        "a cluster that has data",
    );
    cluster.succeeds(r#"kes init --root-key "$1/node1/root.key" --snapshot good only-key"#);
    cluster.succeeds("kes cluster deploy-step --directory only-key describe-restore");
}

#[test]
fn a_newer_cluster_with_the_same_root_key_makes_the_choice_unclear() {
    let (cluster, server) = single_node();
    cluster.succeeds(r#"kes cluster save-id; mkdir -p safe/node1; cp "$1"/node1/*.* safe/node1"#);
    let newest = until_complete(&cluster);
    let _server = lose(
        &cluster,
        server,
        r#"sed -i '/^  id:/d' "$1/node1/config.yml""#,
    );

    cluster.succeeds(&format!(
        "kes cluster snapshot merge {newest}; kes key create second"
    ));
    // The file of the new cluster must be from a later second.
    cluster.until_printed(
        "kes key rotate second; kes backup copies; kes backup --check copies --from safe",
        "another cluster with the same root key",
    );
}

#[test]
fn an_audit_search_has_a_gap_before_a_restore() {
    let (cluster, server) = single_node();
    let _server = lose(&cluster, server, r#"rm "$1"/node1/audit*.jsonl*"#);
    cluster.succeeds("kes cluster snapshot restore copies");
    cluster.until_printed(
        "kes audit search --key first --since 1d || echo failed",
        "has begun with a restore",
    );
    cluster.fails(
        "kes audit search --key first --since 1d",
        "has begun with a restore",
    );
}

#[test]
fn an_admin_who_was_revoked_after_a_change_of_the_members_is_not_printed() {
    let (cluster, server) = single_node();
    cluster.succeeds("kes access grant alice --preset admin");
    until_complete(&cluster);
    // As if all members had been replaced since that record.
    cluster.succeeds(&format!(
        r#"sed -i -E 's/"[0-9a-f]{{16}}"/"0"/' copies/*.names.json; ({JOB}); kes access revoke alice; {JOB}"#
    ));

    let _server = lose(&cluster, server, "");
    let printed = cluster.succeeds("kes cluster snapshot restore copies 2>&1");
    assert!(!printed.contains("alice"), "{printed}");
}
