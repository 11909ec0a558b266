//! Tracks the request that the current task works on, so that log records can name it.
//!
//! Hot path: entering a request copies its IDs into a task-local variable without allocating. The
//! variable is only read when a record is written.

use std::future::Future;

use keswick_base::trace::RequestTrace;

tokio::task_local! {
    static CURRENT: RequestTrace;
}

/// Runs `work` with `request` as the current request.
pub fn for_request<F: Future>(request: RequestTrace, work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(request, work)
}

/// Returns the request that the current task works on, if any.
pub fn current() -> Option<RequestTrace> {
    CURRENT.try_with(|request| *request).ok()
}

/// Wraps a future so that it keeps the current request's IDs when spawned as another task.
pub fn with_current_request<F: Future>(work: F) -> impl Future<Output = F::Output> {
    let request = current();
    async move {
        match request {
            Some(request) => CURRENT.scope(request, work).await,
            None => work.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use keswick_base::tasks::task;

    use super::*;

    #[tokio::test]
    async fn the_current_request_reaches_another_task_only_if_propagated() {
        let request = RequestTrace::begin(None);
        let (in_wrapped_task, in_plain_task, in_own_task) = for_request(request, async {
            let wrapped_task = task::spawn(with_current_request(async { current() }));
            let plain_task = task::spawn(async { current() });
            (
                wrapped_task.await.ok().flatten(),
                plain_task.await.ok().flatten(),
                current(),
            )
        })
        .await;

        assert_eq!(in_wrapped_task, Some(request));
        assert_eq!(in_plain_task, None);
        assert_eq!(in_own_task, Some(request));
        assert_eq!(current(), None);
    }
}
