//! Tests limits that the HTTP libraries don't provide: timeouts for clients that send nothing, read nothing or
//! half-close, and the effect of a reload on open connections.

use std::net::{Shutdown, TcpStream};
use std::process::Stdio;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::process::Signal;
use serde_json::json;
use tokio::time::Instant;

use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::certs::client_pem;
use crate::harness::clients::frames::{GO_AWAY, RawH2};
use crate::harness::clients::load::{BLOCKED_THRESHOLD, BackgroundClient};
use crate::harness::http::{ChunkedLineBuffer, ClientSettings, Connection, ConnectionEnd, Request};
use crate::harness::inspection::audit_log::config_with_audit_log;
use crate::harness::server::api_settings::OTHER_APIS;
use crate::harness::server::{Server, TestDirectory, free_port, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, poll, wait_for};

/// Opens more silent sockets than a worker's limit of concurrent handshakes (256 in actix-tls). They must not block
/// other clients' handshakes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_silent_sockets_do_not_block_other_handshakes() {
    let server = Server::with_recorded_config("http.yml");
    let silent: Vec<TcpStream> = (0..700)
        .map(|_| TcpStream::connect(server.address()).expect("connect"))
        .collect();
    let admin = ClientSettings::named(server.port, "admin");
    let began = Instant::now();
    assert_eq!(admin.get("/v1/status").await.expect("status").status, 200);
    let took = began.elapsed();
    // This is well below the handshake timeout, which would close the silent sockets anyway.
    assert!(took < Duration::from_secs(3), "{took:?}");
    drop(silent);
}

/// Even if silent sockets take all connection slots, the audit log can still open its next file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_leave_file_descriptors_for_the_audit_log() {
    let run = TestDirectory::new();
    let port = free_port();
    let config = config_with_audit_log("required", "{RUN}/audit.jsonl");
    let config = format!("{config}    rotate:\n      size: 16KiB\n");
    run.write("server.yml", run.fill_placeholders(&config, port));
    let address = format!("127.0.0.1:{port}");
    let args = ["server", "--config", "server.yml", "--addr", &address].map(str::to_owned);
    let command = run.shell_command("ulimit -n 128", &args);
    let server = Server::try_command(&run, port, command).expect("a server");
    let mut client = ClientSettings::named(port, "admin")
        .connect()
        .await
        .expect("connect");
    let silent: Vec<TcpStream> = (0..300)
        .map(|_| TcpStream::connect(server.address()).expect("connect"))
        .collect();

    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        let metrics = Request::new("GET", "/v1/metrics");
        let metrics = client.exchange(&metrics).await.expect("metrics").text();
        let open = metrics
            .lines()
            .find_map(|line| line.strip_prefix("kes_connections_open "));
        let open: f64 = open.and_then(|open| open.parse().ok()).expect("a gauge");
        if open > 32.0 {
            break;
        }

        wait.assert_time_left(format!("{open} connections"));
    }

    let older = || {
        std::fs::read_dir(run.dir())
            .expect("directory")
            .map(|entry| entry.expect("entry").file_name())
            .filter(|name| name.to_string_lossy().starts_with("audit.jsonl.0"))
            .count()
    };
    let generate = Request::new("PUT", "/v1/key/generate/predefined-key").body("{}");
    while older() < 4 {
        let answer = client.exchange(&generate).await.expect("an answer");
        assert_eq!(answer.status, 200, "{}", answer.text());
        wait.assert_time_left("no new files");
    }

    drop(silent);
}

