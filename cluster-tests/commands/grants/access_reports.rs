//! Tests what the commands tell an administrator about access: its users, overlaps, members without a change, and
//! incomplete checks.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::commands::new_cluster::{DIRECTORY, NewCluster, finish};
use crate::harness::clients::certs::identity;
use crate::harness::clients::requests::post;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::command::pty::Terminal;
use crate::harness::inspection::audit_log::requests_in;
use crate::harness::machine::proxy::{LinkMode, Network};
use crate::harness::random::rng::Rng;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

const GRANT: &str = "kes access grant --preset object-store --no-protect";

/// Runs `script`, which must succeed, and asserts that it prints all `texts`. Returns its output.
#[track_caller]
fn prints(cluster: &NewCluster, script: &str, texts: &[&str]) -> String {
    let printed = cluster.succeeds(&format!("{{ {script}; }} 2>&1"));
    assert!(
        texts.iter().all(|text| printed.contains(text)),
        "{script}: {printed}"
    );
    printed
}

/// Runs `kes` with the words of `line`, which must exit with `code`, and returns its standard error.
#[track_caller]
fn warnings(node: &Node, line: &str, code: i32) -> String {
    let output = node.kes(&line.split(' ').chain(["-k"]).collect::<Vec<_>>());
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_further_identity_does_not_get_the_aws_credentials_of_the_first() {
    let cluster = NewCluster::init(1);
    cluster.succeeds(r#"echo 'aws_kms: {enabled: true}' >>"$1/node1/config.yml""#);
    let (cluster, _server) = cluster.start_single_node();
    cluster.succeeds("kes access grant app --keys 'app*'");
    cluster.until_printed(
        "kes identity aws app-access/apikey",
        "AWS_SECRET_ACCESS_KEY",
    );
    cluster
        .succeeds("{ kes identity aws app-access/apikey; echo OWN=1; } >>app-access/service.env");

    // Appended lines only move, which needs no restart.
    prints(&cluster, "kes access grant app", &["Nothing has changed"]);
    assert!(
        cluster
            .run
            .read("app-access/service.env")
            .contains("AWS_SECRET")
    );

    let advice =
        "the AWS credentials of the former identity: append the output of: kes identity aws";
    prints(&cluster, "kes access grant app --out second", &[advice]);
    cluster.succeeds("grep OWN=1 second/service.env && ! grep -r AWS_ second");

    // The credentials of another service stay.
    cluster.succeeds("printf 'AWS_ACCESS_KEY_ID=AKIA1\nAWS_SECRET_ACCESS_KEY=s3\n' >>second/service.env; rm -r app-access; mv second app-access");
    cluster.succeeds(
        "kes access grant app --out third; grep AWS_SECRET_ACCESS_KEY=s3 third/service.env",
    );
}

#[test]
fn a_grant_names_the_policies_that_overlap_and_a_listing_names_their_clients() {
    let (cluster, _server) = NewCluster::running();
    let first = prints(
        &cluster,
        &format!("{GRANT} minio --keys 'minio*' --kv 'secret/*'"),
        &[],
    );
    let apart = prints(&cluster, &format!("{GRANT} other --keys 'other*'"), &[]);
    assert!(!(first + &apart).contains("can also use"));

    for (flags, text) in [
        ("hr --keys 'minio-hr*'", "the keys 'minio-hr*'"),
        ("shop --keys 'minio*'", "the keys 'minio*'"),
        (
            "it --keys 'it*' --kv 'secret/it/*'",
            "the secrets 'secret/it/*'",
        ),
    ] {
        let overlap = format!("the policy \"minio\" can also use {text}");
        cluster.fails(&format!("{GRANT} {flags}"), &overlap);
        prints(&cluster, &format!("{GRANT} {flags} --force"), &[&overlap]);
    }

    let hr = cluster.succeeds("kes identity of hr-access/apikey");
    let users = [
        "\"node1\"",
        "(admin)",
        "minio ",
        "shop ",
        hr.trim(),
        "decrypt",
        "no key \"minio-hr-1\"",
    ];
    assert!(!prints(&cluster, "kes access ls --key minio-hr-1", &users).contains("other "));

    cluster.succeeds(
        r#"echo '{"allow": ["/v1/policy/list/*", "/v1/policy/read/hr"]}' | kes policy create reader -
        kes policy assign reader $(kes identity new --out reader)"#,
    );
    let partial = cluster.succeeds("KES_API_KEY=$(<reader) kes access ls --key minio-hr-1 --json");
    let partial: Value = serde_json::from_str(&partial).expect("JSON");
    assert!(
        partial["complete"] == false
            && partial["notes"]
                .to_string()
                .contains("could not check all policies"),
        "{partial}"
    );
}

#[test]
fn different_changes_of_a_key_have_different_records() {
    let (cluster, _server) = NewCluster::init_with(1, &["--audit"]).start_single_node();
    cluster.succeeds(
        "kes key create k; kes key rotate k --every 90d; kes key rotate k --every never
        kes key rm k; kes key restore k; kes key rm k; kes key create k; kes key restore --add --hmac k
        kes key rm k; kes key purge k --yes",
    );

    let directory = cluster.run.path(DIRECTORY).join("node1");
    let records = wait_for("the record of the purge", WAIT_TIMEOUT, || {
        Some(requests_in(&directory)).filter(|records| records.contains_key("/v1/key/purge/k"))
    });
    let details = |operation: &str, name: &str| {
        records[&format!("/v1/key/{operation}/k")]
            .iter()
            .map(|record| record[name].clone())
            .collect::<Value>()
    };
    assert_eq!(details("schedule", "every_hours"), json!(["2160", "0"]));
    assert_eq!(
        details("restore", "effect"),
        json!([null, "added-with-hmac"])
    );
    assert!(details("purge", "removed_id")[0].is_string());
}

#[test]
fn a_revocation_prints_the_options_of_the_grant_and_names_a_policy_that_still_serves() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes key create d1");
    for options in [
        "--preset sign --keys 'a*,b'",
        "--preset encrypt --keys 'c*' --kv 'secret/c/*'",
        "--preset object-store --keys 'd*' --default-key d1",
    ] {
        cluster.succeeds(&format!("kes access grant app --reuse {options}"));
        let printed = prints(&cluster, "kes access revoke app", &[options]);
        assert!(!printed.contains("WARNING"), "{printed}");
    }

    cluster.succeeds(
        r#"kes access grant billing --keys b
        echo "policy: {outage: {allow: [/v1/status], identities: [$(kes identity of billing-access/apikey)]}}" >>"$1/node1/config.yml"
        kes reload"#,
    );
    let warning = r#"still has access, through the policy "outage""#;
    let printed = prints(
        &cluster,
        "kes access revoke billing || echo exit $?",
        &[warning, "exit 3"],
    );
    assert!(!printed.contains("Ended"), "{printed}");
}

#[test]
fn a_grant_with_another_preset_names_the_default_key_that_it_drops() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(&format!(
        "{GRANT} minio --keys 'minio*' --default-key minio-old"
    ));
    let grant = "kes access grant minio --preset encrypt --force";
    prints(&cluster, grant, &["--default-key minio-old"]);
}

