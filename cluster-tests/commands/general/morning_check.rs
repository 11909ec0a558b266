//! Tests the fixed list of `kes overview`. `rigs/object-store` and `rigs/ansible` test `--store` with a real MinIO.

use serde_json::Value;

use crate::commands::backups::backup::{JOB, grant, init, single_node, until_complete};
use crate::commands::new_cluster::NewCluster;
use crate::harness::clients::certs::client_pem_for_days;
use crate::harness::machine::prerequisite::faketime_library;
use crate::harness::server::Server;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// What all forms of the overview say about one line of the list.
#[derive(Debug)]
struct Shown {
    status: String,
    verdict: String,
    /// The line in the text and in the page.
    forms: [String; 2],
    exit_code: u8,
}

fn show(cluster: &NewCluster, part: &str, flags: &str) -> Shown {
    let name = part[..1].to_uppercase() + &part[1..].replace('_', " ");
    let overview = format!("kes overview {flags}");
    let exit_code = cluster.succeeds(&format!(
        "{overview} --json >json || :; code=0; {overview} --html page.html >text || code=$?; echo $code"
    ));
    let json = serde_json::from_str::<Value>(&cluster.run.read("json")).expect("JSON");
    let mut lines = json["lines"].as_array().expect("a list").iter();
    let line = lines.find(|line| line["part"] == part).expect(part);

    let (text, page) = (cluster.run.read("text"), cluster.run.read("page.html"));
    let in_text = text.lines().find(|line| line.starts_with(&name));
    let heading = format!("\"><h2>{name}</h2>");
    let in_page = page.lines().find(|line| line.contains(&heading));
    Shown {
        status: line["status"].as_str().expect("a status").to_owned(),
        verdict: text.lines().next().expect("a line").to_owned(),
        forms: [in_text, in_page].map(|line| line.expect(&name).to_owned()),
        exit_code: exit_code.trim().parse().expect("a number"),
    }
}

