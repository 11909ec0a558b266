//! Fake Vault for tests: AppRole and Kubernetes login, both K/V versions, transit, sealing and
//! standbys.
//!
//! A test starts a [`FakeVault`], and changes or inspects its [`State`] between requests. A standby
//! is a second server on the same state, which serves reads from `State::stale_entries`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keswick_base::secret::SecretString;
use keswick_base::text::base64;
use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use crate::vault::{VaultAuthMethod, VaultConfig, VaultStore};

pub(super) const ROLE: &str = "role-id";
const SECRET: &str = "secret-id";

/// Number of rejected logins after which the role is locked.
const REFUSALS_MAX: usize = 5;

/// Storage index that the fake reports in the header `X-Vault-Index`. It never advances.
const STORAGE_INDEX: u64 = 7;

/// The versions of a K/V version 2 entry.
#[derive(Clone, Copy)]
pub(super) struct History {
    /// Number of the latest version.
    pub(super) latest: u64,
    /// Whether version 1 still exists. Vault prunes the oldest versions of a long history.
    pub(super) has_first: bool,
}

impl History {
    const ONE_VERSION: Self = Self {
        latest: 1,
        has_first: true,
    };
}

/// Contents and settings of the fake.
pub(super) struct State {
    pub(super) sealed: bool,
    pub(super) initialized: bool,
    /// Whether the server is a standby. By default, a standby responds to health checks with 429.
    pub(super) standby: bool,
    /// Lifetime of a token in seconds. 0 means unlimited.
    pub(super) token_life: u64,
    pub(super) renewable: bool,
    pub(super) tokens: BTreeMap<String, Instant>,
    issued: usize,
    /// The valid secret ID.
    pub(super) secret: &'static str,
    pub(super) log_ins: usize,
    /// Number of rejected logins to the role.
    pub(super) refusals: usize,
    pub(super) renewals: usize,
    /// Namespace of each request other than a login.
    pub(super) namespaces: Vec<Option<String>>,
    pub(super) login_namespaces: Vec<Option<String>>,
    /// Service account tokens received in logins.
    pub(super) jwts: Vec<String>,
    /// K/V version of each mount path.
    pub(super) mounts: BTreeMap<String, u8>,
    /// Entry fields, keyed by full path. K/V version 2 entries hold their first version here.
    /// `None` marks a soft-deleted entry.
    pub(super) entries: BTreeMap<String, Option<Value>>,
    /// History of each entry that has several versions, keyed by full path.
    pub(super) histories: BTreeMap<String, History>,
    /// `deletion_time` that new versions get, as with `delete_version_after`.
    pub(super) deletion_time: String,
    /// Generation number in the engines' UUIDs. Incrementing it simulates recreating the engines.
    pub(super) engine_generation: u32,
    /// Stale entries from which standbys serve reads.
    pub(super) stale_entries: BTreeMap<String, Option<Value>>,
    /// Whether responses carry the `X-Vault-Index` header.
    pub(super) reports_index: bool,
    /// Address of the active server, if there are standbys.
    pub(super) leader: Option<String>,
    pub(super) transit_version: u32,
    /// Whether the policies allow writing to an existing entry.
    pub(super) may_update: bool,
}

/// A running fake Vault.
pub(super) struct FakeVault {
    pub(super) server: FakeServer,
    state: Arc<Mutex<State>>,
}

impl FakeVault {
    /// Starts a Vault with the engines `kv` (version 1), `kv2` (version 2) and `transit`.
    pub(super) fn start() -> Self {
        let state = Arc::new(Mutex::new(State {
            sealed: false,
            initialized: true,
            standby: false,
            token_life: 0,
            renewable: true,
            tokens: BTreeMap::new(),
            issued: 0,
            secret: SECRET,
            log_ins: 0,
            refusals: 0,
            renewals: 0,
            namespaces: Vec::new(),
            login_namespaces: Vec::new(),
            jwts: Vec::new(),
            mounts: [("kv".to_owned(), 1), ("kv2".to_owned(), 2)].into(),
            entries: BTreeMap::new(),
            histories: BTreeMap::new(),
            deletion_time: String::new(),
            engine_generation: 1,
            stale_entries: BTreeMap::new(),
            reports_index: false,
            leader: None,
            transit_version: 1,
            may_update: true,
        }));
        let shared = Arc::clone(&state);
        let server = FakeServer::start(move |request| shared.lock().respond(request));
        Self { server, state }
    }

