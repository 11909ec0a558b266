//! Tests the dashboard and the alert rules with a real Prometheus. As in the example configuration, it scrapes over
//! mTLS: a cluster, and an edge server that uses one of the nodes.
//!
//! Skipped unless `KES_TEST_PROMETHEUS` is set. `cluster-tests/rigs/prometheus/check.sh` downloads Prometheus and runs the test.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::harness::clients::certs::{
    api_key, client_pem, client_pem_for_days, server_pem_with_lifetime,
};
use crate::harness::cluster::setups::{
    DECRYPT_WITHOUT_QUORUM, add_second_site, cluster_with_sealed_member,
};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::command::diagnose::until_finding;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::inspection::audit_log::config_with_audit_log;
use crate::harness::machine::prerequisite::{faketime_library, required_path};
use crate::harness::server::edge::edge_config;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::services::prometheus::Prometheus;
use crate::harness::wait::{Wait, pace};

const RULES: &str = include_str!("../../scripts/prometheus/alerts.yml");
const EXAMPLE: &str = include_str!("../../scripts/prometheus/prometheus.yml");
const DASHBOARD: &str = include_str!("../../scripts/grafana/keswick.json");
const RUNBOOKS: &str = include_str!("../../src/docs/repair/alerts.md");

/// Timeout for a change to show in Prometheus, even on a busy machine.
const LIMIT: Duration = Duration::from_secs(180);

/// Number of keys at which the shortened rule `KesManyKeys` fires.
const MANY_KEYS: usize = 20;

/// Number of log subscribers, chosen to exceed the server's limit.
const LOG_SUBSCRIBERS: usize = 300;

#[test]
fn every_alert_has_its_runbook() {
    let names = RULES
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    let mut count = 0;
    for name in names {
        count += 1;
        assert!(RUNBOOKS.contains(&format!("\n### {name}\n")), "{name}");
        let anchor = format!(
            "runbook: src/docs/repair/alerts.md#{}\n",
            name.to_lowercase()
        );
        assert!(RULES.contains(&anchor), "{anchor}");
    }
    assert_eq!(count, RULES.matches("summary: ").count());
}

/// All processes and tasks of the test.
struct MonitoredSetup {
    cluster: Cluster,
    /// An edge server that uses the leader as its keystore.
    edge: Server,
    /// A standalone server with an audit log.
    audited: Server,
    leader: usize,
    prometheus: Prometheus,
    /// File of `kes backup --metrics`.
    textfile: std::path::PathBuf,
    /// Serves `textfile`, as the node exporter does.
    _exporter: FakeServer,
    /// Set to stop the load.
    is_over: Arc<AtomicBool>,
    load: JoinSet<()>,
    seen: BTreeSet<String>,
}

/// Sends `request` repeatedly until `is_over` is set, ignoring the results.
async fn repeat(dial: ClientSettings, request: Request, is_over: Arc<AtomicBool>) {
    while !is_over.load(Ordering::Relaxed) {
        if let Ok(mut connection) = dial.connect().await {
            while !is_over.load(Ordering::Relaxed) && connection.exchange(&request).await.is_ok() {
                pace(Duration::from_millis(15)).await;
            }
        }
        pace(Duration::from_millis(50)).await;
    }
}

fn encrypt_request(name: &str) -> Request {
    let body = json!({"plaintext": "aGVsbG8="}).to_string();
    Request::new("PUT", &format!("/v1/key/encrypt/{name}")).body(body)
}

/// Returns the alert rules with durations that are short enough for a test.
fn shorten_alert_durations(rules: &str) -> String {
    let shorten = |line: &str| {
        if line.trim().starts_with("for: ") {
            return "        for: 1s".to_owned();
        }

        // Lower the audit queue threshold too: a slow machine can't accept 512 clients before their requests time
        // out.
        line.replace("[5m]", "[15s]")
            .replace("[1m]", "[15s]")
            .replace("[15m]", "[2m]")
            .replace("}) > 60", "}) > 2")
            .replace("> 512", "> 100")
            .replace(
                "paused_seconds_total{job=\"kes\"}[15s]) > 5",
                "paused_seconds_total{job=\"kes\"}[15s]) > 2",
            )
            .replace(">= 800000", &format!(">= {MANY_KEYS}"))
    };
    rules.lines().map(shorten).collect::<Vec<_>>().join("\n")
}

