//! Tests the health that a node reports in each phase, and how `kes status` shows it.

use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::harness::clients::certs::api_key;
use crate::harness::clients::requests::metric;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::command::pty::Terminal;
use crate::harness::http::{ClientSettings, Connection, ConnectionEnd, Request, Response};
use crate::harness::server::{Server, TestDirectory, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

async fn get(dial: &ClientSettings, path: &str) -> Response {
    dial.get(path).await.expect("an answer")
}

/// Waits until `/v1/ready` returns 503 with `text`, and checks that `/v1/live` and `/v1/status` are consistent with
/// that.
async fn until_not_ready(node: &Node, text: &str, phases: &[&str]) {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        let ready = get(&node.dial(), "/v1/ready").await;
        if ready.status == 503 && ready.text().contains(text) {
            break;
        }

        wait.retry(format!("{ready:?}")).await;
    }

    let live = get(&node.dial(), "/v1/live").await;
    assert_eq!((live.status, live.text().as_str()), (200, ""));
    let status = get(&node.dial(), "/v1/status").await.json();
    let phase = status["phase"].as_str().unwrap_or_default();
    assert!(phases.contains(&phase), "{status}");
    assert_eq!(status["keystore_unavailable"], true, "{status}");
    assert!(status.get("keystore_unreachable").is_none(), "{status}");
}

/// Returns whether the node passes the readiness check that needs no quorum.
async fn can_decrypt(node: &Node) -> bool {
    get(&node.dial(), "/v1/ready?decrypt").await.status == 200
}

/// Waits until the node reports no leader.
async fn until_leaderless(node: &Node) {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        let status = node.status().await.expect("a status");
        if status["leader"] == "" {
            return;
        }

        wait.retry(status).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_cluster_reports_its_phase_through_startup_quorum_loss_and_recovery() {
    let mut cluster = Cluster::prepare(3);
    cluster.nodes[0].start();
    until_not_ready(&cluster.nodes[0], "server is starting", &["starting"]).await;
    assert!(!can_decrypt(&cluster.nodes[0]).await);
    cluster.start_all();
    cluster.until_all_ready().await;
    assert!(can_decrypt(&cluster.nodes[0]).await);

    let ports: Vec<String> = cluster
        .nodes
        .iter()
        .map(|node| format!("127.0.0.1:{}", node.port))
        .collect();
    let servers = ports.join(",");
    let args = ["status", "-k", "--json", "--server", &servers];
    let good = cluster.nodes[0].kes(&args);
    let text = String::from_utf8_lossy(&good.stdout).into_owned();
    assert_eq!(good.status.code(), Some(0), "{text}");
    let shown: Value = serde_json::from_str(&text).expect("JSON");
    let roles: Vec<&str> = (0..3)
        .filter_map(|index| shown["endpoints"][index]["status"]["cluster"]["role"].as_str())
        .collect();
    assert_eq!(roles.iter().filter(|role| **role == "leader").count(), 1);
    assert_eq!(roles.iter().filter(|role| **role == "follower").count(), 2);

    // Followers report the progress of all members, like the leader.
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let status = cluster.nodes[follower].status().await.expect("a status");
    for member in status["members"].as_array().expect("members") {
        assert!(member["applied"].as_u64() > Some(0), "{status}");
        assert!(member["lag"].is_u64(), "{status}");
        assert_ne!(member["version"], "", "{status}");
    }

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let phases = ["no quorum", "stale"];
    until_not_ready(&cluster.nodes[0], "quorum", &phases).await;
    until_leaderless(&cluster.nodes[0]).await;
    assert!(can_decrypt(&cluster.nodes[0]).await);
    let began = Instant::now();
    let bad = cluster.nodes[0].kes(&["status", "-k", "--server", &servers]);
    let text = String::from_utf8_lossy(&bad.stdout).into_owned();
    assert_eq!(bad.status.code(), Some(1), "{text}");
    assert!(began.elapsed() < Duration::from_secs(15), "{text}");
    for (port, state) in ports.iter().zip(["up", "down", "down"]) {
        let mut words = text
            .lines()
            .find(|line| line.contains(port.as_str()))
            .unwrap_or_default()
            .split_whitespace();
        assert_eq!(words.nth(2), Some(state), "{text}");
    }

    cluster.start_all();
    cluster.until_all_ready().await;
}

/// A node that marked its keystore as offline after a failed call is ready as soon as the quorum is back. It doesn't
/// wait for the next keystore probe, and doesn't report the keystore as unreachable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_ready_once_the_quorum_is_back_despite_a_failed_probe() {
    let mut cluster = Cluster::start(3).await;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let dial = cluster.nodes[0].dial();

    let wait = Wait::up_to(WAIT_TIMEOUT);
    while get(&dial, "/v1/status").await.json()["cache"]["offline_since"].is_null() {
        wait.assert_time_left("the keystore is never away");
        let create = Request::new("PUT", "/v1/key/create/my-key");
        let created = dial.request(&create).await.expect("an answer");
        assert_eq!(created.status, 503);
    }

    // Wait for a probe to fail. The next one, which would detect the quorum by itself, is then several seconds away.
    let wait = Wait::up_to(WAIT_TIMEOUT);
    let failed = metric(&dial, "kes_keystore_failed_requests").await;
    while metric(&dial, "kes_keystore_failed_requests").await <= failed {
        wait.retry("the keystore is not asked again").await;
    }

    cluster.start_all();

    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(20));
    loop {
        let ready = get(&dial, "/v1/ready").await;
        if ready.status == 200 {
            break;
        }
        assert_eq!(ready.status, 503, "{}", ready.text());
        wait.retry(ready.text()).await;
    }
}

