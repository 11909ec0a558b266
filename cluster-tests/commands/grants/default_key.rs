//! Tests the commands that guard the default key of an object store.

use crate::commands::new_cluster::{NewCluster, finish};
use crate::harness::command::pty::Terminal;
use crate::harness::server::Server;

/// A grant that neither needs nor guards the default key.
const GRANT: &str = "kes access grant minio --keys 'minio*' --preset object-store --no-protect";
const WARNING: &str = "is the default key of the object store";

#[test]
fn withdrawing_the_default_key_asks_at_a_terminal_and_needs_a_flag_in_a_script() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(GRANT);
    cluster.succeeds("kes key create minio-{default,other}; kes key rotate minio-{default,other}");

    for command in [
        "version disable KEY 1",
        "version rm KEY 1",
        "version purge KEY 1",
        "rm KEY",
    ] {
        let for_key = |key| format!("kes key {}", command.replace("KEY", key));
        let mut terminal = Terminal::spawn(&mut cluster.shell(&for_key("minio-default")));
        terminal.type_in("n\n");
        let shown = finish(terminal);
        assert!(
            shown.contains(WARNING) && shown.contains("did not "),
            "{shown}"
        );

        cluster.fails(&for_key("minio-default"), "add '--yes'");
        let flag = if command.contains("purge") {
            "--yes"
        } else {
            ""
        };
        for (key, flag, warns) in [
            ("minio-default", "--yes", true),
            ("minio-other", flag, false),
        ] {
            let printed = cluster.succeeds(&format!("{} {flag} 2>&1", for_key(key)));
            assert_eq!(printed.contains(WARNING), warns, "{command}: {printed}");
        }
    }

    cluster.succeeds("kes key create minio-default; kes key rotate minio-default");
    cluster.fails("kes key disable minio-default missing", WARNING);
    cluster.succeeds("kes key enable minio-default");

    let forced = "kes key version disable --force minio-default 1";
    assert!(!finish(Terminal::spawn(&mut cluster.shell(forced))).contains("[y/N]"));

    cluster.succeeds(
        r#"echo '{"allow": ["/v1/key/delete/*"]}' | kes policy create remover -
        kes policy assign remover $(kes identity new --out remover)
        KES_API_KEY=$(cat remover) kes key rm minio-default"#,
    );
    assert!(!cluster.output("kes diagnose --json").contains("denied"));
}

#[test]
fn a_grant_protects_the_existing_key_that_the_environment_names() {
    let cluster = NewCluster::init(1);
    cluster.succeeds(r#"sed -i '/^cluster:/a\  without_quorum: decrypt' "$1/node1/config.yml""#);
    let _server = cluster.start(1);
    cluster.until_printed("kes cluster status", "Level      6");
    cluster.fails(&GRANT.replace(" --no-protect", ""), "kes key create");
    cluster.succeeds(&format!("[ ! -e minio-access ]; {GRANT}"));

    cluster.succeeds("kes key dek minio-default || kes key create minio-{default,own}");
    cluster.until_printed("kes diagnose --json", "default_key_unprotected");
    assert!(!cluster.output("kes diagnose").contains("does not exist"));

    let protect = "kes access grant minio";
    assert!(
        cluster
            .succeeds(protect)
            .contains("minio-default essential")
    );
    assert!(cluster.succeeds(protect).contains("Nothing has changed"));
    assert!(
        !cluster
            .output("kes diagnose --json")
            .contains("default_key_unprotected")
    );

    cluster.succeeds(&format!(
        "sed -i s/minio-default/minio-own/ minio-access/env; {protect}"
    ));
    cluster.succeeds("kes key info --json minio-own | grep deletion_protected");
}

#[test]
fn a_service_gets_literal_values_and_keeps_its_own_lines() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(GRANT);
    assert_eq!(
        cluster.succeeds("xargs -n 1 <minio-access/service.env | sort"),
        cluster.succeeds(". minio-access/env; env | grep ^MINIO_ | sort")
    );

    cluster.succeeds(&format!(
        "echo OWN=1 >>minio-access/service.env; {GRANT} --service-dir /etc/a; {GRANT}"
    ));
    cluster.succeeds(
        ". minio-access/service.env; [ $OWN$MINIO_KMS_KES_CAPATH = 1/etc/a/servers.crt ]",
    );

    let overridden = cluster.output(&format!(
        "MINIO_KMS_KES_KEY_NAME=minio-own {GRANT} --out new"
    ));
    assert!(
        overridden.contains("WARNING: this shell has"),
        "{overridden}"
    );
    cluster.succeeds("grep =/etc/a/servers.crt new/service.env");
}

