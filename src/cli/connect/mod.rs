//! Builds a client from environment variables, which select the server and the credentials.
//!
//! If a setting has several variables, the first one that is set wins, even if it is empty. MinIO
//! KES behaves the same way, and scripts clear a setting by setting its variable to the empty
//! string.

pub(crate) mod dev_trust;
pub(crate) mod sidecar;

use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use keswick_base::identity::Identity;
use keswick_base::os::files::{self};
use keswick_base::text::user_input;
use keswick_client::{Client, ClientConfig, Credentials, TrustedServerCertificates};
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::tls::certificate::{self};
use keswick_crypto::tls::pem::{self, PemError};
use keswick_deployment::api_key_file::read_api_key;
use keswick_deployment::environment_file::{CERT_FILE, KEY_FILE};
use rustls_pki_types::CertificateDer;

use super::args::ConnectionFlags;
use super::failure::{API_KEY_FILE, ConnectError, Failure};
use super::terminal::output::print_labeled_error;
use super::terminal::password;
use super::terminal::progress::{PROGRESS_LINE, slow_server_notices};

const SERVER: [&str; 3] = ["MINIO_KES_SERVER", "KES_SERVER", "MINIO_KMS_KES_ENDPOINT"];
const API_KEY: [&str; 3] = ["MINIO_KES_API_KEY", "KES_API_KEY", "MINIO_KMS_KES_API_KEY"];

/// Variable that names the certificates to trust. Unlike `SSL_CERT_FILE`, it affects no other
/// program.
pub(crate) const CA_FILE: &str = "KES_CA_FILE";

/// Endpoint that is used if no server is configured.
const DEFAULT_SERVER: &str = "127.0.0.1:7373";

/// The first client that the command has built. [`used_identity`] and
/// [`has_used_development_server`] read it, so that their callers need no client.
static FIRST_CLIENT: OnceLock<ClientRecord> = OnceLock::new();

/// Records with which identity a client contacts which servers.
struct ClientRecord {
    /// Identity of the client's credentials, or `None` if it is unknown.
    identity: Option<Identity>,
    endpoints: Vec<String>,
}

/// Flag values that take precedence over the environment.
#[derive(Default)]
struct ConnectionFlagOverrides<'a> {
    server: Option<&'a str>,
    api_key: Option<&'a str>,
}

/// A client, with its endpoints formatted for display.
pub(crate) struct Connection {
    pub(crate) client: Client,
    /// Endpoints as `host:port`, without a scheme.
    pub(crate) endpoints: Vec<String>,
}

/// Builds a client from flags and the environment.
pub(crate) fn connect(flags: &ConnectionFlags) -> Result<Connection, Failure> {
    connect_with_api_key(flags, None)
}

/// Builds a client like [`connect`]. An `api_key` takes precedence over the one in the environment.
pub(crate) fn connect_with_api_key(
    flags: &ConnectionFlags,
    api_key: Option<&str>,
) -> Result<Connection, Failure> {
    let settings = Settings::from_environment(flags, api_key);
    connection(flags, &settings, settings.credentials()?)
}

/// Builds a client like [`connect`] that has the identity of `key`.
pub(crate) fn connect_as(flags: &ConnectionFlags, key: ApiKey) -> Result<Client, Failure> {
    let settings = Settings::from_environment(flags, None);
    Ok(connection(flags, &settings, Credentials::ApiKey(key))?.client)
}

/// Builds a client like [`connect`] for a process that runs for months.
///
/// The client gets the paths of the certificate and the private key instead of their content, so
/// that it picks up a renewed certificate. An encrypted private key is read only once, because it
/// needs a password.
pub(crate) fn connect_for_service(flags: &ConnectionFlags) -> Result<Connection, Failure> {
    let settings = Settings::from_environment(flags, None);
    let credentials = match settings.credentials()? {
        Credentials::Certificate { .. } if !settings.needs_password() => Credentials::Files {
            chain: settings.cert_file.clone(),
            key: settings.key_file.clone(),
            identity: None,
        },
        credentials => credentials,
    };
    connection(flags, &settings, credentials)
}

/// Builds a client like [`connect`]. Returns `None` if that fails, or would prompt for a password.
pub(crate) fn connect_without_prompt(flags: &ConnectionFlags) -> Option<Client> {
    if Settings::from_environment(flags, None).needs_password() {
        return None;
    }
    Some(connect(flags).ok()?.client)
}

/// Builds a client like [`connect`], for requests that need no permission. A client always has
/// credentials, so this uses a random API key if none are configured.
pub(crate) fn connect_with_optional_credentials(
    flags: &ConnectionFlags,
) -> Result<Connection, Failure> {
    let settings = Settings::from_environment(flags, None);
    let credentials = match settings.credentials() {
        Err(ConnectError::NoCredentials) => {
            Credentials::ApiKey(ApiKey::generate().map_err(ConnectError::from)?)
        }
        credentials => credentials?,
    };
    connection(flags, &settings, credentials)
}

