//! Tests traces as an OTLP receiver sees them.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::net::TcpSocket;

use crate::harness::clients::certs::{api_key, server_pem, server_tls};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::edge::{EDGE, central_config, edge_config};
use crate::harness::server::{Server, TestDirectory, free_port, recorded_config};
use crate::harness::services::otlp::{Receiver, Span};
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const CALLER: &str = "00f067aa0ba902b7";

/// Values of OpenTelemetry's `SpanKind`.
const SERVER: i32 = 2;
const CLIENT: i32 = 3;

/// Returns a configuration section that sends traces to `endpoint`.
fn tracing_config(endpoint: &str, more: &str) -> String {
    format!("telemetry:\n  traces:\n    endpoint: {endpoint}\n{more}")
}

async fn send_traced_request(node: &Node, method: &str, path: &str, flags: &str) -> u16 {
    let traceparent = format!("00-{TRACE}-{CALLER}-{flags}");
    let request = Request::new(method, path).header("traceparent", &traceparent);
    node.dial()
        .request(&request)
        .await
        .expect("an answer")
        .status
}

/// Returns whether `spans` contains the complete trace of a create through a follower in a three-node cluster.
///
/// A slow node may be sent an entry several times, and the spans of different nodes can arrive in any order.
fn is_complete_trace(spans: &[Span]) -> bool {
    let count = |name: &str| spans.iter().filter(|span| span.name == name).count();
    let is_known = |id: &[u8]| spans.iter().any(|span| span.id == id);
    let is_orphan = |span: &&Span| span.parent != id_of(CALLER) && !is_known(&span.parent);
    ["raft.append", "raft.commit", "raft.apply"]
        .iter()
        .all(|name| count(name) == 3)
        && count("raft.replicate") >= 2
        && spans.iter().any(|span| span.parent == id_of(CALLER))
        && !spans.iter().any(|span| is_orphan(&span))
}

