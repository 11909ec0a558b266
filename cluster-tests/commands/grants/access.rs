//! Tests of `kes access`, and of the commands that show who has access.

use serde_json::Value;

use crate::commands::new_cluster::{DIRECTORY, NewCluster, finish};
use crate::harness::command::pty::Terminal;

const GRANT: &str = "kes access grant --keys 'app-*' app";
const DENIED: &str = "not authorized";

#[test]
fn an_application_gets_only_its_keys_until_its_access_ends() {
    let (cluster, _server) = NewCluster::running();
    let as_app = |command: &str| format!(". app-access/env; {command}");
    cluster.succeeds("kes key create app-1 other");
    let first = (
        cluster.succeeds(GRANT),
        cluster.succeeds("cat app-access/*"),
    );
    let repeated = cluster.succeeds(GRANT);
    assert!(
        repeated.ends_with(
            "Nothing has changed.
"
        ) && repeated.lines().count() == 2,
        "{repeated}"
    );
    assert_eq!(cluster.succeeds("cat app-access/*"), first.1);
    assert_eq!(
        cluster.succeeds("stat -c %a app-access/*.crt | uniq; stat -c %a app-access app-access/{apikey,*.key,*env} | uniq"),
        "644\n700\n600\n"
    );
    assert!(!first.0.contains("kes:v1"));

    cluster.succeeds(&as_app(
        "kes key encrypt app-1 a | kes key decrypt --in - app-1; echo | kes file encrypt app-1 >f",
    ));
    for command in [
        "dek other",
        "create app-2",
        "rm app-1",
        "rotate app-1",
        "hmac app-1 a",
        "ls",
    ] {
        cluster.fails(&as_app(&format!("kes key {command}")), DENIED);
    }
    cluster.succeeds("cp -r app-access moved; cd /; . \"$OLDPWD/moved/env\"; [[ $KES_CA_FILE = */moved/* ]]; kes key dek app-1");
    cluster.succeeds("KES_API_KEY= KES_CLIENT_KEY=app-access/client.key KES_CLIENT_CERT=app-access/client.crt kes key dek app-1");

    assert!(cluster.succeeds("kes access revoke app").contains("Ended"));
    assert!(cluster.output("kes access revoke app && echo ok").ends_with("ok\nWARNING: there is no policy \"app\", so nothing was changed; 'kes policy ls' lists the names\n"));
    cluster.fails(&as_app("kes key dek app-1"), DENIED);

    // A revoked API key may have leaked, so it gets access again only on request.
    cluster.fails(GRANT, "was revoked");
    cluster.succeeds(&format!("{GRANT} --out new; . new/env; kes key dek app-1"));
    cluster.fails(&as_app("kes key dek app-1"), DENIED);
    let reused = cluster.output(&format!("{GRANT} --reuse"));
    assert!(
        reused.contains("If you have replaced that API key"),
        "{reused}"
    );
    cluster.succeeds(&as_app("kes key dek app-1"));

    // In another folder, the grant can't find that API key.
    let elsewhere = format!("mkdir -p elsewhere; cd elsewhere; {GRANT}");
    cluster.fails(&format!("{elsewhere} --reuse"), "no API key in");
    let further = cluster.output(&elsewhere);
    assert!(further.contains("no files were written"), "{further}");
}

#[test]
fn a_custom_policy_is_not_listed_as_if_it_had_no_keys() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(
        r#"echo '{"allow": ["/v1/key/decrypt/*"]}' | kes policy create app -
        kes access ls | grep '^app  *custom  *(see policy)'"#,
    );
}

#[test]
fn a_grant_takes_over_no_policy_identity_or_directory() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(&format!(
        "{GRANT}; mkdir admin; cp \"$1/admin.apikey\" admin/apikey"
    ));

    let state =
        || cluster.succeeds("kes identity ls --long; kes policy show app; cat app-access/*; ls");
    let before = state();
    for (arguments, message) in [
        ("--keys '*' app", "has other rules"),
        ("--keys a --out app-access b", "credentials of \"app\""),
        ("--keys a --out admin b", "credentials of the admin"),
        ("--keys a --out \"$1\" b", "has other files"),
        ("--keys a --out missing/directory b", "no such file"),
        ("--keys 'a*b' b", "neither a key name"),
        ("--keys a ../b", "not a valid name"),
    ] {
        cluster.fails(&format!("kes access grant {arguments}"), message);
        assert_eq!(state(), before, "{arguments}");
    }

    cluster.succeeds("rm app-access/{env,client.crt}; kes key create b; kes access grant -f --keys b app; . app-access/env; kes key dek b");
    assert_eq!(
        cluster.succeeds("kes identity of app-access/client.crt"),
        cluster.succeeds("kes identity of app-access/apikey")
    );
}

#[test]
fn a_server_without_a_cluster_gets_a_section_for_its_configuration() {
    let cluster = NewCluster::init(1);
    let config = format!("{DIRECTORY}/node1/config.yml");
    let text = cluster.run.read(&config);
    let (server_settings, _) = text.split_once("\ncluster:").expect("a section");
    cluster.run.write(
        &config,
        format!("{server_settings}\nkeystore:\n  fs:\n    path: keys\n"),
    );
    let server = cluster.start(1);
    cluster.succeeds("kes status --wait; kes key create app-1");
    cluster.fails(&format!("{GRANT} >first"), "no access yet");
    cluster.fails(&format!("{GRANT} >second"), "no access yet");
    cluster.succeeds("cmp first second; cat first >>\"$1/node1/config.yml\"");
    server.reload();
    cluster.succeeds(&format!("{GRANT}; . app-access/env; kes key dek app-1"));
    cluster.fails("kes access revoke app", "Remove the policy there");
}

#[test]
fn identities_are_shown_with_their_policies() {
    let (cluster, _server) = NewCluster::running();
    let granted: Value =
        serde_json::from_str(&cluster.succeeds(&format!("{GRANT} --json"))).expect("JSON");
    let identity = granted["identity"].as_str().expect("an identity");
    cluster.succeeds("kes access grant --keys 'minio*' --preset object-store --no-protect minio");
    let at_terminal = |script| finish(Terminal::spawn(&mut cluster.shell(script)));
    let shown = cluster.succeeds("kes identity ls -l");
    assert!(
        shown.contains(&format!("{identity}  app")) && shown.contains("(admin)"),
        "{shown}"
    );
    assert!(at_terminal("kes policy info app").contains(identity));
    assert!(!at_terminal("kes policy info minio").contains(identity));
    assert!(
        !cluster
            .succeeds("kes policy info app; kes policy info --json app")
            .contains(identity)
    );
    let info: Value =
        serde_json::from_str(&cluster.succeeds("kes policy info --identities --json app"))
            .expect("JSON");
    assert_eq!(info["identities"], serde_json::json!([identity]));

    assert!(
        cluster
            .output("kes policy assign app billing-service")
            .contains("no client can have")
    );
    assert_eq!(
        cluster.output("kes policy assign app $(kes identity new --out new.apikey)"),
        ""
    );
    cluster.fails("kes identity new --out new.apikey", "file exists");
}
