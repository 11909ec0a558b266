//! Tests that a syslog server receives an exact copy of the audit log file.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::TcpListener;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::process::Signal;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::harness::clients::certs::server_tls;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::{Server, TestDirectory, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Receives the syslog messages of one connection, and appends them to `lines` without their headers.
fn receive(listener: &TcpListener, tls: ServerConfig, lines: &Mutex<String>) {
    let (stream, _) = listener.accept().expect("a connection");
    let session = ServerConnection::new(Arc::new(tls)).expect("a session");
    let mut stream = BufReader::new(StreamOwned::new(session, stream));
    loop {
        let mut length = Vec::new();
        // Treat an error like EOF: an exiting process sends no TLS `close_notify`.
        if !matches!(stream.read_until(b' ', &mut length), Ok(1..)) {
            return;
        }
        let length = String::from_utf8(length).expect("a length");
        let mut message = vec![0; length.trim_end().parse().expect("a length")];
        stream.read_exact(&mut message).expect("a message");
        let message = String::from_utf8(message).expect("UTF-8");
        let header: Vec<&str> = message.splitn(8, ' ').collect();
        assert_eq!((header[0], header[3]), ("<110>1", "keys"), "{message}");
        let mut lines = lines.lock();
        lines.push_str(header[7]);
        lines.push('\n');
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_syslog_server_receives_a_copy_of_the_audit_log() {
    let run = TestDirectory::new();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a socket");
    let port = listener.local_addr().expect("an address").port();
    let tls = server_tls(&run.read("server.crt"), &run.read("server.key"));
    let lines = Arc::new(Mutex::new(String::new()));
    let receiver = std::thread::spawn({
        let lines = Arc::clone(&lines);
        move || receive(&listener, tls, &lines)
    });
    let copied = || lines.lock().clone();

    let audit = format!(
        "audit:\n  file:\n    path: '{{RUN}}/audit.jsonl'\n  syslog:\n    \
         address: tls://localhost:{port}\n    ca: '{{RUN}}/server.crt'\n    app_name: keys\n"
    );
    let config = format!("{}{audit}", recorded_config("http.yml"));
    let mut server = Server::with_config(&run, "server.yml", &config);

    for (who, status) in [("admin", 200), ("app", 403)] {
        let dial = ClientSettings::named(server.port, who);
        let mut connection = dial.connect().await.expect("connect");
        for number in 0..50 {
            let request = Request::new("PUT", &format!("/v1/key/create/{who}-{number}"));
            let answer = connection.exchange(&request).await.expect("an answer");
            assert_eq!(answer.status, status, "{}", answer.text());
        }
    }

    wait_for("all copies", WAIT_TIMEOUT, || {
        let file = run.read("audit.jsonl");
        (file.lines().count() > 100 && file == copied()).then_some(())
    });
    let metrics = ClientSettings::named(server.port, "admin")
        .get("/v1/metrics")
        .await
        .expect("metrics")
        .text();
    assert!(metrics.contains("\nkes_audit_syslog_lost 0\n"), "{metrics}");

    server.signal(Signal::TERM);
    assert!(
        server.wait_for_exit(WAIT_TIMEOUT).success(),
        "{}",
        server.stderr()
    );
    receiver.join().expect("whole messages to the end");
    assert_eq!(run.read("audit.jsonl"), copied());
    let told = server.stderr();
    assert!(!told.contains("syslog"), "{told}");
}
