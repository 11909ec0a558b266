//! Runs a real OpenBao server for the keystore tests.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use http::Method;
use keswick_base::secret::SecretString;
use keswick_base::testing::polling;
use keswick_http_client::{ClientSettings, HttpClient, Request, TlsOptions};
use keswick_keystore::KeyStore as _;
use reqwest::Url;
use serde_json::{Value, json};

use super::program;
use crate::test_port::free_port;
use crate::vault::VaultStore;
use crate::vault::api::with_token;
use crate::vault::config::{VaultAuthMethod, VaultConfig};

const ROOT: &str = "root";
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const POLICY: &str = r#"
    path "kv1/*" { capabilities = ["create", "update", "read", "delete", "list"] }
    path "kv2/*" { capabilities = ["create", "update", "read", "delete", "list"] }
    path "transit/encrypt/wrap" { capabilities = ["update"] }
    path "transit/decrypt/wrap" { capabilities = ["update"] }
"#;

/// A running OpenBao with both K/V versions, transit and roles. Stops when dropped.
pub(super) struct Bao {
    server: Child,
    admin: HttpClient,
    url: String,
    pub(super) token: String,
}

impl Bao {
    /// Starts and configures a development server.
    pub(super) async fn start() -> Self {
        let program = program();
        let port = free_port();
        let address = format!("-dev-listen-address=127.0.0.1:{port}");
        let root = format!("-dev-root-token-id={ROOT}");
        let args = ["server", "-dev", "-dev-no-store-token", &address, &root];
        let url = format!("http://127.0.0.1:{port}");
        let bao = Self::launch(&program, &args, url, TlsOptions::default()).await;
        bao.set_up().await;
        bao
    }

    pub(super) async fn launch(program: &str, args: &[&str], url: String, tls: TlsOptions) -> Self {
        let server = Command::new(program)
            .args(args)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| panic!("{program}: {error}"));
        let address = Url::parse(&url).expect("a URL");
        let mut settings = ClientSettings::new("bao", vec![address]);
        settings.tls = tls;
        let admin = HttpClient::new(settings).expect("a client");
        let mut bao = Self {
            server,
            admin,
            url,
            token: ROOT.to_owned(),
        };
        bao.wait_until_ready().await;
        bao
    }

    async fn wait_until_ready(&mut self) {
        let began = Instant::now();
        let health = Request::new(Method::GET, "/v1/sys/health?uninitcode=299&sealedcode=299");
        while self
            .admin
            .probe_addresses(&health, |answer| answer.status < 300)
            .await
            .map_or(true, |answer| answer.status >= 300)
        {
            let ended = self.server.try_wait().expect("a process");
            assert!(ended.is_none(), "the server ended: {ended:?}");
            assert!(began.elapsed() < WAIT_TIMEOUT, "the server does not answer");
            polling::pause().await;
        }
    }

    /// Calls the API with the root token. Panics unless the call succeeds.
    pub(super) async fn call_as_root(&self, method: Method, path: &str, body: Value) -> Value {
        let request = Request::new(method, format!("/v1/{path}")).json(&body);
        let request = with_token(request.expect("JSON"), &self.token).expect("a token");
        let answer = self.admin.send(&request).await.expect("an answer");
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        assert!(answer.status < 300, "{path}: {} {text}", answer.status);
        serde_json::from_str(&text).unwrap_or_default()
    }

    pub(super) async fn put(&self, path: &str, body: Value) -> Value {
        self.call_as_root(Method::PUT, path, body).await
    }

    async fn set_up(&self) {
        for (path, version) in [("kv1", "1"), ("kv2", "2")] {
            let mount = json!({ "type": "kv", "options": { "version": version } });
            self.put(&format!("sys/mounts/{path}"), mount).await;
        }
        self.put("sys/mounts/transit", json!({ "type": "transit" }))
            .await;
        self.put("transit/keys/wrap", json!({})).await;
        self.put("sys/policies/acl/kes", json!({ "policy": POLICY }))
            .await;
        self.put("sys/auth/approle", json!({ "type": "approle" }))
            .await;
        self.role("kes", json!({ "token_policies": "kes", "token_ttl": "1h" }))
            .await;
        // Wait for the K/V version 2 engine, which initializes in the background.
        let began = Instant::now();
        loop {
            let config = self.config("v2", self.app_role("kes").await);
            match VaultStore::open(config)
                .await
                .expect("open")
                .list("", None, 1)
                .await
            {
                Ok(_) => break,
                Err(error) => assert!(began.elapsed() < WAIT_TIMEOUT, "{error}"),
            }
        }
    }

    /// Returns the number of live tokens.
    pub(super) async fn tokens(&self) -> usize {
        let path = "auth/token/accessors?list=true";
        let listed = self.call_as_root(Method::GET, path, json!(null)).await;
        listed["data"]["keys"].as_array().expect("accessors").len()
    }

    pub(super) async fn role(&self, name: &str, role: Value) {
        self.put(&format!("auth/approle/role/{name}"), role).await;
    }

    pub(super) async fn app_role(&self, role: &str) -> VaultAuthMethod {
        let path = format!("auth/approle/role/{role}");
        let id = self
            .call_as_root(Method::GET, &format!("{path}/role-id"), json!(null))
            .await;
        let secret = self.put(&format!("{path}/secret-id"), json!({})).await;
        let text = |answer: &Value, key: &str| {
            SecretString::new(answer["data"][key].as_str().expect("a text").to_owned())
        };
        VaultAuthMethod::AppRole {
            engine: "approle".to_owned(),
            namespace: String::new(),
            id: text(&id, "role_id"),
            secret: text(&secret, "secret_id"),
        }
    }

    pub(super) fn config(&self, version: &str, login: VaultAuthMethod) -> VaultConfig {
        let engine = if version == "v1" { "kv1" } else { "kv2" };
        VaultConfig {
            endpoints: vec![self.url.clone()],
            engine: engine.to_owned(),
            version: version.to_owned(),
            namespace: String::new(),
            prefix: String::new(),
            login,
            transit: None,
            client_certificate: None,
            ca: None,
        }
    }

    pub(super) async fn open(&self, version: &str) -> VaultStore {
        let config = self.config(version, self.app_role("kes").await);
        VaultStore::open(config).await.expect("open")
    }
}

impl Drop for Bao {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
