//! HTTP client for one remote service, with connection pooling, retries, failover and a circuit
//! breaker.
//!
//! A request passes the circuit breaker, waits for a *slot* (the limit on concurrent requests), and
//! then tries the service's addresses in turn, starting with the *preferred address*. A *failover*
//! makes another address the preferred one, and a *fail-back* returns to an earlier one.
//!
//! Each address leads to one server of the service. A slow read is also sent to the next address,
//! as a hedge. An address index wraps around, so it may exceed the number of addresses.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keswick_base::limits::{REMOTE_ATTEMPT_TIMEOUT, REMOTE_CONNECT_TIMEOUT};
use reqwest::Url;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::addresses::Addresses;
use crate::circuit::{Circuit, CircuitView};
use crate::connections::{Connection, Connections};
use crate::error::RemoteError;
use crate::hedge::Hedging;
use crate::limits::{REMOTE_ATTEMPTS_MAX, REMOTE_REQUESTS_MAX};
use crate::request::Request;
use crate::response::RemoteResponse;
use crate::retry::{self, FailureScope};
use crate::tls::Credentials;
use crate::tls::options::{SetUpError, TlsOptions};

/// Timeout for a request to an external keystore, including all retries. It is below
/// `STORE_CALL_TIMEOUT`, so that the keystore client can report the cause and check whether a
/// create took effect.
const REMOTE_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of requests that can queue for an external keystore once `REMOTE_REQUESTS_MAX` is
/// reached. Equal to `KEY_LOADS_MAX`.
const REMOTE_REQUESTS_WAITING_MAX: usize = 4096;

/// Maximum number of concurrent health checks per external keystore. They don't count toward the
/// limit for normal requests.
const REMOTE_HEALTH_CHECKS_MAX: usize = 8;

/// Callback for each failed response. Also receives the index of the responding address.
type FailureObserver<'a> = dyn FnMut(usize, &RemoteResponse) + Send + 'a;

/// The redirects that a client follows. Their target receives the credentials.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Redirects {
    /// No redirect is followed.
    Never,
    /// Only to the same scheme, host and port.
    SameOrigin,
    /// Also to another host, but not from HTTPS to HTTP.
    AnyHost,
}

/// Settings of an `HttpClient`.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// Short name of the keystore, for errors and logs.
    pub store: &'static str,
    /// Addresses of the service, at least one, with the preferred one first. Each must be able to
    /// serve every request, because the client uses whichever works. Only scheme, host, port and
    /// path are used.
    pub addresses: Vec<Url>,
    /// Trusted CAs and the client certificate.
    pub tls: TlsOptions,
    /// Which redirect is followed, once, by resending the whole request.
    pub redirects: Redirects,
    /// Whether to use the proxy from the environment variables. No proxy is used if all addresses
    /// are loopback addresses.
    pub uses_proxy: bool,
    /// Returns the effective status of a response. For example, some services respond with 400 when
    /// they are busy, and only the body shows the real cause.
    pub status_of: fn(&RemoteResponse) -> u16,
    /// Classifies a response as a failure of the request or of the whole server. Returns `None` if
    /// the response is the result of the request, which no other address would change.
    pub failure_of: fn(&RemoteResponse) -> Option<FailureScope>,
    /// Maximum number of requests in flight, including hedges. Further requests wait.
    pub requests_max: usize,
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
            redirects: Redirects::Never,
            uses_proxy: true,
            status_of: |response| response.status,
            failure_of: FailureScope::of_status,
            requests_max: REMOTE_REQUESTS_MAX,
            connect_timeout: REMOTE_CONNECT_TIMEOUT,
            attempt_timeout: REMOTE_ATTEMPT_TIMEOUT,
            request_timeout: REMOTE_REQUEST_TIMEOUT,
        }
    }
}

/// HTTP client for one service, which may have several addresses.
pub struct HttpClient {
    pub(crate) settings: ClientSettings,
    pub(crate) connections: Connections,
    pub(crate) addresses: Addresses,
    pub(crate) hedging: Hedging,
    /// Number of retries so far.
    retries: AtomicU64,
    /// Whether a request has waited for the first lookups of the addresses.
    has_prefetched: AtomicBool,
    circuit: Circuit,
    /// Limits the number of requests in flight, not counting queued requests.
    slots: Semaphore,
    /// Limits the total number of requests in flight and queued requests.
    queue_places: Semaphore,
    /// Limits concurrent health checks.
    health_check_slots: Semaphore,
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

    /// Creates a client that authenticates with `credentials`.
    ///
    /// # Errors
    ///
    /// [`SetUpError`] if a TLS file can't be used or there is no address.
    pub fn with_credentials(
        settings: ClientSettings,
        credentials: Credentials,
    ) -> Result<Self, SetUpError> {
        let tls = settings.tls.load_with_credentials(credentials)?;
        Self::with_tls(settings, tls)
    }

