//! Fake Fortanix SDKMS for tests, which imitates the known behavior of the real service.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::Service;
use crate::server::{FakeRequest, FakeResponse};

pub const API_KEY: &str = "Z2VoZWltOmdlaGVpbQ==";

pub struct State {
    /// Objects by name, as the client sent them.
    pub objects: BTreeMap<String, Value>,
    pub sessions: usize,
    pub api_key: &'static str,
}

/// Builds an error response. SDKMS returns errors as plain text.
pub fn error_response(status: u16, message: &str) -> FakeResponse {
    let mut response = FakeResponse::empty(status).header("Content-Type", "text/plain");
    response.body = message.as_bytes().to_vec();
    response
}

impl Default for State {
    fn default() -> Self {
        Self {
            objects: BTreeMap::new(),
            sessions: 0,
            api_key: API_KEY,
        }
    }
}

impl Service for State {
    fn respond(&mut self, request: &FakeRequest) -> FakeResponse {
        let authorization = request.header("authorization").unwrap_or_default();
        let path = request.path.trim_matches('/');
        if path.is_empty() {
            return FakeResponse::empty(404);
        }
        if path == "sys/v1/session/terminate" && authorization == "Bearer token" {
            self.sessions -= 1;
            return FakeResponse::empty(204);
        }
        if authorization != format!("Basic {}", self.api_key) {
            return error_response(401, "Invalid credentials");
        }
        match (request.method.as_str(), path) {
            ("GET", "sys/v1/health") => FakeResponse::empty(204),
            ("POST", "sys/v1/session/auth") => {
                self.sessions += 1;
                FakeResponse::json(200, &json!({ "access_token": "token" }))
            }
            ("PUT", "crypto/v1/keys") => self.create(request.json()),
            ("POST", "crypto/v1/keys/export") => self.export(&request.json()),
            ("GET", "crypto/v1/keys") => self.list(request),
            ("DELETE", path) => self.delete(path.rsplit('/').next().unwrap_or_default()),
            _ => error_response(405, "no such method"),
        }
    }
}

impl State {
    fn create(&mut self, object: Value) -> FakeResponse {
        let name = object["name"].as_str().unwrap_or_default().to_owned();
        if self.objects.contains_key(&name) {
            return error_response(409, "sobject already exists");
        }
        self.objects.insert(name, object);
        FakeResponse::json(201, &json!({ "kid": "x" }))
    }

    fn export(&self, body: &Value) -> FakeResponse {
        let name = body["name"].as_str().unwrap_or_default();
        match self.objects.get(name) {
            None => error_response(404, "sobject does not exist"),
            Some(object) => FakeResponse::json(
                200,
                &json!({
                    "kid": format!("kid-{name}"), "name": name, "enabled": object["enabled"],
                    "value": object["value"],
                }),
            ),
        }
    }

    fn delete(&mut self, kid: &str) -> FakeResponse {
        match self.objects.remove(kid.trim_start_matches("kid-")) {
            Some(_) => FakeResponse::empty(204),
            None => error_response(404, "sobject does not exist"),
        }
    }

    /// Lists one page of objects, from `start` inclusive.
    fn list(&self, request: &FakeRequest) -> FakeResponse {
        let limit = request
            .parameter("limit")
            .and_then(|limit| limit.parse().ok());
        let start = request.parameter("start").unwrap_or_default().to_owned();
        let page: Vec<Value> = self
            .objects
            .range(start..)
            .take(limit.expect("a limit"))
            .map(|(name, _)| json!({ "name": name }))
            .collect();
        FakeResponse::json(200, &json!(page))
    }
}
