//! Tests of the keystore under network and service failures.

use keswick_keystore::testing::fault_checks;
use keswick_keystore::{KeyStore, StoreError};
use keswick_test_services::server::{FakeRequest, FakeResponse, Fault};
use serde_json::json;

use super::{create, failure, get, name};
use crate::gcp::test_service::{FakeGcp, adds_version, creates_secret, error, is_api_call};

/// Number of times that the keystore sends a request before it gives up.
const ALL_ATTEMPTS: usize = 3;

/// `ResetAfter` drops the connection after the request has taken effect, `Truncate` cuts off the
/// response, and `Reset` drops the connection before the request takes effect.
const CONNECTION_FAULTS: [Fault; 3] = [Fault::ResetAfter, Fault::Truncate, Fault::Reset];

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn faults_are_classified_correctly() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    create(&store, "there", "value").await.expect("created");
    let no_project = "Project 'my-project' not found or deleted.";
    let invalid_responses = [
        FakeResponse::empty(404),
        FakeResponse::json(404, &json!({ "error": "NOT_FOUND" })),
        error(404, "NOT_FOUND", no_project),
        error(403, "PERMISSION_DENIED", "denied"),
        error(400, "FAILED_PRECONDITION", "DISABLED"),
        FakeResponse::json(302, &json!({})),
        error(429, "RESOURCE_EXHAUSTED", "Quota exceeded"),
        error(500, "INTERNAL", "internal"),
        error(503, "UNAVAILABLE", "unavailable"),
    ];
    fault_checks::check_reads(&gcp.server, &invalid_responses, &store, &async || {
        gcp.open().await
    })
    .await;
}

#[tokio::test]
async fn a_version_without_a_payload_is_an_error_and_not_a_missing_key() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    let empty = FakeResponse::json(200, &json!({ "payload": {} }));
    gcp.server.inject_for(is_api_call, &Fault::Answer(empty), 1);
    failure(get(&store, "key").await);
}

#[tokio::test]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_repeated_failures_open_the_circuit_breaker() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    fault_checks::check_circuit(&gcp.server, &store, "gcp: ").await;
    drop(gcp);
    fault_checks::check_unreachable(&store, "gcp: ").await;
}

/// If a step of a create takes effect but its response is lost, the create succeeds instead of
/// reporting that the key exists.
#[tokio::test]
async fn a_retried_create_does_not_conflict_with_its_first_attempt() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    let steps: [fn(&FakeRequest) -> bool; 2] = [creates_secret, adds_version];
    for (step, is_step) in steps.into_iter().enumerate() {
        for (index, fault) in CONNECTION_FAULTS.iter().enumerate() {
            let key = format!("key-{step}-{index}");
            gcp.server.inject_for(is_step, fault, 1);
            create(&store, &key, "mine")
                .await
                .unwrap_or_else(|error| panic!("{fault:?}: {error}"));
            gcp.server.clear_faults();
            assert_eq!(get(&store, &key).await.expect("a value"), "mine");
            let again = create(&store, &key, "mine").await;
            assert!(matches!(again, Err(StoreError::Exists)), "{fault:?}");
        }
    }
}

/// If no attempt of a step gets a response, the stored value decides the result.
#[tokio::test]
async fn a_create_without_a_response_is_resolved_by_reading_the_key() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    gcp.server
        .inject_for(adds_version, &Fault::ResetAfter, ALL_ATTEMPTS);
    create(&store, "mine", "value")
        .await
        .expect("created despite the lost responses");
    assert_eq!(get(&store, "mine").await.expect("a value"), "value");
    // The lost responses have not opened the circuit breaker, so further reads work too.
    get(&store, "mine").await.expect("the circuit is closed");

    // This time no attempt reaches the service.
    gcp.server
        .inject_for(adds_version, &Fault::Reset, ALL_ATTEMPTS);
    let unknown = create(&store, "nobody", "value").await;
    assert!(matches!(unknown, Err(StoreError::Unreachable { .. })));
    let absent = get(&store, "nobody").await;
    assert!(matches!(absent, Err(StoreError::NotFound)));
}

#[tokio::test]
async fn a_secret_that_cannot_be_read_is_not_reported_as_an_existing_key() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    gcp.server.inject_for(creates_secret, &Fault::ResetAfter, 1);
    let reads_version = |request: &FakeRequest| request.path.ends_with(":access");
    gcp.server
        .inject_for(reads_version, &Fault::Reset, ALL_ATTEMPTS);
    let unknown = create(&store, "key", "mine").await;
    assert!(matches!(unknown, Err(StoreError::Unreachable { .. })));
}

/// If adding the version is refused, the new secret is deleted again.
#[tokio::test]
async fn a_refused_version_leaves_no_secret_behind() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    gcp.state().forbidden = vec!["add"];
    let text = failure(create(&store, "key", "mine").await);
    assert!(text.contains("PERMISSION_DENIED"), "{text}");
    assert!(gcp.state().secrets.is_empty());

    // If the deletion is refused too, the empty secret stays, and counts as a missing key.
    gcp.state().forbidden = vec!["add", "delete"];
    failure(create(&store, "key", "mine").await);
    assert!(matches!(
        get(&store, "key").await,
        Err(StoreError::NotFound)
    ));
}

#[tokio::test]
async fn a_partial_listing_is_an_error() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    for number in 0..2500 {
        gcp.state().put(&format!("key-{number}"), &["value"]);
    }

    // A page has 1000 names, and the fake's page token is the offset.
    let is_last_page = |request: &FakeRequest| request.parameter("pageToken") == Some("2000");
    let denied = Fault::Answer(error(403, "PERMISSION_DENIED", "no"));
    gcp.server.inject_for(is_last_page, &denied, ALL_ATTEMPTS);
    // Even a listing of 10 names reads all pages, because the keystore sorts the names itself.
    failure(store.list("", None, 10).await);

    gcp.server.clear_faults();
    let page = store.list("", None, usize::MAX).await.expect("a listing");
    assert_eq!(page.names.len(), 2500);
}

#[tokio::test]
async fn a_permission_error_names_what_to_check() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    create(&store, "key", "value").await.expect("created");
    gcp.state().forbidden = vec!["create", "access", "delete", "list"];
    for text in [
        failure(create(&store, "other", "value").await),
        failure(get(&store, "absent").await),
        failure(store.delete(name("key")).await),
        failure(store.list("", None, 10).await),
    ] {
        assert!(text.starts_with("gcp: "), "{text}");
        assert!(
            text.contains("check keystore.gcp.secretmanager.project_id"),
            "{text}"
        );
    }
    assert_eq!(gcp.state().log_ins.len(), 1, "the token is good");
}

/// Deleting a missing secret succeeds only if an earlier attempt of the same request may have
/// deleted it.
#[tokio::test]
async fn a_repeated_delete_succeeds() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    let deleted = store.delete(name("key")).await;
    assert!(matches!(deleted, Err(StoreError::NotFound)));
    create(&store, "key", "value").await.expect("created");
    gcp.server.inject_for(is_api_call, &Fault::ResetAfter, 1);
    store.delete(name("key")).await.expect("deleted");
    assert!(gcp.state().secrets.is_empty());
}