/// Starts a cluster from a snapshot that lacks version 2 of `key`. The file `ciphertext` needs that version, and the
/// snapshot `new` has it.
fn cluster_with_lost_version() -> (NewCluster, Server) {
    let (original, _server) = NewCluster::running();
    original.succeeds(
        "kes key create key; kes cluster snapshot save old
        kes key rotate key; kes key encrypt key text >ciphertext; kes cluster snapshot save new",
    );
    let files = original.run.path("");
    let files = files.display();
    let root_key = format!(
        "{files}/{}/node1/root.key",
        crate::commands::new_cluster::DIRECTORY
    );
    let restored = NewCluster::init_with(1, &["--root-key", &root_key]);
    let server = restored.start(1);
    restored.until_printed("kes cluster status", "Level      6");
    restored.succeeds(&format!(
        "cp '{files}'/{{old,new,ciphertext}} .; kes cluster snapshot restore old"
    ));
    (restored, server)
}

#[test]
fn a_rotation_does_not_resolve_the_warning_about_a_missing_version() {
    let (restored, _server) = cluster_with_lost_version();
    restored.fails("kes key decrypt --in ciphertext key", "not authentic");

    restored.succeeds("kes key rotate key");
    restored.succeeds("kes diagnose | grep '^warning.*version 2 was created later'");
}

#[test]
fn one_request_for_a_missing_version_is_a_warning_until_the_version_is_back() {
    let (restored, _server) = cluster_with_lost_version();

    restored.fails("kes key decrypt --in ciphertext key", "not authentic");
    restored.fails(
        &format!("kes key decrypt key {}", "A".repeat(100)),
        "not authentic",
    );
    restored.succeeds("kes diagnose | grep '^warning.*needs version 2'");

    restored.succeeds("kes cluster snapshot merge new");
    restored.succeeds("kes diagnose | grep '^note.*version 2.*usable now'");

    restored.fails("kes key disable key; kes key dek key", "disabled");
    restored.succeeds("kes key enable key; kes diagnose | grep '^note.*is enabled now'");
}

#[test]
fn a_chosen_default_key_is_guarded_without_the_directory() {
    let (cluster, _server) = NewCluster::running();
    let denied = cluster.output(&format!("{GRANT} --default-key other"));
    assert!(denied.contains("add it to '--keys'"), "{denied}");
    cluster.succeeds(&format!("[ ! -e minio-access ]; {GRANT}"));

    for (change, key) in [
        (
            "sed -i s/minio-default/minio-a/ minio-access/env; kes access grant minio --no-protect --default-key minio-a",
            "minio-a",
        ),
        (
            "kes access grant minio --no-protect --default-key minio-b",
            "minio-b",
        ),
        (
            &format!("rm -r minio-access; {GRANT} --force --out minio-access"),
            "minio-b",
        ),
        ("kes access grant minio --keys other --force", "minio-b"),
    ] {
        cluster.succeeds(change);
        cluster.succeeds(&format!(
            "for file in minio-access/*env; do grep KEY_NAME.*{key} $file; done"
        ));
        assert!(cluster.succeeds("kes access ls").contains("object-store"));

        for name in ["minio-default", "minio-a", "minio-b"] {
            let printed = cluster.succeeds(&format!(
                "kes key create {name}; kes key rm --yes {name} 2>&1"
            ));
            assert_eq!(
                printed.contains(WARNING),
                name == key,
                "{change}: {printed}"
            );
        }
    }
}

#[test]
fn a_tenant_gets_exported_variables_and_keeps_its_endpoints() {
    let (cluster, _server) = NewCluster::running();
    let invalid = cluster.output(&format!("{GRANT} --endpoints a:port"));
    assert!(invalid.contains("'--endpoints': "), "{invalid}");

    cluster.succeeds(&format!(
        "{GRANT} --endpoints 'a:7373, [::1]:7373'; {GRANT}"
    ));
    let tenant = cluster.succeeds(". minio-access/tenant.env; env | grep ^MINIO_ | sort");
    assert!(
        tenant.contains("=https://a:7373,https://[::1]:7373\n"),
        "{tenant}"
    );
    assert_eq!(
        tenant,
        cluster.succeeds(". minio-access/env; env | grep ^MINIO_ | sort")
    );

    cluster.succeeds(&format!(
        "{GRANT} --sidecar --out new; grep //a:7373 new/sidecar.yml"
    ));
    cluster.succeeds(&format!(
        "{GRANT} --endpoints ''; {GRANT}; grep $KES_SERVER minio-access/tenant.env"
    ));
}

#[test]
fn the_mistakes_of_a_move_are_reported_and_a_new_api_key_keeps_the_settings() {
    let (cluster, _server) = NewCluster::running();
    for (option, text) in [
        ("--endpoints 'kes-{0,1}:7373'", "braces"),
        ("--default-key minio-own", "minio-own"),
    ] {
        let printed = cluster.output(&format!("{GRANT} {option}"));
        assert!(printed.contains(text), "{printed}");
    }

    cluster.succeeds(
        "echo MINIO_ROOT_USER=own >>minio-access/service.env
        kes access grant minio --no-protect --out new; grep ROOT_USER=own new/service.env",
    );
}

#[test]
fn a_former_default_key_is_neither_used_nor_withdrawn_silently() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(&format!(
        "kes key create old; {GRANT} --keys old --default-key old; cp -r minio-access stale"
    ));

    for (options, text) in [
        ("--default-key minio-new", "/v1/key/list/minio-new"),
        ("--out stale", "the policy records 'minio-new'"),
        ("--keys 'minio*'", "keys such as 'old'"),
    ] {
        let printed = cluster.output(&format!("kes access grant minio {options}"));
        assert!(printed.contains(text), "{printed}");
    }
}

