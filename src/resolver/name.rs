//! The lookups of one host name, of which at most one runs at a time.
//!
//! A lookup runs on its own thread, and stores its result in [`Lookups`]. Callers wait for it and
//! then read the stored addresses. A TLS connection waits only briefly if earlier addresses are
//! known. A plain connection always waits for the result. A *prefetch* is a lookup ahead of the
//! first connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keswick_base::log_throttle::LogThrottle;
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

use crate::LookupError;

/// How long a lookup may run before TLS connections use the last known addresses instead. It is
/// shorter than the delay after which a slow request is sent a second time (hedged).
const FRESH_ADDRESSES_WAIT: Duration = Duration::from_millis(200);

/// How long a prefetch waits for the first lookup of a name, counted from the start of that lookup.
/// It allows for two name servers that don't respond.
const PREFETCH_WAIT: Duration = Duration::from_secs(12);

/// Duration from which a lookup is reported as slow.
const SLOW_LOOKUP: Duration = Duration::from_secs(2);

/// Minimum interval between two log records about one name.
const LOG_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Blocking function that returns the addresses of a host.
pub(crate) type LookupFn = Arc<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

/// Whether a connection verifies its server. Only then may it use addresses that the name no longer
/// has, because another service may have got them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Security {
    /// The connection uses TLS.
    Tls,
    /// The connection sends its data to whatever listens at the address.
    Plain,
}

impl Security {
    /// Returns the security of a connection to `url`.
    pub fn of_url(url: &str) -> Self {
        if url.starts_with("https:") {
            Self::Tls
        } else {
            Self::Plain
        }
    }
}

/// A host name, and the results of its lookups.
#[derive(Default)]
pub(crate) struct Name {
    host: String,
    state: Mutex<Lookups>,
    /// Wakes the tasks that wait for the end of a lookup.
    tasks: Notify,
    /// Wakes the threads that wait for the end of a lookup.
    threads: Condvar,
    warnings: LogThrottle,
}

#[derive(Default)]
struct Lookups {
    /// Start of the latest lookup, or `None` before the first one.
    started_at: Option<Instant>,
    is_running: bool,
    /// Result of the last successful lookup. Empty if no lookup has succeeded.
    addresses: Vec<SocketAddr>,
    /// Earlier addresses of the family (IPv4 or IPv6) that the last successful lookup lacks. A
    /// lookup sends one DNS query for each family, and succeeds even if one response is lost, so
    /// these addresses may still be valid.
    missing_family: Vec<SocketAddr>,
    /// Error of the last finished lookup, or `None` if it has succeeded.
    error: Option<LookupError>,
    /// Duration of the last finished lookup.
    duration: Duration,
}

impl Lookups {
    /// Returns the time until the running lookup has this `age`, or zero if no lookup is running.
    fn time_until(&self, age: Duration) -> Duration {
        match self.started_at {
            Some(started_at) if self.is_running => age.saturating_sub(started_at.elapsed()),
            _ => Duration::ZERO,
        }
    }

    /// Returns how long a new connection waits for the running lookup.
    fn connection_wait(&self, security: Security) -> Duration {
        let has_fallback = security == Security::Tls && !self.addresses.is_empty();
        if has_fallback {
            self.time_until(FRESH_ADDRESSES_WAIT)
        } else {
            // Wait without a limit, unless the lookup has already finished.
            self.time_until(Duration::MAX)
        }
    }

    /// Returns how long a prefetch waits for the running lookup.
    fn prefetch_wait(&self) -> Duration {
        if self.has_no_result() {
            self.time_until(PREFETCH_WAIT)
        } else {
            Duration::ZERO
        }
    }

    /// Stores the result of a successful lookup. Of the earlier addresses, keeps only those of a
    /// family that the result lacks.
    fn replace_addresses(&mut self, addresses: Vec<SocketAddr>) {
        let has_family =
            |old: &SocketAddr| addresses.iter().any(|new| new.is_ipv4() == old.is_ipv4());
        self.missing_family.append(&mut self.addresses);
        self.missing_family.retain(|old| !has_family(old));
        self.addresses = addresses;
    }

    /// Returns the addresses that a connection may try, the best ones first.
    fn usable_addresses(&self, security: Security) -> Vec<SocketAddr> {
        match security {
            Security::Tls => [&self.addresses[..], &self.missing_family].concat(),
            Security::Plain if self.error.is_none() => self.addresses.clone(),
            Security::Plain => Vec::new(),
        }
    }

    /// Returns whether no lookup has finished yet.
    fn has_no_result(&self) -> bool {
        self.addresses.is_empty() && self.error.is_none()
    }
}

impl Name {
    pub(crate) fn new(host: &str) -> Self {
        Self {
            host: host.to_owned(),
            ..Self::default()
        }
    }

