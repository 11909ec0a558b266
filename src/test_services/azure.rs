//! Fake Azure Key Vault for tests, with the login and metadata services on the same server. It
//! imitates the known behavior of the real services, which can't be run locally.
//!
//! Key Vault removes a secret in two steps. A deletion hides the secret but keeps its name taken,
//! and a purge then frees the name. Each step takes time, during which the service responds with
//! `ObjectIsBeingDeleted`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::limits::{Delay, Quota};
use crate::server::{FakeRequest, FakeResponse};
use crate::{Service, WrappedSecrets};

/// Version of every wrapping key.
pub const KEY_VERSION: &str = "0123456789abcdef0123456789abcdef";

pub const CLIENT_SECRET: &str = "geheim&+";
/// Maximum size of a value in bytes.
pub const VALUE_BYTES_MAX: usize = 25 << 10;

/// One version of a secret.
#[derive(Clone)]
pub struct Version {
    pub value: String,
    pub attributes: Value,
}

/// Versions of a secret, keyed by their random IDs. Listings return them in ID order.
pub type Versions = BTreeMap<String, Version>;

/// Contents and settings of the fake.
pub struct State {
    /// All secrets that are not purged, including the deleted ones.
    pub secrets: BTreeMap<String, Versions>,
    /// Names of the secrets that are deleted, but not purged.
    pub deleted: BTreeSet<String>,
    /// Unix time of the latest deletion of each secret.
    pub deleted_at: BTreeMap<String, i64>,
    /// Tags of each secret.
    pub tags: BTreeMap<String, Value>,
    /// How long a deletion or purge takes, measured in requests: this many of the following purges
    /// or writes of the secret fail with `ObjectIsBeingDeleted`.
    pub failures_while_deleting: usize,
    pub may_purge: bool,
    /// Expiry time of each issued token.
    pub tokens: BTreeMap<String, Instant>,
    pub token_life: Duration,
    pub log_ins: Vec<FakeRequest>,
    /// Overrides the host in the `nextLink` of listings.
    pub link_host: Option<String>,
    /// Quota for writing secrets.
    pub write_quota: Quota,
    /// Quota for all other requests about secrets.
    pub other_quota: Quota,
    /// Time for which a deleted secret can't be purged.
    pub deletions: Delay,
    /// Start time by the system's clock and by Tokio's, so that the times in responses follow a
    /// paused clock.
    started: (Timestamp, tokio::time::Instant),
    /// Number of remaining `ObjectIsBeingDeleted` failures for each secret.
    busy_counts: BTreeMap<String, usize>,
    wrapped: WrappedSecrets,
}

pub fn error_response(status: u16, code: &str, inner: Option<&str>) -> FakeResponse {
    let mut error = json!({ "code": code, "message": "a message" });
    if let Some(inner) = inner {
        error["innererror"] = json!({ "code": inner });
    }
    FakeResponse::json(status, &json!({ "error": error }))
}

/// Returns the string field `name` of the request body, or an empty string if it is missing.
fn body_field(request: &FakeRequest, name: &str) -> String {
    request.json()[name].as_str().unwrap_or_default().to_owned()
}

fn not_found_response() -> FakeResponse {
    error_response(404, "SecretNotFound", None)
}

impl Default for State {
    fn default() -> Self {
        Self {
            secrets: BTreeMap::new(),
            deleted: BTreeSet::new(),
            deleted_at: BTreeMap::new(),
            tags: BTreeMap::new(),
            failures_while_deleting: 0,
            may_purge: true,
            tokens: BTreeMap::new(),
            token_life: Duration::from_secs(3600),
            log_ins: Vec::new(),
            link_host: None,
            write_quota: Quota::default(),
            other_quota: Quota::default(),
            deletions: Delay::default(),
            started: (Timestamp::now(), tokio::time::Instant::now()),
            busy_counts: BTreeMap::new(),
            wrapped: WrappedSecrets::default(),
        }
    }
}

impl Service for State {
    fn respond(&mut self, request: &FakeRequest) -> FakeResponse {
        let (start_time, start_instant) = self.started;
        let now = start_time + start_instant.elapsed();
        let date = now.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
        self.respond_at(request, now).header("Date", &date)
    }
}

