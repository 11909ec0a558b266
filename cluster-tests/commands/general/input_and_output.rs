//! Tests of secrets from files and standard input, and of the flags that all commands share.

use serde_json::Value;

use crate::commands::new_cluster::{DIRECTORY, NewCluster, finish};
use crate::harness::command::pty::Terminal;
use crate::harness::http::ClientSettings;

const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

#[test]
fn messages_and_ciphertexts_come_from_files() {
    let (cluster, _server) = NewCluster::running();
    cluster.run.write("message", b"\0\xff\n");
    cluster.succeeds(
        "kes key create k; kes key encrypt --context Yw== --in - k <message >old; kes key rotate k",
    );
    cluster.fails("kes key decrypt --in old k", "not authentic");
    cluster.fails("kes key decrypt --in message k", "neither a ciphertext");
    cluster.succeeds("kes key rewrap --context Yw== --in old k >new; kes key version disable k 1");
    cluster.fails(
        "kes key decrypt --context Yw== --in old k",
        "failed to decrypt",
    );
    let plaintext = cluster.succeeds("kes key decrypt --context Yw== --in new k");
    assert_eq!(plaintext, r#"{"plaintext":"AP8K"}"#);

    let hmac = cluster.succeeds("kes key hmac k a");
    assert_eq!(cluster.succeeds("printf a | kes key hmac --in - k"), hmac);
    assert_ne!(cluster.succeeds("kes key hmac k b"), hmac);

    // Released programs encrypt these arguments literally.
    for (argument, plaintext) in [("-", "LQ=="), ("@message", "QG1lc3NhZ2U=")] {
        let output = cluster.output(&format!(
            "kes key encrypt k {argument} <message | kes key decrypt --in - k"
        ));
        assert!(
            output.contains(plaintext) && output.contains("Use '--in FILE'"),
            "{output}"
        );
    }
}

#[test]
fn a_key_is_imported_from_a_file_and_with_dots_only_on_request() {
    let (cluster, _server) = NewCluster::running();
    cluster.run.write("static", format!("my.key:{KEY}\n"));
    cluster.fails("kes key import --in static my.key", "invalid characters");
    cluster.fails("kes key import --in static other", "before the colon");
    cluster.succeeds(&format!(
        "kes key import --allow-dots --in static my.key; echo {KEY} | kes key import piped -"
    ));
    let plaintext = cluster.succeeds("kes key encrypt my.key a | kes key decrypt --in - piped");
    assert_eq!(plaintext, r#"{"plaintext":"YQ=="}"#);
}

#[test]
fn an_error_names_the_wrong_form_of_an_input() {
    let cluster = NewCluster::init(1);
    for (script, cause) in [
        (
            ": >empty.yml; kes server --check --config empty.yml",
            "is empty",
        ),
        (
            "kes policy create p - <<<'path \"a\" {}'",
            "a policy is JSON",
        ),
        (r"KES_API_KEY=$'\xff\xfe'$KES_API_KEY kes key ls", "UTF-16"),
        (
            &format!("kes key import k {}", "ab".repeat(32)),
            "hexadecimal",
        ),
    ] {
        cluster.fails(script, cause);
    }
}

#[test]
fn an_api_key_becomes_a_certificate_of_the_same_identity() {
    let (cluster, _server) = NewCluster::running();
    let cert = "kes identity cert --key a.key --cert a.crt";
    cluster.succeeds(&format!(
        "{cert}; KES_API_KEY= KES_CLIENT_KEY=a.key KES_CLIENT_CERT=a.crt kes key create k"
    ));
    cluster.fails(cert, "already exists");
    cluster.fails(&format!("{cert} -f a.crt"), "contains no API key");
    let identity = cluster.succeeds("kes identity new --out other");
    assert_eq!(
        cluster.succeeds(&format!(
            "{cert} -f --expiry 365d - <other; kes identity of a.crt"
        )),
        identity
    );
}

#[test]
fn a_terminal_gets_json_on_request() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes key create k; mkdir from; for n in from to; do { sed '/^cluster:/,$d' \"$1/node1/config.yml\"; echo \"keystore: {fs: {path: $n}}\"; } >$n.yml; done");

    for (command, field) in [
        ("version", "version"),
        ("identity", "api_key"),
        ("identity new", "identity"),
        ("identity of $KES_API_KEY", "identity"),
        ("key rotate k", "version"),
        ("key rotate --every 90d k", "every_hours"),
        ("key hmac k a", "hmac"),
        ("migrate --from from.yml --to to.yml", "migrated"),
        ("cluster upgrade", "level"),
        ("cluster snapshot save -f snapshot", "bytes"),
        ("cluster snapshot merge --dry-run snapshot", "same"),
        ("cluster root-key new", "root_key"),
        (
            "cluster root-key split --shares 2 --threshold 2 --out split",
            "shares",
        ),
        ("cluster join-secret new", "join_secret"),
        ("access revoke app 2>warning", "existed"),
    ] {
        let shown = finish(Terminal::spawn(
            &mut cluster.shell(&format!("kes {command} --json >json")),
        ));
        let printed = cluster.run.read("json");
        let value: Value = serde_json::from_str(&printed).unwrap_or_default();
        assert!(value.get(field).is_some(), "{command}: {printed}{shown}");
    }
}

#[test]
fn every_command_takes_a_server_and_every_duration_takes_days() {
    let cluster = NewCluster::init(1);
    let config = format!("{DIRECTORY}/node1/config.yml");
    let settings =
        "\ncluster:\n  rotate_keys: 90d\n  keep_deleted: 7d\n  raise_level_after: 1d12h\n";
    cluster.run.write(
        &config,
        cluster.run.read(&config).replace("\ncluster:\n", settings),
    );
    let _server = cluster.start(1);

    let with_flag = |command: &str| {
        format!("server=$KES_SERVER; KES_SERVER=127.0.0.1:1; kes {command} --server $server")
    };
    for command in [
        "cluster status --wait",
        "key create k",
        "policy ls",
        "identity info",
    ] {
        cluster.succeeds(&with_flag(command));
    }

    assert!(
        cluster
            .succeeds(&with_flag("key info k"))
            .contains("90 days")
    );
    assert!(
        cluster
            .output(&format!(
                "{} --json | head -n 1",
                with_flag("metric --rate 100ms")
            ))
            .contains("kes_")
    );
}

#[test]
fn the_largest_message_decrypts_and_a_larger_one_is_explained() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(
        "kes key create k; head -c 749985 /dev/zero >message; kes key encrypt k --in message >ciphertext
        kes key rewrap k --in ciphertext | kes key decrypt k --in - --out - | cmp - message",
    );
    cluster.fails(
        "echo >>message; kes key encrypt k --in message",
        "the input has 749986 bytes",
    );
}

#[tokio::test]
async fn a_key_in_the_place_of_a_name_is_not_logged() {
    const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8";
    let cluster = NewCluster::init_with(1, &["--audit"]);
    let _server = cluster.start(1);
    cluster.succeeds("kes cluster status --wait");

    cluster.fails(
        &format!("kes key import {KEY} payments"),
        "the name comes first",
    );
    cluster.fails(&format!("kes key create orders {KEY}="), "got a secret key");
    let other_client = ClientSettings::named(cluster.port_of(1), "admin");
    let response = other_client
        .get(&format!("/v1/key/describe/{KEY}%3D"))
        .await;
    assert_eq!(response.expect("a response").status, 403);

    cluster.until_printed(r#"grep -rah /v1/key/describe/ "$1""#, "describe/…");
    cluster.succeeds(&format!("! grep -r {KEY} ."));
}
