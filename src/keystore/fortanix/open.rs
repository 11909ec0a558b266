//! Opens the Fortanix keystore and validates its settings, so that configuration errors surface at startup.

use http::Method;
use http::header::AUTHORIZATION;
use zeroize::Zeroizing;

use super::wire::{LoginResponse, extract_error_message};
use super::{FortanixConfig, FortanixStore, STORE};
use crate::base::secret::SecretString;
use crate::keystore::remote::{RemoteError, RemoteResponse, Request, RetryPolicy, Roots};
use crate::keystore::rest::{self, RestOpenError};

const SECTION: &str = "keystore.fortanix.sdkms";

impl FortanixStore {
    /// Opens the keystore, and checks that the server is reachable and accepts the API key.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if the server is unreachable or a setting is wrong. The error names the setting.
    pub async fn open(config: FortanixConfig) -> Result<Self, RestOpenError> {
        let roots = config.ca.map_or(Roots::System, Roots::Only);
        let client = rest::client(STORE, SECTION, &config.endpoint, roots)?;
        let authorization = format!("Basic {}", config.api_key.expose());
        let store = Self {
            location: config.endpoint,
            client,
            authorization: SecretString::new(authorization),
            group_id: config.group_id,
        };
        let failed =
            |error: RemoteError| RestOpenError::login_failed(SECTION, "credentials.key", &error);
        store.check_health().await.map_err(failed)?;
        store.check_key().await.map_err(failed)?;
        Ok(store)
    }

    async fn check_health(&self) -> Result<(), RemoteError> {
        let answer = self
            .call(Request::new(Method::GET, "/sys/v1/health"))
            .await?;
        match answer.status {
            204 => Ok(()),
            // These statuses indicate a wrong endpoint, not a wrong API key.
            400 | 404 | 405 => Err(RemoteError::Malformed(format!(
                "the server has no SDKMS health endpoint (HTTP {})",
                answer.status
            ))),
            _ => Err(answer.refused("health check", extract_error_message)),
        }
    }

    /// Verifies the API key by creating and terminating a session. SDKMS offers no other way to check it.
    async fn check_key(&self) -> Result<(), RemoteError> {
        let request =
            Request::new(Method::POST, "/sys/v1/session/auth").retry_policy(RetryPolicy::Always);
        let answer = self.call(request).await?;
        if answer.status != 200 {
            return Err(answer.refused("create a session", extract_error_message));
        }
        let session: LoginResponse = answer.json()?;
        let bearer = Zeroizing::new(format!("Bearer {}", session.access_token.0.expose()));
        let request = Request::new(Method::POST, "/sys/v1/session/terminate")
            .retry_policy(RetryPolicy::Always)
            .secret_header(AUTHORIZATION, &bearer)?;
        let answer: RemoteResponse = self.client.send(&request).await?;
        match answer.status {
            204 => Ok(()),
            // This was a retry, and an earlier attempt has already ended the session.
            401 | 404 if answer.may_have_been_done => Ok(()),
            _ => Err(answer.refused("end a session", extract_error_message)),
        }
    }
}
