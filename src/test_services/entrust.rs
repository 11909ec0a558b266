//! Fake KeyControl vault for tests, which imitates the known behavior of the real service.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::Service;
use crate::server::{FakeRequest, FakeResponse};

pub const VAULT: &str = "e30497c1-bff7-4e42-beb1-c1d5a6df8a5f";
pub const USER: &str = "kes";
pub const BOX: &str = "kes";
pub const PASSWORD: &str = "streng-geheim";

pub struct State {
    /// Base64 data of each secret by name, as the client sent it.
    pub secrets: BTreeMap<String, String>,
    pub expired: Vec<String>,
    /// Expiry time of each secret that will expire in the future.
    pub expiry_times: BTreeMap<String, &'static str>,
    /// Whether the box forces an expiry time on every secret.
    pub always_expires: bool,
    pub log_ins: usize,
    pub renewals: usize,
    pub may_renew: bool,
    pub tokens: BTreeMap<String, Instant>,
    pub token_life: Duration,
    pub has_box: bool,
}

pub fn error_response(status: u16, error: &str) -> FakeResponse {
    FakeResponse::json(status, &json!({ "error": error }))
}

impl Default for State {
    fn default() -> Self {
        Self {
            secrets: BTreeMap::new(),
            expired: Vec::new(),
            expiry_times: BTreeMap::new(),
            always_expires: false,
            log_ins: 0,
            renewals: 0,
            may_renew: true,
            tokens: BTreeMap::new(),
            token_life: Duration::from_secs(600),
            has_box: true,
        }
    }
}

impl Service for State {
    fn respond(&mut self, request: &FakeRequest) -> FakeResponse {
        let Some(operation) = request.path.strip_prefix("/vault/1.0/") else {
            return FakeResponse::empty(404);
        };
        if request.method != "POST" || !operation.ends_with('/') {
            return FakeResponse::empty(405);
        }

        let body = request.json();
        if operation == format!("Login/{VAULT}/") {
            let is_authenticated = body["username"] == USER && body["password"] == PASSWORD;
            self.log_ins += 1;
            return if is_authenticated {
                self.issue_token()
            } else {
                error_response(401, "Invalid username or password")
            };
        }

        let token = request.header("x-vault-auth").unwrap_or_default();
        if self
            .tokens
            .get(token)
            .is_none_or(|expires_at| *expires_at <= Instant::now())
        {
            return error_response(401, "Invalid session");
        }

        match operation {
            "Renew/" => self.renew(),
            _ if !self.has_box || body["box_id"] != BOX => error_response(404, "Box not found"),
            "GetBox/" => FakeResponse::json(200, &json!({ "name": BOX })),
            "CreateSecret/" => self.create(&body),
            "CheckoutSecret/" => self.checkout(body["secret_id"].as_str().unwrap_or_default()),
            "DeleteSecret/" => self.delete(body["secret_id"].as_str().unwrap_or_default()),
            "ListSecretIds/" => self.list(&body),
            _ => error_response(404, "no such operation"),
        }
    }
}

impl State {
    fn renew(&mut self) -> FakeResponse {
        self.renewals += 1;
        if self.may_renew {
            self.issue_token()
        } else {
            error_response(403, "not renewable")
        }
    }

    fn issue_token(&mut self) -> FakeResponse {
        let token = format!("token-{}", self.log_ins + self.renewals);
        self.tokens
            .insert(token.clone(), Instant::now() + self.token_life);
        let life = SignedDuration::try_from(self.token_life).expect("small");
        let expires_at = Timestamp::now() + life;
        FakeResponse::json(
            200,
            &json!({ "access_token": token, "expires_at": expires_at.to_string() }),
        )
    }

    fn create(&mut self, body: &Value) -> FakeResponse {
        let name = body["name"].as_str().unwrap_or_default().to_owned();
        if self.secrets.contains_key(&name) {
            return error_response(409, "Secret already exists");
        }
        let data = body["secret_data"].as_str().unwrap_or_default();
        self.secrets.insert(name.clone(), data.to_owned());
        // The box's default lifetime applies unless `expires_at` is explicitly null.
        if self.always_expires || body.get("expires_at") != Some(&Value::Null) {
            self.expiry_times
                .insert(name.clone(), "2027-01-01T00:00:00Z");
        }
        let expires_at = self.expiry_times.get(&name);
        FakeResponse::json(200, &json!({ "secret_id": "x", "expires_at": expires_at }))
    }

    fn checkout(&self, name: &str) -> FakeResponse {
        match self.secrets.get(name) {
            Some(_) if self.expired.iter().any(|expired| expired == name) => {
                error_response(403, "Secret has expired")
            }
            Some(data) => {
                let expires_at = self.expiry_times.get(name);
                FakeResponse::json(
                    200,
                    &json!({ "secret_data": data, "expires_at": expires_at }),
                )
            }
            None => error_response(404, "Secret not found"),
        }
    }

    fn delete(&mut self, name: &str) -> FakeResponse {
        self.expiry_times.remove(name);
        match self.secrets.remove(name) {
            Some(_) => FakeResponse::json(200, &json!({})),
            None => error_response(404, "Secret not found"),
        }
    }

    fn list(&self, body: &Value) -> FakeResponse {
        if self.secrets.is_empty() {
            return FakeResponse::empty(404);
        }
        let limit = body["max_items"]
            .as_u64()
            .and_then(|items| usize::try_from(items).ok())
            .expect("a number");
        let from = body["next_token"].as_str().unwrap_or_default().to_owned();
        let mut names = self.secrets.range(from..).map(|(name, _)| name.clone());
        let page: Vec<String> = names.by_ref().take(limit).collect();
        let secrets: Vec<Value> = page
            .iter()
            .map(|name| json!({ "name": name, "expired": self.expired.contains(name) }))
            .collect();
        FakeResponse::json(
            200,
            &json!({ "secrets": secrets, "next_token": names.next() }),
        )
    }
}