    fn with_tls(settings: ClientSettings, tls: rustls::ClientConfig) -> Result<Self, SetUpError> {
        let addresses = Addresses::new(settings.store, settings.addresses.clone());
        // Reserve an eighth of the slots for hedges, if there is another address to hedge to.
        let hedge_slots = match settings.addresses.len() {
            0 | 1 => 0,
            _ => settings.requests_max / 8,
        };

        Ok(Self {
            addresses: addresses.ok_or_else(|| SetUpError::new("no endpoint specified"))?,
            connections: Connections::new(&settings, tls)?,
            retries: AtomicU64::new(0),
            has_prefetched: AtomicBool::new(false),
            circuit: Circuit::new(settings.store),
            hedging: Hedging::new(settings.requests_max, hedge_slots),
            slots: Semaphore::new(settings.requests_max - hedge_slots),
            queue_places: Semaphore::new(settings.requests_max + REMOTE_REQUESTS_WAITING_MAX),
            health_check_slots: Semaphore::new(REMOTE_HEALTH_CHECKS_MAX),
            settings,
        })
    }

    /// Sends `request`, with retries where they are safe and useful. Fails over to the next address
    /// if one fails.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if there is no response. A response with an error status is returned as
    /// `Ok`.
    pub async fn send(&self, request: &Request) -> Result<RemoteResponse, RemoteError> {
        self.send_observed(request, &mut |_, _| ()).await
    }

    /// Sends `request` like [`Self::send`]. Calls `on_failure` with the address index and the
    /// response of each failed attempt.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if there is no response.
    pub async fn send_observed(
        &self,
        request: &Request,
        on_failure: &mut FailureObserver<'_>,
    ) -> Result<RemoteResponse, RemoteError> {
        if !self.has_prefetched.load(Ordering::Relaxed) {
            self.prefetch(self.addresses()).await;
            self.has_prefetched.store(true, Ordering::Relaxed);
        }

        let permit = self.circuit.enter()?;
        let result = self
            .send_with_retries(request, permit.is_probe(), on_failure)
            .await;

        match (&result, self.failure_of(&result)) {
            // Any result shows that the service works, even if it rejects the request.
            (Ok(_), None) => permit.succeed(),
            // An error response counts toward opening the circuit only for a read. A service that
            // can't change keys, for example because its disks are full, may still read them.
            (Ok(response), Some(FailureScope::Server)) if request.is_read() => {
                let error = response.refused(&request.label(), /* explain */ |_| None);
                permit.fail(&error);
            }
            (Err(error), Some(_)) => permit.fail(error),
            (Ok(_), Some(_)) | (Err(_), None) => drop(permit),
        }
        result
    }

    /// Sends `request` once to each address until `is_healthy` accepts a response, and prefers that
    /// address from then on. Meant for health checks, so it bypasses the circuit breaker.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if no address has responded, or too many checks are in progress.
    pub async fn probe_addresses(
        &self,
        request: &Request,
        is_healthy: impl Fn(&RemoteResponse) -> bool,
    ) -> Result<RemoteResponse, RemoteError> {
        self.prefetch(self.addresses()).await;

        let deadline = Instant::now() + self.settings.request_timeout;
        let _permit = timeout_at(deadline, self.health_check_slots.acquire())
            .await
            .map_err(|_| RemoteError::Overloaded)?;

        let first = self.addresses.preferred();
        let (responder, result) = self
            .staggered_probe(request, first, &is_healthy, deadline)
            .await;
        if result.as_ref().is_ok_and(is_healthy) {
            self.addresses.fail_over(first, responder);
        }
        result
    }

    /// Runs [`Self::probe_addresses`], and retries it if no response arrives. Meant for startup
    /// checks, which the caller doesn't retry.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if the last attempt got no response, or too many checks are in progress.
    pub async fn probe_addresses_with_retries(
        &self,
        request: &Request,
        is_healthy: impl Fn(&RemoteResponse) -> bool,
    ) -> Result<RemoteResponse, RemoteError> {
        for attempt in 1..REMOTE_ATTEMPTS_MAX {
            let result = self.probe_addresses(request, &is_healthy).await;
            let should_retry = result.is_err() && retry::is_retryable(&result);
            match retry::pause(attempt, &result) {
                Some(pause) if should_retry => sleep(pause).await,
                _ => return result,
            }
        }

        self.probe_addresses(request, is_healthy).await
    }

