//! Opens the Fortanix keystore and validates its settings, so that configuration errors surface at
//! startup.

use http::Method;
use http::header::AUTHORIZATION;
use keswick_base::secret::SecretString;
use keswick_http_client::{RemoteError, RemoteResponse, Request, RetryPolicy, Roots};
use keswick_keystore::rest::{self, RestOpenError};
use zeroize::Zeroizing;

use super::wire::{LoginResponse, extract_error_message};
use super::{FortanixConfig, FortanixStore, STORE};

const SECTION: &str = "keystore.fortanix.sdkms";

impl FortanixStore {
    /// Creates the keystore without contacting the service. Must be called on a Tokio runtime,
    /// which then runs the connections and background tasks.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if a setting is invalid. The error names the setting.
    pub fn new(config: FortanixConfig) -> Result<Self, RestOpenError> {
        let roots = config.ca.map_or(Roots::System, Roots::Only);
        let client = rest::client(STORE, SECTION, &config.endpoint, roots)?;
        let authorization = format!("Basic {}", config.api_key.expose());

        Ok(Self {
            location: config.endpoint,
            client,
            authorization: SecretString::new(authorization),
            group_id: config.group_id,
        })
    }

    /// Checks that the server is reachable and accepts the API key. Must succeed before the
    /// keystore is used.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if the service is unavailable or a setting is wrong. The error names the
    /// setting.
    pub async fn connect(&self) -> Result<(), RestOpenError> {
        let failed =
            |error: RemoteError| RestOpenError::login_failed(SECTION, "credentials.key", &error);
        self.check_health().await.map_err(failed)?;
        self.check_key().await.map_err(failed)
    }

    /// Creates the keystore and connects to its service.
    #[cfg(test)]
    pub async fn open(config: FortanixConfig) -> Result<Self, RestOpenError> {
        let store = Self::new(config)?;
        store.connect().await.map(|()| store)
    }

    async fn check_health(&self) -> Result<(), RemoteError> {
        let response = self
            .call(Request::new(Method::GET, "/sys/v1/health"))
            .await?;
        match response.status {
            204 => Ok(()),
            // These statuses indicate a wrong endpoint, not a wrong API key.
            400 | 404 | 405 => Err(RemoteError::Malformed(format!(
                "the server has no SDKMS health endpoint (HTTP {})",
                response.status
            ))),
            _ => Err(response.refused("health check", extract_error_message)),
        }
    }

    /// Verifies the API key by creating and terminating a session. SDKMS offers no other way to
    /// check it.
    async fn check_key(&self) -> Result<(), RemoteError> {
        let request =
            Request::new(Method::POST, "/sys/v1/session/auth").retry_policy(RetryPolicy::Always);
        let response = self.call(request).await?;
        if response.status != 200 {
            return Err(response.refused("create a session", extract_error_message));
        }

        let session: LoginResponse = response.json()?;
        let bearer = Zeroizing::new(format!("Bearer {}", session.access_token.0.expose()));
        let request = Request::new(Method::POST, "/sys/v1/session/terminate")
            .retry_policy(RetryPolicy::Always)
            .secret_header(AUTHORIZATION, &bearer)?;

        let response: RemoteResponse = self.client.send(&request).await?;
        match response.status {
            204 => Ok(()),
            // This was a retry, and an earlier attempt has already ended the session.
            401 | 404 if response.may_have_been_done => Ok(()),
            _ => Err(response.refused("end a session", extract_error_message)),
        }
    }
}