fn id_of(hex: &str) -> Vec<u8> {
    (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex"))
        .collect()
}

/// Returns the name and node of each span from the root of the trace down to `span`.
fn path_to<'a>(spans: &'a [Span], mut span: &'a Span) -> Vec<(&'a str, &'a str)> {
    let mut path = vec![(span.name.as_str(), span.node.as_str())];
    while let Some(parent) = spans.iter().find(|other| other.id == span.parent) {
        path.insert(0, (&parent.name, &parent.node));
        span = parent;
    }
    path
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_create_through_a_follower_is_one_tree_over_all_nodes() {
    let receiver = Receiver::grpc().await;
    let mut cluster = Cluster::prepare(3);
    // The test queries the roles only once. A long election timeout keeps them stable if a node stalls briefly.
    cluster.add_cluster_setting("timing: { election: 5s }");
    // With `sampling: 0`, only requests that the caller marks as sampled are traced.
    let endpoint = format!("http://127.0.0.1:{}", receiver.port);
    cluster.append_config_section(&tracing_config(
        &endpoint,
        "    protocol: grpc\n    sampling: 0\n",
    ));
    cluster.start_all();
    cluster.until_founded().await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let (leader, follower) = (&cluster.nodes[leader], &cluster.nodes[follower]);

    // The follower forwards concurrent creates in batches, so the traced one is rarely the first of its batch.
    let unsampled = (0..8).map(|number| (format!("unsampled-{number}"), "00"));
    let creates = unsampled
        .chain([("my-key".to_owned(), "01")])
        .map(async |(name, flags)| {
            send_traced_request(follower, "PUT", &format!("/v1/key/create/{name}"), flags).await
        });
    assert_eq!(join_all(creates).await, [200; 9]);

    let spans = receiver.trace(TRACE, is_complete_trace).await;
    assert!(is_complete_trace(&spans), "{spans:#?}");

    let ids: HashSet<&[u8]> = spans.iter().map(|span| &span.id[..]).collect();
    assert_eq!(ids.len(), spans.len(), "an id is there twice");
    let roots: Vec<&Span> = spans
        .iter()
        .filter(|span| !ids.contains(&span.parent[..]))
        .collect();
    assert_eq!(roots.len(), 1, "one tree without orphans: {roots:#?}");
    let root = roots[0];
    assert_eq!(root.parent, id_of(CALLER));
    assert_eq!(
        (root.node.as_str(), root.kind),
        (follower.name.as_str(), SERVER)
    );

    for (key, value) in [
        ("http.request.method", "PUT"),
        ("http.route", "/v1/key/create/{name}"),
        ("http.response.status_code", "200"),
        ("url.path", "/v1/key/create/my-key"),
        ("client.address", "127.0.0.1"),
        ("network.protocol.version", "1.1"),
        ("kes.key.name", "my-key"),
    ] {
        assert_eq!(root.attribute(key), value, "{key}");
    }
    assert_eq!(root.attribute("kes.identity").len(), 64);
    assert_eq!(root.service, "kes");

    let (at_follower, at_leader) = (follower.name.as_str(), leader.name.as_str());
    let to_leader = [
        ("PUT /v1/key/create/{name}", at_follower),
        ("keystore create", at_follower),
        ("raft.propose", at_follower),
        ("kes.cluster.v1.ControlService/Propose", at_follower),
        ("kes.cluster.v1.ControlService/Propose", at_leader),
    ];

    for node in &cluster.nodes {
        let replicated = [
            ("raft.replicate", at_leader),
            (
                "kes.cluster.v1.RaftService/AppendEntries",
                node.name.as_str(),
            ),
        ];
        for step in ["raft.append", "raft.commit", "raft.apply"] {
            let found = spans
                .iter()
                .find(|span| span.name == step && span.node == node.name)
                .unwrap_or_else(|| panic!("{step} at {}: {spans:#?}", node.name));
            let mut expected = to_leader.to_vec();
            if node.name != at_leader {
                expected.extend(replicated);
            }
            expected.push((step, &node.name));
            assert_eq!(path_to(&spans, found), expected);
            assert!(found.nanos.0 <= found.nanos.1, "{found:?}");
        }
    }

    let forwarded = spans
        .iter()
        .find(|span| span.kind == CLIENT && span.node == at_follower)
        .expect("the call of the leader");
    assert_eq!(forwarded.attribute("server.address"), "127.0.0.1");
    assert_eq!(
        forwarded.attribute("server.port"),
        leader.cluster_port.to_string()
    );

    let authorized = spans.iter().find(|span| span.name == "authorize");
    assert_eq!(
        authorized.expect("the check of the policies").parent,
        root.id
    );
    let holds_name = |text: &str| {
        spans
            .iter()
            .any(|span| span.attribute("url.path").contains(text))
    };
    assert!(!holds_name("unsampled"), "what the caller does not record");
}

/// An edge server passes its trace context to the central server, so both produce one trace.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_request_through_an_edge_is_one_tree_with_the_central_server() {
    let receiver = Receiver::grpc().await;
    let endpoint = format!("http://127.0.0.1:{}", receiver.port);
    let named = |service: &str| {
        let section = tracing_config(&endpoint, "    protocol: grpc\n    sampling: 0\n");
        section.replacen(
            "telemetry:\n",
            &format!("telemetry:\n  service: {service}\n"),
            1,
        )
    };

    let config = format!("{}\n{}", central_config(), named("central"));
    let central = Server::with_config(&TestDirectory::new(), "central.yml", &config);
    let ca = central.run.path("server.crt");
    let edge = edge_config(&[central.port], ca.to_str().expect("text"), &api_key(EDGE));
    let config = format!("{edge}\n{}", named("edge"));
    let edge = Server::with_config(&TestDirectory::new(), "edge.yml", &config);

    let traceparent = format!("00-{TRACE}-{CALLER}-01");
    let create = Request::new("PUT", "/v1/key/create/my-key").header("traceparent", &traceparent);
    let answer = ClientSettings::named(edge.port, "admin")
        .request(&create)
        .await;
    assert_eq!(answer.expect("an answer").status, 200);

    let is_root = |span: &Span| span.service == "edge" && span.parent == id_of(CALLER);
    let is_whole = |spans: &[Span]| {
        spans.iter().any(is_root) && spans.iter().any(|span| span.service == "central")
    };
    let spans = receiver.trace(TRACE, is_whole).await;
    assert!(is_whole(&spans), "{spans:#?}");

    let served = spans
        .iter()
        .find(|span| span.service == "central" && span.kind == SERVER)
        .expect("the request of the edge");
    let asked = spans
        .iter()
        .find(|span| span.id == served.parent)
        .unwrap_or_else(|| panic!("an orphan: {spans:#?}"));
    assert_eq!((asked.service.as_str(), asked.kind), ("edge", CLIENT));
    assert_eq!(asked.attribute("server.port"), central.port.to_string());

    let path: Vec<&str> = path_to(&spans, served)
        .iter()
        .map(|(name, _)| *name)
        .collect();
    assert_eq!(path.first(), Some(&"PUT /v1/key/create/{name}"), "{path:?}");
    assert_eq!(path.get(1), Some(&"keystore create"), "{path:?}");
}

/// A server without a cluster that traces every request.
struct TracedServer {
    server: Server,
    port: u16,
}

impl TracedServer {
    fn start(endpoint: &str, more: &str) -> Self {
        let more = format!("    sampling: 1\n{more}");
        Self::try_start(&tracing_config(endpoint, &more)).expect("a server")
    }

    fn try_start(section: &str) -> Result<Self, String> {
        Self::try_start_in(&TestDirectory::new(), section)
    }

