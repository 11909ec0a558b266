//! Tests that the usual commands replace nothing, share nothing and start nothing empty.

use crate::commands::new_cluster::NewCluster;

const GRANT: &str = "kes access grant minio --keys 'minio-*' --preset object-store";
const AS_MINIO: &str = "KES_API_KEY=$(cat minio-access/apikey) kes";

#[test]
fn a_store_cannot_lose_its_default_key_and_create_another() {
    let (cluster, _server) = NewCluster::running();
    cluster.fails(GRANT, "kes key create --if-missing minio-default");
    cluster.succeeds(&format!(
        "kes key create minio-default; {GRANT}; kes access ls | grep object-store
        [ $(cat minio-access/*env | grep -c AUTO_ENCRYPTION=on) = 3 ]; {AS_MINIO} key create minio-bucket"
    ));
    cluster.fails("kes key rm --yes minio-default", "delet");

    // Older releases of MinIO try this at every start.
    cluster.fails(
        &format!("{AS_MINIO} key create minio-default"),
        "not authorized",
    );
    assert!(
        !cluster
            .output("kes diagnose --json")
            .contains("minio-default")
    );

    cluster.succeeds(
        "kes key edit --deletion-allowed true minio-default; kes key rm --yes minio-default",
    );
    cluster.fails(
        &format!("{AS_MINIO} key create minio-default"),
        "not authorized",
    );
    assert!(
        cluster
            .output("kes diagnose")
            .contains("kes key restore minio-default")
    );

    // A repeated grant still updates the files, and keeps the operator's choice.
    let repeated = cluster.output(
        "sed -i /AUTO_/d minio-access/*env; kes access grant minio --endpoints a:1 || echo failed",
    );
    assert!(
        repeated.contains("failed") && repeated.contains("kes key restore"),
        "{repeated}"
    );
    assert!(!repeated.contains("kes key create"), "{repeated}");
    cluster.succeeds("grep //a:1 minio-access/env; ! grep AUTO_ minio-access/*env");
}

#[test]
fn a_script_neither_erases_the_keys_of_a_store_nor_gives_them_to_a_second_one() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(&format!(
        "kes key create minio-{{default,bucket}}; {GRANT}; kes key rm minio-bucket"
    ));

    cluster.fails("kes key purge minio-bucket", "add '--yes'");
    cluster.fails(
        &format!("mkdir second; cd second; {GRANT}"),
        "a store of this name exists",
    );
    cluster.fails(
        r#"kes policy show minio | sed 's/"deny":{[^}]*}},//' | kes policy create minio -"#,
        "could create its default key",
    );

    cluster.succeeds("kes key rotate minio-default; kes access revoke minio; kes key version disable minio-default 1");
    cluster.fails(
        "kes key version rm --yes minio-default 1",
        "deletion is not allowed",
    );
}

#[test]
fn a_further_rule_does_not_hide_a_store_and_a_guess_is_never_guarded() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(
        r#"kes key create minio-default
        kes policy create minio - <<<"{\"allow\": [$(printf '"/v1/%s",' key/{create,generate,decrypt,describe,hmac}/minio-\* \
            key/list/\* status metrics api) \"/v1/ready\"]}""#,
    );
    cluster.fails("kes key rm minio-default", "add '--yes'");

    cluster.succeeds("kes access grant minio --out a; kes access grant minio --out a; ! kes policy show minio | grep deny");
    cluster.succeeds("kes access grant minio --out a --default-key minio-default; kes policy show minio | grep deny");
}

#[test]
fn sharing_a_key_or_taking_a_right_needs_force() {
    let (cluster, _server) = NewCluster::running();
    let create = |name: &str, rule: &str| {
        format!(r#"kes policy create {name} - <<<'{{"allow": ["{rule}"]}}'"#)
    };
    cluster.succeeds("kes access grant app --keys 'app-*'");
    cluster.succeeds(&create("unused", "/v1/status"));

    for command in [
        "kes access grant second --keys 'app-hr-*'",
        &create("second", "/v1/key/decrypt/app-1"),
        &create("app", "/v1/key/delete/app-*"),
        "kes policy assign unused $(kes identity of app-access/apikey)",
        "kes policy rm app",
    ] {
        cluster.fails(command, "--force");
    }
    cluster.succeeds("[ ! -e second-access ]; kes access ls | grep 'app *encrypt *app-\\* *1'");

    // An overlap that exists already, and a policy that no client has, need no flag.
    cluster.succeeds("kes access grant second --keys 'app-hr-*' --force; kes access grant second");
    cluster.succeeds(&create("unused", "/v1/ready"));
    cluster.fails(
        r#"kes policy create void - <<<'{"deny": ["/v1/key/generate/*-internal"]}'"#,
        "would deny nothing",
    );
}

#[test]
fn a_node_without_its_data_waits_beside_its_snapshots() {
    let (cluster, server) = NewCluster::init_with_snapshots(1, &[]).start_single_node();
    drop(server);
    cluster
        .succeeds(r#"cd "$1/node1"; rm -r data; touch snapshots/kes-0a-20270101T000000Z.snapshot"#);

    let _server = cluster.start(1);
    cluster.until_printed("kes diagnose", "shows that there was a cluster");
    cluster.succeeds("kes cluster bootstrap; kes key create a");
}

#[test]
fn git_ignores_each_new_folder_with_secrets() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(
        r#"kes access grant app --keys a; kes init --from "$1" restored; kes backup --timeout 0s copies || true
        for folder in "$1" app-access restored copies; do grep -xF '*' "$folder/.gitignore"; done
        rm -r app-access/* restored/*; kes access grant app --keys a; kes init restored"#,
    );
}
