//! Tests of the Vault session: token expiry, rejection, renewal, namespaces.

use std::time::Duration;

use keswick_base::secret::SecretString;
use keswick_base::testing::polling;
use keswick_keystore::KeyStore;
use keswick_test_services::server::{FakeRequest, FakeResponse, Fault};

use super::{create, failure, get};
use crate::vault::config::{KubernetesTokenSource, VaultAuthMethod};
use crate::vault::test_service::{FakeVault, error};
use crate::vault::{VaultConfig, VaultStore};

#[tokio::test]
async fn a_revoked_token_is_replaced_without_a_failed_request() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    create(&store, "key", "value").await.expect("created");
    for round in 0..3 {
        vault.state().revoke();
        assert_eq!(get(&store, "key").await.expect("a value"), "value");
        assert_eq!(vault.state().log_ins, round + 2);
    }
}

/// A lagging standby may reject valid credentials, so the login is retried after a pause.
#[tokio::test]
async fn a_login_rejected_by_a_standby_is_retried() {
    let vault = FakeVault::start();
    let standby = vault.standby(/* reports_index */ true);
    let denied = FakeResponse::json(403, &serde_json::json!({ "errors": ["permission denied"] }));
    let fault = Fault::Answer(denied);
    let is_log_in = |request: &FakeRequest| request.path.ends_with("/login");
    // Each node rejects the first login that it receives.
    for server in [&standby, &vault.server] {
        server.inject_for(is_log_in, &fault, 1);
    }

    // A rejection by the standby is retried.
    let mut config = vault.config("v2");
    config.endpoints = vec![standby.url()];
    let store = VaultStore::open(config).await.expect("a store");
    create(&store, "key", "value").await.expect("created");

    // A rejection by the active node is final.
    let refused = VaultStore::open(vault.config("v2"))
        .await
        .err()
        .expect("an error")
        .to_string();
    assert!(refused.contains("permission denied"), "{refused}");
}

/// Locking the role would also lock out the other servers that use it.
#[tokio::test]
async fn an_expired_secret_id_does_not_lock_the_role() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    vault.state().secret = "a new one";
    vault.state().revoke();

    // Read once a minute, well within the hour for which a rejection suspends logins.
    for _ in 0..15 {
        let text = failure(get(&store, "key").await);
        // The error explains why the keystore does not try to log in again.
        assert!(text.contains("locks the role"), "{text}");
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(60)).await;
        tokio::time::resume();
    }
    assert_eq!(vault.state().refusals, 1);

    // Another server, which has the new secret ID, can still log in.
    vault.open("v2").await;
}

#[tokio::test]
async fn a_missing_permission_is_an_error_without_a_new_login() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    let denied = Fault::Answer(error(403, "permission denied"));
    let is_read = |request: &FakeRequest| request.path.contains("/data/");
    vault.server.inject_for(is_read, &denied, 1000);
    let expected = "read a key (GET /v1/kv2/data/key, which needs a valid token whose policies \
                    allow it): HTTP 403: permission denied";
    for _ in 0..50 {
        let text = failure(get(&store, "key").await);
        assert!(text.contains(expected), "{text}");
    }
    assert_eq!(vault.state().log_ins, 1);
}

/// A role without the default policy can't look up its own token, so the session logs in again
/// needlessly.
#[tokio::test]
async fn a_needlessly_replaced_token_is_revoked() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    let denied = Fault::Answer(error(403, "permission denied"));
    let is_denied = |request: &FakeRequest| {
        request.path.contains("/data/") || request.path.ends_with("/lookup-self")
    };
    // Deny the read, the lookup of the token, and the repeated read after the new login.
    vault.server.inject_for(is_denied, &denied, 3);
    failure(get(&store, "key").await);
    assert_eq!(vault.state().log_ins, 2);
    let began = tokio::time::Instant::now();
    while vault.state().tokens.len() > 1 {
        assert!(began.elapsed() < polling::WAIT_TIMEOUT, "a token is left");
        polling::pause().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_short_lived_tokens_are_replaced_before_they_expire() {
    for renewable in [true, false] {
        let vault = FakeVault::start();
        vault.state().token_life = 1;
        vault.state().renewable = renewable;
        let store = vault.open("v2").await;
        create(&store, "key", "value").await.expect("created");
        let began = std::time::Instant::now();
        let replacement_count = || {
            if renewable {
                vault.state().renewals
            } else {
                vault.state().log_ins - 1
            }
        };
        while replacement_count() < 4 {
            assert_eq!(get(&store, "key").await.expect("a value"), "value");
        }
        // At least half of the token's lifetime passes before each replacement.
        let minimum = Duration::from_millis(500) * 4;
        assert!(began.elapsed() >= minimum, "{:?}", began.elapsed());
    }
}

fn kubernetes(vault: &FakeVault, token: KubernetesTokenSource, namespace: &str) -> VaultConfig {
    let mut config = vault.config("v2");
    config.namespace = "team".to_owned();
    config.login = VaultAuthMethod::Kubernetes {
        engine: "kubernetes".to_owned(),
        namespace: namespace.to_owned(),
        role: "kes".to_owned(),
        token,
    };
    config
}

#[tokio::test]
async fn the_token_of_the_service_account_is_read_at_each_log_in() {
    let vault = FakeVault::start();
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "a.b.c\n").expect("written");
    let token = KubernetesTokenSource::File(file.path().to_owned());
    let store = VaultStore::open(kubernetes(&vault, token, ""))
        .await
        .expect("open");
    std::fs::write(file.path(), "d.e.f").expect("written");
    vault.state().revoke();
    create(&store, "key", "value").await.expect("created");
    assert_eq!(vault.state().jwts, ["a.b.c", "d.e.f"]);
}

#[tokio::test]
async fn a_log_in_may_have_a_namespace_of_its_own() {
    for (login_namespace, expected) in [("", Some("team")), ("/", None), ("auth", Some("auth"))] {
        let vault = FakeVault::start();
        let token = KubernetesTokenSource::Literal(SecretString::new("a.b.c".to_owned()));
        let store = VaultStore::open(kubernetes(&vault, token, login_namespace))
            .await
            .expect("open");
        create(&store, "key", "value").await.expect("created");
        let state = vault.state();
        assert_eq!(state.login_namespaces, [expected.map(str::to_owned)]);
        assert!(
            state
                .namespaces
                .iter()
                .all(|namespace| namespace.as_deref() == Some("team"))
        );
    }
}

#[tokio::test]
async fn closing_the_keystore_revokes_its_token() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    assert_eq!(vault.state().tokens.len(), 1);
    store.close().await.expect("closed");
    assert!(vault.state().tokens.is_empty());
}

#[tokio::test]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_closing_neither_hangs_nor_fails_if_the_server_is_down() {
    let denied = FakeResponse::json(403, &serde_json::json!({ "errors": ["denied"] }));
    for fault in [Fault::Answer(denied), Fault::Reset, Fault::Hang] {
        let vault = FakeVault::start();
        let store = vault.open("v2").await;
        vault.server.inject(&fault, 100);
        let began = std::time::Instant::now();
        store.close().await.expect("closed");
        assert!(began.elapsed() < Duration::from_secs(3), "{fault:?}");
    }
}
