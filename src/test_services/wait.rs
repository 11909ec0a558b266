//! Polling with timeouts. This is the only test module that may sleep, which `scripts/tidy/main.rs` enforces.

use std::time::{Duration, Instant};

/// Timeout for events that must eventually happen.
///
/// It is generous because machines can be busy, and a passing test never waits that long. Use a shorter timeout only
/// where the duration distinguishes two outcomes.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

const PAUSE: Duration = Duration::from_millis(10);

/// Polls `probe` until it returns a value. Panics with `what` after `limit`.
#[track_caller]
pub fn wait_for<T>(what: &str, limit: Duration, probe: impl FnMut() -> Option<T>) -> T {
    match poll(limit, probe) {
        Some(value) => value,
        None => panic!("waited {limit:?} in vain for: {what}"),
    }
}

/// Polls `probe` until it returns a value. Returns `None` after `limit`.
pub fn poll<T>(limit: Duration, mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(value) = probe() {
            return Some(value);
        }
        if Instant::now() >= deadline {
            return None;
        }
        std::thread::sleep(PAUSE);
    }
}

/// Sleeps for `pause` between two steps of a deliberately paced load.
pub async fn pace(pause: Duration) {
    tokio::time::sleep(pause).await;
}

/// Sleeps until `moment`, for example to simulate network delay.
pub async fn until(moment: tokio::time::Instant) {
    tokio::time::sleep_until(moment).await;
}
