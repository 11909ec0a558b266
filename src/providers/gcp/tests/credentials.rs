//! Tests of all token sources, and of invalid and expired tokens.

use std::path::PathBuf;
use std::time::Duration;

use ::base64::Engine as _;
use ::base64::engine::general_purpose::URL_SAFE_NO_PAD;
use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rsa::{KeyPair, KeySize};
use aws_lc_rs::signature::{KeyPair as _, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey};
use keswick_base::secret::SecretString;
use keswick_base::text::base64;
use keswick_keystore::KeyStore as _;
use keswick_test_services::server::{FakeRequest, FakeResponse, Fault};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{create, failure, get};
use crate::gcp::test_service::{FakeGcp, error, is_api_call};
use crate::gcp::{GcpSettings, GcpStore, ServiceAccount};

fn new_key() -> (KeyPair, String) {
    let key = KeyPair::generate(KeySize::Rsa2048).expect("a key");
    let der = key.as_der().expect("DER");
    let text = base64::encode(der.as_ref());
    (
        key,
        format!("-----BEGIN PRIVATE KEY-----\n{text}\n-----END PRIVATE KEY-----\n"),
    )
}

fn account(private_key: &str) -> ServiceAccount {
    ServiceAccount {
        client_email: "kes@my-project.iam.gserviceaccount.com".to_owned(),
        client_id: "1234".to_owned(),
        private_key_id: "key-1".to_owned(),
        private_key: SecretString::new(private_key.to_owned()),
    }
}

/// Writes `content` to a credentials file and returns settings that use it.
fn with_file(gcp: &FakeGcp, folder: &TempDir, content: &Value) -> GcpSettings {
    let path = folder.path().join("credentials.json");
    std::fs::write(&path, content.to_string()).expect("written");
    let mut settings = gcp.settings();
    settings.ambient.file = Some(path);
    settings
}

async fn open_error(settings: GcpSettings) -> String {
    GcpStore::open(settings)
        .await
        .err()
        .expect("not opened")
        .to_string()
}

/// Verifies that `key` signed the JWT `token`, and returns its header and claims.
fn claims(token: &str, key: &KeyPair) -> (Value, Value) {
    let (signed, signature) = token.rsplit_once('.').expect("a signature");
    let (header, claims) = signed.split_once('.').expect("two parts");
    let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).expect("base64");
    let public = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, key.public_key().as_ref());
    public
        .verify(signed.as_bytes(), &decode(signature))
        .expect("the signature of the account");
    let json = |part| serde_json::from_slice(&decode(part)).expect("JSON");
    (json(header), json(claims))
}

#[tokio::test]
async fn a_service_account_signs_its_own_tokens() {
    let gcp = FakeGcp::start();
    gcp.state().takes_any_token = true;
    let (key, pem) = new_key();
    let folder = TempDir::new().expect("a folder");
    let file = json!({
        "type": "service_account",
        "project_id": "another",
        "client_email": "kes@my-project.iam.gserviceaccount.com",
        "private_key_id": "key-1",
        "private_key": pem,
        "universe_domain": "googleapis.com",
    });

    // The second case escapes the line breaks of the key, and has its own scopes. Each case runs
    // with the account in the settings, and with the account in a credentials file.
    for (pem, scopes) in [
        (pem.clone(), vec![]),
        (pem.replace('\n', "\\n"), vec!["scope-1", "scope-2"]),
    ] {
        let configured = GcpSettings {
            service_account: Some(account(&pem)),
            ..gcp.settings()
        };
        for mut settings in [configured, with_file(&gcp, &folder, &file)] {
            settings.scopes = scopes.iter().map(|scope| (*scope).to_owned()).collect();
            let store = GcpStore::open(settings).await.expect("open");
            store.list("", None, 1).await.expect("a listing");

            let token = gcp.state().shown.last().cloned().expect("a token");
            let (header, claims) = claims(&token, &key);
            assert_eq!(
                header,
                json!({ "alg": "RS256", "typ": "JWT", "kid": "key-1" })
            );
            let email = "kes@my-project.iam.gserviceaccount.com";
            assert_eq!(
                (&claims["iss"], &claims["sub"]),
                (&json!(email), &json!(email))
            );

            let scope = if scopes.is_empty() {
                "https://www.googleapis.com/auth/cloud-platform".to_owned()
            } else {
                scopes.join(" ")
            };
            assert_eq!(claims["scope"], scope);
            let time = |claim: &str| claims[claim].as_i64().expect("seconds");
            assert_eq!(time("exp") - time("iat"), 3600);
            let now = keswick_base::clock::Timestamp::now().seconds;
            assert!((now - 60..now).contains(&time("iat")));
        }
    }

    assert!(gcp.state().log_ins.is_empty(), "no token was requested");
}

