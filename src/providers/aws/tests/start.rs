//! Tests of opening the AWS keystore, and of invalid or expired credentials.

use keswick_base::secret::SecretString;
use keswick_test_services::server::{FakeResponse, FakeServer, Fault};
use serde_json::json;

use super::{create, failure, get};
use crate::aws::test_service::{FakeAws, SECRET, error};
use crate::aws::{AwsSettings, AwsStore, StaticCredentials};

const WRONG_SECRET: &str = "geheim";

async fn open_error(settings: AwsSettings) -> String {
    AwsStore::open(settings)
        .await
        .err()
        .expect("not opened")
        .to_string()
}

fn with_credentials(aws: &FakeAws, access: &str, secret: &str, token: &str) -> AwsSettings {
    let secret_text = |text: &str| SecretString::new(text.to_owned());
    AwsSettings {
        credentials: Some(StaticCredentials {
            access_key: secret_text(access),
            secret_key: secret_text(secret),
            session_token: secret_text(token),
        }),
        ..aws.settings()
    }
}

#[tokio::test]
async fn an_invalid_endpoint_is_reported() {
    let aws = FakeAws::start();
    for endpoint in [
        "",
        "http://",
        "ftp://host",
        "host/path?query",
        "https://user@host",
        "a b",
    ] {
        let mut settings = aws.settings();
        settings.endpoint = endpoint.to_owned();
        let text = open_error(settings).await;
        assert!(
            text.starts_with("keystore.aws.secretsmanager.endpoint: '"),
            "{text}"
        );
        assert!(!text.contains("user"), "{text}");
    }

    let mut settings = aws.settings();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    drop(listener);
    // An endpoint without a scheme uses HTTPS.
    settings.endpoint = format!("127.0.0.1:{port}");
    let text = open_error(settings).await;
    let expected = format!("https://127.0.0.1:{port}: failed to connect");
    assert!(text.contains(&expected), "{text}");
}

#[tokio::test]
async fn an_endpoint_that_is_not_secrets_manager_is_rejected() {
    let aws = FakeAws::start();
    for response in [
        FakeResponse::empty(200),
        FakeResponse::empty(403),
        FakeResponse::json(404, &json!({ "errors": [] })),
        FakeResponse::json(200, &json!({ "data": {} })),
    ] {
        let other = FakeServer::start(move |_| response.clone());
        let mut settings = aws.settings();
        settings.endpoint = other.url();
        let text = open_error(settings).await;
        assert!(
            text.starts_with("keystore.aws.secretsmanager.endpoint: "),
            "{text}"
        );
    }
}

#[tokio::test]
async fn wrong_credentials_and_regions_are_reported_without_leaking_secrets() {
    let aws = FakeAws::start();

    // The access key is unknown.
    let text = open_error(with_credentials(&aws, "AKIDOTHER", SECRET, "")).await;
    assert!(
        text.starts_with("keystore.aws.secretsmanager.credentials: "),
        "{text}"
    );

    // The secret key is wrong. AWS reports that as an invalid signature, just like a wrong region,
    // so the error names the region.
    let text = open_error(with_credentials(
        &aws,
        crate::aws::test_service::ACCESS,
        WRONG_SECRET,
        "",
    ))
    .await;
    assert!(
        text.starts_with("keystore.aws.secretsmanager.region: "),
        "{text}"
    );
    assert!(text.contains("InvalidSignatureException"), "{text}");
    assert!(!text.contains(WRONG_SECRET), "{text}");

    // The secret key is missing.
    let text = open_error(with_credentials(&aws, "AKID", "", "")).await;
    assert!(text.contains("must both be set"), "{text}");

    // The region is wrong.
    let mut settings = aws.settings();
    settings.region = "us-east-1".to_owned();
    let text = open_error(settings).await;
    assert!(
        text.starts_with("keystore.aws.secretsmanager.region: "),
        "{text}"
    );
}

#[tokio::test]
async fn the_session_token_is_sent_to_the_service() {
    let aws = FakeAws::start();
    aws.state().session_token = Some("session");
    let settings = with_credentials(&aws, crate::aws::test_service::ACCESS, SECRET, "session");
    let store = AwsStore::open(settings).await.expect("open");
    create(&store, "key", "value").await.expect("created");
    let text = open_error(aws.settings()).await;
    assert!(text.contains("UnrecognizedClientException"), "{text}");
}

#[tokio::test]
async fn the_permission_to_list_is_not_needed_to_start() {
    let aws = FakeAws::start();
    aws.state().forbidden = vec!["ListSecrets"];
    let store = aws.open().await;
    create(&store, "key", "value").await.expect("created");
}

/// The service may reject expired credentials with different status codes.
#[tokio::test]
async fn credentials_that_have_expired_are_looked_up_again() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    create(&store, "key", "value").await.expect("created");
    for (status, code) in [
        (400, "ExpiredTokenException"),
        (403, "ExpiredTokenException"),
    ] {
        let expired = Fault::Answer(error(status, code, "The security token is expired"));
        aws.server.inject(&expired, 1);
        assert_eq!(get(&store, "key").await.expect("a value"), "value");
    }
    // If new credentials don't help, the call fails after one more attempt.
    let before = aws.server.count("POST /");
    let expired = Fault::Answer(error(403, "ExpiredTokenException", "expired"));
    aws.server.inject(&expired, 2);
    let text = failure(get(&store, "key").await);
    assert!(
        text.contains("keystore.aws.secretsmanager.credentials"),
        "{text}"
    );
    assert_eq!(aws.server.count("POST /") - before, 2);
}
