//! Retry policy: which failures are retried, and the delay between attempts.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::backoff::random_up_to;
use keswick_crypto::random;

use crate::error::ClientError;
use crate::transport::ServerResponse;

/// Maximum number of attempts per request and server, including the first.
pub(crate) const ATTEMPTS_MAX: usize = 3;

/// Function that sleeps between attempts. Tests replace it.
pub(crate) type RetrySleep =
    Arc<dyn Fn(Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// Returns a `RetrySleep` that sleeps on the tokio timer.
pub(crate) fn sleep() -> RetrySleep {
    Arc::new(|time| Box::pin(tokio::time::sleep(time)))
}

/// Returns whether to retry on the same server: the network failed, or the server responded
/// with 429 or 503.
pub(crate) fn is_retryable(result: &Result<ServerResponse, ClientError>) -> bool {
    match result {
        Ok(response) => matches!(response.status(), 429 | 503),
        Err(error) => error.is_connection(),
    }
}

/// Returns whether the server may have received the request. Status 429 comes from a proxy that
/// has not forwarded it.
pub(crate) fn may_have_arrived(result: &Result<ServerResponse, ClientError>) -> bool {
    match result {
        Ok(response) => response.status() != 429,
        Err(error) => !error.is_unsent(),
    }
}

/// Returns whether to try another server: this one was unreachable or responded with a 5xx status.
///
/// 501 is excluded, because the other servers won't implement the call either.
pub(crate) fn needs_failover(result: &Result<ServerResponse, ClientError>) -> bool {
    match result {
        Ok(response) => response.status() >= 500 && response.status() != 501,
        Err(_) => true,
    }
}

/// Returns the retry delay: 200 ms plus jitter, so that clients don't all retry at once.
pub(crate) fn delay() -> Duration {
    Duration::from_millis(200) + random_up_to(Duration::from_millis(800))
}

/// Returns a random number for non-cryptographic use.
pub(crate) fn random_number() -> u32 {
    random::array().map(u32::from_le_bytes).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_are_spread_over_the_documented_range() {
        let delays: Vec<Duration> = (0..200).map(|_| delay()).collect();
        let (least, most) = (Duration::from_millis(200), Duration::from_millis(999));
        assert!(delays.iter().all(|delay| (least..=most).contains(delay)));
        assert!(delays.iter().any(|delay| *delay != delays[0]));
    }
}
