//! The trait through which a session logs in to a service, renews its token and logs out.

use std::pin::Pin;
use std::time::Duration;

use keswick_base::secret::SecretString;

use super::token::IssuedToken;
use crate::error::RemoteError;
use crate::response::RemoteResponse;

/// Future returned by a login or token renewal.
pub type LogInFuture<'a, S = SecretString> =
    Pin<Box<dyn Future<Output = Result<IssuedToken<S>, RemoteError>> + Send + 'a>>;

/// Future returned by a logout.
pub type LogOutFuture<'a> = Pin<Box<dyn Future<Output = Result<(), RemoteError>> + Send + 'a>>;

/// Future returned by `Authenticator::is_token_valid`.
pub type TokenCheckFuture<'a> = Pin<Box<dyn Future<Output = bool> + Send + 'a>>;

/// Service-specific login, token renewal and logout.
pub trait Authenticator: Send + Sync + 'static {
    /// The secret that a login returns, such as a bearer token.
    type Secret: Send + Sync + 'static;

    /// Logs in. Must reread credentials that other processes rotate, such as files, on each call.
    ///
    /// # Errors
    ///
    /// [`RemoteError::Refused`] with a 4xx status if the credentials are invalid.
    fn log_in(&self) -> LogInFuture<'_, Self::Secret>;

    /// Returns how long to suspend logins after one failed with `error`, or `None` for the normal
    /// backoff. For services that lock an account after too many rejected logins.
    fn pause_after(&self, error: &RemoteError) -> Option<Duration> {
        let _ = error;
        None
    }

    /// Extends the lifetime of `token`. Only called for tokens that were issued as renewable.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if the renewal fails. If the service refused it, the session calls
    /// [`Self::log_in`] next.
    fn renew<'a>(&'a self, token: &'a Self::Secret) -> LogInFuture<'a, Self::Secret> {
        let _ = token;
        self.log_in()
    }

    /// Revokes `token`. The default does nothing and lets the token expire.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if the revocation fails. The token may then still be valid.
    fn log_out<'a>(&'a self, token: &'a Self::Secret) -> LogOutFuture<'a> {
        let _ = token;
        Box::pin(async { Ok(()) })
    }

    /// Returns whether a token is known to be valid even though the service rejected a request made
    /// with it. If so, a permission is missing, and logging in again wouldn't help.
    fn is_token_valid<'a>(&'a self, token: &'a Self::Secret) -> TokenCheckFuture<'a> {
        let _ = token;
        Box::pin(async { false })
    }

    /// Returns whether `response` means that the token is invalid or expired.
    fn is_token_rejection(&self, response: &RemoteResponse) -> bool {
        matches!(response.status, 401 | 403)
    }
}