/// Returns the example Prometheus configuration, with the servers at `ports` as targets.
fn configuration(ports: &[u16]) -> String {
    let targets: String = ports
        .iter()
        .map(|port| format!("          - 127.0.0.1:{port}\n"))
        .collect();
    let (before, _) = EXAMPLE.split_once("          - kes1").expect("the targets");
    format!("{before}{targets}").replace("interval: 15s", "interval: 1s")
}

/// Default policy rules of the identity that scrapes metrics. The test replaces them with `SCRAPER`, which only allows
/// reading metrics.
const OPS: &str = "    - /v1/metrics\n    - /v1/ready\n    - /v1/log/*\n";
const SCRAPER: &str = "    - /v1/metrics\n";

impl MonitoredSetup {
    async fn set_up() -> Self {
        let mut cluster = Cluster::prepare(3);
        let disk = required_path("KES_TEST_SMALL_DISK");
        for node in &mut cluster.nodes {
            node.replace_in_config(OPS, SCRAPER);
            // A backup job is overdue after ten of these pauses.
            node.run.set_variable("KES_TEST_EARLY_PAUSE_SECONDS", "1");
        }
        for (index, node) in cluster.nodes.iter_mut().enumerate() {
            // Put all nodes on the small disk, because any of them may be the follower when it fills up.
            node.replace_in_config("path: {RUN}/data", &format!("path: {disk}/node{index}"));
        }
        cluster.start_all();
        cluster.until_all_ready().await;

        let leader = cluster.leader().await;
        let central = &cluster.nodes[leader];
        let ca = central.run.path("server.crt");
        let config = edge_config(
            // Only an edge server with several endpoints reports each of them.
            &[central.port; 2],
            ca.to_str().expect("text"),
            &api_key("allowall"),
        );
        let edge = Server::with_config(
            &TestDirectory::new(),
            "edge.yml",
            &config.replace(OPS, SCRAPER),
        );

        let config = config_with_audit_log("best-effort", "{RUN}/audit.jsonl");
        let audited = Server::with_config(&TestDirectory::new(), "server.yml", &config);

        let ops = TestDirectory::new();
        let mut ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
        ports.extend([edge.port, audited.port]);
        let mut authorities: String = cluster
            .nodes
            .iter()
            .map(|node| node.run.read("server.crt"))
            .collect();
        for server in [&edge, &audited] {
            authorities.push_str(&server.run.read("server.crt"));
        }
        let (certificate, key) = server_pem_with_lifetime(Duration::from_secs(3600));
        edge.run.write("soon.crt", &certificate);
        edge.run.write("soon.key", &key);
        authorities.push_str(&certificate);
        ops.write("ca.crt", authorities);

        let (certificate, key) = client_pem("ops");
        ops.write("prometheus.crt", certificate);
        ops.write("prometheus.key", key);
        ops.write("alerts.yml", shorten_alert_durations(RULES));

        let textfile = ops.path("kes-backup.prom");
        let exporter = FakeServer::start(move |_: &FakeRequest| {
            FakeResponse::text(200, &std::fs::read_to_string(&textfile).unwrap_or_default())
                .header("Content-Type", "text/plain")
        });
        let exporter_job = format!(
            "  - job_name: node\n    static_configs: [{{ targets: ['{}'] }}]\n",
            exporter.url().trim_start_matches("http://")
        );
        ops.write("prometheus.yml", configuration(&ports) + &exporter_job);

        let prometheus = Prometheus::start(&ops);
        Self {
            cluster,
            edge,
            audited,
            leader,
            prometheus,
            textfile: ops.path("kes-backup.prom"),
            _exporter: exporter,
            is_over: Arc::default(),
            load: JoinSet::new(),
            seen: BTreeSet::new(),
        }
    }

    /// Returns the indexes of the two followers.
    fn followers(&self) -> [usize; 2] {
        [(self.leader + 1) % 3, (self.leader + 2) % 3]
    }

