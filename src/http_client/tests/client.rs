//! Tests of the HTTP client under faults.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use keswick_base::testing::paused_clock::with_paused_clock;
use keswick_base::testing::polling;
use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer, Fault};
use tokio::time::Instant;

use super::{client, get, respond_ok, settings};
use crate::circuit::CircuitPhase;
use crate::limits::{
    CIRCUIT_FAILURES, CIRCUIT_PAUSE_MAX, REMOTE_ATTEMPTS_MAX, REMOTE_REQUESTS_MAX,
};
use crate::{ClientSettings, HttpClient, RemoteError, Request, RetryPolicy};

/// Returns a client with a short attempt timeout, so that it retries a hanging request soon.
fn short_timeout_client(servers: &[&FakeServer]) -> HttpClient {
    let settings = ClientSettings {
        attempt_timeout: Duration::from_secs(2),
        ..settings(servers)
    };
    HttpClient::new(settings).expect("a client")
}

#[tokio::test]
async fn a_retry_hides_a_single_fault() {
    let server = FakeServer::start(respond_ok);
    let client = short_timeout_client(&[&server]);
    let faults = [
        Fault::Answer(FakeResponse::empty(429).header("Retry-After", "0")),
        Fault::Answer(FakeResponse::empty(500)),
        Fault::Answer(FakeResponse::empty(503)),
        Fault::Hang,
        Fault::HangAfter,
        Fault::Reset,
        Fault::ResetAfter,
        Fault::Truncate,
        Fault::Delay(Duration::from_millis(50)),
    ];
    for fault in faults {
        server.inject(&fault, 1);
        let response = client
            .send(&get("/"))
            .await
            .unwrap_or_else(|error| panic!("{fault:?}: {error}"));
        assert_eq!(response.status, 200, "{fault:?}");
    }
    assert_eq!(client.circuit().failures, 0);
}

#[tokio::test]
async fn connections_are_reused() {
    let server = FakeServer::start(respond_ok);
    let client = client(&[&server]);
    for _ in 0..20 {
        assert_eq!(
            client.send(&get("/")).await.expect("a response").status,
            200
        );
    }
    assert_eq!(server.connections(), 1);
}

#[tokio::test]
async fn a_retry_uses_a_new_connection() {
    let server = FakeServer::start(respond_ok);
    let client = short_timeout_client(&[&server]);
    server.inject(&Fault::Delay(Duration::from_millis(50)), 2);
    let (one, two) = (get("/one"), get("/two"));
    let both = tokio::join!(client.send(&one), client.send(&two));
    assert!(both.0.is_ok() && both.1.is_ok());
    assert_eq!(server.connections(), 2);
    server.inject(&Fault::Hang, 1);
    client.send(&get("/")).await.expect("a response");
    assert_eq!(server.connections(), 3);
}

#[tokio::test]
async fn the_last_response_is_returned_when_all_retries_fail() {
    let server = FakeServer::start(respond_ok);
    let client = client(&[&server]);
    server.inject(&Fault::Answer(FakeResponse::empty(500)), 10);
    assert_eq!(
        client.send(&get("/")).await.expect("a response").status,
        500
    );
    assert_eq!(server.count("GET"), REMOTE_ATTEMPTS_MAX);
}

#[tokio::test]
async fn a_request_with_an_unknown_outcome_is_retried_only_if_safe() {
    let server = FakeServer::start(respond_ok);
    let client = client(&[&server]);
    let post = Request::new(Method::POST, "/");
    server.inject(&Fault::ResetAfter, 1);
    let broken = client.send(&post).await.err().expect("an error");
    assert!(matches!(broken, RemoteError::Broken { .. }), "{broken}");
    assert!(broken.may_have_been_done());
    assert_eq!(server.count("POST"), 1);

    server.inject(&Fault::Answer(FakeResponse::empty(429)), 1);
    let response = client.send(&post).await.expect("a response");
    assert_eq!((response.status, response.may_have_been_done), (200, false));

    server.inject(&Fault::ResetAfter, 1);
    let response = client
        .send(&post.retry_policy(RetryPolicy::Always))
        .await
        .expect("a response");
    assert!(response.may_have_been_done);
}

#[tokio::test]
async fn the_outcome_stays_unknown_if_the_last_attempt_cannot_connect() {
    let (server, stopped, also_stopped) = (
        FakeServer::start(respond_ok),
        FakeServer::start(respond_ok),
        FakeServer::start(respond_ok),
    );
    let client = client(&[&server, &stopped, &also_stopped]);
    drop((stopped, also_stopped));
    server.inject(&Fault::ResetAfter, 1);
    let put = Request::new(Method::PUT, "/");
    let error = client.send(&put).await.err().expect("no response");
    assert_eq!(server.count("PUT"), 1, "the first attempt took effect");
    assert!(error.may_have_been_done(), "{error}");
    assert!(error.to_string().contains("refused"), "{error}");

    drop(server);
    let error = client.send(&put).await.err().expect("no server");
    assert!(!error.may_have_been_done(), "{error}");
}

