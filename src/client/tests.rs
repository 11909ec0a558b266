//! Tests of the client against servers with canned responses, over real sockets.
//!
//! [`Server::start`] takes a closure that gets the number of earlier requests and the request, and
//! returns the raw response. An empty response (`Vec::new()`) only closes the connection.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use keswick_base::tasks::task;
use keswick_crypto::api_key::ApiKey;
use keswick_wire::error::{self, error_body};
use keswick_wire::kv::ListingKind;

use super::*;
use crate::test_server::{Server, http_response, json, redirect};

mod cluster;
mod policies;

/// Returns a `RetrySleep` that returns immediately, and the number of times it was called.
fn counting_sleep() -> (RetrySleep, Arc<AtomicUsize>) {
    let count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&count);
    let pause: RetrySleep = Arc::new(move |time| {
        assert!((200..1000).contains(&time.as_millis()));
        counter.fetch_add(1, Ordering::Relaxed);
        Box::pin(async {})
    });
    (pause, count)
}

fn client_with(
    endpoints: Vec<String>,
    credentials: Credentials,
    trust: TrustedServerCertificates,
    pause: RetrySleep,
) -> Client {
    let config = ClientConfig {
        endpoints,
        credentials,
        trust,
    };
    Client::with_pause(config, pause).expect("a client")
}

/// Returns a client that trusts `servers`, and the counter of its retry pauses.
fn client(servers: &[&Server]) -> (Client, Arc<AtomicUsize>) {
    let (pause, count) = counting_sleep();
    let endpoints = servers
        .iter()
        .map(|server| server.address.to_string())
        .collect();
    let pins = servers
        .iter()
        .map(|server| server.certificate.clone())
        .collect();
    (
        client_with(
            endpoints,
            Credentials::None,
            TrustedServerCertificates::Pinned(pins),
            pause,
        ),
        count,
    )
}

/// Builds an error response in the JSON format of the API.
fn refusal(status: u16, message: &str) -> Vec<u8> {
    json(
        status,
        &String::from_utf8(error_body(message)).expect("UTF-8"),
    )
}

#[tokio::test]
async fn calls_are_sent_as_the_official_client_sends_them() {
    let server = Server::start(|_, _| json(200, "{}")).await;
    let (client, _) = client(&[&server]);

    client.version().await.expect("version");
    client.ready().await.expect("ready");
    client.create_key("my-key").await.expect("create");
    client
        .import_key("k", b"a", "AES256", /* allow_dots */ false)
        .await
        .expect("import");
    client
        .describe_key_with_versions("k")
        .await
        .expect("describe");
    client.generate_key("k", b"").await.expect("generate");
    client.generate_key("k", b"c").await.expect("generate");
    client.encrypt("k", b"p", b"c").await.expect("encrypt");
    client.decrypt("k", b"x", b"").await.expect("decrypt");
    client.hmac("k", b"m").await.expect("hmac");
    client.delete_key("k").await.expect("delete");
    client.list_keys("my*").await.expect("list");
    client.get_policy("p").await.expect("policy");
    client.describe_policy("p").await.expect("policy");
    client.describe_identity("i").await.expect("identity");
    client.describe_self().await.expect("self");
    client.metrics().await.expect("metrics");

    let sent: Vec<(String, String)> = server
        .requests()
        .into_iter()
        .map(|request| (request.line, request.body))
        .collect();
    let expected = [
        ("GET /version", ""),
        ("GET /v1/ready", ""),
        ("POST /v1/key/create/my-key", ""),
        (
            "POST /v1/key/import/k",
            "{\"key\":\"YQ==\",\"cipher\":\"AES256\"}\n",
        ),
        ("GET /v1/key/describe/k?versions", ""),
        ("POST /v1/key/generate/k", "{}\n"),
        ("POST /v1/key/generate/k", "{\"context\":\"Yw==\"}\n"),
        (
            "POST /v1/key/encrypt/k",
            "{\"plaintext\":\"cA==\",\"context\":\"Yw==\"}\n",
        ),
        ("POST /v1/key/decrypt/k", "{\"ciphertext\":\"eA==\"}\n"),
        ("PUT /v1/key/hmac/k", "{\"message\":\"bQ==\"}\n"),
        ("DELETE /v1/key/delete/k", ""),
        ("GET /v1/key/list/my%2A", ""),
        ("GET /v1/policy/read/p", ""),
        ("GET /v1/policy/describe/p", ""),
        ("GET /v1/identity/describe/i", ""),
        ("GET /v1/identity/self/describe", ""),
        ("GET /v1/metrics", ""),
    ];
    let expected: Vec<(String, String)> = expected
        .map(|(line, body)| (line.to_owned(), body.to_owned()))
        .to_vec();
    assert_eq!(sent, expected);
}

