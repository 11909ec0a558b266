//! Tests of the AWS keystore with network and service failures.

use keswick_http_client::CircuitPhase;
use keswick_keystore::testing::fault_checks;
use keswick_keystore::{KeyStore, StoreError};
use keswick_test_services::server::{FakeResponse, Fault};
use serde_json::json;

use super::{create, failure, get, name};
use crate::aws::test_service::{FakeAws, error, is_for};

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn faults_are_classified_correctly() {
    let aws = FakeAws::start();
    let invalid_responses = [
        FakeResponse::empty(404),
        FakeResponse::json(404, &json!({ "message": "no route" })),
        FakeResponse::json(404, &json!("ResourceNotFoundException")),
        error(400, "AccessDeniedException", "not authorized"),
        error(400, "DecryptionFailure", "the KMS key is disabled"),
        error(400, "InvalidRequestException", "no"),
        error(400, "ThrottlingException", "Rate exceeded"),
        FakeResponse::json(200, &json!({})),
        FakeResponse::json(302, &json!({})),
        error(500, "InternalServiceError", "An error occurred"),
    ];
    fault_checks::check(&aws.server, &invalid_responses, async || aws.open().await).await;
}

#[tokio::test]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_failing_service_opens_the_circuit_breaker() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    fault_checks::check_circuit(&aws.server, &store, "aws: ").await;
    drop(aws);
    fault_checks::check_unreachable(&store, "aws: ").await;
}

/// Services that don't recognize retries, such as moto, report that the secret already exists.
#[tokio::test]
async fn a_retried_create_recognizes_its_own_earlier_success() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    let exists = error(400, "ResourceExistsException", "exists");
    // Both secrets exist: the first with the value that the test creates, the second with another
    // value. For each, the first attempt loses its connection, and the retry gets `exists`.
    for (key, value) in [("mine", "mine"), ("theirs", "another's")] {
        let secret = json!({ "Name": key, "SecretString": value });
        aws.state().secrets.insert(key.to_owned(), secret);
        aws.server
            .inject_for(is_for("CreateSecret"), &Fault::Reset, 1);
        let exists = Fault::Answer(exists.clone());
        aws.server.inject_for(is_for("CreateSecret"), &exists, 1);
    }
    create(&store, "mine", "mine")
        .await
        .expect("the stored value is its own");
    let theirs = create(&store, "theirs", "mine").await;
    assert!(matches!(theirs, Err(StoreError::Exists)));
}

#[tokio::test]
async fn a_partial_listing_is_an_error() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    for number in 0..250 {
        let name = format!("key-{number}");
        let secret = json!({ "Name": name, "SecretString": "value" });
        aws.state().secrets.insert(name, secret);
    }
    let is_second_page =
        |request: &keswick_test_services::server::FakeRequest| request.json()["NextToken"] == "100";
    let denied = Fault::Answer(error(400, "AccessDeniedException", "no"));
    aws.server.inject_for(is_second_page, &denied, 1);
    failure(store.list("", None, 10).await);
    let page = store.list("", None, usize::MAX).await.expect("a listing");
    assert_eq!(page.names.len(), 250);
}

#[tokio::test]
async fn transient_throttling_is_retried() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    create(&store, "key", "value").await.expect("created");
    let faults = [
        Fault::Answer(error(400, "ThrottlingException", "Rate exceeded")),
        Fault::Answer(error(
            400,
            "com.amazonaws#ThrottlingException:http://x",
            "no",
        )),
        Fault::Answer(FakeResponse::empty(429).header("Retry-After", "0")),
        Fault::Answer(error(500, "InternalServiceError", "")),
    ];
    for fault in &faults {
        aws.server.inject(fault, 2);
        assert_eq!(get(&store, "key").await.expect("a value"), "value");
    }
}

/// Throttling is not a service failure, so it must not open the circuit breaker for all requests.
#[tokio::test]
async fn persistent_throttling_fails_as_unavailable_after_bounded_retries() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    create(&store, "key", "value").await.expect("created");
    let busy = Fault::Answer(error(400, "ThrottlingException", "Rate exceeded"));
    for _ in 0..8 {
        let before = aws.server.count("POST /");
        aws.server.inject(&busy, 3);
        let throttled = get(&store, "key").await;
        assert!(matches!(throttled, Err(StoreError::Unavailable { .. })));
        assert_eq!(aws.server.count("POST /") - before, 3);
    }
    assert_eq!(
        store.circuit().map(|circuit| circuit.phase),
        Some(CircuitPhase::Closed)
    );
    assert_eq!(get(&store, "key").await.expect("a value"), "value");
}

#[tokio::test]
async fn a_missing_permission_is_reported_with_a_hint() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    create(&store, "key", "value").await.expect("created");

    let operations = [
        "CreateSecret",
        "GetSecretValue",
        "DeleteSecret",
        "ListSecrets",
    ];
    aws.state().forbidden = operations.into();
    for (operation, text) in [
        (operations[0], failure(create(&store, "key", "value").await)),
        (operations[1], failure(get(&store, "absent").await)),
        (operations[2], failure(store.delete(name("key")).await)),
        (operations[3], failure(store.list("", None, 10).await)),
    ] {
        assert!(text.starts_with("aws: "), "{text}");
        assert!(
            text.contains(&format!("secretsmanager:{operation}")),
            "{text}"
        );
        assert!(
            text.contains("keystore.aws.secretsmanager.credentials"),
            "{text}"
        );
    }

    aws.state().forbidden.clear();
    let disabled = error(400, "DecryptionFailure", "the KMS key is disabled");
    aws.server.inject(&Fault::Answer(disabled), 1);
    let text = failure(get(&store, "key").await);
    assert!(
        text.contains("keystore.aws.secretsmanager.kmskey"),
        "{text}"
    );
}

/// "Not found" only counts as a successful delete if an earlier attempt may have deleted the
/// secret.
#[tokio::test]
async fn a_repeated_delete_succeeds() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    let absent = Fault::Answer(error(400, "ResourceNotFoundException", "can't find"));
    aws.server.inject_for(is_for("DeleteSecret"), &absent, 1);
    let deleted = store.delete(name("key")).await;
    assert!(matches!(deleted, Err(StoreError::NotFound)));
    aws.server
        .inject_for(is_for("DeleteSecret"), &Fault::ResetAfter, 1);
    aws.server.inject_for(is_for("DeleteSecret"), &absent, 1);
    store.delete(name("key")).await.expect("deleted");
}
