//! Tests against real sockets: the server receives exactly the lines of the file, and lost lines
//! are counted.
//!
//! Most tests send lines that consist of a number, so that the receiver can check which lines have
//! arrived. `fixture.send(3..6, 1)` sends the lines 3, 4 and 5, padded to a length of 1. Each test
//! passes its own numbers to `address`, so that the tests can run at the same time.

use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::Mutex;

use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::testing::polling;
use keswick_telemetry::error_log::testing::run_with_subscriber;
use keswick_telemetry::metrics::{Format, Metrics, NodeStats};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use socket2::SockRef;
use tempfile::NamedTempFile;

use super::*;
use crate::audit::settings::Mode;
use crate::audit::tests::{TestLog, audit_metrics, write_one};
use crate::audit::writer;

const TIMEOUT: Duration = Duration::from_secs(30);
const FAILURE_MESSAGE: &str = "failed to send audit records to the syslog server";
const RECOVERY_MESSAGE: &str = "syslog server reachable again; resuming audit records";
/// A word that occurs in every log message of the sender thread.
const ANY_MESSAGE: &str = "audit";

/// Returns a loopback address that is unique to this process, so that no other test takes it while
/// the server is down.
fn address(number: u8) -> String {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    format!("127.{high}.{low}.{number}:1514")
}

fn settings(target: SyslogTarget) -> SyslogSettings {
    SyslogSettings {
        target,
        app_name: "kes".to_owned(),
    }
}

fn unix_server(path: &Path) -> UnixDatagram {
    let server = UnixDatagram::bind(path).expect("a socket");
    server.set_read_timeout(Some(TIMEOUT)).expect("a limit");
    server
}

fn udp_server(address: &str) -> UdpSocket {
    let server = UdpSocket::bind(address).expect("a socket");
    server.set_read_timeout(Some(TIMEOUT)).expect("a limit");
    server
}

fn tcp_server(address: &str) -> TcpListener {
    let server = TcpListener::bind(address).expect("a socket");
    SockRef::from(&server)
        .set_read_timeout(Some(TIMEOUT))
        .expect("a limit");
    server
}

fn accept(server: &TcpListener) -> TcpStream {
    let (stream, _) = server.accept().expect("a connection");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a limit");
    stream
}

/// Returns a TLS server configuration for `host`, and a file with its certificate.
fn tls_server(host: &str) -> (Arc<ServerConfig>, NamedTempFile) {
    let certified = rcgen::generate_simple_self_signed([host.to_owned()]).expect("a certificate");
    let file = NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), certified.cert.pem()).expect("written");
    let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(
            vec![certified.cert.der().clone()],
            PrivateKeyDer::Pkcs8(key),
        )
        .expect("a certificate and its key");
    (Arc::new(config), file)
}

fn accept_tls(server: &TcpListener, config: &Arc<ServerConfig>) -> impl BufRead + use<> {
    let session = ServerConnection::new(Arc::clone(config)).expect("a session");
    BufReader::new(StreamOwned::new(session, accept(server)))
}

/// Receives one datagram with `receive`.
fn datagram(receive: impl Fn(&mut [u8]) -> io::Result<usize>) -> Vec<u8> {
    let mut message = vec![0; 1 << 16];
    let length = receive(&mut message).expect("a datagram");
    message.truncate(length);
    message
}

/// Reads the next length-prefixed message. Returns `None` if the connection is closed.
fn frame(stream: &mut impl BufRead) -> Option<Vec<u8>> {
    let mut length = Vec::new();
    stream.read_until(b' ', &mut length).ok()?;
    length.pop()?;
    let length = String::from_utf8(length).expect("a length");
    let mut message = vec![0; length.parse().expect("a length")];
    stream.read_exact(&mut message).ok()?;
    Some(message)
}

