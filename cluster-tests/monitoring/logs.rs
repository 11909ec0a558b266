//! Tests the log streams: the response head arrives immediately, followed by one line per event.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;
use tokio::time::{Instant, timeout};

use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::load::{BLOCKED_THRESHOLD, BackgroundClient};
use crate::harness::http::{ChunkedLineBuffer, ClientSettings, Connection, Request};
use crate::harness::server::{Server, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

/// Subscribes to a log stream, and asserts that the response head arrives without waiting for an event.
async fn subscribe(dial: &ClientSettings, path: &str) -> Connection {
    let mut stream = dial.connect().await.expect("connect");
    stream
        .send(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes())
        .await;
    let head = stream
        .read_head(Instant::now() + WAIT_TIMEOUT)
        .await
        .unwrap_or_else(|end| panic!("{path}: no head without an event: {end}"));
    assert_eq!(head.status, 200, "{path}");
    assert_eq!(
        head.header("content-type"),
        Some("application/x-ndjson"),
        "{path}"
    );
    stream
}

async fn next_json(stream: &mut Connection, lines: &mut ChunkedLineBuffer) -> Value {
    let line = stream
        .next_line(lines, Instant::now() + WAIT_TIMEOUT)
        .await
        .expect("line");
    serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"))
}

async fn change(dial: &ClientSettings, method: &str, path: &str) {
    let answer = dial
        .request(&Request::new(method, path))
        .await
        .expect("answer");
    assert_eq!(answer.status, 200, "{method} {path}: {}", answer.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_events_contain_the_identity_and_the_operation() {
    let server = Server::with_recorded_config("http.yml");
    let admin = ClientSettings::named(server.port, "admin");
    let app = ClientSettings::named(server.port, "app");
    // The second subscriber is only allowed to read logs.
    let mut streams = [
        (
            subscribe(&admin, "/v1/log/audit").await,
            ChunkedLineBuffer::default(),
        ),
        (
            subscribe(&ClientSettings::named(server.port, "ops"), "/v1/log/audit").await,
            ChunkedLineBuffer::default(),
        ),
    ];

    change(&admin, "PUT", "/v1/key/create/first").await;
    change(&app, "POST", "/v1/key/create/my-app-second").await;
    change(&admin, "DELETE", "/v1/key/delete/first").await;

    let expected = [
        ("/v1/key/create/first", "admin"),
        ("/v1/key/create/my-app-second", "app"),
        ("/v1/key/delete/first", "admin"),
    ];
    for (stream, lines) in &mut streams {
        for (path, who) in expected {
            let event = next_json(stream, lines).await;
            let request = &event["request"];
            assert_eq!(request["path"], path, "{event}");
            assert_eq!(request["identity"], identity(who), "{event}");
            assert_eq!(request["ip"], "127.0.0.1", "{event}");
            assert_eq!(event["response"]["code"], 200, "{event}");
            let time = event["response"]["time"].as_u64();
            // Nanoseconds: more than a microsecond, less than a minute.
            assert!(
                time.is_some_and(|time| (1_000..60_000_000_000).contains(&time)),
                "{event}"
            );
            let clock = event["time"].as_str().unwrap_or("");
            assert!(clock.len() >= 20 && clock.contains('T'), "{event}");
        }
    }

    let of_app = format!("req.identity={}", identity("app"));
    for part in ["msg=\"secret key 'first' created\"", &of_app] {
        wait_for(part, WAIT_TIMEOUT, || {
            server.stdout().contains(part).then_some(())
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_handshakes_and_refused_bodies_are_error_events() {
    let server = Server::with_recorded_config("http.yml");
    let admin = ClientSettings::named(server.port, "admin");
    let mut stream = subscribe(&admin, "/v1/log/error").await;
    let mut lines = ChunkedLineBuffer::default();
    let nobody = ClientSettings::anonymous(server.port).get("/version").await;
    assert!(nobody.is_err(), "{nobody:?}");
    let event = next_json(&mut stream, &mut lines).await;
    let message = event["message"].as_str().unwrap_or("");
    assert!(
        message.contains("TLS handshake error from 127.0.0.1:"),
        "{event}"
    );
    assert!(
        message.contains("level=INFO") && message.starts_with("time="),
        "{event}"
    );

    let broken = Request::new("PUT", "/v1/key/encrypt/predefined-key").body("{bad");
    assert_eq!(admin.request(&broken).await.expect("answer").status, 400);
    let event = next_json(&mut stream, &mut lines).await;
    let message = event["message"].as_str().unwrap_or("");
    assert!(message.contains("level=ERROR"), "{event}");
    assert!(
        message.contains("req.path=/v1/key/encrypt/predefined-key"),
        "{event}"
    );
    assert!(
        message.contains(&format!("req.identity={}", identity("admin"))),
        "{event}"
    );
}

/// A denied client only gets a generic error, so the log must tell the operator what is missing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_request_is_logged_once_with_the_missing_permission() {
    let server = Server::with_recorded_config("http.yml");
    let app = ClientSettings::named(server.port, "app");

    for path in ["one", "one", "two"].map(|name| format!("/v1/key/create/{name}")) {
        let refused = app.request(&Request::new("PUT", &path)).await;
        assert_eq!(refused.expect("an answer").status, 403, "{path}");
    }

    server.until_logged(&["/v1/key/create/two"]);
    let log = server.stderr();
    let told: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("/v1/key/create/one"))
        .collect();
    let [line] = told.as_slice() else {
        panic!("{log}");
    };
    for part in [
        "level=WARN",
        "policy 'my-app' has no rule for '/v1/key/create/one'",
        &format!("req.identity={}", identity("app")),
    ] {
        assert!(line.contains(part), "{part}: {line}");
    }
}

/// Simulates a client that uses an `http://` URL.
#[test]
fn plain_http_gets_a_plain_http_response() {
    let server = Server::with_recorded_config("http.yml");
    let mut client = TcpStream::connect(server.address()).expect("connect");
    client
        .set_read_timeout(Some(WAIT_TIMEOUT))
        .expect("a limit");
    let request = b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n";
    client.write_all(request).expect("written");
    let mut answer = String::new();
    client.read_to_string(&mut answer).expect("an answer");
    let told = "Client sent an HTTP request to an HTTPS server.\n";
    assert_eq!(answer, format!("HTTP/1.0 400 Bad Request\r\n\r\n{told}"));
    let line = ": client sent an HTTP request to an HTTPS server";
    server.until_logged(&["http: TLS handshake error from 127.0.0.1:", line]);
}

/// `tls.auth` is on, but the clients have self-signed certificates.
#[test]
fn an_unknown_ca_is_reported_to_client_and_operator() {
    let server = Server::with_recorded_config("http-auth.yml");
    let output = server
        .run
        .kes(server.port, &api_key("admin"), &["key", "ls", "-k"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    server.until_logged(&["'tls.auth' is on, and neither 'tls.ca' nor the system has the CA"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_over_http2_begins_at_once_and_carries_events() {
    let server = Server::with_recorded_config("http.yml");
    let admin = ClientSettings::named(server.port, "admin");
    let connection = admin
        .clone()
        .alpn(&["h2"])
        .connect()
        .await
        .expect("connect");
    let (client, driver) = h2::client::handshake(connection.stream)
        .await
        .expect("handshake");
    let driver = tokio::spawn(driver);

    let mut client = client.ready().await.expect("ready");
    let request = http::Request::get("https://127.0.0.1/v1/log/audit")
        .body(())
        .expect("request");
    let (answer, _) = client.send_request(request, true).expect("send");
    let answer = timeout(WAIT_TIMEOUT, answer)
        .await
        .expect("head at once")
        .expect("head");
    assert_eq!(answer.status(), 200);

    let mut body = answer.into_body();
    change(&admin, "PUT", "/v1/key/create/over-h2").await;
    let data = timeout(WAIT_TIMEOUT, body.data())
        .await
        .expect("event in time")
        .expect("open")
        .expect("data");
    let event: Value = serde_json::from_slice(&data).expect("one event");
    assert_eq!(event["request"]["path"], "/v1/key/create/over-h2");
    assert!(data.ends_with(b"\n"));
    driver.abort();
}

/// A subscriber that doesn't read must not slow down the requests that produce events.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_that_does_not_read_blocks_no_requests() {
    let server = Server::with_two_workers(recorded_config("http.yml"));
    let admin = ClientSettings::named(server.port, "admin");
    let deaf = subscribe(&admin, "/v1/log/audit").await;
    let before = server.resident_bytes();
    let request = Request::new("GET", "/v1/key/describe/predefined-key");
    let witness = BackgroundClient::start(admin.clone(), request);

    let mut connection = admin.connect().await.expect("connect");
    for number in 0..1500 {
        let (verb, method) = if number % 2 == 0 {
            ("create", "PUT")
        } else {
            ("delete", "DELETE")
        };
        let request = Request::new(method, &format!("/v1/key/{verb}/noise"));
        let answer = connection.exchange(&request).await.expect("answer");
        assert_eq!(answer.status, 200, "{}", answer.text());
    }

    witness
        .assert_served("beside a deaf subscriber", BLOCKED_THRESHOLD)
        .await;
    let growth = server.resident_bytes().saturating_sub(before);
    assert!(growth < 32 * 1024 * 1024, "grew by {growth} bytes");
    drop(deaf);
}

/// The server's `LOG_SUBSCRIBERS_MAX`.
const SUBSCRIBERS_MAX: usize = 256;

/// The logs take turns, because a server with 1024 open files has too few connections for the subscribers of both.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excess_subscribers_are_refused_without_affecting_other_clients() {
    exceed_subscribers("/v1/log/audit").await;
    exceed_subscribers("/v1/log/error").await;
}

/// Fills all subscriber slots with clients that never read, and then makes 5,000 more attempts to subscribe.
async fn exceed_subscribers(path: &'static str) {
    let server = Server::with_two_workers(recorded_config("http.yml"));
    let admin = ClientSettings::named(server.port, "admin");
    let mut deaf = Vec::new();
    for _ in 0..SUBSCRIBERS_MAX {
        deaf.push(subscribe(&admin, path).await);
    }

    let before = server.resident_bytes();
    let request = Request::new("GET", "/v1/key/describe/predefined-key");
    let witness = BackgroundClient::start(admin.clone(), request);

    // Refused clients keep their connection and retry on it.
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let dial = admin.clone();
        clients.spawn(async move {
            let mut connection = dial.connect().await.expect("connect");
            let request = Request::new("GET", path);
            for number in 0..625 {
                let answer = connection.exchange(&request).await.expect("answer");
                assert_eq!(answer.status, 503, "{number}: {}", answer.text());
            }
        });
    }
    clients.join_all().await;

    change(&admin, "PUT", "/v1/key/create/beside-subscribers").await;
    witness
        .assert_served("beside 5,000 subscribers", BLOCKED_THRESHOLD)
        .await;
    let growth = server.resident_bytes().saturating_sub(before);
    assert!(growth < 16 * 1024 * 1024, "grew by {growth} bytes");
    eprintln!("256 subscribers, 5,000 refused: grew by {growth} bytes");
    drop(deaf);

    let wait = Wait::up_to(WAIT_TIMEOUT);
    let is_free = async || {
        let mut stream = admin.connect().await.expect("connect");
        let head = format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
        stream.send(head.as_bytes()).await;
        let head = stream.read_head(Instant::now() + WAIT_TIMEOUT).await;
        head.expect("head").status == 200
    };
    while !is_free().await {
        wait.assert_time_left(format!("{path}: places are never free again"));
    }
}