    /// Starts a lookup, unless one is running or has begun within `interval`.
    pub(crate) fn start_lookup(self: &Arc<Self>, lookup: &LookupFn, interval: Duration) {
        let mut state = self.state.lock();
        let is_recent = |started_at: Instant| started_at.elapsed() < interval;
        if state.is_running || state.started_at.is_some_and(is_recent) {
            return;
        }
        state.started_at = Some(Instant::now());
        state.is_running = true;
        drop(state);

        // Don't use the runtime's blocking pool: file operations need it, and an exit waits for it.
        let name = Arc::clone(self);
        let lookup = Arc::clone(lookup);
        let thread = std::thread::Builder::new().name("lookup".to_owned());
        if let Err(error) = thread.spawn(move || name.finish_lookup(lookup(&name.host))) {
            self.finish_lookup(Err(error));
        }
    }

    fn finish_lookup(&self, result: io::Result<Vec<SocketAddr>>) {
        let mut state = self.state.lock();
        state.is_running = false;
        state.duration = state
            .started_at
            .map(|time| time.elapsed())
            .unwrap_or_default();
        state.error = match result {
            Ok(addresses) => {
                state.replace_addresses(addresses);
                None
            }
            Err(error) => Some(LookupError::failed(&self.host, &error)),
        };
        self.tasks.notify_waiters();
        self.threads.notify_all();
        drop(state);

        if let Some(warning) = self.warning()
            && self.warnings.allow(LOG_INTERVAL)
        {
            tracing::warn!("{warning}; the last addresses of that host stay in use for TLS");
        }
    }

    /// Returns the result of the running lookup, or with TLS the last addresses if it is slow or
    /// fails.
    pub(crate) async fn addresses(
        &self,
        port: u16,
        security: Security,
    ) -> Result<Vec<SocketAddr>, LookupError> {
        self.wait(|state| state.connection_wait(security)).await;
        self.last_addresses(port, security)
    }

    /// Returns the same as [`Self::addresses`], but blocks.
    pub(crate) fn addresses_blocking(
        &self,
        port: u16,
        security: Security,
    ) -> Result<Vec<SocketAddr>, LookupError> {
        let mut state = self.state.lock();
        let limit = state.connection_wait(security);

        // Wait only for the lookup that is running now. Its start time distinguishes it from a
        // later lookup that begins before this thread wakes up.
        let awaited_start = state.started_at;
        let is_running =
            |state: &mut Lookups| state.is_running && state.started_at == awaited_start;
        self.threads.wait_while_for(&mut state, is_running, limit);
        drop(state);

        self.last_addresses(port, security)
    }

    /// Waits a limited time for the first lookup. Returns whether the name has an address.
    pub(crate) async fn until_first_result(&self) -> bool {
        self.wait(Lookups::prefetch_wait).await;
        !self.state.lock().addresses.is_empty()
    }

    /// Waits for the running lookup, for at most the time that `limit` computes from the state.
    async fn wait(&self, limit: impl FnOnce(&Lookups) -> Duration) {
        // Subscribe under the lock, so that exactly the running lookup wakes this task.
        let (finished, limit) = {
            let state = self.state.lock();
            (self.tasks.notified(), limit(&state))
        };

        if !limit.is_zero() {
            // Ignore a timeout: the caller uses the last result.
            let _ = tokio::time::timeout(limit, finished).await;
        }
    }

    fn last_addresses(
        &self,
        port: u16,
        security: Security,
    ) -> Result<Vec<SocketAddr>, LookupError> {
        let mut addresses = self.state.lock().usable_addresses(security);
        for address in &mut addresses {
            address.set_port(port);
        }

        if addresses.is_empty() {
            return Err(self.error().unwrap_or_else(|| self.unfinished()));
        }
        Ok(addresses)
    }

    /// Returns why the current addresses are unknown, or `None` if the last lookup has succeeded.
    pub(crate) fn error(&self) -> Option<LookupError> {
        let state = self.state.lock();
        if state.has_no_result() {
            Some(self.unfinished())
        } else {
            state.error.clone()
        }
    }

    fn unfinished(&self) -> LookupError {
        LookupError::Unfinished(self.host.clone())
    }

    /// Describes a slow or failed lookup. Returns `None` if the last lookup was fine, or if the
    /// name has no address, which the failed connections report.
    pub(crate) fn warning(&self) -> Option<String> {
        let state = self.state.lock();
        let is_overdue = state.is_running && state.time_until(SLOW_LOOKUP).is_zero();
        let is_slow = is_overdue || state.duration >= SLOW_LOOKUP;

        if state.addresses.is_empty() {
            return None;
        }
        match &state.error {
            Some(error) => Some(error.to_string()),
            None => is_slow.then(|| {
                format!(
                    "the lookup of the name '{}' takes more than {SLOW_LOOKUP:?}",
                    self.host
                )
            }),
        }
    }

    /// Returns the time since the end of the last lookup, or zero while a lookup is running.
    pub(crate) fn idle_time(&self) -> Duration {
        let state = self.state.lock();
        match state.started_at {
            Some(started_at) if !state.is_running => (started_at + state.duration).elapsed(),
            _ => Duration::ZERO,
        }
    }
}
