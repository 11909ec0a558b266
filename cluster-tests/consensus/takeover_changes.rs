//! Tests takeovers during which nodes return, or the operator forgets a step. Each test follows the advice of `kes diagnose`.

use std::fs::File;
use std::thread::JoinHandle;

use rustix::fs::{Mode, OFlags, open};

use super::sites::{assert_takeover_refused, take_over, voters};
use crate::harness::clients::certs::api_key;
use crate::harness::clients::keys::{assert_decrypts, encrypt};
use crate::harness::clients::kv::KvClient;
use crate::harness::cluster::setups::add_second_site;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::command::diagnose::until_finding;
use crate::harness::server::Server;
use crate::harness::server::api_settings::KV_API;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Starts the voter `node1` with the key `app`, and `learners` nodes at a second site.
async fn start(learners: usize) -> Cluster {
    with_second_site(Cluster::start(1).await, learners, "").await
}

/// Adds `learners`, whose configurations end with `config`, and creates the key `app`.
async fn with_second_site(mut cluster: Cluster, learners: usize, config: &str) -> Cluster {
    add_second_site(
        &mut cluster,
        learners,
        &format!("without_quorum: decrypt\n{config}"),
    )
    .await;
    cluster.nodes[0].until_printed(
        "cluster status",
        &format!("node{}; up to date", learners + 1),
    );
    create_everywhere(&cluster, "app").await;
    cluster
}

async fn create_everywhere(cluster: &Cluster, key: &str) {
    cluster.nodes[0].kes_ok(&format!("key create {key}"));
    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        node.until_key_exists(key).await;
    }
}

#[track_caller]
fn prepare(node: &Node, flags: &[&str]) {
    let (succeeded, text) = take_over(node, &[flags, &["--yes"]].concat());
    assert!(succeeded, "{text}");
}

/// Kills the first site, and takes over on the stopped `node2`.
async fn lose_first_site(cluster: &mut Cluster, flags: &[&str]) {
    cluster.nodes[0].kill();
    prepare(&cluster.nodes[1], flags);
    cluster.nodes[1].start();
    cluster.nodes[1].until_ready().await;
}

/// Waits until the diagnosis at `node` has `advice`, and returns it.
fn until_advised(node: &Node, advice: &str) -> String {
    wait_for(advice, WAIT_TIMEOUT, || {
        let printed = String::from_utf8_lossy(&node.kes(&["diagnose", "-k"]).stdout).into_owned();
        printed.contains(advice).then_some(printed)
    })
}

