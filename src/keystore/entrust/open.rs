//! Opens the Entrust keystore and validates its settings, so that configuration errors surface at startup.

use std::sync::Arc;

use super::login::EntrustAuthenticator;
use super::{EntrustConfig, EntrustStore, STORE};
use crate::keystore::remote::{Roots, Session};
use crate::keystore::rest::{self, RestOpenError};

const SECTION: &str = "keystore.entrust.keycontrol";

impl EntrustStore {
    /// Logs in and checks that the box exists. Must be called on a Tokio runtime, which then runs the connections and
    /// the session's background task.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if the server is unreachable or a setting is wrong. The error names the setting.
    pub async fn open(config: EntrustConfig) -> Result<Self, RestOpenError> {
        let roots = config.ca.map_or(Roots::System, Roots::SystemAnd);
        let client = Arc::new(rest::client(STORE, SECTION, &config.endpoint, roots)?);
        let log_in = EntrustAuthenticator::new(
            Arc::clone(&client),
            config.vault_id,
            config.username,
            config.password,
        );
        let store = Self {
            location: config.endpoint,
            box_id: config.box_id,
            session: Session::new(STORE, log_in),
            client,
        };
        if let Err(error) = store.session.token().await {
            let settings = "credentials or vault_id";
            return Err(RestOpenError::login_failed(SECTION, settings, &error));
        }
        match store.check_box().await {
            Ok(()) => Ok(store),
            Err(error) => {
                let setting = if error.is_refusal() {
                    "box_id"
                } else {
                    "endpoint"
                };
                Err(RestOpenError::new(SECTION, setting, error.to_string()))
            }
        }
    }
}
