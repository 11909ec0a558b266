//! Pauses for unit tests that poll for a condition. `test_services/wait.rs` is the equivalent for
//! processes.

use std::time::Duration;

/// Timeout for events that must eventually happen. A passing test never waits that long, even on a
/// busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Polling interval. Polling without a pause would take CPU time from the threads that the test
/// waits for.
const PAUSE: Duration = Duration::from_millis(2);

/// Sleeps for one polling interval.
pub async fn pause() {
    tokio::time::sleep(PAUSE).await;
}

/// Blocks the thread for one polling interval.
pub fn pause_thread() {
    std::thread::sleep(PAUSE);
}