#[tokio::test]
async fn a_request_is_not_retried_if_retry_after_is_too_long() {
    let server = FakeServer::start(respond_ok);
    let client = client(&[&server]);
    let busy = FakeResponse::empty(429).header("Retry-After", "120");
    server.inject(&Fault::Answer(busy), 5);
    assert_eq!(
        client.send(&get("/")).await.expect("a response").status,
        429
    );
    assert_eq!(server.count("GET"), 1);
}

#[tokio::test]
async fn the_response_size_is_limited() {
    let server = FakeServer::start(respond_ok);
    let client = client(&[&server]);
    let error = client
        .send(&get("/").response_bytes_max(10))
        .await
        .err()
        .expect("too large");
    assert!(
        matches!(error, RemoteError::TooLarge { limit: 10, .. }),
        "{error}"
    );
}

#[tokio::test]
async fn a_request_ends_within_its_timeout() {
    let server = FakeServer::start(respond_ok);
    let mut settings = settings(&[&server]);
    settings.request_timeout = Duration::from_secs(1);
    let attempt_timeout = settings.attempt_timeout;
    let client = HttpClient::new(settings).expect("a client");
    server.inject(&Fault::Hang, 10);
    let (result, duration) = with_paused_clock(client.send(&get("/"))).await;
    let error = result.err().expect("no response");
    assert!(matches!(error, RemoteError::TimedOut { .. }), "{error}");
    // The request timeout has cut the attempt short, whose own timeout is much longer.
    assert!(duration < attempt_timeout, "{duration:?}");
}

#[tokio::test]
async fn requests_fail_over_to_another_address() {
    let (first, second) = (FakeServer::start(respond_ok), FakeServer::start(respond_ok));
    let client = client(&[&first, &second]);
    first.inject(&Fault::Answer(FakeResponse::empty(503)), 1000);
    for _ in 0..5 {
        assert_eq!(
            client.send(&get("/")).await.expect("a response").status,
            200
        );
    }
    assert_eq!((first.count("GET"), second.count("GET")), (1, 5));
    drop(second);
    first.clear_faults();
    assert_eq!(
        client.send(&get("/")).await.expect("a response").status,
        200
    );
    assert_eq!(
        client.preferred_address().port(),
        Some(first.address().port())
    );
}

#[tokio::test]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_the_circuit_opens_during_an_outage_and_closes_after_recovery() {
    let (_held, address) = FakeServer::reserve_address();
    let server = FakeServer::start_at(address, None, Arc::new(respond_ok));
    let client = client(&[&server]);

    drop(server);
    for _ in 0..CIRCUIT_FAILURES {
        let error = client.send(&get("/")).await.err().expect("no server");
        assert!(matches!(error, RemoteError::Connect { .. }), "{error}");
        assert!(error.to_string().contains("refused"), "{error}");
    }

    let began = Instant::now();
    loop {
        let sent_at = Instant::now();
        let error = client.send(&get("/")).await.err().expect("no server");
        let is_circuit_open = matches!(
            error,
            RemoteError::CircuitOpen {
                is_unreachable: true,
                ..
            }
        );
        if is_circuit_open && sent_at.elapsed() < Duration::from_millis(300) {
            break;
        }
        // The circuit breaker lets a probe through after a pause, which may already have passed on
        // a slow machine.
        assert!(began.elapsed() < CIRCUIT_PAUSE_MAX, "{error}");
    }
    assert_eq!(client.circuit().phase, CircuitPhase::Open);

    let server = FakeServer::start_at(address, None, Arc::new(respond_ok));
    let restarted_at = Instant::now();
    while client.send(&get("/")).await.is_err() {
        assert!(
            restarted_at.elapsed() < CIRCUIT_PAUSE_MAX * 2,
            "the circuit stays open"
        );
        polling::pause().await;
    }
    assert_eq!(client.circuit().phase, CircuitPhase::Closed);
    drop(server);
}

#[tokio::test]
async fn a_service_that_responds_with_errors_is_unavailable_not_unreachable() {
    let server = FakeServer::start(respond_ok);
    let client = client(&[&server]);
    server.inject(&Fault::Answer(FakeResponse::empty(503)), 1000);

    for _ in 0..CIRCUIT_FAILURES {
        assert_eq!(
            client.send(&get("/")).await.expect("a response").status,
            503
        );
    }

    let error = client.send(&get("/")).await.err().expect("an open circuit");
    assert!(
        matches!(
            error,
            RemoteError::CircuitOpen {
                is_unreachable: false,
                ..
            }
        ),
        "{error}"
    );

    let probe = client
        .probe_addresses(&get("/"), |response| response.status == 200)
        .await;
    assert_eq!(
        probe.expect("a response").status,
        503,
        "health checks bypass the circuit breaker"
    );
}

