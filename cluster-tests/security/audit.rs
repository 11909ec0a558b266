//! Tests the audit log of a running server: each request leaves one record, and in required mode no request succeeds
//! without one.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::harness::clients::certs::{api_key, identity};
use crate::harness::http::{ClientSettings, Connection, Request};
use crate::harness::inspection::audit_log::requests;
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory, free_port, output_within, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace, wait_for};

/// Returns the recorded `http.yml` configuration with an audit log added.
fn config(mode: &str, file: &str) -> String {
    let audit = format!("audit:\n  mode: {mode}\n  file:\n    path: {{RUN}}/audit.jsonl\n{file}");
    format!("{}{audit}", recorded_config("http.yml"))
}

/// Runs `kes audit verify` on `audit.jsonl.* audit.jsonl` in `run`, as documented, and returns its report.
fn verify(run: &TestDirectory) -> Value {
    let mut files: Vec<String> = std::fs::read_dir(run.dir())
        .expect("directory")
        .map(|entry| {
            entry
                .expect("entry")
                .file_name()
                .to_string_lossy()
                .into_owned()
        })
        .filter(|name| name.starts_with("audit.jsonl."))
        .collect();
    files.sort();
    // The current file is missing if the server was killed during a rotation.
    files.extend(
        run.path("audit.jsonl")
            .exists()
            .then(|| "audit.jsonl".to_owned()),
    );

    let key = output_within(
        &mut run.command(&["audit", "key", "audit.jsonl.key"]),
        WAIT_TIMEOUT,
    );
    assert!(key.status.success(), "{key:?}");
    let key = String::from_utf8_lossy(&key.stdout).trim().to_owned();

    let mut args = ["audit", "verify", "--json", "--key", &key]
        .map(str::to_owned)
        .to_vec();
    args.extend(files);
    let output = output_within(&mut run.command(&args), WAIT_TIMEOUT);
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    let report: Value = serde_json::from_str(&report).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(report["ok"], output.status.success(), "{output:?}");
    report
}

fn stop_server(server: &mut Server) {
    server.signal(Signal::TERM);
    let status = server.wait_for_exit(WAIT_TIMEOUT);
    assert!(status.success(), "{}", server.stderr());
}

/// Client, method, path, body, expected status, and expected outcome (`None` if no record is expected).
type Case = (
    &'static str,
    &'static str,
    &'static str,
    &'static str,
    u16,
    Option<&'static str>,
);

const CASES: &[Case] = &[
    (
        "admin",
        "PUT",
        "/v1/key/create/one",
        "",
        200,
        Some("allowed"),
    ),
    (
        "admin",
        "POST",
        "/v1/key/create/two?secret=query-canary",
        "",
        200,
        Some("allowed"),
    ),
    (
        "admin",
        "PUT",
        "/v1/key/generate/one",
        "{}",
        200,
        Some("allowed"),
    ),
    (
        "admin",
        "GET",
        "/v1/key/describe/one",
        "",
        200,
        Some("allowed"),
    ),
    ("admin", "GET", "/v1/key/list/o*", "", 200, Some("allowed")),
    ("admin", "GET", "/v1/status", "", 200, Some("allowed")),
    ("admin", "GET", "/v1/metrics", "", 200, Some("allowed")),
    (
        "app",
        "GET",
        "/v1/identity/self/describe",
        "",
        200,
        Some("allowed"),
    ),
    (
        "admin",
        "DELETE",
        "/v1/key/delete/two",
        "",
        200,
        Some("allowed"),
    ),
    (
        "app",
        "PUT",
        "/v1/key/create/denied",
        "",
        403,
        Some("denied"),
    ),
    ("app", "GET", "/v1/policy/list/all", "", 403, Some("denied")),
    (
        "admin",
        "DELETE",
        "/v1/key/delete/absent",
        "",
        404,
        Some("failed"),
    ),
    (
        "admin",
        "PUT",
        "/v1/key/encrypt/absent",
        "{}",
        404,
        Some("failed"),
    ),
    (
        "admin",
        "PUT",
        "/v1/key/create/not%20valid",
        "",
        400,
        Some("failed"),
    ),
    (
        "admin",
        "PUT",
        "/v1/key/decrypt/one",
        "{body-canary",
        400,
        Some("failed"),
    ),
    ("admin", "GET", "/version", "", 200, None),
    ("admin", "GET", "/v1/nowhere", "", 404, None),
    ("admin", "DELETE", "/v1/key/describe/method", "", 405, None),
];

