//! Fake GCP Secret Manager, Cloud KMS and token endpoints for tests. No emulator is available, so
//! the responses follow Google's documentation.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD as BASE64, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use crate::limits::{Delay, Quota};
use crate::server::{FakeRequest, FakeResponse};
use crate::{Service, WrappedSecrets};

pub const PROJECT: &str = "my-project";
/// Service account whose self-signed tokens are accepted.
pub const ACCOUNT: &str = "kes@my-project.iam.gserviceaccount.com";

/// Fixed current time of the fake. By default, secrets appear to have been created just before it.
const NOW: &str = "Fri, 27 Nov 2026 12:00:00 GMT";
const JUST_NOW: &str = "2026-11-27T11:59:59.250Z";
pub const LONG_AGO: &str = "2026-11-27T11:58:59Z";

#[derive(Clone, Default)]
pub struct Secret {
    /// Payloads in base64. `None` is a disabled version.
    pub versions: Vec<Option<String>>,
    /// Creation time. Empty means `JUST_NOW`.
    pub made_at: &'static str,
}

/// Contents and settings of the fake.
pub struct State {
    pub secrets: BTreeMap<String, Secret>,
    /// Names to omit from listings. Real listings can lag by minutes.
    pub unlisted: Vec<&'static str>,
    /// Whether deletions only take effect at [`Self::finish_deletions`].
    pub deletes_late: bool,
    /// Names whose deletion has not taken effect yet.
    pending_deletions: Vec<String>,
    /// Calls that fail with `PERMISSION_DENIED`: `create`, `add`, `access`, `list`, `describe` or
    /// `delete`.
    pub forbidden: Vec<&'static str>,
    /// Tokens that were issued and not revoked.
    tokens: Vec<String>,
    issued_tokens: usize,
    /// Lifetime of a token in seconds.
    pub token_life: u64,
    /// Token requests received so far.
    pub log_ins: Vec<FakeRequest>,
    /// Bodies of the requests that created a secret or added a version.
    pub writes: Vec<Value>,
    /// Bearer tokens of the API calls received so far.
    pub shown: Vec<String>,
    /// Value of the `x-goog-user-project` header in the last API call.
    pub quota_project: Option<String>,
    /// Whether every token is accepted.
    pub takes_any_token: bool,
    /// Payload that a simulated concurrent client adds as a version just before the next
    /// `addVersion` call.
    pub races: Option<&'static str>,
    /// Quota for reading payloads.
    pub access_quota: Quota,
    /// Quota for listings and metadata.
    pub read_quota: Quota,
    /// Quota for all changes.
    pub write_quota: Quota,
    /// Time until listings show a new secret.
    listing_lag: Delay,
    wrapped: WrappedSecrets,
}

/// A call of the Secret Manager API.
#[derive(Clone, Copy)]
enum Call {
    Create,
    AddVersion,
    /// Reads the payload of a version.
    Access,
    List,
    Describe,
    Delete,
}

impl Call {
    /// Returns the name of the call in [`State::forbidden`].
    fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::AddVersion => "add",
            Self::Access => "access",
            Self::List => "list",
            Self::Describe => "describe",
            Self::Delete => "delete",
        }
    }
}

/// Returns whether `request` is an API call, as opposed to a token request.
pub fn is_api_call(request: &FakeRequest) -> bool {
    request.path.starts_with("/v1/projects/") && !request.path.contains("/serviceAccounts/")
}

/// Returns whether `request` adds a version to a secret.
pub fn adds_version(request: &FakeRequest) -> bool {
    request.path.ends_with(":addVersion")
}

/// Returns whether `request` creates a secret.
pub fn creates_secret(request: &FakeRequest) -> bool {
    request.method == "POST" && request.path.ends_with("/secrets")
}

/// Builds an error response in Google's format.
pub fn error(status: u16, name: &str, message: &str) -> FakeResponse {
    let details = json!({ "code": status, "status": name, "message": message });
    FakeResponse::json(status, &json!({ "error": details }))
}