#[tokio::test]
async fn redirects_are_followed_once_and_only_if_enabled() {
    let target = FakeServer::start(respond_ok);
    let location = format!("{}/there", target.url());
    let source = FakeServer::start(move |_| FakeResponse::empty(307).header("Location", &location));
    let strict = client(&[&source]);
    assert_eq!(
        strict.send(&get("/")).await.expect("a response").status,
        307
    );
    let mut following = settings(&[&source]);
    following.redirects = crate::Redirects::AnyHost;
    let following = HttpClient::new(following).expect("a client");
    let put = Request::new(Method::PUT, "/").json(&"body").expect("JSON");
    assert_eq!(following.send(&put).await.expect("a response").status, 200);
    assert_eq!(target.log(), ["PUT /there"]);
}

#[tokio::test]
async fn errors_show_only_the_origin_of_an_address() {
    let server = FakeServer::start(respond_ok);
    let mut settings = settings(&[&server]);
    let port = server.address().port();
    let url = format!("http://user:geheim@localhost:{port}/base?key=geheim");
    settings.addresses = vec![reqwest::Url::parse(&url).expect("a URL")];
    drop(server);
    let client = HttpClient::new(settings).expect("a client");
    let error = client
        .send(&get("/x?token=geheim"))
        .await
        .err()
        .expect("no server");
    assert!(
        !format!("{error} {error:?}").contains("geheim"),
        "{error:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_requests_are_limited() {
    let server = FakeServer::start(respond_ok);
    // All requests wait in one queue. This test is not about their latency.
    let client = Arc::new(client(&[&server]));
    server.inject(&Fault::Delay(Duration::from_millis(30)), 300);
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..300 {
        let client = Arc::clone(&client);
        tasks.spawn(async move { client.send(&get("/")).await.map(|response| response.status) });
    }
    while let Some(status) = tasks.join_next().await {
        assert_eq!(status.expect("no panic").expect("a response"), 200);
    }
    // Count requests, not connections: a connection may return to the pool just after the next
    // request has started.
    let peak = server.peak_in_flight();
    assert!((2..=REMOTE_REQUESTS_MAX).contains(&peak), "{peak}");
}

#[tokio::test]
async fn rejected_changes_do_not_stop_reads() {
    let server = FakeServer::start(respond_ok);
    let client = client(&[&server]);
    let is_change = |request: &FakeRequest| request.method == "POST";
    server.inject_for(is_change, &Fault::Answer(FakeResponse::empty(503)), 1000);
    for _ in 0..2 * CIRCUIT_FAILURES {
        let response = client.send(&Request::new(Method::POST, "/")).await;
        assert_eq!(response.expect("a response").status, 503);
    }
    assert_eq!(
        client.send(&get("/")).await.expect("a response").status,
        200
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_has_waited_for_its_turn_does_not_time_out() {
    let server = FakeServer::start(respond_ok);
    // Six requests of 1.1 s each run one at a time. The fourth gets its turn after 3.3 s, and
    // succeeds after 4.4 s, although the request timeout is 4 s. The fifth and sixth wait too long
    // in the queue, and fail with `Overloaded`.
    let client = HttpClient::new(ClientSettings {
        requests_max: 1,
        request_timeout: Duration::from_secs(4),
        ..settings(&[&server])
    });
    let (client, request) = (client.expect("a client"), get("/"));
    server.inject(&Fault::Delay(Duration::from_millis(1100)), 6);
    let results = futures_util::future::join_all((0..6).map(|_| client.send(&request))).await;
    let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert!(
        !errors.is_empty() && errors.iter().all(|error| *error == RemoteError::Overloaded),
        "{errors:?}"
    );
    assert_eq!(client.circuit().failures, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_broken_connection_closes_all_idle_connections() {
    let server = FakeServer::start(respond_ok);
    let (client, request) = (client(&[&server]), get("/"));
    server.inject(&Fault::Delay(Duration::from_millis(100)), 8);
    futures_util::future::join_all((0..8).map(|_| client.send(&request))).await;
    server.inject(&Fault::Reset, 1);
    let create = Request::new(Method::POST, "/");
    assert!(client.send(&create).await.is_err());
    let before = server.connections();
    client.send(&create).await.expect("a response");
    assert_eq!(server.connections(), before + 1);
}

#[test]
fn each_runtime_has_its_own_pool_and_the_pools_share_the_limit() {
    let runtimes = [(); 3].map(|()| tokio::runtime::Runtime::new().expect("a runtime"));
    let server = runtimes[0].block_on(async { FakeServer::start(respond_ok) });
    let client = HttpClient::new(ClientSettings {
        requests_max: 2,
        ..settings(&[&server])
    })
    .expect("a client");
    let connections_after_request_on = |index: usize| {
        let response = runtimes[index].block_on(client.send(&get("/")));
        assert_eq!(response.expect("a response").status, 200);
        server.connections()
    };

    assert_eq!([0, 1, 0, 1].map(connections_after_request_on), [1, 2, 2, 2]);
    // A third pool would exceed the limit, so the others are closed.
    assert_eq!([2, 0, 2, 0].map(connections_after_request_on), [3, 4, 4, 4]);
}
