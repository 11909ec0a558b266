//! Tests a cluster with two sites: the planned switch, a takeover, and the return of the first site.

use crate::harness::clients::certs::api_key;
use crate::harness::clients::keys::{assert_decrypts, decrypt, encrypt};
use crate::harness::cluster::setups::add_second_site;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::command::diagnose::until_finding;
use crate::harness::command::pty::Terminal;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

async fn start() -> Cluster {
    let mut cluster = Cluster::start(1).await;
    add_second_site(&mut cluster, 3, "").await;
    cluster.nodes[0].until_printed("cluster status", "west: node2, node3, node4; up to date");
    cluster
}

pub(super) async fn voters(node: &Node) -> Vec<String> {
    let status = node.status().await.expect("a status");
    let mut names = status["members"]
        .as_array()
        .expect("members")
        .iter()
        .filter(|member| member["voter"] == true)
        .map(|member| member["name"].as_str().expect("a name").to_owned())
        .collect::<Vec<_>>();
    names.sort();
    names
}

/// Runs `kes cluster site take-over` with `flags` on the host of `node`. Returns whether it succeeded, and its output.
pub(super) fn take_over(node: &Node, flags: &[&str]) -> (bool, String) {
    let args = [
        &["cluster", "site", "take-over", "--config", "server.yml"],
        flags,
    ]
    .concat();
    let output = node.kes(&args);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.success(), text)
}