#[tokio::test]
async fn responses_are_parsed() {
    let server = Server::start(|_, request| {
        json(
            200,
            match request.line.as_str() {
                "POST /v1/key/generate/k" => "{\"plaintext\":\"cA==\",\"ciphertext\":\"Yw==\"}\n",
                "POST /v1/key/decrypt/k" => "{\"plaintext\":\"cA==\"}\n",
                "PUT /v1/key/hmac/k" => "{\"hmac\":\"aA==\"}\n",
                "GET /v1/status" => "{\"version\":\"v\",\"uptime\":3}\n",
                "GET /v1/api" => "[{\"method\":\"GET\",\"path\":\"/version\"}]\n",
                other => panic!("unexpected {other}"),
            },
        )
    })
    .await;
    let (client, _) = client(&[&server]);

    let key = client.generate_key("k", b"").await.expect("generate");
    assert_eq!(
        (key.plaintext.expose(), &*key.ciphertext),
        (&b"p"[..], &b"c"[..])
    );

    assert_eq!(
        client
            .decrypt("k", b"", b"")
            .await
            .expect("decrypt")
            .expose(),
        b"p"
    );
    assert_eq!(client.hmac("k", b"").await.expect("hmac"), b"h");

    let (status, round_trip) = client.status().await.expect("status");
    assert_eq!((&*status.version, status.uptime), ("v", 3));
    assert!(round_trip > Duration::ZERO);
    assert_eq!(client.apis().await.expect("apis")[0].path, "/version");
}

#[tokio::test]
async fn error_responses_keep_the_message_of_the_server() {
    let server = Server::start(|count, _| match count {
        0 => refusal(404, error::KEY_NOT_FOUND),
        1 => http_response(404, "text/plain; charset=utf-8", "404 page not found\n"),
        2 => refusal(500, "failed to encrypt plaintext"),
        3 => json(200, ""),
        _ => json(200, "{\"version\":7}"),
    })
    .await;
    let (client, pauses) = client(&[&server]);

    let error = client
        .describe_key_with_versions("k")
        .await
        .expect_err("404");
    assert!(error.is_api(404, error::KEY_NOT_FOUND));
    assert_eq!(error.to_string(), "key does not exist");

    let error = client.version().await.expect_err("404");
    assert_eq!(
        (error.status(), &*error.to_string()),
        (Some(404), "404 page not found\n")
    );

    let error = client.encrypt("k", b"", b"").await.expect_err("500");
    assert_eq!(error.status(), Some(500));

    assert_eq!(
        client.version().await.expect_err("empty").to_string(),
        "EOF"
    );
    let invalid = client.version().await.expect_err("a number");
    assert!(matches!(invalid, ClientError::InvalidResponse(_)));

    assert_eq!(
        pauses.load(Ordering::Relaxed),
        0,
        "none of these errors is retried"
    );
}

