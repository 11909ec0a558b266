//! Sets up the engines and roles that the keystore tests need in a real OpenBao.

use std::sync::Arc;

use keswick_base::secret::SecretString;
use keswick_test_services::bao;
use keswick_test_services::pki::TempCertificateDirectory;
use serde_json::{Value, json};

use crate::vault::VaultStore;
use crate::vault::config::{VaultAuthMethod, VaultConfig};

pub(super) const POLICY: &str = r#"
    path "kv1/*" { capabilities = ["create", "update", "read", "delete", "list"] }
    path "kv2/*" { capabilities = ["create", "update", "read", "delete", "list"] }
    path "transit/encrypt/wrap" { capabilities = ["update"] }
    path "transit/decrypt/wrap" { capabilities = ["update"] }
"#;

/// A running OpenBao with both K/V versions, transit and roles. Stops when dropped.
pub(super) struct Bao {
    server: bao::Bao,
    pub(super) pki: Arc<TempCertificateDirectory>,
    /// Port of a listener that requires a client certificate.
    pub(super) tls_port: u16,
}

impl std::ops::Deref for Bao {
    type Target = bao::Bao;

    fn deref(&self) -> &Self::Target {
        &self.server
    }
}

impl Bao {
    pub(super) fn start() -> Self {
        let pki = Arc::new(TempCertificateDirectory::generate());
        let mut server = bao::Bao::prepare_in_memory(pki.clone());
        let tls_port = server.add_tls_listener("server.pem", "server.key", Some("ca.pem"));
        let server = server.initialize();
        server.mount("kv1", "1");
        server.mount("kv2", "2");
        server.put("sys/mounts/transit", &json!({ "type": "transit" }));
        server.put("transit/keys/wrap", &json!({}));
        server.app_role(
            POLICY,
            &json!({ "token_policies": "kes", "token_ttl": "1h" }),
        );
        Self {
            server,
            pki,
            tls_port,
        }
    }

    /// Returns the number of live tokens.
    pub(super) fn tokens(&self) -> usize {
        let path = "auth/token/accessors?list=true";
        let listed = self.root_request("GET", path, &json!(null));
        listed["data"]["keys"].as_array().expect("accessors").len()
    }

    pub(super) fn role(&self, name: &str, role: Value) {
        self.put(&format!("auth/approle/role/{name}"), &role);
    }

    pub(super) fn login_for(&self, role: &str) -> VaultAuthMethod {
        let path = format!("auth/approle/role/{role}");
        let id = self.root_request("GET", &format!("{path}/role-id"), &json!(null));
        let secret = self.put(&format!("{path}/secret-id"), &json!({}));
        let text = |response: &Value, key: &str| {
            SecretString::new(response["data"][key].as_str().expect("a text").to_owned())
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
            endpoints: vec![self.url()],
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
        let config = self.config(version, self.login_for("kes"));
        VaultStore::open(config).await.expect("open")
    }
}