/// Idle clients would otherwise keep new clients and health checks waiting for two minutes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_are_closed_when_new_clients_need_their_slots() {
    let (run, port) = (TestDirectory::new(), free_port());
    run.write(
        "server.yml",
        run.fill_placeholders(recorded_config("http.yml"), port),
    );
    let address = format!("127.0.0.1:{port}");
    let args = ["server", "--config", "server.yml", "--addr", &address].map(str::to_owned);
    // Half of the open files are for clients.
    let command = run.shell_command("ulimit -n 128", &args);
    let server = Server::try_command(&run, port, command).expect("a server");

    let admin = ClientSettings::named(port, "admin");
    let (mut subscriber, _) = subscribe(&admin).await;

    let mut idle = Vec::new();
    for _ in 0..100 {
        // The limit tells an eviction from the idle timeout.
        let mut connection = tokio::time::timeout(Duration::from_secs(60), admin.connect())
            .await
            .expect("a free slot")
            .expect("a connection");
        let response = connection.exchange(&Request::new("GET", "/v1/ready")).await;
        assert_eq!(response.expect("a response").status, 200);
        idle.push(connection);
    }

    server.until_logged(&["has reached its limit of connections"]);
    let (_, end) = idle[0]
        .read_all(Instant::now() + Duration::from_secs(60))
        .await;
    assert_ne!(
        end,
        ConnectionEnd::Open,
        "the oldest connection is closed first"
    );

    // The connection of a log stream is older, but is not idle.
    let (mut lines, deadline) = (ChunkedLineBuffer::default(), Instant::now() + WAIT_TIMEOUT);
    run.write("hkeys/corrupted", "not a key");
    admin
        .get("/v1/key/describe/corrupted")
        .await
        .expect("a response");
    while !subscriber
        .next_line(&mut lines, deadline)
        .await
        .expect("an open stream")
        .contains("corrupted")
    {}
}

/// A client without a policy must not be able to hold a connection slot by requesting `/version` once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn idle_connections_of_unknown_clients_are_closed_sooner() {
    let config = format!("{}\n{OTHER_APIS}", recorded_config("http.yml"));
    let server = Server::with_config(&TestDirectory::new(), "server.yml", &config);

    let version = Request::new("GET", "/version");
    let (known, stranger) = (
        ClientSettings::named(server.port, "app"),
        ClientSettings::named(server.port, "unknown"),
    );
    let mut known = known.connect().await.expect("connect");

    // An AWS KMS client has no certificate, and is known by its signature.
    let signed = AwsClient::named(server.port, "admin")
        .await
        .request("ListKeys", &json!({}));
    let mut signer = ClientSettings::anonymous(server.port)
        .connect()
        .await
        .expect("connect");
    assert_eq!(
        signer.exchange(&signed).await.expect("an answer").status,
        200
    );

    let mut over_h2 = RawH2::connect(&stranger).await.expect("connect");
    let mut stranger = stranger.connect().await.expect("connect");
    for connection in [&mut known, &mut stranger] {
        let answer = connection.exchange(&version).await.expect("an answer");
        assert_eq!(answer.status, 200);
    }

    let deadline = Instant::now() + WAIT_TIMEOUT;
    let (_, end) = stranger.read_all(deadline).await;
    assert_ne!(
        end,
        ConnectionEnd::Open,
        "still open after {WAIT_TIMEOUT:?}"
    );
    while over_h2.next(deadline).await.expect("a frame").kind != GO_AWAY {}

    let answer = known.exchange(&version).await.expect("an open connection");
    assert_eq!(answer.status, 200);
    signer.exchange(&signed).await.expect("an open connection");
}

/// Released clients repeat a change after this response. If the connection were only closed, they could not know that
/// the change had no effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_without_a_request_expires_with_408() {
    let server = Server::with_recorded_config("http.yml");
    let admin = ClientSettings::named(server.port, "admin");
    let mut connection = admin.connect().await.expect("connect");

    let (responses, end) = connection.read_all(Instant::now() + WAIT_TIMEOUT).await;

    let statuses = responses
        .iter()
        .map(|response| response.status)
        .collect::<Vec<_>>();
    assert_eq!(statuses, [408]);
    assert_ne!(end, ConnectionEnd::Open);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_header_timeout_also_applies_to_the_second_request() {
    let server = Server::with_recorded_config("http.yml");
    let mut connection = ClientSettings::named(server.port, "admin")
        .connect()
        .await
        .expect("connect");
    let first = connection
        .exchange(&Request::new("GET", "/v1/status"))
        .await;
    assert_eq!(first.expect("status").status, 200);
    connection
        .send(b"GET /v1/status HTTP/1.1\r\nX-Slow: ")
        .await;
    let (_, end) = connection.read_all(Instant::now() + WAIT_TIMEOUT).await;
    assert_ne!(
        end,
        ConnectionEnd::Open,
        "still open after {WAIT_TIMEOUT:?}"
    );
}

