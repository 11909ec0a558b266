//! OAuth token endpoint client. Also logs in with user credentials from
//! `gcloud auth application-default login`.

use std::time::Duration;

use http::Method;
use http::header::CONTENT_TYPE;
use keswick_base::secret::{self, SecretString};
use keswick_http_client::{
    ClientSettings, HttpClient, IssuedToken, RemoteError, RemoteResponse, Request, RetryPolicy,
    SecretText,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Url;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::{CredentialsError, unusable};
use crate::gcp::api::STORE;

/// Default token endpoint for user credentials.
const GOOGLE_TOKEN_URL: &str = "https://oauth2.googleapis.com/token";

/// HTTP client for one token URL.
pub(super) struct Endpoint {
    client: HttpClient,
    path: String,
}

impl Endpoint {
    /// Creates a client that reaches `url` through the proxy, if one is configured.
    pub(super) fn new(url: &str) -> Result<Self, CredentialsError> {
        Self::build(url, true)
    }

    /// Creates a client that always connects to `url` directly.
    pub(super) fn without_proxy(url: &str) -> Result<Self, CredentialsError> {
        Self::build(url, false)
    }

    fn build(url: &str, uses_proxy: bool) -> Result<Self, CredentialsError> {
        let problem = || unusable(format!("'{url}' is not a valid token URL"));
        let parsed = Url::parse(url).map_err(|_| problem())?;
        if !matches!(parsed.scheme(), "http" | "https") || !parsed.has_host() {
            return Err(problem());
        }

        let path = match parsed.query() {
            Some(query) => format!("{}?{query}", parsed.path()),
            None => parsed.path().to_owned(),
        };
        let server = parsed.join("/").map_err(|_| problem())?;

        let settings = ClientSettings {
            uses_proxy,
            ..ClientSettings::new(STORE, vec![server])
        };
        let client = HttpClient::new(settings).map_err(|error| unusable(error.to_string()))?;
        Ok(Self { client, path })
    }

    /// Creates a retryable request to this endpoint.
    pub(super) fn request(&self, method: Method) -> Request {
        Request::new(method, self.path.clone()).retry_policy(RetryPolicy::Always)
    }

    /// Sends `request` and expects status 200. `operation` is for error messages.
    pub(super) async fn send(
        &self,
        operation: &str,
        request: &Request,
    ) -> Result<RemoteResponse, RemoteError> {
        let response = self.client.send(request).await?;
        match response.status {
            200 => Ok(response),
            _ => Err(response.refused(operation, extract_error_message)),
        }
    }

    /// Posts `fields` as a URL-encoded form.
    pub(super) async fn post_form(
        &self,
        operation: &str,
        fields: &[(&str, &str)],
    ) -> Result<RemoteResponse, RemoteError> {
        let request = self
            .request(Method::POST)
            .body(form(fields))
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")?;
        self.send(operation, &request).await
    }
}

fn form(fields: &[(&str, &str)]) -> Zeroizing<Vec<u8>> {
    let mut body = Zeroizing::new(Vec::new());
    for (name, value) in fields {
        if !body.is_empty() {
            secret::append(&mut body, b"&");
        }
        secret::append(&mut body, name.as_bytes());
        secret::append(&mut body, b"=");
        for piece in utf8_percent_encode(value, NON_ALPHANUMERIC) {
            secret::append(&mut body, piece.as_bytes());
        }
    }
    body
}

/// Extracts the error message from a token endpoint's response, in either the OAuth or the Google
/// API format.
fn extract_error_message(response: &RemoteResponse) -> Option<String> {
    #[derive(Deserialize)]
    struct OAuthErrorBody {
        error: String,
        error_description: Option<String>,
    }

    let Ok(OAuthErrorBody {
        error,
        error_description,
    }) = response.json()
    else {
        return crate::gcp::wire::extract_error_message(response);
    };
    Some(match error_description {
        Some(description) => format!("{error}: {description}"),
        None => error,
    })
}

/// Response body of an OAuth token endpoint or the metadata server.
#[derive(Deserialize)]
pub(super) struct TokenResponse {
    pub(super) access_token: SecretText,
    /// Lifetime of the token in seconds.
    expires_in: Option<u64>,
}

impl TokenResponse {
    pub(super) fn into_issued_token(self) -> IssuedToken {
        IssuedToken {
            secret: self.access_token.0,
            lifetime: self.expires_in.map(Duration::from_secs),
            renewable: false,
        }
    }
}

/// OAuth credentials of a user.
pub(super) struct UserAccount {
    client_id: String,
    client_secret: SecretString,
    refresh_token: SecretString,
    endpoint: Endpoint,
}

impl UserAccount {
    pub(super) fn new(
        client_id: String,
        client_secret: SecretString,
        refresh_token: SecretString,
        token_uri: Option<&str>,
    ) -> Result<Self, CredentialsError> {
        Ok(Self {
            client_id,
            client_secret,
            refresh_token,
            endpoint: Endpoint::new(token_uri.unwrap_or(GOOGLE_TOKEN_URL))?,
        })
    }

    pub(super) async fn issue(&self) -> Result<IssuedToken, RemoteError> {
        let fields = [
            ("grant_type", "refresh_token"),
            ("client_id", self.client_id.as_str()),
            ("client_secret", self.client_secret.expose()),
            ("refresh_token", self.refresh_token.expose()),
        ];

        let response = self
            .endpoint
            .post_form("log in as the user", &fields)
            .await?;
        Ok(response.json::<TokenResponse>()?.into_issued_token())
    }
}
