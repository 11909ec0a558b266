//! Tests that commands and running nodes say what opens a root key, and which step of a rotation is next.

use crate::harness::cluster::root_keys::PLAIN_ROOT_KEY;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::command::diagnose::until_finding;
use crate::harness::server::TestDirectory;
use crate::harness::server::edge::central;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};
use crate::root_keys::auto_unseal::services;
use crate::root_keys::key_shares::{kes, split, unseal};

/// Runs the command `line` without a server, and asserts its exit `code` and the `texts` on its standard error.
#[track_caller]
fn assert_reports(run: &TestDirectory, line: &str, code: i32, texts: &[&str]) {
    let output = kes(run, &line.split(' ').collect::<Vec<_>>(), "");
    let reported = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(code) && texts.iter().all(|text| reported.contains(text)),
        "{output:?}"
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn no_way_to_open_the_root_key_disappears_silently() {
    let (service, mut cluster) = (central(), Cluster::prepare(1));
    let node = &mut cluster.nodes[0];
    node.replace_in_config(
        PLAIN_ROOT_KEY,
        &services(&[("east", &service), ("west", &service)]),
    );
    let without_shares = node.wrapped_root_key("wrap", "east");
    node.run.write("plain.key", &cluster.root_key);
    let (line, shares) = split(&node.run, &["--key", "plain.key", "--config", "server.yml"]);
    node.run.write("root.key", &line);

    for flags in ["", " --key plain.key"] {
        let command = format!("cluster root-key wrap --config server.yml --service east{flags}");
        assert_reports(
            &node.run,
            &command,
            0,
            &[
                "opens with service 'east' or 3 of its 5 key shares",
                "leaves out service 'west'",
            ],
        );
    }
    assert_reports(
        &node.run,
        "cluster root-key new --config server.yml",
        0,
        &["has key shares, but"],
    );

    node.start();
    for reloads in [true, false] {
        node.run.write("root.key", &line);
        node.reload();
        unseal(&node.run, &[node.dial()], &shares[0]).expect("a share of the file");

        node.run.write("root.key", &without_shares);
        let refusal = |node: &Node| unseal(&node.run, &[node.dial()], &shares[0]).err();
        if reloads {
            node.reload();
            assert!(refusal(node).is_some());
        }
        wait_for("a refusal", WAIT_TIMEOUT, || refusal(node));
    }

    assert_reports(
        &node.run,
        "server --config server.yml --check",
        0,
        &["opens only with service 'east'", "'west' did not wrap"],
    );
    until_finding(node.server(), "unseal_service_unused", "west");

    node.run.write(
        "server.yml",
        node.run.read("server.yml").replace("east:", "north:"),
    );
    until_finding(node.server(), "cannot_restart", "lacks service 'east'");

    node.run.write("root.key", line + &cluster.root_key);
    until_finding(node.server(), "root_key_repeated", "plain line");
    until_finding(node.server(), "unseal_service_missing", "east");

    node.run.write("root.key", split(&node.run, &[]).0);
    assert_reports(
        &node.run,
        "server --config server.yml --check",
        0,
        &["It will not start"],
    );
}

#[test]
fn a_restore_keeps_the_protection_of_the_root_key() {
    let run = TestDirectory::new();
    let lines = split(&run, &[]).0 + "kes:wrapped:v1:0123456789abcdef:east=AQID\n";
    run.write("kept.key", &lines);
    let needs = [
        "only with 3 of its 5 key shares",
        "'kes cluster unseal'",
        "0123456789abcdef",
        "add service 'east'",
    ];
    for (flags, directory) in [("--root-key kept.key", "first"), ("--from first", "second")] {
        assert_reports(&run, &format!("init {flags} {directory}"), 0, &needs);
        assert_eq!(run.read(&format!("{directory}/node1/root.key")), lines);
    }
    for content in ["", "in-memory\n"] {
        run.write("first/node1/root.key", content);
        assert_reports(&run, "init --from first third", 1, &["'--root-key'"]);
        assert!(!run.path("third").exists());
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_finished_rotation_causes_a_snapshot_and_a_restore_that_undoes_it_is_reported() {
    let mut cluster = Cluster::prepare(1);
    cluster.remove_predefined_keys();
    let node = &mut cluster.nodes[0];
    std::fs::create_dir(node.run.path("snapshots")).expect("a directory");
    node.replace_in_config(
        "\ncluster:\n",
        "\ncluster:\n  snapshots: { directory: snapshots, interval: 1h }\n",
    );
    node.start();

    node.kes_ok("key create k");
    node.kes_ok("cluster snapshot save older");
    node.until_printed("cluster snapshot ls", ".snapshot");

    assert_reports(
        &node.run,
        "cluster root-key new --out new.key",
        0,
        &["plain text"],
    );
    node.run
        .write("root.key", node.run.read("new.key") + &cluster.root_key);
    until_finding(node.server(), "root_key_rotation", "kes reload");

    node.reload();
    node.kes_ok("cluster root-key rotate");
    assert!(
        node.kes_error("cluster root-key rotate")
            .contains("kes cluster snapshot save")
    );

    wait_for("a snapshot with the new root key", WAIT_TIMEOUT, || {
        let mut files = std::fs::read_dir(node.run.path("snapshots"))
            .expect("a directory")
            .flatten();
        files.find(|file| {
            kes(
                &node.run,
                &[
                    "cluster",
                    "snapshot",
                    "show",
                    "--key",
                    "new.key",
                    &file.path().to_string_lossy(),
                ],
                "",
            )
            .status
            .success()
        })
    });

    node.kill();
    std::fs::remove_dir_all(node.run.path("data")).expect("removed");
    node.start();
    node.kes_ok("cluster bootstrap");
    node.kes_ok("cluster snapshot restore older");
    until_finding(
        node.server(),
        "root_key_rotation",
        "if the first key is the newer one",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_step_towards_a_join_secret_is_named() {
    let mut cluster = Cluster::start(1).await;
    let node = &mut cluster.nodes[0];
    assert_reports(
        &node.run,
        "cluster join-secret new --out new.secret",
        0,
        &[],
    );
    let secret = node.run.read("new.secret");
    node.replace_in_config(
        "\ncluster:\n",
        "\ncluster:\n  join_secret: { file: join.secret }\n",
    );

    for (lines, next) in [
        (format!("root-key\n{secret}"), "step 3"),
        (format!("{secret}root-key\n"), "step 4"),
        (format!("root-key\n{secret}"), "step 3"),
    ] {
        node.run.write("join.secret", lines);
        node.reload();
        until_finding(node.server(), "join_secret_rotation", next);
    }

    node.run.write("join.secret", secret);
    node.reload();
    node.until_printed("diagnose", "No problems found");
}
