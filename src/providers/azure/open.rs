//! Opens the keystore, so that configuration errors show up at startup instead of at the first
//! request.

use std::sync::Arc;
use std::time::Duration;

use keswick_http_client::{ClientSettings, HttpClient, Session};
use keswick_keystore::remote::NameLocks;
use keswick_keystore::rest::{self, RestOpenError};

use super::AzureStore;
use super::api::{Api, STORE};
use super::config::{AzureAuthMethod, AzureConfig, AzureEnvironment, AzureInternalSettings};
use super::credential::Credential;
use super::login::AzureAuthenticator;
use super::purges::Purges;

const SECTION: &str = "keystore.azure.keyvault";

impl AzureStore {
    /// Opens the keystore and logs in. As in MinIO KES, an unreachable or temporarily unavailable
    /// vault is not an error. The session's background task and the connections run on the caller's
    /// Tokio runtime.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] with the name of the setting that is wrong.
    pub async fn open(
        config: AzureConfig,
        environment: AzureEnvironment,
    ) -> Result<Self, RestOpenError> {
        Self::open_with_settings(config, AzureInternalSettings::new(environment)).await
    }

    pub(super) async fn open_with_settings(
        config: AzureConfig,
        internal_settings: AzureInternalSettings,
    ) -> Result<Self, RestOpenError> {
        let credential = credential(config.login, &internal_settings)?;
        let setting = credential.setting();
        let is_managed = matches!(credential, Credential::Managed { .. });
        let api = Api::new(&config.endpoint, credential, &internal_settings)?;

        // Wait for a managed identity token only if the vault is reachable.
        let startup_timeout =
            if is_managed && rest::check_reachable(STORE, &api.client).await.is_ok() {
                internal_settings.startup_timeout
            } else {
                Duration::ZERO
            };
        if let Err(error) = api.session.first_token(startup_timeout).await
            && !error.is_transient()
        {
            return Err(RestOpenError::login_failed(SECTION, setting, &error));
        }

        Ok(Self {
            location: config.endpoint,
            api: Arc::new(api),
            locks: NameLocks::new(),
            settle_time: internal_settings.settle_time,
            deletion_timeout: internal_settings.deletion_timeout,
            purges: Purges::new(internal_settings.purge_pause),
        })
    }
}

pub(super) fn invalid_setting(setting: &str, problem: impl Into<String>) -> RestOpenError {
    RestOpenError::new(SECTION, setting, problem)
}

/// Selects the credential to log in with.
pub(super) fn credential(
    login: AzureAuthMethod,
    internal_settings: &AzureInternalSettings,
) -> Result<Credential, RestOpenError> {
    Credential::resolve(login, &internal_settings.environment)
        .map_err(|(setting, problem)| invalid_setting(setting, problem))
}

impl Api {
    /// Creates a client for the vault at `endpoint`, which logs in when it first needs a token.
    /// Must be called on a Tokio runtime.
    pub(super) fn new(
        endpoint: &str,
        credential: Credential,
        internal_settings: &AzureInternalSettings,
    ) -> Result<Self, RestOpenError> {
        let vault = rest::address(SECTION, endpoint)?;
        if vault.path() != "/" {
            let problem = format!("'{endpoint}' must be the URL of a vault, without a path");
            return Err(invalid_setting("endpoint", problem));
        }

        let settings = ClientSettings {
            tls: internal_settings.tls.clone(),
            ..ClientSettings::new(STORE, vec![vault.clone()])
        };
        let client = HttpClient::new(settings)
            .map_err(|error| invalid_setting("endpoint", error.to_string()))?;
        let client = Arc::new(client);

        let authenticator = AzureAuthenticator::new(
            vault.clone(),
            Arc::clone(&client),
            credential,
            internal_settings,
        );

        Ok(Self {
            vault,
            client,
            session: Session::new(STORE, authenticator),
        })
    }
}