    fn try_start_in(run: &Arc<TestDirectory>, section: &str) -> Result<Self, String> {
        let port = free_port();
        let config = format!("{}{section}", recorded_config("http.yml"));
        run.write("server.yml", run.fill_placeholders(&config, port));
        let address = format!("127.0.0.1:{port}");
        let args = ["server", "--config", "server.yml", "--addr", &address].map(str::to_owned);
        let server = Server::try_start(run, port, &args)?;
        Ok(Self { server, port })
    }

    fn dial(&self) -> ClientSettings {
        ClientSettings::named(self.port, "admin")
    }

    /// Sends `requests` requests and returns the highest latency.
    async fn highest_latency(&self, requests: usize) -> Duration {
        let mut connection = self.dial().connect().await.expect("connect");
        let created = Request::new("PUT", "/v1/key/create/my-key");
        connection.exchange(&created).await.expect("an answer");
        let mut slowest = Duration::ZERO;
        for _ in 0..requests {
            let request = Request::new("PUT", "/v1/key/generate/my-key").body("{}");
            let begun = Instant::now();
            let answer = connection.exchange(&request).await.expect("an answer");
            slowest = slowest.max(begun.elapsed());
            assert_eq!(answer.status, 200);
        }
        slowest
    }

    async fn metric(&self, name: &str) -> u64 {
        let metrics = self
            .dial()
            .get("/v1/metrics")
            .await
            .expect("metrics")
            .text();
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap_or_else(|| panic!("no {name}: {metrics}"));
        value.trim().parse().expect("a number")
    }

    async fn until_dropped(&self, spans: u64) {
        let wait = Wait::up_to(WAIT_TIMEOUT);
        while self.metric("kes_trace_spans_dropped").await < spans {
            wait.retry("nothing is dropped").await;
        }
    }

    /// Stops the server and returns how long that took.
    fn stop(&mut self) -> Duration {
        let begun = Instant::now();
        self.server.signal(rustix::process::Signal::TERM);
        let status = self.server.wait_for_exit(WAIT_TIMEOUT);
        assert_eq!(status.code(), Some(0), "{}", self.server.stderr());
        begun.elapsed()
    }
}

/// Maximum request latency, regardless of what the receiver does.
const LATENCY_MAX: Duration = Duration::from_secs(5);

