//! Lets migrations wait for a keystore whose request quota is used up, and then continue more
//! slowly. Requests of clients don't wait: they get a 503.

mod pace;

use std::time::Duration;

use keswick_base::tasks::backoff::{next_pause, with_jitter};
use keswick_http_client::{RemoteError, count_requests};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use self::pace::Pace;
use crate::StoreError;

/// Backoff before the first retry. It doubles with each retry, up to [`BACKOFF_MAX`].
const BACKOFF_FIRST: Duration = Duration::from_secs(1);

/// Longest backoff between two retries, with ±25% jitter.
const BACKOFF_MAX: Duration = Duration::from_secs(16);

/// Time without any successful call after which a call fails. The longest quota period of a service
/// is one minute.
const QUOTA_STALL_MAX: Duration = Duration::from_secs(90);

/// Cause of a [`StoreError::Unavailable`] that is short-lived, such as a slow deletion. Holds
/// the message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RetryLater(pub String);

impl StoreError {
    /// Returns whether the keystore works, but the caller has to wait: the cause is status 429 or
    /// [`RetryLater`].
    pub fn is_throttled(&self) -> bool {
        self.is_rate_limited() || self.cause_of_unavailability::<RetryLater>().is_some()
    }

    fn is_rate_limited(&self) -> bool {
        matches!(
            self.cause_of_unavailability(),
            Some(RemoteError::Refused { status: 429, .. })
        )
    }

    /// Returns the cause of [`Self::Unavailable`] if it has the type `E`. Looks through nested
    /// `Unavailable` errors.
    fn cause_of_unavailability<E: std::error::Error + 'static>(&self) -> Option<&E> {
        let Self::Unavailable { source, .. } = self else {
            return None;
        };
        source
            .downcast_ref()
            .or_else(|| source.downcast_ref::<Self>()?.cause_of_unavailability())
    }
}

/// Repeats throttled keystore calls. Concurrent calls share one waiter, so that all slow down
/// together. A call also keeps retrying for as long as other calls succeed, so it doesn't fail just
/// because they use up the quota.
#[derive(Default)]
pub struct QuotaWaiter {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When the last call succeeded. `None` until one has.
    succeeded_at: Option<Instant>,
    pace: Pace,
}

impl QuotaWaiter {
    /// Limits the requests to 25 a second, a rate that then rises slowly until the first 429. Does
    /// nothing if the rate is limited already.
    pub fn start_slowly(&self) {
        self.state.lock().pace.start_slowly();
    }

    /// Runs `call`, and repeats it while it is [throttled](StoreError::is_throttled). A call that
    /// has been throttled is also repeated after other transient errors, because its earlier
    /// attempt may still hold a lock.
    ///
    /// # Errors
    ///
    /// The error of `call`, if it is not throttled or no call has succeeded for 90 seconds.
    pub async fn run<T, F>(&self, call: impl FnMut() -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        self.run_while(|| true, call).await
    }

    /// Like [`Self::run`], but stops repeating `call` when `may_repeat` returns false.
    ///
    /// # Errors
    ///
    /// The last error of `call`.
    pub async fn run_while<T, F>(
        &self,
        may_repeat: impl Fn() -> bool,
        mut call: impl FnMut() -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        // Time at which `call` was first throttled.
        let mut throttled_at = None;
        let mut backoff = BACKOFF_FIRST;

        loop {
            // Wait for this call's turn at the rate that all calls share.
            let start_at = self.state.lock().pace.reserve();
            let reserved_at = Instant::now();
            sleep_while(&may_repeat, start_at).await;

            let (result, requests) = count_requests(call()).await;
            let error = match result {
                Ok(result) => {
                    let mut state = self.state.lock();
                    state.succeeded_at = Some(Instant::now());
                    state.pace.record_success(requests.max(1));
                    return Ok(result);
                }
                Err(error) => error,
            };

            // Only status 429 shows that the rate is too high. `RetryLater` has other causes.
            if error.is_rate_limited() {
                self.state.lock().pace.slow_down(reserved_at);
            }
            let was_throttled = throttled_at.is_some();
            let should_retry = error.is_throttled() || (was_throttled && error.is_transient());
            if !should_retry {
                return Err(error);
            }

            // Give up if no call at all has succeeded for a long time. That time starts when this
            // call was first throttled, or at the last success of any call, whichever is later.
            let mut stalled_since = *throttled_at.get_or_insert_with(Instant::now);
            if let Some(succeeded_at) = self.state.lock().succeeded_at {
                stalled_since = stalled_since.max(succeeded_at);
            }
            if stalled_since.elapsed() >= QUOTA_STALL_MAX {
                return Err(error);
            }

            sleep_while(&may_repeat, Instant::now() + with_jitter(backoff, 0.25)).await;
            if !may_repeat() {
                return Err(error);
            }

            backoff = next_pause(backoff, BACKOFF_MAX);
        }
    }
}