#[tokio::test]
async fn an_incomplete_service_account_is_rejected_with_the_minio_kes_message() {
    let gcp = FakeGcp::start();
    let (_, pem) = new_key();
    type Change = fn(&mut ServiceAccount);
    let cases: [(Change, &str); 6] = [
        (
            |account| account.client_email.clear(),
            "no client email provided",
        ),
        (|account| account.client_id.clear(), "no client ID provided"),
        (
            |account| account.private_key_id.clear(),
            "no client private key ID provided",
        ),
        (
            |account| account.private_key = SecretString::default(),
            "no client private key provided",
        ),
        (
            |account| account.private_key = SecretString::new("geheim".to_owned()),
            "the private key cannot be used",
        ),
        (
            |account| {
                let key = rcgen::KeyPair::generate().expect("a key").serialize_pem();
                account.private_key = SecretString::new(key);
            },
            "the private key is not a",
        ),
    ];

    for (change, expected) in cases {
        let mut account = account(&pem);
        change(&mut account);
        let settings = GcpSettings {
            service_account: Some(account),
            ..gcp.settings()
        };
        let text = open_error(settings).await;
        let start = format!("keystore.gcp.secretmanager.credentials: {expected}");
        assert!(text.starts_with(&start), "{text}");
        assert!(!text.contains("geheim"), "{text}");
    }
}

#[tokio::test]
async fn the_metadata_server_gives_tokens() {
    let gcp = FakeGcp::start();
    let mut settings = gcp.settings();
    settings.scopes = vec![String::new(), "a b".to_owned(), "c".to_owned()];
    GcpStore::open(settings).await.expect("open");
    let request = gcp.state().log_ins[0].clone();
    assert_eq!(request.header("metadata-flavor"), Some("Google"));
    let path = "/computeMetadata/v1/instance/service-accounts/default/token";
    assert_eq!(
        (request.method.as_str(), request.path.as_str()),
        ("GET", path)
    );
    assert_eq!(request.parameter("scopes"), Some("a%20b%2Cc"));
}

/// On a new pod, the GKE metadata server takes a few seconds to become ready.
#[tokio::test]
async fn a_metadata_server_that_is_slow_at_first_is_waited_for() {
    let gcp = FakeGcp::start();
    let is_for_token = |request: &FakeRequest| request.path.contains("computeMetadata");
    // Inject enough faults to exhaust the retries of one login.
    gcp.server.inject_for(is_for_token, &Fault::Reset, 4);
    let mut settings = gcp.settings();
    settings.ambient.startup_timeout = Duration::from_secs(60);
    let store = GcpStore::open(settings).await.expect("open");
    create(&store, "key", "value").await.expect("created");
}

#[tokio::test]
async fn user_credentials_refresh_the_access_token() {
    let gcp = FakeGcp::start();
    let folder = TempDir::new().expect("a folder");
    let file = json!({
        "type": "authorized_user",
        "client_id": "id",
        "client_secret": "s&cret",
        "refresh_token": "1//refresh",
        "quota_project_id": "payer",
        "token_uri": format!("{}/token", gcp.server.url()),
    });
    let mut settings = with_file(&gcp, &folder, &file);
    // Pass the file as gcloud's user credentials file.
    settings.ambient.user_file = settings.ambient.file.take();
    let store = GcpStore::open(settings).await.expect("open");
    create(&store, "key", "value").await.expect("created");
    assert_eq!(gcp.state().quota_project.as_deref(), Some("payer"));
    let log_in = gcp.state().log_ins[0].clone();
    assert_eq!(log_in.header("x-goog-user-project"), None);
    let body = String::from_utf8(log_in.body).expect("a form");
    assert_eq!(
        body,
        "grant_type=refresh%5Ftoken&client_id=id&client_secret=s%26cret&refresh_token=1%2F%2Frefresh"
    );
}

