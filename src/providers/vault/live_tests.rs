//! Tests of the keystore against a real OpenBao. `KES_TEST_OPENBAO` is the path of its executable.
//! `cluster-tests/rigs/keystores/servers.sh` installs OpenBao.

mod bao;
mod changed;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use keswick_base::name::KeyName;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_crypto::key_version::KeyVersion;
use keswick_keystore::KeyStore;
use keswick_keystore::testing::contract::{self, AcceptedValues};
use keswick_test_services::pki::TempCertificateDirectory;
use keswick_test_services::server::{FakeResponse, FakeServer};
use keswick_test_services::wait::WAIT_TIMEOUT;
use serde_json::{Value, json};

use super::config::{KubernetesTokenSource, VaultAuthMethod, VaultTransit};
use super::{StoreError, VaultStore};
use bao::{Bao, POLICY};

fn transit() -> Option<VaultTransit> {
    Some(VaultTransit {
        engine: "transit".to_owned(),
        key: "wrap".to_owned(),
    })
}

fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a name")
}

fn value(text: &str) -> SecretBytes {
    SecretBytes::new(text.as_bytes().to_vec())
}

async fn get(store: &VaultStore, key: &str) -> Result<String, StoreError> {
    let value = store.get(name(key)).await?;
    Ok(String::from_utf8(value.expose().to_vec()).expect("a text"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn keeps_the_contract() {
    let bao = Bao::start();
    let values = AcceptedValues {
        large: contract::LARGE,
        text_only: true,
    };
    let folders = AtomicUsize::new(0);
    for (version, transit) in [("v1", None), ("v2", None), ("v2", transit())] {
        contract::check_with(values, async || {
            let mut config = bao.config(version, bao.login_for("kes"));
            config.prefix = format!("folder/{}", folders.fetch_add(1, Ordering::SeqCst));
            config.transit = transit.as_ref().map(|transit| VaultTransit {
                engine: transit.engine.clone(),
                key: transit.key.clone(),
            });
            Arc::new(VaultStore::open(config).await.expect("open"))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn only_one_of_two_processes_creates_a_key() {
    let bao = Bao::start();
    let stores = [
        Arc::new(bao.open("v2").await),
        Arc::new(bao.open("v2").await),
    ];

    // Limit the concurrency, so that requests don't time out on a slow disk.
    let permits = Arc::new(tokio::sync::Semaphore::new(16));
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..100 {
        for (index, store) in stores.iter().enumerate() {
            let store = Arc::clone(store);
            let permits = Arc::clone(&permits);
            tasks.spawn(async move {
                let _permit = permits.acquire().await.expect("open");
                let key = format!("race-{number}");
                let created = store.create(name(&key), value(&index.to_string())).await;
                match created {
                    Ok(()) => Some((key, index.to_string())),
                    Err(StoreError::Exists) => None,
                    Err(error) => panic!("{key}: {error}"),
                }
            });
        }
    }

    let winners: Vec<_> = tasks.join_all().await.into_iter().flatten().collect();
    assert_eq!(winners.len(), 100);
    for (key, winner) in winners {
        assert_eq!(get(&stores[0], &key).await.expect("a value"), winner);
    }

    let all = stores[0]
        .list("race-", None, usize::MAX)
        .await
        .expect("a listing");
    assert_eq!(all.names.len(), 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn stored_keys_are_interchangeable_with_minio_kes() {
    let bao = Bao::start();
    let vectors = include_str!("../../crypto/testdata/stored_keys.json");
    let vectors: Vec<Value> = serde_json::from_str(vectors).expect("vectors");
    let mut valid_count = 0;

    for (version, path) in [("v1", "kv1"), ("v2", "kv2/data")] {
        let store = bao.open(version).await;
        for (number, vector) in vectors.iter().enumerate() {
            let stored = vector["file_base64"].as_str().expect("base64");
            let stored = keswick_base::text::base64::decode(stored.as_bytes()).expect("base64");
            let Ok(text) = String::from_utf8(stored) else {
                continue;
            };

            let key = format!("vector-{number}");
            let entry = match version {
                "v1" => json!({ &key: text }),
                _ => json!({ "data": { &key: text } }),
            };
            bao.put(&format!("{path}/{key}"), &entry);

            let found = store.get(name(&key)).await.expect("a value");
            assert!(found.expose() == text.as_bytes(), "{key}");
            let is_valid = vector["ok"] == true;
            assert_eq!(
                KeyVersion::decode(found.expose()).is_ok(),
                is_valid,
                "{key}"
            );
            valid_count += usize::from(is_valid);

            let created_key = format!("own-{number}");
            store
                .create(name(&created_key), value(&text))
                .await
                .expect("created");
            let raw = bao.root_request("GET", &format!("{path}/{created_key}"), &json!(null));
            let fields = if version == "v1" {
                &raw["data"]
            } else {
                &raw["data"]["data"]
            };
            assert_eq!(*fields, json!({ created_key: text }));
        }
    }
    assert!(valid_count > 10, "{valid_count} keys");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn wrapped_keys_outlive_a_rotation() {
    let bao = Bao::start();
    let mut config = bao.config("v2", bao.login_for("kes"));
    config.transit = transit();
    let store = VaultStore::open(config).await.expect("open");
    store
        .create(name("old"), value("value-1"))
        .await
        .expect("created");
    bao.put("transit/keys/wrap/rotate", &json!({}));
    store
        .create(name("new"), value("value-2"))
        .await
        .expect("created");
    let raw = bao.root_request("GET", "kv2/data/new", &json!(null));
    let wrapped = raw["data"]["data"]["new"].as_str().expect("a text");
    assert!(wrapped.starts_with("vault:v2:"), "{wrapped}");
    assert_eq!(get(&store, "old").await.expect("a value"), "value-1");
    assert_eq!(get(&store, "new").await.expect("a value"), "value-2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_soft_deleted_entry_is_unreadable_and_blocks_its_name() {
    let bao = Bao::start();
    let store = bao.open("v2").await;
    store
        .create(name("key"), value("value"))
        .await
        .expect("created");
    bao.root_request("DELETE", "kv2/data/key", &json!(null));
    let deleted = get(&store, "key").await;
    assert!(matches!(deleted, Err(StoreError::Deleted { .. })));
    let again = store.create(name("key"), value("again")).await;
    assert!(again.expect_err("refused").to_string().contains("undelete"));
    bao.put("kv2/undelete/key", &json!({ "versions": [1] }));
    assert_eq!(get(&store, "key").await.expect("a value"), "value");
    // A later version that was written by hand is ignored.
    bao.put("kv2/data/key", &json!({ "data": { "key": "later" } }));
    assert_eq!(get(&store, "key").await.expect("a value"), "value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn startup_errors_name_the_wrong_setting() {
    let bao = Bao::start();
    let wrong_secret = match bao.login_for("kes") {
        VaultAuthMethod::AppRole {
            engine,
            namespace,
            id,
            ..
        } => VaultAuthMethod::AppRole {
            engine,
            namespace,
            id,
            secret: SecretString::new("wrong".to_owned()),
        },
        other @ VaultAuthMethod::Kubernetes { .. } => other,
    };

    let wrong_engine = match bao.login_for("kes") {
        VaultAuthMethod::AppRole {
            namespace,
            id,
            secret,
            ..
        } => VaultAuthMethod::AppRole {
            engine: "none".to_owned(),
            namespace,
            id,
            secret,
        },
        other @ VaultAuthMethod::Kubernetes { .. } => other,
    };

    let mut missing = bao.config("v2", bao.login_for("kes"));
    missing.engine = "none".to_owned();
    let mut other_kind = bao.config("v2", bao.login_for("kes"));
    other_kind.engine = "transit".to_owned();
    let mut version_1 = bao.config("v2", bao.login_for("kes"));
    version_1.engine = "kv1".to_owned();
    let mut version_2 = bao.config("v1", bao.login_for("kes"));
    version_2.engine = "kv2".to_owned();

    let cases = [
        (
            bao.config("v2", wrong_secret),
            "keystore.vault.approle: failed to log in: log in: HTTP 400: invalid role or secret ID",
        ),
        (
            bao.config("v2", wrong_engine),
            "keystore.vault.approle: failed to log in: log in: HTTP 403: permission denied",
        ),
        (
            missing,
            "keystore.vault.engine: 'none': secrets engine not found",
        ),
        (
            other_kind,
            "keystore.vault.engine: 'transit' is an engine of type 'transit', not kv",
        ),
        (
            version_1,
            "keystore.vault.version: the engine 'kv1' has version v1, not v2",
        ),
        (
            version_2,
            "keystore.vault.version: the engine 'kv2' has version v2, not v1",
        ),
    ];

    for (config, expected) in cases {
        let error = VaultStore::open(config)
            .await
            .err()
            .expect("refused")
            .to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn timed_tokens_of_every_kind_are_replaced_in_time() {
    let bao = Bao::start();
    let roles = [
        (
            "short",
            json!({ "token_policies": "kes", "token_ttl": "2s" }),
        ),
        (
            "ending",
            json!({ "token_policies": "kes", "token_ttl": "2s", "token_max_ttl": "3s" }),
        ),
        (
            "batch",
            json!({ "token_policies": "kes", "token_ttl": "2s", "token_type": "batch" }),
        ),
    ];

    for (role, settings) in roles {
        bao.role(role, settings);
        let config = bao.config("v2", bao.login_for(role));
        let store = VaultStore::open(config).await.expect("open");
        store
            .create(name(role), value("value"))
            .await
            .expect("created");

        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(7) {
            assert_eq!(get(&store, role).await.expect(role), "value");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn namespaces_are_isolated() {
    let bao = Bao::start();
    bao.put("sys/namespaces/team", &json!({}));
    let mount = json!({ "type": "kv", "options": { "version": "2" } });
    bao.put("team/sys/mounts/kv2", &mount);
    let policy = POLICY.replace("kv2/", "team/kv2/")
        + r#" path "team/kv2/*" { capabilities = ["create", "update", "read", "delete", "list"] }"#;
    bao.put("sys/policies/acl/team", &json!({ "policy": policy }));
    bao.role(
        "team",
        json!({ "token_policies": "team", "token_ttl": "2s" }),
    );

    let login = match bao.login_for("team") {
        VaultAuthMethod::AppRole {
            engine, id, secret, ..
        } => VaultAuthMethod::AppRole {
            engine,
            namespace: "/".to_owned(),
            id,
            secret,
        },
        other @ VaultAuthMethod::Kubernetes { .. } => other,
    };
    let mut config = bao.config("v2", login);
    config.namespace = "team".to_owned();
    let store = VaultStore::open(config).await.expect("open");

    let began = Instant::now();
    while store.create(name("key"), value("value")).await.is_err() {
        assert!(
            began.elapsed() < WAIT_TIMEOUT,
            "the engine is not made ready"
        );
    }
    store
        .status()
        .await
        .expect("a status without the namespace");

    // Run past the token's lifetime, to check that a token of the root namespace is renewed while
    // requests use another namespace.
    while began.elapsed() < Duration::from_secs(4) {
        assert_eq!(get(&store, "key").await.expect("a value"), "value");
    }

    let tokens = bao.tokens();
    store.close().await.expect("closed");
    assert_eq!(bao.tokens(), tokens - 1, "the token is revoked");

    let outside = bao.open("v2").await;
    assert!(matches!(
        get(&outside, "key").await,
        Err(StoreError::NotFound)
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_service_account_of_kubernetes_logs_in() {
    let bao = Bao::start();
    let kubernetes = FakeServer::start(|_| {
        let user =
            json!({ "username": "system:serviceaccount:default:kes", "uid": "u-1", "groups": [] });
        let status = json!({ "authenticated": true, "user": user });
        FakeResponse::json(
            201,
            &json!({
                "kind": "TokenReview",
                "apiVersion": "authentication.k8s.io/v1",
                "status": status,
            }),
        )
    });

    let pki = TempCertificateDirectory::generate();
    let ca = std::fs::read_to_string(pki.path("ca.pem")).expect("a certificate");
    bao.put("sys/auth/kubernetes", &json!({ "type": "kubernetes" }));
    bao.put(
        "auth/kubernetes/config",
        &json!({
            "kubernetes_host": format!("http://{}", kubernetes.address()),
            "token_reviewer_jwt": jwt("reviewer"),
            "disable_local_ca_jwt": true,
            "kubernetes_ca_cert": ca,
        }),
    );
    bao.put(
        "auth/kubernetes/role/kes",
        &json!({
            "bound_service_account_names": "kes",
            "bound_service_account_namespaces": "default",
            "token_policies": "kes",
        }),
    );

    pki.write("token", &(jwt("kes") + "\n"));
    let login = VaultAuthMethod::Kubernetes {
        engine: "kubernetes".to_owned(),
        namespace: String::new(),
        role: "kes".to_owned(),
        token: KubernetesTokenSource::File(pki.path("token")),
    };

    let store = VaultStore::open(bao.config("v2", login))
        .await
        .expect("open");
    store
        .create(name("key"), value("value"))
        .await
        .expect("created");
}

/// Builds a token with a dummy signature for the service account `name`.
fn jwt(name: &str) -> String {
    let claims = json!({
        "iss": "kubernetes/serviceaccount",
        "sub": format!("system:serviceaccount:default:{name}"),
        "kubernetes.io/serviceaccount/namespace": "default",
        "kubernetes.io/serviceaccount/secret.name": "s",
        "kubernetes.io/serviceaccount/service-account.name": name,
        "kubernetes.io/serviceaccount/service-account.uid": "u-1",
    });
    let part = |value: &Value| {
        let text = keswick_base::text::base64::encode(value.to_string().as_bytes());
        text.trim_end_matches('=')
            .replace('+', "-")
            .replace('/', "_")
    };
    // `c2ln` is the dummy signature: "sig" in base64.
    format!(
        "{}.{}.c2ln",
        part(&json!({ "alg": "RS256", "typ": "JWT" })),
        part(&claims)
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn tls_with_a_client_certificate() {
    let bao = Bao::start();
    let open = async |ca: Option<&str>, sends_certificate: bool| {
        let mut config = bao.config("v1", bao.login_for("kes"));
        config.endpoints = vec![format!("https://localhost:{}", bao.tls_port)];
        config.ca = ca.map(|file| bao.pki.path(file));
        config.client_certificate =
            sends_certificate.then(|| (bao.pki.path("client.key"), bao.pki.path("client.pem")));
        VaultStore::open(config).await
    };

    let store = open(Some("ca.pem"), true).await.expect("open");
    store
        .create(name("key"), value("value"))
        .await
        .expect("created");

    let error = open(None, true)
        .await
        .err()
        .expect("not trusted")
        .to_string();
    assert!(
        error.contains("keystore.vault.endpoint") && error.contains("UnknownIssuer"),
        "{error}"
    );

    assert!(
        open(Some("ca.pem"), false).await.is_err(),
        "without a certificate"
    );
}
