//! Tests a repeated `kes access grant`, the presets `monitor` and `auditor`, and what the commands say about login roles.

use crate::commands::new_cluster::{NewCluster, finish};
use crate::harness::command::pty::Terminal;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

#[track_caller]
fn prints(cluster: &NewCluster, script: &str, text: &str) {
    let printed = cluster.succeeds(&format!("{script} 2>&1"));
    assert!(printed.contains(text), "{printed}");
}

#[test]
fn a_repeated_grant_keeps_the_preset_and_the_default_key() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes key create minio-default; kes access grant minio --keys 'minio*,a' --preset object-store; echo 'export MINE=1' >>minio-access/env");
    let environment = cluster.run.read("minio-access/env");

    for (flags, text) in [
        ("", "Nothing has changed"),
        (
            "--keys 'a,minio*' --preset object-store",
            "Nothing has changed",
        ),
        ("--keys 'b,minio*' --force", "new rule /v1/key/create/b"),
        ("--out second", "default key is 'minio-default'"),
        (
            "--keys b --force",
            "does not allow MinIO's default key 'minio-default'",
        ),
    ] {
        prints(&cluster, &format!("kes access grant minio {flags}"), text);
        assert_eq!(cluster.run.read("minio-access/env"), environment, "{flags}");
    }
    prints(
        &cluster,
        "kes access ls",
        "minio        object-store  b     2",
    );

    let custom = r#"echo '{"allow":["/v1/key/*"],"deny":["/v1/key/delete/*"]}' | kes policy create --force minio -"#;
    prints(
        &cluster,
        &format!("{custom}; kes access grant minio; kes access grant minio"),
        "Nothing has changed",
    );

    prints(
        &cluster,
        "kes access grant minio -s $KES_SERVER,${KES_SERVER/127.0.0.1/localhost}",
        "added the server https://localhost",
    );
    prints(
        &cluster,
        "kes access grant minio",
        "WARNING: dropped the server https://localhost",
    );

    prints(
        &cluster,
        "kes access grant minio --keys a --preset encrypt -f",
        "unencrypted",
    );

    cluster.fails("kes access grant other", "use '--keys'");
}

