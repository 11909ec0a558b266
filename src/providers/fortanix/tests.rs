//! Tests of the keystore against a fake SDKMS.

use keswick_base::secret::SecretString;
use keswick_base::text::base64;
use keswick_keystore::testing::fault_checks::{self, name};
use keswick_keystore::{KeyStore, StoreError};
use keswick_test_services::server::{FakeResponse, FakeServer, Fault};
use serde_json::json;

use super::test_service::{API_KEY, FakeSdkms, error_response};
use super::{FortanixConfig, FortanixStore};
use crate::common_tests::common_tests;
use crate::compatibility_tests;

common_tests!("fortanix", FortanixStore, FakeSdkms, text_only: false);

#[tokio::test]
async fn stored_values_match_minio_kes() {
    let sdkms = FakeSdkms::start();
    let store = sdkms.open().await;
    let put = |key: &str, value: &str| sdkms.put(key, value.as_bytes());
    let stored = |key: &str| {
        let object = sdkms.state().objects[key].clone();
        let bytes = base64::decode(object["value"].as_str().expect("a text").as_bytes());
        String::from_utf8(bytes.expect("base64")).expect("a text")
    };
    compatibility_tests::check(&store, put, stored).await;
}

#[tokio::test]
async fn created_objects_match_minio_kes() {
    let sdkms = FakeSdkms::start();
    let config = FortanixConfig {
        group_id: "group".to_owned(),
        ..sdkms.config()
    };
    let store = FortanixStore::open(config)
        .await
        .unwrap_or_else(|error| panic!("{error}"));
    fault_checks::create(&store, "key", "CiQKIA==")
        .await
        .expect("created");
    assert_eq!(
        sdkms.state().objects["key"],
        json!({
            "obj_type": "OPAQUE", "name": "key", "group_id": "group", "enabled": true,
            "key_ops": ["EXPORT", "APPMANAGEABLE"], "value": "Q2lRS0lBPT0=",
        })
    );
    fault_checks::create(&sdkms.open().await, "other", "v")
        .await
        .expect("created");
    assert!(sdkms.state().objects["other"].get("group_id").is_none());
    assert_eq!(store.describe().kind, "Fortanix SDKMS");
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn faults_are_classified_correctly() {
    let sdkms = FakeSdkms::start();
    let invalid_responses = [
        FakeResponse::empty(404),
        error_response(404, "not found"),
        error_response(404, "sobject does not exist."),
        FakeResponse::json(404, &json!({ "message": "no such route" })),
        error_response(409, "conflict"),
        FakeResponse::json(200, &json!({})),
        FakeResponse::json(200, &json!({ "value": "!", "enabled": true, "kid": "k" })),
        error_response(403, "forbidden"),
    ];
    fault_checks::check(&sdkms.server, &invalid_responses, async || {
        sdkms.open().await
    })
    .await;
}

#[tokio::test]
async fn an_error_message_may_be_json() {
    let sdkms = FakeSdkms::start();
    let store = sdkms.open().await;
    let response = FakeResponse::json(404, &json!({ "message": "sobject does not exist" }));
    sdkms.server.inject(&Fault::Answer(response), 1);
    assert!(matches!(
        store.get(name("key")).await,
        Err(StoreError::NotFound)
    ));
}

#[tokio::test]
async fn a_disabled_object_is_an_error_and_can_be_deleted() {
    let sdkms = FakeSdkms::start();
    let store = sdkms.open().await;
    sdkms.put("key", b"value");
    sdkms.state().objects.get_mut("key").expect("an object")["enabled"] = json!(false);
    let text = fault_checks::failure(store.get(name("key")).await);
    assert!(
        text.contains("'key'") && text.contains("disabled"),
        "{text}"
    );
    store.delete(name("key")).await.expect("deleted");
}

#[tokio::test]
async fn thousands_of_keys_are_listed_page_by_page() {
    let sdkms = FakeSdkms::start();
    for number in 0..5000 {
        sdkms.put(&format!("key-{number:04}"), b"value");
    }
    let store = sdkms.open().await;
    let page = store.list("", None, usize::MAX).await.expect("a listing");
    assert_eq!(page.names.len(), 5000);
    // Each page after the first repeats the last name of the previous page.
    assert_eq!(sdkms.server.count("GET /crypto/v1/keys?"), 51);
}

/// Unlike in MinIO KES, a listing that makes no progress must not loop forever.
#[tokio::test]
async fn a_listing_that_makes_no_progress_terminates() {
    let sdkms = FakeSdkms::start();
    let store = sdkms.open().await;
    let full_page: Vec<_> = (0..100)
        .map(|n| json!({ "name": format!("key-{n:02}") }))
        .collect();
    let response = Fault::Answer(FakeResponse::json(200, &json!(full_page)));
    sdkms.server.inject(&response, 100);
    fault_checks::failure(store.list("", None, 10).await);
    assert!(sdkms.server.count("GET /crypto/v1/keys?") < 5);
}

/// More keys may follow a full page of unnamed objects.
#[tokio::test]
async fn a_page_without_names_does_not_end_a_listing() {
    let sdkms = FakeSdkms::start();
    let store = sdkms.open().await;
    let nameless = FakeResponse::json(200, &json!(vec![json!({ "kid": "k" }); 100]));
    sdkms.server.inject(&Fault::Answer(nameless), 1);
    let text = fault_checks::failure(store.list("", None, 10).await);
    assert!(text.contains("objects without a name"), "{text}");
}

#[tokio::test]
async fn startup_errors_name_the_wrong_setting() {
    let sdkms = FakeSdkms::start();
    let open = async |config: FortanixConfig| {
        FortanixStore::open(config)
            .await
            .err()
            .expect("refused")
            .to_string()
    };

    let text = open(FortanixConfig {
        api_key: SecretString::new("falsch".to_owned()),
        ..sdkms.config()
    })
    .await;
    assert!(
        text.starts_with("keystore.fortanix.sdkms.credentials.key: "),
        "{text}"
    );
    assert!(
        text.contains("Invalid credentials") && !text.contains("falsch"),
        "{text}"
    );

    let other = FakeServer::start(|_| FakeResponse::empty(404));
    for endpoint in [
        other.url(),
        "nonsense".to_owned(),
        "http://127.0.0.1:1".to_owned(),
    ] {
        let text = open(FortanixConfig {
            endpoint,
            ..sdkms.config()
        })
        .await;
        assert!(
            text.starts_with("keystore.fortanix.sdkms.endpoint: "),
            "{text}"
        );
    }
}

#[tokio::test]
async fn the_session_of_the_startup_check_is_terminated() {
    let sdkms = FakeSdkms::start();
    sdkms.open().await;
    assert_eq!(sdkms.server.count("POST /sys/v1/session/"), 2);
    assert_eq!(sdkms.state().sessions, 0);
}

/// There is no session to renew: the API key itself is rejected, and accepted again later.
#[tokio::test]
async fn a_rejected_api_key_is_an_error_and_not_a_missing_key() {
    let sdkms = FakeSdkms::start();
    let store = sdkms.open().await;
    sdkms.put("key", b"value");
    sdkms.state().api_key = "another";
    let text = fault_checks::failure(store.get(name("key")).await);
    assert!(text.contains("401") && !text.contains(API_KEY), "{text}");
    sdkms.state().api_key = API_KEY;
    assert_eq!(
        fault_checks::get(&store, "key").await.expect("a value"),
        "value"
    );
}
