//! HTTP client for one remote service, with connection pooling, retries, failover and a circuit breaker.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Client, Url};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::circuit::{Circuit, CircuitView};
use super::error::RemoteError;
use super::request::Request;
use super::response::RemoteResponse;
use super::retry;
use super::tls::{SetUpError, TlsOptions};
use crate::base::limits::{
    REMOTE_ATTEMPT_TIMEOUT, REMOTE_ATTEMPTS_MAX, REMOTE_CONNECT_TIMEOUT, REMOTE_REQUEST_TIMEOUT,
    REMOTE_REQUESTS_MAX, REMOTE_REQUESTS_WAITING_MAX,
};
use crate::client::Credentials;
use crate::crypto::api_key::ApiKey;

/// Maximum number of concurrent health checks per external keystore. They don't count toward the limit for normal
/// requests.
const REMOTE_HEALTH_CHECKS_MAX: usize = 8;

/// How long an idle connection to an external keystore is kept.
const REMOTE_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Settings of an `HttpClient`.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// Short name of the keystore, for errors and logs.
    pub store: &'static str,
    /// Addresses of the service, at least one, with the preferred one first. Each must be able to serve every request,
    /// because the client uses whichever works. Only scheme, host, port and path are used.
    pub addresses: Vec<Url>,
    /// Trusted CAs and the client certificate.
    pub tls: TlsOptions,
    /// Whether to follow one redirect by resending the whole request, even to another host. Enable this only for
    /// services that need it, because the redirect target receives the credentials.
    pub follows_redirect: bool,
    /// Whether to use the proxy from the environment variables. No proxy is used if all addresses are loopback
    /// addresses.
    pub uses_proxy: bool,
    /// Returns the effective status of a response. For example, some services respond with 400 when they are busy, and
    /// only the body shows the real cause.
    pub status_of: fn(&RemoteResponse) -> u16,
    /// Timeout for connecting, including the TLS handshake.
    pub connect_timeout: Duration,
    /// Timeout for one attempt.
    pub attempt_timeout: Duration,
    /// Timeout for a request, including all retries.
    pub request_timeout: Duration,
}

impl ClientSettings {
    /// Returns the default settings for `addresses`.
    pub fn new(store: &'static str, addresses: Vec<Url>) -> Self {
        Self {
            store,
            addresses,
            tls: TlsOptions::default(),
            follows_redirect: false,
            uses_proxy: true,
            status_of: |answer| answer.status,
            connect_timeout: REMOTE_CONNECT_TIMEOUT,
            attempt_timeout: REMOTE_ATTEMPT_TIMEOUT,
            request_timeout: REMOTE_REQUEST_TIMEOUT,
        }
    }
}

/// HTTP client for one service, which may have several addresses.
pub struct HttpClient {
    pub(super) settings: ClientSettings,
    /// Client that reuses connections.
    pub(super) pooled: Client,
    /// Client that opens a new connection for each request. Used for retries, because the cause of the first failure
    /// may have silently broken all pooled connections.
    pub(super) fresh: Client,
    /// Index of the address that last worked.
    preferred: AtomicUsize,
    /// Suppresses repeated failover warnings. Set when one is logged, and cleared when any address responds.
    is_logged: AtomicBool,
    /// Number of retries so far.
    retries: AtomicU64,
    circuit: Circuit,
    /// Limits the number of requests in flight, not counting queued requests.
    slots: Semaphore,
    places: Semaphore,
    /// Limits concurrent health checks.
    questions: Semaphore,
}

impl HttpClient {
    /// Creates a client without connecting.
    ///
    /// # Errors
    ///
    /// [`SetUpError`] if a TLS file can't be used or there is no address.
    pub fn new(settings: ClientSettings) -> Result<Self, SetUpError> {
        let tls = settings.tls.load()?;
        Self::with_tls(settings, tls)
    }

    /// Creates a client that authenticates with a certificate generated from `key`.
    ///
    /// # Errors
    ///
    /// [`SetUpError`] if a TLS file can't be used or there is no address.
    pub fn with_api_key(settings: ClientSettings, key: ApiKey) -> Result<Self, SetUpError> {
        let tls = settings
            .tls
            .load_with_credentials(Credentials::ApiKey(key))?;
        Self::with_tls(settings, tls)
    }