/// Checks the syslog header of `message` and returns the line that follows it. A message looks like
/// `<110>1 2025-11-25T11:05:00.000005Z node1 kes PID audit - LINE`.
fn line_of(message: &[u8]) -> &str {
    let text = std::str::from_utf8(message).expect("UTF-8");
    let parts: Vec<&str> = text.splitn(8, ' ').collect();
    let [priority_and_version, time, header @ .., line] = &parts[..] else {
        panic!("{text}");
    };
    assert_eq!(*priority_and_version, "<110>1");
    assert!(Timestamp::parse_rfc3339(time).is_some(), "{time}");
    // RFC 5424 allows at most six digits for the fraction of a second.
    let digits = time.split_once('.').map_or("", |(_, digits)| digits);
    assert!(digits.trim_end_matches('Z').len() <= 6, "{time}");
    let process = std::process::id().to_string();
    assert_eq!(header, ["node1", "kes", &process, "audit", "-"]);
    line
}

/// Writes an audit log and asserts that `receive` yields the same lines.
async fn assert_copied(target: SyslogTarget, mut receive: impl FnMut() -> Vec<u8>) {
    let log = TestLog::new();
    let (metrics, log_metrics) = audit_metrics();
    let mut log_settings = log.audit_log_settings(Mode::Required);
    log_settings.syslog = Some(settings(target));
    let exit_guard = ActorExitGuard::new("audit log", |_| {});
    let audit_log =
        writer::start(log_settings, |_| None, log_metrics, exit_guard).expect("started");
    for number in 0..50 {
        write_one(&audit_log, number).await.expect("written");
    }
    audit_log.close(TIMEOUT).await;
    let file = String::from_utf8(log.text()).expect("UTF-8");
    // The file has at least a header, the 50 records and a `close` line.
    assert!(file.lines().count() >= 52, "{file}");
    for line in file.lines() {
        assert_eq!(line_of(&receive()), line);
    }
    assert_eq!(lost(&metrics), 0);
}

#[tokio::test]
async fn every_line_arrives_as_it_is_in_the_file_over_each_transport() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("log");
    let server = unix_server(&path);
    assert_copied(SyslogTarget::Unix(path), || datagram(|to| server.recv(to))).await;

    let server = udp_server(&address(1));
    let target = SyslogTarget::Udp(address(1));
    assert_copied(target, || datagram(|to| server.recv(to))).await;

    let server = tcp_server(&address(1));
    let mut stream = None;
    let mut next = || frame(stream.get_or_insert_with(|| BufReader::new(accept(&server))));
    let target = SyslogTarget::Tcp(address(1));
    assert_copied(target, || next().expect("a message")).await;
    assert_eq!(frame(&mut stream.expect("a connection")), None, "no more");

    let server = tcp_server("127.0.0.1:0");
    let (config, ca) = tls_server("localhost");
    let mut stream = None;
    let mut next = || frame(stream.get_or_insert_with(|| accept_tls(&server, &config)));
    let target = SyslogTarget::Tls {
        // On most hosts, `localhost` also resolves to an address on which nothing listens.
        address: format!("localhost:{}", server.local_addr().expect("bound").port()),
        ca: Some(ca.path().to_owned()),
    };
    assert_copied(target, || next().expect("a message")).await;
    assert_eq!(frame(&mut stream.expect("a connection")), None, "no more");
}

/// Returns the number of lines that the metrics count as lost.
fn lost(metrics: &Metrics) -> u64 {
    let text = metrics
        .snapshot(&NodeStats::default())
        .render(Format::Text)
        .expect("metrics");
    text.lines()
        .find_map(|line| line.strip_prefix("kes_audit_syslog_lost "))
        .expect("the figure")
        .parse()
        .expect("a number")
}

/// Test fixture that sends numbered lines and captures the sender thread's log.
struct SyslogFixture {
    syslog: Syslog,
    metrics: Metrics,
    log: NamedTempFile,
}

impl SyslogFixture {
    fn start(target: SyslogTarget, timeout: Duration) -> Self {
        let (metrics, log_metrics) = audit_metrics();
        let timing = SenderTiming {
            timeout,
            reconnect: Duration::from_millis(20),
        };
        let (syslog, sender) = Syslog::new(settings(target), "node1", log_metrics, timing);
        let log = NamedTempFile::new().expect("a file");
        let subscriber = tracing_subscriber::fmt()
            .with_writer(Mutex::new(log.reopen().expect("a file")))
            .with_ansi(false)
            .finish();
        std::thread::spawn(|| run_with_subscriber(subscriber, || sender.run()));
        Self {
            syslog,
            metrics,
            log,
        }
    }

