//! Tests of the keystore against a fake central server over TLS, with faults.
//!
//! `server.inject(fault, n)` applies a fault to the next `n` requests, and `server.count(text)`
//! counts the requests that the server has received, by method and path.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keswick_base::secret::SecretBytes;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::hash::HashAlgorithm;
use keswick_http_client::CIRCUIT_FAILURES;
use keswick_test_services::pki::TempCertificateDirectory;
use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer, Fault};
use keswick_wire::cluster::CLUSTER_ID_HEADER;
use keswick_wire::error::{KEY_DISABLED, NOT_ALLOWED};
use serde_json::json;

use super::{KesAuthMethod, KesConfig, KesStore, KesWrappingKey};
use crate::command::{Change, ChangeOutcome, KeyCommand, KeyOrigin};
use crate::testing::fault_checks::name;
use crate::wrapping::WrappingKey as _;
use crate::{KeyStore, StoreError};

/// Request handler of a fake central server with a single key, which can be deleted and created
/// again. In base64, its plaintext is `plain`, its ciphertext `cipher`, and its HMAC all zeros.
fn handle_request(request: &FakeRequest, exists: &AtomicBool) -> FakeResponse {
    let segments: Vec<&str> = request.path.split('/').skip(1).collect();
    let absent = || FakeResponse::json(404, &json!({ "message": "key does not exist" }));
    match segments.as_slice() {
        ["v1", "ready"] => FakeResponse::empty(200),
        ["v1", "key", "list", ..] => FakeResponse::json(200, &json!({ "names": ["key"] })),
        ["v1", "key", "create", "key"] if exists.swap(true, Ordering::Relaxed) => {
            FakeResponse::json(400, &json!({ "message": "key already exists" }))
        }
        ["v1", "key", "create", _] => FakeResponse::empty(200),
        ["v1", "key", "delete", "key"] if exists.swap(false, Ordering::Relaxed) => {
            FakeResponse::empty(200)
        }
        [
            "v1",
            "key",
            "encrypt" | "generate" | "decrypt" | "hmac",
            "key",
        ] => {
            let hmac = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
            let all = json!({ "plaintext": "cGxhaW4=", "ciphertext": "Y2lwaGVy", "hmac": hmac });
            FakeResponse::json(200, &all)
        }
        _ => absent(),
    }
}

fn start_server(pki: &TempCertificateDirectory) -> FakeServer {
    let exists = Arc::new(AtomicBool::new(true));
    FakeServer::start_tls(pki.server(false), move |request| {
        handle_request(request, &exists)
    })
}

fn config(pki: &TempCertificateDirectory, servers: &[&FakeServer]) -> KesConfig {
    KesConfig {
        is_sidecar: false,
        endpoints: servers.iter().map(|server| server.url()).collect(),
        login: KesAuthMethod::ApiKey(ApiKey::generate().expect("a key")),
        ca: Some(pki.path("ca.pem")),
    }
}

async fn create(store: &KesStore, key: &str) -> Result<ChangeOutcome, StoreError> {
    let value = SecretBytes::new(b"ignored".to_vec());
    let change = Change::Create(value, KeyOrigin::Generated);
    store.change(&KeyCommand::new(name(key), change)).await
}

async fn open(pki: &TempCertificateDirectory, servers: &[&FakeServer]) -> KesStore {
    KesStore::open(config(pki, servers))
        .await
        .unwrap_or_else(|error| panic!("{error}"))
}

#[tokio::test]
async fn responses_of_the_central_server_are_forwarded() {
    let pki = TempCertificateDirectory::generate();
    let server = start_server(&pki);
    let store = open(&pki, &[&server]).await;
    let key = store.generate("key", b"context").await.expect("a data key");
    assert_eq!(key.plaintext.expose(), b"plain");
    assert_eq!(key.ciphertext, b"cipher");
    let encrypted = store.encrypt("key", b"", b"").await.expect("encrypted");
    assert_eq!(encrypted, b"cipher");
    let decrypted = store.decrypt("key", b"", b"").await.expect("decrypted");
    assert_eq!(decrypted.expose(), b"plain");
    assert_eq!(store.hmac("key", b"").await.expect("an HMAC"), [0; 32]);

    // This server ignores the hash function, and its HMAC has the length of the requested one.
    let other = store.hmac_by("key", HashAlgorithm::Sha3_256, b"").await;
    assert!(matches!(
        other,
        Err(StoreError::RejectedByCentral { status: 400, .. })
    ));
    assert!(matches!(
        create(&store, "key").await,
        Err(StoreError::Exists)
    ));
    assert!(matches!(
        store.encrypt("none", b"", b"").await,
        Err(StoreError::NotFound)
    ));
    assert!(store.status().await.is_ok());
    let circuit = store.circuit().expect("a circuit");
    assert!(circuit.last_failure.is_none());
}

