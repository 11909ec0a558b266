//! Opens the Vault keystore and validates its settings, so that configuration errors surface at
//! startup.

use std::sync::Arc;

use keswick_http_client::{ClientSettings, HttpClient, Redirects, Roots, Session, TlsOptions};
use keswick_keystore::remote::{NameLocks, RecentlyDeletedNames};
use keswick_keystore::rest::RestOpenError;
use reqwest::Url;

use super::VaultStore;
use super::api::{Api, STORE};
use super::config::{VaultAuthMethod, VaultConfig};
use super::engine::Engine;
use super::login::VaultAuthenticator;
use super::path::{KvVersion, Layout};
use super::progress::ReplicationProgress;
use super::transit::TransitKeyPaths;
use super::wire::status_of;

const SECTION: &str = "keystore.vault";

/// Builds the error for a wrong `setting`, whose path is relative to `keystore.vault`.
pub(super) fn setting_error(setting: &str, problem: impl Into<String>) -> RestOpenError {
    RestOpenError::new(SECTION, setting, problem)
}

pub(super) fn parent_segment_error(setting: &str) -> RestOpenError {
    setting_error(setting, "the path must not contain '..'")
}

impl VaultStore {
    /// Creates the keystore without contacting the service. Must be called on a Tokio runtime,
    /// which then runs the connections and background tasks.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if a setting is invalid. The error names the setting.
    pub fn new(config: VaultConfig) -> Result<Self, RestOpenError> {
        let version = KvVersion::parse(&config.version).ok_or_else(|| {
            let problem = format!("invalid engine API version '{}'", config.version);
            setting_error("version", problem)
        })?;
        let layout = Layout::new(version, &config.engine, &config.prefix)
            .ok_or_else(|| parent_segment_error("engine or prefix"))?;

        let transit = match &config.transit {
            None => None,
            Some(transit) => {
                let transit = TransitKeyPaths::new(transit);
                Some(transit.ok_or_else(|| parent_segment_error("transit"))?)
            }
        };

        let location = config.endpoints.join(", ");
        let auth_method = auth_section(&config.login);
        let engine = Engine::new(&config.engine, &layout);
        let api = Api::new(config)?;

        Ok(Self {
            location,
            auth_method,
            api,
            engine,
            layout,
            transit,
            locks: NameLocks::new(),
            deleted: RecentlyDeletedNames::default(),
        })
    }

    /// Logs in and checks that the K/V engine exists. Must succeed before the keystore is used.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if the service is unavailable or a setting is wrong. The error names the
    /// setting.
    pub async fn connect(&self) -> Result<(), RestOpenError> {
        let token = self
            .api
            .session
            .token()
            .await
            .map_err(|error| RestOpenError::login_failed(SECTION, self.auth_method, &error))?;
        self.engine.open(&self.api, &token).await
    }

    /// Creates the keystore and connects to its service.
    #[cfg(test)]
    pub async fn open(config: VaultConfig) -> Result<Self, RestOpenError> {
        let store = Self::new(config)?;
        store.connect().await.map(|()| store)
    }
}

impl Api {
    /// Creates the HTTP client and a session that logs in on first use. Must be called on a Tokio
    /// runtime.
    pub(super) fn new(config: VaultConfig) -> Result<Self, RestOpenError> {
        let client = Arc::new(client(&config)?);
        let method = auth_section(&config.login);
        let progress = Arc::new(ReplicationProgress::default());
        let authenticator = VaultAuthenticator::new(
            Arc::clone(&client),
            Arc::clone(&progress),
            config.login,
            &config.namespace,
        )
        .ok_or_else(|| parent_segment_error(method))?;

        Ok(Self {
            session: Session::new(STORE, authenticator),
            client,
            progress,
            namespace: config.namespace,
        })
    }
}

/// Returns the name of the configuration section with the credentials of `login`.
fn auth_section(login: &VaultAuthMethod) -> &'static str {
    match login {
        VaultAuthMethod::AppRole { .. } => "approle",
        VaultAuthMethod::Kubernetes { .. } => "kubernetes",
    }
}

fn client(config: &VaultConfig) -> Result<HttpClient, RestOpenError> {
    let mut addresses = Vec::new();
    for endpoint in &config.endpoints {
        addresses.push(address(endpoint)?);
    }
    if addresses.is_empty() {
        return Err(setting_error("endpoint", "no endpoint specified"));
    }

    let roots = match &config.ca {
        None => Roots::System,
        Some(path) => Roots::Only(path.clone()),
    };
    let client_certificate = config.client_certificate.clone();
    let settings = ClientSettings {
        tls: TlsOptions {
            roots,
            // The settings have the key first, and the HTTP client takes the certificate first.
            client_certificate: client_certificate.map(|(key, chain)| (chain, key)),
            server_name: None,
        },
        // A standby may redirect to the active node.
        redirects: Redirects::AnyHost,
        status_of,
        ..ClientSettings::new(STORE, addresses)
    };
    HttpClient::new(settings).map_err(|error| setting_error("tls", error.to_string()))
}

fn address(endpoint: &str) -> Result<Url, RestOpenError> {
    let url = Url::parse(endpoint.trim()).ok();
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host());

    // Don't show an endpoint that may contain a password.
    let printable_endpoint = if endpoint.contains('@') {
        "<redacted>"
    } else {
        endpoint
    };
    url.ok_or_else(|| {
        setting_error(
            "endpoint",
            format!("'{printable_endpoint}' is not a valid server URL"),
        )
    })
}
