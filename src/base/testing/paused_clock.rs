//! Measures timeouts of network calls, independent of other load on the machine.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, pause, resume, timeout};

use super::polling::pause_thread;

/// Time by which the paused clock advances at once. Between two steps, real sockets get time to
/// connect and send.
const STEP: Duration = Duration::from_millis(25);

/// Runs `call` with tokio's clock paused, and returns its result and its duration by that clock.
///
/// Use this only for a call that gets no response, because a real server may be slower than this
/// clock. The test must use the current-thread runtime.
pub async fn with_paused_clock<T>(call: impl Future<Output = T>) -> (T, Duration) {
    pause();
    let started_at = Instant::now();
    let mut call = pin!(call);
    loop {
        if let Ok(result) = timeout(STEP, &mut call).await {
            let duration = started_at.elapsed();
            resume();
            return (result, duration);
        }
        pause_thread();
    }
}