/// Returns the credentials in the environment, or `None` if there are none that work without a
/// password.
pub(crate) fn credentials_without_prompt() -> Option<Credentials> {
    let settings = Settings::from_environment(&ConnectionFlags::default(), None);
    if settings.needs_password() {
        return None;
    }
    settings.credentials().ok()
}

/// Returns the API key in the environment.
///
/// # Errors
///
/// [`ConnectError`] if the API key is missing or malformed.
pub(crate) fn api_key_from_environment() -> Result<ApiKey, ConnectError> {
    let settings = Settings::from_environment(&ConnectionFlags::default(), None);
    match user_input::trim_input(&settings.api_key) {
        "" => settings.api_key_from_file(),
        text => parse_api_key(text),
    }
}

/// Returns the file or directory with the trusted certificates, or `None` if the system's
/// certificates are trusted.
pub(crate) fn ca_file() -> Option<PathBuf> {
    let file = std::env::var(CA_FILE).unwrap_or_default();
    let file = user_input::trim_input(&file);
    (!file.is_empty()).then(|| file.into())
}

/// Returns the identity with which the command has contacted a server, or `None` if that is
/// unknown.
pub(crate) fn used_identity() -> Option<&'static Identity> {
    FIRST_CLIENT.get()?.identity.as_ref()
}

/// Returns whether the command has contacted this user's development server.
pub(crate) fn has_used_development_server() -> bool {
    let Some(client) = FIRST_CLIENT.get() else {
        return false;
    };
    let is_development_server = |endpoint: &String| dev_trust::certificate_for(endpoint).is_some();
    ca_file().is_none() && client.endpoints.iter().any(is_development_server)
}

/// Builds the client. If it is the command's first one, also records it in [`FIRST_CLIENT`].
fn connection(
    flags: &ConnectionFlags,
    settings: &Settings,
    credentials: Credentials,
) -> Result<Connection, Failure> {
    let identity = match &credentials {
        Credentials::ApiKey(key) => Some(key.identity()),
        Credentials::Certificate { chain, .. } => chain
            .first()
            .and_then(|first| certificate::identity_of(first).ok()),
        _ => None,
    };
    let endpoints = settings.endpoints();
    FIRST_CLIENT.get_or_init(|| ClientRecord {
        identity,
        endpoints: endpoints.clone(),
    });

    let config = ClientConfig {
        trust: trust(flags, &endpoints),
        endpoints: endpoints
            .iter()
            .map(|endpoint| format!("https://{endpoint}"))
            .collect(),
        credentials,
    };

    let mut client = Client::new(config)
        .map_err(ConnectError::from)?
        .with_progress(PROGRESS_LINE);
    if io::stderr().is_terminal() {
        client = client.on_slow_response(slow_server_notices());
    }
    Ok(Connection { client, endpoints })
}

/// Chooses how to verify server certificates. Without `--insecure` and `KES_CA_FILE`, the client
/// trusts the system's certificates, and also those of this user's development server and of
/// MinIO's [sidecar](keswick_keystore::kes::KesStore).
fn trust(flags: &ConnectionFlags, endpoints: &[String]) -> TrustedServerCertificates {
    if flags.insecure {
        return TrustedServerCertificates::Insecure;
    }
    if let Some(file) = ca_file() {
        return TrustedServerCertificates::File(file);
    }

    let certificates = endpoints
        .iter()
        .filter_map(|endpoint| dev_trust::certificate_for(endpoint));
    let minio_certificates = certificates_of_minio().unwrap_or_default();
    TrustedServerCertificates::Pinned(certificates.chain(minio_certificates).collect())
}

/// Returns the certificates that a MinIO with this environment trusts, such as that of its sidecar.
/// Returns `None` if the environment names no readable file.
fn certificates_of_minio() -> Option<Vec<CertificateDer<'static>>> {
    let path = std::env::var_os("MINIO_KMS_KES_CAPATH")?;
    pem::certificates(files::read(Path::new(&path)).ok()?.expose()).ok()
}

/// Unvalidated connection settings from flags and the environment.
///
/// An empty value counts as missing. However, a variable that is set to the empty string still
/// overrides the older variables for the same setting.
struct Settings {
    server: Option<String>,
    api_key: String,
    api_key_file: Option<PathBuf>,
    key_file: PathBuf,
    cert_file: PathBuf,
}

impl Settings {
    fn from_environment(flags: &ConnectionFlags, api_key: Option<&str>) -> Self {
        let server = flags.server.as_deref();
        Self::read(
            &|name| std::env::var_os(name),
            &ConnectionFlagOverrides { server, api_key },
        )
    }

