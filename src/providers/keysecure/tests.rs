//! Tests of the keystore against a fake CipherTrust Manager.

use std::time::{Duration, Instant};

use keswick_base::secret::SecretString;
use keswick_keystore::testing::fault_checks::{self, name};
use keswick_keystore::{KeyStore, StoreError};
use keswick_test_services::server::{FakeResponse, FakeServer, Fault};
use serde_json::json;

use super::test_service::{FakeManager, REFRESH_TOKEN, error_response};
use super::{KeySecureConfig, KeySecureStore};
use crate::common_tests::common_tests;
use crate::compatibility_tests;

common_tests!("keysecure", KeySecureStore, FakeManager, text_only: true);

#[tokio::test]
async fn stored_values_match_minio_kes() {
    let manager = FakeManager::start();
    let store = manager.open().await;
    let put = |key: &str, value: &str| manager.put(key, value);
    let stored = |key: &str| {
        let secret = manager.state().secrets[key].clone();
        secret["material"].as_str().expect("a text").to_owned()
    };
    compatibility_tests::check(&store, put, stored).await;
}

#[tokio::test]
async fn secrets_and_logins_match_minio_kes() {
    let manager = FakeManager::start();
    let config = KeySecureConfig {
        domain: "team".to_owned(),
        ..manager.config()
    };
    let store = KeySecureStore::open(config)
        .await
        .unwrap_or_else(|error| panic!("{error}"));

    fault_checks::create(&store, "key", "CiQKIA==")
        .await
        .expect("created");
    assert_eq!(
        manager.state().secrets["key"],
        json!({ "dataType": "seed", "material": "CiQKIA==", "name": "key" })
    );

    // Log in a second time, without a domain.
    manager.open().await;
    let log_in = |domain| {
        json!({
            "grant_type": "refresh_token",
            "refresh_token": REFRESH_TOKEN,
            "domain": domain,
        })
    };
    assert_eq!(manager.state().log_ins, [log_in("team"), log_in("")]);
    assert_eq!(store.describe().kind, "Gemalto KeySecure");
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn faults_are_classified_correctly() {
    let manager = FakeManager::start();
    let invalid_responses = [
        FakeResponse::empty(404),
        FakeResponse::json(404, &json!({ "message": "no route" })),
        error_response(403, "NCERRForbidden: forbidden"),
        FakeResponse::json(200, &json!({})),
        FakeResponse::json(
            200,
            &json!({ "material": 7, "skip": 9, "total": 0, "resources": [] }),
        ),
    ];
    fault_checks::check(&manager.server, &invalid_responses, async || {
        manager.open().await
    })
    .await;
}

#[tokio::test]
async fn null_is_an_empty_listing_only_without_secrets() {
    let manager = FakeManager::start();
    let store = manager.open().await;
    for (total, expected) in [(0, Some(0)), (1, None)] {
        let page = json!({ "skip": 0, "total": total, "resources": null });
        manager
            .server
            .inject(&Fault::Answer(FakeResponse::json(200, &page)), 1);
        let listed = store.list("", None, 10).await;
        assert_eq!(listed.ok().map(|page| page.names.len()), expected);
    }
}

#[tokio::test]
async fn a_delete_without_permission_fails() {
    let manager = FakeManager::start();
    let store = manager.open().await;
    manager.put("key", "value");

    // The manager reports a missing permission as "not found", although the key still exists.
    manager.state().may_delete = false;
    let text = fault_checks::failure(store.delete(name("key")).await);
    assert!(text.contains("NCERRResourceNotFound"), "{text}");

    // If the response to a permitted delete is lost, its retry gets the same "not found". This time
    // the key is gone, so the delete succeeds.
    manager.state().may_delete = true;
    let is_delete =
        |request: &keswick_test_services::server::FakeRequest| request.method == "DELETE";
    manager.server.inject_for(is_delete, &Fault::ResetAfter, 1);
    store.delete(name("key")).await.expect("deleted");
    let again = store.delete(name("key")).await;
    assert!(matches!(again, Err(StoreError::NotFound)));
}

/// Otherwise a migration would take the key for deleted, and leave it behind.
#[tokio::test]
async fn a_secret_that_may_not_be_exported_is_not_absent() {
    let manager = FakeManager::start();
    let store = manager.open().await;
    manager.put("key", "CiQKIA==");
    manager.state().may_export = false;

    let denied = store.get_newest(name("key")).await;
    assert!(matches!(denied, Err(StoreError::Failed { .. })));
    let absent = store.get_newest(name("other")).await;
    assert!(matches!(absent, Err(StoreError::NotFound)));
}

#[tokio::test]
async fn thousands_of_keys_are_listed_page_by_page() {
    let manager = FakeManager::start();
    for number in 0..5000 {
        manager.put(&format!("key-{number:04}"), "value");
    }
    let store = manager.open().await;
    let page = store.list("", None, usize::MAX).await.expect("a listing");
    assert_eq!(page.names.len(), 5000);
    // A page has 200 names.
    assert_eq!(manager.server.count("GET /api/v1/vault/secrets?"), 25);
}

/// A deletion shifts later secrets across page boundaries, so the listing must start over.
#[tokio::test]
async fn a_listing_misses_no_name_during_concurrent_deletions() {
    let manager = FakeManager::start();
    // The keys fill a little more than two pages of 200.
    for number in 0..450 {
        manager.put(&format!("key-{number:04}"), "value");
    }
    let store = manager.open().await;
    manager.state().delete_while_listing = vec!["key-0001".to_owned(), "key-0002".to_owned()];
    let page = store.list("", None, usize::MAX).await.expect("a listing");
    assert_eq!(page.names.len(), 448);
    // This was the first name of the second page, until a deletion moved it to the first page.
    assert!(page.names.contains(&"key-0200".to_owned()));
}

#[tokio::test]
async fn startup_errors_name_the_wrong_setting() {
    let manager = FakeManager::start();
    let open = async |config: KeySecureConfig| {
        KeySecureStore::open(config)
            .await
            .err()
            .expect("refused")
            .to_string()
    };

    let text = open(KeySecureConfig {
        token: SecretString::new("falsch".to_owned()),
        ..manager.config()
    })
    .await;
    assert!(
        text.starts_with("keystore.gemalto.keysecure.credentials: "),
        "{text}"
    );
    assert!(
        text.contains("Invalid credentials") && !text.contains("falsch"),
        "{text}"
    );

    let other_server = FakeServer::start(|_| {
        FakeResponse::json(
            200,
            &json!({ "token_type": "MAC", "jwt": "geheim", "duration": 1 }),
        )
    });
    for endpoint in [
        other_server.url(),
        "nonsense".to_owned(),
        "http://127.0.0.1:1".to_owned(),
    ] {
        let text = open(KeySecureConfig {
            endpoint,
            ..manager.config()
        })
        .await;
        assert!(
            text.starts_with("keystore.gemalto.keysecure.endpoint: "),
            "{text}"
        );
        assert!(!text.contains("geheim"), "{text}");
    }
}

#[tokio::test]
async fn a_rejected_token_is_replaced_once() {
    let manager = FakeManager::start();
    let store = manager.open().await;
    manager.put("key", "value");
    manager.state().tokens.clear();
    assert_eq!(
        fault_checks::get(&store, "key").await.expect("a value"),
        "value"
    );
    assert_eq!(manager.state().log_ins.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_short_lived_tokens_are_replaced_before_they_expire() {
    let manager = FakeManager::start();
    manager.state().token_life = Duration::from_secs(2);
    let store = manager.open().await;
    manager.put("key", "value");
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(5) {
        assert_eq!(
            fault_checks::get(&store, "key").await.expect("a value"),
            "value"
        );
    }
    let log_ins = manager.state().log_ins.len();
    // Tokens that last 2 s need at least 3 logins in 5 s. Ten would mean needless logins.
    assert!((3..10).contains(&log_ins), "{log_ins} log-ins");
}
