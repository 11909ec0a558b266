//! Tests malicious clients: slow, malformed, oversized and flooding. The server's memory must stay bounded, and it must
//! keep serving well-behaved clients.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::harness::clients::frames::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, Frame, GO_AWAY, HEADERS, PING, RST_STREAM, RawH2,
    SETTINGS, frame, header_block, request_block,
};
use crate::harness::clients::load::BackgroundClient;
use crate::harness::http::{ClientSettings, ConnectionEnd, Request};
use crate::harness::server::{Server, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, pace, poll};

/// Maximum growth of resident memory during an attack, in bytes.
const GROWTH_LIMIT: u64 = 32 * 1024 * 1024;
/// Maximum latency for a well-behaved client while an attack keeps the machine busy.
const SERVED_WITHIN: Duration = Duration::from_secs(15);

fn start_background_client(server: &Server) -> BackgroundClient {
    let request = Request::new("PUT", "/v1/key/generate/predefined-key").body("{}");
    BackgroundClient::start(ClientSettings::named(server.port, "admin"), request)
}

/// Sends some traffic of every kind, so that one-time allocations don't count as growth.
async fn warm_up(server: &Server) {
    let admin = ClientSettings::named(server.port, "admin");
    let encrypt = Request::new("PUT", "/v1/key/encrypt/predefined-key").body("{}");
    let mut clients = JoinSet::new();
    for _ in 0..16 {
        let (admin, encrypt) = (admin.clone(), encrypt.clone());
        clients.spawn(async move {
            for _ in 0..4 {
                assert_eq!(admin.request(&encrypt).await.expect("warm up").status, 200);
                assert_eq!(
                    admin.h2_request(&encrypt).await.expect("warm up").status,
                    200
                );
            }
        });
    }
    clients.join_all().await;
}

/// Runs `attack`, and asserts that the server's memory stays bounded and that a well-behaved client is served.
async fn assert_withstands<T>(server: &Server, what: &str, attack: impl Future<Output = T>) -> T {
    let before = server.resident_bytes();
    let witness = start_background_client(server);

    let mut highest = before;
    let mut attack = std::pin::pin!(attack);
    let outcome = loop {
        tokio::select! {
            outcome = &mut attack => break outcome,
            () = pace(Duration::from_millis(50)) => highest = highest.max(server.resident_bytes()),
        }
    };
    highest = highest.max(server.resident_bytes());
    witness.assert_served(what, SERVED_WITHIN).await;

    let growth = highest - before;
    eprintln!(
        "{what}: {} KiB before, {} KiB more at most",
        before / 1024,
        growth / 1024
    );
    assert!(
        growth < GROWTH_LIMIT,
        "{what}: grew by {} MiB",
        growth / 1024 / 1024
    );
    outcome
}

// ---------------------------------------------------------------------------- HTTP/1.1 and TLS

/// Raises the open file limit, because the test and its servers hold many sockets.
fn allow_many_sockets() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).expect("limit of open files");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_five_hundred_slow_header_connections_do_not_keep_a_good_client_out() {
    allow_many_sockets();
    let server = Server::with_two_workers(recorded_config("http.yml"));
    let dial = ClientSettings::named(server.port, "unknown");

    let mut slow = JoinSet::new();
    for number in 0..500 {
        let dial = dial.clone();
        slow.spawn(async move {
            // Stagger the connections: 500 handshakes are expensive for the client too.
            pace(Duration::from_millis(number * 4)).await;
            let mut connection = match dial.connect().await {
                Ok(connection) => connection,
                Err(ConnectionEnd::Open) => return Err("no handshake".to_owned()),
                // Refusing the connection is also a valid defense.
                Err(_) => return Ok(()),
            };

            connection
                .send(b"GET /version HTTP/1.1\r\nHost: x\r\nX-Slow: ")
                .await;
            let (answers, end) = connection
                .read_all(Instant::now() + Duration::from_secs(25))
                .await;
            match (end, answers.iter().all(|answer| answer.status == 408)) {
                (ConnectionEnd::Open, _) => Err("still open after 25 s".to_owned()),
                (_, true) => Ok(()),
                (end, false) => Err(format!("{end} {answers:?}")),
            }
        });
    }

    let witness = start_background_client(&server);
    let ended = slow.join_all().await;
    witness
        .assert_served("500 slow clients", SERVED_WITHIN)
        .await;

    let wrong: Vec<String> = ended.into_iter().filter_map(Result::err).collect();
    assert!(
        wrong.is_empty(),
        "{} slow clients: {:?}",
        wrong.len(),
        &wrong[..wrong.len().min(5)]
    );
}