/// Runs `kes cluster site rejoin` for the stopped node `index`, with `node2` as the server. Returns the output.
fn rejoin(cluster: &mut Cluster, index: usize) -> String {
    let port = cluster.nodes[1].port;
    let node = &mut cluster.nodes[index];
    let (run, args) = (
        node.run.clone(),
        [
            "cluster",
            "site",
            "rejoin",
            "--yes",
            "--config",
            "server.yml",
            "-k",
        ],
    );
    let rejoining = std::thread::spawn(move || run.kes(port, &api_key("admin"), &args));
    wait_for("the reset", WAIT_TIMEOUT, || {
        (rejoining.is_finished() || !node.run.path("data").exists()).then_some(())
    });
    node.start();
    let output = rejoining.join().expect("a result");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Starts `kes cluster site` with the words of `line` on the `host`, with `server` as the server. Returns when the command
/// reports that it waits for the host, or has ended. The thread returns whether the command succeeded, and all of its output.
fn start_waiting_command(host: &Node, server: &Node, line: &str) -> JoinHandle<(bool, String)> {
    let run = host.run.clone();
    let log = format!("{line}.log");
    let output = File::create(run.path(&log)).expect("a file");
    let mut command = run.command(&["cluster", "site"]);
    command
        .args(line.split(' ').chain(["--yes", "-k"]))
        .env("MINIO_KES_SERVER", format!("127.0.0.1:{}", server.port))
        .env("MINIO_KES_API_KEY", api_key("admin"))
        .stdout(output.try_clone().expect("a second handle"))
        .stderr(output);
    let mut child = command.spawn().expect("a process");

    let progress = format!("Comparing the old data: {}", host.name);
    wait_for(&progress, WAIT_TIMEOUT, || {
        let has_ended = child.try_wait().expect("a status").is_some();
        (has_ended || run.read(&log).contains(&progress)).then_some(())
    });
    std::thread::spawn(move || (child.wait().expect("a status").success(), run.read(&log)))
}

/// Checks that the takeover can end only after the merge that the `report` of `node` names.
fn merge_and_end(node: &Node, report: &str) {
    until_advised(node, "has keys that the cluster lacks");
    assert!(
        node.kes_error("cluster site end-takeover --yes")
            .contains("snapshot merge")
    );
    node.kes_ok("cluster site end-takeover --force --dry-run");
    node.kes_ok(report.split_once("run: kes ").expect("a command").1.trim());
    node.kes_ok("cluster site end-takeover --yes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_prepared_takeover_is_cancelled_if_the_first_site_has_returned() {
    let mut cluster = start(1).await;
    for (key, flags) in [("plain", &[][..]), ("forced", &["--force"])] {
        cluster.nodes[0].kill();
        until_advised(&cluster.nodes[1], "'Take over'");
        cluster.nodes[1].stop();
        prepare(&cluster.nodes[1], flags);
        cluster.nodes[0].start();
        until_advised(&cluster.nodes[0], "start the node");
        cluster.nodes[1].start();
        cluster.until_all_ready().await;
        create_everywhere(&cluster, key).await;
        assert_eq!(voters(&cluster.nodes[1]).await, ["node1"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_prepared_takeover_is_cancelled_if_another_node_has_taken_over() {
    let mut cluster = start(2).await;
    // `node3` must have no entry that `node2` lacks, or it would rightly reject that leader.
    cluster.nodes[2].stop();
    create_everywhere(&cluster, "last").await;
    cluster.nodes[1].stop();
    prepare(&cluster.nodes[2], &["--force"]);
    lose_first_site(&mut cluster, &["--force"]).await;
    cluster.nodes[1].kes_ok("cluster site end-takeover --yes");
    cluster.nodes[1].kes_ok("key create later");
    cluster.nodes[2].start();
    cluster.nodes[2].until_key_exists("later").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_silent_member_with_newer_data_rejoins_while_the_cluster_serves() {
    let mut cluster = start(2).await;
    cluster.nodes[0].kes_ok("key create kept");
    cluster.nodes[0].kes_ok("cluster essential-key add kept");
    create_everywhere(&cluster, "last").await;

    cluster.nodes[1].stop();
    create_everywhere(&cluster, "new").await;
    let ciphertext = encrypt(&cluster.nodes[2].dial(), "new").await;
    cluster.nodes[2].stop();

    lose_first_site(&mut cluster, &["--force"]).await;
    cluster.nodes[1].kes_committed("key disable app");

    cluster.nodes[2].start();
    let diagnosis = until_advised(&cluster.nodes[2], "site rejoin");
    assert!(!diagnosis.contains("start the node"), "{diagnosis}");
    let log = cluster.nodes[2].server().stderr();
    assert!(!log.contains("10s for the data directory"), "{log}");
    cluster.nodes[1].until_printed("cluster status", "site rejoin");

    cluster.nodes[2].stop();
    let report = rejoin(&mut cluster, 2);
    assert!(report.contains("kes cluster promote node3"), "{report}");

    merge_and_end(&cluster.nodes[2], &report);
    assert_decrypts(&cluster.nodes[1].dial(), "new", &ciphertext).await;
    assert!(
        cluster.nodes[2]
            .kes_error("key dek app")
            .contains("disabled")
    );

    // Neither has run with its old data since it left the cluster, so neither has confirmed that it has stopped.
    let refusal = cluster.nodes[2].kes_error("cluster essential-key rm kept");
    assert!(
        refusal.contains("from node1 (a former member), node3 (a former member). "),
        "{refusal}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn an_excluded_node_rejoins_and_lists_every_change_that_the_cluster_has_missed() {
    let mut cluster = start(1).await;
    let run_all =
        |node: &Node, lines: &[&str]| lines.iter().for_each(|line| node.kes_committed(line));
    run_all(
        &cluster.nodes[0],
        &[
            "key create shredded back rotated",
            "key rm --force back",
            "key rotate rotated",
            "access grant leaked --keys app --force",
        ],
    );
    create_everywhere(&cluster, "last").await;

    cluster.nodes[1].stop();
    run_all(
        &cluster.nodes[0],
        &[
            "key disable app",
            "key version disable rotated 1",
            "key rm --force shredded",
            "key restore back",
            "policy rm --force leaked",
            "access grant admitted --keys app --force",
            "key create new",
        ],
    );

    lose_first_site(&mut cluster, &[]).await;
    let first = &mut cluster.nodes[0];
    assert_takeover_refused(first, "site rejoin");

    first.start();
    until_advised(first, "site rejoin");
    first.stop();
    std::fs::rename(first.run.path("data"), first.run.path("data.old"))
        .expect("a renamed directory");

    let report = rejoin(&mut cluster, 0);
    for line in [
        "key app: disabled in",
        "key rotated, version 1: disabled in",
        "key shredded: removed in",
        "key back: in use in",
        "policy leaked: absent in",
        "has the policy admitted in the old data",
    ] {
        assert!(
            report.contains(line) && !report.contains("can delete"),
            "{line}: {report}"
        );
    }

    let first = &cluster.nodes[0];
    first.kes_ok("key restore back");
    merge_and_end(first, &report);
    run_all(first, &["key dek back", "key dek new"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn the_comparison_waits_for_a_member_that_is_still_starting() {
    let mut cluster = start(1).await;
    cluster.nodes[1].stop();
    cluster.nodes[0].kes_ok("key create new");
    cluster.nodes[0].kes_committed("key disable app");
    lose_first_site(&mut cluster, &[]).await;
    rejoin(&mut cluster, 0);
    cluster.nodes[0].stop();
    let [first, second] = [0, 1].map(|index| &cluster.nodes[index]);

    // A node reads this file when it already responds to other members, but has no report for them yet. A named pipe blocks
    // the start there.
    let restarts = first.run.path("data/restarts");
    std::fs::remove_file(&restarts).expect("a removed file");
    let made = first.run.program("mkfifo", &[&restarts]).status();
    assert!(made.expect("mkfifo").success());
    let _starting = Server::start_without_waiting(&first.run, first.port);
    let pipe = wait_for("a reader of the pipe", WAIT_TIMEOUT, || {
        open(
            &restarts,
            OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC,
            Mode::empty(),
        )
        .ok()
    });
    std::fs::remove_file(&restarts).expect("a removed pipe");

    let rejoining = start_waiting_command(first, second, "rejoin --config server.yml");
    let ending = start_waiting_command(first, second, "end-takeover");
    drop(pipe);

    let (has_ended, refusal) = ending.join().expect("a result");
    let (has_rejoined, report) = rejoining.join().expect("a result");
    assert!(
        !has_ended && refusal.contains("node1 has keys that the cluster lacks"),
        "{refusal}{report}"
    );
    assert!(
        has_rejoined && report.contains("key app: disabled in"),
        "{report}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_takeover_with_an_external_keystore_needs_no_merge() {
    let mut cluster = Cluster::prepare(1);
    let keystore = format!(
        "keystore:\n  fs:\n    path: {}",
        cluster.share_directory().display()
    );
    cluster.start_all();
    cluster.until_all_ready().await;
    let mut cluster = with_second_site(cluster, 2, &keystore).await;

    cluster.nodes[2].stop();
    cluster.nodes[0].kes_ok("key create newer");
    cluster.nodes[0].stop();
    cluster.nodes[1].stop();
    cluster.nodes[2].start();

    prepare(&cluster.nodes[1], &[]);
    cluster.nodes[1].start();
    cluster.nodes[1].until_ready().await;

    let report = rejoin(&mut cluster, 0);
    for text in [
        "has all policies and identities",
        "Move this old data off the host",
        "named admins: none",
    ] {
        assert!(report.contains(text), "{report}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_first_site_that_keeps_its_quorum_is_reported_as_a_second_cluster() {
    let mut cluster = start(1).await;
    cluster.nodes[1].stop();
    cluster.nodes[0].kes_ok("cluster remove node2");
    lose_first_site(&mut cluster, &[]).await;
    cluster.nodes[1].kes_ok("cluster site end-takeover --yes");
    cluster.nodes[0].start();
    until_finding(cluster.nodes[1].server(), "duplicate_cluster", "node1");
    assert_eq!(
        cluster.nodes[1]
            .call("POST", "/v1/key/create/same")
            .await
            .status,
        503
    );
    let output = cluster.nodes[1].kes(&["diagnose", "-k", "--server", &cluster.server_list()]);
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("has split into two"),
        "{output:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_removed_node_learns_of_its_removal_from_a_former_learner() {
    let mut cluster = start(2).await;
    cluster.nodes[2].stop();
    let promoted = cluster.nodes[1].kes(&["cluster", "promote", "-k", "node2"]);
    assert!(
        String::from_utf8_lossy(&promoted.stderr).contains("both have voters"),
        "{promoted:?}"
    );
    until_finding(
        cluster.nodes[1].server(),
        "voters_at_two_sites",
        "east and west",
    );
    cluster.nodes[1].kes_ok("cluster remove node3 node1");
    cluster.nodes[0].stop();
    cluster.nodes[2].start();
    cluster.nodes[2].until_phase("removed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_member_that_rejects_the_certificate_is_not_taken_for_lost() {
    let mut cluster = start(1).await;
    let node = &mut cluster.nodes[1];
    node.stop();
    node.kes(&["cluster", "join-secret", "new", "--out", "other.secret"]);
    node.replace_in_config(
        "\ncluster:\n",
        "\ncluster:\n  join_secret: {file: other.secret}\n",
    );
    node.write_current_config();
    assert_takeover_refused(node, "node1 is running, but cannot be asked");
    let output = node.kes(&["cluster", "recover", "--alone", "--config", "server.yml"]);
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("cannot be asked"),
        "{output:?}"
    );
    prepare(node, &["--force"]);
    node.start();
    node.until_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_snapshot_with_lost_keys_prevents_the_end_of_a_takeover() {
    let (mut cluster, shared) = (
        Cluster::prepare(1),
        tempfile::tempdir().expect("a directory"),
    );
    let setting = format!(
        "snapshots: {{directory: {}, interval: 2s}}",
        shared.path().display()
    );
    cluster.add_cluster_setting(&setting);
    cluster.start_all();
    cluster.until_all_ready().await;
    let mut cluster = with_second_site(cluster, 1, &format!("  {setting}")).await;

    cluster.nodes[1].stop();
    cluster.nodes[0].kes_ok("key create new");

    // The first new file may have been begun before the key was created.
    let newest_file = || {
        std::fs::read_dir(shared.path())
            .expect("a directory")
            .flatten()
            .map(|file| file.file_name())
            .filter(|name| name.to_string_lossy().ends_with(".snapshot"))
            .max()
    };
    for _ in 0..2 {
        let latest = newest_file();
        wait_for("the next snapshot", WAIT_TIMEOUT, || {
            (newest_file() > latest).then_some(())
        });
    }

    cluster.nodes[1].replace_in_config("interval: 2s", "interval: 1h");
    lose_first_site(&mut cluster, &[]).await;
    let node = &mut cluster.nodes[1];

    // The node has only just started, and may not have listed its snapshots yet.
    let refusal = node.kes_error("cluster site end-takeover --yes");
    assert!(
        refusal.contains("has keys that the cluster lacks"),
        "{refusal}"
    );

    for (problem, interval) in [
        ("has keys that the cluster lacks", "interval: 1h"),
        ("lost-keys", "interval: 2s"),
    ] {
        until_advised(node, problem);
        assert!(
            node.kes_error("cluster site end-takeover --yes")
                .contains(problem)
        );
        node.replace_in_config(interval, "interval: 2s");
        node.reload();
    }

    let newest = newest_file()
        .expect("a file")
        .to_string_lossy()
        .into_owned();
    node.replace_in_config("interval: 2s", "interval: 1h");
    node.stop();

    // A date in the next millennium keeps the damaged file the newest one.
    let (prefix, time) = newest.split_at("kes-".len() + 33);
    std::fs::write(
        shared.path().join(format!("{prefix}3{}", &time[1..])),
        "damaged",
    )
    .expect("a file");

    node.start();
    node.until_ready().await;
    until_advised(node, "cannot be compared");

    let ended = node.kes(&["cluster", "site", "end-takeover", "-k", "--yes", "--force"]);
    assert!(
        ended.status.success()
            && String::from_utf8_lossy(&ended.stderr).contains("node1 was not compared"),
        "{ended:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn no_secret_is_absent_or_changes_until_the_takeover_has_ended() {
    let mut cluster = Cluster::prepare(1);
    cluster.append_config_section(KV_API);
    cluster.start_all();
    cluster.until_all_ready().await;
    let mut cluster = with_second_site(cluster, 1, KV_API).await;
    let [first, second] = [0, 1].map(|index| KvClient::admin(&cluster.nodes[index]));

    second.put("a", &["1", "2"]).await;
    second.change("delete", "a", &[1]).await;
    second.put("rescued", &["1"]).await;
    second.remove("rescued").await;
    cluster.nodes[1].stop();
    cluster.nodes[0].kes_ok("kv restore secret/rescued");
    first.put("a", &["3"]).await;
    first.put("new/b", &["1"]).await;
    lose_first_site(&mut cluster, &["--force"]).await;

    assert_eq!(second.versions("a").await, ["503", "2", "503"]);
    for line in [
        "GET data/new/b",
        "LIST metadata/new",
        "POST data/a",
        "DELETE data/a",
        "DELETE metadata/new/b",
    ] {
        assert_eq!(second.status(line).await, 503, "{line}");
    }

    let report = rejoin(&mut cluster, 0);
    let node = &cluster.nodes[1];
    assert!(
        report.contains("KV secret secret/rescued: in use in the old data"),
        "{report}"
    );
    node.kes_ok(report.split_once("run: kes ").expect("a command").1.trim());
    assert!(
        node.kes_error("cluster site end-takeover --yes")
            .contains("After a takeover")
    );
    node.kes_ok("kv restore secret/rescued");
    node.kes_ok("cluster site end-takeover --yes");

    assert_eq!(second.get("rescued").await, "1");
    assert_eq!(second.versions("a").await, ["404", "2", "3"]);
    assert_eq!(second.get("new/b").await, "1");
}
