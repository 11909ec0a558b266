//! Tests nodes whose disk, audit folder or connection to the leader stops responding.

use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::Signal;

use crate::harness::clients::certs::api_key;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::command::diagnose::{printed, until_finding};
use crate::harness::machine::faulty_disk::{DiskFault, preload_library};
use crate::harness::machine::proxy::{LinkMode, Network};
use crate::harness::random::rng::Rng;
use crate::harness::server::api_settings::TRANSIT_API;
use crate::harness::server::edge::edge_config;
use crate::harness::server::{Server, TestDirectory, free_port};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

const GENERATE: &str = "/v1/key/generate/predefined-key";

async fn until_status(node: &Node, method: &str, path: &str, status: u16) {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    while node.call(method, path).await.status != status {
        wait.retry(format!("{path} does not give {status}")).await;
    }
}

async fn assert_standby(node: &Node) {
    for (method, path, status) in [
        ("GET", "/v1/sys/health", 503),
        ("GET", "/v1/sys/health?standbyok=true", 200),
        ("GET", "/v1/ready?decrypt", 200),
        ("PUT", GENERATE, 200),
    ] {
        assert_eq!(node.call(method, path).await.status, status, "{path}");
    }
}

/// Starts a cluster of one node whose audit log is in the folder `log`.
async fn with_audit_folder(mode: &str) -> Cluster {
    let mut cluster = Cluster::prepare(1);
    cluster.append_config_section(&format!(
        "audit: {{mode: {mode}, file: {{path: log/audit}}}}\n"
    ));
    std::fs::create_dir(cluster.nodes[0].run.path("log")).expect("a folder");
    cluster.start_all();
    cluster.nodes[0].until_key_exists("predefined-key").await;
    cluster
}

/// Creates a named pipe. Opening it blocks until its other end is open.
fn create_pipe(run: &TestDirectory, name: &str) {
    mkfifoat(CWD, run.path(name), Mode::RWXU).expect("a pipe");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_node_with_a_hung_disk_decrypts_and_rejects_changes_without_an_effect() {
    let mut cluster = Cluster::prepare(3);
    cluster.append_config_section(TRANSIT_API);
    preload_library(&[&cluster.nodes[0].run]);
    cluster.start_all();
    cluster.until_founded().await;
    let [hung, other, _] = &mut cluster.nodes[..] else {
        panic!("three nodes")
    };
    hung.until_key_exists("predefined-key").await;

    DiskFault::HangingFsyncs.begin(&hung.run);
    let early = hung.call("PUT", "/v1/key/create/early").await;
    assert_eq!((early.status, early.header("kes-no-effect")), (503, None));
    hung.server()
        .until_logged(&["the disk of the data directory is not responding"]);
    let late = hung.call("PUT", "/v1/key/create/late").await;
    assert_eq!(
        (late.status, late.header("kes-no-effect")),
        (503, Some("true"))
    );
    assert_standby(hung).await;

    for node in [&mut *hung, &mut *other] {
        until_finding(node.server(), "disk_not_responding", "/data");
        until_finding(node.server(), "failure_tolerance", "2 of 3 voters");
    }
    other.until_printed("cluster status", "disk not responding");

    // This edge server's first choice is the hung node, which passes the check at its start.
    hung.run.write(
        "both.crt",
        hung.run.read("server.crt") + &other.run.read("server.crt"),
    );
    let config = edge_config(&[hung.port, other.port], "both.crt", &api_key("admin"));
    let _edge = Server::with_config(
        &hung.run,
        "edge.yml",
        &config.replace("name: predefined-key", "name: of-edge"),
    );

    DiskFault::HangingFsyncs.end(&hung.run);
    hung.until_key_exists("of-edge").await;
    until_status(hung, "GET", "/v1/key/describe/late", 404).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_follower_that_cannot_connect_to_its_leader_is_a_standby() {
    let mut cluster = Cluster::prepare(3);
    // Only the connections that the first node opens pass the proxies.
    let ports = cluster
        .nodes
        .iter()
        .map(|node| node.cluster_port)
        .collect::<Vec<_>>();
    let network = Network::start(&ports, &mut Rng::new(1));
    let routes = [1, 2].map(|to| {
        format!(
            "'127.0.0.1:{}': '127.0.0.1:{}'",
            ports[to],
            network.port(0, to)
        )
    });
    let section = format!("\ncluster:\n  routes: {{{}}}\n", routes.join(", "));
    cluster.nodes[0].replace_in_config("\ncluster:\n", &section);

    cluster.append_config_section(TRANSIT_API);
    cluster.start_all();
    cluster.until_founded().await;
    let node = &cluster.nodes[0];
    node.until_key_exists("predefined-key").await;
    wait_for("another leader", WAIT_TIMEOUT, || {
        let transfer = node.kes(&["cluster", "transfer-leadership", "-k", "node2"]);
        transfer.status.success().then_some(())
    });
    node.until_ready().await;

    network.set_all(LinkMode::Drop);
    until_status(node, "GET", "/v1/sys/health", 503).await;
    assert_standby(node).await;

    network.set_all(LinkMode::Pass);
    until_status(node, "GET", "/v1/sys/health", 200).await;
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn a_node_starts_and_stops_while_its_audit_log_hangs() {
    for (mode, status) in [("best-effort", 200), ("required", 503)] {
        let node = &mut with_audit_folder(mode).await.nodes[0];
        node.stop();
        std::fs::remove_file(node.run.path("log/.audit.lock")).expect("removed");
        create_pipe(&node.run, "log/.audit.lock");

        node.start();
        until_finding(node.server(), "audit_not_writable", "log/audit");
        assert_eq!(node.call("PUT", GENERATE).await.status, status);
        node.stop();

        node.start();
        let _other_end = std::fs::File::open(node.run.path("log/.audit.lock")).expect("opened");
        until_status(node, "PUT", GENERATE, 200).await;
        node.until_printed("audit search", "generate");
        let gaps = node.kes_error("audit search");
        assert!(gaps.contains("without"), "{gaps}");
    }
}

#[tokio::test]
async fn a_missing_audit_folder_fails_a_start_only_if_its_path_is_new() {
    let node = &mut with_audit_folder("best-effort").await.nodes[0];
    node.stop();
    node.replace_in_config("log/audit}", "lgo/audit}");
    assert!(
        node.try_start()
            .is_err_and(|output| output.contains("lgo/audit"))
    );

    node.replace_in_config("lgo/audit}", "log/audit}");
    std::fs::rename(node.run.path("log"), node.run.path("unmounted")).expect("moved");
    node.start();
    until_status(node, "PUT", GENERATE, 200).await;
    assert!(printed(node.server(), "audit search").contains("cannot read its audit log"));

    std::fs::rename(node.run.path("unmounted"), node.run.path("log")).expect("moved");
    node.until_printed("audit search", "generate");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_blocked_start_says_what_it_waits_for_and_can_be_stopped() {
    let run = TestDirectory::new();
    create_pipe(&run, "server.yml");
    let mut server = Server::start_without_waiting(&run, free_port());
    server.until_logged(&["waiting 10s for the configuration file 'server.yml'"]);

    server.signal(Signal::TERM);
    assert!(server.wait_for_exit(WAIT_TIMEOUT).success());
}
