//! Keeps a keystore logged in to its service.
//!
//! A background task replaces the token before it expires, and the old token stays in use until the
//! new one arrives. If the replacement fails, the first request that needs a token logs in, and
//! concurrent requests share the result.
//!
//! If the service rejects a token, the session logs in again once. If the new token is rejected
//! too, further logins are delayed. Failed logins back off exponentially, so that requests can't
//! flood the service with logins.
//!
//! The HTTP client tracks writes, to report whether a failed key change may have taken effect.
//! Logins and token checks change no key, so they run `untracked`.

mod authenticator;
mod token;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use keswick_base::effects::untracked;
use keswick_base::tasks::backoff::{exponential_backoff, with_jitter};
use keswick_base::tasks::task;
use tokio::sync::{Mutex, Notify};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::error::{RemoteError, is_unavailable};
use crate::response::RemoteResponse;

pub use self::authenticator::{Authenticator, LogInFuture, LogOutFuture, TokenCheckFuture};
pub use self::token::{IssuedToken, Token};

/// Timeout for logging out of an external keystore. A token that is not revoked in time is left to
/// expire.
const LOGOUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Initial backoff after a failed keystore login, with ±50% jitter. Doubles with each failure.
const LOGIN_PAUSE_MIN: Duration = Duration::from_millis(250);

/// Maximum backoff after a login that got no response. Kept short so that the keystore's recovery
/// is noticed quickly.
const LOGIN_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Maximum pause after a rejected login. It is long because only an operator can fix the
/// credentials.
const LOGIN_REFUSED_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Maximum backoff between logins if the service also rejects fresh tokens. In that case the
/// credentials are valid but lack a permission.
const RELOGIN_PAUSE_MAX: Duration = Duration::from_secs(5);

/// A login session at a service. Dropping it stops its background task.
pub struct Session<L: Authenticator> {
    shared: Arc<SessionInner<L>>,
    refresh_task: AbortHandle,
}

struct SessionInner<L: Authenticator> {
    store: &'static str,
    login: L,
    current: ArcSwapOption<Token<L::Secret>>,
    /// Notified when `current` is replaced.
    replaced: Notify,
    /// Locked during a login, so that only one runs at a time.
    backoff: Mutex<LoginBackoff>,
}

/// Backoff state that limits the rate of logins.
struct LoginBackoff {
    /// Number of consecutive failed logins.
    failures: u32,
    /// Earliest time for the next login or renewal.
    not_before: Instant,
    last_error: Option<RemoteError>,
    /// Set while logins are suspended to avoid an account lockout. Holds the end time and the error
    /// that caused the suspension. Renewals are still allowed.
    lockout: Option<(Instant, RemoteError)>,
    /// Number of consecutive token rejections that a new login didn't fix.
    failed_relogins: u32,
    /// Earliest time at which a rejected token may trigger another login.
    no_relogin_before: Instant,
}

impl<L: Authenticator> Session<L> {
    /// Creates a session that logs in on first use. Must be called on a Tokio runtime.
    pub fn new(store: &'static str, login: L) -> Self {
        let now = Instant::now();
        let shared = Arc::new(SessionInner {
            store,
            login,
            current: ArcSwapOption::empty(),
            replaced: Notify::new(),
            backoff: Mutex::new(LoginBackoff {
                failures: 0,
                not_before: now,
                last_error: None,
                lockout: None,
                failed_relogins: 0,
                no_relogin_before: now,
            }),
        });

        let refresh_task = task::spawn(run_token_refresh(Arc::clone(&shared))).abort_handle();
        Self {
            shared,
            refresh_task,
        }
    }

    /// Returns an unexpired token, and logs in if there is none.
    ///
    /// # Errors
    ///
    /// The error of the login. During the backoff after a failed login, that login's error is
    /// returned without a new attempt.
    pub async fn token(&self) -> Result<Arc<Token<L::Secret>>, RemoteError> {
        if let Some(token) = self.shared.usable_token() {
            return Ok(token);
        }

        let mut backoff = self.shared.backoff.lock().await;
        match self.shared.usable_token() {
            Some(token) => Ok(token),
            None => self.shared.log_in(&mut backoff).await,
        }
    }

