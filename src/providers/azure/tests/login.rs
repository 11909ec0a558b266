//! Tests of credential selection and token renewal.

use std::time::Duration;

use keswick_base::secret::SecretString;
use keswick_base::testing::polling;
use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer, Fault};

use super::{create, failure, get};
use crate::azure::config::AzureInternalSettings;
use crate::azure::test_service::{CLIENT_SECRET, FakeVault};
use crate::azure::{AzureAuthMethod, AzureConfig, AzureEnvironment, AzureStore};

async fn open(
    vault: &FakeVault,
    login: AzureAuthMethod,
    change: impl FnOnce(&mut AzureEnvironment),
) -> Result<AzureStore, String> {
    let mut internal_settings: AzureInternalSettings = vault.internal_settings();
    change(&mut internal_settings.environment);
    let config = AzureConfig {
        endpoint: vault.server.url(),
        login,
    };
    AzureStore::open_with_settings(config, internal_settings)
        .await
        .map_err(|error| error.to_string())
}

fn last_log_in(vault: &FakeVault) -> String {
    let state = vault.state();
    let request = state.log_ins.last().expect("a log-in");
    let body = String::from_utf8_lossy(&request.body);
    format!(
        "{} {}?{} {body}",
        request.method, request.path, request.query
    )
}

#[tokio::test]
async fn a_managed_identity_gets_its_token_from_the_metadata_service() {
    let vault = FakeVault::start();
    let login = || AzureAuthMethod::ManagedIdentity {
        client_id: "my identity".to_owned(),
    };
    let store = open(&vault, login(), |_| {}).await.expect("open");
    create(&store, "key", "value").await.expect("created");
    let log_in = last_log_in(&vault);
    assert!(
        log_in.starts_with("GET /metadata/identity/oauth2/token?api-version=2018-02-01&"),
        "{log_in}"
    );
    assert!(log_in.contains("client_id=my%20identity"), "{log_in}");
    let url = vault.server.url();
    open(&vault, login(), |environment| {
        let header = SecretString::new("header".to_owned());
        environment.identity_service = Some((format!("{url}/msi/token"), header));
    })
    .await
    .expect("open");
    assert!(last_log_in(&vault).starts_with("GET /msi/token?api-version=2019-08-01&"));
}

/// During an update, the metadata service responds with 404 or 410.
#[tokio::test]
async fn startup_waits_for_an_update_of_the_metadata_service() {
    for status in [404, 410] {
        let vault = FakeVault::start();
        // Inject enough faults to outlast the retries of a single login.
        let fault = Fault::Answer(FakeResponse::empty(status));
        let is_for_token = |request: &FakeRequest| request.path.starts_with("/metadata");
        vault.server.inject_for(is_for_token, &fault, 4);
        let mut internal_settings = vault.internal_settings();
        internal_settings.startup_timeout = Duration::from_secs(60);
        let config = AzureConfig {
            endpoint: vault.server.url(),
            login: AzureAuthMethod::Ambient,
        };
        let store = AzureStore::open_with_settings(config, internal_settings)
            .await
            .unwrap_or_else(|error| panic!("{status}: {error}"));
        assert_eq!(vault.state().log_ins.len(), 1, "it has a token");
        create(&store, "key", "value").await.expect("created");
    }
}

/// App Service reports a token's expiry time instead of its lifetime.
#[tokio::test]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_token_with_an_expiry_time_is_renewed_before_it_expires() {
    let vault = FakeVault::start();
    vault.state().token_life = Duration::from_secs(2);
    let url = vault.server.url();
    let _store = open(&vault, AzureAuthMethod::Ambient, |environment| {
        let header = SecretString::new("header".to_owned());
        environment.identity_service = Some((format!("{url}/msi/token"), header));
    })
    .await
    .expect("open");
    let began = tokio::time::Instant::now();
    // Tokens are renewed even though there are no requests.
    while vault.state().log_ins.len() < 3 {
        assert!(began.elapsed() < Duration::from_secs(20), "not replaced");
        polling::pause().await;
    }
}

#[tokio::test]
async fn credentials_come_from_the_environment_if_none_are_configured() {
    let vault = FakeVault::start();
    open(&vault, AzureAuthMethod::Ambient, |_| {})
        .await
        .expect("the host's own identity");
    assert!(!last_log_in(&vault).contains("client_id"));

    let application = |environment: &mut AzureEnvironment| {
        environment.tenant_id = Some("tenant".to_owned());
        environment.client_id = Some("client".to_owned());
    };
    open(&vault, AzureAuthMethod::Ambient, |environment| {
        application(environment);
        environment.client_secret = Some(SecretString::new(CLIENT_SECRET.to_owned()));
    })
    .await
    .expect("an application");
    assert!(last_log_in(&vault).starts_with("POST /tenant/oauth2/v2.0/token"));

    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token");
    std::fs::write(&file, "assertion\n").expect("written");
    open(&vault, AzureAuthMethod::Ambient, |environment| {
        application(environment);
        environment.federated_token_file = Some(file);
    })
    .await
    .expect("a federated identity");
    assert!(last_log_in(&vault).ends_with("client_assertion=assertion"));
}

#[test]
fn the_standard_azure_environment_variables_are_read() {
    let environment = AzureEnvironment::read(|name| match name {
        "AZURE_TENANT_ID" | "IDENTITY_ENDPOINT" | "IDENTITY_HEADER" => Some(name.to_owned()),
        "AZURE_CLIENT_ID" => Some(String::new()),
        _ => None,
    });
    assert_eq!(environment.tenant_id.as_deref(), Some("AZURE_TENANT_ID"));
    assert_eq!(environment.client_id, None, "empty is unset");
    assert!(environment.identity_service.is_some());
}