/// Covers both sources of the external token: a file and a URL.
#[tokio::test]
async fn an_external_account_exchanges_its_token() {
    let gcp = FakeGcp::start();
    let folder = TempDir::new().expect("a folder");
    let subject = folder.path().join("subject.json");
    let url = gcp.server.url();
    let sources = [
        json!({ "file": subject, "format": { "type": "json", "subject_token_field_name": "jwt" } }),
        json!({ "url": format!("{url}/token?audience=x"), "headers": { "Metadata": "True" },
                "format": { "type": "json", "subject_token_field_name": "access_token" } }),
    ];

    for source in &sources {
        for impersonates in [false, true] {
            std::fs::write(&subject, r#"{"jwt":"a.b.c"}"#).expect("written");
            gcp.state().log_ins.clear();
            let mut file = json!({
                "type": "external_account",
                "audience": "//iam.googleapis.com/pool",
                "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
                "token_url": format!("{url}/v1/token"),
                "credential_source": source,
            });
            if impersonates {
                let path = "v1/projects/-/serviceAccounts/kes@x:generateAccessToken";
                file["service_account_impersonation_url"] = json!(format!("{url}/{path}"));
            }

            let store = GcpStore::open(with_file(&gcp, &folder, &file))
                .await
                .unwrap_or_else(|error| panic!("{error}"));
            store.list("", None, 1).await.expect("a listing");

            let requests = gcp.state().log_ins.clone();
            let exchange = requests
                .iter()
                .find(|request| request.path == "/v1/token")
                .expect("a request");
            let body = String::from_utf8(exchange.body.clone()).expect("a form");
            // The fake's `/token` URL issues `ya29.token…`, and the file has `a.b.c`. The form
            // encodes a dot as `%2E`.
            let is_url_source = source["file"].is_null();
            let expected = if is_url_source {
                "subject_token=ya29%2Etoken"
            } else {
                "subject_token=a%2Eb%2Ec"
            };
            assert!(body.contains(expected), "{body}");

            let last = requests.last().expect("a request");
            assert_eq!(last.path.ends_with(":generateAccessToken"), impersonates);
            if impersonates {
                let scope = "https://www.googleapis.com/auth/cloud-platform";
                assert_eq!(last.json(), json!({ "scope": [scope] }));
            }
        }
    }

    // The error names a missing token file.
    std::fs::remove_file(&subject).expect("removed");
    let mut file = json!({
        "type": "external_account", "audience": "a", "subject_token_type": "t",
        "token_url": format!("{url}/v1/token"), "credential_source": sources[0],
    });
    let text = open_error(with_file(&gcp, &folder, &file)).await;
    assert!(text.contains("subject.json"), "{text}");

    // A token source of AWS is not supported.
    file["credential_source"] = json!({ "environment_id": "aws1", "url": "http://x" });
    let text = open_error(with_file(&gcp, &folder, &file)).await;
    assert!(text.contains("only the sources 'file' and 'url'"), "{text}");
}

#[tokio::test]
async fn errors_name_an_invalid_credentials_file_without_its_content() {
    let gcp = FakeGcp::start();
    let folder = TempDir::new().expect("a folder");
    for content in [
        json!({}),
        json!({ "type": "impersonated_service_account", "secret": "geheim" }),
        json!({ "type": "service_account", "private_key": "geheim" }),
        json!({ "type": "authorized_user", "refresh_token": 1, "client_id": "geheim" }),
    ] {
        let text = open_error(with_file(&gcp, &folder, &content)).await;
        assert!(
            text.starts_with("keystore.gcp.secretmanager.credentials: '"),
            "{text}"
        );
        assert!(
            text.contains("credentials.json") && !text.contains("geheim"),
            "{text}"
        );
    }

    let mut settings = gcp.settings();
    settings.ambient.file = Some(PathBuf::from("/nonexistent/file.json"));
    assert!(
        open_error(settings)
            .await
            .contains("/nonexistent/file.json")
    );
}

#[tokio::test]
async fn errors_name_rejected_credentials_without_revealing_them() {
    let gcp = FakeGcp::start();
    let refused = FakeResponse::json(
        400,
        &json!({ "error": "invalid_grant", "error_description": "Token has been expired" }),
    );
    gcp.server.inject_for(
        |request| request.path.contains("token"),
        &Fault::Answer(refused),
        1,
    );

    let text = open_error(gcp.settings()).await;
    assert!(
        text.starts_with("keystore.gcp.secretmanager.credentials: "),
        "{text}"
    );
    assert!(
        text.contains("invalid_grant: Token has been expired"),
        "{text}"
    );

    // If no credentials are found, the error names all places that were searched.
    let mut settings = gcp.settings();
    settings.ambient.metadata_host = Some("127.0.0.1:1".to_owned());
    let text = open_error(settings).await;
    assert!(text.contains("GOOGLE_APPLICATION_CREDENTIALS"), "{text}");
}

#[tokio::test]
async fn a_token_that_is_refused_is_replaced() {
    let gcp = FakeGcp::start();
    let store = gcp.open().await;
    create(&store, "key", "value").await.expect("created");
    gcp.state().revoke();
    assert_eq!(get(&store, "key").await.expect("a value"), "value");
    assert_eq!(gcp.state().log_ins.len(), 2);
    // If the new token is rejected too, the request fails without further retries.
    let expired = Fault::Answer(error(401, "UNAUTHENTICATED", "expired"));
    gcp.server.inject_for(is_api_call, &expired, 2);
    let text = failure(get(&store, "key").await);
    assert!(
        text.contains("check keystore.gcp.secretmanager.credentials"),
        "{text}"
    );
}

/// A token is replaced before it expires, without interrupting requests.
#[tokio::test]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_token_is_replaced_before_it_expires() {
    let gcp = FakeGcp::start();
    gcp.state().token_life = 1;
    let store = gcp.open().await;
    create(&store, "key", "value").await.expect("created");
    let began = tokio::time::Instant::now();
    while gcp.state().log_ins.len() < 4 {
        assert_eq!(get(&store, "key").await.expect("a value"), "value");
        assert!(began.elapsed() < Duration::from_secs(20));
    }
}