/// Returns whether `token` is a JWT that names `ACCOUNT` as its issuer. Doesn't verify the
/// signature.
fn is_issued_by_account(token: &str) -> bool {
    let claims = token.split('.').nth(1).unwrap_or_default();
    let claims = URL_SAFE_NO_PAD.decode(claims).unwrap_or_default();
    let claims: Value = serde_json::from_slice(&claims).unwrap_or_default();
    claims["iss"] == ACCOUNT
}

fn not_found_response(resource_name: &str) -> FakeResponse {
    error(
        404,
        "NOT_FOUND",
        &format!("{resource_name} not found or has no versions."),
    )
}

impl Default for State {
    fn default() -> Self {
        Self {
            secrets: BTreeMap::new(),
            unlisted: Vec::new(),
            deletes_late: false,
            pending_deletions: Vec::new(),
            forbidden: Vec::new(),
            tokens: Vec::new(),
            issued_tokens: 0,
            token_life: 3600,
            log_ins: Vec::new(),
            writes: Vec::new(),
            shown: Vec::new(),
            quota_project: None,
            takes_any_token: false,
            races: None,
            access_quota: Quota::default(),
            read_quota: Quota::default(),
            write_quota: Quota::default(),
            listing_lag: Delay::default(),
            wrapped: WrappedSecrets::default(),
        }
    }
}

impl Service for State {
    fn respond(&mut self, request: &FakeRequest) -> FakeResponse {
        if !is_api_call(request) {
            return self.issue_token(request);
        }
        let token = request.header("authorization").unwrap_or_default();
        let token = token.strip_prefix("Bearer ").unwrap_or_default().to_owned();
        let is_known =
            self.takes_any_token || self.tokens.contains(&token) || is_issued_by_account(&token);
        self.shown.push(token);
        self.quota_project = request.header("x-goog-user-project").map(str::to_owned);
        if !is_known {
            let message = "Request had invalid authentication credentials.";
            return error(401, "UNAUTHENTICATED", message);
        }
        self.handle_api_call(request).header("Date", NOW)
    }
}

impl State {
    /// Applies the quotas per minute of <https://cloud.google.com/secret-manager/quotas>, and
    /// delays the listing of new secrets by `listing_lag`.
    pub fn apply_limits(&mut self, listing_lag: Duration) {
        self.access_quota = Quota::new(90_000, 60);
        self.read_quota = Quota::new(600, 60);
        self.write_quota = Quota::new(600, 60);
        self.listing_lag = Delay::new(listing_lag);
    }

    /// Revokes all issued tokens.
    pub fn revoke(&mut self) {
        self.tokens.clear();
    }

    /// Applies all delayed deletions.
    pub fn finish_deletions(&mut self) {
        for name in self.pending_deletions.drain(..) {
            self.secrets.remove(&name);
        }
    }

    /// Stores a secret with the given versions.
    pub fn put(&mut self, name: &str, versions: &[&str]) {
        let versions = versions
            .iter()
            .map(|text| Some(BASE64.encode(text.as_bytes())));
        let secret = Secret {
            versions: versions.collect(),
            made_at: "",
        };
        self.secrets.insert(name.to_owned(), secret);
    }

    /// Returns the payload of the first version of a secret, or `None` if it is missing or
    /// disabled.
    pub fn first_payload(&self, name: &str) -> Option<String> {
        let encoded = self.secrets.get(name)?.versions.first()?.clone()?;
        let bytes = BASE64.decode(encoded).expect("base64");
        Some(String::from_utf8(bytes).expect("a text"))
    }

    /// Handles a request to any of the token endpoints.
    fn issue_token(&mut self, request: &FakeRequest) -> FakeResponse {
        if !request.path.contains("token") && !request.path.contains("Token") {
            return FakeResponse::empty(404);
        }
        if request.path.starts_with("/computeMetadata")
            && request.header("metadata-flavor") != Some("Google")
        {
            return FakeResponse::empty(403);
        }
        self.log_ins.push(request.clone());
        self.issued_tokens += 1;
        let token = format!("ya29.token-{}", self.issued_tokens);
        self.tokens.push(token.clone());
        if request.path.ends_with(":generateAccessToken") {
            let body = json!({ "accessToken": token, "expireTime": "2999-01-01T00:00:00Z" });
            return FakeResponse::json(200, &body);
        }
        let body = json!({
            "access_token": token, "expires_in": self.token_life, "token_type": "Bearer",
        });
        FakeResponse::json(200, &body)
    }

