//! Connects to the [central server](crate::kes::KesStore) and validates the settings, so that
//! configuration errors surface at startup.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keswick_base::identity::Identity;
use keswick_base::os::os_error;
use keswick_base::os::system;
use keswick_base::tasks::published::Published;
use keswick_crypto::tls::{certificate, pem};
use keswick_http_client::tls::Credentials;
use keswick_http_client::{
    ClientSettings, HttpClient, REMOTE_REQUESTS_MAX, RemoteError, Roots, SetUpError, TlsOptions,
};
use zeroize::Zeroizing;

use super::endpoints::{FAIL_BACK_INTERVAL, is_ready};
use super::server_checks::ServerChecks;
use super::{KesAuthMethod, KesConfig, KesStore, KesStoreInner, STORE, error_mapping};
use crate::StoreError;
use crate::remote::IntoStoreError as _;
use crate::rest::{self, RestOpenError};

const SECTION: &str = "keystore.kes";

/// Maximum number of concurrent requests to the central servers. It is higher than for other
/// keystores, because each request of a client is forwarded.
const CENTRAL_REQUESTS_MAX: usize = 512;

impl KesStore {
    /// Checks that a central server is ready and accepts this server's identity. Must succeed
    /// before the keystore is used.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if the service is unavailable or a setting is wrong. The error names the
    /// setting.
    pub async fn connect(&self) -> Result<(), RestOpenError> {
        self.check().await?;

        // Check the other central servers in the background. Waiting for one that doesn't respond
        // would delay the start.
        self.start_server_checks_if_due();
        Ok(())
    }

    /// Creates the keystore and connects to its service.
    #[cfg(any(test, feature = "test-util"))]
    pub async fn open(config: KesConfig) -> Result<Self, RestOpenError> {
        let store = Self::new(&config)?;
        store.connect().await.map(|()| store)
    }

    /// Creates the keystore without contacting the service. Must be called on a Tokio runtime,
    /// which then runs the connections and background tasks.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if a setting is invalid. The error names the setting.
    pub fn new(config: &KesConfig) -> Result<Self, RestOpenError> {
        let mut addresses = Vec::new();
        for endpoint in &config.endpoints {
            addresses.push(rest::address(SECTION, &to_https_url(endpoint)?)?);
        }

        let identity = config.login.identity()?;
        let credentials_setting = match &config.login {
            KesAuthMethod::ApiKey(_) => "credentials.key",
            KesAuthMethod::Certificate { .. } => "tls.cert",
        };

        let client = client(config, &identity, ClientSettings::new(STORE, addresses))
            .map_err(|error| setting_error("tls", error.to_string()))?;

        Ok(Self {
            transit: None,
            shared: Arc::new(KesStoreInner {
                location: config.endpoints.join(", "),
                client,
                identity,
                credentials_setting,
                is_sidecar: config.is_sidecar,
                cluster_id: Published::new(None),
                denied_aliases: Published::new(HashMap::new()),
                checks: ServerChecks::default(),
                fail_back_interval: FAIL_BACK_INTERVAL,
            }),
        })
    }

    /// Checks that the central server is ready, and returns the latency of the check. Also records
    /// the ID of the central cluster, and may start a background check of all central servers.
    pub(super) async fn probe(&self) -> Result<Duration, StoreError> {
        self.start_server_checks_if_due();

        let began = Instant::now();
        let probe = async || {
            let request = self.readiness_request()?;
            self.shared
                .client
                .probe_addresses(&request, is_ready)
                .await
                .map_err(|error| error.into_store(STORE))
        };

        let mut response = probe().await?;
        // This status means that the server belongs to another cluster than the known one. If all
        // servers do, `compare_clusters` switches to that cluster and returns true, so a second
        // probe can succeed.
        if response.status == error_mapping::MISDIRECTED && self.compare_clusters().await {
            response = probe().await?;
        }
        self.record_cluster_id(&response);

        if is_ready(&response) {
            Ok(began.elapsed())
        } else {
            Err(error_mapping::not_ready(&response, &self.shared.identity))
        }
    }

    /// Checks at startup that a central server can at least decrypt, which a server without a
    /// quorum may still do. Records the ID of the central cluster.
    async fn check(&self) -> Result<(), RestOpenError> {
        let client = &self.shared.client;
        let endpoint_error = |error: StoreError| setting_error("endpoint", error.to_string());
        let request = self.decrypt_readiness_request().map_err(endpoint_error)?;
        let response = client
            .probe_addresses_with_retries(&request, |response| response.status == 200)
            .await;
        let response = match response {
            Ok(response) => response,
            Err(error) => return Err(self.no_response_error(&error).await),
        };

        if response.status == 200 {
            self.record_cluster_id(&response);
            return Ok(());
        }

        if error_mapping::is_not_allowed(&response) {
            let route = request.path.trim_end_matches("?decrypt");
            let problem = format!(
                "access denied by the central server for identity {}: HTTP {}: {}; assign this \
                 identity a policy there that allows {route} and the key routes",
                self.shared.identity,
                response.status,
                error_mapping::message(&response)
            );
            let error = setting_error(self.shared.credentials_setting, problem);
            // The identity of a sidecar's application may be denied only for a while, such as
            // during a restore of the central cluster.
            return Err(error.transient_if(self.shared.is_sidecar));
        }

        let error = error_mapping::not_ready(&response, &self.shared.identity);
        Err(setting_error("endpoint", error.to_string()).transient_if(response.status >= 500))
    }