    /// Starts a standby of this Vault, which serves requests itself whenever it can. It imitates
    /// OpenBao 2.7 if `reports_index` is true, otherwise OpenBao 2.5.
    pub(super) fn standby(&self, reports_index: bool) -> FakeServer {
        self.state().reports_index = reports_index;
        self.state().leader = Some(self.server.url());
        let shared = Arc::clone(&self.state);
        FakeServer::start(move |request| shared.lock().respond_as_standby(request))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns settings for the K/V engine of the given version.
    pub(super) fn config(&self, version: &str) -> VaultConfig {
        let engine = if version == "v1" { "kv" } else { "kv2" };
        VaultConfig {
            endpoints: vec![self.server.url()],
            engine: engine.to_owned(),
            version: version.to_owned(),
            namespace: String::new(),
            prefix: String::new(),
            login: VaultAuthMethod::AppRole {
                engine: "approle".to_owned(),
                namespace: String::new(),
                id: SecretString::new(ROLE.to_owned()),
                secret: SecretString::new(self.state().secret.to_owned()),
            },
            transit: None,
            client_certificate: None,
            ca: None,
        }
    }

    pub(super) async fn open(&self, version: &str) -> VaultStore {
        VaultStore::open(self.config(version))
            .await
            .unwrap_or_else(|error| panic!("{error}"))
    }
}

pub(super) fn error(status: u16, message: &str) -> FakeResponse {
    FakeResponse::json(status, &json!({ "errors": [message] }))
}

fn not_found_response() -> FakeResponse {
    FakeResponse::json(404, &json!({ "errors": [] }))
}

fn data(data: &Value) -> FakeResponse {
    FakeResponse::json(
        200,
        &json!({ "data": data, "warnings": null, "auth": null }),
    )
}

/// Returns the storage index in the request's `X-Vault-Index`, or `None` without that header.
fn demanded_index(request: &FakeRequest) -> Option<u64> {
    let header = request.header("x-vault-index")?;
    let decoded = base64::decode(header.as_bytes()).expect("base64");
    let index: Value = serde_json::from_slice(&decoded).expect("JSON");
    let value = index["value"].as_str().expect("a text");
    Some(value.parse().expect("a number"))
}

impl State {
    /// Revokes all tokens.
    pub(super) fn revoke(&mut self) {
        self.tokens.clear();
    }

    /// Responds like a standby, which forwards writes to the active node and serves reads itself.
    fn respond_as_standby(&mut self, request: &FakeRequest) -> FakeResponse {
        // A client can demand a minimum storage index, and ask a standby that is behind that index
        // to forward the read.
        let must_forward = demanded_index(request).is_some_and(|index| index > STORAGE_INDEX)
            && request.header("x-vault-inconsistent") == Some("forward-active-node");
        if request.path == "/v1/sys/leader" {
            return self.active_node(false);
        }
        if request.method != "GET" || must_forward {
            return self.respond(request);
        }

        // Swap the stale entries in for this one request.
        self.standby = true;
        std::mem::swap(&mut self.entries, &mut self.stale_entries);
        let response = self.respond(request);
        std::mem::swap(&mut self.entries, &mut self.stale_entries);
        self.standby = false;
        response
    }

    /// Responds to `sys/leader`. `is_self` is whether the responding server is the active node.
    fn active_node(&self, is_self: bool) -> FakeResponse {
        let leader = self.leader.clone().unwrap_or_default();
        let ha_enabled = self.leader.is_some();
        FakeResponse::json(
            200,
            &json!({ "ha_enabled": ha_enabled, "is_self": is_self, "leader_address": leader }),
        )
    }

    fn respond(&mut self, request: &FakeRequest) -> FakeResponse {
        let response = self.route_request(request);
        if self.reports_index
            && response.status < 300
            && !request.path.starts_with("/v1/sys/health")
        {
            let index = json!({ "cluster": "c", "value": STORAGE_INDEX.to_string() });
            response.header(
                "X-Vault-Index",
                &base64::encode(index.to_string().as_bytes()),
            )
        } else {
            response
        }
    }