    fn with_tls(settings: ClientSettings, tls: rustls::ClientConfig) -> Result<Self, SetUpError> {
        if settings.addresses.is_empty() {
            return Err(SetUpError::new("no endpoint specified"));
        }
        let build = |idle_max: usize| {
            let builder = Client::builder()
                .tls_backend_preconfigured(tls.clone())
                .http1_only()
                .redirect(Policy::none())
                .connect_timeout(settings.connect_timeout)
                .tcp_keepalive(REMOTE_IDLE_TIMEOUT)
                .pool_idle_timeout(REMOTE_IDLE_TIMEOUT)
                .pool_max_idle_per_host(idle_max)
                .user_agent(concat!("keswick/", env!("CARGO_PKG_VERSION")));
            let uses_proxy = settings.uses_proxy && !settings.addresses.iter().all(is_loopback);
            let builder = match uses_proxy {
                true => builder,
                false => builder.no_proxy(),
            };
            builder.build().map_err(SetUpError::new)
        };
        Ok(Self {
            pooled: build(REMOTE_REQUESTS_MAX)?,
            fresh: build(0)?,
            preferred: AtomicUsize::new(0),
            is_logged: AtomicBool::new(false),
            retries: AtomicU64::new(0),
            circuit: Circuit::new(settings.store),
            slots: Semaphore::new(REMOTE_REQUESTS_MAX),
            places: Semaphore::new(REMOTE_REQUESTS_MAX + REMOTE_REQUESTS_WAITING_MAX),
            questions: Semaphore::new(REMOTE_HEALTH_CHECKS_MAX),
            settings,
        })
    }

    /// Sends `request`, with retries where they are safe and useful. Fails over to the next address if one fails.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if there is no response. A response with an error status is returned as `Ok`.
    pub async fn send(&self, request: &Request) -> Result<RemoteResponse, RemoteError> {
        let permit = self.circuit.enter()?;
        let result = self.send_with_retries(request, permit.is_probe()).await;
        match &result {
            Ok(answer) if matches!(answer.status, 502..=504) => {
                permit.fail(&answer.refused(&request.label(), |_| None));
            }
            // Any other response shows that the service works, even if it rejects the request.
            Ok(_) => permit.succeed(),
            Err(error) if error.is_transport_error() => permit.fail(error),
            Err(_) => drop(permit),
        }
        result
    }

    /// Sends `request` once to each address until `is_good` accepts a response, and returns the last result. Meant for
    /// health checks, so it bypasses the circuit breaker.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if the last address didn't respond, or too many checks are in progress.
    pub async fn probe_addresses(
        &self,
        request: &Request,
        is_good: impl Fn(&RemoteResponse) -> bool,
    ) -> Result<RemoteResponse, RemoteError> {
        let deadline = Instant::now() + self.settings.request_timeout;
        let turn = timeout_at(deadline, self.questions.acquire()).await;
        let _turn = turn.map_err(|_| RemoteError::Overloaded)?;
        let first = self.preferred.load(Ordering::Relaxed);
        let mut last = None;
        for offset in 0..self.settings.addresses.len() {
            let address = self.address(first + offset);
            let result = self.attempt(request, address, offset > 0, deadline).await;
            if result.as_ref().is_ok_and(&is_good) {
                return result;
            }
            last = Some(result);
        }
        last.unwrap_or_else(|| Err(RemoteError::Unusable("no endpoint specified".to_owned())))
    }

    /// Runs [`Self::probe_addresses`], and retries it if no response arrives. Meant for startup checks, which the caller
    /// doesn't retry.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if the last attempt got no response, or too many checks are in progress.
    pub async fn probe_addresses_with_retries(
        &self,
        request: &Request,
        is_good: impl Fn(&RemoteResponse) -> bool,
    ) -> Result<RemoteResponse, RemoteError> {
        for attempt in 1..REMOTE_ATTEMPTS_MAX {
            let result = self.probe_addresses(request, &is_good).await;
            let pause = retry::pause(attempt, &result);
            match pause.filter(|_| result.is_err() && retry::is_retryable(&result)) {
                Some(pause) => sleep(pause).await,
                None => return result,
            }
        }
        self.probe_addresses(request, is_good).await
    }

    /// Sends `request` once to an `address` that the service has advertised. Bypasses the circuit breaker, which only
    /// covers the configured addresses.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if there is no response, or too many requests are in progress.
    pub async fn send_once_to(
        &self,
        request: &Request,
        address: &Url,
    ) -> Result<RemoteResponse, RemoteError> {
        let deadline = Instant::now() + self.settings.request_timeout;
        let _slots = self.acquire_slot(deadline).await?;
        self.attempt(request, address, true, deadline).await
    }