/// Asserts that `kes cluster site` with the words of `line` asks if it is typed or in a pipeline, and needs `--yes` otherwise.
fn assert_asks(node: &Node, line: &str) {
    for (prefix, expected) in [
        ("", "did not"),
        ("true |", "did not"),
        ("true | setsid --wait", "add '--yes'"),
    ] {
        let script = format!(r#"{prefix} "$0" cluster site {line}; echo "exit $?""#);
        let args = [
            "--wait",
            "--ctty",
            "sh",
            "-c",
            &script,
            env!("CARGO_BIN_EXE_kes"),
        ];
        let mut command = node.run.program("setsid", &args);
        command.env("KES_SERVER", format!("127.0.0.1:{}", node.port));
        let mut terminal = Terminal::spawn(command.env("KES_API_KEY", api_key("admin")));
        terminal.type_in("n\n");
        wait_for(line, WAIT_TIMEOUT, || {
            terminal.child.try_wait().expect("a process")
        });

        let shown = terminal.finish();
        assert!(
            shown.contains(expected) && shown.contains("exit 1"),
            "{script}: {shown}"
        );
    }
}

#[track_caller]
pub(super) fn assert_takeover_refused(node: &Node, reason: &str) {
    let (succeeded, text) = take_over(node, &["--yes"]);
    assert!(!succeeded && text.contains(reason), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_voters_move_to_the_other_site_and_back() {
    let mut cluster = start().await;
    let node = &cluster.nodes[1];
    for (line, reason) in [
        ("cluster site switch north", "no member has the site"),
        ("cluster demote node1", "is the leader"),
        ("cluster transfer-leadership node2", "is a learner"),
    ] {
        let refusal = node.kes_error(line);
        assert!(refusal.contains(reason), "{line}: {refusal}");
    }
    assert_asks(node, "switch west -k");
    let plan = node.kes_ok("cluster site switch --dry-run west");
    assert!(
        plan.contains("4. make node2 the leader\n  5. make node1 a learner"),
        "{plan}"
    );
    assert_eq!(voters(node).await, ["node1"]);

    for (site, expected) in [
        ("west", &["node2", "node3", "node4"][..]),
        ("east", &["node1"]),
    ] {
        for _ in 0..2 {
            node.kes_ok(&format!("cluster site switch --yes {site}"));
            assert_eq!(voters(node).await, expected);
        }
        cluster.nodes[0].kes_ok(&format!("key create {site}"));
        cluster.until_all_ready().await;
    }
    cluster.nodes[3].kill();
    let refusal = cluster.nodes[0].kes_error("cluster site switch --yes west");
    assert!(
        refusal.contains("node4 of site west is not ready"),
        "{refusal}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_site_takes_over_and_gets_the_missing_keys_when_the_first_site_returns() {
    let mut cluster = start().await;
    let east = cluster.nodes[0].dial();
    cluster.nodes[0].kes_ok("key create old enabled");
    let enabled = encrypt(&east, "enabled").await;
    cluster.nodes[0].kes_ok("key disable enabled");
    let old = encrypt(&east, "old").await;

    cluster.nodes[1].stop();
    assert_takeover_refused(&cluster.nodes[1], "the other site still responds");

    cluster.nodes[0].kes_ok("key create newer");
    for node in &cluster.nodes[2..] {
        node.until_key_exists("newer").await;
    }

    Node::kill_together(&mut cluster.nodes[2..]);
    cluster.nodes[0].kes_ok("key create lost");
    cluster.nodes[0].kes_ok("key rotate old");
    cluster.nodes[0].kes_ok("key enable enabled");
    let lost = [
        ("lost", encrypt(&east, "lost").await),
        ("old", encrypt(&east, "old").await),
    ];

    until_finding(cluster.nodes[0].server(), "site_lags", "site west is");
    cluster.nodes[0].kill();

    cluster.nodes[3].start();
    assert_takeover_refused(&cluster.nodes[1], "node4 has newer data");
    assert_takeover_refused(&cluster.nodes[2], "node2 does not respond");
    cluster.nodes[1].start();
    assert_takeover_refused(&cluster.nodes[1], "in use");

    assert_asks(&cluster.nodes[2], "take-over --config server.yml");
    for (flags, succeeds, expected) in [
        (&[][..], false, "exclude node1 from the cluster"),
        (&["--dry-run"], true, "No member objects"),
        (&["--yes"], true, "is prepared"),
        (&["--cancel"], true, "is cancelled"),
        (&["--cancel"], true, "No takeover is prepared"),
        (&["--yes"], true, "is prepared"),
        (&["--yes"], true, "is prepared"),
    ] {
        let (succeeded, text) = take_over(&cluster.nodes[2], flags);
        assert!(
            succeeded == succeeds && text.contains(expected),
            "{flags:?}: {text}"
        );
    }

    cluster.nodes[2].start();
    for node in &cluster.nodes[1..] {
        node.until_ready().await;
        assert_decrypts(&node.dial(), "old", &old).await;
        assert_eq!(decrypt(&node.dial(), "enabled", &enabled).await.status, 503);
        for (name, ciphertext) in &lost {
            assert_eq!(
                decrypt(&node.dial(), name, ciphertext).await.status,
                503,
                "{name}"
            );
        }

        for (method, path) in [
            ("POST", "create/lost"),
            ("POST", "rotate/old"),
            ("DELETE", "delete/lost"),
        ] {
            let response = node.call(method, &format!("/v1/key/{path}")).await;
            assert!(
                response.status == 503 && response.text().contains("end-takeover"),
                "{path}: {}",
                response.text()
            );
        }
    }

    until_finding(cluster.nodes[1].server(), "takeover", "node1");
    wait_for("the promotions", WAIT_TIMEOUT, || {
        let status = cluster.nodes[1].kes_ok("cluster status --json");
        (status.matches("\"voter\":true").count() == 3).then_some(())
    });

    let [first, second, ..] = &mut cluster.nodes[..] else {
        panic!("four nodes")
    };
    let rejoin = format!(
        "cluster site rejoin --yes --config server.yml --server 127.0.0.1:{}",
        second.port
    );

    first.start();
    first.until_phase("excluded");
    assert!(first.kes_error(&rejoin).contains("stop it"));
    first.stop();

    assert_asks(
        first,
        &rejoin.replace("cluster site ", "").replace(" --yes", " -k"),
    );

    // The directory of an earlier reset is left, and must not be taken for the newest one.
    std::fs::create_dir(first.run.path("data.removed-2")).expect("a directory");
    let (run, port, line) = (first.run.clone(), second.port, rejoin.clone());
    let rejoining = std::thread::spawn(move || {
        let args = line.split(' ').chain(["-k"]).collect::<Vec<_>>();
        run.kes(port, &api_key("admin"), &args)
    });
    wait_for("the reset", WAIT_TIMEOUT, || {
        first.run.path("data.removed-3").exists().then_some(())
    });

    first.start();
    let output = rejoining.join().expect("a result");
    assert!(output.status.success(), "{output:?}");

    let report = first.kes_ok(&rejoin);
    assert!(report.contains("2 (lost, old)"), "{report}");
    let (_, merge) = report.split_once("run: kes ").expect("a command");
    first.kes_ok(merge.trim());
    for (name, ciphertext) in &lost {
        assert_decrypts(&second.dial(), name, ciphertext).await;
    }

    assert_asks(first, "end-takeover -k");
    first.kes_ok("cluster site end-takeover --yes");
    first.kes_ok("key create new");
    assert_eq!(decrypt(&second.dial(), "unknown", &old).await.status, 404);

    first.kes_ok("cluster site switch --yes east");
    assert_eq!(voters(first).await, ["node1"]);
}
