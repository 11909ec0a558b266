//! Tests server startup and shutdown.

use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::Instant;

use crate::harness::cluster::Cluster;
use crate::harness::http::{ClientSettings, ConnectionEnd, Request};
use crate::harness::server::{Server, TestDirectory, output_within, recorded_config};
use crate::harness::wait::WAIT_TIMEOUT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_request_in_flight_is_finished_before_the_server_stops() {
    let mut server = Server::with_recorded_config("http.yml");
    let dial = ClientSettings::named(server.port, "admin");
    let mut busy = dial.connect().await.expect("connect");
    // The 100 Continue response shows that the server has started handling the request.
    busy.send(
        b"PUT /v1/key/generate/predefined-key HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\
          Expect: 100-continue\r\n\r\n",
    )
    .await;
    let interim = busy
        .read_head(Instant::now() + WAIT_TIMEOUT)
        .await
        .expect("100");
    assert_eq!(interim.status, 100);
    let mut idle = dial.connect().await.expect("connect");
    let ready = idle
        .exchange(&Request::new("GET", "/v1/ready"))
        .await
        .expect("ready");
    assert_eq!(ready.status, 200);

    server.begin_stop().await;
    busy.send(b"{}").await;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let head = busy
        .read_head(deadline)
        .await
        .expect("a response during the shutdown");
    let answer = busy
        .read_body(head, false, deadline)
        .await
        .expect("a response during the shutdown");
    assert_eq!(answer.status, 200, "{}", answer.text());
    let status = server.wait_for_exit(WAIT_TIMEOUT);
    assert_eq!(status.code(), Some(0), "{status:?}\n{}", server.stderr());
    assert!(
        server
            .stdout()
            .ends_with("=> Stopping server... Goodbye.\n"),
        "{}",
        server.stdout()
    );
}

/// Shutdown waits for active clients, but not for idle ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_idle_clients_do_not_delay_shutdown() {
    let mut server = Server::with_recorded_config("http.yml");
    let mut idle = ClientSettings::named(server.port, "admin")
        .connect()
        .await
        .expect("connect");
    let ready = idle.exchange(&Request::new("GET", "/v1/ready")).await;
    assert_eq!(ready.expect("ready").status, 200);
    let began = Instant::now();
    server.signal(Signal::TERM);
    let status = server.wait_for_exit(WAIT_TIMEOUT);
    assert_eq!(status.code(), Some(0), "{}", server.stderr());
    // Active requests would get a second.
    assert!(
        began.elapsed() < Duration::from_millis(900),
        "{:?}",
        began.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_streams_and_stalled_requests_do_not_block_shutdown() {
    for signal in [Signal::TERM, Signal::INT] {
        let mut server = Server::with_recorded_config("http.yml");
        let dial = ClientSettings::named(server.port, "admin");

        let mut stream = dial.connect().await.expect("connect");
        stream
            .send(b"GET /v1/log/audit HTTP/1.1\r\nHost: x\r\n\r\n")
            .await;
        let head = stream
            .read_head(Instant::now() + WAIT_TIMEOUT)
            .await
            .expect("head of the stream");
        assert_eq!(head.status, 200);

        let mut stalled = dial.connect().await.expect("connect");
        stalled
            .send(b"PUT /v1/key/encrypt/predefined-key HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n{")
            .await;
        let idle = dial.connect().await.expect("connect");

        let began = Instant::now();
        server.signal(signal);
        let status = server.wait_for_exit(WAIT_TIMEOUT);
        assert_eq!(
            status.code(),
            Some(0),
            "{signal:?}: {status:?}\n{}",
            server.stderr()
        );
        eprintln!("{signal:?}: stopped after {:?}", began.elapsed());

        drop(idle);
        let (_, end) = stalled.read_all(Instant::now() + WAIT_TIMEOUT).await;
        assert_ne!(end, ConnectionEnd::Open);
    }
}

#[test]
fn a_port_in_use_is_an_error_before_any_banner() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("bind");
    let port = taken.local_addr().expect("address").port();
    let run = TestDirectory::new();
    run.write(
        "server.yml",
        run.fill_placeholders(recorded_config("http.yml"), port),
    );
    let address = format!("127.0.0.1:{port}");

    for args in [
        vec!["server", "--config", "server.yml"],
        vec!["server", "--config", "server.yml", "--addr", &address],
        vec!["server", "--dev", "--addr", &address],
    ] {
        let output = output_within(&mut run.command(&args), WAIT_TIMEOUT);
        let (stdout, stderr) = (
            String::from_utf8_lossy(&output.stdout).into_owned(),
            String::from_utf8_lossy(&output.stderr).into_owned(),
        );

        assert_eq!(
            output.status.code(),
            Some(1),
            "{args:?}: {stdout}\n{stderr}"
        );
        assert!(!stdout.contains("up and running"), "{args:?}: {stdout}");
        let said = stderr.lines().any(|line| line.starts_with("Error: "));
        assert!(
            said && stderr.to_lowercase().contains("in use"),
            "{args:?}: {stderr}"
        );
    }
}

#[test]
fn configuration_errors_abort_startup_before_the_banner() {
    let run = TestDirectory::new();
    let config = run.fill_placeholders(recorded_config("http.yml"), 1);
    let cases = [
        (
            "missing certificate",
            config.replace("server.crt", "nothing.crt"),
        ),
        (
            "no admin",
            config.replace("identity: fd110d", "nobody: fd110d"),
        ),
        (
            "two key stores",
            config.replace("  fs:\n", "  vault:\n    endpoint: https://x\n  fs:\n"),
        ),
        (
            "bad policy name",
            config.replace("  my-app:\n", "  my.app:\n"),
        ),
    ];

    for (what, text) in cases {
        assert_ne!(text, config, "{what}: nothing was changed");
        run.write("bad.yml", text);
        let args = ["server", "--config", "bad.yml"];
        let output = output_within(&mut run.command(&args), WAIT_TIMEOUT);
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();

        assert_eq!(output.status.code(), Some(1), "{what}: {stdout}\n{stderr}");
        assert!(
            stderr.starts_with("Error: ") && stderr.lines().count() == 1,
            "{what}: {stderr}"
        );
        assert!(!stdout.contains("up and running"), "{what}: {stdout}");
    }
}

