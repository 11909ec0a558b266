//! Logs in to Azure to get an access token for the vault.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use http::header::WWW_AUTHENTICATE;
use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretString;
use keswick_http_client::{
    Authenticator, ClientSettings, HttpClient, IssuedToken, LogInFuture, RemoteError,
    RemoteResponse, Request, TlsOptions,
};
use reqwest::Url;
use tokio::sync::OnceCell;

use super::api::{STORE, VERSION};
use super::challenge::Challenge;
use super::config::AzureInternalSettings;
use super::credential::{Credential, ManagedTokenSource};
use super::wire::{TokenReply, explain_login};

/// Fetches Azure access tokens whenever the `Session` needs to log in.
pub(super) struct AzureAuthenticator {
    vault: Url,
    client: Arc<HttpClient>,
    credential: Credential,
    tls: TlsOptions,
    /// Login host for applications, if `AZURE_AUTHORITY_HOST` is set.
    authority: Option<String>,
    token_endpoint: OnceCell<TokenEndpoint>,
}

/// HTTP client for the token service, and the Azure resource that tokens are requested for.
struct TokenEndpoint {
    resource: String,
    client: HttpClient,
}

impl AzureAuthenticator {
    pub(super) fn new(
        vault: Url,
        client: Arc<HttpClient>,
        credential: Credential,
        internal_settings: &AzureInternalSettings,
    ) -> Self {
        Self {
            vault,
            client,
            credential,
            tls: internal_settings.tls.clone(),
            authority: internal_settings.environment.authority_host.clone(),
            token_endpoint: OnceCell::new(),
        }
    }

    async fn discover_token_endpoint(&self) -> Result<TokenEndpoint, RemoteError> {
        let challenge = self.challenge().await?;
        let address = match &self.credential {
            Credential::Application { .. } => self.authority(&challenge)?,
            Credential::Managed {
                source: ManagedTokenSource::Metadata(host),
                ..
            } => parse_url(host, "the address of the metadata service")?,
            Credential::Managed {
                source: ManagedTokenSource::Service { url, .. },
                ..
            } => parse_url(url, "IDENTITY_ENDPOINT")?,
        };

        let settings = ClientSettings {
            tls: self.tls.clone(),
            status_of: match &self.credential {
                Credential::Managed {
                    source: ManagedTokenSource::Metadata(_),
                    ..
                } => status_of_metadata,
                _ => |response| response.status,
            },
            // Bypass the proxy for managed identities, whose tokens come from the host itself.
            uses_proxy: matches!(self.credential, Credential::Application { .. }),
            ..ClientSettings::new(STORE, vec![address])
        };
        let client =
            HttpClient::new(settings).map_err(|error| RemoteError::Unusable(error.to_string()))?;

        Ok(TokenEndpoint {
            resource: challenge.resource,
            client,
        })
    }

    /// Sends a request without a token to get the vault's authentication challenge.
    async fn challenge(&self) -> Result<Challenge, RemoteError> {
        let path = format!("/secrets?{VERSION}&maxresults=1");
        let response = self.client.send(&Request::new(Method::GET, path)).await?;
        if response.status >= 500 || response.status == 429 {
            return Err(response.refused("look up the login authority", |_| None));
        }

        let headers = response.headers.get_all(WWW_AUTHENTICATE);
        headers
            .iter()
            .filter_map(|header| header.to_str().ok())
            .find_map(|header| Challenge::parse(header, &self.vault))
            .ok_or_else(|| {
                RemoteError::Malformed(format!(
                    "the server does not name a login authority as a Key Vault would (HTTP {})",
                    response.status
                ))
            })
    }

    fn authority(&self, challenge: &Challenge) -> Result<Url, RemoteError> {
        if let Some(host) = &self.authority {
            return parse_url(host, "AZURE_AUTHORITY_HOST");
        }

        challenge.known_authority().ok_or_else(|| {
            let host = challenge.authority.as_ref().and_then(Url::host_str);
            RemoteError::Malformed(format!(
                "the vault requests login at '{}', which is not a known Azure authority; set \
                 AZURE_AUTHORITY_HOST if this is correct",
                host.unwrap_or_default()
            ))
        })
    }

    async fn request_token(&self) -> Result<IssuedToken, RemoteError> {
        let token_endpoint = self
            .token_endpoint
            .get_or_try_init(|| self.discover_token_endpoint())
            .await?;

        let request = self.credential.request(&token_endpoint.resource).await?;
        let response = token_endpoint.client.send(&request).await?;
        if response.status != 200 {
            return Err(response.refused("log in to Azure", explain_login));
        }

        let reply: TokenReply = response.json()?;
        let lifetime = reply.expires_in.or_else(|| {
            let now = u64::try_from(Timestamp::now().seconds).ok()?;
            reply.expires_on.map(|at| at.saturating_sub(now))
        });
        Ok(IssuedToken {
            secret: reply.access_token.0,
            lifetime: lifetime.map(Duration::from_secs),
            renewable: false,
        })
    }
}

/// Returns the effective HTTP status of a metadata service response. The service sends 404 and 410
/// while it is being updated, so both are treated as 503.
fn status_of_metadata(response: &RemoteResponse) -> u16 {
    match response.status {
        404 | 410 => 503,
        status => status,
    }
}

fn parse_url(text: &str, setting: &str) -> Result<Url, RemoteError> {
    Url::parse(text)
        .ok()
        .filter(Url::has_host)
        .ok_or_else(|| RemoteError::Unusable(format!("{setting} is not a URL: '{text}'")))
}

impl Authenticator for AzureAuthenticator {
    type Secret = SecretString;

    fn log_in(&self) -> LogInFuture<'_> {
        Box::pin(self.request_token())
    }

    /// Only 401 means that the token was rejected. With 403, the token is valid but lacks the
    /// permission.
    fn is_token_rejection(&self, response: &RemoteResponse) -> bool {
        response.status == 401
    }
}
