//! A timeout that costs nothing if the future is ready immediately.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// Runs `future` for at most `timeout`, where zero means no limit. Returns `None` on timeout.
///
/// Hot path: the timer is created only if the future is not ready immediately. Pass a large future
/// as `pin!(future)`, so that this function's future doesn't reserve space for a second copy.
pub(crate) async fn with_lazy_timeout<T>(
    timeout: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut future = pin!(future);
    match poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await {
        Poll::Ready(value) => Some(value),
        Poll::Pending if timeout.is_zero() => Some(future.await),
        Poll::Pending => tokio::time::timeout(timeout, future).await.ok(),
    }
}