    /// Handles a Cloud KMS `encrypt` or `decrypt` call for `key`.
    fn use_key(&mut self, key: &str, action: &str, body: &Value) -> FakeResponse {
        let text = |name: &str| body[name].as_str().unwrap_or_default().to_owned();
        if action == "encrypt" {
            let wrapped = BASE64.encode(self.wrapped.wrap(key, text("plaintext")));
            return FakeResponse::json(200, &json!({ "name": key, "ciphertext": wrapped }));
        }
        let wrapped = BASE64.decode(text("ciphertext")).unwrap_or_default();
        match self.wrapped.unwrap(key, &wrapped) {
            Some(plaintext) => FakeResponse::json(200, &json!({ "plaintext": plaintext })),
            None => error(
                400,
                "INVALID_ARGUMENT",
                "Decryption failed: verify that 'name' refers to the correct CryptoKey.",
            ),
        }
    }

    fn handle_api_call(&mut self, request: &FakeRequest) -> FakeResponse {
        if !request.has_content_type("application/json") {
            return error(400, "INVALID_ARGUMENT", "Invalid JSON payload received.");
        }

        if let Some((key, action @ ("encrypt" | "decrypt"))) = request.path.rsplit_once(':')
            && key.contains("/cryptoKeys/")
            && request.method == "POST"
        {
            return self.use_key(key, action, &request.json());
        }

        let prefix = format!("/v1/projects/{PROJECT}/secrets");
        let Some(path) = request.path.strip_prefix(&prefix) else {
            return error(
                403,
                "PERMISSION_DENIED",
                "Permission denied on the project.",
            );
        };

        // The rest of the path is `/NAME/versions/VERSION:ACTION`. Missing parts become empty.
        let path = path.trim_start_matches('/');
        let (path, action) = path.split_once(':').unwrap_or((path, ""));
        let (name, version) = path.split_once("/versions/").unwrap_or((path, ""));
        let call = match (request.method.as_str(), name, action) {
            ("POST", "", "") => Call::Create,
            ("POST", _, "addVersion") => Call::AddVersion,
            ("GET", _, "access") => Call::Access,
            ("GET", "", "") => Call::List,
            ("GET", _, "") => Call::Describe,
            ("DELETE", _, "") => Call::Delete,
            _ => return FakeResponse::empty(404),
        };

        let kind = call.name();
        if self.forbidden.contains(&kind) {
            let message = format!("Permission '{kind}' denied for resource.");
            return error(403, "PERMISSION_DENIED", &message);
        }

        let quota = match call {
            Call::Access => &mut self.access_quota,
            Call::List | Call::Describe => &mut self.read_quota,
            Call::Create | Call::AddVersion | Call::Delete => &mut self.write_quota,
        };
        if quota.take().is_err() {
            return error(429, "RESOURCE_EXHAUSTED", "Quota exceeded.");
        }

        match call {
            Call::Create => self.create(request),
            Call::AddVersion => self.add(name, &request.json()),
            Call::Access => self.access(name, version),
            Call::List => self.list(request),
            Call::Describe => match self.secrets.get(name) {
                Some(secret) => secret_metadata_response(name, secret),
                None => not_found_response(&resource(name)),
            },
            Call::Delete => self.delete(name),
        }
    }

    fn delete(&mut self, name: &str) -> FakeResponse {
        if !self.secrets.contains_key(name) {
            return not_found_response(&resource(name));
        }

        if self.deletes_late {
            self.pending_deletions.push(name.to_owned());
        } else {
            self.secrets.remove(name);
        }
        FakeResponse::json(200, &json!({}))
    }

