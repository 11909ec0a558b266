//! Tests against moto, an emulator of Secrets Manager. `KES_TEST_MOTO` is the path of its
//! executable. `cluster-tests/rigs/keystores/servers.sh` installs moto.

use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Method;
use keswick_base::name::KeyName;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::testing::polling;
use keswick_base::text::base64;
use keswick_crypto::key_version::KeyVersion;
use keswick_http_client::{ClientSettings, HttpClient, Request};
use keswick_keystore::KeyStore;
use keswick_keystore::testing::contract::{self, AcceptedValues};
use keswick_keystore::wrapping::WrappingKey as _;
use keswick_test_services::ports::free_port;
use reqwest::Url;
use serde_json::{Value, json};

use super::api::JSON;
use super::{AwsSettings, AwsStore, AwsWrappingKey, StaticCredentials, StoreError};

const MOTO_TIMEOUT: Duration = Duration::from_secs(60);

/// A running moto server. Stopped on drop.
struct Moto {
    server: Child,
    client: HttpClient,
    url: String,
}

impl Moto {
    /// Starts a moto server.
    async fn start() -> Self {
        let program = std::env::var("KES_TEST_MOTO").expect("the path of moto in KES_TEST_MOTO");
        let port = free_port();
        let server = Command::new(&program)
            .args(["-H", "127.0.0.1", "-p", &port.to_string()])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| panic!("{program}: {error}"));
        let url = format!("http://127.0.0.1:{port}");
        let address = Url::parse(&url).expect("a URL");
        let client = HttpClient::new(ClientSettings {
            attempt_timeout: MOTO_TIMEOUT,
            request_timeout: MOTO_TIMEOUT,
            ..ClientSettings::new("moto", vec![address])
        });
        let mut moto = Self {
            server,
            client: client.expect("a client"),
            url,
        };
        moto.wait_until_ready().await;
        // moto loads a service at its first request. On a busy machine, that takes longer than the
        // keystore waits.
        moto.call_secrets_manager("ListSecrets", &json!({})).await;
        moto
    }

    async fn wait_until_ready(&mut self) {
        let began = Instant::now();
        let root = Request::new(Method::GET, "/");
        while self.client.probe_addresses(&root, |_| true).await.is_err() {
            let exit_status = self.server.try_wait().expect("a process");
            assert!(exit_status.is_none(), "the server ended: {exit_status:?}");
            assert!(began.elapsed() < MOTO_TIMEOUT, "the server does not answer");
            polling::pause().await;
        }
    }

    /// Deletes all state in moto.
    async fn reset(&self) {
        let request = Request::new(Method::POST, "/moto-api/reset");
        let response = self.client.send(&request).await.expect("a response");
        assert_eq!(response.status, 200);
    }

    /// Calls Secrets Manager directly, bypassing the keystore.
    async fn call_secrets_manager(&self, operation: &str, body: &Value) -> Value {
        self.call_service(
            "secretsmanager",
            &format!("secretsmanager.{operation}"),
            body,
        )
        .await
    }

    async fn call_service(&self, service: &str, operation: &str, body: &Value) -> Value {
        let target = http::HeaderName::from_static("x-amz-target");
        let request = Request::new(Method::POST, "/")
            .json(body)
            .expect("JSON")
            .header(http::header::CONTENT_TYPE, JSON)
            .expect("a header")
            .header(target, operation)
            .expect("a header")
            .header(
                http::header::AUTHORIZATION,
                &format!(
                    "AWS4-HMAC-SHA256 Credential=AKID/20260101/eu-central-1/{service}/aws4_request"
                ),
            )
            .expect("a header");
        let response = self.client.send(&request).await.expect("a response");
        let text = String::from_utf8_lossy(&response.body).into_owned();
        assert_eq!(response.status, 200, "{operation}: {text}");
        serde_json::from_str(&text).expect("JSON")
    }

    fn settings(&self) -> AwsSettings {
        let secret = |text: &str| SecretString::new(text.to_owned());
        AwsSettings {
            endpoint: self.url.clone(),
            region: "eu-central-1".to_owned(),
            kms_key: "alias/kes".to_owned(),
            credentials: Some(StaticCredentials {
                access_key: secret("AKID"),
                secret_key: secret("secret"),
                session_token: secret(""),
            }),
            ca: None,
            startup_timeout: Duration::ZERO,
        }
    }

    async fn open(&self) -> AwsStore {
        let mut store = AwsStore::open(self.settings()).await.expect("open");
        // moto is strongly consistent, so there is no need to wait before rereading a missing key.
        store.reread_delay = Duration::ZERO;
        store
    }
}

impl Drop for Moto {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a name")
}

