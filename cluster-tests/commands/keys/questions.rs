//! Tests the rule that what a command asks at a terminal needs `--yes` without one.

use crate::commands::new_cluster::{NewCluster, finish};
use crate::harness::command::pty::Terminal;
use crate::harness::server::output_within;
use crate::harness::wait::WAIT_TIMEOUT;

/// A command that asks. In both scripts, `$k` is the name of a new key.
struct Question {
    prepare: &'static str,
    command: &'static str,
    /// Part of the question.
    reason: &'static str,
    /// Whether a script for MinIO KES can meet the question, and so gets only a warning.
    is_only_for_people: bool,
}

const fn always(prepare: &'static str, command: &'static str, reason: &'static str) -> Question {
    Question {
        prepare,
        command,
        reason,
        is_only_for_people: false,
    }
}

const fn if_typed(prepare: &'static str, command: &'static str, reason: &'static str) -> Question {
    Question {
        is_only_for_people: true,
        ..always(prepare, command, reason)
    }
}

/// Shell functions that prepare a question.
const STEPS: &str = r#"used() { kes key dek $k; until kes key info $k | grep generate; do sleep 0.1; done; }
    disabled() { kes key rotate $k; kes key version disable --yes $k 1; }
    store() { kes key create --if-missing $1; kes access grant $k --keys "$k*" --default-key $1 --preset object-store --no-protect; }
    secret() {
        curl -fsS --cacert "$KES_CA_FILE" -H "X-Vault-Token: $KES_API_KEY" -X $1 -d '{"data": {"a": "b"}}' "$KES_SERVER/v1/secret/$2/$k"
    }"#;

const IS_FINAL: &str = "cannot be restored afterwards";
const IS_REMOVED: &str = "another key of this name was removed";
const STORE_NEEDS: &str = "an object store may need it";

/// Asks each question in each of the three ways, and declines. Then confirms it with `--yes`.
fn check(cluster: &NewCluster, questions: &[Question]) {
    for (number, question) in questions.iter().enumerate() {
        let Question {
            prepare,
            command,
            reason,
            is_only_for_people,
        } = question;
        let prepare = |name: &str| {
            cluster.succeeds(&format!("{STEPS}; k={name}; kes key create $k; {prepare}"))
        };
        let name = format!("k{number}-a");
        prepare(&name);

        let decline = |script: &str| {
            let script = format!(
                r#"export k={name}; setsid --wait --ctty sh -c '{script}; echo "exit $?"'"#
            );
            let mut terminal = Terminal::spawn(&mut cluster.shell(&script));
            terminal.type_in("n\n");
            finish(terminal)
        };
        let assert_asks = |shown: String| {
            let parts = [reason, "[y/N]", "exit 1"];
            assert!(
                parts.iter().all(|part| shown.contains(part)),
                "{command}: {shown}"
            );
        };
        assert_asks(decline(command));

        let in_pipeline = decline(&format!("true | {command}"));
        if *is_only_for_people {
            assert!(
                in_pipeline.contains(reason) && in_pipeline.contains("exit 0"),
                "{command}: {in_pipeline}"
            );

            let name = format!("k{number}-b");
            prepare(&name);
            let output = output_within(
                &mut cluster.shell(&format!("k={name}; setsid --wait {command}")),
                WAIT_TIMEOUT,
            );
            let warning = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success() && warning.contains(reason),
                "{command}: {output:?}"
            );
        } else {
            assert_asks(in_pipeline);
            cluster.fails(&format!("k={name}; setsid --wait {command}"), "add '--yes'");
            // This succeeds only if nothing has changed so far.
            cluster.succeeds(&format!("k={name}; setsid --wait {command} --yes"));
        }
    }
}

/// Returns a cluster whose configuration the sed script `edit` has changed.
fn configured(edit: &str) -> NewCluster {
    let cluster = NewCluster::init(1);
    cluster.succeeds(&format!(r#"sed -i '{edit}' "$1/node1/config.yml""#));
    cluster
}

#[test]
fn each_question_about_a_key_or_secret_needs_a_confirmation() {
    let (cluster, _node) =
        configured("$ a transit: {enabled: true, kv_mount: secret}").start_single_node();
    check(
        &cluster,
        &[
            always("kes key rm $k", "kes key purge $k", IS_FINAL),
            always(
                "disabled; kes key version rm $k 1",
                "kes key version purge $k 1",
                IS_FINAL,
            ),
            always(
                "secret POST data; secret DELETE metadata",
                "kes kv purge secret/$k",
                IS_FINAL,
            ),
            always("store $k", "kes key rm $k", STORE_NEEDS),
            always(
                "store $k; kes key rotate $k",
                "kes key version disable $k 1",
                STORE_NEEDS,
            ),
            always("store $k; disabled", "kes key version rm $k 1", STORE_NEEDS),
            always(
                "store $k-default; used",
                "kes key rm $k",
                "may have objects of it",
            ),
            always(
                "kes key rm $k",
                "kes key create --if-missing $k",
                IS_REMOVED,
            ),
            if_typed("used", "kes key rm $k", "was last used"),
            if_typed("kes key rm $k", "kes key create $k", IS_REMOVED),
            if_typed(
                "kes key rm $k",
                "kes key import $k MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=",
                IS_REMOVED,
            ),
        ],
    );
}

#[test]
fn a_final_removal_in_a_cluster_needs_a_confirmation() {
    let (cluster, _node) = configured(r"s/^cluster:/&\n  keep_deleted: 0s/").start_single_node();
    check(
        &cluster,
        &[
            always("used", "kes key rm $k", IS_FINAL),
            always("disabled", "kes key version rm $k 1", IS_FINAL),
            if_typed("", "kes key rm $k", IS_FINAL),
        ],
    );
}

#[test]
fn a_final_removal_at_an_external_keystore_asks_only_people() {
    let (cluster, _node) = configured("$ a keystore: {fs: {path: keys}}").start_single_node();
    check(
        &cluster,
        &[always(
            "store $k-default",
            "kes key rm $k",
            "may have objects of it",
        )],
    );

    // A script gets the output of MinIO KES, which is none.
    cluster.succeeds("kes key create a b");
    let mut terminal = Terminal::spawn(&mut cluster.shell("kes key rm a"));
    terminal.type_in("n\n");
    assert!(finish(terminal).contains(IS_FINAL));
    assert_eq!(cluster.succeeds("kes key rm a b 2>&1"), "");
}

#[test]
fn a_use_right_before_a_final_removal_counts() {
    let (cluster, _node) = configured(r"s/^cluster:/&\n  keep_deleted: 0s/").start_single_node();
    // The node pauses after it has recorded the first use of `a`.
    cluster.fails(
        "kes key create a b; kes key dek a; kes key dek b; kes key rm b",
        "add '--yes'",
    );
}

#[test]
fn a_stores_key_needs_a_confirmation_after_a_migration_out_of_the_cluster() {
    let (cluster, _node) = NewCluster::running();
    cluster.succeeds(&format!(
        r#"{STEPS}; k=k; store k-default
        sed -i 's/^cluster:/keystore: {{fs: {{path: keys}}}}\n&\n  migrate: true/' "$1/node1/config.yml"; kes reload
        kes cluster migrate to-keystore"#
    ));
    cluster.until_printed("kes cluster migrate cut-over && echo finished", "finished");
    cluster.fails(
        "kes key create k-bucket; kes key rm k-bucket",
        "may have objects of it",
    );
}