/// Response delay of a slow receiver, and export timeout for a receiver that hangs. It exceeds [`LATENCY_MAX`], so a request
/// that waits for an export fails the test.
const EXPORT_DELAY: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn traces_are_exported_over_http_despite_a_busy_reply_and_flushed_at_shutdown() {
    let receiver = Receiver::http().await;
    receiver.is_busy_once.store(true, Ordering::Relaxed);
    let endpoint = format!("http://127.0.0.1:{}", receiver.port);
    let mut traced = TracedServer::start(&endpoint, "    protocol: http\n");
    traced.highest_latency(3).await;
    // Shutdown flushes the finished spans.
    traced.stop();
    let spans = receiver.spans();
    let generated = |span: &&Span| span.name == "PUT /v1/key/generate/{name}";
    assert_eq!(spans.iter().filter(generated).count(), 3, "{spans:#?}");
    let created = spans
        .iter()
        .find(|span| span.name == "PUT /v1/key/create/{name}");
    assert!(created.is_some_and(|span| span.parent.is_empty()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_self_signed_receiver_is_trusted_only_if_configured() {
    for protocol in ["grpc", "http"] {
        let run = TestDirectory::new();
        let tls = server_tls(&run.read("server.crt"), &run.read("server.key"));
        let receiver = Receiver::default().serve(protocol, Some(tls)).await;
        let endpoint = format!("https://127.0.0.1:{}", receiver.port);
        let more = format!("    sampling: 1\n    protocol: {protocol}\n");
        let trusting = format!("{more}    tls: {{ ca: '{{RUN}}/server.crt' }}\n");
        let mut traced = TracedServer::try_start_in(&run, &tracing_config(&endpoint, &trusting))
            .expect("a server");
        traced.highest_latency(3).await;
        traced.stop();
        let generated = |span: &&Span| span.name == "PUT /v1/key/generate/{name}";
        assert_eq!(
            receiver.spans().iter().filter(generated).count(),
            3,
            "{protocol}"
        );

        let received = receiver.spans().len();
        let mut traced =
            TracedServer::try_start_in(&run, &tracing_config(&endpoint, &more)).expect("a server");
        traced.highest_latency(3).await;
        traced.until_dropped(3).await;
        traced.stop();
        assert_eq!(receiver.spans().len(), received, "nobody vouches for it");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_slow_receiver_does_not_delay_requests() {
    for protocol in ["grpc", "http"] {
        let receiver = Receiver::slow(EXPORT_DELAY).serve(protocol, None).await;
        let endpoint = format!("http://127.0.0.1:{}", receiver.port);
        let mut traced = TracedServer::start(&endpoint, &format!("    protocol: {protocol}\n"));
        let slowest = traced.highest_latency(3000).await;
        assert!(slowest < LATENCY_MAX, "{slowest:?}");

        let wait = Wait::up_to(WAIT_TIMEOUT);
        while traced.metric("kes_trace_spans_exported").await == 0 {
            wait.retry(traced.server.stderr()).await;
        }

        assert!(traced.stop() < Duration::from_secs(6), "{protocol}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_an_unreachable_receiver_only_causes_dropped_spans() {
    let endpoint = format!("http://127.0.0.1:{}", free_port());
    let more = format!("    protocol: grpc\n    timeout: {EXPORT_DELAY:?}\n");
    let mut traced = TracedServer::start(&endpoint, &more);
    let slowest = traced.highest_latency(300).await;
    assert!(slowest < LATENCY_MAX, "{slowest:?}");
    traced.until_dropped(300).await;
    traced.server.until_logged(&["failed to export traces"]);
    let text = traced.server.stderr();
    let reports = text
        .lines()
        .filter(|line| line.contains("failed to export traces"))
        .count();
    assert_eq!(reports, 1, "{text}");
    assert!(traced.stop() < Duration::from_secs(6));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_hanging_receiver_only_causes_dropped_spans() {
    // This listener accepts connections but never responds.
    let socket = TcpSocket::new_v4().expect("a socket");
    socket
        .bind("127.0.0.1:0".parse().expect("an address"))
        .expect("bind");
    let listener = socket.listen(64).expect("listen");
    let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
    for protocol in ["grpc", "http"] {
        let more = format!("    protocol: {protocol}\n    timeout: {EXPORT_DELAY:?}\n");
        let mut traced = TracedServer::start(&endpoint, &more);
        let slowest = traced.highest_latency(5000).await;
        assert!(slowest < LATENCY_MAX, "{slowest:?}");
        traced.until_dropped(1000).await;
        assert!(traced.stop() < Duration::from_secs(6), "{protocol}");
    }
}

#[test]
fn an_invalid_receiver_setting_is_refused_with_its_line_number() {
    let refused = |text: &str| {
        let section = format!("telemetry:\n  traces:\n{text}");
        let lines = recorded_config("http.yml").lines().count();
        let error = TracedServer::try_start(&section).err();
        (error.unwrap_or_else(|| panic!("accepted: {text}")), lines)
    };

    for (text, line, problem) in [
        (
            "    endpoint: jaeger:4317\n",
            3,
            "'telemetry.traces.endpoint' is not of the form",
        ),
        (
            "    endpoint: http://user:pw@jaeger:4317\n",
            3,
            "must not contain credentials",
        ),
        (
            "    endpoint: http://jaeger:4317/v1/traces\n",
            3,
            "must not contain a path",
        ),
        ("    endpoint: ftp://jaeger\n", 3, "is not of the form"),
        ("    protocol: thrift\n", 3, "is neither 'grpc' nor 'http'"),
        ("    sampling: 2\n", 3, "must be a number between 0 and 1"),
    ] {
        let (error, lines) = refused(text);
        let expected = format!("line {}: ", lines + line);
        assert!(
            error.contains(&expected) && error.contains(problem),
            "{text}: {error}"
        );
    }

    let (error, _) = refused("    endpoint: https://jaeger:4317\n    tls:\n      ca: absent.crt\n");
    assert!(error.contains("absent.crt"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewed_ca_of_the_receiver_is_used_without_a_restart() {
    for protocol in ["grpc", "http"] {
        let (run, receiver) = (TestDirectory::new(), Receiver::default());
        let (certificate, key) = server_pem();
        let receiver = receiver
            .serve(protocol, Some(server_tls(&certificate, &key)))
            .await;
        let export = format!(
            "    endpoint: https://127.0.0.1:{}\n    protocol: {protocol}\n    tls: {{ ca: '{{RUN}}/receiver.crt' }}\n",
            receiver.port
        );
        let section = format!(
            "telemetry:\n  traces:\n{export}    sampling: 1\n  metrics:\n{export}    interval: 1s\n"
        );
        run.write("receiver.crt", server_pem().0);
        let traced = TracedServer::try_start_in(&run, &section).expect("a server");
        traced.highest_latency(3).await;
        traced.until_dropped(3).await;
        run.write("receiver.crt", certificate);

        let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(100));
        while receiver.spans().is_empty() || receiver.series("").is_empty() {
            wait.assert_time_left(format!("{protocol}: {}", traced.server.stderr()));
            traced.highest_latency(1).await;
            wait.pause().await;
        }
    }
}