    /// Returns a token like [`Self::token`], but retries transient failures for up to
    /// `startup_timeout`. Meant for startup, which the caller doesn't retry.
    ///
    /// # Errors
    ///
    /// The error of the last login.
    pub async fn first_token(
        &self,
        startup_timeout: Duration,
    ) -> Result<Arc<Token<L::Secret>>, RemoteError> {
        let deadline = Instant::now() + startup_timeout;
        let mut is_logged = false;
        loop {
            let result = self.token().await;
            let is_transient = result.as_ref().is_err_and(RemoteError::is_transient);
            if !is_transient || Instant::now() >= deadline {
                return result;
            }

            if !std::mem::replace(&mut is_logged, true) {
                let seconds = startup_timeout.as_secs();
                tracing::info!(
                    store = self.shared.store,
                    "retrying the keystore login for up to {seconds} s"
                );
            }

            let retry_at = self.shared.backoff.lock().await.not_before;
            sleep_until(retry_at.min(deadline)).await;
        }
    }

    /// Calls `send` with a token. If the service rejects the token, logs in and calls `send` once
    /// more.
    ///
    /// # Errors
    ///
    /// Any error of `send` or [`Self::token`]. A rejection that a new login doesn't fix is returned
    /// as an `Ok` response.
    pub async fn call<F>(
        &self,
        send: impl Fn(Arc<Token<L::Secret>>) -> F,
    ) -> Result<RemoteResponse, RemoteError>
    where
        F: Future<Output = Result<RemoteResponse, RemoteError>>,
    {
        let token = self.token().await?;
        let response = send(Arc::clone(&token)).await?;
        if !self.shared.login.is_token_rejection(&response) {
            return Ok(response);
        }

        match Arc::clone(&self.shared).replace(&token).await? {
            None => Ok(response),
            Some(new_token) => {
                let mut second_response = send(new_token)
                    .await
                    .map_err(|error| error.after_earlier_attempts(response.may_have_been_done))?;
                second_response.may_have_been_done |= response.may_have_been_done;

                let is_accepted = !self.shared.login.is_token_rejection(&second_response);
                self.shared
                    .backoff
                    .lock()
                    .await
                    .record_relogin_result(is_accepted);
                Ok(second_response)
            }
        }
    }

    /// Stops the background task and logs out, within [`LOGOUT_TIMEOUT`]. Ignores failures, because
    /// the token expires anyway. A later request logs in again.
    pub async fn close(&self) {
        self.refresh_task.abort();
        if timeout(LOGOUT_TIMEOUT, self.shared.log_out())
            .await
            .is_err()
        {
            tracing::debug!(
                store = self.shared.store,
                "timed out revoking the keystore token"
            );
        }
    }
}

impl<L: Authenticator> Drop for Session<L> {
    fn drop(&mut self) {
        self.refresh_task.abort();
    }
}

impl<L: Authenticator> SessionInner<L> {
    fn usable_token(&self) -> Option<Arc<Token<L::Secret>>> {
        self.current.load_full().filter(|token| token.is_usable())
    }

    /// Logs in again to replace a rejected token. Returns `None` if that wouldn't help: the token
    /// is still valid, or a recent login didn't stop the rejections.
    async fn replace(
        self: Arc<Self>,
        rejected_token: &Arc<Token<L::Secret>>,
    ) -> Result<Option<Arc<Token<L::Secret>>>, RemoteError> {
        let mut backoff = self.backoff.lock().await;
        if let Some(current) = self.usable_token() {
            // Another request has logged in again in the meantime.
            if !Arc::ptr_eq(&current, rejected_token) {
                return Ok(Some(current));
            }
            if Instant::now() < backoff.no_relogin_before {
                return Ok(None);
            }

            // A token that the service confirms as valid lacks a permission, and so would a new
            // one. Don't query the service during the backoff after a failed login.
            let may_query = Instant::now() >= backoff.not_before;
            if may_query && untracked(self.login.is_token_valid(&rejected_token.secret)).await {
                backoff.record_relogin_result(/* is_accepted */ false);
                return Ok(None);
            }
        }

        tracing::info!(
            store = self.store,
            "keystore token rejected; logging in again"
        );
        let token = self.log_in(&mut backoff).await?;
        drop(backoff);

        // Revoke the old token, because it may still be valid for a long time.
        task::spawn_unsupervised(self.revoke(Arc::clone(rejected_token)));
        Ok(Some(token))
    }