    /// Returns the state of the circuit breaker and the number of retries.
    pub fn circuit(&self) -> CircuitView {
        CircuitView {
            retries: self.retries.load(Ordering::Relaxed),
            ..self.circuit.view()
        }
    }

    /// Returns the address that requests currently try first.
    pub fn preferred_address(&self) -> &Url {
        self.address(self.preferred.load(Ordering::Relaxed))
    }

    async fn send_with_retries(
        &self,
        request: &Request,
        is_probe: bool,
    ) -> Result<RemoteResponse, RemoteError> {
        let deadline = Instant::now() + self.settings.request_timeout;
        let _slots = self.acquire_slot(deadline).await?;
        let addresses = self.settings.addresses.len();
        let attempts = match is_probe {
            true => addresses,
            false => addresses.max(REMOTE_ATTEMPTS_MAX),
        };
        let mut at = self.preferred.load(Ordering::Relaxed);
        let mut may_have_been_done = false;
        for attempt in 1.. {
            let address = self.address(at);
            let result = self.attempt(request, address, attempt > 1, deadline).await;
            let is_last = attempt >= attempts
                || !retry::is_retryable(&result)
                || !retry::is_retry_allowed(request.repeat, &result);
            if retry::should_fail_over(&result) {
                at = self.fail_over_from(at);
            }
            let pause = match attempt < addresses && retry::should_fail_over(&result) {
                // No pause is needed, because the next address has not been tried yet.
                true => Some(Duration::ZERO),
                false => retry::pause(attempt, &result),
            };
            let again_at = pause.map(|pause| Instant::now() + pause);
            match again_at.filter(|at| !is_last && *at < deadline) {
                Some(again_at) => {
                    may_have_been_done |= retry::may_have_been_done(&result);
                    sleep_until(again_at).await;
                    self.retries.fetch_add(1, Ordering::Relaxed);
                }
                None => {
                    if !retry::should_fail_over(&result) {
                        self.is_logged.store(false, Ordering::Relaxed);
                    }
                    return match result {
                        Ok(answer) => Ok(RemoteResponse {
                            may_have_been_done,
                            ..answer
                        }),
                        Err(error) => Err(error.after_earlier_attempts(may_have_been_done)),
                    };
                }
            }
        }
        // Unreachable: the loop always returns.
        Err(RemoteError::Unusable("no attempt".to_owned()))
    }

    /// Waits until the concurrency limit allows another request. Fails if the queue is full or `deadline` passes.
    async fn acquire_slot(
        &self,
        deadline: Instant,
    ) -> Result<(SemaphorePermit<'_>, SemaphorePermit<'_>), RemoteError> {
        let place = self.places.try_acquire();
        let place = place.map_err(|_| RemoteError::Overloaded)?;
        match timeout_at(deadline, self.slots.acquire()).await {
            Ok(Ok(slot)) => Ok((place, slot)),
            // The semaphore is never closed.
            Ok(Err(_)) | Err(_) => Err(RemoteError::Overloaded),
        }
    }

    fn address(&self, index: usize) -> &Url {
        let addresses = &self.settings.addresses;
        &addresses[index % addresses.len()]
    }

    /// Switches from the failed address at `index` to the next one, and returns the new index. Leaves the preferred
    /// address unchanged if another request has already switched.
    fn fail_over_from(&self, index: usize) -> usize {
        let count = self.settings.addresses.len();
        let next = (index + 1) % count;
        let order = Ordering::Relaxed;
        let exchanged = self.preferred.compare_exchange(index, next, order, order);
        if exchanged.is_ok() && count > 1 && !self.is_logged.swap(true, order) {
            let (from, to) = (self.address(index), self.address(next));
            tracing::warn!(
                store = self.settings.store,
                from = origin(from),
                to = origin(to),
                "keystore endpoint failed; trying the next endpoint"
            );
        }
        next
    }
}

/// Returns the scheme, host and port of `url`, for messages. Omits the rest, which may contain a password.
pub(super) fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

fn is_loopback(url: &Url) -> bool {
    match url.host_str() {
        Some("localhost") => true,
        Some(host) => {
            let host = host.trim_start_matches('[').trim_end_matches(']');
            host.parse::<std::net::IpAddr>()
                .is_ok_and(|ip| ip.is_loopback())
        }
        None => false,
    }
}
