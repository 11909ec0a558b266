//! Opens the keystore, so that configuration errors show up at startup instead of at the first
//! request.

use std::sync::Arc;
use std::time::Duration;

use keswick_http_client::{ClientSettings, HttpClient, RemoteError, Roots, Session, TlsOptions};
use keswick_keystore::rest::{self, RestOpenError};
use reqwest::Url;

use super::api::{Api, Operation, SECRETS, STORE, Service, error_from_response, request};
use super::credentials::AwsAuthenticator;
use super::wire::{AwsErrorCode, ListSecrets, SecretList, code, explain, status_of};
use super::{AwsSettings, AwsStore};

/// How long key creation waits for AWS to finish deleting an earlier key with the same name.
///
/// The deletion can take two minutes. The wait must still be shorter than `CLAIM_LEASE`, the time
/// for which a cluster node may lock a key name, or another node would take over the name.
const AWS_DELETION_TIME_MAX: Duration = Duration::from_secs(3);

/// Pause before a missing key is requested again, because another node may have just created it.
const AWS_REREAD_DELAY: Duration = Duration::from_millis(500);

const SECTION: &str = "keystore.aws.secretsmanager";

pub(super) fn invalid_setting(setting: &str, problem: impl ToString) -> RestOpenError {
    RestOpenError::new(SECTION, setting, problem.to_string())
}

impl AwsStore {
    /// Creates the keystore without contacting the service. Must be called on a Tokio runtime,
    /// which then runs the connections and background tasks.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if a setting is invalid. The error names the setting.
    pub fn new(settings: &AwsSettings) -> Result<Self, RestOpenError> {
        Ok(Self {
            endpoint: settings.endpoint.clone(),
            kms_key: (!settings.kms_key.is_empty()).then(|| settings.kms_key.clone()),
            api: Api::new(SECRETS, settings)?,
            startup_timeout: settings.startup_timeout,
            deletion_timeout: AWS_DELETION_TIME_MAX,
            reread_delay: AWS_REREAD_DELAY,
        })
    }

    /// Looks up the credentials and checks that the service accepts them. Must succeed before the
    /// keystore is used.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if the service is unavailable or a setting is wrong. The error names the
    /// setting.
    pub async fn connect(&self) -> Result<(), RestOpenError> {
        rest::check_reachable(STORE, &self.api.client)
            .await
            .map_err(|error| {
                invalid_setting("endpoint", &error).transient_if(error.may_end_by_itself())
            })?;

        self.api
            .session
            .first_token(self.startup_timeout)
            .await
            .map_err(|error| {
                invalid_setting("credentials", &error).transient_if(error.may_end_by_itself())
            })?;

        self.check_credentials().await
    }

    /// Creates the keystore and connects to its service.
    #[cfg(test)]
    pub async fn open(config: AwsSettings) -> Result<Self, RestOpenError> {
        let store = Self::new(&config)?;
        store.connect().await.map(|()| store)
    }

    /// Sends a `ListSecrets` request to check that the credentials are valid. A missing permission
    /// is not an error, because not every setup needs to list keys.
    async fn check_credentials(&self) -> Result<(), RestOpenError> {
        let body = ListSecrets {
            next_token: None,
            max_results: 1,
        };
        let request = request(&body).map_err(|error| invalid_setting("endpoint", error))?;

        let response = self
            .api
            .call(Operation::ListSecrets, request)
            .await
            .map_err(|error| match &error {
                RemoteError::Unusable(_) => invalid_setting("credentials", error),
                _ => invalid_setting("endpoint", &error).transient_if(error.may_end_by_itself()),
            })?;

        let problem = || error_from_response(&response, "check the credentials");
        match (response.status, code(&response)) {
            (200, _) if response.json::<SecretList>().is_ok() => Ok(()),
            (_, Some(AwsErrorCode::Credentials)) => Err(invalid_setting("credentials", problem())),
            (_, Some(AwsErrorCode::Signature)) => Err(invalid_setting("region", problem())),
            // Any other AWS error at least confirms that the endpoint is the right service.
            (400..500, _) if explain(&response).is_some() => Ok(()),
            _ => Err(invalid_setting("endpoint", problem()).transient_if(response.status >= 500)),
        }
    }
}

impl Api {
    /// Creates a client for `service`. Credentials are looked up when they are first needed. Must
    /// be called on a Tokio runtime.
    pub(super) fn new(service: Service, settings: &AwsSettings) -> Result<Self, RestOpenError> {
        let url = url(&settings.endpoint)?;
        check_static_credentials(settings)?;

        let client = HttpClient::new(ClientSettings {
            tls: TlsOptions {
                roots: settings.ca.clone().map_or(Roots::System, Roots::Only),
                ..TlsOptions::default()
            },
            status_of,
            ..ClientSettings::new(STORE, vec![url.clone()])
        })
        .map_err(|error| invalid_setting("endpoint", error))?;

        let authenticator = AwsAuthenticator::new(settings.credentials.as_ref(), &settings.region);
        Ok(Self {
            service,
            client: Arc::new(client),
            session: Session::new(STORE, authenticator),
            url,
            region: settings.region.clone(),
        })
    }
}

/// Checks that configured credentials are complete.
pub(super) fn check_static_credentials(settings: &AwsSettings) -> Result<(), RestOpenError> {
    if let Some(credentials) = &settings.credentials {
        let parts = [&credentials.access_key, &credentials.secret_key];
        if parts.iter().any(|part| part.expose().is_empty()) {
            let problem = "access key and secret key must both be set";
            return Err(invalid_setting("credentials", problem));
        }
    }
    Ok(())
}

/// Returns the URL of an AWS `service` in `region`.
pub(super) fn public_endpoint(service: &str, region: &str) -> String {
    let domain = match region.split('-').next() {
        Some("cn") => "amazonaws.com.cn",
        Some("eusc") => "amazonaws.eu",
        _ => "amazonaws.com",
    };
    format!("https://{service}.{region}.{domain}")
}

/// Parses the endpoint URL. The scheme defaults to HTTPS.
pub fn url(endpoint: &str) -> Result<Url, RestOpenError> {
    let endpoint = endpoint.trim();
    let text = if endpoint.contains("://") {
        endpoint.to_owned()
    } else {
        format!("https://{endpoint}")
    };

    let url = Url::parse(&text).ok().filter(|url| {
        let is_http = matches!(url.scheme(), "http" | "https") && url.has_host();
        // Reject a query or user name, which requests wouldn't include.
        is_http && url.query().is_none() && url.username().is_empty()
    });

    // Requests go to the path with a trailing slash, and the signature must cover the same path.
    let url = url.map(|mut url| {
        url.set_path(&format!("{}/", url.path().trim_end_matches('/')));
        url
    });

    // Don't quote an endpoint that may contain a password.
    let printable_endpoint = if text.contains('@') {
        "<redacted>"
    } else {
        endpoint
    };
    url.ok_or_else(|| {
        invalid_setting(
            "endpoint",
            format!("'{printable_endpoint}' is not a valid server address"),
        )
    })
}