fn assert_recorded(found: &HashMap<String, Vec<Value>>, case: &Case, times: usize) {
    let (who, method, path, _, status, outcome) = *case;
    let path = path.split('?').next().unwrap_or(path).replace("%20", " ");
    let records = found.get(&path).map_or(&[][..], Vec::as_slice);
    let expected = if outcome.is_some() { times } else { 0 };
    assert_eq!(records.len(), expected, "{method} {path}: {records:?}");
    for record in records {
        assert_eq!(record["outcome"], outcome.unwrap_or(""), "{record}");
        assert_eq!(record["status"], status, "{record}");
        assert_eq!(record["identity"], identity(who), "{record}");
        assert_eq!(record["method"], method, "{record}");
        assert_eq!(record["remote"], "127.0.0.1", "{record}");
        assert!(record["node"].as_str().is_some_and(|node| !node.is_empty()));
        let key = path
            .strip_prefix("/v1/key/")
            .and_then(|rest| rest.split_once('/'));
        match key {
            Some((verb, name)) if verb != "list" => assert_eq!(record["key"], name, "{record}"),
            _ => assert_eq!(record.get("key"), None, "{record}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_request_that_reaches_authentication_leaves_one_record() {
    let run = TestDirectory::new();
    let mut server = Server::with_config(&run, "server.yml", &config("required", ""));

    for (who, method, path, body, status, _) in CASES {
        let request = Request::new(method, path).body(*body);
        let request = match *path {
            "/v1/key/generate/one" => {
                let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
                request.header("traceparent", trace)
            }
            _ => request,
        };
        let answer = ClientSettings::named(server.port, who)
            .request(&request)
            .await
            .expect("answer");
        assert_eq!(answer.status, *status, "{method} {path}: {}", answer.text());
    }

    let over_h2 = Request::new("PUT", "/v1/key/generate/predefined-key").body("{}");
    let dial = ClientSettings::named(server.port, "admin").alpn(&["h2"]);
    assert_eq!(dial.h2_request(&over_h2).await.expect("answer").status, 200);

    abort_requests_mid_body(&server).await;
    let gone = || requests(&run).contains_key("/v1/key/encrypt/gone-1");
    wait_for("the record of who went away", WAIT_TIMEOUT, || {
        gone().then_some(())
    });
    stop_server(&mut server);

    let report = verify(&run);
    assert_eq!(report["ok"], true, "{report}");

    let found = requests(&run);
    for case in CASES {
        assert_recorded(&found, case, 1);
    }
    assert_eq!(found["/v1/key/generate/predefined-key"].len(), 1);
    let traced = &found["/v1/key/generate/one"][0];
    assert_eq!(traced["trace"], "4bf92f3577b34da6a3ce929d0e0e4736");
    for path in ["/v1/key/encrypt/gone-1", "/v1/key/encrypt/gone-2"] {
        let records = &found[path];
        assert_eq!(records.len(), 1, "{records:?}");
        assert_eq!(records[0]["outcome"], "failed", "{records:?}");
    }

    let all: usize = found.values().map(Vec::len).sum();
    assert_eq!(report["requests"], all, "{report}");
    for file in ["audit.jsonl", "audit.jsonl.head"] {
        let text = std::fs::read_to_string(run.path(file)).unwrap_or_default();
        assert!(!text.contains("canary"), "{file}");
    }
}

/// A user passes an API key where a name is expected, and the client doesn't catch the mistake.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_passed_as_a_name_is_never_logged() {
    let run = TestDirectory::new();
    let mut server = Server::with_config(&run, "server.yml", &config("required", ""));
    let key = api_key("app");
    let (_, secret) = key.rsplit_once(':').expect("a key");
    let encoded = utf8_percent_encode(&key, NON_ALPHANUMERIC);

    for who in ["admin", "unknown"] {
        for route in ["identity/describe", "key/describe"] {
            let path = format!("/v1/{route}/{encoded}");
            let answer = ClientSettings::named(server.port, who)
                .get(&path)
                .await
                .expect("an answer");
            assert!((400..500).contains(&answer.status), "{answer:?}");
            assert!(!answer.text().contains(secret), "{}", answer.text());
        }
    }

    stop_server(&mut server);
    let found = requests(&run);
    assert_eq!(found["/v1/identity/describe/kes:v1:…"].len(), 2);
    assert_eq!(found["/v1/key/describe/kes:v1:…"].len(), 2);
    for text in [run.read("audit.jsonl"), server.stderr(), server.stdout()] {
        assert!(!text.contains(secret), "{text}");
    }
}

/// Aborts two requests in the middle of their body, one over HTTP/1.1 and one over HTTP/2.
async fn abort_requests_mid_body(server: &Server) {
    let mut connection = ClientSettings::named(server.port, "admin")
        .connect()
        .await
        .expect("connect");
    let head = "PUT /v1/key/encrypt/gone-1 HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{";
    connection.send(head.as_bytes()).await;
    // Read to the end: closing a socket with unread data resets the connection, which can discard what was sent.
    connection.stream.shutdown().await.expect("shutdown");
    let _ = connection.read_all(Instant::now() + WAIT_TIMEOUT).await;
    drop(connection);

    let dial = ClientSettings::named(server.port, "admin").alpn(&["h2"]);
    let connection = dial.connect().await.expect("connect");
    let (client, driver) = h2::client::handshake(connection.stream)
        .await
        .expect("handshake");
    let driver = tokio::spawn(driver);
    let mut client = client.ready().await.expect("ready");
    let request = http::Request::put("https://127.0.0.1/v1/key/encrypt/gone-2");
    let (answer, mut body) = client
        .send_request(request.body(()).expect("request"), false)
        .expect("send");
    body.send_data(bytes::Bytes::from_static(b"{"), false)
        .expect("data");
    ClientSettings::named(server.port, "admin")
        .get("/version")
        .await
        .expect("the server still answers");
    body.send_reset(h2::Reason::CANCEL);
    drop((answer, body));
    let run = Arc::clone(&server.run);
    let is_recorded = move || requests(&run).contains_key("/v1/key/encrypt/gone-2");

    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(20));
    while !is_recorded() {
        wait.retry("no record of a stream that was reset").await;
    }

    driver.abort();
}

/// Shutdown closes the connection of an admin request while its change is still in progress.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_in_progress_at_shutdown_is_recorded() {
    let run = TestDirectory::new();
    let audit = "audit:\n  file:\n    path: {RUN}/audit.jsonl\n";
    let text = format!("{}{audit}", single_node_config(&run));
    let mut server = Server::with_config(&run, "server.yml", &text);

    // Simulate a new member that accepts the connection but never responds.
    let member = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = member.local_addr().expect("an address");
    let mut connection = ClientSettings::named(server.port, "admin")
        .connect()
        .await
        .expect("connect");
    let body = format!("{{\"name\":\"late\",\"address\":\"{address}\"}}");
    let length = body.len();
    let request = format!(
        "POST /v1/cluster/join HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    connection.send(request.as_bytes()).await;
    let (called, _) = member.accept().await.expect("a call");

    server.signal(Signal::TERM);
    let _ = connection.read_all(Instant::now() + WAIT_TIMEOUT).await;
    // Wait, so that a node that had lost track of the request would close its audit log too early.
    pace(Duration::from_millis(200)).await;
    drop((called, member));
    assert!(
        server.wait_for_exit(WAIT_TIMEOUT).success(),
        "{}",
        server.stderr()
    );

    let found = requests(&run);
    let records = found.get("/v1/cluster/join").expect("a record");
    assert_eq!(records.len(), 1, "{records:?}");
    assert_eq!(records[0]["outcome"], "failed", "{records:?}");
}

/// Sends a PUT request and returns the status, or `None` if there is no response.
async fn put(connection: &mut Connection, path: &str) -> Option<u16> {
    let request = Request::new("PUT", path)
        .header("x-test", "audit")
        .body("{}");
    Some(connection.exchange(&request).await.ok()?.status)
}

/// The kernel rejects writes without warning, like a failing disk. With `sync: always`, each response waits for its
/// audit record.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_succeeds_without_a_record_when_writes_fail() {
    let run = TestDirectory::new();
    let port = free_port();
    let text = config("required", "    sync: always\n");
    run.write("server.yml", run.fill_placeholders(&text, port));
    let address = format!("127.0.0.1:{port}");
    let args = ["server", "--config", "server.yml", "--addr", &address].map(str::to_owned);
    let command = run.shell_command("trap '' XFSZ", &args);
    let mut server = Server::try_command(&run, port, command).expect("a server");
    server.limit_file_size(60_000);

    let mut clients = JoinSet::new();
    for client in 0..4 {
        let dial = ClientSettings::named(port, "admin");
        clients.spawn(async move {
            let mut connection = dial.connect().await.expect("connect");
            let (mut seen, mut refused) = (Vec::new(), 0);
            for number in 0.. {
                let path = format!("/v1/key/create/full-{client}-{number}");
                match put(&mut connection, &path).await {
                    Some(200) => seen.push(path),
                    Some(503) => refused += 1,
                    other => panic!("{path}: {other:?}"),
                }
                if refused >= 50 {
                    break;
                }
                assert!(number < 10_000, "the disk is never full");
            }
            seen
        });
    }

    let seen: Vec<String> = clients.join_all().await.into_iter().flatten().collect();
    assert!(seen.len() > 10, "{}", seen.len());
    let told = server.stderr();
    assert!(told.contains("failed to write the audit log"), "{told}");

    server.kill();
    let found = requests(&run);
    for path in &seen {
        assert_eq!(
            found.get(path).map(Vec::len),
            Some(1),
            "{path}: a success without a record"
        );
    }
    let report = verify(&run);
    assert_eq!(report["ok"], true, "{report}");
    eprintln!(
        "{} successes before the disk was full, each with its record",
        seen.len()
    );
}