/// Starts a cluster that has a backup, a recovery key, an audit log and an application.
fn healthy(nodes: u16) -> (NewCluster, Vec<Server>) {
    let cluster = init(nodes);
    let servers = (1..=nodes).map(|node| cluster.start(node)).collect();
    grant(&cluster);
    cluster.succeeds(
        r#"ln -s "$1" kes-cluster; kes cluster save-id; kes reload; kes key create invoices unused
        kes access grant billing --keys invoices
        kes recovery-key new; cp kes-cluster/recovery.key stored; kes recovery-key confirm <stored"#,
    );
    until_complete(&cluster);
    (cluster, servers)
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn each_broken_line_shows_in_the_text_the_page_the_json_and_the_exit_code() {
    for (part, fault, flags, status) in [
        ("members", "", "", "problem"),
        (
            "backup",
            "cd kes-cluster/node1; mv snapshots moved; touch snapshots; kes key create new",
            "",
            "problem",
        ),
        ("recovery_key", "kes recovery-key new", "", "problem"),
        (
            "audit_log",
            "find kes-cluster/ -name audit.jsonl -delete",
            "",
            "problem",
        ),
        (
            "certificates",
            "cat expiring.crt >>kes-cluster/node1/server.crt; kes reload",
            "",
            "problem",
        ),
        ("object_stores", "", "--store unknown", "problem"),
        (
            "object_stores",
            "kes key create minio-default; kes access grant minio --preset object-store --keys 'minio-*'
            kes backup copies",
            "",
            "not_seen",
        ),
        ("keys", "kes key disable invoices", "", "note"),
        (
            "applications",
            ". billing-access/env; for _ in 1 2 3; do ! kes key dek unused; done",
            "",
            "problem",
        ),
    ] {
        let (cluster, mut servers) = healthy(if part == "members" { 3 } else { 1 });
        let before = show(&cluster, part, "");
        assert_eq!(before.verdict, "No problems found", "{before:?}");
        assert_eq!(before.exit_code, 0);

        servers.iter_mut().skip(2).for_each(Server::kill);
        let certificate = client_pem_for_days("ops", -300..5);
        cluster.run.write("expiring.crt", certificate);
        cluster.succeeds(fault);
        let after = wait_for(part, WAIT_TIMEOUT, || {
            let is_noticed = show(&cluster, part, flags).status == status;
            is_noticed.then(|| show(&cluster, part, flags))
        });

        assert_ne!(after.verdict, before.verdict, "{part}");
        assert_eq!(after.exit_code, u8::from(status == "problem"), "{after:?}");
        // Compare the page's color, because a line can also change with the time.
        let color = |shown: &Shown| shown.forms[1].split('>').next().map(str::to_owned);
        assert_ne!(color(&after), color(&before), "{after:?}");
        assert_ne!(after.forms[0], before.forms[0]);
    }
}

/// Stops `server`, and starts it again with a clock that is `days` ahead.
fn restart_later(cluster: &NewCluster, server: Server, days: u32) -> Server {
    drop(server);
    let run = &cluster.run;
    run.set_variable("LD_PRELOAD", &faketime_library());
    run.set_variable("FAKETIME", &format!("+{days}d"));
    run.set_variable("FAKETIME_DONT_FAKE_MONOTONIC", "1");

    let server = cluster.start(1);
    cluster.succeeds("kes cluster status --wait");
    server
}

#[test]
#[ignore = "needs libfaketime"]
fn a_used_key_without_a_copy_or_a_client_and_an_unused_default_key_show_after_a_day() {
    let cluster = init(1);
    cluster.run.set_variable("KES_TEST_HOUR_MS", "500");
    let (cluster, server) = cluster.start_single_node();
    cluster.succeeds(
        r#"kes key create minio-default used; kes key dek used
        kes access grant minio --preset object-store --keys 'minio-*'; kes cluster save-id "$1"; kes reload"#,
    );
    cluster.until_printed("kes key info used", "Last use");
    cluster.until_printed("kes key info --json minio-default", "uses_recorded_since");
    cluster.succeeds("kes overview; kes diagnose");

    let _server = restart_later(&cluster, server, 2);
    cluster.fails("kes diagnose >&2", "there is no backup");
    cluster.fails("kes overview --json >&2", "backup_missing");
    until_complete(&cluster);
    cluster.succeeds("kes diagnose");

    cluster.fails("kes overview --json >&2", "default_key_unused");
    cluster.succeeds("kes key dek minio-default");
    cluster.until_printed("kes overview && echo passed", "passed");

    let is_noted = || {
        cluster
            .output("kes overview")
            .contains("no application may use")
    };
    assert!(is_noted());
    cluster.succeeds("kes access grant billing --keys used");
    assert!(!is_noted());
}

#[test]
#[ignore = "needs libfaketime"]
fn a_dead_job_shows_in_the_cluster_and_in_its_folder() {
    const CHECK: &str = r#"kes backup --check copies --from "$1" 2>&1"#;
    let (cluster, server) = single_node();
    cluster.succeeds(JOB);
    cluster.until_printed(
        r#"grep -c 'expected_since":[0-9]' "$1/node1/data/backup-record""#,
        "1\n",
    );
    assert!(
        cluster
            .succeeds(CHECK)
            .contains("within the last two hours")
    );

    let _server = restart_later(&cluster, server, 20);
    cluster.until_printed("kes diagnose", "its job last succeeded 20 days");
    assert!(cluster.succeeds(CHECK).contains("check its job"));

    // The job confirms the old copy, although no key has changed.
    cluster.until_printed(&format!("({JOB}); {CHECK}"), "within the last two hours");
}

#[test]
fn a_tls_proxy_and_the_lack_of_an_audit_log_are_shown() {
    let (cluster, proxy) = (NewCluster::init(1), "ab".repeat(32));
    cluster.succeeds(&format!(
        r#"sed -i -e '/^audit:/,/^$/d' -e 's/^tls:$/&\n  proxy: {{identities: [{proxy}]}}/' "$1/node1/config.yml""#
    ));
    let (cluster, _server) = cluster.start_single_node();

    let shown = show(&cluster, "audit_log", "");
    assert_eq!((&*shown.status, shown.exit_code), ("note", 0));
    assert!(cluster.run.read("page.html").contains(&proxy));
    let users = cluster.output("kes key create any; kes access ls --key any");
    assert!(users.contains(&proxy), "{users}");
}