/// The header timeout applies to the whole request head, so sending one byte at a time doesn't extend it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_trickle_of_header_bytes_does_not_extend_the_timeout() {
    let server = Server::with_two_workers(recorded_config("http.yml"));
    let mut connection = ClientSettings::named(server.port, "unknown")
        .connect()
        .await
        .expect("connect");

    let began = Instant::now();
    connection
        .send(b"GET /version HTTP/1.1\r\nHost: x\r\nX-Slow: ")
        .await;
    let end = loop {
        connection.send(b"a").await;
        match connection
            .read_head(Instant::now() + Duration::from_millis(300))
            .await
        {
            Err(ConnectionEnd::Open) if began.elapsed() < Duration::from_secs(20) => {}
            other => break other,
        }
    };

    let closed = match &end {
        Ok(answer) => answer.status == 408,
        Err(end) => *end != ConnectionEnd::Open,
    };
    assert!(closed, "{end:?} after {:?}", began.elapsed());
}

/// Connects without TLS and sends `bytes`. Succeeds if the server closes the connection within `limit`.
fn closes_after(address: SocketAddr, bytes: &[u8], limit: Duration) -> Result<(), String> {
    let mut socket = TcpStream::connect(address).map_err(|error| error.to_string())?;
    socket
        .set_read_timeout(Some(limit))
        .map_err(|error| error.to_string())?;
    let _ = socket.write_all(bytes);
    let mut sink = [0u8; 1024];
    loop {
        match socket.read(&mut sink) {
            Ok(0) => return Ok(()),
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return Ok(()),
            Err(error) => return Err(format!("{error} after {limit:?}")),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_garbage_instead_of_a_handshake_closes_the_connection() {
    allow_many_sockets();
    let server = Server::with_two_workers(recorded_config("http.yml"));
    let inputs: [&[u8]; 6] = [
        b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n",
        &[0xff; 4096],
        // A TLS record whose length exceeds the maximum.
        &[22, 3, 1, 0xff, 0xff, 1, 0, 0, 0],
        // A truncated ClientHello.
        &[22, 3, 1, 0, 5, 1, 0, 0, 1, 3],
        // An alert, and a record of an unknown type.
        &[21, 3, 3, 0, 2, 2, 40],
        &[99, 3, 3, 0, 1, 0],
    ];

    let address = server.address();
    let witness = start_background_client(&server);
    let mut clients = JoinSet::new();
    for number in 0..120 {
        let input = inputs[number % inputs.len()].to_vec();
        clients.spawn_blocking(move || closes_after(address, &input, Duration::from_secs(25)));
    }
    // Connections that never send anything.
    for _ in 0..60 {
        clients.spawn_blocking(move || closes_after(address, &[], Duration::from_secs(25)));
    }

    let ended = clients.join_all().await;
    witness
        .assert_served("garbage handshakes", SERVED_WITHIN)
        .await;
    let wrong: Vec<String> = ended.into_iter().filter_map(Result::err).collect();
    assert!(
        wrong.is_empty(),
        "{} not closed: {:?}",
        wrong.len(),
        wrong.first()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_oversized_heads_are_refused() {
    let server = Server::with_two_workers(recorded_config("http.yml"));
    warm_up(&server).await;
    let dial = ClientSettings::named(server.port, "unknown");

    let filler = "a".repeat(4 * 1024 * 1024);
    let heads = [
        (
            "one long header",
            format!("GET /version HTTP/1.1\r\nHost: x\r\nX-A: {filler}\r\n\r\n"),
        ),
        (
            "a long target",
            format!("GET /{filler} HTTP/1.1\r\nHost: x\r\n\r\n"),
        ),
        (
            "many headers",
            format!(
                "GET /version HTTP/1.1\r\nHost: x\r\n{}\r\n",
                "X-A: b\r\n".repeat(400_000)
            ),
        ),
    ];

    let attack = async {
        for (what, head) in heads {
            let mut connection = dial.connect().await.expect("connect");
            let deadline = Instant::now() + WAIT_TIMEOUT;
            let sent = tokio::time::timeout_at(deadline, connection.send(head.as_bytes())).await;
            match connection.read_head(deadline).await {
                Ok(answer) => assert!((400..500).contains(&answer.status), "{what}: {answer:?}"),
                Err(end) => assert_ne!(
                    end,
                    ConnectionEnd::Open,
                    "{what}: neither answer nor end, {sent:?}"
                ),
            }
        }
    };
    assert_withstands(&server, "oversized heads", attack).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_stalled_body_fails_at_the_route_timeout() {
    let route = "api:\n  /v1/key/encrypt/:\n    timeout: 2s\npolicy:\n";
    let config = recorded_config("http.yml").replace("policy:\n", route);
    let server = Server::with_two_workers(&config);
    let heads = [
        "Content-Length: 1000\r\n\r\n{\"plaintext\":",
        "Transfer-Encoding: chunked\r\n\r\n5\r\n{\"pla\r\n",
    ];
    let dial = ClientSettings::named(server.port, "admin");

    for head in heads {
        let mut connection = dial.connect().await.expect("connect");
        let began = Instant::now();
        let text = format!("PUT /v1/key/encrypt/predefined-key HTTP/1.1\r\nHost: x\r\n{head}");
        connection.send(text.as_bytes()).await;
        let (answers, end) = connection.read_all(began + Duration::from_secs(12)).await;

        let refused = answers.iter().all(|answer| answer.status >= 400);
        let waited = began.elapsed();
        assert!(
            refused && end != ConnectionEnd::Open,
            "{head:?}: {answers:?} {end} after {waited:?}"
        );
        assert!(
            waited >= Duration::from_millis(1500),
            "{head:?}: given up after {waited:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_endless_bodies_are_cut_at_the_limit() {
    let server = Server::with_two_workers(recorded_config("http.yml"));
    warm_up(&server).await;
    let mut request =
        Request::new("PUT", "/v1/key/encrypt/predefined-key").body(vec![b'a'; 16 * 1024 * 1024]);
    let requests = [true, false].map(|chunked| {
        request.chunked = chunked;
        Arc::new(request.encode())
    });

    let attack = async {
        let mut clients = JoinSet::new();
        for number in 0..16 {
            let name = if number % 2 == 0 { "admin" } else { "unknown" };
            let dial = ClientSettings::named(server.port, name);
            let request = Arc::clone(&requests[number / 2 % 2]);
            clients.spawn(async move {
                let mut connection = dial.connect().await.expect("a connection");
                match connection.exchange_encoded(&request).await {
                    Ok(answer) => assert!((400..500).contains(&answer.status), "{answer:?}"),
                    Err(end) => assert_ne!(end, ConnectionEnd::Open, "neither answer nor end"),
                }
            });
        }
        clients.join_all().await;
    };

    assert_withstands(&server, "endless bodies", attack).await;
}

// ------------------------------------------------------------------------------------- HTTP/2

/// Routes to flood: one that reads a body, both log streams, one without authentication, and one that doesn't exist.
const ROUTES: [(&str, &str); 5] = [
    ("PUT", "/v1/key/encrypt/predefined-key"),
    ("GET", "/v1/log/audit"),
    ("GET", "/v1/log/error"),
    ("GET", "/version"),
    ("PUT", "/v1/nowhere"),
];

/// Tracks the volume of a flood, which continues until it is large enough to be meaningful.
struct FloodVolumeTracker {
    began: Instant,
    connections: AtomicUsize,
    bytes: AtomicUsize,
}

impl FloodVolumeTracker {
    /// Maximum duration of one connection. After this time, the flood ends as soon as it is large enough.
    const CONNECTION_DURATION_MAX: Duration = Duration::from_secs(4);
    const LIMIT: Duration = Duration::from_secs(60);

    fn new() -> Self {
        Self {
            began: Instant::now(),
            connections: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
        }
    }

    fn exceeds(&self, connections: usize, bytes: usize) -> bool {
        self.connections.load(Ordering::Relaxed) > connections
            || self.bytes.load(Ordering::Relaxed) > bytes
    }

    /// Returns whether the flood has sent enough bytes, or opened enough connections, for the test to be meaningful.
    fn is_large_enough(&self) -> bool {
        self.exceeds(20, 1_000_000)
    }

    fn is_over(&self) -> bool {
        let is_plenty = self.exceeds(60, 64_000_000);
        let is_late =
            self.began.elapsed() > Self::CONNECTION_DURATION_MAX && self.is_large_enough();
        is_plenty || is_late || self.began.elapsed() > Self::LIMIT
    }

    /// Sends `opening` and then the numbered `blocks`, reconnecting whenever the server closes the connection.
    async fn send_blocks(
        &self,
        dial: &ClientSettings,
        opening: &[u8],
        blocks: impl Fn(u32) -> Option<Vec<u8>>,
    ) {
        while !self.is_over() {
            let Ok(mut raw) = RawH2::connect(dial).await else {
                continue;
            };
            self.connections.fetch_add(1, Ordering::Relaxed);
            if raw.send(opening).await.is_err() {
                continue;
            }

            let mut number = 0;
            let next = || {
                let block = (!self.is_over()).then(|| blocks(number)).flatten()?;
                number += 1;
                self.bytes.fetch_add(block.len(), Ordering::Relaxed);
                Some(block)
            };
            raw.flood(next, Instant::now() + Self::CONNECTION_DURATION_MAX)
                .await;
        }
    }

    fn assert_was_large_enough(&self, what: &str) {
        eprintln!(
            "{what}: {:?} connections, {:?} bytes in {:?}",
            self.connections,
            self.bytes,
            self.began.elapsed()
        );
        assert!(self.is_large_enough(), "{what}: no flood");
    }
}

/// Opens `streams` requests whose bodies never end, and sends empty DATA frames on them. Reconnects whenever the server
/// closes the connection.
async fn flood_with_empty_data(
    flood: &FloodVolumeTracker,
    dial: &ClientSettings,
    routes: &[(&str, &str)],
    streams: u32,
) {
    let mut opening = frame(SETTINGS, 1, 0, &[]);
    for number in 0..streams {
        let (method, path) = routes[usize::try_from(number).expect("fits") % routes.len()];
        let head = request_block(method, path);
        opening.extend(frame(HEADERS, END_HEADERS, 1 + 2 * number, &head));
    }
    let block: Vec<u8> = (0..1600)
        .flat_map(|number| frame(DATA, 0, 1 + 2 * (number % streams), &[]))
        .collect();
    flood
        .send_blocks(dial, &opening, |_| Some(block.clone()))
        .await;
}

/// Runs all variants of the empty DATA flood as one kind of client.
async fn assert_withstands_floods(
    config: &str,
    who: &str,
    dial: impl Fn(&Server) -> ClientSettings,
) {
    let server = Server::with_two_workers(recorded_config(config));
    warm_up(&server).await;

    for (method, path) in ROUTES {
        let what = format!("empty DATA as {who}: {method} {path}, one connection, one stream");
        let (flood, dial, routes) = (FloodVolumeTracker::new(), dial(&server), [(method, path)]);
        let attack = flood_with_empty_data(&flood, &dial, &routes, 1);
        assert_withstands(&server, &what, attack).await;
        flood.assert_was_large_enough(&what);
    }

    for (connections, streams) in [(1, 32), (8, 1), (8, 16)] {
        let what = format!("empty DATA as {who}: {connections} connections, {streams} streams");
        let flood = Arc::new(FloodVolumeTracker::new());
        let attack = async {
            let mut clients = JoinSet::new();
            for number in 0..connections {
                let mut routes = ROUTES;
                routes.rotate_left(number % ROUTES.len());
                let (flood, dial) = (Arc::clone(&flood), dial(&server));
                clients.spawn(async move {
                    flood_with_empty_data(&flood, &dial, &routes, streams).await;
                });
            }
            clients.join_all().await;
        };

        assert_withstands(&server, &what, attack).await;
        flood.assert_was_large_enough(&what);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_empty_data_floods_from_an_admin_are_withstood() {
    assert_withstands_floods("http.yml", "admin", |server| {
        ClientSettings::named(server.port, "admin")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_empty_data_floods_from_an_unknown_identity_are_withstood() {
    let dial = |server: &Server| ClientSettings::named(server.port, "unknown");
    assert_withstands_floods("http.yml", "unknown", dial).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_empty_data_floods_without_a_certificate_are_withstood() {
    let dial = |server: &Server| ClientSettings::anonymous(server.port);
    assert_withstands_floods("http-skip.yml", "nobody", dial).await;
}

/// Generates the frames of one attack: returns the block with the given number on a connection.
type AttackFrameGenerator = fn(u32) -> Option<Vec<u8>>;

/// Returns the stream IDs for a block of 200 requests, or `None` when the IDs run out after a few million blocks.
fn streams(block: u32) -> Option<impl Iterator<Item = u32>> {
    let first = block.checked_mul(400)?.checked_add(1)?;
    (first < 0x7fff_f000).then(|| (0..200).map(move |number| first + 2 * number))
}

fn open(stream: u32, flags: u8) -> Vec<u8> {
    let block = request_block("PUT", "/v1/key/encrypt/predefined-key");
    frame(HEADERS, END_HEADERS | flags, stream, &block)
}

const FRAME_ATTACKS: [(&str, AttackFrameGenerator); 7] = [
    ("rapid reset", |block| {
        let cancel = 8u32.to_be_bytes();
        let pair = |stream| [open(stream, 0), frame(RST_STREAM, 0, stream, &cancel)].concat();
        Some(streams(block)?.flat_map(pair).collect())
    }),
    ("streams that stay open", |block| {
        Some(streams(block)?.flat_map(|s| open(s, 0)).collect())
    }),
    ("requests without reading", |block| {
        Some(
            streams(block)?
                .flat_map(|stream| open(stream, END_STREAM))
                .collect(),
        )
    }),
    ("endless CONTINUATION", |block| {
        let filler = header_block(&[("x-filler", &"a".repeat(8000))]);
        match block {
            0 => Some(frame(HEADERS, 0, 1, &request_block("GET", "/version"))),
            _ => Some(frame(CONTINUATION, 0, 1, &filler)),
        }
    }),
    ("empty CONTINUATION", |block| match block {
        0 => Some(frame(HEADERS, 0, 1, &request_block("GET", "/version"))),
        _ => Some(frame(CONTINUATION, 0, 1, &[]).repeat(500)),
    }),
    ("PING", |_| Some(frame(PING, 0, 0, &[1; 8]).repeat(500))),
    ("SETTINGS", |_| Some(frame(SETTINGS, 0, 0, &[]).repeat(500))),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_floods_of_other_frames_are_withstood() {
    let server = Server::with_two_workers(recorded_config("http.yml"));
    warm_up(&server).await;
    let dial = ClientSettings::named(server.port, "unknown");
    for (name, abuse) in FRAME_ATTACKS {
        let what = format!("flood: {name}");
        let flood = FloodVolumeTracker::new();
        assert_withstands(&server, &what, flood.send_blocks(&dial, &[], abuse)).await;
        flood.assert_was_large_enough(&what);
    }
}

/// Reads until the server closes the connection or `limit` has passed. Returns the last frame of type `kind` and how
/// the reading ended.
async fn until_closed(
    raw: &mut RawH2,
    kind: u8,
    limit: Duration,
) -> (Option<Frame>, ConnectionEnd) {
    let deadline = Instant::now() + limit;
    let mut seen = None;
    loop {
        match raw.next(deadline).await {
            Ok(frame) if frame.kind == kind => seen = Some(frame),
            Ok(_) => {}
            Err(end) => return (seen, end),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_broken_frames_end_the_connection() {
    let server = Server::with_two_workers(recorded_config("http.yml"));
    let dial = ClientSettings::named(server.port, "admin");
    let broken = [
        ("DATA on stream 0", frame(DATA, 0, 0, b"x")),
        ("HEADERS on an even stream", open_on(2)),
        (
            "a frame that is too large",
            frame(DATA, 0, 1, &vec![0; 100_000]),
        ),
        (
            "a header block that is none",
            frame(HEADERS, END_HEADERS, 1, &[0xff; 40]),
        ),
        (
            "CONTINUATION without HEADERS",
            frame(CONTINUATION, END_HEADERS, 1, &[]),
        ),
    ];

    for (what, bytes) in broken {
        let mut raw = RawH2::connect(&dial).await.expect("connect");
        let _ = raw.send(&bytes).await;
        let (go_away, end) = until_closed(&mut raw, GO_AWAY, Duration::from_secs(10)).await;
        let told = go_away.is_some_and(|frame| frame.stream == 0 && frame.flags == 0);
        assert!(told || end != ConnectionEnd::Open, "{what}: {end}");
    }

    assert_eq!(dial.get("/v1/status").await.expect("status").status, 200);
}

fn open_on(stream: u32) -> Vec<u8> {
    frame(
        HEADERS,
        END_HEADERS | END_STREAM,
        stream,
        &request_block("GET", "/version"),
    )
}

/// A well-formed request made of raw frames gets a normal response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_in_raw_frames_gets_a_response() {
    let server = Server::with_recorded_config("http.yml");
    let mut raw = RawH2::connect(&ClientSettings::named(server.port, "admin"))
        .await
        .expect("connect");

    raw.send(&[frame(SETTINGS, 1, 0, &[]), open_on(1)].concat())
        .await
        .expect("send");

    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut body = Vec::new();
    loop {
        let frame = raw.next(deadline).await.expect("frame");
        if frame.stream == 1 && frame.kind == DATA {
            body.extend_from_slice(&frame.payload);
        }
        if frame.stream == 1 && frame.flags & END_STREAM != 0 {
            break;
        }
    }

    let json: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
    assert!(json["version"].is_string(), "{json}");
    assert!(
        poll(Duration::from_secs(1), || server
            .stderr()
            .contains("panicked")
            .then_some(()))
        .is_none()
    );
}
