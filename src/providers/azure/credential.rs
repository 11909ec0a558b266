//! Selects the Azure credential and builds its token request. The only I/O is reading the federated
//! token file.

use std::path::{Path, PathBuf};

use http::Method;
use http::header::{CONTENT_TYPE, HeaderName};
use keswick_base::os::os_error;
use keswick_base::secret::{self, SecretString};
use keswick_http_client::{RemoteError, Request, RetryPolicy};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use zeroize::Zeroizing;

use super::config::{AzureAuthMethod, AzureEnvironment};

/// Config setting names for the two kinds of credentials.
const APPLICATION: &str = "credentials";
const MANAGED: &str = "managed_identity";

/// Base URL of the Azure VM metadata service.
const METADATA_HOST: &str = "http://169.254.169.254";
const METADATA: HeaderName = HeaderName::from_static("metadata");
const IDENTITY_HEADER: HeaderName = HeaderName::from_static("x-identity-header");
const FORM: &str = "application/x-www-form-urlencoded";
const ASSERTION_TYPE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

/// Percent-encodes everything except the unreserved URL characters.
const URL_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// The identity that the keystore logs in with.
pub(super) enum Credential {
    /// An application registered with Azure.
    Application {
        tenant_id: String,
        client_id: String,
        proof: ApplicationAuth,
    },
    /// A managed identity, whose tokens the host provides.
    Managed {
        /// Client ID of the identity, or `None` for the host's own identity.
        client_id: Option<String>,
        source: ManagedTokenSource,
    },
}

/// How an application authenticates.
pub(super) enum ApplicationAuth {
    Secret(SecretString),
    /// A file with a token from another identity provider.
    Federated(PathBuf),
}

/// The service that issues tokens for managed identities.
pub(super) enum ManagedTokenSource {
    /// The metadata service at this base URL.
    Metadata(String),
    /// The token endpoint on App Service and similar platforms. Requests must include the secret
    /// header value.
    Service { url: String, header: SecretString },
}

/// Error for an unsupported login method: the name of the setting and advice for the operator.
type UnsupportedLogin = (&'static str, String);

impl Credential {
    /// Selects the credential for `login`. If none is configured, searches the environment in the
    /// same order as the Azure SDKs: application, federated identity, managed identity.
    pub(super) fn resolve(
        login: AzureAuthMethod,
        environment: &AzureEnvironment,
    ) -> Result<Self, UnsupportedLogin> {
        match login {
            AzureAuthMethod::Client {
                tenant_id,
                client_id,
                client_secret,
            } => Ok(Self::Application {
                tenant_id,
                client_id,
                proof: ApplicationAuth::Secret(client_secret),
            }),
            AzureAuthMethod::ManagedIdentity { client_id } => {
                Self::managed(Some(client_id), environment)
            }
            AzureAuthMethod::Ambient => Self::ambient(environment),
        }
    }

    fn ambient(environment: &AzureEnvironment) -> Result<Self, UnsupportedLogin> {
        let secret = environment
            .client_secret
            .clone()
            .map(ApplicationAuth::Secret);
        let federated = environment.federated_token_file.clone();
        let proof = secret.or_else(|| federated.map(ApplicationAuth::Federated));

        match (
            environment.tenant_id.clone(),
            environment.client_id.clone(),
            proof,
        ) {
            (Some(tenant_id), Some(client_id), Some(proof)) => Ok(Self::Application {
                tenant_id,
                client_id,
                proof,
            }),
            (Some(_), Some(_), None) if environment.has_client_certificate => {
                let problem = "AZURE_CLIENT_CERTIFICATE_PATH is set, but login with a certificate \
                               is not supported; set AZURE_CLIENT_SECRET or \
                               AZURE_FEDERATED_TOKEN_FILE";
                Err((APPLICATION, problem.to_owned()))
            }
            (_, client_id, _) => Self::managed(client_id, environment),
        }
    }

    fn managed(
        client_id: Option<String>,
        environment: &AzureEnvironment,
    ) -> Result<Self, UnsupportedLogin> {
        if let Some(host) = environment.identity_host {
            let problem =
                format!("managed identities of {host} are not supported; set '{APPLICATION}'");
            return Err((MANAGED, problem));
        }

        let source = match environment.identity_service.clone() {
            Some((url, header)) => ManagedTokenSource::Service { url, header },
            None => {
                let host = environment.metadata_host.clone();
                ManagedTokenSource::Metadata(host.unwrap_or_else(|| METADATA_HOST.to_owned()))
            }
        };
        Ok(Self::Managed { client_id, source })
    }

    /// Returns the setting to check if this credential is rejected.
    pub(super) fn setting(&self) -> &'static str {
        match self {
            Self::Application { .. } => APPLICATION,
            Self::Managed { .. } => MANAGED,
        }
    }

    /// Builds a request for an access token scoped to `resource`.
    ///
    /// # Errors
    ///
    /// [`RemoteError::Unusable`] if the federated token file can't be read.
    pub(super) async fn request(&self, resource: &str) -> Result<Request, RemoteError> {
        match self {
            Self::Application {
                tenant_id,
                client_id,
                proof,
            } => {
                let path = Request::path_of([tenant_id.as_str(), "oauth2", "v2.0", "token"]);
                let scope = format!("{resource}/.default");

                let mut form = Form::default();
                form.add("grant_type", "client_credentials");
                form.add("client_id", client_id);
                form.add("scope", &scope);
                match proof {
                    ApplicationAuth::Secret(secret) => form.add("client_secret", secret.expose()),
                    ApplicationAuth::Federated(file) => {
                        form.add("client_assertion_type", ASSERTION_TYPE);
                        form.add("client_assertion", &read_federated_token(file).await?);
                    }
                }

                let request = Request::new(Method::POST, path).retry_policy(RetryPolicy::Always);
                Ok(request.header(CONTENT_TYPE, FORM)?.body(form.0))
            }
            Self::Managed { client_id, source } => {
                managed_token_request(client_id.as_deref(), source, resource)
            }
        }
    }
}

