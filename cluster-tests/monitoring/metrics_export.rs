//! Tests that metrics exported over OTLP match those of `/v1/metrics`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tokio::net::TcpListener;

use crate::harness::clients::certs::server_tls;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::{Server, TestDirectory, free_port, recorded_config};
use crate::harness::services::otlp::{NodeMetricValues, Receiver};
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// Returns a configuration section that exports metrics every second.
fn export_config(endpoint: &str, more: &str) -> String {
    format!("telemetry:\n  metrics:\n    endpoint: {endpoint}\n    interval: 1s\n{more}")
}

async fn scrape(dial: &ClientSettings) -> NodeMetricValues {
    let request = Request::new("GET", "/v1/metrics").header("accept", "text/plain;version=0.0.4");
    let answer = dial.request(&request).await.expect("metrics").text();
    answer
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| {
            let (name, value) = line.rsplit_once(' ').expect("a value");
            (name.to_owned(), value.parse().expect("a number"))
        })
        .collect()
}

/// Waits for an export of `node` that includes everything done so far, and returns its values.
async fn next_export(receiver: &Receiver, node: &str) -> NodeMetricValues {
    // Skip one export, which may already be in progress.
    let wanted = receiver.series(node).len() + 2;

    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        let mut exports = receiver.series(node);
        if exports.len() >= wanted {
            return exports.pop().expect("an export");
        }

        wait.retry(format!("no metrics of '{node}'")).await;
    }
}

/// Asserts that `exported` has all series of the scrape `before`, and only series of the later scrape `told`.
///
/// Also compares the values of the series that `is_still` selects, and returns how many were compared.
fn assert_export_matches_scrapes(
    before: &NodeMetricValues,
    exported: &NodeMetricValues,
    told: &NodeMetricValues,
    is_still: impl Fn(&str) -> bool,
) -> usize {
    let names = |series: &NodeMetricValues| series.keys().cloned().collect::<BTreeSet<_>>();
    let exported_names = names(exported);
    let missing: Vec<_> = names(before).difference(&exported_names).cloned().collect();
    // Background keystore probes can add series, so compare with the later scrape.
    let unknown: Vec<_> = exported_names.difference(&names(told)).cloned().collect();
    assert!(missing.is_empty(), "{missing:?}");
    assert!(unknown.is_empty(), "{unknown:?}");
    told.iter()
        .filter(|(name, _)| is_still(name))
        .map(|(name, value)| assert_eq!(exported[name], *value, "{name}"))
        .count()
}