fn value(text: &str) -> SecretBytes {
    SecretBytes::new(text.as_bytes().to_vec())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn passes_the_contract_tests() {
    let moto = Moto::start().await;
    let values = AcceptedValues {
        large: contract::LARGE,
        text_only: false,
    };
    contract::check_with(values, async || {
        moto.reset().await;
        Arc::new(moto.open().await)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn stored_keys_are_compatible_with_minio_kes() {
    let moto = Moto::start().await;
    let store = moto.open().await;
    let vectors = include_str!("../../crypto/testdata/stored_keys.json");
    let vectors: Vec<Value> = serde_json::from_str(vectors).expect("vectors");

    let mut valid_count = 0;
    for (number, vector) in vectors.iter().enumerate() {
        let stored = vector["file_base64"].as_str().expect("base64");
        let stored = base64::decode(stored.as_bytes()).expect("base64");
        let Ok(text) = String::from_utf8(stored) else {
            continue;
        };
        if text.is_empty() {
            continue;
        }

        let (created_name, as_text) = (format!("own-{number}"), format!("text-{number}"));
        let as_binary = format!("binary-{number}");
        let entry = json!({ "Name": as_text, "SecretString": text });
        moto.call_secrets_manager("CreateSecret", &entry).await;
        let encoded = base64::encode(text.as_bytes());
        let entry = json!({ "Name": as_binary, "SecretBinary": encoded });
        moto.call_secrets_manager("CreateSecret", &entry).await;

        for key in [&as_text, &as_binary] {
            let stored_value = store.get(name(key)).await.expect("a value");
            assert!(stored_value.expose() == text.as_bytes(), "{key}");
            let is_valid = vector["ok"] == true;
            assert_eq!(
                KeyVersion::decode(stored_value.expose()).is_ok(),
                is_valid,
                "{key}"
            );
            valid_count += usize::from(is_valid);
        }

        store
            .create(name(&created_name), value(&text))
            .await
            .expect("created");
        let raw = moto
            .call_secrets_manager("GetSecretValue", &json!({ "SecretId": created_name }))
            .await;
        assert_eq!(raw["SecretString"], text, "{created_name}");
        let raw = moto
            .call_secrets_manager("DescribeSecret", &json!({ "SecretId": created_name }))
            .await;
        assert_eq!(raw["KmsKeyId"], "alias/kes", "{created_name}");
    }

    assert!(valid_count > 10, "{valid_count} keys");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn a_kms_key_wraps_and_unwraps_secrets() {
    let moto = Moto::start().await;
    let created = moto
        .call_service("kms", "TrentService.CreateKey", &json!({}))
        .await;
    let id = created["KeyMetadata"]["KeyId"].as_str().expect("an id");
    let key = |id: &str| {
        let mut settings = moto.settings();
        settings.kms_key = id.to_owned();
        AwsWrappingKey::new(settings).unwrap_or_else(|error| panic!("{error}"))
    };
    let wrapped = key(id).wrap(&[7; 32]).await.expect("wrapped");
    let unwrapped = key(id).unwrap(&wrapped).await.expect("unwrapped");
    assert_eq!(unwrapped.expose(), [7; 32]);
    let refused = key("no-key").wrap(&[7; 32]).await.expect_err("no key");
    assert!(refused.to_string().contains("'no-key'"), "{refused}");
    assert!(matches!(refused, StoreError::Failed { .. }), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn pages_of_keys_are_listed() {
    let moto = Moto::start().await;
    let store = moto.open().await;
    let names: Vec<String> = (0..350).map(|number| format!("key-{number:03}")).collect();
    let began = Instant::now();
    // Create the keys sequentially, because moto fails under concurrent writes.
    for key in &names {
        store
            .create(name(key), value("value"))
            .await
            .expect("created");
    }
    let create_time = began.elapsed();
    let page = store.list("", None, usize::MAX).await.expect("a listing");
    assert_eq!(page.names, names);
    let list_time = began.elapsed().saturating_sub(create_time);
    let count = names.len();
    println!("{count} keys created in {create_time:?}, listed in {list_time:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn a_secret_scheduled_for_deletion_is_not_reported_as_missing() {
    let moto = Moto::start().await;
    let store = moto.open().await;
    store
        .create(name("key"), value("value"))
        .await
        .expect("created");
    let body = json!({ "SecretId": "key", "RecoveryWindowInDays": 7 });
    moto.call_secrets_manager("DeleteSecret", &body).await;
    for failed in [
        store.get(name("key")).await.map(drop),
        // moto reports that the secret exists.
        store.create(name("key"), value("again")).await,
    ] {
        let failed = failed.expect_err("an error");
        assert!(!matches!(failed, StoreError::NotFound), "{failed}");
    }
    moto.call_secrets_manager("RestoreSecret", &json!({ "SecretId": "key" }))
        .await;
    let restored = store.get(name("key")).await.expect("restored");
    assert_eq!(restored.expose(), b"value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn a_stopped_server_is_unreachable() {
    let mut moto = Moto::start().await;
    let store = moto.open().await;
    let latency = store.status().await.expect("it is up");
    println!("status took {latency:?}");
    moto.server.kill().expect("killed");
    moto.server.wait().expect("ended");
    let results = [
        store.get(name("key")).await.map(drop),
        store.create(name("key"), value("v")).await,
        store.list("", None, 1).await.map(drop),
        store.status().await.map(drop),
    ];
    for result in results {
        assert!(matches!(result, Err(StoreError::Unreachable { .. })));
    }
}
