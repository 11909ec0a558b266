//! Tests the commands in scripts, and the examples of the help texts.

use crate::commands::new_cluster::NewCluster;
use crate::harness::machine::prerequisite::faketime_library;

/// Defines a shell function that runs the examples of a command in their order.
const EXAMPLES: &str = r#"examples() { lines=$(kes "$@" --help | sed -n '/^    \$ /,$ { s/^    \$ //; p; }'); [ -n "$lines" ]; eval "$lines"; }"#;

#[test]
fn lists_creations_and_plaintexts_work_in_scripts() {
    let (cluster, _node) = NewCluster::running();
    cluster.succeeds("kes key create old1; kes key create --if-missing old1 old2 k; kes key disable $(kes key ls -q old)");
    cluster.fails("kes key create --if-missing a/b", "invalid");
    assert_eq!(
        cluster.succeeds("kes key ls -q old; kes policy ls -q"),
        "old1\nold2\n"
    );
    cluster.fails(
        "kes key rm old1; kes key create --if-missing old1",
        "kes key restore old1",
    );
    let decrypt = "kes key encrypt k hello | kes key decrypt --in - k --out";
    assert_eq!(
        cluster.succeeds(&format!("{decrypt} -; {decrypt} plain; cat plain")),
        "hellohello"
    );
    cluster.fails(&format!("{decrypt} plain"), "exists");
}

#[test]
fn the_examples_of_the_help_texts_work_in_their_order() {
    // The first example starts a server, with which the others run.
    NewCluster::init(1).succeeds(&format!(
        r#"{EXAMPLES}; trap 'kill $(jobs -p)' EXIT
        (mkdir other; cd other; examples init)
        kes() {{ if [ "$1" = init ]; then command kes "$@" --port ${{KES_SERVER##*:}}; elif [ "$1" = server ]; then exec kes "$@"; elif [ "$2" = purge ]; then command kes "$@" --yes; else command kes "$@"; fi; }}
        examples; kes cluster upgrade; echo secret >password.txt
        for name in info ls encrypt decrypt dek hmac rotate rewrap disable enable; do examples key $name; done
        for name in disable rm restore enable; do examples key version $name; done
        examples key rm; kes key create other-key; kes key rm other-key; examples key restore
        examples key rm; examples key purge; examples key create; examples key edit
        for name in grant ls revoke; do examples access $name; done
        for name in key verify search; do examples audit $name; done
        kes cluster unseal --help | tr -d '\\\n' | grep -E -- '--server +([^,]*:7373,?){{3}}'"#
    ));
}

#[test]
fn the_development_server_is_not_said_to_have_a_configuration() {
    NewCluster::init(1).fails(
        r#"kes server --dev --addr ${KES_SERVER#*//} >dev.log & trap "kill $!" EXIT
        until KES_API_KEY=$(grep -o 'kes:v1:.*' dev.log); do sleep 0.1; done
        kes access grant -k --keys k app"#,
        "admits only its admin",
    );
}

#[test]
#[ignore = "needs libfaketime"]
fn a_key_is_unused_only_if_its_uses_were_recorded_for_the_whole_period() {
    let cluster = NewCluster::init(1);
    cluster.run.set_variable("KES_TEST_HOUR_MS", "500");
    let node = cluster.start(1);
    cluster.succeeds("kes cluster status --wait; kes cluster upgrade; kes key create added; kes key rm added; kes key create added back idle used");
    cluster.until_printed("kes key info --json used", "uses_recorded_since");
    cluster.fails("kes key ls --unused 1h", "whole period: 4");

    cluster.run.set_variable("LD_PRELOAD", &faketime_library());
    for (name, value) in [("FAKETIME", "+100d"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")] {
        cluster.run.set_variable(name, value);
    }
    // So far, only the clock of the command is ahead.
    cluster.fails("kes key ls --unused 90d", "whole period: 4");
    drop(node);
    let node = cluster.start(1);
    cluster.succeeds("kes cluster status --wait; kes key dek used");
    cluster.until_printed("kes key info used", "Last use");
    assert_eq!(
        cluster.succeeds("kes key ls -q --unused 90d"),
        "added\nback\nidle\n"
    );
    cluster.succeeds("kes key restore --add added; kes key rm back; kes key restore back");
    cluster.fails("kes key ls -q --unused 90d >listed", "whole period: 2");
    assert_eq!(cluster.run.read("listed"), "idle\n");
    cluster.succeeds(r#"kes cluster snapshot save saved"#);
    drop(node);

    cluster.succeeds(r#"mkdir lost; mv "$1/node1/data" lost"#);
    let _node = cluster.start(1);
    cluster.succeeds("kes cluster status --wait; kes cluster snapshot restore saved");
    cluster.fails("kes key ls --unused 90d", "whole period: 4");
}
