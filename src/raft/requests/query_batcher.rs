//! Coalesces identical cluster queries. All callers that are waiting when a query is sent share its
//! result.

use std::future::Future;

use keswick_base::tasks::task;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use crate::error::ClusterError;

/// Maximum number of callers that can wait for the result of one shared cluster query, such as a
/// read barrier.
const ROUND_WAITERS_MAX: usize = 16 << 10;

/// Result of one shared query.
type RoundResult<T> = Result<T, ClusterError>;

/// Shares one query among all waiting callers. Each execution is a *query round*. Clones share
/// their state.
pub(crate) struct QueryBatcher<T>(mpsc::Sender<oneshot::Sender<RoundResult<T>>>);

impl<T> Clone for QueryBatcher<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: Clone + Send + 'static> QueryBatcher<T> {
    /// Spawns a task on `runtime` that calls `query` once per round, until all clones are dropped.
    pub(crate) fn start<F>(runtime: &Handle, query: impl Fn() -> F + Send + 'static) -> Self
    where
        F: Future<Output = RoundResult<T>> + Send + 'static,
    {
        let (waiters, receiver) = mpsc::channel(ROUND_WAITERS_MAX);
        drop(task::spawn_on(runtime, run(receiver, query)));
        Self(waiters)
    }

    /// Waits for the result of the next round. The round always starts after this call, so the
    /// result is never stale.
    ///
    /// # Errors
    ///
    /// The error of the round, or [`ClusterError::Overloaded`] if too many callers are waiting.
    pub(crate) async fn next(&self) -> RoundResult<T> {
        let (waiter, receiver) = oneshot::channel();
        match self.0.try_send(waiter) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => return Err(ClusterError::Overloaded),
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(stopped()),
        }
        receiver.await.unwrap_or_else(|_dropped| Err(stopped()))
    }
}

fn stopped() -> ClusterError {
    ClusterError::SHUTTING_DOWN
}

async fn run<T, F>(
    mut receiver: mpsc::Receiver<oneshot::Sender<RoundResult<T>>>,
    query: impl Fn() -> F + Send,
) where
    T: Clone,
    F: Future<Output = RoundResult<T>>,
{
    let mut round = Vec::new();
    // All current waiters share this round. Callers that arrive during it wait for the next one.
    while receiver.recv_many(&mut round, ROUND_WAITERS_MAX).await > 0 {
        let result = query().await;
        for waiter in round.drain(..) {
            // Ignore the error: the caller has stopped waiting.
            let _ = waiter.send(result.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn a_caller_that_arrives_during_a_round_joins_the_next() {
        let round_count = Arc::new(AtomicUsize::new(0));
        let gate = Arc::new(Semaphore::new(0));
        let (count, wait) = (Arc::clone(&round_count), Arc::clone(&gate));
        let rounds = QueryBatcher::start(&Handle::current(), move || {
            let number = count.fetch_add(1, Ordering::SeqCst);
            let wait = Arc::clone(&wait);
            async move {
                wait.acquire().await.expect("a gate").forget();
                Ok(number)
            }
        });
        let query = || {
            let rounds = rounds.clone();
            task::spawn(async move { rounds.next().await })
        };

        let first = query();
        while round_count.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }

        let late: Vec<_> = (0..50).map(|_| query()).collect();
        tokio::task::yield_now().await;

        gate.add_permits(2);
        assert_eq!(first.await.expect("a task").expect("an answer"), 0);
        for waiter in late {
            assert_eq!(waiter.await.expect("a task").expect("an answer"), 1);
        }
        assert_eq!(round_count.load(Ordering::SeqCst), 2);
    }
}