async fn subscribe(dial: &ClientSettings) -> (Connection, u16) {
    let mut stream = dial.connect().await.expect("connect");
    stream
        .send(b"GET /v1/log/error HTTP/1.1\r\nHost: x\r\n\r\n")
        .await;
    let head = stream
        .read_head(Instant::now() + WAIT_TIMEOUT)
        .await
        .expect("head");
    (stream, head.status)
}

/// Log subscribers that have disconnected or half-closed their connection release their slots.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnected_subscribers_release_their_slots() {
    let server = Server::with_recorded_config("http.yml");
    let admin = ClientSettings::named(server.port, "admin");
    let mut half_closed = Vec::new();
    for number in 0..300 {
        let (stream, status) = subscribe(&admin).await;
        assert_eq!(status, 200, "subscriber {number}");
        if number % 2 == 0 {
            let socket = stream.stream.into_inner().0.into_std().expect("socket");
            socket.shutdown(Shutdown::Write).expect("half close");
            half_closed.push(socket);
        }
        if number % 100 == 99 {
            until_subscriber_slots_are_free(&admin).await;
        }
    }
    assert_eq!(subscribe(&admin).await.1, 200);
}

/// Waits until 200 clients can subscribe at the same time again.
async fn until_subscriber_slots_are_free(admin: &ClientSettings) {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        let mut all = Vec::new();
        let is_free = loop {
            if all.len() == 200 {
                break true;
            }
            let (stream, status) = subscribe(admin).await;
            if status != 200 {
                break false;
            }
            all.push(stream);
        };
        if is_free {
            return;
        }

        wait.assert_time_left("places stay taken");
    }
}

