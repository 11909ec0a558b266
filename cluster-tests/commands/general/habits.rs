//! Tests what all commands have in common, and that their reports are true.

use rustix::process::Signal;
use serde_json::Value;

use crate::commands::new_cluster::{NewCluster, finish};
use crate::harness::command::pty::Terminal;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

fn at_terminal(cluster: &NewCluster, script: &str) -> String {
    finish(Terminal::spawn(&mut cluster.shell(script)))
}

#[test]
fn a_change_is_one_line_at_a_terminal_or_in_json_and_silent_in_a_pipe() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes key create a b c; kes key rotate a b c; echo {} >rules");
    for command in [
        "key create --if-missing $k",
        "key edit --tag a=b $k",
        "key disable $k",
        "key enable $k",
        "key version disable -y $k 1",
        "key version remove -f $k 1",
        "key version restore $k 1",
        "key version enable $k 1",
        "key rm --yes $k",
        "key restore $k",
        "policy create $k rules",
        "policy assign $k $(printf %063d 0)$k",
        "identity rm $(printf %063d 0)$k",
        "policy rm $k",
        "cluster rm --if-exists $k",
    ] {
        let shown = at_terminal(&cluster, &format!("k=a; kes {command}"));
        let lines = shown.lines().count();
        assert!(lines == 1 && !shown.contains("Error"), "{command}: {shown}");

        let json = cluster.succeeds(&format!("k=b; kes {command} --json"));
        assert!(
            serde_json::from_str::<Value>(&json).is_ok_and(|value| value.is_object()),
            "{command}: {json}"
        );
        assert_eq!(cluster.succeeds(&format!("k=c; kes {command} 2>&1")), "");
    }

    let json = cluster.succeeds("kes cluster site end-takeover --json");
    assert_eq!(
        serde_json::from_str::<Value>(&json).expect("JSON")["messages"][0],
        "No takeover is in progress."
    );

    cluster.succeeds(
        "kes key edit --deletion-allowed false a; kes key dek a; kes policy create p rules",
    );
    for flag in ["", "--yes"] {
        let shown = at_terminal(&cluster, &format!("kes key rm {flag} a"));
        assert!(
            shown.contains("failed to remove") && !shown.contains("[y/N]"),
            "{shown}"
        );
    }

    assert_eq!(
        cluster.succeeds("kes key rm b; kes key ls --deleted -q"),
        "b\n"
    );
    for command in [
        "key info a",
        "key ls -l",
        "key ls --deleted",
        "policy info p",
    ] {
        let script = format!("TZ=Asia/Tokyo kes {command}");
        assert!(at_terminal(&cluster, &script).contains(" UTC"), "{command}");
        assert!(!cluster.succeeds(&script).contains(" UTC"), "{command}");
    }
}

