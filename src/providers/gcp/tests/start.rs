//! Tests of opening the keystore with wrong settings.

use keswick_test_services::server::{FakeResponse, FakeServer};
use serde_json::json;

use super::create;
use crate::gcp::test_service::FakeGcp;
use crate::gcp::{GcpSettings, GcpStore};

async fn open_error(settings: GcpSettings) -> String {
    GcpStore::open(settings)
        .await
        .err()
        .expect("not opened")
        .to_string()
}

#[tokio::test]
async fn errors_name_an_invalid_endpoint() {
    let gcp = FakeGcp::start();
    for endpoint in ["http://", "ftp://host", "https://user@host", "a b"] {
        let mut settings = gcp.settings();
        settings.endpoint = endpoint.to_owned();
        let text = open_error(settings).await;
        assert!(
            text.starts_with("keystore.gcp.secretmanager.endpoint: '"),
            "{text}"
        );
        assert!(!text.contains("user"), "{text}");
    }
    // MinIO KES documents the form `host:port`, which implies TLS.
    let mut settings = gcp.settings();
    settings.endpoint = "127.0.0.1:1".to_owned();
    let text = open_error(settings).await;
    assert!(
        text.contains("https://127.0.0.1:1: failed to connect"),
        "{text}"
    );
}

#[tokio::test]
async fn a_server_that_is_not_secret_manager_is_rejected() {
    let gcp = FakeGcp::start();
    for response in [
        FakeResponse::empty(200),
        FakeResponse::empty(404),
        FakeResponse::json(404, &json!({ "errors": [] })),
        FakeResponse::json(200, &json!([])),
    ] {
        let other = FakeServer::start(move |_| response.clone());
        let mut settings = gcp.settings();
        settings.endpoint = other.url();
        let text = open_error(settings).await;
        assert!(
            text.starts_with("keystore.gcp.secretmanager.endpoint: "),
            "{text}"
        );
    }
}

/// GCP responds the same way for a missing project and an inaccessible one. Neither may be reported
/// as "key not found".
#[tokio::test]
async fn an_inaccessible_project_is_an_error_and_not_a_missing_key() {
    let gcp = FakeGcp::start();
    let mut settings = gcp.settings();
    settings.project_id = "another".to_owned();
    let store = GcpStore::open(settings).await.expect("open");
    let text = super::failure(super::get(&store, "key").await);
    assert!(text.contains("PERMISSION_DENIED"), "{text}");
    assert!(
        text.contains("keystore.gcp.secretmanager.project_id"),
        "{text}"
    );
}

#[tokio::test]
async fn the_permission_to_list_is_not_needed_to_start() {
    let gcp = FakeGcp::start();
    gcp.state().forbidden = vec!["list"];
    let store = gcp.open().await;
    create(&store, "key", "value").await.expect("created");
}