    /// Sends a batch with one line per number, zero-padded to `length`.
    fn send(&self, numbers: std::ops::Range<usize>, length: usize) {
        let lines: String = numbers.map(|n| format!("{n:0length$}\n")).collect();
        self.syslog.send(lines.as_bytes());
    }

    fn count_logged(&self, message: &str) -> usize {
        let text = std::fs::read_to_string(self.log.path()).expect("the log");
        text.matches(message).count()
    }

    #[track_caller]
    fn wait_until_logged(&self, message: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while self.count_logged(message) == 0 {
            assert!(Instant::now() < deadline, "not logged: {message}");
            polling::pause_thread();
        }
    }
}

fn number_of(message: &[u8]) -> usize {
    line_of(message).parse().expect("a number")
}

#[test]
fn a_line_too_long_for_a_datagram_is_the_only_one_lost() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("log");
    let unix = unix_server(&path);
    let udp = udp_server(&address(2));
    let from_unix = || datagram(|to| unix.recv(to));
    let from_udp = || datagram(|to| udp.recv(to));
    let cases: [(_, &dyn Fn() -> Vec<u8>); 2] = [
        (SyslogTarget::Unix(path), &from_unix),
        (SyslogTarget::Udp(address(2)), &from_udp),
    ];

    for (target, receive) in cases {
        let fixture = SyslogFixture::start(target, TIMEOUT);
        for batch in [0, 2] {
            let long = "x".repeat(1 << 20);
            let lines = format!("{batch}\n{long}\n{}\n", batch + 1);
            fixture.syslog.send(lines.as_bytes());
        }

        for number in 0..4 {
            assert_eq!(number_of(&receive()), number);
        }
        assert_eq!(lost(&fixture.metrics), 2);
        assert_eq!(fixture.count_logged("too long"), 1);
        assert_eq!(fixture.count_logged(FAILURE_MESSAGE), 0);
    }
}

/// Servers and load balancers close idle connections.
#[test]
fn no_line_is_lost_when_the_server_closes_an_idle_connection() {
    let server = tcp_server(&address(3));
    let fixture = SyslogFixture::start(SyslogTarget::Tcp(address(3)), TIMEOUT);
    for number in 0..5 {
        fixture.send(number..number + 1, 1);
        let mut stream = BufReader::new(accept(&server));
        assert_eq!(number_of(&frame(&mut stream).expect("a line")), number);
        // The server closes the connection.
        drop(stream);
    }
    assert_eq!(lost(&fixture.metrics), 0);
    assert_eq!(fixture.count_logged(ANY_MESSAGE), 0);

    let server = tcp_server(&address(4));
    let (config, ca) = tls_server(address(4).trim_end_matches(":1514"));
    let target = SyslogTarget::Tls {
        address: address(4),
        ca: Some(ca.path().to_owned()),
    };
    let fixture = SyslogFixture::start(target, TIMEOUT);
    for number in 0..5 {
        fixture.send(number..number + 1, 1);
        let mut stream = accept_tls(&server, &config);
        assert_eq!(number_of(&frame(&mut stream).expect("a line")), number);
        // The server closes the connection.
        drop(stream);
    }
    assert_eq!(lost(&fixture.metrics), 0);
    assert_eq!(fixture.count_logged(ANY_MESSAGE), 0);
}

/// The lines that [`assert_queued_during_outage`] sends while the server restarts.
const LINES_DURING_RESTART: std::ops::Range<usize> = 6..20;