async fn generate(node: &Node, requests: usize) {
    let mut connection = node.dial().connect().await.expect("connect");
    for _ in 0..requests {
        let request = Request::new("PUT", "/v1/key/generate/my-key").body("{}");
        let answer = connection.exchange(&request).await.expect("an answer");
        assert_eq!(answer.status, 200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn exported_metrics_match_scraped_metrics() {
    const ROUTE: &str = "route=\"/v1/key/generate/\"";
    let receiver = Receiver::grpc().await;
    let mut cluster = Cluster::prepare(3);
    // The test queries the roles only once. A long election timeout keeps them stable if a node stalls briefly.
    cluster.add_cluster_setting("timing: { election: 5s }");
    let endpoint = format!("http://127.0.0.1:{}", receiver.port);
    cluster.append_config_section(&export_config(&endpoint, "    protocol: grpc\n"));
    cluster.start_all();
    cluster.until_all_ready().await;

    let leader = cluster.leader().await;
    assert_eq!(
        cluster.nodes[leader]
            .call("PUT", "/v1/key/create/my-key")
            .await
            .status,
        200
    );

    for (index, requests) in [(leader, 7), ((leader + 1) % 3, 4)] {
        let node = &cluster.nodes[index];
        generate(node, requests).await;
        // A series never disappears once it has been reported.
        let before = scrape(&node.dial()).await;
        let exported = next_export(&receiver, &node.name).await;
        let told = scrape(&node.dial()).await;

        let still = |name: &str| {
            name.contains(ROUTE) || name.starts_with("kes_raft_role") || name.contains("_members")
        };
        // Expect at least 21 buckets, four roles and the member counts.
        let compared = assert_export_matches_scrapes(&before, &exported, &told, still);
        assert!(compared > 25, "{compared}");

        let count = format!("kes_request_seconds_count{{{ROUTE},code=\"2xx\"}}");
        assert_eq!(exported[&count], requests as f64);
        let leads = if index == leader { 1.0 } else { 0.0 };
        assert_eq!(exported["kes_raft_role{role=\"leader\"}"], leads);
        assert!(exported["kes_http_request_success{code=\"200\"}"] >= requests as f64);
        assert!(exported["kes_metric_exports_total{outcome=\"ok\"}"] >= 1.0);
        assert_eq!(
            exported["kes_metric_exports_total{outcome=\"failed\"}"],
            0.0
        );
    }
}

/// Starts a server without a cluster.
fn start(run: &std::sync::Arc<TestDirectory>, section: &str) -> Server {
    Server::with_config(
        run,
        "server.yml",
        &format!("{}{section}", recorded_config("http.yml")),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_are_exported_over_tls_in_both_protocols_and_at_shutdown() {
    for protocol in ["grpc", "http"] {
        let run = TestDirectory::new();
        let tls = server_tls(&run.read("server.crt"), &run.read("server.key"));
        let receiver = Receiver::default().serve(protocol, Some(tls)).await;
        let endpoint = format!("https://127.0.0.1:{}", receiver.port);
        let more = format!("    protocol: {protocol}\n    tls: {{ ca: '{{RUN}}/server.crt' }}\n");
        let mut server = start(&run, &export_config(&endpoint, &more).replace("1s", "1h"));
        let dial = ClientSettings::named(server.port, "admin");
        assert_eq!(dial.get("/v1/status").await.expect("an answer").status, 200);
        server.signal(rustix::process::Signal::TERM);
        let status = server.wait_for_exit(WAIT_TIMEOUT);
        assert_eq!(status.code(), Some(0), "{}", server.stderr());
        let exports = receiver.series("");
        let [last] = &exports[..] else {
            panic!("{protocol}: {} exports: {}", exports.len(), server.stderr());
        };
        assert_eq!(
            last["kes_request_seconds_count{route=\"/v1/status\",code=\"2xx\"}"],
            1.0
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_failed_exports_are_counted_logged_once_and_block_nothing() {
    // This listener accepts connections but never responds.
    let hanging = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
    let hanging = hanging.local_addr().expect("an address").port();
    for (protocol, port) in [("grpc", hanging), ("http", hanging), ("grpc", free_port())] {
        let run = TestDirectory::new();
        let endpoint = format!("http://127.0.0.1:{port}");
        let more = format!("    protocol: {protocol}\n    timeout: 4s\n");
        let mut server = start(&run, &export_config(&endpoint, &more));
        let dial = ClientSettings::named(server.port, "admin");

        let wait = Wait::up_to(WAIT_TIMEOUT);
        loop {
            let begun = Instant::now();
            let told = scrape(&dial).await;
            let took = begun.elapsed();
            // A scrape must not wait for an export.
            assert!(took < Duration::from_secs(3), "{took:?}");
            assert_eq!(told["kes_metric_exports_total{outcome=\"ok\"}"], 0.0);
            if told["kes_metric_exports_total{outcome=\"failed\"}"] >= 2.0 {
                break;
            }

            wait.retry("nothing is counted").await;
        }

        server.until_logged(&["failed to export metrics"]);
        let text = server.stderr();
        let reports = text
            .lines()
            .filter(|line| line.contains("failed to export metrics"))
            .count();
        assert_eq!(reports, 1, "{text}");
        let begun = Instant::now();
        server.signal(rustix::process::Signal::TERM);
        let status = server.wait_for_exit(WAIT_TIMEOUT);
        assert_eq!(status.code(), Some(0), "{}", server.stderr());
        assert!(begun.elapsed() < Duration::from_secs(6), "{protocol}");
    }
}
