//! Tests the timeouts for responses that a client doesn't accept.

use std::time::Duration;

use tokio::time::Instant;

use crate::harness::clients::frames::{
    END_HEADERS, END_STREAM, Frame, HEADERS, RST_STREAM, RawH2, SETTINGS, frame, request_block,
};
use crate::harness::http::ClientSettings;
use crate::harness::server::Server;
use crate::harness::wait::{WAIT_TIMEOUT, pace};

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
        let _ = tokio::io::AsyncWriteExt::write_all(&mut deaf.stream, requests.as_bytes()).await;
        std::future::pending::<()>().await;
    };
    let gone = async {
        // Allow several times the server's write timeout. The timeout restarts whenever the kernel's buffers accept
        // more data, which can happen until the TCP retry interval exceeds it.
        let deadline = Instant::now() + Duration::from_secs(110);
        while is_established(sent.port(), server.port) {
            assert!(Instant::now() < deadline, "still open");
            pace(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        () = pour => {}
        () = gone => {}
    }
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
