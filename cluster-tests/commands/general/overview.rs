//! Tests `kes overview`. The suite `commands` measures it with many keys.

use serde_json::{Value, json};

use crate::commands::backups::backup::{grant, init, single_node, until_complete};
use crate::commands::new_cluster::{NewCluster, finish};
use crate::harness::command::pty::Terminal;

/// Runs the overview after `script`, checks its exit code and that it fits on a screen, and returns
/// its words with single spaces.
#[track_caller]
fn screen(cluster: &NewCluster, script: &str, code: u8) -> String {
    let text = cluster.succeeds(&format!(
        "{{ {script}; }} >/dev/null; code=0; kes overview || code=$?; [ $code = {code} ]"
    ));
    let fits = text.lines().count() < 24 && text.lines().all(|line| line.chars().count() <= 80);
    assert!(fits, "{text}");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_shows(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part}: {text}");
    }
}

fn data(cluster: &NewCluster, script: &str) -> Value {
    let text = cluster.succeeds(&format!("{script}; kes overview --json"));
    serde_json::from_str(&text).expect("JSON")
}

#[test]
fn problems_of_keys_and_applications_show_before_any_client_fails() {
    let cluster = init(1);
    let _server = cluster.start(1);
    grant(&cluster);
    cluster.succeeds(r#"kes cluster save-id "$1"; kes reload; kes key create minio-default"#);
    let setup = "kes access grant minio --preset object-store --keys 'minio-*'
        kes key create invoices; kes key rotate invoices; kes key rotate --every 90d invoices
        kes access grant billing --keys invoices";
    assert_shows(
        &screen(&cluster, setup, 0),
        &["Needs attention", "Backup none confirmed"],
    );

    until_complete(&cluster);
    let healthy = [
        "Not seen: object stores add '--store ALIAS' for each Members 1 of 1 ready",
        "invoices 2 ",
        " ago 90d ",
        "minio-default 1 - - protected",
        "billing encrypt invoices -",
    ];
    assert_shows(&screen(&cluster, "true", 0), &healthy);

    for (script, code, parts) in [
        (
            "kes key edit --deletion-allowed true minio-default",
            0,
            ["Needs attention", "minio-default 1 - - unprotected"],
        ),
        (
            "kes key disable minio-default",
            1,
            ["Problems found", "the key minio-default of"],
        ),
        (
            "kes key rm --yes minio-default",
            1,
            ["Problems found", "the key minio-default of"],
        ),
        (
            "kes key restore minio-default; kes key enable minio-default; kes key disable invoices
            kes key edit --deletion-allowed false minio-default",
            0,
            [
                "Needs attention",
                "invoices of the application billing is disabled",
            ],
        ),
        (
            "kes key rm --yes invoices; kes key create invoices",
            0,
            [
                "Needs attention",
                "invoices of the application billing was removed",
            ],
        ),
        (
            "kes access grant shop --keys orders",
            0,
            [
                "orders of the application shop does not exist",
                "orders key missing",
            ],
        ),
        (
            "(. billing-access/env; for _ in 1 2 3; do ! kes key dek minio-default; done)",
            1,
            ["warning billing:", "was denied 3 times"],
        ),
    ] {
        assert_shows(&screen(&cluster, script, code), &parts);
    }
}

#[test]
fn a_policy_without_an_identity_shows() {
    let (cluster, _server) = NewCluster::running();
    let unassigned = r#"kes key create my-key
        echo '{"allow": ["/v1/key/decrypt/my-key"]}' | kes policy create app -"#;
    assert_shows(&screen(&cluster, unassigned, 0), &["my-key no identity"]);
}

#[test]
fn an_api_that_is_not_loaded_and_an_unusable_key_of_the_aws_clients_show() {
    const GRANT: &str = "kes access grant app --keys 'app*' --api aws";
    let (cluster, server) = NewCluster::running();
    cluster.succeeds(GRANT);
    let not_loaded = screen(&cluster, ":", 1);
    assert_shows(&not_loaded, &["the AWS KMS API on, but it is still off"]);
    cluster.succeeds("{ kes diagnose || :; } | grep \"run 'kes reload'\"");

    // The server checks the key for the overview, which must not count as a use of the key.
    server.reload();
    cluster.until_printed("kes key ls", "aws-kms-clients");
    screen(&cluster, ":", 0);
    let description = cluster.succeeds("kes key info --json aws-kms-clients");
    assert!(!description.contains("hmac"), "{description}");
    screen(&cluster, GRANT, 0);

    cluster.succeeds("kes key edit --deletion-allowed true aws-kms-clients");
    for (fault, state, repair) in [
        ("disable", "is disabled", "enable"),
        ("rm --yes", "was removed", "restore"),
    ] {
        let broken = screen(&cluster, &format!("kes key {fault} aws-kms-clients"), 1);
        let problem = format!("no AWS KMS client can log in: key 'aws-kms-clients' {state}");
        assert_shows(&broken, &[&problem]);
        screen(&cluster, &format!("kes key {repair} aws-kms-clients"), 0);
    }
}

#[test]
fn a_key_that_only_an_early_snapshot_has_is_not_in_the_backup() {
    let (cluster, _server) = single_node();
    cluster.succeeds("kes key create newer");

    cluster.until_printed("kes diagnose --notes", "without a snapshot: 0");
    let text = cluster.output("kes overview");
    assert!(text.contains("unconfirmed"), "{text}");
}

#[test]
fn a_dead_member_hides_no_key_and_a_dead_cluster_is_not_seen() {
    let cluster = NewCluster::init(3);
    let mut servers = [1, 2, 3].map(|node| cluster.start(node));
    cluster.succeeds("kes cluster status --wait; kes key create my-key");

    servers[0].kill();
    cluster.until_printed("kes overview --json", "my-key");
    assert_shows(
        &screen(&cluster, "true", 1),
        &[
            "warning node1:",
            "2 of 3 ready node1 (no response),",
            "not all members report their snapshots",
        ],
    );

    servers[1].kill();
    servers[2].kill();
    assert_shows(
        &screen(&cluster, "true", 1),
        &[
            "critical",
            "Members not seen",
            "Keys not seen",
            "Applications not seen",
        ],
    );
}

#[test]
fn an_overview_uses_no_key_and_is_never_denied() {
    let (cluster, _server) = NewCluster::init_with(1, &["--audit"]).start_single_node();
    cluster.succeeds(
        "kes key create my-key aws-kms-clients
        kes access grant audit --preset auditor; kes access grant oncall --preset monitor",
    );

    for user in ["true", ". audit-access/env"] {
        let overview = data(&cluster, user);
        // The auditor has no kes-cluster, which alone knows about the recovery key.
        let unseen = overview["not_seen"].as_array().expect("a list");
        assert_eq!(unseen.len(), usize::from(user != "true"), "{unseen:?}");
        assert_eq!(overview["keys"]["reserved"], json!(["aws-kms-clients"]));
        assert_eq!(overview["keys"]["described"][0]["last_use"], Value::Null);
    }
    assert_shows(
        &screen(&cluster, ". oncall-access/env", 0),
        &["lacks the right '/v1/key/list/*'", "Keys not seen"],
    );

    let log = cluster.output("kes audit search");
    let described: Vec<_> = log
        .lines()
        .filter(|line| line.contains(" describe "))
        .collect();
    assert!(!described.is_empty() && !log.contains("denied"), "{log}");
    assert!(
        described.iter().all(|line| line.contains("my-key")),
        "{log}"
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn only_all_describes_more_than_2000_keys_and_default_keys_come_first() {
    let (cluster, _server) = NewCluster::running();
    for batch in 0..10 {
        cluster.succeeds(&format!(
            "echo key-{batch}-{{1..200}} | xargs -n 50 -P 4 kes key create"
        ));
    }
    let setup = "kes key create store-default
        kes access grant store --preset object-store --keys 'store-*'
        kes key disable store-default";
    assert_shows(
        &screen(&cluster, setup, 1),
        &["only 2000 of 2001 keys", "the key store-default of"],
    );

    let all = cluster.output("kes overview --all --json");
    let all: Value = serde_json::from_str(&all).expect("JSON");
    assert!(!all["not_seen"].to_string().contains("keys"));
    assert_eq!(all["keys"]["described"][2000]["name"], "store-default");
}

#[test]
fn markup_stays_text_in_the_page_and_only_a_page_is_replaced() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(
        r#"kes key create my-key
        kes key edit --description '<script>alert("x")</script>'$'\xe2\x80\xae' --tag '<b>=<img src=//x>' my-key
        echo '{"allow": ["/v1/key/decrypt/<i>*"]}' | kes policy create app -
        kes overview --html page.html; kes overview --html page.html"#,
    );

    let page = cluster.run.read("page.html");
    assert_shows(
        &page,
        &[
            "&#60;script&#62;alert(&#34;x&#34;)&#60;/script&#62;\\u{202e}",
            "&#60;b&#62;=&#60;img src=//x&#62;",
            "&#60;i&#62;*",
        ],
    );
    for markup in ["<script", "<img", "<i>", "<link", "url(", "http:", "https:"] {
        assert!(!page.contains(markup), "{markup}: {page}");
    }
    let key = &data(&cluster, "true")["keys"]["described"][0];
    assert_eq!(key["tags"], json!({"<b>": "<img src=//x>"}));

    cluster.fails(
        "echo secret >root.key; kes overview --html root.key",
        "exists",
    );
    assert_eq!(cluster.run.read("root.key"), "secret\n");
}

#[test]
fn the_long_list_of_keys_has_version_schedule_and_protection() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(
        "kes key create new old; kes key rotate old; kes key rotate --every 90d old
        kes key edit --deletion-allowed false old",
    );

    assert_eq!(
        cluster.succeeds("kes key ls --long"),
        "Key  Last use\nnew  -\nold  -  version 2  every 90 days  protected\n"
    );
    let terminal = Terminal::spawn(&mut cluster.shell("kes key ls --long"));
    assert_shows(&finish(terminal), &["UTC  2        90 days   protected"]);
}