    /// Sends the health check `request` once to `address`, on a new connection. Bypasses the
    /// circuit breaker and the limit on requests.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if there is no response.
    pub async fn probe(
        &self,
        request: &Request,
        address: &Url,
    ) -> Result<RemoteResponse, RemoteError> {
        let deadline = Instant::now() + self.settings.request_timeout;
        self.attempt(request, address, Connection::Fresh, deadline)
            .await
    }

    /// Returns whether the caller should run [`Self::fail_back`] now, because requests have not
    /// used the first address for `interval`. If so, restarts the interval, so that only one caller
    /// gets `true`.
    pub fn claim_due_fail_back(&self, interval: Duration) -> bool {
        self.addresses.begin_fail_back(interval)
    }

    /// Sends `request` to the addresses that are configured before the one in use. Further requests
    /// go to the first of them whose response `is_healthy` accepts.
    pub async fn fail_back(&self, request: &Request, is_healthy: impl Fn(&RemoteResponse) -> bool) {
        let current = self.addresses.preferred();
        let deadline = Instant::now() + self.settings.request_timeout;

        for earlier in 0..current {
            let result = self
                .attempt(
                    request,
                    self.addresses.get(earlier),
                    Connection::Fresh,
                    deadline,
                )
                .await;
            if result.as_ref().is_ok_and(&is_healthy) {
                // Connections from before the failure may be dead.
                self.connections.discard_pools();
                return self.addresses.fail_back(current, earlier);
            }
        }
    }

    /// Sends `request` once to an `address` that the service has advertised. Bypasses the circuit
    /// breaker, which only covers the configured addresses.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if there is no response, or too many requests are in progress.
    pub async fn send_once_to(
        &self,
        request: &Request,
        address: &Url,
    ) -> Result<RemoteResponse, RemoteError> {
        self.prefetch(std::slice::from_ref(address)).await;

        let (_slots, deadline) = self.acquire_slot().await?;
        self.attempt(request, address, Connection::Fresh, deadline)
            .await
    }

    /// Returns the state of the circuit breaker and the number of retries.
    pub fn circuit(&self) -> CircuitView {
        CircuitView {
            retries: self.retries.load(Ordering::Relaxed),
            hedges: self.hedging.sent(),
            ..self.circuit.view()
        }
    }

    /// Returns the configured addresses.
    pub fn addresses(&self) -> &[Url] {
        &self.settings.addresses
    }

    /// Returns the address that requests currently try first.
    pub fn preferred_address(&self) -> &Url {
        self.addresses.get(self.addresses.preferred())
    }

    /// Tries the addresses in turn, until a result is final, or the attempts or the time run out.
    /// `is_probe` is set for the probe of a half-open circuit, which tries each address only once.
    async fn send_with_retries(
        &self,
        request: &Request,
        is_probe: bool,
        on_failure: &mut FailureObserver<'_>,
    ) -> Result<RemoteResponse, RemoteError> {
        let (_slots, deadline) = self.acquire_slot().await?;

        let address_count = self.addresses.count();
        let preferred_at_start = self.addresses.preferred();
        let attempts_max = if is_probe {
            address_count
        } else {
            address_count.max(REMOTE_ATTEMPTS_MAX)
        };

        // A change starts after the address at which the previous change has failed, if it has.
        let mut index = if request.is_read() {
            preferred_at_start
        } else {
            self.addresses.first_for_change()
        };
        // Whether an attempt before the current one may have taken effect.
        let mut may_have_been_done = false;
        // The last response of a server that works, but can't serve this request.
        let mut rejection: Option<RemoteResponse> = None;
        for attempt in 1.. {
            // Once all addresses have been tried, use new connections.
            let connection = if attempt > address_count {
                Connection::Fresh
            } else {
                Connection::Pooled
            };

            // With a rejection to fall back on, don't wait long for an address that gave no
            // response last time. `responder` is `index`, unless a hedge has responded first.
            let (responder, result) = if rejection.is_some() && self.addresses.is_silent(index) {
                Box::pin(self.brief_attempt(request, index, deadline)).await
            } else {
                self.hedged_attempt(request, index, connection, deadline)
                    .await
            };

            let failure = self.failure_of(&result);
            if let (Ok(response), Some(_)) = (&result, failure) {
                on_failure(responder % address_count, response);
            }
            self.update_preferred_address(request, preferred_at_start, responder, &result, failure);
            index = if failure.is_some() {
                responder + 1
            } else {
                responder
            };

            let retry_at = if attempt < attempts_max {
                self.retry_time(request, attempt, &result, failure, deadline)
            } else {
                None
            };
            let Some(retry_at) = retry_at else {
                return final_result(result, failure, rejection, may_have_been_done);
            };

            may_have_been_done |= retry::may_have_been_done(&result);
            if failure == Some(FailureScope::Request) {
                rejection = result.ok();
            }

            sleep_until(retry_at).await;
            self.retries.fetch_add(1, Ordering::Relaxed);
        }

        // Unreachable: the loop always returns.
        Err(RemoteError::Unusable("no attempt".to_owned()))
    }