/// Returns the soft and hard limit called `name` from the text of `/proc/PID/limits`.
fn limit_of<'a>(limits: &'a str, name: &str) -> (&'a str, &'a str) {
    let mut fields = limits
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .expect("a limit")
        .split_whitespace();
    let mut next = || fields.next().expect("a value");
    (next(), next())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_open_file_limit_is_raised_to_the_hard_limit() {
    let server = Server::with_recorded_config("http.yml");
    let limits = server.limits();
    let (soft, hard) = limit_of(&limits, "Max open files");
    assert_eq!(soft, hard, "{limits}");
}

const NO_CORE_DUMP: (&str, &str) = ("0", "0");

/// The server locks its memory only if its privileges exempt it from the configured `ulimit -l`.
#[test]
fn a_server_keeps_its_memory_out_of_core_dumps_and_swap() {
    let run = TestDirectory::new();
    let port = free_port();
    run.write(
        "server.yml",
        run.fill_placeholders(recorded_config("http.yml"), port),
    );
    let address = format!("127.0.0.1:{port}");
    let args = ["server", "--config", "server.yml", "--addr", &address].map(str::to_owned);
    let command = run.shell_command("ulimit -l 8192", &args);
    let server = Server::try_command(&run, port, command).expect("a server");

    assert_eq!(
        limit_of(&server.limits(), "Max core file size"),
        NO_CORE_DUMP
    );

    let status = format!("/proc/{}/status", server.pid());
    let status = std::fs::read_to_string(status).expect("status");
    let field = |name: &str| {
        status
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .and_then(|value| value.split_whitespace().next())
            .expect("a value")
    };

    // Check for CAP_IPC_LOCK and for CAP_SYS_RESOURCE, which allows raising the limit. Both only count in the initial
    // user namespace.
    let capabilities = u64::from_str_radix(field("CapEff:"), 16).expect("capabilities");
    let users = std::fs::read_to_string("/proc/self/uid_map").expect("users");
    let is_first = users.split_whitespace().eq(["0", "0", "4294967295"]);
    let may_lock = is_first && capabilities & (1 << 14 | 1 << 24) != 0;
    assert_eq!(field("VmLck:") != "0", may_lock, "{status}");
}

#[test]
fn a_migration_leaves_no_core_dump() {
    let run = TestDirectory::new();
    make_pipe(&run, "old.yml");
    let args = ["migrate", "--from", "old.yml", "--to", "new.yml"].map(str::to_owned);
    let mut command = run.shell_command("ulimit -c unlimited", &args);
    let mut migration = command.stderr(Stdio::null()).spawn().expect("start kes");
    let limits = format!("/proc/{}/limits", migration.id());
    let is_hardened = poll(WAIT_TIMEOUT, || {
        let limits = std::fs::read_to_string(&limits).expect("limits");
        (limit_of(&limits, "Max core file size") == NO_CORE_DUMP).then_some(())
    });
    let _ = migration.kill();
    migration.wait().expect("wait");
    assert!(is_hardened.is_some(), "core dumps are on");
}

/// Creates a named pipe. Opening it for reading blocks until there is a writer.
fn make_pipe(run: &TestDirectory, name: &str) {
    let mode = rustix::fs::Mode::from_raw_mode(0o600);
    let kind = rustix::fs::FileType::Fifo;
    rustix::fs::mknodat(rustix::fs::CWD, run.path(name), kind, mode, 0).expect("a pipe");
}

/// After a reload removes a TLS proxy, the proxy can't forward identities on its open connections either.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_tls_proxy_is_not_trusted_on_open_connections() {
    let run = TestDirectory::new();
    let config = recorded_config("extra-proxy.yml");
    let server = Server::with_config(&run, "server.yml", config);
    let (certificate, _) = client_pem("admin");
    let header = utf8_percent_encode(&certificate, NON_ALPHANUMERIC).to_string();
    let as_admin = Request::new("GET", "/v1/metrics").header("X-Tls-Client-Cert", &header);
    let mut connection = ClientSettings::named(server.port, "unknown")
        .connect()
        .await
        .expect("connect");
    let before = connection.exchange(&as_admin).await.expect("as admin");
    assert_eq!(before.status, 200, "{}", before.text());

    let begin = config.find("  proxy:").expect("a proxy");
    let end = config.find("\npolicy:").expect("policies");
    let without = format!("{}{}", &config[..begin], &config[end..]);
    run.write("server.yml", run.fill_placeholders(&without, server.port));
    server.reload();
    let after = connection.exchange(&as_admin).await.expect("an answer");
    assert_eq!(after.status, 403, "{}", after.text());
}

/// A configuration file on a hanging file system must not prevent shutdown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_reload_does_not_block_shutdown() {
    let run = TestDirectory::new();
    let mut server = Server::with_config(&run, "server.yml", recorded_config("http.yml"));
    std::fs::remove_file(run.path("server.yml")).expect("remove");
    make_pipe(&run, "server.yml");
    server.signal(Signal::HUP);
    wait_for("the reload to begin", WAIT_TIMEOUT, || {
        server
            .stderr()
            .contains("Reloading configuration")
            .then_some(())
    });
    let witness = BackgroundClient::start(
        ClientSettings::named(server.port, "admin"),
        Request::new("GET", "/v1/status"),
    );
    witness
        .assert_served("beside a reload that hangs", BLOCKED_THRESHOLD)
        .await;
    server.signal(Signal::TERM);
    let status = server.wait_for_exit(BLOCKED_THRESHOLD);
    assert_eq!(status.code(), Some(0), "{status:?}\n{}", server.stderr());
}