#[test]
fn reports_about_keys_are_true() {
    let cluster = NewCluster::init_with(1, &["--audit"]);
    let mut server = cluster.start(1);
    cluster.succeeds("kes cluster status --wait; kes cluster upgrade");

    for created in [true, false] {
        let json = cluster.succeeds("kes key create --if-missing --json k m");
        assert!(json.contains(&format!("\"created\":{created}")), "{json}");
    }
    cluster.succeeds(
        "kes access grant --keys 'm*' --preset object-store --no-protect app; kes key rm m",
    );
    cluster.fails(
        "KES_API_KEY=$(cat app-access/apikey) kes key create --if-missing m",
        "kes key restore m",
    );

    cluster.succeeds("kes key create --type ed25519 s; touch signature");
    cluster.fails("kes key verify --signature signature s text", "is empty");
    cluster.fails("kes key sign -o signature s text", "exists");
    cluster
        .succeeds("kes key sign -fo signature s text; kes key verify --signature signature s text");
    assert!(
        cluster
            .succeeds("kes audit search --operation sign --json")
            .contains(r#""key_version":"1""#)
    );

    cluster.succeeds("kes key encrypt k x >old; kes key decrypt --in old -fo signature k; kes key rotate k; kes key rewrap --in old k; kes key version disable k 1");
    assert!(
        at_terminal(&cluster, "kes key decrypt --in old k").contains("disabled or removed version")
    );

    // A shutdown reports all uses.
    server.signal(Signal::TERM);
    server.wait_for_exit(WAIT_TIMEOUT);
    let _server = cluster.start(1);
    cluster.until_printed("kes key info k | grep '^2 '", "(rewrap)");

    cluster.succeeds(r#"mv "$1/node1/data" moved"#);
    for command in ["kes status", "kes cluster status"] {
        cluster.until_printed(command, "directory was deleted or moved");
        assert!(!cluster.output(command).contains("disk full"), "{command}");
    }
}

#[test]
fn reserved_keys_are_no_candidates_for_removal() {
    let cluster = NewCluster::init(1);
    cluster.succeeds(r#"echo 'aws_kms: {enabled: true}' >>"$1/node1/config.yml""#);
    let _server = cluster.start(1);
    cluster.until_printed("kes key ls", "aws-kms-clients");
    cluster.succeeds("kes cluster upgrade; kes identity aws --replace --keep-old 1h");

    assert_eq!(cluster.succeeds("kes key ls -q").lines().count(), 2);
    assert_eq!(cluster.succeeds("kes key ls -q --unused 1h 2>&1"), "");
}

#[test]
fn a_new_cluster_raises_no_alarm() {
    let cluster = NewCluster::init_with_snapshots(3, &[]);
    let mut shown = cluster.succeeds("kes init --audit other 2>&1");
    let waiting = Terminal::spawn(
        &mut cluster.shell("kes cluster status --wait; kes access grant --keys k app"),
    );
    let until_shown = |text| {
        wait_for(text, WAIT_TIMEOUT, || {
            waiting.output_so_far().contains(text).then_some(())
        });
    };
    until_shown("the server is not running yet");

    let first = cluster.start(1);
    first.until_logged(&["level=INFO", "waiting for node2 (not yet running"]);
    until_shown("not yet running");
    let _others = [2, 3].map(|node| cluster.start(node));
    shown += &finish(waiting);
    for alarm in [
        "WARN",
        "rror",
        "refused",
        "plain text",
        "not a member",
        "waits for 0m",
    ] {
        assert!(!shown.contains(alarm), "{shown}");
    }

    let (_cluster, single) = NewCluster::running();
    single.until_logged(&["level=INFO msg=\"the keystore is new"]);
}

#[test]
fn the_first_help_text_is_short_and_begins_with_the_daily_commands() {
    let help = NewCluster::init(1).succeeds("kes --help");
    assert!(help.lines().count() <= 42, "{help}");
    assert!(help.find("\n  key ") < help.find("\n  server "), "{help}");
    assert!(!help.contains("update"), "{help}");
}

#[test]
fn tables_fit_a_terminal_of_80_columns_without_cutting_a_name() {
    let (cluster, _server) = NewCluster::init_with(1, &["--audit"]).start_single_node();
    let name = "n".repeat(60);
    cluster.succeeds(&format!(
        "kes key create {name} {name}2; kes key rm {name}2; kes access grant --keys {name} {name}"
    ));

    for (command, text) in [
        ("access grant --help", "--default-key"),
        (
            "status --server $KES_SERVER,${KES_SERVER/127.0.0.1/localhost}",
            "leader",
        ),
        ("cluster status", "leader"),
        ("audit search", &name),
        ("access ls", &name),
        ("identity ls --long", &name),
        ("key ls --long", &name),
        ("key ls --deleted", &name),
    ] {
        let shown = at_terminal(&cluster, &format!("stty cols 80; NO_COLOR=1 kes {command}"));
        let fits = shown.lines().all(|line| line.chars().count() <= 80);
        assert!(fits && shown.contains(text), "{command}: {shown}");
    }
}

#[test]
fn a_likely_mistake_gets_a_warning_or_a_hint() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes key create k; echo {} >rules; kes access grant --keys k app; kes access grant --preset admin carol");

    for (command, warning) in [
        ("key encrypt k rules", "use --in"),
        ("cluster reset mistyped", "nothing was moved"),
        ("key hmac k rules", "use --in"),
        ("access grant --keys app* other", "put it in quotes"),
        ("policy create carol rules", "also the name of an admin"),
        ("access revoke carol", "repeat this command"),
    ] {
        let shown = cluster.succeeds(&format!("kes {command} 2>&1"));
        assert!(shown.contains(warning), "{command}: {shown}");
    }

    for (script, hint) in [
        ("kes server config.yml", "needs '--config'"),
        ("kes --json key ls", "'kes key ls --json'"),
        ("kes key edit --protect k", "'--deletion-allowed false'"),
        (
            "KES_API_KEY=$(printf %064d 1) kes key ls",
            "this is an identity",
        ),
    ] {
        let shown = at_terminal(&cluster, script);
        assert!(shown.contains(hint), "{script}: {shown}");
    }
}
