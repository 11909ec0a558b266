//! Tests the timeouts for responses that a client doesn't accept.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::{Instant, timeout};

use crate::harness::clients::frames::{
    END_HEADERS, END_STREAM, Frame, HEADERS, RST_STREAM, RawH2, SETTINGS, frame, request_block,
};
use crate::harness::http::ClientSettings;
use crate::harness::server::Server;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// A client sends requests but never reads, so the responses fill its socket buffers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_client_that_reads_no_responses_is_disconnected() {
    let server = Server::with_recorded_config("http.yml");
    let mut deaf = ClientSettings::named(server.port, "admin")
        .connect()
        .await
        .expect("connect");
    let sent = deaf.stream.get_ref().0.local_addr().expect("address");

    let requests = "GET /v1/metrics HTTP/1.1\r\nHost: x\r\n\r\n".repeat(5_000);
    let pour = async {
        // The write blocks when the server stops reading, and fails when the server closes the connection.
        let _ = deaf.stream.write_all(requests.as_bytes()).await;
        std::future::pending::<()>().await;
    };
    let gone = async {
        // Allow several times the server's write timeout. The timeout restarts whenever the kernel's buffers accept
        // more data, which can happen until the TCP retry interval exceeds it.
        let wait = Wait::up_to(Duration::from_secs(110)).every(Duration::from_millis(200));
        while is_established(sent.port(), server.port) {
            wait.retry("still open").await;
        }
    };

    tokio::select! {
        () = pour => {}
        () = gone => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_the_server_reads_no_requests_until_the_client_reads_its_empty_responses() {
    const BATCH: usize = 100;
    let server = Server::with_recorded_config("http.yml");
    let connection = ClientSettings::named(server.port, "unknown")
        .connect()
        .await;
    let (reader, mut writer) = tokio::io::split(connection.expect("connect").stream);
    // The padding lets fewer requests fill the socket buffers.
    let request = format!(
        "GET /v1/live HTTP/1.1\r\nHost: x\r\nX-Padding: {:0200}\r\n\r\n",
        0
    );
    let (batch, before) = (request.repeat(BATCH), server.anonymous_bytes());
    let mut sent = 0;
    let unsent = loop {
        let mut unsent = batch.as_bytes();
        sent += BATCH;
        // Stay below the timeout for a request head: the server may have stopped reading within one.
        match timeout(Duration::from_secs(2), writer.write_all_buf(&mut unsent)).await {
            Ok(written) => written.expect("an open connection"),
            Err(_elapsed) => break unsent,
        }
        let growth = server.anonymous_bytes().saturating_sub(before);
        assert!(growth < 64 << 20, "{growth} bytes after {sent} requests");
    };

    let send_the_rest = async {
        writer.write_all(unsent).await.expect("an open connection");
        writer.flush().await.expect("an open connection");
    };
    let read_all_responses = async {
        let (mut lines, mut received) = (BufReader::new(reader).lines(), 0);
        while received < sent {
            let line = lines.next_line().await.expect("an open connection");
            received += usize::from(line.expect("more responses") == "HTTP/1.1 200 OK");
        }
    };
    let finished = timeout(WAIT_TIMEOUT, async {
        tokio::join!(send_the_rest, read_all_responses)
    });
    finished.await.expect("each request gets a response");
}

/// Returns whether the server's side of a connection is established, according to `/proc/net/tcp`.
fn is_established(client: u16, server: u16) -> bool {
    let table = std::fs::read_to_string("/proc/net/tcp").expect("table");
    table.lines().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let ends = |address: &str, port: u16| address.ends_with(&format!(":{port:04X}"));
        matches!(fields[..], [_, local, remote, "01", ..] if ends(local, server) && ends(remote, client))
    })
}

/// If a closed HTTP/2 flow-control window blocks a response, the server resets the stream after a timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_closed_flow_control_window_resets_the_stream() {
    let server = Server::with_recorded_config("http.yml");
    let mut raw = RawH2::connect(&ClientSettings::named(server.port, "admin"))
        .await
        .expect("connect");

    // SETTINGS_INITIAL_WINDOW_SIZE (4) of zero.
    let closed = frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]);
    let request = request_block("GET", "/v1/metrics");
    let open = frame(HEADERS, END_HEADERS | END_STREAM, 1, &request);
    raw.send(&[closed, frame(SETTINGS, 1, 0, &[]), open].concat())
        .await
        .expect("send");

    let deadline = Instant::now() + WAIT_TIMEOUT;
    let ended = loop {
        match raw.next(deadline).await {
            Ok(Frame {
                kind: RST_STREAM,
                stream: 1,
                ..
            }) => break Ok(()),
            Ok(_) => {}
            Err(end) => break Err(end),
        }
    };
    assert_eq!(
        ended,
        Ok(()),
        "no reset of the stream within {WAIT_TIMEOUT:?}"
    );
}
