//! Logs in to CipherTrust Manager with a reusable refresh token.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use keswick_base::secret::SecretString;
use keswick_http_client::{
    Authenticator, HttpClient, IssuedToken, LogInFuture, RemoteError, RemoteResponse, Request,
    RetryPolicy,
};

use super::wire::{LogInBody, TokenGrant, extract_error_message};

/// Exchanges the refresh token for access tokens.
pub(super) struct KeySecureAuthenticator {
    client: Arc<HttpClient>,
    refresh_token: SecretString,
    domain: String,
}

impl KeySecureAuthenticator {
    pub(super) fn new(
        client: Arc<HttpClient>,
        refresh_token: SecretString,
        domain: String,
    ) -> Self {
        Self {
            client,
            refresh_token,
            domain,
        }
    }

    async fn request_token(&self) -> Result<IssuedToken, RemoteError> {
        let request = Request::new(Method::POST, "/api/v1/auth/tokens").json(&LogInBody {
            grant_type: "refresh_token",
            refresh_token: self.refresh_token.expose(),
            domain: &self.domain,
        })?;

        let response = self
            .client
            .send(&request.retry_policy(RetryPolicy::Always))
            .await?;
        if response.status != 200 {
            return Err(response.refused("log in", extract_error_message));
        }

        let grant: TokenGrant = response.json()?;
        if grant.token_type != "Bearer" || grant.duration == 0 {
            let problem = "the login response contains no bearer token with a duration";
            return Err(RemoteError::Malformed(problem.to_owned()));
        }

        Ok(IssuedToken {
            secret: grant.jwt.0,
            lifetime: Some(Duration::from_secs(grant.duration)),
            renewable: false,
        })
    }
}

impl Authenticator for KeySecureAuthenticator {
    type Secret = SecretString;

    fn log_in(&self) -> LogInFuture<'_> {
        Box::pin(self.request_token())
    }

    fn is_token_rejection(&self, response: &RemoteResponse) -> bool {
        response.status == 401
    }
}