    /// Returns an error that names each failing central server. `last_error` is from one of them.
    async fn no_response_error(&self, last_error: &RemoteError) -> RestOpenError {
        // Ignore a timeout: the message then says which servers have not responded yet.
        let _ = tokio::time::timeout(Duration::from_secs(1), self.check_servers()).await;

        let text = match &self.server_problems()[..] {
            // Unless several servers have a problem, `last_error` is enough.
            [] | [_] => last_error.to_string(),
            problems => problems.join("; "),
        };
        setting_error("endpoint", text).transient_if(last_error.may_end_by_itself())
    }
}

impl KesAuthMethod {
    /// Returns the identity of the credentials.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if the certificate file is unusable.
    pub fn identity(&self) -> Result<Identity, RestOpenError> {
        match self {
            Self::ApiKey(key) => Ok(key.identity()),
            Self::Certificate { certificate, .. } => identity_of(certificate),
        }
    }
}

/// Returns the limit for concurrent requests. Each one needs a connection, so they get at most a
/// quarter of the open files.
fn requests_max() -> usize {
    let open_files_max = system::open_files_limit()
        .and_then(|limit| usize::try_from(limit).ok())
        .unwrap_or(usize::MAX);
    (open_files_max / 4).clamp(REMOTE_REQUESTS_MAX, CENTRAL_REQUESTS_MAX)
}

/// Adds `https://` to an endpoint without a scheme. Rejects other schemes, because authentication
/// needs a TLS client certificate.
fn to_https_url(endpoint: &str) -> Result<String, RestOpenError> {
    match endpoint.split_once("://") {
        None => Ok(format!("https://{endpoint}")),
        Some(("https", _)) => Ok(endpoint.to_owned()),
        Some((scheme, _)) => {
            let problem = format!("'{scheme}' cannot be used: KES servers use https only");
            Err(setting_error("endpoint", problem))
        }
    }
}

fn client(
    config: &KesConfig,
    identity: &Identity,
    settings: ClientSettings,
) -> Result<HttpClient, SetUpError> {
    let credentials = match config.login.clone() {
        KesAuthMethod::ApiKey(key) => Credentials::ApiKey(key),
        KesAuthMethod::Certificate { certificate, key } => Credentials::Files {
            chain: certificate,
            key,
            // New connections read the files again if they have changed. A sidecar acts for its
            // application, so its files must keep the same identity.
            identity: config.is_sidecar.then(|| identity.clone()),
        },
    };
    let settings = ClientSettings {
        tls: TlsOptions {
            roots: config.ca.clone().map_or(Roots::System, Roots::Only),
            // The client certificate comes from `credentials` instead.
            ..TlsOptions::default()
        },
        status_of: error_mapping::status_of,
        failure_of: error_mapping::failure_of,
        requests_max: requests_max(),
        ..settings
    };

    HttpClient::with_credentials(settings, credentials)
}

/// Returns the identity of the certificate in the PEM file `path`.
fn identity_of(path: &Path) -> Result<Identity, RestOpenError> {
    let certificate_error = |problem: String| setting_error("tls.cert", problem);
    let text = std::fs::read(path)
        .map(Zeroizing::new)
        .map_err(|error| certificate_error(os_error::describe("open", path, &error)))?;
    let chain = pem::certificates(&text)
        .map_err(|error| certificate_error(format!("'{}': {error}", path.display())))?;

    let leaf_identity = chain.first().map(|leaf| certificate::identity_of(leaf));
    match leaf_identity {
        Some(Ok(identity)) => Ok(identity),
        Some(Err(error)) => Err(certificate_error(format!("'{}': {error}", path.display()))),
        None => Err(certificate_error(format!(
            "'{}' contains no certificate",
            path.display()
        ))),
    }
}

pub(super) fn setting_error(setting: &str, problem: impl Into<String>) -> RestOpenError {
    RestOpenError::new(SECTION, setting, problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_always_use_https() {
        let url = |endpoint: &str| to_https_url(endpoint).map_err(|error| error.to_string());
        assert_eq!(url("kes:7373").as_deref(), Ok("https://kes:7373"));
        assert_eq!(url("https://kes:7373").as_deref(), Ok("https://kes:7373"));
        let refused = url("http://kes:7373").expect_err("plain HTTP");
        assert!(
            refused.starts_with("keystore.kes.endpoint: 'http'"),
            "{refused}"
        );
    }
}