    fn create(&mut self, request: &FakeRequest) -> FakeResponse {
        if !request.json()["replication"].is_object() {
            return error(
                400,
                "INVALID_ARGUMENT",
                "Secret.replication must be specified.",
            );
        }
        self.writes.push(request.json());
        let name = request.parameter("secretId").expect("a name").to_owned();
        if self.secrets.contains_key(&name) {
            let message = format!("{} already exists.", resource(&name));
            return error(409, "ALREADY_EXISTS", &message);
        }
        let response = secret_metadata_response(&name, &Secret::default());
        self.listing_lag.begin(&name);
        self.secrets.insert(name, Secret::default());
        response
    }

    fn add(&mut self, name: &str, body: &Value) -> FakeResponse {
        self.writes.push(body.clone());
        let Some(secret) = self.secrets.get_mut(name) else {
            return not_found_response(&resource(name));
        };
        if let Some(other) = self.races.take() {
            secret.versions.push(Some(BASE64.encode(other.as_bytes())));
        }
        let data = body["payload"]["data"].as_str().expect("data").to_owned();
        secret.versions.push(Some(data));
        let name = format!("{}/versions/{}", resource(name), secret.versions.len());
        FakeResponse::json(200, &json!({ "name": name, "state": "ENABLED" }))
    }

    fn access(&self, name: &str, version: &str) -> FakeResponse {
        let number: usize = version.parse().expect("a number");
        let secret = self.secrets.get(name);
        match secret.and_then(|secret| secret.versions.get(number - 1)) {
            None => not_found_response(&resource(name)),
            Some(None) => {
                let message = format!("{}/versions/1 is in DISABLED state.", resource(name));
                error(400, "FAILED_PRECONDITION", &message)
            }
            Some(Some(data)) => {
                let name = format!("{}/versions/{number}", resource(name));
                FakeResponse::json(200, &json!({ "name": name, "payload": { "data": data } }))
            }
        }
    }

    /// Lists secrets. The real service doesn't sort by name and may return an empty page before
    /// further pages, so the order is reversed and the first page is always empty.
    fn list(&self, request: &FakeRequest) -> FakeResponse {
        let parameter = |name| request.parameter(name).filter(|text| !text.is_empty());
        let Some(page_token) = parameter("pageToken") else {
            return FakeResponse::json(200, &json!({ "nextPageToken": "0" }));
        };
        let start: usize = page_token.parse().expect("a page token");
        let count: usize = parameter("pageSize").map_or(100, |size| size.parse().expect("a size"));
        let is_listed = |name: &&String| {
            !self.unlisted.contains(&name.as_str()) && !self.listing_lag.is_pending(name)
        };
        let listed: Vec<&String> = self.secrets.keys().rev().filter(is_listed).collect();
        let names: Vec<&String> = listed.iter().copied().skip(start).take(count).collect();
        if names.is_empty() {
            return FakeResponse::json(200, &json!({}));
        }

        // Unless the client asks only for names, each entry comes with large annotations.
        let entries: Vec<Value> = names
            .iter()
            .map(|name| match request.parameter("fields") {
                Some("secrets.name,nextPageToken") => json!({ "name": resource(name) }),
                _ => json!({ "name": resource(name), "annotations": { "a": "x".repeat(4096) } }),
            })
            .collect();
        let mut page = json!({ "secrets": entries, "totalSize": listed.len() });
        if start + names.len() < listed.len() {
            page["nextPageToken"] = json!((start + names.len()).to_string());
        }
        FakeResponse::json(200, &page)
    }
}

/// Returns the resource name of a secret. Responses use the project number, not the project ID.
fn resource(name: &str) -> String {
    format!("projects/123456789/secrets/{name}")
}

fn secret_metadata_response(name: &str, secret: &Secret) -> FakeResponse {
    let made_at = match secret.made_at {
        "" => JUST_NOW,
        made_at => made_at,
    };
    FakeResponse::json(
        200,
        &json!({ "name": resource(name), "createTime": made_at }),
    )
}
