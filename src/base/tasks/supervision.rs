//! Detects panics in background tasks and threads, so that the server stops instead of running
//! without one of its parts.
//!
//! The record of a panic is global, because it concerns the whole process, and because openraft
//! starts its tasks through a function that takes no context.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::LazyLock;

use tokio::sync::watch;

static HAS_PANICKED: LazyLock<watch::Sender<bool>> = LazyLock::new(watch::Sender::default);

/// Runs `work`. If it panics, records that for [`until_panic`] and continues unwinding. A panic
/// that `work` catches itself is not recorded.
pub fn supervise<T>(work: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        HAS_PANICKED.send_replace(true);
        resume_unwind(panic)
    })
}

/// Wraps `future`, so that a panic in it is recorded for [`until_panic`]. The future may complete
/// or be cancelled.
pub fn supervise_future<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(future);
    poll_fn(move |context| supervise(|| future.as_mut().poll(context)))
}

/// Returns whether a supervised task or thread has panicked.
pub fn has_panicked() -> bool {
    *HAS_PANICKED.borrow()
}

/// Waits until a supervised task or thread has panicked.
pub async fn until_panic() {
    // Ignore the error: a static sender is never dropped.
    let _ = HAS_PANICKED
        .subscribe()
        .wait_for(|panicked| *panicked)
        .await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::task;

    /// This is a single test, because the record of a panic can't be cleared.
    #[tokio::test]
    async fn only_an_uncaught_panic_of_a_supervised_task_is_recorded() {
        let cancelled = task::spawn(std::future::pending::<()>());
        let caught = task::spawn(async { catch_unwind(|| panic!("a bug")).is_err() });
        assert!(caught.await.expect("the task completes"));
        cancelled.abort();
        assert!(cancelled.await.is_err_and(|error| error.is_cancelled()));
        let unsupervised = task::spawn_unsupervised(async { panic!("a bug") });
        assert!(unsupervised.await.is_err_and(|error| error.is_panic()));
        assert!(!has_panicked());

        let supervised = task::spawn(async { panic!("a bug") });
        assert!(supervised.await.is_err_and(|error| error.is_panic()));
        assert!(has_panicked());
        until_panic().await;
    }
}