#[test]
fn a_former_default_key_is_protected_and_its_versions_stay_guarded() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(&format!(
        "kes key create minio-default; kes key rotate minio-default; {GRANT}"
    ));
    let disabled = cluster.output("kes key disable minio-default; kes key enable minio-default");
    assert!(disabled.contains(WARNING), "{disabled}");

    cluster.succeeds(
        "kes access grant minio --default-key minio-2027 --no-protect | grep 'protected the former default key'
        kes access ls | grep object-store",
    );
    cluster.fails("kes key rm minio-default", "may have been the default key");
    cluster.succeeds("kes key version disable --yes minio-default 1 2>&1 | grep 'may have been'");
}

#[test]
fn another_directory_gets_the_default_key_of_the_first_pattern() {
    for keys in ["'minio*,archive*'", "'minio*'"] {
        let (cluster, _server) = NewCluster::running();
        cluster.succeeds(&format!(
            "kes key create minio-default
            kes access grant minio --preset object-store --keys {keys} --out first
            kes access grant minio --keys 'archive*,minio*' --force --out second
            kes access grant minio --out third
            for directory in second third; do grep =minio-default $directory/service.env; done"
        ));
    }
}

#[test]
fn a_new_api_key_keeps_all_lines_but_credentials() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(&format!(
        r#"kes key create other; {GRANT}; cd minio-access
        printf 'export MINIO_KMS_AUTO_ENCRYPTION=on\nexport OLD=%s\n' $(cat apikey) >>env
        printf 'NO_PROXY=a\n  export MINIO_OWN=1\n' >>service.env; sed -i s/minio-default/minio-own/ service.env"#
    ));

    let printed =
        cluster.output("kes access revoke minio; kes access grant minio --keys 'minio*' --out new");
    assert!(printed.contains("dropped from env: OLD"), "{printed}");
    cluster.succeeds(
        r#"grep AUTO_ENCRYPTION new/env; grep NO_PROXY new/service.env; grep -x 'export MINIO_OWN=1' new/tenant.env
        [ "$(cat new/*env | grep -c KEY_NAME=.*minio-own)" = 3 ]; ! grep -F $(cat minio-access/apikey) new/*"#,
    );
}

#[test]
fn a_custom_policy_leaves_neither_minio_nor_a_vault_client_without_variables() {
    let (cluster, _server) = NewCluster::running();
    let grant = |name: &str, rules: &str| {
        cluster.output(&format!(
            r#"echo '{{"allow": ["/v1/key/generate/a*", "/v1/key/decrypt/a*"{rules}]}}' | kes policy create --force {name} -
            kes access grant {name} --sidecar --out {name}-access; kes access grant {name}; cat {name}-access/service.env"#
        ))
    };

    let both = grant("both", r#", "/v1/metrics""#);
    for text in [
        "Nothing has changed",
        "\nMINIO_KMS_KES_ENDPOINT=",
        "\nVAULT_ADDR=",
    ] {
        assert!(both.contains(text), "{both}");
    }

    let vault = grant("vault", "");
    for text in ["not for MinIO", "'--default-key'", "\nVAULT_ADDR="] {
        assert!(vault.contains(text), "{vault}");
    }
    cluster.succeeds(
        "kes key create a; kes access grant vault --default-key a | grep 'files are for MinIO.$'; grep KEY_NAME=a vault-access/tenant.env",
    );
}

#[test]
fn a_hand_written_policy_must_decrypt_with_the_default_key_and_is_printed_at_its_revocation() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(
        r#"kes key create a b c
        echo '{"allow": ["/v1/key/generate/*", "/v1/key/decrypt/*"], "deny": ["/v1/key/decrypt/a"]}' | kes policy create minio -"#,
    );
    let refusal = cluster.output("kes access grant minio --default-key a");
    assert!(refusal.contains("'generate' and 'decrypt'"), "{refusal}");

    cluster.succeeds(
        "kes access grant minio --default-key b; sed -i /KEY_NAME/s/=b/=c/ minio-access/tenant.env
        kes access grant minio | grep 'protected the former default key c'",
    );
    cluster.succeeds(r#"kes access revoke minio 2>&1 | grep '"deny":.*"/v1/key/decrypt/a"'"#);
}

#[test]
fn a_grant_before_a_restore_changes_nothing() {
    let grant = "kes access grant minio --keys 'minio*' --preset object-store";
    let (cluster, server) = NewCluster::running();
    cluster.succeeds(&format!(
        "kes key create minio-default; {grant}; kes cluster snapshot save saved"
    ));
    drop(server);
    cluster.succeeds(r#"rm -r "$1/node1/data""#);

    let (cluster, _server) = cluster.start_single_node();
    cluster.fails(&format!("{grant} --reuse"), "kes cluster snapshot restore");
    cluster.succeeds("kes cluster snapshot restore saved");
}
