//! Opens the Entrust keystore and validates its settings, so that configuration errors surface at
//! startup.

use std::sync::Arc;

use keswick_http_client::{Roots, Session};
use keswick_keystore::rest::{self, RestOpenError};

use super::login::EntrustAuthenticator;
use super::{EntrustConfig, EntrustStore, STORE};

const SECTION: &str = "keystore.entrust.keycontrol";

impl EntrustStore {
    /// Creates the keystore without contacting the service. Must be called on a Tokio runtime,
    /// which then runs the connections and background tasks.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if a setting is invalid. The error names the setting.
    pub fn new(config: EntrustConfig) -> Result<Self, RestOpenError> {
        let roots = config.ca.map_or(Roots::System, Roots::SystemAnd);
        let client = Arc::new(rest::client(STORE, SECTION, &config.endpoint, roots)?);
        let authenticator = EntrustAuthenticator::new(
            Arc::clone(&client),
            config.vault_id,
            config.username,
            config.password,
        );

        Ok(Self {
            location: config.endpoint,
            box_id: config.box_id,
            session: Session::new(STORE, authenticator),
            client,
        })
    }

    /// Logs in and checks that the box exists. Must succeed before the keystore is used.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if the service is unavailable or a setting is wrong. The error names the
    /// setting.
    pub async fn connect(&self) -> Result<(), RestOpenError> {
        if let Err(error) = self.session.token().await {
            let settings = "credentials or vault_id";
            return Err(RestOpenError::login_failed(SECTION, settings, &error));
        }

        self.check_box().await.map_err(|error| {
            let setting = if error.is_refusal() {
                "box_id"
            } else {
                "endpoint"
            };
            RestOpenError::new(SECTION, setting, error.to_string())
                .transient_if(error.may_end_by_itself())
        })
    }

    /// Creates the keystore and connects to its service.
    #[cfg(test)]
    pub async fn open(config: EntrustConfig) -> Result<Self, RestOpenError> {
        let store = Self::new(config)?;
        store.connect().await.map(|()| store)
    }
}
