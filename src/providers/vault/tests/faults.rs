//! Tests of the keystore under network and Vault failures.
//!
//! `inject(fault, n)` applies a fault to the next `n` requests, and `inject_for` to the next `n`
//! that match a condition. `Fault::Reset` drops the connection before the request takes effect, and
//! `Fault::ResetAfter` afterwards. `failure` expects an error, and returns its text.

use std::time::Duration;

use keswick_base::testing::polling;
use keswick_keystore::{KeyStore, StoreError};
use keswick_test_services::server::{FakeRequest, FakeResponse, Fault};
use serde_json::json;

use super::{create, failure, get};
use crate::vault::VaultStore;
use crate::vault::test_service::{FakeVault, error};

/// Number of times that the keystore sends a request before it gives up.
const ALL_ATTEMPTS: usize = 3;

/// If a create takes effect but its response is lost, it succeeds instead of reporting that the key
/// exists.
#[tokio::test]
async fn a_retried_create_does_not_conflict_with_its_first_attempt() {
    let vault = FakeVault::start();
    let faults = [
        Fault::ResetAfter,
        Fault::Truncate,
        Fault::Reset,
        Fault::Answer(FakeResponse::empty(500)),
    ];

    // Policies that were written for MinIO KES forbid updates.
    let rounds = [("v1", true), ("v2", true), ("v2", false)];
    for (round, (version, may_update)) in rounds.into_iter().enumerate() {
        vault.state().may_update = may_update;
        let store = vault.open(version).await;
        for (index, fault) in faults.iter().enumerate() {
            let key = format!("key-{round}-{index}");
            let is_put = |request: &FakeRequest| request.method == "PUT";
            vault.server.inject_for(is_put, fault, 1);

            create(&store, &key, "mine")
                .await
                .unwrap_or_else(|error| panic!("{fault:?}: {error}"));
            assert_eq!(get(&store, &key).await.expect("a value"), "mine");
            vault.server.clear_faults();

            let again = create(&store, &key, "mine").await;
            assert!(
                matches!(again, Err(StoreError::Exists)),
                "{version} {fault:?}"
            );
        }
    }
}

/// If no attempt gets a response, the stored value decides the result.
#[tokio::test]
async fn a_create_without_a_response_is_resolved_by_reading_the_key() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    let is_put = |request: &FakeRequest| request.method == "PUT";
    vault
        .server
        .inject_for(is_put, &Fault::ResetAfter, ALL_ATTEMPTS);
    create(&store, "mine", "value")
        .await
        .expect("created despite the lost responses");

    create(&store, "other", "value").await.expect("created");
    // The key already exists, but the read before the write misses it.
    let not_found = FakeResponse::json(404, &json!({ "errors": [] }));
    let is_read =
        |request: &FakeRequest| request.method == "GET" && request.path.contains("/data/");
    vault
        .server
        .inject_for(is_read, &Fault::Answer(not_found), 1);
    vault
        .server
        .inject_for(is_put, &Fault::ResetAfter, ALL_ATTEMPTS);
    let other = create(&store, "other", "another value").await;
    assert!(matches!(other, Err(StoreError::Exists)));

    // No attempt reaches Vault, so there is no stored value to decide the result.
    vault.server.inject_for(is_put, &Fault::Reset, ALL_ATTEMPTS);
    let unknown = create(&store, "nobody", "value").await;
    assert!(matches!(unknown, Err(StoreError::Unreachable { .. })));
}

/// When two servers create a key concurrently, both initially find that it doesn't exist.
#[tokio::test]
async fn a_create_that_loses_a_race_reports_that_the_key_exists() {
    let vault = FakeVault::start();
    for (round, may_update) in [true, false].into_iter().enumerate() {
        vault.state().may_update = may_update;
        let store = vault.open("v2").await;
        let key = format!("key-{round}");
        create(&store, &key, "others").await.expect("created");
        let not_found = FakeResponse::json(404, &json!({ "errors": [] }));
        let is_read = |request: &FakeRequest| request.query == "version=1";
        vault
            .server
            .inject_for(is_read, &Fault::Answer(not_found), 1);
        let result = create(&store, &key, "mine").await;
        assert!(matches!(result, Err(StoreError::Exists)), "{may_update}");
        assert_eq!(get(&store, &key).await.expect("a value"), "others");
    }
}