#[test]
fn missing_rights_for_a_check_give_a_note_and_no_question() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(
        r#"kes key create k; kes access grant app --keys k
        echo '{"allow": ["/v1/key/delete/*", "/v1/policy/delete/*"]}' | kes policy create remover -
        kes policy assign remover $(kes identity new --out remover)"#,
    );

    let as_remover = |command| format!("KES_API_KEY=$(<remover) kes {command}");
    for (command, question) in [
        ("key rm k", "whether this affects the default key"),
        ("access revoke app", "whether all members have the change"),
    ] {
        let note = format!("Note: could not check {question}");
        assert!(!prints(&cluster, &as_remover(command), &[&note]).contains("WARNING: could not"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_check_that_runs_out_of_time_says_so_and_asks_at_a_terminal() {
    let cluster = NewCluster::init(1);
    cluster.succeeds(r#"{ echo policy:; printf '  app-%s: {allow: [/v1/status]}\n' {1..1300}; } >>"$1/node1/config.yml""#);
    let (cluster, _server) = cluster.start_single_node();
    cluster.succeeds(&format!("{GRANT} store --keys 'store*'; kes key create store-default a b; kes key rotate store-default"));

    // Reading the policies over this link takes more than 11 s, and the store's comes last.
    let network = Network::start(&[cluster.port_of(1)], &mut Rng::new(1));
    let (mean, jitter) = (Duration::from_millis(300), Duration::from_millis(1));
    network.set_all(LinkMode::Delay { mean, jitter });
    let far = |command: &str| format!("kes {command} -s 127.0.0.1:{}", network.port(0, 0));

    let warning = "could not check whether this affects the default key of an object store: the check ran out of time";
    let mut asking =
        Terminal::spawn(&mut cluster.shell(&far("key version disable store-default 1")));
    asking.type_in("n\n");
    let confirmed = Terminal::spawn(&mut cluster.shell(&far("key rm --yes a")));
    std::thread::scope(|scope| {
        scope.spawn(|| prints(&cluster, &far("diagnose --json"), &["check_incomplete"]));
        cluster.fails(&far("key rm b"), warning);
    });

    let shown = finish(asking);
    assert!(
        shown.contains(warning) && shown.contains("did not "),
        "{shown}"
    );
    let shown = finish(confirmed);
    assert!(
        shown.contains(warning) && !shown.contains("[y/N]"),
        "{shown}"
    );
    assert_eq!(cluster.succeeds("kes key ls"), "Key\nb\nstore-default\n");
}

/// Cuts a follower off from the other nodes, and returns the leader and that follower.
async fn isolate_follower<'a>(cluster: &'a Cluster, network: &Network) -> [&'a Node; 2] {
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    for other in [leader, (leader + 2) % 3] {
        network.set_both(follower, other, LinkMode::Drop);
    }
    [leader, follower].map(|index| &cluster.nodes[index])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn changes_of_access_name_a_member_that_has_not_confirmed_them() {
    let (cluster, network) = Cluster::start_with_proxies(1).await;
    let [leader, follower] = isolate_follower(&cluster, &network).await;
    leader.run.write("rules", r#"{"allow": ["/v1/status"]}"#);
    leader.kes_ok("access grant app --keys a,b --force");

    let client = identity("unknown");
    // Only a command that withdraws something exits with 3.
    for (line, code) in [
        ("policy create other rules", 0),
        (&format!("policy assign other {client}"), 0),
        (&format!("identity rm {client}"), 3),
        ("policy rm other", 3),
        ("key disable predefined-key", 3),
        ("access grant app --keys a --force", 3),
        ("access revoke app", 3),
    ] {
        // A slow machine may not finish the check.
        let printed = warnings(leader, line, code);
        let warning = format!(
            "may serve clients as before: {} (not responding).",
            follower.name
        );
        assert!(
            printed.contains(&warning) || printed.contains("ran out of time"),
            "{line}: {printed}"
        );
    }

    leader.until_printed(
        "access revoke app --json",
        &format!("\"{}\"", follower.name),
    );
    network.set_all(LinkMode::Pass);
    leader.until_printed("access revoke app --json", "\"unconfirmed\":[]");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_revocation_names_a_silent_member_within_three_seconds() {
    let (cluster, network) = Cluster::start_with_proxies(1).await;
    for name in ["a", "b"] {
        let path = format!("/v1/policy/write/{name}");
        post(&cluster.nodes[0].dial(), &path, &json!({})).await;
    }
    assert!(!warnings(&cluster.nodes[0], "access revoke a", 0).contains("WARNING"));

    let [leader, follower] = isolate_follower(&cluster, &network).await;
    let began = Instant::now();
    let printed = warnings(leader, "access revoke b", 3);
    assert!(
        printed.contains(&format!("{} (not responding)", follower.name)),
        "{printed}"
    );
    assert!(
        began.elapsed() < Duration::from_secs(3),
        "{:?}",
        began.elapsed()
    );
}
