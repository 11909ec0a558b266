//! Tests `kes audit search`, and the audit logs of nodes on one machine.

use rustix::process::Signal;
use serde_json::Value;

use crate::commands::new_cluster::NewCluster;
use crate::harness::wait::WAIT_TIMEOUT;

/// Returns the client, operation, key, outcome and count of each row that `arguments` find.
fn rows(cluster: &NewCluster, arguments: &str) -> String {
    cluster.succeeds(&format!("set -o pipefail; kes audit search {arguments} | awk 'NR > 1 {{ print $1, $3, $4, $5, $6 }}'"))
}

#[test]
fn a_search_counts_the_uses_on_all_nodes_and_names_each_gap() {
    let cluster = NewCluster::init_with(3, &["--audit"]);
    let mut nodes = [1, 2, 3].map(|node| cluster.start(node));
    cluster.succeeds("for s in ${KES_SERVER//,/ }; do kes cluster status --wait -s $s; done; kes key create k; kes access grant --keys k app");
    cluster.succeeds(". app-access/env; for s in ${KES_SERVER//,/ }; do kes key dek -s $s k; kes key dek -s $s k; done");

    cluster.fails(
        ". app-access/env; kes audit search",
        "only admins and auditors",
    );
    cluster.succeeds("kes access revoke app");

    nodes[0].signal(Signal::TERM);
    nodes[0].wait_for_exit(WAIT_TIMEOUT);
    cluster.fails("kes audit search", "node1: no result");
    nodes[0] = cluster.start(1);
    cluster.until_printed("kes audit search && echo complete", "complete\n");

    for source in ["", "-s $KES_SERVER,$KES_SERVER", r#""$1"/node*"#] {
        let found = rows(
            &cluster,
            &format!("--key k --client app --outcome allowed --since 1d {source}"),
        );
        assert_eq!(found, "app generate k allowed 6\n");
    }

    let records = cluster.succeeds("kes audit search --operation generate --json");
    let time = |line| serde_json::from_str::<Value>(line).expect("JSON")["time"].to_string();
    assert!(
        records.lines().count() >= 6 && records.lines().map(time).is_sorted(),
        "{records}"
    );

    assert!(rows(&cluster, "--operation log/search").contains("app log/search - denied 3"));
    cluster.fails("kes audit search --operation dek", "generate");

    for (key, has_note) in [("alias/k", true), ("secret/data/k", true), ("k", false)] {
        let printed = cluster.output(&format!("kes audit search --key {key}"));
        assert_eq!(printed.contains("matches no alias"), has_note, "{printed}");
    }

    cluster.fails(
        r#"mkdir copy; cp "$1"/node2/audit.jsonl copy; kes audit search copy "$1"/node2"#,
        "counted twice",
    );
    cluster.succeeds("kes cluster status --wait; kes cluster upgrade; kes key rotate k; kes key version disable k 1; kes key version rm k 1; kes key rm k");
    assert_eq!(
        rows(&cluster, "--operation remove --outcome allowed"),
        "(admin) delete k allowed 1\n(admin) remove/v1 k allowed 1\n"
    );

    cluster.succeeds("kes cluster remove -s ${KES_SERVER%%,*} node3");
    cluster.fails("kes audit search -s ${KES_SERVER%,*}", "node3: was removed");

    // The search needs no quorum.
    nodes.iter_mut().for_each(|node| node.kill());
    let _alone = cluster.start(2);
    cluster.until_printed("kes audit search --key k", "without a shutdown");
}

#[test]
fn a_second_server_does_not_write_to_the_file_of_the_first() {
    let cluster = NewCluster::init_with_snapshots(3, &["--no-audit"]);
    cluster.succeeds(r#"mkdir log; for n in 1 2; do printf 'audit:\n  file:\n    path: log/a\n' >>"$1/node$n/config.yml"; done"#);
    let nodes = [1, 2, 3].map(|node| cluster.start(node));

    nodes[1].until_logged(&["log/a@node2"]);
    cluster.until_printed("kes diagnose --json", "audit_shared");
    cluster.until_printed("kes audit search", "node3: has no audit log");
    cluster.fails(
        "kes audit search -s ${KES_SERVER%%,*}",
        "log/a@node2: none of these servers",
    );

    cluster.succeeds("kes audit verify log/a; kes audit verify log/a@node2; kes audit search log");
    cluster.succeeds(r#"kes cluster add --directory "$1" --files-only node4; grep node4/audit.jsonl "$1/node4/config.yml""#);
    cluster.succeeds(r#"kes init --audit --from "$1" new; for n in 1 3; do grep new/node$n/audit.jsonl new/node$n/config.yml; done"#);

    for (node, state) in [(&nodes[0], "on"), (&nodes[2], "off")] {
        let banner = node
            .stdout()
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        assert!(
            banner.contains(&format!("Audit log {state} Snapshots on")),
            "{banner}"
        );
    }
}

#[test]
#[ignore = "needs curl"]
fn token_operations_have_their_path_and_their_client() {
    let cluster = NewCluster::init_with(1, &["--audit"]);
    cluster.succeeds(r#"echo 'transit: {enabled: true}' >>"$1/node1/config.yml""#);
    let _node = cluster.start(1);
    cluster.succeeds(
        r#"kes cluster status --wait; kes access grant --keys k app; . app-access/env
        curl -fk $KES_SERVER/v1/auth/approle/login -d "{\"role_id\":\"$(kes identity of $KES_API_KEY)\",\"secret_id\":\"$KES_API_KEY\"}"
        curl -fk $KES_SERVER/v1/auth/token/create -d {} -H "X-Vault-Token: $KES_API_KEY""#,
    );
    assert_eq!(
        rows(&cluster, "--operation auth"),
        "app auth/approle/login - allowed 1\napp auth/token/create - allowed 1\n"
    );
}