    fn start_load(&mut self) {
        let mut requests: Vec<(ClientSettings, Request)> = Vec::new();
        for dial in self.cluster.dials() {
            requests.push((dial.clone(), encrypt_request("predefined-key")));
            // Use few clients: concurrent changes share a log entry, and a Raft snapshot needs a certain number of
            // entries.
            for number in 0..2 {
                let path = format!("/v1/key/delete/absent-{}-{number}", dial.port);
                requests.push((dial.clone(), Request::new("DELETE", &path)));
            }
        }
        for port in [self.edge.port, self.audited.port] {
            requests.push((
                ClientSettings::named(port, "admin"),
                encrypt_request("predefined-key"),
            ));
        }
        for (dial, request) in requests {
            self.load
                .spawn(repeat(dial, request, Arc::clone(&self.is_over)));
        }
    }

    /// Waits until Prometheus returns a result for `query`.
    async fn until_query_has_result(&self, query: &str) {
        let wait = Wait::up_to(LIMIT).every(Duration::from_millis(100));
        while self.prometheus.query(query).is_empty() {
            wait.retry(format!("never: {query}")).await;
        }
    }

    async fn until_firing(&mut self, names: &[&str]) {
        let began = Instant::now();
        let wait = Wait::up_to(LIMIT).every(Duration::from_millis(250));
        loop {
            self.seen.append(&mut self.prometheus.firing_alerts());
            let missing: Vec<_> = names
                .iter()
                .filter(|name| !self.seen.contains(**name))
                .collect();
            if missing.is_empty() {
                eprintln!("{names:?} after {:?}", began.elapsed());
                return;
            }

            wait.retry(format!("{missing:?} do not fire, {:?} did", self.seen))
                .await;
        }
    }
}

/// Runs one backup job, which fails. The members notice that by themselves, and so does the job's metric.
async fn let_the_backup_fail(stage: &mut MonitoredSetup) {
    let node = &stage.cluster.nodes[stage.leader];
    node.kes_ok("access grant job --preset backup");
    let key = node.run.read("job-access/apikey");
    let metrics = stage.textfile.to_str().expect("a path");
    let failed = node.run.kes(
        node.port,
        key.trim(),
        &["backup", "-k", "copies", "--metrics", metrics],
    );
    assert!(!failed.status.success(), "{failed:?}");

    stage.until_firing(&["KesBackupTooOld"]).await;
    let firing = r#"ALERTS{alertname="KesBackupTooOld",alertstate="firing"}"#;
    let wait = Wait::up_to(LIMIT).every(Duration::from_millis(250));
    while stage.prometheus.query(firing).len() < 4 {
        wait.retry("the alert does not fire for three members and the job")
            .await;
    }
}

/// Returns every dashboard query with the title of its panel.
fn queries() -> Vec<(String, String)> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels").iter();
    let mut queries = Vec::new();
    for panel in panels.filter(|panel| panel["type"] != "row") {
        for target in panel["targets"].as_array().expect("targets") {
            let query = target["expr"]
                .as_str()
                .expect("a query")
                .replace("$__rate_interval", "15s")
                .replace("$instance", ".*");
            queries.push((panel["title"].as_str().expect("a title").to_owned(), query));
        }
    }
    queries
}

fn has_value(result: &[Value]) -> bool {
    let number = |series: &Value| {
        series["value"][1]
            .as_str()
            .and_then(|text| text.parse::<f64>().ok())
    };
    result.iter().filter_map(number).any(f64::is_finite)
}

async fn assert_dashboard_has_data(prometheus: &Prometheus) {
    let mut open = queries();
    assert!(open.len() > 40, "{}", open.len());
    // Allow extra time: a Raft snapshot needs a fixed number of changes, which take longer on a slow machine.
    let wait = Wait::up_to(4 * LIMIT).every(Duration::from_millis(500));
    while !open.is_empty() {
        wait.retry(format!("no data: {open:#?}")).await;
        open.retain(|(_, query)| !has_value(&prometheus.query(query)));
    }
}

/// A child process that is killed when dropped.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Delays the fsyncs of a process with strace, until the result is dropped.
fn slow_fsyncs(pid: u32) -> KillOnDrop {
    let strace = Command::new("strace")
        .args([
            "-f",
            "-qq",
            "-o",
            "/dev/null",
            "-e",
            "trace=fsync,fdatasync,sync_file_range",
        ])
        .args([
            "-e",
            "inject=fsync,fdatasync:delay_enter=300000",
            "-p",
            &pid.to_string(),
        ])
        .stdin(Stdio::null())
        .spawn();
    KillOnDrop(strace.expect("strace"))
}

