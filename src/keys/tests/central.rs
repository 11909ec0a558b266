//! Tests with a central server as the keystore.
//!
//! An expected audit record reads `<path> <key> <identity> <outcome> <status> <delivery>`, with `-`
//! for an empty field. The delivery is `sent`, or `lost` if the client got no response.
//! An expected audit event reads `<message>, <path>, <identity>`.

use std::sync::Arc;

use keswick_base::text::base64::encode;
use keswick_crypto::api_key::ApiKey;
use keswick_keystore::kes::{KesAuthMethod, KesConfig, KesStore};
use keswick_test_services::pki::TempCertificateDirectory;
use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer};
use keswick_wire::key::KeyDescription;
use serde_json::{Value, json};

use super::{TestFrontEnd, refused};

/// Handler of a fake central server that has the key `key`. For the key `short`, it returns data
/// keys that are too short. For the key `original`, it acts like an older server that has no routes
/// for rotating and rewrapping. Every ciphertext is `cipher` (`Y2lwaGVy` in base64).
fn handle_central_request(request: &FakeRequest) -> FakeResponse {
    let segments: Vec<&str> = request.path.split('/').skip(1).collect();
    let body_with = |plaintext: &[u8]| -> Value {
        let [plaintext, hmac] = [plaintext, &[9; 32]].map(encode);
        json!({ "plaintext": plaintext, "ciphertext": "Y2lwaGVy", "hmac": hmac })
    };
    match segments.as_slice() {
        ["v1", "ready"] => FakeResponse::empty(200),
        ["v1", "key", "create" | "import", "new"] => FakeResponse::empty(200),
        ["v1", "key", "create" | "import", _] => {
            FakeResponse::json(400, &json!({ "message": "key already exists" }))
        }
        ["v1", "key", "describe", "key"] => {
            let (id, creator, created_at) = ("7", "there", "2020-02-03T04:05:06Z");
            let description = json!({
                "id": id, "name": "key", "algorithm": "other",
                "created_at": created_at, "created_by": creator
            });
            FakeResponse::json(200, &description)
        }
        [
            "v1",
            "key",
            "encrypt" | "generate" | "decrypt" | "hmac",
            "key",
        ] => FakeResponse::json(200, &body_with(&[7; 32])),
        ["v1", "key", "rotate", "key"] => FakeResponse::json(200, &json!({ "version": 7 })),
        ["v1", "key", "rewrap", "key"] => FakeResponse::json(200, &body_with(&[])),
        ["v1", "key", "rotate" | "rewrap", "original"] => FakeResponse::empty(404),
        ["v1", "key", "generate", "short"] => FakeResponse::json(200, &body_with(&[7; 31])),
        _ => FakeResponse::json(404, &json!({ "message": "key does not exist" })),
    }
}

async fn start_front_end() -> (TempCertificateDirectory, FakeServer, TestFrontEnd) {
    let pki = TempCertificateDirectory::generate();
    let server = FakeServer::start_tls(pki.server(false), handle_central_request);
    let store = KesStore::open(KesConfig {
        is_sidecar: false,
        endpoints: vec![server.url()],
        login: KesAuthMethod::ApiKey(ApiKey::generate().expect("a key")),
        ca: Some(pki.path("ca.pem")),
    })
    .await
    .unwrap_or_else(|error| panic!("{error}"));
    (pki, server, TestFrontEnd::with_store(Arc::new(store), 10))
}

#[tokio::test]
async fn key_operations_are_forwarded_to_the_central_server() {
    let (_pki, server, front_end) = start_front_end().await;
    let cipher = || b"cipher".to_vec();
    assert_eq!(front_end.encrypt("key", b"text", b"").await, Ok(cipher()));
    assert_eq!(
        front_end.decrypt("key", b"text", b"").await,
        Ok(vec![7; 32])
    );
    let data_key = (vec![7; 32], cipher());
    assert_eq!(front_end.generate("key", b"").await, Ok(data_key));
    assert_eq!(front_end.hmac("key", b"").await, Ok([9; 32]));
    let description = KeyDescription {
        id: "7".to_owned(),
        name: "key".to_owned(),
        algorithm: "other".to_owned(),
        created_at: "2020-02-03T04:05:06Z".to_owned(),
        created_by: "there".to_owned(),
        ..KeyDescription::default()
    };
    assert_eq!(front_end.describe("key").await, Ok(description));
    assert_eq!(front_end.uses("key").as_deref(), Some("4"));
    let absent = refused(404, "key does not exist");
    assert_eq!(front_end.encrypt("none", b"", b"").await, Err(absent));
    let failed = refused(502, "failed to read key");
    assert_eq!(front_end.generate("short", b"").await, Err(failed));
    assert!(front_end.cache.is_empty());
    assert_eq!(server.count("POST /v1/key/encrypt/key"), 1);
}

#[tokio::test]
async fn keys_are_created_on_the_central_server_and_audited_locally() {
    let (_pki, server, mut front_end) = start_front_end().await;
    assert_eq!(front_end.create("new").await, Ok(()));
    let event = "secret key 'new' created, /v1/key/create/new, root";
    assert_eq!(front_end.recorder.event().await, event);
    assert_eq!(front_end.import("new", "AES256", &[7; 32]).await, Ok(()));
    let event = "secret key 'new' created, /v1/key/import/new, root";
    assert_eq!(front_end.recorder.event().await, event);
    let exists = refused(400, "key already exists");
    assert_eq!(front_end.create("key").await, Err(exists));
    assert_eq!(server.count("POST /v1/key/create/new"), 1);
    assert_eq!(server.count("POST /v1/key/import/new"), 1);
    let requests = [
        "/v1/key/create/new new root allowed 200 sent",
        "/v1/key/import/new new root allowed 200 sent",
        "/v1/key/create/key key root failed 400 sent",
    ];
    assert_eq!(front_end.recorder.requests().await, requests);
}

#[tokio::test]
async fn a_central_server_rotates_its_keys_if_it_can() {
    let (_pki, server, mut front_end) = start_front_end().await;
    assert_eq!(front_end.rotate("key").await, Ok(7));
    let event = "secret key 'key' rotated to version 7, /v1/key/rotate/key, root";
    assert_eq!(front_end.recorder.event().await, event);
    assert_eq!(server.count("POST /v1/key/rotate/key"), 1);
    assert_eq!(
        front_end.rewrap("key", b"old", b"").await,
        Ok(b"cipher".to_vec())
    );
    let absent = refused(404, "key does not exist");
    assert_eq!(front_end.rotate("none").await, Err(absent));
    let too_old = refused(501, "the central server is too old for this operation");
    assert_eq!(front_end.rotate("original").await, Err(too_old.clone()));
    assert_eq!(front_end.rewrap("original", b"", b"").await, Err(too_old));
}
