//! Lets migrations wait for a keystore whose request quota is used up. Requests of clients don't
//! wait: they get a 503.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use keswick_base::tasks::backoff::{next_pause, with_jitter};
use keswick_http_client::RemoteError;
use tokio::time::{Instant, sleep};

use crate::StoreError;

/// Pause before the first retry. Each further pause is twice as long, up to [`QUOTA_PAUSE_MAX`].
const QUOTA_PAUSE_FIRST: Duration = Duration::from_secs(1);

/// Longest pause between two retries, with ±25% jitter.
const QUOTA_PAUSE_MAX: Duration = Duration::from_secs(16);

/// Time without any successful call after which a call fails. The longest quota period of a service
/// is one minute.
const QUOTA_STALL_MAX: Duration = Duration::from_secs(90);

/// Cause of a [`StoreError::Unavailable`] that ends by itself soon, such as a slow deletion. Holds
/// the message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RetryLater(pub String);

impl StoreError {
    /// Returns whether the keystore works, but the caller has to wait: the cause is status 429 or
    /// [`RetryLater`].
    pub fn is_throttled(&self) -> bool {
        let Self::Unavailable { source, .. } = self else {
            return false;
        };

        source.is::<RetryLater>()
            || matches!(
                source.downcast_ref(),
                Some(RemoteError::Refused { status: 429, .. })
            )
            || source.downcast_ref().is_some_and(Self::is_throttled)
    }
}

/// Repeats throttled keystore calls. Concurrent calls share one waiter, so that none fails while
/// the others use up the quota.
#[derive(Default)]
pub struct QuotaWaiter {
    /// When the last call succeeded. `None` until one has.
    succeeded_at: Mutex<Option<Instant>>,
}

impl QuotaWaiter {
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
        let mut throttled_at = None;
        let mut pause = QUOTA_PAUSE_FIRST;

        loop {
            let error = match call().await {
                Ok(result) => {
                    *self.succeeded_at() = Some(Instant::now());
                    return Ok(result);
                }
                Err(error) => error,
            };

            if !(error.is_throttled() || (throttled_at.is_some() && error.is_transient())) {
                return Err(error);
            }

            let since = *throttled_at.get_or_insert_with(Instant::now);
            let since = self.succeeded_at().map_or(since, |at| at.max(since));
            if since.elapsed() >= QUOTA_STALL_MAX {
                return Err(error);
            }

            let repeat_at = Instant::now() + with_jitter(pause, 0.25);
            while may_repeat() && Instant::now() < repeat_at {
                let left = repeat_at.saturating_duration_since(Instant::now());
                sleep(left.min(QUOTA_PAUSE_FIRST)).await;
            }
            if !may_repeat() {
                return Err(error);
            }

            pause = next_pause(pause, QUOTA_PAUSE_MAX);
        }
    }

    fn succeeded_at(&self) -> MutexGuard<'_, Option<Instant>> {
        // Ignore poisoning: each change is a single assignment.
        self.succeeded_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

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
        let starved = waiter.run(|| match Instant::now() < end {
            true => ready(Err(refused(429))),
            false => ready(Ok(())),
        });
        let others = async {
            while Instant::now() < end {
                waiter.run(|| ready(Ok(()))).await.expect("a success");
                sleep(Duration::from_secs(60)).await;
            }
        };
        tokio::join!(starved, others).0.expect("not given up");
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