#[tokio::test]
async fn unsupported_login_methods_are_reported() {
    let vault = FakeVault::start();
    let cases = [
        (
            &[
                "IDENTITY_ENDPOINT",
                "IDENTITY_HEADER",
                "IDENTITY_SERVER_THUMBPRINT",
            ][..],
            "managed_identity: managed identities of Service Fabric are not supported",
        ),
        (
            &["IDENTITY_ENDPOINT", "IMDS_ENDPOINT"],
            "managed_identity: managed identities of Azure Arc are not supported",
        ),
        (
            &[
                "AZURE_TENANT_ID",
                "AZURE_CLIENT_ID",
                "AZURE_CLIENT_CERTIFICATE_PATH",
            ],
            "credentials: AZURE_CLIENT_CERTIFICATE_PATH is set, but",
        ),
    ];

    for (variables, expected) in cases {
        let opening = open(&vault, AzureAuthMethod::Ambient, |environment| {
            let lookup = |name: &str| variables.contains(&name).then(|| "x".to_owned());
            *environment = AzureEnvironment {
                // Keep the fake's addresses, so that no real service is contacted.
                authority_host: environment.authority_host.take(),
                metadata_host: environment.metadata_host.take(),
                ..AzureEnvironment::read(lookup)
            };
        });
        let text = opening.await.err().expect("refused");
        let expected = format!("keystore.azure.keyvault.{expected}");
        assert!(text.starts_with(&expected), "{text}");
    }
}

#[tokio::test]
async fn wrong_settings_are_reported_by_name_at_startup() {
    let vault = FakeVault::start();
    let wrong = AzureAuthMethod::Client {
        tenant_id: "tenant".to_owned(),
        client_id: "client".to_owned(),
        client_secret: SecretString::new("streng-geheim".to_owned()),
    };
    let text = open(&vault, wrong, |_| {}).await.err().expect("refused");
    assert!(
        text.starts_with("keystore.azure.keyvault.credentials: "),
        "{text}"
    );
    assert!(
        text.contains("AADSTS7000215") && !text.contains("streng"),
        "{text}"
    );

    let unknown = AzureAuthMethod::ManagedIdentity {
        client_id: "unknown".to_owned(),
    };
    let text = open(&vault, unknown, |_| {}).await.err().expect("refused");
    assert!(
        text.starts_with("keystore.azure.keyvault.managed_identity: "),
        "{text}"
    );

    // Credentials must not be sent to an unknown login host that the vault's challenge names.
    let text = open(&vault, vault.config().login, |environment| {
        environment.authority_host = None;
    })
    .await
    .err()
    .expect("refused");
    assert!(text.contains("AZURE_AUTHORITY_HOST"), "{text}");
}

#[tokio::test]
async fn an_endpoint_that_is_not_a_vault_is_reported_at_startup() {
    let other = FakeServer::start(|_| FakeResponse::empty(200));
    let vault = FakeVault::start();
    for endpoint in [
        other.url(),
        "nonsense".to_owned(),
        format!("{}/path", vault.server.url()),
    ] {
        let config = AzureConfig {
            endpoint,
            ..vault.config()
        };
        let text = AzureStore::open_with_settings(config, vault.internal_settings())
            .await
            .err()
            .expect("refused")
            .to_string();
        assert!(
            text.starts_with("keystore.azure.keyvault.endpoint: "),
            "{text}"
        );
    }
}

#[tokio::test]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_an_unreachable_vault_does_not_prevent_startup_and_is_found_later() {
    let vault = FakeVault::start();
    let (_held, address) = FakeServer::reserve_address();
    let url = format!("http://localhost:{}", address.port());
    let config = AzureConfig {
        endpoint: url.clone(),
        ..vault.config()
    };

    let store = AzureStore::open_with_settings(config, vault.internal_settings())
        .await
        .unwrap_or_else(|error| panic!("{error}"));
    let text = failure(get(&store, "key").await);
    assert!(text.contains("unreachable"), "{text}");

    // Start a server at the vault's address. It is not a vault, so reads still fail. But once the
    // keystore has reached it, the error is about Key Vault instead of an unreachable address.
    let server = FakeServer::start_at(
        address,
        None,
        std::sync::Arc::new(|_: &_| FakeResponse::empty(400)),
    );
    let began = tokio::time::Instant::now();
    while !failure(get(&store, "key").await).contains("Key Vault") {
        assert!(
            began.elapsed() < Duration::from_secs(10),
            "the recovery was not noticed"
        );
        polling::pause().await;
    }
    drop(server);
}

#[tokio::test]
async fn a_rejected_token_is_renewed_once() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    create(&store, "key", "value").await.expect("created");
    vault.state().tokens.clear();
    assert_eq!(get(&store, "key").await.expect("a value"), "value");
    assert_eq!(vault.state().log_ins.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_short_lived_tokens_are_renewed_in_time() {
    let vault = FakeVault::start();
    vault.state().token_life = Duration::from_secs(2);
    let store = vault.open().await;
    create(&store, "key", "value").await.expect("created");
    let began = std::time::Instant::now();
    while began.elapsed() < Duration::from_secs(5) {
        assert_eq!(get(&store, "key").await.expect("a value"), "value");
    }
    let log_ins = vault.state().log_ins.len();
    // Tokens that last 2 s need at least 3 logins in 5 s. Ten would mean needless logins.
    assert!((3..10).contains(&log_ins), "{log_ins} log-ins");
}