/// Tests a server that is down at first, starts, stops, and starts again. Returns how many of the
/// [`LINES_DURING_RESTART`] it missed.
fn assert_queued_during_outage<S>(
    target: SyslogTarget,
    serve: impl Fn() -> S,
    receive: impl Fn(&mut S) -> Vec<u8>,
) -> usize {
    let fixture = SyslogFixture::start(target, TIMEOUT);

    // Lines that are sent before the server starts arrive afterwards.
    fixture.send(0..3, 1);
    fixture.wait_until_logged(FAILURE_MESSAGE);
    fixture.send(3..6, 1);
    let mut server = serve();
    for number in 0..6 {
        assert_eq!(number_of(&receive(&mut server)), number);
    }
    fixture.wait_until_logged(RECOVERY_MESSAGE);

    // The server restarts. It may miss the first lines, but gets all lines from `next` on.
    drop(server);
    fixture.send(LINES_DURING_RESTART, 1);
    let mut server = serve();
    let next = number_of(&receive(&mut server));
    for number in next + 1..LINES_DURING_RESTART.end {
        assert_eq!(number_of(&receive(&mut server)), number);
    }
    fixture.send(20..21, 1);
    assert_eq!(number_of(&receive(&mut server)), 20);

    // The second outage is not logged, because it is within a minute of the first.
    assert_eq!(
        (
            fixture.count_logged(FAILURE_MESSAGE),
            fixture.count_logged(RECOVERY_MESSAGE)
        ),
        (1, 1)
    );

    // UDP reports one refusal, however many datagrams the server has missed.
    let missed_lines = next - LINES_DURING_RESTART.start;
    assert_eq!(lost(&fixture.metrics), u64::from(missed_lines > 0));
    missed_lines
}

#[test]
fn lines_are_queued_while_the_server_is_unreachable() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("log");
    let serve = || {
        // Remove the socket file of the previous server.
        let _ = std::fs::remove_file(&path);
        unix_server(&path)
    };
    let receive = |server: &mut UnixDatagram| datagram(|to| server.recv(to));
    let target = SyslogTarget::Unix(path.clone());
    assert_eq!(assert_queued_during_outage(target, serve, receive), 0);

    let serve = || (tcp_server(&address(5)), None);
    let receive = |(server, stream): &mut (TcpListener, Option<BufReader<TcpStream>>)| {
        let stream = stream.get_or_insert_with(|| BufReader::new(accept(server)));
        frame(stream).expect("a message")
    };
    let target = SyslogTarget::Tcp(address(5));
    assert_eq!(assert_queued_during_outage(target, serve, receive), 0);

    let serve = || udp_server(&address(5));
    let receive = |server: &mut UdpSocket| datagram(|to| server.recv(to));
    let target = SyslogTarget::Udp(address(5));
    // The sender notices that nothing listens only after a datagram was refused, so some
    // lines may be missed, but not all.
    let missed_lines = assert_queued_during_outage(target, serve, receive);
    assert!(missed_lines < LINES_DURING_RESTART.len());
}

#[test]
fn a_stalled_server_loses_lines_but_does_not_block_the_writer() {
    const LINE: usize = 8 << 10;
    const BATCH: usize = 8;
    let server = tcp_server(&address(6));
    let fixture = SyslogFixture::start(SyslogTarget::Tcp(address(6)), Duration::from_millis(50));
    // The first line makes the sender connect.
    fixture.send(0..1, LINE);
    let mut stream = BufReader::new(accept(&server));

    // Send three times as much as the queue holds, while the server reads nothing.
    fixture.send(1..BATCH, LINE);
    let batches = 3 * AUDIT_SYSLOG_BYTES / LINE / BATCH;
    for batch in 1..batches {
        fixture.send(batch * BATCH..(batch + 1) * BATCH, LINE);
        let queued_bytes = fixture.syslog.queued_bytes.load(Ordering::Relaxed);
        assert!(queued_bytes < AUDIT_SYSLOG_BYTES + BATCH * (LINE + 1));
    }
    fixture.wait_until_logged(FAILURE_MESSAGE);
    let lost_lines = usize::try_from(lost(&fixture.metrics)).expect("a number");
    assert!(lost_lines > 0);

    // The server resumes reading and receives, in order, all lines that were not counted as lost.
    let mut last: Option<usize> = None;
    for _ in lost_lines..batches * BATCH {
        let number = number_of(&frame(&mut stream).expect("a message"));
        assert!(
            last.is_none_or(|last| last < number),
            "{number} after {last:?}"
        );
        last = Some(number);
    }
    let next = batches * BATCH;
    fixture.send(next..next + 1, LINE);
    assert_eq!(
        number_of(&frame(&mut stream).expect("a message")),
        next,
        "nothing twice"
    );
    fixture.wait_until_logged(RECOVERY_MESSAGE);
    assert_eq!(
        (
            fixture.count_logged(FAILURE_MESSAGE),
            fixture.count_logged(RECOVERY_MESSAGE)
        ),
        (1, 1)
    );
}