/// Causes denied requests and failed handshakes, as an attacker or a health check without TLS would.
async fn cause_denials_and_failed_handshakes(stage: &mut MonitoredSetup) {
    let (follower, is_over) = (stage.followers()[0], Arc::new(AtomicBool::new(false)));
    let port = stage.cluster.nodes[follower].port;
    let denied = repeat(
        ClientSettings::named(port, "empty"),
        encrypt_request("predefined-key"),
        Arc::clone(&is_over),
    );
    stage.load.spawn(denied);
    let knocking = Arc::clone(&is_over);
    stage.load.spawn(async move {
        while !knocking.load(Ordering::Relaxed) {
            drop(TcpStream::connect(("127.0.0.1", port)));
            pace(Duration::from_millis(100)).await;
        }
    });
    stage
        .until_firing(&["KesRequestsDenied", "KesTlsHandshakeFailures"])
        .await;
    is_over.store(true, Ordering::Relaxed);
}

/// Sends requests for a disabled key and for a key that doesn't exist.
async fn use_unusable_keys(stage: &mut MonitoredSetup) {
    let (dial, is_over) = (
        stage.cluster.nodes[stage.leader].dial(),
        Arc::new(AtomicBool::new(false)),
    );
    for change in ["create", "disable"] {
        let change = Request::new("PUT", &format!("/v1/key/{change}/disabled")).body("{}");
        stage
            .load
            .spawn(repeat(dial.clone(), change, Arc::clone(&is_over)));
    }
    for name in ["disabled", "missing"] {
        stage.load.spawn(repeat(
            dial.clone(),
            encrypt_request(name),
            Arc::clone(&is_over),
        ));
    }
    stage
        .until_firing(&["KesUnusableKeyRequested", "KesClientErrors"])
        .await;
    is_over.store(true, Ordering::Relaxed);
}

/// Pauses one leader after the other, each for longer than an election takes.
async fn pause_leaders(stage: &mut MonitoredSetup) {
    const ALERTS: [&str; 2] = ["KesLeaderChanges", "KesProcessPaused"];

    let wait = Wait::up_to(LIMIT);
    while !ALERTS.iter().all(|alert| stage.seen.contains(*alert)) {
        wait.assert_time_left(format!("only {:?} fire", stage.seen));
        let leader = stage.cluster.leader().await;
        stage.cluster.nodes[leader].server().pause();
        pace(Duration::from_secs(3)).await;
        stage.cluster.resume_all();
        stage.cluster.until_all_ready().await;
        stage.seen.append(&mut stage.prometheus.firing_alerts());
    }

    until_finding(stage.cluster.nodes[0].server(), "leader_changes", "node");
}

/// Gives the edge server a certificate that expires soon, and makes its central server respond slowly.
async fn trigger_edge_alerts(stage: &mut MonitoredSetup) {
    let run = &stage.edge.run;
    run.write("server.key", run.read("soon.key"));
    run.write(
        "server.crt",
        run.read("soon.crt") + &client_pem_for_days("ops", -300..20),
    );
    stage.edge.reload();
    stage
        .until_firing(&["KesCertificateExpiring", "KesCertificateDue"])
        .await;

    let leader = stage.leader;
    for _ in 0..60 {
        stage.cluster.nodes[leader].server().signal(Signal::STOP);
        pace(Duration::from_millis(400)).await;
        stage.cluster.resume_all();
        // Resume the central server only briefly, so that more than 1 % of the requests are slow.
        pace(Duration::from_millis(30)).await;
        stage.seen.append(&mut stage.prometheus.firing_alerts());
        if stage.seen.contains("KesSlow") {
            break;
        }
    }
    stage.until_firing(&["KesSlow"]).await;
}

async fn trigger_disk_alerts(stage: &mut MonitoredSetup) {
    let follower = stage.followers()[0];
    let slow = slow_fsyncs(stage.cluster.nodes[follower].server().pid());
    stage.until_firing(&["KesFsyncSlow"]).await;
    drop(slow);
    let disk = required_path("KES_TEST_SMALL_DISK");
    let ballast = format!("{disk}/ballast");
    for (mib, alert) in [(230, "KesDiskFillingUp"), (340, "KesDiskNearlyFull")] {
        let filled = Command::new("fallocate")
            .args(["-l", &format!("{mib}M"), &ballast])
            .status();
        assert!(filled.expect("fallocate").success());
        stage.until_firing(&[alert]).await;
    }
    let schedule = format!("\ncluster:\n  snapshots: {{ directory: {disk} }}\n");
    let other = stage.followers()[1];
    stage.cluster.nodes[other].replace_in_config("\ncluster:\n", &schedule);
    stage.cluster.nodes[other].reload();
    stage.until_firing(&["KesFolderFillingUp"]).await;
    stage.cluster.nodes[other].replace_in_config(&schedule, "\ncluster:\n");
    stage.cluster.nodes[other].reload();
    std::fs::remove_file(ballast).expect("remove");
}