#[tokio::test]
async fn names_cannot_change_the_route() {
    let server = Server::start(|_, _| refusal(400, "key name '' is wrong")).await;
    let (client, _) = client(&[&server]);

    for name in ["", "a/b", "../x", "a?b", "a#b", "é", "a b", "*", "%2e"] {
        client.create_key(name).await.expect_err(name);
    }
    assert_eq!(
        server.request_lines(),
        [
            "POST /v1/key/create/",
            "POST /v1/key/create/a%2Fb",
            "POST /v1/key/create/..%2Fx",
            "POST /v1/key/create/a%3Fb",
            "POST /v1/key/create/a%23b",
            "POST /v1/key/create/%C3%A9",
            "POST /v1/key/create/a%20b",
            "POST /v1/key/create/%2A",
            "POST /v1/key/create/%252e",
        ]
    );

    for name in [".", ".."] {
        let error = client.delete_key(name).await.expect_err(name);
        let text = format!("key name '{name}' is empty, too long or contains invalid characters");
        assert!(error.is_api(400, &text));
        let error = client.list_policies(name).await.expect_err(name);
        let text = format!("listing pattern '{name}' is empty, too long or is invalid");
        assert!(error.is_api(400, &text));
    }
    assert_eq!(server.request_lines().len(), 9, "no request for dots");
}

#[tokio::test]
async fn a_request_is_tried_three_times_on_503() {
    let server = Server::start(|count, _| match count {
        0 | 1 => refusal(503, "change committed but not replicated"),
        _ => json(200, "{\"ciphertext\":\"eA==\"}\n"),
    })
    .await;
    let (client, pauses) = client(&[&server]);
    assert_eq!(
        client.encrypt("k", b"p", b"").await.expect("the third try"),
        b"x"
    );
    assert_eq!(pauses.load(Ordering::Relaxed), 2);
    let bodies: Vec<String> = server
        .requests()
        .into_iter()
        .map(|request| request.body)
        .collect();
    assert_eq!(bodies, ["{\"plaintext\":\"cA==\"}\n"; 3]);

    let unready = Server::start(|_, _| refusal(503, "not ready")).await;
    let (client, pauses) = self::client(&[&unready]);
    let error = client.create_key("k").await.expect_err("503");
    assert!(error.is_api(503, "not ready"));
    assert_eq!(
        (
            unready.request_lines().len(),
            pauses.load(Ordering::Relaxed)
        ),
        (3, 2)
    );
}

