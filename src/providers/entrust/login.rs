//! Logs in to a KeyControl vault and renews the session.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretString;
use keswick_http_client::{
    Authenticator, HttpClient, IssuedToken, LogInFuture, RemoteError, Request, RetryPolicy,
};

use super::wire::{LogInBody, TokenGrant, extract_error_message};
use super::{TOKEN, operation_path};
use crate::rejected_credentials::CredentialRecord;

/// Time for which a rejected password is not sent again, so that the user is not locked.
const REJECTED_PASSWORD_PAUSE: Duration = Duration::from_secs(5 * 60);

/// Logs in to KeyControl with a username and password.
pub(super) struct EntrustAuthenticator {
    client: Arc<HttpClient>,
    vault_id: String,
    username: String,
    password: SecretString,
}

impl EntrustAuthenticator {
    pub(super) fn new(
        client: Arc<HttpClient>,
        vault_id: String,
        username: String,
        password: SecretString,
    ) -> Self {
        Self {
            client,
            vault_id,
            username,
            password,
        }
    }

    async fn request_token(
        &self,
        operation: &str,
        request: Request,
    ) -> Result<IssuedToken, RemoteError> {
        let response = self
            .client
            .send(&request.retry_policy(RetryPolicy::Always))
            .await?;
        if response.status != 200 {
            return Err(response.refused(operation, extract_error_message));
        }

        let grant: TokenGrant = response.json()?;
        if grant.access_token.0.expose().is_empty() {
            let problem = format!("{operation}: response contains no token");
            return Err(RemoteError::Malformed(problem));
        }

        Ok(IssuedToken {
            secret: grant.access_token.0,
            lifetime: Some(lifetime(grant.expires_at.as_deref(), Timestamp::now())),
            renewable: true,
        })
    }
}

/// Returns the remaining lifetime of a token. Zero if `expires_at` is missing, invalid or before
/// `now`.
fn lifetime(expires_at: Option<&str>, now: Timestamp) -> Duration {
    let expires_at = expires_at.and_then(Timestamp::parse_rfc3339);
    let seconds = expires_at.and_then(|at| u64::try_from(at.seconds - now.seconds).ok());
    Duration::from_secs(seconds.unwrap_or_default())
}

impl Authenticator for EntrustAuthenticator {
    type Secret = SecretString;

    fn log_in(&self) -> LogInFuture<'_> {
        Box::pin(async {
            let path = operation_path(&["Login", &self.vault_id]);
            let request = Request::new(Method::POST, path).json(&LogInBody {
                username: &self.username,
                password: self.password.expose(),
            })?;

            // Don't send credentials that KeyControl has recently rejected: that could lock the
            // user. The record identifies them by server, vault, user and password.
            let parts = self
                .client
                .addresses()
                .iter()
                .map(reqwest::Url::as_str)
                .chain([&self.vault_id, &self.username, self.password.expose()]);
            let record = CredentialRecord::of_login(
                &parts.map(str::as_bytes).collect::<Vec<_>>(),
                REJECTED_PASSWORD_PAUSE,
            );
            if let Some(message) = record.earlier_rejection() {
                return Err(RemoteError::Unusable(message));
            }

            let result = self.request_token("log in", request).await;
            if let Err(error @ RemoteError::Refused { status: 401, .. }) = &result {
                record.record_rejection(&error.to_string());
            }
            result
        })
    }

    fn renew<'a>(&'a self, token: &'a SecretString) -> LogInFuture<'a> {
        Box::pin(async {
            let request = Request::new(Method::POST, operation_path(&["Renew"]))
                .secret_header(TOKEN, token.expose())?;
            self.request_token("renew the token", request).await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_lifetime_follows_from_its_expiry_time() {
        let now = Timestamp::parse_rfc3339("2026-01-01T00:00:00Z").expect("a time");
        let seconds = |text| lifetime(text, now).as_secs();
        assert_eq!(seconds(Some("2026-01-01T00:10:00Z")), 600);
        assert_eq!(seconds(Some("2026-01-01T01:10:00.5+01:00")), 600);
        for unknown in [None, Some(""), Some("soon"), Some("2025-01-01T00:00:00Z")] {
            assert_eq!(seconds(unknown), 0, "{unknown:?}");
        }
    }
}
