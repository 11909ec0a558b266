//! Tests of the HTTP client and the session against a server with injected faults.

mod client;
mod hedge;
mod session;
mod tls;

use std::time::Duration;

use http::Method;
use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer};
use reqwest::Url;
use serde_json::json;

use crate::{ClientSettings, HttpClient, Request};

/// Responds to every request with 200.
fn respond_ok(_: &FakeRequest) -> FakeResponse {
    FakeResponse::json(
        200,
        &json!({ "name": "a text that is long enough to be cut in half" }),
    )
}

/// Returns client settings for `servers`, with generous timeouts.
fn settings(servers: &[&FakeServer]) -> ClientSettings {
    let addresses = servers
        .iter()
        .map(|server| Url::parse(&server.url()).expect("a URL"))
        .collect();
    ClientSettings {
        // The timeouts must be long enough for a busy machine.
        connect_timeout: Duration::from_secs(30),
        attempt_timeout: Duration::from_secs(30),
        request_timeout: Duration::from_secs(60),
        ..ClientSettings::new("test", addresses)
    }
}

fn client(servers: &[&FakeServer]) -> HttpClient {
    HttpClient::new(settings(servers)).expect("a client")
}

fn get(path: &str) -> Request {
    Request::new(Method::GET, path)
}
