//! Settings of the Azure keystore, from the configuration file and the environment.

use std::path::PathBuf;
use std::time::Duration;

use keswick_base::secret::SecretString;
use keswick_http_client::TlsOptions;

use crate::limits::AZURE_CREATE_SETTLE_TIME;

/// How long to wait for Azure to finish a deletion when the name of the key is reused. The whole
/// operation must fit into `STORE_CALL_TIMEOUT`.
const AZURE_DELETION_TIME_MAX: Duration = Duration::from_secs(10);

/// Interval between background attempts to purge an Azure key whose deletion is slow.
const AZURE_PURGE_PAUSE: Duration = Duration::from_secs(5);

/// How long startup waits for a managed identity token. During an update, Azure's metadata service
/// responds with HTTP 410 for up to 70 seconds.
const AZURE_METADATA_STARTUP_TIMEOUT: Duration = Duration::from_secs(75);

/// Settings of `keystore.azure.keyvault`.
#[derive(Clone)]
pub struct AzureConfig {
    /// URL of the vault.
    pub endpoint: String,
    /// How to log in.
    pub login: AzureAuthMethod,
}

/// How to log in to Azure.
#[derive(Clone)]
pub enum AzureAuthMethod {
    /// Use the credentials that the environment provides.
    Ambient,
    /// Log in as an application with a client secret.
    Client {
        /// Tenant ID.
        tenant_id: String,
        /// Client ID of the application.
        client_id: String,
        /// Client secret of the application.
        client_secret: SecretString,
    },
    /// Use a managed identity.
    ManagedIdentity {
        /// Client ID of the managed identity.
        client_id: String,
    },
}

/// The environment variables that Azure's own tools read.
#[derive(Default)]
pub struct AzureEnvironment {
    /// `AZURE_AUTHORITY_HOST`: overrides the login host from the vault's authentication challenge.
    pub authority_host: Option<String>,
    /// `AZURE_TENANT_ID`.
    pub tenant_id: Option<String>,
    /// `AZURE_CLIENT_ID`.
    pub client_id: Option<String>,
    /// `AZURE_CLIENT_SECRET`.
    pub client_secret: Option<SecretString>,
    /// `AZURE_FEDERATED_TOKEN_FILE`: file with a Kubernetes service account token, which is rotated
    /// often.
    pub federated_token_file: Option<PathBuf>,
    /// `IDENTITY_ENDPOINT` and `IDENTITY_HEADER`: the managed identity endpoint of App Service and
    /// similar platforms.
    pub identity_service: Option<(String, SecretString)>,
    /// Name of the hosting platform, such as Service Fabric, if its managed identity mechanism is
    /// not supported.
    pub identity_host: Option<&'static str>,
    /// Whether `AZURE_CLIENT_CERTIFICATE_PATH` is set. Login with a certificate is not supported.
    pub has_client_certificate: bool,
    /// `AZURE_POD_IDENTITY_AUTHORITY_HOST`: overrides the address of the instance metadata service.
    pub metadata_host: Option<String>,
}

impl AzureEnvironment {
    /// Reads the variables with `lookup`.
    pub fn read(lookup: impl Fn(&str) -> Option<String>) -> Self {
        let lookup = |name: &str| lookup(name).filter(|value| !value.is_empty());
        let secret = |name: &str| lookup(name).map(SecretString::new);
        let has = |name: &str| lookup(name).is_some();

        Self {
            authority_host: lookup("AZURE_AUTHORITY_HOST"),
            tenant_id: lookup("AZURE_TENANT_ID"),
            client_id: lookup("AZURE_CLIENT_ID"),
            client_secret: secret("AZURE_CLIENT_SECRET"),
            federated_token_file: lookup("AZURE_FEDERATED_TOKEN_FILE").map(PathBuf::from),
            identity_service: lookup("IDENTITY_ENDPOINT").zip(secret("IDENTITY_HEADER")),
            identity_host: match (has("IDENTITY_ENDPOINT"), has("IDENTITY_HEADER")) {
                (true, true) if has("IDENTITY_SERVER_THUMBPRINT") => Some("Service Fabric"),
                (true, false) if has("IMDS_ENDPOINT") => Some("Azure Arc"),
                _ => None,
            },
            has_client_certificate: has("AZURE_CLIENT_CERTIFICATE_PATH"),
            metadata_host: lookup("AZURE_POD_IDENTITY_AUTHORITY_HOST"),
        }
    }
}

/// Internal settings that are not part of the configuration file.
pub(super) struct AzureInternalSettings {
    pub(super) tls: TlsOptions,
    pub(super) environment: AzureEnvironment,
    /// How long to wait after a write, so that no later write can get the same creation time. See
    /// [`AZURE_CREATE_SETTLE_TIME`].
    pub(super) settle_time: Duration,
    /// How long to wait for the service to finish a deletion.
    pub(super) deletion_timeout: Duration,
    /// Pause between background attempts to purge a deleted secret.
    pub(super) purge_pause: Duration,
    /// How long startup waits for a managed identity token.
    pub(super) startup_timeout: Duration,
}

impl AzureInternalSettings {
    pub(super) fn new(environment: AzureEnvironment) -> Self {
        Self {
            tls: TlsOptions::default(),
            environment,
            settle_time: AZURE_CREATE_SETTLE_TIME,
            deletion_timeout: AZURE_DELETION_TIME_MAX,
            purge_pause: AZURE_PURGE_PAUSE,
            startup_timeout: AZURE_METADATA_STARTUP_TIMEOUT,
        }
    }
}
