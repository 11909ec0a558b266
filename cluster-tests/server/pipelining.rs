//! Tests HTTP/1.1 clients that send many requests without waiting for the responses.

use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::{Server, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, pace};

/// Creates are slow enough for the following requests to queue up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_reads_gets_every_response() {
    let server = Server::with_recorded_config("http.yml");
    let connection = ClientSettings::named(server.port, "admin").connect().await;
    let (mut reader, mut writer) = tokio::io::split(connection.expect("connect").stream);

    let mut requests = Vec::new();
    for number in 0..40 {
        let body = format!(
            r#"{{"plaintext":"{}"}}"#,
            "AAAA".repeat(number * number * 20)
        );
        let encrypt = format!("POST /v1/key/encrypt/k{number} HTTP/1.1\r\nHost: x\r\n");
        requests.push(format!(
            "POST /v1/key/create/k{number} HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n"
        ));
        requests.extend(vec![
            "GET /v1/live HTTP/1.1\r\nHost: x\r\n\r\n".to_owned();
            number * 4
        ]);
        requests.push(match number % 2 {
            0 => format!("{encrypt}Content-Length: {}\r\n\r\n{body}", body.len()),
            _ => format!(
                "{encrypt}Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n",
                body.len()
            ),
        });
    }
    requests.push("GET /v1/live HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".to_owned());

    let send = async {
        writer
            .write_all(requests.concat().as_bytes())
            .await
            .expect("written");
        writer.flush().await.expect("written");
    };
    let mut responses = String::new();
    let exchange = async { tokio::join!(send, reader.read_to_string(&mut responses)).1 };
    timeout(WAIT_TIMEOUT, exchange)
        .await
        .expect("no stall")
        .expect("read");

    assert_eq!(responses.matches("HTTP/1.1 200 OK").count(), requests.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_clients_that_never_read_neither_fill_the_memory_nor_disturb_others() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).expect("a higher limit");

    let requests = "GET /v1/status HTTP/1.1\r\nHost: a\r\n\r\n".repeat(7000);
    for count in [100, 1000] {
        let server = Server::with_two_workers(recorded_config("http.yml"));
        let mut admin = ClientSettings::named(server.port, "admin")
            .connect()
            .await
            .expect("connect");
        let (unknown, before) = (
            ClientSettings::named(server.port, "unknown"),
            server.peak_bytes(),
        );

        let flood = async {
            let mut connections = Vec::new();
            for _ in 0..count {
                let mut connection = unknown.connect().await.expect("connect");
                connection
                    .exchange(&Request::new("GET", "/v1/live"))
                    .await
                    .expect("a response");
                connections.push(connection);
            }

            // Ignore errors: the server may close these connections.
            let writes = connections.iter_mut().map(|connection| {
                timeout(
                    Duration::from_secs(5),
                    connection.stream.write_all(requests.as_bytes()),
                )
            });
            tokio::join!(join_all(writes), pace(Duration::from_secs(5)));
        };

        let other_client = async {
            loop {
                let response = admin.exchange(&Request::new("GET", "/v1/status")).await;
                assert_eq!(response.expect("a response").status, 200);
                pace(Duration::from_millis(50)).await;
            }
        };

        tokio::select! {
            () = flood => {}
            () = other_client => {}
        }

        let growth = (server.peak_bytes() - before) >> 20;
        assert!(growth < 200, "{growth} MiB with {count} connections");
    }
}