impl State {
    /// Applies the quotas of a vault: 300 writes and 4,000 other requests in 10 seconds. Also makes
    /// a deletion take 10 seconds, which is our assumption.
    pub fn apply_limits(&mut self) {
        self.write_quota = Quota::new(300, 10);
        self.other_quota = Quota::new(4000, 10);
        self.deletions = Delay::new(Duration::from_secs(10));
    }

    fn respond_at(&mut self, request: &FakeRequest, now: Timestamp) -> FakeResponse {
        let host = request.header("host").unwrap_or_default();
        let base = format!("http://{host}");
        let parts: Vec<&str> = request.path.trim_matches('/').split('/').collect();

        // These requests need no token.
        match (request.method.as_str(), &parts[..]) {
            ("POST", ["tenant", "oauth2", "v2.0", "token"]) => return self.log_in(request, &base),
            ("GET", ["metadata" | "msi", ..]) => return self.managed_identity_login(request),
            ("GET", [""]) => return FakeResponse::empty(403),
            _ => {}
        }

        if !self.is_authorized(request) {
            let challenge = format!(r#"Bearer authorization="{base}/tenant", resource="{base}""#);
            return error_response(401, "Unauthorized", None)
                .header("WWW-Authenticate", &challenge);
        }

        // The suffix matches both `wrapkey` and `unwrapkey`.
        let lacks_algorithm =
            request.path.ends_with("wrapkey") && body_field(request, "alg") != "RSA-OAEP-256";
        if request.parameter("api-version") != Some("7.5")
            || !request.has_content_type("application/json")
            || lacks_algorithm
        {
            return error_response(400, "BadParameter", None);
        }

        let quota = match request.method.as_str() {
            "PUT" => &mut self.write_quota,
            _ => &mut self.other_quota,
        };
        if let Err(seconds) = quota.take() {
            return error_response(429, "Throttled", None)
                .header("Retry-After", &seconds.to_string());
        }

        // A trailing slash, which selects the latest version, was trimmed above.
        match (request.method.as_str(), &parts[..]) {
            ("GET", ["secrets"]) => self.list(request, &base),
            ("GET", ["secrets", name, "versions"]) => self.versions(request, name, &base),
            ("GET", ["secrets", name]) => self.read(name, None, &base),
            ("GET", ["secrets", name, version]) => self.read(name, Some(version), &base),
            ("PUT", ["secrets", name]) => self.write(request, name, now, &base),
            ("DELETE", ["secrets", name]) => self.delete(name, now),
            ("PATCH", ["secrets", name]) => self.replace_tags(request, name),
            ("GET", ["deletedsecrets", name]) => self.read_deleted(name),
            ("DELETE", ["deletedsecrets", name]) => self.purge(name),
            ("GET", ["keys", name]) => {
                let kid = format!("{base}/keys/{name}/{KEY_VERSION}");
                FakeResponse::json(200, &json!({ "key": { "kid": kid, "kty": "RSA" } }))
            }
            ("POST", ["keys", name, version, "wrapkey"]) => {
                let key = format!("{name}/{version}");
                let wrapped = self.wrapped.wrap(&key, body_field(request, "value"));
                FakeResponse::json(200, &json!({ "value": URL_SAFE_NO_PAD.encode(wrapped) }))
            }
            ("POST", ["keys", name, version, "unwrapkey"]) => {
                let wrapped = URL_SAFE_NO_PAD.decode(body_field(request, "value"));
                let key = format!("{name}/{version}");
                match self.wrapped.unwrap(&key, &wrapped.unwrap_or_default()) {
                    Some(value) => FakeResponse::json(200, &json!({ "value": value })),
                    None => error_response(400, "BadParameter", None),
                }
            }
            _ => error_response(405, "MethodNotAllowed", None),
        }
    }

    /// Handles an OAuth login with a client secret or a client assertion.
    fn log_in(&mut self, request: &FakeRequest, base: &str) -> FakeResponse {
        self.log_ins.push(request.clone());
        let body = String::from_utf8_lossy(&request.body).into_owned();
        let scope = format!("{base}/.default")
            .replace(':', "%3A")
            .replace('/', "%2F");
        // This is `CLIENT_SECRET`, percent-encoded.
        let secret_field = "client_secret=geheim%26%2B";
        let has_secret = body.contains(&format!("{secret_field}&")) || body.ends_with(secret_field);
        let is_authenticated = has_secret || body.ends_with("client_assertion=assertion");
        let is_complete = request.has_content_type("application/x-www-form-urlencoded")
            && body.contains("grant_type=client_credentials")
            && body.contains("client_id=");
        if is_authenticated && is_complete && body.contains(&format!("scope={scope}")) {
            self.issue_token("expires_in", &json!(self.token_life.as_secs()))
        } else {
            let description = "AADSTS7000215: Invalid client secret provided.";
            FakeResponse::json(
                401,
                &json!({ "error": "invalid_client", "error_description": description }),
            )
        }
    }

    /// Handles the login of a managed identity. App Service has its endpoint at `/msi`, and virtual
    /// machines have theirs at `/metadata`.
    fn managed_identity_login(&mut self, request: &FakeRequest) -> FakeResponse {
        self.log_ins.push(request.clone());
        let life = self.token_life.as_secs();
        let is_app_service = request.path.starts_with("/msi");
        let is_authenticated = if is_app_service {
            request.header("x-identity-header") == Some("header")
        } else {
            request.header("metadata") == Some("true")
        };
        let is_complete =
            request.parameter("api-version").is_some() && request.parameter("resource").is_some();
        if !is_authenticated || !is_complete || request.parameter("client_id") == Some("unknown") {
            return FakeResponse::json(
                400,
                &json!({ "error": "invalid_request", "error_description": "Identity not found" }),
            );
        }

        if is_app_service {
            // This endpoint reports only `expires_on`, in seconds since the Unix epoch.
            let expiry = Timestamp::now().as_second().cast_unsigned() + life;
            self.issue_token("expires_on", &json!(expiry.to_string()))
        } else {
            self.issue_token("expires_in", &json!(life.to_string()))
        }
    }

    /// Issues a token. The response has the expiry `expiry` in the field `name`.
    fn issue_token(&mut self, name: &str, expiry: &Value) -> FakeResponse {
        let token = format!("token-{}", self.log_ins.len());
        let expires_at = Instant::now() + self.token_life;
        self.tokens.insert(token.clone(), expires_at);
        FakeResponse::json(
            200,
            &json!({ "token_type": "Bearer", "access_token": token, name: expiry }),
        )
    }

    fn is_authorized(&self, request: &FakeRequest) -> bool {
        let token = request
            .header("authorization")
            .and_then(|value| value.strip_prefix("Bearer "));
        token
            .and_then(|token| self.tokens.get(token))
            .is_some_and(|expires_at| Instant::now() < *expires_at)
    }

    /// Responds with one page of at most 25 `items`.
    fn page<T>(
        &self,
        request: &FakeRequest,
        items: impl Iterator<Item = T>,
        to_json: impl Fn(T) -> Value,
        base: &str,
    ) -> FakeResponse {
        let skip: usize = request
            .parameter("skiptoken")
            .map_or(0, |skip| skip.parse().expect("a number"));
        let mut items = items.skip(skip);
        let page: Vec<Value> = items.by_ref().take(25).map(to_json).collect();
        let has_more = items.next().is_some();
        let host = self.link_host.as_deref().unwrap_or(base);
        let next = has_more.then(|| {
            format!(
                "{host}{}?api-version=7.5&skiptoken={}",
                request.path,
                skip + 25
            )
        });
        FakeResponse::json(200, &json!({ "value": page, "nextLink": next }))
    }

    /// Lists secrets. The first page is always empty, because the real service may return an empty
    /// page before further pages.
    fn list(&self, request: &FakeRequest, base: &str) -> FakeResponse {
        if request.parameter("skiptoken").is_none() {
            let host = self.link_host.as_deref().unwrap_or(base);
            let next = format!("{host}/secrets?api-version=7.5&skiptoken=0");
            return FakeResponse::json(200, &json!({ "value": [], "nextLink": next }));
        }
        let live = self
            .secrets
            .keys()
            .filter(|name| !self.deleted.contains(*name));
        let to_json = |name: &String| {
            json!({
                "id": format!("{base}/secrets/{name}"),
                "attributes": { "enabled": true },
            })
        };
        self.page(request, live, to_json, base)
    }

    /// Returns the versions of a secret, or `None` if it is missing or deleted.
    fn live_versions(&self, name: &str) -> Option<&Versions> {
        if self.deleted.contains(name) {
            return None;
        }
        self.secrets.get(name)
    }

    fn versions(&self, request: &FakeRequest, name: &str, base: &str) -> FakeResponse {
        let versions = self.live_versions(name).into_iter().flatten();
        let to_json = |(id, version): (&String, &Version)| {
            json!({
                "id": format!("{base}/secrets/{name}/{id}"),
                "attributes": version.attributes,
                "tags": self.tags.get(name),
            })
        };
        self.page(request, versions, to_json, base)
    }

    fn read(&self, name: &str, version: Option<&str>, base: &str) -> FakeResponse {
        let versions = self.live_versions(name);
        let entry = versions.and_then(|versions| match version {
            Some(version) => versions.get_key_value(version),
            None => versions
                .iter()
                .max_by_key(|(_, v)| v.attributes["created"].as_i64()),
        });
        let Some((id, stored)) = entry else {
            return not_found_response();
        };
        FakeResponse::json(
            200,
            &json!({
                "value": stored.value,
                "id": format!("{base}/secrets/{name}/{id}"),
                "attributes": stored.attributes,
            }),
        )
    }

    fn write(
        &mut self,
        request: &FakeRequest,
        name: &str,
        now: Timestamp,
        base: &str,
    ) -> FakeResponse {
        if self.deleted.contains(name) {
            return error_response(409, "Conflict", Some("ObjectIsDeletedButRecoverable"));
        }
        if self.is_busy(name) {
            return error_response(409, "Conflict", Some("ObjectIsBeingDeleted"));
        }

        let body = request.json();
        let value = body["value"].as_str().unwrap_or_default();
        let is_name = name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if value.is_empty() || value.len() > VALUE_BYTES_MAX || !is_name {
            return error_response(400, "BadParameter", None);
        }

        let id = format!("{:032x}", fastrand::u128(..));
        let attributes =
            json!({ "enabled": true, "created": now.as_second(), "updated": now.as_second() });
        let version = Version {
            value: value.to_owned(),
            attributes: attributes.clone(),
        };
        let versions = self.secrets.entry(name.to_owned()).or_default();
        versions.insert(id.clone(), version);

        let id = format!("{base}/secrets/{name}/{id}");
        FakeResponse::json(
            200,
            &json!({ "value": value, "id": id, "attributes": attributes }),
        )
    }

    fn replace_tags(&mut self, request: &FakeRequest, name: &str) -> FakeResponse {
        if self.live_versions(name).is_none() {
            return not_found_response();
        }
        self.tags
            .insert(name.to_owned(), request.json()["tags"].take());
        FakeResponse::json(200, &json!({ "tags": self.tags[name] }))
    }

    /// Describes a deleted secret. The service doesn't find it until the deletion is complete.
    fn read_deleted(&self, name: &str) -> FakeResponse {
        if !self.deleted.contains(name) || self.deletions.is_pending(name) {
            return not_found_response();
        }
        let secret =
            json!({ "deletedDate": self.deleted_at.get(name), "tags": self.tags.get(name) });
        FakeResponse::json(200, &secret)
    }

    fn delete(&mut self, name: &str, now: Timestamp) -> FakeResponse {
        if self.live_versions(name).is_none() {
            return not_found_response();
        }
        self.deleted.insert(name.to_owned());
        self.deleted_at.insert(name.to_owned(), now.as_second());
        self.deletions.begin(name);
        self.busy_counts
            .insert(name.to_owned(), self.failures_while_deleting);
        FakeResponse::json(200, &json!({ "recoveryId": "x" }))
    }

    /// Returns whether the deletion of a secret is still in progress. Uses up one of the failures
    /// in `busy_counts`.
    fn is_busy(&mut self, name: &str) -> bool {
        match self.busy_counts.get_mut(name) {
            Some(remaining_failures) if *remaining_failures > 0 => {
                *remaining_failures -= 1;
                true
            }
            _ => self.deletions.is_pending(name),
        }
    }

    fn purge(&mut self, name: &str) -> FakeResponse {
        if !self.deleted.contains(name) {
            return not_found_response();
        }
        if !self.may_purge {
            return error_response(403, "Forbidden", Some("ForbiddenByPolicy"));
        }
        if self.is_busy(name) {
            return error_response(409, "Conflict", Some("ObjectIsBeingDeleted"));
        }
        self.deleted.remove(name);
        self.secrets.remove(name);
        self.tags.remove(name);
        self.busy_counts
            .insert(name.to_owned(), self.failures_while_deleting);
        FakeResponse::empty(204)
    }
}