#[tokio::test]
async fn reads_are_retried_but_creates_are_not() {
    let pki = TempCertificateDirectory::generate();
    let server = start_server(&pki);
    let store = open(&pki, &[&server]).await;
    server.inject(&Fault::ResetAfter, 1);
    store.encrypt("key", b"", b"").await.expect("encrypted");
    assert_eq!(server.count("POST /v1/key/encrypt/key"), 2);

    server.inject(&Fault::ResetAfter, 1);
    let lost = create(&store, "new").await;
    assert!(matches!(lost, Err(StoreError::Unreachable { .. })));
    assert_eq!(server.count("POST /v1/key/create/new"), 1);

    server.inject(&Fault::ResetAfter, 1);
    store
        .delete(name("key"))
        .await
        .expect("deleted by the first attempt");
    assert_eq!(server.count("DELETE /v1/key/delete/key"), 2);
    assert!(matches!(
        store.delete(name("key")).await,
        Err(StoreError::NotFound)
    ));
}

#[tokio::test]
async fn requests_fail_over_to_another_server() {
    let pki = TempCertificateDirectory::generate();
    let (first, second) = (start_server(&pki), start_server(&pki));
    let store = open(&pki, &[&first, &second]).await;
    let busy = FakeResponse::json(
        503,
        &json!({ "message": "cluster is temporarily unavailable" }),
    );
    first.inject(&Fault::Answer(busy), 10);
    for _ in 0..3 {
        store.encrypt("key", b"", b"").await.expect("encrypted");
    }
    assert_eq!(second.count("POST /v1/key/encrypt/key"), 3);
    drop(first);
    assert!(store.status().await.is_ok());
}

#[tokio::test]
async fn a_failure_or_a_denial_is_tried_at_the_next_server_but_a_result_is_final() {
    let pki = TempCertificateDirectory::generate();
    for (status, message, is_final) in [
        (502, "failed to read key", false),
        (500, "failed to encrypt plaintext", false),
        (403, "not authorized: insufficient permissions", false),
        (421, "this server belongs to another cluster", false),
        (403, KEY_DISABLED, true),
        (404, "key does not exist", true),
        (400, "decryption failed: ciphertext is not authentic", true),
    ] {
        let (first, second) = (start_server(&pki), start_server(&pki));
        let store = open(&pki, &[&first, &second]).await;
        let response = FakeResponse::json(status, &json!({ "message": message }));
        first.inject(&Fault::Answer(response), 10);

        for _ in 0..3 {
            assert_eq!(
                store.decrypt("key", b"", b"").await.is_err(),
                is_final,
                "{message}"
            );
        }

        // After one failure at the first server, the client stays with the second one.
        let expected = if is_final { (3, 0) } else { (1, 3) };
        assert_eq!(
            (first.count("POST"), second.count("POST")),
            expected,
            "{message}"
        );
    }
}

/// The first server has lost its quorum, because the other two are down. It still serves the key
/// named `key`, which it has, but fails all requests for the key named `other`.
#[tokio::test]
async fn requests_that_need_a_quorum_do_not_block_other_requests() {
    let pki = TempCertificateDirectory::generate();
    let (server, second, third) = (start_server(&pki), start_server(&pki), start_server(&pki));
    let store = open(&pki, &[&server, &second, &third]).await;
    for broken in [&second, &third] {
        broken.inject(&Fault::Reset, 1000);
    }
    let response = FakeResponse::json(503, &json!({ "message": "cluster has no quorum" }));
    let needs_quorum = |request: &FakeRequest| request.path.ends_with("/other");
    server.inject_for(needs_quorum, &Fault::Answer(response), 1000);

    // This many failures would open the circuit breaker, if they counted as an outage.
    let failures = (0..CIRCUIT_FAILURES).map(|_| store.decrypt("other", b"", b""));
    for failure in futures_util::future::join_all(failures).await {
        assert!(matches!(failure, Err(StoreError::Unavailable { .. })));
    }
    assert!(create(&store, "other").await.is_err());

    let before = second.count("POST");
    store.decrypt("key", b"", b"").await.expect("decrypted");
    assert_eq!(
        second.count("POST"),
        before,
        "reads stay at the first server"
    );

    // The next change tries another server.
    second.clear_faults();
    create(&store, "other").await.expect("created");
}

#[tokio::test]
async fn requests_return_to_the_first_server_when_it_has_recovered() {
    let pki = TempCertificateDirectory::generate();
    let (first, second) = (start_server(&pki), start_server(&pki));
    let mut store =
        KesStore::new(&config(&pki, &[&first, &second])).unwrap_or_else(|error| panic!("{error}"));
    Arc::get_mut(&mut store.shared)
        .expect("one owner")
        .fail_back_interval = Duration::from_millis(10);

    // The first server fails one request and two readiness checks, and then recovers.
    first.inject(&Fault::Answer(FakeResponse::empty(503)), 3);

    // Send requests until the first server gets a second one.
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while first.count("POST") < 2 {
        store.encrypt("key", b"", b"").await.expect("encrypted");
        assert!(tokio::time::Instant::now() < deadline, "{:?}", first.log());
    }
    assert!(first.count("GET /v1/ready") >= 3, "{:?}", first.log());
}