fn managed_token_request(
    client_id: Option<&str>,
    source: &ManagedTokenSource,
    resource: &str,
) -> Result<Request, RemoteError> {
    let resource = utf8_percent_encode(resource, URL_ENCODE_SET);
    let mut query = format!("resource={resource}");
    if let Some(id) = client_id {
        query.push_str(&format!(
            "&client_id={}",
            utf8_percent_encode(id, URL_ENCODE_SET)
        ));
    }

    match source {
        ManagedTokenSource::Metadata(_) => {
            let path = "/metadata/identity/oauth2/token?api-version=2018-02-01";
            Request::new(Method::GET, format!("{path}&{query}")).header(METADATA, "true")
        }
        ManagedTokenSource::Service { header, .. } => {
            let path = format!("?api-version=2019-08-01&{query}");
            Request::new(Method::GET, path).secret_header(IDENTITY_HEADER, header.expose())
        }
    }
}

/// A URL-encoded form body that is wiped on drop.
#[derive(Default)]
struct Form(Zeroizing<Vec<u8>>);

impl Form {
    fn add(&mut self, name: &str, value: &str) {
        let separator = if self.0.is_empty() { "" } else { "&" };
        for piece in [separator, name, "="] {
            secret::append(&mut self.0, piece.as_bytes());
        }
        for piece in utf8_percent_encode(value, URL_ENCODE_SET) {
            secret::append(&mut self.0, piece.as_bytes());
        }
    }
}

/// Reads the federated token. Called at every login, because Kubernetes replaces the file.
async fn read_federated_token(file: &Path) -> Result<Zeroizing<String>, RemoteError> {
    let bytes = tokio::fs::read(file)
        .await
        .map(Zeroizing::new)
        .map_err(|error| RemoteError::Unusable(os_error::describe("open", file, &error)))?;
    match std::str::from_utf8(&keswick_base::text::decoding::utf8(&bytes)) {
        Ok(text) => Ok(Zeroizing::new(text.trim().to_owned())),
        Err(_) => Err(RemoteError::Unusable(format!(
            "{}: not UTF-8 text",
            file.display()
        ))),
    }
}