/// In best-effort mode, requests succeed while the audit log is unwritable, and the metrics report that state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn best_effort_mode_serves_requests_while_the_audit_log_is_unwritable() {
    let run = TestDirectory::new();
    let server = Server::with_config(&run, "server.yml", &config("best-effort", ""));
    let admin = ClientSettings::named(server.port, "admin");
    let mut connection = admin.connect().await.expect("connect");
    let path = "/v1/key/generate/predefined-key";
    assert_eq!(put(&mut connection, path).await, Some(200));
    // Retry, because the server may recreate the audit log before the test has put a directory in its place.
    for number in 0.. {
        let moved = run.path(&format!("audit.jsonl.0-moved{number}"));
        std::fs::rename(run.path("audit.jsonl"), moved).expect("moved");
        if std::fs::create_dir(run.path("audit.jsonl")).is_ok() {
            break;
        }
    }
    for _ in 0..20 {
        assert_eq!(put(&mut connection, path).await, Some(200));
    }
    let metric = async |line: &str| {
        let text = admin.get("/v1/metrics").await.expect("metrics").text();
        text.lines().any(|have| have == line)
    };

    let wait = Wait::up_to(WAIT_TIMEOUT);
    while !metric("kes_audit_writable 0").await {
        wait.assert_time_left("the metrics do not tell");
    }

    std::fs::remove_dir(run.path("audit.jsonl")).expect("out of the way");
    while !metric("kes_audit_writable 1").await {
        wait.assert_time_left("it does not heal");
    }

    let mut server = server;
    stop_server(&mut server);
    // No record is lost as long as the buffer has space.
    assert_eq!(requests(&run)[path].len(), 21);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_change_is_recorded_despite_repeated_kills() {
    kill_repeatedly("", "PUT", "/v1/key/create").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_sync_always_every_success_is_recorded_despite_repeated_kills() {
    kill_repeatedly("    sync: always\n", "GET", "/v1/key/list").await;
}

/// Starts and kills a server six times while clients send requests, and checks that every success has its record.
async fn kill_repeatedly(sync: &str, method: &'static str, route: &'static str) {
    let run = TestDirectory::new();
    let rotating = "    rotate:\n      size: 100KiB\n    compress: none\n";
    let text = config("required", &format!("{rotating}{sync}"));
    let mut seen: Vec<String> = Vec::new();

    for round in 0..6 {
        let mut server = Server::with_config(&run, "server.yml", &text);
        let mut clients = JoinSet::new();
        let successes = Arc::new(AtomicUsize::new(0));
        for client in 0..4 {
            let (dial, successes) = (
                ClientSettings::named(server.port, "admin"),
                Arc::clone(&successes),
            );
            clients.spawn(async move {
                let mut seen = Vec::new();
                let Ok(mut connection) = dial.connect().await else {
                    return seen;
                };
                for number in 0.. {
                    let path = format!("{route}/k-{round}-{client}-{number}");
                    let answer = connection.exchange(&Request::new(method, &path)).await;
                    match answer.map(|answer| answer.status) {
                        Ok(200) => seen.push(path),
                        _ => break,
                    }
                    successes.fetch_add(1, Ordering::Relaxed);
                }
                seen
            });
        }

        let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(10));
        while successes.load(Ordering::Relaxed) < 40 {
            wait.retry(format!("round {round}: not served")).await;
        }

        // Kill the server at a different point in each round.
        pace(Duration::from_millis(130 * round)).await;
        server.kill();
        seen.extend(clients.join_all().await.into_iter().flatten());

        let report = verify(&run);
        assert_eq!(report["ok"], true, "round {round}: {report}");
    }

    let found = requests(&run);
    for path in &seen {
        assert_eq!(
            found.get(path).map(Vec::len),
            Some(1),
            "{path}: a success without a record"
        );
    }
    assert!(seen.len() > 100, "{}", seen.len());
    eprintln!(
        "{} successes in six lives, each with its record",
        seen.len()
    );
}
