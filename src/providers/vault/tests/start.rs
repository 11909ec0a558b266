//! Tests that wrong settings fail at startup with an error that names the setting.

use keswick_base::secret::SecretString;
use keswick_test_services::server::{FakeResponse, FakeServer};
use serde_json::json;

use crate::vault::config::{KubernetesTokenSource, VaultAuthMethod};
use crate::vault::test_service::FakeVault;
use crate::vault::{VaultConfig, VaultStore};

const WRONG_SECRET_ID: &str = "wrong";

async fn open_error(config: VaultConfig) -> String {
    VaultStore::open(config)
        .await
        .err()
        .expect("refused")
        .to_string()
}

/// Function that makes a configuration invalid.
type Change = fn(&mut VaultConfig);

fn secret(text: &str) -> SecretString {
    SecretString::new(text.to_owned())
}

#[tokio::test]
async fn startup_errors_name_the_wrong_setting() {
    let vault = FakeVault::start();
    let changed_config = |change: Change| {
        let mut config = vault.config("v2");
        change(&mut config);
        config
    };

    let cases: [(Change, &str); 9] = [
        (
            |config| config.version = "v3".to_owned(),
            "keystore.vault.version: invalid engine API version 'v3'",
        ),
        (
            |config| config.engine = "none".to_owned(),
            "keystore.vault.engine: 'none': secrets engine not found",
        ),
        (
            |config| config.engine = "kv".to_owned(),
            "keystore.vault.version: the engine 'kv' has version v1, not v2",
        ),
        (
            |config| config.prefix = "a/../..".to_owned(),
            "keystore.vault.engine or prefix: the path must not contain '..'",
        ),
        (
            |config| config.endpoints = vec!["vault:8200".to_owned()],
            "keystore.vault.endpoint: 'vault:8200' is not a valid server URL",
        ),
        (
            |config| config.endpoints = vec!["unix:///vault".to_owned()],
            "keystore.vault.endpoint: 'unix:///vault' is not",
        ),
        (
            |config| config.ca = Some("/nowhere".into()),
            "keystore.vault.tls: open /nowhere: no such file",
        ),
        (
            |config| config.login = approle(WRONG_SECRET_ID),
            "keystore.vault.approle: failed to log in: log in: HTTP 400: invalid role or secret ID",
        ),
        (
            |config| config.login = kubernetes("/nowhere"),
            "keystore.vault.kubernetes: failed to log in: open /nowhere: no such file",
        ),
    ];

    for (change, expected) in cases {
        let error = open_error(changed_config(change)).await;
        assert!(error.starts_with(expected), "{error}");
        assert!(!error.contains(WRONG_SECRET_ID), "a leak: {error}");
    }
}

fn approle(secret_id: &str) -> VaultAuthMethod {
    VaultAuthMethod::AppRole {
        engine: "approle".to_owned(),
        namespace: String::new(),
        id: secret("role-id"),
        secret: secret(secret_id),
    }
}

fn kubernetes(path: &str) -> VaultAuthMethod {
    VaultAuthMethod::Kubernetes {
        engine: "kubernetes".to_owned(),
        namespace: String::new(),
        role: String::new(),
        token: KubernetesTokenSource::File(path.into()),
    }
}

#[tokio::test]
async fn startup_reports_a_server_that_is_sealed_stopped_or_not_vault() {
    let vault = FakeVault::start();
    vault.state().sealed = true;
    let sealed = open_error(vault.config("v2")).await;
    assert!(
        sealed.starts_with("keystore.vault.endpoint: failed to log in"),
        "{sealed}"
    );
    assert!(sealed.contains("Vault is sealed"), "{sealed}");
    let config = vault.config("v2");
    drop(vault);
    let stopped = open_error(config).await;
    assert!(
        stopped.starts_with("keystore.vault.endpoint: failed to log in: http://127.0.0.1:"),
        "{stopped}"
    );

    let other = FakeServer::start(|_| FakeResponse::json(200, &json!({ "hello": "world" })));
    let mut config = FakeVault::start().config("v2");
    config.endpoints = vec![other.url()];
    let not_vault = open_error(config).await;
    assert!(
        not_vault.starts_with("keystore.vault.endpoint: failed to log in"),
        "{not_vault}"
    );
}

#[tokio::test]
async fn an_engine_without_a_mount_description_is_accepted() {
    let vault = FakeVault::start();
    let not_found = FakeResponse::json(404, &json!({ "errors": [] }));
    let fault = keswick_test_services::server::Fault::Answer(not_found);
    vault
        .server
        .inject_for(|request| request.path.contains("/mounts/"), &fault, 1);
    vault.open("v2").await;
}