    /// Revokes a token that is no longer used, within [`LOGOUT_TIMEOUT`].
    async fn revoke(self: Arc<Self>, token: Arc<Token<L::Secret>>) {
        drop(timeout(LOGOUT_TIMEOUT, self.login.log_out(&token.secret)).await);
    }

    async fn log_in(
        &self,
        backoff: &mut LoginBackoff,
    ) -> Result<Arc<Token<L::Secret>>, RemoteError> {
        if let Some(error) = backoff.backoff_error() {
            return Err(error);
        }

        let requested_at = Instant::now();
        let issued = untracked(self.login.log_in()).await;
        self.record_login_result(backoff, requested_at, /* full_lifetime */ None, issued)
    }

    async fn log_out(&self) {
        // Wait for any login in progress, so that its token is revoked too.
        let _backoff = self.backoff.lock().await;
        let token = self.current.swap(None).filter(|token| token.is_usable());
        if let Some(token) = token
            && let Err(error) = self.login.log_out(&token.secret).await
        {
            tracing::debug!(store = self.store, %error, "failed to revoke the keystore token");
        }
    }

    /// Refreshes the current token when it is due. Renews the token if possible, and otherwise logs
    /// in again.
    async fn refresh(&self) {
        let mut backoff = self.backoff.lock().await;
        let Some(token) = self.current.load_full() else {
            return;
        };

        let now = Instant::now();
        let retry_at = backoff.next_attempt_at(token.may_be_renewed());
        let is_due = token.refresh_at().is_some_and(|at| now >= at.max(retry_at));
        if !is_due {
            return;
        }

        if token.may_be_renewed() {
            self.renew(&mut backoff, &token, now).await;
        } else {
            // Ignore the error: `log_in` has recorded it for the backoff.
            drop(self.log_in(&mut backoff).await);
        }
    }

    /// Renews `token`. Falls back to a login if the service refuses to renew it.
    async fn renew(&self, backoff: &mut LoginBackoff, token: &Token<L::Secret>, now: Instant) {
        let full_lifetime = token.times.map(|times| times.full_lifetime);
        let result = self.login.renew(&token.secret).await;
        if let Err(error) = &result
            && is_token_error(error)
        {
            self.log_in_after_refused_renewal(backoff, error).await;
            return;
        }

        // Store the renewed token, or back off if the service is unavailable. The background task
        // has no other use for the result.
        drop(self.record_login_result(backoff, now, full_lifetime, result));
    }

    async fn log_in_after_refused_renewal(&self, backoff: &mut LoginBackoff, error: &RemoteError) {
        if backoff.failures == 0 {
            tracing::info!(
                store = self.store,
                %error,
                "failed to renew the keystore token"
            );
        }

        let are_logins_suspended = backoff.backoff_error().is_some();
        if are_logins_suspended {
            // Back off, and then try the renewal again.
            backoff.record_failure(error, /* lockout_pause */ None);
        } else {
            // Ignore the error: `log_in` has recorded it for the backoff.
            drop(self.log_in(backoff).await);
        }
    }

    /// Stores the token from a login or renewal, or starts the backoff after its failure. For a
    /// renewal, `full_lifetime` is the lifetime that the original login has granted.
    fn record_login_result(
        &self,
        backoff: &mut LoginBackoff,
        requested_at: Instant,
        full_lifetime: Option<Duration>,
        result: Result<IssuedToken<L::Secret>, RemoteError>,
    ) -> Result<Arc<Token<L::Secret>>, RemoteError> {
        match result {
            Ok(issued) => {
                backoff.failures = 0;
                backoff.last_error = None;

                let token = Arc::new(Token::new(issued, requested_at, full_lifetime));
                self.current.store(Some(Arc::clone(&token)));
                self.replaced.notify_one();
                Ok(token)
            }
            Err(error) => {
                if backoff.failures == 0 {
                    tracing::warn!(
                        store = self.store,
                        %error,
                        "keystore login or token renewal failed"
                    );
                }

                backoff.record_failure(&error, self.login.pause_after(&error));
                Err(error)
            }
        }
    }
}

