//! The runtime that openraft uses: tokio, with longer timeouts, and with tasks whose panics stop
//! the server.
//!
//! openraft 0.9 cancels a call with log entries after one heartbeat interval, and a request for a
//! vote within the leader's lease. Over a slow link, or with a slow disk, no call would ever
//! complete. Neither limit can be configured without also delaying heartbeats and elections, so
//! this runtime extends them.

use std::time::Duration;

use keswick_base::limits::RAFT_CALL_TIMEOUT;
use keswick_base::tasks::supervision::supervise_future;
use openraft::{AsyncRuntime, TokioRuntime};

/// Minimum duration of a timeout. It exceeds [`RAFT_CALL_TIMEOUT`], so that the transport's own
/// timeout fires first.
const TIMEOUT_MIN: Duration = RAFT_CALL_TIMEOUT.saturating_add(Duration::from_millis(100));

/// Implements openraft's runtime like [`TokioRuntime`], except that [`AsyncRuntime::timeout`] lasts
/// at least as long as a Raft call, and that a panic in a task stops the server.
/// [`AsyncRuntime::timeout_at`] keeps its deadline.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RaftRuntime;

impl AsyncRuntime for RaftRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type OneshotSender<T: Send> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;
    type OneshotReceiver<T: Send> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;

    fn timeout<R, F: Future<Output = R> + Send>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration.max(TIMEOUT_MIN), future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        TokioRuntime::spawn(supervise_future(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn oneshot<T: Send>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>) {
        TokioRuntime::oneshot()
    }
}