    /// Decides where later requests start, after an attempt at the address `responder`.
    /// `preferred_at_start` is the address that was preferred when `request` began.
    fn update_preferred_address(
        &self,
        request: &Request,
        preferred_at_start: usize,
        responder: usize,
        result: &Result<RemoteResponse, RemoteError>,
        failure: Option<FailureScope>,
    ) {
        match failure {
            None if result.is_ok() => {
                // Prefer the address that has responded, if it is not the preferred one yet.
                self.addresses.fail_over(preferred_at_start, responder);
                self.addresses.record_success(request.is_read());
            }
            None => {}
            // Keep the preferred address until another one has done better, because all of them may
            // fail this request.
            Some(FailureScope::Request)
                if retry::is_retry_allowed(request.retry_policy, result) => {}
            // A request that must not be retried is a change that may have taken effect. It can't
            // try another address itself, so make the next change start there.
            Some(FailureScope::Request) => self.addresses.record_failed_change(responder),
            Some(FailureScope::Server) => self.addresses.fail_over(responder, responder + 1),
        }
    }

    /// Returns when to retry `request` after an attempt with `result`. Returns `None` if a retry is
    /// not allowed, would not help, or would not begin before `deadline`.
    fn retry_time(
        &self,
        request: &Request,
        attempts_made: usize,
        result: &Result<RemoteResponse, RemoteError>,
        failure: Option<FailureScope>,
        deadline: Instant,
    ) -> Option<Instant> {
        if !retry::is_retry_allowed(request.retry_policy, result) {
            return None;
        }

        let pause = if failure.is_some() && attempts_made < self.addresses.count() {
            // No pause is needed, because the next address has not been tried yet.
            Duration::ZERO
        } else if retry::is_retryable(result) {
            retry::pause(attempts_made, result)?
        } else {
            return None;
        };

        let retry_at = Instant::now() + pause;
        (retry_at < deadline).then_some(retry_at)
    }

    /// Classifies a failed attempt. Returns `None` if no other address would change the result.
    fn failure_of(&self, result: &Result<RemoteResponse, RemoteError>) -> Option<FailureScope> {
        match result {
            Ok(response) => (self.settings.failure_of)(response),
            Err(error) => error.is_transport_error().then_some(FailureScope::Server),
        }
    }

    /// Waits until the concurrency limit allows another request, and returns the permits that the
    /// request must hold, and its deadline. Fails if the queue is full or the wait takes too long.
    async fn acquire_slot(&self) -> Result<([SemaphorePermit<'_>; 2], Instant), RemoteError> {
        let began = Instant::now();
        let timeout = self.settings.request_timeout;
        let place = self
            .queue_places
            .try_acquire()
            .map_err(|_| RemoteError::Overloaded)?;

        // Stop waiting early enough that an attempt still ends before the caller gives up, which it
        // does after `STORE_CALL_TIMEOUT`. The semaphore is never closed.
        let queue_deadline = began + timeout * 9 / 10;
        let Ok(Ok(slot)) = timeout_at(queue_deadline, self.slots.acquire()).await else {
            return Err(RemoteError::Overloaded);
        };

        // After a long wait, extend the deadline so that one whole attempt fits. Otherwise the wait
        // would look like a timeout of the service.
        let usual_deadline = began + timeout;
        let end_of_first_attempt = Instant::now() + self.settings.attempt_timeout.min(timeout);
        Ok(([place, slot], usual_deadline.max(end_of_first_attempt)))
    }
}

/// Returns the result of a request whose last attempt has ended with `last_result` and `failure`.
///
/// `rejection` is an earlier response of a server that works, but couldn't serve the request.
/// `may_have_been_done` says whether an attempt before the last one may have taken effect.
fn final_result(
    last_result: Result<RemoteResponse, RemoteError>,
    failure: Option<FailureScope>,
    rejection: Option<RemoteResponse>,
    may_have_been_done: bool,
) -> Result<RemoteResponse, RemoteError> {
    // Prefer the rejection to the failure of a server, because the service as a whole is not down
    // if one of its servers has responded.
    if failure == Some(FailureScope::Server)
        && let Some(response) = rejection
    {
        return Ok(RemoteResponse {
            may_have_been_done: may_have_been_done || retry::may_have_been_done(&last_result),
            ..response
        });
    }

    match last_result {
        Ok(response) => Ok(RemoteResponse {
            may_have_been_done,
            ..response
        }),
        Err(error) => Err(error.after_earlier_attempts(may_have_been_done)),
    }
}
