//! Limits and timeouts that several files of this crate use.

use std::time::Duration;

/// Maximum number of attempts per request to a service, including the first. A service with more
/// addresses gets more attempts.
pub(crate) const REMOTE_ATTEMPTS_MAX: usize = 3;

/// Maximum number of concurrent requests to one service. Further requests wait until their timeout.
pub const REMOTE_REQUESTS_MAX: usize = 64;

/// Number of consecutive failed requests after which the circuit breaker of a service opens.
pub const CIRCUIT_FAILURES: u32 = 5;

/// Maximum time for which a service's circuit breaker stays open. Noticing that the service has
/// recovered can take this much longer.
pub(crate) const CIRCUIT_PAUSE_MAX: Duration = Duration::from_secs(2);