#[test]
fn a_development_server_ends_at_sighup() {
    let mut server = Server::dev(&TestDirectory::new());
    server.signal(Signal::HUP);
    let status = server.wait_for_exit(WAIT_TIMEOUT);
    let hangup = status.signal() == Some(1) || status.code() == Some(129);
    assert!(hangup, "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_the_server_starts_quickly_and_is_small_when_idle() {
    let server = Server::with_two_workers(recorded_config("http.yml"));
    let began = Instant::now();
    let ready = ClientSettings::named(server.port, "admin")
        .get("/v1/ready")
        .await
        .expect("ready");
    assert_eq!(ready.status, 200);
    let took = server.started_in + began.elapsed();
    assert!(
        took < Duration::from_millis(1500),
        "ready only after {took:?}"
    );
    // Don't count the pages of the program, which is several times larger in a debug build.
    let allocated = server.anonymous_bytes();
    eprintln!("{} KiB allocated when idle", allocated / 1024);
    assert!(allocated < 20 << 20, "{allocated} bytes when idle");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_files_survive_a_restart() {
    let run = TestDirectory::new();
    let mut server = Server::with_config(&run, "server.yml", recorded_config("http.yml"));
    let dial = ClientSettings::named(server.port, "admin");
    let create = Request::new("PUT", "/v1/key/create/kept");
    assert_eq!(dial.request(&create).await.expect("create").status, 200);
    let encrypt = Request::new("PUT", "/v1/key/encrypt/kept").body(r#"{"plaintext":"aGk="}"#);
    let sealed = dial.request(&encrypt).await.expect("encrypt").json();
    server.signal(Signal::TERM);
    assert_eq!(server.wait_for_exit(WAIT_TIMEOUT).code(), Some(0));
    let mut server = Server::with_config(&run, "server.yml", recorded_config("http.yml"));
    assert!(server.exit_status().is_none());
    let decrypt = Request::new("PUT", "/v1/key/decrypt/kept").body(sealed.to_string());
    let opened = ClientSettings::named(server.port, "admin")
        .request(&decrypt)
        .await
        .expect("decrypt");
    assert_eq!(opened.json()["plaintext"], "aGk=", "{}", opened.text());
}

/// Every response has a `Date` header, and none has a `Server` header.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_have_a_date_header_and_no_server_header() {
    let server = Server::with_recorded_config("http.yml");
    let dial = ClientSettings::named(server.port, "unknown");
    for path in ["/version", "/v1/status", "/v1/nowhere", "/v1/key/list"] {
        let request = Request::new("GET", path);
        for answer in [
            dial.request(&request).await,
            dial.h2_request(&request).await,
        ] {
            let answer = answer.expect("answer");
            assert!(answer.header("date").is_some(), "{path}: {answer:?}");
            assert_eq!(answer.header("server"), None, "{path}: {answer:?}");
        }
    }
}

#[test]
fn a_low_open_file_limit_is_a_startup_error() {
    let run = TestDirectory::new();
    run.write(
        "server.yml",
        run.fill_placeholders(recorded_config("http.yml"), 1),
    );
    let args = ["server", "--config", "server.yml"].map(str::to_owned);
    let output = output_within(&mut run.shell_command("ulimit -n 63", &args), WAIT_TIMEOUT);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert_eq!(
        String::from_utf8_lossy(&output.stderr),
        "Error: the limit for open files is 63, and a server needs at least 64; \
         raise the limit ('ulimit -n', 'LimitNOFILE=')\n"
    );
}

/// When a file size limit such as `ulimit -f` is exceeded, SIGXFSZ must not silently kill the server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_size_limit_fails_the_write_without_killing_the_server() {
    let server = Server::with_recorded_config("http.yml");
    let dial = ClientSettings::named(server.port, "admin");
    server.limit_file_size(0);
    let create = Request::new("PUT", "/v1/key/create/too-large");
    let refused = dial.request(&create).await.expect("an answer");
    assert_eq!(refused.status, 502, "{}", refused.text());
    let known = dial.get("/v1/key/describe/predefined-key").await;
    assert_eq!(known.expect("an answer").status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_the_election_task_stops_the_node_with_exit_code_70() {
    let mut cluster = Cluster::prepare(1);
    let node = &mut cluster.nodes[0];
    node.run.set_variable("KES_TEST_PANIC_FILE", "panic");
    node.start();
    node.until_ready().await;
    node.kes_ok("key create kept");

    node.run.write("panic", "");
    let status = node.server().wait_for_exit(WAIT_TIMEOUT);
    let stderr = node.server().stderr();
    assert_eq!(status.code(), Some(70), "{stderr}");
    assert!(
        stderr.contains("planted panic in the election task"),
        "{stderr}"
    );
    assert!(stderr.contains("a background task panicked"), "{stderr}");

    // The file still exists, so the task now panics while the node starts.
    let mut start = node.run.command(&["server", "--config", "server.yml"]);
    let output = output_within(&mut start, WAIT_TIMEOUT);
    assert_eq!(output.status.code(), Some(70), "{output:?}");

    std::fs::remove_file(node.run.path("panic")).expect("the file exists");
    node.start();
    node.until_key_exists("kept").await;
}