#[tokio::test]
async fn a_central_keystore_failure_does_not_open_the_circuit_breaker() {
    let pki = TempCertificateDirectory::generate();
    let server = start_server(&pki);
    let store = open(&pki, &[&server]).await;
    let failed = FakeResponse::json(502, &json!({ "message": "failed to read key" }));
    server.inject(&Fault::Answer(failed), 20);
    for _ in 0..20 {
        let result = store.encrypt("key", b"", b"").await;
        assert!(matches!(result, Err(StoreError::Failed { .. })));
    }
    assert_eq!(
        server.count("POST /v1/key/encrypt/key"),
        20,
        "none is repeated"
    );
    store.encrypt("key", b"", b"").await.expect("encrypted");
}

#[tokio::test]
async fn a_response_that_is_not_from_the_kes_api_is_an_error() {
    let pki = TempCertificateDirectory::generate();
    let server = start_server(&pki);
    let store = open(&pki, &[&server]).await;

    for response in [
        FakeResponse::json(200, &json!({})),
        FakeResponse::json(
            200,
            &json!({ "plaintext": "!", "ciphertext": "!", "hmac": "!" }),
        ),
        FakeResponse::empty(200),
        FakeResponse::empty(204),
        FakeResponse::empty(302),
        FakeResponse::empty(404),
        FakeResponse::json(404, &json!({ "message": "no such route" })),
    ] {
        server.inject(&Fault::Answer(response.clone()), 3);
        let errors = [
            store.generate("key", b"").await.err(),
            store.encrypt("key", b"", b"").await.err(),
            store.hmac("key", b"").await.err(),
        ];
        for error in errors {
            let is_failure = matches!(&error, Some(StoreError::Failed { .. }));
            assert!(is_failure, "{response:?}: {error:?}");
        }
    }

    let truncated_listing = json!({ "names": ["a", "b"], "continue_at": "c" });
    server.inject(
        &Fault::Answer(FakeResponse::json(200, &truncated_listing)),
        1,
    );
    let error = store
        .list("", None, 10)
        .await
        .expect_err("a partial listing");
    assert!(error.to_string().contains("first 2 keys only"), "{error}");
}

#[tokio::test]
async fn a_sample_takes_one_request() {
    let pki = TempCertificateDirectory::generate();
    let server = start_server(&pki);
    let store = open(&pki, &[&server]).await;
    let first_page = json!({ "names": ["a", "b"], "continue_at": "*~c" });
    server.inject(&Fault::Answer(FakeResponse::json(200, &first_page)), 1);
    assert_eq!(store.sample(1).await.expect("a sample"), ["a"]);
    assert_eq!(server.count("GET /v1/key/list/"), 1);
}

#[tokio::test]
async fn key_material_cannot_be_read() {
    let pki = TempCertificateDirectory::generate();
    let server = start_server(&pki);
    let store = open(&pki, &[&server]).await;
    let read = store.get(name("key")).await.err().expect("refused");
    assert!(
        read.to_string().contains("does not export key material"),
        "{read}"
    );
    let value = SecretBytes::new(b"value".to_vec());
    assert!(store.create(name("new"), value).await.is_err());
    assert_eq!(server.count(""), 1, "only the readiness check was sent");
}

#[tokio::test]
async fn startup_fails_if_the_server_is_not_ready_or_denies_access() {
    let pki = TempCertificateDirectory::generate();
    let server = start_server(&pki);
    let refusals = [
        (
            403,
            "not authorized: insufficient permissions",
            "keystore.kes.credentials.key: ",
        ),
        (504, "key store is not reachable", "keystore.kes.endpoint: "),
        (502, "key store is unavailable", "keystore.kes.endpoint: "),
        (404, "404 page not found", "keystore.kes.endpoint: "),
    ];

    for (status, message, expected) in refusals {
        let refusal = FakeResponse::json(status, &json!({ "message": message }));
        server.inject(&Fault::Answer(refusal), 1);
        let error = KesStore::open(config(&pki, &[&server]))
            .await
            .err()
            .expect("refused")
            .to_string();
        assert!(
            error.starts_with(expected) && error.contains(message),
            "{error}"
        );
    }
}

#[tokio::test]
async fn startup_retries_a_server_that_does_not_respond() {
    let pki = TempCertificateDirectory::generate();
    let server = start_server(&pki);
    server.inject(&Fault::Reset, 2);
    KesStore::open(config(&pki, &[&server]))
        .await
        .map(drop)
        .expect("open");
}