    fn read(
        env: &dyn Fn(&str) -> Option<OsString>,
        overrides: &ConnectionFlagOverrides<'_>,
    ) -> Self {
        let first_set = |names: [&str; 3]| names.iter().find_map(|name| env(name));
        let text = |names| first_set(names).map(|value| value.to_string_lossy().into_owned());
        let path = |names| match first_set(names).map(OsString::into_string) {
            Some(Ok(path)) => PathBuf::from(user_input::trim_input(&path)),
            // A path that is not UTF-8 can't be trimmed, and is used as it is.
            Some(Err(path)) => PathBuf::from(path),
            None => PathBuf::new(),
        };
        let non_empty =
            |value: Option<&str>| value.filter(|value| !value.is_empty()).map(str::to_owned);

        Self {
            server: non_empty(overrides.server).or_else(|| text(SERVER)),
            api_key: non_empty(overrides.api_key)
                .or_else(|| text(API_KEY))
                .unwrap_or_default(),
            api_key_file: env(API_KEY_FILE)
                .filter(|path| !path.is_empty())
                .map(PathBuf::from),
            key_file: path(KEY_FILE),
            cert_file: path(CERT_FILE),
        }
    }

    /// Returns the endpoints without their scheme. If the variable is set but names no server,
    /// returns one empty endpoint, which the client rejects. The default server is not used then.
    fn endpoints(&self) -> Vec<String> {
        let list = self.server.as_deref().unwrap_or(DEFAULT_SERVER);
        let endpoints: Vec<_> = user_input::split_list(list)
            .map(keswick_client::without_scheme)
            .map(str::to_owned)
            .collect();
        if endpoints.is_empty() {
            vec![String::new()]
        } else {
            endpoints
        }
    }

    /// Returns whether the private key file is encrypted. A missing or unreadable file is not.
    fn needs_password(&self) -> bool {
        files::read(&self.key_file).is_ok_and(|key| pem::is_encrypted(key.expose()))
    }

    fn api_key_from_file(&self) -> Result<ApiKey, ConnectError> {
        let path = self
            .api_key_file
            .as_deref()
            .ok_or(ConnectError::NoCredentials)?;
        read_api_key(path).map_err(|error| ConnectError::ApiKeyFile(error.into()))
    }

    fn credentials(&self) -> Result<Credentials, ConnectError> {
        let api_key = user_input::trim_input(&self.api_key);
        let has_api_key = !api_key.is_empty();
        let has_key_file = !self.key_file.as_os_str().is_empty();
        let has_cert_file = !self.cert_file.as_os_str().is_empty();
        match (has_api_key, has_key_file, has_cert_file) {
            (false, false, false) => self.api_key_from_file().map(Credentials::ApiKey),
            (true, true, _) => Err(ConnectError::ApiKeyAndKeyFile),
            (true, false, true) => Err(ConnectError::ApiKeyAndCertFile),
            (false, true, false) => Err(ConnectError::NoCertFile),
            (false, false, true) => Err(ConnectError::NoKeyFile),
            (true, false, false) => Ok(Credentials::ApiKey(parse_api_key(api_key)?)),
            (false, true, true) => key_pair(&self.key_file, &self.cert_file),
        }
    }
}

/// Parses an API key from a flag or a variable. Invalid UTF-8 has already been turned into
/// replacement characters.
fn parse_api_key(text: &str) -> Result<ApiKey, ConnectError> {
    if text.contains(char::REPLACEMENT_CHARACTER) {
        Err(ConnectError::ApiKeyEncoding)
    } else if Identity::from(text).is_key_hash() {
        // The text looks like an identity, which users confuse with their API key.
        ApiKey::parse(text).map_err(ConnectError::IdentityAsApiKey)
    } else {
        Ok(ApiKey::parse(text)?)
    }
}

/// Reads a certificate chain and its private key. Prompts for the password if the key is encrypted.
fn key_pair(key_file: &Path, cert_file: &Path) -> Result<Credentials, ConnectError> {
    let cert_pem = files::read(cert_file).map_err(ConnectError::CertFile)?;
    let chain = pem::certificates(cert_pem.expose()).map_err(|source| ConnectError::CertPem {
        path: cert_file.to_owned(),
        source,
    })?;
    if let Some(first) = chain.first() {
        // The identity is computed only to reject a malformed certificate.
        certificate::identity_of(first).map_err(ConnectError::Certificate)?;
        // Warn about a CA certificate here, because a server only reports that a certificate is
        // required.
        if certificate::is_ca(first).unwrap_or(false) {
            let file = cert_file.display();
            let warning = format!(
                "'{file}' is the certificate of a CA (CA:TRUE), which servers reject; use one with \
                 CA:FALSE"
            );
            print_labeled_error("Warning:", &warning);
        }
    }

    let key_pem = files::read(key_file).map_err(ConnectError::KeyFile)?;
    let is_encrypted = pem::is_encrypted(key_pem.expose());
    let password = if is_encrypted {
        Some(
            password::prompt_for_secret("Enter password for private key: ")
                .map_err(ConnectError::Password)?,
        )
    } else {
        None
    };

    let key = pem::private_key(
        key_pem.expose(),
        password.as_ref().map(|password| password.expose()),
    )
    .map_err(|error| match error {
        PemError::NoPrivateKey => ConnectError::NoPrivateKey,
        PemError::IncorrectPassword => ConnectError::IncorrectPassword,
        error if is_encrypted => ConnectError::Decrypt(error),
        source => ConnectError::KeyPem {
            path: key_file.to_owned(),
            source,
        },
    })?;
    Ok(Credentials::Certificate { chain, key })
}

#[cfg(test)]
mod tests;