#[test]
fn a_person_on_call_sees_the_cluster_and_changes_nothing() {
    let (cluster, server) = NewCluster::init_with_snapshots(1, &[]).start_single_node();
    cluster.succeeds("kes key create k; kes access grant ops --preset monitor");
    cluster.succeeds(". ops-access/env; kes status; kes cluster status; kes cluster snapshot ls; kes diagnose --json | grep snapshot_age");

    for command in [
        "key dek k",
        "key rm k",
        "cluster upgrade",
        "cluster snapshot save saved",
        "access revoke ops",
    ] {
        cluster.fails(
            &format!(". ops-access/env; kes {command}"),
            "not authorized",
        );
    }
    server.until_logged(&["the client is not the admin"]);
    assert!(!server.stderr().contains("no rule for '/v1/cluster/"));

    cluster.succeeds(r#"echo '{"allow":["/*","/v1/cluster/*","/v1/cluster/status*"]}' | kes policy create --force ops -"#);
    let denied = finish(Terminal::spawn(
        &mut cluster.shell(". ops-access/env; kes cluster status"),
    ));
    let identity = cluster.succeeds("kes identity of ops-access/apikey");
    assert!(
        denied.contains(&format!("you acted as the identity {}", identity.trim())),
        "{denied}"
    );
}

#[test]
fn an_auditor_sees_keys_rights_and_the_audit_log_and_changes_nothing() {
    let (cluster, _server) = NewCluster::init_with(1, &["--audit"]).start_single_node();
    cluster.succeeds(
        "kes key create k; kes access grant app --keys k; kes access grant audit --preset auditor",
    );
    let as_auditor = |command: &str| format!(". audit-access/env; kes {command}");

    for (command, text) in [
        ("cluster status", "node1"),
        ("key ls --long", "k"),
        ("access ls", "auditor"),
        ("access ls --key k --json", r#""complete":true"#),
        ("audit search --key k", "create"),
    ] {
        prints(&cluster, &as_auditor(command), text);
    }
    for command in [
        "key dek k",
        "key hmac k a",
        "key rotate k",
        "key create n",
        "access revoke app",
    ] {
        cluster.fails(&as_auditor(command), "not authorized");
    }
    cluster.fails("kes access grant audit --keys k", "uses no keys");

    // No wildcard grants the search.
    cluster.succeeds(r#"echo '{"allow":["/*","/v1/log/*","/v1/log/search*"]}' | kes policy create --force audit -"#);
    cluster.fails(&as_auditor("audit search"), "only admins and auditors");
}

#[test]
fn a_repeated_grant_lets_an_older_policy_rewrap() {
    const OLDER: &str = r#"echo '{"allow":["/v1/key/generate/k*","/v1/key/encrypt/k*","/v1/key/decrypt/k*"]}' | kes policy create --force app -"#;
    const REWRAP: &str = "(. app-access/env; kes key encrypt k a | kes key rewrap --in - k)";
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(&format!(
        "kes key create k; kes access grant app --keys 'k*'; {REWRAP}"
    ));

    for flags in ["", "--keys 'k*'"] {
        cluster.succeeds(OLDER);
        cluster.fails(REWRAP, "not authorized");
        prints(&cluster, "kes access ls", "encrypt  k*");
        cluster.fails("kes access grant app --keys 'k*,other'", "--force");

        prints(
            &cluster,
            &format!("kes access grant app {flags}"),
            "new rule /v1/key/rewrap/k*",
        );
        cluster.succeeds(&format!("{REWRAP}; . app-access/env; kes key info k"));
    }
}

#[test]
fn a_revoked_application_keeps_its_name_in_the_audit_log() {
    let (cluster, server) = NewCluster::init_with(1, &["--audit"]).start_single_node();
    cluster.succeeds("kes access grant app --keys 'k*' --preset object-store --no-protect; kes access grant other --keys o");
    let as_app = "KES_API_KEY=$(cat app-access/apikey) kes key";
    cluster.succeeds(&format!("{as_app} create k"));
    let key_info = || finish(Terminal::spawn(&mut cluster.shell("kes key info k")));
    assert!(key_info().contains(" (app)"));

    cluster.succeeds("kes access revoke app");
    server.reload();
    cluster.fails(&format!("{as_app} dek k"), "not authorized");
    prints(
        &cluster,
        "kes audit search --client app --outcome denied",
        "(revoked:app)",
    );
    prints(
        &cluster,
        "kes audit search --client other",
        "No matching record",
    );
    assert!(key_info().contains(" (has no access now)"));

    cluster.fails(
        "KES_API_KEY=$(kes identity) kes key dek k",
        "not authorized",
    );
    prints(
        &cluster,
        "kes audit search --client app",
        "identities without a policy were denied too",
    );
}

#[test]
fn the_commands_name_the_login_roles_of_a_policy() {
    let (cluster, server) = NewCluster::running();
    cluster.succeeds(
        r#"kes cluster root-key new --out token.key; cp "$1/servers.crt" issuer.crt; cat >>"$1/node1/config.yml" <<END
transit:
  enabled: true
  token_secrets: [token.key]
  login:
    jwt: {issuer: i, public_keys: [issuer.crt], roles: {ci: {audience: kms, subject: me, policy: deploy}}}
END"#,
    );
    prints(
        &cluster,
        "kes reload",
        "the policy 'deploy' of 'transit.login.jwt.roles.ci'",
    );
    for command in ["ls", "grant deploy --keys k", "ls --json", "revoke deploy"] {
        prints(&cluster, &format!("kes access {command}"), "login:jwt:ci:*");
    }
    wait_for("the audit event", WAIT_TIMEOUT, || {
        (server.stdout() + &server.stderr()).find("still name it: login:jwt:ci:*")
    });
}

#[test]
fn other_keys_keep_the_preset_of_an_edited_policy() {
    let (cluster, _server) = NewCluster::running();
    let edit = |rights: &str| {
        cluster.succeeds(&format!(
            r#"printf '{{"allow": [%s "/v1/metrics"]}}' "$(printf '"/v1/key/%s/a",' {rights})" | kes policy create --force app -"#
        ));
    };
    cluster.succeeds("kes access grant app --preset sign --keys a");

    edit("sign verify describe delete");
    cluster.succeeds("kes access grant app --keys b --force | grep /v1/key/sign/b");

    edit("decrypt");
    let refusal = cluster.output("kes access grant app --kv secret/a --force");
    assert!(refusal.contains("has custom rules"), "{refusal}");

    let warning =
        cluster.output("kes access grant fs --preset rustfs --keys a --kv secret/a --force");
    assert!(warning.contains("rustfs-internal-kms-probe"), "{warning}");

    edit("sign verify");
    let refusal = cluster.output("kes access grant app --keys b --force");
    assert!(refusal.contains("choose one with '--preset'"), "{refusal}");
}

#[test]
fn a_reload_warns_if_a_configured_policy_takes_the_rights_of_a_grant() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes access grant app --keys 'app*'");
    let reload_with = |name: &str| {
        cluster.succeeds(&format!(
            r#"cp -n "$1/node1/config.yml" original.yml || true
            {{ cat original.yml; echo 'policy: {{ {name}: {{ allow: [/v1/metrics] }} }}'; }} >"$1/node1/config.yml"
            kes reload"#
        ))
    };

    assert!(!reload_with("other").contains("takes the rights"));
    let printed = reload_with("app");
    assert!(
        printed.contains("takes the rights of the cluster's policy 'app'"),
        "{printed}"
    );
}

#[test]
fn a_reload_locks_out_no_named_admin_silently() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(
        r#"kes access grant alice --preset admin; cp "$1/node1/config.yml" original.yml"#,
    );

    // The configured admin changes, but she stays an admin.
    let other = "a".repeat(64);
    cluster.fails(
        &format!(
            r#"sed "s/^tls:/&\n  auth: on/; s/$(kes identity of "$KES_API_KEY")/{other}/" original.yml >"$1/node1/config.yml"
            grep -q {other} "$1/node1/config.yml" && KES_API_KEY=$(<alice-access/apikey) kes reload >&2"#
        ),
        "would lock out",
    );

    let printed = cluster.succeeds(
        r#"{ cat original.yml; echo "policy: { less: { identities: [$(kes identity of alice-access/apikey)] } }"; } >"$1/node1/config.yml"
        kes reload"#,
    );
    assert!(printed.contains("policy '(admin:alice)'"), "{printed}");
}
