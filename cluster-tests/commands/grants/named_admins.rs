//! Tests of named admins, and of people on call.

use std::process::Stdio;

use crate::commands::new_cluster::NewCluster;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

const GRANT: &str = "kes cluster status --wait; kes access grant alice --preset admin; kes access grant bob --preset admin";
const DENIED: &str = "not authorized";

#[test]
fn a_revoked_admin_loses_requests_and_streams_on_all_nodes() {
    let cluster = NewCluster::init_with(3, &["--audit"]);
    let _servers = [1, 2, 3].map(|node| cluster.start(node));
    cluster.succeeds(GRANT);
    cluster.succeeds(
        ". alice-access/env; kes key create k; kes key rotate k; kes reload; kes cluster snapshot save saved
        kes access grant app --keys k; kes access grant alice; echo '{}' | kes policy create alice -
        kes access ls | grep '^bob  *admin'",
    );

    let at = |node| {
        format!(
            ". alice-access/env; export KES_SERVER=127.0.0.1:{}",
            cluster.port_of(node)
        )
    };
    let streams = [1, 2, 3].map(|node| {
        let mut command = cluster.shell(&format!(
            "{}; exec kes log --error --json >stream{node} 2>&1",
            at(node)
        ));
        let stream = command.stdin(Stdio::null()).spawn().expect("a process");
        let cause_line = format!(
            "{}; kes key dek missing$RANDOM >out 2>&1 || cat stream{node}",
            at(node)
        );
        cluster.until_printed(&cause_line, "missing");
        stream
    });

    let revoked = cluster.succeeds(
        ". bob-access/env; kes access revoke alice 2>note; grep 'search --client alice' note",
    );
    assert!(
        revoked.contains("    policy app") && revoked.contains("with policy app"),
        "{revoked}"
    );
    for (node, mut stream) in (1..).zip(streams) {
        wait_for("the end of the stream", WAIT_TIMEOUT, || {
            stream.try_wait().expect("a process")
        });
        cluster.fails(&format!("{}; kes key dek k", at(node)), DENIED);
        cluster.fails(&format!("{}; kes cluster status", at(node)), DENIED);
    }

    cluster.succeeds("(. app-access/env; kes key dek k); kes audit search --client alice --operation rotate | grep '^(admin:alice)'");
    cluster.fails("kes access grant alice --preset admin", "was revoked");
    cluster.succeeds("kes identity rm $(kes identity of bob-access/apikey) 2>note; grep 'search --client bob' note");
}

#[test]
fn only_the_configured_admin_makes_admins_and_a_restore_revives_none() {
    let (cluster, mut server) = NewCluster::running();
    cluster.succeeds(GRANT);
    cluster.succeeds(
        r#"kes access grant all --keys k; kes key create k; kes cluster snapshot save saved
        echo '{"allow": ["*", "/v1/cluster/admin/add/*"]}' | kes policy create --force all -"#,
    );

    for client in ["alice", "all"] {
        let run = |command: &str| format!(". {client}-access/env; {command}");
        cluster.fails(
            &run("kes access grant eve --preset admin"),
            "only the configured admin",
        );
        cluster.fails(
            &run("kes policy assign '(admin:bob)' $(kes identity of $(kes identity))"),
            "invalid",
        );
        cluster.fails(&run("kes cluster snapshot restore saved"), DENIED);
        cluster.fails(&run("kes key create aws-kms-clients"), DENIED);
    }

    cluster.fails(". all-access/env; kes access revoke bob", "only an admin");
    cluster.fails(
        "kes access grant all --preset admin --out other",
        "belongs to an application",
    );
    cluster.fails(
        "kes access grant bob --preset admin --out other",
        "another API key",
    );

    server.kill();
    server = cluster.start(1);
    cluster.succeeds(". alice-access/env; kes cluster status --wait");

    server.kill();
    cluster.succeeds(r#"mv "$1/node1/data" lost"#);
    let _server = cluster.start(1);
    cluster.succeeds("kes cluster status --wait; kes cluster snapshot restore saved");
    cluster.fails(". alice-access/env; kes key dek k", DENIED);
    cluster.succeeds(
        "kes access grant alice --preset admin --reuse; . alice-access/env; kes key dek k",
    );
}

#[test]
fn a_monitor_sees_an_outage_but_nothing_at_a_removed_node() {
    let cluster = NewCluster::init(3);
    cluster.succeeds(r#"sed -i 's/^cluster:/&\n  stale_reads: 3s/' "$1"/node?/config.yml"#);
    let [mut first, mut second, _third] = [1, 2, 3].map(|node| cluster.start(node));
    cluster.succeeds(&format!("{GRANT}; kes access grant on-call --preset monitor; kes key create k; kes cluster remove node3"));

    let at = |node, client: &str, command: &str| {
        format!(
            ". {client}-access/env; KES_SERVER=127.0.0.1:{} kes {command}",
            cluster.port_of(node)
        )
    };
    cluster.until_printed(&at(3, "on-call", "diagnose"), "rejects the request");

    second.kill();
    cluster.until_printed(&at(1, "on-call", "diagnose"), "serves no keys");
    cluster.succeeds(&at(1, "on-call", "cluster status"));
    cluster.until_printed(
        &at(1, "alice", "reload"),
        "policies are temporarily unavailable",
    );

    first.kill();
    let _first = cluster.start(1);
    cluster.until_printed(&at(1, "on-call", "diagnose"), "no quorum: only 1 of 2");
}

#[test]
fn a_revocation_names_the_stored_policy_that_the_configuration_hides() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(
        r#"kes access grant on-call --preset monitor
        echo 'policy: {on-call: {allow: [/v1/status]}}' >>"$1/node1/config.yml"; kes reload"#,
    );
    cluster.fails("kes access revoke on-call", "repeat this command");
}

#[test]
fn a_named_admin_keeps_her_key_when_she_loads_the_cluster_directory() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(
        r#"kes access grant alice --preset admin; rm "$1/admin.apikey"; cp -a "$1" kes-cluster
        . alice-access/env; . kes-cluster/admin.env; [[ $KES_CA_FILE == */kes-cluster/servers.crt ]]
        . "$1/admin.env"; kes cert renew --directory "$1" --new-authority; kes access grant alice
        . alice-access/env; kes access grant app --keys k; cmp "$1/servers.crt" app-access/servers.crt"#,
    );
}

#[test]
fn the_reserved_key_of_the_aws_api_does_not_end_a_listing() {
    let cluster = NewCluster::init(1);
    cluster.succeeds(r#"echo 'aws_kms: { enabled: true }' >>"$1/node1/config.yml""#);
    let (cluster, _server) = cluster.start_single_node();
    cluster.succeeds("kes key create my-key; kes access grant --preset admin alice");
    cluster.until_printed(
        "kes identity aws $(kes identity of alice-access/apikey) && echo created",
        "created",
    );

    let listed = cluster.succeeds(". alice-access/env; kes key ls --long 2>&1");
    assert!(
        listed.contains("my-key") && listed.contains("is left out"),
        "{listed}"
    );
}