#[test]
fn a_connection_that_breaks_in_a_batch_loses_only_lines_in_flight() {
    const LINES: usize = 3000;
    let server = tcp_server(&address(7));
    let fixture = SyslogFixture::start(SyslogTarget::Tcp(address(7)), TIMEOUT);
    fixture.send(0..LINES, 8 << 10);
    let mut stream = BufReader::new(accept(&server));
    for number in 0..10 {
        assert_eq!(number_of(&frame(&mut stream).expect("a line")), number);
    }
    drop(stream);

    // The next connection may skip the lines that were in flight, but has all later ones.
    let mut stream = BufReader::new(accept(&server));
    let next = number_of(&frame(&mut stream).expect("a whole line"));
    assert!((10..LINES).contains(&next), "{next}");
    for number in next + 1..LINES {
        assert_eq!(number_of(&frame(&mut stream).expect("a line")), number);
    }

    // The sender can't know which lines in flight have arrived, so it counts none as lost.
    assert_eq!(lost(&fixture.metrics), 0);
    assert_eq!(fixture.count_logged(FAILURE_MESSAGE), 1);
}

#[test]
fn a_renewed_ca_is_used_for_the_next_connection() {
    let (server, host) = (tcp_server(&address(20)), address(20).replace(":1514", ""));
    let (mut config, ca) = tls_server(&host);
    let target = SyslogTarget::Tls {
        address: address(20),
        ca: Some(ca.path().to_owned()),
    };
    let fixture = SyslogFixture::start(target, TIMEOUT);
    for number in 0..3 {
        fixture.send(number..number + 1, 1);
        let line = frame(&mut accept_tls(&server, &config));
        assert_eq!(number_of(&line.expect("a line")), number);
        let renewed;
        (config, renewed) = tls_server(&host);
        std::fs::copy(renewed.path(), ca.path()).expect("a copy");
    }
    assert_eq!(lost(&fixture.metrics), 0);
}

#[test]
fn a_server_with_an_untrusted_certificate_gets_no_lines() {
    let server = tcp_server(&address(8));
    let (config, _) = tls_server(address(8).trim_end_matches(":1514"));
    let (_, other) = tls_server(address(8).trim_end_matches(":1514"));
    let target = SyslogTarget::Tls {
        address: address(8),
        ca: Some(other.path().to_owned()),
    };
    let fixture = SyslogFixture::start(target, TIMEOUT);
    fixture.send(0..1, 1);
    assert_eq!(frame(&mut accept_tls(&server, &config)), None);
    fixture.wait_until_logged("invalid peer certificate");
}

#[test]
fn closing_flushes_queued_lines_unless_the_server_is_unreachable() {
    let server = tcp_server(&address(9));
    let fixture = SyslogFixture::start(SyslogTarget::Tcp(address(9)), TIMEOUT);
    fixture.send(0..100, 100);
    let end = std::thread::spawn(|| drop(fixture.syslog));
    let mut stream = BufReader::new(accept(&server));
    for number in 0..100 {
        assert_eq!(number_of(&frame(&mut stream).expect("a line")), number);
    }
    assert_eq!(frame(&mut stream), None);
    drop((server, stream));
    end.join().expect("no panic");

    let fixture = SyslogFixture::start(SyslogTarget::Tcp(address(9)), TIMEOUT);
    fixture.send(0..2, 1);
    fixture.send(2..3, 1);
    drop(fixture.syslog);
    assert_eq!(lost(&fixture.metrics), 3);
}
