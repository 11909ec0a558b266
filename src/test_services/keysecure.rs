//! Fake CipherTrust Manager for tests, which imitates the known behavior of the real service.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::Service;
use crate::server::{FakeRequest, FakeResponse};

pub const REFRESH_TOKEN: &str = "streng-geheim";

pub struct State {
    /// Secrets by name, as the client sent them.
    pub secrets: BTreeMap<String, Value>,
    pub log_ins: Vec<Value>,
    pub tokens: BTreeMap<String, Instant>,
    pub token_life: Duration,
    pub may_delete: bool,
    pub may_export: bool,
    /// Secrets to delete during listings: each listing deletes one after its first page.
    pub delete_while_listing: Vec<String>,
}

pub fn error_response(status: u16, description: &str) -> FakeResponse {
    FakeResponse::json(status, &json!({ "code": 1, "codeDesc": description }))
}

impl Default for State {
    fn default() -> Self {
        Self {
            secrets: BTreeMap::new(),
            log_ins: Vec::new(),
            tokens: BTreeMap::new(),
            token_life: Duration::from_secs(300),
            may_delete: true,
            may_export: true,
            delete_while_listing: Vec::new(),
        }
    }
}

impl Service for State {
    fn respond(&mut self, request: &FakeRequest) -> FakeResponse {
        let parts: Vec<&str> = request.path.trim_matches('/').split('/').collect();
        match (request.method.as_str(), &parts[..]) {
            ("GET", [""]) => return FakeResponse::empty(302),
            ("POST", ["api", "v1", "auth", "tokens"]) => return self.log_in(request.json()),
            _ => {}
        }
        let token = request.header("authorization").unwrap_or_default();
        let expires_at = self.tokens.get(token.trim_start_matches("Bearer "));
        if expires_at.is_none_or(|expires_at| *expires_at <= Instant::now()) {
            return error_response(401, "NCERRUnauthorized: Unauthorized");
        }

        // Skip `api/v1/vault` at the start of the path.
        let route = &parts[3..];
        let by_name = request.parameter("type") == Some("name");
        match (request.method.as_str(), route) {
            ("POST", ["secrets"]) => self.create(request.json()),
            ("POST", ["secrets", name, "export"]) if by_name => self.export(name),
            ("DELETE", ["secrets", name]) if by_name => self.delete(name),
            ("GET", ["secrets"]) => self.list(request),
            _ => error_response(405, "no such method"),
        }
    }
}

impl State {
    fn log_in(&mut self, body: Value) -> FakeResponse {
        let is_authenticated =
            body["grant_type"] == "refresh_token" && body["refresh_token"] == REFRESH_TOKEN;
        self.log_ins.push(body);
        if !is_authenticated {
            return error_response(401, "NCERRInvalidCredentials: Invalid credentials");
        }
        let token = format!("jwt-{}", self.log_ins.len());
        self.tokens
            .insert(token.clone(), Instant::now() + self.token_life);
        let duration = self.token_life.as_secs();
        FakeResponse::json(
            200,
            &json!({ "token_type": "Bearer", "jwt": token, "duration": duration }),
        )
    }

    fn create(&mut self, secret: Value) -> FakeResponse {
        let name = secret["name"].as_str().unwrap_or_default().to_owned();
        if self.secrets.contains_key(&name) {
            return error_response(409, "NCERRConflict: resource already exists");
        }
        self.secrets.insert(name, secret);
        FakeResponse::json(201, &json!({ "id": "x" }))
    }

    fn export(&self, name: &str) -> FakeResponse {
        // A missing permission gives the same response as a missing secret.
        match self.secrets.get(name) {
            Some(secret) if self.may_export => {
                FakeResponse::json(200, &json!({ "material": secret["material"] }))
            }
            _ => error_response(404, "NCERRResourceNotFound: Resource not found"),
        }
    }

    fn delete(&mut self, name: &str) -> FakeResponse {
        if self.may_delete && self.secrets.remove(name).is_some() {
            FakeResponse::empty(204)
        } else {
            error_response(404, "NCERRResourceNotFound: Resource not found")
        }
    }

    fn list(&mut self, request: &FakeRequest) -> FakeResponse {
        let number = |name| request.parameter(name).and_then(|text| text.parse().ok());
        let (skip, limit): (usize, usize) = (
            number("skip").expect("a skip"),
            number("limit").expect("a limit"),
        );
        let is_selected = |name: &&String| {
            request
                .parameter("name")
                .is_none_or(|wanted_name| wanted_name == *name)
        };
        let resources: Vec<Value> = self
            .secrets
            .keys()
            .filter(is_selected)
            .skip(skip)
            .take(limit)
            .map(|name| json!({ "name": name }))
            .collect();
        let body = json!({
            "skip": skip, "limit": limit, "total": self.secrets.len(), "resources": resources,
        });
        if skip == 0
            && let Some(name) = self.delete_while_listing.pop()
        {
            self.secrets.remove(&name);
        }
        FakeResponse::json(200, &body)
    }
}
