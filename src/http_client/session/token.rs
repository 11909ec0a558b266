//! Access tokens, with the times at which they are replaced and at which they expire.

use std::time::Duration;

use keswick_base::secret::SecretString;
use keswick_base::tasks::backoff::with_jitter;
use tokio::time::Instant;

/// Default lifetime for a token whose expiry time is unknown or already appears to have passed. If
/// the token expires sooner, the service rejects it and the session logs in again.
const TOKEN_LIFETIME_UNKNOWN: Duration = Duration::from_secs(5 * 60);

/// Result of a login or token renewal.
pub struct IssuedToken<S = SecretString> {
    /// The token.
    pub secret: S,
    /// Token lifetime, measured from the time of the request. `None` if the token never expires,
    /// and zero if the lifetime is unknown.
    pub lifetime: Option<Duration>,
    /// Whether [`Authenticator::renew`] can extend the token.
    ///
    /// [`Authenticator::renew`]: super::Authenticator::renew
    pub renewable: bool,
}

/// An access token of a session.
pub struct Token<S = SecretString> {
    pub(super) secret: S,
    renewable: bool,
    /// Refresh and expiry times. `None` if the token never expires.
    pub(super) times: Option<TokenTimes>,
}

#[derive(Clone, Copy)]
pub(super) struct TokenTimes {
    refresh_at: Instant,
    good_until: Instant,
    lifetime: Duration,
    /// Token lifetime granted by the last login. If a renewal grants much less, the token is near
    /// its maximum age.
    pub(super) full_lifetime: Duration,
}

/// Fraction of a token's lifetime after which it is replaced, with ±10% jitter.
const REFRESH_AFTER: f64 = 0.75;
/// Maximum safety margin before a token expires. A token is not used this close to its expiry,
/// because it could expire during a request.
const MARGIN_MAX: Duration = Duration::from_secs(5);

impl Token {
    /// Returns the secret token string.
    pub fn expose(&self) -> &str {
        self.secret.expose()
    }
}

impl<S> Token<S> {
    pub(super) fn new(
        issued: IssuedToken<S>,
        requested_at: Instant,
        full_lifetime: Option<Duration>,
    ) -> Self {
        let lifetime = match issued.lifetime {
            Some(Duration::ZERO) => Some(TOKEN_LIFETIME_UNKNOWN),
            lifetime => lifetime,
        };
        let times = lifetime.map(|lifetime| TokenTimes {
            refresh_at: requested_at + with_jitter(lifetime.mul_f64(REFRESH_AFTER), 0.1),
            good_until: requested_at + lifetime.saturating_sub((lifetime / 10).min(MARGIN_MAX)),
            lifetime,
            full_lifetime: full_lifetime.unwrap_or(lifetime),
        });

        Self {
            secret: issued.secret,
            renewable: issued.renewable,
            times,
        }
    }

    /// Returns the secret that the login has returned.
    pub fn secret(&self) -> &S {
        &self.secret
    }

    pub(super) fn is_usable(&self) -> bool {
        self.times
            .is_none_or(|times| Instant::now() < times.good_until)
    }

    pub(super) fn refresh_at(&self) -> Option<Instant> {
        self.times.map(|times| times.refresh_at)
    }

    /// Returns whether to renew the token instead of logging in. Returns false once a renewal has
    /// granted less time than the login, because the token is then near its maximum age.
    pub(super) fn may_be_renewed(&self) -> bool {
        // Tolerate a renewal that is up to 10% shorter.
        let has_full_lifetime =
            |times: TokenTimes| times.lifetime.mul_f64(1.1) >= times.full_lifetime;
        self.renewable && self.is_usable() && self.times.is_some_and(has_full_lifetime)
    }
}