/// Sleeps until `end`, or until `is_needed` returns false. Polls `is_needed` once a second.
async fn sleep_while(is_needed: impl Fn() -> bool, end: Instant) {
    while Instant::now() < end && is_needed() {
        let remaining = end.saturating_duration_since(Instant::now());
        sleep(remaining.min(BACKOFF_FIRST)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use futures_util::{StreamExt as _, stream};

    use super::*;
    use crate::remote::IntoStoreError as _;
    use crate::unavailable::cluster_unavailable;

    fn refused(status: u16) -> StoreError {
        let (what, message) = ("create".to_owned(), "no".to_owned());
        let error = RemoteError::Refused {
            what,
            status,
            message,
        };
        error.into_store("test")
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_throttled_call_is_repeated_and_not_forever() {
        for (status, waits) in [(429, true), (503, false), (403, false)] {
            let (began, waiter) = (Instant::now(), QuotaWaiter::default());
            let result = waiter.run(|| ready(Err::<(), _>(refused(status)))).await;
            assert!(result.is_err());
            assert_eq!(began.elapsed() >= QUOTA_STALL_MAX, waits, "{status}");
            assert_eq!(began.elapsed().is_zero(), !waits, "{status}");
        }
        assert!(cluster_unavailable(refused(429)).is_throttled());
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_waits_for_as_long_as_other_calls_succeed() {
        let (end, waiter) = (Instant::now() + 5 * QUOTA_STALL_MAX, QuotaWaiter::default());
        let starved = waiter.run(|| {
            if Instant::now() < end {
                ready(Err(refused(429)))
            } else {
                ready(Ok(()))
            }
        });
        let others = async {
            while Instant::now() < end {
                waiter.run(|| ready(Ok(()))).await.expect("a success");
                sleep(Duration::from_secs(60)).await;
            }
        };
        tokio::join!(starved, others).0.expect("not given up");
    }

    /// Makes `count` calls to a service that allows 50 calls in each second, and blocks all calls
    /// for 30 s after one more. Returns the number of these blocks.
    async fn blocks_during(count: usize, waiter: &QuotaWaiter) -> usize {
        let began = Instant::now();
        let (current_second, calls_in_second) = (Cell::new(0), Cell::new(0));
        let (blocks, blocked_until) = (Cell::new(0), Cell::new(began));
        let call = || {
            let second = began.elapsed().as_secs();
            if second != current_second.get() {
                current_second.set(second);
                calls_in_second.set(0);
            }
            calls_in_second.set(calls_in_second.get() + 1);

            if calls_in_second.get() > 50 && Instant::now() >= blocked_until.get() {
                blocked_until.set(Instant::now() + Duration::from_secs(30));
                blocks.set(blocks.get() + 1);
            }
            let is_allowed = Instant::now() >= blocked_until.get();
            ready(is_allowed.then_some(()).ok_or_else(|| refused(429)))
        };

        let results = stream::iter(0..count)
            .map(|_| waiter.run(call))
            .buffer_unordered(32)
            .collect::<Vec<_>>()
            .await;

        assert!(results.iter().all(Result::is_ok));
        blocks.get()
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_calls_stay_below_a_quota_that_they_have_exceeded() {
        let began = Instant::now();
        assert_eq!(blocks_during(5000, &QuotaWaiter::default()).await, 1);
        assert!(began.elapsed() < Duration::from_secs(300));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_start_exceeds_a_quota_late_and_once() {
        for (count, blocks) in [(2500, 0), (9000, 1)] {
            let waiter = QuotaWaiter::default();
            waiter.start_slowly();
            assert_eq!(blocks_during(count, &waiter).await, blocks, "{count}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_start_makes_100_000_calls_in_seven_minutes() {
        let (began, waiter) = (Instant::now(), QuotaWaiter::default());
        waiter.start_slowly();
        for _ in 0..100_000 {
            waiter.run(|| ready(Ok(()))).await.expect("a success");
        }
        assert!(began.elapsed() < Duration::from_secs(7 * 60));
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_can_be_stopped() {
        let (began, waiter) = (Instant::now(), QuotaWaiter::default());
        let may_repeat = || began.elapsed() < Duration::from_secs(20);
        let result = waiter.run_while(may_repeat, || ready(Err::<(), _>(refused(429))));
        assert!(result.await.is_err());
        assert!(began.elapsed() < Duration::from_secs(22));
    }
}