impl LoginBackoff {
    /// Returns the last login error while the backoff lasts, or `None` if another login is allowed.
    fn backoff_error(&self) -> Option<RemoteError> {
        let now = Instant::now();
        match &self.lockout {
            Some((until, error)) if now < *until => Some(error.clone()),
            _ if now < self.not_before => self.last_error.clone(),
            _ => None,
        }
    }

    /// Returns the earliest time for the next login, or for the next token renewal if `is_renewal`
    /// is true.
    fn next_attempt_at(&self, is_renewal: bool) -> Instant {
        match &self.lockout {
            Some((until, _)) if !is_renewal => self.not_before.max(*until),
            _ => self.not_before,
        }
    }

    /// Records a failed login or renewal and starts the backoff. If `lockout_pause` is set, logins
    /// are also suspended for that service-specific duration.
    fn record_failure(&mut self, error: &RemoteError, lockout_pause: Option<Duration>) {
        let pause_max = if error.is_refusal() {
            LOGIN_REFUSED_PAUSE_MAX
        } else {
            LOGIN_PAUSE_MAX
        };
        let pause = match error {
            // Nothing was sent, and the circuit breaker has its own backoff.
            RemoteError::CircuitOpen { .. } => with_jitter(LOGIN_PAUSE_MIN / 2, 0.5),
            _ => with_jitter(
                exponential_backoff(LOGIN_PAUSE_MIN, self.failures, pause_max),
                0.5,
            ),
        };

        let now = Instant::now();
        self.failures = self.failures.saturating_add(1);
        self.not_before = now + pause;
        self.last_error = Some(error.clone());
        if let Some(lockout_pause) = lockout_pause {
            self.lockout = Some((now + with_jitter(lockout_pause, 0.1), error.clone()));
        }
    }

    /// Records whether the service accepts requests after a rejected token was replaced. If not,
    /// delays the next such login.
    fn record_relogin_result(&mut self, is_accepted: bool) {
        if is_accepted {
            self.failed_relogins = 0;
            return;
        }

        let pause = exponential_backoff(LOGIN_PAUSE_MIN, self.failed_relogins, RELOGIN_PAUSE_MAX);
        self.failed_relogins = self.failed_relogins.saturating_add(1);
        self.no_relogin_before = Instant::now() + with_jitter(pause, 0.5);
    }
}

/// Returns whether a renewal failed because of the token, rather than because the service is
/// unreachable or unavailable. Most error statuses count: Vault, for example, responds with 500 for
/// a token past its maximum lifetime.
fn is_token_error(error: &RemoteError) -> bool {
    match error {
        RemoteError::Refused { status, .. } => !is_unavailable(*status),
        RemoteError::Malformed(_) | RemoteError::TooLarge { .. } | RemoteError::Unusable(_) => true,
        RemoteError::Connect { .. }
        | RemoteError::Broken { .. }
        | RemoteError::TimedOut { .. }
        | RemoteError::CircuitOpen { .. }
        | RemoteError::Overloaded => false,
    }
}

/// Background task that refreshes tokens before they expire. Runs until it is aborted.
async fn run_token_refresh<L: Authenticator>(shared: Arc<SessionInner<L>>) {
    loop {
        let replaced = shared.replaced.notified();
        let current = shared.current.load_full();
        let refresh_at = current.as_ref().and_then(|token| token.refresh_at());
        let is_renewal = current.is_some_and(|token| token.may_be_renewed());

        match refresh_at {
            None => replaced.await,
            Some(at) => {
                let at = at.max(shared.backoff.lock().await.next_attempt_at(is_renewal));
                if timeout_at(at, replaced).await.is_err() {
                    shared.refresh().await;
                }
            }
        }
    }
}