/// Polls `/v1/status` over `connection` until it reports `phase`, and returns the status.
async fn until_phase(connection: &mut Connection, phase: &str) -> Value {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        let request = Request::new("GET", "/v1/status");
        let status = connection
            .exchange(&request)
            .await
            .expect("an answer")
            .json();
        if status["phase"] == phase {
            return status;
        }

        wait.retry(format!("never {phase}: {status}")).await;
    }
}

async fn connect(dial: &ClientSettings) -> Connection {
    dial.connect().await.expect("connect")
}

async fn request_readiness(connection: &mut Connection) -> Result<Response, ConnectionEnd> {
    let request = Request::new("GET", "/v1/ready");
    connection.exchange(&request).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_quorum_for_too_long_is_stale() {
    let mut cluster = Cluster::prepare(3);
    cluster.add_cluster_setting("stale_reads: 2s");
    cluster.start_all();
    cluster.until_all_ready().await;
    let survivor = cluster.leader().await;
    for index in (0..3).filter(|index| *index != survivor) {
        cluster.nodes[index].kill();
    }
    let node = &cluster.nodes[survivor];
    let mut connection = connect(&node.dial()).await;
    let status = until_phase(&mut connection, "stale").await;
    assert_eq!(status["keystore_unavailable"], true, "{status}");
    let ready = request_readiness(&mut connection).await.expect("an answer");
    assert_eq!(ready.status, 503);
    assert!(ready.text().contains("for too long"), "{}", ready.text());
    assert!(!can_decrypt(node).await);
    assert_eq!(get(&node.dial(), "/v1/live").await.status, 200);
    cluster.start_all();
    cluster.until_all_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_draining_node_reports_its_phase_and_finishes_requests_in_progress() {
    let mut server = Server::with_recorded_config("http.yml");
    let dial = ClientSettings::named(server.port, "admin");

    // During shutdown, each open connection gets one more response, with `Connection: close`.
    let (mut asking, mut open) = (connect(&dial).await, connect(&dial).await);
    let ready = request_readiness(&mut open).await.expect("an answer");
    assert_eq!(ready.status, 200);

    // An unfinished request delays the shutdown.
    let mut busy = connect(&dial).await;
    let create = Request::new("PUT", "/v1/key/create/my-key");
    assert_eq!(busy.exchange(&create).await.expect("an answer").status, 200);
    let head =
        "PUT /v1/key/generate/my-key HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n";
    busy.send(head.as_bytes()).await;

    server.begin_stop().await;
    let status = Request::new("GET", "/v1/status");
    let status = asking
        .exchange(&status)
        .await
        .expect("a response during the shutdown")
        .json();
    assert_eq!(status["phase"], "draining", "{status}");
    assert_ne!(status["keystore_unavailable"], true, "{status}");
    let ready = request_readiness(&mut open)
        .await
        .expect("a response during the shutdown");
    assert_eq!(ready.status, 503);
    assert!(
        ready.text().contains("server is shutting down"),
        "{}",
        ready.text()
    );

    busy.send(b"{}").await;
    let answer = busy
        .read_head(tokio::time::Instant::now() + WAIT_TIMEOUT)
        .await;
    assert_eq!(answer.expect("a response during the shutdown").status, 200);
    assert_eq!(
        server.wait_for_exit(WAIT_TIMEOUT).code(),
        Some(0),
        "{}",
        server.stderr()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_liveness_route_needs_no_certificate_and_reveals_nothing() {
    let run = TestDirectory::new();
    let config = recorded_config("http.yml");
    let open = format!("{config}\napi:\n  /v1/live:\n    skip_auth: true\n");
    let server = Server::with_config(&run, "server.yml", &open);
    let nobody = ClientSettings::anonymous(server.port);
    let live = get(&nobody, "/v1/live").await;
    assert_eq!((live.status, live.text().as_str()), (200, ""));
    for path in ["/v1/ready", "/v1/status"] {
        assert_eq!(get(&nobody, path).await.status, 400, "{path}");
    }
    let stranger = ClientSettings::named(server.port, "unknown");
    assert_eq!(get(&stranger, "/v1/live").await.status, 200);
    assert_eq!(get(&stranger, "/v1/ready").await.status, 403);
    let routes = get(&ClientSettings::named(server.port, "admin"), "/v1/api").await;
    assert!(!routes.text().contains("/v1/live"), "{}", routes.text());
}

/// Health probes have no client certificate, and a TLS proxy forwards no certificate for requests that it sends itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_routes_need_no_certificate_behind_a_proxy_either() {
    let run = TestDirectory::new();
    let config = recorded_config("extra-proxy.yml");
    let open = "api:\n  /v1/live:\n    skip_auth: true\n  /v1/ready:\n    skip_auth: true\n";
    let server = Server::with_config(&run, "server.yml", &format!("{config}\n{open}"));
    let (nobody, proxy) = (
        ClientSettings::anonymous(server.port),
        ClientSettings::named(server.port, "unknown"),
    );
    for dial in [&nobody, &proxy] {
        for path in ["/version", "/v1/live", "/v1/ready"] {
            assert_eq!(get(dial, path).await.status, 200, "{path}");
        }
        assert_eq!(get(dial, "/v1/status").await.status, 400);
    }
}

#[test]
fn status_watch_restores_the_terminal_when_interrupted() {
    let server = Server::with_recorded_config("http.yml");
    let run = TestDirectory::new();
    let mut command = run.command(&["status", "-k", "--watch=100ms"]);
    command
        .env("MINIO_KES_SERVER", format!("127.0.0.1:{}", server.port))
        .env("MINIO_KES_API_KEY", api_key("admin"));
    let mut terminal = Terminal::spawn(&mut command);
    let frames = |terminal: &Terminal| terminal.output_so_far().matches("\x1b[J").count();
    wait_for("a third frame", WAIT_TIMEOUT, || {
        (frames(&terminal) > 2).then_some(())
    });
    kill_process(Pid::from_child(&terminal.child), Signal::INT).expect("interrupt");
    let status = terminal.child.wait().expect("an end");
    let screen = terminal.finish();
    assert_eq!(status.code(), Some(0), "{screen}");
    let (_, after) = screen.rsplit_once("\x1b[?1049l").expect("the screen back");
    assert!(screen.contains("\x1b[?25h") && screen.contains("\x1b[?7h"));
    assert!(after.contains("ready"), "{after}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_balancers_can_check_with_head_or_a_bare_connection() {
    let server = Server::with_recorded_config("http.yml");
    for _ in 0..3 {
        std::net::TcpStream::connect(server.address()).expect("a connection");
    }
    for path in ["/version", "/v1/live", "/v1/ready"] {
        let response = ClientSettings::named(server.port, "admin")
            .request(&Request::new("HEAD", path))
            .await;
        assert_eq!(response.expect("a response").status, 200, "{path}");
    }
    // Cause a line that is logged after those for the bare connections would have been.
    drop(ClientSettings::anonymous(server.port).get("/version").await);
    server.until_logged(&["didn't provide a certificate"]);
    assert_eq!(server.stderr().matches("TLS handshake error").count(), 1);
}
