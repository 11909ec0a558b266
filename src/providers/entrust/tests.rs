//! Tests of the keystore against a fake KeyControl server.

use std::time::{Duration, Instant};

use keswick_base::secret::SecretString;
use keswick_base::text::base64;
use keswick_keystore::testing::fault_checks::{self, name};
use keswick_keystore::{KeyStore, StoreError};
use keswick_test_services::server::{FakeResponse, Fault};
use serde_json::json;

use super::test_service::{FakeKeyControl, error_response};
use super::{EntrustConfig, EntrustStore};
use crate::common_tests::common_tests;
use crate::compatibility_tests;

common_tests!("entrust", EntrustStore, FakeKeyControl, text_only: false);

#[tokio::test]
async fn stored_values_match_minio_kes() {
    let control = FakeKeyControl::start();
    let store = control.open().await;
    let put = |key: &str, value: &str| control.put(key, value.as_bytes());
    let stored = |key: &str| {
        let bytes = base64::decode(control.state().secrets[key].as_bytes());
        String::from_utf8(bytes.expect("base64")).expect("a text")
    };
    compatibility_tests::check(&store, put, stored).await;
    assert_eq!(store.describe().kind, "Entrust KeyControl");
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn faults_are_classified_correctly() {
    let control = FakeKeyControl::start();
    let invalid_responses = [
        FakeResponse::empty(404),
        error_response(404, "Box not found"),
        error_response(404, "secret not found"),
        error_response(403, "Forbidden"),
        FakeResponse::json(200, &json!({})),
        FakeResponse::json(200, &json!({ "secret_data": "!", "secrets": null })),
    ];
    fault_checks::check(&control.server, &invalid_responses, async || {
        control.open().await
    })
    .await;
}

#[tokio::test]
async fn the_status_check_fails_if_the_box_is_missing() {
    let control = FakeKeyControl::start();
    let store = control.open().await;
    store.status().await.expect("the box exists");
    control.state().has_box = false;
    assert!(fault_checks::failure(store.status().await).contains("Box not found"));
    // If the box is missing, its keys must not be reported as not found.
    assert!(fault_checks::failure(store.get(name("key")).await).contains("Box not found"));
}

#[tokio::test]
async fn thousands_of_keys_are_listed_page_by_page() {
    let control = FakeKeyControl::start();
    for number in 0..5000 {
        control.put(&format!("key-{number:04}"), b"value");
    }
    control.state().expired = vec!["key-0007".to_owned()];
    let store = control.open().await;
    let page = store.list("", None, usize::MAX).await.expect("a listing");
    assert_eq!(page.names.len(), 4999);
    assert!(!page.names.contains(&"key-0007".to_owned()));
    assert_eq!(page.expired, ["key-0007"]);
    assert_eq!(control.server.count("POST /vault/1.0/ListSecretIds/"), 20);
}

#[tokio::test]
async fn an_empty_box_lists_no_keys_and_a_missing_box_is_an_error() {
    let control = FakeKeyControl::start();
    let store = control.open().await;
    let page = store.list("", None, 10).await.expect("a listing");
    assert!(page.names.is_empty());
    control.state().has_box = false;
    assert!(fault_checks::failure(store.list("", None, 10).await).contains("Box not found"));
}

#[tokio::test]
async fn a_key_that_would_expire_is_not_created() {
    let control = FakeKeyControl::start();
    let store = control.open().await;
    fault_checks::create(&store, "key", "value")
        .await
        .expect("created");
    assert_eq!(
        fault_checks::get(&store, "key").await.expect("a value"),
        "value"
    );
    assert!(control.state().expiry_times.is_empty());
    control.state().always_expires = true;
    let text = fault_checks::failure(fault_checks::create(&store, "other", "value").await);
    assert!(
        text.contains("would expire at 2027-01-01T00:00:00Z"),
        "{text}"
    );
    assert!(!control.state().secrets.contains_key("other"));

    control.server.inject_for(
        |request| request.path.ends_with("/CreateSecret/"),
        &Fault::ResetAfter,
        1,
    );
    let text = fault_checks::failure(fault_checks::create(&store, "lost", "value").await);
    assert!(text.contains("would expire at"), "{text}");
    assert!(!control.state().secrets.contains_key("lost"));
}

#[tokio::test]
async fn startup_errors_name_the_wrong_setting() {
    let control = FakeKeyControl::start();
    let open = async |config: EntrustConfig| {
        EntrustStore::open(config)
            .await
            .err()
            .expect("refused")
            .to_string()
    };
    let section = "keystore.entrust.keycontrol";

    let text = open(EntrustConfig {
        password: SecretString::new("falsch".to_owned()),
        ..control.config()
    })
    .await;
    assert!(
        text.starts_with(&format!("{section}.credentials or vault_id: ")),
        "{text}"
    );
    assert!(
        text.contains("Invalid username") && !text.contains("falsch"),
        "{text}"
    );

    let text = open(EntrustConfig {
        box_id: "other".to_owned(),
        ..control.config()
    })
    .await;
    assert!(text.starts_with(&format!("{section}.box_id: ")), "{text}");

    for endpoint in ["nonsense", "http://127.0.0.1:1"] {
        let text = open(EntrustConfig {
            endpoint: endpoint.to_owned(),
            ..control.config()
        })
        .await;
        assert!(text.starts_with(&format!("{section}.endpoint: ")), "{text}");
    }
}

#[tokio::test]
async fn a_rejected_token_is_replaced_once() {
    let control = FakeKeyControl::start();
    let store = control.open().await;
    control.put("key", b"value");
    control.state().tokens.clear();
    assert_eq!(
        fault_checks::get(&store, "key").await.expect("a value"),
        "value"
    );
    assert_eq!(control.state().log_ins, 2);
}

/// Unlike MinIO KES, the session must recover after both a renewal and a login have failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_the_session_is_renewed_and_survives_failed_renewals() {
    let control = FakeKeyControl::start();
    control.state().token_life = Duration::from_secs(3);
    let store = control.open().await;
    control.put("key", b"value");

    let began = Instant::now();
    while control.state().renewals == 0 {
        assert!(began.elapsed() < Duration::from_secs(20), "no renewal");
        assert_eq!(
            fault_checks::get(&store, "key").await.expect("a value"),
            "value"
        );
    }
    assert_eq!(control.state().log_ins, 1);

    control.state().may_renew = false;
    let is_login =
        |request: &keswick_test_services::server::FakeRequest| request.path.contains("/Login/");
    control
        .server
        .inject_for(is_login, &Fault::Answer(FakeResponse::empty(501)), 1);

    while control.state().log_ins == 1 {
        assert!(began.elapsed() < Duration::from_secs(40), "no log-in");
        drop(store.get(name("key")).await);
    }
    assert_eq!(
        fault_checks::get(&store, "key").await.expect("a value"),
        "value"
    );
}

#[tokio::test]
async fn a_retried_delete_succeeds_but_a_second_delete_is_not_found() {
    let control = FakeKeyControl::start();
    let store = control.open().await;
    control.put("key", b"value");
    control.server.inject(&Fault::ResetAfter, 1);
    store.delete(name("key")).await.expect("deleted");
    let again = store.delete(name("key")).await;
    assert!(matches!(again, Err(StoreError::NotFound)));
}