#[tokio::test]
async fn no_fault_is_reported_as_a_missing_key() {
    let vault = FakeVault::start();
    let faults = [
        Fault::Answer(FakeResponse::empty(404)),
        Fault::Answer(FakeResponse::json(404, &json!("not found"))),
        Fault::Answer(FakeResponse::json(
            404,
            &json!({ "errors": ["no handler for route"] }),
        )),
        Fault::Answer(FakeResponse::json(200, &json!({ "data": null }))),
        Fault::Answer(FakeResponse::json(200, &json!({}))),
        Fault::Answer(FakeResponse::json(302, &json!({}))),
        Fault::Answer(FakeResponse::empty(410)),
        Fault::Answer(FakeResponse::empty(429)),
        Fault::Answer(FakeResponse::empty(500)),
        Fault::Answer(FakeResponse::empty(503)),
        Fault::Reset,
        Fault::Truncate,
    ];

    for version in ["v1", "v2"] {
        for fault in &faults {
            let store = vault.open(version).await;
            vault.server.inject(fault, ALL_ATTEMPTS);
            failure(get(&store, "key").await);
            vault.server.clear_faults();

            vault.server.inject(fault, ALL_ATTEMPTS);
            failure(store.list("", None, 10).await);
            vault.server.clear_faults();

            // Without the fault, the key is reported as not found.
            let absent = get(&store, "key").await;
            assert!(matches!(absent, Err(StoreError::NotFound)));
        }
    }
}

#[tokio::test]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_sealed_server_is_unavailable_until_it_is_unsealed() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    create(&store, "key", "value").await.expect("created");

    // Fail often enough to open the circuit breaker.
    vault.state().sealed = true;
    for _ in 0..8 {
        let sealed = get(&store, "key").await;
        assert!(matches!(sealed, Err(StoreError::Unavailable { .. })));
    }
    let status = store.status().await;
    assert!(matches!(&status, Err(StoreError::Unreachable { .. })));
    assert!(failure(status).contains("sealed"));

    vault.state().sealed = false;
    store
        .status()
        .await
        .expect("the status check bypasses the circuit breaker");
    let unsealed_at = tokio::time::Instant::now();
    while get(&store, "key").await.is_err() {
        assert!(
            unsealed_at.elapsed() < Duration::from_secs(5),
            "the recovery was not noticed"
        );
        polling::pause().await;
    }
}

#[tokio::test]
async fn the_status_check_reports_the_server_state() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    vault.state().standby = true;
    store.status().await.expect("a standby works");
    vault.state().initialized = false;
    assert!(failure(store.status().await).contains("not initialized"));
    vault.state().initialized = true;
    vault
        .server
        .inject(&Fault::Answer(FakeResponse::empty(500)), 1);
    failure(store.status().await);
    store.status().await.expect("works");
    drop(vault);
    assert!(matches!(
        store.status().await,
        Err(StoreError::Unreachable { .. })
    ));
}

#[tokio::test]
async fn requests_fail_over_from_a_sealed_or_stopped_server() {
    let (first, second) = (FakeVault::start(), FakeVault::start());
    let mut config = first.config("v2");
    config.endpoints.push(second.server.url());
    let store = VaultStore::open(config).await.expect("open");
    create(&store, "key", "first").await.expect("created");
    let entries = first.state().entries.clone();
    second.state().entries = entries;
    first.state().sealed = true;
    // The second fake doesn't know the token, so the keystore logs in there.
    assert_eq!(get(&store, "key").await.expect("a value"), "first");
    store.status().await.expect("the second server works");
    drop(first);
    assert_eq!(get(&store, "key").await.expect("a value"), "first");
    store.status().await.expect("the second server works");
}

/// A node may briefly lag behind the active node.
#[tokio::test]
async fn a_request_is_retried_if_the_node_lacks_a_new_token() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    create(&store, "key", "value").await.expect("created");
    let stale_node_error = error(412, "required index state not present");
    vault.server.inject(&Fault::Answer(stale_node_error), 2);
    assert_eq!(get(&store, "key").await.expect("a value"), "value");
    assert_eq!(vault.state().log_ins, 1);
}

#[tokio::test]
async fn requests_fail_over_from_a_server_without_a_leader() {
    let vault = FakeVault::start();
    let standby = vault.standby(/* reports_index */ true);
    let message = "local node not active but active cluster node not found";
    standby.inject(&Fault::Answer(error(500, message)), 1000);
    let mut config = vault.config("v2");
    config.endpoints = vec![standby.url(), vault.server.url()];
    let store = VaultStore::open(config).await.expect("open");
    create(&store, "key", "value").await.expect("created");
    assert_eq!(get(&store, "key").await.expect("a value"), "value");
}

#[tokio::test]
async fn a_standby_may_redirect_to_the_active_server() {
    let active = FakeVault::start();
    let location = active.server.url();
    let standby = keswick_test_services::server::FakeServer::start(move |request| {
        let to = format!("{location}{}?{}", request.path, request.query);
        FakeResponse::empty(307).header("Location", to.trim_end_matches('?'))
    });
    let mut config = active.config("v2");
    config.endpoints = vec![standby.url()];
    let store = VaultStore::open(config).await.expect("open");
    create(&store, "key", "value").await.expect("created");
    assert_eq!(get(&store, "key").await.expect("a value"), "value");
}