#[tokio::test]
async fn a_key_of_the_central_server_wraps_secrets() {
    let pki = TempCertificateDirectory::generate();
    let server = start_server(&pki);
    let config = config(&pki, &[&server]);
    let key = KesWrappingKey::new(&config, "key").unwrap_or_else(|error| panic!("{error}"));

    assert_eq!(key.wrap(b"plain").await.expect("wrapped"), b"cipher");
    let unwrapped = key.unwrap(b"cipher").await.expect("unwrapped");
    assert_eq!(unwrapped.expose(), b"plain");

    let absent = KesWrappingKey::new(&config, "absent").unwrap_or_else(|error| panic!("{error}"));
    let refused = absent
        .unwrap(b"cipher")
        .await
        .map(|_| ())
        .expect_err("absent")
        .to_string();
    assert!(
        refused.contains("key 'absent': key does not exist"),
        "{refused}"
    );

    server.inject(&Fault::Answer(FakeResponse::empty(503)), 100);
    let refused = key
        .unwrap(b"cipher")
        .await
        .map(|_| ())
        .expect_err("unavailable");
    assert!(
        matches!(refused, StoreError::Unavailable { .. }),
        "{refused:?}"
    );
}

#[tokio::test]
async fn a_create_on_an_expired_connection_is_repeated() {
    let pki = TempCertificateDirectory::generate();
    let server = start_server(&pki);
    let store = open(&pki, &[&server]).await;

    let expired = FakeResponse::empty(408).header("connection", "close");
    server.inject(&Fault::Answer(expired), 1);
    create(&store, "new").await.expect("created");
}

/// Behaviour of a fake cluster node.
#[derive(Clone, Copy, Debug)]
struct Node {
    /// Cluster ID that the node reports. If it is empty, the node denies the status request too.
    cluster: &'static str,
    phase: &'static str,
    /// Status of the response to a key request.
    status: u16,
}

fn start_node(pki: &TempCertificateDirectory, node: Node) -> FakeServer {
    let Node {
        cluster,
        phase,
        status,
    } = node;
    FakeServer::start_tls(pki.server(false), move |request| {
        if request.path == "/v1/status" && !cluster.is_empty() {
            FakeResponse::json(200, &json!({ "phase": phase })).header(CLUSTER_ID_HEADER, cluster)
        } else {
            FakeResponse::json(status, &json!({ "message": NOT_ALLOWED, "plaintext": "" }))
        }
    })
}

/// A sidecar forwards the requests of one application to a cluster. It passes a denial on to the
/// application only if a node of its own cluster has sent it, and no ready node of that cluster has
/// failed for another reason. Such a node might have allowed the request.
#[tokio::test]
async fn a_sidecar_passes_on_only_a_denial_of_its_own_cluster_that_no_node_contradicts() {
    let pki = TempCertificateDirectory::generate();
    let denies = Node {
        cluster: "own",
        phase: "ready",
        status: 403,
    };
    let allows = Node {
        status: 200,
        ..denies
    };
    let fails = Node {
        status: 503,
        ..denies
    };
    let sealed = Node {
        phase: "sealed",
        ..fails
    };
    let other_cluster = Node {
        cluster: "other",
        ..denies
    };
    let unknown = Node {
        cluster: "",
        phase: "",
        ..denies
    };

    // What the application gets. The error says whether it is a denial.
    let (success, denial, other_error) = (Ok(()), Err(true), Err(false));

    // `problem_count` is the number of nodes that fail the health check.
    for (first, second, expected, problem_count) in [
        (denies, denies, denial, 0),
        // Only a ready node of the own cluster can contradict a denial.
        (denies, sealed, denial, 1),
        (denies, unknown, denial, 1),
        // The second node is ready, and allows the request or might have allowed it.
        (denies, allows, success, 0),
        (denies, fails, other_error, 0),
        // No denial comes from a node that is known to belong to the own cluster.
        (sealed, other_cluster, other_error, 2),
        (sealed, unknown, other_error, 2),
        (unknown, unknown, other_error, 2),
    ] {
        for order in [[first, second], [second, first]] {
            let nodes = order.map(|node| start_node(&pki, node));
            let mut config = config(&pki, &nodes.each_ref());
            config.is_sidecar = true;
            let store = KesStore::new(&config).unwrap_or_else(|error| panic!("{error}"));
            store.shared.cluster_id.publish(Some("own".to_owned()));
            store.check_servers().await;

            let result = store.decrypt("key", b"", b"").await.map(drop);
            assert_eq!(
                result.map_err(|error| error.is_denial_of_client()),
                expected,
                "{order:?}"
            );
            assert_eq!(store.server_problems().len(), problem_count, "{order:?}");
        }
    }
}
