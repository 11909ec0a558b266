//! Tests of the Azure keystore with network and vault failures.
//!
//! `inject(fault, n)` applies a fault to the next `n` requests. `failure` asserts that a result is
//! an error other than `NotFound` or `Exists`. `vault.add` takes the name, version, creation time
//! and value of a secret.

use std::time::Duration;

use keswick_base::testing::paused_clock::with_paused_clock;
use keswick_keystore::{KeyStore, StoreError};
use keswick_test_services::server::{FakeResponse, Fault};
use serde_json::json;

use super::{create, failure, get};
use crate::azure::test_service::{FakeVault, error_response};

/// Number of times that the keystore sends a request before it gives up.
const ALL_ATTEMPTS: usize = 3;

/// Time after which the keystore gives up on a request, including all attempts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::test]
async fn no_fault_is_reported_as_a_missing_key() {
    let vault = FakeVault::start();
    let faults = [
        Fault::Answer(FakeResponse::empty(404)),
        Fault::Answer(FakeResponse::json(404, &json!("not found"))),
        Fault::Answer(error_response(404, "ResourceNotFound", None)),
        Fault::Answer(FakeResponse::json(200, &json!({}))),
        Fault::Answer(FakeResponse::json(200, &json!({ "value": null }))),
        Fault::Answer(FakeResponse::json(302, &json!({}))),
        Fault::Answer(error_response(403, "Forbidden", Some("ForbiddenByPolicy"))),
        Fault::Answer(FakeResponse::empty(429)),
        Fault::Answer(FakeResponse::empty(500)),
        Fault::Answer(FakeResponse::empty(503)),
        Fault::Reset,
        Fault::Truncate,
    ];
    vault.add("there", "1", 1_700_000_000, "value");

    for fault in &faults {
        let store = vault.open().await;
        vault.server.inject(fault, ALL_ATTEMPTS);
        failure(get(&store, "key").await);
        vault.server.clear_faults();

        vault.server.inject(fault, ALL_ATTEMPTS);
        failure(store.list("", None, 10).await);
        vault.server.clear_faults();

        vault.server.inject(fault, ALL_ATTEMPTS);
        failure(create(&store, "key", "value").await);
        vault.server.clear_faults();

        // Once the fault is gone, both missing and existing keys are reported correctly.
        assert!(matches!(
            get(&store, "key").await,
            Err(StoreError::NotFound)
        ));
        assert_eq!(get(&store, "there").await.expect("a value"), "value");
    }
}

/// The fault occurs after listing the versions, when the value is read.
#[tokio::test]
async fn an_unreadable_version_is_not_reported_as_missing() {
    let vault = FakeVault::start();
    vault.add("key", "1", 1_700_000_000, "value");
    for response in [
        FakeResponse::empty(404),
        error_response(404, "SecretNotFound", None),
        error_response(403, "Forbidden", Some("SecretDisabled")),
        FakeResponse::json(200, &json!({ "value": 7 })),
    ] {
        let store = vault.open().await;
        let is_read =
            |request: &keswick_test_services::server::FakeRequest| request.path.ends_with("/key/1");
        // The keystore starts over several times if a listed version is missing.
        let more_than_all_reads = 10;
        vault
            .server
            .inject_for(is_read, &Fault::Answer(response), more_than_all_reads);
        failure(get(&store, "key").await);
        vault.server.clear_faults();
    }
}

#[tokio::test]
async fn transient_faults_are_retried() {
    let vault = FakeVault::start();
    vault.add("key", "1", 1_700_000_000, "value");
    let store = vault.open().await;
    for fault in [
        Fault::Answer(FakeResponse::empty(429).header("Retry-After", "0")),
        Fault::Answer(FakeResponse::empty(500)),
        Fault::Answer(FakeResponse::empty(503)),
        Fault::Answer(error_response(401, "Unauthorized", None)),
        Fault::Reset,
        Fault::Truncate,
        Fault::Delay(Duration::from_millis(100)),
    ] {
        vault.server.inject(&fault, 1);
        let value = get(&store, "key").await;
        assert_eq!(
            value.unwrap_or_else(|error| panic!("{fault:?}: {error}")),
            "value"
        );
    }
}

/// The connection stays open but the vault never responds.
#[tokio::test]
async fn an_unresponsive_vault_times_out_as_unreachable() {
    let vault = FakeVault::start();
    vault.add("key", "1", 1_700_000_000, "value");
    let store = vault.open().await;
    vault.server.inject(&Fault::Hang, ALL_ATTEMPTS);
    let (result, duration) = with_paused_clock(get(&store, "key")).await;
    assert!(matches!(result, Err(StoreError::Unreachable { .. })));
    let margin = Duration::from_secs(2);
    assert!(duration < REQUEST_TIMEOUT + margin, "{duration:?}");
    vault.server.clear_faults();
    assert_eq!(get(&store, "key").await.expect("a value"), "value");
}

#[tokio::test]
async fn a_stopped_vault_is_unreachable() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    drop(vault);
    let outcomes = [
        get(&store, "key").await.err(),
        create(&store, "key", "value").await.err(),
        store.list("", None, 10).await.err(),
        store.delete(super::name("key")).await.err(),
        store.status().await.err(),
    ];
    for error in outcomes {
        let error = error.expect("an error");
        assert!(matches!(error, StoreError::Unreachable { .. }), "{error}");
        assert!(error.to_string().starts_with("azure: "), "{error}");
    }
}

#[tokio::test]
async fn errors_do_not_leak_secrets() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    vault.add("key", "1", 1_700_000_000, "streng-geheim");
    let malformed_response = FakeResponse::json(
        200,
        &json!({ "value": "streng-geheim", "attributes": "odd" }),
    );
    vault.server.inject_for(
        |request| request.path.ends_with("/key/1"),
        &Fault::Answer(malformed_response),
        1,
    );
    let error = store.get(super::name("key")).await.err().expect("an error");
    let text = format!("{error} {error:?}");
    // The access tokens of the fake vault begin with "token-".
    assert!(
        !text.contains("geheim") && !text.contains("token-"),
        "{text}"
    );
}