/// Deletes the audit log, replaces it with a directory, and sends more requests than the in-memory queue can hold.
async fn trigger_audit_log_alerts(stage: &mut MonitoredSetup) {
    let run = Arc::clone(&stage.audited.run);
    let log = run.path("audit.jsonl");
    std::fs::remove_file(&log).expect("removed");
    stage.until_firing(&["KesAuditLogChanged"]).await;

    for number in 0.. {
        std::fs::rename(&log, run.path(&format!("moved-{number}"))).expect("moved");
        // Retry if the server has already created a new log file.
        if std::fs::create_dir(&log).is_ok() {
            break;
        }
    }

    let is_over = Arc::new(AtomicBool::new(false));
    // Audit records escape each of these path bytes as six characters, so the queue fills sooner.
    let path = format!("/v1/key/list/{}", "%01".repeat(500));
    for _ in 0..128 {
        let denied = Request::new("GET", &path);
        let dial = ClientSettings::named(stage.audited.port, "empty");
        stage.load.spawn(repeat(dial, denied, Arc::clone(&is_over)));
    }

    stage
        .until_firing(&["KesAuditNotWritable", "KesAuditRecordsLost"])
        .await;
    is_over.store(true, Ordering::Relaxed);
}

/// Replaces the server that has an audit log with a sealed node, which lacks the root key of its cluster. Its clock is
/// wrong, too.
async fn start_sealed_node(stage: &mut MonitoredSetup) {
    stage.audited.kill();
    let former = &stage.audited;
    let mut cluster = cluster_with_sealed_member(|node| {
        let library = faketime_library();
        node.run.set_variable("LD_PRELOAD", &library);
        node.run.set_variable("FAKETIME", "+3h");
        node.run.set_variable("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        node.port = former.port;
        for name in ["server.crt", "server.key"] {
            node.run.write(name, former.run.read(name));
        }
    })
    .await;
    stage.until_firing(&["KesSealed", "KesClockWrong"]).await;
    let server = cluster.nodes[0].server();
    until_finding(server, "sealed", "late");
    until_finding(server, "clock", "late");
    server.until_logged(&["the clocks of late"]);
}

/// Starts a cluster with two sites at the port of the server with the audit log. Then lets each site fail.
async fn lose_sites(stage: &mut MonitoredSetup) {
    let mut cluster = Cluster::start(1).await;
    add_second_site(&mut cluster, 1, DECRYPT_WITHOUT_QUORUM).await;
    cluster.nodes[0].kes_ok("cluster site switch --yes west");
    let [east, scraped] = &mut cluster.nodes[..] else {
        panic!("two nodes")
    };
    scraped.stop();
    scraped.port = stage.audited.port;
    for name in ["server.crt", "server.key"] {
        scraped.run.write(name, stage.audited.run.read(name));
    }
    scraped.start();
    scraped.until_ready().await;
    east.kill();
    scraped.kes_ok("key create missed");
    stage.until_firing(&["KesSiteLagging"]).await;
    east.start();
    east.until_ready().await;
    scraped.kes_ok("cluster site switch --yes east");
    Node::kill_together(&mut cluster.nodes);
    cluster.nodes[1].start();
    stage.until_firing(&["KesDecryptOnly"]).await;
}

/// Makes the server with the audit log trust only the certificate of Prometheus, so that it rejects that of the admin.
async fn reject_a_certificate(stage: &mut MonitoredSetup) {
    let run = &stage.audited.run;
    run.write("trusted.crt", client_pem("ops").0);
    let config = run
        .read("server.yml")
        .replace("tls:\n", "tls:\n  auth: on\n  ca: trusted.crt\n");
    run.write("server.yml", config);
    stage.audited.reload();
    stage.until_firing(&["KesClientCertificateRejected"]).await;
}

async fn create_many_keys(stage: &mut MonitoredSetup) {
    let (dial, is_over) = (
        stage.cluster.nodes[stage.leader].dial(),
        Arc::new(AtomicBool::new(false)),
    );
    for number in 0..MANY_KEYS {
        let create = Request::new("PUT", &format!("/v1/key/create/many-{number}"));
        stage
            .load
            .spawn(repeat(dial.clone(), create, Arc::clone(&is_over)));
    }
    stage.until_firing(&["KesManyKeys"]).await;
    is_over.store(true, Ordering::Relaxed);
}

async fn restart_with_little_memory(stage: &mut MonitoredSetup) {
    let [follower, _] = stage.followers();
    let node = &mut stage.cluster.nodes[follower];
    node.stop();
    node.run.set_variable("KES_TEST_MEMORY_LIMIT", "55000000");
    node.start();
    stage.until_firing(&["KesMemoryLow"]).await;
}

fn schedule_snapshots_without_a_directory(stage: &mut MonitoredSetup) {
    let [follower, _] = stage.followers();
    let node = &mut stage.cluster.nodes[follower];
    node.replace_in_config(
        "\ncluster:\n",
        "\ncluster:\n  snapshots: { directory: missing, interval: 1s }\n",
    );
    node.reload();
}

/// Temporarily removes a node's root key file, so that the key exists only in its memory.
async fn lose_a_root_key(stage: &mut MonitoredSetup) {
    let run = Arc::clone(&stage.cluster.nodes[stage.followers()[0]].run);
    let key = run.read("root.key");
    std::fs::remove_file(run.path("root.key")).expect("removed");
    stage
        .until_firing(&["KesRootKeyUnavailable", "KesConfigurationInvalid"])
        .await;
    run.write("root.key", key);
}

async fn lose_nodes(stage: &mut MonitoredSetup) {
    let [restarted, _] = stage.followers();
    let port = stage.cluster.nodes[restarted].port;
    let up_time = format!("kes_system_up_time{{instance=\"127.0.0.1:{port}\"}}");
    // The uptime alone would also count the orderly restarts of earlier steps.
    let restarts = format!("resets({up_time}[100s]) > 2 and kes_cluster_recent_crashes > 2");

    // Prometheus detects a restart only if the uptime decreases between two scrapes. Retry, because it can miss a
    // restart on a busy machine.
    for _ in 0..10 {
        if !stage.prometheus.query(&restarts).is_empty() {
            break;
        }
        stage
            .until_query_has_result(&format!("{up_time} > 3"))
            .await;
        let node = &mut stage.cluster.nodes[restarted];
        node.kill();
        let killed_at = std::time::UNIX_EPOCH
            .elapsed()
            .expect("a time after 1970")
            .as_secs_f64();
        node.start();
        stage
            .until_query_has_result(&format!("timestamp({up_time}) > {killed_at}"))
            .await;
    }
    stage.until_firing(&["KesCrashLooping"]).await;

    stage.cluster.nodes[restarted].kill();
    stage.until_firing(&["KesDown", "KesFollowerLagging"]).await;

    let leader = stage.cluster.leader().await;
    stage.cluster.nodes[leader].kill();
    // Wait for these alerts now, because the remaining node may have to be paused next.
    stage.until_firing(&["KesNoLeader", "KesNoQuorum"]).await;

    // The edge server uses the original leader, so pause that node if it is still running.
    if leader != stage.leader && stage.cluster.nodes[stage.leader].is_running() {
        stage.cluster.nodes[stage.leader]
            .server()
            .signal(Signal::STOP);
    }
    stage
        .until_firing(&[
            "KesErrors",
            "KesCentralServerDown",
            "KesKeystoreUnreachable",
            "KesKeystoreCircuitOpen",
            "KesCacheOffline",
        ])
        .await;

    let blamed = r#"ALERTS{alertname=~"KesKeystoreUnreachable|KesCacheOffline"} and on (instance) kes_raft_term"#;
    assert!(
        stage.prometheus.query(blamed).is_empty(),
        "the cluster has no keystore"
    );
    stage.cluster.resume_all();
}

/// Restarts `survivor`, and sends it creates that can't complete. Returns whether they made the queue alert fire.
///
/// The node's long election timeout keeps it from learning that there is no quorum. Changes therefore wait for a
/// leader, and their audit records wait for the changes. This lasts at most ten seconds, after which the node rejects
/// changes immediately.
async fn fill_audit_queue(stage: &mut MonitoredSetup, survivor: usize) -> bool {
    const ALERT: &str = "KesAuditQueueFillingUp";
    let node = &mut stage.cluster.nodes[survivor];
    node.kill();
    node.start();
    let (dial, is_over) = (node.dial(), Arc::new(AtomicBool::new(false)));
    // The shortened alert needs more than 100 waiting changes. More clients would spend the ten seconds on handshakes.
    for number in 0..200 {
        let create = Request::new("PUT", &format!("/v1/key/create/never-{number}"));
        stage
            .load
            .spawn(repeat(dial.clone(), create, Arc::clone(&is_over)));
    }

    let wait = Wait::up_to(Duration::from_secs(20)).every(Duration::from_millis(250));
    while !stage.seen.contains(ALERT) && !wait.is_over() {
        wait.pause().await;
        stage.seen.append(&mut stage.prometheus.firing_alerts());
    }

    is_over.store(true, Ordering::Relaxed);
    stage.seen.contains(ALERT)
}

/// Fills the audit queue, and opens more log subscriptions than the server allows.
async fn overload(stage: &mut MonitoredSetup) {
    let survivor = (0..3)
        .find(|index| stage.cluster.nodes[*index].is_running())
        .expect("a node");
    let node = &mut stage.cluster.nodes[survivor];
    let name = format!("  name: {}\n", node.name);
    node.replace_in_config(&name, &format!("{name}  timing: {{ election: 5s }}\n"));

    // Retry, because the clients may connect too late on a busy machine.
    for _ in 0..6 {
        if fill_audit_queue(stage, survivor).await {
            break;
        }
    }
    stage.until_firing(&["KesAuditQueueFillingUp"]).await;

    let dial = stage.cluster.nodes[survivor].dial();
    let is_over = Arc::new(AtomicBool::new(false));
    for _ in 0..LOG_SUBSCRIBERS {
        let follow = Request::new("GET", "/v1/log/error");
        stage
            .load
            .spawn(repeat(dial.clone(), follow, Arc::clone(&is_over)));
    }
    stage.until_firing(&["KesOverloaded"]).await;
    is_over.store(true, Ordering::Relaxed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs Prometheus and a small disk (cluster-tests/rigs/prometheus/check.sh)"]
async fn every_query_has_data_and_every_alert_fires() {
    let began = Instant::now();
    let mut stage = MonitoredSetup::set_up().await;

    stage.start_load();
    assert_dashboard_has_data(&stage.prometheus).await;
    eprintln!("all queries have data after {:?}", began.elapsed());

    // On a busy machine, alerts may fire because of the slow start. Wait for them to clear.
    let wait = Wait::up_to(LIMIT).every(Duration::from_millis(100));
    while !stage.prometheus.firing_alerts().is_empty() && !wait.is_over() {
        wait.pause().await;
    }

    let quiet = stage.prometheus.firing_alerts();
    assert_eq!(quiet, BTreeSet::new(), "of a cluster that is well");

    cause_denials_and_failed_handshakes(&mut stage).await;
    use_unusable_keys(&mut stage).await;
    trigger_edge_alerts(&mut stage).await;
    trigger_disk_alerts(&mut stage).await;
    trigger_audit_log_alerts(&mut stage).await;
    reject_a_certificate(&mut stage).await;
    create_many_keys(&mut stage).await;
    restart_with_little_memory(&mut stage).await;

    let_the_backup_fail(&mut stage).await;

    schedule_snapshots_without_a_directory(&mut stage);
    lose_a_root_key(&mut stage).await;
    stage
        .until_firing(&["KesSnapshotFailing", "KesSnapshotTooOld"])
        .await;

    pause_leaders(&mut stage).await;
    lose_nodes(&mut stage).await;
    overload(&mut stage).await;
    start_sealed_node(&mut stage).await;
    lose_sites(&mut stage).await;

    assert_eq!(stage.seen, stage.prometheus.rules());
    eprintln!("{} alerts fired in {:?}", stage.seen.len(), began.elapsed());
    stage.is_over.store(true, Ordering::Relaxed);
    stage.load.abort_all();
}
