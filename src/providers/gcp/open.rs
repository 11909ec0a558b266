//! Opens the GCP keystore and validates its settings, so that configuration errors surface at
//! startup.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use keswick_http_client::{ClientSettings, HttpClient, Request, Session};
use keswick_keystore::rest::{self, RestOpenError};
use parking_lot::Mutex;
use reqwest::Url;

use super::api::{Api, STORE, error_from_response};
use super::login::GcpAuthenticator;
use super::wire::{SecretList, Status, extract_error_message, status};
use super::{GcpSettings, GcpStore};

/// Public endpoint of Secret Manager.
const PUBLIC_ENDPOINT: &str = "https://secretmanager.googleapis.com";

const SECTION: &str = "keystore.gcp.secretmanager";

pub(super) fn setting_error(setting: &str, problem: impl ToString) -> RestOpenError {
    RestOpenError::new(SECTION, setting, problem.to_string())
}

impl GcpStore {
    /// Creates the keystore without contacting the service. Must be called on a Tokio runtime,
    /// which then runs the connections and background tasks.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if a setting is invalid. The error names the setting.
    pub fn new(settings: GcpSettings) -> Result<Self, RestOpenError> {
        let (api, startup_timeout) = Api::new(PUBLIC_ENDPOINT, &settings)?;
        Ok(Self {
            project: settings.project_id,
            locations: settings.locations,
            api,
            startup_timeout,
            unfinished: Mutex::default(),
        })
    }

    /// Logs in and checks that GCP accepts the credentials. Must succeed before the keystore is
    /// used.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if the service is unavailable or a setting is wrong. The error names the
    /// setting.
    pub async fn connect(&self) -> Result<(), RestOpenError> {
        rest::check_reachable(STORE, &self.api.client)
            .await
            .map_err(|error| {
                setting_error("endpoint", &error).transient_if(error.may_end_by_itself())
            })?;

        self.api
            .session
            .first_token(self.startup_timeout)
            .await
            .map_err(|error| {
                setting_error("credentials", &error).transient_if(error.may_end_by_itself())
            })?;

        self.check_credentials().await
    }

    /// Creates the keystore and connects to its service.
    #[cfg(test)]
    pub async fn open(config: GcpSettings) -> Result<Self, RestOpenError> {
        let store = Self::new(config)?;
        store.connect().await.map(|()| store)
    }

    /// Lists one secret to verify the credentials and the project. A missing list permission is
    /// only logged, because not every deployment needs it.
    async fn check_credentials(&self) -> Result<(), RestOpenError> {
        let path = format!("{}?pageSize=1", self.secrets_path());
        let response = self
            .api
            .call(Request::new(Method::GET, path))
            .await
            .map_err(|error| {
                setting_error("endpoint", &error).transient_if(error.may_end_by_itself())
            })?;

        let check_error = || error_from_response(&response, "check the credentials");
        match (response.status, status(&response)) {
            (200, _) if response.json::<SecretList>().is_ok() => Ok(()),
            (_, Some(Status::Unauthenticated)) => Err(setting_error("credentials", check_error())),
            (_, Some(Status::NotFound)) => Err(setting_error("project_id", check_error())),
            (_, Some(Status::PermissionDenied)) => {
                // GCP responds the same way for a wrong project and for a missing permission.
                tracing::warn!(
                    store = STORE,
                    error = %check_error(),
                    "credentials lack permission to list the project's secrets"
                );
                Ok(())
            }
            // An exhausted quota is temporary, and is no sign of a wrong setting.
            (429, _) => Ok(()),
            // GCP itself has rejected the request, whose only input is the project.
            (400..500, _) if extract_error_message(&response).is_some() => {
                Err(setting_error("project_id", check_error()))
            }
            _ => Err(setting_error("endpoint", check_error()).transient_if(response.status >= 500)),
        }
    }
}

impl Api {
    /// Creates a client for the configured endpoint, or else for `default_url`. Also returns how
    /// long startup should wait for the first login. Must be called on a Tokio runtime.
    pub(super) fn new(
        default_url: &str,
        settings: &GcpSettings,
    ) -> Result<(Self, Duration), RestOpenError> {
        let url = parse_endpoint(default_url, &settings.endpoint)?;
        let client = HttpClient::new(ClientSettings::new(STORE, vec![url]))
            .map_err(|error| setting_error("endpoint", error))?;

        let authenticator =
            GcpAuthenticator::new(settings).map_err(|error| setting_error("credentials", error))?;
        let startup_timeout = if authenticator.uses_metadata_server() {
            settings.ambient.startup_timeout
        } else {
            Duration::ZERO
        };

        let api = Self {
            quota_project: authenticator.quota_project.clone(),
            client: Arc::new(client),
            session: Session::new(STORE, authenticator),
        };
        Ok((api, startup_timeout))
    }
}

/// Parses `endpoint` as a URL. A bare host name implies HTTPS, and an empty string selects
/// `default_url`.
fn parse_endpoint(default_url: &str, endpoint: &str) -> Result<Url, RestOpenError> {
    let endpoint = endpoint.trim();
    let text = match endpoint {
        "" => default_url.to_owned(),
        url if url.contains("://") => url.to_owned(),
        host => format!("https://{host}"),
    };
    let url = Url::parse(&text).ok().filter(|url| {
        let is_http = matches!(url.scheme(), "http" | "https") && url.has_host();
        is_http && url.query().is_none() && url.username().is_empty()
    });

    // Don't show an endpoint that may contain a password.
    let printable_endpoint = if text.contains('@') {
        "<redacted>"
    } else {
        endpoint
    };
    url.ok_or_else(|| {
        setting_error(
            "endpoint",
            format!("'{printable_endpoint}' is not a valid server address"),
        )
    })
}
