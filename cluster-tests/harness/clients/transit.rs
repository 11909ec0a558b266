//! A client of the transit API.

use serde_json::Value;

use crate::harness::clients::certs::api_key;
use crate::harness::http::{ClientSettings, Request, Response};
use crate::harness::wait::WAIT_TIMEOUT;

/// A transit client that authenticates with a token, by default without a certificate.
pub(crate) struct Client {
    pub(crate) dial: ClientSettings,
    pub(crate) token: String,
}

impl Client {
    pub(crate) fn admin(port: u16) -> Self {
        Self {
            dial: ClientSettings::anonymous(port),
            token: api_key("admin"),
        }
    }

    pub(crate) async fn send(&self, method: &str, path: &str, body: &Value) -> Response {
        let mut request = Request::new(method, &format!("/v1/{path}"));
        // Large bodies and batches keep an unoptimized server busy for a long time.
        request.timeout = WAIT_TIMEOUT;
        if !body.is_null() {
            request = request.body(body.to_string());
        }

        if !self.token.is_empty() {
            request = request.header("X-Vault-Token", &self.token);
        }

        self.dial.request(&request).await.expect("an answer")
    }

    /// Sends a request, asserts status 200 and returns the `data` member of the response.
    pub(crate) async fn send_ok(&self, method: &str, path: &str, body: &Value) -> Value {
        let answer = self.send(method, path, body).await;
        assert_eq!(answer.status, 200, "{method} {path}: {}", answer.text());
        answer.json()["data"].clone()
    }
}

/// Posts to a path of the transit engine as the admin. Returns the data of the response, or its status and text.
pub(crate) async fn post(port: u16, path: &str, body: &Value) -> Result<Value, String> {
    let response = Client::admin(port)
        .send("POST", &format!("transit/{path}"), body)
        .await;
    match response.status {
        200 => Ok(response.json()["data"].take()),
        204 => Ok(Value::Null),
        status => Err(format!("{status} {}", response.text())),
    }
}

#[track_caller]
pub(crate) fn assert_fails(result: Result<Value, String>, text: &str) {
    assert!(
        result.as_ref().is_err_and(|error| error.contains(text)),
        "{text}: {result:?}"
    );
}
