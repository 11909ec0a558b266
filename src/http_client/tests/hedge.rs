//! Tests of reads and health checks while one of several addresses is silent or slow.
//!
//! The delay before a hedge grows with the response time of successful reads.

use std::time::Duration;

use futures_util::future::join_all;
use http::Method;
use keswick_test_services::server::{FakeResponse, FakeServer, Fault};

use super::{client, get, respond_ok, settings};
use crate::connections::Connection;
use crate::hedge::READS_PER_HEDGE;
use crate::{ClientSettings, FailureScope, HttpClient, REMOTE_REQUESTS_MAX, Request};

const SLOW: Fault = Fault::Delay(Duration::from_millis(600));

/// More requests than any test sends.
const ALL_REQUESTS: usize = 1000;

fn server_with(fault: &Fault) -> FakeServer {
    let server = FakeServer::start(respond_ok);
    server.inject(fault, ALL_REQUESTS);
    server
}

async fn assert_reads(client: &HttpClient, count: usize) {
    let request = get("/");
    for response in join_all((0..count).map(|_| client.send(&request))).await {
        assert_eq!(response.expect("a response").status, 200);
    }
}

#[tokio::test]
async fn reads_that_occupy_all_slots_at_a_silent_address_move_to_the_next() {
    let silent = server_with(&Fault::Hang);
    let healthy = FakeServer::start(respond_ok);
    let client = client(&[&silent, &healthy]);

    assert_reads(&client, 2 * REMOTE_REQUESTS_MAX).await;

    assert_eq!(client.circuit().retries, 0, "no attempt has timed out");
    assert_eq!(client.preferred_address(), &client.addresses()[1]);
}

#[tokio::test]
async fn a_failed_hedge_does_not_replace_a_slower_success() {
    for status in [401, 403, 429, 500, 503] {
        let failing = server_with(&Fault::Answer(FakeResponse::empty(status)));
        for (first, last) in [(SLOW, Fault::Hang), (Fault::Hang, SLOW)] {
            let first = server_with(&first);
            let last = server_with(&last);
            let client = client(&[&first, &failing, &last]);

            assert_reads(&client, 1).await;
            assert_eq!(client.circuit().retries, 0);
        }
    }
}

#[tokio::test]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_silent_hedge_does_not_delay_the_retry_at_a_busy_server() {
    // The first attempt gets a slow 429, so a hedge starts, and hangs. The retry then gets a 200.
    let busy = FakeServer::start(|_| FakeResponse::empty(429));
    busy.inject(&SLOW, 1);
    busy.inject(&Fault::Answer(FakeResponse::empty(200)), 1);
    let silent = server_with(&Fault::Hang);
    let client = client(&[&busy, &silent]);

    let before_any_timeout = Duration::from_secs(3);
    tokio::time::timeout(before_any_timeout, assert_reads(&client, 1))
        .await
        .expect("a response");
}

#[tokio::test]
async fn changes_and_long_reads_are_not_hedged() {
    let slow = server_with(&SLOW);
    let other = FakeServer::start(respond_ok);
    let client = client(&[&slow, &other]);

    let changes =
        [Method::POST, Method::PUT, Method::DELETE].map(|method| Request::new(method, "/"));
    for request in changes.iter().chain([&get("/").with_long_timeout()]) {
        client.send(request).await.expect("a response");
    }

    assert_eq!(other.connections(), 0);
}

#[tokio::test]
async fn hedges_add_little_to_an_overload() {
    const REQUESTS_MAX: usize = 8;
    const READS: usize = 40;

    // The first server responds with errors, because slow successes would delay the hedges.
    // A 501 is not retried, so every request that reaches `other` is a hedge.
    let slow = FakeServer::start(|_| FakeResponse::empty(501));
    slow.inject(&SLOW, ALL_REQUESTS);
    // A hedge that gets a 503 loses the race, so `slow` stays the preferred address.
    let other = server_with(&Fault::Answer(FakeResponse::empty(503)));
    let settings = ClientSettings {
        requests_max: REQUESTS_MAX,
        ..settings(&[&slow, &other])
    };
    let client = HttpClient::new(settings).expect("a client");

    let request = get("/");
    join_all((0..READS).map(|_| client.send(&request))).await;

    let hedges = other.log().len();
    // The client starts with credit for `requests_max` hedges, and earns more with each read.
    let budget = REQUESTS_MAX + READS / READS_PER_HEDGE;
    assert!((1..=budget).contains(&hedges), "{hedges}");
}

#[tokio::test]
async fn a_health_check_selects_an_address_that_responds() {
    let silent = server_with(&Fault::Hang);
    let healthy = FakeServer::start(respond_ok);
    let client = client(&[&silent, &silent, &healthy]);

    client
        .probe_addresses(&get("/"), |_| true)
        .await
        .expect("a response");

    assert_eq!(client.preferred_address(), &client.addresses()[2]);
}

#[tokio::test]
async fn rejected_requests_do_not_wait_for_addresses_that_are_known_to_be_silent() {
    let rejecting = FakeServer::start(|_| FakeResponse::empty(403));
    let silent = server_with(&Fault::Hang);
    let settings = ClientSettings {
        // Make the client try the other addresses after a 403.
        failure_of: |response| (response.status == 403).then_some(FailureScope::Request),
        // List `silent` twice, so that a request has several silent addresses to get past.
        ..settings(&[&rejecting, &silent, &silent])
    };
    let attempt_timeout = settings.attempt_timeout;
    let client = HttpClient::new(settings).expect("a client");

    let read = get("/");
    // Let one attempt time out, so that the server counts as silent. The client records that by
    // URL, and so for both of its entries.
    let deadline = tokio::time::Instant::now() + Duration::from_secs(1);
    let first_attempt = client.attempt(&read, &client.addresses()[1], Connection::Pooled, deadline);
    assert!(first_attempt.await.is_err());

    // All requests get the 403 before an attempt could time out. No change goes to `silent`.
    let change = Request::new(Method::POST, "/");
    let requests = [&read, &change].repeat(REMOTE_REQUESTS_MAX);
    let responses = join_all(requests.into_iter().map(|request| client.send(request)));
    for response in tokio::time::timeout(attempt_timeout, responses)
        .await
        .expect("in time")
    {
        assert_eq!(response.expect("a response").status, 403);
    }
    assert_eq!(silent.count("POST"), 0);

    // Reads still test the silent addresses, and so notice when the server has recovered.
    silent.clear_faults();
    let recovery = async { while client.send(&read).await.expect("a response").status != 200 {} };
    tokio::time::timeout(attempt_timeout, recovery)
        .await
        .expect("in time");
}