    fn route_request(&mut self, request: &FakeRequest) -> FakeResponse {
        if request.header("x-vault-request") != Some("true") {
            return error(400, "no X-Vault-Request");
        }
        let namespace = request.header("x-vault-namespace").map(str::to_owned);
        let path = request
            .path
            .strip_prefix("/v1/")
            .unwrap_or_default()
            .to_owned();
        if path == "sys/health" {
            return self.health(request, namespace.is_some());
        }
        if path == "sys/leader" {
            return self.active_node(true);
        }
        if self.sealed {
            return error(503, "Vault is sealed");
        }
        if path.starts_with("auth/") && path.ends_with("/login") {
            self.login_namespaces.push(namespace);
            return self.log_in(&request.json());
        }
        self.namespaces.push(namespace);
        let token = request.header("x-vault-token").unwrap_or_default();
        match self.tokens.get(token) {
            Some(expiry) if Instant::now() < *expiry => {}
            _ => return error(403, "permission denied"),
        }
        if path == "auth/token/renew-self" {
            self.renewals += 1;
            let token = token.to_owned();
            return self.issue(&token);
        }
        if path == "auth/token/lookup-self" {
            return data(&json!({ "renewable": self.renewable }));
        }
        if path == "auth/token/revoke-self" && request.method == "POST" {
            self.tokens.remove(token);
            return FakeResponse::empty(204);
        }
        self.handle_authorized(&path, request)
    }

    fn health(&self, request: &FakeRequest, in_namespace: bool) -> FakeResponse {
        if in_namespace {
            return error(400, "operation unavailable in namespaces");
        }

        // For each state, a query parameter lets the client choose another HTTP status.
        let (parameter, default_status) = if !self.initialized {
            ("uninitcode", 501)
        } else if self.sealed {
            ("sealedcode", 503)
        } else if self.standby {
            ("standbycode", 429)
        } else {
            ("", 200)
        };
        let requested_status = request
            .parameter(parameter)
            .and_then(|code| code.parse().ok());
        let state = json!({
            "initialized": self.initialized,
            "sealed": self.sealed || !self.initialized,
            "standby": self.standby,
        });
        FakeResponse::json(requested_status.unwrap_or(default_status), &state)
    }

    fn log_in(&mut self, body: &Value) -> FakeResponse {
        self.log_ins += 1;
        if let Some(jwt) = body["jwt"].as_str() {
            self.jwts.push(jwt.to_owned());
        } else if self.refusals >= REFUSALS_MAX {
            return error(403, "permission denied");
        } else if body["role_id"] != ROLE || body["secret_id"] != self.secret {
            self.refusals += 1;
            return error(400, "invalid role or secret ID");
        }
        self.issued += 1;
        let token = format!("s.token-{}", self.issued);
        self.issue(&token)
    }

    fn issue(&mut self, token: &str) -> FakeResponse {
        let life = match self.token_life {
            0 => Duration::from_secs(3600),
            seconds => Duration::from_secs(seconds),
        };
        self.tokens.insert(token.to_owned(), Instant::now() + life);
        FakeResponse::json(
            200,
            &json!({ "data": null, "auth": {
                "client_token": token,
                "lease_duration": self.token_life,
                "renewable": self.renewable,
            }}),
        )
    }

    fn handle_authorized(&mut self, path: &str, request: &FakeRequest) -> FakeResponse {
        if let Some(mount) = path.strip_prefix("sys/internal/ui/mounts/") {
            return match self.mounts.get(mount) {
                None => error(403, "preflight capability check returned 403"),
                Some(version) => {
                    let options = json!({ "version": version.to_string() });
                    let uuid = format!("{mount}-{}", self.engine_generation);
                    data(&json!({ "type": "kv", "options": options, "uuid": uuid }))
                }
            };
        }
        if let Some(action) = path.strip_prefix("transit/") {
            return self.transit(action, &request.json());
        }
        let (mount, rest) = path.split_once('/').unwrap_or((path, ""));
        match self.mounts.get(mount) {
            None => error(404, &format!("no handler for route \"{path}\"")),
            Some(1) => self.version_1(mount, rest, request),
            Some(_) => self.version_2(mount, rest, request),
        }
    }

