//! Implements `Access` for real processes over HTTPS, and interprets their responses.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::json;
use tokio::time::timeout;

use crate::harness::clients::certs::encode_base64;
use crate::harness::http::{ClientSettings, Connection, Request, Response};
use crate::harness::models::history::{Call, CallResponse};
use crate::harness::workload::access::{Access, CallOutcome, Endpoints};

/// Keeps one connection open to each node.
pub(crate) struct NodeHttpConnections {
    dials: Vec<ClientSettings>,
    connections: Vec<Option<Connection>>,
}

impl Endpoints for Vec<ClientSettings> {
    type Access = NodeHttpConnections;

    fn nodes(&self) -> usize {
        self.len()
    }

    fn open(&self) -> NodeHttpConnections {
        NodeHttpConnections {
            dials: self.clone(),
            connections: self.iter().map(|_| None).collect(),
        }
    }
}

impl Access for NodeHttpConnections {
    async fn ensure_connected(&mut self, node: usize, wait_limit: Duration) -> bool {
        if self.connections[node].is_none() {
            self.connections[node] = timeout(wait_limit, self.dials[node].connect())
                .await
                .ok()
                .and_then(Result::ok);
        }
        self.connections[node].is_some()
    }

    async fn send_call(
        &mut self,
        node: usize,
        call: Call,
        name: &str,
        wait_limit: Duration,
    ) -> CallOutcome<CallResponse> {
        match self.exchange(node, &request(call, name), wait_limit).await {
            Some(response) => interpret_response(call, &response),
            None => CallOutcome::Nothing,
        }
    }

    async fn write_policy(
        &mut self,
        node: usize,
        name: &str,
        rule: &str,
        wait_limit: Duration,
    ) -> CallOutcome<()> {
        let body = json!({ "allow": [rule] }).to_string();
        let request = Request::new("POST", &format!("/v1/policy/write/{name}")).body(body);
        let Some(answer) = self.exchange(node, &request, wait_limit).await else {
            return CallOutcome::Nothing;
        };
        match answer.status {
            200 => CallOutcome::Answer(()),
            503 => CallOutcome::Unavailable,
            status => CallOutcome::Impossible(format!("{status} {}", answer.text())),
        }
    }

    async fn read_policy(
        &mut self,
        node: usize,
        name: &str,
        wait_limit: Duration,
    ) -> CallOutcome<Option<String>> {
        let request = Request::new("GET", &format!("/v1/policy/read/{name}"));
        let Some(answer) = self.exchange(node, &request, wait_limit).await else {
            return CallOutcome::Nothing;
        };
        match answer.status {
            200 => CallOutcome::Answer(Some(answer.text())),
            404 => CallOutcome::Answer(None),
            503 => CallOutcome::Unavailable,
            status => CallOutcome::Impossible(format!("{status} {}", answer.text())),
        }
    }
}

impl NodeHttpConnections {
    pub(crate) fn nodes(&self) -> usize {
        self.dials.len()
    }

    /// Sends `request` to `node`. Returns `None` if the request fails or times out.
    pub(crate) async fn exchange(
        &mut self,
        node: usize,
        request: &Request,
        wait_limit: Duration,
    ) -> Option<Response> {
        if !self.ensure_connected(node, wait_limit).await {
            return None;
        }
        let mut connection = self.connections[node].take()?;
        let response = timeout(wait_limit, connection.exchange(request))
            .await
            .ok()?
            .ok()?;
        self.connections[node] = Some(connection);
        Some(response)
    }
}

/// Builds the HTTP request for `call` on the key `name`.
pub(crate) fn request(call: Call, name: &str) -> Request {
    match call {
        Call::Create => Request::new("PUT", &format!("/v1/key/create/{name}")),
        Call::Import => {
            // Use a new key each time, so that the checker can tell two imports apart.
            static IMPORTS: AtomicU64 = AtomicU64::new(1);
            let key = format!("{:032x}", IMPORTS.fetch_add(1, Ordering::Relaxed));
            let key = encode_base64(key.as_bytes());
            let body = format!(r#"{{"key":"{key}","cipher":"AES256"}}"#);
            Request::new("PUT", &format!("/v1/key/import/{name}")).body(body)
        }
        Call::Delete => Request::new("DELETE", &format!("/v1/key/delete/{name}")),
        Call::Read | Call::LastRead => {
            Request::new("PUT", &format!("/v1/key/hmac/{name}")).body(r#"{"message":"a2Vz"}"#)
        }
    }
}

/// Interprets a cluster node's response to `call`.
pub(crate) fn interpret_response(call: Call, response: &Response) -> CallOutcome<CallResponse> {
    let json = response.json();
    let message = json["message"].as_str().unwrap_or_default();
    match (call, response.status) {
        (Call::Create | Call::Import | Call::Delete, 200) => {
            CallOutcome::Answer(CallResponse::Done)
        }
        (Call::Create | Call::Import, 400) if message == "key already exists" => {
            CallOutcome::Answer(CallResponse::Exists)
        }
        (Call::Delete | Call::Read | Call::LastRead, 404) => {
            CallOutcome::Answer(CallResponse::Absent)
        }
        (Call::Read | Call::LastRead, 200) => {
            let sum = json["hmac"].as_str().unwrap_or_default();
            CallOutcome::Answer(CallResponse::Sum(sum.to_owned()))
        }
        (_, 503) => CallOutcome::Unavailable,
        (_, status) => CallOutcome::Impossible(format!("{status} {message}")),
    }
}