#[tokio::test]
async fn a_change_is_repeated_after_a_rate_limit() {
    let server = Server::start(|count, _| match count {
        0 | 2 => refusal(429, "too many requests"),
        _ => json(200, "{\"version\":2}"),
    })
    .await;
    let (client, pauses) = client(&[&server]);

    client.create_key("k").await.expect("the second try");
    assert_eq!(client.rotate_key("k").await.expect("the second try"), 2);
    assert_eq!(pauses.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn a_request_is_retried_after_a_broken_connection() {
    let server = Server::start(|count, _| match count {
        0 => Vec::new(),
        _ => json(200, "{\"version\":\"v\"}"),
    })
    .await;
    let (client, pauses) = client(&[&server]);
    assert_eq!(client.version().await.expect("the second try").version, "v");
    assert_eq!(pauses.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn failover_resends_the_whole_body() {
    let bad = Server::start(|_, _| refusal(500, "broken")).await;
    let good = Server::start(|_, _| json(200, "{\"plaintext\":\"cA==\"}\n")).await;
    let (client, pauses) = client(&[&bad, &good]);
    for _ in 0..3 {
        let key = client
            .generate_key("k", b"c")
            .await
            .expect("a response of the working server");
        assert_eq!(key.plaintext.expose(), b"p");
    }
    assert_eq!(bad.request_lines().len(), 1, "left out after its failure");
    let bodies: Vec<String> = good
        .requests()
        .into_iter()
        .map(|request| request.body)
        .collect();
    assert_eq!(bodies, ["{\"context\":\"Yw==\"}\n"; 3]);
    assert_eq!(pauses.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn all_servers_are_retried_when_all_have_failed() {
    let first = Server::start(|_, _| refusal(500, "first")).await;
    let second = Server::start(|_, _| refusal(502, "second")).await;
    let (client, _) = client(&[&first, &second]);
    client.ready().await.expect_err("both fail");
    assert_eq!(
        (first.request_lines().len(), second.request_lines().len()),
        (1, 1)
    );
    client.ready().await.expect_err("both fail again");
    assert_eq!(
        (first.request_lines().len(), second.request_lines().len()),
        (2, 2)
    );
}

#[tokio::test]
async fn an_error_response_is_preferred_to_a_connection_error() {
    let server = Server::start(|_, _| refusal(503, "no quorum")).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let closed = listener.local_addr().expect("an address").to_string();
    drop(listener);
    // Repeat the test, because each client starts at a random server.
    for _ in 0..16 {
        let endpoints = vec![server.address.to_string(), closed.clone()];
        let trust = TrustedServerCertificates::Pinned(vec![server.certificate.clone()]);
        let client = client_with(endpoints, Credentials::None, trust, counting_sleep().0);
        for _ in 0..2 {
            let error = client
                .create_key("k")
                .await
                .expect_err("no server succeeds");
            assert!(error.is_api(503, "no quorum"), "{error}");
        }
    }
}

#[tokio::test]
async fn a_refused_connection_is_retried_only_if_all_servers_fail() {
    let server = Server::start(|_, _| json(200, "{}")).await;
    // A bound socket that doesn't listen refuses connections, and keeps other tests from using its
    // port.
    let sockets = [(); 2].map(|()| {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        socket
    });
    let [first, second] = sockets
        .each_ref()
        .map(|socket| socket.local_addr().expect("an address"));
    for (addresses, succeeds, expected_pauses) in [
        ([first, server.address], true, 0),
        ([first, second], false, 2),
    ] {
        let endpoints = addresses.map(|address| address.to_string()).into();
        let trust = TrustedServerCertificates::Pinned(vec![server.certificate.clone()]);
        let (sleep, pauses) = counting_sleep();
        let result = client_with(endpoints, Credentials::None, trust, sleep)
            .ready()
            .await;
        assert_eq!(result.is_ok(), succeeds);
        assert_eq!(pauses.load(Ordering::Relaxed), expected_pauses);
    }
}

#[tokio::test]
async fn a_rotation_skips_servers_that_are_not_ready_and_is_sent_once() {
    for response in [refusal(503, "timed out"), Vec::new()] {
        let sealed = Server::start(|_, _| refusal(503, "sealed")).await;
        let server = Server::start(move |count, _| {
            if count == 0 {
                json(200, "")
            } else {
                response.clone()
            }
        })
        .await;

        let error = client(&[&sealed, &server])
            .0
            .rotate_key("k")
            .await
            .expect_err("no result");

        assert!(
            error.to_string().contains("the result is unknown"),
            "{error}"
        );
        assert_eq!(
            server.request_lines(),
            ["GET /v1/ready", "PUT /v1/key/rotate/k"]
        );
        assert!(
            sealed
                .request_lines()
                .iter()
                .all(|line| line == "GET /v1/ready")
        );
    }
}

#[tokio::test]
async fn a_rotation_that_is_refused_at_a_limit_has_a_known_result() {
    let server = Server::start(|_, _| refusal(507, "the cluster is full")).await;
    let (client, _) = client(&[&server]);

    let error = client.rotate_key("k").await.expect_err("a refusal");

    assert!(error.to_string().ends_with("is full"), "{error}");
}

#[tokio::test]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_frozen_server_is_skipped_while_connecting() {
    // The kernel accepts connections for this socket, but no handshake follows. `localhost` makes
    // it the preferred server.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let server = Server::start(|_, _| json(200, "{\"version\":2}")).await;
    let endpoints = vec![
        format!(
            "localhost:{}",
            frozen.local_addr().expect("an address").port()
        ),
        server.address.to_string(),
    ];
    let client = client_with(
        endpoints,
        Credentials::None,
        TrustedServerCertificates::Insecure,
        counting_sleep().0,
    );
    let rotation = tokio::time::timeout(CONNECT_TIMEOUT, client.rotate_key("k")).await;
    assert_eq!(rotation.expect("a failover").expect("a version"), 2);

    // One connection is for the request, and one for the probe of the silent server.
    frozen.set_nonblocking(true).expect("a socket");
    assert_eq!(frozen.incoming().map_while(Result::ok).count(), 2);
}

#[tokio::test]
async fn a_server_without_key_versions_is_named_as_too_old() {
    let server = Server::start(|_, _| refusal(404, error::ROUTE_NOT_FOUND)).await;
    let error = client(&[&server]).0.rotate_key("k").await.expect_err("404");
    assert_eq!(error.status(), Some(404));
    assert!(error.to_string().contains("older release"), "{error}");
}

#[tokio::test]
async fn a_4xx_response_causes_no_failover() {
    let first = Server::start(|_, _| refusal(404, error::KEY_NOT_FOUND)).await;
    // 501 is treated like a 4xx status, so neither server causes a failover.
    let second = Server::start(|_, _| refusal(501, "not implemented")).await;
    let (client, _) = client(&[&first, &second]);
    client.ready().await.expect_err("refused");
    assert_eq!(
        first.request_lines().len() + second.request_lines().len(),
        1
    );
}

#[tokio::test]
async fn listings_follow_the_redirect_and_the_pages() {
    let server = Server::start(|_, request| match request.line.as_str() {
        "GET /v1/key/list" => redirect(307, "/v1/key/list/"),
        "GET /v1/key/list/" => json(200, "{\"names\":[\"a\",\"b\"],\"continue_at\":\"*c\"}\n"),
        "GET /v1/key/list/%2Ac" => json(200, "{\"names\":[\"c\"]}\n"),
        "GET /v1/identity/list" => redirect(301, "/v1/identity/list/"),
        "GET /v1/identity/list/" => json(200, "{\"identities\":[\"i\"],\"continue_at\":\"\"}\n"),
        "GET /v1/policy/list/p" => http_response(200, "application/x-ndjson", "{\"name\":\"p\"}\n"),
        other => panic!("unexpected {other}"),
    })
    .await;
    let (client, _) = client(&[&server]);
    assert_eq!(client.list_keys("").await.expect("keys"), ["a", "b", "c"]);
    assert_eq!(client.list_identities("").await.expect("identities"), ["i"]);
    assert_eq!(client.list_policies("p").await.expect("policies"), ["p"]);
}

#[tokio::test]
async fn a_change_on_an_expired_connection_is_repeated() {
    let server = Server::start(|count, _| match count {
        0 | 1 => http_response(408, "text/plain", ""),
        _ => json(200, ""),
    })
    .await;
    let (client, _) = client(&[&server]);
    client.create_key("k").await.expect("created");
}

#[tokio::test]
async fn an_endless_listing_is_aborted() {
    let server =
        Server::start(|_, _| json(200, "{\"names\":[\"a\"],\"continue_at\":\"a\"}\n")).await;
    let (client, _) = client(&[&server]);
    let endless = client.list_keys("").await.expect_err("endless");
    assert!(matches!(endless, ClientError::EndlessListing(at) if at == "a"));
    assert_eq!(server.request_lines().len(), 2);
}

#[tokio::test]
async fn an_endless_listing_of_secrets_is_aborted() {
    let page = r#"{"secrets":[],"continue_at":"a","mounts":[]}"#;
    let server = Server::start(move |_, _| json(200, page)).await;
    let (client, _) = client(&[&server]);

    let listing = client.list_secrets(ListingKind::Current, "").await;
    assert!(matches!(listing, Err(ClientError::EndlessListing(at)) if at == "a"));
}

#[tokio::test]
async fn redirects_cannot_change_the_origin_or_the_method() {
    let server = Server::start(|count, _| match count {
        0 => redirect(307, "https://attacker.example/v1/key/list/"),
        1 => redirect(307, "http://127.0.0.1/"),
        2 => redirect(301, "/v1/key/create/"),
        _ => redirect(307, "/v1/key/list/"),
    })
    .await;
    let (client, _) = client(&[&server]);

    for location in ["https://attacker.example/v1/key/list/", "http://127.0.0.1/"] {
        let error = client.list_keys("").await.expect_err("another server");
        let text = format!(
            "Get \"{}\": refused to follow a redirect to \"{location}\"",
            server.url("/v1/key/list")
        );
        assert_eq!(error.to_string(), text);
    }

    let error = client
        .create_key("k")
        .await
        .expect_err("a POST must not become a GET");
    assert_eq!(error.status(), Some(301));
    assert_eq!(server.request_lines().len(), 3);

    client.list_keys("").await.expect_err("a loop");
    // The loop adds its first request and ten redirects.
    assert_eq!(server.request_lines().len(), 3 + 11);
}

#[tokio::test]
async fn responses_have_a_size_limit() {
    let server = Server::start(|_, request| match request.line.as_str() {
        "GET /version" => json(200, &format!("{{\"version\":\"{}\"}}", "v".repeat(1024))),
        _ => json(
            200,
            &format!("{{\"names\":[\"{}\"]}}", "n".repeat(64 << 20)),
        ),
    })
    .await;
    let (client, _) = client(&[&server]);
    let limit_of = |error| match error {
        ClientError::ResponseTooLarge { limit } => limit,
        other => panic!("{other}"),
    };
    assert_eq!(
        limit_of(client.version().await.expect_err("too large")),
        1024
    );
    assert_eq!(
        limit_of(client.list_keys("x").await.expect_err("too large")),
        64 << 20
    );
}

#[tokio::test]
async fn logs_are_read_event_by_event() {
    const HEAD: &str = "HTTP/1.1 200 OK\r\nContent-Type: application/x-ndjson\r\n\
                        Transfer-Encoding: chunked\r\nConnection: close\r\n\r\n";
    let chunk = |text: &str| format!("{:x}\r\n{text}\r\n", text.len());
    let audit = [
        HEAD.to_owned(),
        chunk("{\"time\":\"t\",\"request\":{\"path\":\"/a\"},\"resp"),
        chunk("onse\":{\"code\":200,\"time\":7}}\n{\"time\":\"u\"}\n\n{\"ti"),
        chunk("me\":\"v\"}\n"),
        "0\r\n\r\n".to_owned(),
    ]
    .concat();
    let cut = [
        HEAD.to_owned(),
        chunk("{\"message\":\"m\"}\n{\"mess"),
        "0\r\n\r\n".to_owned(),
    ]
    .concat();

    let server = Server::start(move |_, request| match request.line.as_str() {
        "GET /v1/log/audit" => audit.clone().into_bytes(),
        _ => cut.clone().into_bytes(),
    })
    .await;
    let (client, _) = client(&[&server]);

    let mut log = client.audit_log().await.expect("a log");
    let first = log.next().await.expect("an event").expect("valid");
    assert_eq!(
        (
            &*first.request.path,
            first.response.code,
            first.response.time
        ),
        ("/a", 200, 7)
    );
    assert_eq!(
        log.next().await.expect("an event").expect("valid").time,
        "u"
    );
    assert_eq!(
        log.next().await.expect("an event").expect("valid").time,
        "v"
    );
    assert!(log.next().await.is_none() && log.next().await.is_none());

    let mut log = client.error_log().await.expect("a log");
    assert_eq!(
        log.next().await.expect("an event").expect("valid").message,
        "m"
    );
    let error = log.next().await.expect("an error").expect_err("cut off");
    assert_eq!(error.to_string(), "unexpected EOF");
    assert!(log.next().await.is_none());
}

#[tokio::test]
async fn a_refused_log_is_an_error() {
    let server = Server::start(|_, _| refusal(403, error::NOT_ALLOWED)).await;
    let (client, _) = client(&[&server]);
    let error = client.audit_log().await.err().expect("refused");
    assert!(error.is_api(403, error::NOT_ALLOWED));
}

#[tokio::test]
async fn the_client_certificate_is_presented_regardless_of_the_requested_cas() {
    // The test server requests certificates of a CA that has signed none of the clients'.
    let server = Server::start(|_, _| json(200, "")).await;
    // Each of two clients must present the certificate of its own key.
    for _ in 0..2 {
        let key = ApiKey::generate().expect("a key");
        let identity = key.identity();
        let client = client_with(
            vec![server.address.to_string()],
            Credentials::ApiKey(key),
            TrustedServerCertificates::Pinned(vec![server.certificate.clone()]),
            counting_sleep().0,
        );
        client.ready().await.expect("ready");
        let last = server.requests().pop().expect("a request");
        assert_eq!(last.identity, identity);
    }
}

#[tokio::test]
async fn an_untrusted_server_is_rejected_unless_verification_is_disabled() {
    let server = Server::start(|_, _| json(200, "{\"version\":\"v\"}")).await;
    let with_trust = |trust| {
        let endpoints = vec![format!("localhost:{}", server.address.port())];
        let (pause, pauses) = counting_sleep();
        (
            client_with(endpoints, Credentials::None, trust, pause),
            pauses,
        )
    };

    let (client, pauses) = with_trust(TrustedServerCertificates::Pinned(Vec::new()));
    let error = client.create_key("my-key").await.expect_err("unknown");
    assert_eq!(
        error.to_string(),
        format!(
            "Post \"https://localhost:{}/v1/key/create/my-key\": tls: failed to verify \
             certificate: x509: certificate signed by unknown authority",
            server.address.port()
        )
    );
    assert_eq!(
        (server.request_lines().len(), pauses.load(Ordering::Relaxed)),
        (0, 0)
    );

    let (client, _) = with_trust(TrustedServerCertificates::Insecure);
    assert_eq!(client.version().await.expect("any server").version, "v");

    let (client, _) = with_trust(TrustedServerCertificates::Pinned(vec![
        server.certificate.clone(),
    ]));
    assert_eq!(
        client.version().await.expect("the pinned server").version,
        "v"
    );
}

#[tokio::test]
async fn pinned_certificates_apply_only_to_loopback_servers() {
    let server = Server::start(|_, _| json(200, "{\"version\":\"v\"}")).await;
    let (mut client, _) = client(&[&server]);
    client.version().await.expect("on this host");
    let trust = TrustedServerCertificates::Pinned(vec![server.certificate.clone()]);
    let tls = TlsConfigs::new(Credentials::None, trust).expect("settings");
    // Connect to the loopback server with the TLS settings for remote servers.
    let remote_tls = TlsConfigs {
        loopback: tls.remote.clone(),
        remote: tls.remote,
    };
    client.transport = Transport::new(&remote_tls, CONNECT_TIMEOUT).expect("a transport");
    let error = client
        .version()
        .await
        .expect_err("pins must not apply to remote servers");
    assert!(
        error
            .to_string()
            .ends_with("x509: certificate signed by unknown authority")
    );
}

#[tokio::test]
async fn a_closed_port_is_reported_as_go_reports_it() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let address = listener.local_addr().expect("an address");
    drop(listener);
    let (pause, pauses) = counting_sleep();
    let client = client_with(
        vec![address.to_string()],
        Credentials::None,
        TrustedServerCertificates::Insecure,
        pause,
    );
    let error = client.status().await.expect_err("closed");
    assert_eq!(
        error.to_string(),
        format!(
            "kes: connection error: Get \"https://{address}/v1/status\": dial tcp {address}: \
             connect: connection refused"
        )
    );
    assert!(error.is_connection());
    assert_eq!(pauses.load(Ordering::Relaxed), 2);
    assert_eq!(client.endpoints(), [format!("https://{address}")]);
}

#[tokio::test]
async fn a_server_without_tls_is_distinguished_from_an_unreachable_server() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let address = listener.local_addr().expect("an address");
    let plain_server = task::spawn(async move {
        let (mut tcp, _) = listener.accept().await.expect("a client");
        let reply = b"HTTP/1.1 400 Bad Request\r\n\r\n";
        tokio::io::AsyncWriteExt::write_all(&mut tcp, reply)
            .await
            .expect("written");
        tcp // Keep the connection open until the client has read the reply.
    });

    let client = client_with(
        vec![address.to_string()],
        Credentials::None,
        TrustedServerCertificates::Insecure,
        counting_sleep().0,
    );

    let error = client.ready().await.expect_err("no TLS");
    assert_eq!(
        error.to_string(),
        format!(
            "Get \"https://{address}/v1/ready\": tls: first record does not look like a TLS \
             handshake"
        )
    );

    drop(plain_server.await.expect("the server"));
}

#[tokio::test]
async fn retry_delays_have_jitter() {
    let server = Server::start(|_, _| refusal(503, "not ready")).await;
    let times = Arc::new(Mutex::new(Vec::new()));
    let recorded_times = Arc::clone(&times);
    let pause: RetrySleep = Arc::new(move |time| {
        recorded_times.lock().expect("no panic").push(time);
        Box::pin(async {})
    });
    let trust = TrustedServerCertificates::Pinned(vec![server.certificate.clone()]);
    let client = client_with(
        vec![server.address.to_string()],
        Credentials::None,
        trust,
        pause,
    );
    for _ in 0..10 {
        client.ready().await.expect_err("503");
    }
    let times = times.lock().expect("no panic");
    assert_eq!(times.len(), 20);
    assert!(times.iter().any(|time| *time != times[0]));
}

/// The server first responds with 503. The client's retry pause then blocks until the callback for
/// slow responses has run, which makes the whole call slow.
#[tokio::test]
async fn a_slow_response_is_reported_once() {
    let server = Server::start(|number, _| match number {
        0 => refusal(503, "not ready"),
        _ => json(200, "{}"),
    })
    .await;

    // Each call of the callback adds a permit, and the pause takes one.
    let notices = Arc::new(tokio::sync::Semaphore::new(0));
    let pause_notices = Arc::clone(&notices);
    let pause: RetrySleep = Arc::new(move |_| {
        let notices = Arc::clone(&pause_notices);
        Box::pin(async move { notices.acquire().await.expect("open").forget() })
    });
    let trust = TrustedServerCertificates::Pinned(vec![server.certificate.clone()]);
    let endpoints = vec![server.address.to_string()];
    let expected = format!("https://{}", server.address);
    let client = client_with(endpoints, Credentials::None, trust, pause);
    let callback_notices = Arc::clone(&notices);
    let client = client.on_slow_response(move |address| {
        assert_eq!(address, expected);
        callback_notices.add_permits(1);
    });

    client.ready().await.expect("ready in the end");
    // A second call of the callback would have left a permit.
    assert_eq!(notices.available_permits(), 0);
}

#[tokio::test]
async fn a_change_that_may_have_caused_its_own_conflict_has_an_unknown_result() {
    let exists = || refusal(400, error::KEY_EXISTS);
    for (first, is_unknown) in [
        (Vec::new(), true),
        (refusal(503, "timeout"), true),
        (exists(), false),
    ] {
        let server = Server::start(move |earlier, _| {
            if earlier == 0 {
                first.clone()
            } else {
                exists()
            }
        })
        .await;
        let (client, _) = client(&[&server]);

        let failure = client.create_key("key").await.expect_err("a conflict");

        assert!(failure.is_api(400, error::KEY_EXISTS), "{failure}");
        assert_eq!(
            failure
                .to_string()
                .contains(keswick_wire::message_texts::UNKNOWN_RESULT),
            is_unknown
        );
    }
}

#[tokio::test]
async fn a_503_is_repeated_only_after_the_other_servers_have_failed() {
    let servers = [
        Server::start(|_, _| refusal(503, "not ready")).await,
        Server::start(|_, _| refusal(503, "not ready")).await,
    ];
    let (client, pauses) = client(&servers.each_ref());
    client.create_key("k").await.expect_err("503");

    assert_eq!(servers.map(|server| server.request_lines().len()), [3, 3]);
    assert_eq!(pauses.load(Ordering::Relaxed), 2, "one between two rounds");
}
