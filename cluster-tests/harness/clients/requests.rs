//! Sends single requests to the KES API, and repeats them until they have an expected status.

use std::time::Duration;

use serde_json::Value;

use crate::harness::http::{ClientSettings, Request, Response};
use crate::harness::server::Server;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// Sends a request with a JSON body, or without a body if `body` is null.
pub(crate) async fn send(
    dial: &ClientSettings,
    method: &str,
    path: &str,
    body: &Value,
) -> Response {
    let request = match body {
        Value::Null => Request::new(method, path),
        body => Request::new(method, path).body(body.to_string()),
    };
    dial.request(&request).await.expect("an answer")
}

/// Sends a request, asserts status 200 and returns the JSON body.
pub(crate) async fn send_ok(
    dial: &ClientSettings,
    method: &str,
    path: &str,
    body: &Value,
) -> Value {
    let answer = send(dial, method, path, body).await;
    assert_eq!(answer.status, 200, "{method} {path}: {}", answer.text());
    answer.json()
}

pub(crate) async fn status_of(dial: &ClientSettings, request: &Request) -> u16 {
    dial.request(request).await.expect("a response").status
}

/// Posts `body` and asserts status 200.
pub(crate) async fn post(dial: &ClientSettings, path: &str, body: &Value) {
    let request = Request::new("POST", path).body(body.to_string());
    assert_eq!(status_of(dial, &request).await, 200, "{path}");
}

/// Returns the status code of `/v1/status` for the test identity `name`.
pub(crate) async fn status_as(server: &Server, name: &str) -> u16 {
    ClientSettings::named(server.port, name)
        .get("/v1/status")
        .await
        .expect("status")
        .status
}

/// Returns the value of the metric `name`, or 0 if the server doesn't report it.
pub(crate) async fn metric(admin: &ClientSettings, name: &str) -> f64 {
    let text = admin.get("/v1/metrics").await.expect("metrics").text();
    text.lines()
        .find_map(|line| line.strip_prefix(name))
        .map_or(0.0, |value| value.trim().parse().expect("a number"))
}

/// Repeats `ask` until the response has the status `expected`, because a change takes a moment to reach other nodes.
pub(crate) async fn until_status(expected: u16, ask: impl AsyncFn() -> Response) {
    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(20));
    loop {
        let answer = ask().await;
        if answer.status == expected {
            return;
        }

        wait.retry(format!("{}: {}", answer.status, answer.text()))
            .await;
    }
}

/// Retries `request` on 408, 503 and connection errors. Returns the status, the body and whether an earlier attempt may
/// have taken effect.
pub(crate) async fn request_with_retries(
    dial: &ClientSettings,
    request: &Request,
) -> (u16, Value, bool) {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    let mut was_lost = false;
    loop {
        match dial.request(request).await {
            // The connection has expired, for example while the node was paused. The request had no effect.
            Ok(answer) if answer.status == 408 => {}
            Ok(answer) if answer.status != 503 => {
                return (answer.status, answer.json(), was_lost);
            }
            _ => was_lost = true,
        }

        wait.retry("no answer from a node").await;
    }
}