    /// Encrypts or decrypts. A ciphertext is only `<key name>:<plaintext>` in base64, which is
    /// enough to notice a decryption with the wrong key.
    fn transit(&self, action: &str, body: &Value) -> FakeResponse {
        let key = action.rsplit('/').next().unwrap_or_default();
        if action.starts_with("encrypt/") {
            let plaintext = body["plaintext"].as_str().unwrap_or_default();
            let wrapped = base64::encode(format!("{key}:{plaintext}").as_bytes());
            let version = self.transit_version;
            return data(&json!({ "ciphertext": format!("vault:v{version}:{wrapped}") }));
        }
        let ciphertext = body["ciphertext"].as_str().unwrap_or_default();
        let wrapped = ciphertext.splitn(3, ':').nth(2).unwrap_or_default();
        let text = base64::decode(wrapped.as_bytes()).unwrap_or_default();
        let text = String::from_utf8(text).unwrap_or_default();
        match text.strip_prefix(&format!("{key}:")) {
            Some(plaintext) => data(&json!({ "plaintext": plaintext })),
            None => error(400, "cipher: message authentication failed"),
        }
    }

    /// Handles a request to a K/V version 1 engine.
    fn version_1(&mut self, mount: &str, path: &str, request: &FakeRequest) -> FakeResponse {
        let full_path = format!("{mount}/{path}");
        match request.method.as_str() {
            "GET" if request.query == "list=true" => self.list(&full_path),
            "GET" => match self.entries.get(&full_path) {
                Some(Some(fields)) => data(fields),
                _ => not_found_response(),
            },
            "PUT" => {
                self.entries.insert(full_path, Some(request.json()));
                FakeResponse::empty(204)
            }
            _ => {
                self.entries.remove(&full_path);
                FakeResponse::empty(204)
            }
        }
    }

    /// Handles a request to a K/V version 2 engine.
    fn version_2(&mut self, mount: &str, path: &str, request: &FakeRequest) -> FakeResponse {
        let (kind, path) = path.split_once('/').unwrap_or((path, ""));
        let full_path = format!("{mount}/{path}");
        match (request.method.as_str(), kind) {
            ("GET", "metadata") => self.list(&full_path),
            ("DELETE", "metadata") => {
                self.entries.remove(&full_path);
                FakeResponse::empty(204)
            }
            ("GET", "data") => self.read_version(&full_path, request.query == "version=1"),
            ("PUT", "data") => {
                let body = request.json();
                assert_eq!(
                    body["options"]["cas"], 0,
                    "creates demand that there is nothing"
                );
                if self.entries.contains_key(&full_path) {
                    if !self.may_update {
                        return error(403, "permission denied");
                    }
                    let message = "check-and-set parameter did not match the current version";
                    return error(400, message);
                }
                self.entries.insert(full_path, Some(body["data"].clone()));
                data(&json!({ "version": 1, "deletion_time": self.deletion_time }))
            }
            _ => FakeResponse::json(404, &json!({ "data": null, "warnings": ["Invalid path"] })),
        }
    }

    /// Responds with the first or the latest version of an entry. All versions have the same value.
    fn read_version(&self, path: &str, is_first: bool) -> FakeResponse {
        let History { latest, has_first } = self
            .histories
            .get(path)
            .copied()
            .unwrap_or(History::ONE_VERSION);
        let number = if is_first { 1 } else { latest };
        let metadata = json!({ "version": number, "deletion_time": self.deletion_time });
        match self.entries.get(path) {
            Some(_) if is_first && !has_first => not_found_response(),
            Some(Some(fields)) => data(&json!({ "data": fields, "metadata": metadata })),
            Some(None) => {
                let data = json!({ "data": null, "metadata": metadata });
                FakeResponse::json(404, &json!({ "data": data }))
            }
            None => not_found_response(),
        }
    }

    fn list(&self, folder: &str) -> FakeResponse {
        let prefix = format!("{}/", folder.trim_end_matches('/'));
        let mut keys: Vec<String> = self
            .entries
            .keys()
            .filter_map(|path| path.strip_prefix(&prefix))
            .map(|path| match path.split_once('/') {
                Some((folder, _)) => format!("{folder}/"),
                None => path.to_owned(),
            })
            .collect();
        keys.dedup();
        if keys.is_empty() {
            not_found_response()
        } else {
            data(&json!({ "keys": keys }))
        }
    }
}
