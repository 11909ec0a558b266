//! Tests of `kes cluster replace`.

use super::hosts::Hosts;
use crate::commands::new_cluster::NewCluster;
use crate::harness::server::Server;

const REPLACE: &str = "kes cluster replace node3";

fn lose_disk(cluster: &NewCluster, third: &mut Server) {
    third.kill();
    cluster.succeeds(r#"rm -r "$1/node3/data""#);
    *third = cluster.start(3);
}

#[test]
fn a_member_without_its_disk_is_replaced_in_its_role() {
    let cluster = NewCluster::init(3);
    let [_first, _second, mut third] = [1, 2, 3].map(|node| cluster.start(node));
    cluster.succeeds(
        "kes cluster status --wait; kes key create k; kes cluster transfer-leadership node1",
    );
    assert!(cluster.succeeds(REPLACE).contains("nothing was changed"));

    third.kill();
    cluster.fails(REPLACE, "cannot be reached");
    third = cluster.start(3);
    cluster.succeeds("kes cluster status --wait | grep node3");

    for role in ["voter", "learner"] {
        lose_disk(&cluster, &mut third);
        third.until_logged(&[REPLACE]);
        let printed = cluster.succeeds(&format!(
            "{REPLACE} --server 127.0.0.1:{}",
            cluster.port_of(2)
        ));
        assert_eq!(printed, format!("Replaced \"node3\", which is a {role}\n"));
        assert!(
            cluster
                .succeeds(REPLACE)
                .contains(&format!("{role} with its data"))
        );
        cluster.succeeds("kes cluster status --wait; kes cluster demote node3");
    }
}

#[test]
fn a_repetition_finishes_the_join_and_another_site_is_refused() {
    let cluster = NewCluster::init(3);
    let mut servers = [1, 2, 3].map(|node| cluster.start(node));
    cluster.succeeds(r#"kes cluster status --wait; kes cluster save-id "$1"; sed -i 's/^cluster:/&\n  site: east/' "$1"/node?/config.yml"#);
    for (node, server) in (1..).zip(&mut servers) {
        server.kill();
        *server = cluster.start(node);
    }
    cluster.until_printed(
        "echo sites=$(kes cluster status --json | grep -o 'site.:.east' | wc -l)",
        "sites=3",
    );

    cluster.succeeds(
        r#"kes cluster transfer-leadership node1; sed -i s/east$/west/ "$1/node3/config.yml""#,
    );
    lose_disk(&cluster, &mut servers[2]);
    cluster.fails(REPLACE, "belongs to site 'east'");

    cluster.succeeds(r#"sed -i s/west$/east/ "$1/node3/config.yml""#);
    lose_disk(&cluster, &mut servers[2]);
    let printed = cluster.succeeds(&format!("kes cluster remove node3; {REPLACE}"));
    assert!(printed.contains("which is a voter"), "{printed}");
    cluster.succeeds("kes reload");
}

#[test]
fn the_playbook_replaces_only_a_named_member_without_data() {
    let mut hosts = Hosts::start();
    let complete = "kes cluster deploy-step complete --replace=";
    hosts.succeeds("kes key create k");
    hosts.reinstall_last(3);

    for other in ["", "node2"] {
        hosts.fails(&format!("{complete}{other}"), "add '-e kes_replace=node3'");
    }

    let replace = format!("{complete}node3 2>/dev/null");
    assert_eq!(hosts.succeeds(&replace), "replaced the member node3\n");
    assert_eq!(hosts.succeeds(&replace), "");
    hosts.succeeds(r#"kes cluster status --wait; kes key dek --server "${KES_SERVER##*,}" k"#);
}
